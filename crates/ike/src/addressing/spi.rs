//! Allocation of inbound SPIs. The low bits of an SPI select the worker of its Child SA, so the
//! choice of an SPI places the SA.

use holdfast_crypto::Random;
use holdfast_ipsec::{Selectors, Spi, WorkerLayout, shard};
use holdfast_packet::Destination;
use rand_core::Rng;

use crate::context::Settings;
use crate::exchanges::child_negotiation::NegotiatedChild;
use crate::policy::config::Connection;
use crate::policy::per_worker::siblings;
use crate::sa::{IkeSa, SaTable};

/// The mask of the RSS hash bits that are copied into an inbound SPI. The mask covers 32 workers,
/// so that SAs stay on the right worker after a failover to a cluster member with more workers.
const HASH_BITS: u32 = 31;

/// The number of SPIs that may be taken before the outbound SA is placed on any worker. With shards,
/// fewer SPIs select one pair of workers than there can be SAs.
const PLACED_DRAWS_MAX: u32 = 64;

/// An allocator of inbound SPIs that no Child SA uses or has reserved.
pub(crate) struct SpiAllocator<'a> {
    settings: &'a Settings,
    random: &'a mut Random,
    sas: &'a SaTable,
    /// The worker for the outbound SA, if it is not the inbound worker's neighbour.
    outbound: Option<u32>,
    /// Whether the outbound SA must stay on the neighbour also after a failover to other NICs.
    is_per_cpu: bool,
}

impl<'a> SpiAllocator<'a> {
    pub(crate) const fn new(
        settings: &'a Settings,
        random: &'a mut Random,
        sas: &'a SaTable,
    ) -> Self {
        Self { settings, random, sas, outbound: None, is_per_cpu: false }
    }

    /// Places the outbound SA on the worker that receives the packets for the peer's pool address.
    fn follow_lease(&mut self, sa: &IkeSa, connection: Option<&Connection>) {
        let leased = sa.lease.iter().find_map(|it| Destination::Host(*it).queue_bits());
        self.is_per_cpu = connection.is_some_and(|it| it.per_worker);
        self.outbound = leased.filter(|_| !self.is_per_cpu);
    }

    /// Allocates the inbound SPI of a negotiated Child SA, so that the SPI maps to the right
    /// worker.
    pub(crate) fn for_agreed(
        &mut self,
        sa: &IkeSa,
        connection: &Connection,
        agreed: &NegotiatedChild,
    ) -> Spi {
        let selectors = &agreed.coverage.1;
        if let Some(old) = agreed.replaces {
            return self.replacing(sa, old);
        }
        self.follow_lease(sa, Some(connection));
        if !connection.per_worker
            && let Some(spi) = self.for_tunnel_group(connection)
        {
            return spi;
        }
        match sa.hash_of_only_child(self.settings, None) {
            Some(hash) => self.for_rss_hash(hash),
            None if connection.per_worker => self.on_least_loaded_worker(sa, selectors),
            None => self.by_peer_hash(sa, selectors),
        }
    }

    /// Allocates an inbound SPI that maps to any existing datapath worker.
    pub(crate) fn on_any_worker(&mut self) -> Spi {
        self.with_bits(0, 0)
    }

    /// Returns a fresh inbound SPI, which determines the worker, for the Child SA that replaces
    /// `old`. If the peer's packets now reach another worker's NIC queue, the SA moves to that
    /// worker, unless it must stay on the worker that has its flow state.
    pub(crate) fn replacing(&mut self, sa: &IkeSa, old: Spi) -> Spi {
        let settings = self.settings;
        let stays = |hash: u32| (hash ^ old.get()) & settings.worker_mask() == 0;
        let connection = settings.connection_of(sa);
        self.follow_lease(sa, connection.as_ref());
        let movable = connection.filter(|_| !settings.are_children_pinned);
        // The connection may have joined its group of tunnels since `old` was placed.
        let single = movable.as_ref().filter(|it| !it.per_worker);
        if let Some(spi) = single.and_then(|it| self.for_tunnel_group(it)) {
            return spi;
        }
        let may_move = || movable.as_ref().is_some_and(|it| !settings.has_alternative_tunnels(it));
        let hash = sa.hash_of_only_child(settings, Some(old));
        match hash.filter(|hash| stays(*hash) || may_move()) {
            Some(hash) => self.for_rss_hash(hash),
            None => self.on_same_worker(old),
        }
    }

