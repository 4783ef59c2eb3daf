//! Decodes the configuration files of other programs, regardless of the editor that saved them.

use holdfast_config::encoding::{Encoding, is_invisible, to_utf8};
use zeroize::Zeroizing;

/// The start of the private-use code points that represent bytes that are not valid UTF-8, one per
/// byte value. A key in a legacy code page thus keeps its bytes. Real text does not use this range.
const INVALID_BYTES_START: u32 = 0x10_ff00;

/// Decodes a file to text with LF line endings and no byte order mark. Returns `None` for binary
/// data.
pub(super) fn decode(bytes: &[u8]) -> Option<Zeroizing<String>> {
    let (bytes, encoding) = to_utf8(bytes);
    let text = decode_keeping_invalid_bytes(&bytes);
    // A file that was converted to UTF-16 may have kept its earlier byte order mark as a second
    // one.
    let text =
        text.strip_prefix('\u{feff}').filter(|_| encoding == Encoding::Utf16).unwrap_or(&text);
    (!text.contains('\0')).then(|| Zeroizing::new(text.replace("\r\n", "\n").replace('\r', "\n")))
}

fn decode_keeping_invalid_bytes(bytes: &[u8]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(bytes.len()));
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        let invalid = chunk.invalid().iter().map(|byte| INVALID_BYTES_START | u32::from(*byte));
        text.extend(invalid.filter_map(char::from_u32));
    }
    text
}

fn invalid_byte(c: char) -> Option<u8> {
    u32::from(c).checked_sub(INVALID_BYTES_START).and_then(|byte| u8::try_from(byte).ok())
}

/// Encodes `text` as UTF-8, and restores any invalid bytes that the file had.
pub(super) fn bytes(text: &str) -> Zeroizing<Vec<u8>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(text.len()));
    for c in text.chars() {
        match invalid_byte(c) {
            Some(byte) => bytes.push(byte),
            None => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
    bytes
}

/// Removes the typographic quotes and invisible characters that web pages and word processors
/// insert, and replaces whitespace with plain spaces. Only secrets may contain such characters.
pub(super) fn plain(text: &str) -> String {
    let typed = |c: char| match c {
        _ if c.is_whitespace() => Some(' '),
        '“' | '”' | '„' | '‘' | '’' | '‚' => None,
        _ => (!is_invisible(c)).then_some(c),
    };
    text.chars().filter_map(typed).collect()
}

/// Escapes `text` for display, so that it stays on one line and cannot control a terminal or end a
/// comment.
pub(super) fn shown(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            ' '..='~' => shown.push(c),
            _ if invalid_byte(c).is_some() => shown.push(char::REPLACEMENT_CHARACTER),
            _ if c.is_alphanumeric() => shown.push(c),
            _ => shown.extend(c.escape_default()),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_decodes_all_encodings_and_line_endings_to_the_same_text() {
        let wide = |text: &str, unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(unit).collect()
        };
        for bytes in [
            b"a = \xc3\xbc\nb\n".to_vec(),
            b"\xef\xbb\xbfa = \xc3\xbc\r\nb\r\n".to_vec(),
            b"a = \xc3\xbc\rb\r".to_vec(),
            wide("\u{feff}a = ü\r\nb\r\n", u16::to_le_bytes),
            wide("\u{feff}a = ü\nb\n", u16::to_be_bytes),
            wide("a = ü\nb\n", u16::to_le_bytes),
            wide("a = ü\nb\n", u16::to_be_bytes),
        ] {
            let text = decode(&bytes).unwrap();
            assert_eq!(*text, "a = ü\nb\n", "{bytes:?}");
        }
        assert_eq!(decode(b"").as_deref().map(String::as_str), Some(""));
        assert!(decode(b"\x7fELF\x02\x01\x01\0\0").is_none());
    }

    #[test]
    fn import_preserves_the_bytes_of_a_legacy_code_page() {
        let text = decode(b"K\xe4se \xc3\xbc").unwrap();
        assert_eq!(*bytes(&text), b"K\xe4se \xc3\xbc");
        assert_eq!(shown(&text), "K\u{fffd}se ü");
    }

    #[test]
    fn import_removes_curly_quotes_and_invisible_characters() {
        assert_eq!(
            plain("„10.1.0.0/16“,\n\u{a0}“moon\u{200b}.example.org”"),
            "10.1.0.0/16,  moon.example.org"
        );
    }

    #[test]
    fn import_escapes_line_breaks_and_control_characters_in_displayed_text() {
        assert_eq!(shown("a\nb\u{1b}[2J\u{85}\u{2028}"), "a\\nb\\u{1b}[2J\\u{85}\\u{2028}");
    }
}
