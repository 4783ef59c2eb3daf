//! Aggregated traffic: one simulated frame stands for a burst of consecutive packets of one SA.
//!
//! ```text
//!   Member, Raft:   --commands, divided by N-->   Worker, peers, checkers:
//!   packet numbers  <--events, multiplied by N--  frame numbers
//! ```
//!
//! Frame `k` stands for the packets `(k - 1) * N + 1 ..= k * N`, and it may pass only if packet
//! `k * N` may. The numbers are converted at the rings, so the member and the worker both run
//! unchanged. The conversion is monotonic: ranges that touch still touch, disjoint ranges stay
//! disjoint, and ranges that share a frame show as a repeated nonce.

use holdfast_datapath::{Allowance, WorkerCommand, WorkerEvent};
use holdfast_ipsec::SequenceRange;
use holdfast_marks::Report;
use std::sync::Arc;

/// The conversion between the sequence numbers of real packets and those of simulated frames, each
/// of which stands for many packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Aggregation {
    /// The number of real packets that one simulated frame represents; at least 1.
    pub(super) packets: u16,
}

impl Aggregation {
    pub(super) const NONE: Self = Self { packets: 1 };

    /// Returns the number of the last simulated frame whose packets all have sequence numbers up to
    /// `packet`. One frame stands for many packets.
    fn frame(self, packet: u64) -> u64 {
        packet / u64::from(self.packets)
    }

    /// Converts simulated frames to real packets. For a frame's sequence number, the result is that
    /// of the frame's last packet.
    fn last(self, frame: u64) -> u64 {
        frame.saturating_mul(self.packets.into())
    }

    /// Returns the number of the first packet that a simulated frame represents.
    fn first(self, frame: u64) -> u64 {
        self.last(frame.saturating_sub(1)).saturating_add(1)
    }

    /// Converts a range of packet sequence numbers to the range of simulated frames whose last
    /// packets lie in it. One frame stands for many packets.
    fn frames(self, range: &SequenceRange) -> SequenceRange {
        let packets = u64::from(self.packets);
        SequenceRange::new(range.next().div_ceil(packets), range.end().div_ceil(packets))
    }

    fn allowance(self, Allowance { last, report_at }: Allowance) -> Allowance {
        Allowance { last: self.frame(last), report_at: self.frame(report_at) }
    }

    /// Converts a replicator's marks, which are frame numbers, to packet numbers.
    pub(super) fn convert_report(self, mut report: Report) -> Report {
        if let Report::Adopted(marks) = &mut report {
            marks.iter_mut().for_each(|(_, mark)| *mark = self.last(*mark));
        }
        report
    }

    /// Converts the sequence numbers in a worker command from packets to simulated frames.
    pub(super) fn convert_command(self, command: &mut WorkerCommand) {
        match command {
            _ if self == Self::NONE => {}
            WorkerCommand::Resume { sas, .. } => {
                for sa in Arc::make_mut(sas) {
                    (sa.floor, sa.mark) = (self.frame(sa.floor), self.frame(sa.mark));
                    (sa.outbound, sa.allowance) =
                        (self.frames(&sa.outbound), self.allowance(sa.allowance));
                }
            }
            WorkerCommand::InstallOutbound { sa, .. } => {
                let range = self.frames(sa.range());
                sa.restart(range);
                sa.set_reserve(sa.reserve() / u32::from(self.packets));
            }
            WorkerCommand::Grant { range, .. } => *range = self.frames(range),
            WorkerCommand::Allow(_, allowance) => *allowance = self.allowance(*allowance),
            _ => {}
        }
    }

    /// Converts the sequence numbers in a worker event from simulated frames to packets.
    pub(super) fn convert_event(self, event: &mut WorkerEvent) {
        let multiply = |numbers: &mut [&mut u64]| {
            numbers.iter_mut().for_each(|number| **number = self.last(**number));
        };
        match event {
            _ if self == Self::NONE => {}
            WorkerEvent::RangeLow { next, remaining, bytes, rate_pps, .. } => {
                *next = self.first(*next);
                multiply(&mut [remaining, bytes, rate_pps]);
            }
            WorkerEvent::Received { sequence, bytes, .. } => multiply(&mut [sequence, bytes]),
            WorkerEvent::Ambiguous { sequence, .. } => *sequence = self.last(*sequence),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulator_maps_packet_sequence_ranges_to_aggregated_frames_without_gaps_or_overlap() {
        let aggregation = Aggregation { packets: 16 };
        for middle in 1..100 {
            let before = aggregation.frames(&SequenceRange::new(1, middle));
            let after = aggregation.frames(&SequenceRange::new(middle, 200));
            assert_eq!((before.next(), before.end(), after.end()), (1, after.next(), 13));
            let resumed = SequenceRange::new(aggregation.first(middle), u64::MAX);
            assert_eq!(aggregation.frames(&resumed).next(), middle);
        }
    }
}
