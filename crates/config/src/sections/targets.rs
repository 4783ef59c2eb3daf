//! Parses `[[target]]` and `[targets]`.

use super::ANY_ADDRESS;
use crate::machine::Machine;
use crate::read::{Section, flag, list, parsed, text};
use crate::{health_checks, target_id};
use holdfast_cluster::{MemberId, TargetId};
use holdfast_member::{Delivery, TargetConfig};
use holdfast_options::daemon as options;
use std::net::{IpAddr, SocketAddr};

pub(super) fn target(s: Section<'_, '_>) -> Option<TargetConfig> {
    let name = s.required(options::target::NAME, text);
    let address = s.required(options::target::ADDRESS, parsed::<IpAddr>(ANY_ADDRESS));
    const DELIVERIES: &[(&str, Delivery)] =
        &[("clear", Delivery::Clear), ("gue", Delivery::Marked), ("nat", Delivery::Nat)];
    let weight = s.number(options::target::WEIGHT).value;
    let delivery = s.keyword(options::target::DELIVERY, DELIVERIES).value;
    let follows_load = s.flag(options::target::WEIGHT_BY_LOAD);
    let grace_period_s: u32 = s.number(options::target::GRACE_PERIOD_S).value;
    let member = s.optional_number(options::target::MEMBER).map(|at| at.value);
    let check = health_checks::read(&s, &health_checks::OF_TARGET);
    let in_default_service = s.or(options::target::DEFAULT_SERVICE, true, flag).value;
    let slow_start_s: u32 = s.number(options::target::SLOW_START_S).value;
    s.finish();
    let name = name?.value;
    Some(TargetConfig {
        in_default_service,
        id: TargetId(target_id(&name)),
        name,
        address: address?.value,
        behind: None,
        weight,
        delivery,
        follows_load,
        grace_period_ms: u64::from(grace_period_s).saturating_mul(1_000),
        member: member.map(MemberId),
        check,
        slow_start_ms: u64::from(slow_start_s).saturating_mul(1_000),
    })
}

pub(super) fn expected_agents(s: &Section<'_, '_>) -> Vec<String> {
    s.get(options::targets::EXPECTED, list(text)).value
}

pub(super) fn agent_listen_address(s: Section<'_, '_>, machine: &Machine) -> Option<SocketAddr> {
    let form = "an IP address with a port, such as 10.0.0.1:7001";
    let listen = s.required(options::targets::LISTEN, |it| machine.listener(form, it));
    s.finish();
    listen.map(|at| at.value)
}
