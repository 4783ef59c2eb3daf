//! The algorithms of IKE SAs and Child SAs, and the selection of a suite from a peer's proposals
//! (RFC 7296 sections 2.7 and 3.3.6). RFC 8247 section 2 recommends which algorithms to offer.

mod syntax;

use holdfast_crypto::{
    AeadAlgorithm, BlockMode, Composition, Group, IntegrityAlgorithm, Kem, PrfAlgorithm,
};

use crate::codec::{NONE, Proposal, Protocol, Transform, TransformType};
use crate::exchanges::intermediate::answer_to;

const ENCR_AES_CBC: u16 = 12;
const ENCR_AES_CTR: u16 = 13;
const ENCR_AES_GCM_16: u16 = 20;
const ENCR_NULL_AUTH_AES_GMAC: u16 = 21;
const ENCR_CHACHA20_POLY1305: u16 = 28;

/// An encryption algorithm for IKE messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IkeEncryption {
    /// AES-GCM with a 16-byte ICV (RFC 5282).
    Gcm(AeadAlgorithm),
    /// AES-CBC with a 128-bit key; needs an integrity algorithm.
    Cbc128,
    /// AES-CBC with a 256-bit key; needs an integrity algorithm.
    Cbc256,
}

impl IkeEncryption {
    fn transform(self) -> Transform {
        let bits = match self {
            Self::Gcm(algorithm) => return aead_transform(algorithm),
            Self::Cbc128 => 128,
            Self::Cbc256 => 256,
        };
        Transform::new(TransformType::ENCR, ENCR_AES_CBC, Some(bits))
    }

    /// Returns the length of SK_ei or SK_er in bytes: the key, plus a 4-byte salt for GCM (RFC 5282
    /// section 7.1).
    pub(crate) const fn key_len(self) -> usize {
        match self {
            Self::Gcm(algorithm) => algorithm.key_len() + 4,
            Self::Cbc128 => 16,
            Self::Cbc256 => 32,
        }
    }

    const fn is_aead(self) -> bool {
        matches!(self, Self::Gcm(_))
    }
}

/// Returns the encryption transform of an algorithm. It has a Key Length attribute only if the
/// cipher supports several key lengths, which ChaCha20-Poly1305 does not (RFC 7634 section 4).
fn aead_transform(algorithm: AeadAlgorithm) -> Transform {
    use AeadAlgorithm as A;
    let (id, bits) = match algorithm {
        A::Aes128Gcm16 => (ENCR_AES_GCM_16, Some(128)),
        A::Aes192Gcm16 => (ENCR_AES_GCM_16, Some(192)),
        A::Aes256Gcm16 => (ENCR_AES_GCM_16, Some(256)),
        A::ChaCha20Poly1305 => (ENCR_CHACHA20_POLY1305, None),
        A::Aes128Gmac => (ENCR_NULL_AUTH_AES_GMAC, Some(128)),
        A::Aes192Gmac => (ENCR_NULL_AUTH_AES_GMAC, Some(192)),
        A::Aes256Gmac => (ENCR_NULL_AUTH_AES_GMAC, Some(256)),
        A::Composed(Composition { mode, .. }) => {
            let bits = mode.aes_key_len() as u16 * 8;
            (if mode.is_ctr() { ENCR_AES_CTR } else { ENCR_AES_CBC }, Some(bits))
        }
    };
    Transform::new(TransformType::ENCR, id, bits)
}

/// Returns the integrity transform of an encrypt-then-MAC algorithm. For an AEAD, a proposal has no
/// integrity transform, or NONE (RFC 7296 section 3.3.3).
fn integrity_transform(algorithm: AeadAlgorithm) -> Option<Transform> {
    let AeadAlgorithm::Composed(Composition { integrity, .. }) = algorithm else { return None };
    Some(Transform::new(TransformType::INTEG, integrity_id(integrity), None))
}

