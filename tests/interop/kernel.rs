//! Tests against Linux's ESP in tunnel and transport mode. The peer is strongSwan on its own Linux
//! kernel. Needs root.
#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a test's helper fails its test and prints what it found"
)]

#[path = "../support/common/mod.rs"]
mod common;

use common::{TIMEOUT, TestPlan, TestSetup, serve_ipv6};
use holdfast_testbed::guest::{Guest, Location};
use holdfast_testbed::peer::{Connection, PRE_SHARED_KEY};
use holdfast_testbed::topology::{COMMON, COMMON_V6, INSIDE, SERVICE_V6};
use holdfast_testbed::wait::sleep_for;
use holdfast_testbed::wire::OutsideAnalysis;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::time::Duration;
use std::{fs, iter};

/// The IPv4 address of the peer host, which connects directly to the common address (the cluster
/// VIP).
const HOST: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 77);
/// The address to which the peer host moves.
const MOVED: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 78);
/// The IPv6 address of the peer host.
const HOST_V6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, 0x77);
/// The peer host's IPv6 address inside a tunnel.
const INNER_V6: Ipv6Addr = Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x77);
const IDENTITY: &str = "host@holdfast.example";

/// Returns the test setup options for a cluster that accepts the Linux peer host with the traffic
/// selectors `host_ts`.
fn options_for(host_ts: &str, large_file_bytes: u64, limit_bytes_per_s: u64) -> TestPlan {
    let settings = format!(
        "\n[[connection]]\nname = \"host\"\nremote_id = \"{IDENTITY}\"\npsk = \"{PRE_SHARED_KEY}\"\n\
         remote_ts = [{host_ts}]\nmode = \"transport\"\n"
    );
    TestPlan { large_file_bytes, limit_bytes_per_s, settings, ..TestPlan::default() }
}

/// Boots the Linux peer host and gives the backend servers a return route to it.
fn boot(setup: &TestSetup, place: Location, connection: &Connection) -> Guest {
    for target in &setup.testbed.topology.targets {
        target.ip_batch(&format!("route add {HOST}/32 via {INSIDE}\n")).expect("a return route");
    }
    Guest::start(&setup.testbed, "host", place, connection).expect("the host boots")
}

fn initiate(setup: &TestSetup, host: &Guest) {
    let up = host.control("--initiate --child home --timeout 20");
    up.inspect_err(|_| print_logs(setup, host)).expect("the SA comes up");
}

/// Builds a cluster that allows transport mode, and connects the host in that mode.
fn connected(place: Location) -> (TestSetup, Guest) {
    let bytes = 8 << 20;
    let plan = options_for(&format!("\"{HOST}/32\""), bytes, bytes / 12);
    let setup = plan.build().expect("the testbed starts");
    let connection = Connection {
        child_settings: "mode = transport".to_owned(),
        identity: IDENTITY.to_owned(),
        inner: place.own_address(),
        ..Connection::default()
    };
    let host = boot(&setup, place, &connection);
    initiate(&setup, &host);
    (setup, host)
}

fn print_logs(setup: &TestSetup, host: &Guest) {
    println!("host:\n{}", host.log_tail(40));
    setup.print_logs();
}

/// Returns a shell script that downloads the large file from a service address and prints its
/// SHA-256. The request also spans several packets.
fn download(from: IpAddr) -> String {
    format!(
        "exec 3<>/dev/tcp/{from}/80\nprintf 'GET /large HTTP/1.0\\r\\nFiller: %05000d\\r\\n\\r\\n' 0 >&3\n\
         while IFS= read -r line <&3 && [ \"$line\" != $'\\r' ]; do :; done\nsha256sum <&3\n"
    )
}

/// Returns the SPIs of the host's SAs, and asserts that all are in transport mode.
fn transport_spis(host: &Guest) -> Vec<String> {
    let states = host.run("ip xfrm state\n").expect("the kernel lists");
    assert_eq!(states.matches("mode transport").count(), states.matches("proto esp").count());
    let words: Vec<&str> = states.split_whitespace().collect();
    words.windows(2).filter(|pair| pair[0] == "spi").map(|pair| pair[1].to_owned()).collect()
}

