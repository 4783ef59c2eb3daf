//! `holdfast host test-nic` on two mock NICs that a veth pair connects.

use holdfast_testbed::mock_nic::{Fault, MockNic, Quirk};
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::wait::wait_until;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::error::Error;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tempfile::TempDir;

type Tried<T = ()> = Result<T, Box<dyn Error>>;

const A: &str = "net_af_packet0";
const B: &str = "net_af_packet1";
const DEVICES: [&str; 2] = ["net_af_packet0,iface=a0,qpairs=2", "net_af_packet1,iface=b0,qpairs=2"];

struct Bench {
    host: Namespace,
    nic: MockNic,
    _dir: TempDir,
}

impl Bench {
    fn new(name: &str, faults: &[(&str, Fault)], quirks: &[(&str, Quirk)]) -> Tried<Self> {
        let host = Namespace::create(&format!("test-nic-{name}-{}", std::process::id()))?;
        host.ip_batch("link add a0 type veth peer name b0\nlink set a0 up\nlink set b0 up\n")?;

        let dir = tempfile::tempdir()?;
        let nic = MockNic::build(dir.path())?;
        faults.iter().try_for_each(|(port, fault)| nic.inject_lasting(port, *fault))?;
        quirks.iter().try_for_each(|(port, quirk)| nic.set_quirk(port, *quirk))?;
        Ok(Self { host, nic, _dir: dir })
    }

    fn start(&self, devices: [&str; 2], options: &str) -> Tried<Child> {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", self.host.name()]).args(self.nic.wrapper());
        command
            .arg(env!("CARGO_BIN_EXE_holdfast"))
            .args(["--json", "host", "test-nic"])
            .args(devices);
        Ok(command
            .args(options.split(' '))
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?)
    }

    fn run(&self) -> Tried<Report> {
        Report::of(self.start(DEVICES, "--wait 1 --vlan 100")?)
    }

    fn assert_refused(&self, devices: [&str; 2], options: &str, code: i32, reason: &str) -> Tried {
        let output = self.start(devices, options)?.wait_with_output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        assert!(output.status.code() == Some(code) && text.contains(reason), "{reason}: {text}");
        Ok(())
    }
}

/// The command's results as lines such as `fault A link: down`.
#[derive(Debug)]
struct Report {
    code: Option<i32>,
    lines: Vec<String>,
}

impl Report {
    fn of(command: Child) -> Tried<Self> {
        let output = command.wait_with_output()?;
        let json: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let results = json["results"].as_array().ok_or_else(|| format!("{output:?}"))?;

        let line = |result: &Value| {
            let [verdict, port, check, what] =
                ["verdict", "port", "check", "what"].map(|it| result[it].as_str().unwrap_or("-"));
            let line = format!("{verdict} {port} {check}: {what}");
            line.replace(DEVICES[0], "A").replace(DEVICES[1], "B")
        };
        let lines = results.iter().map(line).chain([json["messages"].to_string()]).collect();
        Ok(Self { code: output.status.code(), lines })
    }

    /// Checks that the report has lines with these beginnings, and no other fault.
    #[track_caller]
    fn assert_has(&self, expected: &[&str]) {
        for start in expected {
            assert!(self.lines.iter().any(|it| it.starts_with(start)), "{start}: {self:#?}");
        }

        let faults = expected.iter().filter(|it| it.starts_with("fault")).count();
        let found = self.lines.iter().filter(|it| it.starts_with("fault")).count();
        assert_eq!(
            (found, self.code),
            (faults, Some(if faults == 0 { 0 } else { 3 })),
            "{self:#?}"
        );
    }
}

#[test]
fn test_nic_passes_with_the_82599s_loss_counter_and_with_padding_for_broadcom() -> Tried {
    let quirks = [(A, Quirk::Intel82599), (B, Quirk::Broadcom), (B, Quirk::ShortestFrame(60))];
    Bench::new("good", &[], &quirks)?.run()?.assert_has(&[
        "info A driver: net_ixgbe",
        "info A firmware: mock 1.0",
        "info A settings: queues = 2, mtu = 1500",
        "info A time for RSS key",
        "ok A queues: every queue receives",
        "ok A frame sizes: frames of 42 to 1514 bytes",
        "ok A ESP: RSS chooses",
        "ok A ESP in UDP: RSS chooses",
        "ok A ESP over IPv6: RSS chooses",
        "ok A ESP in UDP over IPv6: RSS chooses",
        "ok A cleartext for clients",
        "ok A cleartext for NAT",
        "advice A cleartext for sites: the NIC cannot",
        "ok A ring overflow",
        "ok B ring overflow",
        "ok B queues after a restart",
    ]);
    Ok(())
}

