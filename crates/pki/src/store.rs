//! All configured CAs and their CRLs, which the [`Trust`](crate::Trust) of every connection shares.
//!
//! Contract: a CRL belongs to the CA whose key signed it, in whichever entry either is configured.
//! Parsing and signature checks happen once, when the store is built. A CRL that no configured CA
//! signed is *unbound*: it may be that of an intermediate CA which only peers send, so its
//! signature is checked once for each such CA that a verified path contains.
//!
//! Downloaded CRLs change without a change of the configuration. They are not part of the store's
//! identity: [`CaStore::use_downloads`] attaches a second store that includes them, and every
//! `Trust` of the store judges peers by that second store.

use crate::certificate::Certificate;
use crate::crl::{Crl, Kind};
use crate::crl_point::{PointSettings, SeenPoints};
use crate::crl_set::{current, has_base, revokes, revoking};
use crate::distinguished_name::text_of;
use crate::record::{IssuerHint, KeyHash, LINKS_MAX, Link};
use crate::trust::read_certificates;
use crate::{CrlUrls, DownloadedCrl, PkiError, expires_soon};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

/// The maximum number of intermediate CAs, sent by peers rather than configured, whose CRLs are
/// cached.
const LEARNED_MAX: usize = 256;

/// The CA certificates and CRLs of one `[[ca]]` section of the configuration.
#[derive(Debug)]
pub struct CaEntry {
    pub(crate) certificates: Vec<Certificate>,
    pub(crate) crls: Vec<Arc<Crl>>,
    /// The CRLs that were found in the CA certificate files. They revoke the certificates that they
    /// list and have no other effect.
    pub(crate) embedded_crls: Vec<Arc<Crl>>,
    /// The reason why a CRL that was found in a CA certificate file cannot be applied.
    embedded_error: Option<PkiError>,
    /// Whether a peer is refused if no CRL covers its certificate.
    pub(crate) requires_crl: bool,
    pub(crate) downloads: CrlUrls,
    /// The settings for the distribution points of certificates, or `None` if they are not used.
    pub(crate) points: Option<PointSettings>,
}

impl CaEntry {
    /// Parses CA certificates and CRLs, each in PEM or DER. If there is any CRL, every CA that
    /// issues peers' certificates needs a CRL, unless `allow_missing_crl` is set. A CRL in a
    /// certificate file revokes the certificates that it lists, but never causes an error or the
    /// rejection of any other peer.
    ///
    /// # Errors
    /// Fails if a certificate or a CRL cannot be used.
    pub fn new(
        certificates: &[&[u8]],
        crls: &[&[u8]],
        allow_missing_crl: bool,
    ) -> Result<Self, PkiError> {
        let (mut embedded_crls, mut embedded_error) = (Vec::new(), None);
        for crl in certificates.iter().flat_map(|text| Crl::read_embedded(text)) {
            match crl {
                Ok(crl) => embedded_crls.push(crl),
                Err(error) => embedded_error = Some(error),
            }
        }
        let certificates = certificates.iter().map(|text| read_certificates(text));
        let certificates = certificates.collect::<Result<Vec<_>, _>>()?.concat();
        if certificates.is_empty() {
            return Err(PkiError::Missing);
        }
        if certificates.iter().any(|it| !it.is_ca || !it.may_issue) {
            return Err(PkiError::NotCa);
        }
        let crls = crls.iter().map(|text| Crl::read_all(text));
        let crls = crls.collect::<Result<Vec<_>, _>>()?.concat();
        let requires_crl = !crls.is_empty() && !allow_missing_crl;
        let downloads = CrlUrls::default();
        Ok(Self {
            certificates,
            crls,
            embedded_crls,
            embedded_error,
            requires_crl,
            downloads,
            points: None,
        })
    }
}

/// A problem with the CRLs for a configured CA's certificates. All variants but `Unusable` hold the
/// CA's name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum CrlProblem {
    /// A CRL with this issuer name is not signed by any configured CA.
    #[error("the revocation list (CRL) of \"{0}\" is not signed by any configured CA")]
    Unbound(String),
    /// The CA needs a CRL and has none, so its peers are refused.
    #[error("the CA \"{0}\" has no revocation list (CRL), so its peers are refused")]
    Missing(String),
    /// A delta CRL lists the changes since a complete CRL that is missing, so revocations may be
    /// unknown.
    #[error("the delta CRL of \"{0}\" needs a newer base CRL, so some revocations may be unknown")]
    NoBase(String),
    /// The named CA, or one above it in its certificate chain, has been revoked, so its peers are
    /// refused.
    #[error("the CA \"{0}\" is revoked, so its peers are refused")]
    Revoked(String),
    /// A CRL among the CA certificates cannot be applied, for this reason.
    #[error("a CRL in certificate_file, among the CA certificates, is ignored: {0}")]
    Unusable(String),
}

