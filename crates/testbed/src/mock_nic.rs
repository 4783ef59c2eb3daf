//! A mock NIC, which gives virtual DPDK ports the behaviour and the faults of physical NICs.
//!
//! `mock_nic.c` is preloaded into an unchanged program, which must use the system's DPDK. The mock
//! follows our reading of DPDK's drivers, so it cannot show whether that reading is right.

use crate::error::TestbedError;
use crate::process::{run, run_with_input};
use crate::tool::write_file;
use crate::wait::wait_until;
use sha2::{Digest, Sha256};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SOURCE: &str = include_str!("mock_nic.c");
/// The time within which a running program must take an order.
const ORDER_TIMEOUT: Duration = Duration::from_secs(30);

/// A failure of a running port. As on hardware, starting the port again ends it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// This transmit queue takes no frames, and the driver reports nothing.
    StuckTx(u16),
    /// This transmit queue takes frames and discards them.
    SilentTx(u16),
    /// This receive queue delivers nothing, and its frames count as missed.
    StuckRx(u16),
    /// The port passes nothing, keeps its link and raises the reset event, as an Intel VF does.
    Reset,
    /// The port loses its link.
    LinkDown,
}

/// A permanent property of a NIC or its driver. Those that affect frames apply from the port's next
/// start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quirk {
    /// A process can start the port only once.
    RefusesRestart,
    /// The driver's reset does not return until [`MockNic::finish_reset`] is called.
    HangsInReset,
    /// Reading the statistics and changing a MAC filter take this many milliseconds.
    SlowMailbox(u16),
    /// The driver is `net_ixgbe`, which reports all losses as errors of queue 0.
    Intel82599,
    /// The driver is `net_ixgbe_vf`. Only registered VLANs and unicast addresses are received, and
    /// losses are not counted.
    IntelVf,
    /// The driver is `net_ice`.
    IntelE810,
    /// The driver is `net_bnxt`.
    Broadcom,
    /// The host of an [`Self::IntelVf`] accepts filters and ignores them.
    Untrusted,
    /// The port does not send frames that have fewer bytes.
    ShortestFrame(u16),
    /// The port does not receive frames that have more bytes.
    LongestFrame(u16),
    /// The port receives no multicast.
    DropsMulticast,
    /// The driver accepts an RSS key and keeps its own.
    IgnoresRssKey,
    /// The driver accepts flow rules that never match.
    IgnoresFlowRules,
}

impl Fault {
    const fn entry(self) -> (&'static str, u16) {
        match self {
            Self::StuckTx(queue) => ("stuck-tx", queue),
            Self::SilentTx(queue) => ("silent-tx", queue),
            Self::StuckRx(queue) => ("stuck-rx", queue),
            Self::Reset => ("reset", 0),
            Self::LinkDown => ("link-down", 0),
        }
    }
}

impl Quirk {
    const fn entry(self) -> (&'static str, u16) {
        match self {
            Self::RefusesRestart => ("refuses-restart", 1),
            Self::HangsInReset => ("hangs-in-reset", 1),
            Self::SlowMailbox(ms) => ("slow-mailbox", ms),
            Self::Intel82599 => ("net_ixgbe", 1),
            Self::IntelVf => ("net_ixgbe_vf", 1),
            Self::IntelE810 => ("net_ice", 1),
            Self::Broadcom => ("net_bnxt", 1),
            Self::Untrusted => ("untrusted", 1),
            Self::ShortestFrame(bytes) => ("frame-min", bytes),
            Self::LongestFrame(bytes) => ("frame-max", bytes),
            Self::DropsMulticast => ("drops-multicast", 1),
            Self::IgnoresRssKey => ("ignores-rss-key", 1),
            Self::IgnoresFlowRules => ("ignores-flow-rules", 1),
        }
    }
}

/// The controls for the ports of one member. A port is named as in DPDK, such as `net_af_packet0`.
#[derive(Debug)]
pub struct MockNic {
    dir: PathBuf,
    variables: [String; 2],
}

impl MockNic {
    /// Creates a mock without faults, which keeps its files in `dir`.
    ///
    /// # Errors
    /// Fails without a C compiler or DPDK's headers.
    pub fn build(dir: &Path) -> Result<Self, TestbedError> {
        write_file(&dir.join("starts"), "")?;

        let preload = format!("LD_PRELOAD={}", library()?.display());
        let controls = format!("HOLDFAST_MOCK_NIC={}", dir.display());
        Ok(Self { dir: dir.to_owned(), variables: [preload, controls] })
    }

