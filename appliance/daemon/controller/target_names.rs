//! The names of targets for events. The member cannot name a target that was removed, and a witness
//! cannot name any.

use crate::config::target_id;
use holdfast_cluster::{Settings, TargetId};
use holdfast_member::MemberEvent;
use std::collections::{BTreeMap, VecDeque};

/// The number of removed targets whose names are remembered. Events about a target may follow its
/// removal.
const REMOVED_MAX: usize = 1_024;

/// The names of the configured targets (backend servers) and of recently removed targets.
#[derive(Debug, Default)]
pub(super) struct TargetNames {
    /// The revision of the cluster-wide configuration from which the target names were read; 0 if
    /// they came from the member's configuration file.
    revision: u64,
    configured: BTreeMap<TargetId, String>,
    /// The IDs and names of recently removed targets, the most recent first.
    removed: VecDeque<(TargetId, String)>,
}

impl TargetNames {
    /// Replaces the names of the configured targets (backend servers).
    pub(super) fn set<'a>(&mut self, names: impl IntoIterator<Item = &'a str>) {
        let names = names.into_iter().map(|name| (TargetId(target_id(name)), name.to_owned()));
        for (id, name) in std::mem::replace(&mut self.configured, names.collect()) {
            if !self.configured.contains_key(&id) {
                self.removed.push_front((id, name));
            }
        }
        self.removed.truncate(REMOVED_MAX);
    }

    /// Reads the backend servers' names from the cluster-wide configuration if its revision has
    /// changed. A witness has no other source.
    pub(super) fn follow(&mut self, settings: &Settings) {
        if std::mem::replace(&mut self.revision, settings.generation()) != settings.generation() {
            let targets = settings.active().with_prefix("target.");
            self.set(targets.filter_map(|(name, _)| name.strip_prefix("target.")));
        }
    }

    /// Fills in the backend server's name in an event about that server, if the name is known.
    pub(super) fn fill_in(&self, event: &mut MemberEvent) {
        if let MemberEvent::TargetUp { target, name, .. }
        | MemberEvent::TargetDown { target, name }
        | MemberEvent::TargetStanding { target, name, .. }
        | MemberEvent::TargetAcknowledged { target, name, .. }
        | MemberEvent::TargetRefused { target, name, .. }
        | MemberEvent::TargetDraining { target, name, .. } = event
            && let Some(known) = self.get(*target)
        {
            known.clone_into(name);
        }
    }

    fn get(&self, id: TargetId) -> Option<&str> {
        let removed = || self.removed.iter().find(|(it, _)| *it == id).map(|(_, name)| name);
        self.configured.get(&id).or_else(removed).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_log_remembers_the_names_of_only_the_most_recently_removed_backends() {
        let mut names = TargetNames::default();
        for number in 0..=REMOVED_MAX + 1 {
            names.set(["stays", format!("web{number}").as_str()]);
        }
        let found = ["stays", "web0", "web1"].map(|name| names.get(TargetId(target_id(name))));
        assert_eq!(found, [Some("stays"), None, Some("web1")]);
    }
}
