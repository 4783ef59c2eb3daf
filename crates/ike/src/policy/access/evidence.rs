//! The evidence of a peer's authentication. It is recorded with the IKE SA, so that any member can
//! later check the SA against the configuration.

use std::net::IpAddr;
use std::sync::Arc;

use holdfast_crypto::{PrfAlgorithm, SecretBytes};
use holdfast_pki::{CertificatePath, Holder, METHOD_SHARED_KEY};
use subtle::ConstantTimeEq;

use super::admission::Proven;
use crate::Refusal;
use crate::codec::Malformed;
use crate::persist::record::{Read, RecordReader, RecordWriter};
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::{PeerProof, RemoteAuth};

/// Proof that a peer has authenticated. An established IKE SA cannot be made without one. It comes
/// from a verified AUTH payload, from the end of an EAP login, from the IKE SA that is being
/// rekeyed, or from a committed record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Authenticated {
    pub(crate) identity: Identity,
    pub(crate) connection: String,
    /// A fingerprint of the peer's pre-shared key, or of the CAs of its connection. Records of the
    /// first releases have none.
    pub(crate) key_fingerprint: Option<SecretBytes>,
    /// A fingerprint of the post-quantum pre-shared key that the peer proved, if it used one.
    pub(crate) ppk_fingerprint: Option<SecretBytes>,
    /// The method by which the peer authenticated and the address that it connected to. `None` if
    /// an early release did not record them; see [`super::without_evidence`].
    pub(crate) login: Option<Arc<Login>>,
}

/// The authentication method and the contacted gateway address of a peer's login, which determine
/// the connections that accept the peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) evidence: Evidence,
    /// The address of ours that the peer connected to; `None` if we initiated, and so chose the
    /// connection ourselves.
    pub(crate) at: Option<IpAddr>,
    /// The peer's outer address when it began to log in; `None` if an early release did not
    /// record it.
    pub(crate) from: Option<IpAddr>,
    /// Whether this or an earlier owner has found that a certificate in the peer's chain has
    /// expired.
    pub(crate) has_expired: bool,
}

/// The method by which a peer proved its identity, and the CA or server that vouched for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The peer authenticated with the pre-shared key whose fingerprint is
    /// [`Authenticated::key_fingerprint`].
    Key,
    /// The peer authenticated with a signature in IKE_AUTH, and its certificate had this verified
    /// path.
    Certificate(CertificatePath),
    /// The peer authenticated with the password of a local user.
    Password,
    /// A RADIUS server authenticated the peer.
    Server {
        /// The user's name as the RADIUS server spells it, which accounting messages repeat.
        name: String,
        is_name_proven: bool,
        /// The user's groups according to the RADIUS server, trimmed and in lower case; `None` if
        /// an early release did not record them.
        groups: Option<Vec<String>>,
    },
    /// The peer authenticated with EAP-TLS. The certificate path is missing if a cluster member of
    /// an earlier release verified it.
    Tls(Option<CertificatePath>),
}

impl Evidence {
    /// Returns the name of the authentication method in the VPN session log.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Key => "psk",
            Self::Certificate(_) => "certificate",
            Self::Password => "password",
            Self::Server { .. } => "radius",
            Self::Tls(_) => "eap-tls",
        }
    }

    /// Returns whether `connection` is restricted to a user name that RADIUS did not confirm for
    /// this peer. Such a peer is refused: a broader connection in its place would lift the
    /// restrictions that the operator meant for this name.
    pub(super) fn lacks_name_for(&self, connection: &Connection) -> bool {
        connection.remote_identity.is_some() && self.is_name_unproven()
    }

    /// Returns the names and the expiry of the peer's certificate, if they are known.
    pub(super) const fn holder(&self) -> Option<&Holder> {
        match self {
            Self::Certificate(path) | Self::Tls(Some(path)) => path.holder(),
            _ => None,
        }
    }

    /// Returns the size of the certificate path or RADIUS groups recorded at a peer's login, in
    /// bytes.
    pub(crate) fn variable_len(&self) -> usize {
        match self {
            Self::Certificate(path) | Self::Tls(Some(path)) => path.to_bytes().len(),
            Self::Server { groups, .. } => groups.iter().flatten().map(|it| it.len() + 4).sum(),
            Self::Key | Self::Password | Self::Tls(None) => 0,
        }
    }

    const fn is_name_unproven(&self) -> bool {
        matches!(self, Self::Server { is_name_proven: false, .. })
    }
}

