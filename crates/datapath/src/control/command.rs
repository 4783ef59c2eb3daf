//! What the controller tells a worker, and what a worker tells the controller.

use crate::capture::Tap;
use crate::control::explain::Explanation;
use crate::control::tables::Stations;
use crate::state::flows::{FLOWS_LISTED_MAX, FlowInfo};
use holdfast_ipsec::{
    DropReason, Encapsulation, InboundSa, OutboundSa, ReplayEdge, SequenceRange, Spi,
};
use holdfast_packet::{Flow, Nanos, Side};
use std::net::{IpAddr, SocketAddr};

/// An order for one worker. Orders take effect in the order they were pushed.
#[derive(Debug)]
pub enum WorkerCommand {
    /// Accept packets for this SA. Replaces an SA of the same SPI.
    InstallInbound(Box<InboundSa>),
    /// Have this SA ready for the policies that name `id`. Replaces an SA of the same id.
    InstallOutbound {
        /// The name of the pair: its inbound SPI.
        id: Spi,
        /// The SA, with its first range.
        sa: Box<OutboundSa>,
    },
    /// Accept no more packets for this SPI.
    RemoveInbound(Spi),
    /// Send no more packets with this SA.
    RemoveOutbound(Spi),
    /// A committed range of outbound sequence numbers.
    Grant {
        /// The name of the pair.
        id: Spi,
        /// The numbers granted.
        range: SequenceRange,
    },
    /// Accept numbers up to this committed horizon.
    Horizon {
        /// The inbound SPI.
        spi: Spi,
        /// The new horizon; a lower one than known changes nothing.
        horizon: u64,
    },
    /// The peer of a pair is at another address or port: its packets go there, with the numbers that
    /// follow. The tunnel goes on over the same version of IP.
    Redirect {
        /// The name of the pair.
        id: Spi,
        /// The peer's address.
        remote: IpAddr,
        /// How ESP gets there.
        encapsulation: Encapsulation,
    },
    /// Forget all SAs and flows: this member is not the owner any more, or owns anew.
    Clear,
    /// Send this frame. Without a valid lease only questions that claim no address leave; see [`crate::Worker`].
    Transmit {
        /// Where to.
        side: Side,
        /// The whole frame with its Ethernet header.
        frame: Box<[u8]>,
    },
    /// Stop opening and sealing, pass frames on to another member and report where each SA stopped
    /// by [`WorkerEvent::Stopped`], whose lists are allocated in the worker, which has no packets to treat
    /// then.
    Suspend {
        /// Names the suspension in its report, so that no report is taken for that of another.
        number: u64,
        /// To whom.
        to: Stations,
        /// Nothing is passed on from then on.
        until: Nanos,
    },
    /// Pass frames on to this member.
    Forward {
        /// To whom.
        to: Stations,
        /// Nothing is passed on from then on.
        until: Nanos,
    },
    /// Pass on this frame too, which was punted before the worker stopped.
    Pass {
        /// Where it came from and goes to.
        side: Side,
        /// The whole frame with its Ethernet header.
        frame: Box<[u8]>,
    },
    /// Keep the frames that arrive, in up to half of the holding buffers: this member is about to own.
    Hold {
        /// What is still kept then is dropped.
        until: Nanos,
    },
    /// Serve the SAs that are installed and keep the frames of others, as far as there is room,
    /// each until its SA is installed; those SAs are asked for by [`WorkerEvent::Missing`]. This member
    /// owns and is loading its SAs; [`WorkerCommand::Serve`] follows the last one.
    Fill {
        /// A frame that is kept for longer is dropped.
        keep_ms: u64,
    },
    /// The answer to [`WorkerEvent::Missing`] when there is no such SA: what was kept for it is dropped.
    NoSuchSa(Spi),
    /// Neither pass on nor keep any more: treat what was kept, then what arrives, by the lease.
    Serve,
    /// Answer with [`WorkerEvent::Forwarded`].
    CountForwarded,
    /// Fill in this list and give it back by [`WorkerEvent::Flows`]; see [`WorkerCommand::list_flows`].
    ListFlows {
        /// Names the question in its answer.
        question: u64,
        /// The place of the table to begin at: 0, or what the answer before said.
        from: u32,
        /// Empty, with room for [`FLOWS_LISTED_MAX`]; flows without room are left out.
        flows: Vec<FlowInfo>,
    },
    /// Copy packets into this tap, or none any more. The one before comes back retired.
    Capture(Option<Box<Tap>>),
    /// Fill in this answer and give it back by [`WorkerEvent::Explained`]; see [`WorkerCommand::explain`].
    Explain {
        /// Names the question in its answer.
        question: u64,
        /// The flow, from the peer to the service.
        flow: Flow,
        /// Whatever it says is overwritten.
        explanation: Box<Explanation>,
    },
    /// Tell what these pairs have carried: fills the list in and gives it back by
    /// [`WorkerEvent::Counted`].
    CountSas {
        /// Names the question in its answer.
        question: u64,
        /// The pairs, few enough that packets can wait meanwhile.
        sas: Box<[SaInfo]>,
    },
}

