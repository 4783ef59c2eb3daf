//! The messages that the host asks for.

use super::Session;
use super::connection::{Connection, MAX_QUEUE, Phase, UPDATE_LIMIT};
use crate::message::announce::{MAX_PREFIXES, announcement, withdrawal};
use crate::message::{self, open::Terms};
use crate::{Cease, Family, Path};
use holdfast_packet::Nanos;
use ipnet::IpNet;

impl Session {
    /// Announces prefixes with our AS number before `path`, and returns how many of the first
    /// prefixes it took. There is room for more when the neighbour has acknowledged these.
    /// Prefixes of a family that the session does not carry are taken, but not sent.
    pub fn announce(&mut self, path: &Path, prefixes: &[IpNet]) -> usize {
        self.send_updates(Some(path), prefixes)
    }

    /// Withdraws prefixes, and returns how many it took, like [`Session::announce`].
    pub fn withdraw(&mut self, prefixes: &[IpNet]) -> usize {
        self.send_updates(None, prefixes)
    }

    fn send_updates(&mut self, path: Option<&Path>, prefixes: &[IpNet]) -> usize {
        let mut taken = 0;
        let chunks = prefixes.chunks(MAX_PREFIXES);
        for chunk in chunks.flat_map(|chunk| chunk.chunk_by(|a, b| Family::of(a) == Family::of(b)))
        {
            let family = Family::of(&chunk[0]);
            let (asn, next_hop) = (self.config.asn, self.config.next_hop(family));
            let Some((connection, terms)) = self.established() else { break };
            if let Some(next_hop) = next_hop.filter(|_| terms.families.contains(family)) {
                let message = match path {
                    Some(path) => announcement(asn, terms.has_long_asns, next_hop, path, chunk),
                    None => withdrawal(family, chunk),
                };
                if !connection.send(&message, UPDATE_LIMIT) {
                    break;
                }
                self.counters.updates_sent += 1;
            }
            taken += chunk.len();
        }
        taken
    }

    /// Reports that all routes are announced. Only the first call for a connection has an effect.
    pub fn end_of_rib(&mut self) {
        for connection in &mut self.record.connections {
            if let Phase::Established { terms, has_sent_end_of_rib: false } = connection.phase {
                connection.phase = Phase::Established { terms, has_sent_end_of_rib: true };
                for family in terms.families.iter() {
                    connection.send(&withdrawal(family, &[]), MAX_QUEUE);
                }
            }
        }
    }

    /// Makes the neighbour send its routes again: by route refresh if possible, or else by a reset.
    pub fn request_refresh(&mut self, now: Nanos) {
        let Some((connection, terms)) = self.established() else { return };
        if !terms.has_refresh {
            return self.reset(now, Cease::ConfigurationChanged);
        }
        // The first segment of an answer acknowledges the request, so the whole answer to a request
        // that is still queued is yet to arrive. One request per family always fits.
        for request in terms.families.iter().map(message::refresh) {
            if !connection.tcp.queue.windows(request.len()).any(|queued| queued == request) {
                connection.send(&request, MAX_QUEUE);
            }
        }
    }

    fn established(&mut self) -> Option<(&mut Connection, Terms)> {
        self.record.connections.iter_mut().find_map(|connection| match connection.phase {
            Phase::Established { terms, .. } => Some((connection, terms)),
            _ => None,
        })
    }
}
