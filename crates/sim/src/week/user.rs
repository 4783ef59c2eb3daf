//! The TCP applications on a client, or behind the routers of a branch.
//!
//! They begin something only while the peer's tunnel is in use, so that tunnels are still often idle.

use super::about_ms;
use super::cast::{Event, Role};
use super::connection::{Connection, Failure, Handshake};
use super::farm::{Destination, Farm};
use super::journal::Journal;
use super::judge::Absence;
use super::remote::Remote;
use super::retrying::Retrying;
use super::server::{CLOSE, PORT};
use super::tcp::{Segment, Socket, Unit};
use crate::world::World;
use holdfast_packet::testing::Prng;
use holdfast_packet::{Nanos, icmp, ipv4};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

/// The number of connections that a user keeps open.
const LASTING: usize = 6;

/// A user has few ports, so that new connections meet what the gateway remembers of old ones.
const PORTS: (u64, u64) = (40_000, 40_999);

/// The time for which a user opens a connection every second after an incident.
const RUSH_S: u64 = 60;

/// The longest times before the first and the next run of a retrying application. A run takes as
/// many steps as half an hour without one.
const FIRST_RETRIES_S: u64 = 2 * 3_600;
const NEXT_RETRIES_S: u64 = 48 * 3_600;

/// The time in which the NAT mappings of refused connections have expired.
const EXPIRY_S: u64 = 250;

/// The time for which a closed connection waits for the server's FIN.
const FIN_WAIT_S: u64 = 60;

/// The position of the quoted packet in an ICMP error.
const QUOTE_OFFSET: usize = 8;

pub(super) struct User {
    role: &'static Role,
    random: Prng,
    address: Option<Ipv4Addr>,
    /// The connections by their local ports.
    connections: BTreeMap<u16, Connection>,
    /// The earliest timer of the connections.
    due: Nanos,
    act_at: Nanos,
    /// The destination of frequent new connections, and the time at which they stop.
    rush: Option<(Destination, Nanos)>,
    retrying: Option<Retrying>,
    crashed_at: Nanos,
    outbox: Vec<Segment>,
}

impl User {
    pub(super) fn new(now: Nanos, main: &Remote, seed: u64) -> Self {
        let mut random = Prng::new(seed);
        let has_application = main.role.has_source_nat() && !main.role.is_client();
        let start = now.plus_ms(about_ms(&mut random, &[FIRST_RETRIES_S]));
        Self {
            role: main.role,
            random,
            address: None,
            connections: BTreeMap::new(),
            due: Nanos::MAX,
            act_at: now,
            rush: None,
            retrying: has_application.then(|| Retrying::new(main.other_host(), start)),
            crashed_at: Nanos::ZERO,
            outbox: Vec::new(),
        }
    }

    pub(super) fn deadline(&self) -> Nanos {
        self.retrying.as_ref().map_or(self.due, |retrying| retrying.due.min(self.due))
    }

    /// Makes the user open many connections for a while.
    pub(super) fn rush(&mut self, now: Nanos, destination: Destination, router: &mut Remote) {
        self.rush = Some((destination, now.plus_secs(RUSH_S)));
        router.use_tunnel_until(now, now.plus_secs(RUSH_S));
    }

    pub(super) fn note_event(&mut self, event: Event) {
        if event == Event::Reboot && self.role.is_client() {
            self.connections.clear();
        }
    }

    pub(super) fn note_crash(&mut self, now: Nanos) {
        self.crashed_at = now;
        self.connections.values_mut().for_each(|connection| connection.note_crash(now));
    }

