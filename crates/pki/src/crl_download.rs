//! The CRLs that are downloaded from the URLs of a `[[ca]]` section: their verification, and their
//! use together with the configured CRLs.
//!
//! The URLs come from the configuration, from the Freshest CRL extension of a verified CRL, and from
//! verified certificates (see [`CrlPoint`]). This module performs no download itself.

use crate::certificate::Certificate;
use crate::crl::{Crl, Kind};
use crate::crl_set::has_base;
use crate::record::{IssuerHint, KeyHash};
use crate::{CaEntry, CaStore, CrlPoint, PkiError};
use holdfast_api::quoted;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Checks that a CRL can be downloaded from `url`, which may have up to `bytes_max` bytes.
///
/// # Errors
/// Returns the requirement that the URL does not meet. The text leaves out the URL, because the URL
/// might contain a password.
pub fn check_crl_url(url: &str, bytes_max: usize) -> Result<(), String> {
    let rest = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
    let host = rest.and_then(|rest| rest.split(['/', '?', '#']).next()).unwrap_or_default();
    if host.is_empty() || host.starts_with(':') {
        Err("must start with http:// or https:// and a host name".to_owned())
    } else if host.contains('@') {
        Err("must not contain a user name or password, because status and logs show it".to_owned())
    } else if !url.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>\\".contains(&byte)) {
        Err("must have spaces and special characters percent-encoded, as in %20".to_owned())
    } else if url.len() > bytes_max {
        Err(format!("must not be longer than {bytes_max} bytes"))
    } else {
        Ok(())
    }
}

/// Returns the name of a distribution point as an HTTP or HTTPS URL of at most `bytes_max` bytes.
pub(crate) fn http_url(name: &[u8], bytes_max: usize) -> Option<String> {
    // Some CAs write the scheme in upper case, or leave the spaces of their name unencoded.
    let (scheme, rest) = str::from_utf8(name).ok()?.split_once(':')?;
    let url = format!("{}:{}", scheme.to_ascii_lowercase(), rest.replace(' ', "%20"));
    check_crl_url(&url, bytes_max).is_ok().then_some(url)
}

/// The options of one `[[ca]]` section for downloading its CRLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CrlUrls {
    /// The name of the `[[ca]]` section whose CRLs are downloaded.
    pub ca: String,
    /// The CRL download URLs of a `[[ca]]` section, each of which serves one CRL.
    pub urls: Vec<String>,
    /// The longest interval between two downloads of the CRL at one URL, in seconds.
    pub refresh_s: u32,
}

/// The configuration of one CRL URL, merged from all `[[ca]]` sections that name the URL, or of one
/// distribution point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrlSource {
    /// The name of the first `[[ca]]` section that names this CRL URL.
    pub ca: String,
    /// The longest interval between two downloads of the CRL, in seconds.
    pub refresh_s: u32,
    /// The distribution point, or `None` for a configured URL.
    pub point: Option<Arc<CrlPoint>>,
    pub(crate) signers: BTreeSet<KeyHash>,
}

impl CrlSource {
    /// Returns whether the CA key with the hash `signer` may sign the CRL that is downloaded from
    /// this URL.
    #[must_use]
    pub fn accepts(&self, signer: &[u8; 16]) -> bool {
        self.signers.contains(signer)
    }
}

