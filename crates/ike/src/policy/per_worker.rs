//! Multiple Child SAs for the same traffic, spread over the workers (RFC 9611).
//!
//! A peer with several CPUs requests these SAs so that each CPU has its own sequence numbers. In
//! Holdfast, the low bits of an inbound SPI select the SA's worker, so placing an SA only requires
//! choosing a suitable SPI.

use holdfast_ipsec::{Selectors, Spi};
use rand_core::Rng;

use crate::codec::{NotifyType, Payloads};
use crate::exchanges::child_negotiation::ChildRefusal;
use crate::policy::config::Connection;
use crate::sa::{ChildPhase, IkeSa};
use crate::{Ike, Refusal};

/// The number of Child SAs with the same selectors that a peer may have per worker. It is two
/// because both sides may create their SAs at the same time (RFC 9611 section 6).
const SAS_PER_WORKER: usize = 2;

/// The result of a peer's request for per-CPU Child SAs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PerWorker {
    /// The peer did not request per-CPU Child SAs.
    No,
    /// The peer requested per-CPU Child SAs, and the connection allows them.
    Granted,
    /// The peer requested per-CPU Child SAs, but the connection does not allow them.
    Refused,
}

impl PerWorker {
    /// Checks whether a request asks for per-CPU Child SAs and whether the connection allows them.
    pub(crate) fn asked(connection: &Connection, contents: &Payloads<'_>) -> Self {
        if contents.notify(NotifyType::SA_RESOURCE_INFO).is_none() {
            Self::No
        } else if connection.per_worker {
            Self::Granted
        } else {
            Self::Refused
        }
    }
}

impl Ike {
    /// Refuses another Child SA with the same selectors once the limit is reached. The error is
    /// never NO_ADDITIONAL_SAS, which the peer would apply to all Child SAs (RFC 9611 section 6).
    pub(crate) fn check_siblings(
        &self,
        sa: &IkeSa,
        selectors: &Selectors,
        asked: PerWorker,
    ) -> Result<(), ChildRefusal> {
        let workers = usize::try_from(self.config.workers).unwrap_or(usize::MAX);
        let most = match asked {
            PerWorker::No => return Ok(()),
            PerWorker::Granted => workers.saturating_mul(SAS_PER_WORKER),
            PerWorker::Refused => 1,
        };
        if siblings(sa, selectors).count() < most { Ok(()) } else { Err(MAX_QUEUE) }
    }

    /// Returns a fresh inbound SPI on the worker that has the fewest SAs with these selectors (RFC
    /// 9611 section 4).
    pub(crate) fn allocate_spi_on_least_loaded_worker(
        &mut self,
        sa: &IkeSa,
        selectors: &Selectors,
    ) -> Spi {
        let workers: Vec<u32> =
            siblings(sa, selectors).map(|spi| spi.worker(self.worker_mask())).collect();
        let load = |worker: &u32| workers.iter().filter(|other| *other == worker).count();
        // Start at a random worker. Otherwise all peers with few CPUs would share the first
        // workers.
        let count = self.config.workers.max(1);
        let first = self.random.next_u32() % count;
        let order = (first..count).chain(0..first);
        let quietest = order.min_by_key(load).unwrap_or(0);
        self.draw_spi_on(quietest)
    }
}

pub(crate) const MAX_QUEUE: ChildRefusal =
    ChildRefusal::new(NotifyType::TS_MAX_QUEUE, Refusal::SaLimit);

/// Returns the installed Child SAs that have exactly these selectors.
fn siblings(sa: &IkeSa, selectors: &Selectors) -> impl Iterator<Item = Spi> {
    let in_use = sa.children.iter().filter(|(_, child)| child.phase == ChildPhase::Installed);
    in_use.filter(move |(_, child)| child.parameters.selectors == *selectors).map(|(spi, _)| *spi)
}
