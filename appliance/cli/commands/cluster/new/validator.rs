//! Validates the arguments of `holdfast cluster new` and turns them into a plan.

use super::{NewArguments, PORT_DEFAULT, parse_devices, socket_address};
use crate::cli::answer::Fault;
use crate::cli::backup::Backup;
use crate::cli::bootstrap::{
    Connection, InterfaceAddress, Member, Plan, RESERVED, Service, Shared, Target, generate_psk,
};
use crate::config::shared::text_of;
use crate::config::{MEMBERS_MAX, Network, files, parse_prefix};
use holdfast_api::quoted;
use holdfast_options::stored;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::Ipv4Addr;
use std::path::Path;
use zeroize::Zeroizing;

/// The maximum length of a name given to `holdfast cluster new`. It fits a DNS label and, with an
/// extension, a file name on most file systems.
const NAME_BYTES_MAX: usize = 63;
/// The read limit for `--psk-file`. It exceeds any key that a peer accepts, and stops reads from an
/// endless device.
const KEY_BYTES_MAX: u64 = 1_024;

/// Returns the plan for the new cluster, or one error that lists all problems in the arguments.
pub(super) fn plan(arguments: &NewArguments) -> Result<Plan, Fault> {
    let mut validator = Validator { arguments, problems: Vec::new() };
    let plan = validator.plan();
    let Some(plan) = plan.filter(|_| validator.problems.is_empty()) else {
        let message =
            format!("invalid arguments; nothing was written\n{}", validator.problems.join("\n"));
        let next_action = "fix the arguments; see `holdfast cluster new --help` for an example";
        return Err(Fault::usage(message, next_action));
    };
    Ok(plan)
}

/// A validator that collects all problems in the arguments of `holdfast cluster new`.
struct Validator<'a> {
    arguments: &'a NewArguments,
    problems: Vec<String>,
}

impl<'a> Validator<'a> {
    fn problem(&mut self, what: impl Display, remedy: impl Display) {
        self.problems.push(format!("{what}; {remedy}"));
    }

    fn missing(&mut self, option: &str, example: &str) {
        self.problems.push(format!("{option} is required; write {option} {example}"));
    }

    /// Validates all arguments of `holdfast cluster new`, continuing after errors. Returns `None`
    /// only if a problem was recorded.
    fn plan(&mut self) -> Option<Plan> {
        let name = self.name();
        let members = self.members();
        let shared = match &self.arguments.from {
            Some(file) => self.load_export(file).map(Shared::Restored),
            None => self.service(&members).map(Shared::First),
        };
        let NewArguments { shards, ca_on_members, .. } = *self.arguments;
        Some(Plan { name: name?, members, shared: shared?, shards, ca_on_members })
    }

    /// Loads the settings of a lost cluster from the export given with `--from`.
    fn load_export(&mut self, file: &Path) -> Option<Backup> {
        let backup = match Backup::load(file, self.arguments.passphrase_file.as_deref()) {
            Ok(backup) => backup,
            Err(fault) => {
                self.problem(fault.message, "use a file written by `holdfast config export` or `holdfast backup`, with --passphrase-file if it is encrypted");
                return None;
            }
        };
        for (name, setting) in &backup.settings {
            if stored::parse(text_of(setting)).any(|it| it.digest_of().is_some()) {
                let what = format!(
                    "--from {}: {name} contains only a digest (hash) of its key or password, not the secret itself",
                    file.display()
                );
                self.problem(what, "use a file written by `holdfast config export`");
            }
        }
        Some(backup)
    }

