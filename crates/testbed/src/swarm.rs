//! A swarm of IPsec peers on one host. The initiator from the `ike` crate performs any number of
//! real IKEv2 negotiations, then keeps the SAs up and responds like any other peer.
//!
//! Use the swarm where a test needs many SAs or their keys; interoperability is tested with
//! strongSwan. By default, all peers share one address and its ports, as if behind one NAT. Their
//! messages are distinguished by IKE SPI.
//!
//! ```text
//!   Client 0 .. N (sans-I/O)  <-- by SPI --  ports 500 and 4500 of one outside host
//! ```

pub mod activity;

use crate::error::TestbedError;
use crate::namespace::Namespace;
use crate::topology::{COMMON, COMMON_V6, Topology};
use crate::wait::{check_interrupt, wait_until};
use activity::Activity;
use holdfast_crypto::SecretBytes;
use holdfast_ike::testing::{Client, ClientConfig, RekeyRefusal};
use holdfast_ike::{Change, Datagram, EspProposal, Identity};
use holdfast_ipsec::{ChildSaParameters, TrafficSelector};
use holdfast_packet::Nanos;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use rustix::time::{ClockId, clock_gettime};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::fmt::Write;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The address of the host that all emulated IPsec peers share.
pub const SWARM: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 20);
/// The MAC address of the host that all emulated IPsec peers share.
pub const SWARM_MAC: [u8; 6] = [0x02, 0x68, 0x66, 0x03, 0x02, 0x01];
/// The pre-shared key of the emulated IPsec peers, which protects nothing real.
pub const SWARM_KEY: &str = "for a swarm of test peers, of no value";
/// The network of the peers' inner addresses, one address per peer.
const INNER_NETWORK: u32 = u32::from_be_bytes([10, 80, 0, 0]);
pub(crate) const INNER_PREFIX: &str = "10.80.0.0/14";
/// The maximum number of emulated IPsec peers, which is the size of their inner network.
pub const PEERS_MAX: usize = 1 << 18;
/// The default number of concurrent negotiations, for tests that do not measure the handshake rate.
/// These take only a small part of the gateway controller's time between two heartbeats.
const CONCURRENCY: usize = 8;
/// The default nice value of the thread that emulates IPsec peers, so that the thread yields to
/// everything else on the machine.
const NICE: i32 = 19;
/// The NAT-T port, on which four zero bytes precede each IKE message (RFC 3948, 2.2).
const PORT_NAT: u16 = 4500;
const PORT_IKE: u16 = 500;
const NON_ESP_MARKER: [u8; 4] = [0; 4];
/// The poll timeout of the event loop that runs the emulated IPsec peers.
const POLL_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 2_000_000 };
/// The receive buffer of the swarm's sockets, in bytes. It holds a wave of rekeys.
const RECEIVE_BUFFER: usize = 4 << 20;
/// The UDP port of the datagrams that each hold several ESP packets of active peers.
/// `perf/support/bundles.c` describes them, and must be preloaded into the members.
const PORT_BUNDLES: u16 = 4501;
const BUNDLES: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), PORT_BUNDLES);
const BUNDLE_BYTES_MAX: usize = 1_472;
/// The time for which active peers collect their packets, so that a bundle holds many.
const BUNDLE_PAUSE: Duration = Duration::from_millis(1);
/// The timeout after which an emulated peer restarts its IKE negotiation. Half-open SAs are lost
/// when the active node dies.
const NEGOTIATION_TIMEOUT_MS: u64 = 5_000;
/// The error notification with which Windows refuses a rekey from behind a NAT.
const REFUSAL: RekeyRefusal = RekeyRefusal::Refuses(12_345);
/// The time without a newly established SA after which the swarm of emulated peers fails.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the members' `[[connection]]` table for the swarm of emulated IPsec peers, to be
/// appended to another connection's options. Lifetimes are long, so the SAs are not rekeyed.
pub fn connection_table() -> String {
    let mut text = String::from("\n[[connection]]\nname = \"swarm\"\n");
    let _ = writeln!(text, "psk = \"{SWARM_KEY}\"\nremote_ts = [\"{INNER_PREFIX}\"]");
    text + "child_lifetime_s = 86400\nike_lifetime_s = 86400\n"
}

