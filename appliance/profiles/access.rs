//! A connection as its clients see it.

use super::Unusable;
use super::quote::plain;
use crate::config::Traffic;
use crate::config::shared::{config_of, text_of};
use holdfast_cluster::SettingMap;
use holdfast_crypto::SecretBytes;
use holdfast_ike::{Connection, Identity, LocalAuth, RemoteAuth};
use holdfast_ipsec::AddressRange;
use holdfast_packet::udp::PORT_NAT_TRAVERSAL;
use holdfast_pki::{Name, Shown, to_pem};
use std::collections::BTreeSet;
use std::net::IpAddr;
use toml::{Table, Value};

/// What an operator can say about a profile.
#[derive(Debug, Default)]
pub struct Wish {
    /// What clients are to dial, in place of what the settings tell.
    pub server: Option<String>,
    /// Whose profile it is, where the connection is for several.
    pub user: Option<String>,
    /// Whether the pre-shared key is to be in it.
    pub with_key: bool,
}

/// How both sides prove who they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    /// Both with the key.
    Key,
    /// Both with certificates.
    Certificate,
    /// The user by EAP, after the gateway has shown its certificate.
    Password,
    /// The user with a certificate in EAP-TLS, after the gateway has shown its own.
    Tls,
    /// In any other way.
    Mixed,
}

/// What clients have to be told of a connection.
#[derive(Debug)]
pub struct Access {
    pub(super) connection: Connection,
    pub(super) way: Way,
    /// What is dialled.
    pub(super) server: String,
    /// Whom the gateway proves to be.
    pub(super) identity: Identity,
    /// The certificates it may show for that.
    shown: Vec<Shown>,
    /// The port of ESP in UDP, when it is not the usual one.
    pub(super) port: Option<u16>,
    /// Whose profile it is, as a text, when that is known and is one.
    pub(super) user: Option<String>,
    /// The same as an identity.
    pub(super) who: Option<Identity>,
    pub(super) key: Option<SecretBytes>,
    /// The algorithms in the operator's words, where there are some.
    pub(super) ike: Vec<String>,
    pub(super) esp: Vec<String>,
    common: Vec<IpAddr>,
}

impl Access {
    /// Finds out what the clients of a connection need, from what all members share. Digests may stand for keys there
    /// unless the key is wished for.
    ///
    /// # Errors
    /// When there is no such connection, or nobody could connect as the operator wishes.
    pub fn new(settings: &SettingMap, name: &str, wish: &Wish) -> Result<Self, Unusable> {
        let config = config_of(settings).map_err(|problems| {
            let first = problems.first().map(ToString::to_string).unwrap_or_default();
            Unusable::new(
                format!("the configuration is not valid: {first}"),
                "fix the errors that `holdfast config check` reports",
            )
        })?;
        let Some(config) = config.traffic else {
            let what = "this member is a witness, which has no connections";
            return Err(Unusable::new(what, "run the command on a member that is not a witness"));
        };
        let connection = find(&config, name)?;
        for text in [Some(&connection.name), wish.server.as_ref(), wish.user.as_ref()] {
            plain(text.map_or("", String::as_str))?;
        }
        let way = way_of(&connection);
        let shown = shown(settings, connection.local_auth)?;
        let (server, identity) = server(&config, &connection, &shown, wish.server.as_deref())?;
        let shown = shown.into_iter().filter(|it| bears(it, &identity)).collect();
        let (user, who) = user(&connection, wish.user.as_deref())?;
        let port = config.ike.nat_traversal_port;
        if wish.with_key && connection.psk.is_empty() {
            let what = format!("connection {name:?} has no pre-shared key");
            return Err(Unusable::new(what, "omit --with-key"));
        }
        Ok(Self {
            way,
            server,
            identity,
            shown,
            port: (port != PORT_NAT_TRAVERSAL).then_some(port),
            user,
            who,
            key: wish.with_key.then(|| connection.psk.clone()),
            ike: words(settings, name, "ike_proposals"),
            esp: words(settings, name, "esp_proposals"),
            common: config.addresses.commons().collect(),
            connection,
        })
    }

    /// What is reached through the tunnel.
    pub(super) fn networks(&self) -> impl Iterator<Item = AddressRange> {
        self.connection.local_ts.iter().map(|selector| selector.addresses)
    }

    /// Whether all of IPv4 goes through the tunnel.
    pub(super) fn is_for_everything(&self) -> bool {
        self.networks().any(|range| matches!(range, AddressRange::V4(..)) && is_everything(&range))
    }

    /// Whether nothing but the address that clients dial is behind the tunnel.
    pub(super) fn reaches_only_the_gateway(&self) -> bool {
        self.networks().all(|range| range.span() == 0 && self.common.contains(&range.first()))
    }

