//! One or two ways between members, over networks that fail apart from each other.
//!
//! ```text
//!   heartbeats, appends --> first way  --> whichever copy comes first counts
//!                      '--> second way -->
//!   snapshots ----------> the first way that stands
//! ```
//!
//! Whatever had to notice first that a way fails would be too slow for a lease of some 25 ms. Raft takes a message
//! twice, as it does from any network. A member without a second way, or of an earlier release, is met on the first
//! alone.

use super::{Transport, TransportEvent};
use crate::pki::Credentials;
use holdfast_packet::Nanos;
use holdfast_replica::{Lane, MessageBytes};
use mio::{Registry, Token};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

/// The tokens of the second way begin here: the first never gets so far.
const SECOND_TOKENS_FROM: usize = 1 << 39;

/// Where members listen.
#[derive(Debug, Clone, Default)]
pub struct Addresses {
    /// This member.
    pub own: Option<SocketAddr>,
    /// The others.
    pub others: BTreeMap<u64, SocketAddr>,
}

/// The connections to and from all other members, whichever way they take.
#[derive(Debug)]
pub struct Ways {
    first: Transport,
    second: Option<Second>,
}

#[derive(Debug)]
struct Second {
    transport: Transport,
    /// Members that have one, whether they belong to the cluster now or not.
    addresses: BTreeMap<u64, SocketAddr>,
    /// Those that are reached there, as last told.
    reached: BTreeSet<u64>,
}

