//! Downloaded certificate revocation lists (CRLs).
//!
//! ```text
//!   owner:         URL is due --> CrlJob: download, verify --> changed? --> log, a part at a time
//!   every member:  lists in the log changed --> CrlJob: parse --> CA store --> review of the SAs
//! ```
//!
//! Only the lists and the distribution [`points`] are replicated. The schedule and the last error
//! belong to the owner, so a new owner starts by downloading every URL.

mod backup;
mod deltas;
mod job;
mod points;
mod report;
mod schedule;

pub use backup::SavedCrl;
pub(crate) use backup::saved_part;
pub use job::{CrlJob, CrlJobKind, CrlJobResult, CrlRequest, FetchError};

use crate::context::Context;
use crate::event::MemberEvent;
use crate::io::{Discarded, Output};
use crate::member::Member;
use crate::replacement::{NewConfig, Subscriber};
use deltas::configured_url;
use holdfast_cluster::{Command, CrlCommand, StoredCrl};
use holdfast_packet::Nanos;
use holdfast_pki::{CaStore, DownloadedCrl};
use job::{Download, DownloadFailure, DownloadPlan, Outcome, ParsedList, ParsedLists};
use points::{Points, has_room, is_point};
use schedule::Schedule;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The interval at which the owner checks whether a CRL download is due, and tries again to propose
/// a downloaded CRL to the Raft log.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// The owner's progress in downloading one CRL and writing it to the Raft log. The owner handles
/// one URL at a time, but a download from a distribution point runs beside it.
#[derive(Debug, Default)]
enum Transfer {
    #[default]
    Idle,
    /// The daemon is downloading the CRL at `url`. `version` is the version of the set of
    /// replicated CRLs when the download began.
    Downloading { url: String, version: u64 },
    /// The CRL `list` is being written to the Raft log in parts, and part number `next` is proposed
    /// next. The `result` of a download is recorded once the CRL is stored.
    Storing {
        url: String,
        list: Arc<StoredCrl>,
        result: Option<Result<Option<u64>, DownloadFailure>>,
        next: u32,
    },
}

/// This member's state about downloaded CRLs.
#[derive(Debug, Default)]
pub(crate) struct CrlKeeper {
    /// The sets of trusted CAs in the active configuration, to which downloaded CRLs are applied.
    stores: Vec<Arc<CaStore>>,
    /// The revision of the configuration from which the CRL URLs were taken.
    revision: u64,
    /// The downloads, by the name under which their CRL is stored: a configured URL, the name of a
    /// distribution point, or the name of the delta CRL that the CRL from either announces.
    urls: BTreeMap<String, Schedule>,
    points: Points,
    /// The distribution points from a backup that the log does not have yet.
    restored: BTreeMap<String, ParsedList>,
    /// The configured URLs whose CRLs announce a delta CRL without an HTTP or HTTPS URL.
    skipped_deltas: std::collections::BTreeSet<String>,
    parsed: Arc<ParsedLists>,
    is_parsing: bool,
    is_owner: bool,
    /// Whether this member is the owner and has parsed the CRLs that earlier owners replicated.
    has_caught_up: bool,
    transfer: Transfer,
    /// The Raft log index of the last proposed CRL command. The next command waits until that one
    /// is applied, so that a request for more ESP sequence numbers never queues behind more than
    /// one part of a large CRL.
    proposed: u64,
    check_at: Nanos,
    /// The time of the owner's last check, in seconds since 1970.
    unix_s: u64,
}

impl CrlKeeper {
    /// Creates the CRL state of a starting member. The CRLs in its stored log are parsed at once,
    /// so that the member never checks a peer's certificate without them.
    pub(crate) fn start(cx: &mut Context) -> Self {
        let mut keeper = Self::default();
        if !cx.config.is_witness() {
            keeper.parsed = Arc::new(keeper.parsed.update(cx.replica.state().crls()));
            keeper.follow(cx, cx.config.settings_generation, None);
        }
        keeper
    }

