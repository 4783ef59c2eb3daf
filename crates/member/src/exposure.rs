//! Rekeys the SAs whose keys a revoked member knew.
//!
//! ```text
//!   no rekey outstanding --> rekey the IKE SA --> rekey its Child SAs --> Rekeyed in the log
//!             '--------------------'--------------------'-- no progress: close the session
//! ```
//!
//! The order matters. A Child SA takes its keys from its IKE SA, so only a Child SA of the new IKE
//! SA is safe. A rekey that was already outstanding does not count, because its private value was
//! replicated. The log only says which IKE SAs remain, and a new owner starts each of them again.

use crate::context::Context;
use crate::limits::{REKEYING_STEPS, SWEEP_PAUSE_MS};
use crate::plural::counted;
use holdfast_api::Recovery;
use holdfast_cluster::{Command, IkeSpi, MemberCommand, Rekeyed, RevocationCommand, State};
use holdfast_ike::{EndReason, Ike};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// The time without progress after which a session is closed. It covers five retransmissions.
const TIMEOUT_MS: u64 = 30_000;

/// The time after which a refused rekey is requested again.
const RETRY_MS: u64 = 5_000;

/// The maximum number of sessions that are rekeyed at once, and that a failover makes start again.
const SESSIONS_MAX: usize = 4_096;

/// The cost of visiting a session, in units of one skipped record.
const VISIT_STEPS: usize = 8;

/// The pause after a pass over all IKE SAs.
const PASS_PAUSE_MS: u64 = 50;

/// The number of passes for which a session is kept without being found. A rekey can move a session
/// to an SPI that the pass has already left behind.
const MISSED_PASSES_MAX: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
enum Stage {
    /// An earlier rekey may be outstanding.
    Waiting,
    /// This IKE SA must be replaced.
    Ike(IkeSpi),
    /// These Child SAs must be replaced.
    Children(Vec<Spi>),
}

#[derive(Debug)]
struct Session {
    stage: Stage,
    progress_at: Nanos,
    request_at: Nanos,
    missed_passes: u8,
}

impl Session {
    const fn new(now: Nanos, stage: Stage) -> Self {
        Self { stage, progress_at: now, request_at: now, missed_passes: 0 }
    }

    /// Takes the next step of the session whose IKE SA is now `spi`. Returns the number of
    /// exchanges that were started, or `None` if no exposed key carries traffic any more.
    fn advance(&mut self, state: &State, ike: &mut Ike, now: Nanos, spi: IkeSpi) -> Option<usize> {
        let local = holdfast_ike::IkeSpi(spi.0);
        let Some(sa) = ike.summary_of(local) else {
            // A login or an initiation has its own timeout. An inactive SA only awaits deletion.
            self.progress_at = now;
            return state.ike_sa(spi)?.ownership.hold.is_none().then_some(0);
        };
        if sa.state == "closing" && state.children_of(spi).next().is_none() {
            return None;
        }
        let may_rekey = sa.state == "established" && !ike.is_rekeying(local);
        match &mut self.stage {
            Stage::Waiting if may_rekey => *self = Self::new(now, Stage::Ike(spi)),
            Stage::Ike(old) if *old != spi => {
                *self = Self::new(now, Stage::Children(state.children_of(spi).collect()));
            }
            Stage::Children(old) if old.iter().any(|child| state.child(*child).is_none()) => {
                old.retain(|child| state.child(*child).is_some());
                self.progress_at = now;
            }
            _ => {}
        }
        if self.stage == Stage::Children(Vec::new()) {
            return None;
        }
        if now < self.request_at {
            return Some(0);
        }
        self.request_at = now.plus_ms(RETRY_MS);
        // A request fails if the SA is already being replaced or closed.
        Some(match &self.stage {
            _ if now.ms_since(self.progress_at) >= TIMEOUT_MS => {
                ike.disconnect(now, local, EndReason::NotRekeyed);
                1
            }
            Stage::Ike(_) if may_rekey => ike.rekey_ike(now, local).iter().count(),
            Stage::Children(old) => old.iter().flat_map(|it| ike.rekey_child(now, *it)).count(),
            Stage::Waiting | Stage::Ike(_) => 0,
        })
    }
}

