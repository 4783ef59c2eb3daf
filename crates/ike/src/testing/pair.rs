//! Both ends over a network that loses, doubles and reorders, in virtual time.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use holdfast_crypto::SecretBytes;
use holdfast_ipsec::{ChildSaParameters, Spi};
use holdfast_packet::Nanos;
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

use crate::testing::certificates::UNIX_S;
use crate::testing::{Client, ClientConfig};
use crate::{Change, Datagram, Ike, IkeConfig, IkeSpi};

/// Milliseconds within which a login succeeds on a network without loss, unless a test sets [`Pair::login_ms`].
const LOGIN_MS: u64 = 3_000;
/// Milliseconds within which a login is refused on such a network. Android waits no longer for an answer.
const REFUSAL_MS: u64 = 15_000;
/// Milliseconds within which every wait ends. Both ends give up on a request sooner.
const WAIT_MS: u64 = 300_000;
/// The number of steps within which every wait ends, also if virtual time stands still.
const WAIT_STEPS: u32 = 100_000;

/// What the network does to datagrams.
#[derive(Clone, Copy, Debug)]
pub struct Network {
    /// Milliseconds every datagram takes.
    pub latency_ms: u64,
    /// Milliseconds some take longer; above zero they overtake each other.
    pub jitter_ms: u64,
    /// Datagrams lost, in percent.
    pub loss_percent: u32,
    /// Datagrams that arrive twice, in percent.
    pub duplicate_percent: u32,
}

impl Network {
    /// Ten milliseconds, nothing lost.
    pub const GOOD: Self =
        Self { latency_ms: 10, jitter_ms: 0, loss_percent: 0, duplicate_percent: 0 };
    /// A third lost, a fifth doubled, everything out of order.
    pub const BAD: Self =
        Self { latency_ms: 10, jitter_ms: 400, loss_percent: 33, duplicate_percent: 20 };
}

/// What the gateway has committed.
#[derive(Clone, Debug, Default)]
pub struct Committed {
    /// Exported IKE SAs.
    pub ike_sas: BTreeMap<IkeSpi, SecretBytes>,
    /// Child SAs and the IKE SAs they belong to.
    pub children: BTreeMap<Spi, (IkeSpi, ChildSaParameters)>,
    /// Child SAs the peer made in place of others.
    replaces: BTreeMap<Spi, Spi>,
}

impl Committed {
    /// Child SAs the peer made in place of others that are still there, each with that other.
    #[must_use]
    pub fn replacements(&self) -> Vec<(Spi, Spi)> {
        let standing = |spi: &Spi| self.children.contains_key(spi);
        let pairs = self.replaces.iter().filter(|(new, old)| standing(new) && standing(old));
        pairs.map(|(new, old)| (*new, *old)).collect()
    }

    /// Applies changes in order.
    pub fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            match change {
                Change::PutIkeSa { spi, state, .. } => {
                    self.ike_sas.insert(*spi, state.clone());
                }
                Change::DeleteIkeSa { spi } => {
                    self.ike_sas.remove(spi);
                }
                Change::PutChildSa { ike, parameters, replaces } => {
                    self.replaces.extend(replaces.map(|old| (parameters.inbound_spi, old)));
                    self.children.insert(parameters.inbound_spi, (*ike, (**parameters).clone()));
                }
                Change::RedirectChildSa { inbound_spi, remote, encapsulation } => {
                    if let Some((_, parameters)) = self.children.get_mut(inbound_spi) {
                        parameters.remote = *remote;
                        parameters.encapsulation = *encapsulation;
                    }
                }
                Change::DeleteChildSa { inbound_spi } => {
                    self.children.remove(inbound_spi);
                }
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Gateway,
    Client,
}

/// A gateway, a client, and the way between them.
#[derive(Debug)]
pub struct Pair {
    /// The gateway's machine.
    pub gateway: Ike,
    /// The client.
    pub client: Client,
    /// The present.
    pub now: Nanos,
    /// What the way does; may be changed at any time.
    pub network: Network,
    /// What the gateway has committed.
    pub committed: Committed,
    /// Every datagram that was sent, with `true` for those of the gateway.
    pub sent: Vec<(bool, Datagram)>,
    /// Milliseconds within which a login must succeed if the network loses nothing.
    pub login_ms: u64,
    /// The start of the present series of [steps](Self::step), and their number.
    waiting: Option<(Nanos, u32)>,
    config: IkeConfig,
    client_address: IpAddr,
    under_way: BTreeMap<(Nanos, u64), (End, Datagram)>,
    number: u64,
    random: ChaCha20Rng,
}

impl Pair {
    /// Both ends, not connected yet. Every random number follows from `seed`.
    #[must_use]
    pub fn new(config: IkeConfig, client: ClientConfig, seed: u64) -> Self {
        let mut random = ChaCha20Rng::seed_from_u64(seed);
        let mut draw = || {
            let mut seed = [0; 32];
            random.fill_bytes(&mut seed);
            seed
        };
        let (of_gateway, of_client) = (draw(), draw());
        let mut gateway = Ike::new(config.clone(), of_gateway);
        let (client_address, mut client) = (client.address, Client::new(client, of_client));
        gateway.set_clock(Nanos::ZERO, UNIX_S);
        client.ike().set_clock(Nanos::ZERO, UNIX_S);
        Self {
            gateway,
            client_address,
            client,
            now: Nanos::from_ms(1),
            network: Network::GOOD,
            committed: Committed::default(),
            sent: Vec::new(),
            login_ms: LOGIN_MS,
            waiting: None,
            config,
            under_way: BTreeMap::new(),
            number: 0,
            random,
        }
    }

