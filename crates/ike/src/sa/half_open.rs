//! Half-open IKE SAs, from IKE_SA_INIT to the end of IKE_AUTH, and the state that is kept
//! afterwards for retransmissions of either request.
//!
//! Only SAs in the middle of an [`eap`](crate::exchanges::eap) login are replicated. For the others
//! nothing is authenticated yet, and the peer starts over after a failover.
//!
//! ```text
//!   IKE_SA_INIT --> PendingInit --key exchange done--> HalfOpen --IKE_AUTH answered--> Answered
//! ```
//!
//! An answered entry is removed at the peer's next request, after 30 s, or when memory is short.
//! All other entries are charged to a [`Source`], which is unverified until the peer returns a
//! cookie or sends a message under the new keys.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use holdfast_packet::Nanos;
use holdfast_pki::Hashes;
use sha1::{Digest, Sha1};

use crate::addressing::nat::Nat;
use crate::codec::{Chain, Header, PayloadType};
use crate::exchanges::eap::{EapLogin, RECORDED_MAX};
use crate::exchanges::intermediate::Intermediate;
use crate::overload::fairness::{FairQueue, FairTable, Source};
use crate::overload::job::{Computed, Work};
use crate::policy::algorithm::IkeSuite;
use crate::policy::config::Identity;
use crate::sa::encryption::IvCounter;
use crate::sa::keys::IkeKeys;
use crate::sa::reassembly::Reassembly;
use crate::{Datagram, IkeSpi};

/// The time, in milliseconds, for which a half-open IKE SA waits for IKE_AUTH. After the IKE_AUTH
/// response, its state is kept for the same time to handle retransmissions.
const COMPLETE_MS: u64 = 30_000;
/// The interval, in milliseconds, at which a postponed IKE_AUTH request is processed again while it
/// is not yet known whether the peer may have the inner addresses that it needs.
const HELD_MS: u64 = 50;
/// The memory limit for the table of half-open IKE SAs, in bytes. The limit is enough for 100,000
/// entries whose IKE_AUTH has been answered, or for a full table of half-open ones.
const BYTES_MAX: usize = 32 << 20;
/// The approximate size of a half-open IKE SA without its messages, in bytes: keys, nonces and
/// index entries.
const OPEN_BYTES: usize = 1_024;
const ANSWERED_BYTES: usize = 256;
/// The extra memory, in bytes, that a half-open IKE SA is charged for its response to an additional
/// key exchange.
const INTERMEDIATE_BYTES: usize = 1_900;

/// One half-open IKE SA, in which we are the responder.
#[derive(Debug)]
pub(crate) struct HalfOpen {
    pub(crate) spi_i: u64,
    pub(crate) spi_r: IkeSpi,
    /// The local address at which IKE_SA_INIT arrived.
    pub(crate) own: IpAddr,
    /// The address and port from which the peer sent IKE_SA_INIT.
    pub(crate) remote: SocketAddr,
    /// The IKE_SA_INIT request, which the initiator's AUTH covers.
    pub(crate) request: Vec<u8>,
    /// The IKE_SA_INIT response, which our AUTH covers.
    pub(crate) response: Vec<u8>,
    pub(crate) nonce_i: Vec<u8>,
    pub(crate) nonce_r: Vec<u8>,
    pub(crate) suite: IkeSuite,
    pub(crate) keys: IkeKeys,
    pub(crate) nat: Nat,
    pub(crate) fragmentation: bool,
    /// The hash algorithms that the peer accepts in signatures.
    pub(crate) hashes: Hashes,
    pub(crate) fragments: Option<Box<Reassembly>>,
    /// The number of messages that a half-open IKE SA has encrypted so far, which is the IV
    /// counter.
    pub(crate) iv_counter: IvCounter,
    /// The hash of the IKE_AUTH request or of its first fragment, for recognising retransmissions
    /// (RFC 7383 section 2.6.1).
    pub(crate) request_fingerprint: Option<Fingerprint>,
    /// The time at which an IKE_AUTH request started to wait for liveness checks of the other peers
    /// that use the requested inner addresses.
    pub(crate) address_conflict_since: Option<Nanos>,
    /// The IKE_AUTH request that cannot be answered yet.
    pub(crate) held: Option<Request>,
    /// Our authentication payloads for the response to an IKE_AUTH request that cannot be answered
    /// yet. They are cached because signing is slow.
    pub(crate) proof: Option<(Option<Fingerprint>, Chain)>,
    /// The state of a half-open IKE SA's additional key exchange in IKE_INTERMEDIATE.
    pub(crate) intermediate: Intermediate,
    /// The time at which IKE_SA_INIT was answered, or at which a new owner restored the login.
    pub(crate) opened_at: Nanos,
    /// The time at which the half-open IKE SA expires.
    pub(crate) until: Nanos,
    /// The unverified identity in the peer's first IKE_AUTH request.
    pub(crate) claimed: Option<Identity>,
    /// The state of the EAP login, if the peer uses EAP.
    pub(crate) eap: Option<Box<EapLogin>>,
    /// The request of this half-open IKE SA that waits for a public-key operation, and the results
    /// of such operations.
    pub(crate) computed: Computed,
}

