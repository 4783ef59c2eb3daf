//! The reference model of access: the manual's rules, written for clarity and not for speed.
//!
//! This module uses no code of the product. [`Model::login`] and [`Model::review`] say which
//! connection a peer gets, and [`Model::inbound`] and [`Model::outbound`] say which packets pass.

mod machine;
pub(crate) mod routing;

use crate::cluster::Arrival;
use crate::terms::{
    Account, Auth, Ca, Certificate, Configuration, Connection, Ends, KERNEL, Kind, Leads,
    NAT_ADDRESS, Packet, Peer, Proof, Protocol, Range, Rule, Selectors, Subject, Tunnel,
};
use std::net::Ipv4Addr;

/// A configuration in a cluster at a feature level.
#[derive(Clone, Copy)]
pub(crate) struct Model<'a> {
    pub(crate) config: &'a Configuration,
    pub(crate) level: u32,
}

/// The effect of the configuration on an open tunnel.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fate {
    /// The tunnel continues under this connection.
    Continues(String),
    /// The IKE SA stays without its Child SA.
    LosesChild,
    Ends,
}

// docs/access.md, "Which connection a peer gets" and "Withdrawing access".
impl<'a> Model<'a> {
    /// Returns the connection that a peer gets at its login.
    pub(crate) fn login(self, peer: &Peer) -> Option<&'a Connection> {
        self.choose(peer, None)
    }

    /// Returns what becomes of an open tunnel.
    pub(crate) fn review(self, tunnel: &Tunnel) -> Fate {
        let Some(chosen) = self.choose(&tunnel.peer, Some(tunnel)) else { return Fate::Ends };
        if self.fits(chosen, tunnel) {
            Fate::Continues(chosen.name.clone())
        } else if chosen.name == tunnel.connection && suits_lease(chosen, tunnel) {
            Fate::LosesChild
        } else {
            Fate::Ends
        }
    }

    /// Returns what becomes of an open tunnel in the change from the configuration `before`.
    pub(crate) fn review_after(self, before: &Configuration, tunnel: &Tunnel) -> Fate {
        let key = |config: &Configuration| {
            let own = config.connections.iter().find(|it| it.name == tunnel.connection)?;
            if let Auth::Psk(key) = own.auth { Some(key) } else { None }
        };
        let is_withdrawn = key(self.config)
            .is_some_and(|new| key(before) != Some(new) && tunnel.peer.proof != Proof::Key(new));
        if is_withdrawn && self.level >= 36 { Fate::Ends } else { self.review(tunnel) }
    }

    /// Returns whether a tunnel would keep its address and some of its traffic in a connection.
    fn fits(self, connection: &Connection, tunnel: &Tunnel) -> bool {
        suits_lease(connection, tunnel) && self.narrow(connection, &tunnel.negotiated).is_some()
    }

    /// Chooses the connection of a peer, which may have an open tunnel.
    fn choose(self, peer: &Peer, tunnel: Option<&Tunnel>) -> Option<&'a Connection> {
        let is_own = |it: &Connection| tunnel.is_some_and(|tunnel| tunnel.connection == it.name);
        let fits = |it: &Connection| tunnel.is_some_and(|tunnel| self.fits(it, tunnel));
        let all = self.config.connections.iter().enumerate();
        let selecting = all.filter(|(_, it)| self.selects(it, peer, is_own(it)));
        let selecting: Vec<_> = selecting.map(|(place, it)| (rank(place, it), it)).collect();
        if selecting.iter().any(|(_, it)| is_own(it) && !is_reachable(it, peer)) {
            return None;
        }
        let reachable = selecting.iter().filter(|(_, it)| is_reachable(it, peer));
        let (rank, chosen) =
            reachable.clone().min_by_key(|(rank, it)| (rank, !is_own(it), !fits(it)))?;
        // A login may go on to a backup tunnel, and a tunnel may stay there.
        let backups = reachable.filter(|(_, it)| {
            self.stands_in(it, chosen) && (tunnel.is_none() || is_own(it) && fits(chosen))
        });
        let backup = backups.min_by_key(|(rank, _)| rank);
        let (rank, chosen) = backup.map_or((rank, chosen), |(rank, it)| (rank, it));
        let mut passed_over = selecting.iter().filter(|(other, _)| other < rank);
        let is_allowed =
            passed_over.all(|(_, it)| is_reachable(it, peer) || is_alternative(chosen, it));
        let is_general = chosen.remote_id.is_none() || is_pattern(chosen);
        let escapes =
            is_general && self.config.connections.iter().any(|it| self.lacks_domain_for(it, peer));
        // A PPK selects nothing, so a peer without it gets no other connection instead.
        let has_ppk = chosen.ppk.is_none() || chosen.ppk == peer.ppk;
        // A disabled connection is chosen like any other, so its peers get no wider one.
        let is_withdrawn = chosen.disabled || self.is_suspended(peer);
        (is_allowed && has_ppk && !escapes && !is_withdrawn).then_some(chosen)
    }

    /// Returns whether `primary` is disabled, and `backup` is its backup tunnel for the same peers.
    fn stands_in(self, backup: &Connection, primary: &Connection) -> bool {
        let site = |it: &Connection| it.routing?.site;
        let has_networks = |one: &Connection, other: &Connection| {
            !one.has_pool && other.remote_ts.iter().all(|it| one.remote_ts.contains(it))
        };
        let is_allowed = |it: Range| self.local_ts(primary).iter().any(|own| own.covers(it));
        primary.disabled
            && !backup.disabled
            && is_alternative(backup, primary)
            && (backup.metric != primary.metric
                || site(backup).is_some() && site(backup) == site(primary))
            && has_networks(backup, primary)
            && has_networks(primary, backup)
            && backup.map_remote == primary.map_remote
            && self.local_ts(backup).into_iter().all(is_allowed)
    }

    /// Returns the account with which a peer logs in, if it is a local user.
    pub(crate) fn account_of(self, peer: &Peer) -> Option<Account> {
        let user = self.config.users.iter().find(|it| it.name == peer.name)?;
        matches!(peer.proof, Proof::Password(_)).then_some(user.account)
    }

    pub(crate) fn is_suspended(self, peer: &Peer) -> bool {
        matches!(self.account_of(peer), Some(Account::Disabled | Account::Expired))
    }

    /// Returns whether a connection would select the peer, but names it with a domain while the
    /// peer's domain is unknown.
    fn lacks_domain_for(self, connection: &Connection, peer: &Peer) -> bool {
        let Some((Some(_), name)) = connection.remote_id.map(split) else { return false };
        let is_unknown = match peer.proof {
            Proof::Radius(_) => self.config.default_domain.is_none(),
            proof => matches!(proof, Proof::Password(_)),
        };
        let without_domain = Connection { remote_id: Some(name), ..connection.clone() };
        is_unknown && split(peer.name).0.is_none() && self.selects(&without_domain, peer, false)
    }

    /// Returns whether a connection accepts the peer's credentials, identity and groups.
    /// `is_spared` says that the peer has a tunnel which outlasts the replacement of its key.
    pub(crate) fn selects(self, connection: &Connection, peer: &Peer, is_spared: bool) -> bool {
        let accepts_credentials = match (&connection.auth, peer.proof) {
            (Auth::Psk(key), Proof::Key(used)) => is_spared || *key == used,
            (Auth::Certificate(cas), Proof::Certificate(Certificate { issuer, .. }))
            | (Auth::EapTls(cas), Proof::Tls(Certificate { issuer, .. })) => {
                cas.contains(&issuer) || issuer == Ca::Issuing && cas.contains(&Ca::Root)
            }
            (Auth::Eap, Proof::Password(used)) => {
                self.config.users.iter().any(|it| it.name == peer.name && it.password == used)
            }
            (Auth::Radius, Proof::Radius(_)) => true,
            (Auth::Eap, Proof::Radius(_)) => !self.offers(&Auth::Radius, peer.vip),
            _ => false,
        };
        accepts_credentials
            && connection.remote_id.is_none_or(|id| self.is_named(peer, id))
            && (connection.groups.is_empty()
                || self.groups_of(peer).iter().any(|it| connection.groups.contains(it)))
    }

    /// Returns whether a connection with this method exists at a common address.
    pub(crate) fn offers(self, auth: &Auth, vip: Ipv4Addr) -> bool {
        let mut all = self.config.connections.iter();
        all.any(|it| it.auth == *auth && it.common.is_none_or(|common| common == vip))
    }

    fn is_named(self, peer: &Peer, remote_id: &str) -> bool {
        let ((wanted_domain, wanted), (domain, name)) = (split(remote_id), split(peer.name));
        let default = self.config.default_domain;
        let is_in_domain = match peer.proof {
            Proof::Radius(_) => wanted_domain.or(default).is_none_or(|wanted| {
                domain.or(default).is_some_and(|it| it.eq_ignore_ascii_case(wanted))
            }),
            _ => wanted_domain.is_none(),
        };
        is_in_domain && matches(wanted, name)
    }

    fn groups_of(self, peer: &Peer) -> Vec<&'static str> {
        match peer.proof {
            Proof::Key(_) => Vec::new(),
            Proof::Radius(groups) => groups.to_vec(),
            Proof::Password(_) => {
                let user = self.config.users.iter().filter(|it| it.name == peer.name);
                user.flat_map(|it| it.groups.clone()).collect()
            }
            Proof::Certificate(Certificate { unit, .. }) | Proof::Tls(Certificate { unit, .. }) => {
                let by_name = self.config.certificate_groups.iter();
                let by_name = by_name.filter(|(_, pattern)| matches(pattern, peer.name));
                by_name.map(|(group, _)| *group).chain([unit]).collect()
            }
        }
    }
}

