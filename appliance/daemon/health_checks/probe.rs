//! One run of a health check on a non-blocking socket.

use super::http::{self, ResponseParser};
use super::schedule::TargetCheck;
use super::{dns, tls};
use holdfast_member::{Check, CheckTiming, HttpCheck};
use mio::net::{TcpStream, UdpSocket};
use mio::{Interest, Registry, Token};
use rustix::io::Errno;
use rustls::ClientConnection;
use socket2::{Domain, SockRef, Socket, Type};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

pub(super) const IO_TIMEOUT: Duration = Duration::from_millis(CheckTiming::IO_TIMEOUT_MS);
const EXCHANGE_TIMEOUT: Duration = Duration::from_millis(CheckTiming::EXCHANGE_TIMEOUT_MS);
/// The time for which an HTTP server may finish a response that is already judged. Servers such as
/// Patroni log a stack trace whenever a client leaves between the headers and the body.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);
/// The number of received bytes beyond which the rest of a judged response is not read.
const DISCARDED_BYTES_MAX: usize = 16 * 1_024;
/// The size of a health check's read buffer. It exceeds the longest expected answer and a DNS
/// response without EDNS.
const READ_BYTES: usize = 2_048;
/// The maximum size of a server's TLS handshake and response, so that one target cannot occupy the
/// thread. Long certificate chains have a tenth of this size.
const RECEIVED_BYTES_MAX: usize = 256 * 1_024;
/// The maximum number of unrelated datagrams that a health check skips in a row, so that one target
/// cannot occupy the thread.
const STRAY_DATAGRAMS_MAX: usize = 16;

/// The reason why a health check of a target failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// This member could not run the health check, so the result says nothing about the target.
    Local(io::Error),
    /// The backend server did not answer the health check, or answered wrongly.
    Target(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        match Errno::from_io_error(&error) {
            Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::NOBUFS) => Self::Local(error),
            _ => Self::Target(error),
        }
    }
}

/// A health check in progress.
#[derive(Debug)]
pub(super) struct Probe {
    transport: Transport,
    deadline: Instant,
    /// The configured time limit for the whole run, which replaces the default timeouts.
    timeout: Option<Duration>,
    /// The outcome, while the server finishes its response.
    outcome: Option<Result<(), Failure>>,
}

#[derive(Debug)]
enum Transport {
    Tcp(Connection),
    Udp { socket: UdpSocket, expected: Expected },
}

/// The TCP connection of a health check.
#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    exchange: Exchange,
    /// The time at which the health check's TCP connection was established.
    connected: Option<Instant>,
    received_bytes: usize,
}

/// The protocol exchange that a health check performs after its TCP connection is established.
#[derive(Debug)]
enum Exchange {
    Nothing,
    Http { unsent: Vec<u8>, parser: Box<ResponseParser> },
    Https { client: Box<ClientConnection>, parser: Box<ResponseParser> },
    Tls(Box<ClientConnection>),
}

/// The response that a target must give to pass a UDP or DNS health check.
#[derive(Debug)]
enum Expected {
    /// The UDP health check passes on any answer or none, unless an ICMP error arrives.
    NoError,
    /// The UDP health check passes on an answer that starts with these bytes.
    Prefix(Vec<u8>),
    /// The health check passes on a successful response to this DNS query.
    DnsResponse(Vec<u8>),
}

/// Returns a function that attributes a health check's I/O error to this member instead of the
/// target. That is right for any failure before the first packet is sent: no descriptor, no source
/// address or port, no route.
fn local(what: impl std::fmt::Display) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::Local(io::Error::new(error.kind(), format!("cannot {what}: {error}")))
}

impl Probe {
    /// Sends the first packet of a health check from the address `own`, and registers the socket.
    pub(super) fn start(
        own: Ipv4Addr,
        check: &TargetCheck,
        registry: &Registry,
        token: Token,
        now: Instant,
    ) -> Result<Self, Failure> {
        let to = |port: &u16| SocketAddr::from((check.address, *port));
        let mut transport = match &check.check {
            Check::Tcp { port } => Transport::connect(own, to(port), Exchange::Nothing)?,
            Check::Http(http) => {
                Transport::connect(own, to(&http.port), Exchange::http(check.address, http)?)?
            }
            Check::Tls { port, name } => {
                let client = Box::new(tls::handshake_client(name)?);
                Transport::connect(own, to(port), Exchange::Tls(client))?
            }
            Check::Dns { port, name } => {
                let mut id = [0; 2];
                let drawn = getrandom::fill(&mut id).map_err(|it| io::Error::other(it.to_string()));
                drawn.map_err(local("get a random query ID"))?;
                let query = dns::query(id, name);
                Transport::send(own, to(port), &query, Expected::DnsResponse(query.clone()))?
            }
            Check::Udp { port, payload, answer } => {
                let expected = answer.clone().map_or(Expected::NoError, Expected::Prefix);
                Transport::send(own, to(port), payload, expected)?
            }
        };
        let registered = match &mut transport {
            Transport::Tcp(Connection { stream, .. }) => {
                registry.register(stream, token, Interest::READABLE | Interest::WRITABLE)
            }
            Transport::Udp { socket, .. } => registry.register(socket, token, Interest::READABLE),
        };
        registered.map_err(local("watch a socket"))?;

        let timeout = check.timing.timeout_ms.map(Duration::from_millis);
        Ok(Self {
            transport,
            deadline: now + timeout.unwrap_or(IO_TIMEOUT),
            timeout,
            outcome: None,
        })
    }

