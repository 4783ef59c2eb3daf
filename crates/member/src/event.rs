//! The events that a member writes to its log.

mod text;

use crate::Fault;
use crate::ike::refused_peers::RefusedPeerReply;
use crate::networks::conflicts::AddressConflict;
use holdfast_api::SaChange;
use holdfast_cluster::{Epoch, Hold, IkeSpi, MemberId, Owner, RecordName, Refusal, TargetId};
use holdfast_ipsec::Spi;
use holdfast_packet::{MacAddr, Side};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The text of the log event and of the `status` problem while all reachable, undrained targets
/// fail their health checks and get new flows anyway (`fail_open`).
pub(crate) const FAILING_OPEN: &str = "every reachable, undrained target fails its health check, so all of them get new flows (fail_open)";

/// The reason why flows must leave a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VacateCause {
    /// The target's host has not answered ARP or neighbour discovery for the grace period.
    Silent,
    /// The target's service has been down for the grace period. TCP connections stay on the target.
    Unhealthy,
    /// The target fails a health check in a service with `reset_on_failure`.
    Reset,
    /// The deadline that the operator set for draining the target has passed.
    Deadline,
}

/// A log event. Events never contain key material.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// This member became the owner of the common address.
    OwnershipTaken {
        /// The member, boot counter and epoch of the cluster's new owner.
        owner: Owner,
        /// The member, boot counter and epoch of the cluster's previous owner, if there was one.
        previous: Option<Owner>,
        /// The number of Child SAs that the new owner took over.
        child_sas: usize,
    },
    /// No majority of the members that elected this owner could confirm that its Raft log is
    /// complete. The stored ESP sequence numbers may therefore be outdated, so the keys of all
    /// Child SAs are made unusable, and each Child SA is rekeyed.
    KeysSpent {
        /// The number of Child SAs that must be rekeyed because their stored sequence numbers may
        /// be outdated.
        child_sas: usize,
    },
    /// The new owner has discarded its copy of the direct clients' NAT mappings, because their ports
    /// may belong to other clients by now.
    DirectConnectionsReset {
        /// The number of open connections in the copy.
        connections: usize,
    },
    /// This member is no longer the owner of the common address.
    OwnershipLost {
        /// The member, boot counter and epoch under which this member was the owner until now.
        owner: Owner,
        /// The reason why this member stopped being the cluster's owner.
        cause: LossCause,
    },
    /// Another member became the owner of the common address.
    OwnerChanged {
        /// The member that now owns the cluster's addresses, with its epoch.
        owner: Owner,
    },
    /// This member detected that the owner failed, and the other members agreed.
    OwnerFailed {
        /// The cluster's owner (active member) that was declared failed.
        owner: Owner,
        /// The symptom by which the owner's failure was detected.
        cause: FailureCause,
        /// The time from the owner's last message until it was declared failed.
        detected_in_ms: u64,
    },
    /// The Raft leader changed.
    LeaderChanged {
        /// The current Raft election term.
        term: u64,
        /// The new Raft leader, if known.
        leader: Option<MemberId>,
    },
    /// The ownership lease expired or was given up although this member is still the leader. The
    /// member sends no traffic until it regains the lease.
    LeaseLost,
    /// The ownership lease was regained.
    LeaseRegained,
    /// A Child SA pair was established.
    SaEstablished {
        /// The gateway's inbound SPI of the Child SA.
        spi: Spi,
        /// The IKE SA that the new Child SA belongs to.
        ike: IkeSpi,
        /// The name of the configured connection that the new Child SA belongs to.
        connection: String,
        /// The peer's outer IP address for the new Child SA.
        peer: IpAddr,
    },
    /// A Child SA pair was removed.
    SaRemoved {
        /// The gateway's inbound SPI of the Child SA.
        spi: Spi,
    },
    /// A Child SA pair is being rekeyed after a failover.
    SaRenewing {
        /// The gateway's inbound SPI of the Child SA.
        spi: Spi,
        /// Whether the peer has sent sequence numbers that the previous owner may already have
        /// accepted.
        urgent: bool,
    },
    /// An IKE SA is being re-established, after a failover or a refused rekey.
    IkeReestablishing {
        /// The SPI of the IKE SA that is being re-established.
        ike: IkeSpi,
    },
    /// An IKE SA was re-established, and the old IKE SA is being deleted.
    IkeReestablished {
        /// The SPI of the IKE SA that was replaced.
        old: IkeSpi,
        /// The SPI of the IKE SA that replaced an old IKE SA after a failover.
        new: IkeSpi,
    },
    /// An IKE SA could not be re-established.
    IkeNotReestablished {
        /// The SPI of the IKE SA that could not be re-established after a failover.
        ike: IkeSpi,
        /// The reason why the IKE SA could not be re-established.
        reason: String,
    },
    /// A connection accepts several forms of its pre-shared key, such as the literal text and its
    /// hexadecimal decoding, and a peer authenticated with one of them. Reported once.
    KeyRead {
        /// The name of the connection whose pre-shared key the peer used.
        connection: String,
        /// A description of the form of the pre-shared key that the peer used, such as "as
        /// hexadecimal".
        reading: &'static str,
    },
    /// A Child SA pair has exhausted its sequence numbers and must be rekeyed now.
    SequenceEnd {
        /// The gateway's inbound SPI of the Child SA.
        spi: Spi,
    },
    /// A Child SA pair reached its volume limit before it was rekeyed. It carries no more traffic,
    /// and is closed if the peer refuses to rekey it.
    VolumeSpent {
        /// The gateway's inbound SPI of the Child SA.
        spi: Spi,
    },
    /// A load-balancing target (backend server) answers ARP.
    TargetUp {
        /// The ID of the target (backend server) that answers ARP.
        target: TargetId,
        /// The configured name of the target (backend server) that answers ARP.
        name: String,
        /// The MAC address of the target (backend server) that answers ARP.
        mac: MacAddr,
    },
    /// A load-balancing target (backend server) no longer answers ARP.
    TargetDown {
        /// The ID of the target (backend server) that no longer answers ARP.
        target: TargetId,
        /// The configured name of the target (backend server) that no longer answers ARP.
        name: String,
    },
    /// A target's eligibility for new flows, or its effective weight, changed.
    TargetStanding {
        /// The ID of the target (backend server) whose eligibility or weight changed.
        target: TargetId,
        /// The configured name of the target (backend server) whose eligibility or weight changed.
        name: String,
        /// Whether the load balancer now sends new flows to the target (backend server).
        open: bool,
        /// The target's effective load-balancing weight, in quarters of its configured weight.
        quarters: u32,
    },
    /// A target began or ceased to pass the health check of one of its services.
    BackendChecked {
        /// The name of the load-balanced service whose health check the target began or ceased to
        /// pass.
        service: String,
        /// The name of the target (backend server) whose health check result changed.
        target: String,
        /// Whether the target (backend server) now passes the service's health check.
        passes: bool,
    },
    /// A target's agent acknowledged the announcement of the cluster's current owner.
    TargetAcknowledged {
        /// The ID of the target (backend server) that acknowledged the owner announcement.
        target: TargetId,
        /// The configured name of the target (backend server) that acknowledged the owner
        /// announcement.
        name: String,
        /// The ownership epoch that the target acknowledged.
        epoch: Epoch,
    },
    /// A target refused an owner announcement because it knows of a newer owner.
    TargetRefused {
        /// The ID of the target (backend server) that refused the owner announcement.
        target: TargetId,
        /// The configured name of the target (backend server) that refused the owner announcement.
        name: String,
        /// The ownership epoch in the owner announcement that the target (backend server) refused.
        epoch: Epoch,
        /// The newer ownership epoch that the target knows.
        known: Epoch,
    },
    /// A target started or stopped draining.
    TargetDraining {
        /// The ID of the target (backend server) that started or stopped draining.
        target: TargetId,
        /// The configured name of the target (backend server) that started or stopped draining.
        name: String,
        /// Whether the target (backend server) is now draining, that is, gets no new flows.
        draining: bool,
    },
    /// A target answers none of the peers' TCP handshakes, or no longer counts as silent.
    TargetSilent {
        /// The name of the target, with its named service.
        target: String,
        /// The service's address and port at which the target is silent; `None` when that ends.
        destination: Option<SocketAddr>,
    },
    /// Existing flows must be moved from a load-balancing target to other targets.
    TargetVacated {
        /// The name of the target (backend server) whose flows must move to other targets.
        target: String,
        /// The reason why flows must leave the target, which decides whether TCP connections leave
        /// too.
        cause: VacateCause,
    },
    /// The load balancer began or ceased to send new flows to targets (backend servers) that fail
    /// their health checks.
    FailOpen {
        /// Whether new flows now go to targets that fail their health checks.
        active: bool,
        /// The name of the service whose new flows began or ceased to go to unhealthy targets;
        /// `None` for the default service.
        service: Option<String>,
    },
    /// A peer has no free NAT port, and gets no more. Reported once a minute for each cause at most.
    NatPortsExhausted {
        /// The address that the peer's flows are translated to.
        address: Ipv4Addr,
        /// The peer's identity.
        identity: String,
        /// The number of ports that the peer has on the address.
        ports: u32,
        /// Whether the address lacks ports. Otherwise the peer's user has its share.
        is_address_full: bool,
        /// The host that has most of the peer's ports, if only that host's flows are dropped.
        host: Option<Ipv4Addr>,
    },
    /// A worker's flow table lost an established TCP connection. Reported once a minute at most.
    FlowTableFull {
        /// The index of the worker thread whose flow table is full.
        worker: u32,
    },
    /// Two hosts answer for the address of a target or a next hop.
    AddressConflict(AddressConflict),
    /// Another host claims a floating address that this member owns, or one of this member's own
    /// addresses.
    AddressClaimed {
        /// The network, outside or inside, that the address is on.
        side: Side,
        /// The IP address of this member that another host also claims.
        address: IpAddr,
        /// The MAC address of the host that claims this member's IP address.
        by: MacAddr,
    },
    /// This member has detected a local fault, or such a fault has cleared.
    HealthChanged {
        /// The health fault that appeared or cleared on this cluster member.
        fault: Fault,
        /// Whether this member's health fault has appeared, as opposed to having cleared.
        present: bool,
    },
    /// This member steps down as the Raft leader because of a fault, so that the others elect a
    /// member that can serve.
    SteppedDown {
        /// The fault that keeps this member from serving, and made it step down as the Raft leader.
        fault: Fault,
    },
    /// This member has stepped down as the Raft leader, because no majority answers its replicator.
    MarksStalled,
    /// A switchover was started.
    HandoverStarted {
        /// The member that was chosen to take over in the switchover.
        to: MemberId,
        /// The reason why the switchover was started.
        cause: HandoverCause,
    },
    /// A switchover failed.
    HandoverFailed {
        /// The member that should have taken over in the failed switchover.
        to: MemberId,
        /// The reason why the switchover failed.
        reason: String,
    },
    /// After a change of owner, replicated SA records of an earlier owner were reassigned to the
    /// current owner.
    RecordsCarriedOn {
        /// The earlier owner, with its epoch, whose SA records were reassigned to the current
        /// owner.
        from: Owner,
        /// The number of replicated SA records that were reassigned from an earlier owner (active
        /// node) to the current one.
        records: usize,
    },
    /// Every replicated SA record has been reassigned to the current owner, so a successor will
    /// find no records of earlier owners.
    StoreCurrent {
        /// The member, boot counter and epoch of the owner to which all SA records now belong.
        owner: Owner,
        /// The number of replicated SA records.
        records: usize,
        /// The time from the failover until every SA record was reassigned to the new owner, in
        /// milliseconds.
        after_ms: u64,
    },
    /// An SA is being re-established or could not be resumed, so its replicated record is kept for
    /// a limited time; or such an SA is active again.
    RecordHeld {
        /// The name of the replicated IKE SA or Child SA record.
        record: RecordName,
        /// The reason and duration for which an inactive SA's record is kept; `None` if the SA is
        /// active again.
        hold: Option<Hold>,
    },
    /// A switchover completed.
    HandoverDone {
        /// The member that became the owner in the switchover, with its epoch.
        owner: Owner,
        /// The time from the switchover request until the new ownership, in microseconds.
        took_us: u64,
        /// The part of the switchover's duration in which frames were relayed to the new owner, in
        /// microseconds; 0 for a switchover without relaying.
        passed_on_us: u64,
        /// The number of frames that were relayed to the new owner during the switchover.
        frames: u64,
    },
    /// A command in the Raft log was committed, but the replicated state machine rejected it, as it
    /// does on every member.
    CommandRefused(Refusal),
    /// A peer sends ESP with an unknown SPI, and was notified through its IKE SA.
    SpiDisowned {
        /// The unknown SPI in the peer's ESP packets.
        spi: Spi,
        /// The source address of the ESP packets with an unknown SPI.
        peer: IpAddr,
        /// Whether the unknown SPI belonged to a deleted Child SA.
        deleted: bool,
    },
    /// A peer's ESP packets show that its NAT mapping changed. All its traffic now goes to the new
    /// address and port.
    PeerMoved {
        /// The inbound SPI of the Child SA that received the packets.
        spi: Spi,
        /// The peer's new outer address and port, after its NAT mapping changed.
        peer: SocketAddr,
    },
    /// A router reported a smaller path MTU to a peer.
    PathNarrow {
        /// The address of the peer for which a router reported a smaller path MTU.
        peer: IpAddr,
        /// The path MTU in bytes.
        mtu: u16,
    },
    /// A peer's IKE request was refused, wholly or in part.
    PeerRefused(Box<RefusedPeerReply>),
    /// Two peers at different addresses use the same identity.
    IdentityInTwoPlaces {
        /// The IKE identity that both peers use.
        identity: String,
        /// The name of the connection that both peers with the same identity use.
        connection: String,
        /// The address of the peer that was already using this IKE identity.
        known: SocketAddr,
        /// The address of the second peer that connected with the same IKE identity.
        new: SocketAddr,
        /// Whether the new peer replaces the peer that was already using the same IKE identity.
        replaces: bool,
    },
    /// The IKE state machine disagreed with the replicated records and was reloaded from them.
    IkeReloaded,
    /// The record of an IKE SA cannot be read, most likely because a newer release wrote it. Its
    /// Child SAs work until they expire, and then the peer must reconnect.
    IkeUnreadable {
        /// A message that names the IKE SA whose record cannot be read, and the error.
        reason: String,
    },
    /// A message from another member was rejected.
    MemberMessageRefused {
        /// The cluster member that sent the message.
        from: MemberId,
        /// The reason why the other member's message was rejected.
        reason: String,
    },
    /// No other member could take over immediately.
    NoSuccessor {
        /// The common address (cluster VIP) that no standby could take over.
        address: Ipv4Addr,
        /// The reason why each standby cannot take over, as text.
        missing: String,
    },
    /// At least one other member could take over again. This is reported at most every ten seconds.
    SuccessorReady {
        /// The common address (cluster VIP) that a standby could take over again.
        address: Ipv4Addr,
        /// The number of standbys that are ready to take over.
        ready: usize,
    },
    /// Too many flows have a different target than the load-balancing hash would choose, so not all
    /// their targets can be sent to the standbys. The excess flows would change targets in a
    /// failover.
    PlacementsLeftOut {
        /// The number of flows whose targets are not replicated to the standbys.
        connections: u64,
    },
    /// The cluster's membership changed: its members, their addresses or the set of Raft voters.
    MembersChanged {
        /// The voting members; during a membership change, the future voters.
        voters: Vec<MemberId>,
        /// The non-voting members (Raft learners).
        learners: Vec<MemberId>,
        /// Whether Raft is in a joint configuration, which needs a majority of the old voters as
        /// well.
        joint: bool,
    },
    /// Writing to the disk failed.
    StorageFailed {
        /// The operating system's error message for the failed disk write.
        reason: String,
    },
    /// IKE datagrams or frames were dropped because a queue is full.
    QueueFull {
        /// A description of the full queue that dropped IKE datagrams or frames.
        queue: &'static str,
    },
    /// This member started to use a newly downloaded certificate revocation list (CRL).
    CrlUpdated {
        /// The name of the `[[ca]]` section with the URL from which the new CRL was downloaded.
        ca: String,
        /// The URL from which the owner downloaded the CRL.
        url: String,
        /// The number of certificates that the CRL revokes.
        revoked: usize,
    },
    /// The owner (active node) could not download a current CRL from a URL.
    CrlDownloadFailed {
        /// The name of the `[[ca]]` section with the CRL URL whose download failed.
        ca: String,
        /// The configured URL for downloading the CRL.
        url: String,
        /// The reason why a CRL download failed or the downloaded CRL was refused.
        reason: String,
    },
    /// A BGP session is established.
    BgpUp {
        /// The name of the connection or of the inside neighbor.
        name: String,
        /// The peer's IKE identity; empty for an inside neighbor.
        peer_id: String,
    },
    /// A BGP session has ended, or cannot be established.
    BgpDown {
        /// The name of the connection or of the inside neighbor.
        name: String,
        /// The peer's IKE identity; empty for an inside neighbor.
        peer_id: String,
        /// The reason, which may quote the neighbor.
        reason: String,
    },
    /// A filter or a limit has refused a prefix that a BGP neighbor announced.
    BgpPrefixIgnored {
        /// The name of the connection or of the inside neighbor.
        name: String,
        /// The peer's IKE identity; empty for an inside neighbor.
        peer_id: String,
        /// The announced prefix.
        prefix: String,
        /// The reason why the prefix is ignored.
        reason: String,
    },
    /// This member switched to another revision of the shared configuration.
    SettingsUsed {
        /// The revision number of the cluster-wide configuration.
        generation: u64,
    },
    /// This member cannot use the shared configuration, and is not eligible as a successor until it
    /// can.
    SettingsUnusable {
        /// The number of the active configuration revision that this member cannot use.
        generation: u64,
        /// The reason why this member cannot use the cluster-wide configuration.
        problem: String,
    },
    /// A connection that the gateway initiated is established.
    Initiated {
        /// The name of the configured IKE connection.
        connection: String,
        /// The SPI of the connection's IKE SA.
        ike: IkeSpi,
    },
    /// A connection could not be initiated. Reported only when the reason changes.
    InitiationFailed {
        /// The name of the configured IKE connection.
        connection: String,
        /// The peer address or DNS name that the gateway failed to initiate the connection to.
        address: holdfast_ike::PeerAddress,
        /// The reason why the gateway could not initiate the IKE connection.
        reason: String,
    },
    /// The peer refused a Child SA that the gateway requested.
    ChildNotOpened {
        /// The name of the configured IKE connection.
        connection: String,
        /// The traffic selectors of the Child SA that the peer refused, local side first.
        pair: String,
        /// The reason why the peer refused the Child SA.
        reason: String,
    },
    /// The access rules have denied a peer's packet. This is logged at a limited rate for each peer.
    AccessDenied {
        /// The name of the peer's connection.
        connection: String,
        /// The peer's identity.
        identity: String,
        /// The packet's protocol, addresses and ports.
        flow: String,
    },
    /// A connection's `probe_host` has stopped answering, or answers again.
    ProbeChanged {
        /// The connection's name.
        connection: String,
        /// Whether the host answers.
        is_up: bool,
    },
    /// A peer without a pool address has stopped answering, or answers again.
    LivenessChanged {
        /// The name of the peer's connection.
        connection: String,
        /// The peer's outer address.
        peer: IpAddr,
        /// Whether the peer answers.
        is_up: bool,
    },
    /// An operator asked to close or rekey SAs, and every required exchange has been started or
    /// abandoned.
    SasOrdered {
        /// Whether the operator asked to close or to rekey the SAs.
        change: SaChange,
        /// The number of IKE SAs that the operator's close or rekey command selected.
        ike_sas: usize,
        /// The number of Child SA pairs that the operator's close or rekey command selected.
        child_sas: usize,
        /// The number of requested IKE exchanges that had not begun when another member took over.
        left: usize,
    },
    /// The cluster members' local configuration files were not adopted as the cluster-wide
    /// configuration.
    SettingsRefused {
        /// The reason why the members' local files did not become the cluster-wide configuration.
        reason: String,
    },
}

