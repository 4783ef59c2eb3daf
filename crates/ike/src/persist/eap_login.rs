//! Serialization of a half-open IKE SA during EAP authentication, so that a new owner (the active
//! node after a failover) can continue the login after any response.

use std::net::{IpAddr, Ipv4Addr};

use holdfast_crypto::SecretBytes;
use holdfast_eap::{Authenticator, Success};
use holdfast_packet::Nanos;
use holdfast_pki::Hashes;

use crate::IkeSpi;
use crate::addressing::nat::Nat;
use crate::codec::{Cursor, Malformed, PayloadType, Payloads, Writer};
use crate::exchanges::eap::{EapLogin, Stage};
use crate::exchanges::intermediate::Intermediate;
use crate::overload::job::Computed;
use crate::persist::record::{
    KIND_EAP, KIND_SA, Read, Record, RecordReader, RecordWriter, VERSION, decode,
};
use crate::policy::config::Identity;
use crate::sa::encryption::IvCounter;
use crate::sa::half_open::{Fingerprint, HalfOpen};

/// Serializes an EAP login with its remaining time, and returns the connection name and the record.
/// Returns `None` if the login is not replicated. `common` is the first cluster VIP of the peer's
/// IP version.
pub(crate) fn encode_eap_login(
    now: Nanos,
    half_open: &HalfOpen,
    common: IpAddr,
) -> Option<(String, SecretBytes)> {
    let rounds = half_open.eap.as_ref().filter(|rounds| rounds.is_recorded)?;
    // Reserve the full size, so that the buffer never reallocates and leaves copies of keys in
    // freed memory.
    let answer: usize = rounds.answer.iter().map(|message| message.len() + 8).sum();
    let messages = half_open.request.len() + half_open.response.len() + rounds.first.1.len();
    let terms = rounds.success().map_or(0, |Success { terms, .. }| {
        terms.certificate_path.len() + terms.groups.iter().map(|it| it.len() + 2).sum::<usize>()
    });
    let mut out =
        RecordWriter { now, writer: Writer::with_capacity(8_192 + answer + messages + terms) };
    out.writer.u16(VERSION).u8(KIND_EAP).u64(half_open.until.ms_since(now));
    out.writer.u64(half_open.spi_i);
    out.endpoint(half_open.remote);
    out.bytes(&half_open.request);
    out.bytes(&half_open.response);
    out.bytes(&half_open.nonce_i);
    out.bytes(&half_open.nonce_r);
    out.suite(&half_open.suite);
    out.keys(&half_open.keys);
    out.writer.u8(half_open.nat.local.into()).u8(half_open.nat.remote.into());
    out.writer.u8(half_open.fragmentation.into());
    half_open.iv_counter.write(&mut out);
    out.bytes(half_open.intermediate.covered.bytes());
    out.bytes(rounds.connection.as_bytes());
    out.writer.u8(rounds.first.0.0);
    out.bytes(&rounds.first.1);
    out.bytes(&rounds.id_r);
    out.writer.u32(rounds.next);
    out.bytes(rounds.request_fingerprint.as_ref().map_or(&[][..], |asked_by| &asked_by.0));
    out.messages(&rounds.answer);
    match &rounds.stage {
        Stage::InProgress(talk) => {
            out.writer.u8(0);
            out.bytes(talk.save().as_bytes());
        }
        Stage::Succeeded(success) => {
            out.writer.u8(1);
            out.bytes(success.save().as_bytes());
        }
    }
    // Optional last field.
    if half_open.own != common {
        out.host(half_open.own);
    }
    Some((rounds.connection.clone(), SecretBytes::new(out.writer.into_bytes())))
}

/// Returns the authenticated peer identity in an IKE SA record, or `None` if the SA is not
/// established yet.
#[must_use]
pub fn identity_of(record: &[u8]) -> Option<Identity> {
    let mut input = RecordReader { now: Nanos::ZERO, cursor: Cursor::new(record) };
    let (_version, kind) = (input.cursor.u16().ok()?, input.cursor.u8().ok()?);
    if kind == KIND_SA { input.peer().ok().map(|(_, identity)| identity) } else { None }
}

