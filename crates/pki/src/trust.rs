//! Verification of peers' certificates against the trusted CAs.

use crate::algorithms::ALGORITHMS;
use crate::certificate::Certificate;
use crate::crl_set::revokes;
use crate::path::candidates;
use crate::record::{KeyHash, Link};
use crate::signature::verify;
use crate::store::Ca;
use crate::{
    CaEntry, CaStore, CertificatePath, CrlPoint, CrlProblem, CrlUrls, Holder, Name, PkiError,
};
use openssl::pkey::{Id, PKey};
use openssl::sha::{sha1, sha256};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, TrustAnchor, UnixTime};
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use webpki::{
    EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, KeyUsage,
    RequiredEkuNotFoundContext,
};

/// The maximum number of certificates that a peer may send, including its own. Real paths are
/// shorter.
const CERTIFICATES_MAX: usize = 8;
/// The size limit for a peer's certificate, in bytes. Real certificates have 1 or 2 KiB. webpki and
/// [`crate::key`] limit RSA keys to 8192 bits and small exponents.
const CERTIFICATE_LEN_MAX: usize = 16 * 1024;
/// The maximum number of certificates in one configured file, which is enough for the CAs of a
/// large company.
const CAS_MAX: usize = 64;

/// The CAs that a connection trusts, and the CRLs of the whole configuration.
pub struct Trust {
    store: Arc<CaStore>,
    /// The indices of the `[[ca]]` entries in the store that this connection trusts.
    entries: Vec<usize>,
    /// The keys of the trusted CAs that are not revoked.
    keys: BTreeSet<KeyHash>,
}

/// The certificates, identity and signature with which a peer authenticates.
#[derive(Clone, Copy, Debug)]
pub struct Presented<'a> {
    /// The peer's DER certificates, its own certificate first.
    pub certificates: &'a [&'a [u8]],
    /// The identity that the IKE peer claims to have.
    pub name: &'a Name,
    /// The authentication method in the peer's AUTH payload.
    pub method: u8,
    /// The authentication data in the peer's AUTH payload.
    pub data: &'a [u8],
    /// The bytes that the IKE peer signed to authenticate itself.
    pub signed_bytes: &'a [u8],
}

impl Trust {
    /// Creates a set of trusted CAs from the certificates and CRLs of one `[[ca]]` section; see
    /// [`CaEntry::new`].
    ///
    /// # Errors
    /// Fails if a certificate or a CRL cannot be used.
    pub fn new(cas: &[&[u8]], crls: &[&[u8]]) -> Result<Self, PkiError> {
        let store = CaStore::new(vec![CaEntry::new(cas, crls, false)?]);
        Ok(Self::of(&Arc::new(store), &[0]))
    }

    /// Creates a connection's set of trusted CAs from the given `[[ca]]` entries of `store`. The
    /// CRLs of all entries of `store` apply.
    #[must_use]
    pub fn of(store: &Arc<CaStore>, entries: &[usize]) -> Self {
        let cas = store.cas.iter().filter(|ca| !ca.is_revoked && entries.contains(&ca.entry));
        let keys = cas.map(|ca| ca.certificate.key_hash).collect();
        Self { store: Arc::clone(store), entries: entries.to_vec(), keys }
    }

    /// Returns all configured CAs, including those that this connection does not trust.
    #[must_use]
    pub fn store(&self) -> &CaStore {
        &self.store
    }

    /// Returns the store of all configured CAs and CRLs, which all IKE connections share.
    #[must_use]
    pub const fn shared_store(&self) -> &Arc<CaStore> {
        &self.store
    }

    /// Returns a copy of this set of trusted CAs that also applies the downloaded CRLs, or `None`
    /// if there are none. Every method that checks CRLs must use that copy if it exists.
    fn with_downloads(&self) -> Option<Self> {
        self.store.with_downloads().map(|store| Self::of(&store, &self.entries))
    }

