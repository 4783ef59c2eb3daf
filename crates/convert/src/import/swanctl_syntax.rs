//! Parses the syntax of `swanctl.conf` and `strongswan.conf`: sections in braces that can refer to
//! each other.

use super::files::Files;
use super::scanner::{Scanner, SyntaxError, is_blank};
use super::text::plain;
use super::{EXPANDED_BYTES_MAX, ImportError};
use std::collections::BTreeMap;
use std::path::Path;

/// The maximum nesting depth of `swanctl.conf` sections. Real files use four levels, and each level
/// uses stack space.
const NESTED_MAX: usize = 32;
/// The overhead that each `swanctl.conf` section or option counts against [`EXPANDED_BYTES_MAX`],
/// in addition to its text.
const ENTRY_BYTES: usize = 64;

/// A `swanctl.conf` section with its options and subsections, in file order.
#[derive(Clone, Default)]
pub(super) struct Section {
    /// The options of a `swanctl.conf` section and their values; an empty value clears what is
    /// inherited.
    values: Ordered<String>,
    sections: Ordered<Self>,
    /// The sections from which this `swanctl.conf` section inherits, by their paths from the root.
    references: Vec<String>,
}

/// A map with string keys that keeps the order in which the keys were added.
#[derive(Clone, Default)]
struct Ordered<T> {
    entries: Vec<(String, T)>,
    places: BTreeMap<String, usize>,
}

impl<T> Ordered<T> {
    fn get(&self, name: &str) -> Option<&T> {
        self.entries.get(*self.places.get(name)?).map(|(_, value)| value)
    }

    fn get_mut(&mut self, name: &str) -> Option<&mut T> {
        self.entries.get_mut(*self.places.get(name)?).map(|(_, value)| value)
    }

    fn put(&mut self, name: &str, value: T) {
        if let Some(old) = self.get_mut(name) {
            *old = value;
            return;
        }
        self.places.insert(name.to_owned(), self.entries.len());
        self.entries.push((name.to_owned(), value));
    }
}

impl Section {
    /// Returns the value of a `swanctl.conf` option, unless it is empty.
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns every option of the `swanctl.conf` section that has a non-empty value.
    pub(super) fn values(&self) -> impl Iterator<Item = (&str, &str)> {
        let all = self.values.entries.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        all.filter(|(_, value)| !value.is_empty())
    }

    pub(super) fn section(&self, name: &str) -> Option<&Self> {
        self.sections.get(name)
    }

    pub(super) fn sections(&self) -> impl Iterator<Item = (&str, &Self)> {
        self.sections.entries.iter().map(|(name, section)| (name.as_str(), section))
    }

    fn set(&mut self, key: &str, value: String) {
        let value = if key == "secret" { value } else { plain(&value) };
        self.values.put(key, value);
    }

    /// Copies the options and subsections of `other` that this `swanctl.conf` section does not set
    /// itself.
    pub(super) fn inherit(&mut self, other: Self) {
        for (key, value) in other.values.entries {
            if self.values.get(&key).is_none() {
                self.values.put(&key, value);
            }
        }
        for (name, section) in other.sections.entries {
            match self.sections.get_mut(&name) {
                Some(own) => own.inherit(section),
                None => self.sections.put(&name, section),
            }
        }
    }
}

/// Parses `text`, the content of the strongSwan configuration file `path`, and the files that it
/// includes.
pub(super) fn parse(text: &str, path: &Path, files: &mut Files) -> Result<Section, ImportError> {
    let mut root = Section::default();
    let place = Place { path, include_depth: 0, nested: 0, open: 0 };
    statements(&mut Scanner::new(text), &mut root, place, files)?;
    let mut left = EXPANDED_BYTES_MAX;
    resolved(&root, &root, NESTED_MAX, &mut left, &mut files.left_out).ok_or_else(|| ImportError::Syntax {
        path: path.to_owned(),
        line: 1,
        what: "the sections refer to each other in a loop, or expand to more than the limit of 32 \
            MiB",
    })
}

/// The file and nesting depth of a `swanctl.conf` statement that is being parsed.
#[derive(Clone, Copy)]
struct Place<'a> {
    path: &'a Path,
    include_depth: usize,
    nested: usize,
    /// The number of `swanctl.conf` sections that this file has opened and must still close.
    open: usize,
}

impl Place<'_> {
    /// Returns a syntax error at the line that the scanner has reached.
    fn error(&self, text: &Scanner<'_>, what: &'static str) -> ImportError {
        self.fault(text.syntax_error(what))
    }

    fn fault(&self, SyntaxError { line, what }: SyntaxError) -> ImportError {
        ImportError::Syntax { path: self.path.to_owned(), line, what }
    }
}

