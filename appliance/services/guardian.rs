//! `holdfast guardian`, the crash monitor: proves that the local daemon is dead, and notifies the
//! other cluster members.
//!
//! ```text
//!   daemon: every thread that can send holds a lock ---- killed ----> the kernel releases them
//!                                                                        |  0.2 ms
//!   guardian, a separate process:  waits for the last lock  <------------'
//!                                  "process 7 of member 1 is dead"  ---> other members, mutual TLS
//! ```
//!
//! The guardian never guesses. Silence, a closed connection or an unreadable lock prove nothing, so
//! it reports nothing in those cases. A daemon that is stopped, traced or writing a core dump still
//! holds its locks. If the guardian is missing or late, a dead owner is replaced once its lease has
//! expired.
//!
//! A report stays true forever, because it names the process by the random number that the process
//! chose at startup. If a machine is cloned with its memory, two processes share that number. A
//! daemon that detects this invalidates its locks before it exits, and the guardian also checks in
//! case the daemon was killed first (`clones`).

mod clones;
mod link;

use crate::common::guardian_files::{WatchInfo, lock_file_path};
use crate::common::life_locks::WatchedLocks;
use crate::common::log;
use crate::common::service_commands::WithoutCloneDetection;
use crate::common::vm_rollback::KernelLog;
use clones::CloneCheck;
use holdfast_api::{Client, RequestKind, Service, ServiceReport};
use link::Recipient;
use rustix::event::{EventfdFlags, eventfd};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

/// The interval between checks for a new daemon process or a changed member list. Both take longer
/// than this to appear.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The time for which a crash report is retried. After that, the other cluster members have
/// detected the crash themselves.
const REPORT_RETRY_PERIOD: Duration = Duration::from_secs(2);

/// The interval at which the guardian (crash monitor) reports its state to the daemon, for
/// `holdfast cluster status`.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

/// The crash monitor's real-time priority. It equals the controller's, so that a crash report does
/// not wait for a CPU.
const REAL_TIME_PRIORITY: i32 = 10;

/// The state of watching one daemon process for its death.
#[derive(Debug)]
pub(crate) struct ProcessWatch {
    process: u64,
    /// An eventfd that becomes readable when the daemon's crash is to be reported to the other
    /// nodes.
    signal: OwnedFd,
    /// The cluster members to notify of a daemon crash, with their addresses.
    recipients: Mutex<BTreeSet<Recipient>>,
    /// Whether the crash monitor has stopped watching a daemon process: the process has been dead
    /// for a while, or its death cannot be proved.
    finished: AtomicBool,
    clones: Mutex<CloneCheck>,
}

impl ProcessWatch {
    fn of(process: u64, clones: CloneCheck) -> io::Result<Self> {
        let signal = eventfd(0, EventfdFlags::CLOEXEC)?;
        let (recipients, finished) = (Mutex::default(), AtomicBool::new(false));
        Ok(Self { process, signal, recipients, finished, clones: Mutex::new(clones) })
    }

    fn clones(&self) -> MutexGuard<'_, CloneCheck> {
        self.clones.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_recipient(&self, recipient: Recipient) -> bool {
        let recipients = self.recipients.lock().unwrap_or_else(PoisonError::into_inner);
        !self.finished.load(Ordering::Relaxed) && recipients.contains(&recipient)
    }

    /// Waits for the daemon process to die, and signals the threads that notify the cluster
    /// members.
    fn wait_for_exit(&self, watched: WatchedLocks) {
        let _ordinary = crate::common::os::set_realtime_priority(REAL_TIME_PRIORITY);
        // The order matters: a clone that is made after the check has a daemon that is dead in both
        // machines.
        if watched.wait_for_death() && self.clones().allows_report() {
            let _sent = rustix::io::write(&self.signal, &1u64.to_ne_bytes());
            log::info!(
                event = "died",
                process = format!("{:x}", self.process),
                "holdfastd has exited; notifying the other members"
            );
            thread::sleep(REPORT_RETRY_PERIOD);
        }
        self.finished.store(true, Ordering::Relaxed);
    }

    /// Replaces the cluster members to notify of a daemon crash, and returns the entries that are
    /// new.
    fn set_recipients(&self, recipients: BTreeSet<Recipient>) -> Vec<Recipient> {
        let mut known = self.recipients.lock().unwrap_or_else(PoisonError::into_inner);
        let new = recipients.difference(&known).copied().collect();
        *known = recipients;
        new
    }
}

