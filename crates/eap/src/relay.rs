//! The state that the gateway tracks while it relays EAP messages between a peer and a RADIUS
//! server.

use crate::mschapv2::{CHALLENGE, FAILURE, RESPONSE, Response};
use crate::name::{UserName, normal_name, split_domain};
use crate::packet::{self, Packet};
use crate::radius::Conversation;

/// The state of an EAP conversation that is relayed to a RADIUS server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Relay {
    /// The state of the relayed EAP login's conversation with the RADIUS server; `None` until the
    /// server has answered.
    pub(crate) conversation: Option<Conversation>,
    /// The EAP type of the RADIUS server's last request.
    pub(crate) method: u8,
    /// The challenge in the RADIUS server's last request, if that was an MSCHAPv2 Challenge.
    pub(crate) challenge: Option<[u8; 16]>,
    /// Whether the RADIUS server's last request was an MSCHAPv2 Failure.
    pub(crate) is_password_wrong: bool,
    /// Whether the peer has answered a request of an EAP method. It accepts no other method after
    /// that (RFC 3748 section 2.1).
    pub(crate) has_method: bool,
    /// Whether the relayed EAP method is plain MSCHAPv2 and the peer's response carried the user
    /// name that the peer claims as its identity, with the same Windows domain or equally without.
    pub(crate) has_claimed_name: bool,
    /// The MSCHAPv2 challenge with which the gateway checks the password itself if the pending
    /// RADIUS request fails. It is not part of the serialized conversation.
    pub(crate) fallback: Option<[u8; 16]>,
}

impl Relay {
    /// Records an EAP request from the RADIUS server.
    pub(crate) fn note_request(&mut self, request: &Packet<'_>, conversation: Conversation) {
        let is_mschapv2 = request.kind == packet::MSCHAPV2;
        self.conversation = Some(conversation);
        self.method = request.kind;
        self.challenge = match request.data {
            [CHALLENGE, _, _, _, 16, rest @ ..] if is_mschapv2 => rest.first_chunk().copied(),
            _ => None,
        };
        self.is_password_wrong = is_mschapv2 && request.data.first() == Some(&FAILURE);
        self.has_claimed_name &= is_mschapv2;
    }

    /// Records what a peer's EAP response, which is relayed to a RADIUS server, shows: whether the
    /// peer has answered an EAP method, and whether its MSCHAPv2 user name matches its identity
    /// `claimed`.
    pub(crate) fn note_response(&mut self, response: &Packet<'_>, claimed: &str) {
        // The types up to Nak are not methods.
        self.has_method |= response.kind > packet::NAK;
        if (self.method, response.kind) != (packet::MSCHAPV2, packet::MSCHAPV2) {
            self.has_claimed_name = false;
        } else if response.data.first() == Some(&RESPONSE) {
            let name = Response::parse(response.data)
                .ok()
                .and_then(|it| str::from_utf8(it.full_name).ok());
            self.has_claimed_name =
                name.is_some_and(|it| UserName::of(it) == UserName::of(claimed));
        }
    }

    /// Returns whether a RADIUS Access-Accept with this User-Name authenticates the user's name,
    /// rather than only echoing the name that the peer `claimed`.
    pub(crate) fn proves_name(&self, claimed: &str, user_name: Option<&str>) -> bool {
        // A server that only changes a domain or realm has still echoed the peer's claim.
        let without_realm = |name| normal_name(name).split('@').next().map(str::to_owned);
        self.has_claimed_name
            || user_name.is_some_and(|name| without_realm(name) != without_realm(claimed))
    }

    /// Returns the name of the user whom a RADIUS server has accepted with this User-Name. A server
    /// that strips the domain which the peer has proven must not turn `US\jsmith` into the `jsmith`
    /// of the default domain.
    pub(crate) fn accepted_name(&self, claimed: &str, user_name: String) -> String {
        let is_stripped = self.has_claimed_name
            && split_domain(&user_name).0.is_none()
            && normal_name(&user_name) == normal_name(claimed);
        if is_stripped && split_domain(claimed).0.is_some() {
            claimed.to_owned()
        } else {
            user_name
        }
    }
}
