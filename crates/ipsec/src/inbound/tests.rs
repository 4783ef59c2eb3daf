//! Tests for inbound ESP: the replay window, floor and volume limit, and forged and malformed packets.

mod ipv6;
mod separate_integrity;

use std::net::Ipv4Addr;

use holdfast_crypto::{AeadAlgorithm, AeadBurst, OpenJob, Portable};
use holdfast_packet::{HeapBuf, PacketBuf};
use proptest::prelude::*;

use super::*;
use crate::testing::{CLIENT, SERVICE, Tunnel, inner, parameters, with_trailer};
use crate::{AeadLayout, ESP_HEADER_LEN, OutboundSa, SaKey, SequenceRange, TrafficSelector};

/// Accepts a decrypted packet on the fast path as a worker does, if it qualifies.
fn on_fast_path<F: IpFlow>(
    sa: &mut InboundSa,
    opening: &Opening,
    plain: Option<PlainPacket<F::Packed>>,
    quickly_selects: impl FnOnce(&InboundSa, F::Packed) -> bool,
) -> Option<Opened<F>> {
    let PlainPacket { len, flow } = plain?;
    let (is_selected, flow) = (quickly_selects(sa, flow), F::of_packed(&flow));
    (is_selected || sa.selects(&flow))
        .then(|| sa.in_batch(|batch| batch.accept(opening, len)))??;
    let start = sa.layout().header_len();
    Some(Opened { inner: start..start + usize::from(len), flow, sequence: opening.sequence() })
}

/// Tries to decrypt an ESP packet that must be rejected, checks that no plaintext remains, and
/// returns the drop reason.
fn refused(mut esp: Vec<u8>, receiver: &mut InboundSa) -> DropReason {
    let before = esp.clone();
    let reason = receiver.open(&mut esp).expect_err("the packet is to be refused");
    let untouched = esp == before;
    let wiped = esp.iter().skip(ESP_HEADER_LEN).all(|&byte| byte == 0);
    assert!(untouched || wiped, "{reason}: still ciphertext, or zeroes");
    reason
}

fn accepted(mut esp: Vec<u8>, receiver: &mut InboundSa) -> u64 {
    let opened = receiver.open(&mut esp).expect("the packet is to be accepted");
    assert_eq!(esp[opened.inner], inner(100));
    opened.sequence
}

#[test]
fn esp_encryption_and_decryption_round_trip_for_every_algorithm() {
    for algorithm in AeadAlgorithm::every() {
        for esn in [false, true] {
            let parameters = parameters(algorithm, esn);
            let mut sender = OutboundSa::new(&parameters, SequenceRange::new(1, 1000));
            let mut receiver = InboundSa::new(&parameters, 0, 1000);
            for len in 28..130 {
                let mut buf = HeapBuf::from_frame(&inner(len));
                let sequence = sender.seal(&mut buf).expect("a number is granted");
                let opened = receiver.open(buf.bytes_mut()).expect("honest");
                assert_eq!(opened.sequence, sequence);
                assert_eq!((opened.flow.src, opened.flow.dst), (CLIENT, SERVICE));
                assert_eq!(buf.bytes().get(opened.inner), Some(&inner(len)[..]));
            }
            assert_eq!((receiver.packets(), receiver.right_edge()), (102, 102));
        }
    }
}

/// Decrypts the ChaCha20-Poly1305 ESP test vector from RFC 7634, appendix A.
#[test]
fn rfc_7634_chacha20_poly1305_test_vector_decrypts() {
    let mut esp = hex::decode(concat!(
        "0102030400000005101112131415161724039428b97f417e3c13753a4f05087b67c352e6a7fab1b982d4",
        "66ef407ae5c614ee8099d52844eb61aa95dfab4c02f72aa71e7c4c4f64c9befe2facc638e8f3cbec163f",
        "ac469b502773f6fb94e664da9165b82829f641e076aaa8266b7fb0f7b11b369907e1ad43",
    ))
    .expect("hex");
    let algorithm = AeadAlgorithm::ChaCha20Poly1305;
    let keymat: Vec<u8> = (0x80_u8..=0xA3).collect();
    let mut parameters = parameters(algorithm, false);
    parameters.inbound_spi = Spi::new(0x0102_0304).expect("not reserved");
    parameters.inbound_key = SaKey::new(algorithm, &keymat).expect("the length fits");
    let everybody = vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
    parameters.selectors = Selectors { local: everybody.clone(), remote: everybody };
    let opened = InboundSa::new(&parameters, 0, 1000).open(&mut esp).expect("the RFC says so");
    assert_eq!((opened.sequence, opened.inner.len()), (5, 84));
    assert_eq!(opened.flow.src, Ipv4Addr::new(198, 51, 100, 5));
}

