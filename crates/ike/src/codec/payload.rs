//! Parsing and building the payload chain of a message (RFC 7296 section 3.2).

use super::{
    ConfigurationRequest, Cursor, Delete, Malformed, Notify, NotifyType, Proposal, Writer,
};

/// The certificate encoding "X.509 Certificate - Signature" (RFC 7296 section 3.6), the only
/// encoding that is sent and accepted.
pub(crate) const ENCODING_X509: u8 = 4;
/// The length of the generic payload header, in bytes.
pub(crate) const PAYLOAD_HEADER_LEN: usize = 4;
/// The maximum number of payloads in one IKE message. strongSwan's largest default message has
/// about 20, mostly CERTREQ and Notify.
const PAYLOADS_MAX: usize = 128;
const CRITICAL: u8 = 0x80;

/// The type number of an IKEv2 payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PayloadType(pub(crate) u8);

impl PayloadType {
    pub(crate) const NONE: Self = Self(0);
    pub(crate) const SA: Self = Self(33);
    pub(crate) const KE: Self = Self(34);
    pub(crate) const ID_I: Self = Self(35);
    pub(crate) const ID_R: Self = Self(36);
    pub(crate) const CERT: Self = Self(37);
    pub(crate) const CERTREQ: Self = Self(38);
    pub(crate) const AUTH: Self = Self(39);
    pub(crate) const NONCE: Self = Self(40);
    pub(crate) const NOTIFY: Self = Self(41);
    pub(crate) const DELETE: Self = Self(42);
    pub(crate) const VENDOR_ID: Self = Self(43);
    pub(crate) const TS_I: Self = Self(44);
    pub(crate) const TS_R: Self = Self(45);
    pub(crate) const SK: Self = Self(46);
    pub(crate) const CP: Self = Self(47);
    pub(crate) const EAP: Self = Self(48);
    /// Encrypted Fragment (RFC 7383 section 2.5).
    pub(crate) const SKF: Self = Self(53);
}

/// Serializes a generic IKE payload header.
pub(crate) fn payload_header(next: PayloadType, body_len: usize) -> Vec<u8> {
    let mut writer = Writer::new();
    writer.u8(next.0).u8(0).len16(PAYLOAD_HEADER_LEN + body_len);
    writer.into_bytes()
}

/// The body of a Key Exchange payload (RFC 7296 section 3.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyExchange<'a> {
    /// The transform ID of the Diffie-Hellman group or other method in a Key Exchange payload.
    pub(crate) group: u16,
    /// The sender's public key exchange value.
    pub(crate) public: &'a [u8],
}

impl<'a> KeyExchange<'a> {
    fn parse(body: &'a [u8]) -> Result<Self, Malformed> {
        let mut cursor = Cursor::new(body);
        let group = cursor.u16()?;
        cursor.u16()?;
        Ok(Self { group, public: cursor.rest() })
    }

    pub(crate) fn emit(&self) -> Vec<u8> {
        let mut writer = Writer::new();
        writer.u16(self.group).u16(0).bytes(self.public);
        writer.into_bytes()
    }
}

/// The Encrypted or Encrypted Fragment payload at the end of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Encrypted<'a> {
    /// The type of the first payload inside an Encrypted payload.
    pub(crate) first: PayloadType,
    /// Whether the payload is an Encrypted Fragment (RFC 7383) rather than a whole encrypted
    /// message.
    pub(crate) fragment: bool,
    /// The bytes after the generic payload header: IV, ciphertext and ICV.
    pub(crate) body: &'a [u8],
    /// The offset of the Encrypted payload's `body` in the IKE message, in bytes.
    pub(crate) offset: usize,
}

impl Encrypted<'_> {
    /// Returns whether this is an unfragmented message or a first fragment. Only these trigger the
    /// retransmission of a response (RFC 7383 section 2.6.1).
    pub(crate) fn is_first(&self) -> bool {
        !self.fragment || self.body.starts_with(&[0, 1])
    }
}

