//! Interprets the sections of an `ipsec.conf` as strongSwan or libreswan does.

use super::access::{DropPolicy, Tunnel};
use super::files::Files;
use super::identity::IdentityMatch;
use super::ipsec_syntax::{Resolved, Settings};
use super::options::{self, Place, Setting};
use super::proposals::{self, Esn, Protocol};
use super::ranges::{self, Addresses, Selector};
use super::resources::{Pool, Resources, Revocation};
use super::sides::{Dialect, Gateway, LEFT, Sides};
use super::source::{
    AuthMethod, End, IKEV1_TOO, Limits, NO_IKEV1, Obstacle, Source, Uniqueness, is_name, is_off,
    is_on, items,
};
use holdfast_ike::{Identity, Start};
use std::net::IpAddr;

const LIMITS: Limits = Limits {
    time: &["lifetime", "keylife", "salifetime", "ipsec-lifetime"],
    bytes: &["lifebytes", "ipsec-max-bytes"],
    packets: &["lifepackets", "ipsec-max-packets"],
    window: &["replay-window"],
};

/// The prefixes of libreswan's keywords for the addresses of a peer behind a NAT.
const VIRTUAL: &[&str] = &["vhost:", "vnet:", "%no", "%priv", "%all", "%v4:", "%v6:"];

/// The number of characters of an unsupported raw public key that the importer quotes in its
/// explanation.
const KEY_SHOWN: usize = 16;

/// The values of `auto` with which strongSwan or libreswan loads a section of `ipsec.conf`.
const LOADED: &[&str] = &["add", "route", "start", "up", "ondemand", "keep"];

/// Returns whether strongSwan or libreswan loads a `conn` or `ca` section of `ipsec.conf`.
pub(super) fn is_loaded(settings: &Settings) -> bool {
    settings.get("auto").is_some_and(|auto| LOADED.contains(&auto.as_str()))
}

/// Reads the `config setup` section of an `ipsec.conf` into `all`, which collects the settings that
/// apply to every connection.
pub(super) fn setup(
    settings: &Settings,
    dialect: Dialect,
    all: &mut Source,
    resources: &mut Resources,
) {
    all.uniqueness = match settings.get("uniqueids") {
        None => Some(Uniqueness::Implied),
        Some(value) if is_off(value) => None,
        Some(value) => Some(Uniqueness::Written(format!("uniqueids = {value}"))),
    };
    for (key, value) in settings {
        let label = format!("config setup: {key}");
        Setting { label: &label, ..Setting::new(Place::Setup, key, value) }.report(all);
        let line = format!("{key} = {value}");
        match key.as_str() {
            "strictcrlpolicy" | "crl-strict" if !is_off(value) => {
                all.strict_revocation = Some(line)
            }
            "ocsp-enable" | "ocsp-strict" if is_on(value) => resources
                .revocation_sources
                .push(Revocation { option: line, ..Revocation::default() }),
            "crlcheckinterval" if dialect == Dialect::Libreswan && !is_off(value) => {
                resources
                    .revocation_sources
                    .push(Revocation { option: line, ..Revocation::default() });
            }
            "uniqueids" if value == "keep" => all.report_keep_policy("uniqueids"),
            // With `no`, strongSwan still honours INITIAL_CONTACT, as Holdfast does by default.
            "uniqueids" => {
                all.options.is_never_unique =
                    value == "never" || (dialect == Dialect::Libreswan && is_off(value));
            }
            _ => {}
        }
    }
}

/// Reads the `ca` sections of an `ipsec.conf`, and returns the files of their certificates.
pub(super) fn authorities(
    sections: &[Resolved],
    all: &mut Source,
    resources: &mut Resources,
) -> Vec<String> {
    let loaded = || sections.iter().filter(|it| is_loaded(&it.settings));
    for Resolved { name, settings, .. } in loaded() {
        for (key, value) in settings {
            let label = format!("ca {name}: {key}");
            Setting { label: &label, ..Setting::new(Place::Ca, key, value) }.report(all);
            if key.starts_with("crluri") || key.starts_with("ocspuri") {
                resources.revocation_sources.push(Revocation {
                    option: format!("{label} = {value}"),
                    ca: settings.get("cacert").cloned(),
                    crl_urls: Vec::from_iter(key.starts_with("crluri").then(|| value.clone())),
                });
            }
        }
    }
    loaded().filter_map(|it| it.settings.get("cacert").cloned()).collect()
}

