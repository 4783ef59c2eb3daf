//! The nftables table for the machine's other networks. The daemon runs no programs, so it sends
//! the equivalent of this:
//!
//! ```text
//! table ip holdfast {
//!   chain postrouting { iifname holdfast-host ct status & dnat == 0 masquerade }
//!   chain forward {
//!     iifname holdfast-host oifname holdfast-host drop
//!     oifname holdfast-host ct direction reply accept
//!     iifname GUARDED oifname != GUARDED drop
//!     iifname != holdfast-host accept
//!     ct status & dnat != 0 accept
//!     meta l4proto icmp accept
//!     ip daddr PRIVATE th dport PRIVATE drop
//!   }
//!   chain hidden {
//!     oifname != holdfast-host accept
//!     ct direction reply accept
//!     fib saddr type local accept
//!     ip daddr HIDDEN drop
//!   }
//! }
//! ```
//!
//! The table `ip6 holdfast` has the same first two chains, with `oifname` in the last rule.
//!
//! The chain `hidden` exists while peers are behind source NAT. It follows the kernel's source NAT,
//! so that a masqueraded container counts as the machine.
//!
//! An accept does not override the machine's own firewall, which has other tables. Attributes are
//! listed in the order of their numbers in `linux/netfilter/nf_tables.h`.

use super::HOST_INTERFACE;
use super::family::Family;
use crate::netlink::{DUMP, attribute, encode, exchange_with, ip_address, message};
use rustix::net::netlink::NETFILTER;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use std::ops::RangeInclusive;

const TABLE: &[u8] = b"holdfast\0";
const POSTROUTING: &[u8] = b"postrouting\0";
const FORWARD: &[u8] = b"forward\0";
/// The priority after that of the machine's own source NAT, which therefore wins.
const NAT_PRIORITY: i32 = 110;
const HIDDEN: &[u8] = b"hidden\0";
const HIDDEN_PRIORITY: i32 = NAT_PRIORITY + 10;
/// The limit on the hidden ranges, whose rules must fit one transaction.
const HIDDEN_MAX: usize = 128;
/// The number of rules before those of the hidden ranges.
const HIDDEN_EXEMPTIONS: usize = 3;
const FIXED_RULES: usize = 3;
/// The number of rules before those of the private servers.
const EXEMPTIONS: usize = 3;
/// The limit on the private servers, whose rules must fit one transaction.
const PRIVATE_MAX: usize = 400;

const REGISTER: &[u8] = &libc::NFT_REG_1.to_be_bytes();
const STATUS_DNAT: u32 = 0x20;
const DIRECTION_REPLY: u8 = 1;
const CONNTRACK_GET: u16 = 0x101;
const FIB_ADDRESS_TYPE: u32 = 3;
const FIB_OF_SOURCE: u32 = 1;
const DESTINATION_AT: u32 = 16;

/// The parts of the table that vary.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Closed {
    /// The interfaces on which the kernel forwards only replies to peers.
    pub(super) guarded: BTreeSet<String>,
    /// The servers that are closed to peers. Docker would pass a peer's packet to the container's address.
    pub(super) private: BTreeSet<PrivateServer>,
    /// The addresses to which the kernel forwards only replies, in order.
    pub(super) hidden: Vec<RangeInclusive<Ipv4Addr>>,
}

/// A server that is closed to peers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PrivateServer {
    At(SocketAddrV4),
    /// A server whose address is unknown.
    Behind {
        interface: String,
        port: u16,
    },
}

/// Returns a `nfgenmsg`.
const fn head(family: i32) -> [u8; 4] {
    [family as u8, 0, 0, 0]
}

/// Encodes attributes with the types 1, 2 and so on, and leaves out the empty ones.
fn fields(values: &[&[u8]]) -> Vec<u8> {
    encode(&(1..).zip(values.iter().copied()).filter(|it| !it.1.is_empty()).collect::<Vec<_>>())
}

fn expression(name: &str, values: &[&[u8]]) -> Vec<u8> {
    fields(&[&fields(&[format!("{name}\0").as_bytes(), &fields(values)])])
}

fn load(source: &str, key: i32) -> Vec<u8> {
    expression(source, &[REGISTER, &key.to_be_bytes()])
}

fn compare(operator: i32, value: &[u8]) -> Vec<u8> {
    expression("cmp", &[REGISTER, &operator.to_be_bytes(), &fields(&[value])])
}

fn interface(key: i32, operator: i32, name: &str) -> Vec<u8> {
    let mut name = name.as_bytes().to_vec();
    name.resize(libc::IFNAMSIZ, 0);
    [load("meta", key), compare(operator, &name)].concat()
}

fn verdict(code: i32) -> Vec<u8> {
    let data = fields(&[&[], &fields(&[&code.to_be_bytes()])]);
    expression("immediate", &[&libc::NFT_REG_VERDICT.to_be_bytes(), &data])
}

