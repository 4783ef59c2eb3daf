//! The CRLs from the distribution points that verified certificates name.
//!
//! ```text
//!   login --> CA store --> new point --> log, without a CRL --> download --> log, with the CRL
//! ```
//!
//! A point is replicated before its first download, so that the next owner goes on trying even if no
//! peer logs in again. Every member derives the same downloads from the log. A point stays until its
//! `[[ca]]` section no longer uses points, or until its issuer has expired and its place is needed.
//!
//! The downloads run beside those from configured URLs, because logins can wait for a configured CRL,
//! and the servers that certificates name are often unreachable.

use super::deltas::configured_url;
use super::job::{Download, DownloadFailure};
use super::schedule::Schedule;
use super::{CrlKeeper, Transfer};
use crate::context::Context;
use crate::io::{Discarded, Output};
use holdfast_cluster::limits::{CRL_URL_BYTES_MAX, CRLS_BYTES_MAX};
use holdfast_cluster::{CrlOrigin, Crls, StoredCrl};
use holdfast_packet::Nanos;
use holdfast_pki::{CRL_POINTS_MAX, CrlPoint, CrlSource};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum total bytes of the CRLs from distribution points. The other half of the room is
/// reserved for the configured CRLs, without which logins fail.
pub(super) const POINTS_BYTES_MAX: usize = 16 * 1024 * 1024;

const _: () = assert!(CrlPoint::NAME_BYTES_MAX <= CRL_URL_BYTES_MAX);
const _: () = assert!(2 * POINTS_BYTES_MAX <= CRLS_BYTES_MAX);

/// The distribution points that the configuration uses.
#[derive(Debug, Default)]
pub(super) struct Points {
    /// Whether any `[[ca]]` section uses distribution points.
    pub(super) are_used: bool,
    /// The points in the log, by name.
    pub(super) stored: BTreeMap<String, CrlSource>,
    /// The points that this member has seen as the owner, and that are not in the log yet.
    pub(super) new: BTreeMap<String, CrlSource>,
    /// The names of the `[[ca]]` sections that had no place for another point.
    pub(super) full: BTreeSet<String>,
    pub(super) download: Option<PointDownload>,
}

/// The owner's download from a distribution point.
#[derive(Debug)]
pub(super) struct PointDownload {
    /// The name under which the CRL is stored.
    pub(super) name: String,
    /// The digest of what was stored under that name when the download began.
    replaces: Option<u64>,
    /// The result, which waits here while another CRL is transferred.
    outcome: Option<Result<Download, DownloadFailure>>,
}

impl Points {
    /// Returns the stored and the new points of the `[[ca]]` section `ca`.
    fn of(&self, ca: &str) -> impl Iterator<Item = &Arc<CrlPoint>> {
        let all = self.stored.values().chain(self.new.values());
        all.filter(move |it| it.ca == ca).filter_map(|it| it.point.as_ref())
    }

    /// Returns whether the point with this name must give up its place to a new point.
    pub(super) fn is_displaced(&self, name: &str, unix_s: u64) -> bool {
        self.stored.get(name).is_some_and(|source| {
            source.point.as_ref().is_some_and(|it| it.has_expired(unix_s))
                && self.of(&source.ca).count() > CRL_POINTS_MAX
        })
    }
}

/// Returns whether `name` belongs to a distribution point or to its delta CRL.
pub(super) fn is_point(name: &str) -> bool {
    configured_url(name).starts_with(CrlPoint::PREFIX)
}

/// Returns whether `bytes` bytes may be stored as `name`.
pub(super) fn has_room(crls: &Crls, name: &str, bytes: usize) -> bool {
    let others = crls.lists().iter().filter(|(other, _)| is_point(other) && *other != name);
    let total = || others.fold(bytes, |sum, (_, list)| sum.saturating_add(list.size()));
    crls.check_room(name, bytes).is_ok() && (!is_point(name) || total() <= POINTS_BYTES_MAX)
}

impl CrlKeeper {
    pub(super) fn source_of(&self, point: &Arc<CrlPoint>) -> Option<(String, CrlSource)> {
        let source = self.stores.iter().find_map(|store| store.source_of_point(point))?;
        Some((point.name().to_owned(), source))
    }

