//! Describes for an operator, step by step, how the packets of a flow are handled.

use super::{Findings, direct};
use crate::Delivery;
use crate::operator::sa_list::protocol;
use crate::operator::targets::TargetReply;
use crate::plural::counted;
use holdfast_api::{ChildSa, Explanation, Journey, Step};
use holdfast_ipsec::{AccessRule, DropReason};
use std::net::{IpAddr, SocketAddr};

pub(super) fn explanation(findings: Findings) -> Explanation {
    let (flow, worker) = (findings.flow, findings.worker);
    let end = |address: IpAddr, port: u16| match port {
        0 => address.to_string(),
        port => SocketAddr::new(address, port).to_string(),
    };
    let (source, destination) = flow.addresses();
    let (source_port, destination_port) = flow.ports();
    let row = u64::try_from(findings.explanation.row.0).ok();
    let is_direct = findings.explanation.is_direct;
    let (to_target, to_peer) = match is_direct {
        true => (direct::to_target(&findings), direct::to_client(&findings)),
        false => (to_target(&findings), Some(to_peer(&findings))),
    };
    Explanation {
        direct: is_direct,
        protocol: protocol(flow.protocol()),
        source: end(source, source_port),
        destination: end(destination, destination_port),
        worker,
        known: findings.explanation.known.is_some(),
        idle_ms: findings.explanation.known.map(|flow| flow.idle_ms),
        row: row.filter(|_| findings.ports_known && findings.named.is_none()),
        service: findings.service.clone().unwrap_or_default(),
        target: findings.target.as_ref().map(|target| target.name.clone()).unwrap_or_default(),
        to_target: Some(to_target),
        to_peer,
        child_sa: findings.child,
    }
}

pub(super) fn step(what: &str, found: impl Into<String>) -> Step {
    Step { what: what.to_owned(), found: found.into() }
}

fn to_target(findings: &Findings) -> Journey {
    let end = &findings.explanation.to_target;
    let mut steps: Vec<Step> = findings.child.iter().flat_map(sa_steps).collect();
    steps.extend_from_slice(&findings.peer);
    if let Some(pair) = findings.explanation.pair.as_ref() {
        let found = format!(
            "{} accepted, {} rejected; the highest sequence number so far is {}",
            counted(pair.inbound_packets, "packet"),
            pair.inbound_refused.total(),
            pair.right_edge
        );
        steps.push(step("numbers", found));
    }
    steps.extend(mapping_step(findings, false));
    steps.extend(findings.map_local.from_peer.clone());
    if let Some(service) = &findings.named {
        let port = service.target_port.map(|port| format!(", whose targets listen on port {port}"));
        steps.push(step("service", format!("{}{}", service.name, port.unwrap_or_default())));
    }
    steps.extend(access_step(findings));
    if is_before_the_target(end) {
        return dropped(steps, end, findings);
    }
    if let Some((sa, route)) = &findings.onward {
        steps.extend(route.clone());
        let found =
            format!("`forward_to_peers` passes the packets to connection {}", sa.connection);
        steps.push(step("way", found));
        return finished(steps, end, findings, &format!("peer {}", sa.peer));
    }
    if let Some(via) = findings.explanation.via {
        let (_, destination) = findings.flow.addresses();
        let found = if findings.kernel.is_some_and(|own| via == own) {
            "not load-balanced: passed to this machine's kernel, whose firewall applies".to_owned()
        } else if destination == via {
            "not load-balanced: delivered directly to a host on the inside network".to_owned()
        } else {
            format!("not load-balanced: routed through the inside gateway {via}")
        };
        steps.extend(findings.source_nat.from_peer.clone());
        steps.push(step("way", found));
        return finished(steps, end, findings, &via.to_string());
    }
    if !findings.ports_known {
        steps.push(step(
            "target",
            "depends on the source and destination ports (for ping, the ICMP identifier); specify them to see the target",
        ));
        return Journey {
            steps,
            outcome: "Packets go to a target; which target depends on their source and destination ports.".to_owned(),
            ..Journey::default()
        };
    }
    steps.push(step("flow", known(findings)));
    let (row, rows) = findings.explanation.row;
    if findings.named.is_none() {
        let found = format!("the flow hashes to row {row} of {rows} in the load-balancing table");
        steps.push(step("row", found));
    }
    if let Some(target) = &findings.target {
        steps.push(step("target", format!("{}: {}", target.name, target_reason(findings))));
        steps.push(step("way", delivery(target, findings.local)));
    }
    let arrives = findings.target.as_ref().map_or("", |target| &target.name);
    let mut journey = finished(steps, end, findings, arrives);
    if let Some(silence) = findings.silence.as_ref().filter(|_| end.is_ok()) {
        journey.outcome = format!("Packets go to {arrives}, but {}.", silence.what);
        journey.next_action.clone_from(&silence.next_action);
    }
    journey
}

