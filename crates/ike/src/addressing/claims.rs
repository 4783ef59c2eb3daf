//! Decides which peer holds an inner address (RFC 4301 section 4.4.3.4; RFC 7296 section 2.9).
//!
//! ```text
//!   between connections   the connection with the narrowest `remote_ts` that contains the address
//!   within a connection   the peer that requested the address first, as long as it responds
//!   all of `remote_ts`    is not a claim: the peer gets whatever other peers do not hold
//!   route-based           selectors are not a claim: the routes decide
//! ```
//!
//! No peer gets an address that another peer holds. A peer that requests a superset of other peers'
//! addresses keeps its selectors unchanged, because they could not be narrowed again when a further
//! peer connects. Where selectors overlap, the workers decide for each packet, in both
//! directions: first by the configured ranges, and then by the narrowest policy. A claim therefore
//! counts only while its connection owns the addresses.
//!
//! Addresses are indexed and compared after the connection's prefix maps have been applied, so
//! peers whose connections map the same network to different prefixes do not compete.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use holdfast_ipsec::{AddressRange, PrefixMap, Selectors, Spi, TrafficSelector};
use holdfast_packet::Nanos;

use crate::IkeSpi;
use crate::codec::Payloads;
use crate::context::{SaContext, Settings};
use crate::exchanges::child_negotiation::narrowed;
use crate::policy::config::Connection;
use crate::sa::liveness::{Presence, ProbePass};
use crate::sa::{IkeSa, SaTable};

/// An index of the inner addresses that each Child SA holds exclusively for its peer.
#[derive(Debug, Default)]
pub(crate) struct AddressClaims {
    /// The single inner addresses that peers hold, each with the SPI of its Child SA. `None` sorts
    /// before every SPI and serves as the lower bound of a lookup.
    hosts: BTreeSet<(IpAddr, Option<Spi>)>,
    networks: BTreeMap<Width, BTreeMap<u128, BTreeSet<Spi>>>,
    /// The inner address ranges, after prefix NAT, of each Child SA that uses prefix NAT. They are
    /// stored because they differ from the SA's traffic selectors.
    mapped: BTreeMap<Spi, Vec<AddressRange>>,
    /// The prefix NAT mappings that each connection had when the inner addresses of its Child SAs
    /// were indexed, if it had any.
    maps: BTreeMap<String, Vec<PrefixMap>>,
    /// The connections in `maps` that were removed from the configuration while they had SAs.
    removed: BTreeSet<String>,
}

/// The size class of a range of inner IP addresses: whether it is IPv6, and the number of addresses
/// after the first. Ranges of one size are sorted by their first address, so a few lookups find the
/// holders of a requested range.
type Width = (bool, u128);

fn width_of(range: &AddressRange) -> Width {
    (range.first().is_ipv6(), range.span())
}

impl AddressClaims {
    fn put(&mut self, spi: Spi, ranges: Vec<AddressRange>) {
        for range in ranges {
            if range.span() == 0 {
                self.hosts.insert((range.first(), Some(spi)));
            } else {
                let of_width = self.networks.entry(width_of(&range)).or_default();
                of_width.entry(range.ends().0).or_default().insert(spi);
            }
        }
    }

    /// Removes the inner addresses of a Child SA with these selectors from the index of held
    /// addresses.
    pub(crate) fn remove(&mut self, spi: Spi, selectors: &Selectors) {
        let own = || selectors.remote.iter().map(|selector| selector.addresses).collect();
        let ranges = self.mapped.remove(&spi).unwrap_or_else(own);
        for range in &ranges {
            let (width, (first, _)) = (width_of(range), range.ends());
            if let Some(of_width) = self.networks.get_mut(&width)
                && let Some(holders) = of_width.get_mut(&first)
            {
                holders.remove(&spi);
                if holders.is_empty() {
                    of_width.remove(&first);
                }
                if of_width.is_empty() {
                    self.networks.remove(&width);
                }
            }
        }
        for host in ranges.iter().map(AddressRange::first) {
            self.hosts.remove(&(host, Some(spi)));
        }
    }

    fn of_host(&self, host: IpAddr) -> Vec<Spi> {
        let from_its_first = self.hosts.range((host, None)..);
        let its_own = from_its_first.take_while(|(held, _)| *held == host);
        its_own.filter_map(|(_, spi)| *spi).collect()
    }

