//! Multiple Child SAs for the same traffic, spread over the workers (RFC 9611).
//!
//! A peer with several CPUs requests these SAs so that each CPU has its own sequence numbers. In
//! Holdfast, the low bits of an inbound SPI select the SA's worker, so placing an SA only requires
//! choosing a suitable SPI.

use holdfast_ipsec::{Selectors, Spi};

use crate::Refusal;
use crate::codec::{NotifyType, Payloads};
use crate::context::Settings;
use crate::exchanges::child_negotiation::ChildRefusal;
use crate::policy::config::Connection;
use crate::sa::{ChildPhase, IkeSa};

/// The number of Child SAs with the same selectors that a peer may have per worker. It is two
/// because both sides may create their SAs at the same time (RFC 9611 section 6).
const SAS_PER_WORKER: usize = 2;

/// The result of a peer's request for per-CPU Child SAs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PerWorker {
    /// The peer did not request per-CPU Child SAs.
    No,
    /// The peer requested per-CPU Child SAs (RFC 9611), and its configured connection allows them.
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

impl IkeSa {
    /// Refuses another Child SA with the same selectors once the limit is reached. The error is
    /// never NO_ADDITIONAL_SAS, which the peer would apply to all Child SAs (RFC 9611 section 6).
    pub(crate) fn check_siblings(
        &self,
        settings: &Settings,
        selectors: &Selectors,
        asked: PerWorker,
    ) -> Result<(), ChildRefusal> {
        let workers = usize::try_from(settings.config.workers).unwrap_or(usize::MAX);
        let most = match asked {
            PerWorker::No => return Ok(()),
            PerWorker::Granted => workers.saturating_mul(SAS_PER_WORKER),
            PerWorker::Refused => 1,
        };
        if siblings(self, selectors).count() < most { Ok(()) } else { Err(MAX_QUEUE) }
    }
}

pub(crate) const MAX_QUEUE: ChildRefusal =
    ChildRefusal::new(NotifyType::TS_MAX_QUEUE, Refusal::SaLimit);

/// Returns the installed Child SAs that have exactly these selectors.
pub(crate) fn siblings(sa: &IkeSa, selectors: &Selectors) -> impl Iterator<Item = Spi> {
    let in_use = sa.children.iter().filter(|(_, child)| child.phase == ChildPhase::Installed);
    in_use.filter(move |(_, child)| child.parameters.selectors == *selectors).map(|(spi, _)| *spi)
}