const fn prf_id(prf: PrfAlgorithm) -> u16 {
    match prf {
        PrfAlgorithm::HmacSha256 => 5,
        PrfAlgorithm::HmacSha384 => 6,
        PrfAlgorithm::HmacSha512 => 7,
        PrfAlgorithm::HmacSha1 => 2,
    }
}

const fn integrity_id(integrity: IntegrityAlgorithm) -> u16 {
    match integrity {
        IntegrityAlgorithm::HmacSha256_128 => 12,
        IntegrityAlgorithm::HmacSha384_192 => 13,
        IntegrityAlgorithm::HmacSha512_256 => 14,
        IntegrityAlgorithm::HmacSha1_96 => 2,
    }
}

/// The negotiated cryptographic algorithms of one IKE SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IkeSuite {
    /// The algorithm that encrypts the messages of an IKE SA.
    pub encryption: IkeEncryption,
    /// The integrity algorithm of an IKE SA, or `None` with an AEAD.
    pub integrity: Option<IntegrityAlgorithm>,
    /// The pseudorandom function (PRF) for key derivation.
    pub prf: PrfAlgorithm,
    /// The Diffie-Hellman group of an IKE SA.
    pub group: Group,
    /// The additional key exchange that follows Diffie-Hellman, if there is one (RFC 9370).
    pub additional: Option<Kem>,
}

impl IkeSuite {
    /// Returns a proposal that offers or accepts exactly these IKE SA algorithms.
    pub(crate) fn proposal(&self, number: u8, spi: Vec<u8>) -> Proposal {
        let of = |kind, id| Transform::new(kind, id, None);
        let mut transforms = vec![self.encryption.transform()];
        transforms.push(of(TransformType::PRF, prf_id(self.prf)));
        transforms.extend(self.integrity.map(|it| of(TransformType::INTEG, integrity_id(it))));
        transforms.push(of(TransformType::DH, self.group.transform_id()));
        transforms.extend(self.additional.map(|it| of(TransformType::ADDKE1, it.transform_id())));
        Proposal { number, protocol: Some(Protocol::Ike), spi, transforms }
    }

    /// Returns whether the proposal `offer` allows these IKE SA algorithms.
    pub(crate) fn is_in(&self, offer: &Proposal) -> bool {
        let has = |kind, id| offer.transforms.contains(&Transform::new(kind, id, None));
        offer.protocol == Some(Protocol::Ike)
            && only_known_types(offer, IKE_TYPES)
            && offer.transforms.contains(&self.encryption.transform())
            && has(TransformType::PRF, prf_id(self.prf))
            && self.integrity.is_none_or(|it| has(TransformType::INTEG, integrity_id(it)))
            && has(TransformType::DH, self.group.transform_id())
            && answer_to(offer, self.additional).is_some()
    }
}

/// The algorithms that may be combined into a suite for an IKE SA. Each list is in order of
/// preference.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct IkeProposal {
    /// The encryption algorithms that an IKE proposal allows. AEAD and non-AEAD algorithms cannot
    /// be mixed.
    pub encryption: Vec<IkeEncryption>,
    /// The integrity algorithms that an IKE proposal allows; empty with AEAD.
    pub integrity: Vec<IntegrityAlgorithm>,
    /// The pseudorandom functions (PRFs) that an IKE proposal allows.
    pub prf: Vec<PrfAlgorithm>,
    /// The Diffie-Hellman groups that an IKE proposal allows.
    pub groups: Vec<Group>,
    /// Additional key exchanges (RFC 9370). A `None` entry makes the additional exchange optional.
    pub additional: Vec<Option<Kem>>,
}

