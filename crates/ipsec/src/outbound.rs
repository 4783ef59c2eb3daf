//! The outbound SA: numbers out of a granted range, and the ESP packet around the inner one
//! (RFC 4303 section 3.3).

use std::net::IpAddr;

use holdfast_crypto::{AeadBurst, AeadKey, Engine, SealJob};
use holdfast_packet::{FlowKey, IpFlow, PacketBuf};

use crate::care::Care;
use crate::esp::{
    self, ALIGNMENT, Aad, ESP_HEADER_LEN, ICV_LEN, NEXT_HEADER_IPV4, NEXT_HEADER_IPV6, TRAILER_LEN,
    padding_len,
};
use crate::parameters::SALT_LEN;
use crate::{
    ChildSaParameters, DropReason, Encapsulation, Limiter, Limits, Mode, SequenceRange, Spi, Width,
};

pub use separate_integrity::Composer;

/// One outbound SA on the worker that owns it.
///
/// Sealing takes three steps, so that a worker can have many packets encrypted in one go:
/// [`begin_seal`](Self::begin_seal) each packet, collect a [`Sealing::job`] for each, run
/// [`AeadBurst::seal`](holdfast_crypto::AeadBurst::seal) over all. Where packets of one SA come in a row,
/// [`take_numbers`](Self::take_numbers) for all of them and [`enclose`](Self::enclose) each is cheaper.
#[derive(Debug)]
#[repr(C, align(64))]
pub struct OutboundSa {
    // What each packet touches comes first; the expanded key is behind a pointer.
    range: SequenceRange,
    packets: u64,
    bytes: u64,
    spi: Spi,
    salt: [u8; SALT_LEN],
    width: Width,
    mode: Mode,
    care: Care,
    key: AeadKey,
    // What hardly a packet touches.
    encapsulation: Encapsulation,
    local: IpAddr,
    remote: IpAddr,
    limiter: Option<Box<Limiter>>,
    reserve: u32,
}

const _: () = assert!(std::mem::offset_of!(OutboundSa, encapsulation) == 64);

/// For each number of padding octets these (RFC 4303 section 2.4: they count 1, 2, 3), pad length
/// and next header, and zeros.
const TRAILERS: [[u8; 8]; ALIGNMENT] = [
    [0, NEXT_HEADER_IPV4, 0, 0, 0, 0, 0, 0],
    [1, 1, NEXT_HEADER_IPV4, 0, 0, 0, 0, 0],
    [1, 2, 2, NEXT_HEADER_IPV4, 0, 0, 0, 0],
    [1, 2, 3, 3, NEXT_HEADER_IPV4, 0, 0, 0],
];
const _: () = assert!(TRAILER_LEN + ICV_LEN >= 8);

impl OutboundSa {
    /// The SA of a pair that sends, with the first numbers granted to it.
    #[must_use]
    pub fn new(parameters: &ChildSaParameters, mut range: SequenceRange) -> Self {
        let (key, salt) = parameters.outbound_key.expand();
        let width = Width::from_esn(parameters.esn);
        range.limit(width);
        Self {
            care: Care::of(&key, parameters.mode, false),
            limiter: None,
            reserve: 0,
            range,
            packets: 0,
            bytes: 0,
            spi: parameters.outbound_spi,
            salt,
            local: parameters.local,
            remote: parameters.remote,
            encapsulation: parameters.encapsulation,
            width,
            mode: parameters.mode,
            key,
        }
    }

    /// Keeps its key in half the room, for an SA among more than [`WHOLE_KEY_PAIRS`](crate::WHOLE_KEY_PAIRS) pairs; see
    /// [`AeadKey::halve`].
    pub fn halve_key(&mut self) {
        self.key.halve();
    }

    /// Whether it has neither separate integrity nor transport mode nor limits: then its packets need no closer look.
    #[must_use]
    #[inline]
    pub const fn is_usual(&self) -> bool {
        matches!(self.care, Care::Usual)
    }

    /// Whether separate integrity is all that is not [usual](Self::is_usual) about it.
    #[must_use]
    #[inline]
    pub fn is_only_composed(&self) -> bool {
        self.care == Care::Composed
    }

    /// Whether transport mode is all that is not [usual](Self::is_usual) about it.
    #[must_use]
    #[inline]
    pub fn is_only_transport(&self) -> bool {
        self.care == Care::Transport
    }