#[test]
fn download_in_transport_mode_survives_a_crash_of_the_active_node() {
    for place in [Location::Outside(HOST), Location::BehindNat(HOST)] {
        let (mut setup, host) = connected(place);
        let captures = setup.testbed.start_member_captures().expect("captures start");
        let spis = transport_spis(&host);
        let job = host.begin(&download(COMMON.into())).expect("the download starts");
        sleep_for(Duration::from_secs(4)).expect("the wait is not interrupted");
        let before = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
        setup.cluster.kill(before).expect("the owner runs");
        setup.cluster.reap(before).expect("the killed member is reaped");
        let loaded = host.finish(job, TIMEOUT).inspect_err(|_| print_logs(&setup, &host));
        let loaded = loaded.expect("the download ends");
        assert!(loaded.contains(&setup.testbed.content.sha256), "{loaded}");

        let sas = host.control("--list-sas").expect("swanctl lists");
        assert!(sas.contains("home: #1, ESTABLISHED"), "the first IKE SA still stands: {sas}");
        assert!(sas.contains("INSTALLED, TRANSPORT"), "{sas}");
        assert_eq!(transport_spis(&host), spis, "the crash needs no rekey");
        let owner = setup.cluster.wait_for_owner(TIMEOUT).expect("a member is the owner");
        let list = setup.cluster.run_cli(owner, &["sa", "list"]).expect("the owner lists");
        assert_eq!(list.pointer("/child_sas/0/mode"), Some(&"transport".into()), "{list}");

        let wires = captures.finish().expect("captures end");
        let outside = OutsideAnalysis::read(&wires.outside).expect("captures are readable");
        assert_eq!((outside.clear_packets, outside.target_packets), (0, 0));
        let repeats = &outside.repeats;
        assert_eq!((repeats.duplicate_numbers, repeats.duplicate_ivs), (0, 0));
    }
}

#[test]
fn transport_mode_sas_carry_traffic_after_child_and_ike_rekeys() {
    let (setup, host) = connected(Location::Outside(HOST));
    for renewed in ["--rekey --child home", "--rekey --ike home", "--rekey --child home"] {
        let before = transport_spis(&host);
        host.control(renewed).expect("a rekey starts");
        if renewed.contains("child") {
            setup.wait_for("other SPIs", |_| {
                transport_spis(&host).iter().all(|spi| !before.contains(spi))
            });
        }
        assert_answered(&setup, &host);
    }
}

#[test]
fn forced_udp_with_strongswan_lasts_through_a_move_a_failover_and_rekeys() {
    let mut plan = options_for(&format!("\"{HOST}/32\""), 300_000, 10 << 20);
    plan.settings += "force_udp = true\n";
    let mut setup = plan.build().expect("the testbed starts");
    let connection = Connection {
        connection_settings: "encap = no".to_owned(),
        identity: IDENTITY.to_owned(),
        inner: HOST,
        ..Connection::default()
    };
    let host = boot(&setup, Location::Outside(HOST), &connection);
    let states = || host.run("ip xfrm state\n").expect("the kernel lists");
    let assert_udp = |setup: &TestSetup| {
        assert_answered(setup, &host);
        let states = states();
        assert_eq!(states.matches("espinudp").count(), states.matches("proto esp").count());
    };
    initiate(&setup, &host);
    assert_udp(&setup);

    // The previous outer address stays on the loopback interface, because it is also the inner one.
    host.run(&format!(
        "ip address add {HOST}/32 dev lo\nip address del {HOST}/24 dev outside\n\
         ip address add {MOVED}/24 dev outside\n"
    ))
    .expect("the address changes");
    setup.wait_for("the MOBIKE move", |_| states().contains(&format!("src {MOVED} ")));
    assert_udp(&setup);

    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    setup.cluster.kill(owner).expect("the owner runs");
    setup.cluster.reap(owner).expect("the killed member is reaped");
    setup.wait_for_new_owner(owner);
    assert_udp(&setup);

    let sas = || host.control("--list-sas").expect("swanctl lists");
    for (renewed, expected) in
        [("ike", "home: #2, ESTABLISHED"), ("child", "#2, reqid 1, INSTALLED")]
    {
        host.control(&format!("--rekey --{renewed} home")).expect("a rekey starts");
        setup.wait_for("the new SA", |_| sas().contains(expected));
    }
    assert_udp(&setup);
}

