//! The threads that hide keys in the configuration that operators see, and restore them in the
//! changes they send.
//!
//! Both take an HMAC for every key, which is too long for the controller at thousands of users.
//! Changes have a [lane](Lane) of their own, so no read delays them.

mod lane;

use super::outdated::{Kept, Surroundings};
use super::{CertificateOrder, ProfileOrder, Review, RunningCheck, TokenPreview, token_change};
use crate::common::audit::Caller;
use crate::config::shared::{refuse_file_names, shown_name, to_released_spelling};
use crate::daemon::api::audit::Changes;
use crate::daemon::api::{Access, DigestKeys, frame, settings_request, shown_settings};
use holdfast_api as api;
use holdfast_cluster::{SettingMap, Settings};
use holdfast_crypto::SecretBytes;
use holdfast_eap::normal_name;
use holdfast_member::{RequestedSettings, SettingsReply, SettingsRequest, not_in_history};
use holdfast_options::SettingName;
use holdfast_options::daemon::user;
use lane::Lane;
use prost::Message;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// The subject of a conflict that is not about one entry.
const EVERYTHING: &str = "the configuration";

/// An operator's configuration change, which is kept until it has had its turn.
#[derive(Debug)]
pub struct QueuedChange {
    /// The request.
    pub body: ChangeBody,
    /// The configuration at the time when the request arrived.
    pub base: Arc<Settings>,
    /// The other facts at that time.
    pub surroundings: Surroundings,
}

impl QueuedChange {
    const fn is_preview(&self) -> bool {
        matches!(&self.body, ChangeBody::Decoded(it) if it.is_dry_run())
    }
}

/// A request to change the configuration.
#[derive(Debug)]
pub enum ChangeBody {
    /// A request that the controller has decoded.
    Decoded(Box<api::ChangeSettings>),
    /// A request that is too large to decode on the controller's thread.
    Encoded(Vec<u8>),
}

/// An operator's request to show or change the cluster-wide configuration, in which secrets must be
/// hidden or restored.
#[derive(Debug)]
pub enum Job {
    /// Prepare the cluster-wide configuration for display to an operator.
    Show {
        /// The cluster-wide configuration to show to the operator, as the member's state machine
        /// returned it.
        reply: Box<SettingsReply>,
        /// Whether secrets are shown in clear text instead of as digests.
        with_keys: bool,
    },
    /// Encodes a response that contains the plan of a large change.
    ShowPlan(Box<api::ResponseKind>),
    /// Checks the running configuration.
    Check(RunningCheck),
    /// Generates a VPN client's profile.
    Profile(ProfileOrder),
    /// Parse an operator's configuration change, and replace each digest that stands for a secret
    /// by that secret from the given current settings.
    Change(api::ChangeSettings, Arc<Settings>),
    /// A job that processes a change whose turn has come like [`Job::Change`], unless it would undo
    /// a change that was made while it waited.
    Attempt(Arc<QueuedChange>, Arc<Settings>),
    /// A job that computes the edits for a configuration change whose secrets are already in clear
    /// text.
    Prepare(SettingsRequest, Box<Review>, Arc<Settings>),
    /// Does a job that yields a configuration change, and looks up the name of the change's author.
    By(Option<Caller>, Box<Self>),
    /// Does [`Job::Attempt`] for the API token with this name, if a token may make the change.
    ByToken(String, Arc<QueuedChange>, Arc<Settings>),
    /// Adds the option at fault to the refusal of a token's change.
    FindField(api::Failure, Arc<QueuedChange>, Arc<Settings>),
    /// Issues this member's certificate for the HTTPS API.
    Certify(CertificateOrder),
}

impl Job {
    /// Returns whether a change waits for this job of a client with these rights.
    fn is_part_of_change(&self, access: Access) -> bool {
        match self {
            // Only one change has its turn at a time, and all others wait for it.
            Self::ByToken(_, change, _) => !change.is_preview(),
            _ if access != Access::Full => false,
            // A command reads the entries that it is about to edit.
            Self::Show { reply, .. } => reply.only.is_some(),
            Self::Check(_) | Self::Profile(_) | Self::Certify(_) | Self::FindField(..) => false,
            Self::ShowPlan(_)
            | Self::Change(..)
            | Self::Attempt(..)
            | Self::Prepare(..)
            | Self::By(..) => true,
        }
    }
}

