//! The commands that make up the entries of the replicated log.

use crate::{Hold, IkeSpi, Owner, RecordName, TargetId, UnknownFields};
use crate::{MemberCommand, SettingsCommand, settlement::SettleItem};
use holdfast_crypto::{AeadAlgorithm, SecretBytes};
use holdfast_ipsec::{ChildSaParameters, Encapsulation, Spi};
use std::net::IpAddr;

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Changes nothing. This is a new leader's first entry.
    Noop,
    /// Changes the membership or the cluster's feature level.
    Members(MemberCommand),
    /// Makes a leader the owner of the common address. All sequence numbers granted earlier count
    /// as used, unless the previous owner completed a [settlement](crate::settlement). This same
    /// entry gives every Child SA a fresh outbound range and a fresh inbound limit (horizon).
    TakeOwnership {
        /// The new owner.
        owner: Owner,
    },
    /// Makes a leader the owner when its log may be incomplete, for example after a cluster-wide
    /// power failure or a restore from backup.
    ///
    /// Sequence numbers beyond every recorded range may have been used, so the keys of all existing
    /// Child SAs are never used again in either direction. The recorded IKE SAs may lag behind
    /// their peers.
    TakeOwnershipAndRetireKeys {
        /// The new owner.
        owner: Owner,
    },
    /// Records the changes of one IKE exchange. No message of that exchange is sent until this is
    /// applied.
    Ike {
        /// The owner that ran the exchange.
        owner: Owner,
        /// The changes, which are applied in order and atomically.
        changes: Vec<StateChange>,
    },
    /// Adopts inherited SAs, by reassigning their records from an earlier owner to the current
    /// owner.
    AdoptRecords {
        /// The owner that now runs the SAs.
        owner: Owner,
        /// The earlier owner to which the records belonged.
        from: Owner,
        /// The local SPIs of the IKE SAs. Together with `children`, there may be at most
        /// [`crate::limits::ADOPTED_MAX`].
        ike_sas: Vec<IkeSpi>,
        /// The inbound SPIs of the Child SAs.
        children: Vec<Spi>,
    },
    /// Marks an SA as inactive with a reason, or as active again. Its record then belongs to the
    /// current owner.
    Hold {
        /// The current owner.
        owner: Owner,
        /// The record.
        record: RecordName,
        /// The owner to which the record is expected to belong.
        expected_owner: Owner,
        /// The reason and the retention time, or `None` if the SA is active.
        hold: Option<Hold>,
    },
    /// Grants more sequence numbers to Child SAs that are running low.
    Grant {
        /// The owner that will use the numbers.
        owner: Owner,
        /// One item per Child SA and direction. Each item succeeds or fails independently.
        grants: Vec<GrantItem>,
    },
    /// Sets the secret from which the keys for authenticated GUE delivery to targets are derived.
    /// Only the first such command has an effect.
    SetMarkSecret {
        /// The owner that generated the secret.
        owner: Owner,
        /// [`crate::limits::MARK_SECRET_BYTES`] random bytes.
        secret: SecretBytes,
    },
    /// Records the final sequence numbers of an owner that has stopped for a switchover. That owner
    /// gets no further grants. See [`crate::settlement`].
    Settle {
        /// The owner that stopped.
        owner: Owner,
        /// The final state of each Child SA that carried packets. The items of several entries
        /// accumulate.
        items: Vec<SettleItem>,
        /// Whether this is the last entry of the settlement, so that the next takeover can rely on
        /// it.
        last: bool,
    },
    /// Starts or stops draining a target. A draining target gets no new flows. The command may
    /// originate from an operator on any member.
    SetTarget {
        /// The target.
        target: TargetId,
        /// `true` to drain the target, `false` to return it to service.
        draining: bool,
    },
    /// Drains a target, and moves its remaining flows away at a deadline. [`Self::SetTarget`]
    /// cancels the deadline.
    DrainUntil {
        /// The target.
        target: TargetId,
        /// The deadline in seconds since 1970.
        unix_s: u64,
    },
    /// Performs one step of a change to the cluster-wide configuration.
    Settings {
        /// The owner that coordinates the change.
        owner: Owner,
        /// The step.
        command: SettingsCommand,
    },
}

