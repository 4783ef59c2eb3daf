//! Turns the connections of strongSwan and libreswan into `[[connection]]` sections.
//!
//! In those programs, a connection serves every peer that has any of the pre-shared keys, and one
//! peer can use several connections. In Holdfast, each key has its own section, and a peer gets
//! exactly one connection. Connections that served the same peers are therefore merged into one
//! section, and all others stay separate.

use super::access::{Grants, Tunnel};
use super::identity::{self, IdentityMatch};
use super::keys::{Chosen, Keys};
use super::proposals::unique;
use super::ranges::{self, Addresses, Selector};
use super::route_based::Routing;
use super::source::{AuthMethod, End, Obstacle, Options, Reason, Source};
use holdfast_config::CONNECTIONS_MAX;
use holdfast_crypto::SecretBytes;
use holdfast_ike::{Identity, Start};
use holdfast_ipsec::AddressRange;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

/// The maximum total number of peers of all imported connections. A connection has a peer for each
/// pre-shared key that it can use, so there may be far more peers than connections.
const PEERS_MAX: usize = 2 * CONNECTIONS_MAX;
/// The maximum size of the subnets and comments of all `[[connection]]` sections that the importer
/// generates, which are repeated for each pre-shared key of a connection.
const TEXT_BYTES_MAX: usize = 16 << 20;

pub(super) const ALGORITHMS: &str = "algorithms that were allowed for only some of their subnets are now accepted \
    for all of them";

/// A `[[connection]]` section that the importer generates.
pub(super) struct Section {
    pub(super) name: String,
    /// The indexes of the imported connections from which this `[[connection]]` section was
    /// generated.
    pub(super) sources: Vec<usize>,
    /// The value of `remote_id`, the IKE identity that a generated connection requires of its
    /// peers. Without it, every peer that authenticates is admitted.
    pub(super) remote: Option<String>,
    /// Whether `remote` comes from the pre-shared key, and the original connection was for more peers.
    pub(super) is_named_by_key: bool,
    pub(super) psk: Option<SecretBytes>,
    /// The authentication methods of the gateway and of its peers.
    pub(super) methods: (AuthMethod, AuthMethod),
    /// The CAs that issue the certificates of a generated connection's peers.
    pub(super) cas: Vec<String>,
    /// The user groups that may use the generated connection. A peer must be in at least one of
    /// them.
    pub(super) groups: Vec<String>,
    /// The prefixes from which the original gateway accepted the peers, or none for any address.
    pub(super) allowed_sources: Vec<String>,
    pub(super) credential: Option<String>,
    pub(super) local_ids: Vec<String>,
    pub(super) local_addresses: Vec<IpAddr>,
    /// The pool from which the generated connection's peers get virtual IP addresses. It replaces
    /// `remote_ts`.
    pub(super) pool: Option<String>,
    /// The local traffic selectors of a generated connection, as prefixes. An empty list means the
    /// default.
    pub(super) local_ts: Vec<String>,
    pub(super) remote_ts: Vec<String>,
    /// The original tunnels. Their selectors have the ends' addresses as far as those are known.
    pub(super) tunnels: Vec<Tunnel>,
    /// The traffic that the original tunnels carried.
    pub(super) grants: Grants,
    /// The access rules, unless the original tunnels carried all traffic of `local_ts`.
    pub(super) allow: Option<Vec<String>>,
    pub(super) options: Options,
    pub(super) routing: Option<Routing>,
    /// The gateway's link addresses, which only a route-based connection uses.
    pub(super) links: Vec<String>,
    pub(super) remarks: Vec<String>,
    /// The ways in which the section admits more peers or destinations than the original, for which
    /// it is disabled.
    pub(super) wider: Vec<String>,
    /// The limits on algorithms and sessions that the section does not enforce.
    pub(super) weaker: Vec<String>,
    /// The earlier section that gets this section's peers when they initiate.
    pub(super) shadowed_by: Option<String>,
    /// The reasons why the imported connection cannot be used and is written as a comment.
    pub(super) reasons: Vec<Reason>,
    /// The conditions by which strongSwan or libreswan selected its peers, and which Holdfast does
    /// not check.
    dropped: Vec<String>,
    /// The `local_ts` and `remote_ts` of the first original connection.
    first_networks: [BTreeSet<String>; 2],
}

