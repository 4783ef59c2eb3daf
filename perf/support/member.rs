//! The member configuration used by the controller benchmarks.

use holdfast_cluster::{Incarnation, MemberId, SettingMap};
use holdfast_datapath::{PortMacs, Prefix};
use holdfast_ike::{Identity, IkeConfig};
use holdfast_member::{Addresses, MemberConfig, SuccessionPolicy, Traffic};
use holdfast_packet::MacAddr;
use holdfast_replica::Timing;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

pub(crate) const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
/// The router for peers that are not on the outside network.
pub(crate) const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);

/// Returns the configuration of member 1 in a single-member cluster.
pub(crate) fn config() -> MemberConfig {
    MemberConfig {
        id: MemberId(1),
        incarnation: Incarnation(1),
        members: vec![MemberId(1)],
        witnesses: BTreeSet::new(),
        release: String::new(),
        epoch_floor: 0,
        level_max: u32::MAX,
        level_by_hand: false,
        expected_agents: Vec::new(),
        timing: Timing::DEFAULT,
        traffic: Some(Traffic {
            services: Vec::new(),
            is_one_port: false,
            inside_networks: Vec::new(),
            addresses: Addresses {
                moved_by: holdfast_member::MovedBy::Arp,
                v6: None,
                common: COMMON,
                inside: Ipv4Addr::new(192, 0, 2, 100),
                service: COMMON,
                more_services: std::sync::Arc::default(),
                inside_hosts: None,
                inside_gateway: None,
                inside_gateway_v6: None,
                outside_prefix: Prefix { address: COMMON.into(), length: 24 },
                gateway: Some(GATEWAY),
                outside_v6: None,
                further_commons: std::sync::Arc::default(),
                shards: None,
                mapped_ports: std::sync::Arc::default(),
                nat: holdfast_member::NatConfig::default(),
                probes: holdfast_member::Probes::default(),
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
        member_addresses: BTreeMap::new(),
        join: false,
        succession: SuccessionPolicy::default(),
        settings_generation: 0,
        file_settings: SettingMap::new(),
    }
}