/// Returns [`connection_table`] with DPD off, so that the gateway starts no exchange of its own.
pub fn connection_table_without_dpd() -> String {
    connection_table() + "dpd_interval_s = 0\n"
}

/// Returns one `[[connection]]` configuration table for each of the first `count` emulated IPsec
/// peers.
pub fn single_connections(count: usize) -> String {
    let mut text = String::new();
    for index in 0..count {
        let (name, identity, inner) = (index + 1, Peer::usual(index).identity, inner(index));
        let _ = writeln!(
            text,
            "\n[[connection]]\nname = \"branch-{name:04}\"\nremote_id = \"{identity}\"\npsk = \"{SWARM_KEY}\"\n\
             remote_ts = [\"{inner}/32\"]\nliveness_s = 0"
        );
    }
    text
}

/// Returns the address of an emulated IPsec peer inside its tunnel.
pub fn inner(index: usize) -> Ipv4Addr {
    Ipv4Addr::from(INNER_NETWORK | u32::try_from(index).unwrap_or(u32::MAX))
}

/// The number of concurrent IKE negotiations and the scheduling priority of the emulated IPsec
/// peers.
#[derive(Debug, Clone, Copy)]
pub struct Pace {
    /// The number of IKE negotiations that the emulated peers run concurrently.
    pub concurrency: usize,
    /// The nice value of the thread that emulates the IPsec peers.
    pub nice: i32,
}

impl Default for Pace {
    fn default() -> Self {
        Self { concurrency: CONCURRENCY, nice: NICE }
    }
}

/// The addresses, identity and cipher of one emulated peer.
#[derive(Debug, Clone)]
pub struct Peer {
    /// The outer address, which is [`SWARM`] or one of [`Population::addresses`].
    pub outer: IpAddr,
    /// The address inside the tunnel.
    pub inner: Ipv4Addr,
    /// The traffic selector that the peer proposes for the gateway's side.
    pub remote_ts: TrafficSelector,
    /// The e-mail address that is the peer's IKE identity.
    pub identity: String,
    /// The only ESP proposal that the peer accepts, in configuration syntax. `None` means AES-GCM.
    pub esp_proposal: Option<&'static str>,
}

impl Peer {
    /// Returns the peer with this index in a default swarm.
    pub fn usual(index: usize) -> Self {
        let identity = format!("swarm-{index}@holdfast.example");
        let remote_ts = TrafficSelector::host(COMMON);
        Self { outer: SWARM.into(), inner: inner(index), remote_ts, identity, esp_proposal: None }
    }
}

/// A source of credentials other than the swarm's pre-shared key.
pub trait Credentials: std::fmt::Debug + Send + Sync {
    /// Gives the peer with this index its credentials.
    fn give(&self, index: usize, config: &mut ClientConfig);
}

/// The peers of a swarm.
#[derive(Debug, Clone)]
pub struct Population {
    /// The further outer addresses of the swarm's host, in the networks of the common addresses.
    pub addresses: Vec<IpAddr>,
    /// The function that describes the peer with a given index.
    pub peer: fn(usize) -> Peer,
    /// Whether every peer can send traffic from its usual inner address; see [`activity`].
    pub is_active: bool,
    /// Whether the peers refuse every rekey that the gateway initiates.
    pub refuses_rekeys: bool,
    /// The peers' credentials, unless they use [`SWARM_KEY`].
    pub credentials: Option<Arc<dyn Credentials>>,
}

impl Population {
    /// Returns peers on 16 outer addresses. Members limit the IKE messages from each address, so a
    /// single address would throttle many peers.
    pub fn spread() -> Self {
        const ADDRESSES: usize = 16;
        fn outer_address(index: usize) -> IpAddr {
            Ipv4Addr::new(198, 51, 100, 128 + (index % ADDRESSES) as u8).into()
        }

        Self {
            addresses: (0..ADDRESSES).map(outer_address).collect(),
            peer: |index| Peer { outer: outer_address(index), ..Peer::usual(index) },
            ..Self::default()
        }
    }
}