    /// Returns the Child SAs that hold the narrowest ranges of inner addresses that conflict with
    /// the requested range `wanted`.
    ///
    /// A range conflicts if it contains all of `wanted`, or overlaps it and extends beyond it. No
    /// peer gets a part of what others hold, so the holders of the narrowest ranges came first. A
    /// range that is a proper subset of `wanted` does not conflict: its holder keeps it, and the
    /// requester gets the rest. Only the Child SAs for which `counts` is true are considered.
    fn conflicts(&self, wanted: &AddressRange, counts: impl Fn(&Spi) -> bool) -> Vec<Spi> {
        if wanted.is_empty() {
            return Vec::new();
        }
        let mut of_host =
            if wanted.span() == 0 { self.of_host(wanted.first()) } else { Vec::new() };
        of_host.retain(&counts);
        if !of_host.is_empty() {
            return of_host;
        }
        let (is_v6, own_span) = width_of(wanted);
        let (first, last) = wanted.ends();
        for ((_, span), held) in self.networks.range((is_v6, 0)..=(is_v6, u128::MAX)) {
            // Find ranges that start before `wanted` and overlap it, and ranges that start inside
            // it and extend beyond it. An overlapping range that is at least as wide does one of
            // the two, or equals `wanted`.
            let before = first.saturating_sub(*span)..first;
            let within = if *span < own_span { (last - span).saturating_add(1) } else { first };
            let against = held.range(before).chain(held.range(within..=last));
            let holders: BTreeSet<Spi> =
                against.flat_map(|(_, holders)| holders).copied().filter(&counts).collect();
            if !holders.is_empty() {
                return holders.into_iter().collect();
            }
        }
        Vec::new()
    }
}

/// A peer's Child SA that holds inner addresses which another peer requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    ike: IkeSpi,
    child: Spi,
}

impl SaTable {
    /// Records the inner addresses that a new Child SA holds exclusively for its peer.
    pub(crate) fn add_claims(&mut self, spi: Spi, connection: &Connection, selectors: &Selectors) {
        // A Child SA may be recorded again, after its prefix maps have changed.
        self.claims.remove(spi, selectors);
        let ranges = mapped_claims(connection, &selectors.remote);
        if !connection.prefix_maps.is_empty() {
            self.claims.mapped.insert(spi, ranges.clone());
            self.claims.maps.insert(connection.name.clone(), connection.prefix_maps.clone());
        }
        self.claims.put(spi, ranges);
    }

