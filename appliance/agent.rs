//! The `holdfast-target` agent, which runs alongside the services on a target (backend server).
//!
//! A single event loop keeps a connection to every member on each link, follows the current owner, reports the
//! host's health, and receives authenticated GUE packets. The agent serves no traffic itself and
//! has no say in which member is the owner.
//!
//! ```text
//!   member 1 --mTLS--> Links --notice--> OwnerTracker --latest--> Host: neighbour, route, filter
//!   member 2 --mTLS-->   |               (no I/O)                 GueReceiver: the epoch's key
//!   member 3 --mTLS-->   |<-- acknowledged, refused, report --
//!   inside network --GUE--> GueReceiver --inner packets--> TUN device --> the host's services
//! ```
//!
//! Guarantees:
//! * an owner announcement (notice) is acknowledged only after it has taken effect;
//! * an announcement from an older epoch changes nothing, is counted, and is rejected to its
//!   sender;
//! * every setting that the host loses, because a link goes down or other software changes it, is
//!   restored in the next round of health checks, and a deleted route at once; while that fails,
//!   the target reports itself as unhealthy;
//! * if the owner stays disconnected or was replaced without an announcement, the host goes back
//!   to ARP;
//! * the agent learns the members from the cluster, remembers them across a reboot, and waits for
//!   an interface or an address that is missing;
//! * the return routes outlast the process, so that no reply for a peer takes the default route;
//!   only `holdfast-target restore --routes` removes them all;
//! * all other changes to the host are undone at exit; after a crash, `holdfast-target restore`
//!   undoes them.

pub mod coalesce;
mod directory;
mod gue;
mod health;
mod join;
mod kernel;
mod links;
mod members_file;
mod networks;
mod owner;
mod routes;
mod state;
mod system;

pub use join::join;
pub(crate) use links::Links;
pub use owner::{Notice, OwnerTracker, Verdict};
pub use state::{GueState, MemberState, OwnerState, StateFile};

use crate::common::agent_protocol::networks::{NetworkReader, Progress};
use crate::common::agent_protocol::{FromTargetBody, NetworkPage, Report, StaleNotice, ToTarget};
use crate::common::clock;
use crate::common::log;
use crate::common::pki::files::first_unused;
use crate::common::pki::{Credentials, PkiError};
use crate::common::sd_notify::ServiceManager;
use crate::common::signals::Signals;
use crate::config::AgentConfig;
use directory::Directory;
use gue::GueReceiver;
use health::Health;
use holdfast_cluster::MemberId;
use holdfast_netdev::netlink::RouteLosses;
use holdfast_packet::Nanos;
use members_file::MembersFile;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use std::io;
use std::io::ErrorKind::{AddrInUse, NotFound, PermissionDenied};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use system::Host;

const WAKE: Token = Token(0);
const SIGNALS: Token = Token(1);
const GUE_TOKEN: Token = Token(2);
const ROUTES_TOKEN: Token = Token(3);
const FIRST_LINK_TOKEN: usize = 16;

/// The maximum number of socket events that a backend server's agent takes from one poll.
const EVENTS_MAX: usize = 64;

/// The interval at which the agent reports its health to the cluster members and writes the state
/// file.
const REPORT_INTERVAL_MS: u64 = 1_000;

/// The time for which the agent keeps sending replies to an owner that is disconnected or has been
/// replaced. A successor that reaches the agent announces itself much sooner.
const OWNER_LOST_MS: u64 = 3_000;

/// The minimum time between two repairs that the kernel's notifications cause. Each repair reads the
/// whole routing table, which other software may change all the time.
const ROUTE_REPAIR_PAUSE_MS: u64 = 100;

const EVENT_LOOP_FAILED: &str = "cannot set up the event loop";

/// The reason why the backend server's agent failed to start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// The agent's TLS certificates cannot be used.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// An operating system call failed.
    #[error("{what}: {source}")]
    Io {
        /// A description of the operating system call that failed, for the error message.
        what: String,
        /// The I/O error that the failed operating system call returned.
        source: io::Error,
    },
}

fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> TargetError {
    let what = what.into();
    move |source| TargetError::Io { what, source }
}

/// Returns a number that differs between clusters, and stays the same when a CA is rotated.
fn cluster_fingerprint(credentials: &Credentials) -> u64 {
    credentials.cluster_seed("holdfast agent")
}

