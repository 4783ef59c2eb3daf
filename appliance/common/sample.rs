//! Takes samples of a member's status and counters.

use crate::common::stats::{Counter, Segment, path_beside};
use crate::config::shards::{SHARDS_MAX, socket_of};
use holdfast_api::{
    BalancedService, Client, ClientError, ClusterStatus, ConnectionInfo, ConnectionListRequest,
    DropReason, DropReasonsRequest, Event, EventCursor, FindSettings, IkeSa, RequestKind,
    ResponseKind, Role, SaListRequest, ServiceListRequest, Status, StatusRequest, Traffic,
};
use holdfast_options::{daemon::connection, stored};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The timeout for the requests that collect the daemon's status and counters for monitoring.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the status request behind an HTTP health probe, whose result a load balancer
/// should get before its own timeout.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of Child SAs above which per-connection counters are omitted, because listing the SAs
/// would take longer than a scrape may.
pub(crate) const CHILD_SAS_MAX: u64 = 20_000;
/// The number of groups whose peers are reported. Some RADIUS servers send another Class for each
/// login, which would otherwise create a time series for each peer.
pub(crate) const GROUPS_MAX: usize = 256;
/// The number of events about changes of the active node that are kept: several for each failover
/// that the status page shows.
const EVENTS_KEPT: usize = 64;
/// The maximum number of pages read from the SA list, which is more than [`CHILD_SAS_MAX`] SAs
/// need.
const PAGES_MAX: usize = 1_000;

/// A snapshot of a cluster member's status and counters, taken for monitoring.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sample {
    pub(crate) status: Status,
    /// The packet counts of all drop reasons, including reasons with a count of zero.
    pub(crate) drops: Vec<DropReason>,
    /// The worker counters from the daemon's statistics file. Empty if the file cannot be read.
    pub(crate) counters: Vec<Counter>,
    /// The reason why the daemon's memory-mapped statistics file could not be read.
    pub(crate) counters_problem: Option<String>,
    /// Every IKE connection that is configured or has SAs, by name. Empty if there are more than
    /// [`CHILD_SAS_MAX`] Child SAs.
    pub(crate) connections: BTreeMap<String, Connection>,
    /// The daemon's list of connections, or `None` if it is unknown. [`Sampler`] reads it only on
    /// the owner, so that a standby's metrics never wait for another member.
    pub(crate) states: Option<Vec<ConnectionInfo>>,
    /// The number of peers in each of the [`GROUPS_MAX`] largest groups. Only the owner knows them.
    pub(crate) groups: Vec<(String, u64)>,
    /// The recent events about changes of the owner (active node), such as failovers.
    pub(crate) events: Vec<Event>,
    /// The load-balanced services that have targets.
    pub(crate) services: Vec<BalancedService>,
}

/// The number of peers and the traffic counters of one IKE connection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Connection {
    /// Whether the connection serves remote access clients, so that it is normal to have no peer.
    pub(crate) has_pool: bool,
    pub(crate) peers: u64,
    pub(crate) packets_in: u64,
    pub(crate) bytes_in: u64,
    pub(crate) packets_out: u64,
    pub(crate) bytes_out: u64,
}

impl Connection {
    fn add(&mut self, before: &Traffic, now: &Traffic) {
        // A lower value means that the SA's counter restarted after a failover.
        let more = |before: u64, now: u64| if now < before { now } else { now - before };
        for (sum, before, now) in [
            (&mut self.packets_in, before.packets_in, now.packets_in),
            (&mut self.bytes_in, before.octets_in, now.octets_in),
            (&mut self.packets_out, before.packets_out, now.packets_out),
            (&mut self.bytes_out, before.octets_out, now.octets_out),
        ] {
            *sum = sum.saturating_add(more(before, now));
        }
    }
}

impl Sample {
    /// Fetches a monitoring sample that holds only the member's status, without counters.
    pub(crate) fn of_status(socket: &Path) -> Result<Self, ClientError> {
        let status = status(&mut Client::connect(socket, PROBE_TIMEOUT)?)?;
        Ok(Self { status, ..Self::default() })
    }

