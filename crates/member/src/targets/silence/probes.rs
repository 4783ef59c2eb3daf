//! Probes each target on the path that its traffic takes. Unlike the [judge](super::judge), the probes
//! need no target that works, so they find targets that fail together.
//!
//! A path is learned from the peers' handshakes, and a probe is a SYN from one of their addresses to
//! their port. A server therefore sees nothing new, and its firewall treats the probe as it treats
//! peers. No probe moves a flow. Probes are rare, because a firewall may limit each address's SYNs.

mod sizing;
#[cfg(test)]
mod tests;

use super::findings::{Findings, Silent, Symptom};
use super::schedule::{Schedule, longest_due};
use crate::limits;
use holdfast_cluster::TargetId;
use holdfast_datapath::Handshakes;
use holdfast_packet::Nanos;
use sizing::{Found, Sizing};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// The highest number of a probe. A reset adds the padding to it, which must not overflow.
const NUMBER_MAX: u16 = 60_000;

/// A backend, and one address of its service.
type PathId = (TargetId, IpAddr);

/// A SYN that is to be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Probe {
    pub(super) backend: TargetId,
    pub(super) client: IpAddr,
    pub(super) destination: SocketAddr,
    /// The length to which the packet is padded, including any GUE; 0 for none.
    pub(super) size: u16,
}

/// A probe that awaits its answer.
#[derive(Debug, Clone, Copy)]
struct Open {
    probe: Probe,
    source: SocketAddr,
}

#[derive(Debug, Clone, Copy)]
struct Client {
    address: IpAddr,
    peer: u32,
    was_answered: bool,
    seen: Nanos,
}

#[derive(Debug)]
struct Path {
    destination: SocketAddr,
    /// Whether the service lists the port, or a probe was answered there. A port that a firewall has
    /// opened for one connection is neither.
    is_port_lasting: bool,
    /// The latest clients of different peers. Those that were answered come first.
    clients: Vec<Client>,
    schedule: Schedule,
    /// Whether the backend answers peers but no probes, whose silence then proves nothing.
    is_blind: bool,
    /// The time at which a search begins, or at which the one in progress sends its next probe.
    next_sizing: Nanos,
    /// The time until which the last search's result holds, so that another one need not hurry.
    sized_until: Nanos,
    sizing: Option<Sizing>,
    /// Whether the probe that `sizing` has asked for was answered; `None` before it is sent.
    is_size_answered: Option<bool>,
}

impl Path {
    const fn has_failed(&self) -> bool {
        self.schedule.has_failed() && self.is_port_lasting && !self.is_blind
    }

    fn note_client(&mut self, client: Client) {
        let known = self.clients.iter().position(|it| it.peer == client.peer);
        // A forged address must not displace one that is known to work.
        if known.and_then(|at| self.clients.get(at)).is_some_and(|it| it.was_answered)
            && !client.was_answered
        {
            return;
        }
        self.clients.retain(|it| it.peer != client.peer);
        self.clients.push(client);
        self.clients.sort_by_key(|it| std::cmp::Reverse((it.was_answered, it.seen)));
        self.clients.truncate(limits::TARGET_PROBE_CLIENTS_MAX);
    }
}

/// The owner's tests of the paths to the targets.
#[derive(Debug, Default)]
pub(super) struct Prober {
    paths: BTreeMap<PathId, Path>,
    /// The probes of the last two rounds, by the numbers that their answers may have.
    open: [BTreeMap<u16, Open>; 2],
    number: u16,
    /// The failures that the previous owner has found, which hold until there is an answer.
    inherited: BTreeMap<TargetId, Silent>,
    inherited_until: Nanos,
    /// The MTUs below Ethernet's, each with the time at which it is forgotten.
    mtus: BTreeMap<TargetId, (u16, Nanos)>,
}

impl Prober {
    pub(super) fn inherit(now: Nanos, findings: &Findings) -> Self {
        let probed = findings.silent.iter().filter(|(_, it)| it.symptom == Symptom::Probed);
        let expiry = now.plus_ms(limits::TARGET_MTU_MEMORY_MS);
        Self {
            inherited: probed.map(|(backend, it)| (*backend, it.clone())).collect(),
            inherited_until: now.plus_ms(limits::HANDSHAKE_MEMORY_MS),
            mtus: findings.mtus.iter().map(|(target, mtu)| (*target, (*mtu, expiry))).collect(),
            ..Self::default()
        }
    }

