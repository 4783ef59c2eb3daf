//! Operates a simulated cluster of real members, and reports what it does in the model's terms.

use crate::file::password;
use crate::packets;
use crate::shell::{Daemon, PKI, TLS_MSK};
use crate::terms::{
    Ends, KERNEL, LINK, Leads, MACHINE_ROUTES, Packet, Peer, Proof, Range, Route, Selectors,
};
use holdfast_api::{ResponseKind, SettingsPlan};
use holdfast_bgp::testing::{self, Router};
use holdfast_bgp::{IpNet, Path};
use holdfast_cluster::{MemberId, Mutation, SettingMap, State};
use holdfast_datapath::MachineRoutes;
use holdfast_eap::testing::Peer as EapPeer;
use holdfast_ike::testing::ClientConfig;
use holdfast_ipsec::{AddressRange, TrafficSelector};
use holdfast_member::{OperatorReply, OperatorRequest, RequestedSettings, SettingsRequest};
use holdfast_packet::ipv4;
use holdfast_packet::route::{MachineRoute, NextHop};
use holdfast_sim::world::{HOST, RunState, Setup, World};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The number of peers that can be connected at the same time.
pub(crate) const DEVICES: u8 = 5;

const MEMBERS: [MemberId; 3] = [MemberId(1), MemberId(2), MemberId(3)];

/// The time in which the owner must apply a revision to all tunnels.
const REVIEW_MS: u64 = 12;
/// The time in which a packet must arrive.
/// A client's packet also waits for the commit of its sequence number.
const PACKET_MS: u64 = 8;
/// The time that a new owner gets to load its SAs and to rekey them.
const RECOVERY_MS: u64 = 30;
/// The time in which an announcement must reach the workers.
const ROUTE_MS: u64 = 20;
/// The time for which the cluster slows a BGP session down after a reset.
const RESET_MS: u64 = 600;
/// The longest wait for anything else.
const TIMEOUT_MS: u64 = 10_000;

/// The body of a Configuration payload that requests an IPv4 address (RFC 7296 section 3.15).
pub(crate) const ADDRESS_REQUEST: [u8; 8] = [1, 0, 0, 0, 0, 1, 0, 0];

/// A packet and its sender, which is a device or else a host on the inside network.
pub(crate) type Probe = (Option<u8>, Packet);

/// The receiver of a packet, which is a device or else the inside network, and the addresses
/// that the packet has there.
pub(crate) type Arrival = (Option<u8>, Ends);

/// An IKE SA, with the selectors of its Child SA if it has one.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) connection: String,
    pub(crate) selectors: Option<Selectors>,
}

/// Returns a device's address inside a route-based tunnel.
pub(crate) const fn link_of(device: u8) -> Ipv4Addr {
    Ipv4Addr::new(169, 254, 0, 10 + device)
}

fn machine_routes() -> Arc<MachineRoutes> {
    let routes = MACHINE_ROUTES.map(|(to, leads)| {
        let next_hop = match leads {
            Leads::OtherInterface => NextHop::Kernel,
            Leads::SecondRouter => NextHop::Router(HOST.into()),
            Leads::Nowhere => NextHop::Closed,
        };
        MachineRoute { network: to.nth(0).into(), length: to.length(), next_hop }
    });
    Arc::new(MachineRoutes::new(routes.into()))
}

pub(crate) struct Cluster {
    pub(crate) world: World,
    /// The number of probes so far, which gives each probe its own flow and tag.
    pub(crate) probes: u16,
    /// The BGP speakers of the devices. A speaker ends with its session.
    pub(crate) routers: BTreeMap<u8, Router>,
    /// The packets that the devices have decrypted, apart from BGP.
    pub(crate) received: Vec<(u8, Vec<u8>)>,
}

/// Returns the reset with which a device answers a segment of its previous login's BGP session.
fn reset_for(own: Ipv4Addr, packet: &[u8]) -> Option<Vec<u8>> {
    let config = holdfast_bgp::Config { remote: None, ..testing::config(64_512, own, LINK) };
    let now = holdfast_packet::Nanos::ZERO;
    let mut host = holdfast_bgp::Session::new(now, config, [0; 16]);
    host.handle_packet(now, packet).err()?;
    host.poll(now)?.packets.pop()
}

