//! A gateway and a hostile peer, from the first message of the handshake to the end of their SAs.

mod payloads;
mod scenario;

use crate::input::Input;
use crate::traffic::{COMMON, PEER};
use holdfast_ike::testing::certificates::UNIX_S;
use holdfast_ike::testing::{Client, Committed, PayloadList, RekeyRefusal, with_rewriter};
use holdfast_ike::{Change, Connection, Datagram, Ike, IkeConfig, IkeSpi};
use holdfast_ipsec::{Spi, TrafficSelector};
use holdfast_packet::{Nanos, udp};
use scenario::Scenario;
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::OnceLock;

/// The maximum number of steps. Longer conversations are slow, and reach no other states.
const STEPS_MAX: usize = 24;
/// The maximum number of rounds of IKE messages in one fuzzing step. No request from either side
/// causes more.
const ROUNDS_MAX: usize = 12;
/// The offset of the Next Payload field in the IKE header, and the types of the encrypted payloads.
const FIRST_PAYLOAD: usize = 16;
const ENCRYPTED: u8 = 46;
const ENCRYPTED_FRAGMENT: u8 = 53;
/// The offset of the Exchange Type field, and the type of IKE_INTERMEDIATE.
const EXCHANGE: usize = 18;
const INTERMEDIATE: u8 = 43;
const INFORMATIONAL: u8 = 37;
/// The address of a third party, which copies the peer's packets and passes nothing on to it.
const COPIER: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 66);

/// The messages that the gateway has encrypted, by SPIs, IV and key.
type Sealed = BTreeMap<[u8; 25], Vec<u8>>;

/// Lets either side start an IKE SA. The peer follows the protocol, modifies its messages before or
/// after encryption, or forges messages. Meanwhile time passes, and the gateway fails over.
pub(crate) fn ike(bytes: &[u8]) {
    let mut input = Input::new(bytes);
    let Scenario { gateway, client, is_unauthorized } = Scenario::new(&mut input);
    converse(Session::new(gateway, Client::new(client, [8; 32])), input, 0, is_unauthorized);
}

/// Does the same from the records of a finished login, whose public-key operations would otherwise
/// take most of the time.
pub(crate) fn established(bytes: &[u8]) {
    static LOGINS: [OnceLock<Login>; 256] = [const { OnceLock::new() }; 256];
    let mut input = Input::new(bytes);
    let kind = input.byte();
    let login = LOGINS[usize::from(kind)].get_or_init(|| Login::new(kind));
    let Scenario { gateway, client, .. } = &login.scenario;
    let mut talk = Session::new(gateway.clone(), Client::new(client.clone(), [9; 32]));
    (talk.committed, talk.sealed) = (login.of_gateway.clone(), login.sealed.clone());
    talk.take_over();
    restore(talk.client.ike(), talk.now, &login.of_client);
    converse(talk, input, 1, false);
}

/// The state of both sides after an undisturbed login.
struct Login {
    scenario: Scenario,
    of_gateway: Committed,
    of_client: Committed,
    sealed: Sealed,
}

impl Login {
    fn new(kind: u8) -> Self {
        let scenario = Scenario::working(kind);
        let mut talk =
            Session::new(scenario.gateway.clone(), Client::new(scenario.client.clone(), [8; 32]));
        talk.client.connect(talk.now);
        talk.exchange(&mut Input::new(&[]));
        let Session { committed: of_gateway, of_client, sealed, .. } = talk;
        assert_eq!((of_gateway.children.len(), of_client.ike_sas.len()), (1, 1), "login {kind}");
        Self { scenario, of_gateway, of_client, sealed }
    }
}

/// Plays the steps that the input chooses. Step 0 starts the handshake.
fn converse(mut talk: Session, mut input: Input<'_>, first_step: usize, is_unauthorized: bool) {
    for step in first_step..STEPS_MAX {
        let [what, how] = input.array();
        let now = talk.now;
        match if step == 0 { 0 } else { what % 16 } {
            0 if how % 4 == 1 => _ = talk.gateway.initiate_connection(now, "peers", PEER.into()),
            0 => hostile(&mut input, || talk.client.connect(now)),
            4 if first_step > 0 => talk.roam(how),
            1..=4 => hostile(&mut input, || talk.client_initiates(how)),
            5..=7 => talk.gateway_initiates(how),
            8..=10 => talk.forge(how, &mut input),
            11 | 12 => talk.pass(how),
            13 => talk.take_over(),
            14 => hostile(&mut input, || talk.client.move_behind_nat(now)),
            _ => talk.roam(how),
        }
        talk.exchange(&mut input);
        talk.assert_committed_matches();
        assert!(!is_unauthorized || talk.gateway.sas().count() == 0, "an SA without the key");
        if input.has_ended() {
            break;
        }
    }
    talk.take_over();
    talk.assert_committed_matches();
}

