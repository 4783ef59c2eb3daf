//! Everything in which [`LoginRules::Legacy`] differs from the current rules.
//!
//! All members must reach the same verdict on a peer (invariant 7), so a cluster keeps the rules of
//! its oldest release until an upgrade is final. Sessions from that time outlive the upgrade.

use holdfast_eap::{Offer, Routing};

use super::evidence::Authenticated;
use super::rules::LoginRules::{self, Current, Legacy};
use super::rules::{Breadth, Candidate, Rules};
use crate::policy::config::{Connection, Identity};
use crate::policy::eap_methods::Offers;
use crate::sa::IkeSa;

impl LoginRules {
    /// Returns whether a login is stored with its evidence. A login under the legacy rules must not
    /// be judged by the current ones later.
    pub(super) fn keeps_evidence(self) -> bool {
        self == Current
    }

    /// Returns whether a certificate that a connection's own CA has issued, but that this connection
    /// refuses, may still get a broader connection.
    pub(super) fn lets_certificates_fall_through(self) -> bool {
        self == Legacy
    }

    /// Returns whether it matters who vouches for an EAP user. Under the legacy rules, any success
    /// with a password or at a RADIUS server opens every EAP connection that admits the name.
    pub(super) fn checks_who_vouches(self) -> bool {
        self == Current
    }

    /// Returns whether user names are compared in their normal form instead of literally.
    pub(crate) fn normalizes_user_names(self) -> bool {
        self == Current
    }
}

impl Connection {
    /// Returns the peer identity or pattern that the connection admits. The legacy rules take
    /// wildcards and type prefixes literally.
    pub(crate) fn remote_id(&self, rules: LoginRules) -> Option<&Identity> {
        match self.is_misread_by(rules) {
            true => self.previous_remote_id.as_ref(),
            false => self.remote_identity.as_ref(),
        }
    }

    /// Returns whether `rules` give `remote_id` another meaning than the manual does.
    pub(super) fn is_misread_by(&self, rules: LoginRules) -> bool {
        rules == Legacy && self.previous_remote_id.is_some()
    }
}

impl<'a> Offers<'a> {
    /// Returns the EAP methods of the first of the `reachable` connections, because older members
    /// can only continue conversations in which that connection decides.
    pub(crate) fn of_first_connection(
        reachable: &[&'a Connection],
        is_tls_only: bool,
    ) -> Option<Self> {
        let connection = *reachable.first()?;
        let offer = connection.offer()?;
        let mut offers = reachable.iter().filter_map(|it| it.offer());
        let other = match offer {
            Offer::Relay => None,
            Offer::Certificates => offers.find(|it| *it != Offer::Certificates),
            Offer::Passwords | Offer::PasswordsOrRelay => {
                offers.find(|it| *it == Offer::Certificates)
            }
        };
        Some(Self { connection, offer, other, routing: Routing::ByMethod, is_tls_only })
    }
}

impl<'a> Rules<'a> {
    /// Returns the connections that admit the peer `identity`, all with the same rank, so that the
    /// first match in the file wins.
    pub(super) fn in_file_order(&self, identity: &Identity) -> Vec<Candidate<'a>> {
        let fitting = self.connections.iter().filter(|it| it.admits(identity, Legacy));
        fitting.map(|it| (Breadth::default(), it)).collect()
    }

    /// Returns the connection of an SA from below cluster feature level 15, whose record has only
    /// the identity and a key fingerprint. Such an SA keeps its connection while that connection
    /// admits the identity, even if the connection is renamed.
    pub(super) fn connection_without_evidence(&self, sa: &IkeSa) -> Option<&Connection> {
        let Authenticated { identity, connection, key_fingerprint, .. } = &sa.authenticated;
        // The peer logged in under the previous meaning of `remote_id`, and the upgrade ends no
        // session.
        let was_named = |it: &Connection| it.previous_remote_id.as_ref() == Some(identity);
        let admits = |it: &Connection| was_named(it) || it.admits(identity, self.login_rules);
        let meets_conditions = |it: &Connection| {
            it.admission.groups.is_empty() && it.admission.allows_source(sa.path.remote.ip())
        };
        if let Some((_, present)) = self.named(connection) {
            let is_admitted = self.login_rules == Legacy || admits(present);
            return (is_admitted && meets_conditions(present)).then_some(present);
        }
        self.connections.iter().find(|it| {
            let is_same = match key_fingerprint {
                Some(mark) => admits(it) && it.matches_fingerprint(identity, mark),
                None => was_named(it) || it.remote_id(self.login_rules) == Some(identity),
            };
            is_same && meets_conditions(it) && it.can_take_over(sa)
        })
    }
}
