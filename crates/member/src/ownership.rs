//! Takes and gives up ownership of the common address. This module enforces invariant 1: only the
//! owner with a valid lease may send.

pub(crate) mod failure_cause;
pub(crate) mod watch;

use crate::context::{Context, Outputs};
use crate::event::{LossCause, MemberEvent};
use crate::io::Output;
use crate::limits;
use crate::member::Member;
use crate::ownership::failure_cause::Suspicion;
use crate::sas::renewals::mix;
use crate::sas::resumption::Resumption;
use holdfast_cluster::{Command, MemberId, Owner};
use holdfast_datapath::WorkerCommand;
use holdfast_packet::Nanos;
use holdfast_replica::Continuity;

/// Whether this member is a standby, is claiming the cluster's addresses, or owns them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OwnershipState {
    /// This member is a standby, because it is not the Raft leader.
    Standby,
    /// This member is the Raft leader, but is not the owner yet.
    Claiming {
        /// The member, boot counter and epoch under which this leader claims the cluster's
        /// addresses.
        owner: Owner,
        /// Whether this leader's claim to become the owner has been proposed to the Raft log.
        proposed: bool,
        /// The previous owner (active node), if any, once this leader's claim to succeed it is
        /// applied from the Raft log.
        applied: Option<Option<Owner>>,
    },
    /// This member is the owner. It may send while its lease is valid.
    Owning {
        /// The member, boot and epoch under which this member owns the cluster's addresses.
        owner: Owner,
        /// Whether the lease that lets this member act as the owner (active node) was found to have
        /// expired.
        lapsed: bool,
    },
}

/// This member's ownership state, and its knowledge of the current owner.
#[derive(Debug)]
pub(crate) struct Ownership {
    stance: OwnershipState,
    /// The time at which this member learned of the current owner.
    since: Option<Nanos>,
    /// The expiry time of the ownership lease that was last published to the workers.
    lease_published: Nanos,
    /// Whether this member's pending or last applied claim to become the owner marks the keys of
    /// all existing Child SAs as unusable, so that the SAs must be rekeyed.
    claim_retires_keys: bool,
    suspicion: Suspicion,
    jitter_seed: u64,
}

impl Ownership {
    /// Creates a member's initial ownership state, which is standby. The seed adds jitter to work
    /// done for many peers, and must be fresh at every start.
    pub(crate) fn new(jitter_seed: u64) -> Self {
        Self {
            stance: OwnershipState::Standby,
            since: None,
            lease_published: Nanos::ZERO,
            claim_retires_keys: false,
            suspicion: Suspicion::default(),
            jitter_seed,
        }
    }

    /// Returns this member's ownership (its ID, boot counter and epoch), if it is the owner.
    pub(crate) const fn owner(&self) -> Option<Owner> {
        match self.stance {
            OwnershipState::Standby | OwnershipState::Claiming { .. } => None,
            OwnershipState::Owning { owner, .. } => Some(owner),
        }
    }

    /// Returns this member's ownership once the log has it, even if the member cannot serve yet. That
    /// suffices to change the configuration, which may be the very reason why nobody can serve.
    pub(crate) const fn recorded(&self) -> Option<Owner> {
        match self.stance {
            OwnershipState::Claiming { owner, applied: Some(_), .. } => Some(owner),
            _ => self.owner(),
        }
    }

    /// Returns the identity and epoch under which this member is, or claims to become, the owner
    /// (active node). Returns `None` on a standby.
    pub(crate) const fn claim(&self) -> Option<Owner> {
        match self.stance {
            OwnershipState::Standby => None,
            OwnershipState::Claiming { owner, .. } | OwnershipState::Owning { owner, .. } => {
                Some(owner)
            }
        }
    }

    /// Returns whether the claim that this member has proposed retires all keys.
    pub(crate) const fn retires_keys(&self) -> bool {
        self.claim_retires_keys
    }

    /// Returns the time at which this member learned of the current owner.
    pub(crate) const fn since(&self) -> Option<Nanos> {
        self.since
    }

    /// Records that this member has just learned of the current owner.
    pub(crate) const fn note_owner(&mut self, now: Nanos) {
        self.since = Some(now);
    }

    /// Records that the connection to a member was lost.
    pub(crate) fn connection_lost(&mut self, now: Nanos, member: MemberId) {
        self.suspicion.connection_lost(now, member);
    }

    /// Tells the packet workers when the ownership lease, which allows them to forward traffic,
    /// ends, if that time has changed.
    pub(crate) fn publish_lease(&mut self, out: &mut Outputs, until: Nanos) {
        if self.lease_published != until {
            self.lease_published = until;
            out.push(Output::Lease(until));
        }
    }
}

