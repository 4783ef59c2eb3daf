//! All configured CAs and their CRLs, which the [`Trust`](crate::Trust) of every connection shares.
//!
//! Contract: a CRL belongs to the CA whose key signed it, in whichever entry either is configured. Parsing and signature
//! checks happen once, when the store is built. A CRL that no configured CA signed is *unbound*: it may be that of an
//! intermediate CA which only peers send, so its signature is checked once for each such CA that a verified path contains.

use crate::PkiError;
use crate::certificate::Certificate;
use crate::crl::Crl;
use crate::distinguished::text_of;
use crate::record::{IssuerHint, KeyHash, LINKS_MAX, Link};
use crate::trust::read_certificates;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// The number of unconfigured intermediate CAs whose CRLs are remembered.
const LEARNED_MAX: usize = 256;

/// The CA certificates and CRLs of one `[[authority]]`.
#[derive(Debug)]
pub struct CaEntry {
    pub(crate) certificates: Vec<Certificate>,
    pub(crate) crls: Vec<Arc<Crl>>,
    /// Whether a peer is refused if no CRL covers its certificate.
    pub(crate) requires_crl: bool,
}

impl CaEntry {
    /// Parses CA certificates and CRLs, each text in PEM or DER. If there is a CRL, every CA that issues peers'
    /// certificates needs one, unless `allow_missing_crl` is set.
    ///
    /// # Errors
    /// Says which kind of thing cannot be used.
    pub fn new(
        certificates: &[&[u8]],
        crls: &[&[u8]],
        allow_missing_crl: bool,
    ) -> Result<Self, PkiError> {
        let certificates = certificates.iter().map(|text| read_certificates(text));
        let certificates = certificates.collect::<Result<Vec<_>, _>>()?.concat();
        if certificates.is_empty() {
            return Err(PkiError::Missing);
        }
        if certificates.iter().any(|it| !it.is_authority || !it.may_issue) {
            return Err(PkiError::NoAuthority);
        }
        let crls = crls.iter().map(|text| Crl::read_all(text));
        let crls = crls.collect::<Result<Vec<_>, _>>()?.concat();
        Ok(Self { certificates, requires_crl: !crls.is_empty() && !allow_missing_crl, crls })
    }
}

/// A problem with the revocation of a configured CA's certificates. Each variant holds the CA's name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CrlProblem {
    /// No configured CA has signed a CRL with this issuer.
    Unbound(String),
    /// The CA needs a CRL and has none, so its peers are refused.
    Missing(String),
    /// The CA, or one above it, has been revoked, so its peers are refused.
    Revoked(String),
}

impl fmt::Display for CrlProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unbound(ca) => write!(
                f,
                "the revocation list (CRL) of \"{ca}\" is not signed by any configured CA"
            ),
            Self::Missing(ca) => {
                write!(f, "the CA \"{ca}\" has no revocation list (CRL), so its peers are refused")
            }
            Self::Revoked(ca) => write!(f, "the CA \"{ca}\" is revoked, so its peers are refused"),
        }
    }
}

impl CrlProblem {
    /// Returns what the operator can do about it.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::Unbound(_) => {
                "put the CRL of this [[authority]] into crl_file, or, if the CRL is that of an intermediate CA, add \
                 that CA's certificate to certificate_file"
            }
            Self::Missing(_) => {
                "add its CRL to crl_file, or set allow_missing_crl = true in the [[authority]]"
            }
            Self::Revoked(_) => "replace or remove its certificate in the [[authority]]",
        }
    }
}

/// One configured CA certificate.
#[derive(Debug)]
pub(crate) struct Ca {
    pub(crate) certificate: Certificate,
    /// The index of its entry.
    pub(crate) entry: usize,
    /// Its place in a CRL; `None` for a root.
    pub(crate) link: Option<Link>,
    /// Whether a CRL lists it, or a configured CA above it.
    pub(crate) is_revoked: bool,
}

/// All configured CAs and their CRLs.
#[derive(Debug, Default)]
pub struct CaStore {
    pub(crate) entries: Vec<CaEntry>,
    pub(crate) cas: Vec<Ca>,
    /// The current CRLs of each configured key. Every configured key has an item.
    bound: BTreeMap<KeyHash, Vec<Arc<Crl>>>,
    unbound: Vec<Arc<Crl>>,
    /// The unbound CRLs that no other with the same issuer supersedes.
    current_unbound: Vec<Arc<Crl>>,
    /// The current CRLs of the intermediate CAs that peers have sent. It is only a cache and decides nothing.
    learned: Mutex<BTreeMap<KeyHash, Vec<Arc<Crl>>>>,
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
        for crl in entries.iter().flat_map(|it| &it.crls).filter(|it| seen.insert(&it.digest)) {
            // The name only saves work: some tools reorder or drop attributes when they write a CRL.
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
        let current_unbound = current(&unbound, IssuerHint::agrees_with);
        let learned = Mutex::default();
        let mut store = Self { entries, cas, bound, unbound, current_unbound, learned };
        store.mark_revoked();
        store
    }

