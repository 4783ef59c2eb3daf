//! Generates the VPN client profiles that an operator gives to users.
//!
//! ```text
//!   cluster-wide settings --> ClientSettings --> Profile: a file in the client's format
//!                          |                  |
//!                          +---- Unusable ----+  why the client cannot connect, and the fix
//! ```
//!
//! This module changes nothing and contacts no daemon. Each client's abilities are in
//! [`holdfast_config::clients`], and its format is in a submodule.
//!
//! Guarantees:
//! * A profile contains a password, the pre-shared key or a user's PKCS#12 bundle only on request.
//! * Names and other user-supplied text are escaped in every format, whatever characters they
//!   contain.
//! * A client that accepts only one set of algorithms is given a set that the members accept.
//! * The same settings produce the same profile, which replaces the previous profile on a device.

mod access;
mod android;
mod apple;
mod changes;
mod quote;
mod strongswan;
#[cfg(test)]
mod tests;
mod windows;

pub use access::{ClientSettings, ProfileOptions, gateway_of};
pub use changes::change_warnings;

use access::AuthMethod;
use clap::ValueEnum;
use holdfast_api::quoted;
use holdfast_cluster::SettingMap;
use holdfast_config::clients::{self, Abilities, CertificateName, Obstacle, SelectedAlgorithms};
use holdfast_ike::{EsnPolicy, Identity};
use holdfast_pki::KeyType;
use std::fmt;
use zeroize::Zeroizing;

/// The bytes of a name that a file name keeps, which leaves room for the longest suffix.
const STEM_BYTES_MAX: usize = 200;

/// What a user connects with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Client {
    /// Write a configuration profile (.mobileconfig) for iPhone, iPad and Mac.
    Apple,
    /// Write a PowerShell script for Windows 10 and 11, which also lists the manual steps.
    Windows,
    /// Write a swanctl.conf for strongSwan on Linux.
    Strongswan,
    /// Write a profile (.sswan) for the strongSwan app on Android.
    StrongswanApp,
    /// List the settings to enter in the built-in VPN client of Android 12 or later.
    Android,
    /// Write a connection file (.nmconnection) for NetworkManager's strongSwan plugin.
    Networkmanager,
}

impl Client {
    /// Returns the client's row in the table of abilities.
    #[must_use]
    pub const fn abilities(self) -> &'static Abilities {
        match self {
            Self::Apple => &clients::APPLE,
            Self::Windows => &clients::WINDOWS,
            Self::Strongswan => &clients::STRONGSWAN,
            Self::StrongswanApp => &clients::STRONGSWAN_APP,
            Self::Android => &clients::ANDROID,
            Self::Networkmanager => &clients::NETWORK_MANAGER,
        }
    }

    /// Returns the client with this name on the command line.
    ///
    /// # Errors
    /// Lists the known names.
    pub fn named(name: &str) -> Result<Self, Unusable> {
        Self::from_str(name, true).map_err(|_| {
            let known = Self::value_variants().iter().filter_map(Self::to_possible_value);
            let known: Vec<_> = known.map(|it| it.get_name().to_owned()).collect();
            Unusable::new(
                format!("there is no client {}", quoted(&name)),
                format!("use one of {}", known.join(", ")),
            )
        })
    }

    /// Returns the name of a profile's file, which has no directory whatever characters `owner` has.
    #[must_use]
    pub fn file_name(self, owner: &str) -> String {
        format!("{}.{}", file_stem(owner), self.extension())
    }

    /// Returns a name like [`Self::file_name`] that no other owner gets, even if characters are replaced.
    #[must_use]
    pub fn distinct_file_name(self, owner: &str) -> String {
        match file_stem(owner) {
            stem if stem == owner => self.file_name(owner),
            stem => format!("{stem}+{:.8}.{}", quote::uuid(&[owner]), self.extension()),
        }
    }

    const fn extension(self) -> &'static str {
        match self {
            Self::Apple => "mobileconfig",
            Self::Windows => "ps1",
            Self::Strongswan => "conf",
            Self::StrongswanApp => "sswan",
            Self::Android => "txt",
            Self::Networkmanager => "nmconnection",
        }
    }

    fn select(self, access: &ClientSettings) -> Result<SelectedAlgorithms, Unusable> {
        self.abilities().select(&access.connection).map_err(|it| self.refusal(it))
    }

    fn refusal(self, obstacle: Obstacle) -> Unusable {
        let (what, remedy) = obstacle.describe(self.abilities().name);
        Unusable::new(what, remedy)
    }
}

fn file_stem(name: &str) -> String {
    let is_safe = |at, it: char| it.is_alphanumeric() || at > 0 && matches!(it, '.' | '-' | '@');
    let kept = name.char_indices().take_while(|(at, _)| *at < STEM_BYTES_MAX);
    kept.map(|(at, it)| if is_safe(at, it) { it } else { '_' }).collect()
}

