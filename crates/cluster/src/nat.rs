//! The ports of NAT addresses that are committed to peers.
//!
//! ```text
//!   free --> in use by one holder --> retired --> free
//! ```
//!
//! A *holder* is a peer as NAT knows it; see [`crate::SessionUsage::holder`]. The owner decides who
//! gets which ports. This module only ensures that no port has two holders, whatever is proposed.
//! Workers use a port only after its entry is applied, so the same holds across failovers.

use crate::digest::{Digest, Mixer};
use crate::record_map::RecordMap;

use crate::{
    CodecError, Effect, IkeSpi, Mutation, NatHolding, PortRange, Refusal, SessionChange,
    SessionPeer, SessionStep, State, limits, mutated,
};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::Arc;

/// The number of port blocks of one address.
const BLOCKS: u32 = (1 << 16) / limits::NAT_BLOCK_PORTS as u32;

impl PortRange {
    /// Returns the numbers of the blocks in the range.
    #[must_use]
    pub const fn numbers(&self) -> Range<u32> {
        self.first_block..self.first_block.saturating_add(self.blocks)
    }
}

impl fmt::Display for PortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let port = |block: u32| block.saturating_mul(limits::NAT_BLOCK_PORTS.into());
        let (first, last) = (port(self.first_block), port(self.numbers().end).saturating_sub(1));
        write!(f, "{}:{first}-{last}", Ipv4Addr::from(self.address))
    }
}

impl NatHolding {
    /// Returns the port ranges that are not retired.
    pub fn in_use(&self) -> impl Iterator<Item = PortRange> {
        self.ranges.iter().copied().filter(|range| !range.is_retired)
    }
}

impl Digest<u64> for Arc<NatHolding> {
    fn digest(&self, holder: u64) -> u64 {
        Mixer::new(holder).bytes(&self.encode_to_vec()).end()
    }
}

/// A set of the port blocks of one address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BlockSet([u64; BLOCKS as usize / 64]);

impl BlockSet {
    /// Returns whether the set has the block with this number.
    #[must_use]
    pub fn contains(&self, block: u32) -> bool {
        self.0.get(block as usize / 64).is_some_and(|word| word >> (block % 64) & 1 == 1)
    }

    /// Adds or removes a block.
    pub fn set(&mut self, block: u32, is_member: bool) {
        if let Some(word) = self.0.get_mut(block as usize / 64) {
            *word = *word & !(1 << (block % 64)) | u64::from(is_member) << (block % 64);
        }
    }

    /// Returns the blocks that are not in `other`.
    #[must_use]
    pub fn without(mut self, other: &Self) -> Self {
        self.0.iter_mut().zip(other.0).for_each(|(word, other)| *word &= !other);
        self
    }

    /// Returns the number of blocks in the set.
    #[must_use]
    pub fn count(&self) -> u32 {
        self.0.iter().map(|word| word.count_ones()).sum()
    }

    /// Returns the numbers of the blocks in ascending order.
    pub fn numbers(self) -> impl DoubleEndedIterator<Item = u32> {
        (0..BLOCKS).filter(move |block| self.contains(*block))
    }
}

/// The committed NAT ports of all holders, with the indexes that are derived from them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NatPorts {
    pub(crate) holdings: RecordMap<u64, Arc<NatHolding>>,
    taken: BTreeMap<u32, BlockSet>,
    /// The number of blocks by user and address.
    shares: BTreeMap<(u64, u32), u32>,
    /// The site and the holder of each holding that names a site.
    by_site: BTreeSet<(u64, u64)>,
    blocks: u32,
}

impl NatPorts {
    /// Returns the ports of a holder, if it has any.
    #[must_use]
    pub fn of(&self, holder: u64) -> Option<&NatHolding> {
        self.holdings.get(holder).map(|holding| &**holding)
    }

    /// Returns the port ranges of a holder that are not retired.
    pub fn in_use(&self, holder: u64) -> impl Iterator<Item = PortRange> {
        self.of(holder).into_iter().flat_map(NatHolding::in_use)
    }

    /// Returns whether a holder has ports that are not retired.
    #[must_use]
    pub fn has_ports(&self, holder: u64) -> bool {
        self.in_use(holder).next().is_some()
    }

