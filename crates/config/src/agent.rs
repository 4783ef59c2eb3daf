//! The configuration of `holdfast-target`.

use super::read::{Problems, Section, flag, list, parsed, text};
use super::sections::{self, ADDRESS, ANY_ADDRESS, path_in};
use super::{ConfigError, Log, MEMBERS_MAX, Network, Problem, Warning, lints, prefix};
use holdfast_api::quoted;
use holdfast_options::agent as options;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use toml::de::DeValue;

/// The default path of the backend agent's state file.
pub const STATE_DEFAULT: &str = options::target::STATE.default.word();

/// The maximum length of a network device name (IFNAMSIZ without the terminating zero).
const DEVICE_BYTES_MAX: usize = 15;

/// The maximum number of TCP health checks.
const CHECKS_MAX: usize = 16;

/// The validated configuration of the `holdfast-target` agent.
#[derive(Debug, Clone)]
pub struct AgentConfig {
    /// This backend server's name, as in the members' configuration.
    pub name: String,
    /// The path of the file in which the backend agent publishes its state.
    pub state: PathBuf,
    /// The path of the cluster's CA certificate (PEM).
    pub ca: PathBuf,
    /// The path of this backend server's certificate (PEM).
    pub certificate: PathBuf,
    /// The path of this backend server's private key (PEM).
    pub key: PathBuf,
    /// The IDs and addresses of the members through which the agent finds the cluster.
    pub members: Vec<(u64, SocketAddr)>,
    /// The backend server's interface and addresses on the network behind the gateway.
    pub network: TargetNetwork,
    /// The options for receiving authenticated GUE packets, or `None` if packets arrive
    /// unencapsulated.
    pub gue: Option<GueConfig>,
    /// The health checks whose results the backend agent reports to the cluster's owner (active
    /// node).
    pub health: HealthChecks,
    /// The link to the cluster member that runs on this backend server's own host, if there is one.
    pub local: Option<LocalDelivery>,
    /// The backend agent's log level and log format.
    pub log: Log,
    /// The faults and warnings about values in the backend agent's configuration file that were
    /// accepted but may be mistakes, in file order.
    pub warnings: Vec<Warning>,
}

/// The `[network]` section of the backend agent's configuration: its interface, routers and service
/// addresses.
#[derive(Debug, Clone)]
pub struct TargetNetwork {
    /// The backend server's network interface towards the gateway.
    pub interface: String,
    /// The cluster's inside address, which is the next hop for replies.
    pub inside: Ipv4Addr,
    /// This host's IPv4 router, if the inside address is in another network.
    pub gateway: Option<Ipv4Addr>,
    /// The backend server's IPv6 router, if the cluster's inside address is in another network.
    pub gateway_v6: Option<Ipv6Addr>,
    /// The cluster's IPv6 inside address, which is the next hop for IPv6 replies, if IPv6 is
    /// served.
    pub inside_v6: Option<Ipv6Addr>,
    /// The load-balanced addresses that this backend server serves, which may include the common
    /// address (cluster VIP).
    pub service: Vec<IpAddr>,
    /// The peers' inner networks. Packets from these networks must arrive through the cluster.
    pub protected: Vec<Network>,
    /// Whether the agent follows the owner's list of the peers' networks.
    pub learn_networks: bool,
}

/// The `[gue]` section (alias `[marks]`), which configures the reception of authenticated GUE
/// packets.
#[derive(Debug, Clone)]
pub struct GueConfig {
    /// The backend server's own address on the inside network, at which GUE packets arrive.
    pub address: IpAddr,
    /// The TUN device that delivers decapsulated packets to the host. The agent creates the device.
    pub device: String,
}

/// The `[health]` section of the backend agent's configuration: the TCP health checks that the
/// agent runs.
#[derive(Debug, Clone)]
pub struct HealthChecks {
    /// The addresses that must accept a TCP connection for the backend server to count as healthy.
    pub tcp: Vec<SocketAddr>,
    /// The pause between two rounds of health checks, in milliseconds.
    pub interval_ms: u64,
}