fn to_peer(findings: &Findings) -> Journey {
    let end = &findings.explanation.to_peer;
    let mut steps = Vec::from_iter(access_step_to_peer(findings));
    if *end == Err(DropReason::AccessDeniedToPeer) {
        return dropped(steps, end, findings);
    }

    steps.extend(findings.source_nat.to_peer.clone());
    if findings.explanation.needs_nat_port {
        steps.push(step("nat", "packets to the peer's own address are dropped as `nat_bypassed`"));
    }
    steps.extend(findings.map_local.to_peer.clone());
    steps.extend(findings.route.clone());
    steps.extend(mapping_step(findings, true));
    if let Some(sa) = &findings.child {
        let found =
            format!("outbound SPI {:08x} to peer {}, {}", sa.outbound_spi, sa.peer, sa.suite);
        steps.push(step("sa", found));
    }
    if let Some(pair) = findings.explanation.reply_pair.as_ref() {
        let found = format!(
            "{} sent; {} left in the range that the cluster has granted to this SA",
            counted(pair.outbound_packets, "packet"),
            counted(pair.outbound_remaining, "sequence number")
        );
        steps.push(step("numbers", found));
    }
    let peer = findings.child.as_ref().map(|sa| format!("peer {}", sa.peer)).unwrap_or_default();
    finished(steps, end, findings, &peer)
}

/// Describes, for `holdfast explain`, the prefix NAT (`map_remote`) of packets from the peer or of
/// replies.
fn mapping_step(findings: &Findings, is_reply: bool) -> Option<Step> {
    let (own, (mapped, _)) = (findings.explanation.peer_address?, findings.flow.addresses());
    let found = match is_reply {
        false => format!("`map_remote` translates the source {own} to {mapped}"),
        true => format!("`map_remote` translates the destination {mapped} to {own}"),
    };
    Some(step("mapping", found))
}

/// Describes whether the access rules allow the flow that is being explained to the operator, if
/// the peer's IKE connection has any rules.
fn access_step(findings: &Findings) -> Option<Step> {
    let found = match (findings.explanation.rule, findings.explanation.to_target) {
        (Some(rule), _) => verdict_of(rule),
        (None, Err(DropReason::AccessDenied)) => {
            "denied, because no entry in `allow` matches".to_owned()
        }
        (None, _) => return None,
    };
    Some(step("access", found))
}

/// Describes the verdict of `allow_both_ways` on the packets for the peer.
fn access_step_to_peer(findings: &Findings) -> Option<Step> {
    let found = match findings.explanation.to_peer {
        Err(DropReason::AccessDeniedToPeer) => {
            "denied by `allow_both_ways`, because `allow` would deny the peer's reply"
        }
        Ok(_) => "allowed by `allow_both_ways`, because `allow` would pass the peer's reply",
        Err(_) => return None,
    };
    findings.allows_both_ways.then(|| step("access", found))
}

fn verdict_of(rule: AccessRule) -> String {
    let Some(filter) = rule.filter() else {
        return match rule.denies() {
            true => "denied by the `deny` entry for the flow's service in `allow`".to_owned(),
            false => "allowed, because `allow` lists the flow's service".to_owned(),
        };
    };
    let network = filter.destination.addresses;
    match (filter.denies, filter.established) {
        (true, _) => format!("denied by the `deny` entry for {network} in `allow`"),
        (false, true) => format!(
            "denied if the peer opens the flow; the `established` entry for {network} in `allow` allows only replies"
        ),
        (false, false) => format!("allowed by the entry for {network} in `allow`"),
    }
}