impl CrlProblem {
    /// Returns the suggested fix for a problem with a CA's CRLs, for the operator.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::Unbound(_) => {
                "put the CRL of this [[ca]] into crl_file, or, if the CRL is that of an intermediate CA, add \
                 that CA's certificate to certificate_file"
            }
            Self::Missing(_) => {
                "add the CA's CRL to crl_file or its URL to crl_url, or set allow_missing_crl = true in the [[ca]] section"
            }
            Self::NoBase(_) => "add the CA's current base CRL to crl_file, or its URL to crl_url",
            Self::Revoked(_) => {
                "replace or remove the revoked CA certificate in the [[ca]] section"
            }
            Self::Unusable(_) => {
                "remove that CRL from certificate_file, and put the CA's complete CRL into crl_file"
            }
        }
    }
}

/// One configured CA certificate.
#[derive(Clone, Debug)]
pub(crate) struct Ca {
    pub(crate) certificate: Certificate,
    /// The index of the `[[ca]]` section of the configuration that contains the CA certificate.
    pub(crate) entry: usize,
    /// The issuer and serial number by which a CRL would list the certificate; `None` for a root
    /// CA.
    pub(crate) link: Option<Link>,
    /// Whether this configured CA certificate counts as revoked: a CRL lists it, a configured CA
    /// above it, or another certificate for the same key that expires no earlier.
    pub(crate) is_revoked: bool,
}

/// All configured CAs and their CRLs.
#[derive(Debug, Default)]
pub struct CaStore {
    pub(crate) entries: Arc<Vec<CaEntry>>,
    pub(crate) cas: Vec<Ca>,
    /// The current CRLs of each configured CA key. Every configured key has an entry.
    bound: BTreeMap<KeyHash, Vec<Arc<Crl>>>,
    /// For each configured CA key, the CA's earlier or later keys: those with the same certificate
    /// subject in the same `[[ca]]` section.
    other_keys: BTreeMap<KeyHash, BTreeSet<KeyHash>>,
    unbound: Vec<Arc<Crl>>,
    /// The current CRLs that no configured CA has signed. A CRL is superseded only by a CRL with
    /// the same key identifier, because several CAs may have the same name.
    current_unbound: Vec<Arc<Crl>>,
    /// The current CRLs of the intermediate CAs that peers have sent. This is only a cache, and
    /// does not affect any result.
    learned: Mutex<BTreeMap<KeyHash, Vec<Arc<Crl>>>>,
    /// The current CRLs from distribution points, by the key that signed them, which need not be
    /// configured. They are kept apart from `bound`, because they only revoke.
    of_points: BTreeMap<KeyHash, Vec<Arc<Crl>>>,
    pub(crate) seen_points: Mutex<SeenPoints>,
    /// A copy of this store of configured CAs and CRLs with the downloaded CRLs added, or `None` if
    /// no CRL was downloaded.
    with_downloads: Mutex<Option<Arc<Self>>>,
}

impl CaStore {
    /// Binds each CRL to the CA that signed it, and finds the CAs that are revoked.
    #[must_use]
    pub fn new(entries: Vec<CaEntry>) -> Self {
        let all: Vec<&Certificate> = entries.iter().flat_map(|it| &it.certificates).collect();
        let mut bound: BTreeMap<_, _> = all.iter().map(|it| (it.key_hash, Vec::new())).collect();
        let names: Vec<_> =
            all.iter().map(|it| (IssuerHint::new(&it.subject, None), *it)).collect();
        let (mut unbound, mut seen) = (Vec::new(), BTreeSet::new());
        // The embedded CRLs come last, so that a CRL that is both embedded and configured has its
        // full effect.
        let embedded = entries.iter().flat_map(|it| &it.embedded_crls);
        let crls = entries.iter().flat_map(|it| &it.crls).chain(embedded);
        for crl in crls.filter(|it| seen.insert(&it.digest)) {
            // The name is only a hint for the search order: some tools reorder or drop attributes
            // when they write a CRL.
            let mut cas: Vec<_> = names.iter().collect();
            cas.sort_by_key(|(name, _)| !name.has_name_of(&crl.hint));
            let signer = crl.signer(cas.into_iter().map(|(_, ca)| *ca));
            let list = signer.and_then(|ca| bound.get_mut(&ca.key_hash));
            list.unwrap_or(&mut unbound).push(Arc::clone(crl));
        }
        for crls in bound.values_mut() {
            *crls = current(crls, IssuerHint::has_name_of);
        }
        let mut cas = Vec::new();
        for (entry, CaEntry { certificates, .. }) in entries.iter().enumerate() {
            for certificate in certificates {
                let link = link_of(certificate, &all);
                cas.push(Ca { certificate: certificate.clone(), entry, link, is_revoked: false });
            }
        }
        let current_unbound = current(&unbound, IssuerHint::has_key_id_of);
        let other_keys = other_keys(&entries);
        let entries = Arc::new(entries);
        let mut store =
            Self { entries, cas, bound, other_keys, unbound, current_unbound, ..Self::default() };
        store.mark_revoked();
        store
    }

