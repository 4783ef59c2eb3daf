//! Checks established SAs against the configuration after a configuration change or a failover, and
//! enforces the result.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;

use holdfast_eap::{Account, UserNames};
use holdfast_ipsec::Spi;

use super::evidence::{Authenticated, Evidence, Login};
use super::groups::Groups;
use super::rules::{Choice, ConnectionIndex, Rules, admits};
use crate::context::SaContext;
use crate::policy::config::Connection;
use crate::policy::ike_suites::Suites;
use crate::sa::{IkeSa, Phase, SaTable};
use crate::{EndReason, LocalAddresses};

/// The effect of a new configuration on an existing IKE SA, which stays, moves or ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The IKE SA is still allowed by the configuration, and stays unchanged.
    Stays,
    /// Under the new configuration, the IKE SA belongs to the named connection, which allows the
    /// peer's addresses and some of its traffic. Child SAs with none of that traffic are deleted.
    Moves(String),
    /// The IKE SA stays under the new configuration, but these Child SAs are deleted, because they
    /// are outside the connection's traffic selectors.
    Loses(Vec<Spi>),
    /// The configuration no longer allows the IKE SA, so the SA and all its Child SAs are deleted.
    Ends,
}

/// A configuration outside an endpoint, used to preview its effect on IKE SAs and logins.
#[derive(Debug)]
pub struct AccessPolicy {
    connections: Vec<Connection>,
    index: ConnectionIndex,
    pub(super) suites: Suites,
    users: Arc<BTreeMap<String, Account>>,
    user_names: UserNames,
    groups: Arc<Groups>,
    shard: Option<u8>,
    local_addresses: Option<LocalAddresses>,
    unix_s: u64,
}

impl AccessPolicy {
    /// Prepares a configuration for a preview of its effect on IKE SAs.
    #[must_use]
    pub fn new(
        connections: Vec<Connection>,
        users: impl Into<Arc<BTreeMap<String, Account>>>,
    ) -> Self {
        // The index of names only tells local users from RADIUS users, and is slow to build.
        let users = users.into();
        let user_names = match connections.iter().any(Connection::asks_radius) {
            true => UserNames::new(users.keys()),
            false => UserNames::new([]),
        };

        Self {
            index: ConnectionIndex::of(&connections),
            suites: Suites::of(&connections),
            connections,
            users,
            user_names,
            groups: Arc::default(),
            shard: None,
            local_addresses: None,
            unix_s: 0,
        }
    }

    /// Sets the group memberships of the configuration that is being previewed.
    #[must_use]
    pub fn with_groups(self, groups: Arc<Groups>) -> Self {
        Self { groups, ..self }
    }

    /// Sets the shard whose SAs are judged. The SAs of other shards' connections end.
    #[must_use]
    pub fn in_shard(self, shard: Option<u8>) -> Self {
        Self { shard, ..self }
    }

    /// Sets the addresses between which SAs can move.
    #[must_use]
    pub fn with_local_addresses(self, local_addresses: Option<LocalAddresses>) -> Self {
        Self { local_addresses, ..self }
    }

    /// Sets the Unix time at which users' expiry is judged.
    #[must_use]
    pub fn at_time(self, unix_s: u64) -> Self {
        Self { unix_s, ..self }
    }

    /// Returns the IKE connections of the configuration that is being previewed.
    #[must_use]
    pub fn connections(&self) -> &[Connection] {
        &self.connections
    }

    pub(super) fn rules(&self) -> Rules<'_> {
        let Self { connections, index, users, user_names, groups, shard, .. } = self;
        Rules {
            connections,
            index,
            broad: &index.broad,
            users,
            user_names,
            groups,
            shard: *shard,
            local_addresses: self.local_addresses.as_ref(),
            unix_s: self.unix_s,
            kept: &[],
        }
    }
}

