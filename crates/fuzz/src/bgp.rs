//! Fuzz targets for a BGP session whose neighbour sends arbitrary segments or messages.

use crate::input::Input;
use holdfast_bgp::testing::Pair;
use holdfast_bgp::{IpNet, MAX_AS_PATH, Path, Session};
use holdfast_packet::checksum::Sum;
use holdfast_packet::ipv4;

const ACTIONS_MAX: usize = 64;

/// Alters, repeats, reorders and loses the segments of two sessions, and restores the sessions in
/// between. The pair audits every segment that they send.
pub(crate) fn bgp_tcp(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let mut pair = Pair::new(1, |_| {});
    if input.byte() > 63 {
        pair.run(0);
    }
    for _ in 0..ACTIONS_MAX {
        pair.poll();
        let action = input.byte();
        let router = &mut pair.routers[usize::from(action >> 7)];
        match action % 16 {
            0 => router.restore(pair.now).expect("a committed record can be restored"),
            1 => pair.now = pair.now.plus_ms(input.below(8_000) as u64),
            2 => _ = pair.wire.pop_front(),
            3 => pair.wire.make_contiguous().reverse(),
            4 => pair.wire.extend(pair.wire.front().cloned()),
            5 | 6 => {
                router.announce(IpNet::new_assert(input.array::<4>().into(), 32), Path::default())
            }
            7..=9 => pair.wire.iter_mut().take(1).for_each(|(_, packet)| alter(packet, &mut input)),
            10 => {
                let mut record = router.tables.record.clone().unwrap_or_else(|| vec![1]);
                let index = input.below(record.len());
                record[index] = input.byte();
                let config = router.session.config().clone();
                if let Ok(mut session) = Session::restore(pair.now, config, [0; 16], &record) {
                    session.poll(pair.now);
                }
            }
            _ => _ = pair.deliver(),
        }
        if input.has_ended() {
            break;
        }
    }
    // Sessions that disagree about their numbers must not acknowledge each other for ever.
    pair.run(0);
}

/// Changes one byte of a segment, perhaps extends it, and repairs the lengths and checksums.
fn alter(packet: &mut Vec<u8>, input: &mut Input<'_>) {
    let ip = ipv4::Repr::parse(packet).expect("a session sends IPv4");
    let mut tcp = packet.split_off(ipv4::HEADER_LEN);
    let index = input.below(tcp.len());
    tcp[index] = input.byte();
    if input.byte() < 16 && tcp.len() < 20_000 {
        tcp.extend(input.piece());
    }
    tcp[16..18].fill(0);
    let sum =
        Sum::new().with_pseudo_header(ip.source, ip.destination, ip.protocol, tcp.len() as u16);
    let checksum = sum.with(&tcp).finish();
    tcp[16..18].copy_from_slice(&checksum.to_be_bytes());
    *packet = [&ipv4::Repr { payload_len: tcp.len(), ..ip }.bytes()[..], &tcp].concat();
}

/// Sends a session variations of a valid OPEN and a valid UPDATE, and arbitrary messages.
pub(crate) fn bgp_messages(bytes: &[u8]) {
    const OPEN: &[u8] = b"\x04\x00\x07\x00\x1e\x01\x01\x01\x01\x1c\x02\x1a\x01\x04\x00\x01\x00\x01\
        \x01\x04\x00\x02\x00\x01\x40\x06\x00\x78\x00\x01\x01\x80\x41\x04\x00\x00\x00\x07";
    const UPDATE: &[u8] = b"\x00\x02\x08\x0b\x00\x3f\x80\x0e\x18\x00\x02\x01\x10sixteen byte hop\x00\
        \x10\x20\x01\x40\x01\x01\x00\x40\x02\x06\x02\x01\x00\x00\x00\x07\x40\x03\x04\x01\x01\x01\x01\
        \x80\x04\x04\x00\x00\x00\x05\xc0\x11\x06\x02\x01\x00\x00\x00\x07\x10\x0a\x01";
    let mut input = Input::new(bytes);
    let mut pair = Pair::new(1, |[ours, _]| ours.remote = None);
    for _syn_and_answer in 0..2 {
        pair.poll();
        pair.deliver();
    }
    let open = input.vary(OPEN);
    pair.routers[1].replace_open(&open);
    pair.run(0);
    pair.routers[1].send_message(2, UPDATE);
    pair.run(0);
    assert!(open != OPEN || pair.routers[0].tables.received.len() == 2, "the originals are valid");
    while pair.routers[0].session.is_established() && !input.has_ended() {
        match input.byte() {
            kind @ 0..8 => pair.routers[1].send_message(kind, input.piece()),
            _ => pair.routers[1].send_message(2, &input.vary(UPDATE)),
        };
        pair.run(0);
        let ours = &mut pair.routers[0];
        for (prefix, path) in &ours.tables.received {
            assert_eq!(*prefix, prefix.trunc());
            assert!((1..=MAX_AS_PATH).contains(&path.as_path.len()));
            assert!(!path.as_path.contains(&ours.session.config().asn));
        }
        let reason = ours.session.status().down.map(|down| down.to_string()).unwrap_or_default();
        assert!(!reason.contains(char::is_control), "{reason:?}");
        ours.restore(pair.now).expect("a committed record can be restored");
    }
}