    fn cas(&self) -> impl Iterator<Item = &Ca> {
        self.entries.iter().flat_map(|at| self.store.cas.iter().filter(move |ca| ca.entry == *at))
    }

    fn own_entries(&self) -> impl Iterator<Item = &CaEntry> {
        self.entries.iter().filter_map(|at| self.store.entries.get(*at))
    }

    /// Returns the SHA-1 hashes of the CAs' keys, as a CERTREQ payload lists them.
    #[must_use]
    pub fn key_hashes(&self) -> Vec<[u8; 20]> {
        self.cas().map(|ca| sha1(&ca.certificate.key)).collect()
    }

    /// Returns the times, in seconds since 1970, at which the first CA certificate and the first
    /// current complete CRL expire.
    #[must_use]
    pub fn expiry_times(&self) -> (u64, Option<u64>) {
        if let Some(trust) = self.with_downloads() {
            return trust.expiry_times();
        }
        let ends: Vec<_> = self.entries.iter().map(|at| self.store.expiry_times(*at)).collect();
        let certificates = ends.iter().map(|(end, _)| *end).min();
        (certificates.unwrap_or(0), ends.iter().filter_map(|(_, end)| *end).min())
    }

    /// Returns the earliest expiry among the trusted CAs that expire soon; see
    /// [`CaStore::near_expiry`].
    #[must_use]
    pub fn near_expiry(&self, now: u64) -> Option<u64> {
        self.entries.iter().filter_map(|at| self.store.near_expiry(*at, now)).min()
    }

    /// Returns whether a current delta CRL of the trusted CAs has expired at the Unix time `now`.
    #[must_use]
    pub fn has_expired_delta(&self, now: u64) -> bool {
        if let Some(trust) = self.with_downloads() {
            return trust.has_expired_delta(now);
        }
        self.entries.iter().any(|at| self.store.has_expired_delta(*at, now))
    }

    /// Returns the problems with the CRLs of the trusted CAs.
    #[must_use]
    pub fn problems(&self) -> BTreeSet<CrlProblem> {
        if let Some(trust) = self.with_downloads() {
            return trust.problems();
        }
        self.entries.iter().flat_map(|at| self.store.problems(*at)).collect()
    }

    /// Verifies a peer's certificate path, identity and signature at the Unix time `unix_s`, and
    /// returns the verified path.
    ///
    /// # Errors
    /// The reason for refusing the peer.
    pub fn verify_peer(
        &self,
        unix_s: u64,
        presented: &Presented<'_>,
    ) -> Result<CertificatePath, PkiError> {
        let Verified(certificate, path, points) =
            self.build_and_verify_path(unix_s, presented.certificates)?;
        if !certificate.names.contains(presented.name) {
            return Err(PkiError::Identity);
        }
        verify(&certificate.key, presented.method, presented.data, presented.signed_bytes)?;
        self.store.note_points(points);
        Ok(path)
    }

    /// Returns whether a previously verified path still leads to a trusted CA key without passing
    /// through a revoked certificate. Ignores expiry and stale or missing CRLs, and does no
    /// public-key operations.
    #[must_use]
    pub fn still_trusts(&self, path: &CertificatePath) -> bool {
        if let Some(trust) = self.with_downloads() {
            return trust.still_trusts(path);
        }
        let mut unrevoked = path.links.iter().take_while(|link| !self.store.lists(link));
        unrevoked.any(|link| self.keys.contains(&link.issuer))
    }

    /// Returns whether any path to a trusted CA may pass through a revoked certificate. Only the CRLs
    /// of other root CAs are known to concern none.
    #[must_use]
    pub fn has_revocations(&self) -> bool {
        if let Some(trust) = self.with_downloads() {
            return trust.has_revocations();
        }

        let is_other_root = |key: &KeyHash| {
            let mut roots = self.store.cas.iter().filter(|ca| ca.link.is_none());
            !self.keys.contains(key) && roots.any(|ca| ca.certificate.key_hash == *key)
        };
        self.cas().any(|ca| ca.is_revoked)
            || self.store.crls_except(is_other_root).any(|crl| !crl.revoked.is_empty())
    }