/// The `[local]` section of the backend agent's configuration, for a backend server that shares its
/// host with a cluster member.
#[derive(Debug, Clone)]
pub struct LocalDelivery {
    /// The ID of the cluster member that runs on this backend server's host.
    pub member: u64,
    /// The network device through which the cluster member on the same host delivers packets while
    /// it is the active node.
    pub device: String,
}

impl AgentConfig {
    /// Reads and validates a backend agent's configuration file. Paths in the file are relative to
    /// its directory.
    ///
    /// # Errors
    /// Returns every problem in the file, or the reason why it cannot be read.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Self::of_file(path, &super::text::read(path)?)
    }

    /// Validates the backend agent's configuration `text`, which was read from the file at `path`.
    ///
    /// # Errors
    /// Returns every problem in the text.
    pub fn of_file(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let directory = path.parent().unwrap_or(Path::new("."));
        Self::parse(text, directory)
            .map_err(|problems| ConfigError::Invalid { path: path.to_owned(), problems })
    }

    /// Parses and validates the text of a backend agent's configuration file. Paths in the text are
    /// relative to `directory`.
    ///
    /// # Errors
    /// Returns every problem in the text, in file order.
    pub fn parse(text: &str, directory: &Path) -> Result<Self, Vec<Problem>> {
        let problems = Problems::of(text);
        let Some(table) = super::text::tables(text, &problems) else {
            return Err(problems.into_sorted().err().unwrap_or_default());
        };
        lints::check(table.get_ref(), &problems);
        let config = whole(Section::whole(table.get_ref(), &problems), directory);
        let warnings = problems.into_sorted()?;
        config.map(|config| Self { warnings, ..config }).ok_or_else(Vec::new)
    }
}

fn whole(file: Section<'_, '_>, directory: &Path) -> Option<AgentConfig> {
    let target = file.required_table(options::target::SECTION).and_then(|s| {
        let name = s.required(options::target::NAME, text);
        let state = s.get(options::target::STATE, path_in(directory)).value;
        s.finish();
        Some((name?.value, state))
    });
    let cluster =
        file.required_table(options::cluster::SECTION).and_then(|s| cluster(s, directory));
    let network = file.required_table(options::network::SECTION).and_then(network);
    let gue = file.table(options::gue::SECTION).and_then(gue);
    let health = health(file.table_or_empty(options::health::SECTION));
    let local = file.table(options::local::SECTION).and_then(local);
    let log = sections::log(file.table_or_empty(options::log::SECTION));
    file.finish();
    let (name, state) = target?;
    let (ca, certificate, key, members) = cluster?;
    let network = network?;
    Some(AgentConfig {
        name,
        state,
        ca,
        certificate,
        key,
        members,
        network,
        gue: gue.flatten(),
        health,
        local,
        log,
        warnings: Vec::new(),
    })
}

type ClusterPart = (PathBuf, PathBuf, PathBuf, Vec<(u64, SocketAddr)>);

fn cluster(s: Section<'_, '_>, directory: &Path) -> Option<ClusterPart> {
    let ca = s.required(options::cluster::CA, path_in(directory));
    let certificate = s.required(options::cluster::CERTIFICATE, path_in(directory));
    let key = sections::private_key(&s, options::cluster::KEY, directory);
    let offset = s.offset();
    let mut members: Vec<(u64, SocketAddr)> = Vec::new();
    let problems = s.problems();
    for section in s.tables(options::cluster_member::SECTION, MEMBERS_MAX) {
        let at = section.offset();
        let id = section.required_number(options::cluster_member::ID);
        let form = "an IP address with a port, such as 10.0.0.1:7001";
        let address =
            section.required(options::cluster_member::ADDRESS, parsed::<SocketAddr>(form));
        section.finish();
        let (id, address) = (id?.value, address?.value);
        if members.iter().any(|(known, other)| *known == id || *other == address) {
            let remedy = "give each [[cluster.member]] its own id and address";
            problems.add(at, format!("member {id} or its address is listed twice"), remedy);
        }
        members.push((id, address));
    }
    s.finish();
    if members.is_empty() {
        let remedy = "add a [[cluster.member]] for at least one member, with the address from that member's targets.listen";
        let what = "the file has no [[cluster.member]], so the agent cannot connect to the cluster";
        problems.add(offset, what, remedy);
    }
    Some((ca?.value, certificate?.value, key?, members))
}

