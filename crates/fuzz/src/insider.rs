use crate::input::Input;
use holdfast_crypto::SecretBytes;
use holdfast_ike::testing::{Client, ClientConfig, Committed};
use holdfast_ike::{Change, Connection, Datagram, Identity, Ike, IkeConfig, IkeSpi, SyncSupport};
use holdfast_ipsec::{Spi, TrafficSelector};
use holdfast_packet::{Nanos, udp};
use std::collections::HashMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::LazyLock;

const COMMON: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);
const PEER: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 10);
const INNER: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 10);

/// The maximum number of rounds of IKE messages in one fuzzing step. No request from either side
/// causes more.
const ROUNDS_MAX: usize = 12;
/// The range of known IKE payload types.
const PAYLOADS: std::ops::RangeInclusive<u8> = 33..=54;
/// The offset of the Next Payload field in the IKE header, and the types of the encrypted payloads.
const FIRST_PAYLOAD: usize = 16;
const ENCRYPTED: u8 = 46;
const ENCRYPTED_FRAGMENT: u8 = 53;

/// The committed SA records of the fuzzed gateway and its client once they are connected.
struct Start {
    gateway: Committed,
    client: Committed,
}

static START: LazyLock<Start> = LazyLock::new(|| {
    let mut talk = Session::new(Ike::new(gateway(), [7; 32]), Client::new(client(), [8; 32]));
    talk.client.connect(talk.now);
    let mut ours = Committed::default();
    while !talk.client.established() {
        for datagram in talk.poll_client(Some(&mut ours)) {
            talk.gateway.handle_datagram(talk.now, &datagram);
        }
        for datagram in talk.poll_gateway() {
            talk.client.handle_datagram(talk.now, &datagram);
        }
    }
    talk.poll_client(Some(&mut ours));
    assert_eq!(talk.committed.children.len(), 1, "{:?}", talk.gateway.counters());
    Start { gateway: talk.committed, client: ours }
});

fn connection() -> Connection {
    let mut connection =
        Connection::new("peers", SecretBytes::new(b"a key of the fuzzer".to_vec()));
    connection.local_ts = vec![TrafficSelector::host(COMMON)];
    connection.remote_ts = vec![TrafficSelector::prefix(INNER, 24)];
    connection.per_worker = true;
    connection.transport = true;
    connection
}

fn gateway() -> IkeConfig {
    let mut config = IkeConfig::new(COMMON, Identity::Ipv4(COMMON));
    config.connections = vec![connection()];
    config
}

fn client() -> ClientConfig {
    let mut config = ClientConfig::new(PEER, COMMON, connection().psk);
    config.local_ts = vec![TrafficSelector::host(INNER)];
    config.remote_ts = vec![TrafficSelector::host(COMMON)];
    config.sync = SyncSupport::BOTH;
    config
}

/// Fuzzes a gateway that has an IKE SA and a Child SA with an authenticated peer. The peer follows
/// the protocol, modifies its messages before encryption, or forges messages. Meanwhile time
/// passes, and the gateway fails over to new instances.
pub fn insider(bytes: &[u8]) {
    let mut talk = Session::begun();
    let mut input = Input::new(bytes);
    while !input.has_ended() {
        let [what, how] = input.array();
        match what % 8 {
            0 => talk.client_initiates(how),
            1 => talk.gateway_initiates(how),
            2 | 3 => talk.forge(how, &mut input),
            4 => talk.pass(how),
            5 => talk.take_over(),
            6 => talk.noise(input.piece()),
            // Only exchange the pending messages.
            _ => {}
        }
        talk.exchange(what / 8, &mut input);
        talk.assert_committed_matches();
    }
    talk.take_over();
    talk.assert_committed_matches();
}

struct Session {
    gateway: Ike,
    client: Client,
    committed: Committed,
    now: Nanos,
    /// The messages that the gateway has encrypted, by SPIs and IV.
    sealed: HashMap<[u8; 24], Vec<u8>>,
    instances: u8,
}

impl Session {
    fn new(gateway: Ike, client: Client) -> Self {
        let committed = Committed::default();
        let now = Nanos::from_secs(1);
        Self { gateway, client, committed, now, sealed: HashMap::new(), instances: 0 }
    }

    fn begun() -> Self {
        let client = Client::new(client(), [9; 32]);
        let mut talk = Self::new(Ike::new(gateway(), [10; 32]), client);
        talk.committed = START.gateway.clone();
        talk.take_over();
        restore(talk.client.ike(), talk.now, &START.client);
        talk
    }

    /// Simulates a failover: replaces the gateway with a new instance that has only the committed
    /// state.
    fn take_over(&mut self) {
        self.instances = self.instances.wrapping_add(1);
        let mut seed = [11; 32];
        seed[0] = self.instances;
        self.gateway = Ike::new(gateway(), seed);
        restore(&mut self.gateway, self.now, &self.committed);
        for (new, old) in self.committed.replacements() {
            self.gateway.note_replacement(new, old);
        }
    }

