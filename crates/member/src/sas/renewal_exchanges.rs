//! Executes the renewals that are due by starting IKE exchanges, and handles their outcomes.

use crate::context::Context;
use crate::event::MemberEvent;
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use crate::networks::access::connection_of;
use crate::sas::dpd::query_inbound_counts;
use crate::sas::renewals::{Renewals, Subject};
use crate::scheduler::Walk;
use holdfast_cluster::{ChildRecord, IkeSpi};
use holdfast_ike::{Ike, IkeError, InitiateParams, Outcome, Refusal, TakeoverPolicy};
use holdfast_ipsec::{Encapsulation, Spi};
use holdfast_packet::{Nanos, udp};
use std::net::SocketAddr;

impl Renewals {
    /// Initiates a new IKE SA to replace an old one, even if the old one's record is unreadable.
    fn reestablish(&mut self, cx: &mut Context, engine: &mut Ike, now: Nanos, ike: IkeSpi) {
        let old = holdfast_ike::IkeSpi(ike.0);
        let begun = match engine.summary_of(old) {
            Some(sa) => check_source(cx, &sa.connection, sa.peer)
                .and_then(|()| engine.reestablish(now, old)),
            None => match initiate_params(cx, ike) {
                Some(params) => check_source(cx, &params.connection, params.peer)
                    .and_then(|()| engine.initiate(now, params)),
                // The peer has rekeyed the IKE SA, which leaves its Child SAs as they were.
                None => return self.fall_back(now, Subject::Ike(ike)),
            },
        };
        match begun {
            Ok(()) => cx.out.event(MemberEvent::IkeReestablishing { ike }),
            // The IKE SA is being rekeyed or closed. Its Child SAs may remain.
            Err(IkeError::Busy) => self.postpone(now, Subject::Ike(ike)),
            Err(error) => {
                cx.out.event(MemberEvent::IkeNotReestablished { ike, reason: error.to_string() });
                self.failed(now, Subject::Ike(ike));
            }
        }
    }

    /// Re-establishes the IKE SA if the peer repeatedly refuses to rekey a Child SA that carries no
    /// traffic, because its keys may no longer be used or its peer cannot pass the ambiguous numbers.
    fn replace_if_useless(&mut self, cx: &mut Context, engine: &mut Ike, now: Nanos, spi: Spi) {
        let useless = cx.replica.state().child(spi).filter(|child| {
            child.has_retired_keys() || child.has_wide_ambiguous_zone() && self.is_dropping(spi)
        });
        if let Some(ike) = useless.map(|child| child.ike)
            && self.failures(Subject::Child(spi)) > 1
        {
            self.reestablish(cx, engine, now, ike);
        }
    }

    /// Handles a failure to re-establish an IKE SA. An unresponsive peer is retried later. A peer
    /// that refuses keeps its IKE SA, and its Child SAs are rekeyed.
    fn not_reestablished(
        &mut self,
        cx: &mut Context,
        engine: &Ike,
        now: Nanos,
        ike: IkeSpi,
        reason: Refusal,
    ) {
        cx.out.event(MemberEvent::IkeNotReestablished {
            ike,
            reason: reason.name().replace('_', " "),
        });
        let readable = engine.sas().any(|sa| sa.spi.0 == ike.0);
        if reason == Refusal::PeerUnresponsive || !readable {
            self.failed(now, Subject::Ike(ike));
        } else {
            self.fall_back(now, Subject::Ike(ike));
        }
    }
}

impl Member {
    /// Starts the SA rekeys and re-establishments that are due after a failover.
    pub(crate) fn begin_renewals(&mut self, now: Nanos) {
        if !(self.sas.renewals.wants_round(now) && self.cx.budget.admit(Walk::Renewals)) {
            return;
        }
        for renewal in self.sas.renewals.next(now) {
            self.cx.budget.spend(1);
            match (renewal.subject, renewal.policy) {
                (subject, _) if !self.is_ike_sa_loaded(subject) => {
                    self.sas.renewals.postpone(now, subject)
                }
                (Subject::Child(spi), _) => {
                    self.cx.out.event(MemberEvent::SaRenewing { spi, urgent: renewal.urgent });
                    self.rekey(now, spi);
                }
                // Re-establishing needs all IKE SAs, because the previous owner may already have
                // initiated a replacement. With two of them, each side could keep a different one.
                (Subject::Ike(_), TakeoverPolicy::Reestablish) if !self.ike_is_complete() => {
                    self.sas.renewals.postpone(now, renewal.subject);
                }
                (Subject::Ike(ike), _) => {
                    self.sas.renewals.reestablish(&mut self.cx, &mut self.ike, now, ike)
                }
            }
        }
    }