impl IkeProposal {
    /// Returns the default IKE proposals: AES-GCM first, then AES-CBC with HMAC-SHA2.
    #[must_use]
    pub fn defaults() -> Vec<Self> {
        let gcm = [AeadAlgorithm::Aes256Gcm16, AeadAlgorithm::Aes128Gcm16];
        let gcm = Self {
            encryption: gcm.map(IkeEncryption::Gcm).into(),
            integrity: Vec::new(),
            prf: vec![PrfAlgorithm::HmacSha256, PrfAlgorithm::HmacSha384, PrfAlgorithm::HmacSha512],
            groups: Group::STRONG.to_vec(),
            additional: vec![Some(Kem::MlKem768), None],
        };
        let cbc = Self {
            encryption: vec![IkeEncryption::Cbc256, IkeEncryption::Cbc128],
            integrity: vec![
                IntegrityAlgorithm::HmacSha256_128,
                IntegrityAlgorithm::HmacSha384_192,
                IntegrityAlgorithm::HmacSha512_256,
            ],
            ..gcm.clone()
        };
        vec![gcm, cbc]
    }

    /// Returns whether two IKE proposals have a combination of algorithms in common.
    #[must_use]
    pub fn intersects(&self, other: &Self) -> bool {
        fn share<T: PartialEq>(own: &[T], other: &[T]) -> bool {
            own.iter().any(|it| other.contains(it))
        }
        share(&self.encryption, &other.encryption)
            && (self.integrity.is_empty() || share(&self.integrity, &other.integrity))
            && share(&self.prf, &other.prf)
            && share(&self.groups, &other.groups)
            && share(&self.additional, &other.additional)
    }

    /// Returns the configuration keywords of the weak algorithms in this proposal.
    #[must_use]
    pub fn weak(&self) -> Vec<&'static str> {
        let integrity = self.integrity.iter().any(|integrity| integrity.is_weak());
        let prf = self.prf.iter().any(|prf| prf.is_weak());
        let group = self.groups.iter().any(|group| group.is_weak());
        named(&[(integrity, "sha1"), (prf, "prfsha1"), (group, "modp1024")])
    }

    /// Splits the proposal into a part that requires an additional key exchange and a part that has
    /// none, as far as it allows them. A peer without RFC 9370 skips every proposal that mentions
    /// such an exchange, even an optional one.
    pub(crate) fn split(&self) -> impl Iterator<Item = Self> {
        let prefers_hybrid = self.additional.first().is_some_and(Option::is_some);
        let parts: (Vec<_>, Vec<_>) =
            self.additional.iter().copied().partition(|kem| kem.is_some() == prefers_hybrid);
        let parts = [parts.0, parts.1].into_iter().filter(|part| !part.is_empty());
        parts.map(|additional| Self { additional, ..self.clone() })
    }

    /// Returns whether the proposal requires an additional key exchange.
    pub(crate) fn is_hybrid(&self) -> bool {
        !self.additional.contains(&None)
    }

    /// Returns an offer of everything that this proposal allows, except optional additional key
    /// exchanges; see [`Self::split`].
    pub(crate) fn offer(&self, number: u8, spi: Vec<u8>) -> Proposal {
        let of = |kind, id| Transform::new(kind, id, None);
        let mut transforms: Vec<_> = self.encryption.iter().map(|e| e.transform()).collect();
        transforms.extend(self.prf.iter().map(|prf| of(TransformType::PRF, prf_id(*prf))));
        let integrity = self.integrity.iter();
        transforms.extend(integrity.map(|i| of(TransformType::INTEG, integrity_id(*i))));
        let groups = self.groups.iter();
        transforms.extend(groups.map(|group| of(TransformType::DH, group.transform_id())));
        let additional = self.additional.iter().flatten().filter(|_| self.is_hybrid());
        transforms.extend(additional.map(|kem| of(TransformType::ADDKE1, kem.transform_id())));
        Proposal { number, protocol: Some(Protocol::Ike), spi, transforms }
    }

    /// Chooses allowed IKE SA algorithms from one of the peer's proposals. Prefers the group of the
    /// KE payload, because another group would cost a round trip.
    fn choose(&self, offer: &Proposal, ke_group: u16) -> Option<IkeSuite> {
        if offer.protocol != Some(Protocol::Ike) || !only_known_types(offer, IKE_TYPES) {
            return None;
        }
        let offers = |kind, id| offer.of(kind).any(|transform| transform.id == id);
        let encryption = *self.encryption.iter().find(|encryption| {
            offer.of(TransformType::ENCR).any(|transform| *transform == encryption.transform())
        })?;
        let prf = *self.prf.iter().find(|prf| offers(TransformType::PRF, prf_id(**prf)))?;
        let integrity = if encryption.is_aead() {
            None
        } else {
            let chosen = self.integrity.iter();
            Some(*chosen.clone().find(|x| offers(TransformType::INTEG, integrity_id(**x)))?)
        };
        let group = choose_group(&self.groups, offer, ke_group)?;
        let additional = self.additional.iter().find(|it| answer_to(offer, **it).is_some());
        Some(IkeSuite { encryption, integrity, prf, group, additional: *additional? })
    }
}

