//! The owner's decisions to grant, retire and free the peers' NAT ports.
//!
//! One log entry is under way at a time, so each decision is based on the committed ports. A port
//! passes to another peer only after it was out of use for [`QUIET_MS`] on this owner's clock. A new
//! owner starts that time again.

use super::allocation::{Allocator, Lack, RESERVE_ONE_IN, Wish};
use super::table::{Activity, NatKeeper, block};
use crate::context::Context;
use crate::event::MemberEvent;
use holdfast_api::Problem;
use holdfast_cluster::limits::{NAT_BLOCK_PORTS, NAT_RANGES_MAX};
use holdfast_cluster::{Command, NatHolding, PortRange, State, small};
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::Ipv4Addr;

/// The time for which a holder's ports and tunnels must be unchanged before it gives ports back.
/// Late replies end within this time (RFC 6888, REQ-8).
const QUIET_MS: u64 = 120_000;

/// The value of [`QUIET_MS`] in simulations with small limits.
const SMALL_QUIET_MS: u64 = 1_000;

/// The pause between two log entries with ports, which bounds their share of the log.
const ENTRY_PAUSE_MS: u64 = 2;

/// The number of requests at which a log entry is full. A rush begins with one block for each peer.
const REQUESTS_PER_ENTRY: u32 = BLOCKS_PER_ENTRY;

/// The number of blocks that come into or go out of use at which a log entry is full. Every member
/// allocates or frees their memory while it applies the entry, which takes about as long as the index
/// of a new address.
const BLOCKS_PER_ENTRY: u32 = 128;

/// The maximum number of blocks by which a peer grows at once.
const GROWTH_BLOCKS_MAX: u32 = 32;

/// The number of a peer's blocks that are chosen for its worker. Each is a range of its own, so a
/// larger peer gets adjacent blocks, whose replies may change workers.
const STEERED_BLOCKS_MAX: u32 = 16;

/// The number of free blocks, half of an address, from which a growing peer's ports double. With
/// fewer, the spare ports of early peers would be missing for later ones.
const PLENTY_BLOCKS: u32 = 512;

/// The number of free blocks from which a peer gets ports that it may never use. It lies well above
/// [`PLENTY_BLOCKS`], so that idle peers do not slow the growth of busy ones.
const SPARE_BLOCKS: u32 = 768;

/// The number of free ports below which a peer grows while blocks are not plentiful.
const SCARCE_SPARE_PORTS: u32 = 16;

/// The maximum number of waiting requests. Workers repeat a request that is dropped.
const REQUESTS_MAX: usize = 16_384;

/// The number of blocks after which one step of the search for unneeded ports ends.
const BLOCKS_PER_SWEEP: u32 = 128;

/// The pause between two searches for unneeded ports.
const SWEEP_PAUSE_MS: u64 = 250;

/// The time for which a lack of ports is shown in the status, and not logged again.
const LACK_MS: u64 = 60_000;

/// The work that waits for a holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Request {
    /// The holder needs ports on the address that a worker named, or its first ports for `None`.
    Grow(Option<Ipv4Addr>),
    Shrink,
}

/// The latest refusal of ports to a peer that had none left.
#[derive(Debug)]
struct Refused {
    event: MemberEvent,
    at: Nanos,
    logged: Nanos,
}

/// The owner's state for granting ports.
#[derive(Debug)]
pub(super) struct Granting {
    since: Nanos,
    /// The time of each holder's last [`Activity::Changed`] during this ownership.
    changed: BTreeMap<u64, Nanos>,
    queue: VecDeque<(u64, Request)>,
    queued: BTreeSet<(u64, Request)>,
    /// The index of the log entry that is under way, and the holders that it takes ports from.
    proposed: Option<(u64, Vec<u64>)>,
    next_entry: Nanos,
    /// The time of the next step of the search for unneeded ports, and the last holder it has seen.
    sweep: (Nanos, Option<u64>),
    /// The latest refusal for each kind of [`Lack`].
    refused: [Option<Refused>; 2],
}

impl Granting {
    pub(super) const fn new(now: Nanos) -> Self {
        Self {
            since: now,
            changed: BTreeMap::new(),
            queue: VecDeque::new(),
            queued: BTreeSet::new(),
            proposed: None,
            next_entry: now,
            sweep: (now, None),
            refused: [None, None],
        }
    }

    pub(super) fn request(&mut self, holder: u64, address: Option<Ipv4Addr>) {
        self.enqueue((holder, Request::Grow(address)));
    }