/// Runs an action of the peer, and sometimes rewrites the messages that it sends.
fn hostile(input: &mut Input<'_>, act: impl FnOnce()) {
    if !input.one_in(4) {
        return act();
    }
    let edits = input.piece().to_vec();
    with_rewriter(move |list: &mut PayloadList| payloads::edit(list, &mut Input::new(&edits)), act);
}

struct Session {
    config: IkeConfig,
    gateway: Ike,
    client: Client,
    committed: Committed,
    now: Nanos,
    sealed: Sealed,
    of_client: Committed,
    /// The peer's public address.
    address: Ipv4Addr,
    instances: u8,
}

impl Session {
    fn new(config: IkeConfig, mut client: Client) -> Self {
        let mut gateway = Ike::new(config.clone(), [7; 32]);
        gateway.set_clock(Nanos::ZERO, UNIX_S);
        client.ike().set_clock(Nanos::ZERO, UNIX_S);
        let (committed, now) = (Committed::default(), Nanos::from_secs(1));
        Self {
            config,
            gateway,
            client,
            committed,
            now,
            sealed: Sealed::new(),
            of_client: Committed::default(),
            address: PEER,
            instances: 0,
        }
    }

    /// Simulates a failover: replaces the gateway with a new instance that has only the committed
    /// state.
    fn take_over(&mut self) {
        self.instances += 1;
        self.gateway = Ike::new(self.config.clone(), [10 + self.instances; 32]);
        self.gateway.set_clock(Nanos::ZERO, UNIX_S);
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

    /// Changes the peer's address or its answer to rekeys, reports its ESP, or lets a few seconds pass.
    fn roam(&mut self, how: u8) {
        let (now, child) = (self.now, self.committed.children.keys().next().copied());
        if how & 8 != 0 {
            self.address = Ipv4Addr::from_bits(PEER.to_bits() ^ u32::from(how >> 6));
        }
        let sender = if how & 16 == 0 { self.address } else { COPIER };
        let source = SocketAddr::new(sender.into(), udp::PORT_NAT_TRAVERSAL);
        let refusals = [RekeyRefusal::IsBusy, RekeyRefusal::Swallows, RekeyRefusal::IsSilent];
        match (how & 7, child) {
            (1 | 2, Some(child)) => self.gateway.update_peer_address(now, child, source),
            (3, Some(child)) => self.gateway.copy_request_to(now, child, source),
            (4, _) => self.client.update_sa_addresses(now),
            (5, _) => {
                self.client.refuse_rekeys(refusals[usize::from(how >> 4) % refusals.len()]);
                self.gateway_initiates(how >> 6);
            }
            (6 | 7, Some(child)) => {
                for _ in 0..how >> 4 {
                    self.pass(5);
                    self.gateway.report_alive(self.now, child);
                }
            }
            // Only exchange the pending messages.
            _ => {}
        }
    }

    /// Sends the gateway a correctly encrypted IKE request whose contents the fuzzer chooses.
    fn forge(&mut self, how: u8, input: &mut Input<'_>) {
        let (first, content) = payloads::forged(input);
        // Mostly CREATE_CHILD_SA and INFORMATIONAL.
        let exchange = if how & 0x30 == 0x30 { 34 + (how & 15) } else { 36 + (how & 1) };
        let forged = self.client.forge_request((how >> 6).into(), exchange, (first, &content));
        if let Some(payload) = forged {
            self.deliver(payload);
        }
    }

    fn pass(&mut self, how: u8) {
        // Up to two and a half hours, which exceeds every lifetime.
        self.now = self.now.plus_ms(u64::from(how).pow(2) * 140);
        self.gateway.handle_timeout(self.now);
        self.client.handle_timeout(self.now);
    }

    /// Exchanges the pending messages. The input decides the fate of each.
    fn exchange(&mut self, input: &mut Input<'_>) {
        for _ in 0..ROUNDS_MAX {
            let (heard, said) = (self.poll_gateway(), self.poll_client());
            if heard.is_empty() && said.is_empty() {
                return;
            }
            for mut datagram in said {
                match input.below(32) {
                    1 => continue,
                    2 => self.deliver(payloads::vary_message(&datagram.payload, input)),
                    3 | 4 => {
                        let changed =
                            self.client.tamper(&datagram.payload, |it| *it = input.vary(it));
                        datagram.payload = changed.unwrap_or(datagram.payload);
                    }
                    // A handshake has no previous address to keep.
                    5..=7 if matches!(datagram.payload.get(EXCHANGE), Some(36 | 37)) => {
                        let mut copy = datagram.clone();
                        copy.remote.set_ip(COPIER.into());
                        self.gateway.handle_datagram(self.now, &copy);
                    }
                    _ => {}
                }
                self.gateway.handle_datagram(self.now, &datagram);
            }
            for mut datagram in heard {
                match input.below(32) {
                    1 => {}
                    fate @ 2..=4 => {
                        if fate == 4 {
                            datagram.payload[EXCHANGE] = INFORMATIONAL;
                        }
                        let (first, content) = payloads::forged(input);
                        let forged =
                            self.client.forge_response(&datagram.payload, (first, &content));
                        forged.into_iter().for_each(|payload| self.deliver(payload));
                    }
                    _ => hostile(input, || self.client.handle_datagram(self.now, &datagram)),
                }
            }
        }
    }

    fn deliver(&mut self, payload: Vec<u8>) {
        let local_port = udp::PORT_NAT_TRAVERSAL;
        let remote = SocketAddr::new(self.address.into(), local_port);
        self.gateway
            .handle_datagram(self.now, &Datagram { local: None, local_port, remote, payload });
    }

    /// Commits the fuzzed gateway's IKE state changes, and returns its outgoing datagrams as the
    /// client would receive them.
    fn poll_gateway(&mut self) -> Vec<Datagram> {
        let mut all = Vec::new();
        while let Some(ready) = self.gateway.poll_ready() {
            ready.changes.iter().for_each(|it| expect_allowed(it, &self.config.connections[0]));
            self.committed.apply(&ready.changes);
            all.extend(ready.datagrams.into_iter().filter(|datagram| !datagram.is_keepalive()));
        }
        while self.gateway.poll_outcome().is_some() {}
        while self.gateway.poll_remark().is_some() {}
        all.iter().for_each(|datagram| self.assert_unique_iv(&datagram.payload));
        all.retain(|datagram| datagram.remote.ip() == self.address);
        for datagram in &mut all {
            datagram.remote.set_ip(COMMON.into());
        }
        all
    }

    /// Returns the client's outgoing datagrams as the gateway would receive them.
    fn poll_client(&mut self) -> Vec<Datagram> {
        let mut all = Vec::new();
        while let Some(ready) = self.client.poll_ready() {
            self.of_client.apply(&ready.changes);
            all.extend(ready.datagrams.into_iter().filter(|datagram| !datagram.is_keepalive()));
        }
        while self.client.poll_outcome().is_some() {}
        for datagram in &mut all {
            datagram.remote.set_ip(self.address.into());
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
        // The keys change after the handshake's IKE_INTERMEDIATE: the initiator's request 1 and its
        // response. A later request of that type is refused under the new keys.
        let has_first_keys =
            matches!(message[EXCHANGE..], [INTERMEDIATE, 0x08 | 0x20, 0, 0, 0, 1, ..]);
        let mut place = [u8::from(has_first_keys); 25];
        place[..16].copy_from_slice(&message[..16]);
        place[16..24].copy_from_slice(&message[behind..behind + 8]);
        let before = self.sealed.entry(place).or_insert_with(|| message.to_vec());
        assert_eq!(before, message, "an IV for two messages");
    }

    /// Asserts that the SA records that the fuzzed gateway has committed match the SAs that it has
    /// in memory.
    fn assert_committed_matches(&mut self) {
        self.poll_gateway();
        let mut children = 0;
        for sa in self.gateway.sas() {
            assert_ne!(sa.peer.ip(), COPIER, "a copied packet moved the SA");
            assert!(self.committed.ike_sas.contains_key(&sa.spi), "{sa:?} is not committed");
            for child in &sa.children {
                let committed = self.committed.children.get(child).map(|(ike, _)| *ike);
                assert_eq!(committed, Some(sa.spi), "{child:?} is not committed");
                children += 1;
            }
        }
        assert_eq!(self.committed.children.len(), children, "a child is committed that is gone");
        // EAP logins are committed while they are still half-open.
        let others = self.committed.ike_sas.keys().filter(|spi| !self.gateway.has_ike_sa(**spi));
        assert!(others.count() <= self.gateway.half_open(), "an IKE SA is committed that is gone");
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
        (5, _) => ike.synchronise(now, spi, place as u64).map(drop),
        (6, _) => ike.reestablish(now, spi),
        _ => ike.check_liveness(now, spi),
    };
}

/// Asserts that a Child SA's traffic selectors are within those that its connection allows.
fn expect_allowed(change: &Change, allowed: &Connection) {
    let Change::PutChildSa { parameters, .. } = change else { return };
    let within = |wanted: &[TrafficSelector], allowed: &[TrafficSelector]| {
        let whole = |own: &TrafficSelector| allowed.iter().any(|a| own.intersect(a) == Some(*own));
        !wanted.is_empty() && wanted.iter().all(whole)
    };
    let selectors = &parameters.selectors;
    assert!(within(&selectors.local, &allowed.local_ts), "{selectors:?}");
    assert!(within(&selectors.remote, &allowed.remote_ts), "{selectors:?}");
}
