//! Inbound processing for SAs with a cipher and a separate integrity algorithm (RFC 4303 section
//! 3.4.4.1). It differs from AEAD processing in the packet layout and the type of crypto job.

use holdfast_crypto::EtmPacket;
use holdfast_packet::IpFlow;

use super::{InboundSa, Opened, Opening};
use crate::esp::{Aad, Layout, SPI_AND_SEQUENCE_LEN, etm_job};
use crate::{DropReason, EtmLayout};

impl InboundSa {
    /// Returns whether the SA uses a cipher and a separate integrity algorithm instead of an AEAD.
    /// If so, create its jobs with [`Opening::etm_job`] instead of [`Opening::job`].
    #[must_use]
    #[inline]
    pub fn has_separate_integrity(&self) -> bool {
        self.key.etm_key().is_some()
    }

    /// Returns the length of the longest payload whose ESP packet has at most `esp_len_max` bytes.
    #[must_use]
    pub fn inner_len_max(&self, esp_len_max: usize) -> usize {
        self.layout().inner_len_max(esp_len_max)
    }

    pub(super) fn layout(&self) -> Layout {
        self.key.etm_key().map_or(Layout::AEAD, |key| Layout::of(key.composition()))
    }

    /// Runs the checks that are possible before decryption, like [`prepare`](Self::prepare), for an
    /// SA with a separate integrity algorithm. `packet_layout` is the SA's packet layout, which the
    /// caller looks up once for all packets.
    ///
    /// # Errors
    /// Returns [`DropReason::EspMalformed`], [`DropReason::UnknownSpi`], [`DropReason::Replayed`]
    /// or [`DropReason::TooOld`].
    #[inline]
    pub fn prepare_separate(
        &self,
        packet_layout: EtmLayout,
        esp: &mut [u8],
    ) -> Result<Opening, DropReason> {
        let parts = packet_layout.0.split(esp).ok_or(DropReason::EspMalformed)?;
        let [s0, s1, s2, s3, n0, n1, n2, n3] = *parts.numbers;
        let low = u32::from_be_bytes([n0, n1, n2, n3]);
        let sequence = self.check_sequence(u32::from_be_bytes([s0, s1, s2, s3]), low)?;
        Ok(Opening(Aad::new(self.spi, sequence, self.width)))
    }

    /// Completes the processing of an inbound ESP packet after its decryption job has run, for any
    /// algorithm. `authentic` is the job's `ok` field.
    ///
    /// Updates the replay window, strips padding and checks the traffic selectors.
    ///
    /// # Errors
    /// Returns a [`DropReason`] if the packet is rejected, such as [`DropReason::NextHeader`] if
    /// the inner packet does not have the IP version of `F`. Everything after the SPI and sequence
    /// number is then zeroed.
    pub fn finish_any<F: IpFlow>(
        &mut self,
        opening: Opening,
        authentic: bool,
        esp: &mut [u8],
    ) -> Result<Opened<F>, DropReason> {
        let open_and_report_path = self.accept(&opening, authentic).and_then(|()| {
            let layout = self.layout();
            let parts = layout.split(esp).ok_or(DropReason::EspMalformed)?;
            self.decapsulate(&opening, parts.data, layout.header_len)
        });
        if open_and_report_path.is_err()
            && let Some(refused) = esp.get_mut(SPI_AND_SEQUENCE_LEN..)
        {
            refused.fill(0);
        }
        open_and_report_path
    }
}

impl Opening {
    /// Returns the job for [`AeadBurst::open_etm`](holdfast_crypto::AeadBurst::open_etm)
    /// that verifies and decrypts the packet. `esp` is the complete ESP packet that `sa` prepared.
    /// Returns `None` if `sa` has no separate integrity algorithm.
    #[must_use]
    #[inline]
    pub fn etm_job<'a>(&self, sa: &'a InboundSa, esp: &'a mut [u8]) -> Option<EtmPacket<'a>> {
        Some(etm_job(sa.key.etm_key()?, sa.width, self.sequence(), esp))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_crypto::{AeadAlgorithm, AeadBurst, Composition, Engine};
    use holdfast_packet::{FlowKey, HeapBuf, PacketBuf};

    use super::*;
    use crate::testing::{inner, parameters};
    use crate::{FastPathOpened, OutboundSa, PacketLayout, SequenceRange};

    /// Processes an authentic inbound ESP packet on the fast path, falling back to the general
    /// path. Returns the result and whether the fast path was used.
    fn open_and_report_path(
        receiver: &mut InboundSa,
        esp: &mut [u8],
    ) -> (Result<Opened, DropReason>, bool) {
        let opening = match receiver.prepare_separate(EtmLayout::of(receiver), esp) {
            Ok(opening) => opening,
            Err(reason) => return (Err(reason), false),
        };
        let mut packets = [opening.etm_job(receiver, esp).expect("it has such algorithms")];
        Engine.open_etm(&mut packets);
        assert!(packets[0].ok, "authentic");
        let mut run = receiver.fast_path_batch::<EtmLayout>();
        let start = run.header_len();
        let fast_path = run.finish(&opening, esp, None, |_, _, _| false, |_, _| true);
        drop(run);
        match fast_path {
            Some(FastPathOpened { len, flow, .. }) => {
                let (inner, sequence) = (start..start + len, opening.sequence());
                (Ok(Opened { inner, flow: flow.key(), sequence }), true)
            }
            None => (receiver.finish_any(opening, true, esp), false),
        }
    }

    #[test]
    fn inbound_esp_fast_path_for_encrypt_then_mac_agrees_with_the_general_path() {
        for composition in Composition::all() {
            let parameters = parameters(AeadAlgorithm::Composed(composition), true);
            let mut sender = OutboundSa::new(&parameters, SequenceRange::new(1, 10_000));
            let mut receivers = [0, 1].map(|_| InboundSa::new(&parameters, 0, 10_000));
            let mut fast_path_count = 0;
            // Try every padding length, both intact and with one of the last bytes corrupted.
            for (len, changed) in (28..60).flat_map(|len| (0..20).map(move |at| (len, at))) {
                let mut buf = HeapBuf::from_frame(&inner(len));
                let sealing = sender.begin::<FlowKey, _>(&mut buf).expect("numbers are granted");
                let at = buf.bytes().len() - composition.icv_len() - changed;
                if changed > 0 {
                    buf.bytes_mut()[at] ^= 1;
                }
                let mut packets = [sealing.etm_job(&sender, buf.bytes_mut()).expect("as above")];
                Engine.seal_etm(&mut packets);
                let [one, other] = &mut receivers;
                let expected = one.open(&mut buf.bytes().to_vec());
                let (open_and_report_path, is_fast_path) =
                    open_and_report_path(other, buf.bytes_mut());
                assert_eq!(
                    open_and_report_path, expected,
                    "{composition:?}, {len} bytes, {changed}"
                );
                assert!(changed > 0 || expected.is_ok());
                fast_path_count += usize::from(changed == 0 && is_fast_path);
            }
            // Intact packets take the fast path, except those with the longest padding.
            assert!(fast_path_count >= 30, "{composition:?}: {fast_path_count}");
            let [one, other] =
                receivers.each_ref().map(|sa| (sa.packets(), sa.bytes(), sa.replay_edge()));
            assert_eq!(one, other);
        }
    }
}
