//! The threads that do public-key work for unauthenticated peers, so that none of it delays the
//! lease.
//!
//! ```text
//!   Output::RunJob ------> holdfast-pubkey --> Input::JobDone
//!                          (a pool: key exchanges, certificate paths, signatures)
//!   Output::AskServer ---> holdfast-tls -----> Input::ServerAnswered
//!                          (EAP-TLS handshakes)
//! ```
//!
//! Contract: no method waits. IKE hands out only a few jobs at a time and [`TlsServer`] has its own
//! queues, so the threads serve sources in turn. The pool has one queue, so jobs start in the order
//! that IKE chose. The threads end when [`PublicKeyThreads`] is dropped.

use crate::common::clock;
use crate::common::mailbox::{Mailbox, MailboxSender, mailbox};
use crate::daemon::auth::eap_tls::TlsServer;
use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, unbounded};
use holdfast_eap::radius::{Answer, Question};
use holdfast_ike::{IkeSpi, Job};
use holdfast_member::{Connection, Input};
use holdfast_pki::Credential;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::Builder;
use std::time::Duration;

/// The maximum number of messages queued for the EAP-TLS handshake thread. Each login has at most
/// one, and the thread reads them all between two handshake steps, so the limit is reached only if
/// the thread gets no processor time.
const UNREAD_MAX: usize = 4_096;
/// The interval at which the TLS thread looks for expired handshakes while it has any.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of threads for IKE jobs. Each has a job to run and another that waits.
const POOL_THREADS_MAX: usize = Job::RUNNING_MAX / 2;

/// A message from the controller to the thread that runs EAP-TLS handshakes.
#[derive(Debug)]
enum TlsMessage {
    Request(IkeSpi, SocketAddr, Box<Question>),
    Configure(Vec<Connection>, Vec<Arc<Credential>>),
}

/// The controller's handle to the threads that do public-key work for IKE and for EAP-TLS.
#[derive(Debug)]
pub struct PublicKeyThreads {
    jobs: Sender<Job>,
    tls: Sender<TlsMessage>,
    /// The results of the IKE public-key threads and the EAP-TLS thread. There is at most one result
    /// for each job or TLS request that was sent.
    results: (MailboxSender<Input>, Mailbox<Input>),
}

impl PublicKeyThreads {
    /// Starts the threads that do public-key work for IKE and for EAP-TLS, which call `wake` after
    /// each result. `spare_cpus` is the number of CPUs that the workers leave.
    ///
    /// A thread inherits its creator's scheduling policy, so this must be called
    /// before the controller switches to real-time scheduling.
    ///
    /// # Errors
    /// Fails if the system cannot create a thread.
    pub fn start(
        server: TlsServer,
        spare_cpus: usize,
        wake: impl Fn() + Send + Clone + 'static,
    ) -> io::Result<Self> {
        let (jobs, job_inbox) = unbounded::<Job>();
        let (tls, tls_inbox) = unbounded();
        let results = mailbox();
        let sender = results.0.clone();
        let report = move |input: Input| {
            if sender.send(input) {
                wake();
            }
        };
        let report_job = report.clone();
        let run_job = move |job: Job| report_job(Input::JobDone(job.run()));
        start_pool(pool_threads(spare_cpus), &job_inbox, run_job)?;
        let run_tls = move || serve_tls(server, &tls_inbox, report);
        Builder::new().name("holdfast-tls".into()).spawn(run_tls)?;
        Ok(Self { jobs, tls, results })
    }

    /// Queues an IKE job, such as a key exchange or a signature, for the pool.
    pub fn run(&self, job: Job) {
        // A send fails only after a thread has panicked, which ends the process.
        let _sent = self.jobs.send(job);
    }

    /// Queues the next step of a peer's EAP-TLS handshake.
    pub fn submit_tls(&self, ike: IkeSpi, peer: SocketAddr, request: Box<Question>) {
        if self.tls.len() >= UNREAD_MAX
            || self.tls.send(TlsMessage::Request(ike, peer, request)).is_err()
        {
            self.results.0.send(Input::ServerAnswered { ike, answer: Answer::Timeout });
        }
    }

    /// Makes the EAP-TLS server trust the CAs of `connections` and present the certificates in
    /// `credentials`, for all later requests.
    pub fn configure_tls(&self, connections: Vec<Connection>, credentials: Vec<Arc<Credential>>) {
        let _sent = self.tls.send(TlsMessage::Configure(connections, credentials));
    }

    /// Returns the next result of a public-key job or an EAP-TLS step, if there is one.
    #[must_use]
    pub fn poll(&self) -> Option<Input> {
        self.results.1.take()
    }
}

/// Returns the size of the pool. One of the spare CPUs is left to the controller.
fn pool_threads(spare_cpus: usize) -> usize {
    spare_cpus.saturating_sub(1).clamp(1, POOL_THREADS_MAX)
}

fn start_pool<T: Send + 'static>(
    threads: usize,
    inbox: &Receiver<T>,
    run: impl Fn(T) + Send + Clone + 'static,
) -> io::Result<()> {
    for (inbox, run) in std::iter::repeat_n((inbox.clone(), run), threads) {
        let serve = move || inbox.iter().for_each(run);
        Builder::new().name("holdfast-pubkey".into()).spawn(serve)?;
    }
    Ok(())
}

fn serve_tls(mut server: TlsServer, inbox: &Receiver<TlsMessage>, report: impl Fn(Input)) {
    let mut first = None;
    loop {
        for message in first.take().into_iter().chain(inbox.try_iter().take(UNREAD_MAX)) {
            match message {
                TlsMessage::Request(ike, peer, request) => {
                    server.submit(clock::now(), ike, peer, &request)
                }
                TlsMessage::Configure(connections, own) => server.configure(&connections, &own),
            }
        }
        server.expire(clock::now());
        if let Some((ike, answer)) = server.poll_answer() {
            report(Input::ServerAnswered { ike, answer });
            continue;
        }
        let timeout = if server.has_handshakes() { EXPIRY_INTERVAL } else { Duration::MAX };
        first = match inbox.recv_timeout(timeout) {
            Err(RecvTimeoutError::Disconnected) => return,
            received => received.ok(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_key_pool_leaves_a_cpu_to_the_controller_and_is_bounded() {
        assert_eq!([0, 1, 2, 3, 9, 128].map(pool_threads), [1, 1, 1, 2, 8, 8]);
    }

    #[test]
    fn slow_public_key_jobs_do_not_hold_up_the_other_threads() {
        let ((jobs, inbox), (started, starts)) = (unbounded(), unbounded());
        let (release, released) = unbounded::<()>();
        let run = move |job: u8| {
            started.send(job).unwrap();
            let _ended = released.recv();
        };
        start_pool(3, &inbox, run).unwrap();
        (1..=4).for_each(|job| jobs.send(job).unwrap());

        let next = || starts.recv_timeout(Duration::from_secs(60)).unwrap();
        let mut first = [next(), next(), next()];
        first.sort_unstable();
        assert_eq!((first, jobs.len()), ([1, 2, 3], 1));

        release.send(()).unwrap();
        assert_eq!(next(), 4);
    }
}
