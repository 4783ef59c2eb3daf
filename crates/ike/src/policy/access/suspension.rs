//! Refuses and disconnects local users who are disabled or have expired.
//!
//! Such a user must prove the password first, so an outsider learns nothing about the account. The
//! name is also refused if a RADIUS server vouches for it, as one does after an anonymous EAP identity.

use std::net::SocketAddr;

use holdfast_eap::Account;

use super::evidence::{Authenticated, Evidence};
use super::next_login::Prospect;
use super::review::AccessPolicy;
use super::rules::Rules;
use crate::diagnostics::refused::{RefusedPeer, shortened};
use crate::{Connection, NegotiationPhase, Refusal, RemoteAuth};

impl AccessPolicy {
    /// Returns `enabled`, `disabled` or `expired`, as a login of this local user would find it.
    #[must_use]
    pub fn state_of_user(&self, name: &str) -> &'static str {
        match self.rules().suspension(&Prospect::local_user(name).proof) {
            None => "enabled",
            Some(Refusal::UserExpired) => "expired",
            Some(_) => "disabled",
        }
    }
}

impl<'a> Rules<'a> {
    /// Returns the local account that has the name of a peer with a password or a RADIUS login.
    pub(super) fn account_of(&self, proof: &Authenticated) -> Option<&'a Account> {
        let takes_users = |it: &Connection| matches!(it.remote_auth, RemoteAuth::Eap(_));
        let name = match proof.proven() {
            Some((_, Evidence::Password | Evidence::Server { .. })) => proof.account_name(),
            // Without evidence, only its connection shows that a peer is not a user.
            None if self.named(&proof.connection).is_none_or(|(_, it)| takes_users(it)) => {
                proof.account_name()
            }
            _ => return None,
        };
        self.account_named(&name)
    }

    pub(super) fn account_named(&self, name: &str) -> Option<&'a Account> {
        // A session can outlive a respelling of its user's name.
        let respelled = || self.user_names.find(self.users, name).map(|(_, account)| account);
        self.users.get(name).or_else(respelled)
    }

    /// Returns why the account of a peer may not be used.
    pub(super) fn suspension(&self, proof: &Authenticated) -> Option<Refusal> {
        let account = self.account_of(proof)?;
        if account.disabled {
            return Some(Refusal::UserDisabled);
        }
        account.has_expired(self.unix_s).then_some(Refusal::UserExpired)
    }

    /// Returns the refusal to show to the operator, if the account of a peer may not be used.
    pub(super) fn report_suspension(
        &self,
        peer: SocketAddr,
        proof: &Authenticated,
    ) -> Option<Box<RefusedPeer>> {
        let reason = self.suspension(proof)?;
        Some(Box::new(RefusedPeer {
            peer,
            identity: Some(proof.identity.clone()),
            connection: shortened(proof.connection.clone()),
            phase: NegotiationPhase::Ike,
            reason,
            offered: "a valid login".to_owned(),
            accepted: reason.acceptable().to_owned(),
        }))
    }
}
