//! Injects faults into members and reverts them.

use super::disk::{Disk, Stall};
use super::fault::Fault;
use crate::cleanup::temp_dir_in;
use crate::error::TestbedError;
use crate::impair::Link;
use crate::member::Cluster;
use crate::packet_filter::{FilterDirection, add_drop_rule, remove_rules};
use crate::process::run;
use crate::testbed::Testbed;
use crate::time::Timestamp;
use crate::wait::sleep_for;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// The name of the nftables rules that cut a cluster member off from the others in one direction.
const PARTITION_RULES: &str = "chaos";
/// A command prefix that restarts a member with its clocks shifted by days.
const SHIFTED_CLOCK: [&str; 5] =
    ["unshare", "--time", "--boottime=777777", "--monotonic=777777", "--"];
/// A Python script that stops a single thread with ptrace for a given number of seconds.
const STOP_THREAD: &str = "
import ctypes, os, sys, time
libc = ctypes.CDLL(None, use_errno=True)
libc.ptrace.argtypes = [ctypes.c_long, ctypes.c_long, ctypes.c_void_p, ctypes.c_void_p]
SEIZE, INTERRUPT, WALL = 0x4206, 0x4207, 0x40000000
thread = int(sys.argv[1])
if libc.ptrace(SEIZE, thread, None, None) or libc.ptrace(INTERRUPT, thread, None, None):
    sys.exit(os.strerror(ctypes.get_errno()))
os.waitpid(thread, WALL)
time.sleep(float(sys.argv[2]))
";

/// An injector of faults into the test cluster's members. It owns the members' disks.
#[derive(Debug)]
pub struct FaultInjector {
    // Drop order matters: disks must be unmounted before their images are removed.
    disks: BTreeMap<u8, Disk>,
    _images: TempDir,
}

impl FaultInjector {
    /// Gives every member of the test cluster its own disk, into which faults can be injected. Call
    /// this before the members start.
    ///
    /// # Errors
    /// Fails if a disk cannot be created or mounted.
    pub fn prepare(testbed: &Testbed) -> Result<Self, TestbedError> {
        let images = temp_dir_in(Path::new(crate::cleanup::TMPFS_DIR))?;
        let mut disks = BTreeMap::new();
        for number in (1..).take(testbed.topology.members.len()) {
            let image = images.path().join(format!("m{number}.img"));
            let disk = Disk::mount_new(&image, &testbed.dir(&format!("m{number}/data")))?;
            disks.insert(number, disk);
        }
        Ok(Self { disks, _images: images })
    }

    /// Returns the disk of the test cluster's member `number`.
    ///
    /// # Errors
    /// Fails if there is no such member.
    pub fn disk(&self, number: u8) -> Result<&Disk, TestbedError> {
        self.disks.get(&number).ok_or(TestbedError::Interrupted)
    }

    /// Injects `fault` into the test cluster's `member`. Returns the start time and, for a slow or
    /// stalled disk, a guard that ends the fault when it is dropped. Switchovers are requested
    /// elsewhere.
    ///
    /// # Errors
    /// Fails if the testbed cannot inject the fault.
    pub fn inject(
        &self,
        testbed: &Testbed,
        cluster: &mut Cluster,
        member: u8,
        fault: Fault,
        duration: Duration,
    ) -> Result<(Timestamp, Option<Stall>), TestbedError> {
        let at = match fault {
            Fault::Kill | Fault::KillTwice | Fault::ClockJump => cluster.kill(member),
            Fault::Zombie | Fault::KernelPanic => cluster.signal(member, Signal::STOP),
            Fault::PowerOff => {
                let at = cluster.kill(member)?;
                Link::ALL
                    .into_iter()
                    .try_for_each(|link| set_link(testbed, member, link, false))?;
                Ok(at)
            }
            Fault::LinkDown(link) => {
                let at = Timestamp::now();
                set_link(testbed, member, link, false).map(|()| at)
            }
            Fault::Deaf | Fault::Mute => {
                let at = Timestamp::now();
                partition_one_way(testbed, member, fault == Fault::Deaf).map(|()| at)
            }
            Fault::FullDisk => {
                let at = Timestamp::now();
                self.disk(member)?.fill().map(|()| at)
            }
            Fault::FailingDisk => {
                let at = Timestamp::now();
                self.disk(member)?.inject_error().map(|()| at)
            }
            Fault::StuckWorker => stop_worker(testbed, cluster, member, duration),
            Fault::Handover => Ok(Timestamp::now()),
            Fault::Impaired(link, how) => {
                let at = Timestamp::now();
                how.begin(&testbed.topology, member, link).map(|()| at)
            }
            Fault::SlowDisk => {
                return Ok((Timestamp::now(), Some(self.disk(member)?.slow_down()?)));
            }
            Fault::StalledDisk => return Ok((Timestamp::now(), Some(self.disk(member)?.stall()?))),
        };
        Ok((at?, None))
    }

