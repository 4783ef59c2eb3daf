//! The slow work on CRLs, which the I/O shell runs outside the time-critical thread.

use super::deltas::configured_url;
use super::points::{POINTS_BYTES_MAX, is_point};
use holdfast_cluster::limits::{CRL_BYTES_MAX, CRLS_BYTES_MAX};
use holdfast_cluster::{CrlOrigin, Crls, StoredCrl};
use holdfast_pki::{CaStore, CrlPoint, CrlRefusal, DownloadedCrl};
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// The maximum length of the error message for a failed CRL download. It is limited because the
/// server chooses part of the text.
const REASON_BYTES_MAX: usize = 300;

/// A download or the parsing of CRLs. A member has at most one job of each kind outstanding.
pub struct CrlJob(Work);

/// The kind of a [`CrlJob`]. A job must not wait for a job of another kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrlJobKind {
    /// The parsing of replicated CRLs, which waits for no server.
    Parse,
    /// A download for a `crl_url`, on which logins can depend.
    Download,
    /// A download for a distribution point that certificates name.
    PointDownload,
}

enum Work {
    Download(DownloadPlan),
    Parse { known: Arc<ParsedLists>, crls: Crls },
}

/// The parameters of one CRL download.
pub(super) struct DownloadPlan {
    /// The configured URL, whose CAs may sign the CRL, or the name of `point`.
    pub(super) url: String,
    pub(super) point: Option<Arc<CrlPoint>>,
    /// For the download of an announced delta CRL, the complete CRL from `url` and the URLs to try.
    pub(super) announced: Option<(DownloadedCrl, Vec<String>)>,
    pub(super) cas: Arc<CaStore>,
    pub(super) in_use: Option<DownloadedCrl>,
}

/// An HTTP request for a CRL, which the I/O shell performs.
#[derive(Debug)]
pub struct CrlRequest<'a> {
    /// The URL from which to download the CRL.
    pub url: &'a str,
    /// The DER certificates of the CA whose CRL is downloaded. That CA may also have issued the
    /// HTTPS server's certificate.
    pub ca_certificates: Vec<Vec<u8>>,
    /// Whether the operator chose the server or the CRL that names it. Otherwise the request must not
    /// reach the services that only this machine can use, not even through DNS or a redirect.
    pub is_configured: bool,
}

/// The reason why a [`CrlRequest`] gave no body.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FetchError {
    /// The server answered with this HTTP error.
    #[error("the server answered with HTTP status {0}")]
    Status(u16),
    /// The server's only addresses, such as this one, are closed to URLs from certificates.
    #[error("the server's address {0} is not allowed for a URL from a certificate")]
    ForbiddenAddress(IpAddr),
    /// The transfer failed, as this text describes.
    #[error("{0}")]
    Transfer(String),
}

/// The result of a [`CrlJob`].
#[derive(Debug)]
pub struct CrlJobResult(pub(super) Outcome);

#[derive(Debug)]
pub(super) enum Outcome {
    Downloaded(Result<Download, DownloadFailure>),
    DownloadedFromPoint(Result<Download, DownloadFailure>),
    Parsed(ParsedLists),
}

/// A downloaded and verified CRL.
#[derive(Debug)]
pub(super) struct Download {
    /// The CRL's expiry time, or the fault of a CRL that is applied nevertheless.
    pub(super) result: Result<Option<u64>, DownloadFailure>,
    /// The downloaded CRL, or `None` if it is the same as the CRL already in use.
    pub(super) changed: Option<Arc<StoredCrl>>,
}

/// The reason why a download gave no current CRL, and the fix to suggest to the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DownloadFailure {
    pub(super) reason: String,
    pub(super) remedy: &'static str,
    /// Whether a newer base CRL would remove the failure.
    pub(super) needs_base: bool,
}

impl From<CrlRefusal> for DownloadFailure {
    fn from(refusal: CrlRefusal) -> Self {
        let needs_base = refusal == CrlRefusal::NoBase;
        Self { needs_base, ..Self::new(&refusal.to_string(), refusal.remedy()) }
    }
}

impl DownloadFailure {
    pub(super) fn new(reason: &str, remedy: &'static str) -> Self {
        let start = reason.get(..reason.floor_char_boundary(REASON_BYTES_MAX)).unwrap_or_default();
        Self { reason: start.replace(char::is_control, " "), remedy, needs_base: false }
    }