impl Default for Population {
    fn default() -> Self {
        let (addresses, peer) = (Vec::new(), Peer::usual);
        Self { addresses, peer, is_active: false, refuses_rekeys: false, credentials: None }
    }
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    wanted: AtomicUsize,
    /// The number of peers that are to delete their IKE SAs, counted from the first peer.
    leaving: AtomicUsize,
    established: AtomicUsize,
    /// The number of peers that have yet to rekey their Child SA or to see the old SA deleted.
    rekeys: AtomicUsize,
    /// The peers among them that have not started their rekey.
    unstarted_rekeys: Mutex<VecDeque<usize>>,
    activity: Mutex<Activity>,
    /// The CPU time of the swarm's thread, in nanoseconds.
    cpu_ns: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A callback that receives a peer's index and the Child SA that the peer now sends with.
type Observer = Box<dyn FnMut(usize, &ChildSaParameters) + Send>;

/// A running swarm of emulated IPsec peers on one host. On drop, the peers stop responding.
#[derive(Debug)]
pub struct Swarm {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<io::Result<io::Result<()>>>>,
    // Declared after the thread, so that the thread stops first.
    _namespace: Namespace,
}

impl Swarm {
    /// Attaches the host of the emulated IPsec peers to the outside network, without starting any
    /// negotiation.
    ///
    /// # Errors
    /// Fails if the namespace or the thread cannot be created.
    pub fn join(topology: &Topology) -> Result<Self, TestbedError> {
        Self::join_at(topology, Pace::default())
    }

    /// Attaches the host of the emulated IPsec peers to the outside network like [`Self::join`],
    /// but with the given concurrency and priority.
    ///
    /// # Errors
    /// Fails if the namespace or the thread cannot be created.
    pub fn join_at(topology: &Topology, pace: Pace) -> Result<Self, TestbedError> {
        Self::join_observed(topology, pace, Population::default(), |_, _| {})
    }

    /// Attaches the host of the emulated IPsec peers to the outside network like [`Self::join_at`],
    /// with the peers of `population`. Calls `observer` whenever a peer starts to send with a new
    /// Child SA. The call returns before the peer deletes the previous SA, or confirms its deletion.
    ///
    /// # Errors
    /// Returns an error if the namespace or the thread cannot be created.
    pub fn join_observed(
        topology: &Topology,
        pace: Pace,
        population: Population,
        observer: impl FnMut(usize, &ChildSaParameters) + Send + 'static,
    ) -> Result<Self, TestbedError> {
        let namespace = topology.join_outside("swarm", SWARM, SWARM_MAC)?;
        for address in &population.addresses {
            if address.is_ipv6() {
                namespace.run(&["sysctl", "-q", "-w", "net.ipv6.conf.outside.disable_ipv6=0"])?;
                namespace.ip_batch(&format!("addr add {address}/64 dev outside nodad\n"))?;
            } else {
                namespace.ip_batch(&format!("addr add {address}/24 dev outside\n"))?;
            }
        }
        let shared = Arc::new(Shared::default());
        let own = Arc::clone(&shared);
        let thread = namespace.spawn("swarm", move || {
            // This affects only the calling thread.
            rustix::process::setpriority_process(None, pace.nice)?;
            Peers::new(own, pace.concurrency, population, Box::new(observer))?.serve()
        })?;
        Ok(Self { shared, thread: Some(thread), _namespace: namespace })
    }

    /// Connects emulated IPsec peers until `count` of them are established.
    ///
    /// # Errors
    /// Fails on interruption, or if no SA has been added for a while. The error includes the number
    /// of established peers.
    pub fn grow_to(&mut self, count: usize) -> Result<(), TestbedError> {
        self.shared.wanted.store(count.min(PEERS_MAX), Ordering::Relaxed);
        let (mut newest, mut since) = (self.established(), Instant::now());
        while self.established() < count {
            check_interrupt()?;
            std::thread::sleep(Duration::from_millis(20));
            if self.established() > newest {
                (newest, since) = (self.established(), Instant::now());
            }
            let ended = self.thread.as_ref().is_none_or(JoinHandle::is_finished);
            if since.elapsed() > PROGRESS_TIMEOUT || ended {
                return Err(TestbedError::Timeout {
                    what: format!("{count} peers"),
                    waited_ms: u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX),
                    hint: format!("; {newest} are established"),
                });
            }
        }
        Ok(())
    }