/// One change that an IKE exchange made to the replicated SA records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateChange {
    /// Creates or replaces the record of an IKE SA.
    PutIkeSa {
        /// The IKE SA's local SPI.
        spi: IkeSpi,
        /// The name of the IKE SA's connection.
        connection: String,
        /// The whole IKE SA as exported by `ike`. This crate does not parse it.
        state: SecretBytes,
        /// See [`crate::IkeRecord::login_revision`]. An existing record keeps its revision.
        login_revision: u64,
        /// The fields that a newer release added to the record.
        unknown_fields: UnknownFields,
    },
    /// Removes an IKE SA together with the Child SAs that still belong to it
    /// (RFC 7296 section 1.4.1).
    DeleteIkeSa {
        /// The IKE SA's local SPI.
        spi: IkeSpi,
        /// The owner to which the record is expected to belong. The change is rejected if the
        /// record has another owner. It is `None` in logs written by older releases.
        expected_owner: Option<Owner>,
    },
    /// Installs a Child SA, or moves one to another IKE SA: after a rekey of the IKE SA the new
    /// one inherits the Child SAs (RFC 7296 section 2.8).
    PutChildSa {
        /// The IKE SA to which the Child SA belongs.
        ike: IkeSpi,
        /// The Child SA's parameters for both directions.
        parameters: Box<ChildSaParameters>,
        /// The Child SA of the same connection that this one replaces, if the peer initiated the
        /// rekey and may not have installed the new SA yet (RFC 7296 section 2.8).
        replaces: Option<Spi>,
        /// The fields that a newer release added to the record.
        unknown_fields: UnknownFields,
    },
    /// Adds sequence numbers to those that a new Child SA starts with, so that it can carry a fast
    /// flow at once. It has no effect unless it directly follows the [`Self::PutChildSa`] that
    /// creates the SA.
    ReserveNumbers {
        /// The inbound SPI, which identifies the Child SA.
        inbound_spi: Spi,
        /// The amount by which to raise the inbound limit (horizon).
        inbound: u32,
        /// The Child SA's [reserve](crate::ChildRecord::outbound_reserve) of outbound sequence
        /// numbers.
        outbound: u32,
    },
    /// Updates the address or port of a Child SA's peer. Keys and sequence numbers are unchanged.
    RedirectChildSa {
        /// The inbound SPI, which identifies the Child SA.
        inbound_spi: Spi,
        /// The peer's new address, in the same address family as before.
        remote: IpAddr,
        /// The ESP encapsulation to use for the new address.
        encapsulation: Encapsulation,
    },
    /// Removes both directions of one Child SA.
    DeleteChildSa {
        /// The inbound SPI, which identifies the Child SA.
        inbound_spi: Spi,
        /// The owner to which the record is expected to belong, as in [`Self::DeleteIkeSa`].
        expected_owner: Option<Owner>,
    },
}

