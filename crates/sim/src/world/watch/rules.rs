//! The check that no packet reaches a target that the access rules forbid (`docs/access.md`).
//!
//! A packet is judged by the revision that the owner uses at the moment when it forwards the packet.
//! Changed rules get no time to take effect. Only a tunnel's move to another connection does,
//! because the owner must commit the move.

use super::policy::{GROUP_CONNECTIONS, Policy, USERS};
use holdfast_member::limits;
use holdfast_packet::Nanos;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// The time within which the owner of a fault-free cluster must reassign a tunnel to the IKE
/// connection that its user's groups select. It covers the pause between two checks of the SAs
/// against the configuration, a Raft commit, and the loading of the SAs after a failover.
const MOVE_MS: u64 = 50;

/// The longest time for which an owner (active node) forwards packets while it waits for a
/// switchover. In that time it reassigns no tunnel to another IKE connection (`docs/limits.md`).
const SWITCHOVER_MS: u64 = limits::HANDOVER_DRAIN_MS + limits::HANDOVER_OFFER_MS;

/// The simulator's record of the IKE connections whose access rules may apply to each client.
#[derive(Debug)]
pub(super) struct Rules {
    /// For each client, the IKE connections whose access rules may apply: the one that the
    /// configuration selects now, and earlier ones from which its tunnel may not have been
    /// reassigned yet.
    connections: BTreeMap<Ipv4Addr, BTreeSet<&'static str>>,
    /// The time of the last change of the owner (active node) or of the configuration revision that
    /// it uses.
    changed: Nanos,
    /// The time by which the owner's last switchover has succeeded or was abandoned.
    switchover_until: Nanos,
}

impl Rules {
    pub(super) fn new(clients: impl Iterator<Item = Ipv4Addr>) -> Self {
        let connections = clients.map(|client| (client, BTreeSet::new())).collect();
        Self { connections, changed: Nanos::ZERO, switchover_until: Nanos::ZERO }
    }

    /// Records that the owner now uses the configuration `policy`, which may assign clients to
    /// other IKE connections.
    pub(super) fn follow(&mut self, now: Nanos, policy: &Policy) {
        self.changed = now;
        for (client, connections) in &mut self.connections {
            connections.insert(policy.connection_of(*client));
        }
    }

    pub(super) fn note_switchover(&mut self, now: Nanos) {
        self.switchover_until = now.plus_ms(SWITCHOVER_MS);
    }

    pub(super) fn fail_over(&mut self, now: Nanos) {
        (self.changed, self.switchover_until) = (now, now);
    }

    /// Records that a simulated disk was reset to an earlier state, which may undo the reassignment
    /// of users' tunnels to other IKE connections.
    pub(super) fn history_forked(&mut self, now: Nanos) {
        self.changed = now;
        let of_users = || GROUP_CONNECTIONS.into_iter().chain([USERS]);
        for connections in self.connections.values_mut() {
            if of_users().any(|name| connections.contains(name)) {
                connections.extend(of_users());
            }
        }
    }

    /// Makes the simulation stop tolerating the access rules of the configured connections that
    /// each client had before, once the owner (active node) has had the time to reassign all
    /// tunnels.
    pub(super) fn settle(&mut self, now: Nanos, calm_since: Nanos, policy: &Policy) {
        if now >= calm_since.max(self.changed).max(self.switchover_until).plus_ms(MOVE_MS) {
            for (client, connections) in self.connections.iter_mut().filter(|it| it.1.len() > 1) {
                *connections = [policy.connection_of(*client)].into();
            }
        }
    }

    /// Returns whether the access rules in `policy` let the simulated owner (active node) forward a
    /// client's packet to this port. `unparsed` is a newer configuration that was committed before
    /// the owner took over and that it has not parsed yet. A connection that has access rules in
    /// `unparsed`, and any of whose options differ from `policy`, must be blocked.
    pub(super) fn allow(
        &self,
        policy: &Policy,
        unparsed: Option<&Policy>,
        client: Ipv4Addr,
        port: u16,
    ) -> bool {
        self.connections.get(&client).into_iter().flatten().any(|connection| {
            policy.allows(connection, port)
                && unparsed.is_none_or(|latest| !latest.has_edited_rules(connection, policy))
        })
    }
}
