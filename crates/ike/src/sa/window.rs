//! The Message IDs of an IKE SA in both directions, with a window size of 1 (RFC 7296 sections 2.2
//! and 2.3).

use crate::codec::{ExchangeType, Header};

/// The Message ID at which an IKE SA is closed. Higher IDs are reserved for closing it.
const LAST_MESSAGE_ID: u32 = u32::MAX - 1_000;
/// The size, in bytes, up to which an IKE_AUTH response is kept until the peer's next request. A
/// longer response contains certificates and is dropped as soon as ESP arrives.
const AUTH_RESPONSE_KEPT_BYTES: usize = 512;

/// The Message ID window of an IKE SA. A stored response always answers the request before the
/// expected one.
#[derive(Debug, Default)]
pub(crate) struct Window {
    /// The Message ID of the next request from the peer.
    expected_request: u32,
    /// The exact response to the peer's previous IKE request, for retransmission.
    last_response: Vec<Vec<u8>>,
    /// Whether the peer has been notified that the Child SA in `last_response` no longer exists.
    /// Not replicated.
    is_stale_child_reported: bool,
    /// The Message ID of our next request.
    next_request: u32,
}

impl Window {
    pub(crate) const fn new(
        expected_request: u32,
        next_request: u32,
        last_response: Vec<Vec<u8>>,
    ) -> Self {
        Self { expected_request, last_response, is_stale_child_reported: false, next_request }
    }

    pub(crate) const fn expected_request(&self) -> u32 {
        self.expected_request
    }

    pub(crate) const fn next_request(&self) -> u32 {
        self.next_request
    }

    pub(crate) fn last_response(&self) -> &[Vec<u8>] {
        &self.last_response
    }

    /// Returns whether the stored IKE response answers the request with this Message ID.
    pub(crate) fn is_retransmission(&self, message_id: u32) -> bool {
        message_id.checked_add(1) == Some(self.expected_request) && !self.last_response.is_empty()
    }

    /// Moves the IKE Message ID window past a request of the peer, and keeps the response for
    /// retransmission.
    pub(crate) fn store_response(&mut self, message_id: u32, response: Vec<Vec<u8>>) {
        *self = Self::new(message_id.saturating_add(1), self.next_request, response);
    }

    /// Sets the Message ID expected in the peer's next IKE request, after the peer has abandoned
    /// its earlier requests. Drops the stored response.
    pub(crate) fn expect_from(&mut self, message_id: u32) {
        self.expected_request = message_id;
        self.last_response.clear();
    }

    /// Sets the Message ID of our next IKE request.
    pub(crate) const fn send_from(&mut self, message_id: u32) {
        self.next_request = message_id;
    }

    /// Returns whether the Message IDs are nearly exhausted in either direction.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.next_request.max(self.expected_request) >= LAST_MESSAGE_ID
    }

    /// Drops a long IKE_AUTH response that the peer is known to have received. Returns whether
    /// there was one.
    pub(crate) fn drop_long_auth_response(&mut self) -> bool {
        let is_long = self.answered_last(ExchangeType::IkeAuth)
            && self.last_response.iter().any(|message| message.len() > AUTH_RESPONSE_KEPT_BYTES);
        if is_long {
            self.last_response.clear();
        }
        is_long
    }

    /// Returns whether our last IKE response may have created a Child SA whose removal the peer has
    /// not been notified of.
    pub(crate) fn may_report_stale_child(&self) -> bool {
        !self.is_stale_child_reported && self.made_sa_last()
    }

    pub(crate) const fn note_stale_child_reported(&mut self) {
        self.is_stale_child_reported = true;
    }

    /// Returns whether the peer's last request was a CREATE_CHILD_SA. The peer may not have the
    /// response yet, and then retransmits the request.
    pub(crate) fn made_sa_last(&self) -> bool {
        self.answered_last(ExchangeType::CreateChildSa)
    }

    /// Returns whether our last IKE response belongs to this exchange type.
    fn answered_last(&self, exchange: ExchangeType) -> bool {
        let header = self.last_response.first().and_then(|message| Header::parse(message).ok());
        header.is_some_and(|(header, _)| header.exchange == exchange)
    }
}
