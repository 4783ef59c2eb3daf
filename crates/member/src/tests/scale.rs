//! Failover with many SAs.

use super::*;
use crate::testing::{FIRST_SPI, disk_with, work};
use crate::{Connection, MemberEvent, Walk};
use holdfast_cluster::{Command, limits::COMMAND_BYTES_MAX};
use holdfast_crypto::SecretBytes;
use holdfast_datapath::{WorkerCommand, WorkerEvent};
use holdfast_ipsec::Spi;
use holdfast_packet::FlowKey;
use holdfast_replica::{Compaction, LogEntry, Recovered, WriteBatch};
use std::collections::VecDeque;

const SAS: u32 = 1_000;

/// Returns a member's stored state with `SAS` IKE SAs, each with one Child SA.
fn full_disk() -> Recovered {
    disk_with(SAS)
}

/// Returns a member's stored state with `sas` Child SAs spread over `ike_sas` IKE SAs.
fn disk(ike_sas: u32, sas: u32) -> Recovered {
    disk_of(ike_sas, 0..sas)
}

#[test]
fn standby_installs_every_sa_once_in_batches_and_without_sequence_numbers() {
    let mut now = Nanos::from_secs(1);
    let mut member = Member::new(config(), full_disk(), [3; 32], now).unwrap();
    // A member cannot own during its boot quarantine, but it can install its SAs.
    assert!(!member.sas.are_warm() && !member.own_fitness().warm);
    let mut installed = Vec::new();
    loop {
        let before = installed.len();
        for output in std::iter::from_fn(|| member.poll_output()) {
            let Output::Worker { worker, command } = output else { continue };
            match command {
                WorkerCommand::InstallInbound(sa) => {
                    assert_eq!((worker, sa.volume_limit()), (sa.spi().worker(1), 0))
                }
                WorkerCommand::InstallOutbound { id, sa } => {
                    assert_eq!((worker, sa.remaining()), (id.worker(1) ^ 1, 0));
                    installed.push(id.get());
                }
                _ => {}
            }
        }
        assert!(installed.len() - before <= limits::WARM_CHILDREN_PER_ROUND);
        let Some(due) = member.sas.installation_due() else { break };
        now = now.max(due);
        member.handle_timeout(now);
    }
    assert!(member.sas.are_warm() && now < Nanos::from_ms(1_400), "{now:?}");
    assert_eq!(installed, Vec::from_iter(FIRST_SPI..FIRST_SPI + SAS));
    assert_eq!(member.state().owner().unwrap().member, MemberId(9), "not the owner yet");
}

#[test]
fn failover_only_gives_the_installed_sas_their_numbers_before_the_workers_serve() {
    use WorkerCommand::{Resume, Serve, Transmit};
    let mut commands = worker_commands(&mut new_owner(&mut Nanos::from_secs(1)));
    commands.retain(|command| !matches!(command, Transmit { .. }));
    let [Resume { sas, .. }, Resume { .. }, Serve, Serve] = &commands[..] else {
        panic!("{commands:?}")
    };
    assert!(sas.iter().map(|sa| sa.id.get()).eq(FIRST_SPI..FIRST_SPI + SAS));
    assert!(
        sas.iter().all(|sa| sa.outbound == holdfast_ipsec::SequenceRange::new(4_097, 8_193)),
        "{:?}",
        sas[0]
    );
}

#[test]
fn node_that_stops_being_active_keeps_its_sas_dormant_and_is_ready_at_once() {
    let mut now = Nanos::from_secs(1);
    let mut member = new_owner(&mut now);
    worker_commands(&mut member);
    member.relinquish(now, crate::LossCause::Leadership);
    let commands = worker_commands(&mut member);
    assert!(
        matches!(
            commands[..],
            [
                WorkerCommand::StandBy,
                WorkerCommand::StandBy,
                WorkerCommand::ForgetFlows,
                WorkerCommand::ForgetFlows
            ]
        ),
        "{commands:?}"
    );
    assert_eq!(member.sas.installation_due(), None);
}

/// Returns a test member that has just become the owner (active node).
fn new_owner(now: &mut Nanos) -> Member {
    new_owner_with(full_disk(), now)
}

fn new_owner_with(disk: Recovered, now: &mut Nanos) -> Member {
    let mut member = Member::new(config(), disk, [3; 32], *now).unwrap();
    while member.cx.ownership.owner().is_none() {
        for command in carry_out_for_workers(&mut member, *now) {
            assert!(!matches!(command, WorkerCommand::Serve), "nothing to serve yet");
        }
        if member.cx.ownership.owner().is_none() {
            *now = next_moment(&member, *now);
            member.handle_timeout(*now);
        }
    }
    member
}

