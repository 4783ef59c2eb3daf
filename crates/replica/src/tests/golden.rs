//! Starts a replica from data directories that earlier releases wrote.
//!
//! Each directory in `golden/` was written by the commit in its name, which ran a cluster in its
//! own `testing::Network`. Never regenerate these files; add a directory for each new release.
//!
//! `entries/` is the disk of a member that still has the cluster's history as log entries.
//! `snapshot/` is the disk of a member that has compacted it. Both must give the same state.
//!
//! The clusters in `5a55c69/` and `afe1ae7/` created and deleted SAs, granted sequence numbers,
//! switched over to member 2 and added a witness.
//!
//! The clusters in `afe1ae7-level-N/` were held at level N with `Conditions::level_max`. Each
//! created an IKE SA with a Child SA and grants before and after a takeover by member 2, and used
//! the features of levels 7 to N. Levels 10 and 12 changed only IKE records, which are opaque here,
//! so a setting for an address pool and one for a RADIUS server stand for them.

use super::{ONE, THREE, TWO};
use crate::testing::WAL_KEY;
use crate::wal::{NamedBytes, WalKey, recover};
use crate::{Config, Output, Replica, Timing};
use holdfast_cluster::{
    Configuration, Hold, HoldKind, IkeSpi, Incarnation, MemberId, SettingMap, State, TargetId,
};
use holdfast_crypto::{AeadAlgorithm, BlockMode, Composition, IntegrityAlgorithm};
use holdfast_ipsec::{
    AddressRange, ChildSaParameters, Encapsulation, Mode, ReplaySnapshot, SaKey, Selectors, Spi,
    TrafficSelector,
};
use holdfast_packet::Nanos;
use std::net::Ipv6Addr;

const CBC_WITH_SHA1: AeadAlgorithm = AeadAlgorithm::Composed(Composition {
    mode: BlockMode::Cbc128,
    integrity: IntegrityAlgorithm::HmacSha1_96,
});

macro_rules! files {
    ($directory:literal: $($name:literal),+) => {
        [$(NamedBytes {
            name: $name,
            bytes: include_bytes!(concat!("golden/", $directory, "/", $name)),
        }),+]
    };
}

/// Starts member `id` from its files, and returns its state after it has applied the log.
fn restart(id: MemberId, files: &[NamedBytes<'_>]) -> State {
    let recovery = recover(&WalKey::new(&WAL_KEY), files).unwrap();
    assert!(recovery.torn_tail.is_none());
    let config = Config::new(id, vec![ONE, TWO, THREE], Timing::DEFAULT, Incarnation(2));
    let mut replica = Replica::new(config, recovery.recovered, Nanos::ZERO).unwrap();
    while let Some(output) = replica.poll_output() {
        assert!(!matches!(output, Output::Halted(_)), "{output:?}");
    }
    State::restore(&replica.state().snapshot()).unwrap()
}

fn spi(value: u32) -> Spi {
    Spi::new(value).unwrap()
}

fn tunnel(inbound_spi: u32, algorithm: AeadAlgorithm) -> ChildSaParameters {
    let key = |first: u8| SaKey::new(algorithm, &Vec::from_iter(first..first + 36)).unwrap();
    ChildSaParameters {
        inbound_spi: spi(inbound_spi),
        outbound_spi: spi(inbound_spi + 1),
        inbound_key: key(0x10),
        outbound_key: key(0x80),
        esn: false,
        window_packets: 128,
        local: [198, 51, 100, 100].into(),
        remote: [198, 51, 100, 10].into(),
        encapsulation: Encapsulation::Udp { local_port: 4500, remote_port: 61_000 },
        mode: Mode::Tunnel,
        selectors: Selectors {
            local: vec![TrafficSelector::prefix([192, 0, 2, 0].into(), 24)],
            remote: vec![TrafficSelector::host([10, 77, 0, 10].into())],
        },
        connection: "branch".to_owned(),
    }
}

fn transport_over_ipv6() -> ChildSaParameters {
    let [local, remote] = [0x100, 0x10].map(|it| Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, it));
    let only = |host| vec![TrafficSelector::any_of(AddressRange::V6(host, host))];
    ChildSaParameters {
        esn: true,
        local: local.into(),
        remote: remote.into(),
        encapsulation: Encapsulation::Esp,
        mode: Mode::Transport { checksum_change: 7 },
        selectors: Selectors { local: only(local), remote: only(remote) },
        ..tunnel(0x2000, AeadAlgorithm::ChaCha20Poly1305)
    }
}

