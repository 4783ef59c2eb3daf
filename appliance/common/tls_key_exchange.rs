//! The hybrid key exchange X25519MLKEM768 for the cluster's TLS, which `ring` lacks.
//!
//! Both key shares and the secret have the ML-KEM part first and the X25519 part last.

use holdfast_crypto::{Kem, KemKey, Random, SecretBytes};
use rustls::crypto::ring::{self, kx_group::X25519};
use rustls::crypto::{
    ActiveKeyExchange, CompletedKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup,
};
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};
use std::sync::Arc;

/// The name of the hybrid key exchange in TLS.
pub(crate) const HYBRID: NamedGroup = NamedGroup::X25519MLKEM768;

const X25519_BYTES: usize = 32;
const INVALID: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

/// Returns the algorithms for TLS within the cluster. X25519 remains for earlier releases. Nobody on
/// the path can force it on two newer ends, because their signatures cover the offer.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: vec![&Hybrid, X25519], ..ring::default_provider() })
}

#[derive(Debug)]
struct Hybrid;

impl SupportedKxGroup for Hybrid {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let (key, curve) = (KemKey::generate(Kem::MlKem768, &mut random()?), X25519.start()?);
        let share = [&key.public_bytes(), curve.pub_key()].concat();
        Ok(Box::new(Offer { key, curve, share }))
    }

    fn start_and_complete(&self, share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (public, point) = share.split_last_chunk::<X25519_BYTES>().ok_or(INVALID)?;
        let (ciphertext, secret) =
            Kem::MlKem768.encapsulate(public, &mut random()?).map_err(|_| INVALID)?;
        let curve = X25519.start_and_complete(point)?;
        let pub_key = [ciphertext, curve.pub_key].concat();
        Ok(CompletedKeyExchange { group: HYBRID, pub_key, secret: joined(&secret, &curve.secret) })
    }

    fn name(&self) -> NamedGroup {
        HYBRID
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

/// A client's private keys, and its key share.
struct Offer {
    key: KemKey,
    curve: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl ActiveKeyExchange for Offer {
    fn complete(self: Box<Self>, share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, point) = share.split_last_chunk::<X25519_BYTES>().ok_or(INVALID)?;
        let secret = self.key.decapsulate(ciphertext).map_err(|_| INVALID)?;
        Ok(joined(&secret, &self.curve.complete(point)?))
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn group(&self) -> NamedGroup {
        HYBRID
    }
}

fn joined(of_kem: &SecretBytes, of_curve: &SharedSecret) -> SharedSecret {
    [of_kem.as_bytes(), of_curve.secret_bytes()].concat().into()
}

fn random() -> Result<Random, Error> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|_| Error::FailedToGetRandomBytes)?;
    Ok(Random::from_seed(&mut seed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hybrid_tls_key_exchange_agrees_and_refuses_invalid_shares() {
        let offer = Hybrid.start().unwrap();
        let share = offer.pub_key().to_vec();
        let answer = Hybrid.start_and_complete(&share).unwrap();
        let secret = offer.complete(&answer.pub_key).unwrap();
        assert_eq!(secret.secret_bytes(), answer.secret.secret_bytes());
        assert_eq!(
            (share.len(), answer.pub_key.len(), secret.secret_bytes().len()),
            (1216, 1120, 64)
        );
        let zero_point = |share: &[u8]| [&share[..share.len() - 32], &[0; 32]].concat();
        let unreduced = [&[0xff; 1184], &share[1184..]].concat();
        for bad in [
            vec![],
            share[1..].to_vec(),
            unreduced,
            zero_point(&share),
            zero_point(&answer.pub_key),
        ] {
            assert!(Hybrid.start_and_complete(&bad).is_err());
            assert!(Hybrid.start().unwrap().complete(&bad).is_err());
        }
    }
}
