//! Restores IKE records that earlier releases wrote, and continues with their peers.
//!
//! Each file in `golden/` was written by the commit in its name, which ran its own `testing::Pair`.
//! Never regenerate these files; add one for each new format. No release writes version 1. A file
//! has one hexadecimal value on each line:
//!
//! * `spi` and `record`: the local SPI and the record that the gateway committed.
//! * `port` and `message`: the next message that the peer sent, and its UDP port.
//! * The others: the Child SA from the gateway's point of view, but taken from the peer's state.

#![allow(clippy::expect_used, reason = "a test reports by panicking")]

use holdfast_eap::{Account, Offer};
use holdfast_ike::{
    Change, Connection, Datagram, Identity, Ike, IkeConfig, IkeSpi, PreparedConnections,
    RemoteAuth, SyncSupport, Verdict, has_replaced_key,
};
use holdfast_ipsec::{ChildSaParameters, TrafficSelector};
use holdfast_packet::Nanos;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
const PEER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);
const PEER_INSIDE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);
const NOW: Nanos = Nanos::from_ms(1_000);

fn config() -> IkeConfig {
    let mut connection = Connection::new("road", b"a key of the tests"[..].into());
    connection.local_ts = vec![TrafficSelector::host(GATEWAY)];
    connection.remote_ts = vec![TrafficSelector::prefix(PEER_INSIDE, 16)];
    let mut config = IkeConfig::new(GATEWAY, Identity::Ipv4(GATEWAY));
    config.connections.push(connection);
    config
}