/// Completes a single member's disk writes until it becomes the active node or is idle, and returns
/// the worker commands issued until then.
fn carry_out_for_workers(member: &mut Member, now: Nanos) -> Vec<WorkerCommand> {
    let mut commands = Vec::new();
    while member.cx.ownership.owner().is_none() {
        let mut persisted = None;
        while let Some(output) = member.poll_output() {
            match output {
                Output::Persist(batch) => persisted = Some(batch.number),
                Output::Worker { command, .. } => commands.push(command),
                _ => {}
            }
        }
        let Some(number) = persisted else { break };
        member.handle(now, Input::Persisted(number));
    }
    commands
}

fn worker_commands(member: &mut Member) -> Vec<WorkerCommand> {
    let outputs = std::iter::from_fn(|| member.poll_output());
    let commands = outputs.filter_map(|output| match output {
        Output::Worker { command, .. } => Some(command),
        _ => None,
    });
    commands.collect()
}

#[test]
fn workers_are_told_to_forward_only_after_the_leader_lease_is_held_even_without_sas() {
    let mut now = Nanos::from_secs(1);
    let mut member = Member::new(config(), disk(1, 0), [3; 32], now).unwrap();
    let mut leased = false;
    let mut served = 0;
    while served == 0 {
        while let Some(output) = member.poll_output() {
            match output {
                Output::Persist(batch) => member.handle(now, Input::Persisted(batch.number)),
                Output::Lease(until) => leased = now < until,
                Output::Worker { command: WorkerCommand::Serve, .. } => {
                    assert!(leased, "workers without a lease would drop the buffered frames");
                    served += 1;
                }
                _ => {}
            }
        }
        now = next_moment(&member, now);
        member.handle_timeout(now);
    }
    assert_eq!(served, 2);
}

/// The current and peak size of the Raft log after its last checkpoint.
#[derive(Default)]
struct LogSize {
    entries: usize,
    bytes: usize,
    entries_max: usize,
    bytes_max: usize,
    checkpoints: usize,
    snapshot_bytes_max: usize,
}

impl LogSize {
    fn store(&mut self, batch: &WriteBatch) {
        let bytes =
            |entries: &[LogEntry]| entries.iter().map(|entry| entry.data.len()).sum::<usize>();
        if let Some(checkpoint) = &batch.checkpoint {
            // The code that stores a snapshot also encodes it.
            assert!(!checkpoint.snapshot.data.is_empty());
            (self.entries, self.bytes) = (checkpoint.entries.len(), bytes(&checkpoint.entries));
            self.checkpoints += 1;
            self.snapshot_bytes_max = self.snapshot_bytes_max.max(checkpoint.snapshot.data.len());
        }
        self.entries += batch.entries.len();
        self.bytes += bytes(&batch.entries);
        self.entries_max = self.entries_max.max(self.entries);
        self.bytes_max = self.bytes_max.max(self.bytes);
    }
}

/// Processes a member's outputs as the disk and the workers would, and removes from `asked` each SA
/// that receives sequence numbers.
fn serve(member: &mut Member, now: Nanos, log: &mut LogSize, asked: &mut BTreeSet<Spi>) {
    loop {
        let mut persisted = None;
        while let Some(output) = member.poll_output() {
            match output {
                Output::Persist(batch) => {
                    log.store(&batch);
                    persisted = Some(batch.number);
                }
                Output::Worker { command: WorkerCommand::Grant { id, .. }, .. } => {
                    asked.remove(&id);
                }
                _ => {}
            }
        }
        let Some(number) = persisted else { return };
        member.handle(now, Input::Persisted(number));
    }
}

