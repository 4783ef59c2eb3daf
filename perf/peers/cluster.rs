//! Measures the controller's CPU time per peer and each member's memory per peer in a three-member
//! cluster. Disk and network are simulated and take no time.

pub(crate) mod turns;

use crate::clients::{AT_ONCE, Peer, gateway};
use crate::member::{COMMON, config};
use crate::support::report::Row;
use crate::{cpu_ms, figure};
use allocation_counter::measure as count;
use holdfast_cluster::MemberId;
use holdfast_datapath::{PortMacs, Tables, WorkerCommand, WorkerEvent};
use holdfast_ike::Datagram;
use holdfast_ipsec::{InboundSa, OutboundSa, Spi};
use holdfast_member::{Input, Member, MemberConfig, Output, Traffic};
use holdfast_packet::{MacAddr, Nanos, Side, ethernet, frame, ipv4, udp};
use holdfast_replica::Lane;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

const MEMBERS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];
/// The MAC address of the router that all peers are behind.
const STATION: MacAddr = MacAddr([2, 0, 0, 0, 0, 0xaa]);
/// The simulated time by which the cluster has an owner (active node).
const START: Nanos = Nanos::from_secs(30);
/// The simulated time for each group of peers to connect. At this rate 100,000 peers connect within
/// seconds, as they would after a network outage.
const GROUP_US: u64 = 2_000;
/// The simulated time to wait until the standbys have installed all SAs, the log is compacted, and
/// no peer can still retransmit its IKE_SA_INIT request.
const SETTLED_MS: u64 = 35_000;

/// A simulated cluster member, with the SAs and the lookup tables for packet processing that it has
/// given to its workers.
struct Node {
    id: MemberId,
    member: Member,
    inbound: BTreeMap<Spi, Box<InboundSa>>,
    outbound: BTreeMap<Spi, Box<OutboundSa>>,
    tables: Option<Arc<Tables>>,
    busy_ms: f64,
}

struct Cluster {
    now: Nanos,
    nodes: Vec<Node>,
    /// The messages in flight between the simulated members, as (sender, recipient, channel of the
    /// replication link, bytes).
    messages: VecDeque<(MemberId, MemberId, Lane, Vec<u8>)>,
    /// The IKE datagrams that the benchmark's cluster members have sent to peers.
    sent: Vec<Datagram>,
    /// The outputs for the configuration parser and for a BGP neighbour.
    requests: Vec<(MemberId, Output)>,
    /// Whether the peers only connect in preparation for a measurement, which takes shortcuts.
    is_preparing: bool,
}

pub(crate) fn measure(peers: u32) -> Vec<Row> {
    let mut cluster = Cluster::new(|_| {});
    cluster.run_until(START);
    let owner = cluster.owner();
    cluster.nodes.iter_mut().for_each(|node| node.busy_ms = 0.0);
    for first in (0..peers).step_by(AT_ONCE as usize) {
        cluster.connect((first..peers.min(first + AT_ONCE)).map(Peer::new).collect());
    }
    let busy = |cluster: &Cluster, is_owner: bool| {
        let nodes = cluster.nodes.iter().filter(|node| (node.id == owner) == is_owner);
        nodes.map(|node| node.busy_ms).fold(0.0, f64::max)
    };
    let (owning, standing_by) = (busy(&cluster, true), busy(&cluster, false));
    cluster.run_until(cluster.now.plus_ms(SETTLED_MS));
    let mut rows = vec![
        figure("owner of three: handshakes", peers, f64::from(peers) / owning * 1e3, "1/s"),
        figure("its standby", peers, f64::from(peers) / standing_by * 1e3, "1/s"),
    ];
    for node in cluster.nodes {
        assert_eq!(node.member.state().children().len(), peers as usize, "every peer is recorded");
        let what = if node.id == owner { "owner" } else { "standby" };
        let kept = |bytes: i64| -bytes as f64 / f64::from(peers);
        let Node { member, inbound, outbound, tables, .. } = node;
        let of_workers = kept(count(|| drop((inbound, outbound))).bytes_current);
        let of_controller = kept(count(|| drop((member, tables))).bytes_current);
        let name = |part| format!("{what}: memory of a peer in its {part}");
        rows.push(figure(&name("controller"), peers, of_controller, "octets"));
        rows.push(figure(&name("workers"), peers, of_workers, "octets"));
    }
    rows
}