    /// Returns a standby's sample with the list of connections, which its daemon gets from the owner.
    pub(crate) fn with_states(&self, socket: &Path) -> Self {
        let client = Client::connect(socket, PROBE_TIMEOUT).ok();
        Self { states: client.and_then(|mut it| connection_states(&mut it)), ..self.clone() }
    }

    pub(crate) fn cluster(&self) -> Option<&ClusterStatus> {
        self.status.cluster.as_ref()
    }

    pub(crate) fn is_owner(&self) -> bool {
        self.status.role == i32::from(Role::Owner)
    }

    /// Returns whether this member is the owner or could take over immediately.
    pub(crate) fn is_ready(&self) -> bool {
        self.status.is_ready()
    }
}

/// A client that samples the daemon and accumulates the traffic counters of its SAs.
#[derive(Debug, Default)]
pub(crate) struct Sampler {
    socket: PathBuf,
    /// The last traffic counters of each Child SA, by inbound SPI.
    seen: BTreeMap<u32, Traffic>,
    sums: BTreeMap<String, Connection>,
    cursor: EventCursor,
    /// The result of [`configured`], cached until the configuration changes. With a thousand
    /// connections, fetching them takes the daemon's controller longer than all other monitoring
    /// requests.
    configured: Option<BTreeMap<String, bool>>,
    /// The start time of the daemon process that supplied the cached connection names, in Unix
    /// milliseconds.
    started_unix_ms: u64,
    /// The last [`EVENTS_KEPT`] events about changes of the owner (active node).
    events: Vec<Event>,
}

impl Sampler {
    pub(crate) fn new(socket: &Path) -> Self {
        Self { socket: socket.to_owned(), ..Self::default() }
    }

    /// Queries the daemon, and returns its current status, counters and recent events.
    ///
    /// # Errors
    /// Fails if the daemon does not answer.
    pub(crate) fn sample(&mut self) -> Result<Sample, ClientError> {
        let mut client = Client::connect(&self.socket, REQUEST_TIMEOUT)?;
        let status = status(&mut client)?;
        let drops = match client.call(RequestKind::DropReasons(DropReasonsRequest {}))? {
            ResponseKind::DropReasons(drops) => drops.reasons,
            _ => Vec::new(),
        };
        let new = client.events(&mut self.cursor)?;
        let is_another = self.started_unix_ms != status.started_unix_ms;
        if is_another || new.iter().any(|event| event.event == "configuration") {
            self.configured = None;
        }
        self.started_unix_ms = status.started_unix_ms;
        self.events.extend(new.into_iter().filter(|event| is_ownership_event(&event.event)));
        let too_many = self.events.len().saturating_sub(EVENTS_KEPT);
        self.events.drain(..too_many);
        let mut groups = BTreeMap::new();
        let connections = self.connections(&mut client, status.child_sas_total, &mut groups)?;
        let groups = largest_groups(groups);
        let (counters, counters_problem) = match Segment::read(&path_beside(&self.socket)) {
            Ok(segment) => (segment.counters, None),
            Err(error) => (Vec::new(), Some(error.to_string())),
        };
        let (events, services) = (self.events.clone(), services(&mut client)?);
        let is_owner = status.role() == Role::Owner;
        let states = if is_owner { connection_states(&mut client) } else { None };
        Ok(Sample {
            status,
            states,
            drops,
            counters,
            counters_problem,
            connections,
            groups,
            events,
            services,
        })
    }

