//! Outbound processing for SAs with a cipher and a separate integrity algorithm (RFC 4303 section
//! 3.3.2.1). It differs from AEAD processing in the packet layout and the type of crypto job.

use holdfast_crypto::{EtmKey, EtmPacket};
use holdfast_packet::PacketBuf;

use super::{OutboundSa, Sealing, grow};
use crate::esp::{Aad, LONG_TRAILERS, Layout, SPI_AND_SEQUENCE_LEN, TRAILER_LEN, etm_job};
use crate::{DropReason, SequenceRange, Spi, Width};

impl OutboundSa {
    /// Returns whether the SA uses a cipher and a separate integrity algorithm instead of an AEAD.
    /// If so, create its jobs with [`Sealing::etm_job`] instead of [`Sealing::job`].
    #[must_use]
    #[inline]
    pub fn has_separate_integrity(&self) -> bool {
        self.key.etm_key().is_some()
    }

    /// Returns the length of the longest inner packet whose ESP packet fits in `esp_len_max` bytes.
    #[must_use]
    pub fn inner_len_max(&self, esp_len_max: usize) -> usize {
        let layout = self.key.etm_key().map_or(Layout::AEAD, |key| Layout::of(key.composition()));
        layout.inner_len_max(esp_len_max)
    }

    /// Assigns a sequence number and frames the payload in `buf`, of protocol `next_header`, as an
    /// unencrypted ESP packet. See [`begin`](Self::begin).
    pub(super) fn begin_separate<B: PacketBuf>(
        &mut self,
        buf: &mut B,
        next_header: u8,
    ) -> Result<Sealing, DropReason> {
        if self.range.is_empty() {
            return Err(self.exhaustion_reason());
        }
        let inner_len = buf.bytes().len();
        let (in_front, len) = self.etm_encapsulator().ok_or(DropReason::NoRoom)?.lens(inner_len);
        let esp = grow(buf, in_front, len - in_front - inner_len)?;
        let number = self.reserve_sequence_numbers(1, inner_len as u64);
        let mut number = number.ok_or(DropReason::RangeExhausted)?;
        let sequence = self
            .etm_encapsulator()
            .and_then(|it| it.encapsulate(&mut number, esp, inner_len, next_header));
        Ok(Sealing(Aad::new(self.spi, sequence.ok_or(DropReason::NoRoom)?, self.width)))
    }

    /// Returns the packet builder for an SA with a separate integrity algorithm, or `None` for an
    /// AEAD SA.
    #[must_use]
    #[inline]
    pub fn etm_encapsulator(&self) -> Option<EtmEncapsulator<'_>> {
        let key = self.key.etm_key()?;
        Some(EtmEncapsulator {
            key,
            layout: Layout::of(key.composition()),
            spi: self.spi,
            width: self.width,
        })
    }
}

/// A builder for the ESP packets of an SA with a separate integrity algorithm. It holds the values
/// that all packets share, so that they are looked up only once.
#[derive(Clone, Copy, Debug)]
pub struct EtmEncapsulator<'a> {
    key: &'a EtmKey,
    layout: Layout,
    spi: Spi,
    width: Width,
}

impl<'a> EtmEncapsulator<'a> {
    /// Returns the ESP padding length for an inner packet, in bytes. The alignment is always a
    /// power of two.
    #[inline]
    const fn padding_len(&self, inner_len: usize) -> usize {
        (inner_len + TRAILER_LEN).wrapping_neg() & (self.layout.alignment - 1)
    }

    /// Returns the header length (including the IV) and the total length of the ESP packet for an
    /// inner packet of `inner_len` bytes.
    #[must_use]
    #[inline]
    pub const fn lens(&self, inner_len: usize) -> (usize, usize) {
        let Layout { header_len, icv_len, .. } = self.layout;
        (header_len, header_len + inner_len + self.padding_len(inner_len) + TRAILER_LEN + icv_len)
    }

    /// Writes the ESP header and trailer around an inner packet, like [`OutboundSa::encapsulate`],
    /// but with the lengths from [`lens`](Self::lens). `next_header` is the protocol of the inner
    /// packet. Returns the packet's sequence number.
    #[inline]
    pub fn encapsulate(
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
        let (front, rest) = esp
            .get_mut(..len - self.layout.icv_len)?
            .split_first_chunk_mut::<SPI_AND_SEQUENCE_LEN>()?;
        let sequence = numbers.take()?;
        // Only the low 32 bits of the sequence number are transmitted.
        *front = (u64::from(self.spi.get()) << 32 | sequence & u64::from(u32::MAX)).to_be_bytes();
        if let (Some(end), Some((mask, trailer))) =
            (rest.last_chunk_mut(), LONG_TRAILERS.get(padding))
        {
            let inner = u128::from_le_bytes(*end) & !mask;
            *end = (inner | trailer | u128::from(next_header) << 120).to_le_bytes();
        } else {
            // The padding bytes are 1, 2, 3 and so on (RFC 4303 section 2.4).
            let trailer = (1..=padding as u8).chain([padding as u8, next_header]);
            for (byte, value) in rest.iter_mut().rev().zip(trailer.rev()) {
                *byte = value;
            }
        }
        Some(sequence)
    }

    /// Returns the job for [`AeadBurst::seal_etm`](holdfast_crypto::AeadBurst::seal_etm)
    /// that encrypts and authenticates `esp`, the complete ESP packet with sequence number
    /// `number`.
    #[must_use]
    #[inline]
    pub fn job(&self, number: u64, esp: &'a mut [u8]) -> EtmPacket<'a> {
        etm_job(self.key, self.width, number, esp)
    }
}

impl Sealing {
    /// Returns the [job](EtmEncapsulator::job) for the complete ESP packet `esp` that `sa` framed,
    /// or `None` if `sa` has no separate integrity algorithm.
    #[must_use]
    #[inline]
    pub fn etm_job<'a>(&self, sa: &'a OutboundSa, esp: &'a mut [u8]) -> Option<EtmPacket<'a>> {
        Some(sa.etm_encapsulator()?.job(self.sequence(), esp))
    }
}
