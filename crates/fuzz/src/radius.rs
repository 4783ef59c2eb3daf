//! RADIUS answers and Disconnect-Requests, made with or without the shared secret.

use crate::input::Input;
use hmac::{Hmac, KeyInit, Mac};
use holdfast_eap::radius::{Client, Datagram, DisconnectServer, Disposition, Origin, Server};
use holdfast_eap::{Authenticator, Offer, Reply, Routing};
use holdfast_packet::Nanos;
use md5::{Digest, Md5};

const SECRET: &[u8] = b"a key of the fuzzer";
/// The attributes with a structure: EAP packets, MPPE keys, addresses, prefixes and groups.
const SAMPLES: [(u8, &[u8]); 10] = [
    (79, b"\x01\x07\0\x06\x19\x20"),
    (79, b"\x03\x07\0\x04"),
    (26, b"\0\0\x01\x37\x10\x14\x80\x01sixteen byte key\x11\x14\x80\x02sixteen byte key"),
    (26, b"\0\0\x01\x37\x1c\x06\x0a\0\0\x35"),
    (8, b"\x0a\x4d\0\x05"),
    (97, b"\0\x40\xfd\x77\0\0\0\0\0\0"),
    (168, b"an IPv6 address!"),
    (25, b"OU=staff;admins"),
    (1, b"OFFICE\\alice"),
    (55, b"\0\0\0\x01"),
];

/// Checks that only packets made with the secret are accepted, and passes their contents on.
pub(crate) fn radius(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let (address, own) = (([192, 0, 2, 1], 1812).into(), ([192, 0, 2, 2], 3799).into());
    let server = Server { disconnect_port: Some(3799), ..Server::new(address, SECRET.into()) };
    let secret = if input.one_in(8) { b"a guess" } else { SECRET };

    if input.one_in(3) {
        let mut receiver = DisconnectServer::new("gateway");
        receiver.set_servers(vec![server]);
        let request = packet([input.pick(&[40, 40, 43]), 1], &[0; 16], secret, &mut input);
        for _original_and_repeat in 0..2 {
            match receiver.handle_datagram(Nanos::ZERO, 1, own, address, &request) {
                Disposition::Drop(_) => continue,
                Disposition::Disconnect(ticket, _) => _ = receiver.conclude(ticket, Ok(())),
                _ => {}
            }
            assert_eq!(secret, SECRET);
        }
        return;
    }

    let mut client = Client::new("gateway", vec![server]);
    let (login, request) = Authenticator::begin(Offer::Relay, "peer", 0);
    let mut login = login.with_routing(Routing::LocalFirst);
    let mut response = [2, request[1], 0, 6, 1, b'a'];
    while let Reply::Ask(question) = login.handle(&response, |_| None, [0; 16]) {
        let origin = Origin { calling_station: String::new(), session_id: String::new() };
        let _too_long = client.ask(Nanos::ZERO, 0, question, origin, [7; 16]);
        let Some(sent) = client.poll_datagram() else { return };
        let head = [input.pick(&[2, 11, 3, 5]), sent.payload[1]];
        let payload = packet(head, &sent.payload[4..20], secret, &mut input);
        client.handle_datagram(&Datagram { payload, ..sent });
        let Some((_, answer)) = client.poll_answer() else { return };
        assert_eq!(secret, SECRET);
        let Reply::Request { packet, .. } = login.handle_answer(answer) else { return };
        assert_eq!(Authenticator::restore(login.save().as_bytes()).as_ref(), Ok(&login));
        (response[1], response[4]) = (packet[1], 25);
    }
}

/// Returns a packet with this code and identifier, arbitrary attributes, and both authenticators.
fn packet(head: [u8; 2], authenticator: &[u8], secret: &[u8], input: &mut Input<'_>) -> Vec<u8> {
    let mut packet = [&head[..], &[0; 2], authenticator, &[80, 18], &[0; 16]].concat();
    for _ in 0..input.below(12) {
        let (kind, value) =
            if input.one_in(2) { (input.byte(), input.piece()) } else { input.pick(&SAMPLES) };
        let mut value = input.vary(value);
        value.truncate(253);
        packet.extend([kind, value.len() as u8 + 2].into_iter().chain(value));
    }
    let length = (packet.len() as u16).to_be_bytes();
    packet[2..4].copy_from_slice(&length);
    let mac =
        <Hmac<Md5> as KeyInit>::new_from_slice(secret).expect("any length").chain_update(&packet);
    packet[22..38].copy_from_slice(&mac.finalize().into_bytes());
    let digest = Md5::digest([&packet[..], secret].concat());
    packet[4..20].copy_from_slice(&digest);
    if input.one_in(8) { input.vary(&packet) } else { packet }
}
