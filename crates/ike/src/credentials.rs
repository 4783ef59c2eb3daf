//! Certificates on either side of a connection (RFC 7296 sections 2.15, 3.6 and 3.7, RFC 7427, RFC 4945).
//!
//! ```text
//!   IKE_SA_INIT   both announce the hashes they take in signatures; we name the authorities we trust
//!   IKE_AUTH      the peer:  IDi, CERT..., AUTH --> PeerProof --Authenticated::verify--> Authenticated
//!                 ours:      the credential for the name that is asked for --> IDr, CERT..., AUTH
//! ```
//!
//! Each side of a connection has its own way: we may show a certificate to peers that know a key, or the other way
//! round. Certificates are never fetched: Hash-and-URL (section 3.6) is neither announced nor taken, which departs
//! from that section, because whoever sends a URL would choose whom we ask.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use holdfast_crypto::SecretBytes;
use holdfast_eap::Offer;
use holdfast_packet::Nanos;
use holdfast_pki::{
    AuthData, CertificatePath, Credential, Hashes, METHOD_SHARED_KEY, Name, PkiError, Presented,
    Trust,
};

use crate::auth::{FAILED, SignedOctets, Stop};
use crate::codec::{Chain, Contents, Malformed, Notify, NotifyType, PayloadType};
use crate::config::{Connection, Identity, IkeConfig};
use crate::job::{Signature, Work};
use crate::{Ike, Refusal};

/// X.509 Certificate - Signature (section 3.6): the only encoding that is sent and taken.
pub(crate) const ENCODING_X509: u8 = 4;
/// Authorities that are named in IKE_SA_INIT, which cannot be fragmented. Clients take the list for a hint.
const AUTHORITIES_NAMED_MAX: usize = 20;

/// How we prove who we are to the peers of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LocalAuth {
    /// With the connection's pre-shared key.
    #[default]
    Psk,
    /// With one of [`IkeConfig::credentials`].
    Certificate,
}

/// How the peers of a connection prove who they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RemoteAuth {
    /// With the connection's pre-shared key.
    #[default]
    Psk,
    /// With a certificate of one of these authorities that bears their name.
    Certificate(Arc<Trust>),
    /// By EAP, with these methods; the connection's identity is the name they prove.
    Eap(Offer),
    /// By EAP-TLS, with a certificate of one of these authorities.
    EapTls(Arc<Trust>),
}

impl Identity {
    /// The name that a certificate must bear; `None` for what no certificate can prove.
    fn to_name(&self) -> Option<Name> {
        Some(match self {
            Self::Ipv4(address) => Name::Address((*address).into()),
            Self::Ipv6(address) => Name::Address((*address).into()),
            Self::Fqdn(name) => Name::Dns(name.clone()),
            Self::Email(name) => Name::Email(name.clone()),
            Self::Distinguished(name) => Name::Subject(name.clone()),
            Self::KeyId(_) | Self::Other(..) | Self::Pattern(_) => return None,
        })
    }

    fn is_borne_by(&self, credential: &Credential) -> bool {
        self.to_name().is_some_and(|name| credential.names().contains(&name))
    }
}

impl From<IpAddr> for Identity {
    fn from(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(address) => Self::Ipv4(address),
            IpAddr::V6(address) => Self::Ipv6(address),
        }
    }
}

impl From<&Name> for Identity {
    fn from(name: &Name) -> Self {
        match name {
            Name::Address(address) => Self::from(*address),
            Name::Dns(name) => Self::Fqdn(name.clone()),
            Name::Email(name) => Self::Email(name.clone()),
            Name::Subject(name) => Self::Distinguished(name.clone()),
        }
    }
}

/// What IKE_SA_INIT says of certificates; nothing where no connection has any.
#[derive(Clone, Debug, Default)]
pub(crate) struct Announcement {
    /// The hashes that we take in signatures.
    pub(crate) hashes: Hashes,
    /// The body of a Certificate Request payload.
    pub(crate) request: Option<Vec<u8>>,
}

