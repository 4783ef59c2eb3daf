//! Deliberate bugs (mutations), which show that the simulator's checks detect violated invariants.
//!
//! A hook in production code is a single expression, `mutated(Mutation::...)`. Without the
//! `testing` feature it is the constant `false`, so no mutation is in the shipped binary
//! (`tests/layers.rs` checks that the product is built without the feature). With the feature, a
//! simulated cluster enables a mutation for its own thread.

/// A bug that a simulation injects on purpose, which violates an invariant or a rule on which an
/// invariant depends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutation {
    /// A bug injected in simulations: the leader takes a lease without counting its followers'
    /// promises not to vote.
    LeaseIgnored,
    /// A bug injected in simulations: a follower votes although it promised not to.
    PromiseIgnored,
    /// A bug injected in simulations: a member votes immediately after it starts.
    QuarantineSkipped,
    /// A bug injected in simulations: a leader keeps its lease when it asks a new active node to
    /// campaign.
    LeaseKeptOnTransfer,
    /// A bug injected in simulations: a write to the Raft log counts as stored before it is synced.
    PersistedEarly,
    /// A bug injected in simulations: member 2 skips some committed Raft log entries.
    EntrySkipped,
    /// A bug injected in simulations: an owner that restarts reuses its old sequence numbers.
    IncarnationForgotten,
    /// A bug injected in simulations: a takeover grants the predecessor's outbound sequence numbers
    /// again.
    RangeReused,
    /// A bug injected in simulations: a leader assumes that its log is complete, regardless of
    /// which members elected it.
    ContinuityAssumed,
    /// A bug injected in simulations: a worker gets outbound sequence numbers when they are
    /// requested, before they are committed.
    RangeNotCommitted,
    /// A bug injected in simulations: an IKE message is sent before the change on which it depends
    /// is committed.
    SentBeforeCommit,
    /// A bug injected in simulations: a tunnel ignores its traffic selectors and passes every inner
    /// address.
    SelectorsIgnored,
    /// A bug injected in simulations: a new owner does not announce its addresses to the networks.
    NotAnnounced,
    /// A bug injected in simulations: the active node requests no more ESP sequence numbers when an
    /// SA is running out of them.
    GrantsForgotten,
    /// A bug injected in simulations: a worker treats every lease as valid (`holdfast_datapath`).
    LeaseUnheeded,
    /// A bug injected in simulations: a worker sends plaintext that it should have encrypted
    /// (`holdfast_datapath`).
    SealSkipped,
    /// A bug injected in simulations: IKE is given more work regardless of how many of its changes
    /// are waiting to be committed.
    QueueUnbounded,
    /// A bug injected in simulations: the leader's lease lasts five milliseconds longer than its
    /// followers' promises not to vote allow.
    LeaseStretched,
    /// A bug injected in simulations: during a membership change, the lease counts only the new
    /// voters.
    OldVotersUncounted,
    /// A bug injected in simulations: a takeover grants the predecessor's last outbound sequence
    /// number again.
    RangeOneBack,
    /// A bug injected in simulations: a new active node treats the last IV of an IKE SA as unused.
    /// All `Ike...` mutations are in `holdfast_ike`.
    IkeIvBehind,
    /// A bug injected in simulations: a new active node does not know the response to the peer's
    /// last request.
    IkeAnswerForgotten,
    /// A bug injected in simulations: a new active node handles the peer's last request again.
    IkeAnsweredBehind,
    /// A bug injected in simulations: a new active node treats the peer's next request as already
    /// handled.
    IkeAnsweredAhead,
    /// A bug injected in simulations: a new active node does not know its predecessor's outstanding
    /// request.
    IkeRequestForgotten,
    /// A bug injected in simulations: a new active node reuses the message ID of its predecessor's
    /// last request.
    IkeRequestBehind,
    /// A bug injected in simulations: a configuration change is activated before the members have
    /// validated it.
    SettingsUnread,
    /// A bug injected in simulations: a follower's promise not to vote, made to one leader process,
    /// ends when a different process is reported dead.
    DeathOfAnother,
    /// A bug injected in simulations: the crash monitor treats a stopped process as dead.
    DeathAssumed,
    /// A bug injected in simulations: a member restored from a backup takes part in terms in which
    /// it may have voted before.
    TermUsedAgain,
    /// A bug injected in simulations: a member whose probes go unanswered stays healthy.
    SilenceIgnored,
    /// A bug injected in simulations: a member that loses a share of its probes stays healthy.
    LossIgnored,
    /// A bug injected in simulations: a member whose disk writes do not finish still counts as
    /// healthy.
    StalledDiskIgnored,
    /// A bug injected in simulations: a leader that cannot commit or keep its lease does not step
    /// down.
    BadLinkIgnored,
    /// A bug injected in simulations: a member blames itself for unanswered probes although no
    /// other member gets responses either.
    SilenceUnconfirmed,
    /// A bug injected in simulations: a new owner does not check the SAs that it takes over against
    /// the current configuration.
    TakeoverUnreviewed,
    /// A bug injected in simulations: a peer whose access is revoked is only asked to delete its
    /// SAs, and is not cut off if it ignores the request.
    WithdrawalOnlyAsks,
    /// A bug injected in simulations: a tunnel that moves to another connection keeps the access
    /// rules of its first connection.
    MoveKeepsRules,
    /// A bug injected in simulations: a new owner that has not parsed the latest revision forwards
    /// packets by its outdated access rules.
    OutdatedRulesUsed,
    /// A bug injected in simulations: the owner does not tell the standbys about flows whose target
    /// differs from the one that the load-balancing hash now selects.
    PlacementsUnlisted,
    /// A bug injected in simulations: a Child SA is deleted as soon as its connection loses any part
    /// of its selectors (`holdfast_ike`).
    PartialChildDeleted,
    /// A bug injected in simulations: a `remote_id` matches users of every Windows domain
    /// (`holdfast_ike`).
    DomainIgnored,
    /// A bug injected in simulations: a wider connection uses the addresses of a narrower one while
    /// that has no tunnel (`holdfast_datapath`).
    OwnershipNeedsTunnel,
    /// A bug injected in simulations: a peer's packets for other peers go to the inside router.
    PeersMeetAtRouter,
    /// A bug injected in simulations: inside hosts reach a peer past its source NAT.
    NatBypassed,
    /// A bug injected in simulations: the status counts members that share a machine as if they
    /// failed separately.
    MachinesUncounted,
    /// A bug injected in simulations: the status assumes that standbys reach each other.
    PathsAssumed,
    /// A bug injected in simulations: after a takeover, the NAT ports of existing peers count as
    /// free.
    NatPortsForgotten,
    /// A bug injected in simulations: the owner does not send new NAT mappings to the standbys.
    NatChangesUnsent,
    /// A bug injected in simulations: the segments of a BGP session are sent before the log entry
    /// that covers them is committed.
    BgpSentBeforeCommit,
    /// An inbound packet is released when its mark is sent, not when a majority has it.
    ReleasedOnSending,
    /// A new leader starts at its own marks without reading those of the other members.
    OnlyOwnMarksRead,
    /// A member acknowledges the marks of a term that it has promised to refuse.
    MarksOfOlderTerm,
    /// A new leader counts the marks of a process that is not registered.
    UnregisteredRead,
    /// An owner counts the acknowledgements of a process that is not registered.
    UnregisteredAcknowledges,
    /// A process is registered before it has a copy of the marks.
    RegisteredWithoutMarks,
    /// An owner treats a process as registered as soon as that process has the marks.
    RegisteredWithoutCommit,
    /// A member applies changes of marks although it has missed earlier ones.
    MarksGapIgnored,
    /// A joint configuration ends before the new majority has the marks.
    JointLeftAtOnce,
    /// A Child SA stops waiting for its marks before its exemption is committed.
    ExemptBeforeCommit,
    /// The end of an exemption is proposed before all workers wait again.
    ExemptionEndedUnconfirmed,
    /// The end of an exemption is proposed before a majority has a later batch of marks.
    ExemptionEndedUnflushed,
    /// A new owner receives with a Child SA that was exempt.
    ExemptSaResumed,
    /// A new owner starts one number below each mark.
    MarkOneShort,
    /// A restarted member keeps its keys although its log lacks an entry that it had applied.
    RestartLogUnchecked,
    /// A restarted member uses its previous marks although another process has served since.
    RestartIgnoresLaterOwner,
    /// A restarted member keeps its keys without its previous marks.
    RestartWithoutMarks,
    /// A restarted member trusts its memory although it is not the only voter.
    RestartIgnoresVoters,
    /// A new owner does not save the adopted marks for its next process.
    AdoptedMarksUnsaved,
    /// Packets still pass without waiting after the only voter has gained other voters.
    GateStaysOpen,
    /// An owner counts the acknowledgement of a table from an older term.
    OlderTableAcknowledges,
    /// A new owner frees the marks of live SAs together with those of deleted SAs.
    LiveMarksForgotten,
    /// A BGP session ends with its tunnel's last Child SA, however soon the next one follows.
    BgpSessionEndsWithSa,
    /// A busy client's refusal of a rekey is discarded, and its tunnel ends (`holdfast_ike`).
    BusyPeerEndsTunnel,
    /// A peer's new address is not probed when an authentic packet comes from it (`holdfast_ike`).
    NewAddressNotProbed,
    /// A target that answers no TCP handshakes counts as up, and keeps getting new flows.
    SilentTargetStaysUp,
    /// A silent main tunnel's SAs are discarded as soon as its backup answers (`holdfast_ike`).
    BackupDiscardsMainSas,
    /// A backup tunnel does not share the NAT ports of its main tunnel.
    PortsBelongToTunnel,
    /// One host's refused connections can keep all NAT ports of its site (`holdfast_datapath`).
    RefusedMappingsKeepPorts,
    /// A leader that migrates a state from before the marks keeps the keys of its Child SAs.
    MigrationKeepsKeys,
    /// A patch leaves the state of its IKE SA as it was last recorded in full.
    IkePatchIgnored,
    /// Any segment of the server reaches a direct client during its handshake (`holdfast_datapath`).
    DirectHandshakeUnchecked,
    /// A new owner keeps the direct clients' NAT mappings although their ports may have been reused.
    OutdatedDirectMappingsKept,
    /// A new leader assumes that its predecessor's lease ended with this member's own promise.
    VotersLeaseEndsIgnored,
}

