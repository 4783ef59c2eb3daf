//! A peer: an unmodified IKEv2 initiator with ESP, and a client behind it that calls the service.

mod observed;
mod receiving;

use super::login::Login;
use super::versions::{select_v6, v6_of};
use super::world::PASSWORD;
use holdfast_crypto::SecretBytes;
use holdfast_eap::testing::Peer as User;
use holdfast_ike::testing::{Client, ClientConfig, Stubborn, certificates};
use holdfast_ike::{Identity, Outcome, SyncSupport};
use holdfast_ipsec::{
    ChildSaParameters, Encapsulation, InboundSa, OutboundSa, SequenceRange, Spi, TrafficSelector,
};
use holdfast_packet::{HeapBuf, MacAddr, Nanos, PacketBuf, arp, ethernet, frame, ipv4, ipv6, ndp};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Requests remembered; older answers no longer count.
const REQUESTS_MAX: usize = 1 << 20;

/// Ports the client calls from: so many connections at a time.
const PORTS: u16 = 64;

/// Stands in every request and answer, so that clear text is known where it must not be.
pub(crate) const MARKER: &[u8; 16] = b"in clear, alas!!";

/// The bit of the IKE header's flags that tells a response (RFC 7296 section 3.1), and where the
/// flags are.
const RESPONSE_FLAG: u8 = 0x20;
const FLAGS_OFFSET: usize = 19;

/// After this long a persistent peer begins a handshake anew.
const HANDSHAKE_PATIENCE_MS: u64 = 2_000;

/// How long to wait for an answer to an ARP question.
const ASK_AGAIN_MS: u64 = 100;

/// What a peer is made of.
#[derive(Debug, Clone)]
pub(crate) struct PeerSetup {
    pub(crate) mac: MacAddr,
    pub(crate) address: Ipv4Addr,
    pub(crate) login: Login,
    /// The address of the client behind it; its own in transport mode.
    pub(crate) client: Ipv4Addr,
    pub(crate) common: Ipv4Addr,
    pub(crate) psk: Vec<u8>,
    pub(crate) seed: [u8; 32],
    pub(crate) esn: bool,
    pub(crate) sync: SyncSupport,
    /// The client calls over IPv6.
    pub(crate) ipv6: bool,
    /// The tunnel goes over IPv6.
    pub(crate) outside_v6: bool,
    /// It wants an SA for each of its processors.
    pub(crate) per_worker: bool,
    pub(crate) ike_proposal: &'static str,
    /// It is behind a NAT.
    pub(crate) nat: bool,
    /// What is behind it beside the client, a Child SA for each.
    pub(crate) subnets: Vec<TrafficSelector>,
    /// It sends everything through the tunnel, but for the cluster's own address, and calls this one.
    pub(crate) calls: Option<Ipv4Addr>,
    /// It logs in under this name.
    pub(crate) user: Option<String>,
}

/// The header that a packet of the cluster came behind.
enum Outer {
    V4(ipv4::Repr),
    V6(ipv6::Repr),
}

/// A pair of SAs as the peer runs it.
struct Pair {
    order: u64,
    parameters: ChildSaParameters,
    inbound: InboundSa,
    outbound: OutboundSa,
}

