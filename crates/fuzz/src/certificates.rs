use crate::input::Input;
use holdfast_ike::testing::certificates::{CA, CLIENT, UNIX_S};
use holdfast_pki::{Credential, DistinguishedName, Hashes, Name, Presented, Trust};

const SIGNED_BYTES: &[u8] = b"what an AUTH payload covers";

/// Verifies a peer's certificate and signature, each either genuine or modified, and checks that
/// only genuine ones are accepted. Also parses arbitrary bytes as configured certificates, keys and
/// CRLs.
pub fn certificates(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let [flags, method] = input.array();
    let credential = Credential::from_pem(CLIENT.as_bytes(), CLIENT.as_bytes()).expect("ours");
    let trust = Trust::new(&[CA.as_bytes()], &[]).expect("ours");
    let good = credential.sign(Hashes::OURS, SIGNED_BYTES).expect("an announced hash");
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
        let _read = Trust::new(&[piece], &[piece]);
        let _read = Credential::from_pem(piece, piece);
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
