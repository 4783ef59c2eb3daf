//! Serialization of conversations and login results, so that another process can continue them
//! after a failover.

use std::net::{Ipv4Addr, Ipv6Addr};

use holdfast_crypto::SecretBytes;

use crate::EapError;
use crate::authenticator::{Authenticator, Failure, Offer, Proof, Routing, Stage, Success};
use crate::codec::{Reader, put};
use crate::radius::{Authorization, Conversation};
use crate::relay::Relay;

/// The version number of the original format of saved EAP conversations and login results.
const VERSION: u8 = 1;
/// The version of the saved format for an EAP conversation that is routed by user name, and for a
/// login result with all RADIUS authorization attributes.
const VERSION_2: u8 = 2;
/// The version of the saved format for an EAP login result that also records whether the name is
/// authenticated, and the certificate path.
const VERSION_3: u8 = 3;
/// The version of the saved format for an EAP login result that also has the RADIUS groups.
const VERSION_4: u8 = 4;
/// The values of [`Authenticator::server_failure`], indexed by their serialized numbers.
const SERVER_FAILURES: [Option<Failure>; 4] =
    [None, Some(Failure::Rejected), Some(Failure::NoAnswer), Some(Failure::InvalidAnswer)];
/// All combinations of the EAP methods offered first and as a fallback, indexed by their serialized
/// numbers.
const OFFERS: [(Offer, Option<Offer>); 9] = [
    (Offer::Passwords, None),
    (Offer::PasswordsOrRelay, None),
    (Offer::Relay, None),
    (Offer::Certificates, None),
    (Offer::Passwords, Some(Offer::Certificates)),
    (Offer::PasswordsOrRelay, Some(Offer::Certificates)),
    (Offer::Certificates, Some(Offer::Passwords)),
    (Offer::Certificates, Some(Offer::PasswordsOrRelay)),
    (Offer::Certificates, Some(Offer::Relay)),
];
/// The capacity reserved for a serialized EAP conversation, so that the buffer never reallocates
/// and leaves copies of keys in memory.
const CAPACITY: usize = 2_048;

impl Authenticator {
    /// Serializes the EAP conversation, including its keys.
    #[must_use]
    pub fn save(&self) -> SecretBytes {
        let mut out = Vec::with_capacity(CAPACITY);
        let offer = OFFERS.iter().position(|known| *known == (self.offer, self.other));
        // `with_fallback` is never called with a combination that is missing from `OFFERS`.
        let offer = offer.and_then(|number| u8::try_from(number).ok()).unwrap_or(u8::MAX);
        out.extend([VERSION_2, offer, self.identifier, self.rounds]);
        let failure = (0..).zip(SERVER_FAILURES).find(|(_, it)| *it == self.server_failure);
        out.push(u8::from(self.routing == Routing::ServerFirst));
        out.push(failure.map_or(0, |(number, _)| number));
        put(&mut out, self.default_identity.as_bytes());
        put(&mut out, self.claimed.as_bytes());
        match &self.stage {
            Stage::Identity => out.push(0),
            Stage::Password { challenge, wrong } => {
                out.extend([1, *wrong]);
                out.extend(challenge);
            }
            Stage::Proven { user, msk } => {
                out.push(2);
                put(&mut out, user.as_bytes());
                put(&mut out, msk.as_bytes());
            }
            Stage::Relayed(relay) => {
                // A conversation is saved only after a request, so the server has answered.
                let Conversation { server, state } = relay.conversation.clone().unwrap_or_default();
                out.extend([3, server]);
                put(&mut out, &state);
                out.push(relay.method);
                put_optional(&mut out, relay.challenge);
                let flags = [relay.is_password_wrong, relay.has_method, relay.has_claimed_name];
                out.extend(flags.map(u8::from));
            }
            Stage::Certificate { is_begun } => out.extend([4, u8::from(*is_begun)]),
        }
        SecretBytes::new(out)
    }

    /// Restores an EAP conversation that this or another process has [saved](Self::save).
    ///
    /// # Errors
    /// [`EapError::State`] if the data cannot be parsed.
    pub fn restore(saved: &[u8]) -> Result<Self, EapError> {
        read(saved).map_err(|_| EapError::State)
    }
}

impl Success {
    /// Serializes the login result for the next owner (active node).
    #[must_use]
    pub fn save(&self) -> SecretBytes {
        let names: usize = self.terms.groups.iter().map(|name| name.len() + 2).sum();
        let mut out = Vec::with_capacity(2 * CAPACITY + self.terms.certificate_path.len() + names);
        let Authorization {
            address,
            address_v6,
            class,
            groups,
            session_timeout_s,
            idle_timeout_s,
            interim_s,
            dns,
            is_name_unproven,
            certificate_path,
            trusts_user_name: _,
        } = &self.terms;
        out.push(VERSION_4);

        put(&mut out, &self.packet);
        put(&mut out, self.identity.as_bytes());
        put(&mut out, self.msk.as_bytes());
        put_optional(&mut out, address.map(|address| address.octets()));
        put_optional(&mut out, address_v6.map(|address| address.octets()));
        put_optional(&mut out, session_timeout_s.map(u32::to_be_bytes));
        out.push(match self.proof {
            Proof::Password => 0,
            Proof::Certificate => 1,
            Proof::Server => 2,
        });
        put_optional(&mut out, idle_timeout_s.map(u32::to_be_bytes));
        put_optional(&mut out, interim_s.map(u32::to_be_bytes));
        let addresses = dns.iter().map(ToString::to_string).collect::<Vec<_>>();
        put(&mut out, addresses.join(" ").as_bytes());
        out.push(u8::from(*is_name_unproven));
        out.extend(u32::try_from(certificate_path.len()).unwrap_or(u32::MAX).to_be_bytes());
        out.extend(certificate_path);
        out.extend(u16::try_from(groups.len()).unwrap_or(u16::MAX).to_be_bytes());
        groups.iter().for_each(|name| put(&mut out, name.as_bytes()));
        for class in class {
            put(&mut out, class);
        }
        SecretBytes::new(out)
    }