/// Runs the agent until it is asked to stop, then undoes its changes except for the return routes.
///
/// # Errors
/// Returns a [`TargetError`] if the certificates cannot be loaded, the host cannot be set up for a
/// reason that waiting does not fix, or the event loop fails.
pub fn run(config: &AgentConfig) -> Result<(), TargetError> {
    let mut manager = ServiceManager::from_environment();
    manager.begin_long_step();
    let mut agent = Agent::start(config)?;
    manager.ready();
    let outcome = agent.run_loop(&mut manager);
    agent.host.restore();
    agent.members_file.finish(agent.directory.remembered());
    outcome.map_err(io("cannot wait for network events"))
}

/// Undoes the changes that a crashed agent left behind, except for its return routes.
pub fn restore(config: &AgentConfig) {
    Host::new(config, MembersFile::new(&config.state).read().networks.networks(config)).restore();
}

/// Removes the return routes that the agent has added, for a host that stops being a target.
///
/// # Errors
/// Fails if the routing table cannot be read or changed.
pub fn remove_routes() -> Result<(), TargetError> {
    system::remove_routes().map_err(io("cannot remove the agent's routes"))
}

/// The agent's trust in the latest owner announcement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Trust {
    /// The announced owner is connected, and no member knows a later one.
    Current,
    /// The announced owner has been disconnected or replaced since this time.
    InDoubt(Nanos),
    /// The host finds the owner by ARP until the next announcement.
    Withdrawn,
}

struct Agent<'a> {
    config: &'a AgentConfig,
    poll: Poll,
    signals: Signals,
    links: Links,
    directory: Directory,
    members_file: MembersFile,
    gue: Option<GueReceiver>,
    host: Host<'a>,
    route_losses: RouteLosses,
    /// Whether a route may have gone since the last repair, and the earliest time for the next one.
    may_lack_route: bool,
    next_route_repair: Nanos,
    networks: NetworkReader,
    /// Whether the GUE receiver, the routes and the filter have been set up.
    is_set_up: bool,
    owner_tracker: OwnerTracker,
    trust: Trust,
    health: Arc<Mutex<Health>>,
    /// The latest health check results, which are reported to the cluster members.
    latest_health: Health,
    state: StateFile,
    /// The reason why the backend agent could not apply the latest announcement of the owner
    /// (active node), if any.
    announcement_error: Option<String>,
    /// The reason why the agent's settings on the host could not be restored, if any.
    restore_error: Option<String>,
    next_report: Nanos,
    stop: bool,
    gue_pending: bool,
}

fn load_credentials(config: &AgentConfig) -> Result<Credentials, PkiError> {
    if let Some(unused) = first_unused([&config.ca, &config.certificate]) {
        log::warn!("{unused}");
    }
    Credentials::load(&config.ca, &config.certificate, &config.key)
}

impl<'a> Agent<'a> {
    fn start(config: &'a AgentConfig) -> Result<Self, TargetError> {
        let credentials = load_credentials(config)?;
        let poll = Poll::new().map_err(io(EVENT_LOOP_FAILED))?;
        let registry = poll.registry().try_clone().map_err(io(EVENT_LOOP_FAILED))?;
        let what = format!("cannot create the directory for {}", config.state.display());
        state::create_directory(&config.state).map_err(io(what))?;
        let waker = Waker::new(poll.registry(), WAKE).map_err(io(EVENT_LOOP_FAILED))?;
        let wake = move || drop(waker.wake());
        let marked = config.gue.is_some();
        let signals = Signals::new(poll.registry(), SIGNALS)
            .map_err(io("cannot install the signal handlers"))?;
        let route_losses = RouteLosses::watch().map_err(io("cannot watch the routing table"))?;
        let mut source = SourceFd(&route_losses.as_fd().as_raw_fd());
        registry
            .register(&mut source, ROUTES_TOKEN, Interest::READABLE)
            .map_err(io(EVENT_LOOP_FAILED))?;
        let members_file = MembersFile::new(&config.state);
        let mut directory = Directory::new(&config.members, members_file.read());
        directory.set_cluster(cluster_fingerprint(&credentials));
        let credentials = directory.remembered().narrow(&credentials)?;
        let mut links = Links::new(&config.name, credentials, registry, FIRST_LINK_TOKEN);
        links.set_endpoints(directory.endpoints());
        log::info!(
            version = env!("HOLDFAST_VERSION"),
            target = config.name,
            target_name = config.name,
            marked,
            "holdfast-target started"
        );
        let state = StateFile {
            name: config.name.clone(),
            process: std::process::id(),
            ..StateFile::default()
        };
        let host = Host::new(config, directory.remembered().networks.networks(config));
        let mut agent = Self {
            config,
            poll,
            signals,
            links,
            directory,
            members_file,
            gue: None,
            host,
            route_losses,
            may_lack_route: false,
            next_route_repair: Nanos::ZERO,
            networks: NetworkReader::default(),
            is_set_up: false,
            owner_tracker: OwnerTracker::default(),
            trust: Trust::Current,
            health: Arc::default(),
            latest_health: Health::default(),
            state,
            announcement_error: None,
            restore_error: None,
            next_report: Nanos::ZERO,
            stop: false,
            gue_pending: false,
        };
        match agent.set_up() {
            // Missing privileges or programs, or a second agent, need the operator.
            Err(TargetError::Io { what, source })
                if matches!(source.kind(), PermissionDenied | NotFound | AddrInUse) =>
            {
                if source.kind() != AddrInUse {
                    agent.host.restore();
                }
                return Err(TargetError::Io { what, source });
            }
            Err(_) => agent.repair_host(),
            Ok(()) => {}
        }
        // An earlier start would find the host's settings missing.
        let inspected = config.clone();
        health::watch(&config.health, &agent.health, move || system::inspect(&inspected), wake)
            .map_err(io("cannot start the health checks"))?;
        Ok(agent)
    }

