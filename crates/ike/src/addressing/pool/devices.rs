//! Tracks the other devices of an identity that logs in, and enforces the per-user device limit.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;

use super::Login;
use crate::exchanges::fast_dpd::{Inquiry, Presence, STARTS_MAX};
use crate::sa::{IkeSa, Phase};
use crate::{Ike, IkeSpi};

/// The maximum number of IKE SAs for which an identity is treated as one user, whose devices are
/// all probed at login. Above it, unrelated clients are assumed to share the identity, so a dead
/// client's address is no better than any other.
const PERSONAL_SAS_MAX: usize = STARTS_MAX;

impl IkeSa {
    /// Returns whether two IKE SAs belong to one device, which creates a new IKE SA before it
    /// deletes the old one.
    pub(super) fn is_same_device(&self, other: &Self) -> bool {
        self.path.remote == other.path.remote && self.is_same_user(other)
    }

    pub(super) fn is_same_user(&self, other: &Self) -> bool {
        self.authenticated.identity() == other.authenticated.identity()
            && self.authenticated.connection() == other.authenticated.connection()
    }
}

impl Ike {
    /// Returns the IKE SAs in use that have the identity of a login. An SA that was rekeyed is not
    /// in use.
    fn sas_of_user(&self, login: &Login<'_>) -> impl Iterator<Item = &IkeSa> {
        let sas = self.sas_of_peer(login.sa.authenticated.identity(), login.connection);
        sas.filter(|sa| sa.phase == Phase::Established)
    }

    /// Returns the addresses that the device of a login already has.
    pub(super) fn addresses_of_device(&self, login: &Login<'_>) -> Vec<IpAddr> {
        let outer = login.sa.path.remote.ip();
        let there = self.places.range((outer, IkeSpi(0))..=(outer, IkeSpi(u64::MAX)));
        let mut there = there.filter_map(|(_, spi)| self.sas.get(spi));
        let own = there.find(|sa| sa.is_same_device(login.sa) && !sa.lease.is_empty());
        own.map(|sa| sa.lease.clone()).unwrap_or_default()
    }

    /// Returns the addresses of the user's devices, starting with the most likely previous session
    /// of the device that logs in: first a device at the same outer address, then the most recently
    /// active device.
    pub(super) fn addresses_of_user(&self, login: &Login<'_>) -> Vec<IpAddr> {
        let most = PERSONAL_SAS_MAX.max(login.pool.devices_per_user);
        let mut sas: Vec<&IkeSa> = self.sas_of_user(login).take(most.saturating_add(1)).collect();
        if sas.len() > most {
            return Vec::new();
        }
        let outer = login.sa.path.remote.ip();
        sas.sort_by_key(|sa| (sa.path.remote.ip() != outer, Reverse(sa.heard_at)));
        sas.into_iter().flat_map(|sa| sa.lease.iter().copied()).collect()
    }

    /// Applies `devices_per_user`. Returns the liveness of the devices that block a login, and the
    /// IKE SAs to close if they are [gone](Presence::Gone).
    pub(super) fn check_device_limit(
        &mut self,
        inquiry: &mut Inquiry,
        login: &Login<'_>,
    ) -> (Presence, Vec<IkeSpi>) {
        let limit = login.pool.devices_per_user;
        if limit == 0 {
            return (Presence::Gone, Vec::new());
        }
        let own_lease = self.addresses_of_device(login);
        let (mut own, mut others) = (Vec::new(), BTreeMap::<_, Vec<IkeSpi>>::new());
        for sa in self.sas_of_user(login) {
            if sa.is_same_device(login.sa) && (sa.lease.is_empty() || sa.lease == own_lease) {
                own.push((sa.heard_at, sa.local_spi));
            } else if !sa.authenticated.is_name_unproven()
                || login.sa.authenticated.is_name_unproven()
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
        let mut states = Vec::new();
        for sas in others.into_values() {
            let state = self.probe_all(inquiry, &sas);
            if state == Presence::Gone && replaced.len() < STARTS_MAX {
                replaced.extend(sas);
            }
            states.push(state);
        }
        // There is room if fewer devices than the limit remain.
        states.sort_unstable_by_key(|state| Reverse(*state));
        (states.get(limit - 1).copied().unwrap_or(Presence::Gone), replaced)
    }

    pub(super) fn probe_all(&mut self, inquiry: &mut Inquiry, holders: &[IkeSpi]) -> Presence {
        holders.iter().map(|holder| self.probe(inquiry, *holder)).max().unwrap_or(Presence::Gone)
    }
}
