//! The inbound SA, which checks sequence numbers and decapsulates ESP packets (RFC 4303 section
//! 3.4).
//!
//! ```text
//!   sequence   0 ........... floor .............. right edge ...... volume limit .........
//!              a previous owner   | tracked by the          | new      | beyond the SA's
//!              may have accepted  | replay window           |          | volume lifetime
//!   result     Ambiguous, TooOld  | Replayed, TooOld, OK    | OK       | HorizonExceeded
//! ```

use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;

use holdfast_crypto::{AeadBurst, AeadKey, Engine};
use holdfast_packet::{Flow, FlowKey, IpFlow, Nanos};

use crate::SaId;
use crate::access::{ConnectionId, RejectionBudget};
use crate::esp::{Aad, NEXT_HEADER_NONE, SPI_AND_SEQUENCE_LEN, TRAILER_LEN};
use crate::parameters::SALT_LEN;
use crate::selector::{PairOfPrefixes, PairOfSelectors};
use crate::{
    ChildSaParameters, Cipher, CipherKind, DropReason, Encapsulation, EtmLayout, Limiter, Limits,
    Mode, PacketLayout, Replay, ReplayWindow, SaSlot, Selectors, Spi, Width,
};
pub use fast_path::{FastPathBatch, PlainPacket};

/// An inbound SA, owned by one worker.
///
/// Opening takes three steps, so that a worker can decrypt packets in batches:
/// 1. Call [`prepare`](Self::prepare) for each packet.
/// 2. Make a job for each packet with the SA's [`cipher`](Self::cipher), and run all jobs.
/// 3. Call [`finish`](Self::finish) for each packet.
#[derive(Debug)]
#[repr(C, align(64))]
pub struct InboundSa {
    // Fields used for every packet come first. The expanded key is behind a pointer.
    spi: Spi,
    salt: [u8; SALT_LEN],
    /// The highest sequence number that may have been used before this SA was installed here.
    /// Packets up to this number take the slow path.
    initial_edge: u64,
    volume_limit: u64,
    window: ReplayWindow,
    mode: Mode,
    width: Width,
    kind: CipherKind,
    /// Whether `limiter` is set. That field is in a cache line that most packets do not need.
    is_limited: bool,
    /// The IP versions for which the SA has its traffic selectors in the compact form that the fast
    /// path matches. This also says whether the IPv6 form in `pair_v6` is valid.
    v6: PairV6,
    packets: u64,
    bytes: u64,
    /// The fast-path form of the IPv4 selectors, if there is exactly one per side. Otherwise the
    /// full selector lists are searched.
    pair: Option<PairOfSelectors>,
    key: AeadKey,
    /// The fast-path form of the IPv6 selectors, in its own cache line.
    pair_v6: PairOfPrefixes,
    // These five are read only after the decryption.
    /// The highest sequence number that was authenticated without being accepted at once.
    authenticated: u64,
    connection: ConnectionId,
    /// The selectors of a tunnel to remote networks, which may contain addresses that belong to
    /// other peers.
    networks: Option<Box<Selectors>>,
    id: SaId,
    slot: SaSlot,
    // Rarely used fields.
    floor: u64,
    /// The inbound SA's traffic selectors. Empty for a tunnel to remote networks, whose selectors
    /// are in `networks` instead.
    selectors: Selectors,
    local_v4: Ipv4Addr,
    remote: IpAddr,
    encapsulation: Encapsulation,
    limiter: Option<Box<Limiter>>,
    rejections: RejectionBudget,
}

const _: () = assert!(std::mem::offset_of!(InboundSa, width) < 64);
const _: () = assert!(std::mem::offset_of!(InboundSa, packets) == 64);
const _: () = assert!(std::mem::offset_of!(InboundSa, pair_v6) == 128);
const _: () = assert!(std::mem::offset_of!(InboundSa, authenticated) == 192);

/// The IP versions for which an SA has its traffic selectors in the compact form that the fast path
/// matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PairV6 {
    /// The SA has no IPv6 traffic selectors in the compact form that the fast path matches.
    Missing,
    /// The SA has only IPv6 fast-path selectors, so packets are expected to be IPv6.
    Alone,
    /// The SA has fast-path selectors for both IPv4 and IPv6.
    DualStack,
}

