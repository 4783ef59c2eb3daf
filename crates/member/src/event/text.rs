//! The log messages of a member's events.

use super::{
    FAILING_OPEN, FailureCause, HandoverCause, LossCause, MemberEvent, VacateCause, neighbor,
};
use crate::plural::counted;
use holdfast_api::{SaChange, quoted};
use holdfast_cluster::{HoldKind, MemberId};
use std::fmt;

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
            Self::CrlUpdated { ca, url, revoked } => {
                write!(f, "this member now uses a new CRL of CA {ca} from {url}; revoked certificates: {revoked}")
            }
            Self::CrlDownloadFailed { ca, url, reason } => {
                write!(f, "cannot update the CRL of CA {ca} from {url}: {reason}")
            }
            Self::BgpUp { name, peer_id } => {
                write!(f, "the BGP session with {} is established", neighbor(name, peer_id))
            }
            Self::BgpDown { name, peer_id, reason } => {
                write!(f, "the BGP session with {} is down: {reason}", neighbor(name, peer_id))
            }
            Self::BgpPrefixIgnored { name, peer_id, prefix, reason } => {
                write!(f, "ignored the prefix {prefix} from {}: {reason}", neighbor(name, peer_id))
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
                 too few members kept running since the last owner (after a cluster-wide power loss, a restore from backup or a forced quorum)"
            ),
            Self::DirectConnectionsReset { connections } => write!(
                f,
                "resetting every direct connection with NAT ({connections} known here) because this member's copy of their \
                 mappings was out of date at the failover"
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
            Self::IkeReestablishing { ike } => write!(f, "re-establishing IKE SA {ike}"),
            Self::IkeReestablished { old, new } => {
                write!(f, "IKE SA {old} was re-established as IKE SA {new}")
            }
            Self::IkeNotReestablished { ike, reason } => {
                write!(f, "IKE SA {ike} could not be re-established: {reason}")
            }
            Self::Initiated { connection, ike } => {
                write!(f, "connection {connection} is established, initiated by this member (IKE SA {ike})")
            }
            Self::InitiationFailed { connection, address, reason } => {
                write!(f, "could not initiate connection {connection} to {address}: {reason}")
            }
            Self::AccessDenied { connection, identity, flow } => {
                write!(f, "the access rules of connection {connection} denied {identity}: {flow}")
            }
            Self::ProbeChanged { connection, is_up } => {
                let state = if *is_up { "answers again" } else { "does not answer" };
                write!(f, "the probe host of connection {connection} {state}")
            }
            Self::LivenessChanged { connection, peer, is_up } => {
                let state = if *is_up { "answers again" } else { "does not answer" };
                write!(f, "peer {peer} of connection {connection} {state}")
            }
            Self::ChildNotOpened { connection, pair, reason } => {
                write!(
                    f,
                    "the peer of connection {connection} did not accept a Child SA for {pair}: {reason}"
                )
            }
            Self::KeyRead { connection, reading } => {
                // Members of all releases compare a digest of the readings, so the readings keep
                // their wording.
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
            Self::BackendChecked { service, target, passes } => {
                let verb = if *passes { "passes" } else { "fails" };
                write!(f, "target {target} {verb} the health check of service {service}")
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
            Self::TargetSilent { target, destination: Some(destination) } => {
                write!(f, "target {target} accepts no TCP handshakes for {destination}")
            }
            Self::TargetSilent { target, .. } => {
                write!(f, "target {target} no longer counts as silent")
            }
            Self::TargetVacated { target, cause } => {
                let (flows, why) = match cause {
                    VacateCause::Silent => ("flows", "the target does not answer"),
                    VacateCause::Unhealthy => {
                        ("UDP and other non-TCP flows", "its service is down")
                    }
                    VacateCause::Reset => {
                        ("flows", "it is unhealthy, so its connections are reset (reset_on_failure)")
                    }
                    VacateCause::Deadline => ("flows", "its drain deadline has passed"),
                };
                write!(f, "moving {flows} away from target {target}: {why}")
            }
            Self::FailOpen { active: true, service: Some(service) } => write!(f, "every target of service {service} fails its health check, so new flows go to all of them (fail_open)"),
            Self::FailOpen { service: Some(service), .. } => write!(f, "new flows of service {service} no longer go to unhealthy targets (fail_open has ended)"),
            Self::FailOpen { active: true, .. } => f.write_str(FAILING_OPEN),
            Self::FailOpen { .. } => f.write_str("new flows no longer go to unhealthy targets (fail_open has ended)"),
            Self::NatPortsExhausted { address, identity, ports, host: Some(host), .. } => write!(f, "host {host} has used up its part of the {ports} NAT ports that {} has on {address}: the host's new flows are dropped", quoted(&identity)),
            Self::NatPortsExhausted { address, identity, ports, is_address_full: true, .. } => write!(f, "{address} is out of NAT ports: new flows of {}, which has {ports} ports, are dropped", quoted(&identity)),
            Self::NatPortsExhausted { address, identity, ports, .. } => write!(f, "{} has used up its share of the NAT ports of {address}: new flows beyond its {ports} ports are dropped", quoted(&identity)),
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
            Self::MarksStalled => f.write_str("this member steps down as leader so that another member can take over: no majority confirms its inbound sequence numbers"),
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
            Self::StorageFailed => {
                f.write_str("this member cannot write the replicated log to disk")
            }
            Self::Unhealthy(fault) => write!(f, "{fault}"),
            Self::ConfigUnusable => {
                f.write_str("this member cannot use the cluster's configuration")
            }
            Self::Unverified(side) => {
                write!(f, "no host on the {} network has ever answered this member", side.name())
            }
        }
    }
}
