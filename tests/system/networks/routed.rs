//! Tests with a target (backend server) that is behind a router instead of on the members' inside
//! network.

use crate::common::{
    TIMEOUT, TestPlan, allow_ipv6, assert_wire_invariants, responding_targets, serve_target_number,
};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::member::Cluster;
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::peer::Connection;
use holdfast_testbed::target_agent::Delivery;
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::{
    CLIENT_INNER, CLIENT_INNER_V6, COMMON, INSIDE, INSIDE_V6, SERVICE_V6, target_address,
};
use holdfast_testbed::wait::sleep_for;
use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The router between the inside network and other networks.
const ROUTER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// The third backend server's address in the other network.
const FAR: &str = "10.20.0.13";
const FAR_V6: &str = "fd20::13";

/// Moves the third target (backend server) to a network that can be reached only through a router.
fn move_behind_router(cluster: &Cluster, testbed: &Testbed) -> Result<Namespace, TestbedError> {
    let (wires, target) = (&testbed.topology.bridges, testbed.topology.target(3)?);
    let router = testbed.topology.join_inside("router", ROUTER, [2, 0x68, 0x66, 0x0c, 0, 1])?;
    wires.ip_batch(
        "link add far type bridge forward_delay 0 stp_state 0 mcast_snooping 0\nlink set far up\n",
    )?;
    router.ip_batch(&format!(
        "link add far type veth peer name rt-far netns {}\nlink set far up\naddr add 10.20.0.1/24 dev far\n\
         route add 10.77.0.0/16 via {INSIDE}\n",
        wires.name()
    ))?;
    wires
        .ip_batch("link set rt-far master far\nlink set rt-far up\nlink set t3-in master far\n")?;
    let settings =
        ["ip_forward=1", "conf.all.rp_filter=0", "conf.far.rp_filter=0", "conf.inside.rp_filter=0"];
    for setting in settings {
        router.run(&["sysctl", "-qw", &format!("net.ipv4.{setting}")])?;
    }
    let old = target_address(3);
    target.ip_batch(&format!(
        "route del 10.77.0.0/16\naddr del {old}/24 dev inside\naddr add {FAR}/24 dev inside\n\
         route add default via 10.20.0.1\n"
    ))?;
    cluster.change_settings(|text| {
        text.replace(&format!("{old}"), FAR)
            .replace("\ninside_prefix", &format!("\ninside_gateway = \"{ROUTER}\"\ninside_prefix"))
    })?;
    let path = testbed.dir("cluster").join("target3.toml");
    let text = fs::read_to_string(&path).map_err(|e| TestbedError::file("read", &path, e))?;
    let text = text
        .replace(&format!("{old}"), FAR)
        .replace("\nservice = ", "\ngateway = \"10.20.0.1\"\nservice = ");
    fs::write(&path, text).map_err(|e| TestbedError::file("write", &path, e))?;
    Ok(router)
}

