//! Diagnostics that tell the operator which peers were refused and why. They never contain keys.

use std::net::SocketAddr;

use holdfast_ipsec::{Selectors, Spi};

use super::mismatch::COMPARED_MAX;
use crate::codec::{
    NotifyType, Payloads, Proposal, Protocol, Transform, TransformType, parse_selectors,
};
use crate::context::{Outbox, SaContext, Settings};
use crate::policy::algorithm::ChildSuite;
use crate::policy::config::{Connection, Identity};
use crate::sa::IkeSa;
use crate::{EsnPolicy, EspProposal, IkeProposal, Refusal};

/// The maximum number of queued diagnostic events for the operator. The limit is large because all
/// half-open IKE SAs can expire at once.
const REMARKS_MAX: usize = 4_096;
/// The maximum length in bytes of a diagnostic text, which is a few terminal lines.
const TEXT_LEN_MAX: usize = 300;
/// The maximum number of connections that a report names.
const NAMES_MAX: usize = 32;

/// The part of a negotiation that failed, in the terms of the vendors' parameter sheets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NegotiationPhase {
    /// Phase 1: the IKE SA, with its algorithms, identities and authentication.
    Ike,
    /// Phase 2: a Child SA, with its algorithms, subnets and inner addresses.
    Child,
}

impl NegotiationPhase {
    /// Returns the phase's number.
    #[must_use]
    pub const fn number(self) -> u8 {
        match self {
            Self::Ike => 1,
            Self::Child => 2,
        }
    }
}

impl std::fmt::Display for NegotiationPhase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "phase {}", self.number())
    }
}

/// The details of a peer's refused IKE request, for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedPeer {
    /// The address and port of the peer whose IKE request was refused.
    pub peer: SocketAddr,
    /// The part of the negotiation that failed.
    pub phase: NegotiationPhase,
    /// The IKE identity that the refused peer claimed, if it got that far.
    pub identity: Option<Identity>,
    /// The name of the connection that the peer probably meant. Several names are separated by
    /// commas, and the string is empty if nothing points to a connection.
    pub connection: String,
    /// The reason why the gateway refused the peer's IKE request.
    pub reason: Refusal,
    /// A description of what the refused peer offered, such as its proposals or traffic selectors.
    pub offered: String,
    /// A description of what the gateway would have accepted from the refused peer.
    pub accepted: String,
}

/// A diagnostic event about an IKE peer, such as a refusal or a duplicate identity, that should be
/// reported to the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remark {
    /// The gateway refused a peer's IKE request, which should be reported to the operator.
    Refused(RefusedPeer),
    /// Two peers at different addresses use the same IKE identity.
    DuplicateIdentity {
        /// The IKE identity that two peers at different addresses both use.
        identity: Identity,
        /// The name of the connection on which two peers use the same IKE identity.
        connection: String,
        /// The address of the peer that was already using this IKE identity.
        known: SocketAddr,
        /// The address of the peer that has just logged in with an IKE identity that is already in
        /// use.
        new: SocketAddr,
        /// Whether the new login replaces the IKE SA of the peer that was already using the same
        /// identity.
        replaces: bool,
    },
}

impl Outbox {
    pub(crate) fn remark(&mut self, remark: Remark) {
        if self.remarks.len() < REMARKS_MAX {
            self.remarks.push_back(remark);
        }
    }

    /// Reports a refused IKE_SA_INIT request.
    pub(crate) fn report_refused_init(
        &mut self,
        settings: &Settings,
        peer: SocketAddr,
        reason: Refusal,
        offers: &[Proposal],
    ) {
        let meant: Vec<_> = settings.naming(peer.ip()).take(COMPARED_MAX).collect();
        let accepted = match reason {
            Refusal::NoProposal if meant.is_empty() => format_suites(&settings.shortlists.ike_proposals),
            Refusal::NoProposal => accepted_suites(&meant),
            _ => "a new IKE SA only when the gateway is below its limit on IKE SAs again; the peer must retry later".to_owned(),
        };

        let row = settings.nameless_refusal(peer, reason, &format_proposals(offers), &accepted);
        self.remark(Remark::Refused(row));
    }