    /// Rebuilds the index of the inner addresses that peers hold, for the connections whose prefix
    /// NAT mappings have changed. `before` and `after` are the previous and the new versions of
    /// these connections, including those that were removed or added.
    pub(crate) fn follow_prefix_maps<'a>(
        &mut self,
        before: impl Iterator<Item = &'a Connection>,
        after: impl Iterator<Item = &'a Connection>,
    ) {
        let mut removed = std::mem::take(&mut self.claims.removed);
        let names = before.map(|connection| &connection.name);
        removed.extend(names.filter(|name| self.claims.maps.contains_key(*name)).cloned());
        for connection in after {
            removed.remove(&connection.name);
            let indexed = self.claims.maps.get(&connection.name).map_or(&[][..], Vec::as_slice);
            if indexed == connection.prefix_maps {
                continue;
            }
            self.claims.maps.remove(&connection.name);
            let children = self.established_of(&connection.name).flat_map(|sa| &sa.children);
            let children: Vec<(Spi, Selectors)> =
                children.map(|(spi, child)| (*spi, child.parameters.selectors.clone())).collect();
            for (spi, selectors) in children {
                self.add_claims(spi, connection, &selectors);
            }
        }
        // A removed connection may come back before its SAs have moved or ended.
        for name in removed {
            if self.established_of(&name).next().is_some() {
                self.claims.removed.insert(name);
            } else {
                self.claims.maps.remove(&name);
            }
        }
    }

    /// Records the inner addresses that the Child SAs of an IKE SA hold exclusively for their peer.
    pub(crate) fn add_all_claims(&mut self, settings: &Settings, sa: &IkeSa) {
        let Some(connection) = settings.connection_of(sa) else { return };
        for (spi, child) in &sa.children {
            self.add_claims(*spi, &connection, &child.parameters.selectors);
        }
    }

    /// Returns the requested traffic selectors whose inner addresses do not belong to another peer
    /// or connection. `known` are the selectors of the Child SA that is being rekeyed, which a
    /// rekey never takes away (RFC 7296 section 2.9.2).
    pub(crate) fn available_selectors(
        &self,
        settings: &Settings,
        sa: &IkeSa,
        connection: &Connection,
        mut remote: Vec<TrafficSelector>,
        known: &[TrafficSelector],
    ) -> Vec<TrafficSelector> {
        let claims = claims(connection, &remote);
        let is_free = |range: &AddressRange| {
            settings.narrower_connection(connection, range).is_none()
                && self.holders(settings, sa, connection, range).is_empty()
        };
        remote.retain(|wanted| {
            let range = &wanted.addresses;
            !claims.contains(range)
                || known.iter().any(|known| known.addresses == *range)
                || connection.mapped_ranges(vec![*range]).iter().all(is_free)
        });
        remote
    }

    /// Returns, as an integer, the furthest end of the inner address ranges that contain `address`
    /// and that a peer holds exclusively.
    pub(crate) fn held_up_to(&self, settings: &Settings, address: IpAddr) -> Option<u128> {
        let host = AddressRange::only(address);
        let (is_v6, (number, _)) = (address.is_ipv6(), host.ends());
        let narrowest = settings.shortlists.narrowest.at(address);
        let counts = |child: &Spi| self.competes(settings, *child, &host, narrowest);
        let widths = self.claims.networks.range((is_v6, 0)..=(is_v6, u128::MAX));
        let ends = widths.filter_map(|((_, span), held)| {
            let mut around = held.range(number.saturating_sub(*span)..=number);
            let (first, _) = around.rfind(|(_, holders)| holders.iter().any(counts))?;
            Some(first.saturating_add(*span))
        });
        ends.max().or_else(|| self.claims.of_host(address).iter().any(counts).then_some(number))
    }

    /// Returns the IKE SA of the peer that holds an inner address exclusively.
    pub(crate) fn claimant_of(&self, address: IpAddr) -> Option<&IkeSa> {
        let children = self.claims.conflicts(&AddressRange::only(address), |_| true);
        self.of_child(*children.first()?)
    }

    /// Returns whether the claim of a Child SA counts against a connection that contains `range` in
    /// a range of this `width`. It does not if its own connection is wider there or no longer has
    /// these addresses, or if a change has made the claim a whole network of that connection.
    fn competes(
        &self,
        settings: &Settings,
        child: Spi,
        range: &AddressRange,
        width: Option<u128>,
    ) -> bool {
        let Some(sa) = self.of_child(child) else { return true };
        let Some(theirs) = settings.connection(sa.authenticated.connection()) else { return true };
        let is_claimed = sa.children.get(&child).is_none_or(|child| {
            let claims = mapped_claims(theirs, &child.parameters.selectors.remote);
            claims.iter().any(|claim| claim.intersect(range).is_some())
        });
        is_claimed
            && theirs.remote_ranges().any(|(own, own_width)| {
                own.intersect(range).is_some() && width.is_none_or(|width| own_width <= width)
            })
    }

    /// Returns a log message that names the other connection or peer that the inner addresses in a
    /// peer's requested traffic selectors belong to, if there is one.
    pub(crate) fn describe_conflict(
        &self,
        settings: &Settings,
        sa: &IkeSa,
        connection: &Connection,
        remote: &[TrafficSelector],
    ) -> Option<String> {
        mapped_claims(connection, remote).iter().find_map(|range| {
            if let Some(other) = settings.narrower_connection(connection, range) {
                return Some(format!("{range} is reserved for connection {}", other.name));
            }
            let holders = self.holders(settings, sa, connection, range);
            let holder = self.by_spi.get(&holders.first()?.ike)?;
            let (identity, peer) = (holder.authenticated.identity(), holder.path.remote.ip());
            Some(format!("{range} is held by {identity} at {peer}"))
        })
    }

    /// Returns the Child SAs that hold the inner addresses `range` for other peers, or nothing if
    /// the peer of `sa` holds the range itself.
    fn holders(
        &self,
        settings: &Settings,
        sa: &IkeSa,
        connection: &Connection,
        range: &AddressRange,
    ) -> Vec<Holder> {
        let own_width = settings.configured_width(connection, range);
        let counts = |child: &Spi| self.competes(settings, *child, range, own_width);
        let mut holders = Vec::new();
        for child in self.claims.conflicts(range, counts) {
            let Some(ike) = self.child_owners.get(&child).copied() else { continue };
            let other = self.by_spi.get(&ike);
            if ike == sa.local_spi || other.is_some_and(|other| settings.is_same_peer(other, sa)) {
                return Vec::new();
            }
            // Hosts behind one NAT share its address, but each host has its own traffic.
            if other.is_some_and(|other| other.is_transport_peer_behind_same_nat(sa, child)) {
                continue;
            }
            let theirs = other.and_then(|other| settings.connection_of(other));
            // Redundant tunnels to one network may each cover the whole network.
            if theirs.as_ref().is_some_and(|theirs| theirs.is_alternative_to(connection)) {
                continue;
            }
            holders.push(Holder { ike, child });
        }
        holders
    }
}

