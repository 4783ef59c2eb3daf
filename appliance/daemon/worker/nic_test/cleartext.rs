//! The checks of the steering that a member uses on its inside port.

use super::frames::{CLEARTEXT_NETWORK, cleartext_destination};
use super::wire::{Fate, Wire};
use crate::common::nic_test::Verdict;
use holdfast_member::steering::{CleartextSteerer, CleartextSteering, SteeredNic};
use holdfast_packet::Destination;
use holdfast_packet::rss::SteerBy;

const TO_CLIENTS: &str = "cleartext for clients";
const TO_NAT: &str = "cleartext for NAT";
const TO_SITES: &str = "cleartext for sites";

const HANDED_OFF: &str = "the NIC cannot steer these packets, so the workers hand them off";

impl Wire<'_> {
    /// Compares the queue on which each cleartext packet arrives with the queue that a member
    /// predicts. The port steers ESP again only after its restart.
    pub(super) fn check_cleartext(&mut self) {
        let queues = self.to.queues.len() as u16;
        if queues == 1 {
            return;
        }
        let Ok(Some(mut steerer)) = CleartextSteerer::start(self.to, queues) else {
            return self.to.report("cleartext", Verdict::Advice, HANDED_OFF.to_owned());
        };

        for (check, by) in [(TO_CLIENTS, SteerBy::Address), (TO_NAT, SteerBy::NatBlock)] {
            steerer.follow(CleartextSteering { by, ..CleartextSteering::default() });
            if let Err(refusal) = steerer.step(self.to) {
                self.to.report(check, Verdict::Fault, refusal.to_string());
                continue;
            }

            let (verdict, what) = match self.misdirected(|flow| predict(by, flow)) {
                None => (Verdict::Ok, "RSS chooses the predicted queues".to_owned()),
                Some(wrong) => (Verdict::Fault, format!("{wrong}, which costs throughput")),
            };
            self.to.report(check, verdict, what);
        }

        self.check_site_rule(queues - 1);
    }

    fn check_site_rule(&mut self, queue: u16) {
        if !self.to.match_destination(CLEARTEXT_NETWORK, queue) {
            return self.to.report(TO_SITES, Verdict::Advice, HANDED_OFF.to_owned());
        }

        let (verdict, what) = match self.misdirected(|_| queue.into()) {
            None => (Verdict::Ok, "a flow rule chooses the predicted queue".to_owned()),
            Some(wrong) => (Verdict::Advice, format!("the flow rule has no effect: {wrong}")),
        };
        self.to.unmatch_destination(CLEARTEXT_NETWORK);
        self.to.report(TO_SITES, verdict, what);
    }

    /// Sends every flow, and describes the packets that miss the queue in the low bits of `predict`.
    fn misdirected(&mut self, predict: impl Fn(u16) -> u32) -> Option<String> {
        let (header, flows, queues) = (self.header(), self.flows(), self.to.queues.len());
        let probes: Vec<_> = (0..flows).map(|it| (0, self.frames.cleartext(header, it))).collect();
        let fates = self.pass(&probes);

        let expected = (0..flows).map(|flow| Fate::Arrived(predict(flow) as usize % queues));
        let wrong = expected.zip(&fates).filter(|(expected, fate)| expected != *fate).count();
        (wrong > 0).then(|| format!("{wrong} of {flows} packets miss the predicted queue"))
    }
}

fn predict(by: SteerBy, flow: u16) -> u32 {
    let end = cleartext_destination(flow);
    let destination = match by {
        SteerBy::NatBlock => Destination::NatPort(end),
        SteerBy::Address | SteerBy::Flow => Destination::Host((*end.ip()).into()),
    };
    destination.queue_bits().unwrap_or_default()
}
