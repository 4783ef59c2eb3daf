//! The machine: inputs in, steps out.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::net::IpAddr;
use std::ops::Bound;

use holdfast_eap::{Guesses, UserNames};
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

use crate::access::ConnectionIndex;
use crate::addresses::Holdings;
use crate::behind::Footing;
use crate::codec::{
    Chain, Contents, ExchangeType, HEADER_LEN, Header, Malformed, Notify, NotifyType, PayloadType,
};
use crate::config::{Connection, IkeConfig};
use crate::cookie::CookieJar;
use crate::credentials::Announcement;
use crate::fair::{FairRate, FairTable};
use crate::fragment::{Fragment, Reassembly};
use crate::half_open::{HalfOpen, HalfOpenTable};
use crate::init::plain_message;
use crate::initiate::{Initiation, LATE_MS, Stage};
use crate::initiate_jobs::InitResults;
use crate::job::Work;
use crate::lease::Leases;
use crate::protect::DirectionKeys;
use crate::ready::Step;
use crate::refused::Remark;
use crate::sa::{ChildPhase, IkeSa, Path, Pending, Phase, Task};
use crate::state::{Record, RecordFormat};
use crate::suites::Suites;
use crate::sync::SyncSupport;
use crate::{Change, Datagram, IkeCounters, IkeError, IkeSpi, Outcome, Ready, Refusal, state};

/// Milliseconds a closed IKE SA repeats its last answer for peers that did not get it.
const DEPARTED_MS: u64 = 30_000;
/// Closed IKE SAs that are kept for that.
const DEPARTED_MAX: usize = 1024;
/// Octets of an answer to IKE_AUTH that is kept until the peer asks for something else; a longer one has certificates.
const ANSWER_KEPT: usize = 512;
/// The highest major version we speak.
const MAJOR_VERSION: u8 = 2;
/// Milliseconds between two complaints about a higher major version (section 2.21.4).
const COMPLAINT_MS: u64 = 1000;

/// Whether an IKE SA lives on after an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Fate {
    Keep,
    Discard,
}

