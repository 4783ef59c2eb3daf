//! One set of algorithms that a client and the members have, for clients that are told one and offer no other.

use super::Unusable;
use holdfast_crypto::{
    AeadAlgorithm, BlockMode, Composition, Group, IntegrityAlgorithm, PrfAlgorithm,
};
use holdfast_ike::{Connection, IkeEncryption, IkeProposal, IkeSuite};

pub(super) const GCM_256: IkeEncryption = IkeEncryption::Gcm(AeadAlgorithm::Aes256Gcm16);
pub(super) const GCM_128: IkeEncryption = IkeEncryption::Gcm(AeadAlgorithm::Aes128Gcm16);

pub(super) const fn cbc(mode: BlockMode, integrity: IntegrityAlgorithm) -> AeadAlgorithm {
    AeadAlgorithm::Composed(Composition { mode, integrity })
}

/// What a client knows, the best first, in its own words.
#[derive(Debug)]
pub(super) struct Known {
    pub(super) encryption: &'static [(IkeEncryption, &'static str)],
    /// For the pseudorandom function, and for integrity beside a cipher that has none.
    pub(super) hashes: &'static [(PrfAlgorithm, &'static str)],
    pub(super) groups: &'static [(Group, &'static str)],
    /// Each with its cipher and its integrity.
    pub(super) esp: &'static [(AeadAlgorithm, [&'static str; 2])],
}

/// What it is told, in its words.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Told {
    pub(super) encryption: &'static str,
    pub(super) hash: &'static str,
    pub(super) group: &'static str,
    pub(super) esp: [&'static str; 2],
    /// The group in which Child SAs are rekeyed; `None` when they do without.
    pub(super) rekey_group: Option<Group>,
}

impl Known {
    /// The first of the client's algorithms that the members take from peers of `connection`.
    pub(super) fn shared_with(&self, connection: &Connection) -> Result<Told, Unusable> {
        let missing = |key: &str| {
            Unusable::new(
                format!("the client supports none of the connection's {key}"),
                "add a proposal that the client supports; see docs/peers.md",
            )
        };
        let (encryption, hash, group) =
            self.ike(&connection.ike_proposals).ok_or_else(|| missing("ike_proposals"))?;
        let (esp, rekey_group) = self.esp(connection).ok_or_else(|| missing("esp_proposals"))?;
        Ok(Told { encryption, hash, group, esp, rekey_group })
    }

    fn ike(&self, allowed: &[IkeProposal]) -> Option<(&'static str, &'static str, &'static str)> {
        self.encryption.iter().find_map(|(encryption, its_word)| {
            self.groups.iter().find_map(|(group, group_word)| {
                self.hashes.iter().find_map(|(prf, hash_word)| {
                    let is_aead = matches!(encryption, IkeEncryption::Gcm(_));
                    let suite = IkeSuite {
                        encryption: *encryption,
                        integrity: (!is_aead).then(|| integrity_of(*prf)),
                        prf: *prf,
                        group: *group,
                        additional: None,
                    };
                    let is_allowed = allowed.iter().any(|proposal| proposal.allows(&suite));
                    is_allowed.then_some((*its_word, *hash_word, *group_word))
                })
            })
        })
    }

    fn esp(&self, connection: &Connection) -> Option<([&'static str; 2], Option<Group>)> {
        self.esp.iter().find_map(|(cipher, words)| {
            let mut proposals = connection.esp_proposals.iter();
            proposals.find_map(|proposal| {
                if !proposal.ciphers.contains(cipher) {
                    return None;
                }
                if proposal.groups.is_empty() {
                    return Some((*words, None));
                }
                let mut groups = self.groups.iter().map(|(group, _)| *group);
                let group = groups.find(|group| proposal.groups.contains(group))?;
                Some((*words, Some(group)))
            })
        })
    }
}

const fn integrity_of(prf: PrfAlgorithm) -> IntegrityAlgorithm {
    match prf {
        PrfAlgorithm::HmacSha256 => IntegrityAlgorithm::HmacSha256_128,
        PrfAlgorithm::HmacSha384 => IntegrityAlgorithm::HmacSha384_192,
        PrfAlgorithm::HmacSha512 => IntegrityAlgorithm::HmacSha512_256,
        PrfAlgorithm::HmacSha1 => IntegrityAlgorithm::HmacSha1_96,
    }
}