    pub(super) fn no_room(name: &str) -> Self {
        let bytes_max = if is_point(name) { POINTS_BYTES_MAX } else { CRLS_BYTES_MAX };
        let reason = format!("the downloaded CRLs would exceed {} MiB", bytes_max >> 20);
        Self::new(
            &reason,
            "remove a URL from crl_url, set crl_url = [] for a CA that needs no CRL, or have the CAs issue smaller CRLs",
        )
    }

    pub(super) fn not_stored() -> Self {
        Self::new("the cluster did not store the CRL", "see `holdfast events` for the reason")
    }
}

/// The CRLs of the replicated state, parsed.
#[derive(Debug, Default)]
pub(super) struct ParsedLists {
    /// The [`Crls::version`] of the replicated CRLs that were parsed.
    pub(super) version: u64,
    pub(super) lists: BTreeMap<String, ParsedList>,
}

#[derive(Debug, Clone)]
pub(super) struct ParsedList {
    /// The CRL as stored in the replicated state. This reference keeps a replaced CRL alive, so
    /// that the controller thread does not spend time on freeing it.
    pub(super) stored: Arc<StoredCrl>,
    /// The parsed CRL, or `None` if this release cannot parse it or a point has no CRL yet.
    pub(super) crl: Option<DownloadedCrl>,
    /// The distribution point to which the CRL belongs, or `None` for a configured URL.
    pub(super) point: Option<Arc<CrlPoint>>,
}

impl ParsedList {
    fn new(name: &str, stored: &Arc<StoredCrl>) -> Self {
        let (point, crl) = match is_point(name) {
            true => CrlPoint::from_bytes(configured_url(name), &stored.der())
                .map_or((None, None), |(point, crl)| (Some(Arc::new(point)), crl)),
            false => (None, DownloadedCrl::of_verified(stored.der(), stored.origin().signer).ok()),
        };
        Self { stored: Arc::clone(stored), crl, point }
    }
}

impl ParsedLists {
    pub(super) fn digest_of(&self, url: &str) -> Option<u64> {
        self.lists.get(url).map(|it| it.stored.digest())
    }

    /// Parses the replicated CRLs `crls`, reusing the results in `self` for those that are
    /// unchanged.
    pub(super) fn update(&self, crls: &Crls) -> Self {
        let lists = crls.lists().iter().map(|(url, stored)| {
            let list = match self.lists.get(url) {
                Some(known) if known.stored.digest() == stored.digest() => {
                    ParsedList { stored: Arc::clone(stored), ..known.clone() }
                }
                _ => ParsedList::new(url, stored),
            };
            (url.clone(), list)
        });
        Self { version: crls.version(), lists: lists.collect() }
    }
}

impl CrlJob {
    pub(super) const fn download(plan: DownloadPlan) -> Self {
        Self(Work::Download(plan))
    }

    pub(super) const fn parse(known: Arc<ParsedLists>, crls: Crls) -> Self {
        Self(Work::Parse { known, crls })
    }

    /// Returns the kind of this job.
    #[must_use]
    pub const fn kind(&self) -> CrlJobKind {
        match self.0 {
            Work::Parse { .. } => CrlJobKind::Parse,
            Work::Download(DownloadPlan { point: None, .. }) => CrlJobKind::Download,
            Work::Download(_) => CrlJobKind::PointDownload,
        }
    }

    /// Downloads or parses CRLs at the time `unix_s`, in seconds since 1970. For a download,
    /// `fetch` returns the body of the response, or the reason why there is none.
    pub fn run(
        self,
        unix_s: u64,
        fetch: impl FnMut(&CrlRequest<'_>) -> Result<Vec<u8>, FetchError>,
    ) -> CrlJobResult {
        CrlJobResult(match self.0 {
            Work::Parse { known, crls } => Outcome::Parsed(known.update(&crls)),
            Work::Download(plan) if plan.point.is_some() => {
                Outcome::DownloadedFromPoint(plan.run(unix_s, fetch))
            }
            Work::Download(plan) => Outcome::Downloaded(plan.run(unix_s, fetch)),
        })
    }
}

impl DownloadPlan {
    fn urls(&self) -> &[String] {
        match (&self.announced, &self.point) {
            (Some((_, mirrors)), _) => mirrors,
            (None, Some(point)) => point.urls(),
            (None, None) => std::slice::from_ref(&self.url),
        }
    }

