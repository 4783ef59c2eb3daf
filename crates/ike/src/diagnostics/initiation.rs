//! Explains why an IKE SA that the gateway initiated was not established.
//!
//! A responder that refuses sends only the name of an error. A report therefore lists what the
//! gateway sent, which the peer's operator can compare.

use super::mismatch::Method;
use super::refused::{NegotiationPhase, RefusedPeer, format_proposals, shortened};
use crate::codec::{HEADER_LEN, Header, NotifyType, PayloadType, Payloads};
use crate::context::Context;
use crate::exchanges::initiate::{Initiation, Stage};
use crate::exchanges::message::open_sent;
use crate::policy::config::{Connection, Identity};
use crate::sa::encryption::DirectionKeys;
use crate::{Outcome, Refusal};

impl Initiation {
    /// Reports an unauthenticated refusal, unless it is the one that was known `before`.
    pub(crate) fn report_unconfirmed(&self, cx: &mut Context<'_>, before: Option<Refusal>) {
        if let Some(reason) = self.refusal().filter(|it| Some(*it) != before) {
            let report = self.diagnose(cx, reason, None);
            cx.out.outcomes.push_back(Outcome::UnconfirmedRefusal(report));
        }
    }

    /// Returns the report for a failure in phase 1. `response` is the peer's IKE_AUTH response.
    pub(crate) fn diagnose(
        &self,
        cx: &mut Context<'_>,
        reason: Refusal,
        response: Option<&Payloads<'_>>,
    ) -> Box<RefusedPeer> {
        let connection = cx.settings.connection(&self.params.connection);
        let identity = response.and_then(|it| it.id_r().and_then(Identity::parse).ok());

        let certificate = response
            .and_then(|it| cx.settings.compare_certificate(reason, it, connection.as_slice()));
        let (answer, wanted) = match (certificate, response, &identity) {
            (Some((offered, accepted)), ..) => (offered, Some(format!("expects {accepted}"))),
            (None, Some(response), Some(identity)) => {
                let login = Method::used_in(response).describe(identity);
                (login, connection.map(|it| unmet_condition(it, reason)))
            }
            _ => (self.describe_answer(reason, response), self.describe_request(cx)),
        };

        Box::new(RefusedPeer {
            peer: self.path.remote,
            phase: NegotiationPhase::Ike,
            identity,
            connection: self.params.connection.clone(),
            reason,
            offered: shortened(answer),
            accepted: shortened(wanted.unwrap_or_default()),
        })
    }

    fn describe_answer(&self, reason: Refusal, response: Option<&Payloads<'_>>) -> String {
        let error = response.and_then(Payloads::error).map(|error| error.kind);
        let answer = match (reason, &self.stage, error) {
            (.., Some(NotifyType::AUTHENTICATION_FAILED)) => {
                "AUTHENTICATION_FAILED: the peer expects another identity, key or certificate, or has another identity itself"
            }
            (.., Some(NotifyType::NO_PROPOSAL_CHOSEN)) => {
                "NO_PROPOSAL_CHOSEN: the peer does not allow the negotiated IKE algorithms for this identity"
            }
            (.., Some(NotifyType(number))) => {
                return format!("the IKE error notification {number}");
            }
            (Refusal::PeerUnresponsive, Stage::Init(_), _) => {
                "no answer to IKE_SA_INIT; check the address, and that firewalls pass UDP port 500"
            }
            (Refusal::PeerUnresponsive, ..) => {
                "no answer after IKE_SA_INIT; check that firewalls pass UDP port 4500 and IP fragments"
            }
            (Refusal::NoProposal, ..) => {
                "NO_PROPOSAL_CHOSEN: the peer wants other algorithms, or has no IKEv2 connection for the gateway's address"
            }
            (Refusal::InvalidKe, ..) => {
                "INVALID_KE_PAYLOAD: the peer wants a Diffie-Hellman group that ike_proposals lacks"
            }
            (Refusal::Version, ..) => "INVALID_MAJOR_VERSION: the peer does not use IKEv2",
            (Refusal::PpkMissing, ..) => "no support for the PPK that the connection requires",
            (Refusal::NoCredential, ..) => {
                "no signature algorithm for which the gateway has a [[credential]]"
            }
            _ => "an unexpected error or an invalid response",
        };

        match self.refusal() {
            Some(_) => format!("{answer} (unconfirmed, because this answer is not authenticated)"),
            None => answer.to_owned(),
        }
    }

    /// Describes the request as it was sent, because the configuration may have changed since.
    fn describe_request(&self, cx: &mut Context<'_>) -> Option<String> {
        match &self.stage {
            Stage::Init(init) => {
                let (_, first) = Header::parse(&init.request).ok()?;
                let request =
                    Payloads::parse(PayloadType(first), &init.request, HEADER_LEN).ok()?;
                Some(format!("sent {}", format_proposals(&request.proposals().ok()?)))
            }
            Stage::Intermediate(_) => Some("sent an ML-KEM key exchange".to_owned()),
            Stage::Auth(auth) => {
                let keys = DirectionKeys::new(&auth.suite, &auth.keys, true);
                let (first, content) = open_sent(cx.now, cx.out, keys, self.path, &auth.messages)?;
                let request = Payloads::parse(first, &content, 0).ok()?;

                let login = Method::used_in(&request).describe(&request.claimed_identity()?);
                Some(match &self.params.identity {
                    Some(peer) => format!("sent {login}, and asked for {}", peer.with_type()),
                    None => format!("sent {login}"),
                })
            }
        }
    }
}

/// Describes what `connection` requires of a responder that the gateway has refused for `reason`.
fn unmet_condition(connection: &Connection, reason: Refusal) -> String {
    let condition = match reason {
        Refusal::AuthenticationFailed if connection.peer_uses_psk() => {
            "the pre-shared key of the connection"
        }
        Refusal::AuthenticationFailed => "a signature that matches the peer's certificate",
        Refusal::GroupMissing => "a member of one of the connection's groups",
        Refusal::PpkMissing => "the PPK of the connection",
        _ => reason.acceptable(),
    };
    match condition {
        "" => format!("expects {}", connection.describe_login()),
        _ => format!("expects {condition}"),
    }
}