    /// Returns whether a CRL lists any certificate of a previously verified path.
    #[must_use]
    pub fn revokes(&self, path: &CertificatePath) -> bool {
        if let Some(trust) = self.with_downloads() {
            return trust.revokes(path);
        }
        path.links.iter().any(|link| self.store.lists(link))
    }

    /// Returns, for each trusted CA, the path that a certificate from that CA would have. The paths
    /// are not verified, and only serve to preview a configuration.
    pub fn sample_paths(&self) -> impl Iterator<Item = CertificatePath> {
        let issuer_of = |lower: &Certificate| {
            let mut all = self.store.cas.iter().map(|ca| -> &Certificate { &ca.certificate });
            all.find(|upper| upper.subject == lower.issuer && lower.subject != lower.issuer)
        };
        self.cas().map(move |ca| CertificatePath::below(&ca.certificate, issuer_of))
    }

    /// Verifies the certificates of an EAP-TLS user, and returns the user's name and the path. TLS
    /// must prove that the user has the private key of the first certificate. The name is `claimed`
    /// if the certificate contains it, and otherwise the first of the Windows login name, the
    /// e-mail addresses, the domain names and the subject. See [`CertificatePath::subject`] for the
    /// last case.
    ///
    /// # Errors
    /// The reason for refusing the user.
    pub fn identify(
        &self,
        unix_s: u64,
        certificates: &[&[u8]],
        claimed: &str,
    ) -> Result<(String, CertificatePath), PkiError> {
        let Verified(certificate, path, points) =
            self.build_and_verify_path(unix_s, certificates)?;
        self.store.note_points(points);
        let (mut emails, mut hosts, mut subject) = (Vec::new(), Vec::new(), None);
        for name in certificate.names {
            // Later, only the `@` distinguishes e-mail addresses from domain names, so neither may
            // look like the other.
            match name {
                Name::Email(name) if name.contains('@') => emails.push(name),
                Name::Dns(name) if !name.contains('@') && !name.is_empty() => hosts.push(name),
                Name::Subject(name) => subject = Some((name.to_string(), Some(name))),
                _ => {}
            }
        }
        let plain = certificate.principal.into_iter().chain(emails).chain(hosts);
        let all = plain.map(|name| (name, None)).chain(subject);
        let best = all.min_by_key(|(name, _)| !name.eq_ignore_ascii_case(claimed));
        match best.ok_or(PkiError::Identity)? {
            (name, None) => Ok((name, path)),
            (name, Some(subject)) => {
                Ok((name, path.with_subject(subject).ok_or(PkiError::TooLarge)?))
            }
        }
    }

    /// Returns whether a root CA is trusted, and not only intermediate CAs.
    #[must_use]
    pub fn has_root(&self) -> bool {
        self.cas().any(|ca| ca.certificate.subject == ca.certificate.issuer)
    }

    /// Returns whether a trusted CA has an RSA key.
    #[must_use]
    pub fn has_rsa_ca(&self) -> bool {
        let is_rsa = |key: &[u8]| PKey::public_key_from_der(key).is_ok_and(|it| it.id() == Id::RSA);
        self.cas().any(|ca| is_rsa(&ca.certificate.key))
    }

    /// Returns the DER subjects of the trusted CAs, which a peer uses to choose its certificate.
    pub fn subjects(&self) -> impl Iterator<Item = &[u8]> {
        self.cas().map(|ca| ca.certificate.subject.as_slice())
    }

