//! A worker with given tables, and its peers, for benchmarks that make their own frames.

use crate::bench::{PACKETS_PER_ROUND, POLL_US, ROUNDS_PER_RUN};
use crate::port::{LoopPort, PooledBuf};
use crate::support::clock::Tsc;
use crate::support::frames::{INSIDE_MAC, Load, OTHER_MAC, OUTSIDE_MAC};
use crate::support::report;
use crate::support::setup::{self, Direction};
use holdfast_crypto::{AeadBurst, Engine};
use holdfast_datapath::{Controls, Tables, Worker};
use holdfast_ipsec::{ChildSaParameters, OutboundSa, SequenceRange};
use holdfast_packet::{BURST, FlowKey, HeapBuf, Nanos, PacketBuf, Side, frame};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Instant;

pub(crate) const PACKETS_PER_RUN: usize = ROUNDS_PER_RUN * PACKETS_PER_ROUND;

/// A worker with both SAs of every pair.
pub(crate) struct Gateway {
    pub(crate) worker: Worker<LoopPort>,
    controls: Controls,
    pub(crate) now: Nanos,
    pool: Vec<PooledBuf>,
}

impl Gateway {
    pub(crate) fn new(
        load: &Load,
        tables: Tables,
        parameters: impl Fn(u32) -> ChildSaParameters,
    ) -> Self {
        Self::with_aead(load, tables, parameters, Box::new(Engine))
    }

    pub(crate) fn with_aead(
        load: &Load,
        tables: Tables,
        parameters: impl Fn(u32) -> ChildSaParameters,
        aead: Box<dyn AeadBurst>,
    ) -> Self {
        let [outside, inside] = [OUTSIDE_MAC, INSIDE_MAC].map(LoopPort::new);
        let (parts, mut controls) = setup::parts(outside, inside, load, aead);
        controls.publisher.publish(Arc::new(Tables { generation: 2, ..tables }));
        let (mut worker, now) = (Worker::new(parts), Nanos::from_secs(1));
        for sa in 0..load.sas {
            for direction in [Direction::Decrypt, Direction::Encrypt] {
                controls
                    .commands
                    .push(direction.installation_of(&parameters(sa), sa))
                    .expect("the ring has room");
            }
            worker.poll(now);
        }
        Self { worker, controls, now, pool: Vec::new() }
    }

    /// Returns the cycles per packet of the median round, and the number of packets forwarded.
    pub(crate) fn offer(&mut self, from: Side, frames: &[Vec<u8>], tsc: Tsc) -> (f64, usize) {
        let (mut rounds, mut sent) = (Vec::new(), 0);
        for round in frames.chunks(PACKETS_PER_ROUND) {
            round.iter().for_each(|frame| self.worker.port_mut(from).put(frame, &mut self.pool));
            self.worker.port_mut(from).ready();
            let start = Instant::now();
            for _ in 0..round.len().div_ceil(BURST) {
                self.now = self.now.plus_us(POLL_US);
                self.worker.poll(self.now);
            }
            rounds.push(tsc.cycles(start.elapsed()) / round.len() as f64);
            for side in [Side::Inside, Side::Outside] {
                sent += self.worker.port_mut(side).take_sent(&mut self.pool);
            }
            while self.controls.events.pop().is_some() {}
        }
        (report::median(rounds), sent)
    }

    /// Returns the cycles per packet for frames that must all be forwarded.
    pub(crate) fn forward(&mut self, from: Side, frames: &[Vec<u8>], tsc: Tsc) -> f64 {
        let (cycles, sent) = self.offer(from, frames, tsc);
        assert_eq!(sent, frames.len(), "lost: {:?}", self.worker.counters());
        cycles
    }

    /// Forwards one frame, and returns it as it has left.
    pub(crate) fn pass(&mut self, from: Side, frame: Vec<u8>, tsc: Tsc) -> &[u8] {
        self.forward(from, &[frame], tsc);
        self.pool.last().expect("the buffer has returned").bytes()
    }
}

/// The peers' ends of the SAs.
pub(crate) struct Peers(pub(crate) Load, Vec<OutboundSa>);

impl Peers {
    pub(crate) fn new(load: Load) -> Self {
        let range = || SequenceRange::new(1, u32::MAX.into());
        Self(load, (0..load.sas).map(|sa| OutboundSa::new(&load.parameters(sa), range())).collect())
    }

    pub(crate) fn seal(&mut self, sa: u32, packet: &[u8]) -> Vec<u8> {
        let mut buf = HeapBuf::from_frame(packet);
        self.1[sa as usize].seal(&mut buf).expect("the range is large");
        frame::ethernet_frame(OUTSIDE_MAC, OTHER_MAC, &self.0.outer(sa, buf.bytes()))
    }

    /// Returns an ESP frame whose payload is not encrypted, for a worker without a cipher.
    pub(crate) fn wrap(&mut self, sa: u32, packet: &[u8]) -> Vec<u8> {
        let mut buf = HeapBuf::from_frame(packet);
        self.1[sa as usize].begin::<FlowKey, _>(&mut buf).map(drop).expect("the range is large");
        frame::ethernet_frame(OUTSIDE_MAC, OTHER_MAC, &self.0.outer(sa, buf.bytes()))
    }
}

/// Returns a UDP packet with a checksum, which NAT has to update.
pub(crate) fn packet(from: (Ipv4Addr, u16), to: (Ipv4Addr, u16), bytes: usize) -> Vec<u8> {
    frame::udp_packet(from.0, from.1, to.0, to.1, &vec![7; bytes - 28])
}