    /// Reports a message of another IKE version if a connection names its sender. Most other
    /// senders are scanners.
    pub(crate) fn report_version(&mut self, settings: &Settings, peer: SocketAddr, version: u8) {
        if settings.naming(peer.ip()).next().is_some() {
            let offered = format!("IKEv{version}");
            let row = settings.nameless_refusal(peer, Refusal::Version, &offered, "IKEv2");
            self.remark(Remark::Refused(row));
        }
    }
}

impl Settings {
    /// Returns the report for a peer of which only the address is known.
    pub(super) fn nameless_refusal(
        &self,
        peer: SocketAddr,
        reason: Refusal,
        offered: &str,
        accepted: &str,
    ) -> RefusedPeer {
        RefusedPeer {
            peer,
            phase: NegotiationPhase::Ike,
            identity: None,
            connection: names(self.naming(peer.ip())),
            reason,
            offered: shortened(offered.to_owned()),
            accepted: shortened(accepted.to_owned()),
        }
    }
}

impl IkeSa {
    /// Reports that a peer was refused a Child SA, or some of the addresses that it requested.
    pub(crate) fn report_refused_child(
        &self,
        cx: &mut SaContext<'_>,
        reason: Refusal,
        contents: &Payloads<'_>,
    ) {
        let connection = cx.settings.connection_of(self);
        let connection = connection.as_ref();
        let offers = contents.proposals().unwrap_or_default();
        let is_ike_rekey = offers.iter().any(|offer| offer.protocol == Some(Protocol::Ike));

        let (offered, accepted) = match reason {
            Refusal::NoProposal if is_ike_rekey => {
                (format_proposals(&offers), connection.map(|it| format_suites(&it.ike_proposals)))
            }
            Refusal::NoProposal => {
                (format_proposals(&offers), connection.map(Connection::format_esp_proposals))
            }
            Refusal::SelectorsUnacceptable => {
                let own = connection.map(|connection| {
                    let [local_ts, remote_ts] = connection.negotiable_ts();
                    format!("{} to {}", ranges(remote_ts), ranges(local_ts))
                });
                (asked(contents), own)
            }
            Refusal::AddressTaken => {
                let (ts_i, _) = contents.selectors().unwrap_or_default();
                let remote = parse_selectors(ts_i).unwrap_or_default();
                let owner = connection.and_then(|own| cx.sas.describe_conflict(cx.settings, self, own, &remote));
                (asked(contents), owner)
            }
            Refusal::AddressNotRequested => (
                "no virtual IP address".to_owned(),
                Some(
                    "only clients that request a virtual IP address, because the connection assigns addresses from a pool".to_owned(),
                ),
            ),
            Refusal::PoolExhausted => {
                let pool = connection.and_then(|connection| connection.pool.as_ref());
                let full =
                    pool.map(|pool| format!("no more peers, because pool {} is full", pool.name));
                ("a virtual IP address".to_owned(), full)
            }
            _ => return,
        };
        let accepted = shortened(accepted.unwrap_or_default());
        let phase = if is_ike_rekey { NegotiationPhase::Ike } else { NegotiationPhase::Child };
        let row = RefusedPeer { phase, ..self.refusal(reason, shortened(offered), accepted) };
        cx.out.remark(Remark::Refused(row));
    }

