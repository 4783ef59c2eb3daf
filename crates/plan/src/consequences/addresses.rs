//! Finds the addresses that move to another connection, or leave the inside network.
//!
//! The ranges of the changed connections are cut wherever another range begins or ends. The owners
//! are the same throughout each piece, so they are looked up once, before and after the change.

use super::report::{Consequence, Report};
use super::{Change, subject_of};
use holdfast_api::{FindingCode, Severity, quoted};
use holdfast_datapath::Prefix;
use holdfast_ike::address_after;
use holdfast_ipsec::{AddressRange, ConnectionId, RangeWidths};
use holdfast_member::{Connection, Lookups};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

/// The maximum number of changed, and of unchanged, owners of one address that are compared.
const OWNERS_MAX: usize = 16;
/// The maximum number of ranges that a sentence lists.
const RANGES_SHOWN: usize = 4;
/// The longest prefix that stands for any address instead of a site, as `2000::/3` does.
const CATCH_ALL_LENGTH_MAX: u32 = 3;

/// A connection's range: its width, whether the connection is unchanged, the connection's index, and
/// a number that tells its ranges apart.
type Claim = (u128, bool, usize, usize);

/// The standing of one owner of an address towards another, from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    /// The two never compete for a packet.
    Apart,
    Backup,
    /// The newest Child SA, or the first peer that requests the address, gets the traffic.
    Equal,
    Preferred,
    /// A partial `map_remote` wins against a lower metric.
    Overriding,
}

/// An effect on a connection's addresses.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    /// The other connection has a narrower range.
    Loses,
    /// The connection no longer has the range.
    Leaves,
    Meets(Standing),
    /// The connection is disabled, and the other one is its backup tunnel.
    Yields,
    /// The other connection is enabled again, and is not just a backup tunnel.
    Returns,
    TakesInside,
}

struct Comparison<'a> {
    change: &'a Change,
    inside: Vec<AddressRange>,
    /// The affected ranges, by the affected connection and the other one.
    found: BTreeMap<(&'a str, &'a str, Effect, Severity), Vec<AddressRange>>,
}

pub(super) fn compare(change: &Change, inside: &[Prefix], report: &mut Report) {
    let sides = [&*change.before, &*change.after];
    let changed = changed_connections(change);
    if changed.is_empty() {
        return;
    }

    let versions = changed.iter().flat_map(|name| sides.map(|it| it.connection(name))).flatten();
    let zone = RangeWidths::new(versions.flat_map(|it| it.remote_ranges()).map(|it| (it.0, 0)));
    let inside = inside.iter().filter_map(|it| IpNet::new(it.address, it.length).ok());
    let inside: Vec<_> =
        inside.map(AddressRange::from).filter(|it| !is_catch_all(it.first(), it.span())).collect();

    // Each claim is listed twice: where it begins, and where it ends.
    let ends =
        |range: &AddressRange| [Some(range.first()), address_after(range)].into_iter().flatten();
    let mut edges: BTreeMap<_, Vec<(usize, Claim)>> =
        inside.iter().flat_map(ends).map(|at| (at, Vec::new())).collect();
    for (side, lookups) in sides.iter().enumerate() {
        for (place, connection) in lookups.connections().iter().enumerate() {
            let ranges =
                connection.remote_ranges().filter(|it| zone.narrower_in(&(it.0, 1)).is_some());
            for (number, (range, width)) in ranges.enumerate() {
                let claim = (width, !changed.contains(&*connection.name), place, number);
                ends(&range).for_each(|at| edges.entry(at).or_default().push((side, claim)));
            }
        }
    }

    let mut comparison = Comparison { change, inside, found: BTreeMap::new() };
    let mut open = [BTreeSet::new(), BTreeSet::new()];
    let mut edges = edges.into_iter().peekable();
    while let Some((first, claims)) = edges.next() {
        for (side, claim) in claims {
            if !open[side].remove(&claim) {
                open[side].insert(claim);
            }
        }
        if zone.at(first).is_some() {
            let [old, new] = [0, 1].map(|side| owners(sides[side], &open[side], first));
            comparison.piece(range_before(first, edges.peek().map(|it| it.0)), &old, &new);
        }
    }

    for ((name, other, effect, severity), ranges) in comparison.found {
        report.add(effect.describe([name, other], severity, &ranges));
    }
}