    /// Replaces the downloaded CRLs that every connection's `Trust` in this CA store applies.
    /// Nothing is parsed or verified. Returns the previous CRLs, because dropping them is slow.
    pub fn use_downloads(&self, crls: &[&DownloadedCrl]) -> Option<Arc<Self>> {
        let store = (!crls.is_empty()).then(|| {
            let mut store = Self {
                entries: Arc::clone(&self.entries),
                cas: self.cas.iter().map(|ca| Ca { is_revoked: false, ..ca.clone() }).collect(),
                bound: self.bound.clone(),
                other_keys: self.other_keys.clone(),
                unbound: self.unbound.clone(),
                current_unbound: self.current_unbound.clone(),
                ..Self::default()
            };
            for DownloadedCrl { crl, signer } in crls {
                let of_signer = match crl.only_revokes {
                    true => Some(store.of_points.entry(*signer).or_default()),
                    false => store.bound.get_mut(signer),
                };
                if let Some(crls) = of_signer {
                    crls.push(Arc::clone(crl));
                    *crls = current(crls, IssuerHint::has_name_of);
                }
            }
            store.mark_revoked();
            Arc::new(store)
        });
        let mut attached = self.with_downloads.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *attached, store)
    }

    /// Returns the copy of this CA store to which the downloaded CRLs were added, or `None` if no
    /// CRL was downloaded.
    pub(crate) fn with_downloads(&self) -> Option<Arc<Self>> {
        self.with_downloads.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Marks as revoked the CAs that a CRL lists, and then, level by level, the CAs whose issuer
    /// has only revoked certificates.
    fn mark_revoked(&mut self) {
        for _ in 0..LINKS_MAX {
            let good = self.cas.iter().filter(|ca| !ca.is_revoked);
            let good: BTreeSet<_> = good.map(|ca| ca.certificate.key_hash).collect();
            let is_revoked = |link: &Link| {
                self.lists(link)
                    || (self.bound.contains_key(&link.issuer) && !good.contains(&link.issuer))
            };
            // Established SAs are rechecked without a clock, so an older certificate for the key of
            // a revoked CA would keep its peers connected even after it has expired.
            let mut revoked_until = BTreeMap::new();
            for Ca { certificate, .. } in self.cas.iter().filter(|ca| ca.is_revoked) {
                let until = revoked_until.entry(certificate.key_hash).or_insert(0);
                *until = certificate.validity.1.max(*until);
            }
            let marks = self.cas.iter().map(|Ca { certificate, link, .. }| {
                let until = revoked_until.get(&certificate.key_hash);
                let has_revoked_twin = until.is_some_and(|until| certificate.validity.1 <= *until);
                link.as_ref().is_some_and(|link| has_revoked_twin || is_revoked(link))
            });
            let marks: Vec<bool> = marks.collect();
            self.cas.iter_mut().zip(marks).for_each(|(ca, mark)| ca.is_revoked = mark);
        }
    }

    /// Returns whether a CRL lists this certificate as revoked. The result depends only on the
    /// configuration and the replicated CRLs, so that all cluster members agree. If the issuer is not
    /// a configured CA, the CRLs that name that issuer and that no configured CA has signed apply too.
    pub(crate) fn lists(&self, link: &Link) -> bool {
        // After a re-key, some CAs list the certificates of all their keys in the CRL of the newest
        // key. Those that keep a CRL for each key do not repeat serial numbers.
        let others = self.other_keys.get(&link.issuer).into_iter().flatten();
        let keys = std::iter::once(&link.issuer).chain(others);
        let mut signed =
            keys.flat_map(|key| [self.bound.get(key), self.of_points.get(key)]).flatten();
        signed.any(|crls| revokes(crls, &link.serial))
            || !self.has_key(&link.issuer)
                && revoking(&self.current_unbound, &link.serial, IssuerHint::has_key_id_of)
                    .any(|crl| crl.hint.agrees_with(&link.hint))
    }

    /// Returns the current CRLs, without those of the keys for which `is_ignored` holds.
    pub(crate) fn crls_except(
        &self,
        is_ignored: impl Fn(&KeyHash) -> bool,
    ) -> impl Iterator<Item = &Arc<Crl>> {
        let signed = self.bound.iter().chain(&self.of_points);
        let wanted = signed.filter(move |(key, _)| !is_ignored(key));
        wanted.flat_map(|(_, crls)| crls).chain(&self.current_unbound)
    }

    /// Returns whether a configured CA has this key.
    pub(crate) fn has_key(&self, key: &KeyHash) -> bool {
        self.bound.contains_key(key)
    }

    /// Returns the current CRLs with which `download` is combined, including the downloaded CRLs.
    pub(crate) fn crls_beside(&self, download: &DownloadedCrl) -> Vec<Arc<Crl>> {
        let store = self.with_downloads();
        let store = store.as_deref().unwrap_or(self);
        let by_key = if download.crl.only_revokes { &store.of_points } else { &store.bound };
        by_key.get(&download.signer).cloned().unwrap_or_default()
    }

    /// Returns the current CRLs that `issuer`, a CA on a verified path, has signed.
    pub(crate) fn crls_of(&self, issuer: &Certificate) -> Vec<Arc<Crl>> {
        if let Some(crls) = self.bound.get(&issuer.key_hash) {
            return crls.clone();
        }
        let mut learned = self.learned.lock().unwrap_or_else(PoisonError::into_inner);
        if learned.len() >= LEARNED_MAX && !learned.contains_key(&issuer.key_hash) {
            learned.pop_first();
        }
        let find = || {
            let signed = self.unbound.iter().filter(|crl| crl.signer([issuer]).is_some());
            current(&signed.cloned().collect::<Vec<_>>(), IssuerHint::has_name_of)
        };
        learned.entry(issuer.key_hash).or_insert_with(find).clone()
    }

    /// Returns the configured certificates above `ca`, its issuer first.
    pub(crate) fn above<'a>(&'a self, ca: &'a Ca) -> Vec<&'a Certificate> {
        let (mut chain, mut seen) = (Vec::new(), BTreeSet::from([ca.certificate.key_hash]));
        let mut last = ca;
        while let Some(link) = last.link.as_ref().filter(|link| seen.insert(link.issuer)) {
            let issuers = self.cas.iter().filter(|it| it.certificate.key_hash == link.issuer);
            let Some(issuer) = issuers.min_by_key(|it| it.is_revoked) else { break };
            chain.push(&issuer.certificate);
            last = issuer;
        }
        chain
    }

    fn cas_of(&self, entry: usize) -> impl Iterator<Item = &Ca> {
        self.cas.iter().filter(move |ca| ca.entry == entry)
    }

    fn unbound_of(&self, entry: usize) -> impl Iterator<Item = &Arc<Crl>> {
        let own = self.entries.get(entry).map_or(&[][..], |it| it.crls.as_slice());
        self.current_unbound.iter().filter(|crl| own.iter().any(|it| it.digest == crl.digest))
    }

    fn bound_of(&self, entry: usize) -> impl Iterator<Item = &Vec<Arc<Crl>>> {
        self.cas_of(entry).filter_map(|ca| self.bound.get(&ca.certificate.key_hash))
    }

    /// Returns the issuer of a CRL of a `[[ca]]` section that announces delta CRLs, none of which is
    /// present.
    #[must_use]
    pub fn issuer_without_delta(&self, entry: usize) -> Option<&str> {
        self.bound_of(entry).flat_map(|it| without_delta(it)).next().map(|it| it.issuer.as_str())
    }

    /// Returns the issuers of the configured CRLs in force that announce delta CRLs, none of which
    /// is configured or downloaded.
    #[must_use]
    pub fn issuers_without_delta(&self) -> Vec<String> {
        let store = self.with_downloads();
        let in_force = store.as_deref().unwrap_or(self).bound.values();
        let configured = || self.entries.iter().flat_map(|it| &it.crls);
        let lacking = in_force.flat_map(|it| without_delta(it));
        let lacking = lacking.filter(|crl| configured().any(|it| it.digest == crl.digest));
        lacking.map(|crl| crl.issuer.clone()).collect()
    }

    /// Returns whether a current delta CRL of a `[[ca]]` section has expired at the Unix time `now`.
    #[must_use]
    pub fn has_expired_delta(&self, entry: usize, now: u64) -> bool {
        let mut deltas = self.bound_of(entry).flatten().filter(|crl| crl.is_delta());
        deltas.any(|crl| crl.next_update.is_some_and(|end| end < now))
    }

    /// Returns the earliest expiry among the certificates of a `[[ca]]` section for which
    /// [`expires_soon`] is true at the Unix time `now`.
    #[must_use]
    pub fn near_expiry(&self, entry: usize, now: u64) -> Option<u64> {
        let validities = self.cas_of(entry).map(|ca| ca.certificate.validity);
        validities.filter(|it| expires_soon(*it, now)).map(|(_, until)| until).min()
    }

    /// Returns the times, in seconds since 1970, at which the first certificate and the first
    /// current complete CRL of a `[[ca]]` section expire.
    #[must_use]
    pub fn expiry_times(&self, entry: usize) -> (u64, Option<u64>) {
        let certificates = self.cas_of(entry).map(|ca| ca.certificate.validity.1).min();
        let crls = self.bound_of(entry).flatten().chain(self.unbound_of(entry));
        let crls = crls.filter(|crl| crl.is_exhaustive());
        (certificates.unwrap_or(0), crls.filter_map(|crl| crl.next_update).min())
    }

    /// Returns the problems with the CRLs of a `[[ca]]` section of the configuration.
    #[must_use]
    pub fn problems(&self, entry: usize) -> BTreeSet<CrlProblem> {
        let unbound = self.unbound_of(entry).map(|crl| CrlProblem::Unbound(crl.issuer.clone()));
        let mut problems: BTreeSet<_> = unbound.collect();
        // An unbound CRL either explains a missing CRL, or shows that an intermediate CA issues the
        // peers' certificates.
        let expects_crl =
            problems.is_empty() && self.entries.get(entry).is_some_and(|it| it.requires_crl);
        for ca in self.cas_of(entry) {
            let key = ca.certificate.key_hash;
            let has_crl =
                self.bound.get(&key).is_some_and(|crls| crls.iter().any(|it| it.is_exhaustive()));
            // A CA above another one usually issues no certificates to peers.
            let is_parent = || self.cas.iter().flat_map(|it| &it.link).any(|it| it.issuer == key);
            let name = || text_of(&ca.certificate.subject);
            if ca.is_revoked {
                problems.insert(CrlProblem::Revoked(name()));
            } else if expects_crl && !has_crl && !is_parent() {
                problems.insert(CrlProblem::Missing(name()));
            }
        }
        for crls in self.bound_of(entry) {
            let deltas = crls.iter().filter(|crl| crl.is_delta());
            let orphans = deltas.filter(|delta| !has_base(crls, delta, IssuerHint::has_name_of));
            problems.extend(orphans.map(|delta| CrlProblem::NoBase(delta.issuer.clone())));
        }
        let error = self.entries.get(entry).and_then(|it| it.embedded_error);
        problems.extend(error.map(|error| CrlProblem::Unusable(error.to_string())));
        problems
    }
}