/// Checks RFC 4303 sections 3.4.3 and 2.2.1 for every combination of cipher and integrity
/// algorithm.
#[test]
fn encrypt_then_mac_esp_rejects_replays_bit_flips_and_wrong_esn_high_bits() {
    for composition in holdfast_crypto::Composition::all() {
        let parameters = parameters(AeadAlgorithm::Composed(composition), true);
        let next = (7 << 32) + 5;
        let mut sender = OutboundSa::new(&parameters, SequenceRange::new(next, u64::MAX));
        let mut receiver = InboundSa::new(&parameters, next - 1, u64::MAX);
        let mut buf = HeapBuf::from_frame(&inner(61));
        assert_eq!(sender.seal(&mut buf), Ok(next));
        let sealed = buf.bytes().to_vec();
        for bit in (64..sealed.len() * 8).step_by(5) {
            let mut forged = sealed.clone();
            forged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(refused(forged, &mut receiver), DropReason::IcvMismatch, "bit {bit}");
        }
        let mut elsewhere = InboundSa::new(&parameters, (8 << 32) + 4, u64::MAX);
        assert_eq!(refused(sealed.clone(), &mut elsewhere), DropReason::IcvMismatch);
        assert!(receiver.open(&mut sealed.clone()).is_ok(), "{composition:?}");
        assert_eq!(receiver.open(&mut sealed.clone()), Err(DropReason::Replayed));
        for len in 0..sealed.len() {
            let mut cut = sealed.get(..len).unwrap_or_default().to_vec();
            assert!(receiver.open(&mut cut).is_err(), "cut to {len}");
        }
    }
}

#[test]
fn duplicate_esp_packets_within_a_burst_are_accepted_only_once() {
    let mut tunnel = Tunnel::new(false);
    let packet = tunnel.packet();
    let mut copies = vec![packet; 32];
    let openings: Vec<Opening> = copies
        .iter()
        .map(|esp| tunnel.receiver.prepare(esp).expect("not seen before this burst"))
        .collect();
    let mut jobs: Vec<OpenJob<'_>> = openings
        .iter()
        .zip(&mut copies)
        .filter_map(|(opening, esp)| tunnel.receiver.cipher().open_job(opening, esp))
        .collect();
    Portable.open(&mut jobs);
    let authentic: Vec<bool> = jobs.iter().map(|job| job.ok).collect();
    assert_eq!(authentic, [true; 32]);

    let verdicts: Vec<_> = openings
        .into_iter()
        .zip(&mut copies)
        .map(|(opening, esp)| tunnel.receiver.finish::<FlowKey>(opening, true, esp).map(|_| ()))
        .collect();
    assert_eq!(verdicts[0], Ok(()));
    assert!(verdicts[1..].iter().all(|verdict| *verdict == Err(DropReason::Replayed)));
    assert!(copies[31][ESP_HEADER_LEN..].iter().all(|&byte| byte == 0), "wiped");
}

#[test]
fn replayed_and_too_old_packets_have_different_drop_reasons() {
    for esn in [false, true] {
        let mut tunnel = Tunnel::new(esn);
        let packets: Vec<Vec<u8>> = (0..100).map(|_| tunnel.packet()).collect();
        for packet in &packets {
            accepted(packet.clone(), &mut tunnel.receiver);
        }
        for (index, packet) in packets.into_iter().enumerate() {
            let expected = if index < 36 { DropReason::TooOld } else { DropReason::Replayed };
            assert_eq!(refused(packet, &mut tunnel.receiver), expected, "esn {esn}, {index}");
        }
    }
}

