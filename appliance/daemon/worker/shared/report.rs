//! The exchange between an interface's thread and the controller about the machine's ports and offloads.
//!
//! The thread sends a report in each round, and the controller answers with its newest NAT table. One
//! of each can wait, and neither side blocks.

use crate::common::mailbox::{Mailbox, MailboxSender, mailbox};
use crate::daemon::worker::packet_interfaces;
use holdfast_api::Problem;
use holdfast_datapath::{NatTable, SkippedPorts};
use holdfast_member::HostReport;
use holdfast_netdev::{Keeper, Offloads};
use holdfast_packet::Side;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

/// The rounds after the start for which a member that is not the owner keeps all NAT ports claimed.
const RESTORE_ROUNDS: u8 = 15;

/// The controller's end.
#[derive(Debug)]
pub(in crate::daemon::worker) struct Reports {
    reports: Mailbox<HostReport>,
    tables: SyncSender<NatTable>,
}

impl Reports {
    /// Takes the waiting report, and answers it.
    pub(in crate::daemon::worker) fn take(&self, table: &NatTable) -> Option<HostReport> {
        self.reports.take().inspect(|_| _ = self.tables.try_send(table.clone()))
    }
}

/// The thread's end.
#[derive(Debug)]
pub(super) struct Reporter {
    reports: MailboxSender<HostReport>,
    tables: Receiver<NatTable>,
    side: Side,
    own: Ipv4Addr,
    lro: Offloads,
    /// The step that keeps failing in the thread's rounds.
    pub(super) failure: Option<Problem>,
    rounds: u8,
}

impl Reporter {
    pub(super) fn new(sides: &[Side], own: Ipv4Addr) -> (Self, Reports) {
        let ((to_controller, reports), (to_thread, tables)) = (mailbox(), sync_channel(1));
        let side = if sides.contains(&Side::Inside) { Side::Inside } else { Side::Outside };
        let lro = Offloads::shared();
        (
            Self { reports: to_controller, tables, side, own, lro, failure: None, rounds: 0 },
            Reports { reports, tables: to_thread },
        )
    }

    /// Turns LRO off. Even on the outside, one of its frames can stop a packet ring.
    pub(super) fn turn_lro_off(&mut self, interface: &str) {
        packet_interfaces::turn_off(&mut self.lro, &[interface]);
    }

    /// Ends a round in which `keeper` has applied the claims.
    pub(super) fn round(&mut self, interface: &str, keeper: &Keeper, is_owner: bool) {
        self.turn_lro_off(interface);
        // The previous process's mappings return only when the ownership begins.
        self.rounds = if is_owner { u8::MAX } else { self.rounds.saturating_add(1) };
        if let Some(table) = self.tables.try_recv().ok().filter(|_| self.rounds > RESTORE_ROUNDS) {
            keeper.release_unmapped_ports(table.mapped_ports(self.own));
        }
        let shortage =
            keeper.port_shortage().map(|left| Problem::kernel_ports_taken(self.own, left));
        let strays = keeper.stray_ike().iter();
        let strays =
            strays.map(|it| Problem::ike_not_served(it.source, it.destination, &it.interface));
        let unreached = keeper.unreached_by_ipv6().iter().map(Problem::ipv6_not_forwarded);
        let report = HostReport {
            side: self.side,
            address: self.own,
            ports: Arc::new(SkippedPorts::new(keeper.machine_ports())),
            problems: self
                .lro
                .refusing
                .iter()
                .map(Problem::lro_enabled)
                .chain(self.failure.clone())
                .chain(keeper.pool_overlaps().iter().map(Problem::pool_overlaps_subnet))
                .collect(),
            notices: shortage.into_iter().chain(strays).chain(unreached).collect(),
        };
        self.reports.send_within(1, report);
    }
}
