//! HTTP connections that stay open, and check that every response is the one to their own request.

use crate::clients::run_on;
use crate::common::TIMEOUT;
use holdfast_testbed::namespace::Namespace;
use socket2::{Domain, Socket, Type};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

/// The number of connections that wait for a response at the same time, which fills no ring.
const BATCH: usize = 50;

/// Returns `count` addresses of the routed client, spread over 100 networks as a company's hosts are.
pub(super) fn routed_sources(count: usize) -> Vec<Ipv4Addr> {
    (0..100).cycle().take(count).map(|network| Ipv4Addr::new(10, 40, network, 7)).collect()
}

struct Connection {
    stream: TcpStream,
    source: SocketAddr,
    /// The path of the latest request, which no other request has.
    path: String,
    requests: u32,
    /// The target that has answered the first request.
    target: Option<String>,
}

impl Connection {
    /// Starts the handshake. The first request waits for its end.
    fn start(source: Ipv4Addr, server: SocketAddr) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM.nonblocking(), None)?;
        socket.bind(&SocketAddr::from((source, 0)).into())?;
        match socket.connect(&server.into()) {
            Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
            _ => {}
        }

        let stream = TcpStream::from(socket);
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let source = stream.local_addr()?;
        Ok(Self { stream, source, path: String::new(), requests: 0, target: None })
    }

    fn request(&mut self) -> io::Result<()> {
        self.requests += 1;
        self.path = format!("/echo/{}/{}", self.source, self.requests);
        let request = format!("GET {} HTTP/1.1\r\nHost: test\r\n\r\n", self.path);
        self.stream.write_all(request.as_bytes())
    }

    fn check_response(&mut self) -> io::Result<()> {
        let (mut response, mut buffer) = (Vec::new(), [0; 512]);
        while !response.ends_with(b";") {
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(length) => response.extend_from_slice(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }

        let response = String::from_utf8_lossy(&response);
        let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        let named = body.split_once(' ').map_or("", |(target, _)| target);
        let target = self.target.get_or_insert_with(|| named.to_owned());
        if body == format!("{target} {};", self.path) {
            return Ok(());
        }
        Err(io::Error::other(format!("the response is not its own: {response:?}")))
    }

    fn run(&mut self, step: fn(&mut Self) -> io::Result<()>) {
        if let Err(error) = step(self) {
            panic!("request {} from {} to {:?}: {error}", self.requests, self.source, self.target);
        }
    }
}

fn exchange(batch: &mut [Connection]) {
    batch.iter_mut().for_each(|it| it.run(Connection::request));
    batch.iter_mut().for_each(|it| it.run(Connection::check_response));
}

/// Open connections to one service. The first failure of a connection fails the test.
pub(super) struct Connections(Vec<Connection>);

impl Connections {
    /// Opens one connection from each of the `sources`, and makes a request on it.
    pub(super) fn open(host: &Namespace, server: SocketAddr, sources: Vec<Ipv4Addr>) -> Self {
        run_on(host, move || {
            let mut all = Vec::new();
            for sources in sources.chunks(BATCH) {
                let start =
                    |source: &Ipv4Addr| Connection::start(*source, server).expect("a socket");
                let mut batch = Vec::from_iter(sources.iter().map(start));
                exchange(&mut batch);
                all.append(&mut batch);
            }
            Self(all)
        })
    }

    /// Makes one request on every connection.
    pub(super) fn exchange(&mut self) {
        self.0.chunks_mut(BATCH).for_each(exchange);
    }

    pub(super) fn first_source(&self) -> SocketAddr {
        self.0[0].source
    }

    /// Returns the names of the targets that serve the connections.
    pub(super) fn targets(&self) -> BTreeSet<String> {
        self.0.iter().filter_map(|it| it.target.clone()).collect()
    }
}