/// The criteria, such as identity and authentication method, by which Holdfast selects a connection
/// for a peer.
type PeerSelection =
    (Option<String>, Option<Vec<u8>>, AuthMethod, Vec<String>, [BTreeSet<String>; 2]);

impl Section {
    pub(super) fn is_usable(&self) -> bool {
        self.reasons.is_empty()
    }

    pub(super) fn is_disabled(&self) -> bool {
        self.is_usable() && !self.wider.is_empty()
    }

    /// Returns the connection's `local_id`, unless its peers may expect one of several identities.
    pub(super) fn local_id(&self) -> Option<&String> {
        self.local_ids.first().filter(|_| self.local_ids.len() == 1)
    }

    pub(super) fn reject(&mut self, kind: Obstacle, what: String) {
        self.reasons.push(Reason { kind, what: holdfast_config::shortened(what) });
    }

    /// Returns whether the imported connection's peers authenticate with certificates from the CA
    /// `ca`.
    pub(super) fn trusts(&self, ca: &str) -> bool {
        self.cas.iter().any(|name| name == ca)
    }

    /// Returns whether the original gateway may have had `address` in this connection.
    fn may_have_used(&self, address: IpAddr) -> bool {
        let peers = &self.options.remote_addresses;
        let is_own = self.local_addresses.is_empty() || self.local_addresses.contains(&address);
        let fits = |peer: IpAddr| peer.is_ipv4() == address.is_ipv4();

        is_own && (peers.is_empty() || peers.iter().any(|it| it.ip().is_none_or(fits)))
    }

    fn text_bytes(&self) -> usize {
        let lists = [
            &self.local_ts,
            &self.remote_ts,
            &self.remarks,
            &self.wider,
            &self.weaker,
            &self.dropped,
            &self.groups,
            &self.allowed_sources,
            &self.options.ike,
            &self.options.esp,
        ];
        let selectors = self.tunnels.iter().map(|it| it.local.len() + it.remote.len());
        lists.into_iter().flatten().chain(&self.pool).map(String::len).chain(selectors).sum()
    }

    fn audience(&self) -> PeerSelection {
        let psk = self.psk.as_ref().filter(|_| self.methods.1 == AuthMethod::Key);
        let psk = psk.map(|psk| psk.as_bytes().to_vec());
        let remote = self.remote.as_ref().map(|id| id.to_lowercase());
        let groups = self.groups.iter().map(|group| holdfast_ike::normal_group(group)).collect();
        let sources = self.allowed_sources.iter().cloned().collect();
        (remote, psk, self.methods.1, self.cas.clone(), [groups, sources])
    }

    /// Returns the original gateway's restrictions on peers that the import loses. Their `left` or
    /// `right` prefix is removed, so that connections with swapped sides compare equal.
    fn conditions(&self) -> impl Iterator<Item = &str> {
        self.dropped.iter().map(|it| it.trim_start_matches("left").trim_start_matches("right"))
    }

    /// Returns whether two imported connections with the same peer identity and credentials
    /// admitted the same peers.
    fn served_same_peers(&self, other: &Self) -> bool {
        let is_same_gateway =
            (&self.local_ids, &self.local_addresses) == (&other.local_ids, &other.local_addresses);
        (&self.pool, &self.psk, self.methods) == (&other.pool, &other.psk, other.methods)
            && self.options.ppk == other.options.ppk
            && self.conditions().eq(other.conditions())
            && self.options.remote_addresses == other.options.remote_addresses
            && (is_same_gateway || self.first_networks == other.first_networks)
    }

