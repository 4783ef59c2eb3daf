//! Tests of the replicated VPN session log.

use super::*;

fn peer(outer: &str) -> SessionPeer {
    SessionPeer { identity: "alice".to_owned(), outer: outer.to_owned(), ..SessionPeer::default() }
}

fn apply(sessions: &mut Sessions, ike: u64, unix_s: u64, step: SessionStep) {
    sessions.apply(1, &SessionChange { ike, unix_s, step: Some(step) }, true, None);
    assert_eq!(Sessions::from_wire(sessions.log.to_wire()).as_ref(), Ok(&*sessions));
}

fn records(sessions: &Sessions) -> Vec<&Session> {
    sessions.log.after(SessionPosition::default()).map(|(_, session)| session).collect()
}

#[test]
fn vpn_session_has_one_record_each_for_its_start_a_new_address_and_its_end() {
    let mut sessions = Sessions::default();
    apply(&mut sessions, 7, 100, SessionStep::Peer(peer("home")));
    apply(&mut sessions, 7, 110, SessionStep::Rekeyed(8));
    apply(&mut sessions, 8, 110, SessionStep::Peer(peer("home")));
    sessions.abandon(IkeSpi(7));
    apply(&mut sessions, 8, 120, SessionStep::Peer(peer("train")));
    let traffic = SessionTraffic { id: 7, bytes_in: 3, bytes_out: 5, is_final: true };
    sessions.count(1, 125, &traffic);
    apply(&mut sessions, 8, 130, SessionStep::Ended("peer_closed".to_owned()));
    sessions.abandon(IkeSpi(8));
    sessions.count(2, 140, &traffic);
    sessions.count(2, 150, &traffic);

    let [start, update, Session { usage: end, .. }] = records(&sessions)[..] else { panic!() };
    assert_eq!((start.is_updated, &*start.peer.outer), (false, "home"));
    assert_eq!((update.is_updated, &*update.peer.outer), (true, "train"));
    assert_eq!((end.id, end.start_s, end.updated_s, end.end_s), (7, 100, 120, 130));
    assert_eq!((end.bytes_in, end.bytes_out, end.reason.as_deref()), (6, 10, Some("peer_closed")));
    assert_eq!((sessions.log.open().len(), sessions.open_bytes), (0, 0));
}

#[test]
fn vpn_session_whose_ike_record_is_lost_ends_at_its_final_count_but_not_before_its_start() {
    for (counted_s, end_s) in [(150, 150), (50, 100)] {
        let mut sessions = Sessions::default();
        apply(&mut sessions, 7, 100, SessionStep::Peer(peer("home")));
        sessions.abandon(IkeSpi(7));
        sessions.count(2, counted_s, &SessionTraffic { id: 7, is_final: true, ..<_>::default() });
        let end = &records(&sessions)[1].usage;
        assert_eq!((end.end_s, end.reason.as_deref()), (end_s, Some("state_lost")));
    }
}

#[test]
fn vpn_session_log_drops_its_oldest_records_and_shortens_identities_at_its_size_limits() {
    let mut sessions = Sessions::default();
    let long = SessionPeer { identity: "\u{e9}".repeat(1 << 18), ..peer("home") };
    let count = (limits::OPEN_SESSIONS_BYTES / long.identity.len() + 1) as u64;
    for ike in (1..=count).chain([count]) {
        let step = Some(SessionStep::Peer(long.clone()));
        sessions.apply(1, &SessionChange { ike, unix_s: 1, step }, true, None);
    }
    let records = records(&sessions);
    assert_eq!(records.len(), limits::SESSION_RECORDS_BYTES_MAX / long.identity.len());
    assert_eq!((sessions.log.last.number, sessions.log.open().len() as u64), (count, count));
    let newest = &records[records.len() - 1].peer;
    assert_eq!((newest.is_truncated, newest.identity.len()), (true, limits::SHORT_IDENTITY_BYTES));
}

#[test]
fn vpn_sessions_share_nat_ports_only_with_the_same_proven_identity_and_inner_addresses() {
    let mut sessions = Sessions::default();
    let mut holder = |ike, peer| {
        let change = SessionChange { ike, unix_s: 1, step: Some(SessionStep::Peer(peer)) };
        sessions.apply(1, &change, true, Some(HolderRule::Fixed(&crate::NatPorts::default())));
        sessions.holder_of(IkeSpi(ike)).unwrap()
    };
    let alice = holder(1, peer("home"));
    assert_eq!(holder(2, peer("train")), alice);
    assert_ne!(holder(3, SessionPeer { identity: "bob".to_owned(), ..peer("home") }), alice);
    assert_ne!(
        holder(4, SessionPeer { inner: vec!["10.0.0.1".to_owned()], ..peer("home") }),
        alice
    );
    assert_ne!(holder(5, SessionPeer { is_unproven: true, ..peer("home") }), alice);
}

#[test]
fn unproven_sessions_count_as_one_nat_user_for_each_outer_address() {
    let user = |outer, is_unproven| {
        let peer = Arc::new(SessionPeer { is_unproven, ..peer(outer) });
        Session { peer, usage: SessionUsage::default(), is_updated: false }.user()
    };
    assert_eq!(user("192.0.2.1:500", false), user("192.0.2.2:500", false));
    assert_eq!(user("192.0.2.1:500", true), user("192.0.2.1:4500", true));
    assert_ne!(user("192.0.2.1:500", true), user("192.0.2.2:500", true));
}

#[test]
fn name_under_a_shared_key_does_not_become_proven_when_the_connection_is_narrowed() {
    let mut sessions = Sessions::default();
    for peer in [SessionPeer { has_shared_key: true, ..peer("home") }, peer("home"), peer("train")]
    {
        apply(&mut sessions, 7, 100, SessionStep::Peer(peer));
    }
    let marks: Vec<_> = records(&sessions).iter().map(|it| it.peer.has_shared_key).collect();
    assert_eq!(marks, [true, true]);
}
