//! The IKE state machine, which turns inputs into steps ([`Ready`]) for the caller to commit and
//! send.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::net::IpAddr;
use std::ops::Bound;

use holdfast_eap::{Guesses, UserNames};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

use crate::addressing::claims::AddressClaims;
use crate::addressing::pool::Leases;
use crate::codec::{
    Chain, ExchangeType, HEADER_LEN, Header, Malformed, Notify, NotifyType, PayloadType, Payloads,
};
use crate::diagnostics::refused::Remark;
use crate::exchanges::init::plain_message;
use crate::exchanges::initiate::{Initiation, LATE_MS, Stage};
use crate::exchanges::initiate_jobs::InitResults;
use crate::failover::counter_sync::SyncSupport;
use crate::failover::stale_records::Footing;
use crate::overload::cookie::CookieJar;
use crate::overload::fairness::{FairRate, FairTable};
use crate::overload::job::Work;
use crate::persist::record;
use crate::persist::record::{Record, RecordFormat};
use crate::policy::access::ConnectionIndex;
use crate::policy::config::{Connection, IkeConfig};
use crate::policy::credentials::Announcement;
use crate::policy::ike_suites::Suites;
use crate::ready::Step;
use crate::sa::encryption::DirectionKeys;
use crate::sa::half_open::{HalfOpen, HalfOpenTable};
use crate::sa::reassembly::{Fragment, Reassembly};
use crate::sa::{ChildPhase, IkeSa, Path, Pending, Phase, Task};
use crate::{Change, Datagram, IkeCounters, IkeError, IkeSpi, Outcome, Ready, Refusal};

/// The time, in milliseconds, for which a closed IKE SA still retransmits its last response.
const DEPARTED_MS: u64 = 30_000;
/// The maximum number of closed IKE SAs that are kept for retransmissions.
const DEPARTED_MAX: usize = 1024;
/// The size, in bytes, up to which an IKE_AUTH response is kept until the peer's next request. A
/// longer response contains certificates and is dropped as soon as ESP arrives.
const AUTH_RESPONSE_KEPT_BYTES: usize = 512;
/// The highest supported major version of IKE.
const MAJOR_VERSION: u8 = 2;
/// The minimum interval between two INVALID_MAJOR_VERSION notifications, in milliseconds (section
/// 2.21.4).
const VERSION_NOTIFY_INTERVAL_MS: u64 = 1000;

/// Whether an IKE SA is kept after an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Fate {
    Keep,
    Discard,
}

