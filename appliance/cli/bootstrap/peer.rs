//! Generates the configuration of a new cluster's peers and targets.

use super::{Connection, Service};
use crate::convert::swanctl::{self, Peer};
use std::fmt::Write;
use zeroize::Zeroizing;

/// Returns the IKE identity of the peer of `connection`. The `@` makes every implementation parse
/// it as the same identity type.
pub(super) fn identity(cluster: &str, connection: &Connection) -> String {
    format!("{}@{cluster}", connection.name)
}

/// Returns the peer's `swanctl.conf` for `connection`. Its section is named after the cluster,
/// because a peer may connect to several.
pub(super) fn swanctl(
    cluster: &str,
    service: &Service,
    connection: &Connection,
) -> Zeroizing<String> {
    let (common, identity) = (service.common.address, identity(cluster, connection));
    let name = swanctl::section(cluster);
    let inner: Vec<_> = connection.inner.iter().map(ToString::to_string).collect();
    let key = swanctl::quoted(&connection.key);
    let (behind, selector) = match service.targets.is_empty() {
        true => (service.inside.network.to_string(), service.inside.network.to_string()),
        false => (common.to_string(), format!("{common}/32")),
    };
    let about = format!(
        "strongSwan configuration for the peer {} of the cluster {cluster}. Install it as /etc/swanctl/conf.d/{name}.conf.
After `swanctl --load-all`, the first packet to {behind} brings up the tunnel.",
        connection.name
    );
    let common = common.to_string();
    swanctl::text(&Peer {
        about: &about,
        name: &name,
        connection: &[("remote_addrs", &common), ("dpd_delay", "30s")],
        local: &[("auth", "psk"), ("id", &identity)],
        remote: &[("auth", "psk"), ("id", &common)],
        child: &[
            swanctl::OWN_ADDRESS,
            ("local_ts", &inner.join(",")),
            ("remote_ts", &selector),
            ("start_action", "trap"),
        ],
        secret: &[("id-local", &identity), ("id-remote", &common), ("secret", &key)],
    })
}

/// Returns the script that configures a host as a target (backend server). It sets the ARP options
/// first, so that the host never answers ARP for the common address.
pub(super) fn targets(cluster: &str, service: &Service) -> String {
    let (common, inside) = (service.common.address, service.inside.address);
    let mut text = format!(
        "#!/bin/sh
# Configures this host as a target (backend server) of the cluster {cluster}.
# Run this script as root after every boot, as with the systemd unit in docs/targets.md.
set -e
sysctl -q -w net.ipv4.conf.all.arp_ignore=1 net.ipv4.conf.all.arp_announce=2
ip address replace {common}/32 dev lo
"
    );
    for inner in service.connections.iter().flat_map(|connection| &connection.inner) {
        let _ = writeln!(text, "ip route replace {inner} via {inside}");
    }
    text
}