/// A configuration change that is ready for the member.
#[derive(Debug)]
pub struct Submission {
    /// The request for the change's plan.
    pub preview: SettingsRequest,
    /// The request that makes the change, or `None` for a dry run.
    pub change: Option<SettingsRequest>,
    /// The summary for the audit log.
    pub changes: Changes,
    /// The client's consent, and the findings so far.
    pub review: Review,
    /// The facts about a token's dry run.
    pub token_preview: Option<TokenPreview>,
}

impl Submission {
    fn new(request: SettingsRequest, review: Review, settings: &Settings) -> Box<Self> {
        if request.is_plan {
            let preview = request.prepared(settings);
            return Box::new(Self {
                preview,
                change: None,
                changes: Changes::default(),
                review,
                token_preview: None,
            });
        }

        // The checks and the plan hold only for this revision. The next one could be a trial.
        let mut change = request.pinned(settings);
        change.set_file_id(review.request.file_id());
        let changes = Changes::of(&change, settings);
        let preview = SettingsRequest { is_plan: true, ..change.clone() };
        Box::new(Self { preview, change: Some(change), changes, review, token_preview: None })
    }
}

/// The result of hiding the secrets in a configuration that an operator is shown, or of restoring
/// them in an operator's configuration change.
#[derive(Debug)]
pub enum Translated {
    /// The cluster-wide configuration or the preview of a change, as an encoded response.
    Shown(Vec<u8>),

    /// The operator's configuration change with its secrets restored and its summary for the audit
    /// log, or the reason why the request is invalid.
    Change(Result<Box<Submission>, String>),

    /// The name of what the change would overwrite of someone else's change.
    Conflict(String),
    /// The refusal of a request of the HTTPS API.
    Refused(api::Failure),
}

impl Translated {
    /// Returns whether this is a withdrawal that leaves the running trial unconfirmed.
    fn keeps_trial(&self) -> bool {
        matches!(self, Self::Change(Ok(it)) if it.preview.keeps_trial())
    }
}

/// The controller's handle to the threads that replace secrets by digests in the configuration that
/// operators see, and restore the secrets in their changes.
#[derive(Debug)]
pub struct SecretRedactor {
    changes: Lane,
    reads: Lane,
}

impl SecretRedactor {
    /// Starts the threads that replace secrets in the configuration by digests.
    pub(super) fn start(wake: Arc<dyn Fn() + Send + Sync>) -> io::Result<Self> {
        let mut own = vec![0; 32];
        getrandom::fill(&mut own).map_err(io::Error::other)?;
        let own = SecretBytes::new(own);

        let changes = Lane::start("holdfast-digests", own.clone(), Arc::clone(&wake))?;
        Ok(Self { changes, reads: Lane::start("holdfast-reads", own, wake)? })
    }

    /// Queues a job for the thread that hides and restores secrets in the configuration, with the
    /// cluster's HMAC key if the replicated log has one. Returns false if the queue is full.
    ///
    /// `access_of` returns the rights of a request's client, or `None` if the client was closed.
    /// The jobs of closed clients are dropped.
    #[must_use]
    pub fn submit(
        &mut self,
        request_id: u64,
        job: Job,
        secret: Option<&SecretBytes>,
        access_of: impl Fn(u64) -> Option<Access>,
    ) -> bool {
        let Some(access) = access_of(request_id) else { return true };
        let is_change = job.is_part_of_change(access);

        let lane = if is_change { &mut self.changes } else { &mut self.reads };
        let is_urgent = is_change || access == Access::Full;
        lane.submit((request_id, job, secret.cloned()), is_urgent, |id| access_of(id).is_some())
    }

    /// Returns the next result of the thread that hides and restores secrets, such as a redacted
    /// configuration, with the ID of the operator's request that it answers.
    #[must_use]
    pub fn poll(&mut self) -> Option<(u64, Translated)> {
        self.changes.poll().or_else(|| self.reads.poll())
    }
}