impl Settings {
    /// Returns another connection that owns the inner addresses `range`, because it contains them
    /// in a narrower `remote_ts` or pool.
    pub(crate) fn narrower_connection(
        &self,
        connection: &Connection,
        range: &AddressRange,
    ) -> Option<&Connection> {
        if self.shortlists.narrowest.is_empty() {
            return None;
        }
        let own_width = self.configured_width(connection, range)?;
        self.covering(range, own_width)
            .find(|other| width(other, range).is_some_and(|width| width < own_width))
    }

    /// Returns the [`width`] of a connection as it is configured. `connection` itself may have been
    /// narrowed to one peer's lease.
    fn configured_width(&self, connection: &Connection, range: &AddressRange) -> Option<u128> {
        width(self.connection(&connection.name).unwrap_or(connection), range)
    }

    /// Returns whether two IKE SAs have the same peer. An equal identity is sufficient only if no
    /// other peer can authenticate with that identity.
    fn is_same_peer(&self, one: &IkeSa, other: &IkeSa) -> bool {
        one.is_same_user(other)
            && (one.path.remote.ip() == other.path.remote.ip()
                || self
                    .connection_of(one)
                    .is_some_and(|connection| self.proves_identity(&connection)))
    }

    /// Returns whether authenticating on this connection proves the peer's identity. That is true
    /// unless the connection uses a pre-shared key that several identities can share.
    pub(crate) fn proves_identity(&self, connection: &Connection) -> bool {
        let shares = |other: &Connection| {
            other.name != connection.name && other.shares_proof_with(connection)
        };
        let remote_id = connection.remote_identity.as_ref();
        let is_for_one = remote_id.is_some_and(|it| !matches!(it, crate::Identity::Pattern(_)));
        !connection.peer_uses_psk() || is_for_one && !self.with_a_key_of(connection).any(shares)
    }
}

impl IkeSa {
    /// Returns whether `child` is a transport mode Child SA of this IKE SA, and the peer of `other`
    /// has the same outer address.
    fn is_transport_peer_behind_same_nat(&self, other: &Self, child: Spi) -> bool {
        let child = self.children.get(&child);
        child.is_some_and(|child| child.parameters.mode.is_transport())
            && self.path.remote.ip() == other.path.remote.ip()
    }

    /// Returns the remote selectors that the peer requests, narrowed to what the connection allows.
    pub(crate) fn wanted_selectors(
        &self,
        cx: &SaContext<'_>,
        connection: &Connection,
        contents: &Payloads<'_>,
    ) -> Vec<TrafficSelector> {
        match self.agree_transport(cx.settings, cx.sas, connection, contents) {
            Ok(Some((_, selectors))) => selectors.remote,
            _ => narrowed(connection, contents).map_or(Vec::new(), |selectors| selectors.remote),
        }
    }

    /// Returns whether a request for inner addresses that other peers hold must wait for liveness
    /// checks of those peers. `since` stores the start of the checks. A holder that does not
    /// respond loses the conflicting Child SA.
    pub(crate) fn waits_for_holders(
        &self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        wanted: &[TrafficSelector],
        since: &mut Option<Nanos>,
    ) -> bool {
        // The pool decides about the addresses of such a peer, whatever its selectors ask for.
        if connection.pool.is_some() && self.lease.is_empty() {
            return false;
        }
        let ranges = mapped_claims(connection, wanted).into_iter();
        let mine =
            ranges.filter(|range| cx.settings.narrower_connection(connection, range).is_none());
        let holders: BTreeSet<Holder> =
            mine.flat_map(|range| cx.sas.holders(cx.settings, self, connection, &range)).collect();
        let (mut inquiry, mut waits) =
            (ProbePass::without_deadline(cx.now, since.unwrap_or(cx.now)), false);
        for holder in holders {
            *since = Some(inquiry.since);
            let presence = inquiry.probe(cx, holder.ike);
            waits |= presence == Presence::Pending;
            if presence == Presence::Gone
                && let Some(mut other) = cx.sas.by_spi.remove(&holder.ike)
            {
                other.withdraw_child(cx.out, cx.sas, holder.child);
                other.start_next(cx);
                cx.sas.keep(cx.out, other);
            }
        }
        waits
    }
}

