//! Remote access clients that do not accept rekeys from the gateway. Windows refuses them behind a
//! NAT, and some other clients do not answer at all.
//!
//! The SAs of these clients stay in use. Each refusal starts a new lifetime, at the end of which we
//! try again unless the client has rekeyed first. Limits on the traffic volume of an SA still
//! apply, and are enforced outside this crate.
//!
//! An SA whose algorithms the connection no longer allows gets no more time. It expires as a site's
//! does, unless the client rekeys it first.

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::Outcome;
use crate::codec::{Chain, Header, Payloads};
use crate::context::{SaContext, Settings};
use crate::exchanges::message::Message;
use crate::exchanges::window::INFORMATIONAL;
use crate::policy::auto_start::UNANSWERED_MAX;
use crate::policy::credentials::RemoteAuth;
use crate::sa::lifetime::{Lifetime, lifetime};
use crate::sa::{ChildPhase, IkeSa, Outstanding, Pending, Phase, StaleSpi, Task};

/// Milliseconds in which a peer that has ignored a rekey must answer an empty request. The peer may
/// have died since its last sign of life, and must not get the full timeout a second time.
const ANSWER_MS: u64 = 15_000;
/// Milliseconds in which a peer that has ignored a request for a new Child SA must answer an empty
/// request before it counts as unresponsive.
const PROBE_MS: u64 = 2_000;

impl IkeSa {
    /// Returns whether the peer is a remote access client, meaning that it has a pool address or
    /// uses EAP. We never initiate to such a peer. For other peers, an expired SA is removed and a
    /// new SA is created.
    pub(crate) fn is_client(&self, settings: &Settings) -> bool {
        let connection = settings.connection_of(self);
        !self.lease.is_empty()
            || connection.is_some_and(|known| matches!(known.remote_auth, RemoteAuth::Eap(_)))
    }

    /// Extends the lifetimes of a client's SAs, so that none expires before our rekey request is
    /// answered or times out. That includes the SAs whose own rekey has to wait for this request,
    /// and for the empty request that follows a timeout.
    pub(crate) fn extend_lifetimes_during_rekey(&mut self, cx: &SaContext<'_>) {
        if !self.is_client(cx.settings) {
            return;
        }
        let timeout_ms = cx.settings.config.retransmit.total_timeout_ms()
            + self.sleep_ms(cx.settings).unwrap_or(0);
        let end = cx.now.plus_ms(timeout_ms.saturating_add(ANSWER_MS + 1));

        let connection = cx.settings.connection(self.authenticated.connection());
        if connection.is_none_or(|it| it.allows_suite(self.suite)) {
            self.lifetime.extend_to(end);
        }

        let installed = self.children.values_mut().filter(|child| {
            child.phase == ChildPhase::Installed
                && connection.is_none_or(|it| it.allows_cipher_of(child))
        });
        for at in installed.filter_map(|child| child.expire_at.as_mut()) {
            *at = end.max(*at);
        }
    }

    /// Restarts the lifetime of a Child SA whose rekey a client refused. Returns `false` and does
    /// nothing if the peer is not a client. `scheduled` is the time of a regular rekey that is still
    /// to come.
    pub(crate) fn leave_child_rekey_to_client(
        &mut self,
        cx: &mut SaContext<'_>,
        spi: Spi,
        scheduled: Option<Nanos>,
    ) -> bool {
        if !self.is_client(cx.settings) {
            return false;
        }

        let connection = cx.settings.connection(self.authenticated.connection());
        if let Some(child) = self.children.get_mut(&spi) {
            if connection.is_none_or(|it| it.allows_cipher_of(child)) {
                let life_s = connection.map_or(0, |it| it.child_lifetime_s);
                (child.rekey_at, child.expire_at) = lifetime(cx.random, cx.now, life_s);
            } else {
                child.rekey_at = scheduled;
            }
            child.group_retries = 0;
            cx.out.outcomes.push_back(Outcome::LeftToPeer(spi));
        }
        true
    }

    /// Restarts the lifetime of an IKE SA whose rekey a client refused. Returns `false` and does
    /// nothing if the peer is not a client.
    pub(crate) fn leave_ike_rekey_to_client(&mut self, cx: &mut SaContext<'_>) -> bool {
        if !self.is_client(cx.settings) {
            return false;
        }

        let connection = cx.settings.connection(self.authenticated.connection());
        if connection.is_none_or(|it| it.allows_suite(self.suite)) {
            let life_s = connection.map_or(0, |it| it.ike_lifetime_s);
            self.lifetime = Lifetime::start(cx.random, cx.now, life_s);
        }
        true
    }