    fn client_initiates(&mut self, how: u8) {
        let children: Vec<Spi> = self.client.children().map(|child| child.inbound_spi).collect();
        if how & 7 == 7 {
            return self.client.add_child(self.now);
        }
        initiate_exchange(self.client.ike(), self.now, how, &children);
    }

    fn gateway_initiates(&mut self, how: u8) {
        let children: Vec<Spi> = self.committed.children.keys().copied().collect();
        initiate_exchange(&mut self.gateway, self.now, how, &children);
    }

    /// Sends the gateway a correctly encrypted IKE request whose contents the fuzzer chooses.
    fn forge(&mut self, how: u8, input: &mut Input<'_>) {
        let (first, content) = payloads(input);
        // Mostly CREATE_CHILD_SA and INFORMATIONAL.
        let exchange = if how & 0x30 == 0x30 { 34 + (how & 7) } else { 36 + (how & 1) };
        let forged = self.client.forge_request((how >> 6).into(), exchange, (first, &content));
        if let Some(payload) = forged {
            self.deliver(payload);
        }
    }

    fn noise(&mut self, bytes: &[u8]) {
        self.deliver(bytes.to_vec());
    }

    fn pass(&mut self, how: u8) {
        // Up to two and a half hours, which exceeds every lifetime.
        self.now = self.now.plus_ms(u64::from(how).pow(2) * 140);
        self.gateway.handle_timeout(self.now);
        self.client.handle_timeout(self.now);
    }

    /// Exchanges the pending IKE messages of the fuzzed gateway and its client. `mode` selects what
    /// happens to the gateway's messages, and whether the client's messages are modified before
    /// encryption.
    fn exchange(&mut self, mode: u8, input: &mut Input<'_>) {
        for _ in 0..ROUNDS_MAX {
            let heard = self.poll_gateway();
            let said = self.poll_client(None);
            if heard.is_empty() && said.is_empty() {
                return;
            }
            for datagram in said {
                let changed = if mode & 4 == 0 { None } else { self.change(&datagram, input) };
                self.deliver(changed.unwrap_or(datagram.payload));
            }
            for datagram in heard {
                match mode & 3 {
                    // The message is lost.
                    1 => {}
                    // The client responds with arbitrary contents.
                    2 => {
                        let (first, content) = payloads(input);
                        let inside = (first, &*content);
                        let forged = self.client.forge_response(&datagram.payload, inside);
                        if let Some(payload) = forged {
                            self.deliver(payload);
                        }
                    }
                    _ => self.client.handle_datagram(self.now, &datagram),
                }
            }
        }
    }

    /// Returns the client's IKE message with some plaintext bytes changed, or truncated, as the
    /// fuzzer's input directs.
    fn change(&mut self, datagram: &Datagram, input: &mut Input<'_>) -> Option<Vec<u8>> {
        let edits = input.piece();
        self.client.tamper(&datagram.payload, |content| {
            for edit in edits.chunks_exact(3) {
                let [high, low, value] = [edit[0], edit[1], edit[2]];
                let at = usize::from(u16::from_be_bytes([high & 0x7f, low]));
                if high & 0x80 != 0 {
                    content.truncate(at);
                } else if let Some(byte) = content.get_mut(at) {
                    *byte = value;
                }
            }
        })
    }

    fn deliver(&mut self, payload: Vec<u8>) {
        let local_port = udp::PORT_NAT_TRAVERSAL;
        let remote = SocketAddr::new(PEER.into(), local_port);
        self.gateway
            .handle_datagram(self.now, &Datagram { local: None, local_port, remote, payload });
    }

    /// Commits the fuzzed gateway's IKE state changes, and returns its outgoing datagrams as the
    /// client would receive them.
    fn poll_gateway(&mut self) -> Vec<Datagram> {
        let mut all = Vec::new();
        while let Some(ready) = self.gateway.poll_ready() {
            ready.changes.iter().for_each(expect_allowed);
            self.committed.apply(&ready.changes);
            all.extend(ready.datagrams.into_iter().filter(|datagram| !datagram.is_keepalive()));
        }
        while self.gateway.poll_outcome().is_some() {}
        for datagram in &mut all {
            self.assert_unique_iv(&datagram.payload);
            datagram.remote.set_ip(COMMON.into());
        }
        all
    }

    /// Returns the client's outgoing datagrams as the gateway would receive them.
    fn poll_client(&mut self, mut committed: Option<&mut Committed>) -> Vec<Datagram> {
        let mut all = Vec::new();
        while let Some(ready) = self.client.poll_ready() {
            if let Some(committed) = &mut committed {
                committed.apply(&ready.changes);
            }
            all.extend(ready.datagrams.into_iter().filter(|datagram| !datagram.is_keepalive()));
        }
        while self.client.poll_outcome().is_some() {}
        for datagram in &mut all {
            datagram.remote.set_ip(PEER.into());
        }
        all
    }

