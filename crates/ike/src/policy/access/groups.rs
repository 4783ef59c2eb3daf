//! Group membership, which follows from what a peer proved and from the configuration in force.
//!
//! | Evidence | Groups |
//! |---|---|
//! | Password of a local user | The `groups` of its `[[user]]` |
//! | RADIUS | The recorded Class and Filter-Id values |
//! | Certificate or EAP-TLS | Each recorded OU, and each `[[group]]` that matches a recorded name |

use std::collections::{BTreeMap, BTreeSet};

use holdfast_crypto::PrfAlgorithm;
use holdfast_pki::{Holder, Name};

use super::evidence::Evidence;
use crate::policy::config::Identity;
use crate::{Ike, IkeSpi};

/// Returns the form in which group names are compared: in lower case and without surrounding white
/// space. Directories and X.500 names ignore case too.
#[must_use]
pub fn normal_group(name: &str) -> String {
    name.trim().to_lowercase()
}

/// The group memberships that the configuration defines. All group names are in
/// [normal form](normal_group).
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Groups {
    of_users: BTreeMap<String, Vec<String>>,
    certificate_names: BTreeMap<String, Vec<Identity>>,
    digest: Option<Vec<u8>>,
}

impl Groups {
    /// Creates the group memberships from two maps: each local user's configured name to the user's
    /// groups, and each group to the certificate names and patterns that belong to it.
    #[must_use]
    pub fn new(
        mut of_users: BTreeMap<String, Vec<String>>,
        certificate_names: BTreeMap<String, Vec<Identity>>,
    ) -> Self {
        of_users.retain(|_, groups| !groups.is_empty());
        let is_used = !of_users.is_empty() || !certificate_names.is_empty();
        let digest = is_used.then(|| {
            let text = format!("{of_users:?}{certificate_names:?}");
            PrfAlgorithm::HmacSha256.prf(b"groups", &[text.as_bytes()]).as_bytes().to_vec()
        });
        Self { of_users, certificate_names, digest }
    }

    /// Returns a copy of these group memberships, extended by those that `other` has for the users
    /// for whom `is_kept` is true.
    #[must_use]
    pub fn with_users_of(&self, other: &Self, is_kept: impl Fn(&str) -> bool) -> Self {
        let all = other.of_users.iter().filter(|(name, _)| is_kept(name)).chain(&self.of_users);
        let of_users = all.map(|(name, groups)| (name.clone(), groups.clone())).collect();
        Self::new(of_users, self.certificate_names.clone())
    }

    /// Returns a digest by which members compare their groups, or `None` if there are no groups. It
    /// is computed in advance, because there may be many thousands of users.
    #[must_use]
    pub fn digest(&self) -> Option<&[u8]> {
        self.digest.as_deref()
    }

    /// Returns the groups that have at least one local user.
    #[must_use]
    pub fn with_local_users(&self) -> BTreeSet<&str> {
        self.of_users.values().flatten().map(String::as_str).collect()
    }

    /// Returns the user groups of an authenticated peer, or `None` if the RADIUS groups or
    /// certificate names that determine them were not stored at its login.
    pub(super) fn of(&self, identity: &Identity, evidence: &Evidence) -> Option<BTreeSet<String>> {
        Some(match evidence {
            Evidence::Key => BTreeSet::new(),
            Evidence::Password => self.of_local_user(&identity.plain()).iter().cloned().collect(),
            Evidence::Server { groups, .. } => groups.as_ref()?.iter().cloned().collect(),
            Evidence::Certificate(_) | Evidence::Tls(_) => self.of_holder(evidence.holder()?),
        })
    }

    fn of_holder(&self, holder: &Holder) -> BTreeSet<String> {
        let subjects = holder.names().iter().filter_map(|name| match name {
            Name::Subject(subject) => Some(subject),
            _ => None,
        });
        let units = subjects.flat_map(|subject| subject.units()).map(|unit| normal_group(&unit));
        let names: Vec<Identity> = holder.names().iter().map(Identity::from).collect();
        units.chain(self.of_certificate_names(&names)).collect()
    }

    /// Returns the `[[group]]` entries that match a certificate with these names.
    pub(super) fn of_certificate_names(&self, names: &[Identity]) -> impl Iterator<Item = String> {
        let matching = self.certificate_names.iter().filter(|(_, patterns)| {
            patterns.iter().any(|pattern| names.iter().any(|name| pattern.matches(name)))
        });
        matching.map(|(group, _)| group.clone())
    }

    pub(super) fn of_local_user(&self, name: &str) -> &[String] {
        self.of_users.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the certificate names that `other` does not put into the same group.
    pub(super) fn certificate_names_beyond(&self, other: &Self) -> Vec<Identity> {
        let names = self.certificate_names.iter().flat_map(|(group, names)| {
            let theirs = other.certificate_names.get(group);
            names.iter().filter(move |name| theirs.is_none_or(|all| !all.contains(name)))
        });
        names.cloned().collect()
    }
}

impl Ike {
    /// Returns the groups of an IKE SA's peer under the configuration in force, in sorted order.
    #[must_use]
    pub fn groups_of(&self, spi: IkeSpi) -> Vec<String> {
        let groups = self.sas.by_spi.get(&spi).and_then(|sa| {
            let evidence = &sa.authenticated.login.as_ref()?.evidence;
            self.settings.config.groups.of(sa.authenticated.identity(), evidence)
        });
        groups.into_iter().flatten().collect()
    }
}
