//! Follows a peer to a new address or port, which a NAT may assign at any time (RFC 7296 section
//! 2.23, RFC 4555 section 3.7).
//!
//! Anyone who sees a packet can send a copy from another address, and the copy may arrive first. A
//! packet therefore only makes its source a *candidate*. The SAs move when the peer answers a request
//! that was sent nowhere else.
//!
//! ```text
//!   new packet --> Waiting -- next request --> Probed -- answer --> the SAs move
//!                     ^                          | no answer
//!                     |                          v
//!                     '-- answer from there -- Doubted -- answer on the current path --> forgotten
//! ```
//!
//! A peer announces a move only once, so such a candidate waits for further probes before it is
//! forgotten.

use std::net::SocketAddr;

use holdfast_ipsec::{Encapsulation, Spi};
use holdfast_packet::Nanos;

use crate::Outcome;
use crate::addressing::nat::Nat;
use crate::context::SaContext;
use crate::persist::record::{Read, RecordReader, RecordWriter};
use crate::sa::{ChildPhase, IkeSa, Path, Phase, Task};

/// The interval, in milliseconds, at which a candidate gets the outstanding request.
const COPY_MS: u64 = 500;
/// The number of such copies that one packet from the candidate causes.
const COPIES_MAX: u8 = 3;
/// The number of copies of a rekey after which a client that keeps sending counts as ignoring it.
const IGNORED_AFTER: u8 = 6;
/// The number of times that an announced path is probed again after the current path has answered.
const FURTHER_PROBES: u8 = 2;

/// The progress of the test of a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// A MOBIKE peer may only be testing the path, so the current path is asked alone until the first
    /// copy is due. The candidate is then doubted.
    Deferred,
    /// The next request will test the candidate. An earlier one goes to both paths.
    Waiting,
    /// The outstanding request has gone only to the candidate.
    Probed,
    /// Requests go to both paths, and the current path is kept if the answer comes from there.
    Doubted,
}

/// A path to which the peer may have moved.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    path: Path,
    stage: Stage,
    /// The NATs on the path, if the peer has announced the move with MOBIKE.
    announced: Option<Nat>,
    probes_left: u8,
    copy_at: Nanos,
    copies_left: u8,
    /// The number of copies of the outstanding request since the candidate's packets last paused.
    copies_sent: u8,
}

impl Candidate {
    fn new(now: Nanos, path: Path, stage: Stage, announced: Option<Nat>) -> Box<Self> {
        Box::new(Self {
            path,
            stage,
            announced,
            probes_left: if announced.is_some() { FURTHER_PROBES } else { 0 },
            copy_at: if stage == Stage::Deferred { now.plus_ms(COPY_MS) } else { now },
            copies_left: COPIES_MAX,
            copies_sent: 0,
        })
    }

    /// Returns the candidate for the IKE SA that results from a rekey.
    pub(crate) fn inherited(&self, now: Nanos) -> Box<Self> {
        Self::new(now, self.path, Stage::Waiting, self.announced)
    }

    pub(crate) const fn path(&self) -> Path {
        self.path
    }

    /// Notes that a new request is about to be sent.
    pub(crate) fn begin_request(&mut self) {
        self.copies_sent = 0;
        if self.stage == Stage::Waiting {
            self.stage = Stage::Probed;
        }
    }

    /// Writes an announced move to a record, because the peer does not announce it again.
    pub(crate) fn write(&self, tag: u16, out: &mut RecordWriter) {
        let Some(nat) = self.announced else { return };
        out.writer.u16(tag);
        out.optional(self.path.local, RecordWriter::host);
        out.writer.u16(self.path.local_port);
        out.endpoint(self.path.remote);
        out.writer.u8(nat.local.into()).u8(nat.remote.into());
    }

    pub(crate) fn read(input: &mut RecordReader<'_>) -> Read<Box<Self>> {
        let local = if input.flag()? { Some(input.host()?) } else { None };
        let path = Path { local, local_port: input.cursor.u16()?, remote: input.endpoint()? };
        let nat = Nat { local: input.flag()?, remote: input.flag()? };
        Ok(Self::new(input.now, path, Stage::Waiting, Some(nat)))
    }
}

impl IkeSa {
    /// Retransmits the outstanding request at once, because it was sent to the peer's old address.
    /// Also restarts the retransmission schedule, unless the SA is closing: a peer must not be able
    /// to prolong a closing SA by moving.
    pub(crate) fn retransmit_now(&mut self, now: Nanos) {
        if let Some(outstanding) = &mut self.outstanding {
            if self.phase != Phase::Closing {
                outstanding.attempt = 0;
            }
            outstanding.deadline = now;
        }
    }

