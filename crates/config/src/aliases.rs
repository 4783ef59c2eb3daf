//! The options, sections and values that have two spellings, for both programs.
//!
//! Users may write either spelling. Messages and generated files use the documented one. The
//! replicated settings always have the released one, because members of earlier releases read them.

/// A configuration section or option that has two accepted names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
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
    pub(super) values: &'static [(&'static str, &'static str)],
}

/// All configuration options and sections with two spellings. An option whose name stays is listed
/// if one of its values has a new spelling.
pub(super) const ALIASES: &[Alias] = &[
    renamed("", "authority", "ca"),
    renamed("", "marks", "gue"),
    renamed("cluster", "level_max", "feature_level_max"),
    synonym("addresses", "common", "vip"),
    synonym("addresses", "common_ipv6", "vip_ipv6"),
    synonym("addresses", "further_common", "further_vips"),
    renamed("tunnel", "clamp_segment_size", "clamp_mss"),
    Alias { values: &[("connection", "flow")], ..renamed("tunnel", "spread_by", "affinity") },
    renamed("connection", "authorities", "cas"),
    synonym("connection", "common", "vip"),
    renamed("connection", "liveness_s", "dpd_interval_s"),
    renamed("connection", "psk_octets", "psk_hex"),
    renamed("connection", "former_psk", "previous_psk"),
    renamed("connection", "former_psk_file", "previous_psk_file"),
    renamed("connection", "former_psk_octets", "previous_psk_hex"),
    // This name is only in the output of `config show`, which `config apply` reads.
    renamed("connection", "former_psk_digest", "previous_psk_digest"),
    Alias { values: &[("renew", "rekey")], ..renamed("connection", "policy", "policy") },
    renamed("target", "patience_s", "grace_period_s"),
    Alias { values: &[("marked", "gue")], ..renamed("target", "delivery", "delivery") },
];

const fn renamed(section: &'static str, released: &'static str, new: &'static str) -> Alias {
    Alias { section, released, new, documented: new, values: &[] }
}

const fn synonym(section: &'static str, released: &'static str, new: &'static str) -> Alias {
    Alias { documented: released, ..renamed(section, released, new) }
}

impl Alias {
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
