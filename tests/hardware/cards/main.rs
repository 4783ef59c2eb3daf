//! Tests of DPDK's NIC drivers on emulated NICs. Needs root.
//!
//! One emulated machine runs member 3 and has a pair of NICs of each model. The member serves
//! traffic through each pair in turn.
//!
//! The machine forms a cluster of two with member 1. An emulated CPU often stalls for longer than a
//! lease, so a third member would cause failovers that no NIC is to blame for.
#![allow(
    clippy::expect_used,
    clippy::panic,
    clippy::print_stdout,
    reason = "a test's helper fails its test and prints what it found"
)]

mod bonds;
mod queues;
mod table;
mod test_nic;

#[path = "../../support/common/mod.rs"]
mod common;

use common::{TestPlan, TestSetup, allow_ipv6, programs};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::fetch::short_connections;
use holdfast_testbed::machine::{Machine, NicModel, Side};
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::topology::{COMMON, COMMON_V6, INSIDE, INSIDE_V6};
use holdfast_testbed::wait::wait_until;
use serde_json::Value;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;
use table::{CheckResult, Row, Table};

/// The environment variable that lists the NIC models to test, separated by spaces. The default is
/// all models.
const NICS_VARIABLE: &str = "HOLDFAST_CARDS";
/// The environment variable that gives the emulated machine other programs than the other members.
const PACKAGED_VARIABLE: &str = "HOLDFAST_PACKAGED";
/// The cluster member that runs in the emulated machine.
const MACHINE: u8 = 3;
/// The timeout for each step. With half a core, the emulated machine takes half a minute to restart
/// its member.
const TIMEOUT: Duration = Duration::from_secs(240);
/// The jumbo MTU, and the size of a ping that nearly fills it.
const JUMBO_MTU: u16 = 9_000;
const JUMBO_PING: &str = "8900";
/// Hosts without a tunnel: `FAR` on the outside network and `NEAR` on the inside network.
const FAR: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 77);
const NEAR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 77);

#[test]
fn member_serves_traffic_through_every_nic_model() {
    let nics = wanted();
    let mut lab = Lab::build(&nics, TestPlan::default());
    let mut rows: Vec<Row> = nics.iter().map(|&nic| lab.check_nic(nic)).collect();
    lab.give_other_member_jumbo_ports().expect("the other member restarts");
    for Row(nic, [started, _, _, _, jumbo, ..]) in &mut rows {
        if *started == CheckResult::Yes {
            *jumbo = lab.answer_jumbo(*nic).into();
            println!("{}: jumbo: {jumbo:?}", nic.name());
        }
    }
    println!("\n{}\n", Table(&rows));
    assert!(rows.iter().all(Row::passed), "a NIC failed a check");
}

fn wanted() -> Vec<NicModel> {
    let named = std::env::var(NICS_VARIABLE).unwrap_or_default();
    let of_name = |name: &str| {
        let nic = NicModel::ALL.into_iter().find(|nic| nic.name() == name);
        nic.unwrap_or_else(|| panic!("no card {name}: {:?}", NicModel::ALL.map(NicModel::name)))
    };
    let nics: Vec<NicModel> = named.split_whitespace().map(of_name).collect();
    if nics.is_empty() { NicModel::ALL.to_vec() } else { nics }
}

type Tried = Result<(), String>;

struct Lab {
    // Fields drop in order, so processes end before their namespaces are removed.
    machine: Machine,
    far: Namespace,
    near: Namespace,
    setup: TestSetup,
}

