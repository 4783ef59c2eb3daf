//! What members agree upon: the entries of the replicated log.

use crate::{Hold, IkeSpi, LaterFields, Owner, RecordName, TargetId};
use crate::{MemberCommand, SettingsCommand, settlement::SettleItem};
use holdfast_crypto::{AeadAlgorithm, SecretBytes};
use holdfast_ipsec::{ChildSaParameters, Encapsulation, Spi};
use std::net::IpAddr;

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Changes nothing; a new leader's first entry.
    Noop,
    /// Something about members.
    Members(MemberCommand),
    /// A leader takes the common address. Everything granted before is spent and every Child SA
    /// gets a fresh outbound range and a fresh inbound horizon in this very entry.
    TakeOwnership {
        /// The new owner.
        owner: Owner,
    },
    /// A leader takes the common address, and its electors cannot tell whether the log is all there was, as after a
    /// loss of power everywhere, or after directories were put back: numbers beyond every range in it may have been
    /// used. So nothing is sent or accepted any more with the keys of any Child SA before this entry, and what
    /// the records say of IKE SAs may be behind their peers.
    TakeAnew {
        /// The new owner.
        owner: Owner,
    },
    /// What one IKE exchange changed; nothing of that exchange is sent before this is applied.
    Ike {
        /// Who ran the exchange.
        owner: Owner,
        /// The changes, in order; all of them or none.
        changes: Vec<StateChange>,
    },
    /// The owner runs SAs that an earlier owner recorded: their records are put under the new
    /// owner and cleared under the earlier one.
    CarryOn {
        /// Who runs them now.
        owner: Owner,
        /// Under whom they stood.
        from: Owner,
        /// IKE SAs by their local SPIs; with `children` at most [`crate::limits::CARRIED_MAX`].
        ike_sas: Vec<IkeSpi>,
        /// Child SAs by their inbound SPIs.
        children: Vec<Spi>,
    },
    /// The owner says why an SA does not run, or that it runs again. Its record stands under the
    /// owner then.
    Hold {
        /// Who says so.
        owner: Owner,
        /// The record.
        record: RecordName,
        /// Under whom it stood: the record that is meant.
        under: Owner,
        /// Why, and for how long it is kept; `None` when it runs.
        hold: Option<Hold>,
    },
    /// More sequence numbers for Child SAs that run low.
    Grant {
        /// Who will use the numbers.
        owner: Owner,
        /// One item per Child SA and direction; each stands alone.
        grants: Vec<GrantItem>,
    },
    /// Agrees upon the secret from which the marks of decrypted packets are derived. The first one
    /// stands; a later one changes nothing.
    SetMarkSecret {
        /// Who drew it.
        owner: Owner,
        /// [`crate::limits::MARK_SECRET_BYTES`] random bytes.
        secret: SecretBytes,
    },
    /// The owner has stopped and says how far it used its numbers; it is granted nothing any more.
    /// See [`crate::settlement`].
    Settle {
        /// Who stopped.
        owner: Owner,
        /// Where, for each Child SA that had packets; those of several entries add up.
        items: Vec<SettleItem>,
        /// Nothing follows: the next takeover may rely on it.
        last: bool,
    },
    /// Stop or resume giving new connections to a target. Any member's operator may ask.
    SetTarget {
        /// The target.
        target: TargetId,
        /// `true` drains, `false` takes it back into service.
        draining: bool,
    },
    /// Drains a target, and has its remaining flows leave it at a deadline. [`Self::SetTarget`] cancels the deadline.
    DrainUntil {
        /// The target.
        target: TargetId,
        /// The deadline in seconds since 1970.
        unix_s: u64,
    },
    /// A step of a change of the configuration that members share.
    Settings {
        /// Who leads through it.
        owner: Owner,
        /// The step.
        command: SettingsCommand,
    },
}

