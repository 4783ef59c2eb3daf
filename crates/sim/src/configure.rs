//! Changes to the cluster-wide configuration, made at any member during faults, and the final
//! checks on them.
//!
//! After all faults are healed:
//!
//! * Every running member uses the revision in the log, and no change is in progress.
//! * Every change that was reported as done is a revision.
//! * A change that one member cannot use is rejected for all members.
//! * The next change succeeds.

use crate::run::{LIVENESS_MS, Run};
use crate::services::Settings;
use crate::world::FIRST_LIST_MS;
use holdfast_cluster::MemberId;
use holdfast_member::{OperatorReply, OperatorRequest, RequestedSettings, SettingsRequest};

/// The interval at which the simulator polls the progress of a configuration change.
const LOOK_MS: u64 = 10;

/// The ID of the first configuration change that the simulator makes after all faults are healed.
/// Earlier changes use their fault's number as their ID, which is always lower.
const LAST_CHANGES: usize = 1_000;

/// The ID of the configuration change that creates a simulation's initial load-balancing services.
/// It differs from all fault numbers, which other changes use as IDs.
const FIRST_SETTINGS: usize = LAST_CHANGES - 1;

/// The highest load-balancing weight that a simulated configuration change gives a target.
const WEIGHTS: usize = 90;

/// A simulated operator's configuration change. No such change revokes a peer's access.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// A configuration change that sets the weight of a target.
    Weight,
    /// A configuration change that sets the weight of a target and is rolled back after one second,
    /// because the operator never confirms it.
    Trial,
    /// A configuration change that widens the peers' allowed inner network to 10.0.0.0 with this
    /// prefix length.
    Network(u8),
    /// A configuration change that the given member rejects.
    Unusable(MemberId),
    /// A configuration change that sets `replay_sync` of all connections.
    ReplaySync(bool),
}

impl Change {
    /// Builds the operator's request for this configuration change. The request's comment contains
    /// `number`, which makes each request unique.
    #[must_use]
    pub fn wish(self, number: usize) -> SettingsRequest {
        let (name, text) = match self {
            Self::Weight | Self::Trial => {
                ("target.t1".to_owned(), (1 + number % WEIGHTS).to_string())
            }
            Self::Network(length) => ("connection.peers".to_owned(), format!("10.0.0.0/{length}")),
            Self::ReplaySync(is_on) => ("replay.sync".to_owned(), is_on.to_string()),
            Self::Unusable(member) => (refused_by(member), number.to_string()),
        };
        let change = RequestedSettings::Some(vec![(name, Some(text.as_bytes().into()))]);
        let confirm_within_s = u32::from(self == Self::Trial);
        SettingsRequest {
            change,
            note: note(number),
            confirm_within_s,
            spares_users: false,
            is_plan: false,
            author: String::new(),
            if_revision: None,
        }
    }
}

/// Returns the name of the setting that makes `member` reject a configuration.
fn refused_by(member: MemberId) -> String {
    format!("refused.{member}")
}

fn note(number: usize) -> String {
    format!("change {number}")
}

/// The pending and completed configuration changes of the simulated operators.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The pending configuration requests of the simulated operators: the member, the request ID
    /// and the number of the change.
    asked: Vec<(MemberId, u64, usize)>,
    /// The configuration revisions that took effect, each with the number of the simulated change
    /// that produced it.
    done: Vec<(u64, usize)>,
}

