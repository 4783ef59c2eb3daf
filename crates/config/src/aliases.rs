//! The options, sections and values that have two spellings, for both programs.
//!
//! Users may write either spelling. Messages and generated files use the documented one. The
//! replicated settings always have the released one, because members of earlier releases read them.

use holdfast_options::Alias::{Also, FormerValue, Formerly};
use holdfast_options::{agent, daemon};
use std::sync::LazyLock;

/// A configuration section or option that has two accepted names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Alias {
    /// The configuration section that contains an option with two accepted names. It is empty if
    /// the two names are those of a section.
    pub(super) section: &'static str,
    /// The original name of the configuration option, which every release reads.
    pub(super) released: &'static str,
    /// The alternative name of the configuration option, which a later release added.
    pub(super) new: &'static str,
    /// Of a configuration option's two accepted names (`released` and `new`), the one that the
    /// manual and the messages use.
    pub(super) documented: &'static str,
    /// The values of a configuration option that have two spellings, as pairs of the original
    /// spelling, which every release reads, and the spelling in the manual.
    pub(super) values: Vec<(&'static str, &'static str)>,
}

/// All configuration options and sections with two spellings. An option whose name stays is listed
/// if one of its values has a new spelling.
pub(super) static ALIASES: LazyLock<Vec<Alias>> = LazyLock::new(|| {
    let declared = daemon::SECTIONS.iter().chain(agent::SECTIONS).flat_map(|section| {
        let options = section.options.iter().map(|it| (section.name, it.name, it.aliases));
        options.chain([("", section.name, section.aliases)])
    });
    // This name is only in the output of `config show`, which `config apply` reads.
    let digest = Alias::of("connection", "previous_psk_digest", &[Formerly("former_psk_digest")]);
    declared
        .filter_map(|(section, name, all)| Alias::of(section, name, all))
        .chain(digest)
        .collect()
});

impl Alias {
    fn of(
        section: &'static str,
        name: &'static str,
        declared: &[holdfast_options::Alias],
    ) -> Option<Self> {
        let mut alias =
            Self { section, released: name, new: name, documented: name, values: Vec::new() };
        for spelling in declared {
            match *spelling {
                Formerly(name) => alias.released = name,
                Also(name) => alias.new = name,
                FormerValue(released, documented) => alias.values.push((released, documented)),
            }
        }
        (!declared.is_empty()).then_some(alias)
    }

    /// Returns the alias of a configuration option or section that has `name` as one of its
    /// spellings.
    pub(super) fn find(section: &str, name: &str) -> Option<&'static Self> {
        ALIASES.iter().find(|it| it.section == section && (it.released == name || it.new == name))
    }

    /// Returns both spellings of an option value that has two: the original, which every release
    /// reads, and the one in the manual.
    pub(super) fn value(&self, value: &str) -> Option<(&'static str, &'static str)> {
        self.values.iter().copied().find(|(released, new)| *released == value || *new == value)
    }

    /// Returns the error message and the fix for a configuration section that sets an option under
    /// both of its names.
    pub(super) fn conflict(&self) -> (String, String) {
        let Self { released, new, documented, .. } = self;
        let kind = if self.section.is_empty() { "section" } else { "option" };
        let what = format!("both {new} and {released} are set, which are two names for one {kind}");
        (what, format!("keep only {documented}"))
    }
}

/// Returns every spelling of a configuration option's name, the given one first.
pub fn spellings<'n>(section: &str, name: &'n str) -> impl Iterator<Item = &'n str> + use<'n> {
    let alias = Alias::find(section, name);
    let other = alias.map(|it| if it.new == name { it.released } else { it.new });
    std::iter::once(name).chain(other.filter(|other| *other != name))
}

/// Returns the spelling of a configuration option's name that the manual uses.
pub(super) fn documented<'n>(section: &str, name: &'n str) -> &'n str {
    Alias::find(section, name).map_or(name, |it| it.documented)
}

/// Returns the spelling of a configuration option's name that every release reads.
pub(super) fn released<'n>(section: &str, name: &'n str) -> &'n str {
    Alias::find(section, name).map_or(name, |it| it.released)
}

#[cfg(test)]
mod tests;
