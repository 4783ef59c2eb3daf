//! Adapts the SAs that a configuration change leaves in place to their changed connection.
//!
//! ```text
//!   shorter lifetime                             --> the timers are set again
//!   other ESP algorithms, window, lower volume   --> the Child SA is rekeyed
//!   a network has grown                          --> ... with wider selectors (RFC 7296 2.9.2)
//!   a network was added                          --> another Child SA is requested
//!   other IKE algorithms                         --> the IKE SA is rekeyed
//! ```
//!
//! strongSwan answers a rekey from the configuration that the old Child SA had. If a rekey achieves
//! nothing, a site is therefore asked for a new Child SA in place of the old one.
//!
//! A refusal is reported, and leaves the old SA and its timers alone. Only the plan behind an
//! outstanding request is replicated, so that a new owner judges the response in the same way.
//!
//! An SA shows most mismatches by itself, but not whether the peer or an earlier configuration
//! narrowed its selectors. For that, the caller supplies the connection's previous [`Terms`].

use std::collections::BTreeMap;

use holdfast_ipsec::{AddressRange, Selectors, Spi, TrafficSelector};
use holdfast_packet::Nanos;

use crate::codec::Malformed;
use crate::context::{SaContext, Settings};
use crate::exchanges::rekey_child::within;
use crate::persist::record::{self, Read, Record, RecordReader, RecordWriter};
use crate::policy::ike_suites::suites_of;
use crate::policy::subnet_pairs::uncovered_pairs;
use crate::sa::lifetime::{Lifetime, lifetime};
use crate::sa::{Child, ChildPhase, IkeSa, Pending, Phase, Task};
use crate::{
    Connection, EsnPolicy, EspProposal, Ike, IkeProposal, IkeSpi, IkeSuite, Refusal, SubnetPair,
};

/// The maximum number of suites that are proposed in turn for the rekey of one IKE SA. The record of
/// a request has room for one suite, and each request costs a key generation.
const SUITES_MAX: usize = 16;

/// The number of TEMPORARY_FAILURE responses after which the next one counts as a refusal. A longer
/// series would close the IKE SA.
const POSTPONEMENTS_MAX: u8 = 6;

/// Traffic selectors for the local and for the remote side.
type Sides = [Vec<TrafficSelector>; 2];

/// The options of a connection that are fixed when an SA is negotiated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    /// The addresses that the Child SAs should carry, apart from those of a pool.
    networks: Sides,
    uses_bgp: bool,
    ike_proposals: Vec<IkeProposal>,
    esp_proposals: Vec<EspProposal>,
    esn: EsnPolicy,
    replay_window: u32,
    /// The lifetimes in packets and in bytes.
    volumes: [u64; 2],
}

impl Terms {
    /// Returns the terms of a connection.
    #[must_use]
    pub fn of(connection: &Connection) -> Self {
        let host = |address| TrafficSelector::any_of(AddressRange::only(address));
        let mut local = connection.local_ts.clone();
        let mut remote =
            if connection.pool.is_some() { Vec::new() } else { connection.remote_ts.clone() };
        for link in connection.links() {
            local.push(host(link.local.addr()));
            remote.push(host(link.peer.unwrap_or(link.local.addr())));
        }
        let volumes = [connection.child_lifetime_packets, connection.child_lifetime_bytes];
        Self {
            networks: [local, remote],
            uses_bgp: connection.routing.as_ref().is_some_and(|it| it.uses_bgp),
            ike_proposals: connection.ike_proposals.clone(),
            esp_proposals: connection.esp_proposals.clone(),
            esn: connection.esn,
            replay_window: connection.replay_window,
            volumes: volumes.map(|it| if it == 0 { u64::MAX } else { it }),
        }
    }

    /// Returns the number of networks, whose square bounds the work of a comparison with an SA.
    #[must_use]
    pub fn networks(&self) -> usize {
        self.networks.iter().map(Vec::len).sum()
    }
}