    /// Returns whether the user has a certificate.
    pub(super) const fn is_certified(&self) -> bool {
        matches!(self.way, Way::Certificate | Way::Tls)
    }

    /// Whether the gateway shows a certificate.
    pub(super) fn is_shown(&self) -> bool {
        self.connection.local_auth == LocalAuth::Certificate
    }

    /// The certificates of authorities that clients must know, in DER.
    pub(super) fn anchors(&self) -> impl Iterator<Item = &[u8]> {
        let all: BTreeSet<&[u8]> = self.shown.iter().filter_map(Shown::anchor).collect();
        all.into_iter()
    }

    pub(super) fn authorities_pem(&self) -> String {
        self.anchors().map(to_pem).collect()
    }

    /// The gateway's certificate for clients that know only the old signatures: one with RSA if there is any, else with
    /// ECDSA, and never with Ed25519.
    pub(super) fn shown_to_old_clients(&self) -> Option<&Shown> {
        let known = self.shown.iter().filter(|it| it.is_rsa() || it.curve_bits().is_some());
        known.min_by_key(|it| !it.is_rsa())
    }

    /// Whether a certificate has what is dialled as a domain name, as Windows wants it, be it an address.
    pub(super) fn is_server_named(&self) -> bool {
        let name = Name::Dns(self.server.clone());
        self.shown.iter().any(|it| it.names().contains(&name))
    }

