//! Decodes and cleans the text of other programs' configuration files.

use holdfast_config::encoding::{self, Encoding, is_invisible, with_lf};
use std::io::{self, ErrorKind};
use zeroize::Zeroizing;

/// Decodes a file to text with LF line endings and no byte order mark.
pub(super) fn decode(
    bytes: &[u8],
    named: Option<&'static Encoding>,
) -> io::Result<Zeroizing<String>> {
    let invalid = |what: String| io::Error::new(ErrorKind::InvalidData, what);
    let text = encoding::decode(bytes, named).map_err(|it| invalid(it.to_string()))?;

    // `key_bytes` would give this file's keys the named encoding.
    if named.is_some() && Encoding::for_bom(bytes).is_some() && !text.is_ascii() {
        return Err(invalid(
            "the file has a byte order mark, which overrides --encoding".to_owned(),
        ));
    }

    // A file that was converted to UTF-16 may have kept its earlier mark as a second one.
    Ok(with_lf(text.trim_start_matches('\u{feff}')))
}

/// Returns the bytes that a key has in a file with the `named` encoding. The other program sends no
/// text, but uses these bytes as they are.
pub(super) fn key_bytes(key: &str, named: Option<&'static Encoding>) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(match named {
        Some(encoding) => encoding.encode(key).0.into_owned(),
        None => key.as_bytes().to_vec(),
    })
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
        ] {
            let text = decode(&bytes, None).unwrap();
            assert_eq!(*text, "a = ü\nb\n", "{bytes:?}");
        }
        assert_eq!(decode(b"", None).unwrap().as_str(), "");
        assert!(decode(b"\x7fELF\x02\x01\x01\0\0", None).is_err());

        let unmarked = wide("a = ü\nb\n", u16::to_le_bytes);
        assert!(decode(&unmarked, None).is_err());
        assert_eq!(*decode(&unmarked, encoding::named("utf-16le").ok()).unwrap(), "a = ü\nb\n");
    }

    #[test]
    fn import_preserves_the_bytes_of_a_legacy_code_page() {
        let western = encoding::named("windows-1252").ok();
        let text = decode(b"K\xe4se \xc3\xbc", western).unwrap();
        assert_eq!(*key_bytes(&text, western), b"K\xe4se \xc3\xbc");
        assert!(text.starts_with("Käse"));

        assert!(decode(b"K\xe4se", None).is_err());
        assert!(decode("\u{feff}Käse".as_bytes(), western).is_err());
    }

    #[test]
    fn import_removes_curly_quotes_and_invisible_characters() {
        assert_eq!(
            plain("„10.1.0.0/16“,\n\u{a0}“moon\u{200b}.example.org”"),
            "10.1.0.0/16,  moon.example.org"
        );
    }
}
