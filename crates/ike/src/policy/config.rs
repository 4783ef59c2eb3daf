//! The configuration of the IKE endpoint and its connections.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use holdfast_crypto::{AeadAlgorithm, Group, SecretBytes};
use holdfast_eap::Account;
use holdfast_ipsec::{PrefixMap, Spi, TrafficSelector};
use holdfast_packet::udp::PORT_NAT_TRAVERSAL;
use holdfast_pki::Credential;

use crate::addressing::pool::AddressPool;
use crate::codec::{Proposal, Transform, TransformType};
use crate::exchanges::retransmit::RetransmitSchedule;
use crate::failover::counter_sync::SyncSupport;
use crate::policy::access::{Admission, Groups, Ppk};
use crate::policy::algorithm::{ChildSuite, EsnPolicy, EspProposal, IkeProposal};
use crate::policy::auto_start::Start;
pub use crate::policy::connection::Connection;
use crate::policy::credentials::{LocalAuth, RemoteAuth};
pub use crate::policy::identity::Identity;
use crate::policy::peer_address::PeerAddress;
use crate::policy::routing::Routing;
use crate::sa::Path;

/// The options of a [`Connection`].
#[derive(Clone, Debug)]
pub struct ConnectionOptions {
    /// The name that the operator gave the IKE connection in the configuration.
    pub name: String,
    /// Whether the connection refuses its peers and is never initiated. It still selects those peers
    /// and keeps its addresses, so that no wider connection gets either.
    pub disabled: bool,
    /// The gateway's identity for this connection, in place of those in [`IkeConfig`].
    pub local_identity: Option<Identity>,
    /// The identity, or the pattern of identities, that may use the connection; `None` admits every
    /// identity.
    pub remote_identity: Option<Identity>,
    /// The method by which the gateway authenticates itself to this connection's peers.
    pub local_auth: LocalAuth,
    /// The method by which this connection's peers must authenticate.
    pub remote_auth: RemoteAuth,
    /// The conditions on the peers' groups, outer addresses and certificate expiry.
    pub admission: Admission,
    /// The pre-shared key, for each side that authenticates with one. Empty if neither side does.
    pub psk: SecretBytes,
    /// Alternative pre-shared keys that a peer may use: other decodings of the configured text,
    /// such as hexadecimal or base64, and the previous key during a rotation.
    pub other_keys: Vec<OtherKey>,
    /// The post-quantum pre-shared key, if the connection has one.
    pub ppk: Option<Ppk>,
    /// The local traffic selectors: the networks that peers may reach.
    pub local_ts: Vec<TrafficSelector>,
    /// The remote traffic selectors: the inner addresses that peers may use.
    pub remote_ts: Vec<TrafficSelector>,
    /// The pool that assigns inner addresses to peers that have none of their own. If it is set,
    /// `remote_ts` is the whole pool.
    pub pool: Option<Arc<AddressPool>>,
    /// Whether transport mode is granted to peers that request it. Other peers still get tunnel
    /// mode.
    pub transport: bool,
    /// Whether a peer may have one Child SA per CPU for the same traffic, which are then
    /// distributed over the workers (RFC 9611). Enable this only for peers that are trusted not to
    /// request more SAs than they need (section 7 of that RFC).
    pub per_worker: bool,
    /// Whether the gateway pretends to be behind a NAT, so that ESP is encapsulated in UDP.
    pub force_udp: bool,
    /// Algorithms of IKE SAs, in order of preference.
    pub ike_proposals: Vec<IkeProposal>,
    /// Algorithms of Child SAs, in order of preference.
    pub esp_proposals: Vec<EspProposal>,
    /// The groups allowed for rekeying a Child SA, in addition to the IKE SA's group, if
    /// `esp_proposals` names no group for its cipher.
    pub rekey_groups: Vec<Group>,
    /// Whether Child SAs have 64-bit sequence numbers.
    pub esn: EsnPolicy,
    /// The lifetime of a Child SA in seconds, or 0 for unlimited. The gateway rekeys shortly before
    /// the end.
    pub child_lifetime_s: u32,
    /// The lifetime of a Child SA in packets per direction, or 0 for as many as the sequence
    /// numbers allow. The SA is rekeyed shortly before the end. Volume limits are enforced by the
    /// code that counts the traffic, not by this crate.
    pub child_lifetime_packets: u64,
    /// The lifetime of a Child SA in bytes of inner packets. It works like
    /// `child_lifetime_packets`.
    pub child_lifetime_bytes: u64,
    /// The lifetime of an IKE SA in seconds, or 0 for unlimited. The gateway rekeys shortly before
    /// the end.
    pub ike_lifetime_s: u32,
    /// The DPD interval: the seconds of silence after which the peer is checked.
    pub liveness_s: Option<u32>,
    /// Size of the anti-replay window of Child SAs, in packets.
    pub replay_window: u32,
    /// The way in which the new active node resumes this connection's SAs after a failover, such as
    /// by rekeying them or by synchronizing their counters.
    pub policy: TakeoverPolicy,
    /// The handling of a peer's other IKE SAs when it sends INITIAL_CONTACT.
    pub unique: Unique,
    /// The only cluster VIP at which this connection accepts peers and from which it is initiated.
    /// `None` allows all VIPs.
    pub common: Option<IpAddr>,
    /// The peer's addresses and DNS names, which are tried in order when the gateway initiates.
    pub remote_addresses: Vec<PeerAddress>,
    /// The condition under which the gateway initiates the connection.
    pub start: Start,
    /// The priority, like a route metric. Among connections with the same `remote_ts`, outbound
    /// traffic uses the one with the lowest metric that is up.
    pub metric: u8,
    /// Whether the gateway requests one Child SA for each pair of a local and a remote selector, as
    /// many site-to-site devices require, instead of one Child SA with all selectors.
    pub per_subnet_pair: bool,
    /// The translations of the peer's networks, which decide the addresses that it may claim.
    pub prefix_maps: Vec<PrefixMap>,
    /// The options of a route-based connection, or `None` for a policy-based one.
    pub routing: Option<Arc<Routing>>,
    /// The only shard that serves the connection, or `None` if every shard does.
    pub shard: Option<u8>,
    /// The Windows domain, in lower case, of RADIUS users and of names in the configuration that
    /// have none.
    pub default_domain: Option<String>,
}