    /// Returns the path of an ESP packet from `remote`, if the Child SA could move there.
    pub(crate) fn rebound_path(&self, inbound: Spi, remote: SocketAddr) -> Option<Path> {
        let child = self.children.get(&inbound)?;
        let Encapsulation::Udp { local_port, .. } = child.parameters.encapsulation else {
            return None;
        };
        let path = Path { local: self.path.local, local_port, remote };
        let same_version = self.path.remote.is_ipv4() == remote.is_ipv4();
        (same_version && self.path != path && !self.has_just_left(remote)).then_some(path)
    }

    /// Handles the source of an authentic IKE request that is not a replay.
    pub(crate) fn follow_request(&mut self, cx: &mut SaContext<'_>, path: Path) {
        if !self.is_elsewhere(cx, path) {
            return;
        }
        if !self.mobike {
            return self.suspect_move(cx, path);
        }
        // The peer may only be testing the path (RFC 4555 section 3.8).
        self.hold_changes(cx.now);
        if self.is_allowed_at(cx, path) {
            let stage = if self.is_path_broken() { Stage::Doubted } else { Stage::Deferred };
            self.nominate(cx, path, stage);
        }
    }

    /// Handles the source of the answer to the outstanding request.
    pub(crate) fn follow_answer(&mut self, cx: &mut SaContext<'_>, path: Path) {
        let is_elsewhere = self.is_elsewhere(cx, path);
        if let Some(proven) = self.candidate.take_if(|it| it.stage == Stage::Probed) {
            let is_wanted = is_elsewhere || proven.announced.is_some();
            if is_wanted && !self.refuse_move(cx, proven.path.remote) {
                let path = if path.remote == proven.path.remote { path } else { proven.path };
                self.nat = proven.announced.unwrap_or(self.nat);
                self.keep_nat_mapping(cx.now);
                self.relocate(cx, path);
                let child = self.children.keys().next().filter(|_| proven.announced.is_none());
                cx.out.outcomes.extend(child.map(|spi| Outcome::PeerMoved(*spi, path.remote)));
            }
        } else if is_elsewhere {
            self.suspect_move(cx, path);
            self.candidate.iter_mut().for_each(|it| it.stage = Stage::Waiting);
        } else if let Some(doubted) =
            self.candidate.as_mut().filter(|it| it.stage != Stage::Waiting)
        {
            match doubted.probes_left.checked_sub(1) {
                Some(left) => (doubted.probes_left, doubted.stage) = (left, Stage::Waiting),
                None => self.candidate = None,
            }
        }
    }

    /// Returns whether an IKE message on `path` suggests that the peer has moved. Follows a NAT that
    /// has only chosen another of our own addresses.
    fn is_elsewhere(&mut self, cx: &mut SaContext<'_>, path: Path) -> bool {
        if self.path.remote == path.remote {
            self.follow_local_end(cx, cx.settings.config.local_end(path).ip());
            return self.path != path && !self.nat.local && !self.mobike;
        }
        // A MOBIKE peer announces every move that it can see.
        let may_not_know = self.nat.remote && self.path.remote.is_ipv4() == path.remote.is_ipv4();
        !self.mobike || may_not_know || self.candidate.is_some()
    }

    fn is_allowed_at(&self, cx: &SaContext<'_>, path: Path) -> bool {
        self.forbids_source(&cx.settings.rules(), path.remote.ip()).is_none()
    }

    /// Makes the source of a new packet the candidate, unless the connection forbids it.
    pub(crate) fn suspect_move(&mut self, cx: &mut SaContext<'_>, path: Path) {
        if !self.refuse_move(cx, path.remote) {
            self.nominate(cx, path, Stage::Waiting);
        }
    }

    /// Makes the path that the peer has announced with MOBIKE the candidate.
    pub(crate) fn expect_move(&mut self, now: Nanos, path: Path, nat: Nat) {
        self.candidate = Some(Candidate::new(now, path, Stage::Waiting, Some(nat)));
    }

    /// Sends the outstanding request also to the source of a packet that may be a replay. Such a
    /// packet neither starts nor interrupts a probe.
    pub(crate) fn copy_request_to(&mut self, cx: &mut SaContext<'_>, path: Path) {
        let is_taken = |it: &Candidate| it.stage == Stage::Probed || cx.now < it.copy_at;
        if self.outstanding.is_some()
            && path.remote != self.path.remote
            && !self.candidate.as_deref().is_some_and(is_taken)
            && self.is_allowed_at(cx, path)
        {
            self.nominate(cx, path, Stage::Doubted);
            self.start_next(cx);
        }
    }

