//! Tests of stored certificate paths, and of rechecking them after a configuration change.

use super::revocation::{List, crl, numbered, peer, root_and_issuing, trust};
use super::*;
use crate::{CaEntry, CaStore, CertificatePath, CrlProblem};
use std::sync::Arc;

fn path_of(trust: &Trust, peer: &Credential) -> CertificatePath {
    verified_at(NOW, trust, peer, &alice_name()).unwrap()
}

#[test]
fn stored_certificate_path_is_small_and_malformed_encodings_are_rejected() {
    let (root, issuing) = root_and_issuing();
    let credential = issuing.issue(
        &alice(),
        &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        &issuing.pem,
    );
    let full = path_of(&root.trust(), &credential);
    // Version 1 ends after the links.
    let bytes = full.to_bytes();
    let version_1 = |len| CertificatePath::from_bytes(&[&[1], &bytes[1..len]].concat());
    let bare = (2..bytes.len()).find_map(version_1).unwrap();
    assert!(bare.links == full.links && bare.holder().is_none());
    for (path, version, len_max) in [(bare, 1, 108), (full, 2, 180)] {
        let bytes = path.to_bytes();
        assert!(bytes[0] == version && bytes.len() <= len_max, "{}", bytes.len());
        assert_eq!(CertificatePath::from_bytes(&bytes), Some(path));
        assert!((0..bytes.len()).all(|len| CertificatePath::from_bytes(&bytes[..len]).is_none()));
        assert_eq!(CertificatePath::from_bytes(&[&bytes[..], &[0]].concat()), None);
        assert_eq!(CertificatePath::from_bytes(&[&[3], &bytes[1..]].concat()), None);
        assert_eq!(CertificatePath::from_bytes(&[version, 0]), None);
    }
}

#[test]
fn stored_certificate_path_has_the_peers_names_and_the_earliest_expiry_in_its_chain() {
    let until = |year| move |it: &mut CertificateParams| it.not_after = date_time_ymd(year, 1, 1);
    // The first of these years is 2030, and it belongs to each certificate in turn.
    for [of_root, of_issuing, of_leaf] in
        [[2030, 2040, 2050], [2040, 2030, 2050], [2050, 2040, 2030]]
    {
        let root = TestCa::root(with(ca_parameters("root"), until(of_root)));
        let issuing = root.below(with(ca_parameters("issuing"), until(of_issuing)));
        let mut leaf = with(alice(), until(of_leaf));
        leaf.subject_alt_names.push(SanType::IpAddress([192, 0, 2, 1].into()));
        let credential = issuing.issue(
            &leaf,
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            &issuing.pem,
        );
        let stored = path_of(&root.trust(), &credential).to_bytes();
        let path = CertificatePath::from_bytes(&stored).unwrap();
        let holder = path.holder().unwrap();
        assert_eq!(holder.expiry_unix_s(), 1_893_456_000);
        let subject = Name::Subject("O=Example, CN=alice".parse().unwrap());
        assert_eq!(holder.names(), [subject, alice_name(), Name::Address([192, 0, 2, 1].into())]);
    }
}

#[test]
fn every_organizational_unit_of_a_subject_is_read_including_bmp_strings() {
    let name: crate::DistinguishedName = "O=Example, OU=IT, OU=Büro, CN=alice".parse().unwrap();
    assert_eq!(Vec::from_iter(name.units()), ["IT", "Büro"]);
    let wide = [0x30, 15, 0x31, 13, 0x30, 11, 6, 3, 0x55, 4, 11, 0x1e, 4, 0, b'B', 0, 0xfc];
    let name = crate::DistinguishedName::from_der(&wide).unwrap();
    assert_eq!(Vec::from_iter(name.units()), ["Bü"]);
}

#[test]
fn certificate_path_stored_in_format_version_1_is_still_read_correctly() {
    let root = TestCa::root(ca_parameters("root"));
    let key =
        openssl::sha::sha256(&rcgen::PublicKeyData::subject_public_key_info(root.issuer.key()));
    let path = CertificatePath::from_bytes(&[&[1, 1], &key[..16], &[0; 16], &[1, 7]].concat());
    let path = path.unwrap();
    assert!(trust(&[&root], &[&crl(&root, &[8])]).still_trusts(&path));
    assert!(!trust(&[&root], &[&crl(&root, &[7])]).still_trusts(&path));
}

