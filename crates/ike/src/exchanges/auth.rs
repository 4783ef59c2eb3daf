//! The responder side of IKE_AUTH (RFC 7296 sections 1.2 and 2.15).

use std::net::IpAddr;

use holdfast_crypto::{PrfAlgorithm, SecretBytes};
use holdfast_eap::radius::Cause;
use holdfast_packet::Nanos;
use holdfast_pki::METHOD_SHARED_KEY;

use crate::codec::{Chain, Encrypted, ExchangeType, Notify, NotifyType, PayloadType, Payloads};
use crate::context::{Context, Outbox, SaContext};
use crate::diagnostics::failed_login::Ending;
use crate::diagnostics::refused::{RefusedPeer, Remark};
use crate::exchanges::message::Message;
use crate::exchanges::responder::Responder;
use crate::overload::job::Work;
use crate::policy::config::{Connection, Identity, IkeConfig, Unique};
use crate::policy::credentials::OwnProof;
use crate::sa::device::LoginTime;
use crate::sa::encryption::DirectionKeys;
use crate::sa::half_open::{Fingerprint, HalfOpen, Request};
use crate::sa::keys::IkeKeys;
use crate::sa::{IkeSa, Path, Phase};
use crate::{EndReason, IkeSpi, Outcome, Refusal};

pub(crate) use crate::policy::access::Authenticated;

const KEY_PAD: &[u8] = b"Key Pad for IKEv2";

/// The data that an AUTH payload authenticates.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SignedOctets<'a> {
    pub(crate) prf: PrfAlgorithm,
    /// The key SK_pi or SK_pr of the side whose AUTH payload is computed.
    pub(crate) p: &'a SecretBytes,
    /// The signer's IKE_SA_INIT message.
    pub(crate) message: &'a [u8],
    /// The nonce of the side that verifies the AUTH payload.
    pub(crate) nonce: &'a [u8],
    /// The body of the Identification payload of the side whose AUTH payload is computed.
    pub(crate) id: &'a [u8],
    /// The authentication data of the IKE_INTERMEDIATE exchanges, if there were any.
    pub(crate) intermediate: &'a [u8],
}

impl SignedOctets<'_> {
    /// Computes `prf(prf(Shared Secret, "Key Pad for IKEv2"), <SignedOctets>)`.
    pub(crate) fn mac(&self, psk: &SecretBytes) -> SecretBytes {
        let key = self.prf.prf(psk.as_bytes(), &[KEY_PAD]);
        let id = self.prf.prf(self.p.as_bytes(), &[self.id]);
        self.prf.prf(key.as_bytes(), &[self.message, self.nonce, id.as_bytes(), self.intermediate])
    }

    /// Returns the bytes that the signature in an AUTH payload covers.
    pub(crate) fn whole(&self) -> Vec<u8> {
        let id = self.prf.prf(self.p.as_bytes(), &[self.id]);
        [self.message, self.nonce, id.as_bytes(), self.intermediate].concat()
    }
}

/// Returns the body of an AUTH payload for shared key authentication.
pub(crate) fn auth_body(mac: &SecretBytes) -> Vec<u8> {
    [&[METHOD_SHARED_KEY, 0, 0, 0][..], mac.as_bytes()].concat()
}

/// The error notification and the reason for refusing an IKE_AUTH request.
pub(crate) type Refused = (NotifyType, Refusal);
pub(crate) const FAILED: NotifyType = NotifyType::AUTHENTICATION_FAILED;

/// A peer whose authentication in IKE_AUTH has succeeded.
pub(crate) struct Accepted {
    pub(crate) authenticated: Authenticated,
    pub(crate) connection: Connection,
    /// The index of the pre-shared key that the peer used, among the keys that its connection
    /// accepts. It is 0 if the peer used none.
    pub(crate) key: usize,
    /// The keys of the IKE SA, with the peer's PPK if it uses one.
    pub(crate) keys: IkeKeys,
}

/// The reason why an IKE_AUTH request is not accepted, or not yet.
#[derive(Debug)]
pub(crate) enum Stop {
    Refused(Refused),
    /// The peer has authenticated, but a condition of its connection, such as a group, refuses it.
    Excluded(Box<RefusedPeer>),
    /// A public-key operation must run before the IKE_AUTH request can be answered. Nothing has
    /// changed, and the request is handled again when the result arrives.
    Needs(Box<Work>),
}