impl InboundSa {
    /// Creates the inbound SA of a Child SA.
    ///
    /// `floor` is the highest sequence number that a previous owner may have accepted (0 for a new
    /// SA). `volume_limit` is the highest sequence number that the SA's volume lifetime allows.
    #[must_use]
    pub fn new(parameters: &ChildSaParameters, floor: u64, volume_limit: u64) -> Self {
        let (key, salt) = parameters.inbound_key.expand();
        let selectors = parameters.selectors.clone();
        let shares = !parameters.mode.is_transport() && selectors.has_remote_networks();
        let (selectors, networks) =
            if shares { (Selectors::default(), Some(selectors.into())) } else { (selectors, None) };
        let (pair, pair_v6) = (PairOfSelectors::of(&selectors), PairOfPrefixes::of(&selectors));
        Self {
            kind: CipherKind::of(&key),
            is_limited: false,
            v6: match (&pair, &pair_v6) {
                (_, None) => PairV6::Missing,
                (None, Some(_)) => PairV6::Alone,
                (Some(_), Some(_)) => PairV6::DualStack,
            },
            limiter: None,
            connection: ConnectionId::of(&parameters.connection),
            rejections: RejectionBudget::default(),
            spi: parameters.inbound_spi,
            salt,
            initial_edge: floor,
            volume_limit: volume_limit.max(floor),
            window: ReplayWindow::with_edge(parameters.window_packets, floor),
            width: Width::from_esn(parameters.esn),
            packets: 0,
            bytes: 0,
            authenticated: 0,
            floor,
            id: SaId::of(parameters),
            slot: parameters.inbound_spi.into(),
            pair,
            pair_v6: pair_v6.unwrap_or_default(),
            mode: parameters.mode,
            key,
            selectors,
            networks,
            local_v4: Self::v4_of(parameters.local),
            remote: parameters.remote,
            encapsulation: parameters.encapsulation,
        }
    }

    /// Returns the SA's slot in the lookup tables.
    #[must_use]
    #[inline]
    pub const fn slot(&self) -> SaSlot {
        self.slot
    }

    /// Sets the SA's slot in the lookup tables, before the SA is installed.
    pub const fn set_slot(&mut self, slot: SaSlot) {
        self.slot = slot;
    }

    /// Halves the memory used by the expanded key. Intended for use with more than
    /// [`FULL_SIZE_KEY_PAIRS_MAX`](crate::FULL_SIZE_KEY_PAIRS_MAX) SA pairs. See
    /// [`AeadKey::compact`].
    pub fn compact_key(&mut self) {
        self.key.compact();
    }

