//! The place of this cluster in a system of shards, and the conversion of a cluster into shard 0.
//!
//! Shards are clusters that share the common address and no state. Each puts its number into the
//! SPIs that it chooses, so that the other shards can forward its packets. SAs from before the
//! conversion have random bits there, and must be rekeyed before a second shard is added.

use crate::config::{Addresses, MemberConfig};
use crate::context::Context;
use crate::succession::by_preference;
use holdfast_api::ShardStatus;
use holdfast_cluster::{IkeSpi, MemberId};
use holdfast_datapath::FurtherCommon;
use holdfast_ike::Ike;
use holdfast_ipsec::{Spi, shard};
use holdfast_packet::Nanos;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The pause after a batch of old SAs. The resulting 400 rekeys per second leave most of IKE's
/// capacity to the peers.
const ROUND_PAUSE_MS: u64 = 10;

/// The pause after a pass over the old SAs. It doubles up to the maximum while old SAs remain,
/// because some clients refuse every rekey that they did not initiate.
const PASS_PAUSE_MS: u64 = 2_000;
const PASS_PAUSE_MS_MAX: u64 = 600_000;

/// The shards of the system, as one of them sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shards {
    /// The number of this member's shard.
    pub own: u8,
    /// The outside IPv4 address of each shard, which moves with that shard's owner.
    pub outside: Vec<Ipv4Addr>,
    /// The outside IPv6 address of each shard. The list is empty without a common IPv6 address.
    pub outside_v6: Vec<Ipv6Addr>,
    /// Whether a new peer stays in the shard to which the router sends it. Otherwise a hash of the
    /// peer's address selects the shard.
    pub ecmp: bool,
}

impl Shards {
    /// Returns this shard's outside IPv4 address.
    pub(crate) fn own_v4(&self) -> Option<Ipv4Addr> {
        self.outside.get(usize::from(self.own)).copied()
    }

    /// Returns this shard's outside addresses.
    pub(crate) fn own_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let v6 = self.outside_v6.get(usize::from(self.own)).copied();
        self.own_v4().map(IpAddr::V4).into_iter().chain(v6.map(IpAddr::V6))
    }

    /// Returns the number and the outside IPv4 address of every other shard.
    pub(crate) fn others(&self) -> impl Iterator<Item = (u8, Ipv4Addr)> {
        (0..=u8::MAX).zip(self.outside.iter().copied()).filter(|(number, _)| *number != self.own)
    }
}

impl Addresses {
    /// Adds this shard's outside addresses to the additional common addresses, so that they move
    /// with the owner and peers can connect to them.
    pub(crate) fn add_shard_addresses(&mut self) {
        let Some(shards) = &self.shards else { return };
        let new = shards.own_addresses().filter(|own| self.commons().all(|known| known != *own));
        let new = new.filter_map(|address| {
            let (prefix, gateway) = match address {
                IpAddr::V4(_) => (self.outside_prefix, self.gateway.map(IpAddr::V4)),
                IpAddr::V6(_) => {
                    self.outside_v6.map(|it| (it.prefix, it.gateway.map(IpAddr::V6)))?
                }
            };
            Some(FurtherCommon { address, prefix, gateway })
        });
        self.further_commons = self.further_commons.iter().copied().chain(new).collect();
    }

    /// Returns whether `address` is an outside address that only this shard has.
    pub(crate) fn is_of_own_shard(&self, address: IpAddr) -> bool {
        self.shards.iter().flat_map(Shards::own_addresses).any(|own| own == address)
    }
}

impl MemberConfig {
    /// Returns the shards, or `None` in a cluster without shards and on a witness.
    pub(crate) fn shards(&self) -> Option<&Shards> {
        self.addresses()?.shards.as_ref()
    }

    /// Returns the number of this member's shard.
    pub(crate) fn shard(&self) -> Option<u8> {
        self.shards().map(|shards| shards.own)
    }

    /// Returns the shards if there is more than one.
    pub(crate) fn several_shards(&self) -> Option<&Shards> {
        self.shards().filter(|shards| shards.outside.len() > 1)
    }
}

