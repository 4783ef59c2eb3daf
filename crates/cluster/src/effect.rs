//! The effects of applying a command, and the reasons for rejecting a command.

use crate::{Direction, Hold, IkeSpi, MemberId, Owner, RecordName, TargetId, limits};
use holdfast_ipsec::{SequenceRange, Spi};

/// One consequence of applying a command from the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The cluster's virtual IP address has a new owner (active node), and every Child SA has new
    /// sequence numbers. There is no separate effect for each SA; read them from
    /// [`crate::State::children`].
    OwnerChanged {
        /// The cluster member that became the active node.
        owner: Owner,
        /// The previously active node, if there was one.
        previous: Option<Owner>,
    },
    /// The replicated record of an IKE SA was created or replaced.
    IkeChanged(IkeSpi),
    /// An IKE SA was removed.
    IkeRemoved(IkeSpi),
    /// A Child SA was created, with its initial sequence numbers.
    ChildInstalled(Spi),
    /// A Child SA moved to another IKE SA. Its sequence numbers are unchanged.
    ChildMoved {
        /// The inbound SPI of the affected Child SA.
        spi: Spi,
        /// The IKE SA to which the Child SA has moved.
        ike: IkeSpi,
    },
    /// A Child SA's peer has a new address or port, which is in the SA's parameters. Its sequence
    /// numbers are unchanged.
    ChildRedirected(Spi),
    /// A Child SA was removed.
    ChildRemoved(Spi),
    /// More outbound ESP sequence numbers were allocated to the active node for a Child SA.
    Granted {
        /// The inbound SPI of the affected Child SA.
        spi: Spi,
        /// The additional outbound ESP sequence numbers, which directly follow those granted
        /// earlier.
        range: SequenceRange,
    },
    /// The bytes that this Child SA has received were recorded.
    ReceivedBytesRecorded(Spi),
    /// SA records were reassigned from a previously active node to the current one.
    RecordsAdopted {
        /// The previously active node to which the SA records belonged.
        from: Owner,
        /// The number of SA records that were reassigned to the new active node after a failover.
        records: usize,
    },
    /// The active node marked an SA as inactive, or as active again.
    Held {
        /// The identifier of the replicated IKE SA or Child SA record that was marked as inactive
        /// or as active again.
        record: RecordName,
        /// The reason why the SA is inactive and the time for which its record is kept, or `None`
        /// if the SA is active.
        hold: Option<Hold>,
    },
    /// A backend server started or stopped draining, or its drain deadline changed.
    TargetChanged {
        /// The backend server whose draining state changed.
        target: TargetId,
        /// Whether the backend server is now draining.
        draining: bool,
    },
    /// Received routes were added, replaced or removed. Read them from [`crate::State::bgp`].
    BgpRoutesChanged {
        /// The ID of the BGP session.
        session: u64,
        /// The prefixes of the routes.
        prefixes: Vec<ipnet::IpNet>,
    },
    /// All received routes of a BGP session, or its stale routes, were removed.
    BgpRoutesDropped {
        /// The ID of the BGP session.
        session: u64,
        /// The removed routes. Freeing a full table takes milliseconds, so the caller chooses the
        /// thread.
        routes: std::sync::Arc<crate::BgpSession>,
    },
    /// An established BGP session was removed without its neighbour's knowledge.
    BgpConnectionLost {
        /// The ID of the BGP session.
        session: u64,
        /// The last [`crate::BgpRecord::state`] in this log, which may be out of date.
        state: Vec<u8>,
    },
    /// A holder's NAT ports changed, or sessions left the holder. Read the ports from [`crate::State::nat`].
    NatPortsChanged {
        /// The peer that has or had the ports.
        holder: u64,
    },
    /// The secret for GUE delivery was set. Read it from [`crate::State::mark_secret`].
    MarkSecretSet,
    /// A target's certificates were revoked, which changes its GUE key.
    TargetRevoked(TargetId),
    /// The members, their addresses or the voters changed. Read them from
    /// [`crate::State::membership`].
    MembersChanged,
    /// A configuration change was proposed to the members; see [`crate::Settings::proposed`].
    SettingsProposed,
    /// The proposed configuration change was withdrawn.
    SettingsWithdrawn,
    /// The active configuration changed; see [`crate::Settings::active`].
    SettingsChanged,
    /// The operator confirmed the latest revision of the cluster-wide configuration, so it will not
    /// be rolled back automatically.
    SettingsConfirmed,
    /// A command in the Raft log, or one of the changes in it, was rejected. Every replica rejects
    /// it in the same way.
    Refused(Refusal),
}