    /// Adds, updates and removes the downloads from distribution points, so that they match the log
    /// and the configuration.
    pub(super) fn plan_points(&mut self) {
        let lists = self.parsed.lists.iter().filter(|(name, _)| name.starts_with(CrlPoint::PREFIX));
        let stored = lists.filter_map(|(_, list)| self.source_of(list.point.as_ref()?)).collect();
        let new = self.points.new.values().filter_map(|it| self.source_of(it.point.as_ref()?));
        let new = new.filter(|(name, _)| !self.parsed.lists.contains_key(name)).collect();
        let points = &mut self.points;
        (points.stored, points.new) = (stored, new);
        points.are_used = self.stores.iter().any(|store| store.uses_crl_points());
        let mut full = std::mem::take(&mut points.full);
        full.retain(|ca| points.of(ca).count() >= CRL_POINTS_MAX);
        points.full = full;

        self.urls.retain(|name, it| {
            !name.starts_with(CrlPoint::PREFIX) || points.stored.get(name) == Some(&it.source)
        });
        for (name, source) in &points.stored {
            if source.point.as_ref().is_some_and(|it| !it.urls().is_empty()) {
                self.urls.entry(name.clone()).or_insert_with(|| Schedule::new(source.clone()));
            }
        }
    }

    /// Takes the points that logins have named since the last call.
    pub(super) fn collect_points(&mut self) {
        let seen: Vec<_> = self.stores.iter().flat_map(|store| store.take_seen_points()).collect();
        for point in seen {
            let Points { stored, new, .. } = &self.points;
            if stored.contains_key(point.name()) || new.contains_key(point.name()) {
                continue;
            }
            let Some((name, source)) = self.source_of(&point) else { continue };
            let taken = self.points.of(&source.ca).filter(|it| !it.has_expired(self.unix_s));
            let waiting = new.values().filter(|it| it.ca == source.ca);
            if taken.count().max(waiting.count()) < CRL_POINTS_MAX {
                self.points.new.insert(name, source);
            } else {
                self.points.full.insert(source.ca);
            }
        }
    }

    /// Starts to replicate the CRL that was downloaded from a point, or else a restored or a new
    /// point. The transfer must be idle.
    pub(super) fn store_point(&mut self, cx: &mut Context, now: Nanos) {
        if let Some(PointDownload { name, replaces, outcome: Some(outcome) }) =
            self.points.download.take_if(|it| it.outcome.is_some())
        {
            // Another owner may have stored a newer list in the meantime.
            if self.urls.contains_key(&name) && self.parsed.digest_of(&name) == replaces {
                self.accept_download(cx, now, name, outcome);
            } else {
                cx.out.push(Output::Discard(Discarded::new("a downloaded CRL", outcome)));
            }
        }
        if !matches!(self.transfer, Transfer::Idle) {
            return;
        }
        let crls = cx.replica.state().crls();
        if let Some((url, list)) = self.next_restored(crls) {
            self.transfer = Transfer::Storing { url, list, result: None, next: 0 };
            return;
        }
        let mut new = self.points.new.values().filter_map(|it| it.point.as_ref());
        let fits = |it: &&Arc<CrlPoint>| {
            has_room(crls, it.name(), it.certificates().map(<[u8]>::len).sum())
        };
        if let Some(point) = new.find(fits) {
            let origin = CrlOrigin { signer: point.signer(), unix_s: self.unix_s };
            let list = Arc::new(StoredCrl::new(&point.to_bytes(None), origin));
            let url = point.name().to_owned();
            self.transfer = Transfer::Storing { url, list, result: None, next: 0 };
        }
    }

    /// Starts the download from the point that has been due for the longest time.
    pub(super) fn download_point(&mut self, cx: &mut Context, now: Nanos) {
        if self.points.download.is_none()
            && let Some(name) = self.start_download(cx, now, true)
        {
            let replaces = self.parsed.digest_of(&name);
            self.points.download = Some(PointDownload { name, replaces, outcome: None });
        }
    }

    pub(super) fn on_point_download(
        &mut self,
        cx: &mut Context,
        outcome: Result<Download, DownloadFailure>,
    ) {
        if let Some(download) = &mut self.points.download {
            download.outcome = Some(outcome);
        }
        if !cx.is_owner() {
            self.discard_point_download(cx);
        }
    }

    /// Drops the result of a download from a point, which only the owner could store.
    pub(super) fn discard_point_download(&mut self, cx: &mut Context) {
        if let Some(download) = self.points.download.take_if(|it| it.outcome.is_some()) {
            cx.out.push(Output::Discard(Discarded::new("a downloaded CRL", download)));
        }
    }
}
