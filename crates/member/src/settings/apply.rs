//! Applies the shared configuration to a running member, and closes the SAs that it forbids.

use super::adaptation::Adaptations;
use super::prepare::PreparedConfig;
use super::rules::{Rules, Withdrawn, is_withdrawn_key, is_withdrawn_user, takes_passwords};
use super::{Keeper, kept};
use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::member::Member;
use crate::replacement::NewConfig;
use crate::scheduler::Walk;
use holdfast_cluster::{IkeSpi, Mutation, State, StateChange, mutated};
use holdfast_ike::{Ike, Terms, Verdict, has_replaced_key, identity_of, user_of};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeSet;
use std::mem::swap;

/// The search, in batches, for SAs that the configuration no longer allows.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// The pass over all IKE SAs that is currently searching for SAs that the configuration
    /// forbids.
    pass: Option<Pass>,
    withdrawn: Withdrawn,
    /// IKE SAs of revoked users, which this member closes as soon as it is the owner.
    to_close: BTreeSet<IkeSpi>,
    /// The IKE SAs whose records were written, for example during a configuration change, and that
    /// the active configuration seems to forbid. They are checked again.
    suspects: BTreeSet<IkeSpi>,
    adaptations: Adaptations,
    /// The time of the latest new configuration or CRL.
    changed_at: Option<Nanos>,
    /// The time of the next batch of the search for forbidden SAs; `None` while there is no work.
    due: Option<Nanos>,
}

/// One pass over all IKE SAs in search of those that the configuration forbids.
#[derive(Debug, Default)]
struct Pass {
    /// The last IKE SA that this search for forbidden SAs has checked against the configuration.
    /// The next batch starts after it.
    after: Option<IkeSpi>,
    /// Whether another pass over the IKE SAs follows, because the configuration changed during this
    /// one.
    is_outdated: bool,
    /// The last record that was searched for withdrawn users while IKE was still loading its SAs.
    searched_early: Option<IkeSpi>,
}

impl Sweep {
    pub(super) const fn due(&self) -> Option<Nanos> {
        self.due
    }

    fn begin(&mut self, withdrawn: Withdrawn) {
        // A running pass is finished first. If every change restarted the pass, a stream of changes
        // would keep it from ever reaching the last SAs.
        let after = self.pass.take().and_then(|pass| pass.after);
        self.pass = Some(Pass { after, is_outdated: after.is_some(), searched_early: None });
        self.withdrawn.users.extend(withdrawn.users);
    }

    /// Returns whether the search for SAs that the configuration forbids has work to do. A standby
    /// only looks for revoked users whose revocation the log does not record. It has to note their
    /// SAs now, because after a failover it could not distinguish them from later logins.
    fn has_work(&self, is_owner: bool) -> bool {
        match is_owner {
            true => {
                self.pass.is_some()
                    || !self.to_close.is_empty()
                    || !self.suspects.is_empty()
                    || self.adaptations.has_work()
            }
            false => self.pass.is_some() && !self.withdrawn.users.is_empty(),
        }
    }

    /// Searches the next batch of records for withdrawn users, which needs no restored IKE SA.
    fn search_early(&mut self, cx: &mut Context) {
        let (Some(pass), Some(lookups)) = (&mut self.pass, cx.config.lookups()) else { return };
        let (state, withdrawn) = (cx.replica.state(), &self.withdrawn);
        if !state.settings().has_revocations() && withdrawn.users.is_empty() {
            return;
        }

        let (connections, index) = (&lookups.connections, &lookups.index);
        let rules = Rules { state, connections, index, withdrawn };
        for (spi, record) in state.ike_sas_after(pass.searched_early) {
            if cx.budget.is_spent() {
                return;
            }
            pass.searched_early = Some(spi);
            if rules.verdict(spi, record, &mut cx.budget, || Verdict::Stays) == Verdict::Ends {
                self.to_close.insert(spi);
            }
        }
    }