    /// Restores a login result that was [saved](Self::save).
    ///
    /// # Errors
    /// [`EapError::State`] if the data cannot be parsed.
    pub fn restore(saved: &[u8]) -> Result<Self, EapError> {
        read_success(saved).map_err(|_| EapError::State)
    }
}

fn read_success(saved: &[u8]) -> Result<Success, EapError> {
    let mut reader = Reader::new(saved);
    let version = reader.u8()?;
    if !matches!(version, VERSION..=VERSION_4) {
        return Err(EapError::State);
    }
    let packet = reader.length_prefixed()?.to_vec();
    let (identity, msk) = (reader.text()?, reader.length_prefixed()?.into());
    let address = optional::<4>(&mut reader)?.map(Ipv4Addr::from);
    let address_v6 = optional::<16>(&mut reader)?.map(Ipv6Addr::from);
    let session_timeout_s = optional(&mut reader)?.map(u32::from_be_bytes);
    let mut terms =
        Authorization { address, address_v6, session_timeout_s, ..Authorization::default() };
    let mut proof = Proof::Password;
    if version >= VERSION_2 {
        proof = match reader.u8()? {
            0 => Proof::Password,
            1 => Proof::Certificate,
            2 => Proof::Server,
            _ => return Err(EapError::State),
        };
        terms.idle_timeout_s = optional(&mut reader)?.map(u32::from_be_bytes);
        terms.interim_s = optional(&mut reader)?.map(u32::from_be_bytes);
        let addresses = reader.text()?;
        let addresses = addresses.split_ascii_whitespace().map(str::parse);
        terms.dns = addresses.collect::<Result<_, _>>().map_err(|_| EapError::State)?;
    }
    if version >= VERSION_3 {
        terms.is_name_unproven = reader.u8()? != 0;
        let len = usize::try_from(u32::from_be_bytes(reader.array()?)).unwrap_or(usize::MAX);
        terms.certificate_path = reader.take(len)?.to_vec();
    }
    if version >= VERSION_4 {
        terms.groups = (0..reader.u16()?).map(|_| reader.text()).collect::<Result<_, _>>()?;
    }
    while !reader.is_empty() {
        terms.class.push(reader.length_prefixed()?.to_vec());
    }
    Ok(Success { packet, identity, msk, terms, proof })
}

/// Appends a length-prefixed field of `N` bytes to serialized EAP state, or an empty field for
/// `None`.
fn put_optional<const N: usize>(out: &mut Vec<u8>, bytes: Option<[u8; N]>) {
    put(out, bytes.as_ref().map_or(&[][..], |bytes| &bytes[..]));
}

/// Reads a length-prefixed field of `N` bytes from serialized EAP state. Returns `None` for an
/// empty field.
fn optional<const N: usize>(reader: &mut Reader<'_>) -> Result<Option<[u8; N]>, EapError> {
    match reader.length_prefixed()? {
        [] => Ok(None),
        bytes => bytes.try_into().map(Some).map_err(|_| EapError::State),
    }
}

fn read(saved: &[u8]) -> Result<Authenticator, EapError> {
    let mut reader = Reader::new(saved);
    let is_routed = match reader.u8()? {
        VERSION => false,
        VERSION_2 => true,
        _ => return Err(EapError::State),
    };
    let (offer, other) = OFFERS.get(usize::from(reader.u8()?)).copied().ok_or(EapError::State)?;
    let (identifier, rounds) = (reader.u8()?, reader.u8()?);
    let (mut routing, mut server_failure) = (Routing::LocalFirst, None);
    if is_routed {
        routing = if reader.u8()? == 0 { Routing::LocalFirst } else { Routing::ServerFirst };
        server_failure = *SERVER_FAILURES.get(usize::from(reader.u8()?)).ok_or(EapError::State)?;
    }
    let (default_identity, claimed) = (reader.text()?, reader.text()?);
    let stage = match reader.u8()? {
        0 => Stage::Identity,
        1 => Stage::Password { wrong: reader.u8()?, challenge: reader.array()? },
        2 => Stage::Proven { user: reader.text()?, msk: reader.length_prefixed()?.into() },
        3 => {
            let (server, state) = (reader.u8()?, reader.length_prefixed()?.to_vec());
            let conversation = Some(Conversation { server, state });
            let mut relay = Relay { conversation, ..Relay::default() };
            if is_routed {
                (relay.method, relay.challenge) = (reader.u8()?, optional(&mut reader)?);
                [relay.is_password_wrong, relay.has_method, relay.has_claimed_name] =
                    reader.array::<3>()?.map(|flag| flag != 0);
            }
            Stage::Relayed(relay)
        }
        4 => Stage::Certificate { is_begun: reader.u8()? != 0 },
        _ => return Err(EapError::State),
    };
    if !reader.is_empty() {
        return Err(EapError::State);
    }
    Ok(Authenticator {
        offer,
        other,
        routing,
        server_failure,
        default_identity,
        claimed,
        identifier,
        rounds,
        stage,
    })
}
