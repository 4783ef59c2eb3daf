//! The controller's care for the management links: it passes the members' addresses to the
//! transport, and reports what is missing or faulty.

use super::{Controller, ControllerError};
use crate::common::listening::AddressWatch;
use crate::common::log;
use crate::common::transport::{Candidates, LaneFault, LinkFault};
use crate::config::Config;
use holdfast_api::Problem;
use holdfast_cluster::MemberId;
use holdfast_control::Observations;
use holdfast_packet::Nanos;
use holdfast_replica::LinkAddresses;
use std::collections::{BTreeMap, BTreeSet};

/// The interval between two looks for missing addresses and members.
const CHECK_INTERVAL_MS: u64 = 1_000;

/// The things that a running member may still wait for.
#[derive(Debug)]
pub(super) struct Waits {
    addresses: Vec<AddressWatch>,
    /// The members that were not connected at the last check.
    absent: Vec<u64>,
    next_check: Nanos,
}

impl Waits {
    pub(super) fn new(now: Nanos, config: &Config) -> Self {
        let own = config.own_entry();
        let addresses = [
            ("this member's address", own.map(|it| it.address)),
            ("this member's second_address", own.and_then(|it| it.second_address)),
            ("targets.listen", config.traffic.as_ref().and_then(|it| it.agent_listen_address)),
        ];
        let watches = addresses.into_iter().filter_map(|(it, at)| Some(AddressWatch::new(it, at?)));
        let next_check = now.plus_ms(CHECK_INTERVAL_MS);
        Self { addresses: watches.collect(), absent: Vec::new(), next_check }
    }

    fn missing_addresses(&self) -> impl Iterator<Item = String> {
        self.addresses.iter().filter_map(AddressWatch::absence)
    }
}

impl Controller {
    pub(super) fn connect_to(
        &mut self,
        others: &BTreeMap<MemberId, LinkAddresses>,
        retired: &BTreeSet<MemberId>,
    ) {
        let links = [candidates(others, |it| &it.first), candidates(others, |it| &it.second)];
        self.parts.transport.set_members(links, retired.iter().map(|member| member.0).collect());
        self.parts.workers.set_alone(others.is_empty());
        self.update_guardian();
    }

    /// Passes new connections of the marks lanes to their thread.
    pub(super) fn update_lanes(&mut self) -> Result<(), ControllerError> {
        while let Some(channel) = self.parts.transport.poll_lent() {
            self.parts.marks.use_channel(channel).map_err(ControllerError::Marks)?;
        }
        Ok(())
    }

    /// Looks for what is missing, and tells the log and the service manager.
    pub(super) fn check_waits(&mut self, now: Nanos) {
        let (waits, transport) = (&mut self.waits, &mut self.parts.transport);
        if now < waits.next_check {
            return;
        }
        waits.next_check = now.plus_ms(CHECK_INTERVAL_MS);
        waits.addresses.iter_mut().for_each(AddressWatch::check);
        transport.check_lanes(now);
        let connected = transport.connected_members();
        let mut absent = transport.current_addresses();
        absent.retain(|member, _| !connected.contains(member));
        let mut lines: Vec<String> = waits.missing_addresses().collect();
        for (member, addresses) in &absent {
            let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
            let what = format!("waiting for member {member} at {}", addresses.join(" or "));
            if !waits.absent.contains(member) {
                log::info!(event = "waiting", member, "{what}");
            }
            lines.push(what);
        }
        waits.absent = absent.into_keys().collect();
        let line = lines.join("; ");
        self.service.set_status(if line.is_empty() { "running" } else { &line });
        self.record_cas(now);
        self.parts.growth.follow(self.parts.member.state().membership().records().len());
    }

    /// Adds the missing addresses and the faults of the links to the observations for a status.
    pub(super) fn observe_links(&self, seen: &mut Observations) {
        let absent =
            self.parts.machine.absences.iter().map(|what| match self.parts.workers.count() {
                0 => Problem::prerequisite_missing(what),
                _ => Problem::listen_address_missing(what),
            });
        seen.missing.extend(self.waits.missing_addresses().map(Problem::listen_address_missing));
        seen.missing.extend(absent);
        seen.failures.extend(self.parts.workers.merging_interfaces().map(Problem::lro_enabled));
        for fault in self.parts.transport.lane_faults() {
            match fault {
                LaneFault::Marks { member, link } => {
                    seen.failures.push(Problem::marks_link_down(member, link_name(link)));
                }
                LaneFault::Between(one, other) => seen.broken_pairs.push((one, other)),
            }
        }
        for fault in self.parts.transport.faults() {
            match fault {
                // Members get their second addresses one at a time, and each step waits for OK.
                LinkFault::NoSecondAddress { .. } => seen.remarks.push(describe(&fault)),
                _ => seen.failures.push(describe(&fault)),
            }
        }
    }
}

fn candidates(
    others: &BTreeMap<MemberId, LinkAddresses>,
    link: fn(&LinkAddresses) -> &Vec<String>,
) -> Candidates {
    let parse = |member: MemberId, address: &String| {
        let parsed = address.parse().ok();
        if parsed.is_none() {
            log::warn!(%member, address, "ignoring an address of member {member} that is not of the form IP:PORT");
        }
        parsed
    };
    let of = |member, all| link(all).iter().filter_map(|address| parse(member, address)).collect();
    others.iter().map(|(member, all)| (member.0, of(*member, all))).collect()
}

const fn link_name(link: u32) -> &'static str {
    if link == 1 { "management" } else { "second management" }
}

fn describe(fault: &LinkFault) -> Problem {
    match fault {
        LinkFault::CannotListen { address, error } => {
            Problem::second_link_unavailable(address, error)
        }
        LinkFault::NoSecondAddress { member } => Problem::second_link_missing(member),
        LinkFault::NarrowPath { member, link } => {
            Problem::management_path_narrow(link_name(*link), member)
        }
    }
}