    /// Handles the packets that have arrived and does what is due. Segments leave through `router`.
    pub(super) fn run(
        &mut self,
        world: &mut World,
        (router, absence): (&mut Remote, Absence),
        packets: &[Vec<u8>],
        farm: &Farm,
        journal: &mut Journal<'_>,
    ) {
        let now = world.now();
        self.follow_address(now, router.source(), absence, journal);
        let mut failures: Vec<_> =
            packets.iter().filter_map(|packet| self.receive(now, packet, journal)).collect();
        if router.is_in_use() && self.act_at <= now {
            self.act(now);
        }
        self.retry(world, router, journal);

        for (port, connection) in &mut self.connections {
            if connection.is_stalled(now, absence) {
                failures.push((*port, Failure::Stalled));
            }
            match connection.socket.poll(now) {
                Ok(segment) => self.outbox.extend(segment),
                Err(abort) => failures.push((*port, Failure::Aborted(abort))),
            }
        }
        for (port, failure) in failures {
            self.judge(now, (port, failure), absence, farm, journal);
        }
        self.connections.retain(|_, Connection { socket, .. }| {
            let is_orphan = socket.is_closing() && now > socket.confirmed_at.plus_secs(FIN_WAIT_S);
            socket.deadline() < Nanos::MAX || !(socket.is_finished() || is_orphan)
        });

        for segment in self.outbox.drain(..) {
            journal.trace(now, self.role.name, segment);
            router.seal(now, &segment.packet());
        }
        let timers = self.connections.values().map(|connection| connection.socket.deadline());
        self.due = timers.fold(Nanos::MAX, Nanos::min);
    }

    /// Ends all connections if the client has got another address from the pool.
    fn follow_address(
        &mut self,
        now: Nanos,
        address: Option<Ipv4Addr>,
        absence: Absence,
        journal: &mut Journal<'_>,
    ) {
        if address.is_none() || address == self.address {
            return;
        }

        let text = format!("has the address {address:?} instead of {:?}", self.address);
        let had_session = |it: &Connection| {
            it.handshake.is_some() && absence.released_at < it.socket.confirmed_at
        };
        if self.connections.values().any(had_session) {
            journal.violation(now, self.role.name, text);
        } else {
            journal.count(format_args!("new inner addresses"));
            journal.note(now, self.role.name, text);
        }
        self.connections.clear();
        self.address = address;
    }

    /// Handles an IP packet, and returns the port of a connection that it has ended.
    fn receive(
        &mut self,
        now: Nanos,
        packet: &[u8],
        journal: &mut Journal<'_>,
    ) -> Option<(u16, Failure)> {
        if Some(ipv4::View::parse(packet).ok()?.destination()) != self.address {
            return None;
        }
        let Some(segment) = Segment::parse(packet) else {
            // An established connection outlasts ICMP errors (RFC 5461).
            let port = rejected_port(packet)?;
            return self
                .connections
                .get(&port)?
                .handshake
                .is_none()
                .then_some((port, Failure::Rejected));
        };

        journal.trace(now, self.role.name, segment);
        let port = segment.destination.port();
        let known = self.connections.get_mut(&port).filter(|it| it.socket.remote == segment.source);
        let Some(connection) = known else {
            self.outbox.extend(segment.reset());
            return None;
        };

        match connection.socket.receive(now, &segment) {
            Ok(Some(Unit::Syn)) => {
                journal.count(format_args!("connections to {:?}", connection.destination));
                connection.handshake = Some(Handshake { at: now, first_seq: segment.seq });
                connection.note_crash(self.crashed_at);
                if !connection.is_lasting {
                    connection.socket.send(now, Unit::Byte(CLOSE));
                }
            }
            Ok(Some(Unit::Byte(_))) => {
                journal.count(format_args!("replies on lasting connections"))
            }
            Ok(_) => {}
            Err(abort) => return Some((port, Failure::Aborted(abort))),
        }
        None
    }

