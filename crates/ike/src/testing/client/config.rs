//! The test client's configuration.

use super::AbortMethod;
use crate::SyncSupport;
use crate::exchanges::retransmit::RetransmitSchedule;
use crate::policy::algorithm::{IkeEncryption, IkeSuite};
use crate::policy::config::Identity;
use crate::policy::ike_suites::suites_of;
use holdfast_crypto::{AeadAlgorithm, Group, SecretBytes};
use holdfast_eap::testing::Peer;
use holdfast_ipsec::{AddressRange, TrafficSelector};
use holdfast_packet::udp::{PORT_IKE, PORT_NAT_TRAVERSAL};
use holdfast_pki::{Credential, Trust};
use std::net::IpAddr;
use std::sync::Arc;

/// The configuration of a test [`Client`](super::Client).
#[derive(Clone, Debug)]
pub struct ClientConfig {
    /// The test client's outer IP address.
    pub address: IpAddr,
    /// The IP address of the gateway that the test client connects to.
    pub gateway: IpAddr,
    /// The gateway's port for IKE_SA_INIT, and the port that the client switches to behind a NAT.
    pub gateway_ports: (u16, u16),
    /// The test client's IKE identity.
    pub identity: Identity,
    /// The gateway identity that the client requests in IDr, if any.
    pub asks_for: Option<Identity>,
    /// The pre-shared key with which the test client authenticates.
    pub psk: SecretBytes,
    /// The test client's PPK. [`connect`](super::Client::connect) treats it as required.
    pub ppk: Option<crate::Ppk>,
    /// The certificate that the client authenticates with instead of the pre-shared key.
    pub credential: Option<Arc<Credential>>,
    /// The CAs that the client trusts. If set, the gateway must authenticate with a certificate.
    pub trust: Option<Arc<Trust>>,
    /// Whether the client supports only the legacy signature methods, as Windows does.
    pub legacy_signatures: bool,
    /// The EAP user that the test client logs in as. If set, only the gateway authenticates with
    /// the pre-shared key.
    pub eap: Option<Peer>,
    /// Whether the client announces EAP-only authentication (RFC 5998). It still requires the
    /// gateway's AUTH payload.
    pub eap_only: bool,
    /// The number of IKE_AUTH responses after which the test client abandons its login, and the way
    /// in which it does so.
    pub leaves_after: Option<(u32, AbortMethod)>,
    /// Whether the test client sends a certificate request.
    pub asks_for_certificate: bool,
    /// The traffic selectors that the test client requests for its own side.
    pub local_ts: Vec<TrafficSelector>,
    /// The traffic selectors that the test client requests for the gateway's side.
    pub remote_ts: Vec<TrafficSelector>,
    /// The algorithm suites that the test client offers for the IKE SA, one proposal each.
    pub ike_suites: Vec<IkeSuite>,
    /// The Diffie-Hellman group of the test client's first KE payload.
    pub ke_group: Group,
    /// The ciphers that the test client offers for the Child SA.
    pub ciphers: Vec<AeadAlgorithm>,
    /// Whether extended sequence numbers are offered in addition to 32-bit ones.
    pub esn: bool,
    /// Whether the client fakes a NAT to force UDP encapsulation of ESP.
    pub pretend_nat: bool,
    /// The largest IP datagram that the test client sends, in bytes. Longer IKE messages are
    /// fragmented.
    pub fragment_size: u16,
    /// Whether the client supports IKE fragmentation (RFC 7383).
    pub fragmentation: bool,
    /// Whether the client sends INITIAL_CONTACT.
    pub initial_contact: bool,
    /// The RFC 6311 capabilities that the client announces.
    pub sync: SyncSupport,
    /// Whether the client requests transport mode.
    pub transport: bool,
    /// Whether the client requests per-CPU Child SAs (RFC 9611).
    pub per_worker: bool,
    /// Whether the client announces MOBIKE support (RFC 4555).
    pub mobike: bool,
    /// Whether the client sends NO_NATS_ALLOWED.
    pub forbids_nat: bool,
    /// The body of the test client's Configuration payload. If empty, no such payload is sent.
    pub configuration: Vec<u8>,
    /// The number of filler bytes that lengthen the IKE_AUTH request.
    pub filler_bytes: usize,
    /// The retransmission schedule of the test client's handshake requests.
    pub retransmit: RetransmitSchedule,
}

impl ClientConfig {
    /// Creates a client configuration with the algorithms that strongSwan would choose by default.
    #[must_use]
    pub fn new(address: impl Into<IpAddr>, gateway: impl Into<IpAddr>, psk: SecretBytes) -> Self {
        let (address, gateway) = (address.into(), gateway.into());
        let suite = IkeSuite {
            encryption: IkeEncryption::Gcm(AeadAlgorithm::Aes256Gcm16),
            integrity: None,
            prf: holdfast_crypto::PrfAlgorithm::HmacSha256,
            group: Group::Curve25519,
            additional: None,
        };
        Self {
            address,
            gateway,
            gateway_ports: (PORT_IKE, PORT_NAT_TRAVERSAL),
            identity: Identity::Email("client@example.org".to_owned()),
            asks_for: None,
            psk,
            ppk: None,
            credential: None,
            trust: None,
            legacy_signatures: false,
            eap: None,
            eap_only: false,
            leaves_after: None,
            asks_for_certificate: false,
            local_ts: vec![TrafficSelector::any_of(AddressRange::only(address))],
            remote_ts: vec![TrafficSelector::any_of(AddressRange::only(gateway))],
            ike_suites: vec![suite],
            ke_group: Group::Curve25519,
            ciphers: vec![AeadAlgorithm::Aes256Gcm16, AeadAlgorithm::Aes128Gcm16],
            esn: true,
            pretend_nat: true,
            fragment_size: 1280,
            fragmentation: true,
            initial_contact: true,
            sync: SyncSupport::NONE,
            transport: false,
            per_worker: false,
            mobike: false,
            forbids_nat: false,
            configuration: Vec::new(),
            filler_bytes: 0,
            retransmit: RetransmitSchedule { first_ms: 500, longest_ms: 8_000, attempts: 12 },
        }
    }

    /// Replaces the IKE algorithm suites that the test client offers with all suites of `proposal`,
    /// given in configuration syntax. An invalid proposal is ignored.
    pub fn offer(&mut self, proposal: &str) {
        if let Ok(proposal) = proposal.parse() {
            self.ike_suites = suites_of(&proposal);
            self.ke_group = self.ike_suites.first().map_or(self.ke_group, |suite| suite.group);
        }
    }
}