    /// Tries the URLs until one serves a CRL that has not expired. Otherwise returns the first of the
    /// outcomes with the best [`rank`].
    fn run(
        &self,
        unix_s: u64,
        mut fetch: impl FnMut(&CrlRequest<'_>) -> Result<Vec<u8>, FetchError>,
    ) -> Result<Download, DownloadFailure> {
        const UNREACHABLE: &str = "check crl_url, and that every member can resolve and reach the server from its host; then run `holdfast crl refresh`";
        const DELTA_UNREACHABLE: &str = "let every member reach this URL, or add another URL of the delta CRL to crl_url; then run `holdfast crl refresh`";
        const PLUS_BLOCKED: &str = "if the server is IIS, set allowDoubleEscaping in its request filtering, because it blocks URLs with \"+\" by default; otherwise publish the CRL at this URL; then run `holdfast crl refresh`";
        let remedy = if self.announced.is_some() { DELTA_UNREACHABLE } else { UNREACHABLE };
        let mut outcomes = Vec::new();
        for url in self.urls() {
            let ca_certificates = match &self.point {
                Some(point) => point.certificates().map(<[u8]>::to_vec).collect(),
                None => self.cas.certificates_of_url(&self.url),
            };
            let request = CrlRequest { url, ca_certificates, is_configured: self.point.is_none() };
            let body = fetch(&request).map_err(|reason| {
                let has_plus = url.contains('+') || url.to_ascii_lowercase().contains("%2b");
                let is_blocked = has_plus && reason == FetchError::Status(404);
                DownloadFailure::new(
                    &reason.to_string(),
                    if is_blocked { PLUS_BLOCKED } else { remedy },
                )
            });
            match body.and_then(|body| self.verify(unix_s, &body)) {
                Ok(it)
                    if it.result.as_ref().is_ok_and(|end| end.is_none_or(|end| unix_s < end)) =>
                {
                    return Ok(it);
                }
                outcome => outcomes.push(outcome),
            }
        }
        let best = outcomes.into_iter().min_by_key(rank);
        best.unwrap_or_else(|| Err(DownloadFailure::new("the CRL has no URL", remedy)))
    }

    fn verify(&self, unix_s: u64, body: &[u8]) -> Result<Download, DownloadFailure> {
        let in_use = self.in_use.as_ref();
        let new = match &self.point {
            Some(point) => self.cas.verify_point_download(point, body, in_use, CRL_BYTES_MAX)?,
            None => self.cas.verify_download(&self.url, body, in_use, CRL_BYTES_MAX)?,
        };
        let crl = new.as_ref().or(in_use);
        let is_delta = crl.is_some_and(DownloadedCrl::is_delta);
        // A delta CRL in the place of a point's complete CRL would keep that CRL out for good.
        if is_delta && self.point.is_some() && self.announced.is_none() {
            return Err(CrlRefusal::OtherKind.into());
        }
        if crl.zip(self.announced.as_ref()).is_some_and(|(crl, (base, _))| !crl.is_delta_of(base)) {
            return Err(CrlRefusal::NotItsDelta.into());
        }
        let result = match crl.is_some_and(|crl| self.cas.lacks_base_for(crl)) {
            true => Err(CrlRefusal::NoBase.into()),
            false => Ok(crl.and_then(DownloadedCrl::next_update)),
        };
        let changed = new.map(|new| {
            let with_point = self.point.as_ref().map(|point| point.to_bytes(Some(&new)));
            let bytes = with_point.as_deref().unwrap_or(new.der());
            Arc::new(StoredCrl::new(bytes, CrlOrigin { signer: new.signer(), unix_s }))
        });
        Ok(Download { result, changed })
    }
}

/// Ranks the outcome from a URL that served no current CRL; the lowest rank is the most useful. A new
/// CRL comes first, because it may revoke more. The need for a newer base CRL comes next, because
/// the owner can meet it.
fn rank(outcome: &Result<Download, DownloadFailure>) -> impl Ord + use<> {
    let is_new = outcome.as_ref().is_ok_and(|it| it.changed.is_some());
    let failure = outcome.as_ref().map_or_else(Some, |it| it.result.as_ref().err());
    (!is_new, !failure.is_some_and(|it| it.needs_base), outcome.is_err())
}

impl fmt::Debug for CrlJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Work::Download(plan) => write!(f, "download {}", plan.urls().join(" or ")),
            Work::Parse { .. } => f.write_str("parse the downloaded CRLs"),
        }
    }
}
