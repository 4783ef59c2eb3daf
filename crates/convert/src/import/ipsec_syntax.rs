//! Parses the syntax of `ipsec.conf`: sections of options, which can inherit from other sections.

use super::files::Files;
use super::scanner::{Scanner, SyntaxError, is_blank};
use super::sides::Dialect;
use super::text::plain;
use super::{EXPANDED_BYTES_MAX, ImportError};
use std::collections::BTreeMap;
use std::path::Path;

/// The maximum number of sections from which one `ipsec.conf` section inherits, directly or
/// indirectly.
const ALSO_MAX: usize = 64;
/// The overhead that each inherited option counts against [`EXPANDED_BYTES_MAX`], in addition to
/// its text.
const OPTION_BYTES: usize = 64;

/// The options of an `ipsec.conf` section. Their names have `-` where the file may have `_`.
pub(super) type Settings = BTreeMap<String, String>;

/// The keyword with which an `ipsec.conf` section begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Conn,
    Ca,
    Setup,
}

/// An `ipsec.conf` section as it is written, without inherited options.
struct RawSection {
    kind: Kind,
    name: String,
    settings: Settings,
    /// The values of `also` and `alsoflip`, each with whether it swaps the sides.
    also: Vec<(String, bool)>,
}

/// An `ipsec.conf` section with all the options that it inherits.
pub(super) struct Resolved {
    pub(super) name: String,
    pub(super) settings: Settings,
    /// The sections that this `ipsec.conf` section inherits from but that could not be resolved.
    pub(super) missing: Vec<String>,
}

/// The sections of an `ipsec.conf`, in file order.
#[derive(Default)]
pub(super) struct Sections {
    all: Vec<RawSection>,
    places: BTreeMap<(Kind, String), usize>,
    /// The index of the `ipsec.conf` section that is being parsed.
    current: Option<usize>,
}

/// The state of following the `also` lines of one `ipsec.conf` section.
#[derive(Default)]
struct Walk {
    seen: Vec<(usize, bool)>,
    finished: Vec<(usize, bool)>,
    missing: Vec<String>,
    steps: usize,
}

/// Reads the next value in an `ipsec.conf`. A key ID starts with `@#`, in which `#` does not start
/// a comment.
fn value(text: &mut Scanner<'_>) -> Result<String, SyntaxError> {
    text.value("#", "@#")
}

/// Parses `text`, the content of the `ipsec.conf` at `path`, and the files that it includes.
pub(super) fn parse(text: &str, path: &Path, files: &mut Files) -> Result<Sections, ImportError> {
    let mut sections = Sections::default();
    sections.read(text, path, 0, files)?;
    Ok(sections)
}

impl Sections {
    fn read(
        &mut self,
        text: &str,
        path: &Path,
        depth: usize,
        files: &mut Files,
    ) -> Result<(), ImportError> {
        let fault =
            |SyntaxError { line, what }| ImportError::Syntax { path: path.to_owned(), line, what };
        let mut text = Scanner::new(text);
        loop {
            text.skip_space();
            let word = text.take_while(|c| !is_blank(c) && !matches!(c, '\n' | '=' | '#' | '"'));
            text.skip_blanks();
            files.count_statement(word).map_err(|what| fault(text.syntax_error(what)))?;
            match (word, text.peek()) {
                ("", None) => return Ok(()),
                ("", _) => {
                    return Err(fault(
                        text.syntax_error("expected a section header or an option name"),
                    ));
                }
                (key, Some('=')) => {
                    text.advance();
                    let value = value(&mut text).map_err(fault)?;
                    if self.set(key, &value).is_none() {
                        files.left_out.push(format!(
                            "{}: the option {key} is outside any section",
                            path.display()
                        ));
                    }
                }
                ("include", _) => {
                    let pattern = text.pattern().map_err(fault)?;
                    for (path, included) in files.included(&pattern, path, depth) {
                        self.read(&included, &path, depth.saturating_add(1), files)?;
                    }
                }
                ("conn", _) => self.begin(Kind::Conn, value(&mut text).map_err(fault)?),
                ("ca", _) => self.begin(Kind::Ca, value(&mut text).map_err(fault)?),
                ("config", _) => self.begin(Kind::Setup, value(&mut text).map_err(fault)?),
                ("version", _) => drop(value(&mut text).map_err(fault)?),
                _ => return Err(fault(text.syntax_error("expected = after the option name"))),
            }
        }
    }

    fn begin(&mut self, kind: Kind, name: String) {
        let place = *self.places.entry((kind, name.clone())).or_insert(self.all.len());
        if place == self.all.len() {
            self.all.push(RawSection { kind, name, settings: Settings::new(), also: Vec::new() });
        }
        self.current = Some(place);
    }

    /// Sets an option of the current `ipsec.conf` section, or returns `None` outside of a section.
    /// If an option is repeated, the last value wins.
    fn set(&mut self, key: &str, value: &str) -> Option<()> {
        let section = self.all.get_mut(self.current?)?;
        match key.to_ascii_lowercase().replace('_', "-") {
            key if key == "also" || key == "alsoflip" => {
                section.also.push((plain(value), key == "alsoflip"))
            }
            key => drop(section.settings.insert(key, plain(value))),
        }
        Some(())
    }

