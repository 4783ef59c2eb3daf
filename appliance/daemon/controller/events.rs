//! Logs the member's events as structured log lines.
//!
//! A failover produces one event per SA on every member. The journal would drop a burst of
//! thousands of lines, including the line about the failover itself. Therefore only the first few
//! events of each kind are logged, and the rest are summarized.

use super::target_names::TargetNames;
use crate::common::log;
use crate::common::plural::counted;
use crate::config::Config;
use holdfast_member::MemberEvent;
use holdfast_packet::Nanos;
use std::mem::{Discriminant, discriminant};

/// The maximum number of log lines per event kind in [`PERIOD_MS`]. The journal accepts 10000 lines
/// per service in 30 seconds.
const LINES_PER_KIND_MAX: u32 = 20;
/// The length of one period of the rate limit for event log lines.
const PERIOD_MS: u64 = 1_000;

/// An event logger with a rate limit for each kind of event.
#[derive(Debug, Default)]
pub(super) struct EventLog {
    period_ends: Nanos,
    kinds: Vec<KindCounts>,
    pub(super) targets: TargetNames,
}

/// The numbers of logged and omitted events of one kind in the current rate-limiting period.
#[derive(Debug)]
struct KindCounts {
    of: Discriminant<MemberEvent>,
    written: u32,
    omitted: u32,
    last: MemberEvent,
}

impl EventLog {
    /// Creates an event logger that knows the names of the targets with which the member starts.
    pub(super) fn new(config: &Config) -> Self {
        let mut log = Self::default();
        let targets = config.traffic.iter().flat_map(|traffic| &traffic.targets);
        log.targets.set(targets.map(|target| target.name.as_str()));
        log
    }

    /// Logs a cluster member's event, or only counts it if its kind has reached the rate limit.
    pub(super) fn write(&mut self, now: Nanos, mut event: MemberEvent) {
        self.targets.fill_in(&mut event);
        self.handle_timeout(now);
        if self.is_within_limit(&event) {
            log(&event);
        }
    }

    /// Logs a summary of the events that the rate limit omitted, once the rate-limiting period has
    /// ended.
    pub(super) fn handle_timeout(&mut self, now: Nanos) {
        if now < self.period_ends {
            return;
        }
        self.period_ends = now.plus_ms(PERIOD_MS);
        let limited = self.kinds.drain(..).filter(|kind| kind.omitted > 0);
        for KindCounts { omitted: left_out, last, .. } in limited {
            log::info!(
                event = "more_of_a_kind",
                left_out,
                "omitted {} from the log to limit its rate; the last was: {last}",
                counted(left_out, "similar event")
            );
        }
    }

    fn is_within_limit(&mut self, event: &MemberEvent) -> bool {
        let of = discriminant(event);
        let Some(kind) = self.kinds.iter_mut().find(|kind| kind.of == of) else {
            self.kinds.push(KindCounts { of, written: 1, omitted: 0, last: event.clone() });
            return true;
        };
        let has_room = kind.written < LINES_PER_KIND_MAX;
        if has_room {
            kind.written += 1;
        } else {
            kind.omitted = kind.omitted.saturating_add(1);
            kind.last = event.clone();
        }
        has_room
    }
}

