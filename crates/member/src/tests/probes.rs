//! Address conflicts and the owner's measurements, on a single member.

mod ipv6_routes;

use super::config;
use crate::replacement::NewConfig;
use crate::succession::config_digests::PeerDigests;
use crate::testing::COMMON;
use crate::{Connection, Input, Member, Output, Probes, SourceNat, Traffic};

use holdfast_datapath::{AddressesV6, OutsideV6, Prefix, Tables, WorkerCommand, WorkerEvent};
use holdfast_ike::AddressPool;
use holdfast_ipsec::{AddressRange, TrafficSelector};
use holdfast_packet::frame::parse_ip;
use holdfast_packet::{MacAddr, Nanos, Side, arp, frame, icmp, icmpv6, ipv4, ipv6, mld, ndp, tcp};
use holdfast_replica::Recovered;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::sync::Arc;

const HOST: MacAddr = MacAddr([2, 0, 0, 7, 7, 7]);
const OWN: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 10);
const OWN_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 10);
const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const DNS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 53);

pub(super) struct Lan {
    pub(super) member: Member,
    pub(super) now: Nanos,
    /// The addresses for which a host answers ARP or neighbour discovery.
    pub(super) neighbours: Vec<IpAddr>,
    /// Whether the neighbours are gone, and a switch answers broadcasts for them from its cache.
    is_cached: bool,
    /// The hosts that answer only the member's own address.
    pub(super) filtering: Vec<IpAddr>,
    /// The hosts that answer nobody.
    silent: Vec<IpAddr>,
    /// The ports and ICMP identifiers besides 500 to which a firewall passes replies.
    open_ports: RangeInclusive<u16>,
    /// The source and destination of every packet that the member has sent.
    pub(super) contacts: BTreeSet<[IpAddr; 2]>,
    /// The ARP requests that the member has sent.
    questions: Vec<arp::Repr>,
    /// The ICMPv6 type and the groups of each MLD report that the member has sent.
    reports: Vec<(u8, Vec<Ipv6Addr>)>,
    /// Every frame that the member has sent.
    pub(super) frames: Vec<(Side, Box<[u8]>)>,
    /// The number of TCP resets among them.
    pub(super) resets: usize,
    pub(super) tables: Option<Arc<Tables>>,
}

impl Lan {
    pub(super) fn new(edit: impl FnOnce(&mut Traffic)) -> Self {
        let (mut config, now) = (config(), Nanos::from_secs(1));
        let traffic = config.traffic.as_mut().unwrap();
        let ranges = vec![AddressRange::V4([10, 9, 0, 1].into(), [10, 9, 0, 9].into())];
        let pool = AddressPool {
            name: "people".into(),
            ranges,
            dns: vec![DNS.into()],
            ..AddressPool::default()
        };
        let mut users = Connection::new("people", b"key"[..].into());
        users.local_ts = vec![TrafficSelector::prefix([0; 4].into(), 0)];
        users.remote_ts = pool.selectors();
        users.pool = Some(pool.into());
        traffic.ike.connections.push(users);
        traffic.own.v4 = [None, Some(OWN)];
        traffic.addresses.inside_gateway = Some(ROUTER);
        traffic.addresses.probes = Probes { conflicts: true, paths: true, ..Probes::default() };
        edit(traffic);
        let member = Member::new(config, Recovered::default(), [3; 32], now).unwrap();
        Self {
            member,
            now,
            neighbours: vec![ROUTER.into()],
            is_cached: false,
            filtering: Vec::new(),
            silent: Vec::new(),
            open_ports: 0..=u16::MAX,
            contacts: BTreeSet::new(),
            questions: Vec::new(),
            reports: Vec::new(),
            frames: Vec::new(),
            resets: 0,
            tables: None,
        }
    }