    /// Returns the time at which [`Self::advance`] must be called if the socket has no event.
    pub(super) const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Does the health check's I/O that is possible now, and returns the outcome once there is one.
    pub(super) fn advance(&mut self, now: Instant) -> Option<Result<(), Failure>> {
        if self.outcome.is_none() {
            self.outcome = Some(self.judge(now)?);
            self.deadline = self.deadline.min(now + CLOSE_TIMEOUT);
        }

        if let Transport::Tcp(connection) = &mut self.transport
            && now < self.deadline
            && connection.discard_response().is_err_and(|it| it.kind() == ErrorKind::WouldBlock)
        {
            return None;
        }
        self.outcome.take()
    }

    /// Continues the exchange up to its outcome. The socket is read before the deadline is applied,
    /// so that a delay on this member does not fail a target.
    fn judge(&mut self, now: Instant) -> Option<Result<(), Failure>> {
        let outcome = match &mut self.transport {
            Transport::Udp { socket, expected } => expected.receive(socket),
            Transport::Tcp(connection) => {
                let before = (connection.connected, connection.received_bytes);
                let outcome = connection.advance(now);
                if let Some(connected) = connection.connected
                    && self.timeout.is_none()
                    && before != (connection.connected, connection.received_bytes)
                {
                    self.deadline = (now + IO_TIMEOUT).min(connected + EXCHANGE_TIMEOUT);
                }
                outcome
            }
        };
        if !outcome.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock) {
            return Some(outcome.map_err(Failure::from));
        }
        (self.deadline <= now).then(|| match self.transport {
            Transport::Udp { expected: Expected::NoError, .. } => Ok(()),
            _ => Err(Failure::Target(self.timeout_error())),
        })
    }

    fn timeout_error(&self) -> io::Error {
        let limit = self.timeout.unwrap_or(IO_TIMEOUT);
        let reason = match self.transport {
            Transport::Tcp(Connection { connected: None, .. }) => {
                format!("no connection within {limit:?}")
            }
            Transport::Tcp(Connection { received_bytes: 1.., .. }) => {
                "timed out waiting for a complete response".to_owned()
            }
            _ => format!("no response within {limit:?}"),
        };
        io::Error::new(ErrorKind::TimedOut, reason)
    }
}

impl Exchange {
    fn http(address: Ipv4Addr, check: &HttpCheck) -> io::Result<Self> {
        let name = check.host.clone().unwrap_or_else(|| address.to_string());
        let request = http::request(check, &name);
        let parser = Box::new(ResponseParser::new(check));
        if !check.uses_tls {
            return Ok(Self::Http { unsent: request, parser });
        }

        Ok(Self::Https { client: Box::new(tls::https_client(&name, &request)?), parser })
    }
}

impl Transport {
    fn connect(own: Ipv4Addr, target: SocketAddr, exchange: Exchange) -> Result<Self, Failure> {
        let socket = open(Type::STREAM, own, target)?;
        // Closing with a reset leaves no socket in TIME-WAIT, where checks would use up the ports.
        socket.set_linger(Some(Duration::ZERO))?;
        let stream = TcpStream::from_std(socket.into());
        Ok(Self::Tcp(Connection { stream, exchange, connected: None, received_bytes: 0 }))
    }

    fn send(
        own: Ipv4Addr,
        target: SocketAddr,
        payload: &[u8],
        expected: Expected,
    ) -> Result<Self, Failure> {
        // Only a connected socket receives ICMP errors.
        let socket = UdpSocket::from_std(open(Type::DGRAM, own, target)?.into());
        socket.send(payload).map_err(local(format_args!("send to {target}")))?;
        Ok(Self::Udp { socket, expected })
    }
}

/// Opens a non-blocking socket for a health check and starts to connect it to the target.
fn open(kind: Type, own: Ipv4Addr, target: SocketAddr) -> Result<Socket, Failure> {
    let socket =
        Socket::new(Domain::IPV4, kind.nonblocking(), None).map_err(local("open a socket"))?;
    let source = SocketAddr::from((own, 0));
    socket.bind(&source.into()).map_err(local(format_args!("bind to {own}")))?;
    let Err(error) = socket.connect(&target.into()) else { return Ok(socket) };
    match Errno::from_io_error(&error) {
        Some(Errno::INPROGRESS) => Ok(socket),
        // A target on this host can refuse at once.
        Some(Errno::CONNREFUSED) => Err(Failure::Target(error)),
        Some(Errno::NETUNREACH) => {
            let address = target.ip();
            let what = format!("send to {target} (add a route to {address} through inside.kernel)");
            Err(local(what)(error))
        }
        _ => Err(local(format!("send to {target}"))(error)),
    }
}

