//! Tests of the file formats for certificates, keys and CRLs.

use super::revocation::{crl, der as wrap, root_and_issuing};
use super::*;
use crate::formats::write_pem;
use crate::trust::read_certificates;
use crate::{FileError, ItemKind, Place};
use openssl::nid::Nid;
use openssl::pkcs7::{Pkcs7, Pkcs7Flags};
use openssl::pkcs12::Pkcs12;
use openssl::stack::Stack;
use openssl::symm::Cipher;
use openssl::x509::X509;
use zeroize::Zeroizing;

/// Converts a file of which every part must be used.
fn plain_pem(
    bytes: &[u8],
    wanted: ItemKind,
    passphrase: Option<&str>,
) -> Result<Zeroizing<String>, PkiError> {
    crate::plain_pem(bytes, wanted, passphrase).and_then(|it| it.whole()).map_err(|it| it.cause)
}

fn pem(label: &str, der: &[u8]) -> Vec<u8> {
    let mut text = String::new();
    write_pem(&mut text, label, "", der);
    text.into_bytes()
}

/// Returns a PEM text mangled in the ways that e-mail, YAML, JSON and web forms do.
fn mangled(pem: &str) -> [Vec<u8>; 5] {
    [
        format!("  {}", pem.replace('\n', "\n\t ")),
        pem.replace('\n', " "),
        pem.replace('\n', "\\n"),
        pem.replace('\n', "\r"),
        format!("0 s:CN=x\nCopy from -----BEGIN CERTIFICATE----- to its end.\n{pem}"),
    ]
    .map(String::into_bytes)
}

fn stack(pem: &str) -> Stack<X509> {
    let mut stack = Stack::new().unwrap();
    stack.push(X509::from_pem(pem.as_bytes()).unwrap()).unwrap();
    stack
}

#[test]
fn private_keys_are_read_in_every_supported_format() {
    let root = TestCa::root(ca_parameters("root"));
    for pair in [KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), rsa_key()] {
        let own = alice().signed_by(&pair, &root.issuer).unwrap().pem();
        let key = PKey::private_key_from_pem(pair.serialize_pem().as_bytes()).unwrap();
        let cipher = Cipher::aes_128_cbc();
        let traditional = match key.rsa() {
            Ok(rsa) => rsa.private_key_to_pem_passphrase(cipher, b"word"),
            Err(_) => key.ec_key().unwrap().private_key_to_pem_passphrase(cipher, b"word"),
        };
        let traditional = String::from_utf8(traditional.unwrap()).unwrap();
        let read = |form: &[u8], passphrase: Option<&str>| {
            let key = plain_pem(form, ItemKind::Keys, passphrase)?;
            Credential::from_pem(own.as_bytes(), key.as_bytes()).map(drop)
        };
        let plain = [key.private_key_to_der().unwrap(), key.private_key_to_pkcs8().unwrap()];
        for form in plain.into_iter().chain(mangled(&pair.serialize_pem())) {
            assert_eq!(read(&form, None), Ok(()));
        }
        for form in [
            key.private_key_to_pem_pkcs8_passphrase(cipher, b"word").unwrap(),
            key.private_key_to_pkcs8_passphrase(cipher, b"word").unwrap(),
            traditional.replace('\n', " ").into_bytes(),
            traditional.into_bytes(),
        ] {
            assert_eq!(read(&form, Some("word")), Ok(()));
            assert_eq!(read(&form, None), Err(PkiError::Passphrase));
            for wrong in ["other", "a\0b", &"long".repeat(1_000)] {
                assert_eq!(read(&form, Some(wrong)), Err(PkiError::WrongPassphrase));
            }
        }
    }
}

