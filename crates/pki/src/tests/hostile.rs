//! Tests with impersonating peers: one case for each way in which other implementations have been
//! deceived.

use super::*;
use rcgen::{
    CertificateRevocationListParams, ExtendedKeyUsagePurpose, GeneralSubtree, KeyIdMethod,
    NameConstraints, PKCS_ECDSA_P256_SHA256, RevokedCertParams, SerialNumber,
};

fn key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()
}

/// Returns the result of verifying a certificate with these parameters that a trusted CA has
/// issued.
fn outcome(parameters: &CertificateParams) -> Result<(), PkiError> {
    let root = TestCa::root(ca_parameters("root"));
    sign_and_verify(&root.trust(), &root.issue(parameters, &key(), ""), &alice_name())
}

#[test]
fn certificate_from_an_untrusted_ca_with_the_same_name_is_rejected() {
    let (root, other) = (ca_parameters("root"), ca_parameters("root"));
    let (root, other) = (TestCa::root(root), TestCa::root(other));
    let credential = other.issue(&alice(), &key(), "");
    assert_eq!(
        sign_and_verify(&root.trust(), &credential, &alice_name()),
        Err(PkiError::Untrusted)
    );
}

#[test]
fn signature_is_checked_only_with_the_key_of_the_verified_certificate() {
    let root = TestCa::root(ca_parameters("root"));
    let (honest, thief) = (root.issue(&alice(), &key(), ""), key());
    let impostor = TestCa::root(ca_parameters("root")).issue(&alice(), &thief, "");
    let auth = impostor.sign(Hashes::OURS, SIGNED_BYTES).unwrap();
    let (honest, forged) = (honest.chain()[0].as_slice(), impostor.chain()[0].as_slice());
    for (certificates, error) in
        [([honest, forged], PkiError::Signature), ([forged, honest], PkiError::Untrusted)]
    {
        let presented = Presented {
            certificates: &certificates,
            name: &alice_name(),
            method: auth.method,
            data: &auth.data,
            signed_bytes: SIGNED_BYTES,
        };
        assert_eq!(root.trust().verify_peer(NOW, &presented), Err(error));
    }
}

#[test]
fn peer_identity_must_exactly_match_a_name_in_its_certificate() {
    let root = TestCa::root(ca_parameters("root"));
    let mut parameters = alice();
    parameters.subject_alt_names = vec![
        SanType::DnsName("*.example.org".try_into().unwrap()),
        SanType::Rfc822Name("alice@example.org".try_into().unwrap()),
        SanType::IpAddress([192, 0, 2, 1].into()),
    ];
    let credential = root.issue(&parameters, &key(), "");
    let trust = root.trust();
    let text = str::to_owned;
    for own in [
        Name::Email(text("alice@EXAMPLE.org")),
        Name::Address([192, 0, 2, 1].into()),
        Name::Subject("O=Example, CN=alice".parse().unwrap()),
    ] {
        assert_eq!(sign_and_verify(&trust, &credential, &own), Ok(()), "{own:?}");
    }
    for other in [
        // The common name alone, a wildcard match, the wrong type, and names that are shorter,
        // longer or reordered.
        Name::Dns(text("alice")),
        Name::Dns(text("bob.example.org")),
        Name::Dns(text("alice@example.org")),
        Name::Email(text("lice@example.org")),
        Name::Email(text("alice@example.org\0")),
        Name::Address([192, 0, 2, 2].into()),
        Name::Subject("CN=alice".parse().unwrap()),
        Name::Subject("CN=alice, O=Example".parse().unwrap()),
        Name::Subject("O=Example\\, CN=alice".parse().unwrap()),
    ] {
        assert_eq!(
            sign_and_verify(&trust, &credential, &other),
            Err(PkiError::Identity),
            "{other:?}"
        );
    }
}

#[test]
fn certificate_with_the_wrong_key_usage_is_rejected() {
    let with_usage = |usage| with(alice(), |it| it.key_usages = vec![usage]);
    let with_purpose = |purposes| with(alice(), |it| it.extended_key_usages = purposes);
    assert_eq!(outcome(&with_usage(KeyUsagePurpose::DigitalSignature)), Ok(()));
    assert_eq!(outcome(&with_purpose(vec![ExtendedKeyUsagePurpose::ClientAuth])), Ok(()));
    let of_ike = ExtendedKeyUsagePurpose::Other(vec![1, 3, 6, 1, 5, 5, 7, 3, 17]);
    let both = vec![ExtendedKeyUsagePurpose::CodeSigning, of_ike];
    assert_eq!(outcome(&with_purpose(both)), Ok(()));
    let code = vec![ExtendedKeyUsagePurpose::CodeSigning];
    assert_eq!(outcome(&with_purpose(code)), Err(PkiError::Usage));

    // `Credential` rejects such a certificate, so the test builds `Presented` directly.
    let root = TestCa::root(ca_parameters("root"));
    let key = key();
    let sealed = with_usage(KeyUsagePurpose::KeyEncipherment);
    let sealed = sealed.signed_by(&key, &root.issuer).unwrap();
    let auth = root.issue(&alice(), &key, "").sign(Hashes::OURS, SIGNED_BYTES).unwrap();
    let presented = Presented {
        certificates: &[sealed.der()],
        name: &alice_name(),
        method: auth.method,
        data: &auth.data,
        signed_bytes: SIGNED_BYTES,
    };
    assert_eq!(root.trust().verify_peer(NOW, &presented), Err(PkiError::Usage));
}

