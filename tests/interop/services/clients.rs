//! The strongSwan clients, and the HTTP and DNS requests that they send through their tunnels.

use crate::servers::{DNS_NAME, PASSWORD};
use crate::{DNS, WEB};
use holdfast_testbed::error::TestbedError;
use holdfast_testbed::namespace::Namespace;
use holdfast_testbed::peer::{Daemon, GATEWAY_IDENTITY, PRE_SHARED_KEY, StrongSwan};
use holdfast_testbed::peers::{Peer, join};
use holdfast_testbed::testbed::Testbed;
use holdfast_testbed::topology::COMMON;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream, UdpSocket};
use std::time::Duration;

/// The number of flows that a client opens to a service. That many flows practically never miss one
/// of two targets.
const FLOWS: usize = 24;
/// The time after which a test client's request through its tunnel counts as lost.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The way in which a strongSwan test client authenticates and gets its inner address.
#[derive(Clone, Copy)]
pub(crate) enum Login {
    /// A user with a RADIUS password and an address from a pool.
    User,
    /// A site-to-site test client with a pre-shared key and the network 192.168.1.0/24.
    Partner,
}

/// A strongSwan test client, with its login and the services that the test expects it to reach.
pub(crate) struct Client {
    pub(crate) name: &'static str,
    pub(crate) login: Login,
    /// The /24 network in which the targets must see the client: its pool or its mapped prefix.
    pub(crate) seen_in: [u8; 3],
    /// The services that the client may reach. The client downloads from the first service.
    pub(crate) allowed: &'static [SocketAddrV4],
}

impl Client {
    /// Starts the strongSwan test client on a new host, without connecting.
    pub(crate) fn start(&self, testbed: &Testbed, number: u8) -> Result<Peer, TestbedError> {
        let host = join(testbed, number)?;
        if matches!(self.login, Login::Partner) {
            host.ip_batch("addr add 192.168.1.7/32 dev lo\n")?;
        }
        // gcrypt provides MD4 and DES, which OpenSSL has deprecated.
        let plugins = "eap-identity eap-mschapv2 gcrypt".to_owned();
        let daemon = Daemon { plugins, ..Daemon::default() };
        let dir = testbed.dir(self.name);
        let swan = StrongSwan::start_with(&host, &dir, &self.configuration(), &daemon)?;
        Ok(Peer { number, swan, host })
    }

    fn configuration(&self) -> String {
        let name = self.name;
        let (vips, local, local_ts, secrets) = match self.login {
            Login::User => (
                "vips = 0.0.0.0",
                format!("auth = eap-mschapv2\nid = {name}\neap_id = {name}"),
                "dynamic",
                format!(
                    "ike-home {{\nsecret = \"{PRE_SHARED_KEY}\"\n}}\n\
                     eap-home {{\nid = {name}\nsecret = \"{PASSWORD}\"\n}}"
                ),
            ),
            Login::Partner => (
                "",
                format!("auth = psk\nid = {name}.example"),
                "192.168.1.0/24",
                format!("ike-home {{\nsecret = \"{PRE_SHARED_KEY}, of {name}\"\n}}"),
            ),
        };
        format!(
            "connections {{
  home {{
    version = 2
    remote_addrs = {COMMON}
    {vips}
    local {{
      {local}
    }}
    remote {{
      auth = psk
      id = {GATEWAY_IDENTITY}
    }}
    children {{
      home {{
        local_ts = {local_ts}
        remote_ts = 203.0.113.0/24
      }}
    }}
  }}
}}
secrets {{
  {secrets}
}}
"
        )
    }
}

/// Runs `body` in the network namespace `host`.
pub(crate) fn run_on<T: Send + 'static>(
    host: &Namespace,
    body: impl FnOnce() -> T + Send + 'static,
) -> T {
    let thread = host.spawn("requests", body).expect("a thread starts");
    thread.join().expect("the thread does not panic").expect("the thread enters the namespace")
}

fn udp_socket(server: SocketAddrV4) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    Ok(socket)
}

/// Returns the source address that `host` uses inside its tunnel.
pub(crate) fn own_address(host: &Namespace) -> Ipv4Addr {
    let own = run_on(host, || udp_socket(WEB).and_then(|socket| socket.local_addr()));
    match own.expect("the client has a route into its tunnel").ip() {
        IpAddr::V4(address) => address,
        IpAddr::V6(address) => panic!("{address} is not an IPv4 address"),
    }
}

/// Sends up to [`FLOWS`] requests to `server`, each in a new flow. Returns the different answers,
/// and the error that ended the requests early.
pub(crate) fn ask(
    host: &Namespace,
    server: impl Into<SocketAddr>,
) -> (BTreeSet<String>, Option<ErrorKind>) {
    let server = server.into();
    run_on(host, move || {
        let mut answers = BTreeSet::new();
        for _ in 0..FLOWS {
            let answer = if server == SocketAddr::V4(DNS) { resolve(DNS) } else { get(server) };
            match answer {
                Ok(answer) => answers.insert(answer),
                Err(error) => return (answers, Some(error.kind())),
            };
        }
        (answers, None)
    })
}

/// Requests the page `/who` from `server` over HTTP, and returns its body.
fn get(server: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&server, REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.write_all(b"GET /who HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let (_, body) = response.split_once("\r\n\r\n").ok_or(ErrorKind::InvalidData)?;
    Ok(body.to_owned())
}

/// Returns the IPv4 address of [`DNS_NAME`].
fn resolve(server: SocketAddrV4) -> io::Result<String> {
    // The header has the ID 1, asks for recursion and announces one question.
    let mut query: Vec<u8> = vec![0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in DNS_NAME.split('.') {
        query.push(u8::try_from(label.len()).expect("a short label"));
        query.extend_from_slice(label.as_bytes());
    }
    // The root label ends the name. The type is A, and the class is IN.
    query.extend_from_slice(&[0, 0, 1, 0, 1]);
    let socket = udp_socket(server)?;
    socket.send(&query)?;
    let mut response = [0; 512];
    let length = socket.recv(&mut response)?;
    // The response has a single record, which ends with the address.
    let address = response[..length].last_chunk::<4>().ok_or(ErrorKind::InvalidData)?;
    Ok(Ipv4Addr::from(*address).to_string())
}