/// Returns the criteria by which connections are ordered. The lowest value wins.
fn rank(place: usize, connection: &Connection) -> impl Ord + use<> {
    let Connection { groups, allowed_sources, common, .. } = connection;
    let (domain, name) = connection.remote_id.map(split).unzip();
    let sources = allowed_sources.iter().map(|it| it.size()).reduce(|a, b| a + b);
    (
        name.is_none() || is_pattern(connection),
        if groups.is_empty() { usize::MAX } else { place },
        domain.flatten().is_none(),
        usize::MAX - name.filter(|_| is_pattern(connection)).map_or(0, str::len),
        rank_of_cas(connection),
        sources.unwrap_or(u64::MAX),
        common.is_none(),
    )
}

/// Returns whether a peer may get `chosen` after `passed_over` has refused its address.
fn is_alternative(chosen: &Connection, passed_over: &Connection) -> bool {
    chosen.remote_id.map(str::to_lowercase) == passed_over.remote_id.map(str::to_lowercase)
        && rank_of_cas(chosen) == rank_of_cas(passed_over)
        && chosen.groups.is_empty() == passed_over.groups.is_empty()
        && chosen.groups.iter().all(|group| passed_over.groups.contains(group))
}

fn suits_lease(connection: &Connection, tunnel: &Tunnel) -> bool {
    let is_own = connection.name == tunnel.connection;
    match tunnel.lease {
        Some(lease) => within(&connection.remote_ts, lease) && (connection.has_pool || is_own),
        None => !connection.has_pool,
    }
}