    /// Parses the command-line arguments for the IP addresses, backend servers and IKE connections
    /// of a new cluster that is not restored from an export.
    fn service(&mut self, members: &[Member]) -> Option<Service> {
        let common =
            self.interface_address("--common", &self.arguments.common, "198.51.100.100/24");
        let gateway = self.gateway(common);
        let ports = members.iter().filter_map(|it| it.ports.as_ref()).map(Vec::len).max();
        let inside = match &self.arguments.inside {
            None if ports == Some(1) && self.arguments.targets.is_empty() => common,
            word => self.interface_address("--inside", word, "192.0.2.100/24"),
        };
        let targets = self.targets(inside);
        let connections = self.connections();
        let (common, inside) = (common?, inside?);
        let full = || members.iter().filter(|it| it.ports.is_some());
        let has_common = |it: &&Member| {
            it.address.ip() == common.address || it.inside_address == Some(common.address)
        };
        if let Some(Member { name, .. }) = full().find(has_common).filter(|_| full().count() > 1) {
            self.problem(
                format_args!(
                    "--common {} is the address of {name}, so it cannot move to another member",
                    common.address
                ),
                "give an unused address",
            );
        }
        let service = Service { common, gateway, inside, targets, connections };
        let sides = service.shard_addresses(self.arguments.shards.unwrap_or(0));
        for (addresses, network) in sides.into_iter().zip([common.network, inside.network]) {
            let mut used = service
                .targets
                .iter()
                .map(|it| it.address)
                .chain(gateway)
                .chain([network.broadcast()]);
            if let Some(address) = used.find(|it| addresses.contains(it)) {
                self.problem(
                    format_args!("--shards: {address} is not a free address in {network}"),
                    "choose --common and --inside so that the addresses after them are free",
                );
            }
        }
        Some(service)
    }

    /// Parses the `--shard-ports` arguments, in their order.
    fn shard_ports(&mut self, members: &[&str]) -> Vec<(Option<&'a str>, [String; 2])> {
        let mut all = Vec::new();
        for word in &self.arguments.shard_ports {
            let (member, devices) = member_and_devices(word);
            let is_known = member.is_none_or(|member| members.contains(&member));
            match if is_known { two_devices(devices) } else { Err("no such member".to_owned()) } {
                Ok(devices) => all.push((member, devices)),
                Err(what) => self.problem(
                    format_args!("--shard-ports {word}: {what}"),
                    "write [MEMBER=]OUTSIDE,INSIDE, as for --ports",
                ),
            }
        }
        all
    }

    /// Returns the devices of a full member's further shards: its own, or else those for all members.
    fn shard_ports_of(
        &mut self,
        member: &str,
        all: &[(Option<&str>, [String; 2])],
    ) -> Vec<[String; 2]> {
        let owner = all.iter().any(|it| it.0 == Some(member)).then_some(member);
        let own: Vec<_> = all.iter().filter(|it| it.0 == owner).map(|it| it.1.clone()).collect();
        let needed = usize::from(self.arguments.shards.unwrap_or(1)) - 1;
        if own.len() != needed {
            self.problem(
                format_args!("member {member} needs {needed} --shard-ports and has {}", own.len()),
                "give --shard-ports once for each shard after shard 0",
            );
        }
        own
    }

    fn name(&mut self) -> Option<String> {
        let directory = self.arguments.folder.file_name().and_then(|name| name.to_str());
        let name = self.arguments.name.as_deref().or(directory).unwrap_or_default();
        if !is_name(name) {
            let what = format!("{} is not a valid cluster name", quoted(&name));
            self.problem(what, format_args!("set --name to a name of {NAME_FORM}"));
            return None;
        }
        Some(name.to_owned())
    }

    /// Splits the `NAME=VALUE` arguments of a repeated option, and checks that the names are valid
    /// and unique.
    fn named(
        &mut self,
        option: &str,
        words: &'a [String],
        example: &str,
    ) -> Vec<(&'a str, &'a str)> {
        let mut seen = BTreeSet::new();
        let mut pairs = Vec::new();
        for word in words {
            let Some((name, value)) = word.split_once('=') else {
                self.problem(
                    format_args!("{option} {word}: the name is missing"),
                    format_args!("write {example}"),
                );
                continue;
            };
            if !is_name(name) {
                let what = format!("{option} {word}: {} is not a valid name", quoted(&name));
                self.problem(what, format_args!("use {NAME_FORM}"));
            } else if !seen.insert(name) {
                self.problem(
                    format_args!("{option} {name} is given twice"),
                    "use each name only once",
                );
            }
            pairs.push((name, value));
        }
        if words.is_empty() {
            self.missing(option, example);
        }
        pairs
    }