/// One change an IKE exchange made to the replicated records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateChange {
    /// Creates or replaces the record of an IKE SA.
    PutIkeSa {
        /// Its local SPI.
        spi: IkeSpi,
        /// The connection it was made for.
        connection: String,
        /// The whole IKE SA, exported by `ike`; opaque here.
        state: SecretBytes,
        /// See [`crate::IkeRecord::login_revision`]. A record that exists keeps the revision it has.
        login_revision: u64,
        /// What a later release added to the record.
        later: LaterFields,
    },
    /// Removes an IKE SA together with the Child SAs that still belong to it
    /// (RFC 7296 section 1.4.1).
    DeleteIkeSa {
        /// Its local SPI.
        spi: IkeSpi,
        /// Under whom the record that is meant stands: refused when it is another. `None` in logs
        /// of releases that did not say.
        under: Option<Owner>,
    },
    /// Installs a Child SA, or moves one to another IKE SA: after a rekey of the IKE SA the new
    /// one inherits the Child SAs (RFC 7296 section 2.8).
    PutChildSa {
        /// The IKE SA it belongs to.
        ike: IkeSpi,
        /// Both directions of it.
        parameters: Box<ChildSaParameters>,
        /// The Child SA of the same connection that it takes the place of, when the peer has rekeyed that
        /// one and may not know this one yet (RFC 7296 section 2.8).
        replaces: Option<Spi>,
        /// What a later release added to the record.
        later: LaterFields,
    },
    /// Adds sequence numbers to those that a new Child SA starts with, so that it can carry a fast flow at once. It has
    /// no effect unless it directly follows the [`Self::PutChildSa`] that creates the SA.
    ReserveNumbers {
        /// Its inbound SPI, which names the pair.
        inbound_spi: Spi,
        /// The numbers to move its horizon by.
        inbound: u32,
        /// Its [reserve](crate::ChildRecord::outbound_reserve) of outbound numbers.
        outbound: u32,
    },
    /// The peer of a Child SA is at another address or port now; all else goes on.
    RedirectChildSa {
        /// Its inbound SPI, which names the pair.
        inbound_spi: Spi,
        /// The peer's address, of the same version of IP as before.
        remote: IpAddr,
        /// How ESP gets there.
        encapsulation: Encapsulation,
    },
    /// Removes one Child SA, both directions.
    DeleteChildSa {
        /// Its inbound SPI, which names the pair.
        inbound_spi: Spi,
        /// Under whom the record that is meant stands, as with [`Self::DeleteIkeSa`].
        under: Option<Owner>,
    },
}

impl StateChange {
    /// What every member must be able to read before this may be written. What IKE records of its own
    /// needs no more than the records of the Child SAs that come with it.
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
    /// Numbers the owner may accept: moves the horizon.
    Inbound,
    /// Numbers the owner may send with: extends the range.
    Outbound,
}

/// A wish for more sequence numbers of one Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrantItem {
    /// The Child SA, by its inbound SPI.
    pub spi: Spi,
    /// Which of its two directions.
    pub direction: Direction,
    /// How many packets more; cut to the bounds in [`crate::numbers`].
    pub packets: u32,
    /// Octets of the inner packets that the SA had carried in this direction, under all owners, when the
    /// numbers were asked for; 0 where no lifetime counts them.
    pub bytes: u64,
}

impl Command {
    /// What every member must be able to read before this may be written.
    #[must_use]
    pub fn level(&self) -> u32 {
        match self {
            // Nothing was released before these: the first level is all of them. Whoever adds a
            // command is asked here for the level of its release. (An owner settles only once all
            // members have told the level for it, and hands over without it before.)
            Self::Noop
            | Self::Members(MemberCommand::RaiseLevel(_))
            | Self::TakeOwnership { .. }
            | Self::CarryOn { .. }
            | Self::Hold { .. }
            | Self::SetMarkSecret { .. }
            | Self::Settle { .. }
            | Self::SetTarget { .. } => crate::level::FIRST,
            Self::Grant { grants, .. } if grants.iter().any(|item| item.bytes > 0) => {
                crate::level::VOLUME
            }
            Self::Grant { .. } => crate::level::FIRST,
            Self::TakeAnew { .. } | Self::Members(MemberCommand::Started(_)) => {
                crate::level::CONTINUITY
            }
            Self::Settings { command: SettingsCommand::Propose { occasion, .. }, .. }
                if occasion.is_tracked =>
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

    /// The owner the command was made by, where it has one.
    #[must_use]
    pub fn owner(&self) -> Option<Owner> {
        match self {
            Self::TakeOwnership { owner }
            | Self::TakeAnew { owner }
            | Self::Ike { owner, .. }
            | Self::CarryOn { owner, .. }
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
