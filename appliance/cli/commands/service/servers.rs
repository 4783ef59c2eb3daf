//! Turns the servers that `holdfast service` gets by address into targets with NAT delivery, and
//! finds those that are no longer needed.

use crate::cli::answer::Fault;
use crate::cli::render::shell_option;
use crate::config::edit::Entry;
use holdfast_api::quoted;
use holdfast_options::daemon::{service, target};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::str::FromStr;
use toml::Value;

const NAT: &str = "nat";

/// An argument of the form `[NAME=]ADDRESS[:PORT]`.
#[derive(Debug, Clone)]
pub(super) struct Server {
    name: Option<String>,
    address: Ipv4Addr,
    port: Option<u16>,
}

impl FromStr for Server {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORM: &str = "expected an IPv4 address, as in 10.0.1.20 or web1=10.0.1.20:8080; \
                            use --target for the name of a target";
        let (name, place) = match text.split_once('=') {
            Some(("", _)) => return Err(FORM),
            Some((name, place)) => (Some(name.to_owned()), place),
            None => (None, text),
        };

        match place.parse::<SocketAddrV4>() {
            Ok(it) => Ok(Self { name, address: *it.ip(), port: Some(it.port()) }),
            Err(_) => Ok(Self { name, address: place.parse().map_err(|_| FORM)?, port: None }),
        }
    }
}

/// The servers of one command.
pub(super) struct Servers<'a> {
    targets: &'a [Entry],
    /// The targets that the command must add.
    pub(super) created: Vec<Entry>,
    /// The port of each server that was given by its address.
    ports: BTreeSet<Option<u16>>,
}

impl<'a> Servers<'a> {
    pub(super) const fn new(targets: &'a [Entry]) -> Self {
        Self { targets, created: Vec::new(), ports: BTreeSet::new() }
    }

    /// Returns whether the command gives no server by its address.
    pub(super) fn is_empty(&self) -> bool {
        self.ports.is_empty()
    }

    fn named(&self, name: &str) -> Option<&Entry> {
        self.targets.iter().chain(&self.created).find(|it| it.name() == name)
    }

    fn at(&self, address: Ipv4Addr) -> Option<&Entry> {
        let address = address.to_string();
        let mut all = self.targets.iter().chain(&self.created);
        all.find(|it| it.text(target::ADDRESS) == Some(address.as_str()))
    }

    /// Returns the name of the existing target that has this name or address.
    pub(super) fn find(&self, word: &str) -> Option<&str> {
        let by_address = || self.at(word.parse::<Server>().ok()?.address);
        self.named(word).or_else(by_address).map(Entry::name)
    }

    /// Returns the name of the target for a word that is either a target's name or a server.
    pub(super) fn resolve(&mut self, word: &str) -> Result<String, Fault> {
        let is_name = self.named(word).is_some_and(|it| !is_unnamed(it));
        match word.parse() {
            Ok(server) if !is_name => self.add(&server),
            _ => Ok(word.to_owned()),
        }
    }

    /// Returns the name of the server's target, which is created unless it exists.
    pub(super) fn add(&mut self, server: &Server) -> Result<String, Fault> {
        let Server { name, address, port } = server;
        self.ports.insert(*port);

        if let Some(present) = self.at(*address) {
            let known = present.name();
            let fix = format!("list that target with {}", shell_option("--target", known));
            if name.as_ref().is_some_and(|it| it != known) {
                return Err(Fault::usage(
                    format!("{address} is already target {}", quoted(&known)),
                    fix,
                ));
            }
            if present.text(target::DELIVERY) != Some(NAT) {
                return Err(Fault::usage(
                    format!(
                        "{address} is target {}, which does not use NAT delivery",
                        quoted(&known)
                    ),
                    format!("{fix}, and prepare its host as in docs/targets.md"),
                ));
            }
            return Ok(known.to_owned());
        }

        let name = name.clone().unwrap_or_else(|| address.to_string());
        if self.named(&name).is_some() {
            return Err(Fault::usage(
                format!("target {} exists, but does not have the address {address}", quoted(&name)),
                "choose another name with NAME=ADDRESS, or change the address with `holdfast target set`",
            ));
        }

        let mut entry = Entry::named(target::SECTION, &name);
        entry.set(target::ADDRESS, address.to_string());
        entry.set(target::DELIVERY, NAT);
        // Leaving its last service must not open all of the server's ports in the default service.
        entry.set(target::DEFAULT_SERVICE, false);
        self.created.push(entry);
        Ok(name)
    }