/// The reason why a downloaded CRL is not used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CrlRefusal {
    /// The downloaded file is not a CRL that Holdfast supports.
    #[error("{0}")]
    Unusable(PkiError),
    /// The downloaded file holds more than one CRL.
    #[error("the response contains more than one CRL")]
    Several,
    /// The CRL exceeds the size limit for one CRL.
    #[error("the CRL has {bytes} bytes as DER, but one CRL may have at most {mib_max} MiB")]
    TooLarge {
        /// The size of the CRL as DER.
        bytes: usize,
        /// The size limit that the downloaded CRL exceeds, in MiB.
        mib_max: usize,
    },
    /// No certificate of the `[[ca]]` section has signed the CRL, which has this issuer name.
    #[error("the CRL of {} is not signed by any certificate of this CA", quoted(.0))]
    Signature(String),
    /// The downloaded CRL, whose issuer name is given, has another issuer or scope than the CRL
    /// that its URL served before.
    #[error("the CRL of {} has another issuer or scope than the CRL that this URL served before", quoted(.0))]
    OtherScope(String),
    /// The downloaded CRL, whose issuer name is given, is signed with another CA key than the CRL
    /// that its URL served before.
    #[error("the CRL of {} is signed by another key than the CRL that this URL served before", quoted(.0))]
    OtherKey(String),
    /// The CRL has an earlier date or a lower number than the CRL in use.
    #[error("the CRL is older than the CRL in use")]
    Older,
    /// The URL serves a delta CRL after a complete CRL, or the reverse.
    #[error("a delta CRL and a complete CRL cannot replace each other")]
    OtherKind,
    /// The response from a URL that a complete CRL announces is not a delta CRL for that CRL.
    #[error(
        "the response is not a delta CRL with the issuer, signing key and scope of its base CRL"
    )]
    NotItsDelta,
    /// The delta CRL lists the changes since a complete CRL that is newer than any in use.
    #[error("the delta CRL needs a newer base CRL than the one in use")]
    NoBase,
}

impl CrlRefusal {
    /// Returns the suggested fix for a refused CRL download, for the operator.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::Unusable(_) | Self::Several => {
                "set crl_url to a URL that serves one CRL, as DER or PEM"
            }
            Self::TooLarge { .. } => {
                "have the CA leave expired certificates out of its CRL, or partition the CRL and list each part in crl_url"
            }
            Self::Signature(_) => {
                "correct crl_url, or add the certificate of the CRL's issuer to certificate_file in the same [[ca]] section"
            }
            Self::OtherKey(_) => {
                "give each key of the CA its own URL; if this URL now belongs to the new key, put the old key's last base CRL and delta CRL into crl_file, then remove the URL from crl_url and add it again"
            }
            Self::NotItsDelta => "have the CA publish its delta CRL at this URL",
            Self::NoBase => {
                "publish the CA's current base CRL at a URL in crl_url, or put it into crl_file; then run `holdfast crl refresh`"
            }
            Self::OtherScope(_) | Self::OtherKind | Self::Older => {
                "publish the CA's current CRL at this URL; to accept the CRL anyway, remove the URL from crl_url and add it again"
            }
        }
    }
}

/// A parsed CRL from a URL, with the key that signed it.
#[derive(Clone, Debug)]
pub struct DownloadedCrl {
    pub(crate) crl: Arc<Crl>,
    pub(crate) signer: KeyHash,
}

impl DownloadedCrl {
    /// Parses a CRL that [`CaStore::verify_download`] has accepted before, on any member. The
    /// signature is not checked again.
    ///
    /// # Errors
    /// Fails if `der` is not a supported CRL.
    pub fn of_verified(der: Vec<u8>, signer: [u8; 16]) -> Result<Self, PkiError> {
        Ok(Self { crl: Arc::new(Crl::parse(der)?), signer })
    }

