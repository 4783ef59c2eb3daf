//! The Security Association payload (RFC 7296 section 3.3): proposals, transforms, attributes.

use super::{Cursor, Malformed, Writer};

/// The maximum number of proposals in one SA payload. Clients offer only a few, and each costs a
/// comparison with our list.
const PROPOSALS_MAX: usize = 32;
/// The maximum number of transforms in all proposals together. strongSwan's default has about 70.
const TRANSFORMS_MAX: usize = 512;

const PROPOSAL_FOLLOWS: u8 = 2;
const TRANSFORM_FOLLOWS: u8 = 3;
const PROPOSAL_HEADER_LEN: usize = 8;
const TRANSFORM_HEADER_LEN: usize = 8;
const ATTRIBUTE_KEY_LENGTH: u16 = 14;
/// The Attribute Format (AF) bit, which marks an attribute whose type and value fit in four bytes.
const ATTRIBUTE_SHORT: u16 = 0x8000;
/// The transform ID that stands for no algorithm.
pub(crate) const NONE: u16 = 0;

/// The protocol that a proposal negotiates an SA for, such as IKE or ESP (RFC 7296 section 3.3.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Ike,
    Ah,
    Esp,
}

impl Protocol {
    pub(crate) const fn from_wire(value: u8) -> Option<Self> {
        match value {
            1 => Some(Self::Ike),
            2 => Some(Self::Ah),
            3 => Some(Self::Esp),
            _ => None,
        }
    }

    pub(crate) const fn to_wire(self) -> u8 {
        match self {
            Self::Ike => 1,
            Self::Ah => 2,
            Self::Esp => 3,
        }
    }
}

/// A transform type (RFC 7296 section 3.3.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TransformType(pub(crate) u8);

impl TransformType {
    pub(crate) const ENCR: Self = Self(1);
    pub(crate) const PRF: Self = Self(2);
    pub(crate) const INTEG: Self = Self(3);
    pub(crate) const DH: Self = Self(4);
    pub(crate) const ESN: Self = Self(5);
    /// The first of the seven Additional Key Exchange types (RFC 9370 section 2.2.1).
    pub(crate) const ADDKE1: Self = Self(6);

    /// Returns whether this IKEv2 transform type is one of the Additional Key Exchange types.
    pub(crate) const fn is_additional(self) -> bool {
        matches!(self.0, 6..=12)
    }
}

/// A transform: one algorithm in a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transform {
    /// The transform type, such as encryption or PRF.
    pub(crate) kind: TransformType,
    /// The IKEv2 transform ID, whose meaning depends on the transform type.
    pub(crate) id: u16,
    /// The key length in bits, if the transform has a Key Length attribute.
    pub(crate) key_bits: Option<u16>,
    /// Whether the transform has an unknown attribute, which makes it unacceptable (RFC 7296
    /// section 3.3.6).
    pub(crate) foreign: bool,
}

impl Transform {
    pub(crate) const fn new(kind: TransformType, id: u16, key_bits: Option<u16>) -> Self {
        Self { kind, id, key_bits, foreign: false }
    }

    fn parse(body: &[u8]) -> Result<Self, Malformed> {
        let mut cursor = Cursor::new(body);
        let kind = TransformType(cursor.u8()?);
        cursor.u8()?;
        let mut transform = Self::new(kind, cursor.u16()?, None);
        while !cursor.is_empty() {
            let (attribute, value) = (cursor.u16()?, cursor.u16()?);
            if attribute == ATTRIBUTE_SHORT | ATTRIBUTE_KEY_LENGTH {
                transform.key_bits = Some(value);
            } else {
                transform.foreign = true;
                if attribute & ATTRIBUTE_SHORT == 0 {
                    cursor.take(value.into())?;
                }
            }
        }
        Ok(transform)
    }

    fn emit(&self, writer: &mut Writer, last: bool) {
        let attribute_len = if self.key_bits.is_some() { 4 } else { 0 };
        writer.u8(if last { 0 } else { TRANSFORM_FOLLOWS }).u8(0);
        writer.len16(TRANSFORM_HEADER_LEN + attribute_len);
        writer.u8(self.kind.0).u8(0).u16(self.id);
        if let Some(bits) = self.key_bits {
            writer.u16(ATTRIBUTE_SHORT | ATTRIBUTE_KEY_LENGTH).u16(bits);
        }
    }
}