/// The text of a golden file that holds an IKE SA record as an earlier release wrote it.
struct Golden(&'static str);

impl Golden {
    fn bytes(&self, name: &str) -> Vec<u8> {
        let value = self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        hex::decode(value.expect("the file has the value")).expect("the value is hexadecimal")
    }

    fn number(&self, name: &str) -> u64 {
        self.bytes(name).iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }

    /// Checks the version and the kind of a golden file's IKE SA record, and returns a gateway that
    /// has restored it.
    fn restore(&self, config: IkeConfig, version: u8, kind: u8) -> Ike {
        let (spi, record) = (IkeSpi(self.number("spi")), self.bytes("record"));
        assert_eq!(record[..3], [0, version, kind]);
        let mut gateway = Ike::new(config, [1; 32]);
        assert_eq!(gateway.restore(NOW, [(spi, &record[..])].into_iter()), []);
        gateway
    }

    /// Restores an established IKE SA from a record that an earlier release wrote, and checks its
    /// peer and its Child SA.
    fn restore_established(&self, version: u8) -> Ike {
        let gateway = self.restore(config(), version, 0);
        let sa = gateway.sas().next().expect("the IKE SA is restored");
        assert_eq!((sa.state, sa.connection.as_str()), ("established", "road"));
        assert_eq!(sa.identity, Identity::Email("client@example.org".to_owned()));
        assert_eq!(sa.peer.ip(), PEER);
        let children: Vec<u64> = sa.children.iter().map(|spi| spi.get().into()).collect();
        assert_eq!(children, [self.number("inbound_spi")]);
        gateway
    }

    fn next_message(&self) -> Datagram {
        let local_port = self.number("port").try_into().expect("a port has 16 bits");
        let (remote, payload) = (SocketAddr::new(PEER.into(), local_port), self.bytes("message"));
        Datagram { local: None, local_port, remote, payload }
    }

    /// Delivers the peer's next message, and returns the Child SA that the gateway then records
    /// after checking that it has the peer's keys. The gateway accepts the message only if it has
    /// restored the SPIs, the keys and the Message IDs of the IKE SA.
    ///
    /// For an established IKE SA, the message rekeys it, which moves its Child SA.
    fn continue_with_peer(&self, gateway: &mut Ike) -> ChildSaParameters {
        gateway.handle_datagram(NOW, &self.next_message());
        let mut changes = std::iter::from_fn(|| gateway.poll_ready()).flat_map(|it| it.changes);
        let child = changes.find_map(|change| match change {
            Change::PutChildSa { parameters, .. } => Some(*parameters),
            _ => None,
        });
        let child = child.expect("the gateway records a Child SA");
        assert_eq!(u64::from(child.outbound_spi.get()), self.number("outbound_spi"));
        assert_eq!(child.inbound_key.key_and_salt().as_bytes(), self.bytes("inbound_key"));
        assert_eq!(child.outbound_key.key_and_salt().as_bytes(), self.bytes("outbound_key"));
        child
    }
}

#[test]
fn ike_sa_records_of_format_versions_2_5_and_6_still_restore_a_tunnel() {
    for (version, golden) in [
        (2, Golden(include_str!("golden/5a55c69-v2.txt"))),
        (5, Golden(include_str!("golden/afe1ae7-v5.txt"))),
        (6, Golden(include_str!("golden/afe1ae7-v6.txt"))),
    ] {
        let child = golden.continue_with_peer(&mut golden.restore_established(version));
        assert!(!child.mode.is_transport());
        assert_eq!(child.selectors.local, [TrafficSelector::host(GATEWAY)]);
        assert_eq!(child.selectors.remote, [TrafficSelector::host(PEER_INSIDE)]);
    }
}

#[test]
fn ike_sa_record_of_version_3_resumes_message_id_synchronization() {
    let golden = Golden(include_str!("golden/5a55c69-v3.txt"));
    let mut gateway = golden.restore_established(3);
    assert_eq!(gateway.sas().next().unwrap().sync, SyncSupport::BOTH);
    gateway.handle_timeout(NOW);
    let request = gateway.poll_ready().unwrap().datagrams.remove(0).payload;
    assert_eq!(request[8..16], golden.bytes("spi"));
    // RFC 6311 section 5.1: an INFORMATIONAL request with Message ID 0.
    assert_eq!(request[18..24], [37, 0, 0, 0, 0, 0]);
}

#[test]
fn ike_sa_record_of_version_4_keeps_transport_mode() {
    let golden = Golden(include_str!("golden/5a55c69-v4.txt"));
    let child = golden.continue_with_peer(&mut golden.restore_established(4));
    assert!(child.mode.is_transport());
    assert_eq!(child.selectors.remote, [TrafficSelector::host(PEER)]);
}

#[test]
fn ike_sa_record_of_version_7_keeps_the_pool_address() {
    let golden = Golden(include_str!("golden/afe1ae7-v7.txt"));
    let mut gateway = golden.restore_established(7);
    let address = Ipv4Addr::new(10, 9, 0, 72);
    assert_eq!(gateway.sas().next().unwrap().lease, [IpAddr::from(address)]);
    let child = golden.continue_with_peer(&mut gateway);
    assert_eq!(child.selectors.remote, [TrafficSelector::host(address)]);
}

/// The record of an IKE SA that does not say what its peer proved.
struct EarlyRecord {
    spi: IkeSpi,
    bytes: Vec<u8>,
    has_fingerprint: bool,
}

impl EarlyRecord {
    /// Returns each golden record, and the records of this release after the peer's rekey.
    fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for (version, golden) in [
            (2, Golden(include_str!("golden/5a55c69-v2.txt"))),
            (5, Golden(include_str!("golden/afe1ae7-v5.txt"))),
            (6, Golden(include_str!("golden/afe1ae7-v6.txt"))),
        ] {
            let (spi, has_fingerprint) = (IkeSpi(golden.number("spi")), version >= 5);
            all.push(Self { spi, bytes: golden.bytes("record"), has_fingerprint });

            let mut gateway = golden.restore_established(version);
            gateway.handle_datagram(NOW, &golden.next_message());
            for change in std::iter::from_fn(|| gateway.poll_ready()).flat_map(|it| it.changes) {
                if let Change::PutIkeSa { spi: new, state, .. } = change
                    && new != spi
                {
                    assert_eq!(state.as_bytes()[..2], [0, 7]);
                    all.push(Self { spi: new, bytes: state.as_bytes().to_vec(), has_fingerprint });
                }
            }
        }
        assert_eq!(all.len(), 6);
        all
    }

    /// Returns the verdict after a change of the connection, on which the running owner and a later
    /// owner must agree.
    fn verdict(&self, change: fn(&mut Connection)) -> Verdict {
        let mut changed = config();
        change(&mut changed.connections[0]);
        let [mut running, later] = [config(), changed.clone()].map(|config| {
            let mut gateway = Ike::new(config, [1; 32]);
            assert_eq!(gateway.restore(NOW, [(self.spi, &self.bytes[..])].into_iter()), []);
            gateway
        });

        running.swap_connections(&mut PreparedConnections::new(changed.connections));
        let verdict = running.review(self.spi, &[]);
        assert_eq!(verdict == Verdict::Ends, later.review(self.spi, &[]) == Verdict::Ends);
        verdict
    }

    /// Returns whether the SA ends if the log records that the change has withdrawn the key.
    fn loses_key(&self, change: fn(&mut Connection)) -> bool {
        let mut connection = config().connections.remove(0);
        change(&mut connection);
        has_replaced_key(self.spi, &self.bytes, &connection)
    }
}

#[test]
fn early_ike_sa_survives_its_adoption_and_unrelated_changes() {
    for record in EarlyRecord::all() {
        assert_eq!(record.verdict(|_| ()), Verdict::Stays);
        assert_eq!(record.verdict(|it| it.child_lifetime_s = 600), Verdict::Stays);
        let wildcard =
            |it: &mut Connection| it.remote_identity = Identity::parse_remote("*@example.org");
        assert_eq!(record.verdict(wildcard), Verdict::Stays);
    }
}

