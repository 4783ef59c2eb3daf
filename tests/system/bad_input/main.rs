//! An unauthenticated host on the testbed's outside network sends bad input: noise, malformed and
//! forged IKE and ESP, wrong credentials and replays. Some of it has the client's address or uses
//! the client's key.
//!
//! Every bad packet must be counted under a drop reason, none may reach a target, and the client's
//! traffic must continue over the same SAs. Needs root.
#![allow(clippy::expect_used, clippy::print_stdout, reason = "a test's helper fails its test")]

#[path = "../../support/common/mod.rs"]
mod common;
mod promotion;
#[path = "../../support/scapy/mod.rs"]
mod scapy;
mod takeover;

use common::{TIMEOUT, TestSetup, log_keys, logged_key};
use holdfast_packet::testing::Prng;
use holdfast_testbed::capture::{Capture, Direction, read_frames};
use holdfast_testbed::hostile::{
    ClientCapture, Kind, Message, OUTSIDE_HOST, PORT_IKE, PORT_NAT_TRAVERSAL, PROTOCOL_ESP,
    UnauthenticatedHost, ipv4, udp,
};
use holdfast_testbed::peer::{CLIENT_IDENTITY, Connection, GATEWAY_IDENTITY, StrongSwan};
use holdfast_testbed::probe::Prober;
use holdfast_testbed::time::Timestamp;
use holdfast_testbed::topology::{CLIENT_INNER, CLIENT_OUTER, COMMON, ECHO_PORT};
use holdfast_testbed::wait::{sleep_for, wait_until};
use scapy::Scapy;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::path::PathBuf;
use std::sync::mpsc::channel;
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fs, io};

/// The hostile host's own address, and the client's address that it spoofs.
const OWN: SocketAddrV4 = SocketAddrV4::new(OUTSIDE_HOST, 4500);
const CLIENT: SocketAddrV4 = SocketAddrV4::new(CLIENT_OUTER, 4500);
/// The inner source ports that mark the test packets that the gateway must deliver, and those that
/// it must drop.
const VALID_PORT: u16 = 20_077;
const FORBIDDEN_PORT: u16 = 20_078;
/// The number of packets that the test sends for each kind of bad input.
const PACKETS_PER_KIND: usize = 60;
/// The number of packets that the bad input test sends at once, which is too few to fill a queue or
/// reach a rate limit.
const BATCH_LEN: usize = 32;
/// The longest gap between replies that is attributed to a busy machine, in milliseconds.
const TOLERATED_GAP_MS: f64 = 300.0;
/// The minimum fraction of probe packets that must be answered while bad input arrives.
const ANSWERED_MIN: f64 = 0.95;
/// The time that the bad input test waits for one reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const IKE_HEADER_LEN: usize = 28;
const IKE_SA_INIT: u8 = 34;
const IKE_AUTH: u8 = 35;

#[test]
fn hostile_input_is_counted_by_drop_reason_and_does_not_disturb_the_tunnel() {
    let mut fixture = Fixture::begin();
    let associations = fixture.client_spis();
    let prober = fixture.probing();
    let from = Timestamp::now();

    fixture.noise();
    fixture.broken_ike();
    fixture.wrong_credentials();
    fixture.ike_sa_init_flood();
    fixture.broken_esp();
    fixture.forged_esp(&[1 << 20, 1 << 30]);
    fixture.old_replays();

    fixture.expect_undisturbed(prober, from);
    fixture.newest_replays();
    // The client is idle now. Its probes could reach these numbers before the forged packets do.
    fixture.forged_esp(&[2_000, 10_000]);
    assert_eq!(fixture.client_spis(), associations, "the same SAs as before");

    fixture.esp_with_client_key();
    assert_eq!(fixture.client_spis(), associations, "still the same SAs");
    let fallen = fixture.replays_after_a_takeover();
    fixture.torn_tail_of(fallen);
    assert_eq!(fixture.client_spis()[0], associations[0], "still the same IKE SA");
    fixture.expect_only_valid_deliveries();
}

/// A test fixture with a connected VPN client, and an unauthenticated host that can capture the
/// client's traffic.
struct Fixture {
    scapy: Scapy,
    random: Prng,
    owner: u8,
    deliveries: Vec<Capture>,
    client_capture: ClientCapture,
    hostile_host: UnauthenticatedHost,
    setup: TestSetup,
}