fn network(s: Section<'_, '_>) -> Option<TargetNetwork> {
    let interface = s.required(options::network::INTERFACE, device);
    let inside = s.required(options::network::INSIDE, parsed::<Ipv4Addr>(ADDRESS));
    let inside_v6 = s.optional(
        options::network::INSIDE_IPV6,
        parsed::<Ipv6Addr>("an IPv6 address such as fd00::100"),
    );
    let gateway = s.optional(options::network::GATEWAY, parsed::<Ipv4Addr>(ADDRESS));
    let gateway_v6 = s.optional(
        options::network::GATEWAY_IPV6,
        parsed::<Ipv6Addr>("an IPv6 address such as fd20::1"),
    );
    if inside_v6.is_some() && gateway.is_some() != gateway_v6.is_some() {
        let what = "inside_ipv6 is set, but only one of gateway and gateway_ipv6 is set";
        s.problems().add(s.offset(), what, "set both gateway and gateway_ipv6, or neither");
    }
    let service = s.required(options::network::SERVICE, list(parsed::<IpAddr>(ANY_ADDRESS)));
    let protected = s.required(options::network::PROTECTED, list(|it| prefix::network(&text(it)?)));
    let learn_networks = s.flag(options::network::LEARN_NETWORKS);
    for (empty, key) in [
        (service.as_ref().is_some_and(|at| at.value.is_empty()), "service"),
        (protected.as_ref().is_some_and(|at| at.value.is_empty()), "protected"),
    ] {
        if empty {
            let remedy = "add at least one entry";
            s.problems().add(s.offset(), format!("network.{key} is empty"), remedy);
        }
    }
    let has_v6 = [
        service.as_ref().is_some_and(|at| at.value.iter().any(IpAddr::is_ipv6)),
        protected.as_ref().is_some_and(|at| at.value.iter().any(|it| it.addr().is_ipv6())),
    ];
    if has_v6 != [inside_v6.is_some(); 2] {
        let what = "IPv6 is only partly configured: it needs three options: service with an IPv6 address, protected \
            with an IPv6 network, and inside_ipv6";
        s.problems().add(s.offset(), what, "set all three, or none");
    }
    s.finish();
    Some(TargetNetwork {
        interface: interface?.value,
        inside: inside?.value,
        gateway: gateway.map(|at| at.value),
        gateway_v6: gateway_v6.map(|at| at.value),
        inside_v6: inside_v6.map(|at| at.value),
        service: service?.value,
        protected: protected?.value,
        learn_networks,
    })
}

/// Reads the `[gue]` section of a backend agent's configuration. Returns `Some(None)` if the
/// section has `require = false`.
fn gue(s: Section<'_, '_>) -> Option<Option<GueConfig>> {
    let require = s.required(options::gue::REQUIRE, flag);
    let address = s.required(options::gue::ADDRESS, parsed::<IpAddr>(ANY_ADDRESS));
    let device = s.get(options::gue::DEVICE, device).value;
    s.finish();
    let address = address?.value;
    Some(require?.value.then_some(GueConfig { address, device }))
}

fn health(s: Section<'_, '_>) -> HealthChecks {
    let form = "an IP address with a port, such as 198.51.100.100:80";
    let tcp = s.get(options::health::TCP, list(parsed::<SocketAddr>(form)));
    let interval_ms = s.number(options::health::INTERVAL_MS).value;
    if tcp.value.len() > CHECKS_MAX {
        let what = format!("health.tcp has more than {CHECKS_MAX} addresses");
        let remedy = "remove some of the addresses";
        s.problems().add(tcp.offset, what, remedy);
    }
    s.finish();
    HealthChecks { tcp: tcp.value, interval_ms }
}

fn local(s: Section<'_, '_>) -> Option<LocalDelivery> {
    let member = s.required_number(options::local::MEMBER);
    let device = s.required(options::local::DEVICE, device);
    s.finish();
    Some(LocalDelivery { member: member?.value, device: device?.value })
}