#[test]
fn certificate_chains_are_read_in_every_supported_format_without_including_the_private_key() {
    let (_, issuing) = root_and_issuing();
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let own = alice().signed_by(&pair, &issuing.issuer).unwrap();
    let (text, key_text) = (own.pem() + &issuing.pem, pair.serialize_pem());
    let expected = Credential::from_pem(text.as_bytes(), key_text.as_bytes()).unwrap();
    let key = PKey::private_key_from_pem(key_text.as_bytes()).unwrap();
    let leaf = X509::from_der(own.der()).unwrap();
    let p7b = Pkcs7::sign(&leaf, &key, &stack(&issuing.pem), b"", Pkcs7Flags::BINARY).unwrap();
    let bundle = |cipher, passphrase: &str| {
        let mut builder = Pkcs12::builder();
        builder.pkey(&key).cert(&leaf).ca(stack(&issuing.pem));
        builder.key_algorithm(cipher).cert_algorithm(cipher);
        builder.build2(passphrase).unwrap().to_der().unwrap()
    };
    let trusted =
        |der: &Vec<u8>| pem("TRUSTED CERTIFICATE", &[&der[..], &b"\x30\x03\x0c\x01a"[..]].concat());
    let forms = [
        expected.chain().concat(),
        expected.chain().iter().flat_map(trusted).collect(),
        p7b.to_der().unwrap(),
        p7b.to_pem().unwrap(),
        pem("CERTIFICATE", &p7b.to_der().unwrap()),
        openssl::base64::encode_block(&p7b.to_der().unwrap()).into_bytes(),
        bundle(Nid::AES_256_CBC, ""),
        [key_text.as_str(), &text].concat().into_bytes(),
    ];
    for (at, form) in forms.into_iter().chain(mangled(&text)).enumerate() {
        let chain = plain_pem(&form, ItemKind::Certificates, None).unwrap();
        let read = Credential::from_pem(chain.as_bytes(), key_text.as_bytes());
        assert!(read.as_ref() == Ok(&expected) && !chain.contains("PRIVATE"), "{at}: {read:?}");
    }
    for cipher in [Nid::AES_256_CBC, Nid::PBE_WITHSHA1AND3_KEY_TRIPLEDES_CBC] {
        let bundle = bundle(cipher, "Zoë");
        let read = |wanted| plain_pem(&bundle, wanted, Some("Zoë")).unwrap();
        let (chain, key) = (read(ItemKind::Certificates), read(ItemKind::Keys));
        assert_eq!(Credential::from_pem(chain.as_bytes(), key.as_bytes()).as_ref(), Ok(&expected));
        assert_eq!(plain_pem(&bundle, ItemKind::Keys, None), Err(PkiError::Passphrase));
        assert_eq!(plain_pem(&bundle, ItemKind::Keys, Some("x")), Err(PkiError::WrongPassphrase));
    }
}

#[test]
fn pkcs12_bundle_encrypted_with_rc2_is_reported_as_obsolete() {
    let bundle = include_bytes!("rc2.p12.base64");
    assert_eq!(plain_pem(bundle, ItemKind::Keys, Some("word")), Err(PkiError::ObsoleteCipher));
    assert_eq!(plain_pem(bundle, ItemKind::Keys, Some("other")), Err(PkiError::WrongPassphrase));
}

#[test]
fn pem_conversion_leaves_plain_pem_unchanged_and_disabled_certificates_stay_disabled() {
    let (root, issuing) = root_and_issuing();
    let disabled = format!("# {}\n", issuing.pem.replace('\n', "\n# "));
    let text = format!("Our CA\r\n{}{disabled}", root.pem.replace('\n', "\r\n"));
    assert_eq!(*plain_pem(text.as_bytes(), ItemKind::Certificates, None).unwrap(), text);
    let der = &read_certificates(issuing.pem.as_bytes()).unwrap()[0].der;
    let rejected = pem(
        "TRUSTED CERTIFICATE",
        &[&der[..], &b"\x30\x08\xa0\x06\x06\x04\x55\x1d\x25\0"[..]].concat(),
    );
    assert_eq!(plain_pem(&rejected, ItemKind::Certificates, None), Err(PkiError::Rejected));
}

