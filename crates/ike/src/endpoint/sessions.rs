//! Finding and ending the sessions of users whom a RADIUS server authenticated.

use std::ops::Bound;

use holdfast_eap::radius::{Cause, Session};
use holdfast_packet::Nanos;

use crate::policy::access::Verdict;
use crate::{Ike, IkeSpi};

impl Ike {
    /// Returns each IKE SA whose local SPI is greater than `spi`, with its RADIUS session if it has
    /// one. Returns all IKE SAs for `None`.
    pub fn radius_sessions_after(
        &self,
        spi: Option<IkeSpi>,
    ) -> impl Iterator<Item = (IkeSpi, Option<Session<'_>>)> {
        let first = spi.map_or(Bound::Unbounded, Bound::Excluded);
        let sas = self.sas.by_spi.range((first, Bound::Unbounded));
        sas.map(|(spi, sa)| (*spi, sa.radius_session()))
    }

    /// Returns the RADIUS session of an IKE SA, unless the IKE SA is being deleted and has no Child
    /// SA left.
    #[must_use]
    pub fn open_radius_session(&self, spi: IkeSpi) -> Option<Session<'_>> {
        self.sas.by_spi.get(&spi).filter(|sa| !sa.is_cut_off())?.radius_session()
    }

    /// Ends the RADIUS session of an IKE SA with the cause Admin-Reset, without waiting for the
    /// peer.
    pub fn disconnect(&mut self, now: Nanos, spi: IkeSpi) {
        if let Some(sa) = self.sas.by_spi.get_mut(&spi) {
            sa.ends_because(Cause::AdminReset);
        }
        self.enforce(now, spi, Verdict::Ends);
    }

    /// Returns the ID of the latest batch of state changes and datagrams ([`Ready`](crate::Ready)),
    /// whether or not the caller has polled it.
    #[must_use]
    pub const fn last_step(&self) -> u64 {
        self.last_ready_id
    }

    /// Returns the ID of the batch of state changes and datagrams ([`Ready`](crate::Ready)) that
    /// the caller polls next, if one is waiting.
    #[must_use]
    pub fn next_step(&self) -> Option<u64> {
        self.ready.front().map(|ready| ready.id)
    }
}