impl Member {
    /// Returns when a new leader next tries to propose its claim.
    pub(crate) fn claim_due(&self) -> Option<Nanos> {
        matches!(self.cx.ownership.stance, OwnershipState::Claiming { proposed: false, .. })
            .then_some(self.cx.propose_retry)
    }

    /// Starts claiming the role of owner (active node) after this member was elected Raft leader.
    pub(crate) fn begin_claim(&mut self, now: Nanos) {
        let owner = self.cx.replica.owner_claim();
        if self.cx.ownership.claim() == Some(owner) {
            return;
        }
        self.relinquish(now, LossCause::Leadership);
        self.cx.ownership.stance =
            OwnershipState::Claiming { owner, proposed: false, applied: None };
        self.cx.propose_retry = Nanos::ZERO;
        self.marks.begin_claim(now, owner.epoch.0);
    }

    /// Handles an applied change of owner, whether to this member or another.
    pub(crate) fn on_owner_changed(&mut self, now: Nanos, owner: Owner, previous: Option<Owner>) {
        self.cx.ownership.note_owner(now);
        match &mut self.cx.ownership.stance {
            OwnershipState::Claiming { owner: claim, applied, .. } if *claim == owner => {
                *applied = Some(previous);
            }
            OwnershipState::Owning { owner: ours, .. } if *ours != owner => {
                self.relinquish(now, LossCause::Superseded);
                self.cx.out.event(MemberEvent::OwnerChanged { owner });
            }
            _ => self.cx.out.event(MemberEvent::OwnerChanged { owner }),
        }
    }

    /// Advances this member's claim to become the owner (active node), and handles the loss and
    /// return of its leader lease.
    pub(crate) fn advance_ownership(&mut self, now: Nanos) {
        self.review_succession(now);
        let lease = self.cx.replica.lease_until(now);
        match self.cx.ownership.stance {
            OwnershipState::Standby => {}
            OwnershipState::Claiming { owner, proposed: false, .. } => {
                propose_claim(&mut self.cx, now, owner)
            }
            OwnershipState::Claiming { owner, applied, .. } => {
                if let (Some(previous), Some(until)) = (applied, lease)
&& self.cx.replica.is_migrated()
                    && !self.succession.is_common_foreign(&self.cx)
                    && self.networks.may_claim_addresses(now)
                    && self.can_finish_tables()
                    // A missing route would send its packets along a wider one. The wait ends,
                    // because no route changes while nobody serves.
                    && self.tables.routing.is_complete()
                    && self.sas.finish_installing(&mut self.cx, &mut self.tables, now)
                    && let Some(resumption) =
                        self.sas.take_resumption(&mut self.cx, self.marks.take_adopted())
                {
                    self.take_ownership(now, owner, previous, until, resumption);
                }
            }
            OwnershipState::Owning { owner, lapsed } => {
                if lapsed && lease.is_some() {
                    self.cx.out.event(MemberEvent::LeaseRegained);
                    self.networks.restart_announcements(now);
                } else if !lapsed && lease.is_none() {
                    self.cx.out.event(MemberEvent::LeaseLost);
                }
                self.cx.ownership.stance =
                    OwnershipState::Owning { owner, lapsed: lease.is_none() };
                self.cx.ownership.publish_lease(&mut self.cx.out, lease.unwrap_or(Nanos::ZERO));
            }
        }
    }

    /// Returns whether the workers' tables lack at most one batch, which a takeover does at once.
    fn can_finish_tables(&self) -> bool {
        self.state().children().len() <= limits::REVIEW_POLICIES_PER_ROUND
            || self.tables.is_complete() && self.tables.nat.is_complete()
    }

