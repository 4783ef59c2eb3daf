//! The table of access rules and mapped prefixes.
//!
//! ```text
//!   inbound SA --its connection's ID--------------------------> rules of the connection
//!        '--SPI--> exception: another connection, a mapping --^
//! ```
//!
//! An SA carries the ID of its connection from the moment that it is installed. The rules therefore
//! hold for a new SA before any tables mention it, and a change of rules reaches all SAs of a
//! connection with one publication. An SA whose connection is unknown may reach nothing.

use holdfast_ipsec::{
    AllowList, ConnectionId, ConnectionRules, InboundSa, PrefixMap, RuleBook, Selectors, Spi,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// The number of copy-on-write shards of the table of per-SA overrides (connection and address
/// translation), so that a change copies only a small part of the table.
const SHARDS: u32 = 251;

/// The address translation (prefix NAT) of the networks behind one SA's peer. It is published to
/// the workers together with the SA's outbound policy, so the two always agree.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mapping {
    /// The mappings from the peer's own prefixes to the prefixes that represent them on the inside
    /// network.
    pub maps: Arc<[PrefixMap]>,
    /// The SA's traffic selectors, with the peer's addresses translated to those used on the inside
    /// network.
    pub selectors: Arc<Selectors>,
}

impl Mapping {
    /// Returns the address that the peer uses for a mapped address, if the address is translated.
    pub(crate) fn peer_address(&self, mapped: IpAddr) -> Option<IpAddr> {
        self.maps.iter().find_map(|map| map.to_peer(mapped))
    }
}

/// The per-SA overrides in the access rule table, for an SA whose peer's addresses are translated,
/// or that now belongs to a different configured connection than when it was installed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SaException {
    /// The configured connection whose access rules now apply to the SA, instead of the connection
    /// that the SA was installed with.
    pub connection: ConnectionId,
    /// The address translation (prefix NAT) of the networks behind the SA's peer, if any.
    pub mapping: Option<Mapping>,
}

/// The access rules and address translations that apply to the packets of one inbound SA.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SaRules<'a> {
    pub(crate) allow: Option<&'a AllowList>,
    pub(crate) maps: &'a [PrefixMap],
    /// The SA's traffic selectors with the peer's addresses translated to those used on the inside
    /// network. `None` if the SA has no translation, or until its outbound policy is published to
    /// the workers.
    pub(crate) mapped_selectors: Option<&'a Selectors>,
}

impl SaRules<'_> {
    /// Returns the address that represents an address of the SA's peer on the inside network, if
    /// prefix NAT translates it.
    pub(crate) fn mapped_address(&self, address: IpAddr) -> Option<IpAddr> {
        self.maps.iter().find_map(|map| map.to_mapped(address))
    }
}

/// The access rules and address translations (prefix NAT) of all SAs. Clones share their memory.
#[derive(Debug, Clone, Default)]
pub struct AccessTable {
    is_enforced: bool,
    book: Arc<RuleBook>,
    /// The access rules of the previous configuration. They hold for the SAs of a renamed or
    /// removed connection until these SAs have moved to another connection or ended.
    previous: Option<Arc<RuleBook>>,
    /// The connections whose access rules may be outdated. Their packets are denied until the next
    /// configuration is loaded.
    suspended: Arc<BTreeSet<ConnectionId>>,
    exceptions: Arc<Vec<Arc<BTreeMap<Spi, SaException>>>>,
}

impl AccessTable {
    /// Creates the access rule table from the first configuration that a member loads.
    #[must_use]
    pub fn new(book: Arc<RuleBook>) -> Self {
        Self { is_enforced: book.has_rules(), book, ..Self::default() }
    }

    /// Switches to the access rules of a new configuration. The previous rules remain in force for
    /// SAs whose connection was renamed or removed, until [`settle`](Self::settle) is called.
    pub fn follow(&mut self, book: Arc<RuleBook>) {
        self.is_enforced |= book.has_rules();
        let previous = std::mem::replace(&mut self.book, book);
        self.previous = self.is_enforced.then_some(previous);
        self.suspended = Arc::default();
    }

    /// Discards the access rules of the previous configuration. Call this once every SA belongs to
    /// a connection of the current configuration.
    pub fn settle(&mut self) {
        self.is_enforced = self.book.has_rules() || !self.suspended.is_empty();
        self.previous = None;
    }

    /// Makes the access rules deny all packets of these IPsec connections until the next
    /// configuration is loaded.
    pub fn suspend(&mut self, connections: BTreeSet<ConnectionId>) {
        self.is_enforced |= !connections.is_empty();
        self.suspended = Arc::new(connections);
    }

    /// Returns whether workers have to check packets against this table of access rules and address
    /// translations.
    #[must_use]
    #[inline]
    pub const fn is_enforced(&self) -> bool {
        self.is_enforced
    }

    /// Returns the access rules and address translations of a connection in the current
    /// configuration.
    #[must_use]
    pub fn current(&self, connection: ConnectionId) -> Option<&ConnectionRules> {
        self.book.get(connection)
    }

    /// Returns an SA's entry in the access rule table, which it has if its peer's addresses are
    /// translated or it has ever moved to another configured connection.
    #[must_use]
    pub fn exception(&self, spi: Spi) -> Option<&SaException> {
        self.exceptions.get(shard_of(spi))?.get(&spi)
    }

    /// Sets or removes an SA's overrides of its connection and address translation.
    pub fn set_exception(&mut self, spi: Spi, exception: Option<SaException>) {
        let shards = Arc::make_mut(&mut self.exceptions);
        shards.resize_with(SHARDS as usize, Arc::default);
        let Some(shard) = shards.get_mut(shard_of(spi)).map(Arc::make_mut) else { return };
        match exception {
            Some(exception) => shard.insert(spi, exception),
            None => shard.remove(&spi),
        };
    }

    /// Returns the translation of an SA's remote addresses, if it has one.
    #[must_use]
    #[inline]
    pub fn mapping(&self, spi: Spi) -> Option<&Mapping> {
        if self.is_enforced { self.exception(spi)?.mapping.as_ref() } else { None }
    }

    /// Returns the access rules and address translations for the packets of an SA, or `None` if its
    /// rules are not known.
    pub(crate) fn rules_of(&self, sa: &InboundSa) -> Option<SaRules<'_>> {
        let exception = self.exception(sa.spi());
        let connection = exception.map_or(sa.connection(), |it| it.connection);
        if self.suspended.contains(&connection) {
            return None;
        }
        let rules =
            self.book.get(connection).or_else(|| self.previous.as_ref()?.get(connection))?;
        let mapping = exception.and_then(|it| it.mapping.as_ref());
        let maps: &[PrefixMap] = match mapping {
            Some(mapping) => &mapping.maps,
            None if sa.is_transport() => &[],
            None => &rules.maps,
        };
        let mapped_selectors = mapping.map(|it| &*it.selectors);
        Some(SaRules { allow: rules.allow.as_deref(), maps, mapped_selectors })
    }
}

const fn shard_of(spi: Spi) -> usize {
    (spi.get() % SHARDS) as usize
}
