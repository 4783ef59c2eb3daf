//! A format-independent representation of a strongSwan or libreswan connection.

use super::access::{DropPolicy, Tunnel};
use super::identity::IdentityMatch;
use super::ports::Filter;
use super::proposals::{Esn, Proposals, Protocol, unique};
use super::ranges::{self, Addresses, Selector};
use super::route_based::Routing;
use super::sides::Dialect;
use holdfast_config::{BYTES_MIN, LIFETIME_S_MAX, PACKETS_MIN};
use holdfast_ike::{PeerAddress, Start};
use serde::Serialize;
use std::net::IpAddr;

/// Holdfast's limits for values that strongSwan and libreswan do not limit.
const LIFETIME_S_MIN: u64 = 60;
const DPD_S_MAX: u64 = 86_400;
/// The maximum number of reasons that are listed for one connection that cannot be imported.
const REASONS_MAX: usize = 32;
/// The maximum number of IKE or ESP proposals that the importer keeps when it merges connections or
/// Child SA configurations.
const PROPOSALS_MAX: usize = 256;
const WINDOW_DEFAULT: u64 = 1_024;
const WINDOW_MAX: u64 = 131_072;
/// The number of prefixes that `allowed_sources` can have.
const ALLOWED_SOURCES_MAX: usize = 256;

/// The reason why a connection cannot be imported. If there are several, the summary counts the one
/// that is declared first, because it would remain even if the others were resolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// The connection cannot be imported because it uses IKEv1.
    Ikev1,
    /// The connection cannot be imported because it does not carry IP traffic in ESP, or needs an
    /// unsupported feature.
    Kind,
    /// The connection cannot be imported because it uses XAuth or an unsupported EAP method.
    Eap,
    /// A certificate or public key cannot be used, or is not among the imported files.
    Certificates,
    /// The peers get addresses from a pool that is not in the imported files, or the gateway
    /// requests a virtual IP address itself.
    VirtualAddresses,
    /// None of the imported connection's IKE or ESP proposals is supported.
    Algorithms,
    /// An imported IKE identity cannot be expressed in Holdfast's configuration, or is ambiguous.
    Identity,
    /// The imported files contain no pre-shared key or password for the connection.
    NoKey,
    /// `holdfast config check` refuses the section that the importer generated.
    Check,
}

impl Obstacle {
    /// Every reason why a connection may fail to be imported.
    pub const ALL: [Self; 9] = [
        Self::Ikev1,
        Self::Kind,
        Self::Eap,
        Self::Certificates,
        Self::VirtualAddresses,
        Self::Algorithms,
        Self::Identity,
        Self::NoKey,
        Self::Check,
    ];

    /// Returns the phrase that follows a count of connections in the summary, as in "12 using
    /// IKEv1".
    #[must_use]
    pub const fn summary_phrase(self) -> &'static str {
        match self {
            Self::Ikev1 => "using IKEv1",
            Self::Kind => "using an unsupported feature",
            Self::Eap => "with an unsupported XAuth, EAP or RADIUS setup",
            Self::Certificates => "without a usable certificate",
            Self::VirtualAddresses => "without a usable address pool",
            Self::Algorithms => "without a supported proposal",
            Self::Identity => "with an unsupported or ambiguous identity",
            Self::NoKey => "without a pre-shared key or password",
            Self::Check => "rejected by config check",
        }
    }
}

/// An obstacle to importing a connection, with its details.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Reason {
    /// The category of the reason why a connection cannot be imported.
    pub kind: Obstacle,
    /// The explanation of why the connection cannot be imported, in terms of the source file's
    /// options.
    pub what: String,
}