    /// Returns the SA's key, from which the jobs that decrypt its packets are made.
    #[must_use]
    #[inline]
    pub const fn cipher(&self) -> Cipher<'_> {
        Cipher { key: &self.key, salt: self.salt, width: self.width, kind: self.kind }
    }

    /// Returns whether the SA uses a cipher and a separate integrity algorithm instead of an AEAD.
    #[must_use]
    #[inline]
    pub fn has_separate_integrity(&self) -> bool {
        self.kind == CipherKind::Etm
    }

    fn layout(&self) -> EtmLayout {
        EtmLayout::of(self.cipher())
    }

    /// Returns whether the SA has a [rate limiter](Self::limiter).
    #[must_use]
    #[inline]
    pub const fn is_limited(&self) -> bool {
        self.is_limited
    }

    /// Sets the rate limits for traffic from the peer and resets the recorded usage.
    pub fn limit(&mut self, limits: Limits) {
        self.swap_limiter(&mut limits.limiter());
    }

    /// Swaps the SA's rate limiter for traffic from the peer with `other`, without allocating or
    /// freeing memory.
    pub fn swap_limiter(&mut self, other: &mut Option<Box<Limiter>>) {
        std::mem::swap(&mut self.limiter, other);
        self.is_limited = self.limiter.is_some();
    }

    /// Returns the rate limiter for traffic from the peer, if limits are set.
    #[inline]
    pub fn limiter(&mut self) -> Option<&mut Limiter> {
        self.limiter.as_deref_mut()
    }

    /// Returns the connection whose access rules apply to the SA.
    #[must_use]
    pub const fn connection(&self) -> ConnectionId {
        self.connection
    }

    /// Sets the connection whose access rules apply to this SA, after a configuration change has
    /// assigned its IKE SA to another connection.
    pub const fn set_connection(&mut self, connection: ConnectionId) {
        self.connection = connection;
    }

    /// Returns whether the peer may get another ICMP error about a packet that the access rules
    /// deny, and counts that error.
    pub fn may_reject(&mut self, now: Nanos) -> bool {
        self.rejections.take(now)
    }

    /// Changes the addresses and the encapsulation, like
    /// [`OutboundSa::redirect`](crate::OutboundSa::redirect).
    pub const fn redirect(&mut self, local: IpAddr, remote: IpAddr, encapsulation: Encapsulation) {
        self.local_v4 = Self::v4_of(local);
        (self.remote, self.encapsulation) = (remote, encapsulation);
    }

    /// Resets the SA to a replay window that is full up to `mark`, and to new bounds (`floor` and
    /// `volume_limit`) for acceptable sequence numbers. Clears the counters and keeps the key.
    pub fn restart(&mut self, floor: u64, mark: u64, volume_limit: u64) {
        (self.floor, self.initial_edge) = (floor, floor.max(mark));
        self.volume_limit = volume_limit.max(floor).max(mark);
        self.window.set_edge(mark);
        // A replay from below the floor is authentic, and must not lower the SA's mark.
        self.authenticated = mark;
        (self.packets, self.bytes) = (0, 0);
    }

    /// Runs the checks that are possible before decryption. Does not change the SA, because the
    /// packet may be forged.
    ///
    /// Sequence numbers at or below the floor or above the volume limit can pass this step.
    /// [`finish`](Self::finish) rejects them once it is known whether the packet is authentic.
    ///
    /// # Errors
    /// Returns [`DropReason::EspMalformed`], [`DropReason::UnknownSpi`] (the packet belongs to
    /// another SA), [`DropReason::Replayed`] or [`DropReason::TooOld`].
    pub fn prepare(&self, esp: &[u8]) -> Result<Opening, DropReason> {
        self.prepare_as(self.layout(), esp)
    }

    /// Runs the checks of [`prepare`](Self::prepare) with the `layout` of the SA's cipher, which the
    /// caller looks up once for all packets.
    ///
    /// # Errors
    /// Returns the same errors as `prepare`.
    #[inline(always)]
    pub fn prepare_as(&self, layout: impl PacketLayout, esp: &[u8]) -> Result<Opening, DropReason> {
        let numbers = esp.first_chunk().filter(|_| layout.is_valid_len(esp.len()));
        let [s0, s1, s2, s3, n0, n1, n2, n3] = *numbers.ok_or(DropReason::EspMalformed)?;
        let low = u32::from_be_bytes([n0, n1, n2, n3]);
        let sequence = self.check_sequence(u32::from_be_bytes([s0, s1, s2, s3]), low)?;
        Ok(Opening(Aad::new(self.spi, sequence, self.width)))
    }

    /// Checks an ESP packet against the SA's SPI and replay window, and returns the packet's full
    /// sequence number.
    #[inline]
    fn check_sequence(&self, spi: u32, sequence_low: u32) -> Result<u64, DropReason> {
        if spi != self.spi.get() {
            return Err(DropReason::UnknownSpi);
        }
        let sequence = self.sequence(sequence_low)?;
        // No sender uses sequence number 0, so it is never ambiguous.
        if sequence > self.initial_edge || sequence == 0 {
            self.window.check(sequence).map_err(refusal)?;
        } else {
            self.check_late_sequence(sequence)?;
        }
        Ok(sequence)
    }

    /// Checks, before decryption, an ESP sequence number that the peer may have used before this SA
    /// was installed on this member. A number that a previous owner may have accepted passes unless
    /// it is too old, and is rejected after authentication.
    #[cold]
    fn check_late_sequence(&self, sequence: u64) -> Result<(), DropReason> {
        if sequence > self.floor {
            return self.window.check(sequence).map_err(refusal);
        }
        if self.is_too_old_below_floor(sequence) { Err(DropReason::TooOld) } else { Ok(()) }
    }

    /// Completes the processing of an inbound ESP packet after its decryption job has run.
    /// `authentic` is the job's `ok` field.
    ///
    /// Updates the replay window, strips ESP and TFC padding, and checks the traffic selectors.
    ///
    /// # Errors
    /// Returns a [`DropReason`] if the packet is rejected, such as [`DropReason::NextHeader`] if
    /// the inner packet does not have the IP version of `F`. Everything after the SPI and sequence
    /// number is then zeroed.
    pub fn finish<F: IpFlow>(
        &mut self,
        opening: Opening,
        authentic: bool,
        esp: &mut [u8],
    ) -> Result<Opened<F>, DropReason> {
        let opened = self.accept(&opening, authentic).and_then(|()| {
            let layout = self.layout();
            let data = layout.encrypted(esp).ok_or(DropReason::EspMalformed)?;
            self.decapsulate(&opening, data, layout.header_len())
        });
        if opened.is_err()
            && let Some(refused) = esp.get_mut(SPI_AND_SEQUENCE_LEN..)
        {
            refused.fill(0);
        }
        opened
    }

    /// Returns whether a decrypted, authentic ESP packet tunnels IPv6.
    #[must_use]
    pub fn carries_v6(&self, esp: &[u8]) -> bool {
        !self.is_transport() && self.layout().names_v6(esp)
    }

    /// Checks, decrypts and decapsulates a single ESP packet that carries IPv4.
    ///
    /// # Errors
    /// Returns a [`DropReason`] if the packet is rejected. If the packet was decrypted, everything
    /// after the ESP header is zeroed.
    pub fn open(&mut self, esp: &mut [u8]) -> Result<Opened, DropReason> {
        let (opening, authentic) = self.open_first(esp)?;
        self.finish(opening, authentic, esp)
    }

    /// Checks, decrypts and decapsulates a single ESP packet that carries IPv4 or IPv6. Returns the
    /// inner packet's byte range and flow key.
    ///
    /// # Errors
    /// Returns a [`DropReason`] if the packet is rejected. If the packet was decrypted, everything
    /// after the ESP header is zeroed.
    pub fn open_either(&mut self, esp: &mut [u8]) -> Result<(Range<usize>, Flow), DropReason> {
        let (opening, authentic) = self.open_first(esp)?;
        if authentic && self.carries_v6(esp) {
            let opened = self.finish(opening, authentic, esp)?;
            return Ok((opened.inner, Flow::V6(opened.flow)));
        }
        let opened = self.finish(opening, authentic, esp)?;
        Ok((opened.inner, Flow::V4(opened.flow)))
    }

    /// Runs the checks before decryption on a single ESP packet, and decrypts it. Also returns
    /// whether the packet is authentic.
    fn open_first(&self, esp: &mut [u8]) -> Result<(Opening, bool), DropReason> {
        let opening = self.prepare(esp)?;
        if self.has_separate_integrity() {
            let job = self.cipher().etm_job(opening.sequence(), esp);
            let mut one = [job.ok_or(DropReason::EspMalformed)?];
            Engine.open_etm(&mut one);
            let authentic = one.iter().all(|packet| packet.ok);
            return Ok((opening, authentic));
        }
        let job = self.cipher().open_job(&opening, esp).ok_or(DropReason::EspMalformed)?;
        let authentic = job.key.open_one(&job.nonce, job.aad, job.data, job.tag).is_ok();
        Ok((opening, authentic))
    }

    /// Sets the highest sequence number that the SA accepts.
    pub fn set_volume_limit(&mut self, volume_limit: u64) {
        self.volume_limit = volume_limit.max(self.initial_edge);
    }

    /// Returns the identifier under which the SA's highest sequence number is replicated.
    #[must_use]
    pub const fn id(&self) -> SaId {
        self.id
    }

    /// Notes an authentic packet that is not accepted yet, and returns the highest number so noted.
    #[inline]
    pub fn note_authenticated(&mut self, sequence: u64) -> u64 {
        self.authenticated = self.authenticated.max(sequence);
        self.authenticated
    }

    /// Returns the highest accepted sequence number. If no packet has been accepted, returns the
    /// highest number that a previous owner may have accepted.
    #[must_use]
    pub const fn right_edge(&self) -> u64 {
        self.window.right_edge()
    }

    /// Returns the inbound SA's volume limit: the highest ESP sequence number that it may accept.
    #[must_use]
    pub const fn volume_limit(&self) -> u64 {
        self.volume_limit
    }

    /// Returns the floor: the highest sequence number that a previous owner may have accepted.
    #[must_use]
    pub const fn floor(&self) -> u64 {
        self.floor
    }

    /// Returns the highest sequence number of any authentic packet, even one that was dropped or
    /// still waits. Without any authentic packet, returns the highest number that a previous owner
    /// may have accepted.
    #[must_use]
    pub const fn highest_authenticated(&self) -> u64 {
        if self.authenticated > self.right_edge() { self.authenticated } else { self.right_edge() }
    }

    /// Prefetches the fields that [`prepare`](Self::prepare) and [`finish`](Self::finish) read. A
    /// worker calls this for every packet of a burst before processing the burst, so that the cache
    /// misses overlap.
    #[inline]
    pub fn prefetch(&self) {
        holdfast_crypto::prefetch(self, 2);
        holdfast_crypto::prefetch(&self.authenticated, 1);
    }

    /// Prefetches what only SAs with IPv6 selectors or with other ciphers than AES-GCM need. Call this
    /// after [`prefetch`](Self::prefetch) has loaded the SA itself.
    #[inline]
    pub fn prefetch_rest(&self) {
        if self.v6 == PairV6::Alone {
            holdfast_crypto::prefetch(&self.pair_v6, 1);
        }
        self.cipher().prefetch_description();
    }

    /// Returns the inbound SA's SPI, which was chosen locally.
    #[must_use]
    pub const fn spi(&self) -> Spi {
        self.spi
    }

    /// Returns the traffic selectors that decapsulated packets must match. See also
    /// [`networks`](Self::networks).
    #[must_use]
    pub fn selectors(&self) -> &Selectors {
        self.networks().unwrap_or(&self.selectors)
    }

    /// Returns the selectors if the SA is a tunnel to remote networks.
    ///
    /// These networks may contain addresses that belong to other peers, so the caller of
    /// [`finish`](Self::finish) must check which peer owns each packet's source address, and the
    /// flow that an ICMP error quotes.
    #[must_use]
    pub fn networks(&self) -> Option<&Selectors> {
        self.networks.as_deref()
    }

    const fn v4_of(address: IpAddr) -> Ipv4Addr {
        if let IpAddr::V4(address) = address { address } else { Ipv4Addr::UNSPECIFIED }
    }

    /// Returns the local tunnel endpoint, or 0.0.0.0 for a tunnel over IPv6.
    #[must_use]
    pub const fn local_v4(&self) -> Ipv4Addr {
        self.local_v4
    }

    /// Returns the peer's tunnel endpoint.
    #[must_use]
    pub const fn remote(&self) -> IpAddr {
        self.remote
    }

    /// Returns the encapsulation: plain ESP, or UDP with its ports.
    #[must_use]
    pub const fn encapsulation(&self) -> Encapsulation {
        self.encapsulation
    }

    /// Returns the number of packets that passed the integrity and replay checks.
    #[must_use]
    pub const fn packets(&self) -> u64 {
        self.packets
    }

    /// Returns the number of packets that the peer has sent since this SA was installed here but
    /// that have not been accepted. They are either lost or delayed.
    #[must_use]
    pub const fn missing(&self) -> u64 {
        let sent = self.right_edge().saturating_sub(self.initial_edge);
        sent.saturating_sub(self.packets)
    }

    /// Returns the total length of the delivered inner packets, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the full ESP sequence number for the low 32 bits that a packet carries.
    #[inline]
    fn sequence(&self, low: u32) -> Result<u64, DropReason> {
        match self.width {
            Width::Bits32 => Ok(u64::from(low)),
            // Choose the number nearest to the right edge, instead of applying RFC 4303 appendix
            // A2.2 with the actual window size. To the right of the window, both methods agree for
            // jumps of up to 2^31. To the left, this method distinguishes an old packet from a
            // forged one. Also, after a failover the real number may be more than one window below
            // the edge.
            Width::Esn => self.window.infer_nearest(low).ok_or(DropReason::TooOld),
        }
    }

    /// Returns whether a sequence number that a previous owner may have accepted (at or below the
    /// floor) can be dropped as too old without decryption: the replay window's right edge has
    /// passed the floor, and the number is outside the window.
    #[inline]
    fn is_too_old_below_floor(&self, sequence: u64) -> bool {
        let edge = self.window.right_edge();
        edge > self.floor && edge - sequence >= self.window.packets()
    }

    #[inline]
    fn accept(&mut self, opening: &Opening, authentic: bool) -> Result<(), DropReason> {
        if !authentic {
            return Err(DropReason::IcvMismatch);
        }
        if opening.sequence() > self.volume_limit {
            self.note_authenticated(opening.sequence());
            return Err(DropReason::HorizonExceeded);
        }
        if opening.sequence() <= self.floor {
            return Err(DropReason::Ambiguous);
        }
        self.window.accept(opening.sequence()).map_err(refusal)?;
        self.packets += 1;
        Ok(())
    }

    /// Validates and locates the inner packet in the decrypted `data`, which begins at offset
    /// `start` in the ESP packet.
    #[inline]
    fn decapsulate<F: IpFlow>(
        &mut self,
        opening: &Opening,
        data: &[u8],
        start: usize,
    ) -> Result<Opened<F>, DropReason> {
        let (payload, next_header) = split_trailer(data)?;
        if next_header != F::PROTOCOL {
            return Err(DropReason::NextHeader);
        }
        let packet = F::view(payload).map_err(|_| DropReason::InnerMalformed)?;
        let flow = F::of(&packet).ok_or(DropReason::InnerMalformed)?;
        if !self.allows(&flow, &packet) {
            return Err(DropReason::SelectorMismatch);
        }
        // The inner header gives the packet's length. Any remaining bytes are TFC padding (RFC 4303
        // section 2.7).
        let inner_len = F::total_len(&packet);
        self.bytes += inner_len as u64;
        let inner = start..start + inner_len;
        Ok(Opened { inner, flow, sequence: opening.sequence() })
    }

    /// Returns the IPv6 fast-path selectors, if each side has exactly one prefix.
    #[inline]
    fn pair_v6(&self) -> Option<&PairOfPrefixes> {
        if self.v6 == PairV6::Missing { None } else { Some(&self.pair_v6) }
    }

    /// Returns whether a flow from the peer matches the SA's selectors.
    #[must_use]
    #[inline]
    pub fn selects<F: IpFlow>(&self, flow: &F) -> bool {
        match (&self.pair, flow.as_v4()) {
            (Some(pair), Some(flow)) => pair.matches_inbound(flow),
            _ => self.selectors().matches_inbound(flow),
        }
    }

    /// Returns whether a decapsulated packet matches the selectors (RFC 4301 section 5.2, step 4).
    ///
    /// An ICMP error matches only if replies to the packet that it quotes would match (section 6.2).
    /// Its receiver acts on the quote, and its source may be any router on the peer's side. An error
    /// from within [`networks`](Self::networks) may be about another SA of the peer, so the caller
    /// checks that quote.
    #[inline]
    fn allows<F: IpFlow>(&self, flow: &F, packet: &F::View<'_>) -> bool {
        let selected = |flow: &F| self.selects(flow);
        if F::is_icmp_error(packet) {
            return F::reply_key_of_icmp_error(packet).is_some_and(|answers| {
                selected(&answers) || self.networks.is_some() && selected(flow)
            });
        }
        selected(flow)
    }
}

