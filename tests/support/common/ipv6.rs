//! IPv6 setup for testbed hosts, which have IPv6 disabled by default to keep the captures quiet.

use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::topology::{CLIENT_INNER_V6, ECHO_PORT, INSIDE_V6, SERVICE_V6};
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv6Addr, SocketAddrV6, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Enables IPv6 on a host.
pub(crate) fn allow_ipv6(host: &Namespace) {
    let keys = ["net.ipv6.conf.all.disable_ipv6=0", "net.ipv6.conf.default.disable_ipv6=0"];
    host.run(&["sysctl", "-q", "-w", keys[0], keys[1]]).expect("the kernel has IPv6");
}

/// Gives target `number` its own address, the service address and return routes to `peers`, as
/// described in docs/targets.md.
pub(crate) fn serve_ipv6(target: &Namespace, number: u8, service: Ipv6Addr, peers: &[&str]) {
    serve_ipv6_on("inside", target, number, service, peers);
}

fn serve_ipv6_on(device: &str, target: &Namespace, number: u8, service: Ipv6Addr, peers: &[&str]) {
    allow_ipv6(target);
    // Without `nodad` an address is tentative for a moment, even on `lo`, and cannot be bound.
    let mut commands = format!(
        "addr add fd00::{number}/64 dev {device} nodad\n\
         addr add {service}/128 dev lo nodad\n"
    );
    for peers in peers {
        commands += &format!("route add {peers} via {INSIDE_V6} dev {device}\n");
    }
    target.ip_batch(&commands).expect("addresses and a route");
}

/// The IPv6 socket address at which each target replies with its number.
const NAMES: SocketAddrV6 = SocketAddrV6::new(SERVICE_V6, ECHO_PORT, 0, 0);

/// Makes a target (backend server) answer UDP requests over IPv6 with its number until `stop` is
/// set. `device` is its interface toward the members.
pub(crate) fn serve_target_number(
    target: &Namespace,
    device: &str,
    number: u8,
    stop: &Arc<AtomicBool>,
) {
    serve_ipv6_on(device, target, number, SERVICE_V6, &["fd77::/64"]);
    let stop = Arc::clone(stop);
    let bound = target.spawn("bind", || UdpSocket::bind(NAMES)).expect("a thread starts");
    let socket = bound
        .join()
        .expect("the thread does not panic")
        .flatten()
        .expect("the target has the address");
    let serve = move || -> io::Result<()> {
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        while !stop.load(Ordering::Relaxed) {
            if let Ok((_, from)) = socket.recv_from(&mut [0; 16]) {
                socket.send_to(&[number], from)?;
            }
        }
        Ok(())
    };
    drop(target.spawn("names", serve).expect("a thread starts"));
}

/// Sends `calls` UDP requests, each from its own source port, and returns the targets (backend
/// servers) that answered.
pub(crate) fn responding_targets(client: &Namespace, calls: usize) -> BTreeSet<u8> {
    let call = |_| -> io::Result<u8> {
        let socket = UdpSocket::bind(SocketAddrV6::new(CLIENT_INNER_V6, 0, 0, 0))?;
        socket.connect(NAMES)?;
        socket.set_read_timeout(Some(Duration::from_millis(500)))?;
        socket.send(b"who?")?;
        let mut name = [0];
        socket.recv(&mut name).map(|_| name[0])
    };
    let all = client.spawn("calls", move || (0..calls).filter_map(|n| call(n).ok()).collect());
    all.expect("a thread starts")
        .join()
        .expect("the thread does not panic")
        .expect("in the namespace")
}