    /// Returns the CRL as DER.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.crl.der
    }

    /// Returns the hash of the key that signed the CRL.
    #[must_use]
    pub const fn signer(&self) -> [u8; 16] {
        self.signer
    }

    /// Returns the name of the CRL's issuer.
    #[must_use]
    pub fn issuer(&self) -> &str {
        &self.crl.issuer
    }

    /// Returns the time at which the CRL was issued, in seconds since 1970.
    #[must_use]
    pub fn this_update(&self) -> u64 {
        u64::try_from(self.crl.this_update).unwrap_or(0)
    }

    /// Returns the time at which the CRL expires, in seconds since 1970.
    #[must_use]
    pub fn next_update(&self) -> Option<u64> {
        self.crl.next_update
    }

    /// Returns the number of certificates that the CRL revokes.
    #[must_use]
    pub fn revoked(&self) -> usize {
        self.crl.revoked.len()
    }

    /// Returns whether this is a delta CRL, which lists only the changes since a complete CRL.
    #[must_use]
    pub fn is_delta(&self) -> bool {
        self.crl.is_delta()
    }

    /// Returns whether this is a delta CRL with the same signing key, issuer and scope as `base`.
    #[must_use]
    pub fn is_delta_of(&self, base: &Self) -> bool {
        self.is_delta()
            && self.signer == base.signer
            && self.crl.hint.has_name_of(&base.crl.hint)
            && self.crl.scope == base.crl.scope
    }

    /// Returns the HTTP and HTTPS URLs of at most `bytes_max` bytes at which this CRL announces its
    /// delta CRL, or `None` if it announces no delta CRL.
    #[must_use]
    pub fn delta_urls(&self, bytes_max: usize) -> Option<impl Iterator<Item = String>> {
        let Kind::Complete { delta_points: Some(names) } = &self.crl.kind else { return None };
        Some(names.iter().filter_map(move |name| http_url(name, bytes_max)))
    }

    /// Checks that this downloaded CRL may replace `old`: it must have the same signing key and
    /// scope, and must not be older. An on-path attacker could otherwise undo revocations by
    /// serving an earlier CRL, or another CRL of the same `[[ca]]` section, over HTTP.
    fn check_replaces(&self, old: &Self) -> Result<(), CrlRefusal> {
        let (new, is_same_key, old) = (&self.crl, self.signer == old.signer, &old.crl);
        if !(is_same_key || new.hint.has_name_of(&old.hint)) || new.scope != old.scope {
            return Err(CrlRefusal::OtherScope(new.issuer.clone()));
        }
        // A URL holds one CRL, so the first key would lose its CRL and with it its revocations.
        if !is_same_key {
            return Err(CrlRefusal::OtherKey(new.issuer.clone()));
        }
        if new.is_delta() != old.is_delta() {
            return Err(CrlRefusal::OtherKind);
        }
        let numbers = new.number.as_ref().zip(old.number.as_ref());
        // The number decides (RFC 5280, 5.2.3), so that one CRL with a date in the future does not
        // block its successors.
        let order = numbers.map_or(std::cmp::Ordering::Equal, |(new, old)| new.cmp(old));
        if order.then(new.this_update.cmp(&old.this_update)).is_lt() {
            return Err(CrlRefusal::Older);
        }
        Ok(())
    }
}

impl CaEntry {
    /// Adds the CRL download URLs of a `[[ca]]` section. As with configured CRLs, every CA that
    /// issues peers' certificates then needs a CRL, unless `allow_missing_crl` is set.
    #[must_use]
    pub fn with_crl_urls(mut self, urls: CrlUrls, allow_missing_crl: bool) -> Self {
        if !urls.urls.is_empty() {
            self.requires_crl = !allow_missing_crl;
            self.downloads = urls;
        }
        self
    }
}

impl CaStore {
    /// Returns the configuration of each CRL URL.
    #[must_use]
    pub fn crl_sources(&self) -> BTreeMap<String, CrlSource> {
        let mut sources = BTreeMap::new();
        for CaEntry { downloads, certificates, .. } in self.entries.iter() {
            let CrlUrls { ca, urls, refresh_s } = downloads;
            for url in urls {
                let source = sources.entry(url.clone()).or_insert_with(|| CrlSource {
                    ca: ca.clone(),
                    refresh_s: *refresh_s,
                    point: None,
                    signers: BTreeSet::new(),
                });
                source.refresh_s = source.refresh_s.min(*refresh_s);
                source.signers.extend(certificates.iter().map(|it| it.key_hash));
            }
        }
        sources
    }

    fn cas_of_url(&self, url: &str) -> impl Iterator<Item = &Certificate> {
        let entries = self.entries.iter();
        let entries = entries.filter(move |it| it.downloads.urls.iter().any(|own| own == url));
        entries.flat_map(|it| &it.certificates)
    }