    /// Returns whether the IKE SA that a post-failover rekey needs is loaded, or no IKE SA remains
    /// to be loaded.
    fn is_ike_sa_loaded(&self, subject: Subject) -> bool {
        let ike = match subject {
            Subject::Child(spi) => self.cx.replica.state().child(spi).map(|child| child.ike),
            Subject::Ike(ike) => Some(ike),
        };
        self.ike_is_complete()
            || ike.is_some_and(|ike| self.ike.has_ike_sa(holdfast_ike::IkeSpi(ike.0)))
    }

    /// Handles the IKE engine's outcomes, such as the results of rekeys after a failover and
    /// requests from a peer that is itself a cluster.
    pub(crate) fn conclude_renewals(&mut self, now: Nanos) {
        let mut silent = Vec::new();
        while let Some(outcome) = self.ike.poll_outcome() {
            let Self { cx, ike: engine, sas, .. } = self;
            match outcome {
                Outcome::AskServer { ike, peer, question } => {
                    cx.out.push(Output::AskServer { ike, peer, question });
                }
                Outcome::LeftToPeer(spi) => {
                    sas.renewals.leave_to_peer(spi);
                    let child = cx.replica.state().child(spi);
                    if child.is_some_and(ChildRecord::has_retired_keys)
                        || sas.volumes.spent.contains(&spi)
                    {
                        self.close_child(now, spi);
                    }
                }
                Outcome::Session(event) => sas.accounts.on_session(cx, engine, now, *event),
                Outcome::NoCommonGroup(ike)
                | Outcome::MessageIdsLost(ike)
                | Outcome::MayBeDisplaced(ike) => {
                    sas.renewals.reestablish(cx, engine, now, IkeSpi(ike.0))
                }
                Outcome::Silent(ike) => silent.push(IkeSpi(ike.0)),
                Outcome::PeerMoved(spi, peer) => cx.out.event(MemberEvent::PeerMoved { spi, peer }),
                Outcome::PskInterpretationUsed { connection, reading } => {
                    cx.out.event(MemberEvent::KeyRead { connection, reading });
                }
                Outcome::ChildNotRekeyed(spi) => {
                    self.sas.renewals.failed(now, Subject::Child(spi));
                    self.sas.renewals.replace_if_useless(&mut self.cx, &mut self.ike, now, spi);
                    if self.sas.volumes.spent.contains(&spi) {
                        self.close_child(now, spi);
                    }
                    if self.sas.renewals.is_stranded(spi) {
                        self.close_child(now, spi);
                    }
                }
                // The gateway only answers RFC 6311 requests.
                Outcome::Synchronised { .. } => {}
                // A peer that is itself a cluster has failed over and asks this side to skip
                // outbound sequence numbers. If it asks for too many, the SA is rekeyed instead.
                Outcome::AdvanceSequence { spi, packets }
                    if packets > limits::SKIPPED_PACKETS_MAX =>
                {
                    self.rekey(now, spi);
                }
                Outcome::AdvanceSequence { spi, packets } => {
                    sas.grants.skip_outbound(now, spi, packets)
                }
                Outcome::Reestablished { old, new } => {
                    let (old, new) = (IkeSpi(old.0), IkeSpi(new.0));
                    if !engine.has_ike_sa(holdfast_ike::IkeSpi(old.0)) {
                        request_recorded_children(cx, engine, now, old, new);
                    }
                    sas.renewals.finished(Subject::Ike(old));
                    cx.out.event(MemberEvent::IkeReestablished { old, new });
                }
                Outcome::Initiated { connection, ike } => {
                    self.initiator.on_established(&mut cx.out, engine, now, connection, ike)
                }
                Outcome::InitiationFailed { connection, reason, phase_1 } => {
                    self.initiator.on_failed(&mut cx.out, now, connection, reason, phase_1)
                }
                Outcome::UnconfirmedRefusal(report) => self.initiator.on_unconfirmed(now, report),
                Outcome::ChildRefused { connection, selectors, reason, is_redundant } => {
                    self.initiator.on_child_refused(
                        &mut cx.out,
                        now,
                        connection,
                        &selectors,
                        reason,
                        is_redundant,
                    );
                }
                Outcome::NotReestablished { old, reason } => {
                    sas.renewals.not_reestablished(cx, engine, now, IkeSpi(old.0), reason);
                }
            }
        }
        query_inbound_counts(&mut self.cx, &silent);
    }

