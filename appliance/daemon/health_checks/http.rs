//! The request of an HTTP health check, and an incremental parser for the status of the response.

use httparse::{EMPTY_HEADER, ParserConfig, Response, Status};
use std::io;
use std::net::SocketAddr;

/// The maximum number of header fields in an interim (1xx) response. Early hints have a few dozen.
const HEADERS_MAX: usize = 256;
/// The maximum number of bytes that an HTTP health check reads to find the final status code after
/// interim (1xx) responses.
const RESPONSE_BYTES_MAX: usize = 64 * 1_024;

/// Returns the whole request of an HTTP health check. It must be sent in one write: a server may
/// answer the first segment and close, and further segments would then reset the connection.
pub(super) fn request(target: SocketAddr, name: Option<&str>, path: &str) -> Vec<u8> {
    let host = name.map_or_else(|| target.ip().to_string(), str::to_owned);
    // Only the scheme's default port may be omitted (RFC 9110 sections 4.2.1 and 7.2).
    let host = if target.port() == 80 { host } else { format!("{host}:{}", target.port()) };
    format!(
        "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: holdfast\r\nConnection: close\r\n\r\n"
    )
    .into_bytes()
}

/// A parser that finds the status of the final response. Interim responses such as 103 may precede
/// it (RFC 9110 section 15.2).
#[derive(Debug, Default)]
pub struct StatusParser {
    /// The bytes after the last complete interim (1xx) response.
    unparsed: Vec<u8>,
    skipped_bytes: usize,
}

impl StatusParser {
    /// Parses the next bytes of the HTTP response to a health check, and returns the final status
    /// once it is complete. The header fields of the final response do not matter.
    pub fn parse(&mut self, bytes: &[u8]) -> io::Result<Option<u16>> {
        let mut config = ParserConfig::default();
        config.ignore_invalid_headers_in_responses(true);
        self.unparsed.extend_from_slice(bytes);
        while self.skipped_bytes <= RESPONSE_BYTES_MAX {
            let mut headers = [EMPTY_HEADER; HEADERS_MAX];
            let mut response = Response::new(&mut headers);
            let outcome = config.parse_response(&mut response, &self.unparsed);
            // After 101 the connection no longer speaks HTTP, so that status is final.
            if let Some(status) = response.code.filter(|it| !matches!(it, 100 | 102..200)) {
                return Ok(Some(status));
            }
            match outcome {
                Ok(Status::Complete(length)) => {
                    self.unparsed.drain(..length);
                    self.skipped_bytes += length;
                }
                Ok(Status::Partial)
                    if self.skipped_bytes + self.unparsed.len() <= RESPONSE_BYTES_MAX =>
                {
                    return Ok(None);
                }
                Ok(Status::Partial) | Err(httparse::Error::TooManyHeaders) => break,
                Err(_) => return Err(io::Error::other("the target's response is not HTTP/1.x")),
            }
        }
        Err(io::Error::other("the target's interim (1xx) responses are too long"))
    }
}
