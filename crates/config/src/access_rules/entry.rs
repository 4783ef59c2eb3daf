//! Parses one entry of an `allow` list:
//!
//! ```text
//!   [deny] SERVICE
//!   [deny] NETWORK [PROTOCOL[:PORTS]] [from:PORTS] [established]
//! ```

use crate::prefix;
use crate::protocols::{WITH_PORTS, port_range, protocol};
use crate::services::is_name;
use holdfast_api::quoted;
use holdfast_ipsec::{AccessRule, PacketFilter, TrafficSelector};
use holdfast_packet::ipv4::{PROTOCOL_ICMP, PROTOCOL_TCP};
use holdfast_packet::ipv6::PROTOCOL_ICMPV6;
use std::net::SocketAddr;

/// One entry of a connection's `allow` list.
pub(super) enum Entry {
    Service { name: String, denies: bool },
    Network(Network),
}

/// An entry for a network, which stands for one rule for each pair of port ranges.
pub(super) struct Network {
    filter: PacketFilter,
    ports: Vec<(u16, u16)>,
    source_ports: Vec<(u16, u16)>,
}

impl Network {
    pub(super) const fn rule_count(&self) -> usize {
        self.ports.len().saturating_mul(self.source_ports.len())
    }

    pub(super) fn rules(&self) -> impl Iterator<Item = AccessRule> {
        self.ports.iter().flat_map(move |&ports| {
            let destination = TrafficSelector { ports, ..self.filter.destination };
            let rule =
                move |&source_ports| PacketFilter { destination, source_ports, ..self.filter };
            self.source_ports.iter().map(rule).map(AccessRule::from)
        })
    }
}

pub(super) fn parse(text: &str) -> Result<Entry, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let (denies, words) = match words.as_slice() {
        // A single word is a name, so a service may be called "deny".
        [first, rest @ ..] if is(first, &["deny"]) && !rest.is_empty() => (true, rest),
        all => (false, all),
    };
    let entry = match *words {
        [name] if is_name(name) => Entry::Service { name: name.to_owned(), denies },
        [socket] if let Ok(socket) = socket.parse::<SocketAddr>() => {
            let (port, deny) = (socket.port(), if denies { "deny " } else { "" });
            let start = format!("{deny}{}", socket.ip());
            return Err(format!(
                "{} has no protocol; write \"{start} tcp:{port}\" or \"{start} udp:{port}\"",
                quoted(&text)
            ));
        }
        [first, ..] if first.starts_with('!') || after(first, "deny:").is_some() => {
            return Err(misspelt(text, DENY_FIRST));
        }
        [first, ..] if is(first, &["block", "drop", "reject", "not", "no", "except"]) => {
            return Err(misspelt(text, DENY_FIRST));
        }
        [first, ..] if is(first, &["allow", "permit", "accept", "pass"]) => {
            let hint =
                format!("leave out {}, because an entry without deny allows", quoted(&first));
            return Err(misspelt(text, &hint));
        }
        [first, ..] if is_name(first) => {
            let hint = "a service takes no conditions, and a network comes before its protocol, \
                        as in \"10.0.0.0/8 tcp:22\"";
            return Err(misspelt(text, hint));
        }
        [first, ref conditions @ ..] => Entry::Network(network(text, denies, first, conditions)?),
        [] => return Err(misspelt(text, "remove the empty entry")),
    };
    // Release 0.3.0 refuses such an entry, so its members could not parse the configuration.
    let is_keyword = |word: &&str| is(word, &["established"]) || after(word, "from:").is_some();
    if text.contains(char::is_control) && (denies || words.iter().skip(1).any(is_keyword)) {
        return Err(format!(
            "{} has a tab or a line break; separate its words with spaces",
            quoted(&text)
        ));
    }
    Ok(entry)
}

const DENY_FIRST: &str = "to deny, begin the entry with that word, as in \"deny 10.0.0.0/8\"";

fn misspelt(text: &str, hint: &str) -> String {
    format!("{} is not a service name or a network with valid conditions; {hint}", quoted(&text))
}

/// Returns whether `word` is one of `keywords`, in any case.
fn is(word: &str, keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| word.eq_ignore_ascii_case(keyword))
}

/// Returns the rest of `word` if it begins with `keyword`, in any case.
fn after<'a>(word: &'a str, keyword: &str) -> Option<&'a str> {
    let (start, rest) = word.split_at_checked(keyword.len())?;
    is(start, &[keyword]).then_some(rest)
}

fn network(text: &str, denies: bool, network: &str, words: &[&str]) -> Result<Network, String> {
    let mut destination = TrafficSelector::any_of(prefix::addresses(network)?);
    let (mut ports, mut source_ports, mut established) = (None, None, false);
    for (position, word) in words.iter().enumerate() {
        let (name, list) = word.split_once(':').map_or((*word, None), |(a, b)| (a, Some(b)));
        if is(word, &["established"]) && !established {
            established = true;
        } else if is(name, &["from"]) && list.is_some() && source_ports.is_none() {
            source_ports = list;
        } else if is(name, &["deny"]) {
            return Err(misspelt(text, DENY_FIRST));
        } else if is(name, &["from", "sport", "src", "source"]) {
            let hint = "write the peer's source ports once, as in \"192.0.2.7 udp from:53,123\"";
            return Err(misspelt(text, hint));
        } else if position == 0 && !list.is_some_and(|list| is(list, &["established"])) {
            destination.protocol = match protocol(name)? {
                PROTOCOL_ICMP if destination.is_v6() => PROTOCOL_ICMPV6,
                protocol => protocol,
            };
            ports = list;
        } else {
            let hint = "write NETWORK [PROTOCOL[:PORTS]] [from:PORTS] [established], \
                        such as \"10.0.0.0/8 tcp:22,443\" or \"192.0.2.7 tcp established\"";
            return Err(misspelt(text, hint));
        }
    }
    if established && destination.protocol != PROTOCOL_TCP {
        return Err(format!(
            "{} has established, which needs tcp; write \"{network} tcp established\", \
             or match UDP replies by their source port, as in \"{network} udp from:53\"",
            quoted(&text)
        ));
    }
    if source_ports.is_some() && destination.protocol == 0 {
        return Err(format!(
            "{} has source ports but no protocol; write tcp or udp after the network",
            quoted(&text)
        ));
    }
    if ports.or(source_ports).is_some() && !WITH_PORTS.contains(&destination.protocol) {
        return Err(format!(
            "{} has ports, which are supported only for tcp and udp",
            quoted(&text)
        ));
    }
    let ranges = |list: Option<&str>| match list {
        Some(list) => list.split(',').map(port_range).collect::<Result<Vec<_>, String>>(),
        None => Ok(vec![TrafficSelector::ANY_PORT]),
    };
    let filter = PacketFilter { denies, established, ..PacketFilter::allowing(destination) };
    Ok(Network { filter, ports: ranges(ports)?, source_ports: ranges(source_ports)? })
}