/// Logs one event. Ownership changes and events that need an operator's attention are warnings.
fn log(event: &MemberEvent) {
    match event {
        MemberEvent::OwnershipTaken { owner, previous, child_sas } => log::warn!(
            event = "ownership_taken",
            member = owner.member.0,
            incarnation = owner.incarnation.0,
            epoch = owner.epoch.0,
            previous = previous.map(|owner| owner.member.0),
            child_sas,
            "{event}"
        ),
        MemberEvent::KeysSpent { child_sas } => {
            log::warn!(event = "keys_spent", child_sas, "{event}");
        }
        MemberEvent::DirectConnectionsReset { connections } => {
            log::warn!(event = "direct_connections_reset", connections, "{event}");
        }
        MemberEvent::OwnershipLost { owner, .. } => log::warn!(
            event = "ownership_lost",
            member = owner.member.0,
            epoch = owner.epoch.0,
            "{event}"
        ),
        MemberEvent::OwnerChanged { owner } => log::info!(
            event = "owner_changed",
            member = owner.member.0,
            epoch = owner.epoch.0,
            "{event}"
        ),
        MemberEvent::OwnerFailed { owner, cause, detected_in_ms } => log::warn!(
            event = "owner_failed",
            member = owner.member.0,
            epoch = owner.epoch.0,
            cause = cause.name(),
            detected_in_ms,
            "{event}"
        ),
        MemberEvent::NoSuccessor { address, missing } => {
            log::warn!(event = "no_successor", %address, missing, "{event}");
        }
        MemberEvent::SuccessorReady { address, ready } => {
            log::info!(event = "successor_ready", %address, ready, "{event}");
        }
        MemberEvent::LeaderChanged { term, leader } => log::info!(
            event = "leader_changed",
            term,
            leader = leader.map(|leader| leader.0),
            "{event}"
        ),
        MemberEvent::SaEstablished { spi, ike, connection, peer } => log::info!(
            event = "sa_established",
            %spi,
            ike_spi = %ike,
            connection,
            %peer,
            "{event}"
        ),
        MemberEvent::SaRemoved { spi } => {
            log::info!(event = "sa_removed", %spi, "{event}");
        }
        MemberEvent::SaRenewing { spi, urgent } => {
            log::info!(event = "sa_renewing", %spi, urgent, "{event}");
        }
        MemberEvent::KeyRead { connection, reading } => {
            log::info!(event = "key_read", connection, reading, "{event}");
        }
        MemberEvent::Initiated { connection, ike } => {
            log::info!(event = "dialled", connection, ike_spi = %ike, "{event}");
        }
        MemberEvent::InitiationFailed { connection, address, reason } => {
            log::warn!(event = "not_dialled", connection, peer = %address, reason, "{event}");
        }
        MemberEvent::SequenceEnd { spi } => {
            log::warn!(event = "sequence_end", %spi, "{event}");
        }
        MemberEvent::VolumeSpent { spi } => {
            log::warn!(event = "volume_spent", %spi, "{event}");
        }
        MemberEvent::TargetUp { target, name, mac } => log::info!(
            event = "target_up",
            target_id = target.0,
            target_name = name,
            %mac,
            "{event}"
        ),
        MemberEvent::TargetDown { target, name } => {
            log::warn!(event = "target_down", target_id = target.0, target_name = name, "{event}")
        }
        MemberEvent::TargetDraining { target, name, draining } => log::info!(
            event = "target_draining",
            target_id = target.0,
            target_name = name,
            draining,
            "{event}"
        ),
        MemberEvent::TargetSilent { target, destination: Some(_) } => {
            log::warn!(event = "target_silent", target_name = target, "{event}");
        }
        MemberEvent::TargetSilent { target, .. } => {
            log::info!(event = "target_silent_ended", target_name = target, "{event}");
        }
        MemberEvent::TargetVacated { target, .. } => {
            log::warn!(event = "target_vacated", target, target_name = target, "{event}");
        }
        MemberEvent::FailOpen { active: true, .. } => log::warn!(event = "fail_open", "{event}"),
        MemberEvent::FailOpen { .. } => log::info!(event = "fail_open_ended", "{event}"),
        MemberEvent::NatPortsExhausted { address, identity, ports, .. } => {
            log::warn!(event = "nat_ports_exhausted", %address, %identity, ports, "{event}");
        }
        MemberEvent::FlowTableFull { worker } => {
            log::warn!(event = "flow_table_full", worker, "{event}");
        }
        MemberEvent::AddressConflict(conflict) => log::warn!(
            event = "address_conflict",
            address = %conflict.address,
            mac = %conflict.used,
            other_mac = %conflict.other,
            "{event}"
        ),
        MemberEvent::TargetStanding { target, name, open, quarters } => log::info!(
            event = "target_standing",
            target_id = target.0,
            target_name = name,
            open,
            quarters,
            "{event}"
        ),
        MemberEvent::BackendChecked { service, target, passes } => {
            log::info!(event = "service_check", service, target_name = target, passes, "{event}");
        }
        MemberEvent::TargetAcknowledged { target, name, epoch } => log::info!(
            event = "target_acknowledged",
            target_id = target.0,
            target_name = name,
            epoch = epoch.0,
            "{event}"
        ),
        MemberEvent::TargetRefused { target, name, epoch, known } => log::warn!(
            event = "target_refused",
            target_id = target.0,
            target_name = name,
            epoch = epoch.0,
            known_epoch = known.0,
            "{event}"
        ),
        MemberEvent::AddressClaimed { address, by, .. } => {
            log::warn!(event = "address_claimed", %address, %by, "{event}");
        }
        MemberEvent::HealthChanged { fault, present: true } => {
            log::warn!(event = "member_unhealthy", %fault, "{event}");
        }
        MemberEvent::HealthChanged { fault, present: false } => {
            log::info!(event = "member_recovered", %fault, "{event}");
        }
        MemberEvent::SteppedDown { fault } => {
            log::warn!(event = "stepped_down", %fault, "{event}");
        }
        MemberEvent::MarksStalled => {
            let fault = "no majority confirms its inbound sequence numbers";
            log::warn!(event = "stepped_down", fault, "{event}");
        }
        MemberEvent::HandoverStarted { to, .. } => {
            log::info!(event = "handover_started", to = to.0, "{event}");
        }
        MemberEvent::HandoverFailed { to, .. } => {
            log::warn!(event = "handover_failed", to = to.0, "{event}");
        }
        MemberEvent::HandoverDone { owner, took_us, passed_on_us, frames } => log::info!(
            event = "handover_done",
            to = owner.member.0,
            took_us,
            passed_on_us,
            frames,
            "{event}"
        ),
        MemberEvent::PeerRefused(refused) => log::warn!(
            event = "peer_refused",
            peer = %refused.peer,
            identity = refused.identity,
            connection = refused.connection,
            reason = refused.reason,
            count = refused.count,
            "{event}"
        ),
        MemberEvent::AccessDenied { connection, identity, flow } => {
            log::info!(event = "access_denied", connection, identity, flow, "{event}");
        }
        MemberEvent::ProbeChanged { connection, is_up: false } => {
            log::warn!(event = "tunnel_probe_failed", connection, "{event}");
        }
        MemberEvent::ProbeChanged { connection, .. } => {
            log::info!(event = "tunnel_probe_answered", connection, "{event}");
        }
        MemberEvent::MemberMessageRefused { from, .. } => {
            log::warn!(event = "peer_message_refused", from = from.0, "{event}");
        }
        MemberEvent::SasOrdered { ike_sas, child_sas, left, .. } => {
            log::info!(event = "sas_ordered", ike_sas, child_sas, left, "{event}");
        }
        MemberEvent::CrlUpdated { ca, url, revoked } => {
            log::info!(event = "crl_updated", ca, url, revoked, "{event}");
        }
        MemberEvent::CrlDownloadFailed { ca, url, .. } => {
            log::warn!(event = "crl_download_failed", ca, url, "{event}");
        }
        MemberEvent::BgpUp { name, peer_id } => {
            log::info!(event = "bgp_up", neighbor = name, peer_id, "{event}");
        }
        MemberEvent::BgpDown { name, peer_id, reason } => {
            log::warn!(event = "bgp_down", neighbor = name, peer_id, reason, "{event}");
        }
        MemberEvent::BgpPrefixIgnored { name, peer_id, prefix, .. } => {
            log::warn!(event = "bgp_prefix_ignored", neighbor = name, peer_id, prefix, "{event}");
        }
        MemberEvent::SettingsUsed { generation } => {
            log::info!(event = "configuration", revision = generation, "{event}");
        }
        MemberEvent::SettingsUnusable { generation, .. } => {
            log::error!(event = "configuration", revision = generation, "{event}");
        }
        MemberEvent::SettingsRefused { .. } => {
            log::warn!(event = "configuration", "{event}");
        }
        MemberEvent::LeaseRegained => log::info!(event = "lease_regained", "{event}"),
        other => log::warn!(event = "member", "{other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::event_log::{EventHistory, Recorder};
    use crate::config::target_id;
    use holdfast_api::{Event, EventsRequest};
    use holdfast_cluster::{Epoch, TargetId};
    use holdfast_ipsec::Spi;
    use holdfast_packet::MacAddr;
    use tracing_subscriber::layer::SubscriberExt;

    /// Returns the placeholder name that an event has for a backend server that is not in the
    /// member's configuration.
    fn unknown() -> String {
        "(unknown)".to_owned()
    }

    /// Returns what is logged for `events`, including the summary of omitted events.
    fn logged(log: &mut EventLog, events: Vec<MemberEvent>) -> Vec<Event> {
        let recorder = Recorder::default();
        let mut history = EventHistory::new(recorder.clone());
        tracing::subscriber::with_default(tracing_subscriber::registry().with(recorder), || {
            let now = log.period_ends;
            events.into_iter().for_each(|event| log.write(now, event));
            log.handle_timeout(now.plus_ms(PERIOD_MS));
        });
        history.drain_queue(0);
        history.page(&EventsRequest::default(), 0).events
    }

    #[test]
    fn logged_events_name_a_backend_server_even_after_its_removal_from_the_configuration() {
        let (target, epoch) = (TargetId(target_id("web1")), Epoch(7));
        let events = vec![
            MemberEvent::TargetUp { target, name: unknown(), mac: MacAddr([2, 0, 0, 0, 0, 1]) },
            MemberEvent::TargetDown { target, name: unknown() },
            MemberEvent::TargetStanding { target, name: unknown(), open: true, quarters: 4 },
            MemberEvent::TargetAcknowledged { target, name: unknown(), epoch },
            MemberEvent::TargetRefused { target, name: unknown(), epoch, known: Epoch(8) },
            MemberEvent::TargetDraining { target, name: unknown(), draining: true },
        ];
        let mut log = EventLog::default();
        for configured in [["web1", "web2"], ["web2", "web3"]] {
            log.targets.set(configured);
            let lines = logged(&mut log, events.clone());
            assert_eq!(lines.len(), events.len());
            for Event { message, fields, .. } in lines {
                assert!(message.contains("target web1"), "{message}");
                assert!(!message.contains(&target.to_string()), "{message}");
                assert_eq!(fields["target_name"], "web1");
                assert_eq!(fields["target_id"], target.to_string());
            }
        }
    }

    #[test]
    fn log_summary_of_rate_limited_events_names_the_backend_server() {
        let mut log = EventLog::default();
        log.targets.set(["web1"]);
        let down = MemberEvent::TargetDown { target: TargetId(target_id("web1")), name: unknown() };
        let summary = logged(&mut log, vec![down; 21]).pop().unwrap().message;
        let start =
            "omitted 1 similar event from the log to limit its rate; the last was: target web1 ";
        assert!(summary.starts_with(start), "{summary}");
    }

    #[test]
    fn event_logging_is_rate_limited_separately_for_each_kind() {
        let mut log = EventLog::default();
        let now = Nanos::from_secs(1);
        log.handle_timeout(now);
        let removed = |spi| MemberEvent::SaRemoved { spi: Spi::new(spi).unwrap() };
        let written = (1_000..6_000).filter(|&spi| log.is_within_limit(&removed(spi))).count();
        assert_eq!(written, 20);
        assert!(log.is_within_limit(&MemberEvent::LeaseLost));
        let omitted: Vec<_> = log.kinds.iter().map(|kind| kind.omitted).collect();
        assert_eq!((omitted, &log.kinds[0].last), (vec![4_980, 0], &removed(5_999)));

        log.handle_timeout(now.plus_ms(999));
        assert!(!log.is_within_limit(&removed(999)), "the same second");
        log.handle_timeout(now.plus_ms(1_000));
        assert!(log.is_within_limit(&removed(999)), "the next one");
    }
}
