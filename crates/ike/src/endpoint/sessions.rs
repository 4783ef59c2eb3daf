//! Finding, reporting and ending the peers' sessions.

use std::ops::Bound;

use holdfast_eap::radius::{Cause, Session};
use holdfast_packet::Nanos;

use crate::policy::access::Verdict;
use crate::{EndReason, Ike, IkeSpi, SessionFact};

impl Ike {
    /// Returns each IKE SA whose local SPI is greater than `spi`, with its RADIUS session if it has
    /// one. Returns all IKE SAs for `None`.
    pub fn radius_sessions_after(
        &self,
        spi: Option<IkeSpi>,
    ) -> impl Iterator<Item = (IkeSpi, Option<Session<'_>>)> {
        let first = spi.map_or(Bound::Unbounded, Bound::Excluded);
        let sas = self.sas.by_spi.range((first, Bound::Unbounded));
        sas.map(|(spi, sa)| (*spi, sa.radius_session(&self.settings)))
    }

    /// Returns the RADIUS session of an IKE SA, unless the IKE SA is being deleted and has no Child
    /// SA left.
    #[must_use]
    pub fn open_radius_session(&self, spi: IkeSpi) -> Option<Session<'_>> {
        self.sas.by_spi.get(&spi).filter(|sa| !sa.is_cut_off())?.radius_session(&self.settings)
    }

    /// Ends the VPN session of an IKE SA without waiting for the peer. RADIUS accounting reports
    /// the cause Admin-Reset.
    pub fn disconnect(&mut self, now: Nanos, spi: IkeSpi, reason: EndReason) {
        if let Some(sa) = self.sas.by_spi.get_mut(&spi) {
            sa.ends_because(Cause::AdminReset);
            sa.note_end(reason);
        }
        self.enforce(now, spi, Verdict::Ends);
    }

    /// Reports the state of an IKE SA to the VPN session log if `is_news` accepts it, by writing the
    /// SA's replicated record again. Returns whether the state was reported.
    pub fn report_session(
        &mut self,
        now: Nanos,
        spi: IkeSpi,
        is_news: impl FnOnce(SessionFact) -> bool,
    ) -> bool {
        let fact = self.sas.by_spi.get(&spi).and_then(|sa| sa.session_fact(&self.settings));
        let is_news = fact.is_some_and(is_news);
        if is_news {
            self.out.step.dirty.insert(spi);
            self.flush(now);
        }
        is_news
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