    /// Marks the CAs that are listed, and then, level by level, those whose issuer has only revoked certificates.
    fn mark_revoked(&mut self) {
        for _ in 0..LINKS_MAX {
            let good = self.cas.iter().filter(|ca| !ca.is_revoked);
            let good: BTreeSet<_> = good.map(|ca| ca.certificate.key_hash).collect();
            let is_revoked = |link: &Link| {
                self.lists(link)
                    || (self.bound.contains_key(&link.issuer) && !good.contains(&link.issuer))
            };
            let marks = self.cas.iter().map(|ca| ca.link.as_ref().is_some_and(is_revoked));
            let marks: Vec<bool> = marks.collect();
            self.cas.iter_mut().zip(marks).for_each(|(ca, mark)| ca.is_revoked = mark);
        }
    }

    /// Returns whether a CRL lists this certificate. The result depends on the configuration alone, so that all members
    /// agree: an unbound CRL counts for an unconfigured issuer that it names.
    pub(crate) fn lists(&self, link: &Link) -> bool {
        let lists = |crl: &Arc<Crl>| crl.lists(&link.serial);
        match self.bound.get(&link.issuer) {
            Some(crls) => crls.iter().any(lists),
            None => {
                self.current_unbound.iter().filter(|it| it.hint.agrees_with(&link.hint)).any(lists)
            }
        }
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

    /// Returns the times, in seconds since 1970, at which the first certificate and the first current CRL of an entry expire.
    #[must_use]
    pub fn ends(&self, entry: usize) -> (u64, Option<u64>) {
        let certificates = self.cas_of(entry).map(|ca| ca.certificate.validity.1).min();
        let bound = self.cas_of(entry).filter_map(|ca| self.bound.get(&ca.certificate.key_hash));
        let crls = bound.flatten().chain(self.unbound_of(entry));
        (certificates.unwrap_or(0), crls.filter_map(|crl| crl.next_update).min())
    }

    /// Returns the problems with the CRLs of an entry.
    #[must_use]
    pub fn problems(&self, entry: usize) -> BTreeSet<CrlProblem> {
        let unbound = self.unbound_of(entry).map(|crl| CrlProblem::Unbound(crl.issuer.clone()));
        let mut problems: BTreeSet<_> = unbound.collect();
        // An unbound CRL is the cause of a missing one, or it shows that an intermediate CA issues.
        let expects_crl =
            problems.is_empty() && self.entries.get(entry).is_some_and(|it| it.requires_crl);
        for ca in self.cas_of(entry) {
            let key = ca.certificate.key_hash;
            let has_crl = self.bound.get(&key).is_some_and(|crls| !crls.is_empty());
            // A CA above another one usually issues no certificates to peers.
            let is_parent = || self.cas.iter().flat_map(|it| &it.link).any(|it| it.issuer == key);
            let name = || text_of(&ca.certificate.subject);
            if ca.is_revoked {
                problems.insert(CrlProblem::Revoked(name()));
            } else if expects_crl && !has_crl && !is_parent() {
                problems.insert(CrlProblem::Missing(name()));
            }
        }
        problems
    }
}

/// Returns how a CRL would list the configured CA `certificate`, or `None` if it is self-signed.
fn link_of(certificate: &Certificate, all: &[&Certificate]) -> Option<Link> {
    let issuer = all.iter().copied().find(|issuer| certificate.is_issued_by(issuer));
    let is_root = issuer.is_some_and(|issuer| issuer.key_hash == certificate.key_hash);
    (!is_root).then(|| Link::new(certificate, issuer))
}

/// Returns the CRLs that no other one of the same issuer supersedes.
fn current(crls: &[Arc<Crl>], is_same: fn(&IssuerHint, &IssuerHint) -> bool) -> Vec<Arc<Crl>> {
    let is_old =
        |old: &Crl| crls.iter().any(|new| is_same(&new.hint, &old.hint) && new.supersedes(old));
    crls.iter().filter(|crl| !is_old(crl)).cloned().collect()
}