    /// Reports that the peer refused to rekey a Child SA, for the reason `answer`.
    pub(crate) fn report_refused_rekey(&self, cx: &mut SaContext<'_>, spi: Spi, answer: Refusal) {
        let connection = cx.settings.connection(self.authenticated.connection());
        let Some((connection, child)) = connection.zip(self.children.get(&spi)) else { return };
        let Selectors { local, remote } = &child.parameters.selectors;
        let answer = answer.name().replace('_', " ");
        let offered = format!("no rekey ({answer}) of {} to {}", ranges(remote), ranges(local));
        let Some(ChildSuite { cipher, esn, .. }) =
            connection.expected_suite(Some(child), self.suite)
        else {
            return;
        };
        let proposals = connection.proposals_with(cipher).map(|proposal| {
            let plain = ChildSuite::plain(cipher, esn);
            format_proposal(&plain.offer(1, Vec::new(), &proposal.groups))
        });
        let accepted = format!("a rekey with {}", proposals.collect::<Vec<_>>().join(", "));
        let row = self.refusal(Refusal::RekeyRefused, shortened(offered), shortened(accepted));
        cx.out.remark(Remark::Refused(row));
    }

    /// Reports that the peer has not granted the networks that a configuration change added.
    pub(crate) fn report_refused_networks(
        &self,
        cx: &mut SaContext<'_>,
        wanted: &Selectors,
        answer: Refusal,
    ) {
        let accepted = format!("{} to {}", ranges(&wanted.remote), ranges(&wanted.local));
        let offered = "no Child SA for the added networks".to_owned();
        let row = self.refusal(answer, offered, shortened(accepted));
        cx.out.remark(Remark::Refused(RefusedPeer { phase: NegotiationPhase::Child, ..row }));
    }

    /// Returns the report that tells the operator why this IKE SA's peer, or one of its requests,
    /// was refused.
    pub(crate) fn refusal(
        &self,
        reason: Refusal,
        offered: String,
        accepted: String,
    ) -> RefusedPeer {
        let identity = Some(self.authenticated.identity().clone());
        let connection = self.authenticated.connection().to_owned();
        let phase = match reason {
            Refusal::AddressTaken
            | Refusal::AddressOutsidePool
            | Refusal::PoolExhausted
            | Refusal::RekeyRefused => NegotiationPhase::Child,
            _ => NegotiationPhase::Ike,
        };
        RefusedPeer {
            peer: self.path.remote,
            phase,
            identity,
            connection,
            reason,
            offered,
            accepted,
        }
    }
}

pub(super) fn names_ppk(request: &Payloads<'_>) -> bool {
    request.notify(NotifyType::PPK_IDENTITY).is_some()
}

/// Writes the algorithms in the syntax of `ike_proposals`.
impl std::fmt::Display for crate::IkeSuite {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&format_proposal(&self.proposal(1, Vec::new())))
    }
}

impl IkeProposal {
    /// Formats the proposal in configuration syntax, without its additional key exchanges.
    #[must_use]
    pub fn classic_keywords(&self) -> String {
        format_classic(self.offer(1, Vec::new()).transforms)
    }
}

impl EspProposal {
    /// Formats the proposal in configuration syntax, without its additional key exchanges.
    #[must_use]
    pub fn classic_keywords(&self) -> String {
        let suites = self.ciphers.iter().map(|cipher| ChildSuite::plain(*cipher, false));
        format_classic(suites.flat_map(|it| it.offer(1, Vec::new(), &self.groups).transforms))
    }
}

fn format_classic(transforms: impl IntoIterator<Item = Transform>) -> String {
    let mut keywords = Vec::new();
    for transform in transforms {
        let keyword = format_transform(&transform);
        let is_classic = ![TransformType::ESN, TransformType::ADDKE1].contains(&transform.kind);
        if is_classic && !keywords.contains(&keyword) {
            keywords.push(keyword);
        }
    }
    keywords.join("-")
}

