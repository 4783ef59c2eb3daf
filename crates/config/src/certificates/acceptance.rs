//! Reports gateway certificates and algorithms that clients will not accept.
//!
//! The configuration does not say which clients connect, so a finding is only a warning if some
//! client could work.

use crate::Check;
use crate::Traffic;
use crate::clients::built_in_failures;
use crate::read::Problems;
use crate::sections::Offsets;
use holdfast_api::quoted;
use holdfast_ike::{Identity, LocalAuth, RemoteAuth};
use holdfast_member::Connection;
use holdfast_pki::{ChainProblem, Credential, KeyType, Name, Trust};
use std::sync::Arc;

/// Checks the gateway's certificates against its IKE identities and the connections that present
/// them.
pub(crate) fn check(traffic: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    for (connection, offset) in traffic.connections.iter().zip(&places.connections) {
        if connection.is_for_devices() {
            for (what, remedy) in
                built_in_failures(&connection.ike, &key_types(traffic, connection))
            {
                problems.warn(Check::ClientUnsupported, *offset, what, remedy);
            }
        }
    }
    let showing = traffic.connections.iter().zip(&places.connections);
    let showing: Vec<_> = showing.filter(|(it, _)| shows_certificate(it)).collect();
    let Some((_, offset)) = showing.first().filter(|_| !traffic.credentials.is_empty()) else {
        return;
    };
    let named = std::iter::once(&traffic.ike.local_id).chain(&traffic.ike.other_local_ids);
    let mut of_connections = Vec::new();
    for (connection, offset) in
        showing.iter().filter(|it| it.0.local_auth == LocalAuth::Certificate)
    {
        let Some(identity) = &connection.local_identity else { continue };
        if !traffic.credentials.iter().any(|it| has_identity(it, identity)) {
            let what = format!(
                "no certificate has the local_id {identity} of connection {}, so its peers get another identity",
                quoted(&connection.name)
            );
            problems.fault(
                Check::CertificateName,
                **offset,
                what,
                "add a [[credential]] for that name, or correct local_id",
            );
        } else if !of_connections.contains(&identity) {
            of_connections.push(identity);
        }
    }
    let own = named
        .chain(of_connections)
        .cloned()
        .chain(traffic.addresses.common_addresses().map(Identity::from))
        .collect();
    let check = Checker { traffic, own, problems };
    let has_names = check.identities(**offset);
    check.chains(**offset);
    let for_devices = showing.iter().filter(|(it, _)| it.is_for_devices());
    if let Some((connection, offset)) = for_devices.min_by_key(|(it, _)| !is_eap(it)) {
        check.devices(connection, **offset, has_names);
    }
}

/// Returns the types of the keys for the identity that devices ask for, preferably a DNS name.
fn key_types(traffic: &Traffic, connection: &Connection) -> Vec<KeyType> {
    let all = || traffic.credentials.iter().filter(|_| shows_certificate(connection));
    let named = std::iter::once(&traffic.ike.local_id).chain(&traffic.ike.other_local_ids);
    let certified = named.filter(|id| all().any(|it| has_identity(it, id)));
    let usual = certified.min_by_key(|id| !matches!(id, Identity::Fqdn(_)));
    let asked = connection.local_identity.as_ref().or(usual);
    all().filter(|it| asked.is_none_or(|id| has_identity(it, id))).map(|it| it.key_type()).collect()
}

fn shows_certificate(connection: &Connection) -> bool {
    connection.local_auth == LocalAuth::Certificate
        || matches!(connection.remote_auth, RemoteAuth::EapTls(_))
}

fn is_eap(connection: &Connection) -> bool {
    matches!(connection.ike.remote_auth, RemoteAuth::Eap(_) | RemoteAuth::EapTls(_))
}

fn is_wildcard(name: &Name) -> bool {
    matches!(name, Name::Dns(name) if name.contains('*'))
}

/// Returns whether the gateway's certificate has an IP address or a non-wildcard DNS name, by which
/// a VPN client can identify the server.
fn has_server_name(credential: &Credential) -> bool {
    let mut names = credential.names().iter().filter(|name| !is_wildcard(name));
    names.any(|name| matches!(name, Name::Dns(_) | Name::Address(_)))
}

fn has_identity(credential: &Credential, identity: &Identity) -> bool {
    credential.names().iter().any(|name| !is_wildcard(name) && Identity::from(name) == *identity)
}

/// Returns the identity that the gateway sends with a certificate that has none of the configured
/// identities.
fn first_name(credential: &Credential) -> String {
    match credential.names().first() {
        Some(Name::Dns(name)) => name.clone(),
        other => other.map(|name| Identity::from(name).to_string()).unwrap_or_default(),
    }
}

struct Checker<'a, 't> {
    traffic: &'a Traffic,
    /// The gateway's own IKE identities: the values of `local_id`, and the cluster VIPs.
    own: Vec<Identity>,
    problems: &'a Problems<'t>,
}

impl Checker<'_, '_> {
    fn credentials(&self) -> impl Iterator<Item = &Credential> {
        self.traffic.credentials.iter().map(Arc::as_ref)
    }

    fn has_our_name(&self, credential: &Credential) -> bool {
        self.own.iter().any(|identity| has_identity(credential, identity))
    }