    /// Puts the client behind a NAT, whose address is all that the gateway sees of it.
    pub fn translate(&mut self, address: impl Into<IpAddr>) {
        self.client_address = address.into();
    }

    /// Connects, and returns whether the handshake succeeded.
    ///
    /// # Panics
    /// If the handshake takes too long; see [`login_ms`](Self::login_ms).
    pub fn connect(&mut self) -> bool {
        self.client.connect(self.now);
        self.finish_handshake(self.now)
    }

    /// Finishes a handshake that is under way, and returns whether it succeeded.
    ///
    /// # Panics
    /// If the handshake takes too long after the client's next retransmission: its last request may have been lost.
    pub fn connect_on(&mut self) -> bool {
        let retransmission = self.client.poll_timeout().filter(|_| !self.is_handshake_over());
        self.finish_handshake(retransmission.unwrap_or(self.now))
    }

    fn finish_handshake(&mut self, start: Nanos) -> bool {
        self.waiting = None;
        self.collect();
        while !self.is_handshake_over() {
            self.step();
        }
        let limit_ms = match self.client.failure() {
            _ if self.network.loss_percent > 0 => WAIT_MS,
            None => self.login_ms,
            // The client gave up because it got no answer.
            Some(0) => WAIT_MS,
            Some(_) => self.login_ms.max(REFUSAL_MS),
        };
        let ms = self.now.ms_since(start);
        assert!(ms <= limit_ms, "the handshake took {ms} ms; `Pair::login_ms` allows {limit_ms}");
        self.client.established()
    }

    fn is_handshake_over(&self) -> bool {
        self.client.established() || self.client.failure().is_some()
    }

    /// Runs for `ms` of virtual time.
    pub fn run_ms(&mut self, ms: u64) {
        let end = self.now.plus_ms(ms);
        self.waiting = None;
        self.collect();
        while self.next_event().is_some_and(|at| at <= end) {
            self.advance();
        }
        self.now = end;
        self.work();
    }

    /// Jumps to the next event and does everything that is due.
    ///
    /// # Panics
    /// If a series of steps lasts longer than any exchange can, so that every loop that waits for something is bounded.
    pub fn step(&mut self) {
        let (start, steps) = self.waiting.unwrap_or((self.now, 0));
        let ms = self.now.ms_since(start);
        assert!(ms <= WAIT_MS && steps < WAIT_STEPS, "still waiting after {ms} ms, {steps} steps");
        self.waiting = Some((start, steps + 1));
        self.advance();
    }

    /// Runs through a fixed number of events, however far apart they are.
    pub fn run_events(&mut self, count: u64) {
        (0..count).for_each(|_| self.advance());
    }

    fn advance(&mut self) {
        self.collect();
        if let Some(at) = self.next_event() {
            self.now = self.now.max(at);
        }
        self.work();
    }

    fn work(&mut self) {
        while let Some(((at, number), _)) = self.under_way.first_key_value()
            && *at <= self.now
        {
            let key = (*at, *number);
            if let Some((to, datagram)) = self.under_way.remove(&key) {
                self.deliver(to, &datagram);
            }
            self.collect();
        }
        self.gateway.handle_timeout(self.now);
        self.client.handle_timeout(self.now);
        self.collect();
    }

