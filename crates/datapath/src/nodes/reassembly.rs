//! Reassembly of outer fragments, which must precede ESP decryption (RFC 4303, 3.4.1).
//!
//! ```text
//!   fragment from outside --> its datagram --complete?--> one packet in a new buffer --> classify
//!                                  |no
//!                                  +--> waits, for [`TIMEOUT_MS`] at most
//! ```
//!
//! Fragments cannot be authenticated until the whole packet is decrypted, so resources are tightly
//! limited. The oldest datagram is dropped when there is no room for a new one. A datagram with
//! overlapping or inconsistent fragments is dropped immediately, as RFC 5722 requires for IPv6, and
//! so is a datagram that is too long for any buffer. Duplicate fragments are ignored.
//!
//! A NIC may deliver the fragments of one datagram to different workers, because only the first one
//! has an SPI or ports. The workers therefore hand each fragment to the worker that a keyed hash of
//! its datagram selects.

use crate::control::counters::Metric;
use crate::control::handoff::Kind;
use crate::control::tables::SaRef;
use crate::nodes::classify::checked_packet;
use crate::worker::{Context, Nodes};
use arrayvec::ArrayVec;
use holdfast_ipsec::DropReason;
use holdfast_packet::fragment_v6::{self, Fragment};
use holdfast_packet::{
    Flow, FlowKey, FlowKeyV6, LONG_FRAME_MAX, Nanos, PacketBuf, Port, Side, ethernet, fragment,
    ipv4, ipv6,
};

/// The maximum number of datagrams in reassembly at once.
const DATAGRAMS_MAX: usize = 64;
/// The maximum number of fragments per datagram. This suffices for the longest datagram at a path
/// MTU of 612 bytes or more.
pub(crate) const FRAGMENTS_MAX: usize = 16;
/// The maximum payload of a datagram in bytes: the room in a buffer after the longest headers.
const PAYLOAD_MAX: usize = LONG_FRAME_MAX - ethernet::HEADER_LEN - fragment::HEADER_MAX;
/// The maximum total number of IP fragments that wait for reassembly on one worker. Each occupies a
/// packet buffer; the smallest buffer pool has 16 times as many.
const BUFFERS_MAX: usize = 256;
/// The reassembly timeout. It is much shorter than that of hosts (RFC 791 suggests 15 s), because
/// the fragments of a tunnel packet are sent back to back.
pub(crate) const TIMEOUT_MS: u64 = 1_000;

/// A frame that carries an IP fragment, and the position of the fragment's payload.
#[derive(Debug)]
struct HeldFragment<B> {
    buf: B,
    /// The offset of the fragment's payload in its Ethernet frame.
    start: usize,
    /// The offset of the fragment's payload in the reassembled datagram.
    offset: usize,
    len: usize,
    is_last: bool,
}

/// An IP datagram in reassembly, some of whose fragments are missing.
#[derive(Debug)]
struct Partial<B> {
    name: Flow,
    since: Nanos,
    /// The IP fragments of the datagram received so far, sorted by offset and without overlaps.
    fragments: ArrayVec<HeldFragment<B>, FRAGMENTS_MAX>,
    /// Whether any fragment was marked ECN Congestion Experienced (RFC 3168, 5.3).
    congested: bool,
}

/// The result of adding a fragment to its datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Waiting,
    Complete,
    /// The IP fragment duplicates one that is already held for reassembly.
    Repeated,
    /// The IP fragment conflicts with others of its datagram, or the datagram has too many
    /// fragments or is too long.
    Broken(DropReason),
}

