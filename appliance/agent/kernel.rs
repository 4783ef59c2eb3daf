//! Reads the kernel's routing and neighbour tables from `/proc`. No program is run, so the tables
//! can be polled often.

use crate::config::Network;
use holdfast_packet::MacAddr;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const ROUTES: &str = "/proc/net/route";
const ROUTES_V6: &str = "/proc/net/ipv6_route";
const NEIGHBOURS: &str = "/proc/net/arp";

/// The flag of a permanent neighbour entry: `ATF_PERM` in `linux/if_arp.h`.
const ATF_PERM: u32 = 4;

/// The flag of an unreachable route: `RTF_REJECT` in `linux/route.h`. The kernel has such a route
/// for `::/0`.
const RTF_REJECT: u32 = 0x200;

/// An entry of the kernel's routing table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) device: String,
    /// The destination prefix of a kernel route.
    pub(super) destination: Network,
}

/// Returns all IPv4 and IPv6 routes in the kernel's routing table.
pub(super) fn routes() -> io::Result<Vec<Route>> {
    let mut routes = parse_routes(&fs::read_to_string(ROUTES)?);
    match fs::read_to_string(ROUTES_V6) {
        Ok(text) => routes.extend(parse_routes_v6(&text)),
        // The kernel has no IPv6 support.
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    Ok(routes)
}

/// Returns whether `device` has a permanent neighbour entry that maps `address` to the MAC address
/// `mac`.
pub(super) fn is_pinned(address: Ipv4Addr, mac: MacAddr, device: &str) -> io::Result<bool> {
    Ok(has_pinned(&fs::read_to_string(NEIGHBOURS)?, address, mac, device))
}

/// Parses `/proc/net/route`. After a header, each line has the interface, destination, gateway,
/// flags, three counts and mask. Addresses are hexadecimal numbers in host byte order.
fn parse_routes(text: &str) -> Vec<Route> {
    let address = |field: &str| {
        u32::from_str_radix(field, 16).ok().map(|number| Ipv4Addr::from(number.to_ne_bytes()))
    };
    let route = |line: &str| {
        let mut fields = line.split_whitespace();
        let (device, destination) = (fields.next()?, address(fields.next()?)?);
        let length = address(fields.nth(5)?)?.to_bits().count_ones() as u8;
        let to = Network { address: IpAddr::V4(destination), length };
        Some(Route { device: device.to_owned(), destination: to })
    };
    text.lines().skip(1).filter_map(route).collect()
}

/// Parses `/proc/net/ipv6_route`. Each line has the destination and its length, the source and its
/// length, the gateway, metric, two counts, flags and interface. Numbers are hexadecimal, and
/// addresses are in network byte order.
fn parse_routes_v6(text: &str) -> Vec<Route> {
    let route = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let flags = u32::from_str_radix(fields.get(8)?, 16).ok()?;
        if flags & RTF_REJECT != 0 {
            return None;
        }
        let address = u128::from_str_radix(fields.first()?, 16).ok()?;
        let length = u8::from_str_radix(fields.get(1)?, 16).ok()?;
        let destination = Network { address: IpAddr::V6(Ipv6Addr::from_bits(address)), length };
        Some(Route { device: (*fields.get(9)?).to_owned(), destination })
    };
    text.lines().filter_map(route).collect()
}

/// Searches `/proc/net/arp` for a permanent entry. After a header, each line has the IP address,
/// hardware type, flags, MAC address, mask and device.
fn has_pinned(text: &str, address: Ipv4Addr, host: MacAddr, device: &str) -> bool {
    let is_it = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [at, _, flags, mac, _, on] = fields.as_slice() else { return false };
        let flags = u32::from_str_radix(flags.trim_start_matches("0x"), 16).unwrap_or(0);
        at.parse() == Ok(address)
            && mac.eq_ignore_ascii_case(&host.to_string())
            && *on == device
            && flags & ATF_PERM != 0
    };
    text.lines().skip(1).any(is_it)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sample contents of `/proc/net/route`, as a little-endian kernel prints them.
    const ROUTE_TABLE: &str = "\
Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT
inside\t00004D0A\t640200C0\t0003\t0\t0\t0\t0000FFFF\t0\t0\t0
inside\t000200C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0
";
    const NEIGHBOUR_TABLE: &str = "\
IP address       HW type     Flags       HW address            Mask     Device
192.0.2.100      0x1         0x6         02:00:00:00:02:01     *        inside
192.0.2.12       0x1         0x2         02:00:00:00:03:02     *        inside
";

    #[test]
    #[cfg(target_endian = "little")]
    fn kernel_route_table_lookup_matches_only_the_exact_prefix() {
        let routes = parse_routes(ROUTE_TABLE);
        let to = |text: &str| {
            routes.iter().filter(|route| route.destination.to_string() == text).count()
        };
        assert_eq!([to("10.77.0.0/16"), to("10.77.0.0/24"), to("192.0.2.0/24")], [1, 0, 1]);
        assert_eq!(routes[0].device, "inside");
    }

    #[test]
    fn ipv6_routes_are_parsed_and_reject_routes_are_skipped() {
        const TABLE: &str = "\
fd770000000000000000000000000000 40 00000000000000000000000000000000 00 \
fd000000000000000000000000000100 00000400 00000001 00000000 00000003   inside
00000000000000000000000000000000 00 00000000000000000000000000000000 00 \
00000000000000000000000000000000 ffffffff 00000001 00000000 00200200       lo
";
        let routes: Vec<(String, String)> = parse_routes_v6(TABLE)
            .into_iter()
            .map(|route| (route.destination.to_string(), route.device))
            .collect();
        let expected = [("fd77::/64", "inside")];
        assert_eq!(routes, expected.map(|(to, device)| (to.to_owned(), device.to_owned())));
    }

    #[test]
    fn arp_table_lookup_matches_only_a_permanent_entry_with_the_right_mac_and_device() {
        let mac = |last| MacAddr([2, 0, 0, 0, 2, last]);
        let inside = Ipv4Addr::new(192, 0, 2, 100);
        let pinned = |address, mac, device| has_pinned(NEIGHBOUR_TABLE, address, mac, device);
        assert!(pinned(inside, mac(1), "inside"));
        assert!(!pinned(inside, mac(2), "inside") && !pinned(inside, mac(1), "hflocal0"));
        let learnt = MacAddr([2, 0, 0, 0, 3, 2]);
        assert!(!pinned(Ipv4Addr::new(192, 0, 2, 12), learnt, "inside"), "it may change");
    }
}