/// The effect of a configuration change on a peer that stays connected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outlook {
    /// Whether the gateway asks the peer for new SAs.
    pub is_renegotiated: bool,
    /// Whether the peer gets added networks or another PRF only at its next login.
    pub awaits_login: bool,
}

impl Outlook {
    /// Previews what [`Ike::adapt`] would do for the IKE SA in a serialized record. Returns `None`
    /// unless the SA is established.
    #[must_use]
    pub fn of(
        spi: IkeSpi,
        record: &[u8],
        connection: &Connection,
        previous: &Terms,
    ) -> Option<Self> {
        let Ok(Record::Sa(sa)) = record::decode(Nanos::ZERO, spi, record) else { return None };
        let mut needs = Needs::default();
        needs.add(&sa, connection, previous);
        let is_renegotiated = needs.has_requests(&sa, connection);
        (sa.phase == Phase::Established)
            .then_some(Self { is_renegotiated, awaits_login: needs.awaits_login })
    }
}

/// The needs of an IKE SA that only a comparison with the previous [`Terms`] shows.
#[derive(Debug, Default)]
struct Needs {
    /// The networks to which the selectors that overlap them are widened.
    grown: Sides,
    /// The added subnet pairs, of which no Child SA carries any part.
    added: Vec<SubnetPair>,
    has_new_proposals: bool,
    has_lower_volume: bool,
    awaits_login: bool,
}

/// The progress of adapting an IKE SA. It stays afterwards, so that a peer that has refused is asked
/// again only after another change, a rekey of the IKE SA or a failover.
#[derive(Debug, Default)]
pub(crate) struct Adaptation {
    /// The needs that wait for [`Ike::adapt`].
    waiting: Option<Needs>,
    children: BTreeMap<Spi, Replacement>,
    /// The suites to propose for the IKE SA, with the next one last.
    suites: Vec<IkeSuite>,
    /// The time of the IKE SA's regular rekey.
    rekey_at: Option<Nanos>,
    postponements: u8,
}

impl Adaptation {
    /// Returns an adaptation for which [`Ike::adapt`] has yet to compare the SAs with the connection.
    fn not_started() -> Box<Self> {
        Box::new(Self { waiting: Some(Needs::default()), ..Self::default() })
    }
}

/// The plan for a Child SA that is being replaced.
#[derive(Debug)]
pub(crate) struct Replacement {
    selectors: Selectors,
    method: Method,
    /// The time of the Child SA's regular rekey.
    rekey_at: Option<Nanos>,
}

impl Replacement {
    pub(crate) fn selector_count(&self) -> usize {
        self.selectors.local.len() + self.selectors.remote.len()
    }

    pub(crate) fn write(&self, out: &mut RecordWriter) {
        out.writer.u8(match self.method {
            Method::Rekey => 0,
            Method::NewChild => 1,
            Method::RouteRefresh => 2,
        });
        out.selectors(&self.selectors.local);
        out.selectors(&self.selectors.remote);
        out.deadline(self.rekey_at);
    }

    fn read(input: &mut RecordReader<'_>) -> Read<Self> {
        let method = match input.cursor.u8()? {
            0 => Method::Rekey,
            1 => Method::NewChild,
            2 => Method::RouteRefresh,
            _ => return Err(Malformed::Value),
        };
        Ok(Self { method, selectors: input.selectors()?, rekey_at: input.deadline()? })
    }
}

/// The request with which a Child SA is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    Rekey,
    /// A request without REKEY_SA, because a rekey has achieved nothing.
    NewChild,
    /// A rekey that changes nothing; see [`IkeSa::restore_peer_routes`].
    RouteRefresh,
}

fn overlaps(side: &[TrafficSelector], network: &TrafficSelector) -> bool {
    side.iter().any(|it| it.intersect(network).is_some())
}

fn widened(old: &[TrafficSelector], grown: &[TrafficSelector]) -> Vec<TrafficSelector> {
    let wider = grown.iter().filter(|it| overlaps(old, it) && !within(&[**it], old));
    let wider: Vec<_> = wider.copied().collect();
    old.iter().filter(|it| !within(&[**it], &wider)).chain(&wider).copied().collect()
}

