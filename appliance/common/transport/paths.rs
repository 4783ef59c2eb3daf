//! The paths to the other members on one link: the addresses to try, and the size of the packets
//! that arrive.
//!
//! Replication pauses until a path that drops large packets is detected. If only one direction
//! drops them, the receiving member finds out from a stalled handshake, and uses small packets
//! until it restarts. Only the sending member then names the path.

use super::greeting::Purpose;
use super::path_probe::PathProbe;
use super::{LANES, MarksLane, Outgoing, OutgoingState, Transport, TransportEvent};
use crate::common::log;
use holdfast_packet::Nanos;
use holdfast_replica::Lane;
use mio::Token;
use mio::net::TcpStream;
use socket2::{Domain, Socket, Type};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

/// The addresses at which each other member may listen on one link, by member ID, best first.
pub type Candidates = BTreeMap<u64, Vec<SocketAddr>>;

/// The MSS on a path that drops large packets. Every IPv4 path carries it (RFC 9293, section
/// 3.7.1).
const SMALL_SEGMENT_BYTES: u32 = 536;

/// The interval between the probes of a path. An idle path, such as that between two standbys,
/// would otherwise be found narrow only during a failover.
const PROBE_INTERVAL_MS: u64 = 10_000;

/// The interval between the probes of a narrow path, so that its repair is soon seen.
const NARROW_PROBE_INTERVAL_MS: u64 = 2_000;

/// The size of the TCP segments of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Segments {
    /// The largest size that the kernel believes the path to carry.
    Full,
    /// [`SMALL_SEGMENT_BYTES`].
    Small,
}

impl Segments {
    /// Returns a blocking socket for connecting to `address` with segments of this size in both
    /// directions. The size cannot change once the connection exists.
    pub(crate) fn socket_for(self, address: SocketAddr) -> io::Result<Socket> {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
        if self == Self::Small {
            socket.set_tcp_mss(SMALL_SEGMENT_BYTES)?;
        }
        socket.set_tcp_nodelay(true)?;
        Ok(socket)
    }
}

/// Starts a non-blocking connection to `address`.
pub(crate) fn start_connecting(address: SocketAddr, segments: Segments) -> io::Result<TcpStream> {
    let socket = segments.socket_for(address)?;
    socket.set_nonblocking(true)?;
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => Err(error),
        _ => Ok(TcpStream::from_std(socket.into())),
    }
}

/// The path to one member.
#[derive(Debug)]
pub(super) struct Path {
    /// The addresses to try. The list is not empty.
    candidates: Vec<SocketAddr>,
    /// The verdict of the probes, which test only the direction towards the member.
    segments: Segments,
    /// Whether the member has answered the latest probe.
    pub(super) is_answering: bool,
    /// Whether a TLS handshake stalled although the member was answering, which suggests that its
    /// large packets are lost. No probe can show the repair of that direction, so this stays set.
    loses_replies: bool,
    probing: Probing,
}

#[derive(Debug)]
enum Probing {
    /// No address is known to accept connections.
    Off,
    Due {
        at: Nanos,
        address: SocketAddr,
    },
    Running {
        probe: Box<PathProbe>,
        address: SocketAddr,
    },
}

impl Path {
    /// Returns the segment size for a new connection.
    pub(super) const fn segments(&self) -> Segments {
        if self.loses_replies { Segments::Small } else { self.segments }
    }

    /// Changes to small segments after a stalled TLS handshake, unless the member is just frozen.
    pub(super) fn note_stalled_handshake(&mut self, member: u64, address: SocketAddr) {
        if self.is_answering && self.segments() == Segments::Full {
            self.loses_replies = true;
            log::warn!(
                event = "path_mtu", member, %address,
                "the path from member {member} seems to drop large packets; replicating with small packets"
            );
        }
    }

    /// Returns the address to try after an attempt at `failed`.
    pub(super) fn candidate_after(&self, failed: SocketAddr) -> SocketAddr {
        let mut later = self.candidates.iter().skip_while(|it| **it != failed).skip(1);
        later.next().or(self.candidates.first()).copied().unwrap_or(failed)
    }

    /// Probes the path now, because a connection to `address` was just opened. The connection may
    /// replace one that stalled.
    pub(super) fn probe_now(&mut self, now: Nanos, address: SocketAddr) {
        if !matches!(self.probing, Probing::Running { .. }) {
            self.probing = Probing::Due { at: now, address };
        }
    }

    pub(super) fn probe_token(&self) -> Option<Token> {
        let Probing::Running { probe, .. } = &self.probing else { return None };
        Some(probe.token())
    }

    pub(super) fn poll_timeout(&self) -> Option<Nanos> {
        match &self.probing {
            Probing::Off => None,
            Probing::Due { at, .. } => Some(*at),
            Probing::Running { probe, .. } => Some(probe.deadline()),
        }
    }

    fn schedule_probe(&mut self, now: Nanos, address: SocketAddr) {
        let interval_ms = match self.segments {
            Segments::Full => PROBE_INTERVAL_MS,
            Segments::Small => NARROW_PROBE_INTERVAL_MS,
        };
        self.probing = Probing::Due { at: now.plus_ms(interval_ms), address };
    }
}

