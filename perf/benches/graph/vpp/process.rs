//! Runs a VPP process and reads the statistics of its graph nodes.

use super::PACKETS;
use super::configuration::{self, Mode};
use crate::support::frames::{Frames, Load};
use crate::support::pcap;
use crate::support::setup::Direction;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The VPP crypto engines that may have the fastest AES-GCM.
const ENGINES: [&str; 2] = ["native", "ipsecmb"];
/// The timeout for VPP's startup and for one benchmark run.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between status queries. Each query takes VPP's only thread away from processing
/// packets.
const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// The VPP node that takes the place of a NIC driver.
pub(super) const GENERATOR: &str = "pg-input";

/// A running VPP process, which is terminated when dropped.
pub(super) struct Vpp {
    child: Child,
    control: PathBuf,
    dir: TempDir,
    algorithms: Vec<String>,
}

/// The statistics of one VPP graph node, parsed from a line of `show runtime`.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) packets: u64,
    pub(super) cycles_per_packet: f64,
}

impl Vpp {
    /// Starts the VPP in the directory `build` and waits until its tunnels are configured.
    pub(super) fn start(build: &Path, directions: &[Direction], load: &Load, mode: Mode) -> Self {
        let dir = tempfile::tempdir().expect("there is room for files");
        let file = |name: &str| dir.path().join(name);
        for direction in directions {
            let plain = Frames::plain(load);
            let frames = match direction {
                Direction::Decrypt => Frames::esp(load, plain.len(), true),
                Direction::Encrypt => plain,
            };
            let frames: Vec<_> = (0..frames.len()).map(|n| frames.get(n).to_vec()).collect();
            pcap::write(&file(direction.name()), &frames);
        }
        let write = |name, text| fs::write(file(name), text).expect("a file can be written");
        write("commands", configuration::commands(directions, load, mode, dir.path()));
        write("startup", configuration::startup(dir.path(), mode));
        let log = File::create(file("log")).expect("a file can be written");
        let child = Command::new(build.join("bin/vpp"))
            .arg("-c")
            .arg(file("startup"))
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a descriptor"))
            .stderr(log)
            .spawn()
            .expect("VPP starts");
        let algorithms = configuration::algorithms(load);
        let vpp = Self { child, control: build.join("bin/vppctl"), dir, algorithms };
        vpp.wait_for("its start", || vpp.vppctl("show interface").contains("loop0").then_some(()));
        vpp
    }

    pub(super) fn version(&self) -> String {
        self.vppctl("show version").split(" built").next().unwrap_or_default().to_owned()
    }

    /// Returns the entries of [`ENGINES`] that this VPP build provides.
    pub(super) fn engines(&self) -> Vec<&'static str> {
        let all = self.vppctl("show crypto engines");
        let engines: Vec<_> = ENGINES.into_iter().filter(|name| all.contains(name)).collect();
        assert!(!engines.is_empty(), "this VPP has none of the engines {ENGINES:?}: {all}");
        engines
    }

    /// Makes VPP use a crypto engine, and returns whether that engine has the SAs' algorithm.
    pub(super) fn select(&self, engine: &str) -> bool {
        // Without `simple`, VPP accepts the command and changes nothing.
        let set = |name| self.vppctl(&format!("set crypto handler {name} {engine} simple"));
        self.algorithms.iter().all(|name| set(name).trim().is_empty())
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_child(&self.child)
    }

    /// Performs one VPP benchmark run with the crypto engine `engine`, and returns the CPU cycles
    /// per packet. Panics unless every packet is forwarded.
    pub(super) fn run(&self, engine: &str, direction: Direction) -> f64 {
        assert!(self.select(engine), "VPP's engine {engine} lacks {:?}", self.algorithms);
        self.vppctl("clear runtime");
        self.vppctl("packet-generator enable-stream");
        let nodes = self.wait_for("the end of a run", || {
            let nodes: Vec<_> =
                self.vppctl("show runtime").lines().filter_map(Node::parse).collect();
            (passed(&nodes, GENERATOR) >= PACKETS).then_some(nodes)
        });
        let (_, to) = configuration::interfaces(direction);
        for node in [format!("esp4-{}-tun", direction.name()), format!("{to}-tx")] {
            let count = passed(&nodes, &node);
            assert_eq!(count, PACKETS, "through {node}: {}", self.vppctl("show errors"));
        }
        let graph = nodes.iter().filter(|node| node.name != GENERATOR);
        graph.map(|node| node.cycles_per_packet * node.packets as f64).sum::<f64>() / PACKETS as f64
    }

    pub(super) fn vppctl(&self, command: &str) -> String {
        let mut control = Command::new(&self.control);
        control.arg("-s").arg(self.dir.path().join("cli")).args(command.split(' '));
        let output = control.stdin(Stdio::null()).output().expect("vppctl starts");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn wait_for<T>(&self, what: &str, look: impl Fn() -> Option<T>) -> T {
        let start = Instant::now();
        loop {
            thread::sleep(POLL_INTERVAL);
            if let Some(found) = look() {
                return found;
            }
            let log = || fs::read_to_string(self.dir.path().join("log")).unwrap_or_default();
            assert!(start.elapsed() < TIMEOUT, "VPP never came to {what}: {}", log());
        }
    }
}

impl Drop for Vpp {
    fn drop(&mut self) {
        // On SIGTERM, VPP removes its shared memory.
        for signal in [Signal::CONT, Signal::TERM] {
            let _gone = kill_process(self.pid(), signal);
        }
        let _ended = self.child.wait();
    }
}

/// Returns the packets that have passed a node, on all threads.
pub(super) fn passed(nodes: &[Node], name: &str) -> u64 {
    nodes.iter().filter(|node| node.name == name).map(|node| node.packets).sum()
}

impl Node {
    /// Parses a line with the columns name, state, calls, packets, suspends, cycles per packet and
    /// packets per call. The state can consist of several words.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [name, .., packets, _, cycles, _] = *words else { return None };
        let (packets, cycles_per_packet) = (packets.parse().ok()?, cycles.parse().ok()?);
        Some(Self { name: name.to_owned(), packets, cycles_per_packet })
    }
}