/// The payloads of an IKE message, by type. Types that this implementation does not use are
/// skipped.
#[derive(Clone, Debug, Default)]
pub(crate) struct Payloads<'a> {
    sa: Option<&'a [u8]>,
    ke: Option<&'a [u8]>,
    id_i: Option<&'a [u8]>,
    id_r: Option<&'a [u8]>,
    auth: Option<&'a [u8]>,
    nonce: Option<&'a [u8]>,
    ts_i: Option<&'a [u8]>,
    ts_r: Option<&'a [u8]>,
    cp: Option<&'a [u8]>,
    /// The DER-encoded X.509 certificates, in message order. Other encodings are skipped.
    pub(crate) certificates: Vec<&'a [u8]>,
    /// The EAP packet in the message's EAP payload (RFC 7296 section 3.16), if there is one.
    pub(crate) eap: Option<&'a [u8]>,
    /// Whether the message has a CERTREQ payload, which requests certificate authentication
    /// (RFC 7296 section 3.7).
    pub(crate) asks_for_certificate: bool,
    /// The Notify payloads, in message order.
    pub(crate) notifies: Vec<Notify<'a>>,
    /// The Delete payloads, in message order.
    pub(crate) deletes: Vec<Delete>,
    /// The first unknown payload marked critical: the message must be rejected (RFC 7296 section
    /// 2.5).
    pub(crate) unknown_critical: Option<PayloadType>,
    /// The Encrypted payload at the end of the message, if there is one.
    pub(crate) encrypted: Option<Encrypted<'a>>,
}

impl<'a> Payloads<'a> {
    /// Parses the payload chain that starts at byte `offset` of `message` with a payload of type
    /// `first`.
    ///
    /// # Errors
    /// If the chain is malformed, has too many payloads, or repeats a payload that may appear only
    /// once.
    pub(crate) fn parse(
        first: PayloadType,
        message: &'a [u8],
        offset: usize,
    ) -> Result<Self, Malformed> {
        let mut contents = Self::default();
        let mut cursor = Cursor::new(message);
        cursor.take(offset)?;
        let mut kind = first;
        let mut count = 0_usize;
        while kind != PayloadType::NONE {
            count += 1;
            if count > PAYLOADS_MAX {
                return Err(Malformed::TooMany);
            }
            let next = PayloadType(cursor.u8()?);
            let critical = cursor.u8()? & CRITICAL != 0;
            let len = usize::from(cursor.u16()?);
            let body_len = len.checked_sub(PAYLOAD_HEADER_LEN).ok_or(Malformed::Length)?;
            let offset = message.len() - cursor.remaining();
            let body = cursor.take(body_len)?;
            if kind == PayloadType::SK || kind == PayloadType::SKF {
                let fragment = kind == PayloadType::SKF;
                contents.encrypted = Some(Encrypted { first: next, fragment, body, offset });
                break;
            }
            contents.sort(kind, critical, body)?;
            kind = next;
        }
        cursor.finish()?;
        Ok(contents)
    }

