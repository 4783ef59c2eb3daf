//! Remote access clients that do not accept rekeys from the gateway. Windows refuses them behind a
//! NAT, and some other clients do not answer at all.
//!
//! The SAs of these clients stay in use. Each refusal starts a new lifetime, at the end of which we
//! try again unless the client has rekeyed first. Limits on the traffic volume of an SA still
//! apply, and are enforced outside this crate.

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::codec::{Chain, Notify, NotifyType, Payloads};
use crate::exchanges::window::INFORMATIONAL;
use crate::policy::credentials::RemoteAuth;
use crate::sa::{IkeSa, Pending, Phase};
use crate::{Ike, Outcome};

impl Ike {
    /// Returns whether the peer is a remote access client, meaning that it has a pool address or
    /// uses EAP. We never initiate to such a peer. For other peers, an expired SA is removed and a
    /// new SA is created.
    fn is_client(&self, sa: &IkeSa) -> bool {
        let connection = self.connection_of(sa);
        !sa.lease.is_empty()
            || connection.is_some_and(|known| matches!(known.remote_auth, RemoteAuth::Eap(_)))
    }

    /// Extends the lifetime of a client's Child SA or IKE SA, so that it does not expire before our
    /// rekey request is answered or times out.
    pub(crate) fn extend_lifetime_during_rekey(
        &self,
        now: Nanos,
        sa: &mut IkeSa,
        child: Option<Spi>,
    ) {
        if !self.is_client(sa) {
            return;
        }
        let end = now.plus_ms(self.config.retransmit.patience_ms().saturating_add(1));
        let expire_at = match child {
            Some(spi) => sa.children.get_mut(&spi).and_then(|child| child.expire_at.as_mut()),
            None => sa.expire_at.as_mut(),
        };
        if let Some(at) = expire_at {
            *at = end.max(*at);
        }
    }

    /// Restarts the lifetime of a Child SA whose rekey a client refused. Returns `false` and does
    /// nothing if the peer is not a client.
    pub(crate) fn leave_child_rekey_to_client(
        &mut self,
        now: Nanos,
        sa: &mut IkeSa,
        spi: Spi,
    ) -> bool {
        if !self.is_client(sa) {
            return false;
        }
        let life_s = self.connection_of(sa).map_or(0, |connection| connection.child_lifetime_s);
        let (rekey_at, expire_at) = self.lifetime(now, life_s);
        if let Some(child) = sa.children.get_mut(&spi) {
            (child.rekey_at, child.expire_at, child.detours) = (rekey_at, expire_at, 0);
            self.outcomes.push_back(Outcome::LeftToPeer(spi));
        }
        true
    }

    /// Restarts the lifetime of an IKE SA whose rekey a client refused. Returns `false` and does
    /// nothing if the peer is not a client.
    pub(crate) fn leave_ike_rekey_to_client(&mut self, now: Nanos, sa: &mut IkeSa) -> bool {
        if !self.is_client(sa) {
            return false;
        }
        let life_s = self.connection_of(sa).map_or(0, |connection| connection.ike_lifetime_s);
        (sa.rekey_at, sa.expire_at) = self.lifetime(now, life_s);
        true
    }

    /// Treats a timed-out rekey request as refused if the peer has shown signs of life in the
    /// meantime. The peer has not consumed the Message ID, so the next request reuses it. Returns
    /// whether the request was treated this way.
    pub(crate) fn take_silence_for_refusal(&mut self, now: Nanos, sa: &mut IkeSa) -> bool {
        let asked_ms_ago = self.config.retransmit.patience_ms();
        let is_rekey = |pending: &Pending| {
            matches!(pending, Pending::RekeyChild { .. } | Pending::RekeyIke { .. })
        };
        let is_heard = now.ms_since(sa.heard_at) < asked_ms_ago && sa.phase == Phase::Established;
        let asked = sa.outstanding.take_if(|asked| is_heard && is_rekey(&asked.pending));
        let Some(asked) = asked else { return false };
        match asked.pending {
            pending @ Pending::RekeyChild { .. } => {
                let refusal = Notify::new(NotifyType::NO_ADDITIONAL_SAS, &[]);
                self.child_not_rekeyed(now, sa, pending, &refusal);
            }
            Pending::RekeyIke { collision, .. } => {
                self.ike_rekey_failed(now, sa, &Payloads::default(), collision);
            }
            _ => {}
        }
        sa.next_request = asked.message_id;
        self.request(now, sa, (INFORMATIONAL, &Chain::new()), Pending::Liveness);
        true
    }
}