    /// Returns the counters of each connection, and counts the peers of each group in `groups`.
    fn connections(
        &mut self,
        client: &mut Client,
        child_sas: u64,
        groups: &mut BTreeMap<String, u64>,
    ) -> Result<BTreeMap<String, Connection>, ClientError> {
        if child_sas > CHILD_SAS_MAX {
            return Ok(BTreeMap::new());
        }
        let configured = match self.configured.take() {
            Some(configured) => configured,
            None => configured(client)?,
        };
        let mut peers: BTreeMap<String, u64> =
            configured.keys().map(|name| (name.clone(), 0)).collect();
        let configured = self.configured.insert(configured);
        let mut present = BTreeMap::new();
        let mut next = Some(SaListRequest::default());
        for _ in 0..PAGES_MAX {
            let Some(page) = next.take() else { break };
            let ResponseKind::SaList(list) = client.call(RequestKind::SaList(page))? else { break };
            count_peers(list.ike_sas, &mut peers, groups);
            for child in list.child_sas {
                let Some(now) = child.traffic else { continue };
                let before = self.seen.get(&child.inbound_spi).copied().unwrap_or_default();
                self.sums.entry(child.connection).or_default().add(&before, &now);
                present.insert(child.inbound_spi, now);
            }
            next = list.next;
        }
        self.seen = present;
        self.sums.retain(|name, _| peers.contains_key(name));
        let of = |(name, peers): (String, u64)| {
            let sum = self.sums.get(&name).copied().unwrap_or_default();
            let has_pool = configured.get(&name) == Some(&true);
            (name, Connection { has_pool, peers, ..sum })
        };
        Ok(peers.into_iter().map(of).collect())
    }
}

/// Counts the peers that answer, by connection and by group.
fn count_peers(
    sas: Vec<IkeSa>,
    peers: &mut BTreeMap<String, u64>,
    groups: &mut BTreeMap<String, u64>,
) {
    for ike in sas {
        let is_down = ike.is_unresponsive();
        let count = peers.entry(ike.connection).or_default();
        if is_down {
            continue;
        }
        *count = count.saturating_add(1);
        for group in ike.groups {
            let count = groups.entry(group).or_default();
            *count = count.saturating_add(1);
        }
    }
}

fn largest_groups(peers: BTreeMap<String, u64>) -> Vec<(String, u64)> {
    let mut groups: Vec<_> = peers.into_iter().collect();
    groups.sort_by_key(|(_, peers)| std::cmp::Reverse(*peers));
    groups.truncate(GROUPS_MAX);
    groups
}

fn status(client: &mut Client) -> Result<Status, ClientError> {
    match client.call(RequestKind::Status(StatusRequest {}))? {
        ResponseKind::Status(status) => Ok(*status),
        _ => Err(ClientError::NotUnderstood),
    }
}

/// Fetches the whole list of connections, which a witness does not have.
fn connection_states(client: &mut Client) -> Option<Vec<ConnectionInfo>> {
    let (mut connections, mut request) = (Vec::new(), ConnectionListRequest::default());
    for _ in 0..PAGES_MAX {
        let response = client.call(RequestKind::ConnectionList(request)).ok()?;
        let ResponseKind::ConnectionList(page) = response else { return None };

        connections.extend(page.connections);
        match page.next {
            Some(next) => request = next,
            None => return Some(connections),
        }
    }
    None
}

/// Fetches the load-balanced services that have targets.
fn services(client: &mut Client) -> Result<Vec<BalancedService>, ClientError> {
    let (mut services, mut next) = (Vec::new(), Some(ServiceListRequest::default()));
    for _ in 0..PAGES_MAX {
        let Some(request) = next else { break };
        let response = client.call(RequestKind::ServiceList(request))?;
        let ResponseKind::ServiceList(page) = response else { break };
        services.extend(page.services.into_iter().filter(|it| !it.targets.is_empty()));
        next = page.next;
    }
    Ok(services)
}

/// Returns the names of the configured IKE connections, and whether each has a pool.
fn configured(client: &mut Client) -> Result<BTreeMap<String, bool>, ClientError> {
    let names = vec!["connection.".to_owned()];
    let request = RequestKind::FindSettings(FindSettings { names, revision: None });
    let ResponseKind::Settings(settings) = client.call(request)? else {
        return Ok(BTreeMap::new());
    };
    Ok(settings.settings.iter().filter_map(name_and_pool).collect())
}