    /// Returns the holders whose last ended session belonged to `site`.
    pub(crate) fn left_by(&self, site: u64) -> impl Iterator<Item = u64> {
        self.by_site.range((site, 0)..=(site, u64::MAX)).map(|(_, holder)| *holder)
    }

    fn set_site(&mut self, holder: u64, site: u64) {
        let Some(old) = self.of(holder).filter(|it| it.site != site).cloned() else { return };
        self.index(&old, false);

        let new = NatHolding { site, ..old };
        self.index(&new, true);
        self.holdings.insert(holder, Arc::new(new));
    }

    /// Returns the ports of the holders after `holder`, or of all holders for `None`.
    pub fn after(&self, holder: Option<u64>) -> impl Iterator<Item = &NatHolding> {
        self.holdings.after(holder).map(|(_, holding)| &**holding)
    }

    /// Returns the blocks of an address that are in use or retired.
    #[must_use]
    pub fn taken(&self, address: Ipv4Addr) -> BlockSet {
        self.taken.get(&address.to_bits()).copied().unwrap_or_default()
    }

    /// Returns the number of blocks that a user has on an address.
    #[must_use]
    pub fn share(&self, user: u64, address: Ipv4Addr) -> u32 {
        self.shares.get(&(user, address.to_bits())).copied().unwrap_or(0)
    }

    /// Returns the number of blocks that are in use or retired, on all addresses.
    #[must_use]
    pub const fn blocks(&self) -> u32 {
        self.blocks
    }

    /// Replaces the ports of a holder, or changes nothing if any of them is not available.
    fn set(&mut self, new: &NatHolding) -> Result<(), Refusal> {
        let old = self.holdings.get(new.holder).cloned();
        old.iter().for_each(|old| self.index(old, false));
        if let Err(refusal) = self.check(new) {
            old.iter().for_each(|old| self.index(old, true));
            return Err(refusal);
        }
        self.index(new, true);
        if new.ranges.is_empty() {
            self.holdings.remove(new.holder);
        } else {
            self.holdings.insert(new.holder, Arc::new(new.clone()));
        }
        Ok(())
    }

    fn check(&self, new: &NatHolding) -> Result<(), Refusal> {
        let total = new.ranges.iter().fold(self.blocks, |sum, it| sum.saturating_add(it.blocks));
        if new.ranges.len() > limits::NAT_RANGES_MAX || total > limits::NAT_BLOCKS_MAX {
            return Err(Refusal::TooLarge("the list of NAT ports"));
        }
        let mut taken = BTreeMap::new();
        for range in &new.ranges {
            let address = Ipv4Addr::from(range.address);
            let taken = taken.entry(address).or_insert_with(|| self.taken(address));
            if range.numbers().is_empty()
                || range.numbers().any(|it| it >= BLOCKS || taken.contains(it))
            {
                return Err(Refusal::NatPortsUnavailable(*range));
            }
            range.numbers().for_each(|block| taken.set(block, true));
        }
        Ok(())
    }

    /// Adds a holder's ports to the indexes, or removes them.
    fn index(&mut self, holding: &NatHolding, is_added: bool) {
        if is_added && holding.site != 0 && !holding.ranges.is_empty() {
            self.by_site.insert((holding.site, holding.holder));
        } else {
            self.by_site.remove(&(holding.site, holding.holder));
        }

        let change = if is_added { u32::saturating_add } else { u32::saturating_sub };
        for range in &holding.ranges {
            self.blocks = change(self.blocks, range.blocks);
            let taken = self.taken.entry(range.address).or_default();
            range.numbers().for_each(|block| taken.set(block, is_added));
            if taken.count() == 0 {
                self.taken.remove(&range.address);
            }
            let share = self.shares.entry((holding.user, range.address)).or_default();
            *share = change(*share, range.blocks);
            if *share == 0 {
                self.shares.remove(&(holding.user, range.address));
            }
        }
    }

    /// Passes all ports on to a new owner, which takes no work unless a simulation injects a bug.
    pub(crate) fn take_over(&mut self) {
        if mutated(Mutation::NatPortsForgotten) {
            *self = Self::default();
        }
    }

