//! Multicast Listener Discovery: MLDv1 (RFC 2710) and MLDv2 (RFC 3810). A host reports its groups so
//! that switches with MLD snooping forward neighbour solicitations to it.
//!
//! ```text
//!   0      1      2            4          6          8
//!   +------+------+------------+----------+----------+---------+-- only in MLDv2 -----------+--
//!   | 130  |  0   |  checksum  |  delay   | reserved |  group  | flags | interval | sources | ...
//!   +------+------+------------+----------+----------+---------+----------------------------+--
//!   | 131  |  0   |  checksum  |    0     | reserved |  group  |
//!   +------+------+------------+----------+----------+---------+----------------------------+--
//!   | 143  |  0   |  checksum  | reserved | records  | type | 0 | sources: 0 | group        | ...
//!   +------+------+------------+----------+----------+--------------------------------------+--
//! ```

use crate::WireError;
use crate::ethernet::{self, MacAddr, TYPE_IPV6};
use crate::field::{array_at, rest, u8_at, u16_at};
use crate::icmpv6;
use crate::ipv6::{self, PROTOCOL_ICMPV6};
use crate::ndp::{ALL_NODES, group_mac, link_local};
use std::net::Ipv6Addr;

/// The ICMPv6 type of a query of either version.
pub const TYPE_QUERY: u8 = 130;
/// The ICMPv6 type of an MLDv1 report (RFC 2710, 3.1).
const TYPE_REPORT_V1: u8 = 131;
/// The ICMPv6 type of an MLDv2 report (RFC 3810, 5.2).
pub const TYPE_REPORT: u8 = 143;
/// The multicast address of all MLDv2 routers. Snooping switches also process reports sent to it.
const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x16);
/// The MLDv2 record types that, with an empty source list, confirm and join a group for all sources
/// (RFC 3810, 5.2.12).
const MODE_IS_EXCLUDE: u8 = 2;
const CHANGE_TO_EXCLUDE: u8 = 4;
/// The Hop-by-Hop Options header before the ICMPv6 message: a Router Alert option for MLD (RFC
/// 2711, 2.1) and padding.
const ROUTER_ALERT: [u8; 8] = [PROTOCOL_ICMPV6, 0, OPTION_ROUTER_ALERT, 2, 0, 0, 1, 0];
const OPTION_PAD1: u8 = 0;
const OPTION_ROUTER_ALERT: u8 = 5;
/// The number of Hop-by-Hop options among which the Router Alert is sought.
const OPTIONS_MAX: usize = 8;
/// The protocol number of the Hop-by-Hop Options header, which precedes every MLD message.
pub const PROTOCOL_HOP_BY_HOP: u8 = 0;
/// The offset of the protocol in an IPv6 header.
const NEXT_HEADER: usize = 6;
/// The offset of the group, or of the first record in an MLDv2 report.
const BODY_AT: usize = 8;
/// The lengths of an MLDv1 message, of an MLDv2 query without sources, and of a record without sources.
const V1_LEN: usize = 24;
const V2_QUERY_LEN: usize = 28;
const RECORD_LEN: usize = 20;
/// The number of records that fit a packet on every link.
const RECORDS_MAX: usize =
    (ipv6::MIN_MTU - ipv6::HEADER_LEN - ROUTER_ALERT.len() - BODY_AT) / RECORD_LEN;

/// A router's or a switch's question for the listeners of one group, or of all groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Query {
    /// The group, or `None` in a general query.
    pub group: Option<Ipv6Addr>,
    /// Whether the querier understands only MLDv1.
    pub is_v1: bool,
}

impl Query {
    /// Parses the query in `packet`, and applies the checks of RFC 3810, 6.2 and 8.1. A list of sources
    /// is ignored, because the gateway listens to all sources.
    ///
    /// # Errors
    /// Returns [`WireError::Unsupported`] for other messages and for a query that may come from
    /// another link, [`WireError::BadChecksum`] if the checksum is wrong, and [`WireError::Truncated`]
    /// or [`WireError::BadLength`] if the length or the group is invalid.
    pub fn parse(packet: &ipv6::View<'_>) -> Result<Self, WireError> {
        let is_on_link = packet.hop_limit() == 1 && packet.source().is_unicast_link_local();
        if !is_query(packet) || !is_on_link || !has_router_alert(packet) {
            return Err(WireError::Unsupported);
        }

        let message = packet.payload();
        icmpv6::View::parse(message, packet.source(), packet.destination())?;
        let group = Ipv6Addr::from(array_at::<16>(message, BODY_AT).ok_or(WireError::Truncated)?);
        let is_v1 = message.len() == V1_LEN;
        let has_valid_length = is_v1 || message.len() >= V2_QUERY_LEN;
        let has_valid_group = group.is_unspecified() || group.is_multicast();
        if !has_valid_length || !has_valid_group {
            return Err(WireError::BadLength);
        }
        Ok(Self { group: group.is_multicast().then_some(group), is_v1 })
    }

