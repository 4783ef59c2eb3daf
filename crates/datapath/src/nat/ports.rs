//! Node: gives packets their NAT ports, and holds them while the cluster commits a block.

use crate::control::command::WorkerEvent;
use crate::control::counters::Metric;
use crate::control::tables::RateLimit;
use crate::nat::mapping::{Key, Purpose};
use crate::nat::table::NatPeer;
use crate::nodes::distribute::{DecryptedPackets, Passed};
use crate::nodes::icmp_errors::IcmpErrorKind;
use crate::state::wait_queue::WaitQueue;
use crate::worker::{Context, Nodes, Origin};
use arrayvec::ArrayVec;
use holdfast_ipsec::{DropReason, SaSlot};
use holdfast_packet::napt::{self, End, Message};
use holdfast_packet::{Nanos, PackedFlow, PacketBuf, Port, icmp, siphash_2_4, tcp};
use std::net::Ipv4Addr;

/// The maximum number of packets that wait for a port on one worker. Each occupies a packet buffer.
const WAITING_MAX: usize = 256;
/// The maximum time for which a packet waits for a port. TCP repeats a SYN after a second.
const WAIT_MS: u64 = 500;
/// The time between two retries of a packet.
const RETRY_MS: u64 = 10;
/// The time after which a request for a holder's ports is repeated.
const REQUEST_MS: u64 = 20;
/// The maximum number of requests for ports within [`REQUEST_MS`].
const REQUESTS_MAX: usize = 1_024;

/// A packet that NAT processes later.
#[derive(Debug)]
pub(crate) enum Waiter<B> {
    /// A decrypted packet.
    FromPeer(Passed<B>),
    /// A frame for the inside port.
    FromInside(B),
}

/// The packets that wait for a port, each with the reason for dropping it if it gets none.
#[derive(Debug)]
pub(crate) struct PortQueue<B> {
    waiting: WaitQueue<(Waiter<B>, DropReason)>,
    /// The arrival time of the packet that is being retried.
    retrying: Option<Nanos>,
    retries: RateLimit,
    /// The generation of the tables at the last retry.
    generation: u64,
    /// The current interval of [`REQUEST_MS`], and a bit for each hash of a request made in it.
    asked: (u64, [u64; REQUESTS_MAX / 64]),
}

