//! A test harness with one gateway and several peers, in virtual time.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use holdfast_crypto::SecretBytes;
use holdfast_eap::Question;
use holdfast_eap::radius::{Answer, Authorization, Conversation};
use holdfast_ipsec::TrafficSelector;
use holdfast_packet::Nanos;

use super::GATEWAY;
use crate::testing::certificates::UNIX_S;
use crate::testing::{Client, ClientConfig, Committed};
use crate::{Datagram, Ike, IkeConfig, Outcome, Refusal, RefusedPeer, Remark, SessionEvent};

const LATENCY_MS: u64 = 10;
const LOGIN_MS: u64 = 3_000;
/// The EAP master session key that the simulated RADIUS server returns.
pub(super) const MSK: [u8; 64] = [5; 64];

/// A simulated gateway and its test clients, by their outer addresses.
pub(super) struct Crowd {
    config: IkeConfig,
    pub(super) gateway: Ike,
    pub(super) peers: BTreeMap<IpAddr, Client>,
    committed: Committed,
    pub(super) now: Nanos,
    /// The datagrams in flight, each with its arrival time and destination peer (`None` for the
    /// gateway).
    under_way: VecDeque<(Nanos, Option<IpAddr>, Datagram)>,
    pub(super) remarks: Vec<Remark>,
    pub(super) accounting: Vec<SessionEvent>,
    /// The user name and the authorization attributes with which the simulated RADIUS server
    /// accepts the next login.
    pub(super) accept: (String, Authorization),
    /// The number of test clients created so far, which makes each client's random seed unique.
    clients: u64,
}

pub(super) const fn outer(n: u8) -> IpAddr {
    IpAddr::V4(Ipv4Addr::new(198, 51, 100, n))
}

impl Crowd {
    pub(super) fn new(config: IkeConfig) -> Self {
        let mut gateway = Ike::new(config.clone(), [1; 32]);
        gateway.set_clock(Nanos::ZERO, UNIX_S);
        Self {
            gateway,
            config,
            peers: BTreeMap::new(),
            committed: Committed::default(),
            now: Nanos::from_ms(1),
            under_way: VecDeque::new(),
            remarks: Vec::new(),
            accounting: Vec::new(),
            accept: Default::default(),
            clients: 0,
        }
    }