fn replacement(settings: &SettingMap) -> SettingsRequest {
    SettingsRequest::new(RequestedSettings::Whole(settings.clone()), "test".into())
}

impl Cluster {
    /// Starts a cluster whose members support `level`, with all three members or only two.
    pub(crate) fn start(
        seed: u64,
        daemon: Arc<Daemon>,
        level: u32,
        is_complete: bool,
        mutation: Option<Mutation>,
    ) -> Result<Self, String> {
        let setup = Setup {
            seed,
            peers: DEVICES,
            targets: 2,
            workers: 1 + u32::from(seed.is_multiple_of(4)),
            sync_us: 100,
            phones: true,
            further_common: true,
            guardians: true,
            level_max: level,
            shell: Some(daemon),
            mutation,
            ..Setup::default()
        };
        let mut cluster = Self {
            world: World::new(setup).unwrap(),
            probes: 0,
            routers: BTreeMap::new(),
            received: Vec::new(),
        };
        cluster.world.set_machine_routes(&machine_routes());
        if !is_complete {
            cluster.world.switch_off(MEMBERS[2]);
        }
        cluster.wait("an owner", |it| it.world.owner().is_some())?;
        cluster.world.run_for_ms(100);
        Ok(cluster)
    }

    /// Runs the cluster and the devices' BGP speakers.
    pub(crate) fn run_ms(&mut self, ms: u64) {
        let mut end = self.world.now().plus_ms(ms);
        while self.world.now() < end {
            self.world.run_for_ms(1);
            let now = self.world.now();
            let mut resets = Vec::new();
            for (device, peer) in (0..).zip(self.world.peers_mut()) {
                for bytes in peer.take_packets() {
                    let bgp = ipv4::View::parse(&bytes)
                        .ok()
                        .filter(|it| it.source() == LINK && it.protocol() == ipv4::PROTOCOL_TCP);
                    let Some(ip) = bgp else {
                        self.received.push((device, bytes));
                        continue;
                    };
                    match self
                        .routers
                        .get_mut(&device)
                        .filter(|_| ip.destination() == link_of(device))
                    {
                        Some(router) => _ = router.session.handle_packet(now, ip.bytes()),
                        None => resets
                            .extend(reset_for(ip.destination(), ip.bytes()).map(|it| (device, it))),
                    }
                }
            }
            for (device, reset) in resets {
                self.world.send_from_peer(device, &reset);
                end = end.max(now.plus_ms(RESET_MS));
            }
            for (device, router) in &mut self.routers {
                router.poll(now).iter().for_each(|it| self.world.send_from_peer(*device, it));
            }
            self.routers.retain(|_, router| router.tables.downs.is_empty());
        }
    }

    /// Makes a device announce exactly these routes, and gives the cluster the time for a few.
    pub(crate) fn offer(&mut self, device: u8, routes: &[Route]) -> Result<(), String> {
        let (now, asn) = (self.world.now(), 64_512 + u32::from(device));
        let new = || Router::new(now, testing::config(asn, link_of(device), LINK), now.0);
        let router = self.routers.entry(device).or_insert_with(new);
        router.routes().clone().into_keys().for_each(|prefix| router.withdraw(prefix));
        for Route { prefix, as_path_len, med, .. } in routes {
            let path =
                Path { as_path: vec![asn; as_path_len - 1], med: Some(*med), ..Default::default() };
            router.announce(IpNet::new(prefix.nth(0).into(), prefix.length()).unwrap(), path);
        }
        self.wait("BGP", |it| {
            it.routers.get(&device).is_some_and(|it| it.session.is_established())
        })?;
        self.run_ms(ROUTE_MS);
        Ok(())
    }

    pub(crate) fn wait(
        &mut self,
        what: &str,
        is_done: impl Fn(&Self) -> bool,
    ) -> Result<(), String> {
        for _ in 0..TIMEOUT_MS {
            if is_done(self) {
                return Ok(());
            }
            self.run_ms(1);
        }
        Err(format!("waited {TIMEOUT_MS} ms for {what}"))
    }

    fn owner(&self) -> MemberId {
        self.world.owner().expect("an owner")
    }

    pub(crate) fn state(&self) -> &State {
        self.world.node(self.owner()).unwrap().member().state()
    }

    pub(crate) fn age_ms(&self) -> u64 {
        self.world.now().ms() - 1_000
    }

