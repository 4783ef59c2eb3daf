//! Describes the BGP sessions for the operator, on any member.

use super::limits;
use super::neighbour::{self, Neighbour};
use crate::member::Member;
use crate::routing::TunnelId;
use holdfast_api::{BgpSession, RoutingStatus};
use holdfast_cluster::limits::BGP_PATHS_MAX;
use holdfast_packet::Nanos;
use std::collections::BTreeSet;

impl Member {
    /// Returns the sessions whose ID is greater than `after`, in the order of their IDs.
    pub(crate) fn bgp_views(
        &self,
        now: Nanos,
        after: Option<u64>,
    ) -> impl Iterator<Item = (u64, BgpSession)> {
        let stored = self.state().bgp().sessions().map(|(id, _)| id);
        let ids = neighbour::ids(self.bgp_facts(now)).chain(stored).filter(|id| Some(*id) > after);
        BTreeSet::from_iter(ids).into_iter().filter_map(move |id| self.bgp_view(now, id))
    }

    /// Returns the sessions that are down although they have had time to come up.
    pub(crate) fn bgp_down(&self, now: Nanos) -> impl Iterator<Item = (u64, BgpSession)> {
        let facts = self.bgp_facts(now);
        let is_down = move |id: &u64| match facts.stored.session(*id).map(|it| &it.record) {
            Some(it) => {
                !it.is_established && it.since_unix_s.abs_diff(facts.unix_s) >= limits::DOWN_GRACE_S
            }
            None => self.bgp_obstacle().is_some(),
        };
        neighbour::ids(facts).filter(is_down).filter_map(move |id| self.bgp_view(now, id))
    }

    /// Returns the ID of one lost session if all live tunnels of a BGP connection lack theirs. A
    /// session whose routes are kept during a graceful restart still carries traffic.
    pub(crate) fn lost_bgp_session(&self, connection: &str) -> Option<u64> {
        let mut lost = None;
        for (TunnelId(id), tunnel) in self.tables.routing.tunnels_of(connection) {
            let session = self.state().bgp().session(id).filter(|_| tunnel.has_link());
            if session.is_some_and(|it| it.record.is_established || it.received_count() > 0) {
                return None;
            }
            lost = Some(id);
        }
        lost
    }

    /// Returns the totals of BGP, if it is configured.
    pub(crate) fn routing_status(&self) -> Option<RoutingStatus> {
        self.cx.config.bgp()?;
        let facts = self.bgp_facts(Nanos::ZERO);
        let mut status = RoutingStatus {
            bgp_resets: self.speaker.resets,
            bgp_paths: facts.stored.received() as u64,
            bgp_paths_max: BGP_PATHS_MAX as u64,
            ..RoutingStatus::default()
        };
        for id in neighbour::ids(facts) {
            let session = facts.stored.session(id).filter(|it| it.record.is_established);
            status.bgp_established += u64::from(session.is_some());
            status.bgp_down += u64::from(session.is_none());
            status.bgp_over_limit += u64::from(session.is_some_and(|it| it.record.is_limited));
        }
        Some(status)
    }

    /// Returns the reason why a neighbour may stay without a session record.
    fn bgp_obstacle(&self) -> Option<&'static str> {
        let is_crowded = super::shares::may_refuse_session(self.state().bgp().sessions().len());
        is_crowded.then_some("the connection has used up its share of the cluster's BGP sessions")
    }

    pub(crate) fn bgp_view(&self, now: Nanos, id: u64) -> Option<(u64, BgpSession)> {
        let facts = self.bgp_facts(now);
        let neighbour = Neighbour::find(facts, id)?;
        let mut view = BgpSession {
            name: neighbour.name.to_owned(),
            inside: neighbour.tunnel.is_none(),
            peer_id: neighbour.peer_id.to_owned(),
            state: "down".into(),
            ..BgpSession::default()
        };
        if let Some(peering) = self.speaker.running.peerings.get(&id) {
            let counters = peering.session.status().counters;
            view.ignored = peering.import.ignored;
            view.dropped_segments = counters.dropped_packets;
            view.last_drop = counters.last_drop.map_or("", |it| it.name()).to_owned();
        }
        let Some(stored) = facts.stored.session(id) else {
            view.reason = self.bgp_obstacle().unwrap_or("the session is starting").into();
            return Some((id, view));
        };
        let record = &stored.record;
        (view.address, view.reason) = (record.address.clone(), record.reason.clone());
        (view.remote_asn, view.hold_time_s) = (record.remote_asn, record.hold_time_s);
        view.received = stored.received_count() as u64;
        view.announced = stored.announced().len() as u64;
        let tunnel = facts.routing.tunnel(TunnelId(id));
        if tunnel.is_some_and(|it| !it.is_up()) {
            view.reason = "the tunnel is down, because its peer does not answer".into();
        } else if tunnel.is_some_and(|it| !it.has_link()) {
            view.reason = "the peer's traffic selectors do not include the link addresses".into();
        } else if record.is_established {
            view.state = "established".into();
            view.uptime_s = Some(facts.unix_s.saturating_sub(record.since_unix_s));
        } else if view.received > 0 {
            view.state = "restarting".into();
        }
        Some((id, view))
    }
}
