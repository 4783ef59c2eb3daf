//! The invitations with which new members and target agents join the cluster.
//!
//! ```text
//!   Create ----> open ----Claim----> bound to one public key ----Certify----> has a certificate
//!                                    (and to a new member ID)                 (only if the CA's key
//!                                                                              is off the members)
//! ```
//!
//! The log orders the claims, so an invitation is claimed once, also across a failover. It stores
//! only the digest of an invitation's secret.

mod wire;

use crate::{MemberId, limits};
use std::collections::BTreeMap;

/// The role that an invitation gives to the machine that claims it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InvitedRole {
    /// A member that can become the owner.
    Member,
    /// A member that only votes.
    Witness,
    /// The agent of the target with this name.
    Target(String),
}

/// An invitation for one machine to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invitation {
    /// The role of the invited machine.
    pub role: InvitedRole,
    /// The member that the invited machine replaces.
    pub replaces: Option<MemberId>,
    /// The time from which the invitation cannot be claimed, in seconds since 1970.
    pub expires_unix_s: u64,
    /// The digest of the public key of the CA that signs the certificate.
    pub ca: Vec<u8>,
    /// Whether a member signs the certificate. Otherwise the inviting command does.
    pub is_signed_by_members: bool,
    /// The highest member ID for which the inviter knows of a certificate.
    pub last_certified: u64,
    /// The member that has invited in the name of a restricted CA, or 0.
    pub sponsor: u64,
    /// The machine that has used the invitation.
    pub claim: Option<Claim>,
}

/// The use of an invitation by one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    /// The machine's public key, as a DER `SubjectPublicKeyInfo`.
    pub public_key: Vec<u8>,
    /// The ID that the new member gets, or `None` for a target.
    pub member: Option<MemberId>,
    /// The certificate in PEM, once the inviting command has delivered it.
    pub certificate: Option<String>,
}

/// A Raft log command that changes the invitation whose secret has this `digest`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvitationCommand {
    /// The digest of the invitation's secret.
    pub digest: Vec<u8>,
    /// The proposer's time, in seconds since 1970.
    pub unix_s: u64,
    /// The change of the invitation.
    pub step: InvitationStep,
}

/// A change of an invitation. Repeating a change has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InvitationStep {
    /// Records a new invitation.
    Create(Invitation),
    /// Binds the invitation to this public key.
    Claim(Vec<u8>),
    /// Stores the certificate for the machine that has claimed the invitation.
    Certify(String),
}

/// The reason why an invitation cannot be created or used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvitationError {
    /// No invitation has this secret.
    #[error("the cluster does not know this token, or the token expired long ago")]
    Unknown,
    /// The invitation is too old.
    #[error("the token has expired")]
    Expired,
    /// The invitation is bound to another public key.
    #[error("the token was already used")]
    Used,
    /// The limit on the number of invitations is reached.
    #[error(
        "the cluster already has {} invitations that have not expired",
        limits::INVITATIONS_MAX
    )]
    TooMany,
    /// A field exceeds its size limit.
    #[error("a name, a key or a certificate in the invitation is too long")]
    TooLarge,
    /// The CA is restricted, and no member vouches for the new key.
    #[error("the cluster's CA is restricted, and no current member vouches for this machine")]
    NoSponsor,
    /// The limit on the keys of a restricted CA is reached.
    #[error("the restricted CA has the maximum number of keys, and must be replaced")]
    TooManyKeys,
}

/// The cluster's invitations, by the digest of their secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Invitations {
    all: BTreeMap<Vec<u8>, Invitation>,
    /// The last ID that a claim was given. That ID has a certificate even if the machine never
    /// joined, so no other machine may get it.
    last_member: u64,
}

impl Invitation {
    /// Returns whether nobody can use the invitation any more. The machine that has claimed it has
    /// additional time to finish an interrupted join.
    const fn is_over(&self, unix_s: u64) -> bool {
        let grace_s = if self.claim.is_some() { limits::INVITATION_RETRY_S } else { 0 };
        unix_s >= self.expires_unix_s.saturating_add(grace_s)
    }
}

impl Invitations {
    /// Returns the invitation whose secret has this digest, even if it has expired.
    #[must_use]
    pub fn get(&self, digest: &[u8]) -> Option<&Invitation> {
        self.all.get(digest)
    }

    /// Returns an invitation if the machine with `public_key` may use it at `unix_s`.
    ///
    /// # Errors
    /// Fails if the invitation is unknown, has expired, or belongs to another machine.
    pub fn usable(
        &self,
        digest: &[u8],
        public_key: &[u8],
        unix_s: u64,
    ) -> Result<&Invitation, InvitationError> {
        let invitation = self.get(digest).ok_or(InvitationError::Unknown)?;
        match &invitation.claim {
            Some(claim) if claim.public_key != public_key => Err(InvitationError::Used),
            _ if invitation.is_over(unix_s) => Err(InvitationError::Expired),
            _ => Ok(invitation),
        }
    }

