//! The IPv6 traffic between peers and the machine's other networks.

use super::*;
use holdfast_packet::ipv6;
use holdfast_packet::route::NextHop;
use holdfast_packet::virtio::HEADER_LEN;
use std::net::Ipv6Addr;
use std::time::Instant;

const OWN_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x10);
const USER: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 1);
const SECOND: Ipv6Addr = Ipv6Addr::new(0xfd14, 0, 0, 0, 0, 0, 0, 2);
const SERVER: Ipv6Addr = Ipv6Addr::new(0xfd14, 0, 0, 0, 0, 0, 0, 3);

/// A machine that does not forward, with a second NIC whose other end is the test's.
struct TwoNics {
    site: Site,
    nic: OwnedFd,
}

impl TwoNics {
    fn new() -> Self {
        let site = Site::new();
        let (nic, _) = device::open("eth1", libc::IFF_TUN, 1_500).unwrap();
        sh("echo 0 > /proc/sys/net/ipv4/ip_forward; echo 0 > /proc/sys/net/ipv6/conf/all/forwarding
            ip address add fd14::2/64 dev eth1 nodad; ip route add default via 2001:db8::1
            until ip -6 route show table local | grep -q fd14::2; do :; done");
        Self { site, nic }
    }

    /// Returns a machine that forwards for peers, and has a route to the user.
    fn opened() -> Self {
        let mut machine = Self::new();
        machine.review(true);
        if must_be_router() {
            assert_eq!(machine.site.keeper.unreached_by_ipv6(), ["eth1"]);
            sh("echo 1 > /proc/sys/net/ipv6/conf/all/forwarding");
            machine.review(true);
        }
        machine.visit();
        machine
    }

    fn review(&mut self, reach_networks: bool) {
        let configured = [prefix("fd77::/64")].into();
        self.site.set_peers(Peers { reach_networks, has_ipv6: true, configured, ..claims().peers });
    }

    /// Waits until the machine has a route to the user, whose packets then pass no other thread.
    fn visit(&mut self) {
        let server = UdpSocket::bind("[::]:53").unwrap();
        server.set_read_timeout(Some(TIMEOUT)).unwrap();
        self.site.send(&frame::udp_packet_v6(USER, 9, OWN_V6, 53, b"hello"));
        assert_eq!(server.recv_from(&mut [0; 64]).unwrap().1.ip(), USER);
    }

    /// Sends a user's datagram, and returns the source that the server sees.
    fn request(&mut self, port: u16) -> Option<Ipv6Addr> {
        self.site.send(&frame::udp_packet_v6(USER, port, SERVER, 53, b"request"));
        let mut buffer = [0; 2_000];
        loop {
            let len = rustix::io::read(&self.nic, &mut buffer[..]).ok()?;
            let packet = &buffer[HEADER_LEN..len];
            if packet.ends_with(b"request") {
                return Some(ipv6::View::parse(packet).unwrap().source());
            }
        }
    }

    /// Sends a datagram from the server, and returns whether it enters a tunnel.
    fn reply(&mut self, to: Ipv6Addr, port: u16) -> bool {
        let packet = frame::udp_packet_v6(SERVER, 53, to, port, b"reply");
        rustix::io::write(&self.nic, &[&[0; HEADER_LEN][..], &packet].concat()).unwrap();
        self.site.received().iter().any(|it| it.ends_with(b"reply"))
    }

    fn hop_to_server(&self) -> Option<NextHop> {
        let mut routes = self.site.keeper.machine_routes().iter();
        routes.find(|it| it.to_string() == "fd14::/64").map(|it| it.next_hop)
    }
}

/// Returns whether the kernel is older than Linux 6.17, and so forwards IPv6 only for everybody.
fn must_be_router() -> bool {
    !fs::exists("/proc/sys/net/ipv6/conf/all/force_forwarding").unwrap()
}

fn server_has_route_to_router() -> bool {
    sh("ip route get 2001:db8:9::9 from fd14::3 iif eth1 || true").contains("via 2001:db8::1")
}

#[test]
fn ipv6_peer_reaches_a_second_nic_whose_hosts_gain_no_route() {
    let mut machine = TwoNics::opened();
    assert_eq!(machine.hop_to_server(), Some(NextHop::Kernel));
    assert!(machine.site.keeper.unreached_by_ipv6().is_empty());
    assert_eq!(machine.request(4_000), Some(SECOND));
    let is_router = must_be_router();
    let switches = sh("cat /proc/sys/net/ipv6/conf/*/forwarding");
    assert_eq!(switches.contains('1'), is_router, "only the operator makes a router");

    let later = Instant::now() + host_link::HOST_LIFETIME;
    machine.site.keeper.host.as_ref().unwrap().routes().expire(later, &[]);
    assert!(sh("ip -6 route show table 846").contains("fd77::1"), "an idle flow keeps its route");
    assert!(machine.reply(SECOND, 4_000));
    assert_eq!(machine.reply(USER, 4_001), is_router);

    sh("nft flush ruleset");
    assert_eq!(server_has_route_to_router(), is_router);
    assert!(sh("ip route get fd14::2 from fd14::3 iif eth1").starts_with("local"));
    machine.review(true);
    assert_eq!(machine.request(4_002), Some(SECOND));

    sh("nft 'table ip6 own { chain f { type filter hook forward priority 9; policy drop; }; }'");
    assert_eq!(machine.request(4_003), None);
}

#[test]
fn ipv6_forwarding_ends_with_the_option_with_the_daemon_and_on_request() {
    let expect_untouched = || {
        let forced = fs::read_to_string("/proc/sys/net/ipv6/conf/eth1/force_forwarding");
        assert_eq!(forced.ok().as_deref(), (!must_be_router()).then_some("0\n"));
        assert!(!sh("ip -6 rule; nft list ruleset").contains("eth1"));
    };
    let has_table = || sh("nft list tables").contains("ip6 holdfast");
    let mut machine = TwoNics::opened();
    assert!(has_table());
    machine.review(false);
    expect_untouched();
    assert!(!has_table());
    assert_eq!(machine.hop_to_server(), None);

    machine.review(true);
    machine.site.set_peers(Peers { reach_networks: true, ..claims().peers });
    expect_untouched();
    assert!(!has_table());

    machine.review(true);
    remove_peer_routes().unwrap();
    expect_untouched();
    assert!(!has_table());

    machine.review(true);
    drop(machine.site);
    expect_untouched();
    assert!(has_table(), "open flows survive a restart");
}

#[test]
fn kernel_without_force_forwarding_is_reported_until_the_machine_forwards_ipv6() {
    let mut machine = TwoNics::new();
    // An interface with this MTU has no IPv6 settings, so the switch is missing as in an old kernel.
    sh("ip link set holdfast-host mtu 1200");
    machine.review(true);
    assert_eq!(machine.site.keeper.unreached_by_ipv6(), ["eth1"]);
    assert_eq!(machine.hop_to_server(), None);

    sh("echo 1 > /proc/sys/net/ipv6/conf/all/forwarding");
    machine.review(true);
    assert!(machine.site.keeper.unreached_by_ipv6().is_empty());
    assert!(server_has_route_to_router() && !sh("nft list ruleset").contains("eth1"));

    sh("ip link set holdfast-host mtu 1400");
    machine.visit();
    assert_eq!(machine.request(4_000), Some(SECOND));
    assert!(machine.reply(SECOND, 4_000));
}

#[test]
fn server_that_is_published_on_loopback_is_closed_at_its_ipv6_address_too() {
    let mut machine = TwoNics::opened();
    sh("ip address add 10.114.0.2/20 dev eth1");
    for (port, (published, expected)) in (4_000..).zip([(53, None), (54, Some(SECOND))]) {
        sh(&format!(
            "iptables-nft -t nat -F
            iptables-nft -t nat -A OUTPUT -d 127.0.0.1 -p udp --dport 5300 -j DNAT --to 10.114.0.3:{published}"
        ));
        machine.review(true);
        assert_eq!(machine.request(port), expected, "{}", sh("nft list ruleset"));
    }
}
