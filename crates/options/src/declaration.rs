//! The properties that every section and option declares.

use crate::Alias;

/// A TOML table, or array of tables, in a configuration file.
#[derive(Debug)]
pub struct Section {
    /// The name in the manual, such as `ca` or `cluster.member`.
    pub name: &'static str,
    /// The other accepted spelling, from [`crate::ALIASES`].
    pub alias: Option<&'static Alias>,
    /// Whether the section is an array of tables, such as `[[target]]`.
    pub is_list: bool,
    /// The machines to which the section applies.
    pub scope: Scope,
    /// The introduction in the reference page, in Markdown.
    pub description: &'static str,
    /// The options, in the order of the reference page.
    pub options: &'static [&'static Declaration],
}

/// The machines to which a section applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The machine whose file has the section.
    Local,
    /// The member whose file has the section. A witness must not have it.
    FullMember,
    /// All full members, which replicate the section.
    Cluster,
}

/// A configuration option. No field has a default, so a declaration must decide each one.
#[derive(Debug)]
pub struct Declaration {
    /// The name in the manual and in messages.
    pub name: &'static str,
    /// The other accepted spellings of the name and of the values, from [`crate::ALIASES`].
    pub alias: Option<&'static Alias>,
    /// The type of the value.
    pub kind: Kind,
    /// The restrictions on the value that `kind` does not state, for the reference page.
    pub values: &'static str,
    /// The meaning of an absent option.
    pub default: Preset,
    /// Whether the value is a secret or a path.
    pub content: Content,
    /// The effect on what peers may do.
    pub access: Access,
    /// The effect of leaving the option out of an entry or a file that had it.
    pub omission: Omission,
    /// The effect of a change on running members and tunnels.
    pub change: Change,
    /// The description in the reference page, in Markdown.
    pub description: &'static str,
}

/// The type of an option's value. Ranges are inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Boolean,
    /// A boolean, or a list of strings.
    BooleanOrTexts,
    /// An integer in this range.
    Integer(u64, u64),
    /// An integer of at least this value, or 0 for no limit.
    Volume(u64),
    /// A list of integers in this range.
    Integers(u64, u64),
    /// An integer in this range, or this keyword.
    IntegerOr(u64, u64, &'static str),
    /// One of these strings.
    Keyword(&'static [&'static str]),
    /// A string.
    Text,
    /// A list of strings.
    Texts,
    /// A string, or a list of strings.
    TextOrTexts,
    /// A string in the PEM format.
    Pem,
    /// A list with entries of other or mixed types.
    List,
    /// A table.
    Table,
}

