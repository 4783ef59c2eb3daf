//! The table of all options of strongSwan and libreswan, with what the import does about each.
//!
//! The names are those of strongSwan 5.9 and 6.0 (`keywords.txt`, `swanctl.opt`) and of libreswan
//! 3.25 to 5.4. An option that is not in the table is reported as unknown. In `ipsec.conf`, `_` is
//! read as `-`.

use super::source::{Obstacle, Source, is_off};
use Effect::{Harmless, Noted, Restriction, Translated, Unsupported, Weakening, Widening};
use Program::{Both, Libreswan, StrongSwan};
use When::{Is, Off, On};
use std::collections::HashMap;
use std::sync::LazyLock;

/// The number of characters of an option's value that a comment in the imported configuration
/// repeats.
const VALUE_SHOWN: usize = 120;

/// The kind of section in which a strongSwan or libreswan option appears.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Place {
    /// An option in a `conn` section of `ipsec.conf`.
    Conn,
    /// An option with the prefix `left` or `right` in a `conn` section of `ipsec.conf`.
    End,
    /// An option in the `config setup` section of `ipsec.conf`.
    Setup,
    /// An option in a `ca` section of `ipsec.conf`.
    Ca,
    /// An option in a `connections.*` section of `swanctl.conf`.
    Connection,
    /// An option in an authentication round (`connections.*.local*` or `connections.*.remote*`) of
    /// `swanctl.conf`.
    Round,
    /// An option in a Child SA section (`connections.*.children.*`) of `swanctl.conf`.
    Child,
    /// An option in a CA section (`authorities.*`) of `swanctl.conf`.
    Authority,
    /// An option in the `charon` section of `strongswan.conf`. Options that only tune the daemon
    /// are not listed.
    Daemon,
}

/// Whether strongSwan, libreswan or both know an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    Both,
    StrongSwan,
    Libreswan,
}

/// The values of a strongSwan or libreswan option for which leaving it out of the import has an
/// effect. All other values are harmless.
#[derive(Debug, Clone, Copy)]
enum When {
    On,
    Off,
    Is(&'static [&'static str]),
}