/// Parses `swanctl.conf` statements up to the end of the section or the file.
fn statements(
    text: &mut Scanner<'_>,
    into: &mut Section,
    place: Place<'_>,
    files: &mut Files,
) -> Result<(), ImportError> {
    loop {
        text.skip_space();
        let name = text.take_while(is_in_name);
        if name.is_empty() {
            return match text.peek() {
                None if place.open == 0 => Ok(()),
                None => {
                    Err(place.error(text, "the file ends inside a section; a closing } is missing"))
                }
                Some('}') if place.open > 0 => Ok(()),
                Some(_) => Err(place.error(text, "expected an option name or a section name")),
            };
        }
        files.count_statement(name).map_err(|what| place.error(text, what))?;
        let is_include = name == "include" && text.peek().is_some_and(is_blank);
        text.skip_blanks();
        if is_include && !matches!(text.peek(), Some('=' | '{' | ':')) {
            let pattern = text.pattern().map_err(|broken| place.fault(broken))?;
            for (path, included) in files.included(&pattern, place.path, place.include_depth) {
                let include_depth = place.include_depth.saturating_add(1);
                let place = Place { path: &path, include_depth, open: 0, ..place };
                statements(&mut Scanner::new(&included), into, place, files)?;
            }
            continue;
        }
        // The brace may follow on a later line, but stray text is reported where it begins.
        let stray = text.syntax_error("expected = or { after the name");
        text.skip_space();
        match text.advance() {
            Some('=') => {
                into.set(name, text.value("#}", "").map_err(|broken| place.fault(broken))?)
            }
            Some('{') => section(text, name, Vec::new(), into, place, files)?,
            Some(':') => {
                let references = references(text).ok_or_else(|| place.fault(stray))?;
                section(text, name, references, into, place, files)?;
            }
            _ => return Err(place.fault(stray)),
        }
    }
}

/// Reads the comma-separated names between a section's colon and its opening brace, and that brace.
fn references(text: &mut Scanner<'_>) -> Option<Vec<String>> {
    let mut names = Vec::new();
    loop {
        text.skip_space();
        let name = text.take_while(is_in_name);
        names.extend((!name.is_empty()).then(|| name.to_owned()));

        text.skip_space();
        match text.advance()? {
            ',' => {}
            '{' => return Some(names),
            _ => return None,
        }
    }
}

fn is_in_name(c: char) -> bool {
    !is_blank(c) && !matches!(c, '\n' | '#' | '{' | '}' | ':' | ',' | '=' | '"')
}

/// Parses a `swanctl.conf` section, starting after its opening brace.
fn section(
    text: &mut Scanner<'_>,
    name: &str,
    references: Vec<String>,
    into: &mut Section,
    place: Place<'_>,
    files: &mut Files,
) -> Result<(), ImportError> {
    if place.nested >= NESTED_MAX {
        return Err(place.error(text, "the sections are nested too deeply"));
    }
    // A repeated section extends the earlier one.
    let mut section = into.sections.get_mut(name).map(std::mem::take).unwrap_or_default();
    section.references.extend(references);
    let (nested, open) = (place.nested.saturating_add(1), place.open.saturating_add(1));
    statements(text, &mut section, Place { nested, open, ..place }, files)?;
    if text.advance() != Some('}') {
        return Err(place.error(text, "the file ends inside a section; a closing } is missing"));
    }
    into.sections.put(name, section);
    Ok(())
}

