//! Parses a replicated setting, whose text has one `option = value` on each line.
//!
//! Nothing here copies a value, so secrets leave no copies, and the thread that keeps the lease can
//! use it.

use crate::daemon::{self, user};
use crate::{Change, Declaration};
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The end of the name under which a secret's digest is shown.
pub const DIGEST_SUFFIX: &str = "_digest";
/// The beginning of the stored name of a previous key.
const PREVIOUS_PREFIX: &str = "former_";

/// The stored names of all secrets, each with the name for its digest. The section does not matter,
/// because a text that an earlier release stored may contain the header of another entry.
static SECRETS: LazyLock<BTreeMap<&str, &str>> = LazyLock::new(|| {
    let names = |it: &Declaration| Some((it.stored_name(), it.secret()?.stored_name()));
    daemon::options().filter_map(names).collect()
});

/// One line of a setting.
#[derive(Clone, Copy)]
pub struct Line<'a> {
    /// The whole line, without its line break.
    pub text: &'a str,
    /// The name of the option, or an empty string if the line does not begin an option.
    pub name: &'a str,
    pub(crate) value: &'a str,
}

impl std::fmt::Debug for Line<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Line").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Returns the lines of a setting.
pub fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    text.lines().map(Line::of)
}

/// Returns the line of a setting that sets `option`.
#[must_use]
pub fn find<'a>(text: &'a str, option: &Declaration) -> Option<Line<'a>> {
    lines(text).find(|line| option.is_named(line.name))
}

impl<'a> Line<'a> {
    /// Parses one line.
    #[must_use]
    pub fn of(text: &'a str) -> Self {
        let (name, value) = text.split_once('=').unwrap_or(("", text));
        Self { text, name: name.trim_ascii(), value: value.trim_ascii() }
    }

    /// Returns the strings in the value, as they are written between their quotes.
    pub fn strings(self) -> impl Iterator<Item = &'a str> {
        let mut rest = self.value;
        std::iter::from_fn(move || {
            let (quote, inner) = rest.get(rest.find(['"', '\''])?..)?.split_at_checked(1)?;
            let mut is_escaped = false;
            let (string, after) = inner.split_once(|it: char| {
                let is_end = !is_escaped && quote.starts_with(it);
                is_escaped = !is_escaped && it == '\\' && quote == "\"";
                is_end
            })?;
            rest = after;
            Some(string)
        })
    }

    /// Returns the name for the digest, without [`DIGEST_SUFFIX`], if the line has a secret.
    #[must_use]
    pub fn secret(self) -> Option<&'static str> {
        SECRETS.get(self.name).copied()
    }

    /// Returns the name of the secret, if the line has a digest in its place.
    #[must_use]
    pub fn digest_of(self) -> Option<&'a str> {
        self.name.strip_suffix(DIGEST_SUFFIX).filter(|name| SECRETS.contains_key(name))
    }

    /// Splits off the prefix of a previous key, if there is one. A digest is valid with and without
    /// that prefix, so a key can be rotated by someone who cannot read it.
    #[must_use]
    pub fn split_previous(self) -> (&'static str, Self) {
        let rest = self.text.trim_ascii_start().strip_prefix(PREVIOUS_PREFIX);
        rest.map_or(("", self), |rest| (PREVIOUS_PREFIX, Self::of(rest)))
    }
}

/// Returns the lines of a user's setting whose change revokes the user's logins. That includes any
/// line that is not understood.
///
/// The replicated state depends on the result, so it must be the same in every release, also for a
/// text with unusual spacing.
pub fn login_lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(|byte| *byte == b'\n').filter(|line| {
        let others = user::SECTION.options.iter().filter(|it| it.change != Change::Logout);
        let mut rests = others.filter_map(|it| line.strip_prefix(it.stored_name().as_bytes()));
        !rests.any(|rest| rest.starts_with(b" = "))
    })
}
