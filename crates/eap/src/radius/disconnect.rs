//! The receiver of Disconnect-Requests (RFC 5176). It authenticates requests, recognizes
//! retransmissions and builds the responses. The caller closes the sessions.
//!
//! ```text
//!   datagram --handle_datagram--> Disposition::Disconnect --(the caller)--> conclude --> ACK or NAK
//!                             '-> Disposition::Refuse, Repeat or Drop
//! ```

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use holdfast_crypto::SecretBytes;
use holdfast_packet::Nanos;

use super::Server;
use super::packet::{
    Builder, CLASS, MESSAGE_AUTHENTICATOR, NAS_IDENTIFIER, NAS_IP_ADDRESS, NAS_IPV6_ADDRESS,
    NAS_PORT_TYPE, Packet,
};
use super::session_filter::{SESSION_ATTRIBUTES, SessionFilter};

const DISCONNECT_REQUEST: u8 = 40;
const DISCONNECT_ACK: u8 = 41;
const DISCONNECT_NAK: u8 = 42;
const COA_REQUEST: u8 = 43;
const COA_NAK: u8 = 45;

const REPLY_MESSAGE: u8 = 18;
const PROXY_STATE: u8 = 33;
const ACCT_TERMINATE_CAUSE: u8 = 49;
const EVENT_TIMESTAMP: u8 = 55;
const ERROR_CAUSE: u8 = 101;

/// The attributes of a RADIUS Disconnect-Request that are ignored when sessions are matched. They
/// include the NAS address. A server may have recorded the one that we send, or the source of our
/// requests, or may name the member to which it sends the request.
const NOT_SELECTING: [u8; 8] = [
    NAS_IP_ADDRESS,
    NAS_IPV6_ADDRESS,
    REPLY_MESSAGE,
    CLASS,
    PROXY_STATE,
    ACCT_TERMINATE_CAUSE,
    EVENT_TIMESTAMP,
    MESSAGE_AUTHENTICATOR,
];

/// The largest accepted difference between an Event-Timestamp and our clock, in seconds, as RFC
/// 5176 section 6.3 recommends.
const TIMESTAMP_WINDOW_S: u64 = 300;
/// The time in milliseconds for which a retransmitted Disconnect-Request gets the original response
/// again. RFC 5080 section 2.2.1 lets a client retransmit for 30 s.
const REMEMBERED_MS: u64 = 30_000;
/// The maximum number of Disconnect-Requests from one RADIUS server within [`REMEMBERED_MS`], which
/// limits how often a server can make the gateway search its sessions.
const REMEMBERED_MAX: usize = 4_096;
/// The maximum number of unanswered Disconnect-Requests from one RADIUS server. Further requests
/// are dropped, and the server retransmits them.
const PENDING_MAX: usize = 128;

/// The reason for a NAK (RFC 5176 section 3.5). The discriminant is the value of Error-Cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCause {
    /// The Disconnect-Request has an attribute that the gateway cannot compare with its sessions.
    UnsupportedAttribute = 401,
    /// The Disconnect-Request has no attribute that identifies a session.
    MissingAttribute = 402,
    /// The NAS-Identifier of the Disconnect-Request names another gateway.
    NasMismatch = 403,
    /// The Disconnect-Request has too many attributes that identify a session.
    InvalidRequest = 404,
    /// The RADIUS request is a Change-of-Authorization (CoA) request, which is not supported.
    UnsupportedExtension = 406,
    /// An attribute of the Disconnect-Request has a malformed value.
    InvalidAttributeValue = 407,
    /// No session matches the Disconnect-Request.
    SessionNotFound = 503,
    /// The cluster's owner did not confirm in time that it closed the sessions that the
    /// Disconnect-Request selects.
    ResourcesUnavailable = 506,
}

impl fmt::Display for ErrorCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnsupportedAttribute => "it has an attribute that Holdfast does not support",
            Self::MissingAttribute => "it has no attribute that identifies a session",
            Self::NasMismatch => "its NAS-Identifier is not the gateway's first local_id",
            Self::InvalidRequest => "it has too many attributes that identify a session",
            Self::UnsupportedExtension => "Holdfast does not support CoA-Requests",
            Self::InvalidAttributeValue => "one of its attributes has an invalid value",
            Self::SessionNotFound => "no session matches it",
            Self::ResourcesUnavailable => "no owner confirmed in time that the session is closed",
        })
    }
}

/// The reason why a datagram on the port for RADIUS Disconnect-Requests gets no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dropped {
    /// The sender is not a RADIUS server that may send Disconnect-Requests to this port.
    UnknownSource,
    /// The datagram is not a well-formed Disconnect-Request or CoA-Request.
    Malformed,
    /// The Request Authenticator or the Message-Authenticator is wrong.
    WrongSecret,
    /// The Event-Timestamp of the RADIUS Disconnect-Request is too far from our clock.
    Stale,
    /// The RADIUS server has exceeded the limit on its recent or unanswered Disconnect-Requests.
    TooMany,
}

