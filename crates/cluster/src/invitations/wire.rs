//! The encoded form of the invitations and their commands.

use super::{InvitationStep, InvitedRole};
use crate::MemberId;
use crate::codec::CodecError;
use crate::wire::invitation_command::Body;
use crate::wire::{Invitation, InvitationClaim, InvitationCommand, Invitations};

impl super::Invitation {
    fn to_wire(&self, digest: &[u8]) -> Invitation {
        let target = if let InvitedRole::Target(name) = &self.role { Some(name) } else { None };
        Invitation {
            digest: digest.to_vec(),
            witness: self.role == InvitedRole::Witness,
            target: target.cloned(),
            replaces: self.replaces.map(|id| id.0),
            expires_unix_s: self.expires_unix_s,
            ca: self.ca.clone(),
            is_signed_by_members: self.is_signed_by_members,
            last_certified: self.last_certified,
            sponsor: self.sponsor,
            claim: self.claim.clone().map(|claim| InvitationClaim {
                public_key: claim.public_key,
                member: claim.member.map(|id| id.0),
                certificate: claim.certificate,
            }),
        }
    }

    fn from_wire(wire: Invitation) -> Self {
        let member = if wire.witness { InvitedRole::Witness } else { InvitedRole::Member };
        Self {
            role: wire.target.map_or(member, InvitedRole::Target),
            replaces: wire.replaces.map(MemberId),
            expires_unix_s: wire.expires_unix_s,
            ca: wire.ca,
            is_signed_by_members: wire.is_signed_by_members,
            last_certified: wire.last_certified,
            sponsor: wire.sponsor,
            claim: wire.claim.map(|claim| super::Claim {
                public_key: claim.public_key,
                member: claim.member.map(MemberId),
                certificate: claim.certificate,
            }),
        }
    }
}

impl super::InvitationCommand {
    pub(crate) fn to_wire(&self) -> InvitationCommand {
        let body = match &self.step {
            InvitationStep::Create(invitation) => Body::Create(invitation.to_wire(&[])),
            InvitationStep::Claim(public_key) => Body::Claim(public_key.clone()),
            InvitationStep::Certify(certificate) => Body::Certify(certificate.clone()),
        };
        InvitationCommand { digest: self.digest.clone(), unix_s: self.unix_s, body: Some(body) }
    }

    pub(crate) fn from_wire(wire: InvitationCommand) -> Result<Self, CodecError> {
        let step = match wire.body.ok_or(CodecError::Invalid("the change of an invitation"))? {
            Body::Create(it) => InvitationStep::Create(super::Invitation::from_wire(it)),
            Body::Claim(public_key) => InvitationStep::Claim(public_key),
            Body::Certify(certificate) => InvitationStep::Certify(certificate),
        };
        Ok(Self { digest: wire.digest, unix_s: wire.unix_s, step })
    }
}

impl super::Invitations {
    /// Encodes the invitations for a snapshot, or returns `None` if there never was one.
    pub(crate) fn to_wire(&self) -> Option<Invitations> {
        let all = self.all.iter().map(|(digest, it)| it.to_wire(digest)).collect();
        (*self != Self::default()).then_some(Invitations { all, last_member: self.last_member })
    }

    pub(crate) fn from_wire(wire: Option<Invitations>) -> Self {
        let Invitations { all, last_member } = wire.unwrap_or_default();
        let all = all.into_iter().map(|it| (it.digest.clone(), super::Invitation::from_wire(it)));
        Self { all: all.collect(), last_member }
    }
}