    fn sort(&mut self, kind: PayloadType, critical: bool, body: &'a [u8]) -> Result<(), Malformed> {
        let once = |place: &mut Option<&'a [u8]>| match place.replace(body) {
            None => Ok(()),
            Some(_) => Err(Malformed::Duplicate(kind.0)),
        };
        match kind {
            PayloadType::SA => once(&mut self.sa)?,
            PayloadType::KE => once(&mut self.ke)?,
            PayloadType::ID_I => once(&mut self.id_i)?,
            PayloadType::ID_R => once(&mut self.id_r)?,
            PayloadType::AUTH => once(&mut self.auth)?,
            PayloadType::NONCE => once(&mut self.nonce)?,
            PayloadType::TS_I => once(&mut self.ts_i)?,
            PayloadType::TS_R => once(&mut self.ts_r)?,
            PayloadType::CP => once(&mut self.cp)?,
            PayloadType::EAP => once(&mut self.eap)?,
            PayloadType::NOTIFY => self.notifies.push(Notify::parse(body)?),
            PayloadType::DELETE => self.deletes.push(Delete::parse(body)?),
            PayloadType::CERT => self.certificates.extend(body.strip_prefix(&[ENCODING_X509])),
            PayloadType::CERTREQ => self.asks_for_certificate = true,
            PayloadType::VENDOR_ID => {}
            _ => self.unknown_critical = self.unknown_critical.or(critical.then_some(kind)),
        }
        Ok(())
    }

    /// Parses the proposals of the SA payload.
    pub(crate) fn proposals(&self) -> Result<Vec<Proposal>, Malformed> {
        Proposal::parse_all(require(self.sa, PayloadType::SA)?)
    }

    /// Returns the Key Exchange payload, if there is one.
    pub(crate) fn key_exchange(&self) -> Result<Option<KeyExchange<'a>>, Malformed> {
        self.ke.map(KeyExchange::parse).transpose()
    }

    /// Returns the nonce, which must have 16 to 256 bytes (RFC 7296 section 3.9).
    pub(crate) fn nonce(&self) -> Result<&'a [u8], Malformed> {
        let nonce = require(self.nonce, PayloadType::NONCE)?;
        if (16..=256).contains(&nonce.len()) { Ok(nonce) } else { Err(Malformed::Length) }
    }

    /// Returns the body of IDi.
    pub(crate) fn id_i(&self) -> Result<&'a [u8], Malformed> {
        require(self.id_i, PayloadType::ID_I)
    }

    /// Returns the body of an IKE message's IDr (responder identification) payload.
    pub(crate) fn id_r(&self) -> Result<&'a [u8], Malformed> {
        require(self.id_r, PayloadType::ID_R)
    }

    /// Returns the authentication method and data (RFC 7296 section 3.8), if there is an AUTH
    /// payload.
    pub(crate) fn auth(&self) -> Result<Option<(u8, &'a [u8])>, Malformed> {
        let Some(body) = self.auth else { return Ok(None) };
        let mut cursor = Cursor::new(body);
        let method = cursor.u8()?;
        cursor.take(3)?;
        Ok(Some((method, cursor.rest())))
    }

    /// Returns the CFG_REQUEST of the Configuration payload, if there is one.
    pub(crate) fn configuration(&self) -> Result<Option<ConfigurationRequest>, Malformed> {
        self.cp.map_or(Ok(None), ConfigurationRequest::parse)
    }

    /// Returns the bodies of TSi and TSr.
    pub(crate) fn selectors(&self) -> Result<(&'a [u8], &'a [u8]), Malformed> {
        Ok((require(self.ts_i, PayloadType::TS_I)?, require(self.ts_r, PayloadType::TS_R)?))
    }

    /// Returns the first Notify payload of this type in an IKE message.
    pub(crate) fn notify(&self, kind: NotifyType) -> Option<&Notify<'a>> {
        self.notifies.iter().find(|notify| notify.kind == kind)
    }

    /// Returns the first Notify payload that reports an error.
    pub(crate) fn error(&self) -> Option<&Notify<'a>> {
        self.notifies.iter().find(|notify| notify.kind.is_error())
    }
}

fn require<T>(payload: Option<T>, kind: PayloadType) -> Result<T, Malformed> {
    payload.ok_or(Malformed::Missing(kind.0))
}

/// An ordered list of IKE payloads to send.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Chain(pub(crate) Vec<(PayloadType, Vec<u8>)>);

impl Chain {
    /// Creates an empty list of IKE payloads.
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    /// Appends a payload to the list of IKE payloads to send.
    pub(crate) fn push(&mut self, kind: PayloadType, body: Vec<u8>) -> &mut Self {
        self.0.push((kind, body));
        self
    }

    /// Appends a Notify payload.
    pub(crate) fn notify(&mut self, notify: &Notify<'_>) -> &mut Self {
        self.push(PayloadType::NOTIFY, notify.emit())
    }

