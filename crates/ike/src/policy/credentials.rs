//! Certificate authentication of the gateway and of peers (RFC 7296 sections 2.15, 3.6 and 3.7, RFC
//! 7427, RFC 4945).
//!
//! ```text
//!   IKE_SA_INIT   both sides announce their signature hash algorithms; we list our trusted CAs
//!   IKE_AUTH      peer:     IDi, CERT..., AUTH -> PeerProof -Authenticated::verify-> Authenticated
//!                 gateway:  the certificate for the requested identity -> IDr, CERT..., AUTH
//! ```
//!
//! Each side of a connection has its own method: the gateway may present a certificate to peers
//! that use a pre-shared key, or vice versa. Certificates are never fetched. Hash-and-URL is
//! neither announced nor accepted, which deviates from section 3.6, because the sender of a URL
//! could choose which hosts the gateway contacts.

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

use crate::Refusal;
use crate::codec::{Chain, ENCODING_X509, Malformed, Notify, NotifyType, PayloadType, Payloads};
use crate::context::Settings;
use crate::exchanges::auth::{FAILED, SignedOctets, Stop};
use crate::overload::job::{Checked, Signature, Work};
use crate::policy::config::{Connection, Identity, IkeConfig};

/// The maximum number of CAs listed in IKE_SA_INIT, which cannot be fragmented. Clients treat the
/// list as a hint.
const CERTREQ_CAS_MAX: usize = 20;

/// The method by which the gateway authenticates itself to the peers of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LocalAuth {
    /// The gateway authenticates with the connection's pre-shared key.
    #[default]
    Psk,
    /// The gateway authenticates with a certificate from [`IkeConfig::credentials`].
    Certificate,
}

/// The method by which the peers of a connection authenticate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RemoteAuth {
    /// Peers authenticate with the connection's pre-shared key.
    #[default]
    Psk,
    /// Peers authenticate with a certificate that one of these CAs issued and that contains the
    /// peer's identity.
    Certificate(Arc<Trust>),
    /// Peers authenticate with these EAP methods. The connection's identity is matched against the
    /// name that EAP authenticates.
    Eap(Offer),
    /// Peers authenticate by EAP-TLS with a certificate that one of these CAs issued.
    EapTls(Arc<Trust>),
}

impl Identity {
    /// Returns the name that a certificate must contain, or `None` for identities that no
    /// certificate can prove.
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

    fn is_in_certificate(&self, credential: &Credential) -> bool {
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

/// The trusted CAs and signature hash algorithms that the gateway announces in IKE_SA_INIT. Empty
/// if no connection uses certificates.
#[derive(Clone, Debug, Default)]
pub(crate) struct Announcement {
    /// The hash algorithms that the gateway accepts in peers' IKE signatures.
    pub(crate) hashes: Hashes,
    /// The body of a Certificate Request payload.
    pub(crate) request: Option<Vec<u8>>,
    /// Whether any connection has a post-quantum pre-shared key.
    pub(crate) has_ppk: bool,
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
        let named = keys.iter().take(CERTREQ_CAS_MAX).flatten().copied();
        Self {
            has_ppk: connections.iter().any(|it| it.ppk.is_some()),
            hashes: if is_used { Hashes::OURS } else { Hashes::NONE },
            request: (!keys.is_empty()).then(|| [ENCODING_X509].into_iter().chain(named).collect()),
        }
    }
}

/// Appends the notification that lists the accepted signature hash algorithms, if there are any
/// (RFC 7427 section 4).
pub(crate) fn announce(hashes: Hashes, chain: &mut Chain) {
    if hashes != Hashes::NONE {
        let data = hashes.emit();
        chain.notify(&Notify::new(NotifyType::SIGNATURE_HASH_ALGORITHMS, &data));
    }
}

impl Payloads<'_> {
    /// Returns the hash algorithms that the sender accepts in signatures.
    pub(crate) fn hashes(&self) -> Hashes {
        let notify = self.notify(NotifyType::SIGNATURE_HASH_ALGORITHMS);
        notify.map_or(Hashes::NONE, |notify| Hashes::parse(notify.data))
    }
}