impl fmt::Display for Dropped {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownSource => {
                "the sender is not a [[radius]] server with this disconnect_port"
            }
            Self::Malformed => "it is not a valid Disconnect-Request",
            Self::WrongSecret => "it was not made with the server's shared secret",
            Self::Stale => "its Event-Timestamp is more than 300 s off; check both clocks",
            Self::TooMany => "the server sends too many requests",
        })
    }
}

/// A response to a Disconnect-Request or a CoA-Request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The local address at which the RADIUS Disconnect-Request or CoA-Request arrived, and from
    /// which the response must be sent.
    pub local: SocketAddr,
    /// The address and port from which the RADIUS server sent the request.
    pub to: SocketAddr,
    /// The encoded RADIUS response to a Disconnect-Request or CoA-Request.
    pub payload: Vec<u8>,
}

/// The action that the caller must take for a datagram on the port for RADIUS Disconnect-Requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Disposition {
    /// Close the VPN sessions that the RADIUS Disconnect-Request matches, and pass the ticket to
    /// [`DisconnectServer::conclude`].
    Disconnect(u64, SessionFilter),
    /// Refuse the RADIUS request by sending this NAK.
    Refuse(Response, ErrorCause),
    /// The RADIUS request is a retransmission. Send the response again, if there is one yet.
    Repeat(Option<Response>),
    /// Drop the RADIUS datagram without a response.
    Drop(Dropped),
}

/// The source port, the identifier and the authenticator of a RADIUS Disconnect-Request, by which
/// its retransmission is recognized (RFC 5080 section 2.2.2).
type RequestKey = (u16, u8, [u8; 16]);

/// The recent Disconnect-Requests of one RADIUS server, kept to recognize retransmissions.
#[derive(Debug, Default)]
struct History {
    /// The outcome of each recent Disconnect-Request, or `None` while it is pending.
    outcomes: BTreeMap<RequestKey, Option<Result<(), ErrorCause>>>,
    /// The recent Disconnect-Requests in the order in which they expire from the retransmission
    /// cache.
    expiry: VecDeque<(Nanos, RequestKey)>,
}

/// An authenticated RADIUS Disconnect-Request or CoA-Request, with the data needed to build its
/// response.
#[derive(Debug)]
struct Request {
    local: SocketAddr,
    from: SocketAddr,
    code: u8,
    key: RequestKey,
    secret: SecretBytes,
    proxy_states: Vec<Vec<u8>>,
}

/// The Dynamic Authorization Server of RFC 5176. It does no I/O itself.
#[derive(Debug)]
pub struct DisconnectServer {
    name: String,
    servers: Vec<Server>,
    histories: BTreeMap<IpAddr, History>,
    pending: BTreeMap<u64, Request>,
    last_ticket: u64,
}

impl DisconnectServer {
    /// Creates a receiver of RADIUS Disconnect-Requests for the gateway with the NAS-Identifier
    /// `name`. It accepts no requests until it is given servers.
    #[must_use]
    pub fn new(name: &str) -> Self {
        let (histories, pending) = (BTreeMap::new(), BTreeMap::new());
        Self { name: name.to_owned(), servers: Vec::new(), histories, pending, last_ticket: 0 }
    }

    /// Replaces the RADIUS servers. Only those with a `disconnect_port` may send
    /// Disconnect-Requests.
    pub fn set_servers(&mut self, servers: Vec<Server>) {
        self.histories.retain(|address, _| servers.iter().any(|it| it.access.ip() == *address));
        self.servers = servers;
    }

    /// Handles a datagram that arrived at `local`, an address for RADIUS Disconnect-Requests.
    /// `unix_s` is the current Unix time.
    pub fn handle_datagram(
        &mut self,
        now: Nanos,
        unix_s: u64,
        local: SocketAddr,
        from: SocketAddr,
        payload: &[u8],
    ) -> Disposition {
        let (packet, request) = match self.authenticate(unix_s, local, from, payload) {
            Ok(authentic) => authentic,
            Err(reason) => return Disposition::Drop(reason),
        };
        let history = self.histories.entry(from.ip()).or_default();
        while let Some((_, key)) = history.expiry.front().filter(|(until, _)| *until <= now) {
            history.outcomes.remove(key);
            history.expiry.pop_front();
        }
        if let Some(outcome) = history.outcomes.get(&request.key) {
            return Disposition::Repeat(outcome.and_then(|outcome| request.respond(outcome)));
        }
        let pending = self.pending.values().filter(|it| it.from.ip() == from.ip()).count();
        if history.expiry.len() >= REMEMBERED_MAX || pending >= PENDING_MAX {
            return Disposition::Drop(Dropped::TooMany);
        }
        let filter = read_filter(&packet, &self.name);
        history.expiry.push_back((now.plus_ms(REMEMBERED_MS), request.key));
        history.outcomes.insert(request.key, filter.as_ref().err().map(|cause| Err(*cause)));
        match filter {
            Ok(filter) => {
                // A ticket that follows the clock does not repeat when the process restarts.
                self.last_ticket = now.0.max(self.last_ticket.saturating_add(1));
                self.pending.insert(self.last_ticket, request);
                Disposition::Disconnect(self.last_ticket, filter)
            }
            Err(cause) => match request.respond(Err(cause)) {
                Some(response) => Disposition::Refuse(response, cause),
                None => Disposition::Drop(Dropped::Malformed),
            },
        }
    }