    fn enqueue(&mut self, request: (u64, Request)) {
        if self.queue.len() < REQUESTS_MAX && self.queued.insert(request) {
            self.queue.push_back(request);
        }
    }

    /// Takes note of the log entries that were applied since the last call.
    pub(super) fn observe(&mut self, state: &State, keeper: &mut NatKeeper, now: Nanos) {
        if self.proposed.as_ref().is_some_and(|(index, _)| *index <= state.applied()) {
            self.conclude(state, keeper);
        }
        for activity in keeper.take_activity() {
            match activity {
                Activity::Login(holder) => self.request(holder, None),
                Activity::Changed(holder) if state.nat().of(holder).is_some() => {
                    self.changed.insert(holder, now);
                }
                Activity::Changed(holder) => {
                    self.changed.remove(&holder);
                }
            }
        }
    }

    /// Stops waiting for the last log entry. If it had no effect, withdrawn blocks come back.
    pub(super) fn conclude(&mut self, state: &State, keeper: &mut NatKeeper) {
        for holder in self.proposed.take().into_iter().flat_map(|(_, holders)| holders) {
            keeper.on_ports_changed(holder, state);
        }
    }

    pub(super) fn due(&self, cx: &Context) -> Option<Nanos> {
        let is_ready = !self.queue.is_empty() && self.proposed.is_none();
        is_ready.then(|| self.next_entry.max(cx.propose_retry))
    }

    /// Looks for unneeded ports among the next few holders.
    pub(super) fn sweep(&mut self, state: &State, keeper: &NatKeeper, now: Nanos) {
        if now < self.sweep.0 {
            return;
        }
        let mut blocks = 0;
        for holding in state.nat().after(self.sweep.1) {
            if self.shrink(holding, state, keeper, now).is_some() {
                self.enqueue((holding.holder, Request::Shrink));
            }
            blocks += holding.ranges.iter().map(|range| range.blocks).sum::<u32>();
            if blocks >= BLOCKS_PER_SWEEP {
                self.sweep.1 = Some(holding.holder);
                return;
            }
        }
        self.sweep = (now.plus_ms(SWEEP_PAUSE_MS), None);
    }

    /// Proposes one log entry for the oldest requests, if one is due. Requests that get no entry
    /// are made again by the workers or the next sweep.
    pub(super) fn propose(
        &mut self,
        cx: &mut Context,
        keeper: &mut NatKeeper,
        now: Nanos,
        unix_s: u64,
        is_stopped: bool,
    ) {
        if self.due(cx).is_none_or(|due| now < due) {
            return;
        }
        self.next_entry = now.plus_ms(ENTRY_PAUSE_MS);
        let Some(owner) = cx.ownership.owner().filter(|_| !is_stopped) else { return };
        let state = cx.replica.state();
        let mut allocator = Allocator::new(state.nat());
        let (mut holdings, mut shrunk) = (Vec::<NatHolding>::new(), Vec::new());
        let in_use = |holding: &NatHolding| holding.in_use().map(|it| it.blocks).sum::<u32>();
        let change =
            |new: &NatHolding| in_use(new).abs_diff(state.nat().of(new.holder).map_or(0, in_use));
        let mut blocks = 0;
        for _ in 0..REQUESTS_PER_ENTRY {
            let Some(&(holder, request)) = self.queue.front() else { break };
            if blocks >= BLOCKS_PER_ENTRY || holdings.iter().any(|it| it.holder == holder) {
                break;
            }
            self.queue.pop_front();
            self.queued.remove(&(holder, request));
            let Request::Grow(asked) = request else {
                let new = state.nat().of(holder).and_then(|it| self.shrink(it, state, keeper, now));
                blocks += new.as_ref().map_or(0, change);
                shrunk.extend(new.clone());
                holdings.extend(new);
                continue;
            };
            match grow(holder, asked, state, keeper, &mut allocator) {
                Some(Ok(holding)) => {
                    // The first block of an address makes every member allocate a large index.
                    let is_costly =
                        holding.in_use().any(|it| !keeper.has_blocks_of(it.address.into()));
                    blocks += change(&holding);
                    holdings.push(holding);
                    if is_costly {
                        break;
                    }
                }
                Some(Err((lack, event))) => {
                    let refused = &mut self.refused[lack as usize];
                    let logged = refused.as_ref().map(|it| it.logged);
                    let logged =
                        logged.filter(|it| now.ms_since(*it) < LACK_MS).unwrap_or_else(|| {
                            cx.out.event(event.clone());
                            now
                        });
                    *refused = Some(Refused { event, at: now, logged });
                }
                None => {}
            }
        }
        if !holdings.is_empty()
            && let Ok(id) =
                cx.replica.propose(now, &Command::SetNatPorts { owner, unix_s, holdings })
        {
            // A flow that began in one of these blocks during the commit would lose its port.
            shrunk.iter().for_each(|holding| keeper.withdraw_others(holding));
            self.proposed = Some((id.index, shrunk.iter().map(|it| it.holder).collect()));
        }
    }