impl WorkerCommand {
    /// Asks for the flows from place `from` of the table on, and brings the room for them along.
    #[must_use]
    pub fn list_flows(question: u64, from: u32) -> Self {
        Self::ListFlows { question, from, flows: Vec::with_capacity(FLOWS_LISTED_MAX) }
    }

    /// Asks what would become of the packets of `flow`, from the peer to the service, and brings the room for
    /// the answer along.
    #[must_use]
    pub fn explain(question: u64, flow: Flow) -> Self {
        Self::Explain { question, flow, explanation: Box::new(Explanation::BLANK) }
    }
}

/// News from one worker.
#[derive(Debug)]
pub enum WorkerEvent {
    /// A frame that is not the worker's to handle: IKE (UDP 500, or UDP 4500 with the non-ESP
    /// marker), ARP or neighbour discovery.
    Punt {
        /// Where it came from.
        side: Side,
        /// The whole frame with its Ethernet header.
        frame: Box<[u8]>,
    },
    /// Less than half of an outbound range is left. Repeated with growing pauses until granted.
    RangeLow {
        /// The name of the pair.
        id: Spi,
        /// The lowest number not used.
        next: u64,
        /// Numbers left.
        remaining: u64,
        /// Octets of the inner packets sealed so far.
        bytes: u64,
        /// Estimated packets per second.
        rate_pps: u64,
    },
    /// Less than half of the way to the horizon is left. Repeated like `RangeLow`.
    HorizonLow {
        /// The inbound SPI.
        spi: Spi,
        /// The highest number that authenticated, whether accepted or not; above the horizon when
        /// the peer went on numbering during an outage.
        right_edge: u64,
        /// The horizon known here.
        horizon: u64,
        /// The packets that wait for a higher horizon. It has no meaning unless `right_edge` is above `horizon`.
        waiting: u32,
        /// Octets of the inner packets accepted so far.
        bytes: u64,
        /// Estimated packets per second.
        rate_pps: u64,
    },
    /// A packet authenticated in the ambiguous zone after a takeover: renew this SA first. Once
    /// per installed SA.
    Ambiguous {
        /// The inbound SPI.
        spi: Spi,
        /// The number of that packet: the peer's next ones are higher.
        sequence: u64,
    },
    /// The first packet was accepted on this SA: the peer has it, and counts beyond the floor. Once
    /// per installed SA.
    InUse {
        /// The inbound SPI.
        spi: Spi,
    },
    /// New packets on an SA in UDP come from another address or port than it sends to: a NAT gave the
    /// peer another mapping (RFC 7296, 2.23). Repeated with pauses until the SA is replaced.
    Moved {
        /// The inbound SPI.
        spi: Spi,
        /// Where the newest of them came from.
        source: SocketAddr,
    },
    /// A packet from inside has no SA and is to get one: see [`Tables::awaited`](crate::Tables::awaited). Paced, so not
    /// every packet.
    Awaited {
        /// Its source.
        source: IpAddr,
        /// Its destination.
        destination: IpAddr,
    },
    /// The flow table evicted an established TCP connection, or had no room for one. This event is rate-limited.
    FlowTableFull,
    /// ESP for an SPI nobody here knows. Paced, so not every packet.
    UnknownSpi {
        /// The SPI in the packet.
        spi: u32,
        /// Its unauthenticated source.
        source: IpAddr,
    },
    /// A frame is kept for an SA that is not installed: it is to be loaded first, or there is none. Once
    /// for each while it is waited for, or somewhat more often.
    Missing {
        /// The name of the pair.
        id: Spi,
    },
    /// The sequence numbers of an outbound SA are used up for good (RFC 4303, 3.3.3). Once per
    /// installed SA.
    SequenceEnd {
        /// The name of the pair.
        id: Spi,
    },
    /// A station address is wanted. Paced.
    Resolve {
        /// The network of the address.
        side: Side,
        /// The address without a known station.
        address: IpAddr,
    },
    /// Memory the worker has finished with; dropping it here is all there is to do.
    Retired(Retired),
    /// After [`WorkerCommand::Suspend`]: where SAs stopped. Several, until the last one.
    Stopped {
        /// The number of the suspension.
        number: u64,
        /// Those of them that had packets. One may be reported twice, alike.
        sas: Vec<StoppedSa>,
        /// All have been reported.
        last: bool,
    },
    /// The answer to [`WorkerCommand::CountForwarded`].
    Forwarded {
        /// Frames passed on since the worker was suspended last.
        frames: u64,
    },
    /// The answer to [`WorkerCommand::ListFlows`]: the flows of a small piece of the table.
    Flows {
        /// The question.
        question: u64,
        /// The flows, perhaps none.
        flows: Vec<FlowInfo>,
        /// The place where the next piece begins; `None` at the end.
        next: Option<u32>,
    },
    /// The answer to [`WorkerCommand::Explain`].
    Explained {
        /// The question.
        question: u64,
        /// What would happen to the flow's packets.
        explanation: Box<Explanation>,
    },
    /// The answer to [`WorkerCommand::CountSas`]. A pair that is not here is as it was asked for.
    Counted {
        /// The question.
        question: u64,
        /// The pairs.
        sas: Box<[SaInfo]>,
    },
}