    /// Checks the names in the gateway's certificates, and returns whether any of them is one of
    /// its IKE identities.
    fn identities(&self, offset: usize) -> bool {
        let has_names = self.credentials().any(|it| self.has_our_name(it));
        let is_wild = |it: &&Credential| it.names().first().is_some_and(is_wildcard);
        let mut has_wildcard = false;
        for credential in self.credentials().filter(is_wild).filter(|it| !self.has_our_name(it)) {
            has_wildcard = true;
            let what = format!(
                "the certificate for {} is a wildcard certificate: IKE clients compare names exactly, and the \
                 gateway would identify itself with the wildcard",
                quoted(&first_name(credential))
            );
            let remedy = "use a certificate with the gateway's own name as a subjectAltName, and set local_id to that name";
            match has_names || self.credentials().any(has_server_name) {
                true => self.problems.warn(Check::CertificateName, offset, what, remedy),
                false => self.problems.fault(Check::CertificateName, offset, what, remedy),
            }
        }
        if !has_names && !has_wildcard {
            let what = format!(
                "no certificate has a subjectAltName for local_id ({}) or the common address, so the gateway \
                 identifies itself as {}, and peers that expect another name reject the gateway",
                self.traffic.ike.local_id,
                quoted(&self.credentials().next().map(first_name).unwrap_or_default())
            );
            let remedy = "add the name in the certificate to local_id in [ike], or use a certificate for local_id";
            self.problems.warn(Check::CertificateName, offset, what, remedy);
        }
        // Further identities may be meant for the connections with pre-shared keys.
        if has_names && self.traffic.connections.iter().all(shows_certificate) {
            let commons: Vec<_> =
                self.traffic.addresses.common_addresses().map(Identity::from).collect();
            let is_missing = |id: &&Identity| !self.credentials().any(|it| has_identity(it, id));
            for identity in self.own.iter().filter(|id| !commons.contains(id)).filter(is_missing) {
                let what = format!(
                    "no certificate has a subjectAltName for the local_id {identity}, so peers that expect this \
                     name reject the gateway"
                );
                let remedy = "add a [[credential]] for that name, or remove the name from local_id";
                self.problems.warn(Check::CertificateName, offset, what, remedy);
            }
        }
        has_names
    }

    fn chains(&self, offset: usize) {
        let trusts = self.traffic.connections.iter().find_map(|it| match &it.remote_auth {
            RemoteAuth::Certificate(trust) | RemoteAuth::EapTls(trust) => Some(trust),
            _ => None,
        });
        let store = trusts.map(Arc::as_ref).map(Trust::store);
        for credential in self.credentials() {
            let what = match credential.chain_problem(store) {
                Some(ChainProblem::Broken { issuer, unrelated }) => format!(
                    "its issuer \"{issuer}\" is missing, and \"{unrelated}\" in the same file did not issue it"
                ),
                Some(ChainProblem::Incomplete { issuer }) => format!(
                    "the certificate of its issuer \"{issuer}\" is not in the file, so clients that know only the root \
                     CA reject it"
                ),
                None => continue,
            };
            let what = format!(
                "the chain of the certificate for {} has a gap: {what}",
                quoted(&first_name(credential))
            );
            let remedy =
                "append the issuer's certificate to certificate_file of the [[credential]]";
            self.problems.warn(Check::CertificateChain, offset, what, remedy);
        }
    }

    /// Checks the gateway's certificates against what the built-in clients of Windows, Apple and
    /// Android require.
    fn devices(&self, connection: &Connection, offset: usize, has_names: bool) {
        let warn = |what: &str, remedy: &str| {
            self.problems.warn(
                Check::ClientUnsupported,
                offset,
                format!("connection {}: {what}", quoted(&connection.name)),
                remedy,
            );
        };
        // These are the certificates that such a client may be shown.
        let shown: Vec<_> =
            self.credentials().filter(|it| !has_names || self.has_our_name(it)).collect();
        if has_names && !shown.iter().copied().any(has_server_name) {
            let what = "no certificate has a DNS name or an IP address as a subjectAltName, which phones and Macs require";
            let remedy = "use a certificate with the name that users type as a subjectAltName";
            warn(what, remedy);
        }
        for credential in &shown {
            // Without the extension every purpose is allowed, but Windows insists on it.
            if !credential.is_for_servers().unwrap_or(!is_eap(connection)) {
                let what = format!(
                    "the certificate for {} lacks the extended key usage serverAuth, so Windows rejects it, and other built-in clients may reject it too",
                    quoted(&first_name(credential))
                );
                warn(&what, "have the certificate issued again with serverAuth");
            }
        }
        let has_rsa = shown.iter().any(|it| it.is_rsa());
        if !has_rsa && let Some(other) = self.credentials().find(|it| it.is_rsa()) {
            let what = format!(
                "Windows and other clients without RFC 7427 signatures are shown the RSA certificate for {}, which \
                 has none of the names in local_id, so they may reject the gateway",
                quoted(&first_name(other))
            );
            let remedy =
                "add its name to local_id in [ike], or add an RSA certificate for local_id";
            warn(&what, remedy);
        }
    }
}