impl<B> Partial<B> {
    fn add(&mut self, piece: HeldFragment<B>) -> Progress {
        let same = |known: &HeldFragment<B>| known.offset == piece.offset && known.len == piece.len;
        if self.fragments.iter().any(same) {
            return Progress::Repeated;
        }
        let end = piece.offset + piece.len;
        let at = self.fragments.iter().take_while(|known| known.offset < piece.offset).count();
        let overlaps =
            |known: &HeldFragment<B>| known.offset < end && piece.offset < known.offset + known.len;
        let behind_last = |known: &HeldFragment<B>| {
            known.is_last && (piece.is_last || known.offset < piece.offset)
        };
        let before = |known: &HeldFragment<B>| piece.is_last && known.offset > piece.offset;
        let contradicts = |known| overlaps(known) || behind_last(known) || before(known);
        if self.fragments.iter().any(contradicts) {
            return Progress::Broken(DropReason::FragmentOverlap);
        }
        if self.fragments.is_full() || end > PAYLOAD_MAX {
            return Progress::Broken(DropReason::ReassemblyFull);
        }
        self.fragments.insert(at, piece);
        if self.is_complete() { Progress::Complete } else { Progress::Waiting }
    }

    fn is_complete(&self) -> bool {
        let mut end = 0;
        for piece in &self.fragments {
            if piece.offset != end {
                return false;
            }
            end += piece.len;
        }
        self.fragments.last().is_some_and(|piece| piece.is_last)
    }
}

/// The datagrams that one worker is reassembling.
#[derive(Debug)]
pub(crate) struct Reassembly<B> {
    /// The IP datagrams whose reassembly is incomplete, oldest first.
    partials: Vec<Partial<B>>,
    buffers: usize,
}

impl<B> Reassembly<B> {
    /// Creates an empty IP reassembly table and allocates all of its memory.
    pub(crate) fn new() -> Self {
        Self { partials: Vec::with_capacity(DATAGRAMS_MAX), buffers: 0 }
    }

    fn remove(&mut self, at: usize) -> Option<Partial<B>> {
        let partial = (at < self.partials.len()).then(|| self.partials.remove(at))?;
        self.buffers = self.buffers.saturating_sub(partial.fragments.len());
        Some(partial)
    }

    /// Returns the index of a datagram in the reassembly table, adding the datagram if it is new.
    fn place(&mut self, name: Flow, now: Nanos) -> usize {
        if let Some(at) = self.partials.iter().position(|partial| partial.name == name) {
            return at;
        }
        let partial = Partial { name, since: now, fragments: ArrayVec::new(), congested: false };
        self.partials.push(partial);
        self.partials.len() - 1
    }
}

impl<P: Port> Nodes<P> {
    /// Stores an IP fragment from the outside port for reassembly, or passes it to the worker that
    /// reassembles its datagram. Returns the whole packet if this was the last missing fragment.
    #[cold]
    pub(crate) fn reassemble(&mut self, context: &Context<'_>, buf: P::Buf) -> Option<P::Buf> {
        self.reassemble_by_source(context, buf, Kind::OutsideFragment)
    }

    /// Reassembles a fragment from inside that is addressed to a NAT address, like
    /// [`Self::reassemble`].
    #[cold]
    pub(crate) fn reassemble_inside(
        &mut self,
        context: &Context<'_>,
        buf: P::Buf,
    ) -> Option<P::Buf> {
        self.reassemble_by_source(context, buf, Kind::InsideFragment)
    }

    fn reassemble_by_source(
        &mut self,
        context: &Context<'_>,
        buf: P::Buf,
        kind: Kind,
    ) -> Option<P::Buf> {
        let workers = u64::from(self.handoff.workers());
        // The hash leaves out the identification, so that the fragmented packets of one peer stay
        // in order.
        let worker_of = |datagram: &Flow| {
            (workers > 1)
                .then(|| (datagram.of_source().hash(context.tables.flow_seed) % workers) as u32)
        };
        self.reassemble_at(context, buf, kind, worker_of)
    }

