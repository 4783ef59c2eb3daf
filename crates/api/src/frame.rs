//! The framing of management API messages on a stream socket: each message has a length prefix.

/// The maximum size of a management API message that either side accepts, which is enough for the
/// largest configuration (21 MiB with digests for its secrets) and the names in its history (32
/// MiB).
pub const FRAME_BYTES_MAX: usize = 64 * 1024 * 1024;

const PREFIX_BYTES: usize = 4;

/// An error in the length-prefixed framing, which means that the other end of the socket does not
/// speak the management protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// A management API message is longer than [`FRAME_BYTES_MAX`].
    #[error("an API message of {0} bytes exceeds the limit of {FRAME_BYTES_MAX} bytes")]
    TooLong(usize),
}

/// Encodes `message` with a length prefix.
///
/// # Errors
/// [`FrameError::TooLong`] if the message exceeds [`FRAME_BYTES_MAX`].
pub fn encode_frame(message: &impl prost::Message) -> Result<Vec<u8>, FrameError> {
    let length = message.encoded_len();
    let too_long = FrameError::TooLong(length);
    if length > FRAME_BYTES_MAX {
        return Err(too_long);
    }
    let prefix = u32::try_from(length).map_err(|_| too_long)?;
    let mut frame = Vec::with_capacity(PREFIX_BYTES.saturating_add(length));
    frame.extend_from_slice(&prefix.to_be_bytes());
    frame.extend_from_slice(&message.encode_to_vec());
    Ok(frame)
}

/// A buffer that reassembles length-prefixed management API messages from chunks of any size.
#[derive(Debug, Default)]
pub struct FrameReader {
    bytes: Vec<u8>,
    /// The number of bytes at the front of `bytes` that belong to management API messages already
    /// read. Removing them after each message would take quadratic time.
    consumed: usize,
    /// The number of bytes of a discarded management API message that have not arrived yet.
    to_skip: usize,
}

impl FrameReader {
    /// Appends bytes received from the socket to the reassembly buffer.
    pub fn push(&mut self, bytes: &[u8]) {
        let skipped = self.to_skip.min(bytes.len());
        self.to_skip -= skipped;
        self.bytes.extend_from_slice(bytes.get(skipped..).unwrap_or_default());
    }

    /// Returns the next management API message if it has arrived completely.
    ///
    /// # Errors
    /// [`FrameError::TooLong`]. The caller should close the connection, because the following bytes
    /// cannot be decoded.
    pub fn next_message(&mut self) -> Result<Option<Vec<u8>>, FrameError> {
        let Some(length) = self.next_length() else { return Ok(None) };
        if length > FRAME_BYTES_MAX {
            return Err(FrameError::TooLong(length));
        }
        // A copy of a whole configuration would keep the daemon's controller busy for milliseconds.
        if self.consumed == 0 && self.bytes.len() == PREFIX_BYTES + length {
            self.bytes.drain(..PREFIX_BYTES);
            return Ok(Some(std::mem::take(&mut self.bytes)));
        }
        let message = self.unread().get(PREFIX_BYTES..PREFIX_BYTES + length).map(<[u8]>::to_vec);
        if message.is_some() {
            self.skip_message();
        }
        Ok(message)
    }

    /// Returns the length that the next management API message announces, once its prefix has
    /// arrived.
    #[must_use]
    pub fn next_length(&self) -> Option<usize> {
        let prefix = self.unread().first_chunk::<PREFIX_BYTES>()?;
        Some(usize::try_from(u32::from_be_bytes(*prefix)).unwrap_or(usize::MAX))
    }

    /// Discards the management API message whose length prefix has arrived, including the bytes of
    /// it that arrive later.
    pub fn skip_message(&mut self) {
        let Some(length) = self.next_length() else { return };
        let frame = PREFIX_BYTES.saturating_add(length);
        let present = frame.min(self.unread().len());
        self.to_skip = frame - present;
        self.consumed += present;
        // No more bytes are moved than were consumed, so the total time is linear.
        if self.consumed >= self.unread().len() {
            self.bytes.drain(..self.consumed);
            self.consumed = 0;
        }
    }

    fn unread(&self) -> &[u8] {
        self.bytes.get(self.consumed..).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Request, RequestKind, StatusRequest};
    use prost::Message;

    fn request() -> Request {
        Request { kind: Some(RequestKind::Status(StatusRequest {})) }
    }

    #[test]
    fn api_frame_is_reassembled_from_single_bytes() {
        let mut reader = FrameReader::default();
        let frame = encode_frame(&request()).unwrap();
        for byte in &frame[..frame.len() - 1] {
            reader.push(&[*byte]);
            assert_eq!(reader.next_message(), Ok(None));
        }
        reader.push(&frame[frame.len() - 1..]);
        let message = reader.next_message().unwrap().unwrap();
        assert_eq!(Request::decode(message.as_slice()).unwrap(), request());
        assert_eq!(reader.next_message(), Ok(None));
    }

    #[test]
    fn only_api_frame_in_the_buffer_is_returned_without_a_copy() {
        let mut reader = FrameReader::default();
        reader.push(&[0, 0, 0, 2, 8, 9]);
        let buffer = reader.bytes.as_ptr();
        let message = reader.next_message().unwrap().unwrap();
        assert_eq!((message.as_ptr(), &message[..]), (buffer, &[8, 9][..]));
    }

    #[test]
    fn two_api_frames_in_one_chunk_are_read_in_order() {
        let mut reader = FrameReader::default();
        reader.push(&[0, 0, 0, 1, 7, 0, 0, 0, 2, 8, 9]);
        assert_eq!(reader.next_message(), Ok(Some(vec![7])));
        assert_eq!(reader.next_message(), Ok(Some(vec![8, 9])));
    }

    #[test]
    fn reading_many_api_frames_from_one_chunk_moves_each_byte_at_most_once() {
        let mut reader = FrameReader::default();
        reader.push(&vec![0; 200_000]);
        let (mut messages, mut moved, mut stored) = (0, 0, reader.bytes.len());
        while reader.next_message().unwrap().is_some() {
            messages += 1;
            if reader.bytes.len() < stored {
                stored = reader.bytes.len();
                moved += stored;
            }
        }
        assert_eq!((messages, stored), (50_000, 0));
        assert!(moved <= 200_000, "{moved} bytes were moved");
    }

    #[test]
    fn api_frame_reader_discards_a_skipped_message_and_reads_the_next_one() {
        let mut reader = FrameReader::default();
        reader.push(&[0, 0, 0, 5, 1]);
        assert_eq!(reader.next_length(), Some(5));
        reader.skip_message();
        reader.push(&[2, 3, 4]);
        assert!(reader.bytes.is_empty());
        reader.push(&[5, 0, 0, 0, 1, 9]);
        assert_eq!(reader.next_message(), Ok(Some(vec![9])));
    }

    #[test]
    fn oversized_api_frame_is_rejected_from_its_length_prefix() {
        let mut reader = FrameReader::default();
        reader.push(&[0xff; 4]);
        assert_eq!(reader.next_message(), Err(FrameError::TooLong(u32::MAX as usize)));
    }
}