/// An accepted IKE_SA_INIT request that waits for its key exchange.
#[derive(Debug)]
pub(crate) struct PendingInit {
    pub(crate) datagram: Datagram,
    pub(crate) spi_i: u64,
    pub(crate) suite: IkeSuite,
    /// The number of the proposal that was chosen from the peer's IKE_SA_INIT request.
    pub(crate) number: u8,
    pub(crate) source: Source,
    /// The time at which an IKE_SA_INIT request that still waits for its key exchange is dropped.
    pub(crate) until: Nanos,
}

/// A decrypted and reassembled IKE_AUTH or IKE_INTERMEDIATE request.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) datagram: Datagram,
    pub(crate) header: Header,
    pub(crate) first: PayloadType,
    pub(crate) content: Vec<u8>,
}

/// The hash of an IKE message, for recognising an exact retransmission. Only the message's sender
/// could craft a collision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint(pub(crate) [u8; 20]);

impl Fingerprint {
    pub(crate) fn of(message: &[u8]) -> Self {
        Self(Sha1::digest(message).into())
    }
}

/// The state that remains of a half-open IKE SA after IKE_AUTH was answered, for handling
/// retransmissions.
#[derive(Debug)]
struct Answered {
    remote: SocketAddr,
    spi_i: u64,
    init: Fingerprint,
    request_fingerprint: Option<Fingerprint>,
    /// The error response to IKE_AUTH, kept for retransmission. Empty if the IKE SA was
    /// established, because that SA retransmits its own response.
    answer: Vec<Vec<u8>>,
    until: Nanos,
}

/// The state of an IKE_SA_INIT request that was received before.
pub(crate) enum Seen<'a> {
    /// The IKE_SA_INIT request has been answered before, so the response must be retransmitted.
    Open(&'a HalfOpen),
    /// The repeated IKE_SA_INIT request is ignored, because IKE_AUTH has been answered since (RFC
    /// 7296 section 2.1).
    Answered,
    /// The IKE_SA_INIT request is still being processed, and will be answered when its key exchange
    /// is done.
    Pending,
}

/// The decision on whether the table of half-open IKE SAs has room for a new IKE_SA_INIT request.
pub(crate) enum Admission {
    Accept,
    /// The IKE_SA_INIT request is accepted once this half-open IKE SA has been evicted.
    Evict(IkeSpi),
    Refuse,
}

/// The table of all half-open IKE SAs, with their timeouts.
#[derive(Debug)]
pub(crate) struct HalfOpenTable {
    pending: BTreeMap<IkeSpi, PendingInit>,
    /// The source address to which each half-open IKE SA is charged, so that the table of these SAs
    /// is shared fairly among senders.
    sources: FairTable<IkeSpi>,
    /// The source address to which each unfinished EAP login that is replicated in the cluster is
    /// charged, so that replication is shared fairly among senders.
    pub(crate) records: FairTable<IkeSpi>,
    /// The public-key operations that have not been handed to the caller. Each half-open IKE SA has
    /// at most one, which bounds the queue.
    jobs: FairQueue<IkeSpi, Box<Work>>,
    open: BTreeMap<IkeSpi, HalfOpen>,
    answered: BTreeMap<IkeSpi, Answered>,
    by_request: BTreeMap<(SocketAddr, u64), IkeSpi>,
    open_until: BTreeSet<(Nanos, IkeSpi)>,
    answered_until: BTreeSet<(Nanos, IkeSpi)>,
    /// The retry times of the IKE_AUTH requests that cannot be answered yet.
    held_until: BTreeSet<(Nanos, IkeSpi)>,
    bytes: usize,
}

