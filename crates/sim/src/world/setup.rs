//! The parameters of a simulation, and the members, peers and targets that are built from them.

use super::dual_stack::{select_v6, v6_of};
use super::helpers::HelperSetup;
use super::host::{Target, TargetAddresses};
use super::login::{Login, add_group_connections, configure_gateway};
use super::nic::{Driver, InsideNic, Nic};
use super::peer::PeerSetup;
use super::scripted::Shell;
use super::settings::settings_of;
use holdfast_cluster::{Incarnation, MemberId, Mutation, SettingMap, TargetId, set_mutation};
use holdfast_crypto::SecretBytes;
use holdfast_datapath::{
    AddressesV6, Affinity, FurtherCommon, HELD_PACKETS_MIN, MemberAddresses, OutsideV6, PortMacs,
    Prefix, TunnelRules,
};
use holdfast_eap::{Account, Offer};
use holdfast_ike::{
    EsnPolicy, Identity, IkeConfig, RemoteAuth, Start, SyncSupport, TakeoverPolicy,
};
use holdfast_ipsec::TrafficSelector;
use holdfast_member::{
    Addresses, Connection, Delivery, MemberConfig, SuccessionPolicy, TargetConfig, Traffic,
};
use holdfast_packet::MacAddr;
use holdfast_packet::testing::Prng;
use holdfast_replica::Timing;
use std::net::Ipv4Addr;
use std::sync::Arc;

pub(crate) const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
/// A second common address (VIP) of the simulated cluster.
const SECOND_COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 101);
pub(super) const INSIDE: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);

/// A second service address of the targets, for clients that route the common address outside the
/// tunnel.
pub const SERVICE: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 8);
/// A host on the inside network that is not a target.
pub const HOST: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 53);
/// The gateway of the inside network.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// The address of a simulated host behind the inside network's router, [`GATEWAY`].
pub const BEYOND: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 99);

/// The maximum number of peers, limited by the free addresses on the outside network.
pub const PEERS_MAX: u8 = 80;

/// The password of every simulated EAP user.
pub(crate) const PASSWORD: &str = "a password of the test bed";
const PSK: &[u8] = b"a pre-shared key of the test bed";

/// The time for which flows stay assigned to an unresponsive target.
const TARGET_TIMEOUT_MS: u64 = 30_000;

