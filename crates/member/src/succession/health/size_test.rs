//! Finds a port that loses only large frames, where too few members reach each other to show whose
//! port that is, as in a cloud.
//!
//! Each member pings its router in two sizes. A port is at fault if only its small pings are answered,
//! while another member's large pings are too. A router that ignores either size blames nobody.

use super::track::{Streak, Track};
use crate::context::Context;
use crate::limits;
use crate::networks::Networks;
use crate::succession::Succession;
use holdfast_packet::path_test::{FULL_SIZE, Reply, size_ping};
use holdfast_packet::{Nanos, Side, frame};
use std::net::Ipv4Addr;

/// The pings of one port.
#[derive(Debug, Clone, Default)]
pub(super) struct SizeTest {
    router: Option<Ipv4Addr>,
    round: u8,
    small: Track,
    large: Track,
    pub(super) has_failed: bool,
}

impl SizeTest {
    /// Returns the run of answered large pings.
    pub(super) const fn answers(&self) -> Option<Streak> {
        self.large.streak()
    }

    fn judge(&mut self, now: Nanos, mut others: impl Iterator<Item = Streak>) {
        self.small.expire(now);
        self.large.expire(now);
        let (enough, answered) =
            (limits::SIZE_TEST_LOSSES, self.large.answered().unwrap_or(Nanos::ZERO));
        // As in `reach`, the other member's answers must reach well into the silence.
        let confirms = |other: Streak| {
            self.small.streak().is_some_and(|small| {
                let lost = Vec::from_iter(
                    self.large.lost_after(answered.max(small.since).max(other.since)),
                );
                lost.len() >= enough && lost.get(enough / 2).is_some_and(|it| *it <= other.latest)
            })
        };
        let is_ignored =
            self.small.lost_after(self.small.answered().unwrap_or(Nanos::ZERO)).count() >= enough;
        self.has_failed =
            self.answers().is_none() && !is_ignored && (self.has_failed || others.any(confirms));
    }
}

impl Succession {
    /// Judges the last pings of a port and sends the next ones, if they are due.
    pub(super) fn test_sizes(
        &mut self,
        cx: &mut Context,
        networks: &Networks,
        now: Nanos,
        side: Side,
    ) {
        let Self { health, others, .. } = self;
        let is_needed = health.probed_side(side) == side
            && !health.reach(side).is_decided_by_members()
            && cx
                .replica
                .configuration()
                .members()
                .into_iter()
                .any(|it| it != cx.config.id && !cx.replica.is_witness(it));
        let Some(test) = health.size_tests.get_mut(side.index()) else { return };
        let Some((own, router, mac)) = networks.router_to_ping(cx, side).filter(|_| is_needed)
        else {
            *test = SizeTest::default();
            return;
        };
        if test.large.last_sent().is_some_and(|it| now.ms_since(it) < limits::SIZE_TEST_MS) {
            return;
        }
        test.judge(
            now,
            others.reports(now).filter_map(|(_, it)| *it.large_pings.get(side.index())?),
        );
        (test.router, test.round) = (Some(router), test.round.wrapping_add(1));
        // A router's rate limit must not spare only the small ping, so that one comes second.
        for (track, size) in [(&mut test.large, FULL_SIZE), (&mut test.small, 0)] {
            let number = u16::from_be_bytes([side.index() as u8, test.round]) | size;
            track.send(now, number.into());
            let frame =
                frame::ethernet_frame(mac, cx.config.mac(side), &size_ping(own, router, number));
            cx.out.transmit(side, frame.into());
        }
    }

    /// Handles a router's reply, whose number identifies the port and the size.
    pub(crate) fn on_size_reply(&mut self, reply: Reply) {
        for test in &mut self.health.size_tests {
            if test.router.is_some_and(|it| it == reply.host) {
                test.small.take_reply(Some(reply.number.into()));
                test.large.take_reply(Some(reply.number.into()));
            }
        }
    }
}