impl Transport {
    /// Replaces the members to connect to. Each member's addresses are tried in turn, and a
    /// connection stays while its address is among them, unless another becomes the best. Members in `retired` are refused.
    ///
    /// A member that is in neither set may still connect with a certificate of this cluster,
    /// because it may learn of a membership change before this member does.
    pub fn set_members(&mut self, mut members: Candidates, retired: BTreeSet<u64>) {
        members.retain(|_, candidates| !candidates.is_empty());
        self.incoming
            .handshakes
            .set_members(members.values().flatten().map(|it| it.ip()).collect());
        self.incoming.retain(|(from, _)| !retired.contains(&from));
        self.incoming_loans.retain(|_, loan| !retired.contains(&loan.member));
        self.retired = retired;
        let has_moved = |outgoing: &Outgoing| {
            let Some(new) = members.get(&outgoing.member) else { return true };
            let old_best = self.paths.get(&outgoing.member).and_then(|it| it.candidates.first());
            // An idle connection to an address that the member has left may still look established.
            let is_superseded = new.first() != old_best && new.first() != Some(&outgoing.address);
            is_superseded || !new.contains(&outgoing.address)
        };
        let moved = self.outgoing.values().filter(|it| has_moved(it)).map(|it| it.member);
        let moved: BTreeSet<u64> = moved.collect();
        for (_, outgoing) in self.outgoing.extract_if(.., |_, it| moved.contains(&it.member)) {
            let lost = || TransportEvent::SnapshotSent { to: outgoing.member, delivered: false };
            self.events.extend((0..outgoing.snapshots).map(|_| lost()));
        }
        self.paths.retain(|member, _| members.contains_key(member) && !moved.contains(member));
        for (member, candidates) in members {
            if let Some(path) = self.paths.get_mut(&member) {
                path.candidates = candidates;
                continue;
            }
            for lane in LANES.map(Purpose::Lane) {
                let Some((token, best)) = self.free_token().zip(candidates.first()) else { return };
                self.outgoing.insert(token, Outgoing::new(member, lane, *best, None));
            }
            let path = Path {
                candidates,
                segments: Segments::Full,
                is_answering: false,
                loses_replies: false,
                probing: Probing::Off,
            };
            self.paths.insert(member, path);
            for lane in MarksLane::ALL {
                self.add_marks_lane(member, lane);
            }
        }
    }

    /// Returns the address at which `member` is connected, or else its best address.
    pub(super) fn address_of(&self, member: u64) -> Option<SocketAddr> {
        let is_in_use = |it: &&Outgoing| {
            it.member == member
                && it.purpose == Purpose::Lane(Lane::Heartbeat)
                && matches!(it.state, OutgoingState::Up { .. })
        };
        let in_use = self.outgoing.values().find(is_in_use).map(|it| it.address);
        in_use.or_else(|| self.paths.get(&member)?.candidates.first().copied())
    }

    /// Returns the connected members whose path drops large packets.
    pub(super) fn narrow_paths(&self) -> impl Iterator<Item = u64> {
        let narrow = self.paths.iter().filter(|(_, path)| path.segments == Segments::Small);
        narrow.map(|(member, _)| *member).filter(|member| self.connected(*member))
    }

    /// Starts or continues the probe of the path to `member`.
    pub(super) fn advance_probe(&mut self, now: Nanos, member: u64) {
        let token = self.free_token();
        let is_open = |it: &Outgoing| {
            it.member == member
                && matches!(it.state, OutgoingState::Handshaking { .. } | OutgoingState::Up { .. })
        };
        let Some(path) = self.paths.get_mut(&member) else { return };
        match &mut path.probing {
            Probing::Off => {}
            Probing::Due { .. } if !self.outgoing.values().any(is_open) => {
                path.probing = Probing::Off;
            }
            &mut Probing::Due { address, .. } => {
                match token.map(|token| PathProbe::start(now, address, &self.registry, token)) {
                    Some(Ok(probe)) => {
                        path.is_answering = false;
                        path.probing = Probing::Running { probe: Box::new(probe), address };
                    }
                    _ => path.schedule_probe(now, address),
                }
            }
            Probing::Running { probe, address } => {
                let Some(verdict) = probe.advance(now, &self.registry).transpose() else { return };
                let (address, previous) = (*address, path.segments);
                path.is_answering = verdict.is_ok();
                path.segments = verdict.unwrap_or(previous);
                path.schedule_probe(now, address);
                if path.segments != previous {
                    log_path(member, address, path.segments);
                    self.reopen_lanes(now, member);
                }
            }
        }
    }

    /// Opens the connections to `member` again, with the path's new segment size.
    fn reopen_lanes(&mut self, now: Nanos, member: u64) {
        for outgoing in self.outgoing.values_mut().filter(|it| it.member == member) {
            if let OutgoingState::Connecting { .. } | OutgoingState::Handshaking { .. } =
                outgoing.state
            {
                outgoing.state = OutgoingState::Waiting { until: now };
            }
        }
        self.replace_lanes(member);
    }
}

fn log_path(member: u64, address: SocketAddr, segments: Segments) {
    match segments {
        Segments::Small => log::warn!(
            event = "path_mtu", member, %address,
            "the path to member {member} drops large packets; replicating with small packets"
        ),
        Segments::Full => log::info!(
            event = "path_mtu", member, %address,
            "the path to member {member} carries large packets again"
        ),
    }
}