/// The settings of an imported connection that have a Holdfast option. `None` or an empty list
/// selects Holdfast's default.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) transport: bool,
    pub(super) per_worker: bool,
    pub(super) force_udp: bool,
    pub(super) ppk: Option<super::ppks::Ppk>,
    pub(super) is_never_unique: bool,
    pub(super) ike: Vec<String>,
    pub(super) esp: Vec<String>,
    pub(super) esn: Option<Esn>,
    pub(super) child_lifetime_s: Option<u64>,
    pub(super) child_lifetime_packets: Option<u64>,
    pub(super) child_lifetime_bytes: Option<u64>,
    pub(super) ike_lifetime_s: Option<u64>,
    pub(super) liveness_s: Option<u64>,
    pub(super) replay_window: Option<u64>,
    pub(super) start: Start,
    /// The peer's addresses, to which the gateway can initiate the imported connection.
    pub(super) remote_addresses: Vec<PeerAddress>,
    pub(super) per_subnet_pair: bool,
}

impl Options {
    /// Combines the imported Child SA options of `child` with the IKE SA options of `self`.
    pub(super) fn add_child(&mut self, child: Self) {
        let own = std::mem::take(self);
        *self = Self {
            is_never_unique: own.is_never_unique,
            force_udp: own.force_udp,
            ike: own.ike,
            ike_lifetime_s: own.ike_lifetime_s,
            liveness_s: own.liveness_s,
            remote_addresses: own.remote_addresses,
            per_subnet_pair: own.per_subnet_pair,
            ..child
        };
    }

    /// Merges the options of another imported Child SA configuration or connection of the same
    /// peer, so that the result allows both.
    pub(super) fn join(&mut self, other: &Self) {
        let shorter = |a: Option<u64>, b: Option<u64>| a.into_iter().chain(b).min();
        self.transport |= other.transport;
        self.per_worker |= other.per_worker;
        self.force_udp |= other.force_udp;
        self.is_never_unique |= other.is_never_unique;
        join_proposals(&mut self.ike, &other.ike, Protocol::Ike);
        join_proposals(&mut self.esp, &other.esp, Protocol::Esp);
        if self.esn != other.esn {
            self.esn = None;
        }
        self.child_lifetime_s = shorter(self.child_lifetime_s, other.child_lifetime_s);
        self.child_lifetime_packets =
            shorter(self.child_lifetime_packets, other.child_lifetime_packets);
        self.child_lifetime_bytes = shorter(self.child_lifetime_bytes, other.child_lifetime_bytes);
        self.ike_lifetime_s = shorter(self.ike_lifetime_s, other.ike_lifetime_s);
        self.liveness_s = shorter(self.liveness_s, other.liveness_s);
        self.replay_window = self.replay_window.max(other.replay_window);
        self.start = self.start.max(other.start);
        self.per_subnet_pair |= other.per_subnet_pair;
    }
}

fn join_proposals(own: &mut Vec<String>, other: &[String], protocol: Protocol) {
    if *own == other {
        return;
    }
    let defaults = protocol.defaults().map(str::to_owned);
    // An empty list stands for the defaults, which the other list may lack.
    if own.is_empty() {
        own.extend(defaults.clone());
    }
    own.extend(if other.is_empty() { defaults.to_vec() } else { other.to_vec() });
    unique(own);
    own.truncate(PROPOSALS_MAX);
}

/// The importer's remark for a connection that the original gateway initiated, but whose peer has
/// no known IP address.
const PEER_MUST_INITIATE: &str = "the peer has to initiate, because its IP address is unknown; set \
    remote_addresses and start to let Holdfast initiate";

/// The importer's explanation for a connection that uses IKEv1.
pub(super) const NO_IKEV1: &str = "Holdfast does not support IKEv1";
/// The importer's remark on a connection that does not select an IKE version.
pub(super) const IKEV1_TOO: &str = "the original connection may also have accepted IKEv1; only \
    IKEv2 peers can connect to Holdfast";

/// The method by which one end of an imported connection authenticates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum AuthMethod {
    #[default]
    Key,
    Certificate,
    /// Authentication with a user name and password by EAP-MSCHAPv2.
    Passwords,
    EapTls,
    /// Any EAP method that a RADIUS server asks for.
    Relay,
}