    /// Limits what is sent to the peer, from nothing used on.
    pub fn limit(&mut self, limits: Limits) {
        self.limiter = (!limits.are_none()).then(|| Box::new(Limiter::new(limits)));
        self.care = Care::of(&self.key, self.mode, self.limiter.is_some());
    }

    /// Sets how many numbers at the end of the range are a reserve: more are requested before these are needed.
    pub const fn set_reserve(&mut self, packets: u32) {
        self.reserve = packets;
    }

    /// Returns the value of [`Self::set_reserve`].
    #[must_use]
    pub const fn reserve(&self) -> u32 {
        self.reserve
    }

    /// What limits the way to the peer, if anything does.
    pub fn limiter(&mut self) -> Option<&mut Limiter> {
        self.limiter.as_deref_mut()
    }

    /// From now on packets go to this address, in UDP or not: the peer is there now. Numbers and key go on.
    pub const fn redirect(&mut self, remote: IpAddr, encapsulation: Encapsulation) {
        (self.remote, self.encapsulation) = (remote, encapsulation);
    }

    /// As if it had been made anew with these numbers, which must not have been used: forgets every
    /// packet, keeps the key.
    pub fn restart(&mut self, mut range: SequenceRange) {
        range.limit(self.width);
        self.range = range;
        (self.packets, self.bytes) = (0, 0);
    }

    /// Makes an ESP packet, still in clear, of the bare inner packet in `buf`: header and IV in
    /// front, the shortest possible padding, trailer and room for the ICV behind. Takes a sequence
    /// number.
    ///
    /// The packet must then be sealed with the [`Sealing`] returned, or be thrown away.
    ///
    /// # Errors
    /// [`DropReason::RangeExhausted`] until more is granted, [`DropReason::SequenceEnd`] for good,
    /// [`DropReason::NoRoom`] when the buffer is too small; `buf` is unchanged and no number is
    /// used up.
    #[inline]
    pub fn begin_seal<B: PacketBuf>(&mut self, buf: &mut B) -> Result<Sealing, DropReason> {
        if self.range.is_empty() {
            return Err(self.why_empty());
        }
        let inner_len = buf.bytes().len();
        let esp = grow(buf, ESP_HEADER_LEN, padding_len(inner_len) + TRAILER_LEN + ICV_LEN)?;
        let number = self.take_numbers(1, inner_len as u64);
        let mut number = number.ok_or(DropReason::RangeExhausted)?;
        self.enclose::<FlowKey>(&mut number, esp, inner_len).ok_or(DropReason::NoRoom)
    }

    /// Octets of the ESP packet around an inner one of `inner_len` octets.
    #[inline]
    #[must_use]
    pub const fn sealed_len(inner_len: usize) -> usize {
        ESP_HEADER_LEN + inner_len + padding_len(inner_len) + TRAILER_LEN + ICV_LEN
    }

    /// The numbers of so many packets, to [`enclose`](Self::enclose) them with; their inner packets have `bytes`
    /// octets together. `None`, and nothing has changed, when fewer numbers are left.
    #[inline]
    pub fn take_numbers(&mut self, packets: u64, bytes: u64) -> Option<SequenceRange> {
        if self.range.len() < packets {
            return None;
        }
        self.packets += packets;
        self.bytes += bytes;
        Some(self.range.take_up_to(packets))
    }

    /// Takes back what is left of the numbers that were taken last. Those of others are given up.
    pub fn give_back(&mut self, mut numbers: SequenceRange) {
        if numbers.end() == self.range.next() {
            self.packets = self.packets.saturating_sub(numbers.len());
            numbers.append(std::mem::take(&mut self.range));
            self.range = numbers;
        }
    }

    /// Makes an ESP packet, still in clear, of the inner packet that lies in `esp` already, behind the first
    /// [`ESP_HEADER_LEN`] octets; `esp` has [`sealed_len`](Self::sealed_len) octets. Takes the first of `numbers`,
    /// which came from [`take_numbers`](Self::take_numbers) of this SA: those of another could repeat a nonce.
    ///
    /// `None` when there is no number, or `esp` has another length.
    #[inline]
    pub fn enclose<F: IpFlow>(
        &self,
        numbers: &mut SequenceRange,
        esp: &mut [u8],
        inner_len: usize,
    ) -> Option<Sealing> {
        if esp.len() != Self::sealed_len(inner_len) {
            return None;
        }
        let sequence = numbers.take()?;
        self.write_around(esp, inner_len, sequence);
        if F::PROTOCOL != NEXT_HEADER_IPV4 {
            name_payload(esp, F::PROTOCOL);
        }
        Some(Sealing(Aad::new(self.spi, sequence, self.width)))
    }

