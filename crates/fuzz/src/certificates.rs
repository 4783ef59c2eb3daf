use crate::input::Input;
use holdfast_ike::testing::certificates::{CA, CLIENT, CLIENT_RSA, UNIX_S};
use holdfast_pki::{
    CaEntry, CaStore, CertificateInfo, Credential, CrlUrls, DistinguishedName, DownloadedCrl,
    Hashes, ItemKind, Name, Presented, Trust, plain_pem,
};
use std::sync::LazyLock;

static CREDENTIALS: LazyLock<[Credential; 2]> = LazyLock::new(|| {
    [CLIENT, CLIENT_RSA]
        .map(|pem| Credential::from_pem(pem.as_bytes(), pem.as_bytes()).expect("ours"))
});

const SIGNED_BYTES: &[u8] = b"what an AUTH payload covers";

/// Verifies a peer's certificate and signature, each either genuine or modified, and checks that
/// only genuine ones are accepted.
pub(crate) fn certificates(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let [flags, method] = input.array();
    let credential = &CREDENTIALS[usize::from(flags >> 7)];
    let trust = Trust::new(&[CA.as_bytes()], &[]).expect("ours");
    let Ok(good) =
        credential.sign(input.pick(&[Hashes::OURS, Hashes::OURS, Hashes::NONE]), SIGNED_BYTES)
    else {
        return;
    };
    let own = credential.chain().first().expect("a certificate");

    let (certificate, is_own) = changed(own, flags & 1 == 0, &mut input);
    let (data, is_signed) = changed(&good.data, flags & 2 == 0, &mut input);
    let method = if flags & 4 == 0 { good.method } else { method };
    let others: Vec<&[u8]> = std::iter::repeat_with(|| input.piece()).take(2).collect();
    let mut certificates = vec![certificate.as_slice()];
    certificates.extend(others.iter().filter(|piece| !piece.is_empty()));
    let name = &Name::Email("client@example.org".to_owned());
    let presented = Presented {
        certificates: &certificates,
        name,
        method,
        data: &data,
        signed_bytes: SIGNED_BYTES,
    };
    let outcome = trust.verify_peer(UNIX_S, &presented);
    let is_honest = is_own && is_signed && method == good.method;
    assert_eq!(outcome.is_ok(), is_honest, "{outcome:?}");
    let named = trust.identify(UNIX_S, &certificates, "client@example.org");
    assert_eq!(named.is_ok(), is_own, "{named:?}");

    for piece in others {
        if let Some(name) = DistinguishedName::from_der(piece) {
            assert!(!name.to_string().is_empty());
        }
    }
}

/// Mutates `bytes` as the fuzzer's `input` directs: changes up to two bytes if `keeps_most` is set,
/// and otherwise replaces all of them. Also returns whether the result equals the original.
fn changed(bytes: &[u8], keeps_most: bool, input: &mut Input<'_>) -> (Vec<u8>, bool) {
    let changed = if keeps_most {
        let (mut changed, place) = (bytes.to_vec(), input.below(bytes.len()));
        for (byte, change) in changed.iter_mut().skip(place).zip(input.array::<2>()) {
            *byte ^= change;
        }
        changed
    } else {
        input.piece().to_vec()
    };
    let is_same = changed == bytes;
    (changed, is_same)
}

/// A CA, its base CRL and delta CRL, and the CA in PKCS #7 and, with its key, in PKCS #12.
const FILES: [&[u8]; 5] = [
    include_bytes!("../samples/ca.der"),
    include_bytes!("../samples/base.crl"),
    include_bytes!("../samples/delta.crl"),
    include_bytes!("../samples/ca.p7b"),
    include_bytes!("../samples/ca.p12"),
];

/// Reads a certificate, key or CRL as a configured file, and as the answer from a `crl_url`.
pub(crate) fn containers(bytes: &[u8]) {
    const URL: &str = "http://ca.example.org/base.crl";
    let mut input = Input::new(bytes);
    let original = if input.one_in(4) { CLIENT.as_bytes() } else { input.pick(&FILES) };
    let file = input.vary(original);
    let kind = input.pick(&[ItemKind::Certificates, ItemKind::Keys, ItemKind::Crls]);
    let _pem = plain_pem(&file, kind, Some("fuzz"));
    let _credential = Credential::from_pem(&file, CLIENT.as_bytes());
    let _info = CertificateInfo::new(&file, &[FILES[0]]);
    let _trust = Trust::new(&[&file], &[FILES[1]]);
    let _name = input
        .vary_text(&["O=Example, OU=a\\,b + CN=*", "/C=DE/2.5.4.3=#0c0161"])
        .parse::<DistinguishedName>();

    let urls = CrlUrls { ca: "ca".into(), urls: vec![URL.into()], refresh_s: 60 };
    let entry = CaEntry::new(&[FILES[0]], &[], true).expect("a CA");
    let store = CaStore::new(vec![entry.with_crl_urls(urls, true)]);
    let base = store.verify_download(URL, FILES[1], None, 1 << 20).expect("genuine").expect("new");
    if let Ok(Some(crl)) = store.verify_download(URL, &file, None, 1 << 20) {
        assert!(crl.revoked() == 1 && crl.issuer() == base.issuer(), "a forged CRL was accepted");
    }
    // The CA itself can sign anything.
    if let Ok(crl) = DownloadedCrl::of_verified(file, base.signer()) {
        let _urls = crl.delta_urls(256).map(Iterator::count);
        let _store = store.use_downloads(&[&base, &crl]);
    }
}
