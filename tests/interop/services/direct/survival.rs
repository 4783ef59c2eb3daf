//! Tests that the connections of direct clients survive a failover, a switchover and a drain.

use super::connections::{Connections, routed_sources};
use super::lab::{Lab, Ports, WITH_NAT, WITH_RETURN};
use crate::common::{TIMEOUT, TestSetup};
use holdfast_testbed::wait::sleep_for;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;
use std::time::Duration;

/// The numbers of connections that make requests all the time, and that are idle during all events.
const BUSY: usize = 5_000;
const IDLE: usize = 5_000;
/// The age from which a connection must survive a failover.
const AGE_MIN: Duration = Duration::from_millis(50);

/// Keeps making requests on the `busy` connections while `event` runs, and then makes one more on each.
fn during<T>(name: &str, busy: &mut Connections, event: impl FnOnce() -> T) -> T {
    println!("{name}");
    let result = thread::scope(|scope| {
        // A panic of the event also drops the sender, so the thread always ends.
        let (running, ended) = mpsc::channel::<()>();
        let busy = &mut *busy;
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                busy.exchange();
            }
        });

        let result = event();
        drop(running);
        result
    });

    busy.exchange();
    result
}

fn drain(setup: &TestSetup, owner: u8, service: &str, target: &str) {
    setup.cluster.run_cli(owner, &["target", "drain", target]).expect("the drain starts");
    setup.wait_for("the target to be draining", |setup| {
        let list = setup.cluster.run_cli(owner, &["service", "list"]).expect("the services");
        let service = super::find(&list["services"], "name", service).expect("the service");
        super::find(&service["targets"], "name", target).is_some_and(|it| it["state"] == "draining")
    });
}

fn expect_survival(ports: Ports, name: &str, server: SocketAddr, [drained, other]: [&str; 2]) {
    let mut lab = Lab::start(3, ports, 1);
    lab.expect_every_client_served();
    let (setup, host) = (&mut lab.setup, &lab.hosts.routed);
    let first = setup.cluster.wait_until_warm(TIMEOUT).expect("every member is ready");

    let mut busy = Connections::open(host, server, routed_sources(BUSY));
    let mut idle = Connections::open(host, server, routed_sources(IDLE));
    let both = BTreeSet::from([drained.to_owned(), other.to_owned()]);
    assert_eq!([&busy.targets(), &idle.targets()], [&both; 2]);
    sleep_for(AGE_MIN).expect("the test is not interrupted");

    let second = during("the owner is killed", &mut busy, || setup.fail_over_from(first).to);
    let third = setup.cluster.running().into_iter().find(|it| *it != second).expect("a standby");
    during("a switchover", &mut busy, || setup.ask_to_hand_over(second, third));
    during("a drain", &mut busy, || drain(setup, third, name, drained));

    println!("the idle connections resume");
    idle.exchange();
    let new = Connections::open(host, server, routed_sources(100));
    assert_eq!(new.targets(), BTreeSet::from([other.to_owned()]));
}

#[test]
fn ten_thousand_direct_connections_with_nat_survive_a_kill_a_switchover_and_a_drain() {
    expect_survival(Ports::Shared { workers: 2 }, "nat", WITH_NAT, ["target3", "target4"]);
}

#[test]
fn ten_thousand_direct_return_connections_survive_a_kill_a_switchover_and_a_drain() {
    expect_survival(Ports::Dpdk { workers: 1 }, "return", WITH_RETURN, ["target1", "target2"]);
}