/// A generated VPN profile.
pub struct Profile {
    /// The contents of the generated VPN client profile.
    pub text: Zeroizing<String>,
    /// The CA certificates (PEM) that the user needs as a separate file. Empty if the profile
    /// embeds them.
    pub cas: String,
    /// The dispatcher script with which NetworkManager reconnects after a lost link.
    pub reconnect_script: Option<String>,
    /// Further instructions and warnings about the VPN client profile, for the operator or the
    /// user.
    pub remarks: Vec<String>,
}

/// Formats a VPN profile for debugging without the file's contents, which may include a key.
impl fmt::Debug for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Profile").field("remarks", &self.remarks).finish_non_exhaustive()
    }
}

/// The reason why a VPN client cannot use a connection as it is configured.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct Unusable {
    /// The description of why the VPN client cannot use the connection.
    pub what: String,
    /// The configuration change that would let the VPN client connect.
    pub remedy: String,
}

impl Unusable {
    fn new(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { what: what.into(), remedy: remedy.into() }
    }
}

/// Generates the profile that a user of `client` needs for a connection.
///
/// # Errors
/// Returns [`Unusable`] if the client cannot use the connection.
pub fn profile(client: Client, access: &ClientSettings) -> Result<Profile, Unusable> {
    check(client, access)?;
    let text = match client {
        Client::Apple => apple::profile(access)?,
        Client::Windows => windows::script(access)?,
        Client::Strongswan => strongswan::swanctl(access),
        Client::StrongswanApp => strongswan::app(access)?,
        Client::Android => android::form(access)?,
        Client::Networkmanager => strongswan::network_manager(access)?,
    };
    let is_inside = matches!(client, Client::Apple | Client::StrongswanApp);
    let cas = if is_inside { String::new() } else { access.authorities_pem() };
    let reconnect_script =
        (client == Client::Networkmanager).then(|| strongswan::reconnect_script(access));
    Ok(Profile { text, cas, reconnect_script, remarks: remarks(client, access) })
}

/// Generates a [`profile`] whose remarks also have the connection's faults and advice on options.
///
/// # Errors
/// Returns [`Unusable`] if the client cannot use the connection.
pub fn advised_profile(client: Client, access: &ClientSettings) -> Result<Profile, Unusable> {
    let mut written = profile(client, access)?;
    let remarks = &mut written.remarks;

    if client == Client::Apple && access.lacks_password() {
        remarks.push("a Mac may not ask for the password, and then cannot log in; for a Mac, use `holdfast client profile` with --user and --with-password".to_owned());
    }
    if client == Client::Apple && access.on_demand.is_none() {
        remarks.push("an Apple device reconnects by itself only with --on-demand".to_owned());
    }
    remarks.extend_from_slice(&access.faults);

    Ok(written)
}

/// Generates a profile that holds no secret, even if the `settings` do. This parses all settings.
///
/// # Errors
/// Returns [`Unusable`] if there is no such connection, or if the client cannot use it.
pub fn public_profile(
    settings: &SettingMap,
    connection: &str,
    client: Client,
    user: Option<&str>,
    on_demand: bool,
) -> Result<Profile, Unusable> {
    let options = ProfileOptions {
        user: user.map(str::to_owned),
        on_demand: on_demand.then(Vec::new),
        ..ProfileOptions::default()
    };
    advised_profile(client, &ClientSettings::new(settings, connection, &options)?)
}

/// Checks that a kind of VPN client can use the connection, before its profile is generated. Only
/// incompatibilities that are not specific to one profile format are checked.
fn check(client: Client, access: &ClientSettings) -> Result<(), Unusable> {
    let (can, connection) = (client.abilities(), &access.connection);
    let (name, ed25519) = (can.name, Obstacle::GatewayKey(KeyType::Ed25519));
    let unusable = |what: &str, remedy: &str| Err(Unusable::new(format!("{name} {what}"), remedy));
    match access.method {
        _ if access.on_demand.is_some() && client != Client::Apple => unusable(
            "has no profile that connects on demand",
            "omit --on-demand, which needs --for apple or --profile apple",
        ),
        _ if access.user_certificate.is_some()
            && !(client == Client::Apple && access.user_has_certificate()) =>
        {
            Err(Unusable::new(
                "only an Apple profile for a connection with auth = \"certificate\" or \"eap-tls\" \
                 can contain the user's certificate",
                "omit --user-certificate, and have the user install the certificate separately",
            ))
        }
        _ if connection.required_ppk().is_some() && client != Client::Strongswan => unusable(
            "has no profile with a PPK, which the connection requires",
            "set ppk_required = false in the connection, or use --for strongswan",
        ),
        AuthMethod::Key if !can.has_psk => unusable(
            "does not support pre-shared keys with IKEv2",
            "give these users a connection with auth = \"eap\" or \"certificate\"",
        ),
        AuthMethod::Mixed if client != Client::Strongswan => unusable(
            "requires either a pre-shared key on both sides, or a gateway certificate with EAP or \
             a client certificate",
            "remove local_auth from the connection, and add a [[credential]] if the gateway needs \
             a certificate",
        ),
        AuthMethod::Tls if !can.has_eap_tls => unusable(
            "does not offer EAP-TLS in its settings",
            "use --for strongswan-app, or give these users a connection with auth = \"certificate\"",
        ),
        _ if can.needs_pool && connection.pool.is_none() => unusable(
            "requests a virtual IP address, but the connection has no pool",
            "add a [[pool]], and set `pool` instead of `remote_ts` in the connection",
        ),
        _ if connection.esn == EsnPolicy::Require && can.needs_pool => unusable(
            "does not support extended sequence numbers, which the connection requires",
            "set esn = \"allow\" in the connection",
        ),
        _ if can.obstacles(connection, &access.key_types()).any(|it| it == ed25519) => {
            Err(client.refusal(ed25519))
        }
        AuthMethod::Certificate | AuthMethod::Tls
            if matches!(access.user_identity, Some(Identity::KeyId(_) | Identity::Other(..))) =>
        {
            unusable(
                "authenticates with a certificate, but no certificate can contain the \
                 connection's type of remote_id",
                "set remote_id to a domain name, an e-mail address, an IP address or the \
                 certificate's full subject",
            )
        }
        AuthMethod::Certificate
            if can.certificate_name == CertificateName::Subject
                && !matches!(access.user_identity, None | Some(Identity::Distinguished(_))) =>
        {
            unusable(
                "sends the full subject of its certificate as its identity, but the connection's \
                 remote_id or --user is not a certificate subject (distinguished name)",
                "set remote_id to the subject, such as \"O=Example, CN=laptop\", or omit it",
            )
        }
        _ => Ok(()),
    }
}