    fn nominate(&mut self, cx: &mut SaContext<'_>, path: Path, stage: Stage) {
        #[cfg(any(test, feature = "testing"))]
        if crate::testing::mutation::mutated(crate::Mutation::NewAddressNotProbed)
            && !self.is_path_broken()
        {
            return;
        }
        if self.recovery.is_lost() && self.candidate.is_none() {
            self.candidate = Some(Candidate::new(cx.now, path, stage, None));
            return self.probe_soon(cx.out, cx.now);
        }
        let is_same = |it: &Candidate| {
            it.path == path || it.path.remote == path.remote && it.announced.is_some()
        };
        let Some(known) = self.candidate.as_deref_mut().filter(|it| is_same(it)) else {
            let announced = self.candidate.as_ref().and_then(|it| it.announced);
            // A move is announced only once, so its path gets its chance first.
            if announced.is_none() || self.is_path_broken() {
                self.candidate = Some(Candidate::new(cx.now, path, stage, announced));
            }
            return;
        };
        if (known.stage, stage) == (Stage::Deferred, Stage::Waiting) {
            (known.stage, known.copy_at) = (stage, cx.now);
        }
        if std::mem::replace(&mut known.copies_left, COPIES_MAX) == 0 {
            known.copies_sent = 0;
        }
        // An ignored rekey would block the probe.
        if stage == Stage::Waiting
            && known.copies_sent >= IGNORED_AFTER
            && self.is_client(cx.settings)
        {
            self.abandon_rekey(cx);
        }
    }

    /// Lets the outstanding request go to the current path too, although it was to test a candidate.
    pub(crate) fn doubt_candidate(&mut self) {
        if let Some(candidate) = self.candidate.as_mut().filter(|it| it.stage == Stage::Probed) {
            candidate.stage = Stage::Doubted;
        }
    }

    /// Returns the paths on which requests are sent, the preferred one first.
    pub(crate) fn request_paths(&self) -> impl Iterator<Item = Path> + use<> {
        let (first, second) = match self.candidate.as_deref() {
            None => (self.path, None),
            Some(it) if it.stage == Stage::Deferred => (self.path, None),
            Some(it) if it.stage == Stage::Probed => (it.path, None),
            Some(it) if it.announced.is_some() => (it.path, Some(self.path)),
            Some(it) => (self.path, Some(it.path)),
        };
        std::iter::once(first).chain(second)
    }

    /// Sends the outstanding request, unless it is [held](Self::hold_changes).
    pub(crate) fn send_outstanding(&mut self, cx: &mut SaContext<'_>) {
        let Some(asked) = self.outstanding.as_ref().filter(|_| !self.is_request_held()) else {
            return;
        };

        if let Some(it) = self.candidate.as_mut().filter(|it| it.copy_at <= cx.now) {
            if it.stage == Stage::Deferred {
                it.stage = Stage::Doubted;
            }
            it.copy_at = cx.now.plus_ms(COPY_MS);
            it.copies_left = it.copies_left.saturating_sub(1);
            it.copies_sent = it.copies_sent.saturating_add((it.stage != Stage::Probed).into());
        }
        self.request_paths().for_each(|path| cx.out.send(path, &asked.messages));
    }

    /// Returns the time at which the outstanding request is next sent for a candidate's sake.
    pub(crate) fn next_copy_at(&self) -> Option<Nanos> {
        let candidate = self.candidate.as_ref().filter(|it| it.copies_left > 0)?;
        (self.outstanding.is_some() && !self.is_request_held()).then_some(candidate.copy_at)
    }

    /// Moves the IKE SA and its Child SAs to new outer addresses and ports.
    pub(crate) fn relocate(&mut self, cx: &mut SaContext<'_>, path: Path) {
        let settings = cx.settings;
        self.path = path;
        self.recovery.drop_deferred();
        let (own, remote) = (settings.config.local_end(path).ip(), path.remote.ip());
        let encapsulation = path.encapsulation(self.nat, settings.config.nat_traversal_port);
        for (spi, child) in &mut self.children {
            let parameters = &mut child.parameters;
            let (same_own, same_host) = (parameters.local == own, parameters.remote == remote);
            if same_own && same_host && parameters.encapsulation == encapsulation {
                continue;
            }
            // In transport mode, the selectors contain the peer's address, so a new address needs a
            // rekey.
            if (same_own || settings.are_interchangeable([parameters.local, own]))
                && (same_own && same_host || !parameters.mode.is_transport())
            {
                (parameters.remote, parameters.encapsulation) = (remote, encapsulation);
                parameters.local = own;
                let earlier = cx.out.step.redirected.get(spi).and_then(|(local, ..)| *local);
                let local = if same_own { earlier } else { Some(own) };
                cx.out.step.redirected.insert(*spi, (local, remote, encapsulation));
            } else if child.phase == ChildPhase::Installed {
                self.tasks.insert(Task::RekeyChild(*spi));
            }
        }
    }
}
