//! Parses the proposal strings of the configuration.

use super::{EspProposal, IkeEncryption, IkeProposal};
use crate::error::ProposalError;
use holdfast_crypto::{
    AeadAlgorithm, BlockMode, Composition, Group, IntegrityAlgorithm, Kem, PrfAlgorithm,
};
use std::str::FromStr;

enum Keyword {
    Encryption(IkeEncryption),
    /// A proposal keyword for a cipher that only Child SAs can use.
    Esp(AeadAlgorithm),
    /// A proposal keyword for a block cipher mode that only Child SAs can use, and that needs an
    /// integrity algorithm.
    Mode(BlockMode),
    Integrity(IntegrityAlgorithm, PrfAlgorithm),
    Prf(PrfAlgorithm),
    Group(Group),
    Additional(Option<Kem>),
    Esn,
}

fn keyword(word: &str) -> Result<Keyword, ProposalError> {
    use {Keyword as K, PrfAlgorithm as P};
    let gcm = |algorithm| K::Encryption(IkeEncryption::Gcm(algorithm));
    Ok(match word {
        "aes128gcm16" | "aes128gcm128" => gcm(AeadAlgorithm::Aes128Gcm16),
        "aes192gcm16" | "aes192gcm128" => K::Esp(AeadAlgorithm::Aes192Gcm16),
        "chacha20poly1305" => K::Esp(AeadAlgorithm::ChaCha20Poly1305),
        "aes128gmac" => K::Esp(AeadAlgorithm::Aes128Gmac),
        "aes192gmac" => K::Esp(AeadAlgorithm::Aes192Gmac),
        "aes256gmac" => K::Esp(AeadAlgorithm::Aes256Gmac),
        "aes192" => K::Mode(BlockMode::Cbc192),
        "aes128ctr" => K::Mode(BlockMode::Ctr128),
        "aes192ctr" => K::Mode(BlockMode::Ctr192),
        "aes256ctr" => K::Mode(BlockMode::Ctr256),
        "aes256gcm16" | "aes256gcm128" => gcm(AeadAlgorithm::Aes256Gcm16),
        "aes128" => K::Encryption(IkeEncryption::Cbc128),
        "aes256" => K::Encryption(IkeEncryption::Cbc256),
        "sha256" => K::Integrity(IntegrityAlgorithm::HmacSha256_128, P::HmacSha256),
        "sha384" => K::Integrity(IntegrityAlgorithm::HmacSha384_192, P::HmacSha384),
        "sha512" => K::Integrity(IntegrityAlgorithm::HmacSha512_256, P::HmacSha512),
        "sha1" => K::Integrity(IntegrityAlgorithm::HmacSha1_96, P::HmacSha1),
        "prfsha1" => K::Prf(P::HmacSha1),
        "prfsha256" => K::Prf(P::HmacSha256),
        "prfsha384" => K::Prf(P::HmacSha384),
        "prfsha512" => K::Prf(P::HmacSha512),
        "curve25519" | "x25519" => K::Group(Group::Curve25519),
        "ecp256" => K::Group(Group::Ecp256),
        "ecp384" => K::Group(Group::Ecp384),
        "ecp521" => K::Group(Group::Ecp521),
        "modp1024" => K::Group(Group::Modp1024),
        "modp2048" => K::Group(Group::Modp2048),
        "modp3072" => K::Group(Group::Modp3072),
        "modp4096" => K::Group(Group::Modp4096),
        "ke1_mlkem768" => K::Additional(Some(Kem::MlKem768)),
        "ke1_mlkem1024" => K::Additional(Some(Kem::MlKem1024)),
        "ke1_none" => K::Additional(None),
        "esn" | "noesn" => K::Esn,
        other => return Err(ProposalError::Unknown(other.to_owned())),
    })
}