/// Checks the part of the replicated state that is the same in the test data directories `5a55c69/`
/// and `afe1ae7/`, which those older commits wrote.
fn assert_common_content(state: &State) {
    let owner = state.owner().unwrap();
    assert_eq!((owner.member, owner.incarnation), (TWO, Incarnation(1)));
    let members = state.membership();
    assert_eq!(members.configuration(), Some(&Configuration::of_voters((1..=4).map(MemberId))));
    for id in 1..=4 {
        let record = members.record(MemberId(id)).unwrap();
        assert_eq!((&record.address, record.witness), (&format!("10.99.0.{id}:7000"), id == 4));
    }
    assert_eq!(Vec::from_iter(state.draining()), [TargetId(7), TargetId(9)]);
    assert_eq!(state.mark_secret().unwrap().as_bytes(), [0x6d; 32]);

    assert_eq!(Vec::from_iter(state.ike_sas().map(|(spi, _)| spi.0)), [0xa, 0xb]);
    let active = state.ike_sa(IkeSpi(0xa)).unwrap();
    assert_eq!((&*active.connection, active.state.as_bytes()), ("branch", &b"IKE SA a"[..]));
    assert_eq!(state.inherited(), 0);
    let failed = Hold::new(HoldKind::Failed, "no such connection", 60_000);
    assert_eq!(Vec::from_iter(state.held().map(|(_, hold)| hold)), [&failed]);

    let busy = state.child(spi(0x1000)).unwrap();
    assert_eq!(*busy.parameters, tunnel(0x1000, AeadAlgorithm::Aes256Gcm16));
    assert_eq!((busy.ike, busy.outbound_start, busy.outbound_high), (IkeSpi(0xa), 5_000, 14_097));
    assert_eq!((busy.ambiguous_up_to, busy.inbound_high), (0, 1_128));
    assert_eq!(busy.inherited_window, ReplaySnapshot { right_edge: 900, unseen: vec![(880, 882)] });
    assert_eq!((busy.inbound_bytes, busy.outbound_bytes), (50_000, 700_000));
    let idle = state.child(spi(0x2000)).unwrap();
    assert_eq!(*idle.parameters, transport_over_ipv6());
    assert_eq!((idle.outbound_start, idle.outbound_high, idle.inbound_high), (1, 4_097, 128));
    assert!(state.child(spi(0x3000)).is_none(), "this Child SA was deleted");
}

#[test]
fn data_directory_of_feature_level_6_is_read_in_full() {
    let entries =
        files!("5a55c69/entries": "log-0000000000000002.hfl", "snapshot-0000000000000004.hfs");
    let snapshot =
        files!("5a55c69/snapshot": "log-0000000000000003.hfl", "snapshot-0000000000000012.hfs");
    for state in [restart(ONE, &entries), restart(TWO, &snapshot)] {
        assert_common_content(&state);
        assert_eq!((state.applied(), state.membership().level()), (21, 6));
        assert_eq!(state.owner().unwrap().epoch.0, 3);
        assert_eq!(state.settings().generation(), 0);
        assert_eq!(state.hash(), 0xb0e7_677b_158d_167d, "the hash that the old release computed");
    }
}

