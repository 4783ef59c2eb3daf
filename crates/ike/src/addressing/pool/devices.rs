//! Tracks the other devices of an identity that logs in, and enforces the per-user device limit.
//!
//! IKE allows one request at a time, so a device that ignores a rekey cannot answer a DPD check. If
//! it sends no ESP either, another device of the same user can take its address.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Login;
use crate::context::SaContext;
use crate::sa::liveness::{Presence, ProbePass, STARTS_MAX};
use crate::sa::{IkeSa, Phase, SaTable};
use crate::{Connection, IkeSpi};

/// The maximum number of IKE SAs for which an identity is treated as one user, whose devices all
/// get a liveness check at login. Above it, unrelated clients are assumed to share the identity, so
/// a new login gains nothing from getting a dead client's pool address.
const PERSONAL_SAS_MAX: usize = STARTS_MAX;

/// The DPD interval, in seconds, from which a silent device is taken to be asleep and not gone.
const SLEEP_INTERVAL_S: u32 = 1_800;

impl Connection {
    /// Returns whether a silent device keeps its session when its user logs in on another device.
    pub(crate) fn lets_devices_sleep(&self) -> bool {
        self.pool.is_some() && self.liveness_s >= Some(SLEEP_INTERVAL_S)
    }
}

impl Login<'_> {
    /// Returns whether an IKE SA belongs to the device that logs in. A device creates a new IKE SA
    /// before it deletes the old one.
    pub(super) fn is_same_device(&self, other: &IkeSa) -> bool {
        self.sa.is_same_device(other, self.connection, self.wishes)
    }

    /// Returns the established IKE SAs of the user who is logging in, except those that have been
    /// rekeyed.
    fn sas_of_user<'t>(&self, sas: &'t SaTable) -> impl Iterator<Item = &'t IkeSa> {
        let sas = sas.sas_of_peer(self.sa.authenticated.identity(), self.connection);
        sas.filter(|sa| sa.phase == Phase::Established)
    }

    /// Returns the pool addresses that the device which is logging in already holds through an
    /// earlier IKE SA.
    ///
    /// A session that was taken for a sleeping device's may have the same address and port. The
    /// device's own session is the one whose address it requests, or else the latest.
    pub(super) fn addresses_of_device(&self, sas: &SaTable) -> Vec<IpAddr> {
        let there = sas.at(self.sa.path.remote.ip());
        let candidates = there.filter(|sa| self.is_same_device(sa) && !sa.lease.is_empty());
        let is_requested = |sa: &IkeSa| sa.lease.iter().any(|it| self.wishes.contains(it));

        let own = candidates.max_by_key(|sa| (is_requested(sa), sa.login_time));
        own.map(|sa| sa.lease.clone()).unwrap_or_default()
    }

    /// Returns the addresses of the user's devices, starting with the most likely previous session
    /// of the device that logs in: first a device at the same outer address, then the most recently
    /// active device.
    pub(super) fn addresses_of_user(&self, sas: &SaTable) -> Vec<IpAddr> {
        let most = PERSONAL_SAS_MAX.max(self.pool.devices_per_user);
        let mut sas: Vec<&IkeSa> = self.sas_of_user(sas).take(most.saturating_add(1)).collect();
        if sas.len() > most {
            return Vec::new();
        }
        let outer = self.sa.path.remote.ip();
        sas.sort_by_key(|sa| (sa.path.remote.ip() != outer, Reverse(sa.liveness.heard_at())));
        sas.into_iter().flat_map(|sa| sa.lease.iter().copied()).collect()
    }

    /// Applies the pool's limit on devices per user to a login. Returns the liveness of the devices
    /// that block the login, and the IKE SAs to close if those devices are [gone](Presence::Gone).
    pub(super) fn check_device_limit(
        &self,
        cx: &mut SaContext<'_>,
        inquiry: &mut ProbePass,
    ) -> (Presence, Vec<IkeSpi>) {
        let limit = self.pool.devices_per_user;
        if limit == 0 {
            return (Presence::Gone, Vec::new());
        }
        let own_lease = self.addresses_of_device(cx.sas);
        let (mut own, mut others) = (Vec::new(), BTreeMap::<_, Vec<IkeSpi>>::new());
        for sa in self.sas_of_user(cx.sas) {
            if self.is_same_device(sa) && (sa.lease.is_empty() || sa.lease == own_lease) {
                own.push((sa.liveness.heard_at(), sa.local_spi));
            } else if !sa.authenticated.is_name_unproven()
                || self.sa.authenticated.is_name_unproven()
            {
                // Devices are told apart by their leases, because MOBIKE can move many IKE SAs to
                // one port.
                let device = (sa.lease.clone(), sa.lease.is_empty().then_some(sa.path.remote));
                others.entry(device).or_default().push(sa.local_spi);
            }
        }
        // A reauthentication needs only one IKE SA beside the new one.
        own.sort_unstable();
        own.pop();
        let mut replaced: Vec<IkeSpi> = own.into_iter().map(|(_, spi)| spi).collect();
        if others.len() < limit {
            return (Presence::Gone, replaced);
        }
        let mut others: Vec<_> = others.into_values().collect();
        // A silent device at the login's own outer address is probably its previous session.
        let rank = |spi: &IkeSpi| {
            let sa = cx.sas.by_spi.get(spi)?;
            Some((
                sa.path.remote.ip() != self.sa.path.remote.ip(),
                !sa.is_unresponsive(),
                sa.liveness.heard_at(),
            ))
        };
        others.sort_by_cached_key(|sas| sas.iter().map(rank).max());
        let mut surplus = others.len() + 1 - limit;
        let mut states = Vec::new();
        for sas in others {
            let state = inquiry.probe_all(cx, &sas);
            if state == Presence::Gone && surplus > 0 && replaced.len() < STARTS_MAX {
                surplus -= 1;
                replaced.extend(sas);
            }
            states.push(state);
        }
        // There is room if fewer devices than the limit remain.
        states.sort_unstable_by_key(|state| Reverse(*state));
        (states.get(limit - 1).copied().unwrap_or(Presence::Gone), replaced)
    }
}

impl ProbePass {
    pub(super) fn probe_all(&mut self, cx: &mut SaContext<'_>, holders: &[IkeSpi]) -> Presence {
        holders.iter().map(|holder| self.probe(cx, *holder)).max().unwrap_or(Presence::Gone)
    }
}