type Counts = BTreeMap<String, u64>;

impl Fixture {
    fn begin() -> Self {
        let scapy = Scapy::start();
        let mut setup =
            TestSetup::connected(&Connection::default(), "").expect("the tunnel comes up");
        let hostile_host =
            UnauthenticatedHost::join(&setup.testbed.topology).expect("an additional host");
        let client_capture = ClientCapture::start(&setup.testbed).expect("a capture");
        let deliveries = (1..=3).map(|target| deliveries(&setup, target)).collect();
        // Reconnect, so that the handshake is captured and the keys are in charon's log.
        log_keys(&setup.client);
        setup.client.terminate().expect("a DELETE is answered");
        setup.client.initiate().expect("the tunnel comes up again");
        let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        Self {
            scapy,
            random: Prng::new(0x5eed),
            owner,
            deliveries,
            client_capture,
            hostile_host,
            setup,
        }
    }

    /// Sends random datagrams to the gateway.
    fn noise(&mut self) {
        let noise: Vec<Vec<u8>> =
            (0..PACKETS_PER_KIND).map(|i| random_bytes(&mut self.random, 40 + i * 7)).collect();
        let ike = |datagram: &Vec<u8>| udp(OWN, PORT_IKE, datagram);
        let ike_names = ["ike_version", "ike_malformed"];
        self.send_and_expect_drops("noise on port 500", noise.iter().map(ike), &ike_names);
        let marked = |datagram: &Vec<u8>| udp(OWN, PORT_NAT_TRAVERSAL, &after_marker(datagram));
        self.send_and_expect_drops(
            "noise as IKE on port 4500",
            noise.iter().map(marked),
            &ike_names,
        );
        let esp = |datagram: &Vec<u8>| udp(OWN, PORT_NAT_TRAVERSAL, datagram);
        self.send_and_expect_drops(
            "noise as ESP on port 4500",
            noise.iter().map(esp),
            &["unknown_spi"],
        );
        let bare = |datagram: &Vec<u8>| ipv4(OUTSIDE_HOST, PROTOCOL_ESP, datagram);
        self.send_and_expect_drops("noise as bare ESP", noise.iter().map(bare), &["unknown_spi"]);

        let other_port = noise.iter().map(|datagram| udp(OWN, 53, datagram));
        self.send_and_expect_drops("another port", other_port, &["udp_port"]);
        let other_protocol = noise.iter().map(|datagram| ipv4(OUTSIDE_HOST, 47, datagram));
        self.send_and_expect_drops("another protocol", other_protocol, &["protocol_unsupported"]);
        let wrong_sum = noise.iter().map(|datagram| {
            let mut packet = udp(OWN, PORT_IKE, datagram);
            packet[26..28].copy_from_slice(&[0xba, 0xad]);
            packet
        });
        self.send_and_expect_drops("a wrong UDP checksum", wrong_sum, &["bad_checksum"]);
        let keepalive = || udp(CLIENT, PORT_NAT_TRAVERSAL, &[0xff]);
        self.send_and_expect_drops(
            "keepalives",
            (0..PACKETS_PER_KIND).map(|_| keepalive()),
            &["keep_alive"],
        );
    }