/// An IKEv2 endpoint. It acts as responder, rekeys and deletes SAs, runs DPD, and initiates IKE SAs
/// on request, including replacements for SAs inherited in a failover.
///
/// The inputs are the `handle_…` methods and the local commands. After each input, call
/// [`poll_ready`](Self::poll_ready) until it returns `None`, and get the next deadline from
/// [`poll_timeout`](Self::poll_timeout). `now` must never decrease.
#[derive(Debug)]
pub struct Ike {
    pub(crate) config: IkeConfig,
    pub(crate) connection_index: ConnectionIndex,
    /// The CAs and signature hash algorithms to announce in IKE_SA_INIT.
    pub(crate) announcement: Announcement,
    /// A monotonic timestamp and the corresponding Unix time in seconds.
    pub(crate) clock: (Nanos, u64),
    /// The algorithms that the connections allow.
    pub(crate) suites: Suites,
    /// See [`set_record_format`](Self::set_record_format).
    pub(crate) record_format: RecordFormat,
    /// See [`pin_children`](Self::pin_children).
    pub(crate) are_children_pinned: bool,
    pub(crate) random: ChaCha20Rng,
    pub(crate) sas: BTreeMap<IkeSpi, Box<IkeSa>>,
    pub(crate) half_open: HalfOpenTable,
    /// Half-open IKE SAs with a delayed response, by the time at which it is sent.
    pub(crate) withheld: BTreeSet<(Nanos, IkeSpi)>,
    /// Recent wrong passwords. They are not replicated, so a new owner starts from zero.
    pub(crate) guesses: Guesses,
    /// The index of the names in [`IkeConfig::users`].
    pub(crate) user_names: UserNames,
    /// The IKE SAs that we are initiating, by local SPI, and their deadlines.
    pub(crate) initiations: BTreeMap<IkeSpi, Initiation>,
    pub(crate) initiation_timers: BTreeSet<(Nanos, IkeSpi)>,
    /// Closed IKE SAs, which only retransmit their last response.
    pub(crate) departed: BTreeMap<IkeSpi, Box<IkeSa>>,
    departed_until: VecDeque<(Nanos, IkeSpi)>,
    departed_sources: FairTable<IkeSpi>,
    /// The budget for requests on established IKE SAs.
    pub(crate) requests: FairRate,
    /// The budget for writing the records of logins.
    pub(crate) login_writes: FairRate,
    /// See [`offload_jobs`](Self::offload_jobs).
    pub(crate) offloads_jobs: bool,
    /// The number of jobs that were handed out and whose results have not come back.
    pub(crate) running_jobs: usize,
    /// The queued jobs of [`initiations`](Self::initiations), at most one for each, with their
    /// tickets.
    pub(crate) initiator_jobs: VecDeque<(IkeSpi, u64, Box<Work>)>,
    pub(crate) last_ticket: u64,
    /// The IKE SA of each Child SA, including SPIs that are reserved for exchanges in progress.
    pub(crate) child_owners: BTreeMap<Spi, IkeSpi>,
    /// The inner addresses that peers hold exclusively.
    pub(crate) holdings: AddressClaims,
    /// The assignments of pool addresses.
    pub(crate) leases: Leases,
    /// Whether more IKE SAs remain to be restored, so that not all held addresses are known yet.
    pub(crate) is_partial: bool,
    pub(crate) cookies: CookieJar,
    pub(crate) counters: IkeCounters,
    pub(crate) step: Step,
    timers: BTreeSet<(Nanos, IkeSpi)>,
    /// IKE SAs by the peer's outer address.
    pub(crate) places: BTreeSet<(IpAddr, IkeSpi)>,
    /// IKE SAs by connection name.
    pub(crate) by_connection: BTreeMap<String, BTreeSet<IkeSpi>>,
    /// IKE SAs by the [hash](crate::policy::auto_start::peer_hash) of peer identity and connection name.
    pub(crate) by_peer: BTreeSet<(u64, IkeSpi)>,
    ready: VecDeque<Ready>,
    pub(crate) outcomes: VecDeque<Outcome>,
    /// The interpretations of pre-shared keys that were already reported, by connection name. The
    /// configuration bounds the size of this set.
    pub(crate) told_readings: BTreeSet<(String, &'static str)>,
    pub(crate) remarks: VecDeque<Remark>,
    readies: u64,
    complained: Option<Nanos>,
}

/// The information about an IKE SA that is shown to an operator.
#[derive(Clone, Debug)]
pub struct IkeSaSummary {
    /// The local SPI, which identifies the IKE SA in this API.
    pub spi: IkeSpi,
    /// SPI of the original initiator.
    pub spi_i: u64,
    /// SPI of the original responder.
    pub spi_r: u64,
    /// The name of the IKE SA's connection.
    pub connection: String,
    /// The peer's address and port.
    pub peer: std::net::SocketAddr,
    /// The peer's authenticated identity.
    pub identity: crate::Identity,
    /// `established`, `replaced` or `closing`.
    pub state: &'static str,
    /// The pool addresses assigned to the peer.
    pub lease: Vec<IpAddr>,
    /// The inbound SPIs of the Child SAs.
    pub children: Vec<Spi>,
    /// The counters that both ends can synchronise after a failover.
    pub sync: SyncSupport,
}

impl Ike {
    /// Creates an endpoint without SAs. `seed` must come from a secure random source and must never
    /// be reused, because nonces, SPIs and private keys are derived from it.
    #[must_use]
    pub fn new(config: IkeConfig, seed: [u8; 32]) -> Self {
        let mut random = ChaCha20Rng::from_seed(seed);
        let cookies = CookieJar::new(&mut random);
        Self {
            connection_index: ConnectionIndex::of(&config.connections),
            announcement: Announcement::of(&config.connections),
            clock: (Nanos::ZERO, 0),
            are_children_pinned: false,
            suites: Suites::of(&config.connections),
            half_open: HalfOpenTable::new(config.half_open_limit),
            user_names: UserNames::new(config.users.keys()),
            config,
            record_format: RecordFormat::Newest,
            random,
            sas: BTreeMap::new(),
            withheld: BTreeSet::new(),
            guesses: Guesses::default(),
            initiations: BTreeMap::new(),
            initiation_timers: BTreeSet::new(),
            departed: BTreeMap::new(),
            departed_until: VecDeque::new(),
            departed_sources: FairTable::new(DEPARTED_MAX),
            requests: crate::overload::budget::requests(),
            login_writes: crate::exchanges::eap::login_writes(),
            offloads_jobs: false,
            running_jobs: 0,
            initiator_jobs: VecDeque::new(),
            last_ticket: 0,
            child_owners: BTreeMap::new(),
            holdings: AddressClaims::default(),
            leases: Leases::default(),
            is_partial: false,
            cookies,
            counters: IkeCounters::default(),
            step: Step::default(),
            timers: BTreeSet::new(),
            places: BTreeSet::new(),
            by_connection: BTreeMap::new(),
            by_peer: BTreeSet::new(),
            ready: VecDeque::new(),
            outcomes: VecDeque::new(),
            told_readings: BTreeSet::new(),
            remarks: VecDeque::new(),
            readies: 0,
            complained: None,
        }
    }

