//! Interprets pre-shared keys in the forms that people and their tools write.
//!
//! A typed key may have a byte order mark, quotes or a trailing newline, or it may be the
//! hexadecimal encoding of other bytes. A key of 32 random bytes may happen to end in a newline.
//! The bytes alone do not show which case applies, and a wrong guess rejects a peer although both
//! sides have "the same key". Therefore every plausible interpretation, called a reading, is
//! accepted as a key:
//!
//! ```text
//!   bytes --> as written (first) --> without byte order mark, quotes, blanks --> 0x.., 0s.. decoded
//!         \--> doubts: warnings for the operator
//! ```
//!
//! The first reading depends only on the bytes. There are at most [`READINGS_MAX`] readings, and
//! none is empty. No warning contains any part of the key.

use holdfast_crypto::SecretBytes;
use holdfast_ike::OtherKey;
use zeroize::Zeroizing;

/// The maximum number of readings of one key. Each adds a few microseconds to a peer's handshake.
pub(super) const READINGS_MAX: usize = 8;

/// A warning about a key, which `holdfast config check` reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PskWarning {
    /// The observation, phrased to follow the key's name: "begins with a byte order mark".
    pub(super) what: &'static str,
    /// The suggested fix.
    pub(super) remedy: &'static str,
}

/// A pre-shared key and its alternative interpretations.
#[derive(Debug, Clone, Default)]
pub(super) struct Readings {
    /// The key as written.
    pub(super) psk: SecretBytes,
    /// The alternative keys, in the order in which they are tried.
    pub(super) others: Vec<OtherKey>,
    pub(super) doubts: Vec<PskWarning>,
}

const SEVERAL_LINES: &str = "contains a line break or another control character";
const BOTH_TRIED: &str =
    "the key is tried with and without these characters, and the log shows which form a peer uses";

/// Interprets the content of a key file. The first reading omits trailing whitespace, which editors
/// add.
pub(super) fn of_file(octets: &[u8]) -> Readings {
    let written = octets.trim_ascii_end();
    let mut readings = Readings::starting(written);
    let Some((text, reading)) = decode(octets) else {
        // In a binary key every byte may count, including those that look like a line ending.
        readings.add(octets, "with every octet of its file");
        readings.add(without_line_end(octets), "without a line end");
        if written.len() != octets.len() && !seems_typed(written) {
            readings.doubt("is binary data that ends in whitespace", BOTH_TRIED);
        }
        if seems_typed(written) {
            let remedy = "if the key is text, save the file as UTF-8; otherwise peers need exactly these bytes";
            readings.doubt("is not valid UTF-8", remedy);
        }
        return readings;
    };
    readings.add_text(&text, reading);
    readings
}

/// Interprets a key that is given inline in the configuration. The first reading is the exact
/// string.
pub(super) fn of_text(text: &str) -> Readings {
    let mut readings = Readings::starting(text.as_bytes());
    readings.add_text(text, "without the white space around it");
    // Control characters are already reported as a fault for every string in the configuration.
    readings.doubts.retain(|doubt| doubt.what != SEVERAL_LINES);
    // The TOML string "new\name" contains a newline where a backslash was intended.
    let typed = Zeroizing::new(text.chars().map(escaped).collect::<String>());
    readings.add(typed.as_bytes(), "with its backslashes");
    readings
}

/// Returns the backslash escape sequence for a control character, or else the character itself.
fn escaped(c: char) -> String {
    let letter = match c {
        '\u{8}' => 'b',
        '\t' => 't',
        '\n' => 'n',
        '\u{c}' => 'f',
        '\r' => 'r',
        '\u{1b}' => 'e',
        _ => return c.to_string(),
    };
    format!("\\{letter}")
}

impl Readings {
    fn starting(written: &[u8]) -> Self {
        Self { psk: written.into(), ..Self::default() }
    }

    /// Adds every reading of the previous key, which peers may still use.
    pub(super) fn add_former(&mut self, former: &Self) {
        let others = former.others.iter().map(|other| &other.psk);
        for psk in std::iter::once(&former.psk).chain(others) {
            if self.psk != *psk && !self.others.iter().any(|other| other.psk == *psk) {
                self.others.push(OtherKey { psk: psk.clone(), reading: "as it was before" });
            }
        }
    }

    fn doubt(&mut self, what: &'static str, remedy: &'static str) {
        self.doubts.push(PskWarning { what, remedy });
    }

    /// Adds a reading. Its description must never change, because members of different releases
    /// compare a digest of it.
    fn add(&mut self, psk: &[u8], reading: &'static str) {
        let psk = SecretBytes::from(psk);
        let is_known = self.psk == psk || self.others.iter().any(|other| other.psk == psk);
        if !psk.is_empty() && !is_known && self.others.len() < READINGS_MAX - 1 {
            self.others.push(OtherKey { psk, reading });
        }
    }

