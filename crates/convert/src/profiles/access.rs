//! Collects the settings that a client needs to use a connection.

use super::Unusable;
use super::quote::plain;
use holdfast_api::quoted;
use holdfast_cluster::SettingMap;
use holdfast_config::Traffic;
use holdfast_config::machine::UNKNOWN_ADDRESS;
use holdfast_config::shared::{config_of, text_of};
use holdfast_crypto::SecretBytes;
use holdfast_eap::Offer;
use holdfast_ike::{Connection, Identity, LocalAuth, RemoteAuth};
use holdfast_ipsec::AddressRange;
use holdfast_packet::udp::PORT_NAT_TRAVERSAL;
use holdfast_pki::{CertificateInfo, KeyType, Name, to_pem};
use std::collections::BTreeSet;
use std::net::IpAddr;
use toml::{Table, Value};

/// The operator's choices for a client profile.
#[derive(Debug, Default)]
pub struct ProfileOptions {
    /// The server name or address that clients connect to, instead of the one derived from the
    /// settings.
    pub server: Option<String>,
    /// The user whom the VPN client profile is for, if the connection serves several users.
    pub user: Option<String>,
    /// Whether to include the pre-shared key in the profile.
    pub with_key: bool,
    /// The user's password in UTF-8, to include in the profile.
    pub password: Option<SecretBytes>,
    /// If the device is to connect on demand, the names of the Wi-Fi networks on which it
    /// disconnects instead.
    pub on_demand: Option<Vec<String>>,
    /// A PKCS#12 bundle with the user's certificate and private key, to include in the profile.
    pub user_certificate: Option<SecretBytes>,
}

/// The combination of authentication methods of the client and the gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AuthMethod {
    /// Both sides use the pre-shared key.
    Key,
    /// Both sides use certificates.
    Certificate,
    /// The gateway uses a certificate, and the user logs in with EAP.
    Password,
    /// The gateway uses a certificate, and the user logs in with EAP-TLS.
    Tls,
    /// A combination of client and gateway authentication methods that only strongSwan supports.
    Mixed,
}

/// The settings that a VPN client needs to use a connection.
#[derive(Debug)]
pub struct ClientSettings {
    pub(super) connection: Connection,
    pub(super) method: AuthMethod,
    /// The name or address that the VPN client connects to.
    pub(super) server: String,
    /// The gateway's IKE identity.
    pub(super) identity: Identity,
    /// The certificates that the gateway may present to the VPN client for its IKE identity.
    shown: Vec<CertificateInfo>,
    /// The UDP port for NAT traversal, if it is not 4500.
    pub(super) port: Option<u16>,
    /// The user's identity as text, if it is known and has a text form.
    pub(super) user: Option<String>,
    /// The user's IKE identity, if it is known.
    pub(super) user_identity: Option<Identity>,
    pub(super) key: Option<SecretBytes>,
    pub(super) password: Option<SecretBytes>,
    pub(super) on_demand: Option<Vec<String>>,
    pub(super) user_certificate: Option<SecretBytes>,
    /// The IKE and ESP proposals as the operator wrote them. A list is empty if the option is not
    /// set.
    pub(super) ike: Vec<String>,
    pub(super) esp: Vec<String>,
    /// Whether the connection has no `local_ts`, so that its networks change with the services.
    pub(super) follows_services: bool,
    common: Vec<IpAddr>,
    /// The faults that `config check` finds in the connection, for example that no peer can match it.
    pub(super) faults: Vec<String>,
}

