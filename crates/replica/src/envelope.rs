//! The wire format that wraps each Raft message between members.
//!
//! ```text
//!    0        1       2          4       12     20        28       36            44
//!    version  flags   reserved   from    term   sent_ns   echo_ns  promise_ns    raft message
//! ```
//!
//! All numbers are little-endian. The Raft message has five extension fields, which raft-rs does
//! not know. `proto/replication.proto` describes them.
//!
//! The content of a snapshot comes last, so that it can be sent without being copied into the
//! message ([`MessageBytes`]). The transport is mutual TLS, so the sender is authenticated, but its
//! messages are still validated.

use crate::MessageBytes;
use crate::generated::{LeaseEnd, MemberInfo};
use crate::lease_ends::TERMS_MAX;
use crate::origin::Origin;
use crate::output::Lane;
use bytes::Bytes;
use holdfast_cluster::level::FLOOR;
use holdfast_cluster::{Incarnation, MemberId, ProcessIdentity, limits};
use holdfast_packet::Nanos;
use prost::Message as _;
use prost::encoding::encode_varint;
use protobuf::{Message as _, UnknownFields};
use raft::eraftpb::{Message, MessageType, Snapshot};
use std::fmt;
use zeroize::Zeroizing;

const VERSION: u8 = 1;
const HEADER_LEN: usize = 44;
const FLAG_ECHO: u8 = 1;
/// A flag in a Raft vote response, set if the log has recorded the voter's current run of the
/// daemon.
const FLAG_REGISTERED: u8 = 2;

/// The protobuf extension field of a Raft message for the sender's `MemberInfo`.
const MEMBER_INFO_FIELD: u32 = 1_000;
/// The protobuf extension field of a Raft message for the random number that identifies the
/// sender's process.
const PROCESS_FIELD: u32 = 1_001;

/// The protobuf extension field of a Raft pre-vote response for the last term in which the sender
/// does not vote.
const FORGOTTEN_FIELD: u32 = 1_002;

/// The protobuf extension field of a Raft message for the [`Origin`] of the sender's cluster.
const ORIGIN_FIELD: u32 = 1_003;

/// The protobuf extension field of a Raft vote response for each [`LeaseEnd`].
const LEASE_END_FIELD: u32 = 1_004;

/// The protobuf keys (field number and length-delimited wire type) of a Raft message's snapshot and
/// of that snapshot's content.
const SNAPSHOT_KEY: u8 = 9 << 3 | 2;
const SNAPSHOT_DATA_KEY: u8 = 1 << 3 | 2;

/// The maximum size of a Raft message between members in bytes, which is that of a snapshot with
/// its header.
pub const ENVELOPE_BYTES_MAX: usize = 1_008 * 1024 * 1024;

// A snapshot has the active settings, a proposal that removes them and adds as many, the rollback
// data of earlier unconfirmed revisions, the history, and the CRLs with an incomplete one. The last
// term is the room for the Child SAs, the revoked logins, the encryption and the framing.
const _: () = assert!(
    limits::IKE_STATE_BYTES_TOTAL_MAX
        + limits::IKE_PATCHES_BYTES_MAX
        + 5 * limits::SETTINGS_BYTES_MAX
        + 2 * limits::REVISIONS_BYTES_MAX
        + limits::CRLS_BYTES_MAX
        + limits::CRL_BYTES_MAX
        + limits::SESSIONS_BYTES_MAX
        + limits::BGP_BYTES_MAX
        + limits::CONNECTION_RECORDS_BYTES_MAX
        + 320 * 1024 * 1024
        <= ENVELOPE_BYTES_MAX
);

/// The size from which a Raft message is parsed without copying its content. Appends are always
/// smaller, which matters because their entries would otherwise keep one shared buffer alive.
const SHARED_BYTES_MIN: usize = 8 * 1024 * 1024;