impl AuthMethod {
    pub(super) const fn is_eap(self) -> bool {
        matches!(self, Self::Passwords | Self::EapTls | Self::Relay)
    }

    pub(super) const fn has_certificate(self) -> bool {
        matches!(self, Self::Certificate | Self::EapTls)
    }
}

/// One end (the gateway or its peer) of an imported connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct End {
    pub(super) id_match: IdentityMatch,
    /// Whether the imported file gives this end's IKE identity, rather than leaving it to a
    /// default.
    pub(super) is_named: bool,
    pub(super) method: AuthMethod,
    /// The certificate files with which this end of the imported connection authenticates.
    pub(super) certificates: Vec<String>,
    /// The CAs, by file or subject, that may issue the certificate of this end of the imported
    /// connection.
    pub(super) cas: Vec<String>,
    /// Whether the certificate of this end of the imported connection must have the same issuer as
    /// the gateway's.
    pub(super) has_our_issuer: bool,
    /// The user groups that this end of the imported connection is restricted to. Membership in one
    /// of them is enough.
    pub(super) groups: Vec<String>,
    /// The outer IP addresses of this end of the imported connection, as far as they are known.
    pub(super) addresses: Vec<IpAddr>,
    /// The IP addresses and DNS names at which the peer is reached, in the order of the imported
    /// file. The list is empty for the gateway's end.
    pub(super) hosts: Vec<PeerAddress>,
    /// The addresses of this end's tunnel interface, with their prefix lengths.
    pub(super) links: Vec<String>,
}

/// The origin of the uniqueness policy by which strongSwan or libreswan kept one IKE SA for each
/// identity.
#[derive(Debug, Clone)]
pub(super) enum Uniqueness {
    /// The uniqueness policy comes from the default of `uniqueids` in an `ipsec.conf`.
    Implied,
    /// The option of the imported file that set the uniqueness policy, with its value.
    Written(String),
}

/// A connection that was read from a strongSwan or libreswan configuration.
#[derive(Debug, Clone, Default)]
pub(super) struct Source {
    pub(super) wanted_ppk: Option<super::ppks::Wanted>,
    pub(super) name: String,
    pub(super) local: End,
    pub(super) remote: End,
    pub(super) tunnels: Vec<Tunnel>,
    /// The policies that discard traffic, which may affect every connection.
    pub(super) drop_policies: Vec<DropPolicy>,
    pub(super) options: Options,
    pub(super) routing: Option<Routing>,
    /// The pools from which peers get their virtual IP addresses, as the imported file names them.
    pub(super) pools: Option<String>,
    /// The name of the `[[credential]]` entry with the gateway's certificate for the imported
    /// connection.
    pub(super) own_certificate: Option<String>,
    /// The identities in the gateway's certificate, which become local IKE identities if the
    /// imported connection has none or has one that the certificate does not contain.
    pub(super) certificate_identities: Vec<String>,
    /// The CAs that issue the certificates of the imported connection's peers.
    pub(super) cas: Vec<String>,
    /// Notes for the operator about imported settings that have no equivalent in Holdfast.
    pub(super) remarks: Vec<String>,
    /// The ways in which the imported connection admits more peers or destinations than it did on the
    /// original gateway. Each of them disables the connection.
    pub(super) wider: Vec<String>,
    /// The limits on algorithms and sessions that Holdfast does not enforce. They admit no further
    /// peers or destinations.
    pub(super) weaker: Vec<String>,
    /// The conditions on peers that the original gateway checked and Holdfast does not. They count as
    /// `wider`, unless the file is a peer's.
    pub(super) dropped: Vec<String>,
    /// The prefixes from which the original gateway accepted the peers, or none for any address.
    pub(super) allowed_sources: Vec<String>,
    pub(super) reasons: Vec<Reason>,
    /// The program whose `ipsec.conf` has the connection, or `None` for `swanctl.conf`.
    pub(super) dialect: Option<Dialect>,
    /// Whether the imported file leaves open which end is the gateway.
    pub(super) is_side_guessed: bool,
    /// The imported option by which peers without a known revocation status were refused.
    pub(super) strict_revocation: Option<String>,
    /// The original gateway's policy by which an identity could have only one device connected.
    pub(super) uniqueness: Option<Uniqueness>,
    /// The imported options that made the original gateway reconnect a tunnel after it had ended,
    /// each with the equivalent value of Holdfast's `start` option.
    restarts: Vec<(String, Start)>,
}

