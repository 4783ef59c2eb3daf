//! Reads the options of `strongswan.conf` that affect connections.

use super::files::Files;
use super::options::{self, Place, Setting};
use super::resources::Server;
use super::source::{Source, is_off, is_on, items};
use super::swanctl_syntax::{self, Section};
use holdfast_config::RADIUS_MAX;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// The options that are imported from `strongswan.conf`, the configuration of strongSwan's daemon.
#[derive(Default)]
pub(super) struct Daemon {
    pub(super) servers: Vec<Server>,
    /// A message for each RADIUS server in `strongswan.conf` that cannot be imported, with the
    /// reason.
    pub(super) unusable_servers: Vec<String>,
    /// DNS servers that clients of every pool get.
    pub(super) dns: Vec<IpAddr>,
    pub(super) is_left_always_local: bool,
    pub(super) secrets_file: Option<PathBuf>,
}

impl Daemon {
    /// Reads `strongswan.conf` if it exists, and records findings that apply to every connection in
    /// `all`.
    pub(super) fn read(path: &Path, files: &mut Files, all: &mut Source) -> Self {
        let mut daemon = Self::default();
        let Some(text) = path.exists().then(|| files.optional(path)).flatten() else {
            return daemon;
        };
        let root = match swanctl_syntax::parse(&text, path, files) {
            Ok(root) => root,
            Err(error) => {
                files.left_out.push(error.to_string());
                return daemon;
            }
        };
        // charon-systemd falls back on the options of charon.
        let mut charon = Section::default();
        for name in ["charon-systemd", "charon"] {
            charon.inherit(root.section(name).cloned().unwrap_or_default());
        }
        report(&charon, "", all);
        report_databases(&charon, files);
        let plugin = |name| charon.section("plugins").and_then(|plugins| plugins.section(name));
        let dns =
            [charon.get("dns1"), charon.get("dns2"), plugin("attr").and_then(|it| it.get("dns"))];
        daemon.dns =
            dns.into_iter().flatten().flat_map(items).filter_map(|it| it.parse().ok()).collect();
        if let Some(stroke) = plugin("stroke") {
            daemon.is_left_always_local = stroke.get("allow_swap").is_some_and(is_off);
            daemon.secrets_file = stroke.get("secrets_file").map(PathBuf::from);
        }
        if let Some(radius) = plugin("eap-radius") {
            daemon.read_servers(radius);
        }
        daemon
    }

    fn read_servers(&mut self, plugin: &Section) {
        // A server in the plugin's own section hides those in `servers`.
        let mut sections: Vec<(&str, &Section)> = match plugin.get("server") {
            Some(_) => vec![("radius", plugin)],
            None => plugin.section("servers").into_iter().flat_map(Section::sections).collect(),
        };
        let preference = |it: &Section| it.get("preference").and_then(|it| it.parse::<i64>().ok());
        sections.sort_by_key(|(_, server)| std::cmp::Reverse(preference(server).unwrap_or(0)));
        for (name, server) in sections {
            let host = server.get("server").or(server.get("address")).unwrap_or(name);
            let port = server.get("auth_port").or(server.get("port")).or(plugin.get("port"));
            let port = port.and_then(|port| port.parse().ok());
            let fault = match (
                host.parse::<IpAddr>(),
                server.get("secret").or(plugin.get("secret")),
            ) {
                (Err(_), _) => {
                    "host names are not resolved; add a [[radius]] section with the server's IP \
                     address"
                }
                (_, None) => "strongswan.conf has no shared secret for this RADIUS server",
                _ if self.servers.len() >= RADIUS_MAX => {
                    "Holdfast supports at most two RADIUS servers"
                }
                (Ok(address), Some(secret)) => {
                    self.servers.push(Server {
                        name: name.to_owned(),
                        address: port.map_or(address.to_string(), |port| {
                            SocketAddr::new(address, port).to_string()
                        }),
                        secret: Zeroizing::new(secret.to_owned()),
                        accounting: plugin.get("accounting").is_some_and(is_on),
                    });
                    continue;
                }
            };
            self.unusable_servers.push(format!("RADIUS server {host}: {fault}"));
        }
    }
}

/// Reports the SQL databases from which strongSwan loads more configuration. Their URIs hold
/// passwords, so no message repeats them.
fn report_databases(charon: &Section, files: &mut Files) {
    for (name, content) in [
        ("sql", "connections, pools, certificates and secrets"),
        ("attr-sql", "address pools and attributes such as DNS servers"),
    ] {
        let plugin = charon.section("plugins").and_then(|plugins| plugins.section(name));
        if plugin.is_some_and(|plugin| plugin.get("database").is_some()) {
            files.left_out.push(format!(
                "charon.plugins.{name}.database: the import does not read \
                SQL databases; add any {content} that are stored there by hand"
            ));
        }
    }
}

/// Adds the importer's findings about the known options in a section of `strongswan.conf` to `all`.
/// The parser limits the nesting of sections, and so the depth of this function's recursion.
fn report(section: &Section, prefix: &str, all: &mut Source) {
    for (key, value) in section.values() {
        let name = format!("{prefix}{key}");
        let label = format!("charon.{name}");
        // The attr plugin takes any attribute, by its name or its number.
        let is_attribute = prefix == "plugins.attr." && !matches!(key, "load" | "dns");
        let name = if is_attribute { "plugins.attr.*" } else { name.as_str() };
        if options::program(Place::Daemon, name).is_some() {
            Setting { label: &label, ..Setting::new(Place::Daemon, name, value) }.report(all);
        }
        if prefix == "start-scripts."
            && (!value.contains("--load-") || value.contains("--initiate"))
        {
            all.remark(format!(
                "{label}: Holdfast does not run this script; set start = \"now\" in each connection that the script \
                 initiated"
            ));
        }
        if name == "tls.version_min" && matches!(value, "1.0" | "1.1") {
            all.remark(format!("{label}: EAP-TLS clients need TLS 1.2 or 1.3"));
        }
    }
    for (name, inner) in section.sections() {
        report(inner, &format!("{prefix}{name}."), all);
    }
}
