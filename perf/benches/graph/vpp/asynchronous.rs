//! Measures one tunnel on two VPP workers that share their cipher work.

use super::configuration::{Mode, interfaces};
use super::process::{GENERATOR, Node, Vpp, passed};
use crate::support::clock::Tsc;
use crate::support::frames::Load;
use crate::support::setup::Direction;
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::path::Path;
use std::thread;
use std::time::Duration;

/// The duration of one measurement. The commands at its ends stop the workers for a few milliseconds.
const RUN: Duration = Duration::from_millis(300);
const WORKERS: usize = 2;

/// A VPP in asynchronous mode. Its workers never sleep, so it is suspended between its runs.
pub(crate) struct AsyncVpp {
    vpp: Vpp,
    directions: Vec<Direction>,
    engines: Vec<&'static str>,
    version: String,
    workers: Vec<Pid>,
}

impl AsyncVpp {
    pub(crate) fn start(build: &Path, directions: &[Direction], load: &Load) -> Self {
        let vpp = Vpp::start(build, directions, load, Mode::Asynchronous);
        let threads = vpp.vppctl("show threads");
        let thread_id = |line: &str| Pid::from_raw(line.split_whitespace().nth(3)?.parse().ok()?);
        let workers = threads.lines().filter(|line| line.contains("vpp_wk_"));
        let workers: Vec<_> = workers.filter_map(thread_id).collect();
        assert_eq!(workers.len(), WORKERS, "{threads}");
        let engines: Vec<_> = vpp.engines().into_iter().filter(|it| vpp.select(it)).collect();
        assert!(!engines.is_empty(), "no VPP engine has {}", load.algorithm.name());
        let version = vpp.version();
        kill_process(vpp.pid(), Signal::STOP).expect("VPP runs");
        Self { vpp, directions: directions.into(), engines, version, workers }
    }

    /// Returns the version and the name of each engine, in the order of the result of `run`.
    pub(crate) fn engines(&self) -> Vec<String> {
        self.engines.iter().map(|engine| format!("{} {engine}", self.version)).collect()
    }

    /// Returns the elapsed cycles per packet with each engine, with the first worker on `cpu`.
    pub(crate) fn run(&self, cpu: usize, tsc: Tsc) -> Vec<f64> {
        for (at, worker) in self.workers.iter().enumerate() {
            let mut cpus = CpuSet::new();
            cpus.set((cpu + at) % WORKERS);
            sched_setaffinity(Some(*worker), &cpus).expect("VPP's worker is pinned");
        }
        kill_process(self.vpp.pid(), Signal::CONT).expect("VPP runs");
        let cycles = self.engines.iter().map(|engine| self.measure(engine, tsc)).collect();
        kill_process(self.vpp.pid(), Signal::STOP).expect("VPP runs");
        cycles
    }

    fn measure(&self, engine: &str, tsc: Tsc) -> f64 {
        assert!(self.vpp.select(engine));
        self.vpp.vppctl("packet-generator enable-stream");
        self.vpp.vppctl("clear runtime");
        thread::sleep(RUN);
        let runtime = self.vpp.vppctl("show runtime");
        self.vpp.vppctl("packet-generator disable-stream");

        let nodes: Vec<_> = runtime.lines().filter_map(Node::parse).collect();
        let sent =
            self.directions.iter().map(|it| passed(&nodes, &format!("{}-tx", interfaces(*it).1)));
        let (sent, generated) = (sent.sum::<u64>() as f64, passed(&nodes, GENERATOR) as f64);
        // VPP drops a few batches whenever one worker is descheduled.
        assert!(sent > 0.8 * generated, "VPP drops packets: {}", self.vpp.vppctl("show errors"));
        let ciphers = nodes.iter().filter(|node| node.name == "crypto-deq" && node.packets > 0);
        assert_eq!(ciphers.count(), WORKERS, "both workers run the cipher: {runtime}");

        let rate = |line: &str| line.split_once(", out ")?.1.split_once(',')?.0.parse::<f64>().ok();
        let packets_per_s: f64 = runtime.lines().filter_map(rate).sum();
        // Holdfast's frames are not generated during its timing, so VPP's generator is not counted.
        let generators = nodes.iter().filter(|node| node.name == GENERATOR);
        let generating: f64 = generators.map(|it| it.cycles_per_packet * it.packets as f64).sum();
        tsc.cycles(Duration::from_secs(1)) / packets_per_s
            - generating / sent / self.directions.len() as f64
    }
}
