//! Subnet pairs, the unit in which the traffic that a connection should carry is compared with its
//! Child SAs.
//!
//! Many site-to-site devices accept only one pair of subnets per Child SA. The missing pairs follow
//! from the configuration and the existing Child SAs, so nothing is replicated for a failover.

use std::collections::BTreeMap;
use std::fmt;

use holdfast_ipsec::{Selectors, TrafficSelector, narrow};

use crate::exchanges::rekey_child::within;
use crate::policy::config::Connection;
use crate::sa::{CHILDREN_MAX, Child, ChildPhase, IkeSa};

/// The maximum number of missing subnet pairs that are tracked for one connection. Further pairs
/// get their turn once earlier ones have a Child SA.
const PAIRS_MAX: usize = 1_024;

/// The maximum number of subnet pairs that are requested one by one after the peer has refused them
/// together. Each costs an exchange at every retry. More pairs need `per_subnet_pair`.
const SPLIT_MAX: usize = 16;

/// One of a connection's local subnets and one of its remote subnets, of the same IP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubnetPair {
    /// The subnet on the gateway's side.
    pub local: TrafficSelector,
    /// The subnet on the peer's side.
    pub remote: TrafficSelector,
}

impl SubnetPair {
    /// Returns the pairs that these subnets form.
    pub fn all<'a>(
        local: &'a [TrafficSelector],
        remote: &'a [TrafficSelector],
    ) -> impl Iterator<Item = Self> + 'a {
        let pairs_of = move |&local| remote.iter().map(move |&remote| Self { local, remote });
        local.iter().flat_map(pairs_of).filter(|pair| pair.local.is_v6() == pair.remote.is_v6())
    }

    /// Returns whether `selectors` include all traffic between the two subnets.
    #[must_use]
    pub fn is_within(&self, selectors: &Selectors) -> bool {
        within(&[self.local], &selectors.local) && within(&[self.remote], &selectors.remote)
    }

    fn selectors(self) -> Selectors {
        Selectors { local: vec![self.local], remote: vec![self.remote] }
    }
}

impl fmt::Display for SubnetPair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} - {}", self.local.addresses, self.remote.addresses)
    }
}

/// The share of a subnet, or of a subnet pair, that one Child SA carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Share {
    Nothing,
    Part,
    Whole,
}

impl Share {
    fn of(subnet: &TrafficSelector, side: &[TrafficSelector]) -> Self {
        let share = |own: &TrafficSelector| match own.intersect(subnet) {
            None => Self::Nothing,
            Some(_) if own.covers(subnet) => Self::Whole,
            Some(_) => Self::Part,
        };
        side.iter().map(share).max().unwrap_or(Self::Nothing)
    }
}

/// Returns the pairs of these subnets of which none of the Child SAs `children` carries any part,
/// and the pairs of which none carries more than a part.
pub(crate) fn uncovered_pairs<'a>(
    local: &[TrafficSelector],
    remote: &[TrafficSelector],
    children: impl Iterator<Item = &'a Selectors>,
) -> [Vec<SubnetPair>; 2] {
    // For each local subnet, how much it reaches of each remote subnet.
    let mut carried = Vec::new();
    for child in children {
        if child.local == local && child.remote == remote {
            return [Vec::new(), Vec::new()];
        }
        carried.resize(local.len(), vec![Share::Nothing; remote.len()]);
        let reached: Vec<Share> = remote.iter().map(|it| Share::of(it, &child.remote)).collect();
        let rows = carried.iter_mut().zip(local.iter().map(|it| Share::of(it, &child.local)));
        for (row, own) in rows.filter(|(_, own)| *own != Share::Nothing) {
            row.iter_mut().zip(&reached).for_each(|(cell, far)| *cell = own.min(*far).max(*cell));
        }
    }
    carried.resize(local.len(), vec![Share::Nothing; remote.len()]);
    [Share::Nothing, Share::Part].map(|wanted| {
        let rows = local.iter().zip(&carried).flat_map(|(&local, row)| {
            let open = remote.iter().zip(row).filter(move |(_, share)| **share == wanted);
            open.map(move |(&remote, _)| SubnetPair { local, remote })
        });
        rows.filter(|pair| pair.local.is_v6() == pair.remote.is_v6()).take(PAIRS_MAX).collect()
    })
}