/// The parameters that fully determine a simulation.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The seed for all random choices in the simulation.
    pub seed: u64,
    /// The number of members in the simulated cluster.
    pub members: u64,
    /// The number of members that are witnesses, which vote but never own. They have the highest
    /// IDs.
    pub witnesses: u64,
    /// The number of workers per member. Must be a power of two.
    pub workers: u32,
    /// The further workers that only encrypt and decrypt for the others.
    pub helpers: HelperSetup,
    /// The driver of each member's outside NIC. With `None`, every frame arrives at the first
    /// worker.
    pub nic: Option<Driver>,
    /// The same for the inside NIC.
    pub inside_nic: Option<Driver>,
    /// The number of packets that each worker can queue, for example while it waits for more
    /// sequence numbers to be committed.
    pub held_packets: usize,
    /// The number of simulated IKE peers, at most [`PEERS_MAX`].
    pub peers: u8,
    /// The number of further peers behind a router, which
    /// [`World::connect_swarm`](super::World::connect_swarm) adds.
    pub swarm_peers: u32,
    /// The number of simulated load-balancing targets.
    pub targets: u8,
    /// The heartbeat and election timing.
    pub timing: Timing,
    /// The longest interval between two polls of a simulated worker, so that its timers run.
    pub housekeeping_us: u64,
    /// The minimum one-way delay of the management network.
    pub delay_us: u64,
    /// The maximum random delay added to `delay_us` on the simulated management network.
    pub jitter_us: u64,
    /// The number of messages lost per thousand on the management network.
    pub loss_per_mille: u64,
    /// The time that a simulated disk takes to sync, in microseconds.
    pub sync_us: u64,
    /// The one-way delay of the outside and inside networks.
    pub lan_us: u64,
    /// Whether Child SAs have 64-bit sequence numbers.
    pub esn: bool,
    /// The lifetime of a Child SA in packets per direction, or 0 for no limit.
    pub child_lifetime_packets: u64,
    /// The lifetime of a Child SA in bytes of inner packets, or 0 for no limit.
    pub child_lifetime_bytes: u64,
    /// Whether the cluster checks its peers periodically (DPD).
    pub dpd: bool,
    /// The policy that a new owner applies to the SAs that it takes over.
    pub policy: TakeoverPolicy,
    /// Whether inbound packets wait until a majority has their sequence numbers.
    pub replay_sync: bool,
    /// The policy that selects the preferred owner.
    pub succession: SuccessionPolicy,
    /// The method of delivering packets to targets. Simulated targets accept only unencapsulated
    /// packets.
    pub delivery: Delivery,
    /// The RFC 6311 capabilities that peers announce.
    pub peer_sync: SyncSupport,
    /// Whether peers are hosts that request transport mode, instead of gateways with a client
    /// behind them.
    pub transport: bool,
    /// Whether the simulated gateway allows one Child SA per worker thread, and the peers request
    /// that.
    pub per_worker: bool,
    /// The peers' IKE proposal in configuration syntax, or empty for their default.
    pub ike_proposal: &'static str,
    /// Whether the reserved ranges of ESP sequence numbers and the queues are small, so that a test
    /// reaches their limits within seconds.
    pub small_numbers: bool,
    /// The control thread's simulated CPU time for installing one SA in a worker.
    pub load_us: u64,
    /// The control thread's simulated CPU time for handling one event from a worker. Unless it is
    /// 0, events stay queued while that thread is busy.
    pub event_ns: u64,
    /// The control thread's simulated CPU time for one committed reservation of ESP sequence
    /// numbers.
    pub grant_ns: u64,
    /// The number of real packets that one simulated frame stands for. Peers, targets and workers
    /// count frames; members count packets. A worker's packet queue has a minimum size, so
    /// `held_packets` should be at least [`HELD_PACKETS_MIN`] times this number.
    pub frame_packets: u16,
    /// The number of bulk traffic SAs that [`World::add_crowd`](super::World::add_crowd) adds.
    pub crowd_sas: u32,
    /// Whether the peers' clients use IPv6. Their SAs then carry both IPv4 and IPv6.
    pub ipv6: bool,
    /// Whether peers reach the cluster over IPv6.
    pub outside_v6: bool,
    /// Whether each peer is behind a NAT.
    pub nat: bool,
    /// Whether members probe their floating addresses before they use them. At a site, they always do.
    pub probes: bool,
    /// Whether peers behave like phones, which tunnel everything except packets to the common
    /// address. They send to [`SERVICE`] initially, and can also reach [`HOST`] and, through
    /// [`GATEWAY`], [`BEYOND`].
    pub phones: bool,
    /// Whether the peers are translated to [`super::NAT_ADDRESSES`], and send to [`BEYOND`]. This
    /// needs `phones`.
    pub source_nat: bool,
    /// Whether the tunnels are route-based, and each peer announces its client by BGP.
    pub bgp: bool,
    /// Whether peers connect to a second common address.
    pub further_common: bool,
    /// The network of members with one port. It needs `phones`, `nat`, one peer and one target.
    pub site: Option<super::Site>,
    /// The cluster's number in a system of three shards, of which the other two are emulated.
    pub shard: Option<u8>,
    /// Whether the members' files become the cluster-wide configuration, as they do in the daemon.
    pub shared_settings: bool,
    /// Whether the clients send to several ports, the groups `admins` and `staff` have connections of
    /// their own, and each forwarded packet is checked against the services and the access rules.
    pub services: bool,
    /// Whether the workers' flow tables are as large as they are with `services`.
    pub many_flows: bool,
    /// If set, each peer has its own connection with this start mode. With `None`, only the peers
    /// initiate.
    pub start: Option<Start>,
    /// The number of subnets behind each peer that the cluster initiates to, each with its own
    /// Child SA. With 0, a peer has a single client.
    pub subnets: u8,
    /// The authentication method of each peer, by index. Peers beyond the list use the pre-shared
    /// key.
    pub logins: Vec<Login>,
    /// Whether the peers' connections are redundant tunnels to one network, in descending order of
    /// preference.
    pub in_reserve: bool,
    /// Whether peers log in with passwords, as `user0`, `user1` and so on.
    pub users: bool,
    /// Whether a RADIUS server authenticates the users, instead of the members.
    pub by_server: bool,
    /// The highest cluster feature level that the members support.
    pub level_max: u32,
    /// Whether each member has a crash monitor that notifies the other members when its process
    /// dies.
    pub guardians: bool,
    /// The affinity key by which new flows are load-balanced over the targets.
    pub spread: Affinity,
    /// The test's own configuration parser and login servers, if it has any.
    pub shell: Option<Arc<dyn Shell>>,
    /// A bug to inject on purpose, to show that the simulator's checks detect it.
    pub mutation: Option<Mutation>,
}

