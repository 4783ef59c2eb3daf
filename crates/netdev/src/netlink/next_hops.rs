//! Reads the kernel's nexthop objects, which routing daemons such as FRR use.
//!
//! With `net.ipv4.nexthop_compat_mode=0`, the kernel reports only the object's ID in such a route.

use super::{DUMP, attribute, exchange, ip_address, message};
use crate::sys::word_at;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

/// The lengths of `nhmsg` and `nexthop_grp`.
pub(super) const HEAD_LEN: usize = 8;
const GROUP_ENTRY_LEN: usize = 8;

/// The constants of `linux/rtnetlink.h` and `linux/nexthop.h`.
const RTM_GETNEXTHOP: u16 = 106;
pub(super) const NHA_ID: u16 = 1;
const NHA_GROUP: u16 = 2;
const NHA_OIF: u16 = 5;
const NHA_GATEWAY: u16 = 6;

/// A next hop of a multipath route, or a nexthop object that is not a group.
#[derive(Debug, Clone, Copy)]
pub(super) struct Hop {
    /// The interface's index, or 0 for a blackhole.
    pub(super) interface: u32,
    pub(super) router: Option<IpAddr>,
    /// The `RTNH_F_` flags.
    pub(super) flags: u8,
}

/// The kernel's descriptions of all nexthop objects, by their IDs.
#[derive(Debug, Default)]
pub(super) struct NextHops(BTreeMap<u32, Vec<u8>>);

impl NextHops {
    pub(super) fn read() -> io::Result<Self> {
        exchange(&message(RTM_GETNEXTHOP, DUMP, &[0; HEAD_LEN], &[])).map(Self::of)
    }

    pub(super) fn of(entries: Vec<Vec<u8>>) -> Self {
        Self(entries.into_iter().map(|it| (number(&it, NHA_ID), it)).collect())
    }

    /// Returns the object `id`, or its members if it is a group. Groups cannot be nested.
    pub(super) fn resolve(&self, id: u32) -> Vec<Hop> {
        let group = self.0.get(&id).and_then(|it| attribute(it, HEAD_LEN, NHA_GROUP));
        let Some(group) = group else { return Vec::from_iter(self.single(id)) };

        group.chunks(GROUP_ENTRY_LEN).filter_map(|it| self.single(word_at(it, 0))).collect()
    }

    fn single(&self, id: u32) -> Option<Hop> {
        let entry = self.0.get(&id)?;
        Some(Hop {
            interface: number(entry, NHA_OIF),
            router: attribute(entry, HEAD_LEN, NHA_GATEWAY).and_then(ip_address),
            flags: word_at(entry, 4) as u8,
        })
    }
}

/// Returns a 32-bit attribute, or 0 if the object lacks it.
fn number(entry: &[u8], kind: u16) -> u32 {
    word_at(attribute(entry, HEAD_LEN, kind).unwrap_or_default(), 0)
}
