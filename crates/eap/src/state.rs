//! A conversation as octets, for the process that goes on with it.

use std::net::{Ipv4Addr, Ipv6Addr};

use holdfast_crypto::SecretBytes;

use crate::EapError;
use crate::authenticator::{Authenticator, Offer, Proof, Stage, Success};
use crate::octets::{Reader, put};
use crate::radius::{Conversation, Terms};

/// The first format.
const VERSION: u8 = 1;
/// Of a success that has more than the first format tells.
const VERSION_2: u8 = 2;
/// Every offer with what there is beside it, by its number in a record. Members that know the first three alone have no
/// configuration with another one.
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
/// Room for a conversation, so that the buffer never grows and leaves copies of keys behind.
const CAPACITY: usize = 2_048;

impl Authenticator {
    /// All of the conversation, the keys among it.
    #[must_use]
    pub fn save(&self) -> SecretBytes {
        let mut out = Vec::with_capacity(CAPACITY);
        let offer = OFFERS.iter().position(|known| *known == (self.offer, self.other));
        // One that is not among them is nothing that `or` is called with.
        let offer = offer.and_then(|number| u8::try_from(number).ok()).unwrap_or(u8::MAX);
        out.extend([VERSION, offer, self.identifier, self.rounds]);
        put(&mut out, self.known_as.as_bytes());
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
            Stage::Relayed(Conversation { server, state }) => {
                out.extend([3, *server]);
                put(&mut out, state);
            }
            Stage::Certificate { is_begun } => out.extend([4, u8::from(*is_begun)]),
        }
        SecretBytes::new(out)
    }

    /// Takes up a conversation that was [saved](Self::save), by whomever.
    ///
    /// # Errors
    /// [`EapError::State`] when it cannot be read.
    pub fn restore(saved: &[u8]) -> Result<Self, EapError> {
        read(saved).map_err(|_| EapError::State)
    }
}

impl Success {
    /// All of it, for who goes on with the peer. Where some only read the first format, they do without what that has
    /// not.
    #[must_use]
    pub fn save(&self, all_read_the_second: bool) -> SecretBytes {
        let mut out = Vec::with_capacity(2 * CAPACITY);
        let Terms {
            address,
            address_v6,
            class,
            session_timeout_s,
            idle_timeout_s,
            interim_s,
            dns,
            ..
        } = &self.terms;
        // Members that do not read it have no configuration in which a certificate would do.
        let is_second = match self.proof {
            Proof::Password => false,
            Proof::Certificate => true,
            Proof::Server => all_read_the_second,
        };
        out.push(if is_second { VERSION_2 } else { VERSION });
        put(&mut out, &self.packet);
        put(&mut out, self.identity.as_bytes());
        put(&mut out, self.msk.as_bytes());
        put_optional(&mut out, address.map(|address| address.octets()));
        put_optional(&mut out, address_v6.map(|address| address.octets()));
        put_optional(&mut out, session_timeout_s.map(u32::to_be_bytes));
        if is_second {
            out.push(match self.proof {
                Proof::Password => 0,
                Proof::Certificate => 1,
                Proof::Server => 2,
            });
            put_optional(&mut out, idle_timeout_s.map(u32::to_be_bytes));
            put_optional(&mut out, interim_s.map(u32::to_be_bytes));
            let addresses = dns.iter().map(ToString::to_string).collect::<Vec<_>>();
            put(&mut out, addresses.join(" ").as_bytes());
        }
        for class in class {
            put(&mut out, class);
        }
        SecretBytes::new(out)
    }

    /// Reads what was [saved](Self::save).
    ///
    /// # Errors
    /// [`EapError::State`] when it cannot be read.
    pub fn restore(saved: &[u8]) -> Result<Self, EapError> {
        read_success(saved).map_err(|_| EapError::State)
    }
}

fn read_success(saved: &[u8]) -> Result<Success, EapError> {
    let mut reader = Reader::new(saved);
    let version = reader.u8()?;
    if !matches!(version, VERSION | VERSION_2) {
        return Err(EapError::State);
    }
    let packet = reader.counted()?.to_vec();
    let (identity, msk) = (reader.text()?, reader.counted()?.into());
    let address = optional::<4>(&mut reader)?.map(Ipv4Addr::from);
    let address_v6 = optional::<16>(&mut reader)?.map(Ipv6Addr::from);
    let session_timeout_s = optional(&mut reader)?.map(u32::from_be_bytes);
    let mut terms = Terms { address, address_v6, session_timeout_s, ..Terms::default() };
    let mut proof = Proof::Password;
    if version == VERSION_2 {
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
    while !reader.is_empty() {
        terms.class.push(reader.counted()?.to_vec());
    }
    Ok(Success { packet, identity, msk, terms, proof })
}

/// Appends so many octets, or none.
fn put_optional<const N: usize>(out: &mut Vec<u8>, octets: Option<[u8; N]>) {
    put(out, octets.as_ref().map_or(&[][..], |octets| &octets[..]));
}

/// So many octets, or none.
fn optional<const N: usize>(reader: &mut Reader<'_>) -> Result<Option<[u8; N]>, EapError> {
    match reader.counted()? {
        [] => Ok(None),
        octets => octets.try_into().map(Some).map_err(|_| EapError::State),
    }
}

fn read(saved: &[u8]) -> Result<Authenticator, EapError> {
    let mut reader = Reader::new(saved);
    if reader.u8()? != VERSION {
        return Err(EapError::State);
    }
    let (offer, other) = OFFERS.get(usize::from(reader.u8()?)).copied().ok_or(EapError::State)?;
    let (identifier, rounds) = (reader.u8()?, reader.u8()?);
    let (known_as, claimed) = (reader.text()?, reader.text()?);
    let stage = match reader.u8()? {
        0 => Stage::Identity,
        1 => Stage::Password { wrong: reader.u8()?, challenge: reader.array()? },
        2 => Stage::Proven { user: reader.text()?, msk: reader.counted()?.into() },
        3 => {
            Stage::Relayed(Conversation { server: reader.u8()?, state: reader.counted()?.to_vec() })
        }
        4 => Stage::Certificate { is_begun: reader.u8()? != 0 },
        _ => return Err(EapError::State),
    };
    if !reader.is_empty() {
        return Err(EapError::State);
    }
    Ok(Authenticator { offer, other, known_as, claimed, identifier, rounds, stage })
}
