//! Restarts of a single member with many tunnels. The site `vm` does the same with the real systemd.

use crate::common::{TIMEOUT, TestPlan, TestSetup};
use holdfast_ipsec::{OutboundSa, SequenceRange};
use holdfast_packet::{HeapBuf, PacketBuf, frame, ipv4};
use holdfast_testbed::swarm::{self, Pace, Population, Swarm};
use holdfast_testbed::topology::{COMMON, INSIDE, Size};
use rustix::process::Signal;
use socket2::{Domain, Socket, Type};
use std::net::SocketAddr;

const SUPERVISE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/supervise.py");
const PORT: u16 = 9_009;
const CLIENTS: usize = 1_000;

fn seal(sa: &mut OutboundSa, peer: usize, port: u16, text: &str) -> Vec<u8> {
    let inner = frame::udp_packet(swarm::inner(peer), PORT, COMMON, port, text.as_bytes());
    let mut packet = HeapBuf::from_frame(&inner);
    sa.seal(&mut packet).expect("a sequence number");
    packet.bytes().to_vec()
}

#[test]
fn single_member_serves_1000_clients_on_the_same_sas_after_a_restart_and_a_crash() {
    let (size, settings) = (Size { members: 1, targets: 1 }, swarm::connection_table_without_dpd());
    let mut setup = TestPlan { size, settings, ..TestPlan::default() }
        .build_with(|cluster, testbed| {
            cluster.start_wrapped(testbed, 1, &["/usr/bin/python3", SUPERVISE])
        })
        .expect("the member starts");
    let target = setup.testbed.topology.target(1).expect("a target");
    target.ip_batch(&format!("route add {}/16 via {INSIDE}\n", swarm::inner(0))).expect("ip");
    let server = target.bind_udp((COMMON, PORT)).expect("a socket");
    server.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    let esp = || Socket::new(Domain::IPV4, Type::RAW, Some(i32::from(ipv4::PROTOCOL_ESP).into()));
    let wire = setup.testbed.topology.client.spawn("esp", esp).expect("a thread").join();
    let wire = wire.expect("no panic").flatten().expect("a raw socket");
    let send = |packet: &[u8]| {
        wire.send_to(packet, &SocketAddr::from((COMMON, 0)).into()).expect("a route");
    };

    let (observer, negotiated) = std::sync::mpsc::channel();
    let pace = Pace { nice: 0, ..Pace::default() };
    let population = Population { refuses_rekeys: true, ..Population::default() };
    let mut swarm =
        Swarm::join_observed(&setup.testbed.topology, pace, population, move |peer, sa| {
            _ = observer.send((
                peer,
                OutboundSa::new(sa, SequenceRange::new(1, 1 << 20)),
                Vec::<Vec<u8>>::new(),
            ));
        })
        .expect("the clients' host");
    swarm.grow_to(CLIENTS).expect("all clients connect");
    let mut clients: Vec<_> = negotiated.iter().take(CLIENTS).collect();

    let logged = |setup: &TestSetup, text: &str| {
        std::fs::read_to_string(setup.cluster.log(1)).expect("a log").matches(text).count()
    };
    for (start, signal) in (1..).zip([None, Some(Signal::USR1), Some(Signal::USR2)]) {
        if let Some(signal) = signal {
            setup.cluster.signal(1, signal).expect("the supervisor runs");
        }
        setup.wait_for("a new process", |it| logged(it, "holdfastd started") == start);
        let probed = target.bind_udp((COMMON, 0)).expect("a socket");
        probed.set_nonblocking(true).expect("an option");
        let ((peer, sa, _), port) = (&mut clients[0], probed.local_addr().expect("a port").port());
        setup.wait_for("traffic of the first client", |_| {
            send(&seal(sa, *peer, port, "probe"));
            probed.recv(&mut [0; 64]).is_ok()
        });
        for (peer, sa, sent) in &mut clients {
            let text = format!("client {peer}, process {start}");
            sent.push(seal(sa, *peer, PORT, &text));
            // The earlier packets are replays, which would reach the server first.
            sent.iter().for_each(|packet| send(packet));
            let mut received = [0; 64];
            let length =
                server.recv(&mut received).inspect_err(|_| setup.print_logs()).expect(&text);
            assert_eq!(String::from_utf8_lossy(&received[..length]), text);
        }
        assert_eq!((negotiated.try_iter().count(), logged(&setup, "keys_spent")), (0, 0));
    }
}
