//! A worker with its part of one tunnel, and the timing and checking of its rounds.

use super::PACKETS;
use crate::port::{LoopPort, PooledBuf};
use crate::support::frames::{Frames, INSIDE_MAC, Load, OUTSIDE_MAC};
use crate::support::setup::{self, Direction};
use holdfast_crypto::Engine;
use holdfast_datapath::{
    CipherGroup, Controls, Counters, DropReason, Handoff, Metric, SaRef, Tables, Worker,
    WorkerParts,
};
use holdfast_ipsec::{InboundSa, Spd, WorkerLayout};
use holdfast_packet::{BURST, Nanos, PacketBuf, Side, ethernet, ipv4};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The number of packets at the start of a round that are not timed. Sharing starts during them.
const RAMP_PACKETS: u64 = 2_048;

/// The tunnel that all workers of a run have in common.
pub(super) struct Tunnel<'a> {
    pub(super) load: &'a Load,
    /// The frames to encrypt, and those to decrypt.
    pub(super) frames: [Frames; 2],
    pub(super) start: Instant,
}

/// A worker with its part of one tunnel.
pub(super) struct TunnelBench<'a> {
    worker: Worker<LoopPort>,
    controls: Controls,
    tunnel: &'a Tunnel<'a>,
    /// The directions whose SAs this worker has.
    directions: Vec<Direction>,
    /// The packets to encrypt and to decrypt that arrive at this worker in a round.
    arrivals: [usize; 2],
    /// The counters of all workers of the tunnel.
    counters: Vec<Arc<Counters>>,
}

impl<'a> TunnelBench<'a> {
    /// Returns one worker for each item of `arrivals`, with the SAs where a member would put them.
    pub(super) fn workers<const N: usize>(
        tunnel: &'a Tunnel<'a>,
        arrivals: [[usize; 2]; N],
        mut groups: Vec<CipherGroup<PooledBuf>>,
    ) -> [Self; N] {
        let (pair, mask) = (tunnel.load.parameters(0), N as u32 - 1);
        let layout = WorkerLayout::new(mask, false);
        let spi = pair.inbound_spi;
        let mut spd = Spd::new();
        spd.insert(pair.selectors, SaRef { worker: spi.outbound_worker(layout), slot: spi.into() });
        let tables = Arc::new(Tables { generation: 2, spd, ..setup::tables(tunnel.load) });
        let mut handoffs = Handoff::mesh(N as u32).into_iter();
        let mut benches = arrivals.map(|arrivals| {
            let handoff = handoffs.next().expect("one for each worker");
            let placed = [
                (Direction::Encrypt, spi.outbound_worker(layout)),
                (Direction::Decrypt, spi.worker(mask)),
            ];
            let directions =
                placed.iter().filter(|it| it.1 == handoff.own()).map(|it| it.0).collect();
            // A queue that gets fewer packets delivers shorter bursts, and lasts for the whole round.
            let burst = BURST * arrivals[0] / arrivals[0].max(arrivals[1]).max(1);
            let (outside, inside) =
                (LoopPort::new(OUTSIDE_MAC), LoopPort::new(INSIDE_MAC).with_bursts_of(burst));
            let (parts, mut controls) =
                setup::parts(outside, inside, tunnel.load, Box::new(Engine));
            controls.publisher.publish(Arc::clone(&tables));
            let worker =
                Worker::new(WorkerParts { handoff, ..parts }).with_cipher_group(groups.pop());
            Self { worker, controls, tunnel, directions, arrivals, counters: Vec::new() }
        });
        let counters: Vec<_> = benches.iter().map(|it| Arc::clone(it.worker.counters())).collect();
        benches.iter_mut().for_each(|bench| bench.counters.clone_from(&counters));
        benches
    }

    pub(super) fn own_counters(&self) -> Arc<Counters> {
        Arc::clone(self.worker.counters())
    }

