//! Tests of the verification and use of downloaded CRLs.

use super::revocation::{List, crl, extension, peer, root_and_issuing};
use super::*;
use crate::{CaEntry, CaStore, CrlRefusal, CrlUrls, DownloadedCrl};
use std::sync::Arc;

pub(super) const URL: &str = "http://ca.example.org/ca.crl";
pub(super) const BYTES_MAX: usize = 1 << 20;

pub(super) fn store(cas: &[&TestCa], crls: &[&[u8]], allow_missing_crl: bool) -> Arc<CaStore> {
    let cas: String = cas.iter().map(|ca| ca.pem.as_str()).collect();
    let urls = CrlUrls { ca: "company".into(), urls: vec![URL.into()], refresh_s: 60 };
    let entry = CaEntry::new(&[cas.as_bytes()], crls, allow_missing_crl).unwrap();
    Arc::new(CaStore::new(vec![entry.with_crl_urls(urls, allow_missing_crl)]))
}

pub(super) fn download(store: &CaStore, pem: &str) -> DownloadedCrl {
    store.verify_download(URL, pem.as_bytes(), None, BYTES_MAX).unwrap().unwrap()
}

pub(super) fn verdict(trust: &Trust, ca: &TestCa, serial: u64) -> Result<(), PkiError> {
    sign_and_verify(trust, &peer(ca, serial), &alice_name())
}

#[test]
fn peers_are_refused_before_the_first_crl_download_unless_a_missing_crl_is_allowed() {
    let ca = TestCa::root(ca_parameters("root"));
    for (allow_missing_crl, before) in [(false, Err(PkiError::NotInCrl)), (true, Ok(()))] {
        let store = store(&[&ca], &[], allow_missing_crl);
        let trust = Trust::of(&store, &[0]);
        assert_eq!(verdict(&trust, &ca, 7), before);
        assert_eq!(trust.problems().is_empty(), allow_missing_crl);
        let digest_text = format!("{trust:?}");
        assert!(digest_text.contains(URL), "{digest_text}");

        store.use_downloads(&[&download(&store, &crl(&ca, &[7]))]);
        assert_eq!([7, 8].map(|it| verdict(&trust, &ca, it)), [Err(PkiError::Revoked), Ok(())]);
        assert!(trust.problems().is_empty() && trust.expiry_times().1.is_some());
        assert_eq!(format!("{trust:?}"), digest_text, "a download is not configuration");

        store.use_downloads(&[]);
        assert_eq!(verdict(&trust, &ca, 7), before);
    }
}

#[test]
fn downloaded_crl_of_the_root_revokes_an_intermediate_ca_whose_crl_is_configured() {
    let (root, issuing) = root_and_issuing();
    let store = store(&[&root, &issuing], &[crl(&issuing, &[7]).as_bytes()], false);
    let trust = Trust::of(&store, &[0]);
    let path = verified_at(NOW, &trust, &peer(&issuing, 8), &alice_name()).unwrap();
    store.use_downloads(&[&download(&store, &crl(&root, &[]))]);
    assert_eq!(verdict(&trust, &issuing, 7), Err(PkiError::Revoked));
    assert!(trust.still_trusts(&path));

    store.use_downloads(&[&download(&store, &crl(&root, &[9]))]);
    assert!(!trust.still_trusts(&path));
    assert_eq!(verdict(&trust, &issuing, 8), Err(PkiError::Revoked));
}

#[test]
fn downloaded_crl_must_be_signed_by_the_ca_and_must_not_undo_revocations() {
    let (root, issuing) = root_and_issuing();
    let namesake = TestCa::root(ca_parameters("issuing"));
    let store = store(&[&root, &issuing], &[], false);
    let issued = |month, number| {
        let extensions = vec![extension(20, false, &[2, 1, number])];
        List { month, extensions, ..List::of(&issuing, &[7]) }.signed(&issuing)
    };
    let pem = issued(5, 5);
    let in_use = download(&store, &pem);
    let outcome = |response: &[u8]| {
        store.verify_download(URL, response, Some(&in_use), BYTES_MAX).map(|new| new.is_some())
    };
    assert_eq!([outcome(pem.as_bytes()), outcome(in_use.der())], [Ok(false), Ok(false)]);
    for (response, expected) in [
        (issued(6, 6), Ok(true)),
        (issued(5, 6), Ok(true)),
        (issued(4, 6), Ok(true)),
        (issued(4, 5), Err(CrlRefusal::Older)),
        (issued(6, 4), Err(CrlRefusal::Older)),
        (crl(&root, &[]), Err(CrlRefusal::OtherScope("O=Example, CN=root".into()))),
        (crl(&namesake, &[]), Err(CrlRefusal::Signature("O=Example, CN=issuing".into()))),
        (issued(6, 6) + &issued(7, 7), Err(CrlRefusal::Several)),
        ("<html>".to_owned(), Err(CrlRefusal::Unusable(PkiError::Crl))),
    ] {
        assert_eq!(outcome(response.as_bytes()), expected);
    }
    let elsewhere =
        store.verify_download("http://other.example.org/", pem.as_bytes(), None, BYTES_MAX);
    assert!(matches!(elsewhere, Err(CrlRefusal::Signature(_))));
}

#[test]
fn crl_of_another_key_of_the_same_ca_does_not_replace_the_downloaded_crl() {
    let [old, new] = [(); 2].map(|()| TestCa::root(ca_parameters("root")));
    let store = store(&[&old, &new], &[], true);
    let in_use = download(&store, &crl(&old, &[7]));
    let later = List { month: 6, ..List::of(&new, &[]) }.signed(&new);
    let outcome = store.verify_download(URL, later.as_bytes(), Some(&in_use), BYTES_MAX);
    assert_eq!(outcome.err(), Some(CrlRefusal::OtherKey("O=Example, CN=root".into())));
    assert_ne!(download(&store, &later).signer(), in_use.signer(), "a first download is accepted");
}

#[test]
fn downloaded_crl_may_be_encoded_like_a_crl_file() {
    let ca = TestCa::root(ca_parameters("root"));
    let (store, pem) = (store(&[&ca], &[], false), crl(&ca, &[7]));
    let der = download(&store, &pem).der().to_vec();
    for response in [
        format!("\u{feff}{pem}").into_bytes(),
        pem.replace('\n', "\r\n  ").into_bytes(),
        [der.as_slice(), b"\r\n".as_slice()].concat(),
    ] {
        let found = store.verify_download(URL, &response, None, BYTES_MAX).unwrap().unwrap();
        assert_eq!(found.der(), der);
    }
}

#[test]
fn downloaded_crl_above_the_size_limit_is_refused_before_it_is_parsed() {
    let store = store(&[&TestCa::root(ca_parameters("root"))], &[], false);
    let mut response = vec![0x30, 0x83, 0x10, 0, 0];
    response.resize(BYTES_MAX + 5, 0);
    let refusal = store.verify_download(URL, &response, None, BYTES_MAX).unwrap_err();
    let expected = "the CRL has 1048581 bytes as DER, but one CRL may have at most 1 MiB";
    assert_eq!(refusal.to_string(), expected);
}