    /// Builds the frame in which the querier with the MAC address `mac` asks for an immediate answer.
    #[must_use]
    pub fn frame(&self, mac: MacAddr) -> Vec<u8> {
        let mut message = v1_message(TYPE_QUERY, self.group.unwrap_or(Ipv6Addr::UNSPECIFIED));
        message.resize(if self.is_v1 { V1_LEN } else { V2_QUERY_LEN }, 0);
        frame_of(mac, self.group.unwrap_or(ALL_NODES), message)
    }
}

/// Returns whether a packet is a query. Does not validate the query.
#[must_use]
pub fn is_query(packet: &ipv6::View<'_>) -> bool {
    message_type(packet) == Some(TYPE_QUERY)
}

fn message_type(packet: &ipv6::View<'_>) -> Option<u8> {
    let is_whole = packet.protocol() == PROTOCOL_ICMPV6 && packet.fragment().is_none();
    packet.payload().first().copied().filter(|_| is_whole)
}

fn has_router_alert(packet: &ipv6::View<'_>) -> bool {
    if u8_at(packet.bytes(), NEXT_HEADER) != PROTOCOL_HOP_BY_HOP {
        return false;
    }

    let header = rest(packet.bytes(), ipv6::HEADER_LEN);
    let header_len = (usize::from(u8_at(header, 1)) + 1) * 8;
    let mut options = header.get(2..header_len).unwrap_or_default();
    for _ in 0..OPTIONS_MAX {
        options = match *options {
            [OPTION_ROUTER_ALERT, 2, _, _, ..] => return u16_at(options, 2) == 0,
            [OPTION_PAD1, ..] => rest(options, 1),
            [_, len, ..] => rest(options, 2 + usize::from(len)),
            _ => return false,
        };
    }
    false
}

/// The form in which a host reports its groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Report {
    /// An MLDv1 report for each group.
    V1,
    /// An MLDv2 report that joins the groups.
    Join,
    /// An MLDv2 report that answers a query.
    Answer,
}

impl Report {
    /// Builds the frames in which the host with the MAC address `mac` reports `groups`.
    #[must_use]
    pub fn frames(self, mac: MacAddr, groups: &[Ipv6Addr]) -> Vec<Vec<u8>> {
        let v1 = |group: &Ipv6Addr| frame_of(mac, *group, v1_message(TYPE_REPORT_V1, *group));
        let record_type = match self {
            Self::V1 => return groups.iter().map(v1).collect(),
            Self::Join => CHANGE_TO_EXCLUDE,
            Self::Answer => MODE_IS_EXCLUDE,
        };
        let v2 = |some: &[Ipv6Addr]| frame_of(mac, ALL_ROUTERS, v2_report(record_type, some));
        groups.chunks(RECORDS_MAX).map(v2).collect()
    }
}

fn v1_message(message_type: u8, group: Ipv6Addr) -> Vec<u8> {
    let mut message = vec![message_type, 0, 0, 0, 0, 0, 0, 0];
    message.extend(group.octets());
    message
}

/// Returns a report of at most [`RECORDS_MAX`] groups, without its checksum.
fn v2_report(record_type: u8, groups: &[Ipv6Addr]) -> Vec<u8> {
    let mut message = vec![TYPE_REPORT, 0, 0, 0, 0, 0];
    message.extend((groups.len() as u16).to_be_bytes());
    for group in groups {
        message.extend([record_type, 0, 0, 0]);
        message.extend(group.octets());
    }
    message
}

fn frame_of(mac: MacAddr, to: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let source = link_local(mac);
    let sum = icmpv6::sum(&message, source, to).finish();
    message.splice(2..4, sum.to_be_bytes());

    let payload_len = ROUTER_ALERT.len() + message.len();
    let header = ipv6::Repr::new(source, to, PROTOCOL_HOP_BY_HOP, payload_len);
    let header = ipv6::Repr { hop_limit: 1, ..header }.bytes();
    let destination = group_mac(to);
    let link = ethernet::Repr { destination, source: mac, ether_type: TYPE_IPV6 }.bytes();
    [&link[..], &header, &ROUTER_ALERT, &message].concat()
}

