//! A bounds-checked reader and a writer for binary fields.

use crate::EapError;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) const fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    pub(crate) fn take(&mut self, len: usize) -> Result<&'a [u8], EapError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(EapError::Malformed)?;
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], EapError> {
        let (taken, rest) = self.0.split_first_chunk().ok_or(EapError::Malformed)?;
        self.0 = rest;
        Ok(*taken)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, EapError> {
        self.array().map(u8::from_be_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, EapError> {
        self.array().map(u16::from_be_bytes)
    }

    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Reads a length-prefixed field, as written by [`put`].
    pub(crate) fn length_prefixed(&mut self) -> Result<&'a [u8], EapError> {
        let len = self.u16()?;
        self.take(len.into())
    }

    /// Reads a length-prefixed UTF-8 string.
    pub(crate) fn text(&mut self) -> Result<String, EapError> {
        String::from_utf8(self.length_prefixed()?.to_vec()).map_err(|_| EapError::Malformed)
    }
}

/// Appends a field with a 16-bit length prefix. Every field fits, because it comes from a message
/// that has a 16-bit length itself.
pub(crate) fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    let len = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(bytes.get(..len.into()).unwrap_or(bytes));
}