fn sa_steps(sa: &ChildSa) -> [Step; 2] {
    let readiness = if sa.takeover_ready { "ready for failover" } else { "not ready for failover" };
    let continuity = match sa.continuity.as_str() {
        "" => String::new(),
        state => format!(", sequence number state: {state}"),
    };
    [
        step(
            "policy",
            format!("remote {} <> local {}", sa.remote_ts.join(", "), sa.local_ts.join(", ")),
        ),
        step(
            "sa",
            format!(
                "inbound SPI {:08x} of connection {} from peer {}, {readiness}{continuity}",
                sa.inbound_spi, sa.connection, sa.peer
            ),
        ),
    ]
}

pub(super) fn known(findings: &Findings) -> String {
    match findings.explanation.known {
        Some(flow) => format!("in the flow table; its last packet arrived {} ms ago", flow.idle_ms),
        None => "not in the flow table yet; the next packet creates the entry".to_owned(),
    }
}

/// Returns, for `holdfast explain`, the reason why a flow goes to its target (backend server).
pub(super) fn target_reason(findings: &Findings) -> String {
    match (&findings.passed_over, findings.explanation.known) {
        (None, Some(_)) => "the flow stays with its current target".to_owned(),
        (None, None) if findings.named.is_some() => {
            "the flow's hash selects this target among those of the service".to_owned()
        }
        (None, None) => {
            "the flow's row in the load-balancing table belongs to this target".to_owned()
        }
        (Some(other), Some(_)) => {
            format!("the flow's previous target {} {}", other.name, fault(other))
        }
        (Some(other), None) => {
            format!("the flow would go to {}, but that target {}", other.name, fault(other))
        }
    }
}

/// Returns the reason why a load-balancing target (backend) gets no new flows.
const fn fault(target: &TargetReply) -> &'static str {
    match target {
        TargetReply { up: false, .. } => "does not answer ARP",
        TargetReply { draining: true, .. } => "is draining",
        TargetReply { weight: 0, .. } => "has weight 0",
        TargetReply { silent: true, .. } => "answers no TCP handshakes",
        TargetReply { open: false, .. } => "is unhealthy or has not acknowledged the current owner",
        _ => "now has a smaller share of the load-balancing table",
    }
}

fn delivery(target: &TargetReply, local: bool) -> String {
    let next_hop = target.mac.map(|mac| format!(" to MAC address {mac}")).unwrap_or_default();
    match target.delivery {
        _ if local => "delivered locally on this host, without using the inside network".to_owned(),
        Delivery::Clear => format!("sent over the inside network{next_hop}, without encapsulation"),
        Delivery::Nat => format!(
            "sent over the inside network{next_hop}, from a NAT address to the target's own address"
        ),
        Delivery::Marked => {
            format!("sent over the inside network{next_hop}, GUE-encapsulated and authenticated")
        }
    }
}

pub(super) const fn is_before_the_target(end: &Result<usize, DropReason>) -> bool {
    !matches!(end, Ok(_) | Err(DropReason::NeighbourUnresolved | DropReason::MarkKeyMissing))
}

fn finished(
    mut steps: Vec<Step>,
    end: &Result<usize, DropReason>,
    findings: &Findings,
    arrives: &str,
) -> Journey {
    let Ok(whole_max) = end else { return dropped(steps, end, findings) };
    steps.push(step("length", length(findings.length, *whole_max)));
    Journey {
        steps,
        outcome: format!("Packets go to {arrives}."),
        whole_max: u32::try_from(*whole_max).unwrap_or(u32::MAX),
        ..Journey::default()
    }
}

fn length(requested: usize, whole_max: usize) -> String {
    let longer = "are fragmented if the sender allows it, and otherwise dropped with an ICMP error (too_big)";
    match requested {
        0 => {
            format!("packets of up to {whole_max} bytes pass unfragmented; longer packets {longer}")
        }
        fits if fits <= whole_max => {
            format!("{fits}-byte packets pass unfragmented; the limit is {whole_max} bytes")
        }
        long => format!("{long}-byte packets exceed the limit of {whole_max} bytes and {longer}"),
    }
}