impl Needs {
    /// Adds what `sa` lacks because its connection had the terms `previous`.
    fn add(&mut self, sa: &IkeSa, connection: &Connection, previous: &Terms) {
        let terms = Terms::of(connection);
        self.awaits_login |= terms.ike_proposals != previous.ike_proposals
            && !terms.ike_proposals.iter().any(|it| it.prf.contains(&sa.suite.prf));
        self.has_new_proposals |= terms.esp_proposals != previous.esp_proposals;
        self.has_lower_volume |=
            terms.volumes.iter().zip(&previous.volumes).any(|(new, old)| new < old);
        if sa.usable_children().any(|it| it.parameters.mode.is_transport()) {
            return;
        }
        let children = sa.usable_children().map(|it| &it.parameters.selectors);
        let children: Vec<_> = children.filter(|it| connection.overlaps(it)).collect();
        let is_carried = |side: usize, network: &TrafficSelector| {
            let mut all = children.iter().flat_map(|it| [&it.local, &it.remote][side]);
            all.any(|it| it.addresses.covers(&network.addresses))
        };
        let starts_bgp = terms.uses_bgp && !previous.uses_bgp;
        let mut gained: Sides = [0, 1].map(|side| {
            let all = terms.networks[side].iter().copied();
            let new = all.filter(|it| starts_bgp || !within(&[*it], &previous.networks[side]));
            new.filter(|it| !is_carried(side, it)).collect()
        });
        if gained.iter().all(Vec::is_empty) {
            return;
        }
        let [local, remote] = connection.negotiable_ts();
        if connection.is_route_based() {
            gained = [local.to_vec(), remote.to_vec()];
        } else if !sa.lease.is_empty() {
            // A client installs its routes at the login, and some clients refuse other selectors.
            self.awaits_login = true;
            return;
        }
        for (side, grown) in self.grown.iter_mut().enumerate() {
            // A peer that used only a part of a network has no use for a wider one.
            let full = previous.networks[side].iter().filter(|it| is_carried(side, it));
            let full: Vec<_> = full.copied().collect();
            grown.extend(
                gained[side].iter().filter(|it| connection.is_route_based() || overlaps(&full, it)),
            );
            grown.retain(|it| [local, remote][side].contains(it));
            grown.sort_unstable();
            grown.dedup();
        }
        let [mut missing, _] = uncovered_pairs(local, remote, children.into_iter());
        missing.retain(|it| {
            gained[0].contains(&it.local)
                || gained[1].contains(&it.remote)
                || self.added.binary_search(it).is_ok()
        });
        missing.sort_unstable();
        self.added = missing;
    }

    /// Returns the selectors of a Child SA's replacement, if it needs one.
    fn replacement(&self, connection: &Connection, child: &Child) -> Option<Selectors> {
        let (parameters, [local, remote]) = (&child.parameters, &self.grown);
        // The first Child SA never has a key exchange, so its lack matters only after a change.
        let has_exchanges = |it: &EspProposal| {
            (it.groups.is_empty() || child.group.is_some_and(|group| it.groups.contains(&group)))
                && it.additional.contains(&child.additional)
        };
        let mut proposals = connection.proposals_with(parameters.inbound_key.algorithm());
        let fits = proposals.any(|it| !self.has_new_proposals || has_exchanges(it))
            && parameters.esn == connection.esn_after(parameters.esn)
            && parameters.window_packets == connection.replay_window
            && !self.has_lower_volume;
        if child.phase != ChildPhase::Installed || fits && local.is_empty() && remote.is_empty() {
            return None;
        }
        let old = &parameters.selectors;
        let new =
            Selectors { local: widened(&old.local, local), remote: widened(&old.remote, remote) };
        ((!fits || new != *old) && connection.overlaps(old)).then_some(new)
    }

    fn has_requests(&self, sa: &IkeSa, connection: &Connection) -> bool {
        sa.phase == Phase::Established
            && (!self.added.is_empty()
                || !connection.allows_suite(sa.suite)
                || sa.usable_children().any(|it| self.replacement(connection, it).is_some()))
    }
}

