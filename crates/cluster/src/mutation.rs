//! Deliberate bugs (mutations), which show that the simulator's checks detect violated invariants.
//!
//! A hook in production code is a single expression, `mutated(Mutation::...)`. Without the
//! `testing` feature it is the constant `false`, so no mutation is in the shipped binary
//! (`tests/layers.rs` checks that the product is built without the feature). With the feature, a
//! simulated cluster enables a mutation for its own thread.

/// A deliberate violation of an invariant, or of a rule on which an invariant depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutation {
    /// The leader takes a lease without counting its followers' promises.
    LeaseIgnored,
    /// A follower votes although it promised not to.
    PromiseIgnored,
    /// A member votes immediately after it starts.
    QuarantineSkipped,
    /// A leader keeps its lease when it asks a successor to campaign.
    LeaseKeptOnTransfer,
    /// A write counts as stored before it is synced.
    PersistedEarly,
    /// Member 2 skips some entries.
    EntrySkipped,
    /// An owner that restarts reuses its old sequence numbers.
    IncarnationForgotten,
    /// A takeover grants the predecessor's outbound sequence numbers again.
    RangeReused,
    /// A takeover does not raise the inbound floor, so the successor accepts packets that its
    /// predecessor may have accepted.
    FloorNotMoved,
    /// A leader assumes that its log is complete, regardless of which members elected it.
    ContinuityAssumed,
    /// A worker gets outbound sequence numbers when they are requested, before they are committed.
    RangeNotCommitted,
    /// A worker accepts inbound sequence numbers above the granted limit (horizon).
    HorizonIgnored,
    /// An IKE message is sent before the change on which it depends is committed.
    SentBeforeCommit,
    /// A tunnel ignores its traffic selectors and passes every inner address.
    SelectorsIgnored,
    /// A new owner does not announce its addresses to the networks.
    NotAnnounced,
    /// No grant is requested when sequence numbers run low.
    GrantsForgotten,
    /// A worker treats every lease as valid (`holdfast_datapath`).
    LeaseUnheeded,
    /// A worker sends plaintext that it should have encrypted (`holdfast_datapath`).
    SealSkipped,
    /// IKE is given more work regardless of how many of its changes are waiting to be committed.
    QueueUnbounded,
    /// A member starts a switchover before its workers have all SAs.
    OfferedWhileFilling,
    /// The leader's lease lasts five milliseconds longer than the promises allow.
    LeaseStretched,
    /// During a membership change, the lease counts only the new voters.
    OldVotersUncounted,
    /// A takeover grants the predecessor's last outbound sequence number again.
    RangeOneBack,
    /// A takeover sets the inbound floor one sequence number too low.
    FloorOneShort,
    /// After a switchover, the last used outbound sequence number is used again.
    SettledOneBack,
    /// After a switchover, the last accepted packet counts as not received.
    EdgeOneBack,
    /// A successor treats the last IV of an IKE SA as unused. All `Ike...` mutations are in
    /// `holdfast_ike`.
    IkeIvBehind,
    /// A successor does not know the response to the peer's last request.
    IkeAnswerForgotten,
    /// A successor handles the peer's last request again.
    IkeAnsweredBehind,
    /// A successor treats the peer's next request as already handled.
    IkeAnsweredAhead,
    /// A successor does not know its predecessor's outstanding request.
    IkeRequestForgotten,
    /// A successor reuses the message ID of its predecessor's last request.
    IkeRequestBehind,
    /// A configuration change is activated before the members have validated it.
    SettingsUnread,
    /// The death of one process ends a promise that was made to another process.
    DeathOfAnother,
    /// The crash monitor treats a stopped process as dead.
    DeathAssumed,
    /// A member restored from a backup takes part in terms in which it may have voted before.
    TermUsedAgain,
    /// A member whose probes go unanswered stays healthy.
    SilenceIgnored,
    /// A member that loses a share of its probes stays healthy.
    LossIgnored,
    /// A member whose writes do not finish stays healthy.
    StalledDiskIgnored,
    /// A leader that cannot commit or keep its lease does not step down.
    BadLinkIgnored,
    /// A member blames itself for unanswered probes although no other member gets responses either.
    SilenceUnconfirmed,
    /// A new owner does not review the SAs that it takes over.
    TakeoverUnreviewed,
    /// A peer whose access is revoked is only asked to delete its SAs.
    WithdrawalOnlyAsks,
}

impl Mutation {
    /// All mutations.
    #[cfg(any(test, feature = "testing"))]
    pub const ALL: [Self; 43] = [
        Self::LeaseIgnored,
        Self::PromiseIgnored,
        Self::QuarantineSkipped,
        Self::LeaseKeptOnTransfer,
        Self::PersistedEarly,
        Self::EntrySkipped,
        Self::IncarnationForgotten,
        Self::RangeReused,
        Self::FloorNotMoved,
        Self::ContinuityAssumed,
        Self::RangeNotCommitted,
        Self::HorizonIgnored,
        Self::SentBeforeCommit,
        Self::SelectorsIgnored,
        Self::NotAnnounced,
        Self::GrantsForgotten,
        Self::LeaseUnheeded,
        Self::SealSkipped,
        Self::QueueUnbounded,
        Self::OfferedWhileFilling,
        Self::LeaseStretched,
        Self::OldVotersUncounted,
        Self::RangeOneBack,
        Self::FloorOneShort,
        Self::SettledOneBack,
        Self::EdgeOneBack,
        Self::IkeIvBehind,
        Self::IkeAnswerForgotten,
        Self::IkeAnsweredBehind,
        Self::IkeAnsweredAhead,
        Self::IkeRequestForgotten,
        Self::IkeRequestBehind,
        Self::SettingsUnread,
        Self::DeathOfAnother,
        Self::DeathAssumed,
        Self::TermUsedAgain,
        Self::SilenceIgnored,
        Self::LossIgnored,
        Self::StalledDiskIgnored,
        Self::BadLinkIgnored,
        Self::SilenceUnconfirmed,
        Self::TakeoverUnreviewed,
        Self::WithdrawalOnlyAsks,
    ];
}

/// Returns whether `mutation` is enabled on this thread.
#[inline]
#[must_use]
pub fn mutated(mutation: Mutation) -> bool {
    #[cfg(any(test, feature = "testing"))]
    {
        active::MUTATION.get() == Some(mutation)
    }
    #[cfg(not(any(test, feature = "testing")))]
    {
        let _ = mutation;
        false
    }
}

/// Returns `small` in a simulation with small limits, and `usual` otherwise and in production.
/// Small limits let a simulated cluster exhaust its ranges and queues within seconds.
#[inline]
#[must_use]
pub fn small<T>(usual: T, small: T) -> T {
    #[cfg(any(test, feature = "testing"))]
    {
        if active::SMALL.get() { small } else { usual }
    }
    #[cfg(not(any(test, feature = "testing")))]
    {
        let _ = small;
        usual
    }
}

/// Enables `mutation` on this thread. With `small`, the thread also uses small limits, such as
/// small sequence number grants.
#[cfg(any(test, feature = "testing"))]
pub fn set_mutation(mutation: Option<Mutation>, small: bool) {
    active::MUTATION.set(mutation);
    active::SMALL.set(small);
}

#[cfg(any(test, feature = "testing"))]
mod active {
    use super::Mutation;
    use std::cell::Cell;

    thread_local! {
        pub(super) static MUTATION: Cell<Option<Mutation>> = const { Cell::new(None) };
        pub(super) static SMALL: Cell<bool> = const { Cell::new(false) };
    }
}
