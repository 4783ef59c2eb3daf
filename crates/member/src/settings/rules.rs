//! The rules by which a configuration ends SAs. Plans and the sweep apply the same rules, in
//! slices.

use super::prepare::Lookups;
use crate::config::SharedConfig;
use crate::scheduler::Budget;
use holdfast_cluster::{IkeRecord, IkeSpi, State};
use holdfast_eap::Offer;
use holdfast_ike::{Connection, Identity, RemoteAuth, Verdict, has_replaced_key, user_of};
use holdfast_options::daemon::connection;
use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

/// The number of connection names that can be compared in one work unit of the search for SAs that
/// the configuration forbids; see [`crate::limits::SWEEP_STEPS`].
const NAMES_PER_STEP: usize = 32;

/// The permissions that a configuration change takes away, apart from whole connections.
#[derive(Debug, Default)]
pub(super) struct Withdrawn {
    /// The users whose sessions all end with the configuration change, even if the log records no
    /// revocation for them.
    pub(super) users: BTreeSet<String>,
    /// The connections whose pre-shared key a previewed change withdraws.
    pub(super) keys: BTreeSet<String>,
}

impl Withdrawn {
    /// Returns the permissions that the configuration `after` takes away.
    pub(super) fn between(before: &Lookups, after: &SharedConfig) -> Self {
        // Both lists are sorted, and may have many thousands of users.
        let mut kept = after.users.iter().peekable();
        let users = before.users.iter().filter(|user| {
            while kept.next_if(|(name, _)| *name < user.0).is_some() {}
            kept.next_if(|(name, new)| *name == user.0 && new.password == user.1.password).is_none()
        });
        let users = users.map(|(name, _)| name.clone());
        Self { users: users.collect(), keys: BTreeSet::new() }
    }
}

/// An index of a list of connections by name.
#[derive(Debug, Default)]
pub(super) struct Index {
    places: BTreeMap<String, usize>,
    /// The cost, in work units, of finding out whether an SA continues under a renamed connection.
    rename_steps: usize,
    /// The cost, in work units, of comparing a peer's identity with the identity patterns of all
    /// connections.
    pattern_steps: usize,
}

impl Index {
    pub(super) fn of(connections: &[crate::Connection]) -> Self {
        let places = connections.iter().enumerate().map(|(place, it)| (it.name.clone(), place));
        // Each connection that admits any identity costs an HMAC.
        let open = connections.iter().filter(|it| it.remote_identity.is_none()).count();
        let search = (connections.len() / NAMES_PER_STEP).saturating_add(open.saturating_mul(2));
        let is_pattern =
            |it: &&crate::Connection| matches!(it.remote_identity, Some(Identity::Pattern(_)));
        let pattern_steps = connections.iter().filter(is_pattern).count() / NAMES_PER_STEP;
        Self { places: places.collect(), rename_steps: search, pattern_steps }
    }

    /// Returns the places of the connections whose names sort after `name`, in that order.
    pub(super) fn places_after<'a>(&'a self, name: &str) -> impl Iterator<Item = usize> + use<'a> {
        let later = (std::ops::Bound::Excluded(name), std::ops::Bound::Unbounded);
        self.places.range::<str, _>(later).map(|(_, place)| *place)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.places.contains_key(name)
    }

    /// Returns the IKE connection with this name from `all`, the list that this index was built
    /// from.
    pub(super) fn find<'a, C>(&self, all: &'a [C], name: &str) -> Option<&'a C> {
        all.get(*self.places.get(name)?)
    }
}

/// The inputs for deciding which SAs a configuration ends: that configuration and the replicated
/// SAs.
pub(super) struct Rules<'a, C> {
    pub(super) state: &'a State,
    pub(super) connections: &'a [C],
    pub(super) index: &'a Index,
    pub(super) withdrawn: &'a Withdrawn,
}

impl<C: Borrow<Connection>> Rules<'_, C> {
    /// Returns whether the configuration lets a replicated IKE SA stay. The replicated state says
    /// whether its password or its key was withdrawn, and `judge` decides everything else.
    pub(super) fn verdict(
        &self,
        ike: IkeSpi,
        record: &IkeRecord,
        budget: &mut Budget,
        judge: impl FnOnce() -> Verdict,
    ) -> Verdict {
        let Self { state, connections, index, withdrawn } = *self;
        let connection = index.find(connections, &record.connection);
        let search = if connection.is_some() { index.pattern_steps } else { index.rename_steps };
        budget.spend(state.children_of(ike).count().max(1).saturating_add(search));
        if takes_passwords(connection) && is_withdrawn_user(state, record, &withdrawn.users) {
            return Verdict::Ends;
        }
        if connection
            .is_some_and(|it| is_withdrawn_key(state, (ike, record), it.borrow(), &withdrawn.keys))
        {
            return Verdict::Ends;
        }
        judge()
    }
}

/// Returns whether peers of a connection may have logged in by password. That is assumed of a
/// connection that is gone, because renaming a connection must not keep a revoked user connected.
pub(super) fn takes_passwords(connection: Option<&impl Borrow<Connection>>) -> bool {
    connection.is_none_or(|it| {
        matches!(
            it.borrow().remote_auth,
            RemoteAuth::Eap(Offer::Passwords | Offer::PasswordsOrRelay)
        )
    })
}

/// Returns whether the user of an IKE SA record is among `users`, or the log records that this
/// login was revoked.
pub(super) fn is_withdrawn_user(
    state: &State,
    record: &IkeRecord,
    users: &BTreeSet<String>,
) -> bool {
    let settings = state.settings();
    (settings.has_revocations() || !users.is_empty())
        && user_of(record.state.as_bytes()).is_some_and(|user| {
            users.contains(&user) || settings.is_login_revoked(&user, record.login_revision)
        })
}

/// Returns whether the peer of an IKE SA record has lost its pre-shared key, and the connection is among
/// `connections` or the log records a withdrawal since the login.
pub(super) fn is_withdrawn_key(
    state: &State,
    (spi, record): (IkeSpi, &IkeRecord),
    connection: &Connection,
    connections: &BTreeSet<String>,
) -> bool {
    let settings = state.settings();
    let setting = || format!("{}.{}", connection::SECTION.name, connection.name);
    let is_withdrawn = connections.contains(&connection.name)
        || settings.has_revocations()
            && settings.is_key_withdrawn(&setting(), record.login_revision);
    is_withdrawn
        && has_replaced_key(holdfast_ike::IkeSpi(spi.0), record.state.as_bytes(), connection)
}
