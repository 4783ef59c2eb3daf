//! Keeps a peer that its own connection refuses from getting a more general connection.
//!
//! A connection *selects* peers by their credentials, identity and groups, and then *restricts*
//! them, for example to some outer addresses. If a peer that fails a restriction went on to the next
//! connection, adding the restriction would give that peer the rights of the other connection
//! (invariant 7). The peer may therefore only go on to an *alternative*: a connection that the
//! operator wrote for the same peers at other addresses. Likewise, the peers of a disabled connection
//! may only go on to its backup tunnel.

use std::net::{IpAddr, SocketAddr};

use super::admission::Applicant;
use super::evidence::Authenticated;
use super::rules::{Breadth, Candidate, Choice, Rules};
use crate::Refusal;
use crate::diagnostics::refused::{RefusedPeer, shortened};
use crate::exchanges::rekey_child::within;
use crate::policy::config::{Connection, Identity};

/// The reason why a connection refuses a peer that it selects.
#[derive(Clone, Copy, Debug)]
pub(super) enum Restriction {
    /// The peer has this outer address, which `allowed_sources` does not list.
    Source(IpAddr),
    /// The peer connected to `reached`, but the connection is bound to `common`.
    CommonAddress { reached: IpAddr, common: IpAddr },
    /// The connection names the user with a Windows domain, and the user's domain is unknown.
    Domain,
    /// The peer has not used the PPK that the connection requires.
    Ppk,
    /// The connection is disabled.
    Disabled,
}

/// A connection that selects a peer and refuses it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Objection<'a> {
    pub(super) connection: &'a Connection,
    pub(super) restriction: Restriction,
}

impl Objection<'_> {
    /// Returns the refusal to show to the operator.
    pub(super) fn report(self, peer: SocketAddr, identity: &Identity) -> Box<RefusedPeer> {
        let (reason, offered, accepted) = match self.restriction {
            Restriction::Source(source) => (
                Refusal::SourceForbidden,
                format!("the address {source}"),
                self.connection.admission.format_sources(),
            ),
            Restriction::CommonAddress { reached, common } => (
                Refusal::CommonAddressForbidden,
                format!("a login at {reached}"),
                format!("logins at {common} (see common)"),
            ),
            Restriction::Disabled => (
                Refusal::ConnectionDisabled,
                "valid credentials".to_owned(),
                Refusal::ConnectionDisabled.acceptable().to_owned(),
            ),
            Restriction::Ppk => (
                Refusal::PpkMissing,
                "a login without the connection's PPK".to_owned(),
                "only peers that use its PPK (see ppk_id and ppk_required)".to_owned(),
            ),
            Restriction::Domain => (
                Refusal::NameUnproven,
                "a user name without a domain".to_owned(),
                "this name only with the domain in remote_id (see default_domain in [[radius]])"
                    .to_owned(),
            ),
        };
        Box::new(RefusedPeer {
            peer,
            identity: Some(identity.clone()),
            connection: shortened(self.connection.name.clone()),
            phase: crate::NegotiationPhase::Ike,
            reason,
            offered,
            accepted: shortened(accepted),
        })
    }
}

impl Connection {
    /// Returns whether this connection may take the peers that `narrower` refuses for their
    /// addresses, because it is not written for any other peers.
    pub(super) fn selects_no_more_than(&self, narrower: &Self) -> bool {
        let (own, other) = (&self.admission.groups, &narrower.admission.groups);
        self.remote_identity == narrower.remote_identity
            && Breadth::of_cas(self) == Breadth::of_cas(narrower)
            && own.is_empty() == other.is_empty()
            && own.iter().all(|group| other.contains(group))
    }

    /// Returns whether this connection may take the peers of `primary` because that is disabled: it is
    /// a backup tunnel for the same peers, with no further networks.
    pub(super) fn stands_in_for(&self, primary: &Self) -> bool {
        let is_site = |it: &Self| it.pool.is_none();
        primary.disabled
            && !self.disabled
            && is_site(self)
            && is_site(primary)
            && self.selects_no_more_than(primary)
            && self.is_alternative_to(primary)
            && within(&self.local_ts, &primary.local_ts)
    }
}

impl<'a> Rules<'a> {
    /// Selects the connection of a login like [`Self::choose`], but replaces a disabled one by a backup
    /// tunnel that accepts the peer.
    pub(super) fn choose_for_login<T, E>(
        &self,
        candidates: Vec<Candidate<'a>>,
        mut opens: impl FnMut(&'a Connection) -> Result<Option<T>, E>,
        suits: impl Fn(&Connection) -> bool,
    ) -> Result<Choice<'a, T>, E> {
        let choice = self.choose(candidates.iter().copied(), &mut opens, &suits)?;
        let Choice::Connection(primary, _) = choice else { return Ok(choice) };

        let backups = candidates.into_iter().filter(|(_, it)| it.stands_in_for(primary));
        Ok(match self.choose(backups, opens, suits)? {
            backup @ Choice::Connection(..) => backup,
            Choice::Unsuitable | Choice::None => choice,
        })
    }

    /// Returns why an authenticated peer that connected to `at` may not have `chosen`, which is the
    /// first connection whose conditions it meets.
    pub(super) fn objection<'p>(
        &self,
        proof: &'p Authenticated,
        applicant: &Applicant<'_>,
        chosen: &'p Connection,
        at: Option<IpAddr>,
    ) -> Option<Objection<'p>>
    where
        'a: 'p,
    {
        let rules: &Rules<'p> = self;
        if chosen.disabled {
            return Some(Objection { connection: chosen, restriction: Restriction::Disabled });
        }
        if self.misses_ppk(proof, chosen) {
            return Some(Objection { connection: chosen, restriction: Restriction::Ppk });
        }
        let peer @ (identity, evidence) = proof.proven()?;
        let accepts =
            rules.accepts_evidence(identity, evidence, proof.key_fingerprint.as_ref(), at);
        let selects =
            |it: &Connection| accepts(it) && applicant.is_in_group_of(it, peer) != Some(false);
        // A user must not escape their own connection by leaving out the domain.
        let is_general = matches!(chosen.remote_identity, None | Some(Identity::Pattern(_)));
        let mut namesakes = rules.with_name_of(identity).filter(|_| is_general);
        if let Some(connection) =
            namesakes.find(|it| it.may_mean_user(identity, evidence) && selects(it))
        {
            return Some(Objection { connection, restriction: Restriction::Domain });
        }
        let limit = rules.named(&chosen.name).map(|(breadth, _)| breadth);
        let narrower = rules.candidates(limit, identity, Some(evidence), None).into_iter();
        narrower.map(|(_, it)| it).filter(|it| selects(it)).find_map(|connection| {
            let elsewhere = at.zip(connection.common).filter(|(at, common)| at != common);
            let elsewhere =
                elsewhere.map(|(reached, common)| Restriction::CommonAddress { reached, common });
            let source = applicant.forbidden_source(connection).map(Restriction::Source);
            let restriction = source.or(elsewhere)?;
            let is_alternative = chosen.selects_no_more_than(connection);
            (!is_alternative).then_some(Objection { connection, restriction })
        })
    }
}