    /// Does the same with a payload that `next_header` names, as in transport mode.
    #[inline]
    pub fn enclose_payload(
        &self,
        numbers: &mut SequenceRange,
        esp: &mut [u8],
        payload_len: usize,
        next_header: u8,
    ) -> Option<Sealing> {
        let sealing = self.enclose::<FlowKey>(numbers, esp, payload_len)?;
        name_payload(esp, next_header);
        Some(sealing)
    }

    /// Makes an ESP packet, still in clear, of the bare packet in `buf`, whatever the SA's mode and algorithm, and takes a
    /// sequence number. What seals it is [`Sealing::composed`] if the SA
    /// [has separate integrity](Self::has_separate_integrity), else [`Sealing::job`].
    ///
    /// In [transport mode](Self::is_transport) the packet's header is taken off, for the caller to put in front again
    /// with the protocol changed.
    ///
    /// # Errors
    /// [`DropReason::RangeExhausted`] until more is granted, [`DropReason::SequenceEnd`] for good,
    /// [`DropReason::NoRoom`] when the buffer is too small. In transport mode also [`DropReason::InnerMalformed`],
    /// [`DropReason::IpOptions`], and [`DropReason::Fragment`], because only whole packets are protected this way (RFC
    /// 4303 section 3.3.4). `buf` is unchanged and no number is used up.
    pub fn begin<F: IpFlow, B: PacketBuf>(&mut self, buf: &mut B) -> Result<Sealing, DropReason> {
        if self.is_transport() {
            self.begin_transport::<F, B>(buf)
        } else {
            self.begin_around(buf, F::PROTOCOL)
        }
    }

    /// Makes an ESP packet of the payload in `buf`, which `next_header` names; see [`begin`](Self::begin).
    #[inline]
    fn begin_around<B: PacketBuf>(
        &mut self,
        buf: &mut B,
        next_header: u8,
    ) -> Result<Sealing, DropReason> {
        if self.has_separate_integrity() {
            return self.begin_separate(buf, next_header);
        }
        let sealing = self.begin_seal(buf)?;
        if next_header != NEXT_HEADER_IPV4 {
            name_payload(buf.bytes_mut(), next_header);
        }
        Ok(sealing)
    }

    /// Makes a sealed ESP packet of the bare IPv4 packet in `buf`; returns its number.
    ///
    /// # Errors
    /// [`DropReason::RangeExhausted`] until more is granted, [`DropReason::SequenceEnd`] for good,
    /// [`DropReason::NoRoom`] when the buffer is too small; `buf` is unchanged and no number is used up.
    pub fn seal<B: PacketBuf>(&mut self, buf: &mut B) -> Result<u64, DropReason> {
        let sealing = self.begin_around(buf, NEXT_HEADER_IPV4)?;
        self.seal_begun(&sealing, buf)
    }

    /// Makes a sealed ESP packet of the bare IPv6 packet in `buf`; returns its number.
    ///
    /// # Errors
    /// As [`seal`](Self::seal).
    pub fn seal_v6<B: PacketBuf>(&mut self, buf: &mut B) -> Result<u64, DropReason> {
        let sealing = self.begin_around(buf, NEXT_HEADER_IPV6)?;
        self.seal_begun(&sealing, buf)
    }

    /// Seals a packet that has its number; returns the number.
    fn seal_begun<B: PacketBuf>(&self, sealing: &Sealing, buf: &mut B) -> Result<u64, DropReason> {
        if self.has_separate_integrity() {
            let packet = sealing.composed(self, buf.bytes_mut()).ok_or(DropReason::NoRoom)?;
            let mut one = [packet];
            Engine.seal_composed(&mut one);
            if one.iter().any(|packet| !packet.ok) {
                return Err(DropReason::NoRoom);
            }
        } else {
            let job = sealing.job(self, buf.bytes_mut()).ok_or(DropReason::NoRoom)?;
            *job.tag =
                job.key.seal_one(&job.nonce, job.aad, job.data).map_err(|_| DropReason::TooBig)?;
        }
        Ok(sealing.sequence())
    }

    /// Adds a committed grant. What it overlaps with earlier grants is not gained twice; numbers
    /// below a gap are given up, so that numbers only ever rise.
    pub fn grant(&mut self, mut granted: SequenceRange) {
        granted.limit(self.width);
        if granted.end() <= self.range.end() {
            return;
        }
        let follows = granted.next() <= self.range.end();
        let next = if follows { self.range.next() } else { granted.next() };
        self.range = SequenceRange::new(next, granted.end());
    }