#[test]
fn forged_packet_does_not_advance_the_replay_window() {
    let mut tunnel = Tunnel::new(false);
    accepted(tunnel.numbered(10), &mut tunnel.receiver);
    let mut forged = tunnel.numbered(1000);
    forged[20] ^= 1;
    assert_eq!(refused(forged, &mut tunnel.receiver), DropReason::IcvMismatch);
    assert_eq!(tunnel.receiver.right_edge(), 10);
    assert_eq!(tunnel.receiver.highest_authenticated(), 10);
    assert_eq!(accepted(tunnel.numbered(5), &mut tunnel.receiver), 5);
}

#[test]
fn esp_packet_with_any_flipped_bit_is_rejected_and_leaves_no_plaintext() {
    let mut tunnel = Tunnel::new(true);
    let packet = tunnel.packet();
    // The SPI selects the SA. Every other byte is covered by the ICV or the replay window.
    for bit in 32..packet.len() * 8 {
        let mut forged = packet.clone();
        forged[bit / 8] ^= 1 << (bit % 8);
        let reason = refused(forged, &mut tunnel.receiver);
        assert!(
            matches!(reason, DropReason::IcvMismatch | DropReason::Replayed),
            "{bit}: {reason}"
        );
    }
    accepted(packet, &mut tunnel.receiver);
}

#[test]
fn invalid_length_or_unknown_spi_is_rejected_before_decryption() {
    let mut tunnel = Tunnel::new(false);
    let packet = tunnel.packet();
    for len in 0..36 {
        assert_eq!(refused(packet[..len].to_vec(), &mut tunnel.receiver), DropReason::EspMalformed);
    }
    let mut unaligned = packet.clone();
    unaligned.push(0);
    assert_eq!(refused(unaligned, &mut tunnel.receiver), DropReason::EspMalformed);
    let mut foreign = packet;
    foreign[3] ^= 1;
    assert_eq!(refused(foreign, &mut tunnel.receiver), DropReason::UnknownSpi);
}

#[test]
fn authentic_malformed_packet_is_rejected_but_consumes_its_sequence_number() {
    let good = with_trailer(inner(100), 4);
    let with = |index: usize, byte: u8| {
        let mut plain = with_trailer(inner(101), 4);
        let at = plain.len() - 1 - index;
        plain[at] = byte;
        plain
    };
    let mut not_ipv4 = inner(100);
    not_ipv4[0] = 0x60;
    let mut longer_than_it_is = inner(100);
    longer_than_it_is[3] = 0xFF;
    let mut foreign = inner(100);
    foreign[19] ^= 1;
    let cases = [
        (with(1, 0xFF), DropReason::BadPadding),
        (with(2, 9), DropReason::BadPadding),
        (with(0, 41), DropReason::NextHeader),
        (with(0, 59), DropReason::DummyPacket),
        (with_trailer(not_ipv4, 4), DropReason::InnerMalformed),
        (with_trailer(longer_than_it_is, 4), DropReason::InnerMalformed),
        (with_trailer(vec![], 4), DropReason::InnerMalformed),
        (with_trailer(vec![0xEE; 7], 59), DropReason::DummyPacket),
        (with_trailer(foreign, 4), DropReason::SelectorMismatch),
    ];
    let mut tunnel = Tunnel::new(false);
    for (sequence, (plain, reason)) in (1..).zip(cases) {
        let packet = tunnel.craft(sequence, &plain);
        assert_eq!(refused(packet, &mut tunnel.receiver), reason);
        assert_eq!(tunnel.receiver.right_edge(), sequence);
        let again = tunnel.craft(sequence, &good);
        assert_eq!(refused(again, &mut tunnel.receiver), DropReason::Replayed);
    }
}

#[test]
fn tfc_padding_and_long_esp_padding_are_stripped() {
    let mut tunnel = Tunnel::new(false);
    let mut padded = inner(100);
    padded.extend([0xEE; 1111]);
    accepted(tunnel.craft(1, &with_trailer(padded, 4)), &mut tunnel.receiver);
    // ESP padding may also be longer than necessary.
    let mut plain = inner(100);
    plain.extend(1..=254);
    plain.extend([254, 4]);
    accepted(tunnel.craft(2, &plain), &mut tunnel.receiver);
}