fn is_pattern(connection: &Connection) -> bool {
    connection.remote_id.is_some_and(|id| split(id).1.starts_with('*'))
}

fn rank_of_cas(connection: &Connection) -> (bool, usize) {
    match &connection.auth {
        Auth::Certificate(cas) | Auth::EapTls(cas) => (cas != &[Ca::Issuing], cas.len()),
        _ => (false, 0),
    }
}

fn is_reachable(connection: &Connection, peer: &Peer) -> bool {
    (connection.allowed_sources.is_empty() || within(&connection.allowed_sources, peer.source))
        && connection.common.is_none_or(|common| common == peer.vip)
}

/// Splits a name into its Windows domain and the rest.
pub(crate) fn split(name: &str) -> (Option<&str>, &str) {
    name.split_once('\\').map_or((None, name), |(domain, rest)| (Some(domain), rest))
}

/// Returns whether a name equals `wanted`, or has its type and ending if `wanted` is a pattern.
fn matches(wanted: &str, name: &str) -> bool {
    match wanted.strip_prefix('*') {
        Some(ending) => name.ends_with(ending) && name.contains('@') == ending.contains('@'),
        None => name.eq_ignore_ascii_case(wanted),
    }
}

// docs/access.md, "Overlapping subnets" and "Access rules", and docs/services.md.
impl<'a> Model<'a> {
    /// Returns where a new flow from a tunnel may arrive. `None` stands for a drop.
    pub(crate) fn inbound(
        self,
        tunnels: &[Tunnel],
        tunnel: &Tunnel,
        packet: Packet,
    ) -> Vec<Option<Arrival>> {
        let connection = self.connection(&tunnel.connection);
        let Some(local) = reached(connection, packet.local) else { return vec![None] };
        let packet = Packet { local, ..packet };
        // An ICMP error counts as a reply to the packet that it quotes.
        let flow = match packet.kind {
            Kind::ErrorAbout(remote) => Packet { remote, kind: Kind::Udp, ..packet },
            _ => packet,
        };
        let is_served = self.service_of(flow).is_some() || self.is_routed(local);
        let may_send = self.may_send(tunnels, tunnel, flow.remote, flow.local);
        if !(may_send && self.allows(connection, flow) && is_served) {
            return vec![None];
        }
        let remote = mapped(connection, packet.remote);
        let inside = |source| match self.machine_route(local) {
            Some(Leads::Nowhere) => vec![None],
            None if self.is_in_disabled_site(local) || self.is_kept_from_router(tunnels, local) => {
                vec![None]
            }
            // The kernel's firewall sees the peer's address.
            Some(Leads::OtherInterface) => vec![Some((Some(KERNEL), Ends { remote, local }))],
            Some(Leads::SecondRouter) | None => vec![Some((None, Ends { remote: source, local }))],
        };
        // The tunnel that would carry the replies decides about forwarding and source NAT.
        let carriers = self.carriers(tunnels, mapped(connection, flow.remote), local);
        if carriers.is_empty() {
            // The site has the address, but no tunnel with a route to it may carry the replies.
            return [inside(remote), vec![None]].concat();
        }
        let arrivals = |carrier: &Tunnel| match self.connection(&carrier.connection) {
            it if it.forward_to_peers && self.is_behind_a_tunnel(local) => {
                let is_elsewhere = |(device, _): &Arrival| {
                    !tunnels
                        .iter()
                        .any(|it| Some(it.device) == *device && self.is_same_site(it, carrier))
                };
                let turned = Packet {
                    remote: local,
                    remote_port: packet.local_port,
                    local: remote,
                    local_port: packet.remote_port,
                    ..packet
                };
                let onward = self.outbound(tunnels, turned);
                onward.into_iter().map(|it| it.filter(is_elsewhere)).collect()
            }
            it if it.source_nat && self.is_routed(local) && !self.is_nat_exempt(tunnels, local) => {
                inside(NAT_ADDRESS)
            }
            _ => inside(remote),
        };
        carriers.into_iter().flat_map(arrivals).collect()
    }