    /// Adds the readings of a text key. `reading` describes how the text was decoded.
    fn add_text(&mut self, text: &str, reading: &'static str) {
        match reading {
            MARKED => self.doubt(
                "begins with a byte order mark",
                "save the key as UTF-8 without a byte order mark",
            ),
            WIDE => self.doubt("is encoded in UTF-16", "save the key as UTF-8"),
            _ => {}
        }
        let line = without_line_end(text.as_bytes());
        let bare = text.trim();
        self.add(bare.as_bytes(), reading);
        self.add(line, "with the blanks at its end");
        if line.len() != line.trim_ascii_end().len() || text.trim_start().len() != text.len() {
            self.doubt("begins or ends with whitespace", BOTH_TRIED);
        }
        let inner = unquoted(bare);
        if let Some(inner) = inner {
            self.doubt("is enclosed in quotes", BOTH_TRIED);
            self.add(inner.as_bytes(), "without its quotes");
        }
        self.add_encoded(inner.unwrap_or(bare));
        if bare.chars().any(char::is_control) {
            let remedy = "remove the character unless the peer's key contains it too";
            self.doubt(SEVERAL_LINES, remedy);
        } else if bare.chars().any(is_invisible) {
            let remedy = "type the key instead of copying it from a web page";
            self.doubt("contains a non-breaking space or an invisible character", remedy);
        }
    }

    /// Adds the decoded form of a key with the prefix `0x` (hexadecimal) or `0s` (base64), as used
    /// by strongSwan, libreswan and others.
    fn add_encoded(&mut self, text: &str) {
        const BROKEN: &str = "the key is used as plain text, but the peer's software may reject it";
        let (prefix, rest) = text.split_at_checked(2).unwrap_or_default();
        if prefix.eq_ignore_ascii_case("0x") {
            match from_hex(rest) {
                Some(octets) => {
                    self.add(&octets, "as hexadecimal");
                    self.doubt(
                        "begins with 0x",
                        "the key is tried both as hexadecimal and as plain text",
                    );
                }
                None => self.doubt("begins with 0x but is not valid hexadecimal", BROKEN),
            }
        } else if prefix.eq_ignore_ascii_case("0s") {
            match from_base64(rest) {
                Some(octets) => {
                    self.add(&octets, "as base64");
                    self.doubt(
                        "begins with 0s",
                        "the key is tried both as base64 and as plain text",
                    );
                }
                None => self.doubt("begins with 0s but is not valid base64", BROKEN),
            }
        }
    }
}

const MARKED: &str = "without its byte order mark";
const WIDE: &str = "as UTF-16";

/// Decodes a file as text and returns a description of the decoding, or `None` for binary data.
fn decode(octets: &[u8]) -> Option<(Zeroizing<String>, &'static str)> {
    let owned = |text: &str| Zeroizing::new(text.to_owned());
    if let Some(text) = wide(octets) {
        return Some((text, WIDE));
    }
    if let Some(rest) = octets.strip_prefix(b"\xef\xbb\xbf") {
        return std::str::from_utf8(rest).ok().map(|text| (owned(text), MARKED));
    }
    let text = std::str::from_utf8(octets).ok()?;
    Some((owned(text), "without the white space around it"))
}

/// Decodes UTF-16 that has a byte order mark, or that has none but in which every second byte is
/// zero.
pub fn wide(octets: &[u8]) -> Option<Zeroizing<String>> {
    let (pairs, []) = octets.as_chunks::<2>() else { return None };
    let little = || pairs.iter().map(|pair| u16::from_le_bytes(*pair)).collect();
    let big = || pairs.iter().map(|pair| u16::from_be_bytes(*pair)).collect();
    let units: Zeroizing<Vec<u16>> = Zeroizing::new(match pairs {
        [] => return None,
        [[0xff, 0xfe], ..] => little(),
        [[0xfe, 0xff], ..] => big(),
        _ if pairs.iter().all(|[low, high]| *low != 0 && *high == 0) => little(),
        _ if pairs.iter().all(|[high, low]| *low != 0 && *high == 0) => big(),
        _ => return None,
    });
    let text = Zeroizing::new(String::from_utf16(&units).ok()?);
    Some(Zeroizing::new(text.strip_prefix('\u{feff}').unwrap_or(&text).to_owned()))
}

/// Converts a file saved by a Windows editor, in UTF-16 or with a byte order mark, to plain UTF-8.
pub fn normalize_encoding(octets: Zeroizing<Vec<u8>>) -> Zeroizing<Vec<u8>> {
    if let Some(text) = wide(&octets) {
        return Zeroizing::new(text.as_bytes().to_vec());
    }
    match octets.strip_prefix(b"\xef\xbb\xbf") {
        Some(rest) => Zeroizing::new(rest.to_vec()),
        None => octets,
    }
}