/// Returns a copy of a `swanctl.conf` section with all its references to other sections expanded,
/// or `None` if the expansion exceeds the depth or size limit.
fn resolved(
    root: &Section,
    section: &Section,
    depth: usize,
    left: &mut usize,
    left_out: &mut Vec<String>,
) -> Option<Section> {
    let values =
        section.values.entries.iter().map(|(key, value)| key.len().saturating_add(value.len()));
    let names = section
        .sections
        .entries
        .iter()
        .map(|(name, _)| name)
        .chain(&section.references)
        .map(String::len);
    for bytes in values.chain(names) {
        *left = left.checked_sub(bytes.saturating_add(ENTRY_BYTES))?;
    }
    let deeper = depth.checked_sub(1)?;
    let mut whole = Section { values: section.values.clone(), ..Section::default() };
    for (name, inner) in section.sections() {
        whole.sections.put(name, resolved(root, inner, deeper, left, left_out)?);
    }
    for reference in &section.references {
        match reference.split('.').try_fold(root, |at, name| at.section(name)) {
            Some(target) => whole.inherit(resolved(root, target, deeper, left, left_out)?),
            None => left_out
                .push(format!("the reference to the section {reference}, which does not exist")),
        }
    }
    Some(whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Section, String> {
        parse(text, Path::new("/nowhere/swanctl.conf"), &mut Files::default())
            .map_err(|error| error.to_string())
    }

    fn value_at(root: &Section, path: &str) -> Option<String> {
        let (sections, key) = path.rsplit_once('.').unwrap_or(("", path));
        let sections = sections.split('.').filter(|name| !name.is_empty());
        let section = sections.into_iter().try_fold(root, |at, name| at.section(name))?;
        section.get(key).map(str::to_owned)
    }

    #[test]
    fn every_value_syntax_of_swanctl_conf_is_parsed() {
        let text = "a = b\n# c = d\nsection {\n  words = one   two#three\n\
                    secret = \"a # } \\\"b\\\"\n  c\" end\n  typed = “a # b”, “c”\n inner { x=1 } y = 2 }\n\
                    empty =\nsection\n{\n more = yes\n inner { x = 3 }\n}\n";
        let root = read(text).unwrap();
        for (path, expected) in [
            ("a", Some("b")),
            ("c", None),
            ("section.words", Some("one two")),
            ("section.secret", Some("a # } \"b\"\n  c end")),
            ("section.typed", Some("a # b , c")),
            ("section.inner.x", Some("3")),
            ("section.y", Some("2")),
            ("section.more", Some("yes")),
            ("empty", None),
        ] {
            assert_eq!(value_at(&root, path).as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn a_swanctl_section_inherits_from_the_sections_it_references() {
        let text = "base { id = a\n dpd = 1\n children { net { mode = tunnel\n ts = x } } }\n\
                    more { dpd = 2\n last = 3 }\n\
                    connections {\n one : base, more { id =\n children { net { ts = y } } }\n\
                    two : connections.one { } }";
        let root = read(text).unwrap();
        for connection in ["one", "two"] {
            for (key, expected) in [
                ("id", None),
                ("dpd", Some("1")),
                ("last", Some("3")),
                ("children.net.mode", Some("tunnel")),
                ("children.net.ts", Some("y")),
            ] {
                let path = format!("connections.{connection}.{key}");
                assert_eq!(value_at(&root, &path).as_deref(), expected, "{path}");
            }
        }
    }

    #[test]
    fn swanctl_conf_syntax_errors_give_the_line_but_not_its_content() {
        for (text, line) in [
            ("a {\n b = \"secret\n\n", 2),
            ("a {\n b = c\n", 3),
            ("a = b\n}\n", 2),
            ("a = b\nsecret c\n", 2),
            ("= secret\n", 1),
            ("a : b", 1),
            (&"a { ".repeat(100), 1),
            ("a : a { b : a { } }", 1),
        ] {
            let error = read(text).map(|_| ()).unwrap_err();
            assert!(error.starts_with(&format!("/nowhere/swanctl.conf:{line}: ")), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn import_refuses_exponentially_expanding_swanctl_conf_references() {
        let value = "x".repeat(50_000);
        let doubling =
            |n: usize| format!("s{n} {{ v = {value}\n a : s{0} {{}}\n b : s{0} {{}}\n }}\n", n + 1);
        let text: String = (0..12).map(doubling).collect();
        assert!(read(&text).is_err());
    }

    #[test]
    fn files_included_in_swanctl_conf_add_to_the_enclosing_section() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("swanctl.conf");
        std::fs::create_dir(directory.path().join("conf.d")).unwrap();
        let write =
            |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        write("conf.d/a.conf", "x = 2\ninner { y = 1 }");
        write("conf.d/b.conf", "x = 3\ninclude ../own.conf");
        write("own.conf", "include own.conf\nz = 4");
        let text = "s { x = 1\n include conf.d/*.conf # all\n}\ninclude \"own.conf\"\ninclude = 5";
        let mut files = Files::default();
        let root = parse(text, &path, &mut files).unwrap();
        for (path, expected) in
            [("s.x", "3"), ("s.inner.y", "1"), ("s.z", "4"), ("z", "4"), ("include", "5")]
        {
            assert_eq!(value_at(&root, path).as_deref(), Some(expected), "{path}");
        }
        assert!(files.left_out.iter().any(|said| said.contains("include each other")));
        write("own.conf", "unended {");
        assert!(parse(text, &path, &mut Files::default()).is_err());
    }
}