/// Returns the reasons why a profile may fail although it can be written.
fn warnings(can: &Abilities, access: &ClientSettings) -> Vec<String> {
    let (name, connection) = (can.name, &access.connection);
    let obstacles = can.obstacles(connection, &access.key_types()).map(|it| it.describe(name));
    let mut all: Vec<_> = obstacles.map(|(what, remedy)| format!("{what}; {remedy}")).collect();
    if let (Some(user), false) = (&access.user, access.user_has_certificate()) {
        all.extend(can.name_warning(user, access.has_local_users()));
    }
    if access.method == AuthMethod::Certificate
        && can.certificate_name == CertificateName::Alternative
        && matches!(access.user_identity, Some(Identity::Distinguished(_)))
    {
        all.push(format!("{name} cannot send a certificate's subject as its identity; use a subjectAltName in remote_id and --user"));
    }
    if access.password.is_some() && !can.imports_password {
        all.push(format!(
            "a profile for {name} cannot contain the password; give it to the user separately"
        ));
    }
    all
}

fn remarks(client: Client, access: &ClientSettings) -> Vec<String> {
    let can = client.abilities();
    let mut remarks: Vec<_> =
        warnings(can, access).iter().map(|it| format!("warning: {it}")).collect();
    if matches!(client, Client::Strongswan | Client::StrongswanApp | Client::Networkmanager) {
        remarks.extend(strongswan::ml_kem_remark(access).map(str::to_owned));
    }
    if access.password.is_some() && can.imports_password {
        remarks.push("the profile contains the password: give it only to that user".to_owned());
    }
    if access.gateway_uses_certificate() && access.anchors().next().is_none() {
        let condition = if client == Client::Android { "even if" } else { "unless" };
        remarks.push(format!(
            "the CA of the gateway's certificate is not in the configuration, so the profile does \
             not include it; {condition} it is a public CA, append its certificate to the \
             certificate file of the [[credential]]"
        ));
    }
    if access.method == AuthMethod::Tls && client == Client::Windows {
        remarks.push(
            "each user also needs a certificate with the clientAuth usage, and its private key, \
             in their personal certificate store"
                .to_owned(),
        );
    }
    if access.user_certificate.is_some() {
        remarks.push(
            "the profile contains the user's private key: give it only to that user, and send the \
             password of the PKCS#12 bundle separately"
                .to_owned(),
        );
    }
    if access.method == AuthMethod::Certificate
        && client == Client::Apple
        && let Some(gateway) = access.certificate_for_old_clients()
    {
        // A profile declares one type for both sides, and the bundle is encrypted.
        let key = gateway.key_type().name();
        remarks.push(format!("the user's key must be of the gateway's type, which is {key}"));
    }
    if access.lacks_key() {
        remarks.push(
            "the profile does not contain the pre-shared key: give the key to the user \
             separately, or add --with-key"
                .to_owned(),
        );
    }
    if can.needs_pool && access.reaches_only_the_gateway() {
        remarks.push(format!(
            "{} does not send traffic for the gateway's own address through the tunnel, and the \
             connection offers no other address; add another address to `service` in [addresses]",
            can.name
        ));
    }
    if let (Some(port), Client::Apple | Client::Windows | Client::Android) = (access.port, client) {
        remarks.push(format!(
            "{} always uses UDP port 4500 behind a NAT, but ike.nat_traversal_port is {port}",
            can.name
        ));
    }
    remarks
}