    /// Returns the command prefix that runs a program with the mock.
    pub fn wrapper(&self) -> [&str; 3] {
        let [preload, controls] = &self.variables;
        ["env", preload, controls]
    }

    /// Gives a running port a fault, and waits until the fault is in force.
    ///
    /// # Errors
    /// Fails if no running program has the port.
    pub fn inject(&self, port: &str, fault: Fault) -> Result<(), TestbedError> {
        let order = self.write("orders", port, fault.entry())?;
        let is_taken = || Ok((!order.exists()).then_some(()));
        wait_until("the mock NIC to take an order", ORDER_TIMEOUT, is_taken)
    }

    /// Gives a port a fault that returns at every start. The port need not run yet.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn inject_lasting(&self, port: &str, fault: Fault) -> Result<(), TestbedError> {
        self.write("lasting", port, fault.entry())?;
        self.write("orders", port, fault.entry()).map(drop)
    }

    /// Lets the next start of each port end its lasting faults.
    ///
    /// # Errors
    /// Fails if there is no lasting fault.
    pub fn mend(&self) -> Result<(), TestbedError> {
        let lasting = self.dir.join("lasting");
        fs::remove_dir_all(&lasting).map_err(|e| TestbedError::file("remove", &lasting, e))
    }

    /// Gives a port a quirk.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn set_quirk(&self, port: &str, quirk: Quirk) -> Result<(), TestbedError> {
        self.write("quirks", port, quirk.entry()).map(drop)
    }

    /// Ends a port's [`Quirk::HangsInReset`].
    ///
    /// # Errors
    /// Fails if the port does not have that quirk.
    pub fn finish_reset(&self, port: &str) -> Result<(), TestbedError> {
        let quirk = self.path_of("quirks", port, Quirk::HangsInReset.entry());
        fs::remove_file(&quirk).map_err(|e| TestbedError::file("remove", &quirk, e))
    }

    /// Returns how often a port has been started, by any process.
    pub fn starts(&self, port: &str) -> usize {
        self.count("starts", port)
    }

    /// Returns how often a port's driver has begun a reset.
    pub fn resets(&self, port: &str) -> usize {
        self.count("resets", port)
    }

    /// Returns how many unicast filters have been added to a port.
    pub fn added_filters(&self, port: &str) -> usize {
        self.count("filters", port)
    }

    /// Returns whether a port was polled while its driver was resetting it.
    pub fn was_polled_during_reset(&self, port: &str) -> bool {
        self.count("misuses", port) > 0
    }

    fn count(&self, list: &str, port: &str) -> usize {
        let lines = fs::read_to_string(self.dir.join(list)).unwrap_or_default();
        lines.lines().filter(|line| *line == port).count()
    }

    fn path_of(&self, list: &str, port: &str, entry: (&str, u16)) -> PathBuf {
        let (word, number) = entry;
        self.dir.join(list).join(format!("{port} {word} {number}"))
    }

    fn write(&self, list: &str, port: &str, entry: (&str, u16)) -> Result<PathBuf, TestbedError> {
        let file = self.path_of(list, port, entry);
        write_file(&file, "").map(|()| file)
    }
}

/// Returns the compiled mock. It is kept beside the test program, so that only one test compiles it.
fn library() -> Result<PathBuf, TestbedError> {
    let release = run("pkg-config", &["--modversion", "libdpdk"])?;
    let digest = hex::encode(Sha256::digest(release + SOURCE));
    let program = std::env::current_exe().map_err(|e| TestbedError::io("find this program", e))?;
    let library = program.with_file_name(format!("mock-nic-{digest}.so"));

    let lock = File::create(library.with_extension("lock")).and_then(|it| it.lock().map(|()| it));
    let _lock = lock.map_err(|e| TestbedError::file("lock", &library, e))?;
    if library.exists() {
        return Ok(library);
    }

    let flags = run("pkg-config", &["--cflags", "--libs", "libdpdk"])?;
    let partial = library.with_extension("partial").display().to_string();
    let mut arguments = vec!["-shared", "-fPIC", "-O1", "-o", &partial, "-x", "c", "-"];
    arguments.extend(flags.split_whitespace());
    run_with_input("cc", &arguments, SOURCE)?;

    fs::rename(&partial, &library).map_err(|e| TestbedError::file("create", &library, e))?;
    Ok(library)
}