impl Connection {
    /// Reads the rest of a short HTTP response. Fails with [`ErrorKind::WouldBlock`] until the server
    /// closes the connection.
    fn discard_response(&mut self) -> io::Result<()> {
        let Self { stream, exchange, received_bytes, .. } = self;
        while *received_bytes < DISCARDED_BYTES_MAX {
            let length = match exchange {
                Exchange::Http { .. } => stream.read(&mut [0; READ_BYTES])?,
                Exchange::Https { client, .. } => discard_records(client, stream)?,
                Exchange::Nothing | Exchange::Tls(_) => break,
            };
            if length == 0 {
                // The server has closed first, so a FIN leaves no socket in TIME-WAIT here.
                return SockRef::from(&*stream).set_linger(None);
            }
            *received_bytes += length;
        }
        Ok(())
    }

    /// Continues a health check's network I/O. Fails with [`ErrorKind::WouldBlock`] until there is
    /// an outcome.
    fn advance(&mut self, now: Instant) -> io::Result<()> {
        let Self { stream, exchange, connected, received_bytes } = self;
        if connected.is_none() {
            if let Some(error) = stream.take_error()? {
                return Err(error);
            }
            stream.peer_addr().map_err(|_| io::Error::from(ErrorKind::WouldBlock))?;
            *connected = Some(now);
        }

        let mut count = |length: usize| {
            *received_bytes += length;
            if *received_bytes > RECEIVED_BYTES_MAX {
                return Err(io::Error::other("the response is too long"));
            }
            Ok(length)
        };
        let mut buffer = [0; READ_BYTES];
        match exchange {
            Exchange::Nothing => Ok(()),
            Exchange::Http { unsent, parser } => loop {
                while !unsent.is_empty() {
                    let length = stream.write(unsent)?;
                    unsent.drain(..length);
                }
                let length = count(stream.read(&mut buffer)?)?;
                if parser.parse(&buffer[..length])? {
                    return Ok(());
                }
            },
            Exchange::Https { client, parser } => loop {
                let length = match client.reader().read(&mut buffer) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => {
                        send_records(client, stream)?;
                        count(receive_records(client, stream)?)?;
                        continue;
                    }
                    // Many servers close the connection without a close_notify alert.
                    Err(error) if error.kind() == ErrorKind::UnexpectedEof => 0,
                    read => read?,
                };
                if parser.parse(&buffer[..length])? {
                    return Ok(());
                }
            },
            Exchange::Tls(client) => loop {
                send_records(client, stream)?;
                if !client.is_handshaking() {
                    return Ok(());
                }
                count(receive_records(client, stream)?)?;
            },
        }
    }
}

fn send_records(client: &mut ClientConnection, stream: &mut TcpStream) -> io::Result<()> {
    while client.wants_write() {
        client.write_tls(stream)?;
    }
    Ok(())
}

/// Passes the result of one read to a TLS client, and returns its length.
fn receive_records(client: &mut ClientConnection, stream: &mut TcpStream) -> io::Result<usize> {
    let length = client.read_tls(stream)?;
    if length == 0 && client.is_handshaking() {
        return Err(io::Error::other("connection closed during the TLS handshake"));
    }

    client.process_new_packets().map_err(tls::explain)?;
    Ok(length)
}

/// Discards a TLS client's data, and returns the length of the next read. A server may wait for the
/// answer to its `close_notify` before it closes the connection.
fn discard_records(client: &mut ClientConnection, stream: &mut TcpStream) -> io::Result<usize> {
    let is_notified = io::copy(&mut client.reader(), &mut io::sink()).is_ok();
    if !is_notified {
        return receive_records(client, stream);
    }

    client.send_close_notify();
    send_records(client, stream)?;
    stream.read(&mut [0; READ_BYTES])
}

impl Expected {
    /// Reads the target's answer to a UDP or DNS health check. Fails with [`ErrorKind::WouldBlock`]
    /// until there is one.
    fn receive(&self, socket: &UdpSocket) -> io::Result<()> {
        let mut buffer = [0; READ_BYTES];
        for _ in 0..STRAY_DATAGRAMS_MAX {
            let length = socket.recv(&mut buffer)?;
            let answer = &buffer[..length];
            let verdict = match self {
                Self::NoError => Some(Ok(())),
                Self::Prefix(prefix) if answer.starts_with(prefix) => Some(Ok(())),
                Self::Prefix(_) => break,
                Self::DnsResponse(query) => dns::verdict(query, answer),
            };
            if let Some(verdict) = verdict {
                return verdict;
            }
        }
        Err(io::Error::other("the target's answer is not the expected one"))
    }
}
