//! The normal form of user names.

use std::collections::BTreeMap;
use std::fmt;

/// A user name and its Windows domain, in the form in which they are compared: in lower case and
/// without surrounding white space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserName {
    domain: Option<String>,
    short: String,
}

impl UserName {
    /// Parses a name such as `alice` or `OFFICE\Alice`.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let (domain, short) = split_domain(name);
        let normal = |text: &str| text.trim().to_lowercase();
        Self { domain: domain.map(normal), short: normal(short) }
    }

    /// Returns the Windows domain, if the name has one.
    #[must_use]
    pub fn domain(&self) -> Option<&str> {
        self.domain.as_deref()
    }

    /// Returns the name without its Windows domain.
    #[must_use]
    pub fn short(&self) -> &str {
        &self.short
    }

    /// Returns the Windows domain that the name has or implies. A name with a realm, such as
    /// `jsmith@us.example.com`, says itself where it belongs, and so implies no default.
    #[must_use]
    pub fn domain_or<'a>(&'a self, default_domain: Option<&'a str>) -> Option<&'a str> {
        self.domain().or(default_domain.filter(|_| !self.short.contains('@')))
    }

    /// Puts a name that has no domain or realm into `default_domain`, which must be in lower case.
    #[must_use]
    pub fn or_domain(self, default_domain: Option<&str>) -> Self {
        Self { domain: self.domain_or(default_domain).map(str::to_owned), ..self }
    }

    /// Returns whether this name, which an operator or a server wrote, applies to the domain of
    /// `user`. A name that [implies](Self::domain_or) no domain applies to every domain.
    #[must_use]
    pub fn covers_domain_of(&self, user: &Self, default_domain: Option<&str>) -> bool {
        let wanted = self.domain_or(default_domain);
        wanted.is_none() || wanted == user.domain_or(default_domain)
    }

    /// Returns whether this name means `user`; see [`covers_domain_of`](Self::covers_domain_of).
    #[must_use]
    pub fn selects(&self, user: &Self, default_domain: Option<&str>) -> bool {
        self.short == user.short && self.covers_domain_of(user, default_domain)
    }
}

impl fmt::Display for UserName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.domain {
            Some(domain) => write!(f, "{domain}\\{}", self.short),
            None => f.write_str(&self.short),
        }
    }
}

/// Splits a name into its Windows domain and the rest, both as they are spelled.
pub(crate) fn split_domain(name: &str) -> (Option<&str>, &str) {
    // In a certificate subject such as `CN=Doe\, John`, the backslash is an escape and does not end
    // a domain. A server may read `eve@x\admin` as eve in the realm `x\admin`, so that name must
    // not become admin.
    match name.rsplit_once('\\') {
        Some((domain, user)) if !domain.contains(['=', '@']) => {
            (Some(domain).filter(|it| !it.trim().is_empty()), user)
        }
        _ => (None, name),
    }
}

/// Returns the form in which the names of local users are compared: in lower case, without
/// surrounding white space, and without a Windows domain such as `OFFICE\`. A RADIUS user's domain
/// counts, so that name needs a [`UserName`].
#[must_use]
pub fn normal_name(name: &str) -> String {
    split_domain(name).1.trim().to_lowercase()
}

/// An index from the normal forms of user names to their configured spellings.
#[derive(Clone, Debug, Default)]
pub struct UserNames(BTreeMap<String, String>);

impl UserNames {
    /// Indexes the user names `names` by their normalized form. Of several names with the same
    /// form, the last one is kept.
    pub fn new<'a>(names: impl IntoIterator<Item = &'a String>) -> Self {
        Self(names.into_iter().map(|name| (normal_name(name), name.clone())).collect())
    }

    /// Returns the entry of `users` that a client means by `name`. An exact spelling wins over the
    /// normal form.
    #[must_use]
    pub fn find<'a, T>(
        &self,
        users: &'a BTreeMap<String, T>,
        name: &str,
    ) -> Option<(&'a String, &'a T)> {
        // Both lookups always run, so that the time does not show whether the user exists.
        let similar = self.0.get(&normal_name(name)).and_then(|name| users.get_key_value(name));
        users.get_key_value(name).or(similar)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_name_normalization_ignores_case_domain_and_surrounding_space() {
        for name in ["Ärne", r"OFFICE\ärne", "ärne ", r"A\B\ÄRNE"] {
            assert_eq!(normal_name(name), "ärne");
        }
        assert_ne!(normal_name(r"CN=Doe\, John"), normal_name(r"CN=Roe\, John"));
        assert_ne!(normal_name(r"eve@x\admin"), "admin");
        assert_ne!(normal_name("bob@office"), normal_name("bob"));
    }

    #[test]
    fn user_lookup_prefers_the_exact_spelling() {
        let users = BTreeMap::from([("alice".into(), 1), ("Alice".into(), 2), ("Bob".into(), 3)]);
        let names = UserNames::new(users.keys());
        let found = ["alice", "Alice", "bOB", "carol"].map(|it| Some(*names.find(&users, it)?.1));
        assert_eq!(found, [Some(1), Some(2), Some(3), None]);
    }
}