    /// Sets up the GUE receiver, the routes and the filter, unless that is already done.
    fn set_up(&mut self) -> Result<(), TargetError> {
        if let (Some(gue), Some(receiver)) = (&self.config.gue, &mut self.gue) {
            let what = format!("cannot create the TUN device {} again", gue.device);
            receiver.keep_device(&gue.device).map_err(io(what))?;
        }
        if self.is_set_up {
            return Ok(());
        }
        if let (Some(gue), None) = (&self.config.gue, &self.gue) {
            let (served, registry) = (&self.config.network.service, self.poll.registry());
            let opened = GueReceiver::open(gue.address, &gue.device, served, registry, GUE_TOKEN);
            let what = format!(
                "cannot set up GUE reception on address {} with TUN device {}",
                gue.address, gue.device
            );
            self.gue = Some(opened.map_err(io(what))?);
        }
        let what = "cannot configure this host's routes, interfaces and nftables filter";
        self.host.prepare().map_err(io(what))?;
        self.is_set_up = true;
        Ok(())
    }

    fn run_loop(&mut self, manager: &mut ServiceManager) -> io::Result<()> {
        let mut events = Events::with_capacity(EVENTS_MAX);
        while !self.stop {
            manager.keep_alive(clock::now());
            self.wait(&mut events)?;
            for event in &events {
                self.dispatch(event.token());
            }
            if self.gue_pending {
                self.receive_gue();
            }
            self.receive_notices();
            self.handle_timeouts();
        }
        Ok(())
    }

    fn wait(&mut self, events: &mut Events) -> io::Result<()> {
        let repair = self.may_lack_route.then_some(self.next_route_repair);
        let timeouts = self.links.poll_timeout().into_iter().chain(repair);
        let deadline = timeouts.fold(self.next_report, Nanos::min);
        let left_ms = deadline.ms_since(clock::now()).saturating_add(1);
        let timeout =
            if self.gue_pending { Duration::ZERO } else { Duration::from_millis(left_ms) };
        match self.poll.poll(events, Some(timeout)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Ok(()),
            outcome => outcome,
        }
    }

    fn dispatch(&mut self, token: Token) {
        match token {
            WAKE => self.poll_health(),
            SIGNALS => {
                if self.signals.take_hangup() {
                    self.reload_certificates();
                }
                self.stop |= self.signals.take_stop();
            }
            GUE_TOKEN => self.receive_gue(),
            ROUTES_TOKEN => self.may_lack_route |= self.route_losses.take(),
            link => self.links.handle_event(clock::now(), link),
        }
    }

