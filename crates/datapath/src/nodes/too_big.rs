//! Tunnel MTU calculation and TCP MSS clamping.

use crate::control::counters::Metric;
use crate::control::tables::Tables;
use crate::nodes::inner::Inner;
use crate::nodes::outer::outer_headers_len;
use crate::state::sad::Outbound;
use crate::worker::Context;
use holdfast_ipsec::{ESP_HEADER_LEN, ICV_LEN, InboundSa};
use holdfast_packet::{IpFlow, ethernet, ipv4, tcp, udp};

/// The length of ESP's Pad Length and Next Header fields, which must end on an `ALIGNMENT` boundary
/// (RFC 4303, 2.4).
const TRAILER_LEN: usize = 2;
const ALIGNMENT: usize = 4;

/// The longest inner packet whose ESP packet fits into the port's MTU.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TunnelMtu {
    /// The length of the longest inner packet that fits the tunnel without UDP encapsulation.
    bare: usize,
    in_udp: usize,
    /// The MTU of the outside port.
    mtu: usize,
    inside_mtu: usize,
}

impl TunnelMtu {
    pub(crate) fn of(mtu: usize, inside_mtu: usize) -> Self {
        let around = ipv4::HEADER_LEN + ESP_HEADER_LEN + ICV_LEN;
        let inner = |around| {
            let encrypted = mtu.saturating_sub(around) / ALIGNMENT * ALIGNMENT;
            encrypted.saturating_sub(TRAILER_LEN)
        };
        Self { bare: inner(around), in_udp: inner(around + udp::HEADER_LEN), mtu, inside_mtu }
    }

    /// Returns the longest inner packet that fits an SA's tunnel and path MTU.
    #[inline]
    pub(crate) fn over<const GENERAL: bool>(self, outbound: &Outbound) -> usize {
        match usize::from(outbound.outer.mtu_reduction()) {
            0 => self.through::<GENERAL>(outbound),
            mtu_reduction => {
                let path = Self::of(self.mtu.saturating_sub(mtu_reduction), self.inside_mtu);
                path.through::<GENERAL>(outbound)
            }
        }
    }

    /// Returns the longest packet that fits in both directions of a connection: through the SA's
    /// tunnel, and on the inside network with `mark_overhead` bytes of GUE encapsulation.
    #[cold]
    pub(crate) fn both_ways(self, outbound: Option<&Outbound>, mark_overhead: usize) -> usize {
        let tunnel = outbound.map_or(self.in_udp, |outbound| self.over::<true>(outbound));
        tunnel.min(self.inside_mtu.saturating_sub(mark_overhead))
    }

    /// Returns the same as [`both_ways`](Self::both_ways) for a worker that has only the inbound SA
    /// of the tunnel. Both SAs of a pair have the same overhead.
    pub(crate) fn both_ways_of_inbound(self, sa: Option<&InboundSa>, tables: &Tables) -> usize {
        let tunnel = sa.map_or(self.in_udp, |sa| {
            let path = tables.path_mtus.get(&sa.remote());
            let mtu = path.map_or(self.mtu, |path| self.mtu.min(usize::from(*path)));
            let around = outer_headers_len(sa.remote(), sa.encapsulation());
            let kept = if sa.is_transport() { ipv4::HEADER_LEN } else { 0 };
            sa.inner_len_max(mtu.saturating_sub(around)) + kept
        });
        tunnel.min(self.inside_mtu.saturating_sub(tables.targets.mark_overhead))
    }

    #[inline]
    pub(crate) fn through<const GENERAL: bool>(
        self,
        Outbound { sa, outer, .. }: &Outbound,
    ) -> usize {
        if GENERAL && (sa.has_separate_integrity() || sa.is_transport() || outer.is_v6()) {
            let around = outer.len() - ethernet::HEADER_LEN;
            let encrypted = sa.inner_len_max(self.mtu.saturating_sub(around));
            // In transport mode, the packet's IP header stays in front of ESP.
            return if sa.is_transport() { encrypted + ipv4::HEADER_LEN } else { encrypted };
        }
        if outer.has_udp() { self.in_udp } else { self.bare }
    }
}

/// Returns the longest packet that an SA can carry unfragmented over a path with this MTU.
pub(crate) fn longest_over<K: Inner>(mtu: usize, Outbound { sa, outer, .. }: &Outbound) -> usize {
    let ip_len = outer.len() - ethernet::HEADER_LEN;
    // In transport mode, the packet's IP header stays in front of ESP.
    let kept = if sa.is_transport() { K::Unpacked::HEADER_LEN } else { 0 };
    sa.inner_len_max(mtu.saturating_sub(ip_len)) + kept
}

/// Clamps the MSS of the SYN in `packet` so that packets are at most `largest` bytes long, if
/// clamping is enabled.
#[cold]
pub(crate) fn clamp(context: &Context<'_>, packet: &mut [u8], largest: usize) {
    if context.tables.tunnel.clamp_segment_size && tcp::clamp_mss(packet, largest) {
        context.counters.add(Metric::SegmentSizesLowered, 1);
    }
}
