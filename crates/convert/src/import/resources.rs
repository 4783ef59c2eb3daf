//! The keys, users, pools, servers and certificates of a configuration, and which of them each
//! connection needs.

use super::certificates::{Authority, Certificates, GatewayCertificate};
use super::files::Files;
use super::identity::{self, IdentityMatch};
use super::keys::Key;
use super::plan::Section;
use super::ranges;
use super::sides::Dialect;
use super::source::{AuthMethod, Obstacle, Source, items};
use super::strongswan_conf::Daemon;
use holdfast_api::quoted;
use holdfast_cluster::limits::CRL_URL_BYTES_MAX;
use holdfast_config::USERS_MAX;
use holdfast_eap::normal_name;
use holdfast_ike::Identity;
use holdfast_ipsec::AddressRange;
use holdfast_pki::check_crl_url;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use zeroize::Zeroizing;

/// A user name and its password, from the imported secrets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct User {
    pub(super) name: String,
    pub(super) password: Zeroizing<String>,
}

/// A pool of addresses that are leased to peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pool {
    pub(super) name: String,
    /// The pool's addresses, as prefixes and ranges.
    pub(super) addresses: Vec<String>,
    pub(super) dns: Vec<IpAddr>,
}

impl Pool {
    /// Returns the DNS servers whose addresses the pool would otherwise lease to peers.
    pub(super) fn reserved(&self) -> Vec<String> {
        let is_leased = |dns: &&IpAddr| self.addresses.iter().any(|it| ranges::leases(it, **dns));
        self.dns.iter().filter(is_leased).map(IpAddr::to_string).collect()
    }
}

/// A RADIUS server from the imported strongSwan configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) secret: Zeroizing<String>,
    pub(super) accounting: bool,
}

/// An option with which strongSwan or libreswan downloaded CRLs or asked OCSP responders.
#[derive(Debug, Default)]
pub(super) struct Revocation {
    /// The option and its value, for messages.
    pub(super) option: String,
    /// The file of the CA that the option is for, or `None` for all CAs.
    pub(super) ca: Option<String>,
    /// The places that have the CA's CRL.
    pub(super) crl_urls: Vec<String>,
}

/// The certificates, keys, users, pools and RADIUS servers of the configuration that is being
/// imported.
#[derive(Default)]
pub(super) struct Resources {
    /// The post-quantum pre-shared keys, each with its ID.
    pub(super) ppks: Vec<(String, Key)>,
    pub(super) keys: Vec<Key>,
    pub(super) users: Vec<User>,
    /// The group of all imported users.
    pub(super) user_group: Option<&'static str>,
    /// The index in `users` of each imported EAP user, by normalized user name.
    user_names: BTreeMap<String, usize>,
    pub(super) pools: BTreeMap<String, Pool>,
    pub(super) daemon: Daemon,
    pub(super) certificates: Certificates,
    pub(super) revocation_sources: Vec<Revocation>,
}

/// The certificates, pools, users and RADIUS servers that the imported connections need.
#[derive(Default)]
pub(super) struct Needed<'a> {
    pub(super) own: Vec<&'a GatewayCertificate>,
    pub(super) cas: Vec<&'a Authority>,
    pub(super) pools: Vec<Pool>,
    pub(super) users: &'a [User],
    pub(super) user_group: Option<&'static str>,
    pub(super) servers: &'a [Server],
}

/// Returns a user's name without a Windows domain, which Holdfast ignores.
fn user_name(identity: &Identity) -> Option<String> {
    identity::written(identity).and_then(|name| name.rsplit('\\').next().map(str::to_owned))
}

/// Returns instructions for the operator on how to export a certificate and its key from
/// libreswan's NSS database to a file.
fn nss_export(nickname: &str) -> String {
    let nickname = nickname.replace('\'', "'\\''");
    format!(
        "libreswan keeps the certificate in its NSS database, so export it with `pk12util -o \
         gateway.p12 -n '{nickname}' -d sql:/var/lib/ipsec/nss` (sql:/etc/ipsec.d in older \
         releases), convert it with `openssl pkcs12 -in gateway.p12 -nodes -out gateway.pem`, "
    )
}