impl Connection {
    /// Returns whether the successor of a Child SA should have extended sequence numbers.
    pub(crate) fn esn_after(&self, had_esn: bool) -> bool {
        match self.esn {
            EsnPolicy::Never => false,
            EsnPolicy::Allow => had_esn,
            EsnPolicy::Require => true,
        }
    }

    /// Returns the proposals for the rekey of an IKE SA with the suite `old`, which keeps its PRF.
    /// RFC 7296 section 2.18 expands SKEYSEED with the new PRF, but strongSwan 5 and 6 use the old
    /// one (`derive_ike_keys` in `keymat_v2.c`), so the two sides would have different keys.
    pub(crate) fn rekey_proposals(&self, old: IkeSuite) -> Vec<IkeProposal> {
        self.ike_proposals
            .iter()
            .map(|it| IkeProposal { prf: vec![old.prf], ..it.clone() })
            .collect()
    }

    /// Returns whether the connection allows the cipher of a Child SA.
    pub(crate) fn allows_cipher_of(&self, child: &Child) -> bool {
        self.proposals_with(child.parameters.inbound_key.algorithm()).next().is_some()
    }

    /// Returns whether the connection allows a suite, apart from its PRF.
    pub(crate) fn allows_suite(&self, suite: IkeSuite) -> bool {
        self.ike_proposals
            .iter()
            .any(|it| it.prf.first().is_some_and(|&prf| it.allows(&IkeSuite { prf, ..suite })))
    }

    /// Returns the allowed suites that differ least from `old`, with the closest one last.
    fn suites_near(&self, old: IkeSuite) -> Vec<IkeSuite> {
        let mut all: Vec<_> = self.rekey_proposals(old).iter().flat_map(suites_of).collect();
        all.sort_by_key(|it| {
            (
                it.additional != old.additional,
                it.encryption != old.encryption,
                it.integrity != old.integrity,
                it.group != old.group,
            )
        });
        all.into_iter().take(SUITES_MAX).rev().collect()
    }
}

impl IkeSa {
    /// Returns the selectors to propose in a rekey of `child`.
    pub(crate) fn selectors_after(&self, settings: &Settings, child: &Child) -> Selectors {
        let (spi, old) = (child.parameters.inbound_spi, &child.parameters.selectors);
        let planned = self.replacement_of(spi).map(|it| &it.selectors);
        // The connection may have changed again, or another Child SA may have been widened first.
        let is_useful = |new: &&Selectors| {
            settings.connection(self.authenticated.connection()).is_some_and(|it| {
                it.keeping(old).as_ref().unwrap_or(it).covers(new)
                    && (it.per_worker || !self.carries(new))
            })
        };
        planned.filter(is_useful).unwrap_or(old).clone()
    }

    fn replacement_of(&self, spi: Spi) -> Option<&Replacement> {
        self.adaptation.as_ref()?.children.get(&spi)
    }

    /// Returns the plan that the outstanding request carries out.
    pub(crate) fn requested_replacement(&self) -> Option<&Replacement> {
        self.replacement_of(self.pending()?.child_request()?.old)
    }

    /// Restores the [plan of the outstanding request](Self::requested_replacement).
    pub(crate) fn read_replacement(&mut self, input: &mut RecordReader<'_>) -> Read<()> {
        let plan = Replacement::read(input)?;
        if let Some(old) = self.pending().and_then(Pending::child_request).map(|it| it.old) {
            self.adaptation.insert(Adaptation::not_started()).children.insert(old, plan);
        }
        Ok(())
    }

    /// Returns whether a Child SA is being replaced by a request without REKEY_SA.
    pub(crate) fn is_replaced_without_rekey(&self, spi: Spi) -> bool {
        self.replacement_of(spi).is_some_and(|it| it.method == Method::NewChild)
    }