/// Strips the ESP padding and trailer from the decrypted `data`. Returns the payload and the Next
/// Header value.
#[inline]
fn split_trailer(data: &[u8]) -> Result<(&[u8], u8), DropReason> {
    let (rest, &[pad_len, next_header]) =
        data.split_last_chunk::<TRAILER_LEN>().ok_or(DropReason::EspMalformed)?;
    if next_header == NEXT_HEADER_NONE {
        return Err(DropReason::DummyPacket);
    }
    let (payload, padding) = rest
        .len()
        .checked_sub(usize::from(pad_len))
        .and_then(|payload_len| rest.split_at_checked(payload_len))
        .ok_or(DropReason::BadPadding)?;
    // The receiver should inspect the padding if its contents are specified (RFC 4303 section 2.4).
    if padding.iter().zip(1..).any(|(&byte, expected): (&u8, u8)| byte != expected) {
        return Err(DropReason::BadPadding);
    }
    Ok((payload, next_header))
}

const fn refusal(replay: Replay) -> DropReason {
    match replay {
        Replay::Seen => DropReason::Replayed,
        Replay::TooOld => DropReason::TooOld,
    }
}

/// The state of a received ESP packet between its checks before decryption and its checks after
/// decryption.
#[derive(Debug)]
pub struct Opening(pub(crate) Aad);

impl Opening {
    /// Returns the packet's sequence number, which can only be trusted if the packet is authentic.
    #[must_use]
    #[inline]
    pub fn sequence(&self) -> u64 {
        self.0.sequence()
    }
}

/// A decrypted packet that is authentic, not replayed, well-formed and allowed by its SA's
/// selectors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened<F = FlowKey> {
    /// The byte range of the inner packet within the ESP packet.
    pub inner: Range<usize>,
    /// The inner packet's flow key.
    pub flow: F,
    /// The ESP sequence number.
    pub sequence: u64,
}

mod fast_path;
#[cfg(test)]
mod tests;
mod transport;