/// The reason why a member stopped being the cluster's owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossCause {
    /// This member is no longer the Raft leader.
    Leadership,
    /// Another member took over as the owner (active node), and its replicated state replaced this
    /// member's.
    Superseded,
}

/// The symptom by which an owner's failure was detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCause {
    /// The owner's guardian (crash monitor) proved that the process is dead.
    Died,
    /// The owner's connections closed and its messages stopped, so the process is gone.
    Disconnected,
    /// The owner's messages stopped: it hangs, its host is off, or the network is partitioned.
    Silent,
}

impl FailureCause {
    /// Returns the name of the owner's failure symptom for the log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Died => "died",
            Self::Disconnected => "disconnected",
            Self::Silent => "silent",
        }
    }
}

/// The reason for a switchover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandoverCause {
    /// The operator requested the switchover.
    Operator,
    /// A port of this member has no link.
    PortDown(Side),
    /// The switchover was started because this packet worker of the member has stopped polling.
    WorkerStalled(u32),
    /// Failback to a preferred member that is healthy again.
    Takeback,
    /// This member's disk failed.
    StorageFailed,
    /// This member's health checks show a fault that another cluster member does not have.
    Unhealthy(Fault),
    /// This member's health probes have never been answered on this network, while another member's
    /// are.
    Unverified(Side),
    /// This member cannot use the cluster's configuration, and another member can.
    ConfigUnusable,
}

/// Names a BGP neighbor in a message. Only inside neighbors have no `peer_id`.
pub(crate) fn neighbor(name: &str, peer_id: &str) -> String {
    match peer_id {
        "" => format!("inside neighbor {name}"),
        _ => format!("peer {peer_id} of connection {name}"),
    }
}
