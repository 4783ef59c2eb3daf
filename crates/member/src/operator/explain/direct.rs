//! Describes for an operator how the packets of a direct client are handled.

use super::Findings;
use super::journey::{dropped, is_before_the_target, known, step, target_reason};
use holdfast_api::{Journey, Step};
use holdfast_ipsec::DropReason;
use holdfast_packet::ipv4::PROTOCOL_ICMP;
use holdfast_packet::ipv6::PROTOCOL_ICMPV6;

pub(super) fn to_target(findings: &Findings) -> Journey {
    let end = &findings.explanation.to_target;
    let mut steps = Vec::from_iter(findings.named.iter().map(|it| step("service", &it.name)));
    steps.extend(admission(findings));
    if is_before_the_target(end) {
        return dropped(steps, end, findings);
    }

    if matches!(findings.flow.protocol(), PROTOCOL_ICMP | PROTOCOL_ICMPV6) {
        steps.push(step("way", "the owner answers pings itself, whether or not a target is up"));
        return finished(steps, findings, "the owner");
    }

    let Some(target) = &findings.target else {
        let outcome = "Packets go to a target; which target depends on their source port.";
        return Journey { steps, outcome: outcome.to_owned(), ..Journey::default() };
    };
    if findings.explanation.direct_nat.is_none() {
        steps.push(step("flow", known(findings)));
    }
    steps.push(step("target", format!("{}: {}", target.name, target_reason(findings))));

    let way = match findings.explanation.direct_nat {
        Some(nat) => format!("NAT: sent from a port of {nat} to the target's own address"),
        None => "direct return: sent unchanged to the target's MAC address".to_owned(),
    };
    steps.push(step("way", way));

    let mut journey = finished(steps, findings, &target.name);
    if let Some(silence) = findings.silence.as_ref().filter(|_| end.is_ok()) {
        journey.outcome = format!("Packets go to {}, but {}.", target.name, silence.what);
        journey.next_action.clone_from(&silence.next_action);
    }
    journey
}

/// Describes the replies, unless no packet reaches a known target.
pub(super) fn to_client(findings: &Findings) -> Option<Journey> {
    let target = findings.target.as_ref().filter(|_| findings.explanation.to_target.is_ok())?;
    let (client, service) = findings.flow.addresses();

    let Some(nat) = findings.explanation.direct_nat else {
        let way =
            format!("direct return: {} replies from {service} by its own routes", target.name);
        let outcome = "Packets do not pass the gateway.".to_owned();
        return Some(Journey { steps: vec![step("way", way)], outcome, ..Journey::default() });
    };

    let steps = vec![
        step("nat", format!("replies for {nat} are translated to {client}, from {service}")),
        step("way", "sent to the MAC address from which the client's SYN came"),
    ];
    Some(finished(steps, findings, &format!("the client {client}")))
}

/// Names the prefix that admits the client.
fn admission(findings: &Findings) -> Option<Step> {
    let (source, _) = findings.flow.addresses();
    let direct = findings.named.as_ref()?.direct.as_ref()?;
    let found = match direct.from.iter().find(|it| it.contains(source)) {
        _ if findings.explanation.to_target == Err(DropReason::DirectPeerSource) => {
            format!("denied, because {source} belongs to a peer or to the cluster")
        }
        Some(it) => format!("`direct_from` lists {}/{}", it.address, it.length),
        None => format!("denied, because no prefix in `direct_from` contains {source}"),
    };
    Some(step("admission", found))
}

fn finished(steps: Vec<Step>, findings: &Findings, arrives: &str) -> Journey {
    let end = &findings.explanation.to_target;
    let Ok(whole_max) = end else { return dropped(steps, end, findings) };

    Journey {
        steps,
        outcome: format!("Packets go to {arrives}."),
        whole_max: u32::try_from(*whole_max).unwrap_or(u32::MAX),
        ..Journey::default()
    }
}
