//! Nodes: inbound processing, from ESP packets to inner packets.
//!
//! ```text
//!   ESP -> find SA by SPI -> prefetch -> [rate limits] -> prepare (read-only replay check)
//!       -> decrypt by kind of cipher -> [rate limits] -> `gate` -> `accept` -> `distribute`
//! ```
//!
//! All SAs take this one path. The nodes in brackets run only if an SA of the burst needs them.
//!
//! Each node processes the whole burst before the next begins. The prefetch step
//! (`prefetch_inbound_sas`) requests the memory that later nodes read, so that the cache misses of
//! many packets and SAs overlap.
//!
//! The outer source address is not compared with the SA's peer: an SA is found by its SPI alone
//! (RFC 4301, 4.1), the ICV authenticates the sender, and a peer behind a NAT may move (RFC 7296,
//! 2.23), also between ESP with and without UDP. The `nat_rebinding` module detects such moves.

use crate::control::command::WorkerEvent;
use crate::nodes::cipher::OpenJobs;
use crate::nodes::classify::{EspAt, source_of};
use crate::state::runs::Runs;
use crate::state::sad::Inbound;
use crate::state::spi_table::Place;
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::{
    AeadLayout, CipherKind, DropReason, EtmLayout, InboundSa, Opening, PacketLayout,
};
use holdfast_packet::{BURST, PacketBuf, Port};
use std::net::IpAddr;

/// The minimum time between two reports to the controller of ESP packets with unknown SPIs.
const UNKNOWN_SPI_INTERVAL_MS: u64 = 10;

/// An inbound ESP packet in the pipeline. `buf` is `None` once the packet has left the pipeline.
#[derive(Debug)]
pub(crate) struct InboundPacket<B> {
    /// The received frame's buffer, trimmed to the ESP packet.
    pub(crate) buf: Option<B>,
    /// The offset of the ESP packet in its original frame.
    pub(crate) start: u16,
    /// The ECN field of the outer header.
    pub(crate) ecn: u8,
    /// The result of the checks that the inbound SA runs on the ESP packet before decryption.
    pub(crate) opening: Result<Opening, DropReason>,
    pub(crate) authentic: bool,
}

impl<B> InboundPacket<B> {
    /// Returns the ESP packet's buffer, unless the packet has already left the inbound pipeline.
    pub(crate) const fn buf(&self) -> Option<&B> {
        self.buf.as_ref()
    }

    /// Returns the inbound ESP packet's sequence number, if the packet is authentic.
    pub(crate) fn sequence(&self) -> Option<u64> {
        let opening = self.opening.as_ref().ok().filter(|_| self.authentic)?;
        Some(opening.sequence())
    }
}

impl<B: PacketBuf> InboundPacket<B> {
    /// Trims the frame in `buf` to the ESP packet at the given position.
    #[inline]
    pub(crate) fn new(mut buf: B, EspAt { start, len, ecn }: EspAt) -> Self {
        // This cannot fail, because the range lies within the frame.
        let _ = buf.reframe(buf.headroom() + usize::from(start), usize::from(len));
        let opening = Err(DropReason::EspMalformed);
        Self { buf: Some(buf), start, ecn, opening, authentic: false }
    }

    /// Returns the offset of the ESP packet in its original frame.
    pub(crate) fn start(&self) -> usize {
        self.start.into()
    }

    /// Moves the ESP packet out of the burst being processed and leaves an empty placeholder.
    pub(crate) fn take(&mut self) -> Self {
        let gone = Err(DropReason::EspMalformed);
        let left = Self { buf: None, opening: gone, authentic: false, ..*self };
        std::mem::replace(self, left)
    }

    /// Takes an inbound ESP packet's buffer and restores the frame's outer headers, but not any
    /// bytes that followed the ESP packet.
    fn take_frame(&mut self) -> Option<B> {
        let mut buf = self.buf.take()?;
        buf.prepend(usize::from(self.start)).ok()?;
        Some(buf)
    }
}

impl<P: Port> Nodes<P> {
    /// Processes a burst of ESP packets. `spis` groups consecutive packets by SPI.
    pub(crate) fn inbound(
        &mut self,
        context: &Context<'_>,
        spis: &Runs<u32>,
        arriving: &mut ArrayVec<InboundPacket<P::Buf>, BURST>,
        origin: Origin,
    ) {
        let mut places = Runs::new();
        self.find_inbound(context, spis, arriving, origin, &mut places);
        let is_limited = self.prefetch_inbound_sas(&places);
        if is_limited {
            self.enforce_inbound_limits(context, &places, arriving);
        }
        if self.sharing.is_active && self.share_inbound(context, &places, arriving, is_limited) {
            return;
        }
        self.open(&places, arriving);
        if is_limited {
            self.charge_inbound_limits(context, &places, arriving);
        }
        self.enter_gate(context, &places, arriving);
    }

