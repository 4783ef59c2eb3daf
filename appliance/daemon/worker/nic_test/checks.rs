//! The checks of one direction. A result belongs to the receiving port, unless only the sending
//! port can be its cause.

use super::frames::{EspKind, Header, SHORTEST, spi};
use super::port::GROUP;
use super::wait_for;
use super::wire::{Fate, Wire};
use crate::common::nic_test::Verdict;
use holdfast_ike::EspKinds;
use holdfast_packet::{MacAddr, ethernet};
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of flows for each receive queue, with which any fair hash reaches all queues.
const FLOWS_PER_QUEUE: u16 = 16;
/// The length of a frame whose size is not under test.
const ORDINARY_LEN: usize = 256;
/// The number of frames that exceeds the largest ring together with a NIC's own buffer.
const FLOOD_FRAMES: usize = 16_384;
/// The time within which a loss must be counted. Some NICs update their counters once a second.
const COUNTER_DELAY: Duration = Duration::from_secs(2);

const TRUST: &str = "for a virtual function, set `trust on` and `spoofchk off` on its host";

impl Wire<'_> {
    pub(super) fn flows(&self) -> u16 {
        FLOWS_PER_QUEUE * self.to.queues.len() as u16
    }

    /// Sends every flow through each of the first `queues` transmit queues.
    fn pass_flows(&mut self, kind: EspKind, queues: usize) -> Vec<Fate> {
        let (header, flows) = (self.header(), self.flows());
        let pairs = (0..queues).flat_map(|queue| (0..flows).map(move |flow| (queue, flow)));
        let probes = pairs.map(|(queue, flow)| (queue, self.frames.esp(header, kind, flow)));
        let probes: Vec<_> = probes.collect();
        self.pass(&probes)
    }

    /// Sends each length through every transmit queue, and returns the lengths that were lost.
    fn lost_lengths(&mut self, header: Header, lengths: &[usize]) -> BTreeSet<usize> {
        let mut probes = Vec::new();
        for queue in 0..self.from.queues.len() {
            probes.extend(lengths.iter().map(|len| (queue, self.frames.sized(header, *len))));
        }

        let fates = self.pass(&probes).into_iter().zip(lengths.iter().cycle());
        fates.filter(|(fate, _)| !fate.has_arrived()).map(|(_, len)| *len).collect()
    }

    fn passes(&mut self, header: Header) -> bool {
        self.lost_lengths(header, &[ORDINARY_LEN]).is_empty()
    }

    /// Checks every pair of a transmit and a receive queue, and returns whether all work.
    pub(super) fn check_queues(&mut self, check: &str, wait: Duration) -> bool {
        let count = self.from.queues.len();
        // A switch may block a new link for a while, and may open it in the middle of a round.
        wait_for(wait, || self.pass_flows(EspKind::IN_UDP, count).iter().any(Fate::has_arrived));
        let fates = self.pass_flows(EspKind::IN_UDP, count);
        let is_connected = fates.iter().any(Fate::has_arrived);

        let mut lost = 0;
        for (queue, fates) in fates.chunks(self.flows().into()).enumerate() {
            let fault = if fates.contains(&Fate::Refused) {
                "does not take frames"
            } else if is_connected && !fates.iter().any(Fate::has_arrived) {
                "takes frames, but none arrives"
            } else {
                lost += fates.iter().filter(|fate| !fate.has_arrived()).count();
                continue;
            };
            self.from.report(check, Verdict::Fault, format!("transmit queue {queue} {fault}"));
        }

        let silent = (0..count).filter(|queue| !fates.contains(&Fate::Arrived(*queue)));
        let silent = silent.map(|queue| queue.to_string()).collect::<Vec<_>>().join(", ");
        let (sender, sent) = (&self.from.name, fates.len());
        let losses = format!("{lost} of {sent} frames from {sender} are lost or damaged");
        let (verdict, what) = match (lost, silent.is_empty()) {
            (0, _) if !is_connected => return false,
            (_, _) if !is_connected => (
                Verdict::Fault,
                format!(
                    "no frame from {sender} arrives; connect both ports to one untagged network"
                ),
            ),
            (0, true) => (Verdict::Ok, "every queue receives".to_owned()),
            (0, false) => (
                Verdict::Advice,
                format!("nothing is lost, but the NIC assigns no flow to receive queue {silent}"),
            ),
            (_, true) => (Verdict::Fault, losses),
            (_, false) => {
                (Verdict::Fault, format!("receive queue {silent} delivers nothing, and {losses}"))
            }
        };
        self.to.report(check, verdict, what);
        fates.iter().all(Fate::has_arrived)
    }

    /// Checks the lengths at which drivers change their method: near Ethernet's minimum, the powers
    /// of two and the MTU.
    pub(super) fn check_sizes(&mut self, vlan: Option<u16>) {
        let longest = ethernet::HEADER_LEN + usize::from(self.from.mtu.min(self.to.mtu));
        let edges = (6..14).map(|bits| 1 << bits).chain([1_514, longest]);
        let lengths = (SHORTEST..64).chain(edges.flat_map(|edge| edge - 4..=edge + 1));
        let lengths: BTreeSet<usize> = lengths.filter(|len| *len <= longest).collect();

        let header = Header { vlan, ..self.header() };
        let lost = self.lost_lengths(header, &Vec::from_iter(lengths.iter().copied()));

        let check = vlan.map_or_else(|| "frame sizes".to_owned(), |id| format!("VLAN {id}"));
        let (Some(least), Some(most)) = (lost.first(), lost.last()) else {
            let what = format!("frames of {SHORTEST} to {longest} bytes arrive");
            return self.to.report(&check, Verdict::Ok, what);
        };
        let hint = if lost == lengths && vlan.is_some() {
            format!("allow the VLAN on the switch; {TRUST}")
        } else if *most < ethernet::MIN_FRAME_LEN {
            "the sending port does not pad short frames".to_owned()
        } else {
            "check the cable, and the MTU of the switch".to_owned()
        };
        let sender = &self.from.name;
        let what = format!("frames of {least} to {most} bytes from {sender} are lost; {hint}");
        self.to.report(&check, Verdict::Fault, what);
    }

    /// Checks the group addresses that ARP and neighbor discovery use.
    pub(super) fn check_groups(&mut self) {
        let groups = [("broadcast", MacAddr::BROADCAST, "ARP"), ("multicast", GROUP, "IPv6")];
        for (check, destination, user) in groups {
            let (verdict, what) = match self.passes(Header { destination, ..self.header() }) {
                true => (Verdict::Ok, "the frames arrive".to_owned()),
                false => (Verdict::Fault, format!("the frames are lost, so {user} cannot work")),
            };
            self.to.report(check, verdict, what);
        }
    }

    /// Checks that the receiving port can use a second MAC address, as an owner does.
    pub(super) fn check_virtual_mac(&mut self) {
        let (own, other) = (self.to.virtual_mac, self.from.mac);
        let added = self.to.set_virtual_mac(true);
        let sends = self.reversed().passes(Header { source: own, destination: other, vlan: None });
        let receives = self.passes(Header { source: other, destination: own, vlan: None });
        let removed = self.to.set_virtual_mac(false);

        let fault = match (added.and(removed), sends, receives) {
            (Ok(()), true, true) => {
                let what = "the port sends and receives with a second address".to_owned();
                return self.to.report("virtual MAC", Verdict::Ok, what);
            }
            (Err(refusal), ..) => refusal.to_string(),
            (_, false, _) => "frames from a second address are lost".to_owned(),
            (_, _, false) => "frames to a second address are lost".to_owned(),
        };
        self.to.report("virtual MAC", Verdict::Fault, format!("{fault}; {TRUST}"));
    }

    /// Compares the queue on which each ESP packet arrives with the queue that a member predicts.
    pub(super) fn check_steering(&mut self, kind: EspKind) {
        let fates = self.pass_flows(kind, 1);
        let (sent, queues) = (fates.len(), self.to.queues.len());
        let lost = fates.iter().filter(|fate| !fate.has_arrived()).count();

        // Each count is `None` if the driver has not promised that method.
        let misdirected = |promised: EspKinds, predict: &dyn Fn(u16) -> u32| {
            let versions = if kind.in_udp { promised.in_udp } else { promised.plain };
            let expected = (0..self.flows()).map(|it| Fate::Arrived(predict(it) as usize % queues));
            let wrong = expected.zip(&fates).filter(|(expected, fate)| expected != *fate);
            versions[usize::from(kind.is_v6)].then(|| wrong.count())
        };
        let by_spi = misdirected(self.to.steering.by_spi, &spi);
        let by_hash = misdirected(self.to.steering.by_hash, &|flow| kind.hash(flow));

        let (verdict, what) = match (by_spi, by_hash) {
            _ if lost > 0 => (Verdict::Fault, format!("{lost} of {sent} packets are lost")),
            _ if queues == 1 => (Verdict::Ok, "the packets arrive on the only queue".into()),
            (Some(0), _) => (Verdict::Ok, "flow rules choose the predicted queues".into()),
            (None, Some(0)) => (Verdict::Ok, "RSS chooses the predicted queues".into()),
            (Some(_), Some(0)) => (
                Verdict::Advice,
                "the flow rules have no effect, but RSS chooses the predicted queues".into(),
            ),
            (None, None) => (
                Verdict::Advice,
                "the NIC cannot steer these packets, so the workers hand them off".into(),
            ),
            (Some(wrong), _) | (_, Some(wrong)) => (
                Verdict::Fault,
                format!(
                    "{wrong} of {sent} packets miss the predicted queue, which costs throughput"
                ),
            ),
        };
        self.to.report(kind.name, verdict, what);
    }

    /// Overflows a receive ring, and checks that the port counts the loss and then works again.
    pub(super) fn check_overflow(&mut self) {
        let header = self.header();
        let frame = self.frames.sized(header, ORDINARY_LEN);
        let before = self.to.losses();
        let (sent, arrived) = self.flood(&frame, FLOOD_FRAMES);

        // A switch may have dropped some of the frames.
        let (lost, mut counted) = (sent.saturating_sub(arrived) as u64, 0);
        let is_counted = wait_for(COUNTER_DELAY, || {
            counted = self.to.losses().saturating_sub(before);
            counted >= lost.div_ceil(2)
        });

        let numbers = format!("{lost} of {sent} frames were lost, and the port counted {counted}");
        let (verdict, what) = if !self.passes(header) {
            (Verdict::Fault, format!("{numbers}; frames no longer arrive"))
        } else if lost == 0 {
            (
                Verdict::Advice,
                "a full ring pauses the sender, so the loss counter is untested".into(),
            )
        } else if is_counted {
            (Verdict::Ok, numbers)
        } else {
            (Verdict::Advice, format!("{numbers}; an overload will not show in rx_missed"))
        };
        self.to.report("ring overflow", verdict, what);
    }
}
