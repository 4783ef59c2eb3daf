//! Compares route-based tunnels with policy-based tunnels that carry the same flows.
//!
//! Run it with `cargo bench -p holdfast-datapath --bench graph -- --routes [--runs N] [--quick]`.
//!
//! Each site has one SA and one network. That network is either one policy, or a route for every
//! other /24 in it, so that no routes merge. Each flow has a route of its own.

use crate::Options;
use crate::gateway::{Gateway, PACKETS_PER_RUN, Peers, packet};
use crate::support::clock::Tsc;
use crate::support::frames::{self, INSIDE_MAC, Load, OTHER_MAC, PORT, SERVICE, Size};
use crate::support::report;
use crate::support::setup::{self, Direction};
use holdfast_datapath::{AccessTable, Route, RouteId, RoutePath, SaRef, SaTunnel, Tables};
use holdfast_ipsec::{
    ChildSaParameters, ConnectionId, ConnectionOptions, RuleBook, Selectors, Spd, TrafficSelector,
};
use holdfast_packet::frame;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

const ROUTES: u32 = 100_000;
const FLOWS: usize = 10_000;
/// The numbers of sites: clouds with the default limit of 5000 routes each, and a hub's spokes.
const SITES: [u32; 2] = [20, 1_000];
const FIRST: Ipv4Addr = Ipv4Addr::new(16, 0, 0, 0);

/// Returns the number of host bits in the network of a site.
fn site_bits(load: &Load) -> u32 {
    (ROUTES / load.sas).next_power_of_two().ilog2() + 9
}

/// Returns a host in the route `n`, which belongs to the site `n % load.sas`.
fn host(load: &Load, n: u32) -> Ipv4Addr {
    (FIRST.to_bits() | (n % load.sas) << site_bits(load) | (n / load.sas) << 9 | 5).into()
}

fn selectors(remote: Ipv4Addr, length: u32) -> Selectors {
    let remote = vec![TrafficSelector::prefix(remote, length as u8)];
    Selectors { local: vec![TrafficSelector::prefix(SERVICE, 24)], remote }
}

fn policy_based(load: &Load) -> Gateway {
    let mut tables = Tables { spd: Spd::new(), ..setup::tables(load) };
    let of_site = |sa| selectors(host(load, sa), u32::BITS - site_bits(load));
    for sa in 0..load.sas {
        tables
            .spd
            .insert(of_site(sa), SaRef { worker: 0, slot: load.parameters(sa).inbound_spi.into() });
    }
    Gateway::new(load, tables, |sa| ChildSaParameters {
        selectors: of_site(sa),
        ..load.parameters(sa)
    })
}

fn route_based(load: &Load) -> Gateway {
    let (name, configured) = (&*load.parameters(0).connection, Arc::new(selectors(FIRST, 4)));
    let book = RuleBook::new([(name, None, &[][..])])
        .with_selectors([(name, [&configured.local[..], &configured.remote[..]], None)], [])
        .with_options([(name, ConnectionOptions { is_routed: true, ..Default::default() })]);
    let access = AccessTable::new(Arc::new(book));
    let mut tables = Tables { spd: Spd::new(), access, ..setup::tables(load) };
    for sa in 0..load.sas {
        let (spi, site) = (load.parameters(sa).inbound_spi, sa.into());
        let path =
            RoutePath::new(site, 0, SaRef { worker: 0, slot: spi.into() }, Arc::clone(&configured));
        tables.routes.set_route(RouteId(sa), Some(Route::new(site, vec![path])));
        tables.routes.set_sa(spi.into(), Some(SaTunnel { site, tunnel: site }));
        tables.access.set_connection(spi.into(), Some(ConnectionId::of(name)));
    }
    let start = Instant::now();
    for n in 0..ROUTES {
        let prefix = TrafficSelector::prefix(host(load, n), 24).addresses;
        tables.routes.set_range(prefix, Some(RouteId(n % load.sas)));
    }
    println!("{} sites: {:.1?} to add each of {ROUTES} routes", load.sas, start.elapsed() / ROUTES);
    let any = || vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
    Gateway::new(load, tables, |sa| ChildSaParameters {
        selectors: Selectors { local: any(), remote: any() },
        ..load.parameters(sa)
    })
}

pub(crate) fn run(options: &Options, tsc: Tsc) {
    let mut flows: Vec<u32> = (0..ROUTES).collect();
    frames::shuffle(&mut flows);
    flows.truncate(FLOWS);
    for sites in SITES.into_iter().take(if options.quick { 1 } else { SITES.len() }) {
        let load = Load { flows: FLOWS as u32, ..Load::usual(Size::Imix, sites) };
        let (mut gateways, mut peers) =
            ([policy_based(&load), route_based(&load)], Peers::new(load));
        for size in [Size::Octets(64), Size::Imix] {
            for direction in [Direction::Decrypt, Direction::Encrypt] {
                let packets = flows.iter().cycle().zip(size.order().into_iter().cycle());
                let frames = packets.map(|(n, bytes)| {
                    let (client, service) = ((host(&load, *n), PORT), (SERVICE, PORT));
                    match direction {
                        Direction::Decrypt => {
                            peers.seal(n % sites, &packet(client, service, bytes))
                        }
                        Direction::Encrypt => frame::ethernet_frame(
                            INSIDE_MAC,
                            OTHER_MAC,
                            &packet(service, client, bytes),
                        ),
                    }
                });
                let result = compare(&mut gateways, direction, frames, options.runs, tsc);
                println!("{} {size}, {sites} sites: {result}", direction.name());
            }
        }
    }
}

/// Sends the same frames through both gateways, and describes the ratio of their packet rates.
fn compare(
    gateways: &mut [Gateway; 2],
    direction: Direction,
    mut frames: impl Iterator<Item = Vec<u8>>,
    runs: usize,
    tsc: Tsc,
) -> String {
    let mut cycles = [Vec::new(), Vec::new()];
    for run in 0..runs {
        let frames: Vec<_> = frames.by_ref().take(FLOWS + PACKETS_PER_RUN).collect();
        // Making the frames and running the other gateway have emptied the caches.
        let (warm_up, timed) = frames.split_at(FLOWS);
        for at in [run % 2, 1 - run % 2] {
            gateways[at].forward(direction.from(), warm_up, tsc);
            cycles[at].push(gateways[at].forward(direction.from(), timed, tsc));
        }
    }
    let [low, rate, high] = report::paired(&cycles[0], &cycles[1]).map(|ratio| 100.0 * ratio);
    let [policies, routes] = cycles.map(report::median);
    format!(
        "policies {policies:.0} cycles, routes {routes:.0}, packet rate {rate:.0} % ({low:.0} to {high:.0})"
    )
}
