//! Shows users' text in messages, logs and commands, where it must remain text.

use std::ffi::OsStr;
use std::fmt::{Display, Write};

/// Returns whether a character can break a line, control a terminal, reorder text, or not be seen.
fn is_hidden(c: char) -> bool {
    // Japanese names are written with the ideographic space, which is visibly wide.
    let is_unusual_space = c.is_whitespace() && !matches!(c, ' ' | '\u{3000}');
    let is_format = matches!(
        c,
        '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}'
            | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff9}'..='\u{fffb}'
            | '\u{e0000}'..='\u{e007f}'
    );
    c.is_control() || is_unusual_space || is_format
}

/// Escapes line breaks, and the characters that are invisible or could control a terminal. Letters,
/// marks and punctuation of every script stay as they are.
#[must_use]
pub fn escape(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for c in text.chars() {
        // Persian and the Indic scripts need joiners. In ASCII text, they would only disguise a name.
        let joins_letters =
            matches!(c, '\u{200c}' | '\u{200d}') && shown.ends_with(|it: char| !it.is_ascii());

        if is_hidden(c) && !joins_letters {
            shown.extend(c.escape_default());
        } else {
            shown.push(c);
        }
    }
    shown
}

/// Puts a name or a value in quotation marks, for a message. Use this instead of `{:?}`, which also
/// escapes the vowel signs and accents of many scripts.
#[must_use]
pub fn quoted<T: Display + ?Sized>(text: &T) -> String {
    let text = text.to_string().replace('\\', r"\\").replace('"', r#"\""#);
    format!("\"{}\"", escape(&text))
}

/// Quotes a name or a path as one shell word, for commands that users copy. [`escape`] leaves the
/// result unchanged.
#[must_use]
pub fn shell_word(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/:@".contains(c);

    match word.to_str() {
        Some(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Some(text) if escape(text) == text => format!("'{}'", text.replace('\'', r"'\''")),
        _ => dollar_quoted(word.as_encoded_bytes()),
    }
}

/// Quotes a command's last argument like [`shell_word`], and keeps it from being read as an option.
#[must_use]
pub fn shell_operand(name: &str) -> String {
    let end_of_options = if name.starts_with('-') { "-- " } else { "" };
    format!("{end_of_options}{}", shell_word(name))
}

/// Returns an option with its value, which is quoted like [`shell_word`], and is kept from being read
/// as another option.
#[must_use]
pub fn shell_option(option: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    format!("{option}{separator}{}", shell_word(value))
}

/// Writes bytes in the `$'...'` form of POSIX.1-2024. Apostrophes are in octal too, so that the
/// word is harmless in a shell that lacks this form.
fn dollar_quoted(bytes: &[u8]) -> String {
    let mut word = "$'".to_owned();
    for &byte in bytes {
        if matches!(byte, b' '..=b'~') && !matches!(byte, b'\'' | b'\\') {
            word.push(byte.into());
        } else {
            let _infallible = write!(word, "\\{byte:03o}");
        }
    }
    word + "'"
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    const ORDINARY: [&str; 8] = [
        "D’Arcy O'Brien",
        "North–South",
        "नमस्ते",
        "น้ำผึ้ง",
        "山田\u{3000}太郎",
        "علی\u{200c}رضا",
        "Jose\u{301}",
        "a\\n \"b\" $(echo c) `echo d` * ~ ; # !",
    ];

    const HIDDEN: [(&str, &str); 5] = [
        ("\u{1b}[2Jgone\r\n", r"\u{1b}[2Jgone\r\n"),
        ("it's\u{85}1\u{2028}\\", r"it's\u{85}1\u{2028}\"),
        ("\u{202e}txt", r"\u{202e}txt"),
        ("admin\u{200d}", r"admin\u{200d}"),
        ("a\u{a0}b", r"a\u{a0}b"),
    ];

    #[test]
    fn escape_keeps_every_script_and_replaces_hidden_characters() {
        for name in ORDINARY {
            assert_eq!(escape(name), name);
        }
        for (name, shown) in HIDDEN {
            assert_eq!(escape(name), shown);
        }
    }

    #[test]
    fn shell_reads_a_quoted_and_escaped_name_as_that_name() {
        for name in ORDINARY.into_iter().chain(HIDDEN.map(|it| it.0)).chain(["", "web1"]) {
            let script = format!("printf '<%s>' {}", escape(&shell_word(name)));
            let output = Command::new("bash").args(["-c", &script]).output().unwrap();

            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("<{name}>"), "{script}");
        }
    }

    #[test]
    fn operand_that_looks_like_an_option_follows_two_dashes() {
        assert_eq!(["web-1", "--json"].map(shell_operand), ["web-1", "-- --json"]);
    }

    #[test]
    fn value_that_looks_like_an_option_follows_an_equals_sign() {
        let options = ["a b", "--json"].map(|it| shell_option("--target", it));
        assert_eq!(options, ["--target 'a b'", "--target=--json"]);
    }

    #[test]
    fn quoted_name_keeps_every_script_and_cannot_end_its_quotation() {
        for name in ORDINARY.into_iter().filter(|it| !it.contains('"')) {
            assert_eq!(quoted(name), format!("\"{name}\""));
        }
        assert_eq!(quoted("a\"\\\n\u{202e}"), r#""a\"\\\n\u{202e}""#);
    }
}
