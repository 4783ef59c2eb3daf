//! Tests of every level against the AES-GCM vectors of NIST's Cryptographic Algorithm Validation
//! Program.
//!
//! The vectors take 23 MB, so they are not in the repository. They come from Debian's
//! `python3-cryptography-vectors`, which `scripts/test` installs.
#![cfg(test)]

use std::collections::BTreeMap;
use std::fs;

use crate::{AeadAlgorithm, AeadBurst, AeadKey, Engine, Level, OpenJob, SealJob};

const DIRECTORY: &str = "/usr/lib/python3/dist-packages/cryptography_vectors/ciphers/AES/GCM";

/// A NIST AES-GCM test vector, as a map from field names to values.
#[derive(Default)]
struct Vector(BTreeMap<String, String>);

impl Vector {
    fn hex_field(&self, name: &str) -> Vec<u8> {
        hex::decode(self.0.get(name).map_or("", String::as_str)).expect("hexadecimal")
    }

    /// Returns whether the NIST test vector has ESP's lengths: a 96-bit nonce and an untruncated
    /// tag.
    fn is_ours(&self) -> bool {
        self.hex_field("IV").len() == 12 && self.hex_field("Tag").len() == 16
    }
}

fn vectors(name: &str) -> Vec<Vector> {
    let path = format!("{DIRECTORY}/{name}");
    let text = fs::read_to_string(&path)
        .unwrap_or_else(|error| panic!("{path}: {error}; install python3-cryptography-vectors"));
    let mut vectors: Vec<Vector> = Vec::new();
    for line in text.lines() {
        match line.split_once('=') {
            Some((name, _)) if name.trim() == "Count" => vectors.push(Vector::default()),
            Some((name, value)) if !line.starts_with('[') => {
                let vector = vectors.last_mut().expect("behind its count");
                vector.0.insert(name.trim().to_owned(), value.trim().to_owned());
            }
            None if line.trim() == "FAIL" => {
                let vector = vectors.last_mut().expect("behind its count");
                vector.0.insert("FAIL".to_owned(), String::new());
            }
            _ => {}
        }
    }
    vectors.retain(Vector::is_ours);
    vectors
}

/// Checks each NIST test vector of a file with every cipher implementation, in bursts large enough
/// for the four-packet kernels. Returns the number of vectors.
fn check(algorithm: AeadAlgorithm, name: &str) -> usize {
    let vectors = vectors(name);
    for &level in Level::ALL.iter().filter(|level| level.is_available()) {
        for vector in &vectors {
            let what = format!("{name}, {level}, count {:?}", vector.0);
            let key = AeadKey::with_level(level, algorithm, &vector.hex_field("Key"));
            let key = &key.expect("the length is right");
            let nonce: [u8; 12] = vector.hex_field("IV").try_into().expect("checked");
            let tag: [u8; 16] = vector.hex_field("Tag").try_into().expect("checked");
            let (aad, sealed) = (&vector.hex_field("AAD"), vector.hex_field("CT"));
            let fails = vector.0.contains_key("FAIL");
            let plain = if fails { vec![0; sealed.len()] } else { vector.hex_field("PT") };

            let mut opened = vec![sealed.clone(); 5];
            let mut jobs: Vec<OpenJob<'_>> = opened
                .iter_mut()
                .map(|data| OpenJob { key, nonce, aad, data, tag: &tag, ok: fails })
                .collect();
            Engine.open(&mut jobs);
            assert!(jobs.iter().all(|job| job.ok != fails && *job.data == plain), "{what}");
            if fails {
                continue;
            }
            let mut packets = vec![(plain, [0; 16]); 5];
            let mut jobs: Vec<SealJob<'_>> = packets
                .iter_mut()
                .map(|(data, tag)| SealJob { key, nonce, aad, data, tag })
                .collect();
            Engine.seal(&mut jobs);
            assert!(packets.iter().all(|packet| packet.0 == sealed && packet.1 == tag), "{what}");
        }
    }
    vectors.len()
}

#[test]
fn aes_gcm_matches_nist_vectors() {
    for (algorithm, bits) in AeadAlgorithm::GCM.iter().zip([128, 192, 256]) {
        for name in [format!("gcmEncryptExtIV{bits}.rsp"), format!("gcmDecrypt{bits}.rsp")] {
            let tried = check(*algorithm, &name);
            assert!(tried > 200, "only {tried} vectors of {name} tried");
        }
    }
}