/// Returns the traffic selectors of few Child SAs that together have exactly these pairs.
pub(crate) fn grouped(pairs: &[SubnetPair]) -> Vec<Selectors> {
    let mut by_remote: BTreeMap<TrafficSelector, Vec<TrafficSelector>> = BTreeMap::new();
    pairs.iter().for_each(|pair| by_remote.entry(pair.remote).or_default().push(pair.local));
    let mut by_locals: BTreeMap<Vec<TrafficSelector>, Vec<TrafficSelector>> = BTreeMap::new();
    for (remote, locals) in by_remote {
        by_locals.entry(locals).or_default().push(remote);
    }
    by_locals.into_iter().map(|(local, remote)| Selectors { local, remote }).collect()
}

/// Returns a request for each pair of `selectors`, or nothing if there is only one pair or there
/// are too many.
pub(crate) fn split(selectors: &Selectors) -> Vec<Selectors> {
    let pairs = SubnetPair::all(&selectors.local, &selectors.remote).take(SPLIT_MAX + 1);
    let singles: Vec<Selectors> = pairs.map(SubnetPair::selectors).collect();
    if (2..=SPLIT_MAX).contains(&singles.len()) { singles } else { Vec::new() }
}

impl Connection {
    /// Returns the traffic selectors of each Child SA that we request for this connection while it
    /// has none.
    pub(crate) fn child_selectors(&self) -> Vec<Selectors> {
        let [local_ts, remote_ts] = self.negotiable_ts();
        if self.per_subnet_pair {
            let pairs = SubnetPair::all(local_ts, remote_ts);
            return pairs.take(CHILDREN_MAX).map(SubnetPair::selectors).collect();
        }
        let all = Selectors { local: local_ts.to_vec(), remote: remote_ts.to_vec() };
        Some(all).filter(Selectors::share_ip_version).into_iter().collect()
    }

    /// Returns the traffic selectors of each Child SA that we request for some of the connection's
    /// pairs.
    pub(crate) fn child_selectors_for(&self, pairs: &[SubnetPair]) -> Vec<Selectors> {
        let [local_ts, remote_ts] = self.negotiable_ts();
        let all = SubnetPair::all(local_ts, remote_ts).take(PAIRS_MAX);
        if self.per_subnet_pair {
            pairs.iter().copied().map(SubnetPair::selectors).collect()
        } else if all.eq(pairs.iter().copied()) {
            self.child_selectors()
        } else {
            grouped(pairs)
        }
    }

    /// Returns the part of a Child SA's traffic selectors that the connection allows, if there is
    /// any.
    pub(crate) fn configured_part(&self, selectors: &Selectors) -> Option<Selectors> {
        let [local_ts, remote_ts] = self.negotiable_ts();
        let local = narrow(&selectors.local, local_ts);
        let remote = narrow(&selectors.remote, remote_ts);
        Some(Selectors { local, remote }).filter(Selectors::share_ip_version)
    }

    /// Returns the connection under which a Child SA with the selectors `old` is rekeyed. If the
    /// configuration has lost a part of them, they are allowed all the same, because a rekey must
    /// not narrow them (RFC 7296 section 2.9.2). The workers pass only the configured part.
    pub(crate) fn keeping(&self, old: &Selectors) -> Option<Self> {
        if self.covers(old) || self.configured_part(old).is_none() {
            return None;
        }
        let mut wider = self.clone();
        wider.local_ts.extend(&old.local);
        wider.remote_ts.extend(&old.remote);
        Some(wider)
    }
}

impl IkeSa {
    /// Returns the Child SAs that are not being deleted.
    pub(crate) fn usable_children(&self) -> impl Iterator<Item = &Child> {
        self.children.values().map(Box::as_ref).filter(|child| child.phase != ChildPhase::Closing)
    }

    /// Returns whether the Child SAs together include all traffic of `selectors`.
    pub(crate) fn carries(&self, selectors: &Selectors) -> bool {
        let own = || self.usable_children().map(|child| &child.parameters.selectors);
        let mut pairs = SubnetPair::all(&selectors.local, &selectors.remote).enumerate();
        own().any(|own| own == selectors)
            || pairs.all(|(count, pair)| count < PAIRS_MAX && own().any(|it| pair.is_within(it)))
    }
}