    /// Replaces the connections. Existing SAs use the new settings when they are rekeyed.
    pub fn set_connections(&mut self, connections: Vec<Connection>) {
        self.suites = Suites::of(&connections);
        self.connection_index = ConnectionIndex::of(&connections);
        self.announcement = Announcement::of(&connections);
        // If a connection's keys have changed, report again which of them a peer uses.
        let present = &self.config.connections;
        self.told_readings.retain(|(name, _)| {
            let has_same = |old: &Connection| {
                connections.iter().any(|new| new.name == old.name && new.keys().eq(old.keys()))
            };
            present.iter().any(|old| old.name == *name && has_same(old))
        });
        self.config.connections = connections;
    }

    /// Sets the newest record format that every cluster member can read. The default is the newest
    /// format.
    pub const fn set_record_format(&mut self, known: RecordFormat) {
        self.record_format = known;
    }

    /// Handles one datagram from the network.
    pub fn handle_datagram(&mut self, now: Nanos, datagram: &Datagram) {
        self.dispatch(now, datagram);
        self.flush(now);
        self.run_jobs(now);
    }

    /// Returns whether this IKE SA exists, was closed recently, or is being initiated by us.
    #[must_use]
    pub fn has(&self, spi: IkeSpi) -> bool {
        self.sas.contains_key(&spi)
            || self.departed.contains_key(&spi)
            || self.initiations.contains_key(&spi)
    }

    /// Returns whether a message belongs to a known IKE SA. Use this while IKE SAs are still being
    /// [restored](Self::restore), when an unknown SPI may belong to an SA that is not restored yet.
    #[must_use]
    pub fn knows(&self, datagram: &Datagram) -> bool {
        let is_recorded = |spi| self.half_open.get(spi).is_some_and(HalfOpen::is_recorded);
        Header::parse(&datagram.payload)
            .is_ok_and(|(header, _)| self.has(header.own_spi()) || is_recorded(header.own_spi()))
    }

    /// Handles all expired timers. Call this at the time that [`poll_timeout`](Self::poll_timeout)
    /// returns; calls at other times are harmless.
    pub fn handle_timeout(&mut self, now: Nanos) {
        self.rounds_timeout(now);
        self.expire_half_open(now);
        while let Some(held) = self.half_open.next_held(now) {
            self.answer_auth(now, held);
            self.flush(now);
        }
        self.run_jobs(now);
        self.initiations_timeout(now);
        while let Some((at, spi)) = self.departed_until.front().copied()
            && at <= now
        {
            self.departed_until.pop_front();
            self.departed.remove(&spi);
            self.departed_sources.remove(spi);
        }
        while let Some((at, spi)) = self.timers.first().copied()
            && at <= now
        {
            self.timers.pop_first();
            let Some(mut sa) = self.sas.remove(&spi) else { continue };
            sa.indexed = None;
            let fate = self.sa_timeout(now, &mut sa);
            self.settle(now, sa, fate);
            self.flush(now);
        }
    }

    /// Returns the time at which [`handle_timeout`](Self::handle_timeout) must be called next.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Nanos> {
        let sas = self.timers.first().map(|(at, _)| *at);
        let departed = self.departed_until.front().map(|(at, _)| *at);
        let begun = self.initiation_timers.first().map(|(at, _)| *at);
        let withheld = self.withheld.first().map(|(at, _)| *at);
        [sas, departed, begun, withheld, self.half_open.deadline()].into_iter().flatten().min()
    }

    /// Returns the next step to commit and send, if there is one.
    pub fn poll_ready(&mut self) -> Option<Ready> {
        self.ready.pop_front()
    }

    /// Returns whether a step, an event or a job of an initiated exchange waits to be polled.
    #[must_use]
    pub fn has_output(&self) -> bool {
        !(self.ready.is_empty() && self.outcomes.is_empty() && self.initiator_jobs.is_empty())
    }

    /// Returns the next event, such as the result of a local command. Call this after every input.
    pub fn poll_outcome(&mut self) -> Option<Outcome> {
        self.outcomes.pop_front()
    }

    /// Rekeys a Child SA as soon as its IKE SA has no outstanding request (RFC 7296 section 1.3.3).
    /// Does nothing if our rekey request for it is already outstanding.
    ///
    /// # Errors
    /// [`IkeError::NoChildSa`], or [`IkeError::Busy`] if the SA is already being replaced or
    /// closed.
    pub fn rekey_child(&mut self, now: Nanos, spi: Spi) -> Result<(), IkeError> {
        self.child_task(now, spi, Task::RekeyChild(spi))
    }