    pub(crate) fn from_wire(stored: &[NatHolding]) -> Result<Self, CodecError> {
        let mut ports = Self::default();
        for holding in stored {
            ports.set(holding).map_err(|_| CodecError::Invalid("a range of NAT ports"))?;
        }
        Ok(ports)
    }
}

impl State {
    /// Returns the NAT ports that are committed to peers.
    #[must_use]
    pub const fn nat(&self) -> &NatPorts {
        &self.nat
    }

    /// Replaces the ports of a holder, and records the change in the session log.
    pub(crate) fn set_nat_ports(
        &mut self,
        epoch: u64,
        unix_s: u64,
        new: &NatHolding,
    ) -> Vec<Effect> {
        let holder = new.holder;
        let site = self.nat.of(holder).map_or(0, |it| it.site);
        if let Err(refusal) = self.nat.set(&NatHolding { site, ..new.clone() }) {
            return vec![Effect::Refused(refusal)];
        }
        self.sessions.set_nat_ports(epoch, unix_s, new);

        let mut effects = vec![Effect::NatPortsChanged { holder }];
        let peer = self.sessions.of_holder(holder).next().map(|it| Arc::clone(&it.peer));
        if let Some(peer) = peer {
            effects.extend(self.unite_site(epoch, unix_s, &peer));
        }
        effects
    }

    /// Applies a change of a VPN session, and gives the session the ports of its site.
    pub(crate) fn apply_session(
        &mut self,
        epoch: u64,
        change: &SessionChange,
        is_new: bool,
    ) -> Vec<Effect> {
        if matches!(change.step, Some(SessionStep::Ended(_))) {
            self.leave_ports_to_site(IkeSpi(change.ike));
        }

        let rule = self.membership.rules().holder_rule(&self.nat);
        self.sessions.apply(epoch, change, is_new, rule);

        match &change.step {
            Some(SessionStep::Peer(peer)) => self.unite_site(epoch, change.unix_s, peer),
            _ => Vec::new(),
        }
    }

    /// Ends the VPN session of a deleted IKE SA record, unless an IKE exchange has ended it.
    pub(crate) fn abandon_session(&mut self, ike: IkeSpi) {
        self.leave_ports_to_site(ike);
        self.sessions.abandon(ike);
    }

    /// Lets the site's next session find the ports of a session that is about to end.
    fn leave_ports_to_site(&mut self, ike: IkeSpi) {
        if self.membership.rules().gives_ports_to_sites()
            && let Some(holder) = self.sessions.holder_of(ike)
            && let Some(peer) = self.sessions.peer_of(ike)
        {
            self.nat.set_site(holder, peer.site);
        }
    }

    fn unite_site(&mut self, epoch: u64, unix_s: u64, peer: &SessionPeer) -> Vec<Effect> {
        if !self.membership.rules().gives_ports_to_sites() {
            return Vec::new();
        }

        let left = self.sessions.unite(epoch, unix_s, peer, &self.nat);
        left.into_iter().map(|holder| Effect::NatPortsChanged { holder }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holding(holder: u64, ranges: &[(u32, u32)]) -> NatHolding {
        let range = |&(first_block, blocks)| PortRange {
            address: 1,
            first_block,
            blocks,
            is_retired: true,
        };
        NatHolding { holder, user: 9, site: 5, ranges: ranges.iter().map(range).collect() }
    }

    #[test]
    fn nat_ports_that_are_taken_or_do_not_exist_are_refused_and_change_nothing() {
        let stored = [holding(1, &[(16, 4)]), holding(2, &[(20, 1)])];
        let mut ports = NatPorts::from_wire(&stored).unwrap();
        let before = ports.clone();
        for ranges in [
            &[(19, 2)][..],
            &[(30, 2), (31, 1)],
            &[(1_023, 2)],
            &[(30, 0)],
            &[(u32::MAX, 1)],
            &[(30, u32::MAX)],
        ] {
            assert!(ports.set(&holding(2, ranges)).is_err(), "{ranges:?}");
            assert_eq!(ports, before);
        }
        ports.set(&holding(1, &[])).unwrap();
        ports.set(&holding(2, &[(19, 2)])).unwrap();
        assert_eq!((ports.blocks(), ports.share(9, 1.into())), (2, 2));
        ports.set(&holding(2, &[])).unwrap();
        assert_eq!(ports, NatPorts::default());
    }
}