    /// Learns from handshakes at a port where the backend's firewall must admit peers.
    pub(super) fn note(&mut self, now: Nanos, handshakes: &Handshakes, is_listed: bool) {
        let Handshakes { backend, destination, client: address, peer, answer, .. } = *handshakes;
        let (id, was_answered) = ((TargetId(backend), destination.ip()), answer.is_some());
        if self.paths.len() >= limits::HANDSHAKE_RECORDS_MAX && !self.paths.contains_key(&id) {
            return;
        }

        let path = self.paths.entry(id).or_insert_with(|| Path {
            destination,
            is_port_lasting: is_listed,
            clients: Vec::new(),
            schedule: Schedule::new(now),
            is_blind: false,
            next_sizing: now,
            sized_until: now,
            sizing: None,
            is_size_answered: None,
        });
        path.note_client(Client { address, peer, was_answered, seen: now });
        if was_answered {
            path.is_blind |= path.schedule.misses > 2;
            path.schedule.misses = path.schedule.misses.min(1);
            if is_listed || !path.is_port_lasting {
                (path.destination, path.is_port_lasting) = (destination, is_listed);
            }
            // A peer's own connection has tested the path.
            if path.schedule.misses == 0 && now < path.next_sizing {
                path.schedule.rest(now);
            }
            self.inherited.remove(&id.0);
        } else if path.schedule.misses == 0 {
            path.schedule.due = path.schedule.due.min(now.plus_ms(limits::TARGET_PROBE_RETRY_MS));
        }
    }

    /// Concludes the previous round, and returns the probes of the next one.
    ///
    /// `target_of` returns `None` for a backend that gets no connections to a port, which is then
    /// forgotten. `has_tunnel` says whether a client's peer is connected.
    pub(super) fn next_round(
        &mut self,
        now: Nanos,
        target_of: impl Fn(TargetId, SocketAddr) -> Option<TargetId>,
        has_tunnel: impl Fn(IpAddr, SocketAddr) -> bool,
    ) -> Vec<Probe> {
        self.open.swap(0, 1);
        self.open[0].clear();
        let is_inherited = now < self.inherited_until;
        self.inherited.retain(|id, it| is_inherited && target_of(*id, it.destination).is_some());

        let is_due =
            |it: &Path| it.schedule.due <= now || it.sizing.is_some() && it.next_sizing <= now;
        let due = self.paths.iter().filter(|(_, it)| is_due(it));
        let due = longest_due(due.map(|(id, it)| (it.schedule.due, *id)));

        let mut probes = Vec::new();
        for id in due {
            let Some(path) = self.paths.get_mut(&id) else { continue };
            let (backend, destination) = (id.0, path.destination);
            let Some(target) = target_of(backend, destination) else {
                self.paths.remove(&id);
                continue;
            };

            if let Some((sizing, is_answered)) =
                path.sizing.as_mut().zip(path.is_size_answered.take())
                && let Some(found) = sizing.advance(is_answered)
            {
                (path.sizing, path.next_sizing) = (None, now.plus_ms(limits::TARGET_MTU_TEST_MS));
                path.sized_until = now.plus_ms(limits::TARGET_MTU_MEMORY_MS);
                match found {
                    Found::Full => self.mtus.remove(&target),
                    Found::Mtu(mtu) => self.mtus.insert(target, (mtu, path.sized_until)),
                    Found::Nothing => None,
                };
            }

            let probe = |client: &Client, size| Probe {
                backend,
                client: client.address,
                destination,
                size,
            };
            if now < path.schedule.due {
                let size =
                    path.sizing.as_ref().filter(|_| path.schedule.misses == 0).map(Sizing::size);
                probes.extend(path.clients.first().zip(size).map(|(it, size)| probe(it, size)));
                path.is_size_answered = size.map(|_| false);
                if size.is_some() && now < path.sized_until {
                    path.next_sizing = now.plus_ms(limits::TARGET_PROBE_MS);
                }
                continue;
            }

            // A client that has left can still show that the path works, but not that it fails.
            let is_present = |it: &Client| {
                (it.was_answered || now.ms_since(it.seen) < limits::HANDSHAKE_MEMORY_MS)
                    && has_tunnel(it.address, destination)
            };
            if !path.clients.iter().any(is_present) {
                path.schedule.rest(now);
                path.sizing = None;
                continue;
            }

            let count = if path.schedule.misses == 0 { 1 } else { path.clients.len() };
            probes.extend(path.clients.iter().take(count).map(|it| probe(it, 0)));
            path.schedule.count_round(now, !path.is_blind);
        }
        probes
    }