impl Cluster {
    fn new(configure: impl Fn(&mut Traffic)) -> Self {
        let now = Nanos::from_secs(1);
        let node = |id: MemberId| {
            let port_macs = PortMacs {
                outside: MacAddr([2, 0, 0, 0, 0, id.0 as u8]),
                inside: MacAddr([2, 0, 0, 1, 0, id.0 as u8]),
            };
            let config = config();
            let mut traffic = config.traffic.map(|it| Traffic {
                ike: gateway().map(Into::into),
                port_macs,
                ..it
            });
            traffic.iter_mut().for_each(&configure);
            let config = MemberConfig { id, members: MEMBERS.to_vec(), traffic, ..config };
            let member = Member::new(config, Default::default(), [id.0 as u8; 32], now);
            Node {
                id,
                member: member.expect("a member"),
                inbound: BTreeMap::new(),
                outbound: BTreeMap::new(),
                tables: None,
                busy_ms: 0.0,
            }
        };
        let nodes = MEMBERS.into_iter().map(node).collect();
        let mut cluster = Self {
            now,
            nodes,
            messages: VecDeque::new(),
            sent: Vec::new(),
            requests: Vec::new(),
            is_preparing: false,
        };
        cluster.settle();
        cluster
    }

    fn owner(&self) -> MemberId {
        let owner = self.nodes.iter().find(|node| node.member.is_active_owner(self.now));
        owner.expect("an owner").id
    }

    fn connect(&mut self, mut group: Vec<Peer>) {
        let (end, owner) = (self.now.plus_us(GROUP_US), self.owner());
        group.iter_mut().for_each(|peer| peer.connect(self.now));
        while !group.iter().all(Peer::is_connected) {
            let frames: Vec<_> = group.iter_mut().flat_map(Peer::says).map(in_frame).collect();
            for burst in frames.chunks(if self.is_preparing { AT_ONCE as usize } else { 1 }) {
                let punts = burst
                    .iter()
                    .map(|it| WorkerEvent::Punt { side: Side::Outside, frame: it.clone() });
                let inputs: Vec<_> =
                    punts.map(|event| Input::Worker { worker: 0, event }).collect();
                self.call(owner, |member, now| {
                    inputs.into_iter().for_each(|it| member.handle(now, it))
                });
            }
            self.settle();
            for datagram in std::mem::take(&mut self.sent) {
                let peer = group.iter_mut().find(|peer| peer.address() == datagram.remote.ip());
                if let Some(peer) = peer {
                    peer.hears(self.now, &datagram);
                }
            }
            self.advance_to(self.now.plus_us(GROUP_US / 10));
            assert!(self.now < end.plus_ms(1_000), "every peer connects");
        }
        self.run_until(end.max(self.now));
    }

    fn run_until(&mut self, end: Nanos) {
        while self.now < end {
            let due = self.nodes.iter().filter_map(|node| node.member.next_deadline()).min();
            self.advance_to(due.unwrap_or(end).clamp(self.now, end));
        }
    }

    /// Advances the simulated time to `now` and runs every member's expired timers.
    fn advance_to(&mut self, now: Nanos) {
        self.now = now;
        for id in MEMBERS {
            let node = self.nodes.iter().find(|node| node.id == id);
            let due = node.and_then(|node| node.member.next_deadline());
            if due.is_some_and(|due| due <= now) {
                self.call(id, Member::handle_timeout);
            }
        }
        self.settle();
    }