/// The handling of an identity's other IKE SAs when a peer sends INITIAL_CONTACT (RFC 7296 section
/// 2.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unique {
    /// INITIAL_CONTACT closes the identity's other IKE SAs. An IKE SA with a peer at another
    /// address is closed only if the identity cannot be shared, or if that peer no longer responds.
    #[default]
    Replace,
    /// INITIAL_CONTACT leaves the identity's other IKE SAs in place.
    Never,
}

/// An alternative pre-shared key that a connection accepts, such as its configured text decoded as
/// hexadecimal or base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherKey {
    /// The bytes of the pre-shared key under an alternative reading of its configured text.
    pub psk: SecretBytes,
    /// A description for the log of how the pre-shared key's text was read, such as "as
    /// hexadecimal".
    pub reading: &'static str,
}

/// The policy that a new owner applies to inherited SAs after a failover.
///
/// Sequence numbers that the previous owner may have accepted (the ambiguous zone) are rejected
/// under every policy. The policy decides only how the SA gets past them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TakeoverPolicy {
    /// After a failover, rekey a Child SA as soon as a packet arrives with a sequence number that
    /// the failed node may have accepted, and rekey idle Child SAs later.
    #[default]
    Renew,
    /// As [`Self::Renew`], and also answer the peer's requests to synchronize counters (RFC 6311).
    Sync,
    /// Leave the rekey to the peer. That is done only for a peer that refuses ours, so a connection
    /// with this policy is treated as with [`Self::Renew`].
    Strict,
    /// After a failover, initiate new IKE SAs to the recorded peers, and abandon the old SAs.
    Reestablish,
}