/// The owner's paced passes over the exposed IKE SAs.
#[derive(Debug, Default)]
pub(crate) struct ExposedSas {
    /// The Raft term and the renewal to which the other fields belong.
    basis: (u64, u64),
    /// The sessions in progress, by [`holdfast_cluster::IkeRecord::exposure`].
    sessions: BTreeMap<u32, Session>,
    /// The IKE SAs that this pass has found to be done.
    done: Vec<u64>,
    after: Option<IkeSpi>,
    /// The position of the numbering whose next batch is proposed, and the time to propose it again.
    numbering: Option<(u64, Nanos)>,
    due: Nanos,
}

impl ExposedSas {
    pub(crate) fn due(&self, cx: &Context) -> Option<Nanos> {
        (cx.replica.state().exposed_ike_sas() > 0).then_some(self.due)
    }

    /// Visits the next few IKE SAs.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        ike: &mut Ike,
        now: Nanos,
        is_ike_ready: bool,
    ) {
        let state = cx.replica.state();
        let renewal = state.revocations().renewal;
        let basis = (cx.replica.term(), renewal);
        if self.basis != basis {
            *self = Self { basis, ..Self::default() };
        }
        self.due = now.plus_ms(SWEEP_PAUSE_MS);
        if let Some(first) = state.revocations().unnumbered_from {
            // One entry at a time, so that no member applies many of them in one turn.
            if self.numbering.is_none_or(|(proposed, again)| proposed != first || again <= now) {
                self.numbering =
                    self.propose_done(cx, now).then_some((first, now.plus_ms(RETRY_MS)));
            }
            return;
        }
        if !is_ike_ready {
            return;
        }
        for (spi, record) in state.ike_sas_after(self.after) {
            if cx.budget.is_spent() {
                return;
            }
            self.after = Some(spi);
            cx.budget.spend(1);
            if record.exposure != 0 && self.sessions.len() < SESSIONS_MAX {
                self.sessions.entry(record.exposure).or_insert(Session::new(now, Stage::Waiting));
            }
            let Some(session) = self.sessions.get_mut(&record.exposure) else { continue };
            session.missed_passes = 0;
            let exchanges = session.advance(state, ike, now, spi);
            self.done.extend(exchanges.is_none().then_some(spi.0));
            cx.budget.spend(VISIT_STEPS + exchanges.unwrap_or(0) * REKEYING_STEPS);
        }
        (self.after, self.due) = (None, now.plus_ms(PASS_PAUSE_MS));
        self.sessions.retain(|_, session| {
            session.missed_passes += 1;
            session.missed_passes <= MISSED_PASSES_MAX
        });
        if !self.done.is_empty() {
            // The next pass repeats a lost proposal.
            self.propose_done(cx, now);
        }
    }

    fn propose_done(&mut self, cx: &mut Context, now: Nanos) -> bool {
        let rekeyed = Rekeyed { renewal: self.basis.1, ike_sas: std::mem::take(&mut self.done) };
        let command = MemberCommand::Revocation(RevocationCommand::Rekeyed(rekeyed));
        cx.replica.propose(now, &Command::Members(command)).is_ok()
    }
}

/// Describes what a revoked member still knows, if anything.
pub(crate) fn remaining(state: &State) -> Option<String> {
    if state.revocations().is_secret_exposed {
        return Some(
            "a revoked member is being removed, and still knows the cluster's secrets".to_owned(),
        );
    }
    let count = Some(state.exposed_ike_sas()).filter(|count| *count > 0)?;
    Some(format!("rekeying {} whose keys a revoked member knows", counted(count, "session")))
}

/// Returns the progress for `holdfast cluster revoke`.
pub(crate) fn recovery(cx: &Context) -> Recovery {
    let state = cx.replica.state();
    let ca = state.membership().restricted_ca();
    let lacks_key = |id, is_target| ca.is_some_and(|ca| !ca.has_key_of(id, is_target));
    let members = state.membership().records().filter(|(id, _)| lacks_key(id.0, false));
    let members = members.map(|(id, _)| format!("member {id}"));
    let targets = cx.config.targets().iter();
    let targets = targets.filter(|it| state.has_agent(it.id) && lacks_key(it.id.0, true));
    Recovery {
        restricted_ca: ca.map(|ca| hex::encode(&ca.pin)).unwrap_or_default(),
        locked_out: members.chain(targets.map(|it| format!("target {}", it.name))).collect(),
        remaining: remaining(state).unwrap_or_default(),
        closed: state.revocations().closed.clone(),
        closed_total: state.revocations().closed_total,
    }
}