    fn answer(&mut self, request: &[u8]) -> Option<Vec<u8>> {
        let (to, packet) = (MacAddr(request[6..12].try_into().unwrap()), &request[14..]);
        let is_unicast = request[..6] == HOST.0;
        if is_unicast && self.is_cached {
            return None;
        }
        if let Ok(it) = arp::Repr::parse(packet) {
            self.questions.push(it);
            return self
                .neighbours
                .contains(&it.target.into())
                .then(|| it.reply(HOST).frame(to).to_vec());
        }
        if let Ok(Ok(ndp::Repr::Solicitation(it))) =
            ipv6::View::parse(packet).map(|it| ndp::Repr::parse(&it))
        {
            return self
                .neighbours
                .contains(&it.target.into())
                .then(|| it.answer(HOST).frame(Some(to), HOST).to_vec());
        }
        if let Some(it) = ipv6::View::parse(packet).ok().filter(mld::is_report) {
            self.reports.push((it.payload()[0], mld::groups(&it).collect()));
        }
        let (source, host, protocol, message) =
            parse_ip(packet).filter(|it| !it.1.is_multicast())?;
        let mut message = message.to_vec();
        self.contacts.insert([source, host]);
        let at = if matches!(protocol, ipv4::PROTOCOL_UDP | ipv4::PROTOCOL_TCP) { 0 } else { 4 };
        let port = u16::from_be_bytes([message[at], message[at + 1]]);
        if self.silent.contains(&host) || port != 500 && !self.open_ports.contains(&port) {
            return None;
        }
        let is_filtered = source != OWN && source != OWN_V6 && self.filtering.contains(&host);
        let reply = if protocol == ipv4::PROTOCOL_UDP {
            message[10..12].copy_from_slice(&[0x81, if is_filtered { 5 } else { 0 }]);
            frame::datagram((host, 53).into(), (source, port).into(), &message[8..])?
        } else if is_filtered {
            return None;
        } else if protocol == ipv4::PROTOCOL_TCP {
            self.accept(source, host, &message)?
        } else if let (IpAddr::V6(source), IpAddr::V6(host)) = (source, host) {
            let Ok(icmpv6::Repr::EchoRequest { identifier, sequence, data }) =
                icmpv6::Repr::parse(&message, source, host)
            else {
                return None;
            };
            frame::icmpv6_packet(
                host,
                source,
                &icmpv6::Repr::EchoReply { identifier, sequence, data },
            )
        } else {
            let (IpAddr::V4(source), IpAddr::V4(host)) = (source, host) else { return None };
            icmp::answer_echo(&mut message);
            frame::ipv4_packet(&ipv4::Repr::new(host, source, ipv4::PROTOCOL_ICMP, 0), &message)
        };
        Some(frame::ethernet_frame(to, HOST, &reply))
    }

    /// Returns the SYN-ACK for a SYN, and counts a reset.
    fn accept(&mut self, source: IpAddr, host: IpAddr, segment: &[u8]) -> Option<Vec<u8>> {
        let request = tcp::View::parse(segment).unwrap();
        if request.flags() == tcp::FLAG_RST {
            self.resets += 1;
            return None;
        }

        let mut answer = segment.to_vec();
        answer[..4].rotate_left(2);
        answer[8..12].copy_from_slice(&request.sequence().wrapping_add(1).to_be_bytes());
        answer[13] = tcp::FLAG_SYN | tcp::FLAG_ACK;
        match (host, source) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                Some(frame::ipv4_packet(&ipv4::Repr::new(from, to, ipv4::PROTOCOL_TCP, 0), &answer))
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                Some(frame::ipv6_packet(&ipv6::Repr::new(from, to, ipv4::PROTOCOL_TCP, 0), &answer))
            }
            _ => None,
        }
    }

    fn receive(&mut self, side: Side, frame: &[u8]) {
        let event = WorkerEvent::Punt { side, frame: frame.into() };
        self.member.handle(self.now, Input::Worker { worker: 0, event });
    }

    /// Puts a configuration with this `nat.host_ports` in force.
    fn set_host_ports(&mut self, ports: RangeInclusive<u16>) {
        let traffic = self.member.cx.config.traffic.as_mut().unwrap();
        traffic.addresses.nat.host_ports = ports;

        let gateway = (&traffic.ike.local_identity, 4500, &[][..]);
        let digests = PeerDigests::of([0; 2], gateway, Default::default(), &traffic.ike.users);
        let new = NewConfig {
            revision: 2,
            digests: &digests,
            cas: &Default::default(),
            previous_services: &[],
        };
        self.member.notify(|it, cx| it.on_config_replaced(cx, self.now, &new));
    }

    fn is_unverified(&self) -> bool {
        self.member.status(self.now).notices.iter().any(|it| it.code == "path_unverified")
    }

    /// Runs the member, and returns the code and the subject of each problem.
    pub(super) fn run(&mut self, seconds: u64) -> Vec<String> {
        self.run_ms(seconds * 1_000)
    }

    fn run_ms(&mut self, ms: u64) -> Vec<String> {
        let end = self.now.plus_ms(ms);
        while self.now < end {
            self.now = self.member.next_deadline().unwrap().clamp(self.now, end);
            self.member.handle_timeout(self.now);
            while let Some(output) = self.member.poll_output() {
                match output {
                    Output::Persist(it) => {
                        self.member.handle(self.now, Input::Persisted(it.number))
                    }
                    Output::Worker { command: WorkerCommand::Transmit { side, frame }, .. } => {
                        self.answer(&frame).iter().for_each(|it| self.receive(side, it));
                        self.frames.push((side, frame));
                    }
                    Output::PublishTables(tables) => self.tables = Some(tables),
                    _ => {}
                }
            }
        }
        self.member
            .status(self.now)
            .problems
            .iter()
            .map(|it| format!("{} {}", it.code, it.subject))
            .collect()
    }
}

