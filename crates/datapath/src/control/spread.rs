//! What decides over the target of a new connection.

use holdfast_ipsec::{Spd, Spi};
use holdfast_packet::Flow;

/// Which connections meet at one target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Spread {
    /// None: each goes by itself.
    #[default]
    Connection,
    /// Those from one inner address.
    Peer,
    /// Those of one peer by who it proved to be, whatever addresses it has, now or the next time.
    Identity,
}

/// Who is behind the remote addresses of a Child SA.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Behind {
    /// The SA, by its inbound SPI.
    pub spi: Spi,
    /// A digest of its peer's identity.
    pub identity: u32,
}

impl Spread {
    /// The place of a connection in the table of targets; `flow` leads to the service. One whose peer is not among the
    /// `identities` goes by its address.
    #[must_use]
    pub fn hash(self, flow: &Flow, seed: u64, identities: &Spd<Behind>) -> u64 {
        let behind = match (self, flow) {
            (Self::Connection, _) => return flow.hash(seed),
            (Self::Peer, _) => None,
            (Self::Identity, Flow::V4(flow)) => identities.lookup(&flow.reversed()),
            (Self::Identity, Flow::V6(flow)) => identities.lookup_v6(&flow.reversed()),
        };
        behind.map_or_else(|| flow.of_source().hash(seed), |behind| behind.identity.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_ipsec::{Selectors, TrafficSelector};
    use holdfast_packet::FlowKey;
    use std::collections::BTreeSet;
    use std::net::Ipv4Addr;

    const ANN: [u8; 4] = [10, 77, 0, 1];
    const BOB: [u8; 4] = [10, 77, 0, 2];

    fn places(spread: Spread, of: [u8; 4], identities: &Spd<Behind>) -> BTreeSet<u64> {
        let flows = (1_000..1_050).map(|src_port| FlowKey {
            src: of.into(),
            dst: [198, 51, 100, 100].into(),
            protocol: 6,
            src_port,
            dst_port: 80 + src_port % 2,
        });
        flows.map(|flow| spread.hash(&Flow::V4(flow), 7, identities)).collect()
    }

    #[test]
    fn connections_of_one_peer_have_one_place_where_peers_are_spread() {
        let places = |spread, of| places(spread, of, &Spd::new());
        assert_eq!(places(Spread::Peer, ANN).len(), 1);
        assert_ne!(places(Spread::Peer, ANN), places(Spread::Peer, BOB));
        assert_eq!(places(Spread::Connection, ANN).len(), 50);
    }

    #[test]
    fn connections_of_one_identity_have_one_place_from_all_its_addresses() {
        const ANNS_OTHER: [u8; 4] = [10, 78, 0, 9];
        let mut identities = Spd::new();
        for (spi, address, identity) in [(300, ANN, 1), (301, ANNS_OTHER, 1), (302, BOB, 2)] {
            let local = vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
            let remote = vec![TrafficSelector::host(address.into())];
            let behind = Behind { spi: Spi::new(spi).unwrap(), identity };
            identities.insert(Selectors { local, remote }, behind);
        }
        let of = |address| places(Spread::Identity, address, &identities);
        assert_eq!(of(ANN).len(), 1);
        assert_eq!(of(ANN), of(ANNS_OTHER));
        assert_ne!(of(ANN), of(BOB));
        let stranger = [10, 77, 0, 3];
        assert_eq!(of(stranger), places(Spread::Peer, stranger, &identities));
    }
}
