//! The problems of initiated connections that `holdfast status` reports. They are noted when a
//! connection changes, so that a status does not have to visit every connection.

use super::Initiator;
use super::connection::ConnectionInitiator;
use crate::context::Context;
use crate::limits;
use crate::plural::counted;
use holdfast_ike::Start;
use std::collections::BTreeSet;

/// The names of the connections whose peer's DNS name does not resolve, or that keep duplicate IKE
/// SAs.
#[derive(Debug, Default)]
pub(super) struct Problems {
    unresolved: BTreeSet<String>,
    duplicated: BTreeSet<String>,
}

impl Problems {
    /// Records whether an IKE connection has an unresolved peer DNS name or duplicate IKE SAs.
    /// `entry` is `None` once the connection has been removed.
    pub(super) fn note(&mut self, name: &str, entry: Option<&ConnectionInitiator>) {
        // Nothing would clear the failure of a connection that only an operator starts.
        let is_unresolved =
            entry.is_some_and(|it| it.start != Start::Never && !it.names.failures.is_empty());
        let is_duplicated = entry.is_some_and(|it| it.duplicates.kept().is_some());
        for (names, applies) in
            [(&mut self.unresolved, is_unresolved), (&mut self.duplicated, is_duplicated)]
        {
            if !applies {
                names.remove(name);
            } else if !names.contains(name) {
                names.insert(name.to_owned());
            }
        }
    }
}

impl Initiator {
    /// Returns the number of connections with a DNS name that did not resolve; 0 except on the
    /// owner.
    pub(crate) fn unresolved_count(&self, cx: &Context) -> usize {
        if cx.is_owner() { self.problems.unresolved.len() } else { 0 }
    }

    /// Reports the peers whose names cannot be resolved, and the connections that keep duplicate
    /// IKE SAs.
    pub(crate) fn problems(&self, cx: &Context, add: &mut impl FnMut(String, &str)) {
        if !cx.is_owner() {
            return;
        }
        let Problems { unresolved, duplicated } = &self.problems;
        if let Some(name) = unresolved.first()
            && let Some(entry) = self.connections.get(name)
            && let Some((host, reason)) = entry.names.failures.first_key_value()
        {
            let more = match self.unresolved_count(cx).saturating_sub(1) {
                0 => String::new(),
                more => format!(" (and the names of {})", counted(more, "more connection")),
            };
            add(
                format!("cannot resolve {host}, the peer of connection {name}{more}: {reason}"),
                "check the name in `remote_addresses`, and run `getent ahosts NAME` on this member",
            );
        }
        let next_action = "traffic is not affected; to have one IKE SA, stop the peer from initiating after a Delete (strongSwan: close_action) and close one with `holdfast sa close`";
        for name in duplicated.iter().take(limits::INITIATORS_SHOWN) {
            if let Some(count) = self.connections.get(name).and_then(|it| it.duplicates.kept()) {
                let what = format!(
                    "connection {name} keeps {count} IKE SAs instead of one, because its peer initiates again whenever the gateway closes a duplicate"
                );
                add(what, next_action);
            }
        }
        if let more @ 1.. = duplicated.len().saturating_sub(limits::INITIATORS_SHOWN) {
            let more = counted(more, "more connection");
            add(format!("the gateway keeps duplicate IKE SAs for {more}"), next_action);
        }
    }
}