/// Returns the algorithm keywords of those (flag, keyword) pairs whose flag is set.
fn named(words: &[(bool, &'static str)]) -> Vec<&'static str> {
    words.iter().filter(|(applies, _)| *applies).map(|(_, word)| *word).collect()
}

const IKE_TYPES: &[TransformType] =
    &[TransformType::ENCR, TransformType::PRF, TransformType::INTEG, TransformType::DH];
const ESP_TYPES: &[TransformType] =
    &[TransformType::ENCR, TransformType::INTEG, TransformType::DH, TransformType::ESN];

/// Returns whether all transform types of an offer are known. A proposal with an unknown type is
/// unacceptable as a whole (RFC 7296 section 3.3.6).
fn only_known_types(offer: &Proposal, known: &[TransformType]) -> bool {
    // `answer_to` handles additional key exchanges.
    let mut kinds = offer.transforms.iter().map(|transform| transform.kind);
    kinds.all(|kind| known.contains(&kind) || kind.is_additional())
}

fn choose_group(allowed: &[Group], offer: &Proposal, ke_group: u16) -> Option<Group> {
    let offered = |group: &Group| {
        offer.of(TransformType::DH).any(|transform| transform.id == group.transform_id())
    };
    let of_ke = Group::from_transform_id(ke_group).filter(|group| allowed.contains(group));
    of_ke.filter(offered).or_else(|| allowed.iter().copied().find(offered))
}

/// Chooses the suite of an IKE SA, and returns it with the number and SPI of the chosen offer. Our
/// order of preference decides, not the order of the peer's offers.
pub(crate) fn choose_ike(
    allowed: &[IkeProposal],
    offers: &[Proposal],
    ke_group: u16,
) -> Option<(IkeSuite, u8, Vec<u8>)> {
    allowed.iter().find_map(|proposal| {
        offers.iter().find_map(|offer| {
            let suite = proposal.choose(offer, ke_group)?;
            Some((suite, offer.number, offer.spi.clone()))
        })
    })
}

/// Whether extended (64-bit) sequence numbers are negotiated (RFC 4303 section 2.2.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EsnPolicy {
    /// Use only 32-bit ESP sequence numbers.
    Never,
    /// Use 64-bit sequence numbers if the peer offers them.
    #[default]
    Allow,
    /// Refuse Child SAs without 64-bit sequence numbers.
    Require,
}

/// The algorithms of one Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ChildSuite {
    pub(crate) cipher: AeadAlgorithm,
    pub(crate) esn: bool,
    /// The Diffie-Hellman group for PFS, if the exchange has one.
    pub(crate) group: Option<Group>,
    /// The additional key exchange that follows Diffie-Hellman, if there is one (RFC 9370).
    pub(crate) additional: Option<Kem>,
}

impl ChildSuite {
    /// Creates a set of Child SA algorithms without a key exchange, as used in IKE_AUTH.
    pub(crate) const fn plain(cipher: AeadAlgorithm, esn: bool) -> Self {
        Self { cipher, esn, group: None, additional: None }
    }

    /// Returns a proposal that offers or accepts exactly these Child SA algorithms.
    pub(crate) fn proposal(&self, number: u8, spi: Vec<u8>) -> Proposal {
        let of = |kind, id| Transform::new(kind, id, None);
        let mut transforms = vec![aead_transform(self.cipher)];
        transforms.extend(integrity_transform(self.cipher));
        transforms.extend(self.group.map(|it| of(TransformType::DH, it.transform_id())));
        transforms.extend(self.additional.map(|it| of(TransformType::ADDKE1, it.transform_id())));
        transforms.push(of(TransformType::ESN, self.esn.into()));
        Proposal { number, protocol: Some(Protocol::Esp), spi, transforms }
    }

    /// Returns a proposal that offers these Child SA algorithms, with `groups` as alternatives to
    /// their own Diffie-Hellman group.
    pub(crate) fn offer(&self, number: u8, spi: Vec<u8>, groups: &[Group]) -> Proposal {
        let mut proposal = self.proposal(number, spi);
        let others = groups.iter().filter(|group| self.group != Some(**group));
        let others = others.map(|g| Transform::new(TransformType::DH, g.transform_id(), None));
        // Insert the other groups just before the ESN transform.
        let place = proposal.transforms.len().saturating_sub(1);
        proposal.transforms.splice(place..place, others);
        proposal
    }
}

/// The algorithms that may be combined into a suite for a Child SA. Each list is in order of
/// preference.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EspProposal {
    /// The ciphers that an ESP proposal allows. AES-GMAC, which does not encrypt (RFC 4543), is
    /// used only if it is listed here explicitly.
    pub ciphers: Vec<AeadAlgorithm>,
    /// The Diffie-Hellman groups for PFS when rekeying. An empty list does not require PFS, but
    /// allows the groups in [`Connection::rekey_groups`](crate::Connection::rekey_groups).
    pub groups: Vec<Group>,
    /// Additional key exchanges (RFC 9370). A `None` entry makes the additional exchange optional.
    pub additional: Vec<Option<Kem>>,
}