impl StateChange {
    /// Returns the feature level that every member must support before this change may be written.
    /// The opaque state of an IKE SA needs no higher level than the Child SAs recorded with it.
    fn level(&self) -> u32 {
        let parameters = match self {
            Self::PutChildSa { parameters, .. } => parameters,
            Self::ReserveNumbers { .. } => return crate::level::LARGE_GRANTS,
            Self::RedirectChildSa { .. } => return crate::level::REDIRECTION,
            Self::PutIkeSa { login_revision: 1.., .. } => return crate::level::SAFE_OPERATIONS,
            Self::PutIkeSa { .. } | Self::DeleteIkeSa { .. } | Self::DeleteChildSa { .. } => {
                return crate::level::FIRST;
            }
        };
        let keys = [&parameters.inbound_key, &parameters.outbound_key];
        let old = [AeadAlgorithm::Aes128Gcm16, AeadAlgorithm::Aes256Gcm16];
        let is_weak = |algorithm| matches!(algorithm, AeadAlgorithm::Composed(both) if both.integrity.is_weak());
        let needs = [
            (keys.iter().any(|key| is_weak(key.algorithm())), crate::level::CLIENTS),
            (!keys.iter().all(|key| old.contains(&key.algorithm())), crate::level::ALGORITHMS),
            (parameters.mode.is_transport(), crate::level::TRANSPORT),
            (parameters.selectors.has_v6(), crate::level::IPV6),
            (parameters.remote.is_ipv6(), crate::level::IPV6_OUTSIDE),
        ];
        let needed = needs.into_iter().filter(|(is_needed, _)| *is_needed);
        needed.map(|(_, level)| level).max().unwrap_or(crate::level::FIRST)
    }
}

/// The direction of a grant, as seen from the owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Direction {
    /// Sequence numbers that the owner may accept. The grant raises the inbound limit (horizon).
    Inbound,
    /// Sequence numbers that the owner may send. The grant extends the outbound range.
    Outbound,
}

/// A request for more sequence numbers for one Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantItem {
    /// The Child SA's inbound SPI.
    pub spi: Spi,
    /// The direction for which numbers are requested.
    pub direction: Direction,
    /// The amount of sequence numbers requested. It is capped by the limits in [`crate::numbers`].
    pub packets: u32,
    /// The bytes of inner packets that the SA had carried in this direction, across all owners, at
    /// the time of the request. It is 0 if the SA has no byte lifetime.
    pub bytes: u64,
}

impl Command {
    /// Returns the feature level that every member must support before this command may be written.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            // These commands predate the first release, so they share the first level. A new
            // command must get the level of its release here. (An owner proposes `Settle` only once
            // all members have advertised support, and hands over without it until then.)
            Self::Noop
            | Self::Members(MemberCommand::RaiseLevel(_))
            | Self::TakeOwnership { .. }
            | Self::AdoptRecords { .. }
            | Self::Hold { .. }
            | Self::SetMarkSecret { .. }
            | Self::Settle { .. }
            | Self::SetTarget { .. } => crate::level::FIRST,
            Self::Grant { grants, .. } if grants.iter().any(|item| item.bytes > 0) => {
                crate::level::BYTE_LIFETIMES
            }
            Self::Grant { .. } => crate::level::FIRST,
            Self::TakeOwnershipAndRetireKeys { .. } | Self::Members(MemberCommand::Started(_)) => {
                crate::level::CONTINUITY
            }
            Self::Settings { command: SettingsCommand::Propose { metadata, .. }, .. }
                if metadata.is_tracked =>
            {
                crate::level::SAFE_OPERATIONS
            }
            Self::Settings { .. } => crate::level::SETTINGS,
            Self::DrainUntil { .. } => crate::level::SAFE_OPERATIONS,
            Self::Members(_) => crate::level::MEMBERSHIP,
            Self::Ike { changes, .. } => {
                changes.iter().map(StateChange::level).max().unwrap_or(crate::level::FIRST)
            }
        }
    }

    /// Returns the owner that issued the command, for commands that name an owner.
    #[must_use]
    pub fn owner(&self) -> Option<Owner> {
        match self {
            Self::TakeOwnership { owner }
            | Self::TakeOwnershipAndRetireKeys { owner }
            | Self::Ike { owner, .. }
            | Self::AdoptRecords { owner, .. }
            | Self::Hold { owner, .. }
            | Self::Grant { owner, .. }
            | Self::SetMarkSecret { owner, .. }
            | Self::Settings { owner, .. }
            | Self::Settle { owner, .. } => Some(*owner),
            Self::Noop | Self::SetTarget { .. } | Self::DrainUntil { .. } | Self::Members(_) => {
                None
            }
        }
    }
}