#[test]
fn esp_that_may_have_been_accepted_before_a_failover_is_dropped_as_a_possible_replay() {
    for esn in [false, true] {
        let tunnel = Tunnel::new(esn);
        let mut receiver = InboundSa::new(&tunnel.parameters, 100_000, 100_200);
        // This holds at any distance below the floor, because the peer may have been at that number
        // when the previous owner failed.
        for sequence in [100_000, 99_990, 99_000, 50_000, 1] {
            let packet = tunnel.numbered(sequence);
            assert_eq!(refused(packet.clone(), &mut receiver), DropReason::Ambiguous, "{sequence}");
            let mut forged = packet;
            forged[30] ^= 1;
            assert_eq!(refused(forged, &mut receiver), DropReason::IcvMismatch);
        }
        assert_eq!((receiver.right_edge(), receiver.packets()), (100_000, 0));

        assert_eq!(accepted(tunnel.numbered(100_005), &mut receiver), 100_005);
        assert_eq!(refused(tunnel.numbered(99_999), &mut receiver), DropReason::Ambiguous);
        assert_eq!(refused(tunnel.numbered(50_000), &mut receiver), DropReason::TooOld);
        assert_eq!(accepted(tunnel.numbered(100_001), &mut receiver), 100_001);
    }
}

#[test]
fn esn_is_inferred_across_a_32_bit_wrap_after_failover() {
    let wrap = 1 << 32;
    let tunnel = Tunnel::new(true);
    let mut receiver = InboundSa::new(&tunnel.parameters, wrap + 500, wrap + 1000);
    assert_eq!(refused(tunnel.numbered(wrap - 5000), &mut receiver), DropReason::Ambiguous);
    assert_eq!(accepted(tunnel.numbered(wrap + 501), &mut receiver), wrap + 501);

    let mut receiver = InboundSa::new(&tunnel.parameters, wrap - 10, wrap + 1000);
    assert_eq!(accepted(tunnel.numbered(wrap + 7), &mut receiver), wrap + 7);
    assert_eq!(accepted(tunnel.numbered(wrap - 3), &mut receiver), wrap - 3);
}

#[test]
fn inbound_sa_counts_lost_and_reordered_packets_as_missing() {
    let tunnel = Tunnel::new(false);
    let mut receiver = InboundSa::new(&tunnel.parameters, 100, 100_000);
    let mut missing_after = |number| {
        accepted(tunnel.numbered(number), &mut receiver);
        receiver.missing()
    };
    assert_eq!([101, 102, 106, 104, 5_000].map(&mut missing_after), [0, 0, 3, 2, 4_895]);
    receiver.restart(100, 5_000, 100_000);
    assert_eq!(receiver.missing(), 0, "it counts what came since");
}

#[test]
fn esp_packets_above_the_volume_limit_are_dropped_until_it_is_raised() {
    for esn in [false, true] {
        let tunnel = Tunnel::new(esn);
        let mut receiver = InboundSa::new(&tunnel.parameters, 0, 128);
        assert_eq!(accepted(tunnel.numbered(128), &mut receiver), 128);
        assert_eq!(refused(tunnel.numbered(129), &mut receiver), DropReason::HorizonExceeded);
        assert_eq!(refused(tunnel.numbered(70_000), &mut receiver), DropReason::HorizonExceeded);
        let mut forged = tunnel.numbered(90_000);
        forged[30] ^= 1;
        assert_eq!(refused(forged, &mut receiver), DropReason::IcvMismatch);
        assert_eq!((receiver.right_edge(), receiver.highest_authenticated()), (128, 70_000));

        receiver.set_volume_limit(70_100);
        assert_eq!(receiver.volume_limit(), 70_100);
        assert_eq!(accepted(tunnel.numbered(129), &mut receiver), 129);
        assert_eq!(accepted(tunnel.numbered(70_000), &mut receiver), 70_000);
        receiver.set_volume_limit(70_000);
        assert_eq!(refused(tunnel.numbered(70_001), &mut receiver), DropReason::HorizonExceeded);
    }
}