impl HalfOpenTable {
    /// Creates a table for `limit` half-open IKE SAs.
    pub(crate) const fn new(limit: usize) -> Self {
        Self {
            pending: BTreeMap::new(),
            sources: FairTable::new(limit),
            records: FairTable::new(RECORDED_MAX),
            jobs: FairQueue::new(usize::MAX),
            open: BTreeMap::new(),
            answered: BTreeMap::new(),
            by_request: BTreeMap::new(),
            open_until: BTreeSet::new(),
            answered_until: BTreeSet::new(),
            held_until: BTreeSet::new(),
            bytes: 0,
        }
    }

    /// Returns the number of half-open IKE SAs, not counting finished handshakes whose state is
    /// only kept for retransmissions.
    pub(crate) fn open(&self) -> usize {
        self.sources.len()
    }

    /// Decides whether the sender `source` may create a half-open IKE SA with a request of `len`
    /// bytes.
    pub(crate) fn admission(&mut self, source: Source, len: usize) -> Admission {
        if self.sources.is_full() || !self.make_room(len) {
            return self.sources.victim_for(source).map_or(Admission::Refuse, Admission::Evict);
        }
        if self.sources.has_room_for(source) { Admission::Accept } else { Admission::Refuse }
    }

    /// Adds an accepted IKE_SA_INIT request to the table of half-open IKE SAs, and queues its key
    /// exchange.
    pub(crate) fn begin(&mut self, now: Nanos, spi: IkeSpi, mut init: PendingInit, work: Work) {
        init.until = now.plus_ms(COMPLETE_MS);
        self.sources.force(spi, init.source);
        self.open_until.insert((init.until, spi));
        self.by_request.insert((init.datagram.remote, init.spi_i), spi);
        self.bytes = self.bytes.saturating_add(OPEN_BYTES + init.datagram.payload.len());
        self.pending.insert(spi, init);
        self.queue_job(spi, Box::new(work));
    }

    /// Removes and returns an IKE_SA_INIT request that waits for its key exchange.
    pub(crate) fn take_pending(&mut self, spi: IkeSpi) -> Option<PendingInit> {
        let init = self.pending.remove(&spi)?;
        self.release(spi, init.until, OPEN_BYTES + init.datagram.payload.len());
        self.forget_request(init.datagram.remote, init.spi_i, spi);
        Some(init)
    }

    /// Frees the timer, the memory quota, the sender's share and the queued public-key job of a
    /// half-open IKE SA.
    fn release(&mut self, spi: IkeSpi, until: Nanos, len: usize) {
        self.open_until.remove(&(until, spi));
        self.bytes = self.bytes.saturating_sub(len);
        self.sources.remove(spi);
        self.records.remove(spi);
        self.jobs.remove(spi);
    }

    pub(crate) fn queue_job(&mut self, spi: IkeSpi, work: Box<Work>) {
        if let Some(source) = self.sources.source_of(spi) {
            self.jobs.push(spi, source, work.cost(), work);
        }
    }

    pub(crate) fn next_job(&mut self) -> Option<(IkeSpi, Box<Work>)> {
        self.jobs.pop()
    }

    /// Notes that the peer of a half-open IKE SA sent an authentic message. That verifies its
    /// address, and makes the SA the last of that sender's to be evicted.
    pub(crate) fn note_progress(&mut self, spi: IkeSpi) {
        if let Some(open) = self.open.get(&spi) {
            self.sources.force(spi, open.source());
        }
    }

    /// Returns the source address to which a half-open IKE SA is charged when the table of these
    /// SAs is shared fairly among senders.
    pub(crate) fn source_of(&self, spi: IkeSpi) -> Option<Source> {
        // Only a peer that received the response to IKE_SA_INIT knows the SPI, so its address is
        // verified.
        let answered = || self.answered.get(&spi).map(|it| Source::verified(it.remote.ip()));
        self.open.get(&spi).map(HalfOpen::source).or_else(answered)
    }

