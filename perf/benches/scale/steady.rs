//! Measures steady-state replication for a given number of SAs under full load, in simulated time.
//!
//! The load is 10 million outbound packets per second, spread evenly over all SAs. Inbound packets
//! do not involve the log. As in the datapath, a worker requests more sequence numbers when it has
//! used half of its grant. The member batches the requests, proposes them to the log and grants
//! them. The benchmark counts the log entries and their bytes.

use crate::member::config;
use crate::support::report::Row;
use crate::takeover::disk;
use crate::{cpu_ms, result_row};
use holdfast_datapath::{WorkerCommand, WorkerEvent};
use holdfast_ipsec::Spi;
use holdfast_member::{Input, Member, Output};
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

const PACKETS_PER_SECOND: u64 = 10_000_000;
/// The SPI bits that select one of the member's two workers.
const SPI_MASK: u32 = 1;
const SECONDS: u64 = 10;
/// The simulated time between two checks of how many ESP sequence numbers each SA may still use.
const STEP_US: u64 = 1_000;

/// A worker's sequence number state for one SA.
struct Sa {
    worker: u32,
    out_next: u64,
    out_end: u64,
    out_granted: u64,
    out_asked: bool,
    starved: u64,
}

#[derive(Default)]
struct Log {
    entries: u64,
    bytes: u64,
    items: u64,
    persisted: Option<u64>,
}

pub(crate) fn measure(sas: u32) -> Vec<Row> {
    let mut now = Nanos::from_secs(1);
    let mut member = Member::new(config(), disk(sas), [3; 32], now).expect("a member");
    let (mut known, mut log) = (BTreeMap::new(), Log::default());
    settle(&mut member, now, &mut known, &mut log);
    while known.len() < sas as usize || member.next_deadline().is_some_and(|due| due <= now) {
        now = member.next_deadline().expect("more to do").max(now);
        member.handle_timeout(now);
        settle(&mut member, now, &mut known, &mut log);
    }
    let rate_pps = PACKETS_PER_SECOND / u64::from(sas).max(1);
    stagger(&mut known);
    let (mut owed_out, mut busy) = (0.0f64, 0.0f64);
    let mut log = Log::default();
    for _ in 0..SECONDS * 1_000_000 / STEP_US {
        now = now.plus_ns(STEP_US * 1_000);
        owed_out += rate_pps as f64 * STEP_US as f64 / 1e6;
        let packets = owed_out as u64;
        owed_out -= packets as f64;
        let asks: Vec<(u32, WorkerEvent)> =
            known.iter_mut().filter_map(|(spi, sa)| sa.forward(*spi, packets, rate_pps)).collect();
        let begin = cpu_ms();
        for (worker, event) in asks {
            member.handle(now, Input::Worker { worker, event });
            settle(&mut member, now, &mut known, &mut log);
        }
        if member.next_deadline().is_some_and(|due| due <= now) {
            member.handle_timeout(now);
        }
        settle(&mut member, now, &mut known, &mut log);
        busy += (cpu_ms() - begin) / 1e3;
    }
    let starved: u64 = known.values().map(|sa| sa.starved).sum();
    let per_second = |count: u64| count as f64 / SECONDS as f64;
    let row = |name, value, unit| result_row("steady", sas, name, value, unit);
    vec![
        row("entries per second", per_second(log.entries), "1/s"),
        row("bytes of entries per second", per_second(log.bytes), "bytes/s"),
        row("grants per second", per_second(log.items), "1/s"),
        row("packets that waited for a number", per_second(starved), "1/s"),
        row("controller busy", busy / SECONDS as f64 * 100.0, "% of a core"),
    ]
}

/// Staggers the benchmark's SAs so that they do not all run low on sequence numbers at the same
/// time.
fn stagger(known: &mut BTreeMap<Spi, Sa>) {
    for (at, sa) in known.values_mut().enumerate() {
        let share = at as u64 % 97;
        sa.out_next += (sa.out_end - sa.out_next) * share / 200;
    }
}

impl Sa {
    fn forward(&mut self, id: Spi, packets: u64, rate_pps: u64) -> Option<(u32, WorkerEvent)> {
        let sent = packets.min(self.out_end - self.out_next);
        self.out_next += sent;
        self.starved += packets - sent;
        let remaining = self.out_end - self.out_next;
        let asks = remaining <= self.out_granted / 2 && !self.out_asked;
        self.out_asked |= asks;
        asks.then_some((
            self.worker,
            WorkerEvent::RangeLow { id, next: 1, remaining, bytes: 0, rate_pps },
        ))
    }
}

fn settle(member: &mut Member, now: Nanos, known: &mut BTreeMap<Spi, Sa>, log: &mut Log) {
    loop {
        while let Some(output) = member.poll_output() {
            execute_outputs(output, known, log);
        }
        let Some(number) = log.persisted.take() else { return };
        member.handle(now, Input::Persisted(number));
    }
}

fn execute_outputs(output: Output, known: &mut BTreeMap<Spi, Sa>, log: &mut Log) {
    match output {
        Output::Persist(batch) => {
            log.persisted = Some(batch.number);
            log.entries += batch.entries.len() as u64;
            log.bytes += batch.entries.iter().map(|entry| entry.data.len() as u64).sum::<u64>();
        }
        Output::Worker { worker, command: WorkerCommand::Resume { sas, .. } } => {
            for resumed in sas.iter().filter(|it| {
                it.id.outbound_worker(holdfast_ipsec::WorkerLayout::new(SPI_MASK, false)) == worker
            }) {
                let out_granted = resumed.outbound.len();
                let sa = Sa {
                    worker,
                    out_next: 1,
                    out_end: 1 + out_granted,
                    out_granted,
                    out_asked: false,
                    starved: 0,
                };
                known.insert(resumed.id, sa);
            }
        }
        Output::Worker { command: WorkerCommand::Grant { id, range }, .. } => {
            log.items += 1;
            if let Some(sa) = known.get_mut(&id) {
                sa.out_end += range.len();
                sa.out_granted = sa.out_end - sa.out_next;
                sa.out_asked = false;
            }
        }
        _ => {}
    }
}