/// The peer.
pub struct Peer {
    mac: MacAddr,
    address: Ipv4Addr,
    client: Ipv4Addr,
    common: Ipv4Addr,
    /// Whom the client calls.
    called: Ipv4Addr,
    common_mac: Option<MacAddr>,
    asked: Option<Nanos>,
    answers_to_arp: Vec<Vec<u8>>,
    ike: Client,
    /// Datagrams of IKE that left or came.
    ike_messages: u64,
    pairs: BTreeMap<Spi, Pair>,
    /// The pair packets are sent with.
    sending: Option<Spi>,
    /// Whether a rekey at the peer's own wish is under way.
    rekeying: bool,
    installed: u64,
    out: VecDeque<Vec<u8>>,
    /// Every ESP frame sent, for an attacker to replay.
    sent_esp: Vec<Vec<u8>>,
    interval_us: Option<u64>,
    /// Octets of the UDP payload of each request, at least.
    payload_len: usize,
    next_request: Nanos,
    requests: u64,
    first_port: u16,
    /// When each request was sent.
    sent: BTreeMap<u64, Nanos>,
    /// When each answer came.
    answers: BTreeMap<u64, Nanos>,
    /// When the latest of the requests that were answered was sent.
    answered: Nanos,
    /// Packets of targets that began to talk themselves.
    calls: u64,
    /// Which targets' answers were refused, and why.
    refused: BTreeMap<&'static str, u64>,
    /// Octets of the inner packets received with the pair that brought most.
    most_received: u64,
    rekeys: u64,
    window: Option<Window>,
    /// The pairs the cluster told this peer it has, by the cluster's SPI.
    acknowledged: BTreeSet<Spi>,
    /// Pairs there were when it last began to connect, until that has led to a new one.
    connecting: Option<u64>,
    /// When it last began to connect.
    connected: Nanos,
    /// Pairs it had.
    gone: BTreeSet<Spi>,
    /// Connects again whenever it has no pair.
    persistent: bool,
    /// Something was done to its IKE since that was last asked what follows.
    ike_stirred: bool,
    /// Neither sends nor hears.
    silent: bool,
    /// Sends, and nothing of the cluster reaches it.
    deaf: bool,
    /// Whether it drops the cluster's IKE requests, and nothing else.
    ignores_requests: bool,
    /// Without an answer for so long it begins anew, handshakes too.
    patience_ms: Option<u64>,
    ipv6: bool,
    outside_v6: bool,
    /// What the NAT in front of it adds to its ports.
    port_shift: u16,
}

/// A sender that waits for answers, as TCP does.
#[derive(Debug, Clone)]
struct Window {
    requests_max: usize,
    pause_us: u64,
    under_way: BTreeSet<u64>,
    /// After a timeout one request at a time, until an answer comes.
    recovering: bool,
    timeout_ms: u64,
    timeout_at: Nanos,
}

/// The retransmission timeout of Linux in a local network, and the first of a doubling row.
const TIMEOUT_MS: u64 = 200;

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peer")
            .field("pairs", &self.pairs.keys().collect::<Vec<_>>())
            .field("requests", &self.requests)
            .field("answers", &self.answers.len())
            .field("refused", &self.refused)
            .field("failure", &self.ike.failure())
            .field("waiting", &self.ike.waiting().collect::<Vec<_>>())
            .field("sending", &self.sending)
            .field("station", &self.common_mac)
            .field("connected", &self.connected)
            .finish_non_exhaustive()
    }
}

impl Window {
    /// Whether nothing may be sent before an answer or the timeout.
    fn is_shut(&self) -> bool {
        let most = if self.recovering { 1 } else { self.requests_max };
        self.under_way.len() >= most
    }
}