    /// Writes the servers' port into the service, which has one port for all its targets.
    /// `has_others` says whether the service had targets before.
    pub(super) fn write_port(&self, entry: &mut Entry, has_others: bool) -> Result<(), Fault> {
        let Some(&Some(port)) = self.ports.last() else { return Ok(()) };
        if !has_others && !entry.has(service::PORTS) {
            entry.set(service::PORTS, vec![i64::from(port)]);
        }

        let present = port_on_targets(entry);
        let is_fixed = has_others || entry.has(service::TARGET_PORT);
        let differs = present != Some(port);
        if is_fixed && differs || self.ports.iter().any(|it| it.or(present) != Some(port)) {
            return Err(Fault::usage(
                format!("a server has port {port}, but the service's other targets use another"),
                "give all servers the same port, or set it for all of them with --target-port",
            ));
        }

        entry.update(service::TARGET_PORT, differs.then_some(i64::from(port)));
        Ok(())
    }

    /// Completes a new service that has servers, except for the options in `unset`.
    pub(super) fn write_defaults(&self, entry: &mut Entry, unset: &[String]) -> Result<(), Fault> {
        if self.is_empty() {
            return Ok(());
        }
        if !entry.has(service::PORTS) && !entry.has(service::PROTOCOLS) {
            return Err(Fault::usage(
                format!("service {} needs a port", quoted(&entry.name())),
                "add --port, or add --protocol tcp to balance all TCP ports",
            ));
        }

        let protocols = entry.items(service::PROTOCOLS);
        let is_tcp = |it: &Value| matches!(word_of(it).to_lowercase().as_str(), "tcp" | "6");
        if !protocols.is_empty() && !protocols.iter().any(is_tcp) {
            return Ok(());
        }

        for (option, value) in [
            (service::PROTOCOLS, Some(vec!["tcp"].into())),
            (service::CHECK, default_check(entry)),
            (service::AVOID_SILENT_TARGETS, Some(true.into())),
        ] {
            let is_unset = unset.iter().any(|it| option.is_named(&it.trim().replace('-', "_")));
            if !entry.has(option) && !is_unset {
                entry.update(option, value);
            }
        }
        Ok(())
    }
}

/// Moves the check that `--server` gave a service to the port on which its targets now listen. A
/// service without that flag's other default keeps its check, as in earlier releases.
pub(super) fn move_default_check(before: &Entry, entry: &mut Entry) {
    let is_default = default_check(before).is_some_and(|it| entry.get(service::CHECK) == Some(&it));
    if is_default && before.has(service::AVOID_SILENT_TARGETS) {
        entry.update(service::CHECK, default_check(entry));
    }
}

fn default_check(entry: &Entry) -> Option<Value> {
    port_on_targets(entry).map(|port| format!("tcp:{port}").into())
}

/// Returns the first port on which the targets of a service listen.
fn port_on_targets(entry: &Entry) -> Option<u16> {
    let ports = entry.get(service::TARGET_PORT).or_else(|| entry.items(service::PORTS).first())?;
    word_of(ports).split('-').next()?.parse().ok()
}

/// Returns a number or a string as it is typed on the command line.
fn word_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns whether a target was created for a server without a name. Such a target exists only for
/// its services.
pub(super) fn is_unnamed(entry: &Entry) -> bool {
    entry.text(target::ADDRESS) == Some(entry.name())
        && entry.text(target::DELIVERY) == Some(NAT)
        && entry.get(target::DEFAULT_SERVICE) == Some(&Value::Boolean(false))
}
