//! The query of a DNS health check, and the verdict on its response (RFC 1035 section 4.1).

use std::io;

const HEADER_LEN: usize = 12;
/// The header of a DNS health check's query, after the ID: a standard query with one question that
/// asks for recursion, without which a resolver would refuse it.
const FLAGS_AND_COUNTS: [u8; 10] = [1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
/// The end of a DNS query's question: the root label, the type A and the class IN.
const QUESTION_END: [u8; 5] = [0, 0, 1, 0, 1];
const RESPONSE_BIT: u8 = 0x80;
const CODE_MASK: u8 = 0x0f;

/// Returns a query for the A record of `name`. The configuration has checked the name's length.
pub fn query(id: [u8; 2], name: &str) -> Vec<u8> {
    let mut query = [&id[..], &FLAGS_AND_COUNTS[..]].concat();
    for label in name.split('.').filter(|label| !label.is_empty()) {
        query.push(u8::try_from(label.len()).unwrap_or(u8::MAX));
        query.extend_from_slice(label.as_bytes());
    }
    query.extend_from_slice(&QUESTION_END);
    query
}

/// Returns whether the DNS `response` reports success, or `None` if it does not answer `query`.
pub fn verdict(query: &[u8], response: &[u8]) -> Option<io::Result<()>> {
    let (header, rest) = response.split_first_chunk::<HEADER_LEN>()?;
    if !query.starts_with(&header[..2]) || header[2] & RESPONSE_BIT == 0 {
        return None;
    }
    // Servers may leave the question out of an error response.
    let error = match header[3] & CODE_MASK {
        0 => {
            let question = query.get(HEADER_LEN..)?;
            return rest.get(..question.len())?.eq_ignore_ascii_case(question).then_some(Ok(()));
        }
        2 => "SERVFAIL".to_owned(),
        3 => "NXDOMAIN".to_owned(),
        5 => "REFUSED".to_owned(),
        code => format!("response code {code}"),
    };
    Some(Err(io::Error::other(format!("the DNS server answered with {error}"))))
}