#[test]
fn replay_window_is_checked_again_after_decryption() {
    let mut tunnel = Tunnel::new(false);
    let mut early = tunnel.numbered(1);
    let opening = tunnel.receiver.prepare(&early).expect("acceptable yet");
    accepted(tunnel.numbered(500), &mut tunnel.receiver);
    let job = tunnel.receiver.cipher().open_job(&opening, &mut early).expect("long enough");
    job.key.open_one(&job.nonce, job.aad, job.data, job.tag).expect("authentic");
    let verdict = tunnel.receiver.finish::<FlowKey>(opening, true, &mut early);
    assert_eq!(verdict, Err(DropReason::TooOld));
    assert!(early[ESP_HEADER_LEN..].iter().all(|&byte| byte == 0));
}

#[test]
fn esp_sequence_number_zero_is_rejected() {
    for esn in [false, true] {
        let mut tunnel = Tunnel::new(esn);
        assert_eq!(refused(tunnel.numbered(0), &mut tunnel.receiver), DropReason::Replayed);
    }
}

/// Generates the order in which an attacker or the network delivers ESP sequence numbers, with
/// duplicates.
fn deliveries() -> impl Strategy<Value = Vec<u64>> {
    prop::collection::vec(prop_oneof![1..400_u64, 150..260_u64], 1..200)
}

/// Returns the `numbers` that an SA must deliver: the first copy of each number above `floor` and up
/// to `volume_limit`, unless the replay window has passed it.
fn deliverable(numbers: &[u64], floor: u64, volume_limit: u64, window: u32) -> Vec<u64> {
    let mut delivered = Vec::new();
    for &number in numbers.iter().filter(|&&number| floor < number && number <= volume_limit) {
        if delivered.iter().all(|&it| it != number && it < number + u64::from(window)) {
            delivered.push(number);
        }
    }
    delivered
}

proptest! {
    #[test]
    fn no_sequence_number_is_delivered_twice_across_a_failover(
        before in deliveries(), after in deliveries(), volume_limit in 1..300_u64, esn: bool,
    ) {
        let tunnel = Tunnel::new(esn);
        let deliver = |receiver: &mut InboundSa, numbers: Vec<u64>| -> Vec<u64> {
            numbers
                .into_iter()
                .filter(|&number| receiver.open(&mut tunnel.numbered(number)).is_ok())
                .collect()
        };
        let window = tunnel.parameters.window_packets;
        let mut expected = deliverable(&before, 0, volume_limit, window);
        expected.extend(deliverable(&after, volume_limit, volume_limit + 128, window));
        let mut first = InboundSa::new(&tunnel.parameters, 0, volume_limit);
        let mut delivered = deliver(&mut first, before);
        // The new owner only knows the committed volume limit.
        let mut second = InboundSa::new(&tunnel.parameters, volume_limit, volume_limit + 128);
        delivered.extend(deliver(&mut second, after));

        prop_assert_eq!(&delivered, &expected);
        prop_assert!(delivered.iter().all(|&number| number <= volume_limit + 128));
        let count = delivered.len();
        delivered.sort_unstable();
        delivered.dedup();
        prop_assert_eq!(delivered.len(), count);
    }

    #[test]
    fn inbound_esp_fast_path_for_ipv4_agrees_with_the_general_path(
        numbers in prop::collection::vec(1..200_u64, 1..40), floor in 0..50_u64, esn: bool,
        len in 40..60_usize, at in 0..70_usize, byte: u8, change: bool, last_hop: bool,
    ) {
        let tunnel = Tunnel::new(esn);
        let mut receivers = [0, 1].map(|_| InboundSa::new(&tunnel.parameters, floor, 150));
        let mut fast_path_count = 0;
        for number in numbers {
            let mut packet = inner(len);
            if last_hop {
                packet[8] = 1;
                packet[10..12].fill(0);
                let sum = holdfast_packet::checksum::checksum(&packet[..20]);
                packet[10..12].copy_from_slice(&sum.to_be_bytes());
            }
            let mut plain = with_trailer(packet, 4);
            if let (true, Some(changed)) = (change, plain.get_mut(at)) {
                *changed = byte;
            }
            let esp = tunnel.craft(number, &plain);
            let [one, other] = &mut receivers;
            let expected = one.open(&mut esp.clone());
            let mut copy = esp;
            let open_and_report_path = other.prepare(&copy).and_then(|opening| {
                let job = other.cipher().open_job(&opening, &mut copy).expect("long enough");
                job.key.open_one(&job.nonce, job.aad, job.data, job.tag).expect("authentic");
                let plain = PlainPacket::in_tunnel(AeadLayout, &copy);
                match on_fast_path(other, &opening, plain, InboundSa::quickly_selects) {
                    Some(opened) => {
                        fast_path_count += 1;
                        Ok(opened)
                    }
                    None => other.finish(opening, true, &mut copy),
                }
            });
            prop_assert_eq!(open_and_report_path, expected);
        }
        let state = |sa: &InboundSa| {
            (sa.packets(), sa.bytes(), sa.window.clone(), sa.highest_authenticated())
        };
        prop_assert_eq!(state(&receivers[0]), state(&receivers[1]));
        // Every accepted packet that was not modified must take the fast path.
        prop_assert!(change || last_hop || fast_path_count == receivers[1].packets());
    }

    #[test]
    fn inbound_sa_rejects_arbitrary_input_without_panicking(
        mut esp in prop::collection::vec(any::<u8>(), 0..200), esn: bool, floor: u64, volume_limit: u64,
        with_spi: bool,
    ) {
        let tunnel = Tunnel::new(esn);
        let mut receiver = InboundSa::new(&tunnel.parameters, floor, volume_limit);
        if let (true, Some(spi)) = (with_spi, esp.get_mut(..4)) {
            spi.copy_from_slice(&tunnel.parameters.inbound_spi.get().to_be_bytes());
        }
        prop_assert!(receiver.open(&mut esp).is_err());
    }

    #[test]
    fn inbound_sa_rejects_arbitrary_authentic_plaintext_without_panicking(
        mut plain in prop::collection::vec(any::<u8>(), 1..60), next: bool,
    ) {
        let mut tunnel = Tunnel::new(false);
        plain.resize(plain.len().next_multiple_of(4), 0);
        if let (true, Some(last)) = (next, plain.last_mut()) {
            *last = 4;
        }
        let packet = tunnel.craft(1, &plain);
        refused(packet, &mut tunnel.receiver);
    }
}

