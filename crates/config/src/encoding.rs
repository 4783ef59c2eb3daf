//! Decodes text files, regardless of the editor that saved them.

use zeroize::Zeroizing;

/// The text encoding that [`to_utf8`] detected in a file's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// UTF-16 in either byte order.
    Utf16,
    /// The UTF-8 byte order mark, followed by bytes that were not checked.
    Utf8WithBom,
    /// Plain UTF-8, a legacy code page or binary data. The bytes were not changed.
    Other,
}

/// Converts a file that a Windows editor saved in UTF-16 or with a byte order mark to plain UTF-8.
/// Other content, which may be binary, is returned unchanged.
pub fn to_utf8(bytes: &[u8]) -> (Zeroizing<Vec<u8>>, Encoding) {
    let text = decode_utf16(bytes);
    let bytes = text.as_ref().map_or(bytes, |text| text.as_bytes());
    let rest = bytes.strip_prefix("\u{feff}".as_bytes());
    let encoding = match rest {
        _ if text.is_some() => Encoding::Utf16,
        Some(_) => Encoding::Utf8WithBom,
        None => Encoding::Other,
    };
    (Zeroizing::new(rest.unwrap_or(bytes).to_vec()), encoding)
}

/// Decodes UTF-16 that has a byte order mark, or that has none but in which every second byte is
/// zero.
fn decode_utf16(bytes: &[u8]) -> Option<Zeroizing<String>> {
    let (pairs, []) = bytes.as_chunks::<2>() else { return None };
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
    String::from_utf16(&units).ok().map(Zeroizing::new)
}

/// Returns whether a character has no width, or looks like a space without being one.
pub fn is_invisible(c: char) -> bool {
    let looks_blank = c != ' ' && c.is_whitespace();
    looks_blank || matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
}