#[test]
fn conversion_to_pem_keeps_every_crl_of_a_file() {
    let (root, issuing) = root_and_issuing();
    let (first, second) = (crl(&root, &[1]), crl(&issuing, &[2]));
    for form in mangled(&second) {
        let read = plain_pem(&[first.as_bytes(), &form].concat(), ItemKind::Crls, None).unwrap();
        assert_eq!(crate::crl::Crl::read_all(read.as_bytes()).unwrap().len(), 2);
    }
    let truncated = [first.as_str(), &second[..100]].concat();
    assert_eq!(plain_pem(truncated.as_bytes(), ItemKind::Crls, None), Err(PkiError::Crl));
}

#[test]
fn crls_in_der_and_pem_can_share_a_file_and_there_can_be_many() {
    let (root, issuing) = root_and_issuing();
    let (text, other) = (crl(&root, &[1]), crl(&issuing, &[2]));
    let der = openssl::base64::decode_block(other.lines().nth(1).unwrap()).unwrap();
    let (text, der) = (text.as_bytes(), der.as_slice());
    let count = |parts: &[&[u8]]| {
        let read = plain_pem(&parts.concat(), ItemKind::Crls, None)?;
        crate::crl::Crl::read_all(read.as_bytes()).map(|all| all.len())
    };
    assert_eq!(count(&[der, text]), Ok(2));
    assert_eq!(count(&[text, der, text, der]), Ok(4));
    assert_eq!(count(&[text, &der[..100]]), Err(PkiError::Crl));
    assert_eq!(count(&[&text.repeat(1_100)]), Ok(1_100));
}

#[test]
fn nonstandard_certificate_encodings_stay_unused_in_a_file_that_has_a_standard_pem_ca() {
    let (root, issuing) = root_and_issuing();
    let leaf = alice()
        .signed_by(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(), &root.issuer)
        .unwrap();
    for other in [
        format!("//{}", issuing.pem).into_bytes(),
        format!("old: #{}", issuing.pem).into_bytes(),
        format!("  {}", leaf.pem()).into_bytes(),
        format!("  {}", &issuing.pem[..100]).into_bytes(),
        pem("TRUSTED CERTIFICATE", leaf.der()),
    ] {
        let file = [root.pem.as_bytes(), &other].concat();
        let read = crate::plain_pem(&file, ItemKind::Certificates, None).unwrap();
        assert_eq!(Trust::new(&[read.text.as_bytes()], &[]), Ok(root.trust()));
        let is_commented_out = other.starts_with(b"//");
        let place = Place::Line(root.pem.lines().count() + 1);
        let expected = FileError { place, cause: PkiError::NotPlain };
        assert_eq!(read.unused, Vec::from_iter((!is_commented_out).then_some(expected)));
    }
}

/// Returns a certificate in each form that works alone.
fn forms(text: &str) -> Vec<Vec<u8>> {
    let der = read_certificates(text.as_bytes()).unwrap().remove(0).der;
    let wide = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let mut forms: Vec<Vec<u8>> = vec![
        text.into(),
        text.trim_end().into(),
        format!("\u{feff}{text}").into(),
        format!("{}\n", openssl::base64::encode_block(&der)).into(),
        pem("X509 CERTIFICATE", &der),
        pem("TRUSTED CERTIFICATE", &der),
        der,
        wide,
    ];
    forms.extend(mangled(text));
    forms
}

#[test]
fn joined_certificate_files_are_used_or_reported_with_a_place_also_after_conversion() {
    let (root, issuing) = root_and_issuing();
    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let leaf = alice().signed_by(&pair, &root.issuer).unwrap().pem();
    for text in [&issuing.pem, &leaf] {
        for (row, first) in forms(text).iter().enumerate() {
            for (column, second) in forms(&root.pem).iter().enumerate() {
                let file = [first.as_slice(), second].concat();
                let read = match crate::plain_pem(&file, ItemKind::Certificates, None) {
                    Ok(read) => read,
                    Err(error) => {
                        assert_ne!(error.place, Place::File, "{row} {column}: {error}");
                        continue;
                    }
                };
                let used = read_certificates(read.text.as_bytes()).unwrap();
                assert_eq!(used.len() == 2, read.unused.is_empty(), "{row} {column}: {read:?}");

                let stored = read.text.as_bytes();
                let again = crate::plain_pem(stored, ItemKind::Certificates, None).unwrap();
                assert_eq!(again.text, read.text, "{row} {column}");
                assert_eq!(again.unused.is_empty(), read.unused.is_empty(), "{row} {column}");
            }
        }
    }
}