    /// Delivers messages between the benchmark's cluster members until none are left.
    fn settle(&mut self) {
        for id in MEMBERS {
            self.call(id, |_, _| {});
        }
        while let Some((from, to, lane, bytes)) = self.messages.pop_front() {
            self.call(to, |member, now| member.handle(now, Input::MemberMessage { from, bytes }));
            if lane == Lane::Snapshot {
                let delivered = Input::SnapshotDelivered { to, delivered: true };
                self.call(from, |member, now| member.handle(now, delivered));
            }
        }
    }

    /// Runs `call` on a member and executes the member's outputs, including its disk writes.
    fn call(&mut self, id: MemberId, call: impl FnOnce(&mut Member, Nanos)) {
        let Some(node) = self.nodes.iter_mut().find(|node| node.id == id) else { return };
        // Reading this clock is a system call.
        let cpu_ms: fn() -> f64 = if self.is_preparing { || 0.0 } else { cpu_ms };
        let begin = cpu_ms();
        call(&mut node.member, self.now);
        node.busy_ms += cpu_ms() - begin;
        while let Some(output) = node.member.poll_output() {
            match output {
                Output::SendMember { to, lane, bytes } => {
                    self.messages.push_back((id, to, lane, bytes.into_vec()));
                }
                Output::Persist(batch) => {
                    let number = batch.number;
                    // The storage thread does this work, so it is not timed: restoring a snapshot
                    // from the leader, and encoding this member's own snapshots.
                    if let Some(checkpoint) =
                        batch.checkpoint.as_ref().filter(|_| !self.is_preparing)
                    {
                        checkpoint.snapshot.data.restore().expect("a leader's snapshot");
                        assert!(!checkpoint.snapshot.data.is_empty(), "it has content");
                    }
                    drop(batch);
                    let begin = cpu_ms();
                    node.member.handle(self.now, Input::Persisted(number));
                    node.busy_ms += cpu_ms() - begin;
                }
                Output::PublishTables(tables) => node.tables = Some(tables),
                Output::ReadSettings { .. }
                | Output::Worker { command: WorkerCommand::Encrypt { .. }, .. } => {
                    self.requests.push((id, output))
                }
                Output::Worker { command, .. } => self.sent.extend(node.obey(command)),
                _ => {}
            }
        }
    }
}

impl Node {
    /// Executes `command` as a worker would. Returns the datagram if the command sends one to a
    /// peer.
    fn obey(&mut self, command: WorkerCommand) -> Option<Datagram> {
        match command {
            WorkerCommand::InstallInbound(sa) => {
                self.inbound.insert(sa.spi(), sa);
            }
            WorkerCommand::InstallOutbound { id, sa } => {
                self.outbound.insert(id, sa);
            }
            WorkerCommand::Transmit { side: Side::Outside, frame } => return out_of_frame(&frame),
            _ => {}
        }
        None
    }
}

fn in_frame(datagram: Datagram) -> Box<[u8]> {
    let to = SocketAddr::new(COMMON.into(), datagram.local_port);
    let payload = frame::ike_payload((datagram.remote.port(), to.port()), &datagram.payload);
    let packet = frame::datagram(datagram.remote, to, &payload).expect("of one version of IP");
    frame::ethernet_frame(MacAddr([2, 0, 0, 0, 0, 1]), STATION, &packet).into()
}

fn out_of_frame(frame: &[u8]) -> Option<Datagram> {
    let packet = ipv4::View::parse(ethernet::View::parse(frame).ok()?.payload()).ok()?;
    let datagram = udp::View::parse(packet.payload()).ok()?;
    let payload = match udp::NatTraversal::parse(datagram.payload()) {
        udp::NatTraversal::Ike(message) if datagram.source_port() != udp::PORT_IKE => message,
        _ => datagram.payload(),
    };
    let remote = SocketAddr::new(packet.destination().into(), datagram.destination_port());
    Some(Datagram {
        local: None,
        local_port: datagram.source_port(),
        remote,
        payload: payload.to_vec(),
    })
}