impl Mutation {
    /// The deliberate bugs that the simulator's seeds detect. Directed tests and the reference model
    /// of access detect the others.
    #[cfg(any(test, feature = "testing"))]
    pub const ALL: [Self; 53] = [
        Self::LeaseIgnored,
        Self::PromiseIgnored,
        Self::QuarantineSkipped,
        Self::LeaseKeptOnTransfer,
        Self::PersistedEarly,
        Self::EntrySkipped,
        Self::IncarnationForgotten,
        Self::RangeReused,
        Self::ContinuityAssumed,
        Self::RangeNotCommitted,
        Self::SentBeforeCommit,
        Self::SelectorsIgnored,
        Self::NotAnnounced,
        Self::GrantsForgotten,
        Self::LeaseUnheeded,
        Self::SealSkipped,
        Self::QueueUnbounded,
        Self::LeaseStretched,
        Self::OldVotersUncounted,
        Self::RangeOneBack,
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
        Self::MoveKeepsRules,
        Self::OutdatedRulesUsed,
        Self::PlacementsUnlisted,
        Self::MachinesUncounted,
        Self::PathsAssumed,
        Self::NatPortsForgotten,
        Self::NatChangesUnsent,
        Self::BgpSentBeforeCommit,
        Self::ReleasedOnSending,
        Self::ExemptSaResumed,
        Self::MarkOneShort,
        Self::RestartIgnoresVoters,
        Self::AdoptedMarksUnsaved,
        Self::GateStaysOpen,
        Self::OlderTableAcknowledges,
        Self::LiveMarksForgotten,
    ];
}

/// Returns whether the deliberate bug `mutation` is enabled on this thread.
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
