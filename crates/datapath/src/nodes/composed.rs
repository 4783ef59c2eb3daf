//! Nodes: from inner packets to ESP packets, of SAs whose integrity has an algorithm of its own and that are as nearly
//! all are otherwise. Like those in `outbound`, but for the layout.

use crate::control::mutation::{Mutation, mutated};
use crate::nodes::classify::InnerPacket;
use crate::nodes::inner::Inner;
use crate::nodes::outbound::{Leaving, Places};
use crate::nodes::outer::{Outer, OuterRules};
use crate::nodes::too_big::clamp;
use crate::state::sad::Outbound;
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_crypto::ComposedPacket;
use holdfast_ipsec::{Composer, SequenceRange};
use holdfast_packet::{BURST, IpFlow, PacketBuf, Port, ethernet};

impl<P: Port> Nodes<P> {
    /// Whether all SAs of a burst are such.
    pub(crate) fn are_only_composed(&self, places: &Places) -> bool {
        let mut sas = places.keys().filter_map(|place| self.sad.outbound(place?));
        sas.all(|outbound| outbound.sa.is_only_composed() && !outbound.outer.is_v6())
    }

    /// Encrypts and sends the packets of such SAs.
    pub(crate) fn leave_composed<K: Inner>(
        &mut self,
        context: &Context<'_>,
        places: &Places,
        leaving: &mut ArrayVec<Leaving<P::Buf>, BURST>,
        origin: Origin,
    ) {
        let mut numbers = ArrayVec::new();
        self.number::<K, true>(context, places, leaving, origin, &mut numbers);
        self.seal_composed::<K>(context, places, &mut numbers, leaving);
        self.send_numbered(context, places, &mut numbers, leaving);
    }

    /// Makes ESP packets of all packets and seals them in one call, whatever SAs they belong to. Leaves the numbers of
    /// those for which there was no room.
    #[inline(never)]
    fn seal_composed<K: Inner>(
        &self,
        context: &Context<'_>,
        places: &Places,
        numbers: &mut [SequenceRange],
        leaving: &mut ArrayVec<Leaving<P::Buf>, BURST>,
    ) {
        let rules = OuterRules::of(&context.tables.tunnel);
        let mut jobs: ArrayVec<ComposedPacket<'_>, BURST> = ArrayVec::new();
        let mut verdicts: ArrayVec<&mut bool, BURST> = ArrayVec::new();
        for ((place, packets), numbers) in places.over(leaving).zip(numbers) {
            let outbound = place.and_then(|place| self.sad.outbound(place));
            let Some(Outbound { sa, outer, .. }) = outbound else { continue };
            let Some(composer) = sa.composer() else { continue };
            for packet in packets {
                let inner = packet.inner();
                let Leaving { buf: Some(buf), sealed, .. } = packet else { continue };
                if inner.opens {
                    let packet = buf.bytes_mut().get_mut(ethernet::HEADER_LEN..);
                    clamp(
                        context,
                        packet.unwrap_or_default(),
                        self.largest_through(context, place),
                    );
                }
                if let Some(job) = enclose::<K, _>((&composer, outer), numbers, buf, &inner, rules)
                {
                    jobs.push(job);
                    verdicts.push(sealed);
                }
            }
        }
        if !mutated(Mutation::SealSkipped) {
            self.aead.seal_composed(&mut jobs);
        }
        for (job, verdict) in jobs.iter().zip(&mut verdicts) {
            **verdict = job.ok;
        }
    }
}

/// Makes an ESP packet, still in clear, of the frame in `buf`, outer headers included, and takes one hop off the
/// packet inside (RFC 4301, 5.1.2.1), and gives what seals it. `None` when there is no room.
#[inline]
fn enclose<'a, K: Inner, B: PacketBuf>(
    (composer, outer): (&Composer<'a>, &Outer),
    numbers: &mut SequenceRange,
    buf: &'a mut B,
    inner: &InnerPacket,
    rules: OuterRules,
) -> Option<ComposedPacket<'a>> {
    let (inner_len, headers_len) = (usize::from(inner.len), outer.len());
    let (in_front, esp_len) = composer.lens(inner_len);
    let start = buf.headroom().checked_sub(headers_len + in_front - ethernet::HEADER_LEN)?;
    let frame = buf.reframe(start, headers_len + esp_len).ok()?;
    let esp = frame.get_mut(headers_len..)?;
    let packet = esp.get_mut(in_front..)?;
    let traits = K::traits(packet);
    // Whoever had none left has no number.
    K::take_spare_hop(packet)?;
    let sequence = composer.enclose(numbers, esp, inner_len, K::Unpacked::PROTOCOL)?;
    outer.write(frame, rules.of_packet(traits, sequence));
    Some(composer.job(sequence, frame.get_mut(headers_len..)?))
}