fn without_line_end(octets: &[u8]) -> &[u8] {
    let line = octets.strip_suffix(b"\n").unwrap_or(octets);
    line.strip_suffix(b"\r").unwrap_or(line)
}

/// Returns whether the bytes look like text in an encoding other than UTF-8. A key of 32 random
/// bytes nearly always contains a control character.
fn seems_typed(octets: &[u8]) -> bool {
    std::str::from_utf8(octets).is_err() && !octets.iter().any(u8::is_ascii_control)
}

/// Returns the text between enclosing quotes, which may be typographic quotes.
fn unquoted(text: &str) -> Option<&str> {
    let mut inner = text.chars();
    let (first, last) = (inner.next()?, inner.next_back()?);
    let pair = matches!(
        (first, last),
        ('"', '"')
            | ('\'', '\'')
            | ('`', '`')
            | ('“' | '„' | '”', '”' | '“')
            | ('‘' | '‚' | '’', '’' | '‘')
    );
    (pair && !inner.as_str().is_empty()).then_some(inner.as_str())
}

/// Returns whether a character has no width, or looks like a space without being one.
pub fn is_invisible(c: char) -> bool {
    let looks_blank = c != ' ' && c.is_whitespace();
    looks_blank || matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}

/// Decodes hexadecimal digits, ignoring common separators.
pub(super) fn from_hex(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let digits = text.chars().filter(|c| !matches!(c, ':' | '_' | ' ' | '-'));
    let digits: Option<Vec<u8>> = digits.map(|c| c.to_digit(16).map(|d| d as u8)).collect();
    let digits = Zeroizing::new(digits?);
    // With an odd number of digits, the first digit is a byte of its own, as in other programs.
    let (first, rest) = digits.split_at(digits.len() % 2);
    let pairs = rest.chunks_exact(2).map(|pair| pair.iter().fold(0, |octet, d| octet << 4 | d));
    let octets: Vec<u8> = first.iter().copied().chain(pairs).collect();
    Some(Zeroizing::new(octets)).filter(|all| !all.is_empty())
}

/// Decodes base64 (RFC 4648 section 4), with or without padding.
fn from_base64(text: &str) -> Option<Zeroizing<Vec<u8>>> {
    let value = |c: u8| match c {
        b'A'..=b'Z' => Some(c - b'A'),
        b'a'..=b'z' => Some(c - b'a' + 26),
        b'0'..=b'9' => Some(c - b'0' + 52),
        b'+' => Some(62),
        b'/' => Some(63),
        _ => None,
    };
    let mut octets = Zeroizing::new(Vec::with_capacity(text.len()));
    for group in text.trim_end_matches('=').as_bytes().chunks(4) {
        let bits =
            group.iter().try_fold(0_u32, |bits, c| Some(bits << 6 | u32::from(value(*c)?)))?;
        let missing = 4 - group.len();
        if missing > 2 {
            return None;
        }
        let [_, first @ ..] = (bits << (6 * missing)).to_be_bytes();
        octets.extend(first.iter().take(3 - missing));
    }
    Some(octets).filter(|all| !all.is_empty())
}

