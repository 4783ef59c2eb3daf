//! Tests of Disconnect-Requests. `tests/freeradius.rs` checks the codec against `radclient`.

use super::*;
use crate::radius::Session;
use crate::radius::packet::*;

type Attribute = (u8, &'static [u8]);

const PORT: u16 = 3_799;
const UNIX_S: u64 = 1_800_000_000;
const EVE: Attribute = (USER_NAME, b"eve");

fn secret(host: u8) -> SecretBytes {
    SecretBytes::new(vec![host; 9])
}

/// Returns a receiver that accepts Disconnect-Requests from the test RADIUS servers 1 and 2. Server
/// 3 has no `disconnect_port`.
fn receiver() -> DisconnectServer {
    let server = |host, disconnect_port| Server {
        disconnect_port,
        ..Server::new(([192, 0, 2, host], 1812).into(), secret(host))
    };
    let mut receiver = DisconnectServer::new("gateway");
    receiver.set_servers(vec![server(1, Some(PORT)), server(2, Some(PORT)), server(3, None)]);
    receiver
}

fn request(host: u8, code: u8, attributes: &[(u8, &[u8])]) -> Vec<u8> {
    let mut builder = Builder::new(code, 7, [0; 16]);
    for (kind, value) in attributes {
        builder.put(*kind, value);
    }
    builder.finish_accounting_request(&secret(host)).unwrap()
}

fn send(receiver: &mut DisconnectServer, s: u64, host: u8, payload: &[u8]) -> Disposition {
    let from = ([192, 0, 2, host], 40_000).into();
    receiver.handle_datagram(
        Nanos::from_secs(s),
        UNIX_S,
        ([10, 99, 0, 1], PORT).into(),
        from,
        payload,
    )
}

fn disconnect(attributes: &[(u8, &[u8])]) -> Disposition {
    send(&mut receiver(), 0, 1, &request(1, DISCONNECT_REQUEST, attributes))
}

#[test]
fn radius_disconnect_request_is_dropped_unless_a_configured_server_sent_it_recently() {
    let good = request(1, DISCONNECT_REQUEST, &[EVE]);
    let dropped = |host, payload: &[u8]| match send(&mut receiver(), 0, host, payload) {
        Disposition::Drop(reason) => Some(reason),
        _ => None,
    };
    assert_eq!(dropped(1, &good), None);
    assert_eq!(dropped(2, &good), Some(Dropped::WrongSecret));
    assert_eq!(dropped(9, &good), Some(Dropped::UnknownSource));
    assert_eq!(dropped(3, &request(3, DISCONNECT_REQUEST, &[EVE])), Some(Dropped::UnknownSource));
    assert_eq!(dropped(1, &request(1, ACCOUNTING_REQUEST, &[EVE])), Some(Dropped::Malformed));
    let unsigned = request(1, DISCONNECT_REQUEST, &[EVE, (MESSAGE_AUTHENTICATOR, &[1; 16])]);
    assert_eq!(dropped(1, &unsigned), Some(Dropped::WrongSecret));
    for at in 0..good.len() {
        let mut changed = good.clone();
        changed[at] ^= 1;
        assert!(dropped(1, &changed).is_some() && dropped(1, &good[..at]).is_some(), "byte {at}");
    }
    for (sent_s, expected) in [(-301, true), (-300, false), (300, false), (301, true)] {
        let time = u32::try_from(UNIX_S.saturating_add_signed(sent_s)).unwrap().to_be_bytes();
        let payload = request(1, DISCONNECT_REQUEST, &[EVE, (EVENT_TIMESTAMP, &time)]);
        assert_eq!(dropped(1, &payload), expected.then_some(Dropped::Stale));
    }
}

#[test]
fn radius_disconnect_request_with_missing_or_invalid_attributes_gets_a_nak_with_error_cause() {
    let cases: [(&[Attribute], ErrorCause); 8] = [
        (&[], ErrorCause::MissingAttribute),
        (&[(NAS_IDENTIFIER, b"gateway"), (CLASS, b"staff")], ErrorCause::MissingAttribute),
        (&[EVE, (NAS_IDENTIFIER, b"other")], ErrorCause::NasMismatch),
        (&[EVE, (5, &[0, 0, 0, 1])], ErrorCause::UnsupportedAttribute),
        (&[EVE, (FRAMED_IP_ADDRESS, &[10, 0, 0])], ErrorCause::InvalidAttributeValue),
        (&[(FRAMED_IPV6_PREFIX, &[0, 0])], ErrorCause::InvalidAttributeValue),
        (&[EVE, (ACCT_SESSION_ID, b"5e55")], ErrorCause::SessionNotFound),
        (&[EVE; 9], ErrorCause::InvalidRequest),
    ];
    for (attributes, expected) in cases {
        let Disposition::Refuse(response, cause) = disconnect(attributes) else {
            panic!("{attributes:?} was not refused");
        };
        let packet = Packet::parse(&response.payload).unwrap();
        assert_eq!((packet.code, cause), (DISCONNECT_NAK, expected));
        assert_eq!(packet.first(ERROR_CAUSE), Some(&(expected as u32).to_be_bytes()[..]));
    }
}

#[test]
fn disconnect_request_matches_a_session_only_if_all_its_attributes_do() {
    let v6: std::net::Ipv6Addr = "fd00:1::9".parse().unwrap();
    let addresses: [IpAddr; 2] = [[10, 0, 0, 9].into(), v6.into()];
    let peer = [198, 51, 100, 7].into();
    let login_peer = Some([203, 0, 113, 1].into());
    let session = Session {
        id: 0x5e55,
        name: crate::UserName::of("eve"),
        default_domain: None,
        peer,
        login_peer,
        addresses: &addresses,
    };
    let matches = |attributes: &[(u8, &[u8])]| match disconnect(attributes) {
        Disposition::Disconnect(_, filter) => {
            assert_eq!(SessionFilter::parse(filter.attributes()).as_ref(), Ok(&filter));
            filter.matches(&session)
        }
        other => panic!("{other:?}"),
    };
    let v6 = v6.octets();
    let cases: [(u8, &[u8], &[u8]); 7] = [
        (USER_NAME, b"Eve", b"eva"),
        (ACCT_SESSION_ID, b"0000000000005e55", b"0000000000005e56"),
        (CALLING_STATION_ID, b"198.51.100.7", b"198.51.100.70"),
        (FRAMED_IP_ADDRESS, &[10, 0, 0, 9], &[10, 0, 0, 8]),
        (FRAMED_IPV6_ADDRESS, &v6, &[0xFD; 16]),
        (FRAMED_IPV6_PREFIX, &[0, 31, 0xFD, 0, 0, 0], &[0, 32, 0xFD, 0, 0, 0]),
        (FRAMED_INTERFACE_ID, &[0, 0, 0, 0, 0, 0, 0, 9], &[0; 8]),
    ];
    for (kind, right, wrong) in cases {
        assert!(matches(&[(kind, right)]) && !matches(&[EVE, (kind, wrong)]), "attribute {kind}");
    }
    assert!(matches(&[EVE, (NAS_IDENTIFIER, b"gateway"), (NAS_IP_ADDRESS, &[10, 99, 0, 3])]));
    assert!(matches(&[EVE, (NAS_IPV6_ADDRESS, &v6)]));
    assert!(matches(&[EVE, (CALLING_STATION_ID, b"203.0.113.1")]), "the address of the login");
    let in_between: Attribute = (CALLING_STATION_ID, b"203.0.113.2");
    assert!(matches(&[in_between, (ACCT_SESSION_ID, b"0000000000005e55")]));
    assert!(!matches(&[in_between, (ACCT_SESSION_ID, b"0000000000005e56")]));
}

#[test]
fn retransmitted_disconnect_request_gets_the_same_answer_and_closes_nothing() {
    let mut receiver = receiver();
    let payload = request(1, DISCONNECT_REQUEST, &[(PROXY_STATE, b"b"), EVE, (PROXY_STATE, b"a")]);
    let Disposition::Disconnect(ticket, _) = send(&mut receiver, 0, 1, &payload) else { panic!() };
    assert_eq!(send(&mut receiver, 1, 1, &payload), Disposition::Repeat(None));
    let response = receiver.conclude(ticket, Ok(())).unwrap();
    let packet = Packet::parse(&response.payload).unwrap();
    let echoed: Vec<_> = packet.attributes().skip(1).collect();
    assert_eq!(echoed, [(PROXY_STATE, &b"b"[..]), (PROXY_STATE, &b"a"[..])]);
    assert_eq!(packet.code, DISCONNECT_ACK);
    assert_eq!(send(&mut receiver, 29, 1, &payload), Disposition::Repeat(Some(response)));
    assert!(matches!(send(&mut receiver, 30, 1, &payload), Disposition::Disconnect(..)));
}

#[test]
fn disconnect_requests_of_one_server_are_limited_without_affecting_the_other() {
    for (is_answered, limit) in [(false, PENDING_MAX), (true, REMEMBERED_MAX)] {
        let mut receiver = receiver();
        let mut is_accepted = |host, number: usize| {
            let name = number.to_string();
            let payload = request(host, DISCONNECT_REQUEST, &[(USER_NAME, name.as_bytes())]);
            let Disposition::Disconnect(ticket, _) = send(&mut receiver, 0, host, &payload) else {
                return false;
            };
            !is_answered || receiver.conclude(ticket, Ok(())).is_some()
        };
        assert_eq!((0..limit + 10).filter(|number| is_accepted(1, *number)).count(), limit);
        assert!(is_accepted(2, 0));
    }
}