/// The identity, certificates and AUTH data that a peer presents.
#[derive(Debug)]
pub(crate) struct PeerProof<'a> {
    pub(crate) identity: &'a Identity,
    pub(crate) signed: SignedOctets<'a>,
    pub(crate) method: u8,
    pub(crate) data: &'a [u8],
    certificates: &'a [&'a [u8]],
    unix_s: u64,
    /// The cached results of verifying the peer's certificate, one for each set of trusted CAs.
    pub(crate) verdicts: Vec<Checked>,
}

impl<'a> PeerProof<'a> {
    /// Extracts the peer's certificates and AUTH data from an IKE_AUTH message, to be verified at
    /// the time `unix_s`. Returns `None` if there is no AUTH payload.
    pub(crate) fn of(
        contents: &'a Payloads<'_>,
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

    /// Verifies the peer's certificate against the CAs in `trust`, and checks the peer's name and
    /// signature. Returns the verified certificate path.
    pub(crate) fn verify_certificate(
        &self,
        trust: &Arc<Trust>,
    ) -> Result<CertificatePath, Refusal> {
        self.checked(trust).map_or_else(|| Ok(self.authenticate(trust)?), |it| it.verdict.clone())
    }

    fn checked(&self, trust: &Arc<Trust>) -> Option<&Checked> {
        self.verdicts.iter().find(|it| Arc::ptr_eq(&it.trust, trust) && it.p == *self.signed.p)
    }

    /// Returns the job that verifies the peer's certificate and signature against the CAs of
    /// `connection`. Returns `None` if no certificate is involved or the result is already cached.
    pub(crate) fn missing_work(&self, connection: &Connection) -> Option<Work> {
        let RemoteAuth::Certificate(trust) = &connection.remote_auth else { return None };
        let is_known = self.checked(trust).is_some();
        (self.method != METHOD_SHARED_KEY && !is_known).then(|| Work::Verify {
            trust: Arc::clone(trust),
            unix_s: self.unix_s,
            certificates: self.certificates.iter().map(|der| der.to_vec()).collect(),
            name: self.identity.to_name(),
            auth: AuthData { method: self.method, data: self.data.to_vec() },
            signed: self.signed.whole(),
            p: self.signed.p.clone(),
        })
    }

    fn authenticate(&self, trust: &Trust) -> Result<CertificatePath, PkiError> {
        let name = self.identity.to_name().ok_or(PkiError::Identity)?;
        let presented = Presented {
            certificates: self.certificates,
            name: &name,
            method: self.method,
            data: self.data,
            signed_bytes: &self.signed.whole(),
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

/// The identity that the gateway presents to one peer, and the key or certificate that proves it.
#[derive(Debug)]
pub(crate) struct OwnProof {
    pub(crate) identity: Identity,
    by: AuthMethod,
}

#[derive(Debug)]
enum AuthMethod {
    Key(SecretBytes),
    Certificate(Arc<Credential>, Hashes),
}

impl OwnProof {
    /// Appends the gateway's CERT and AUTH payloads to its IKE_AUTH response. If AUTH needs a
    /// signature and none of the cached signatures `made` fits, returns the job that
    /// computes it as the error.
    pub(crate) fn append(
        &self,
        signed: &SignedOctets<'_>,
        made: &[Signature],
        chain: &mut Chain,
    ) -> Result<(), Stop> {
        let auth = self.auth(signed, made).map_err(Stop::Needs)?;
        self.append_certificates(chain);
        push_auth(&auth.ok_or((FAILED, Refusal::NoCredential))?, chain);
        Ok(())
    }

    /// Returns the data of the gateway's AUTH payload, or `None` if signing failed. If AUTH needs a
    /// signature and none of the cached signatures `made` fits, returns the job that
    /// computes it as the error.
    pub(crate) fn auth(
        &self,
        signed: &SignedOctets<'_>,
        made: &[Signature],
    ) -> Result<Option<AuthData>, Box<Work>> {
        match &self.by {
            AuthMethod::Key(psk) => {
                let data = signed.mac(psk).as_bytes().to_vec();
                Ok(Some(AuthData { method: METHOD_SHARED_KEY, data }))
            }
            AuthMethod::Certificate(credential, hashes) => {
                let (credential, hashes, signed) =
                    (Arc::clone(credential), *hashes, signed.whole());
                match made.iter().find(|it| it.credential == credential && it.signed == signed) {
                    Some(made) => Ok(made.auth.clone()),
                    None => Err(Box::new(Work::Sign { credential, hashes, signed })),
                }
            }
        }
    }

    /// Appends the CERT payloads, starting with our own certificate. Appends nothing for a
    /// pre-shared key.
    pub(crate) fn append_certificates(&self, chain: &mut Chain) {
        if let AuthMethod::Certificate(credential, _) = &self.by {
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

impl Settings {
    /// Returns whether a connection needs a gateway certificate and none is usable with the hash
    /// algorithms that the peer announced.
    pub(crate) fn lacks_credential(
        &self,
        now: Nanos,
        connection: &str,
        contents: &Payloads<'_>,
    ) -> bool {
        let known = self.connection(connection);
        known.is_some_and(|known| {
            self.config.own_proof(known, None, None, contents.hashes(), self.unix_s(now)).is_none()
        })
    }
}

impl IkeConfig {
    /// Chooses the identity and the credential to present to a peer. Returns `None` if no
    /// certificate is usable.
    ///
    /// `asked` is the body of the peer's IDr payload, and `hashes` are the signature hash
    /// algorithms that the peer accepts. `reached` is the common address that the peer connected
    /// to, unless that is the primary one.
    pub(crate) fn own_proof(
        &self,
        connection: &Connection,
        asked: Option<&[u8]>,
        reached: Option<IpAddr>,
        hashes: Hashes,
        unix_s: u64,
    ) -> Option<OwnProof> {
        let own = connection.local_identity.clone();
        if connection.local_auth == LocalAuth::Psk {
            let identity = own.unwrap_or_else(|| self.identity_for(asked, reached).clone());
            return Some(OwnProof { identity, by: AuthMethod::Key(connection.psk.clone()) });
        }
        let asked = own.or_else(|| Identity::parse(asked?).ok());
        let usual = std::iter::once(&self.local_identity).chain(&self.other_identities);
        let reached = reached.map(Identity::from);
        let known: Vec<&Identity> = asked.iter().chain(&reached).chain(usual).collect();
        // Prefer a certificate for the requested identity, then one that is currently valid, then
        // RSA for legacy peers, some of which support nothing else. Next come a certificate for
        // `reached`, the order of `local_id`, and RSA for remote access. The first certificate wins
        // a tie.
        let rank = |credential: &&Arc<Credential>| {
            let name = known.iter().position(|name| name.is_in_certificate(credential));
            let is_asked_for =
                asked.as_ref().is_some_and(|asked| asked.is_in_certificate(credential));
            let (since, until) = credential.validity();
            (
                !is_asked_for,
                !(since..=until).contains(&unix_s),
                hashes == Hashes::NONE && !credential.is_rsa(),
                name.unwrap_or(known.len()),
                // Android announces RFC 7427 but verifies only RSA, and Apple profiles expect RSA.
                connection.is_for_devices() && !credential.is_rsa(),
            )
        };
        let usable = self.credentials.iter().filter(|credential| credential.can_sign_for(hashes));
        let credential = usable.min_by_key(rank)?;
        let identity = known.into_iter().find(|name| name.is_in_certificate(credential)).cloned();
        let identity = identity.or_else(|| credential.names().first().map(Identity::from))?;
        Some(OwnProof { identity, by: AuthMethod::Certificate(Arc::clone(credential), hashes) })
    }
}

impl Connection {
    /// Returns whether phones and laptops may use the connection. They log in with EAP, or at least
    /// ask for an address.
    #[must_use]
    pub fn is_for_devices(&self) -> bool {
        self.pool.is_some()
            || matches!(self.remote_auth, RemoteAuth::Eap(_) | RemoteAuth::EapTls(_))
    }

    /// Returns whether peers authenticate with the connection's pre-shared key.
    #[must_use]
    pub fn peer_uses_psk(&self) -> bool {
        matches!(self.remote_auth, RemoteAuth::Psk)
    }

    /// Returns whether one key or certificate can authenticate a peer on both connections, provided
    /// that both accept its identity.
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
