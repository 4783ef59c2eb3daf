//! Looks up the spellings of options and sections in [`ALIASES`], for both programs.
//!
//! Users may write either spelling. Messages and generated files use the documented one, and the
//! replicated settings use the stored one.

pub(super) use holdfast_options::{ALIASES, Alias};

/// Returns every spelling of a configuration option's name, the given one first.
pub fn spellings<'n>(section: &str, name: &'n str) -> impl Iterator<Item = &'n str> + use<'n> {
    let alias = Alias::find(section, name);
    let other = alias.map(|it| if it.new == name { it.stored } else { it.new });
    std::iter::once(name).chain(other.filter(|other| *other != name))
}

/// Returns the spelling of a configuration option's name that the manual uses.
pub(super) fn documented<'n>(section: &str, name: &'n str) -> &'n str {
    Alias::find(section, name).map_or(name, |it| it.documented)
}

/// Returns the spelling of a configuration option's name that the replicated settings use.
pub(super) fn stored<'n>(section: &str, name: &'n str) -> &'n str {
    Alias::find(section, name).map_or(name, |it| it.stored)
}

#[cfg(test)]
mod tests;