/// Checks, by counts and not by times, that the log and queues of 100,000 SAs stay bounded: no
/// retained state may grow with the amount of work done.
#[test]
fn log_and_queues_of_a_hundred_thousand_sas_under_load_stay_within_their_bounds() {
    const MANY: u32 = 100_000;
    const ROUNDS: usize = 10;
    let mut now = Nanos::from_secs(1);
    let mut member = Member::new(config(), disk(1, MANY), [3; 32], now).unwrap();
    let (mut log, mut asked) = (LogSize::default(), BTreeSet::new());
    let mut step = |member: &mut Member, asked: &mut BTreeSet<Spi>| {
        serve(member, now, &mut log, asked);
        now = next_moment(member, now);
        member.handle_timeout(now);
        now
    };
    while member.cx.ownership.owner().is_none() || !member.sas.are_loaded() {
        step(&mut member, &mut asked);
    }
    let spis: Vec<Spi> = member.state().children().map(|c| c.parameters.inbound_spi).collect();
    assert_eq!(spis.len(), MANY as usize);
    for _ in 0..ROUNDS {
        asked.extend(&spis);
        for few in spis.chunks(4_096) {
            let now = step(&mut member, &mut asked);
            for id in few.iter().copied() {
                let event =
                    WorkerEvent::RangeLow { id, next: 1, remaining: 0, bytes: 0, rate_pps: 100 };
                member.handle(now, Input::Worker { worker: id.worker(1), event });
            }
            for (name, length, bound) in member.queues() {
                assert!(length <= bound, "{name}: {length}");
            }
        }
        while !asked.is_empty() {
            step(&mut member, &mut asked);
        }
        assert_eq!(member.sas.outstanding_grants(), 0, "nothing is kept of what was answered");
    }
    let rule = Compaction::default();
    assert!(log.checkpoints > 0, "the load is enough to meet the bound");
    let allowed = rule.bytes.max(log.snapshot_bytes_max as u64);
    assert!(log.bytes_max as u64 <= allowed + COMMAND_BYTES_MAX as u64, "{}", log.bytes_max);
    assert!(log.entries_max as u64 <= rule.entries + rule.retained_entries, "{}", log.entries_max);
}

/// Completes the disk writes of a single-member cluster under test, and returns the member's log
/// events.
fn carry_out(member: &mut Member, now: Nanos) -> Vec<MemberEvent> {
    let mut events = Vec::new();
    loop {
        let mut persisted = None;
        while let Some(output) = member.poll_output() {
            match output {
                Output::Persist(batch) => persisted = Some(batch.number),
                Output::Event(event) => events.push(event),
                _ => {}
            }
        }
        let Some(number) = persisted else { return events };
        member.handle(now, Input::Persisted(number));
    }
}

#[test]
fn unrestorable_replicated_ike_sas_are_kept_for_a_while_with_a_reason_and_then_deleted() {
    let mut now = Nanos::from_secs(1);
    let mut member = Member::new(config(), full_disk(), [3; 32], now).unwrap();
    let mut events = Vec::new();
    let mut run_until = |member: &mut Member, now: &mut Nanos, end: Nanos| {
        while *now < end {
            events.extend(carry_out(member, *now));
            *now = member.next_deadline().unwrap().clamp(*now, end);
            member.handle_timeout(*now);
        }
        std::mem::take(&mut events)
    };
    let events = run_until(&mut member, &mut now, Nanos::from_secs(3));
    let state = member.state();
    assert_eq!((state.inherited(), state.held().count()), (0, SAS as usize), "none is lost");
    let (_, hold) = state.held().next().unwrap();
    assert!(hold.reason.contains("cannot be restored"), "{}", hold.reason);
    assert_eq!(hold.keep_ms, limits::HOLD_FAILED_MS);
    let current = events.iter().filter(|event| matches!(event, MemberEvent::StoreCurrent { .. }));
    assert_eq!(current.count(), 1);

    let end = now.plus_ms(limits::HOLD_FAILED_MS + 1_000);
    run_until(&mut member, &mut now, end);
    let state = member.state();
    assert_eq!(
        (state.held().count(), state.records()),
        (0, 0),
        "the held records are deleted in the end"
    );
}

/// The Raft log entries that a single member has proposed to take over an earlier owner's SA
/// records.
struct Proposed {
    /// The time and the number of SA records of each log entry that transfers records to the new
    /// owner.
    carried: Vec<(Nanos, usize)>,
    /// The number of Raft log entries that have transferred SA records to the new owner since the
    /// last request for sequence numbers.
    since: usize,
}

impl Proposed {
    fn note(&mut self, now: Nanos, batch: &WriteBatch) {
        for entry in &batch.entries {
            if let Ok(Command::AdoptRecords { ike_sas, children, .. }) =
                Command::decode(&entry.data)
            {
                self.carried.push((now, ike_sas.len() + children.len()));
                self.since += 1;
            }
        }
    }
}

