//! What a member wants in the log.

use crate::Fault;
use crate::ike::refused_peers::RefusedPeerReply;
use crate::networks::conflicts::AddressConflict;
use crate::operator::sa_order::SaChange;
use crate::plural::counted;
use holdfast_cluster::{
    Epoch, Hold, HoldKind, IkeSpi, MemberId, Owner, RecordName, Refusal, TargetId,
};
use holdfast_ipsec::Spi;
use holdfast_packet::{MacAddr, Side};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The text of the log event and of the `status` problem while the cluster fails open.
pub(crate) const FAILING_OPEN: &str = "every reachable, undrained target fails its health check, so all of them get new flows (fail_open)";

/// The reason why flows must leave a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VacateCause {
    /// Its host has not answered for the grace period.
    Silent,
    /// Its service has been down for the grace period. TCP connections stay.
    Unhealthy,
    /// The deadline of its drain has passed.
    Deadline,
}

/// One line of the log. Never carries key material.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// This member speaks for the common address from now on.
    OwnershipTaken {
        /// As what.
        owner: Owner,
        /// Who did before.
        previous: Option<Owner>,
        /// How many Child SAs it carries on.
        child_sas: usize,
    },
    /// No majority of those that elected this owner could know that its log is all there was: the keys of all
    /// Child SAs are spent, and each is renewed.
    KeysSpent {
        /// How many there were.
        child_sas: usize,
    },
    /// This member does not speak for the common address any more.
    OwnershipLost {
        /// As what it had.
        owner: Owner,
        /// Why.
        cause: LossCause,
    },
    /// Another member speaks for the common address.
    OwnerChanged {
        /// Who.
        owner: Owner,
    },
    /// The owner failed, as this member noticed and the others agreed.
    OwnerFailed {
        /// Who.
        owner: Owner,
        /// How it showed.
        cause: FailureCause,
        /// From the last word of it to the decision that it failed.
        detected_in_ms: u64,
    },
    /// Who leads the replication changed.
    LeaderChanged {
        /// In this term.
        term: u64,
        /// Who leads, when known.
        leader: Option<MemberId>,
    },
    /// The lease ran out or was given up although this member still leads: silent until it is back.
    LeaseLost,
    /// The lease is back.
    LeaseRegained,
    /// A pair of Child SAs is new.
    SaEstablished {
        /// Our SPI.
        spi: Spi,
        /// The IKE SA it belongs to.
        ike: IkeSpi,
        /// The configured connection.
        connection: String,
        /// The peer's tunnel end.
        peer: IpAddr,
    },
    /// A pair of Child SAs is gone.
    SaRemoved {
        /// Our SPI.
        spi: Spi,
    },
    /// A pair of Child SAs is being renewed after a takeover.
    SaRenewing {
        /// Our SPI.
        spi: Spi,
        /// Whether its peer was heard in the ambiguous zone.
        urgent: bool,
    },
    /// A peer is asked to count its Child SAs on after a takeover (RFC 6311).
    IkeSynchronising {
        /// The IKE SA.
        ike: IkeSpi,
        /// By so many numbers.
        delta: u64,
    },
    /// A new IKE SA is begun in place of one that was taken over.
    IkeReestablishing {
        /// The old one.
        ike: IkeSpi,
    },
    /// It stands; the old one is being deleted.
    IkeReestablished {
        /// The old one.
        old: IkeSpi,
        /// The new one.
        new: IkeSpi,
    },
    /// No new IKE SA could be made in place of an old one.
    IkeNotReestablished {
        /// The old one.
        ike: IkeSpi,
        /// Why.
        reason: String,
    },
    /// The key of a connection can be read in several ways, and a peer knows this one. Told once.
    KeyRead {
        /// The configured connection.
        connection: String,
        /// The way it is read.
        reading: &'static str,
    },
    /// The sequence numbers of a pair are used up: it needs a rekey, now.
    SequenceEnd {
        /// Our SPI.
        spi: Spi,
    },
    /// A pair carried as much as its lifetime allows and was not replaced in time: it carries nothing more,
    /// and is closed if the peer refuses to replace it.
    VolumeSpent {
        /// Our SPI.
        spi: Spi,
    },
    /// A target answers ARP.
    TargetUp {
        /// Which one.
        target: TargetId,
        /// The target's configured name.
        name: String,
        /// Its station address.
        mac: MacAddr,
    },
    /// A target does not answer ARP any more.
    TargetDown {
        /// Which one.
        target: TargetId,
        /// The target's configured name.
        name: String,
    },
    /// A target gets new connections by its own account, or gets none.
    TargetStanding {
        /// Which one.
        target: TargetId,
        /// The target's configured name.
        name: String,
        /// Whether it gets new connections.
        open: bool,
        /// Its weight in quarters of the configured one.
        quarters: u32,
    },
    /// A target follows the owner of this epoch.
    TargetAcknowledged {
        /// Which one.
        target: TargetId,
        /// The target's configured name.
        name: String,
        /// Of which epoch.
        epoch: Epoch,
    },
    /// A target knows a later owner than the one it was told of.
    TargetRefused {
        /// Which one.
        target: TargetId,
        /// The target's configured name.
        name: String,
        /// The epoch it was told.
        epoch: Epoch,
        /// The epoch it knows.
        known: Epoch,
    },
    /// A target started or stopped draining.
    TargetDraining {
        /// Which one.
        target: TargetId,
        /// The target's configured name.
        name: String,
        /// Whether it drains now.
        draining: bool,
    },
    /// Flows must leave a target.
    TargetVacated {
        /// The target's name.
        target: String,
        /// The reason, which decides whether TCP connections leave too.
        cause: VacateCause,
    },
    /// New flows began or ceased to go to targets that fail their health checks.
    FailOpen {
        /// Whether they do now.
        active: bool,
    },
    /// A worker's flow table lost an established TCP connection. Reported once a minute at most.
    FlowTableFull {
        /// The worker.
        worker: u32,
    },
    /// Two hosts answer for the address of a target or a next hop.
    AddressConflict(AddressConflict),
    /// Another station claims an address this member speaks for, or has of its own.
    AddressClaimed {
        /// Where.
        side: Side,
        /// Which address.
        address: IpAddr,
        /// By which station.
        by: MacAddr,
    },
    /// This member has detected a local fault, or such a fault has cleared.
    HealthChanged {
        /// The fault.
        fault: Fault,
        /// Whether the fault is present now.
        present: bool,
    },
    /// This member stops leading, so that the others elect a member that can serve.
    SteppedDown {
        /// The fault that keeps this member from serving.
        fault: Fault,
    },
    /// A handover was asked for.
    HandoverStarted {
        /// The chosen successor.
        to: MemberId,
        /// Why.
        cause: HandoverCause,
    },
    /// A handover did not come to its end.
    HandoverFailed {
        /// The chosen successor.
        to: MemberId,
        /// Why.
        reason: String,
    },
    /// Records of an earlier ownership are cleared and stand under the present one.
    RecordsCarriedOn {
        /// The earlier ownership.
        from: Owner,
        /// How many.
        records: usize,
    },
    /// Every record stands under this ownership: a successor finds nothing older.
    StoreCurrent {
        /// This ownership.
        owner: Owner,
        /// How many records there are.
        records: usize,
        /// Since the takeover.
        after_ms: u64,
    },
    /// An SA does not run and its record is kept for a time, or it runs again.
    RecordHeld {
        /// The record.
        record: RecordName,
        /// Why and for how long; `None` when it runs.
        hold: Option<Hold>,
    },
    /// The address was handed over.
    HandoverDone {
        /// To whom.
        owner: Owner,
        /// From the request to its ownership, in microseconds.
        took_us: u64,
        /// Of that, with frames being passed on, in microseconds; 0 for a handover the plain way.
        passed_on_us: u64,
        /// How many frames were passed on.
        frames: u64,
    },
    /// Where this member stopped contradicts the records: its successor takes over as after a crash.
    SettlementVoid,
    /// A replicated command was refused by all members alike.
    CommandRefused(Refusal),
    /// A peer sends to an SPI that names nothing here, and was told so inside its IKE SA.
    SpiDisowned {
        /// The SPI.
        spi: Spi,
        /// The source of what it sent.
        peer: IpAddr,
        /// Whether a Child SA had it that is gone.
        deleted: bool,
    },
    /// A NAT gave a peer another address or port, as its ESP shows: everything goes there from now on.
    PeerMoved {
        /// The inbound SPI of the Child SA that was heard.
        spi: Spi,
        /// Where the peer is now.
        peer: SocketAddr,
    },
    /// A router told that the path to a peer is narrower than was known.
    PathNarrow {
        /// The peer's address.
        peer: IpAddr,
        /// The longest packets that get through, in bytes.
        mtu: u16,
    },
    /// A peer could not get in, or did not get all it asked for.
    PeerRefused(Box<RefusedPeerReply>),
    /// Two peers say they are the same one, from different addresses.
    IdentityInTwoPlaces {
        /// Who both say they are.
        identity: String,
        /// The connection both use.
        connection: String,
        /// Where the one that was there is.
        known: SocketAddr,
        /// Where the new one is.
        new: SocketAddr,
        /// Whether the new one takes the place of the other.
        replaces: bool,
    },
    /// The replicated records and the IKE machine disagreed; it was loaded anew from the records.
    IkeReloaded,
    /// The record of an IKE SA cannot be read, most likely because a newer release wrote it. Its
    /// Child SAs go on until they end; its peer must begin anew then.
    IkeUnreadable {
        /// Which one, and why.
        reason: String,
    },
    /// A message of another member was not taken.
    MemberMessageRefused {
        /// Who sent it.
        from: MemberId,
        /// Why not.
        reason: String,
    },
    /// Of the others nobody could take the address over at once.
    NoSuccessor {
        /// Which one.
        address: Ipv4Addr,
        /// What is in the way of each.
        missing: String,
    },
    /// Somebody could again.
    SuccessorReady {
        /// Which one.
        address: Ipv4Addr,
        /// How many could.
        ready: usize,
    },
    /// More connections than a successor can be told of are not where the table of the targets has them: these
    /// would move in a takeover.
    PlacementsLeftOut {
        /// How many.
        connections: u64,
    },
    /// Members, their addresses, or who votes changed.
    MembersChanged {
        /// Who votes now; while a change is under way, who will.
        voters: Vec<MemberId>,
        /// Who learns.
        learners: Vec<MemberId>,
        /// Whether a majority of the old voters is needed as well.
        joint: bool,
    },
    /// The disk takes nothing any more.
    StorageFailed {
        /// What the system said.
        reason: String,
    },
    /// IKE datagrams or frames were dropped because a queue is full.
    QueueFull {
        /// Which queue.
        queue: &'static str,
    },
    /// This member goes by another revision of the shared configuration.
    SettingsUsed {
        /// Which one.
        generation: u64,
    },
    /// This member cannot use the shared configuration: it is no successor meanwhile.
    SettingsUnusable {
        /// The revision in force.
        generation: u64,
        /// Why.
        problem: String,
    },
    /// A connection stands that this side began.
    Dialled {
        /// The connection.
        connection: String,
        /// Its IKE SA.
        ike: IkeSpi,
    },
    /// A connection could not be begun. Told when the reason is another one than before.
    NotDialled {
        /// The connection.
        connection: String,
        /// Where its peer was looked for.
        address: IpAddr,
        /// Why.
        reason: String,
    },
    /// The peer does not want one of several Child SAs that a connection is to have.
    ChildNotOpened {
        /// The connection.
        connection: String,
        /// What it was to protect, our side first.
        pair: String,
        /// Why.
        reason: String,
    },
    /// An operator had SAs closed or rekeyed, and all that takes has begun or was given up.
    SasOrdered {
        /// What was done to them.
        change: SaChange,
        /// To so many IKE SAs.
        ike_sas: usize,
        /// To so many pairs of Child SAs.
        child_sas: usize,
        /// Exchanges that did not begin before the ownership moved.
        left: usize,
    },
    /// What the members' files say is not taken as the shared configuration.
    SettingsRefused {
        /// Why.
        reason: String,
    },
}