    /// Opens, uses or closes a connection.
    fn act(&mut self, now: Nanos) {
        self.rush.take_if(|(_, end)| *end <= now);
        let pause_s = if self.rush.is_some() { 1 } else { 10 };
        self.act_at = now.plus_ms(about_ms(&mut self.random, &[pause_s]));

        let any = Destination::ALL[self.random.below(Destination::ALL.len() as u64) as usize];
        let lacks_lasting = self.connections.values().filter(|it| it.is_lasting).count() < LASTING;
        if lacks_lasting || self.rush.is_some() || self.random.chance(100) {
            return self.open(now, self.rush.map_or(any, |(wanted, _)| wanted), lacks_lasting);
        }

        // A slow reply is the first segment after whatever happens in the meantime.
        let unit = match self.random.below(40) {
            0 => Unit::Fin,
            1..4 => Unit::Byte(self.random.below(CLOSE.into()) as u8),
            _ => Unit::Byte(0),
        };
        let mut open =
            self.connections.values_mut().filter(|it| it.is_lasting && it.handshake.is_some());
        if let Some(connection) = open.nth(self.random.below(LASTING as u64) as usize) {
            connection.socket.send(now, unit);
        }
    }

    fn open(&mut self, now: Nanos, destination: Destination, is_lasting: bool) {
        let Some(address) = self.address else { return };
        let local = SocketAddrV4::new(address, self.random.between(PORTS.0, PORTS.1) as u16);
        let remote = SocketAddrV4::new(destination.address(), PORT);
        self.connections.entry(local.port()).or_insert(Connection {
            socket: Socket::connect(now, local, remote, self.random.next_u64() as u32),
            destination,
            is_translated: match destination {
                Destination::Web => false,
                Destination::App => true,
                Destination::Host => self.role.has_source_nat(),
            },
            is_lasting,
            handshake: None,
            was_opened_during_crash: false,
        });
    }

    /// Runs the application on the branch's other host, while this user needs NAT ports too.
    fn retry(&mut self, world: &mut World, router: &mut Remote, journal: &mut Journal<'_>) {
        let now = world.now();
        let Some(retrying) = self.retrying.as_mut().filter(|it| it.due <= now) else { return };
        if !retrying.has_begun() {
            journal.count(format_args!("runs of a retrying application"));
            journal.note(now, self.role.name, "an application begins to retry");
        }

        for syn in retrying.poll(now, about_ms(&mut self.random, &[NEXT_RETRIES_S])) {
            router.seal(now, &syn.packet());
        }
        self.rush(now, Destination::App, router);
        // The owner's search for expired mappings takes one step for each block of ports.
        world.keep_timers_exact(now.plus_secs(EXPIRY_S));
    }

    fn judge(
        &mut self,
        now: Nanos,
        (port, failure): (u16, Failure),
        absence: Absence,
        farm: &Farm,
        journal: &mut Journal<'_>,
    ) {
        let Some(connection) = self.connections.get(&port) else { return };
        let worked_ms = now.ms_since(connection.socket.confirmed_at);
        let text = format!("{connection} failed, {worked_ms} ms after it last worked: {failure:?}");

        match connection.cause(now, failure, absence, farm) {
            // A host that has closed may forget the connection before the last ACK has arrived.
            _ if connection.socket.is_closing() => {}
            // The host keeps trying.
            Some(_) if failure == Failure::Stalled => return,
            Some(cause) => {
                journal.count(format_args!("connections ended: {cause:?}"));
                journal.trace(now, self.role.name, format_args!("{text}, {cause:?}"));
            }
            None => journal.violation(now, self.role.name, text),
        }
        self.connections.remove(&port);
    }
}

/// Returns the source port of the packet that an ICMP error reports as undeliverable.
fn rejected_port(packet: &[u8]) -> Option<u16> {
    let ip = ipv4::View::parse(packet).ok().filter(|ip| ip.protocol() == ipv4::PROTOCOL_ICMP)?;
    let port = ip.payload().get(QUOTE_OFFSET + ipv4::HEADER_LEN..)?.first_chunk()?;
    (ip.payload()[0] == icmp::TYPE_UNREACHABLE).then(|| u16::from_be_bytes(*port))
}
