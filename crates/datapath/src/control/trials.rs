//! The few new connections that test whether an avoided backend answers again.
//!
//! Restoring the backend's weight for a moment would lose a share of all connections, and outdate
//! the standbys' list of flows twice for each test.

use crate::control::affinity::Affinity;
use crate::control::tables::Tables;
use holdfast_maglev::rendezvous;
use holdfast_packet::Flow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The test of a backend that has no weight because it answers no TCP handshakes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trial {
    /// The weight that the backend would otherwise have.
    pub weight: u32,
    /// The permit that a connection needs to reach the backend.
    pub permit: TrialPermit,
}

/// A permit for one connection from each of two peers, shared by all workers. The second keeps a
/// peer that always fails from using up every trial.
#[derive(Debug, Clone, Default)]
pub struct TrialPermit(Arc<AtomicU64>);

impl TrialPermit {
    const USED_UP: u64 = 0;
    const UNUSED: u64 = 1;
    /// The flag of a permit that the peer in the low 32 bits has used.
    const USED_BY: u64 = 1 << 32;

    /// Allows the next connections.
    pub fn renew(&self) {
        self.0.store(Self::UNUSED, Relaxed);
    }

    /// Returns whether the permit was renewed, and no connection has used it since.
    #[must_use]
    pub fn is_unused(&self) -> bool {
        self.0.load(Relaxed) == Self::UNUSED
    }

    /// Uses the permit for a connection of `peer`, and returns whether that is allowed.
    #[must_use]
    pub fn admit(&self, peer: u32) -> bool {
        let (state, used) = (self.0.load(Relaxed), Self::USED_BY | u64::from(peer));
        if state == Self::USED_UP || state == used {
            return false;
        }

        let next = if state == Self::UNUSED { used } else { Self::USED_UP };
        self.0.compare_exchange(state, next, Relaxed, Relaxed).is_ok()
    }
}

impl PartialEq for TrialPermit {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for TrialPermit {}

impl Tables {
    /// Returns the avoided backend that a new TCP connection is to test, if any. Only a connection
    /// that hashes to the backend qualifies, so the peers of other backends keep their affinity.
    pub(crate) fn admit_to_trial(&self, flow: &Flow) -> Option<u64> {
        let service = self.services.map.find(flow)?;
        let states = self.services.backends.get(service)?;
        if states.iter().all(|it| it.trial.is_none()) || self.service_of(flow).is_none() {
            return None;
        }
        // The SYN repeats one that the previous owner has delivered.
        if self.recorded_backend(flow).is_some() {
            return None;
        }

        let definition = self.services.map.definitions().get(service)?;
        let targets = definition.backends.iter().map(|(_, target)| *target);
        let weights = states.iter().map(|it| it.trial.as_ref().map_or(it.weight, |it| it.weight));
        let hash = definition.affinity.hash(flow, self.flow_seed, self.peer_identities());
        let position = rendezvous(hash, targets.zip(weights))?;

        let trial = states.get(position)?.trial.as_ref()?;
        let (backend, _) = definition.backends.get(position)?;
        trial.permit.admit(self.peer_digest(flow)).then_some(*backend)
    }

    /// Returns a digest of the identity of the peer from which a flow comes.
    pub(crate) fn peer_digest(&self, flow: &Flow) -> u32 {
        Affinity::Identity.hash(flow, self.flow_seed, self.peer_identities()) as u32
    }
}