    /// Returns the body of the first payload of this type in a list of IKE payloads.
    pub(crate) fn body(&self, kind: PayloadType) -> Option<&[u8]> {
        self.0.iter().find(|(found, _)| *found == kind).map(|(_, body)| body.as_slice())
    }

    /// Returns the type of the first payload in a list of IKE payloads.
    pub(crate) fn first(&self) -> PayloadType {
        self.0.first().map_or(PayloadType::NONE, |(kind, _)| *kind)
    }

    /// Serializes a list of IKE payloads, each with its generic header.
    pub(crate) fn emit(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let next = self.0.iter().skip(1).map(|(kind, _)| *kind).chain([PayloadType::NONE]);
        for ((_, body), next) in self.0.iter().zip(next) {
            bytes.extend_from_slice(&payload_header(next, body.len()));
            bytes.extend_from_slice(body);
        }
        bytes
    }

    /// Creates a list of IKE payloads that has only one Notify payload.
    pub(crate) fn of(notify: &Notify<'_>) -> Self {
        Self::single(PayloadType::NOTIFY, notify.emit())
    }

    /// Creates a list of IKE payloads that has one payload.
    pub(crate) fn single(kind: PayloadType, body: Vec<u8>) -> Self {
        Self(vec![(kind, body)])
    }

    /// Appends a Key Exchange payload. `group` is the transform ID of the key exchange method.
    pub(crate) fn key_exchange(&mut self, group: u16, public: &[u8]) -> &mut Self {
        self.push(PayloadType::KE, KeyExchange { group, public }.emit())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain() -> Chain {
        let mut chain = Chain::new();
        chain.push(PayloadType::NONCE, vec![7; 16]);
        chain.notify(&Notify::new(NotifyType::COOKIE, &[1]));
        chain
    }

    #[test]
    fn payload_chain_round_trips_and_truncation_is_rejected() {
        let bytes = chain().emit();
        let contents = Payloads::parse(chain().first(), &bytes, 0).unwrap();
        assert_eq!(contents.nonce(), Ok(&[7; 16][..]));
        assert!(contents.notify(NotifyType::COOKIE).is_some());
        assert_eq!(contents.id_i(), Err(Malformed::Missing(35)));
        for len in 0..bytes.len() {
            assert!(Payloads::parse(PayloadType::NONCE, &bytes[..len], 0).is_err(), "{len}");
        }
    }

    #[test]
    fn duplicate_nonce_payload_is_rejected() {
        let mut twice = chain();
        twice.push(PayloadType::NONCE, vec![8; 16]);
        let bytes = twice.emit();
        let refused = Payloads::parse(twice.first(), &bytes, 0).unwrap_err();
        assert_eq!(refused, Malformed::Duplicate(40));
    }

    #[test]
    fn unknown_ike_payloads_are_skipped_unless_critical() {
        let mut unknown = Chain::new();
        unknown.push(PayloadType(200), vec![1, 2, 3]);
        let mut bytes = unknown.emit();
        let contents = Payloads::parse(unknown.first(), &bytes, 0).unwrap();
        assert_eq!(contents.unknown_critical, None);
        bytes[1] |= CRITICAL;
        let contents = Payloads::parse(unknown.first(), &bytes, 0).unwrap();
        assert_eq!(contents.unknown_critical, Some(PayloadType(200)));
    }

    #[test]
    fn ike_message_with_data_after_the_encrypted_payload_is_rejected() {
        let mut encrypted = Chain::new();
        encrypted.push(PayloadType::SK, vec![0; 20]);
        let mut bytes = encrypted.emit();
        let contents = Payloads::parse(PayloadType::SK, &bytes, 0).unwrap();
        assert_eq!(contents.encrypted.unwrap().offset, PAYLOAD_HEADER_LEN);
        bytes.push(0);
        assert_eq!(Payloads::parse(PayloadType::SK, &bytes, 0).unwrap_err(), Malformed::Length);
    }
}