/// Returns the connections that are added or removed, or compete differently for addresses.
fn changed_connections(change: &Change) -> BTreeSet<&str> {
    let is_kept = |new: &Connection| {
        change.before.connection(&new.name).is_some_and(|old| {
            (&old.remote_ts, &old.prefix_maps) == (&new.remote_ts, &new.prefix_maps)
                && old.written_widths() == new.written_widths()
                && (old.metric, old.transport, &old.routing)
                    == (new.metric, new.transport, &new.routing)
                && old.disabled == new.disabled
                && old.inside_ts() == new.inside_ts()
        })
    };

    let edited = change.after.connections().iter().filter(|it| !is_kept(it));
    let removed =
        change.before.connections().iter().filter(|it| change.after.connection(&it.name).is_none());
    edited.chain(removed).map(|it| it.name.as_str()).collect()
}

/// Returns the connections that own `address`, among those whose `claims` contain it.
fn owners<'a>(
    lookups: &'a Lookups,
    claims: &BTreeSet<Claim>,
    address: IpAddr,
) -> Vec<&'a Connection> {
    let Some(&(width, ..)) = claims.first() else { return Vec::new() };
    let narrowest = [false, true].into_iter().flat_map(|is_kept| {
        claims.range((width, is_kept, 0, 0)..(width, is_kept, usize::MAX, 0)).take(OWNERS_MAX)
    });

    let connections = narrowest.map(|&(_, _, place, _)| &lookups.connections()[place]);
    connections.filter(|it| lookups.owns(&it.name, address)).collect()
}

/// Returns the range from `first` up to, but without, `next`.
fn range_before(first: IpAddr, next: Option<IpAddr>) -> AddressRange {
    match (first, next) {
        (IpAddr::V4(first), Some(IpAddr::V4(next))) => {
            AddressRange::V4(first, (next.to_bits() - 1).into())
        }
        (IpAddr::V6(first), Some(IpAddr::V6(next))) => {
            AddressRange::V6(first, (next.to_bits() - 1).into())
        }
        (IpAddr::V4(first), _) => AddressRange::V4(first, Ipv4Addr::BROADCAST),
        (IpAddr::V6(first), _) => AddressRange::V6(first, u128::MAX.into()),
    }
}

fn width_at(lookups: &Lookups, connection: &Connection, address: IpAddr) -> Option<u128> {
    lookups.rules().get(ConnectionId::of(&connection.name))?.selectors.remote_width(address)
}

fn is_catch_all(address: IpAddr, width: u128) -> bool {
    let all = if address.is_ipv4() { u32::MAX.into() } else { u128::MAX };
    width >= all >> CATCH_ALL_LENGTH_MAX
}

/// Returns whether a connection's range only permits an address, without saying that a peer has it.
fn is_filter(lookups: &Lookups, connection: &Connection, address: IpAddr) -> bool {
    connection.bgp().is_some()
        || width_at(lookups, connection, address).is_some_and(|it| is_catch_all(address, it))
}

fn is_same_partner(one: &Connection, other: &Connection) -> bool {
    one.is_alternative_to(other) || has_same_site_or_identity(one, other)
}

fn has_same_site_or_identity(one: &Connection, other: &Connection) -> bool {
    one.shares_site_with(other)
        || one.fixed_identity().is_some() && one.remote_identity == other.remote_identity
}

/// Returns how `rival` competes with `holder` for an address that both own.
fn standing(rival: &Connection, holder: &Connection, address: IpAddr) -> Standing {
    // Each lease, and each host in transport mode, is held by one peer.
    if rival.pool.is_some() && holder.pool.is_some() || rival.transport && holder.transport {
        return Standing::Apart;
    }
    let (ours, theirs) = (rival.inside_ts(), holder.inside_ts());
    let mut ours = ours.iter().filter(|it| it.is_v6() == address.is_ipv6());
    if !ours.any(|own| theirs.iter().any(|other| own.intersect(other).is_some())) {
        return Standing::Apart;
    }

    // The workers prefer the narrowest policy or route, and only then the lowest metric.
    let [own, other] = [rival, holder].map(|connection| {
        let parts = connection.mapped_remote_ts();
        let around = parts.iter().map(|it| it.addresses).filter(|it| it.contains(address));
        (around.map(|it| it.span()).min(), connection.metric)
    });
    let has_pool = rival.pool.is_some() || holder.pool.is_some();
    match own.cmp(&other) {
        _ if has_pool => Standing::Equal,
        std::cmp::Ordering::Less if rival.metric > holder.metric => Standing::Overriding,
        std::cmp::Ordering::Less => Standing::Preferred,
        std::cmp::Ordering::Equal => Standing::Equal,
        std::cmp::Ordering::Greater => Standing::Backup,
    }
}

