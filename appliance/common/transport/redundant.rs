//! One or two redundant links between members, over networks that fail independently.
//!
//! ```text
//!   heartbeats, appends --> first link  --> the copy that arrives first counts
//!                      '--> second link -->
//!   snapshots ----------> the first link that is up
//! ```
//!
//! Messages are duplicated because detecting a link failure first would be too slow for a lease of
//! about 25 ms. Raft tolerates duplicates, as it must on any network. A member without a second
//! link is reached over the first link only.

use super::lane_watch::{LaneFault, LaneWatch};
use super::{Candidates, LentChannel, Transport, TransportEvent};
use crate::common::log;
use crate::common::pki::{Credentials, Expiry, holder_key};
use holdfast_packet::Nanos;
use holdfast_replica::{Lane, MessageBytes};
use mio::{Registry, Token};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

/// The first poll token of the second, redundant link between members, far above any token of the
/// first link.
const SECOND_TOKENS_FROM: usize = 1 << 39;

/// The interval between the attempts to listen on the second link.
const LISTEN_RETRY_MS: u64 = 1_000;

/// A reason why a link is not used, or is not used fully. Links are numbered from 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LinkFault {
    /// This member cannot listen on its second address.
    CannotListen {
        /// This member's second address.
        address: SocketAddr,
        /// The error of the last attempt.
        error: String,
    },
    /// Only one end has a second address.
    NoSecondAddress {
        /// The member that lacks a second address, which may be this member.
        member: u64,
    },
    /// The path to a member drops large packets.
    NarrowPath {
        /// The member at the other end.
        member: u64,
        /// The number of the link.
        link: u32,
    },
}

/// The connections to and from all other members, over one or two redundant networks (links).
#[derive(Debug)]
pub struct RedundantTransport {
    first: Transport,
    second: Option<Transport>,
    /// The second link, while this member has one and cannot listen on it.
    unbound: Option<Unbound>,
    /// The other members' addresses on the second link, whether or not this member has that link.
    second_addresses: Candidates,
    /// The members that were last logged as connected on the second link.
    logged: BTreeSet<u64>,
    lanes: LaneWatch,
}

#[derive(Debug)]
struct Unbound {
    address: SocketAddr,
    /// The error of the last attempt to listen, or `None` before the first attempt.
    error: Option<String>,
    retry_at: Nanos,
}

impl RedundantTransport {
    /// Listens for the other members like [`Transport::new`], also on the second (redundant) link
    /// if this member has one. [`Self::set_members`] names the members to connect to.
    ///
    /// # Errors
    /// Fails if the first address cannot be bound. The second address is tried until it can be.
    pub fn new(
        own: u64,
        first: SocketAddr,
        second: Option<SocketAddr>,
        credentials: Credentials,
        registry: Registry,
        first_token: usize,
    ) -> io::Result<Self> {
        let unbound = |address| Unbound { address, error: None, retry_at: Nanos::ZERO };
        Ok(Self {
            first: Transport::new(
                own,
                first,
                Candidates::new(),
                credentials,
                registry,
                first_token,
            )?,
            second: None,
            unbound: second.map(unbound),
            second_addresses: Candidates::new(),
            logged: BTreeSet::new(),
            lanes: LaneWatch::default(),
        })
    }

    /// Opens the second link if an attempt is due.
    fn open_second(&mut self, now: Nanos) {
        let Some(unbound) = self.unbound.as_mut().filter(|it| it.retry_at <= now) else { return };
        let (first, address) = (&self.first, unbound.address);
        let opened = first.registry.try_clone().and_then(|registry| {
            let (others, keys) = (Candidates::new(), first.credentials.clone());
            Transport::new(first.own, address, others, keys, registry, SECOND_TOKENS_FROM)
        });
        match opened {
            Ok(mut second) => {
                second.shard = first.shard;
                second.set_members(self.second_addresses.clone(), first.retired.clone());
                (self.second, self.unbound) = (Some(second), None);
            }
            Err(error) => {
                unbound.retry_at = now.plus_ms(LISTEN_RETRY_MS);
                if unbound.error.replace(error.to_string()).is_none() {
                    log::error!(event = "second_way", %address, %error, "cannot listen on `second_address`; \
                        cluster traffic uses only the first link until that is possible");
                }
            }
        }
    }

    /// Makes a new transport connect as `shard`, and refuse all other shards. The default is shard 0.
    #[must_use]
    pub fn in_shard(mut self, shard: u8) -> Self {
        self.all_mut().for_each(|link| link.shard = shard);
        self
    }

    /// Passes the connections of `holdfast cluster invite` and `holdfast join` that arrive on the
    /// first link to `server`.
    pub fn pass_joins_to(&self, server: crossbeam::channel::Sender<std::net::TcpStream>) {
        self.first.incoming.handshakes.pass_joins_to(server);
    }