/// Watches the daemon with this control socket, and every daemon that later replaces it, until this
/// process is stopped.
///
/// # Errors
/// Fails if a thread or file descriptor cannot be created.
pub fn run(socket: &Path, policy: WithoutCloneDetection) -> io::Result<()> {
    let _ordinary = crate::common::os::set_realtime_priority(REAL_TIME_PRIORITY);
    let mut awaited: Option<Arc<ProcessWatch>> = None;
    loop {
        if let Ok(info) = WatchInfo::read(socket) {
            let log = || KernelLog::open(info.kernel_log_from);
            update_watch(&info, socket, &mut awaited, || {
                CloneCheck::new(Path::new("/"), log(), policy)
            })?;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Starts watching the daemon process in `info` if it is new, and updates the connections to the
/// cluster members listed there.
fn update_watch(
    info: &WatchInfo,
    socket: &Path,
    awaited: &mut Option<Arc<ProcessWatch>>,
    clones: impl FnOnce() -> CloneCheck,
) -> io::Result<()> {
    let Some(process) = info.process_number() else { return Ok(()) };
    let known = awaited.as_ref().filter(|watch| watch.process == process);
    let watch = if let Some(watch) = known {
        Arc::clone(watch)
    } else {
        // If the daemon has restarted in the meantime, it will soon write a new file.
        let Ok(watched) = WatchedLocks::open(&lock_file_path(socket), process, info.locks) else {
            return Ok(());
        };
        let mut clones = clones();
        // This reads the records that the log already has, before there is any hurry.
        clones.allows_report();
        if let Some(problem) = clones.problem() {
            log::warn!(event = "silent", "{}; {}", problem.what, problem.next_action);
        }
        let watch = Arc::new(ProcessWatch::of(process, clones)?);
        let (watched_death, path) = (Arc::downgrade(&watch), socket.to_owned());
        start("report", move || report(&path, &watched_death))?;
        let of_thread = Arc::clone(&watch);
        start("locks", move || of_thread.wait_for_exit(watched))?;
        log::info!(
            event = "watching",
            process = info.process,
            locks = info.locks,
            "monitoring a new holdfastd process for crashes"
        );
        *awaited = Some(Arc::clone(&watch));
        watch
    };
    if watch.clones().problem().is_some() {
        // Without connections, the other members see that this guardian would not report a crash.
        watch.set_recipients(BTreeSet::new());
        return Ok(());
    }
    let (from, shard) = (info.member, info.shard);
    let recipients = info.others.iter().flat_map(|(to, addresses)| {
        addresses.iter().map(move |address| Recipient { from, to: *to, shard, address: *address })
    });
    for recipient in watch.set_recipients(recipients.collect()) {
        let (watch, proof) = (Arc::clone(&watch), info.proof.clone());
        start("member", move || {
            let _ordinary = crate::common::os::set_realtime_priority(REAL_TIME_PRIORITY);
            link::maintain(recipient, &proof, &watch);
        })?;
    }
    Ok(())
}

/// Reports the crash monitor's state to the daemon for as long as that process is watched.
fn report(socket: &Path, watch: &Weak<ProcessWatch>) {
    while let Some(watch) = watch.upgrade().filter(|watch| !watch.finished.load(Ordering::Relaxed))
    {
        let problems = watch.clones().problem().into_iter().collect();
        let report =
            ServiceReport { service: Service::Guardian.into(), problems, address_hook: None };
        let answer = Client::connect(socket, STATUS_INTERVAL)
            .and_then(|mut daemon| daemon.call(RequestKind::ServiceReport(report)));
        if answer.is_ok() {
            // The daemon is alive and reads the kernel log itself. Catching up now leaves little to
            // read after a crash.
            watch.clones().allows_report();
        }
        thread::sleep(STATUS_INTERVAL);
    }
}

fn start(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name(name.to_owned()).spawn(body).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::clock;
    use crate::common::guardian_files::{CredentialPaths, GuardianHandle};
    use crate::common::pki::{self, Credentials};
    use crate::common::transport::{Transport, TransportEvent};
    use mio::{Events, Poll};
    use rustix::event::{PollFd, PollFlags, Timespec};
    use std::collections::BTreeMap;
    use std::net::{SocketAddr, TcpListener};
    use std::sync::mpsc;

    const PROCESS: u64 = 0xfeed_0123_4567_89ab;

    fn credential_paths(dir: &Path, member: u64) -> CredentialPaths {
        let file = |name: String| dir.join(name);
        CredentialPaths {
            ca: file("ca.pem".to_owned()),
            certificate: file(format!("member-{member}.pem")),
            key: file(format!("member-{member}.key")),
        }
    }

    /// Polls the TLS transport between cluster nodes until it returns an event.
    fn next_event(poll: &mut Poll, transport: &mut Transport) -> TransportEvent {
        loop {
            if let Some(event) = transport.poll_event() {
                return event;
            }
            turn(poll, transport);
        }
    }

    fn turn(poll: &mut Poll, transport: &mut Transport) {
        let mut events = Events::with_capacity(16);
        poll.poll(&mut events, Some(Duration::from_millis(1))).unwrap();
        for event in &events {
            transport.handle_event(clock::now(), event.token());
        }
        transport.handle_unfinished(clock::now());
        transport.handle_timeout(clock::now());
    }

    #[test]
    fn crash_monitor_reports_a_daemon_crash_with_the_node_id_and_process_number() {
        let dir = tempfile::tempdir().unwrap();
        pki::init(dir.path(), "test", &[1, 2]).unwrap();
        let socket = dir.path().join("m1.socket");
        // Find an unused port.
        let address: SocketAddr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();

        let (end, ends) = mpsc::channel::<()>();
        let (ready, is_ready) = mpsc::channel();
        let (path, own) = (socket.clone(), credential_paths(dir.path(), 1));
        let daemon = thread::spawn(move || {
            let mut guardian = GuardianHandle::new(&path, 1, 0, PROCESS, own).unwrap();
            guardian.write_members(BTreeMap::from([(2, vec![address])])).unwrap();
            ready.send(()).unwrap();
            let _sent = ends.recv();
        });
        is_ready.recv().unwrap();

        let CredentialPaths { ca, certificate, key } = credential_paths(dir.path(), 2);
        let credentials = Credentials::load(&ca, &certificate, &key).unwrap();
        let mut poll = Poll::new().unwrap();
        let registry = poll.registry().try_clone().unwrap();
        let mut transport =
            Transport::new(2, address, BTreeMap::new(), credentials, registry, 100).unwrap();

        let mut awaited = None;
        let info = WatchInfo::read(&socket).unwrap();
        update_watch(&info, &socket, &mut awaited, || CloneCheck::Unchecked).unwrap();
        update_watch(&info, &socket, &mut awaited, || CloneCheck::Unchecked).unwrap();

        // Only a connection with keepalives is closed for its silence, and the guardian reopens it.
        while transport.guardians().next().is_none() {
            turn(&mut poll, &mut transport);
        }
        let is_closed = (1..10_000).any(|second| {
            turn(&mut poll, &mut transport);
            transport.handle_timeout(clock::now().plus_secs(second));
            transport.guardians().next().is_none()
        });
        assert!(is_closed);
        while transport.guardians().next().is_none() {
            turn(&mut poll, &mut transport);
        }

        drop(end);
        daemon.join().unwrap();
        let event = next_event(&mut poll, &mut transport);
        assert_eq!(event, TransportEvent::Died { member: 1, process: PROCESS });
    }

    #[test]
    fn crash_monitor_on_a_cloned_vm_reports_no_crash_even_if_the_daemon_missed_the_clone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("m.life");
        let locks = crate::common::life_locks::LifeLocks::create(&path, PROCESS).unwrap();
        let (log, kernel) = KernelLog::mock(0);
        let watch = ProcessWatch::of(PROCESS, CloneCheck::Log(log)).unwrap();
        assert!(watch.clones().allows_report());
        kernel.send(b"5,9,1,-;random: crng reseeded due to virtual machine fork\n").unwrap();
        thread::spawn(move || locks.hold().unwrap()).join().unwrap();
        watch.wait_for_exit(WatchedLocks::open(&path, PROCESS, 1).unwrap());
        let mut signal = [PollFd::new(&watch.signal, PollFlags::IN)];
        assert_eq!(rustix::event::poll(&mut signal, Some(&Timespec::default())), Ok(0));
        assert!(watch.clones().problem().unwrap().what.contains("was cloned"));
    }
}