    /// What is dialled, for a client that takes it for the gateway's identity as well.
    pub(super) fn only_name(&self) -> Result<&str, Unusable> {
        let Ok(dialled) = self.server.parse::<Identity>();
        if dialled == self.identity {
            return Ok(&self.server);
        }
        let what = format!(
            "this client expects the gateway's identity to be the server address {:?}, but the \
             identity is {:?}",
            self.server,
            self.identity.to_string()
        );
        let remedy = match self.is_shown() {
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

    /// Whether the connection has a key that is not to be in the profile.
    pub(super) fn lacks_key(&self) -> bool {
        self.key.is_none() && !self.connection.psk.is_empty()
    }

    /// The pre-shared key as people type it.
    pub(super) fn typed_key(&self) -> Result<Option<&str>, Unusable> {
        let Some(key) = &self.key else { return Ok(None) };
        let text = std::str::from_utf8(key.as_bytes()).ok();
        let typed = text.filter(|text| !text.chars().any(char::is_control));
        typed.map(Some).ok_or_else(|| {
            Unusable::new(
                "this client cannot use the pre-shared key, because the key is not a single line \
                 of text",
                "set a printable key with `holdfast connection key`",
            )
        })
    }

    /// Whose profile it is, for a client that can say it only as a text.
    pub(super) fn user_text(&self) -> Result<Option<&str>, Unusable> {
        if self.user.is_none() && self.who.is_some() && !self.is_certified() {
            return Err(Unusable::new(
                "this client cannot send the connection's type of remote_id as its identity",
                "set remote_id to a domain name or an e-mail address",
            ));
        }
        Ok(self.user.as_deref())
    }
}

fn find(config: &Traffic, name: &str) -> Result<Connection, Unusable> {
    let found = config.connections.iter().find(|it| it.name == name);
    found.cloned().ok_or_else(|| {
        let names: Vec<&str> = config.connections.iter().map(|it| it.name.as_str()).collect();
        let what = format!("there is no connection {name:?}");
        Unusable::new(what, format!("choose a configured connection: {}", names.join(", ")))
    })
}

/// Whether a range is a whole version of IP.
pub(super) fn is_everything(range: &AddressRange) -> bool {
    range.prefix_length() == Some(0)
}

const fn way_of(connection: &Connection) -> Way {
    match (connection.local_auth, &connection.remote_auth) {
        (LocalAuth::Psk, RemoteAuth::Psk) => Way::Key,
        (LocalAuth::Certificate, RemoteAuth::Certificate(_)) => Way::Certificate,
        (LocalAuth::Certificate, RemoteAuth::Eap(_)) => Way::Password,
        (LocalAuth::Certificate, RemoteAuth::EapTls(_)) => Way::Tls,
        _ => Way::Mixed,
    }
}

/// The entries of a list among the settings, or what one key of theirs says.
fn texts(settings: &SettingMap, list: &str, key: &str) -> Vec<String> {
    let entries = settings.iter().filter(|(name, _)| name.split('.').next() == Some(list));
    let texts = entries.filter_map(|(_, setting)| {
        let mut entry: Table = toml::from_str(text_of(setting)).ok()?;
        match entry.remove(key)? {
            Value::String(text) => Some(text),
            _ => None,
        }
    });
    texts.collect()
}

/// A list of words of a connection.
fn words(settings: &SettingMap, name: &str, key: &str) -> Vec<String> {
    let entry = settings.get(&format!("connection.{name}"));
    let entry: Option<Table> = entry.and_then(|entry| toml::from_str(text_of(entry)).ok());
    let list = entry.as_ref().and_then(|entry| entry.get(key)).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Every certificate that may be shown.
fn shown(settings: &SettingMap, auth: LocalAuth) -> Result<Vec<Shown>, Unusable> {
    if auth == LocalAuth::Psk {
        return Ok(Vec::new());
    }
    let authorities = texts(settings, "authority", "certificate");
    let authorities: Vec<&[u8]> = authorities.iter().map(String::as_bytes).collect();
    let certificates = texts(settings, "credential", "certificate");
    let all = certificates.iter().map(|text| Shown::new(text.as_bytes(), &authorities));
    all.collect::<Result<_, _>>().map_err(|fault| {
        Unusable::new(
            format!("a certificate of a [[credential]] cannot be used: {fault}"),
            "replace that certificate; `holdfast config check` names the file",
        )
    })
}

fn bears(shown: &Shown, identity: &Identity) -> bool {
    let name = match identity {
        Identity::Fqdn(name) => Name::Dns(name.clone()),
        Identity::Ipv4(address) => Name::Address((*address).into()),
        Identity::Ipv6(address) => Name::Address((*address).into()),
        _ => return false,
    };
    shown.names().contains(&name)
}

/// What clients dial, and whom the gateway proves to be.
fn server(
    config: &Traffic,
    connection: &Connection,
    shown: &[Shown],
    wished: Option<&str>,
) -> Result<(String, Identity), Unusable> {
    let wished_identity = wished.map(|text| {
        let Ok(identity) = text.parse::<Identity>();
        identity
    });
    let own: Vec<&Identity> =
        std::iter::once(&config.ike.local_id).chain(&config.ike.other_local_ids).collect();
    let common = connection.common.unwrap_or(config.addresses.common.into());
    if connection.local_auth == LocalAuth::Psk {
        let known = wished_identity.as_ref().filter(|it| own.contains(it));
        let identity =
            known.or_else(|| own.iter().copied().find(|it| **it == Identity::from(common)));
        let identity = identity.unwrap_or(&config.ike.local_id).clone();
        let dialled = wished.map_or_else(|| common.to_string(), str::to_owned);
        return Ok((dialled, identity));
    }
    let is_borne = |identity: &&Identity| shown.iter().any(|it| bears(it, identity));
    let is_name = |identity: &&Identity| matches!(identity, Identity::Fqdn(_));
    // Names for everybody are nobody's: no client can ask for one.
    let of_certificates = shown.iter().flat_map(Shown::names).find_map(|name| match name {
        Name::Dns(name) if !name.contains('*') => Some(Identity::Fqdn(name.clone())),
        _ => None,
    });
    let borne = || own.iter().copied().filter(is_borne);
    let identity = wished_identity.as_ref().filter(is_borne).or_else(|| borne().find(is_name));
    let identity = identity.or(of_certificates.as_ref()).or_else(|| borne().next());
    let identity = identity.cloned().ok_or_else(|| {
        Unusable::new(
            "no certificate of a [[credential]] contains a name that clients could connect to",
            "issue a gateway certificate with the gateway's name as a DNS subjectAltName and the \
             serverAuth usage",
        )
    })?;
    let dialled = wished.map_or_else(|| plain_name(&identity), str::to_owned);
    Ok((dialled, identity))
}

fn plain_name(identity: &Identity) -> String {
    match identity {
        Identity::Fqdn(name) | Identity::Email(name) => name.clone(),
        other => other.to_string(),
    }
}

/// Whose profile it is, as a text if it is one, and as an identity.
fn user(
    connection: &Connection,
    wished: Option<&str>,
) -> Result<(Option<String>, Option<Identity>), Unusable> {
    let wished_identity = wished.map(|text| {
        let Ok(identity) = text.parse::<Identity>();
        identity
    });
    let own = connection.remote_identity.as_ref();
    if let (Some(wished), Some(own)) = (&wished_identity, own)
        && wished != own
    {
        let what = format!(
            "the connection accepts only the identity {:?}, but --user names a different \
            identity",
            own.to_string()
        );
        return Err(Unusable::new(what, "omit --user, or choose another connection"));
    }
    let who = wished_identity.or_else(|| own.cloned());
    let text = match &who {
        _ if wished.is_some() => wished.map(str::to_owned),
        Some(Identity::Fqdn(name) | Identity::Email(name)) => Some(name.clone()),
        Some(address @ (Identity::Ipv4(_) | Identity::Ipv6(_))) => Some(address.to_string()),
        _ => None,
    };
    plain(text.as_deref().unwrap_or_default())?;
    Ok((text, who))
}