    /// Takes a new connection of the marks lane.
    pub(crate) fn poll_lent(&mut self) -> Option<LentChannel> {
        let mut links = self.all_mut().zip(1..);
        links.find_map(|(it, link)| Some(it.untaken.pop_front()?.on_link(link)))
    }

    /// Looks for lanes that are down, and tells the other members. Call this once a second.
    pub(crate) fn check_lanes(&mut self, now: Nanos) {
        let links: Vec<_> = std::iter::once(&self.first).chain(&self.second).collect();
        let Some(report) = self.lanes.check(&links) else { return };

        for member in self.connected_members() {
            self.send(now, member, Lane::Heartbeat, report.clone().into());
        }
    }

    /// Returns the lanes that have been down for several checks, anywhere in the cluster.
    pub(crate) fn lane_faults(&self) -> Vec<LaneFault> {
        self.lanes.lasting(&self.all().collect::<Vec<_>>())
    }

    /// Returns the keys of this member and of the members that it has reached, with repetitions.
    pub(crate) fn member_keys(&self) -> impl Iterator<Item = holdfast_cluster::HolderKey> {
        let reached = self.all().flat_map(Transport::reached_certificates);
        reached.filter_map(|it| holder_key(it)).chain(self.first.credentials.own_key())
    }

    fn all(&self) -> impl Iterator<Item = &Transport> {
        std::iter::once(&self.first).chain(&self.second)
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut Transport> {
        std::iter::once(&mut self.first).chain(&mut self.second)
    }

    /// Replaces the members to connect to on the first and the second link, like
    /// [`Transport::set_members`].
    pub fn set_members(&mut self, [first, mut second]: [Candidates; 2], retired: BTreeSet<u64>) {
        second.retain(|_, candidates| !candidates.is_empty());
        if let Some(transport) = &mut self.second {
            transport.set_members(second.clone(), retired.clone());
        }
        self.second_addresses = second;
        self.first.set_members(first, retired);
    }

    /// Returns each other member's current address on each link that both ends have.
    #[must_use]
    pub fn current_addresses(&self) -> BTreeMap<u64, Vec<SocketAddr>> {
        let of = |member| self.all().filter_map(|link| link.address_of(member)).collect();
        self.first.paths.keys().map(|member| (*member, of(*member))).collect()
    }

    /// Returns the faults of the links, except those in [`Self::failed_links`].
    #[must_use]
    pub fn faults(&self) -> Vec<LinkFault> {
        let mut faults = Vec::new();
        if let Some(Unbound { address, error: Some(error), .. }) = &self.unbound {
            faults.push(LinkFault::CannotListen { address: *address, error: error.clone() });
        }
        if self.second.is_some() || self.unbound.is_some() {
            let others = self.first.connected_members();
            let lacking = others.filter(|member| !self.second_addresses.contains_key(member));
            faults.extend(lacking.map(|member| LinkFault::NoSecondAddress { member }));
        } else if !self.second_addresses.is_empty() {
            faults.push(LinkFault::NoSecondAddress { member: self.first.own });
        }
        for (transport, link) in self.all().zip(1..) {
            let narrow = transport.narrow_paths();
            faults.extend(narrow.map(|member| LinkFault::NarrowPath { member, link }));
        }
        faults
    }

    /// Returns the members that are connected on any of the redundant cluster networks.
    pub fn connected_members(&self) -> BTreeSet<u64> {
        self.all().flat_map(Transport::connected_members).collect()
    }

    /// Returns the members whose guardian (crash monitor) is connected on any link.
    pub fn guardians(&self) -> BTreeSet<u64> {
        self.all().flat_map(Transport::guardians).collect()
    }

    /// Returns, for each member that is configured on both redundant cluster networks, the networks
    /// (numbered from 1) on which it is not connected.
    #[must_use]
    pub fn failed_links(&self) -> BTreeMap<u64, Vec<u32>> {
        let mut missing: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        let with_two = self.second.iter().flat_map(|second| second.paths.keys());
        for member in with_two {
            for (_, link) in self.all().zip(1..).filter(|(link, _)| !link.connected(*member)) {
                missing.entry(*member).or_default().push(link);
            }
        }
        missing
    }

    /// Returns, for this cluster member and each connected member, the remaining validity of its
    /// TLS certificate.
    #[must_use]
    pub fn certificate_expiries(&self, now_unix_ms: u64) -> BTreeMap<u64, Expiry> {
        let mut expiries = BTreeMap::new();
        for (member, left) in self.all().flat_map(|link| link.certificate_expiries(now_unix_ms)) {
            let known = expiries.entry(member).or_insert(left);
            *known = left.earlier(*known);
        }
        expiries
    }

    /// Returns the numbers of refused TLS connections by reason, separately for each cluster
    /// network (link).
    pub fn refusals(&self) -> impl Iterator<Item = (super::Refusal, u64)> {
        self.all().flat_map(|link| link.refusals().iter())
    }

    /// Uses new TLS credentials on both redundant networks (links) between the cluster members; see
    /// [`Transport::set_credentials`].
    pub fn set_credentials(&mut self, credentials: &Credentials) {
        self.all_mut().for_each(|link| link.set_credentials(credentials.clone()));
    }

    /// Returns whether every connected member has a certificate from a CA that is trusted now.
    #[must_use]
    pub fn trusts_all(&self) -> bool {
        self.all().flat_map(Transport::untrusted_lanes).next().is_none()
    }

    /// Closes the connections that were made with certificates of a CA that is now retired.
    pub fn close_untrusted(&mut self, now: Nanos) {
        self.all_mut().for_each(|link| link.close_untrusted(now));
    }

    /// Returns this member's TLS certificates, keys and trusted CAs.
    #[must_use]
    pub const fn credentials(&self) -> &Credentials {
        &self.first.credentials
    }

    /// Returns the members whose certificate is from the CA that is being replaced.
    pub fn members_with_previous_ca(&self) -> BTreeSet<u64> {
        self.all().flat_map(Transport::members_with_previous_ca).collect()
    }

    /// Sends a message to a member on both redundant networks (links). A Raft snapshot is sent only
    /// on the first link that is up.
    pub fn send(&mut self, now: Nanos, to: u64, lane: Lane, bytes: MessageBytes) {
        let Some(second) = &mut self.second else {
            return self.first.send(now, to, lane, bytes);
        };
        match (self.first.connected(to), second.connected(to)) {
            (false, true) => second.send(now, to, lane, bytes),
            (true, true) if lane != Lane::Snapshot => {
                second.send(now, to, lane, bytes.clone());
                self.first.send(now, to, lane, bytes);
            }
            _ => self.first.send(now, to, lane, bytes),
        }
    }

    /// Returns the next received message or connection change, if there is one. A member is
    /// reported as down only if no link to it is left.
    pub fn poll_event(&mut self) -> Option<TransportEvent> {
        loop {
            let event = self.all_mut().find_map(Transport::poll_event_once)?;
            let is_handled = match &event {
                TransportEvent::Down(member) => self.is_connected(*member),
                TransportEvent::Message { from, bytes } => self.lanes.note_report(*from, bytes),
                _ => false,
            };
            if !is_handled {
                return Some(event);
            }
        }
    }

    fn is_connected(&self, member: u64) -> bool {
        self.second.is_some() && self.all().any(|link| link.connected(member))
    }

    /// Handles a readiness event of one of the sockets between members.
    pub fn handle_event(&mut self, now: Nanos, token: Token) {
        match &mut self.second {
            Some(second) if token.0 >= SECOND_TOKENS_FROM => {
                second.handle_event(now, token);
            }
            _ => self.first.handle_event(now, token),
        }
        self.log_link_changes();
    }

    /// Logs state changes of the second, redundant network between members, whose failure would
    /// otherwise go unnoticed.
    fn log_link_changes(&mut self) {
        let (Some(transport), connected) = (&self.second, &mut self.logged) else { return };
        let now: BTreeSet<u64> = transport.connected_members().collect();
        for member in now.difference(connected) {
            log::info!(
                event = "second_way",
                member,
                "the second cluster link to member {member} is up"
            );
        }
        for member in connected.difference(&now) {
            log::warn!(
                event = "second_way",
                member,
                "the second cluster link to member {member} is down"
            );
        }
        *connected = now;
    }

    /// Returns whether a read or write on a socket to another member stopped at its per-call byte
    /// limit, so that [`Self::handle_unfinished`] must be called without waiting for a poll event.
    #[must_use]
    pub fn has_unfinished(&self) -> bool {
        self.all().any(Transport::has_unfinished)
    }

    /// Continues the socket reads and writes that stopped at their per-call byte limit.
    pub fn handle_unfinished(&mut self, now: Nanos) {
        self.all_mut().for_each(|link| link.handle_unfinished(now));
    }

    /// Returns the time at which [`Self::handle_timeout`] must be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Nanos> {
        let listen = self.unbound.as_ref().map(|it| it.retry_at);
        self.all().filter_map(Transport::poll_timeout).chain(listen).min()
    }

    /// Starts the attempts to connect to other members that are due, and closes connections that
    /// have timed out.
    pub fn handle_timeout(&mut self, now: Nanos) {
        self.open_second(now);
        self.all_mut().for_each(|link| link.handle_timeout(now));
    }

    /// Sends a TLS `close_notify` on all outgoing connections.
    pub fn close(&mut self) {
        self.all_mut().for_each(Transport::close);
    }
}
