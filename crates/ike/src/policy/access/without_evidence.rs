//! Reviews the IKE SAs of early releases, whose records do not say what the peer proved.
//!
//! Such a record has the peer's identity, its connection and at most a fingerprint of the key or the
//! CAs. The SA stays only while the configuration admits every peer that could have left this record.
//! Otherwise it ends, and a peer that still has access logs in again.

use std::mem::discriminant;

use super::evidence::{Authenticated, Evidence};
use super::rules::{Rules, admits};
use crate::policy::config::Connection;
use crate::policy::credentials::RemoteAuth;
use crate::sa::IkeSa;

impl Rules<'_> {
    /// Returns the connection of an SA without evidence, unless the peer may have lost its access.
    pub(super) fn connection_without_evidence(&self, sa: &IkeSa) -> Option<&Connection> {
        let proof = &sa.authenticated;
        // Only a fingerprint tells a renamed connection from one with another key.
        let is_renamed = |it: &&Connection| {
            proof.has_key_of(it) && self.still_accepts(it, proof) && it.can_take_over(sa)
        };
        let renamed = || self.named(&self.connections.iter().find(is_renamed)?.name);
        let (breadth, own) = self.named(&proof.connection).or_else(renamed)?;

        let meets_conditions = own.admission.groups.is_empty()
            && own.admission.allows_source(sa.path.remote.ip())
            && self.is_at_local_address_of(own, sa);

        // A narrower connection may restrict the peer, but must not be granted on a guess.
        let may_claim_peer = |it: &Connection| match it.remote_auth {
            RemoteAuth::Psk => own.peer_uses_psk() && self.still_accepts(it, proof),
            _ => discriminant(&it.remote_auth) == discriminant(&own.remote_auth),
        };
        let user = own.offer().map(|_| self.assumed_evidence(proof));
        let narrower = self.candidates(Some(breadth), &proof.identity, user.as_ref(), None);
        let is_contested = narrower.iter().any(|(_, it)| may_claim_peer(it));

        (self.still_accepts(own, proof) && meets_conditions && !is_contested).then_some(own)
    }

    /// Returns whether `connection` admits the peer's identity, and has lost no credential that the
    /// peer may have used. The replicated log decides about a changed password, and about a replaced
    /// key of which the record has no fingerprint.
    fn still_accepts(&self, connection: &Connection, proof: &Authenticated) -> bool {
        let identity = &proof.identity;
        if proof.key_fingerprint.is_some() && !proof.has_key_of(connection) {
            return false;
        }

        match &connection.remote_auth {
            RemoteAuth::Psk => connection.admits(identity),
            // Any serial number on a CRL may be the peer's.
            RemoteAuth::Certificate(trust) | RemoteAuth::EapTls(trust) => {
                proof.key_fingerprint.is_some()
                    && !trust.has_revocations()
                    && connection.admits(identity)
            }
            RemoteAuth::Eap(offer) => {
                let evidence = self.assumed_evidence(proof);
                self.takes_user(*offer, &evidence, None)
                    && admits(connection, identity, Some(&evidence))
            }
        }
    }

    /// Returns who would vouch for an EAP user of this name today.
    fn assumed_evidence(&self, proof: &Authenticated) -> Evidence {
        let name = proof.identity.plain();
        match self.account_named(&name) {
            Some(_) => Evidence::Password,
            None => Evidence::Server { name, is_name_proven: false, groups: None },
        }
    }
}