#[test]
fn guest_cannot_change_files_of_the_machine_that_runs_the_tests() {
    let setup = TestPlan::default().build().expect("the testbed starts");
    let guest =
        Guest::boot(&setup.testbed, "host", Location::Outside(HOST), None).expect("the host boots");
    let outside = tempfile::tempdir().expect("a directory");
    let at = outside.path().display();
    guest.run(&format!("mount -t hostfs -o {at} none {at}\n")).expect("a writable mount");
    let refusal = guest.run(&format!("touch {at}/file\n")).expect_err("the write is refused");
    assert!(refusal.to_string().contains("Read-only file system"), "{refusal}");
}

/// Asserts that an HTTP request through the SA gets a response.
fn assert_answered(setup: &TestSetup, host: &Guest) {
    let who = format!(
        "exec 3<>/dev/tcp/{COMMON}/80\nprintf 'GET /who HTTP/1.0\\r\\n\\r\\n' >&3\ncat <&3\n"
    );
    let answer = host.run(&who).inspect_err(|_| print_logs(setup, host)).expect("an answer");
    assert!(answer.contains("200 OK"), "{answer}");
}

/// An algorithm's name in strongSwan and Holdfast proposals, and its name in Linux.
#[derive(Debug, Clone, Copy)]
struct Algorithm {
    proposal: &'static str,
    in_kernel: &'static str,
}

/// The ESP algorithm with which every mode and IP version is tested against the Linux kernel.
const DEFAULT_ALGORITHM: Algorithm =
    Algorithm { proposal: "aes256gcm16", in_kernel: "rfc4106(gcm(aes))" };
/// One ESP algorithm of each cipher family other than the default. Each is tested with one
/// connection.
const OTHER_ALGORITHMS: [Algorithm; 4] = [
    Algorithm { proposal: "aes256-sha256", in_kernel: "enc cbc(aes)" },
    Algorithm { proposal: "aes256ctr-sha256", in_kernel: "enc rfc3686(ctr(aes))" },
    Algorithm { proposal: "aes256gmac", in_kernel: "rfc4543(gcm(aes))" },
    Algorithm { proposal: "chacha20poly1305", in_kernel: "rfc7539esp(chacha20,poly1305)" },
];

/// The parameters of one SA that is tested between a Linux peer and the cluster.
#[derive(Debug, Clone, Copy)]
struct Case {
    algorithm: Algorithm,
    /// Whether the ESP packets of this test case have an outer IPv6 header.
    over_v6: bool,
    /// Whether the inner packets are IPv6. In transport mode, this equals `over_v6`.
    inner_v6: bool,
    transport: bool,
    /// Whether extended (64-bit) sequence numbers are used.
    esn: bool,
    /// Whether ESP is encapsulated in UDP, as behind a NAT.
    in_udp: bool,
}

impl Case {
    /// Returns the SA parameters to test: every combination under `scripts/test long`, and
    /// otherwise a subset that has each value of each parameter with each outer IP version.
    fn chosen() -> Vec<Self> {
        let is_long = std::env::var_os("HOLDFAST_LONG").is_some();
        let mut cases = Vec::new();
        for over_v6 in [false, true] {
            let shapes = [(false, false), (true, false), (over_v6, true)];
            for (shape, (inner_v6, transport)) in shapes.into_iter().enumerate() {
                let numbers = [(false, false), (true, false), (true, true)];
                for (number, (esn, in_udp)) in numbers.into_iter().enumerate() {
                    let algorithm = DEFAULT_ALGORITHM;
                    if is_long || (shape + usize::from(over_v6)) % 3 == number {
                        cases.push(Self { algorithm, over_v6, inner_v6, transport, esn, in_udp });
                    }
                }
            }
        }
        // Each algorithm family authenticates the high half of the sequence number differently.
        let plain = Self { esn: true, ..cases[0] };
        cases.extend(OTHER_ALGORITHMS.map(|algorithm| Self { algorithm, ..plain }));
        cases
    }

    const fn service(self) -> IpAddr {
        if self.inner_v6 { IpAddr::V6(COMMON_V6) } else { IpAddr::V4(COMMON) }
    }

    fn connection(self) -> Connection {
        let Self { algorithm, over_v6, inner_v6, transport, esn, in_udp } = self;
        let outer = if over_v6 { IpAddr::V6(COMMON_V6) } else { IpAddr::V4(COMMON) };
        let own = match (inner_v6, transport) {
            (false, _) => IpAddr::V4(HOST),
            (true, true) => IpAddr::V6(HOST_V6),
            (true, false) => IpAddr::V6(INNER_V6),
        };
        let mode = if transport { "transport" } else { "tunnel" };
        let width = if esn { "esn" } else { "noesn" };
        let encap = if in_udp { "yes" } else { "no" };
        // These override the defaults, because strongSwan uses the last of two equal settings.
        Connection {
            connection_settings: format!("remote_addrs = {outer}\n    encap = {encap}"),
            child_settings: format!(
                "local_ts = {own}\n        remote_ts = {}\n        mode = {mode}\n        \
                 esp_proposals = {}-{width}",
                self.service(),
                algorithm.proposal
            ),
            identity: IDENTITY.to_owned(),
            ..Connection::default()
        }
    }