impl<'a> Comparison<'a> {
    /// Compares the `old` and the `new` owners of a range.
    fn piece(&mut self, range: AddressRange, old: &[&'a Connection], new: &[&'a Connection]) {
        let address = range.first();
        for &taker in new {
            let effect = self.inside_effect(taker, address, old);
            self.add([taker, taker], effect, range);

            for &holder in old.iter().filter(|it| !self.change.after.owns(&it.name, address)) {
                self.add([holder, taker], self.loss(holder, taker, address), range);
            }
            for &holder in new.iter().filter(|it| it.name != taker.name) {
                self.add([holder, taker], self.contest([holder, taker], address, old), range);
                self.add([holder, taker], self.switch([holder, taker], address, new), range);
            }
        }
    }

    fn add(
        &mut self,
        [own, other]: [&'a Connection; 2],
        effect: Option<(Effect, Severity)>,
        range: AddressRange,
    ) {
        let Some((effect, severity)) = effect else { return };
        let ranges = self.found.entry((&own.name, &other.name, effect, severity)).or_default();
        match ranges.last_mut().filter(|it| it.first().is_ipv4() == range.first().is_ipv4()) {
            Some(last) if last.covers(&range) => {}
            Some(last) if address_after(last) == Some(range.first()) => {
                *last = range_before(last.first(), address_after(&range));
            }
            _ => ranges.push(range),
        }
    }

    /// Judges that `taker` owns an address which `holder` no longer does.
    fn loss(
        &self,
        holder: &Connection,
        taker: &Connection,
        address: IpAddr,
    ) -> Option<(Effect, Severity)> {
        let Change { before, after, .. } = self.change;
        let was_shared = before.owns(&taker.name, address);
        let are_pools = holder.pool.is_some() && taker.pool.is_some();

        if width_at(after, holder, address).is_some() {
            let has_yielded = width_at(after, holder, address) > width_at(before, holder, address);
            let is_any =
                width_at(before, holder, address).is_some_and(|it| is_catch_all(address, it));
            let is_intended = has_yielded || is_any || is_same_partner(holder, taker);
            let severity = if is_intended { Severity::Note } else { Severity::Hazard };
            return Some((Effect::Loses, severity));
        }

        let is_intended = was_shared
            || are_pools
            || self.change.names(taker)
            || is_filter(after, taker, address)
            || is_same_partner(holder, taker);
        let severity = if is_intended { Severity::Note } else { Severity::Hazard };
        (!(was_shared && are_pools)).then_some((Effect::Leaves, severity))
    }

    /// Judges two owners of an address, if `rival` has a stronger standing than before.
    fn contest(
        &self,
        [holder, rival]: [&Connection; 2],
        address: IpAddr,
        old: &[&'a Connection],
    ) -> Option<(Effect, Severity)> {
        let Change { before, after, .. } = self.change;
        let now = standing(rival, holder, address);

        let [held, rivalled] = [holder, rival].map(|new| {
            let is_renamed = |it: &&Connection| {
                after.connection(&it.name).is_none() && it.remote_identity == new.remote_identity
            };
            before.connection(&new.name).or_else(|| old.iter().copied().find(is_renamed))
        });
        let width = |it| width_at(before, it, address);
        let earlier = match held.zip(rivalled) {
            Some((a, b)) if width(a).is_some() && width(a) == width(b) => standing(b, a, address),
            _ => Standing::Apart,
        };

        let was_owner = held.is_some_and(|it| before.owns(&it.name, address));
        let is_hazard = match now {
            _ if now <= earlier => return None,
            Standing::Overriding => true,
            _ if !was_owner => return None,
            Standing::Apart | Standing::Backup => false,
            // A newcomer that is preferred at once is not a backup tunnel.
            _ if earlier == Standing::Apart => !has_same_site_or_identity(holder, rival),
            Standing::Equal | Standing::Preferred => !is_same_partner(holder, rival),
        };
        Some((Effect::Meets(now), if is_hazard { Severity::Hazard } else { Severity::Note }))
    }

    /// Judges two owners of an address, if the change disables or enables one of them.
    fn switch(
        &self,
        [holder, rival]: [&Connection; 2],
        address: IpAddr,
        owners: &[&Connection],
    ) -> Option<(Effect, Severity)> {
        let states = |it: &Connection| {
            Some([self.change.before.connection(&it.name)?.disabled, it.disabled])
        };
        let (effect, [first, second]) = match (states(holder)?, states(rival)?) {
            ([false, true], [_, false]) => (Effect::Yields, [holder, rival]),
            ([false, false], [true, false]) => (Effect::Returns, [rival, holder]),
            _ => return None,
        };

        // A second backup tunnel has no traffic while the first is enabled.
        let mut others = owners.iter().filter(|it| !it.disabled && it.name != first.name);
        let is_next = others.all(|it| standing(it, second, address) <= Standing::Equal);
        (is_next && standing(first, second, address) >= Standing::Equal)
            .then_some((effect, Severity::Note))
    }

    /// Judges whether `taker` gets an address that was an inside host's until now.
    fn inside_effect(
        &self,
        taker: &Connection,
        address: IpAddr,
        old: &[&Connection],
    ) -> Option<(Effect, Severity)> {
        let network = self.inside.iter().find(|it| it.contains(address))?;
        // No route captures the inside network, and neither does a wider range.
        let takes = |lookups: &Lookups, owner: &Connection| {
            let width = lookups.rules().peer_width(address);
            !owner.is_route_based() && width.is_some_and(|width| width <= network.span())
        };
        let is_new = takes(&self.change.after, taker)
            && !old.iter().any(|it| takes(&self.change.before, it));

        // The gateway answers ARP for a pool there.
        let severity = if taker.pool.is_some() { Severity::Note } else { Severity::Hazard };
        is_new.then_some((Effect::TakesInside, severity))
    }
}

impl Effect {
    fn describe(
        self,
        [name, other]: [&str; 2],
        severity: Severity,
        ranges: &[AddressRange],
    ) -> Consequence {
        let shown: Vec<_> = ranges.iter().take(RANGES_SHOWN).map(ToString::to_string).collect();
        let mut list = shown.join(", ");
        if ranges.len() > RANGES_SHOWN {
            list += &format!(" and {} more", ranges.len() - RANGES_SHOWN);
        }

        let predicate = match self {
            Self::Loses => format!(
                "lose {list} to connection {}, whose range is narrower, even while it has no tunnel",
                quoted(&other)
            ),
            Self::Leaves => format!("leave {list} to connection {}", quoted(&other)),
            Self::Yields => {
                format!("leave the traffic for {list} to connection {}", quoted(&other))
            }
            Self::Returns => format!(
                "return the traffic for {list} to connection {} once that has a tunnel",
                quoted(&other)
            ),
            Self::Meets(Standing::Apart | Standing::Backup) => {
                format!("have connection {} as a backup for {list}", quoted(&other))
            }
            Self::Meets(Standing::Equal) => {
                format!(
                    "share {list} with connection {}, whose peers can take the traffic",
                    quoted(&other)
                )
            }
            Self::Meets(Standing::Preferred) => format!(
                "lose the traffic for {list} to connection {} while that has a tunnel",
                quoted(&other)
            ),
            Self::Meets(Standing::Overriding) => format!(
                "lose the traffic for {list} to connection {}, whose partial map_remote overrides the metrics",
                quoted(&other)
            ),
            Self::TakesInside => {
                format!("get {list}, which hosts of the inside network can then no longer use")
            }
        };
        let remedy = match self {
            Self::Leaves => {
                "first narrow the remote_ts of the connection that would get the traffic, or disable a connection instead of removing it"
            }
            Self::Meets(Standing::Overriding) => {
                "give both connections the same map_remote, or map the whole network"
            }
            Self::TakesInside => {
                "correct remote_ts, or translate the peer's network with map_remote"
            }
            _ => {
                "give each partner its own remote_ts or a map_remote; give a backup tunnel the same remote_ts and a higher metric"
            }
        };
        let code = match (self, severity) {
            (Self::TakesInside, _) => FindingCode::InsideAddressesTaken,
            (Self::Loses | Self::Meets(_), Severity::Hazard) => FindingCode::AddressesTaken,
            _ => FindingCode::AddressesMove,
        };
        Consequence {
            code,
            severity,
            subject: subject_of(name),
            predicate,
            is_certain: true,
            remedy,
        }
    }
}