/// Returns whether a packet is a report of either version. Does not validate the report.
#[must_use]
pub fn is_report(packet: &ipv6::View<'_>) -> bool {
    matches!(message_type(packet), Some(TYPE_REPORT | TYPE_REPORT_V1))
}

/// Returns the multicast groups listed in a [report](is_report). Assumes that the records list no
/// sources.
pub fn groups(packet: &ipv6::View<'_>) -> impl Iterator<Item = Ipv6Addr> {
    let is_v1 = message_type(packet) == Some(TYPE_REPORT_V1);
    let record_len = if is_v1 { V1_LEN - BODY_AT } else { RECORD_LEN };
    let records = rest(packet.payload(), BODY_AT).chunks_exact(record_len);
    let group = |record: &[u8]| record.last_chunk::<16>().copied().map(Ipv6Addr::from);
    records.filter_map(group).collect::<Vec<_>>().into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ndp::solicited_node;

    const MAC: MacAddr = MacAddr([2, 0, 0, 0, 0, 1]);
    const GROUP: Ipv6Addr = solicited_node(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 7));

    fn packet_in(frame: &[u8]) -> ipv6::View<'_> {
        ipv6::View::parse(&frame[ethernet::HEADER_LEN..]).unwrap()
    }

    #[test]
    fn mld_report_lists_every_group_and_round_trips() {
        let groups = ["2001:db8::100", "fd00::7"].map(|it| solicited_node(it.parse().unwrap()));
        for (report, record_type) in [(Report::Join, 4), (Report::Answer, 2)] {
            let frames = report.frames(MAC, &groups);
            assert_eq!(frames.len(), 1);
            let link = ethernet::View::parse(&frames[0]).unwrap();
            assert_eq!(link.destination(), MacAddr([0x33, 0x33, 0, 0, 0, 0x16]));
            let packet = packet_in(&frames[0]);
            assert!(is_report(&packet));
            assert_eq!((packet.source(), packet.hop_limit()), (link_local(MAC), 1));
            let message = packet.payload();
            icmpv6::View::parse(message, packet.source(), packet.destination()).expect("its sum");
            assert_eq!(message[6..9], [0, 2, record_type]);
            assert_eq!(super::groups(&packet).collect::<Vec<_>>(), groups);
        }
    }

    #[test]
    fn mldv1_report_is_sent_to_its_group() {
        let frames = Report::V1.frames(MAC, &[GROUP]);
        let packet = packet_in(&frames[0]);
        assert!(is_report(&packet) && has_router_alert(&packet));
        assert_eq!((packet.destination(), packet.payload()[0]), (GROUP, 131));
        assert_eq!(groups(&packet).collect::<Vec<_>>(), [GROUP]);
    }

    #[test]
    fn report_of_many_groups_is_split_at_the_minimum_mtu() {
        let frames = Report::Join.frames(MAC, &[GROUP; 100]);
        assert!(frames.iter().all(|it| packet_in(it).total_len() <= ipv6::MIN_MTU));
        assert_eq!(frames.iter().map(|it| groups(&packet_in(it)).count()).sum::<usize>(), 100);
    }

    #[test]
    fn general_and_group_specific_queries_of_both_versions_are_parsed() {
        for group in [None, Some(GROUP)] {
            for is_v1 in [true, false] {
                let query = Query { group, is_v1 };
                assert_eq!(Query::parse(&packet_in(&query.frame(MAC))), Ok(query));
            }
        }
    }

    #[test]
    fn queries_that_fail_rfc_3810_validation_are_rejected() {
        let valid = Query { group: None, is_v1: false }.frame(MAC);
        // The hop limit, the source address, the Router Alert option, and the message.
        for (at, value, error) in [
            (21, 2, WireError::Unsupported),
            (22, 0x20, WireError::Unsupported),
            (56, 1, WireError::Unsupported),
            (67, 1, WireError::BadChecksum),
        ] {
            let mut frame = valid.clone();
            frame[at] = value;
            assert_eq!(Query::parse(&packet_in(&frame)), Err(error), "{at}");
        }

        for (group, len) in [(GROUP, V1_LEN + 2), (Ipv6Addr::LOCALHOST, V1_LEN)] {
            let mut message = v1_message(TYPE_QUERY, group);
            message.resize(len, 0);
            let frame = frame_of(MAC, ALL_NODES, message);
            assert_eq!(Query::parse(&packet_in(&frame)), Err(WireError::BadLength));
        }
    }
}
