//! A strict EAP peer for tests.

#![allow(clippy::expect_used, clippy::panic, reason = "a test peer reports by panicking")]

use holdfast_crypto::SecretBytes;

use crate::mschapv2::{PasswordHash, challenge_hash};
use crate::packet::{self, Packet};
use crate::tls::START;
use crate::{EapError, Received, TlsFragments};

/// The client side of an EAP conversation. It panics on every request that RFC 3748, RFC 2759 or
/// RFC 5216 does not allow.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The name in the test peer's EAP Identity response.
    pub identity: String,
    /// The name in the peer's MSCHAPv2 response, which may include a domain.
    pub name: String,
    /// The passwords that the test EAP peer tries, in order.
    pub passwords: Vec<PasswordHash>,
    /// The peer's MSCHAPv2 challenge.
    pub challenge: [u8; 16],
    /// The MSK that the test EAP peer has derived.
    pub msk: Option<SecretBytes>,
    /// The MSK that TLS would produce, if the peer has a certificate. Such a peer declines every
    /// method except EAP-TLS.
    pub certificate: Option<SecretBytes>,
    /// The state of the EAP conversation, which decides what the test peer accepts next.
    pub progress: Progress,
}

/// The state of an EAP conversation as the test [`Peer`] has seen it so far.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The EAP identifier of the last request.
    identifier: Option<u8>,
    step: Step,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    NoMethod,
    /// The test peer has sent an MSCHAPv2 response with this MS-CHAPv2-ID, and expects this
    /// authenticator response.
    Responded(u8, String),
    Acknowledged,
    GaveUp,
    Tls,
}

impl Peer {
    /// Creates a test EAP peer that gives the same name in its Identity and MSCHAPv2 responses.
    #[must_use]
    pub fn new(name: &str, passwords: &[&str]) -> Self {
        Self {
            identity: name.to_owned(),
            name: name.to_owned(),
            passwords: passwords.iter().map(|password| PasswordHash::of(password)).collect(),
            challenge: [0x42; 16],
            msk: None,
            certificate: None,
            progress: Progress::default(),
        }
    }

    /// Returns the test peer's response to an EAP request.
    #[must_use]
    pub fn answer(&mut self, request: &[u8]) -> Vec<u8> {
        let request = Packet::parse(request).expect("a well-formed request");
        assert_eq!(request.code, packet::REQUEST);
        let identifier = request.identifier;
        let previous = self.progress.identifier.replace(identifier);
        assert_ne!(previous, Some(identifier), "a new request needs a new identifier");
        assert_ne!(request.kind, packet::NAK, "a Nak is only valid as a response");
        let wanted = if self.certificate.is_some() { packet::TLS } else { packet::MSCHAPV2 };
        assert!(
            request.kind == wanted || self.progress.step == Step::NoMethod,
            "the method must not change once the peer has answered it (RFC 3748 section 2.1)"
        );
        let (kind, data) = match request.kind {
            packet::IDENTITY => (packet::IDENTITY, self.identity.clone().into_bytes()),
            kind if kind != wanted => (packet::NAK, vec![wanted]),
            packet::TLS => (packet::TLS, self.tls(request.data)),
            _ => (packet::MSCHAPV2, self.mschapv2(request.data)),
        };
        Packet { code: packet::RESPONSE, identifier, kind, data: &data }.emit()
    }

    /// Checks the EAP-Success or EAP-Failure that ends the conversation (RFC 3748 section 4.2), and
    /// returns whether it is a success.
    #[must_use]
    pub fn conclude(&self, packet: &[u8]) -> bool {
        let identifier = self.progress.identifier.expect("a request before the result");
        if packet == packet::failure(identifier) {
            return false;
        }
        assert_eq!(packet, packet::success(identifier), "neither EAP-Success nor EAP-Failure");
        let step = &self.progress.step;
        assert!(matches!(step, Step::Acknowledged | Step::Tls), "an early EAP-Success: {step:?}");
        true
    }

