//! What the users of a client need to connect, as an operator hands it out.
//!
//! ```text
//!   settings that all members share --Access::new--> Access --profile--> Profile: a file of the client's own kind
//!                                           |                   |
//!                                           +---- Unusable -----+     why that client cannot connect, and the remedy
//! ```
//!
//! What it is not: it changes nothing and asks nobody. What the clients themselves are like stands in their modules.
//!
//! Contract:
//! * no password and no private key is in a profile, and the pre-shared key only if it is asked for;
//! * names and texts of users are that and nothing else in every file, whatever signs they have;
//! * a client that takes one set of algorithms is given one that the members take;
//! * the same settings make the same profile, which replaces the one before on a device.

mod access;
mod algorithms;
mod android;
mod apple;
mod quote;
mod strongswan;
#[cfg(test)]
mod tests;
mod windows;

pub use access::{Access, Wish};

use access::Way;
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

    /// Whether it always asks for an inner address.
    const fn wants_address(self) -> bool {
        !matches!(self, Self::Strongswan | Self::Networkmanager)
    }

    /// Whether it believes RSA and ECDSA alone.
    const fn knows_old_signatures(self) -> bool {
        matches!(self, Self::Apple | Self::Windows | Self::Android)
    }

    /// Whether it has a pre-shared key among its ways to log in.
    const fn knows_keys(self) -> bool {
        !matches!(self, Self::Windows | Self::StrongswanApp)
    }
}

/// A file to hand out.
pub struct Profile {
    /// The file.
    pub text: Zeroizing<String>,
    /// Certificates of authorities that the user needs beside it, in PEM; empty when they are in the file.
    pub authorities: String,
    /// What the operator or the user has to do or to know.
    pub remarks: Vec<String>,
}

/// Tells nothing of the file, which may have a key in it.
impl fmt::Debug for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Profile").field("remarks", &self.remarks).finish_non_exhaustive()
    }
}

/// Why a client cannot use a connection: the operator can change that.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what}")]
pub struct Unusable {
    /// What is in the way.
    pub what: String,
    /// What to do about it.
    pub remedy: String,
}

impl Unusable {
    fn new(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { what: what.into(), remedy: remedy.into() }
    }
}

/// Writes what a user of `client` needs for a connection.
///
/// # Errors
/// When that client cannot use it.
pub fn profile(client: Client, access: &Access) -> Result<Profile, Unusable> {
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
    let authorities = if is_inside { String::new() } else { access.authorities_pem() };
    Ok(Profile { text, authorities, remarks: remarks(client, access) })
}

/// What keeps several clients from a connection.
fn check(client: Client, access: &Access) -> Result<(), Unusable> {
    let (name, connection) = (client.name(), &access.connection);
    let unusable = |what: &str, remedy: &str| Err(Unusable::new(format!("{name} {what}"), remedy));
    match access.way {
        Way::Key if !client.knows_keys() => unusable(
            "does not support pre-shared keys with IKEv2",
            "give these users a connection with auth = \"eap\" or \"certificate\"",
        ),
        Way::Mixed if client != Client::Strongswan => unusable(
            "requires either a pre-shared key on both sides, or a gateway certificate with EAP or \
             a client certificate",
            "remove local_auth from the connection, and add a [[credential]] if the gateway needs \
             a certificate",
        ),
        Way::Tls if client == Client::Android => unusable(
            "does not offer EAP-TLS in its settings",
            "use --for strongswan-app, or give these users a connection with auth = \"certificate\"",
        ),
        _ if client.wants_address() && connection.pool.is_none() => unusable(
            "requests a virtual IP address, but the connection has no pool",
            "add a [[pool]], and set `pool` instead of `remote_ts` in the connection",
        ),
        _ if connection.esn == EsnPolicy::Require && client.wants_address() => unusable(
            "does not support extended sequence numbers, which the connection requires",
            "set esn = \"allow\" in the connection",
        ),
        _ if access.is_shown()
            && client.knows_old_signatures()
            && access.shown_to_old_clients().is_none() =>
        {
            unusable(
                "cannot verify the gateway's Ed25519 certificate",
                "add a [[credential]] with an RSA key for the same name",
            )
        }
        Way::Certificate | Way::Tls
            if matches!(access.who, Some(Identity::KeyId(_) | Identity::Other(..))) =>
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

fn remarks(client: Client, access: &Access) -> Vec<String> {
    let mut remarks = Vec::new();
    if access.is_shown() && access.anchors().next().is_none() {
        remarks.push(
            "the CA of the gateway's certificate is not in the configuration, so the profile does \
             not include it; unless it is a public CA, append its certificate to the certificate \
             file of the [[credential]]"
                .to_owned(),
        );
    }
    if access.way == Way::Tls && client == Client::Windows {
        remarks.push(
            "each user also needs a certificate with the clientAuth usage, and its private key, \
             in their personal certificate store"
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
    if client.wants_address() && access.reaches_only_the_gateway() {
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