    fn members(&mut self) -> Vec<Member> {
        let named = self.named("--member", &self.arguments.members, "m1=10.99.0.1");
        self.count(named.len());
        let names: Vec<_> = named.iter().map(|(name, _)| *name).collect();
        let ports = self.ports(&names);
        let further = self.shard_ports(&names);
        let mut addresses = BTreeSet::new();
        let mut members = Vec::new();
        for (id, (name, value)) in (1..).zip(named) {
            if RESERVED.contains(&name) {
                self.problem(
                    format_args!("--member {name}: this name is reserved"),
                    "choose another name",
                );
            }
            let Some(address) = socket_address(value, PORT_DEFAULT) else {
                let what = format!("--member {name}: {} is not an IP address", quoted(&value));
                self.problem(what, format_args!("write {name}=10.99.0.1 or {name}=10.99.0.1:7000"));
                continue;
            };
            if !addresses.insert(address) {
                self.problem(
                    format_args!("--member {name}: another member already uses {address}"),
                    "give each member its own address",
                );
            }
            let ports = self.ports_of(name, &ports);
            let shard_ports =
                if ports.is_some() { self.shard_ports_of(name, &further) } else { Vec::new() };
            members.push(Member { shard_ports, ..Member::new(id, name, address, ports) });
        }
        self.add_second_addresses(&mut members);
        self.add_inside_addresses(&mut members);
        members
    }

    fn add_second_addresses(&mut self, members: &mut [Member]) {
        let (option, words) = ("--second-address", &self.arguments.second_addresses);
        if words.is_empty() {
            return;
        }
        for (name, value) in self.named(option, words, "m1=10.98.0.1") {
            let Some(member) = members.iter_mut().find(|member| member.name == name) else {
                let what = format!("{option} {name}: no such member");
                self.problem(what, "use a name given with --member");
                continue;
            };
            member.second_address = socket_address(value, member.address.port());
            if member.second_address.is_none() {
                let what = format!("{option} {name}: {} is not an IP address", quoted(&value));
                self.problem(what, format_args!("write {name}=10.98.0.1 or {name}=10.98.0.1:7000"));
            }
        }
    }

    fn add_inside_addresses(&mut self, members: &mut [Member]) {
        let (option, words) = ("--inside-address", &self.arguments.inside_addresses);
        if words.is_empty() {
            return;
        }
        let mut taken = BTreeSet::new();
        for (name, value) in self.named(option, words, "m1=192.0.2.201") {
            let Some(member) = members.iter_mut().find(|it| it.name == name && it.ports.is_some())
            else {
                let what = format!("{option} {name}: no such member has ports");
                self.problem(what, "use a name given with --member, and not with --witness");
                continue;
            };
            member.inside_address = value.parse::<Ipv4Addr>().ok().filter(|it| taken.insert(*it));
            if member.inside_address.is_none() {
                let what =
                    format!("{option} {name}: {} is not an unused IPv4 address", quoted(&value));
                self.problem(what, "give each member its own address, such as 192.0.2.201");
            }
        }
    }

    fn count(&mut self, members: usize) {
        if members > MEMBERS_MAX {
            let what = format!("{members} members are too many");
            self.problem(what, format_args!("a cluster has at most {MEMBERS_MAX}"));
        }
        let witnesses: BTreeSet<_> = self.arguments.witnesses.iter().collect();
        if members > 0 && witnesses.len() >= members {
            self.problem(
                "every member is a witness, so no member could carry traffic",
                "remove at least one --witness",
            );
        }
    }

