//! The state of the ports and offloads of the interfaces that a member shares with its kernel.

use crate::member::Member;
use holdfast_api::Problem;
use holdfast_datapath::SkippedPorts;
use holdfast_packet::Side;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The daemon's findings about one shared interface.
#[derive(Debug)]
pub struct HostReport {
    /// The side that the interface serves, which is the inside if it serves both.
    pub side: Side,
    /// The machine's address on the interface.
    pub address: Ipv4Addr,
    /// The ports of that address that the machine uses.
    pub ports: Arc<SkippedPorts>,
    /// The conditions that harm the peers' traffic.
    pub problems: Vec<Problem>,
    /// The settings that restrict the machine.
    pub notices: Vec<Problem>,
}

impl super::Networks {
    pub(crate) fn host_reports(&self) -> impl Iterator<Item = &HostReport> {
        self.host_reports.iter()
    }
}

impl Member {
    pub(crate) fn on_host_report(&mut self, report: HostReport) {
        if report.side == Side::Inside {
            self.tables.nat.skip(report.address, &report.ports);
        }
        self.networks.host_reports.retain(|it| it.side != report.side);
        self.networks.host_reports.push(report);
    }
}