/// A proposal of an IKEv2 SA payload, either offered in a request or chosen in a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Proposal {
    /// The number of the proposal in an IKEv2 SA payload, starting at 1. A response repeats the
    /// number of the offer that it accepts.
    pub(crate) number: u8,
    /// The protocol that the proposal is for, such as IKE or ESP, or `None` if it is unknown.
    pub(crate) protocol: Option<Protocol>,
    /// The sender's SPI for the SA that this IKEv2 proposal negotiates. Empty in IKE_SA_INIT.
    pub(crate) spi: Vec<u8>,
    /// The transforms (algorithms) of one proposal in an SA payload.
    pub(crate) transforms: Vec<Transform>,
}

impl Proposal {
    /// Returns whether both proposals have the same number, protocol and transforms, ignoring the
    /// SPI. A response must have exactly one transform of each type (RFC 7296 section 3.3.6).
    pub(crate) fn has_exactly(&self, other: &Self) -> bool {
        self.transforms.len() == other.transforms.len() && self.is_unchanged(other)
    }

    /// Adapts a response proposal to the transform types of `offer` (RFC 7296 section 2.7). Drops
    /// the types that were not offered, and adds NONE for an unused integrity algorithm or group if
    /// NONE was offered.
    pub(crate) fn answering(mut self, offer: Option<&Self>) -> Self {
        let Some(offer) = offer else { return self };
        self.transforms.retain(|transform| offer.mentions(transform.kind));
        for kind in [TransformType::INTEG, TransformType::DH] {
            if !self.mentions(kind) && offer.of(kind).any(|transform| transform.id == NONE) {
                self.transforms.push(Transform::new(kind, NONE, None));
            }
        }
        self
    }

    /// Parses a Security Association payload.
    ///
    /// # Errors
    /// If lengths and counts are inconsistent, or there are more than `PROPOSALS_MAX` proposals or
    /// `TRANSFORMS_MAX` transforms.
    pub(crate) fn parse_all(body: &[u8]) -> Result<Vec<Self>, Malformed> {
        let mut cursor = Cursor::new(body);
        let mut proposals = Vec::new();
        let mut transforms = 0;
        loop {
            let more = cursor.u8()?;
            cursor.u8()?;
            let length = usize::from(cursor.u16()?);
            let inner = length.checked_sub(4).ok_or(Malformed::Length)?;
            let proposal = Self::parse(cursor.take(inner)?)?;
            transforms += proposal.transforms.len();
            proposals.push(proposal);
            if proposals.len() > PROPOSALS_MAX || transforms > TRANSFORMS_MAX {
                return Err(Malformed::TooMany);
            }
            match more {
                0 => return cursor.finish().map(|()| proposals),
                PROPOSAL_FOLLOWS => {}
                _ => return Err(Malformed::Value),
            }
        }
    }

    fn parse(body: &[u8]) -> Result<Self, Malformed> {
        let mut cursor = Cursor::new(body);
        let number = cursor.u8()?;
        let protocol = Protocol::from_wire(cursor.u8()?);
        let spi_len = cursor.u8()?;
        let count = usize::from(cursor.u8()?);
        let spi = cursor.take(spi_len.into())?.to_vec();
        let mut transforms = Vec::with_capacity(count);
        while transforms.len() < count {
            let more = cursor.u8()?;
            cursor.u8()?;
            let length = usize::from(cursor.u16()?);
            let inner = length.checked_sub(4).ok_or(Malformed::Length)?;
            transforms.push(Transform::parse(cursor.take(inner)?)?);
            let wanted = if transforms.len() == count { 0 } else { TRANSFORM_FOLLOWS };
            if more != wanted {
                return Err(Malformed::Value);
            }
        }
        cursor.finish()?;
        Ok(Self { number, protocol, spi, transforms })
    }