    /// Asserts that no IV is used for two different messages under one key, even by different
    /// gateway instances.
    fn assert_unique_iv(&mut self, message: &[u8]) {
        let behind = match message.get(FIRST_PAYLOAD) {
            Some(&ENCRYPTED) => 32,
            Some(&ENCRYPTED_FRAGMENT) => 36,
            _ => return,
        };
        let mut place = [0; 24];
        place[..16].copy_from_slice(&message[..16]);
        place[16..].copy_from_slice(&message[behind..behind + 8]);
        let before = self.sealed.entry(place).or_insert_with(|| message.to_vec());
        assert_eq!(before, message, "an IV for two messages");
    }

    /// Asserts that the SA records that the fuzzed gateway has committed match the SAs that it has
    /// in memory.
    fn assert_committed_matches(&mut self) {
        self.poll_gateway();
        let mut children = 0;
        for sa in self.gateway.sas() {
            assert!(self.committed.ike_sas.contains_key(&sa.spi), "{sa:?} is not committed");
            for child in &sa.children {
                let committed = self.committed.children.get(child).map(|(ike, _)| *ike);
                assert_eq!(committed, Some(sa.spi), "{child:?} is not committed");
                children += 1;
            }
        }
        assert_eq!(self.committed.children.len(), children, "a child is committed that is gone");
        let known = self.gateway.sas().count() + self.gateway.initiations();
        assert!(self.committed.ike_sas.len() <= known, "an IKE SA is committed that is gone");
    }
}

fn restore(ike: &mut Ike, now: Nanos, committed: &Committed) {
    let records = committed.ike_sas.iter().map(|(spi, state)| (*spi, state.as_bytes()));
    let errors = ike.restore(now, records);
    assert!(errors.is_empty(), "a stored record cannot be read: {errors:?}");
}

/// Makes the gateway or the client initiate an IKE exchange. Operations that are currently
/// impossible are refused, which is ignored.
fn initiate_exchange(ike: &mut Ike, now: Nanos, how: u8, children: &[Spi]) {
    let place = usize::from(how >> 3);
    let spis: Vec<IkeSpi> = ike.sas().map(|sa| sa.spi).collect();
    let Some(spi) = place.checked_rem(spis.len()).and_then(|at| spis.get(at)).copied() else {
        return;
    };
    let child = place.checked_rem(children.len()).and_then(|at| children.get(at)).copied();
    let _refused = match (how & 7, child) {
        (0 | 1, Some(child)) => ike.rekey_child(now, child),
        (2, Some(child)) => ike.delete_child(now, child),
        (3, _) => ike.rekey_ike(now, spi),
        (4, _) => ike.delete_ike(now, spi),
        (5, _) => ike.synchronise(now, spi, place as u64),
        (6, _) => ike.reestablish(now, spi),
        _ => ike.check_liveness(now, spi),
    };
}

/// Returns the type of the first payload, and either a chain of payloads with valid headers or
/// arbitrary bytes.
fn payloads(input: &mut Input<'_>) -> (u8, Vec<u8>) {
    let count = input.below(8);
    if count == 0 {
        return (input.byte(), input.piece().to_vec());
    }
    let mut kinds: Vec<u8> = Vec::new();
    let mut bodies = Vec::new();
    for _ in 0..count {
        let kind = input.byte();
        let known = PAYLOADS.start() + kind % (PAYLOADS.end() - PAYLOADS.start());
        kinds.push(if kind < 0xf0 { known } else { kind });
        bodies.push(input.piece());
    }
    let mut content = Vec::new();
    let next = kinds.iter().skip(1).copied().chain([0]);
    for (next, body) in next.zip(bodies) {
        let length = u16::try_from(body.len() + 4).expect("a short piece").to_be_bytes();
        content.extend([next, 0, length[0], length[1]]);
        content.extend(body);
    }
    (kinds[0], content)
}

/// Asserts that a Child SA's traffic selectors are within those that its connection allows.
fn expect_allowed(change: &Change) {
    let Change::PutChildSa { parameters, .. } = change else { return };
    let allowed = connection();
    let within = |wanted: &[TrafficSelector], allowed: &[TrafficSelector]| {
        let whole = |own: &TrafficSelector| allowed.iter().any(|a| own.intersect(a) == Some(*own));
        !wanted.is_empty() && wanted.iter().all(whole)
    };
    let selectors = &parameters.selectors;
    assert!(within(&selectors.local, &allowed.local_ts), "{selectors:?}");
    assert!(within(&selectors.remote, &allowed.remote_ts), "{selectors:?}");
}
