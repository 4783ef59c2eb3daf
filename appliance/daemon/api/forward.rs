//! Decides which requests of local users a standby passes to the owner, and which of them the owner
//! accepts. `relay` carries them.

use super::{Access, Authority, Server, accepts, not_understood, only_for_readers, refuse_shards};
use holdfast_api::{
    CrlListRequest, Failure, FailureCode, ForwardedRequest, Handover, Request, RequestKind,
    ResponseKind,
};
use holdfast_cluster::{State, level};
use holdfast_packet::Nanos;
use prost::Message;

/// The warning on a list that a standby answers in the owner's place.
pub(super) const INCOMPLETE: &str = "this list may be incomplete, because a witness, or a standby during an upgrade, cannot ask the owner; run the command on the owner";

/// The reason why a member answers a request itself although the owner should.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Obstacle {
    NoOwner,
    /// This member is a witness, or the owner may run an earlier release.
    NotServed,
}

/// Returns whether the owner answers this request for every full member.
pub(super) const fn is_forwarded(request: &RequestKind) -> bool {
    matches!(
        request,
        RequestKind::ConnectionList(_)
            | RequestKind::PeerList(_)
            | RequestKind::Refusals(_)
            | RequestKind::FlowList(_)
            | RequestKind::CrlList(CrlListRequest { part: None })
            | RequestKind::Explain(_)
            | RequestKind::StartConnection(_)
            | RequestKind::ChangeSas(_)
            | RequestKind::ResetBgp(_)
            | RequestKind::RefreshCrls(_)
            | RequestKind::TargetSet(_)
            | RequestKind::TargetDrain(_)
            | RequestKind::ServiceDrain(_)
            | RequestKind::ForgetAgent(_)
            | RequestKind::ChangeMembers(_)
            | RequestKind::CancelMemberChange(_)
            | RequestKind::Finalize(_)
            // Without `to`, a switchover means "leave this machine", and scripts run it on every
            // member before a restart.
            | RequestKind::Handover(Handover { to: Some(_) })
    )
}

/// Returns the failure of a request that no owner has carried out.
pub(super) fn no_owner() -> Failure {
    let message = "this request needs the owner, which is changing or cannot be reached";
    Failure::try_again(FailureCode::Unavailable, message)
}

impl Server {
    /// Passes a request of the allowlist to the owner, or returns it for this member to answer.
    pub(super) fn forward(
        &mut self,
        now: Nanos,
        id: u64,
        request: RequestKind,
        state: &State,
    ) -> Option<RequestKind> {
        let obstacle = match self.standing.authority {
            Authority::Here => return Some(request),
            // A request makes only one hop, so two members cannot pass it back and forth.
            _ if self.relay.serves(id) => {
                self.answer(now, id, ResponseKind::Failure(no_owner()));
                return None;
            }
            _ if refuse_shards(state).is_err() => return Some(request),
            _ if state.membership().level() < level::ACCOUNTS => Obstacle::NotServed,
            Authority::Witness { .. } => Obstacle::NotServed,
            // A leader that cannot become the owner must still be able to change the membership.
            Authority::Unknown => Obstacle::NoOwner,
            Authority::Member(owner) => {
                self.audit.note_forwarding(id, owner);
                if let Err(failure) = self.pass_to(now, owner, id, request) {
                    self.answer(now, id, ResponseKind::Failure(failure));
                }
                return None;
            }
        };

        if let Some(client) = self.clients.values_mut().find(|it| it.open_request() == Some(id)) {
            client.obstacle = Some(obstacle);
        }
        Some(request)
    }

    /// Returns the request that the member `from` has forwarded, unless it is refused.
    pub(super) fn admit_forwarded(
        &mut self,
        now: Nanos,
        id: u64,
        (from, access): (u64, Access),
        body: &[u8],
    ) -> Option<RequestKind> {
        let forwarded = ForwardedRequest::decode(body).unwrap_or_default();
        let request = Request::decode(forwarded.request.as_slice()).unwrap_or_default();

        let refusal = match request.kind.filter(is_forwarded) {
            Some(request) if accepts(access, &request) => {
                self.audit.forwarded_request(now, id, from, &forwarded, &request);
                return Some(request);
            }
            Some(_) => only_for_readers(),
            None => not_understood(),
        };
        self.answer(now, id, refusal);
        None
    }

    /// Returns why this member answers the request `id` in the owner's place, if it does.
    pub(super) fn obstacle_of(&self, id: u64) -> Option<Obstacle> {
        self.clients.values().find(|it| it.open_request() == Some(id))?.obstacle
    }
}