fn name_and_pool(setting: &holdfast_api::Setting) -> Option<(String, bool)> {
    let name = setting.name.strip_prefix("connection.")?;
    let text = setting.text.as_deref().unwrap_or_default();
    Some((name.to_owned(), stored::find(text, connection::POOL).is_some()))
}

/// Returns whether an event is part of a failover or a switchover.
fn is_ownership_event(event: &str) -> bool {
    ["owner_failed", "leader_changed", "ownership_taken", "owner_changed", "handover_done"]
        .contains(&event)
}

/// Returns the number of shards that the sockets' directories suggest. `base` is the control socket
/// of shard 0. The directory of a stopped daemon may be missing, or may be left over.
pub(crate) fn shard_count_on_disk(base: &Path) -> u8 {
    let exists = |shard: &u8| socket_of(base, *shard).parent().is_some_and(Path::exists);
    (1..SHARDS_MAX).rfind(exists).map_or(1, |last| last + 1)
}

/// Asks the daemons on this machine how many shards there are. Returns `None` if none can tell.
pub(crate) fn reported_shard_count(base: &Path) -> Option<u8> {
    let on_disk = shard_count_on_disk(base);
    // A socket without a statistics file is forwarded from elsewhere, and stands for one daemon.
    if on_disk == 1 && !path_beside(base).exists() {
        return None;
    }
    let mut count = None;
    for shard in 0..on_disk {
        // A daemon beyond the reported count may know of a change that the others have missed.
        if count.is_some_and(|count| shard < count) {
            continue;
        }
        let Ok(Sample { status, .. }) = Sample::of_status(&socket_of(base, shard)) else {
            continue;
        };
        count = count.max(match status.shard {
            // The operator has named the socket of one shard.
            Some(own) if shard == 0 && own.number > 0 => return Some(1),
            Some(own) => {
                Some(u8::try_from(own.count).unwrap_or(u8::MAX).clamp(shard + 1, SHARDS_MAX))
            }
            None if status.role == i32::from(Role::Witness) => None,
            None => Some(shard + 1),
        });
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_peer_is_not_counted_in_the_metrics() {
        let sa = |state: &str| IkeSa {
            connection: state.into(),
            state: state.into(),
            groups: vec!["staff".into()],
            ..IkeSa::default()
        };
        let (mut peers, mut groups) = (BTreeMap::new(), BTreeMap::new());
        count_peers(vec![sa("established"), sa("unresponsive")], &mut peers, &mut groups);
        assert_eq!((peers["established"], peers["unresponsive"], groups["staff"]), (1, 0, 1));
    }

    #[test]
    fn only_a_connection_with_a_pool_counts_as_remote_access() {
        for (text, has_pool) in [("pool = 'people'\n", true), ("site = 'pool'\n", false)] {
            let (name, text) = ("connection.a".to_owned(), Some(text.to_owned()));
            let setting = holdfast_api::Setting { name, text, ..Default::default() };
            assert_eq!(name_and_pool(&setting), Some(("a".to_owned(), has_pool)));
        }
    }

    #[test]
    fn group_for_each_login_does_not_displace_a_real_group_from_the_metrics() {
        let logins = (0..1_000).map(|login| (format!("class-{login}"), 1));
        let groups = largest_groups(logins.chain([("staff".to_owned(), 2)]).collect());
        assert_eq!((groups.len(), &groups[0]), (GROUPS_MAX, &("staff".to_owned(), 2)));
    }

    #[test]
    fn connection_traffic_counters_continue_across_rekeys_and_failovers() {
        let carried = |octets_in| Traffic { octets_in, ..Traffic::default() };
        let mut sum = Connection::default();
        sum.add(&carried(0), &carried(100));
        sum.add(&carried(100), &carried(130));
        // After a failover, the SA's counter restarts.
        sum.add(&carried(130), &carried(7));
        assert_eq!(sum.bytes_in, 137);
    }
}
