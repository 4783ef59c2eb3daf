//! Searches the body of an HTTP response for a health check's text, without storing the body.

use httparse::{Header, Status};
use std::io;

/// The number of bytes at the start of a body that are searched.
pub(super) const BODY_BYTES_MAX: usize = 64 * 1_024;
/// The maximum length of the line that starts a chunk, including its extensions.
const CHUNK_LINE_BYTES_MAX: usize = 1_024;

/// The search in one response's body.
#[derive(Debug)]
pub(super) struct BodySearch {
    text: Vec<u8>,
    /// The end of the content so far, in which a match may begin.
    tail: Vec<u8>,
    searched_bytes: usize,
    is_chunked: bool,
    /// The number of bytes that remain in the current chunk, or in a body without chunks.
    remaining: usize,
    /// The incomplete line between two chunks.
    line: Vec<u8>,
}

impl BodySearch {
    /// Starts a search in the body whose length `headers` describe (RFC 9112 section 6.3).
    pub(super) fn new(text: &str, headers: &[Header<'_>]) -> Self {
        let value = |name: &str| {
            let header = headers.iter().rfind(|it| it.name.eq_ignore_ascii_case(name))?;
            Some(String::from_utf8_lossy(header.value).trim().to_ascii_lowercase())
        };
        let is_chunked = value("transfer-encoding").is_some_and(|it| it.ends_with("chunked"));
        let length = value("content-length").and_then(|it| it.parse().ok());

        Self {
            text: text.into(),
            tail: Vec::new(),
            searched_bytes: 0,
            is_chunked,
            remaining: if is_chunked { 0 } else { length.unwrap_or(usize::MAX) },
            line: Vec::new(),
        }
    }

    /// Returns the failure for a body that has ended.
    pub(super) fn not_found() -> io::Error {
        io::Error::other("check_text is not in the response")
    }

    /// Takes the next bytes of the body, and returns whether they complete the text. Fails once the
    /// text can no longer be found.
    pub(super) fn search(&mut self, mut bytes: &[u8]) -> io::Result<bool> {
        while let Some((first, rest)) = bytes.split_first() {
            if self.remaining > 0 {
                let (content, rest) = bytes.split_at(bytes.len().min(self.remaining));
                if self.search_content(content)? {
                    return Ok(true);
                }
                self.remaining -= content.len();
                bytes = rest;
            } else if self.is_chunked {
                self.extend_line(*first)?;
                bytes = rest;
            } else {
                break;
            }
        }

        if self.is_chunked || self.remaining > 0 { Ok(false) } else { Err(Self::not_found()) }
    }

    fn search_content(&mut self, content: &[u8]) -> io::Result<bool> {
        let length = content.len().min(BODY_BYTES_MAX - self.searched_bytes);
        self.searched_bytes += length;
        self.tail.extend_from_slice(&content[..length]);
        if self.text.is_empty() || self.tail.windows(self.text.len()).any(|it| it == self.text) {
            return Ok(true);
        }
        if self.searched_bytes == BODY_BYTES_MAX {
            let kib = BODY_BYTES_MAX / 1_024;
            return Err(io::Error::other(format!("check_text is not in the first {kib} KiB")));
        }

        self.tail.drain(..self.tail.len().saturating_sub(self.text.len() - 1));
        Ok(false)
    }

    /// Takes a byte between two chunks, and starts the next chunk at the end of its size line.
    fn extend_line(&mut self, byte: u8) -> io::Result<()> {
        self.line.push(byte);
        if byte != b'\n' && self.line.len() < CHUNK_LINE_BYTES_MAX {
            return Ok(());
        }

        // An empty line ends the previous chunk.
        if self.line != b"\r\n" {
            self.remaining = match httparse::parse_chunk_size(&self.line) {
                Ok(Status::Complete((_, 0))) => return Err(Self::not_found()),
                Ok(Status::Complete((_, size))) => usize::try_from(size).unwrap_or(usize::MAX),
                _ => return Err(io::Error::other("the response has an invalid chunk")),
            };
        }
        self.line.clear();
        Ok(())
    }
}
