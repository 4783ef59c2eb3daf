//! Finds the addresses of the peers behind source NAT, for the kernel, which knows no SAs.

use holdfast_datapath::ConnectionNetworks;
use holdfast_ipsec::AddressRange;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

/// Returns, in order, the ranges in which the narrowest network has source NAT. Source NAT wins if
/// connections share a network. To save rules, a range also covers the gaps that no peer can have.
pub(super) fn hidden_ranges(networks: &ConnectionNetworks) -> Vec<RangeInclusive<Ipv4Addr>> {
    let mut edges = Vec::new();
    for (index, (connection, range)) in networks.remote.iter().enumerate() {
        let AddressRange::V4(first, last) = *range else { continue };
        let is_open = !networks.translated.contains(connection);
        let [first, last] = [first, last].map(|it| u64::from(it.to_bits()));
        edges.extend([first, last + 1].map(|at| (at, (range.span(), is_open, index))));
    }
    edges.sort_unstable();

    // The networks that contain the addresses between two edges. The first of them decides.
    let mut around = BTreeSet::new();
    let (mut hidden, mut current) = (Vec::new(), None::<RangeInclusive<Ipv4Addr>>);
    for &[(at, network), (next, _)] in edges.array_windows() {
        if !around.remove(&network) {
            around.insert(network);
        }
        let Some(&(_, is_open, _)) = around.first().filter(|_| at < next) else { continue };

        if is_open {
            hidden.extend(current.take());
        } else {
            let [first, last] = [at, next - 1].map(|it| Ipv4Addr::from_bits(it as u32));
            current = Some(current.map_or(first, |it| *it.start())..=last);
        }
    }
    hidden.extend(current);
    hidden
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn narrowest_network_decides_whether_an_address_is_hidden() {
        let address = |host| Ipv4Addr::new(255, 255, 255, host);
        let (open, nat) = (0, 1);
        for (remote, expected) in [
            (vec![(open, 1, 9)], vec![]),
            (vec![(nat, 1, 9), (nat, 20, 255)], vec![(1, 255)]),
            (vec![(nat, 1, 9), (open, 4, 5)], vec![(1, 3), (6, 9)]),
            (vec![(open, 1, 9), (nat, 4, 4)], vec![(4, 4)]),
            (vec![(open, 1, 9), (nat, 1, 9), (open, 10, 19)], vec![(1, 9)]),
        ] {
            let range = |(it, first, last)| (it, AddressRange::V4(address(first), address(last)));
            let networks = ConnectionNetworks {
                remote: remote.into_iter().map(range).collect(),
                translated: [nat].into(),
                ..ConnectionNetworks::default()
            };
            let expected = expected.into_iter().map(|(first, last)| address(first)..=address(last));
            assert_eq!(hidden_ranges(&networks), Vec::from_iter(expected));
        }
    }
}
