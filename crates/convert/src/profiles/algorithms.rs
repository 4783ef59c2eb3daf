//! Selects one set of algorithms that both a client and the gateway support, for clients that offer
//! only the set in their profile.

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

/// The algorithms that a VPN client supports, in order of preference, each with the client's name
/// for it.
#[derive(Debug)]
pub(super) struct SupportedAlgorithms {
    pub(super) encryption: &'static [(IkeEncryption, &'static str)],
    /// The hashes that the VPN client supports for the PRF, and for integrity with a cipher that is
    /// not an AEAD.
    pub(super) hashes: &'static [(PrfAlgorithm, &'static str)],
    pub(super) groups: &'static [(Group, &'static str)],
    /// The ESP algorithms that the VPN client supports, each with the client's names for its cipher
    /// and its integrity algorithm.
    pub(super) esp: &'static [(AeadAlgorithm, [&'static str; 2])],
}

/// The algorithms that were selected for a VPN client, under the names that the client uses for
/// them.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SelectedAlgorithms {
    pub(super) encryption: &'static str,
    pub(super) hash: &'static str,
    pub(super) group: &'static str,
    pub(super) esp: [&'static str; 2],
    /// The Diffie-Hellman group for Child SA rekeys, or `None` without PFS.
    pub(super) rekey_group: Option<Group>,
}

impl SupportedAlgorithms {
    /// Returns the VPN client's most preferred algorithms that `connection` accepts.
    pub(super) fn shared_with(
        &self,
        connection: &Connection,
    ) -> Result<SelectedAlgorithms, Unusable> {
        let missing = |key: &str| {
            Unusable::new(
                format!("the client supports none of the connection's {key}"),
                "add a proposal that the client supports; see docs/peers.md",
            )
        };
        let (encryption, hash, group) =
            self.ike(&connection.ike_proposals).ok_or_else(|| missing("ike_proposals"))?;
        let (esp, rekey_group) = self.esp(connection).ok_or_else(|| missing("esp_proposals"))?;
        Ok(SelectedAlgorithms { encryption, hash, group, esp, rekey_group })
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
