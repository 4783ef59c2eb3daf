//! Tests that drive a single member by hand, and their shared helpers. The tests on a simulated
//! cluster are in `crates/sim/tests/cluster`.

mod digests;
mod direct;
mod held_back;
mod listing;
mod loading;
mod moved_sessions;
mod probes;
mod sa_changes;
mod scale;
pub(crate) mod service_commands;
mod settings;
mod shared_slots;
mod sizes;
mod targets;

use crate::testing::{COMMON, child, disk_of, disk_with_children};
use crate::{Addresses, Input, Member, MemberConfig, Output, SuccessionPolicy, Traffic, limits};
use holdfast_cluster::{Incarnation, MemberId, level};
use holdfast_datapath::{PortMacs, Prefix};
use holdfast_ike::{Identity, IkeConfig};
use holdfast_ipsec::ChildSaParameters;
use holdfast_packet::{MacAddr, Nanos};
use holdfast_replica::Timing;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// Returns the time to which a test advances its clock next: the member's next deadline, or `now`
/// if that has passed. Panics once the clock reaches 60 s, so that no test waits forever.
fn next_moment(member: &Member, now: Nanos) -> Nanos {
    assert!(now.ms() < 60_000, "the test still waits at {now:?}");
    member.next_deadline().unwrap().max(now)
}

/// Returns the SA pair that would send a flow.
fn sender_of(
    tables: &crate::networks::tables::TablesKeeper,
    flow: holdfast_packet::FlowKey,
) -> holdfast_ipsec::Spi {
    tables.slots.sender(tables.policy(&holdfast_packet::Flow::V4(flow)).unwrap().slot).unwrap()
}

/// Returns a cluster member whose stored state has one IKE SA and one Child SA for each of
/// `numbers`.
fn member_of(numbers: impl Iterator<Item = u32>) -> Member {
    Member::new(config(), disk_of(u32::MAX, numbers), [3; 32], Nanos::from_secs(1)).unwrap()
}

/// Returns a member that has restored these Child SAs from a snapshot. They were committed in the
/// given order.
fn member_with<const N: usize>(children: [ChildSaParameters; N]) -> Member {
    let disk = disk_with_children(u32::MAX, children.into_iter());
    Member::new(config(), disk, [3; 32], Nanos::from_secs(1)).unwrap()
}

pub(crate) fn config() -> MemberConfig {
    MemberConfig {
        succession: SuccessionPolicy::default(),
        id: MemberId(1),
        incarnation: Incarnation(1),
        witnesses: BTreeSet::new(),
        release: String::new(),
        member_addresses: std::collections::BTreeMap::new(),
        join: false,
        members: vec![MemberId(1)],
        epoch_floor: 0,
        level_max: level::LEVEL,
        level_by_hand: false,
        expected_agents: Vec::new(),
        timing: Timing::DEFAULT,
        traffic: Some(Traffic {
            services: Vec::new(),
            is_one_port: false,
            inside_networks: Vec::new(),
            addresses: Addresses {
                moved_by: crate::MovedBy::Arp,
                common: COMMON,
                inside: Ipv4Addr::new(192, 0, 2, 100),
                service: COMMON,
                more_services: std::sync::Arc::default(),
                inside_hosts: None,
                inside_gateway: None,
                inside_gateway_v6: None,
                v6: None,
                outside_v6: None,
                further_commons: std::sync::Arc::default(),
                shards: None,
                mapped_ports: std::sync::Arc::default(),
                nat: crate::NatConfig::default(),
                probes: crate::Probes::default(),
                outside_prefix: Prefix { address: COMMON.into(), length: 24 },
                gateway: Some(Ipv4Addr::new(198, 51, 100, 1)),
            },
            port_macs: PortMacs {
                outside: MacAddr([2, 0, 0, 0, 0, 1]),
                inside: MacAddr([2, 0, 0, 1, 0, 1]),
            },
            own: holdfast_datapath::MemberAddresses::default(),
            lookups: std::sync::Arc::default(),
            virtual_router: None,
            ike: IkeConfig::new(COMMON, Identity::Ipv4(COMMON)).map(Into::into),
            targets: Vec::new(),
            workers: 2,
            bgp: None,
            tunnel: holdfast_datapath::TunnelRules::default(),
        }),
        maglev_seed: 1,
        flow_seed: 2,
        settings_generation: 0,
        file_settings: Default::default(),
    }
}