    /// Takes the CRL download URLs from a new configuration, and applies the downloaded CRLs to its
    /// CAs. The CAs are found through the connections, so `cas` is needed only if no connection
    /// trusts a CA.
    fn follow(&mut self, cx: &mut Context, revision: u64, cas: Option<Arc<CaStore>>) {
        self.collect_points();
        let mut stores = Vec::from_iter(cas);
        for store in cx.config.lookups().into_iter().flat_map(|it| &it.ca_stores) {
            if !stores.iter().any(|known| Arc::ptr_eq(known, store)) {
                stores.push(Arc::clone(store));
            }
        }
        let mut before = std::mem::take(&mut self.urls);
        for (url, source) in stores.iter().flat_map(|store| store.crl_sources()) {
            let kept = before.remove(&url).filter(|it| it.source == source);
            self.urls.entry(url).or_insert_with(|| kept.unwrap_or_else(|| Schedule::new(source)));
        }
        self.urls
            .extend(before.into_iter().filter(|(name, it)| it.is_announced() || is_point(name)));
        let old = std::mem::replace(&mut self.stores, stores);
        if !old.is_empty() {
            cx.out.push(Output::Discard(Discarded::new("CA stores", old)));
        }
        (self.revision, self.check_at) = (revision, Nanos::ZERO);
        // The new configuration may have the missing base CRL.
        self.retry(Schedule::needs_base);
        self.install(cx);
    }

    /// Returns the parsed CRL that is stored as `name`, if a CA of its configured URL has signed it.
    fn in_use(&self, name: &str) -> Option<&DownloadedCrl> {
        let (schedule, list) = (self.urls.get(configured_url(name))?, self.parsed.lists.get(name)?);
        list.crl.as_ref().filter(|crl| schedule.source.accepts(&crl.signer()))
    }

    fn install(&mut self, cx: &mut Context) {
        self.plan_points();
        self.plan_deltas();
        self.retire_restored(cx);
        let names = self.parsed.lists.keys();
        let stored = names.filter_map(|it| self.in_use(it).or(self.orphan(it)));
        let restored = self.restored.values().filter_map(|it| it.crl.as_ref());
        let crls: Vec<_> = stored.chain(restored).collect();
        for old in self.stores.iter().filter_map(|store| store.use_downloads(&crls)) {
            cx.out.push(Output::Discard(Discarded::new("CRLs", old)));
        }
    }

    /// Returns whether the log has CRLs that this member has not parsed yet.
    pub(crate) fn is_behind(&self, cx: &Context) -> bool {
        self.parsed.version != cx.replica.state().crls().version()
    }

    /// Returns whether new logins must wait because this new owner has not parsed the replicated
    /// CRLs yet, and would admit peers that the previous owner refused as revoked. A CRL that this
    /// owner downloaded itself delays no logins, because it has not been in force yet.
    pub(crate) fn holds_logins(&self, cx: &Context) -> bool {
        !self.has_caught_up && self.is_behind(cx)
    }

    fn has_work(&self) -> bool {
        !self.urls.is_empty() || !self.parsed.lists.is_empty() || self.points.are_used
    }

    /// Returns the time at which the owner next checks for a CRL to download or replicate.
    pub(crate) fn due(&self) -> Option<Nanos> {
        (self.is_owner && self.has_work()).then_some(self.check_at)
    }

    /// Starts parsing newly replicated CRLs and, on the owner, continues downloading and
    /// replicating CRLs. Nothing is proposed to the Raft log while `is_paused`.
    fn advance(&mut self, cx: &mut Context, now: Nanos, unix_s: u64, is_paused: bool) {
        if self.is_behind(cx) && !self.is_parsing {
            self.is_parsing = true;
            let job = CrlJob::parse(Arc::clone(&self.parsed), cx.replica.state().crls().clone());
            cx.out.push(Output::RunCrlJob(job));
        }
        self.has_caught_up = cx.is_owner() && !self.holds_logins(cx);
        if std::mem::replace(&mut self.is_owner, cx.is_owner()) != cx.is_owner() {
            self.urls.values_mut().for_each(Schedule::restart);
            (self.proposed, self.check_at) = (0, Nanos::ZERO);
            if matches!(self.transfer, Transfer::Storing { .. }) {
                self.end_transfer(cx);
            }
            self.discard_point_download(cx);
        }
        if !self.is_owner || !self.has_work() {
            return;
        }
        self.unix_s = unix_s;
        let is_due = self.check_at <= now;
        if is_due {
            self.check_at = now.plus_ms(CHECK_INTERVAL_MS);
            self.collect_points();
        }
        if is_paused || cx.replica.state().applied() < self.proposed {
            return;
        }
        let has_progressed = std::mem::take(&mut self.proposed) > 0;
        if is_due || has_progressed {
            self.store_next_part(cx, now);
            self.begin_transfer(cx, now);
        }
    }

