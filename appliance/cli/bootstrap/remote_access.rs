//! Generates the sections and files of a remote access gateway on one shared interface.

use super::member::{explained, shared_interface};
use crate::cli::backup::Backup;
use crate::cli::commands::MovedBy;
use crate::cli::host_setup::network::{Uplink, other_networks};
use crate::common::pki::gateway_ca::{GatewayCredential, KEY_FILE};
use crate::config::Prefix;
use holdfast_options::daemon::later::MACHINE;
use std::fmt::Write;
use std::net::Ipv4Addr;
use toml::Value;
use zeroize::Zeroizing;

/// The file beside the configuration that holds the gateway's certificate chain.
pub(in crate::cli) const CERTIFICATE_FILE: &str = "gateway.pem";
/// The file beside the configuration that holds the key of that certificate.
pub(in crate::cli) const PRIVATE_KEY_FILE: &str = "gateway.key";

/// The unique local addresses (RFC 4193) with which clients route IPv6 into the tunnel. They never
/// leave the gateway, and clients prefer IPv4 to them (RFC 6724).
const POOL_V6: &str = "fd6b:93c1:e45a::/64";

/// The choices of `holdfast init`.
pub struct RemoteAccess {
    /// The DNS name or IPv4 address that clients connect to.
    pub(in crate::cli) public: String,
    pub(in crate::cli) uplink: Uplink,
    pub(in crate::cli) floating: Option<Ipv4Addr>,
    pub(in crate::cli) moved_by: MovedBy,
    pub(in crate::cli) pool: Prefix,
    pub(in crate::cli) dns: Vec<Ipv4Addr>,
    pub(in crate::cli) timing: &'static str,
    pub(in crate::cli) workers: usize,
    pub(in crate::cli) credential: GatewayCredential,
    /// The backup whose configuration, with its certificate, replaces that of a new gateway.
    pub(in crate::cli) restored: Option<Backup>,
}

impl std::fmt::Debug for RemoteAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteAccess").field("public", &self.public).finish_non_exhaustive()
    }
}

impl RemoteAccess {
    pub(in crate::cli) fn common(&self) -> Ipv4Addr {
        self.floating.unwrap_or(self.uplink.address)
    }

    pub(in crate::cli) fn other_networks(&self) -> Vec<String> {
        let Uplink { interface, address, router, .. } = &self.uplink;
        other_networks(interface, *address, *router).iter().map(ToString::to_string).collect()
    }

    /// Returns the names and contents of the gateway's certificate and key files.
    pub(super) fn files(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let GatewayCredential { chain, key, ca_key } = &self.credential;
        let own = [(CERTIFICATE_FILE, chain.as_str()), (PRIVATE_KEY_FILE, key.as_str())];
        own.into_iter().chain(ca_key.as_ref().map(|it| (KEY_FILE, it.as_str())))
    }

    /// Returns the configuration `text` with the certificate and key inline, so that it can be
    /// checked before any file exists.
    pub(in crate::cli) fn with_files_inline(&self, text: &str) -> Zeroizing<String> {
        self.files().fold(Zeroizing::new(text.to_owned()), |text, (name, content)| {
            text.replace(&format!("_file = \"{name}\""), &format!(" = {}", Value::from(content)))
                .into()
        })
    }

    /// Returns the sections that follow `[cluster]`.
    pub(super) fn sections(&self) -> String {
        let mut text = shared_interface(&self.uplink.interface, MACHINE);
        explained(
            &mut text,
            &format!("address_ipv6 = \"{MACHINE}\""),
            "Peers may connect over IPv6 too.",
        );
        if self.workers > 1 {
            explained(&mut text, &format!("queues = {}", self.workers), "The number of workers.");
        }
        text += "\n[addresses]\n";
        let common = self.floating.map_or_else(|| MACHINE.to_owned(), |it| it.to_string());
        let about = match self.floating {
            Some(_) => "The floating address (cluster VIP) that peers connect to.",
            None => "This machine's own address, until the cluster gets a floating address.",
        };
        explained(&mut text, &format!("common = \"{common}\""), about);
        explained(&mut text, "reject_ipv6 = true", "Clients fall back to IPv4 inside the tunnel.");
        if let Some(method) = self.moved_by.option() {
            explained(
                &mut text,
                &format!("moved_by = \"{method}\""),
                "The cloud moves the address.",
            );
        }
        text += "\n[nat]\n";
        explained(
            &mut text,
            "machine_networks = true",
            "Users reach this machine's other networks.",
        );
        let ports = format!("host_ports = \"{}\"", holdfast_member::NatConfig::WIDE_HOST_PORTS);
        explained(&mut text, &ports, "The users' ports on this machine's own address.");
        let (public, pool) = (Value::from(self.public.as_str()), self.pool);
        // One account must not be able to take the whole pool.
        let devices = ((1_u64 << (32 - pool.length())) / 4).clamp(1, 10);
        let dns = Value::from(self.dns.iter().map(ToString::to_string).collect::<Vec<_>>());
        let _ = write!(
            text,
            "\n[ike]\nlocal_id = {public}\n\n\
             [[credential]]\nname = \"gateway\"\n\
             certificate_file = \"{CERTIFICATE_FILE}\"\nkey_file = \"{PRIVATE_KEY_FILE}\"\n\n\
             [[pool]]\nname = \"people\"\naddresses = [\"{pool}\", \"{POOL_V6}\"]\ndns = {dns}\n\
             devices_per_user = {devices}\n\n\
             [[connection]]\nname = \"people\"\npool = \"people\"\n"
        );
        explained(&mut text, "auth = \"eap\"", "Users log in with a name and a password.");
        explained(
            &mut text,
            "local_ts = [\"0.0.0.0/0\", \"::/0\"]",
            "All traffic uses the tunnel.",
        );
        explained(&mut text, "source_nat = true", "Other hosts see the gateway's address.");
        explained(&mut text, "dpd_interval_s = 3600", "A device may sleep for an hour.");
        // Our rekey is due from 80% of the lifetime on, and Apple's clients wait for 24 hours.
        explained(&mut text, "ike_lifetime_s = 129600", "Clients rekey first.");
        text += "child_lifetime_s = 129600\n";
        text
    }
}
