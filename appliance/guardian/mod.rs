//! `holdfast guardian`: proves that the daemon beside it is dead, and tells the other members.
//!
//! ```text
//!   daemon: every thread that can send holds a lock ---- killed ----> the kernel lets them go
//!                                                                        |  0.2 ms
//!   guardian, a process of its own:  waits for the last one  <-----------'
//!                                    "process 7 of member 1 is dead"  ---> every other member, mutual TLS
//! ```
//!
//! What it is not: a judge. Silence, a connection that ends or a lock that cannot be read prove nothing, and it says
//! nothing then. A daemon that is stopped, traced or writes a core dump holds its locks. Without a guardian, and with one
//! that is late, a dead owner is followed when its lease has ended.
//!
//! What it says stays true: it names the process by the number that this one drew at its start. Of a machine that is
//! copied together with its memory two processes have the same number; the daemon that learns of it makes its locks void
//! before it ends, and the guardian checks for itself in case the daemon was killed first (`clones`).

pub mod charge;
mod clones;
mod link;
pub mod locks;

pub use clones::WithoutCloneDetection;

use crate::rewound::KernelLog;
use charge::{Charge, locks_beside};
use clones::CloneCheck;
use holdfast_api::{Client, RequestKind, Service, ServiceReport};
use link::Way;
use locks::Watched;
use rustix::event::{EventfdFlags, eventfd};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread;
use std::time::Duration;

/// Between two looks whether there is another daemon, or other members: both take longer to come.
const LOOK_AGAIN: Duration = Duration::from_millis(200);

/// How long members are told of a death that could not be told at once. They have noticed by themselves then.
const TELL: Duration = Duration::from_secs(2);

/// The guardian reports its state to the daemon this often, for `holdfast cluster status`.
const REPORT_AGAIN: Duration = Duration::from_secs(2);

/// Above ordinary threads, like the daemon's controller: a proof that waits for a processor is late.
const REAL_TIME_PRIORITY: i32 = 10;

/// The death of one process, awaited.
#[derive(Debug)]
pub(crate) struct Death {
    process: u64,
    /// Readable from then on.
    signal: OwnedFd,
    /// Whom to tell.
    ways: Mutex<BTreeSet<Way>>,
    /// The process was dead for a while, or its death cannot be proved.
    over: AtomicBool,
    clones: Mutex<CloneCheck>,
}

impl Death {
    fn of(process: u64, clones: CloneCheck) -> io::Result<Self> {
        let signal = eventfd(0, EventfdFlags::CLOEXEC)?;
        let (ways, over) = (Mutex::default(), AtomicBool::new(false));
        Ok(Self { process, signal, ways, over, clones: Mutex::new(clones) })
    }

    fn clones(&self) -> MutexGuard<'_, CloneCheck> {
        self.clones.lock().unwrap_or_else(PoisonError::into_inner)
    }

    const fn process(&self) -> u64 {
        self.process
    }

    const fn signal(&self) -> &OwnedFd {
        &self.signal
    }

    fn is_awaited(&self, way: Way) -> bool {
        let ways = self.ways.lock().unwrap_or_else(PoisonError::into_inner);
        !self.over.load(Ordering::Relaxed) && ways.contains(&way)
    }

    /// Waits for it, and has it told.
    fn await_it(&self, watched: Watched) {
        let _ordinary = crate::os::schedule_first_in_first_out(REAL_TIME_PRIORITY);
        // The order matters: a clone that is made after the check has a daemon that is dead in both machines.
        if watched.wait_for_death() && self.clones().allows_report() {
            let _told = rustix::io::write(&self.signal, &1u64.to_ne_bytes());
            tracing::info!(
                event = "died",
                process = format!("{:x}", self.process),
                "holdfastd has exited; notifying the other members"
            );
            thread::sleep(TELL);
        }
        self.over.store(true, Ordering::Relaxed);
    }

    /// Tells these from now on. Returns those that were not told before.
    fn set_ways(&self, ways: BTreeSet<Way>) -> Vec<Way> {
        let mut known = self.ways.lock().unwrap_or_else(PoisonError::into_inner);
        let new = ways.difference(&known).copied().collect();
        *known = ways;
        new
    }
}