impl Setup {
    /// Returns the default setup with three peers behind source NAT, two of which share an address.
    #[must_use]
    pub fn with_source_nat() -> Self {
        Self { source_nat: true, phones: true, peers: 3, ..Self::default() }
    }
}

impl Default for Setup {
    /// Returns a setup of three members in one rack with fast disks.
    fn default() -> Self {
        Self {
            seed: 1,
            members: 3,
            witnesses: 0,
            workers: 1,
            helpers: HelperSetup::default(),
            nic: None,
            inside_nic: None,
            held_packets: HELD_PACKETS_MIN,
            peers: 1,
            swarm_peers: 0,
            targets: 3,
            timing: Timing::DEFAULT,
            housekeeping_us: 1_000,
            delay_us: 100,
            jitter_us: 50,
            loss_per_mille: 0,
            sync_us: 500,
            lan_us: 50,
            esn: true,
            child_lifetime_packets: 0,
            child_lifetime_bytes: 0,
            dpd: true,
            policy: TakeoverPolicy::Renew,
            replay_sync: true,
            succession: SuccessionPolicy::default(),
            delivery: Delivery::Clear,
            peer_sync: SyncSupport::NONE,
            transport: false,
            per_worker: false,
            ike_proposal: "",
            small_numbers: false,
            load_us: 0,
            event_ns: 0,
            grant_ns: 0,
            frame_packets: 1,
            crowd_sas: 0,
            ipv6: false,
            outside_v6: false,
            nat: false,
            probes: false,
            phones: false,
            source_nat: false,
            bgp: false,
            further_common: false,
            site: None,
            shard: None,
            shared_settings: false,
            services: false,
            many_flows: false,
            start: None,
            subnets: 0,
            logins: Vec::new(),
            in_reserve: false,
            users: false,
            by_server: false,
            level_max: u32::MAX,
            guardians: false,
            spread: Affinity::Connection,
            shell: None,
            mutation: None,
        }
    }
}

/// Enables, for the current thread, the deliberate bug that the simulation's setup selects, if any.
pub(super) fn inject_mutation(setup: &Setup) {
    holdfast_ike::set_mutation(match setup.mutation {
        Some(Mutation::IkeIvBehind) => Some(holdfast_ike::Mutation::IvBehind),
        Some(Mutation::IkeAnswerForgotten) => Some(holdfast_ike::Mutation::AnswerForgotten),
        Some(Mutation::IkeAnsweredBehind) => Some(holdfast_ike::Mutation::AnsweredBehind),
        Some(Mutation::IkeAnsweredAhead) => Some(holdfast_ike::Mutation::AnsweredAhead),
        Some(Mutation::IkeRequestForgotten) => Some(holdfast_ike::Mutation::RequestForgotten),
        Some(Mutation::IkeRequestBehind) => Some(holdfast_ike::Mutation::RequestBehind),
        Some(Mutation::PartialChildDeleted) => Some(holdfast_ike::Mutation::PartialChildDeleted),
        Some(Mutation::DomainIgnored) => Some(holdfast_ike::Mutation::DomainIgnored),
        Some(Mutation::BusyPeerEndsTunnel) => Some(holdfast_ike::Mutation::BusyPeerEndsTunnel),
        Some(Mutation::NewAddressNotProbed) => Some(holdfast_ike::Mutation::NewAddressNotProbed),
        Some(Mutation::BackupDiscardsMainSas) => {
            Some(holdfast_ike::Mutation::BackupDiscardsMainSas)
        }
        _ => None,
    });
    set_mutation(setup.mutation, setup.small_numbers);
    holdfast_datapath::set_mutation(match setup.mutation {
        Some(Mutation::LeaseUnheeded) => Some(holdfast_datapath::Mutation::LeaseUnheeded),
        Some(Mutation::SealSkipped) => Some(holdfast_datapath::Mutation::SealSkipped),
        Some(Mutation::RefusedMappingsKeepPorts) => {
            Some(holdfast_datapath::Mutation::RefusedMappingsKeepPorts)
        }
        Some(Mutation::DirectHandshakeUnchecked) => {
            Some(holdfast_datapath::Mutation::DirectHandshakeUnchecked)
        }
        Some(Mutation::OwnershipNeedsTunnel) => {
            Some(holdfast_datapath::Mutation::OwnershipNeedsTunnel)
        }
        _ => None,
    });
}

