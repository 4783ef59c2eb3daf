//! Tests of the mappings under real threads. Other tests run the workers one after another.

use super::mapping::{Key, Purpose};
use super::{NAT_BLOCK_PORTS, NatBlock, NatCursor, NatRecord, NatTable, SkippedPorts};
use holdfast_packet::{Nanos, PackedFlow, ipv4};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::thread;

const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 9);
const BLOCK: NatBlock = NatBlock { address: ADDRESS, first_port: 1_024 };
const HOLDER: u64 = 7;
const WORKERS: u8 = 3;

fn table() -> NatTable {
    let mut table = NatTable::default();
    table.add_block(BLOCK, HOLDER);
    table
}

fn key(port: u8) -> Key {
    let flow = PackedFlow::new([10, 0, 0, 1, 203, 0, 113, 7], ipv4::PROTOCOL_UDP, [9, port, 0, 80]);
    Key::of(HOLDER, flow, Purpose::Source).unwrap()
}

/// Handles a packet as a worker does, and returns its NAT port.
fn send(table: &NatTable, key: &Key) -> Option<u16> {
    let address = table.address(ADDRESS)?;
    let mapped = address.find(key).or_else(|| address.create(key, Ipv4Addr::UNSPECIFIED, 0))?;
    mapped.note_request(key.remote, 0);
    Some(mapped.external().port())
}

fn records(table: &NatTable) -> Vec<NatRecord> {
    let mut records = Vec::new();
    table.export(BLOCK, &mut records);
    records
}

#[test]
fn concurrent_mapping_and_expiry_leak_no_nat_port_and_reach_the_standby() {
    let (owner, standby) = (table(), table());
    let replicate = || {
        let mut changes = Vec::new();
        owner.take_changes(&mut NatCursor::default(), usize::MAX, &mut changes);
        assert!(changes.iter().all(|record| standby.apply(record)));
    };
    let mut now = Nanos(0);
    let mut expire = || {
        now = now.plus_ms(400_000);
        owner.expire(&mut NatCursor::default(), now, 1);
    };
    // The workers share more endpoints than there are ports, so they compete for each freed port.
    thread::scope(|scope| {
        let work = || (0..20_000).filter_map(|at| send(&owner, &key(at as u8))).count();
        let workers: Vec<_> = (0..WORKERS).map(|_| scope.spawn(work)).collect();
        while !workers.iter().all(|worker| worker.is_finished()) {
            expire();
            replicate();
        }
    });
    replicate();
    assert_eq!(records(&standby), records(&owner));
    assert_eq!(owner.usage(HOLDER, ADDRESS).used as usize, records(&owner).len());

    // The first pass only notes the activity.
    expire();
    expire();
    replicate();
    assert!(owner.is_idle(BLOCK) && standby.is_idle(BLOCK));
    let ports: BTreeSet<_> = (0..=u8::MAX).filter_map(|port| send(&owner, &key(port))).collect();
    assert_eq!(ports.len(), usize::from(NAT_BLOCK_PORTS));
}

#[test]
fn port_that_the_machine_opens_leads_to_the_machine_and_moves_only_its_own_flow() {
    let mut table = table();
    let ports = |table: &NatTable| [1, 2].map(|it| send(table, &key(it)).unwrap());
    assert_eq!(ports(&table), [1_024, 1_025]);
    let opened = [(ipv4::PROTOCOL_UDP, 1_024), (ipv4::PROTOCOL_TCP, 1_025)];
    table.skip(ADDRESS, &SkippedPorts::new(opened).into());
    let to = |low| PackedFlow::new([10, 0, 0, 2, 192, 0, 2, 9], ipv4::PROTOCOL_UDP, [9, 9, 4, low]);
    assert_eq!([0, 1, 2].map(|low| table.is_for_machine(to(low))), [true, false, true]);
    table.expire(&mut NatCursor::default(), Nanos(0), 1);
    assert_eq!(ports(&table), [1_026, 1_025]);
    assert!(table.mapped_ports(ADDRESS).eq([1_025, 1_026].map(|it| (ipv4::PROTOCOL_UDP, it))));
}

#[test]
fn udp_port_that_azure_reserves_is_never_used() {
    let mut table = NatTable::default();
    table.add_block(NatBlock { first_port: 65_280, ..BLOCK }, HOLDER);
    let ports: BTreeSet<_> = (0..100).filter_map(|port| send(&table, &key(port))).collect();
    assert_eq!((ports.len(), ports.contains(&65_330)), (63, false));
    assert_eq!(table.usage(HOLDER, ADDRESS).used, 64);
}
