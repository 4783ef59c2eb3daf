//! Startup of the daemon. Each step runs only if the previous step succeeded.

use crate::common::guardian_files::{CredentialPaths, GuardianHandle};
use crate::common::life_locks::LifeLocks;
use crate::common::log::{self, Control};
use crate::common::os::lock_memory;
use crate::common::pki::files::first_unused;
use crate::common::pki::{Credentials, PkiError};
use crate::common::replica::replica_config;
use crate::common::saved_crls;
use crate::common::socket_access::create_private_dir;
use crate::common::store::{Store, StoreError, vote_promise};
use crate::common::{clock, stats};
use crate::config;
use crate::config::shared::Document;
use crate::config::{Config, ConfigError, Finalize};
use crate::daemon::auth::eap_tls::TlsServer;
use crate::daemon::auth::public_key::PublicKeyThreads;
use crate::daemon::controller::{Controller, ControllerError, EventLoop, Parts};
use crate::daemon::health_checks::Checker;
use crate::daemon::invitations::InvitationServer;
use crate::daemon::machine::MachineWatch;
use crate::daemon::marks::{MarksPoll, MarksThread};
use crate::daemon::platform::host_monitor::HostMonitor;
use crate::daemon::resolver::Resolver;
use crate::daemon::restart::KeptMemory;
use crate::daemon::settings::{SettingsReader, StartupState, new_shard};
use crate::daemon::worker::{self, StartError, WorkerOptions, WorkerSet};
use holdfast_api::Problem;
use holdfast_cluster::SettingMap;
use holdfast_crypto::{CryptoError, Level};
use holdfast_datapath::{
    LeaseCell, MarkCells, MemberAddresses, Prefix, SAS_PER_WORKER, TablesPublisher,
};
use holdfast_ike::IkeConfig;
use holdfast_member::{
    Addresses, Member, MemberConfig, MemberError, ReadingPurpose, Shards, SharedConfig,
    SuccessionPolicy, Traffic,
};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use zeroize::Zeroizing;