    /// Starts a test client's login. The new client replaces any other at its outer address.
    pub(super) fn start(&mut self, peer: ClientConfig) -> IpAddr {
        self.clients += 1;
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&self.clients.to_be_bytes());
        let address = peer.address;
        let mut client = Client::new(peer, seed);
        client.ike().set_clock(Nanos::ZERO, UNIX_S);
        client.connect(self.now);
        self.peers.insert(address, client);
        address
    }

    /// Waits for the end of a login, which must come within 3 s, and returns the inner addresses of
    /// the peer.
    pub(super) fn finish(&mut self, address: IpAddr) -> Vec<IpAddr> {
        let end = self.now.plus_ms(LOGIN_MS);
        while !self.peers[&address].established() && self.peers[&address].failure().is_none() {
            assert!(self.now < end, "the login from {address} takes more than {LOGIN_MS} ms");
            self.run_ms(LATENCY_MS);
        }
        self.held_by(address).iter().map(|selector| selector.addresses.first()).collect()
    }

    /// Runs a peer's whole login, and returns the inner addresses that it got; see
    /// [`Self::finish`].
    pub(super) fn log_in(&mut self, peer: ClientConfig) -> Vec<IpAddr> {
        let address = self.start(peer);
        self.finish(address)
    }

    /// Connects a peer, waits for all exchanges to finish, and returns the selectors of the peer's
    /// side.
    pub(super) fn connect(&mut self, peer: ClientConfig) -> Vec<TrafficSelector> {
        let address = peer.address;
        self.log_in(peer);
        self.run_ms(10_000);
        assert!(self.peers[&address].established(), "{:?}", self.peers[&address].failure());
        self.held_by(address)
    }

    /// Removes a test client without notifying the gateway.
    pub(super) fn vanish(&mut self, n: u8) {
        self.peers.remove(&outer(n)).unwrap();
    }

    /// Makes a test client delete its IKE SA.
    pub(super) fn log_out(&mut self, n: u8) {
        let ike = self.peers.get_mut(&outer(n)).unwrap().ike();
        let spi = ike.sas().next().unwrap().spi;
        ike.delete_ike(self.now, spi).unwrap();
        self.run_ms(100);
    }

    pub(super) fn held_by(&self, address: IpAddr) -> Vec<TrafficSelector> {
        let children = self.peers[&address].children();
        children.flat_map(|child| child.selectors.local.clone()).collect()
    }

    /// Returns the selectors that the gateway has committed for the peer at an outer address.
    pub(super) fn committed_for(&self, address: IpAddr) -> Vec<TrafficSelector> {
        let children = self.committed.children.values().map(|(_, child)| child);
        let theirs = children.filter(|child| child.remote == address);
        theirs.flat_map(|child| child.selectors.remote.clone()).collect()
    }

    /// Returns the rows for `holdfast refusals` that have this reason.
    pub(super) fn refusals(&self, reason: Refusal) -> Vec<&RefusedPeer> {
        let rows = self.remarks.iter().filter_map(|remark| match remark {
            Remark::Refused(refused) if refused.reason == reason => Some(refused),
            _ => None,
        });
        rows.collect()
    }

    pub(super) fn run_ms(&mut self, ms: u64) {
        let end = self.now.plus_ms(ms);
        self.collect();
        while self.now < end {
            let arrival = self.under_way.front().map(|(at, ..)| *at);
            let peers = self.peers.values().filter_map(Client::poll_timeout);
            let next = peers.chain(arrival).chain(self.gateway.poll_timeout()).min();
            self.now = next.unwrap_or(end).clamp(self.now, end);
            while let Some((_, to, datagram)) =
                self.under_way.pop_front_if(|(at, ..)| *at <= self.now)
            {
                match to {
                    None => self.gateway.handle_datagram(self.now, &datagram),
                    Some(to) => {
                        if let Some(peer) = self.peers.get_mut(&to) {
                            peer.handle_datagram(self.now, &datagram);
                        }
                    }
                }
            }
            self.gateway.handle_timeout(self.now);
            self.peers.values_mut().for_each(|peer| peer.handle_timeout(self.now));
            self.collect();
        }
    }

    fn collect(&mut self) {
        while let Some(outcome) = self.gateway.poll_outcome() {
            match outcome {
                Outcome::AskServer { ike, question, .. } => {
                    self.gateway.server_answered(self.now, ike, self.server_answer(&question));
                }
                Outcome::Session(event) => self.accounting.push(*event),
                _ => {}
            }
        }
        let at = self.now.plus_ms(LATENCY_MS);
        while let Some(ready) = self.gateway.poll_ready() {
            self.committed.apply(&ready.changes);
            let sent = ready.datagrams.into_iter().filter(|datagram| !datagram.is_keepalive());
            for Datagram { local_port, remote, payload, .. } in sent {
                let back = SocketAddr::new(GATEWAY.into(), local_port);
                let seen =
                    Datagram { local: None, local_port: remote.port(), remote: back, payload };
                self.under_way.push_back((at, Some(remote.ip()), seen));
            }
        }
        for (address, peer) in &mut self.peers {
            while let Some(ready) = peer.poll_ready() {
                for Datagram { local_port, remote, payload, .. } in ready.datagrams {
                    let from = SocketAddr::new(*address, local_port);
                    let seen =
                        Datagram { local: None, local_port: remote.port(), remote: from, payload };
                    self.under_way.push_back((at, None, seen));
                }
            }
        }
        self.remarks.extend(std::iter::from_fn(|| self.gateway.poll_remark()));
    }

    /// Simulates a RADIUS server that accepts after one round of EAP-TLS.
    fn server_answer(&self, question: &Question) -> Answer {
        if question.conversation.is_none() {
            let eap = vec![1, question.eap[1].wrapping_add(1), 0, 6, 13, 0x20];
            return Answer::Challenge { eap, conversation: Conversation::default() };
        }
        let (name, mut terms) = self.accept.clone();
        terms.trusts_user_name = !terms.is_name_unproven;
        Answer::Accept { msk: Some(SecretBytes::new(MSK.to_vec())), user_name: Some(name), terms }
    }

    /// Simulates a failover to a new gateway instance that restores the committed records.
    pub(super) fn take_over(&mut self) {
        self.gateway = Ike::new(self.config.clone(), [self.now.ms() as u8 ^ 0x55; 32]);
        self.gateway.set_clock(Nanos::ZERO, UNIX_S);
        let records = self.committed.ike_sas.iter().map(|(spi, state)| (*spi, state.as_bytes()));
        assert!(self.gateway.restore(self.now, records).is_empty());
    }
}