#[test]
fn validity_period_is_checked_for_every_certificate_in_the_path() {
    let (old, new) = (date_time_ymd(2025, 1, 1), date_time_ymd(2027, 1, 1));
    assert_eq!(outcome(&with(alice(), |it| it.not_after = old)), Err(PkiError::Expired));
    let early = with(alice(), |it| it.not_before = new);
    assert_eq!(outcome(&early), Err(PkiError::NotYetValid));
    let ended = with(ca_parameters("ended"), |it| it.not_after = old);
    let root = TestCa::root(ended.clone());
    let credential = root.issue(&alice(), &key(), "");
    assert_eq!(sign_and_verify(&root.trust(), &credential, &alice_name()), Err(PkiError::Expired));
    let root = TestCa::root(ca_parameters("root"));
    let middle = root.below(ended);
    let credential = middle.issue(&alice(), &key(), &middle.pem);
    assert_eq!(sign_and_verify(&root.trust(), &credential, &alice_name()), Err(PkiError::Expired));
    // A host whose clock is not set rejects every certificate.
    assert_eq!(
        sign_and_verify_at(0, &root.trust(), &credential, &alice_name()),
        Err(PkiError::NotYetValid)
    );
}

#[test]
fn only_a_ca_with_key_cert_sign_can_issue_certificates() {
    let root = TestCa::root(ca_parameters("root"));
    let (own, thief) = (key(), key());
    let plain = alice().signed_by(&own, &root.issuer).unwrap();
    let forged = alice().signed_by(&thief, &Issuer::new(alice(), own)).unwrap();
    let text = [forged.pem(), plain.pem()].concat();
    let credential =
        Credential::from_pem(text.as_bytes(), thief.serialize_pem().as_bytes()).unwrap();
    assert_eq!(
        sign_and_verify(&root.trust(), &credential, &alice_name()),
        Err(PkiError::Untrusted)
    );
    // A CA whose key usage lacks keyCertSign cannot issue certificates either.
    let mut other = ca_parameters("other");
    other.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    let other = root.below(other);
    let credential = other.issue(&alice(), &key(), &other.pem);
    assert_eq!(sign_and_verify(&root.trust(), &credential, &alice_name()), Err(PkiError::Usage));
    assert_eq!(
        Trust::new(&[plain.pem().as_bytes()], &[]).unwrap_err(),
        PkiError::NotCa,
        "a trust anchor must be a CA"
    );
}

#[test]
fn name_constraints_and_path_length_constraints_are_enforced() {
    let root = TestCa::root(ca_parameters("root"));
    let mut bound = ca_parameters("bound");
    let permitted = vec![GeneralSubtree::DnsName("example.net".to_owned())];
    bound.name_constraints =
        Some(NameConstraints { permitted_subtrees: permitted, excluded_subtrees: vec![] });
    let bound = root.below(bound);
    let credential = bound.issue(&alice(), &key(), &bound.pem);
    assert_eq!(sign_and_verify(&root.trust(), &credential, &alice_name()), Err(PkiError::Usage));

    let mut last = ca_parameters("last");
    last.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let last = root.below(last);
    let more = last.below(ca_parameters("more"));
    let credential = more.issue(&alice(), &key(), &(more.pem.clone() + &last.pem));
    assert_eq!(
        sign_and_verify(&root.trust(), &credential, &alice_name()),
        Err(PkiError::ChainTooLong)
    );
}

#[test]
fn chain_of_more_than_eight_certificates_is_rejected() {
    let root = TestCa::root(ca_parameters("root"));
    let mut above = String::new();
    let mut last = root.below(ca_parameters("1"));
    for number in 2..=8 {
        above.push_str(&last.pem);
        last = last.below(ca_parameters(&number.to_string()));
    }
    above.push_str(&last.pem);
    let credential = last.issue(&alice(), &key(), &above);
    assert_eq!(credential.chain().len(), 9);
    assert_eq!(
        sign_and_verify(&root.trust(), &credential, &alice_name()),
        Err(PkiError::ChainTooLong)
    );
}