#[test]
fn new_member_waits_for_an_ipv4_or_ipv6_address_that_another_host_has() {
    let common: Ipv6Addr = "2001:db8::100".parse().unwrap();
    let prefix = Prefix { address: common.into(), length: 64 };
    for address in [IpAddr::V4(COMMON), common.into(), [192, 0, 2, 100].into()] {
        let mut lan = Lan::new(|it| {
            it.addresses.outside_v6 = Some(OutsideV6 { common, prefix, gateway: None })
        });
        lan.neighbours.push(address);
        assert_eq!(lan.run(3), [format!("address_in_use {address}")]);
        assert!(!lan.member.is_active_owner(lan.now));
        lan.neighbours.pop();
        assert_eq!(lan.run(1).len(), 1, "the other host may only be restarting");
        assert!(lan.run(2).is_empty() && lan.member.is_active_owner(lan.now));
    }
}

#[test]
fn answer_from_a_switchs_cache_is_a_conflict_only_once_the_host_confirms_it() {
    let common: Ipv6Addr = "2001:db8::100".parse().unwrap();
    let prefix = Prefix { address: common.into(), length: 64 };
    for address in [IpAddr::V4(COMMON), common.into()] {
        let mut lan = Lan::new(|it| {
            it.addresses.outside_v6 = Some(OutsideV6 { common, prefix, gateway: None });
            it.addresses.probes.paths = false;
        });
        lan.neighbours.push(address);
        lan.is_cached = true;

        assert_eq!(lan.run(1), [""; 0]);
        assert!(lan.member.is_active_owner(lan.now));

        let conflict = format!("floating_address_conflict {address}");
        assert!(!lan.run(12).contains(&conflict));

        lan.is_cached = false;
        assert!(lan.run(6).contains(&conflict));
    }
}

#[test]
fn another_hosts_claim_to_the_members_own_address_is_a_problem() {
    let mut lan = Lan::new(|_| ());
    lan.receive(Side::Inside, &arp::Repr::announcement(HOST, OWN).frame(MacAddr::BROADCAST));
    assert_eq!(lan.run(2), ["member_address_conflict 192.0.2.10"]);
}

#[test]
fn paths_are_tested_from_the_users_address_and_reach_no_other_host() {
    for (nat, source) in [(SourceNat::Off, [10, 9, 0, 1]), (SourceNat::Any, [192, 0, 2, 100])] {
        let mut lan = Lan::new(|it| it.ike.connections[0].source_nat = nat);
        let source = Ipv4Addr::from(source);
        assert_eq!(lan.run(3), [""; 0]);
        assert_eq!(
            lan.contacts,
            [[source, ROUTER], [source, DNS]].map(|it| it.map(IpAddr::V4)).into()
        );
        lan.filtering = vec![ROUTER.into()];
        assert_eq!(lan.run(10), [""; 0], "the DNS server's answer shows that the router forwards");
        lan.filtering = vec![ROUTER.into(), DNS.into()];
        assert_eq!(lan.run(10), vec![format!("path_failed {source}"); 2]);
        assert!(lan.member.is_active_owner(lan.now));
        lan.filtering.clear();
        assert_eq!(lan.run(2), [""; 0]);
    }
}

#[test]
fn full_tunnel_without_a_router_that_answers_arp_is_a_problem() {
    let mut lan = Lan::new(|_| ());
    lan.neighbours.clear();
    assert_eq!(lan.run(6), ["router_unresolved 192.0.2.1"]);
    let mut lan =
        Lan::new(|it| (it.addresses.inside_gateway, it.own.is_shared) = (None, [true; 2]));
    assert_eq!(lan.run(2), ["router_missing 203.0.113.53"]);
}

