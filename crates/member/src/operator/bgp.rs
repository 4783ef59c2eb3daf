//! Implements `holdfast bgp`, and reports BGP sessions in `holdfast status`.

use crate::event::neighbor;
use crate::member::Member;
use crate::plural::counted;
use holdfast_api::{
    BgpList, BgpListRequest, Done, Failure, FailureCode, Problem, ResetBgp, quoted,
};
use holdfast_packet::Nanos;

/// The maximum number of sessions on a page, which keeps the controller's turn short.
const PAGE_SESSIONS_MAX: usize = 256;
/// The maximum number of tunnels with one fault that the status names. A hub may have thousands.
const NOTICES_MAX: usize = 4;

impl Member {
    pub(super) fn list_bgp(&self, now: Nanos, request: BgpListRequest) -> Result<BgpList, Failure> {
        self.require_routes()?;
        let mut views = self.bgp_views(now, request.after);
        let (ids, sessions): (Vec<_>, _) = views.by_ref().take(PAGE_SESSIONS_MAX).unzip();
        let next = views.next().map(|_| BgpListRequest { after: ids.last().copied() });
        Ok(BgpList { sessions, next })
    }

    pub(super) fn reset_sessions(
        &mut self,
        now: Nanos,
        request: &ResetBgp,
    ) -> Result<Done, Failure> {
        self.cx.require_owner()?;
        let ResetBgp { name, peer_id } = request;
        let named = self.bgp_views(now, None).filter(|(_, it)| it.name == *name);
        let named = named.filter(|(_, it)| peer_id.is_empty() || it.peer_id == *peer_id);
        let ids: Vec<u64> = named.map(|(id, _)| id).collect();
        if ids.is_empty() {
            let message = format!("no BGP session of {} matches", quoted(&name));
            return Err(Failure::of(FailureCode::NotFound, &message, "run `holdfast bgp list`"));
        }
        for id in &ids {
            self.reset_bgp(now, *id);
        }
        let text = format!("resetting {}", counted(ids.len(), "BGP session"));
        Ok(Done { operation: self.cx.replica.state().applied(), text, plan: None })
    }

    /// Reports the inside neighbors without a session, which cannot route replies to the peers.
    pub(super) fn bgp_problems(&self, now: Nanos, add: &mut impl FnMut(Problem)) {
        if self.cx.config.bgp().is_none_or(|it| it.inside_neighbors.is_empty()) {
            return;
        }
        for (_, it) in self.bgp_down(now).filter(|(_, it)| it.inside) {
            add(Problem::bgp_inside_down(&it.name, &it.reason));
        }
    }

    /// Returns the faults of the peers' sessions. They are notices, because a peer must not be able
    /// to make the cluster degraded.
    pub(super) fn bgp_notices(&self, now: Nanos) -> Vec<Problem> {
        let Some(totals) = self.routing_status() else { return Vec::new() };
        let mut notices = Vec::new();
        let mut add = |problem| notices.push(problem);
        let mut down = self.bgp_down(now).filter(|(_, it)| !it.inside);
        for (_, it) in down.by_ref().take(NOTICES_MAX) {
            add(Problem::bgp_peer_down(neighbor(&it.name, &it.peer_id), &it.reason).about(&it.name));
        }
        if down.next().is_some() {
            add(Problem::more_bgp_down(totals.bgp_down));
        }
        let mut refused = Vec::from_iter(self.tables.routing.refused().take(NOTICES_MAX));
        refused.dedup_by(|one, other| one.0.identity == other.0.identity && one.1 == other.1);
        for (it, prefix) in refused {
            add(Problem::bgp_prefix_held(neighbor(&it.connection, &it.identity), prefix)
                .about(&*it.connection));
        }
        if let count @ 1.. = totals.bgp_over_limit {
            add(Problem::bgp_prefix_limit(counted(count, "BGP session")));
        }
        notices
    }
}
