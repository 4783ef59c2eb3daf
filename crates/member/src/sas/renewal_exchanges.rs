//! Executes the renewals that are due by starting IKE exchanges, and handles their outcomes.

use crate::event::MemberEvent;
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use crate::sas::renewals::{Continuity, Renewal, Subject};
use holdfast_cluster::{ChildRecord, Direction, IkeSpi};
use holdfast_ike::{Connection, Dial, IkeError, Outcome, Refusal, TakeoverPolicy};
use holdfast_ipsec::{Encapsulation, Spi};
use holdfast_packet::{Nanos, udp};
use std::net::SocketAddr;

impl Member {
    /// Returns a connection's takeover policy, or the default if the connection is no longer
    /// configured.
    pub(crate) fn policy(&self, connection: &str) -> TakeoverPolicy {
        self.connection(connection).map_or(TakeoverPolicy::default(), |known| known.policy)
    }

    /// Returns a connection's configuration, if it is still configured.
    pub(crate) fn connection(&self, name: &str) -> Option<&Connection> {
        self.cx.config.connections().iter().find(|known| known.name == name)
    }

    /// Starts the renewals that are due.
    pub(crate) fn begin_renewals(&mut self, now: Nanos) {
        if !self.may_begin_exchange(now) {
            return;
        }
        for renewal in self.sas.renewals.next(now) {
            if self.may_begin(renewal) {
                self.begin_renewal(now, renewal);
            } else {
                self.sas.renewals.postpone(now, renewal.subject);
            }
        }
    }

    /// Returns whether the IKE SAs that a renewal needs are loaded.
    ///
    /// Re-establishing needs all of them, because the previous owner may already have initiated a
    /// replacement. With two replacements, each side could keep a different one.
    fn may_begin(&self, renewal: Renewal) -> bool {
        match (renewal.subject, renewal.policy) {
            (Subject::Ike(_), TakeoverPolicy::Reestablish) => self.ike_is_complete(),
            (subject, _) => self.ike_has(subject),
        }
    }

    /// Returns whether the subject's IKE SA is loaded, or no IKE SA remains to be loaded.
    fn ike_has(&self, subject: Subject) -> bool {
        let ike = match subject {
            Subject::Child(spi) => self.cx.replica.state().child(spi).map(|child| child.ike),
            Subject::Ike(ike) => Some(ike),
        };
        self.ike_is_complete() || ike.is_some_and(|ike| self.ike.has(holdfast_ike::IkeSpi(ike.0)))
    }

    fn begin_renewal(&mut self, now: Nanos, renewal: Renewal) {
        match (renewal.subject, renewal.policy) {
            (Subject::Child(spi), _) => {
                self.cx.out.event(MemberEvent::SaRenewing { spi, urgent: renewal.urgent });
                self.rekey(now, spi);
            }
            (Subject::Ike(ike), TakeoverPolicy::Reestablish) => self.reestablish(now, ike),
            (Subject::Ike(ike), _) => self.synchronise(now, ike),
        }
    }

    /// Asks the peer to advance its Child SAs' sequence numbers (RFC 6311), or rekeys them if that
    /// is impossible.
    fn synchronise(&mut self, now: Nanos, ike: IkeSpi) {
        let delta = self.delta(ike);
        let begun = self.ike.synchronise(now, holdfast_ike::IkeSpi(ike.0), delta);
        match begun {
            Ok(()) => {
                self.expect_jump(now, ike, delta);
                self.cx.out.event(MemberEvent::IkeSynchronising { ike, delta });
            }
            Err(_) => self.sas.renewals.fall_back(now, Subject::Ike(ike)),
        }
    }

    /// Moves the horizons of Child SAs that have been silent since the takeover. Their position is
    /// unknown, so their next packet may be up to `delta` above the floor and must be accepted.
    fn expect_jump(&mut self, now: Nanos, ike: IkeSpi, delta: u64) {
        let children: Vec<Spi> = self.cx.replica.state().children_of(ike).collect();
        for spi in children {
            if self.sas.renewals.heard(spi).is_none() {
                let packets = u32::try_from(delta).unwrap_or(u32::MAX);
                self.sas.grants.want(now, spi, Direction::Inbound, packets.max(1));
            }
        }
    }