    /// Asks for what [`take_numbers`](Self::take_numbers) will read, so that the misses of many SAs overlap.
    #[inline]
    pub fn prefetch(&self) {
        holdfast_crypto::prefetch(self, 1);
    }

    /// How many numbers are left of what was granted.
    #[must_use]
    pub const fn remaining(&self) -> u64 {
        self.range.len()
    }

    /// The numbers left of what was granted.
    #[must_use]
    pub const fn range(&self) -> &SequenceRange {
        &self.range
    }

    /// The expanded key.
    #[must_use]
    pub const fn key(&self) -> &AeadKey {
        &self.key
    }

    /// The SPI the peer gave this SA.
    #[must_use]
    pub const fn spi(&self) -> Spi {
        self.spi
    }

    /// How wide the sequence numbers are.
    #[must_use]
    pub const fn width(&self) -> Width {
        self.width
    }

    /// Source of the outer header.
    #[must_use]
    pub const fn local(&self) -> IpAddr {
        self.local
    }

    /// Destination of the outer header.
    #[must_use]
    pub const fn remote(&self) -> IpAddr {
        self.remote
    }

    /// Whether the ESP packet goes into UDP, and between which ports.
    #[must_use]
    pub const fn encapsulation(&self) -> Encapsulation {
        self.encapsulation
    }

    /// Packets that got a number from this SA.
    #[must_use]
    pub const fn packets(&self) -> u64 {
        self.packets
    }

    /// Octets of the inner packets among them.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Why no number is left, when [`range`](Self::range) is empty: [`DropReason::SequenceEnd`] or
    /// [`DropReason::RangeExhausted`].
    #[must_use]
    pub const fn why_empty(&self) -> DropReason {
        if self.range.end() > self.width.last() {
            DropReason::SequenceEnd
        } else {
            DropReason::RangeExhausted
        }
    }

    #[inline]
    fn write_around(&self, esp: &mut [u8], inner_len: usize, sequence: u64) {
        let Some((header, data)) = esp.split_first_chunk_mut::<ESP_HEADER_LEN>() else { return };
        // The lower half of the number, and all of it as IV.
        let numbers = u64::from(self.spi.get()) << 32 | sequence & u64::from(u32::MAX);
        *header = (u128::from(numbers) << 64 | u128::from(sequence)).to_be_bytes();
        // Whole words are cheaper than the right number of octets; what is too much lies where the
        // ICV will be.
        let behind = data.get_mut(inner_len..).and_then(|behind| behind.first_chunk_mut());
        if let (Some(behind), Some(trailer)) = (behind, TRAILERS.get(padding_len(inner_len))) {
            *behind = *trailer;
        }
    }
}

/// Room in front and behind, or nothing at all; gives all octets.
#[inline]
fn grow<B: PacketBuf>(
    buf: &mut B,
    in_front: usize,
    behind: usize,
) -> Result<&mut [u8], DropReason> {
    let start = buf.headroom().checked_sub(in_front).ok_or(DropReason::NoRoom)?;
    let len = in_front + buf.bytes().len() + behind;
    buf.reframe(start, len).map_err(|_| DropReason::NoRoom)
}

/// Writes the next header into the trailer of an ESP packet still in clear.
#[inline]
fn name_payload(esp: &mut [u8], next_header: u8) {
    let at = esp.len().saturating_sub(ICV_LEN + 1);
    if let Some(place) = esp.get_mut(at) {
        *place = next_header;
    }
}

/// A packet between getting its number and being sealed.
#[derive(Debug)]
#[must_use = "a packet with a header in clear must be sealed or thrown away"]
pub struct Sealing(Aad);

impl Sealing {
    /// The packet's sequence number.
    #[must_use]
    #[inline]
    pub fn sequence(&self) -> u64 {
        self.0.sequence()
    }

    /// What the AEAD has to do. `esp` is the whole ESP packet that `sa` began to seal; `None` when
    /// it is too short to be that.
    #[inline]
    #[must_use]
    pub fn job<'a>(&'a self, sa: &'a OutboundSa, esp: &'a mut [u8]) -> Option<SealJob<'a>> {
        let (iv, data, tag) = esp::split_mut(esp)?;
        let nonce = esp::nonce(sa.salt, *iv);
        Some(SealJob { key: &sa.key, nonce, aad: self.0.octets(), data, tag })
    }
}

mod separate_integrity;
#[cfg(test)]
mod tests;
mod transport;