/// Returns the order in which members campaign. In ID order, all shards of a failed machine would
/// move to the same machine.
pub(crate) fn election_order(cx: &Context) -> Vec<MemberId> {
    cx.config.several_shards().map(|_| by_preference(cx).collect()).unwrap_or_default()
}

/// Turns the members' order of preference into that of one shard. Consecutive shards prefer
/// consecutive members, and the shards of one member have different first successors.
pub(crate) fn rotate(members: &mut [MemberId], shard: u8, is_witness: impl Fn(MemberId) -> bool) {
    members.sort_by_key(|member| is_witness(*member));
    let full = members.iter().filter(|member| !is_witness(**member)).count();
    if full > 1 {
        let shard = usize::from(shard);
        members[..full].rotate_left(shard % full);
        members[1..full].rotate_left(shard / full % (full - 1));
    }
}

/// Returns this member's shard for `holdfast status`.
pub(crate) fn status(cx: &Context) -> Option<ShardStatus> {
    let shards = cx.config.shards()?;
    let (number, count) = (shards.own.into(), shards.outside.len() as u32);
    Some(ShardStatus { number, count, old_sas: old_sas(cx) as u64 })
}

/// Returns the number of SAs whose SPIs lack the shard number. Only shard 0 can have any.
pub(crate) fn old_sas(cx: &Context) -> usize {
    if cx.config.shard() != Some(0) {
        return 0;
    }
    let (state, Cursor { child, ike }) = (cx.replica.state(), Cursor::default());
    state.children_after(child).count() + state.ike_sas_after(ike).count()
}

/// The SPIs after which a pass over the old SAs continues.
#[derive(Debug, PartialEq, Eq)]
struct Cursor {
    child: Option<Spi>,
    ike: Option<IkeSpi>,
}

impl Default for Cursor {
    /// Returns the highest SPIs of shard 0. Records are sorted by SPI, so the old SAs follow.
    fn default() -> Self {
        let child = Spi::new(shard::esp_spi(0, u32::MAX)).ok();
        Self { child, ike: Some(IkeSpi(shard::ike_spi(0, u64::MAX))) }
    }
}

/// The paced rekeying of the SAs from before the cluster became shard 0.
#[derive(Debug, Default)]
pub(crate) struct OldSaRekeying {
    cursor: Cursor,
    pause_ms: u64,
    due: Nanos,
}

impl OldSaRekeying {
    /// Returns the time at which the owner next looks for old SAs.
    pub(crate) fn due(&self, cx: &Context) -> Option<Nanos> {
        (cx.config.shard() == Some(0)).then_some(self.due)
    }

    /// Rekeys the next few old SAs.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        ike: &mut Ike,
        now: Nanos,
        is_ike_ready: bool,
    ) {
        self.due = now.plus_ms(ROUND_PAUSE_MS);
        if !is_ike_ready {
            return;
        }
        let state = cx.replica.state();
        while !cx.budget.is_spent() {
            // An error means that the SA is not established yet, or is being replaced or closed.
            if let Some(child) = state.children_after(self.cursor.child).next() {
                self.cursor.child = Some(child.parameters.inbound_spi);
                drop(ike.rekey_child(now, child.parameters.inbound_spi));
            } else if let Some((spi, _)) = state.ike_sas_after(self.cursor.ike).next() {
                self.cursor.ike = Some(spi);
                drop(ike.rekey_ike(now, holdfast_ike::IkeSpi(spi.0)));
            } else {
                let found_any = std::mem::take(&mut self.cursor) != Cursor::default();
                let pause_ms = if found_any { 2 * self.pause_ms } else { 0 };
                self.pause_ms = pause_ms.clamp(PASS_PAUSE_MS, PASS_PAUSE_MS_MAX);
                self.due = now.plus_ms(self.pause_ms);
                return;
            }
            cx.budget.spend(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_of_one_machine_have_different_first_successors() {
        let order = |shard, witness| {
            let mut members = [1, 2, 3].map(MemberId);
            rotate(&mut members, shard, |member| member.0 == witness);
            members.map(|member| member.0)
        };
        let orders = [0, 1, 2, 3, 4, 5].map(|shard| order(shard, 0));
        assert_eq!(orders, [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 3, 2], [2, 1, 3], [3, 2, 1]]);
        assert_eq!(order(1, 2), [3, 1, 2]);
    }
}
