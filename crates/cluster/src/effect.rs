//! What applying a command changed, for those who carry it out; and why it changed nothing.

use crate::settlement::Settlement;
use crate::{Direction, Hold, IkeSpi, MemberId, Owner, RecordName, TargetId, limits};
use holdfast_ipsec::{SequenceRange, Spi};

/// One consequence of an applied command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// The common address has a new owner. Every Child SA has new numbers: read them from
    /// [`crate::State::children`], there is no effect for each.
    OwnerChanged {
        /// Who owns it now.
        owner: Owner,
        /// Who did before.
        previous: Option<Owner>,
    },
    /// The record of an IKE SA was created or replaced.
    IkeChanged(IkeSpi),
    /// An IKE SA is gone.
    IkeRemoved(IkeSpi),
    /// A Child SA is new, with its first numbers.
    ChildInstalled(Spi),
    /// A Child SA belongs to another IKE SA now; its numbers go on.
    ChildMoved {
        /// The Child SA.
        spi: Spi,
        /// Its new IKE SA.
        ike: IkeSpi,
    },
    /// The peer of a Child SA is at another address or port, which its parameters tell; its numbers go on.
    ChildRedirected(Spi),
    /// A Child SA is gone.
    ChildRemoved(Spi),
    /// The owner may send with these numbers too.
    Granted {
        /// The Child SA.
        spi: Spi,
        /// The additional numbers, directly behind those granted before.
        range: SequenceRange,
    },
    /// The owner may accept up to this number.
    HorizonMoved {
        /// The Child SA.
        spi: Spi,
        /// The highest number that may be accepted.
        horizon: u64,
    },
    /// Records of an earlier ownership are cleared and stand under the present owner.
    CarriedOn {
        /// The earlier ownership.
        from: Owner,
        /// How many there were to carry on.
        records: usize,
    },
    /// The owner says why an SA does not run, or that it runs again.
    Held {
        /// The record.
        record: RecordName,
        /// Why, and for how long it is kept; `None` when it runs.
        hold: Option<Hold>,
    },
    /// A target started or stopped draining, or its drain has another deadline.
    TargetChanged {
        /// The target.
        target: TargetId,
        /// Whether it drains now.
        draining: bool,
    },
    /// The secret of the marks is agreed upon; read it from [`crate::State::mark_secret`].
    MarkSecretSet,
    /// The owner has stopped for good; the argument tells whether the next takeover is exact.
    Settled(Settlement),
    /// Members, their addresses, or who votes changed: read it from [`crate::State::membership`].
    MembersChanged,
    /// A change of the settings is put to the members: [`crate::Settings::proposed`].
    SettingsProposed,
    /// What was proposed is given up.
    SettingsWithdrawn,
    /// Other settings are in force: [`crate::Settings::in_force`].
    SettingsChanged,
    /// The latest settings stay.
    SettingsConfirmed,
    /// The command, or one item of it, was refused. Every replica refuses it alike.
    Refused(Refusal),
}

/// Why a command or an item of it changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The proposer does not own the common address (any more).
    #[error("the change came from {claimed}, which is not the current owner: {}", current.map_or("there is no owner".to_owned(), |owner| format!("the owner is {owner}")))]
    NotOwner {
        /// Who the command says made it.
        claimed: Owner,
        /// Who owns the common address.
        current: Option<Owner>,
    },
    /// The owner said that it has stopped; it gets and changes nothing any more.
    #[error(
        "{0} is handing over to a new owner, so the cluster accepts no further changes from it"
    )]
    Settled(Owner),
    /// A takeover must name a higher epoch than every ownership before it.
    #[error("{claimed} cannot become the owner: its epoch is not newer than the current epoch {}", current.epoch)]
    EpochNotNewer {
        /// The would-be owner.
        claimed: Owner,
        /// Who owns the common address.
        current: Owner,
    },
    /// The change means a record that another ownership has recorded since.
    #[error(
        "the change is out of date: it applies to {record} as written by {named}, but {stands} has rewritten that record since"
    )]
    StaleRecord {
        /// The record.
        record: RecordName,
        /// Under whom it stood when the change was made.
        named: Owner,
        /// Under whom it stands.
        stands: Owner,
    },
    /// The members of the configuration file are not in the log yet.
    #[error(
        "members cannot be added or removed yet: every member must first run a release that supports membership changes"
    )]
    MembersNotRecorded,
    /// Members are changed one at a time.
    #[error("another membership change is in progress")]
    MemberChangeUnderWay,
    /// There is nothing to cancel.
    #[error("no membership change is in progress")]
    NoMemberChange,
    /// The old and the new majority are being asked.
    #[error(
        "the membership change can no longer be cancelled, because the cluster is already switching to the new set of voting members; wait for it to finish"
    )]
    TooLateToCancel,
    /// Whoever has this id now may have forgotten what it acknowledged before.
    #[error("member ID {0} was used before; give the new member an unused ID")]
    MemberRetired(MemberId),
    /// There is such a member.
    #[error("member {0} is already in the cluster")]
    MemberExists(MemberId),
    /// There is no such member.
    #[error("there is no member {0}")]
    NoSuchMember(MemberId),
    /// Nobody could own the common address.
    #[error("member {0} cannot be removed: it is the last member that can own the common address")]
    LastFullMember(MemberId),
    /// More members than [`limits::MEMBERS_MAX`], or more removals than are remembered.
    #[error("the cluster already has the maximum of {} members", limits::MEMBERS_MAX)]
    TooManyMembers,
    /// No such IKE SA.
    #[error("IKE SA {0} does not exist")]
    UnknownIkeSa(IkeSpi),
    /// No such Child SA.
    #[error("Child SA {0} does not exist")]
    UnknownChildSa(Spi),
    /// A Child SA of this SPI exists with other parameters.
    #[error("Child SA {0} already exists with different parameters")]
    ChildSaExists(Spi),
    /// The Child SA has used up its sequence numbers and needs a rekey (RFC 4303 section 3.3.3).
    #[error("Child SA {spi} has used up its sequence numbers ({direction:?})")]
    SequenceSpaceExhausted {
        /// The Child SA.
        spi: Spi,
        /// The direction without numbers.
        direction: Direction,
    },
    /// The cluster holds as many IKE SAs as it may.
    #[error("the limit of {} IKE SAs is reached", limits::IKE_SAS_MAX)]
    TooManyIkeSas,
    /// The cluster holds as many Child SAs as it may.
    #[error("the limit of {} Child SAs is reached", limits::CHILD_SAS_MAX)]
    TooManyChildSas,
    /// More targets draining than there can be.
    #[error(
        "no more than {} targets can be draining at the same time",
        limits::DRAINING_TARGETS_MAX
    )]
    TooManyTargets,
    /// The settings have changed since whoever asks looked at them.
    #[error(
        "the configuration changed in the meantime: this change was to become revision {meant}, but the cluster is now at revision {current}; run the command again"
    )]
    SettingsChanged {
        /// The revision that the change would be.
        meant: u64,
        /// The one in force.
        current: u64,
    },
    /// Settings are changed one change at a time.
    #[error("another configuration change is in progress")]
    SettingsChangeUnderWay,
    /// There is nothing to activate, withdraw, confirm or revert.
    #[error(
        "the configuration change was already completed or cancelled; see `holdfast config log`"
    )]
    NoSettingsChange,
    /// A field or a list of the command is larger than it may be.
    #[error("{0} is larger than allowed")]
    TooLarge(&'static str),
}