    /// Replaces the gateway by another instance that is configured like this and knows only what was committed.
    pub fn take_over_with(&mut self, config: IkeConfig) {
        self.config = config;
        self.take_over();
    }

    /// Replaces the gateway by another instance that knows only what was committed. What is under way
    /// stays under way.
    pub fn take_over(&mut self) {
        self.carry_on(false);
    }

    /// Replaces the gateway by another instance that cannot know whether what was committed is all there was.
    pub fn take_over_behind(&mut self) {
        self.carry_on(true);
    }

    fn carry_on(&mut self, behind: bool) {
        let mut seed = [0; 32];
        self.random.fill_bytes(&mut seed);
        self.gateway = Ike::new(self.config.clone(), seed);
        self.gateway.set_clock(Nanos::ZERO, UNIX_S);
        let records: Vec<_> =
            self.committed.ike_sas.iter().map(|(spi, state)| (*spi, state.clone())).collect();
        let records = records.iter().map(|(spi, state)| (*spi, state.as_bytes()));
        let errors = match behind {
            true => self.gateway.restore_behind(self.now, records),
            false => self.gateway.restore(self.now, records),
        };
        debug_assert!(errors.is_empty(), "{errors:?}");
    }

    /// A datagram of the client as it arrives: ports and addresses change places.
    #[must_use]
    pub fn as_seen_by_gateway(&self, datagram: Datagram) -> Datagram {
        let remote = SocketAddr::new(self.client_address, datagram.local_port);
        let (called, local_port) = (datagram.remote.ip(), datagram.remote.port());
        let common = self.config.address_towards(self.client_address);
        let local = (called != common).then_some(called);
        Datagram { local, local_port, remote, ..datagram }
    }

    /// Hands a datagram to the gateway as if it came from the client.
    pub fn inject(&mut self, datagram: &Datagram) {
        self.gateway.handle_datagram(self.now, datagram);
    }

    /// Commits the gateway's steps without sending anything, as if it died right after the commit.
    pub fn commit_without_sending(&mut self) -> Vec<Datagram> {
        let mut unsent = Vec::new();
        while let Some(ready) = self.gateway.poll_ready() {
            self.committed.apply(&ready.changes);
            unsent.extend(ready.datagrams);
        }
        unsent
    }

    /// Commits and sends what both ends have ready.
    pub fn collect(&mut self) {
        while let Some(ready) = self.gateway.poll_ready() {
            self.committed.apply(&ready.changes);
            for datagram in ready.datagrams {
                self.sent.push((true, datagram.clone()));
                // Seen from the other side, ports and addresses change places.
                let common = || self.config.address_towards(self.client_address);
                let own = datagram.local.unwrap_or_else(common);
                let remote = SocketAddr::new(own, datagram.local_port);
                let local_port = datagram.remote.port();
                self.send(End::Client, Datagram { local: None, local_port, remote, ..datagram });
            }
        }
        while let Some(ready) = self.client.poll_ready() {
            for datagram in ready.datagrams {
                let seen = self.as_seen_by_gateway(datagram);
                self.sent.push((false, seen.clone()));
                self.send(End::Gateway, seen);
            }
        }
    }

    fn deliver(&mut self, to: End, datagram: &Datagram) {
        match to {
            End::Gateway => self.gateway.handle_datagram(self.now, datagram),
            End::Client => self.client.handle_datagram(self.now, datagram),
        }
    }

    fn send(&mut self, to: End, datagram: Datagram) {
        // Whoever takes datagrams from the wire swallows these.
        if datagram.is_keepalive() {
            return;
        }
        let copies = if self.chance(self.network.duplicate_percent) { 2 } else { 1 };
        for _ in 0..copies {
            if self.chance(self.network.loss_percent) {
                continue;
            }
            let jitter_ms = match self.network.jitter_ms {
                0 => 0,
                jitter_ms => self.random.next_u64() % jitter_ms,
            };
            self.number += 1;
            let at = self.now.plus_ms(self.network.latency_ms + jitter_ms);
            self.under_way.insert((at, self.number), (to, datagram.clone()));
        }
    }

    fn chance(&mut self, percent: u32) -> bool {
        percent > 0 && self.random.next_u32() % 100 < percent
    }

    fn next_event(&self) -> Option<Nanos> {
        let arrival = self.under_way.first_key_value().map(|((at, _), _)| *at);
        [arrival, self.gateway.poll_timeout(), self.client.poll_timeout()]
            .into_iter()
            .flatten()
            .min()
    }
}
