//! Packets under a cipher and a separate integrity algorithm (RFC 4303 section 3.3.2.1): like the others, but for the
//! layout, and with jobs of their own.

use holdfast_crypto::{ComposedKey, ComposedPacket};
use holdfast_packet::PacketBuf;

use super::{OutboundSa, Sealing, grow};
use crate::esp::{Aad, LONG_TRAILERS, Layout, NUMBERS_LEN, TRAILER_LEN, implicit_half};
use crate::{DropReason, SequenceRange, Spi, Width};

impl OutboundSa {
    /// Whether integrity has an algorithm of its own here, beside the cipher. [`Sealing::composed`] gives the jobs for
    /// the packets of such an SA, [`Sealing::job`] those for all others.
    #[must_use]
    #[inline]
    pub const fn has_separate_integrity(&self) -> bool {
        self.key.composed().is_some()
    }

    /// The longest inner packet whose ESP packet has at most so many octets.
    #[must_use]
    pub fn inner_len_max(&self, esp_len_max: usize) -> usize {
        let layout = self.key.composed().map_or(Layout::AEAD, |key| Layout::of(key.composition()));
        let encrypted = esp_len_max.saturating_sub(layout.header_len + layout.icv_len);
        (encrypted / layout.alignment * layout.alignment).saturating_sub(TRAILER_LEN)
    }

    /// Makes an ESP packet, still in clear, of the payload in `buf`, which `next_header` names, and takes a sequence
    /// number; see [`begin`](Self::begin).
    pub(super) fn begin_separate<B: PacketBuf>(
        &mut self,
        buf: &mut B,
        next_header: u8,
    ) -> Result<Sealing, DropReason> {
        if self.range.is_empty() {
            return Err(self.why_empty());
        }
        let inner_len = buf.bytes().len();
        let (in_front, len) = self.composer().ok_or(DropReason::NoRoom)?.lens(inner_len);
        let esp = grow(buf, in_front, len - in_front - inner_len)?;
        let number = self.take_numbers(1, inner_len as u64);
        let mut number = number.ok_or(DropReason::RangeExhausted)?;
        let sequence =
            self.composer().and_then(|it| it.enclose(&mut number, esp, inner_len, next_header));
        Ok(Sealing(Aad::new(self.spi, sequence.ok_or(DropReason::NoRoom)?, self.width)))
    }

    /// What makes its packets, if the SA has separate integrity.
    #[must_use]
    #[inline]
    pub fn composer(&self) -> Option<Composer<'_>> {
        let key = self.key.composed()?;
        Some(Composer {
            key,
            layout: Layout::of(key.composition()),
            spi: self.spi,
            width: self.width,
        })
    }
}

/// What all packets of an SA with separate integrity have in common, looked up once.
#[derive(Clone, Copy, Debug)]
pub struct Composer<'a> {
    key: &'a ComposedKey,
    layout: Layout,
    spi: Spi,
    width: Width,
}

impl<'a> Composer<'a> {
    /// Octets of padding behind an inner packet. Boundaries are powers of two.
    #[inline]
    const fn padding_len(&self, inner_len: usize) -> usize {
        (inner_len + TRAILER_LEN).wrapping_neg() & (self.layout.alignment - 1)
    }

    /// Octets in front of an inner packet of `inner_len` octets, and those of the whole ESP packet.
    #[must_use]
    #[inline]
    pub const fn lens(&self, inner_len: usize) -> (usize, usize) {
        let Layout { header_len, icv_len, .. } = self.layout;
        (header_len, header_len + inner_len + self.padding_len(inner_len) + TRAILER_LEN + icv_len)
    }

    /// Does what [`OutboundSa::enclose`] does, with the lengths that [`lens`](Self::lens) gives, and tells the packet's
    /// number. `next_header` names the inner packet.
    #[inline]
    pub fn enclose(
        &self,
        numbers: &mut SequenceRange,
        esp: &mut [u8],
        inner_len: usize,
        next_header: u8,
    ) -> Option<u64> {
        let (padding, (_, len)) = (self.padding_len(inner_len), self.lens(inner_len));
        if esp.len() != len {
            return None;
        }
        let (front, rest) =
            esp.get_mut(..len - self.layout.icv_len)?.split_first_chunk_mut::<NUMBERS_LEN>()?;
        let sequence = numbers.take()?;
        // The lower half is what travels.
        *front = (u64::from(self.spi.get()) << 32 | sequence & u64::from(u32::MAX)).to_be_bytes();
        if let (Some(end), Some((mask, trailer))) =
            (rest.last_chunk_mut(), LONG_TRAILERS.get(padding))
        {
            let inner = u128::from_le_bytes(*end) & !mask;
            *end = (inner | trailer | u128::from(next_header) << 120).to_le_bytes();
        } else {
            // RFC 4303 section 2.4: padding counts 1, 2, 3.
            let trailer = (1..=padding as u8).chain([padding as u8, next_header]);
            for (octet, value) in rest.iter_mut().rev().zip(trailer.rev()) {
                *octet = value;
            }
        }
        Some(sequence)
    }

    /// What a cipher and a separate integrity algorithm have to do
    /// ([`AeadBurst::seal_composed`](holdfast_crypto::AeadBurst::seal_composed)) to the whole ESP packet of this number.
    #[must_use]
    #[inline]
    pub fn job(&self, number: u64, esp: &'a mut [u8]) -> ComposedPacket<'a> {
        let behind = implicit_half(number, self.width);
        ComposedPacket { key: self.key, number, octets: esp, iv_at: NUMBERS_LEN, behind, ok: false }
    }
}

impl Sealing {
    /// The [job](Composer::job) for the whole ESP packet `esp` that `sa` began to seal; `None` for an SA without separate
    /// integrity.
    #[must_use]
    #[inline]
    pub fn composed<'a>(
        &self,
        sa: &'a OutboundSa,
        esp: &'a mut [u8],
    ) -> Option<ComposedPacket<'a>> {
        Some(sa.composer()?.job(self.sequence(), esp))
    }
}