impl<B> PortQueue<B> {
    pub(crate) fn new() -> Self {
        let (waiting, retries) = (WaitQueue::new(WAITING_MAX), RateLimit::default());
        Self { waiting, retrying: None, retries, generation: 0, asked: Default::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl<P: Port> Nodes<P> {
    /// Translates the source of any packet of the flow `connection` from an inner endpoint, and
    /// creates its mapping if needed. After an error, the packet is unchanged.
    pub(super) fn hide_source(
        &mut self,
        context: &Context<'_>,
        packet: &mut [u8],
        connection: PackedFlow,
        peer: &NatPeer,
        (purpose, target): (Purpose, Option<Ipv4Addr>),
    ) -> Result<(), DropReason> {
        let Context { tables, now, counters, .. } = *context;
        let message = Message::of(packet, icmp::TYPE_ECHO_REQUEST);
        let key = Key::of(peer.holder, connection, purpose);
        let (message, key) = message.zip(key).ok_or(DropReason::NatUnsupported)?;
        let find = |address: Option<Ipv4Addr>| tables.nat.address(address?)?.find(&key);
        let mapped = match find(peer.address).or_else(|| find(peer.previous)) {
            Some(mapped) => mapped,
            None if matches!(message, Message::Error(_)) => return Err(DropReason::NatNoMapping),
            None if matches!(message, Message::Data(_, flags) if flags & tcp::FLAG_RST != 0) => {
                return Err(DropReason::NatNoMapping);
            }
            None => {
                let address = peer.address.ok_or(DropReason::NatPortsExhausted)?;
                let random = siphash_2_4(tables.flow_seed, now.0, connection.words()) as u32;
                let target = target.unwrap_or(Ipv4Addr::UNSPECIFIED);
                let ports =
                    tables.nat.address(address).filter(|it| !peer.is_site || it.admit_host(&key));
                let new = ports.and_then(|it| it.create(&key, target, random));
                let usage = tables.nat.usage(peer.holder, address);
                if usage.is_half_used() {
                    self.ask_for_ports(context, peer.holder, address, usage.ports);
                }
                counters.add(Metric::NatMappings, u64::from(new.is_some()));
                new.ok_or(DropReason::NatPortsExhausted)?
            }
        };
        // An ICMP error neither refreshes nor ends a mapping (RFC 5508, REQ-6).
        if let Message::Data(_, flags) = message {
            mapped.note_request(key.remote, flags);
            if let Some(target) = target {
                mapped.set_target(target);
            }
        }
        napt::scramble_identification(packet, tables.flow_seed);
        napt::set_endpoint(packet, End::Source, mapped.external());
        Ok(())
    }

    /// Asks the controller for more blocks for a holder of `ports`, at once if that number is new. The
    /// hash changes with each interval, so a holder that keeps asking cannot hide another's requests.
    fn ask_for_ports(&mut self, context: &Context<'_>, holder: u64, address: Ipv4Addr, ports: u32) {
        let (interval, asked) = (context.now.ms() / REQUEST_MS, &mut self.port_queue.asked);
        if asked.0 != interval {
            *asked = (interval, Default::default());
        }
        let hash = siphash_2_4(interval, ports.into(), [holder, address.to_bits().into()]);
        let (word, bit) = (&mut asked.1[hash as usize % REQUESTS_MAX / 64], 1 << (hash % 64));
        if *word & bit == 0 {
            *word |= bit;
            self.events.raise(WorkerEvent::NatPortsLow { holder, address }, context.counters);
        }
    }

    /// Holds a packet of the SA in `slot` if newer tables may remove `reason`, and drops it otherwise.
    #[cold]
    pub(crate) fn wait_or_drop(
        &mut self,
        context: &Context<'_>,
        slot: SaSlot,
        waiter: Waiter<P::Buf>,
        reason: DropReason,
    ) {
        if !matches!(reason, DropReason::NatPortsExhausted | DropReason::NoPolicy) {
            return context.drop_packet(reason);
        }
        self.has_waiting = true;
        let PortQueue { waiting, retrying, .. } = &mut self.port_queue;
        let lost = waiting.push(slot, (waiter, reason), retrying.unwrap_or(context.now));
        if let Some((_, reason)) = lost {
            context.drop_packet(reason);
        }
    }

    /// Processes the packets that wait for a port again, and drops those that have waited too long.
    pub(crate) fn retry_waiting(&mut self, context: &Context<'_>) {
        let (Context { tables, now, .. }, queue) = (*context, &mut self.port_queue);
        let is_new =
            std::mem::replace(&mut queue.generation, tables.generation) != tables.generation;
        if !queue.retries.allows(now, RETRY_MS) && !is_new {
            return;
        }
        for _ in 0..queue.waiting.len() {
            let Some(((waiter, reason), since)) = self.port_queue.waiting.pop() else { break };
            self.port_queue.retrying = Some(since);
            match (waiter, context.lease.refusal()) {
                (_, Some(refusal)) => context.drop_packet(refusal),
                (waiter, _) if now.ms_since(since) >= WAIT_MS => {
                    self.report_no_port(context, &waiter);
                    context.drop_packet(reason);
                }
                (Waiter::FromPeer(passed), _) => {
                    let mut burst = DecryptedPackets::new();
                    burst.add(passed, &self.v4.flows, tables);
                    self.distribute(context, &mut burst);
                }
                (Waiter::FromInside(frame), _) => {
                    self.inside(context, &mut ArrayVec::from_iter([frame]), Origin::Port);
                }
            }
        }
        self.port_queue.retrying = None;
    }

    /// Sends an ICMP error about a packet that got no port (RFC 5508, REQ-8).
    fn report_no_port(&mut self, context: &Context<'_>, waiter: &Waiter<P::Buf>) {
        let kind = IcmpErrorKind::Prohibited;
        match waiter {
            Waiter::FromPeer(Passed { buf, connection, .. }) => {
                self.report_translated(context, buf.bytes(), connection, kind);
            }
            Waiter::FromInside(frame) => self.report_inside(context, frame.bytes(), kind),
        }
    }
}