    /// Returns whether there is memory for a half-open IKE SA with `len` bytes of messages.
    /// Evicts the entries of finished handshakes if necessary, since they only save peers a round
    /// trip.
    pub(crate) fn make_room(&mut self, len: usize) -> bool {
        let limit = BYTES_MAX.saturating_sub(len.saturating_add(OPEN_BYTES));
        while self.bytes > limit
            && let Some((_, spi)) = self.answered_until.first().copied()
        {
            self.forget(spi);
        }
        self.bytes <= limit
    }

    pub(crate) fn insert(&mut self, now: Nanos, mut half_open: HalfOpen, source: Source) {
        half_open.until = now.plus_ms(COMPLETE_MS);
        self.add(half_open, source);
    }

    /// Inserts a half-open IKE SA that was restored from a replicated record, keeping its expiry
    /// time.
    pub(crate) fn restore(&mut self, half_open: HalfOpen) {
        let source = half_open.source();
        self.records.force(half_open.spi_r, source);
        self.add(half_open, source);
    }

    fn add(&mut self, half_open: HalfOpen, source: Source) {
        let spi = half_open.spi_r;
        self.sources.force(spi, source);
        self.open_until.insert((half_open.until, spi));
        self.by_request.insert((half_open.remote, half_open.spi_i), spi);
        self.bytes = self.bytes.saturating_add(half_open.bytes());
        self.open.insert(spi, half_open);
    }