/// Decodes a key with the prefix `0x` or `0s` as other IKE daemons do: they drop an incomplete last
/// group of base64. Returns `None` if there is no such prefix or the encoding is invalid.
pub fn decode_prefixed_psk(word: &str) -> Option<Zeroizing<Vec<u8>>> {
    let (prefix, rest) = word.split_at_checked(2)?;
    match prefix {
        "0x" | "0X" => from_hex(rest),
        "0s" | "0S" => from_base64(rest.get(..rest.len() / 4 * 4)?),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WORDS: &str = "correct horse battery staple";

    /// Returns whether `meant` is a reading of a key file with this content, and the warnings about
    /// the file.
    fn reads(octets: &[u8], meant: &[u8]) -> (bool, Vec<&'static str>) {
        let readings = of_file(octets);
        assert!(readings.others.len() < READINGS_MAX);
        let found = readings.psk.as_bytes() == meant
            || readings.others.iter().any(|other| other.psk.as_bytes() == meant);
        (found, readings.doubts.iter().map(|doubt| doubt.what).collect())
    }

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn common_psk_file_encodings_all_yield_the_intended_key() {
        let file = |text: &str| text.as_bytes().to_vec();
        for (octets, said) in [
            (file("correct horse battery staple\n"), None),
            (file("correct horse battery staple\r\n"), None),
            (file(WORDS), None),
            (file("\u{feff}correct horse battery staple\r\n"), Some("byte order mark")),
            (utf16("\u{feff}correct horse battery staple\r\n", u16::to_le_bytes), Some("UTF-16")),
            (utf16("\u{feff}correct horse battery staple", u16::to_be_bytes), Some("UTF-16")),
            (utf16("correct horse battery staple\n", u16::to_le_bytes), Some("UTF-16")),
            (file("\"correct horse battery staple\"\n"), Some("quotes")),
            (file("'correct horse battery staple'"), Some("quotes")),
            (file("“correct horse battery staple”\n"), Some("quotes")),
            (file("  correct horse battery staple  \n\n"), Some("whitespace")),
            (file("0x636f727265637420686f727365206261747465727920737461706c65\n"), Some("0x")),
            (
                file("\"0X636F7272 65637420 686F7273 65206261 74746572 79207374 61706C65\""),
                Some("0x"),
            ),
            (file("0sY29ycmVjdCBob3JzZSBiYXR0ZXJ5IHN0YXBsZQ==\n"), Some("0s")),
            (file("0sY29ycmVjdCBob3JzZSBiYXR0ZXJ5IHN0YXBsZQ"), Some("0s")),
        ] {
            let (found, doubts) = reads(&octets, WORDS.as_bytes());
            let shown = String::from_utf8_lossy(&octets);
            assert!(found, "{shown}");
            match said {
                None => assert_eq!(doubts, Vec::<&str>::new(), "{shown}"),
                Some(said) => {
                    assert!(doubts.iter().any(|d| d.contains(said)), "{shown}: {doubts:?}")
                }
            }
        }
    }

    #[test]
    fn whitespace_quotes_and_prefixes_are_also_tried_as_part_of_the_psk() {
        for (octets, meant) in [
            (&b"ends in a blank \n"[..], &b"ends in a blank "[..]),
            (b"\"quoted\"\n", b"\"quoted\""),
            (b"0x00ff\n", b"0x00ff"),
            (b"\x82\x83\x84 \n", b"\x82\x83\x84 \n"),
            (b"\x82\x83\x84\r\n", b"\x82\x83\x84\r\n"),
            (b"\x82\x83\x84\t\n", b"\x82\x83\x84\t"),
        ] {
            assert!(reads(octets, meant).0, "{octets:?}");
        }
    }

    #[test]
    fn the_primary_psk_omits_trailing_whitespace_only_if_read_from_a_file() {
        for octets in [&b"0x00ff \r\n"[..], b"\"a\"\n\n", b"\xef\xbb\xbfa\n", b"\x80\x00 \n"] {
            assert_eq!(of_file(octets).psk.as_bytes(), octets.trim_ascii_end());
        }
        assert_eq!(of_text(" a ").psk.as_bytes(), b" a ");
    }

    #[test]
    fn an_inline_psk_gets_the_same_interpretations_as_a_psk_file() {
        for (text, meant) in [
            ("0x616263", "abc"),
            ("0sYWJj", "abc"),
            ("'abc'", "abc"),
            (" abc ", "abc"),
            ("abc\ndef", "abc\\ndef"),
        ] {
            let readings = of_text(text);
            let found =
                readings.others.iter().any(|other| other.psk.as_bytes() == meant.as_bytes());
            assert!(found, "{text}");
            assert_eq!(readings.doubts.is_empty(), text.contains('\n'), "{text}");
        }
        assert!(of_text(WORDS).others.is_empty() && of_text(WORDS).doubts.is_empty());
    }

    #[test]
    fn no_psk_interpretation_is_empty_and_invalid_encodings_get_a_warning() {
        for octets in [&b"\"\""[..], b"0x", b"0s", b"''\n", b"0s====", b"\xff\xfe\n\0"] {
            let readings = of_file(octets);
            assert!(readings.others.iter().all(|other| !other.psk.is_empty()), "{octets:?}");
        }
        assert_eq!(
            reads(b"0xyz", b"0xyz"),
            (true, vec!["begins with 0x but is not valid hexadecimal"])
        );
        assert_eq!(
            reads(b"0sabcde", b"0sabcde"),
            (true, vec!["begins with 0s but is not valid base64"])
        );
        assert_eq!(reads(b"K\xe4se\n", b"K\xe4se"), (true, vec!["is not valid UTF-8"]));
        assert_eq!(from_hex("abc").unwrap().as_slice(), [0x0a, 0xbc]);
    }

    #[test]
    fn a_binary_psk_gets_a_warning_only_if_it_ends_in_whitespace() {
        let random: Vec<u8> = (130..162).chain([7, 200]).collect();
        assert_eq!(reads(&random, &random), (true, vec![]));
        let ending = [&random[..], b"\n"].concat();
        let said = vec!["is binary data that ends in whitespace"];
        assert_eq!(reads(&ending, &ending), (true, said));
    }
}