#[test]
fn commented_out_and_former_certificates_are_not_reported() {
    let (root, issuing) = root_and_issuing();
    for other in [
        format!("#{}", issuing.pem),
        format!("# old: {}", issuing.pem.replace('\n', "\n# old: ")),
        issuing.pem.replace("CERTIFICATE", "FORMER CERTIFICATE"),
    ] {
        let file = format!("{}{other}", root.pem);
        assert_eq!(*plain_pem(file.as_bytes(), ItemKind::Certificates, None).unwrap(), file);
    }

    // This comment only lacks its line break.
    let file = format!("{}# the end{}", root.pem, issuing.pem);
    let read = plain_pem(file.as_bytes(), ItemKind::Certificates, None);
    assert_eq!(read, Err(PkiError::LineBreakMissing));
}

#[test]
fn missing_line_break_between_two_files_is_the_cause_also_after_conversion() {
    let (root, issuing) = root_and_issuing();
    let file = format!("{}{}", root.pem.trim_end(), issuing.pem);
    let place = Place::Line(root.pem.lines().count());
    let expected = [FileError { place, cause: PkiError::LineBreakMissing }];

    // A private key makes the conversion rewrite the file.
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
    for file in [file.clone(), file + &key] {
        let read = crate::plain_pem(file.as_bytes(), ItemKind::Certificates, None).unwrap();
        let again = crate::plain_pem(read.text.as_bytes(), ItemKind::Certificates, None).unwrap();
        assert_eq!(read.unused, expected);
        assert_eq!(again.unused, expected);
    }
}

#[test]
fn faults_in_certificate_and_key_files_have_their_cause_and_place() {
    use ItemKind::{Certificates, Keys};
    let (root, _) = root_and_issuing();
    let key = root.issuer.key();
    let der = read_certificates(root.pem.as_bytes()).unwrap().remove(0).der;
    let (text, der) = (root.pem.as_bytes(), der.as_slice());
    let next_line = Place::Line(root.pem.lines().count() + 1);
    let cut_key = key.serialize_pem()[..100].to_owned();
    for (parts, wanted, place, cause) in [
        ([&b"hello"[..], b""], Certificates, Place::File, PkiError::Missing),
        ([text, b""], Keys, Place::File, PkiError::NoKey),
        ([text, &text[..100]], Certificates, next_line, PkiError::Malformed),
        ([text, &pem("CERTIFICATE", &der[..100])], Certificates, next_line, PkiError::Malformed),
        ([der, &der[..100]], Certificates, Place::Byte(der.len()), PkiError::Malformed),
        ([text, cut_key.as_bytes()], Keys, next_line, PkiError::MalformedKey),
        ([text, &key.serialize_der()], Keys, next_line, PkiError::NotPlain),
    ] {
        let error = crate::plain_pem(&parts.concat(), wanted, None).unwrap_err();
        assert_eq!(error, FileError { place, cause });
    }
}

#[test]
fn crl_in_a_pkcs7_chain_is_reported_as_unused() {
    let (root, _) = root_and_issuing();
    let oid = |last: u8| [6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 7, last];
    let certificate = read_certificates(root.pem.as_bytes()).unwrap().remove(0).der;
    let list = openssl::base64::decode_block(crl(&root, &[1]).lines().nth(1).unwrap()).unwrap();
    for (crls, unused) in [(Vec::new(), 0), (wrap(0xa1, &[&list]), 1)] {
        let certificates = wrap(0xa0, &[&certificate]);
        let start = b"\x02\x01\x01\x31\x00\x30\x0b";
        let signed = wrap(0x30, &[start, &oid(1), &certificates, &crls, b"\x31\x00"]);
        let chain = wrap(0x30, &[&oid(2), &wrap(0xa0, &[&signed])]);
        let read = crate::plain_pem(&chain, ItemKind::Certificates, None).unwrap();
        assert_eq!(read.unused.len(), unused);
    }
}
