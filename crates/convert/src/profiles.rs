//! Generates the VPN client profiles that an operator gives to users.
//!
//! ```text
//!   cluster-wide settings --> ClientSettings --> Profile: a file in the client's format
//!                          |                  |
//!                          +---- Unusable ----+  why the client cannot connect, and the fix
//! ```
//!
//! This module changes nothing and contacts no daemon. Each client's peculiarities are described in
//! its own submodule.
//!
//! Guarantees:
//! * A profile contains no password. It contains the pre-shared key, or a user's PKCS#12 bundle,
//!   only on request.
//! * Names and other user-supplied text are escaped in every format, whatever characters they
//!   contain.
//! * A client that accepts only one set of algorithms is given a set that the members accept.
//! * The same settings produce the same profile, which replaces the previous profile on a device.

mod access;
mod algorithms;
mod android;
mod apple;
mod quote;
mod strongswan;
#[cfg(test)]
mod tests;
mod windows;

pub use access::{ClientSettings, ProfileOptions};

use access::AuthMethod;
use holdfast_ike::{EsnPolicy, Identity};
use std::fmt;
use zeroize::Zeroizing;

/// What a user connects with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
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
    const fn name(self) -> &'static str {
        match self {
            Self::Apple => "Apple's VPN client",
            Self::Windows => "Windows",
            Self::Strongswan => "strongSwan",
            Self::StrongswanApp => "the strongSwan app",
            Self::Android => "Android's built-in VPN client",
            Self::Networkmanager => "NetworkManager",
        }
    }

    /// Returns whether the VPN client always requests a virtual IP address.
    const fn requests_virtual_ip(self) -> bool {
        !matches!(self, Self::Strongswan | Self::Networkmanager)
    }

    /// Returns whether the VPN client can verify only RSA and ECDSA signatures.
    const fn lacks_ed25519(self) -> bool {
        matches!(self, Self::Apple | Self::Windows | Self::Android)
    }

    /// Returns whether the VPN client supports pre-shared keys.
    const fn supports_psk(self) -> bool {
        !matches!(self, Self::Windows | Self::StrongswanApp)
    }
}

/// A generated VPN profile.
pub struct Profile {
    /// The contents of the generated VPN client profile.
    pub text: Zeroizing<String>,
    /// The CA certificates (PEM) that the user needs as a separate file. Empty if the profile
    /// embeds them.
    pub cas: String,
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
    Ok(Profile { text, cas, remarks: remarks(client, access) })
}

/// Checks that a kind of VPN client can use the connection, before its profile is generated. Only
/// incompatibilities that are not specific to one profile format are checked.
fn check(client: Client, access: &ClientSettings) -> Result<(), Unusable> {
    let (name, connection) = (client.name(), &access.connection);
    let unusable = |what: &str, remedy: &str| Err(Unusable::new(format!("{name} {what}"), remedy));
    match access.method {
        _ if access.on_demand.is_some() && client != Client::Apple => unusable(
            "has no profile that connects on demand",
            "omit --on-demand, or use --for apple",
        ),
        method
            if access.user_certificate.is_some()
                && (client, method) != (Client::Apple, AuthMethod::Tls) =>
        {
            Err(Unusable::new(
                "only an Apple profile for a connection with auth = \"eap-tls\" can contain the \
                 user's certificate",
                "omit --user-certificate, and have the user install the certificate separately",
            ))
        }
        _ if connection.required_ppk().is_some() && client != Client::Strongswan => unusable(
            "has no profile with a PPK, which the connection requires",
            "set ppk_required = false in the connection, or use --for strongswan",
        ),
        AuthMethod::Key if !client.supports_psk() => unusable(
            "does not support pre-shared keys with IKEv2",
            "give these users a connection with auth = \"eap\" or \"certificate\"",
        ),
        AuthMethod::Mixed if client != Client::Strongswan => unusable(
            "requires either a pre-shared key on both sides, or a gateway certificate with EAP or \
             a client certificate",
            "remove local_auth from the connection, and add a [[credential]] if the gateway needs \
             a certificate",
        ),
        AuthMethod::Tls if client == Client::Android => unusable(
            "does not offer EAP-TLS in its settings",
            "use --for strongswan-app, or give these users a connection with auth = \"certificate\"",
        ),
        _ if client.requests_virtual_ip() && connection.pool.is_none() => unusable(
            "requests a virtual IP address, but the connection has no pool",
            "add a [[pool]], and set `pool` instead of `remote_ts` in the connection",
        ),
        _ if connection.esn == EsnPolicy::Require && client.requests_virtual_ip() => unusable(
            "does not support extended sequence numbers, which the connection requires",
            "set esn = \"allow\" in the connection",
        ),
        _ if access.gateway_uses_certificate()
            && client.lacks_ed25519()
            && access.certificate_for_old_clients().is_none() =>
        {
            unusable(
                "cannot verify the gateway's Ed25519 certificate",
                "add a [[credential]] with an RSA key for the same name",
            )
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
        _ => Ok(()),
    }
}

fn remarks(client: Client, access: &ClientSettings) -> Vec<String> {
    let mut remarks = Vec::new();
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
    if access.lacks_key() {
        remarks.push(
            "the profile does not contain the pre-shared key: give the key to the user \
             separately, or add --with-key"
                .to_owned(),
        );
    }
    if client.requests_virtual_ip() && access.reaches_only_the_gateway() {
        remarks.push(format!(
            "{} does not send traffic for the gateway's own address through the tunnel, and the \
             connection offers no other address; add another address to `service` in [addresses]",
            client.name()
        ));
    }
    if let (Some(port), Client::Apple | Client::Windows | Client::Android) = (access.port, client) {
        remarks.push(format!(
            "{} always uses UDP port 4500 behind a NAT, but ike.nat_traversal_port is {port}",
            client.name()
        ));
    }
    remarks
}
