//! The last step of a login: verifies the peer's AUTH payload and selects its connection.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};

use holdfast_crypto::SecretBytes;
use holdfast_eap::{Account, Proof, Success, UserNames};
use holdfast_packet::Nanos;
use holdfast_pki::{CertificatePath, METHOD_SHARED_KEY};
use subtle::ConstantTimeEq;

use super::admission::{Applicant, Proven};
use super::evidence::{Authenticated, Evidence};
use super::groups::normal_group;
use super::ppk::Ppk;
use super::rules::{Choice, Rules};
use crate::codec::{NotifyType, Payloads};
use crate::context::{Outbox, Settings};
use crate::diagnostics::failed_login::Ending;
use crate::exchanges::auth::{Accepted, FAILED, Refused, Stop};
use crate::exchanges::eap::{SYNTAX, Stage};
use crate::exchanges::responder::Responder;
use crate::policy::config::{Connection, Identity};
use crate::policy::credentials::PeerProof;
use crate::sa::half_open::HalfOpen;
use crate::{IkeSpi, IkeSuite, Refusal};

const SUITE_FORBIDDEN: Refused = (NotifyType::NO_PROPOSAL_CHOSEN, Refusal::SuiteForbidden);

impl Responder {
    /// Verifies the peer's AUTH payload and selects its connection. An EAP peer (RFC 7296 section
    /// 2.16) sends no AUTH in its first request, and is verified after EAP has succeeded.
    pub(crate) fn authenticate(
        &self,
        settings: &Settings,
        now: Nanos,
        spi: IkeSpi,
        sender: SocketAddr,
        contents: &Payloads<'_>,
    ) -> Result<Option<Accepted>, Stop> {
        let unix_s = settings.unix_s(now);
        let Some(half_open) = self.half_open.get(spi) else { return Ok(None) };
        let id_body = contents.id_i().map_err(|_| SYNTAX)?;
        let identity = Identity::parse(id_body).map_err(|_| SYNTAX)?;
        // A request without AUTH asks for EAP, and only gets here if no connection offers EAP.
        let auth = contents.auth().map_err(|_| SYNTAX)?;
        let (_, data) = auth.ok_or((FAILED, Refusal::AuthenticationMethod))?;
        let rules = settings.rules();
        let (ppk, data) = rules.ppk_of(&identity, None, contents, data)?;
        let keys = half_open.keys.with_ppk(half_open.suite.prf, ppk);
        let signed = half_open.signed_by_peer(&keys, id_body);
        let mut peer =
            PeerProof::of(contents, &identity, signed, unix_s).ok().flatten().ok_or(SYNTAX)?;
        peer.data = data;
        peer.verdicts.clone_from(&half_open.computed.verdicts);
        let (proof, connection, key) = by_auth_payload(&rules, half_open, sender, &peer, ppk)?;
        let authenticated = proof.with_addresses(Some(half_open.own), half_open.remote.ip());
        Ok(Some(Accepted { authenticated, connection: connection.with_key(key), key, keys }))
    }

    /// Verifies that the peer's final AUTH payload was made with the EAP MSK, and selects its
    /// connection.
    pub(crate) fn last_round(
        &self,
        settings: &Settings,
        now: Nanos,
        spi: IkeSpi,
        sender: SocketAddr,
        contents: &Payloads<'_>,
    ) -> Result<Option<Accepted>, Stop> {
        let auth = contents.auth().map_err(|_| SYNTAX)?;
        let (method, data) = auth.ok_or((FAILED, Refusal::AuthenticationMethod))?;
        let Some(half_open) = self.half_open.get(spi) else { return Ok(None) };
        let Some(rounds) = &half_open.eap else { return Ok(None) };
        let Stage::Succeeded(success) = &rounds.stage else { return Ok(None) };
        let request = Payloads::parse(rounds.first.0, &rounds.first.1, 0).map_err(|_| SYNTAX)?;
        let rules = Rules { unix_s: settings.unix_s(now), ..settings.rules() };
        let (identity, evidence) = proven_by_eap(&rules, success)?;
        let (ppk, data) = rules.ppk_of(&identity, Some(&evidence), contents, data)?;
        let keys = half_open.keys.with_ppk(half_open.suite.prf, ppk);
        // AUTH covers the IDi of the first request, not the EAP user name (RFC 7296 section 2.15).
        let signed = half_open.signed_by_peer(&keys, request.id_i().map_err(|_| SYNTAX)?);
        let is_right = bool::from(signed.mac(&success.msk).as_bytes().ct_eq(data));
        if method != METHOD_SHARED_KEY || !is_right {
            return Err((FAILED, Refusal::AuthenticationFailed).into());
        }
        let (proof, connection) = by_eap(&rules, half_open, sender, identity, evidence, ppk)?;
        let authenticated = proof.with_addresses(Some(half_open.own), half_open.remote.ip());
        Ok(Some(Accepted { authenticated, connection: connection.clone(), key: 0, keys }))
    }