impl ClientSettings {
    /// Derives the client settings for the connection `name` from the cluster-wide settings.
    /// Digests may replace secrets in `settings`, unless the profile is to include the pre-shared
    /// key.
    ///
    /// # Errors
    /// Fails if there is no such connection, or if no client could connect with the choices in
    /// `options`.
    pub fn new(
        settings: &SettingMap,
        name: &str,
        options: &ProfileOptions,
    ) -> Result<Self, Unusable> {
        let config = config_of(settings).map_err(|problems| {
            let first = problems.first().map(ToString::to_string).unwrap_or_default();
            Unusable::new(
                format!("the configuration is not valid: {first}"),
                "fix the errors that `holdfast config check` reports",
            )
        })?;
        let faults = config
            .warnings
            .iter()
            .filter(|it| it.is_in_status && it.connection.as_deref() == Some(name));
        let faults =
            faults.map(|it| format!("{}; {}", it.problem.what, it.problem.remedy)).collect();

        let Some(config) = config.traffic else {
            let what = "this member is a witness, which has no connections";
            return Err(Unusable::new(what, "run the command on a member that is not a witness"));
        };
        let connection = find(&config, name)?;
        for text in [Some(&connection.name), options.server.as_ref(), options.user.as_ref()] {
            plain(text.map_or("", String::as_str))?;
        }
        let method = method_of(&connection);
        let shown = shown(settings, &[])?;
        let (server, identity) = server(&config, &connection, &shown, options.server.as_deref())?;
        let shown = presented(&connection, &shown, &identity);
        let (user, user_identity) = user(&connection, options.user.as_deref())?;
        let port = config.ike.nat_traversal_port;
        if options.with_key && connection.psk.is_empty() {
            let what = format!("connection {} has no pre-shared key", quoted(&name));
            return Err(Unusable::new(what, "omit --with-key"));
        }
        if options.password.is_some() && !matches!(connection.remote_auth, RemoteAuth::Eap(_)) {
            let what = format!("connection {} has no password logins", quoted(&name));
            return Err(Unusable::new(what, "omit --with-password"));
        }
        Ok(Self {
            method,
            server,
            identity,
            shown,
            port: (port != PORT_NAT_TRAVERSAL).then_some(port),
            user,
            user_identity,
            key: options.with_key.then(|| connection.psk.clone()),
            password: options.password.clone(),
            on_demand: options.on_demand.clone(),
            user_certificate: options.user_certificate.clone(),
            ike: words(settings, name, "ike_proposals"),
            esp: words(settings, name, "esp_proposals"),
            follows_services: words(settings, name, "local_ts").is_empty(),
            common: config.addresses.common_addresses().collect(),
            connection,
            faults,
        })
    }

    /// Selects a local user, so that many profiles need only one reading of the configuration.
    ///
    /// # Errors
    /// Fails if the connection does not accept the name.
    pub fn set_user(&mut self, name: &str, password: Option<&str>) -> Result<(), Unusable> {
        (self.user, self.user_identity) = user(&self.connection, Some(name))?;
        self.password = password.map(|it| it.as_bytes().into());
        Ok(())
    }

    /// Returns the networks that the client reaches through the tunnel.
    pub(super) fn networks(&self) -> impl Iterator<Item = AddressRange> {
        self.connection.local_ts.iter().map(|selector| selector.addresses)
    }

    /// Returns whether all IPv4 traffic goes through the tunnel.
    pub(super) fn is_for_everything(&self) -> bool {
        self.networks().any(|range| matches!(range, AddressRange::V4(..)) && is_everything(&range))
    }

    /// Returns whether the tunnel leads only to the cluster's own virtual IP addresses, which
    /// clients connect to.
    pub(super) fn reaches_only_the_gateway(&self) -> bool {
        self.networks().all(|range| range.span() == 0 && self.common.contains(&range.first()))
    }

    /// Returns whether the VPN user authenticates with a certificate.
    pub(super) const fn user_has_certificate(&self) -> bool {
        matches!(self.method, AuthMethod::Certificate | AuthMethod::Tls)
    }

    /// Returns whether the gateway authenticates with a certificate.
    pub(super) fn gateway_uses_certificate(&self) -> bool {
        self.connection.local_auth == LocalAuth::Certificate
    }

    /// Returns the name that devices display. It includes the server, because many gateways have a
    /// connection of the same name.
    pub(super) fn display_name(&self) -> String {
        format!("{}@{}", self.connection.name, self.server)
    }

    pub(super) fn key_types(&self) -> Vec<KeyType> {
        self.shown.iter().map(CertificateInfo::key_type).collect()
    }

    /// Returns the CA certificates that clients must trust, in DER. Some clients read only the
    /// first, which is the CA of the preferred certificate.
    pub(super) fn anchors(&self) -> impl Iterator<Item = &[u8]> {
        let mut seen = BTreeSet::new();
        self.shown.iter().filter_map(CertificateInfo::anchor).filter(move |it| seen.insert(*it))
    }

    pub(super) fn authorities_pem(&self) -> String {
        self.anchors().map(to_pem).collect()
    }