impl Peer {
    pub(crate) fn new(setup: &PeerSetup) -> Self {
        let psk = SecretBytes::new(setup.psk.clone());
        let (address, common) = ends(setup.outside_v6, setup.address, setup.common);
        let mut config = ClientConfig::new(address, common, psk);
        config.local_ts = vec![TrafficSelector::host(setup.client)];
        config.remote_ts = vec![TrafficSelector::host(setup.common)];
        if !setup.subnets.is_empty() {
            config.local_ts.clone_from(&setup.subnets);
        }
        if setup.calls.is_some() {
            config.remote_ts = vec![TrafficSelector::prefix(Ipv4Addr::UNSPECIFIED, 0)];
        }
        if setup.ipv6 {
            config.local_ts.push(select_v6(setup.client, 32));
            config.remote_ts.push(select_v6(setup.common, 32));
        }
        // An identity of its own: INITIAL_CONTACT ends all other IKE SAs of the same.
        config.identity = Identity::Ipv4(setup.address);
        config.eap = setup.user.as_deref().map(|name| User::new(name, &[PASSWORD]));
        config.esn = setup.esn;
        config.sync = setup.sync;
        config.pretend_nat = setup.nat;
        config.transport = setup.client == setup.address;
        config.per_worker = setup.per_worker;
        config.offer(setup.ike_proposal);
        setup.login.equip(&mut config, setup.address);
        let mut ike = Client::new(config, setup.seed);
        ike.ike().set_clock(Nanos::ZERO, certificates::UNIX_S);
        Self {
            mac: setup.mac,
            address: setup.address,
            client: setup.client,
            common: setup.common,
            called: setup.calls.unwrap_or(setup.common),
            common_mac: None,
            asked: None,
            answers_to_arp: Vec::new(),
            ike,
            ike_messages: 0,
            pairs: BTreeMap::new(),
            sending: None,
            rekeying: false,
            installed: 0,
            out: VecDeque::new(),
            sent_esp: Vec::new(),
            interval_us: None,
            payload_len: 0,
            next_request: Nanos::ZERO,
            requests: 0,
            first_port: 1_024,
            sent: BTreeMap::new(),
            answers: BTreeMap::new(),
            answered: Nanos::ZERO,
            calls: 0,
            refused: BTreeMap::new(),
            most_received: 0,
            rekeys: 0,
            window: None,
            acknowledged: BTreeSet::new(),
            connecting: None,
            connected: Nanos::ZERO,
            gone: BTreeSet::new(),
            persistent: false,
            ike_stirred: false,
            silent: false,
            deaf: false,
            ignores_requests: false,
            patience_ms: None,
            ipv6: setup.ipv6,
            outside_v6: setup.outside_v6,
            port_shift: 0,
        }
    }

    /// Its IKE, to do something to it.
    fn ike(&mut self) -> &mut Client {
        self.ike_stirred = true;
        &mut self.ike
    }

    /// The NAT in front of it forgets its ports: from now on it has others, and what is sent to the old ones
    /// is lost.
    pub fn remap(&mut self) {
        self.port_shift = self.port_shift.saturating_add(1_111);
    }

    /// Begins to connect.
    pub fn connect(&mut self, now: Nanos) {
        self.connecting = Some(self.installed);
        self.connected = now;
        self.ike().connect(now);
    }

    /// Begins to connect as a gateway that also answers when it is called, which [`Self::connect`] does not.
    pub fn dial(&mut self, now: Nanos) {
        let common = self.ends().1;
        // Where its connection names no traffic there is nothing to begin.
        let _ = self.ike().ike().dial(now, "gateway", common);
    }