    /// Treats a timed-out rekey request as refused if the peer is a client or has shown signs of life
    /// in the meantime. Returns whether the request was treated this way.
    pub(crate) fn take_silence_for_refusal(&mut self, cx: &mut SaContext<'_>) -> bool {
        let asked_ms_ago = cx.settings.config.retransmit.total_timeout_ms();
        let is_heard = cx.now.ms_since(self.liveness.heard_at()) < asked_ms_ago;
        let is_refused = (is_heard || self.is_client(cx.settings)) && self.abandon_rekey(cx);
        if is_refused {
            self.demand_answer(cx.now, ANSWER_MS);
        }
        is_refused
    }

    /// Replaces an outstanding rekey request with an empty one. Returns whether there was a rekey.
    pub(crate) fn abandon_rekey(&mut self, cx: &mut SaContext<'_>) -> bool {
        let is_rekey =
            matches!(self.pending(), Some(Pending::RekeyChild(_) | Pending::RekeyIke(_)));
        let asked = self.outstanding.take_if(|_| is_rekey && self.phase == Phase::Established);
        let Some(asked) = asked else { return false };
        self.replace_with_empty_request(cx, *asked);
        true
    }

    /// Replaces our request for a new Child SA with an empty request when the peer is about to
    /// count as unresponsive. A peer that only ignores CREATE_CHILD_SA answers it, and keeps its
    /// other Child SAs. Returns whether the request was replaced.
    pub(crate) fn probe_instead_of_opening(&mut self, cx: &mut SaContext<'_>) -> bool {
        let is_opening =
            matches!(self.pending(), Some(Pending::RekeyChild(it)) if self.is_opening(it.inbound));
        let asked = self.outstanding.take_if(|it| is_opening && it.attempt == UNANSWERED_MAX);
        let Some(asked) = asked else { return false };
        self.replace_with_empty_request(cx, *asked);
        // A dead peer does not get the whole timeout again.
        if let Some(probe) = &mut self.outstanding {
            (probe.attempt, probe.deadline) = (UNANSWERED_MAX - 1, cx.now.plus_ms(PROBE_MS));
        }
        true
    }

    /// Gives up the CREATE_CHILD_SA request `asked`. The peer may or may not have used up its Message
    /// ID, so it gets empty requests with that ID and the next. It answers the second in either case.
    fn replace_with_empty_request(&mut self, cx: &mut SaContext<'_>, asked: Outstanding) {
        match asked.pending {
            Pending::RekeyChild(rekey) => {
                cx.sas.child_owners.remove(&rekey.inbound);
                // The peer may have created the SA.
                self.tasks.insert(Task::ReportStaleSpi(StaleSpi::Deleted(rekey.inbound)));
                self.child_rekey_refused(cx, &rekey, None);
            }
            Pending::RekeyIke(rekey) => {
                self.ike_rekey_failed(cx, &Payloads::default(), rekey.collision);
            }
            _ => {}
        }
        let last = asked.message_id.saturating_add(1);
        #[cfg(any(test, feature = "testing"))]
        let last = last
            - u32::from(crate::testing::mutation::mutated(crate::Mutation::BusyPeerEndsTunnel));
        let mut messages = Vec::new();
        for message_id in asked.message_id..=last {
            let header = self.request_header(INFORMATIONAL, message_id);
            messages.extend(self.seal(cx, self.path, &header, &Chain::new()).unwrap_or_default());
        }
        self.window.send_from(last.saturating_add(1));
        self.await_response(cx, last, messages, Pending::Liveness);
    }

    /// Handles the response to the first of two empty requests, which shows that the abandoned request
    /// created no SA. Returns `None` for any other response.
    pub(crate) fn note_unused_id(
        &mut self,
        cx: &mut SaContext<'_>,
        response: Message<'_>,
    ) -> Option<()> {
        let (first, _) = Header::parse(self.outstanding.as_ref()?.messages.first()?).ok()?;
        if (first.message_id, first.exchange)
            != (response.header.message_id, response.header.exchange)
        {
            return None;
        }
        self.decrypt_response(cx, response)?;
        self.tasks.retain(|task| !matches!(task, Task::ReportStaleSpi(_)));
        Some(())
    }
}