    pub(super) fn poll_or_relax(&mut self) {
        let now = Nanos::from_secs(1).plus_ns(self.tunnel.start.elapsed().as_nanos() as u64);
        if self.worker.poll(now).packets == 0 {
            std::hint::spin_loop();
        }
    }

    /// Installs new SAs, so that the same ESP frames are accepted again, and queues a round's frames.
    pub(super) fn fill(&mut self, pool: &mut Vec<PooledBuf>) {
        for direction in &self.directions {
            let command = direction.installation(self.tunnel.load, 0);
            self.controls.commands.push(command).expect("the ring has room");
        }
        self.poll_or_relax();
        while self.controls.events.pop().is_some() {}
        for direction in [Direction::Encrypt, Direction::Decrypt] {
            let (frames, port) =
                (&self.tunnel.frames[direction as usize], self.worker.port_mut(direction.from()));
            (0..self.arrivals[direction as usize])
                .for_each(|n| port.put(frames.get(n % frames.len()), pool));
            port.ready();
        }
    }

    /// Returns the number of packets that the tunnel's workers have lost because one of them stalled.
    pub(super) fn lost(&self) -> u64 {
        let reasons = [DropReason::HelperStalled, DropReason::HandoffFull];
        self.counters.iter().flat_map(|it| reasons.map(|reason| it.dropped(reason))).sum()
    }

    /// Returns the number of packets that the tunnel's workers have forwarded.
    fn forwarded(&self) -> u64 {
        self.counters.iter().map(|it| it.metric(Metric::Sealed) + it.metric(Metric::Opened)).sum()
    }

    fn finished(&self) -> u64 {
        self.forwarded() + self.lost()
    }

    fn poll_until(&mut self, finished: u64) {
        let start = Instant::now();
        while self.finished() < finished {
            // Reading the other worker's counters takes them out of its cache.
            (0..4).for_each(|_| self.poll_or_relax());
            assert!(start.elapsed().as_secs() < 10, "lost: {:?}", self.worker.counters());
        }
    }

    /// Runs a round, and returns the duration and the packets of its steady middle part. As many
    /// batches are in progress at the end of that part as at its start.
    pub(super) fn time(&mut self, start_other: impl FnOnce()) -> (Duration, u64) {
        let first = self.finished();
        let end = first + PACKETS as u64;
        start_other();
        self.poll_until(first + RAMP_PACKETS);
        let (start, before) = (Instant::now(), self.forwarded());
        self.poll_until(end - RAMP_PACKETS / 2);
        let measured = (start.elapsed(), self.forwarded() - before);
        self.poll_until(end);
        measured
    }

    /// Runs a round in which the clock stops while the other worker runs the cipher.
    pub(super) fn time_in_lockstep(&mut self, helped: impl Fn() -> u64) -> (Duration, u64) {
        let (first, per_poll) =
            (helped(), BURST * self.arrivals.iter().filter(|it| **it > 0).count());
        let mut busy = Duration::ZERO;
        for offered in (0..=PACKETS).step_by(per_poll) {
            while helped() < first + offered as u64 {
                std::hint::spin_loop();
            }
            let start = Instant::now();
            self.poll_or_relax();
            busy += start.elapsed();
        }
        (busy, PACKETS as u64)
    }

    pub(super) fn verify(&mut self, pool: &mut Vec<PooledBuf>) {
        let mut peer = InboundSa::new(&self.tunnel.load.mirrored(0), 0, u64::MAX);
        for side in Side::ALL {
            let first = pool.len();
            self.worker.port_mut(side).take_sent(pool);
            let numbers = pool[first..].iter_mut().map(|buf| {
                let packet = &mut buf.bytes_mut()[ethernet::HEADER_LEN..];
                match side {
                    Side::Outside => {
                        peer.open(&mut packet[ipv4::HEADER_LEN..]).expect("valid ESP").sequence
                    }
                    Side::Inside => {
                        ipv4::View::parse(packet).expect("IPv4").identification().into()
                    }
                }
            });
            assert!(numbers.is_sorted(), "packets were reordered on the {side:?} port");
        }
    }
}
