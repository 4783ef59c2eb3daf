//! Parses the IP protocols and port ranges of services and access rules.

use holdfast_api::quoted;
use holdfast_packet::ipv4::{PROTOCOL_ICMP, PROTOCOL_TCP, PROTOCOL_UDP};
use holdfast_packet::ipv6::PROTOCOL_ICMPV6;

/// The IP protocols whose port numbers the data path reads from packets.
pub(super) const WITH_PORTS: [u8; 2] = [PROTOCOL_TCP, PROTOCOL_UDP];

const NAMES: [(&str, u8); 8] = [
    ("tcp", PROTOCOL_TCP),
    ("udp", PROTOCOL_UDP),
    ("icmp", PROTOCOL_ICMP),
    ("icmpv6", PROTOCOL_ICMPV6),
    ("gre", 47),
    ("esp", 50),
    ("ah", 51),
    ("sctp", 132),
];

/// Parses the name or the number of an IP protocol.
pub(super) fn protocol(text: &str) -> Result<u8, String> {
    let named = NAMES.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|it| it.1);
    named.or_else(|| text.parse().ok().filter(|number| *number > 0)).ok_or_else(|| {
        let names = NAMES.map(|(name, _)| name).join(", ");
        format!("{} is not a protocol; use {names} or a number from 1 to 255", quoted(&text))
    })
}

/// Returns the name of an IP protocol, or its number if it has no name in the configuration.
pub(super) fn name_of(protocol: u8) -> String {
    let named = NAMES.iter().find(|(_, number)| *number == protocol);
    named.map_or_else(|| format!("protocol {protocol}"), |(name, _)| (*name).to_owned())
}

/// Parses a port, or an inclusive range such as `8000-8010`.
pub(super) fn port_range(text: &str) -> Result<(u16, u16), String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let range = first.trim().parse().ok().zip(last.trim().parse().ok());
    range.filter(|(first, last)| (1..=*last).contains(first)).ok_or_else(|| {
        format!(
            "{} is not a port from 1 to 65535 or an ascending range such as 8000-8010",
            quoted(&text)
        )
    })
}
