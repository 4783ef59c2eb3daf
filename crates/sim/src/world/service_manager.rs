//! The memory that a simulated machine keeps for the daemon's next process, as systemd does.

use super::World;
use holdfast_cluster::MemberId;
use holdfast_datapath::MarkCells;
use holdfast_member::{Member, RestartCapacity, RestartMemory};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// The number of NAT port blocks whose mappings a simulated machine keeps.
const NAT_BLOCKS: usize = 32;

#[derive(Debug, Default)]
pub(super) struct ServiceManager {
    memory: Option<RestartMemory>,
    cells: Vec<Arc<MarkCells>>,
    /// Whether the next process is started by hand, and so does not get the memory.
    is_bypassed: bool,
}

impl ServiceManager {
    /// Passes the memory to a new process, whose workers each have room for `sas` SAs.
    pub(super) fn start(&mut self, member: &mut Member, cells: Vec<Arc<MarkCells>>, sas: usize) {
        if std::mem::take(&mut self.is_bypassed) || cells.is_empty() {
            return;
        }
        self.memory = self.memory.take().or_else(|| {
            let capacity = RestartCapacity { marks: 2 * sas * cells.len(), nat_blocks: NAT_BLOCKS };
            let words: Vec<_> = (0..capacity.words()).map(|_| AtomicU64::new(0)).collect();
            RestartMemory::new(words, capacity)
        });
        let previous = std::mem::replace(&mut self.cells, cells);
        if let Some(memory) = &self.memory {
            memory.add_marks(previous.iter().flat_map(|cells| cells.marks()));
            member.keep_across_restarts(memory.clone());
        }
    }
}

impl World {
    /// Makes a member's next process run without the kept memory, which the process after it gets.
    pub fn start_next_by_hand(&mut self, id: MemberId) {
        self.nodes.get_mut(&id).into_iter().for_each(|node| node.service.is_bypassed = true);
    }

    /// Discards the memory that is kept for a member's next process, as `systemctl stop` does.
    pub fn discard_restart_memory(&mut self, id: MemberId) {
        self.nodes.get_mut(&id).into_iter().for_each(|it| it.service = ServiceManager::default());
    }
}