    /// Returns a holder's ports without those that it cannot use or does not need, if it has any.
    fn shrink(
        &self,
        holding: &NatHolding,
        state: &State,
        keeper: &NatKeeper,
        now: Nanos,
    ) -> Option<NatHolding> {
        let holder = holding.holder;
        let changed = self.changed.get(&holder).copied().unwrap_or(self.since);
        let is_quiet = now.ms_since(changed) >= small(QUIET_MS, SMALL_QUIET_MS);
        let tunnels = || keeper.tunnels_of(holder, state);
        if tunnels().next().is_none() {
            return is_quiet.then(|| NatHolding { ranges: Vec::new(), ..*holding });
        }
        let is_redundant = is_redundant(holder, state, keeper);
        let mut blocks = split(&holding.ranges);
        blocks.retain(|block| !(block.is_retired && is_quiet));
        for bits in holding.in_use().map(|range| range.address).collect::<BTreeSet<_>>() {
            let address = Ipv4Addr::from(bits);
            let is_current = tunnels().any(|(peer, connection)| {
                peer.address == Some(address)
                    || connection.is_none_or(|it| it.local_maps.is_shared(address.into()))
            });
            let usable = keeper.usable(address);
            let is_served = is_current
                || tunnels().filter_map(|(_, it)| it).any(|it| keeper.may_keep(it, address));
            let free = usable.without(&state.nat().taken(address)).count();
            let usage = keeper.usage(holder, address);
            // A peer keeps room to grow. An idle peer gives up its last block if others need it.
            let keeps_room =
                is_current && (usage.used > 0 || free > usable.count() / RESERVE_ONE_IN);
            let room = match free {
                // It grows again at half, so less room would let small changes move blocks to and fro.
                PLENTY_BLOCKS.. => 2 * usage.used + u32::from(NAT_BLOCK_PORTS),
                _ => 2 * SCARCE_SPARE_PORTS,
            };
            let needed = if keeps_room { usage.used + room } else { 0 };
            let mut surplus = usage.ports.saturating_sub(needed) / u32::from(NAT_BLOCK_PORTS);
            for it in blocks.iter_mut().rev().filter(|it| it.address == bits && !it.is_retired) {
                let is_idle = || keeper.table().is_idle(block(address, it.first_block));
                if is_redundant
                    || !is_served
                    || !usable.contains(it.first_block)
                    || is_quiet && surplus > 0 && is_idle()
                {
                    it.is_retired = true;
                    surplus = surplus.saturating_sub(1);
                }
            }
        }
        let ranges = join(blocks);
        (ranges != holding.ranges && ranges.len() <= NAT_RANGES_MAX)
            .then_some(NatHolding { ranges, ..*holding })
    }

    pub(super) fn problem(&self, now: Nanos) -> Option<Problem> {
        self.report(Lack::Address, now).map(Problem::nat_ports_exhausted)
    }

    /// Returns the report of a peer that is at its own limit, which does not affect other peers.
    pub(super) fn notice(&self, now: Nanos) -> Option<Problem> {
        self.report(Lack::Share, now).map(Problem::nat_share_exhausted)
    }

    fn report(&self, lack: Lack, now: Nanos) -> Option<String> {
        let refused = self.refused[lack as usize].as_ref();
        refused.filter(|it| now.ms_since(it.at) < LACK_MS).map(|it| it.event.to_string())
    }
}

/// Returns whether a holder should give up its ports, so that its sessions join another holder of
/// their site. Of two holders without mappings, only one does so.
fn is_redundant(holder: u64, state: &State, keeper: &NatKeeper) -> bool {
    let (sessions, nat) = (state.sessions(), state.nat());
    let Some(session) = sessions.of_holder(holder).next() else { return false };
    let is_preferred = |other: u64| {
        other != holder && nat.has_ports(other) && (other < holder || keeper.has_mappings(other))
    };

    !keeper.has_mappings(holder)
        && sessions.site_holders(&session.peer, nat).into_iter().any(is_preferred)
}

