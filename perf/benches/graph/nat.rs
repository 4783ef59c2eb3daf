//! Compares source NAT with plain routing of the same flows, and measures new mappings, the
//! controller's work on them, and a peer that has run out of ports.
//!
//! Run it with `cargo bench -p holdfast-datapath --bench graph -- --nat [--runs N] [--quick]`.

use crate::gateway::{Gateway, PACKETS_PER_RUN, Peers, packet};
use crate::support::clock::Tsc;
use crate::support::frames::{
    self, COMMON, INSIDE_MAC, Load, OTHER_MAC, PORT, SERVICE, Size, host,
};
use crate::support::report;
use crate::support::setup::{self, Direction};
use crate::{Options, paths};
use holdfast_datapath::{
    DropReason, NAT_BLOCK_PORTS, NatBlock, NatCursor, NatPeer, NatRecord, NatTable, Tables,
};
use holdfast_packet::{Side, frame};
use std::net::Ipv4Addr;
use std::time::Instant;

const ADDRESSES: u32 = 32;
const PEERS: u32 = 1_024;
const MAPPINGS_PER_PEER: u16 = 1_024;
/// The ports in each peer's blocks, which leave the reserve that the controller keeps.
const PORTS_PER_PEER: u16 = 1_536;
const FIRST_PORT: u16 = 1_024;
const ROUTER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 254);

/// Returns a worker that routes the peers' packets to an inside router.
fn router(load: &Load, nat: NatTable) -> Gateway {
    let mut tables = Tables { service: COMMON, nat, ..setup::tables(load) };
    tables.inside_routes.gateway = Some(ROUTER);
    tables.inside_routes.neighbours.insert(ROUTER.into(), OTHER_MAC);
    Gateway::new(load, tables, |sa| load.parameters(sa))
}

impl Peers {
    fn request(&mut self, sa: u32, port: u16, bytes: usize) -> Vec<u8> {
        self.seal(sa, &packet((host(sa), port), (SERVICE, PORT), bytes))
    }
}

/// Returns a table in which each peer has its blocks, with its SA's number as the holder.
fn table(load: &Load) -> NatTable {
    let mut nat = NatTable::default();
    for sa in 0..load.sas {
        let (holder, address) =
            (sa.into(), Ipv4Addr::new(203, 0, 113, 128 + (sa % ADDRESSES) as u8));
        let peer = NatPeer {
            holder,
            address: Some(address),
            previous: None,
            source_nat: true,
            is_site: false,
        };
        nat.set_peer(load.parameters(sa).inbound_spi.into(), Some(peer));
        let first = FIRST_PORT + (sa / ADDRESSES) as u16 * PORTS_PER_PEER;
        for first_port in (first..first + PORTS_PER_PEER).step_by(NAT_BLOCK_PORTS.into()) {
            nat.add_block(NatBlock { address, first_port }, holder);
        }
    }
    nat
}

pub(crate) fn run(options: &Options, tsc: Tsc) {
    let load = Load::usual(Size::Imix, if options.quick { ADDRESSES } else { PEERS });
    let (nat, mut peers) = (table(&load), Peers::new(load));
    let mut gateway = router(&load, nat.clone());
    let mut mappings = create(&mut gateway, &mut peers, &nat, tsc);
    frames::shuffle(&mut mappings);
    compare(&mut gateway, &mut peers, &mappings, options.runs, tsc);
    exhaust(&mut gateway, &mut peers, tsc);
    let start = Instant::now();
    nat.expire(&mut NatCursor::default(), gateway.now, usize::MAX);
    println!("expiry: {:.1?} for one pass over {} blocks", start.elapsed(), nat.block_count());
}