/// Returns [`identity_of`] with a user's Windows domain, for which it decodes the whole record.
#[must_use]
pub fn full_identity_of(spi: IkeSpi, record: &[u8]) -> Option<Identity> {
    let Ok(Record::Sa(sa)) = decode(Nanos::ZERO, spi, record) else { return None };
    Some(sa.authenticated.identity().clone())
}

/// Returns whether the peer in an IKE SA record may have logged in with a pre-shared key that
/// `connection` no longer accepts.
#[must_use]
pub fn has_replaced_key(spi: IkeSpi, record: &[u8], connection: &crate::Connection) -> bool {
    let Ok(Record::Sa(sa)) = decode(Nanos::ZERO, spi, record) else { return false };
    let proof = &sa.authenticated;
    // Without evidence, the connection may have had another `auth` at the login.
    let may_have_used_key = connection.peer_uses_psk() || proof.login.is_none();
    may_have_used_key && !proof.has_key_of(connection)
}

/// Returns the authenticated peer identity in an IKE SA record if it can be a user name, that is,
/// an FQDN or an email address.
#[must_use]
pub fn user_of(record: &[u8]) -> Option<String> {
    match identity_of(record)? {
        Identity::Fqdn(name) | Identity::Email(name) => Some(name),
        _ => None,
    }
}

impl RecordReader<'_> {
    /// Reads an unfinished EAP login from its replicated record. The local address is left
    /// unspecified if it is the first cluster VIP.
    pub(crate) fn rounds(&mut self, spi_r: IkeSpi) -> Read<HalfOpen> {
        let until = self.now.plus_ms(self.cursor.u64()?);
        let mut half_open = HalfOpen {
            spi_r,
            opened_at: self.now,
            until,
            spi_i: self.cursor.u64()?,
            own: Ipv4Addr::UNSPECIFIED.into(),
            remote: self.endpoint()?,
            request: self.bytes()?.to_vec(),
            response: self.bytes()?.to_vec(),
            nonce_i: self.bytes()?.to_vec(),
            nonce_r: self.bytes()?.to_vec(),
            suite: self.suite()?,
            keys: self.keys()?,
            nat: Nat { local: self.flag()?, remote: self.flag()? },
            fragmentation: self.flag()?,
            iv_counter: IvCounter::read(self)?,
            intermediate: Intermediate::from_record(self.bytes()?),
            // The peer already has our AUTH payload, so its signature hashes are no longer needed.
            hashes: Hashes::NONE,
            fragments: None,
            request_fingerprint: None,
            address_conflict_since: None,
            proof: None,
            held: None,
            claimed: None,
            eap: None,
            computed: Computed::default(),
        };
        let rounds = EapLogin {
            connection: self.text()?,
            first: (PayloadType(self.cursor.u8()?), self.bytes()?.to_vec()),
            id_r: self.bytes()?.to_vec(),
            next: self.cursor.u32()?,
            request_fingerprint: self.bytes()?.try_into().ok().map(Fingerprint),
            answer: self.messages()?,
            stage: self.stage()?,
            withheld: None,
            waiting: None,
            is_refused: false,
            is_recorded: true,
        };
        let first = Payloads::parse(rounds.first.0, &rounds.first.1, 0);
        half_open.claimed = first.ok().and_then(|contents| contents.claimed_identity());
        half_open.eap = Some(Box::new(rounds));
        if !self.cursor.is_empty() {
            half_open.own = self.host()?;
        }
        Ok(half_open)
    }

    fn stage(&mut self) -> Read<Stage> {
        let (is_proven, saved) = (self.flag()?, self.bytes()?);
        let stage = match is_proven {
            false => Authenticator::restore(saved).map(Stage::InProgress),
            true => Success::restore(saved).map(|success| Stage::Succeeded(Box::new(success))),
        };
        stage.map_err(|_| Malformed::Value)
    }
}
