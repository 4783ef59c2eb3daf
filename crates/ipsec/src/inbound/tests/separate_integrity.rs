//! Tests of inbound ESP with a cipher and a separate integrity algorithm.

use holdfast_crypto::{AeadAlgorithm, AeadBurst, Composition, Engine};
use holdfast_packet::{FlowKey, HeapBuf, PacketBuf};

use super::*;
use crate::testing::{inner, parameters};

/// Processes an authentic inbound ESP packet on the fast path, falling back to the general
/// path. Returns the result and whether the fast path was used.
fn open_and_report_path(
    receiver: &mut InboundSa,
    esp: &mut [u8],
) -> (Result<Opened, DropReason>, bool) {
    let opening = match receiver.prepare(esp) {
        Ok(opening) => opening,
        Err(reason) => return (Err(reason), false),
    };
    let mut packets =
        [receiver.cipher().etm_job(opening.sequence(), esp).expect("it has such algorithms")];
    Engine.open_etm(&mut packets);
    assert!(packets[0].ok, "authentic");
    let plain = PlainPacket::in_tunnel(receiver.layout(), esp);
    match on_fast_path(receiver, &opening, plain, InboundSa::quickly_selects) {
        Some(opened) => (Ok(opened), true),
        None => (receiver.finish(opening, true, esp), false),
    }
}

#[test]
fn inbound_esp_fast_path_for_encrypt_then_mac_agrees_with_the_general_path() {
    for composition in Composition::all() {
        let parameters = parameters(AeadAlgorithm::Composed(composition), true);
        let mut sender = OutboundSa::new(&parameters, SequenceRange::new(1, 10_000));
        let mut receivers = [0, 1].map(|_| InboundSa::new(&parameters, 0, 10_000));
        let mut fast_path_count = 0;
        // Try every padding length, both intact and with one of the last bytes corrupted.
        for (len, changed) in (28..60).flat_map(|len| (0..20).map(move |at| (len, at))) {
            let mut buf = HeapBuf::from_frame(&inner(len));
            let sealing = sender.begin::<FlowKey, _>(&mut buf).expect("numbers are granted");
            let at = buf.bytes().len() - composition.icv_len() - changed;
            if changed > 0 {
                buf.bytes_mut()[at] ^= 1;
            }
            let mut packets =
                [sender.cipher().etm_job(sealing.sequence(), buf.bytes_mut()).expect("as above")];
            Engine.seal_etm(&mut packets);
            let [one, other] = &mut receivers;
            let expected = one.open(&mut buf.bytes().to_vec());
            let (open_and_report_path, is_fast_path) = open_and_report_path(other, buf.bytes_mut());
            assert_eq!(open_and_report_path, expected, "{composition:?}, {len} bytes, {changed}");
            assert!(changed > 0 || expected.is_ok());
            fast_path_count += usize::from(changed == 0 && is_fast_path);
        }
        // Intact packets take the fast path, except those with the longest padding.
        assert!(fast_path_count >= 30, "{composition:?}: {fast_path_count}");
        let [one, other] =
            receivers.each_ref().map(|sa| (sa.packets(), sa.bytes(), sa.window.clone()));
        assert_eq!(one, other);
    }
}
