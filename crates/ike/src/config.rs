//! What the operator decides.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use holdfast_crypto::{AeadAlgorithm, Group, SecretBytes};
use holdfast_eap::PasswordHash;
use holdfast_ipsec::{Limits, Spi, TrafficSelector};
use holdfast_packet::udp::PORT_NAT_TRAVERSAL;
use holdfast_pki::Credential;

use crate::algorithm::{ChildSuite, EsnPolicy, EspProposal, IkeProposal};
use crate::codec::{Proposal, Transform, TransformType};
use crate::credentials::{LocalAuth, RemoteAuth};
use crate::dial::Start;
pub use crate::identity::Identity;
use crate::lease::AddressPool;
use crate::sa::Path;
use crate::state::RecordFormat;
use crate::sync::SyncSupport;

/// Who may connect, and to what: one entry of the Peer Authorization Database joined with the policy
/// its Child SAs get.
#[derive(Clone, Debug)]
pub struct Connection {
    /// The operator's name for it.
    pub name: String,
    /// The identity, or the pattern of identities, that may use the connection; `None` admits every identity.
    pub remote_identity: Option<Identity>,
    /// The meaning of `remote_id` in releases below feature level 15, if that is not `remote_identity`. Below that level
    /// the connection admits exactly this identity.
    pub previous_remote_id: Option<Identity>,
    /// How we prove who we are.
    pub local_auth: LocalAuth,
    /// How a peer proves who it is.
    pub remote_auth: RemoteAuth,
    /// The pre-shared key, for whichever side proves itself with it; empty when neither does.
    pub psk: SecretBytes,
    /// Keys a peer may know instead, because what the operator wrote can be read in more than one way.
    pub other_keys: Vec<OtherKey>,
    /// What peers may reach.
    pub local_ts: Vec<TrafficSelector>,
    /// Where peers may come from.
    pub remote_ts: Vec<TrafficSelector>,
    /// Where peers get their inner addresses from, when they do not bring their own: `remote_ts` is all of it then.
    pub pool: Option<Arc<AddressPool>>,
    /// Whether a peer that asks for transport mode gets it; others get tunnel mode all the same.
    pub transport: bool,
    /// Whether a peer may have several Child SAs for the same traffic, one for each of its processors, and
    /// they are spread over our workers (RFC 9611). Only for peers that are trusted not to ask for more than
    /// they need (section 7 there).
    pub per_worker: bool,
    /// Algorithms of IKE SAs, in order of preference.
    pub ike_proposals: Vec<IkeProposal>,
    /// Algorithms of Child SAs, in order of preference.
    pub esp_proposals: Vec<EspProposal>,
    /// Groups in which Child SAs may be rekeyed if `esp_proposals` names none for their cipher, beside that of
    /// the IKE SA.
    pub rekey_groups: Vec<Group>,
    /// Whether Child SAs have 64-bit sequence numbers.
    pub esn: EsnPolicy,
    /// Seconds after which a Child SA is closed unless rekeyed; we rekey shortly before. 0: never.
    pub child_lifetime_s: u32,
    /// Packets in each direction after which a Child SA is closed unless rekeyed; it is rekeyed shortly
    /// before. 0: as many as there are. Volumes are minded by whoever counts them, not by this crate.
    pub child_lifetime_packets: u64,
    /// Octets of inner packets, likewise.
    pub child_lifetime_bytes: u64,
    /// Seconds after which an IKE SA is closed unless rekeyed; we rekey shortly before. 0: never.
    pub ike_lifetime_s: u32,
    /// Seconds of silence after which the peer is asked whether it lives.
    pub liveness_s: Option<u32>,
    /// Size of the anti-replay window of Child SAs, in packets.
    pub replay_window: u32,
    /// What a new owner does about SAs it took over.
    pub policy: TakeoverPolicy,
    /// What becomes of other IKE SAs of a peer that says it has only one.
    pub unique: Unique,
    /// The only common address at which its peers get in, and from which we begin it; `None` for all.
    pub common: Option<IpAddr>,
    /// Where the peer is, for a connection that we may begin; they are tried one after the other.
    pub remote_addresses: Vec<IpAddr>,
    /// When we begin it.
    pub start: Start,
    /// Of several connections with the same `remote_ts` the lowest that is up carries what leaves for it, as among
    /// routes.
    pub metric: u8,
    /// Whether we ask for a Child SA for each pair of a local and a remote selector, as many site-to-site devices
    /// want it, and not for one with all.
    pub per_subnet_pair: bool,
    /// What each Child SA may use in each direction, minded by the workers.
    pub limits: Limits,
}