    /// Asserts that the SAs in the Linux peer's kernel have the parameters of this test case.
    fn expect_in(self, host: &Guest) {
        let states = host.run("ip xfrm state\n").expect("the kernel lists");
        let count = |words: &str| states.matches(words).count();
        let mode = if self.transport { "mode transport" } else { "mode tunnel" };
        let outer = if self.over_v6 { HOST_V6.to_string() } else { HOST.to_string() };
        assert_eq!((count(mode), count("proto esp")), (2, 2), "{self:?}: {states}");
        assert_eq!(count(self.algorithm.in_kernel), 2, "{self:?}: {states}");
        assert_eq!(count(&format!("src {outer} ")), 1, "{self:?}: {states}");
        assert_eq!(count("encap type espinudp"), if self.in_udp { 2 } else { 0 }, "{self:?}");
        let flagged = states.lines().filter(|line| line.contains("flag") && line.contains("esn"));
        assert_eq!(flagged.count(), if self.esn { 2 } else { 0 }, "{self:?}: {states}");
    }
}

#[test]
fn linux_esp_interoperates_in_every_mode_ip_version_and_cipher_family() {
    let host_ts = format!("\"{HOST}/32\", \"{HOST_V6}/128\", \"{INNER_V6}/128\"");
    let mut plan = options_for(&host_ts, 300_000, 10 << 20);
    let proposals =
        iter::once(DEFAULT_ALGORITHM).chain(OTHER_ALGORITHMS).map(|algorithm| algorithm.proposal);
    plan.settings += &format!("esp_proposals = {:?}\n", proposals.collect::<Vec<_>>());
    let setup = plan.build_with(|cluster, testbed| {
        for member in cluster.numbers() {
            serve_common_v6(&testbed.dir(&format!("m{member}")).join("holdfast.toml"));
        }
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the testbed starts");
    for (number, target) in (1..).zip(&setup.testbed.topology.targets) {
        let peers = [format!("{HOST_V6}/128"), format!("{INNER_V6}/128")];
        serve_ipv6(target, number, COMMON_V6, &peers.each_ref().map(String::as_str));
    }
    let cases = Case::chosen();
    let host = boot(&setup, Location::Outside(HOST), &cases[0].connection());
    host.add_ipv6(&[HOST_V6, INNER_V6]).expect("it has IPv6");
    for case in cases {
        host.configure(&case.connection()).expect("charon reads it");
        initiate(&setup, &host);
        case.expect_in(&host);
        let loaded = host.run(&download(case.service()));
        let loaded = loaded.inspect_err(|_| print_logs(&setup, &host)).expect("a download");
        assert!(loaded.contains(&setup.testbed.content.sha256), "{case:?}: {loaded}");
        host.control("--terminate --ike home").expect("a DELETE is answered");
    }
    // Check the drop counters, because TCP retransmissions would hide any loss.
    let (owner, _) = setup.owner();
    for reason in FORBIDDEN_DROPS {
        assert_eq!(setup.dropped(owner, reason), 0, "{reason}");
    }
}

/// Drop reasons that traffic from a well-behaved peer must never cause.
const FORBIDDEN_DROPS: [&str; 11] = [
    "esp_malformed",
    "icv_mismatch",
    "replayed",
    "too_old",
    "ambiguous",
    "bad_padding",
    "next_header",
    "dummy_packet",
    "inner_malformed",
    "selector_mismatch",
    "bad_checksum",
];

/// Makes a cluster member load-balance traffic to the IPv6 common address, which transport mode
/// requires.
fn serve_common_v6(configuration: &Path) {
    let text = fs::read_to_string(configuration).expect("a configuration");
    let changed = text.replace(&format!("\"{SERVICE_V6}\""), &format!("\"{COMMON_V6}\""));
    assert_ne!(text, changed);
    fs::write(configuration, changed).expect("a configuration");
}
