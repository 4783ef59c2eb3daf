//! Keeps the pools of a restored gateway away from the new machine's networks.
//!
//! A restore must not refuse such a pool, and a user must not get a neighbor's address (invariant 10).

use crate::cli::host_setup::network::subnet;
use crate::config::edit::Entry;
use crate::config::shared::text_of;
use crate::config::{Prefix, parse_prefix};
use holdfast_api::quoted;
use holdfast_cluster::SettingMap;
use holdfast_options::daemon::pool;
use std::net::Ipv4Addr;

/// The prefix length of the unused blocks that [`super::choose::pool`] finds.
const FREE_BLOCK_LENGTH: u8 = 16;

/// Moves each range that overlaps one of the `networks`, or else reserves the overlap. `find_free`
/// returns the start of a block that has none of the given addresses. Returns the old and new ranges.
pub(super) fn avoid(
    settings: &mut SettingMap,
    networks: &[(Prefix, &str)],
    find_free: impl Fn(&[Ipv4Addr]) -> Option<Ipv4Addr>,
    notes: &mut Vec<String>,
) -> Vec<(Prefix, Prefix)> {
    let mut moves = Vec::new();
    let mut named = addresses_in(settings);

    for mut entry in Entry::all(settings, pool::SECTION) {
        let (name, mut reserved) = (entry.name().to_owned(), entry.items(pool::RESERVED).to_vec());

        for item in entry.items_mut(pool::ADDRESSES).into_iter().flatten() {
            let Some((first, last)) = item.as_str().and_then(ends) else { continue };
            let hit =
                networks.iter().filter(|(it, _)| it.network() <= last && first <= it.broadcast());
            let Some((network, interface)) = hit.clone().next() else { continue };
            let fault = format!("pool {} overlaps {network} on {interface}", quoted(&name));

            // Rules and fixed addresses that name the range would not follow it.
            let mentions = named.iter().filter(|it| (first..=last).contains(*it)).count();
            let old = item.as_str().and_then(|it| parse_prefix(it).ok());
            if let Some(old) =
                old.filter(|it| mentions == 1 && it.prefix_len() >= FREE_BLOCK_LENGTH)
                && let Some(new) =
                    find_free(&named).and_then(|it| subnet(it, old.prefix_len().into()))
            {
                *item = new.to_string().into();
                named.push(new.network());
                moves.push((old, new));
                notes.push(format!(
                    "{fault}, so it moves from {old} to {new}; adapt any routes and firewall rules for it"
                ));
                continue;
            }

            let from = hit.clone().fold(last, |least, (it, _)| least.min(it.network())).max(first);
            let to = hit.fold(first, |most, (it, _)| most.max(it.broadcast())).min(last);
            reserved.push(format!("{from}-{to}").into());
            notes.push(format!(
                "{fault}, so {from} to {to} are reserved and not leased; give the pool other addresses, also in the settings that name them"
            ));
        }

        entry.update(pool::RESERVED, Some(reserved).filter(|it| !it.is_empty()));
        entry.store(settings);
    }
    moves
}

/// Returns the first and the last address of an IPv4 prefix or range.
fn ends(text: &str) -> Option<(Ipv4Addr, Ipv4Addr)> {
    match text.split_once('-') {
        Some((first, last)) => first.trim().parse().ok().zip(last.trim().parse().ok()),
        None => parse_prefix(text).ok().map(|it| (it.network(), it.broadcast())),
    }
}

fn addresses_in(settings: &SettingMap) -> Vec<Ipv4Addr> {
    let is_separator = |it: char| !it.is_ascii_digit() && it != '.';
    let words = settings.values().flat_map(|it| text_of(it).split(is_separator));
    words.filter_map(|it| it.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::shared::Document;

    #[test]
    fn restored_pool_that_other_settings_name_stays_and_leases_no_neighbors_address() {
        let text =
            "[[pool]]\nname = 'p'\naddresses = ['10.9.0.0/23']\nfixed = { ann = '10.9.0.7' }";
        let mut settings = Document::parse(text, "/".as_ref()).unwrap().settings().clone();
        let networks = [("10.9.1.0/24".parse().unwrap(), "docker0")];

        let moves =
            avoid(&mut settings, &networks, |_| Some([10, 214, 0, 0].into()), &mut Vec::new());

        assert_eq!(moves, []);
        let entry = Entry::stored(&settings, pool::SECTION, "p");
        assert_eq!(entry.items(pool::RESERVED), [toml::Value::from("10.9.1.0-10.9.1.255")]);
    }
}
