//! Describes for an operator how `map_local` and `source_nat` translate a flow.

use super::journey::step;
use crate::Connection;
use holdfast_api::Step;
use std::net::{IpAddr, Ipv4Addr};

/// The lines about one translation, for packets from the peer and for packets to it.
#[derive(Debug, Default)]
pub(super) struct Translation {
    pub(super) from_peer: Option<Step>,
    pub(super) to_peer: Option<Step>,
}

impl Translation {
    fn new(what: &str, from_peer: String, to_peer: String) -> Self {
        Self { from_peer: Some(step(what, from_peer)), to_peer: Some(step(what, to_peer)) }
    }

    /// Describes the address under which a connection's peers see the host `inside`.
    pub(super) fn of_local(connection: &Connection, inside: IpAddr) -> Option<Self> {
        let maps = &connection.local_maps;
        if let Some(seen) = maps.to_peer(inside) {
            return Some(Self::new(
                "mapping",
                format!("`map_local` translates the destination {seen} to {inside}"),
                format!("`map_local` translates the source {inside} to {seen}"),
            ));
        }
        let shared = maps.shared_address(inside)?;
        Some(Self::new(
            "mapping",
            format!(
                "`map_local` translates replies for {shared} to {inside}; the peer cannot open this flow"
            ),
            format!("`map_local` translates the source {inside} to a port of {shared}"),
        ))
    }

    /// Describes the source NAT of a routed flow from `source` to one of the cluster's `addresses`.
    pub(super) fn of_source(
        connection: &Connection,
        source: IpAddr,
        addresses: &[Ipv4Addr],
    ) -> Option<Self> {
        let usable = addresses.iter().filter(|it| connection.source_nat.allows(**it));
        let to = usable.map(ToString::to_string).collect::<Vec<_>>().join(" or ");
        (source.is_ipv4() && !to.is_empty()).then(|| {
            Self::new(
                "nat",
                format!("`source_nat` translates the source {source} to a port of {to}"),
                format!("`source_nat` translates replies for {to} to {source}"),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SourceNat;
    use holdfast_ipsec::{AddressRange, LocalMaps, ManyToOne, PrefixMap};

    #[test]
    fn explanation_names_only_the_translations_that_apply_to_a_flow() {
        let host = |last| Ipv4Addr::new(10, 0, 0, last);
        let range = |first, last| AddressRange::V4(host(first), host(last));
        let text = |it: Option<Translation>| Some(it?.from_peer?.found);
        let source =
            |it: &Connection| text(Translation::of_source(it, host(7).into(), &[host(8), host(9)]));
        let mut connection = Connection::new("partner", b"key"[..].into());
        assert_eq!(source(&connection), None);
        connection.source_nat = SourceNat::Only(vec![host(9)]);
        assert!(source(&connection).unwrap().ends_with("10.0.0.7 to a port of 10.0.0.9"));
        connection.local_maps = LocalMaps::new(
            vec![PrefixMap { peer: range(101, 101), mapped: range(1, 1) }],
            &[ManyToOne { inside: range(0, 3), address: host(102) }],
        );
        let local = |last| text(Translation::of_local(&connection, host(last).into()));
        assert!(local(1).unwrap().ends_with("destination 10.0.0.101 to 10.0.0.1"));
        assert!(local(2).unwrap().contains("replies for 10.0.0.102 to 10.0.0.2"));
        assert_eq!(local(4), None);
    }
}
