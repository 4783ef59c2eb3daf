//! The abilities of VPN clients, and the settings with which a client will fail.
//!
//! Client profiles, the configuration check, `holdfast user add` and the commands that change
//! certificates or connections all consult this one table.

mod algorithms;
mod table;

pub use algorithms::SelectedAlgorithms;
pub use table::{ANDROID, APPLE, BUILT_IN, NETWORK_MANAGER, STRONGSWAN, STRONGSWAN_APP, WINDOWS};

use algorithms::SupportedAlgorithms;
use holdfast_api::quoted;
use holdfast_ike::{Connection, LocalAuth, RemoteAuth};
use holdfast_pki::KeyType;
use std::collections::BTreeMap;

/// The abilities of one VPN client.
#[derive(Debug)]
pub struct Abilities {
    /// The client's name in messages.
    pub name: &'static str,
    /// The types of the gateway's key whose signatures the client verifies.
    gateway_keys: &'static [KeyType],
    /// The client's algorithms, or `None` if its profile repeats the gateway's proposals.
    algorithms: Option<SupportedAlgorithms>,
    /// Whether the client can offer a Diffie-Hellman group when it rekeys a Child SA.
    has_pfs: bool,
    /// Whether the client looks only for an ECDSA certificate of its own if IKE uses an ECP group.
    ties_group_to_key: bool,
    user_names: NameEncoding,
    /// The name in its own certificate that the client can send as its IKE identity.
    pub certificate_name: CertificateName,
    /// Whether the client supports pre-shared keys.
    pub has_psk: bool,
    /// Whether the client supports EAP-TLS.
    pub has_eap_tls: bool,
    /// Whether the client always requests a virtual IP address.
    pub needs_pool: bool,
    /// Whether the client's profile can contain a password.
    pub imports_password: bool,
}

/// The encoding of the user name in a client's MSCHAPv2 response.
#[derive(Debug, Clone, Copy)]
enum NameEncoding {
    Utf8,
    /// The machine's ANSI code page. The EAP identity is in UTF-8.
    CodePage,
    /// ASCII, with `?` for every other character. The EAP identity is empty.
    Ascii,
}

/// A kind of name in a client's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CertificateName {
    /// The subject.
    Subject,
    /// A subjectAltName.
    Alternative,
    /// The subject or a subjectAltName.
    Any,
}

/// A setting of the gateway with which a client fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Obstacle {
    /// The client cannot verify any certificate of the gateway. One of them has this type of key.
    GatewayKey(KeyType),
    /// The client supports no IKE proposal.
    IkeProposals,
    /// The client supports no ESP proposal.
    EspProposals,
    /// The connection requires PFS, which the client lacks.
    Pfs,
    /// The client may not use its RSA certificate with any allowed group.
    EllipticGroup,
    /// The client would need algorithms that only its older versions have.
    WeakAlgorithms,
}

impl Obstacle {
    /// Returns the fault, as a sentence about `clients`, and the fix.
    #[must_use]
    pub fn describe(self, clients: &str) -> (String, &'static str) {
        const ADD_PROPOSAL: &str = "add a proposal that the client supports; see docs/peers.md";
        let (what, remedy) = match self {
            Self::GatewayKey(key) => {
                let what =
                    format!("{clients} cannot verify the gateway's {} certificate", key.name());
                return (what, "add a [[credential]] with an RSA key for the same name");
            }
            Self::IkeProposals => ("can use none of the connection's ike_proposals", ADD_PROPOSAL),
            Self::EspProposals => ("can use none of the connection's esp_proposals", ADD_PROPOSAL),
            Self::WeakAlgorithms => {
                ("would need SHA-1 or modp1024, which its recent versions lack", ADD_PROPOSAL)
            }
            Self::Pfs => (
                "will lose the tunnel at a rekey or a change of network, because the connection requires PFS",
                "add a proposal without a Diffie-Hellman group to esp_proposals",
            ),
            Self::EllipticGroup => (
                "may need an ECDSA machine certificate with the groups in ike_proposals, but the CA has an RSA key",
                "add modp2048 to ike_proposals",
            ),
        };
        (format!("{clients} {what}"), remedy)
    }
}

impl Abilities {
    /// Returns the reasons why the client fails on `connection`, where the gateway can present
    /// certificates with these `keys`.
    pub fn obstacles(
        &self,
        connection: &Connection,
        keys: &[KeyType],
    ) -> impl Iterator<Item = Obstacle> + use<> {
        let can_verify = keys.iter().any(|key| self.gateway_keys.contains(key));
        let key = keys.iter().min().filter(|_| !can_verify).copied().map(Obstacle::GatewayKey);
        let can_connect = connection.pool.is_some() || !self.needs_pool;
        key.into_iter().chain(self.algorithm_obstacle(connection).filter(|_| can_connect))
    }

    /// Returns whether the client supports the connection's authentication methods.
    #[must_use]
    pub fn can_authenticate(&self, connection: &Connection) -> bool {
        let is_certified = connection.local_auth == LocalAuth::Certificate;
        match connection.remote_auth {
            RemoteAuth::Psk => self.has_psk && !is_certified,
            RemoteAuth::EapTls(_) => self.has_eap_tls,
            RemoteAuth::Eap(_) | RemoteAuth::Certificate(_) => is_certified,
        }
    }

    /// Returns a warning if the client cannot send the user's `name` as it is. For a local user, the
    /// gateway then takes the name from the client's identity, which a RADIUS server may not do.
    #[must_use]
    pub fn name_warning(&self, name: &str, is_local: bool) -> Option<String> {
        let consequence = match self.user_names {
            _ if name.is_ascii() => return None,
            NameEncoding::Utf8 => return None,
            _ if !is_local => "may fail to log in".to_owned(),
            NameEncoding::CodePage => {
                "may fail to log in if its ANSI code page lacks one of them".to_owned()
            }
            NameEncoding::Ascii => format!("can log in only with the IPSec identifier @@{name}"),
        };
        Some(format!(
            "the name {} has characters outside ASCII, so {} {consequence}",
            quoted(&name),
            self.name
        ))
    }
}

/// Returns the faults and the fixes for the built-in clients that will fail on `connection`, where
/// the gateway can present certificates with these `keys`.
#[must_use]
pub fn built_in_failures(connection: &Connection, keys: &[KeyType]) -> Vec<(String, &'static str)> {
    let mut affected = BTreeMap::<Obstacle, Vec<&str>>::new();
    for client in BUILT_IN.into_iter().filter(|it| it.can_authenticate(connection)) {
        for obstacle in client.obstacles(connection, keys) {
            affected.entry(obstacle).or_default().push(client.name);
        }
    }
    let describe = |(obstacle, names): (Obstacle, Vec<&str>)| {
        let names = names.join(" and ").replacen(" and ", ", ", names.len().saturating_sub(2));
        obstacle.describe(&format!("connection {}: {names}", quoted(&connection.name)))
    };
    affected.into_iter().map(describe).collect()
}
