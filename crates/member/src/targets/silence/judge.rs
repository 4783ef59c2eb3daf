//! Turns samples of TCP handshakes into verdicts, and times the trials of silent backends.
//!
//! ```text
//!   evidence --> Waiting --pause--> Offered --connection--> Tried --no evidence--> Readmitted
//!                   ^------------------------- more evidence -------------------------'
//! ```
//!
//! An answer on the port in question ends the verdict in every phase, and so does an accepted probe.

use super::evidence::{Answers, Comparison, Evidence, Record};
use super::findings::{Silent, Symptom};
use super::probes::Probe;
use crate::limits;
use holdfast_cluster::TargetId;
use holdfast_datapath::{HandshakeAnswer, Handshakes, TrialPermit};
use holdfast_packet::Nanos;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;

/// The relation of a port to a backend's service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PortKind {
    /// The service names the port, so all of its targets should answer there.
    Listed,
    /// The service has all ports or a range, most of which nobody serves.
    Unlisted,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Waiting,
    Offered,
    Tried(Nanos),
    /// The trial proved nothing, as when a forged source used it, so the backend has its weight.
    Readmitted,
}

#[derive(Debug)]
struct Verdict {
    destination: SocketAddr,
    answers_other_ports: bool,
    symptom: Symptom,
    /// The time of the latest evidence.
    confirmed: Nanos,
    phase: Phase,
    permit: TrialPermit,
}

impl Verdict {
    fn advance(&mut self, now: Nanos) {
        self.phase = match self.phase {
            Phase::Waiting if now.ms_since(self.confirmed) >= limits::TRIAL_PAUSE_MS => {
                self.permit.renew();
                Phase::Offered
            }
            Phase::Offered if !self.permit.is_unused() => Phase::Tried(now),
            Phase::Tried(at) if now.ms_since(at) >= limits::TRIAL_TIMEOUT_MS => Phase::Readmitted,
            phase => phase,
        };
    }
}

/// The owner's knowledge of which backends answer the peers' TCP handshakes.
#[derive(Debug, Default)]
pub(super) struct Judge {
    /// The ports on which some backend has accepted a connection, so a scan adds next to none.
    ports: BTreeMap<SocketAddr, BTreeMap<TargetId, Record>>,
    /// The number of records in `ports`.
    records: usize,
    /// Each backend's answers on all ports of a service address.
    answers: BTreeMap<(TargetId, IpAddr), Answers>,
    /// The latest ports outside `ports` that each peer has tried.
    probes: BTreeMap<u32, Vec<(u16, Nanos)>>,
    verdicts: BTreeMap<TargetId, Verdict>,
    /// The recent ends of verdicts, before which no failure on any port counts.
    recoveries: BTreeMap<TargetId, Nanos>,
    /// One client of each peer that a backend without a verdict does not answer.
    ignored: BTreeMap<(TargetId, SocketAddr), Vec<IpAddr>>,
    /// The time until which a missing answer may be due to the gateway's own overload.
    unreliable_until: Nanos,
    /// The last port that the review in progress has covered.
    reviewed: Option<SocketAddr>,
}

impl Judge {
    /// Continues the verdicts of the previous owner, whose last trials may be long ago.
    pub(super) fn inherit(now: Nanos, silent: &BTreeMap<TargetId, Silent>) -> Self {
        let verdict = |silent: &Silent| Verdict {
            destination: silent.destination,
            answers_other_ports: silent.answers_other_ports,
            symptom: silent.symptom,
            confirmed: now.minus_ms(limits::TRIAL_PAUSE_MS),
            phase: if silent.permit.is_some() { Phase::Waiting } else { Phase::Readmitted },
            permit: silent.permit.clone().unwrap_or_default(),
        };
        let own = silent.iter().filter(|(_, it)| it.symptom != Symptom::Probed);
        let verdicts = own.map(|(backend, it)| (*backend, verdict(it))).collect();
        Self { verdicts, ..Self::default() }
    }

    /// Adds one worker's sample. Returns whether it ends a verdict or the avoidance of a backend.
    pub(super) fn add(&mut self, now: Nanos, sample: &[Handshakes]) -> bool {
        let accepted = sample.iter().filter(|it| it.answer == Some(HandshakeAnswer::Accepted));
        for handshakes in accepted.take(limits::HANDSHAKE_RECORDS_MAX.saturating_sub(self.records))
        {
            self.ports.entry(handshakes.destination).or_default();
        }

        let mut has_changed = false;
        for handshakes in sample {
            self.record(now, handshakes);
            if handshakes.answer.is_some() {
                has_changed |= self.note_answer(now, handshakes);
            }
        }
        has_changed
    }

    /// Adds handshakes that a backend has reset on a port that its service names. The port is watched
    /// even before a backend accepts there, if it `is_for_tcp`.
    pub(super) fn add_refused(&mut self, now: Nanos, handshakes: &Handshakes, is_for_tcp: bool) {
        if handshakes.begun > 0 {
            if is_for_tcp && self.records < limits::HANDSHAKE_RECORDS_MAX {
                self.ports.entry(handshakes.destination).or_default();
            }
            self.record(now, &Handshakes { answer: None, ..*handshakes });
        }

        let records = self.ports.get_mut(&handshakes.destination);
        if let Some(record) = records.and_then(|it| it.get_mut(&TargetId(handshakes.backend))) {
            record.refused = Some(now);
        }
    }

