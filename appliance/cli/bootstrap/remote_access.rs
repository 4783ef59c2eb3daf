//! Generates the sections and files of a remote access gateway on one shared interface.

use super::member::write_shared_interface;
use crate::cli::backup::Backup;
use crate::cli::commands::MovedBy;
use crate::cli::host_setup::network::{Uplink, other_networks};
use crate::common::pki::gateway_ca::{GatewayCredential, KEY_FILE};
use crate::config::Prefix;
use crate::config::edit::{Editor, Writer, number, texts};
use holdfast_options::daemon::MACHINE;
use holdfast_options::daemon::{addresses, connection, credential, ike, nat, outside, pool};
use std::net::Ipv4Addr;
use zeroize::Zeroizing;

/// The file beside the configuration that holds the gateway's certificate chain.
pub(in crate::cli) const CERTIFICATE_FILE: &str = "gateway.pem";
/// The file beside the configuration that holds the key of that certificate.
pub(in crate::cli) const PRIVATE_KEY_FILE: &str = "gateway.key";

/// The unique local addresses (RFC 4193) with which clients route IPv6 into the tunnel. They never
/// leave the gateway, and clients prefer IPv4 to them (RFC 6724).
const POOL_V6: &str = "fd6b:93c1:e45a::/64";

/// The name of the users' connection and of its pool.
const PEOPLE: &str = "people";
/// The lifetime of the users' SAs. Our rekey is due from 80% of it on, and Apple's clients wait for
/// 24 hours.
const LIFETIME_S: u32 = 36 * 3_600;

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
    /// The imported sections that replace the certificate, pool and connection of a new gateway.
    pub(in crate::cli) imported: Option<Zeroizing<String>>,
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

    /// Returns the interface's addresses at which the gateway does not listen.
    pub(in crate::cli) fn unserved_addresses(&self) -> Vec<Ipv4Addr> {
        self.uplink.other_addresses.iter().copied().filter(|it| *it != self.common()).collect()
    }

    pub(in crate::cli) fn other_networks(&self) -> Vec<String> {
        let Uplink { interface, address, network, router, .. } = &self.uplink;
        let mut all = other_networks(interface, *address, *router);
        all.retain(|it| it.network != network.addr() || it.length != network.prefix_len());
        all.iter().map(ToString::to_string).collect()
    }

    /// Returns the names and contents of the gateway's certificate and key files.
    pub(super) fn files(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let GatewayCredential { chain, key, ca_key } = &self.credential;
        let own = [(CERTIFICATE_FILE, chain.as_str()), (PRIVATE_KEY_FILE, key.as_str())];
        let own = own.into_iter().filter(|_| self.imported.is_none());
        own.chain(ca_key.as_ref().map(|it| (KEY_FILE, it.as_str())))
    }

    /// Returns the configuration `text` with the certificate and key inline, so that it can be
    /// checked before any file exists.
    pub(in crate::cli) fn with_files_inline(&self, text: &str) -> Zeroizing<String> {
        let GatewayCredential { chain, key, .. } = &self.credential;
        let inline = Editor::rewrite(text, None, |file| {
            // A restored credential is inline already.
            if file.text(credential::SECTION, credential::KEY_FILE) == Some(PRIVATE_KEY_FILE) {
                file.set(credential::SECTION, credential::CERTIFICATE, chain.as_str());
                file.set(credential::SECTION, credential::KEY, key.as_str());
            }
        });

        // The check reports a text that is not TOML.
        inline.unwrap_or_else(|_| text.to_owned().into())
    }

    /// Writes the sections that follow `[cluster]`.
    pub(super) fn write_sections(&self, file: &mut Writer) {
        self.write_network(file);
        if self.imported.is_none() {
            self.write_logins(file);
        }
    }

    fn write_network(&self, file: &mut Writer) {
        let Uplink { interface, address, is_primary, .. } = &self.uplink;
        let address = if *is_primary { MACHINE.to_owned() } else { address.to_string() };
        write_shared_interface(file, interface, &address);
        file.set(outside::ADDRESS_IPV6, MACHINE).explain("Peers may connect over IPv6 too.");
        if self.workers > 1 {
            file.set(outside::QUEUES, number(self.workers)).explain("The number of workers.");
        }

        let common = self.floating.map_or_else(|| MACHINE.to_owned(), |it| it.to_string());
        let about = match self.floating {
            Some(_) => "The floating address (cluster VIP) that peers connect to.",
            None => "This machine's own address, until the cluster gets a floating address.",
        };
        file.section(addresses::SECTION);
        file.set(addresses::COMMON, common).explain(about);
        file.set(addresses::REJECT_IPV6, true)
            .explain("Clients fall back to IPv4 inside the tunnel.");
        if let Some(method) = self.moved_by.option() {
            file.set(addresses::MOVED_BY, method).explain("The cloud moves the address.");
        }

        file.section(nat::SECTION);
        file.set(nat::MACHINE_NETWORKS, true).explain("Users reach this machine's other networks.");
        file.set(nat::HOST_PORTS, holdfast_member::NatConfig::WIDE_HOST_PORTS.to_string())
            .explain("The users' ports on this machine's own address.");
    }

    fn write_logins(&self, file: &mut Writer) {
        file.section(ike::SECTION);
        file.set(ike::LOCAL_ID, self.public.as_str());

        file.section(credential::SECTION);
        file.set(credential::NAME, "gateway");
        file.set(credential::CERTIFICATE_FILE, CERTIFICATE_FILE);
        file.set(credential::KEY_FILE, PRIVATE_KEY_FILE);

        // One account must not be able to take the whole pool.
        let devices = ((1_i64 << (32 - self.pool.prefix_len())) / 4).clamp(1, 10);
        file.section(pool::SECTION);
        file.set(pool::NAME, PEOPLE);
        file.set(pool::ADDRESSES, vec![self.pool.to_string().as_str(), POOL_V6]);
        file.set(pool::DNS, texts(&self.dns));
        file.set(pool::DEVICES_PER_USER, devices);

        file.section(connection::SECTION);
        file.set(connection::NAME, PEOPLE);
        file.set(connection::POOL, PEOPLE);
        file.set(connection::AUTH, "eap").explain("Users log in with a name and a password.");
        file.set(connection::LOCAL_TS, vec!["0.0.0.0/0", "::/0"])
            .explain("All traffic uses the tunnel.");
        file.set(connection::SOURCE_NAT, true).explain("Other hosts see the gateway's address.");
        file.set(connection::DPD_INTERVAL_S, 3_600).explain("A device may sleep for an hour.");
        file.set(connection::IKE_LIFETIME_S, LIFETIME_S).explain("Clients rekey first.");
        file.set(connection::CHILD_LIFETIME_S, LIFETIME_S);
    }
}