/// The default of an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preset {
    /// The option must be set.
    Required,
    /// The option must be set under this condition.
    RequiredIf(&'static str),
    /// The option has no value.
    Unset,
    /// An empty list or table.
    Empty,
    /// This boolean.
    Flag(bool),
    /// This integer.
    Number(u64),
    /// This string.
    Word(&'static str),
    /// A default that the parser or the option's user works out, as the manual describes it.
    Derived(&'static str),
    /// A derived default, and the TOML value that it has in the sample file of the parser's tests.
    Sampled(&'static str, &'static str),
}

/// Whether a value is a secret or a path.
#[derive(Debug, Clone, Copy)]
pub enum Content {
    /// A value that read-only users may see.
    Public,
    /// A secret. Operators see a digest, as the option `NAME_digest`.
    Secret,
    /// The hexadecimal form of another secret, under whose name its digest is shown.
    HexOf(&'static Declaration),
    /// The hash of another secret, under whose name its digest is shown.
    HashOf(&'static Declaration),
    /// A path on the machine that reads the file.
    Path,
    /// The path of a file whose content takes the place of another option. It is never replicated.
    FileOf(&'static Declaration),
}

/// The effect of an option on what peers may do.
///
/// From `Rules` on, it decides which traffic a new owner blocks until it has parsed a change. Only
/// connections and pools can have those effects; see [`crate::reach`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The option neither grants nor withdraws access.
    Neutral,
    /// The option decides who may log in, or which connection a peer gets.
    Admission,
    /// The option defines the services and networks that a connection can allow. In a connection
    /// or a pool, it has the effect of `Selectors`.
    Destinations,
    /// The option filters packets. Any edit of a connection that has it may restrict its peers.
    Rules,
    /// The option decides which addresses a connection's traffic may have on the inside.
    Selectors,
    /// The effect of `Selectors`. The option also lets IKE negotiate any-to-any selectors.
    Routing,
    /// The effect of `Selectors`. The option also lists addresses, which wider connections lose.
    Ranges,
    /// The effect of `Ranges`, with the addresses of the pool that the option names.
    Pool,
    /// The effects of `Rules` and `Selectors`.
    LocalMapping,
    /// The effects of `Rules` and `Ranges`.
    RemoteMapping,
}

/// The effect of omitting an option that was set. Nothing in such a change shows that its author
/// means to lift a restriction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Omission {
    /// The default admits no further peers, and exposes nothing more.
    Harmless,
    /// The default admits more peers, lets them reach more, or exposes secrets.
    Widens,
    /// The effect depends on the rest of the configuration, and `holdfast-plan` has a rule for it.
    Depends,
}

/// The effect of changing an option on running members and tunnels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The option matters only at a member's first start.
    FirstStart,
    /// The change waits for the program's next start, unless the description names an exception.
    Restart,
    /// The change applies at once, and SAs stay.
    Immediate,
    /// The gateway asks the peers to replace the SAs that no longer fit.
    Renegotiate,
    /// Connected peers keep the previous value until their next login.
    NextLogin,
    /// Established BGP sessions keep the previous value.
    NextBgpSession,
    /// Established SAs are judged again, and move or end if the configuration no longer allows them.
    /// The gateway asks sites for SAs that carry added networks.
    Review,
    /// The change revokes a user's logins. The replicated state records that, so a released option
    /// of a user must neither gain nor lose this effect.
    Logout,
}

impl Section {
    /// Returns the name in the replicated settings.
    #[must_use]
    pub fn stored_name(&self) -> &'static str {
        self.alias.map_or(self.name, |it| it.stored)
    }

    /// Returns the name of the entry or option, if the replicated setting belongs to this section.
    #[must_use]
    pub fn entry_in<'a>(&self, setting: &'a str) -> Option<&'a str> {
        setting.strip_prefix(self.stored_name())?.strip_prefix('.')
    }

    /// Returns whether the replicated setting belongs to this section.
    #[must_use]
    pub fn has(&self, setting: &str) -> bool {
        self.entry_in(setting).is_some()
    }

    /// Returns the section's key in the enclosing table: `member` for `cluster.member`.
    #[must_use]
    pub fn key(&self) -> &'static str {
        self.name.rsplit_once('.').map_or(self.name, |(_, key)| key)
    }

    /// Returns the option with this name or alias.
    #[must_use]
    pub fn option(&self, name: &str) -> Option<&'static Declaration> {
        self.options.iter().copied().find(|it| it.is_named(name))
    }
}

impl Declaration {
    /// Returns whether `name` is a spelling of the option's name.
    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        self.name == name || self.alias.is_some_and(|it| it.has_name(name))
    }

    /// Returns the name in the replicated settings.
    #[must_use]
    pub fn stored_name(&self) -> &'static str {
        self.alias.map_or(self.name, |it| it.stored)
    }

    /// Returns the lowest and the highest integer that the option accepts. A boolean is 0 or 1.
    #[must_use]
    pub const fn range(&self) -> (u64, u64) {
        match self.kind {
            Kind::Integer(least, most)
            | Kind::Integers(least, most)
            | Kind::IntegerOr(least, most, _) => (least, most),
            Kind::Volume(least) => (least, i64::MAX as u64),
            Kind::Boolean => (0, 1),
            _ => (0, u64::MAX),
        }
    }

    /// Returns the option under whose name a secret's digest is shown, or `None` for other values.
    #[must_use]
    pub const fn secret(&self) -> Option<&Self> {
        match self.content {
            Content::Secret => Some(self),
            Content::HexOf(secret) | Content::HashOf(secret) => Some(secret),
            Content::Public | Content::Path | Content::FileOf(_) => None,
        }
    }
}

impl std::fmt::Display for Declaration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

impl Preset {
    /// Returns a default that is an integer, or a boolean as 0 or 1.
    #[must_use]
    pub const fn number(self) -> Option<u64> {
        match self {
            Self::Flag(flag) => Some(flag as u64),
            Self::Number(number) => Some(number),
            _ => None,
        }
    }

    /// Returns a default that is a string, and otherwise an empty string.
    #[must_use]
    pub const fn word(self) -> &'static str {
        if let Self::Word(word) = self { word } else { "" }
    }
}