#[derive(Debug, Clone, Copy)]
enum Effect {
    /// The importer translates the strongSwan or libreswan option, and reports the values that it
    /// cannot translate.
    Translated,
    /// The option binds the connection to an interface or a mark, which makes it route-based.
    RouteBased,
    /// The option can turn the kernel's IPsec policies off. With a `reqid`, that binds the connection
    /// to a tunnel interface of FreeBSD, as pfSense and OPNsense do.
    Policies,
    /// Leaving the strongSwan or libreswan option out of the import does not affect which peers are
    /// admitted, what they can reach or whether they can connect, beyond what [`super::defaults`]
    /// reports for all connections.
    Harmless,
    /// Leaving the strongSwan or libreswan option out of the imported configuration admits no
    /// additional peers, but the operator may miss its effect.
    Noted(When, &'static str),
    /// Leaving the strongSwan or libreswan option out of the imported configuration admits more
    /// peers or destinations than before.
    Widening(When, &'static str),
    /// Leaving the strongSwan or libreswan option out of the imported configuration lifts a limit on
    /// the algorithms or sessions of the same peers.
    Weakening(When, &'static str),
    /// The strongSwan or libreswan option restricts which peers are admitted, so leaving it out of
    /// the import admits more. It is ignored where it describes the gateway's own end.
    Restriction(&'static str),
    /// The imported connection cannot work without this strongSwan or libreswan option, which
    /// Holdfast lacks.
    Unsupported(When, Obstacle, &'static str),
}

const POLICY: Effect = Restriction("certificate policies are not checked");
const MARKING: Effect = Widening(
    On,
    "Holdfast neither marks packets for a firewall nor restricts a tunnel to an interface",
);
const SCRIPT: Effect = Noted(On, "Holdfast does not run updown scripts");
const COMPRESSION: Effect = Noted(On, "IPComp compression is not supported");
const INACTIVITY: Effect = Noted(On, "Holdfast does not close idle Child SAs");
const PADDING: Effect = Noted(On, "Holdfast does not add TFC padding");
const IKE_DSCP: Effect = Noted(On, "Holdfast does not set a DSCP value on IKE packets");
const TUNNEL: Effect = Noted(
    On,
    "not imported; set the equivalent option in Holdfast's [tunnel] section (see docs/options.md), \
     which applies to all connections",
);
const MOBIKE: Effect = Noted(Off, "Holdfast always lets peers change their address with MOBIKE");
const PORT: Effect = Noted(
    On,
    "Holdfast listens on UDP port 500 and on ike.nat_traversal_port; peers may use any port",
);
const REAUTHENTICATION: Effect =
    Weakening(On, "Holdfast rekeys the IKE SA without making the peer authenticate again");
const NOT_SENT: Effect = Noted(On, "Holdfast does not send this attribute to clients");
const IKEV1_MODE: Effect =
    Noted(On, "aggressive mode is part of IKEv1, which Holdfast does not support");
const PRIORITY: Effect = Noted(
    On,
    "not imported; if several tunnels match a packet, Holdfast prefers the narrowest remote_ts, and \
        then the lowest metric",
);
const EAP_SERVER: Effect = Noted(
    On,
    "not imported; for EAP-TLS, Holdfast uses the gateway's own identity and certificate",
);
const KIND: Effect = Unsupported(On, Obstacle::Kind, "Holdfast does not support this option");

/// The known options of strongSwan and libreswan, with how each is imported. Each row has the names
/// of options, separated by spaces.
#[rustfmt::skip]
const TABLE: &[(Place, Program, Effect, &str)] = &[
    (Place::Conn, Both, Translated, "also auto type keyexchange authby ike esp ikelifetime lifetime keylife dpddelay \
        dpdaction replay-window pfs"),
    (Place::Conn, StrongSwan, Translated, "eap-identity lifebytes lifepackets closeaction"),
    (Place::Conn, Libreswan, Translated, "alsoflip ikev2 phase2alg esn salifetime ipsec-lifetime ipsec-max-bytes \
        ipsec-max-packets modecfgdns modecfgdns1 modecfgdns2"),
    (Place::Conn, Both, Harmless, "fragmentation keyingtries rekeymargin rekeyfuzz dpdtimeout reqid"),
    (Place::Conn, StrongSwan, Harmless, "margintime marginbytes marginpackets modeconfig xauth \
        xauth-identity me-peerid pfsgroup eap"),
    (Place::Conn, Libreswan, Harmless, "accept-redirect-to cisco-unity cisco-split clientaddrfamily \
        connalias debug disablearrivalcheck \
        fake-strongswan ignore-peer-dns ike-frag ikepad ikev1-dpdtimeout initial-contact intermediate iptfs-drop-time \
        iptfs-fragmentation iptfs-init-delay iptfs-max-queue-size iptfs-packet-size iptfs-reorder-window modecfgpull \
        narrowing nat-ikev1-method nat-keepalive nflog nflog-group nic-offload nm-configured \
        pfs-rekey-workaround redirect-to reject-simultaneous-ike-auth remote-peer-type \
        retransmit-interval retransmit-timeout sareftrack send-esp-tfc-padding-not-supported send-no-esp-tfc \
        send-supported-auth-methods send-vendorid sendca session-resumption share-lease tcp-remoteport vti-routing \
        vti-shared x-comment xauthby xauthfail"),
    (Place::Conn, StrongSwan, EAP_SERVER, "aaa-identity"),
    (Place::Conn, Libreswan, PRIORITY, "priority"),
    (Place::Conn, Libreswan, Noted(On, "Holdfast does not follow a peer's redirect"), "accept-redirect"),
    (Place::Conn, Libreswan, Noted(On, "Windows clients that rekey with modp1024 need that group in ike_proposals"), "ms-dh-downgrade"),
    (Place::Conn, Libreswan, Noted(Is(&["ipv6"]), "peers can connect over IPv6 only if [addresses] has common_ipv6"), "connaddrfamily hostaddrfamily"),
    (Place::Conn, Libreswan, Noted(Is(&["pass", "passthrough"]), "Holdfast does not forward traffic in cleartext while the tunnel is down"), "failureshunt negotiationshunt"),
    (Place::Conn, Both, COMPRESSION, "compress"),
    (Place::Conn, Both, PADDING, "tfc"),
    (Place::Conn, Both, Translated, "forceencaps"),
    (Place::Conn, Libreswan, Translated, "encapsulation"),
    (Place::Conn, Both, MOBIKE, "mobike"),
    (Place::Conn, Both, IKEV1_MODE, "aggressive"),
    (Place::Conn, Libreswan, IKEV1_MODE, "aggrmode"),
    (Place::Conn, Both, Noted(Off, "Holdfast always rekeys SAs before their lifetimes end"), "rekey"),
    (Place::Conn, StrongSwan, INACTIVITY, "inactivity"),
    (Place::Conn, StrongSwan, IKE_DSCP, "ikedscp"),
    (Place::Conn, Libreswan, TUNNEL, "decap-dscp encap-dscp nopmtudisc"),
    (Place::Conn, Libreswan, NOT_SENT, "modecfgbanner modecfgwins1 modecfgwins2"),
    (Place::Conn, Libreswan, Noted(On, "not imported; add these domains to the domains option of the [[pool]]"), "modecfgdomain modecfgdomains"),
    (Place::Conn, Libreswan, Noted(On, "not imported; see the options metric and mtu in docs/options.md"), "metric mtu"),
    (Place::Conn, Libreswan, Noted(On, "not imported; set per_worker = true to get a Child SA for each worker"), "clones"),
    (Place::Conn, Libreswan, Noted(On, "Holdfast does not let two peers use the same inner address"), "overlapip"),
    (Place::Conn, Libreswan, Noted(On, "IKE and ESP over TCP are not supported"), "enable-tcp"),
    (Place::Conn, Libreswan, Noted(Off, "Holdfast always requires a peer's certificate to contain the peer's identity"), "require-id-on-certificate"),
    (Place::Conn, Both, REAUTHENTICATION, "reauth"),
    (Place::Conn, Both, Effect::RouteBased, "mark mark-in mark-out"),
    (Place::Conn, Libreswan, Effect::RouteBased, "vti-interface ipsec-interface"),
    (Place::Conn, StrongSwan, Effect::Policies, "installpolicy"),
    (Place::Conn, Libreswan, Widening(On, "Holdfast does not ask PAM whether a peer may connect"), "pam-authorize"),
    (Place::Conn, Libreswan, Widening(On, "Holdfast does not check identities against the DNS"), "dns-match-id"),
    (Place::Conn, Libreswan, Widening(On, "Holdfast does not redirect peers to another gateway; it accepts them \
        itself"), "send-redirect"),
    (Place::Conn, Both, KIND, "ah"),
    (Place::Conn, StrongSwan, KIND, "sha256-96 mediation mediated-by"),
    (Place::Conn, Libreswan, KIND, "sha2-truncbug policy-label sec-label labeled-ipsec iptfs"),
    (Place::Conn, Libreswan, Unsupported(Is(&["ah", "ah+esp"]), Obstacle::Kind, "AH is not supported"), "phase2"),
    (Place::Conn, Libreswan, Translated, "ppk ppk-ids"),

    (Place::End, Both, Translated, "subnet protoport sourceip auth id cert ca rsasigkey"),
    (Place::End, StrongSwan, Translated, "subnetwithin allowany dns auth2 sigkey"),
    (Place::End, Libreswan, Translated, "subnets addresspool autheap modecfgclient modecfgserver rsasigkey2 ecdsakey \
        eddsakey pubkey ckaid"),
    (Place::End, Both, Harmless, "nexthop sendcert"),
    (Place::End, StrongSwan, Harmless, "hostaccess id2 cert2 ca2 groups2"),
    (Place::End, Libreswan, Translated, "interface-ip vti"),
    (Place::End, Libreswan, Harmless, "updown-config username xauthname xauthusername groundhog"),
    (Place::End, Both, SCRIPT, "updown"),
    (Place::End, StrongSwan, SCRIPT, "firewall"),
    (Place::End, Both, PORT, "ikeport"),
    (Place::End, StrongSwan, Translated, "groups"),
    (Place::End, StrongSwan, POLICY, "certpolicy"),
    (Place::End, Libreswan, KIND, "cat"),
    (Place::End, Libreswan, Unsupported(On, Obstacle::Eap, "XAuth is not supported"), "xauthclient xauthserver"),

    (Place::Setup, Both, Translated, "uniqueids strictcrlpolicy crlcheckinterval"),
    (Place::Setup, Libreswan, Translated, "crl-strict ocsp-enable ocsp-strict secretsfile listen"),
    (Place::Setup, Both, Harmless, "interfaces dumpdir klipsdebug plutodebug prepluto postpluto plutostderrlog fragicmp \
        hidetos overridemtu nocrsend nat-traversal keep-alive force-keepalive virtual-private"),
    (Place::Setup, StrongSwan, Harmless, "charondebug cachecrls charonstart plutostart packetdefault pkcs11module \
        pkcs11initargs pkcs11keepstate pkcs11proxy"),
    (Place::Setup, Libreswan, Harmless, "audit-log crl-timeout curl-iface curl-timeout ddos-ike-threshold ddos-mode \
        disable-port-floating dns-resolver dnssec-anchors dnssec-enable dnssec-rootkey-file drop-oppo-null exampledir \
        expire-lifetime expire-shunt-interval force-busy forwardcontrol global-redirect-to ike-socket-bufsize \
        ike-socket-errqueue ikev1-policy ikev1-secctx-attr-type ipsec-interface-managed ipsecdir logappend \
        logfile logip loglimit logstderr logtime max-halfopen-ike myvendorid nflog-all nhelpers nssdir \
        ocsp-cache-max-age ocsp-cache-min-age ocsp-cache-size ocsp-method ocsp-timeout ocsp-trust-name ocsp-trustname \
        ocsp-uri oe perpeerlog perpeerlogdir pluto plutofork plutoopts plutorestartoncrash plutostderrlogtime plutowait \
        protostack rp-filter rundir seccomp secctx-attr-type secctx-attr-value seedbits seeddev shuntlifetime statsbin \
        syslog xfrmlifetime"),
    (Place::Setup, Libreswan, Weakening(Off, "Holdfast accepts IKE over UDP"), "listen-udp"),
    (Place::Setup, Libreswan, PORT, "ikeport nat-ikeport"),
    (Place::Setup, Libreswan, Noted(On, "IKE and ESP over TCP are not supported"), "listen-tcp"),
    (Place::Setup, Libreswan, Widening(On, "Holdfast does not redirect peers to another gateway; it accepts them \
        itself"), "global-redirect"),

    (Place::Ca, StrongSwan, Translated, "also auto cacert crluri crluri1 crluri2 ocspuri ocspuri1 ocspuri2"),
    (Place::Ca, StrongSwan, Harmless, "certuribase ldaphost ldapbase"),

    (Place::Connection, StrongSwan, Translated, "version local_addrs remote_addrs proposals dpd_delay unique rekey_time \
        pools encap"),
    (Place::Connection, StrongSwan, Harmless, "dpd_timeout over_time rand_time mediation_peer pull send_certreq send_cert \
        ocsp keyingtries fragmentation"),
    (Place::Connection, StrongSwan, IKEV1_MODE, "aggressive"),
    (Place::Connection, StrongSwan, MOBIKE, "mobike"),
    (Place::Connection, StrongSwan, PORT, "local_port remote_port"),
    (Place::Connection, StrongSwan, IKE_DSCP, "dscp"),
    (Place::Connection, StrongSwan, Translated, "ppk_id ppk_required"),
    (Place::Connection, StrongSwan, REAUTHENTICATION, "reauth_time"),
    (Place::Connection, StrongSwan, Effect::RouteBased, "if_id_in if_id_out"),
    (Place::Connection, StrongSwan, KIND, "mediation mediated_by"),
    (Place::Connection, StrongSwan, Unsupported(Is(&["force"]), Obstacle::Kind, "Holdfast cannot require childless IKE SAs"), "childless"),
    (Place::Connection, StrongSwan, Unsupported(On, Obstacle::VirtualAddresses, "Holdfast cannot request a virtual IP address from its peer"), "vips"),

    (Place::Round, StrongSwan, Translated, "auth id eap_id certs cacerts ca_id revocation"),
    (Place::Round, StrongSwan, Harmless, "round xauth_id"),
    (Place::Round, StrongSwan, EAP_SERVER, "aaa_id"),
    (Place::Round, StrongSwan, Translated, "groups"),
    (Place::Round, StrongSwan, POLICY, "cert_policy"),
    (Place::Round, StrongSwan, Unsupported(On, Obstacle::Certificates, "raw public keys are not supported; use certificates"), "pubkeys"),

    (Place::Child, StrongSwan, Translated, "local_ts remote_ts esp_proposals rekey_time life_time rekey_bytes life_bytes \
        rekey_packets life_packets mode replay_window per_cpu_sas start_action close_action dpd_action"),
    (Place::Child, StrongSwan, Harmless, "rand_time rand_bytes rand_packets hostaccess \
        policies_fwd_out hw_offload reqid label_mode mark_in_sa"),
    (Place::Child, StrongSwan, PRIORITY, "priority"),
    (Place::Child, StrongSwan, SCRIPT, "updown"),
    (Place::Child, StrongSwan, COMPRESSION, "ipcomp"),
    (Place::Child, StrongSwan, INACTIVITY, "inactivity"),
    (Place::Child, StrongSwan, PADDING, "tfc_padding"),
    (Place::Child, StrongSwan, Noted(On, "Holdfast forwards ICMP errors if the traffic selectors allow them"), "icmp"),
    (Place::Child, StrongSwan, Noted(Off, "not imported; set the equivalent option in Holdfast's [tunnel] section \
        (see docs/options.md), which applies to all connections"), "copy_df copy_ecn"),
    (Place::Child, StrongSwan, Noted(Is(&["in", "yes", "no"]), "not imported; set the equivalent option in \
        Holdfast's [tunnel] section (see docs/options.md), which applies to all connections"), "copy_dscp"),
    (Place::Child, StrongSwan, Effect::RouteBased, "mark_in mark_out if_id_in if_id_out"),
    (Place::Child, StrongSwan, MARKING, "set_mark_in set_mark_out interface"),
    (Place::Child, StrongSwan, Effect::Policies, "policies"),
    (Place::Child, StrongSwan, KIND, "ah_proposals label sha256_96"),

    (Place::Authority, StrongSwan, Translated, "cacert file crl_uris ocsp_uris"),
    (Place::Authority, StrongSwan, Harmless, "cert_uri_base slot module"),
    (Place::Authority, StrongSwan, Noted(On, "a CA certificate on a hardware token cannot be imported"), "handle"),

    (Place::Daemon, StrongSwan, Translated, "dns1 dns2 plugins.attr.dns plugins.stroke.allow_swap \
        plugins.stroke.secrets_file plugins.eap-radius.server plugins.eap-radius.port plugins.eap-radius.secret \
        plugins.eap-radius.accounting plugins.sql.database plugins.attr-sql.database"),
    (Place::Daemon, StrongSwan, PORT, "port port_nat_t"),
    (Place::Daemon, StrongSwan, NOT_SENT, "nbns1 nbns2 plugins.attr.*"),
    (Place::Daemon, StrongSwan, Noted(On, "not imported; set replay_window_packets in each connection that needs an \
        anti-replay window of more than 1024 packets"), "replay_window"),
    (Place::Daemon, StrongSwan, Noted(On, "not imported; see the options mtu and clamp_mss in docs/options.md"), "plugins.kernel-netlink.mtu \
        plugins.kernel-netlink.mss"),
    (Place::Daemon, StrongSwan, Noted(On, "Holdfast does not support this option, so peers that rely on it may fail"), "cisco_flexvpn \
        hash_and_url force_eap_only_authentication accept_private_algs"),
    (Place::Daemon, StrongSwan, Noted(Off, "Holdfast uses RFC 7427 signatures with every peer that announces them"), "signature_authentication"),
    (Place::Daemon, StrongSwan, Noted(Off, "Holdfast refuses certificates with unknown critical extensions"), "x509.enforce_critical"),
    (Place::Daemon, StrongSwan, Noted(On, "not imported, so Holdfast's RADIUS requests differ from strongSwan's; \
        check that the RADIUS server accepts them"), "plugins.eap-radius.eap_start \
        plugins.eap-radius.source plugins.eap-radius.forward.ike_to_radius"),
    (Place::Daemon, StrongSwan, NOT_SENT, "plugins.eap-radius.forward.radius_to_ike"),
    (Place::Daemon, StrongSwan, Weakening(On, "Holdfast does not apply this limit"), "ikesa_limit"),
    (Place::Daemon, StrongSwan, Noted(Is(&["reordered", "relaxed"]), "Holdfast requires certificate subjects to match in full and in order"), "rdn_matching"),
    (Place::Daemon, StrongSwan, Noted(On, "Holdfast sends user names to the RADIUS server without a prefix"), "plugins.eap-radius.id_prefix"),
    (Place::Daemon, StrongSwan, Noted(On, "not imported, so the RADIUS server sees a different NAS-Identifier"), "plugins.eap-radius.nas_identifier"),
    (Place::Daemon, StrongSwan, Weakening(On, "Holdfast accepts peers at every common address"), "interfaces_use interfaces_ignore"),
    (Place::Daemon, StrongSwan, Widening(On, "Holdfast also accepts peers that initiate"), "initiator_only"),
    (Place::Daemon, StrongSwan, Widening(On, "Holdfast has no equivalent of this strongSwan plugin, so it accepts \
        peers that the plugin would have refused"), "plugins.whitelist.enable \
        plugins.ext-auth.script plugins.coupling.file plugins.addrblock.strict"),
    (Place::Daemon, StrongSwan, Weakening(On, "not imported; to end sessions on a Disconnect-Request, set disconnect_port in [[radius]]"), "plugins.eap-radius.dae.enable"),
    (Place::Daemon, StrongSwan, Weakening(On, "Holdfast does not end sessions when the RADIUS server stops answering"), "plugins.eap-radius.close_all_on_timeout"),
    (Place::Daemon, StrongSwan, Weakening(On, "Holdfast accepts all of its TLS 1.2 and 1.3 cipher suites for EAP-TLS"), "tls.cipher \
        tls.key_exchange tls.mac tls.suites tls.ke_group tls.signature"),
    (Place::Daemon, StrongSwan, Weakening(Is(&["1.3"]), "Holdfast also accepts TLS 1.2 for EAP-TLS"), "tls.version_min"),
];

type Index<'a> = HashMap<(Place, &'a str), (Program, Effect)>;

static INDEX: LazyLock<Index<'static>> = LazyLock::new(|| {
    let rows = TABLE.iter().flat_map(|&(place, program, effect, names)| {
        names.split_whitespace().map(move |name| ((place, name), (program, effect)))
    });
    rows.collect()
});

fn find<'a>(place: Place, name: &'a str) -> Option<(Program, Effect)> {
    let index: &Index<'a> = &INDEX;
    index.get(&(place, name)).copied()
}

/// Returns whether strongSwan, libreswan or both know an option.
pub(super) fn program(place: Place, name: &str) -> Option<Program> {
    find(place, name).map(|(program, _)| program)
}

/// Returns the section type and name under which the importer's table of known options lists an
/// option of a `conn` section.
pub(super) fn of_conn(key: &str) -> (Place, &str) {
    match key.strip_prefix("left").or(key.strip_prefix("right")) {
        // `left` and `right` themselves are translated, as `id` is.
        Some("") => (Place::End, "id"),
        Some(name) => (Place::End, name),
        None => (Place::Conn, key),
    }
}

/// An option and its value, as written in a strongSwan or libreswan file.
#[derive(Clone, Copy)]
pub(super) struct Setting<'a> {
    pub(super) place: Place,
    /// The option's name in the table of known strongSwan and libreswan options.
    pub(super) name: &'a str,
    /// The option's name as it is shown in the comments of the imported configuration.
    pub(super) label: &'a str,
    pub(super) value: &'a str,
    /// Whether the imported option describes the gateway's own end of the connection.
    pub(super) is_local: bool,
    /// Whether the option's section also sets a `reqid`.
    pub(super) has_reqid: bool,
}

