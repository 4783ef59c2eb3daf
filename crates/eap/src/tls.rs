//! EAP-TLS fragmentation and reassembly (RFC 5216, RFC 9190). The receiver acknowledges each
//! fragment with an empty message. The caller runs TLS itself.

use crate::EapError;
use crate::codec::Reader;
use crate::packet::{self, Packet};

/// The EAP-TLS flags in the first data byte: L (the total length is included) and M (more fragments
/// follow).
const LENGTH: u8 = 0x80;
const MORE: u8 = 0x40;
/// The EAP-TLS S (Start) flag, which is the only content of the first request. The peer responds
/// with a ClientHello.
pub(crate) const START: u8 = 0x20;
/// The size of an EAP-TLS fragment in bytes, chosen so that IKE fragmentation is not needed.
const FRAGMENT_LEN: usize = 1_000;
/// The maximum size of a reassembled TLS flight in bytes, which is enough for the longest
/// certificate chains.
const MESSAGE_LEN_MAX: usize = 64 << 10;

/// The content of an EAP-TLS response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// The response is an EAP-TLS fragment. The peer sends the next fragment once this one is
    /// acknowledged.
    Fragment,
    /// A complete, reassembled TLS flight.
    Complete(Vec<u8>),
    /// An EAP-TLS response without data: the peer acknowledges a fragment, or has nothing more to
    /// send.
    Empty,
}

/// The EAP-TLS fragmentation and reassembly buffers for one peer.
#[derive(Debug, Default)]
pub struct TlsFragments {
    /// The outgoing TLS flight, of which the first `sent` bytes have been sent.
    outgoing: Vec<u8>,
    sent: usize,
    incoming: Vec<u8>,
    /// The total length of the fragmented EAP-TLS message that the peer announced, in bytes.
    announced: Option<usize>,
}

impl TlsFragments {
    /// Processes an EAP-TLS response from the peer.
    ///
    /// # Errors
    /// [`EapError::Malformed`]
    pub fn receive(&mut self, response: &[u8]) -> Result<Received, EapError> {
        let response = Packet::parse(response)?;
        if response.kind != packet::TLS {
            return Err(EapError::Malformed);
        }
        let mut reader = Reader::new(response.data);
        let flags = reader.u8()?;
        let announced = if flags & LENGTH == 0 {
            None
        } else {
            Some(usize::try_from(u32::from_be_bytes(reader.array()?)).unwrap_or(usize::MAX))
        };
        let data = reader.rest();
        if self.incoming.is_empty() {
            self.announced = announced;
        }
        self.incoming.extend_from_slice(data);
        let (len, most) = (self.incoming.len(), self.announced.unwrap_or(MESSAGE_LEN_MAX));
        if len > most || most > MESSAGE_LEN_MAX {
            return Err(EapError::Malformed);
        }
        if flags & MORE != 0 {
            // Empty fragments would let the peer continue forever.
            return if data.is_empty() { Err(EapError::Malformed) } else { Ok(Received::Fragment) };
        }
        if len == 0 {
            return Ok(Received::Empty);
        }
        if self.announced.is_some_and(|announced| announced != len) {
            return Err(EapError::Malformed);
        }
        Ok(Received::Complete(std::mem::take(&mut self.incoming)))
    }

    /// Sets the TLS data to send in the following EAP-TLS requests.
    pub fn send(&mut self, bytes: Vec<u8>) {
        (self.outgoing, self.sent) = (bytes, 0);
    }

    /// Returns whether there are EAP-TLS fragments left to send.
    #[must_use]
    pub const fn has_more(&self) -> bool {
        self.sent < self.outgoing.len()
    }

    /// Returns the EAP-TLS request that follows `response`: the next fragment, or an empty
    /// acknowledgement that asks for the peer's next fragment.
    #[must_use]
    pub fn request(&mut self, response: &[u8]) -> Vec<u8> {
        let rest = self.outgoing.get(self.sent..).unwrap_or_default();
        let fragment = rest.get(..FRAGMENT_LEN).unwrap_or(rest);
        let (is_first, is_last) = (self.sent == 0, fragment.len() == rest.len());
        let mut data = vec![if is_last { 0 } else { MORE }];
        // The first of several fragments carries the total length (RFC 9190 section 2.1.9).
        if is_first && !is_last {
            data = vec![LENGTH | MORE];
            let len = u32::try_from(rest.len()).unwrap_or(u32::MAX);
            data.extend_from_slice(&len.to_be_bytes());
        }
        data.extend_from_slice(fragment);
        self.sent += fragment.len();
        let identifier = response.get(1).copied().unwrap_or_default().wrapping_add(1);
        Packet { code: packet::REQUEST, identifier, kind: packet::TLS, data: &data }.emit()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends `bytes` through EAP-TLS fragmentation and reassembly, and returns the received data
    /// and the number of messages.
    fn across(bytes: &[u8]) -> (Vec<u8>, usize) {
        let (mut ours, mut theirs) = (TlsFragments::default(), TlsFragments::default());
        ours.send(bytes.to_vec());
        let mut response = vec![packet::RESPONSE, 255, 0, 6, packet::TLS, 0];
        for count in 1.. {
            let request = ours.request(&response);
            assert_eq!(request[1], response[1].wrapping_add(1));
            assert!(request.len() <= 1_020, "{}", request.len());
            match theirs.receive_request(&request).unwrap() {
                Received::Complete(heard) => return (heard, count),
                Received::Fragment => response = theirs.response(&request),
                Received::Empty => panic!("nothing came"),
            }
            assert_eq!(ours.receive(&response), Ok(Received::Empty), "an acknowledgement");
        }
        unreachable!("it comes to an end")
    }

    #[test]
    fn long_eap_tls_messages_are_fragmented_and_reassembled() {
        for (len, messages) in [(1, 1), (1_000, 1), (1_001, 2), (3_000, 3), (65_536, 66)] {
            let bytes: Vec<u8> = (0..len).map(|at: usize| at.to_le_bytes()[0]).collect();
            assert_eq!(across(&bytes), (bytes, messages), "{len}");
        }
    }

    #[test]
    fn eap_tls_length_field_is_optional_but_must_be_correct() {
        let hear = |data: &[u8]| {
            let packet = Packet { code: packet::RESPONSE, identifier: 1, kind: packet::TLS, data };
            TlsFragments::default().receive(&packet.emit())
        };
        assert_eq!(hear(&[0, 7, 8]), Ok(Received::Complete(vec![7, 8])));
        assert_eq!(hear(&[LENGTH, 0, 0, 0, 2, 7, 8]), Ok(Received::Complete(vec![7, 8])));
        assert_eq!(hear(&[0]), Ok(Received::Empty));
        for bad in [
            &[][..],
            &[LENGTH, 0, 0, 0],
            &[LENGTH, 0, 0, 0, 1, 7, 8],
            &[LENGTH, 0, 0, 0, 3, 7, 8],
            &[LENGTH | MORE, 0, 1, 0, 1, 7],
            &[MORE],
        ] {
            assert_eq!(hear(bad), Err(EapError::Malformed), "{bad:?}");
        }
    }

    #[test]
    fn eap_tls_reassembly_is_limited_to_64_kib() {
        let mut fragments = TlsFragments::default();
        let data = [&[MORE][..], &[0; 1_000]].concat();
        let packet =
            Packet { code: packet::RESPONSE, identifier: 1, kind: packet::TLS, data: &data };
        let taken =
            (0..1_000).take_while(|_| fragments.receive(&packet.emit()) == Ok(Received::Fragment));
        assert_eq!(taken.count(), 65);
    }
}