/// Returns a member's address on the management network.
pub(super) fn address_of(id: MemberId) -> String {
    format!("10.99.0.{}:7000", id.0)
}

fn target_address(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 11u8.saturating_add(number))
}

pub(super) fn targets(setup: &Setup) -> Vec<Target> {
    let target = |number: u8| {
        let mac = MacAddr([2, 0, 0, 1, 1, number]);
        let own = target_address(number);
        Target::new(mac, TargetAddresses { own, services: [COMMON, SERVICE], gateway: INSIDE })
    };
    let host = |(number, own, beyond)| {
        let mac = MacAddr([2, 0, 0, 1, 2, number]);
        Target::new(mac, TargetAddresses { own, services: [own, beyond], gateway: INSIDE })
    };
    let hosts = [(1, HOST, HOST), (2, GATEWAY, BEYOND)].into_iter().filter(|_| setup.phones);
    (0..setup.targets).map(target).chain(hosts.map(host)).collect()
}

fn login_of(setup: &Setup, number: u8) -> Login {
    setup.logins.get(usize::from(number)).copied().unwrap_or_default()
}

pub(super) const fn address_of_peer(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(198, 51, 100, 10u8.saturating_add(number))
}

pub(super) fn peer_setup(setup: &Setup, number: u8) -> PeerSetup {
    let (address, login) = (address_of_peer(number), login_of(setup, number));
    let (host, (_, network)) = (address.octets()[3], login.connection());
    PeerSetup {
        mac: MacAddr([2, 0, 0, 0, 1, number]),
        address,
        login,
        client: if setup.transport { address } else { Ipv4Addr::new(10, network, 0, host) },
        common: if setup.further_common { SECOND_COMMON } else { COMMON },
        psk: PSK.to_vec(),
        seed: Prng::new(!setup.seed ^ u64::from(number) << 32).seed(),
        esn: setup.esn,
        sync: setup.peer_sync,
        ipv6: setup.ipv6,
        outside_v6: setup.outside_v6,
        per_worker: setup.per_worker,
        ike_proposal: setup.ike_proposal,
        nat: setup.nat,
        has_several_ports: setup.services,
        subnets: subnets(setup),
        states_port: setup.source_nat,
        bgp: setup.bgp,
        calls: (setup.source_nat.then_some(BEYOND))
            .or(setup.phones.then_some(SERVICE))
            .or(setup.further_common.then_some(COMMON)),
        user: setup.users.then(|| format!("user{number}")),
    }
}

fn subnets(setup: &Setup) -> Vec<TrafficSelector> {
    let subnet = |third| TrafficSelector::prefix(Ipv4Addr::new(10, 77, third, 0), 24);
    (0..setup.subnets).map(subnet).collect()
}

fn further_commons(setup: &Setup) -> Arc<[FurtherCommon]> {
    let prefix = Prefix { address: SECOND_COMMON.into(), length: 24 };
    let further = FurtherCommon { address: SECOND_COMMON.into(), prefix, gateway: None };
    if setup.further_common { [further].into() } else { Arc::default() }
}