impl Source {
    pub(super) fn new(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Converts a connection from a peer's configuration into the matching connection of its
    /// gateway.
    pub(super) fn swap_sides(&mut self) {
        std::mem::swap(&mut self.local, &mut self.remote);
        self.tunnels.iter_mut().for_each(|it| std::mem::swap(&mut it.local, &mut it.remote));
        // These are the certificates and trusted CAs on the peer's machine.
        for end in [&mut self.local, &mut self.remote] {
            end.certificates.clear();
            end.cas.clear();
            end.groups.clear();
        }
        self.dropped.clear();
        self.allowed_sources.clear();
        // The peer initiates, so the remark about its unknown address is not needed.
        self.wait_for_peer();
        self.remarks.retain(|remark| !remark.ends_with(PEER_MUST_INITIATE));
    }

    /// Configures the imported connection so that the gateway waits for the peer to initiate.
    pub(super) fn wait_for_peer(&mut self) {
        self.options.start = Start::Never;
        self.options.remote_addresses.clear();
        self.options.per_subnet_pair = false;
    }

    /// Copies the peer's known addresses into the imported connection's options. Without any, the
    /// peer must initiate, and a remark says so if the option `key` asked the gateway to initiate.
    pub(super) fn find_peer(&mut self, key: &str) {
        self.options.remote_addresses.clone_from(&self.remote.hosts);
        if self.remote.hosts.is_empty() {
            if self.options.start != Start::Never {
                self.remark(format!("{key}: {PEER_MUST_INITIATE}"));
            }
            self.wait_for_peer();
        }
    }

    pub(super) fn remark(&mut self, what: impl Into<String>) {
        self.remarks.push(what.into());
    }

    /// Parses the protocol and the ports of a traffic selector. `line` quotes it in a message.
    pub(super) fn filter(&mut self, line: &str, text: &str) -> Filter {
        Filter::of(text).unwrap_or_else(|loss| {
            self.wider.push(format!("{line}: {loss}"));
            loss.nearest()
        })
    }

    /// Parses a traffic selector such as `10.0.0.0/8[tcp/80]` from the option `key`. Without
    /// brackets, it has the protocol and the ports of `default`.
    pub(super) fn selector(&mut self, key: &str, text: &str, default: Filter) -> Option<Selector> {
        let line = format!("{key} = {text}");
        let (network, filter) = text.split_once('[').unzip();
        let Some(addresses) = Addresses::of(network.unwrap_or(text)) else {
            let what = format!("{line}: the value is not an IP address, prefix or range");
            self.reject(Obstacle::Kind, what);
            return None;
        };

        let filter = filter.map_or(default, |it| self.filter(&line, it.trim_end_matches(']')));
        Some(Selector { addresses, filter })
    }

    /// Parses the user groups to which the imported option `key` restricts peers, and reports how
    /// Holdfast treats groups for the authentication `method`.
    pub(super) fn groups(
        &mut self,
        key: &str,
        list: Option<&str>,
        method: AuthMethod,
    ) -> Vec<String> {
        let groups: Vec<String> = list.into_iter().flat_map(items).map(str::to_owned).collect();
        match method {
            _ if groups.is_empty() => {}
            AuthMethod::Key => self.reject(
                Obstacle::Kind,
                format!("{key}: peers with a pre-shared key are in no group"),
            ),
            AuthMethod::Passwords => self.remark(format!(
                "{key}: the imported users are in no group; add groups to each [[user]]"
            )),
            AuthMethod::Certificate | AuthMethod::EapTls => self.wider.push(format!(
                "{key}: Holdfast takes the groups from the OUs of the peer's certificate and from \
                 [[group]], not from attribute certificates"
            )),
            AuthMethod::Relay => self.remark(format!(
                "{key}: Holdfast reads groups from both Class and Filter-Id, and ignores their case"
            )),
        }
        groups
    }

    /// Records the imported connection's action after a DPD timeout or a Delete.
    pub(super) fn restart(&mut self, key: &str, action: &str) {
        let start = match action.to_ascii_lowercase().as_str() {
            it if it.contains("start") => Start::Now,
            "hold" | "trap" | "route" => Start::OnTraffic,
            _ => return,
        };
        self.restarts.push((format!("{key} = {action}"), start));
    }

    /// Adds a remark if the original gateway reconnected a tunnel after a DPD timeout or a Delete,
    /// but the imported `start` option does not. These actions are not translated, because `start`
    /// also initiates a tunnel that was never up.
    pub(super) fn report_restarts(&mut self) {
        let lost = || self.restarts.iter().filter(|(_, start)| *start > self.options.start);
        let Some(start) = lost().map(|(_, start)| *start).max() else { return };
        let mut options: Vec<String> = lost().map(|(option, _)| option.clone()).collect();
        unique(&mut options);
        let what = if self.options.start == Start::OnTraffic {
            "Holdfast reconnects only when there is traffic; set start = \"now\" to reconnect at once"
                .to_owned()
        } else if self.options.remote_addresses.is_empty() || self.pools.is_some() {
            "Holdfast waits for the peer to reconnect".to_owned()
        } else {
            let start = start.name();
            format!("Holdfast waits for the peer to reconnect, unless you set start = \"{start}\"")
        };
        self.remark(format!("{}: {what}", options.join(", ")));
    }

    /// Reports that Holdfast lacks the imported uniqueness policy `keep`, which refused a second
    /// IKE SA with the same identity.
    pub(super) fn report_keep_policy(&mut self, key: &str) {
        self.weaker
            .push(format!("{key} = keep: Holdfast accepts a second IKE SA with the same identity, which the original \
                gateway refused"));
    }

    /// Reports that the original gateway allowed one connected device per identity, whereas the
    /// imported address pool allows any number. `global` is the uniqueness policy for connections
    /// that set none.
    pub(super) fn report_devices(&mut self, global: Option<&Uniqueness>) {
        const CHANGE: &str = "the original gateway allowed one connected device for each identity, but Holdfast \
            allows any number; set devices_per_user in the [[pool]] to limit them";
        match self.uniqueness.as_ref().or(global).filter(|_| self.pools.is_some()) {
            Some(Uniqueness::Written(option)) => self.weaker.push(format!("{option}: {CHANGE}")),
            Some(Uniqueness::Implied) => {
                self.remarks.push(format!("uniqueids is yes by default: {CHANGE}"))
            }
            None => {}
        }
    }

    /// Returns the plain IP addresses in an imported list of tunnel endpoints. Set `is_restriction`
    /// if the original gateway accepted peers only from these hosts. Holdfast can check that for
    /// addresses, but not for names.
    pub(super) fn addresses(&mut self, key: &str, list: &str, is_restriction: bool) -> Vec<IpAddr> {
        let is_any = |item: &str| {
            item.starts_with('%')
                || item.ends_with("/0")
                || item.parse().is_ok_and(|it: IpAddr| it.is_unspecified())
        };
        if items(list).any(|item| item.starts_with("%group") || item.starts_with("%opportunistic"))
        {
            let what = format!("{key} = {list}: opportunistic encryption is not supported");
            self.reject(Obstacle::Kind, what);
        }
        if is_restriction && !items(list).any(is_any) {
            let all: Option<Vec<_>> = items(list).map(ranges::range).collect();
            let prefixes = all.into_iter().flatten().flat_map(ranges::prefixes);
            let prefixes = Vec::from_iter(prefixes.take(ALLOWED_SOURCES_MAX + 1));
            if (1..=ALLOWED_SOURCES_MAX).contains(&prefixes.len()) {
                self.allowed_sources = prefixes;
            } else {
                self.dropped.push(format!(
                    "{key} = {list}: a peer that authenticates is accepted from any address"
                ));
            }
        }
        items(list).filter(|item| !is_any(item)).filter_map(|item| item.parse().ok()).collect()
    }

    /// Returns the addresses and DNS names in an imported list of tunnel endpoints to which the
    /// gateway can initiate, or none unless `is_peer` is set. Reports the names that are not
    /// imported.
    pub(super) fn hosts(&mut self, key: &str, list: &str, is_peer: bool) -> Vec<PeerAddress> {
        let mut hosts = Vec::new();
        for item in items(list).filter(|item| !item.starts_with('%')) {
            match item.parse::<PeerAddress>() {
                Ok(PeerAddress::Ip(address)) if address.is_unspecified() => {}
                Ok(host) if is_peer => hosts.push(host),
                _ if item.ends_with("/0") || ranges::range(item).is_some() => {}
                _ => self.remark(format!(
                    "{key} = {item}: this host name is not imported; use the IP address"
                )),
            }
        }
        hosts
    }

    /// Returns the identity or pattern that selects the users of an imported EAP connection: the
    /// EAP identity `eap` if given, and otherwise the IKE identity `ike`, which the file writes as
    /// `text`.
    pub(super) fn user(
        &mut self,
        key: &str,
        text: Option<&str>,
        ike: Option<IdentityMatch>,
        eap: Option<IdentityMatch>,
    ) -> IdentityMatch {
        let Some(ike) = ike.filter(|ike| *ike != IdentityMatch::Anybody) else {
            return eap.unwrap_or(IdentityMatch::Anybody);
        };
        let text = text.unwrap_or_default();
        let Some(eap) = eap else {
            self.remark(format!(
                "{key} = {text}: Holdfast compares this value with the EAP user name, not with \
                 the IKE identity"
            ));
            return ike;
        };
        self.dropped
            .push(format!("{key} = {text}: the IKE identity of an EAP client is not checked"));
        eap
    }

    pub(super) fn reject(&mut self, kind: Obstacle, what: impl Into<String>) {
        let reason = Reason { kind, what: holdfast_config::shortened(what.into()) };
        if self.reasons.len() < REASONS_MAX && !self.reasons.contains(&reason) {
            self.reasons.push(reason);
        }
    }

    /// Reports unsupported algorithms, or marks the connection as not importable if no proposal is
    /// usable.
    pub(super) fn propose(&mut self, key: &str, list: &str, proposals: &Proposals) {
        if proposals.none_supported {
            let cause = match proposals.missing.as_slice() {
                [] => String::new(),
                missing => format!(", because of {}", missing.join(", ")),
            };
            let what = format!("{key} = {list}: Holdfast supports none of these proposals{cause}");
            self.reject(Obstacle::Algorithms, what);
        } else if !proposals.missing.is_empty() {
            self.remark(format!(
                "{key}: unsupported algorithms were left out: {}",
                proposals.missing.join(", ")
            ));
        }
    }

    /// Translates an authentication method, and marks the connection as not importable if Holdfast
    /// lacks the method.
    pub(super) fn authenticate(&mut self, key: &str, method: &str, is_peer: bool) -> AuthMethod {
        const SIGNATURES: [&str; 7] =
            ["pubkey", "rsa", "ecdsa", "eddsa", "ed25519", "ed448", "ike:"];
        let line = format!("{key} = {method}");
        let method = method.to_ascii_lowercase();
        let method = match method.as_str() {
            "psk" | "secret" => return AuthMethod::Key,
            "pubkey" => return AuthMethod::Certificate,
            "eap-mschapv2" => return AuthMethod::Passwords,
            "eap-tls" => return AuthMethod::EapTls,
            "eap-radius" => return AuthMethod::Relay,
            "eap" | "eap-dynamic" => {
                self.remark(format!("{line}: only EAP-MSCHAPv2 is imported"));
                return AuthMethod::Passwords;
            }
            "any" => {
                self.remark(format!("{line}: only certificate authentication is imported"));
                return AuthMethod::Certificate;
            }
            method if method.starts_with("eap-tls:") => AuthMethod::EapTls,
            method if SIGNATURES.iter().any(|known| method.starts_with(known)) => {
                AuthMethod::Certificate
            }
            method => {
                let kind = match method {
                    "never" | "null" => Obstacle::Kind,
                    _ if method.starts_with("eap") || method.starts_with("xauth") => Obstacle::Eap,
                    _ => Obstacle::Certificates,
                };
                self.reject(kind, format!("{line}: this authentication method is not supported"));
                return if method.starts_with("eap") {
                    AuthMethod::Passwords
                } else {
                    AuthMethod::Key
                };
            }
        };
        if is_peer {
            self.dropped.push(format!(
                "{line}: this restriction is not imported, so peers may authenticate with every \
                    supported key type, key size and hash"
            ));
        }
        method
    }

    /// Returns the first of the imported options `keys` that has a valid value, with that value. An
    /// invalid value is reported.
    fn first<'k>(
        &mut self,
        get: OptionLookup<'_>,
        keys: &[&'k str],
        read: fn(&str) -> Option<u64>,
    ) -> Option<(&'k str, u64)> {
        keys.iter().find_map(|key| {
            let text = get(key)?;
            let value = read(text);
            if value.is_none() {
                self.remark(format!(
                    "{key} = {text}: this value cannot be read, so Holdfast's default applies"
                ));
            }
            Some((*key, value?))
        })
    }

    /// Returns the DPD interval in seconds.
    pub(super) fn liveness(&mut self, get: OptionLookup<'_>, key: &str) -> Option<u64> {
        self.first(get, &[key], seconds).map(|(_, delay)| delay.min(DPD_S_MAX))
    }

    /// Clamps an imported value to Holdfast's limits, and adds a remark if it changes. 0 means no
    /// limit and becomes `most`.
    fn bounded(&mut self, key: &str, value: u64, least: u64, most: u64) -> u64 {
        let meant = if value == 0 { most } else { value };
        let taken = meant.clamp(least, most);
        if taken != value {
            self.remark(format!(
                "{key} = {value}: changed to {taken}, the nearest value that Holdfast supports"
            ));
        }
        taken
    }

    /// Returns an SA lifetime in seconds from the first of the imported options `keys` that has a
    /// valid value.
    pub(super) fn lifetime(&mut self, get: OptionLookup<'_>, keys: &[&str]) -> Option<u64> {
        let (key, value) = self.first(get, keys, seconds)?;
        Some(self.bounded(key, value, LIFETIME_S_MIN, LIFETIME_S_MAX))
    }

    /// Reads the Child SA lifetimes and the anti-replay window size from an imported configuration.
    pub(super) fn limit_child(
        &mut self,
        get: OptionLookup<'_>,
        keys: &Limits,
        options: &mut Options,
    ) {
        options.child_lifetime_s = self.lifetime(get, keys.time);
        let mut volumes = |keys, least| {
            let (key, value) = self.first(get, keys, volume).filter(|(_, value)| *value > 0)?;
            Some(self.bounded(key, value, least, i64::MAX as u64))
        };
        options.child_lifetime_bytes = volumes(keys.bytes, BYTES_MIN);
        options.child_lifetime_packets = volumes(keys.packets, PACKETS_MIN);
        // A window smaller than Holdfast's default would only drop more packets.
        let window =
            self.first(get, keys.window, volume).filter(|(_, w)| *w == 0 || *w > WINDOW_DEFAULT);
        options.replay_window =
            window.map(|(key, window)| self.bounded(key, window, WINDOW_DEFAULT, WINDOW_MAX));
    }
}

/// A function that looks up an option in a section of the imported file.
type OptionLookup<'a> = &'a dyn Fn(&str) -> Option<&'a str>;

/// The names of the imported options that set each Child SA limit (such as the lifetime), in order
/// of precedence.
pub(super) struct Limits {
    pub(super) time: &'static [&'static str],
    pub(super) bytes: &'static [&'static str],
    pub(super) packets: &'static [&'static str],
    pub(super) window: &'static [&'static str],
}