    /// Returns whether a connection's access rules allow a flow from its peers.
    fn allows(self, connection: &Connection, flow: Packet) -> bool {
        let service = self.service_of(flow);
        connection.allow.as_ref().is_none_or(|rules| {
            rules.iter().find(|rule| applies(rule, flow, service)).is_some_and(|it| !it.is_deny)
        })
    }

    /// Returns whether a connection's access rules allow a packet to a peer's own address.
    fn allows_to_peer(self, tunnels: &[Tunnel], connection: &Connection, packet: Packet) -> bool {
        let kind = if packet.kind == Kind::Syn { Kind::Ack } else { packet.kind };
        let (reply, sender) = (Packet { kind, ..packet }, packet.local);
        let is_closed = self.level >= 36 && !self.config.allow_nat_bypass;
        let is_guarded = connection.source_nat && (is_closed || connection.has_rules_to_peers());
        let has_rules = connection.has_rules_to_peers() || is_guarded && !self.is_routed(sender);

        let forwards = |it: &&Tunnel| self.connection(&it.connection).forward_to_peers;
        let is_from_hub = self.carriers(tunnels, sender, packet.remote).iter().any(forwards)
            && self.is_behind_a_tunnel(packet.remote);
        let knows_own_address = match self.machine_route(sender) {
            _ if !self.is_routed(sender) || is_from_hub => true,
            _ if connection.forward_to_peers && self.is_behind_a_tunnel(sender) => true,
            // The probes come from the inside network, and not through the machine's kernel.
            Some(Leads::OtherInterface) => !is_closed,
            Some(Leads::Nowhere) => false,
            None if self.is_in_disabled_site(sender)
                || self.is_kept_from_router(tunnels, sender) =>
            {
                false
            }
            Some(Leads::SecondRouter) | None => self.is_nat_exempt(tunnels, sender),
        };

        (!has_rules || self.allows(connection, reply)) && (!is_guarded || knows_own_address)
    }