    /// Returns how far the peer must advance its sequence numbers for each Child SA to pass its
    /// floor.
    fn delta(&self, ike: IkeSpi) -> u64 {
        let state = self.cx.replica.state();
        let children = state.children_of(ike).filter_map(|spi| state.child(spi));
        let gap = |child: &ChildRecord| {
            let spi = child.parameters.inbound_spi;
            match (self.sas.renewals.continuity(spi), self.sas.renewals.heard(spi)) {
                (Continuity::Certain, _) => 0,
                (_, Some(heard)) => child.floor.saturating_sub(heard),
                (_, None) => child.floor.min(limits::SYNC_GAP_PACKETS),
            }
        };
        children.map(gap).max().unwrap_or(0)
    }

    /// Initiates a new IKE SA to replace an old one, even if the old one's record is unreadable.
    fn reestablish(&mut self, now: Nanos, ike: IkeSpi) {
        let old = holdfast_ike::IkeSpi(ike.0);
        let begun = match self.ike.reestablish(now, old) {
            Err(IkeError::NoIkeSa(_)) => match self.dial(ike) {
                Some(dial) => self.ike.begin(now, dial),
                None => return self.sas.renewals.finished(Subject::Ike(ike)),
            },
            begun => begun,
        };
        match begun {
            Ok(()) => self.cx.out.event(MemberEvent::IkeReestablishing { ike }),
            // The peer is replacing or closing the IKE SA.
            Err(IkeError::Busy) => self.sas.renewals.finished(Subject::Ike(ike)),
            Err(error) => {
                self.cx
                    .out
                    .event(MemberEvent::IkeNotReestablished { ike, reason: error.to_string() });
                self.sas.renewals.failed(now, Subject::Ike(ike));
            }
        }
    }

    /// Derives the parameters for initiating to a peer from its Child SA records. This is used when
    /// the IKE SA's record is unreadable.
    fn dial(&self, ike: IkeSpi) -> Option<Dial> {
        let state = self.cx.replica.state();
        let child = state.children_of(ike).find_map(|spi| state.child(spi))?;
        let parameters = &child.parameters;
        let (local_port, port) = match parameters.encapsulation {
            Encapsulation::Esp => (udp::PORT_IKE, udp::PORT_IKE),
            Encapsulation::Udp { local_port, remote_port } => (local_port, remote_port),
        };
        Some(Dial {
            connection: parameters.connection.clone(),
            local: self.cx.config.further_common(parameters.local),
            local_port,
            peer: SocketAddr::new(parameters.remote, port),
            identity: None,
            selectors: parameters.selectors.clone(),
            replaces: Some(holdfast_ike::IkeSpi(ike.0)),
        })
    }