/// The context in which the importer reads the connections of one `ipsec.conf`.
pub(super) struct Reader<'a> {
    pub(super) dialect: Dialect,
    /// The values of the import option `--local`, which identify the gateway's end of each
    /// connection.
    pub(super) local: &'a [String],
    pub(super) listen: Option<&'a str>,
    pub(super) resources: &'a mut Resources,
    pub(super) files: &'a mut Files,
    /// A pseudo-connection that collects the settings and findings for all imported connections.
    pub(super) all: &'a mut Source,
}

impl Reader<'_> {
    /// Returns the connections of an `ipsec.conf` that strongSwan or libreswan would load.
    pub(super) fn connections(self, sections: &[Resolved]) -> Vec<Source> {
        let Self { dialect, local, listen, resources, files, all } = self;
        let (loaded, others): (Vec<_>, Vec<_>) =
            sections.iter().partition(|it| is_loaded(&it.settings));
        for Resolved { name, settings, .. } in others {
            let auto = settings.get("auto").map_or("ignore by default", String::as_str);
            files.left_out.push(format!(
                "conn {name}: auto is {auto}, so the original gateway did not load this connection"
            ));
        }
        let mut gateway = Gateway::new(
            dialect,
            local,
            listen,
            &Vec::from_iter(loaded.iter().map(|it| &it.settings)),
        );
        let read = |Resolved { name, settings, missing }: &Resolved| {
            let mut source = Source::new(name);
            let (sides, guess) = match resources.daemon.is_left_always_local {
                true => (LEFT, None),
                false => {
                    gateway.sides(settings, &mut |name| resources.certificates.has_key(name, files))
                }
            };
            source.is_side_guessed = guess.is_some();
            source.remarks.extend(guess);
            for name in missing {
                let what = format!("also = {name}: that section is missing or nested too deeply");
                source.reject(Obstacle::Kind, what);
            }
            let conn = Conn { settings, dialect, sides };
            conn.read(&mut source, resources);
            match conn.get("type") {
                Some(kind @ ("drop" | "reject")) => {
                    let label = format!("conn {name}: type = {kind}");
                    let tunnel = source.tunnels.pop().unwrap_or_default();
                    all.drop_policies.push(DropPolicy { label, tunnel });
                }
                Some("pass" | "passthrough") => source.tunnels.clear(),
                _ => {}
            }
            source
        };
        loaded.into_iter().map(read).collect()
    }
}

/// One `conn` section of an `ipsec.conf` with everything that it inherits.
struct Conn<'a> {
    settings: &'a Settings,
    dialect: Dialect,
    sides: Sides,
}

