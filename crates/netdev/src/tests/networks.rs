//! The traffic between peers and the machine's other networks.

use super::*;
use holdfast_packet::route::NextHop;
use holdfast_packet::virtio::HEADER_LEN;
use std::time::Instant;

const SECOND: Ipv4Addr = Ipv4Addr::new(10, 114, 0, 2);
const SERVER: Ipv4Addr = Ipv4Addr::new(10, 114, 0, 3);

/// A machine that does not forward, with a second NIC whose other end is the test's.
struct TwoNics {
    site: Site,
    nic: OwnedFd,
}

impl TwoNics {
    fn new() -> Self {
        let site = Site::new();
        let (nic, _) = device::open("eth1", libc::IFF_TUN, 1_500).unwrap();
        sh("echo 0 > /proc/sys/net/ipv4/ip_forward
            ip address add 10.114.0.2/20 dev eth1; ip route add default via 192.0.2.1");
        let mut machine = Self { site, nic };
        machine.review(true);
        machine.site.visit(PEER);
        machine
    }

    fn review(&mut self, reach_networks: bool) {
        let pools = ["10.213.0.0/26", "192.0.2.128/26"].map(prefix).into();
        self.site.set_peers(Peers { reach_networks, pools, ..claims().peers });
    }

    /// Sends a peer's datagram, and returns the source that the server sees.
    fn request(&mut self, port: u16) -> Option<Ipv4Addr> {
        self.site.send(&frame::udp_packet(PEER, port, SERVER, 53, b"request"));
        let mut buffer = [0; 2_000];
        loop {
            let len = rustix::io::read(&self.nic, &mut buffer[..]).ok()?;
            if let Ok(packet) = ipv4::View::parse(&buffer[HEADER_LEN..len]) {
                return Some(packet.source());
            }
        }
    }

    /// Sends a datagram from the server, and returns whether it enters a tunnel.
    fn reply(&mut self, to: Ipv4Addr, port: u16) -> bool {
        let packet = frame::udp_packet(SERVER, 53, to, port, b"reply");
        rustix::io::write(&self.nic, &[&[0; HEADER_LEN][..], &packet].concat()).unwrap();
        self.site.received().iter().any(|it| it.ends_with(b"reply"))
    }
}

fn server_has_route_to_router() -> bool {
    sh("ip route get 203.0.113.9 from 10.114.0.3 iif eth1 || true").contains("via 192.0.2.1")
}

#[test]
fn peer_reaches_a_second_nic_whose_hosts_gain_no_route() {
    let mut machine = TwoNics::new();
    assert_eq!(machine.request(4_000), Some(SECOND));
    let later = Instant::now() + host_link::HOST_LIFETIME;
    machine.site.keeper.host.as_ref().unwrap().routes().expire(later, &[]);
    assert!(sh("ip route show table 846").contains("10.77.0.1"), "an idle flow keeps its route");
    assert!(machine.reply(SECOND, 4_000));
    assert!(!machine.reply(PEER, 4_001));
    sh("nft flush ruleset");
    assert!(!server_has_route_to_router());
    machine.review(true);
    assert_eq!(machine.request(4_002), Some(SECOND));
    sh("nft 'table ip own { chain f { type filter hook forward priority 9; policy drop; }; }'");
    assert_eq!(machine.request(4_003), None);
}

#[test]
fn guards_spare_bridged_frames_and_the_machine_with_a_late_local_rule() {
    let _machine = TwoNics::new();
    assert!(sh("nft list ruleset").contains(r#"iifname "eth1" oifname != "eth1" drop"#));
    sh("ip rule add lookup local priority 32765; ip rule delete priority 0");
    assert!(sh("ip route get 10.114.0.2 from 10.114.0.3 iif eth1").starts_with("local"));
}

#[test]
fn forwarding_that_the_operator_turns_on_later_works_and_stays() {
    let mut machine = TwoNics::new();
    sh("echo 1 > /proc/sys/net/ipv4/ip_forward");
    machine.review(true);
    assert!(server_has_route_to_router() && !sh("nft list ruleset").contains("eth1"));
    assert_eq!(machine.request(4_000), Some(SECOND));
    machine.review(false);
    assert!(server_has_route_to_router());
}

#[test]
fn router_forwards_only_replies_and_masqueraded_flows_to_a_peer_behind_source_nat() {
    let mut machine = TwoNics::new();
    sh("echo 1 > /proc/sys/net/ipv4/ip_forward");
    let hide = |machine: &mut TwoNics, hidden| {
        machine.site.set_peers(Peers { reach_networks: true, hidden, ..claims().peers });
    };
    let others: Vec<_> = (0..=255).map(|it| Ipv4Addr::new(9, 0, it, 1)).map(|it| it..=it).collect();
    hide(&mut machine, others.clone());
    assert!(machine.reply(PEER, 4_001), "this peer has no source NAT");

    for (port, mut hidden) in (5_000..).zip([Vec::new(), others]) {
        hidden.push(PEER..=PEER);
        hide(&mut machine, hidden);
        assert!(!machine.reply(PEER, 4_001) && !machine.reply(PEER, 4_002));
        assert_eq!(machine.request(port), Some(SECOND));
        assert!(machine.reply(SECOND, port));
        machine.site.visit(PEER);
    }

    let socket = UdpSocket::bind((SECOND, 0)).unwrap();
    socket.send_to(b"own", (PEER, 9)).unwrap();
    assert!(machine.site.received().iter().any(|it| it.ends_with(b"own")));
    sh("nft 'table ip nat { chain o { type nat hook postrouting priority 100; masquerade; }; }'");
    assert!(machine.reply(PEER, 4_003));
}

#[test]
fn forwarding_ends_with_the_option_with_the_daemon_and_on_request() {
    let expect_untouched = || {
        assert_eq!(sh("cat /proc/sys/net/ipv4/conf/eth1/forwarding"), "0\n");
        assert!(!sh("ip rule; nft list ruleset").contains("eth1"));
    };
    let mut machine = TwoNics::new();
    machine.review(false);
    expect_untouched();
    assert_eq!(sh("nft list ruleset; ip -4 address show holdfast-host"), "");
    machine.review(true);
    remove_peer_routes().unwrap();
    expect_untouched();
    machine.review(true);
    drop(machine.site);
    expect_untouched();
}

#[test]
fn machine_joins_the_subnet_of_a_pool_outside_its_own_network() {
    let _machine = TwoNics::new();
    let addresses = sh("ip -4 address show holdfast-host");
    assert!(addresses.contains("10.213.0.0/26") && !addresses.contains("192.0.2."), "{addresses}");
}

#[test]
fn routes_that_appear_later_get_their_next_hops() {
    let mut machine = TwoNics::new();
    sh("ip link set lo up; ip address add 10.9.9.9/32 dev lo; ip address add 10.8.0.2/24 dev eth0
        ip route add 10.2.0.0/24 via 192.0.2.20; ip route add 10.2.0.0/24 dev eth1 metric 9
        ip route add 10.3.0.0/24 via 10.8.0.1; ip route add blackhole 10.4.0.0/24
        ip route add 128.0.0.0/1 dev eth1; ip route add 10.5.0.0/24 via inet6 2001:db8::1");
    machine.review(true);
    for (to, expected) in [
        ("192.0.2.0/24", Some(NextHop::OnLink)),
        ("10.2.0.0/24", Some(NextHop::Router(NEIGHBOUR.into()))),
        ("10.3.0.0/24", Some(NextHop::Kernel)),
        ("10.5.0.0/24", Some(NextHop::Kernel)),
        ("10.114.0.2/32", Some(NextHop::Local)),
        ("10.114.15.255/32", Some(NextHop::Closed)),
        ("10.9.9.9/32", Some(NextHop::Closed)),
        ("10.4.0.0/24", Some(NextHop::Closed)),
        ("10.77.0.1/32", None),
        ("128.0.0.0/1", None),
    ] {
        let found = machine.site.keeper.machine_routes().iter().find(|it| it.to_string() == to);
        assert_eq!(found.map(|it| it.next_hop), expected, "{to}");
    }
}

#[test]
fn machine_keeps_a_later_subnet_that_overlaps_a_pool_and_reports_it() {
    let mut machine = TwoNics::new();
    let mut peers = Peers { reach_networks: true, ..claims().peers };
    (peers.pools, peers.configured) = (peers.networks.clone(), peers.networks.clone());
    machine.site.set_peers(peers.clone());
    assert!(machine.site.keeper.pool_overlaps().is_empty());
    sh("ip address add 10.76.0.1/15 dev eth1");
    machine.site.set_peers(peers);
    assert_eq!(machine.site.keeper.pool_overlaps(), ["10.76.0.0/15"]);
    assert!(
        ["10.77.0.0", "10.77.0.9"]
            .iter()
            .all(|it| sh(&format!("ip route get {it}")).contains("eth1"))
    );
    machine.site.visit(PEER);
}

#[test]
fn device_for_peers_comes_up_again() {
    let mut machine = TwoNics::new();
    sh("ip link set holdfast-host down");
    machine.review(true);
    machine.site.visit(PEER);
}

#[test]
fn server_that_is_published_on_loopback_is_closed_to_peers_while_its_rule_exists() {
    let mut machine = TwoNics::new();
    let iptables = |condition, to| {
        format!(
            "iptables-nft -t nat -A OUTPUT {condition} -p udp --dport 5300 -j DNAT --to {SERVER}:{to}"
        )
    };
    let nft = |rule| {
        format!(
            "nft 'table ip nat {{ chain o {{ type nat hook output priority -100; ip daddr {rule}; }}; }}'"
        )
    };
    for (port, (rule, is_open)) in (4_000..).zip([
        (iptables("-d 127.0.0.1", 53), false),
        (iptables("-d 127.0.0.1", 54), true),
        (iptables("! -d 127.0.0.0/8", 53), true),
        (nft("127.0.0.0/8 udp dport 5300 dnat to 10.114.0.3:53"), false),
        (nft("127.0.0.2 udp dport 53 dnat to 10.114.0.3"), false),
        (nft("192.0.2.9 udp dport 53 dnat to 10.114.0.3"), true),
    ]) {
        sh(&rule);
        machine.review(true);
        assert_eq!(machine.request(port).is_some(), is_open, "{}", sh("nft list ruleset"));
        sh("nft delete table ip nat");
    }
}

#[test]
fn server_that_iptables_legacy_publishes_on_loopback_is_closed_to_peers_while_its_rule_exists() {
    let mut machine = TwoNics::new();
    let tables = fs::read_to_string("/proc/thread-self/net/ip_tables_names");
    assert_eq!(tables.unwrap_or_default(), "", "looking for the table must not create it");

    for (port, (condition, to, is_open)) in (4_000..).zip([
        ("-d 127.0.0.1 --dport 5300", ":53", false),
        ("-d 127.0.0.1 --dport 5300", ":54", true),
        ("! -d 127.0.0.0/8 --dport 5300", ":53", true),
        ("-d 192.0.2.9 --dport 5300", ":53", true),
        ("-d 127.0.0.2 -m comment --comment dns -m multiport --dports 7,50:55", "", false),
        ("-d 127.0.0.2 -m multiport --dports 7,54:55", "", true),
    ]) {
        sh(&format!(
            "iptables-legacy -w -t nat -F
            iptables-legacy -w -t nat -A OUTPUT -p udp {condition} -j DNAT --to {SERVER}{to}"
        ));
        machine.review(true);
        assert_eq!(machine.request(port).is_some(), is_open, "{condition} {to}");

        let announced = legacy_private_servers().unwrap();
        assert_eq!(announced.contains(&std::net::SocketAddrV4::new(SERVER, 53)), !is_open);
    }
}

#[test]
fn flow_that_the_kernel_masquerades_to_a_busy_nat_port_gets_its_replies() {
    let TwoNics { mut site, nic } = TwoNics::new();
    site.set_peers(claims().peers);
    sh("echo 1 > /proc/sys/net/ipv4/ip_forward
        nft 'table ip nat { chain o { type nat hook postrouting priority 100; masquerade; }; }'");
    let reply = datagram(OWN, 61_001);
    assert_eq!(site.receiver_of(&reply), "holdfast");
    let request = frame::udp_packet(SERVER, 61_001, NEIGHBOUR, 9, b"request");
    rustix::io::write(&nic, &[&[0; HEADER_LEN][..], &request].concat()).unwrap();
    assert_eq!(site.receiver_of(&reply), "kernel");
    assert_eq!(site.receiver_of(&syn(NEIGHBOUR, OWN, 61_001)), "holdfast");
    let client = std::net::SocketAddr::from((OWN, 61_001));
    let socket = rustix::net::socket_with(
        rustix::net::AddressFamily::INET,
        rustix::net::SocketType::STREAM,
        rustix::net::SocketFlags::NONBLOCK,
        None,
    )
    .unwrap();
    rustix::net::bind(&socket, &client).unwrap();
    let _in_progress = rustix::net::connect(&socket, &std::net::SocketAddr::from((NEIGHBOUR, 9)));
    assert_eq!(site.receiver_of(&syn(NEIGHBOUR, OWN, 61_001)), "kernel");
}