impl Resources {
    /// Adds a user for each identity that an imported password belongs to, or returns which of them
    /// are left out and why.
    pub(super) fn add_users(
        &mut self,
        owners: &[IdentityMatch],
        secret: &[u8],
    ) -> Result<(), String> {
        let password =
            std::str::from_utf8(secret).map_err(|_| "the password is not valid UTF-8")?;
        let names: Vec<String> =
            owners.iter().filter_map(IdentityMatch::exactly).filter_map(user_name).collect();
        if names.is_empty() {
            return Err("the password is not assigned to a specific user name (the name is missing or is a \
                wildcard)".to_owned());
        }
        let mut repeated = Vec::new();
        for name in names {
            match self.user_names.get(&normal_name(&name)).and_then(|at| self.users.get(*at)) {
                Some(known) if known.name == name && *known.password == password => {}
                Some(_) => repeated.push(format!("user {}", quoted(&name))),
                None if self.users.len() >= USERS_MAX => {
                    let why =
                        "there are more users than a configuration can have; use a RADIUS server";
                    return Err(why.to_owned());
                }
                None => {
                    self.user_names.insert(normal_name(&name), self.users.len());
                    self.users.push(User { name, password: Zeroizing::new(password.to_owned()) });
                }
            }
        }
        if repeated.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{}: an earlier user has the same name, apart from case and domain; rename one of the \
             two",
            repeated.join(", ")
        ))
    }

    /// Gives each CA the URL of its CRL, and records the revocation checks that Holdfast lacks.
    pub(super) fn assign_revocation_sources(&mut self) {
        for ca in &mut self.certificates.cas {
            let is_for_ca = |it: &&Revocation| {
                let file = ca.certificate.file_name();
                it.ca.as_ref().is_none_or(|name| Path::new(name).file_name() == file)
            };
            let own: Vec<&Revocation> = self.revocation_sources.iter().filter(is_for_ca).collect();

            // Further URLs of one CA are mirrors of the same list.
            let mut urls = own.iter().filter(|it| it.ca.is_some()).flat_map(|it| &it.crl_urls);
            ca.crl_url = urls.find(|it| check_crl_url(it, CRL_URL_BYTES_MAX).is_ok()).cloned();
            let lost = own.iter().find(|it| it.crl_urls.is_empty() || ca.crl_url.is_none());
            ca.lost_check = lost.map(|it| it.option.clone());
        }
    }

    /// Finds the credentials of both ends of an imported connection, and its address pool.
    pub(super) fn provide(&mut self, source: &mut Source, files: &mut Files) {
        if source.reasons.iter().any(|reason| reason.kind == Obstacle::Ikev1) {
            return;
        }
        if (source.local.method, source.remote.method) == (AuthMethod::EapTls, AuthMethod::EapTls) {
            source.local.method = AuthMethod::Certificate;
            source.remark(
                "the previous gateway authenticated itself with EAP-TLS only; if any Holdfast connection has auth = \
                 \"eap\" or \"radius\", strongSwan clients must accept the gateway's certificate authentication \
                 instead, so set auth = pubkey in the remote section of each strongSwan client",
            );
        }
        let mut own = None;
        if source.local.method.is_eap() {
            let what = "the gateway authenticates to its peer as an EAP client, which Holdfast does not \
             support";
            source.reject(Obstacle::Eap, what);
        } else if source.local.method == AuthMethod::Certificate
            || source.remote.method == AuthMethod::EapTls
        {
            own = self.own_certificate(source, files);
        }
        match source.remote.method {
            AuthMethod::Key => {}
            AuthMethod::Certificate | AuthMethod::EapTls => self.trust(source, own.as_ref(), files),
            AuthMethod::Passwords => self.check_local_users(source),
            AuthMethod::Relay => self.check_radius_servers(source),
        }
        let unused = source.remote.certificates.iter().chain(&source.remote.cas);
        if let Some(name) =
            unused.into_iter().next().filter(|_| !source.remote.method.has_certificate())
        {
            source.dropped.push(format!(
                "{name} is ignored, because peers of this connection do not authenticate with a \
                 certificate"
            ));
        }
        for name in source.pools.clone().iter().flat_map(|list| items(list)) {
            if !self.pools.contains_key(name) {
                let what = format!(
                    "pools = {name}: the pool {name} was not found; add a [[pool]], and \
                     uncomment the section"
                );
                source.reject(Obstacle::VirtualAddresses, what);
            }
        }
    }

    fn own_certificate(
        &mut self,
        source: &mut Source,
        files: &mut Files,
    ) -> Option<GatewayCertificate> {
        let own = self.certificates.choose(
            &source.local.certificates,
            source.local.id_match.exactly(),
            files,
        );
        let nickname = source
            .local
            .certificates
            .first()
            .filter(|_| source.dialect == Some(Dialect::Libreswan));
        let own = own.map_err(|what| {
            let export = nickname.map(|nickname| nss_export(nickname)).unwrap_or_default();
            format!("{what}: {export}add a [[credential]], and uncomment the section")
        });
        let own = own.map_err(|what| source.reject(Obstacle::Certificates, what)).ok()?;
        source.own_certificate = Some(own.name.clone());
        Self::report_certificates(source, &own);
        let is_confirmed =
            source.local.id_match.exactly().is_some_and(|id| own.facts.names.contains(id));
        // strongSwan's starter replaces an identity that the certificate does not contain.
        let is_replaced = source.local.id_match.exactly().is_none()
            || source.dialect == Some(Dialect::StrongSwan);
        if source.local.method == AuthMethod::Certificate && !is_confirmed && is_replaced {
            if let Some(id) = source.local.id_match.exactly().filter(|_| source.local.is_named) {
                source.remark(format!(
                    "the gateway's certificate does not contain the identity {id}, so the gateway \
                     uses the certificate's subject"
                ));
            }
            source.local.id_match =
                IdentityMatch::Exactly(Identity::Distinguished(own.facts.subject.clone()));
            source.certificate_identities =
                own.facts.names.iter().filter_map(identity::written_as_local).collect();
            if let Some(name) = own.facts.names.iter().find(|name| identity::is_wildcard(name)) {
                source.remark(format!(
                    "the gateway's certificate has the wildcard name {name}, \
                    which cannot be a local_id; set local_id in [ike] to the identity that peers \
                    expect"
                ));
            }
        }
        Some(own)
    }

    /// Adds a remark if the original gateway could send certificates other than `own`.
    fn report_certificates(source: &mut Source, own: &GatewayCertificate) {
        if source.local.certificates.len() > 1 {
            source.remark(format!(
                "only the gateway certificate {} is imported; add a [[credential]] for each of the \
                 others",
                own.name
            ));
        }
    }

    fn check_local_users(&self, source: &mut Source) {
        let name = source.remote.id_match.exactly().and_then(user_name);
        if self.users.is_empty() {
            let what =
                "no user with a password was found: add a [[user]], and uncomment the section";
            source.reject(Obstacle::NoKey, what);
        } else if let Some(name) =
            name.filter(|name| !self.user_names.contains_key(&normal_name(name)))
        {
            let what = format!(
                "the connection is for the user {name}, whose password was not found: add a \
                 [[user]], and uncomment the section"
            );
            source.reject(Obstacle::NoKey, what);
        }
    }

    fn check_radius_servers(&self, source: &mut Source) {
        let Daemon { servers, unusable_servers, .. } = &self.daemon;
        match (servers.is_empty(), unusable_servers.first()) {
            (true, None) => source.reject(
                Obstacle::Eap,
                "no RADIUS server was found in strongswan.conf: add a [[radius]] section, and \
                 uncomment the connection",
            ),
            (true, Some(why)) => source.reject(Obstacle::Eap, why),
            (false, Some(why)) => source.remark(format!("left out: {why}")),
            (false, None) => {}
        }
    }

    /// Finds the CAs that issue the peer certificates of an imported connection.
    fn trust(&mut self, source: &mut Source, own: Option<&GatewayCertificate>, files: &mut Files) {
        if self.certificates.cas.is_empty() {
            let what = "no CA certificate for the peers was found: add a [[ca]], and uncomment \
                the section";
            return source.reject(Obstacle::Certificates, what);
        }
        let mut named = source.remote.cas.clone();
        named.extend(
            own.filter(|_| source.remote.has_our_issuer).map(|own| own.facts.issuer.to_string()),
        );
        match self.certificates.cas(&named) {
            Ok(names) => source.cas = names,
            Err(what) => return source.reject(Obstacle::Certificates, what),
        }
        if named.is_empty()
            && source.dialect == Some(Dialect::Libreswan)
            && self.certificates.cas.len() > 1
        {
            source.remark(
                "this connection trusts every imported CA; if libreswan trusted only the \
                 gateway's own CA, name that CA in cas",
            );
        }
        self.pin(source, files);
        self.revocation(source);
    }

    /// Converts an imported connection that pins its peer's certificate into one that requires the
    /// identity in that certificate.
    fn pin(&mut self, source: &mut Source, files: &mut Files) {
        let Some(name) = source.remote.certificates.first().cloned() else { return };
        let list = source.remote.certificates.join(", ");
        source.dropped.push(format!(
            "pinned certificate {list}: Holdfast accepts any certificate with the same identity \
             from a trusted CA"
        ));
        if source.remote.certificates.len() > 1 {
            source.remark(format!(
                "the original connection lists several peer certificates, but remote_id is taken only from {name}; \
                 add a connection for each other certificate that has a different identity"
            ));
        }
        let Some(facts) = self.certificates.facts(&name, files) else {
            if !source.remote.is_named || source.remote.id_match.exactly().is_none() {
                let what = format!(
                    "the peer's certificate {name} was not found: set remote_id to its subject, \
                     and uncomment the section"
                );
                source.reject(Obstacle::Certificates, what);
            }
            return;
        };
        if !self.certificates.cas.iter().any(|ca| ca.facts.subject == facts.issuer) {
            let what = format!(
                "the CA of the peer's certificate {name} was not found: add a [[ca]], and \
                 uncomment the section"
            );
            source.reject(Obstacle::Certificates, what);
        }
        let id_match = &source.remote.id_match;
        let name = facts
            .names
            .iter()
            .find(|name| *id_match != IdentityMatch::Anybody && id_match.admits(name));
        source.remote.id_match =
            IdentityMatch::Exactly(name.cloned().unwrap_or(Identity::Distinguished(facts.subject)));
    }

    fn revocation(&mut self, source: &mut Source) {
        if let Some(path) = self.certificates.unused_crls.first() {
            let path = path.display();
            source.wider.push(format!(
                "{path}: this CRL is a delta CRL, cannot be read or belongs to no imported CA, so \
                 the certificates that it revokes are accepted"
            ));
        }

        let (mut lost, mut unchecked) = (None, None);
        for ca in self.certificates.cas.iter_mut().filter(|it| source.cas.contains(&it.name)) {
            ca.is_strict |= source.strict_revocation.is_some();
            match (&ca.lost_check, &ca.crl_url) {
                (Some(option), Some(_)) => source.weaker.push(format!(
                    "{option}: Holdfast does not use OCSP, so it learns of a revocation only from the CRL"
                )),
                (Some(option), None) => lost = lost.or(Some((option, &ca.name))),
                (None, None) if ca.crl.is_none() => unchecked = unchecked.or(Some(&ca.name)),
                (None, _) => {}
            }
        }

        if let Some((option, name)) = lost {
            source.wider.push(format!(
                "{option}: this revocation check is not imported; set crl_url in the CA {name} to the \
                 HTTP or HTTPS URL of its CRL"
            ));
        }
        match (unchecked, &source.strict_revocation) {
            (Some(name), Some(option)) => source.wider.push(format!(
                "{option}: certificates with an unknown status are accepted until the CA {name} has a \
                 crl_file or a crl_url"
            )),
            (Some(name), None) => source.remark(format!(
                "the CA {name} has no crl_file or crl_url, and Holdfast does not use OCSP; for \
                 revocation, see docs/authentication.md"
            )),
            (None, _) => {}
        }
    }

    /// Returns the addresses of the pools that an imported connection names.
    pub(super) fn pool_ranges(&self, list: &str) -> Vec<AddressRange> {
        self.pool(list).addresses.iter().filter_map(|it| ranges::range(it)).collect()
    }

    /// Merges the address pools that an imported connection names into the single pool that
    /// Holdfast allows.
    fn pool(&self, list: &str) -> Pool {
        let parts = || items(list).filter_map(|name| self.pools.get(name));
        let mut seen = BTreeSet::new();
        let dns = parts()
            .flat_map(|it| &it.dns)
            .chain(&self.daemon.dns)
            .copied()
            .filter(|it| seen.insert(*it));
        Pool {
            name: list.to_owned(),
            addresses: parts().flat_map(|it| &it.addresses).cloned().collect(),
            dns: dns.collect(),
        }
    }

    /// Returns the certificates, pools, users and RADIUS servers that the imported connections
    /// refer to.
    pub(super) fn needed_by<'a>(&'a self, sections: &[&Section]) -> Needed<'a> {
        let any = |is: &dyn Fn(&Section) -> bool| sections.iter().any(|section| is(section));
        let Certificates { own, cas, .. } = &self.certificates;
        let pools: BTreeSet<&String> = sections.iter().filter_map(|it| it.pool.as_ref()).collect();
        Needed {
            own: own
                .iter()
                .filter(|own| any(&|it| it.credential.as_ref() == Some(&own.name)))
                .collect(),
            cas: cas.iter().filter(|ca| any(&|it| it.trusts(&ca.name))).collect(),
            pools: pools.into_iter().map(|list| self.pool(list)).collect(),
            users: if any(&|it| it.methods.1 == AuthMethod::Passwords) { &self.users } else { &[] },
            user_group: self.user_group,
            servers: if any(&|it| it.methods.1 == AuthMethod::Relay) {
                &self.daemon.servers
            } else {
                &[]
            },
        }
    }
}