impl Conn<'_> {
    /// Returns the value of a `conn` option, if the program that the file is for (strongSwan or
    /// libreswan) knows the option.
    fn get(&self, key: &str) -> Option<&str> {
        let (place, name) = options::of_conn(key);
        self.settings.get(key).map(String::as_str).filter(|_| !self.dialect.lacks(place, name))
    }

    fn of(&self, side: &str, name: &str) -> Option<&str> {
        self.get(&format!("{side}{name}"))
    }

    fn is_libreswan(&self) -> bool {
        self.dialect == Dialect::Libreswan
    }

    fn read(&self, source: &mut Source, resources: &mut Resources) {
        let has_reqid = self.get("reqid").is_some_and(|it| !is_off(it));
        for (key, value) in self.settings {
            let (place, name) = options::of_conn(key);
            if self.dialect.lacks(place, name) {
                let (own, other) = (self.dialect.name(), self.dialect.other().name());
                source.remark(format!(
                    "{key}: not imported, because it is an option of {other} and not of {own}"
                ));
            } else {
                let is_local = key.starts_with(self.sides.local);
                Setting { place, name, label: key, value, is_local, has_reqid }.report(source);
            }
        }
        source.dialect = Some(self.dialect);
        source.options.start = match self.get("auto") {
            Some("start" | "up" | "keep") => Start::Now,
            Some("route" | "ondemand") => Start::OnTraffic,
            _ => Start::Never,
        };
        if self.get("auto") == Some("keep") {
            source.remark("auto = keep: imported like auto = start, so Holdfast does not wait for the peer to \
                initiate first");
        }
        for key in ["dpdaction", "closeaction"] {
            source.restart(key, self.get(key).unwrap_or_default());
        }
        if let Some(value @ ("yes" | "propose" | "permit" | "insist")) = self.get("ppk") {
            let ids =
                self.get("ppk-ids").map(|list| list.split([',', ' ']).map(str::to_owned).collect());
            let (option, is_required) = (format!("ppk = {value}"), value == "insist");
            source.wanted_ppk = Some(super::ppks::Wanted { option, ids, is_required });
        }
        let encapsulation = ["forceencaps", "encapsulation"].map(|key| self.get(key));
        source.options.force_udp = encapsulation.into_iter().flatten().any(is_on);
        self.kind(source);
        source.local = self.end(source, self.sides.local);
        source.remote = self.end(source, self.sides.remote);
        let [local, remote] =
            [self.sides.local, self.sides.remote].map(|side| self.selectors(source, side));
        source.tunnels.push(Tunnel { local, remote });
        self.pools(source, resources);
        self.algorithms(source);
        self.lifetimes(source);
        // Libreswan creates a separate connection for each subnet pair.
        source.options.per_subnet_pair =
            self.get("leftsubnets").or(self.get("rightsubnets")).is_some();
        source.find_peer("auto");
    }

    fn kind(&self, source: &mut Source) {
        for (key, values) in [("keyexchange", &["ikev1"][..]), ("ikev2", &["no", "never"])] {
            if let Some(value) = self.get(key).filter(|value| values.contains(value)) {
                source.reject(Obstacle::Ikev1, format!("{key} = {value}: {NO_IKEV1}"));
            }
        }
        let has_both = match self.dialect {
            Dialect::StrongSwan => matches!(self.get("keyexchange"), None | Some("ike")),
            // Before release 3.28 the default was IKEv1.
            Dialect::Libreswan => {
                self.get("keyexchange").is_none_or(|it| it == "ike")
                    && matches!(self.get("ikev2"), None | Some("permit" | "propose"))
            }
        };
        if has_both {
            source.remark(IKEV1_TOO);
        }
        match self.get("type").unwrap_or("tunnel") {
            "tunnel" => {}
            "transport" => source.options.transport = true,
            other => source.reject(
                Obstacle::Kind,
                format!("type = {other}: Holdfast supports only tunnel and transport mode"),
            ),
        }
    }

    fn end(&self, source: &mut Source, side: &str) -> End {
        let is_local = side == self.sides.local;
        let mut end = End { method: self.authentication(source, side), ..End::default() };
        if self.is_libreswan() && self.of(side, "").is_none() {
            let why = format!("{side} is not set, so libreswan does not load this connection");
            source.reject(Obstacle::Kind, why);
        }
        let hosts = self.of(side, "").unwrap_or("%any");
        // To strongSwan, `%` before a host means that peers may come from other addresses too.
        let loose = hosts.strip_prefix('%').filter(|_| !self.is_libreswan());
        let loose = loose.filter(|host| !host.starts_with("any") && *host != "defaultroute");
        let is_open = loose.is_some() || self.of(side, "allowany").is_some_and(is_on);
        let hosts = loose.unwrap_or(hosts);
        end.addresses = source.addresses(side, hosts, !is_local && !is_open);
        end.hosts = source.hosts(side, hosts, !is_local);
        self.certificates(source, side, &mut end);
        if !is_local && !self.is_libreswan() {
            end.groups =
                source.groups(&format!("{side}groups"), self.of(side, "groups"), end.method);
        }

        let named = self
            .of(side, "id")
            .filter(|id| *id != "%none")
            .map(|id| self.identity(source, side, id, end.method));
        end.is_named = named.is_some();
        end.id_match = if !is_local && end.method.is_eap() {
            let user = self.get("eap-identity").map(|it| {
                if it == "%identity" { IdentityMatch::Anybody } else { IdentityMatch::of(it) }
            });
            source.user(&format!("{side}id"), self.of(side, "id"), named, user)
        } else {
            named.unwrap_or_else(|| self.identity_of_host(hosts))
        };
        // An address without room for a peer belongs to an unnumbered interface, not to a link.
        let is_link = |text: &&str| ranges::range(text).is_some_and(|range| range.span() > 0);
        let link = self.of(side, "interface-ip").or(self.of(side, "vti")).filter(is_link);
        end.links.extend(link.map(str::to_owned));
        end
    }

    fn identity(
        &self,
        source: &mut Source,
        side: &str,
        id: &str,
        method: AuthMethod,
    ) -> IdentityMatch {
        if id == "%fromcert" && method.has_certificate() {
            return IdentityMatch::Anybody;
        }
        if id == "%fromcert"
            && self.is_libreswan()
            && method == AuthMethod::Key
            && side == self.sides.remote
        {
            source.remark(format!(
                "{side}id = %fromcert: imported as any identity, which is what libreswan accepts \
                 from a peer without a certificate"
            ));
            return IdentityMatch::Anybody;
        }
        if self.is_libreswan() && is_name(id) && !id.contains(['@', '=']) {
            source.remark(format!(
                "{side}id = {id}: imported as a domain name; libreswan may have used that name's \
                 IP address as the identity"
            ));
        }
        // A `%` before an identity only keeps strongSwan from sending it as IDr.
        let is_keyword = id.starts_with("%any") || id == "%fromcert" || self.is_libreswan();
        IdentityMatch::of(id.strip_prefix('%').filter(|_| !is_keyword).unwrap_or(id))
    }

    /// Returns the IKE identity of an `ipsec.conf` connection's end that has no `leftid` or
    /// `rightid`. The identity comes from the value of `left` or `right`.
    fn identity_of_host(&self, hosts: &str) -> IdentityMatch {
        match hosts.parse::<IpAddr>() {
            Ok(address) if !address.is_unspecified() => {
                IdentityMatch::Exactly(Identity::from(address))
            }
            // Libreswan uses the address of a name, which is not known here.
            _ if hosts.starts_with('%') || self.is_libreswan() => IdentityMatch::Anybody,
            _ if hosts.contains(',') => IdentityMatch::Unusable(
                "left or right lists several addresses, so the identity is unknown; set leftid or \
                 rightid",
            ),
            _ => IdentityMatch::of(hosts),
        }
    }

    fn selectors(&self, source: &mut Source, side: &str) -> Vec<Selector> {
        let port = self.of(side, "protoport").unwrap_or_default();
        let line = format!("{side}protoport = {port}");
        if port.ends_with("/1701") || port.ends_with("/l2tp") {
            source.reject(Obstacle::Kind, format!("{line}: L2TP is not supported"));
        }
        let of_end = Selector { addresses: Addresses::OfEnd, filter: source.filter(&line, port) };

        let mut selectors = Vec::new();
        for key in ["subnet", "subnets", "subnetwithin"] {
            let list = self.of(side, key).unwrap_or_default();
            for item in list.split([',', ' ', '{', '}']).filter(|item| !item.is_empty()) {
                if VIRTUAL.iter().any(|word| item.starts_with(word)) {
                    source.remark(format!(
                        "{side}{key}: vhost and vnet ranges are not imported; add the private \
                         addresses of peers behind a NAT to remote_ts"
                    ));
                    selectors.push(of_end);
                } else {
                    selectors.extend(source.selector(&format!("{side}{key}"), item, of_end.filter));
                }
            }
        }
        if selectors.is_empty() {
            selectors.push(of_end);
        }
        selectors
    }

    fn authentication(&self, source: &mut Source, side: &str) -> AuthMethod {
        let is_peer = side == self.sides.remote;
        if let Some(method) = self.of(side, "auth2") {
            let what =
                format!("{side}auth2 = {method}: a second authentication round is not supported");
            source.reject(Obstacle::Kind, what);
        }
        if self.of(side, "autheap") == Some("tls") {
            return AuthMethod::EapTls;
        }
        if let Some(method) = self.of(side, "auth") {
            return source.authenticate(&format!("{side}auth"), method, is_peer);
        }
        let Some(methods) = self.get("authby") else { return AuthMethod::Certificate };
        if !self.is_libreswan() && self.get("leftauth").or(self.get("rightauth")).is_some() {
            source.remark(format!(
                "authby: strongSwan ignores this option if leftauth or rightauth is set, so \
                 {side} uses a certificate"
            ));
            return AuthMethod::Certificate;
        }
        let mut each = methods.split(['|', ',']).map(str::trim);
        if each.clone().count() > 1 && each.any(|method| method == "secret") {
            source.remark(format!(
                "authby = {methods}: only the pre-shared key is imported, so peers cannot use the \
                other authentication methods in this list"
            ));
            return AuthMethod::Key;
        }
        // To strongSwan these words all mean any kind of public key.
        let is_any =
            !self.is_libreswan() && matches!(methods, "rsa" | "rsasig" | "ecdsa" | "ecdsasig");
        source.authenticate("authby", if is_any { "pubkey" } else { methods }, is_peer)
    }

    fn certificates(&self, source: &mut Source, side: &str, end: &mut End) {
        for key in ["rsasigkey", "rsasigkey2", "sigkey", "ecdsakey", "eddsakey", "pubkey", "ckaid"]
        {
            let is_used = |value: &&str| {
                *value != "%cert" && *value != "%none" && end.method.has_certificate()
            };
            if let Some(value) = self.of(side, key).filter(is_used) {
                let value: String = value.chars().take(KEY_SHOWN).collect();
                let what = format!(
                    "{side}{key} = {value}: raw public keys and keys that are selected by \
                     CKAID are not supported; use certificate files"
                );
                source.reject(Obstacle::Certificates, what);
            }
        }
        end.certificates =
            self.of(side, "cert").into_iter().flat_map(items).map(str::to_owned).collect();
        let ca = match self.of(side, "ca") {
            Some("%same") => {
                self.of(self.sides.local, "ca").filter(|ca| *ca != "%same").or_else(|| {
                    end.has_our_issuer = self.is_libreswan();
                    None
                })
            }
            ca => ca.filter(|ca| *ca != "%any"),
        };
        end.cas.extend(ca.map(str::to_owned));
    }

    /// Reads the pools of virtual IP addresses of an `ipsec.conf` connection. Such pools have no
    /// names, so the text of their addresses serves as the name.
    fn pools(&self, source: &mut Source, resources: &mut Resources) {
        let Sides { local, remote } = self.sides;
        // To libreswan, `sourceip` is only the address from which the host itself sends.
        let pool = if self.is_libreswan() { "addresspool" } else { "sourceip" };
        let list = self.of(remote, pool);
        for (side, name) in [(local, pool), (local, "modecfgclient"), (remote, "modecfgserver")] {
            // strongSwan does not ask for an address if it gives one.
            if let Some(value) =
                self.of(side, name).filter(|value| !is_off(value) && list.is_none())
            {
                let what = format!(
                    "{side}{name} = {value}: Holdfast cannot request a virtual IP address \
                     from its peer"
                );
                source.reject(Obstacle::VirtualAddresses, what);
            }
        }
        if let Some(value) = self.of(local, "sourceip").filter(|value| !is_off(value)) {
            if self.is_libreswan() {
                source.remark(format!(
                    "{local}sourceip = {value}: ignored, because this option only sets the source \
                     address of the host's own packets"
                ));
            } else if list.is_some() {
                source.remark(format!(
                    "{local}sourceip = {value}: ignored, because strongSwan reads {remote}sourceip as a pool; \
                     if the file is libreswan's, import with --dialect libreswan"
                ));
            }
        }
        let lists = [
            self.of(remote, "dns"),
            self.get("modecfgdns"),
            self.get("modecfgdns1"),
            self.get("modecfgdns2"),
        ];
        let Some(list) = list else {
            if let Some(servers) = lists.into_iter().flatten().next() {
                source.remark(format!(
                    "DNS server {servers}: left out, because Holdfast sends DNS servers only with \
                     an address from a pool"
                ));
            }
            return;
        };
        let mut dns: Vec<IpAddr> = Vec::new();
        for item in lists
            .into_iter()
            .flatten()
            .flat_map(|list| list.split([',', ' ']))
            .filter(|it| !it.is_empty())
        {
            match item.parse() {
                Ok(address) => dns.push(address),
                Err(_) => source.remark(format!(
                    "DNS server {item}: left out, because it is not an IP address"
                )),
            }
        }
        let joined = items(list).collect::<Vec<_>>().join(", ");
        for item in items(list) {
            let addresses = ranges::pool(item);
            if addresses.is_none() {
                let what = format!(
                    "{remote}{pool} = {item}: only address ranges and prefixes can be \
                     imported; add a [[pool]] with name = \"{joined}\", and uncomment the section"
                );
                source.reject(Obstacle::VirtualAddresses, what);
            }
            // A refused pool is recorded without addresses, so that it is not also reported as
            // missing.
            let addresses = addresses.into_iter().collect();
            let new = || Pool { name: item.to_owned(), addresses, dns: dns.clone() };
            if resources.pools.entry(item.to_owned()).or_insert_with(new).dns != dns {
                source.remark(format!(
                    "the pool {item} is shared with an earlier connection that has different DNS servers; clients of \
                     both connections get the earlier connection's DNS servers"
                ));
            }
        }
        source.pools = Some(joined);
    }

    fn algorithms(&self, source: &mut Source) {
        let read = |list: &str, protocol: Protocol| match self.dialect {
            // strongSwan appends its defaults to a list.
            Dialect::StrongSwan => proposals::read(list, protocol, true),
            Dialect::Libreswan => proposals::read_libreswan(list, protocol),
        };
        if let Some(list) = self.get("ike") {
            let proposals = read(list, Protocol::Ike);
            source.propose("ike", list, &proposals);
            source.options.ike = proposals.taken;
        }
        for key in ["esp", "phase2alg"] {
            if let Some(list) = self.get(key) {
                let proposals = read(list, Protocol::Esp);
                source.propose(key, list, &proposals);
                (source.options.esp, source.options.esn) = (proposals.taken, proposals.esn);
            }
        }
        match self.get("esn") {
            Some("yes") => source.options.esn = Some(Esn::Require),
            Some("no") => source.options.esn = Some(Esn::Never),
            _ => {}
        }
        if self.is_libreswan()
            && self.get("pfs").is_some_and(is_off)
            && proposals::remove_groups(&mut source.options.esp)
        {
            source.remark(
                "pfs = no: the Diffie-Hellman groups of ESP are left out, because libreswan \
                 ignored them",
            );
        }
        if self.is_libreswan()
            && self.get("pfs").is_none_or(is_on)
            && !proposals::require_pfs(&source.options.esp)
        {
            source.weaker.push(
                "pfs = yes: rekeying without PFS is accepted; to require PFS, add a \
                 Diffie-Hellman group to each of esp_proposals"
                    .to_owned(),
            );
        }
    }

    fn lifetimes(&self, source: &mut Source) {
        let get = |key: &str| self.get(key);
        source.options.ike_lifetime_s = source.lifetime(&get, &["ikelifetime"]);
        let mut options = std::mem::take(&mut source.options);
        source.limit_child(&get, &LIMITS, &mut options);
        if self.is_libreswan() || get("dpdaction").is_some_and(|action| !is_off(action)) {
            options.liveness_s = source.liveness(&get, "dpddelay");
        } else if get("dpdaction").is_some() {
            options.liveness_s = Some(0);
        }
        source.options = options;
    }
}