impl Announcement {
    pub(crate) fn of(connections: &[Connection]) -> Self {
        let mut keys = BTreeSet::new();
        for connection in connections {
            if let RemoteAuth::Certificate(trust) = &connection.remote_auth {
                keys.extend(trust.key_hashes());
            }
        }
        let is_used = !keys.is_empty()
            || connections.iter().any(|it| it.local_auth == LocalAuth::Certificate);
        let named = keys.iter().take(AUTHORITIES_NAMED_MAX).flatten().copied();
        Self {
            hashes: if is_used { Hashes::OURS } else { Hashes::NONE },
            request: (!keys.is_empty()).then(|| [ENCODING_X509].into_iter().chain(named).collect()),
        }
    }
}

/// Says which hashes are taken in signatures, if any (RFC 7427 section 4).
pub(crate) fn announce(hashes: Hashes, chain: &mut Chain) {
    if hashes != Hashes::NONE {
        let data = hashes.emit();
        chain.notify(&Notify::new(NotifyType::SIGNATURE_HASH_ALGORITHMS, &data));
    }
}

impl Contents<'_> {
    /// The hashes that its sender takes in signatures.
    pub(crate) fn hashes(&self) -> Hashes {
        let notify = self.notify(NotifyType::SIGNATURE_HASH_ALGORITHMS);
        notify.map_or(Hashes::NONE, |notify| Hashes::parse(notify.data))
    }
}

/// What a peer presents to prove who it is.
#[derive(Debug)]
pub(crate) struct PeerProof<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) signed: SignedOctets<'a>,
    pub(crate) method: u8,
    pub(crate) data: &'a [u8],
    certificates: &'a [&'a [u8]],
    unix_s: u64,
    /// What became of it before the same authorities.
    pub(crate) verdicts: Vec<(Arc<Trust>, Result<CertificatePath, Refusal>)>,
}

impl<'a> PeerProof<'a> {
    /// What `contents` have of it at a moment; `None` without an AUTH payload.
    pub(crate) fn of(
        contents: &'a Contents<'_>,
        identity: &'a Identity,
        signed: SignedOctets<'a>,
        unix_s: u64,
    ) -> Result<Option<Self>, Malformed> {
        let auth = contents.auth()?;
        Ok(auth.map(|(method, data)| Self {
            identity,
            signed,
            method,
            data,
            certificates: &contents.certificates,
            unix_s,
            verdicts: Vec::new(),
        }))
    }

    /// Verifies the certificate against these CAs, the name and the signature, and returns the verified path.
    pub(crate) fn convinces(&mut self, trust: &Arc<Trust>) -> Result<CertificatePath, Refusal> {
        let known = self.verdicts.iter().find(|(known, _)| Arc::ptr_eq(known, trust));
        if let Some((_, verdict)) = known {
            return verdict.clone();
        }
        let verdict = self.authenticate(trust).map_err(Refusal::from);
        self.verdicts.push((Arc::clone(trust), verdict.clone()));
        verdict
    }

    /// Returns the job that must run first, if any, so that checking this proof for a connection needs no public-key
    /// work.
    pub(crate) fn missing_work(&self, connection: &Connection) -> Option<Work> {
        let RemoteAuth::Certificate(trust) = &connection.remote_auth else { return None };
        let is_known = self.verdicts.iter().any(|(known, _)| Arc::ptr_eq(known, trust));
        (self.method != METHOD_SHARED_KEY && !is_known).then(|| Work::Verify {
            trust: Arc::clone(trust),
            unix_s: self.unix_s,
            certificates: self.certificates.iter().map(|der| der.to_vec()).collect(),
            name: self.identity.to_name(),
            auth: AuthData { method: self.method, data: self.data.to_vec() },
            signed: self.signed.whole(),
        })
    }