impl From<Refused> for Stop {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl Responder {
    /// Handles a protected message for a half-open IKE SA. Returns the decrypted request if it is
    /// the next IKE_AUTH request.
    pub(crate) fn handle_auth(
        &mut self,
        cx: &mut Context<'_>,
        message: Message<'_>,
    ) -> Option<Request> {
        let Message { datagram, header, payloads: outer } = message;
        let spi = IkeSpi(header.spi_r);
        if let Some(refusal) = self.half_open.refusal(spi, &datagram.payload) {
            cx.out.counters.repeated_responses += 1;
            cx.out.send(message.path(), refusal);
            return None;
        }
        if self.repeat_round(cx.out, message) {
            return None;
        }
        let Some(half_open) = self.half_open.get_mut(spi) else {
            cx.out.counters.count(Refusal::UnknownSpi);
            return None;
        };
        let rounds = half_open.eap.as_ref();
        let is_leaving = header.exchange == ExchangeType::Informational && rounds.is_some();
        // A password guesser that could continue without the delayed response would learn the
        // result at once.
        let expected = (header.exchange == ExchangeType::IkeAuth || is_leaving)
            && rounds.is_none_or(|rounds| rounds.withheld.is_none())
            && !header.response
            && header.from_initiator
            && header.spi_i == half_open.spi_i;
        if !expected || Some(header.message_id) != half_open.next_request() {
            cx.out.counters.count(Refusal::UnexpectedExchange);
            return None;
        }
        if outer.encrypted.as_ref().is_some_and(Encrypted::is_first) {
            half_open.request_fingerprint = Some(Fingerprint::of(&datagram.payload));
        }
        let keys = DirectionKeys::new(&half_open.suite, &half_open.keys, true);
        let (first, content) =
            message.open(cx.now, cx.out, keys, &mut half_open.fragments, false)?;
        if is_leaving {
            // Before the IKE SA is established, a client sends INFORMATIONAL only to give up
            // (section 2.21.2).
            let contents = Payloads::parse(first, &content, 0);
            let ending =
                Ending::Left { rejects_us: contents.is_ok_and(|it| it.notify(FAILED).is_some()) };
            self.end_auth(cx, message.path(), header, &Chain::new(), ending);
            return None;
        }
        self.half_open.note_progress(spi);
        Some(Request { datagram: datagram.clone(), header: *header, first, content })
    }

    /// Refuses a handshake request with an encrypted error notification, and discards the keys of
    /// the half-open IKE SA. The response is kept for retransmission.
    pub(crate) fn refuse_auth(
        &mut self,
        cx: &mut Context<'_>,
        request: &Request,
        notify: &Notify<'_>,
        ending: Ending<'_>,
    ) {
        self.end_auth(cx, Path::of(&request.datagram), &request.header, &Chain::of(notify), ending);
    }
}

impl Outbox {
    /// Reports which of a connection's alternative pre-shared keys a peer uses (a decoding such as
    /// text or hexadecimal, or the previous key), once per connection and alternative.
    pub(crate) fn report_psk_interpretation(&mut self, connection: &Connection, key: usize) {
        let Some((_, reading)) = connection.keys().nth(key) else { return };
        if connection.other_keys.is_empty()
            || !connection.peer_uses_psk()
            || !self.reported_readings.insert((connection.name.clone(), reading))
        {
            return;
        }
        let connection = connection.name.clone();
        self.outcomes.push_back(Outcome::PskInterpretationUsed { connection, reading });
    }
}

impl IkeSa {
    /// Handles INITIAL_CONTACT by closing the peer's other IKE SAs (RFC 7296 section 2.4).
    ///
    /// If another IKE SA has a different peer address and the identity may be shared, that SA is
    /// closed only once its peer fails to respond. `since` is the time at which probing of that
    /// peer started, if it already has. `leased` has the pool addresses that this login gets, and
    /// `opened_at` is the time of its IKE_SA_INIT.
    pub(crate) fn handle_initial_contact(
        &mut self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        leased: &[IpAddr],
        opened_at: Nanos,
        since: Option<Nanos>,
    ) {
        let identity = self.authenticated.identity();
        for spi in cx.sas.spis_of_peer(identity, connection) {
            let Some(mut other) = cx.sas.by_spi.remove(&spi) else { continue };
            let is_elsewhere = !self.is_same_device(&other, connection, leased);

            // If both ends initiate, the peer may accept our IKE SA after it has written its
            // INITIAL_CONTACT. The two are ordinary duplicates, unless the peer has dropped ours.
            let has_overtaken =
                other.is_original_initiator() && other.login_time > LoginTime::at(opened_at);
            if has_overtaken && !is_elsewhere {
                other.check_liveness_unless_leased(cx);
                cx.sas.put_back(other);
                continue;
            }

            let is_silent = !connection.lets_devices_sleep()
                && since.is_some_and(|since| other.is_silent(cx.now, since));
            let is_shared = identity.is_private_address() || self.authenticated.is_name_unproven();
            let is_reaction = other.has_just_displaced(cx.now, self.path.remote.ip());
            let proves = connection.pool.is_none()
                && cx.settings.proves_identity(connection)
                && !is_shared
                && !is_reaction;
            let replaces =
                connection.unique == Unique::Replace && (!is_elsewhere || is_silent || proves);
            if is_elsewhere && other.phase == Phase::Established {
                cx.out.remark(Remark::DuplicateIdentity {
                    identity: identity.clone(),
                    connection: connection.name.clone(),
                    known: other.path.remote,
                    new: self.path.remote,
                    replaces,
                });
            }
            if replaces {
                if is_elsewhere && other.phase == Phase::Established {
                    self.displaced.push(other.path.remote.ip());
                }
                other.close_replaced(cx, self.path);
            } else {
                if is_elsewhere {
                    other.check_liveness_unless_leased(cx);
                }
                cx.sas.put_back(other);
            }
        }
    }

