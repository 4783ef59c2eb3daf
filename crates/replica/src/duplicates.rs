//! Detects a second process that runs under this member's ID.

use holdfast_cluster::ProcessIdentity;

/// The number of times that the Raft log may record another process under this member's ID before
/// that process counts as a running duplicate. Delayed messages from before a restart cause this
/// once, or a few times on a bad network, whereas a cloned machine causes it indefinitely.
const DISPLACED_MAX: u32 = 16;

/// The history of this process's registration in the log.
#[derive(Default)]
pub(crate) struct DuplicateDetector {
    was_registered: bool,
    /// The number of times that the log recorded another process in place of this process.
    displaced: u32,
}

impl DuplicateDetector {
    /// Returns whether this daemon must stop because another daemon runs under the same member ID,
    /// which shows as the Raft log recording the two alternately. The daemon that chose the lower
    /// random number at startup stops.
    pub(crate) fn must_stop(
        &mut self,
        own: ProcessIdentity,
        named: Option<ProcessIdentity>,
    ) -> bool {
        let is_registered = named == Some(own);
        if self.was_registered && !is_registered {
            self.displaced = self.displaced.saturating_add(1);
        }
        self.was_registered = is_registered;
        self.displaced >= DISPLACED_MAX && named.is_some_and(|named| named.process > own.process)
    }

    /// Notes that the log was discarded, which ends a registration without a second process.
    pub(crate) fn history_discarded(&mut self) {
        self.was_registered = false;
    }
}
