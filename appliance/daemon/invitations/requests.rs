//! Decides the requests about invitations.
//!
//! Only the owner refuses a request or changes an invitation, because the state of another member
//! may be behind. Any member may sign for a committed claim, because a claim is final. One member
//! with the CA's key is therefore enough.
//!
//! The key of a restricted CA proves nothing. A full member's accepted key invites in its place.

use super::{Shared, Task, View, offer};
use crate::common::audit::{AuditRecord, AuditResult, clipped};
use crate::common::joining::token::{SecretDigest, digest_of, name_of};
use crate::common::joining::{BY_HAND, Grant, INVITE_AGAIN, Invite, JoinError, Request, Response};
use crate::common::pki::{self, CaKey, Holder, Pin, pin_of};
use crate::config::{MEMBERS_MAX, files, now_unix_s, target_id};
use holdfast_api::{ChangeMembers, FailureKind, NewMember, RequestKind};
use holdfast_cluster::{
    AcceptKey, Claim, HolderKey, Invitation, InvitationCommand, InvitationError, InvitationStep,
    InvitedRole, MemberId,
};
use holdfast_member::{OperatorReply, OperatorRequest};
use holdfast_pki::ItemKind;
use serde_json::{Value, json};
use std::io::ErrorKind;
use std::net::SocketAddr;

/// The longest time for which a token is valid.
const LIFETIME_MAX_S: u32 = 24 * 60 * 60;

/// The reason why a request gets no answer now.
enum Stop {
    Refuse(JoinError),
    Retry(Option<JoinError>),
}

impl From<JoinError> for Stop {
    fn from(error: JoinError) -> Self {
        Self::Refuse(error)
    }
}

impl From<InvitationError> for Stop {
    fn from(error: InvitationError) -> Self {
        JoinError::new(error, INVITE_AGAIN).into()
    }
}

fn refuse<T>(message: impl std::fmt::Display, next_action: &str) -> Result<T, Stop> {
    Err(JoinError::new(message, next_action).into())
}

/// One request, with the client's proven key.
pub(super) struct Session<'a> {
    pub(super) shared: &'a Shared,
    pub(super) source: SocketAddr,
    pub(super) public_key: Vec<u8>,
    /// The pins of the CAs that this member trusts.
    pub(super) trusted: Vec<Pin>,
    pub(super) view: View,
}

