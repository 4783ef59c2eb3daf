//! Decides which connection a peer gets.

use holdfast_crypto::SecretBytes;
use holdfast_eap::{Offer, Proof};
use holdfast_packet::Nanos;
use holdfast_pki::METHOD_SHARED_KEY;
use subtle::ConstantTimeEq;

use crate::auth::{FAILED, Stop};
use crate::codec::{Contents, Header, NotifyType};
use crate::config::{Connection, Identity};
use crate::credentials::{PeerProof, RemoteAuth};
use crate::eap::{SYNTAX, Stage};
use crate::half_open::HalfOpen;
use crate::{Datagram, Ike, IkeSpi, Refusal};

/// Proof that a peer showed who it is. An established IKE SA cannot be made without one, and there are
/// four ways to get one: [`verify`](Self::verify) an AUTH payload, check the one that ends [`eap`](crate::eap), have
/// it from the IKE SA that is being rekeyed (a clone), or read it from a record that was committed because of one of
/// these.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Authenticated {
    pub(crate) identity: Identity,
    pub(crate) connection: String,
    /// By what the key is known that the peer has, or whom its certificate is from; records of the first releases have
    /// none.
    pub(crate) key_mark: Option<SecretBytes>,
}

impl Authenticated {
    /// Checks an AUTH payload in the way that a connection wants, and tells the number of the key that fits, or 0 for
    /// a certificate.
    pub(crate) fn verify(
        connection: &Connection,
        peer: &mut PeerProof<'_>,
    ) -> Result<(Self, usize), Refusal> {
        let key = match &connection.remote_auth {
            RemoteAuth::Psk if peer.method == METHOD_SHARED_KEY => {
                let fits = |psk: &SecretBytes| {
                    bool::from(peer.signed.mac(psk).as_bytes().ct_eq(peer.data))
                };
                let key = connection.keys().position(|(psk, _)| !psk.is_empty() && fits(psk));
                key.ok_or(Refusal::AuthenticationFailed)?
            }
            RemoteAuth::Certificate(trust) if peer.method != METHOD_SHARED_KEY => {
                peer.convinces(trust)?;
                0
            }
            _ => return Err(Refusal::AuthenticationMethod),
        };
        let proof = Self {
            identity: peer.identity.clone(),
            connection: connection.name.clone(),
            key_mark: Some(connection.key_mark(peer.identity)),
        };
        Ok((proof, key))
    }

    /// Reads back what [`verify`](Self::verify) once proved, from a committed record.
    pub(crate) const fn from_committed_record(identity: Identity, connection: String) -> Self {
        Self { identity, connection, key_mark: None }
    }

    /// Who the peer is.
    pub(crate) const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The name of the connection it may use.
    pub(crate) fn connection(&self) -> &str {
        &self.connection
    }
}

impl Ike {
    /// Verifies the peer and lets it in. One that proves itself in further rounds (section 2.16) has no AUTH here: what
    /// it sent now is what [`admit`](Self::admit) goes by once it has.
    pub(crate) fn authenticate(
        &mut self,
        now: Nanos,
        spi: IkeSpi,
        datagram: &Datagram,
        header: &Header,
        contents: &Contents<'_>,
    ) -> Result<(), Stop> {
        let syntax = (NotifyType::INVALID_SYNTAX, Refusal::InvalidSyntax);
        let unix_s = self.unix_s(now);
        let Some(half_open) = self.half_open.get_mut(spi) else { return Ok(()) };
        let id_body = contents.id_i().map_err(|_| syntax)?;
        let identity = Identity::parse(id_body).map_err(|_| syntax)?;
        let signed = half_open.signed_by_peer(id_body);
        // Without AUTH the peer asks for EAP, which no connection has.
        let mut peer = PeerProof::of(contents, &identity, signed, unix_s)
            .map_err(|_| syntax)?
            .ok_or((FAILED, Refusal::AuthenticationMethod))?;
        peer.verdicts.clone_from(&half_open.computed.verdicts);
        let (proof, connection, key) = verify(&self.config.connections, half_open, &mut peer)?;
        let connection = connection.with_key(key);
        self.admit(now, spi, (datagram, header, contents), (proof, connection, key))
    }