    /// Returns the body of a Security Association payload with these proposals.
    pub(crate) fn emit_all(proposals: &[Self]) -> Vec<u8> {
        let mut writer = Writer::new();
        for (index, proposal) in proposals.iter().enumerate() {
            let mut inner = Writer::new();
            for (index, transform) in proposal.transforms.iter().enumerate() {
                transform.emit(&mut inner, index + 1 == proposal.transforms.len());
            }
            let inner = inner.into_bytes();
            let last = index + 1 == proposals.len();
            writer.u8(if last { 0 } else { PROPOSAL_FOLLOWS }).u8(0);
            writer.len16(PROPOSAL_HEADER_LEN + proposal.spi.len() + inner.len());
            writer.u8(proposal.number);
            writer.u8(proposal.protocol.map_or(0, Protocol::to_wire));
            writer.u8(u8::try_from(proposal.spi.len()).unwrap_or(u8::MAX));
            writer.u8(u8::try_from(proposal.transforms.len()).unwrap_or(u8::MAX));
            writer.bytes(&proposal.spi).bytes(&inner);
        }
        writer.into_bytes()
    }

    /// Returns a proposal's transforms of one type, except those with unknown attributes.
    pub(crate) fn of(&self, kind: TransformType) -> impl Iterator<Item = &Transform> {
        self.transforms.iter().filter(move |transform| transform.kind == kind && !transform.foreign)
    }

    /// Returns whether the IKEv2 proposal has any transform of this type.
    pub(crate) fn mentions(&self, kind: TransformType) -> bool {
        self.transforms.iter().any(|transform| transform.kind == kind)
    }

    /// Returns whether this proposal from a response has the same number, protocol and transforms
    /// as `offered`, with the transforms in any order.
    pub(crate) fn is_unchanged(&self, offered: &Self) -> bool {
        let within = |a: &Self, b: &Self| a.transforms.iter().all(|t| b.transforms.contains(t));
        (self.protocol, self.number) == (offered.protocol, offered.number)
            && within(self, offered)
            && within(offered, self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offer() -> Vec<Proposal> {
        let aes = |bits| Transform::new(TransformType::ENCR, 20, Some(bits));
        let none = Transform::new(TransformType::ESN, 0, None);
        let proposal = |number, transforms| Proposal {
            number,
            protocol: Some(Protocol::Esp),
            spi: vec![0, 0, 1, number],
            transforms,
        };
        vec![proposal(1, vec![aes(128), aes(256), none]), proposal(2, vec![aes(256), none])]
    }

    #[test]
    fn sa_payload_round_trips() {
        assert_eq!(Proposal::parse_all(&Proposal::emit_all(&offer())), Ok(offer()));
    }

    #[test]
    fn truncated_sa_payload_is_rejected() {
        let bytes = Proposal::emit_all(&offer());
        for len in 0..bytes.len() {
            assert!(Proposal::parse_all(&bytes[..len]).is_err(), "{len}");
        }
    }

    #[test]
    fn transform_with_an_unknown_attribute_is_not_selectable() {
        let mut bytes = Proposal::emit_all(&offer()[1..]);
        let attribute = 4 + 8 + 8;
        bytes[attribute + 1] = 77;
        let parsed = Proposal::parse_all(&bytes).unwrap();
        assert!(parsed[0].transforms[0].foreign);
        assert_eq!(parsed[0].of(TransformType::ENCR).count(), 0);
        assert!(parsed[0].mentions(TransformType::ENCR));
    }

    #[test]
    fn ike_response_proposal_has_the_transform_types_of_the_peers_offer() {
        let [aes, integrity, group, esn] = [
            (TransformType::ENCR, 20, Some(256)),
            (TransformType::INTEG, NONE, None),
            (TransformType::DH, NONE, None),
            (TransformType::ESN, 0, None),
        ]
        .map(|(kind, id, bits)| Transform::new(kind, id, bits));
        let other_group = Transform::new(TransformType::DH, 14, None);
        let answer = Proposal { transforms: vec![aes, esn], ..offer()[0].clone() };
        for (offered, expected) in [
            (vec![aes, integrity, other_group, group, esn], vec![aes, esn, integrity, group]),
            // Some peers omit a mandatory transform, or offer a group where none can be chosen.
            (vec![aes], vec![aes]),
            (vec![aes, other_group, esn], vec![aes, esn]),
        ] {
            let offer = Proposal { transforms: offered, ..answer.clone() };
            assert_eq!(answer.clone().answering(Some(&offer)).transforms, expected);
        }
    }

    #[test]
    fn sa_payload_with_too_many_proposals_is_rejected() {
        let many = vec![offer()[1].clone(); PROPOSALS_MAX + 1];
        assert_eq!(Proposal::parse_all(&Proposal::emit_all(&many)), Err(Malformed::TooMany));
    }
}