    /// Checks the next batch of IKE SAs. An owner adds their Child SAs to `visited`.
    fn continue_pass(
        &mut self,
        cx: &mut Context,
        ike: &mut Ike,
        now: Nanos,
        visited: &mut Vec<Spi>,
    ) {
        let is_owner = cx.is_owner();
        let Some(lookups) = cx.config.lookups() else { return };
        let (state, connections) = (cx.replica.state(), &lookups.connections);
        let Self { pass: Some(pass), withdrawn, to_close, adaptations, .. } = self else {
            return;
        };
        let rules = Rules { state, connections, index: &lookups.index, withdrawn };
        let budget = &mut cx.budget;
        for (spi, record) in state.ike_sas_after(pass.after) {
            if budget.is_spent() {
                return;
            }
            pass.after = Some(spi);
            let ike_spi = holdfast_ike::IkeSpi(spi.0);
            ike.follow_dpd_interval(now, ike_spi);
            ike.follow_user_expiry(now, ike_spi);
            // A standby has no SAs to judge, so it only finds withdrawn users.
            let judge = || match is_owner {
                true => review(ike, state, spi),
                false => Verdict::Stays,
            };
            let found = rules.verdict(spi, record, budget, judge);
            match &found {
                Verdict::Stays => {}
                Verdict::Loses(children) => {
                    budget.spend(limits::CLOSING_STEPS.saturating_mul(children.len()));
                }
                Verdict::Moves(_) | Verdict::Ends => budget.spend(limits::CLOSING_STEPS),
            }
            if is_owner {
                let left = match found {
                    Verdict::Moves(_) => {
                        lookups.connection(&record.connection).map(|it| Terms::of(it))
                    }
                    _ => None,
                };
                enforce(ike, now, ike_spi, found);
                adaptations.review(ike, now, (spi, record), left.as_ref(), budget);
                visited.extend(state.children_of(spi));
            } else if found != Verdict::Stays {
                to_close.insert(spi);
            }
        }
        if std::mem::take(&mut pass.is_outdated) {
            pass.after = None;
            return;
        }
        withdrawn.users.clear();
        if is_owner {
            adaptations.forget_revisions(&mut cx.out, now, 0);
        }
        self.pass = None;
    }
}

impl Keeper {
    /// Starts a search for SAs that the configuration forbids, for example because the previous
    /// owner may not have finished its own.
    pub(crate) fn begin_sweep(&mut self) {
        if mutated(Mutation::TakeoverUnreviewed) {
            self.sweep = Sweep::default();
        } else if self.used > 0 {
            self.sweep.begin(Withdrawn::default());
        }
    }

    /// Starts a search for SAs whose certificates a new CRL revokes.
    pub(crate) fn on_new_crls(&mut self, now: Nanos) {
        self.begin_sweep();
        self.sweep.changed_at = Some(now);
    }

    /// Returns whether a change is so recent that no owner may have finished the search for its SAs.
    pub(crate) fn has_recent_change(&self, now: Nanos) -> bool {
        self.sweep.changed_at.is_some_and(|at| now.ms_since(at) < limits::SWEEP_UNFINISHED_MS)
    }

    /// Forgets an IKE SA whose record was removed.
    pub(crate) fn forget_ike_sa(&mut self, spi: IkeSpi) {
        self.sweep.to_close.remove(&spi);
        self.sweep.suspects.remove(&spi);
        self.sweep.adaptations.forget_ike_sa(spi);
    }

    /// Returns whether a recent change may still move SAs to a renamed connection, which would get a
    /// second tunnel if it were initiated now.
    pub(crate) fn may_move_sas(&self, now: Nanos) -> bool {
        self.sweep.pass.is_some() && self.sweep.adaptations.has_only_recent_revisions(now)
    }

    /// Returns whether this member saw the first revision replace the members' files, in a change
    /// that does not keep users connected. The log does not know the users in the files, so it
    /// records no revoked logins for that change.
    fn replaces_files(&self, cx: &Context) -> bool {
        let mut revisions = cx.replica.state().settings().revisions();
        self.used == 0
            && self.saw_first_proposal
            && revisions.any(|it| it.generation == 1 && !it.metadata.keep_connected)
    }