    /// Aborts the unfinished EAP logins of users whose password has changed. Even with the new
    /// password, such a user would be disconnected afterwards, because the login's replicated
    /// record names a configuration revision from before the change.
    pub(crate) fn end_logins_with_old_passwords(
        &mut self,
        settings: &Settings,
        out: &mut Outbox,
        previous: &BTreeMap<String, Account>,
        names: &UserNames,
    ) {
        let outdated = self.half_open.iter().filter_map(|half_open| {
            let user = match &half_open.eap.as_ref()?.stage {
                Stage::InProgress(talk) => talk.claimed(),
                Stage::Succeeded(success) if success.proof == Proof::Password => &success.identity,
                _ => return None,
            };
            let (name, old) = names.find(previous, user)?;
            let new = settings.config.users.get(name);
            new.is_none_or(|new| new.password != old.password).then_some(half_open.spi_r)
        });
        let ending = Ending::Refused(Refusal::AuthenticationFailed, None);
        for spi in outdated.collect::<Vec<_>>() {
            self.drop_half_open(settings, out, spi, ending);
        }
    }
}

/// Returns the connection of a peer that authenticates with a pre-shared key or a signature, and
/// the index of the matching key.
fn by_auth_payload<'a>(
    rules: &Rules<'a>,
    half_open: &HalfOpen,
    sender: SocketAddr,
    peer: &PeerProof<'_>,
    ppk: Option<&Ppk>,
) -> Result<(Authenticated, &'a Connection, usize), Stop> {
    let mut refusal = Refusal::UnknownIdentity;
    let candidates = rules.candidates(None, peer.identity, None, Some(half_open.own));
    let applicant = rules.applicant([half_open.remote.ip(), sender.ip()]);
    let (mut skipped, mut verified) = (Vec::new(), None);
    let opens = |connection: &'a Connection| {
        if let Some(work) = peer.missing_work(connection) {
            return Err(Stop::Needs(Box::new(work)));
        }
        match Authenticated::verify(connection, peer) {
            Ok((proof, _))
                if proof.proven().is_some_and(|it| applicant.unmet(connection, it).is_some()) =>
            {
                skipped.push(connection);
                verified = Some(proof);
                Ok(None)
            }
            Ok((proof, key)) => Ok(Some((proof.with_ppk(ppk), key))),
            // This connection's CA issued the certificate, so the peer must not fall back to a
            // broader connection.
            Err(fault @ (Refusal::CertificateRevoked | Refusal::RevocationUnknown)) => {
                Err((FAILED, fault).into())
            }
            Err(fault) => {
                if vagueness(fault) < vagueness(refusal) {
                    refusal = fault;
                }
                Ok(None)
            }
        }
    };
    match rules.choose_for_login(candidates, opens, |it| it.accepts_suite(&half_open.suite))? {
        Choice::Connection(connection, (proof, _))
            if rules.belongs_to_narrower(&proof, &applicant, connection, half_open.own) =>
        {
            Err((FAILED, refusal).into())
        }
        Choice::Connection(connection, (proof, key)) => {
            check_objections(rules, &proof, &applicant, connection, half_open, sender)?;
            Ok((proof, connection, key))
        }
        Choice::Unsuitable => Err(SUITE_FORBIDDEN.into()),
        Choice::None => {
            let proven = verified.as_ref().and_then(Authenticated::proven);
            let report =
                proven.and_then(|it| applicant.report(half_open.verified(sender), it, &skipped));
            Err(report.map_or((FAILED, refusal).into(), Stop::Excluded))
        }
    }
}

/// Refuses a peer whose account or own connection keeps it from getting the connection `chosen`.
fn check_objections(
    rules: &Rules<'_>,
    proof: &Authenticated,
    applicant: &Applicant<'_>,
    chosen: &Connection,
    half_open: &HalfOpen,
    sender: SocketAddr,
) -> Result<(), Stop> {
    if let Some(report) = rules.report_suspension(half_open.verified(sender), proof) {
        return Err(Stop::Excluded(report));
    }

    let objection = rules.objection(proof, applicant, chosen, Some(half_open.own));
    let report = objection.map(|it| it.report(half_open.verified(sender), proof.identity()));
    report.map_or(Ok(()), |report| Err(Stop::Excluded(report)))
}