/// An IKEv2 responder that also rekeys, deletes and checks what it established, and begins IKE SAs when it is told
/// to, also in place of those it took over.
///
/// Inputs are the `handle_…` methods and the requests of our own side; after each of them, call
/// [`poll_ready`](Self::poll_ready) until it is empty and ask [`poll_timeout`](Self::poll_timeout) when
/// to come back. `now` must not run backwards.
#[derive(Debug)]
pub struct Ike {
    pub(crate) config: IkeConfig,
    pub(crate) connection_index: ConnectionIndex,
    /// What it says of certificates.
    pub(crate) announcement: Announcement,
    /// A moment, and how many seconds after 1970 it was.
    pub(crate) clock: (Nanos, u64),
    /// What its connections allow.
    pub(crate) suites: Suites,
    /// See [`set_record_format`](Self::set_record_format).
    pub(crate) record_format: RecordFormat,
    /// See [`pin_children`](Self::pin_children).
    pub(crate) are_children_pinned: bool,
    pub(crate) random: ChaCha20Rng,
    pub(crate) sas: BTreeMap<IkeSpi, Box<IkeSa>>,
    pub(crate) half_open: HalfOpenTable,
    /// Half-open IKE SAs whose answer is to be sent later, and when.
    pub(crate) withheld: BTreeSet<(Nanos, IkeSpi)>,
    /// Wrong passwords of late. A successor begins anew.
    pub(crate) guesses: Guesses,
    /// The index of the names in [`IkeConfig::users`].
    pub(crate) user_names: UserNames,
    /// IKE SAs we have begun, by our SPI, and when each is due.
    pub(crate) initiations: BTreeMap<IkeSpi, Initiation>,
    pub(crate) initiation_timers: BTreeSet<(Nanos, IkeSpi)>,
    /// Closed IKE SAs, which only repeat their last answer.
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
    /// The queued jobs of [`initiations`](Self::initiations), at most one for each, with their tickets.
    pub(crate) initiator_jobs: VecDeque<(IkeSpi, u64, Box<Work>)>,
    pub(crate) last_ticket: u64,
    /// The IKE SA of every Child SA; SPIs reserved for exchanges under way included.
    pub(crate) child_owners: BTreeMap<Spi, IkeSpi>,
    /// The inner addresses that peers have for themselves.
    pub(crate) holdings: Holdings,
    /// Who has which address of a pool.
    pub(crate) leases: Leases,
    /// More IKE SAs are to be restored, and with them what their peers hold.
    pub(crate) is_partial: bool,
    pub(crate) cookies: CookieJar,
    pub(crate) counters: IkeCounters,
    pub(crate) step: Step,
    timers: BTreeSet<(Nanos, IkeSpi)>,
    /// IKE SAs by where their peers are.
    pub(crate) places: BTreeSet<(IpAddr, IkeSpi)>,
    /// IKE SAs by the names of their connections.
    pub(crate) by_connection: BTreeMap<String, BTreeSet<IkeSpi>>,
    /// And by the [`marks`](crate::dial::mark_of) of their peers.
    pub(crate) by_peer: BTreeSet<(u64, IkeSpi)>,
    ready: VecDeque<Ready>,
    pub(crate) outcomes: VecDeque<Outcome>,
    /// Readings of connections' keys that were told already; no more than are configured.
    pub(crate) told_readings: BTreeSet<(String, &'static str)>,
    pub(crate) remarks: VecDeque<Remark>,
    readies: u64,
    complained: Option<Nanos>,
}

/// What an operator may see of an IKE SA.
#[derive(Clone, Debug)]
pub struct IkeSaSummary {
    /// Our SPI, its name here.
    pub spi: IkeSpi,
    /// SPI of the original initiator.
    pub spi_i: u64,
    /// SPI of the original responder.
    pub spi_r: u64,
    /// The connection it was made for.
    pub connection: String,
    /// The peer's address and port.
    pub peer: std::net::SocketAddr,
    /// Who the peer proved to be.
    pub identity: crate::Identity,
    /// `established`, `replaced` or `closing`.
    pub state: &'static str,
    /// Addresses that the peer has from a pool.
    pub lease: Vec<IpAddr>,
    /// Inbound SPIs of its Child SAs.
    pub children: Vec<Spi>,
    /// What both ends can synchronise after a failover.
    pub sync: SyncSupport,
}

impl Ike {
    /// A machine that knows no SAs yet. `seed` must come from a good source of randomness and never be
    /// used twice: nonces, SPIs and private values are drawn from it.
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
            requests: crate::budget::requests(),
            login_writes: crate::eap::login_writes(),
            offloads_jobs: false,
            running_jobs: 0,
            initiator_jobs: VecDeque::new(),
            last_ticket: 0,
            child_owners: BTreeMap::new(),
            holdings: Holdings::default(),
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

    /// From now on these connections count, also for SAs there are when they are rekeyed.
    pub fn set_connections(&mut self, connections: Vec<Connection>) {
        self.suites = Suites::of(&connections);
        self.connection_index = ConnectionIndex::of(&connections);
        self.announcement = Announcement::of(&connections);
        // Which of other keys a peer has is news again.
        let present = &self.config.connections;
        self.told_readings.retain(|(name, _)| {
            let has_same = |old: &Connection| {
                connections.iter().any(|new| new.name == old.name && new.keys().eq(old.keys()))
            };
            present.iter().any(|old| old.name == *name && has_same(old))
        });
        self.config.connections = connections;
    }

    /// What every member of the cluster reads of the records made here: all of it, unless told otherwise.
    pub const fn set_record_format(&mut self, known: RecordFormat) {
        self.record_format = known;
    }

    /// Takes in one datagram from the network.
    pub fn handle_datagram(&mut self, now: Nanos, datagram: &Datagram) {
        self.dispatch(now, datagram);
        self.flush(now);
        self.run_jobs(now);
    }

    /// Whether there is this IKE SA, or was a short while ago, or is about to be at our own wish.
    #[must_use]
    pub fn has(&self, spi: IkeSpi) -> bool {
        self.sas.contains_key(&spi)
            || self.departed.contains_key(&spi)
            || self.initiations.contains_key(&spi)
    }