/// Watches the daemon with this operator's socket, and each that starts in its place, until the process is ended.
///
/// # Errors
/// When the system gives no thread or descriptor.
pub fn run(socket: &Path, policy: WithoutCloneDetection) -> io::Result<()> {
    let _ordinary = crate::os::schedule_first_in_first_out(REAL_TIME_PRIORITY);
    let mut awaited: Option<Arc<Death>> = None;
    loop {
        if let Ok(charge) = Charge::read(socket) {
            let log = || KernelLog::open(charge.kernel_log_from);
            look_at(&charge, socket, &mut awaited, || {
                CloneCheck::new(Path::new("/"), log(), policy)
            })?;
        }
        thread::sleep(LOOK_AGAIN);
    }
}

/// Watches another process where there is one, and tells whom the charge says.
fn look_at(
    charge: &Charge,
    socket: &Path,
    awaited: &mut Option<Arc<Death>>,
    clones: impl FnOnce() -> CloneCheck,
) -> io::Result<()> {
    let Some(process) = charge.number() else { return Ok(()) };
    let known = awaited.as_ref().filter(|death| death.process == process);
    let death = if let Some(death) = known {
        Arc::clone(death)
    } else {
        // Another start in between: its own charge comes soon.
        let Ok(watched) = Watched::open(&locks_beside(socket), process, charge.locks) else {
            return Ok(());
        };
        let mut clones = clones();
        // This reads the records that the log already has, before there is any hurry.
        clones.allows_report();
        if let Some(problem) = clones.problem() {
            tracing::warn!(event = "silent", "{}; {}", problem.what, problem.next_action);
        }
        let death = Arc::new(Death::of(process, clones)?);
        let (watched_death, path) = (Arc::downgrade(&death), socket.to_owned());
        start("report", move || report(&path, &watched_death))?;
        let of_thread = Arc::clone(&death);
        start("locks", move || of_thread.await_it(watched))?;
        tracing::info!(
            event = "watching",
            process = charge.process,
            locks = charge.locks,
            "monitoring a new holdfastd process for crashes"
        );
        *awaited = Some(Arc::clone(&death));
        death
    };
    if death.clones().problem().is_some() {
        // Without connections, the other members see that this guardian would not report a crash.
        death.set_ways(BTreeSet::new());
        return Ok(());
    }
    let from = charge.member;
    let ways = charge.others.iter().flat_map(|(to, addresses)| {
        addresses.iter().map(move |address| Way { from, to: *to, address: *address })
    });
    for way in death.set_ways(ways.collect()) {
        let (death, proof) = (Arc::clone(&death), charge.proof.clone());
        start("member", move || {
            let _ordinary = crate::os::schedule_first_in_first_out(REAL_TIME_PRIORITY);
            link::keep(way, &proof, &death);
        })?;
    }
    Ok(())
}

/// Reports the guardian's state to the daemon for as long as that process is watched.
fn report(socket: &Path, death: &Weak<Death>) {
    while let Some(death) = death.upgrade().filter(|death| !death.over.load(Ordering::Relaxed)) {
        let problems = death.clones().problem().into_iter().collect();
        let report = ServiceReport { service: Service::Guardian.into(), problems };
        // An older daemon refuses the report, and is watched all the same.
        let answer = Client::connect(socket, REPORT_AGAIN)
            .and_then(|mut daemon| daemon.call(RequestKind::ServiceReport(report)));
        if answer.is_ok() {
            // The daemon is alive and reads the kernel log itself. Catching up now leaves little to read after a crash.
            death.clones().allows_report();
        }
        thread::sleep(REPORT_AGAIN);
    }
}

fn start(name: &str, body: impl FnOnce() + Send + 'static) -> io::Result<()> {
    thread::Builder::new().name(name.to_owned()).spawn(body).map(drop)
}