impl TakeoverPolicy {
    /// All policies for handling inherited SAs after a failover.
    pub const ALL: [Self; 4] = [Self::Renew, Self::Sync, Self::Strict, Self::Reestablish];

    /// Returns the keyword for this way of handling SAs after a failover, as used in the
    /// configuration and in API responses.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Renew => "renew",
            Self::Sync => "sync",
            Self::Strict => "strict",
            Self::Reestablish => "reestablish",
        }
    }
}

/// The configuration of an [`crate::Ike`] endpoint. A caller that has more to say about each
/// connection keeps its own type `C` here until it creates the endpoint.
#[derive(Clone, Debug)]
pub struct IkeConfig<C = Connection> {
    /// The primary common address (cluster VIP) at which peers reach the gateway. Other common
    /// addresses are passed in [`Datagram::local`](crate::Datagram::local).
    pub local: Ipv4Addr,
    /// The cluster's primary IPv6 virtual address (VIP), if there is one.
    pub local_v6: Option<Ipv6Addr>,
    /// The local UDP port for NAT traversal, which carries ESP and IKE with the non-ESP marker.
    /// Peers switch to port 4500 when they detect a NAT (RFC 7296 section 2.23), so any other port
    /// must be configured on the peers, or on a NAT in front of the gateway.
    pub nat_traversal_port: u16,
    /// The gateway's default IKE identity.
    pub local_identity: Identity,
    /// Additional identities of the gateway. A peer that requests one of them gets it instead of
    /// `local_identity`.
    pub other_identities: Vec<Identity>,
    /// The gateway's certificates, for connections that authenticate with one. A certificate for
    /// the identity that the peer requests is preferred. Otherwise the first suitable certificate
    /// is used.
    pub credentials: Vec<Arc<Credential>>,
    /// The configured IKE connections. A peer gets the most specific connection that it
    /// authenticates for, or the first of several equally specific ones.
    pub connections: Vec<C>,
    /// The accounts of local EAP users, by user name.
    pub users: BTreeMap<String, Account>,
    /// The group memberships that the configuration defines.
    pub groups: Arc<Groups>,
    /// The number of half-open IKE SAs at which initiators must start proving their reachability
    /// with a COOKIE (RFC 7296 section 2.6).
    pub half_open_cookie_threshold: usize,
    /// The size of the table of half-open IKE SAs. One source can fill half of it; see
    /// [`crate::FairTable`].
    pub half_open_limit: usize,
    /// The maximum number of IKE SAs, which is the capacity of the replicated records.
    pub ike_sas_max: usize,
    /// The size of the largest IP datagram to send, in bytes. Longer messages are fragmented if the
    /// peer supports it (RFC 7383).
    pub fragment_size: u16,
    /// The number of datapath workers. The low bits of an inbound SPI select its worker: the SPI
    /// modulo this number rounded up to a power of two.
    pub workers: u32,
    /// The shard of this endpoint, which is put into the top bits of every SPI that it chooses.
    pub shard: Option<u8>,
    /// The way in which the outside NIC chooses a worker for each kind of ESP.
    pub steering: crate::EspSteering,
    /// Whether the inside NIC can choose a worker by a packet's destination.
    pub steers_cleartext: bool,
    /// The retransmission schedule for unanswered IKE requests.
    pub retransmit: RetransmitSchedule,
}

impl<C> IkeConfig<C> {
    /// Converts the connections to another type.
    #[must_use]
    pub fn map<D>(self, convert: impl FnMut(C) -> D) -> IkeConfig<D> {
        IkeConfig {
            connections: self.connections.into_iter().map(convert).collect(),
            local: self.local,
            local_v6: self.local_v6,
            nat_traversal_port: self.nat_traversal_port,
            local_identity: self.local_identity,
            other_identities: self.other_identities,
            credentials: self.credentials,
            users: self.users,
            groups: self.groups,
            half_open_cookie_threshold: self.half_open_cookie_threshold,
            half_open_limit: self.half_open_limit,
            ike_sas_max: self.ike_sas_max,
            fragment_size: self.fragment_size,
            workers: self.workers,
            shard: self.shard,
            steering: self.steering,
            steers_cleartext: self.steers_cleartext,
            retransmit: self.retransmit,
        }
    }
}