/// The reason why a message from another member was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The message from another member is shorter than the header or longer than the limit.
    #[error("the replication message has an invalid length in bytes ({0})")]
    Length(usize),
    /// The message from another cluster member has another format version, so its sender runs an
    /// incompatible release.
    #[error(
        "the message has format {0}, and this release reads formats up to {VERSION}; \
         upgrade the member with the older release (`holdfast cluster status` shows every member's release)"
    )]
    Version(u8),
    /// The enclosed Raft message is malformed.
    #[error("the message is malformed")]
    Malformed,
    /// The sender, receiver or term stated in the Raft message is wrong.
    #[error(
        "the message names the wrong sender or receiver (from member {from} to member {to}); check the members' IDs and addresses"
    )]
    Misdirected {
        /// The member ID of the sender that the rejected Raft message states.
        from: u64,
        /// The member ID of the receiver that the rejected Raft message states.
        to: u64,
    },
    /// The ID of the Raft message's sender is invalid or is this member's own ID.
    #[error("the sender's member ID {0} is invalid or is this member's own ID")]
    InvalidSender(MemberId),
    /// The sender of the Raft message was removed from the cluster.
    #[error(
        "member {0} was removed from the cluster, or was excluded by `holdfast cluster force-quorum`; empty its \
         data directory and add it under a new ID"
    )]
    Retired(MemberId),
    /// The sender of the Raft message belongs to another cluster with the same member IDs.
    #[error(
        "member {0} has the data of another cluster, because members with empty data directories have \
         created a new one; stop the members whose data you do not want, and replace them"
    )]
    OtherCluster(MemberId),
    /// The sender's release cannot work together with this one.
    #[error(
        "member {member} supports only feature level {level}, and this release needs level {FLOOR}; \
         upgrade all members to 0.3.0 first, or stop all members and start them with the new release"
    )]
    TooOld {
        /// The sender.
        member: MemberId,
        /// The feature level that the sender advertises.
        level: u32,
    },
    /// The Raft message has a type that members do not exchange.
    #[error("the replication message is of a type that members do not exchange")]
    Kind,
    /// The Raft replica has halted after an error, and accepts no more messages.
    #[error("replication on this member has stopped after an error")]
    Halted,
}

impl MemberInfo {
    /// Returns the identity of the daemon process that sent the Raft message, unless its release
    /// does not send it.
    pub(crate) fn process_identity(&self) -> Option<ProcessIdentity> {
        let Self { incarnation, process, .. } = *self;
        (process != 0).then_some(ProcessIdentity { incarnation: Incarnation(incarnation), process })
    }

    fn put_into(&self, message: &mut Message) {
        message.unknown_fields.add_length_delimited(MEMBER_INFO_FIELD, self.encode_to_vec());
    }

    fn take_from(fields: &UnknownFields) -> Option<Self> {
        let values = fields.get(MEMBER_INFO_FIELD)?;
        Self::decode(values.length_delimited.first()?.as_slice()).ok()
    }
}

/// One Raft message between cluster members, with the header that carries the lease timestamps.
#[derive(Clone, PartialEq)]
pub(crate) struct Envelope {
    pub(crate) from: MemberId,
    pub(crate) term: u64,
    /// The time at which the Raft message was sent, on the sender's clock.
    pub(crate) sent: Nanos,
    /// In a message to the Raft leader, the send time of the newest message accepted from that
    /// leader. The leader computes its lease from this echoed time.
    pub(crate) echo: Option<Nanos>,
    /// In a vote response, whether the Raft log has recorded the sender's current run of the
    /// daemon, and the sender has discarded no entry that may matter.
    pub(crate) registered: bool,
    /// The time for which a follower promises not to vote for another leader, in nanoseconds.
    pub(crate) promise_ns: u64,
    /// The random number that identifies the sender's process.
    pub(crate) process: u64,
    /// The last Raft term in which the sender does not vote, because it may have forgotten an
    /// earlier vote. It is 0 if there is no such term.
    pub(crate) forgotten_until: u64,
    /// In a vote response, the ends of the sender's promises in recent terms.
    pub(crate) lease_ends: Vec<LeaseEnd>,
    pub(crate) origin: Origin,
    /// The information that the Raft message's sender advertises about itself.
    pub(crate) member_info: Option<MemberInfo>,
    pub(crate) message: Message,
}

impl fmt::Debug for Envelope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.message.get_msg_type();
        write!(f, "Envelope({kind:?} of {} in term {})", self.from, self.term)
    }
}

impl Envelope {
    pub(crate) fn encode(mut self) -> Result<MessageBytes, MessageError> {
        if let Some(info) = self.member_info.take() {
            info.put_into(&mut self.message);
        }
        if self.process != 0 {
            self.message.unknown_fields.add_fixed64(PROCESS_FIELD, self.process);
        }
        if self.forgotten_until != 0 {
            self.message.unknown_fields.add_varint(FORGOTTEN_FIELD, self.forgotten_until);
        }
        if let Some(origin) = self.origin.to_wire() {
            self.message.unknown_fields.add_varint(ORIGIN_FIELD, origin);
        }
        for end in &self.lease_ends {
            self.message.unknown_fields.add_length_delimited(LEASE_END_FIELD, end.encode_to_vec());
        }
        let mut snapshot = self.message.snapshot.take();
        let body_len = self.message.compute_size() as usize;
        let mut bytes = Vec::with_capacity(HEADER_LEN.saturating_add(body_len));
        let flag = |flag, set| if set { flag } else { 0 };
        let flags = flag(FLAG_ECHO, self.echo.is_some()) | flag(FLAG_REGISTERED, self.registered);
        bytes.extend_from_slice(&[VERSION, flags, 0, 0]);
        let echo = self.echo.map_or(0, |echo| echo.0);
        for number in [self.from.0, self.term, self.sent.0, echo, self.promise_ns] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        self.message.write_to_vec(&mut bytes).map_err(|_| MessageError::Malformed)?;
        let tail = match &mut snapshot {
            Some(snapshot) => put_snapshot(snapshot, &mut bytes)?,
            None => Bytes::new(),
        };
        Ok(MessageBytes::new(bytes, tail))
    }

