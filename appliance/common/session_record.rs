//! The JSON records of the VPN session log, which the daemon writes to the journal and
//! `holdfast sessions` reads. `docs/audit.md` describes the fields.

use crate::common::journal::Timestamp;
use holdfast_cluster::{Session, SessionPosition};
use serde::{Deserialize, Serialize};

/// The syslog identifier of VPN session records in the journal.
pub(crate) const TAG: &str = "holdfast-session";

/// One journal entry of the VPN session log.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    #[serde(flatten)]
    pub(crate) event: SessionEvent,
    /// The ID of the cluster member that wrote the record to its journal.
    pub(crate) member: u64,
    /// The shard whose session log has the record.
    #[serde(default, skip_serializing_if = "crate::common::journal::is_first_shard")]
    pub(crate) shard: u8,
    /// The Raft term that, together with `number`, orders the record in the cluster's session log.
    pub(crate) epoch: u64,
    pub(crate) number: u64,
}

/// The kinds of journal entries of the VPN session log.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum SessionEvent {
    Start(SessionFields),
    /// The peer of a VPN session has other addresses, other NAT ports or another connection.
    Update(SessionFields),
    End(SessionFields),
    /// The VPN session is still open. This record outlives the start record in a rotated journal.
    Active(SessionFields),
    /// The preceding `Active` records have listed all VPN sessions that are open at `time`.
    Checkpoint {
        time: Timestamp,
        /// The number of open VPN sessions, by which a reader can tell that it has the whole list.
        open: usize,
    },
}

/// The description of a VPN session in a journal entry and in the output of `holdfast sessions`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SessionFields {
    pub(crate) session: String,
    pub(crate) identity: String,
    pub(crate) identity_proven: bool,
    #[serde(default)]
    pub(crate) authentication: Option<String>,
    pub(crate) connection: String,
    pub(crate) outer: String,
    pub(crate) inner: Vec<String>,
    /// The peer's NAT ports, each as `ADDRESS:FIRST-LAST`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) nat: Vec<String>,
    pub(crate) start: Timestamp,
    pub(crate) updated: Timestamp,
    pub(crate) end: Option<Timestamp>,
    pub(crate) reason: Option<String>,
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    pub(crate) bytes_complete: bool,
    pub(crate) truncated: bool,
}

impl SessionEvent {
    /// Returns the journal entry for a record of the replicated VPN session log.
    pub(crate) fn of_record(position: SessionPosition, session: &Session) -> Self {
        let (usage, open) = (&session.usage, SessionFields::of_open(session));
        match &usage.reason {
            Some(reason) => Self::End(SessionFields {
                end: Some(Timestamp(usage.end_s)),
                reason: Some(reason.clone()),
                bytes_complete: usage.epoch == position.epoch,
                ..open
            }),
            None if session.is_updated => Self::Update(open),
            None => Self::Start(open),
        }
    }
}

impl SessionFields {
    /// Describes a VPN session that has no end record yet.
    pub(crate) fn of_open(Session { peer, usage, .. }: &Session) -> Self {
        Self {
            session: format!("{:016x}", usage.id),
            identity: peer.identity.clone(),
            identity_proven: !peer.is_unproven && !peer.has_shared_key,
            authentication: Some(peer.authentication.clone()).filter(|it| !it.is_empty()),
            connection: peer.connection.clone(),
            outer: peer.outer.clone(),
            inner: peer.inner.clone(),
            nat: usage.nat.iter().map(ToString::to_string).collect(),
            start: Timestamp(usage.start_s),
            updated: Timestamp(usage.updated_s),
            end: None,
            reason: None,
            bytes_in: usage.bytes_in,
            bytes_out: usage.bytes_out,
            bytes_complete: false,
            truncated: peer.is_truncated,
        }
    }
}