    /// Finds the inbound SA of each ESP packet of a burst.
    #[inline(never)]
    fn find_inbound(
        &mut self,
        context: &Context<'_>,
        spis: &Runs<u32>,
        arriving: &mut ArrayVec<InboundPacket<P::Buf>, BURST>,
        origin: Origin,
        places: &mut Runs<Option<Place>>,
    ) {
        spis.keys().for_each(|spi| self.sad.prefetch_inbound_index(spi));
        let own = self.handoff.own();
        for (spi, packets) in spis.over(arriving) {
            // Skip the lookup for another worker's SPI: a miss is slow when SPIs are dense.
            let is_own = spi & self.spi_mask == own;
            let place = if is_own { self.sad.find_inbound(spi) } else { None };
            places.extend(place, packets.len());
            if place.is_none() {
                self.none_found(context, spi, packets, origin);
            }
        }
    }

    /// Handles packets whose SA was not found. This is out of line so that the lookup loop keeps
    /// its registers.
    #[cold]
    #[inline(never)]
    fn none_found(
        &mut self,
        context: &Context<'_>,
        number: u32,
        packets: &mut [InboundPacket<P::Buf>],
        origin: Origin,
    ) {
        packets.iter_mut().for_each(|packet| self.not_found(context, number, packet, origin));
    }

    /// Handles a packet whose SA is in another shard, is on another worker or does not exist.
    fn not_found(
        &mut self,
        context: &Context<'_>,
        number: u32,
        packet: &mut InboundPacket<P::Buf>,
        origin: Origin,
    ) {
        let Some(buf) = packet.take_frame() else { return };
        let shard = holdfast_ipsec::shard::of_esp_spi(number);
        if let Some(shards) = context.tables.shards.as_ref().filter(|it| it.is_foreign(shard)) {
            return self.forward_to_shard(context, shards, shard, buf);
        }
        if let Some(worker) = self.other_worker_of(number).filter(|_| origin == Origin::Port) {
            self.events.note_misdirected(number, context.now, context.counters);
            return self.hand_off_esp(context, worker, buf);
        }

        self.unknown_spi(context, number, source_of(buf.bytes()));
    }

    pub(crate) fn unknown_spi(&mut self, context: &Context<'_>, spi: u32, source: IpAddr) {
        context.drop_packet(DropReason::UnknownSpi);

        if self.unknown_spi.allows(context.now, UNKNOWN_SPI_INTERVAL_MS) {
            self.events.raise(WorkerEvent::UnknownSpi { spi, source }, context.counters);
        }
    }

    /// Prefetches the SAs of a burst, and returns whether any has rate limits.
    #[inline(never)]
    pub(crate) fn prefetch_inbound_sas(&self, places: &Runs<Option<Place>>) -> bool {
        let mut is_limited = false;
        let sas = || places.keys().filter_map(|place| self.sad.inbound(place?));
        for inbound in sas() {
            inbound.sa.prefetch();
        }
        for inbound in sas() {
            inbound.sa.prefetch_rest();
            is_limited |= inbound.sa.is_limited();
        }
        is_limited
    }

    /// Runs each SA's checks before decryption, then decrypts all packets that pass.
    #[inline(never)]
    fn open(&self, places: &Runs<Option<Place>>, arriving: &mut [InboundPacket<P::Buf>]) {
        let mut jobs = OpenJobs::new();
        for (place, packets) in places.over(arriving) {
            let inbound = place.and_then(|place| self.sad.inbound(place));
            let Some(Inbound { sa, .. }) = inbound else { continue };
            if sa.cipher().kind() == CipherKind::Gcm {
                prepare::<AeadLayout, _>(sa, CipherKind::Gcm, packets, &mut jobs);
            } else {
                prepare_other(sa, packets, &mut jobs);
            }
        }
        jobs.run(&*self.aead);
    }
}

/// Runs an SA's checks before decryption on its `packets`, and adds those that pass to `jobs`.
#[inline(always)]
fn prepare<'a, S: PacketLayout, B: PacketBuf>(
    sa: &'a InboundSa,
    kind: CipherKind,
    packets: &'a mut [InboundPacket<B>],
    jobs: &mut OpenJobs<'a>,
) {
    let cipher = sa.cipher();
    cipher.prefetch();
    let layout = S::of(cipher);
    for InboundPacket { buf, opening, authentic, .. } in packets {
        let Some(esp) = buf.as_mut().map(PacketBuf::bytes_mut) else { continue };
        *opening = sa.prepare_as(layout, esp);
        if let Ok(opening) = opening {
            jobs.add((cipher, kind), opening, esp, authentic);
        }
    }
}

/// Runs [`prepare`] out of line, so that the loop for AES-GCM keeps its registers.
#[inline(never)]
fn prepare_other<'a, B: PacketBuf>(
    sa: &'a InboundSa,
    packets: &'a mut [InboundPacket<B>],
    jobs: &mut OpenJobs<'a>,
) {
    if sa.has_separate_integrity() {
        prepare::<EtmLayout, B>(sa, CipherKind::Etm, packets, jobs);
    } else {
        prepare::<AeadLayout, B>(sa, CipherKind::OtherAead, packets, jobs);
    }
}