/// Checks that other log entries are committed while a new owner takes over the records of 100,000
/// SAs. A request for sequence numbers waits for at most one batch of records, and there are pauses
/// between the batches.
#[test]
fn taking_over_replicated_sas_after_failover_does_not_delay_sequence_number_reservations() {
    const MANY: u32 = 100_000;
    const COMMIT_MS: u64 = 1;
    let mut now = Nanos::from_secs(1);
    let mut member = Member::new(config(), disk(1, MANY), [3; 32], now).unwrap();
    let mut proposed = Proposed { carried: Vec::new(), since: 0 };
    let mut stored: VecDeque<(Nanos, u64)> = VecDeque::new();
    let (mut asked, mut waits_ms): (Option<(Spi, Nanos)>, Vec<u64>) = (None, Vec::new());
    let (end, mut next_request) = (now.plus_ms(3_000), now);
    while now < end {
        while let Some(output) = member.poll_output() {
            match output {
                Output::Persist(batch) => {
                    proposed.note(now, &batch);
                    stored.push_back((now.plus_ms(COMMIT_MS), batch.number));
                }
                Output::Worker { command: WorkerCommand::Grant { id, .. }, .. } => {
                    let (spi, at) = asked.take().expect("asked for");
                    assert_eq!(spi, id);
                    assert!(proposed.since <= 1, "{} batches before it", proposed.since);
                    waits_ms.push(now.ms_since(at));
                }
                _ => {}
            }
        }
        let carries = member.state().inherited() > 0 && member.sas.are_loaded();
        if carries && asked.is_none() && !proposed.carried.is_empty() && next_request <= now {
            // More frequent requests would wait for a long batch, whatever the adoption does.
            next_request = now.plus_ms(3 + 1_000 / limits::GRANTS_PER_S_BUSY);
            let id = Spi::new(1_000 + waits_ms.len() as u32).unwrap();
            let event =
                WorkerEvent::RangeLow { id, next: 1, remaining: 0, bytes: 0, rate_pps: 100 };
            (asked, proposed.since) = (Some((id, now)), 0);
            member.handle(now, Input::Worker { worker: id.worker(1), event });
            continue;
        }
        match stored.pop_front_if(|(at, _)| *at <= now) {
            Some((_, number)) => member.handle(now, Input::Persisted(number)),
            None => {
                let due = member.next_deadline().unwrap();
                let written = stored.front().map_or(end, |(at, _)| *at);
                now = due.min(written).clamp(now, end);
                member.handle_timeout(now);
            }
        }
    }
    assert_eq!(member.state().inherited(), 0, "all of them in {end:?}");
    let carried: usize = proposed.carried.iter().map(|(_, records)| records).sum();
    assert_eq!(carried, MANY as usize, "each once; the IKE SA is held");
    for pair in proposed.carried.windows(2) {
        assert!(pair[1].0 >= pair[0].0.plus_ms(limits::ADOPT_PAUSE_MS));
    }
    assert!(proposed.carried.iter().all(|(_, records)| *records <= limits::ADOPTED_PER_BATCH));
    let most_ms = limits::GRANT_BATCH_MS + 2 * COMMIT_MS;
    assert!(waits_ms.len() > 50 && waits_ms.iter().all(|ms| *ms <= most_ms), "{waits_ms:?}");
}

#[test]
fn outbound_connections_are_listed_in_pages_and_an_error_hint_names_only_the_first_ones() {
    let mut now = Nanos::from_secs(1);
    let mut member = new_owner(&mut now);
    let connection = |number: usize| {
        Connection::new(&format!("site{number:04}"), SecretBytes::from(&b"key"[..]))
            .with(|it| it.remote_addresses = vec![std::net::IpAddr::from([203, 0, 113, 9]).into()])
    };
    let connections = (0..=limits::INITIATOR_LIST_MAX).map(connection).collect();
    let shared = crate::SharedConfig { connections, ..settings::empty() };
    let purpose = crate::ReadingPurpose::InForce(1);
    let mut prepared = crate::Basis::of(&member.cx).unwrap().prepare(purpose, shared);
    member.use_settings(now, 1, &mut prepared);
    for _ in 0..limits::INITIATOR_LIST_MAX / limits::INITIATORS_PER_ROUND {
        member.initiator.advance(&mut member.cx, &mut member.ike, now, false);
    }
    let first = member.initiator.replies(&member.cx, None);
    let rest = member.initiator.replies(&member.cx, first.last().map(|it| it.connection.clone()));
    assert_eq!((first.len(), rest.len()), (limits::INITIATOR_LIST_MAX, 1));
    let unknown = member.initiator.start_connection(&member.cx, now, 1, "other".to_owned());
    assert!(unknown.unwrap_err().next_action.ends_with("site0018, site0019, ..."));
}