    pub(crate) fn level(&self) -> u32 {
        self.state().membership().level()
    }

    /// Returns whether the cluster has a cluster-wide configuration.
    pub(crate) fn has_revision(&self) -> bool {
        self.state().settings().generation() > 0
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.world.nodes().all(|(_, node)| node.run_state() == RunState::Running)
    }

    /// Returns the first violation of the invariants that every simulation checks.
    pub(crate) fn check_invariants(&mut self) -> Result<(), String> {
        self.world.final_violations().first().map_or(Ok(()), |it| Err(it.to_string()))
    }

    fn ask(&mut self, request: SettingsRequest) -> Result<OperatorReply, String> {
        self.request(OperatorRequest::ChangeSettings(Box::new(request)))
    }

    pub(crate) fn request(&mut self, request: OperatorRequest) -> Result<OperatorReply, String> {
        let owner = self.owner();
        let question = self.world.ask(owner, request);
        for _ in 0..TIMEOUT_MS {
            if let Some(reply) = self.world.answer(owner, question) {
                return Ok(reply);
            }
            self.run_ms(1);
        }
        Err("the owner does not answer".to_owned())
    }

    /// Returns what `holdfast config diff` shows.
    pub(crate) fn preview(&mut self, settings: &SettingMap) -> Result<SettingsPlan, String> {
        match self.ask(SettingsRequest { is_plan: true, ..replacement(settings) })? {
            OperatorReply::Response(ResponseKind::SettingsPlan(plan)) => Ok(plan),
            other => Err(format!("the preview failed: {other:?}")),
        }
    }

    /// Replaces the configuration. The owner may not have applied it to the tunnels yet.
    pub(crate) fn apply(&mut self, settings: &SettingMap) -> Result<(), String> {
        self.apply_file(settings, 0)
    }

    /// Replaces the configuration, and records the number of its file in the history.
    pub(crate) fn apply_file(&mut self, settings: &SettingMap, file_id: u64) -> Result<(), String> {
        let mut request = replacement(settings);
        if file_id != 0 {
            request = request.pinned(self.state().settings());
            request.set_file_id(file_id);
        }

        match self.ask(request)? {
            OperatorReply::Done(_) => Ok(()),
            other => Err(format!("the change failed: {other:?}")),
        }
    }

    pub(crate) fn await_review(&mut self) {
        self.run_ms(REVIEW_MS);
    }

    /// Kills the owner, and starts it again once another member has taken over.
    pub(crate) fn fail_over(&mut self) -> Result<(), String> {
        let owner = self.owner();
        self.world.kill(owner);
        self.wait("a new owner", |it| it.world.owner().is_some())?;
        self.start_member(owner)
    }

    pub(crate) fn start_late_member(&mut self) -> Result<(), String> {
        self.start_member(MEMBERS[2])
    }

    fn start_member(&mut self, id: MemberId) -> Result<(), String> {
        self.world.restart(id, false).map_err(|error| error.to_string())?;
        self.world.set_machine_routes(&machine_routes());
        self.wait("a member to catch up", |it| {
            let applied = it.world.node(id).unwrap().member().state().applied();
            it.world.owner().is_some()
                && applied == it.state().applied()
                && (!it.has_revision() || it.world.revision().is_some())
        })?;
        self.run_ms(RECOVERY_MS);
        Ok(())
    }

    /// Restarts one member after the other without a limit on its feature level.
    pub(crate) fn upgrade(&mut self) -> Result<(), String> {
        for id in MEMBERS {
            self.world.edit(id, |config| config.level_max = u32::MAX);
            self.world.kill(id);
            self.wait("an owner", |it| it.world.owner().is_some())?;
            self.start_member(id)?;
        }
        self.wait("the new level", |it| it.level() == holdfast_cluster::level::LEVEL)?;
        self.await_review();
        Ok(())
    }