    /// Lets in a peer that has the MSK, with what it asked for in its first request.
    pub(crate) fn last_round(
        &mut self,
        now: Nanos,
        (datagram, header): (&Datagram, &Header),
        contents: &Contents<'_>,
    ) -> Result<(), Stop> {
        let spi = IkeSpi(header.spi_r);
        let auth = contents.auth().map_err(|_| SYNTAX)?;
        let (method, data) = auth.ok_or((FAILED, Refusal::AuthenticationMethod))?;
        let Some(half_open) = self.half_open.get(spi) else { return Ok(()) };
        let Some(rounds) = &half_open.rounds else { return Ok(()) };
        let Stage::Proven(success) = &rounds.stage else { return Ok(()) };
        let (first, content) = rounds.first.clone();
        let request = Contents::parse(first, &content, 0).map_err(|_| SYNTAX)?;
        // Under the name of the first request, whatever the user is called (section 2.15).
        let signed = half_open.signed_by_peer(request.id_i().map_err(|_| SYNTAX)?);
        let is_right = bool::from(signed.mac(&success.msk).as_bytes().ct_eq(data));
        if method != METHOD_SHARED_KEY || !is_right {
            return Err((FAILED, Refusal::AuthenticationFailed).into());
        }
        let by_certificate = success.proof == Proof::Certificate;
        let identity = match by_certificate {
            true => Identity::of_certificate(&success.identity),
            false => Identity::of_user(&success.identity),
        };
        let mut connections = self.config.connections.iter();
        // Who has a password has not shown the certificate that another connection asks for.
        let connection = connections.find(|connection| {
            connection.takes_eap(half_open)
                && (connection.offer() == Some(Offer::Certificates)) == by_certificate
                && connection.admits(&identity)
        });
        let connection = connection.ok_or((FAILED, Refusal::UnknownIdentity))?.clone();
        let key_mark = by_certificate.then(|| connection.key_mark(&identity));
        let proof = Authenticated { identity, connection: connection.name.clone(), key_mark };
        self.admit(now, spi, (datagram, header, &request), (proof, connection, 0))
    }
}

impl Identity {
    /// A user's name, as the name of a peer.
    pub(crate) fn of_user(name: &str) -> Self {
        if name.contains('@') { Self::Email(name.to_owned()) } else { Self::Fqdn(name.to_owned()) }
    }

    /// A name that stands in a certificate.
    fn of_certificate(name: &str) -> Self {
        let Ok(identity) = name.parse();
        identity
    }
}

/// Finds the connection that the peer proved to be for.
fn verify<'a>(
    connections: &'a [Connection],
    half_open: &HalfOpen,
    peer: &mut PeerProof<'_>,
) -> Result<(Authenticated, &'a Connection, usize), Stop> {
    let mut refused = (FAILED, Refusal::UnknownIdentity);
    for connection in connections {
        if !connection.admits(peer.identity) || !connection.is_at(half_open.own) {
            continue;
        }
        if let Some(work) = peer.missing_work(connection) {
            return Err(Stop::Needs(Box::new(work)));
        }
        let allowed = connection.ike_proposals.iter().any(|p| p.allows(&half_open.suite));
        match Authenticated::verify(connection, peer) {
            Ok((proof, key)) if allowed => return Ok((proof, connection, key)),
            Ok(_) => refused = (NotifyType::NO_PROPOSAL_CHOSEN, Refusal::SuiteForbidden),
            // The first connection that wanted such a proof tells most.
            Err(refusal)
                if matches!(
                    refused.1,
                    Refusal::UnknownIdentity | Refusal::AuthenticationMethod
                ) =>
            {
                refused = (FAILED, refusal);
            }
            Err(_) => {}
        }
    }
    Err(refused.into())
}
