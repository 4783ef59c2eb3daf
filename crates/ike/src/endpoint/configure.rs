//! Changes to the settings of a running endpoint.

use std::collections::BTreeMap;
use std::mem::swap;
use std::sync::Arc;

use holdfast_eap::{Account, UserNames};
use holdfast_packet::Nanos;
use holdfast_pki::Credential;

use crate::Ike;
use crate::context::Shortlists;
use crate::policy::access::ConnectionIndex;
use crate::policy::config::Connection;
use crate::policy::credentials::Announcement;
use crate::policy::ike_suites::Suites;

/// A list of connections with its indexes, which take milliseconds to build for thousands of
/// connections. Any thread can prepare the list for [`Ike::swap_connections`].
#[derive(Debug)]
pub struct PreparedConnections {
    connections: Vec<Connection>,
    index: ConnectionIndex,
    shortlists: Shortlists,
    announcement: Announcement,
    suites: Suites,
}

impl PreparedConnections {
    /// Builds the lookup indexes for the configured IKE connections.
    #[must_use]
    pub fn new(connections: Vec<Connection>) -> Self {
        Self {
            index: ConnectionIndex::of(&connections),
            shortlists: Shortlists::of(&connections),
            announcement: Announcement::of(&connections),
            suites: Suites::of(&connections),
            connections,
        }
    }
}

/// The local EAP users with the index of their names. Any thread can prepare them for
/// [`Ike::swap_users`].
#[derive(Debug)]
pub struct PreparedUsers {
    users: BTreeMap<String, Account>,
    names: UserNames,
}

impl PreparedUsers {
    /// Builds the index of the names of `users`.
    #[must_use]
    pub fn new(users: BTreeMap<String, Account>) -> Self {
        Self { names: UserNames::new(users.keys()), users }
    }
}

impl Ike {
    /// Replaces the configured IKE connections, in a time that does not depend on their number.
    /// Existing SAs use the new settings when they are rekeyed. Afterwards `other` has the previous
    /// connections.
    pub fn swap_connections(&mut self, other: &mut PreparedConnections) {
        let settings = &mut self.settings;
        swap(&mut settings.config.connections, &mut other.connections);
        swap(&mut settings.connection_index, &mut other.index);
        swap(&mut settings.shortlists, &mut other.shortlists);
        swap(&mut settings.announcement, &mut other.announcement);
        swap(&mut settings.suites, &mut other.suites);
        // If a connection's keys have changed, report again which of them a peer uses.
        self.out.reported_readings.retain(|(name, _)| {
            let old = other.shortlists.named(&other.connections, name);
            old.zip(settings.connection(name)).is_some_and(|(old, new)| new.keys().eq(old.keys()))
        });
        self.sas.follow_prefix_maps(
            other.shortlists.mapped_differently(&other.connections, &settings.shortlists),
            settings.shortlists.mapped_differently(&settings.config.connections, &other.shortlists),
        );
    }

    /// Replaces the local EAP users and their password hashes, in a time that does not depend on
    /// their number. Users who are already connected stay connected. Afterwards `other` has the
    /// previous users.
    pub fn swap_users(&mut self, other: &mut PreparedUsers) {
        swap(&mut self.settings.config.users, &mut other.users);
        swap(&mut self.settings.user_names, &mut other.names);
        let PreparedUsers { users, names } = other;
        self.responder.end_logins_with_old_passwords(&self.settings, &mut self.out, users, names);
    }

    /// Replaces the configured group memberships of users. They apply to an existing IKE SA when it
    /// is next [checked against the configuration](Self::review).
    pub fn set_groups(&mut self, groups: Arc<crate::Groups>) {
        self.settings.config.groups = groups;
    }

    /// Replaces the gateway's certificates. Existing SAs are not affected.
    pub fn set_credentials(&mut self, credentials: Vec<Arc<Credential>>) {
        self.settings.config.credentials = credentials;
    }

    /// Sets the wall-clock time in Unix seconds. Certificates fail validation if the time is not
    /// set or is wrong.
    pub const fn set_clock(&mut self, now: Nanos, unix_s: u64) {
        self.settings.clock = (now, unix_s);
    }

    /// Sets whether a rekeyed Child SA must stay on its worker, because that worker's flow table
    /// has entries that no other worker could reconstruct.
    pub const fn pin_children(&mut self, pinned: bool) {
        self.settings.are_children_pinned = pinned;
    }
}
