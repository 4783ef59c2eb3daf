//! The outbound SA, which assigns sequence numbers from a granted range and encapsulates packets in
//! ESP (RFC 4303 section 3.3).

use std::net::IpAddr;

use holdfast_crypto::{AeadBurst, AeadKey, Engine};
use holdfast_packet::{IpFlow, PacketBuf};

use crate::esp::{Aad, NEXT_HEADER_IPV4, NEXT_HEADER_IPV6};
use crate::parameters::SALT_LEN;
use crate::{
    AeadLayout, ChildSaParameters, Cipher, CipherKind, DropReason, Encapsulation, EtmLayout,
    Limiter, Limits, Mode, PacketLayout, SaSlot, SequenceRange, Spi, Width,
};

/// An outbound SA, owned by one worker.
///
/// Sealing takes several steps, so that a worker can encrypt packets in batches: call
/// [`reserve_sequence_numbers`](Self::reserve_sequence_numbers) for consecutive packets,
/// [`encapsulate`](Self::encapsulate) each packet, and run the jobs of the SA's
/// [`cipher`](Self::cipher).
#[derive(Debug)]
#[repr(C, align(64))]
pub struct OutboundSa {
    // Fields used for every packet come first. The expanded key is behind a pointer.
    range: SequenceRange,
    packets: u64,
    bytes: u64,
    spi: Spi,
    salt: [u8; SALT_LEN],
    width: Width,
    mode: Mode,
    kind: CipherKind,
    key: AeadKey,
    // Rarely used fields.
    encapsulation: Encapsulation,
    local: IpAddr,
    remote: IpAddr,
    limiter: Option<Box<Limiter>>,
    reserve: u32,
    slot: SaSlot,
}

const _: () = assert!(std::mem::offset_of!(OutboundSa, encapsulation) == 64);

