//! The threads that resolve the DNS names of peers with the system's resolver.
//!
//! ```text
//!   Output::ResolveName --> holdfast-dns --> one thread for each lookup --> Input::NameResolved
//! ```
//!
//! A lookup blocks and cannot be cancelled. A name therefore has at most one thread, and names that
//! failed last time may use only half of the threads, so that they do not delay working names.

use crate::common::clock;
use crate::common::mailbox::{Mailbox, MailboxSender, mailbox};
use crossbeam::channel::{Receiver, Sender, bounded, select, unbounded};
use dns_lookup::{LookupError, LookupErrorKind, lookup_host};
use holdfast_member::{Input, LOOKUP_TIMEOUT_MS, LookupFailure};
use holdfast_packet::Nanos;
use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::net::IpAddr;
use std::thread::Builder;

/// The maximum number of concurrent DNS lookups. Each needs a thread and a socket.
const THREADS_MAX: usize = 32;
/// The capacity of each of the two queues of DNS lookups that wait for a thread: one for names
/// whose last lookup failed, and one for the rest. It is more than the member starts in ten
/// seconds.
const WAITING_MAX: usize = 4_096;
const BUSY: &str = "too many names are waiting to be resolved";

type Outcome = Result<Vec<IpAddr>, LookupFailure>;

/// A request to resolve a peer's DNS name.
#[derive(Debug)]
struct Lookup {
    name: String,
    has_failed: bool,
    /// The time at which the member stops waiting for the answer to a DNS lookup.
    until: Nanos,
}

/// The controller's handle to the threads that resolve names. No method waits.
#[derive(Debug)]
pub struct Resolver {
    lookups: Sender<Lookup>,
    /// The results of finished DNS lookups, at most one for each lookup.
    results: (MailboxSender<Input>, Mailbox<Input>),
}

impl Resolver {
    /// Starts the thread that dispatches DNS lookups, which calls `wake` after each answer. Threads
    /// inherit the scheduling policy, so this must be called before the controller switches to
    /// real-time scheduling.
    ///
    /// # Errors
    /// Fails if the system cannot create a thread.
    pub fn start(wake: impl Fn() + Send + 'static) -> io::Result<Self> {
        Self::start_with(ask_system, wake)
    }

    fn start_with(
        resolve: impl Fn(&str) -> Outcome + Clone + Send + 'static,
        wake: impl Fn() + Send + 'static,
    ) -> io::Result<Self> {
        let (lookups, inbox) = bounded(WAITING_MAX);
        let results = mailbox();
        let sender = results.0.clone();
        let report = move |name: String, outcome: Outcome| {
            if sender.send(Input::NameResolved { name, outcome }) {
                wake();
            }
        };
        let run = move || dispatch(&inbox, resolve, report);
        Builder::new().name("holdfast-dns".into()).spawn(run)?;
        Ok(Self { lookups, results })
    }

    /// Queues a DNS lookup. `has_failed` says whether the previous lookup of this name failed.
    pub fn resolve(&self, now: Nanos, name: String, has_failed: bool) {
        let lookup = Lookup { name, has_failed, until: now.plus_ms(LOOKUP_TIMEOUT_MS) };
        if let Err(refused) = self.lookups.try_send(lookup) {
            let (name, outcome) =
                (refused.into_inner().name, Err(LookupFailure::of_resolver(BUSY)));
            self.results.0.send(Input::NameResolved { name, outcome });
        }
    }

    /// Returns the result of the next finished DNS lookup, if there is one.
    #[must_use]
    pub fn poll(&self) -> Option<Input> {
        self.results.1.take()
    }
}

fn ask_system(name: &str) -> Outcome {
    lookup_host(name).map(Iterator::collect).map_err(|error| failure_of(&error))
}

fn failure_of(error: &LookupError) -> LookupFailure {
    LookupFailure {
        reason: error.to_string().replace("failed to lookup address information: ", ""),
        is_answered: matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData),
    }
}