/// Hides or restores the secrets in a configuration, and returns the result and the number of
/// settings processed.
fn translate(job: Job, keys: &DigestKeys) -> (Translated, usize) {
    match job {
        Job::Show { reply, with_keys } => {
            if let Some(revision) = reply.revision.filter(|it| reply.settings.as_of(*it).is_none())
            {
                return (Translated::Refused(not_in_history(revision)), 0);
            }
            let shown = shown_settings(*reply, with_keys, keys);
            let size = shown.settings.len();
            (Translated::Shown(frame(api::ResponseKind::Settings(Box::new(shown)))), size)
        }
        Job::ShowPlan(response) => (Translated::Shown(frame(*response)), 0),
        Job::Check(check) => {
            let response = check.run().map(|it| frame(api::ResponseKind::CheckedSettings(it)));
            (
                response.map_or_else(Translated::Refused, Translated::Shown),
                check.running.settings.active().len(),
            )
        }
        Job::Profile(order) => {
            let response = order.run().map(|it| frame(api::ResponseKind::Profile(it)));
            let size = order.running.settings.active().len();
            (response.map_or_else(Translated::Refused, Translated::Shown), size)
        }
        Job::Change(change, settings) => {
            translate_change(change, &settings, &Surroundings::default(), keys)
        }
        Job::Attempt(queued, settings) => {
            let change = match &queued.body {
                ChangeBody::Decoded(change) => (**change).clone(),
                ChangeBody::Encoded(bytes) => {
                    match api::Request::decode(&**bytes).map(|it| it.kind) {
                        Ok(Some(api::RequestKind::ChangeSettings(change))) => change,
                        _ => {
                            let why = "only a change of the configuration may be this large";
                            return (Translated::Change(Err(why.to_owned())), 0);
                        }
                    }
                }
            };
            if let Some(what) = overwritten(&change, &queued.base, &settings) {
                return (Translated::Conflict(what), 0);
            }

            // A permanent change would confirm a trial that its author cannot have seen.
            let meets_trial = is_overtaken(&change, &queued.base, &settings)
                && change.confirm_within_s == 0
                && settings.first_on_trial().is_some();
            let (result, size) = translate_change(change, &settings, &queued.surroundings, keys);
            if meets_trial && !result.keeps_trial() {
                return (Translated::Conflict(EVERYTHING.to_owned()), size);
            }
            (result, size)
        }
        Job::By(caller, job) => {
            let (mut result, size) = translate(*job, keys);
            if let Translated::Change(Ok(submission)) = &mut result
                && let Some(request) = &mut submission.change
            {
                request.author = caller.map(Caller::author).unwrap_or_default();
            }
            (result, size)
        }
        Job::ByToken(name, queued, settings) => {
            if let Err(failure) = token_change::check(&queued.body, &settings, keys) {
                return (Translated::Refused(failure), 0);
            }
            let trial = settings.first_on_trial().filter(|_| !queued.is_preview());
            let (mut result, size) =
                translate(Job::Attempt(Arc::clone(&queued), Arc::clone(&settings)), keys);
            if let Some(revision) = trial.filter(|_| !result.keeps_trial()) {
                return (Translated::Refused(token_change::on_trial(revision)), size);
            }

            if let Translated::Change(Ok(submission)) = &mut result {
                match &mut submission.change {
                    Some(request) => request.author = format!("token {name}"),
                    None => {
                        submission.token_preview =
                            TokenPreview::of(&queued.body, &submission.preview, &settings)
                    }
                }
            }
            (result, size)
        }
        Job::FindField(failure, queued, settings) => {
            (Translated::Refused(token_change::with_field(failure, &queued.body, &settings)), 0)
        }
        Job::Certify(order) => match order.issue() {
            Ok(listener) => (Translated::Shown(frame(api::ResponseKind::Listener(listener))), 0),
            Err(failure) => (Translated::Refused(failure), 0),
        },
        Job::Prepare(request, mut review, settings) => {
            review.request.check_passwords(&request.change, settings.active());
            (Translated::Change(Ok(Submission::new(request, *review, &settings))), 0)
        }
    }
}

