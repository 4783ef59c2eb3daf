//! The one table of sections, options and keywords that have two spellings.
//!
//! The replicated settings, backups and operators' files contain these spellings, so they are a
//! stored format. The manual and all text for people use only the documented ones. Add no rows.

/// The spellings of a section's or an option's name, and of the option's keywords.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alias {
    /// The section that contains the option. It is empty if the names are those of a section.
    pub section: &'static str,
    /// The name in the manual and in messages. It is either `stored` or `new`.
    pub documented: &'static str,
    /// The original name, which the replicated settings keep.
    pub stored: &'static str,
    /// The name that was added later.
    pub new: &'static str,
    /// The keywords with two spellings, as pairs of the stored and the documented spelling.
    pub values: &'static [(&'static str, &'static str)],
}

/// Every section and option with two spellings of its name or of a keyword.
pub const ALIASES: &[Alias] = &[
    renamed("", "authority", "ca"),
    renamed("", "marks", "gue"),
    renamed("cluster", "level_max", "feature_level_max"),
    with_synonym("addresses", "common", "vip"),
    with_synonym("addresses", "common_ipv6", "vip_ipv6"),
    with_synonym("addresses", "further_common", "further_vips"),
    renamed("tunnel", "clamp_segment_size", "clamp_mss"),
    Alias { values: &[("connection", "flow")], ..renamed("tunnel", "spread_by", "affinity") },
    renamed("connection", "authorities", "cas"),
    renamed("connection", "psk_octets", "psk_hex"),
    renamed("connection", "former_psk", "previous_psk"),
    renamed("connection", "former_psk_file", "previous_psk_file"),
    renamed("connection", "former_psk_octets", "previous_psk_hex"),
    // This option is only in the output of `config show`, which `config apply` reads.
    renamed("connection", "former_psk_digest", "previous_psk_digest"),
    renamed("connection", "liveness_s", "dpd_interval_s"),
    with_synonym("connection", "common", "vip"),
    Alias { values: &[("renew", "rekey")], ..renamed("connection", "policy", "policy") },
    Alias { values: &[("marked", "gue")], ..renamed("target", "delivery", "delivery") },
    renamed("target", "patience_s", "grace_period_s"),
];

const fn renamed(section: &'static str, stored: &'static str, new: &'static str) -> Alias {
    Alias { section, documented: new, stored, new, values: &[] }
}

const fn with_synonym(section: &'static str, name: &'static str, synonym: &'static str) -> Alias {
    Alias { documented: name, ..renamed(section, name, synonym) }
}

impl Alias {
    /// Returns the row for a declaration. The compiler searches the table, so that a parser need not.
    pub(crate) const fn of_declared(section: &str, name: &str) -> Option<&'static Self> {
        let mut rows = ALIASES;
        while let [row, rest @ ..] = rows {
            // A constant function cannot compare strings with `==`. All names are in lower case.
            if row.section.eq_ignore_ascii_case(section)
                && row.documented.eq_ignore_ascii_case(name)
            {
                return Some(row);
            }
            rows = rest;
        }
        None
    }

    /// Returns the row of the option or section that has `name` as one of its spellings.
    #[must_use]
    pub fn find(section: &str, name: &str) -> Option<&'static Self> {
        ALIASES.iter().find(|it| it.section == section && it.has_name(name))
    }

    pub(crate) fn has_name(&self, name: &str) -> bool {
        self.stored == name || self.new == name
    }

    /// Returns the stored and the documented spelling of a keyword that has two.
    #[must_use]
    pub fn value(&self, value: &str) -> Option<(&'static str, &'static str)> {
        self.values.iter().copied().find(|(stored, new)| *stored == value || *new == value)
    }

    /// Returns the error message and the fix for a configuration that uses both names.
    #[must_use]
    pub fn conflict(&self) -> (String, String) {
        let Self { stored, new, documented, .. } = self;
        let kind = if self.section.is_empty() { "section" } else { "option" };
        let what = format!("both {new} and {stored} are set, which are two names for one {kind}");
        (what, format!("keep only {documented}"))
    }
}