    /// Returns the state of a byte-identical IKE_SA_INIT request, if one was received before.
    pub(crate) fn seen(&self, remote: SocketAddr, spi_i: u64, request: &[u8]) -> Option<Seen<'_>> {
        let spi = self.by_request.get(&(remote, spi_i))?;
        if let Some(open) = self.open.get(spi) {
            return (open.request == request).then_some(Seen::Open(open));
        }
        if let Some(init) = self.pending.get(spi) {
            return (init.datagram.payload == request).then_some(Seen::Pending);
        }
        let answered = self.answered.get(spi)?;
        (answered.init == Fingerprint::of(request)).then_some(Seen::Answered)
    }

    /// Returns whether a peer at this address has a half-open IKE SA.
    pub(crate) fn is_opened_from(&self, peer: IpAddr) -> bool {
        let (first, last) = (SocketAddr::new(peer, 0), SocketAddr::new(peer, u16::MAX));
        let there = self.by_request.range((first, 0)..=(last, u64::MAX));
        there.map(|(_, spi)| spi).any(|spi| self.sources.source_of(*spi).is_some())
    }

    /// Returns the EAP logins that lack only their last request, have the same user, address and
    /// port as the login `spi`, and have been waiting for longer.
    pub(crate) fn superseded_by(&self, spi: IkeSpi) -> Vec<IkeSpi> {
        let Some(new) = self.open.get(&spi) else { return Vec::new() };
        let Some(user) = new.eap_user() else { return Vec::new() };
        let there = self.by_request.range((new.remote, 0)..=(new.remote, u64::MAX));
        there
            .filter_map(|(_, other)| self.open.get(other))
            .filter(|old| old.until < new.until && old.eap_user() == Some(user))
            .map(|old| old.spi_r)
            .collect()
    }

    pub(crate) fn get(&self, spi: IkeSpi) -> Option<&HalfOpen> {
        self.open.get(&spi)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &HalfOpen> {
        self.open.values()
    }

    pub(crate) fn get_mut(&mut self, spi: IkeSpi) -> Option<&mut HalfOpen> {
        self.open.get_mut(&spi)
    }

    /// Sets a half-open IKE SA to expire `ms` milliseconds from now.
    pub(crate) fn extend(&mut self, now: Nanos, spi: IkeSpi, ms: u64) {
        let Some(open) = self.open.get_mut(&spi) else { return };
        self.open_until.remove(&(open.until, spi));
        open.until = now.plus_ms(ms);
        self.open_until.insert((open.until, spi));
    }

    /// Adds `len` bytes to the memory usage of the table of half-open IKE SAs, for an entry that
    /// has grown.
    pub(crate) fn grow(&mut self, len: usize) {
        self.bytes = self.bytes.saturating_add(len);
    }

    /// Removes a half-open IKE SA without responding. Returns whether the SA was replicated.
    pub(crate) fn abandon(&mut self, spi: IkeSpi) -> bool {
        self.take_pending(spi);
        let Some(open) = self.open.remove(&spi) else { return false };
        self.release(spi, open.until, open.bytes());
        self.forget_request(open.remote, open.spi_i, spi);
        open.is_recorded()
    }

    pub(crate) fn contains(&self, spi: IkeSpi) -> bool {
        self.sources.source_of(spi).is_some() || self.answered.contains_key(&spi)
    }

    /// Returns the stored error response if `datagram` is a retransmission of the answered IKE_AUTH
    /// request.
    pub(crate) fn refusal(&self, spi: IkeSpi, datagram: &[u8]) -> Option<&[Vec<u8>]> {
        let answered = self.answered.get(&spi)?;
        let same = answered.request_fingerprint == Some(Fingerprint::of(datagram));
        same.then_some(answered.answer.as_slice())
    }

    /// Reduces a half-open IKE SA whose IKE_AUTH was answered to the state needed for
    /// retransmissions. `answer` is the error response, or empty if the IKE SA was established.
    pub(crate) fn answer(&mut self, now: Nanos, spi: IkeSpi, answer: Vec<Vec<u8>>) {
        let Some(open) = self.open.remove(&spi) else { return };
        self.release(spi, open.until, open.bytes());
        let entry = Answered {
            remote: open.remote,
            spi_i: open.spi_i,
            init: Fingerprint::of(&open.request),
            request_fingerprint: open.request_fingerprint,
            answer,
            until: now.plus_ms(COMPLETE_MS),
        };
        self.bytes = self.bytes.saturating_add(entry.bytes());
        self.answered_until.insert((entry.until, spi));
        self.answered.insert(spi, entry);
    }

    /// Removes the retransmission state of a finished handshake, for example because the peer has
    /// sent its next request.
    pub(crate) fn forget(&mut self, spi: IkeSpi) {
        let Some(entry) = self.answered.remove(&spi) else { return };
        self.answered_until.remove(&(entry.until, spi));
        self.bytes = self.bytes.saturating_sub(entry.bytes());
        self.forget_request(entry.remote, entry.spi_i, spi);
    }

    fn forget_request(&mut self, remote: SocketAddr, spi_i: u64, spi: IkeSpi) {
        if self.by_request.get(&(remote, spi_i)) == Some(&spi) {
            self.by_request.remove(&(remote, spi_i));
        }
    }

    /// Holds an IKE_AUTH request that cannot be answered yet, to be retried shortly.
    pub(crate) fn hold(&mut self, now: Nanos, request: Request) {
        let spi = IkeSpi(request.header.spi_r);
        if let Some(open) = self.open.get_mut(&spi)
            && open.held.replace(request).is_none()
        {
            self.held_until.insert((now.plus_ms(HELD_MS), spi));
        }
    }

    /// Returns the next postponed IKE_AUTH request that is due for a retry.
    pub(crate) fn next_held(&mut self, now: Nanos) -> Option<Request> {
        while let Some((at, spi)) = self.held_until.first().copied()
            && at <= now
        {
            self.held_until.pop_first();
            if let Some(request) = self.open.get_mut(&spi).and_then(|open| open.held.take()) {
                return Some(request);
            }
        }
        None
    }

    /// Returns the earliest time at which a half-open IKE SA expires or its postponed request is
    /// retried.
    pub(crate) fn deadline(&self) -> Option<Nanos> {
        let first = |entries: &BTreeSet<(Nanos, IkeSpi)>| entries.first().map(|(at, _)| *at);
        let all = [&self.open_until, &self.answered_until, &self.held_until];
        all.into_iter().filter_map(first).min()
    }

    /// Removes the expired retransmission state of finished handshakes. Returns the half-open IKE
    /// SAs that have expired, which the caller must end.
    pub(crate) fn expire(&mut self, now: Nanos) -> Vec<IkeSpi> {
        while let Some((at, spi)) = self.answered_until.first().copied()
            && at <= now
        {
            self.forget(spi);
        }
        self.open_until.iter().take_while(|(at, _)| *at <= now).map(|(_, spi)| *spi).collect()
    }
}

impl HalfOpen {
    /// Returns the source address whose share of the table of half-open IKE SAs this SA uses once
    /// its peer has answered. The address of IKE_SA_INIT counts, because the peer could spoof the
    /// address of any later message.
    pub(crate) const fn source(&self) -> Source {
        Source::verified(self.remote.ip())
    }