    /// Ends a verdict that an accepted probe refutes. A target that ignores SYNs may only lack the
    /// route to some peers, so the probe must have come from a client that has failed.
    pub(super) fn add_accepted_probe(&mut self, now: Nanos, probe: &Probe) {
        let Probe { backend, client, destination, .. } = *probe;
        let verdict = self.verdicts.get(&backend).filter(|it| it.destination == destination);
        let Some(verdict) = verdict else { return };

        let record = self.ports.get(&destination).and_then(|it| it.get(&backend));
        if verdict.symptom == Symptom::Reset || record.is_none_or(|it| it.has_failed(client)) {
            self.verdicts.remove(&backend);
            self.recoveries.insert(backend, now);
        }
    }

    /// Returns whether some backend is known to serve a port.
    pub(super) fn watches(&self, destination: SocketAddr) -> bool {
        self.ports.contains_key(&destination)
    }

    /// Makes only the answers count in the samples that the workers are now collecting.
    pub(super) const fn note_lost_answers(&mut self, now: Nanos) {
        self.unreliable_until = now.plus_ms(limits::HANDSHAKE_OVERDUE_MS);
    }

    fn record(&mut self, now: Nanos, handshakes: &Handshakes) {
        let Some(records) = self.ports.get_mut(&handshakes.destination) else {
            return self.note_probe(now, handshakes.peer, handshakes.destination.port());
        };

        if handshakes.answer.is_none() && now < self.unreliable_until {
            return;
        }

        let backend = TargetId(handshakes.backend);
        if !records.contains_key(&backend) {
            if self.records >= limits::HANDSHAKE_RECORDS_MAX {
                return;
            }
            self.records += 1;
        }

        let record = records.entry(backend).or_default();
        if handshakes.answer.is_some() && self.verdicts.contains_key(&backend) {
            record.note_recovery(now, handshakes);
        }
        record.add(now, handshakes);
    }

    fn note_probe(&mut self, now: Nanos, peer: u32, port: u16) {
        if self.probes.len() >= limits::SCANNERS_MAX && !self.probes.contains_key(&peer) {
            return;
        }

        let probes = self.probes.entry(peer).or_default();
        probes.retain(|(probed, _)| *probed != port);
        probes.insert(0, (port, now));
        probes.truncate(limits::SCAN_PORTS);
    }

    fn note_answer(&mut self, now: Nanos, handshakes: &Handshakes) -> bool {
        let backend = TargetId(handshakes.backend);
        let key = (backend, handshakes.destination.ip());
        if self.answers.len() < limits::HANDSHAKE_RECORDS_MAX || self.answers.contains_key(&key) {
            self.answers.entry(key).or_default().add(now, handshakes.peer);
        }

        let Some(verdict) = self.verdicts.get_mut(&backend) else { return false };
        if verdict.destination == handshakes.destination {
            self.verdicts.remove(&backend);
            self.recoveries.insert(backend, now);
            return true;
        }

        let is_on_trial = matches!(verdict.phase, Phase::Offered | Phase::Tried(_));
        if is_on_trial {
            verdict.phase = Phase::Readmitted;
        }
        is_on_trial
    }

    /// Reviews the next batch of ports, and returns whether that completes a review of all.
    ///
    /// `kind_of` returns `None` if a backend would get no connections to a port in any case. It could
    /// then never refute a verdict, so its past is forgotten.
    pub(super) fn review(
        &mut self,
        now: Nanos,
        kind_of: impl Fn(TargetId, SocketAddr) -> Option<PortKind>,
    ) -> bool {
        let mut covered = 0;
        while covered < limits::HANDSHAKE_RECORDS_PER_ROUND {
            let after = self.reviewed.map_or(Bound::Unbounded, Bound::Excluded);
            let next = self.ports.range_mut((after, Bound::Unbounded)).next();
            let Some((&destination, records)) = next else {
                self.finish_review(now, kind_of);
                return true;
            };

            let mut records = std::mem::take(records);
            covered += records.len().max(1);
            self.reviewed = Some(destination);
            self.prune(now, destination, &mut records, &kind_of);
            self.review_port(now, destination, &mut records, &kind_of);
            if records.is_empty() {
                self.ports.remove(&destination);
            } else {
                self.ports.insert(destination, records);
            }
        }
        false
    }