impl Ways {
    /// Listens and dials, as [`Transport::new`] does; on a second way if this member has one.
    ///
    /// # Errors
    /// When an address cannot be listened on. Its network may come later, so that of the second way is told in the
    /// log, and the first goes alone.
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
            let doors = registry.try_clone().ok()?;
            let made =
                Transport::new(own, address, others.clone(), keys, doors, SECOND_TOKENS_FROM);
            match made {
                Ok(transport) => {
                    Some(Second { transport, addresses: others, reached: BTreeSet::new() })
                }
                Err(error) => {
                    tracing::error!(event = "second_way", %address, %error, "cannot listen on `second_address`; \
                        cluster traffic uses only the first link");
                    None
                }
            }
        });
        let address = first.own.ok_or_else(no_address)?;
        let first = Transport::new(own, address, first.others, credentials, registry, first_token)?;
        Ok(Self { first, second })
    }

    fn all(&self) -> impl Iterator<Item = &Transport> {
        std::iter::once(&self.first).chain(self.second.as_ref().map(|second| &second.transport))
    }

    fn all_mut(&mut self) -> impl Iterator<Item = &mut Transport> {
        let second = self.second.as_mut().map(|second| &mut second.transport);
        std::iter::once(&mut self.first).chain(second)
    }

    /// See [`Transport::set_members`]; `members` are their addresses on the first way.
    pub fn set_members(&mut self, members: BTreeMap<u64, SocketAddr>, retired: BTreeSet<u64>) {
        if let Some(Second { transport, addresses, .. }) = &mut self.second {
            let there = addresses.iter().filter(|(id, _)| members.contains_key(id));
            transport.set_members(there.map(|(id, at)| (*id, *at)).collect(), retired.clone());
        }
        self.first.set_members(members, retired);
    }

    /// Members that are connected on any way.
    pub fn connected_members(&self) -> BTreeSet<u64> {
        self.all().flat_map(Transport::connected_members).collect()
    }

    /// Returns the members whose guardian is connected on any link.
    pub fn guardians(&self) -> BTreeSet<u64> {
        self.all().flat_map(Transport::guardians).collect()
    }

    /// The ways that have failed, from 1, to each member that has two.
    #[must_use]
    pub fn missing(&self) -> BTreeMap<u64, Vec<u32>> {
        let mut missing: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        let with_two = self.second.iter().flat_map(|second| second.transport.members.keys());
        for member in with_two {
            for (_, way) in self.all().zip(1..).filter(|(way, _)| !way.connected(*member)) {
                missing.entry(*member).or_default().push(way);
            }
        }
        missing
    }

    /// Days for which the certificates of this member and of those it is connected with are valid.
    #[must_use]
    pub fn certificate_days(&self, now_unix_ms: u64) -> BTreeMap<u64, i64> {
        let mut days = BTreeMap::new();
        for (member, left) in self.all().flat_map(|way| way.certificate_days(now_unix_ms)) {
            days.entry(member)
                .and_modify(|known: &mut i64| *known = left.min(*known))
                .or_insert(left);
        }
        days
    }

    /// Days for which every authority that is believed is valid.
    #[must_use]
    pub fn authority_days(&self, now_unix_ms: u64) -> Option<i64> {
        self.first.authority_days(now_unix_ms)
    }

    /// Refused connections by reason, way by way.
    pub fn refusals(&self) -> impl Iterator<Item = (super::Refusal, u64)> {
        self.all().flat_map(|way| way.refusals().iter())
    }

    /// See [`Transport::renew`].
    pub fn renew(&mut self, credentials: &Credentials) {
        self.all_mut().for_each(|way| way.renew(credentials.clone()));
    }

    /// What proves this member.
    #[must_use]
    pub const fn credentials(&self) -> &Credentials {
        self.first.credentials()
    }

    /// The members whose certificate is of an authority that is to go.
    pub fn of_former_authority(&self) -> BTreeSet<u64> {
        self.all().flat_map(Transport::of_former_authority).collect()
    }

    /// Sends a message on both ways at once; a snapshot on the first that stands.
    pub fn send(&mut self, now: Nanos, to: u64, lane: Lane, bytes: MessageBytes) {
        let Some(Second { transport: second, .. }) = &mut self.second else {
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

    /// What happened next, if anything. A member is lost with its last way.
    pub fn poll_event(&mut self) -> Option<TransportEvent> {
        loop {
            let event = self.all_mut().find_map(Transport::poll_event_once)?;
            if !matches!(event, TransportEvent::Down(member) if self.is_connected(member)) {
                return Some(event);
            }
        }
    }

    fn is_connected(&self, member: u64) -> bool {
        self.second.is_some() && self.all().any(|way| way.connected(member))
    }

    /// Takes an event of the poll.
    pub fn handle_event(&mut self, now: Nanos, token: Token) {
        match &mut self.second {
            Some(second) if token.0 >= SECOND_TOKENS_FROM => {
                second.transport.handle_event(now, token);
            }
            _ => self.first.handle_event(now, token),
        }
        self.tell_changes();
    }

    /// Nobody notices a way that fails while the other one serves: so it is told.
    fn tell_changes(&mut self) {
        let Some(Second { transport, reached, .. }) = &mut self.second else { return };
        let now: BTreeSet<u64> = transport.connected_members().collect();
        for member in now.difference(reached) {
            tracing::info!(
                event = "second_way",
                member,
                "the second cluster link to member {member} is up"
            );
        }
        for member in reached.difference(&now) {
            tracing::warn!(
                event = "second_way",
                member,
                "the second cluster link to member {member} is down"
            );
        }
        *reached = now;
    }

    /// Whether [`Self::handle_unfinished`] has something to do without any event.
    #[must_use]
    pub fn has_unfinished(&self) -> bool {
        self.all().any(Transport::has_unfinished)
    }

    /// Goes on where a turn ended before everything was read or written.
    pub fn handle_unfinished(&mut self, now: Nanos) {
        self.all_mut().for_each(|way| way.handle_unfinished(now));
    }

    /// When [`Self::handle_timeout`] is due.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Nanos> {
        self.all().filter_map(Transport::poll_timeout).min()
    }

    /// Dials who is due and gives up what took too long.
    pub fn handle_timeout(&mut self, now: Nanos) {
        self.all_mut().for_each(|way| way.handle_timeout(now));
    }

    /// Says goodbye to everybody.
    pub fn close(&mut self) {
        self.all_mut().for_each(Transport::close);
    }
}
