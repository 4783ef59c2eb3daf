//! Compares the names of EAP users, and their Windows domains, with names in the configuration.
//!
//! | Name or pattern in the configuration | RADIUS user | Local user |
//! |---|---|---|
//! | `EU\jsmith` | Only in the domain EU | Only if no RADIUS server is configured |
//! | `jsmith` | In `default_domain`, or in every domain if that is not set | Always |

use holdfast_eap::{Offer, UserName};

use super::evidence::{Authenticated, Evidence};
use crate::policy::config::{Connection, Identity};

impl Identity {
    /// Returns whether this name or pattern is written with a Windows domain, as in `EU\jsmith`.
    #[must_use]
    pub fn has_domain(&self) -> bool {
        self.as_user().is_some_and(|name| name.domain().is_some())
    }

    /// Reads this name or pattern as the name of a user. Returns `None` for other types of identity.
    pub(crate) fn as_user(&self) -> Option<UserName> {
        match self {
            Self::Fqdn(name) | Self::Email(name) => Some(UserName::of(name)),
            Self::Pattern(pattern) => pattern.written().as_user(),
            _ => None,
        }
    }

    /// Returns the identity of the user whom a RADIUS server knows as `name`.
    pub(super) fn of_radius_user(name: &str, default_domain: Option<&str>) -> Self {
        Self::named(&UserName::of(name).or_domain(default_domain).to_string())
    }
}

impl Connection {
    /// Returns whether a RADIUS server may authenticate this connection's users.
    #[must_use]
    pub fn asks_radius(&self) -> bool {
        matches!(self.offer(), Some(Offer::Relay | Offer::PasswordsOrRelay))
    }

    /// Returns whether `wanted`, a name or pattern in the configuration, means the EAP user
    /// `identity` of this connection.
    pub(crate) fn means_user(
        &self,
        wanted: &Identity,
        identity: &Identity,
        evidence: Option<&Evidence>,
    ) -> bool {
        let (user, default_domain) = match evidence {
            // The identity has the default domain of the login's time, but the current one counts.
            Some(Evidence::Server { name, .. }) => {
                (Some(UserName::of(name)), self.default_domain.as_deref())
            }
            _ => (identity.as_user(), None),
        };
        let (Some(written), Some(user)) = (wanted.as_user(), user) else {
            return wanted.matches(identity);
        };
        let is_same_name = match (wanted, written.domain()) {
            (Identity::Pattern(_), None) => wanted.matches(&Identity::named(user.short())),
            (Identity::Pattern(_), Some(_)) => {
                let suffix = written.short().strip_prefix('*');
                suffix.and_then(|it| user.short().strip_suffix(it)).is_some_and(|it| !it.is_empty())
            }
            _ => written.short() == user.short(),
        };
        #[cfg(any(test, feature = "testing"))]
        if crate::testing::mutation::mutated(crate::Mutation::DomainIgnored) {
            return is_same_name;
        }
        // Without a RADIUS server there are no domains, and nobody to mistake a local user for.
        is_same_name && (!self.asks_radius() || written.covers_domain_of(&user, default_domain))
    }

    /// Returns whether `remote_id` is an EAP user's name with a domain, and the user's own domain is
    /// unknown. The connection may then be meant for that user, but does not admit the user.
    pub(super) fn may_mean_user(&self, identity: &Identity, evidence: &Evidence) -> bool {
        let user = match evidence {
            Evidence::Server { name, .. } => {
                Some(UserName::of(name).or_domain(self.default_domain.as_deref()))
            }
            Evidence::Password => identity.as_user(),
            _ => None,
        };
        let written = self.remote_identity.as_ref().and_then(Identity::as_user);
        written.zip(user).is_some_and(|(written, user)| {
            self.asks_radius()
                && (written.domain().is_some() && user.domain().is_none())
                && written.short() == user.short()
        })
    }
}

impl Authenticated {
    /// Returns whether `wanted`, a name in the configuration, means this peer of `connection`.
    pub(crate) fn is_meant_by(&self, wanted: &Identity, connection: &Connection) -> bool {
        let evidence = self.login.as_ref().map(|login| &login.evidence);
        match connection.offer() {
            Some(_) => connection.means_user(wanted, &self.identity, evidence),
            None => *wanted == self.identity,
        }
    }

    /// Returns the RADIUS server's name for the user, if that name has a domain.
    fn name_with_domain(&self) -> Option<UserName> {
        let Evidence::Server { name, .. } = &self.login.as_ref()?.evidence else { return None };
        Some(UserName::of(name)).filter(|name| name.domain().is_some())
    }

    /// Returns the encoded identity for the IKE SA's record. A domain that the evidence holds is
    /// left out, because [`identity_of`](crate::identity_of) returns the name without it.
    pub(crate) fn recorded_identity(&self) -> Vec<u8> {
        match self.name_with_domain() {
            Some(name) => Identity::named(name.short()).emit(),
            None => self.identity.emit(),
        }
    }

    /// Adds the domain to an identity that was read from a record of this or an earlier release.
    pub(crate) fn restore_domain(&mut self) {
        if let Some(name) = self.name_with_domain() {
            self.identity = Identity::named(&name.to_string());
        }
    }
}