    /// Handles the IKE engine's outcomes, such as results of renewals and requests from a peer that
    /// is itself a cluster.
    pub(crate) fn conclude_renewals(&mut self, now: Nanos) {
        let mut silent = Vec::new();
        while let Some(outcome) = self.ike.poll_outcome() {
            match outcome {
                Outcome::AskServer { ike, peer, question } => {
                    self.cx.out.push(Output::AskServer { ike, peer, question });
                }
                Outcome::LeftToPeer(spi) => {
                    self.sas.renewals.leave_to_peer(spi);
                    self.close_if_spent(now, spi);
                }
                Outcome::Session(news) => self.on_session(now, *news),
                Outcome::NoCommonGroup(ike) => self.reestablish(now, IkeSpi(ike.0)),
                Outcome::Silent(ike) => silent.push(IkeSpi(ike.0)),
                Outcome::KeyRead { connection, reading } => {
                    self.cx.out.event(MemberEvent::KeyRead { connection, reading });
                }
                Outcome::ChildNotRekeyed(spi) => {
                    self.sas.renewals.failed(now, Subject::Child(spi));
                    self.replace_if_useless(now, spi);
                    self.close_if_spent(now, spi);
                    self.close_if_stranded(now, spi);
                }
                Outcome::OutOfStep(ike) => self.reestablish(now, IkeSpi(ike.0)),
                Outcome::Synchronised { ike, counters: true } => {
                    self.sas.renewals.synchronised(now, Subject::Ike(IkeSpi(ike.0)));
                }
                // The Child SAs are rekeyed meanwhile.
                Outcome::Synchronised { .. } => {}
                Outcome::CountOn { spi, packets } => self.count_on(now, spi, packets),
                Outcome::Reestablished { old, new } => {
                    let (old, new) = (IkeSpi(old.0), IkeSpi(new.0));
                    self.sas.renewals.finished(Subject::Ike(old));
                    self.cx.out.event(MemberEvent::IkeReestablished { old, new });
                }
                Outcome::Dialled { connection, ike } => self.on_dialled(now, connection, ike),
                Outcome::NotDialled { connection, reason } => {
                    self.on_not_dialled(now, connection, reason);
                }
                Outcome::NotOpened { connection, selectors, reason } => {
                    self.on_not_opened(connection, &selectors, reason);
                }
                Outcome::NotReestablished { old, reason } => {
                    self.not_reestablished(now, IkeSpi(old.0), reason);
                }
            }
        }
        self.query_inbound_counts(&silent);
    }

    /// Re-establishes the IKE SA if the peer repeatedly refuses to rekey a Child SA whose keys are
    /// retired, because that SA carries no traffic.
    fn replace_if_useless(&mut self, now: Nanos, spi: Spi) {
        let spent = self.cx.replica.state().child(spi).filter(|child| child.is_spent());
        if let Some(ike) = spent.map(|child| child.ike)
            && self.sas.renewals.failures(Subject::Child(spi)) > 1
        {
            self.reestablish(now, ike);
        }
    }

    /// Deletes a Child SA whose peer refused every renewal and keeps sending in the ambiguous zone,
    /// so that the peer can create a new one.
    fn close_if_stranded(&mut self, now: Nanos, spi: Spi) {
        if self.sas.renewals.is_stranded(spi) && self.cx.speaks(now) && self.ike_serves() {
            // An error means that the SA is already closing or deleted.
            let _ = self.ike.expire_child(now, spi);
        }
    }

    /// Handles a failure to re-establish an IKE SA. An unresponsive peer is retried later. A peer
    /// that refuses keeps its IKE SA, and its Child SAs are rekeyed.
    fn not_reestablished(&mut self, now: Nanos, ike: IkeSpi, reason: Refusal) {
        self.cx.out.event(MemberEvent::IkeNotReestablished {
            ike,
            reason: reason.name().replace('_', " "),
        });
        let readable = self.ike.sas().any(|sa| sa.spi.0 == ike.0);
        if reason == Refusal::PeerUnresponsive || !readable {
            self.sas.renewals.failed(now, Subject::Ike(ike));
        } else {
            self.sas.renewals.fall_back(now, Subject::Ike(ike));
        }
    }

    /// Advances an SA's outbound sequence number at the request of a peer that is a cluster and has
    /// failed over. The numbers are granted and then skipped. If the peer asks for too many, the SA
    /// is rekeyed instead.
    fn count_on(&mut self, now: Nanos, spi: Spi, packets: u64) {
        if packets > limits::COUNT_ON_PACKETS_MAX {
            return self.rekey(now, spi);
        }
        self.sas.grants.count_on(now, spi, packets);
    }

    pub(crate) fn rekey(&mut self, now: Nanos, spi: Spi) {
        // An SA whose IKE SA is not loaded yet keeps its scheduled renewal.
        if !self.cx.speaks(now) || !self.ike_serves() || !self.ike_has(Subject::Child(spi)) {
            return;
        }
        // An error means that the SA is already being replaced or is deleted.
        if self.ike.rekey_child(now, spi).is_err() {
            self.sas.renewals.finished(Subject::Child(spi));
        }
    }
}
