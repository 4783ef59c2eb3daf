//! Escapes user-supplied text for each profile format, and encodes base64 and UUIDs.

use super::Unusable;
use base64::prelude::{BASE64_STANDARD, Engine};
use holdfast_crypto::PrfAlgorithm;
use holdfast_pki::to_pem;
use uuid::Builder;
use zeroize::Zeroizing;

/// Rejects text with control characters, which no legitimate name contains.
pub(super) fn plain(text: &str) -> Result<(), Unusable> {
    if !text.chars().any(char::is_control) {
        return Ok(());
    }
    let what = format!(
        "the name {} contains a line break or another control character",
        holdfast_api::quoted(&text)
    );
    Err(Unusable::new(what, "remove that character from the name"))
}

/// Escapes text for use as the content of an XML element.
pub(super) fn xml(text: &str) -> Zeroizing<String> {
    let mut quoted = Zeroizing::new(String::with_capacity(text.len()));
    for c in text.chars() {
        match c {
            '&' => quoted.push_str("&amp;"),
            '<' => quoted.push_str("&lt;"),
            '>' => quoted.push_str("&gt;"),
            // XML does not allow these characters (XML 1.0, 2.2).
            '\u{fffe}' | '\u{ffff}' => quoted.push('\u{fffd}'),
            c if c.is_control() => quoted.push('\u{fffd}'),
            c => quoted.push(c),
        }
    }
    quoted
}

/// Returns a PowerShell expression that evaluates to `text`. The expression is pure ASCII, because
/// Windows PowerShell reads scripts in the machine's code page and treats typographic quotes as
/// string delimiters.
pub(super) fn powershell(text: &str) -> String {
    if text.chars().all(|c| matches!(c, ' '..='~')) {
        return format!("'{}'", text.replace('\'', "''"));
    }
    let bytes = base64(text.as_bytes());
    format!("[Text.Encoding]::UTF8.GetString([Convert]::FromBase64String('{bytes}'))")
}

/// Escapes a value for a GLib key file.
pub(super) fn key_file(text: &str) -> Zeroizing<String> {
    let mut quoted = Zeroizing::new(String::with_capacity(text.len()));
    for (place, c) in text.chars().enumerate() {
        match c {
            '\\' => quoted.push_str("\\\\"),
            // The parser would strip an unescaped leading space.
            ' ' if place == 0 => quoted.push_str("\\s"),
            c if c.is_control() => quoted.push('\u{fffd}'),
            c => quoted.push(c),
        }
    }
    quoted
}

/// Encodes bytes as one line of base64.
pub(super) fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// Encodes a certificate as base64 with line breaks, without the PEM header and footer.
pub(super) fn certificate(der: &[u8]) -> String {
    let pem = to_pem(der);
    let lines: Vec<&str> = pem.lines().filter(|line| !line.starts_with('-')).collect();
    lines.join("\n")
}

/// Returns a UUID that is derived from `parts` (RFC 9562, 5.8), so that a regenerated profile
/// replaces the previous one on the device.
pub(super) fn uuid(parts: &[&str]) -> String {
    let mut lengths_and_parts = Vec::new();
    for part in parts {
        lengths_and_parts.extend_from_slice(&part.len().to_be_bytes());
        lengths_and_parts.extend_from_slice(part.as_bytes());
    }
    let digest = PrfAlgorithm::HmacSha256.prf(b"Holdfast's profiles", &[&lengths_and_parts]);
    let bytes = digest.as_bytes().first_chunk::<16>().copied().unwrap_or_default();
    Builder::from_custom_bytes(bytes).into_uuid().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_matches_the_rfc_4648_test_vectors() {
        let all = ["", "f", "fo", "foo", "foob", "fooba", "foobar"].map(|it| base64(it.as_bytes()));
        assert_eq!(all, ["", "Zg==", "Zm8=", "Zm9v", "Zm9vYg==", "Zm9vYmE=", "Zm9vYmFy"]);
    }

    #[test]
    fn xml_powershell_and_key_file_metacharacters_are_escaped() {
        assert_eq!(xml("</string>&\u{7}").as_str(), "&lt;/string&gt;&amp;\u{fffd}");
        assert_eq!(powershell("a'; $(b) `\""), "'a''; $(b) `\"'");
        let typographic = powershell("a\u{2019}; calc");
        assert!(typographic.is_ascii() && !typographic.contains("calc"), "{typographic}");
        assert_eq!(key_file(" a\\nb").as_str(), "\\sa\\\\nb");
    }

    #[test]
    fn vpn_profile_uuid_is_well_formed_and_depends_on_all_inputs() {
        let uuid_of = |parts: &[&str]| uuid(parts);
        let one = uuid_of(&["a", "bc"]);
        assert_eq!(one, uuid_of(&["a", "bc"]));
        assert_ne!(one, uuid_of(&["ab", "c"]));
        let lengths: Vec<usize> = one.split('-').map(str::len).collect();
        assert_eq!(lengths, [8, 4, 4, 4, 12]);
        assert_eq!(one.as_bytes()[14], b'8');
        assert!(b"89ab".contains(&one.as_bytes()[19]), "{one}");
    }
}