    fn join(&mut self, other: Self) {
        let name = &other.name;
        self.remarks.push(format!(
            "the original connection {name} was merged into this [[connection]], because both served the same peers"
        ));
        if self.first_networks != other.first_networks {
            if (&self.options.ike, &self.options.esp) != (&other.options.ike, &other.options.esp) {
                self.weaker.push(format!("this connection and {name} were merged: {ALGORITHMS}"));
            }
            self.options.per_subnet_pair |= !self.options.remote_addresses.is_empty();
        }
        // The default of local_ts cannot be combined with explicit subnets.
        if self.local_ts.is_empty() != other.local_ts.is_empty() {
            self.remarks.push(OWN_ADDRESS.to_owned());
        }
        self.options.join(&other.options);
        self.routing = self.routing.take().or(other.routing);
        self.sources.extend(other.sources);
        self.tunnels.extend(other.tunnels);
        let new_ids = other.local_ids.into_iter().filter(|id| !self.local_ids.contains(id));
        self.local_ids.extend(new_ids.collect::<Vec<_>>());
        self.local_ts.extend(other.local_ts);
        self.remote_ts.extend(other.remote_ts);
        self.remarks.extend(other.remarks);
        self.wider.extend(other.wider);
        self.weaker.extend(other.weaker);
    }

    /// Records that Holdfast cannot distinguish the peers of the imported connection `later` from
    /// the peers of this one.
    fn shadow(&mut self, later: &mut Self) {
        let first = &self.name;
        let fix = match &self.remote {
            Some(id) => {
                format!("they also share the remote_id {id}, so give each peer its own identity")
            }
            None => "set a different remote_id in each connection".to_owned(),
        };
        later.shadowed_by = Some(first.clone());
        self.remarks.push(format!(
            "peers of connection {} are assigned to this connection when they initiate, because both connections \
             have the same credentials; {fix}",
            later.name
        ));
        let what = format!(
            "peers that initiate are assigned to connection {first} instead of this connection, because both \
             connections have the same credentials; {fix}"
        );
        if later.options.remote_addresses.is_empty() {
            later.reject(Obstacle::Identity, what);
        } else {
            later.remarks.push(what);
        }
    }
}

const AMBIGUOUS_KEY: &str = "psk: several keys match this peer equally well, and only the one that \
    the original gateway prefers was imported; if the peer uses another key, add it as previous_psk";
const UNKNOWN_IDENTITY: &str = "the gateway's identity was its IP address, and the peer may refuse \
    another one; set this connection's local_id to that address";
const OWN_ADDRESS: &str = "local_ts: add the gateway's own address if peers still need to reach it";

/// Returns the identities that `[ike]` needs, in the order of their first use. They also select the
/// certificate inside EAP-TLS.
pub(super) fn local_ids(sections: &[&Section]) -> Vec<String> {
    let needing =
        sections.iter().filter(|it| it.local_id().is_none() || it.methods.1 == AuthMethod::EapTls);
    let mut ids = needing.flat_map(|it| &it.local_ids).cloned().collect();
    unique(&mut ids);
    ids
}

