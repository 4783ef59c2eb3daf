//! Turns fuzzer input into choices. An exhausted input yields zeros, so every input is valid.

/// The unread part of the fuzzer's input.
pub(crate) struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(crate) const fn has_ended(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn byte(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    /// Returns a number below `bound`, taken from the fuzzer's input.
    pub(crate) fn below(&mut self, bound: usize) -> usize {
        let number = usize::from(u16::from_be_bytes([self.byte(), self.byte()]));
        number % bound.max(1)
    }

    /// Reads a two-byte length (modulo 2048) from the fuzzer's input and returns that many bytes,
    /// or fewer if the input ends.
    pub(crate) fn piece(&mut self) -> &'a [u8] {
        let len = self.below(2_048).min(self.0.len());
        let (piece, rest) = self.0.split_at(len);
        self.0 = rest;
        piece
    }

    pub(crate) fn array<const N: usize>(&mut self) -> [u8; N] {
        std::array::from_fn(|_| self.byte())
    }
}