    /// Returns the number for a probe that is sent from `source` with this many bytes of padding.
    pub(super) fn begin(&mut self, probe: Probe, source: SocketAddr, padding: u16) -> u16 {
        let answers = |number: u16| [number + 1, number + 1 + padding];
        loop {
            self.number = (self.number + 2) % NUMBER_MAX;
            // A round takes far fewer numbers than there are, so the search ends.
            if !answers(self.number)
                .iter()
                .any(|it| self.open.iter().any(|all| all.contains_key(it)))
            {
                break;
            }
        }
        self.open[0].extend(answers(self.number).map(|it| (it, Open { probe, source })));
        self.number
    }

    /// Returns a probe for each path on which one from `source` awaits its answer.
    pub(super) fn open_from(&self, source: SocketAddr) -> Vec<Probe> {
        let open = self.open.iter().flat_map(BTreeMap::values).filter(|it| it.source == source);
        let paths = open.map(|it| ((it.probe.backend, it.probe.destination), it.probe));
        paths.collect::<BTreeMap<_, _>>().into_values().collect()
    }

    /// Forgets that a probe was due, because it could not be sent.
    pub(super) fn skip(&mut self, now: Nanos, probe: &Probe) {
        if let Some(path) = self.paths.get_mut(&(probe.backend, probe.destination.ip())) {
            path.schedule.rest(now);
            path.sizing = None;
        }
    }

    /// Takes in the answer with this number that has arrived for `source`, and returns its probe.
    pub(super) fn on_answer(
        &mut self,
        now: Nanos,
        source: SocketAddr,
        number: u16,
    ) -> Option<Probe> {
        let open = self.open.iter().find_map(|it| it.get(&number));
        let probe = open.filter(|it| it.source == source)?.probe;
        let path = self.paths.get_mut(&(probe.backend, probe.destination.ip()))?;
        if probe.size > 0 {
            if path.sizing.as_ref().is_some_and(|it| it.size() == probe.size) {
                path.is_size_answered = path.is_size_answered.map(|_| true);
            }
            return Some(probe);
        }

        path.schedule.rest(now);
        path.is_blind = false;
        path.is_port_lasting |= probe.destination == path.destination;
        if let Some(client) = path.clients.iter().find(|it| it.address == probe.client) {
            path.note_client(Client { was_answered: true, seen: now, ..*client });
        }
        if path.next_sizing <= now {
            path.sizing.get_or_insert_default();
        }
        self.inherited.remove(&probe.backend);
        Some(probe)
    }

    /// Returns the backends whose paths have failed.
    pub(super) fn failures(&self) -> impl Iterator<Item = (TargetId, Silent)> {
        let failed =
            self.paths.iter().filter(|(_, it)| it.has_failed()).map(|((backend, _), it)| {
                let (destination, symptom) = (it.destination, Symptom::Probed);
                (
                    *backend,
                    Silent { destination, answers_other_ports: false, symptom, permit: None },
                )
            });
        let inherited = self.inherited.iter().map(|(backend, it)| (*backend, it.clone()));
        failed.chain(inherited).take(limits::SILENT_BACKENDS_MAX)
    }

    /// Returns the MTUs that are below Ethernet's, of the targets for which `exists` holds.
    pub(super) fn mtus(
        &mut self,
        now: Nanos,
        exists: impl Fn(TargetId) -> bool,
    ) -> BTreeMap<TargetId, u16> {
        self.mtus.retain(|target, (_, expiry)| now < *expiry && exists(*target));
        self.mtus.iter().map(|(target, (mtu, _))| (*target, *mtu)).collect()
    }
}
