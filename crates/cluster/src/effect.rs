//! The effects of applying a command, and the reasons for rejecting a command.

use crate::settlement::Settlement;
use crate::{Direction, Hold, IkeSpi, MemberId, Owner, RecordName, TargetId, limits};
use holdfast_ipsec::{SequenceRange, Spi};

/// One consequence of an applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The common address has a new owner, and every Child SA has new sequence numbers. There is no
    /// separate effect for each SA; read them from [`crate::State::children`].
    OwnerChanged {
        /// The new owner.
        owner: Owner,
        /// The previous owner.
        previous: Option<Owner>,
    },
    /// The record of an IKE SA was created or replaced.
    IkeChanged(IkeSpi),
    /// An IKE SA was removed.
    IkeRemoved(IkeSpi),
    /// A Child SA was created, with its initial sequence numbers.
    ChildInstalled(Spi),
    /// A Child SA moved to another IKE SA. Its sequence numbers are unchanged.
    ChildMoved {
        /// The Child SA.
        spi: Spi,
        /// The Child SA's new IKE SA.
        ike: IkeSpi,
    },
    /// A Child SA's peer has a new address or port, which is in the SA's parameters. Its sequence
    /// numbers are unchanged.
    ChildRedirected(Spi),
    /// A Child SA was removed.
    ChildRemoved(Spi),
    /// The owner was granted more outbound sequence numbers.
    Granted {
        /// The Child SA.
        spi: Spi,
        /// The additional numbers, which directly follow those granted earlier.
        range: SequenceRange,
    },
    /// The limit for inbound sequence numbers was raised.
    HorizonMoved {
        /// The Child SA.
        spi: Spi,
        /// The highest sequence number that may be accepted.
        horizon: u64,
    },
    /// The current owner adopted records from an earlier owner.
    RecordsAdopted {
        /// The earlier owner.
        from: Owner,
        /// The number of adopted records.
        records: usize,
    },
    /// The owner marked an SA as inactive, or as active again.
    Held {
        /// The record.
        record: RecordName,
        /// The reason and the retention time, or `None` if the SA is active.
        hold: Option<Hold>,
    },
    /// A target started or stopped draining, or its drain deadline changed.
    TargetChanged {
        /// The target.
        target: TargetId,
        /// Whether the target is now draining.
        draining: bool,
    },
    /// The secret for GUE delivery was set. Read it from [`crate::State::mark_secret`].
    MarkSecretSet,
    /// The owner has stopped for a switchover. The value says whether the next owner can continue
    /// with the exact sequence numbers.
    Settled(Settlement),
    /// The members, their addresses or the voters changed. Read them from
    /// [`crate::State::membership`].
    MembersChanged,
    /// A configuration change was proposed to the members; see [`crate::Settings::proposed`].
    SettingsProposed,
    /// The proposed configuration change was withdrawn.
    SettingsWithdrawn,
    /// The active configuration changed; see [`crate::Settings::active`].
    SettingsChanged,
    /// The latest configuration was confirmed and will not be rolled back.
    SettingsConfirmed,
    /// The command, or one of its items, was rejected. Every replica rejects it in the same way.
    Refused(Refusal),
}

/// The reason why a command, or one of its items, was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The proposer is not the current owner of the common address.
    #[error("the change came from {claimed}, which is not the current owner: {}", current.map_or("there is no owner".to_owned(), |owner| format!("the owner is {owner}")))]
    NotOwner {
        /// The owner named in the command.
        claimed: Owner,
        /// The current owner.
        current: Option<Owner>,
    },
    /// The owner has stopped for a switchover, so it can no longer get grants or change SAs.
    #[error(
        "{0} is handing over to a new owner, so the cluster accepts no further changes from it"
    )]
    Settled(Owner),
    /// A takeover must have a higher epoch than every earlier owner.
    #[error("{claimed} cannot become the owner: its epoch is not newer than the current epoch {}", current.epoch)]
    EpochNotNewer {
        /// The would-be owner.
        claimed: Owner,
        /// The current owner.
        current: Owner,
    },
    /// The change refers to a record that another owner has since rewritten.
    #[error(
        "the change is out of date: it applies to {record} as written by {named}, but {stands} has rewritten that record since"
    )]
    StaleRecord {
        /// The record.
        record: RecordName,
        /// The owner that the change expected the record to have.
        named: Owner,
        /// The record's actual owner.
        stands: Owner,
    },
    /// The members of the configuration file are not in the log yet.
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
    /// The member ID was used before. A member with this ID may have lost entries that it
    /// acknowledged.
    #[error("member ID {0} was used before; give the new member an unused ID")]
    MemberRetired(MemberId),
    /// The member already exists.
    #[error("member {0} is already in the cluster")]
    MemberExists(MemberId),
    /// The member does not exist.
    #[error("there is no member {0}")]
    NoSuchMember(MemberId),
    /// The removal would leave no member that can own the common address.
    #[error("member {0} cannot be removed: it is the last member that can own the common address")]
    LastFullMember(MemberId),
    /// The change would exceed [`limits::MEMBERS_MAX`], or the number of removed IDs that can be
    /// remembered.
    #[error("the cluster already has the maximum of {} members", limits::MEMBERS_MAX)]
    TooManyMembers,
    /// The IKE SA does not exist.
    #[error("IKE SA {0} does not exist")]
    UnknownIkeSa(IkeSpi),
    /// The Child SA does not exist.
    #[error("Child SA {0} does not exist")]
    UnknownChildSa(Spi),
    /// A Child SA with this SPI exists with different parameters.
    #[error("Child SA {0} already exists with different parameters")]
    ChildSaExists(Spi),
    /// The Child SA has used up its sequence numbers and needs a rekey (RFC 4303 section 3.3.3).
    #[error("Child SA {spi} has used up its sequence numbers ({direction:?})")]
    SequenceSpaceExhausted {
        /// The Child SA.
        spi: Spi,
        /// The direction whose sequence numbers are exhausted.
        direction: Direction,
    },
    /// The limit on the number of IKE SAs is reached.
    #[error("the limit of {} IKE SAs is reached", limits::IKE_SAS_MAX)]
    TooManyIkeSas,
    /// The limit on the number of Child SAs is reached.
    #[error("the limit of {} Child SAs is reached", limits::CHILD_SAS_MAX)]
    TooManyChildSas,
    /// The limit on the number of draining targets is reached.
    #[error(
        "no more than {} targets can be draining at the same time",
        limits::DRAINING_TARGETS_MAX
    )]
    TooManyTargets,
    /// The configuration has changed since the requester read it.
    #[error(
        "the configuration changed in the meantime: this change was to become revision {meant}, but the cluster is now at revision {current}; run the command again"
    )]
    SettingsChanged {
        /// The revision that the change would have created.
        meant: u64,
        /// The active revision.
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
    /// A field or a list in the command exceeds its size limit.
    #[error("{0} is larger than allowed")]
    TooLarge(&'static str),
}