    /// Returns the gateway's certificate for clients that support only the classic IKEv2 signature
    /// methods: RSA if available, otherwise ECDSA, and never Ed25519.
    pub(super) fn certificate_for_old_clients(&self) -> Option<&CertificateInfo> {
        let known = self.shown.iter().filter(|it| it.is_rsa() || it.curve_bits().is_some());
        known.min_by_key(|it| !it.is_rsa())
    }

    /// Returns whether a certificate has the server address as a DNS subjectAltName. Windows
    /// requires this even for an IP address.
    pub(super) fn is_server_named(&self) -> bool {
        let name = Name::Dns(self.server.clone());
        self.shown.iter().any(|it| it.names().contains(&name))
    }

    /// Returns the server address for a client that also uses it as the gateway's identity. Fails
    /// if the two differ.
    pub(super) fn only_name(&self) -> Result<&str, Unusable> {
        let Ok(server_address) = self.server.parse::<Identity>();
        if server_address == self.identity {
            return Ok(&self.server);
        }
        let what = format!(
            "this client expects the gateway's identity to be the server address {}, but the \
             identity is {}",
            quoted(&self.server),
            quoted(&self.identity)
        );
        let remedy = match self.gateway_uses_certificate() {
            true => {
                "add the server address to the gateway's certificate, or choose another address \
                 with --server"
            }
            false => {
                "add the server address to local_id in [ike], or choose another address with --server"
            }
        };
        Err(Unusable::new(what, remedy))
    }

    /// Returns whether the connection has a pre-shared key that the VPN client profile does not
    /// include.
    pub(super) fn lacks_key(&self) -> bool {
        self.key.is_none() && !self.connection.psk.is_empty()
    }

    /// Returns the pre-shared key as text, if it is included in the VPN client profile. Fails if
    /// the key is not printable text.
    pub(super) fn typed_key(&self) -> Result<Option<&str>, Unusable> {
        let Some(key) = &self.key else { return Ok(None) };
        typed(key).map(Some).ok_or_else(|| {
            Unusable::new(
                "this client cannot use the pre-shared key, because the key is not a single line \
                 of text",
                "set a printable key with `holdfast connection key`",
            )
        })
    }

    /// Returns whether local users need a password that the profile does not include.
    pub(super) fn lacks_password(&self) -> bool {
        self.password.is_none() && self.has_local_users()
    }

    pub(super) fn has_local_users(&self) -> bool {
        matches!(self.connection.remote_auth, RemoteAuth::Eap(offer) if offer != Offer::Relay)
    }

    /// Returns the password as text, if it is included in the profile.
    pub(super) fn typed_password(&self) -> Result<Option<&str>, Unusable> {
        let Some(password) = &self.password else { return Ok(None) };
        typed(password).map(Some).ok_or_else(|| {
            let what = "this client's profile cannot contain a password with control characters";
            Unusable::new(what, "choose another password")
        })
    }

    /// Returns the user's identity for a client that accepts it only as text.
    pub(super) fn user_text(&self) -> Result<Option<&str>, Unusable> {
        if self.user.is_none() && self.user_identity.is_some() && !self.user_has_certificate() {
            return Err(Unusable::new(
                "this client cannot send the connection's type of remote_id as its identity",
                "set remote_id to a domain name or an e-mail address",
            ));
        }
        Ok(self.user.as_deref())
    }
}

fn typed(secret: &SecretBytes) -> Option<&str> {
    std::str::from_utf8(secret.as_bytes()).ok().filter(|text| !text.chars().any(char::is_control))
}

fn find(config: &Traffic, name: &str) -> Result<Connection, Unusable> {
    let found = config.connections.iter().find(|it| it.name == name);
    found.map(|it| it.ike.clone()).ok_or_else(|| {
        let names: Vec<&str> = config.connections.iter().map(|it| it.name.as_str()).collect();
        let what = format!("there is no connection {}", quoted(&name));
        Unusable::new(what, format!("choose a configured connection: {}", names.join(", ")))
    })
}

/// Returns whether a range covers all IPv4 or all IPv6 addresses.
pub(super) fn is_everything(range: &AddressRange) -> bool {
    range.prefix_length() == Some(0)
}