/// Starts a thread for each DNS lookup as the concurrency limits allow, until the [`Resolver`] is
/// dropped.
fn dispatch(
    inbox: &Receiver<Lookup>,
    resolve: impl Fn(&str) -> Outcome + Clone + Send + 'static,
    report: impl Fn(String, Outcome),
) {
    let (done, finished) = unbounded::<(Lookup, Outcome)>();
    // The names that are waiting or being resolved. One answer serves every request for a name.
    let mut names = BTreeSet::new();
    // Both arrays are indexed by whether the name failed last time.
    let mut waiting = [VecDeque::<Lookup>::new(), VecDeque::new()];
    let mut running = [0_usize; 2];
    loop {
        select! {
            recv(inbox) -> lookup => {
                let Ok(lookup) = lookup else { return };
                let queue = &mut waiting[usize::from(lookup.has_failed)];
                if queue.len() >= WAITING_MAX {
                    report(lookup.name, Err(LookupFailure::of_resolver(BUSY)));
                } else if names.insert(lookup.name.clone()) {
                    queue.push_back(lookup);
                }
            }
            recv(finished) -> result => {
                let Ok((lookup, outcome)) = result else { return };
                running[usize::from(lookup.has_failed)] -= 1;
                names.remove(&lookup.name);
                report(lookup.name, outcome);
            }
        }
        for (queue, running) in waiting.iter_mut().zip(&mut running) {
            while *running < THREADS_MAX / 2
                && let Some(lookup) = queue.pop_front()
            {
                let (name, is_late) = (lookup.name.clone(), lookup.until <= clock::now());
                let (resolve, done) = (resolve.clone(), done.clone());
                let run = move || {
                    let outcome = resolve(&lookup.name);
                    let _sent = done.send((lookup, outcome));
                };
                if !is_late && Builder::new().name("holdfast-lookup".into()).spawn(run).is_ok() {
                    *running += 1;
                } else {
                    names.remove(&name);
                    report(name, Err(LookupFailure::of_resolver(BUSY)));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_names_that_never_resolve_do_not_delay_a_working_name() {
        let (release, blocked) = unbounded::<()>();
        let (started, asked) = unbounded();
        let resolve = move |name: &str| {
            if name == "working.example" {
                return Ok(vec![IpAddr::from([203, 0, 113, 9])]);
            }
            let _sent = started.send(name.to_owned());
            let _released = blocked.recv();
            Err(LookupFailure::of_resolver("no answer"))
        };
        let (wake, woken) = unbounded();
        let wake = move || wake.send(()).unwrap_or_default();
        let resolver = Resolver::start_with(resolve, wake).unwrap();
        let now = clock::now();
        for number in 0..100 {
            resolver.resolve(now, format!("dead{number}.example"), true);
            resolver.resolve(now, "slow.example".to_owned(), false);
        }
        resolver.resolve(now, "working.example".to_owned(), false);
        woken.recv().unwrap();
        let Some(Input::NameResolved { name, outcome }) = resolver.results.1.take() else {
            panic!()
        };
        assert_eq!((&*name, outcome), ("working.example", Ok(vec![[203, 0, 113, 9].into()])));
        drop(release);
        assert_eq!(woken.iter().take(101).count(), 101);
        assert_eq!(std::iter::from_fn(|| resolver.results.1.take()).count(), 101);
        assert_eq!(asked.try_iter().filter(|name| name == "slow.example").count(), 1);
    }

    #[test]
    fn only_an_unknown_name_or_one_without_addresses_counts_as_an_answer_of_the_resolver() {
        let codes = [libc::EAI_NONAME, libc::EAI_NODATA, libc::EAI_AGAIN, libc::EAI_FAIL];
        assert_eq!(
            codes.map(|it| failure_of(&LookupError::new(it)).is_answered),
            [true, true, false, false]
        );
    }
}
