//! Reports routing that involves more than one tunnel: backup tunnels, and traffic between peers.

use super::plan::Section;
use super::ranges;
use super::resources::Resources;
use holdfast_ipsec::AddressRange;
use std::collections::{BTreeMap, BTreeSet};

/// Prefixes up to this length mean "everything": `0.0.0.0/0`, its two halves, and `2000::/3`.
const CATCH_ALL_LENGTH_MAX: u8 = 3;
/// The maximum number of peer networks that the importer examines to find out whether one prefix of
/// `local_ts` covers the addresses of another peer.
const NETWORKS_COMPARED: usize = 64;

/// Adds remarks about backup tunnels and traffic between peers to the imported connections.
pub(super) fn report(sections: &mut [Section], resources: &Resources) {
    let usable: Vec<&Section> = sections.iter().filter(|it| it.is_usable()).collect();
    let networks = peer_networks(&usable, resources);
    let mut primaries = Primaries::new();
    let remarks: Vec<_> = usable
        .iter()
        .map(|it| [backup(it, &mut primaries), between_peers(it, &networks)])
        .collect();
    for (section, remarks) in sections.iter_mut().filter(|it| it.is_usable()).zip(remarks) {
        section.remarks.extend(remarks.into_iter().flatten());
    }
}

/// A map from each set of remote traffic selectors (`remote_ts`) to the first imported connection
/// that has it.
type Primaries<'a> = BTreeMap<BTreeSet<&'a String>, &'a Section>;

/// Returns the importer's remark for a connection that has the `remote_ts` of an earlier
/// connection.
fn backup<'a>(section: &'a Section, primaries: &mut Primaries<'a>) -> Option<String> {
    // Connections that accept any inner address from roaming peers are not backups of each other.
    let is_site = specific(&section.remote_ts).next().is_some()
        || !section.remote_ts.is_empty() && !section.options.remote_addresses.is_empty();
    if !is_site || section.routing.is_some() {
        return None;
    }
    let first = *primaries.entry(section.remote_ts.iter().collect()).or_insert(section);
    (first.sources.first() != section.sources.first()).then(|| {
        format!(
            "the connection {} has the same remote_ts; if this tunnel is its backup, set metric = 1 \
             here (see docs/peers.md)",
            first.name
        )
    })
}

/// Returns the networks and pools behind all tunnels, each with its description.
fn peer_networks(usable: &[&Section], resources: &Resources) -> BTreeMap<AddressRange, String> {
    let mut networks = BTreeMap::new();
    for pool in resources.needed_by(usable).pools {
        for range in specific(&pool.addresses) {
            networks.entry(range).or_insert_with(|| "addresses from a [[pool]]".to_owned());
        }
    }
    for section in usable {
        for range in specific(&section.remote_ts) {
            let whose = || format!("remote_ts of the connection {}", section.name);
            networks.entry(range).or_insert_with(whose);
        }
    }
    networks
}

/// Returns the importer's remark for a connection whose `local_ts` covers addresses of other peers.
fn between_peers(section: &Section, networks: &BTreeMap<AddressRange, String>) -> Option<String> {
    let own: BTreeSet<AddressRange> = specific(&section.remote_ts).collect();
    let (network, whose) = specific(&section.local_ts).find_map(|local| {
        let mut following =
            networks.range(AddressRange::only(local.first())..).take(NETWORKS_COMPARED);
        following.find(|(network, _)| local.covers(network) && !own.contains(*network))
    })?;
    Some(format!(
        "local_ts covers {network} ({whose}), but Holdfast does not forward between tunnels by \
         default; set forward_to_peers = true in both connections (see docs/access.md)"
    ))
}

/// Parses address prefixes and ranges, and skips catch-all prefixes such as `0.0.0.0/0`.
pub(super) fn specific(texts: &[String]) -> impl Iterator<Item = AddressRange> {
    let ranges = texts.iter().filter_map(|text| ranges::range(text));
    ranges.filter(|it| it.prefix_length().is_none_or(|length| length > CATCH_ALL_LENGTH_MAX))
}