fn translate_change(
    mut change: api::ChangeSettings,
    settings: &Settings,
    surroundings: &Surroundings,
    keys: &DigestKeys,
) -> (Translated, usize) {
    let (size, mut review) = (change.settings.len(), Review::of(&change));
    let invalid = |why| Translated::Change(Err(why));

    let steps = || {
        to_released_spelling(&mut change.settings).map_err(invalid)?;
        let sections = change.intent.as_ref().map(|it| it.sections.clone()).unwrap_or_default();
        change.whole = change.replaces_sections();
        let kept =
            Kept::take_from(&mut change, settings, &surroundings.members, &mut review.request)
                .map_err(Translated::Refused)?;

        let mut request = settings_request(change, settings, keys).map_err(invalid)?;
        keep_other_sections(&mut request.change, &sections, settings.active());
        review.request.check_passwords(&request.change, settings.active());

        let mut request = request.prepared(settings);
        if !kept.is_empty() {
            request.leave_out(&kept, settings);
        }
        Ok(Translated::Change(prepare(request, review, settings)))
    };
    (steps().unwrap_or_else(|refusal: Translated| refusal), size)
}

/// Completes a file that manages only `sections`, if there are any, with the `active` settings of the
/// other sections.
fn keep_other_sections(change: &mut RequestedSettings, sections: &[String], active: &SettingMap) {
    let (RequestedSettings::Whole(all), false) = (change, sections.is_empty()) else { return };
    let is_managed = |name: &str| {
        let section = SettingName::parse(name).map(|it| it.section.stored_name());
        sections.iter().any(|it| Some(it.as_str()) == section)
    };

    all.retain(|name, _| is_managed(name));
    for (name, setting) in active.iter().filter(|(name, _)| !is_managed(name)) {
        all.insert(name.clone(), setting.clone());
    }
}

/// Returns whether revisions have followed the client's read, or else the change's arrival at `base`.
fn is_overtaken(change: &api::ChangeSettings, base: &Settings, now: &Settings) -> bool {
    let has_old_read = change.read_revision.is_some_and(|read| read < base.generation());
    // The member checks an expected revision.
    let is_exempt = change.is_dry_run() || change.if_revision.is_some();
    !is_exempt && (has_old_read || base.generation() != now.generation())
}

/// Names what `change` would overwrite of the edits since its client's read, or else since its
/// arrival at `base`. A client edits an entry by sending all of it back, so a waiting `user passwd`
/// would otherwise revive a user who was just removed.
fn overwritten(change: &api::ChangeSettings, base: &Settings, now: &Settings) -> Option<String> {
    let read = change.read_revision.filter(|read| *read < base.generation());
    if !is_overtaken(change, base, now) {
        return None;
    }
    let everything = Some(EVERYTHING.to_owned());
    if change.back_to.is_some() {
        return everything;
    }
    // A whole file is meant to replace everything.
    if change.replaces_sections() {
        return None;
    }
    // Anything may have changed since a revision that has left the history.
    let Some(undo) = read.map_or(Some(Vec::new()), |it| base.rollback_edits(it)) else {
        return everything;
    };
    let (before, now) = (&base.after(&undo), now.active());
    let user = |name: &str| user::SECTION.entry_in(name).map(normal_name);
    let added = now.with_prefix("user.").filter(|(name, _)| before.get(*name).is_none());
    let added: BTreeSet<String> = added.filter_map(|(name, _)| user(name)).collect();
    let mut names = change.settings.iter().map(|it| it.name.as_str());
    let is_edited = |name: &&str| {
        let [before, after] = [before, now].map(|it| it.get(*name).map(|it| it.text()));
        before != after || user(name).is_some_and(|it| added.contains(&it))
    };
    names.find(is_edited).map(shown_name)
}

/// Computes the edits of a client's request, and refuses those that name a file. A setting that an
/// earlier release stored with a file name may stay as it is.
fn prepare(
    request: SettingsRequest,
    review: Review,
    settings: &Settings,
) -> Result<Box<Submission>, String> {
    let submission = Submission::new(request, review, settings);
    for (name, text) in submission.preview.edits() {
        let stored = settings.active().get(name).map(|it| it.text());
        if let Some(text) = text.filter(|_| text != stored) {
            refuse_file_names(text.as_bytes())
                .map_err(|why| format!("{}: {why}", shown_name(name)))?;
        }
    }
    Ok(submission)
}