fn request(family: Family, kind: i32, flags: i32, values: &[&[u8]]) -> Vec<u8> {
    let kind = (libc::NFNL_SUBSYS_NFTABLES << 8) | kind;
    message(kind as u16, flags as u16, &[&head(family.number())[..], &fields(values)].concat(), &[])
}

fn chain(family: Family, name: &[u8], kind: &[u8], hook: i32, priority: i32) -> Vec<u8> {
    let hook = fields(&[&hook.to_be_bytes(), &priority.to_be_bytes()]);
    request(
        family,
        libc::NFT_MSG_NEWCHAIN,
        libc::NLM_F_CREATE,
        &[TABLE, &[], name, &hook, &[], &[], kind],
    )
}

fn rule(family: Family, chain: &[u8], expressions: &[Vec<u8>]) -> Vec<u8> {
    let flags = libc::NLM_F_CREATE | libc::NLM_F_APPEND;
    request(family, libc::NFT_MSG_NEWRULE, flags, &[TABLE, chain, &[], &expressions.concat()])
}

fn new_table(family: Family) -> Vec<u8> {
    request(family, libc::NFT_MSG_NEWTABLE, libc::NLM_F_CREATE, &[TABLE])
}

/// Deletes the table if it exists and applies `requests`, in one transaction.
fn replace(family: Family, requests: Vec<Vec<u8>>) -> io::Result<()> {
    let edge =
        |kind: i32| message(kind as u16, 0, &[0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8], &[]);
    let mut batch = vec![
        edge(libc::NFNL_MSG_BATCH_BEGIN),
        new_table(family),
        request(family, libc::NFT_MSG_DELTABLE, 0, &[TABLE]),
    ];
    batch.extend(requests);
    let last = batch.len() - 1;
    batch.push(edge(libc::NFNL_MSG_BATCH_END));
    // Only the last request is acknowledged, so that the first answer is the outcome of all.
    for (_, request) in batch.iter_mut().enumerate().filter(|(at, _)| *at != last) {
        let flags = crate::sys::half_at(request, 6) & !(libc::NLM_F_ACK as u16);
        request[6..8].copy_from_slice(&flags.to_ne_bytes());
    }
    exchange_with(Some(NETFILTER), &batch.concat()).map(drop)
}

/// Returns the expressions that compare a header's bytes from `offset` on with `value`.
fn has(header: i32, offset: u32, value: &[u8]) -> Vec<u8> {
    [load_bytes(header, offset, value.len()), compare(libc::NFT_CMP_EQ, value)].concat()
}

fn load_bytes(header: i32, offset: u32, len: usize) -> Vec<u8> {
    let len = (len as u32).to_be_bytes();
    expression("payload", &[REGISTER, &header.to_be_bytes(), &offset.to_be_bytes(), &len])
}

fn is_reply() -> Vec<u8> {
    [load("ct", libc::NFT_CT_DIRECTION), compare(libc::NFT_CMP_EQ, &[DIRECTION_REPLY])].concat()
}

/// Returns the chain that closes `ranges` to all but the machine and the replies to peers.
fn hidden_chain(family: Family, ranges: &[RangeInclusive<Ipv4Addr>]) -> Vec<Vec<u8>> {
    let Some(highest) = ranges.last().map(RangeInclusive::end) else { return Vec::new() };
    let source_type = expression(
        "fib",
        &[REGISTER, &FIB_ADDRESS_TYPE.to_be_bytes(), &FIB_OF_SOURCE.to_be_bytes()],
    );
    let exemptions: [_; HIDDEN_EXEMPTIONS] = [
        interface(libc::NFT_META_OIFNAME, libc::NFT_CMP_NEQ, HOST_INTERFACE),
        is_reply(),
        [source_type, compare(libc::NFT_CMP_EQ, &u32::from(libc::RTN_LOCAL).to_ne_bytes())]
            .concat(),
    ];

    let mut requests =
        vec![chain(family, HIDDEN, b"filter\0", libc::NF_INET_POST_ROUTING, HIDDEN_PRIORITY)];
    requests.extend(exemptions.map(|it| rule(family, HIDDEN, &[it, verdict(libc::NF_ACCEPT)])));
    for (number, range) in (1..=HIDDEN_MAX).zip(ranges) {
        // The last rule that fits also covers the remaining ranges, so that none of them is open.
        let end = if number == HIDDEN_MAX { highest } else { range.end() };
        let expressions = [
            load_bytes(libc::NFT_PAYLOAD_NETWORK_HEADER, DESTINATION_AT, size_of::<Ipv4Addr>()),
            compare(libc::NFT_CMP_GTE, &range.start().octets()),
            compare(libc::NFT_CMP_LTE, &end.octets()),
            verdict(libc::NF_DROP),
        ];
        requests.push(rule(family, HIDDEN, &expressions));
    }
    requests
}