impl<'a> Setting<'a> {
    pub(super) const fn new(place: Place, name: &'a str, value: &'a str) -> Self {
        Self { place, name, label: name, value, is_local: false, has_reqid: false }
    }

    /// Records in the imported connection `source` what is lost by not importing this strongSwan or
    /// libreswan option.
    pub(super) fn report(self, source: &mut Source) {
        let Self { label, value, .. } = self;
        let applies = |when| match when {
            On => !is_off(value),
            Off => is_off(value),
            Is(values) => values.iter().any(|it| it.eq_ignore_ascii_case(value)),
        };
        let line = || format!("{label} = {}", value.chars().take(VALUE_SHOWN).collect::<String>());
        match find(self.place, self.name).map(|(_, effect)| effect) {
            // The value is not repeated, because it may be a misplaced secret.
            None => source.remark(format!("{label}: unknown option, which was not imported")),
            Some(Noted(when, text)) if applies(when) => source.remark(format!("{label}: {text}")),
            Some(Widening(when, text)) if applies(when) => {
                source.wider.push(format!("{}: {text}", line()));
            }
            Some(Weakening(when, text)) if applies(when) => {
                source.weaker.push(format!("{}: {text}", line()));
            }
            Some(Effect::RouteBased) if applies(On) => {
                source.routing.get_or_insert_default().marker.get_or_insert_with(line);
            }
            Some(Effect::Policies) if applies(Off) && self.has_reqid => {
                source.routing.get_or_insert_default().marker.get_or_insert_with(line);
            }
            Some(Effect::Policies) if applies(Off) => {
                let text = "Holdfast forwards all traffic that matches the traffic selectors";
                source.wider.push(format!("{}: {text}", line()));
            }
            Some(Restriction(text)) if !self.is_local => {
                source.dropped.push(format!("{}: {text}", line()));
            }
            Some(Unsupported(when, kind, text)) if applies(when) => {
                source.reject(kind, format!("{}: {text}", line()));
            }
            Some(_) => {}
        }
    }
}

#[cfg(test)]
pub(super) mod test_support {
    use super::{Harmless, Place, TABLE, Translated};

    /// Returns every known strongSwan and libreswan option with its section type, and a flag that
    /// is set if the importer translates the option or can safely ignore it.
    pub(crate) fn all() -> impl Iterator<Item = (Place, &'static str, bool)> {
        TABLE.iter().flat_map(|&(place, _, effect, names)| {
            let is_quiet = matches!(effect, Translated | Harmless);
            names.split_whitespace().map(move |name| (place, name, is_quiet))
        })
    }
}
