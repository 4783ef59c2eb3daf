//! Peers that initiate again whenever one of their IKE SAs is deleted, although they have another.
//!
//! strongSwan does that with `close_action = start`, so closing a duplicate or a replaced IKE SA
//! would only produce the next duplicate. It does not repeat a refused login. The gateway therefore
//! refuses the one login that follows its Delete, once the peer has answered on the IKE SA that stays.
//!
//! Such peers with one identity, as on two uplinks, would replace each other with INITIAL_CONTACT
//! for ever. The login that follows a replacement therefore leaves the other IKE SA in place.

use std::net::IpAddr;

use holdfast_packet::Nanos;

use crate::codec::{NotifyType, Payloads};
use crate::context::SaContext;
use crate::exchanges::auth::{FAILED, Refused};
use crate::exchanges::child_negotiation::narrowed;
use crate::sa::IkeSa;
use crate::sa::device::LoginTime;
use crate::sa::liveness::{Presence, ProbePass};
use crate::{Connection, DuplicateSas, Ike, Refusal, Unique};

/// The time after a Delete in which a login counts as the peer's reaction. It allows for one
/// retransmission by strongSwan.
const REACTION_MS: u64 = 6_000;

/// The number of IKE SAs at the peer's address that a login examines.
const EXAMINED_MAX: usize = 32;

impl Ike {
    /// Closes the redundant one of two IKE SAs with a peer.
    pub fn close_duplicate(&mut self, now: Nanos, duplicate: DuplicateSas) {
        if self.delete_ike(now, duplicate.close).is_ok() {
            self.update(now, duplicate.keep, |sa, _| sa.duplicate_closed_at = Some(now));
        }
    }
}

impl IkeSa {
    /// Returns whether this IKE SA has just replaced one whose peer was at `address`.
    pub(crate) fn has_just_displaced(&self, now: Nanos, address: IpAddr) -> bool {
        LoginTime::at(now).ms_since(self.login_time) < REACTION_MS
            && self.displaced.contains(&address)
    }

    /// Refuses a login that only recreates an IKE SA that we have just closed. Returns whether the
    /// login must wait for a liveness check, whose start is stored in `since`.
    pub(crate) fn waits_as_duplicate(
        &self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        contents: &Payloads<'_>,
        since: &mut Option<Nanos>,
    ) -> Result<bool, Refused> {
        if connection.unique == Unique::Never
            || contents.notify(NotifyType::INITIAL_CONTACT).is_some()
        {
            return Ok(false);
        }
        let began = since.unwrap_or(cx.now);
        let kept = cx.sas.at(self.path.remote.ip()).take(EXAMINED_MAX).find(|kept| {
            kept.duplicate_closed_at.is_some_and(|at| began.ms_since(at) < REACTION_MS)
                && self.is_same_device(kept, connection, &[])
                && narrowed(&connection.for_lease(&kept.lease), contents)
                    .is_ok_and(|wanted| kept.carries(&wanted))
        });
        let Some(kept) = kept.map(|sa| sa.local_spi) else { return Ok(false) };
        match ProbePass::with_deadline(cx.now, began).probe(cx, kept) {
            Presence::Gone => Ok(false),
            Presence::Pending => {
                *since = Some(began);
                Ok(true)
            }
            Presence::Present => {
                cx.sas.by_spi.entry(kept).and_modify(|sa| sa.duplicate_closed_at = None);
                Err((FAILED, Refusal::DuplicateSa))
            }
        }
    }
}
