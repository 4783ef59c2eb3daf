//! Lets the daemon know whether the appliance's system is in its trial boot after an upgrade,
//! without any file access on the controller thread.

use super::Boot;
use crate::common::log;
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

/// The interval at which the boot loader's entries are read to see whether an upgraded system is
/// still in its trial boot.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A handle on a thread that polls the boot loader's entries and ends once the appliance's newly
/// installed system image is no longer on trial after an upgrade.
#[derive(Debug, Default)]
pub(crate) struct TrialWatch(Weak<()>);

impl TrialWatch {
    /// Starts a thread that polls the boot entries until the appliance's newly installed system
    /// image is confirmed as working. Starts no thread unless such an unconfirmed image is running.
    pub(crate) fn start() -> io::Result<Self> {
        let on_trial = Boot::without_mounting().filter(|boot| boot.is_on_trial().unwrap_or(false));
        let Some(boot) = on_trial else { return Ok(Self::default()) };
        log::info!(
            "this system image is on trial after an upgrade; the cluster's feature level does not \
             rise until the trial has passed"
        );
        let trial = Arc::new(());
        let watch = Self(Arc::downgrade(&trial));
        thread::Builder::new().name("trial".to_owned()).spawn(move || {
            while boot.is_on_trial().unwrap_or(true) {
                thread::sleep(POLL_INTERVAL);
            }
            drop(trial);
        })?;
        Ok(watch)
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        self.0.strong_count() > 0
    }
}