/// Parses a duration such as `3600`, `60m`, `1h` or `1d` into seconds.
pub(super) fn seconds(text: &str) -> Option<u64> {
    holdfast_config::times::seconds(&text.trim().to_ascii_lowercase())
}

/// Parses a count with an optional binary unit: `500000000`, `1G`, `100 M`.
pub(super) fn volume(text: &str) -> Option<u64> {
    let text = text.trim();
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match text.get(digits.len()..)?.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" | "kb" | "kib" => 1 << 10,
        "m" | "mb" | "mib" => 1 << 20,
        "g" | "gb" | "gib" => 1 << 30,
        "t" | "tb" | "tib" => 1_u64 << 40,
        _ => return None,
    };
    digits.trim().parse::<u64>().ok()?.checked_mul(unit)
}

/// Returns whether the text can be a host name, rather than a keyword such as `%any` or a network.
pub(super) fn is_name(text: &str) -> bool {
    text.contains(char::is_alphabetic) && !text.contains(['%', '/', ':'])
}

/// Returns whether a value in an imported file disables its option.
pub(super) fn is_off(value: &str) -> bool {
    matches!(
        value.trim().to_ascii_lowercase().as_str(),
        "" | "000000" | "no" | "0" | "0s" | "off" | "false" | "never" | "none" | "disabled"
    )
}