    /// Returns every option of the `ipsec.conf` as it is written, without inheritance.
    pub(super) fn lines(&self) -> impl Iterator<Item = (Kind, &str, &str)> {
        self.all.iter().flat_map(|it| {
            it.settings.iter().map(|(key, value)| (it.kind, key.as_str(), value.as_str()))
        })
    }

    /// Returns the number of `ipsec.conf` sections with the given keyword, such as `conn`.
    pub(super) fn count(&self, kind: Kind) -> usize {
        self.all.iter().filter(|it| it.kind == kind).count()
    }

    /// Returns the `ipsec.conf` sections of a kind with the options that they inherit, or `None` if
    /// they expand beyond the limit.
    pub(super) fn resolved(&self, kind: Kind, dialect: Dialect) -> Option<Vec<Resolved>> {
        let default = self.places.get(&(kind, "%default".to_owned())).copied();
        let mut left = EXPANDED_BYTES_MAX;
        let mut resolved = Vec::new();
        for (place, section) in self.all.iter().enumerate() {
            if section.kind != kind || Some(place) == default {
                continue;
            }
            let (mut settings, mut missing) = (Settings::new(), Vec::new());
            for start in default.into_iter().chain([place]) {
                let mut walk = Walk::default();
                self.walk(start, false, &mut walk);
                left = left.checked_sub(walk.steps)?;
                missing.append(&mut walk.missing);
                // Later entries override earlier ones. The last `also` wins in strongSwan, and the
                // first in libreswan.
                let order = match dialect {
                    Dialect::StrongSwan => walk.finished,
                    Dialect::Libreswan => walk.seen.into_iter().rev().collect(),
                };
                for (from, is_flipped) in order {
                    for (key, value) in &self.all.get(from)?.settings {
                        left = left.checked_sub(OPTION_BYTES.saturating_add(value.len()))?;
                        settings.insert(
                            if is_flipped { swap_side_prefix(key) } else { key.clone() },
                            value.clone(),
                        );
                    }
                }
            }
            settings.retain(|_, value| !value.is_empty());
            resolved.push(Resolved { name: section.name.clone(), settings, missing });
        }
        Some(resolved)
    }

    fn walk(&self, place: usize, is_flipped: bool, walk: &mut Walk) {
        let Some(section) =
            self.all.get(place).filter(|_| !walk.seen.contains(&(place, is_flipped)))
        else {
            return;
        };
        walk.seen.push((place, is_flipped));
        let find = |name: &str| self.places.get(&(section.kind, name.to_owned())).copied();
        for (list, flips) in &section.also {
            // strongSwan takes the whole value as one name, and libreswan takes a list.
            let names = if find(list).is_some() {
                vec![list.as_str()]
            } else {
                list.split([' ', ',']).collect()
            };
            for name in names.into_iter().filter(|name| !matches!(*name, "" | "%default")) {
                walk.steps = walk.steps.saturating_add(OPTION_BYTES).saturating_add(name.len());
                match find(name).filter(|_| walk.seen.len() <= ALSO_MAX) {
                    Some(next) => self.walk(next, is_flipped != *flips, walk),
                    None => walk.missing.push(name.to_owned()),
                }
            }
        }
        walk.finished.push((place, is_flipped));
    }
}

/// Swaps the `left` and `right` prefix of an option name.
fn swap_side_prefix(key: &str) -> String {
    match (key.strip_prefix("left"), key.strip_prefix("right")) {
        (Some(rest), _) => format!("right{rest}"),
        (_, Some(rest)) => format!("left{rest}"),
        _ => key.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<(String, Settings)>, String> {
        let sections = parse(text, Path::new("/nowhere/ipsec.conf"), &mut Files::default());
        let sections = sections.map_err(|error| error.to_string())?;
        let resolved = sections.resolved(Kind::Conn, Dialect::Libreswan).unwrap();
        Ok(resolved.into_iter().map(|it| (it.name, it.settings)).collect())
    }

    #[test]
    fn imported_conn_section_inherits_from_default_also_and_alsoflip() {
        let text = "version 2\nconfig setup\n\tuniqueids=never\n\nconn %default\n\tauto=add\n\tike=a\n\n\
                    conn one\n\talso=shared\n\talsoflip=other\n\tike = b # comment\n\tesp=\n\
                    conn shared\n  left=192.0.2.1\n  esp=c\n  rightid=@#6162\n  also=one\n\
                    conn other\n\tleftsubnet=\"10.1.0.0/16, 10.2.0.0/16\"\n\tleft=192.0.2.9\n\
                    ca x\n\tcacert=y\n";
        let connections = read(text).unwrap();
        let names: Vec<&str> = connections.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["one", "shared", "other"]);
        let one: Vec<_> = connections[0].1.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
        assert_eq!(
            one,
            [
                ("auto", "add"),
                ("ike", "b"),
                ("left", "192.0.2.1"),
                ("right", "192.0.2.9"),
                ("rightid", "@#6162"),
                ("rightsubnet", "10.1.0.0/16, 10.2.0.0/16"),
            ]
        );
    }

    #[test]
    fn ipsec_conf_syntax_errors_give_the_line_but_not_its_content() {
        for (text, line) in
            [("conn a\n\tsecret\n", 2), ("conn a\n\tb=\"secret\n", 2), ("=secret", 1)]
        {
            let error = read(text).unwrap_err();
            assert!(error.starts_with(&format!("/nowhere/ipsec.conf:{line}: ")), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