    /// Gives each new IKE SA among `changes` the configuration revision under which its peer logs
    /// in. An IKE SA that a rekey made inherits the revision of its predecessor, which the same
    /// exchange records.
    pub(crate) fn note_logins(&self, cx: &Context, changes: &mut [StateChange]) {
        let records = cx.replica.state();
        let known = changes.iter().filter_map(|change| {
            let StateChange::PutIkeSa { spi, .. } = change else { return None };
            let record = records.ike_sa(*spi).filter(|it| it.login_revision < self.used)?;
            Some((identity_of(record.state.as_bytes())?, record.login_revision))
        });
        let known: Vec<_> = known.collect();
        for change in changes {
            if let StateChange::PutIkeSa { spi, connection, state, login_revision, .. } = change
                && records.ike_sa(*spi).is_none()
            {
                let (spi, record) = (holdfast_ike::IkeSpi(spi.0), state.as_bytes());
                let identity = identity_of(record);
                let earlier = known.iter().filter(|(other, _)| Some(other) == identity.as_ref());
                let inherited = earlier.map(|(_, revision)| *revision).min();

                *login_revision = match cx.config.connection(connection) {
                    // Without a predecessor, the peer proved its key just before the latest revision.
                    Some(it) if has_replaced_key(spi, record, it) => {
                        inherited.unwrap_or(self.used.saturating_sub(1))
                    }
                    // A peer that has a valid key owes nothing to the withdrawal of another.
                    Some(it) if it.peer_uses_psk() => self.used,
                    _ => inherited.filter(|_| user_of(record).is_some()).unwrap_or(self.used),
                };
            }
        }
    }

    /// Checks whether the configuration allows an IKE SA that this owner has just recorded. A
    /// rekey, or a login in progress during a configuration change, can give a revoked peer an SA
    /// with an SPI that the search for forbidden SAs has already passed.
    pub(crate) fn check_login(&mut self, cx: &Context, ike: &Ike, spi: IkeSpi) {
        let state = cx.replica.state();
        let Some(record) = state.ike_sa(spi) else { return };
        let (connection, none) = (cx.config.connection(&record.connection), BTreeSet::new());
        if is_withdrawn_user(state, record, &none) && takes_passwords(connection)
            || connection.is_some_and(|it| is_withdrawn_key(state, (spi, record), it, &none))
        {
            self.sweep.to_close.insert(spi);
        } else if self.used > 0 && review(ike, state, spi) != Verdict::Stays {
            self.sweep.suspects.insert(spi);
        } else if self.used > 0 {
            self.sweep.adaptations.check(ike, spi);
        }
    }
}

impl Member {
    /// Applies a new configuration revision. IKE's own settings and most addresses change only at
    /// the next start.
    ///
    /// Everything large was [prepared](super::prepare) on another thread. Afterwards `prepared` has
    /// the previous values, for the caller to discard.
    pub(crate) fn use_settings(
        &mut self,
        now: Nanos,
        generation: u64,
        prepared: &mut PreparedConfig,
    ) {
        let replaces_files = self.settings.replaces_files(&self.cx);
        let PreparedConfig { shared, parts: Some(parts), .. } = prepared else { return };
        let Some(traffic) = &mut self.cx.config.traffic else { return };
        // The log records the withdrawal of all other users.
        let users = match replaces_files {
            true => std::mem::take(&mut parts.withdrawn.users),
            false => BTreeSet::new(),
        };
        let withdrawn = Withdrawn { users, keys: BTreeSet::new() };
        self.ike.swap_connections(&mut parts.connections);
        self.ike.set_credentials(shared.credentials.clone());
        self.ike.swap_users(&mut parts.users);
        swap(&mut traffic.ike.connections, &mut shared.connections);
        swap(&mut traffic.ike.credentials, &mut shared.credentials);
        swap(&mut traffic.ike.users, &mut shared.users);
        swap(&mut traffic.lookups, &mut parts.lookups);
        traffic.tunnel = shared.tunnel;
        swap(&mut traffic.bgp, &mut shared.bgp);
        self.ike.set_groups(shared.groups.clone());
        swap(&mut traffic.ike.groups, &mut shared.groups);
        swap(&mut traffic.targets, &mut shared.targets);
        swap(&mut traffic.services, &mut shared.services);
        if let Some(addresses) = shared.addresses.take() {
            self.use_addresses(now, addresses);
        }
        swap(&mut self.cx.config.succession, &mut shared.succession);

        // The file with which a member starts says nothing about the SAs of a running cluster.
        if self.settings.used > 0 || replaces_files {
            self.settings.sweep.changed_at = Some(now);
            let previous = std::mem::take(&mut parts.previous_terms);
            self.settings.sweep.adaptations.note_revision(
                &mut self.cx.out,
                now,
                generation,
                previous,
            );
        }
        self.settings.used = generation;
        self.settings.unusable = None;
        swap(&mut self.settings.at_next_start, &mut shared.at_next_start);
        self.settings.sweep.begin(withdrawn);
        let new = NewConfig {
            revision: generation,
            digests: &parts.digests,
            cas: &shared.cas,
            previous_services: &shared.services,
        };
        self.notify(|it, cx| it.on_config_replaced(cx, now, &new));
        self.cx.out.event(MemberEvent::SettingsUsed { generation });
    }