    /// Starts serving where the previous owner stopped, once this member's ownership claim is
    /// applied and the lease is valid.
    ///
    /// A Raft term has at most one ownership, so each reserved range of sequence numbers goes to a
    /// worker only once.
    fn take_ownership(
        &mut self,
        now: Nanos,
        owner: Owner,
        previous: Option<Owner>,
        until: Nanos,
        resumption: Resumption,
    ) {
        self.cx.ownership.stance = OwnershipState::Owning { owner, lapsed: false };
        self.succession.stop_relaying();
        let seed = mix(self.cx.ownership.jitter_seed, owner.epoch.0);
        let is_planned = self.succession.is_switchover_from(now, previous);
        self.sas.begin_takeover(&mut self.cx, &mut self.ike, now, seed, is_planned);
        resumption.deleted.iter().for_each(|sa| self.marks.forget(*sa));
        self.tables.reload_rest(self.cx.replica.state());
        self.tables.suspend_outdated_rules(self.settings.used(), self.cx.replica.state());
        let (weights, inherited) = self.targets.inherit_connections(&mut self.cx, now, previous);
        self.tables.begin_ownership(
            now,
            &self.cx.config,
            self.cx.replica.state(),
            weights,
            inherited,
        );
        self.nat.begin_ownership(&mut self.cx, &mut self.tables.nat, previous, now);
        self.cx.restart.begin_ownership(owner, &resumption.marks);
        self.sas.resume(&mut self.cx, resumption);
        self.publish(now);
        self.cx.ownership.publish_lease(&mut self.cx.out, until);
        // This must follow the lease, because workers without a lease would drop the frames they
        // buffered.
        self.cx.out.command_all(|| WorkerCommand::Serve);
        self.networks.begin_announcing(&mut self.cx, now);
        self.networks.begin_ownership(now);
        let earlier = std::mem::replace(
            &mut self.partners,
            crate::partners::PartnerWatch::begin_ownership(now),
        );
        self.cx.out.push(Output::Discard(crate::Discarded::new("the partners' counters", earlier)));
        self.sas.load(&mut self.cx, &mut self.ike, &self.tables, now);
        self.initiator.begin_ownership(&mut self.cx, now);
        self.targets.begin_ownership(now, owner.epoch);
        if let Some(previous) = previous.filter(|_| is_planned) {
            self.targets.expect_flows(&self.cx, now, previous);
        }
        let state = self.cx.replica.state();
        let child_sas = state.children().len();
        self.settings.begin_sweep();
        self.cx.out.event(MemberEvent::OwnershipTaken { owner, previous, child_sas });
        if std::mem::take(&mut self.cx.ownership.claim_retires_keys) && child_sas > 0 {
            self.cx.out.event(MemberEvent::KeysSpent { child_sas });
        }
    }

    /// Stops this member from being, or claiming to be, the owner (active node). Gives up the lease
    /// first, then everything that depends on it.
    pub(crate) fn relinquish(&mut self, now: Nanos, cause: LossCause) {
        self.settings.forget_change(&mut self.cx);
        let before = std::mem::replace(&mut self.cx.ownership.stance, OwnershipState::Standby);
        self.cx.ownership.publish_lease(&mut self.cx.out, Nanos::ZERO);
        self.marks.end_claim();
        self.sas.end_claim();
        let step = self.succession.handover_role_lost(now);
        self.abort_handover_on(now, step);
        let OwnershipState::Owning { owner, .. } = before else { return };
        self.exchanges.abandon();
        self.cx.out.push(self.speaker.abandon());
        self.initiator.end_ownership(&mut self.cx.out);
        self.disconnects.end_ownership();
        self.sas.end_ownership(&mut self.cx, &mut self.ike, now);
        self.networks.stop_announcing();
        self.nat.end_ownership(&self.cx, &mut self.tables.nat);
        self.targets.end_ownership();
        let is_planned = self.succession.has_suspended_workers();
        self.targets.leave_flows(&mut self.cx, now, owner.epoch, is_planned);
        self.cx.out.event(MemberEvent::OwnershipLost { owner, cause });
    }
}

/// Proposes this leader's claim to become the owner. If the log may lack an earlier owner's
/// sequence number reservations, the claim marks all existing Child SA keys as unusable.
fn propose_claim(cx: &mut Context, now: Nanos, owner: Owner) {
    if now < cx.propose_retry {
        return;
    }
    let continuity = match cx.replica.continuity(now) {
        Continuity::MaybeIncomplete => cx.restart.continuity(&cx.replica),
        by_voters => by_voters,
    };
    let begins = continuity == Continuity::MaybeIncomplete || cx.replica.state().owner().is_none();
    if begins && cx.replica.skip_terms(now, cx.config.epoch_floor) {
        return;
    }
    let claim = match continuity {
        Continuity::Complete => Command::TakeOwnership { owner },
        Continuity::MaybeIncomplete => Command::TakeOwnershipAndRetireKeys { owner },
        Continuity::Undecided => {
            cx.propose_retry = now.plus_ms(limits::PROPOSE_RETRY_MS);
            return;
        }
    };
    match cx.replica.propose(now, &claim) {
        Ok(_) => {
            cx.ownership.claim_retires_keys = continuity == Continuity::MaybeIncomplete;
            cx.ownership.stance = OwnershipState::Claiming { owner, proposed: true, applied: None };
        }
        Err(_) => cx.propose_retry = now.plus_ms(limits::PROPOSE_RETRY_MS),
    }
}