    /// Removes what is too old to count, and the failures of port scans.
    fn prune(
        &mut self,
        now: Nanos,
        destination: SocketAddr,
        records: &mut BTreeMap<TargetId, Record>,
        kind_of: impl Fn(TargetId, SocketAddr) -> Option<PortKind>,
    ) {
        let is_crowded = self.records > limits::HANDSHAKE_RECORDS_MAX / 4 * 3;
        let span_ms =
            if is_crowded { limits::HANDSHAKE_RECENT_MS } else { limits::HANDSHAKE_MEMORY_MS };
        let scans = |peer| self.probes.get(&peer).is_some_and(|it| it.len() == limits::SCAN_PORTS);

        let before = records.len();
        records.retain(|backend, record| {
            self.ignored.remove(&(*backend, destination));
            let Some(kind) = kind_of(*backend, destination) else { return false };
            let recovered = self.recoveries.get(backend).copied();
            record.discard_failures(|peer, seen| {
                Some(seen) <= recovered || kind == PortKind::Unlisted && scans(peer)
            });
            if !record.has_failures() {
                record.suspected = None;
            }
            record.expire(now, span_ms)
        });
        self.records -= before - records.len();
    }

    fn review_port(
        &mut self,
        now: Nanos,
        destination: SocketAddr,
        records: &mut BTreeMap<TargetId, Record>,
        kind_of: impl Fn(TargetId, SocketAddr) -> Option<PortKind>,
    ) {
        if !records.values().any(Record::has_failures) {
            return;
        }

        let port = Comparison::new(now, records, |backend| self.is_silent_at(backend, destination));
        for (&backend, record) in records {
            let on_all_ports = self.answers.get(&(backend, destination.ip())).copied();
            let is_unlisted = kind_of(backend, destination) == Some(PortKind::Unlisted);
            let defence = on_all_ports.filter(|_| is_unlisted).unwrap_or(record.answers);
            let evidence = record.weigh(now, backend, &port, &defence);

            let is_sufficient = evidence.is_some_and(|it| it.is_sufficient);
            record.suspected = is_sufficient.then(|| record.suspected.unwrap_or(now));
            let has_stood =
                record.suspected.is_some_and(|it| now.ms_since(it) >= limits::SILENT_AFTER_MS);
            if let Some(evidence) = evidence
                && (has_stood || self.is_silent_at(backend, destination))
            {
                self.convict(backend, destination, evidence, on_all_ports.unwrap_or_default());
            }

            if !is_sufficient && !self.verdicts.contains_key(&backend) {
                let clients = record.ignored_clients(now, &port);
                if !clients.is_empty() {
                    self.ignored.insert((backend, destination), clients);
                }
            }
        }
    }

    fn is_silent_at(&self, backend: TargetId, destination: SocketAddr) -> bool {
        self.verdicts.get(&backend).is_some_and(|it| it.destination == destination)
    }

    fn convict(
        &mut self,
        backend: TargetId,
        destination: SocketAddr,
        evidence: Evidence,
        on_all_ports: Answers,
    ) {
        let permit = match self.verdicts.get(&backend) {
            Some(verdict) if evidence.latest <= verdict.confirmed => return,
            Some(verdict) => verdict.permit.clone(),
            None if self.verdicts.len() >= limits::SILENT_BACKENDS_MAX => return,
            None => TrialPermit::default(),
        };
        let verdict = Verdict {
            destination,
            answers_other_ports: on_all_ports.follow(evidence.since),
            symptom: if evidence.resets { Symptom::Reset } else { Symptom::Unanswered },
            confirmed: evidence.latest,
            // Moving the flows helps nobody if no backend listens on the port.
            phase: if evidence.resets && !evidence.has_alternative {
                Phase::Readmitted
            } else {
                Phase::Waiting
            },
            permit,
        };
        self.verdicts.insert(backend, verdict);
    }

    fn finish_review(
        &mut self,
        now: Nanos,
        kind_of: impl Fn(TargetId, SocketAddr) -> Option<PortKind>,
    ) {
        self.reviewed = None;
        self.answers.retain(|_, it| it.are_remembered(now));
        self.recoveries.retain(|_, at| now.ms_since(*at) < limits::HANDSHAKE_RECENT_MS);
        self.probes.retain(|_, probes| {
            probes.retain(|(_, at)| now.ms_since(*at) < limits::SCAN_WINDOW_MS);
            !probes.is_empty()
        });

        self.verdicts.retain(|backend, verdict| {
            verdict.advance(now);
            now.ms_since(verdict.confirmed) < limits::HANDSHAKE_MEMORY_MS
                && kind_of(*backend, verdict.destination).is_some()
        });
    }

    /// Returns the backends that answer nobody.
    pub(super) fn silent(&self) -> BTreeMap<TargetId, Silent> {
        let silent = |verdict: &Verdict| Silent {
            destination: verdict.destination,
            answers_other_ports: verdict.answers_other_ports,
            symptom: verdict.symptom,
            permit: (verdict.phase != Phase::Readmitted).then(|| verdict.permit.clone()),
        };
        self.verdicts.iter().map(|(backend, it)| (*backend, silent(it))).collect()
    }

    /// Returns the backends and ports that fail for some peers only, with a client of each peer.
    pub(super) const fn ignored(&self) -> &BTreeMap<(TargetId, SocketAddr), Vec<IpAddr>> {
        &self.ignored
    }
}