    /// Starts `per_second` logins a second, whether or not the earlier ones have finished, and waits
    /// until `count` peers are established.
    ///
    /// # Errors
    /// Fails like [`Self::grow_to`].
    pub fn grow_at(&mut self, count: usize, per_second: u32) -> Result<(), TestbedError> {
        let (first, start) = (self.shared.wanted.load(Ordering::Relaxed), Instant::now());
        for (started, wanted) in (1..).zip(first + 1..count) {
            check_interrupt()?;
            self.shared.wanted.store(wanted, Ordering::Relaxed);
            let next = start + Duration::from_secs(started) / per_second;
            std::thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        self.grow_to(count)
    }

    /// Lets the first `joining` emulated peers connect and the first `leaving` of them disconnect
    /// again, without waiting for either.
    pub fn churn(&self, joining: usize, leaving: usize) {
        self.shared.wanted.store(joining.min(PEERS_MAX), Ordering::Relaxed);
        self.shared.leaving.store(leaving, Ordering::Relaxed);
    }

    /// Makes every peer rekey its Child SA, and waits until the old SAs are deleted. The swarm must
    /// not be growing.
    ///
    /// # Errors
    /// Returns an error if that takes longer than `limit`, or on interruption.
    pub fn rekey_all(&mut self, limit: Duration) -> Result<(), TestbedError> {
        (0..self.established()).rev().for_each(|peer| self.start_rekey(peer));
        self.wait_for_rekeys(limit)
    }

    /// Makes an established peer that is not rekeying yet rekey its Child SA, without waiting.
    pub fn start_rekey(&self, peer: usize) {
        self.shared.rekeys.fetch_add(1, Ordering::Relaxed);
        lock(&self.shared.unstarted_rekeys).push_back(peer);
    }

    /// Waits until the peers have finished their rekeys and the old SAs are deleted.
    ///
    /// # Errors
    /// Returns an error if that takes longer than `limit`, or on interruption.
    pub fn wait_for_rekeys(&self, limit: Duration) -> Result<(), TestbedError> {
        wait_until("the peers' rekeys", limit, || {
            Ok((self.shared.rekeys.load(Ordering::Relaxed) == 0).then_some(()))
        })
    }

    /// Returns the traffic of an active swarm. The peers pause until the guard is dropped.
    pub fn activity(&self) -> MutexGuard<'_, Activity> {
        lock(&self.shared.activity)
    }

    /// Returns the CPU time that an active swarm has used.
    pub fn cpu_time(&self) -> Duration {
        Duration::from_nanos(self.shared.cpu_ns.load(Ordering::Relaxed))
    }

    /// Returns the number of emulated IPsec peers that have established an SA.
    pub fn established(&self) -> usize {
        self.shared.established.load(Ordering::Relaxed)
    }
}

impl Drop for Swarm {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A failure of the thread has already shown up as missing peers.
            let _ = thread.join();
        }
    }
}

/// All emulated IPsec peers, and their shared sockets for UDP ports 500 and 4500.
struct Peers {
    shared: Arc<Shared>,
    population: Population,
    clients: Vec<Client>,
    /// The outer address of each peer.
    outer: Vec<IpAddr>,
    established: Vec<bool>,
    /// Peer indices by initiator SPI, which is the first field of IKE messages in both directions.
    by_spi: HashMap<u64, usize>,
    timeouts: BTreeSet<(Nanos, usize)>,
    timeout_of: Vec<Option<Nanos>>,
    /// The start times of the emulated peers' IKE negotiations that may be incomplete, oldest
    /// first.
    started: VecDeque<(Nanos, usize)>,
    in_progress: usize,
    concurrency: usize,
    observer: Observer,
    /// Child SAs created by the gateway's rekeys. A peer sends with its new SA once the gateway has
    /// deleted the old SA.
    successors: HashMap<usize, Box<ChildSaParameters>>,
    /// The emulated peers that have initiated a rekey that is still in progress.
    rekeying: BTreeSet<usize>,
    sockets: Vec<(SocketAddr, UdpSocket)>,
    start: Instant,
    /// The time at which active peers last sent their packets.
    bundled: Instant,
}