fn outside_v6() -> OutsideV6 {
    let common = v6_of(COMMON);
    OutsideV6 { common, prefix: Prefix { address: common.into(), length: 120 }, gateway: None }
}

/// Returns the gateway's IKE connection for a single simulated peer, with that peer's address.
fn site(setup: &Setup, all: &Connection, number: u8, start: Start) -> Connection {
    let peer = peer_setup(setup, number);
    let remote_ts = if setup.subnets > 0 { subnets(setup) } else { all.remote_ts.clone() };
    all.clone().with(|it| {
        it.remote_ts = remote_ts;
        it.per_subnet_pair = setup.subnets > 0;
        it.name = format!("site{number}");
        it.remote_identity = Some(Identity::Ipv4(peer.address));
        it.remote_addresses = vec![holdfast_ike::PeerAddress::Ip(peer.address.into())];
        it.start = start;
        it.metric = if setup.in_reserve { number } else { 0 };
    })
}

/// The base of the simulated members' individual IP addresses. Each member adds its ID to the base.
const OWN_FROM: MemberAddresses = MemberAddresses {
    v4: [Some(Ipv4Addr::new(198, 51, 100, 200)), Some(Ipv4Addr::new(192, 0, 2, 200))],
    v6: [None; 2],
    to_kernel: [false; 2],
    is_shared: [false; 2],
};