/// Returns the imported `[[connection]]` sections in the order in which they have to be written, or
/// the limit that they exceed. `given` has the gateway's addresses, for connections that name none.
pub(super) fn sections(
    sources: &mut [Source],
    keys: &Keys<'_>,
    given: &[IpAddr],
) -> Result<Vec<Section>, String> {
    let mut sections: Vec<Section> = Vec::new();
    let mut audiences: HashMap<PeerSelection, Vec<usize>> = HashMap::new();
    let mut names = BTreeSet::new();
    let working = sources.iter().filter(|source| source.reasons.is_empty());
    let known: HashSet<Identity> =
        working.filter_map(|source| source.remote.id_match.exactly().cloned()).collect();
    let (mut peers_left, mut bytes_left) = (PEERS_MAX, TEXT_BYTES_MAX);
    for (index, source) in sources.iter_mut().enumerate() {
        let peers = peers(source, keys, &known);
        peers_left = peers_left
            .checked_sub(peers.len())
            .ok_or_else(|| format!("{PEERS_MAX} pairs of a connection and a pre-shared key"))?;
        if peers.len() > 1 {
            if source.options.start != Start::Never {
                source.remark(
                    "the peer has to initiate, because several pre-shared keys match this connection",
                );
            }
            source.wait_for_peer();
        }
        if source.pools.is_some() && source.options.start != Start::Never {
            source.remark("the peer has to initiate, because it gets its address from a pool");
            source.options.start = Start::Never;
        }
        for (remote, key) in peers {
            let mut section = section(source, index, remote.as_ref(), key.map(|it| it.psk.clone()));
            select(source, remote.as_ref(), given, &mut section);
            section
                .remarks
                .extend(key.filter(|it| it.is_ambiguous).map(|_| AMBIGUOUS_KEY.to_owned()));
            let left = bytes_left.checked_sub(section.text_bytes());
            bytes_left = left
                .ok_or_else(|| format!("{} MiB of subnets and comments", TEXT_BYTES_MAX >> 20))?;
            if let Some(peer) = remote.filter(|_| source.remote.id_match.exactly().is_none()) {
                section.name = format!("{} {peer}", source.name);
                section.is_named_by_key = true;
            }
            if section.is_usable() {
                let same = audiences.entry(section.audience()).or_default();
                let twin = same
                    .iter()
                    .find(|at| sections.get(**at).is_some_and(|it| it.served_same_peers(&section)));
                if let Some(twin) = twin.and_then(|at| sections.get_mut(*at)) {
                    twin.join(section);
                    continue;
                }
                if let Some(first) = same.first().and_then(|at| sections.get_mut(*at)) {
                    first.shadow(&mut section);
                }
                same.extend(section.is_usable().then_some(sections.len()));
            }
            if !names.insert(section.name.clone()) {
                section.name = format!("{} {}", section.name, sections.len());
            }
            sections.push(section);
        }
    }
    // Sections without `remote_id` come last, in the order in which they are tried.
    sections.sort_by_key(|section| section.is_usable() && section.remote.is_none());
    finish(&mut sections);
    Ok(sections)
}

/// Keeps the identity of the connections that name none, which was the gateway's IP address. They
/// would otherwise get the identity in `[ike]`. `given` has the gateway's addresses. Returns the
/// number of connections for which they do not give the address.
pub(super) fn identify_by_address(sections: &mut [Section], given: &[IpAddr]) -> usize {
    for section in sections.iter_mut().filter(|it| it.local_ids.is_empty()) {
        // A certificate that was not found would have given the identity.
        if section.methods.0.has_certificate() {
            continue;
        }

        let mut possible = given.iter().filter(|it| section.may_have_used(**it));
        match (possible.next(), possible.next()) {
            (Some(address), None) => section.local_ids.push(address.to_string()),
            _ => section.remarks.push(UNKNOWN_IDENTITY.to_owned()),
        }
    }

    let usable = sections.iter().filter(|it| it.is_usable());
    usable.filter(|it| it.remarks.iter().any(|remark| remark == UNKNOWN_IDENTITY)).count()
}

/// Adds the notes for the operator that depend on all generated `[[connection]]` sections.
fn finish(sections: &mut [Section]) {
    let usable: Vec<&Section> = sections.iter().filter(|it| it.is_usable()).collect();
    let first_id = local_ids(&usable).into_iter().next().unwrap_or_default();
    let addresses: BTreeSet<IpAddr> =
        usable.iter().flat_map(|it| &it.local_addresses).copied().collect();
    for (place, section) in sections.iter_mut().filter(|it| it.is_usable()).enumerate() {
        if place >= CONNECTIONS_MAX {
            let what = format!("a configuration can have at most {CONNECTIONS_MAX} connections");
            section.reject(Obstacle::Check, what);
        }
        let is_other = |other: &IpAddr| {
            let own = &section.local_addresses;
            !own.contains(other) && own.iter().any(|it| it.is_ipv4() == other.is_ipv4())
        };
        if let Some(other) = addresses.iter().find(|it| is_other(it)) {
            let what = format!(
                "peers are accepted at every common address, even at {other}; set the connection's \
                 option common to restrict them"
            );
            // Another address may be reachable from networks that `allowed_sources` does not exclude.
            match section.allowed_sources.is_empty() {
                true => section.wider.push(what),
                false => section.weaker.push(what),
            }
        }
        if let Some(own) = section.local_ids.first().filter(|own| **own != first_id)
            && section.local_id().is_none()
        {
            section.remarks.push(format!(
                "the gateway uses the identity {own} only if the peer asks for it (IDr); other \
                 peers get the first local_id"
            ));
        }
    }
    for section in sections {
        section.wider.append(&mut section.dropped);
        for texts in [
            &mut section.local_ts,
            &mut section.remote_ts,
            &mut section.remarks,
            &mut section.wider,
            &mut section.weaker,
        ] {
            unique(texts);
        }
    }
}