/// Returns a holder's ports with more blocks, or the reason why its new flows are dropped. Returns
/// `None` if there is nothing to change or to report.
fn grow(
    holder: u64,
    asked: Option<Ipv4Addr>,
    state: &State,
    keeper: &NatKeeper,
    allocator: &mut Allocator<'_>,
) -> Option<Result<NatHolding, (Lack, MemberEvent)>> {
    // Ports go only to a peer that the session log can name.
    let session = state.sessions().of_holder(holder).next()?;
    let address = keeper.tunnels_of(holder, state).find_map(|(peer, connection)| {
        let connection = connection?;
        if asked.is_some_and(|it| connection.local_maps.is_shared(it.into())) {
            return asked;
        }
        let paired = peer.address.filter(|it| asked.is_none_or(|asked| asked == *it))?;
        if keeper.table().usage(holder, paired).ports > 0 {
            return Some(paired);
        }
        let free = |it: &Ipv4Addr| allocator.free(*it, keeper.usable(*it)).count();
        // A peer without source NAT may never use a target, so it gets only spare ports in advance.
        let is_needed = asked.is_some() || peer.source_nat;
        keeper
            .choices(connection)
            .max_by_key(free)
            .filter(|it| is_needed || free(it) >= SPARE_BLOCKS)
    })?;
    let usage = keeper.usage(holder, address);
    let refused_host = keeper.table().take_refused_host(holder, address);
    let is_scarce = allocator.free(address, keeper.usable(address)).count() < PLENTY_BLOCKS;
    let is_low = if is_scarce {
        usage.used + SCARCE_SPARE_PORTS > usage.ports
    } else {
        usage.is_half_used()
    };
    if usage.ports > 0 && !is_low {
        return None;
    }
    let held = state.nat().of(holder);
    let ranges = held.map_or(&[][..], |it| &it.ranges);
    let (user, usable) =
        (held.map_or_else(|| session.user(), |it| it.user), keeper.usable(address));
    let mut blocks = split(ranges);
    let mut is_revived = false;
    for it in blocks.iter_mut().filter(|it| it.address == address.to_bits()) {
        is_revived |= usable.contains(it.first_block) && std::mem::take(&mut it.is_retired);
    }
    if !is_revived {
        // A quarter of the list is left for the ranges that retiring splits.
        let room = (NAT_RANGES_MAX * 3 / 4).saturating_sub(ranges.len()) as u32;
        let count = usage.ports / u32::from(NAT_BLOCK_PORTS);
        let more =
            if is_scarce { count.div_ceil(4) } else { count }.min(GROWTH_BLOCKS_MAX).min(room);
        let more = (usage.ports > 0).then_some(more);
        let is_small = count + more.unwrap_or(1) <= STEERED_BLOCKS_MAX;
        let worker = keeper.steered_worker(holder).filter(|_| is_small);
        match allocator.take(Wish { user, address, usable, more, worker }) {
            Ok(numbers) => blocks.extend(numbers.into_iter().map(|first_block| PortRange {
                address: address.to_bits(),
                first_block,
                blocks: 1,
                is_retired: false,
            })),
            Err(_) if asked.is_none() || usage.used < usage.ports => return None,
            Err(lack) => {
                // With ports left, only the flows of a refused host are dropped.
                let has_ports_left = keeper.table().usage(holder, address).used < usage.ports;
                let host = if has_ports_left { Some(refused_host?) } else { None };

                let (identity, ports) = (session.peer.identity.clone(), usage.ports);
                let is_address_full = lack == Lack::Address;
                let event = MemberEvent::NatPortsExhausted {
                    address,
                    identity,
                    ports,
                    is_address_full,
                    host,
                };
                return Some(Err((lack, event)));
            }
        }
    }
    let ranges = join(blocks);
    (ranges.len() <= NAT_RANGES_MAX).then_some(Ok(NatHolding { holder, user, ranges, site: 0 }))
}

/// Returns one range for each block.
fn split(ranges: &[PortRange]) -> Vec<PortRange> {
    let blocks = |range: PortRange| {
        range.numbers().map(move |first_block| PortRange { first_block, blocks: 1, ..range })
    };
    ranges.iter().copied().flat_map(blocks).collect()
}

/// Joins the ranges that continue each other.
fn join(mut ranges: Vec<PortRange>) -> Vec<PortRange> {
    ranges.dedup_by(|next, last| {
        let continues = (next.address, next.is_retired, next.first_block)
            == (last.address, last.is_retired, last.numbers().end);
        last.blocks += if continues { next.blocks } else { 0 };
        continues
    });
    ranges
}