    /// Gives up adapting a Child SA. If its rekey served only that purpose, returns the time of its
    /// regular rekey.
    pub(crate) fn abandon_replacement(&mut self, now: Nanos, spi: Spi) -> Option<Nanos> {
        self.adaptation.as_mut()?.children.remove(&spi)?.rekey_at.filter(|at| *at > now)
    }

    /// Asks a site for a new Child SA in place of `spi`, whose rekey has not adapted it. Returns
    /// whether it does.
    pub(crate) fn replace_without_rekey(&mut self, spi: Spi) -> bool {
        let plan = self.adaptation.as_mut().and_then(|it| it.children.get_mut(&spi));
        let plan = plan.filter(|it| it.method == Method::Rekey && self.lease.is_empty());
        let Some((plan, child)) = plan.zip(self.children.get_mut(&spi)) else { return false };
        (plan.method, child.group_retries) = (Method::NewChild, 0);
        self.tasks.insert(Task::RekeyChild(spi));
        true
    }

    /// Continues after the peer has granted `new` for `old`. Returns whether `old` must stay instead,
    /// because `new` is no rekey and lacks some of its traffic.
    pub(crate) fn judge_replacement(&mut self, cx: &mut SaContext<'_>, old: Spi, new: Spi) -> bool {
        let Some(adaptation) = &mut self.adaptation else { return false };
        let connection = cx.settings.connection(self.authenticated.connection());
        let (Some(plan), Some(had), Some(got), Some(connection)) = (
            adaptation.children.remove(&old),
            self.children.get(&old),
            self.children.get(&new),
            connection,
        ) else {
            return false;
        };
        let (before, after) = (&had.parameters.selectors, &got.parameters.selectors);
        let includes = |all: &Selectors, part: &Selectors| {
            within(&part.local, &all.local) && within(&part.remote, &all.remote)
        };
        let is_no_wider = plan.selectors != *before && includes(before, after);
        if plan.method == Method::RouteRefresh {
            // The plan lasts until the deletion, so that one refresh cannot cause the next.
            adaptation.children.insert(old, plan);
            return false;
        }
        if plan.method == Method::Rekey {
            if is_no_wider {
                adaptation.children.insert(new, Replacement { rekey_at: got.rekey_at, ..plan });
                self.replace_without_rekey(new);
            }
            return false;
        }
        let is_worse = connection.configured_part(before).is_some_and(|it| !includes(after, &it));
        if is_worse || is_no_wider && !self.carries(&plan.selectors) {
            cx.out.counters.count(Refusal::SelectorsUnacceptable);
            self.report_refused_networks(cx, &plan.selectors, Refusal::SelectorsUnacceptable);
        }
        if is_worse && let Some(child) = self.children.get_mut(&old) {
            child.rekey_at = plan.rekey_at.or(Some(cx.now));
        }
        is_worse
    }

    /// Rekeys the Child SAs that share a local network with `deleted`, if a change has widened or
    /// withdrawn its remote networks. Call this before `deleted` is removed.
    ///
    /// strongSwan's route to one of our networks belongs to the first policy that needed it, and is
    /// deleted with that policy. Only the installation of an SA adds it again, and with
    /// `kernel-libipsec` no packet enters the tunnel without it.
    pub(crate) fn restore_peer_routes(&mut self, settings: &Settings, deleted: Spi) {
        let plan = self.adaptation.as_mut().and_then(|it| it.children.remove(&deleted));
        let connection = settings.connection(self.authenticated.connection());
        let Some((gone, connection)) = self.children.get(&deleted).zip(connection) else { return };
        let old = &gone.parameters.selectors;
        let others = self
            .children
            .iter()
            .filter(|(spi, it)| **spi != deleted && it.phase == ChildPhase::Installed);
        if !self.lease.is_empty()
            || plan.is_some_and(|it| it.method == Method::RouteRefresh)
            || others.clone().any(|(_, it)| it.parameters.selectors == *old)
        {
            return;
        }
        let (is_withdrawn, mut networks) = (!connection.allows_child(gone), old.local.clone());
        for (spi, child) in others {
            let own = &child.parameters.selectors;
            let is_widened =
                |it: &TrafficSelector| !own.remote.contains(it) && within(&[*it], &own.remote);
            if networks.iter().any(|it| own.local.contains(it))
                && (is_withdrawn || old.remote.iter().any(is_widened))
                && connection.allows_child(child)
            {
                networks.retain(|it| !own.local.contains(it));
                let adaptation = self.adaptation.get_or_insert_with(Adaptation::not_started);
                adaptation.children.entry(*spi).or_insert_with(|| Replacement {
                    selectors: own.clone(),
                    method: Method::RouteRefresh,
                    rekey_at: child.rekey_at,
                });
                self.tasks.insert(Task::RekeyChild(*spi));
            }
        }
    }