#[test]
fn data_directories_of_feature_levels_7_to_12_are_read_in_full() {
    // The level, the last applied index, the hash that the old release computed, and the files.
    let directories = [
        (
            7,
            12,
            0xac9e_04eb_a244_5f1e,
            files!("afe1ae7-level-7/entries": "log-0000000000000002.hfl", "snapshot-0000000000000004.hfs"),
            files!("afe1ae7-level-7/snapshot": "log-0000000000000003.hfl", "snapshot-000000000000000c.hfs"),
        ),
        (
            8,
            13,
            0xca39_31b8_dbc4_a8a6,
            files!("afe1ae7-level-8/entries": "log-0000000000000002.hfl", "snapshot-0000000000000004.hfs"),
            files!("afe1ae7-level-8/snapshot": "log-0000000000000003.hfl", "snapshot-000000000000000d.hfs"),
        ),
        (
            9,
            23,
            0xe575_0b2a_f151_a431,
            files!("afe1ae7-level-9/entries": "log-0000000000000002.hfl", "snapshot-0000000000000004.hfs"),
            files!("afe1ae7-level-9/snapshot": "log-0000000000000003.hfl", "snapshot-0000000000000017.hfs"),
        ),
        (
            10,
            23,
            0x43ec_3102_1a7a_eaff,
            files!("afe1ae7-level-10/entries": "log-0000000000000002.hfl", "snapshot-0000000000000004.hfs"),
            files!("afe1ae7-level-10/snapshot": "log-0000000000000003.hfl", "snapshot-0000000000000017.hfs"),
        ),
        (
            11,
            23,
            0x3592_3540_1163_9685,
            files!("afe1ae7-level-11/entries": "log-0000000000000002.hfl", "snapshot-0000000000000004.hfs"),
            files!("afe1ae7-level-11/snapshot": "log-0000000000000003.hfl", "snapshot-0000000000000017.hfs"),
        ),
        (
            12,
            23,
            0x9a92_fd65_c705_7edc,
            files!("afe1ae7-level-12/entries": "log-0000000000000002.hfl", "snapshot-0000000000000004.hfs"),
            files!("afe1ae7-level-12/snapshot": "log-0000000000000003.hfl", "snapshot-0000000000000017.hfs"),
        ),
    ];
    for (level, applied, hash, entries, snapshot) in directories {
        for state in [restart(ONE, &entries), restart(TWO, &snapshot)] {
            assert_eq!((state.membership().level(), state.applied()), (level, applied));
            assert_takeover_at(level, &state);
            assert_redirected_sa_at(level, &state);
            assert_settings_at(level, &state);
            assert_eq!(state.hash(), hash, "level {level}");
        }
    }
}

/// Checks the SAs that an older release's log holds from before a failover. If the feature level
/// `level` supports it, the failover must have marked their keys as no longer usable.
fn assert_takeover_at(level: u32, state: &State) {
    let retired = level >= 8;
    assert_eq!(state.owner().unwrap().member, TWO, "level {level}");
    let process = state.membership().process(THREE).map(|it| it.process);
    assert_eq!(process, retired.then_some(1), "level {level}");
    let ike = state.ike_sa(IkeSpi(0xa)).unwrap();
    assert_eq!(ike.state.as_bytes(), b"IKE SA a", "level {level}");
    let child = state.child(spi(0x1000)).unwrap();
    assert_eq!(*child.parameters, tunnel(0x1000, AeadAlgorithm::Aes256Gcm16), "level {level}");
    assert_eq!((ike.may_be_stale, child.has_retired_keys()), (retired, retired), "level {level}");
    if !retired {
        assert_eq!((child.outbound_start, child.ambiguous_up_to), (14_097, 1_128), "level {level}");
    }
}

/// Checks the SAs that an older release's log holds from after a failover, and whose peer then
/// moved to another address and port.
fn assert_redirected_sa_at(level: u32, state: &State) {
    let ike = state.ike_sa(IkeSpi(0xb)).unwrap();
    let expected = (&b"IKE SA b"[..], false);
    assert_eq!((ike.state.as_bytes(), ike.may_be_stale), expected, "level {level}");
    let cipher = if level >= 11 { CBC_WITH_SHA1 } else { AeadAlgorithm::Aes256Gcm16 };
    let expected = ChildSaParameters {
        remote: [203, 0, 113, 9].into(),
        encapsulation: Encapsulation::Udp { local_port: 4500, remote_port: 61_001 },
        ..tunnel(0x2000, cipher)
    };
    let child = state.child(spi(0x2000)).unwrap();
    assert_eq!((&*child.parameters, child.ike), (&expected, IkeSpi(0xb)), "level {level}");
    assert_eq!((child.outbound_high, child.inbound_high), (14_097, 1_128), "level {level}");
    assert_eq!((child.inbound_bytes, child.outbound_bytes), (50_000, 700_000), "level {level}");
}