impl Authenticated {
    pub(super) fn new(
        identity: Identity,
        connection: &Connection,
        key_fingerprint: Option<SecretBytes>,
        evidence: Evidence,
    ) -> Self {
        let login = Some(Arc::new(Login { evidence, at: None, from: None, has_expired: false }));
        Self {
            identity,
            connection: connection.name.clone(),
            key_fingerprint,
            ppk_fingerprint: None,
            login,
        }
    }

    /// Verifies an AUTH payload as `connection` requires. Also returns the index of the matching
    /// pre-shared key, or 0 for a certificate.
    pub(crate) fn verify(
        connection: &Connection,
        peer: &PeerProof<'_>,
    ) -> Result<(Self, usize), Refusal> {
        let (key, key_mark, evidence) = match &connection.remote_auth {
            RemoteAuth::Psk if peer.method == METHOD_SHARED_KEY => {
                let fits = |psk: &SecretBytes| {
                    !psk.is_empty() && bool::from(peer.signed.mac(psk).as_bytes().ct_eq(peer.data))
                };
                let found = connection.keys().enumerate().find(|(_, (psk, _))| fits(psk));
                let (key, (psk, _)) = found.ok_or(Refusal::AuthenticationFailed)?;
                (key, mark(psk, peer.identity), Evidence::Key)
            }
            RemoteAuth::Certificate(trust) if peer.method != METHOD_SHARED_KEY => {
                let path = peer.verify_certificate(trust)?;
                (0, connection.key_fingerprint(peer.identity), Evidence::Certificate(path))
            }
            _ => return Err(Refusal::AuthenticationMethod),
        };
        Ok((Self::new(peer.identity.clone(), connection, Some(key_mark), evidence), key))
    }

    /// Restores the proof that a peer has authenticated from the committed record of its IKE SA,
    /// without repeating [`verify`](Self::verify).
    pub(crate) const fn from_committed_record(identity: Identity, connection: String) -> Self {
        Self { identity, connection, key_fingerprint: None, ppk_fingerprint: None, login: None }
    }

    pub(crate) const fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(super) fn proven(&self) -> Option<Proven<'_>> {
        Some((&self.identity, &self.login.as_ref()?.evidence))
    }

    /// Returns the name of the configured connection that the peer authenticated for.
    pub(crate) fn connection(&self) -> &str {
        &self.connection
    }

    /// Returns whether the peer is known to have proved a key that `connection` accepts.
    pub(crate) fn has_key_of(&self, connection: &Connection) -> bool {
        let known = self.key_fingerprint.as_ref();
        known.is_some_and(|it| connection.matches_fingerprint(&self.identity, it))
    }

    /// Returns whether the identity is only what the peer told a RADIUS server, so that other peers
    /// can claim it too.
    pub(crate) fn is_name_unproven(&self) -> bool {
        self.login.as_ref().is_some_and(|login| login.evidence.is_name_unproven())
    }

    /// Returns the name under which a RADIUS server knows the user.
    pub(crate) fn account_name(&self) -> String {
        match self.login.as_deref() {
            Some(Login { evidence: Evidence::Server { name, .. }, .. }) => name.clone(),
            _ => self.identity.plain(),
        }
    }
}

/// The PRF label for the fingerprint of a pre-shared key.
const PURPOSE: &[u8] = b"the key of a connection";
/// The PRF label for the fingerprint of a set of CAs.
const AUTHORITIES: &[u8] = b"the authorities of a connection";
/// The PRF key for the fingerprint of an EAP user. It is a constant because all EAP connections
/// share the same users.
const USERS: &[u8] = b"the users of all connections";