impl OutboundSa {
    /// Creates the outbound SA of a Child SA, with the first range of sequence numbers that the
    /// cluster has committed for sending.
    #[must_use]
    pub fn new(parameters: &ChildSaParameters, mut range: SequenceRange) -> Self {
        let (key, salt) = parameters.outbound_key.expand();
        let width = Width::from_esn(parameters.esn);
        range.limit(width);
        Self {
            kind: CipherKind::of(&key),
            limiter: None,
            reserve: 0,
            slot: parameters.inbound_spi.into(),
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

    /// Returns the SA's slot in the lookup tables.
    #[must_use]
    #[inline]
    pub const fn slot(&self) -> SaSlot {
        self.slot
    }

    /// Sets the SA's slot in the lookup tables, before the SA is installed.
    pub const fn set_slot(&mut self, slot: SaSlot) {
        self.slot = slot;
    }

    /// Halves the memory used by the expanded key. Intended for use with more than
    /// [`FULL_SIZE_KEY_PAIRS_MAX`](crate::FULL_SIZE_KEY_PAIRS_MAX) SA pairs. See
    /// [`AeadKey::compact`].
    pub fn compact_key(&mut self) {
        self.key.compact();
    }

    /// Returns the SA's key, from which the jobs that encrypt its packets are made.
    #[must_use]
    #[inline]
    pub const fn cipher(&self) -> Cipher<'_> {
        Cipher { key: &self.key, salt: self.salt, width: self.width, kind: self.kind }
    }

    /// Returns whether the SA uses a cipher and a separate integrity algorithm instead of an AEAD.
    #[must_use]
    #[inline]
    pub fn has_separate_integrity(&self) -> bool {
        self.kind == CipherKind::Etm
    }

    /// Sets the outbound SA's rate limits for traffic to the peer and resets the recorded usage.
    pub fn limit(&mut self, limits: Limits) {
        self.swap_limiter(&mut limits.limiter());
    }

    /// Exchanges the rate limiter for traffic to the peer, without allocating or freeing memory.
    pub fn swap_limiter(&mut self, other: &mut Option<Box<Limiter>>) {
        std::mem::swap(&mut self.limiter, other);
    }

    /// Sets how many of the sequence numbers that the SA may send with are kept as a reserve. The
    /// worker asks the cluster for more numbers before the reserve is needed.
    pub const fn set_reserve(&mut self, packets: u32) {
        self.reserve = packets;
    }

    /// Returns how many of the sequence numbers that the SA may send with are kept as a reserve, in
    /// case the cluster is slow to commit more; see [`Self::set_reserve`].
    #[must_use]
    pub const fn reserve(&self) -> u32 {
        self.reserve
    }

    /// Returns the rate limiter for traffic to the peer, if limits are set.
    #[inline]
    pub fn limiter(&mut self) -> Option<&mut Limiter> {
        self.limiter.as_deref_mut()
    }

    /// Changes the addresses and the encapsulation after either end has moved. The sequence numbers
    /// and the key are unaffected.
    pub const fn redirect(&mut self, local: IpAddr, remote: IpAddr, encapsulation: Encapsulation) {
        self.local = local;
        (self.remote, self.encapsulation) = (remote, encapsulation);
    }

    /// Resets the outbound SA to a new range of sequence numbers, which must not have been used
    /// before. Clears the counters and keeps the key.
    pub fn restart(&mut self, mut range: SequenceRange) {
        range.limit(self.width);
        self.range = range;
        (self.packets, self.bytes) = (0, 0);
    }

    /// Reserves sequence numbers for `packets` packets, for use with
    /// [`encapsulate`](Self::encapsulate). `bytes` is the total length of the inner packets.
    /// Returns `None` and changes nothing if too few numbers remain.
    #[inline]
    pub fn reserve_sequence_numbers(&mut self, packets: u64, bytes: u64) -> Option<SequenceRange> {
        if self.range.len() < packets {
            return None;
        }
        self.packets += packets;
        self.bytes += bytes;
        Some(self.range.take_up_to(packets))
    }

    /// Returns reserved but unused ESP sequence numbers to the outbound SA. Only the remainder of
    /// the most recent reservation can be reused; other numbers are discarded.
    pub fn release_sequence_numbers(&mut self, mut numbers: SequenceRange) {
        if numbers.end() == self.range.next() {
            self.packets = self.packets.saturating_sub(numbers.len());
            numbers.append(std::mem::take(&mut self.range));
            self.range = numbers;
        }
    }

    /// Writes the ESP header and trailer around a payload of protocol `next_header`, without
    /// encrypting it.
    ///
    /// `layout` must be that of the SA's cipher. `esp` must be [`PacketLayout::esp_len`] bytes long
    /// and hold the payload behind the header. The packet gets the first number in `numbers`, which
    /// must come from this SA's [`reserve_sequence_numbers`](Self::reserve_sequence_numbers):
    /// numbers from another SA could repeat a nonce.
    ///
    /// Returns `None` if `numbers` is empty or `esp` has the wrong length.
    #[inline(always)]
    pub fn encapsulate<S: PacketLayout>(
        &self,
        layout: S,
        numbers: &mut SequenceRange,
        esp: &mut [u8],
        payload_len: usize,
        next_header: u8,
    ) -> Option<Sealing> {
        if esp.len() != layout.esp_len(payload_len) {
            return None;
        }
        let sequence = numbers.take()?;
        layout.write_around(esp, (self.spi, sequence), payload_len, next_header);
        Some(Sealing(Aad::new(self.spi, sequence, self.width)))
    }

    /// Assigns a sequence number and frames the IP packet in `buf` as an unencrypted ESP packet.
    /// The caller must then either encrypt the packet or discard it.
    ///
    /// In [transport mode](Self::is_transport), the IP header is removed. The caller must prepend
    /// it again with the protocol changed.
    ///
    /// # Errors
    /// * [`DropReason::RangeExhausted`] until more sequence numbers are granted.
    /// * [`DropReason::SequenceEnd`] once the SA has used its last possible sequence number.
    /// * [`DropReason::NoRoom`] if the buffer is too small.
    /// * In transport mode, also [`DropReason::InnerMalformed`], [`DropReason::IpOptions`] and
    ///   [`DropReason::Fragment`]. Transport mode only applies to unfragmented packets (RFC 4303
    ///   section 3.3.4).
    ///
    /// On error, `buf` is unchanged and no sequence number is consumed.
    pub fn begin<F: IpFlow, B: PacketBuf>(&mut self, buf: &mut B) -> Result<Sealing, DropReason> {
        if self.is_transport() {
            self.begin_transport::<F, B>(buf)
        } else {
            self.begin_around(buf, F::PROTOCOL)
        }
    }

    /// Frames the payload in `buf`, of protocol `next_header`, as an ESP packet. See
    /// [`begin`](Self::begin).
    fn begin_around<B: PacketBuf>(
        &mut self,
        buf: &mut B,
        next_header: u8,
    ) -> Result<Sealing, DropReason> {
        if self.has_separate_integrity() {
            self.begin_as(EtmLayout::of(self.cipher()), buf, next_header)
        } else {
            self.begin_as(AeadLayout, buf, next_header)
        }
    }

    fn begin_as<S: PacketLayout, B: PacketBuf>(
        &mut self,
        layout: S,
        buf: &mut B,
        next_header: u8,
    ) -> Result<Sealing, DropReason> {
        if self.range.is_empty() {
            return Err(self.exhaustion_reason());
        }
        let len = buf.packet_len();
        let start = buf.headroom().checked_sub(layout.header_len()).ok_or(DropReason::NoRoom)?;
        let esp = buf.reframe(start, layout.esp_len(len)).map_err(|_| DropReason::NoRoom)?;
        let number = self.reserve_sequence_numbers(1, len as u64);
        let mut number = number.ok_or(DropReason::RangeExhausted)?;
        self.encapsulate(layout, &mut number, esp, len, next_header).ok_or(DropReason::NoRoom)
    }

    /// Encapsulates and encrypts the IPv4 packet in `buf`. Returns its sequence number.
    ///
    /// # Errors
    /// * [`DropReason::RangeExhausted`] until more sequence numbers are granted.
    /// * [`DropReason::SequenceEnd`] once the SA has used its last possible sequence number.
    /// * [`DropReason::NoRoom`] if the buffer is too small.
    ///
    /// In these cases, `buf` is unchanged and no sequence number is consumed.
    pub fn seal<B: PacketBuf>(&mut self, buf: &mut B) -> Result<u64, DropReason> {
        let sealing = self.begin_around(buf, NEXT_HEADER_IPV4)?;
        self.seal_begun(&sealing, buf)
    }

    /// Encapsulates and encrypts the IPv6 packet in `buf`. Returns its sequence number.
    ///
    /// # Errors
    /// Returns the same errors as [`seal`](Self::seal).
    pub fn seal_v6<B: PacketBuf>(&mut self, buf: &mut B) -> Result<u64, DropReason> {
        let sealing = self.begin_around(buf, NEXT_HEADER_IPV6)?;
        self.seal_begun(&sealing, buf)
    }

    /// Encrypts a packet that already has its ESP header and trailer. Returns its sequence number.
    fn seal_begun<B: PacketBuf>(&self, sealing: &Sealing, buf: &mut B) -> Result<u64, DropReason> {
        if self.has_separate_integrity() {
            let packet = self.cipher().etm_job(sealing.sequence(), buf.bytes_mut());
            let mut one = [packet.ok_or(DropReason::NoRoom)?];
            Engine.seal_etm(&mut one);
            if one.iter().any(|packet| !packet.ok) {
                return Err(DropReason::NoRoom);
            }
        } else {
            let job = self.cipher().seal_job(sealing, buf.bytes_mut()).ok_or(DropReason::NoRoom)?;
            *job.tag =
                job.key.seal_one(&job.nonce, job.aad, job.data).map_err(|_| DropReason::TooBig)?;
        }
        Ok(sealing.sequence())
    }

    /// Adds a range of sequence numbers that the cluster has committed.
    ///
    /// Numbers that overlap earlier grants are not added twice. If there is a gap before the new
    /// range, the remaining lower numbers are discarded, so that sequence numbers only increase.
    pub fn grant(&mut self, mut granted: SequenceRange) {
        granted.limit(self.width);
        if granted.end() <= self.range.end() {
            return;
        }
        let follows = granted.next() <= self.range.end();
        let next = if follows { self.range.next() } else { granted.next() };
        self.range = SequenceRange::new(next, granted.end());
    }

    /// Prefetches the fields that [`reserve_sequence_numbers`](Self::reserve_sequence_numbers)
    /// reads, so that the cache misses of several SAs overlap.
    #[inline]
    pub fn prefetch(&self) {
        holdfast_crypto::prefetch(self, 1);
    }

    /// Returns how many sequence numbers the SA may still use before the cluster must commit more.
    #[must_use]
    pub const fn remaining(&self) -> u64 {
        self.range.len()
    }

    /// Returns the unused sequence numbers that the cluster has committed for this SA to send with.
    #[must_use]
    pub const fn range(&self) -> &SequenceRange {
        &self.range
    }

    /// Returns the outbound SA's expanded encryption key.
    #[must_use]
    pub const fn key(&self) -> &AeadKey {
        &self.key
    }

    /// Returns the outbound SA's SPI, which the peer chose.
    #[must_use]
    pub const fn spi(&self) -> Spi {
        self.spi
    }

    /// Returns the source address of the outer IP header of the SA's packets.
    #[must_use]
    pub const fn local(&self) -> IpAddr {
        self.local
    }

    /// Returns the destination address of the outer IP header of the SA's packets.
    #[must_use]
    pub const fn remote(&self) -> IpAddr {
        self.remote
    }

    /// Returns the encapsulation: plain ESP, or UDP with its ports.
    #[must_use]
    pub const fn encapsulation(&self) -> Encapsulation {
        self.encapsulation
    }

    /// Returns the number of packets that were assigned a sequence number.
    #[must_use]
    pub const fn packets(&self) -> u64 {
        self.packets
    }

    /// Returns the total length of the inner packets that were assigned a sequence number, in
    /// bytes.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the drop reason to use when [`range`](Self::range) is empty:
    /// [`DropReason::SequenceEnd`] or [`DropReason::RangeExhausted`].
    #[must_use]
    pub const fn exhaustion_reason(&self) -> DropReason {
        if self.range.end() > self.width.last() {
            DropReason::SequenceEnd
        } else {
            DropReason::RangeExhausted
        }
    }
}

/// The state of an outbound ESP packet that has a sequence number but is not yet encrypted.
#[derive(Debug)]
#[must_use = "a packet with a header in clear must be sealed or thrown away"]
pub struct Sealing(pub(crate) Aad);

impl Sealing {
    /// Returns the outbound ESP packet's sequence number.
    #[must_use]
    #[inline]
    pub fn sequence(&self) -> u64 {
        self.0.sequence()
    }
}

#[cfg(test)]
mod tests;
mod transport;
