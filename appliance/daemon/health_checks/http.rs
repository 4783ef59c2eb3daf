//! The request of an HTTP health check, and an incremental parser for the status of the response.

use arrayvec::ArrayVec;
use std::io;
use std::net::SocketAddr;

/// The number of bytes of an HTTP response up to the end of its status code.
const STATUS_LEN: usize = 12;
/// The maximum number of bytes that an HTTP health check reads to find the final status code after
/// interim (1xx) responses.
const RESPONSE_BYTES_MAX: usize = 64 * 1_024;

/// Returns the whole request of an HTTP health check. It must be sent in one write: a server may
/// answer the first segment and close, and further segments would then reset the connection.
pub(super) fn request(target: SocketAddr, path: &str) -> Vec<u8> {
    // Only the scheme's default port may be omitted (RFC 9110 sections 4.2.1 and 7.2).
    let host = if target.port() == 80 { target.ip().to_string() } else { target.to_string() };
    format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: holdfast\r\nConnection: close\r\n\r\n"
    )
    .into_bytes()
}

/// A parser that finds the status of the final response. Interim responses such as 103 may precede
/// it (RFC 9110 section 15.2).
#[derive(Debug, Default)]
pub(super) struct StatusParser {
    /// The current HTTP status line up to the end of its status code. This buffer stays full while
    /// the rest of an interim (1xx) response is skipped.
    start: ArrayVec<u8, STATUS_LEN>,
    /// Whether the current line of an interim (1xx) HTTP response has had only white space so far.
    is_blank: bool,
    parsed_bytes: usize,
}

impl StatusParser {
    /// Parses the next bytes of the HTTP response to a health check, and returns the final status
    /// once it is complete.
    pub(super) fn parse(&mut self, bytes: &[u8]) -> io::Result<Option<u16>> {
        for byte in bytes {
            self.parsed_bytes += 1;
            if self.parsed_bytes > RESPONSE_BYTES_MAX {
                return Err(io::Error::other("the target's interim (1xx) responses are too long"));
            }
            if self.start.try_push(*byte).is_err() {
                self.skip(*byte);
            } else if self.start.is_full() {
                match self.status() {
                    // After 101 the connection no longer speaks HTTP.
                    Some(100 | 102..200) => self.is_blank = false,
                    Some(status) => return Ok(Some(status)),
                    None => return Err(io::Error::other("the target's response is not HTTP/1.x")),
                }
            }
        }
        Ok(None)
    }

    fn status(&self) -> Option<u16> {
        // The last digit of the HTTP version and a space precede the status code.
        str::from_utf8(&self.start).ok()?.strip_prefix("HTTP/1.")?.get(2..)?.parse().ok()
    }

    /// Skips one byte of an interim (1xx) HTTP response, which ends with a blank line.
    fn skip(&mut self, byte: u8) {
        match byte {
            b'\n' if self.is_blank => self.start.clear(),
            b'\n' => self.is_blank = true,
            _ => self.is_blank &= byte.is_ascii_whitespace(),
        }
    }
}
