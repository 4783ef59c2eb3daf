//! Monitors the data ports and the worker threads, and publishes their counters.

use super::{Controller, ControllerError};
use crate::common::log;
use holdfast_datapath::{CountersView, Metric};
use holdfast_member::Input;
use holdfast_packet::{Nanos, Side};
use std::collections::BTreeSet;

/// The interval between two updates of the inside NIC's steering.
const STEERING_MS: u64 = 1_000;

impl Controller {
    pub(super) fn check_ports(&mut self) -> Result<(), ControllerError> {
        if self.parts.workers.count() == 0 {
            return self.report_missing_ports();
        }
        self.parts.workers.poll_ports();
        if let Some(routes) = self.parts.workers.take_machine_routes() {
            self.parts.member.set_machine_routes(routes);
        }
        let reports = self.parts.workers.host_reports(&self.parts.tables.newest());
        reports.into_iter().try_for_each(|it| self.handle(Input::HostReport(it)))?;
        for side in Side::ALL {
            let up = self.parts.workers.link_up(side);
            let has_moved = self.follow_bond(side);
            let was_up = self.ports_up[side.index()].replace(up);
            if was_up != Some(up) {
                let state = if up { "up" } else { "down" };
                log::info!(side = side.name(), up, "the {} link is {state}", side.name());
                self.handle(Input::PortState { side, up })?;
            } else if has_moved {
                let links = self.bonds[side.index()].iter();
                let links = links.fold(0, |seen, (_, works)| seen << 1 | u32::from(*works));
                log::warn!(
                    event = "bond",
                    side = side.name(),
                    links = format!("{links:b}"),
                    "the links of the {} bond changed state; links that are up: {}",
                    side.name(),
                    links.count_ones()
                );
            }
            // A switch forgets the addresses of a link that was down.
            if up && (has_moved || was_up == Some(false)) {
                self.handle(Input::LinksMoved)?;
            }
        }
        Ok(())
    }

    /// Passes a change of a bond's links to the member, and returns whether there was one.
    fn follow_bond(&mut self, side: Side) -> bool {
        let links = self.parts.workers.bond_links(side);
        if self.bonds[side.index()] == links {
            return false;
        }
        self.bonds[side.index()] = links.to_vec();

        // Both sides can be on one bond.
        let failed = self.bonds.iter().flatten().filter(|(_, works)| !works);
        let names: BTreeSet<_> = failed.map(|(name, _)| name.clone()).collect();
        self.parts.member.set_failed_links(names.into_iter().collect());
        true
    }

    /// Reports stalled packet workers to the member's state machine. A stall stops traffic, so it
    /// must be detected as fast as a crashed member.
    pub(super) fn check_workers(&mut self, now: Nanos) -> Result<(), ControllerError> {
        for worker in 0..self.parts.workers.count() {
            let stalled = self.parts.workers.is_stuck(worker, now);
            let Some(known) = self.stuck.get_mut(worker as usize) else { continue };
            if std::mem::replace(known, stalled) != stalled {
                let state = if stalled { "has stalled" } else { "is processing packets again" };
                log::warn!(worker, stalled, "worker thread {worker} {state}");
                self.handle(Input::WorkerStalled { worker, stalled })?;
            }
        }
        if self.parts.workers.any_is_late(now) {
            // Probes that a starved worker handles late say nothing about the network.
            Side::ALL.into_iter().try_for_each(|side| self.handle(Input::Overloaded(side)))?;
        }
        Ok(())
    }

    /// Has the inside NIC follow the configuration and the sites' workers.
    pub(super) fn update_steering(&mut self, now: Nanos) {
        if now < self.next_steering {
            return;
        }

        self.next_steering = now.plus_ms(STEERING_MS);
        if let Some(wanted) = self.parts.member.cleartext_steering() {
            self.parts.workers.steer_cleartext(wanted);
        }
    }

    /// Publishes the worker and port counters, and reports the packet count to the member.
    pub(super) fn publish_counters(&mut self) -> Result<(), ControllerError> {
        if self.parts.workers.count() == 0 {
            return Ok(());
        }
        for (worker, counters) in self.parts.workers.counters().enumerate() {
            self.parts.statistics.update(worker, &counters.snapshot());
        }
        self.parts.statistics.update_ports(&self.parts.workers.port_losses());
        self.parts.tables.reclaim();
        self.sum_counters();
        let counters = CountersView::new(&self.counters);
        let done = [Metric::Opened, Metric::Sealed].map(|metric| counters.metric(metric));
        let packets = done.into_iter().fold(0, u64::wrapping_add);
        if let forwarded @ 1.. = counters.metric(Metric::ShardForwarded) {
            let received = counters.metric(Metric::OutsideRxPackets);
            self.handle(Input::ShardTraffic { received, forwarded })?;
        }
        self.handle(Input::Traffic { packets })
    }

    /// Adds up the packet counters of all worker threads.
    pub(super) fn sum_counters(&mut self) {
        self.counters.fill(0);
        for counters in self.parts.workers.counters() {
            for (sum, count) in self.counters.iter_mut().zip(counters.snapshot()) {
                *sum = sum.wrapping_add(count);
            }
        }
    }
}