/// An error that prevented the daemon from starting, or that ended it unexpectedly.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The cryptographic self-test failed.
    #[error("the cryptographic self-test failed: {0}")]
    SelfTest(CryptoError),
    /// The member's configuration file could not be read again during startup.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A new shard cannot start from this file, because the file may be out of date.
    #[error("cannot start a new shard from this configuration file: {0}")]
    NewShard(String),
    /// The daemon cannot start because its data directory cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The daemon cannot start because its cluster TLS certificates cannot be used.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// DPDK, its ports or its threads did not start.
    #[error(transparent)]
    Workers(#[from] StartError),
    /// The member cannot start with this configuration or replicated log.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// A socket, thread or other system resource could not be created.
    #[error("{what}: {source}")]
    Io {
        /// A description of the step of the daemon's startup that failed, such as opening a socket.
        what: String,
        /// The I/O error from creating a socket, thread or other resource at startup.
        source: io::Error,
    },
    /// The daemon's controller thread failed after startup.
    #[error(transparent)]
    Controller(#[from] ControllerError),
}

impl DaemonError {
    /// Returns whether the error is permanent: a restart would fail in the same way until an
    /// operator fixes the cause.
    #[must_use]
    pub const fn is_permanent(&self) -> bool {
        matches!(self, Self::Member(_) | Self::Controller(ControllerError::HaltedPermanently(_)))
    }
}

fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> DaemonError {
    let what = what.into();
    move |source| DaemonError::Io { what, source }
}

/// Runs the member until it is asked to stop. `config` is the content of the file at `path`. The
/// cluster-wide configuration comes from the replicated log, once the log contains one.
///
/// # Errors
/// Returns a [`DaemonError`] if startup fails or the daemon cannot continue.
pub(super) fn run(
    config: Config,
    path: &Path,
    log: Control,
    start: Option<worker::Start>,
) -> Result<(), DaemonError> {
    choose_aead(config.traffic.as_ref().and_then(|traffic| traffic.dpdk.aead))
        .map_err(DaemonError::SelfTest)?;
    let locked = lock_memory()
        .inspect_err(|error| log::warn!(%error, "{}", Problem::memory_not_locked().what));
    vacate_worker_cpus(&config.worker_cpus);
    if config.shard > 0 {
        new_shard::check_file(&config, path)?;
        // The guardian's files are created there before the socket is.
        let directory = config.member.socket.parent().unwrap_or(Path::new("/"));
        create_private_dir(directory)
            .map_err(io(format!("cannot create {}", directory.display())))?;
    }
    let cluster = &config.cluster;
    let credentials = Credentials::load(&cluster.ca, &cluster.certificate, &cluster.key)?;
    if let Some(unused) = first_unused([&cluster.ca, &cluster.certificate]) {
        log::warn!("{unused}");
    }
    let socket = config.member.socket.display().to_string();
    let config = super::prerequisites::wait(config, path)
        .map_err(io(format!("cannot serve the control socket {socket}")))?;
    // Opening the store starts a new incarnation, which must happen before this member contacts any
    // other.
    let store = open_store(&config, &credentials)?;
    if clock::stops_during_vm_pause() {
        log::warn!(
            "the clock of this virtual machine stops while the machine is paused: if this member is \
             the owner, run `holdfast switchover` before you pause, migrate or snapshot the machine"
        );
    }
    let shared = StartupConfig::of(config, path, &store)?;
    let parts = assemble(shared, store, credentials, log, start, locked.is_ok())?;
    Controller::new(parts).map_err(io("cannot start the controller thread"))?.run()?;
    log::info!("holdfastd stopped");
    Ok(())
}

/// Moves the threads that exist so far, and thereby all later ones except the workers, off the
/// workers' CPUs.
fn vacate_worker_cpus(cpus: &[usize]) {
    if cpus.is_empty() {
        return;
    }
    match worker::vacate(cpus) {
        Ok(true) => {}
        Ok(false) => log::warn!(
            "dpdk.cpus lists every available CPU, so the controller thread interrupts workers; leave one CPU free"
        ),
        Err(error) => {
            log::warn!(%error, "cannot keep the other threads off the CPUs in dpdk.cpus")
        }
    }
}

/// Returns the number of CPUs that the workers leave to the other threads.
fn spare_cpus(config: &Config, workers: u32) -> usize {
    let allowed = std::thread::available_parallelism().map_or(1, usize::from);
    // This thread has already left the CPUs of pinned workers.
    let unpinned = (workers as usize).saturating_sub(config.worker_cpus.len());
    allowed.saturating_sub(unpinned)
}

/// Selects the AES-GCM implementation. This must run before the first key is expanded.
fn choose_aead(configured: Option<Level>) -> Result<(), CryptoError> {
    let (fastest, _) = Level::fastest();
    for (level, error) in Level::broken() {
        log::warn!(%level, %error, "the {level} implementation of AES-GCM failed its self-test on this CPU and is not used");
    }
    let level = configured.unwrap_or(fastest);
    level.choose()?;
    log::info!(%level, "using the {level} implementation of AES-GCM, which passed its self-test");
    holdfast_crypto::self_test()
}

pub(crate) fn open_store(config: &Config, credentials: &Credentials) -> Result<Store, StoreError> {
    let cluster = credentials.cluster_seed("data directory");
    let mut member = format!("member {} of cluster {cluster:016x}", config.member.id);
    if config.shard > 0 {
        member += &format!(" in shard {}", config.shard);
    }
    let (dir, timing) = (&config.member.data_dir, config.cluster.timing.election_timing());
    let store = Store::open(dir, &member)?;
    vote_promise::wait_for_previous_promise(dir, &timing, store.incarnation)?;
    if let Some(torn) = &store.torn_tail {
        log::warn!(
            segment = torn.segment,
            offset = torn.offset,
            bytes = torn.bytes,
            "discarded an incomplete last write to the replicated log; no acknowledged data was lost"
        );
    }
    Ok(store)
}

/// The configuration that a member starts with, and its source.
struct StartupConfig {
    path: std::path::PathBuf,
    config: Config,
    document: Document,
    /// The revision of the configuration in the replicated log, or 0 if it comes from the file.
    generation: u64,
    settings: SettingMap,
}

impl StartupConfig {
    fn of(config: Config, path: &Path, store: &Store) -> Result<Self, DaemonError> {
        let shard = config.shard;
        let whole =
            Config::load_shard(path, shard).and_then(|_| Ok(Document::load(path)?.in_shard(shard)));
        let document = whole.or_else(|error| Document::load_own(path, shard).ok_or(error))?;
        let document = document.on(config.machine.clone());
        // An unreadable log stops the member later, with a more detailed error.
        let logged = store.recovered.settings().unwrap_or_default();
        let generation = logged.generation();
        let path = path.to_owned();
        if generation > 0
            && !config.is_witness()
            && let Ok(config) = document.config(logged.active())
        {
            log::info!(
                revision = generation,
                "starting with revision {generation} of the cluster-wide configuration"
            );
            let settings = logged.active().clone();
            return Ok(Self { path, config, document, generation, settings });
        }
        // If the logged revision is unusable, the member can still vote with the file's
        // configuration, and reports why it cannot take over.
        let settings = document.settings().clone();
        Ok(Self { path, config, document, generation: 0, settings })
    }
}

/// Reads the CRLs that a restore has left. A gateway starts without them, as it does without its CRL
/// server.
fn restored_crls(config: &Path) -> Vec<holdfast_member::SavedCrl> {
    saved_crls::load(config).unwrap_or_else(|error| {
        let file = saved_crls::FILE;
        log::warn!(%error, "cannot read {file}; revoked certificates can log in until their CRLs are downloaded");
        Vec::new()
    })
}

fn assemble(
    shared: StartupConfig,
    store: Store,
    credentials: Credentials,
    log: Control,
    start: Option<worker::Start>,
    is_memory_locked: bool,
) -> Result<Parts, DaemonError> {
    let config = shared.config.clone();
    let incarnation = store.incarnation;
    let event_loop = EventLoop::new().map_err(io("cannot create the event loop"))?;
    let lease = LeaseCell::new();
    let mut tables = TablesPublisher::new();
    let seed = fresh_seed()?;
    let mut guardian = create_guardian_handle(&config, Member::process_of(&seed));
    let locks = guardian.as_ref().map(GuardianHandle::locks);
    let kept_memory = KeptMemory::open(&config);
    let cells = kept_memory.as_ref().map_or_else(|| mark_cells(&config), |it| it.cells.clone());
    let marks_poll = MarksPoll::new().map_err(io("cannot create the event loop"))?;
    let missing = super::prerequisites::missing_devices(&config);
    let workers = start_workers(
        start.filter(|_| missing.is_empty()),
        &config,
        &event_loop,
        (&cells, &marks_poll),
        &lease,
        locks,
        &mut tables,
    )?;
    if let Some(guardian) = &mut guardian {
        guardian.expect_threads(workers.count());
    }

    let kernel_ports = missing.is_empty().then(|| event_loop.kernel_ports(&config, workers.macs()));
    let kernel_ports = kernel_ports
        .transpose()
        .map_err(io("cannot create a kernel interface"))?
        .unwrap_or_default();
    let checker = Checker::new(config.traffic.as_ref(), Arc::new(event_loop.wake()));
    let (recovered, storage) =
        store.start_thread(event_loop.wake()).map_err(io("cannot start the storage thread"))?;
    let mut member_config = member_config(&config, incarnation, &workers, &credentials);
    member_config.settings_generation = shared.generation;
    member_config.file_settings = shared.document.settings().clone();
    let settings_seed = credentials.cluster_seed("configuration");
    let seeds = [member_config.maglev_seed, member_config.flow_seed];
    let mut member = Member::new(member_config, recovered, *seed, clock::now())?;
    // Passing the seed by value may have left copies on the stack.
    member.mix_entropy(&*fresh_seed()?);
    member.offload_jobs();
    kept_memory.iter().for_each(|it| member.keep_across_restarts(it.of_member.clone()));
    let replicator = member.offload_marks(cells);
    let marks =
        MarksThread::start(marks_poll, replicator, workers.gate_signals(), event_loop.wake())
            .map_err(io("cannot start the thread for inbound sequence numbers"))?;
    if let Some(traffic) = &config.traffic {
        member.set_cas(Arc::clone(&traffic.cas));
        member.restore_crls(|| restored_crls(&shared.path));
    }
    let crls = crate::daemon::auth::crls::CrlThreads::start(event_loop.wake())
        .map_err(io("cannot start the threads for CRLs"))?;
    let listening =
        config.own_address().map(|address| format!("cannot listen for other members on {address}"));
    let agent_listener = config.traffic.as_ref().and_then(|traffic| traffic.agent_listen_address);
    let agent_listener =
        agent_listener.map(|address| format!("cannot listen for target agents on {address}"));
    let (radius, disconnects) =
        event_loop.radius(&config).map_err(io("cannot set up the RADIUS client"))?;
    let resolver = Resolver::start(event_loop.wake()).map_err(io("cannot start the DNS thread"))?;
    let of_traffic = config.traffic.as_ref();
    let tls = of_traffic.map(|it| {
        let identities = std::iter::once(&it.ike.local_id).chain(&it.ike.other_local_ids);
        TlsServer::new(&it.connections, &it.credentials, identities.cloned().collect())
    });
    let tls = tls.unwrap_or_else(|| TlsServer::new(&[], &[], Vec::new()));
    let public_key =
        PublicKeyThreads::start(tls, spare_cpus(&config, workers.count()), event_loop.wake())
            .map_err(io("cannot start the threads for public-key operations"))?;
    let agents = event_loop
        .agent_listener(&config, &credentials)
        .map_err(io(agent_listener.unwrap_or_default()))?;
    let growth = super::growth::GrowthRecorder::start(&config, &shared.path)
        .map_err(io("cannot start the thread that edits the configuration file"))?;
    let invitations = InvitationServer::start(&config, &shared.path, event_loop.wake())
        .map_err(io("cannot start the thread for invitations"))?;
    let transport =
        event_loop.transport(&config, credentials).map_err(io(listening.unwrap_or_default()))?;
    transport.pass_joins_to(invitations.sockets());
    let socket = &config.member.socket;
    let server = event_loop
        .server(&config)
        .map_err(io(format!("cannot create the control socket {}", socket.display())))?;
    let records = crate::daemon::records::RecordWriters::start(&config.member, config.shard)
        .map_err(io("cannot start the threads for audit and session records"))?;
    let statistics = statistics(&config, &workers)?;
    let startup = StartupState {
        path: shared.path,
        document: shared.document,
        started: shared.config,
        in_force: (shared.generation > 0).then(|| shared.settings.clone()),
        started_settings: shared.settings,
        seed: settings_seed,
        connection_seeds: seeds,
    };
    let settings = SettingsReader::start(startup, event_loop.wake())
        .map_err(io("cannot start the configuration thread"))?;
    // A routing daemon can reach the outside network only through that port's kernel interface.
    let outside = config.traffic.as_ref().map(|traffic| &traffic.outside);
    let speaker = outside.filter(|port| port.kernel.is_some()).and_then(|port| port.address);
    let host_monitor =
        HostMonitor::start(speaker).map_err(io("cannot start the host monitoring thread"))?;
    let machine = MachineWatch::start(&config, missing)
        .map_err(io("cannot start the thread that watches the interfaces"))?;
    log::info!(
        version = env!("HOLDFAST_VERSION"),
        member = config.member.id,
        incarnation,
        workers = workers.count(),
        common = config.traffic.as_ref().map(|traffic| traffic.addresses.common.to_string()),
        "holdfastd started"
    );
    Ok(Parts {
        config,
        event_loop,
        member,
        transport,
        marks,
        agents,
        radius,
        disconnects,
        resolver,
        public_key,
        crls,
        server,
        invitations,
        records,
        storage,
        workers,
        checker,
        host_monitor,
        machine,
        growth,
        kernel_ports,
        tables,
        lease,
        statistics,
        settings,
        settings_seed,
        guardian,
        kept_memory,
        log,
        is_memory_locked,
    })
}

/// Sets up the state that the guardian (crash monitor) needs. Without it, a crash is detected only
/// when the lease expires.
fn create_guardian_handle(config: &Config, process: u64) -> Option<GuardianHandle> {
    let config::Cluster { ca, certificate, key, .. } = config.cluster.clone();
    let (member, credentials) = (&config.member, CredentialPaths { ca, certificate, key });
    let guardian =
        GuardianHandle::new(&member.socket, member.id, config.shard, process, credentials);
    guardian.inspect_err(|error| log::warn!(%error, "the guardian (crash monitor) cannot watch this daemon; the other members will take longer to detect a crash")).ok()
}

pub(super) fn fresh_seed() -> Result<Zeroizing<[u8; 32]>, DaemonError> {
    let mut seed = Zeroizing::new([0; 32]);
    getrandom::fill(&mut *seed).map_err(|error| {
        io("cannot get random numbers from the kernel")(io::Error::other(error))
    })?;
    Ok(seed)
}

fn statistics(config: &Config, workers: &WorkerSet) -> Result<stats::Writer, DaemonError> {
    let path = stats::path_beside(&config.member.socket);
    let workers = usize::try_from(workers.count()).unwrap_or(0);
    stats::Writer::create(&path, workers)
        .map_err(io(format!("cannot create the statistics file {}", path.display())))
}

/// Creates the cells for each worker's replay marks.
fn mark_cells(config: &Config) -> Vec<Arc<MarkCells>> {
    let workers = config.traffic.as_ref().map_or(0, |traffic| traffic.outside.queues);
    (0..workers).map(|_| Arc::new(MarkCells::new(SAS_PER_WORKER))).collect()
}

fn start_workers(
    start: Option<worker::Start>,
    config: &Config,
    event_loop: &EventLoop,
    (cells, marks_poll): (&[Arc<MarkCells>], &MarksPoll),
    lease: &LeaseCell,
    locks: Option<&'static LifeLocks>,
    tables: &mut TablesPublisher,
) -> Result<WorkerSet, StartError> {
    let Some((traffic, start)) = config.traffic.as_ref().zip(start) else {
        return Ok(WorkerSet::default());
    };
    let options = WorkerOptions {
        blocks_file: Some(crate::common::peer_blocks::path(&config.member.data_dir)),
        outside: traffic.outside.clone(),
        inside: traffic.inside.clone(),
        local: traffic.local.clone(),
        nat_traversal_port: traffic.ike.nat_traversal_port,
        moving: worker::MovingAddresses::of(traffic),
        dpdk: traffic.dpdk.clone(),
        lease: lease.clone(),
        locks,
        timing: config.cluster.timing.election_timing(),
        wake: Arc::new(event_loop.wake()),
        marks: cells.to_vec(),
        wake_marks: marks_poll.wake(),
    };
    start(&options, tables)
}

/// Converts the operator's configuration to a [`MemberConfig`].
fn member_config(
    config: &Config,
    incarnation: u64,
    workers: &WorkerSet,
    credentials: &Credentials,
) -> MemberConfig {
    let replica = replica_config(config, incarnation);
    MemberConfig {
        id: replica.id,
        incarnation: replica.incarnation,
        members: replica.members,
        witnesses: replica.witnesses,
        member_addresses: replica.listed,
        join: replica.join,
        release: replica.release,
        level_max: replica.level_max,
        level_by_hand: config.cluster.finalize == Finalize::Manual,
        epoch_floor: clock::unix_ms() / 1_000,
        timing: replica.timing,
        traffic: config.traffic.as_ref().map(|traffic| Traffic {
            addresses: addresses_of(traffic, config.shard),
            port_macs: workers.macs(),
            is_one_port: traffic.has_one_port(),
            inside_networks: [network(traffic.addresses.inside_prefix)]
                .into_iter()
                .chain(traffic.addresses.inside_prefix_v6)
                .collect(),
            lookups: Arc::default(),
            virtual_router: traffic.addresses.virtual_router,
            own: MemberAddresses {
                v4: [traffic.outside.address, traffic.inside.address],
                v6: [traffic.outside.address_ipv6, traffic.inside.address_ipv6],
                to_kernel: [&traffic.outside, &traffic.inside].map(|port| port.kernel.is_some()),
                is_shared: [&traffic.outside, &traffic.inside]
                    .map(|port| port.shared_interface().is_some()),
            },
            ike: IkeConfig {
                steering: workers.steering(),
                steers_cleartext: workers.steers_cleartext(),
                ..ike_config(traffic, traffic.outside.queues.into())
            },
            targets: traffic.targets.clone(),
            services: traffic.services.clone(),
            workers: traffic.outside.queues.into(),
            tunnel: traffic.tunnel,
            bgp: traffic.bgp.clone(),
        }),
        maglev_seed: credentials.cluster_seed("maglev"),
        flow_seed: credentials.cluster_seed("flow"),
        succession: config
            .traffic
            .as_ref()
            .map_or_else(SuccessionPolicy::default, |traffic| succession(&traffic.takeover)),
        settings_generation: 0,
        file_settings: SettingMap::new(),
        expected_agents: config.traffic.iter().flat_map(|it| it.expected_agents.clone()).collect(),
    }
}

/// Returns the settings that a running member can apply without a restart.
pub(crate) fn shared_config(
    purpose: ReadingPurpose,
    member: &Config,
    config: &config::Traffic,
    at_next_start: Vec<String>,
) -> SharedConfig {
    let (connections, users) = match purpose {
        // The member only reports whether it could parse a proposal, so the long lists are left out.
        ReadingPurpose::Proposal(_) => Default::default(),
        ReadingPurpose::Plan { .. } | ReadingPurpose::InForce(_) => {
            (config.connections.clone(), config.users.clone())
        }
    };
    SharedConfig {
        credentials: config.credentials.clone(),
        cas: Arc::clone(&config.cas),
        connections,
        connection_digests: None,
        users,
        radius: config.radius.clone(),
        targets: config.targets.clone(),
        services: config.services.clone(),
        addresses: Some(addresses_of(config, member.shard)),
        tunnel: config.tunnel,
        bgp: config.bgp.clone(),
        groups: config.groups.clone(),
        succession: succession(&config.takeover),
        at_next_start,
    }
}

fn succession(takeover: &config::Takeover) -> SuccessionPolicy {
    SuccessionPolicy {
        takeback: takeover.takeback,
        // The order follows from the members' records in the log.
        preference: Vec::new(),
        hold_down_ms: u64::from(takeover.hold_down_s).saturating_mul(1_000),
        idle_ms: u64::from(takeover.idle_s).saturating_mul(1_000),
    }
}

fn network(prefix: config::Prefix) -> Prefix {
    Prefix { address: prefix.addr().into(), length: prefix.prefix_len() }
}

pub(crate) fn addresses_of(traffic: &config::Traffic, shard: u8) -> Addresses {
    let (addresses, own) = (&traffic.addresses, &traffic.outside);
    // The port's own network and gateway take precedence, because each member may be in a different
    // subnet.
    let outside_prefix = network(own.network.unwrap_or(addresses.outside_prefix));
    let gateway = own.gateway.or(addresses.outside_gateway);
    let network_v6 = addresses.outside_ipv6.map(|own| (own.prefix, own.gateway.map(IpAddr::from)));
    let additional =
        addresses.additional_vips.iter().filter_map(|additional| match additional.address {
            IpAddr::V4(_) => Some(additional.resolve((outside_prefix, gateway.map(IpAddr::from)))),
            IpAddr::V6(_) => Some(additional.resolve(network_v6?)),
        });
    let no_service =
        if addresses.is_one_network() { std::net::Ipv4Addr::UNSPECIFIED } else { addresses.common };
    Addresses {
        common: addresses.common,
        inside: addresses.inside,
        moved_by: addresses.moved_by,
        service: addresses.service.first().copied().unwrap_or(no_service),
        v6: addresses.ipv6,
        more_services: addresses.additional_services().collect(),
        inside_hosts: addresses.inside_hosts.then(|| network(addresses.inside_prefix)),
        inside_gateway: addresses.inside_gateway,
        inside_gateway_v6: addresses.inside_gateway_v6,
        outside_prefix,
        gateway,
        outside_v6: addresses.outside_ipv6,
        further_commons: additional.collect(),
        mapped_ports: addresses.mapped_ports.clone().into(),
        nat: addresses.nat.clone(),
        probes: addresses.probes.clone(),
        shards: addresses.shards.clone().map(|all| Shards {
            own: shard,
            outside: all.outside,
            outside_v6: all.outside_v6,
            ecmp: all.ecmp,
        }),
    }
}

fn ike_config(config: &config::Traffic, workers: u32) -> IkeConfig<holdfast_member::Connection> {
    let mut ike =
        IkeConfig::new(config.addresses.common, config.ike.local_id.clone()).map(Into::into);
    ike.local_v6 = config.addresses.outside_ipv6.map(|own| own.common);
    ike.other_identities.clone_from(&config.ike.other_local_ids);
    ike.nat_traversal_port = config.ike.nat_traversal_port;
    ike.workers = workers;
    ike.credentials.clone_from(&config.credentials);
    ike.connections.clone_from(&config.connections);
    ike.users.clone_from(&config.users);
    ike.groups.clone_from(&config.groups);
    ike
}