/// Parses a proposal string such as `aes256gcm16-prfsha384-ecp384` or `aes128-sha256-modp2048`.
/// With AES-CBC, the integrity algorithm also selects the PRF, unless a PRF is given.
impl FromStr for IkeProposal {
    type Err = ProposalError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut proposal = Self::default();
        let mut implied = Vec::new();
        for word in text.split('-') {
            match keyword(word)? {
                Keyword::Encryption(encryption) => proposal.encryption.push(encryption),
                Keyword::Integrity(integrity, prf) => {
                    proposal.integrity.push(integrity);
                    implied.push(prf);
                }
                Keyword::Prf(prf) => proposal.prf.push(prf),
                Keyword::Group(group) => proposal.groups.push(group),
                Keyword::Additional(kem) => proposal.additional.push(kem),
                Keyword::Esn | Keyword::Esp(_) | Keyword::Mode(_) => {
                    return Err(ProposalError::Misplaced(word.to_owned()));
                }
            }
        }
        if proposal.prf.is_empty() {
            proposal.prf = implied;
        }
        let aead = proposal.encryption.iter().filter(|encryption| encryption.is_aead()).count();
        if aead != 0 && aead != proposal.encryption.len() {
            return Err(ProposalError::Mixed);
        }
        if proposal.encryption.is_empty() {
            return Err(ProposalError::Without("encryption algorithm"));
        }
        if aead == 0 && proposal.integrity.is_empty() {
            return Err(ProposalError::Without("integrity algorithm"));
        }
        if proposal.prf.is_empty() {
            return Err(ProposalError::Without("pseudorandom function (PRF)"));
        }
        if proposal.groups.is_empty() {
            return Err(ProposalError::Without("key exchange group"));
        }
        if aead != 0 {
            proposal.integrity.clear();
        }
        if proposal.additional.is_empty() {
            proposal.additional.push(None);
        }
        Ok(proposal)
    }
}

/// Parses a proposal string such as `aes256gcm16`, `chacha20poly1305`, `aes128gcm16-ecp256` or
/// `aes256-sha256`. Extended sequence numbers are set by the connection's
/// [`EsnPolicy`](super::EsnPolicy), not in this string.
impl FromStr for EspProposal {
    type Err = ProposalError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut proposal = Self { ciphers: vec![], groups: vec![], additional: vec![] };
        let (mut modes, mut integrity) = (Vec::new(), Vec::new());
        for word in text.split('-') {
            match keyword(word)? {
                Keyword::Mode(mode) => modes.push(mode),
                Keyword::Encryption(IkeEncryption::Cbc128) => modes.push(BlockMode::Cbc128),
                Keyword::Encryption(IkeEncryption::Cbc256) => modes.push(BlockMode::Cbc256),
                Keyword::Integrity(algorithm, _) => integrity.push((word, algorithm)),
                Keyword::Encryption(IkeEncryption::Gcm(cipher)) | Keyword::Esp(cipher) => {
                    proposal.ciphers.push(cipher);
                }
                Keyword::Group(group) => proposal.groups.push(group),
                Keyword::Additional(kem) => proposal.additional.push(kem),
                _ => return Err(ProposalError::Misplaced(word.to_owned())),
            }
        }
        match (modes.is_empty(), integrity.first()) {
            (false, None) => return Err(ProposalError::Without("integrity algorithm")),
            (false, _) if !proposal.ciphers.is_empty() => return Err(ProposalError::Mixed),
            (true, Some((word, _))) => return Err(ProposalError::Misplaced((*word).to_owned())),
            _ => {}
        }
        proposal.ciphers.extend(modes.iter().flat_map(|&mode| {
            let pair = move |integrity| AeadAlgorithm::Composed(Composition { mode, integrity });
            integrity.iter().map(move |(_, integrity)| pair(*integrity))
        }));
        if proposal.additional.is_empty() {
            proposal.additional.push(None);
        }
        if proposal.ciphers.is_empty() {
            return Err(ProposalError::Without("encryption algorithm"));
        }
        Ok(proposal)
    }
}