    fn end_transfer(&mut self, cx: &mut Context) {
        let old = std::mem::take(&mut self.transfer);
        cx.out.push(Output::Discard(Discarded::new("a downloaded CRL", old)));
    }

    fn propose(&mut self, cx: &mut Context, now: Nanos, command: CrlCommand) -> bool {
        let Some(owner) = cx.ownership.owner() else { return false };
        let id = cx.replica.propose(now, &Command::Crl { owner, command });
        id.map(|id| self.proposed = id.index).is_ok()
    }

    fn store_next_part(&mut self, cx: &mut Context, now: Nanos) {
        let Transfer::Storing { url, list, result, next } = &self.transfer else { return };
        if let Some(part) = list.part(url, *next) {
            if self.propose(cx, now, part)
                && let Transfer::Storing { next, .. } = &mut self.transfer
            {
                *next = next.saturating_add(1);
            }
            return;
        }
        let stored = cx.replica.state().crls().lists().get(url);
        let is_stored = stored.is_some_and(|it| it.digest() == list.digest());
        let (url, result) = (url.clone(), result.clone());
        self.end_transfer(cx);
        if let Some(result) = result {
            let outcome = if is_stored { result } else { Err(DownloadFailure::not_stored()) };
            self.conclude(cx, now, &url, outcome);
        }
    }

    /// Returns whether the owner may add or remove replicated CRLs, which requires that it uses the
    /// latest cluster-wide configuration. Otherwise it would remove CRLs that are still needed.
    fn may_change(&self, cx: &Context) -> bool {
        let revision = cx.replica.state().settings().generation();
        revision > 0 && revision == self.revision
    }

    /// Removes a replicated CRL that is no longer needed, or sets aside a delta CRL that has lost its
    /// URL, or replicates a distribution point or its CRL, or else starts the downloads that are due.
    fn begin_transfer(&mut self, cx: &mut Context, now: Nanos) {
        let is_storing = matches!(self.transfer, Transfer::Storing { .. });
        if is_storing || !self.may_change(cx) || self.is_behind(cx) {
            return;
        }
        if matches!(self.transfer, Transfer::Idle) {
            if let Some(url) = self.parsed.lists.keys().find(|url| self.is_obsolete(url)) {
                self.propose(cx, now, CrlCommand::Remove { url: url.clone() });
                return;
            }
            match self.next_to_set_aside(cx.replica.state().crls()) {
                Some((url, list)) => {
                    self.transfer = Transfer::Storing { url, list, result: None, next: 0 };
                }
                None => self.store_point(cx, now),
            }
            if !matches!(self.transfer, Transfer::Idle) {
                self.check_at = now;
                return;
            }
            if let Some(url) = self.start_download(cx, now, false) {
                self.transfer = Transfer::Downloading { url, version: self.parsed.version };
            }
        }
        self.download_point(cx, now);
    }

    /// Starts the download that has been due for the longest time, either among the distribution
    /// points or among the configured URLs. Returns the name under which its CRL is stored.
    fn start_download(&mut self, cx: &mut Context, now: Nanos, of_points: bool) -> Option<String> {
        let due =
            self.urls.iter().filter(|(name, it)| it.due <= now && is_point(name) == of_points);
        let (name, schedule) = due.min_by_key(|(name, it)| (it.due, self.is_delta(name)))?;
        let (url, point) = (configured_url(name), schedule.source.point.clone());
        let cas = self.stores.iter().find(|store| match &point {
            Some(point) => store.source_of_point(point).is_some(),
            None => store.has_crl_url(url),
        })?;
        let base = self.in_use(url).filter(|_| schedule.is_announced());
        cx.out.push(Output::RunCrlJob(CrlJob::download(DownloadPlan {
            url: url.to_owned(),
            point,
            announced: base.map(|base| (base.clone(), schedule.mirrors.clone())),
            cas: Arc::clone(cas),
            in_use: self.in_use(name).cloned(),
        })));
        let name = name.clone();
        self.urls.entry(name.clone()).and_modify(|it| it.is_requested = false);
        Some(name)
    }