    /// Whether a message belongs to an IKE SA there is: to be asked while not all are
    /// [restored](Self::restore), when a message of another one says nothing.
    #[must_use]
    pub fn knows(&self, datagram: &Datagram) -> bool {
        let is_recorded = |spi| self.half_open.get(spi).is_some_and(HalfOpen::is_recorded);
        Header::parse(&datagram.payload)
            .is_ok_and(|(header, _)| self.has(header.own_spi()) || is_recorded(header.own_spi()))
    }

    /// Does what has become due; call it at [`poll_timeout`](Self::poll_timeout) or any other time.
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

    /// When [`handle_timeout`](Self::handle_timeout) has something to do.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Nanos> {
        let sas = self.timers.first().map(|(at, _)| *at);
        let departed = self.departed_until.front().map(|(at, _)| *at);
        let begun = self.initiation_timers.first().map(|(at, _)| *at);
        let withheld = self.withheld.first().map(|(at, _)| *at);
        [sas, departed, begun, withheld, self.half_open.deadline()].into_iter().flatten().min()
    }

    /// The next step, if there is one.
    pub fn poll_ready(&mut self) -> Option<Ready> {
        self.ready.pop_front()
    }

    /// How the next of the things our own side asked for came out; ask after every input.
    pub fn poll_outcome(&mut self) -> Option<Outcome> {
        self.outcomes.pop_front()
    }

    /// Rekeys a Child SA as soon as the window of its IKE SA is free (RFC 7296 section 1.3.3). Changes
    /// nothing while the peer is being asked to already.
    ///
    /// # Errors
    /// [`IkeError::NoChildSa`], or [`IkeError::Busy`] when it is being replaced or closed already.
    pub fn rekey_child(&mut self, now: Nanos, spi: Spi) -> Result<(), IkeError> {
        self.child_task(now, spi, Task::RekeyChild(spi))
    }

    /// Returns whether this side is deleting a Child SA, as it does with the old SA after a rekey that it initiated.
    #[must_use]
    pub fn is_closing_child(&self, spi: Spi) -> bool {
        let owner = self.child_owners.get(&spi).and_then(|owner| self.sas.get(owner));
        owner.is_some_and(|sa| crate::rekey_child::is_closing(sa, spi))
    }

    /// Closes a Child SA.
    ///
    /// # Errors
    /// [`IkeError::NoChildSa`], or [`IkeError::Busy`] when it is being closed already.
    pub fn delete_child(&mut self, now: Nanos, spi: Spi) -> Result<(), IkeError> {
        self.child_task(now, spi, Task::CloseChild(spi))
    }

    /// Closes a Child SA that may not be used any more and could not be replaced. With the last one its IKE SA
    /// is closed too (RFC 7296 section 2.8), so that the peer begins anew.
    ///
    /// # Errors
    /// [`IkeError::NoChildSa`], or [`IkeError::Busy`] when what is to be closed is being closed already.
    pub fn expire_child(&mut self, now: Nanos, spi: Spi) -> Result<(), IkeError> {
        let owner = self.child_owners.get(&spi).and_then(|owner| self.sas.get(owner));
        match owner.filter(|sa| sa.children.len() == 1).map(|sa| sa.local_spi) {
            Some(ike) => self.delete_ike(now, ike),
            None => self.delete_child(now, spi),
        }
    }

