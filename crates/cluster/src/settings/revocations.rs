//! The users and connections whose earlier logins a configuration change has withdrawn.

use super::map::{SharedMap, Weighed, Weight};
use crate::digest::Mixer;
use crate::past;
use std::cmp::Reverse;

/// For each user, the last revision that removed the user or changed the password without
/// `--keep-connected`. A connection whose key was withdrawn is listed as its [`key_holder`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Revocations {
    pub(super) by_user: SharedMap<String, u64>,
    /// The revocations of users' logins in the order in which they are dropped when there are too
    /// many. All releases must use the same order.
    by_age: SharedMap<Age, ()>,
}

/// Returns the name under which the connection with this setting is listed. It begins with a control
/// character, so that no user has it.
pub(super) fn key_holder(setting: &str) -> String {
    format!("\0{setting}")
}

/// Returns the name under which the latest rotation of a connection's key is listed.
pub(super) fn rotation(setting: &str) -> String {
    format!("\0\0{setting}")
}

type Age = (u64, Reverse<String>);

impl Weighed<String> for u64 {
    fn weight(&self, user: &String) -> Weight {
        Weight { digest: Mixer::new(*self).bytes(user.as_bytes()).end(), ..Weight::default() }
    }
}

impl Weighed<Age> for () {
    fn weight(&self, _: &Age) -> Weight {
        Weight::default()
    }
}

impl Revocations {
    /// Records the revision that revoked the logins of `user`, or forgets the user for `None`.
    pub(super) fn set(&mut self, user: String, revision: Option<u64>) {
        if let Some(before) = self.by_user.set(&user, revision) {
            self.by_age.remove(&(before, Reverse(user.clone())));
        }
        if let Some(revision) = revision {
            self.by_age.insert((revision, Reverse(user)), ());
        }
    }

    /// Forgets the oldest revocations of VPN users' logins until at most `most` remain.
    pub(super) fn trim(&mut self, most: usize) {
        let oldest = self.by_age.keys().take(self.by_age.len().saturating_sub(most));
        for user in oldest.map(|(_, user)| user.0.clone()).collect::<Vec<_>>() {
            self.set(user, None);
        }
    }

    /// Mixes the revocations of VPN users' logins into the hash of the replicated configuration
    /// state.
    pub(super) fn mix_into(&self, mixer: Mixer) -> Mixer {
        // An older state, which never has more revocations than this, must keep its hash.
        if self.by_user.len() > past::SMALL_SETTINGS.revocations {
            return mixer.word(self.by_user.totals().digest);
        }
        self.by_user.iter().map(|(user, at)| at.weight(user).digest).fold(mixer, Mixer::word)
    }
}