#[test]
fn of_two_gateways_that_start_together_exactly_one_takes_the_address() {
    let serves = |it: &Lan| it.member.is_active_owner(it.now);
    for head_start_ms in [0, 10, 90, 150, 290, 400] {
        for early in 0..2 {
            let mut both = [1, 2].map(|number| {
                Lan::new(|it| {
                    it.port_macs.outside.0[1] = number;
                    it.port_macs.inside.0[1] = number;
                })
            });
            both[early].run_ms(head_start_ms);
            both[early].questions.clear();
            for _ in 0..200 {
                for (own, other) in [(0, 1), (1, 0)] {
                    if serves(&both[other]) {
                        both[own].neighbours = vec![ROUTER.into(), COMMON.into()];
                    }
                    both[own].run_ms(10);
                    for bid in std::mem::take(&mut both[own].questions)
                        .iter()
                        .filter(|it| it.rank().is_some())
                    {
                        both[other].receive(Side::Outside, &bid.frame(MacAddr::BROADCAST));
                    }
                }
            }
            assert_ne!(serves(&both[0]), serves(&both[1]), "{early} is {head_start_ms} ms ahead");
            let blocked = both.iter_mut().find(|it| !serves(it)).unwrap();
            assert_eq!(blocked.run(1), [format!("address_in_use {COMMON}")]);
            assert!(
                blocked.questions.iter().all(|it| it.rank().is_none()),
                "a blocked member bids"
            );
        }
    }
}

/// Edits the pool of users whose IPv4 packets are translated.
fn edit_pool(traffic: &mut Traffic, edit: impl FnOnce(&mut AddressPool)) {
    let users = &mut traffic.ike.connections[0];
    let mut pool = AddressPool::clone(users.pool.as_ref().unwrap());
    edit(&mut pool);
    (users.remote_ts, users.source_nat) = (pool.selectors(), SourceNat::Any);
    users.pool = Some(pool.into());
}

#[test]
fn ipv6_paths_are_tested_from_the_pool_unless_the_gateway_rejects_ipv6() {
    let [user, server, host, inside] = ["fd09::1", "2001:db8::53", "2001:db8::80", "fd00::100"]
        .map(|it| it.parse::<Ipv6Addr>().unwrap());
    for forwards in [true, false] {
        let mut lan = Lan::new(|it| {
            edit_pool(it, |pool| {
                pool.ranges.push(AddressRange::V6(user, user));
                pool.dns.push(server.into());
            });
            let local = &mut it.ike.connections[0].local_ts;
            local.push(TrafficSelector {
                addresses: AddressRange::V6(Ipv6Addr::UNSPECIFIED, u128::MAX.into()),
                ..local[0]
            });
            it.addresses.v6 = forwards.then_some(AddressesV6 { inside, service: inside });
            (it.addresses.probes.hosts, it.own.v6) = (vec![host.into()], [None, Some(OWN_V6)]);
        });
        let paths = if forwards { 2 } else { 0 };
        assert_eq!(lan.run(3), [""; 0]);
        assert_eq!(
            lan.contacts.iter().filter(|it| it[0].is_ipv6()).count(),
            paths,
            "{:?}",
            lan.contacts
        );
        lan.filtering = vec![server.into(), host.into()];
        assert_eq!(lan.run(20), vec![format!("path_failed {user}"); paths]);
        lan.filtering.clear();
        assert_eq!(lan.run(2), [""; 0]);
    }
}

#[test]
fn dns_server_on_the_gateway_is_tested_from_the_untranslated_pool() {
    let mut lan = Lan::new(|it| {
        edit_pool(it, |pool| pool.dns = vec![OWN.into()]);
        it.own.is_shared = [true; 2];
    });
    lan.filtering = vec![OWN.into()];
    assert_eq!(lan.run(8), [""; 0]);
    assert!(lan.is_unverified());
    lan.filtering.clear();
    assert_eq!(lan.run(20), [""; 0]);
    assert!(!lan.is_unverified());
    lan.filtering = vec![OWN.into()];
    assert_eq!(lan.run(20), ["dns_servers_silent people"]);
    assert!(lan.contacts.contains(&[[10, 9, 0, 1].into(), OWN.into()]), "{:?}", lan.contacts);
}

/// Returns a gateway that translates its users to its own address, as after `holdfast init`.
fn default_gateway(dns: &[IpAddr], hosts: &[IpAddr]) -> Lan {
    Lan::new(|it| {
        edit_pool(it, |pool| pool.dns = dns.to_vec());
        it.addresses.nat.addresses = vec![OWN];
        it.addresses.nat.host_ports = 10_000..=29_999;
        it.addresses.probes.hosts = hosts.to_vec();
    })
}