impl EspProposal {
    /// Returns the default ESP proposals: AES-GCM first, then AES-CBC with HMAC-SHA2-256, which
    /// every implementation supports (RFC 8221 sections 5 and 6).
    #[must_use]
    pub fn defaults() -> Vec<Self> {
        let integrity = IntegrityAlgorithm::HmacSha256_128;
        let cbc = [BlockMode::Cbc256, BlockMode::Cbc128]
            .map(|mode| AeadAlgorithm::Composed(Composition { mode, integrity }));
        let gcm = vec![AeadAlgorithm::Aes256Gcm16, AeadAlgorithm::Aes128Gcm16];
        let additional = vec![Some(Kem::MlKem768), None];
        let of = |ciphers| Self { ciphers, groups: Vec::new(), additional: additional.clone() };
        [gcm, cbc.to_vec()].map(of).into()
    }

    /// Returns the configuration keywords of the weak algorithms in this proposal.
    #[must_use]
    pub fn weak(&self) -> Vec<&'static str> {
        let is_weak = |cipher: &AeadAlgorithm| matches!(cipher, AeadAlgorithm::Composed(both) if both.integrity.is_weak());
        let group = self.groups.iter().any(|group| group.is_weak());
        named(&[(self.ciphers.iter().any(is_weak), "sha1"), (group, "modp1024")])
    }

    fn choose(&self, offer: &Proposal, request: ChildRequest<'_>) -> Option<ChildSuite> {
        if offer.protocol != Some(Protocol::Esp) || !only_known_types(offer, ESP_TYPES) {
            return None;
        }
        let offers = |kind, id| offer.of(kind).any(|transform| transform.id == id);
        let cipher = *self.ciphers.iter().find(|cipher| {
            let wanted = aead_transform(**cipher);
            offer.of(TransformType::ENCR).any(|transform| *transform == wanted)
                // For an AEAD, ignore integrity transforms, which are meant for other ciphers or
                // were included by mistake.
                && integrity_transform(**cipher)
                    .is_none_or(|wanted| offers(TransformType::INTEG, wanted.id))
        })?;
        let esn = choose_esn(offer, request.esn)?;
        let group = self.choose_group(offer, request)?;
        let additional = self.choose_additional(offer, request, group)?;
        Some(ChildSuite { cipher, esn, group, additional })
    }

    /// Chooses a Child SA's additional key exchange (RFC 9370), which follows the Diffie-Hellman
    /// exchange in `group`. A Child SA created in IKE_AUTH never has one, even if the peer lists
    /// one there for later rekeys.
    fn choose_additional(
        &self,
        offer: &Proposal,
        request: ChildRequest<'_>,
        group: Option<Group>,
    ) -> Option<Option<Kem>> {
        if request.ke_group.is_none() {
            return Some(None);
        }
        let fits = |kem: &&Option<Kem>| group.is_some() || kem.is_none();
        let mut allowed = self.additional.iter().filter(fits);
        allowed.find(|kem| answer_to(offer, **kem).is_some()).copied()
    }

    /// Returns the preferred additional key exchange if the proposal makes one mandatory.
    pub(crate) fn required_kem(&self) -> Option<Kem> {
        self.additional.first().copied().flatten().filter(|_| !self.additional.contains(&None))
    }

    /// Chooses a Child SA's Diffie-Hellman group for PFS from the peer's offer. `Some(None)` means
    /// no key exchange, and `None` means that the offer is unacceptable.
    fn choose_group(&self, offer: &Proposal, request: ChildRequest<'_>) -> Option<Option<Group>> {
        let may_omit = !offer.mentions(TransformType::DH)
            || offer.of(TransformType::DH).any(|transform| transform.id == NONE);
        // IKE_AUTH has no KE payload, so no group can be chosen there. Some peers list the group
        // for their later rekeys, although they must not (section 1.2).
        let Some(ke_group) = request.ke_group else { return Some(None) };
        let allowed = if self.groups.is_empty() { request.groups } else { &self.groups };
        match choose_group(allowed, offer, ke_group) {
            Some(group) => Some(Some(group)),
            None if may_omit && self.groups.is_empty() => Some(None),
            None => None,
        }
    }
}

