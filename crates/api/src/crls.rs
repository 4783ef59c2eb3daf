//! Messages about the certificate revocation lists (CRLs) that the cluster downloads.

use prost::Message;
use serde::Serialize;

/// A command to download all CRLs now. The owner (active node) responds before the downloads have
/// ended; [`Crl::in_progress`] shows their progress.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RefreshCrls {}

/// The state of the CRL from one URL. Times are Unix milliseconds, and 0 if unknown.
#[derive(Clone, PartialEq, Eq, Message, Serialize)]
pub struct Crl {
    /// The name of the `[[ca]]` section that has the CRL's download URL.
    #[prost(string, tag = "1")]
    pub ca: String,
    /// The URL from which the CRL is downloaded: a configured URL, or the first URL at which a
    /// complete CRL announces its delta CRL.
    #[prost(string, tag = "2")]
    pub url: String,
    /// The issuer of the CRL in use; empty before the first download.
    #[prost(string, tag = "3")]
    pub issuer: String,
    /// The number of certificates that the CRL revokes.
    #[prost(uint64, tag = "4")]
    pub revoked: u64,
    /// The size of the CRL as DER; 0 before the first download.
    #[prost(uint64, tag = "5")]
    pub bytes: u64,
    /// The time at which the CRL was issued.
    #[prost(uint64, tag = "6")]
    pub this_update_unix_ms: u64,
    /// The time at which the CRL expires.
    #[prost(uint64, tag = "7")]
    pub next_update_unix_ms: u64,
    /// The time of the CRL's last successful download. A standby knows only the last download that
    /// changed the CRL.
    #[prost(uint64, tag = "8")]
    pub last_success_unix_ms: u64,
    /// The time of the CRL's next download; 0 on a standby.
    #[prost(uint64, tag = "9")]
    pub next_download_unix_ms: u64,
    /// The number of failed CRL downloads since the last successful download; 0 on a standby.
    #[prost(uint32, tag = "10")]
    pub failures: u32,
    /// The reason why the last CRL download failed; empty after a success and on a standby.
    #[prost(string, tag = "11")]
    pub error: String,
    /// Whether a CRL download is requested or running, or its result is not in use yet.
    #[prost(bool, tag = "12")]
    pub in_progress: bool,
    /// Whether the CRL is a delta CRL.
    #[prost(bool, tag = "13")]
    pub delta: bool,
    /// The reason why the delta CRLs that this CRL announces are not downloaded; otherwise empty.
    #[prost(string, tag = "14")]
    pub delta_skipped: String,
}