impl Lab {
    fn build(nics: &[NicModel], plan: TestPlan) -> Self {
        let plan = TestPlan { large_file_bytes: 12 << 20, limit_bytes_per_s: 1 << 20, ..plan };
        let setup = plan
            .build_with(|cluster, testbed| {
                [1, 2].into_iter().try_for_each(|n| cluster.start(testbed, n))
            })
            .expect("two members serve");
        setup.connect_all().expect("the tunnel comes up");
        let far = setup.testbed.topology.join_outside("far", FAR, [2, 0x68, 0x66, 2, 0x77, 1]);
        let near = setup.testbed.topology.join_inside("near", NEAR, [2, 0x68, 0x66, 2, 0x77, 2]);
        let (far, near) = (far.expect("a host outside"), near.expect("a host inside"));
        for (host, address) in
            [(&far, "2001:db8:1::77/64 dev outside"), (&near, "fd00::77/64 dev inside")]
        {
            allow_ipv6(host);
            host.ip_batch(&format!("addr add {address} nodad\n")).expect("an address");
        }
        let programs = std::env::var_os(PACKAGED_VARIABLE)
            .map_or_else(|| programs().holdfastd, |it| Path::new(&it).join("holdfastd"));
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let programs = programs.parent().expect("a directory");
        println!("the machine starts");
        let mut machine =
            Machine::start(&setup.testbed, &setup.cluster, MACHINE, nics, root, programs)
                .expect("the machine boots");
        machine
            .wait_until_up(&setup.testbed)
            .inspect_err(|_| println!("{}", machine.log_tail(40)))
            .expect("it starts");
        let topology = &setup.testbed.topology;
        let member = topology.member(MACHINE).expect("its namespace");
        for host in [&topology.bridges, member, &far, &near] {
            enable_jumbo_frames(host).expect("the links accept jumbo frames");
        }

        let mut lab = Self { machine, far, near, setup };
        lab.remove_second_member().inspect_err(|_| lab.print_logs()).expect("two members remain");
        lab
    }

    /// Removes member 2, which was needed only to form the cluster before the machine had booted.
    fn remove_second_member(&mut self) -> Tried {
        self.hand_over_to(1)?;

        let cluster = &self.setup.cluster;
        let member_count = || {
            let status = cluster.status(1).ok()?.0;
            Some(status.pointer("/cluster/members")?.as_array()?.len())
        };
        self.wait_for("member 2 to leave", || {
            // The removal is refused until the machine has caught up.
            let _request = cluster.run_cli(1, &["cluster", "remove", "2", "--wait"]);
            member_count() == Some(2)
        })?;

        self.setup.cluster.reap(2).map_err(text)
    }

    fn check_nic(&self, nic: NicModel) -> Row {
        let report = |question: &str, tried: Tried| {
            println!("{}: {question}: {tried:?}", nic.name());
            CheckResult::from(tried)
        };
        let started = report("started", self.serve_through(nic, None));
        if started != CheckResult::Yes {
            self.print_logs();
            let missing = || CheckResult::NotTried("it did not start");
            return Row(
                nic,
                std::array::from_fn(|n| if n == 0 { started.clone() } else { missing() }),
            );
        }
        let (served, handed_over) = self.serve_and_hand_over();
        let served = report("both directions", served);
        let handed_over = report("handed over", handed_over);
        let ipv6 = report("IPv6", self.answer_ipv6());
        let vlan = report("VLAN id 0", self.answer_tagged());
        let link = report("link loss seen", self.lose_links(nic));
        let reset = self.survive_reset(nic);
        println!("{}: reset survived: {reset:?}", nic.name());
        let jumbo = CheckResult::NotTried("the other member has no jumbo ports yet");
        Row(nic, [started, served, ipv6, vlan, jumbo, link, reset, handed_over])
    }

    fn serve_through(&self, nic: NicModel, mtu: Option<u16>) -> Tried {
        let TestSetup { testbed, cluster, .. } = &self.setup;
        self.retry(|| self.machine.serve_through(testbed, cluster, nic, mtu))?;
        self.wait_until_eligible()
    }

    /// Waits until the daemon in the emulated machine runs and is eligible to become the active
    /// node.
    fn wait_until_eligible(&self) -> Tried {
        self.wait_for("the machine to be fit", || {
            let active = self.machine.run(&self.setup.testbed, "systemctl is-active holdfastd");
            active.is_ok() && self.fitness().as_deref() == Some("fit")
        })?;
        self.retry(|| self.machine.check_privileges(&self.setup.testbed))
    }

    /// Returns the health of the cluster node in the emulated machine, as node 1 reports it.
    fn fitness(&self) -> Option<String> {
        let status = self.setup.cluster.status(1).ok()?.0;
        let mut members = status.pointer("/cluster/members")?.as_array()?.iter();
        let machine = members
            .find(|member| member.get("member").and_then(Value::as_u64) == Some(MACHINE.into()))?;
        machine.get("fitness")?.as_str().map(str::to_owned)
    }