#[test]
fn target_behind_a_router_keeps_its_flows_across_a_failover() {
    let mut router = None;
    let plan = TestPlan {
        delivery: Some(Delivery::Marked),
        captured: true,
        large_file_bytes: 8 << 20,
        limit_bytes_per_s: 1 << 20,
        ..TestPlan::default()
    };
    let setup = plan.build_with(|cluster, testbed| {
        router = Some(move_behind_router(cluster, testbed)?);
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    setup.connect_all().expect("the tunnel comes up");
    let download = setup.testbed.start_download_from("target3").expect("the download starts");
    let owner = setup.cluster.wait_until_ready(TIMEOUT).expect("every member is ready");
    sleep_for(Duration::from_secs(1)).expect("the wait is not interrupted");
    setup.cluster.kill(owner).expect("the member is killed");
    setup.wait_for_new_owner(owner);
    setup.cluster.reap(owner).expect("the killed member is reaped");
    setup.wait_for("the end of the download", |_| download.is_done());
    let log = download.finish().expect("the download is known");
    assert_eq!(log.sha256, setup.testbed.content.sha256, "{:?}", log.failure);
    setup.expect_traffic();
    assert_wire_invariants(&setup.captured().outside().expect("captures are readable"));
    drop(router);
}

/// Enables IPv6 on the router and the third target (backend server), and delivers marked packets to
/// that target over IPv6.
fn route_ipv6(
    cluster: &Cluster,
    testbed: &Testbed,
    router: &Namespace,
) -> Result<(), TestbedError> {
    let target = testbed.topology.target(3)?;
    [router, target].into_iter().for_each(allow_ipv6);
    router.run(&["sysctl", "-qw", "net.ipv6.conf.all.forwarding=1"])?;
    router.ip_batch(&format!(
        "addr add fd00::1/64 dev inside nodad\naddr add fd20::1/64 dev far nodad\n\
         route add fd77::/64 via {INSIDE_V6}\n"
    ))?;
    target.ip_batch(&format!(
        "addr add {FAR_V6}/64 dev inside nodad\nroute add default via fd20::1\n"
    ))?;
    cluster.change_settings(|text| {
        text.replace(FAR, FAR_V6)
            .replace("\ninside_prefix", "\ninside_prefix_ipv6 = \"fd00::/64\"\ninside_prefix")
    })?;
    let path = testbed.dir("cluster").join("target3.toml");
    let text = fs::read_to_string(&path).map_err(|e| TestbedError::file("read", &path, e))?;
    let text = text
        .replace(FAR, FAR_V6)
        .replace("\ngateway = ", "\ngateway_ipv6 = \"fd20::1\"\ngateway = ");
    fs::write(&path, text).map_err(|e| TestbedError::file("write", &path, e))
}

#[test]
fn ipv6_reaches_a_target_behind_a_router_before_and_after_a_failover() {
    let selectors = format!(
        "local_ts = {CLIENT_INNER}/32,{CLIENT_INNER_V6}/128\n\
         remote_ts = {COMMON}/32,{SERVICE_V6}/128"
    );
    let connection = Connection { child_settings: selectors, ..Connection::default() };
    let plan = TestPlan { delivery: Some(Delivery::Marked), connection, ..TestPlan::default() };
    let mut router = None;
    let setup = plan.build_with(|cluster, testbed| {
        let router = router.insert(move_behind_router(cluster, testbed)?);
        route_ipv6(cluster, testbed, router)?;
        cluster.start_all(testbed)
    });
    let mut setup = setup.expect("the members start");
    let (client, stop) = (&setup.testbed.topology.client, Arc::new(AtomicBool::new(false)));
    let agents = setup.target_agents.as_mut().expect("the agents run");
    for (number, target) in (1..).zip(&setup.testbed.topology.targets) {
        serve_target_number(target, "inside", number, &stop);
        if number == 3 {
            // This target must reach the members' network only through its router.
            let apart = "route del fd77::/64\naddr del fd00::3/64 dev inside\n";
            target.ip_batch(apart).expect("the ip commands succeed");
        }
        agents.serve_ipv6(&setup.testbed, number).expect("the member restarts");
    }
    allow_ipv6(client);
    client.ip_batch(&format!("addr add {CLIENT_INNER_V6}/128 dev lo nodad\n")).expect("an address");
    setup.connect_all().expect("the tunnel comes up");
    let every_target = BTreeSet::from([1, 2, 3]);
    setup.wait_for("answers of every target", |setup| {
        responding_targets(&setup.testbed.topology.client, 40) == every_target
    });
    let (owner, _) = setup.owner();
    setup.cluster.kill(owner).expect("the member is killed");
    setup.wait_for("answers through another owner", |setup| {
        responding_targets(&setup.testbed.topology.client, 40) == every_target
    });
    stop.store(true, Ordering::Relaxed);
    drop(router);
}