    /// Returns an address of a half-open IKE SA's peer that is not spoofed: `sender` if it has the
    /// same IP address as the IKE_SA_INIT request, and otherwise that request's address and port.
    pub(crate) fn verified(&self, sender: SocketAddr) -> SocketAddr {
        if sender.ip() == self.remote.ip() { sender } else { self.remote }
    }

    /// Returns the user's name once EAP has succeeded.
    fn eap_user(&self) -> Option<&str> {
        Some(self.eap.as_ref()?.success()?.identity.as_str())
    }

    fn bytes(&self) -> usize {
        let first = self.eap.as_ref().map_or(0, |rounds| rounds.first.1.len());
        let intermediate = if self.suite.additional.is_some() { INTERMEDIATE_BYTES } else { 0 };
        OPEN_BYTES + self.request.len() + self.response.len() + intermediate + first
    }
}

impl Answered {
    fn bytes(&self) -> usize {
        ANSWERED_BYTES + self.answer.iter().map(Vec::len).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::IkeEncryption;
    use holdfast_crypto::{AeadAlgorithm, Group, PrfAlgorithm, SecretBytes};

    fn half_open(number: u64) -> HalfOpen {
        let key = || SecretBytes::new(vec![0; 32]);
        HalfOpen {
            spi_i: number,
            spi_r: IkeSpi(number),
            own: [198, 51, 100, 100].into(),
            remote: ([198, 51, 100, 10], 500).into(),
            request: number.to_be_bytes().repeat(50),
            response: vec![0; 400],
            nonce_i: Vec::new(),
            nonce_r: Vec::new(),
            suite: IkeSuite {
                encryption: IkeEncryption::Gcm(AeadAlgorithm::Aes256Gcm16),
                integrity: None,
                prf: PrfAlgorithm::HmacSha256,
                group: Group::Curve25519,
                additional: None,
            },
            keys: IkeKeys {
                d: key(),
                ai: key(),
                ar: key(),
                ei: key(),
                er: key(),
                pi: key(),
                pr: key(),
            },
            nat: Nat::default(),
            fragmentation: true,
            hashes: Hashes::NONE,
            fragments: None,
            iv_counter: IvCounter::default(),
            request_fingerprint: Some(Fingerprint::of(b"IKE_AUTH")),
            address_conflict_since: None,
            held: None,
            proof: None,
            intermediate: Intermediate::default(),
            opened_at: Nanos::ZERO,
            until: Nanos::ZERO,
            claimed: None,
            eap: None,
            computed: Computed::default(),
        }
    }

    /// Simulates 10,000 logins per second by peers that send nothing after IKE_AUTH.
    #[test]
    fn state_kept_for_finished_handshakes_never_blocks_new_half_open_sas() {
        let mut table = HalfOpenTable::new(2_000);
        for number in 1..=200_000 {
            let now = Nanos::from_us(100 * number);
            assert_eq!(table.expire(now), []);
            assert!(table.make_room(400), "peer {number}");
            table.insert(now, half_open(number), Source::UNVERIFIED);
            table.answer(now, IkeSpi(number), Vec::new());
        }
        assert!(table.bytes <= BYTES_MAX);
        assert!(table.answered.len() >= 100_000);
        let request = half_open(200_000).request;
        let again = table.seen(([198, 51, 100, 10], 500).into(), 200_000, &request);
        assert!(matches!(again, Some(Seen::Answered)));
        table.expire(Nanos::from_secs(60));
        assert_eq!((table.bytes, table.by_request.len(), table.deadline()), (0, 0, None));
    }

    #[test]
    fn large_ike_sa_init_requests_reach_the_half_open_memory_limit_sooner() {
        let mut table = HalfOpenTable::new(2_000);
        let long = 60_000;
        let mut number = 0;
        while table.make_room(long) {
            number += 1;
            let entry = HalfOpen { request: vec![0; long], ..half_open(number) };
            table.insert(Nanos::ZERO, entry, Source::UNVERIFIED);
        }
        assert!((500..=560).contains(&number), "{number}");
        table.answer(Nanos::ZERO, IkeSpi(1), vec![vec![7; 80]]);
        assert!(table.make_room(100));
        assert_eq!(table.refusal(IkeSpi(1), b"IKE_AUTH"), Some(&[vec![7; 80]][..]));
        assert_eq!(table.refusal(IkeSpi(1), b"something else"), None);
    }
}