type Peer<'a> = (Option<Identity>, Option<Chosen<'a>>);

/// Returns the peers of an imported connection with their pre-shared keys, except the `known`
/// peers, which have their own connections. A connection that cannot be imported gets a single
/// entry.
fn peers<'a>(source: &mut Source, keys: &Keys<'a>, known: &HashSet<Identity>) -> Vec<Peer<'a>> {
    for (side, id_match) in
        [("local", source.local.id_match.clone()), ("remote", source.remote.id_match.clone())]
    {
        if let IdentityMatch::Unusable(why) = id_match {
            source.reject(Obstacle::Identity, format!("{side} identity: {why}"));
        }
    }
    let named = source.remote.id_match.exactly().cloned();
    if source.local.method != AuthMethod::Key && source.remote.method != AuthMethod::Key {
        return vec![(named, None)];
    }
    let mut peers =
        keys.peers(&source.local.id_match, &source.remote.id_match, &source.remote.addresses);
    let is_known = |peer: &Option<Identity>| peer.as_ref().is_some_and(|peer| known.contains(peer));
    if named.is_none() && !peers.iter().all(|(peer, _)| is_known(peer)) {
        peers.retain(|(peer, _)| !is_known(peer));
    }
    if source.reasons.is_empty() && peers.is_empty() {
        let whom = named.as_ref().map_or("the peers".to_owned(), ToString::to_string);
        let what =
            format!("no pre-shared key for {whom} was found: add psk, and uncomment the section");
        source.reject(Obstacle::NoKey, what);
    }
    let mut peers = peers.into_iter().map(|(remote, key)| (remote, Some(key)));
    if source.reasons.is_empty() {
        return peers.collect();
    }
    // The keys of other peers do not belong into this comment.
    vec![peers.next().filter(|_| named.is_some()).unwrap_or((named, None))]
}

fn section(
    source: &Source,
    index: usize,
    peer: Option<&Identity>,
    psk: Option<SecretBytes>,
) -> Section {
    let own_id = source.local.id_match.exactly().and_then(identity::written_as_local);
    let mut section = Section {
        name: source.name.clone(),
        sources: vec![index],
        remote: peer.and_then(identity::written),
        is_named_by_key: false,
        psk,
        methods: (source.local.method, source.remote.method),
        cas: source.cas.clone(),
        groups: source.remote.groups.clone(),
        allowed_sources: source.allowed_sources.clone(),
        credential: source.own_certificate.clone(),
        local_ids: own_id
            .into_iter()
            .chain(source.certificate_identities.iter().cloned())
            .collect(),
        local_addresses: source.local.addresses.clone(),
        pool: source.pools.clone(),
        local_ts: Vec::new(),
        remote_ts: Vec::new(),
        options: source.options.clone(),
        routing: source.routing.clone(),
        links: source.local.links.clone(),
        remarks: source.remarks.clone(),
        wider: source.wider.clone(),
        reasons: source.reasons.clone(),
        dropped: source.dropped.clone(),
        weaker: source.weaker.clone(),
        tunnels: Vec::new(),
        grants: Grants::new(),
        allow: None,
        shadowed_by: None,
        first_networks: Default::default(),
    };
    match (&source.remote.id_match, peer) {
        (IdentityMatch::Like(pattern), None) if identity::is_supported(pattern) => {
            section.remote = Some(pattern.clone())
        }
        (IdentityMatch::Like(pattern), None) => {
            section.dropped.push(format!(
                "every peer that authenticates is accepted, because remote_id cannot express the \
                 pattern {pattern}"
            ));
        }
        (IdentityMatch::Anybody, Some(peer)) => section.remarks.push(format!(
            "remote_id is set to {peer}, because the pre-shared key is stored for that identity"
        )),
        _ => {}
    }
    section
}

