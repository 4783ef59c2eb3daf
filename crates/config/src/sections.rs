//! Parses a member's configuration file section by section, and assembles the results.

mod addresses;
mod connections;
mod members;
mod named_files;
mod targets;

pub use connections::{BYTES_MIN, LIFETIME_S_MAX, PACKETS_MIN};

use super::certificates::Certificates;
use super::machine::Machine;
use super::pool::{POOLS_MAX, pool, proxied_networks};
use super::ports::{self, dpdk, dpdk_defaults, is_kernel_interface, local};
use super::read::{At, Problems, Section, default_number, flag, integer, one_or_more, text};
use super::{
    Addresses, CONNECTIONS_MAX, Check, Config, Ike, Log, LogFormat, Problem, Role, Takeover,
    Traffic,
};
use super::{access_rules, check, lints, nat, routing, services, shards, users};
use addresses::addresses;
use connections::{KnownServices, connection};
use holdfast_api::quoted;
use holdfast_datapath::{Affinity, DontFragment, FlowLabel, TunnelRules};
use holdfast_ike::Identity;
use holdfast_member::Takeback;
use holdfast_member::limits::TARGETS_MAX;
use holdfast_options::Declaration;
use holdfast_options::Scope;
use holdfast_options::daemon as options;
use holdfast_packet::udp::PORT_IKE;
use members::{cluster, member};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::Metadata;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use targets::{agent_listen_address, target};
use toml::de::{DeTable, DeValue};

/// The default path of the operator's Unix socket.
pub const SOCKET_DEFAULT: &str = options::member::SOCKET.default.word();

pub(super) const ADDRESS: &str = "an IPv4 address such as 192.0.2.1";
pub(super) const ANY_ADDRESS: &str = "an IP address such as 192.0.2.1 or 2001:db8::1";
/// The maximum length of a Unix socket path.
pub(super) const SOCKET_BYTES_MAX: usize = 107;

/// The maximum number of traffic selectors in all connections together: about as many as fit into
/// the replicated configuration.
pub(super) const SELECTORS_TOTAL_MAX: usize = 1 << 20;

/// The byte offsets in the configuration file of the values that consistency checks across sections
/// refer to in their messages.
#[derive(Debug, Default)]
pub(super) struct Offsets {
    /// Whether the text is a proposed cluster-wide configuration whose member-specific sections may
    /// be placeholders. Checks that depend on those sections are then left to the members.
    pub(super) is_proposed: bool,
    /// See [`Origin::is_replicated`].
    pub(super) is_replicated: bool,
    pub(super) member_id: usize,
    pub(super) members: Vec<usize>,
    pub(super) addresses: usize,
    pub(super) gateway: usize,
    pub(super) inside_gateway: usize,
    /// Whether the file has an `[inside]` section. If not, the next two offsets are in `[outside]`.
    pub(super) has_inside: bool,
    pub(super) inside_device: usize,
    pub(super) inside_queues: usize,
    pub(super) cpus: usize,
    pub(super) pools: BTreeMap<String, usize>,
    pub(super) connections: Vec<usize>,
    pub(super) targets: Vec<usize>,
    pub(super) services: Vec<usize>,
    pub(super) agent_listen: usize,
    pub(super) local: usize,
    pub(super) shards: usize,
    pub(super) nat: usize,
    pub(super) bgp: Option<usize>,
    pub(super) inside_neighbors: Vec<usize>,
    pub(super) local_shards: Vec<usize>,
    /// The machine to which the text refers.
    pub(super) machine: Machine,
    /// Whether `addresses.common` is written as a reference to the machine.
    pub(super) is_common_of_machine: bool,
    /// Whether the outside network is the machine's, and not the one in the text.
    pub(super) is_network_of_machine: bool,
}

/// The directory and the permissions of the file from which a configuration text was read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Origin<'a> {
    /// The directory that relative paths in the configuration file are resolved against.
    pub(super) directory: &'a Path,
    /// Whether every user of the machine can read or write the configuration file.
    pub(super) is_world_accessible: bool,
    /// Whether the configuration text may have digests in place of private keys that the cluster
    /// already has.
    pub(super) is_proposed: bool,
    /// Whether the text holds the settings of a running cluster, which may have other members than
    /// the file lists.
    pub(super) is_replicated: bool,
    /// The shard whose configuration is wanted.
    pub(super) shard: u8,
    /// The machine to which the text refers, or `None` to examine this one.
    pub(super) machine: Option<&'a Machine>,
}

