//! The CRLs that are downloaded from the URLs of a `[[ca]]` section: their verification, and their
//! use together with the configured CRLs.
//!
//! The URLs come only from the configuration. This module performs no download itself.

use crate::certificate::Certificate;
use crate::crl::Crl;
use crate::record::KeyHash;
use crate::{CaEntry, CaStore, PkiError};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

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

/// The configuration of one CRL URL, merged from all `[[ca]]` sections that name the URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrlSource {
    /// The name of the first `[[ca]]` section that names this CRL URL.
    pub ca: String,
    /// The longest interval between two downloads of the CRL, in seconds.
    pub refresh_s: u32,
    signers: BTreeSet<KeyHash>,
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
    #[error("the CRL of {0:?} is not signed by any certificate of this CA")]
    Signature(String),
    /// The downloaded CRL, whose issuer name is given, has another issuer or scope than the CRL
    /// that its URL served before.
    #[error(
        "the CRL of {0:?} has another issuer or scope than the CRL that this URL served before"
    )]
    OtherScope(String),
    /// The downloaded CRL, whose issuer name is given, is signed with another CA key than the CRL
    /// that its URL served before.
    #[error("the CRL of {0:?} is signed by another key than the CRL that this URL served before")]
    OtherKey(String),
    /// The CRL has an earlier date or a lower number than the CRL in use.
    #[error("the CRL is older than the CRL in use")]
    Older,
}

impl CrlRefusal {
    /// Returns the suggested fix for a refused CRL download, for the operator.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::Unusable(_) | Self::Several => {
                "set crl_url to a URL that serves one complete CRL, as DER or PEM"
            }
            Self::TooLarge { .. } => {
                "have the CA leave expired certificates out of its CRL, or partition the CRL and list each part in crl_url"
            }
            Self::Signature(_) => {
                "correct crl_url, or add the certificate of the CRL's issuer to certificate_file in the same [[ca]] section"
            }
            Self::OtherKey(_) => {
                "give each key of the CA its own URL; if this URL now belongs to the new key, put the old key's last CRL into crl_file, then remove the URL from crl_url and add it again"
            }
            Self::OtherScope(_) | Self::Older => {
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
        let ders = crate::formats::downloaded_crls(response).map_err(CrlRefusal::Unusable)?;
        let [der] = <[_; 1]>::try_from(ders).map_err(|_| CrlRefusal::Several)?;
        if der.len() > bytes_max {
            return Err(CrlRefusal::TooLarge { bytes: der.len(), mib_max: bytes_max >> 20 });
        }
        if in_use.is_some_and(|it| it.der() == der) {
            return Ok(None);
        }
        let crl = Crl::parse(der).map_err(CrlRefusal::Unusable)?;
        let signer = crl.signer(self.cas_of_url(url)).map(|it| it.key_hash);
        let signer = signer.ok_or_else(|| CrlRefusal::Signature(crl.issuer.clone()))?;
        let new = DownloadedCrl { crl: Arc::new(crl), signer };
        in_use.map_or(Ok(()), |old| new.check_replaces(old))?;
        Ok(Some(new))
    }
}
