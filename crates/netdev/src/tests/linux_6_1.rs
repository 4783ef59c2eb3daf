//! Repeats tests on user-mode Linux, which in Debian 12 is the oldest supported kernel. Its BPF verifier
//! is stricter than later ones, and it has no tc links and no virtio header for merged UDP.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

/// Boots the kernel with the init script `$0`. If that kernel dies, its programs' system calls go to the
/// host, so they get a read-only file system and namespaces of their own.
const BOOT: &str = r#"
findmnt --list --noheadings --output TARGET --types nonsfs | while read -r point; do
  mount -o remount,bind,ro "$point" || [ "$point" != / ]
done
mount -t tmpfs guest /run
printf %s "$0" >/run/init; chmod +x /run/init
TMPDIR=/run exec linux.uml mem=256M rootfstype=hostfs rootflags=/ ro con=null con0=null,fd:1 quiet \
  uml_dir=/run/ init=/run/init"#;

const INIT: &str = "#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
mount -t proc proc /proc; mount -t tmpfs dev /dev
mkdir /dev/net /dev/lib; ln -s /usr/lib/uml/modules /dev/lib/modules
mknod /dev/null c 1 3; mknod /dev/net/tun c 10 200
modprobe -d /dev -a ipv6 veth tun sch_ingress cls_bpf";

const TESTS: [&str; 9] = [
    "ike_ports::kernel_flow_",
    "esp::joined_esp_",
    "ports::new_socket_",
    "merged_udp_",
    "host::clear_",
    "port_guard_keeps_",
    "ports::nat_port_",
    "ports::tcp_sockets_",
    "ports::tcp_connections_",
];

#[test]
fn filter_and_routes_work_on_the_oldest_supported_kernel() {
    let program = std::env::current_exe().unwrap();
    // Setting the terminal's attributes waits for its output. The kernel panics when init ends.
    let init =
        format!("{INIT}\n'{}' --color never {}\nstty sane", program.display(), TESTS.join(" "));
    let mut boot = Command::new("setpriv");
    boot.args("--pdeathsig KILL unshare --mount --net --pid --kill-child setsid sh -ec".split(' '));
    let mut guest =
        boot.args([BOOT, &init]).stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(guest.stdout.take().unwrap()).lines().map_while(Result::ok);
    let console = Vec::from_iter(lines.take_while(|it| !it.contains("Kernel panic"))).join("\n");
    guest.kill().and(guest.wait()).unwrap();
    assert!(console.contains(&format!("ok. {} passed", TESTS.len())), "{console}");
}
