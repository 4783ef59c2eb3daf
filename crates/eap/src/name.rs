//! The normal form of user names.

use std::collections::BTreeMap;

/// Returns the form in which user names are compared: in lower case, without surrounding white
/// space, and without a Windows domain such as `OFFICE\`.
#[must_use]
pub fn normal_name(name: &str) -> String {
    // In a certificate subject such as `CN=Doe\, John`, the backslash is an escape and does not end
    // a domain. A server may read `eve@x\admin` as eve in the realm `x\admin`, so that name must
    // not become admin.
    let user = match name.rsplit_once('\\') {
        Some((domain, user)) if !domain.contains(['=', '@']) => user,
        _ => name,
    };
    user.trim().to_lowercase()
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