    /// Returns whether packets to an inside address are routed, and not load-balanced.
    pub(crate) fn is_routed(self, local: Ipv4Addr) -> bool {
        !within(&self.service_addresses(), local)
    }

    /// Returns whether the selectors let the peer of a tunnel send from `source` to `local`.
    pub(crate) fn may_send(
        self,
        tunnels: &[Tunnel],
        tunnel: &Tunnel,
        source: Ipv4Addr,
        local: Ipv4Addr,
    ) -> bool {
        let seen = mapped(self.connection(&tunnel.connection), source);
        within(&self.carried(tunnel).remote, source)
            && self.holders(tunnels, seen, local).contains(&tunnel)
    }

    /// Returns the tunnels of which one carries a packet from the inside network, each with the
    /// addresses that its peer sees. `None` stands for a drop.
    pub(crate) fn outbound(self, tunnels: &[Tunnel], packet: Packet) -> Vec<Option<Arrival>> {
        let seen = |it: &Connection| Ends {
            remote: unmapped(it, packet.remote).unwrap(),
            local: shown(it, packet.local).unwrap(),
        };
        let best = self.carriers(tunnels, packet.remote, packet.local);
        let arrival = |it: &Tunnel| {
            let connection = self.connection(&it.connection);
            self.allows_to_peer(tunnels, connection, packet)
                .then(|| (Some(it.device), seen(connection)))
        };
        if best.is_empty() { vec![None] } else { best.into_iter().map(arrival).collect() }
    }

    pub(crate) fn carriers(
        self,
        tunnels: &[Tunnel],
        remote: Ipv4Addr,
        local: Ipv4Addr,
    ) -> Vec<&Tunnel> {
        least(self.holders(tunnels, remote, local), |it| self.cost(it, remote))
    }