    /// Reassembles a fragment from inside that is to be sent with `sa`, like [`Self::reassemble`].
    /// All fragments of a datagram match the same policy, so they are already on one worker unless
    /// other workers have SAs for the same traffic.
    #[cold]
    pub(crate) fn reassemble_for(
        &mut self,
        context: &Context<'_>,
        buf: P::Buf,
        sa: SaRef,
    ) -> Option<P::Buf> {
        let family = context.tables.siblings.group_of(sa);
        let worker_of = |datagram: &Flow| {
            let peer = datagram.reversed().of_source();
            let at = peer.hash(context.tables.flow_seed).checked_rem(family.len() as u64)?;
            family.get(at as usize).map(|sibling| sibling.worker)
        };
        self.reassemble_at(context, buf, Kind::InsideFragment, worker_of)
    }

    /// Adds an IP fragment to its incomplete datagram on the worker that `worker_of` selects, or on
    /// this worker if it selects none.
    fn reassemble_at(
        &mut self,
        context: &Context<'_>,
        buf: P::Buf,
        kind: Kind,
        worker_of: impl FnOnce(&Flow) -> Option<u32>,
    ) -> Option<P::Buf> {
        let (name, piece, congested) = match parse_packet(buf) {
            Ok(parse_packet) => parse_packet,
            Err(reason) => {
                context.drop_packet(reason);
                return None;
            }
        };
        if let Some(worker) = worker_of(&name).filter(|worker| *worker != self.handoff.own()) {
            self.handoff.give(worker, kind, context.tables.generation, piece.buf, None);
            return None;
        }
        self.make_room(context, &name);
        let at = self.reassembly.place(name, context.now);
        let partial = self.reassembly.partials.get_mut(at)?;
        partial.congested |= congested;
        let progress = partial.add(piece);
        match progress {
            Progress::Waiting => {
                self.reassembly.buffers += 1;
                // Checked after adding, because a fragment that completes its datagram needs no
                // room.
                if self.reassembly.buffers > BUFFERS_MAX {
                    self.abandon(context, 0, DropReason::ReassemblyFull);
                }
            }
            Progress::Complete => {
                self.reassembly.buffers += 1;
                return self.reassembly.remove(at).and_then(|whole| self.join(context, whole));
            }
            Progress::Repeated => context.drop_packet(DropReason::FragmentRepeated),
            Progress::Broken(reason) => {
                context.drop_packet(reason);
                self.abandon(context, at, reason);
            }
        }
        None
    }

    /// Makes room in the reassembly table for one more datagram, if this fragment begins one.
    fn make_room(&mut self, context: &Context<'_>, name: &Flow) {
        let reassembly = &self.reassembly;
        let is_new = reassembly.partials.iter().all(|partial| partial.name != *name);
        if is_new && reassembly.partials.len() >= DATAGRAMS_MAX {
            self.abandon(context, 0, DropReason::ReassemblyFull);
        }
    }

    fn abandon(&mut self, context: &Context<'_>, at: usize, reason: DropReason) {
        if let Some(partial) = self.reassembly.remove(at) {
            context.counters.drop_packets(reason, partial.fragments.len() as u64);
        }
    }

    /// Drops the datagrams whose reassembly has timed out.
    #[inline]
    pub(crate) fn expire_reassembly(&mut self, context: &Context<'_>) {
        while let Some(oldest) = self.reassembly.partials.first()
            && context.now.ms_since(oldest.since) >= TIMEOUT_MS
        {
            self.abandon(context, 0, DropReason::ReassemblyExpired);
        }
    }

    /// Joins the IP fragments of a complete datagram into one packet, using the headers of the
    /// first fragment.
    fn join(&mut self, context: &Context<'_>, whole: Partial<P::Buf>) -> Option<P::Buf> {
        let joined = self.joined(&whole);
        if joined.is_some() {
            context.counters.add(Metric::Reassembled, 1);
        } else {
            context.counters.drop_packets(DropReason::NoBuffer, whole.fragments.len() as u64);
        }
        joined
    }