#[cfg(test)]
mod tests {
    use super::lane::JOBS_MAX;
    use super::*;
    use crossbeam::channel::unbounded;
    use holdfast_cluster::{
        ChangeMetadata, Command, Epoch, Incarnation, MemberId, Owner, SettingsCommand, State,
    };

    /// The ID of the test's only configuration request on the operator's control socket. All other
    /// requests are on the read-only control socket.
    const ROOT: u64 = u64::MAX;

    /// Queues requests for the thread that hides secrets in the configuration, in order. Returns
    /// the IDs of the refused requests and of the first `count` results.
    fn run(
        requests: impl Iterator<Item = u64>,
        is_open: impl Fn(u64, u64) -> bool,
        count: usize,
    ) -> (Vec<u64>, Vec<u64>) {
        let (wake, woken) = unbounded();
        let wake = move || wake.send(()).unwrap_or_default();
        let mut translator = SecretRedactor::start(Arc::new(wake)).unwrap();
        let refused = requests.filter(|&newest| {
            let access = |id| if id == ROOT { Access::Full } else { Access::ReadOnly };
            !translator.submit(newest, check(), None, |id| is_open(id, newest).then(|| access(id)))
        });
        let refused = refused.collect();
        let results = woken.iter().take(count).map(|()| translator.poll().unwrap().0);
        (refused, results.collect())
    }

    fn check() -> Job {
        let running = super::super::Running { settings: Arc::default(), reader: None };
        Job::Check(RunningCheck { request: api::CheckSettings::default(), running })
    }

    #[test]
    fn change_is_answered_while_the_thread_for_reads_is_busy() {
        let ((wake, woken), (_release, released)) = (unbounded(), unbounded::<()>());
        let wake = move || {
            wake.send(()).unwrap_or_default();
            if std::thread::current().name() == Some("holdfast-reads") {
                released.recv().unwrap_or_default();
            }
        };
        let mut translator = SecretRedactor::start(Arc::new(wake)).unwrap();
        let change = Job::Change(api::ChangeSettings::default(), Arc::default());

        for (id, job) in [(1, check()), (2, change)] {
            assert!(translator.submit(id, job, None, |_| Some(Access::Full)));
            woken.recv_timeout(std::time::Duration::from_secs(60)).unwrap();
            assert_eq!(translator.poll().unwrap().0, id);
        }
    }

    #[test]
    fn operators_request_goes_before_a_full_queue_of_read_only_requests() {
        let last = JOBS_MAX as u64 + 1;
        let (refused, results) = run((0..=last).chain([ROOT]), |_, _| true, 3);
        assert_eq!((refused, results), (vec![last], vec![0, ROOT, 1]));
    }

    #[test]
    fn queued_configuration_requests_of_disconnected_clients_are_dropped() {
        let (refused, results) = run(0..=1_000, |id, newest| id == newest, 2);
        assert_eq!((refused, results), (vec![], vec![0, 1_000]));
    }