    /// Returns the connections that an address belongs to, whether or not they have tunnels.
    pub(crate) fn owners(self, address: Ipv4Addr) -> Vec<&'a Connection> {
        least(&self.config.connections, |it| narrowest(it, &it.remote_ts, address))
    }

    /// Returns the tunnels that may use an address for traffic with `local`: those of the address's
    /// owners that asked for it most specifically.
    pub(crate) fn holders(
        self,
        tunnels: &[Tunnel],
        address: Ipv4Addr,
        local: Ipv4Addr,
    ) -> Vec<&Tunnel> {
        let owners = self.owners(address);
        if owners.iter().any(|it| it.routing.is_some()) {
            return self.site_tunnels(tunnels, address, local);
        }
        least(tunnels, |tunnel| {
            let owner = owners.iter().find(|it| it.name == tunnel.connection)?;
            let parts = cut_at_maps(owner, &tunnel.negotiated.remote);
            let width = narrowest(owner, &parts, address)?.min(narrowest(
                owner,
                &owner.remote_ts,
                address,
            )?);
            within(&self.carried(tunnel).local, shown(owner, local)?).then_some(width)
        })
    }

    /// Returns whether a tunnel has a specific claim to `address`, because its selector for the
    /// address is only a part of one of its connection's networks.
    pub(crate) fn is_claimed(self, tunnel: &Tunnel, address: Ipv4Addr) -> bool {
        let connection = self.connection(&tunnel.connection);
        let Some(own) = unmapped(connection, address) else { return false };
        let is_part_of_a_network = |range: &Range| {
            connection.remote_ts.iter().any(|it| it.covers(*range))
                && !connection.remote_ts.contains(range)
        };
        tunnel.negotiated.remote.iter().any(|it| it.contains(own) && is_part_of_a_network(it))
    }

    /// Returns the selectors that a Child SA carries now.
    pub(crate) fn carried(self, tunnel: &Tunnel) -> Selectors {
        self.narrow(self.connection(&tunnel.connection), &tunnel.negotiated).unwrap()
    }

    /// Returns the part of `selectors` that a connection allows, unless that is nothing.
    pub(crate) fn narrow(
        self,
        connection: &Connection,
        selectors: &Selectors,
    ) -> Option<Selectors> {
        if connection.routing.is_some() {
            return Some(selectors.clone());
        }
        let local = intersection(&selectors.local, &self.local_ts(connection));
        let remote = intersection(&selectors.remote, &connection.remote_ts);
        (!local.is_empty() && !remote.is_empty()).then_some(Selectors { local, remote })
    }

    pub(crate) fn local_ts(self, connection: &Connection) -> Vec<Range> {
        connection.local_ts.clone().unwrap_or_else(|| match &connection.map_local[..] {
            [] => self.service_addresses(),
            maps => maps.iter().map(|(_, seen)| *seen).collect(),
        })
    }

    fn service_addresses(self) -> Vec<Range> {
        let named = self.config.services.iter().map(|it| &it.address);
        named.chain(&self.config.service_addresses).map(|it| Range::host(*it)).collect()
    }

    /// Returns the name of the service that gets a new flow.
    fn service_of(self, flow: Packet) -> Option<&'static str> {
        let protocol = protocol_of(flow);
        let mut here = self.config.services.iter().filter(|it| it.address == flow.local);
        let fitting = here.clone().filter(|it| {
            it.protocol.is_none_or(|own| own == protocol)
                && it.port.is_none_or(|own| own == flow.local_port && protocol != Protocol::Icmp)
        });
        let named = fitting.min_by_key(|it| (it.port.is_none(), it.protocol.is_none()));
        let default = self.config.service_addresses.contains(&flow.local).then_some("default");
        let for_ping = here.next().filter(|_| protocol == Protocol::Icmp);
        named.map(|it| it.name).or(default).or(for_ping.map(|it| it.name))
    }

    pub(crate) fn connection(self, name: &str) -> &'a Connection {
        self.config.connections.iter().find(|it| it.name == name).unwrap()
    }
}

/// Returns whether an entry of `allow` matches a flow of this service.
fn applies(rule: &Rule, flow: Packet, service: Option<&str>) -> bool {
    let has_port = |ports: Option<(u16, u16)>, port| {
        ports.is_none_or(|(first, last)| flow.kind != Kind::Ping && first <= port && port <= last)
    };
    match rule.subject {
        Subject::Service(name) => service == Some(name),
        Subject::Network { network, protocol, ports, from, established } => {
            network.contains(flow.local)
                && protocol.is_none_or(|it| it == protocol_of(flow))
                && has_port(ports, flow.local_port)
                && has_port(from, flow.remote_port)
                && (!established || flow.kind == Kind::Ack)
        }
    }
}