/// Why an ownership ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossCause {
    /// Another member leads, or nobody.
    Leadership,
    /// The state was replaced by another owner's.
    Superseded,
}

/// How an owner's failure showed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCause {
    /// Its guardian proved that its process is dead.
    Died,
    /// Its connections ended, and nothing came any more: the process is gone.
    Disconnected,
    /// Nothing came any more: it hangs, its host is off, or the network between is cut.
    Silent,
}

impl FailureCause {
    /// Its name in the log.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Died => "died",
            Self::Disconnected => "disconnected",
            Self::Silent => "silent",
        }
    }
}

/// Why a handover was asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HandoverCause {
    /// The operator wants it.
    Operator,
    /// A port of this member has no link.
    PortDown(Side),
    /// A worker of this member does not poll.
    WorkerStalled(u32),
    /// A preferred member is fit again.
    Takeback,
    /// This member's lease cannot come back in this term.
    LeaseSuspended,
    /// This member's disk failed.
    StorageFailed,
    /// This member's results show a fault that another member does not have.
    Unhealthy(Fault),
    /// Nothing on this network has ever answered this member, and another member is answered there.
    Unverified(Side),
}

impl fmt::Display for MemberEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OwnershipTaken { owner, previous: Some(previous), child_sas } => {
                let child_sas = counted(child_sas, "Child SA");
write!(f, "took over from {previous} as {owner}, with {child_sas}")
            }
            Self::OwnershipTaken { owner, previous: None, child_sas } => {
                let child_sas = counted(child_sas, "Child SA");
write!(f, "became the owner of the common address as {owner}, with {child_sas}")
            }
            Self::SasOrdered { change, ike_sas, child_sas, left } => {
                let done = match change {
                    SaChange::Close => "closing",
                    SaChange::Rekey => "rekeying",
                };
                let (ike_sas, child_sas) = (counted(ike_sas, "IKE SA"), counted(child_sas, "Child SA"));
write!(f, "{done} {ike_sas} and {child_sas} at the operator's request")?;
                if *left > 0 {
                    let left = counted(left, "IKE exchange");
write!(f, "; {left} did not start because the owner changed")?;
                }
                Ok(())
            }
            Self::SettingsUsed { generation } => {
                write!(f, "this member now uses revision {generation} of the configuration")
            }
            Self::SettingsUnusable { generation, problem } => {
                write!(f, "this member cannot use revision {generation} of the configuration: {problem}")
            }
            Self::SettingsRefused { reason } => {
                write!(f, "the members' local files were not adopted as the cluster-wide configuration: {reason}")
            }
            Self::KeysSpent { child_sas } => write!(
                f,
                "rekeying every Child SA ({child_sas} in total) because the stored sequence numbers may be out of date: \
                 too few members kept running since the last owner (after a cluster-wide power loss or a restore from backup)"
            ),
            Self::OwnershipLost { owner, cause } => write!(f, "{owner} is no longer the owner: {cause}"),
            Self::OwnerChanged { owner } => write!(f, "the common address is owned by {owner}"),
            Self::OwnerFailed { owner, cause, detected_in_ms } => {
                let cause = match cause {
FailureCause::Died => "its guardian reported that the daemon died",
FailureCause::Disconnected => "its replication links closed",
FailureCause::Silent => "it stopped sending heartbeats",
};
write!(f, "owner {owner} failed: {cause}; detected in {detected_in_ms} ms")
            }
            Self::LeaderChanged { term, leader: Some(leader) } => {
                write!(f, "member {leader} is the leader in Raft term {term}")
            }
            Self::LeaderChanged { term, leader: None } => write!(f, "no leader is known in Raft term {term}"),
            Self::LeaseLost => f.write_str("this member lost the ownership lease and forwards no traffic until a majority of members renews the lease"),
            Self::LeaseRegained => f.write_str("this member regained the ownership lease and forwards traffic again"),
            Self::SaEstablished { spi, ike, connection, peer } => {
                write!(f, "Child SA {spi} of connection {connection} with {peer} established (IKE SA {ike})")
            }
            Self::SaRemoved { spi } => write!(f, "Child SA {spi} removed"),
            Self::SaRenewing { spi, urgent: true } => {
                write!(f, "rekeying Child SA {spi} after the failover: its peer sends sequence numbers that the previous owner may already have accepted, so those packets cannot be told from replays")
            }
            Self::SaRenewing { spi, urgent: false } => write!(f, "rekeying idle Child SA {spi} after the failover"),
            Self::IkeSynchronising { ike, delta } => {
                write!(f, "asking the peer of IKE SA {ike} to advance its ESP sequence numbers by {delta} (RFC 6311)")
            }
            Self::IkeReestablishing { ike } => write!(f, "re-establishing IKE SA {ike} after the failover"),
            Self::IkeReestablished { old, new } => {
                write!(f, "IKE SA {old} was re-established as IKE SA {new}")
            }
            Self::IkeNotReestablished { ike, reason } => {
                write!(f, "IKE SA {ike} could not be re-established: {reason}")
            }
            Self::Dialled { connection, ike } => {
                write!(f, "connection {connection} is established, initiated by this member (IKE SA {ike})")
            }
            Self::NotDialled { connection, address, reason } => {
                write!(f, "could not initiate connection {connection} to {address}: {reason}")
            }
            Self::ChildNotOpened { connection, pair, reason } => {
                write!(
                    f,
                    "the peer of connection {connection} did not accept a Child SA for {pair}: {reason}"
                )
            }
            Self::KeyRead { connection, reading } => {
                // Members of all releases compare a digest of the readings, so the readings keep their wording.
                let reading = match *reading {
                    "as it was before" => "that is configured as the previous key",
                    "with every octet of its file" => "that consists of every byte of its file",
                    other => other,
                };
                write!(f, "connection {connection} accepts more than one pre-shared key (a previous key, or a key file that can be interpreted in several ways); a peer authenticated with the key {reading}")
            }
            Self::SequenceEnd { spi } => write!(f, "Child SA {spi} has used up its sequence numbers and must be rekeyed"),
            Self::VolumeSpent { spi } => {
                write!(
                    f,
                    "Child SA {spi} has reached its volume limit and carries no more traffic until it is rekeyed"
                )
            }
            Self::TargetUp { name, mac, .. } => write!(f, "target {name} is up at MAC address {mac}"),
            Self::TargetDown { name, .. } => {
                write!(f, "target {name} is down: it does not answer ARP or neighbour discovery")
            }
            Self::TargetStanding { name, open: false, .. } => write!(
                f,
                "target {name} gets no new flows: it fails its health check, or its agent reports a fault or has not acknowledged the current owner"
            ),
            Self::TargetStanding { name, quarters, .. } => {
                write!(f, "target {name} gets new flows, at {quarters}/4 of its configured weight")
            }
            Self::TargetAcknowledged { name, epoch, .. } => {
                write!(f, "target {name} acknowledged this member as the owner (epoch {epoch})")
            }
            Self::TargetRefused { name, epoch, known, .. } => write!(
                f,
                "target {name} refused this member as the owner (epoch {epoch}): the target has already acknowledged the owner with epoch {known}"
            ),
            Self::TargetDraining { name, draining: true, .. } => {
                write!(f, "target {name} is draining: it keeps its flows and gets no new flows")
            }
            Self::TargetDraining { name, .. } => write!(f, "target {name} is back in service"),
            Self::TargetVacated { target, cause } => {
                let (flows, why) = match cause {
                    VacateCause::Silent => ("flows", "the target does not answer"),
                    VacateCause::Unhealthy => {
                        ("UDP and other non-TCP flows", "its service is down")
                    }
                    VacateCause::Deadline => ("flows", "its drain deadline has passed"),
                };
                write!(f, "moving {flows} away from target {target}: {why}")
            }
            Self::FailOpen { active: true } => f.write_str(FAILING_OPEN),
            Self::FailOpen { .. } => f.write_str("new flows no longer go to unhealthy targets (fail_open has ended)"),
            Self::FlowTableFull { worker } => write!(
                f,
                "the flow table of worker {worker} is full and loses established TCP flows: raise `flows` in [dpdk]"
            ),
            Self::AddressConflict(conflict) => write!(f, "{conflict}"),
            Self::AddressClaimed { side, address, by } => {
                write!(f, "address conflict: MAC address {by} also claims this member's address {address} on the {} network", side.name())
            }
            Self::HealthChanged { fault, present: true } => {
                write!(f, "this member is unhealthy: {fault}")
            }
            Self::HealthChanged { fault, present: false } => {
                write!(f, "this member has recovered from a fault: {fault}")
            }
            Self::SteppedDown { fault } => {
                write!(f, "this member steps down as leader so that another member can take over: {fault}")
            }
            Self::HandoverStarted { to, cause } => {
                write!(f, "starting a switchover to member {to}: {cause}")
            }
            Self::RecordsCarriedOn { from, records } => {
                let records = counted(records, "SA record");
write!(f, "the new owner has adopted {records} that the previous owner, {from}, had replicated")
            }
            Self::StoreCurrent { owner, records, after_ms } => {
                write!(
                    f,
                    "the SA store is current: the new owner, {owner}, has adopted every replicated SA record ({records} in total), {after_ms} ms after it became the owner"
                )
            }
            Self::RecordHeld { record, hold: None } => write!(f, "{record} is active again"),
            Self::RecordHeld { record, hold: Some(hold) } => {
                let what = match hold.kind {
                    HoldKind::Pending => "is being re-established",
                    HoldKind::Failed => "could not be restored on the new owner",
                };
                let keep_s = hold.keep_ms / 1_000;
                write!(f, "{record} {what}: {}; its record is kept for {keep_s} s", hold.reason)
            }
            Self::HandoverFailed { to, reason } => {
                write!(f, "the switchover to member {to} failed: {reason}")
            }
            Self::HandoverDone { owner, took_us, passed_on_us, frames } => write!(
                f,
                "the switchover to {owner} took {took_us} us, including {passed_on_us} us in which this member relayed {} to the new owner", counted(frames, "frame")
            ),
            Self::SettlementVoid => f.write_str("the ESP sequence numbers that the previous owner reported for this switchover contradict the replicated SA records, so the new owner ignores them and recovers the SAs as in a failover"),
            Self::CommandRefused(refusal) => write!(f, "the cluster refused a change to its replicated state: {refusal}"),
            Self::SpiDisowned { spi, peer, deleted } => {
                let gone = if *deleted { "deleted" } else { "unknown" };
                write!(f, "peer {peer} sends ESP packets with the {gone} SPI {spi}; the gateway told the peer through its IKE SA that this Child SA does not exist")
            }
            Self::PeerMoved { spi, peer } => {
                write!(f, "the peer of Child SA {spi} has moved to {peer} (NAT mapping changed); its traffic now goes there")
            }
            Self::PathNarrow { peer, mtu } => {
                write!(f, "the path MTU to peer {peer} is {mtu} bytes")
            }
            Self::PeerRefused(refused) => write!(f, "{refused}"),
            Self::IdentityInTwoPlaces { identity, connection, known, new, replaces } => {
                let outcome = if *replaces { "the newer IKE SA replaces the older IKE SA" } else { "both IKE SAs are kept" };
                write!(
                    f,
                    "identity {identity} of connection {connection} is connected from both {known} and {new}: {outcome}"
                )
            }
            Self::IkeReloaded => f.write_str("this member reloaded its IKE SAs from the replicated log, because the copies in memory differed from the replicated records"),
            Self::IkeUnreadable { reason } => f.write_str(reason),
            Self::MemberMessageRefused { from, reason } => {
                write!(f, "refused a message from member {from}: {reason}")
            }
            Self::NoSuccessor { address, missing } => {
                write!(f, "no standby is ready to take over {address}: {missing}")
            }
            Self::SuccessorReady { address, ready } => {
                write!(f, "{} could now take over {address}", counted(ready, "standby"))
            }
            Self::PlacementsLeftOut { connections } => {
                let flows = counted(connections, "flow");
write!(f, "{flows} would move to another target in a failover: the list that tells the standbys which target each flow uses is full")
            }
            Self::MembersChanged { voters, learners, joint } => {
                let list = |ids: &[MemberId]| {
                    ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
                };
                write!(f, "the cluster's membership changed; voting members: {}", list(voters))?;
                if !learners.is_empty() {
                    write!(f, "; non-voting members (learners): {}", list(learners))?;
                }
                if *joint { f.write_str("; until the change completes, a majority of the previous voters is also needed") } else { Ok(()) }
            }
            Self::StorageFailed { reason } => write!(f, "cannot write the replicated log to disk: {reason}"),
            Self::QueueFull { queue } => write!(f, "dropped an IKE message because {queue} is full"),
        }
    }
}

impl fmt::Display for LossCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leadership => "it is no longer the leader",
            Self::Superseded => "another member took over",
        })
    }
}

impl fmt::Display for HandoverCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operator => f.write_str("the operator requested it"),
            Self::PortDown(side) => write!(f, "the {} port has no link", side.name()),
            Self::WorkerStalled(worker) => write!(f, "worker {worker} has stopped polling"),
            Self::Takeback => f.write_str("failback to a preferred member that is healthy again"),
            Self::LeaseSuspended => f.write_str(
                "this member cannot regain the ownership lease without a new leader election",
            ),
            Self::StorageFailed => {
                f.write_str("this member cannot write the replicated log to disk")
            }
            Self::Unhealthy(fault) => write!(f, "{fault}"),
            Self::Unverified(side) => {
                write!(f, "no host on the {} network has ever answered this member", side.name())
            }
        }
    }
}