#[test]
fn early_ike_sa_ends_when_its_identity_or_its_key_is_withdrawn() {
    let withdrawals: [fn(&mut Connection); 2] = [
        |it| it.psk = b"a new key"[..].into(),
        |it| it.remote_auth = RemoteAuth::Eap(Offer::Relay),
    ];
    for record in EarlyRecord::all() {
        let other =
            |it: &mut Connection| it.remote_identity = Identity::parse_remote("*@other.org");
        assert_eq!(record.verdict(other), Verdict::Ends);

        for withdraw in withdrawals {
            assert!(record.loses_key(withdraw));
            // A fingerprint shows the withdrawal even if the log has not recorded it.
            assert_eq!(record.verdict(withdraw) == Verdict::Ends, record.has_fingerprint);
        }
    }
}

#[test]
fn early_ike_sa_follows_a_renamed_connection_only_by_its_fingerprint() {
    for record in EarlyRecord::all() {
        let moves = Verdict::Moves("branch".to_owned());
        let wanted = if record.has_fingerprint { moves } else { Verdict::Ends };
        assert_eq!(record.verdict(|it| it.name = "branch".to_owned()), wanted);
    }
}

/// Appends the optional fields 6 and 7 of feature level 17, as `docs/contributing/formats.md`
/// describes them, to a record of an earlier release.
#[test]
fn ike_sa_record_of_feature_level_17_keeps_user_groups_from_radius_and_from_a_certificate() {
    let radius = "03 00000003 626f62";
    let certificate = "01 0000003f 02 01 \
        00000000000000000000000000000000 0000000000000000 0000000000000000 01 07 \
        000000006b2b4c00 01 03 000f 300d310b3009060355040b13024954";
    for (login, groups, wanted) in
        [(radius, "00000001 00000005 7374616666", "staff"), (certificate, "00000000", "it")]
    {
        let golden = Golden(include_str!("golden/afe1ae7-v7.txt"));
        let (spi, old) = (IkeSpi(golden.number("spi")), golden.bytes("record"));
        let fields = format!("0006 {login} 01 c6336464 0007 c633640a 00 {groups} 0000");
        let fields = hex::decode(fields.replace(' ', "")).unwrap();
        let record = [&old[..old.len() - 2], &fields].concat();
        let mut gateway = Ike::new(config(), [1; 32]);
        assert_eq!(gateway.restore(NOW, [(spi, &record[..])].into_iter()), []);
        assert_eq!(gateway.groups_of(spi), [wanted]);
        gateway.check_liveness(NOW, spi).unwrap();
        let mut changes = std::iter::from_fn(|| gateway.poll_ready()).flat_map(|it| it.changes);
        assert!(changes.any(
            |it| matches!(it, Change::PutIkeSa { state, .. } if state.as_bytes().ends_with(&fields))
        ));
    }
}

/// Appends the optional fields 4 and 5, as `docs/contributing/formats.md` describes them, to a
/// record of an earlier release.
#[test]
fn ike_sa_record_keeps_its_radius_session_and_its_additional_local_address() {
    let golden = Golden(include_str!("golden/afe1ae7-v7.txt"));
    let (spi, old) = (IkeSpi(golden.number("spi")), golden.bytes("record"));
    let fields = "0004 0102030405060708 000000006b2b4c00 00000258 00000e10 000000006b2c9d80 \
        0000000000001000 0000000000002000 0000000000000010 0000000000000020 \
        00000001 00000005 7374616666 0005 c6336465 0000";
    let fields = hex::decode(fields.replace(' ', "")).unwrap();
    let record = [&old[..old.len() - 2], &fields].concat();
    let mut gateway = Ike::new(config(), [1; 32]);
    assert_eq!(gateway.restore(NOW, [(spi, &record[..])].into_iter()), []);
    gateway.check_liveness(NOW, spi).unwrap();
    let ready = std::iter::from_fn(|| gateway.poll_ready()).last().unwrap();
    assert_eq!(ready.datagrams[0].local, Some(IpAddr::from([198, 51, 100, 101])));
    assert!(ready.changes.iter().any(
        |it| matches!(it, Change::PutIkeSa { state, .. } if state.as_bytes().ends_with(&fields))
    ));
}

#[test]
fn initiator_restored_from_an_older_releases_record_accepts_the_ike_auth_response() {
    let golden = Golden(include_str!("golden/5a55c69-initiation.txt"));
    let child = golden.continue_with_peer(&mut golden.restore(config(), 2, 1));
    assert_eq!(u64::from(child.inbound_spi.get()), golden.number("inbound_spi"));
}

#[test]
fn eap_login_restored_from_an_older_releases_record_accepts_the_last_ike_auth_request() {
    let golden = Golden(include_str!("golden/afe1ae7-eap-login.txt"));
    let mut config = config();
    config.connections[0].remote_auth = RemoteAuth::Eap(Offer::Passwords);
    config.users = [("alice".to_owned(), Account::with_password("wonderland"))].into();
    let mut gateway = golden.restore(config, 2, 2);
    golden.continue_with_peer(&mut gateway);
    assert_eq!(gateway.sas().next().unwrap().identity, Identity::Fqdn("alice".to_owned()));
}
