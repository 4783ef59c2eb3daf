//! Measures the longest turn while a configuration change, the revocation of a member and a BGP
//! neighbour's routes arrive together. The peers do not answer the rekeys after the revocation.

use super::{AT_ONCE, COMMON, Cluster, MEMBERS, Peer, Row, START, figure, gateway};
use holdfast_bgp::Path;
use holdfast_bgp::testing::{self, Router};
use holdfast_cluster::{MemberId, Revoked, Setting};
use holdfast_datapath::{WorkerCommand, WorkerEvent};
use holdfast_ike::{Identity, Link, Routing};
use holdfast_ipsec::{Spi, TrafficSelector};
use holdfast_member::{
    BgpConfig, BgpPeering, Connection, Input, Member, OperatorRequest, Output, RequestedSettings,
    SettingsRequest, SharedConfig,
};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// The number of the peer that speaks BGP, and its inner address.
const SITE: u32 = 1 << 22;
const NEIGHBOUR: Ipv4Addr = Ipv4Addr::new(10, 128, 0, 0);
const NETWORK: Ipv4Addr = Ipv4Addr::new(16, 0, 0, 0);
const BGP: BgpConfig = BgpConfig { asn: 65_000, router_id: COMMON, inside_neighbors: Vec::new() };

/// The simulated time between two turns, and the time in which all walks pass over 100,000 SAs.
const TURN_US: u64 = 500;
const MEASURED_MS: u64 = 10_000;

fn host(number: u32) -> IpAddr {
    Ipv4Addr::from_bits(NETWORK.to_bits() + (number << 8)).into()
}

fn connections(max_prefixes: u32) -> Vec<Connection> {
    let road = Connection::from(gateway().connections.remove(0));
    let mut site = road.clone();
    site.name = "site".to_owned();
    site.remote_identity = Some(Identity::Email(format!("peer-{SITE}@holdfast.example")));
    site.remote_ts = vec![TrafficSelector::prefix(NETWORK, 4)];
    site.bgp = Some(Arc::new(BgpPeering { max_prefixes, ..BgpPeering::default() }));
    site.routing = Some(Arc::new(Routing {
        links: vec![Link { local: IpAddr::V4(COMMON).into(), peer: Some(NEIGHBOUR.into()) }],
        uses_bgp: true,
        ..Routing::default()
    }));
    vec![site, road]
}

/// Returns a configuration that changes the selectors and the policies of all other peers.
fn changed(max_prefixes: u32) -> SharedConfig {
    let mut connections = connections(max_prefixes);
    connections[1].remote_ts = vec![TrafficSelector::prefix(Ipv4Addr::new(10, 0, 0, 0), 9)];
    connections[1].metric = 1;
    SharedConfig {
        connections,
        bgp: Some(BGP),
        credentials: Vec::new(),
        cas: Arc::default(),
        addresses: None,
        connection_digests: None,
        users: BTreeMap::new(),
        radius: Vec::new(),
        targets: Vec::new(),
        services: Vec::new(),
        tunnel: Default::default(),
        groups: Arc::default(),
        succession: Default::default(),
        at_next_start: Vec::new(),
    }
}

struct Rig {
    cluster: Cluster,
    router: Router,
    routes: u32,
    tunnel: Spi,
    inputs: Vec<(MemberId, Input)>,
    turns_ms: BTreeMap<MemberId, Vec<f64>>,
}

