//! The features of an interface, under the names that `ethtool --show-features` gets from the kernel.

use super::{attribute, attributes, encode, exchange_with, message};
use crate::sys::half_at;
use rustix::net::netlink::GENERIC;
use std::io;

/// The length of `genlmsghdr`.
const HEAD_LEN: usize = 4;
const NESTED: u16 = libc::NLA_F_NESTED as u16;

// The messages and attributes of `linux/ethtool_netlink.h`.
const FEATURES_GET: u8 = 11;
const FEATURES_SET: u8 = 12;
const FEATURES_HEADER: u16 = 1;
const FEATURES_WANTED: u16 = 3;
const FEATURES_ACTIVE: u16 = 4;
const HEADER_DEV_NAME: u16 = 2;
const BITSET_BITS: u16 = 3;
const BITS_BIT: u16 = 1;
const BIT_NAME: u16 = 2;

/// Returns the names of the features that are on.
pub(crate) fn active(interface: &str) -> io::Result<Vec<String>> {
    let answer = request(FEATURES_GET, interface, &[])?;
    let set = attribute(&answer, HEAD_LEN, FEATURES_ACTIVE);
    let bits = set.and_then(|set| attribute(set, 0, BITSET_BITS)).unwrap_or_default();
    let names = attributes(bits).filter_map(|(_, bit)| attribute(bit, 0, BIT_NAME));
    Ok(names.map(|name| String::from_utf8_lossy(name).trim_end_matches('\0').to_owned()).collect())
}

/// Asks the driver to turn features off. It may keep them on without an error.
pub(crate) fn turn_off(interface: &str, features: &[String]) -> io::Result<()> {
    // A bit that is listed without a value is cleared.
    let bit = |name: &String| {
        let name = encode(&[(BIT_NAME, &terminated(name))]);
        encode(&[(BITS_BIT | NESTED, &name)])
    };
    let bits: Vec<u8> = features.iter().flat_map(bit).collect();
    let set = encode(&[(BITSET_BITS | NESTED, &bits)]);
    request(FEATURES_SET, interface, &[(FEATURES_WANTED | NESTED, &set)]).map(drop)
}

fn request(command: u8, interface: &str, more: &[(u16, &[u8])]) -> io::Result<Vec<u8>> {
    let header = encode(&[(HEADER_DEV_NAME, &terminated(interface))]);
    let mut all: Vec<(u16, &[u8])> = vec![(FEATURES_HEADER | NESTED, header.as_slice())];
    all.extend_from_slice(more);
    ask(family()?, command, &all)
}

/// Returns the number that the kernel has given to the ethtool family.
fn family() -> io::Result<u16> {
    let name = (libc::CTRL_ATTR_FAMILY_NAME as u16, b"ethtool\0".as_slice());
    let answer = ask(libc::GENL_ID_CTRL as u16, libc::CTRL_CMD_GETFAMILY as u8, &[name])?;
    let id = attribute(&answer, HEAD_LEN, libc::CTRL_ATTR_FAMILY_ID as u16);
    Ok(half_at(id.ok_or(io::ErrorKind::NotFound)?, 0))
}

fn ask(family: u16, command: u8, about: &[(u16, &[u8])]) -> io::Result<Vec<u8>> {
    const VERSION: u8 = 1;
    let request = message(family, 0, &[command, VERSION, 0, 0], about);
    Ok(exchange_with(Some(GENERIC), &request)?.pop().unwrap_or_default())
}

fn terminated(name: &str) -> Vec<u8> {
    [name.as_bytes(), &[0]].concat()
}
