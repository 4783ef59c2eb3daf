//! The downloads of the delta CRLs that the downloaded complete CRLs announce.
//!
//! Each configured URL has at most one such delta CRL, which is stored under that URL with the
//! prefix [`DELTA_CRL_PREFIX`]. Every member derives the same downloads from the replicated CRLs.
//!
//! A delta CRL whose URL leaves the configuration is an *orphan*. It stays in force, because the
//! base CRL from another URL would otherwise admit the peers that only the delta CRL revokes. The
//! owner moves it to a name of its own, so that a URL that is added again accepts any CRL.

use super::CrlKeeper;
use super::points::is_point;
use super::schedule::Schedule;
use holdfast_cluster::limits::CRL_URL_BYTES_MAX;
use holdfast_cluster::{Crls, DELTA_CRL_PREFIX, StoredCrl};
use holdfast_packet::Nanos;
use holdfast_pki::{CrlPoint, DownloadedCrl};
use std::sync::Arc;

/// The maximum number of URLs that one download of a delta CRL tries. CAs announce one or two, and
/// each can delay the other downloads by a minute.
const MIRRORS_MAX: usize = 4;

/// Returns the configured URL or the distribution point to which the name of a stored CRL belongs.
pub(super) fn configured_url(name: &str) -> &str {
    name.trim_prefix(DELTA_CRL_PREFIX)
}

/// Returns the name under which an orphaned delta CRL is kept. No configured URL has this form.
fn kept_name(list: &StoredCrl) -> String {
    format!("{DELTA_CRL_PREFIX}kept:{:016x}", list.digest())
}

impl CrlKeeper {
    /// Adds, updates and removes the downloads of announced delta CRLs, so that they match the
    /// complete CRLs in use.
    pub(super) fn plan_deltas(&mut self) {
        let configured = || self.urls.iter().filter(|(_, it)| !it.is_announced());
        let in_use = || configured().filter_map(|(url, it)| Some((url, it, self.in_use(url)?)));
        let deltas: Vec<_> = in_use().map(|(.., crl)| crl).filter(|crl| crl.is_delta()).collect();
        let (mut wanted, mut skipped) = (Vec::new(), Vec::new());
        for (url, schedule, base) in in_use() {
            let Some(mirrors) = base.delta_urls(CRL_URL_BYTES_MAX) else { continue };
            // The operator has named another place for this delta CRL.
            if deltas.iter().any(|delta| delta.is_delta_of(base)) {
                continue;
            }
            let mirrors: Vec<_> = mirrors.take(MIRRORS_MAX).collect();
            if mirrors.is_empty() {
                skipped.push(url.clone());
            } else {
                wanted.push((format!("{DELTA_CRL_PREFIX}{url}"), schedule.source.clone(), mirrors));
            }
        }
        let mut before = std::mem::take(&mut self.urls);
        for (name, source, mirrors) in wanted {
            let kept =
                before.remove(&name).filter(|it| it.source == source && it.mirrors == mirrors);
            let schedule = kept.unwrap_or_else(|| {
                let mut new = Schedule::new(source);
                // `holdfast crl refresh` waits for the delta CRL of a base CRL that it has fetched.
                (new.mirrors, new.is_requested) = (mirrors, self.is_owner);
                new
            });
            self.urls.insert(name, schedule);
        }
        self.urls.extend(before.into_iter().filter(|(_, it)| !it.is_announced()));
        self.skipped_deltas = skipped.into_iter().collect();
    }

    /// Returns whether the CRL with this name is, or will be, a delta CRL.
    pub(super) fn is_delta(&self, name: &str) -> bool {
        name.starts_with(DELTA_CRL_PREFIX) || self.in_use(name).is_some_and(DownloadedCrl::is_delta)
    }

    /// Returns the CRL that is stored as `name`, if it is a delta CRL that has lost its configured
    /// URL. The delta CRL of a distribution point leaves with that point.
    pub(super) fn orphan(&self, name: &str) -> Option<&DownloadedCrl> {
        let crl = self.parsed.lists.get(name)?.crl.as_ref();
        crl.filter(|crl| crl.is_delta() && !is_point(name) && self.in_use(name).is_none())
    }

    /// Returns the new name and the content of an orphan that is still stored under its URL.
    fn misplaced_orphan(&self, name: &str) -> Option<(String, &Arc<StoredCrl>)> {
        let list = &self.orphan(name).and(self.parsed.lists.get(name))?.stored;
        Some((kept_name(list), list)).filter(|(kept, _)| kept != name)
    }

    /// Returns the next orphan to copy, with its new name. An orphan for whose copy there is no room
    /// stays in force under its URL.
    pub(super) fn next_to_set_aside(&self, crls: &Crls) -> Option<(String, Arc<StoredCrl>)> {
        let mut orphans = self.parsed.lists.keys().filter_map(|name| self.misplaced_orphan(name));
        let (kept, list) = orphans.find(|(kept, it)| crls.check_room(kept, it.size()).is_ok())?;
        Some((kept, Arc::clone(list)))
    }

    /// Returns whether the stored CRL with this name can be removed. A delta CRL that is no longer
    /// downloaded stays while its signer is configured, until a newer CRL accounts for it.
    pub(super) fn is_obsolete(&self, name: &str) -> bool {
        if name.starts_with(CrlPoint::PREFIX) {
            let points = &self.points;
            return !points.stored.contains_key(name) || points.is_displaced(name, self.unix_s);
        }
        let is_needed = |crl| self.stores.iter().any(|store| store.applies(crl));
        if let Some(crl) = self.in_use(name) {
            return !self.urls.contains_key(name) && !is_needed(crl);
        }
        let copy = self.misplaced_orphan(name).and_then(|(kept, _)| self.parsed.lists.get(&kept));
        copy.is_some() || !self.orphan(name).is_some_and(is_needed)
    }

    /// Brings the downloads of the complete CRLs of `ca` forward to `due`, because a delta CRL
    /// needs a newer base CRL.
    pub(super) fn hasten_bases(&mut self, ca: &str, due: Nanos, is_requested: bool) {
        let of_ca =
            self.urls.iter().filter(|(name, it)| it.source.ca == ca && !self.is_delta(name));
        for name in of_ca.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            if let Some(schedule) = self.urls.get_mut(&name) {
                schedule.due = schedule.due.min(due);
                schedule.is_requested |= is_requested;
            }
        }
    }

    /// Repeats at once the failed downloads that `may_succeed` selects.
    pub(super) fn retry(&mut self, may_succeed: fn(&Schedule) -> bool) {
        for schedule in self.urls.values_mut().filter(|it| may_succeed(it)) {
            (schedule.due, schedule.is_requested) = (Nanos::ZERO, true);
        }
    }
}