/// Parses a network device name, and accepts only names that never need quoting.
pub(super) fn device(value: &DeValue<'_>) -> Result<String, String> {
    let name = text(value)?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    let starts_well = name.starts_with(|first: char| first.is_ascii_alphanumeric());
    if starts_well && name.len() <= DEVICE_BYTES_MAX && name.bytes().all(plain) {
        Ok(name)
    } else {
        Err(format!("{} is not an interface name such as \"eth1\"", quoted(&name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXAMPLE: &str = include_str!("target-example.toml");

    fn problems_after(from: &str, to: &str) -> Vec<String> {
        assert!(EXAMPLE.contains(from), "the example does not contain {from:?}");
        let text = EXAMPLE.replacen(from, to, 1);
        match AgentConfig::parse(&text, Path::new("/etc/holdfast")) {
            Ok(_) => Vec::new(),
            Err(problems) => problems.iter().map(ToString::to_string).collect(),
        }
    }

    #[test]
    fn the_example_agent_configuration_is_valid() {
        let config = AgentConfig::parse(EXAMPLE, Path::new("/etc/holdfast")).unwrap();
        assert_eq!((config.name.as_str(), config.members.len()), ("web1", 3));
        assert_eq!(config.certificate, Path::new("/etc/holdfast/target-web1.pem"));
        assert_eq!(config.gue.unwrap().device, "holdfast0");
        assert_eq!(config.health.tcp.len(), 1);
    }

    #[test]
    fn omitted_backend_agent_options_get_their_defaults() {
        let text: Vec<&str> = EXAMPLE.lines().filter(|line| !line.contains("# default")).collect();
        let config = AgentConfig::parse(&text.join("\n"), Path::new("/")).unwrap();
        assert_eq!(config.state, Path::new(STATE_DEFAULT));
        assert_eq!(config.health.interval_ms, 1_000);
    }

    #[test]
    fn the_backend_agent_accepts_a_dual_stack_configuration() {
        let text = EXAMPLE
            .replacen("# inside_ipv6", "inside_ipv6", 1)
            .replacen("\"198.51.100.100\"]", "\"198.51.100.100\", \"2001:db8::100\"]", 1)
            .replacen("\"10.77.0.0/16\"]", "\"10.77.0.0/16\", \"fd77::/64\"]", 1);
        let network = AgentConfig::parse(&text, Path::new("/")).unwrap().network;
        assert_eq!(network.inside_v6, Some("fd00::100".parse().unwrap()));
        assert_eq!(network.service[1].to_string(), "2001:db8::100");
        assert_eq!(network.protected[1].to_string(), "fd77::/64");
    }

    #[test]
    fn invalid_backend_agent_options_are_reported() {
        for (from, to, expected) in [
            ("name = \"web1\"", "nam = \"web1\"", "did you mean \"name\"?"),
            ("interface = \"eth1\"", "interface = \"eth1; rm\"", "is not an interface name"),
            ("interface = \"eth1\"", "interface = \"-eth1\"", "is not an interface name"),
            ("id = 2", "id = 1", "member 1 or its address is listed twice"),
            ("require = true", "require = 1", "must be true or false"),
            ("protected = [\"10.77.0.0/16\"]", "protected = []", "protected is empty"),
            ("\"10.77.0.0/16\"", "\"10.77.0.0/16\", \"fd77::/64\"", "set all three, or none"),
            ("[gue] ", "inside_ipv6 = \"fd00::100\"\n[gue] ", "set all three, or none"),
            (
                "[gue] ",
                "inside_ipv6 = \"fd00::100\"\ngateway = \"10.20.0.1\"\n[gue] ",
                "both gateway and gateway_ipv6",
            ),
            ("tcp = [\"198.51.100.100:80\"]", "tcp = [\"198.51.100.100\"]", "with a port"),
        ] {
            let problems = problems_after(from, to);
            assert!(problems.iter().any(|p| p.contains(expected)), "{expected}: {problems:#?}");
        }
        assert_eq!(problems_after("require = true", "require = false"), Vec::<String>::new());
    }
}