#[test]
fn stored_certificate_path_stays_trusted_unless_its_ca_is_removed_or_a_certificate_is_revoked() {
    let (root, issuing) = root_and_issuing();
    let namesake = TestCa::root(ca_parameters("issuing"));
    let reissued = |change: fn(&mut CertificateParams)| {
        let parameters = with(numbered(ca_parameters("issuing"), 10), change);
        let pem = parameters.signed_by(issuing.issuer.key(), &root.issuer).unwrap().pem();
        let key = KeyPair::from_pem(&issuing.issuer.key().serialize_pem()).unwrap();
        TestCa { issuer: Issuer::new(parameters, key), pem }
    };
    let expired = reissued(|it| it.not_after = date_time_ymd(2021, 1, 1));
    let mut stale = List::of(&issuing, &[8]);
    stale.until = 26;
    for first in [root.trust(), trust(&[&root, &issuing], &[])] {
        let path = path_of(&first, &peer(&issuing, 7));
        for (case, later, expected) in [
            ("the root alone", root.trust(), true),
            ("the intermediate alone", issuing.trust(), true),
            ("an expired CA with the same key", expired.trust(), true),
            ("a stale CRL", trust(&[&root], &[&stale.signed(&issuing)]), true),
            ("a missing CRL", trust(&[&root], &[&crl(&root, &[7])]), true),
            ("another CA's CRL", trust(&[&root, &namesake], &[&crl(&namesake, &[7])]), true),
            ("a superseded CA", trust(&[&root, &reissued(|_| ())], &[&crl(&root, &[9])]), true),
            ("another key", namesake.trust(), false),
            ("the peer revoked", trust(&[&issuing], &[&crl(&issuing, &[7])]), false),
            ("by an unconfigured CA", trust(&[&root], &[&crl(&issuing, &[7])]), false),
            ("its CA revoked", trust(&[&root], &[&crl(&root, &[9])]), false),
            ("a configured CA revoked", trust(&[&root, &issuing], &[&crl(&root, &[9])]), false),
        ] {
            assert_eq!(later.still_trusts(&path), expected, "{case}");
        }
    }
}

fn store(entries: &[(&TestCa, Option<String>, bool)]) -> Arc<CaStore> {
    let entry = |(ca, crl, allow_missing): &(&TestCa, Option<String>, bool)| {
        let crls: Vec<&[u8]> = crl.iter().map(String::as_bytes).collect();
        CaEntry::new(&[ca.pem.as_bytes()], &crls, *allow_missing).unwrap()
    };
    Arc::new(CaStore::new(entries.iter().map(entry).collect()))
}

#[test]
fn crl_applies_to_connections_that_do_not_reference_its_ca_entry() {
    let (root, issuing) = root_and_issuing();
    let path = path_of(&issuing.trust(), &peer(&issuing, 7));
    let store = store(&[(&root, Some(crl(&root, &[9])), false), (&issuing, None, false)]);
    let trust = Trust::of(&store, &[1]);
    assert_eq!(sign_and_verify(&trust, &peer(&issuing, 7), &alice_name()), Err(PkiError::Revoked));
    assert!(!trust.still_trusts(&path));
    assert_eq!(trust.problems(), [CrlProblem::Revoked("O=Example, CN=issuing".into())].into());
}

#[test]
fn allow_missing_crl_applies_to_each_configured_ca_separately() {
    let (root, issuing) = root_and_issuing();
    let other = TestCa::root(ca_parameters("other"));
    for (allow_missing, expected) in [(false, Err(PkiError::NotInCrl)), (true, Ok(()))] {
        let store = store(&[(&root, Some(crl(&root, &[7])), allow_missing), (&other, None, false)]);
        let trust = Trust::of(&store, &[0, 1]);
        assert_eq!(sign_and_verify(&trust, &peer(&issuing, 7), &alice_name()), expected);
        assert_eq!(sign_and_verify(&trust, &peer(&root, 7), &alice_name()), Err(PkiError::Revoked));
        assert_eq!(sign_and_verify(&trust, &peer(&other, 7), &alice_name()), Ok(()));
    }
}

#[test]
fn crls_without_a_ca_and_cas_without_a_crl_are_reported() {
    let (root, issuing) = root_and_issuing();
    let other = TestCa::root(ca_parameters("other"));
    let name = |name: &str| format!("O=Example, CN={name}");
    assert!(trust(&[&root, &issuing], &[&crl(&issuing, &[])]).problems().is_empty());
    let foreign = trust(&[&root], &[&crl(&other, &[])]);
    assert_eq!(foreign.problems(), [CrlProblem::Unbound(name("other"))].into());
    let root_alone = trust(&[&root, &issuing], &[&crl(&root, &[])]);
    assert_eq!(root_alone.problems(), [CrlProblem::Missing(name("issuing"))].into());
}