pub(super) fn method_of(connection: &Connection) -> AuthMethod {
    match (connection.local_auth, &connection.remote_auth) {
        (LocalAuth::Psk, RemoteAuth::Psk) => AuthMethod::Key,
        (LocalAuth::Certificate, RemoteAuth::Certificate(_)) => AuthMethod::Certificate,
        (LocalAuth::Certificate, RemoteAuth::Eap(_)) => AuthMethod::Password,
        (LocalAuth::Certificate, RemoteAuth::EapTls(_)) => AuthMethod::Tls,
        _ => AuthMethod::Mixed,
    }
}

/// Returns the string option `key` of every entry of `list` in the cluster-wide configuration.
fn texts(settings: &SettingMap, list: &str, key: &str) -> Vec<String> {
    let prefix = format!("{list}.");
    let texts = settings.with_prefix(&prefix).filter_map(|(_, setting)| {
        let mut entry: Table = toml::from_str(text_of(setting)).ok()?;
        match entry.remove(key)? {
            Value::String(text) => Some(text),
            _ => None,
        }
    });
    texts.collect()
}

/// Returns the strings in the list option `key` of the connection `name`.
fn words(settings: &SettingMap, name: &str, key: &str) -> Vec<String> {
    let entry = settings.get(&format!("connection.{name}"));
    let entry: Option<Table> = entry.and_then(|entry| toml::from_str(text_of(entry)).ok());
    let list = entry.as_ref().and_then(|entry| entry.get(key)).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Returns every certificate that the gateway may present. `known` are further CAs in DER.
pub(super) fn shown(
    settings: &SettingMap,
    known: &[&[u8]],
) -> Result<Vec<CertificateInfo>, Unusable> {
    let cas = texts(settings, "authority", "certificate");
    let cas: Vec<&[u8]> = known.iter().copied().chain(cas.iter().map(String::as_bytes)).collect();
    let certificates = texts(settings, "credential", "certificate");
    let all = certificates.iter().map(|text| CertificateInfo::new(text.as_bytes(), &cas));
    all.collect::<Result<_, _>>().map_err(|fault| {
        Unusable::new(
            format!("a certificate of a [[credential]] cannot be used: {fault}"),
            "replace that certificate; `holdfast config check` names the file",
        )
    })
}

/// Returns the certificates for `identity`, starting with the one that devices get.
pub(super) fn presented(
    connection: &Connection,
    all: &[CertificateInfo],
    identity: &Identity,
) -> Vec<CertificateInfo> {
    let is_certified = connection.local_auth == LocalAuth::Certificate;
    let mut own: Vec<_> =
        all.iter().filter(|it| is_certified && has_identity(it, identity)).cloned().collect();
    own.sort_by_key(|it| connection.is_for_devices() && !it.is_rsa());
    own
}

fn has_identity(shown: &CertificateInfo, identity: &Identity) -> bool {
    let name = match identity {
        Identity::Fqdn(name) => Name::Dns(name.clone()),
        Identity::Ipv4(address) => Name::Address((*address).into()),
        Identity::Ipv6(address) => Name::Address((*address).into()),
        _ => return false,
    };
    shown.names().contains(&name)
}

/// Returns the address at which a connection's peers reach the gateway, and the gateway's identity.
///
/// # Errors
/// Fails if the connection needs a certificate of the gateway, and none is suitable.
pub fn gateway_of(
    settings: &SettingMap,
    config: &Traffic,
    connection: &Connection,
) -> Result<(String, Identity), Unusable> {
    server(config, connection, &shown(settings, &[])?, None)
}

/// Returns the server address that clients connect to, and the gateway's identity.
pub(super) fn server(
    config: &Traffic,
    connection: &Connection,
    shown: &[CertificateInfo],
    requested: Option<&str>,
) -> Result<(String, Identity), Unusable> {
    let (server, identity) = usual_server(config, connection, shown, requested)?;
    let Some(own) = connection.local_identity.clone() else { return Ok((server, identity)) };
    // Some clients compare the certificate with the address that they connect to.
    let is_address = requested.is_none()
        && connection.local_auth == LocalAuth::Certificate
        && matches!(own, Identity::Fqdn(_) | Identity::Ipv4(_) | Identity::Ipv6(_));
    Ok((if is_address { plain_name(&own) } else { server }, own))
}

/// Returns the server address and the gateway's identity for a connection without `local_id`.
fn usual_server(
    config: &Traffic,
    connection: &Connection,
    shown: &[CertificateInfo],
    requested: Option<&str>,
) -> Result<(String, Identity), Unusable> {
    let requested_identity = requested.and_then(|text| text.parse::<Identity>().ok());
    let own: Vec<&Identity> =
        std::iter::once(&config.ike.local_id).chain(&config.ike.other_local_ids).collect();
    let common = connection.common.unwrap_or(config.addresses.common.into());
    if connection.local_auth == LocalAuth::Psk {
        let known = requested_identity.as_ref().filter(|it| own.contains(it));
        let identity =
            known.or_else(|| own.iter().copied().find(|it| **it == Identity::from(common)));
        let identity = identity.unwrap_or(&config.ike.local_id).clone();
        // A private address is usually behind a NAT. An IKE identity need not lead to the gateway,
        // but one that is in its certificate does, since other clients connect to it.
        let has_public_name = connection.common.is_none()
            && config.addresses.common.is_private()
            && shown.iter().any(|it| has_identity(it, &identity));
        let default = if has_public_name || common == UNKNOWN_ADDRESS {
            plain_name(&identity)
        } else {
            common.to_string()
        };
        return Ok((requested.map_or(default, str::to_owned), identity));
    }
    let is_borne = |identity: &&Identity| shown.iter().any(|it| has_identity(it, identity));
    let is_name = |identity: &&Identity| matches!(identity, Identity::Fqdn(_));
    // Skip wildcard names, because no client can request one.
    let of_certificates =
        shown.iter().flat_map(CertificateInfo::names).find_map(|name| match name {
            Name::Dns(name) if !name.contains('*') => Some(Identity::Fqdn(name.clone())),
            _ => None,
        });
    let borne = || own.iter().copied().filter(is_borne);
    let identity = requested_identity.as_ref().filter(is_borne).or_else(|| borne().find(is_name));
    // A DNS name that spells an IP address is meant for Windows. Other clients expect the address.
    let is_spelled =
        |it: &&Identity| of_certificates.as_ref().map(plain_name) == Some(plain_name(it));
    let identity = identity.or_else(|| borne().find(is_spelled));
    let identity = identity.or(of_certificates.as_ref()).or_else(|| borne().next());
    let identity = identity.cloned().ok_or_else(|| {
        Unusable::new(
            "no certificate of a [[credential]] contains a name that clients could connect to",
            "issue a gateway certificate with the gateway's name as a DNS subjectAltName and the \
             serverAuth usage",
        )
    })?;
    let server_address = requested.map_or_else(|| plain_name(&identity), str::to_owned);
    Ok((server_address, identity))
}

fn plain_name(identity: &Identity) -> String {
    match identity {
        Identity::Fqdn(name) | Identity::Email(name) => name.clone(),
        other => other.to_string(),
    }
}

/// Returns the user of the VPN client profile as text, if there is a text form, and as an identity.
fn user(
    connection: &Connection,
    requested: Option<&str>,
) -> Result<(Option<String>, Option<Identity>), Unusable> {
    let requested_identity = requested.and_then(|text| text.parse::<Identity>().ok());
    let own = match &connection.remote_identity {
        Some(pattern @ Identity::Pattern(_)) => {
            // With EAP, the pattern applies to the name that the login yields, which a RADIUS
            // server or the user's certificate may supply.
            let is_eap =
                matches!(connection.remote_auth, RemoteAuth::Eap(_) | RemoteAuth::EapTls(_));
            if !is_eap && !requested_identity.as_ref().is_some_and(|it| pattern.matches(it)) {
                let what = format!(
                    "the connection accepts only identities that match {}",
                    quoted(&pattern)
                );
                return Err(Unusable::new(what, "name a matching identity with --user"));
            }
            None
        }
        exact => exact.as_ref(),
    };
    if let (Some(requested), Some(own)) = (&requested_identity, own)
        && requested != own
    {
        let what = format!(
            "the connection accepts only the identity {}, but --user names a different \
            identity",
            quoted(&own)
        );
        return Err(Unusable::new(what, "omit --user, or choose another connection"));
    }
    let user_identity = requested_identity.or_else(|| own.cloned());
    let text = match &user_identity {
        _ if requested.is_some() => requested.map(str::to_owned),
        Some(Identity::Fqdn(name) | Identity::Email(name)) => Some(name.clone()),
        Some(address @ (Identity::Ipv4(_) | Identity::Ipv6(_))) => Some(address.to_string()),
        _ => None,
    };
    plain(text.as_deref().unwrap_or_default())?;
    Ok((text, user_identity))
}