    /// Checks only the EAP-TLS framing. The test simulates TLS itself.
    fn tls(&mut self, data: &[u8]) -> Vec<u8> {
        let flags = data.first().expect("the flags of EAP-TLS");
        assert_eq!(flags & 0x1F, 0, "reserved flags");
        match std::mem::replace(&mut self.progress.step, Step::Tls) {
            Step::NoMethod => assert_eq!(data, [START], "EAP-TLS begins with an empty Start"),
            _ => assert_eq!(flags & START, 0, "a second Start"),
        }
        self.msk.clone_from(&self.certificate);
        vec![0]
    }

    fn mschapv2(&mut self, data: &[u8]) -> Vec<u8> {
        let [opcode, id, high, low, body @ ..] = data else { panic!("a short header: {data:?}") };
        assert_eq!(usize::from(u16::from_be_bytes([*high, *low])), data.len(), "MS-Length");
        match (opcode, std::mem::replace(&mut self.progress.step, Step::GaveUp)) {
            (1, Step::NoMethod) => {
                let [16, rest @ ..] = body else { panic!("Value-Size is not 16: {body:?}") };
                self.respond(*id, rest.get(..16).expect("a challenge of 16 bytes"))
            }
            (3 | 4, Step::Responded(own, proof)) => {
                assert_eq!(*id, own, "the MS-CHAPv2-ID must repeat that of the response");
                let text = str::from_utf8(body).expect("text");
                let fields = text.split_once(" M=").map_or(text, |(fields, _)| fields);
                if *opcode == 4 {
                    return self.failed(own, fields);
                }
                assert_eq!(fields, proof, "the authenticator response");
                self.progress.step = Step::Acknowledged;
                vec![3]
            }
            (opcode, step) => panic!("MSCHAPv2 opcode {opcode} is not allowed in {step:?}"),
        }
    }

    /// Answers an MSCHAPv2 Failure (RFC 2759 section 6).
    fn failed(&mut self, id: u8, fields: &str) -> Vec<u8> {
        let ["E=691", retry @ ("R=0" | "R=1"), challenge, "V=3"] =
            fields.split(' ').collect::<Vec<_>>()[..]
        else {
            panic!("a malformed Failure: {fields}");
        };
        let digits = challenge.strip_prefix("C=").filter(|digits| digits.len() == 32);
        let challenge = u128::from_str_radix(digits.expect("32 digits"), 16).expect("hexadecimal");
        if self.passwords.is_empty() || retry == "R=0" {
            return vec![4];
        }
        self.respond(id.wrapping_add(1), &challenge.to_be_bytes())
    }

    fn respond(&mut self, id: u8, ours: &[u8]) -> Vec<u8> {
        let password = self.passwords.remove(0);
        let hashed = self.name.split_once('\\').map_or(&self.name[..], |(_, name)| name);
        let challenge = challenge_hash(&self.challenge, ours, hashed.as_bytes());
        let response = password.nt_response(challenge);
        let proof = password.authenticator_response(response.as_bytes(), challenge);
        self.progress.step = Step::Responded(id, proof);
        self.msk = Some(password.msk(response.as_bytes()));
        let value = [&self.challenge[..], &[0; 8], response.as_bytes(), &[0]].concat();
        let len = u16::try_from(5 + value.len() + self.name.len()).unwrap_or(u16::MAX);
        let [high, low] = len.to_be_bytes();
        [&[2, id, high, low, 49][..], &value, self.name.as_bytes()].concat()
    }
}

impl TlsFragments {
    /// Processes an EAP-TLS request as the peer, in the same way as [`Self::receive`] processes a
    /// response.
    ///
    /// # Errors
    /// [`EapError::Malformed`]
    pub fn receive_request(&mut self, request: &[u8]) -> Result<Received, EapError> {
        let mut turned = request.to_vec();
        if let Some(code) = turned.first_mut() {
            *code = packet::RESPONSE;
        }
        self.receive(&turned)
    }

    /// Returns the peer's response to an EAP-TLS request.
    #[must_use]
    pub fn response(&mut self, request: &[u8]) -> Vec<u8> {
        let mut turned = self.request(request);
        if let ([code, identifier, ..], Some(asked)) = (turned.as_mut_slice(), request.get(1)) {
            (*code, *identifier) = (packet::RESPONSE, *asked);
        }
        turned
    }
}
