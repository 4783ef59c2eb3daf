//! Tests that the declarations agree with the crates above them, whose constants they cannot name.

use super::Program;
use holdfast_eap::radius::{TIMEOUT_S_DEFAULT, TIMEOUT_S_MAX};
use holdfast_ipsec::{WINDOW_PACKETS_MAX, WINDOW_PACKETS_MIN};
use holdfast_options::daemon::{self, connection, dpdk, inside, outside, radius, shard};
use holdfast_options::{Change, Scope};
use holdfast_packet::VlanId;

#[test]
fn declared_ranges_are_within_the_limits_of_their_users() {
    let vlans: (u64, u64) = ((*VlanId::RANGE.start()).into(), (*VlanId::RANGE.end()).into());
    let last_shard = u64::from(crate::shards::SHARDS_MAX - 1);
    for (option, range) in [
        (outside::VLAN, vlans),
        (inside::VLAN, vlans),
        (outside::QUEUES, (1, crate::QUEUES_MAX.into())),
        (inside::QUEUES, (1, crate::QUEUES_MAX.into())),
        (shard::NUMBER, (1, last_shard)),
        (connection::SHARD, (0, last_shard)),
        (connection::REPLAY_WINDOW_PACKETS, (WINDOW_PACKETS_MIN.into(), WINDOW_PACKETS_MAX.into())),
        (connection::MAX_PREFIXES, (1, holdfast_cluster::limits::BGP_PATHS_MAX as u64)),
        (radius::TIMEOUT_S, (1, TIMEOUT_S_MAX.into())),
    ] {
        assert_eq!(option.range(), range, "{option}");
    }
    assert_eq!(radius::TIMEOUT_S.default.number(), Some(TIMEOUT_S_DEFAULT.into()));
    assert_eq!(dpdk::FLOWS.default.number(), Some(holdfast_datapath::FLOWS as u64));
}

#[test]
fn edit_of_each_option_has_its_declared_scope_and_need_for_a_restart() {
    for (chapter, section) in Program::Daemon.chapters().iter().zip(daemon::SECTIONS) {
        // An entry with another ID is another member, and members come and go without a restart.
        let is_edit = |name| (section.name, name) != ("cluster.member", "id");
        for (row, option) in
            chapter.rows.iter().zip(section.options).filter(|it| is_edit(it.0.name))
        {
            let declared = (section.scope == Scope::Cluster, option.change == Change::Restart);
            assert_eq!(chapter.effect(row), declared, "{}.{option}", section.name);
        }
    }
}