    pub(crate) fn decode(bytes: Vec<u8>) -> Result<Self, MessageError> {
        let length = MessageError::Length(bytes.len());
        if bytes.len() > ENVELOPE_BYTES_MAX {
            return Err(length);
        }
        let head = *bytes.first_chunk::<HEADER_LEN>().ok_or(length)?;
        let (&[version, flags, ..], numbers) =
            head.split_first_chunk::<4>().ok_or(MessageError::Malformed)?;
        if version != VERSION {
            return Err(MessageError::Version(version));
        }
        let (numbers, _) = numbers.as_chunks::<8>();
        let &[from, term, sent, echo, promise_ns] = numbers else {
            return Err(MessageError::Malformed);
        };
        let mut message = parse(bytes).map_err(|_| MessageError::Malformed)?;
        let fields = std::mem::take(&mut message.unknown_fields);
        let process = fields.get(PROCESS_FIELD).and_then(|values| values.fixed64.first());
        let forgotten = fields.get(FORGOTTEN_FIELD).and_then(|values| values.varint.first());
        let origin = fields.get(ORIGIN_FIELD).and_then(|values| values.varint.first());
        let ends = fields.get(LEASE_END_FIELD).into_iter().flat_map(|it| &it.length_delimited);
        let ends = ends.take(TERMS_MAX).filter_map(|end| LeaseEnd::decode(end.as_slice()).ok());
        Ok(Self {
            lease_ends: ends.collect(),
            origin: Origin::from_wire(origin.copied()),
            process: process.copied().unwrap_or(0),
            forgotten_until: forgotten.copied().unwrap_or(0),
            member_info: MemberInfo::take_from(&fields),
            from: MemberId(u64::from_le_bytes(from)),
            term: u64::from_le_bytes(term),
            sent: Nanos(u64::from_le_bytes(sent)),
            echo: (flags & FLAG_ECHO != 0).then_some(Nanos(u64::from_le_bytes(echo))),
            registered: flags & FLAG_REGISTERED != 0,
            promise_ns: u64::from_le_bytes(promise_ns),
            message,
        })
    }
}

/// Parses the Raft message after the header. The content of a large snapshot stays in the receive
/// buffer and is zeroized there, because copying it takes longer than a tick.
fn parse(bytes: Vec<u8>) -> protobuf::ProtobufResult<Message> {
    if bytes.len() < SHARED_BYTES_MIN {
        return Message::parse_from_bytes(bytes.get(HEADER_LEN..).unwrap_or_default());
    }
    let bytes = Bytes::from_owner(Zeroizing::new(bytes));
    Message::parse_from_carllerche_bytes(&bytes.slice(HEADER_LEN..))
}

/// Appends a Raft snapshot to an encoded Raft message, except for the snapshot's content. Returns
/// the content, which must be sent directly after `bytes`.
fn put_snapshot(snapshot: &mut Snapshot, bytes: &mut Vec<u8>) -> Result<Bytes, MessageError> {
    let data = std::mem::take(&mut snapshot.data);
    // Protobuf omits empty fields, so this encodes everything except the content.
    let rest = snapshot.write_to_bytes().map_err(|_| MessageError::Malformed)?;
    let mut data_head = vec![SNAPSHOT_DATA_KEY];
    encode_varint(data.len() as u64, &mut data_head);
    let length = rest.len().saturating_add(data_head.len()).saturating_add(data.len());
    bytes.push(SNAPSHOT_KEY);
    encode_varint(length as u64, bytes);
    bytes.extend(rest);
    bytes.extend(data_head);
    Ok(data)
}

