//! The conditions that a connection puts on authenticated peers: their groups and their outer
//! addresses.
//!
//! A connection whose conditions a peer does not meet is passed over. Whether the peer may then have
//! a less specific connection is decided in [`super::fall_through`].

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use holdfast_ipsec::AddressRange;

use super::evidence::{Authenticated, Evidence};
use super::fall_through::{Objection, Restriction};
use super::groups::Groups;
use super::rules::Rules;
use crate::Refusal;
use crate::context::SaContext;
use crate::diagnostics::refused::{RefusedPeer, shortened};
use crate::policy::config::{Connection, Identity};
use crate::sa::{IkeSa, Task};

/// The conditions that a connection puts on its peers, in addition to their identity and
/// credentials. The default admits every peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    /// The groups of which a peer must be in at least one, in [normal form](crate::normal_group).
    /// An empty list requires none.
    pub groups: Vec<String>,
    /// The outer addresses at which peers are accepted. An empty list allows all.
    pub allowed_sources: Vec<AddressRange>,
    /// Whether an IKE SA ends when a certificate in its peer's path expires.
    pub disconnect_at_expiry: bool,
}

impl Admission {
    /// Returns whether a peer may have this outer address.
    #[must_use]
    pub fn allows_source(&self, address: IpAddr) -> bool {
        self.allowed_sources.is_empty()
            || self.allowed_sources.iter().any(|it| it.contains(address))
    }

    /// Returns the number of outer addresses from which a connection accepts peers, or `u128::MAX`
    /// if it accepts all. Overlapping ranges are counted twice.
    pub(super) fn source_breadth(&self) -> u128 {
        let sizes = self.allowed_sources.iter().map(|range| range.span().saturating_add(1));
        sizes.reduce(u128::saturating_add).unwrap_or(u128::MAX)
    }

    /// Returns whether every peer that meets the group and outer address conditions of `other` also
    /// meets those of `self`.
    pub(super) fn includes(&self, other: &Self) -> bool {
        let has_group = |group: &String| self.groups.contains(group);
        (self.groups.is_empty() || !other.groups.is_empty() && other.groups.iter().all(has_group))
            && self.includes_sources(other)
    }

    /// Returns whether `self` allows every outer address that `other` allows.
    #[must_use]
    pub fn includes_sources(&self, other: &Self) -> bool {
        let has_source = |range| self.allowed_sources.iter().any(|own| own.covers(range));
        self.allowed_sources.is_empty()
            || !other.allowed_sources.is_empty() && other.allowed_sources.iter().all(has_source)
    }

    pub(super) fn format_sources(&self) -> String {
        let ranges: Vec<String> = self.allowed_sources.iter().map(ToString::to_string).collect();
        format!("peers at {} (see allowed_sources)", ranges.join(", "))
    }
}

/// An authenticated peer whose groups and outer addresses are checked against the requirements of
/// the connections that it might get.
pub(super) struct Applicant<'a> {
    configured: &'a Groups,
    /// The outer address at which the peer began its login, and its current one.
    sources: [IpAddr; 2],
    /// The user groups of the peer, which are looked up only once a connection requires a group.
    groups: OnceCell<Option<BTreeSet<String>>>,
}

/// A peer's IKE identity, with the method by which the peer proved it.
pub(super) type Proven<'a> = (&'a Identity, &'a Evidence);

impl<'a> Rules<'a> {
    pub(super) const fn applicant(&self, sources: [IpAddr; 2]) -> Applicant<'a> {
        Applicant { configured: self.groups, sources, groups: OnceCell::new() }
    }

    /// Returns why `connection` refuses the responder of an IKE SA that we initiated: it is in no
    /// required group, its address `source` is not allowed, or it has not used a required PPK.
    pub(crate) fn unmet_by_responder(
        &self,
        connection: &Connection,
        proof: &Authenticated,
        source: IpAddr,
    ) -> Option<Refusal> {
        if connection.disabled {
            return Some(Refusal::ConnectionDisabled);
        }
        if proof.lacks_ppk_of(connection) {
            return Some(Refusal::PpkMissing);
        }
        self.applicant([source; 2]).unmet(connection, proof.proven()?)
    }
}

