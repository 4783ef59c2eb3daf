//! Bootstraps a cluster as a new user would, with `holdfast cluster new` and no handwritten
//! configuration. Needs root.
#![allow(
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a test's helper fails its test and prints what it found"
)]

#[path = "../../support/common/mod.rs"]
mod common;
mod init;

use common::{TIMEOUT, programs};
use holdfast_testbed::guest::{Guest, Location};
use holdfast_testbed::peer::Connection;
use holdfast_testbed::process::{Process, run};
use holdfast_testbed::testbed::{Testbed, TestbedOptions};
use holdfast_testbed::topology::{COMMON, INSIDE, Size};
use holdfast_testbed::wait::wait_until;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

/// The peer's address on the outside network.
const PEER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 77);

const WORDS: &str = "--member m1=10.99.0.1 --member m2=10.99.0.2 --member m3=10.99.0.3 \
    --common 198.51.100.100/24 --inside 192.0.2.100/24 \
    --ports net_af_packet0,iface=outside,net_af_packet1,iface=inside \
    --target web1=192.0.2.11 --target web2=192.0.2.12 --connection road=10.77.0.0/16";

/// Starts a cluster member from its generated directory. Changes only the settings that three
/// members on one machine cannot share.
fn start(testbed: &Testbed, lab: &Path, number: u8) -> Process {
    let dir = lab.join(format!("m{number}"));
    let file = dir.join("holdfast.toml");
    let text = fs::read_to_string(&file).expect("the file is read");
    let own = "data_dir = \"data\"\nsocket = \"socket\"";
    let text = text.replacen("data_dir = \"/var/lib/holdfast\"", own, 1);
    // The machine may be busy.
    let text = text.replacen("[cluster]\n", "[cluster]\ntiming = \"relaxed\"\n", 1);
    fs::write(&file, text).expect("the file is written");
    let program = programs().holdfastd;
    let words = [program.as_os_str(), "--config".as_ref(), file.as_os_str()];
    let namespace = testbed.topology.member(number).expect("a member");
    Process::start(namespace, "holdfastd", &dir.join("log"), &[], &words)
        .expect("the program starts")
}

/// Removes the testbed's own setup from a target (backend server) and runs the generated setup
/// script instead.
fn make_target(testbed: &Testbed, lab: &Path, number: u8) {
    let target = testbed.topology.target(number).expect("a target");
    let forget = format!("addr del {COMMON}/32 dev lo\nroute del 10.77.0.0/16 via {INSIDE}\n");
    target.ip_batch(&forget).expect("the ip commands succeed");
    let script = lab.join("targets.sh").display().to_string();
    target.run(&["sh", &script]).expect("the setup script succeeds");
}

#[test]
fn config_files_generated_by_the_cluster_new_command_give_a_working_tunnel() {
    let (size, bytes) = (Size { members: 3, targets: 2 }, 1 << 20);
    let options = TestbedOptions { size, large_file_bytes: bytes, limit_bytes_per_s: bytes };
    let testbed = Testbed::build(&options).expect("the testbed starts");
    let lab = testbed.dir("lab");
    let holdfast = programs().holdfast.display().to_string();
    let dir = lab.display().to_string();
    let words: Vec<_> =
        ["cluster", "new", &dir].into_iter().chain(WORDS.split_whitespace()).collect();
    println!("{}", run(&holdfast, &words).expect("it is written"));
    for member in ["m1", "m2", "m3"] {
        let file = lab.join(member).join("holdfast.toml").display().to_string();
        let verdict =
            run(&holdfast, &["config", "check", &file]).expect("the configuration is valid");
        assert!(verdict.contains("of 3, 1 connection, 2 targets"), "{verdict}");
    }
    [1, 2].into_iter().for_each(|number| make_target(&testbed, &lab, number));
    let mut members: Vec<_> = (1..=3).map(|number| start(&testbed, &lab, number)).collect();
    let socket = lab.join("m1/socket").display().to_string();
    wait_until("a cluster that is whole", TIMEOUT, || {
        members.iter_mut().try_for_each(Process::expect_running)?;
        Ok(run(&holdfast, &["--socket", &socket, "status"]).ok())
    })
    .inspect_err(|_| members.iter().for_each(|member| println!("{}", member.log_tail(20))))
    .expect("every member serves");
    wait_until("a first revision that has fail_open", TIMEOUT, || {
        let shown = run(&holdfast, &["--socket", &socket, "config", "show", "--json"]).ok();
        let shown = shown.filter(|text| text.contains("fail_open = true"));
        let shown = shown.and_then(|text| serde_json::from_str::<serde_json::Value>(&text).ok());
        Ok(shown.filter(|shown| shown.get("revision").is_some_and(|revision| revision == 1)))
    })
    .expect("the cluster takes the members' files");

    let peer = Guest::start(&testbed, "peer", Location::Outside(PEER), &Connection::default());
    let peer = peer.expect("the peer boots");
    let file = testbed.dir("peer").join("swanctl/swanctl.conf");
    fs::copy(lab.join("peers/road/swanctl.conf"), file).expect("the file is written");
    peer.run("ip addr add 10.77.0.5/32 dev lo\n").expect("it has an inner address");
    peer.control("--load-all").expect("strongSwan takes it");
    // The first packet triggers the IKE negotiation.
    let download = format!(
        "exec 3<>/dev/tcp/{COMMON}/80\nprintf 'GET /large HTTP/1.0\\r\\n\\r\\n' >&3\n\
         while IFS= read -r line <&3 && [ \"$line\" != $'\\r' ]; do :; done\nsha256sum <&3\n"
    );
    let loaded = peer.run(&download).inspect_err(|_| {
        println!("{}", peer.log_tail(40));
        members.iter().for_each(|member| println!("{}", member.log_tail(20)));
    });
    assert!(loaded.expect("a download").contains(&testbed.content.sha256));
    let sas = peer.control("--list-sas").expect("swanctl lists");
    assert!(sas.contains("lab: #1, ESTABLISHED") && sas.contains("INSTALLED, TUNNEL"), "{sas}");
}
