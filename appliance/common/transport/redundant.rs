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
//! link, or of an earlier release, is reached over the first link only.

use super::{Transport, TransportEvent};
use crate::common::log;
use crate::common::pki::{Credentials, Expiry};
use holdfast_packet::Nanos;
use holdfast_replica::{Lane, MessageBytes};
use mio::{Registry, Token};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

/// The first poll token of the second, redundant link between members, far above any token of the
/// first link.
const SECOND_TOKENS_FROM: usize = 1 << 39;

/// The members' listening addresses on one of the redundant cluster networks (links).
#[derive(Debug, Clone, Default)]
pub struct Addresses {
    /// The address on which this member listens for other members on this network.
    pub own: Option<SocketAddr>,
    /// The other members' addresses, by member ID.
    pub others: BTreeMap<u64, SocketAddr>,
}

/// The connections to and from all other members, over one or two redundant networks (links).
#[derive(Debug)]
pub struct RedundantTransport {
    first: Transport,
    second: Option<SecondLink>,
}

#[derive(Debug)]
struct SecondLink {
    transport: Transport,
    /// The members' configured addresses on the second cluster network, including those of members
    /// that are not currently in the cluster.
    addresses: BTreeMap<u64, SocketAddr>,
    /// The members that were last logged as connected on the second, redundant cluster network.
    connected: BTreeSet<u64>,
}

impl RedundantTransport {
    /// Listens for the other members and connects to them like [`Transport::new`], also on the
    /// second (redundant) link if this member has one.
    ///
    /// # Errors
    /// Fails if the first address cannot be bound. A failure on the second link is only logged,
    /// because its network may not be up yet, and the first link is then used alone.
    pub fn new(
        own: u64,
        first: Addresses,
        second: Addresses,
        credentials: Credentials,
        registry: Registry,
        first_token: usize,
    ) -> io::Result<Self> {
        let no_address = || io::Error::other("this member has no cluster address to listen on");
        let second = second.own.and_then(|address| {
            let (others, keys) = (second.others, credentials.clone());
let registry = registry.try_clone().ok()?;
            let created =
                Transport::new(own, address, others.clone(), keys, registry, SECOND_TOKENS_FROM);
            match created {
                Ok(transport) => {
                    Some(SecondLink { transport, addresses: others, connected: BTreeSet::new() })
                }
                Err(error) => {
                    log::error!(event = "second_way", %address, %error, "cannot listen on `second_address`; \
                        cluster traffic uses only the first link");
                    None
                }
            }
        });
        let address = first.own.ok_or_else(no_address)?;
        let first = Transport::new(own, address, first.others, credentials, registry, first_token)?;
        Ok(Self { first, second })
    }

    /// Makes a new transport connect as `shard`, and refuse all other shards. The default is shard 0.
    #[must_use]
    pub fn in_shard(mut self, shard: u8) -> Self {
        self.all_mut().for_each(|link| link.shard = shard);
        self
    }

    fn all(&self) -> impl Iterator<Item = &Transport> {
        std::iter::once(&self.first).chain(self.second.as_ref().map(|second| &second.transport))
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut Transport> {
        let second = self.second.as_mut().map(|second| &mut second.transport);
        std::iter::once(&mut self.first).chain(second)
    }

    /// Replaces the cluster members to connect to, like [`Transport::set_members`]. `members` holds
    /// the addresses on the first link.
    pub fn set_members(&mut self, members: BTreeMap<u64, SocketAddr>, retired: BTreeSet<u64>) {
        if let Some(SecondLink { transport, addresses, .. }) = &mut self.second {
            let there = addresses.iter().filter(|(id, _)| members.contains_key(id));
            transport.set_members(there.map(|(id, at)| (*id, *at)).collect(), retired.clone());
        }
        self.first.set_members(members, retired);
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
        let with_two = self.second.iter().flat_map(|second| second.transport.members.keys());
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
        let Some(SecondLink { transport: second, .. }) = &mut self.second else {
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
            if !matches!(event, TransportEvent::Down(member) if self.is_connected(member)) {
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
                second.transport.handle_event(now, token);
            }
            _ => self.first.handle_event(now, token),
        }
        self.log_link_changes();
    }

    /// Logs state changes of the second, redundant network between members, whose failure would
    /// otherwise go unnoticed.
    fn log_link_changes(&mut self) {
        let Some(SecondLink { transport, connected, .. }) = &mut self.second else {
            return;
        };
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
        self.all().filter_map(Transport::poll_timeout).min()
    }

    /// Starts the attempts to connect to other members that are due, and closes connections that
    /// have timed out.
    pub fn handle_timeout(&mut self, now: Nanos) {
        self.all_mut().for_each(|link| link.handle_timeout(now));
    }

    /// Sends a TLS `close_notify` on all outgoing connections.
    pub fn close(&mut self) {
        self.all_mut().for_each(Transport::close);
    }
}
