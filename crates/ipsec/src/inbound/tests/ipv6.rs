//! Tests of inbound ESP packets that tunnel IPv6.

use std::net::Ipv6Addr;

use holdfast_crypto::AeadAlgorithm;
use holdfast_packet::{Flow, FlowKeyV6, HeapBuf, PacketBuf, frame};
use proptest::prelude::*;

use super::*;
use crate::AddressRange;
use crate::testing::{Tunnel, inner, parameters, with_trailer};

const CLIENT: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x10);
const SERVICE: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x100);

fn inner_v6(len: usize) -> Vec<u8> {
    frame::udp_packet_v6(CLIENT, 40_000, SERVICE, 80, &vec![7; len])
}

/// Returns test SA parameters with both IPv4 and IPv6 selectors.
fn both(algorithm: AeadAlgorithm) -> ChildSaParameters {
    let host = |address| TrafficSelector::any_of(AddressRange::V6(address, address));
    let mut parameters = parameters(algorithm, true);
    parameters.selectors.local.push(host(SERVICE));
    parameters.selectors.remote.push(host(CLIENT));
    parameters
}

#[test]
fn one_sa_carries_ipv4_and_ipv6_with_every_algorithm() {
    for algorithm in AeadAlgorithm::every() {
        let parameters = both(algorithm);
        let mut sender = OutboundSa::new(&parameters, SequenceRange::new(1, 1_000));
        let mut receiver = InboundSa::new(&parameters, 0, 1_000);
        for len in 0..40 {
            let mut buf = HeapBuf::from_frame(&inner_v6(len));
            assert!(sender.seal_v6(&mut buf).is_ok());
            let (place, flow) = receiver.open_either(buf.bytes_mut()).expect("honest");
            assert_eq!(buf.bytes().get(place), Some(&inner_v6(len)[..]));
            assert_eq!(flow, Flow::V6(FlowKeyV6::parse(&inner_v6(len)).expect("a packet")));

            let mut buf = HeapBuf::from_frame(&inner(60));
            assert!(sender.seal(&mut buf).is_ok());
            let (place, flow) = receiver.open_either(buf.bytes_mut()).expect("honest");
            assert_eq!(buf.bytes().get(place), Some(&inner(60)[..]));
            assert!(matches!(flow, Flow::V4(_)));
        }
        assert_eq!(receiver.packets(), 80);
    }
}

#[test]
fn esp_packet_with_a_selector_or_ip_version_mismatch_is_rejected_and_zeroed() {
    let mut tunnel = Tunnel::new(true);
    let refused = |tunnel: &mut Tunnel, sequence, payload, next_header| {
        let mut esp = tunnel.craft(sequence, &with_trailer(payload, next_header));
        let reason = tunnel.receiver.open_either(&mut esp).expect_err("to be refused");
        assert!(esp.iter().skip(16).all(|byte| *byte == 0), "{reason}");
        reason
    };
    assert_eq!(refused(&mut tunnel, 1, inner_v6(9), 41), DropReason::SelectorMismatch);
    assert_eq!(refused(&mut tunnel, 2, inner(60), 41), DropReason::InnerMalformed);
    assert_eq!(refused(&mut tunnel, 3, inner_v6(9), 4), DropReason::InnerMalformed);
    let mut again = tunnel.craft(3, &with_trailer(inner_v6(9), 41));
    assert_eq!(tunnel.receiver.open_either(&mut again), Err(DropReason::Replayed));
}
proptest! {
    #[test]
    fn inbound_esp_fast_path_for_ipv6_agrees_with_the_general_path(
        numbers in prop::collection::vec(1..200_u64, 1..40), floor in 0..50_u64, len in 0..20_usize,
        at in 0..70_usize, byte: u8, change: bool, last_hop: bool,
    ) {
        let parameters = both(AeadAlgorithm::Aes128Gcm16);
        let tunnel = Tunnel::new(true);
        let mut receivers = [0, 1].map(|_| InboundSa::new(&parameters, floor, 150));
        let mut fast_path_count = 0;
        for number in numbers {
            let mut packet = inner_v6(len);
            packet[7] = if last_hop { 1 } else { 64 };
            let mut plain = with_trailer(packet, 41);
            if let (true, Some(changed)) = (change, plain.get_mut(at)) {
                *changed = byte;
            }
            let esp = tunnel.craft(number, &plain);
            let [one, other] = &mut receivers;
            let expected = one.open_either(&mut esp.clone());
            let mut copy = esp;
            let open_and_report_path = other.prepare(&copy).and_then(|opening| {
                let job = other.cipher().open_job(&opening, &mut copy).expect("long enough");
                job.key.open_one(&job.nonce, job.aad, job.data, job.tag).expect("authentic");
                let plain = PlainPacket::in_tunnel_v6(AeadLayout, &copy);
                if let Some(opened) = on_fast_path(other, &opening, plain, InboundSa::quickly_selects_v6) {
                    fast_path_count += 1;
                    return Ok((opened.inner, Flow::V6(opened.flow)));
                }
                if other.carries_v6(&copy) {
                    let opened = other.finish(opening, true, &mut copy)?;
                    return Ok((opened.inner, Flow::V6(opened.flow)));
                }
                let opened = other.finish(opening, true, &mut copy)?;
                Ok((opened.inner, Flow::V4(opened.flow)))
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
}