/// Returns the size (span) of the connection's narrowest remote selector that contains all of
/// `range`, whose addresses are those after prefix NAT.
fn width(connection: &Connection, range: &AddressRange) -> Option<u128> {
    let around = connection.remote_ranges().filter(|(own, _)| own.covers(range));
    around.map(|(_, width)| width).min()
}

/// Returns the inner address ranges that a peer claims exclusively: everything that it requests
/// except entire networks of `remote_ts`, even if it requests such a network in parts.
fn claims(connection: &Connection, remote: &[TrafficSelector]) -> Vec<AddressRange> {
    if connection.is_route_based() {
        return Vec::new();
    }
    let asked: Vec<AddressRange> = remote.iter().map(|selector| selector.addresses).collect();
    let networks = connection.remote_ts.iter().map(|own| own.addresses);
    let whole: Vec<AddressRange> =
        networks.filter(|network| network.span() > 0 && is_covered(network, &asked)).collect();
    // After a change, a Child SA may be wider than its connection. Only the part that it still
    // carries can be a claim.
    let is_within_whole = |range: &AddressRange| {
        let parts = connection.remote_ts.iter().filter_map(|own| own.addresses.intersect(range));
        let mut parts = parts.peekable();
        parts.peek().is_some() && parts.all(|part| whole.iter().any(|it| it.covers(&part)))
    };
    asked.into_iter().filter(|range| !is_within_whole(range)).collect()
}

/// Returns the inner address ranges that a peer claims exclusively, translated by the connection's
/// prefix NAT.
fn mapped_claims(connection: &Connection, remote: &[TrafficSelector]) -> Vec<AddressRange> {
    connection.mapped_ranges(claims(connection, remote))
}

/// Returns whether `ranges` together cover every address of `network`.
fn is_covered(network: &AddressRange, ranges: &[AddressRange]) -> bool {
    let (first, last) = network.ends();
    let within = ranges.iter().filter_map(|range| network.intersect(range));
    let mut within: Vec<(u128, u128)> = within.map(|range| range.ends()).collect();
    within.sort_unstable();
    // The first address that the ranges so far do not cover.
    let mut missing = first;
    for (from, to) in within {
        if from > missing || to >= last {
            return from <= missing;
        }
        missing = missing.max(to.saturating_add(1));
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn by_definition(held: &[(Spi, AddressRange)], wanted: &AddressRange) -> Vec<Spi> {
        let is_part = |held: &AddressRange| wanted.covers(held) && wanted != held;
        let is_against = |held: &AddressRange| wanted.intersect(held).is_some() && !is_part(held);
        let against = || held.iter().filter(|(_, range)| is_against(range));
        let fewest = against().map(|(_, range)| range.span()).min();
        against().filter(|(_, range)| Some(range.span()) == fewest).map(|(spi, _)| *spi).collect()
    }

    #[test]
    fn inner_address_index_finds_the_child_sas_that_conflict_with_a_range() {
        let range =
            |first, last| AddressRange::V4([10, 0, 0, first].into(), [10, 0, 0, last].into());
        let ends = || (0..6_u8).flat_map(|first| (0..6_u8).map(move |last| (first, last)));
        let networks = || ends().filter(|(first, last)| first < last).map(|(a, b)| range(a, b));
        let [one, other] = [0x1000, 0x2000].map(|spi| Spi::new(spi).unwrap());
        for held in networks().flat_map(|a| networks().map(move |b| [(one, a), (other, b)])) {
            let mut holdings = AddressClaims::default();
            held.iter().for_each(|(spi, range)| holdings.put(*spi, vec![*range]));
            // This includes inverted ranges, which end before they start.
            for wanted in ends().map(|(first, last)| range(first, last)) {
                let expected = by_definition(&held, &wanted);
                assert_eq!(
                    holdings.conflicts(&wanted, |_| true),
                    expected,
                    "{wanted:?} beside {held:?}"
                );
            }
            for (spi, range) in held {
                let remote = vec![TrafficSelector::any_of(range)];
                holdings.remove(spi, &Selectors { local: Vec::new(), remote });
            }
            assert!(holdings.networks.is_empty());
        }
    }
}