    /// Whether traffic can flow.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.ike.established() && self.sending.is_some()
    }

    /// From now on calls the service once per `interval_us`; `None` ends it.
    pub fn set_traffic(&mut self, now: Nanos, interval_us: Option<u64>) {
        self.interval_us = interval_us;
        self.next_request = now;
    }

    /// From now on calls this address.
    pub fn call(&mut self, address: Ipv4Addr) {
        self.called = address;
    }

    /// From now on its requests, and so the answers, have a payload of `len` octets.
    pub fn set_payload_len(&mut self, len: usize) {
        self.payload_len = len;
    }

    /// From now on insists on this when its Child SAs are rekeyed; see [`Client::insist_on`].
    pub fn insist_on(&mut self, proposal: &str) {
        self.ike().insist_on(proposal);
    }

    /// From now on lets nobody else rekey its SAs.
    pub fn be_stubborn(&mut self, stubborn: Stubborn) {
        self.ike().be_stubborn(stubborn);
    }

    /// From now on refuses to make any Child SA, also in place of another.
    pub fn refuse_children(&mut self) {
        self.ike().ike().set_connections(Vec::new());
    }

    /// From now on has at most `requests_max` requests unanswered, `pause_us` apart. When none is
    /// answered for a fifth of a second it repeats one, then waits twice as long, and so on.
    pub fn set_window(&mut self, now: Nanos, requests_max: usize, pause_us: u64) {
        self.set_traffic(now, Some(pause_us));
        self.window = Some(Window {
            requests_max,
            pause_us,
            under_way: BTreeSet::new(),
            recovering: false,
            timeout_ms: TIMEOUT_MS,
            timeout_at: now.plus_ms(TIMEOUT_MS),
        });
    }

    /// From now on calls from other ports: new connections.
    pub fn hang_up(&mut self) {
        self.first_port = self.first_port.wrapping_add(PORTS);
    }

    /// Asks for one more pair of SAs for the same traffic, as for another processor.
    pub fn add_pair(&mut self, now: Nanos) {
        self.ike().add_child(now);
    }

    /// Rekeys the pair packets are sent with, at the peer's own wish.
    pub fn rekey(&mut self, now: Nanos) {
        if let Some(spi) = self.sending {
            // Busy with the same already: then it happens anyway.
            let _ = self.ike().ike().rekey_child(now, spi);
            self.rekeying = true;
        }
    }

    /// Rekeys the IKE SA, at the peer's own wish.
    pub fn rekey_ike(&mut self, now: Nanos) {
        let spi = self.ike().ike().sas().find(|sa| sa.state == "established").map(|sa| sa.spi);
        if let Some(spi) = spi {
            // Busy with the same already: then it happens anyway.
            let _ = self.ike().ike().rekey_ike(now, spi);
        }
    }

    /// Deletes the pair packets are sent with.
    pub fn delete_child(&mut self, now: Nanos) {
        if let Some(spi) = self.sending {
            // Busy with the same already: then it happens anyway.
            let _ = self.ike().ike().delete_child(now, spi);
        }
    }

    /// Deletes the IKE SA and everything under it.
    pub fn delete_ike(&mut self, now: Nanos) {
        let spi = self.ike().ike().sas().find(|sa| sa.state == "established").map(|sa| sa.spi);
        if let Some(spi) = spi {
            // Busy with the same already: then it happens anyway.
            let _ = self.ike().ike().delete_ike(now, spi);
        }
    }

    /// From now on connects again whenever it has no pair left.
    pub fn persist(&mut self) {
        self.persistent = true;
    }

    /// Is restarted, and knows nothing of what it had.
    pub fn forget(&mut self) {
        drop(self.ike().ike().clear());
        self.run_ike();
    }

    /// Goes silent, its power cord pulled from the network card, or comes back.
    pub fn set_silent(&mut self, silent: bool) {
        self.silent = silent;
    }

    /// Has nothing but ARP reach it, though it sends, or again all.
    pub fn set_deaf(&mut self, deaf: bool) {
        self.deaf = deaf;
    }

    /// Makes it drop every IKE request of the cluster, so that it goes on using SAs that it is asked to delete.
    pub fn set_ignoring_requests(&mut self, ignores: bool) {
        self.ignores_requests = ignores;
    }

    /// From now on connects anew when nothing is answered for so long; `None` for as patient as most.
    pub fn set_patience(&mut self, patience_ms: Option<u64>) {
        self.patience_ms = patience_ms;
    }

    /// Sends a packet that is authentic but pretends to come from another client, which this
    /// peer's selectors do not allow.
    pub fn spoof(&mut self, now: Nanos) {
        let [a, b, c, _] = self.client.octets();
        self.request_as(now, Ipv4Addr::new(a, b, c, 250));
        self.run_ike();
    }

    /// Sends a packet that pretends to come from this client, whoever has it.
    pub fn pretend(&mut self, now: Nanos, client: Ipv4Addr) {
        self.request_as(now, client);
        self.run_ike();
    }

    /// From now on asks for all traffic of these clients.
    pub fn ask_for(&mut self, clients: TrafficSelector) {
        self.ike().ask_for(vec![clients]);
    }

    pub(crate) fn mac(&self) -> MacAddr {
        self.mac
    }

    /// Has it believe that the common address is at this station.
    pub(crate) fn mislead(&mut self, station: MacAddr) {
        self.common_mac = Some(station);
    }

    pub(crate) fn common_mac(&self) -> Option<MacAddr> {
        self.common_mac
    }

    pub(crate) fn next_deadline(&self) -> Option<Nanos> {
        let traffic = match &self.window {
            Some(window) if window.is_shut() => Some(window.timeout_at),
            _ => self.interval_us.map(|_| self.next_request),
        };
        self.ike.poll_timeout().into_iter().chain(traffic).min()
    }

    /// Does what is due; returns the frames to send.
    pub(crate) fn run(&mut self, now: Nanos) -> Vec<Vec<u8>> {
        if self.ike.poll_timeout().is_some_and(|due| due <= now) {
            self.ike().handle_timeout(now);
        }
        self.reconnect(now);
        self.run_ike();
        self.run_window(now);
        while let Some(interval_us) = self.interval_us
            && self.next_request <= now
            && self.window.as_ref().is_none_or(|window| !window.is_shut())
        {
            self.request(now);
            self.next_request = self.next_request.plus_us(interval_us.max(1));
            if let Some(window) = &mut self.window {
                window.under_way.insert(self.requests);
                self.next_request = now.plus_us(window.pause_us);
            }
        }
        if self.silent {
            self.answers_to_arp.clear();
            self.out.clear();
            return Vec::new();
        }
        let Some(mac) = self.common_mac else { return self.ask(now) };
        let own = self.mac;
        let addressed = |mut frame: Vec<u8>| {
            ethernet::set_addresses(&mut frame, mac, own);
            frame
        };
        self.answers_to_arp.drain(..).chain(self.out.drain(..).map(addressed)).collect()
    }

    /// Repeats one request when none was answered for too long.
    fn run_window(&mut self, now: Nanos) {
        let Some(window) = &mut self.window else { return };
        if now < window.timeout_at {
            return;
        }
        window.under_way.clear();
        window.recovering = true;
        window.timeout_ms = window.timeout_ms.saturating_mul(2);
        window.timeout_at = now.plus_ms(window.timeout_ms);
        self.next_request = now;
    }

    /// What is left of the old IKE SA closes by itself: RFC 7296 section 1.4.1 lets its end wait
    /// for an answer, which a new connection need not. A handshake that was half done when its
    /// owner died is begun anew: its successor knows nothing of it.
    fn reconnect(&mut self, now: Nanos) {
        let closed = self.ike.established() && self.pairs.is_empty();
        let patience_ms = self.patience_ms.unwrap_or(HANDSHAKE_PATIENCE_MS);
        let tried_ms = now.ms_since(self.connected);
        let hangs = !self.ike.established() && tried_ms >= patience_ms;
        let gives_up = self.patience_ms.is_some()
            && self.interval_us.is_some()
            && tried_ms.min(now.ms_since(self.answered)) >= patience_ms;
        if self.persistent && (closed || hangs || gives_up || self.ike.failure().is_some()) {
            let left: Vec<_> = self.ike().ike().sas().map(|sa| sa.spi).collect();
            // An IKE SA without a pair is of no use; busy with closing it is as good.
            left.into_iter().for_each(|spi| drop(self.ike().ike().delete_ike(now, spi)));
            self.connect(now);
        }
    }

    /// Nothing can be sent before the common address has a station.
    fn ask(&mut self, now: Nanos) -> Vec<Vec<u8>> {
        let mut frames: Vec<Vec<u8>> = self.answers_to_arp.drain(..).collect();
        let due = self.asked.is_none_or(|asked| now.ms_since(asked) >= ASK_AGAIN_MS);
        if due && !self.out.is_empty() {
            self.asked = Some(now);
            frames.push(match self.ends() {
                (IpAddr::V6(own), IpAddr::V6(common)) => {
                    ndp::Solicitation::new(self.mac, own, common).frame(None, self.mac).to_vec()
                }
                _ => {
                    let question = arp::Repr::request(self.mac, self.address, self.common);
                    question.frame(MacAddr::BROADCAST).to_vec()
                }
            });
        }
        frames
    }

    /// Its own address and the common one, of the version of IP that the tunnel goes over.
    fn ends(&self) -> (IpAddr, IpAddr) {
        ends(self.outside_v6, self.address, self.common)
    }

    fn run_ike(&mut self) {
        if !std::mem::take(&mut self.ike_stirred) {
            return;
        }
        while let Some(ready) = self.ike.poll_ready() {
            for datagram in ready.datagrams {
                self.ike_messages = self.ike_messages.saturating_add(1);
                let ports = (datagram.local_port, datagram.remote.port());
                let payload = if datagram.is_keepalive() {
                    datagram.payload
                } else {
                    frame::ike_payload(ports, &datagram.payload)
                };
                self.send_datagram(datagram.local_port, datagram.remote, &payload);
            }
        }
        self.follow_children();
        while let Some(outcome) = self.ike.poll_outcome() {
            if let Outcome::CountOn { spi, packets } = outcome {
                self.count_on(spi, packets);
            }
        }
    }

    /// Skips outbound numbers, as a cluster asks after a failover (RFC 6311 section 5.2).
    fn count_on(&mut self, spi: Spi, packets: u64) {
        if let Some(pair) = self.pairs.get_mut(&spi) {
            let next = pair.outbound.range().next().saturating_add(packets);
            let rest = SequenceRange::new(next, u64::MAX);
            pair.outbound = OutboundSa::new(&pair.parameters, rest);
        }
    }

    /// Runs the Child SAs IKE has, no others; those of an IKE SA this peer closes are over for it.
    fn follow_children(&mut self) {
        let open = self.ike.ike().sas().filter(|sa| sa.state != "closing");
        let open: BTreeSet<Spi> = open.flat_map(|sa| sa.children).collect();
        let children = self.ike.children().filter(|child| open.contains(&child.inbound_spi));
        let children: BTreeMap<Spi, ChildSaParameters> =
            children.map(|child| (child.inbound_spi, child.clone())).collect();
        let gone = self.pairs.keys().filter(|spi| !children.contains_key(spi));
        self.gone.extend(gone);
        self.pairs.retain(|spi, _| children.contains_key(spi));
        for (spi, parameters) in children {
            // A pair never comes back: its numbers would begin anew under the same keys.
            if self.pairs.contains_key(&spi) || self.gone.contains(&spi) {
                continue;
            }
            self.installed = self.installed.saturating_add(1);
            let everything = SequenceRange::new(1, u64::MAX);
            let pair = Pair {
                order: self.installed,
                inbound: InboundSa::new(&parameters, 0, u64::MAX),
                outbound: OutboundSa::new(&parameters, everything),
                parameters,
            };
            self.pairs.insert(spi, pair);
            // RFC 7296 section 2.8: the side that began a rekey sends with the new pair at once.
            if std::mem::take(&mut self.rekeying) {
                self.switch_to(Some(spi));
            }
        }
        // A connection just made takes over at once.
        let newest = self.pairs.iter().max_by_key(|(_, pair)| pair.order);
        if let Some(first) = self.connecting
            && let Some((spi, pair)) = newest
            && self.ike.established()
            && pair.order > first
        {
            self.connecting = None;
            self.switch_to(Some(*spi));
        }
        // The other side goes on with the old pair until it is deleted or the new one was used.
        if self.sending.is_none_or(|spi| !self.pairs.contains_key(&spi)) {
            let newest = self.pairs.iter().max_by_key(|(_, pair)| pair.order);
            self.switch_to(newest.map(|(spi, _)| *spi));
        }
    }

    fn switch_to(&mut self, spi: Option<Spi>) {
        if self.sending.is_some() && spi.is_some() && self.sending != spi {
            self.rekeys = self.rekeys.saturating_add(1);
        }
        self.sending = spi;
    }

    fn request(&mut self, now: Nanos) {
        self.request_as(now, self.client);
    }

    fn request_as(&mut self, now: Nanos, source: Ipv4Addr) {
        let Some(pair) = self.sending.and_then(|spi| self.pairs.get_mut(&spi)) else { return };
        self.requests = self.requests.saturating_add(1);
        let nth = u16::try_from(self.requests % u64::from(PORTS)).unwrap_or(0);
        let port = self.first_port.wrapping_add(nth);
        let id = self.requests.to_be_bytes();
        let mut payload = [id.as_slice(), &self.client.octets(), MARKER].concat();
        payload.resize(payload.len().max(self.payload_len), 0);
        let inner = if self.ipv6 {
            frame::udp_packet_v6(v6_of(source), port, v6_of(self.called), 7, &payload)
        } else {
            frame::udp_packet(source, port, self.called, 7, &payload)
        };
        let mut buf = HeapBuf::from_frame(&inner);
        let sealed = match (pair.outbound.is_transport(), self.ipv6) {
            (true, true) => pair.outbound.seal_transport_v6(&mut buf),
            (true, false) => pair.outbound.seal_transport(&mut buf),
            (false, true) => pair.outbound.seal_v6(&mut buf),
            (false, false) => pair.outbound.seal(&mut buf),
        };
        if sealed.is_err() {
            return;
        }
        let encapsulation = pair.parameters.encapsulation;
        let (own, common) = self.ends();
        let packet = match encapsulation {
            Encapsulation::Esp => Some(esp_packet(own, common, buf.bytes())),
            Encapsulation::Udp { local_port, remote_port } => {
                let port = local_port.saturating_add(self.port_shift);
                let (own, common) =
                    (SocketAddr::new(own, port), SocketAddr::new(common, remote_port));
                frame::datagram(own, common, buf.bytes())
            }
        };
        let Some(packet) = packet else { return };
        if self.sent.len() < REQUESTS_MAX {
            self.sent.insert(self.requests, now);
        }
        if let Some(mac) = self.common_mac {
            self.sent_esp.push(frame::ethernet_frame(mac, self.mac, &packet));
        }
        self.send(&packet);
    }

    fn send_datagram(&mut self, local_port: u16, to: SocketAddr, payload: &[u8]) {
        let port = local_port.saturating_add(self.port_shift);
        let from = SocketAddr::new(self.ends().0, port);
        if let Some(packet) = frame::datagram(from, to, payload) {
            self.send(&packet);
        }
    }

    fn send(&mut self, packet: &[u8]) {
        let station = self.common_mac.unwrap_or(MacAddr::ZERO);
        self.out.push_back(frame::ethernet_frame(station, self.mac, packet));
    }
}

/// A peer's address and the common one, of one version of IP.
const fn ends(v6: bool, address: Ipv4Addr, common: Ipv4Addr) -> (IpAddr, IpAddr) {
    if v6 {
        (IpAddr::V6(v6_of(address)), IpAddr::V6(v6_of(common)))
    } else {
        (IpAddr::V4(address), IpAddr::V4(common))
    }
}

fn esp_packet(from: IpAddr, to: IpAddr, esp: &[u8]) -> Vec<u8> {
    match (from, to) {
        (IpAddr::V6(from), IpAddr::V6(to)) => {
            frame::ipv6_packet(&ipv6::Repr::new(from, to, ipv4::PROTOCOL_ESP, 0), esp)
        }
        (IpAddr::V4(from), IpAddr::V4(to)) => {
            frame::ipv4_packet(&ipv4::Repr::new(from, to, ipv4::PROTOCOL_ESP, 0), esp)
        }
        _ => Vec::new(),
    }
}
