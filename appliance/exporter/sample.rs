//! What a member says of itself at one moment.

use crate::stats::{Counter, Segment, path_beside};
use holdfast_api::{
    Client, ClientError, ClusterStatus, DropReason, DropReasonsRequest, Event, EventCursor,
    RequestKind, ResponseKind, Role, SaListRequest, SettingsRequest, Status, StatusRequest,
    Traffic,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A member that takes longer does not answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// The timeout for the status behind a probe result, which a load balancer should get before its own timeout.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(2);
/// Beyond so many Child SAs those of single connections are not looked through for each sample: that would take longer
/// than a scrape may.
pub(crate) const CHILD_SAS_MAX: u64 = 20_000;
/// Events about owners that are remembered: some for each takeover that the page shows.
const EVENTS_KEPT: usize = 64;
/// Pages of a list; more than there are of so many SAs.
const PAGES_MAX: usize = 1_000;

/// One moment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sample {
    pub(crate) status: Status,
    /// Every reason, also those without a packet.
    pub(crate) drops: Vec<DropReason>,
    /// What workers count, from the statistics segment; empty where this user may not read it.
    pub(crate) counters: Vec<Counter>,
    /// The reason why the statistics segment could not be read.
    pub(crate) counters_problem: Option<String>,
    /// Every connection that is configured or has SAs, by its name; none beyond [`CHILD_SAS_MAX`].
    pub(crate) connections: BTreeMap<String, Connection>,
    /// What happened of late that has to do with who owns.
    pub(crate) events: Vec<Event>,
}

/// What a connection has and has carried.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Connection {
    pub(crate) peers: u64,
    pub(crate) packets_in: u64,
    pub(crate) octets_in: u64,
    pub(crate) packets_out: u64,
    pub(crate) octets_out: u64,
}

impl Connection {
    fn add(&mut self, before: &Traffic, now: &Traffic) {
        // Less than before: the SA was taken over, and counts from there.
        let more = |before: u64, now: u64| if now < before { now } else { now - before };
        for (sum, before, now) in [
            (&mut self.packets_in, before.packets_in, now.packets_in),
            (&mut self.octets_in, before.octets_in, now.octets_in),
            (&mut self.packets_out, before.packets_out, now.packets_out),
            (&mut self.octets_out, before.octets_out, now.octets_out),
        ] {
            *sum = sum.saturating_add(more(before, now));
        }
    }
}

impl Sample {
    /// Asks a member for its status and nothing else.
    pub(super) fn of_status(socket: &Path) -> Result<Self, ClientError> {
        let status = status(&mut Client::connect(socket, VERDICT_TIMEOUT)?)?;
        Ok(Self { status, ..Self::default() })
    }

    pub(crate) fn cluster(&self) -> Option<&ClusterStatus> {
        self.status.cluster.as_ref()
    }

    pub(crate) fn is_owner(&self) -> bool {
        self.status.role == i32::from(Role::Owner)
    }

    /// Whether this member serves, or could at once.
    pub(crate) fn is_ready(&self) -> bool {
        self.status.is_ready()
    }
}

/// Asks the member, and remembers what its SAs had carried.
#[derive(Debug)]
pub(crate) struct Source {
    socket: PathBuf,
    /// Of each pair of Child SAs, by our SPI.
    seen: BTreeMap<u32, Traffic>,
    sums: BTreeMap<String, Connection>,
    cursor: EventCursor,
    /// The connections that are configured, asked for again when that has changed: with a thousand of them this
    /// answer takes the member's controller longer than all others.
    configured: Option<BTreeSet<String>>,
    /// When the daemon that told them started.
    started_unix_ms: u64,
    /// Those that have to do with who owns, the last [`EVENTS_KEPT`].
    events: Vec<Event>,
}

impl Source {
    pub(crate) fn new(socket: &Path) -> Self {
        Self {
            socket: socket.to_owned(),
            seen: BTreeMap::new(),
            sums: BTreeMap::new(),
            cursor: EventCursor::default(),
            configured: None,
            started_unix_ms: 0,
            events: Vec::new(),
        }
    }

