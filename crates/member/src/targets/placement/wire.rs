//! The wire format of flow placement lists.

use crate::generated::{PlacedFlow, PlacementPart, PlacementRequest, Weight};
use crate::limits;
use holdfast_packet::{Flow, FlowKey, FlowKeyV6};
use std::net::IpAddr;

/// A standby's request for a part of the owner's list of flows whose targets differ from the Maglev
/// table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ListRequest {
    /// The ID of the owner's list of flows whose targets differ from the Maglev table.
    pub(crate) number: u64,
    /// The index of the requested part of the list of flow-to-target assignments, from 0.
    pub(crate) part: u32,
}

/// One message of the owner's list of flows whose targets differ from the Maglev table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Part {
    /// The ID of the owner's list of flows whose targets differ from the Maglev table.
    pub(crate) number: u64,
    /// The index of this part of the list of flow-to-target assignments, from 0.
    pub(crate) part: u32,
    /// Whether this is the last part of the list of flow-to-target assignments.
    pub(crate) last: bool,
    /// The ID and weight of each target in the Maglev table; only in the first part.
    pub(crate) weights: Vec<(u64, u32)>,
    /// The digest of the named services that the list of flow-to-target assignments was made for; 0
    /// if there are none.
    pub(crate) services_digest: u64,
    /// The IDs and weights of some of the backends that get new flows of named services.
    pub(crate) backends: Vec<(u64, u32)>,
    /// The flows that deviate from the Maglev table, each with the ID of its target.
    pub(crate) elsewhere: Vec<(Flow, u64)>,
    /// The IDs of the draining targets whose open flows are all on the list; only in the last part.
    pub(crate) fully_listed: Vec<u64>,
}

impl ListRequest {
    pub(crate) const fn to_wire(self) -> PlacementRequest {
        PlacementRequest { number: self.number, part: self.part }
    }

    pub(crate) const fn from_wire(wire: &PlacementRequest) -> Self {
        Self { number: wire.number, part: wire.part }
    }
}

impl Part {
    pub(crate) fn to_wire(&self) -> PlacementPart {
        let weight = |(target, weight): &(u64, u32)| Weight { target: *target, weight: *weight };
        PlacementPart {
            number: self.number,
            part: self.part,
            last: self.last,
            weights: self.weights.iter().map(weight).collect(),
            services_digest: self.services_digest,
            backends: self.backends.iter().map(weight).collect(),
            elsewhere: self.elsewhere.iter().map(PlacedFlow::of).collect(),
            fully_listed: self.fully_listed.clone(),
        }
    }

    /// Decodes a part of the list of flow-to-target assignments. Returns `None` if a flow is
    /// malformed or the part exceeds the size limits.
    pub(crate) fn from_wire(wire: &PlacementPart) -> Option<Self> {
        let is_bounded = wire.weights.len() <= limits::TARGETS_MAX
            && wire.fully_listed.len() <= limits::TARGETS_MAX
            && wire.backends.len() <= limits::BACKEND_WEIGHTS_PER_PART
            && wire.elsewhere.len() <= limits::PLACEMENTS_PER_PART;
        let elsewhere = wire.elsewhere.iter().filter(|_| is_bounded).map(PlacedFlow::read);
        let elsewhere = elsewhere.collect::<Option<Vec<_>>>()?;
        is_bounded.then(|| Self {
            number: wire.number,
            part: wire.part,
            last: wire.last,
            weights: wire.weights.iter().map(|wire| (wire.target, wire.weight)).collect(),
            services_digest: wire.services_digest,
            backends: wire.backends.iter().map(|wire| (wire.target, wire.weight)).collect(),
            elsewhere,
            fully_listed: wire.fully_listed.clone(),
        })
    }
}

impl PlacedFlow {
    pub(super) fn of((flow, target): &(Flow, u64)) -> Self {
        let octets = |address: IpAddr| match address {
            IpAddr::V4(address) => address.octets().to_vec(),
            IpAddr::V6(address) => address.octets().to_vec(),
        };
        let ((source, destination), (source_port, destination_port)) =
            (flow.addresses(), flow.ports());
        Self {
            source: octets(source),
            destination: octets(destination),
            protocol: flow.protocol().into(),
            source_port: source_port.into(),
            destination_port: destination_port.into(),
            target: *target,
        }
    }

    pub(super) fn read(&self) -> Option<(Flow, u64)> {
        let protocol = u8::try_from(self.protocol).ok()?;
        let src_port = u16::try_from(self.source_port).ok()?;
        let dst_port = u16::try_from(self.destination_port).ok()?;
        let (source, destination) = (self.source.as_slice(), self.destination.as_slice());
        let flow = match (<[u8; 4]>::try_from(source), <[u8; 4]>::try_from(destination)) {
            (Ok(src), Ok(dst)) => {
                Flow::V4(FlowKey { src: src.into(), dst: dst.into(), protocol, src_port, dst_port })
            }
            _ => Flow::V6(FlowKeyV6 {
                src: <[u8; 16]>::try_from(source).ok()?.into(),
                dst: <[u8; 16]>::try_from(destination).ok()?.into(),
                protocol,
                src_port,
                dst_port,
            }),
        };
        Some((flow, self.target))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::succession::messages::MemberMessage;
    use std::net::{Ipv4Addr, Ipv6Addr};

    fn part() -> Part {
        let (src, dst) = (Ipv4Addr::new(10, 77, 0, 5), Ipv4Addr::new(198, 51, 100, 100));
        let four = FlowKey { src, dst, protocol: 6, src_port: 40_000, dst_port: 443 };
        let (src, dst) = (Ipv6Addr::LOCALHOST, Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1));
        let six = FlowKeyV6 { src, dst, protocol: 17, src_port: 53, dst_port: 53 };
        Part {
            number: 7 << 32 | 1,
            part: 0,
            last: true,
            weights: vec![(1, 1), (u64::MAX, 100)],
            services_digest: 5,
            backends: vec![(9, 4)],
            fully_listed: vec![3],
            elsewhere: vec![(Flow::V4(four), u64::MAX), (Flow::V6(six), 1)],
        }
    }

    #[test]
    fn flow_assignment_message_round_trips_and_a_malformed_flow_is_rejected() {
        let part = part();
        let mut wire = part.to_wire();
        assert_eq!(Part::from_wire(&wire), Some(part));
        wire.elsewhere[1].source.pop();
        assert_eq!(Part::from_wire(&wire), None);
    }

    #[test]
    fn largest_batch_of_flow_assignments_fits_in_one_member_message() {
        let Part { elsewhere, .. } = part();
        let longest = Part {
            weights: vec![(u64::MAX, u32::MAX); limits::TARGETS_MAX],
            backends: vec![(u64::MAX, u32::MAX); limits::BACKEND_WEIGHTS_PER_PART],
            elsewhere: vec![elsewhere[1]; limits::PLACEMENTS_PER_PART],
            fully_listed: vec![u64::MAX; limits::TARGETS_MAX],
            ..part()
        };
        let message = MemberMessage::Placements(longest);
        assert_eq!(MemberMessage::decode(&message.encode()), Some(message));
    }
}