#[test]
fn stateless_firewall_is_a_problem_until_it_passes_both_ends_of_the_nat_ports() {
    let floating = Lan::new(|it| edit_pool(it, |_| ()));
    for (mut lan, address, [first, last]) in [
        (default_gateway(&[DNS.into()], &[]), "192.0.2.10", [10_000, 29_999]),
        (default_gateway(&[], &[DNS.into()]), "192.0.2.10", [10_000, 29_999]),
        (floating, "192.0.2.100", [1_024, 65_535]),
    ] {
        for open_ports in [20_000..=last, first..=20_000] {
            lan.open_ports = open_ports;
            assert_eq!(lan.run(25), [format!("nat_ports_blocked {address}")]);
        }
        let problem = lan.member.status(lan.now).problems.remove(0);
        assert!(problem.what.contains(&format!("{first}-{last}")), "{problem:?}");

        lan.open_ports = first..=last;
        assert_eq!(lan.run(2), [""; 0]);
        assert_eq!(lan.run(25), [""; 0]);
    }
}

#[test]
fn new_nat_ports_are_not_blamed_for_the_test_of_the_old_ones() {
    // The change comes at each stage of the old ports' test, and last after its verdict.
    for seconds in 1..=12 {
        let mut lan = default_gateway(&[DNS.into()], &[]);
        lan.open_ports = 32_768..=u16::MAX;
        let before = lan.run(seconds);
        assert!(seconds < 12 || before == ["nat_ports_blocked 192.0.2.10"], "{before:?}");

        lan.set_host_ports(10_000..=29_999);
        assert_eq!(lan.run(0), before, "the ports are the same");

        lan.set_host_ports(61_000..=u16::MAX);
        assert_eq!(lan.run(0), [""; 0], "at a change at {seconds} s");
        for _ in 0..20 {
            assert_eq!(lan.run_ms(500), [""; 0], "after a change at {seconds} s");
        }
    }
}

#[test]
fn both_ends_of_new_nat_ports_are_tested_without_the_usual_pause() {
    for (first, last) in [(5_000, 29_999), (10_000, 35_000)] {
        let mut lan = default_gateway(&[DNS.into()], &[]);
        lan.open_ports = 10_000..=29_999;
        assert_eq!(lan.run(20), [""; 0]);

        lan.set_host_ports(first..=last);
        assert_eq!(lan.run(7), ["nat_ports_blocked 192.0.2.10"]);
        let problem = lan.member.status(lan.now).problems.remove(0);
        assert!(problem.what.contains(&format!("{first}-{last}")), "{problem:?}");
    }
}

#[test]
fn silence_stays_a_problem_when_the_nat_ports_change() {
    let mut lan = default_gateway(&[DNS.into()], &[]);
    assert_eq!(lan.run(20), [""; 0]);
    lan.silent = vec![DNS.into()];
    assert_eq!(lan.run(25), ["dns_servers_silent people"]);

    lan.set_host_ports(61_000..=u16::MAX);
    for _ in 0..10 {
        assert_eq!(lan.run_ms(500), ["dns_servers_silent people"]);
    }
}

#[test]
fn silence_of_all_hosts_that_used_to_answer_is_a_problem_until_one_answers() {
    let both = [DNS.into(), IpAddr::from([203, 0, 113, 54])];
    for (mut lan, problem) in [
        (default_gateway(&both, &[]), "dns_servers_silent people"),
        (default_gateway(&[], &both), "test_hosts_silent "),
    ] {
        lan.silent = both.to_vec();
        assert_eq!(lan.run(10), [""; 0], "they have never answered");
        lan.silent.clear();
        assert_eq!(lan.run(20), [""; 0]);
        lan.silent = vec![both[0], ROUTER.into()];
        assert_eq!(lan.run(20), [""; 0], "one still answers");
        assert!(lan.is_unverified());

        lan.silent.push(both[1]);
        assert_eq!(lan.run(20), [problem]);
        lan.silent.pop();
        assert_eq!(lan.run(3), [""; 0]);
    }
}

#[test]
fn silent_dns_server_is_only_a_notice_if_the_pool_has_another_that_cannot_be_tested() {
    let mut lan = default_gateway(&[DNS.into(), COMMON.into()], &[]);
    assert_eq!(lan.run(5), [""; 0]);
    lan.silent = vec![DNS.into()];
    assert_eq!(lan.run(20), [""; 0]);
    assert!(lan.is_unverified());
}
