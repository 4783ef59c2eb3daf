//! A thread that does one [`Job`] at a time, and the queues in front of it.
//!
//! The thread pauses after each job, which limits how much work clients that never stop asking can
//! give the controller. Read-only clients have their own queue, so they cannot fill the operator's.

use super::{Job, Translated, translate};
use crate::common::mailbox::{Mailbox, mailbox};
use crate::daemon::api::DigestKeys;
use crossbeam::channel::{Sender, bounded};
use holdfast_crypto::SecretBytes;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

/// The number of jobs that may wait in each queue. Each client has at most one open request.
pub(super) const JOBS_MAX: usize = 128;
/// The number of settings for which the thread pauses one millisecond after a job. The pause is at
/// least one millisecond.
const SETTINGS_PER_MS: usize = 256;

/// A job with its request ID, and the cluster's HMAC key for the digests of secrets.
type Queued = (u64, Job, Option<SecretBytes>);

#[derive(Debug)]
pub(super) struct Lane {
    urgent: VecDeque<Queued>,
    others: VecDeque<Queued>,
    /// Whether the thread has a job whose result has not been polled yet.
    is_busy: bool,
    jobs: Sender<Queued>,
    results: Mailbox<(u64, Translated)>,
}

impl Lane {
    /// Starts the thread. `own` is the key for digests while the cluster has none.
    pub(super) fn start(
        name: &str,
        own: SecretBytes,
        wake: Arc<dyn Fn() + Send + Sync>,
    ) -> io::Result<Self> {
        let (jobs, received) = bounded(1);
        let (report, results) = mailbox();
        let work = move || {
            for (request_id, job, cluster) in received {
                let (result, size) = translate(job, &DigestKeys { cluster, own: own.clone() });
                if !report.send((request_id, result)) {
                    return;
                }
                wake();
                thread::sleep(Duration::from_millis(1 + (size / SETTINGS_PER_MS) as u64));
            }
        };

        thread::Builder::new().name(name.into()).spawn(work)?;
        Ok(Self { urgent: VecDeque::new(), others: VecDeque::new(), is_busy: false, jobs, results })
    }

    /// Queues a job, and drops those whose request is no longer open. Returns false if the queue is full.
    pub(super) fn submit(
        &mut self,
        job: Queued,
        is_urgent: bool,
        is_open: impl Fn(u64) -> bool,
    ) -> bool {
        let queue = if is_urgent { &mut self.urgent } else { &mut self.others };
        queue.retain(|(id, ..)| is_open(*id));
        if queue.len() >= JOBS_MAX {
            return false;
        }

        queue.push_back(job);
        if !self.is_busy {
            self.start_next();
        }
        true
    }

    pub(super) fn poll(&mut self) -> Option<(u64, Translated)> {
        let result = self.results.take()?;
        self.start_next();
        Some(result)
    }

    fn start_next(&mut self) {
        let next = self.urgent.pop_front().or_else(|| self.others.pop_front());
        self.is_busy = next.is_some_and(|job| self.jobs.try_send(job).is_ok());
    }
}