    fn owner(&self) -> Option<u8> {
        self.setup.cluster.status(1).ok()?.owner()
    }

    fn own(&self) -> Tried {
        self.hand_over_to(MACHINE)
    }

    /// Makes `member` the active node with a switchover. Retries, because the switchover is refused
    /// until every SA is ready there, and while the active node is too busy.
    fn hand_over_to(&self, member: u8) -> Tried {
        let TestSetup { testbed, cluster, .. } = &self.setup;
        let to = member.to_string();
        self.wait_for(&format!("member {member} to own"), || {
            let owner = self.owner();
            let _order = match owner {
                Some(owner) if owner == member => return true,
                Some(MACHINE) => {
                    self.machine.run(testbed, &format!("holdfast handover --to {to}")).map(drop)
                }
                Some(owner) => cluster.run_cli(owner, &["handover", "--to", &to]).map(drop),
                None => Ok(()),
            };
            false
        })
    }

    /// Starts a download while the emulated machine is the owner (active node), and finishes it
    /// after a switchover. Returns two results: whether the machine served traffic, and whether the
    /// switchover succeeded with the download intact.
    fn serve_and_hand_over(&self) -> (Tried, Tried) {
        let TestSetup { testbed, .. } = &self.setup;
        let started = self.own().and_then(|()| self.expect_connections());
        let download = match started.and_then(|()| testbed.start_download().map_err(text)) {
            Ok(download) => download,
            Err(fault) => return (Err(fault.clone()), Err(fault)),
        };
        let served = self.wait_for("some of a download", || download.bytes() > 4 << 20);
        let gone = self.hand_over_to(1);
        let ended = self.wait_for("the end of the download", || download.is_done());
        let whole = download.finish().map_err(text).and_then(|download| {
            let is_whole = download.sha256 == testbed.content.sha256;
            download.failure.map_or(Ok(()), Err)?;
            if is_whole { Ok(()) } else { Err("the download is damaged".to_owned()) }
        });
        (served, gone.and(ended).and(whole))
    }
    fn expect_connections(&self) -> Tried {
        let connections =
            short_connections(&self.setup.testbed.topology.client, 10).map_err(text)?;
        if connections.failures.is_empty() { Ok(()) } else { Err(connections.failures.join("; ")) }
    }

    /// Checks that the emulated machine answers IPv6. Neighbor solicitations are multicast, which a
    /// NIC delivers only if it is configured to.
    fn answer_ipv6(&self) -> Tried {
        self.own()?;
        self.ping(&self.far, &[&COMMON_V6.to_string()])?;
        self.ping(&self.near, &[&INSIDE_V6.to_string()])
    }

    fn answer_tagged(&self) -> Tried {
        self.own()?;
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/hardware/cards/tagged_ping.py");
        let ask = |host: &Namespace, side: Side, own: Ipv4Addr, other: Ipv4Addr| {
            let (own, other) = (own.to_string(), other.to_string());
            let words = ["/usr/bin/python3", script, side.name(), &own, &other];
            host.run(&words).map(drop).map_err(text)
        };
        ask(&self.far, Side::Outside, FAR, COMMON)?;
        ask(&self.near, Side::Inside, NEAR, INSIDE)
    }

    /// Checks that the emulated machine gives up the active role when its outside or inside link
    /// goes down, and is eligible again when the link returns.
    fn lose_links(&self, nic: NicModel) -> Tried {
        for side in [Side::Outside, Side::Inside] {
            self.own()?;
            self.machine.plug(nic, side, false).map_err(text)?;
            let loss = format!("{} port down", side.name());
            let seen = self.wait_for(&loss, || {
                self.fitness().is_some_and(|fitness| fitness.contains(&loss))
                    && self.owner() == Some(1)
            });
            let served = seen.and_then(|()| self.expect_connections());
            self.machine.plug(nic, side, true).map_err(text)?;
            served.and_then(|()| self.wait_until_eligible())?;
        }
        Ok(())
    }

