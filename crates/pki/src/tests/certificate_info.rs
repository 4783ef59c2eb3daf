//! Tests of the certificate details that clients need in order to trust the gateway.

use super::*;
use crate::CertificateInfo;
use openssl::x509::X509;
use rcgen::{PKCS_ECDSA_P384_SHA384, PKCS_ED25519};

fn der(pem: &str) -> Vec<u8> {
    X509::from_pem(pem.as_bytes()).unwrap().to_der().unwrap()
}

#[test]
fn trust_anchor_is_found_by_key_through_intermediate_cas() {
    let root = TestCa::root(ca_parameters("root"));
    let namesake = TestCa::root(ca_parameters("root"));
    let middle = root.below(ca_parameters("middle"));
    let own = alice().signed_by(&rsa_key(), &middle.issuer).unwrap().pem();
    let certificates = [middle.pem.as_str(), &own].concat();
    let shown = |cas: &[&str]| {
        let cas: Vec<&[u8]> = cas.iter().map(|pem| pem.as_bytes()).collect();
        CertificateInfo::new(certificates.as_bytes(), &cas).unwrap()
    };
    let known = shown(&[&namesake.pem, &root.pem]);
    assert_eq!(known.anchor(), Some(der(&root.pem).as_slice()));
    assert_eq!(known.issuer_common_name().as_deref(), Some("middle"));
    assert!(known.names().contains(&alice_name()) && known.is_rsa());
    assert_eq!(shown(&[&namesake.pem]).anchor(), None, "it has the name and not the key");
    assert_eq!(shown(&[]).anchor(), None, "a public CA is not known locally");
    assert_eq!(shown(&[&middle.pem]).anchor(), Some(der(&middle.pem).as_slice()));
}

#[test]
fn self_signed_certificate_is_its_own_trust_anchor() {
    for (key, bits) in [(&PKCS_ECDSA_P384_SHA384, Some(384)), (&PKCS_ED25519, None)] {
        let key = KeyPair::generate_for(key).unwrap();
        let own = alice().self_signed(&key).unwrap().pem();
        let shown = CertificateInfo::new(own.as_bytes(), &[]).unwrap();
        assert_eq!((shown.anchor(), shown.curve_bits()), (Some(der(&own).as_slice()), bits));
        assert!(!shown.is_rsa());
    }
    let root = TestCa::root(ca_parameters("root"));
    assert_eq!(CertificateInfo::new(root.pem.as_bytes(), &[]).unwrap_err(), PkiError::Usage);
    assert_eq!(CertificateInfo::new(b"", &[]).unwrap_err(), PkiError::Missing);
}