pub(super) fn dropped(
    steps: Vec<Step>,
    end: &Result<usize, DropReason>,
    findings: &Findings,
) -> Journey {
    let reason = end.err();
    let selectors = [DropReason::SelectorMismatch, DropReason::NoPolicy];
    let next_action = match reason {
        Some(DropReason::AccessDenied | DropReason::AccessDeniedToPeer)
            if !findings.ports_known =>
        {
            "specify the source and destination ports, because access rules may cover only some ports"
        }
        Some(reason) if selectors.contains(&reason) && findings.is_outside_tunnels => {
            "no connection has this source, and only VPN peers can reach this service; to admit other clients, run `holdfast service set NAME --direct-from PREFIX`"
        }
        Some(DropReason::DirectClosed) if findings.flow.ports().1 == 0 => {
            "specify the destination port"
        }
        Some(reason) if selectors.contains(&reason) && !findings.ports_known => {
            "specify the source and destination ports, because an SA's traffic selectors may cover only some ports"
        }
        Some(reason) => remedy(reason),
        None => "",
    };
    Journey {
        steps,
        drop_reason: reason.map(|reason| reason.name().to_owned()).unwrap_or_default(),
        outcome: reason.map(|reason| reason.description().to_owned()).unwrap_or_default(),
        next_action: next_action.to_owned(),
        whole_max: 0,
    }
}

/// Returns the fix that is suggested to the operator for packets that are dropped for `reason`.
const fn remedy(reason: DropReason) -> &'static str {
    match reason {
        DropReason::NotOwner | DropReason::LeaseExpired => {
            "run `holdfast status` and check that a majority of the members is connected"
        }
        DropReason::SelectorMismatch | DropReason::NoPolicy => {
            "run `holdfast sa list --wide` and check that the peer is connected and that its traffic selectors cover this flow; `holdfast refusals` shows why a login failed, such as a revoked certificate or a missing group; for a route-based tunnel, run `holdfast route list` and `holdfast bgp list`"
        }
        DropReason::UnknownSpi | DropReason::NoSa => {
            "run `holdfast status` to see whether SAs are still being loaded after a failover; if not, reconnect the peer"
        }
        DropReason::NotForUs => {
            "send to a service address, or set `addresses.inside_gateway` or `addresses.inside_hosts` to reach other addresses"
        }
        DropReason::AccessDenied => {
            "add the service or the network to `allow` of the peer's connection, before any `deny` entry that matches"
        }
        DropReason::AccessDeniedToPeer => {
            "add the sender's address and source port to `allow` of the receiving peer's connection"
        }
        DropReason::ConnectionDisabled => {
            "find the connection with `holdfast connection list`, and run `holdfast connection enable NAME`"
        }
        DropReason::PeerNotForwarded => {
            "set `forward_to_peers` in both connections if their peers should reach each other"
        }
        DropReason::NoRoute => {
            "set `addresses.inside_gateway`, or `addresses.inside_gateway_ipv6` for IPv6, to the router on the inside network"
        }
        DropReason::NoTarget => "run `holdfast target list`, then start or undrain a target",
        DropReason::NoService => {
            "specify the destination port, or run `holdfast service list` to see the protocols and ports of the services"
        }
        DropReason::NeighbourUnresolved => {
            "the first packet triggers an ARP or ND request; if the drops continue, check the next hop or the target"
        }
        DropReason::MarkKeyMissing => {
            "wait a moment: the key that authenticates GUE packets does not exist until the owner has first written to the replicated log"
        }
        DropReason::RangeExhausted => {
            "if the drops continue, run `holdfast cluster status` and check that a majority of the members is connected"
        }
        DropReason::SequenceEnd => {
            "wait while the SA is rekeyed; if the drops continue, check the peer"
        }
        DropReason::DirectClosed => {
            "run `holdfast service list` to see which TCP ports of this address admit direct clients"
        }
        DropReason::DirectSource => "add the client's network to `direct_from` of the service",
        DropReason::DirectPeerSource => {
            "connect through the tunnel, or from an address that no pool, site or learned route contains"
        }
        _ => "look up the drop reason in docs/drop-reasons.md",
    }
}
