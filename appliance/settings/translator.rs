//! The thread that hides keys in the configuration that operators see, and restores them in the changes they send.
//!
//! Both take an HMAC for every key, which is too long for the controller at thousands of users. The thread pauses after
//! each job, which also limits how much work clients that never stop asking can give the controller.

use crate::server::{DigestKeys, settings_wish, shown_settings};
use crossbeam::channel::{Receiver, Sender, bounded};
use holdfast_api as api;
use holdfast_cluster::Settings;
use holdfast_crypto::SecretBytes;
use holdfast_member::{SettingsReply, SettingsWish};
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The number of jobs that may wait. Each client of the operator's sockets has at most one open request.
const JOBS_MAX: usize = 128;
/// The pause after a job is one millisecond, plus one millisecond for each group of this many settings.
const SETTINGS_PER_MS: usize = 256;

/// One operator's message about the shared configuration.
#[derive(Debug)]
pub enum Job {
    /// Show the configuration.
    Show {
        /// The member's answer.
        reply: Box<SettingsReply>,
        /// Whether keys are shown as they are.
        with_keys: bool,
    },
    /// Read a change, whose digests stand for keys in these settings.
    Change(api::ChangeSettings, Arc<Settings>),
}

/// The result of a [`Job`].
#[derive(Debug)]
pub enum Translated {
    /// The answer to the operator.
    Shown(Box<api::Settings>),
    /// The change for the member, or the reason why the request is invalid.
    Change(Result<SettingsWish, String>),
}

/// The controller's end of the thread.
#[derive(Debug)]
pub struct Translator {
    jobs: Sender<(u64, Job, Option<SecretBytes>)>,
    results: Receiver<(u64, Translated)>,
}

impl Translator {
    /// Starts the thread. `former_seed` is the key of the digests that earlier releases showed.
    pub(super) fn start(former_seed: u64, wake: Arc<dyn Fn() + Send + Sync>) -> io::Result<Self> {
        let mut own = vec![0; 32];
        getrandom::fill(&mut own).map_err(io::Error::other)?;
        let own = SecretBytes::new(own);
        let (jobs, received) = bounded(JOBS_MAX);
        let (report, results) = bounded(1);
        let work = move || {
            for (question, job, cluster) in received {
                let keys = DigestKeys { cluster, own: own.clone(), former_seed };
                let (result, size) = translate(job, &keys);
                if report.send((question, result)).is_err() {
                    return;
                }
                wake();
                std::thread::sleep(Duration::from_millis(1 + (size / SETTINGS_PER_MS) as u64));
            }
        };
        std::thread::Builder::new().name("holdfast-digests".into()).spawn(work)?;
        Ok(Self { jobs, results })
    }

    /// Queues a job with the cluster's secret, if the log has one. Returns false if there is no room.
    #[must_use]
    pub fn give(&self, question: u64, job: Job, secret: Option<&SecretBytes>) -> bool {
        self.jobs.try_send((question, job, secret.cloned())).is_ok()
    }

    /// Returns the next result with the ID of the request that it answers.
    #[must_use]
    pub fn poll(&self) -> Option<(u64, Translated)> {
        self.results.try_recv().ok()
    }
}

/// Returns the result of a job, and the number of settings that it was about.
fn translate(job: Job, keys: &DigestKeys) -> (Translated, usize) {
    match job {
        Job::Show { reply, with_keys } => {
            let shown = shown_settings(*reply, with_keys, keys);
            let size = shown.settings.len();
            (Translated::Shown(Box::new(shown)), size)
        }
        Job::Change(change, settings) => {
            let size = change.settings.len().max(settings.in_force().len());
            (Translated::Change(settings_wish(change, &settings, keys)), size)
        }
    }
}