    /// Parses the `--ports` arguments. Each pair of devices is for one cluster member, or for all
    /// members (`None`).
    fn ports(&mut self, members: &[&str]) -> Vec<(Option<&'a str>, Vec<String>)> {
        for witness in &self.arguments.witnesses {
            if !members.contains(&witness.as_str()) {
                self.problem(
                    format_args!("--witness {witness}: no such member"),
                    "use a name given with --member",
                );
            }
        }
        let mut all = Vec::new();
        for word in &self.arguments.ports {
            let (member, devices) = member_and_devices(word);
            if member.is_some_and(|member| !members.contains(&member)) {
                self.problem(
                    format_args!("--ports {word}: no such member"),
                    "use a name given with --member",
                );
            }
            if all.iter().any(|(other, _)| *other == member) {
                self.problem(
                    format_args!("--ports {word}: an earlier --ports already names the NICs for the same members"),
                    "remove the duplicate --ports",
                );
            }
            match parse_devices(devices) {
                Ok(devices) => all.push((member, devices)),
                Err(what) => {
                    let remedy = "write --ports eth0, or --ports 0000:41:00.0,0000:41:00.1 with the outside NIC first";
                    self.problem(format_args!("--ports {word}: {what}"), remedy);
                    all.push((member, Default::default()));
                }
            }
        }
        all
    }

    /// Returns the devices of the outside and inside ports of one cluster member, or `None` for a
    /// witness.
    fn ports_of(
        &mut self,
        member: &str,
        ports: &[(Option<&str>, Vec<String>)],
    ) -> Option<Vec<String>> {
        let own = ports.iter().find(|(owner, _)| *owner == Some(member));
        if self.arguments.witnesses.iter().any(|witness| witness == member) {
            if own.is_some() {
                self.problem(
                    format_args!("--ports {member}=...: a witness has no ports"),
                    "remove this --ports argument",
                );
            }
            return None;
        }
        let found = own.or_else(|| ports.iter().find(|(owner, _)| owner.is_none()));
        if found.is_none() {
            let remedy = format!(
                "write --ports OUTSIDE,INSIDE for all members, or --ports {member}=OUTSIDE,INSIDE"
            );
            self.problem(format_args!("member {member} has no ports"), remedy);
        }
        found.map(|(_, devices)| devices.clone())
    }

    fn interface_address(
        &mut self,
        option: &str,
        word: &Option<String>,
        example: &str,
    ) -> Option<InterfaceAddress> {
        let Some(word) = word else {
            self.missing(option, example);
            return None;
        };
        let found = interface_address(word);
        if found.is_none() {
            let what =
                format!("{option} {word}: expected an IPv4 host address with a prefix length");
            self.problem(what, format_args!("write {option} {example}"));
        }
        found
    }

    fn gateway(&mut self, common: Option<InterfaceAddress>) -> Option<Ipv4Addr> {
        let word = self.arguments.gateway.as_ref()?;
        let Ok(gateway) = word.parse() else {
            self.problem(
                format_args!("--gateway {word}: not an IPv4 address"),
                "write --gateway 198.51.100.1",
            );
            return None;
        };
        if let Some(InterfaceAddress { address, network }) = common
            && (gateway == address || !network.contains(&gateway))
        {
            let remedy = format!("use an address in {network} other than the common address");
            self.problem(
                format_args!("--gateway {gateway}: the gateway is not reachable, because it is not another host on the network of --common"),
                remedy,
            );
        }
        Some(gateway)
    }

    fn targets(&mut self, inside: Option<InterfaceAddress>) -> Vec<Target> {
        if self.arguments.targets.is_empty() {
            return Vec::new();
        }
        let mut addresses: BTreeSet<_> = inside.iter().map(|inside| inside.address).collect();
        let mut targets = Vec::new();
        for (name, value) in self.named("--target", &self.arguments.targets, "web1=192.0.2.11") {
            let Ok(address) = value.parse() else {
                let what = format!("--target {name}: {} is not an IPv4 address", quoted(&value));
                self.problem(what, format_args!("write {name}=192.0.2.11"));
                continue;
            };
            if !addresses.insert(address) {
                let what = format!("--target {name}: {address} is already in use");
                self.problem(what, "give each target its own address, different from --inside");
            }
            if let Some(InterfaceAddress { network, .. }) = inside
                && !network.contains(&address)
            {
                let what = format!("--target {name}: {address} is not within {network}");
                self.problem(what, "use the target's address on the --inside network");
            }
            targets.push(Target { name: name.to_owned(), address });
        }
        targets
    }