    /// Reverts `fault`. Afterwards the member is running, and its links and disk are healthy.
    ///
    /// # Errors
    /// Fails if the testbed cannot revert the fault.
    pub fn revert(
        &mut self,
        testbed: &Testbed,
        cluster: &mut Cluster,
        member: u8,
        fault: Fault,
    ) -> Result<(), TestbedError> {
        match fault {
            Fault::Kill | Fault::KillTwice => cluster.reap(member),
            Fault::KernelPanic => {
                cluster.kill(member)?;
                cluster.reap(member)
            }
            Fault::ClockJump => {
                cluster.reap(member)?;
                return cluster.start_wrapped(testbed, member, &SHIFTED_CLOCK);
            }
            Fault::Zombie => return cluster.signal(member, Signal::CONT).map(drop),
            Fault::PowerOff => {
                Link::ALL.into_iter().try_for_each(|link| set_link(testbed, member, link, true))?;
                cluster.reap(member)
            }
            Fault::LinkDown(link) => return set_link(testbed, member, link, true),
            Fault::Deaf | Fault::Mute => {
                return remove_rules(testbed.topology.member(member)?, PARTITION_RULES);
            }
            Fault::FullDisk => self.disk(member)?.free_space(),
            Fault::FailingDisk => {
                // However the member reacted to the error, it needs a restart to use the repaired
                // disk.
                if cluster.process_id(member).is_some() {
                    cluster.kill(member)?;
                }
                cluster.reap(member)?;
                self.disks.get_mut(&member).ok_or(TestbedError::Interrupted)?.repair()
            }
            Fault::Impaired(link, how) => return how.end(&testbed.topology, member, link),
            Fault::StuckWorker | Fault::Handover | Fault::SlowDisk | Fault::StalledDisk => {
                return Ok(());
            }
        }?;
        restart_if_ended(testbed, cluster, member).map(drop)
    }
}

/// Restarts `member` if it is not running, and returns whether it was restarted.
///
/// # Errors
/// Fails if the member cannot start.
pub fn restart_if_ended(
    testbed: &Testbed,
    cluster: &mut Cluster,
    member: u8,
) -> Result<bool, TestbedError> {
    if cluster.process_id(member).is_some() {
        return Ok(false);
    }
    cluster.reap(member)?;
    cluster.start(testbed, member)?;
    Ok(true)
}

/// Sets the far end of a link up or down. A link that is down has no carrier, as if its cable were
/// pulled.
fn set_link(testbed: &Testbed, member: u8, link: Link, up: bool) -> Result<(), TestbedError> {
    let state = if up { "up" } else { "down" };
    testbed.topology.bridges.ip_batch(&format!("link set {} {state}\n", link.far_end(member)))
}

fn partition_one_way(testbed: &Testbed, member: u8, incoming: bool) -> Result<(), TestbedError> {
    let host = testbed.topology.member(member)?;
    match incoming {
        true => add_drop_rule(host, PARTITION_RULES, FilterDirection::In, "iifname mgmt"),
        false => add_drop_rule(host, PARTITION_RULES, FilterDirection::Out, "oifname mgmt"),
    }
}

/// Stops a member's first worker thread for `duration`.
fn stop_worker(
    testbed: &Testbed,
    cluster: &mut Cluster,
    member: u8,
    duration: Duration,
) -> Result<Timestamp, TestbedError> {
    let fault = |detail: String| TestbedError::Answer { program: "testbed".to_owned(), detail };
    let id = cluster.process_id(member);
    let id = id.ok_or_else(|| fault(format!("member {member} does not run")))?;
    let thread = worker_thread(id).ok_or_else(|| fault("found no worker thread".to_owned()))?;
    let script = testbed.dir("stop-thread.py");
    fs::write(&script, STOP_THREAD).map_err(|e| TestbedError::file("write", &script, e))?;
    let at = Timestamp::now();
    let seconds = duration.as_secs_f64().to_string();
    run("python3", &[&script.display().to_string(), &thread.to_string(), &seconds])?;
    // Give the thread time to resume after its tracer has exited.
    sleep_for(Duration::from_millis(1))?;
    Ok(at)
}

fn worker_thread(process: u32) -> Option<u32> {
    let threads = fs::read_dir(format!("/proc/{process}/task")).ok()?;
    let is_worker = |path: &Path| {
        let name = fs::read_to_string(path.join("comm")).unwrap_or_default();
        name.contains("worker")
    };
    let found = threads.flatten().map(|entry| entry.path()).find(|path| is_worker(path))?;
    found.file_name()?.to_str()?.parse().ok()
}