    /// Closes a batch of the SAs that the configuration forbids. Until IKE has loaded all SAs,
    /// only those of withdrawn users are found.
    pub(crate) fn sweep(&mut self, now: Nanos) {
        let is_owner = self.cx.is_owner();
        let sweep = &mut self.settings.sweep;
        sweep.adaptations.forget_revisions(&mut self.cx.out, now, limits::ADAPTATION_MS);
        if !sweep.has_work(is_owner) {
            sweep.due = None;
            return;
        }
        if sweep.due.is_some_and(|due| now < due) {
            return;
        }
        sweep.due = Some(now.plus_ms(limits::SWEEP_PAUSE_MS));
        if is_owner && !self.may_begin_exchange(now) {
            return;
        }
        // A new owner that is still parsing the latest revision would end the SAs which that
        // revision admitted.
        if is_owner && self.settings.is_catching_up(&self.cx) {
            return;
        }
        // A newer CRL may have lifted a hold on a certificate.
        if is_owner && self.crls.is_behind(&self.cx) {
            return;
        }
        if !self.cx.budget.admit(Walk::Sweep) {
            self.settings.sweep.due = Some(now);
            return;
        }
        while is_owner
            && !self.cx.budget.is_spent()
            && let Some(spi) = self.settings.sweep.to_close.pop_first()
        {
            self.cx.budget.spend(limits::CLOSING_STEPS);
            self.sas.restore_now(&mut self.cx, &mut self.ike, &self.tables, now, spi);
            enforce(&mut self.ike, now, holdfast_ike::IkeSpi(spi.0), Verdict::Ends);
        }
        if is_owner && !self.ike_is_complete() {
            return self.settings.sweep.search_early(&mut self.cx);
        }

        let budget = &mut self.cx.budget;
        while is_owner
            && !budget.is_spent()
            && let Some(spi) = self.settings.sweep.suspects.pop_first()
        {
            budget.spend(limits::CLOSING_STEPS);
            let found = review(&self.ike, self.cx.replica.state(), spi);
            enforce(&mut self.ike, now, holdfast_ike::IkeSpi(spi.0), found);
        }
        let (sweep, mut visited) = (&mut self.settings.sweep, Vec::new());
        sweep.continue_pass(&mut self.cx, &mut self.ike, now, &mut visited);
        self.sas.follow_limits(&mut self.cx, &self.tables, &visited);
        if is_owner {
            sweep.adaptations.advance(&mut self.ike, now, &mut self.cx.budget);
        }
    }
}

/// Checks an IKE SA against the configuration, and against the credentials that its connection keeps.
fn review(ike: &Ike, state: &State, spi: IkeSpi) -> Verdict {
    let all = state.settings().kept_credentials();
    let kept = state.ike_sa(spi).map(|record| kept::of(all, &record.connection));
    ike.review(holdfast_ike::IkeSpi(spi.0), kept.unwrap_or_default())
}

/// Closes the SAs that the configuration was found to forbid. Every revocation of access passes
/// through here, so that one deliberately injected bug (a mutation) tests all of them.
fn enforce(ike: &mut Ike, now: Nanos, spi: holdfast_ike::IkeSpi, verdict: Verdict) {
    match verdict {
        Verdict::Ends if mutated(Mutation::WithdrawalOnlyAsks) => drop(ike.delete_ike(now, spi)),
        verdict => ike.enforce(now, spi, verdict),
    }
}
