//! Decides which of a neighbour's routes are stored.
//!
//! A refused route is not kept anywhere. The record only notes that there was one, so that this or
//! a later owner requests a route refresh when the filter changes or room appears.

use super::limits;
use super::peering::Visit;
use crate::event::MemberEvent;
use holdfast_bgp::{IpNet, Path, Session, Unusable};
use holdfast_cluster::{BgpPath, BgpStep};
use holdfast_packet::Nanos;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;

const OVER_MAX_PREFIXES: &str = "the peer announces more prefixes than `max_prefixes` allows; raise it, or summarize the routes";
const OVER_SHARE: &str =
    "the peer has used up its share of the cluster's route table; summarize the routes";
/// The end of a session's reason while a route refresh is unanswered. Some routers ignore one.
const AWAITS_REFRESH: &str =
    " (requested again; if the neighbor sends nothing, run `holdfast bgp reset`)";

/// The owner's own state of a session's import.
#[derive(Default)]
pub(super) struct Import {
    /// The digest of the configured filter.
    filter: u64,
    /// The last stored route that has been checked against a changed filter.
    checked: Option<IpNet>,
    next_refresh: Nanos,
    next_report: Nanos,
    /// The number of announcements that were refused.
    pub(super) ignored: u64,
}

/// The count of a session's routes while a visit changes them. Stale routes that the visit drops
/// still count until the next visit.
pub(super) struct Intake {
    /// Whether each prefix that the visit has changed is now present.
    changed: BTreeMap<IpNet, bool>,
    routes: usize,
    max_prefixes: usize,
    /// The number of routes that the session's share of the cluster's table allows.
    share: usize,
}

impl Intake {
    pub(super) fn new(visit: &Visit<'_>, room: usize) -> Self {
        let routes = visit.stored.received_count();
        let max_prefixes = visit.neighbour.tunnel.map_or(0, |(_, it)| it.max_prefixes as usize);
        Self { changed: BTreeMap::new(), routes, max_prefixes, share: routes + room }
    }

    pub(super) const fn routes(&self) -> usize {
        self.routes
    }

    /// Returns the reason why no route can be added, if there is one.
    fn limit(&self) -> Option<&'static str> {
        let configured = (self.routes >= self.max_prefixes).then_some(OVER_MAX_PREFIXES);
        configured.or((self.routes >= self.share).then_some(OVER_SHARE))
    }

    fn has(&self, visit: &Visit<'_>, prefix: IpNet) -> bool {
        self.changed.get(&prefix).copied().unwrap_or_else(|| visit.stored.route(prefix).is_some())
    }

    /// Removes those of the prefixes that the session has.
    pub(super) fn forget(&mut self, visit: &mut Visit<'_>, mut prefixes: Vec<IpNet>) {
        visit.batch.work += prefixes.len();
        prefixes
            .retain(|it| self.has(visit, *it) && self.changed.insert(*it, false) != Some(false));
        if !prefixes.is_empty() {
            self.routes -= prefixes.len();
            visit.steps.push(BgpStep::Forget(prefixes));
            visit.again_in(0);
        }
    }
}

impl Import {
    pub(super) const fn set_filter(&mut self, filter: u64) {
        if self.filter != filter {
            (self.filter, self.checked) = (filter, None);
        }
    }

    /// Reports announcements that count as withdrawals. Routers such as FRR send our own routes
    /// back to us, which is no fault.
    pub(super) fn note_unusable(
        &mut self,
        visit: &mut Visit<'_>,
        reason: Unusable,
        prefixes: &[IpNet],
    ) {
        let Some((_, options)) = visit.neighbour.tunnel else { return };
        for &prefix in prefixes {
            if reason == Unusable::Malformed || !options.announce.contains(&prefix) {
                let is_first = visit.record.reason.is_empty();
                self.ignore(visit, prefix, reason, is_first);
            }
        }
    }

    /// Stores the announced routes that the filter and the limits allow.
    pub(super) fn learn(
        &mut self,
        visit: &mut Visit<'_>,
        intake: &mut Intake,
        path: Path,
        mut prefixes: Vec<IpNet>,
    ) {
        visit.batch.work += prefixes.len();
        // Nothing is learned from an inside neighbour.
        if visit.neighbour.tunnel.is_none() {
            return;
        }
        if visit.record.reason.ends_with(AWAITS_REFRESH) {
            visit.record.reason.clear();
        }
        prefixes.retain(|&prefix| {
            if !self.passes_filter(visit, prefix) {
                return false;
            }
            if !intake.has(visit, prefix) {
                if let Some(limit) = intake.limit() {
                    self.ignore_excess(visit, prefix, limit);
                    return false;
                }
                intake.changed.insert(prefix, true);
                intake.routes += 1;
            }
            true
        });
        if !prefixes.is_empty() {
            let (no_export, origin) = (path.no_export, path.origin.into());
            let path =
                BgpPath { as_path: path.as_path, med: path.med.unwrap_or(0), no_export, origin };
            visit.steps.push(BgpStep::Learn(Arc::new(path), prefixes));
        }
    }

