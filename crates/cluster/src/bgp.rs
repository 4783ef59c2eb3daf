//! The BGP sessions, each with the routes that it has received and announced.
//!
//! The state of a TCP connection changes in the same log entry as the routes that its bytes carry,
//! so a successor neither misses nor repeats a route. Routes are stored decoded and filtered, so
//! that members of different releases agree on them. No change visits a route that it does not
//! name, so the end of a session with a full table is as quick as any other entry.

mod codec;
#[cfg(test)]
mod tests;

use crate::digest::{Digest, Mixer};
use crate::record_map::RecordMap;
use crate::{BgpPath, BgpRecord, Effect, Refusal, State, limits};
use ipnet::IpNet;
use prost::Message;
use std::mem::take;
use std::sync::Arc;

/// The changes to one BGP session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BgpChange {
    /// The ID of the session's tunnel or inside neighbour.
    pub session: u64,
    /// The new record, or `None` to remove the session with its routes.
    pub record: Option<BgpRecord>,
    /// The changes to the routes, in order.
    pub steps: Vec<BgpStep>,
}

/// One change to the routes of a BGP session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BgpStep {
    /// Adds or replaces received routes.
    Learn(Arc<BgpPath>, Vec<IpNet>),
    /// Removes received routes.
    Forget(Vec<IpNet>),
    /// Marks received routes as stale. Routes that are still stale from an earlier restart are
    /// removed (RFC 4724 section 4.2).
    MarkStale {
        /// Whether the step applies to the IPv6 routes instead of the IPv4 routes.
        is_v6: bool,
    },
    /// Removes stale routes.
    DropStale {
        /// Whether the step applies to the IPv6 routes instead of the IPv4 routes.
        is_v6: bool,
    },
    /// Records prefixes as announced, with a [`BgpRecord::stamp`].
    Announce(u64, Vec<IpNet>),
    /// Records prefixes as no longer announced.
    Withdraw(Vec<IpNet>),
    /// Records that the neighbour has none of our routes.
    WithdrawAll,
}

/// A route that a BGP neighbour has announced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BgpRoute {
    /// The path attributes, which the routes of one UPDATE share.
    pub path: Arc<BgpPath>,
    /// The index of the log entry since which the neighbour has announced the prefix without a gap.
    pub since: u64,
}

/// The received routes of one address family. A prefix is in at most one of the maps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Received {
    fresh: RecordMap<IpNet, BgpRoute>,
    stale: RecordMap<IpNet, BgpRoute>,
}

impl Received {
    fn after(&self, prefix: Option<IpNet>) -> impl Iterator<Item = (IpNet, &BgpRoute)> {
        let mut fresh = self.fresh.after(prefix).peekable();
        let mut stale = self.stale.after(prefix).peekable();
        std::iter::from_fn(move || {
            let bound = fresh.peek().map(|(prefix, _)| *prefix);
            stale.next_if(|(it, _)| bound.is_none_or(|bound| *it < bound)).or_else(|| fresh.next())
        })
    }
}

/// The replicated state of the BGP session with one neighbour.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BgpSession {
    /// Everything about the session except its routes.
    pub record: BgpRecord,
    v4: Received,
    v6: Received,
    announced: RecordMap<IpNet, u64>,
}

impl BgpSession {
    /// Returns the received routes in the order of their prefixes, including stale routes.
    pub fn received(&self) -> impl Iterator<Item = (IpNet, &BgpRoute)> {
        self.received_after(None)
    }

    /// Returns the received routes after `prefix`, or all of them for `None`.
    pub fn received_after(
        &self,
        prefix: Option<IpNet>,
    ) -> impl Iterator<Item = (IpNet, &BgpRoute)> {
        self.v4.after(prefix).chain(self.v6.after(prefix))
    }

    /// Returns the number of received routes.
    #[must_use]
    pub fn received_count(&self) -> usize {
        self.maps().into_iter().map(RecordMap::len).sum()
    }

    /// Returns the received route for exactly this prefix.
    #[must_use]
    pub fn route(&self, prefix: IpNet) -> Option<&BgpRoute> {
        let family = self.family(prefix);
        family.fresh.get(prefix).or_else(|| family.stale.get(prefix))
    }

    /// Returns whether a route dates from before the neighbour's graceful restart.
    #[must_use]
    pub fn is_stale(&self, prefix: IpNet) -> bool {
        self.family(prefix).stale.contains_key(prefix)
    }

    /// Returns the prefixes that are announced to the neighbour, in order.
    pub fn announced(&self) -> impl ExactSizeIterator<Item = IpNet> {
        self.announced.iter().map(|(prefix, _)| prefix)
    }