    /// Returns whether a `[[ca]]` section names `url`.
    #[must_use]
    pub fn has_crl_url(&self, url: &str) -> bool {
        self.cas_of_url(url).next().is_some()
    }

    /// Returns the DER certificates of the `[[ca]]` sections that download a CRL from `url`.
    #[must_use]
    pub fn certificates_of_url(&self, url: &str) -> Vec<Vec<u8>> {
        self.cas_of_url(url).map(|it| it.der.clone()).collect()
    }

    /// Returns whether `crl` is a delta CRL for which no complete CRL in use is recent enough.
    #[must_use]
    pub fn lacks_base_for(&self, crl: &DownloadedCrl) -> bool {
        crl.is_delta() && !has_base(&self.crls_beside(crl), &crl.crl, IssuerHint::has_name_of)
    }

    /// Returns whether the downloaded `crl` is in force: its signer is configured, and no newer CRL
    /// accounts for it.
    #[must_use]
    pub fn applies(&self, crl: &DownloadedCrl) -> bool {
        self.crls_beside(crl).iter().any(|it| it.digest == crl.crl.digest)
    }

    /// Parses and verifies the response from `url`, in DER or PEM. Returns `None` if the response
    /// is the CRL `in_use`. This takes about a second for the largest CRLs. A CRL of more than
    /// `bytes_max` bytes as DER is refused before it is parsed.
    ///
    /// # Errors
    /// Returns the reason why the response must not replace the CRL in use.
    pub fn verify_download(
        &self,
        url: &str,
        response: &[u8],
        in_use: Option<&DownloadedCrl>,
        bytes_max: usize,
    ) -> Result<Option<DownloadedCrl>, CrlRefusal> {
        let new = verify_response(self.cas_of_url(url), Crl::parse, response, in_use, bytes_max)?;
        self.check_base(new, in_use)
    }

    /// Refuses a `new` delta CRL if the revocations of the delta CRL `in_use` may have moved to a base
    /// CRL that is missing.
    pub(crate) fn check_base(
        &self,
        new: Option<DownloadedCrl>,
        in_use: Option<&DownloadedCrl>,
    ) -> Result<Option<DownloadedCrl>, CrlRefusal> {
        if let Some((new, old)) = new.as_ref().zip(in_use)
            && self.lacks_base_for(new)
            && !new.crl.repeats(&old.crl)
            && self.applies(old)
        {
            return Err(CrlRefusal::NoBase);
        }
        Ok(new)
    }
}

/// Returns the CRL in `response` if one of `cas` has signed it and it may replace the CRL `in_use`, or
/// `None` if it is that CRL.
pub(crate) fn verify_response<'a>(
    cas: impl IntoIterator<Item = &'a Certificate>,
    parse: fn(Vec<u8>) -> Result<Crl, PkiError>,
    response: &[u8],
    in_use: Option<&DownloadedCrl>,
    bytes_max: usize,
) -> Result<Option<DownloadedCrl>, CrlRefusal> {
    let ders = crate::formats::downloaded_crls(response).map_err(CrlRefusal::Unusable)?;
    let [der] = <[_; 1]>::try_from(ders).map_err(|_| CrlRefusal::Several)?;
    if der.len() > bytes_max {
        return Err(CrlRefusal::TooLarge { bytes: der.len(), mib_max: bytes_max >> 20 });
    }
    if in_use.is_some_and(|it| it.der() == der) {
        return Ok(None);
    }
    let crl = parse(der).map_err(CrlRefusal::Unusable)?;
    let signer = crl.signer(cas).map(|it| it.key_hash);
    let signer = signer.ok_or_else(|| CrlRefusal::Signature(crl.issuer.clone()))?;
    let new = DownloadedCrl { crl: Arc::new(crl), signer };
    in_use.map_or(Ok(()), |old| new.check_replaces(old))?;
    Ok(Some(new))
}
