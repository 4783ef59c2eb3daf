//! A model of the TCP connections between members, with in-order delivery and head-of-line
//! blocking.
//!
//! A segment that is lost twice stalls its connection for the minimum retransmission timeout (200
//! ms on Linux), after which all queued messages arrive at once.

use crate::Lane;
use holdfast_cluster::MemberId;
use std::collections::BTreeMap;

/// A simulated TCP connection between members, identified by sender, receiver and lane.
pub(super) type Connection = (MemberId, MemberId, Lane);

/// The parameters of the simulated connections between members.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionConditions {
    /// The number of messages per thousand that stall their simulated TCP connection.
    pub held_up_per_mille: u64,
    /// The duration of a TCP connection's stall, in microseconds of global simulation time.
    pub held_up_us: u64,
    /// Whether each Raft heartbeat is also sent over the simulated TCP connection for log appends,
    /// as the daemon does.
    pub heartbeats_twice: bool,
}

/// The earliest time at which each simulated TCP connection can deliver its next message.
#[derive(Debug, Default)]
pub(super) struct Connections(BTreeMap<Connection, u64>);

impl Connections {
    /// Stalls a simulated TCP connection until `until_ns`.
    pub(super) fn stall_connection(&mut self, connection: Connection, until_ns: u64) {
        let earliest = self.0.entry(connection).or_default();
        *earliest = until_ns.max(*earliest);
    }

    /// Returns the arrival time of a simulated TCP message that is sent at `sent_ns` and would
    /// arrive at `alone_ns` on an idle connection. The message stalls the connection for
    /// `held_up_ns`, unless it is already stalled.
    pub(super) fn arrival(
        &mut self,
        connection: Connection,
        sent_ns: u64,
        alone_ns: u64,
        held_up_ns: u64,
    ) -> u64 {
        let earliest = self.0.entry(connection).or_default();
        let held_up_ns = if *earliest > alone_ns { 0 } else { held_up_ns };
        *earliest = alone_ns.max(*earliest).max(sent_ns + held_up_ns);
        *earliest
    }
}