/// What becomes of other IKE SAs of an identity whose peer says that it has only one (RFC 7296 section 2.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unique {
    /// They are closed. Those of peers elsewhere only if the identity cannot be somebody else's too, or if they
    /// do not answer any more.
    #[default]
    Replace,
    /// They stay.
    Never,
}

/// Another reading of what the operator wrote as the pre-shared key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherKey {
    /// The key that comes of it.
    pub psk: SecretBytes,
    /// How it is read, for the log: "as hexadecimal".
    pub reading: &'static str,
}

/// What a new owner does about the SAs it took over from another one. Numbers its predecessor may
/// have accepted are refused whatever the policy; it only decides how the SA gets beyond them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TakeoverPolicy {
    /// Rekey a Child SA whose peer is heard in the ambiguous zone, at once, and the silent ones
    /// later.
    #[default]
    Renew,
    /// Ask the peer to count on from beyond the zone (RFC 6311); renew where it cannot.
    Sync,
    /// Wait until the peer has counted beyond the zone by itself.
    Strict,
    /// Negotiate new IKE SAs from the records, as initiator, and give the old ones up.
    Reestablish,
}

impl TakeoverPolicy {
    /// Every policy.
    pub const ALL: [Self; 4] = [Self::Renew, Self::Sync, Self::Strict, Self::Reestablish];

    /// Its name in configuration and answers.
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

/// When an unanswered request is sent again (RFC 7296 section 2.4: exponentially rarer).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetransmitSchedule {
    /// Milliseconds before the first repetition; each following one waits twice as long.
    pub first_ms: u32,
    /// Milliseconds no wait exceeds.
    pub longest_ms: u32,
    /// Repetitions before the peer is taken for dead and the IKE SA is closed.
    pub attempts: u32,
}

impl Default for RetransmitSchedule {
    /// A dozen repetitions over about four minutes, as RFC 7296 section 2.4 suggests.
    fn default() -> Self {
        Self { first_ms: 500, longest_ms: 30_000, attempts: 12 }
    }
}

/// Attempts whose waits are added up: a schedule that is longer is taken for this long.
const ATTEMPTS_COUNTED: u32 = 64;

impl RetransmitSchedule {
    /// Milliseconds to wait for an answer after transmission number `attempt`, counted from 0; `None`
    /// when it is time to give up.
    pub(crate) fn wait_ms(&self, attempt: u32) -> Option<u64> {
        if attempt > self.attempts {
            return None;
        }
        let wait = u64::from(self.first_ms).checked_shl(attempt.min(32)).unwrap_or(u64::MAX);
        // At least one, or a schedule of zeros would never let time pass.
        Some(wait.min(self.longest_ms.into()).max(1))
    }

    /// Milliseconds from the first transmission to the end of the last wait.
    pub(crate) fn patience_ms(&self) -> u64 {
        (0..=self.attempts.min(ATTEMPTS_COUNTED)).filter_map(|attempt| self.wait_ms(attempt)).sum()
    }
}

/// Everything an [`crate::Ike`] is told about its task.
#[derive(Clone, Debug)]
pub struct IkeConfig {
    /// The first common address, at which peers reach us. Others are told by [`Datagram::local`](crate::Datagram::local).
    pub local: Ipv4Addr,
    /// The first one for peers that come over IPv6, when there is any.
    pub local_v6: Option<Ipv6Addr>,
    /// Our UDP port for ESP and for IKE with its marker. Peers go on with 4500 by themselves when they detect a
    /// NAT (RFC 7296 section 2.23), so another one must be known to them, or to a NAT in front of us.
    pub nat_traversal_port: u16,
    /// The name we authenticate under.
    pub local_identity: Identity,
    /// Further names of ours: a peer that asks for one of them gets it, in place of the first.
    pub other_identities: Vec<Identity>,
    /// Certificates of ours, for connections that show one: the first that serves is taken, and before all others
    /// one for the name that the peer asks for.
    pub credentials: Vec<Arc<Credential>>,
    /// The connections. A peer gets the most specific one that its proof opens, and the first of several equal ones.
    pub connections: Vec<Connection>,
    /// Passwords of users, by their names: for connections with EAP.
    pub users: BTreeMap<String, PasswordHash>,
    /// Half-open IKE SAs from which on peers must prove with a COOKIE that they can be reached
    /// (RFC 7296 section 2.6).
    pub half_open_cookie_threshold: usize,
    /// The size of the table of half-open IKE SAs. One source can fill half of it; see [`crate::FairTable`].
    pub half_open_limit: usize,
    /// IKE SAs there may be: as many as the records hold.
    pub ike_sas_max: usize,
    /// Octets of the largest IP datagram sent; longer messages are fragmented when the peer can
    /// (RFC 7383).
    pub fragment_size: u16,
    /// Workers of the datapath. Inbound SPIs are spread over them: an SPI's low bits, modulo this
    /// number rounded up to a power of two, name one.
    pub workers: u32,
    /// The kinds of ESP for which the outside NIC chooses a worker by its RSS hash under [`crate::RSS_KEY`]. Child SAs of
    /// these kinds are placed on that worker, and all others are spread evenly.
    pub hashed_esp: crate::EspKinds,
    /// When unanswered requests are repeated.
    pub retransmit: RetransmitSchedule,
}