pub(super) fn is_on(value: &str) -> bool {
    matches!(value.trim().to_ascii_lowercase().as_str(), "yes" | "1" | "on" | "true" | "enabled")
}

/// Splits a comma-separated list into its non-empty items.
pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_parses_time_and_volume_units() {
        for (text, expected) in [
            ("3600", Some(3600)),
            ("60m", Some(3600)),
            ("1 h", Some(3600)),
            ("1d", Some(86_400)),
            ("x", None),
            ("9", Some(9)),
            ("1y", None),
        ] {
            assert_eq!(seconds(text), expected, "{text}");
        }
        assert_eq!((volume("500000000"), volume("1G")), (Some(500_000_000), Some(1 << 30)));
        assert_eq!(volume("99999999999999999T"), None);
    }

    #[test]
    fn import_merging_two_connections_keeps_the_proposals_of_both_and_the_shorter_lifetime() {
        let one = Options {
            ike: vec!["aes128-sha256-ecp256".to_owned()],
            child_lifetime_s: Some(600),
            esn: Some(Esn::Never),
            ..Options::default()
        };
        let mut both =
            Options { transport: true, child_lifetime_s: Some(900), ..Options::default() };
        both.join(&one);
        assert!(both.transport);
        assert_eq!((both.child_lifetime_s, both.esn, both.ike.len()), (Some(600), None, 3));
        let mut same = one.clone();
        same.join(&one);
        assert_eq!(same, one);
    }
}
