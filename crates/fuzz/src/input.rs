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

    /// Returns true in one of `n` cases, and false once the input has ended.
    pub(crate) fn one_in(&mut self, n: u8) -> bool {
        self.byte() % n == 1
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        let high = if bound > 256 { self.byte() } else { 0 };
        usize::from(u16::from_be_bytes([high, self.byte()])) % bound.max(1)
    }

    pub(crate) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    /// Returns a number that is usually small, or close to a power of two.
    pub(crate) fn number(&mut self) -> u64 {
        match self.byte() {
            small @ 0..128 => u64::from(small % 8),
            128..192 => self.below(1 << 16) as u64,
            edge => (u64::MAX >> (edge % 8 * 8)).wrapping_add(u64::from(edge >> 3 & 1)),
        }
    }

    /// Returns up to 2047 bytes. Most pieces are short, which leaves input for further choices.
    pub(crate) fn piece(&mut self) -> &'a [u8] {
        let len = match self.byte() {
            short @ 0..0xf8 => usize::from(short % 32),
            _ => self.below(2_048),
        };
        let (piece, rest) = self.0.split_at(len.min(self.0.len()));
        self.0 = rest;
        piece
    }

    /// Returns `original` with up to three edits. A valid message with a few faults gets much
    /// further into a parser than random bytes do.
    pub(crate) fn vary(&mut self, original: &[u8]) -> Vec<u8> {
        let mut bytes = original.to_vec();
        for _ in 0..self.pick(&[0, 0, 1, 1, 2, 3]) {
            let at = self.below(bytes.len() + 1);
            let (removed, inserted) = match self.below(8) {
                0 => (bytes.len(), Vec::new()),
                1 => (self.below(16), self.piece().to_vec()),
                2 => (0, self.array::<2>().repeat(self.below(1_024))),
                3 => (2, self.array::<2>().to_vec()),
                _ => (1, vec![self.byte()]),
            };
            bytes.splice(at..bytes.len().min(at + removed), inserted);
        }
        bytes
    }

    pub(crate) fn vary_text(&mut self, originals: &[&str]) -> String {
        let original = self.pick(originals);
        String::from_utf8_lossy(&self.vary(original.as_bytes())).into_owned()
    }

    pub(crate) fn array<const N: usize>(&mut self) -> [u8; N] {
        std::array::from_fn(|_| self.byte())
    }
}