    /// Returns the announced prefixes after `prefix`, or all of them for `None`.
    pub fn announced_after(&self, prefix: Option<IpNet>) -> impl Iterator<Item = IpNet> {
        self.announced.after(prefix).map(|(prefix, _)| prefix)
    }

    /// Returns the [`BgpRecord::stamp`] with which a prefix is announced.
    #[must_use]
    pub fn announcement(&self, prefix: IpNet) -> Option<u64> {
        self.announced.get(prefix).copied()
    }

    const fn maps(&self) -> [&RecordMap<IpNet, BgpRoute>; 4] {
        [&self.v4.fresh, &self.v4.stale, &self.v6.fresh, &self.v6.stale]
    }

    fn family(&self, prefix: IpNet) -> &Received {
        if prefix.addr().is_ipv6() { &self.v6 } else { &self.v4 }
    }

    const fn family_mut(&mut self, is_v6: bool) -> &mut Received {
        if is_v6 { &mut self.v6 } else { &mut self.v4 }
    }

    /// Applies a step of the log entry at `index`. `others` counts the other sessions' routes.
    ///
    /// The owner keeps within the limits, so routes beyond them are simply left out.
    fn apply(&mut self, id: u64, index: u64, step: &BgpStep, others: Counts) -> Option<Effect> {
        let changed = |prefixes| Some(Effect::BgpRoutesChanged { session: id, prefixes });
        match step {
            BgpStep::Learn(path, prefixes) => {
                for &prefix in prefixes {
                    let has_room = others.received + self.received_count() < limits::BGP_PATHS_MAX;
                    let known = self.route(prefix).map(|route| route.since);
                    let Some(since) = known.or(has_room.then_some(index)) else { continue };
                    let family = self.family_mut(prefix.addr().is_ipv6());
                    family.stale.remove(prefix);
                    family.fresh.insert(prefix, BgpRoute { path: Arc::clone(path), since });
                }
                return changed(prefixes.clone());
            }
            BgpStep::Forget(prefixes) => {
                for &prefix in prefixes {
                    let family = self.family_mut(prefix.addr().is_ipv6());
                    family.stale.remove(prefix);
                    family.fresh.remove(prefix);
                }
                return changed(prefixes.clone());
            }
            BgpStep::MarkStale { is_v6 } | BgpStep::DropStale { is_v6 } => {
                let (family, mut removed) = (self.family_mut(*is_v6), Self::default());
                removed.family_mut(*is_v6).stale = take(&mut family.stale);
                if matches!(step, BgpStep::MarkStale { .. }) {
                    family.stale = take(&mut family.fresh);
                }
                return dropped(id, Arc::new(removed));
            }
            BgpStep::Announce(stamp, prefixes) => {
                for &prefix in prefixes {
                    if others.announced + self.announced.len() < limits::BGP_ANNOUNCED_MAX
                        || self.announced.contains_key(prefix)
                    {
                        self.announced.insert(prefix, *stamp);
                    }
                }
            }
            BgpStep::Withdraw(prefixes) => {
                for &prefix in prefixes {
                    self.announced.remove(prefix);
                }
            }
            BgpStep::WithdrawAll => self.announced = RecordMap::default(),
        }
        None
    }
}

fn dropped(session: u64, routes: Arc<BgpSession>) -> Option<Effect> {
    let has_routes = routes.received_count() > 0 || routes.record.connected_route().is_some();
    has_routes.then_some(Effect::BgpRoutesDropped { session, routes })
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    received: usize,
    announced: usize,
}

/// All BGP sessions. A clone is cheap, and is unaffected by later changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bgp {
    pub(crate) sessions: RecordMap<u64, Arc<BgpSession>>,
    counts: Counts,
}

impl Bgp {
    /// Returns the session with this ID.
    #[must_use]
    pub fn session(&self, id: u64) -> Option<&BgpSession> {
        self.sessions.get(id).map(|session| &**session)
    }

    /// Returns the sessions in the order of their IDs.
    pub fn sessions(&self) -> impl ExactSizeIterator<Item = (u64, &BgpSession)> {
        self.sessions.iter().map(|(id, session)| (id, &**session))
    }

    /// Returns the number of received routes of all sessions.
    #[must_use]
    pub const fn received(&self) -> usize {
        self.counts.received
    }

    /// Returns the number of announced routes of all sessions.
    #[must_use]
    pub const fn announced(&self) -> usize {
        self.counts.announced
    }

