//! The record of a verified certificate path, which is stored with an IKE SA.
//!
//! ```text
//!   record = version 1 | count | count x link | subject in DER, if any
//!          | version 2 | count | count x link | holder | subject in DER, if any
//!   link   = issuer key 16 | issuer name 8 | issuer key ID 8 | length | serial
//! ```

use crate::certificate::Certificate;
use crate::{DistinguishedName, Holder};
use openssl::sha::sha256;

const VERSION: u8 = 1;
/// The serialization format version of a verified certificate path that also stores the peer's
/// names and the path's expiry (the [`Holder`]).
const VERSION_2: u8 = 2;
/// The maximum number of certificates in a stored certificate path: as many as a peer may send,
/// plus the same number of configured CAs above them.
pub(crate) const LINKS_MAX: usize = 16;
/// The maximum size of a stored certificate serial number in bytes. RFC 5280 allows 20 bytes. A
/// number that exceeds this limit is stored as its hash.
const SERIAL_LEN_MAX: usize = 32;
/// The maximum size of a stored certificate subject, in bytes of DER.
const SUBJECT_LEN_MAX: usize = 2_048;

/// The truncated SHA-256 of a SubjectPublicKeyInfo.
pub type KeyHash = [u8; 16];

/// Returns the first `N` bytes of the SHA-256 of `bytes`.
pub(crate) fn short_hash<const N: usize>(bytes: &[u8]) -> [u8; N] {
    sha256(bytes).first_chunk().copied().unwrap_or([0; N])
}

/// Returns the form in which serial numbers are compared. Some CAs pad them differently in
/// certificates and in CRLs.
pub(crate) fn serial_of(integer: &[u8]) -> Vec<u8> {
    let digits: Vec<u8> = integer.iter().copied().skip_while(|byte| *byte == 0).collect();
    if digits.len() > SERIAL_LEN_MAX { sha256(&digits).to_vec() } else { digits }
}

/// The name and key identifier by which a certificate or a CRL refers to its issuer. They are
/// compared only where the issuer's key is not configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IssuerHint {
    name: [u8; 8],
    /// The hash of the issuer's key identifier, or all zeros if there is no key identifier.
    key_id: [u8; 8],
}

impl IssuerHint {
    pub(crate) fn new(name: &[u8], key_id: Option<&[u8]>) -> Self {
        let name = DistinguishedName::from_der(name).map(|name| name.folded());
        Self {
            name: short_hash(&name.unwrap_or_default()),
            key_id: key_id.map_or([0; 8], short_hash),
        }
    }

    /// Returns whether two issuer references mean the same CA: by key identifier if both have one,
    /// and otherwise by name.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        match self.key_id == [0; 8] || other.key_id == [0; 8] {
            true => self.has_name_of(other),
            false => self.key_id == other.key_id,
        }
    }

    /// Returns whether two issuer references both have a key identifier, and the identifiers are
    /// equal.
    pub(crate) fn has_key_id_of(&self, other: &Self) -> bool {
        self.key_id != [0; 8] && self.key_id == other.key_id
    }

    pub(crate) fn has_name_of(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

/// One certificate of a verified path, identified by its issuer and serial number as in a CRL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) issuer: KeyHash,
    pub(crate) hint: IssuerHint,
    pub(crate) serial: Vec<u8>,
}

impl Link {
    /// Creates one link of a stored certificate path from the issuer and serial number of
    /// `certificate`. The `issuer` certificate may be unknown.
    pub(crate) fn new(certificate: &Certificate, issuer: Option<&Certificate>) -> Self {
        let key_id = issuer.and_then(|issuer| issuer.key_id.as_deref());
        let key_id = key_id.or(certificate.issuer_key_id.as_deref());
        Self {
            issuer: issuer.map_or([0; 16], |issuer| issuer.key_hash),
            hint: IssuerHint::new(&certificate.issuer, key_id),
            serial: certificate.serial.clone(),
        }
    }
}