#[test]
fn test_nic_tells_a_trusted_virtual_function_from_an_untrusted_one() -> Tried {
    let quirks = [
        (A, Quirk::IntelVf),
        (A, Quirk::SlowMailbox(50)),
        (A, Quirk::IgnoresFlowRules),
        (B, Quirk::IntelVf),
        (B, Quirk::Untrusted),
    ];
    Bench::new("vf", &[], &quirks)?.run()?.assert_has(&[
        "ok A VLAN 100",
        "ok A virtual MAC",
        "advice A time for MAC filter",
        "advice A time for statistics",
        "advice A ESP: the flow rules have no effect",
        "advice A cleartext for sites: the NIC cannot",
        "advice A ring overflow",
        "fault B VLAN 100: frames of 42 to 1514 bytes from A are lost; allow the VLAN",
        "fault B virtual MAC: frames to a second address are lost",
    ]);
    Ok(())
}

#[test]
fn test_nic_names_lost_sizes_lost_multicast_wrong_steering_and_a_refused_restart() -> Tried {
    let quirks = [
        (A, Quirk::ShortestFrame(52)),
        (A, Quirk::LongestFrame(1_514)),
        (A, Quirk::DropsMulticast),
        (B, Quirk::IgnoresRssKey),
        (B, Quirk::RefusesRestart),
    ];
    Bench::new("quirks", &[], &quirks)?.run()?.assert_has(&[
        "fault B frame sizes: frames of 42 to 51 bytes from A are lost; the sending port does not pad",
        "fault B VLAN 100: frames of 42 to 47 bytes",
        "fault A VLAN 100: frames of 1511 to 1514 bytes",
        "fault A multicast",
        "fault B ESP:",
        "fault B ESP in UDP:",
        "fault B ESP over IPv6:",
        "fault B ESP in UDP over IPv6:",
        "fault B cleartext for clients",
        "fault B cleartext for NAT",
        "fault B restart: rte_eth_dev_start failed",
    ]);
    Ok(())
}

#[test]
fn test_nic_names_a_rule_for_sites_that_has_no_effect() -> Tried {
    let quirks = [(A, Quirk::IntelE810), (A, Quirk::IgnoresFlowRules)];
    let report = Bench::new("rules", &[], &quirks)?.run()?;
    report.assert_has(&["advice A cleartext for sites: the flow rule has no effect"]);
    Ok(())
}

#[test]
fn test_nic_names_each_dead_queue() -> Tried {
    let faults = [(A, Fault::StuckTx(1)), (B, Fault::SilentTx(0)), (B, Fault::StuckRx(1))];
    Bench::new("queues", &faults, &[])?.run()?.assert_has(&[
        "fault A queues: transmit queue 1 does not take frames",
        "fault B queues: transmit queue 0 takes frames, but none arrives",
        "fault B queues: receive queue 1 delivers nothing",
    ]);
    Ok(())
}

#[test]
fn test_nic_names_a_reset_and_a_lost_link() -> Tried {
    let bench = Bench::new("lost", &[(A, Fault::Reset), (B, Fault::LinkDown)], &[])?;
    bench.run()?.assert_has(&["fault A reset", "fault B link: down"]);
    Ok(())
}

#[test]
fn test_nic_refuses_open_ports_and_restores_them_after_a_signal() -> Tried {
    let bench = Bench::new("signal", &[(A, Fault::LinkDown)], &[])?;
    let settings = || bench.host.run(&["cat", "/sys/class/net/a0/mtu", "/sys/class/net/a0/flags"]);
    let before = settings()?;

    let command = bench.start(DEVICES, "--wait 600 --mtu 1400")?;
    let has_started = || Ok((bench.nic.starts(B) > 0).then_some(()));
    wait_until("the ports to start", Duration::from_secs(60), has_started)?;
    assert_ne!(settings()?, before);
    bench.assert_refused(DEVICES, "--wait 1", 1, "a0 is in use: holdfastd (process ")?;

    kill_process(Pid::from_child(&command), Signal::TERM)?;
    Report::of(command)?.assert_has(&["fault - test: the test did not finish: it was interrupted"]);
    assert_eq!(settings()?, before);
    Ok(())
}

#[test]
fn test_nic_refuses_bad_arguments_and_interfaces_that_the_kernel_uses() -> Tried {
    let bench = Bench::new("used", &[], &[])?;
    for (second, options, code, reason) in [
        ("b0", "--wait 1", 2, "ethtool -i"),
        ("net_af_packet1,iface=a0", "--wait 1", 2, "the same port"),
        ("net_bonding0,mode=1", "--wait 1", 2, "link by link"),
        (DEVICES[1], "--queues 3", 2, "power of two"),
        ("net_af_packet1,iface=c0", "--wait 1", 1, "does not exist"),
    ] {
        bench.assert_refused([DEVICES[0], second], options, code, reason)?;
    }

    for (change, reason) in [
        ("link add br0 type bridge\nlink set b0 master br0\n", "it is part of br0"),
        ("route add 192.0.2.0/24 dev b0 table 7\n", "it has a route"),
        ("address add 192.0.2.1/32 dev b0\n", "it has the address 192.0.2.1"),
    ] {
        bench.host.ip_batch(change)?;
        bench.assert_refused(DEVICES, "--wait 1", 1, &format!("b0 is in use: {reason}"))?;
    }
    assert_eq!(bench.nic.starts(A), 0);
    Ok(())
}