/// Ranks the reasons that several connections give for refusing one peer. The reason with the
/// lowest rank helps the operator most.
const fn vagueness(refusal: Refusal) -> u8 {
    match refusal {
        Refusal::UnknownIdentity => 3,
        Refusal::AuthenticationMethod => 2,
        Refusal::CertificateUntrusted => 1,
        _ => 0,
    }
}

/// Returns who the peer of a successful EAP conversation is, and who vouches for that.
fn proven_by_eap(rules: &Rules<'_>, success: &Success) -> Result<(Identity, Evidence), Refused> {
    let name = &success.identity;
    Ok(match success.proof {
        // The user may have been removed since the password was checked.
        Proof::Password if !rules.users.contains_key(name) => {
            return Err((FAILED, Refusal::AuthenticationFailed));
        }
        Proof::Password => (Identity::named(name), Evidence::Password),
        Proof::Server => {
            let is_name_proven = !success.terms.is_name_unproven;
            let identity = Identity::of_radius_user(name, rules.index.default_domain.as_deref());
            let groups: BTreeSet<String> =
                success.terms.groups.iter().map(|it| normal_group(it)).collect();
            let groups = Some(groups.into_iter().collect());
            (identity, Evidence::Server { name: name.clone(), is_name_proven, groups })
        }
        Proof::Certificate => {
            let path = CertificatePath::from_bytes(&success.terms.certificate_path);
            let identity = match path.as_ref().map(CertificatePath::subject) {
                Some(Some(subject)) => Identity::Distinguished(subject.clone()),
                Some(None) => Identity::named(name),
                // A member of an earlier release recorded this login, with the name as text only.
                None => name.parse().unwrap_or_else(|never: Infallible| match never {}),
            };
            (identity, Evidence::Tls(path))
        }
    })
}

impl<'a> Rules<'a> {
    /// Selects the connection of a peer whose credentials need no further check. Also returns the
    /// connections that were passed over for the peer's groups or addresses.
    pub(super) fn choose_by_evidence(
        &self,
        peer @ (identity, evidence): Proven<'_>,
        key_mark: Option<&SecretBytes>,
        applicant: &Applicant<'_>,
        at: IpAddr,
        suite: Option<IkeSuite>,
    ) -> (Choice<'a, ()>, Vec<&'a Connection>) {
        let candidates = self.candidates(None, identity, Some(evidence), Some(at));
        let accepts = self.accepts_evidence(identity, evidence, key_mark, Some(at));

        let mut skipped = Vec::new();
        let opens = |connection: &'a Connection| {
            let is_open = accepts(connection);
            let is_skipped = is_open && applicant.unmet(connection, peer).is_some();
            skipped.extend(is_skipped.then_some(connection));
            Ok::<_, Infallible>((is_open && !is_skipped).then_some(()))
        };
        let suits = |it: &Connection| suite.is_some_and(|suite| it.accepts_suite(&suite));

        let Ok(choice) = self.choose_for_login(candidates, opens, suits);
        (choice, skipped)
    }
}

/// Selects the configured connection for a peer whose EAP conversation has succeeded.
fn by_eap<'a>(
    rules: &Rules<'a>,
    half_open: &HalfOpen,
    sender: SocketAddr,
    identity: Identity,
    evidence: Evidence,
    ppk: Option<&Ppk>,
) -> Result<(Authenticated, &'a Connection), Stop> {
    let (applicant, peer) =
        (rules.applicant([half_open.remote.ip(), sender.ip()]), (&identity, &evidence));
    let (choice, skipped) =
        rules.choose_by_evidence(peer, None, &applicant, half_open.own, Some(half_open.suite));
    match choice {
        Choice::Connection(connection, ()) if evidence.lacks_name_for(connection) => {
            Err((FAILED, Refusal::NameUnproven).into())
        }
        // An early release recorded this login without its groups.
        Choice::Connection(connection, ())
            if applicant.is_in_group_of(connection, peer).is_none() =>
        {
            Err((FAILED, Refusal::LoginInterrupted).into())
        }
        Choice::Connection(connection, ()) => {
            let is_certificate = matches!(evidence, Evidence::Tls(_));
            let key_mark = is_certificate.then(|| connection.key_fingerprint(&identity));
            let proof =
                Authenticated::new(identity.clone(), connection, key_mark, evidence.clone())
                    .with_ppk(ppk);
            check_objections(rules, &proof, &applicant, connection, half_open, sender)?;
            Ok((proof, connection))
        }
        Choice::Unsuitable => Err(SUITE_FORBIDDEN.into()),
        Choice::None => {
            let report = applicant.report(half_open.verified(sender), peer, &skipped);
            Err(report.map_or((FAILED, Refusal::UnknownIdentity).into(), Stop::Excluded))
        }
    }
}