    /// Finds and verifies a path from a trusted CA to the first of `certificates`.
    fn build_and_verify_path(
        &self,
        unix_s: u64,
        certificates: &[&[u8]],
    ) -> Result<Verified, PkiError> {
        if let Some(trust) = self.with_downloads() {
            return trust.build_and_verify_path(unix_s, certificates);
        }
        let [own, others @ ..] = certificates else { return Err(PkiError::Missing) };
        if certificates.len() > CERTIFICATES_MAX {
            return Err(PkiError::ChainTooLong);
        }
        if certificates.iter().any(|der| der.len() > CERTIFICATE_LEN_MAX) {
            return Err(PkiError::TooLarge);
        }
        let parsed = Certificate::parse(own)?;
        let others: Vec<_> = others.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
        let anchors: Vec<_> = self.cas().map(|ca| &ca.certificate).collect();
        let mut paths = candidates(unix_s, &parsed, &others, &anchors).into_iter();
        // Even without a candidate, webpki reports what is wrong with the peer's own certificate.
        let mut verdict = self.verify_path(unix_s, &parsed, &paths.next().unwrap_or_default());
        while let (Err(error), Some(path)) = (&verdict, paths.next()) {
            // Keep the first error, unless it is only that the path reached no trusted CA.
            let next = self.verify_path(unix_s, &parsed, &path);
            if next.is_ok() || *error == PkiError::Untrusted {
                verdict = next;
            }
        }
        let (path, points) = verdict?;
        if !parsed.may_sign {
            return Err(PkiError::Usage);
        }
        Ok(Verified(parsed, path, points))
    }