    /// Reloads the backend agent's TLS certificates from their files.
    fn reload_certificates(&mut self) {
        let config = self.config;
        let files = load_credentials(config);
        match files.and_then(|it| self.directory.remembered().narrow(&it)) {
            Ok(credentials) => {
                log::info!("reloaded the certificates after SIGHUP");
                if self.directory.set_cluster(cluster_fingerprint(&credentials)) {
                    // A rebuilt cluster may have lower epochs than the previous one.
                    self.owner_tracker = OwnerTracker::default();
                    self.host.release();
                }
                self.links.set_credentials(clock::now(), credentials);
                self.links.set_endpoints(self.directory.endpoints());
            }
            Err(error) => {
                log::error!(%error, "cannot reload the certificates; the previous certificates remain in use")
            }
        }
    }

    /// Stops trusting the revoked members, the retired CAs, and the keys that are not accepted.
    fn enforce_revocations(&mut self) {
        let remembered = self.directory.remembered();
        self.members_file.mark_outdated();
        self.members_file.update(remembered);
        self.links.set_endpoints(self.directory.endpoints());
        let owner = self.owner_tracker.latest().map(|notice| notice.owner.member.0);
        let follows_revoked = owner.is_some_and(|owner| remembered.revoked.contains(&owner));
        if follows_revoked {
            // The thief may have announced an epoch that no real owner reaches.
            self.owner_tracker = OwnerTracker::default();
        }
        match remembered.narrow(self.links.credentials()) {
            Ok(same) if !follows_revoked && same.is_same(self.links.credentials()) => {
                self.links.narrow(clock::now(), same)
            }
            Ok(credentials) => {
                self.links.narrow(clock::now(), credentials.clone());
                // The new connections also make the owner announce itself again.
                self.links.set_credentials(clock::now(), credentials);
            }
            Err(error) => log::error!(%error, "the members no longer accept this target"),
        }
    }

    fn receive_gue(&mut self) {
        self.gue_pending = self.gue.as_mut().is_some_and(GueReceiver::receive);
    }

    fn receive_notices(&mut self) {
        while let Some((from, message)) = self.links.poll_received() {
            if self.directory.remembered().revoked.contains(&from) {
                continue;
            }
            if message.members.as_ref().is_some_and(|it| self.directory.learn_revocations(it)) {
                self.enforce_revocations();
            }
            match &message.members {
                Some(list) if self.directory.learn(from, list) => {
                    log::info!(members = ?self.directory.learned(), "learned the members' addresses from member {from}");
                    self.links.set_endpoints(self.directory.endpoints());
                    self.members_file.mark_outdated();
                    self.members_file.update(self.directory.remembered());
                }
                Some(_) => {}
                None => match &message.networks {
                    Some(page) => self.handle_networks(from, page),
                    None => self.handle_notice(from, &message),
                },
            }
        }
        for member in self.links.take_joined() {
            if let Some(report) = self.report() {
                self.links.send(clock::now(), member, report);
            }
        }
    }

    /// Returns the member to ask for the peers' networks. Only the owner surely has the current ones.
    fn source_of_networks(&self) -> Option<u64> {
        self.owner_tracker
            .latest()
            .filter(|_| self.config.network.learn_networks)
            .map(|it| it.owner.member.0)
    }

    fn handle_networks(&mut self, from: u64, page: &NetworkPage) {
        if self.source_of_networks() != Some(from) {
            return;
        }
        match self.networks.read(page) {
            Progress::Ignored => {}
            Progress::Partial => {
                self.report().into_iter().for_each(|it| self.links.send(clock::now(), from, it))
            }
            Progress::Complete(ranges) => {
                let members = self.directory.endpoints().into_iter().map(|(_, it)| it.ip());
                let needs = self.host.needs(members);
                let learned = self.directory.networks_mut();
                let skipped = learned.replace(ranges, &self.config.network.protected, &needs);
                if let Some(first) = skipped.first() {
                    log::warn!(
                        count = skipped.len(),
                        "the peers' network {first} is not learned, because it is too wide, overlaps \
                        what this host needs, or exceeds the limit; add the parts that peers use to `network.protected`"
                    );
                }
                self.host.set_networks(learned.networks(self.config));
                self.members_file.mark_outdated();
                self.repair_host();
            }
        }
    }