    fn authenticate(&self, trust: &Trust) -> Result<CertificatePath, PkiError> {
        let name = self.identity.to_name().ok_or(PkiError::Identity)?;
        let presented = Presented {
            certificates: self.certificates,
            name: &name,
            method: self.method,
            data: self.data,
            octets: &self.signed.whole(),
        };
        trust.verify_peer(self.unix_s, &presented)
    }
}

impl From<PkiError> for Refusal {
    fn from(error: PkiError) -> Self {
        match error {
            PkiError::Missing => Self::CertificateMissing,
            PkiError::Untrusted => Self::CertificateUntrusted,
            PkiError::Expired => Self::CertificateExpired,
            PkiError::NotYetValid => Self::CertificateNotYetValid,
            PkiError::Revoked => Self::CertificateRevoked,
            PkiError::StaleCrl | PkiError::NotInCrl | PkiError::Crl => Self::RevocationUnknown,
            PkiError::Usage => Self::CertificateUsage,
            PkiError::Identity => Self::CertificateIdentity,
            PkiError::Method => Self::AuthenticationMethod,
            PkiError::Signature => Self::AuthenticationFailed,
            _ => Self::CertificateUnusable,
        }
    }
}

/// Who we are for one peer, and by what we prove it.
#[derive(Debug)]
pub(crate) struct OwnProof {
    pub(crate) identity: Identity,
    by: Means,
}

#[derive(Debug)]
enum Means {
    Key(SecretBytes),
    Certificate(Arc<Credential>, Hashes),
}

impl OwnProof {
    /// Appends the CERT payloads and AUTH of a responder. Asks for a job unless `made` is the signature that is needed.
    pub(crate) fn append(
        &self,
        signed: &SignedOctets<'_>,
        made: Option<&Signature>,
        chain: &mut Chain,
    ) -> Result<(), Stop> {
        let auth = self.auth(signed, made).map_err(Stop::Needs)?;
        self.append_certificates(chain);
        push_auth(&auth.ok_or((FAILED, Refusal::NoCredential))?, chain);
        Ok(())
    }

    /// Returns the data of AUTH, or `None` if signing failed. Asks for a job unless `made` is the signature that is needed.
    pub(crate) fn auth(
        &self,
        signed: &SignedOctets<'_>,
        made: Option<&Signature>,
    ) -> Result<Option<AuthData>, Box<Work>> {
        match &self.by {
            Means::Key(psk) => {
                let data = signed.mac(psk).as_bytes().to_vec();
                Ok(Some(AuthData { method: METHOD_SHARED_KEY, data }))
            }
            Means::Certificate(credential, hashes) => {
                let (credential, hashes, signed) =
                    (Arc::clone(credential), *hashes, signed.whole());
                match made.filter(|it| it.credential == credential && it.signed == signed) {
                    Some(made) => Ok(made.auth.clone()),
                    None => Err(Box::new(Work::Sign { credential, hashes, signed })),
                }
            }
        }
    }

    /// Appends CERT payloads, our own certificate first; none where a key proves us.
    pub(crate) fn append_certificates(&self, chain: &mut Chain) {
        if let Means::Certificate(credential, _) = &self.by {
            for certificate in credential.chain() {
                let body = [&[ENCODING_X509], certificate.as_slice()].concat();
                chain.push(PayloadType::CERT, body);
            }
        }
    }
}

pub(crate) fn push_auth(auth: &AuthData, chain: &mut Chain) {
    chain.push(PayloadType::AUTH, [&[auth.method, 0, 0, 0], auth.data.as_slice()].concat());
}

impl Ike {
    /// Takes these certificates of ours from now on; SAs there are stay as they are.
    pub fn set_credentials(&mut self, credentials: Vec<Arc<Credential>>) {
        self.config.credentials = credentials;
    }