fn crl(ca: &TestCa, revoked: &[u64], until: i32) -> String {
    let revoked = revoked.iter().map(|serial| RevokedCertParams {
        serial_number: SerialNumber::from(*serial),
        revocation_time: date_time_ymd(2026, 1, 1),
        reason_code: None,
        invalidity_date: None,
    });
    let parameters = CertificateRevocationListParams {
        this_update: date_time_ymd(2026, 1, 1),
        next_update: date_time_ymd(until, 1, 1),
        crl_number: SerialNumber::from(1),
        issuing_distribution_point: None,
        revoked_certs: revoked.collect(),
        key_identifier_method: KeyIdMethod::Sha256,
    };
    parameters.signed_by(&ca.issuer).unwrap().pem().unwrap()
}

#[test]
fn revoked_certificate_or_stale_missing_or_forged_crl_rejects_the_peer() {
    let root = TestCa::root(ca_parameters("root"));
    let nine = Some(SerialNumber::from(9));
    let middle = with(ca_parameters("middle"), |it| it.serial_number = nine);
    let middle = root.below(middle);
    let own = with(alice(), |it| it.serial_number = Some(SerialNumber::from(7)));
    let credential = middle.issue(&own, &key(), &middle.pem);
    let with = |lists: &[String]| {
        let lists: Vec<&[u8]> = lists.iter().map(String::as_bytes).collect();
        let trust = Trust::new(&[root.pem.as_bytes()], &lists).unwrap();
        sign_and_verify(&trust, &credential, &alice_name())
    };
    let good = [crl(&root, &[1], 2120), crl(&middle, &[8], 2120)];
    assert_eq!(with(&good), Ok(()));
    assert_eq!(with(&good[..1]), Err(PkiError::NotInCrl), "the issuer has no CRL");
    assert_eq!(with(&[crl(&middle, &[7], 2120)]), Err(PkiError::Revoked));
    assert_eq!(with(&[crl(&root, &[9], 2120)]), Err(PkiError::Revoked), "the CA itself");
    let of_this_year = crl(&middle, &[8], 2027);
    assert_eq!(with(std::slice::from_ref(&of_this_year)), Ok(()));
    let trust = Trust::new(&[root.pem.as_bytes()], &[of_this_year.as_bytes()]).unwrap();
    let a_year_later = NOW + 365 * 86_400;
    let late = sign_and_verify_at(a_year_later, &trust, &credential, &alice_name());
    assert_eq!(late, Err(PkiError::StaleCrl));
    // A CRL with the CA's name that is signed by another key.
    let forger = TestCa::root(ca_parameters("middle"));
    assert_eq!(with(&[crl(&forger, &[], 2120)]), Err(PkiError::NotInCrl));
}

#[test]
fn certificates_with_weak_keys_are_refused() {
    let root = TestCa::root(ca_parameters("root"));
    let three = openssl::bn::BigNum::from_u32(3).unwrap();
    for key in [Rsa::generate(1_024).unwrap(), Rsa::generate_with_e(2_048, &three).unwrap()] {
        let pem = PKey::from_rsa(key).unwrap().private_key_to_pem_pkcs8().unwrap();
        // rcgen does not accept such keys, but the key is checked before the certificate, so any
        // certificate will do.
        let fault = Credential::from_pem(root.pem.as_bytes(), &pem).unwrap_err();
        assert_eq!(fault, PkiError::WeakKey);
    }
}

#[test]
fn corrupted_certificates_and_auth_payloads_are_rejected() {
    let root = TestCa::root(ca_parameters("root"));
    let credential = root.issue(&alice(), &key(), "");
    let auth = credential.sign(Hashes::OURS, SIGNED_BYTES).unwrap();
    let trust = root.trust();
    let own = credential.chain()[0].as_slice();
    let present = |certificates: &[&[u8]], method, data: &[u8]| {
        let name = &alice_name();
        trust
            .verify_peer(
                NOW,
                &Presented { certificates, name, method, data, signed_bytes: SIGNED_BYTES },
            )
            .map(drop)
    };
    assert_eq!(present(&[], 14, &auth.data), Err(PkiError::Missing));
    assert_eq!(present(&[own], 14, &auth.data), Ok(()));
    for len in 0..own.len() {
        assert!(present(&[&own[..len]], 14, &auth.data).is_err(), "{len}");
    }
    for place in 0..own.len() {
        let mut bent = own.to_vec();
        bent[place] ^= 0x40;
        assert!(present(&[&bent], 14, &auth.data).is_err(), "{place}");
    }
    for len in 0..auth.data.len() {
        assert!(present(&[own], 14, &auth.data[..len]).is_err(), "{len}");
    }
    let longer = [auth.data.as_slice(), &[0]].concat();
    assert_eq!(present(&[own], 14, &longer), Err(PkiError::Signature));
    // Only signature methods and announced hashes are accepted.
    for method in [0, 2, 3, 12, 13, 15] {
        assert_eq!(present(&[own], method, &auth.data), Err(PkiError::Method));
    }
    let with_sha1 = [&[11, 0x30, 9, 6, 7, 0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1], &auth.data[11..]];
    assert_eq!(present(&[own], 14, &with_sha1.concat()), Err(PkiError::Method));
}