impl Session<'_> {
    pub(super) fn answer(mut self, request: Request) -> Response {
        let (is_inviter, digest) = match &request {
            Request::Invite(Invite { digest, .. })
            | Request::Poll(digest)
            | Request::Deliver(digest, _) => (true, *digest),
            Request::Accept(_) => (false, SecretDigest::default()),
            Request::GatewayCaKey(_) => (true, SecretDigest::default()),
            Request::Describe(secret)
            | Request::Claim(secret)
            | Request::Admit(secret, _)
            | Request::AdmitWitness(secret, _) => (false, digest_of(secret)),
        };
        let invitations = self.view.membership.invitations();
        let is_known =
            self.may_invite() || self.sponsor().is_some() || invitations.get(&digest).is_some();
        let outcome = match request {
            _ if is_inviter && self.is_restricted(&pin_of(&self.public_key)) => refuse(
                "the cluster's CA is restricted, because a revoked member had its key",
                "run the command as root on a full member, or replace the CA",
            ),
            _ if is_inviter && !self.may_invite() => refuse(
                "only the key of the cluster's CA can invite",
                "give its directory with --dir",
            ),
            Request::Claim(_) => self.claim(&digest),
            Request::GatewayCaKey(pin) => self.gateway_ca_key(pin),
            _ if !self.view.is_owner => Err(Stop::Retry(None)),
            Request::Invite(invite) => self.invite(invite),
            Request::Accept(certificate) => self.accept(&certificate),
            Request::Poll(_) => self.poll(&digest),
            Request::Deliver(_, certificate) => {
                self.commit(&digest, InvitationStep::Certify(certificate)).map(|()| Response::Done)
            }
            Request::Describe(_) => self.describe(&digest),
            Request::Admit(_, address) => self.admit(&digest, address, false),
            Request::AdmitWitness(_, address) => self.admit(&digest, address, true),
        };
        let members = if is_known { self.members() } else { Vec::new() };
        match outcome {
            Ok(response) => response,
            Err(Stop::Refuse(error)) if self.view.is_owner => {
                let action = if is_inviter { "invitation" } else { "join" };
                // The audit log limits only denials, and anyone may find a spent token. Another
                // machine may have spent it during this request.
                let is_entitled = self.may_invite() || self.valid(&digest).is_ok();
                let result = if is_entitled { AuditResult::Failed } else { AuditResult::Denied };
                self.audit(action, &digest, json!({}), result, &error.message);
                Response::Refused(error)
            }
            Err(Stop::Refuse(_)) => Response::Retry { reason: None, members },
            Err(Stop::Retry(reason)) => Response::Retry { reason, members },
        }
    }

    fn gateway_ca_key(&self, pin: Pin) -> Result<Response, Stop> {
        let file = self.shared.path.with_file_name(pki::gateway_ca::KEY_FILE);
        let key = pki::gateway_ca::read_key(&file, pin).ok_or(Stop::Retry(None))?;
        let record = AuditRecord::new(None, "key_export", json!({ "source": self.source }));
        let record = record.with_result(AuditResult::Ok, "the key of the gateway's CA was sent");
        self.shared.submit(Task::Audit(Box::new(record)));
        Ok(Response::GatewayCaKey(key.to_string()))
    }

    fn may_invite(&self) -> bool {
        self.inviting_ca().is_some()
    }

    /// Returns the pin of the trusted CA in whose name the client may invite.
    fn inviting_ca(&self) -> Option<&Pin> {
        let is_sponsor = self.sponsor().is_some_and(|id| !self.view.membership.is_witness(id));
        let own = pin_of(&self.public_key);
        self.trusted
            .iter()
            .find(|ca| if self.is_restricted(*ca) { is_sponsor } else { **ca == own })
    }

    fn is_restricted(&self, ca: &[u8]) -> bool {
        self.view.membership.restricted_ca().is_some_and(|it| it.pin == ca)
    }

    /// Returns the current member whose accepted key the client has.
    fn sponsor(&self) -> Option<MemberId> {
        let (membership, own) = (&self.view.membership, pin_of(&self.public_key));
        let key = membership.restricted_ca()?.member_keys().find(|key| key.pin == own)?;
        Some(MemberId(key.id)).filter(|id| membership.may_sponsor(*id))
    }

    /// Accepts the key of a certificate. A witness can only renew its own.
    fn accept(&self, certificate: &[u8]) -> Result<Response, Stop> {
        const ELSEWHERE: &str = "run `holdfast cluster accept` on a full member that is connected";
        let Some(sponsor) = self.sponsor() else {
            return refuse("this machine does not have the accepted key of a member", ELSEWHERE);
        };
        let Some(key) = pki::holder_key(certificate) else {
            return refuse(
                "the certificate is not that of a member or a target",
                "give the machine's member-N.pem or target-NAME.pem",
            );
        };
        if !self.may_invite() && (key.is_target || key.id != sponsor.0) {
            return refuse("a witness cannot vouch for another machine", ELSEWHERE);
        }
        let details = json!({
            "id": key.id, "is_target": key.is_target,
            "public_key": hex::encode(&key.pin), "sponsor": sponsor.0, "source": self.source,
        });
        self.commit_key(key, sponsor.0)?;
        let record = AuditRecord::new(None, "join", details);
        self.shared.submit(Task::Audit(Box::new(
            record.with_result(AuditResult::Ok, "the key was accepted"),
        )));
        Ok(Response::Done)
    }

    /// Adds a key to those of the restricted CA, unless it is among them.
    fn commit_key(&self, key: HolderKey, sponsor: u64) -> Result<(), Stop> {
        if self.view.membership.restricted_ca().is_some_and(|ca| ca.keys.contains(&key)) {
            return Ok(());
        }
        if !self.view.is_owner {
            return Err(Stop::Retry(None));
        }
        self.request(OperatorRequest::AcceptKey(AcceptKey { key: Some(key), sponsor })).map(drop)
    }

    /// Returns the cluster addresses of the members that can become the owner.
    fn members(&self) -> Vec<SocketAddr> {
        let records = self.view.membership.records().filter(|(_, it)| !it.witness);
        records.filter_map(|(_, it)| it.address.parse().ok()).collect()
    }

    fn invite(&mut self, invite: Invite) -> Result<Response, Stop> {
        let (membership, now_s) = (&self.view.membership, now_unix_s());
        if self.shared.has_shards {
            return refuse("a cluster with shards cannot use invitations", BY_HAND);
        }
        if self.view.settings.is_empty() {
            return Err(Stop::Retry(Some(JoinError::new(
                "the cluster has no cluster-wide configuration yet",
                "follow the advice of `holdfast status`, then run this command again",
            ))));
        }
        if !membership.invitations().has_room(now_s) {
            return refuse(InvitationError::TooMany, "wait until an invitation has expired");
        }
        let details = json!({
            "witness": invite.witness, "target": invite.target.as_deref().map(clipped),
            "replaces": invite.replaces, "lifetime_s": invite.lifetime_s,
            "author": clipped(&invite.author),
        });
        let member = if invite.witness { InvitedRole::Witness } else { InvitedRole::Member };
        let invitation = Invitation {
            role: invite.target.map_or(member, InvitedRole::Target),
            replaces: invite.replaces.map(MemberId),
            expires_unix_s: now_s.saturating_add(invite.lifetime_s.min(LIFETIME_MAX_S).into()),
            ca: self.inviting_ca().map(Vec::from).unwrap_or_default(),
            sponsor: self.sponsor().map_or(0, |id| id.0),
            is_signed_by_members: invite.is_signed_by_members,
            last_certified: invite.last_certified,
            claim: None,
        };
        match &invitation.role {
            InvitedRole::Target(name) => {
                drop(offer::for_target(&self.view, &self.shared.path, name)?)
            }
            _ => self.check_seat(&invitation)?,
        }
        if !invite.is_dry_run {
            self.commit(&invite.digest, InvitationStep::Create(invitation))?;
            let outcome = "the token was issued";
            self.audit("invitation", &invite.digest, details, AuditResult::Ok, outcome);
        }
        Ok(Response::Invited(self.members()))
    }

    /// Checks that the cluster has a place for the invited member.
    fn check_seat(&self, invitation: &Invitation) -> Result<(), Stop> {
        let membership = &self.view.membership;
        match invitation.replaces {
            Some(old) if membership.record(old).is_none() => refuse(
                format_args!("there is no member {old} to replace"),
                "run `holdfast cluster status` to see the members, and invite again",
            ),
            None if membership.records().len() >= MEMBERS_MAX => refuse(
                format_args!("the cluster already has the maximum of {MEMBERS_MAX} members"),
                "remove a member, or invite with --replace",
            ),
            _ => Ok(()),
        }
    }

    /// Checks that the membership change for the invited member could begin now.
    fn check_change(&self, invitation: &Invitation) -> Result<(), Stop> {
        if let Some(change) = self.view.membership.change() {
            let (id, verb) =
                change.add.map_or((change.remove, "leaving"), |id| (Some(id), "joining"));
            return refuse(
                format_args!(
                    "another membership change is in progress: member {} is {verb}",
                    id.map_or(0, |id| id.0)
                ),
                "wait for that change, or end it with `holdfast cluster cancel` on a full member; then use the same token again",
            );
        }
        self.check_seat(invitation)
    }

    fn poll(&self, digest: &SecretDigest) -> Result<Response, Stop> {
        let invitation = self.view.membership.invitations().get(digest);
        let invitation = invitation.ok_or(InvitationError::Unknown)?;
        match invitation.claim.clone() {
            Some(Claim { public_key, member, .. }) => {
                Ok(Response::Claimed { public_key, member: member.map(|id| id.0) })
            }
            None if now_unix_s() >= invitation.expires_unix_s => {
                Err(InvitationError::Expired.into())
            }
            None => Ok(Response::Unclaimed),
        }
    }

    /// Returns the invitation if the client's token is valid. Replacing a leaked CA must end the
    /// tokens that a thief has made with it, also for a client that does not check the pin.
    fn valid(&self, digest: &SecretDigest) -> Result<&Invitation, Stop> {
        let invitations = self.view.membership.invitations();
        let invitation = invitations.usable(digest, &self.public_key, now_unix_s())?;
        if !self.trusted.iter().any(|pin| pin[..] == invitation.ca) {
            return refuse("the token is from a CA that has been replaced", INVITE_AGAIN);
        }
        // The invitation may have been requested just before the revocation, and committed after it.
        if self.is_restricted(&invitation.ca)
            && !self.view.membership.may_sponsor(MemberId(invitation.sponsor))
        {
            return Err(InvitationError::NoSponsor.into());
        }
        Ok(invitation)
    }

    /// Returns the invitation if the client may use it now.
    fn usable(&self, digest: &SecretDigest) -> Result<Invitation, Stop> {
        let (membership, invitation) = (&self.view.membership, self.valid(digest)?);
        match invitation.claim.as_ref().map(|claim| claim.member) {
            Some(Some(id)) if membership.is_retired(id) => {
                return refuse(
                    format_args!(
                        "the join of member {id} was cancelled, or the member was removed"
                    ),
                    "stop holdfastd, move its files and its data directory away, and get a new token",
                );
            }
            None if !matches!(invitation.role, InvitedRole::Target(_)) => {
                self.check_change(invitation)?
            }
            _ => {}
        }
        Ok(invitation.clone())
    }

    fn describe(&self, digest: &SecretDigest) -> Result<Response, Stop> {
        let invitation = self.usable(digest)?;
        Ok(match &invitation.role {
            InvitedRole::Target(name) => {
                Response::TargetOffer(offer::for_target(&self.view, &self.shared.path, name)?)
            }
            _ => Response::MemberOffer(offer::for_member(
                &self.view,
                &self.shared.path,
                &invitation,
            )?),
        })
    }

    fn claim(&mut self, digest: &SecretDigest) -> Result<Response, Stop> {
        let mut invitation = self.usable(digest)?;
        if invitation.claim.is_none() {
            let committed = self.commit(digest, InvitationStep::Claim(self.public_key.clone()));
            // If another machine was faster, this gives the precise reason.
            invitation = self.usable(digest)?;
            committed?;
        }
        let Some(claim) = &invitation.claim else { return Err(Stop::Retry(None)) };
        if self.is_restricted(&invitation.ca) {
            let (id, is_target) = match &invitation.role {
                InvitedRole::Target(name) => (target_id(name), true),
                _ => (claim.member.map_or(0, |id| id.0), false),
            };
            let pin = pin_of(&claim.public_key).into();
            self.commit_key(HolderKey { id, is_target, pin }, invitation.sponsor)?;
        }
        let grant = self.grant(&invitation, claim).map_err(|it| Stop::Retry(Some(it)))?;
        let details = json!({
            "member": grant.member, "public_key": hex::encode(pin_of(&claim.public_key)),
            "with_ca_key": grant.ca_key.is_some(),
        });
        self.audit("join", digest, details, AuditResult::Ok, "the certificate was issued");
        Ok(Response::Granted(grant))
    }

    /// Returns the credentials for a committed claim.
    fn grant(&self, invitation: &Invitation, claim: &Claim) -> Result<Grant, JoinError> {
        let ca = &self.shared.cluster.ca;
        let gateway_ca = self.shared.path.with_file_name(pki::gateway_ca::KEY_FILE);
        let failed = |error: pki::PkiError| {
            JoinError::new(
                format_args!("no member can sign the certificate: {error}"),
                "start a member that has ca.key, and use the same token again",
            )
        };
        let member = claim.member.map(|id| id.0);
        let read =
            |path, kind| pki::files::read(path, kind).map(|it| it.to_string()).map_err(failed);
        let (certificate, ca_key) = if invitation.is_signed_by_members {
            let keys = CaKey::load_all(ca).map_err(failed)?;
            let key = keys.iter().find(|key| key.pin()[..] == invitation.ca);
            let key = key.ok_or_else(|| JoinError::new("the CA was replaced", INVITE_AGAIN))?;
            let holder = match &invitation.role {
                InvitedRole::Target(name) => Holder::Target(name),
                _ => Holder::Member(member.unwrap_or_default()),
            };
            let is_full = invitation.role == InvitedRole::Member;
            // While a leaked CA is being replaced, its key must not obtain the key of the new CA.
            let ca_key = is_full.then(|| CaKey::to_pem(std::slice::from_ref(key)).to_string());
            (key.sign(holder, &claim.public_key).map_err(failed)?, ca_key)
        } else {
            let certificate = claim.certificate.clone().ok_or_else(|| {
                JoinError::new(
                    "the certificate was not signed, because `holdfast cluster invite --dir` no longer runs",
                    "get a new token, and keep that command running until the machine has joined",
                )
            })?;
            (certificate, None)
        };
        let is_absent =
            || files::open(&gateway_ca).is_err_and(|it| it.kind() == ErrorKind::NotFound);
        let gateway_ca_key = (ca_key.is_some() && !is_absent())
            .then(|| read(&gateway_ca, ItemKind::Keys))
            .transpose()?;
        Ok(Grant {
            member,
            certificate,
            ca: read(ca, ItemKind::Certificates)?,
            ca_key,
            gateway_ca_key,
        })
    }

    fn admit(
        &mut self,
        digest: &SecretDigest,
        address: SocketAddr,
        as_witness: bool,
    ) -> Result<Response, Stop> {
        let invitation = self.usable(digest)?;
        let Some(id) = invitation.claim.as_ref().and_then(|claim| claim.member) else {
            return refuse("the token has not given this machine a member ID", INVITE_AGAIN);
        };
        if self.view.membership.record(id).is_none() {
            self.check_change(&invitation)?;
            let witness = invitation.role == InvitedRole::Witness
                || as_witness && invitation.replaces.is_none();
            let add = Some(NewMember { member: id.0, address: address.to_string(), witness });
            let remove = invitation.replaces.map(|old| old.0);
            let change = RequestKind::ChangeMembers(ChangeMembers { add, remove, force: false });
            let text = self.request(OperatorRequest::Api(change))?;
            let details = json!({ "add": format!("{id}={address}"), "remove": remove });
            self.audit("membership_change", digest, details, AuditResult::Ok, &text);
        }
        Ok(Response::Done)
    }

    /// Commits a change of an invitation, and updates the view whatever the result.
    fn commit(&mut self, digest: &SecretDigest, step: InvitationStep) -> Result<(), Stop> {
        if !self.view.is_owner {
            return Err(Stop::Retry(None));
        }
        let command = InvitationCommand { digest: digest.to_vec(), unix_s: now_unix_s(), step };
        let outcome = self.request(OperatorRequest::Invitation(command));
        self.view = self.shared.call(Task::View).ok_or(Stop::Retry(None))?;
        outcome.map(drop)
    }

    fn request(&self, request: OperatorRequest) -> Result<String, Stop> {
        match self.shared.call(|reply| Task::Request(Box::new(request), reply)) {
            Some(OperatorReply::Done(done)) => Ok(done.text),
            Some(OperatorReply::Refused(failure)) => {
                let may_pass = failure.is_temporary()
                    || failure.may_take_effect()
                    || failure.kind() == FailureKind::NotOwner;
                let error = JoinError::new(failure.message, failure.next_action);
                Err(if may_pass { Stop::Retry(Some(error)) } else { error.into() })
            }
            _ => Err(Stop::Retry(None)),
        }
    }

    fn audit(
        &self,
        action: &'static str,
        digest: &SecretDigest,
        mut details: Value,
        result: AuditResult,
        message: &str,
    ) {
        details["invitation"] = name_of(digest).into();
        details["source"] = self.source.to_string().into();
        let record = AuditRecord::new(None, action, details).with_result(result, message);
        self.shared.submit(Task::Audit(Box::new(record)));
    }
}