impl IkeConfig {
    /// A configuration without connections, with every number at its default.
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
            half_open_cookie_threshold: 30,
            half_open_limit: 2000,
            ike_sas_max: usize::MAX,
            fragment_size: 1280,
            workers: 1,
            hashed_esp: crate::EspKinds::default(),
            retransmit: RetransmitSchedule::default(),
        }
    }

    /// The name we answer under to a peer that asks for one in the body of an IDr payload. Who asks for none, or not
    /// for one of ours, gets the address that it has connected to, if that is one of our names, else the first.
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

    /// Our address as a peer knows it, whose datagrams reach us by the same version of IP as ours reach it.
    pub(crate) fn address_towards(&self, peer: IpAddr) -> IpAddr {
        match peer {
            IpAddr::V4(_) => self.local.into(),
            IpAddr::V6(_) => self.local_v6.unwrap_or(Ipv6Addr::UNSPECIFIED).into(),
        }
    }

    /// Our end of a way.
    pub(crate) fn local_end(&self, path: Path) -> SocketAddr {
        let common = || self.address_towards(path.remote.ip());
        SocketAddr::new(path.local.unwrap_or_else(common), path.local_port)
    }

    /// The address from which we begin a connection with a peer, where it is not the first common one.
    pub(crate) fn own_for(&self, connection: &Connection, peer: IpAddr) -> Option<IpAddr> {
        let first = self.address_towards(peer);
        connection.common.filter(|own| *own != first && own.is_ipv4() == peer.is_ipv4())
    }
}

impl Connection {
    /// Every key a peer may know, numbered from 0, with how each is read.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&SecretBytes, &'static str)> {
        let others = self.other_keys.iter().map(|other| (&other.psk, other.reading));
        std::iter::once((&self.psk, "as it is written")).chain(others)
    }

    /// A copy of this connection whose PSK, for both directions, is key number `key`.
    pub(crate) fn with_key(&self, key: usize) -> Self {
        let psk = self.keys().nth(key).map_or_else(|| self.psk.clone(), |(psk, _)| psk.clone());
        Self { psk, ..self.clone() }
    }

    /// Whether its peers get in at this address of ours.
    pub(crate) fn is_at(&self, own: IpAddr) -> bool {
        self.common.is_none_or(|common| common == own)
    }

    /// Returns the meaning of `remote_id` that all members agree on if they all read `format`.
    pub(crate) fn remote_id(&self, format: RecordFormat) -> Option<&Identity> {
        let previous = self.previous_remote_id.as_ref().filter(|_| format < RecordFormat::Newest);
        previous.or(self.remote_identity.as_ref())
    }

    /// Whether a peer of this identity may use it, if it knows the key.
    pub(crate) fn admits(&self, identity: &Identity, format: RecordFormat) -> bool {
        self.remote_id(format).is_none_or(|wanted| wanted.matches(identity))
    }

    /// The groups a Child SA may be rekeyed in where its proposal names none. That of the IKE SA is among them
    /// even if it is weak: whoever named it there would gain nothing by its refusal here.
    pub(crate) fn groups_unnamed(&self, of_ike: Group) -> Vec<Group> {
        let others = self.rekey_groups.iter().copied().filter(|group| *group != of_ike);
        std::iter::once(of_ike).chain(others).collect()
    }

    /// What is asserted of RFC 6311.
    pub(crate) fn sync_support(&self) -> SyncSupport {
        if self.policy == TakeoverPolicy::Sync { SyncSupport::BOTH } else { SyncSupport::NONE }
    }

    /// What is offered for the first Child SA of an IKE SA that we begin: each cipher by itself, with
    /// `inbound` as the SPI.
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

    /// A connection anybody who knows `psk` may use, with every other setting at its default.
    #[must_use]
    pub fn new(name: &str, psk: SecretBytes) -> Self {
        Self {
            name: name.to_owned(),
            remote_identity: None,
            previous_remote_id: None,
            local_auth: LocalAuth::Psk,
            remote_auth: RemoteAuth::Psk,
            psk,
            other_keys: Vec::new(),
            local_ts: Vec::new(),
            remote_ts: Vec::new(),
            pool: None,
            transport: false,
            per_worker: false,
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
            limits: Limits::default(),
            per_subnet_pair: false,
        }
    }
}