/// Opens all flows, replicates their mappings to a second table, and returns them.
fn create(gateway: &mut Gateway, peers: &mut Peers, nat: &NatTable, tsc: Tsc) -> Vec<NatRecord> {
    let (standby, sas) = (table(&peers.0), peers.0.sas);
    let (mut mappings, mut cursor) = (Vec::new(), NatCursor::default());
    let [mut creating, mut taking, mut applying] = [const { Vec::new() }; 3];
    for port in PORT..PORT + MAPPINGS_PER_PEER {
        let frames: Vec<_> = (0..sas).map(|sa| peers.request(sa, port, 64)).collect();
        creating.push(gateway.forward(Side::Outside, &frames, tsc));
        let (known, start) = (mappings.len(), Instant::now());
        nat.take_changes(&mut cursor, usize::MAX, &mut mappings);
        taking.push(tsc.cycles(start.elapsed()) / f64::from(sas));
        let start = Instant::now();
        assert!(mappings[known..].iter().all(|record| standby.apply(record)));
        applying.push(tsc.cycles(start.elapsed()) / f64::from(sas));
    }
    println!("{} mappings of {sas} peers on {ADDRESSES} addresses", mappings.len());
    for (who, cycles) in
        [("worker", creating), ("owner's controller", taking), ("standby", applying)]
    {
        let cycles = report::median(cycles);
        println!(
            "new mapping, {who}: {cycles:.0} cycles, {:.2} million per second",
            tsc.mhz / cycles
        );
    }
    mappings
}

/// Sends IMIX packets of the flows in `mappings` through `gateway` and through one without NAT.
fn compare(
    gateway: &mut Gateway,
    peers: &mut Peers,
    mappings: &[NatRecord],
    runs: usize,
    tsc: Tsc,
) {
    let mut plain = router(&peers.0, NatTable::default());
    let mut flows = mappings.iter().cycle().zip(Size::Imix.order().into_iter().cycle());
    let mut rows = Vec::new();
    for direction in [Direction::Decrypt, Direction::Encrypt] {
        let (mut with, mut without) = (Vec::new(), Vec::new());
        for _ in 0..runs {
            let frames = flows.by_ref().take(PACKETS_PER_RUN).map(|(record, bytes)| {
                let inner = record.inner().expect("no mapping has expired");
                if direction == Direction::Decrypt {
                    let frame = peers.request(record.holder as u32, inner.port(), bytes);
                    return (frame.clone(), frame);
                }
                let reply = |to| {
                    frame::ethernet_frame(
                        INSIDE_MAC,
                        OTHER_MAC,
                        &packet((SERVICE, PORT), to, bytes),
                    )
                };
                (reply((record.address, record.port)), reply((*inner.ip(), inner.port())))
            });
            let (translated, routed): (Vec<_>, Vec<_>) = frames.unzip();
            without.push(plain.forward(direction.from(), &routed, tsc));
            with.push(gateway.forward(direction.from(), &translated, tsc));
        }
        let name = format!("source-nat-{}", mappings.len());
        rows.push(paths::compared(&name, (direction, Size::Imix), with, &without, tsc));
    }
    paths::publish(&rows);
}

/// Lets one peer open more flows than it has ports, and checks that no other flow suffers.
fn exhaust(gateway: &mut Gateway, peers: &mut Peers, tsc: Tsc) {
    let new = PORT + MAPPINGS_PER_PEER;
    let flood: Vec<_> =
        (new..).take(PACKETS_PER_RUN).map(|port| peers.request(0, port, 64)).collect();
    let (cycles, sent) = gateway.offer(Side::Outside, &flood, tsc);
    let others = (PORT..new).map(|port| (0, port)).chain((1..peers.0.sas).map(|sa| (sa, new)));
    let others: Vec<_> = others.map(|(sa, port)| peers.request(sa, port, 64)).collect();
    gateway.forward(Side::Outside, &others, tsc);
    gateway.worker.poll(gateway.now.plus_secs(1));
    let dropped = gateway.worker.counters().dropped(DropReason::NatPortsExhausted);
    println!(
        "out of ports: {sent} of one peer's {PACKETS_PER_RUN} new flows passed and {dropped} were dropped, at {cycles:.0} \
         cycles each; its open flows and the other peers' new flows lost nothing"
    );
}