    /// Allocates an inbound SPI on the same worker as the SA that it replaces. The worker's state
    /// for the peer's flows stays useful, and a per-CPU SA stays on its CPU (RFC 9611, section 3).
    fn on_same_worker(&mut self, old: Spi) -> Spi {
        let worker = old.worker(self.settings.worker_mask());
        self.on_worker(worker % self.settings.config.workers.max(1))
    }

    /// Allocates an inbound SPI on a worker that depends only on the peer's identity and selectors.
    /// A peer that reconnects thus returns to the worker that knows its flows.
    fn by_peer_hash(&mut self, sa: &IkeSa, selectors: &Selectors) -> Spi {
        let identity = sa.authenticated.identity().emit();
        let ends = selectors.remote.iter().map(|selector| selector.addresses.ends());
        let bytes = ends.flat_map(|(first, last)| [first.to_be_bytes(), last.to_be_bytes()]);
        self.by_hash_of(identity.into_iter().chain(bytes.flatten()))
    }

    /// Returns a fresh inbound SPI on the worker that is shared by all tunnels to this connection's
    /// site or remote network, so that flows keep their state when they switch tunnels. Returns
    /// `None` if there is no site and no other tunnel to that network.
    pub(crate) fn for_tunnel_group(&mut self, connection: &Connection) -> Option<Spi> {
        if let Some(site) = connection.site() {
            return Some(self.by_hash_of(site.bytes()));
        }
        if !self.settings.has_alternative_tunnels(connection) {
            return None;
        }
        let ends =
            connection.remote_networks().into_iter().map(|selector| selector.addresses.ends());
        let bytes = ends.flat_map(|(first, last)| [first.to_be_bytes(), last.to_be_bytes()]);
        Some(self.by_hash_of(bytes.flatten()))
    }

    /// Returns a fresh inbound SPI on the worker that has the fewest SAs with these selectors (RFC
    /// 9611 section 4).
    fn on_least_loaded_worker(&mut self, sa: &IkeSa, selectors: &Selectors) -> Spi {
        let workers: Vec<u32> =
            siblings(sa, selectors).map(|spi| spi.worker(self.settings.worker_mask())).collect();
        let load = |worker: &u32| workers.iter().filter(|other| *other == worker).count();
        // Start at a random worker. Otherwise all peers with few CPUs would share the first
        // workers.
        let count = self.settings.config.workers.max(1);
        let first = self.random.next_u32() % count;
        let order = (first..count).chain(0..first);
        let quietest = order.min_by_key(load).unwrap_or(0);
        self.on_worker(quietest)
    }

    /// Returns a fresh inbound SPI on the worker to which the NIC sends packets with this RSS hash.
    pub(crate) fn for_rss_hash(&mut self, hash: u32) -> Spi {
        self.with_bits(HASH_BITS | self.settings.worker_mask(), hash)
    }

    /// Allocates an inbound SPI on the worker that a hash of these bytes selects. The hash is the
    /// same on every cluster member.
    fn by_hash_of(&mut self, bytes: impl Iterator<Item = u8>) -> Spi {
        // FNV-1a.
        let hash = bytes
            .fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        self.on_worker(hash % self.settings.config.workers.max(1))
    }

    /// Allocates an inbound SPI whose low bits select this worker.
    fn on_worker(&mut self, worker: u32) -> Spi {
        self.with_bits(self.settings.worker_mask(), worker)
    }

    /// Allocates an inbound SPI that equals `bits` in the positions set in `mask`.
    fn with_bits(&mut self, mask: u32, bits: u32) -> Spi {
        let workers = self.settings.worker_mask();
        let layout = match self.is_per_cpu {
            true => WorkerLayout::new(HASH_BITS | workers, true),
            false => WorkerLayout::new(workers, self.settings.config.steers_cleartext),
        };
        let mut draws = 0u32;
        loop {
            let mut drawn = self.random.next_u32() & !mask | bits & mask;
            draws = draws.saturating_add(1);
            if draws <= PLACED_DRAWS_MAX {
                drawn = layout.place(drawn, self.outbound);
            }

            let own = self.settings.config.shard_in_spis();
            if let Ok(spi) = Spi::new(own.map_or(drawn, |own| shard::esp_spi(own, drawn)))
                && spi.worker(self.settings.worker_mask()) < self.settings.config.workers.max(1)
                && !self.sas.child_owners.contains_key(&spi)
            {
                return spi;
            }
        }
    }
}

impl Settings {
    /// Returns the mask of the SPI bits that select a datapath worker.
    pub(super) fn worker_mask(&self) -> u32 {
        let workers = self.config.workers.max(1);
        workers.checked_next_power_of_two().map_or(u32::MAX, |power| power - 1)
    }
}