impl Rig {
    /// Gives each member all of its waiting inputs and a timeout, as the daemon does.
    fn turn(&mut self) {
        let Self { cluster, router, inputs, .. } = self;
        cluster.now = cluster.now.plus_us(TURN_US);
        cluster.sent.clear();
        for (id, request) in cluster.requests.drain(..) {
            if let Output::ReadSettings { purpose, basis, .. } = request {
                let outcome = Ok(basis.prepare(purpose, changed(self.routes)));
                inputs.push((id, Input::SettingsRead { purpose, outcome }));
            } else if let Output::Worker {
                command: WorkerCommand::Encrypt { packet, .. }, ..
            } = request
            {
                let _counted = router.session.handle_packet(cluster.now, &packet);
            }
        }
        for packet in router.poll(cluster.now) {
            let event = WorkerEvent::Link { spi: self.tunnel, packet: packet.into() };
            inputs.push((cluster.owner(), Input::Worker { worker: 0, event }));
        }
        let messages = cluster.messages.drain(..);
        inputs.extend(
            messages.map(|(from, to, _, bytes)| (to, Input::MemberMessage { from, bytes })),
        );
        for (id, input) in inputs.drain(..) {
            cluster.call(id, |member, now| member.handle(now, input));
        }
        MEMBERS.into_iter().for_each(|id| cluster.call(id, Member::handle_timeout));
        for node in &mut cluster.nodes {
            self.turns_ms.entry(node.id).or_default().push(std::mem::take(&mut node.busy_ms));
        }
    }

    fn run(&mut self) {
        self.turns_ms.clear();
        (0..MEASURED_MS * 1_000 / TURN_US).for_each(|_| self.turn());
    }
}

pub(crate) fn measure(count: u32) -> Vec<Row> {
    let mut cluster =
        Cluster::new(|it| (it.ike.connections, it.bgp) = (connections(count), Some(BGP)));
    cluster.run_until(START);
    cluster.is_preparing = true;
    eprintln!("connecting {count} peers, each with a real handshake");
    for first in (0..count).step_by(AT_ONCE as usize) {
        cluster.connect((first..count.min(first + AT_ONCE)).map(Peer::new).collect());
    }
    cluster.connect(vec![Peer::new(SITE)]);
    cluster.is_preparing = false;
    eprintln!("connected after {:.0} s of CPU time", crate::cpu_ms() / 1e3);
    let site =
        cluster.nodes[0].member.state().children().find(|it| it.parameters.connection == "site");
    let (owner, tunnel) = (cluster.owner(), site.expect("a tunnel").parameters.inbound_spi);
    let router = Router::new(cluster.now, testing::config(65_001, NEIGHBOUR, COMMON), 1);
    let mut rig = Rig {
        cluster,
        router,
        routes: count,
        tunnel,
        inputs: Vec::new(),
        turns_ms: BTreeMap::new(),
    };
    rig.run();
    assert!(rig.router.session.is_established(), "{:?}", rig.router.session.status());

    let lost = MEMBERS.into_iter().find(|id| *id != owner).expect("a standby");
    let settings = [("connection.road".to_owned(), Setting::new(1, b"metric = 1"[..].into()))];
    let whole = RequestedSettings::Whole(settings.into_iter().collect());
    let requests = [
        OperatorRequest::ChangeSettings(SettingsRequest::new(whole, "bench".into()).into()),
        OperatorRequest::Revoke {
            revocation: Revoked { id: lost.0, ..Revoked::default() },
            force: false,
        },
    ];
    rig.inputs
        .extend((1..).zip(requests).map(|(id, request)| (owner, Input::Operator { id, request })));
    (0..count).for_each(|it| rig.router.announce(host(it).into(), Path::default()));
    rig.run();

    let mut rows = Vec::new();
    for node in rig.cluster.nodes.iter().filter(|node| node.id != lost) {
        let (state, tables) = (node.member.state(), node.tables.as_ref().expect("tables"));
        assert_eq!(state.settings().generation(), 1, "the change is in force");
        assert!(state.exposed_ike_sas() >= count as usize, "the revocation affects all peers");
        assert!((0..count).all(|it| tables.routes.id_at(host(it)).is_some()), "all routes arrive");
        let mut turns = rig.turns_ms.remove(&node.id).expect("turns");
        turns.sort_by(|a, b| b.total_cmp(a));
        let who = if node.id == owner { "owner" } else { "standby" };
        for (what, rank) in [("longest", 0), ("second longest", 1), ("tenth longest", 9)] {
            rows.push(figure(&format!("{who}: {what} turn"), count, turns[rank], "ms"));
        }
    }
    rows
}