    /// Returns whether this side is deleting a Child SA, as it does with the old SA after a rekey
    /// that it initiated.
    #[must_use]
    pub fn is_closing_child(&self, spi: Spi) -> bool {
        let owner = self.child_owners.get(&spi).and_then(|owner| self.sas.get(owner));
        owner.is_some_and(|sa| crate::exchanges::rekey_child::is_closing(sa, spi))
    }

    /// Closes a Child SA.
    ///
    /// # Errors
    /// [`IkeError::NoChildSa`], or [`IkeError::Busy`] if the SA is already being closed.
    pub fn delete_child(&mut self, now: Nanos, spi: Spi) -> Result<(), IkeError> {
        self.child_task(now, spi, Task::CloseChild(spi))
    }

    /// Closes a Child SA that has expired and could not be rekeyed. If it is the last Child SA, the
    /// IKE SA is closed too (RFC 7296 section 2.8), so that the peer reconnects.
    ///
    /// # Errors
    /// [`IkeError::NoChildSa`], or [`IkeError::Busy`] if the SA is already being closed.
    pub fn expire_child(&mut self, now: Nanos, spi: Spi) -> Result<(), IkeError> {
        let owner = self.child_owners.get(&spi).and_then(|owner| self.sas.get(owner));
        match owner.filter(|sa| sa.children.len() == 1).map(|sa| sa.local_spi) {
            Some(ike) => self.delete_ike(now, ike),
            None => self.delete_child(now, spi),
        }
    }

