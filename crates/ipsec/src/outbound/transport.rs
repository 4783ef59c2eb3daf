//! Outbound processing in transport mode, where ESP protects the payload and the IP header stays in
//! front (RFC 4303 section 3.1.1).

use holdfast_packet::{FlowKey, FlowKeyV6, IpFlow, PacketBuf};

use super::{OutboundSa, Sealing};
use crate::DropReason;

impl OutboundSa {
    /// Returns whether the SA is in transport mode. If so, use [`begin`](Self::begin) or
    /// [`seal_transport`](Self::seal_transport); the tunnel mode methods would encapsulate the
    /// whole packet.
    #[must_use]
    #[inline]
    pub const fn is_transport(&self) -> bool {
        self.mode.is_transport()
    }

    /// Removes the IP header from the packet in `buf` and frames the payload as an ESP packet. See
    /// [`begin`](Self::begin).
    pub(super) fn begin_transport<F: IpFlow, B: PacketBuf>(
        &mut self,
        buf: &mut B,
    ) -> Result<Sealing, DropReason> {
        let packet = F::view(buf.bytes()).map_err(|_| DropReason::InnerMalformed)?;
        if F::is_fragment(&packet) {
            return Err(DropReason::Fragment);
        }
        if F::headers_len(&packet) != F::HEADER_LEN {
            return Err(DropReason::IpOptions);
        }
        let protocol = F::payload_protocol(&packet);
        buf.trim_front(F::HEADER_LEN);
        let begun = self.begin_around(buf, protocol);
        if begun.is_ok() {
            self.bytes += F::HEADER_LEN as u64;
        } else {
            // This cannot fail: it restores the header that was just removed.
            let _ = buf.prepend(F::HEADER_LEN);
        }
        begun
    }

    /// Replaces the IPv4 packet in `buf` with an encrypted ESP packet that contains its payload.
    /// Returns the sequence number.
    ///
    /// # Errors
    /// Returns the same errors as [`begin`](Self::begin).
    pub fn seal_transport<B: PacketBuf>(&mut self, buf: &mut B) -> Result<u64, DropReason> {
        let sealing = self.begin_transport::<FlowKey, B>(buf)?;
        self.seal_begun(&sealing, buf)
    }

    /// Replaces the IPv6 packet in `buf` with an encrypted ESP packet that contains its payload.
    /// Returns the sequence number.
    ///
    /// # Errors
    /// Returns the same errors as [`begin`](Self::begin).
    pub fn seal_transport_v6<B: PacketBuf>(&mut self, buf: &mut B) -> Result<u64, DropReason> {
        let sealing = self.begin_transport::<FlowKeyV6, B>(buf)?;
        self.seal_begun(&sealing, buf)
    }
}
