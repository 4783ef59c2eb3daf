//! A character scanner with the lexical rules that `swanctl.conf` and `ipsec.conf` share.

/// A syntax error in an imported file, and its line. It never quotes the file, which may contain
/// secrets.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct SyntaxError {
    pub(super) line: usize,
    pub(super) what: &'static str,
}

/// The maximum length of a value in an imported file in bytes, which is enough for a thousand
/// subnets.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// The number of characters within which a closing typographic quote is looked for.
const TYPOGRAPHIC_MAX: usize = 256;

/// A cursor over the unread part of an imported configuration file.
pub(super) struct Scanner<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> Scanner<'a> {
    pub(super) const fn new(text: &'a str) -> Self {
        Self { rest: text, line: 1 }
    }

    pub(super) fn peek(&self) -> Option<char> {
        self.rest.chars().next()
    }

    pub(super) fn advance(&mut self) -> Option<char> {
        let next = self.peek()?;
        self.take(next.len_utf8());
        Some(next)
    }

    fn take(&mut self, length: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at_checked(length).unwrap_or((self.rest, ""));
        self.line = self.line.saturating_add(taken.matches('\n').count());
        self.rest = rest;
        taken
    }

    /// Consumes and returns `prefix` if the text starts with it, and otherwise returns an empty
    /// string.
    fn take_prefix(&mut self, prefix: &str) -> &'a str {
        self.take(if self.rest.starts_with(prefix) { prefix.len() } else { 0 })
    }

    /// Consumes and returns characters for as long as `belongs` holds.
    pub(super) fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        self.take(self.rest.find(|c| !belongs(c)).unwrap_or(self.rest.len()))
    }

    /// Reads a value from an imported configuration file, up to the end of the line or a character
    /// in `ends`. Words and quoted strings are joined with one space. A word may start with `sign`,
    /// even if `sign` contains a character in `ends`.
    pub(super) fn value(&mut self, ends: &str, sign: &str) -> Result<String, SyntaxError> {
        let ends_value = |c: char| c == '\n' || ends.contains(c);
        let mut parts: Vec<String> = Vec::new();
        let before = self.rest.len();
        loop {
            if before.saturating_sub(self.rest.len()) > VALUE_BYTES_MAX {
                return Err(self.syntax_error("a value is longer than the limit of 64 KiB"));
            }
            self.skip_blanks();
            let sign = self.take_prefix(sign);
            match self.peek() {
                Some('"') if sign.is_empty() => {
                    self.advance();
                    parts.push(self.quoted()?);
                }
                Some(c) if !ends_value(c) => {
                    let word = self.word(|c| is_blank(c) || c == '"' || ends_value(c));
                    parts.push(format!("{sign}{word}"));
                }
                _ => return Ok(parts.join(" ")),
            }
        }
    }

    /// Reads a word that does not start with a straight quote. Typographic quotes also group text
    /// into one word, but are kept, because a key may contain them.
    pub(super) fn word(&mut self, ends: impl Fn(char) -> bool) -> &'a str {
        match self.typographic() {
            Some(length) => self.take(length),
            None => self.take_while(|c| !ends(c)),
        }
    }

    /// Returns the length of a string in typographic quotes that starts at the scanner's position
    /// and ends on the same line.
    fn typographic(&self) -> Option<usize> {
        let closing = match self.peek()? {
            '“' | '„' | '”' => ['”', '“'],
            '‘' | '‚' | '’' => ['’', '‘'],
            _ => return None,
        };
        let line = self.rest.char_indices().take(TYPOGRAPHIC_MAX).take_while(|(_, c)| *c != '\n');
        let ends = line.skip(1).filter(|(_, c)| closing.contains(c));
        let mut ends = ends.map(|(at, c)| at.saturating_add(c.len_utf8()));
        // A quote that is followed by a letter or digit is an apostrophe.
        ends.find(|end| {
            !self.rest.get(*end..).is_some_and(|rest| rest.starts_with(char::is_alphanumeric))
        })
    }

    pub(super) fn skip_blanks(&mut self) {
        self.take_while(is_blank);
    }

    /// Skips whitespace, line breaks and comments.
    pub(super) fn skip_space(&mut self) {
        loop {
            self.take_while(|c| is_blank(c) || c == '\n');
            if self.peek() != Some('#') {
                return;
            }
            self.take_while(|c| c != '\n');
        }
    }

    pub(super) const fn syntax_error(&self, what: &'static str) -> SyntaxError {
        SyntaxError { line: self.line, what }
    }

    /// Reads a double-quoted string, which may span lines. The opening quote has already been
    /// consumed.
    pub(super) fn quoted(&mut self) -> Result<String, SyntaxError> {
        let begun =
            self.syntax_error("the quoted string that starts on this line has no closing quote");
        let mut text = String::new();
        loop {
            let escaped = match self.advance() {
                None => return Err(begun),
                Some('"') => return Ok(text),
                Some('\\') => self.advance(),
                Some(c) => {
                    text.push(c);
                    continue;
                }
            };
            match escaped {
                None => return Err(begun),
                // A backslash before a line break continues the line.
                Some('\n') => {}
                Some('n') => text.push('\n'),
                Some('r') => text.push('\r'),
                Some('t') => text.push('\t'),
                Some(c) => text.push(c),
            }
        }
    }

    /// Reads the file pattern after the keyword `include`.
    pub(super) fn pattern(&mut self) -> Result<String, SyntaxError> {
        let mut pattern = String::new();
        loop {
            match self.peek() {
                None | Some('#' | '}' | '\n') => return Ok(pattern),
                Some(c) if is_blank(c) => return Ok(pattern),
                Some('"') => {
                    self.advance();
                    pattern.push_str(&self.quoted()?);
                }
                Some('\\') => {
                    self.advance();
                    pattern.extend(self.advance());
                }
                Some(c) => {
                    self.advance();
                    pattern.push(c);
                }
            }
        }
    }
}

/// Returns whether `c` is whitespace other than a newline, including Unicode spaces pasted from web
/// pages.
pub(super) fn is_blank(c: char) -> bool {
    c != '\n' && c.is_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_scanner_reads_text_in_typographic_quotes_as_one_word() {
        let word = |text| Scanner::new(text).word(|c| is_blank(c) || c == '#');
        for (text, expected) in [
            ("“a # b” c", "“a # b”"),
            ("„a b“", "„a b“"),
            ("‘it’s mine’, x", "‘it’s mine’"),
            ("“a b\n”", "“a"),
            ("a “b”", "a"),
        ] {
            assert_eq!(word(text), expected, "{text}");
        }
    }

    #[test]
    fn import_scanner_keeps_special_characters_and_resolves_escapes_in_quoted_strings() {
        let read = |text| Scanner::new(text).quoted();
        assert_eq!(read(r#"a "b""#).as_deref(), Ok("a "));
        assert_eq!(read(r#"a \"b\" \\ # }\t" rest"#).as_deref(), Ok("a \"b\" \\ # }\t"));
        assert_eq!(read("a \\\nb\nc\"").as_deref(), Ok("a b\nc"));
        assert_eq!(read("a\n\n").unwrap_err().line, 1);
        assert_eq!(read("a\\").unwrap_err().line, 1);
    }
}