    fn connections(&mut self) -> Vec<Connection> {
        let named = self.named("--connection", &self.arguments.connections, "road=10.77.0.0/16");
        let mut keys = match self.arguments.psk_files.is_empty() {
            true => Vec::new(),
            false => self.named("--psk-file", &self.arguments.psk_files, "road=road.psk"),
        };
        let mut connections = Vec::new();
        for (name, value) in named {
            let mut inner = Vec::new();
            for prefix in value.split(',') {
                match parse_prefix(prefix) {
                    Ok(prefix) if prefix.prefix_len() == 0 => self.problem(
                        format_args!(
                            "--connection {name}: {prefix} would become every target's default route"
                        ),
                        "give the peer's networks inside the tunnel",
                    ),
                    Ok(prefix) => inner.push(prefix),
                    Err(_) if prefix.contains(':') => self.problem(
                        format_args!("--connection {name}: {prefix} is an IPv6 prefix, which this command does not support"),
                        "omit the prefix here and add it to the generated configuration files, as described in docs/targets.md",
                    ),
                    Err(what) => self.problem(
                        format_args!("--connection {name}: {what}"),
                        "give the peer's networks inside the tunnel",
                    ),
                }
            }
            let given = keys.iter().position(|(owner, _)| *owner == name).map(|at| keys.remove(at));
            if let Some(key) = self.key(name, given.map(|(_, file)| file)) {
                connections.push(Connection { name: name.to_owned(), inner, key });
            }
        }
        for (name, _) in keys {
            self.problem(
                format_args!("--psk-file {name}: no such connection"),
                "use a name given with --connection",
            );
        }
        connections
    }

    /// Reads the pre-shared key from `file`, or generates a new key. Error messages never contain
    /// the key.
    fn key(&mut self, name: &str, file: Option<&str>) -> Option<Zeroizing<String>> {
        let key = match file {
            None => generate_psk().map_err(|error| error.to_string()),
            Some(file) => {
                read_key(file).map_err(|what| format!("--psk-file {name}={file}: {what}"))
            }
        };
        key.map_err(|what| self.problem(what, "omit --psk-file to generate a new key")).ok()
    }
}

const NAME_FORM: &str =
    "up to 63 letters, digits, '.', '_' and '-', starting with a letter or digit";

/// Returns whether `text` is valid as the name of a file, a configuration section and a peer.
fn is_name(text: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(is_part)
}

/// Parses a host address such as `192.0.2.100/24`. The network and broadcast addresses are
/// rejected.
fn interface_address(word: &str) -> Option<InterfaceAddress> {
    let Network::V4(own) = holdfast_options::prefix::parse(word)? else { return None };
    let (address, network) = (own.addr(), own.trunc());
    let is_host = address != own.network() && address != own.broadcast();
    (is_host && own.prefix_len() > 0).then_some(InterfaceAddress { address, network })
}

/// Splits an argument of the form `[MEMBER=]OUTSIDE,INSIDE` after the member's name.
fn member_and_devices(word: &str) -> (Option<&str>, &str) {
    // In a device string, a colon or comma precedes any `=`, so its start is never a valid name.
    match word.split_once('=') {
        Some((member, devices)) if is_name(member) => (Some(member), devices),
        _ => (None, word),
    }
}

fn two_devices(word: &str) -> Result<[String; 2], String> {
    parse_devices(word)?.try_into().map_err(|_| "expected 2 devices, found 1".to_owned())
}

/// Reads a pre-shared key that is one line of printable ASCII, which Holdfast, strongSwan and a
/// person typing it all read the same way.
fn read_key(path: &str) -> Result<Zeroizing<String>, String> {
    let bytes = files::read(Path::new(path), KEY_BYTES_MAX).map_err(|error| error.to_string())?;
    let text = std::str::from_utf8(&bytes).unwrap_or_default().trim_end();
    let is_plain = |c: char| c.is_ascii_graphic() || c == ' ';
    if text.is_empty() || !text.chars().all(is_plain) {
        return Err("the key must be one line of printable ASCII".to_owned());
    }
    Ok(Zeroizing::new(text.to_owned()))
}
