//! Packet capture for an operator: installs taps in the workers and collects the copied packets.

use super::Controller;
use super::backlog::PendingCommand;
use crate::common::clock;
use crate::common::log;
use crate::daemon::api::{CaptureParams, refusal};
use holdfast_api::{CaptureInterface, CapturePage, CapturedPacket, FailureCode, ResponseKind};
use holdfast_datapath::{CaptureReader, Captured, WorkerCommand, tap};
use holdfast_packet::Side;
use std::time::{SystemTime, UNIX_EPOCH};

/// The total size of all workers' capture buffers, in bytes. It takes a millisecond to allocate,
/// and holds 100 ms of small packets at 100,000 packets per second.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// The maximum number of captured packets that have not been read yet, per worker.
const WAITING_PACKETS_MAX: usize = 4_096;
/// The size of one batch (page) of captured packets in bytes. Building a batch takes the controller
/// about 0.1 ms.
const PAGE_BYTES: usize = 128 << 10;

/// A running packet capture.
#[derive(Debug)]
pub(super) struct Capture {
    /// The control socket client that started the packet capture. The capture ends when this client
    /// disconnects.
    client: u64,
    /// The readers of the captured packets, one per worker.
    readers: Vec<CaptureReader>,
    snap_len: usize,
    /// The offset from the workers' clock to Unix time. It is fixed, so that stepping the wall
    /// clock does not reorder packets.
    unix_offset_ns: u64,
}

impl Controller {
    /// Starts a packet capture in all worker threads and returns its first batch of packets.
    pub(super) fn start_capture(&mut self, request: u64, params: CaptureParams) -> ResponseKind {
        self.end_capture_without_reader();
        let workers = self.parts.workers.count();
        let Some(client) = self.parts.server.client_of_request(request) else {
            let message = "the client that requested the capture has disconnected";
            return refusal(FailureCode::Interrupted, message, "");
        };
        if workers == 0 {
            let message = "this member is a witness and has no data ports to capture on";
            return refusal(FailureCode::Unsupported, message, "run the capture on another member");
        }
        if self.capture.is_some() {
            let next_action = "stop the other capture, or wait until it has finished";
            let message = "another packet capture is already running on this member";
            return refusal(FailureCode::InProgress, message, next_action);
        }
        let room =
            WAITING_BYTES_MAX / params.snap_len.max(1) / usize::try_from(workers).unwrap_or(1);
        let slots = room.clamp(1, WAITING_PACKETS_MAX);
        let mut readers = Vec::new();
        for worker in 0..workers {
            let (tap, reader) = tap(params.filter, params.snap_len, slots);
            readers.push(reader);
            let command = WorkerCommand::Capture(Some(Box::new(tap)));
            self.backlog.push(PendingCommand::Command(worker, command));
        }
        let unix_offset_ns = unix_ns().saturating_sub(clock::now().0);
        let snap_len = params.snap_len;
        self.capture = Some(Capture { client, readers, snap_len, unix_offset_ns });
        log::info!(filter = ?params.filter, "a packet capture has begun");
        self.next_captured(request)
    }

    /// Returns the next page of captured packets.
    pub(super) fn next_captured(&mut self, request: u64) -> ResponseKind {
        let client = self.parts.server.client_of_request(request);
        let Some(capture) = self.capture.as_ref().filter(|capture| Some(capture.client) == client)
        else {
            let message = "this client has no packet capture in progress";
            return refusal(FailureCode::NotApplicable, message, "start a capture first");
        };
        let (packets, more) = capture.page();
        let interface = |side: Side| {
            let count = capture.readers.iter().map(|reader| reader.count(side));
            let (copied, missed) = count.fold((0, 0), |(copied, missed), count| {
                (count.copied.wrapping_add(copied), count.missed.wrapping_add(missed))
            });
            let device = self.parts.config.traffic.as_ref().map(|traffic| match side {
                Side::Outside => traffic.outside.device.clone(),
                Side::Inside => traffic.inside.device.clone(),
            });
            let name = side.name().to_owned();
            CaptureInterface { name, device: device.unwrap_or_default(), copied, missed }
        };
        ResponseKind::Capture(CapturePage {
            packets,
            interfaces: Side::ALL.into_iter().map(interface).collect(),
            more,
            owner: self.parts.lease.valid(clock::now()),
            now_unix_ns: clock::now().0.saturating_add(capture.unix_offset_ns),
            snap_len: u32::try_from(capture.snap_len).unwrap_or(u32::MAX),
        })
    }

    /// Ends the packet capture if its control socket client has disconnected.
    pub(super) fn end_capture_without_reader(&mut self) {
        let server = &self.parts.server;
        if self.capture.take_if(|capture| !server.is_connected(capture.client)).is_none() {
            return;
        }
        for worker in 0..self.parts.workers.count() {
            self.backlog.push(PendingCommand::Command(worker, WorkerCommand::Capture(None)));
        }
        log::info!("the packet capture has ended");
    }
}

impl Capture {
    /// Returns one batch (page) of captured packets sorted by time, and whether more are waiting.
    /// Each worker gets an equal share of the page.
    fn page(&self) -> (Vec<CapturedPacket>, bool) {
        let share = PAGE_BYTES / self.readers.len().max(1);
        let (mut packets, mut more) = (Vec::new(), false);
        for reader in &self.readers {
            let mut bytes = 0;
            while bytes < share {
                let Some(packet) = reader.next(|captured| self.packet(captured)) else { break };
                bytes = bytes.saturating_add(packet.bytes.len());
                packets.push(packet);
            }
            more |= bytes >= share;
        }
        packets.sort_by_key(|packet| packet.unix_ns);
        (packets, more)
    }

    fn packet(&self, captured: &Captured) -> CapturedPacket {
        CapturedPacket {
            unix_ns: captured.at.0.saturating_add(self.unix_offset_ns),
            interface: u32::try_from(captured.side.index()).unwrap_or(0),
            sent: captured.sent,
            length: u32::try_from(captured.len).unwrap_or(u32::MAX),
            bytes: captured.bytes().to_vec(),
            drop_reason: captured.reason.map(|reason| reason.name().to_owned()).unwrap_or_default(),
        }
    }
}

fn unix_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