    /// Rekeys an IKE SA as soon as it has no outstanding request (RFC 7296 section 1.3.2).
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] if the SA is already being replaced or closed.
    pub fn rekey_ike(&mut self, now: Nanos, spi: IkeSpi) -> Result<(), IkeError> {
        self.ike_task(now, spi, Task::RekeyIke)
    }

    /// Asks the peer to delete an IKE SA. The Child SAs carry traffic until the peer answers;
    /// [`enforce`](Self::enforce) removes them at once.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] when it is being closed already.
    pub fn delete_ike(&mut self, now: Nanos, spi: IkeSpi) -> Result<(), IkeError> {
        self.ike_task(now, spi, Task::CloseIke)
    }

    /// Sends a DPD check (RFC 7296 section 2.4). The IKE SA is closed if the peer does not respond.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] if the SA is already being replaced or closed.
    pub fn check_liveness(&mut self, now: Nanos, spi: IkeSpi) -> Result<(), IkeError> {
        self.ike_task(now, spi, Task::Liveness)
    }

    /// Reports that an authenticated packet with a new highest sequence number arrived on this
    /// Child SA, which proves that the peer is alive (RFC 7296 section 2.4).
    pub fn alive(&mut self, now: Nanos, inbound: Spi) {
        let owner = self.child_owners.get(&inbound);
        if let Some(mut sa) = owner.and_then(|owner| self.sas.remove(owner)) {
            // A replaced IKE SA needs no further DPD.
            if sa.phase == Phase::Established {
                self.heard(now, &mut sa);
            }
            // ESP proves that the peer received the IKE_AUTH response, so a long response with
            // certificates can be dropped.
            let is_long = |answer: &Vec<u8>| answer.len() > AUTH_RESPONSE_KEPT_BYTES;
            if sa.answered_last(ExchangeType::IkeAuth) && sa.last_response.iter().any(is_long) {
                sa.last_response.clear();
                self.step.dirty.insert(sa.local_spi);
            }
            self.put_back(sa);
            self.flush(now);
        }
    }

    /// Restores IKE SAs that this instance or a previous owner exported with [`Change::PutIkeSa`].
    /// Outstanding requests are due for retransmission at once. Returns an error for each record
    /// that cannot be decoded, and restores the others.
    pub fn restore<'a>(
        &mut self,
        now: Nanos,
        ike_sas: impl Iterator<Item = (IkeSpi, &'a [u8])>,
    ) -> Vec<IkeError> {
        self.restore_records(now, ike_sas, false)
    }

    /// Restores exported IKE SAs from records that may be stale, for example after a restore from
    /// backup.
    ///
    /// No earlier IV or response is reused, and the Message ID that a peer expects is found by
    /// probing before any request is sent. [`Outcome::OutOfStep`] reports that probing failed. IKE
    /// SAs that were still being initiated are abandoned, and deleted at the peer if the peer
    /// establishes them anyway. Returns an error for each record that cannot be decoded.
    pub fn restore_behind<'a>(
        &mut self,
        now: Nanos,
        ike_sas: impl Iterator<Item = (IkeSpi, &'a [u8])>,
    ) -> Vec<IkeError> {
        self.restore_records(now, ike_sas, true)
    }

    fn restore_records<'a>(
        &mut self,
        now: Nanos,
        ike_sas: impl Iterator<Item = (IkeSpi, &'a [u8])>,
        behind: bool,
    ) -> Vec<IkeError> {
        let mut errors = Vec::new();
        for (spi, bytes) in ike_sas {
            match record::decode(now, spi, bytes) {
                Ok(Record::Begun(mut begun)) => {
                    if behind {
                        (begun.given_up, begun.at) = (true, now.plus_ms(LATE_MS));
                    }
                    if let Stage::Auth(auth) = &begun.stage {
                        self.child_owners.insert(auth.inbound, spi);
                    }
                    self.put_initiation(spi, *begun);
                }
                // Drop the login: the IVs used since this record are unknown, and the peer will
                // soon reconnect.
                Ok(Record::Rounds(half_open)) if behind => {
                    self.report_stale_login(&half_open);
                    self.step.gone.insert(spi);
                }
                Ok(Record::Rounds(mut half_open)) => {
                    if half_open.own.is_unspecified() {
                        half_open.own = self.config.address_towards(half_open.remote.ip());
                    }
                    self.half_open.restore(*half_open);
                }
                Ok(Record::Sa(mut sa)) => {
                    let lease = take(&mut sa.lease);
                    self.take_lease(&mut sa, lease);
                    if sa.account.is_some() {
                        let random = self.random.next_u64();
                        self.resume_session(now, &mut sa, random);
                    }
                    self.adopt(&mut sa);
                    self.hold_all(&sa);
                    if behind {
                        self.mark_stale(&mut sa);
                    }
                    self.child_owners.extend(sa.children.keys().map(|child| (*child, spi)));
                    self.child_owners.extend(sa.reserved_spi().map(|child| (child, spi)));
                    self.heard(now, &mut sa);
                    // Add jitter, or all inherited peers would get a DPD check at the same time.
                    if let Some(at) = sa.liveness_at {
                        let wait_ms = self.random.next_u64() % at.ms_since(now).max(1);
                        sa.schedule_liveness_check(now, Some(wait_ms.saturating_add(1)));
                    }
                    self.start_next(now, &mut sa);
                    self.put_back(sa);
                }
                Err(reason) => errors.push(IkeError::Restore(spi, reason)),
            }
        }
        self.flush(now);
        errors
    }

    /// Sets whether more IKE SAs remain to be [restored](Self::restore). While that is the case, no
    /// peer gets addresses that could belong to another peer.
    pub fn set_partial(&mut self, is_partial: bool) {
        self.is_partial = is_partial;
    }

    /// Records that the peer created the Child SA `new` to replace `old`, which still exists, as
    /// [`Change::PutChildSa`] reported at the time. A new owner calls this after
    /// [`restore`](Self::restore). If the peer rekeys `old` again, it evidently does not know
    /// `new`, which is then deleted.
    pub fn note_replacement(&mut self, new: Spi, old: Spi) {
        let sa = self.child_owners.get(&new).and_then(|owner| self.sas.get_mut(owner));
        if let Some(child) = sa.and_then(|sa| sa.children.get_mut(&new)) {
            child.replaces = Some(old);
        }
    }

    /// Removes all state, including steps that were not polled yet. Call this when the member stops
    /// being the owner.
    ///
    /// Returns the removed state, so that the caller can drop it off the critical path: zeroing and
    /// freeing 100,000 IKE SAs takes longer than the ownership lease lasts.
    #[must_use = "to be dropped where there is time"]
    pub fn clear(&mut self) -> impl Send + use<> {
        self.report_unreplicated_logins();
        self.initiator_jobs.clear();
        let half_open = (take(&mut self.initiations), take(&mut self.initiation_timers));
        let departed = (take(&mut self.departed), take(&mut self.departed_until));
        let leases = take(&mut self.leases);
        let holdings = (take(&mut self.child_owners), take(&mut self.holdings), leases);
        let filed = (take(&mut self.by_connection), take(&mut self.by_peer));
        let index = (take(&mut self.timers), take(&mut self.places), filed);
        let steps = (take(&mut self.ready), take(&mut self.outcomes), take(&mut self.step));
        self.departed_sources = FairTable::new(DEPARTED_MAX);
        let unauthenticated = HalfOpenTable::new(self.config.half_open_limit);
        let half_open = (half_open, std::mem::replace(&mut self.half_open, unauthenticated));
        self.withheld.clear();
        (take(&mut self.sas), half_open, departed, (holdings, index), steps)
    }

    /// Returns the event counters.
    #[must_use]
    pub const fn counters(&self) -> &IkeCounters {
        &self.counters
    }

    /// Returns the current number of half-open IKE SAs.
    #[must_use]
    pub fn half_open(&self) -> usize {
        self.half_open.open()
    }

    /// Returns the number of IKE SAs that we are initiating.
    #[must_use]
    pub fn begun(&self) -> usize {
        self.initiations.values().filter(|begun| !begun.given_up).count()
    }

    /// Returns all IKE SAs, ordered by local SPI.
    pub fn sas(&self) -> impl Iterator<Item = IkeSaSummary> + '_ {
        self.sas_after(None)
    }

    /// Returns the IKE SAs whose local SPI is greater than `spi`, which need not exist. Returns all
    /// IKE SAs for `None`.
    pub fn sas_after(&self, spi: Option<IkeSpi>) -> impl Iterator<Item = IkeSaSummary> + '_ {
        let first = spi.map_or(Bound::Unbounded, Bound::Excluded);
        self.sas.range((first, Bound::Unbounded)).map(|(_, sa)| IkeSaSummary {
            spi: sa.local_spi,
            spi_i: sa.spi_i(),
            spi_r: sa.spi_r(),
            connection: sa.authenticated.connection().to_owned(),
            peer: sa.path.remote,
            identity: sa.authenticated.identity().clone(),
            state: match sa.phase {
                Phase::Established => "established",
                Phase::Replaced => "replaced",
                Phase::Closing => "closing",
            },
            lease: sa.lease.clone(),
            children: sa.children.keys().copied().collect(),
            sync: sa.sync,
        })
    }

    fn child_task(&mut self, now: Nanos, spi: Spi, task: Task) -> Result<(), IkeError> {
        let missing = IkeError::NoChildSa(spi.get());
        let owner = *self.child_owners.get(&spi).ok_or(missing.clone())?;
        let sa = self.sas.get_mut(&owner).ok_or(missing.clone())?;
        let free = sa.phase == Phase::Established;
        let child = sa.children.get_mut(&spi).ok_or(missing)?;
        let deletes = task == Task::CloseChild(spi);
        let possible = match child.phase {
            ChildPhase::Installed => true,
            ChildPhase::Replaced => deletes,
            ChildPhase::Closing => false,
        };
        if !free || !possible {
            return Err(IkeError::Busy);
        }
        let pending = sa.outstanding.as_ref().map(|outstanding| &outstanding.pending);
        // Do not queue a second rekey: if the peer refuses the first, it would refuse the second
        // too.
        let under_way = match pending {
            Some(Pending::RekeyChild { old, .. }) => Some(*old),
            Some(Pending::FollowUpChild(it)) => Some(it.asked.old),
            _ => None,
        };
        if !deletes && under_way == Some(spi) {
            return Ok(());
        }
        if deletes {
            child.phase = ChildPhase::Closing;
        }
        self.add_task(now, owner, task);
        Ok(())
    }

    pub(crate) fn ike_task(&mut self, now: Nanos, spi: IkeSpi, task: Task) -> Result<(), IkeError> {
        let sa = self.sas.get_mut(&spi).ok_or(IkeError::NoIkeSa(spi))?;
        match (sa.phase, task) {
            (Phase::Closing, _) => return Err(IkeError::Busy),
            (_, Task::CloseIke) => sa.phase = Phase::Closing,
            (Phase::Replaced, _) => return Err(IkeError::Busy),
            (Phase::Established, _) => {}
        }
        self.add_task(now, spi, task);
        Ok(())
    }

    pub(crate) fn add_task(&mut self, now: Nanos, spi: IkeSpi, task: Task) {
        if let Some(mut sa) = self.sas.remove(&spi) {
            sa.tasks.insert(task);
            self.start_next(now, &mut sa);
            self.step.dirty.insert(spi);
            self.put_back(sa);
            self.flush(now);
        }
    }

    /// Returns the connection of an IKE SA, or `None` if it was removed from the configuration.
    pub(crate) fn connection_of(&self, sa: &IkeSa) -> Option<Connection> {
        let name = sa.authenticated.connection();
        let connection = self.config.connections.iter().find(|connection| connection.name == name);
        connection.map(|connection| connection.for_lease(&sa.lease))
    }

    fn dispatch(&mut self, now: Nanos, datagram: &Datagram) {
        let (header, first) = match Header::parse(&datagram.payload) {
            Ok((header, first)) => (header, PayloadType(first)),
            Err(Malformed::Version(version)) => return self.other_version(now, version, datagram),
            Err(_) => return self.counters.count(Refusal::Malformed),
        };
        if header.exchange == ExchangeType::IkeSaInit && !header.response {
            return self.handle_init(now, datagram, &header, first);
        }
        let own = header.own_spi();
        let Ok(outer) = Payloads::parse(first, &datagram.payload, HEADER_LEN) else {
            return self.counters.count(Refusal::Malformed);
        };
        if header.exchange == ExchangeType::IkeSaInit {
            let results = InitResults::default();
            return self.handle_init_response(now, datagram, (&header, &outer), results);
        }
        if let Some(mut sa) = self.sas.remove(&own) {
            let fate = if !sa.fits(&header) {
                self.counters.count(Refusal::UnknownSpi);
                Fate::Keep
            } else if header.response {
                self.handle_response(now, &mut sa, datagram, (&header, &outer))
            } else if self.requests.allows(now, sa.source()) {
                let fate = self.handle_request(now, &mut sa, datagram, (&header, &outer));
                // Only a fresh, authentic request changes the SA, so a replay is not charged to the
                // peer.
                if self.step.dirty.contains(&own) {
                    self.requests.charge(now, sa.source(), 1);
                }
                fate
            } else {
                self.counters.count(Refusal::RequestRateLimit);
                Fate::Keep
            };
            return self.settle(now, sa, fate);
        }
        if let Some(mut sa) = self.departed.remove(&own) {
            if sa.fits(&header) && !header.response {
                // Only a retransmission is valid here, because no request can follow the last
                // response.
                self.handle_departed(now, &mut sa, datagram, (&header, &outer));
            } else {
                self.counters.count(Refusal::UnknownSpi);
            }
            self.departed.insert(own, sa);
            return;
        }
        if !header.from_initiator && self.initiations.contains_key(&own) {
            return self.handle_auth_response(now, datagram, (&header, &outer));
        }
        if header.from_initiator && self.half_open.contains(own) {
            if header.exchange == ExchangeType::Intermediate {
                return self.handle_intermediate(now, datagram, (&header, &outer));
            }
            return self.handle_auth(now, datagram, &header, &outer);
        }
        self.counters.count(Refusal::UnknownSpi);
    }

    /// Answers a request that has a higher major version with INVALID_MAJOR_VERSION, subject to a
    /// rate limit (sections 2.5 and 2.21.4).
    fn other_version(&mut self, now: Nanos, version: u8, datagram: &Datagram) {
        self.counters.count(Refusal::Version);
        let recently =
            self.complained.is_some_and(|at| now.ms_since(at) < VERSION_NOTIFY_INTERVAL_MS);
        if version <= MAJOR_VERSION || recently {
            return;
        }
        // The first 18 bytes of the header and the Message ID have the same offsets as in
        // version 2.
        let mut as_ours = datagram.payload.clone();
        if let Some(octet) = as_ours.get_mut(17) {
            *octet = MAJOR_VERSION << 4;
        }
        let Ok((header, _)) = Header::parse(&as_ours) else { return };
        if header.response {
            return;
        }
        self.complained = Some(now);
        let mut chain = Chain::new();
        chain.notify(&Notify::new(NotifyType::INVALID_MAJOR_VERSION, &[MAJOR_VERSION]));
        let response = plain_message(&header.reply(), &chain);
        self.step.datagrams.extend(Path::of(datagram).carry(&[response]));
    }

    /// Verifies and decrypts a protected message, and returns its payloads once all fragments have
    /// arrived. `repeated` means that the request was already answered. In that case only the first
    /// fragment counts, so that one retransmission causes one response (RFC 7383 section 2.6.1).
    pub(crate) fn open_message(
        now: Nanos,
        counters: &mut IkeCounters,
        (keys, slot, repeated): (DirectionKeys<'_>, &mut Option<Reassembly>, bool),
        (message, header, outer): (&[u8], &Header, &Payloads<'_>),
    ) -> Option<(PayloadType, Vec<u8>)> {
        let Some(encrypted) = &outer.encrypted else {
            counters.count(Refusal::Malformed);
            return None;
        };
        let Ok(opened) = keys.open(message, encrypted) else {
            counters.count(Refusal::NotAuthentic);
            return None;
        };
        let Some(place) = opened.fragment else {
            return Some((encrypted.first, opened.content));
        };
        if repeated {
            return (place.number == 1).then_some((PayloadType::NONE, Vec::new()));
        }
        let fragment = Fragment {
            message_id: header.message_id,
            place,
            first: encrypted.first,
            content: opened.content,
        };
        Reassembly::accept(slot, now, fragment).unwrap_or_else(|_| {
            counters.count(Refusal::Fragment);
            None
        })
    }

    /// Returns an IKE SA to the table or discards it, according to `fate`.
    fn settle(&mut self, now: Nanos, sa: Box<IkeSa>, fate: Fate) {
        match fate {
            Fate::Keep => self.put_back(sa),
            Fate::Discard => self.discard(now, sa),
        }
    }

    /// Inserts an IKE SA into the table and marks it for export.
    pub(crate) fn keep(&mut self, sa: impl Into<Box<IkeSa>>) {
        let sa = sa.into();
        self.step.dirty.insert(sa.local_spi);
        self.put_back(sa);
    }

    /// Inserts an IKE SA into the table, and updates its timer and the indexes.
    pub(crate) fn put_back(&mut self, mut sa: Box<IkeSa>) {
        let deadline = sa.deadline();
        if sa.indexed != deadline {
            if let Some(at) = sa.indexed {
                self.timers.remove(&(at, sa.local_spi));
            }
            if let Some(at) = deadline {
                self.timers.insert((at, sa.local_spi));
            }
            sa.indexed = deadline;
        }
        let place = sa.path.remote.ip();
        if sa.placed != Some(place) {
            self.unplace(&mut sa);
            self.places.insert((place, sa.local_spi));
            sa.placed = Some(place);
        }
        self.file(&mut sa);
        self.sas.insert(sa.local_spi, sa);
    }

    /// Removes an IKE SA and the Child SAs it still has.
    pub(crate) fn discard(&mut self, now: Nanos, mut sa: Box<IkeSa>) {
        let spi = sa.local_spi;
        if let Some(at) = sa.indexed.take() {
            self.timers.remove(&(at, spi));
        }
        self.unplace(&mut sa);
        self.end_session(now, &mut sa);
        self.end_lease(&mut sa);
        self.remove_from_indexes(&mut sa);
        self.step.gone.insert(spi);
        for (spi, child) in take(&mut sa.children) {
            self.child_owners.remove(&spi);
            self.holdings.remove(spi, &child.parameters.selectors);
            self.step.removed.push(spi);
        }
        if let Some(reserved) = sa.reserved_spi() {
            self.child_owners.remove(&reserved);
        }
        sa.outstanding = None;
        sa.tasks.clear();
        if !sa.last_response.is_empty() && self.departed_sources.admits(sa.source()) {
            if let Some(evicted) = self.departed_sources.insert(spi, sa.source()) {
                self.departed.remove(&evicted);
                self.departed_until.retain(|(_, spi)| *spi != evicted);
            }
            self.departed_until.push_back((now.plus_ms(DEPARTED_MS), spi));
            self.departed.insert(spi, sa);
        }
    }

    fn unplace(&mut self, sa: &mut IkeSa) {
        if let Some(place) = sa.placed.take() {
            self.places.remove(&(place, sa.local_spi));
        }
    }

    /// Collects the changes and datagrams of the current input into one [`Ready`].
    pub(crate) fn flush(&mut self, now: Nanos) {
        let step = take(&mut self.step);
        // Redirects come first, so that another IKE SA inherits the Child SAs with their new
        // addresses.
        let redirected = step.redirected.into_iter();
        let mut changes: Vec<_> = redirected
            .map(|(inbound_spi, (remote, encapsulation))| Change::RedirectChildSa {
                inbound_spi,
                remote,
                encapsulation,
            })
            .collect();
        for spi in step.dirty {
            if let Some(sa) = self.sas.get(&spi) {
                // Older formats cannot express that the peer's Message ID is unknown, so keep the
                // stored record until it is found.
                if sa.footing == Footing::Lost && self.record_format < RecordFormat::Seventh {
                    continue;
                }
                let connection = sa.authenticated.connection().to_owned();
                let state = record::encode(now, sa, self.record_format);
                changes.push(Change::PutIkeSa { spi, connection, state });
            } else if let Some(begun) = self.initiations.get(&spi)
                && let Some(state) = record::encode_initiation(begun)
            {
                let connection = begun.dial.connection.clone();
                changes.push(Change::PutIkeSa { spi, connection, state });
            } else if let Some(half_open) = self.half_open.get(spi)
                && let common = self.config.address_towards(half_open.remote.ip())
                && let Some((connection, state)) =
                    record::encode_eap_login(now, (half_open, common), self.record_format)
            {
                changes.push(Change::PutIkeSa { spi, connection, state });
            }
        }
        for (ike, parameters, replaces) in step.installed {
            let inbound = parameters.inbound_spi;
            let there = self.sas.get(&ike).is_some_and(|sa| sa.children.contains_key(&inbound));
            if there {
                let parameters = Box::new(parameters);
                changes.push(Change::PutChildSa { ike, parameters, replaces });
            }
        }
        let removed = step.removed.into_iter();
        changes.extend(removed.map(|inbound_spi| Change::DeleteChildSa { inbound_spi }));
        changes.extend(step.gone.into_iter().map(|spi| Change::DeleteIkeSa { spi }));
        if changes.is_empty() && step.datagrams.is_empty() {
            return;
        }
        self.readies += 1;
        self.ready.push_back(Ready { id: self.readies, changes, datagrams: step.datagrams });
    }
}