    #[test]
    fn waiting_change_is_refused_only_if_it_would_undo_a_change_made_meanwhile() {
        let mut state = State::new();
        let owner = Owner { member: MemberId(1), incarnation: Incarnation(1), epoch: Epoch(1) };
        state.apply(1, &Command::TakeOwnership { owner });
        let base = Arc::clone(state.settings());
        let edits = base.edits_for(&[("user.ann".into(), Some(b"a = 1"[..].into()))], |_| true);
        let metadata = ChangeMetadata::default();
        let command = SettingsCommand::Propose { generation: 1, edits, is_last: true, metadata };
        state.apply(2, &Command::Settings { owner, command });
        state.apply(3, &Command::Settings { owner, command: SettingsCommand::Activate(1) });
        let edit = |name: &str| api::ChangeSettings {
            settings: vec![api::Setting { name: name.to_owned(), rank: 0, text: None }],
            ..Default::default()
        };
        let keys = DigestKeys { cluster: None, own: [0; 32][..].into() };
        let conflicts = |change| {
            let queued = QueuedChange {
                body: ChangeBody::Decoded(Box::new(change)),
                base: Arc::clone(&base),
                surroundings: Surroundings::default(),
            };
            let job = Job::Attempt(Arc::new(queued), Arc::clone(state.settings()));
            matches!(translate(job, &keys).0, Translated::Conflict(_))
        };
        assert!(conflicts(edit("user.ann")));
        assert!(conflicts(edit("user.Ann")));
        assert!(conflicts(api::ChangeSettings { back_to: Some(0), ..Default::default() }));
        assert!(!conflicts(edit("user.bob")));
        let queued = QueuedChange {
            body: ChangeBody::Decoded(edit("user.bob").into()),
            base: Arc::clone(&base),
            surroundings: Surroundings::default(),
        };
        let job = Job::ByToken("ci".into(), Arc::new(queued), Arc::clone(state.settings()));
        let Translated::Change(Ok(submission)) = translate(job, &keys).0 else { panic!() };
        assert!(
            matches!(submission.change.unwrap().change, RequestedSettings::Prepared(_)),
            "it could pass a later trial"
        );
        assert!(!conflicts(api::ChangeSettings { whole: true, ..edit("user.ann") }));

        let edits = state.settings().edits_for(&[("user.ann".into(), None)], |_| true);
        let metadata = ChangeMetadata { confirm_within_s: 60, ..ChangeMetadata::default() };
        let command = SettingsCommand::Propose { generation: 2, edits, is_last: true, metadata };
        state.apply(4, &Command::Settings { owner, command });
        state.apply(5, &Command::Settings { owner, command: SettingsCommand::Activate(2) });
        let body = ChangeBody::Decoded(edit("user.bob").into());
        let queued = QueuedChange { body, base, surroundings: Surroundings::default() };
        let job = Job::Attempt(Arc::new(queued), Arc::clone(state.settings()));
        assert!(matches!(translate(job, &keys).0, Translated::Conflict(_)), "a trial began");

        for generation in 3..=60 {
            let texts = [(format!("user.u{generation}"), Some(b"a = 1"[..].into()))];
            let (edits, metadata) =
                (state.settings().edits_for(&texts, |_| true), ChangeMetadata::default());
            let propose = SettingsCommand::Propose { generation, edits, is_last: true, metadata };
            for command in [propose, SettingsCommand::Activate(generation)] {
                state.apply(state.applied() + 1, &Command::Settings { owner, command });
            }
        }
        let since = |read, name| {
            let change = api::ChangeSettings { read_revision: Some(read), ..edit(name) };
            overwritten(&change, state.settings(), state.settings())
        };
        assert_eq!(since(39, "user.U40").as_deref(), Some("user.U40"));
        assert_eq!(since(40, "user.u40"), None);
        assert_eq!(since(2, "user.u3").as_deref(), Some("the configuration"));
    }

    #[test]
    fn tokens_dry_run_for_a_removed_user_counts_as_a_guess_but_not_for_a_new_one() {
        let mut state = State::new();
        let owner = Owner { member: MemberId(1), incarnation: Incarnation(1), epoch: Epoch(1) };
        state.apply(1, &Command::TakeOwnership { owner });
        for (generation, text) in [(1, Some(b"password = 'old'"[..].into())), (2, None)] {
            let edits = state.settings().edits_for(&[("user.ann".into(), text)], |_| true);
            let metadata = ChangeMetadata::default();
            let propose = SettingsCommand::Propose { generation, edits, is_last: true, metadata };
            for command in [propose, SettingsCommand::Activate(generation)] {
                state.apply(state.applied() + 1, &Command::Settings { owner, command });
            }
        }

        let keys = DigestKeys { cluster: None, own: [0; 32][..].into() };
        let is_guess = |name: &str| {
            let text = Some(format!("name = '{name}'\npassword = 'guess'"));
            let settings = vec![api::Setting { name: format!("user.{name}"), rank: 0, text }];
            let change = api::ChangeSettings { plan: true, settings, ..Default::default() };
            let (body, base) = (ChangeBody::Decoded(change.into()), Arc::clone(state.settings()));
            let queued = QueuedChange { body, base, surroundings: Surroundings::default() };
            let job = Job::ByToken("ci".into(), Arc::new(queued), Arc::clone(state.settings()));
            let Translated::Change(Ok(submission)) = translate(job, &keys).0 else { panic!() };
            submission.token_preview.unwrap().is_guess
        };
        assert_eq!(["ann", "Ann", "bob"].map(is_guess), [true, true, false]);
    }
}