    /// Sends truncated and modified copies of the client's IKE messages from the client's address.
    fn broken_ike(&mut self) {
        let messages = self.client_capture(Kind::Ike);
        let auth = messages.iter().find(|message| message.content.get(18) == Some(&IKE_AUTH));
        let auth = auth.expect("the client sent IKE_AUTH").content.clone();

        let stumps = (0..IKE_HEADER_LEN).map(|length| ike_from_client(&auth[..length]));
        self.send_and_expect_drops("less than an IKE header", stumps, &["ike_truncated"]);
        let contents: Vec<Vec<u8>> = messages.into_iter().map(|message| message.content).collect();
        let cut = contents.iter().flat_map(|message| {
            (IKE_HEADER_LEN..message.len()).step_by(5).map(|length| &message[..length])
        });
        self.send_and_expect_drops(
            "truncated IKE",
            cut.clone().map(ike_from_client),
            &["ike_malformed"],
        );
        let consistent = cut.map(|truncated| {
            let mut truncated = truncated.to_vec();
            let length = u32::try_from(truncated.len()).expect("a short message");
            truncated[24..28].copy_from_slice(&length.to_be_bytes());
            ike_from_client(&truncated)
        });
        self.send_and_expect_drops("IKE of a length too small", consistent, &["ike_malformed"]);

        // The integrity check covers everything after the IKE header and the payload header.
        let inside = (IKE_HEADER_LEN + 4..auth.len()).map(|at| flipped(&auth, at * 8 + at % 8));
        let inside = inside.map(|message| ike_from_client(&message));
        self.send_and_expect_drops("IKE with a bit flipped", inside, &["ike_not_authentic"]);
        let names: Vec<String> =
            self.counts().into_keys().filter(|name| name.starts_with("ike_")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let header = (0..IKE_HEADER_LEN * 8).map(|bit| ike_from_client(&flipped(&auth, bit)));
        self.send_and_expect_drops("IKE with a bit of the header flipped", header, &names);
    }

    /// Connects a second client with a wrong key, and then with an unknown identity.
    fn wrong_credentials(&mut self) {
        let dir = self.setup.testbed.dir("stranger");
        let configuration = unknown_client_configuration();
        let mut swan = StrongSwan::start(&self.hostile_host.namespace, &dir, &configuration)
            .expect("a second strongSwan");
        for (child, reason) in
            [("wrong-key", "ike_authentication_failed"), ("unknown", "ike_unknown_identity")]
        {
            let before = self.counts();
            let up = swan.swanctl(&["--initiate", "--child", child, "--timeout", "10"]);
            assert!(up.is_err(), "{child} must not connect");
            self.expect_rise(child, &before, 1, &[reason]);
        }
        swan.stop();
    }

    /// Floods the owner (active node) with `IKE_SA_INIT` requests, and checks that it demands
    /// cookies.
    fn ike_sa_init_flood(&mut self) {
        let messages = self.client_capture(Kind::Ike);
        let init = messages.iter().find(|message| message.content.get(18) == Some(&IKE_SA_INIT));
        let init = init.expect("the client sent IKE_SA_INIT").content.clone();
        let beginnings = (0..100u8).map(|number| {
            let mut message = init.clone();
            message[..8].copy_from_slice(&[0xaa, 1, 2, 3, 4, 5, 6, number]);
            udp(SocketAddrV4::new(OUTSIDE_HOST, 1000 + u16::from(number)), PORT_IKE, &message)
        });
        let before = self.counts();
        self.hostile_host.send(beginnings.collect()).expect("packets are sent");
        self.expect_rise("a flood of IKE_SA_INIT", &before, 50, &["ike_cookie_demanded"]);
    }

    /// Sends truncated copies of the client's ESP packets, and ESP with unknown SPIs.
    fn broken_esp(&mut self) {
        let newest = self.newest_esp();
        let stumps = || (2..32).map(|length| &newest.content[..length]);
        let bare = stumps().map(|truncated| ipv4(CLIENT_OUTER, PROTOCOL_ESP, truncated));
        self.send_and_expect_drops("truncated bare ESP", bare, &["esp_malformed"]);
        let in_udp = stumps().map(|truncated| udp(CLIENT, PORT_NAT_TRAVERSAL, truncated));
        self.send_and_expect_drops("truncated ESP in UDP", in_udp, &["esp_malformed"]);

        let (spi, _) = newest.spi_and_sequence().expect("ESP");
        for (what, wrong) in [("a wrong SPI", spi ^ 0x0101_0100), ("a reserved SPI", 77)] {
            let other = with_head(&newest.content, wrong, 1);
            let bare = (0..PACKETS_PER_KIND).map(|_| ipv4(CLIENT_OUTER, PROTOCOL_ESP, &other));
            self.send_and_expect_drops(&format!("{what}, bare"), bare, &["unknown_spi"]);
            let in_udp = (0..PACKETS_PER_KIND).map(|_| udp(CLIENT, PORT_NAT_TRAVERSAL, &other));
            self.send_and_expect_drops(&format!("{what}, in UDP"), in_udp, &["unknown_spi"]);
        }
    }

    /// Sends ESP with the right SPI and unused sequence numbers, but without the key. If such a
    /// packet moved the replay window, the client's own packets would be too old from then on.
    fn forged_esp(&mut self, distances: &[u32]) {
        let newest = self.newest_esp();
        let (spi, sequence) = newest.spi_and_sequence().expect("ESP");
        let numbers = distances.iter().map(|distance| sequence + distance).chain([u32::MAX]);
        let forged: Vec<Vec<u8>> = numbers
            .flat_map(|number| (0..20).map(move |step| number.wrapping_sub(step)))
            .map(|number| with_head(&random_bytes(&mut self.random, 120), spi, number))
            .collect();
        let bare = forged.iter().map(|esp| ipv4(CLIENT_OUTER, PROTOCOL_ESP, esp));
        self.send_and_expect_drops("forged bare ESP", bare, &["icv_mismatch"]);
        let in_udp = forged.iter().map(|esp| udp(OWN, PORT_NAT_TRAVERSAL, esp));
        self.send_and_expect_drops("forged ESP in UDP", in_udp, &["icv_mismatch"]);
    }

    /// Replays the client's IKE messages and its oldest ESP packets unchanged.
    fn old_replays(&mut self) {
        let ike = self.client_capture(Kind::Ike).into_iter().map(|message| message.packet);
        self.hostile_host.send(ike.collect()).expect("packets are sent");
        let all = self.client_capture(Kind::Esp).into_iter();
        let oldest = all.take(500).map(|message| message.packet);
        self.send_and_expect_drops("the oldest ESP again", oldest, &["replayed", "too_old"]);
    }

    /// Replays the client's newest ESP packets. The client is idle meanwhile, because on a slow
    /// machine its own packets would move the window past the replayed ones.
    fn newest_replays(&mut self) {
        self.wait_for_idle_client();
        let all = self.client_capture(Kind::Esp).into_iter().rev();
        let newest = all.take(500).map(|message| message.packet);
        self.send_and_expect_drops("the newest ESP again", newest, &["replayed"]);
    }

    /// Sends ESP that scapy encrypts with the client's key. Valid packets must be accepted, while
    /// replays and packets outside the SA's selectors must be dropped.
    fn esp_with_client_key(&mut self) {
        let (spi, last) = self.wait_for_idle_client();
        let key = logged_key(&self.setup.client);
        let mut seal = |number: u32, inner: Vec<u8>| -> Vec<u8> {
            let request = json!({
                "op": "seal", "algorithm": "AES-GCM", "key_salt": hex::encode(&key), "spi": spi,
                "sequence": last + number, "esn": false, "inner": hex::encode(&inner),
            });
            let answer = self.scapy.ask(&request);
            hex::decode(answer["esp"].as_str().expect("scapy seals")).expect("hex")
        };
        let rightful: Vec<Vec<u8>> =
            (1..=20).map(|n| seal(n, inner(CLIENT_INNER, COMMON, VALID_PORT, n))).collect();
        let elsewhere = Ipv4Addr::new(192, 0, 2, 11);
        let foreign_address = Ipv4Addr::new(10, 77, 0, 11);
        let to = (21..=30).map(|n| seal(n, inner(CLIENT_INNER, elsewhere, FORBIDDEN_PORT, n)));
        let mut forbidden: Vec<Vec<u8>> = to.collect();
        let by = (31..=40).map(|n| seal(n, inner(foreign_address, COMMON, FORBIDDEN_PORT, n)));
        forbidden.extend(by);
        let changed = flipped(&seal(41, inner(CLIENT_INNER, COMMON, FORBIDDEN_PORT, 41)), 300);

        let before = self.counts();
        let first_half = rightful[..10].iter().map(|esp| ipv4(CLIENT_OUTER, PROTOCOL_ESP, esp));
        let other_half = rightful[10..].iter().map(|esp| udp(CLIENT, PORT_NAT_TRAVERSAL, esp));
        let answers = self.answers_at_the_client();
        self.hostile_host.send(first_half.chain(other_half).collect()).expect("packets are sent");
        let answers = answers.join().expect("the listener ends").expect("in the namespace");
        assert_eq!(answers, (1..=20).collect(), "the client hears the answers to its double");
        let in_udp = |esp: &Vec<u8>| udp(CLIENT, PORT_NAT_TRAVERSAL, esp);
        self.send_and_expect_drops("the same again", rightful.iter().map(in_udp), &["replayed"]);
        let mut accepted = rise(&before, &self.counts());
        // Hosts send ARP requests at any time, unrelated to this test.
        accepted.remove("arp_ignored");
        assert_eq!(accepted, Counts::from([("replayed".to_owned(), 20)]), "nothing else refused");
        let outside = forbidden.iter().map(in_udp);
        self.send_and_expect_drops("outside the selectors", outside, &["selector_mismatch"]);
        self.send_and_expect_drops("changed", [in_udp(&changed)].into_iter(), &["icv_mismatch"]);

        // The client loses the few packets whose sequence numbers scapy used, and then continues.
        drop(self.probing());
        self.setup.expect_traffic();
    }

    /// Starts a thread in the VPN client's namespace that collects the numbers in UDP echo replies,
    /// until it has twenty different numbers or a reply times out.
    fn answers_at_the_client(&self) -> JoinHandle<io::Result<BTreeSet<u32>>> {
        let (ready, listening) = channel();
        let listener = self.setup.testbed.topology.client.spawn("listener", move || {
            let socket = UdpSocket::bind((CLIENT_INNER, VALID_PORT)).expect("a free port");
            socket.set_read_timeout(Some(REPLY_TIMEOUT)).expect("a time limit");
            ready.send(()).expect("the test waits");
            let mut numbers = BTreeSet::new();
            let mut answer = [0; 4];
            while numbers.len() < 20 && socket.recv(&mut answer).is_ok() {
                numbers.insert(u32::from_be_bytes(answer));
            }
            numbers
        });
        listening.recv().expect("the listener starts");
        listener.expect("a thread")
    }

    /// Leaves an incomplete write at the end of a cluster member's log, as a power failure would,
    /// and checks that the member recovers. Cutting off synced bytes instead could hit a checkpoint,
    /// without which the member rightly refuses to start.
    fn torn_tail_of(&mut self, member: u8) {
        let dir = self.setup.testbed.dir(&format!("m{member}")).join("data");
        let segments = fs::read_dir(&dir).expect("a data directory").map(|entry| {
            let path = entry.expect("an entry").path();
            let is_log = path.extension().is_some_and(|extension| extension == "hfl");
            is_log.then_some(path)
        });
        let newest: PathBuf = segments.flatten().max().expect("a segment of the log");
        let mut file = fs::File::options().append(true).open(&newest).expect("the segment");
        file.write_all(&random_bytes(&mut self.random, 40)).expect("the segment is writable");
        drop(file);
        self.setup.cluster.start(&self.setup.testbed, member).expect("the member starts");
        let back = self.setup.cluster.wait_until_ready(TIMEOUT);
        if back.is_err() {
            self.setup.print_logs();
        }
        back.expect("the member rejoins the cluster");
        let log = fs::read_to_string(self.setup.cluster.log(member)).expect("its log");
        assert!(log.contains("discarded an incomplete last write to the replicated log"), "{log}");
        self.setup.expect_traffic();
    }

    /// Asserts that the targets (backend servers) received no probe twice, all of scapy's valid
    /// packets, and none of the forbidden packets.
    fn expect_only_valid_deliveries(mut self) {
        self.client_capture.stop();
        let mut delivered: BTreeMap<(u16, u32), u32> = BTreeMap::new();
        for capture in self.deliveries {
            let file = capture.finish().expect("a complete capture");
            assert_eq!(file.dropped_frames, 0, "the capture holds everything");
            read_frames(&file.path, |_, frame| {
                let port = frame.get(34..).and_then(|udp| udp.first_chunk());
                let number = frame.get(42..).and_then(|payload| payload.first_chunk());
                let (Some(port), Some(number)) = (port, number) else { return };
                let probe = (u16::from_be_bytes(*port), u32::from_be_bytes(*number));
                *delivered.entry(probe).or_default() += 1;
            })
            .expect("a capture");
        }
        let twice: Vec<_> = delivered.iter().filter(|(_, count)| **count > 1).collect();
        assert!(twice.is_empty(), "delivered more than once: {twice:?}");
        let of_port = |wanted: u16| delivered.keys().filter(|(port, _)| *port == wanted).count();
        assert_eq!(of_port(FORBIDDEN_PORT), 0);
        assert_eq!(of_port(VALID_PORT), 20);
        println!("{} packets delivered, each once", delivered.len());
    }

    /// Sends `packets` from the test's unauthenticated host, and waits until the sum of the active
    /// node's drop counters for `reasons` has risen by the number of packets.
    fn send_and_expect_drops(
        &self,
        what: &str,
        packets: impl Iterator<Item = Vec<u8>>,
        reasons: &[&str],
    ) -> Counts {
        let packets: Vec<Vec<u8>> = packets.collect();
        let before = self.counts();
        let mut sent = 0;
        for some in packets.chunks(BATCH_LEN) {
            self.hostile_host.send(some.to_vec()).expect("packets are sent");
            sent += some.len();
            self.expect_rise(what, &before, sent, reasons);
        }
        rise(&before, &self.counts())
    }

    fn expect_rise(&self, what: &str, before: &Counts, sent: usize, reasons: &[&str]) -> Counts {
        let mut rose = Counts::new();
        let counted = wait_until(what, TIMEOUT, || {
            rose = rise(before, &self.counts());
            let sum: u64 = reasons.iter().filter_map(|reason| rose.get(*reason)).sum();
            Ok((sum >= sent as u64).then_some(()))
        });
        println!("{what}: {sent} sent, counted {rose:?}");
        if counted.is_err() {
            self.setup.print_logs();
        }
        counted.expect("everything sent is counted under its name");
        rose
    }

    /// Returns the owner's drop counters from `drop-reasons --all`.
    fn counts(&self) -> Counts {
        let answer = self.setup.cluster.run_cli(self.owner, &["drop-reasons", "--all"]);
        let answer = answer.expect("drop reasons");
        let reasons = answer["reasons"].as_array().expect("a list");
        let counts: Counts = reasons
            .iter()
            .map(|reason| {
                let name = reason["name"].as_str().expect("a name");
                (name.to_owned(), reason["packets"].as_u64().expect("a count"))
            })
            .collect();
        assert_eq!(counts.len(), reasons.len(), "each name stands for one reason");
        counts
    }

    fn client_capture(&self, kind: Kind) -> Vec<Message> {
        self.client_capture.messages(kind).expect("a readable capture")
    }

    fn newest_esp(&self) -> Message {
        self.client_capture(Kind::Esp).pop().expect("the client sends ESP")
    }

    /// Waits until the client stops sending, and returns the SPI and last sequence number of its
    /// SA.
    fn wait_for_idle_client(&self) -> (u32, u32) {
        let look = || self.newest_esp().spi_and_sequence().expect("ESP");
        let mut last = look();
        wait_until("the client's silence", TIMEOUT, || {
            sleep_for(Duration::from_millis(100))?;
            let quiet = look() == last;
            last = look();
            Ok(quiet.then_some(last))
        })
        .expect("the client stops sending")
    }

    /// Starts sending periodic probe packets through the tunnel, and waits for the first replies.
    fn probing(&self) -> Prober {
        let prober = self.setup.testbed.start_prober().expect("a prober");
        self.wait_for_answers(&prober);
        prober
    }

    fn wait_for_answers(&self, prober: &Prober) {
        let wanted = prober.answered() + 200;
        let answered = wait_until("answers to the probes", TIMEOUT, || {
            Ok((prober.answered() >= wanted).then_some(()))
        });
        if answered.is_err() {
            self.setup.print_logs();
        }
        answered.expect("the tunnel works");
    }

    fn expect_undisturbed(&self, prober: Prober, from: Timestamp) {
        let to = Timestamp::now();
        self.wait_for_answers(&prober);
        let seen = prober.finish().expect("a log").outage(from, to);
        println!("under attack: {seen:?}");
        let answered = 1.0 - seen.probes_lost as f64 / seen.probes_sent as f64;
        let gap_ms = seen.outage_ms - seen.longest_send_gap_ms;
        assert!(answered >= ANSWERED_MIN && gap_ms <= TOLERATED_GAP_MS, "{seen:?}");
    }

    /// Returns the client's IKE and ESP SPIs.
    fn client_spis(&self) -> Vec<String> {
        let list = self.setup.client.list().expect("swanctl lists");
        let spis = list.lines().filter_map(|line| {
            let line = line.trim();
            match line.split_once("IKEv2, ") {
                Some((_, spis)) => Some(spis),
                None => line.strip_prefix("in ").or(line.strip_prefix("out ")),
            }
        });
        let words = spis.filter_map(|line| line.split([',', ' ']).find(|word| !word.is_empty()));
        let spis: Vec<String> = words.map(str::to_owned).collect();
        assert!(spis.len() >= 3, "one IKE SA and one pair of Child SAs: {list}");
        spis
    }
}

/// Starts a capture of the real and forged probes that reach a target (backend server).
fn deliveries(setup: &TestSetup, target: u8) -> Capture {
    let file = setup.testbed.memory_path(&format!("delivered-{target}.pcap"));
    let filter = format!("udp and dst port {ECHO_PORT}");
    let wires = &setup.testbed.topology.bridges;
    Capture::start(wires, &format!("t{target}-in"), Direction::Both, &filter, &file)
        .expect("a capture")
}

/// Returns the counters that rose between the readings `before` and `after`, with their increases.
fn rise(before: &Counts, after: &Counts) -> Counts {
    let difference = |(name, now): (&String, &u64)| {
        let rise = now - before.get(name).unwrap_or(&0);
        (rise > 0).then(|| (name.clone(), rise))
    };
    after.iter().filter_map(difference).collect()
}

fn unknown_client_configuration() -> String {
    let connection = |name: &str, identity: &str| {
        format!(
            "{name} {{
  version = 2
  remote_addrs = {COMMON}
  local {{
    auth = psk
    id = {identity}
  }}
  remote {{
    auth = psk
    id = {GATEWAY_IDENTITY}
  }}
  children {{
    {name} {{
      local_ts = {CLIENT_INNER}/32
      remote_ts = {COMMON}/32
    }}
  }}
}}
"
        )
    };
    let connections = connection("wrong-key", CLIENT_IDENTITY)
        + &connection("unknown", "nobody@holdfast.example");
    format!(
        "connections {{\n{connections}}}\nsecrets {{\n  ike {{\n    secret = \"a guess\"\n  }}\n}}\n"
    )
}