    /// Logs a peer in at a device, and returns its session unless it is refused.
    pub(crate) fn log_in(
        &mut self,
        device: u8,
        peer: &Peer,
        request: &Selectors,
        wants_address: bool,
    ) -> Result<Option<Session>, String> {
        let key = if let Proof::Key(key) = peer.proof { key } else { "" };
        let mut client = ClientConfig::new(peer.source, peer.vip, key.as_bytes().into());
        let selectors = |ranges: &[Range]| {
            let range = |it: &Range| AddressRange::V4(it.0.into(), it.1.into());
            ranges.iter().map(range).map(TrafficSelector::any_of).collect()
        };
        (client.local_ts, client.remote_ts) =
            (selectors(&request.remote), selectors(&request.local));
        client.ppk = peer.ppk.map(|it| holdfast_ike::Ppk {
            id: it.into(),
            key: it.as_bytes().into(),
            is_required: true,
        });
        client.pretend_nat = device.is_multiple_of(2);
        client.identity = peer.name.parse().unwrap();
        client.trust = key.is_empty().then(|| Arc::clone(&PKI.gateway_ca));
        client.configuration.extend(ADDRESS_REQUEST.into_iter().filter(|_| wants_address));
        let user = |number| EapPeer::new(peer.name, &[&password(number)]);
        match peer.proof {
            Proof::Key(_) => {}
            Proof::Certificate(_) => client.credential = Some(Arc::clone(&PKI.peers[peer.name].0)),
            Proof::Password(number) => client.eap = Some(user(number)),
            Proof::Radius(_) => client.eap = Some(user(0)),
            Proof::Tls(_) => {
                client.eap = Some(EapPeer { certificate: Some(TLS_MSK.into()), ..user(0) })
            }
        }
        self.world.log_in(device, client);
        self.wait("a login", |it| it.world.peers()[usize::from(device)].login_result().is_some())?;
        // These peers accept no further networks. Those in `changes.rs` do.
        let peer = &mut self.world.peers_mut()[usize::from(device)];
        if let Some(own) = peer.selectors().cloned() {
            peer.ike_client()
                .edit_connection(|it| (it.local_ts, it.remote_ts) = (own.local, own.remote));
        }
        Ok(self.session(device))
    }

    pub(crate) fn log_out(&mut self, device: u8) -> Result<(), String> {
        self.routers.remove(&device);
        self.world.log_out(device);
        self.wait("a logout", |it| it.session(device).is_none())
    }

    /// Returns the session that the owner has with a device.
    pub(crate) fn session(&self, device: u8) -> Option<Session> {
        let peer = &self.world.peers()[usize::from(device)];
        let spi = peer.gateway_spi().filter(|_| peer.login_result() == Some(true))?;
        let ranges = |all: &[TrafficSelector]| {
            let ends = all.iter().map(|it| it.addresses.ends());
            ends.map(|(first, last)| Range(first as u32, last as u32)).collect()
        };
        let selectors = peer.selectors().filter(|_| self.state().children_of(spi).next().is_some());
        Some(Session {
            connection: self.state().ike_sa(spi)?.connection.to_string(),
            selectors: selectors
                .map(|it| Selectors { local: ranges(&it.remote), remote: ranges(&it.local) }),
        })
    }

    /// Sends each packet in a new flow, and returns where each has arrived.
    pub(crate) fn send(&mut self, probes: &[Probe]) -> Vec<Vec<Arrival>> {
        let first = self.probes;
        for (sender, packet) in probes {
            let bytes = packets::build(*packet, sender.is_some(), self.probes);
            self.probes += 1;
            match sender {
                Some(device) => self.world.send_from_peer(*device, &bytes),
                None => self.world.send_from_inside(&bytes),
            }
        }
        self.run_ms(PACKET_MS);
        let inside = self.world.take_inside_packets().into_iter().map(|it| (None, it));
        let kernel = self.world.take_machine_packets().into_iter().map(|it| (Some(KERNEL), it));
        let outside = self.received.drain(..).map(|(device, it)| (Some(device), it));
        let mut arrivals = vec![Vec::new(); probes.len()];
        for (receiver, bytes) in inside.chain(kernel).chain(outside) {
            let forwarded = receiver.and_then(|_| packets::identify_forwarded(&bytes));
            if let Some((number, ends)) =
                packets::identify(&bytes, receiver.is_none_or(|it| it == KERNEL)).or(forwarded)
                && let Some(place) = number.checked_sub(first)
            {
                arrivals[usize::from(place)].push((receiver, ends));
            }
        }
        arrivals
    }

    pub(crate) fn await_recovery(&mut self) {
        self.run_ms(RECOVERY_MS);
    }
}