impl IkeConfig {
    /// Returns the shard number that new SPIs must contain.
    pub(crate) fn shard_in_spis(&self) -> Option<u8> {
        #[cfg(any(test, feature = "testing"))]
        if crate::testing::mutation::mutated(crate::Mutation::ShardOmitted) {
            return None;
        }
        self.shard
    }

    /// Creates an IKE endpoint configuration with default settings and no connections.
    #[must_use]
    pub fn new(local: Ipv4Addr, local_identity: Identity) -> Self {
        Self {
            local,
            local_v6: None,
            nat_traversal_port: PORT_NAT_TRAVERSAL,
            local_identity,
            other_identities: Vec::new(),
            credentials: Vec::new(),
            connections: Vec::new(),
            users: BTreeMap::new(),
            groups: Arc::default(),
            half_open_cookie_threshold: 30,
            half_open_limit: 2000,
            ike_sas_max: usize::MAX,
            fragment_size: 1280,
            workers: 1,
            shard: None,
            steering: crate::EspSteering::default(),
            steers_cleartext: false,
            retransmit: RetransmitSchedule::default(),
        }
    }

    /// Returns the identity to present to a peer. `asked` is the body of the peer's IDr payload. If
    /// the peer requests none of our identities, the address that it connected to is used if that
    /// is one of them, and the default identity otherwise.
    pub(crate) fn identity_for(&self, asked: Option<&[u8]>, reached: Option<IpAddr>) -> &Identity {
        let asked = asked.and_then(|body| Identity::parse(body).ok());
        let find = |wanted: Option<Identity>| {
            let wanted = wanted?;
            let mut names = std::iter::once(&self.local_identity).chain(&self.other_identities);
            names.find(|own| **own == wanted)
        };
        let reached = || find(reached.map(Identity::from));
        find(asked).or_else(reached).unwrap_or(&self.local_identity)
    }

    /// Returns the cluster's primary virtual address (VIP) of the same IP version as `peer`.
    pub(crate) fn address_towards(&self, peer: IpAddr) -> IpAddr {
        match peer {
            IpAddr::V4(_) => self.local.into(),
            IpAddr::V6(_) => self.local_v6.unwrap_or(Ipv6Addr::UNSPECIFIED).into(),
        }
    }

    /// Returns the local address and port that an IKE SA with these UDP endpoints uses.
    pub(crate) fn local_end(&self, path: Path) -> SocketAddr {
        let common = || self.address_towards(path.remote.ip());
        SocketAddr::new(path.local.unwrap_or_else(common), path.local_port)
    }

    /// Returns the source address for initiating a connection to `peer`, or `None` for the primary
    /// cluster VIP.
    pub(crate) fn source_address_for(
        &self,
        connection: &Connection,
        peer: IpAddr,
    ) -> Option<IpAddr> {
        let first = self.address_towards(peer);
        connection.common.filter(|own| *own != first && own.is_ipv4() == peer.is_ipv4())
    }
}

