//! The configuration, and the indexes that are derived from it. Exchanges only read them.

use std::net::IpAddr;

use holdfast_crypto::Group;
use holdfast_eap::UserNames;
use holdfast_packet::Nanos;

use super::Shortlists;
use crate::IkeProposal;
use crate::policy::access::ConnectionIndex;
use crate::policy::config::{Connection, IkeConfig};
use crate::policy::credentials::Announcement;
use crate::policy::ike_suites::Suites;
use crate::sa::IkeSa;

const IP_AND_UDP_LEN: usize = 28;

const IPV6_AND_UDP_LEN: usize = 48;

const NON_ESP_MARKER_LEN: usize = 4;

/// The configuration of an IKE endpoint, with the indexes derived from it and the wall-clock time.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) config: IkeConfig,
    pub(crate) connection_index: ConnectionIndex,
    pub(crate) shortlists: Shortlists,
    /// The trusted CAs and signature hash algorithms to announce in IKE_SA_INIT.
    pub(crate) announcement: Announcement,
    /// The IKE SA algorithm suites that the configured connections allow.
    pub(crate) suites: Suites,
    /// The index for looking up the local EAP users of [`IkeConfig::users`] by their normalized
    /// names.
    pub(crate) user_names: UserNames,
    /// A monotonic timestamp and the corresponding Unix time in seconds.
    pub(crate) clock: (Nanos, u64),
    /// Whether a rekeyed Child SA must stay on its worker. See
    /// [`Ike::pin_children`](crate::Ike::pin_children).
    pub(crate) are_children_pinned: bool,
    /// The local addresses between which SAs can move, if there are such.
    pub(crate) local_addresses: Option<crate::LocalAddresses>,
}

impl Settings {
    pub(crate) fn new(config: IkeConfig) -> Self {
        Self {
            connection_index: ConnectionIndex::of(&config.connections),
            shortlists: Shortlists::of(&config.connections),
            announcement: Announcement::of(&config.connections),
            suites: Suites::of(&config.connections),
            user_names: UserNames::new(config.users.keys()),
            config,
            clock: (Nanos::ZERO, 0),
            are_children_pinned: false,
            local_addresses: None,
        }
    }

    /// Returns the Unix time in seconds.
    pub(crate) fn unix_s(&self, now: Nanos) -> u64 {
        let (at, unix_s) = self.clock;
        unix_s.saturating_add(now.ms_since(at) / 1_000)
    }

    /// Returns the configured IKE connection with this name.
    pub(crate) fn connection(&self, name: &str) -> Option<&Connection> {
        self.shortlists.named(&self.config.connections, name)
    }

    /// Returns the time at which an IKE request that is sent now is first retransmitted.
    pub(crate) fn first_retransmission(&self, now: Nanos) -> Nanos {
        now.plus_ms(self.config.retransmit.wait_ms(0).unwrap_or_default())
    }

    /// Returns the connection of an IKE SA, or `None` if it was removed from the configuration.
    pub(crate) fn connection_of(&self, sa: &IkeSa) -> Option<Connection> {
        let connection = self.connection(sa.authenticated.connection());
        connection.map(|connection| connection.for_lease(&sa.lease))
    }

    /// Returns the maximum size of an unfragmented IKE message to a peer, in bytes.
    pub(crate) fn unfragmented_len(&self, local_port: u16, peer: IpAddr) -> usize {
        let marker = if local_port == 500 { 0 } else { NON_ESP_MARKER_LEN };
        let headers = if peer.is_ipv4() { IP_AND_UDP_LEN } else { IPV6_AND_UDP_LEN };
        usize::from(self.config.fragment_size).saturating_sub(headers + marker)
    }

    /// Returns the proposals with which the gateway initiates a connection. The default ones omit
    /// ML-KEM, because some peers reject a whole request for one unknown transform type.
    pub(crate) fn ike_offers(&self, connection: &Connection) -> Vec<IkeProposal> {
        let offers_hybrid = connection.ike_proposals != IkeProposal::defaults();
        let all = connection.ike_proposals.iter().flat_map(IkeProposal::split);
        all.filter(|it| offers_hybrid || !it.is_hybrid()).collect()
    }

    pub(crate) fn offers_group(&self, connection: &str, group: Group) -> bool {
        let proposals = self.connection(connection).map(|connection| &connection.ike_proposals);
        proposals.is_some_and(|all| all.iter().any(|proposal| proposal.groups.contains(&group)))
    }
}