impl Refusal {
    /// Returns a text for the operator that says what the gateway would have accepted, if the
    /// reason for the refusal alone decides that.
    pub(crate) const fn acceptable(self) -> &'static str {
        match self {
            Self::WrongShard => {
                "this peer only from an address in remote_addresses of its connection, or at the outside address of the connection's shard"
            }
            Self::NoCredential => {
                "this login only after you add a [[credential]] (gateway certificate) with a signature algorithm that the peer supports"
            }
            Self::ConnectionDisabled => "this peer only after `holdfast connection enable`",
            Self::UserDisabled => "this user only after `holdfast user enable`",
            Self::UserExpired => {
                "this user only after `holdfast user set --expires` with a later date"
            }
            Self::DuplicateSa => "no second IKE SA, because the first one works",
            Self::DeviceLimit => {
                "this device only after another device of the same user has disconnected (see devices_per_user in the pool)"
            }
            Self::PpkUnknown => "the PPK ID that ppk_id of the peer's connection names",
            Self::SourceForbidden => "peers at an address in allowed_sources of their connection",
            Self::CertificateMissing => {
                "a certificate, sent together with its intermediate certificates"
            }
            Self::CertificateUntrusted => {
                "a certificate from one of the connection's CAs, sent together with its intermediate certificates"
            }
            Self::CertificateExpired | Self::CertificateNotYetValid => {
                "a certificate that is valid now, according to this member's clock"
            }
            Self::CertificateRevoked => "a certificate that is not revoked",
            Self::RevocationUnknown => {
                "a certificate that is covered by a current CRL; update crl_file in its [[ca]]"
            }
            Self::CertificateUsage => {
                "a certificate whose key usage allows signatures and whose extended key usage, if present, includes ipsecIKE, clientAuth, serverAuth or anyExtendedKeyUsage"
            }
            Self::CertificateIdentity => {
                "a certificate that has the peer's identity as a subjectAltName or as its subject"
            }
            Self::GatewayUntrusted => "a client that trusts the CA of the gateway's [[credential]]",
            Self::CertificateUnusable => {
                "a certificate with an RSA key of 2048 to 8192 bits, an ECDSA key or an Ed25519 key, signed with SHA-2"
            }
            _ => "",
        }
    }
}

impl Connection {
    /// Formats the connection's ESP proposals in configuration syntax.
    #[must_use]
    pub fn format_esp_proposals(&self) -> String {
        let mut texts: Vec<String> = Vec::new();
        for proposal in &self.esp_proposals {
            for cipher in &proposal.ciphers {
                let plain = ChildSuite::plain(*cipher, self.esn != EsnPolicy::Never);
                let mut offer = plain.offer(1, Vec::new(), &proposal.groups);
                if self.esn == EsnPolicy::Allow {
                    offer.transforms.push(Transform::new(TransformType::ESN, 0, None));
                }
                texts.extend(Some(format_proposal(&offer)).filter(|it| !texts.contains(it)));
            }
        }
        texts.join(", ")
    }
}

/// Formats the traffic selectors that a peer requested.
fn asked(contents: &Payloads<'_>) -> String {
    let (ts_i, ts_r) = contents.selectors().unwrap_or_default();
    let side = |body| parse_selectors(body).map_or_else(|_| String::new(), |side| ranges(&side));
    format!("{} to {}", side(ts_i), side(ts_r))
}

fn ranges(selectors: &[holdfast_ipsec::TrafficSelector]) -> String {
    let ranges = selectors.iter().map(|selector| selector.addresses.to_string());
    ranges.collect::<Vec<_>>().join(",")
}

/// Joins the names of connections for [`RefusedPeer::connection`].
pub(super) fn names<'a>(connections: impl IntoIterator<Item = &'a Connection>) -> String {
    let names: Vec<_> = connections.into_iter().take(NAMES_MAX).map(|it| &*it.name).collect();
    shortened(names.join(", "))
}

/// Formats the `ike_proposals` of connections.
pub(super) fn accepted_suites(connections: &[&Connection]) -> String {
    format_suites(connections.iter().take(COMPARED_MAX).flat_map(|it| &it.ike_proposals))
}

fn format_suites<'a>(proposals: impl IntoIterator<Item = &'a IkeProposal>) -> String {
    let offers: Vec<_> = proposals.into_iter().map(|it| it.offer(1, Vec::new())).collect();
    format_proposals(&offers)
}

pub(super) fn format_proposals(proposals: &[Proposal]) -> String {
    proposals.iter().map(format_proposal).collect::<Vec<_>>().join(", ")
}

