//! Decides whether two IKE SAs lead to the same device, and which of them is the later login.
//!
//! IKE has no name for a device. Pool addresses, device limits, INITIAL_CONTACT and the handling of
//! duplicates all use the one rule here.

use std::net::IpAddr;

use holdfast_packet::Nanos;

use crate::codec::{HEADER_LEN, Header, PayloadType, Payloads, Proposal};
use crate::sa::IkeSa;
use crate::sa::half_open::{Fingerprint, HalfOpen};
use crate::{Connection, Identity};

/// The silence after which a NAT may have given a device's port to another one. RFC 4787 demands two
/// minutes, but a sign of life can be recorded half a minute late.
const MAPPING_MS: u64 = 60_000;

/// The time of a login in milliseconds. It is negative if this member's clock started later.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LoginTime(i64);

impl LoginTime {
    /// The time of a login of which a new owner has no record. It precedes all others.
    pub(crate) const UNKNOWN: Self = Self(i64::MIN);

    pub(crate) fn at(now: Nanos) -> Self {
        Self(i64::try_from(now.ms()).unwrap_or(i64::MAX))
    }

    pub(crate) const fn minus_secs(self, seconds: u64) -> Self {
        Self(self.0.saturating_sub_unsigned(seconds.saturating_mul(1_000)))
    }

    /// Returns the milliseconds since `earlier`, or 0 if that time is later.
    pub(crate) fn ms_since(self, earlier: Self) -> u64 {
        u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0)
    }
}

impl HalfOpen {
    /// Returns a hash of a device's IKE proposals and its private address, if it sends that as its IDi
    /// before EAP, as Windows does. Any other IDi can be the same on all devices of a user.
    pub(crate) fn device_fingerprint(&self, first_auth: &Payloads<'_>) -> Option<Fingerprint> {
        let id_i = first_auth.id_i().ok()?;
        if self.eap.is_none() || !Identity::parse(id_i).ok()?.is_private_address() {
            return None;
        }

        let (_, first) = Header::parse(&self.request).ok()?;
        let init = Payloads::parse(PayloadType(first), &self.request, HEADER_LEN).ok()?;

        let mut habits = Proposal::emit_all(&init.proposals().ok()?);
        habits.extend_from_slice(id_i);
        Some(Fingerprint::of(&habits))
    }
}

impl IkeSa {
    /// Returns whether both peers have proved the same identity for the same connection.
    pub(crate) fn is_same_user(&self, other: &Self) -> bool {
        self.authenticated.identity() == other.authenticated.identity()
            && self.authenticated.connection() == other.authenticated.connection()
    }

    /// Returns whether `other` leads to the same device as this IKE SA, whose peer requests or has
    /// the pool `addresses`.
    pub(crate) fn is_same_device(
        &self,
        other: &Self,
        connection: &Connection,
        addresses: &[IpAddr],
    ) -> bool {
        let (own, theirs) = (self.path.remote, other.path.remote);
        if own.ip() != theirs.ip() || !self.is_same_user(other) {
            return false;
        }

        // A site's router gets a new port from its NAT now and then. A user who gets pool addresses
        // may have several devices behind one NAT.
        if connection.pool.is_none() {
            return true;
        }
        if own.port() != theirs.port() {
            return false;
        }

        let silent_ms = self.login_time.ms_since(LoginTime::at(other.liveness.heard_at()));
        let may_have_lost_port = other.nat.remote
            && connection.lets_devices_sleep()
            && !other.lease.is_empty()
            && silent_ms >= MAPPING_MS;
        let knows_address = other.lease.iter().any(|it| addresses.contains(it));
        let looks_alike = self.device.is_some() && self.device == other.device;
        !may_have_lost_port || knows_address || looks_alike
    }
}