    /// Requests the refused routes again if they might now be accepted, and removes a slice of the
    /// stored routes that a changed configuration refuses.
    pub(super) fn review(
        &mut self,
        visit: &mut Visit<'_>,
        intake: &mut Intake,
        session: &mut Session,
    ) {
        let (now, record) = (visit.facts.now, &mut visit.record);
        let is_changed = record.filter != self.filter;
        let is_new = is_changed && self.checked.is_none();
        // Without route refresh, the request is a reset, which only a changed filter justifies.
        let may_ask = is_new || now >= self.next_refresh && session.status().route_refresh;
        let lacks_communities = !std::mem::replace(&mut record.knows_communities, true)
            && visit.neighbour.tunnel.is_some()
            && session.is_established()
            && session.status().route_refresh;
        if lacks_communities
            || record.is_filtered && is_new
            || record.is_limited && may_ask && intake.limit().is_none()
        {
            session.request_refresh(now);
            self.next_refresh = now.plus_ms(limits::ROOM_CHECK_MS);
            (record.is_filtered, record.is_limited) = (false, false);
            if !record.reason.is_empty() && !record.reason.ends_with(AWAITS_REFRESH) {
                record.reason += AWAITS_REFRESH;
            }
        }
        if record.is_limited {
            visit.again_in(limits::ROOM_CHECK_MS);
        }
        if is_changed {
            self.check_stored(visit, intake);
        }
    }

    fn check_stored(&mut self, visit: &mut Visit<'_>, intake: &mut Intake) {
        let slice = visit.stored.received_after(self.checked).take(limits::SLICE_PREFIXES);
        let slice: Vec<IpNet> = slice.map(|(prefix, _)| prefix).collect();
        visit.batch.work += slice.len();
        self.checked = slice.get(limits::SLICE_PREFIXES - 1).copied();
        // A check that is left unfinished must be repeated even if the previous filter returns.
        visit.record.filter = if self.checked.is_some() { 0 } else { self.filter };
        let (passed, mut refused): (Vec<_>, Vec<_>) =
            slice.into_iter().partition(|prefix| self.passes_filter(visit, *prefix));
        let excess = (intake.routes - refused.len()).saturating_sub(intake.max_prefixes);
        for prefix in passed.into_iter().rev().take(excess) {
            self.ignore_excess(visit, prefix, OVER_MAX_PREFIXES);
            refused.push(prefix);
        }
        intake.forget(visit, refused);
        if self.checked.is_some() {
            visit.again_in(0);
        }
    }

    fn passes_filter(&mut self, visit: &mut Visit<'_>, prefix: IpNet) -> bool {
        let verdict = visit.facts.routing.admits(visit.neighbour.name, prefix);
        let Err(rejection) = verdict else { return true };
        let is_first = !std::mem::replace(&mut visit.record.is_filtered, true);
        self.ignore(visit, prefix, rejection, is_first);
        false
    }

    fn ignore_excess(&mut self, visit: &mut Visit<'_>, prefix: IpNet, limit: &str) {
        let is_first = !std::mem::replace(&mut visit.record.is_limited, true);
        visit.again_in(limits::ROOM_CHECK_MS);
        self.ignore(visit, prefix, limit, is_first);
    }

    fn ignore(
        &mut self,
        visit: &mut Visit<'_>,
        prefix: IpNet,
        reason: impl Display,
        is_first: bool,
    ) {
        self.ignored += 1;
        if visit.record.is_established && (is_first || visit.facts.now >= self.next_report) {
            self.next_report = visit.facts.now.plus_ms(limits::IGNORED_REPORT_MS);
            visit.record.reason = format!("ignored {prefix}: {reason}");
            visit.batch.events.push(MemberEvent::BgpPrefixIgnored {
                name: visit.neighbour.name.to_owned(),
                peer_id: visit.neighbour.peer_id.to_owned(),
                prefix: prefix.to_string(),
                reason: reason.to_string(),
            });
        }
    }
}