    /// Applies the changes of the log entry at `index`. Each succeeds or fails independently.
    pub(crate) fn apply(&mut self, index: u64, changes: &[BgpChange]) -> Vec<Effect> {
        let mut effects = Vec::new();
        for BgpChange { session, record, steps } in changes {
            let Some(record) = record else {
                effects.extend(self.remove(*session).and_then(|it| dropped(*session, it)));
                continue;
            };
            let outcome = self.put(*session, record, steps.iter().map(|step| (index, step)));
            effects.extend(outcome.unwrap_or_else(|refusal| vec![Effect::Refused(refusal)]));
        }
        effects
    }

    /// Removes every session.
    pub(crate) fn clear(&mut self) -> Vec<Effect> {
        let mut effects = Vec::new();
        for (session, it) in take(self).sessions.iter() {
            effects.extend(dropped(session, Arc::clone(it)));
            if it.record.is_established {
                effects.push(Effect::BgpConnectionLost { session, state: it.record.state.clone() });
            }
        }
        effects
    }

    fn put<'a>(
        &mut self,
        id: u64,
        record: &BgpRecord,
        steps: impl Iterator<Item = (u64, &'a BgpStep)>,
    ) -> Result<Vec<Effect>, Refusal> {
        if record.encoded_len() > limits::BGP_RECORD_BYTES_MAX {
            return Err(Refusal::TooLarge("the state of the BGP session"));
        }
        if self.sessions.len() >= limits::BGP_SESSIONS_MAX && !self.sessions.contains_key(id) {
            return Err(Refusal::TooLarge("the list of BGP sessions"));
        }
        let mut shared = self.remove(id).unwrap_or_default();
        let session = Arc::make_mut(&mut shared);
        let connected = [&session.record, record].map(BgpRecord::connected_route);
        session.record = record.clone();
        let effects = steps.filter_map(|(index, step)| session.apply(id, index, step, self.counts));
        let mut effects: Vec<_> = effects.collect();
        if connected[0] != connected[1] {
            let prefixes = connected.into_iter().flatten().map(|(prefix, _)| prefix).collect();
            effects.push(Effect::BgpRoutesChanged { session: id, prefixes });
        }

        self.counts.received += session.received_count();
        self.counts.announced += session.announced.len();
        self.sessions.insert(id, shared);
        Ok(effects)
    }

    fn remove(&mut self, id: u64) -> Option<Arc<BgpSession>> {
        let session = self.sessions.remove(id)?;
        self.counts.received -= session.received_count();
        self.counts.announced -= session.announced.len();
        Some(session)
    }
}

impl State {
    /// Returns the BGP sessions and their routes.
    #[must_use]
    pub const fn bgp(&self) -> &Bgp {
        &self.bgp
    }
}

impl BgpRecord {
    /// Returns the neighbour's address as a prefix, and the Unix time at which the session was
    /// established, or `None` while the session is down.
    #[must_use]
    pub fn connected_route(&self) -> Option<(IpNet, u64)> {
        let address: std::net::IpAddr = self.address.parse().ok()?;
        self.is_established.then_some((address.into(), self.since_unix_s))
    }

    /// Returns the digest by which an owner knows whether a prefix must be announced again. It
    /// changes with the AS path, and with every route refresh that the neighbour requests.
    #[must_use]
    pub fn stamp(&self, as_path: &[u32]) -> u64 {
        mix_path(Mixer::new(self.refreshes), as_path)
    }
}

fn mix_path(mixer: Mixer, as_path: &[u32]) -> u64 {
    as_path.iter().fold(mixer, |mixer, asn| mixer.word((*asn).into())).end()
}

fn mix_prefix(prefix: IpNet) -> Mixer {
    let mixer = Mixer::new(prefix.prefix_len().into());
    match prefix {
        IpNet::V4(prefix) => mixer.bytes(&prefix.addr().octets()),
        IpNet::V6(prefix) => mixer.bytes(&prefix.addr().octets()),
    }
}

impl Digest<IpNet> for BgpRoute {
    fn digest(&self, prefix: IpNet) -> u64 {
        // A route without these two has the digest that earlier releases compute.
        let later = u64::from(self.path.no_export) | (u64::from(self.path.origin) << 1);
        let attributes = u64::from(self.path.med) | (later << u32::BITS);
        mix_path(mix_prefix(prefix).word(self.since).word(attributes), &self.path.as_path)
    }
}

impl Digest<IpNet> for u64 {
    fn digest(&self, prefix: IpNet) -> u64 {
        mix_prefix(prefix).word(*self).end()
    }
}

impl Digest<u64> for Arc<BgpSession> {
    fn digest(&self, id: u64) -> u64 {
        let mixer =
            Mixer::new(id).bytes(&self.record.encode_to_vec()).word(self.announced.digest());
        self.maps().into_iter().fold(mixer, |mixer, map| mixer.word(map.digest())).end()
    }
}