    /// Closes an IKE SA that a new one has replaced, and sends its peer a Delete. If the new SA
    /// uses the same path, no response can be expected, so the old SA is discarded at once.
    pub(crate) fn close_replaced(mut self: Box<Self>, cx: &mut SaContext<'_>, new: Path) {
        self.remove_children(cx.out, cx.sas);

        // The user has reconnected, and was no longer heard on this IKE SA. The accounting Stop must
        // name the leased address, and precede the Start of the session that gets that address.
        self.ends_because(Cause::LostCarrier);
        self.end_session(cx);
        cx.sas.end_lease(&mut self);

        // Applied in `Ike::flush`. Code must not read an initiation before that flush.
        cx.out.step.needs_no_replacement.push(self.local_spi);
        self.note_end(EndReason::Replaced);
        self.start_closing();
        self.start_next(cx);
        if self.path == new { cx.discard(self) } else { cx.sas.keep(cx.out, self) }
    }
}

impl Payloads<'_> {
    /// Returns the identity that the peer claims in the IDi payload of IKE_AUTH, which has not been
    /// authenticated.
    pub(crate) fn claimed_identity(&self) -> Option<Identity> {
        self.id_i().and_then(Identity::parse).ok()
    }
}

impl HalfOpen {
    /// Returns the data that the peer's AUTH payload covers.
    pub(crate) fn signed_by_peer<'a>(
        &'a self,
        keys: &'a IkeKeys,
        id: &'a [u8],
    ) -> SignedOctets<'a> {
        SignedOctets {
            prf: self.suite.prf,
            p: &keys.pi,
            message: &self.request,
            nonce: &self.nonce_r,
            id,
            intermediate: self.intermediate.covered.bytes(),
        }
    }

    /// Returns the data that our AUTH payload covers.
    pub(crate) fn signed_by_us<'a>(&'a self, keys: &'a IkeKeys, id: &'a [u8]) -> SignedOctets<'a> {
        SignedOctets {
            prf: self.suite.prf,
            p: &keys.pr,
            message: &self.response,
            nonce: &self.nonce_i,
            id,
            intermediate: self.intermediate.covered.bytes(),
        }
    }

    /// Returns the IDr, CERT and AUTH payloads of our IKE_AUTH response.
    pub(crate) fn own_auth_payloads(
        &self,
        keys: &IkeKeys,
        config: &IkeConfig,
        connection: &Connection,
        contents: &Payloads<'_>,
        unix_s: u64,
    ) -> Result<Chain, Stop> {
        let (own, mut chain) = self.own_name(config, connection, contents, unix_s)?;
        let id = own.identity.emit();
        own.append(&self.signed_by_us(keys, &id), self.computed.signature.as_slice(), &mut chain)?;
        Ok(chain)
    }

    /// Chooses the gateway's identity and credential for an IKE_AUTH response, and returns them
    /// with the IDr payload. EAP-only authentication (RFC 5998) sends nothing more.
    pub(crate) fn own_name(
        &self,
        config: &IkeConfig,
        connection: &Connection,
        contents: &Payloads<'_>,
        unix_s: u64,
    ) -> Result<(OwnProof, Chain), Stop> {
        let asked = contents.id_r().ok();
        let first = config.address_towards(self.remote.ip());
        let reached = Some(self.own).filter(|own| *own != first);
        let own = config.own_proof(connection, asked, reached, self.hashes, unix_s);
        let own = own.ok_or((FAILED, Refusal::NoCredential))?;
        let mut chain = Chain::new();
        chain.push(PayloadType::ID_R, own.identity.emit());
        Ok((own, chain))
    }
}