/// The inputs, other than the proposals, for choosing a Child SA's suite.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChildRequest<'a> {
    pub(crate) esn: EsnPolicy,
    /// The group of the KE payload. It is `Some(0)` in a CREATE_CHILD_SA without a KE payload, and
    /// `None` in IKE_AUTH.
    pub(crate) ke_group: Option<u16>,
    /// The Diffie-Hellman groups that are allowed for a Child SA if our ESP proposal names none.
    pub(crate) groups: &'a [Group],
}

/// Chooses whether to use extended sequence numbers. The ESN transform is mandatory for ESP
/// (RFC 7296 section 3.3.3), but an offer that omits it is harmless and is taken to mean 32-bit
/// numbers.
fn choose_esn(offer: &Proposal, policy: EsnPolicy) -> Option<bool> {
    let extended = offer.of(TransformType::ESN).any(|transform| transform.id == 1);
    let plain = !offer.mentions(TransformType::ESN)
        || offer.of(TransformType::ESN).any(|transform| transform.id == 0);
    match policy {
        EsnPolicy::Allow if extended => Some(true),
        EsnPolicy::Never | EsnPolicy::Allow => plain.then_some(false),
        EsnPolicy::Require => extended.then_some(true),
    }
}

/// Chooses the algorithm suite of a Child SA from the peer's offers; returns it with the chosen
/// offer's number and SPI.
pub(crate) fn choose_child(
    allowed: &[EspProposal],
    offers: &[Proposal],
    request: ChildRequest<'_>,
) -> Option<(ChildSuite, u8, u32)> {
    allowed.iter().find_map(|proposal| {
        proposal.ciphers.iter().find_map(|cipher| {
            let single = EspProposal { ciphers: vec![*cipher], ..proposal.clone() };
            offers.iter().find_map(|offer| {
                let spi = offer.spi.as_slice().try_into().map(u32::from_be_bytes).ok()?;
                Some((single.choose(offer, request)?, offer.number, spi))
            })
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::ProposalError;

    fn chosen(ours: &str, theirs: &str) -> Option<AeadAlgorithm> {
        let theirs: EspProposal = theirs.parse().unwrap();
        let offers: Vec<Proposal> = (1..)
            .zip(&theirs.ciphers)
            .map(|(number, cipher)| ChildSuite::plain(*cipher, true).proposal(number, vec![1; 4]))
            .collect();
        let request = ChildRequest { esn: EsnPolicy::Allow, ke_group: None, groups: &[] };
        let suite = choose_child(&[ours.parse().unwrap()], &offers, request);
        suite.map(|(suite, ..)| suite.cipher)
    }

    #[test]
    fn each_esp_aead_is_negotiated_only_by_its_own_transform() {
        let words = [
            "aes128gcm16",
            "aes192gcm16",
            "aes256gcm16",
            "chacha20poly1305",
            "aes128gmac",
            "aes192gmac",
            "aes256gmac",
        ];
        for (word, algorithm) in words.iter().zip(AeadAlgorithm::ALL) {
            assert_eq!(chosen(word, word), Some(*algorithm));
            for other in words.iter().filter(|other| *other != word) {
                assert_eq!(chosen(word, other), None, "{word} {other}");
            }
        }
        assert_eq!(
            chosen("chacha20poly1305-aes192gcm16", "aes128gcm16-aes192gcm16"),
            Some(AeadAlgorithm::Aes192Gcm16)
        );
    }

    #[test]
    fn esp_cipher_and_integrity_algorithm_are_negotiated_as_a_pair() {
        let modes = ["aes128", "aes192", "aes256", "aes128ctr", "aes192ctr", "aes256ctr"];
        let hashes = ["sha256", "sha384", "sha512", "sha1"];
        let words: Vec<String> =
            modes.iter().flat_map(|mode| hashes.map(|hash| format!("{mode}-{hash}"))).collect();
        for (word, composition) in words.iter().zip(Composition::all()) {
            assert_eq!(chosen(word, word), Some(AeadAlgorithm::Composed(composition)));
            for other in words.iter().filter(|other| *other != word) {
                assert_eq!(chosen(word, other), None, "{word} {other}");
            }
            assert_eq!(chosen(word, "aes256gcm16"), None);
        }
        for (text, why) in [
            ("aes256", ProposalError::Without("integrity algorithm")),
            ("aes256gcm16-sha256", ProposalError::Misplaced("sha256".to_owned())),
            ("aes256-aes256gcm16-sha256", ProposalError::Mixed),
        ] {
            assert_eq!(text.parse::<EspProposal>(), Err(why));
        }
    }

    fn chosen_by_default(transforms: &[(TransformType, u16, Option<u16>)]) -> Option<ChildSuite> {
        let transforms =
            transforms.iter().map(|(kind, id, bits)| Transform::new(*kind, *id, *bits));
        let transforms = transforms.collect();
        let offer =
            Proposal { number: 1, protocol: Some(Protocol::Esp), spi: vec![1; 4], transforms };
        let request = ChildRequest { esn: EsnPolicy::Allow, ke_group: None, groups: &[] };
        choose_child(&EspProposal::defaults(), &[offer], request).map(|(suite, ..)| suite)
    }

    #[test]
    fn superfluous_dh_and_integrity_transforms_in_ike_auth_are_ignored() {
        use TransformType as T;
        let gcm = (T::ENCR, ENCR_AES_GCM_16, Some(256));
        let suite = ChildSuite::plain(AeadAlgorithm::Aes256Gcm16, false);
        // Add the group for a later rekey, or an integrity algorithm next to an AEAD.
        for also in [(T::DH, 14, None), (T::DH, 31, None), (T::DH, 2, None), (T::INTEG, 12, None)] {
            assert_eq!(chosen_by_default(&[gcm, also]), Some(suite), "{also:?}");
        }
        assert_eq!(chosen_by_default(&[gcm, (T(99), 1, None)]), None);
    }

    /// Checks the mandatory transforms and attributes of a proposal (RFC 7296 sections 2.18, 3.3.5
    /// and 3.3.6).
    #[test]
    fn proposal_without_mandatory_key_length_or_dh_group_is_rejected() {
        use TransformType as T;
        let without_length = [(T::ENCR, ENCR_AES_CBC, None), (T::INTEG, 12, None)];
        assert_eq!(chosen_by_default(&without_length), None);
        for (group, is_taken) in [(Some(19), true), (Some(NONE), false), (None, false)] {
            let mut offer = IkeProposal::defaults()[0].offer(1, vec![1; 8]);
            offer.transforms.retain(|transform| transform.kind != T::DH);
            offer.transforms.extend(group.map(|id| Transform::new(T::DH, id, None)));
            let chosen = choose_ike(&IkeProposal::defaults(), &[offer], 19);
            assert_eq!(chosen.is_some(), is_taken, "{group:?}");
        }
    }

    #[test]
    fn peers_without_an_aead_get_a_child_sa_by_default() {
        use TransformType as T;
        let integrity = IntegrityAlgorithm::HmacSha256_128;
        for (bits, mode) in [(256, BlockMode::Cbc256), (128, BlockMode::Cbc128)] {
            let cbc = [(T::ENCR, ENCR_AES_CBC, Some(bits)), (T::INTEG, 12, None)];
            let cipher = AeadAlgorithm::Composed(Composition { mode, integrity });
            let expected = ChildSuite::plain(cipher, false);
            assert_eq!(chosen_by_default(&cbc), Some(expected));
            let both = [cbc[0], cbc[1], (T::ENCR, ENCR_AES_GCM_16, Some(128))];
            let preferred = chosen_by_default(&both).map(|suite| suite.cipher);
            assert_eq!(preferred, Some(AeadAlgorithm::Aes128Gcm16));
        }
    }

    #[test]
    fn weak_algorithms_are_not_in_the_defaults_and_are_reported_when_configured() {
        assert!(IkeProposal::defaults().iter().all(|proposal| proposal.weak().is_empty()));
        assert!(EspProposal::defaults().iter().all(|proposal| proposal.weak().is_empty()));
        let ike: IkeProposal = "aes256-aes128-sha1-sha256-modp1024-ecp256".parse().unwrap();
        assert_eq!(ike.weak(), ["sha1", "prfsha1", "modp1024"]);
        let gcm: IkeProposal = "aes256gcm16-prfsha1-modp2048".parse().unwrap();
        assert_eq!(gcm.weak(), ["prfsha1"]);
        let esp: EspProposal = "aes256-aes128-sha1-modp1024".parse().unwrap();
        assert_eq!(esp.weak(), ["sha1", "modp1024"]);
    }

    #[test]
    fn default_esp_ciphers_encrypt_and_esp_only_ciphers_are_rejected_for_ike() {
        for proposal in EspProposal::defaults() {
            assert!(proposal.ciphers.iter().all(|cipher| cipher.encrypts()));
        }
        for word in ["aes128gmac", "chacha20poly1305", "aes192gcm16"] {
            let ike = format!("{word}-prfsha256-ecp256");
            assert_eq!(
                ike.parse::<IkeProposal>(),
                Err(ProposalError::Misplaced(word.to_owned())),
                "not for IKE's own messages"
            );
        }
    }
}