pub(super) fn member_config(setup: &Setup) -> MemberConfig {
    let mut connection = Connection::new("peers", SecretBytes::new(PSK.to_vec()));
    connection.local_ts = vec![TrafficSelector::host(COMMON)];
    let (clients, length) =
        if setup.transport { (COMMON, 24) } else { (Ipv4Addr::new(10, 77, 0, 0), 16) };
    connection.remote_ts = vec![TrafficSelector::prefix(clients, length)];
    if setup.crowd_sas > 0 {
        connection.remote_ts.push(TrafficSelector::prefix(super::crowd::FIRST_CLIENT, 9));
    }
    if setup.phones {
        connection.local_ts = vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
    }
    if setup.source_nat {
        connection.source_nat = holdfast_member::SourceNat::Any;
    }
    connection.transport = setup.transport;
    connection.per_worker = setup.per_worker;
    if setup.ipv6 {
        connection.local_ts.push(select_v6(COMMON, 32));
        connection.remote_ts.push(select_v6(clients, length));
    }
    connection.esn = if setup.esn { EsnPolicy::Require } else { EsnPolicy::Never };
    connection.child_lifetime_packets = setup.child_lifetime_packets;
    connection.child_lifetime_bytes = setup.child_lifetime_bytes;
    connection.liveness_s = connection.liveness_s.filter(|_| setup.dpd);
    connection.policy = setup.policy;
    connection.replay_sync = setup.replay_sync;
    let mut ike = IkeConfig::new(COMMON, Identity::Ipv4(COMMON)).map(Connection::from);
    ike.connections = match setup.start {
        Some(start) => (0..setup.peers).map(|peer| site(setup, &connection, peer, start)).collect(),
        None => vec![connection.clone()],
    };
    let networks = |byte| {
        let network = Ipv4Addr::new(10, byte, 0, 0);
        let v6 = setup.ipv6.then(|| select_v6(network, 16));
        std::iter::once(TrafficSelector::prefix(network, 16)).chain(v6).collect()
    };
    let logins = (0..setup.peers).map(|peer| (login_of(setup, peer), address_of_peer(peer)));
    configure_gateway(&mut ike, &connection, networks, logins);
    if setup.services {
        add_group_connections(&mut ike);
    }
    if setup.users {
        let offer = if setup.by_server { Offer::Relay } else { Offer::Passwords };
        ike.connections.iter_mut().for_each(|it| it.remote_auth = RemoteAuth::Eap(offer));
        let users = (0..setup.peers).map(|number| format!("user{number}"));
        ike.users = users.map(|name| (name, Account::with_password(PASSWORD))).collect();
    }
    ike.local_v6 = setup.outside_v6.then(|| v6_of(COMMON));
    ike.workers = setup.workers;
    ike.steering = setup.nic.map(|nic| Nic::start(nic, setup.workers).1).unwrap_or_default();
    ike.steers_cleartext =
        setup.inside_nic.is_some_and(|nic| InsideNic::start(nic, setup.workers).is_steered());
    let config = MemberConfig {
        id: MemberId(1),
        incarnation: Incarnation(0),
        members: (1..=setup.members).map(MemberId).collect(),
        witnesses: (setup.members.saturating_sub(setup.witnesses).saturating_add(1)
            ..=setup.members)
            .map(MemberId)
            .collect(),
        member_addresses: (1..=setup.members)
            .map(|id| {
                (MemberId(id), holdfast_cluster::MemberRecord::new(address_of(MemberId(id)), false))
            })
            .collect(),
        join: false,
        release: "test".to_owned(),
        epoch_floor: 0,
        level_max: setup.level_max,
        level_by_hand: false,
        expected_agents: Vec::new(),
        timing: setup.timing,
        traffic: Some(Traffic {
            services: Vec::new(),
            is_one_port: false,
            inside_networks: vec![Prefix { address: INSIDE.into(), length: 24 }],
            addresses: Addresses {
                moved_by: holdfast_member::MovedBy::Arp,
                common: COMMON,
                inside: INSIDE,
                service: COMMON,
                v6: setup
                    .ipv6
                    .then(|| AddressesV6 { inside: v6_of(INSIDE), service: v6_of(COMMON) }),
                more_services: if setup.phones { [SERVICE.into()].into() } else { Arc::default() },
                inside_hosts: setup.phones.then(|| Prefix { address: INSIDE.into(), length: 24 }),
                inside_gateway: setup.phones.then_some(GATEWAY),
                inside_gateway_v6: None,
                outside_prefix: Prefix { address: COMMON.into(), length: 24 },
                gateway: (setup.swarm_peers > 0).then_some(super::swarm::ROUTER),
                outside_v6: setup.outside_v6.then(outside_v6),
                further_commons: further_commons(setup),
                shards: setup.shard.map(|own| super::shards_of(own, super::shards::SHARDS)),
                mapped_ports: Arc::default(),
                nat: holdfast_member::NatConfig::default(),
                probes: holdfast_member::Probes {
                    // Probes would hide a second owner that a broken lease allows.
                    conflicts: setup.probes && setup.mutation.is_none(),
                    ..Default::default()
                },
            },
            port_macs: PortMacs { outside: MacAddr::ZERO, inside: MacAddr::ZERO },
            lookups: Arc::default(),
            virtual_router: setup.per_worker.then_some(51),
            own: if setup.phones { OWN_FROM } else { MemberAddresses::default() },
            ike,
            targets: (0..setup.targets)
                .map(|number| TargetConfig {
                    in_default_service: true,
                    id: TargetId(u64::from(number) + 1),
                    name: format!("t{}", number + 1),
                    address: target_address(number).into(),
                    behind: None,
                    weight: 1,
                    delivery: setup.delivery,
                    follows_load: false,
                    grace_period_ms: TARGET_TIMEOUT_MS,
                    member: None,
                    check: None,
                    slow_start_ms: 0,
                })
                .collect(),
            workers: setup.workers,
            bgp: None,
            tunnel: TunnelRules { spread: setup.spread, ..TunnelRules::default() },
        }),
        maglev_seed: 7,
        flow_seed: 9,
        succession: setup.succession.clone(),
        settings_generation: 0,
        file_settings: SettingMap::new(),
    };
    let file = if setup.shared_settings { settings_of(&config) } else { SettingMap::new() };
    let mut config = MemberConfig { file_settings: file, ..config };
    if setup.source_nat {
        super::traffic_of(&mut config).addresses.nat.addresses = super::NAT_ADDRESSES.into();
    }
    if setup.bgp {
        super::bgp::configure(setup, &mut config);
    }
    setup.shell.iter().for_each(|shell| shell.configure(&mut config));
    config
}
