//! Tests of every kernel against the AES-GCM and AES-CBC vectors of NIST's Cryptographic Algorithm
//! Validation Program.
//!
//! The vectors take 23 MB, so they are not in the repository. They come from Debian's
//! `python3-cryptography-vectors`, which `scripts/test` installs.
#![cfg(test)]

use std::collections::BTreeMap;
use std::fs;

use super::kernels::{AeadVector, check_cbc};
use crate::AeadAlgorithm;

const DIRECTORY: &str = "/usr/lib/python3/dist-packages/cryptography_vectors/ciphers/AES";

/// A NIST test vector, as a map from field names to values.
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
            Some((name, _)) if matches!(name.trim(), "Count" | "COUNT") => {
                vectors.push(Vector::default())
            }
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
    vectors
}

/// Checks the AES-GCM vectors of a file, and returns their number.
fn check(algorithm: AeadAlgorithm, name: &str) -> usize {
    let mut vectors = vectors(name);
    vectors.retain(Vector::is_ours);
    for vector in &vectors {
        let [key, aad, plain, sealed] = &["Key", "AAD", "PT", "CT"].map(|it| vector.hex_field(it));
        let nonce = vector.hex_field("IV").try_into().expect("checked");
        let tag = vector.hex_field("Tag").try_into().expect("checked");
        let plain = (!vector.0.contains_key("FAIL")).then_some(&plain[..]);
        AeadVector { algorithm, key, nonce, aad, plain, sealed, tag }.check();
    }
    vectors.len()
}

#[test]
fn aes_gcm_matches_nist_vectors() {
    for (algorithm, bits) in AeadAlgorithm::GCM.iter().zip([128, 192, 256]) {
        for name in [format!("GCM/gcmEncryptExtIV{bits}.rsp"), format!("GCM/gcmDecrypt{bits}.rsp")]
        {
            let tried = check(*algorithm, &name);
            assert!(tried > 200, "only {tried} vectors of {name} tried");
        }
    }
}

#[test]
fn aes_cbc_matches_nist_vectors() {
    for bits in [128, 192, 256] {
        let vectors = vectors(&format!("CBC/CBCMMT{bits}.rsp"));
        assert_eq!(vectors.len(), 20);
        for vector in vectors {
            let [key, iv, plain, sealed] =
                &["KEY", "IV", "PLAINTEXT", "CIPHERTEXT"].map(|it| vector.hex_field(it));
            check_cbc(key, iv, plain, sealed);
        }
    }
}