    fn on_download(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        outcome: Result<Download, DownloadFailure>,
    ) {
        let Transfer::Downloading { url, version } = std::mem::take(&mut self.transfer) else {
            return;
        };
        let crls = cx.replica.state().crls();
        // Another owner may have stored a newer list in the meantime.
        if !cx.is_owner() || version != crls.version() || !self.urls.contains_key(&url) {
            return cx.out.push(Output::Discard(Discarded::new("a downloaded CRL", outcome)));
        }
        self.accept_download(cx, now, url, outcome);
    }

    /// Starts to replicate a downloaded CRL that has changed, or else records the result.
    fn accept_download(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        url: String,
        outcome: Result<Download, DownloadFailure>,
    ) {
        let outcome = match outcome {
            Ok(Download { result, changed: Some(list), .. }) => {
                if has_room(cx.replica.state().crls(), &url, list.size()) {
                    self.transfer = Transfer::Storing { url, list, result: Some(result), next: 0 };
                    return;
                }
                cx.out.push(Output::Discard(Discarded::new("a downloaded CRL", list)));
                Err(DownloadFailure::no_room(&url))
            }
            outcome => outcome.and_then(|unchanged| unchanged.result),
        };
        self.conclude(cx, now, &url, outcome);
    }

    /// Records the result of a CRL download: the CRL's expiry time, or the failure.
    fn conclude(
        &mut self,
        cx: &mut Context,
        now: Nanos,
        url: &str,
        outcome: Result<Option<u64>, DownloadFailure>,
    ) {
        let Some(schedule) = self.urls.get_mut(url) else { return };
        let needed_base = schedule.needs_base();
        schedule.record(now, self.unix_s, outcome);
        let Some(failure) = &schedule.failure else { return };
        let (ca, url) = (schedule.source.ca.clone(), schedule.url(url).to_owned());
        let reason = failure.reason.clone();
        if failure.needs_base {
            // Further attempts follow the delta CRL's backoff, because a server may issue a new
            // base CRL for every request.
            let due = if needed_base { schedule.due } else { now };
            self.hasten_bases(&ca, due, !needed_base);
        }
        cx.out.event(MemberEvent::CrlDownloadFailed { ca, url, reason });
    }

    fn on_parsed(&mut self, cx: &mut Context, parsed: ParsedLists) {
        self.is_parsing = false;
        let old = std::mem::replace(&mut self.parsed, Arc::new(parsed));
        self.install(cx);
        let mut has_new_base = false;
        for (name, schedule) in &self.urls {
            if let Some(crl) = self.in_use(name)
                && old.digest_of(name) != self.parsed.digest_of(name)
            {
                has_new_base |= !crl.is_delta();
                let (ca, url) = (schedule.source.ca.clone(), schedule.url(name).to_owned());
                cx.out.event(MemberEvent::CrlUpdated { ca, url, revoked: crl.revoked() });
            }
        }
        if has_new_base {
            self.retry(Schedule::needs_base);
        }
        cx.out.push(Output::Discard(Discarded::new("CRLs", old)));
    }
}

impl Subscriber for CrlKeeper {
    fn on_config_replaced(&mut self, cx: &mut Context, _: Nanos, new: &NewConfig<'_>) {
        self.follow(cx, new.revision, Some(Arc::clone(new.cas)));
    }
}

impl Member {
    /// Gives a member that has just been created the CAs of its configuration, so that it also
    /// keeps and downloads their CRLs if no connection trusts a CA yet.
    pub fn set_cas(&mut self, cas: Arc<CaStore>) {
        let revision = self.crls.revision;
        self.crls.follow(&mut self.cx, revision, Some(cas));
    }

    pub(crate) fn advance_crls(&mut self, now: Nanos) {
        let is_paused = self.succession.is_handing_over();
        self.crls.advance(&mut self.cx, now, self.ike.unix_s(now), is_paused);
    }

    pub(crate) fn on_crl_job_done(&mut self, now: Nanos, result: CrlJobResult) {
        (self.crls.check_at, self.crls.unix_s) = (now, self.ike.unix_s(now));
        match result.0 {
            Outcome::Downloaded(outcome) => self.crls.on_download(&mut self.cx, now, outcome),
            Outcome::DownloadedFromPoint(outcome) => {
                self.crls.on_point_download(&mut self.cx, outcome);
            }
            Outcome::Parsed(parsed) => {
                self.crls.on_parsed(&mut self.cx, parsed);
                self.settings.on_new_crls(now);
            }
        }
    }
}