    /// Rekeys an IKE SA as soon as its window is free (RFC 7296 section 1.3.2).
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] when it is being replaced or closed already.
    pub fn rekey_ike(&mut self, now: Nanos, spi: IkeSpi) -> Result<(), IkeError> {
        self.ike_task(now, spi, Task::RekeyIke)
    }

    /// Asks the peer to delete an IKE SA. The Child SAs carry traffic until the peer answers; [`enforce`](Self::enforce)
    /// removes them at once.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] when it is being closed already.
    pub fn delete_ike(&mut self, now: Nanos, spi: IkeSpi) -> Result<(), IkeError> {
        self.ike_task(now, spi, Task::CloseIke)
    }

    /// Asks the peer whether it lives (RFC 7296 section 2.4). No answer closes the IKE SA.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] when it is being replaced or closed already.
    pub fn check_liveness(&mut self, now: Nanos, spi: IkeSpi) -> Result<(), IkeError> {
        self.ike_task(now, spi, Task::Liveness)
    }

    /// An authentic packet of this Child SA came that is newer than all before: its peer lives (RFC 7296
    /// section 2.4).
    pub fn alive(&mut self, now: Nanos, inbound: Spi) {
        let owner = self.child_owners.get(&inbound);
        if let Some(mut sa) = owner.and_then(|owner| self.sas.remove(owner)) {
            // One that is replaced is not asked any more.
            if sa.phase == Phase::Established {
                self.heard(now, &mut sa);
            }
            // The peer has the answer that made its first Child SA, certificates and all: nobody need keep it.
            let is_long = |answer: &Vec<u8>| answer.len() > ANSWER_KEPT;
            if sa.answered_last(ExchangeType::IkeAuth) && sa.last_response.iter().any(is_long) {
                sa.last_response.clear();
                self.step.dirty.insert(sa.local_spi);
            }
            self.put_back(sa);
            self.flush(now);
        }
    }

    /// Takes up IKE SAs that were exported by [`Change::PutIkeSa`]: here, or by a predecessor whose
    /// place we take. Requests under way are due at once. Returns what could not be read; the
    /// rest is restored all the same.
    pub fn restore<'a>(
        &mut self,
        now: Nanos,
        ike_sas: impl Iterator<Item = (IkeSpi, &'a [u8])>,
    ) -> Vec<IkeError> {
        self.take_up(now, ike_sas, false)
    }

    /// Takes up exported IKE SAs whose peers may have gone on since, for the records went back or may have: no IV and
    /// no answer of before is used again, and where a peer stands is found out before anything is asked of it.
    /// [`Outcome::OutOfStep`] tells when it cannot be. IKE SAs that were only begun are given up: one that its peer
    /// makes all the same is closed there. Returns what could not be read.
    pub fn restore_behind<'a>(
        &mut self,
        now: Nanos,
        ike_sas: impl Iterator<Item = (IkeSpi, &'a [u8])>,
    ) -> Vec<IkeError> {
        self.take_up(now, ike_sas, true)
    }

    fn take_up<'a>(
        &mut self,
        now: Nanos,
        ike_sas: impl Iterator<Item = (IkeSpi, &'a [u8])>,
        behind: bool,
    ) -> Vec<IkeError> {
        let mut errors = Vec::new();
        for (spi, bytes) in ike_sas {
            match state::decode(now, spi, bytes) {
                Ok(Record::Begun(mut begun)) => {
                    if behind {
                        (begun.given_up, begun.at) = (true, now.plus_ms(LATE_MS));
                    }
                    if let Stage::Auth(auth) = &begun.stage {
                        self.child_owners.insert(auth.inbound, spi);
                    }
                    self.put_initiation(spi, *begun);
                }
                // Nobody knows which IVs were used since, and the peer begins again soon.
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
                        self.unsettle(&mut sa);
                    }
                    self.child_owners.extend(sa.children.keys().map(|child| (*child, spi)));
                    self.child_owners.extend(sa.reserved_spi().map(|child| (child, spi)));
                    self.heard(now, &mut sa);
                    // Spread out, or all peers of a predecessor would be asked at one moment.
                    if let Some(at) = sa.liveness_at {
                        let wait_ms = self.random.next_u64() % at.ms_since(now).max(1);
                        sa.expect_within(now, Some(wait_ms.saturating_add(1)));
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

    /// Says whether more IKE SAs are to be [restored](Self::restore): until then no peer is given addresses that
    /// may be those of another one.
    pub fn set_partial(&mut self, is_partial: bool) {
        self.is_partial = is_partial;
    }

    /// Says that the peer made the Child SA `new` in place of `old`, which is still there, as
    /// [`Change::PutChildSa`] told when it was made: for a successor, after [`restore`](Self::restore).
    /// Should the peer rekey `old` once more, it does not know `new`, and that one is withdrawn.
    pub fn note_replacement(&mut self, new: Spi, old: Spi) {
        let sa = self.child_owners.get(&new).and_then(|owner| self.sas.get_mut(owner));
        if let Some(child) = sa.and_then(|sa| sa.children.get_mut(&new)) {
            child.replaces = Some(old);
        }
    }

    /// Forgets everything, steps not yet polled included: for a member that is not the owner any more.
    ///
    /// Returns it all, to be dropped where there is time: to wipe and free a hundred thousand IKE SAs takes
    /// longer than a lease lasts.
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

    /// What happened so far.
    #[must_use]
    pub const fn counters(&self) -> &IkeCounters {
        &self.counters
    }

    /// Half-open IKE SAs at the moment.
    #[must_use]
    pub fn half_open(&self) -> usize {
        self.half_open.open()
    }

    /// IKE SAs being begun by us.
    #[must_use]
    pub fn begun(&self) -> usize {
        self.initiations.values().filter(|begun| !begun.given_up).count()
    }

    /// Every IKE SA, in the order of SPIs.
    pub fn sas(&self) -> impl Iterator<Item = IkeSaSummary> + '_ {
        self.sas_after(None)
    }

    /// The IKE SAs behind an SPI, whether that one is there or not; all of them for `None`.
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
        // Asked again behind a refusal, the peer would refuse again.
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

    /// The connection an IKE SA was made for, unless the operator took it away.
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
        let Ok(outer) = Contents::parse(first, &datagram.payload, HEADER_LEN) else {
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
                // Only a fresh, authentic request changes the SA, so a replay is not charged to the peer.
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
                // It can only be a repetition: nothing was expected after the last answer.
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

    /// A higher major version is told about ours, rarely (sections 2.5 and 2.21.4).
    fn other_version(&mut self, now: Nanos, version: u8, datagram: &Datagram) {
        self.counters.count(Refusal::Version);
        let recently = self.complained.is_some_and(|at| now.ms_since(at) < COMPLAINT_MS);
        if version <= MAJOR_VERSION || recently {
            return;
        }
        // The header's first 18 octets and the Message ID are where they are in version 2.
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

    /// Authenticates a protected message and returns what is inside once it is complete. `repeated`
    /// says that the request was answered before: then only its first fragment counts, so that one
    /// repetition makes one answer (RFC 7383 section 2.6.1).
    pub(crate) fn open_message(
        now: Nanos,
        counters: &mut IkeCounters,
        (keys, slot, repeated): (DirectionKeys<'_>, &mut Option<Reassembly>, bool),
        (message, header, outer): (&[u8], &Header, &Contents<'_>),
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

    /// Puts an IKE SA back, or lets it go.
    fn settle(&mut self, now: Nanos, sa: Box<IkeSa>, fate: Fate) {
        match fate {
            Fate::Keep => self.put_back(sa),
            Fate::Discard => self.discard(now, sa),
        }
    }

    /// Puts an IKE SA into the table that changed.
    pub(crate) fn keep(&mut self, sa: impl Into<Box<IkeSa>>) {
        let sa = sa.into();
        self.step.dirty.insert(sa.local_spi);
        self.put_back(sa);
    }

    /// Puts an IKE SA into the table and its next deadline into the index.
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
        self.unfile(&mut sa);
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

    /// Turns what the input changed into one step.
    pub(crate) fn flush(&mut self, now: Nanos) {
        let step = take(&mut self.step);
        // Before another IKE SA inherits them as they are then.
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
                // Older records do not tell that the place of the peer is unknown: they stand until it is found.
                if sa.footing == Footing::Lost && self.record_format < RecordFormat::Seventh {
                    continue;
                }
                let connection = sa.authenticated.connection().to_owned();
                let state = state::encode(now, sa, self.record_format);
                changes.push(Change::PutIkeSa { spi, connection, state });
            } else if let Some(begun) = self.initiations.get(&spi)
                && let Some(state) = state::encode_begun(begun)
            {
                let connection = begun.dial.connection.clone();
                changes.push(Change::PutIkeSa { spi, connection, state });
            } else if let Some(half_open) = self.half_open.get(spi)
                && let common = self.config.address_towards(half_open.remote.ip())
                && let Some((connection, state)) =
                    state::encode_rounds(now, (half_open, common), self.record_format)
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
