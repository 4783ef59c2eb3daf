//! The slow work on CRLs, which the I/O shell runs outside the time-critical thread.

use holdfast_cluster::limits::{CRL_BYTES_MAX, CRLS_BYTES_MAX};
use holdfast_cluster::{CrlOrigin, Crls, StoredCrl};
use holdfast_pki::{CaStore, DownloadedCrl};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The maximum length of the error message for a failed CRL download. It is limited because the
/// server chooses part of the text.
const REASON_BYTES_MAX: usize = 300;

/// A download or the parsing of CRLs. A member has at most one job of each kind outstanding.
pub struct CrlJob(Work);

enum Work {
    Download { url: String, cas: Arc<CaStore>, in_use: Option<DownloadedCrl> },
    Parse { known: Arc<ParsedLists>, crls: Crls },
}

/// An HTTP request for a CRL, which the I/O shell performs.
#[derive(Debug)]
pub struct CrlRequest<'a> {
    /// The configured URL from which to download the CRL.
    pub url: &'a str,
    /// The DER certificates of the CA whose CRL is downloaded. That CA may also have issued the
    /// HTTPS server's certificate.
    pub ca_certificates: Vec<Vec<u8>>,
}

/// The result of a [`CrlJob`].
#[derive(Debug)]
pub struct CrlJobResult(pub(super) Outcome);

#[derive(Debug)]
pub(super) enum Outcome {
    Downloaded(Result<Download, DownloadFailure>),
    Parsed(ParsedLists),
}

/// A downloaded and verified CRL.
#[derive(Debug)]
pub(super) struct Download {
    pub(super) next_update: Option<u64>,
    /// The downloaded CRL, or `None` if it is the same as the CRL already in use.
    pub(super) changed: Option<Box<StoredCrl>>,
}

/// The reason why a download gave no current CRL, and the fix to suggest to the operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DownloadFailure {
    pub(super) reason: String,
    pub(super) remedy: &'static str,
}

impl DownloadFailure {
    pub(super) fn new(reason: &str, remedy: &'static str) -> Self {
        let start = reason.get(..reason.floor_char_boundary(REASON_BYTES_MAX)).unwrap_or_default();
        Self { reason: start.replace(char::is_control, " "), remedy }
    }

    pub(super) fn no_room() -> Self {
        let reason = format!("the downloaded CRLs would exceed {} MiB", CRLS_BYTES_MAX >> 20);
        Self::new(&reason, "remove a URL from crl_url, or have the CAs issue smaller CRLs")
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
    /// The parsed CRL, or `None` if this release cannot parse it.
    pub(super) crl: Option<DownloadedCrl>,
}

impl ParsedLists {
    pub(super) fn digest_of(&self, url: &str) -> Option<u64> {
        self.lists.get(url).map(|it| it.stored.digest())
    }

    /// Parses the replicated CRLs `crls`, reusing the results in `self` for those that are
    /// unchanged.
    pub(super) fn update(&self, crls: &Crls) -> Self {
        let lists = crls.lists().iter().map(|(url, stored)| {
            let crl = match self.lists.get(url) {
                Some(known) if known.stored.digest() == stored.digest() => known.crl.clone(),
                _ => DownloadedCrl::of_verified(stored.der(), stored.origin().signer).ok(),
            };
            (url.clone(), ParsedList { stored: Arc::clone(stored), crl })
        });
        Self { version: crls.version(), lists: lists.collect() }
    }
}

impl CrlJob {
    pub(super) const fn download(
        url: String,
        cas: Arc<CaStore>,
        in_use: Option<DownloadedCrl>,
    ) -> Self {
        Self(Work::Download { url, cas, in_use })
    }

    pub(super) const fn parse(known: Arc<ParsedLists>, crls: Crls) -> Self {
        Self(Work::Parse { known, crls })
    }

    /// Returns whether this is a CRL download, which waits for a server and therefore must not
    /// delay the jobs that parse CRLs.
    #[must_use]
    pub const fn is_download(&self) -> bool {
        matches!(self.0, Work::Download { .. })
    }

    /// Downloads or parses CRLs at the time `unix_s`, in seconds since 1970. For a download,
    /// `fetch` returns the body of the response, or the reason why there is none.
    pub fn run(
        self,
        unix_s: u64,
        fetch: impl FnOnce(&CrlRequest<'_>) -> Result<Vec<u8>, String>,
    ) -> CrlJobResult {
        const UNREACHABLE: &str = "check crl_url, and that every member can resolve and reach the server from its host; then run `holdfast crl refresh`";
        let (url, cas, in_use) = match self.0 {
            Work::Parse { known, crls } => {
                return CrlJobResult(Outcome::Parsed(known.update(&crls)));
            }
            Work::Download { url, cas, in_use } => (url, cas, in_use),
        };
        let request = CrlRequest { url: &url, ca_certificates: cas.certificates_of_url(&url) };
        let body = fetch(&request).map_err(|reason| DownloadFailure::new(&reason, UNREACHABLE));
        let new = body.and_then(|body| {
            cas.verify_download(&url, &body, in_use.as_ref(), CRL_BYTES_MAX)
                .map_err(|refusal| DownloadFailure::new(&refusal.to_string(), refusal.remedy()))
        });
        CrlJobResult(Outcome::Downloaded(new.map(|new| Download {
            next_update: new.as_ref().or(in_use.as_ref()).and_then(DownloadedCrl::next_update),
            changed: new.map(|new| {
                Box::new(StoredCrl::new(new.der(), CrlOrigin { signer: new.signer(), unix_s }))
            }),
        })))
    }
}

impl fmt::Debug for CrlJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Work::Download { url, .. } => write!(f, "download {url}"),
            Work::Parse { .. } => f.write_str("parse the downloaded CRLs"),
        }
    }
}