#[cfg(test)]
mod tests {
    use super::charge::{Proof, Ward};
    use super::*;
    use crate::clock;
    use crate::pki::{self, Credentials};
    use crate::transport::{Transport, TransportEvent};
    use mio::{Events, Poll};
    use rustix::event::{PollFd, PollFlags, Timespec};
    use std::collections::BTreeMap;
    use std::net::{SocketAddr, TcpListener};
    use std::sync::mpsc;

    const PROCESS: u64 = 0xfeed_0123_4567_89ab;

    fn proof(folder: &Path, member: u64) -> Proof {
        let file = |name: String| folder.join(name);
        Proof {
            ca: file("ca.pem".to_owned()),
            certificate: file(format!("member-{member}.pem")),
            key: file(format!("member-{member}.key")),
        }
    }

    /// Turns the transport until it tells something.
    fn next_event(poll: &mut Poll, transport: &mut Transport) -> TransportEvent {
        let mut events = Events::with_capacity(16);
        loop {
            if let Some(event) = transport.poll_event() {
                return event;
            }
            poll.poll(&mut events, Some(Duration::from_millis(1))).unwrap();
            for event in &events {
                transport.handle_event(clock::now(), event.token());
            }
            transport.handle_unfinished(clock::now());
            transport.handle_timeout(clock::now());
        }
    }

    #[test]
    fn another_member_hears_of_a_death_and_whose_it_was() {
        let folder = tempfile::tempdir().unwrap();
        pki::init(folder.path(), "test", &[1, 2]).unwrap();
        let socket = folder.path().join("m1.socket");
        // An address nobody listens on at the moment.
        let address: SocketAddr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();

        let (end, ends) = mpsc::channel::<()>();
        let (ready, is_ready) = mpsc::channel();
        let (path, own) = (socket.clone(), proof(folder.path(), 1));
        let daemon = thread::spawn(move || {
            let mut ward = Ward::new(&path, 1, PROCESS, own).unwrap();
            ward.tell(BTreeMap::from([(2, vec![address])])).unwrap();
            ready.send(()).unwrap();
            let _told = ends.recv();
        });
        is_ready.recv().unwrap();

        let Proof { ca, certificate, key } = proof(folder.path(), 2);
        let credentials = Credentials::load(&ca, &certificate, &key).unwrap();
        let mut poll = Poll::new().unwrap();
        let registry = poll.registry().try_clone().unwrap();
        let mut transport =
            Transport::new(2, address, BTreeMap::new(), credentials, registry, 100).unwrap();

        let mut awaited = None;
        let charge = Charge::read(&socket).unwrap();
        look_at(&charge, &socket, &mut awaited, || CloneCheck::Unchecked).unwrap();
        look_at(&charge, &socket, &mut awaited, || CloneCheck::Unchecked).unwrap();
        drop(end);
        daemon.join().unwrap();
        let event = next_event(&mut poll, &mut transport);
        assert_eq!(event, TransportEvent::Died { member: 1, process: PROCESS });
    }

    #[test]
    fn the_guardian_of_a_clone_does_not_report_a_daemon_that_was_killed_before_it_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("m.life");
        let locks = locks::LifeLocks::create(&path, PROCESS).unwrap();
        let (log, kernel) = KernelLog::mock(0);
        let death = Death::of(PROCESS, CloneCheck::Log(log)).unwrap();
        assert!(death.clones().allows_report());
        kernel.send(b"5,9,1,-;random: crng reseeded due to virtual machine fork\n").unwrap();
        thread::spawn(move || locks.hold().unwrap()).join().unwrap();
        death.await_it(Watched::open(&path, PROCESS, 1).unwrap());
        let mut signal = [PollFd::new(death.signal(), PollFlags::IN)];
        assert_eq!(rustix::event::poll(&mut signal, Some(&Timespec::default())), Ok(0));
        assert!(death.clones().problem().unwrap().what.contains("was cloned"));
    }
}
