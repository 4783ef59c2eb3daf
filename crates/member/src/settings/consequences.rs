//! The consequences of a configuration change for logins, addresses and servers (invariant 11).
//!
//! Each part asks the product's own tables, before and after the change, and reports the differences.
//! All of it runs outside the time-critical thread, except that connected peers are added during the
//! plan's walk over the SAs.

mod addresses;
mod logins;
mod reach;
mod report;
mod servers;

use super::hashes::with_hashed_password;
use super::prepare::Lookups;
use crate::{Connection, ServiceConfig, SharedConfig};
use holdfast_api::{Finding, UserLogin};
use holdfast_cluster::SettingMap;
use holdfast_datapath::Prefix;
use holdfast_ike::{AccessPolicy, Forecast, LoginRules, RemoteAuth};
use reach::Gain;
use report::Report;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// A configuration change.
#[derive(Debug)]
pub(super) struct Change {
    before: Arc<Lookups>,
    after: Arc<Lookups>,
    /// The settings that the change adds, edits or removes. Reordering an entry, or hashing its
    /// password, does not name it.
    pub(super) named: BTreeSet<String>,
}

impl Change {
    pub(super) fn new([before, after]: [Arc<Lookups>; 2], [old, new]: &[SettingMap; 2]) -> Self {
        let is_edited = |name: &&String| {
            let Some((old, new)) = old.get(*name).zip(new.get(*name)) else { return true };
            old.text() != new.text()
                && with_hashed_password(old.text()).as_ref() != Some(new.text())
        };
        let named = old.differences(new).into_iter().filter(is_edited).cloned().collect();
        Self { before, after, named }
    }

    fn names(&self, connection: &Connection) -> bool {
        self.named.contains(&subject_of(&connection.name))
    }

    /// Returns whether the change names any setting that begins with `prefix`.
    fn names_any(&self, prefix: &str) -> bool {
        self.named.range(prefix.to_owned()..).next().is_some_and(|it| it.starts_with(prefix))
    }
}

fn subject_of(connection: &str) -> String {
    format!("connection.{connection}")
}

/// The consequences of one change, as far as they have been found.
#[derive(Debug)]
pub(super) struct Consequences {
    change: Change,
    report: Report,
    /// The access that a peer gains by moving between two connections, by their names.
    gains: BTreeMap<[String; 2], Gain>,
}

impl Consequences {
    /// Finds the consequences that do not depend on who is connected. `services` are those after the
    /// change.
    pub(super) fn of(
        change: Change,
        forecast: &Forecast,
        inside: &[Prefix],
        services: &[ServiceConfig],
    ) -> Self {
        let mut report = Report::default();
        if !Arc::ptr_eq(&change.before, &change.after) {
            addresses::compare(&change, inside, &mut report);
            servers::compare(&change, inside, services, &mut report);
        }

        let mut consequences = Self { change, report, gains: BTreeMap::new() };
        consequences.add_configured_logins(forecast);
        consequences
    }

    pub(super) fn findings(&self) -> impl Iterator<Item = Finding> {
        self.report.findings()
    }
}

/// Returns each local user's state at this Unix time, and the connections of the next login.
#[must_use]
pub fn user_logins(config: &SharedConfig, unix_s: u64) -> Vec<UserLogin> {
    let eap = config.connections.iter().filter(|it| matches!(it.remote_auth, RemoteAuth::Eap(_)));
    let connections = eap.map(|it| it.ike.clone()).collect();
    let policy = AccessPolicy::new(connections, config.users.clone(), LoginRules::Current)
        .with_groups(Arc::clone(&config.groups))
        .at_time(unix_s);

    let commons: Vec<_> = config.addresses.iter().flat_map(|it| it.commons()).collect();
    logins_of(&policy, config.users.keys(), &commons)
}

pub(super) fn logins_of<'a>(
    policy: &AccessPolicy,
    users: impl Iterator<Item = &'a String>,
    commons: &[IpAddr],
) -> Vec<UserLogin> {
    let all = policy.connections_of_users(users.map(String::as_str), commons).into_iter();
    all.map(|(user, connections)| UserLogin {
        user: user.to_owned(),
        connections,
        state: policy.state_of_user(user).to_owned(),
    })
    .collect()
}