/// The reason why the replicated state machine rejected a log command or one of its items.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The command was rejected because its proposer is not the cluster's active node.
    #[error("the change came from {claimed}, which is not the current owner: {}", current.map_or("there is no owner".to_owned(), |owner| format!("the owner is {owner}")))]
    NotOwner {
        /// The node that the rejected Raft log command names as the active node.
        claimed: Owner,
        /// The node that is currently active in the cluster.
        current: Option<Owner>,
    },
    /// The owner (the active node) has stopped for a switchover, so it can no longer allocate ESP
    /// sequence numbers or change SAs.
    #[error(
        "{0} is handing over to a new owner, so the cluster accepts no further changes from it"
    )]
    Settled(Owner),
    /// A takeover was rejected because its epoch (Raft term) is not higher than that of every
    /// previously active node.
    #[error("{claimed} cannot become the owner: its epoch is not newer than the current epoch {}", current.epoch)]
    EpochNotNewer {
        /// The node that tried to become the active node.
        claimed: Owner,
        /// The node that is currently active in the cluster.
        current: Owner,
    },
    /// A change in the Raft log was rejected, because it refers to an SA record that another active
    /// node has since rewritten.
    #[error(
        "the change is out of date: it applies to {record} as written by {named}, but {stands} has rewritten that record since"
    )]
    StaleRecord {
        /// The identifier of the affected IKE SA or Child SA record.
        record: RecordName,
        /// The node that a rejected change in the Raft log names as the last writer of the SA
        /// record that it changes.
        named: Owner,
        /// The node that actually last wrote the SA record that a rejected change in the Raft log
        /// refers to.
        stands: Owner,
    },
    /// The membership cannot change yet, because the initial members from the configuration file
    /// are not recorded in the Raft log.
    #[error(
        "members cannot be added or removed yet: every member must first run a release that supports membership changes"
    )]
    MembersNotRecorded,
    /// Another membership change is in progress.
    #[error("another membership change is in progress")]
    MemberChangeUnderWay,
    /// There is no membership change to cancel.
    #[error("no membership change is in progress")]
    NoMemberChange,
    /// The membership change has reached joint consensus and can no longer be cancelled.
    #[error(
        "the membership change can no longer be cancelled, because the cluster is already switching to the new set of voting members; wait for it to finish"
    )]
    TooLateToCancel,
    /// A cluster member cannot be added, because its ID was used before. A member with this ID may
    /// have lost Raft log entries that it acknowledged.
    #[error("member ID {0} was used before; give the new member an unused ID")]
    MemberRetired(MemberId),
    /// The member to add is already in the cluster.
    #[error("member {0} is already in the cluster")]
    MemberExists(MemberId),
    /// The member to remove is not in the cluster.
    #[error("there is no member {0}")]
    NoSuchMember(MemberId),
    /// A cluster member cannot be removed, because it is the last one that can own the common
    /// address (cluster VIP).
    #[error("member {0} cannot be removed: it is the last member that can own the common address")]
    LastFullMember(MemberId),
    /// The membership change would exceed [`limits::MEMBERS_MAX`], or the number of removed member
    /// IDs that can be remembered.
    #[error("the cluster already has the maximum of {} members", limits::MEMBERS_MAX)]
    TooManyMembers,
    /// A Raft log command was rejected, because it names an IKE SA that is not in the replicated
    /// state.
    #[error("IKE SA {0} does not exist")]
    UnknownIkeSa(IkeSpi),
    /// The command names a Child SA that is not in the replicated state.
    #[error("Child SA {0} does not exist")]
    UnknownChildSa(Spi),
    /// A Child SA with this SPI exists with different parameters.
    #[error("Child SA {0} already exists with different parameters")]
    ChildSaExists(Spi),
    /// The Child SA has used up its sequence numbers and needs a rekey (RFC 4303 section 3.3.3).
    #[error("Child SA {spi} has used up its sequence numbers ({direction:?})")]
    SequenceSpaceExhausted {
        /// The inbound SPI of the affected Child SA.
        spi: Spi,
        /// The direction (inbound or outbound) in which the Child SA's ESP sequence numbers are
        /// exhausted.
        direction: Direction,
    },
    /// The limit on the number of IKE SAs is reached.
    #[error("the limit of {} IKE SAs is reached", limits::IKE_SAS_MAX)]
    TooManyIkeSas,
    /// The limit on the number of Child SAs is reached.
    #[error("the limit of {} Child SAs is reached", limits::CHILD_SAS_MAX)]
    TooManyChildSas,
    /// The limit on the number of targets (backend servers) that are draining at the same time is
    /// reached.
    #[error(
        "no more than {} targets can be draining at the same time",
        limits::DRAINING_TARGETS_MAX
    )]
    TooManyTargets,
    /// An API token that has not expired has the same name.
    #[error("a token with this name exists")]
    TokenExists,
    /// A configuration change was rejected, because the cluster-wide configuration has changed
    /// since the requester read it.
    #[error(
        "the configuration changed in the meantime: this change was to become revision {meant}, but the cluster is now at revision {current}; run the command again"
    )]
    SettingsChanged {
        /// The configuration revision that the rejected change would have created.
        meant: u64,
        /// The number of the configuration revision that is in effect.
        current: u64,
    },
    /// Another configuration change is in progress.
    #[error("another configuration change is in progress")]
    SettingsChangeUnderWay,
    /// There is no configuration change to activate, withdraw, confirm or revert.
    #[error(
        "the configuration change was already completed or cancelled; see `holdfast config log`"
    )]
    NoSettingsChange,
    /// A chunk of a downloaded CRL was rejected because it is not the next chunk of the CRL that is
    /// being replicated, or has the wrong size.
    #[error("a part of a downloaded CRL does not continue the parts before it")]
    CrlPartUnexpected,
    /// NAT ports were not granted, because they are taken or do not exist.
    #[error("the NAT ports {0} are not available")]
    NatPortsUnavailable(crate::PortRange),
    /// An invitation cannot be created or used.
    #[error(transparent)]
    Invitation(#[from] crate::InvitationError),
    /// A field or a list in the log command exceeds its size limit.
    #[error("{0} is larger than allowed")]
    TooLarge(&'static str),
}