impl Applicant<'_> {
    /// Replaces the groups that follow from the peer's evidence.
    pub(super) fn assume_groups(&mut self, groups: BTreeSet<String>) {
        self.groups = Some(groups).into();
    }

    fn groups(&self, (identity, evidence): Proven<'_>) -> Option<&BTreeSet<String>> {
        self.groups.get_or_init(|| self.configured.of(identity, evidence)).as_ref()
    }

    /// Returns an outer address of the peer that `connection` does not allow.
    pub(super) fn forbidden_source(&self, connection: &Connection) -> Option<IpAddr> {
        self.sources.into_iter().find(|source| !connection.admission.allows_source(*source))
    }

    /// Returns whether the peer is in one of the user groups that `connection` requires, which is
    /// true if it requires none. Returns `None` if the peer's groups are unknown, because an early
    /// release did not record them.
    pub(super) fn is_in_group_of(&self, connection: &Connection, peer: Proven<'_>) -> Option<bool> {
        let wanted = &connection.admission.groups;
        if wanted.is_empty() {
            return Some(true);
        }
        self.groups(peer).map(|own| wanted.iter().any(|group| own.contains(group)))
    }

    /// Returns why `connection` refuses the peer: it is known to be in none of the required user
    /// groups, or its outer address is not allowed. Returns `None` if neither applies.
    pub(super) fn unmet(&self, connection: &Connection, peer: Proven<'_>) -> Option<Refusal> {
        if self.is_in_group_of(connection, peer) == Some(false) {
            return Some(Refusal::GroupMissing);
        }
        self.forbidden_source(connection).map(|_| Refusal::SourceForbidden)
    }

    /// Returns the refusal to show to the operator for a peer that authenticated for the
    /// connections `skipped`, but lacks the user group or outer address that each requires. Returns
    /// `None` if there are no such connections.
    pub(super) fn report(
        &self,
        address: SocketAddr,
        peer: Proven<'_>,
        skipped: &[&Connection],
    ) -> Option<Box<RefusedPeer>> {
        // A connection whose group the peer is in was most likely meant for it.
        let own = skipped.iter().find(|it| self.is_in_group_of(it, peer) == Some(true));
        if let Some(own) = own {
            let restriction = Restriction::Source(self.forbidden_source(own)?);
            return Some(Objection { connection: own, restriction }.report(address, peer.0));
        }
        let wanted: BTreeSet<&String> =
            skipped.iter().flat_map(|it| &it.admission.groups).collect();
        wanted.first()?;
        let offered = match self.groups(peer).filter(|groups| !groups.is_empty()) {
            Some(groups) => format!("membership in {}", quoted(groups, ", ")),
            None => "no group membership".to_owned(),
        };
        let names: Vec<&str> = skipped.iter().map(|it| it.name.as_str()).collect();
        Some(Box::new(RefusedPeer {
            peer: address,
            identity: Some(peer.0.clone()),
            connection: shortened(names.join(", ")),
            phase: crate::NegotiationPhase::Ike,
            reason: Refusal::GroupMissing,
            offered: shortened(offered),
            accepted: shortened(format!("members of the group {}", quoted(wanted, " or "))),
        }))
    }
}

/// Lists group names with their control characters escaped, because a certificate may contain any.
fn quoted<'a>(groups: impl IntoIterator<Item = &'a String>, separator: &str) -> String {
    groups.into_iter().map(|group| holdfast_api::quoted(&group)).collect::<Vec<_>>().join(separator)
}

impl IkeSa {
    /// Returns the access conditions of this IKE SA's connection if they forbid the peer to move to
    /// the outer address `address`. The peer's current address is not checked here, but when SAs
    /// are checked against the configuration.
    pub(crate) fn forbids_source<'a>(
        &self,
        rules: &Rules<'a>,
        address: IpAddr,
    ) -> Option<&'a Admission> {
        if address == self.path.remote.ip() {
            return None;
        }
        let (_, connection) = rules.named(self.authenticated.connection())?;
        Some(&connection.admission).filter(|it| !it.allows_source(address))
    }

    /// Refuses and reports a move of the peer to an address that its connection does not allow, and
    /// returns whether it did.
    ///
    /// The SA does not end at once, because anyone on the path can resend a packet from another
    /// address. A DPD check at the allowed address ends the SA if the peer has really left.
    pub(crate) fn refuse_move(&mut self, cx: &mut SaContext<'_>, to: SocketAddr) -> bool {
        let Some(admission) = self.forbids_source(&cx.settings.rules(), to.ip()) else {
            return false;
        };
        let (offered, accepted) =
            (format!("a move to {}", to.ip()), shortened(admission.format_sources()));
        cx.out.count_and_remark(self.refusal(Refusal::SourceForbidden, offered, accepted));
        self.tasks.insert(Task::Liveness);
        true
    }
}
