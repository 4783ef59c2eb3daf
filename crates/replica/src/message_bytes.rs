//! An encoded message whose large payload is shared rather than copied.
//!
//! ```text
//!   head: header, Raft message              tail: the content of a snapshot, or nothing
//!   [44 bytes | a few hundred bytes]        [shared, never copied as a whole]
//! ```
//!
//! A snapshot of 100,000 SAs takes hundreds of megabytes. Copying it takes longer than a lease
//! lasts, so the sender reads it piece by piece.

use bytes::Bytes;
use std::fmt;

/// The bytes of one Raft message between members, in two parts.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct MessageBytes {
    head: Vec<u8>,
    tail: Bytes,
}

impl MessageBytes {
    /// Creates the bytes of a Raft message that consists of `head` followed by `tail`.
    pub(crate) fn new(head: Vec<u8>, tail: Bytes) -> Self {
        Self { head, tail }
    }

    /// Returns the length of the encoded Raft message in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.head.len().saturating_add(self.tail.len())
    }

    /// Returns whether the encoded Raft message is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends `most` bytes of the encoded Raft message, starting at offset `at`, to `piece`, or
    /// fewer if the message ends first.
    pub fn copy_piece(&self, at: usize, most: usize, piece: &mut Vec<u8>) {
        let end = at.saturating_add(most);
        let head = self.head.len();
        piece.extend_from_slice(cut(&self.head, at, end));
        let (at, end) = (at.saturating_sub(head), end.saturating_sub(head));
        piece.extend_from_slice(cut(&self.tail, at, end));
    }

    /// Returns the whole encoded Raft message as one vector. This copies the shared part, if there
    /// is one.
    #[must_use]
    pub fn into_vec(mut self) -> Vec<u8> {
        self.head.extend_from_slice(&self.tail);
        self.head
    }
}

/// Returns `bytes[at..end]`, with both offsets clamped to the length.
fn cut(bytes: &[u8], at: usize, end: usize) -> &[u8] {
    bytes.get(at.min(bytes.len())..end.min(bytes.len())).unwrap_or_default()
}

impl From<Vec<u8>> for MessageBytes {
    fn from(head: Vec<u8>) -> Self {
        Self { head, tail: Bytes::new() }
    }
}

impl fmt::Debug for MessageBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Print only the length, because log entries in the message contain keys.
        write!(f, "{} bytes", self.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_message_copied_in_pieces_of_any_size_is_reassembled_intact() {
        let message = MessageBytes::new((0..10).collect(), (10..30).collect());
        let whole: Vec<u8> = (0..30).collect();
        assert_eq!(message.len(), 30);
        for most in 1..=31 {
            let mut pieces = Vec::new();
            for at in (0..message.len()).step_by(most) {
                message.copy_piece(at, most, &mut pieces);
            }
            assert_eq!(pieces, whole, "in pieces of {most}");
        }
        let mut beyond = Vec::new();
        message.copy_piece(30, 5, &mut beyond);
        assert!(beyond.is_empty());
        assert_eq!(message.into_vec(), whole);
    }
}