#[test]
fn changed_connection_metric_reorders_security_policies_in_batches() {
    // Each client has a newer SA of the connection "backup", which carries its traffic while the
    // metrics are equal.
    let backup = |number| ChildSaParameters {
        selectors: child(number).selectors,
        connection: "backup".into(),
        ..child(SAS + number)
    };
    let disk = disk_with_children(u32::MAX, (0..SAS).map(child).chain((0..SAS).map(backup)));
    let mut now = Nanos::from_secs(1);
    let mut member = Member::new(config(), disk, [3; 32], now).unwrap();
    let moved = |member: &Member| {
        let has_moved = |number: &u32| {
            let dst = Ipv4Addr::from_bits(0x0a00_0000 + number);
            let flow = FlowKey { src: COMMON, dst, protocol: 17, src_port: 7, dst_port: 7 };
            sender_of(&member.tables, flow).get() == FIRST_SPI + number
        };
        (0..SAS).filter(has_moved).count()
    };
    assert_eq!(moved(&member), 0);

    // A second change, of another connection, arrives before the first is complete.
    let connection = |name: &str| {
        Connection::new(name, SecretBytes::new(vec![1; 32])).with(|it| {
            it.local_ts = child(0).selectors.local;
            it.remote_ts =
                vec![holdfast_ipsec::TrafficSelector::prefix(Ipv4Addr::new(10, 0, 0, 0), 8)];
        })
    };
    member.cx.config.traffic.as_mut().unwrap().ike.connections = vec![connection("peers")];
    for name in ["backup", "other"] {
        let traffic = member.cx.config.traffic.as_mut().unwrap();
        traffic.ike.connections.push(connection(name).with(|it| it.metric = 1));
        let mut lookups = crate::Lookups::of(&traffic.ike.connections, &traffic.ike.users, 1);
        lookups.tables.compare_with(&traffic.lookups.tables);
        traffic.lookups = lookups.into();
        member.tables.follow(&member.cx.config, member.cx.replica.state(), &mut member.cx.budget);
    }
    let mut before = 0;
    loop {
        let after = moved(&member);
        assert!(after - before <= limits::REVIEW_POLICIES_PER_ROUND, "{before} to {after}");
        assert!(member.tables.is_complete(), "the member can take over meanwhile");
        before = after;
        let Some(due) = member.tables.reload_due() else { break };
        now = now.max(due);
        member.handle_timeout(now);
    }
    assert_eq!(before, SAS as usize);
}

#[test]
fn walks_after_a_snapshot_share_one_budget_across_the_inputs_of_a_turn_and_all_finish() {
    const MANY: usize = 5_000;
    let (mut member, mut now) = (member_of(0..MANY as u32), Nanos::from_secs(1));
    member.reload_records(now);
    let (operator, purpose) = (0, crate::ReadingPurpose::Plan { operator: 0 });
    member
        .settings
        .begin_plan(&mut member.cx, operator, Vec::new(), Default::default(), false)
        .unwrap();
    let outcome = Ok(crate::Basis::of(&member.cx).unwrap().prepare(purpose, settings::empty()));
    member.handle(now, Input::SettingsRead { purpose, outcome });
    let first_batch = work(&member).steps.clone();
    now = now.plus_ms(limits::SWEEP_PAUSE_MS);
    member.handle(now, Input::LinksMoved);
    member.handle_timeout(now);
    assert_eq!(work(&member).steps, first_batch);
    assert!(member.next_deadline().unwrap() <= now, "the next turn follows at once");

    for walk in [Walk::Plans, Walk::NextHops, Walk::Installation, Walk::Policies] {
        while work(&member).steps.get(&walk) < Some(&MANY) {
            now = next_moment(&member, now);
            member.handle_timeout(now);
        }
    }
    assert!(now < Nanos::from_ms(1_100), "{now:?}");
    assert!(work(&member).turn_work_max <= limits::TURN_WORK_MAX);
}

#[test]
fn failover_lists_the_numbers_of_many_sas_within_the_budget_of_each_turn() {
    let sas = 3 * limits::RESUMED_PER_BATCH as u32 + 1;
    let mut member = new_owner_with(disk_with(sas), &mut Nanos::from_secs(1));
    let counts = member.cx.budget.counts();
    assert!(counts.steps[&Walk::Resumption] >= sas as usize);
    assert!(counts.turn_work_max <= limits::TURN_WORK_MAX, "{}", counts.turn_work_max);
    let listed = worker_commands(&mut member).into_iter().find_map(|command| match command {
        WorkerCommand::Resume { sas, .. } => Some(sas),
        _ => None,
    });
    assert!(listed.unwrap().iter().map(|sa| sa.id.get()).eq(FIRST_SPI..FIRST_SPI + sas));
}