/// A compact record of a verified certificate path. It lets
/// [`Trust::still_trusts`](crate::Trust::still_trusts) recheck the peer later, without the
/// certificates, public-key operations or a clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificatePath {
    /// The certificates of the path, the peer's own certificate first. There are between 1 and
    /// [`LINKS_MAX`].
    pub(crate) links: Vec<Link>,
    subject: Option<DistinguishedName>,
    holder: Option<Holder>,
}

impl CertificatePath {
    pub(crate) fn new(links: impl Iterator<Item = Link>, holder: Holder) -> Self {
        Self { links: links.take(LINKS_MAX).collect(), subject: None, holder: Some(holder) }
    }

    /// Creates the path of an unknown certificate that `ca` has issued. `issuer_of` finds the CAs
    /// above it.
    pub(crate) fn below<'a>(
        ca: &'a Certificate,
        issuer_of: impl Fn(&Certificate) -> Option<&'a Certificate>,
    ) -> Self {
        let hint = IssuerHint::new(&ca.subject, ca.key_id.as_deref());
        let mut links = vec![Link { issuer: ca.key_hash, hint, serial: Vec::new() }];

        let mut lower = ca;
        while let Some(upper) = issuer_of(lower).filter(|_| links.len() < LINKS_MAX) {
            links.push(Link::new(lower, Some(upper)));
            lower = upper;
        }
        Self { links, subject: None, holder: None }
    }

    /// Returns the keys of the CAs above the peer's certificate.
    pub fn issuers(&self) -> impl Iterator<Item = &KeyHash> {
        self.links.iter().map(|link| &link.issuer)
    }

    /// Returns the names in the peer's certificate and the expiry of the certificate path, or
    /// `None` if the path was stored in format version 1, which lacks them.
    #[must_use]
    pub const fn holder(&self) -> Option<&Holder> {
        self.holder.as_ref()
    }

    /// Records that an EAP-TLS user is known by this certificate subject. Returns `None` if the
    /// subject is too long to be stored.
    pub(crate) fn with_subject(self, subject: DistinguishedName) -> Option<Self> {
        (subject.der().len() <= SUBJECT_LEN_MAX).then_some(Self { subject: Some(subject), ..self })
    }

    /// Returns the certificate's subject if it serves as the EAP-TLS user's name. With `None`, the
    /// user name must be treated as plain text, even if it looks like a distinguished name.
    #[must_use]
    pub const fn subject(&self) -> Option<&DistinguishedName> {
        self.subject.as_ref()
    }

    /// Serializes the verified certificate path. It takes at most 53 bytes for each typical
    /// certificate below the root, plus the peer's names, expiry and subject if they are recorded.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let version = if self.holder.is_some() { VERSION_2 } else { VERSION };
        let mut bytes = vec![version, self.links.len() as u8];
        for Link { issuer, hint, serial } in &self.links {
            bytes.extend(issuer.iter().chain(&hint.name).chain(&hint.key_id));
            bytes.push(serial.len() as u8);
            bytes.extend(serial);
        }
        if let Some(holder) = &self.holder {
            holder.write(&mut bytes);
        }
        bytes.extend(self.subject.iter().flat_map(DistinguishedName::der));
        bytes
    }

    /// Parses a certificate path that was serialized by [`Self::to_bytes`]. Returns `None` for
    /// anything else.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (&[version, count], mut rest) = bytes.split_first_chunk()?;
        if !matches!(version, VERSION | VERSION_2) || !(1..=LINKS_MAX).contains(&usize::from(count))
        {
            return None;
        }
        let mut links = Vec::new();
        for _ in 0..count {
            let (issuer, name, key_id) = (take(&mut rest)?, take(&mut rest)?, take(&mut rest)?);
            let [len] = take(&mut rest)?;
            let serial = rest.split_off(..usize::from(len))?.to_vec();
            if serial.len() > SERIAL_LEN_MAX {
                return None;
            }
            links.push(Link { issuer, hint: IssuerHint { name, key_id }, serial });
        }
        let holder = if version == VERSION_2 { Some(Holder::read(&mut rest)?) } else { None };
        let path = Self { links, subject: None, holder };
        match rest {
            [] => Some(path),
            subject => path.with_subject(DistinguishedName::from_der(subject)?),
        }
    }
}

pub(crate) fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    bytes.split_off(..N)?.try_into().ok()
}