    /// Counts a TEMPORARY_FAILURE for the rekey of `child`, or else of the IKE SA. Returns whether
    /// the rekey is an adaptation that has been postponed too often.
    pub(crate) fn is_postponed_too_often(&mut self, child: Option<Spi>) -> bool {
        let Some(it) = &mut self.adaptation else { return false };
        let is_planned = child.map_or(!it.suites.is_empty(), |spi| it.children.contains_key(&spi));
        it.postponements = it.postponements.saturating_add(is_planned.into());
        is_planned && it.postponements > POSTPONEMENTS_MAX
    }

    /// Returns the suite to propose in a rekey of the IKE SA. No rekey renews a suite that the
    /// connection no longer allows.
    pub(crate) fn next_suite(&mut self, connection: &Connection) -> IkeSuite {
        if connection.allows_suite(self.suite) {
            self.adaptation.iter_mut().for_each(|it| it.suites.clear());
            return self.suite;
        }
        let adaptation = self.adaptation.get_or_insert_with(Adaptation::not_started);
        adaptation.suites.retain(|it| connection.allows_suite(*it));
        if adaptation.suites.is_empty() {
            adaptation.suites = connection.suites_near(self.suite);
            (adaptation.rekey_at, adaptation.postponements) = (self.lifetime.rekey_at(), 0);
        }
        adaptation.suites.last().copied().unwrap_or(self.suite)
    }

    /// Handles the failure of a rekey that proposed new algorithms, and proposes others if the peer
    /// `wants_other` ones. Returns whether the failure needs no further handling.
    pub(crate) fn suite_refused(&mut self, cx: &mut SaContext<'_>, wants_other: bool) -> bool {
        let Some(adaptation) = &mut self.adaptation else { return false };
        let Some(tried) = adaptation.suites.pop() else { return false };
        if wants_other && !adaptation.suites.is_empty() {
            self.tasks.insert(Task::RekeyIke);
            return true;
        }
        adaptation.suites = Vec::new();
        if let Some(at) = adaptation.rekey_at.filter(|at| *at > cx.now) {
            self.lifetime.schedule_rekey(at);
        }
        let offered = format!("no new algorithms for its IKE SA, which keeps {}", self.suite);
        let row = self.refusal(Refusal::RekeyRefused, offered, format!("a rekey with {tried}"));
        cx.out.count_and_remark(crate::RefusedPeer { phase: crate::NegotiationPhase::Ike, ..row });
        self.lifetime.is_rekey_scheduled()
    }

    /// Continues the unfinished adaptation of the IKE SA whose Child SAs this one has inherited.
    pub(crate) fn inherit_adaptation(&mut self, old: &mut Self) {
        let Some(mut it) = old.adaptation.take() else { return };
        it.suites.clear();
        it.children.retain(|spi, _| self.children.contains_key(spi));
        self.adaptation = (it.waiting.is_some() || !it.children.is_empty()).then_some(it);
    }

    /// Restarts the lifetimes of which more is left than the connection allows.
    fn shorten_lifetimes(&mut self, cx: &mut SaContext<'_>, [ike_s, child_s]: [u32; 2]) {
        if is_beyond(self.lifetime.rekey_at(), cx.now, ike_s) {
            self.lifetime = Lifetime::start(cx.random, cx.now, ike_s);
        }
        for child in self.children.values_mut() {
            if is_beyond(child.rekey_at, cx.now, child_s) {
                (child.rekey_at, child.expire_at) = lifetime(cx.random, cx.now, child_s);
            }
        }
    }
}