    /// How the member is now.
    ///
    /// # Errors
    /// When it does not answer.
    pub(crate) fn sample(&mut self) -> Result<Sample, ClientError> {
        let mut client = Client::connect(&self.socket, PATIENCE)?;
        let status = status(&mut client)?;
        let drops = match client.call(RequestKind::DropReasons(DropReasonsRequest {}))? {
            ResponseKind::DropReasons(drops) => drops.reasons,
            _ => Vec::new(),
        };
        let new = match client.events(&mut self.cursor) {
            // A daemon of an earlier release tells none.
            Err(ClientError::NotUnderstood) => {
                self.configured = None;
                Vec::new()
            }
            new => new?,
        };
        let is_another = self.started_unix_ms != status.started_unix_ms;
        if is_another || new.iter().any(|event| event.event == "configuration") {
            self.configured = None;
        }
        self.started_unix_ms = status.started_unix_ms;
        self.events.extend(new.into_iter().filter(|event| is_about_owners(&event.event)));
        let too_many = self.events.len().saturating_sub(EVENTS_KEPT);
        self.events.drain(..too_many);
        let connections = self.connections(&mut client, status.child_sas_total)?;
        let (counters, counters_problem) = match Segment::read(&path_beside(&self.socket)) {
            Ok(segment) => (segment.counters, None),
            Err(error) => (Vec::new(), Some(error.to_string())),
        };
        let events = self.events.clone();
        Ok(Sample { status, drops, counters, counters_problem, connections, events })
    }

    fn connections(
        &mut self,
        client: &mut Client,
        child_sas: u64,
    ) -> Result<BTreeMap<String, Connection>, ClientError> {
        if child_sas > CHILD_SAS_MAX {
            return Ok(BTreeMap::new());
        }
        let configured = match self.configured.take() {
            Some(configured) => configured,
            None => configured(client)?,
        };
        let mut peers: BTreeMap<String, u64> =
            configured.iter().map(|name| (name.clone(), 0)).collect();
        self.configured = Some(configured);
        let mut present = BTreeMap::new();
        let mut next = Some(SaListRequest::default());
        for _ in 0..PAGES_MAX {
            let Some(page) = next.take() else { break };
            let ResponseKind::SaList(list) = client.call(RequestKind::SaList(page))? else { break };
            for ike in list.ike_sas {
                let count = peers.entry(ike.connection).or_default();
                *count = count.saturating_add(1);
            }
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
            (name, Connection { peers, ..sum })
        };
        Ok(peers.into_iter().map(of).collect())
    }
}

fn status(client: &mut Client) -> Result<Status, ClientError> {
    match client.call(RequestKind::Status(StatusRequest {}))? {
        ResponseKind::Status(status) => Ok(*status),
        _ => Err(ClientError::NotUnderstood),
    }
}

/// The names of the connections in the configuration.
fn configured(client: &mut Client) -> Result<BTreeSet<String>, ClientError> {
    let question = RequestKind::Settings(SettingsRequest { with_keys: false });
    let ResponseKind::Settings(settings) = client.call(question)? else {
        return Ok(BTreeSet::new());
    };
    let names = settings.settings.iter().filter_map(|it| it.name.strip_prefix("connection."));
    Ok(names.map(str::to_owned).collect())
}

/// Whether an event belongs to a takeover or a handover.
fn is_about_owners(event: &str) -> bool {
    ["owner_failed", "leader_changed", "ownership_taken", "owner_changed", "handover_done"]
        .contains(&event)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_connection_carried_goes_on_over_rekeys_and_takeovers() {
        let carried = |octets_in| Traffic { octets_in, ..Traffic::default() };
        let mut sum = Connection::default();
        sum.add(&carried(0), &carried(100));
        sum.add(&carried(100), &carried(130));
        // Another owner counts the same SA anew.
        sum.add(&carried(130), &carried(7));
        assert_eq!(sum.octets_in, 137);
    }
}
