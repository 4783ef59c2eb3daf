//! Backup tunnels: connections with the same `remote_ts` and different metrics.
//!
//! Traffic to the remote network uses the established tunnel with the lowest metric. This module
//! detects a failed tunnel early, and keeps all tunnels to one network on one worker so that flows
//! survive a switch between them.

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::policy::config::Connection;
use crate::sa::{IkeSa, Phase};
use crate::{Ike, IkeSpi};

/// The number of retransmissions of an unanswered request after which the backup tunnels are
/// probed.
const ASKED_AFTER: u32 = 3;

impl Connection {
    /// Returns whether both connections lead to the same network with different metrics.
    pub(crate) fn is_beside(&self, other: &Self) -> bool {
        self.metric != other.metric && self.remote_ts == other.remote_ts
    }
}

impl Ike {
    /// Returns whether to give up early on an IKE SA with an unanswered request, because a backup
    /// tunnel is known to work. If no backup answers either, the fault is local and giving up would
    /// not help.
    pub(crate) fn should_fail_over_to_backup(&mut self, now: Nanos, sa: &IkeSa) -> bool {
        let attempt = sa.outstanding.as_ref().map_or(0, |asked| asked.attempt);
        if attempt != ASKED_AFTER && !sa.is_unanswered() || sa.phase != Phase::Established {
            return false;
        }
        let reserve = self.in_reserve(sa);
        if attempt == ASKED_AFTER {
            for spi in reserve {
                let Some(mut other) = self.sas.remove(&spi) else { continue };
                self.check_liveness_unless_leased(now, &mut other);
                self.put_back(other);
            }
            return false;
        }
        let waits =
            (ASKED_AFTER..attempt).filter_map(|asked| self.config.retransmit.wait_ms(asked));
        let asked_ms_ago = waits.sum::<u64>();
        let is_open = |other: &IkeSa| now.ms_since(other.heard_at) <= asked_ms_ago;
        reserve.iter().filter_map(|spi| self.sas.get(spi)).any(|other| is_open(other))
    }

    /// Returns the backups of `sa`: the IKE SAs with a higher metric and a Child SA to the same
    /// network.
    fn in_reserve(&self, sa: &IkeSa) -> Vec<IkeSpi> {
        let Some(own) = self.connection_of(sa) else { return Vec::new() };
        let connections = self.config.connections.iter();
        connections
            .filter(|other| other.metric > own.metric && other.is_beside(&own))
            .flat_map(|other| self.established_of(&other.name))
            .filter(|other| !other.children.is_empty())
            .map(|other| other.local_spi)
            .collect()
    }

    /// Returns whether another connection leads to the same network with another metric.
    pub(crate) fn has_alternative_tunnels(&self, connection: &Connection) -> bool {
        self.config.connections.iter().any(|other| other.is_beside(connection))
    }

    /// Returns a fresh inbound SPI on the worker that is shared by all tunnels to this connection's
    /// remote network, so that flows keep their state when they switch tunnels. Returns `None` if
    /// there is no other tunnel to that network.
    pub(crate) fn allocate_spi_for_tunnel_group(&mut self, connection: &Connection) -> Option<Spi> {
        if !self.has_alternative_tunnels(connection) {
            return None;
        }
        let ends = connection.remote_ts.iter().map(|selector| selector.addresses.ends());
        let octets = ends.flat_map(|(first, last)| [first.to_be_bytes(), last.to_be_bytes()]);
        Some(self.draw_spi_by(octets.flatten()))
    }
}