    /// Tells the time, in seconds since 1970: without it, and on a machine with a wrong clock, no certificate is valid.
    pub const fn set_clock(&mut self, now: Nanos, unix_s: u64) {
        self.clock = (now, unix_s);
    }

    /// Whether none of our certificates serves for a connection that is to show one, with what its peer says of hashes.
    pub(crate) fn lacks_credential(
        &self,
        now: Nanos,
        connection: &str,
        contents: &Contents<'_>,
    ) -> bool {
        let at = (contents.hashes(), self.unix_s(now));
        let known = self.config.connections.iter().find(|known| known.name == connection);
        known.is_some_and(|known| self.config.own_proof(known, (None, None), at).is_none())
    }

    /// Seconds since 1970, by [`set_clock`](Self::set_clock).
    #[must_use]
    pub fn unix_s(&self, now: Nanos) -> u64 {
        let (at, unix_s) = self.clock;
        unix_s.saturating_add(now.ms_since(at) / 1_000)
    }
}

impl IkeConfig {
    /// Who we are for a peer of a connection that may ask for somebody, in the body of an IDr payload, and that takes
    /// these hashes; `reached` is the common address it has connected to, if that is not the first. `None` when no
    /// certificate of ours serves.
    pub(crate) fn own_proof(
        &self,
        connection: &Connection,
        (asked, reached): (Option<&[u8]>, Option<IpAddr>),
        (hashes, unix_s): (Hashes, u64),
    ) -> Option<OwnProof> {
        if connection.local_auth == LocalAuth::Psk {
            let identity = self.identity_for(asked, reached).clone();
            return Some(OwnProof { identity, by: Means::Key(connection.psk.clone()) });
        }
        let asked = asked.and_then(|body| Identity::parse(body).ok());
        let usual = std::iter::once(&self.local_identity).chain(&self.other_identities);
        let reached = reached.map(Identity::from);
        let known: Vec<&Identity> = asked.iter().chain(&reached).chain(usual).collect();
        // The first of the best: for whom is asked for, in time, and with RSA for peers of the old kind, some of which
        // know nothing else.
        let rank = |credential: &&Arc<Credential>| {
            let name = known.iter().position(|name| name.is_borne_by(credential));
            let is_asked_for = asked.as_ref().is_some_and(|asked| asked.is_borne_by(credential));
            let (since, until) = credential.validity();
            (
                !is_asked_for,
                !(since..=until).contains(&unix_s),
                hashes == Hashes::NONE && !credential.is_rsa(),
                name.unwrap_or(known.len()),
            )
        };
        let usable = self.credentials.iter().filter(|credential| credential.can_sign_for(hashes));
        let credential = usable.min_by_key(rank)?;
        let identity = known.into_iter().find(|name| name.is_borne_by(credential)).cloned();
        let identity = identity.or_else(|| credential.names().first().map(Identity::from))?;
        Some(OwnProof { identity, by: Means::Certificate(Arc::clone(credential), hashes) })
    }
}

impl Connection {
    /// Whether its peers prove themselves with its pre-shared key.
    pub(crate) const fn is_keyed(&self) -> bool {
        matches!(self.remote_auth, RemoteAuth::Psk)
    }

    /// Whether a peer that is let in by one may be by the other, if both take its name: it has one key or certificate.
    pub(crate) fn shares_proof_with(&self, other: &Self) -> bool {
        match (&self.remote_auth, &other.remote_auth) {
            (RemoteAuth::Psk, RemoteAuth::Psk) => {
                self.keys().any(|(own, _)| other.keys().any(|(theirs, _)| own == theirs))
            }
            (RemoteAuth::Certificate(own), RemoteAuth::Certificate(theirs))
            | (RemoteAuth::EapTls(own), RemoteAuth::EapTls(theirs)) => {
                let theirs = theirs.key_hashes();
                own.key_hashes().iter().any(|key| theirs.contains(key))
            }
            _ => false,
        }
    }
}
