//! Node: routes packets from peers that are not addressed to a service, such as those for a DNS
//! server on or beyond the inside network.
//!
//! ```text
//!   distribute --no service--> next hop? --a host or the gateway--> its MAC address
//!                                   '--none--> dropped, ICMP error through the tunnel
//! ```
//!
//! These flows are stateless: the next owner routes their packets in the same way, and return
//! traffic is encrypted like any other reply.

use crate::control::counters::Metric;
use crate::control::tables::RateLimit;
use crate::nodes::delivery::{link, put_link};
use crate::nodes::distribute::Passed;
use crate::nodes::fragmentation::TooLong;
use crate::nodes::icmp_errors::IcmpErrorKind;
use crate::nodes::inner::Inner;
use crate::worker::{Context, Nodes};
use holdfast_ipsec::DropReason;
use holdfast_packet::{Flow, MacAddr, Nanos, PacketBuf, Port, Side, ipv4};
use std::net::IpAddr;

/// The limit on ICMP unreachable errors, 2000 per second. Full-tunnel peers keep sending despite
/// the errors.
const UNREACHABLES_PER_PERIOD: u32 = 20;
const UNREACHABLE_PERIOD_MS: u64 = 10;

/// The rate limiter for ICMP unreachable errors to peers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UnreachableLimiter {
    period: RateLimit,
    left: u32,
}

impl UnreachableLimiter {
    pub(crate) fn allow(&mut self, now: Nanos) -> bool {
        if self.period.allows(now, UNREACHABLE_PERIOD_MS) {
            self.left = UNREACHABLES_PER_PERIOD;
        }
        let is_left = self.left > 0;
        self.left = self.left.saturating_sub(1);
        is_left
    }
}

impl<P: Port> Nodes<P> {
    /// Sends packets of `flow` to the neighbour `mac` as long as they need only an Ethernet header, and
    /// adds their number to `count`. Returns the first packet that needs more, unchanged.
    #[inline(always)]
    pub(crate) fn route_plain<K: Inner>(
        &mut self,
        context: &Context<'_>,
        flow: &K,
        mac: MacAddr,
        packets: &mut impl Iterator<Item = P::Buf>,
        count: &mut u64,
    ) -> Option<P::Buf> {
        let (link, largest) = (link(context.tables, mac, K::ETHER_TYPE), self.io.mtu(Side::Inside));
        let is_tcp = flow.protocol() == ipv4::PROTOCOL_TCP;
        for mut buf in packets {
            if buf.packet_len() > largest
                || is_tcp && K::may_open(buf.bytes())
                || put_link(&mut buf, &link).is_err()
            {
                return Some(buf);
            }
            self.io.send(Side::Inside, buf);
            context.counters.add(Metric::Routed, 1);
            *count += 1;
        }
        None
    }

    /// Routes any packet, with source NAT if its peer has that. Returns whether it was sent.
    pub(crate) fn route_any<K: Inner>(
        &mut self,
        context: &Context<'_>,
        mut passed: Passed<P::Buf, K>,
    ) -> bool {
        match (passed.flow.as_v4(), passed.connection.as_v4()) {
            (Some(&mut flow), Some(&mut connection)) if context.tables.nat.hides_peers() => {
                self.route_with_nat(context, Passed { buf: passed.buf, flow, connection })
            }
            _ => self.route_inside(context, passed),
        }
    }

    /// Routes any packet to an inside host or router, untranslated. Returns whether it was sent.
    #[inline(never)]
    pub(crate) fn route_inside<K: Inner>(
        &mut self,
        context: &Context<'_>,
        Passed { buf, flow, connection }: Passed<P::Buf, K>,
    ) -> bool {
        let (_, destination) = flow.into_flow().addresses();
        let went = match self.inside_next_hop_mac(context, &connection.into_flow(), destination) {
            Ok(mac_address) => self.route(context, buf, &flow, &connection, mac_address),
            Err(reason) => self.refuse(context, &buf, reason),
        };
        let is_sent = went.inspect_err(|reason| context.drop_packet(*reason)).unwrap_or(false);
        context.counters.add(Metric::Routed, is_sent.into());
        is_sent
    }

    /// Returns the MAC address of the next hop to `destination`, and requests address resolution if
    /// it is unknown.
    fn inside_next_hop_mac(
        &mut self,
        context: &Context<'_>,
        connection: &Flow,
        destination: IpAddr,
    ) -> Result<MacAddr, DropReason> {
        let (hop, mac_address) = context.tables.route_of(connection, destination)?;
        if mac_address.is_none() {
            let (now, counters) = (context.now, context.counters);
            match connection.addresses() {
                (IpAddr::V6(peer), _) if hop == destination => {
                    self.events.resolve_host_v6(peer, hop, now, counters);
                }
                _ => self.events.resolve(Side::Inside, hop, now, counters),
            }
        }
        mac_address.ok_or(DropReason::NeighbourUnresolved)
    }

    /// Sends a packet to the MAC address `mac_address`. Returns `false` if the packet was set aside
    /// for fragmentation instead.
    fn route<K: Inner>(
        &mut self,
        context: &Context<'_>,
        mut buf: P::Buf,
        flow: &K,
        connection: &K,
        mac_address: MacAddr,
    ) -> Result<bool, DropReason> {
        if flow.protocol() == ipv4::PROTOCOL_TCP && K::may_open(buf.bytes()) {
            self.clamp_request(context, &mut buf, flow);
        }
        let largest = self.io.mtu(Side::Inside);
        if buf.bytes().len() > largest {
            self.report_to_peer(context, buf.bytes(), IcmpErrorKind::TooBig(largest));
            let fragment_destination =
                K::target_fragment_destination(*flow, *connection).ok_or(DropReason::TooBig)?;
            self.set_aside(context, TooLong::new(buf, largest, fragment_destination));
            return Ok(false);
        }
        put_link(&mut buf, &link(context.tables, mac_address, K::ETHER_TYPE))?;
        self.io.send(Side::Inside, buf);
        Ok(true)
    }

    /// Sends a rate-limited ICMP unreachable error about a packet that cannot be routed if `reason`
    /// calls for one, and returns `reason` as the drop reason.
    fn refuse(
        &mut self,
        context: &Context<'_>,
        buf: &P::Buf,
        reason: DropReason,
    ) -> Result<bool, DropReason> {
        let error_kind = match reason {
            DropReason::NotForUs | DropReason::PeerNotForwarded => Some(IcmpErrorKind::Prohibited),
            DropReason::NoRoute | DropReason::ConnectionDisabled => Some(IcmpErrorKind::NoRoute),
            _ => None,
        };
        if let Some(error_kind) = error_kind
            && self.unreachable_limiter.allow(context.now)
        {
            self.report_to_peer(context, buf.bytes(), error_kind);
        }
        Err(reason)
    }
}