    /// Returns the ACK or NAK for a pending RADIUS Disconnect-Request. Returns `None` if the ticket
    /// is unknown, or if the request's Proxy-State attributes leave no room in the response.
    pub fn conclude(&mut self, ticket: u64, outcome: Result<(), ErrorCause>) -> Option<Response> {
        let request = self.pending.remove(&ticket)?;
        let history = self.histories.get_mut(&request.from.ip());
        if let Some(remembered) = history.and_then(|it| it.outcomes.get_mut(&request.key)) {
            *remembered = Some(outcome);
        }
        request.respond(outcome)
    }

    fn authenticate<'a>(
        &self,
        unix_s: u64,
        local: SocketAddr,
        from: SocketAddr,
        payload: &'a [u8],
    ) -> Result<(Packet<'a>, Request), Dropped> {
        let is_sender =
            |it: &&Server| it.access.ip() == from.ip() && it.disconnect_port == Some(local.port());
        let mut senders = self.servers.iter().filter(is_sender).peekable();
        senders.peek().ok_or(Dropped::UnknownSource)?;
        let packet = Packet::parse(payload).map_err(|_| Dropped::Malformed)?;
        let authenticator = payload.get(4..).and_then(|rest| rest.first_chunk::<16>());
        let (DISCONNECT_REQUEST | COA_REQUEST, Some(authenticator)) = (packet.code, authenticator)
        else {
            return Err(Dropped::Malformed);
        };
        // Both digests are computed with zeros in place of the authenticator (RFC 5176 sections 2.3
        // and 3.4).
        let is_authentic = |server: &&Server| {
            packet.has_valid_response_authenticator(&[0; 16], &server.secret)
                && (packet.first(MESSAGE_AUTHENTICATOR).is_none()
                    || packet.has_valid_message_authenticator(&[0; 16], &server.secret))
        };
        let server = senders.find(is_authentic).ok_or(Dropped::WrongSecret)?;
        if let Some(value) = packet.first(EVENT_TIMESTAMP) {
            let sent_s = u32::from_be_bytes(value.try_into().map_err(|_| Dropped::Malformed)?);
            if unix_s.abs_diff(sent_s.into()) > TIMESTAMP_WINDOW_S {
                return Err(Dropped::Stale);
            }
        }
        let proxy_states = packet.attributes().filter(|(kind, _)| *kind == PROXY_STATE);
        let request = Request {
            local,
            from,
            code: packet.code,
            key: (from.port(), packet.identifier, *authenticator),
            secret: server.secret.clone(),
            proxy_states: proxy_states.map(|(_, value)| value.to_vec()).collect(),
        };
        Ok((packet, request))
    }
}

/// Returns the filter for the sessions that a Disconnect-Request to the gateway `name` selects. An
/// unknown attribute is an error, because ignoring it could close more sessions than the RADIUS
/// server meant.
fn read_filter(packet: &Packet<'_>, name: &str) -> Result<SessionFilter, ErrorCause> {
    if packet.code == COA_REQUEST {
        return Err(ErrorCause::UnsupportedExtension);
    }
    let mut selecting = Vec::new();
    for (kind, value) in packet.attributes() {
        match kind {
            NAS_IDENTIFIER if value == name.as_bytes() => {}
            NAS_IDENTIFIER => return Err(ErrorCause::NasMismatch),
            // Every Access-Request has the port type Virtual.
            NAS_PORT_TYPE if value == 5_u32.to_be_bytes() => {}
            NAS_PORT_TYPE => return Err(ErrorCause::SessionNotFound),
            _ if SESSION_ATTRIBUTES.contains(&kind) => {
                selecting.extend([kind, u8::try_from(value.len() + 2).unwrap_or(u8::MAX)]);
                selecting.extend_from_slice(value);
            }
            _ if NOT_SELECTING.contains(&kind) => {}
            _ => return Err(ErrorCause::UnsupportedAttribute),
        }
    }
    SessionFilter::parse(&selecting)
}

impl Request {
    fn respond(&self, outcome: Result<(), ErrorCause>) -> Option<Response> {
        let code = match (self.code, outcome) {
            (COA_REQUEST, _) => COA_NAK,
            (_, Ok(())) => DISCONNECT_ACK,
            (_, Err(_)) => DISCONNECT_NAK,
        };
        let (_, identifier, authenticator) = self.key;
        let mut builder = Builder::new(code, identifier, authenticator);
        builder.put(MESSAGE_AUTHENTICATOR, &[0; 16]);
        if let Err(cause) = outcome {
            builder.number(ERROR_CAUSE, cause as u32);
        }
        for state in &self.proxy_states {
            builder.put(PROXY_STATE, state);
        }
        let payload = builder.finish_response(&self.secret).ok()?;
        Some(Response { local: self.local, to: self.from, payload })
    }
}