/// Formats a proposal in configuration syntax.
fn format_proposal(proposal: &Proposal) -> String {
    proposal.transforms.iter().map(format_transform).collect::<Vec<_>>().join("-")
}

/// The configuration keywords for IANA transform IDs. A `*` stands for the key length in bits.
pub(crate) const TRANSFORM_KEYWORDS: &[(TransformType, u16, &str)] = &[
    (TransformType::ENCR, 2, "des"),
    (TransformType::ENCR, 3, "3des"),
    (TransformType::ENCR, 11, "null"),
    (TransformType::ENCR, 12, "aes*"),
    (TransformType::ENCR, 13, "aes*ctr"),
    (TransformType::ENCR, 18, "aes*gcm8"),
    (TransformType::ENCR, 19, "aes*gcm12"),
    (TransformType::ENCR, 20, "aes*gcm16"),
    (TransformType::ENCR, 21, "aes*gmac"),
    (TransformType::ENCR, 28, "chacha20poly1305"),
    (TransformType::PRF, 1, "prfmd5"),
    (TransformType::PRF, 2, "prfsha1"),
    (TransformType::PRF, 4, "prfaesxcbc"),
    (TransformType::PRF, 5, "prfsha256"),
    (TransformType::PRF, 6, "prfsha384"),
    (TransformType::PRF, 7, "prfsha512"),
    (TransformType::PRF, 8, "prfaescmac"),
    (TransformType::INTEG, 0, "none"),
    (TransformType::INTEG, 1, "md5"),
    (TransformType::INTEG, 2, "sha1"),
    (TransformType::INTEG, 5, "aesxcbc"),
    (TransformType::INTEG, 8, "aescmac"),
    (TransformType::INTEG, 12, "sha256"),
    (TransformType::INTEG, 13, "sha384"),
    (TransformType::INTEG, 14, "sha512"),
    (TransformType::DH, 0, "none"),
    (TransformType::DH, 1, "modp768"),
    (TransformType::DH, 2, "modp1024"),
    (TransformType::DH, 5, "modp1536"),
    (TransformType::DH, 14, "modp2048"),
    (TransformType::DH, 15, "modp3072"),
    (TransformType::DH, 16, "modp4096"),
    (TransformType::DH, 17, "modp6144"),
    (TransformType::DH, 18, "modp8192"),
    (TransformType::DH, 19, "ecp256"),
    (TransformType::DH, 20, "ecp384"),
    (TransformType::DH, 21, "ecp521"),
    (TransformType::DH, 24, "modp2048s256"),
    (TransformType::DH, 28, "ecp256bp"),
    (TransformType::DH, 29, "ecp384bp"),
    (TransformType::DH, 30, "ecp512bp"),
    (TransformType::DH, 31, "curve25519"),
    (TransformType::DH, 32, "curve448"),
    (TransformType::ADDKE1, 0, "ke1_none"),
    (TransformType::ADDKE1, 35, "ke1_mlkem512"),
    (TransformType::ADDKE1, 36, "ke1_mlkem768"),
    (TransformType::ADDKE1, 37, "ke1_mlkem1024"),
    (TransformType::ESN, 0, "noesn"),
    (TransformType::ESN, 1, "esn"),
];

fn format_transform(transform: &Transform) -> String {
    let known = TRANSFORM_KEYWORDS
        .iter()
        .find(|(kind, id, _)| (*kind, *id) == (transform.kind, transform.id));
    let bits = transform.key_bits.map_or_else(String::new, |bits| bits.to_string());
    known.map_or_else(
        || format!("transform{}.{}", transform.kind.0, transform.id),
        |(.., name)| name.replace('*', &bits),
    )
}

/// Truncates `text` to [`TEXT_LEN_MAX`] bytes, and appends an ellipsis if anything was cut off.
pub(crate) fn shortened(mut text: String) -> String {
    if text.len() > TEXT_LEN_MAX {
        text.truncate(text.floor_char_boundary(TEXT_LEN_MAX));
        text.push_str(" ...");
    }
    text
}