    fn survive_reset(&self, nic: NicModel) -> CheckResult {
        if !nic.is_virtual_function() {
            return CheckResult::NotTried("it is no virtual function");
        }
        if let Err(fault) = self.reset(nic) {
            return CheckResult::No(fault);
        }
        let mut output = false;
        let asked = self.retry(|| {
            output = self.machine.has_received_interrupt(&self.setup.testbed, nic)?;
            Ok(())
        });
        match asked.map(|()| output) {
            Ok(true) => self.wait_until_eligible().and_then(|()| self.own()).into(),
            Ok(false) => CheckResult::NotTried(
                "the emulator did not tell the function: another member took over, and this one waits for a restart",
            ),
            Err(fault) => CheckResult::No(fault),
        }
    }

    /// Resets the NIC while the machine is the owner (active node), and checks that another member
    /// takes over.
    fn reset(&self, nic: NicModel) -> Tried {
        self.own()?;
        self.retry(|| self.machine.reset(&self.setup.testbed, nic))?;
        self.wait_for("another owner", || self.owner() == Some(1))?;
        self.expect_connections()
    }

    /// Restarts member 1 with the jumbo MTU. A cluster member is unhealthy if no other
    /// member answers its full-size probes.
    fn give_other_member_jumbo_ports(&mut self) -> Result<(), TestbedError> {
        let TestSetup { testbed, cluster, .. } = &mut self.setup;
        cluster.stop();
        cluster.change_settings(|text| {
            ["outside", "inside"].iter().enumerate().fold(text.to_owned(), |text, (port, side)| {
                // DPDK's af_packet driver refuses frames above 1518 bytes, and pcap does not.
                text.replace(
                    &format!("net_af_packet{port},iface={side}\"\n"),
                    &format!("net_pcap{port},iface={side},phy_mac=1\"\nmtu = {JUMBO_MTU}\n"),
                )
            })
        })?;
        enable_jumbo_frames(testbed.topology.member(1)?)?;
        cluster.start(testbed, 1)
    }

    fn answer_jumbo(&self, nic: NicModel) -> Tried {
        self.serve_through(nic, Some(JUMBO_MTU))?;
        self.own()?;
        let whole = ["-M", "do", "-s", JUMBO_PING];
        for (host, address) in [(&self.far, COMMON), (&self.near, INSIDE)] {
            self.ping(host, &[&whole[..], &[&address.to_string()]].concat())?;
        }
        Ok(())
    }

    fn ping(&self, host: &Namespace, words: &[&str]) -> Tried {
        let command = [&["ping", "-c", "2", "-W", "2"], words].concat();
        self.wait_for(&command.join(" "), || host.run(&command).is_ok())
    }

    /// Retries a command until it succeeds, because the emulated machine may be too busy to accept
    /// a login.
    fn retry(&self, mut command: impl FnMut() -> Result<(), TestbedError>) -> Tried {
        let mut last = Ok(());
        let obeyed = self.wait_for("the machine to obey", || {
            last = command();
            last.is_ok()
        });
        obeyed.map_err(|fault| last.map_err(text).err().unwrap_or(fault))
    }

    fn wait_for(&self, what: &str, mut condition: impl FnMut() -> bool) -> Tried {
        wait_until(what, TIMEOUT, || Ok(condition().then_some(()))).map_err(text)
    }

    /// Prints the logs of the emulated machine and of the other cluster members.
    fn print_logs(&self) {
        let journal =
            "journalctl --no-pager -u holdfastd -u holdfast-host | tail -40; dmesg | tail";
        let journal = self.machine.run(&self.setup.testbed, journal);
        println!("{}\n{}", journal.unwrap_or_else(text), self.setup.cluster.log_tail(10));
    }
}

#[expect(clippy::needless_pass_by_value, reason = "it is what `map_err` gives")]
fn text(error: TestbedError) -> String {
    error.to_string()
}

/// Enables jumbo frames on every interface of a host.
fn enable_jumbo_frames(host: &Namespace) -> Result<(), TestbedError> {
    let script =
        format!("for link in /sys/class/net/*; do ip link set ${{link##*/}} mtu {JUMBO_MTU}; done");
    host.run(&["sh", "-c", &script]).map(drop)
}