impl Rules<'_> {
    pub(crate) fn judge(&self, sa: &IkeSa) -> Verdict {
        // An SA that was rekeyed or disconnected no longer grants access.
        if sa.phase != Phase::Established && sa.children.is_empty() {
            return Verdict::Stays;
        }
        let proof = &sa.authenticated;
        let connection = match proof.login.as_deref() {
            Some(login) => self.connection_by_evidence(sa, login),
            None => self.connection_without_evidence(sa),
        };
        let connection =
            connection.filter(|it| it.is_served_by(self.shard) && !self.misses_ppk(proof, it));
        let Some(connection) = connection.filter(|it| !proof.is_expired_for(it)) else {
            return Verdict::Ends;
        };
        if connection.disabled || self.suspension(proof).is_some() {
            return Verdict::Ends;
        }
        if connection.name != proof.connection {
            return Verdict::Moves(connection.name.clone());
        }
        // With its pool address the peer could otherwise ask for a new Child SA.
        if !connection.includes_lease_of(sa) {
            return Verdict::Ends;
        }
        let outside = sa.children.iter().filter(|(_, child)| !connection.allows_child(child));
        let outside: Vec<Spi> = outside.map(|(spi, _)| *spi).collect();
        if outside.is_empty() { Verdict::Stays } else { Verdict::Loses(outside) }
    }

    /// Returns the connection that an IKE SA's peer would get if it logged in now with the same
    /// credentials. Its current connection wins against equally specific ones, and any other
    /// connection must allow the peer's addresses and some of its traffic.
    fn connection_by_evidence<'s>(
        &'s self,
        sa: &'s IkeSa,
        login: &'s Login,
    ) -> Option<&'s Connection> {
        let Authenticated { identity, connection, key_fingerprint, .. } = &sa.authenticated;
        let Login { evidence, at, from, .. } = login;
        // Another connection must also allow the address of the login, so that a peer that roams
        // into the `allowed_sources` of a narrower connection keeps its session.
        let (source, peer) = (sa.path.remote.ip(), (identity, evidence));
        let applicant = self.applicant([from.unwrap_or(source), source]);
        let is_in_group = |it: &Connection| applicant.is_in_group_of(it, peer) == Some(true);
        let opens = self.accepts_evidence(identity, evidence, key_fingerprint.as_ref(), *at);
        let present = self.named(connection).filter(|(_, it)| {
            // The replicated log decides whether a replaced pre-shared key ends its sessions.
            let is_open = (*evidence == Evidence::Key && it.peer_uses_psk())
                || opens(it)
                || self.keeps_ca(evidence, it);
            let is_admitted = admits(it, identity, Some(evidence)) && !evidence.lacks_name_for(it);
            is_open && is_admitted && is_in_group(it)
        });
        // A restriction ends a session, and never moves it to a connection with other rights.
        if present.is_some_and(|(_, it)| {
            !it.admission.allows_source(source) || at.is_some_and(|at| !it.is_at(at))
        }) {
            return None;
        }
        if let (Some((_, initiated)), None) = (present, at) {
            return self.is_at_local_address_of(initiated, sa).then_some(initiated);
        }
        let limit = present.map(|(breadth, _)| breadth);
        let candidates = self.candidates(limit, identity, Some(evidence), *at);
        let opens = |it: &Connection| {
            Ok::<_, Infallible>((opens(it) && applicant.unmet(it, peer).is_none()).then_some(()))
        };
        // A peer whose groups are unknown may belong to a narrower connection, so it logs in again.
        let suits = |it: &Connection| {
            let has_same_kind_of_address = it.pool.is_some() != sa.lease.is_empty();
            has_same_kind_of_address
                && it.can_take_over(sa)
                && is_in_group(it)
                && !evidence.lacks_name_for(it)
        };
        let Ok(choice) = self.choose(candidates, opens, suits);
        let chosen = match choice {
            Choice::Connection(narrower, ()) => match present {
                Some((_, backup)) if backup.stands_in_for(narrower) => backup,
                _ => narrower,
            },
            Choice::Unsuitable => return None,
            Choice::None => present?.1,
        };
        self.objection(&sa.authenticated, &applicant, chosen, *at).is_none().then_some(chosen)
    }

    /// Returns whether the Child SAs of an IKE SA are at the address to which `connection` is bound.
    pub(super) fn is_at_local_address_of(&self, connection: &Connection, sa: &IkeSa) -> bool {
        // The gateway initiates from `common` only if that has the peer's IP version.
        let common = connection.common.filter(|it| it.is_ipv4() == sa.path.remote.is_ipv4());
        let mut used = sa.children.values().map(|child| child.parameters.local);
        let may_move = |ends| self.local_addresses.is_some_and(|it| it.are_interchangeable(ends));
        used.all(|own| common.is_none_or(|it| it == own || may_move([it, own])))
    }
}

impl IkeSa {
    /// Returns whether the IKE SA is being deleted and has no Child SA left.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.phase == Phase::Closing && self.children.is_empty()
    }

    /// Moves a restored IKE SA to its connection's new name if the connection was renamed after the
    /// record was written.
    pub(crate) fn follow_renamed_connection(&mut self, cx: &mut SaContext<'_>) {
        let rules = cx.settings.rules();
        if rules.named(self.authenticated.connection()).is_none()
            && let Verdict::Moves(connection) = rules.judge(self)
        {
            cx.sas.change_connection(self, connection);
            // Record the new name. Otherwise the next owner could only find the connection by its
            // key, which may have changed by then.
            cx.out.step.dirty.insert(self.local_spi);
        }
    }

    /// Applies the result of checking this IKE SA against the configuration, which may move it to
    /// another connection or end it. See [`Ike::enforce`](crate::Ike::enforce).
    pub(crate) fn enforce(&mut self, cx: &mut SaContext<'_>, verdict: Verdict) {
        match verdict {
            Verdict::Stays => {}
            Verdict::Moves(connection) => {
                cx.sas.change_connection(self, connection);
                // The claims depend on the connection's `remote_ts` and prefix maps.
                cx.sas.add_all_claims(cx.settings, self);
                self.withdraw_children_outside(cx);
            }
            Verdict::Loses(children) => {
                for child in children {
                    self.restore_peer_routes(cx.settings, child);
                    self.withdraw_child(cx.out, cx.sas, child);
                }
            }
            Verdict::Ends => {
                self.note_end(EndReason::AccessRevoked);
                self.remove_children(cx.out, cx.sas);
                // Applied in `Ike::flush`. Code must not read an initiation before that flush.
                cx.out.step.needs_no_replacement.push(self.local_spi);
                if self.phase != Phase::Closing {
                    self.start_closing();
                }
            }
        }
        self.start_next(cx);
        cx.out.step.dirty.insert(self.local_spi);
    }
}

impl SaTable {
    fn change_connection(&mut self, sa: &mut IkeSa, connection: String) {
        self.remove_from_indexes(sa);
        sa.authenticated.connection = connection;
    }
}