    /// Verifies one candidate certificate path: signatures, validity, constraints and revocation.
    fn verify_path(
        &self,
        unix_s: u64,
        leaf: &Certificate,
        intermediates: &[&Certificate],
    ) -> Result<(CertificatePath, Points), PkiError> {
        // webpki trusts an anchor unconditionally, so it is given only those that are valid and not
        // revoked.
        let (usable, unusable): (Vec<&Ca>, Vec<&Ca>) = self.cas().partition(|ca| {
            let (since, until) = ca.certificate.validity;
            (since..=until).contains(&unix_s) && !ca.is_revoked
        });
        match find_path(unix_s, leaf, intermediates, &usable) {
            Ok((chain, anchor)) => self.check_revocation(unix_s, chain, anchor),
            Err(PkiError::Untrusted) => {
                Err(match find_path(unix_s, leaf, intermediates, &unusable) {
                    Ok((_, anchor)) if anchor.is_revoked => PkiError::Revoked,
                    Ok(_) => PkiError::Expired,
                    Err(_) => PkiError::Untrusted,
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Checks the CRLs of a verified `chain`, which starts with the peer's certificate and ends
    /// below `anchor`.
    fn check_revocation<'a>(
        &'a self,
        unix_s: u64,
        mut chain: Vec<&'a Certificate>,
        anchor: &'a Ca,
    ) -> Result<(CertificatePath, Points), PkiError> {
        let below_anchor = chain.len();
        chain.push(&anchor.certificate);
        let holder = Holder::new(chain.first().ok_or(PkiError::Missing)?, &chain);
        // Also record the CAs above the anchor, so that the peer stays connected if the anchor is
        // replaced by its root CA.
        chain.extend(self.store.above(anchor));
        let requires_crl = self.own_entries().any(|entry| {
            entry.requires_crl
                && entry.certificates.iter().any(|it| it.key_hash == anchor.certificate.key_hash)
        });
        let (mut links, mut unknown) = (Vec::new(), None);
        for (depth, (certificate, issuer)) in chain.iter().zip(chain.iter().skip(1)).enumerate() {
            let link = Link::new(certificate, Some(issuer));
            let mut crls = self.store.crls_of(issuer);
            if self.store.lists(&link) || revokes(&crls, &link.serial) {
                return Err(PkiError::Revoked);
            }
            crls.retain(|crl| crl.covers(certificate));
            let is_fresh = crls.iter().any(|crl| crl.next_update.is_none_or(|end| unix_s < end));
            // Only the peer's own certificate needs a CRL: an offline root often publishes none.
            if crls.is_empty() && depth == 0 && requires_crl {
                unknown.get_or_insert(PkiError::NotInCrl);
            }
            let is_relied_on = depth < below_anchor || self.keys.contains(&link.issuer);
            if !crls.is_empty() && !is_fresh && is_relied_on {
                unknown.get_or_insert(PkiError::StaleCrl);
            }
            links.push(link);
        }
        unknown.map_or(Ok(()), Err)?;
        Ok((CertificatePath::new(links.into_iter(), holder), self.store.points_of(&chain)))
    }

    /// Returns all data that affects the verification of a peer: for each `[[ca]]` section, whether
    /// this connection trusts it, and its certificates, CRLs and CRL options.
    fn contents(&self) -> impl Iterator<Item = ([bool; 3], usize, Vec<&[u8]>)> {
        self.store.entries.iter().enumerate().map(|(at, entry)| {
            let certificates = entry.certificates.iter().map(|it| it.der.as_slice());
            let crls = entry.crls.iter().chain(&entry.embedded_crls).map(|it| it.digest.as_bytes());
            let urls = entry.downloads.urls.iter().map(String::as_bytes);
            let all = certificates.chain(crls).chain(urls).collect();
            let flags = [self.entries.contains(&at), entry.requires_crl, entry.points.is_some()];
            (flags, entry.crls.len(), all)
        })
    }
}

/// Verifies a path from `leaf` to one of `cas` with webpki. Returns the certificates below the CA,
/// `leaf` first, and the CA.
fn find_path<'a>(
    unix_s: u64,
    leaf: &'a Certificate,
    intermediates: &[&'a Certificate],
    cas: &[&'a Ca],
) -> Result<(Vec<&'a Certificate>, &'a Ca), PkiError> {
    let der = |it: &'a Certificate| CertificateDer::from(it.der.as_slice());
    let own = der(leaf);
    let end = EndEntityCert::try_from(&own)?;
    let others: Vec<_> = intermediates.iter().copied().map(der).collect();
    let roots: Vec<_> = cas.iter().copied().map(|ca| der(&ca.certificate)).collect();
    let anchors = roots.iter().map(webpki::anchor_from_trusted_cert);
    let anchors: Vec<TrustAnchor<'_>> = anchors.collect::<Result<_, _>>()?;
    let time = UnixTime::since_unix_epoch(Duration::from_secs(unix_s));
    let path = end.verify_for_usage(ALGORITHMS, &anchors, &others, time, ForIke, None, None)?;
    let mut chain = vec![leaf];
    for used in path.intermediate_certificates() {
        let used = intermediates.iter().copied().find(|it| *it.der == *used.der());
        // webpki does not check that an intermediate CA's key usage allows signing certificates.
        chain.push(used.filter(|it| it.may_issue).ok_or(PkiError::Usage)?);
    }
    let anchor = cas.iter().zip(&anchors).find(|(_, anchor)| *anchor == path.anchor());
    Ok((chain, *anchor.ok_or(PkiError::Untrusted)?.0))
}

/// Lists the fingerprints of the trusted CAs and their CRLs. Cluster members of different releases
/// compare a digest of this text.
impl fmt::Debug for Trust {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cas: Vec<String> = self.cas().map(|ca| digest(&ca.certificate.der)).collect();
        let crls = self.own_entries().flat_map(|entry| &entry.crls);
        let crls: Vec<&String> = crls.map(|crl| &crl.digest).collect();
        let mut all = f.debug_struct("Trust");
        all.field("authorities", &cas).field("crls", &crls);
        if self.own_entries().any(|entry| !entry.crls.is_empty() && !entry.requires_crl) {
            all.field("allow_missing_crl", &true);
        }
        for entry in self.own_entries().filter(|entry| !entry.downloads.urls.is_empty()) {
            let CrlUrls { urls, refresh_s, .. } = &entry.downloads;
            all.field("crl_url", &(urls, refresh_s, entry.requires_crl));
        }
        all.finish()
    }
}

impl PartialEq for Trust {
    fn eq(&self, other: &Self) -> bool {
        match Arc::ptr_eq(&self.store, &other.store) {
            true => self.entries == other.entries,
            false => self.contents().eq(other.contents()),
        }
    }
}

impl Eq for Trust {}

/// Returns the hexadecimal SHA-256 fingerprint of a certificate or a CRL.
pub(crate) fn digest(der: &[u8]) -> String {
    hex::encode(sha256(der))
}

/// A certificate with its verified path. Only the names and the key of such a certificate may be
/// trusted.
struct Verified(Certificate, CertificatePath, Points);

/// The CRL distribution points on a verified path, each with the index of its `[[ca]]` section.
type Points = Vec<(usize, CrlPoint)>;

/// The accepted extended key usages: anyExtendedKeyUsage, serverAuth, clientAuth, the three
/// obsolete IPsec usages, ipsecIKE, and Microsoft's IKE intermediate. Few CAs issue certificates
/// with ipsecIKE itself (RFC 4945 section 5.1.3.12).
const PURPOSES: [&[usize]; 8] = [
    &[2, 5, 29, 37, 0],
    &[1, 3, 6, 1, 5, 5, 7, 3, 1],
    &[1, 3, 6, 1, 5, 5, 7, 3, 2],
    &[1, 3, 6, 1, 5, 5, 7, 3, 5],
    &[1, 3, 6, 1, 5, 5, 7, 3, 6],
    &[1, 3, 6, 1, 5, 5, 7, 3, 7],
    &[1, 3, 6, 1, 5, 5, 7, 3, 17],
    &[1, 3, 6, 1, 5, 5, 8, 2, 2],
];

/// A validator that requires one of `PURPOSES` if the certificate has an extended key usage.
struct ForIke;

impl ExtendedKeyUsageValidator for ForIke {
    fn validate(&self, purposes: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        let mut present = Vec::new();
        for purpose in purposes {
            let purpose = purpose?.to_decoded_oid();
            if PURPOSES.iter().any(|known| *known == purpose) {
                return Ok(());
            }
            present.push(purpose);
        }
        if present.is_empty() {
            return Ok(());
        }
        let context = RequiredEkuNotFoundContext { required: KeyUsage::client_auth(), present };
        Err(webpki::Error::RequiredEkuNotFoundContext(context))
    }
}

/// Returns a DER certificate as PEM.
#[must_use]
pub fn to_pem(der: &[u8]) -> String {
    let mut pem = String::new();
    crate::formats::write_pem(&mut pem, "CERTIFICATE", "", der);
    pem
}

/// Returns the keys of the certificates in a PEM text, as [`CertificatePath::issuers`] names them. A
/// malformed text has none.
#[must_use]
pub fn keys_of_certificates(pem: &[u8]) -> Vec<KeyHash> {
    read_certificates(pem).unwrap_or_default().iter().map(|it| it.key_hash).collect()
}

/// Returns whether the bytes look like DER rather than text: they start with a SEQUENCE tag.
pub(crate) fn is_der(bytes: &[u8]) -> bool {
    bytes.first() == Some(&0x30)
}

/// Parses all certificates in a PEM text, or a single DER certificate.
pub(crate) fn read_certificates(bytes: &[u8]) -> Result<Vec<Certificate>, PkiError> {
    if is_der(bytes) {
        return Certificate::parse(bytes).map(|one| vec![one]);
    }
    let mut all = Vec::new();
    for der in CertificateDer::pem_slice_iter(bytes) {
        all.push(Certificate::parse(&der.map_err(|_| PkiError::Malformed)?)?);
        if all.len() > CAS_MAX {
            return Err(PkiError::ChainTooLong);
        }
    }
    if all.is_empty() { Err(PkiError::Missing) } else { Ok(all) }
}
