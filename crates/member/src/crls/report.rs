//! The operator's view of the downloaded CRLs, and the command that downloads them now.

use super::deltas::configured_url;
use super::points::is_point;
use super::{CrlKeeper, Transfer};
use crate::context::Context;
use crate::plural::counted;
use holdfast_api::{Crl, Done, Failure, FailureCode, Problem, quoted};
use holdfast_packet::Nanos;
use holdfast_pki::CRL_POINTS_MAX;
use std::collections::BTreeSet;

const NOT_SHARED: &str =
    "CRLs are downloaded only with a cluster-wide configuration ; see `holdfast config show`";
const DELTA_SKIPPED: &str = "its delta CRL is not applied, because it has no HTTP or HTTPS URL";

impl CrlKeeper {
    /// Returns the download status and the current CRL's details for each CRL URL, with
    /// each announced delta CRL after its base CRL.
    pub(crate) fn replies(&self, cx: &Context, now: Nanos, unix_s: u64) -> Vec<Crl> {
        let ms = |unix_s: u64| unix_s.saturating_mul(1_000);
        let mut all: Vec<_> = self.urls.iter().collect();
        all.sort_by_key(|(name, it)| (configured_url(name), it.is_announced()));
        let replies = all.into_iter().map(|(url, schedule)| {
            let crl = self.in_use(url);
            let stored = self.parsed.lists.get(url).filter(|_| crl.is_some()).map(|it| &it.stored);
            let stored_s = stored.map_or(0, |it| it.origin().unix_s);
            let is_transferred =
                match &self.transfer {
                    Transfer::Downloading { url: own, .. } | Transfer::Storing { url: own, .. } => {
                        own == url
                    }
                    Transfer::Idle => false,
                } || self.points.download.as_ref().is_some_and(|it| it.name == *url);
            let next_download_ms = ms(unix_s).saturating_add(schedule.due.ms_since(now));
            Crl {
                ca: schedule.source.ca.clone(),
                url: schedule.url(url).to_owned(),
                issuer: crl.map(|it| it.issuer().to_owned()).unwrap_or_default(),
                revoked: crl.map_or(0, |it| it.revoked() as u64),
                bytes: crl.map_or(0, |it| it.der().len() as u64),
                this_update_unix_ms: crl.map_or(0, |it| ms(it.this_update())),
                next_update_unix_ms: crl.and_then(|it| it.next_update()).map_or(0, ms),
                last_success_unix_ms: ms(schedule.last_success_s.max(stored_s)),
                next_download_unix_ms: if self.is_owner { next_download_ms } else { 0 },
                failures: schedule.failures,
                error: schedule.failure.as_ref().map(|it| it.reason.clone()).unwrap_or_default(),
                in_progress: schedule.is_requested || is_transferred || self.is_behind(cx),
                delta: self.is_delta(url),
                delta_skipped: self
                    .skipped_deltas
                    .get(url)
                    .map_or("", |_| DELTA_SKIPPED)
                    .to_owned(),
            }
        });
        replies.collect()
    }

    /// Returns a notice for each configured base CRL that announces a delta CRL which is neither
    /// configured nor downloaded, and for each distribution point without a current CRL.
    pub(crate) fn notices(&self, cx: &Context, unix_s: u64) -> impl Iterator<Item = Problem> {
        let issuers = self.stores.iter().flat_map(|store| store.issuers_without_delta());
        issuers
            .collect::<BTreeSet<_>>()
            .into_iter()
            .map(|issuer| Problem::delta_crl_missing(quoted(&issuer)))
            .chain(self.point_notices(cx, unix_s))
    }

    fn point_notices(&self, cx: &Context, unix_s: u64) -> Vec<Problem> {
        const NO_CRL: &str = "revoked certificates can log in";
        const OLD_CRL: &str = "the last downloaded CRL stays in use";
        let pending =
            if self.may_change(cx) { "it has not been downloaded yet" } else { NOT_SHARED };
        let mut notices = Vec::new();
        for (name, schedule) in self.urls.iter().filter(|(name, _)| is_point(name)) {
            let crl = self.in_use(name);
            let reason = match (&schedule.failure, crl) {
                (Some(failure), _) => failure.reason.as_str(),
                (None, None) => pending,
                (None, Some(crl)) if crl.next_update().is_some_and(|end| end < unix_s) => {
                    "the CRL has expired"
                }
                (None, Some(_)) => continue,
            };
            let effect = if crl.is_some() { OLD_CRL } else { NO_CRL };
            let (ca, url) = (&schedule.source.ca, schedule.url(name));
            notices.push(Problem::crl_point_unavailable(ca, url, reason, effect));
        }
        let new = self.points.new.iter().filter(|_| self.is_owner);
        let points = self.points.stored.iter().chain(new);
        for (_, source) in points.filter(|(name, _)| !self.urls.contains_key(*name)) {
            let (place, reason) = match source.point.as_ref().and_then(|it| it.urls().first()) {
                Some(url) => (url.as_str(), pending),
                None => ("a distribution point", "the certificates name no usable HTTP URL"),
            };
            notices.push(Problem::crl_point_unavailable(&source.ca, place, reason, NO_CRL));
        }
        let full = self.points.full.iter();
        notices.extend(full.map(|ca| Problem::crl_points_exceeded(ca, CRL_POINTS_MAX)));
        notices
    }

    /// Reports as problems the configured URLs whose last download failed, or that have no CRL yet.
    pub(crate) fn problems(&self, cx: &Context, add: &mut impl FnMut(Problem)) {
        for (name, schedule) in self.urls.iter().filter(|(name, _)| !is_point(name)) {
            let (ca, has_crl) = (&schedule.source.ca, self.in_use(name).is_some());
            let (url, kind) =
                (schedule.url(name), if self.is_delta(name) { "delta CRL" } else { "CRL" });
            if let Some(failure) = &schedule.failure {
                let kept = match has_crl {
                    true => "the last downloaded CRL stays in use",
                    false => "no CRL has been downloaded from this URL yet",
                };
                let reason = &failure.reason;
                add(Problem::crl_update_failed(kind, ca, url, reason, kept, failure.remedy));
            } else if !has_crl {
                let next_action = match self.may_change(cx) {
                    true => "run `holdfast crl list` on the owner to see the state of the download",
                    false => NOT_SHARED,
                };
                add(Problem::crl_not_downloaded(kind, ca, url, next_action));
            }
        }
    }

    /// Schedules an immediate download from every configured URL and distribution point.
    pub(crate) fn refresh(&mut self, cx: &Context, now: Nanos) -> Result<Done, Failure> {
        cx.require_owner()?;
        if self.urls.is_empty() {
            let next_action = "set crl_url in a [[ca]] section";
            return Err(Failure::of(
                FailureCode::NotApplicable,
                "no CA has a crl_url, and no peer's certificate has named the URL of a CRL",
                next_action,
            ));
        }
        if !self.may_change(cx) {
            let message = "the owner cannot download CRLs at present";
            return Err(Failure::of(FailureCode::ConfigUnavailable, message, NOT_SHARED));
        }
        for schedule in self.urls.values_mut() {
            (schedule.is_requested, schedule.due) = (true, schedule.due.min(now));
        }
        self.check_at = now;
        Ok(Done {
            operation: 0,
            text: format!("downloading {}", counted(self.urls.len(), "CRL")),
            plan: None,
        })
    }
}
