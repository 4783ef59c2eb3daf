//! Several ways to one network: connections with the same `remote_ts` and a metric each. What leaves for the network
//! goes through the lowest that is up; this is what makes one go down in time, and keeps flows together that change
//! from one to the other.

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::config::Connection;
use crate::sa::{IkeSa, Phase};
use crate::{Ike, IkeSpi};

/// Repetitions of an unanswered request after which other ways are asked whether they are open.
const ASKED_AFTER: u32 = 3;

impl Connection {
    /// Whether both lead to one network, and one of them is preferred.
    pub(crate) fn is_beside(&self, other: &Self) -> bool {
        self.metric != other.metric && self.remote_ts == other.remote_ts
    }
}

impl Ike {
    /// Whether an IKE SA whose peer leaves a request unanswered is given up early, because a way in reserve is known to
    /// be open. Where nobody answers, the fault is here and nothing is gained.
    pub(crate) fn gives_way(&mut self, now: Nanos, sa: &IkeSa) -> bool {
        let attempt = sa.outstanding.as_ref().map_or(0, |asked| asked.attempt);
        if attempt != ASKED_AFTER && !sa.is_unanswered() || sa.phase != Phase::Established {
            return false;
        }
        let reserve = self.in_reserve(sa);
        if attempt == ASKED_AFTER {
            for spi in reserve {
                let Some(mut other) = self.sas.remove(&spi) else { continue };
                self.ask_whether_it_lives(now, &mut other);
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

    /// The IKE SAs with a Child SA to the same network that are less preferred.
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
    pub(crate) fn has_other_ways(&self, connection: &Connection) -> bool {
        self.config.connections.iter().any(|other| other.is_beside(connection))
    }

    /// A fresh inbound SPI for a Child SA of a connection that is one of several ways: on the worker that all of them
    /// have, which knows the connections that change from one to the other. `None` where there is one way.
    pub(crate) fn draw_spi_of_ways(&mut self, connection: &Connection) -> Option<Spi> {
        if !self.has_other_ways(connection) {
            return None;
        }
        let ends = connection.remote_ts.iter().map(|selector| selector.addresses.ends());
        let octets = ends.flat_map(|(first, last)| [first.to_be_bytes(), last.to_be_bytes()]);
        Some(self.draw_spi_by(octets.flatten()))
    }
}
