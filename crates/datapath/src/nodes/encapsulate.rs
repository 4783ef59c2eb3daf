//! Node: wraps outbound packets in ESP and their outer headers, ready for the cipher.

use crate::nodes::cipher::SealJobs;
use crate::nodes::inner::Inner;
use crate::nodes::outbound::{OutboundPacket, Places, Remaining};
use crate::nodes::outer::{Extras, OuterRules};
use crate::nodes::too_big::clamp;
use crate::state::sad::Outbound;
use crate::worker::{Context, Nodes};
use holdfast_ipsec::{AeadLayout, EtmLayout, PacketLayout, SequenceRange};
use holdfast_packet::{IpFlow, PacketBuf, Port, ethernet};

/// Consecutive packets of one SA, with their sequence numbers.
struct Run<'a, 'n, B> {
    outbound: &'a Outbound,
    numbers: &'n mut SequenceRange,
    packets: &'a mut [OutboundPacket<B>],
}

impl<P: Port> Nodes<P> {
    /// Encapsulates the packets of a burst and adds them to `jobs`. Without `jobs`, the caller has
    /// them encrypted later. A packet whose buffer has no room leaves its number in `numbers`.
    #[inline(always)]
    pub(crate) fn encapsulate<'a, K: Inner>(
        &'a self,
        context: &Context<'_>,
        places: &'a Places,
        numbers: &mut [SequenceRange],
        outgoing: &'a mut [OutboundPacket<P::Buf>],
        mut jobs: Option<&mut SealJobs<'a>>,
    ) {
        let rules = OuterRules::of(&context.tables.tunnel);
        for ((place, packets), numbers) in places.over(outgoing).zip(numbers) {
            let Some(outbound) = place.and_then(|place| self.sad.outbound(place)) else { continue };
            let (run, jobs) = (Run { outbound, numbers, packets }, jobs.as_deref_mut());
            if outbound.outer.extras().has(Extras::SEPARATE_INTEGRITY.and(Extras::TRANSPORT)) {
                self.encapsulate_other_run::<K>(context, run, rules, jobs);
            } else {
                self.encapsulate_run::<K, AeadLayout, false>(context, run, rules, jobs);
            }
        }
    }

    /// Selects the layout and the mode for a run that is not of an AEAD tunnel. This is out of line,
    /// so that the loop for AEAD tunnels keeps its registers.
    #[inline(never)]
    fn encapsulate_other_run<'a, K: Inner>(
        &self,
        context: &Context<'_>,
        run: Run<'a, '_, P::Buf>,
        rules: OuterRules,
        jobs: Option<&mut SealJobs<'a>>,
    ) {
        let (sa, kept) = (&run.outbound.sa, OuterRules::TRANSPORT);
        match (sa.is_transport(), sa.has_separate_integrity()) {
            (false, _) => self.encapsulate_run::<K, EtmLayout, false>(context, run, rules, jobs),
            (true, false) => self.encapsulate_run::<K, AeadLayout, true>(context, run, kept, jobs),
            (true, true) => self.encapsulate_run::<K, EtmLayout, true>(context, run, kept, jobs),
        }
    }

    #[inline(always)]
    fn encapsulate_run<'a, K: Inner, S: PacketLayout, const TRANSPORT: bool>(
        &self,
        context: &Context<'_>,
        Run { outbound, numbers, packets }: Run<'a, '_, P::Buf>,
        rules: OuterRules,
        mut jobs: Option<&mut SealJobs<'a>>,
    ) {
        let (sa, outer, cipher) = (&*outbound.sa, &outbound.outer, outbound.sa.cipher());
        cipher.prefetch();
        let layout = S::of(cipher);
        // In transport mode, the outer header replaces the packet's own.
        let replaced = if TRANSPORT { K::Unpacked::HEADER_LEN } else { 0 };
        for packet in packets {
            let inner = packet.inner();
            let OutboundPacket { buf: Some(buf), sealing, sealed, remaining, .. } = packet else {
                continue;
            };
            if inner.opens_or_closes {
                self.clamp_reply(context, outbound, buf);
            }
            let payload_len = usize::from(inner.len).saturating_sub(replaced);
            let payload_at = outer.len() + layout.header_len();
            let start = (buf.headroom() + ethernet::HEADER_LEN + replaced).checked_sub(payload_at);
            let len = outer.len() + layout.esp_len(payload_len);
            let Some(Ok(frame)) = start.map(|start| buf.reframe(start, len)) else { continue };
            let Some(ip) = frame.get_mut(payload_at.wrapping_sub(replaced)..) else { continue };
            let (tos_and_df, label) = (K::tos_and_df(ip), K::flow_label(ip));
            let next_header = if TRANSPORT {
                K::plain_protocol(ip)
            } else {
                // Forwarding decrements the TTL (RFC 4301, 5.1.2.1). An expired one got no number.
                K::decrement_ttl_unchecked(ip).map(|_| K::Unpacked::PROTOCOL)
            };
            let (Some(next_header), Some(esp)) = (next_header, frame.get_mut(outer.len()..)) else {
                continue;
            };
            let sequence = numbers.next();
            let Some(begun) = sa.encapsulate(layout, numbers, esp, payload_len, next_header) else {
                continue;
            };
            if outer.write(frame, rules.of_packet(tos_and_df, label, sequence)) {
                remaining.add(Remaining::CHECKSUM);
            }
            if TRANSPORT {
                outer.set_hops(frame, inner.hops.saturating_sub(1));
            }
            let sealing = sealing.insert(begun);
            if let (Some(jobs), Some(esp)) = (jobs.as_deref_mut(), frame.get_mut(outer.len()..)) {
                jobs.add((cipher, S::IS_ETM), sealing, esp, sealed);
            }
        }
    }

    /// Clamps the MSS if the frame in `buf` is a TCP SYN.
    #[cold]
    fn clamp_reply(&self, context: &Context<'_>, outbound: &Outbound, buf: &mut P::Buf) {
        let packet = buf.bytes_mut().get_mut(ethernet::HEADER_LEN..).unwrap_or_default();
        let largest = self.largest_both_ways(context.tables, outbound.outer.largest());
        clamp(context, Some(outbound.slot), packet, largest);
    }
}