    fn joined(&mut self, whole: &Partial<P::Buf>) -> Option<P::Buf> {
        let first = whole.fragments.first()?;
        let frame = first.buf.bytes();
        let (header, fragment_header) = match whole.name {
            Flow::V4(_) => (frame.get(..first.start)?, None),
            // Omit the Fragment header.
            Flow::V6(_) => {
                let (header, rest) =
                    frame.split_at_checked(ethernet::HEADER_LEN + ipv6::HEADER_LEN)?;
                (header, Some(*rest.first()?))
            }
        };
        let payload_len: usize = whole.fragments.iter().map(|piece| piece.len).sum();
        let mut buf = self.io.alloc_joined(Side::Outside, header.len() + payload_len)?;
        let (front, mut behind) = buf.bytes_mut().split_at_mut_checked(header.len())?;
        front.copy_from_slice(header);
        for piece in &whole.fragments {
            let (into, rest) = behind.split_at_mut_checked(piece.len)?;
            into.copy_from_slice(piece.buf.bytes().get(piece.start..)?.get(..piece.len)?);
            behind = rest;
        }
        let ip = front.get_mut(ethernet::HEADER_LEN..)?;
        match fragment_header {
            None => fragment::restore_header(ip, payload_len, whole.congested),
            Some(protocol) => {
                fragment_v6::restore_header(ip, protocol, payload_len, whole.congested);
            }
        }
        Some(buf)
    }
}

/// Parses a frame that carries a fragment. Returns the datagram's key, the fragment, and whether it
/// is marked ECN Congestion Experienced.
fn parse_packet<B: PacketBuf>(buf: B) -> Result<(Flow, HeldFragment<B>, bool), DropReason> {
    let link = ethernet::View::parse(buf.bytes()).map_err(|_| DropReason::Runt)?;
    if link.ether_type() == ethernet::TYPE_IPV6 {
        return parse_fragment_v6(buf);
    }
    let packet = checked_packet(link.payload())?;
    let name = Flow::V4(FlowKey::reassembly_key(&packet));
    let (offset, len) = (packet.fragment_offset(), packet.payload().len());
    let is_last = !packet.more_fragments();
    if is_malformed(offset, len, is_last) || offset + len + packet.header_len() > ipv4::MAX_LEN {
        return Err(DropReason::Ipv4Malformed);
    }
    let congested = packet.ecn() == ipv4::ECN_CE;
    let start = ethernet::HEADER_LEN + packet.header_len();
    Ok((name, HeldFragment { buf, start, offset, len, is_last }, congested))
}

fn parse_fragment_v6<B: PacketBuf>(buf: B) -> Result<(Flow, HeldFragment<B>, bool), DropReason> {
    let packet = buf.bytes().get(ethernet::HEADER_LEN..).map(ipv6::View::parse);
    let packet = packet.and_then(Result::ok).ok_or(DropReason::Ipv6Malformed)?;
    // Senders fragment ESP directly, with no other extension headers in front.
    let Fragment { offset, more, identification, .. } =
        Fragment::of(&packet).ok_or(DropReason::Fragment)?;
    let name = FlowKeyV6::reassembly_key(packet.source(), packet.destination(), identification);
    let len = packet.total_len().saturating_sub(fragment_v6::HEADERS_LEN);
    if is_malformed(offset, len, !more) || offset + len > usize::from(u16::MAX) {
        return Err(DropReason::Ipv6Malformed);
    }
    let congested = packet.ecn() == ipv4::ECN_CE;
    let start = ethernet::HEADER_LEN + fragment_v6::HEADERS_LEN;
    Ok((Flow::V6(name), HeldFragment { buf, start, offset, len, is_last: !more }, congested))
}

/// Returns whether a fragment is malformed: empty, not 8-byte aligned, or not the last and of a
/// length that is not a multiple of 8.
const fn is_malformed(offset: usize, len: usize, is_last: bool) -> bool {
    len == 0 || !offset.is_multiple_of(8) || !(is_last || len.is_multiple_of(8))
}
