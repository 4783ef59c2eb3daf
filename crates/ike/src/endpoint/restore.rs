//! Restoring IKE SAs from their records after a failover or a restart.

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::exchanges::initiate::Stage;
use crate::persist::record::{self, Record};
use crate::sa::device::LoginTime;
use crate::sa::encryption::IvCounter;
use crate::sa::{Pending, Task};
use crate::{Ike, IkeError, IkeSpi};

impl Ike {
    /// Restores IKE SAs that this instance or a previous owner (the active node before a failover)
    /// exported with [`Change::PutIkeSa`](crate::Change::PutIkeSa). Outstanding requests are due
    /// for retransmission at once. Returns an error for each record that cannot be decoded, and
    /// restores the others.
    pub fn restore<'a>(
        &mut self,
        now: Nanos,
        ike_sas: impl Iterator<Item = (IkeSpi, &'a [u8])>,
    ) -> Vec<IkeError> {
        self.restore_records(now, ike_sas, false)
    }

    /// Restores exported IKE SAs from records that may be stale, for example after a restore from
    /// backup.
    ///
    /// No earlier IV or response is reused, and the Message ID that a peer expects is found by
    /// probing before any request is sent.
    /// [`Outcome::MessageIdsLost`](crate::Outcome::MessageIdsLost) reports that probing failed. IKE
    /// SAs that were still being initiated are abandoned, and deleted at the peer if the peer
    /// establishes them anyway. Returns an error for each record that cannot be decoded.
    pub fn restore_stale<'a>(
        &mut self,
        now: Nanos,
        ike_sas: impl Iterator<Item = (IkeSpi, &'a [u8])>,
    ) -> Vec<IkeError> {
        self.restore_records(now, ike_sas, true)
    }

    fn restore_records<'a>(
        &mut self,
        now: Nanos,
        ike_sas: impl Iterator<Item = (IkeSpi, &'a [u8])>,
        behind: bool,
    ) -> Vec<IkeError> {
        let mut errors = Vec::new();
        for (spi, bytes) in ike_sas {
            match record::decode(now, spi, bytes) {
                Ok(Record::Initiation(mut begun)) => {
                    if behind && !begun.given_up {
                        begun.abandon(now);
                    }
                    if let Stage::Auth(auth) = &mut begun.stage {
                        if behind {
                            // The IKE SA may have been established, and have used further IVs.
                            auth.iv_counter = IvCounter::random(&mut self.random);
                        }
                        self.sas.child_owners.insert(auth.inbound, spi);
                    }
                    self.initiator.insert(spi, *begun);
                }
                // Drop the login: the IVs used since this record are unknown, and the peer will
                // soon reconnect.
                Ok(Record::EapLogin(half_open)) if behind => {
                    self.out.report_stale_login(&self.settings, &half_open);
                    self.out.step.deleted.insert(spi);
                }
                Ok(Record::EapLogin(mut half_open)) => {
                    if half_open.own.is_unspecified() {
                        half_open.own = self.settings.config.address_towards(half_open.remote.ip());
                    }
                    self.responder.half_open.restore(*half_open);
                }
                Ok(Record::Sa(mut sa)) => {
                    sa.stay_with_children(&self.settings);
                    sa.resume(&mut self.sa_context(now), behind);
                    self.sas.charge_account(&self.settings, spi, bytes.len());
                }
                Err(reason) => errors.push(IkeError::Restore(spi, reason)),
            }
        }
        self.flush(now);
        errors
    }

    /// Sets whether more IKE SAs remain to be [restored](Self::restore) after a failover. Until all
    /// are restored, no peer gets inner addresses that one of them could hold.
    pub fn set_partial(&mut self, is_partial: bool) {
        self.sas.is_partial = is_partial;
    }

    /// Returns the IKE SA that the peer made while this side was also rekeying the IKE SA `spi`. It must
    /// be [restored](Self::restore) before that rekey ends, because it may inherit the Child SAs.
    #[must_use]
    pub fn rival_of(&self, spi: IkeSpi) -> Option<IkeSpi> {
        match self.sas.by_spi.get(&spi)?.pending()? {
            Pending::RekeyIke(ours) => ours.collision.as_ref().map(|peers| peers.made),
            _ => None,
        }
    }

    /// Records that the peer created the Child SA `new` to replace `old`, which still exists, as
    /// [`Change::PutChildSa`](crate::Change::PutChildSa) reported at the time. A new owner (the
    /// active node after a failover) calls this after [`restore`](Self::restore). If the peer
    /// rekeys `old` again, it evidently does not know `new`, which is then deleted.
    pub fn note_replacement(&mut self, new: Spi, old: Spi) {
        let sa = self.sas.child_owners.get(&new).and_then(|owner| self.sas.by_spi.get_mut(owner));
        if let Some(child) = sa.and_then(|sa| sa.children.get_mut(&new)) {
            child.replaces = Some(old);
        }
    }

    /// Sets the Unix time at which the peer of a [restored](Self::restore) IKE SA logged in, which
    /// decides between [duplicates](Self::find_duplicate).
    pub fn note_login(&mut self, now: Nanos, ike: IkeSpi, unix_s: u64) {
        let age_s = self.settings.unix_s(now).saturating_sub(unix_s);
        if let Some(sa) = self.sas.by_spi.get_mut(&ike) {
            sa.login_time = LoginTime::at(now).minus_secs(age_s);
        }
    }

    /// Drops those Child SAs of an IKE SA that the caller knows to have ended, without emitting
    /// changes or notifying the peer.
    pub fn forget_children(&mut self, ike: IkeSpi, ended: impl Fn(Spi) -> bool) {
        let Some(sa) = self.sas.by_spi.get_mut(&ike) else { return };
        for (spi, child) in sa.children.extract_if(.., |spi, _| ended(*spi)) {
            sa.tasks.retain(
                |task| !matches!(task, Task::RekeyChild(of) | Task::CloseChild(of) if *of == spi),
            );
            self.sas.child_owners.remove(&spi);
            self.sas.claims.remove(spi, &child.parameters.selectors);
        }
    }
}