pub(super) fn install(
    family: Family,
    Closed { guarded, private, hidden }: &Closed,
) -> io::Result<()> {
    if private.len() > PRIVATE_MAX {
        return Err(io::Error::other(format!(
            "more than {PRIVATE_MAX} ports are published on loopback addresses"
        )));
    }
    let from = |name: &str| interface(libc::NFT_META_IIFNAME, libc::NFT_CMP_EQ, name);
    let to_peer = || interface(libc::NFT_META_OIFNAME, libc::NFT_CMP_EQ, HOST_INTERFACE);
    let [mask, zero] = [STATUS_DNAT, 0].map(|it| fields(&[&it.to_ne_bytes()]));
    let dnat = expression("bitwise", &[REGISTER, REGISTER, &4_u32.to_be_bytes(), &mask, &zero]);
    let has_dnat = |operator| {
        [load("ct", libc::NFT_CT_STATUS), dnat.clone(), compare(operator, &[0; 4])].concat()
    };
    // A container's published port keeps seeing the peer's address.
    let is_direct = has_dnat(libc::NFT_CMP_EQ);
    let fixed: [_; FIXED_RULES] = [
        rule(family, POSTROUTING, &[from(HOST_INTERFACE), is_direct, expression("masq", &[])]),
        rule(family, FORWARD, &[from(HOST_INTERFACE), to_peer(), verdict(libc::NF_DROP)]),
        rule(family, FORWARD, &[to_peer(), is_reply(), verdict(libc::NF_ACCEPT)]),
    ];
    let mut requests = vec![
        new_table(family),
        chain(family, POSTROUTING, b"nat\0", libc::NF_INET_POST_ROUTING, NAT_PRIORITY),
        chain(family, FORWARD, b"filter\0", libc::NF_INET_FORWARD, 0),
    ];
    requests.extend(fixed);
    // With br_netfilter, the frames that stay within a bridge pass this hook too.
    let leaves = |name: &str| interface(libc::NFT_META_OIFNAME, libc::NFT_CMP_NEQ, name);
    requests.extend(
        guarded
            .iter()
            .map(|it| rule(family, FORWARD, &[from(it), leaves(it), verdict(libc::NF_DROP)])),
    );
    let icmp = match family {
        Family::V4 => libc::IPPROTO_ICMP,
        Family::V6 => libc::IPPROTO_ICMPV6,
    };
    let exemptions: [_; EXEMPTIONS] = [
        interface(libc::NFT_META_IIFNAME, libc::NFT_CMP_NEQ, HOST_INTERFACE),
        // The same server may also be published for everybody.
        has_dnat(libc::NFT_CMP_NEQ),
        [load("meta", libc::NFT_META_L4PROTO), compare(libc::NFT_CMP_EQ, &[icmp as u8])].concat(),
    ];
    requests.extend(exemptions.map(|it| rule(family, FORWARD, &[it, verdict(libc::NF_ACCEPT)])));
    requests.extend(private.iter().map(|it| {
        let (place, port) = match it {
            PrivateServer::At(server) => {
                let address = server.ip().octets();
                (has(libc::NFT_PAYLOAD_NETWORK_HEADER, DESTINATION_AT, &address), server.port())
            }
            PrivateServer::Behind { interface: name, port } => {
                (interface(libc::NFT_META_OIFNAME, libc::NFT_CMP_EQ, name), *port)
            }
        };
        let port = has(libc::NFT_PAYLOAD_TRANSPORT_HEADER, 2, &port.to_be_bytes());
        rule(family, FORWARD, &[place, port, verdict(libc::NF_DROP)])
    }));
    requests.extend(hidden_chain(family, hidden));
    replace(family, requests)
}

pub(super) fn remove(family: Family) -> io::Result<()> {
    replace(family, Vec::new())
}

/// Returns the number of rules in the table, which is 0 if the kernel has no nftables.
pub(super) fn rule_count(family: Family) -> usize {
    let request = request(family, libc::NFT_MSG_GETRULE, libc::NLM_F_DUMP, &[TABLE]);
    exchange_with(Some(NETFILTER), &request).map_or(0, |rules| rules.len())
}

pub(super) fn is_installed(family: Family, Closed { guarded, private, hidden }: &Closed) -> bool {
    let of_hidden = match hidden.len() {
        0 => 0,
        count => HIDDEN_EXEMPTIONS + count.min(HIDDEN_MAX),
    };
    rule_count(family) == FIXED_RULES + guarded.len() + EXEMPTIONS + private.len() + of_hidden
}

/// Returns the sources of the flows that the kernel masquerades.
pub(super) fn masqueraded_hosts() -> BTreeSet<IpAddr> {
    let head = head(libc::AF_UNSPEC);
    let host = |flow: &Vec<u8>| {
        // The original tuple and its source have the type 1; the reply and its destination have 2.
        // The types of IPv6 addresses are higher by 2.
        let [original, translated] = [1, 2].map(|kind| {
            let addresses = attribute(attribute(flow, head.len(), kind)?, 0, 1)?;
            ip_address(attribute(addresses, 0, kind).or_else(|| attribute(addresses, 0, kind + 2))?)
        });
        original.filter(|_| original != translated)
    };
    let flows = exchange_with(Some(NETFILTER), &message(CONNTRACK_GET, DUMP, &head, &[]));
    flows.iter().flatten().filter_map(host).collect()
}