/// Sets the local and remote traffic selectors of a generated `[[connection]]` section.
fn select(source: &Source, peer: Option<&Identity>, given: &[IpAddr], section: &mut Section) {
    let own: Vec<IpAddr> = match source.local.addresses.as_slice() {
        [] => given.iter().copied().filter(|it| section.may_have_used(*it)).collect(),
        named => named.to_vec(),
    };
    let theirs = if section.pool.is_some() { Vec::new() } else { outer(&source.remote, peer) };
    let resolve = |it: &Tunnel| Tunnel {
        local: resolved(&it.local, &own),
        remote: resolved(&it.remote, &theirs),
    };
    section.tunnels = source.tunnels.iter().map(resolve).collect();

    let (local_ts, lacks_own) = prefixes(section.tunnels.iter().flat_map(|it| &it.local));
    if lacks_own && !local_ts.is_empty() {
        section.remarks.push(OWN_ADDRESS.to_owned());
    }
    section.local_ts = local_ts;

    let (remote_ts, lacks_peer) = prefixes(section.tunnels.iter().flat_map(|it| &it.remote));
    if section.pool.is_none() {
        section.remote_ts = remote_ts;
        if lacks_peer || section.remote_ts.is_empty() {
            // A gateway with only IPv6 addresses has only IPv6 peers.
            let is_v6 = !own.is_empty() && own.iter().all(IpAddr::is_ipv6);
            section.remote_ts.push(if is_v6 { "::/0" } else { "0.0.0.0/0" }.to_owned());
        }
    } else if !remote_ts.is_empty() {
        let what = "remote_ts is left out, because a peer may use only its address from the pool";
        section.remarks.push(what.to_owned());
    }

    section.first_networks =
        [&section.local_ts, &section.remote_ts].map(|all| all.iter().cloned().collect());
}

/// Replaces `dynamic` in traffic selectors by the `outer` addresses of their end, if there are any.
fn resolved(selectors: &[Selector], outer: &[IpAddr]) -> Vec<Selector> {
    let mut filters = BTreeSet::new();
    let mut all = Vec::new();
    for &Selector { addresses, filter } in selectors {
        if addresses != Addresses::OfEnd || outer.is_empty() {
            all.push(Selector { addresses, filter });
        } else if filters.insert(filter) {
            let hosts = outer.iter().map(|it| Addresses::Range(AddressRange::only(*it)));
            all.extend(hosts.map(|addresses| Selector { addresses, filter }));
        }
    }
    all
}

/// Returns the prefixes of traffic selectors, and whether one of them has an unknown address.
fn prefixes<'a>(selectors: impl Iterator<Item = &'a Selector>) -> (Vec<String>, bool) {
    let (mut prefixes, mut has_unknown) = (Vec::new(), false);
    for selector in selectors {
        match selector.addresses {
            Addresses::Range(range) => prefixes.extend(ranges::prefixes(range)),
            Addresses::OfEnd => has_unknown = true,
        }
    }
    (prefixes, has_unknown)
}

/// Returns the outer addresses of one end of an imported connection: the configured addresses, or
/// else its identity if that is an address.
fn outer(end: &End, identity: Option<&Identity>) -> Vec<IpAddr> {
    match identity.and_then(identity::address_of) {
        Some(address) if end.addresses.is_empty() => vec![address],
        _ => end.addresses.clone(),
    }
}