    fn handle_notice(&mut self, from: u64, message: &ToTarget) {
        let Some(notice) = Notice::parse(from, message) else {
            self.state.notices_malformed = self.state.notices_malformed.saturating_add(1);
            log::warn!(member = from, "rejected a malformed owner announcement from member {from}");
            return;
        };
        let epoch = notice.owner.epoch.0;
        let was_following = self.announcement_error.is_none()
            && self.owner_tracker.latest().is_some_and(|latest| latest.owner == notice.owner);
        match self.owner_tracker.evaluate(notice.clone(), clock::unix_ms()) {
            Verdict::Stale { known } => {
                log::warn!(
                    member = from,
                    epoch,
                    known_epoch = known.0,
                    "rejected a stale owner announcement from member {from}: a newer owner is already known"
                );
                let stale = StaleNotice { epoch, known_epoch: known.0 };
                self.links.send(clock::now(), from, FromTargetBody::Stale(stale));
            }
            verdict @ (Verdict::New | Verdict::Known) => {
                // A repeated announcement is a chance to retry what failed the first time.
                let trust = std::mem::replace(&mut self.trust, Trust::Current);
                if verdict == Verdict::New
                    || trust == Trust::Withdrawn
                    || self.announcement_error.is_some()
                {
                    self.follow(&notice, was_following);
                }
                if self.announcement_error.is_none() {
                    self.owner_tracker.acknowledged();
                    self.links.send(clock::now(), from, FromTargetBody::Acknowledged(epoch));
                }
            }
        }
        self.write_state();
    }

    /// Configures this backend server to exchange traffic with the owner (active node) named in
    /// `notice`. `was_following` means that this owner is not new, so no change is logged: an owner
    /// repeats its announcement when the service addresses change.
    fn follow(&mut self, notice: &Notice, was_following: bool) {
        // Switch the key first, because packets from the new owner are already in flight.
        if let Some(gue) = &mut self.gue {
            let own = self.config.local.as_ref().map(|local| MemberId(local.member));
            gue.follow(notice, own);
        }
        let outcome = match &self.gue {
            _ if !self.is_set_up => {
                Err(io::Error::other(self.restore_error.clone().unwrap_or_default()))
            }
            Some(_) if notice.key.is_none() => Err(io::Error::other(
                "this agent requires GUE, but the cluster sends this target plain packets; set `delivery = \"gue\"` \
                 for the target in the cluster's configuration",
            )),
            _ if notice.inside != self.config.network.inside => Err(io::Error::other(format!(
                "the cluster's inside address is {}, but `network.inside` in the agent's configuration is {}; correct \
                 `network.inside`",
                notice.inside, self.config.network.inside
            ))),
            _ => self.host.follow(notice),
        };
        self.announcement_error = outcome.err().map(|error| error.to_string());
        let owner = notice.owner;
        match &self.announcement_error {
            None if was_following => {}
            None => log::info!(
                member = owner.member.0,
                epoch = owner.epoch.0,
                "member {} is the new owner",
                owner.member.0
            ),
            Some(problem) => {
                log::error!(
                    member = owner.member.0,
                    epoch = owner.epoch.0,
                    problem,
                    "member {} is the new owner, but this target cannot update its network configuration to exchange traffic with that member",
                    owner.member.0
                );
            }
        }
    }

    fn poll_health(&mut self) {
        let Ok(health) = self.health.lock().map(|health| health.clone()) else { return };
        let changed = health.failed != self.latest_health.failed;
        if changed && !health.failed.is_empty() {
            log::warn!(failed = ?health.failed, "health check failed: local services do not accept TCP \
                connections");
        } else if changed {
            log::info!("health check passed: all local services accept TCP connections");
        }
        if self.is_set_up {
            self.host.note(health.host.drift);
        }
        self.latest_health = health;
        if changed {
            self.next_report = Nanos::ZERO;
        }
        self.repair_host();
    }

    /// Restores the settings that the host has lost. Sends a health report to the cluster members at
    /// once when restoring starts or stops failing.
    fn repair_host(&mut self) {
        let was_set_up = self.is_set_up;
        let set_up = self.set_up().map_err(io::Error::other);
        // An owner that announced itself before the host could be set up is followed now.
        if self.is_set_up
            && !was_set_up
            && self.trust != Trust::Withdrawn
            && let Some(notice) = self.owner_tracker.latest().cloned()
        {
            self.follow(&notice, false);
        }
        let is_followed = self.announcement_error.is_none() && self.trust != Trust::Withdrawn;
        let followed = self.owner_tracker.latest().filter(|_| is_followed);
        let kept = set_up.and_then(|()| self.host.repair(followed));
        let missing = kept.err().map(|error| error.to_string());
        if self.restore_error == missing {
            return;
        }
        match &missing {
            Some(problem) => log::error!(
                problem,
                "cannot set up a return route, neighbour entry, device or nftables filter; reporting this \
                 target as unhealthy and trying again"
            ),
            None => log::info!("the return path to the owner works again"),
        }
        self.restore_error = missing;
        self.next_report = Nanos::ZERO;
    }