impl Connection {
    /// Returns every pre-shared key that this connection accepts, each with a description of how it
    /// was derived from the configuration, such as "as hexadecimal". Keys are numbered from 0 in
    /// this order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&SecretBytes, &'static str)> {
        let others = self.other_keys.iter().map(|other| (&other.psk, other.reading));
        std::iter::once((&self.psk, "as it is written")).chain(others)
    }

    /// Returns a copy of this connection in which both sides authenticate with the accepted
    /// pre-shared key at index `key`. Index 0 is the key as configured, and the alternatives
    /// follow.
    pub(crate) fn with_key(&self, key: usize) -> Self {
        let psk = self.keys().nth(key).map_or_else(|| self.psk.clone(), |(psk, _)| psk.clone());
        ConnectionOptions { psk, ..self.options() }.into()
    }

    /// Returns whether `shard` serves the connection. Other shards still match peers against the
    /// connection and then refuse them, so that no peer gets a broader connection there.
    pub(crate) fn is_served_by(&self, shard: Option<u8>) -> bool {
        self.shard.zip(shard).is_none_or(|(pinned, own)| pinned == own)
    }

    /// Returns whether the connection accepts peers at this local address.
    pub(crate) fn is_at(&self, own: IpAddr) -> bool {
        self.common.is_none_or(|common| common == own)
    }

    /// Returns whether a peer with this identity may use the connection, provided that it
    /// authenticates.
    pub(crate) fn admits(&self, identity: &Identity) -> bool {
        self.remote_identity.as_ref().is_none_or(|wanted| wanted.matches(identity))
    }

    /// Returns the groups allowed for rekeying a Child SA whose proposal names none. The IKE SA's
    /// group is included even if it is weak, because refusing it here gains nothing once the
    /// operator has allowed it for IKE.
    pub(crate) fn fallback_pfs_groups(&self, of_ike: Group) -> Vec<Group> {
        let others = self.rekey_groups.iter().copied().filter(|group| *group != of_ike);
        std::iter::once(of_ike).chain(others).collect()
    }

    /// Returns the RFC 6311 capabilities to announce.
    pub(crate) fn sync_support(&self) -> SyncSupport {
        if self.policy == TakeoverPolicy::Sync { SyncSupport::BOTH } else { SyncSupport::NONE }
    }

    /// Returns the proposals for the first Child SA of an IKE SA that we initiate: one for each
    /// cipher, with `inbound` as the SPI.
    pub(crate) fn esp_offers(&self, inbound: Spi) -> Vec<Proposal> {
        let mut ciphers: Vec<AeadAlgorithm> = Vec::new();
        for cipher in self.esp_proposals.iter().flat_map(|proposal| &proposal.ciphers) {
            if !ciphers.contains(cipher) {
                ciphers.push(*cipher);
            }
        }
        let offer = |(number, cipher): (u8, &AeadAlgorithm)| {
            let esn = self.esn != EsnPolicy::Never;
            let suite = ChildSuite::plain(*cipher, esn);
            let mut offer = suite.proposal(number, inbound.get().to_be_bytes().to_vec());
            if self.esn == EsnPolicy::Allow {
                offer.transforms.push(Transform::new(TransformType::ESN, 0, None));
            }
            offer
        };
        (1..).zip(&ciphers).map(offer).collect()
    }

    /// Creates a connection with default settings that any peer who knows `psk` may use.
    #[must_use]
    pub fn new(name: &str, psk: SecretBytes) -> Self {
        Self::from(ConnectionOptions {
            name: name.to_owned(),
            disabled: false,
            local_identity: None,
            remote_identity: None,
            default_domain: None,
            local_auth: LocalAuth::Psk,
            remote_auth: RemoteAuth::Psk,
            admission: Admission::default(),
            psk,
            other_keys: Vec::new(),
            ppk: None,
            local_ts: Vec::new(),
            remote_ts: Vec::new(),
            pool: None,
            transport: false,
            per_worker: false,
            force_udp: false,
            ike_proposals: IkeProposal::defaults(),
            esp_proposals: EspProposal::defaults(),
            rekey_groups: Group::STRONG.to_vec(),
            esn: EsnPolicy::Allow,
            child_lifetime_s: 3_600,
            child_lifetime_packets: 0,
            child_lifetime_bytes: 0,
            ike_lifetime_s: 14_400,
            liveness_s: Some(30),
            replay_window: 1024,
            policy: TakeoverPolicy::Renew,
            unique: Unique::Replace,
            common: None,
            remote_addresses: Vec::new(),
            start: Start::Never,
            metric: 0,
            prefix_maps: Vec::new(),
            routing: None,
            shard: None,
            per_subnet_pair: false,
        })
    }
}