/// Returns the connection to use for a message type, so that a large append does not delay a
/// heartbeat. Returns `None` for types that members do not exchange (forwarded proposals, reads and
/// local messages).
pub(crate) fn lane_of(kind: MessageType) -> Option<Lane> {
    match kind {
        MessageType::MsgHeartbeat
        | MessageType::MsgHeartbeatResponse
        | MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse
        | MessageType::MsgTimeoutNow => Some(Lane::Heartbeat),
        MessageType::MsgAppend | MessageType::MsgAppendResponse => Some(Lane::Append),
        MessageType::MsgSnapshot => Some(Lane::Snapshot),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generated::Death;

    fn sample() -> Envelope {
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgHeartbeatResponse);
        message.from = 2;
        message.to = 1;
        message.term = 9;
        Envelope {
            from: MemberId(2),
            term: 9,
            sent: Nanos(123),
            echo: Some(Nanos(0)),
            registered: true,
            promise_ns: 25_000_000,
            member_info: Some(MemberInfo {
                moved: Vec::new(),
                public_key: vec![5],
                release: "1.2".to_owned(),
                level: 7,
                manual_level_raise: true,
                is_on_trial: true,
                address: "a:1".to_owned(),
                incarnation: 3,
                process: 77,
                deaths: vec![Death { member: 3, process: 78 }],
                supports_crash_reports: true,
                skips_terms: true,
                reconfigurations: 4,
                second_address: "10.98.0.1:7000".to_owned(),
                agent_address: "10.99.0.1:7001".to_owned(),
                preference: 9,
            }),
            process: 77,
            forgotten_until: 5,
            lease_ends: vec![LeaseEnd { term: 2, end_ns: 40 }, LeaseEnd { term: 3, end_ns: 9 }],
            origin: Origin::Term(0),
            message,
        }
    }

    #[test]
    fn raft_message_envelope_round_trips_through_encoding() {
        let envelope = sample();
        let bytes = envelope.clone().encode().unwrap().into_vec();
        assert_eq!(Envelope::decode(bytes).unwrap(), envelope);
    }

    #[test]
    fn raft_message_encodes_snapshot_content_last_and_round_trips() {
        for length in [0, 1, 127, 128, 100_000, SHARED_BYTES_MIN] {
            let mut envelope = sample();
            (envelope.member_info, envelope.process, envelope.forgotten_until) = (None, 0, 0);
            envelope.origin = Origin::Unknown;
            envelope.lease_ends.clear();
            envelope.message.set_msg_type(MessageType::MsgSnapshot);
            let content = Bytes::from(vec![7; length]);
            let snapshot = envelope.message.mut_snapshot();
            snapshot.data = content.clone();
            snapshot.mut_metadata().index = 300;
            snapshot.mut_metadata().mut_conf_state().voters = vec![1, 2];
            let bytes = envelope.clone().encode().unwrap();
            let mut tail = Vec::new();
            bytes.copy_piece(bytes.len() - length, length, &mut tail);
            assert_eq!(tail, content);
            let bytes = bytes.into_vec();
            assert!(Envelope::decode(bytes.clone()).unwrap() == envelope, "{length} bytes");
            // Compare with the plain encoding of raft-rs.
            let plain = envelope.message.write_to_bytes().unwrap();
            assert_eq!(Message::parse_from_bytes(&plain).unwrap(), envelope.message);
            assert_eq!(bytes.len() - HEADER_LEN, plain.len() + usize::from(length == 0) * 2);
        }
    }

    #[test]
    fn member_info_is_an_optional_protobuf_field_beside_the_raft_message() {
        let bytes = sample().encode().unwrap().into_vec();
        let (_, body) = bytes.split_first_chunk::<HEADER_LEN>().unwrap();
        let mut message = Message::parse_from_bytes(body).unwrap();
        assert!(message.unknown_fields.get(MEMBER_INFO_FIELD).is_some());
        message.unknown_fields = UnknownFields::new();
        assert_eq!(message, sample().message);
        // A message without these fields is accepted.
        let bytes = Envelope { member_info: None, process: 0, forgotten_until: 0, ..sample() }
            .encode()
            .unwrap()
            .into_vec();
        let plain = Envelope::decode(bytes).unwrap();
        assert_eq!((plain.member_info, plain.process, plain.forgotten_until), (None, 0, 0));
    }

    #[test]
    fn raft_message_with_a_truncated_header_or_unknown_version_is_rejected() {
        let bytes = sample().encode().unwrap().into_vec();
        for length in 0..HEADER_LEN {
            assert!(Envelope::decode(bytes[..length].to_vec()).is_err(), "{length} bytes");
        }
        let mut other = bytes;
        other[0] = 2;
        assert_eq!(Envelope::decode(other), Err(MessageError::Version(2)));
    }
}
