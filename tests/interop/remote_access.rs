//! Remote access clients that behave like phones and Windows: they get their address from the
//! gateway, and tunnel everything except packets to the gateway's own address.
//!
//! strongSwan marks its own packets, so even traffic to the gateway's address could use the tunnel.
//! A routing rule on the client's host prevents that here. Needs root.
#![allow(clippy::expect_used, clippy::panic, reason = "a test's helper fails its test")]

#[path = "../support/common/mod.rs"]
mod common;

use common::{TestPlan, TestSetup};
use holdfast_testbed::member::Cluster;
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::peer::Connection;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::{
    CLIENT_INNER, CLIENT_INNER_V6, CLIENT_OUTER, COMMON, INSIDE, Topology,
};
use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

/// The service addresses that the targets (backend servers) serve in addition to the common address
/// (the cluster VIP).
const SERVICES: [Ipv4Addr; 2] = [Ipv4Addr::new(203, 0, 113, 8), Ipv4Addr::new(203, 0, 113, 9)];
/// The address of a DNS server on the inside network of the remote access tests.
const RESOLVER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 53);
/// The addresses of the router on the testbed's inside network, and of a host beyond that router.
const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const BEYOND: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 99);
/// The configuration of the clients' address pool.
const POOL: &str =
    "[[pool]]\nname = \"phones\"\naddresses = [\"10.77.1.0/24\"]\ndns = [\"192.0.2.53\"]\n";
/// The port on which every test server listens.
const PORT: u16 = 53;

/// Starts the cluster members with the extra service addresses, an inside gateway and the address
/// pool.
fn start(
    cluster: &mut Cluster,
    testbed: &Testbed,
) -> Result<(), holdfast_testbed::error::TestbedError> {
    for number in 1..=3 {
        let path = testbed.dir(&format!("m{number}")).join("holdfast.toml");
        let text = fs::read_to_string(&path).expect("its configuration");
        let [first, second] = SERVICES;
        let served = text.replace(
            &format!("service = [\"{COMMON}\""),
            &format!(
                "inside_gateway = \"{ROUTER}\"\nservice = [\"{COMMON}\", \"{first}\", \"{second}\""
            ),
        );
        assert_ne!(served, text);
        let own = format!("remote_ts = [\"{CLIENT_INNER}/32\", \"{CLIENT_INNER_V6}/128\"]");
        let leased = served.replace(&own, "pool = \"phones\"");
        assert_ne!(leased, served);
        fs::write(&path, format!("{leased}\n{POOL}")).expect("its configuration");
    }
    cluster.start_all(testbed)
}

/// Makes a host answer UDP requests at `address` with the byte `name` until `stop` is set.
fn serve_name(host: &Namespace, address: Ipv4Addr, name: u8, stop: &Arc<AtomicBool>) {
    let stop = Arc::clone(stop);
    let serve = move || -> io::Result<()> {
        let socket = UdpSocket::bind(SocketAddrV4::new(address, PORT))?;
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        while !stop.load(Ordering::Relaxed) {
            if let Ok((_, from)) = socket.recv_from(&mut [0; 16]) {
                socket.send_to(&[name], from)?;
            }
        }
        Ok(())
    };
    drop(host.spawn("names", serve).expect("a thread starts"));
}

/// Returns the pool address that `holdfast lease list` shows as leased, and asserts that there is
/// exactly one.
fn leased(setup: &TestSetup, owner: u8) -> Ipv4Addr {
    let answer = setup.cluster.run_cli(owner, &["lease", "list"]).expect("leases");
    let leases = answer["leases"].as_array().expect("a list");
    assert_eq!(leases.len(), 1, "{answer}");
    leases[0]["address"].as_str().and_then(|text| text.parse().ok()).expect("an address")
}

/// Sends `calls` UDP requests to `address`, each from its own source port, and returns the names in
/// the replies.
fn names(setup: &TestSetup, own: Ipv4Addr, address: Ipv4Addr, calls: usize) -> BTreeSet<u8> {
    let call = move |_| -> io::Result<u8> {
        let socket = UdpSocket::bind(SocketAddrV4::new(own, 0))?;
        socket.connect(SocketAddrV4::new(address, PORT))?;
        socket.set_read_timeout(Some(Duration::from_millis(300)))?;
        socket.send(b"who?")?;
        let mut name = [0];
        socket.recv(&mut name).map(|_| name[0])
    };
    let client = &setup.testbed.topology.client;
    let all = client.spawn("calls", move || (0..calls).filter_map(|n| call(n).ok()).collect());
    all.expect("a thread starts")
        .join()
        .expect("the thread does not panic")
        .expect("in the namespace")
}