    /// Deletes a Child SA that the peer refused to rekey, so that the peer can create a new one.
    /// The SA is at its hard lifetime limit, its keys are retired, or the peer keeps sending
    /// sequence numbers that could be replays after a failover.
    fn close_child(&mut self, now: Nanos, spi: Spi) {
        if self.cx.is_active_owner(now) && self.ike_serves() {
            // An error means that the SA is already closing or deleted.
            let _ = self.ike.expire_child(now, spi);
        }
    }

    /// Starts rekeying a Child SA, if IKE may do so now.
    pub(crate) fn rekey(&mut self, now: Nanos, spi: Spi) {
        // An SA whose IKE SA is not loaded yet keeps its scheduled renewal.
        if !self.cx.is_active_owner(now)
            || !self.ike_serves()
            || !self.is_ike_sa_loaded(Subject::Child(spi))
        {
            return;
        }
        // An error means that the SA is already being replaced or is deleted.
        if self.ike.rekey_child(now, spi).is_err() {
            self.sas.renewals.finished(Subject::Child(spi));
        }
    }
}

/// Fails if the IKE connection's `allowed_sources` no longer includes the address of `peer`, which
/// then must not be sent a new AUTH payload. The background search for SAs that the configuration
/// forbids may not have reached the peer's IKE SA yet.
fn check_source(cx: &Context, connection: &str, peer: SocketAddr) -> Result<(), IkeError> {
    if cx.config.connection(connection).is_some_and(|it| !it.admission.allows_source(peer.ip())) {
        return Err(IkeError::CannotBegin("the peer's address is not in `allowed_sources`"));
    }
    Ok(())
}

/// Derives the parameters for initiating to a peer from its Child SA records. This is used when
/// the IKE SA's record is unreadable.
fn initiate_params(cx: &Context, ike: IkeSpi) -> Option<InitiateParams> {
    let state = cx.replica.state();
    let child = state.children_of(ike).find_map(|spi| state.child(spi))?;
    let parameters = &child.parameters;
    let (local_port, port) = match parameters.encapsulation {
        Encapsulation::Esp => (udp::PORT_IKE, udp::PORT_IKE),
        Encapsulation::Udp { local_port, remote_port } => (local_port, remote_port),
    };
    Some(InitiateParams {
        connection: connection_of(child, state).to_owned(),
        local: cx.config.additional_common(parameters.local),
        local_port,
        peer: SocketAddr::new(parameters.remote, port),
        identity: None,
        selectors: parameters.selectors.clone(),
        replaces: Some(holdfast_ike::IkeSpi(ike.0)),
    })
}

/// Requests the other Child SAs of a re-established IKE SA whose own record was unreadable, so that
/// IKE did not know them.
fn request_recorded_children(cx: &Context, engine: &mut Ike, now: Nanos, old: IkeSpi, new: IkeSpi) {
    let state = cx.replica.state();
    let others = state.children_of(old).filter_map(|spi| state.child(spi)).skip(1);
    let selectors = others.map(|child| child.parameters.selectors.clone()).collect();
    engine.request_children(now, holdfast_ike::IkeSpi(new.0), selectors);
}