/// Checks the cluster configuration in an older release's log after four changes. The first was
/// confirmed, the second was reverted and the third was withdrawn. The fourth was proposed in two
/// log entries and is not active yet.
fn assert_settings_at(level: u32, state: &State) {
    let settings = state.settings();
    let all = [
        (9, r#"connection.branch 1 name = "branch""#),
        (10, r#"pool.phones 2 name = "phones""#),
        (12, r#"radius.directory 3 name = "directory""#),
    ];
    let active = Vec::from_iter(all.iter().filter(|it| it.0 <= level).map(|it| it.1));
    assert_eq!(lines(settings.active()), active, "level {level}");
    if level < 9 {
        assert_eq!((settings.generation(), settings.proposal()), (0, None), "level {level}");
        return;
    }
    assert_eq!((settings.generation(), settings.on_trial_s()), (3, None), "level {level}");
    let history = settings.revisions().map(|it| &it.metadata);
    let history = history.map(|it| (it.note.as_str(), it.unix_s, it.keep_connected));
    let expected = [
        ("confirmed", 1_001, true),
        ("reverted", 1_002, false),
        ("revision 2 was not confirmed", 1_062, false),
    ];
    assert_eq!(Vec::from_iter(history), expected, "level {level}");
    // The proposal removes the connection and adds a target.
    let proposed = [&active[1..], &[r#"target.web3 6 name = "web3""#][..]].concat();
    assert_eq!(lines(&settings.proposed().unwrap()), proposed, "level {level}");
}

#[test]
fn data_directory_of_feature_level_13_is_read_in_full() {
    let entries =
        files!("afe1ae7/entries": "log-0000000000000002.hfl", "snapshot-0000000000000004.hfs");
    let snapshot =
        files!("afe1ae7/snapshot": "log-0000000000000003.hfl", "snapshot-000000000000001b.hfs");
    for state in [restart(ONE, &entries), restart(TWO, &snapshot)] {
        assert_common_content(&state);
        assert_eq!((state.applied(), state.membership().level()), (31, 13));
        assert_eq!(state.owner().unwrap().epoch.0, 1_008);
        assert_eq!(state.membership().process(THREE).unwrap().process, 1);

        // The peer created this Child SA by a rekey, and then moved to another address.
        let moved = state.child(spi(0x4000)).unwrap();
        let expected = ChildSaParameters {
            remote: [203, 0, 113, 9].into(),
            encapsulation: Encapsulation::Esp,
            ..tunnel(0x4000, CBC_WITH_SHA1)
        };
        assert_eq!((&*moved.parameters, moved.replaces), (&expected, Some(spi(0x1000))));

        // Revision 2 replaced one target with another, and awaits confirmation.
        let settings = state.settings();
        assert_eq!((settings.generation(), settings.on_trial_s()), (2, Some(60)));
        let branch = r#"connection.branch 1 name = "branch""#;
        assert_eq!(lines(settings.active()), [branch, r#"target.web2 3 name = "web2""#]);
        let first = settings.after(&settings.rollback_edits(1).unwrap());
        assert_eq!(lines(&first), [branch, r#"target.web1 2 name = "web1""#]);
        let notes = settings.revisions().map(|revision| revision.metadata.note.as_str());
        assert_eq!(Vec::from_iter(notes), ["first", "replace web1"]);
        assert_eq!(state.hash(), 0x11a0_df47_2a6d_58f4, "the hash that the old release computed");
    }
}

/// Returns one line for each configuration entry, with its name, list position and text.
fn lines(settings: &SettingMap) -> Vec<String> {
    let lines = settings.iter().map(|(name, setting)| {
        let text = String::from_utf8_lossy(setting.text().as_bytes());
        format!("{name} {} {}", setting.rank(), text.trim_end())
    });
    lines.collect()
}
