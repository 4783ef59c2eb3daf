//! Restricts a CA whose key was on a revoked member's disk.
//!
//! A thief can issue any certificate with that key. The revocation therefore lists the public keys
//! that are in use, and the CA's certificates count only for those keys until the CA is retired.
//! A key is added only in the name of a member that is not revoked, its sponsor.

use crate::effect::Refusal;
use crate::{AcceptKey, HolderKey, InvitationError, MemberId, Membership, RestrictedCa, limits};

impl RestrictedCa {
    /// Returns whether a member or a target has an accepted key.
    #[must_use]
    pub fn has_key_of(&self, id: u64, is_target: bool) -> bool {
        self.keys.iter().any(|key| (key.id, key.is_target) == (id, is_target))
    }

    /// Returns the accepted keys of members.
    pub fn member_keys(&self) -> impl Iterator<Item = &HolderKey> {
        self.keys.iter().filter(|key| !key.is_target)
    }
}

impl Membership {
    /// Returns the CA that vouches only for accepted keys, if there is one.
    #[must_use]
    pub const fn restricted_ca(&self) -> Option<&RestrictedCa> {
        self.revocations.restricted_ca.as_ref()
    }

    /// Returns whether `member` may have keys accepted.
    #[must_use]
    pub fn may_sponsor(&self, member: MemberId) -> bool {
        self.record(member).is_some() && self.revocations.members().all(|it| it != member)
    }

    /// Restricts a CA. An earlier list is replaced, because the revoked member may have added to it.
    pub(crate) fn restrict_ca(&mut self, ca: &RestrictedCa) {
        if self.restricted_ca().is_none_or(|present| present.pin == ca.pin) {
            self.revocations.restricted_ca = Some(ca.clone());
        }
    }

    /// Adds a key. The sponsor is checked here, because its revocation may overtake its request.
    pub(crate) fn accept_key(&mut self, index: u64, accept: &AcceptKey) -> Result<(), Refusal> {
        if !self.may_sponsor(MemberId(accept.sponsor)) {
            return Err(InvitationError::NoSponsor.into());
        }
        let Some(ca) = &mut self.revocations.restricted_ca else { return Ok(()) };
        let Some(key) = accept.key.as_ref().filter(|it| !ca.keys.contains(it)) else {
            return Ok(());
        };
        let is_full =
            !key.is_target && ca.member_keys().count() >= limits::ACCEPTED_MEMBER_KEYS_MAX;
        if is_full || ca.keys.len() >= limits::ACCEPTED_KEYS_MAX {
            return Err(InvitationError::TooManyKeys.into());
        }
        ca.keys.push(key.clone());
        self.revocations.version = index;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RevocationCommand::{Accept, Cas, Revoke};
    use crate::{CaHistory, Command, MemberCommand, MemberRecord, Revoked, State, level};

    #[test]
    fn restricted_ca_takes_keys_only_from_remaining_members_and_ends_with_its_retirement() {
        let mut state = State::new();
        let records = [1, 2, 3].map(|id| (MemberId(id), MemberRecord::default()));
        state.apply(1, &Command::Members(MemberCommand::RaiseLevel(level::FLOOR)));
        state.apply(2, &Command::Members(MemberCommand::Record(records.into())));
        let mut keys_after = |command| {
            state.apply(state.applied() + 1, &Command::Members(MemberCommand::Revocation(command)));
            assert_eq!(State::restore(&state.snapshot()).unwrap(), state);
            state.membership().restricted_ca().map(|ca| ca.keys.len())
        };
        let key = |id, is_target| HolderKey { id, is_target, pin: vec![7] };
        let revoke = |ca| {
            let ca = RestrictedCa { pin: vec![ca], keys: vec![key(1, false)] };
            Revoke(Revoked { id: 2, restricted_ca: Some(ca), ..Revoked::default() })
        };
        assert_eq!(keys_after(revoke(1)), Some(1));
        for (sponsor, keys) in [(0, 1), (2, 1), (1, 2), (3, 2)] {
            assert_eq!(
                keys_after(Accept(AcceptKey { key: Some(key(1, true)), sponsor })),
                Some(keys)
            );
        }
        let target = Revoked { id: 1, target: Some("web1".into()), ..Revoked::default() };
        assert_eq!(keys_after(Revoke(target)), Some(1));
        for (id, keys) in (2..100).zip(2..) {
            let accept = Accept(AcceptKey { key: Some(key(id, false)), sponsor: 1 });
            assert_eq!(keys_after(accept), Some(limits::ACCEPTED_MEMBER_KEYS_MAX.min(keys)));
        }
        assert_eq!(keys_after(Cas(CaHistory { pins: vec![vec![1], vec![2]], retired: 1 })), None);
        assert_eq!(keys_after(revoke(2)), None, "the member never had the new CA's key");
    }
}