/// How far a pair of SAs was used when its worker stopped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoppedSa {
    /// The name of the pair: its inbound SPI.
    pub id: Spi,
    /// The lowest number not used; `None` when the outbound SA is not installed.
    pub outbound_next: Option<u64>,
    /// What was accepted; `None` when the inbound SA is not installed.
    pub edge: Option<ReplayEdge>,
}

/// Memory that only the controller may free.
#[derive(Debug)]
pub enum Retired {
    /// A removed, replaced or refused inbound SA.
    Inbound(Box<InboundSa>),
    /// A removed, replaced or refused outbound SA.
    Outbound(Box<OutboundSa>),
    /// A frame that was sent or refused.
    Frame(Box<[u8]>),
    /// The worker's end of a capture.
    Tap(Box<Tap>),
}

/// What a pair of SAs has carried since its worker has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SaInfo {
    /// The name of the pair: its inbound SPI.
    pub id: Spi,
    /// Packets accepted.
    pub inbound_packets: u64,
    /// Bytes of the inner packets accepted.
    pub inbound_bytes: u64,
    /// Packets that the peer sent and that have not been accepted, or not yet.
    pub inbound_missing: u64,
    /// Packets refused after their SPI was recognised.
    pub inbound_refused: Refused,
    /// Right edge of the replay window.
    pub right_edge: u64,
    /// The committed horizon.
    pub horizon: u64,
    /// Packets sealed.
    pub outbound_packets: u64,
    /// Bytes of the inner packets sealed.
    pub outbound_bytes: u64,
    /// Sequence numbers left in the committed range.
    pub outbound_remaining: u64,
}

impl SaInfo {
    /// A pair that has carried nothing.
    pub const fn of(id: Spi) -> Self {
        Self {
            id,
            inbound_packets: 0,
            inbound_bytes: 0,
            inbound_missing: 0,
            inbound_refused: Refused { replayed: 0, forged: 0, other: 0 },
            right_edge: 0,
            horizon: 0,
            outbound_packets: 0,
            outbound_bytes: 0,
            outbound_remaining: 0,
        }
    }
}

/// Packets that an inbound SA refused; each count stops at its highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Refused {
    /// Their numbers were accepted before, or may have been: replayed, or too late.
    pub replayed: u32,
    /// Their ICV is not the SA's.
    pub forged: u32,
    /// For any other reason.
    pub other: u32,
}

impl Refused {
    pub(crate) const fn count(&mut self, reason: DropReason) {
        let count = match reason {
            DropReason::Replayed | DropReason::TooOld | DropReason::Ambiguous => &mut self.replayed,
            DropReason::IcvMismatch => &mut self.forged,
            _ => &mut self.other,
        };
        *count = count.saturating_add(1);
    }

    /// All of them.
    pub fn total(self) -> u64 {
        [self.replayed, self.forged, self.other].map(u64::from).iter().sum()
    }
}