impl Peers {
    fn new(
        shared: Arc<Shared>,
        concurrency: usize,
        population: Population,
        observer: Observer,
    ) -> io::Result<Self> {
        let mut sockets = Vec::new();
        let addresses = population.addresses.iter().copied().chain([SWARM.into()]);
        let locals = addresses.flat_map(|it| [PORT_IKE, PORT_NAT].map(|port| (it, port).into()));
        for local in locals.chain([BUNDLES]) {
            let socket = UdpSocket::bind(local)?;
            socket.set_nonblocking(true)?;
            set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER)?;
            sockets.push((local, socket));
        }
        Ok(Self {
            shared,
            population,
            clients: Vec::new(),
            outer: Vec::new(),
            established: Vec::new(),
            by_spi: HashMap::new(),
            timeouts: BTreeSet::new(),
            timeout_of: Vec::new(),
            started: VecDeque::new(),
            in_progress: 0,
            concurrency,
            observer,
            successors: HashMap::new(),
            rekeying: BTreeSet::new(),
            sockets,
            start: Instant::now(),
            bundled: Instant::now(),
        })
    }

    fn serve(mut self) -> io::Result<()> {
        let shared = Arc::clone(&self.shared);
        let (mut left, mut received) = (0, false);
        while !shared.stop.load(Ordering::Relaxed) {
            let is_busy = received && !self.population.is_active;
            received = self.receive(if is_busy { Timespec::default() } else { POLL_TIMEOUT })?;
            self.expire();
            let wanted = shared.wanted.load(Ordering::Relaxed);
            while self.clients.len() < wanted && self.in_progress < self.concurrency {
                self.begin();
            }
            self.rekey();
            // One peer leaves in each round, because the gateway limits the requests of one address.
            if !received && left < shared.leaving.load(Ordering::Relaxed) && self.leave(left) {
                left += 1;
            }
            let established = self.clients.len() - self.in_progress;
            shared.established.store(established, Ordering::Relaxed);
            self.send_traffic();
        }
        Ok(())
    }

    /// Makes an emulated peer delete its IKE SA. Returns false if the peer has no IKE SA yet.
    fn leave(&mut self, index: usize) -> bool {
        let now = self.now();
        let Some(ike) = self.clients.get_mut(index).map(Client::ike) else { return false };
        let spi = ike.sas().next().map(|sa| sa.spi);
        let has_left = spi.is_some_and(|spi| ike.delete_ike(now, spi).is_ok());
        self.settle(index);
        has_left
    }

    /// Sends the ESP packets that are due.
    fn send_traffic(&mut self) {
        if !self.population.is_active || self.bundled.elapsed() < BUNDLE_PAUSE {
            return;
        }
        self.bundled = Instant::now();
        let cpu = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime));
        self.shared.cpu_ns.store(cpu.unwrap_or_default().as_nanos() as u64, Ordering::Relaxed);
        let (mut activity, mut bundle) = (lock(&self.shared.activity), Vec::new());
        let to = (COMMON, PORT_BUNDLES).into();
        activity.send_due(self.bundled, |index, packet| {
            let Some(IpAddr::V4(outer)) = self.outer.get(index) else { return };
            let header = [outer.octets()[3], packet.len() as u8];
            if bundle.len() + header.len() + packet.len() > BUNDLE_BYTES_MAX {
                self.send(BUNDLES, to, &bundle);
                bundle.clear();
            }
            bundle.extend_from_slice(&header);
            bundle.extend_from_slice(packet);
        });
        if !bundle.is_empty() {
            self.send(BUNDLES, to, &bundle);
        }
    }

    fn receive_traffic(&self, mut bundle: &[u8]) {
        let (mut activity, now) = (lock(&self.shared.activity), Instant::now());
        while let [_, length, rest @ ..] = bundle
            && let Some((esp, rest)) = rest.split_at_checked(usize::from(*length))
        {
            activity.receive(esp, now);
            bundle = rest;
        }
    }

    fn send(&self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        if let Some((_, socket)) = self.sockets.iter().find(|(local, _)| *local == from) {
            // A failed send is handled like any other loss.
            let _ = socket.send_to(bytes, to);
        }
    }

    /// Starts the next Child SA rekeys of the emulated peers.
    fn rekey(&mut self) {
        while self.rekeying.len() < self.concurrency {
            let Some(index) = lock(&self.shared.unstarted_rekeys).pop_front() else { return };
            let now = self.now();
            let Some(client) = self.clients.get_mut(index) else { continue };
            let spi = client.children().next().map(|child| child.inbound_spi);
            if let Some(spi) = spi {
                // This fails if the gateway is already rekeying the SA, which is just as good.
                let _ = client.ike().rekey_child(now, spi);
            }
            self.rekeying.insert(index);
            self.settle(index);
        }
    }

    fn now(&self) -> Nanos {
        // Start at 1, because 0 means "never".
        Nanos::from_ms(1 + u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    fn begin(&mut self) {
        let index = self.clients.len();
        let peer = (self.population.peer)(index);
        self.outer.push(peer.outer);
        let mut client = client(index, peer, self.population.credentials.as_deref());
        if self.population.refuses_rekeys {
            client.refuse_rekeys(REFUSAL);
        }
        self.clients.push(client);
        self.established.push(false);
        self.timeout_of.push(None);
        self.in_progress += 1;
        self.connect(index);
    }

    fn connect(&mut self, index: usize) {
        let now = self.now();
        if let Some(client) = self.clients.get_mut(index) {
            client.connect(now);
        }
        self.started.push_back((now, index));
        self.settle(index);
    }

    /// Waits up to `timeout` for datagrams and processes them. Returns whether there were any.
    fn receive(&mut self, timeout: Timespec) -> io::Result<bool> {
        let polled = self.sockets.iter().map(|(_, socket)| PollFd::new(socket, PollFlags::IN));
        let mut polled: Vec<_> = polled.collect();
        match poll(&mut polled, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let ready: Vec<usize> =
            (0..polled.len()).filter(|at| !polled[*at].revents().is_empty()).collect();
        let mut buffer = [0u8; 4096];
        for &at in &ready {
            loop {
                let (local, socket) = &self.sockets[at];
                let (length, from) = match socket.recv_from(&mut buffer) {
                    Ok(received) => received,
                    Err(e) if e.kind() == ErrorKind::WouldBlock => break,
                    Err(e) if crate::probe::is_transient(&e) => continue,
                    Err(e) => return Err(e),
                };
                let datagram = buffer.get(..length).unwrap_or_default();
                let port = local.port();
                self.handle_datagram(port, from, datagram);
                // A wave of rekeys keeps this loop busy, and must not pause the traffic.
                if port != PORT_BUNDLES {
                    self.send_traffic();
                }
            }
        }
        Ok(!ready.is_empty())
    }

    fn handle_datagram(&mut self, port: u16, from: SocketAddr, datagram: &[u8]) {
        let message = match port {
            PORT_NAT => datagram.strip_prefix(&NON_ESP_MARKER),
            PORT_BUNDLES => return self.receive_traffic(datagram),
            _ => Some(datagram),
        };
        let Some(message) = message else { return };
        if self.population.is_active {
            lock(&self.shared.activity).receive_ike(message);
        }
        let Some(&index) = spi_of(message).and_then(|spi| self.by_spi.get(&spi)) else { return };
        let now = self.now();
        if let Some(client) = self.clients.get_mut(index) {
            let payload = message.to_vec();
            client.handle_datagram(
                now,
                &Datagram { local: None, local_port: port, remote: from, payload },
            );
        }
        self.settle(index);
    }

    fn expire(&mut self) {
        let now = self.now();
        while let Some((_, index)) =
            self.started.pop_front_if(|(started, _)| now >= started.plus_ms(NEGOTIATION_TIMEOUT_MS))
        {
            if self.established.get(index) == Some(&false) {
                self.connect(index);
            }
        }
        while let Some((at, index)) = self.timeouts.first().copied().filter(|(at, _)| *at <= now) {
            self.timeouts.remove(&(at, index));
            if let Some(of) = self.timeout_of.get_mut(index) {
                *of = None;
            }
            if let Some(client) = self.clients.get_mut(index) {
                client.handle_timeout(now);
            }
            self.settle(index);
        }
    }

    /// Sends an emulated peer's pending IKE messages, and records its next timeout and whether it
    /// is established. A peer that has failed reconnects.
    fn settle(&mut self, index: usize) {
        let now = self.now();
        let Some(client) = self.clients.get_mut(index) else { return };
        if client.failure().is_some() {
            client.connect(now);
        }
        let readies: Vec<_> = std::iter::from_fn(|| client.poll_ready()).collect();
        let (done, timeout) = (client.established(), client.poll_timeout());
        for ready in readies {
            ready.changes.into_iter().for_each(|change| self.apply(index, change));
            // Skip NAT keepalives: there is no real NAT mapping to maintain.
            for datagram in ready.datagrams.into_iter().filter(|it| !it.is_keepalive()) {
                if let Some(spi) = spi_of(&datagram.payload) {
                    self.by_spi.insert(spi, index);
                }
                let marker =
                    if datagram.local_port == PORT_NAT { &NON_ESP_MARKER[..] } else { &[] };
                let bytes = [marker, &datagram.payload].concat();
                self.send((self.outer[index], datagram.local_port).into(), datagram.remote, &bytes);
            }
        }
        if let Some(established) = self.established.get_mut(index)
            && done
            && !*established
        {
            *established = true;
            self.in_progress -= 1;
        }
        if let Some(of) = self.timeout_of.get_mut(index)
            && *of != timeout
        {
            if let Some(old) = of.take() {
                self.timeouts.remove(&(old, index));
            }
            *of = timeout;
            self.timeouts.extend(timeout.map(|at| (at, index)));
        }
    }

    /// Follows a change of a peer's Child SAs.
    fn apply(&mut self, index: usize, change: Change) {
        match change {
            Change::PutChildSa { parameters, replaces, .. } => {
                if self.population.is_active {
                    lock(&self.shared.activity).add_inbound(index, &parameters);
                }
                if replaces.is_some() {
                    self.successors.insert(index, parameters);
                } else {
                    self.send_with(index, &parameters);
                }
            }
            Change::DeleteChildSa { inbound_spi } => {
                if self.population.is_active {
                    lock(&self.shared.activity).retire_inbound(index, inbound_spi);
                }
                let successor = self.successors.remove(&index);
                if let Some(sa) = successor.filter(|sa| sa.inbound_spi != inbound_spi) {
                    self.send_with(index, &sa);
                }
                if self.rekeying.remove(&index) {
                    self.shared.rekeys.fetch_sub(1, Ordering::Relaxed);
                }
            }
            _ => {}
        }
    }

    fn send_with(&mut self, index: usize, sa: &ChildSaParameters) {
        (self.observer)(index, sa);
        if self.population.is_active {
            lock(&self.shared.activity).send_with(index, sa);
        }
    }
}

fn spi_of(message: &[u8]) -> Option<u64> {
    message.first_chunk().map(|spi| u64::from_be_bytes(*spi))
}

fn client(index: usize, peer: Peer, credentials: Option<&dyn Credentials>) -> Client {
    let number = u32::try_from(index).unwrap_or(u32::MAX);
    let gateway: IpAddr = if peer.outer.is_ipv6() { COMMON_V6.into() } else { COMMON.into() };
    let key = SecretBytes::from(SWARM_KEY.as_bytes());
    let mut config = ClientConfig::new(peer.outer, gateway, key);
    if let Some(proposal) = peer.esp_proposal.and_then(|text| text.parse::<EspProposal>().ok()) {
        config.ciphers = proposal.ciphers;
    }
    config.identity = Identity::Email(peer.identity);
    config.local_ts = vec![TrafficSelector::host(peer.inner)];
    config.remote_ts = vec![peer.remote_ts];
    config.initial_contact = false;
    credentials.into_iter().for_each(|it| it.give(index, &mut config));
    let mut seed = [0x5a; 32];
    if let Some(start) = seed.first_chunk_mut() {
        *start = number.to_be_bytes();
    }
    let mut client = Client::new(config, seed);
    client.ike().set_clock(Nanos::ZERO, holdfast_ike::testing::certificates::UNIX_S);
    if let Some(proposal) = peer.esp_proposal {
        client.insist_on(proposal);
    }
    client
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_emulated_ipsec_peer_has_its_own_spi_and_inner_address() {
        let mut spis = BTreeSet::new();
        for index in 0..50 {
            let mut client = client(index, Peer::usual(index), None);
            client.connect(Nanos::from_ms(1));
            let ready = client.poll_ready().expect("the first request");
            spis.extend(ready.datagrams.iter().filter_map(|d| spi_of(&d.payload)));
        }
        assert_eq!(spis.len(), 50);
        assert!(connection_table().contains("remote_ts = [\"10.80.0.0/14\"]"));
    }
}