fn is_beyond(rekey_at: Option<Nanos>, now: Nanos, lifetime_s: u32) -> bool {
    lifetime_s > 0 && rekey_at.is_some_and(|at| at > now.plus_ms(u64::from(lifetime_s) * 1_000))
}

impl Ike {
    /// Applies the lifetimes of an IKE SA's connection, and notes what must be renegotiated because
    /// the connection had the `previous` terms. Nothing is sent before [`adapt`](Self::adapt).
    pub fn follow_connection(&mut self, now: Nanos, spi: IkeSpi, previous: &[&Terms]) {
        let sa = self.sas.by_spi.get_mut(&spi).filter(|sa| sa.phase == Phase::Established);
        let Some(sa) = sa else { return };
        let Some(connection) = self.settings.connection(sa.authenticated.connection()) else {
            return;
        };
        if !previous.is_empty() {
            let waiting = sa.adaptation.as_mut().and_then(|it| it.waiting.take());
            let mut needs = waiting.unwrap_or_default();
            previous.iter().for_each(|terms| needs.add(sa, connection, terms));
            // An exchange under way may still create an SA under the previous terms.
            if sa.adaptation.is_some() || needs.has_requests(sa, connection) {
                sa.adaptation.get_or_insert_default().waiting = Some(needs);
            }
        }
        let (ike_s, child_s) = (connection.ike_lifetime_s, connection.child_lifetime_s);
        if is_beyond(sa.lifetime.rekey_at(), now, ike_s)
            || sa.children.values().any(|it| is_beyond(it.rekey_at, now, child_s))
        {
            self.update(now, spi, |sa, cx| sa.shorten_lifetimes(cx, [ike_s, child_s]));
        }
    }

    /// Returns whether [`adapt`](Self::adapt) has work for an IKE SA. That is false during a rekey,
    /// so the caller asks again whenever the SA's record has changed.
    #[must_use]
    pub fn is_outdated(&self, spi: IkeSpi) -> bool {
        let sa = self.sas.by_spi.get(&spi).filter(|sa| sa.phase == Phase::Established);
        let Some(sa) = sa.filter(|sa| !sa.changing_children() && !sa.rekeying_ike()) else {
            return false;
        };
        let connection = self.settings.connection(sa.authenticated.connection());
        connection.is_some_and(|connection| match &sa.adaptation {
            Some(adaptation) => adaptation.waiting.is_some(),
            None => Needs::default().has_requests(sa, connection),
        })
    }

    /// Asks the peer of an [outdated](Self::is_outdated) IKE SA for SAs that fit its connection.
    pub fn adapt(&mut self, now: Nanos, spi: IkeSpi) {
        if !self.is_outdated(spi) {
            return;
        }
        self.update(now, spi, |sa, cx| {
            let Some(connection) = cx.settings.connection(sa.authenticated.connection()) else {
                return;
            };
            let mut adaptation = sa.adaptation.take().unwrap_or_default();
            let needs = adaptation.waiting.take().unwrap_or_default();
            adaptation.children.retain(|spi, _| sa.children.contains_key(spi));
            for (spi, child) in &sa.children {
                if let Some(selectors) = needs.replacement(connection, child) {
                    let plan =
                        Replacement { selectors, method: Method::Rekey, rekey_at: child.rekey_at };
                    adaptation.children.insert(*spi, plan);
                    sa.tasks.insert(Task::RekeyChild(*spi));
                }
            }
            adaptation.suites.clear();
            adaptation.postponements = 0;
            if !connection.allows_suite(sa.suite) {
                sa.tasks.insert(Task::RekeyIke);
            }
            sa.want_children(connection.child_selectors_for(&needs.added));
            sa.adaptation = Some(adaptation);
            sa.start_next(cx);
        });
    }
}
