//! Changes to the settings of a running endpoint.

use std::sync::Arc;

use holdfast_eap::{PasswordHash, UserNames};
use holdfast_packet::Nanos;
use holdfast_pki::Credential;

use crate::Ike;
use crate::persist::record::RecordFormat;
use crate::policy::access::ConnectionIndex;
use crate::policy::config::Connection;
use crate::policy::credentials::Announcement;
use crate::policy::ike_suites::Suites;

impl Ike {
    /// Replaces the configured IKE connections. Existing SAs use the new settings when they are
    /// rekeyed.
    pub fn set_connections(&mut self, connections: Vec<Connection>) {
        self.settings.suites = Suites::of(&connections);
        self.settings.connection_index = ConnectionIndex::of(&connections);
        self.settings.announcement = Announcement::of(&connections);
        // If a connection's keys have changed, report again which of them a peer uses.
        let present = &self.settings.config.connections;
        self.out.reported_readings.retain(|(name, _)| {
            let has_same = |old: &Connection| {
                connections.iter().any(|new| new.name == old.name && new.keys().eq(old.keys()))
            };
            present.iter().any(|old| old.name == *name && has_same(old))
        });
        self.settings.config.connections = connections;
        self.sas.follow_prefix_maps(&self.settings);
    }

    /// Sets the newest IKE SA record format that every cluster member can read. The default is the
    /// newest format.
    pub const fn set_record_format(&mut self, known: RecordFormat) {
        self.settings.record_format = known;
    }

    /// Replaces the local EAP users and their password hashes. Users who are already connected stay
    /// connected.
    pub fn set_users(&mut self, users: impl IntoIterator<Item = (String, PasswordHash)>) {
        let previous =
            std::mem::replace(&mut self.settings.config.users, users.into_iter().collect());
        self.responder.end_logins_with_old_passwords(&self.settings, &mut self.out, &previous);
        self.settings.user_names = UserNames::new(self.settings.config.users.keys());
    }

    /// Replaces the configured group memberships. The next [review](Self::review) of each IKE SA
    /// applies them.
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