fn protocol_of(packet: Packet) -> Protocol {
    match packet.kind {
        Kind::Syn | Kind::Ack => Protocol::Tcp,
        Kind::Udp => Protocol::Udp,
        Kind::Ping | Kind::ErrorAbout(_) => Protocol::Icmp,
    }
}

/// Returns the address that the inside network sees for an address behind a peer.
pub(crate) fn mapped(connection: &Connection, address: Ipv4Addr) -> Ipv4Addr {
    let map = connection.map_remote.iter().find(|(own, _)| own.contains(address));
    map.map_or(address, |(own, mapped)| mapped.nth(address.to_bits() - own.0))
}

/// Returns the address behind a peer that the inside network sees as `address`, if there is one.
fn unmapped(connection: &Connection, address: Ipv4Addr) -> Option<Ipv4Addr> {
    let map = connection.map_remote.iter().find(|(_, mapped)| mapped.contains(address));
    let own = map.map_or(address, |(own, mapped)| own.nth(address.to_bits() - mapped.0));
    (mapped(connection, own) == address).then_some(own)
}

/// Returns the address under which a connection's peers see an inside host, if they can see it.
pub(crate) fn shown(connection: &Connection, host: Ipv4Addr) -> Option<Ipv4Addr> {
    let maps = || connection.map_local.iter();
    let fitting = maps().filter(|(inside, _)| inside.contains(host));
    match fitting.min_by_key(|(inside, seen)| inside.size() != seen.size()) {
        Some((_, seen)) if seen.size() == 1 => Some(seen.nth(0)),
        Some((inside, seen)) => Some(seen.nth(host.to_bits() - inside.0)),
        None => maps().all(|(_, seen)| !seen.contains(host)).then_some(host),
    }
}

/// Returns the inside host to which a connection's peers open a flow by sending to `address`.
pub(crate) fn reached(connection: &Connection, address: Ipv4Addr) -> Option<Ipv4Addr> {
    match connection.map_local.iter().find(|(_, seen)| seen.contains(address)) {
        Some((inside, seen)) => {
            (inside.size() == seen.size()).then(|| inside.nth(address.to_bits() - seen.0))
        }
        None => shown(connection, address).filter(|it| *it == address),
    }
}

/// Returns the size of the narrowest of a connection's `ranges` that contains `address` after
/// mapping.
pub(crate) fn narrowest(
    connection: &Connection,
    ranges: &[Range],
    address: Ipv4Addr,
) -> Option<u64> {
    let own = unmapped(connection, address)?;
    ranges.iter().filter(|it| it.contains(own)).map(|it| it.size()).min()
}

/// Splits ranges where a connection's mapped prefixes begin and end (docs/limits.md).
fn cut_at_maps(connection: &Connection, ranges: &[Range]) -> Vec<Range> {
    connection.map_remote.iter().fold(ranges.to_vec(), |parts, (own, _)| {
        intersection(&parts, &[Range(0, own.0 - 1), *own, Range(own.1 + 1, u32::MAX)])
    })
}

/// Returns the items that have the lowest key. Items without a key are left out.
pub(crate) fn least<T, K: Ord>(
    items: impl IntoIterator<Item = T>,
    key: impl Fn(&T) -> Option<K>,
) -> Vec<T> {
    let mut items: Vec<T> = items.into_iter().collect();
    let lowest = items.iter().filter_map(&key).min();
    items.retain(|it| lowest.is_some() && key(it) == lowest);
    items
}

fn intersection(some: &[Range], others: &[Range]) -> Vec<Range> {
    some.iter().flat_map(|it| others.iter().filter_map(|other| it.intersect(*other))).collect()
}

pub(crate) fn within(ranges: &[Range], address: Ipv4Addr) -> bool {
    ranges.iter().any(|it| it.contains(address))
}

pub(crate) fn covers(ranges: &[Range], parts: &[Range]) -> bool {
    parts.iter().all(|part| ranges.iter().any(|it| it.covers(*part)))
}