    /// Returns whether another invitation can be created at `unix_s`.
    #[must_use]
    pub fn has_room(&self, unix_s: u64) -> bool {
        self.all.values().filter(|it| !it.is_over(unix_s)).count() < limits::INVITATIONS_MAX
    }

    /// Ends all invitations, after a revocation or for a log that may lack the latest claims.
    pub(crate) fn withdraw_all(&mut self) {
        self.all.clear();
    }

    /// Ends the invitations for the agent of the target `name`.
    pub(crate) fn withdraw_target(&mut self, name: &str) {
        self.all.retain(|_, it| !matches!(&it.role, InvitedRole::Target(target) if target == name));
    }

    /// Applies a command. `is_taken` says whether a member has or had an ID.
    pub(crate) fn apply(
        &mut self,
        command: &InvitationCommand,
        is_taken: impl Fn(MemberId) -> bool,
    ) -> Result<(), InvitationError> {
        let InvitationCommand { digest, unix_s, step } = command;
        let bytes = match step {
            InvitationStep::Create(Invitation { role: InvitedRole::Target(name), ca, .. }) => {
                name.len().saturating_add(ca.len())
            }
            InvitationStep::Create(invitation) => invitation.ca.len(),
            InvitationStep::Claim(public_key) => public_key.len(),
            InvitationStep::Certify(certificate) => certificate.len(),
        };
        if bytes.saturating_add(digest.len()) > limits::INVITATION_STEP_BYTES_MAX {
            return Err(InvitationError::TooLarge);
        }
        match step {
            InvitationStep::Create(_) if self.all.contains_key(digest) => {}
            InvitationStep::Create(_) if !self.has_room(*unix_s) => {
                return Err(InvitationError::TooMany);
            }
            InvitationStep::Create(invitation) => {
                // Expired invitations stay until the room is needed, for a precise error message.
                if self.all.len() >= limits::INVITATIONS_MAX {
                    self.all.retain(|_, it| !it.is_over(*unix_s));
                }
                self.all.insert(digest.clone(), Invitation { claim: None, ..invitation.clone() });
            }
            InvitationStep::Claim(public_key) => {
                self.usable(digest, public_key, *unix_s)?;
                let unclaimed = self.all.get_mut(digest).filter(|it| it.claim.is_none());
                let Some(invitation) = unclaimed else { return Ok(()) };
                let mut member = None;
                if !matches!(invitation.role, InvitedRole::Target(_)) {
                    let after = self.last_member.max(invitation.last_certified);
                    let mut ids = (after.saturating_add(1)..=u64::from(u32::MAX)).map(MemberId);
                    let id = ids.find(|id| !is_taken(*id)).ok_or(InvitationError::TooLarge)?;
                    (self.last_member, member) = (id.0, Some(id));
                }
                let public_key = public_key.clone();
                invitation.claim = Some(Claim { public_key, member, certificate: None });
            }
            InvitationStep::Certify(certificate) => {
                let claim = self.all.get_mut(digest).and_then(|it| it.claim.as_mut());
                let claim = claim.ok_or(InvitationError::Unknown)?;
                claim.certificate.get_or_insert_with(|| certificate.clone());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Effect, MemberCommand, MemberRecord, Refusal, State, level};

    const EXPIRY: u64 = 1_000;

    /// Returns the state of a cluster with the members 1, 2 and 4.
    fn cluster() -> State {
        let mut state = State::new();
        let records = [1, 2, 4].map(|id| (MemberId(id), MemberRecord::default()));
        state.apply(1, &Command::Members(MemberCommand::RaiseLevel(level::FLOOR)));
        state.apply(2, &Command::Members(MemberCommand::Record(records.into())));
        state
    }

    /// Applies a step in the form that the log stores.
    fn apply(state: &mut State, secret: u8, unix_s: u64, step: InvitationStep) -> Vec<Effect> {
        let command = InvitationCommand { digest: vec![secret], unix_s, step };
        let command = Command::Members(MemberCommand::Invitation(command));
        let decoded = Command::decode(&command.encode().unwrap()).unwrap();
        assert_eq!(decoded, command);
        state.apply(state.applied() + 1, &decoded)
    }

    fn create(role: InvitedRole) -> InvitationStep {
        InvitationStep::Create(Invitation {
            role,
            replaces: Some(MemberId(2)),
            expires_unix_s: EXPIRY,
            ca: vec![7; 32],
            is_signed_by_members: true,
            last_certified: 0,
            sponsor: 0,
            claim: None,
        })
    }

    fn claim(key: u8) -> InvitationStep {
        InvitationStep::Claim(vec![key])
    }

    fn refused(error: InvitationError) -> [Effect; 1] {
        [Effect::Refused(Refusal::Invitation(error))]
    }

    fn member_of(state: &State, secret: u8) -> Option<u64> {
        Some(state.membership().invitations().get(&[secret])?.claim.as_ref()?.member?.0)
    }

    #[test]
    fn invitation_is_claimed_by_one_key_which_may_retry_for_a_limited_time() {
        let mut state = cluster();
        apply(&mut state, 1, 0, create(InvitedRole::Member));
        assert_eq!(apply(&mut state, 2, 0, claim(1)), refused(InvitationError::Unknown));
        assert_eq!(apply(&mut state, 1, EXPIRY, claim(1)), refused(InvitationError::Expired));
        assert_eq!(apply(&mut state, 1, EXPIRY - 1, claim(1)), []);
        apply(&mut state, 1, 0, create(InvitedRole::Member));
        assert_eq!(apply(&mut state, 1, 0, claim(2)), refused(InvitationError::Used));
        assert_eq!(apply(&mut state, 1, EXPIRY, claim(1)), []);
        assert_eq!(member_of(&state, 1), Some(3));
        let late = EXPIRY + limits::INVITATION_RETRY_S;
        assert_eq!(apply(&mut state, 1, late, claim(1)), refused(InvitationError::Expired));
    }

    #[test]
    fn claims_get_unused_member_ids_also_after_a_snapshot_and_a_forced_quorum() {
        let mut state = cluster();
        let roles = [InvitedRole::Member, InvitedRole::Target("web1".into()), InvitedRole::Witness];
        for (secret, role) in (1..).zip(roles) {
            apply(&mut state, secret, 0, create(role));
            apply(&mut state, secret, 0, claim(secret));
        }
        apply(&mut state, 3, 0, InvitationStep::Certify("certificate".into()));
        assert_eq!([1, 2, 3].map(|it| member_of(&state, it)), [Some(3), None, Some(5)]);
        assert_eq!(State::restore(&state.snapshot()).unwrap(), state);

        apply(&mut state, 4, 0, create(InvitedRole::Member));
        state.force_quorum(state.applied() + 1, MemberId(1), &[], crate::SessionPolicy::Delete);
        assert_eq!(apply(&mut state, 4, 0, claim(4)), refused(InvitationError::Unknown));
        apply(&mut state, 5, 0, create(InvitedRole::Member));
        apply(&mut state, 5, 0, claim(5));
        assert_eq!(member_of(&state, 5), Some(6));
    }

    #[test]
    fn revocation_ends_the_invitations_that_the_thief_could_use_and_cannot_be_cancelled() {
        let mut state = cluster();
        for (secret, name) in [(1, "web1"), (2, "web2")] {
            apply(&mut state, secret, 0, create(InvitedRole::Target(name.into())));
            apply(&mut state, secret, 0, claim(secret));
        }
        for (secret, target) in [(1, Some("web1".into())), (2, None)] {
            assert_eq!(apply(&mut state, secret, 0, claim(secret)), []);
            let revoked = crate::Revoked { id: 4, target, ..Default::default() };
            let command = MemberCommand::Revocation(crate::RevocationCommand::Revoke(revoked));
            state.apply(state.applied() + 1, &Command::Members(command));
            assert_eq!(
                apply(&mut state, secret, 0, claim(secret)),
                refused(InvitationError::Unknown)
            );
        }
        let effects = state.apply(state.applied() + 1, &Command::Members(MemberCommand::Cancel));
        assert_eq!(effects, [Effect::Refused(Refusal::TooLateToCancel)]);
        assert!(!state.is_renewal_due(), "the member still receives entries");
        assert_eq!(State::restore(&state.snapshot()).unwrap(), state);
    }

    #[test]
    fn invitations_are_limited_in_size_and_number_and_expired_ones_make_room() {
        let mut state = cluster();
        let long = InvitedRole::Target("x".repeat(limits::INVITATION_STEP_BYTES_MAX));
        assert_eq!(apply(&mut state, 0, 0, create(long)), refused(InvitationError::TooLarge));
        for secret in (0..).take(limits::INVITATIONS_MAX) {
            assert_eq!(apply(&mut state, secret, 0, create(InvitedRole::Member)), []);
        }
        let another = || create(InvitedRole::Member);
        assert_eq!(apply(&mut state, 255, 0, another()), refused(InvitationError::TooMany));
        assert_eq!(apply(&mut state, 255, EXPIRY, another()), []);
        assert_eq!(state.membership().invitations().all.len(), 1);
    }
}