#[test]
fn restarting_an_inbound_sa_resets_its_counters_and_applies_the_given_replay_state() {
    let parameters = parameters(AeadAlgorithm::Aes256Gcm16, true);
    let mut sender = OutboundSa::new(&parameters, SequenceRange::new(1, 1_000));
    let mut receiver = InboundSa::new(&parameters, 0, 5);
    let packets: Vec<Vec<u8>> = (0..12)
        .map(|_| {
            let mut buf = HeapBuf::from_frame(&inner(100));
            sender.seal(&mut buf).expect("a number is granted");
            buf.bytes().to_vec()
        })
        .collect();
    for packet in &packets[..5] {
        accepted(packet.clone(), &mut receiver);
    }
    assert_eq!(refused(packets[7].clone(), &mut receiver), DropReason::HorizonExceeded);
    assert_eq!((receiver.packets(), receiver.highest_authenticated()), (5, 8));

    receiver.restart(6, 9, 11);
    assert_eq!((receiver.packets(), receiver.bytes()), (0, 0));
    assert_eq!((receiver.floor(), receiver.volume_limit(), receiver.right_edge()), (6, 11, 9));
    assert_eq!(receiver.highest_authenticated(), 9);
    assert_eq!(refused(packets[5].clone(), &mut receiver), DropReason::Ambiguous);
    assert_eq!(refused(packets[6].clone(), &mut receiver), DropReason::Replayed);
    assert_eq!(refused(packets[8].clone(), &mut receiver), DropReason::Replayed);
    assert_eq!(accepted(packets[10].clone(), &mut receiver), 11);
    assert_eq!(refused(packets[11].clone(), &mut receiver), DropReason::HorizonExceeded);

    sender.restart(SequenceRange::new(2_000, 2_001));
    assert_eq!((sender.packets(), sender.remaining()), (0, 1));
    let mut buf = HeapBuf::from_frame(&inner(100));
    assert_eq!(sender.seal(&mut buf).expect("one is left"), 2_000);
    assert!(sender.seal(&mut HeapBuf::from_frame(&inner(100))).is_err());
}