impl Run<'_> {
    pub(crate) fn request_change(&mut self, member: MemberId, change: Change, number: usize) {
        let request = OperatorRequest::ChangeSettings(Box::new(change.wish(number)));
        let question = self.world.ask(member, request);
        self.changes.asked.push((member, question, number));
    }

    /// Asks the owner, if there is one, to replace the services, the access rules and the groups.
    pub(crate) fn request_settings(&mut self, settings: &Settings, number: usize) {
        let Some(owner) = self.world.owner() else { return };
        let texts = settings.0.iter();
        let texts =
            texts.map(|(name, text)| (name.clone(), text.as_ref().map(|it| it.as_bytes().into())));
        let request = SettingsRequest {
            change: RequestedSettings::Some(texts.collect()),
            note: note(number),
            confirm_within_s: 0,
            spares_users: false,
            is_plan: false,
            author: String::new(),
            if_revision: None,
        };
        let question = self.world.ask(owner, OperatorRequest::ChangeSettings(Box::new(request)));
        self.changes.asked.push((owner, question, number));
    }

    /// Configures the simulation's initial load-balancing services, if it has any, and waits until
    /// the owner replicates its flows to the standbys. Returns false if the settings do not take
    /// effect.
    pub(crate) fn set_up_services(&mut self, limit_ms: u64) -> bool {
        if !self.plan.setup.services {
            return true;
        }
        if self.wait_for_first_revision(limit_ms) {
            self.request_settings(&self.plan.settings, FIRST_SETTINGS);
            self.world.run_for_ms(FIRST_LIST_MS);
        }
        self.world.run_until(limit_ms, |world| world.revision() == Some(2)).is_some()
    }

    /// Collects the members' replies to configuration requests, which a member would lose in a
    /// restart.
    pub(crate) fn collect_replies(&mut self) {
        let (world, done) = (&mut self.world, &mut self.changes.done);
        self.changes.asked.retain(|(member, question, number)| {
            let reply = world.answer(*member, *question);
            // A request that changes nothing succeeds without creating a revision.
            if let Some(OperatorReply::Done(reply)) = &reply
                && reply.text.starts_with("revision")
            {
                done.push((reply.operation, *number));
            }
            reply.is_none()
        });
    }

    /// Waits until the simulated members' local configuration files have become the first
    /// cluster-wide configuration, if the simulation uses one. Returns false on a timeout.
    pub(crate) fn wait_for_first_revision(&mut self, limit_ms: u64) -> bool {
        let is_shared = self.plan.setup.shared_settings;
        !is_shared || self.world.run_until(limit_ms, |world| world.revision().is_some()).is_some()
    }

    /// Checks the simulated members' cluster-wide configuration, including that all use the same
    /// revision, after all injected faults are healed.
    pub(crate) fn judge_configuration(&mut self) -> Result<(), String> {
        let Some(revision) = self.settle_configuration() else {
            return Err(format!(
                "members use several configurations {LIVENESS_MS} ms after healing"
            ));
        };
        self.collect_replies();
        if !self.plan.loses_history() {
            self.find_what_was_done()?;
        }
        let members = self.world.configured();
        let (Some(first), Some(last)) = (members.first().copied(), members.last().copied()) else {
            return Err("nobody owns the common address".to_owned());
        };
        if self.is_done(first, Change::Unusable(last), LAST_CHANGES) {
            return Err(format!("a configuration is in force that member {last} cannot use"));
        }
        let end = self.world.now().plus_ms(LIVENESS_MS);
        let mut numbers = LAST_CHANGES + 1..;
        // A change is rejected while the ownership moves or the previous change is finishing.
        while !numbers.next().is_some_and(|number| self.is_done(last, Change::Weight, number)) {
            if self.world.now() > end {
                return Err(format!("revision {revision} cannot be changed"));
            }
            self.world.run_for_ms(LOOK_MS);
        }
        Ok(())
    }

    /// Waits until all members use one revision. Reverts, as an operator would, any change that
    /// took effect while a member that cannot use it was down.
    fn settle_configuration(&mut self) -> Option<u64> {
        for _ in 0..LIVENESS_MS / LOOK_MS {
            if let Some(revision) = self.world.revision() {
                return Some(revision);
            }
            if let Some(owner) = self.world.owner() {
                let ids = self.world.nodes().map(|(id, _)| id);
                let settings = self.world.node(owner)?.member().state().settings();
                let is_set = |id: &MemberId| settings.active().contains_key(&refused_by(*id));
                let gone: Vec<_> = ids.filter(is_set).map(|id| (refused_by(id), None)).collect();
                if !gone.is_empty() {
                    let (change, note) = (RequestedSettings::Some(gone), "taken back".to_owned());
                    let wish = SettingsRequest {
                        change,
                        note,
                        confirm_within_s: 0,
                        spares_users: false,
                        is_plan: false,
                        author: String::new(),
                        if_revision: None,
                    };
                    self.world.ask(owner, OperatorRequest::ChangeSettings(Box::new(wish)));
                }
            }
            self.world.run_for_ms(LOOK_MS);
        }
        None
    }

    /// Checks that each configuration change that was reported as done is in the revision history.
    fn find_what_was_done(&self) -> Result<(), String> {
        let owner = self.world.owner().and_then(|owner| self.world.node(owner));
        let Some(owner) = owner else { return Ok(()) };
        let settings = owner.member().state().settings();
        let oldest = settings.revisions().next().map_or(0, |oldest| oldest.generation);
        for (revision, number) in self.changes.done.iter().filter(|(it, _)| *it >= oldest) {
            let mut revisions = settings.revisions();
            let is_there =
                revisions.any(|it| it.generation == *revision && it.metadata.note == note(*number));
            if !is_there {
                return Err(format!("change {number} was said to be revision {revision}"));
            }
        }
        Ok(())
    }

    /// Requests a configuration change, waits for the reply, and returns whether the change took
    /// effect.
    fn is_done(&mut self, member: MemberId, change: Change, number: usize) -> bool {
        self.request_change(member, change, number);
        for _ in 0..LIVENESS_MS / LOOK_MS {
            self.collect_replies();
            if self.changes.asked.iter().all(|(.., asked)| *asked != number) {
                break;
            }
            self.world.run_for_ms(LOOK_MS);
        }
        self.changes.done.iter().any(|(_, done)| *done == number)
    }
}