/// Returns those of the current `crls` of one CA key that announce a delta CRL which is missing.
fn without_delta(crls: &[Arc<Crl>]) -> impl Iterator<Item = &Arc<Crl>> {
    crls.iter().filter(move |crl| {
        matches!(crl.kind, Kind::Complete { delta_points: Some(_) })
            && crl.is_exhaustive()
            && !crls.iter().any(|it| it.is_delta() && it.scope == crl.scope)
    })
}

/// Returns, for each key of a re-keyed CA, the other keys that have the same subject in the same
/// `[[ca]]` section.
fn other_keys(entries: &[CaEntry]) -> BTreeMap<KeyHash, BTreeSet<KeyHash>> {
    let mut all: BTreeMap<KeyHash, BTreeSet<KeyHash>> = BTreeMap::new();
    for entry in entries {
        let cas =
            entry.certificates.iter().map(|it| (IssuerHint::new(&it.subject, None), it.key_hash));
        let cas: Vec<_> = cas.collect();
        for (name, key) in &cas {
            let others =
                cas.iter().filter(|(other, its_key)| other.has_name_of(name) && its_key != key);
            all.entry(*key).or_default().extend(others.map(|(_, key)| *key));
        }
    }
    all
}

/// Returns the issuer and serial number by which a CRL would list the configured CA `certificate`,
/// or `None` if it is self-signed.
fn link_of(certificate: &Certificate, all: &[&Certificate]) -> Option<Link> {
    let issuer = all.iter().copied().find(|issuer| certificate.is_issued_by(issuer));
    let is_root = issuer.is_some_and(|issuer| issuer.key_hash == certificate.key_hash);
    (!is_root).then(|| Link::new(certificate, issuer))
}