/// Builds an IKE packet from the client's address to the NAT traversal port.
fn ike_from_client(message: &[u8]) -> Vec<u8> {
    udp(CLIENT, PORT_NAT_TRAVERSAL, &after_marker(message))
}

/// Prepends the non-ESP marker (RFC 3948, 2.2).
fn after_marker(message: &[u8]) -> Vec<u8> {
    [&[0; 4], message].concat()
}

/// Builds an inner UDP packet to the echo port, with `number` as its payload.
fn inner(from: Ipv4Addr, to: Ipv4Addr, port: u16, number: u32) -> Vec<u8> {
    let mut packet = udp(SocketAddrV4::new(from, port), ECHO_PORT, &number.to_be_bytes());
    packet[16..20].copy_from_slice(&to.octets());
    let sum = holdfast_packet::checksum::checksum(&packet[..20]);
    packet[10..12].copy_from_slice(&sum.to_be_bytes());
    packet
}

/// Returns a copy of an ESP packet with another SPI and sequence number.
fn with_head(esp: &[u8], spi: u32, sequence: u32) -> Vec<u8> {
    [&spi.to_be_bytes(), &sequence.to_be_bytes(), &esp[8..]].concat()
}

fn flipped(bytes: &[u8], bit: usize) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    bytes[bit / 8] ^= 1 << (bit % 8);
    bytes
}

/// Returns random bytes that do not start with a non-ESP marker and are not a NAT keepalive.
fn random_bytes(random: &mut Prng, length: usize) -> Vec<u8> {
    let mut bytes: Vec<u8> = (0..length).map(|_| random.next_u64().to_le_bytes()[0]).collect();
    bytes[0] |= 1;
    bytes
}