    /// Returns whether the services accept connections and replies can reach the owner (active
    /// node).
    fn is_healthy(&self) -> bool {
        self.latest_health.is_healthy() && self.restore_error.is_none()
    }

    fn handle_timeouts(&mut self) {
        let now = clock::now();
        self.links.handle_timeout(now);
        if self.may_lack_route && self.next_route_repair <= now {
            self.may_lack_route = false;
            self.repair_host();
            self.next_route_repair = clock::now().plus_ms(ROUTE_REPAIR_PAUSE_MS);
        }
        if self.next_report <= now {
            if !self.is_set_up {
                self.repair_host();
            }
            self.next_report = now.plus_ms(REPORT_INTERVAL_MS);
            self.links.send_heartbeat(now, self.report());
            self.review_owner(now);
            self.members_file.update(self.directory.remembered());
            self.write_state();
        }
    }

    /// Removes the permanent neighbour entry once the announced owner has been disconnected or
    /// replaced for a while. A successor that cannot reach the agent then still gets the replies.
    fn review_owner(&mut self, now: Nanos) {
        let connected = self.links.connected();
        self.directory.keep_lists_of(&connected);
        let Some(owner) = self.owner_tracker.latest().map(|notice| notice.owner) else { return };
        let is_current =
            connected.contains(&owner.member.0) && self.directory.latest_epoch() <= owner.epoch.0;
        self.trust = match self.trust {
            Trust::Withdrawn => Trust::Withdrawn,
            _ if is_current => Trust::Current,
            Trust::Current => Trust::InDoubt(now),
            Trust::InDoubt(since) if now.ms_since(since) < OWNER_LOST_MS => Trust::InDoubt(since),
            Trust::InDoubt(_) => {
                let member = owner.member.0;
                log::warn!(
                    member,
                    "member {member} is disconnected or no longer the owner, and no \
                    successor has announced itself; replies follow ARP until one does"
                );
                self.host.release();
                Trust::Withdrawn
            }
        };
    }

    /// Returns the report for the members, or `None` until the health checks have results.
    fn report(&self) -> Option<FromTargetBody> {
        let counts = self.gue.as_ref().map(|gue| &gue.counts);
        let (networks_version, networks_known) = self.networks.position();
        let report = Report {
            networks_from: self.source_of_networks().unwrap_or(0),
            networks_version,
            networks_known,
            healthy: self.is_healthy(),
            load_percent: self.latest_health.load_percent,
            connections: self.latest_health.connections,
            marks_refused: counts.map_or(0, gue::GueCounters::refused_total),
            clear_dropped: self.latest_health.host.clear_dropped,
            notices_refused: self.owner_tracker.counts().1,
        };
        self.latest_health.has_results.then_some(FromTargetBody::Report(report))
    }

    fn write_state(&mut self) {
        self.state.updated_unix_ms = clock::unix_ms();
        self.state.connected = self.links.connected();
        let learned = self.directory.learned().iter().map(|&(member, address)| MemberState {
            member,
            address,
            connected: self.links.is_connected_at((member, address)),
        });
        self.state.members = learned.collect();
        self.state
            .set_owner(&self.owner_tracker, self.config.local.as_ref().map(|local| local.member));
        self.state.failed_checks =
            self.latest_health.failed.iter().map(ToString::to_string).collect();
        self.state.load_percent = self.latest_health.load_percent;
        self.state.connections = self.latest_health.connections;
        self.state.healthy = self.latest_health.has_results && self.is_healthy();
        let problem = self.announcement_error.as_deref().or(self.restore_error.as_deref());
        let lost =
            "the agent is not connected to it; check the firewall and the routes to the members";
        self.state.problem =
            problem.or((self.trust == Trust::Withdrawn).then_some(lost)).map(str::to_owned);
        if let Some(gue) = &self.gue {
            self.state.set_gue_counters(&gue.counts, self.latest_health.host.clear_dropped);
        }
        if let Err(error) = self.state.write(&self.config.state) {
            log::warn!(path = %self.config.state.display(), %error, "cannot write the state file; \
                `holdfast-target status` will be out of date");
        }
    }
}
