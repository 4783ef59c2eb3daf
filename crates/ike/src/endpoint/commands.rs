//! Local commands for established IKE SAs and their Child SAs.

use holdfast_ipsec::{Selectors, Spi};
use holdfast_packet::Nanos;

use crate::context::SaContext;
use crate::policy::access::Verdict;
use crate::sa::{ChildPhase, IkeSa, Pending, Phase, Task};
use crate::{EndReason, Ike, IkeError, IkeSpi, SubnetPair};

impl IkeSa {
    fn add_task(&mut self, cx: &mut SaContext<'_>, task: Task) {
        self.tasks.insert(task);
        self.start_next(cx);
        cx.out.step.dirty.insert(self.local_spi);
    }
}

impl Ike {
    /// Rekeys a Child SA as soon as its IKE SA has no outstanding request (RFC 7296 section 1.3.3).
    /// Does nothing if our rekey request for it is already outstanding.
    ///
    /// # Errors
    /// [`IkeError::NoChildSa`], or [`IkeError::Busy`] if the SA is already being replaced or
    /// closed.
    pub fn rekey_child(&mut self, now: Nanos, spi: Spi) -> Result<(), IkeError> {
        self.child_task(now, spi, Task::RekeyChild(spi))
    }

    /// Closes a Child SA.
    ///
    /// # Errors
    /// [`IkeError::NoChildSa`], or [`IkeError::Busy`] if the SA is already being closed.
    pub fn delete_child(&mut self, now: Nanos, spi: Spi) -> Result<(), IkeError> {
        self.child_task(now, spi, Task::CloseChild(spi))
    }

    /// Closes a Child SA that has expired and could not be rekeyed. If it is the last Child SA, the
    /// IKE SA is closed too (RFC 7296 section 2.8), so that the peer reconnects.
    ///
    /// # Errors
    /// [`IkeError::NoChildSa`], or [`IkeError::Busy`] if the SA is already being closed.
    pub fn expire_child(&mut self, now: Nanos, spi: Spi) -> Result<(), IkeError> {
        match self.sas.of_child(spi).filter(|sa| sa.children.len() == 1).map(|sa| sa.local_spi) {
            Some(ike) => {
                self.update(now, ike, |sa, _| sa.note_end(EndReason::NotRekeyed));
                self.delete_ike(now, ike)
            }
            None => self.delete_child(now, spi),
        }
    }

    /// Rekeys an IKE SA as soon as it has no outstanding request (RFC 7296 section 1.3.2).
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] if the SA is already being replaced or closed.
    pub fn rekey_ike(&mut self, now: Nanos, spi: IkeSpi) -> Result<(), IkeError> {
        self.ike_task(now, spi, Task::RekeyIke)
    }

    /// Asks the peer to delete an IKE SA. The Child SAs carry traffic until the peer answers;
    /// [`enforce`](Self::enforce) removes them at once.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] when it is being closed already.
    pub fn delete_ike(&mut self, now: Nanos, spi: IkeSpi) -> Result<(), IkeError> {
        self.ike_task(now, spi, Task::CloseIke)
    }

    /// Sends a DPD check (RFC 7296 section 2.4). The IKE SA is closed if the peer does not respond.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] if the SA is already being replaced or closed.
    pub fn check_liveness(&mut self, now: Nanos, spi: IkeSpi) -> Result<(), IkeError> {
        self.ike_task(now, spi, Task::Liveness)
    }

    fn child_task(&mut self, now: Nanos, spi: Spi, task: Task) -> Result<(), IkeError> {
        let missing = IkeError::NoChildSa(spi.get());
        let owner = *self.sas.child_owners.get(&spi).ok_or(missing.clone())?;
        let sa = self.sas.by_spi.get_mut(&owner).ok_or(missing.clone())?;
        let free = sa.phase == Phase::Established;
        let under_way = sa.pending().and_then(Pending::child_request).map(|asked| asked.old);
        let child = sa.children.get_mut(&spi).ok_or(missing)?;
        let deletes = task == Task::CloseChild(spi);
        let possible = match child.phase {
            ChildPhase::Installed => true,
            ChildPhase::Replaced => deletes,
            ChildPhase::Closing => false,
        };
        if !free || !possible {
            return Err(IkeError::Busy);
        }

        // Do not queue a second rekey: if the peer refuses the first, it would refuse the second
        // too.

        if !deletes && under_way == Some(spi) {
            return Ok(());
        }
        if deletes {
            child.phase = ChildPhase::Closing;
        }
        self.update(now, owner, |sa, cx| sa.add_task(cx, task));
        Ok(())
    }

    pub(super) fn ike_task(&mut self, now: Nanos, spi: IkeSpi, task: Task) -> Result<(), IkeError> {
        let sa = self.sas.by_spi.get_mut(&spi).ok_or(IkeError::NoIkeSa(spi))?;
        match (sa.phase, task) {
            (Phase::Closing, _) => return Err(IkeError::Busy),
            (_, Task::CloseIke) => sa.phase = Phase::Closing,
            (Phase::Replaced, _) => return Err(IkeError::Busy),
            (Phase::Established, _) => {}
        }
        self.update(now, spi, |sa, cx| sa.add_task(cx, task));
        Ok(())
    }

    /// Requests Child SAs for these subnet pairs of an IKE SA's connection. If the peer narrows a
    /// request, the rest is requested too. What the peer refuses is reported as
    /// [`Outcome::ChildRefused`](crate::Outcome::ChildRefused).
    pub fn request_pairs(&mut self, now: Nanos, ike: IkeSpi, pairs: &[SubnetPair]) {
        let name = self.sas.by_spi.get(&ike).map(|sa| sa.authenticated.connection());
        if let Some(connection) = name.and_then(|name| self.settings.connection(name)) {
            self.request_children(now, ike, connection.child_selectors_for(pairs));
        }
    }

    /// Requests a Child SA for each of these traffic selectors that the IKE SA does not carry yet,
    /// as [`request_pairs`](Self::request_pairs) does.
    pub fn request_children(&mut self, now: Nanos, ike: IkeSpi, selectors: Vec<Selectors>) {
        self.update(now, ike, |sa, cx| {
            sa.want_children(selectors);
            sa.start_next(cx);
        });
    }

    /// Applies a changed DPD interval of an IKE SA's connection.
    pub fn follow_dpd_interval(&mut self, now: Nanos, spi: IkeSpi) {
        let Some(sa) = self.sas.by_spi.get(&spi) else { return };
        let interval_ms = sa.dpd_interval_ms(&self.settings);
        if sa.phase == Phase::Established && interval_ms != sa.liveness.interval_ms() {
            self.update(now, spi, |sa, cx| {
                sa.liveness.schedule(now, interval_ms);
                sa.liveness.add_jitter(now, cx.random);
            });
        }
    }

    /// Applies the result of checking an IKE SA against the configuration: keeps the SA, moves it
    /// to another connection, or ends it or some of its Child SAs. Child SAs that must end are
    /// removed immediately, without waiting for the peer.
    pub fn enforce(&mut self, now: Nanos, spi: IkeSpi, verdict: Verdict) {
        // Each new record of a removed user's SA triggers the verdict again, so a repeated verdict
        // must not write a record.
        let is_cut_off = self.sas.by_spi.get(&spi).is_some_and(|sa| sa.is_cut_off());
        if verdict == Verdict::Stays || is_cut_off {
            return;
        }
        self.update(now, spi, |sa, cx| sa.enforce(cx, verdict));
    }
}
