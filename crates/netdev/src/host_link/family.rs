//! The kernel's switches for IP forwarding, which differ between the IP versions.
//!
//! IPv6's `forwarding` switch is for the whole machine, which then ignores its router's advertisements.
//! Only the operator may set it (invariant 10). Linux 6.17 has added `force_forwarding`, which applies
//! to one interface and changes nothing else.

use super::HOST_INTERFACE;
use crate::netlink::{encode, exchange, index_of, message};
use crate::sys::words;
use std::fs::{self, File};
use std::io;

/// The constants of `linux/if_link.h` and `linux/ip.h`.
const IFLA_INET_CONF: u16 = 1;
const CONF_FORWARDING: u16 = 1;
const CONF_ACCEPT_SOURCE_ROUTE: u16 = 9;

/// The name under which the kernel lists the settings of the whole machine.
pub(super) const ALL_INTERFACES: &str = "all";

/// An IP version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Family {
    V4,
    V6,
}

impl Family {
    /// Returns the kernel's number for the address family.
    pub(super) const fn number(self) -> i32 {
        match self {
            Self::V4 => libc::AF_INET,
            Self::V6 => libc::AF_INET6,
        }
    }

    /// Returns whether the kernel forwards the packets that arrive on the interface `name`.
    pub(super) fn forwards(self, name: &str) -> bool {
        match self {
            Self::V4 => is_set(&format!("/proc/sys/net/ipv4/conf/{name}/forwarding")),
            Self::V6 => is_set("/proc/sys/net/ipv6/conf/all/forwarding") || is_set(&forced(name)),
        }
    }

    /// Turns forwarding on or off for the packets that arrive on the interface `name`.
    pub(super) fn set_forwarding(self, name: &str, is_on: bool) -> io::Result<()> {
        match self {
            Self::V4 => configure(index_of(name)?, CONF_FORWARDING, is_on),
            // Netlink can only read the IPv6 settings.
            Self::V6 => fs::write(forced(name), if is_on { "1" } else { "0" }),
        }
    }

    /// Refuses the peers' source routes, which would lead around the access rules.
    pub(super) fn refuse_source_routes(self) -> io::Result<()> {
        match self {
            Self::V4 => configure(index_of(HOST_INTERFACE)?, CONF_ACCEPT_SOURCE_ROUTE, false),
            // The kernel never follows a routing header of type 0 (RFC 5095).
            Self::V6 => Ok(()),
        }
    }
}

/// Returns whether the machine forwards IPv6 already, or can do so for single interfaces.
pub(super) fn can_forward_ipv6() -> bool {
    Family::V6.forwards(ALL_INTERFACES)
        || File::options().write(true).open(forced(HOST_INTERFACE)).is_ok()
}

fn forced(name: &str) -> String {
    format!("/proc/sys/net/ipv6/conf/{name}/force_forwarding")
}

fn is_set(path: &str) -> bool {
    fs::read(path).is_ok_and(|it| it != b"0\n")
}

/// Changes an IPv4 setting of an interface. The unit's sandbox makes its file read-only.
fn configure(interface: u32, setting: u16, is_on: bool) -> io::Result<()> {
    let path = [setting, IFLA_INET_CONF, libc::AF_INET as u16];
    let value =
        path.into_iter().fold(words(&[is_on.into()]), |inner, kind| encode(&[(kind, &inner)]));
    let head = words(&[0, interface, 0, 0]);
    exchange(&message(libc::RTM_SETLINK, 0, &head, &[(libc::IFLA_AF_SPEC, &value)])).map(drop)
}