impl<'a> Origin<'a> {
    /// Returns the origin (base directory and permissions) of a configuration text that other users
    /// cannot read and that has all its secrets.
    pub(super) const fn new(directory: &'a Path) -> Self {
        Self {
            directory,
            is_world_accessible: false,
            is_proposed: false,
            is_replicated: false,
            shard: 0,
            machine: None,
        }
    }
}

/// Parses and validates the whole text of a member's configuration file.
pub(super) fn parse(text: &str, origin: Origin<'_>) -> Result<Config, Vec<Problem>> {
    parse_with(text, origin, |config, places, problems| {
        check::across_sections(config, places, problems)
    })
}

/// Parses the whole configuration file, and calls `across_sections` to check that the sections are
/// consistent with each other.
pub(super) fn parse_with(
    text: &str,
    origin: Origin<'_>,
    across_sections: impl FnOnce(&mut Config, &mut Offsets, &Problems<'_>),
) -> Result<Config, Vec<Problem>> {
    let problems = Problems::of(text);
    let Some(table) = super::text::tables(text, &problems) else {
        return Err(problems.into_sorted().err().unwrap_or_default());
    };
    count_entries(table.get_ref(), &problems);
    if problems.is_over_limit() {
        return Err(problems.into_sorted().err().unwrap_or_default());
    }
    problems.outside_status(|| lints::check(table.get_ref(), &problems));
    lints::check_names(table.get_ref(), &problems);
    let Origin { is_proposed, is_replicated, .. } = origin;
    let machine = origin
        .machine
        .cloned()
        .unwrap_or_else(|| Machine::examine(table.get_ref(), origin.directory));
    let mut places = Offsets { is_proposed, is_replicated, machine, ..Offsets::default() };
    let mut config = whole(Section::whole(table.get_ref(), &problems), origin, &mut places);
    problems.attribute_to_entries(table.get_ref());
    if let Some(config) = config.as_mut().filter(|_| !problems.is_over_limit()) {
        across_sections(config, &mut places, &problems);
        shards::select(config, &places, &problems);
    }
    let warnings = problems.into_sorted()?;
    config.map(|config| Config { warnings, ..config }).ok_or_else(Vec::new)
}

/// Checks only the number of entries in each list of a configuration that is to be replicated, and
/// the size of the files that they name.
pub(super) fn check_limits(text: &str, directory: &Path) -> Result<(), Vec<Problem>> {
    let problems = Problems::of(text);
    if let Some(table) = super::text::tables(text, &problems) {
        count_entries(table.get_ref(), &problems);
        if !problems.is_over_limit() {
            named_files::check_total(table.get_ref(), directory, &problems);
        }
    }
    if problems.is_over_limit() { problems.into_sorted().map(drop) } else { Ok(()) }
}

/// Reports the configuration lists with too many entries, before any entry or file is read.
fn count_entries(table: &DeTable<'_>, problems: &Problems<'_>) {
    let file = Section::whole(table, problems);
    for (list, most) in [
        (options::pool::SECTION, POOLS_MAX),
        (options::credential::SECTION, super::CREDENTIALS_MAX),
        (options::ca::SECTION, super::AUTHORITIES_MAX),
        (options::connection::SECTION, CONNECTIONS_MAX),
        (options::user::SECTION, super::USERS_MAX),
        (options::group::SECTION, super::groups::CERTIFICATE_NAMES_MAX),
        (options::radius::SECTION, super::RADIUS_MAX),
        (options::inside_neighbor::SECTION, routing::INSIDE_NEIGHBORS_MAX),
        (options::target::SECTION, TARGETS_MAX),
        (options::service::SECTION, holdfast_member::limits::SERVICES_MAX),
    ] {
        file.check_count(list, most);
    }
}

fn whole(file: Section<'_, '_>, origin: Origin<'_>, places: &mut Offsets) -> Option<Config> {
    let directory = origin.directory;
    let member =
        file.required_table(options::member::SECTION).and_then(|s| member(s, directory, places));
    let id = member.as_ref().map(|(it, _)| it.id);
    let cluster = file
        .required_table(options::cluster::SECTION)
        .and_then(|s| cluster(s, id, directory, places));
    let is_witness = member.as_ref().is_some_and(|(_, role)| *role == Role::Witness);
    let traffic = if is_witness {
        refuse_traffic(&file);
        Some(None)
    } else {
        traffic(&file, origin, places).map(Some)
    };
    let local_shards = shards::read_local(&file, is_witness, places);
    let log = log(file.table_or_empty(options::log::SECTION));
    file.finish();
    let (member, _) = member?;
    let traffic = traffic?;
    let shard_count =
        traffic.as_ref().map_or(shards::count_of(&local_shards), |it| it.addresses.shard_count());
    Some(Config {
        member,
        cluster: cluster?,
        traffic,
        log,
        warnings: Vec::new(),
        shard: origin.shard,
        shard_count,
        local_shards,
        worker_cpus: Vec::new(),
        machine: places.machine.clone(),
    })
}

/// Parses the configuration file's traffic sections, which a witness lacks.
fn traffic(file: &Section<'_, '_>, origin: Origin<'_>, places: &mut Offsets) -> Option<Traffic> {
    let addresses =
        file.required_table(options::addresses::SECTION).and_then(|s| addresses(s, places));
    let shards = file
        .table(options::shards::SECTION)
        .map_or(Some(None), |s| shards::read(s, places).map(Some));
    let nat = nat::read(file.table_or_empty(options::nat::SECTION), places);
    let addresses = addresses.zip(shards).map(|(it, shards)| Addresses { nat, shards, ..it });
    let proxied = addresses.as_ref().map(proxied_networks).unwrap_or_default();
    let [outside, inside] = ports::both(file, places);
    let addresses = addresses.map(|it| it.for_member(outside.as_ref()));
    let has_shards = addresses.as_ref().is_some_and(|it| it.shard_count() > 1);
    let takeover = takeover(file.table_or_empty(options::takeover::SECTION), has_shards);
    let local = file.table(options::local::SECTION).map(|s| {
        places.local = s.offset();
        local(s)
    });
    let default = dpdk_defaults([&outside, &inside]);
    let dpdk = dpdk(file.table_or_empty(options::dpdk::SECTION), default, places);
    let on_kernel =
        local.is_some() || [&outside, &inside].into_iter().flatten().any(is_kernel_interface);
    let tunnel = tunnel(file.table_or_empty(options::tunnel::SECTION), on_kernel);
    let (local_ids, nat_traversal_port) = ike(file.table_or_empty(options::ike::SECTION));
    if places.is_common_of_machine && local_ids.is_empty() {
        let what = "the common address follows the machine, so it cannot be the gateway's identity";
        file.problems().add(places.addresses, what, "set local_id in [ike]");
    }
    let targets = file.tables(options::target::SECTION, TARGETS_MAX);
    places.targets = targets.iter().map(Section::offset).collect();
    let sets_default: Vec<bool> =
        targets.iter().map(|s| s.has(options::target::DEFAULT_SERVICE)).collect();
    let targets: Option<Vec<_>> = targets.into_iter().map(target).collect();
    let defaults = services::Defaults {
        addresses: addresses.as_ref(),
        affinity: tunnel.spread,
        targets: targets.as_deref(),
    };
    let services = services::read(file, &defaults, places);
    let named = services.as_deref().unwrap_or_default();
    let service = KnownServices {
        selectors: addresses
            .as_ref()
            .map(|it| services::default_selectors(it, named))
            .unwrap_or_default(),
        names: services.as_deref().map(access_rules::service_names),
    };
    let pools = file.tables(options::pool::SECTION, POOLS_MAX).into_iter().map(|section| {
        let offset = section.offset();
        let whole = pool(
            section,
            &proxied,
            addresses.as_ref().is_some_and(|it| it.rejects_ipv6),
            &places.machine,
        )?;
        places.pools.entry(whole.pool.name.clone()).or_insert(offset);
        Some(whole)
    });
    let pools = pools.collect::<Option<Vec<_>>>();
    // A running member watches the expiry of certificates itself, by its clock.
    let read_certificates = || Certificates::read(file, origin, crate::now_unix_s());
    let mut certificates = file.problems().outside_status(read_certificates);
    let (radius, default_domain) = users::radius(file, origin).unzip();
    let has_radius = radius.as_ref().is_none_or(|servers| !servers.is_empty());
    let mut selectors = 0_usize;
    let connections = file
        .tables(options::connection::SECTION, CONNECTIONS_MAX)
        .into_iter()
        .map(|section| {
            let offset = section.offset();
            places.connections.push(offset);
            let mut connection = connection(section, origin, &service, pools.as_deref(), &mut certificates, has_radius)?;
            connection.default_domain = default_domain.clone().flatten().filter(|_| connection.asks_radius());
            selectors += connection.local_ts.len() + connection.remote_ts.len();
            if selectors > SELECTORS_TOTAL_MAX {
                let what = format!(
                    "this connection and those above it together exceed the limit of {SELECTORS_TOTAL_MAX} networks \
                     in local_ts, \
                     remote_ts and their pools"
                );
                file.problems().exceed(offset, what, "combine networks into larger prefixes");
                return None;
            }
            Some(connection)
        })
        .collect::<Option<Vec<_>>>();
    let (users, user_groups) = users::users(file, origin).unzip();
    let groups = super::groups::groups(file, user_groups.unwrap_or_default());
    let mut expected_agents = Vec::new();
    let agent_listen_address = file.table(options::targets::SECTION).and_then(|s| {
        places.agent_listen = s.offset();
        expected_agents = targets::expected_agents(&s);
        agent_listen_address(s, &places.machine)
    });
    let bgp = routing::speaker(file, origin, addresses.as_ref().map(|it| it.common), places);
    let addresses = addresses?;
    let mut radius = radius?;
    for server in &mut radius {
        server.nas_address.get_or_insert(addresses.common.into());
    }
    let mut targets = targets?;
    services::leave_default(&mut targets, &sets_default, named);
    for target in &mut targets {
        target.behind = addresses.router_to(target.address);
    }
    // By default, the gateway's identities are the addresses that peers connect to.
    let others = addresses.common_addresses().skip(1).filter(|_| local_ids.is_empty());
    let by_address: Vec<_> = others.map(Identity::from).collect();
    let mut local_ids = local_ids.into_iter();
    let local_id = local_ids.next().unwrap_or(Identity::Ipv4(addresses.common));
    Some(Traffic {
        takeover,
        addresses,
        outside: outside?,
        inside: inside?,
        local: local.flatten(),
        dpdk,
        ike: Ike {
            local_id,
            other_local_ids: local_ids.chain(by_address).collect(),
            nat_traversal_port,
        },
        tunnel,
        bgp,
        credentials: certificates.credentials,
        cas: certificates.store,
        connections: connections?,
        pools: pools.unwrap_or_default(),
        users: users?,
        groups,
        radius,
        targets,
        services: services?,
        agent_listen_address,
        expected_agents,
    })
}

/// Reports every configuration section for carrying traffic as an error, because a witness carries
/// no traffic.
fn refuse_traffic(file: &Section<'_, '_>) {
    for section in options::SECTIONS.iter().filter(|it| it.scope != Scope::Local) {
        if let Some((name, offset)) = file.place_of_key(section.key()) {
            let what = format!("a witness must not have the section [{name}]");
            let remedy = "remove the section: a witness only votes and carries no traffic";
            file.problems().add(offset, what, remedy);
        }
    }
}

/// Reads the path of the TLS private key, and warns if every user can read the file. Anyone with
/// the key can impersonate its holder.
pub(super) fn private_key(
    s: &Section<'_, '_>,
    option: &Declaration,
    directory: &Path,
) -> Option<PathBuf> {
    let At { value: path, offset } = s.required(option, path_in(directory))?;
    // The key may be missing, because the configuration may be checked on another machine.
    if std::fs::metadata(&path).is_ok_and(|file| is_world_accessible(&file)) {
        let what =
            format!("the private key {} is readable by every user of this machine", path.display());
        s.problems().warn(
            Check::SecretReadable,
            offset,
            what,
            format!("run `chmod 600 {}`", holdfast_api::shell_word(&path)),
        );
    }
    Some(path)
}

/// Returns whether every user of the machine can read or write a file.
pub(super) fn is_world_accessible(file: &Metadata) -> bool {
    file.permissions().mode() & 0o006 != 0
}

fn takeover(s: Section<'_, '_>, has_shards: bool) -> Takeover {
    const TAKEBACKS: &[(&str, Takeback)] =
        &[("never", Takeback::Never), ("idle", Takeback::Idle), ("now", Takeback::Now)];
    let mut takeback = s.keyword(options::takeover::TAKEBACK, TAKEBACKS).value;
    if has_shards && !s.has(options::takeover::TAKEBACK) {
        // Without failback, the shards would pile up on one machine.
        takeback = Takeback::Now;
    }
    let hold_down_s = s.number(options::takeover::HOLD_DOWN_S).value;
    let idle_s = s.number(options::takeover::IDLE_S).value;
    s.finish();
    Takeover { takeback, hold_down_s, idle_s }
}

pub(super) const AFFINITIES: &[(&str, Affinity)] =
    &[("flow", Affinity::Connection), ("peer", Affinity::Peer), ("identity", Affinity::Identity)];

fn tunnel(s: Section<'_, '_>, on_kernel: bool) -> TunnelRules {
    const LABELS: &[(&str, FlowLabel)] =
        &[("sa", FlowLabel::Sa), ("copy", FlowLabel::Copy), ("zero", FlowLabel::Zero)];
    const DF_MODES: &[(&str, DontFragment)] =
        &[("copy", DontFragment::Copy), ("set", DontFragment::Set), ("clear", DontFragment::Clear)];
    let rules = TunnelRules {
        dscp: s.get(options::tunnel::DSCP, code_point).value,
        ecn: s.flag(options::tunnel::ECN),
        dont_fragment: s.keyword(options::tunnel::DONT_FRAGMENT, DF_MODES).value,
        flow_label: s.keyword(options::tunnel::FLOW_LABEL, LABELS).value,
        clamp_segment_size: s.flag(options::tunnel::CLAMP_MSS),
        finish_checksums: s.or(options::tunnel::FINISH_CHECKSUMS, on_kernel, flag).value,
        spread: s.keyword(options::tunnel::AFFINITY, AFFINITIES).value,
        fail_open: s.flag(options::tunnel::FAIL_OPEN),
        peers_via_router: s.flag(options::tunnel::PEERS_VIA_ROUTER),
        allows_nat_bypass: s.flag(options::tunnel::ALLOW_NAT_BYPASS),
    };
    s.finish();
    rules
}

/// Parses a DSCP value. Returns `None` for "copy", which uses the DSCP of the inner packet.
fn code_point(value: &DeValue<'_>) -> Result<Option<u8>, String> {
    if value.as_str() == Some("copy") {
        return Ok(None);
    }
    integer(options::tunnel::DSCP)(value).map(Some).map_err(|form| format!("{form}, or \"copy\""))
}

fn ike(s: Section<'_, '_>) -> (Vec<Identity>, u16) {
    let local_ids = s.optional(options::ike::LOCAL_ID, one_or_more(from_str::<Identity>));
    if let Some(At { value, offset }) = &local_ids {
        super::peers::check_local_ids(value, *offset, s.problems());
    }
    let option = options::ike::NAT_TRAVERSAL_PORT;
    let port = s.or(option, default_number(option), esp_port).value;
    // The option decides how settings are stored, and not what they mean.
    s.optional(options::ike::HASH_PASSWORDS, flag);
    s.finish();
    (local_ids.map(|at| at.value).unwrap_or_default(), port)
}

/// Parses the UDP port for NAT traversal, which must not be IKE's port 500 (RFC 7296, 2.23).
fn esp_port(value: &DeValue<'_>) -> Result<u16, String> {
    match integer(options::ike::NAT_TRAVERSAL_PORT)(value)? {
        PORT_IKE => {
            Err("must not be 500, which is reserved for IKE without NAT-T; the usual port is 4500"
                .into())
        }
        port => Ok(port),
    }
}

pub(super) fn log(s: Section<'_, '_>) -> Log {
    const FORMATS: &[(&str, LogFormat)] = &[("text", LogFormat::Text), ("json", LogFormat::Json)];
    let level = s.get(options::log::LEVEL, |value| {
        let filter = text(value)?;
        let understood = tracing_subscriber::EnvFilter::try_new(&filter);
        understood
            .map_err(|_| format!("{} is not a log level such as \"info\"", quoted(&filter)))?;
        Ok(filter)
    });
    let format = s.keyword(options::log::FORMAT, FORMATS).value;
    s.finish();
    Log { level: level.value, format }
}

/// Parses a string with `FromStr`, and uses the type's own error message.
pub(super) fn from_str<T: FromStr<Err: Display>>(value: &DeValue<'_>) -> Result<T, String> {
    text(value)?.parse().map_err(|error: T::Err| error.to_string())
}

pub(super) fn path_in(directory: &Path) -> impl Fn(&DeValue<'_>) -> Result<PathBuf, String> {
    move |value| text(value).map(|text| directory.join(text))
}