impl Connection {
    /// Returns the fingerprint that identifies this connection's pre-shared key or CAs in the
    /// record of an authenticated peer.
    pub(super) fn key_fingerprint(&self, identity: &Identity) -> SecretBytes {
        match &self.remote_auth {
            RemoteAuth::Psk => mark(&self.psk, identity),
            RemoteAuth::Certificate(trust) | RemoteAuth::EapTls(trust) => {
                let cas = SecretBytes::new(trust.key_hashes().concat());
                PrfAlgorithm::HmacSha256.prf(cas.as_bytes(), &[AUTHORITIES, &identity.emit()])
            }
            RemoteAuth::Eap(_) => PrfAlgorithm::HmacSha256.prf(USERS, &[&identity.emit()]),
        }
    }

    /// Returns whether `known`, the credential fingerprint stored at a peer's login, matches this
    /// connection's CAs or any of its valid pre-shared keys.
    pub(super) fn matches_fingerprint(&self, identity: &Identity, known: &SecretBytes) -> bool {
        match &self.remote_auth {
            RemoteAuth::Psk => self.keys().any(|(psk, _)| mark(psk, identity) == *known),
            RemoteAuth::Certificate(_) | RemoteAuth::Eap(_) | RemoteAuth::EapTls(_) => {
                self.key_fingerprint(identity) == *known
            }
        }
    }
}

fn mark(psk: &SecretBytes, identity: &Identity) -> SecretBytes {
    PrfAlgorithm::HmacSha256.prf(psk.as_bytes(), &[PURPOSE, &identity.emit()])
}

impl RecordWriter {
    pub(crate) fn login(&mut self, Login { evidence, at, .. }: &Login) {
        let (kind, data) = match evidence {
            Evidence::Key => (0, Vec::new()),
            Evidence::Certificate(path) => (1, path.to_bytes()),
            Evidence::Password => (2, Vec::new()),
            Evidence::Server { name, is_name_proven: true, .. } => (3, name.clone().into_bytes()),
            Evidence::Server { name, is_name_proven: false, .. } => (4, name.clone().into_bytes()),
            Evidence::Tls(Some(path)) => (5, path.to_bytes()),
            Evidence::Tls(None) => (6, Vec::new()),
        };
        self.writer.u8(kind);
        self.bytes(&data);
        self.optional(*at, Self::host);
    }

    /// Writes the peer's address, whether its certificate has expired, and its RADIUS groups.
    pub(crate) fn admission(&mut self, from: IpAddr, login: &Login) {
        self.host(from);
        self.writer.u8(login.has_expired.into());
        let groups: &[String] = match &login.evidence {
            Evidence::Server { groups: Some(groups), .. } => groups,
            _ => &[],
        };
        self.writer.u32(u32::try_from(groups.len()).unwrap_or(u32::MAX));
        groups.iter().for_each(|group| self.bytes(group.as_bytes()));
    }
}

impl RecordReader<'_> {
    pub(crate) fn login(&mut self) -> Read<Login> {
        let (kind, data) = (self.cursor.u8()?, self.bytes()?);
        let path = || CertificatePath::from_bytes(data).ok_or(Malformed::Value);
        let name = || String::from_utf8(data.to_vec()).map_err(|_| Malformed::Value);
        let evidence = match kind {
            0 => Evidence::Key,
            1 => Evidence::Certificate(path()?),
            2 => Evidence::Password,
            3 | 4 => Evidence::Server { name: name()?, is_name_proven: kind == 3, groups: None },
            5 => Evidence::Tls(Some(path()?)),
            6 => Evidence::Tls(None),
            _ => return Err(Malformed::Value),
        };
        let at = if self.flag()? { Some(self.host()?) } else { None };
        Ok(Login { evidence, at, from: None, has_expired: false })
    }

    /// Reads the peer's address, whether its certificate has expired, and its RADIUS groups.
    pub(crate) fn admission(&mut self, login: &mut Login) -> Read<()> {
        (login.from, login.has_expired) = (Some(self.host()?), self.flag()?);
        let recorded = self.list(Self::text)?;
        if let Evidence::Server { groups, .. } = &mut login.evidence {
            *groups = Some(recorded);
        }
        Ok(())
    }
}