#[test]
fn full_tunnel_client_reaches_services_dns_and_internet_across_a_failover() {
    let connection = Connection {
        connection_settings: "vips = 0.0.0.0".to_owned(),
        // This overrides the default, because strongSwan uses the last of two equal settings.
        child_settings: "local_ts = dynamic\nremote_ts = 0.0.0.0/0".to_owned(),
        ..Connection::default()
    };
    let settings = "local_ts = [\"0.0.0.0/0\"]".to_owned();
    let plan = TestPlan { connection, settings, ..TestPlan::default() };
    let mut setup = plan.build_with(start).expect("a cluster");
    let topology = &setup.testbed.topology;
    let stop = Arc::new(AtomicBool::new(false));
    for (name, target) in (1..).zip(&topology.targets) {
        for service in SERVICES {
            target.ip_batch(&format!("addr add {service}/32 dev lo\n")).expect("an address");
            serve_name(target, service, name, &stop);
        }
        serve_name(target, COMMON, name, &stop);
    }
    let back = format!("route add 10.77.0.0/16 via {INSIDE}\n");
    let join = |name, address, last| {
        let host = topology.join_inside(name, address, [2, 0x68, 0x66, 1, 0x99, last]);
        let host = host.expect("a host inside");
        host.ip_batch(&back).expect("a route");
        host
    };
    let (resolver, router) = (join("dns", RESOLVER, 1), join("gw", ROUTER, 2));
    router.ip_batch(&format!("addr add {BEYOND}/32 dev lo\n")).expect("an address");
    serve_name(&resolver, RESOLVER, 53, &stop);
    serve_name(&router, BEYOND, 99, &stop);
    // As on phones, the route to the gateway takes precedence over the tunnel's routing rules.
    let common = COMMON.to_string();
    let past = ["ip", "rule", "add", "to", &common, "lookup", "main", "priority", "100"];
    topology.client.run(&past).expect("a rule");
    setup.connect_all().expect("the tunnel comes up");

    let (owner, _) = setup.owner();
    let own = leased(&setup, owner);
    assert_eq!(own.octets()[..3], [10, 77, 1], "from the pool");
    let every_target = BTreeSet::from([1, 2, 3]);
    let reaches_all = |setup: &TestSetup| {
        SERVICES.iter().all(|service| names(setup, own, *service, 40) == every_target)
            && names(setup, own, RESOLVER, 2) == BTreeSet::from([53])
            && names(setup, own, BEYOND, 2) == BTreeSet::from([99])
    };
    setup.wait_for("answers from everybody", reaches_all);
    assert!(
        names(&setup, own, COMMON, 3).is_empty(),
        "its packets for that address pass the tunnel by"
    );

    setup.cluster.kill(owner).expect("the member is killed");
    let next = setup.wait_for_new_owner(owner);
    setup.wait_for("answers from everybody through another owner", reaches_all);
    assert_eq!(leased(&setup, next), own, "it is still the client's");

    // The client roams to another address in the middle of a TCP connection.
    topology_of(&setup).targets.iter().for_each(|target| echo(target, SERVICES[0]));
    let call = Call::begin(&setup, SERVICES[0]);
    let client = &topology_of(&setup).client;
    let (old, new) = (CLIENT_OUTER, Ipv4Addr::new(198, 51, 100, 77));
    client
        .ip_batch(&format!("addr del {old}/24 dev outside\naddr add {new}/24 dev outside\n"))
        .expect("it moves");
    call.resume(&setup);
    let peers = setup.cluster.run_cli(next, &["lease", "list"]).expect("leases");
    let peer = peers["leases"][0]["peer"].as_str().expect("its place");
    assert!(peer.starts_with(&format!("{new}:")), "{peer}");
    stop.store(true, Ordering::Relaxed);
}

const fn topology_of(setup: &TestSetup) -> &Topology {
    &setup.testbed.topology
}

/// Runs a TCP echo server for one connection on a host.
fn echo(host: &Namespace, address: Ipv4Addr) {
    let serve = move || -> io::Result<()> {
        let (mut caller, _) = TcpListener::bind(SocketAddrV4::new(address, PORT))?.accept()?;
        let mut word = [0; 4];
        while caller.read_exact(&mut word).is_ok() {
            caller.write_all(&word)?;
        }
        Ok(())
    };
    drop(host.spawn("echo", serve).expect("a thread starts"));
}

/// A TCP connection from the VPN client that pauses between two exchanges, to test that it survives
/// a failover.
struct Call {
    resume: Sender<()>,
    rest: JoinHandle<io::Result<io::Result<()>>>,
}

impl Call {
    fn begin(setup: &TestSetup, address: Ipv4Addr) -> Self {
        let ((started, has_started), (resume, may_go_on)) = (channel(), channel());
        let call = move || -> io::Result<()> {
            let connected = |_| TcpStream::connect((address, PORT)).ok();
            // Retry until the server listens.
            let mut stream = (0..).find_map(connected).ok_or(io::ErrorKind::NotConnected)?;
            stream.set_read_timeout(Some(Duration::from_secs(20)))?;
            let mut output = |word: &[u8; 4]| -> io::Result<bool> {
                stream.write_all(word)?;
                let mut received = [0; 4];
                stream.read_exact(&mut received).map(|()| received == *word)
            };
            let _waits = started.send(output(b"one.")?);
            let _sent = may_go_on.recv();
            if output(b"two.")? { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
        };
        let rest = topology_of(setup).client.spawn("call", call).expect("a thread starts");
        assert!(has_started.recv().expect("an answer"));
        Self { resume, rest }
    }

    fn resume(self, setup: &TestSetup) {
        self.resume.send(()).expect("the message is sent");
        let output =
            self.rest.join().expect("the thread does not panic").expect("in the namespace");
        output.inspect_err(|_| setup.print_logs()).expect("the same connection answers");
    }
}
