//! The inbound SA: which numbers are acceptable, and the inner packet out of the ESP packet
//! (RFC 4303 section 3.4).
//!
//! ```text
//!   numbers    0 ........... floor .............. right edge ......... horizon ...........
//!              a predecessor may  | accepted by us, as the  | ours to  | authentic perhaps,
//!              have accepted them | replay window tells     | accept   | but not committed
//!   verdict    Ambiguous, TooOld  | Replayed, TooOld, fine  | fine     | HorizonExceeded
//! ```

use std::net::IpAddr;
use std::ops::Range;

use holdfast_crypto::{AeadBurst, AeadKey, Engine, OpenJob};
use holdfast_packet::{Flow, FlowKey, IpFlow};

use crate::care::Care;
use crate::esp::{self, Aad, ESP_HEADER_LEN, Fields, NEXT_HEADER_NONE, TRAILER_LEN};
use crate::parameters::SALT_LEN;
use crate::selector::{PairOfPrefixes, PairOfSelectors};
use crate::{
    ChildSaParameters, DropReason, Encapsulation, Limiter, Limits, Mode, Replay, ReplayEdge,
    ReplayWindow, Selectors, Spi, Width,
};
pub use usual::{AeadShape, ComposedShape, OpenedUsual, Shape, TransportShape, UsualRun};

/// One inbound SA on the worker that owns it.
///
/// Opening takes three steps, so that a worker can have many packets decrypted in one go:
/// [`prepare`](Self::prepare) each packet, collect an [`Opening::job`] for each, run
/// [`AeadBurst::open`](holdfast_crypto::AeadBurst::open) over all, [`finish`](Self::finish) each.
#[derive(Debug)]
#[repr(C, align(64))]
pub struct InboundSa {
    // What each packet touches comes first; the window's bitmap and the expanded key are behind pointers.
    spi: Spi,
    salt: [u8; SALT_LEN],
    /// The highest number that may have been used before this SA was here. Packets up to there need a closer look.
    begun_at: u64,
    horizon: u64,
    window: ReplayWindow,
    width: Width,
    mode: Mode,
    care: Care,
    /// Whether `pair_v6` says anything.
    v6: PairV6,
    packets: u64,
    bytes: u64,
    /// The selectors, when there is one for each side; else they are looked up in `selectors`.
    pair: Option<PairOfSelectors>,
    key: AeadKey,
    /// The same for IPv6, in a line of its own.
    pair_v6: PairOfPrefixes,
    // What hardly a packet touches.
    above_horizon: u64,
    floor: u64,
    /// Packets accepted with numbers up to `begun_at`: late ones.
    from_before: u64,
    /// Empty where `networks` has them.
    selectors: Selectors,
    /// The selectors of a tunnel to whole networks, in which others may have addresses of their own.
    networks: Option<Box<Selectors>>,
    local: IpAddr,
    remote: IpAddr,
    encapsulation: Encapsulation,
    limiter: Option<Box<Limiter>>,
}

const _: () = assert!(std::mem::offset_of!(InboundSa, width) < 64);
const _: () = assert!(std::mem::offset_of!(InboundSa, packets) == 64);
const _: () = assert!(std::mem::offset_of!(InboundSa, pair_v6) == 128);

/// Which selectors an SA has as pairs for one look.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PairV6 {
    /// None of IPv6.
    Missing,
    /// Those of IPv6 only, so that all packets are of that.
    Alone,
    /// Those of both versions.
    BesideV4,
}

impl InboundSa {
    /// The SA of a pair that receives. Numbers at or below `floor` may have been accepted by a
    /// predecessor (0 for a new SA); numbers above `horizon` are not committed.
    #[must_use]
    pub fn new(parameters: &ChildSaParameters, floor: u64, horizon: u64) -> Self {
        Self::resume(parameters, floor, &ReplayEdge::at(floor), horizon)
    }

    /// The SA of a pair that receives, with exactly the replay window that its predecessor ended with. `floor` and
    /// `horizon` are those of [`new`](Self::new).
    #[must_use]
    pub fn resume(
        parameters: &ChildSaParameters,
        floor: u64,
        edge: &ReplayEdge,
        horizon: u64,
    ) -> Self {
        let (key, salt) = parameters.inbound_key.expand();
        let selectors = parameters.selectors.clone();
        let shares = !parameters.mode.is_transport() && selectors.has_remote_networks();
        let (selectors, networks) =
            if shares { (Selectors::default(), Some(selectors.into())) } else { (selectors, None) };
        let (pair, pair_v6) = (PairOfSelectors::of(&selectors), PairOfPrefixes::of(&selectors));
        Self {
            care: Care::of(&key, parameters.mode, false),
            v6: match (&pair, &pair_v6) {
                (_, None) => PairV6::Missing,
                (None, Some(_)) => PairV6::Alone,
                (Some(_), Some(_)) => PairV6::BesideV4,
            },
            limiter: None,
            spi: parameters.inbound_spi,
            salt,
            begun_at: floor.max(edge.right_edge),
            horizon: horizon.max(floor).max(edge.right_edge),
            window: ReplayWindow::resume(parameters.window_packets, edge),
            width: Width::from_esn(parameters.esn),
            packets: 0,
            bytes: 0,
            above_horizon: 0,
            floor,
            from_before: 0,
            pair,
            pair_v6: pair_v6.unwrap_or_default(),
            mode: parameters.mode,
            key,
            selectors,
            networks,
            local: parameters.local,
            remote: parameters.remote,
            encapsulation: parameters.encapsulation,
        }
    }

    /// Keeps its key in half the room, for an SA among more than [`WHOLE_KEY_PAIRS`](crate::WHOLE_KEY_PAIRS) pairs; see
    /// [`AeadKey::halve`].
    pub fn halve_key(&mut self) {
        self.key.halve();
    }

    /// Whether it has neither separate integrity nor transport mode nor limits: then its packets need no closer look.
    #[must_use]
    #[inline]
    pub const fn is_usual(&self) -> bool {
        matches!(self.care, Care::Usual)
    }

    /// Whether separate integrity is all that is not [usual](Self::is_usual) about it.
    #[must_use]
    #[inline]
    pub fn is_only_composed(&self) -> bool {
        self.care == Care::Composed
    }

    /// Whether transport mode is all that is not [usual](Self::is_usual) about it, without a NAT in between.
    #[must_use]
    #[inline]
    pub fn is_only_transport(&self) -> bool {
        self.care == Care::Transport
            && self.mode == Mode::Transport { checksum_change: 0 }
            && self.encapsulation == Encapsulation::Esp
    }

    /// Limits what the peer may send, from nothing used on.
    pub fn limit(&mut self, limits: Limits) {
        self.limiter = (!limits.are_none()).then(|| Box::new(Limiter::new(limits)));
        self.care = Care::of(&self.key, self.mode, self.limiter.is_some());
    }

    /// What limits the peer, if anything does.
    pub fn limiter(&mut self) -> Option<&mut Limiter> {
        self.limiter.as_deref_mut()
    }

    /// The peer is at this address now, as [`OutboundSa::redirect`](crate::OutboundSa::redirect) is told.
    pub const fn redirect(&mut self, remote: IpAddr, encapsulation: Encapsulation) {
        (self.remote, self.encapsulation) = (remote, encapsulation);
    }

    /// As if it had been made anew with these numbers: forgets every packet, keeps the key.
    pub fn restart(&mut self, floor: u64, edge: &ReplayEdge, horizon: u64) {
        (self.floor, self.begun_at) = (floor, floor.max(edge.right_edge));
        self.horizon = horizon.max(floor).max(edge.right_edge);
        self.window.restart(edge);
        (self.packets, self.bytes, self.above_horizon, self.from_before) = (0, 0, 0, 0);
    }

    /// Judges a received packet as far as that goes without decrypting it. Changes nothing: it may
    /// be forged. Numbers that are only *perhaps* bad (ambiguous, or above the horizon) pass here
    /// and are refused by [`finish`](Self::finish), which knows whether the packet is authentic.
    ///
    /// # Errors
    /// [`DropReason::EspMalformed`], [`DropReason::UnknownSpi`] (the packet is another SA's),
    /// [`DropReason::Replayed`], [`DropReason::TooOld`].
    #[inline]
    pub fn prepare(&self, esp: &[u8]) -> Result<Opening, DropReason> {
        let fields = Fields::parse(esp).ok_or(DropReason::EspMalformed)?;
        let sequence = self.judge(fields.spi, fields.sequence_low)?;
        Ok(Opening(Aad::new(self.spi, sequence, self.width)))
    }

    /// The number of a packet that is worth a look.
    #[inline]
    fn judge(&self, spi: u32, sequence_low: u32) -> Result<u64, DropReason> {
        if spi != self.spi.get() {
            return Err(DropReason::UnknownSpi);
        }
        let sequence = self.sequence(sequence_low)?;
        // No sender uses number 0, so there is nothing ambiguous about it.
        if sequence > self.begun_at || sequence == 0 {
            self.window.check(sequence).map_err(refusal)?;
        } else {
            self.judge_late(sequence)?;
        }
        Ok(sequence)
    }

    /// Judges a number that may have been used before this SA was here. One that is only perhaps bad passes.
    #[cold]
    fn judge_late(&self, sequence: u64) -> Result<(), DropReason> {
        if sequence > self.floor {
            return self.window.check(sequence).map_err(refusal);
        }
        if self.has_left_the_floor(sequence) { Err(DropReason::TooOld) } else { Ok(()) }
    }

    /// Judges a packet whose job has run; `authentic` is the job's `ok`. Moves the replay window,
    /// strips padding (also the one behind the inner packet) and checks the selectors.
    ///
    /// # Errors
    /// A [`DropReason`]; everything behind the ESP header has then been zeroed.
    #[inline]
    pub fn finish(
        &mut self,
        opening: Opening,
        authentic: bool,
        esp: &mut [u8],
    ) -> Result<Opened, DropReason> {
        let judged = self.accept(&opening, authentic).and_then(|()| {
            let data = esp::encrypted(esp).ok_or(DropReason::EspMalformed)?;
            self.decapsulate(&opening, data, ESP_HEADER_LEN)
        });
        if judged.is_err()
            && let Some(refused) = esp.get_mut(ESP_HEADER_LEN..)
        {
            refused.fill(0);
        }
        judged
    }

    /// All three steps for a single IPv4 packet.
    ///
    /// # Errors
    /// A [`DropReason`]; if the packet was decrypted, everything behind the ESP header has then been zeroed.
    pub fn open(&mut self, esp: &mut [u8]) -> Result<Opened, DropReason> {
        let (opening, authentic) = self.open_first(esp)?;
        self.finish_v4(opening, authentic, esp)
    }

    /// All three steps for a single packet of either version of IP: where the inner packet is, and its flow.
    ///
    /// # Errors
    /// A [`DropReason`]; if the packet was decrypted, everything behind the ESP header has then been zeroed.
    pub fn open_either(&mut self, esp: &mut [u8]) -> Result<(Range<usize>, Flow), DropReason> {
        let (opening, authentic) = self.open_first(esp)?;
        if authentic && self.carries_v6(esp) {
            let opened = self.finish_any(opening, authentic, esp)?;
            return Ok((opened.inner, Flow::V6(opened.flow)));
        }
        let opened = self.finish_v4(opening, authentic, esp)?;
        Ok((opened.inner, Flow::V4(opened.flow)))
    }

    /// The last step for an IPv4 packet, as a worker takes it.
    fn finish_v4(
        &mut self,
        opening: Opening,
        authentic: bool,
        esp: &mut [u8],
    ) -> Result<Opened, DropReason> {
        if self.has_separate_integrity() {
            self.finish_any(opening, authentic, esp)
        } else {
            self.finish(opening, authentic, esp)
        }
    }

    /// The first two steps for a single packet, and whether it is authentic.
    fn open_first(&self, esp: &mut [u8]) -> Result<(Opening, bool), DropReason> {
        if self.has_separate_integrity() {
            let opening = self.prepare_separate(ComposedShape::of(self), esp)?;
            let mut one = [opening.composed(self, esp).ok_or(DropReason::EspMalformed)?];
            Engine.open_composed(&mut one);
            let authentic = one.iter().all(|packet| packet.ok);
            return Ok((opening, authentic));
        }
        let opening = self.prepare(esp)?;
        let job = opening.job(self, esp).ok_or(DropReason::EspMalformed)?;
        let authentic = job.key.open_one(&job.nonce, job.aad, job.data, job.tag).is_ok();
        Ok((opening, authentic))
    }

    /// Raises the horizon to a committed one; it never sinks.
    pub fn extend_horizon(&mut self, horizon: u64) {
        self.horizon = self.horizon.max(horizon);
    }

    /// An authentic packet had this number, which is above the horizon: it counts as
    /// [authenticated](Self::highest_authenticated).
    pub fn note_ahead(&mut self, sequence: u64) {
        self.above_horizon = self.above_horizon.max(sequence);
    }

    /// The highest number accepted, or the floor while there is none.
    #[must_use]
    pub const fn right_edge(&self) -> u64 {
        self.window.right_edge()
    }

    /// What was accepted, exactly, for a successor to carry on with.
    #[must_use]
    pub fn replay_edge(&self) -> ReplayEdge {
        self.window.export()
    }

    /// The highest number that may be accepted.
    #[must_use]
    pub const fn horizon(&self) -> u64 {
        self.horizon
    }

    /// The highest number a predecessor may have accepted.
    #[must_use]
    pub const fn floor(&self) -> u64 {
        self.floor
    }

    /// The highest number an authentic packet had, accepted or above the horizon; the floor while
    /// there is none. A peer that jumped ahead gets through once the horizon has been raised to
    /// this.
    #[must_use]
    pub const fn highest_authenticated(&self) -> u64 {
        if self.above_horizon > self.right_edge() { self.above_horizon } else { self.right_edge() }
    }

    /// The expanded key.
    #[must_use]
    pub const fn key(&self) -> &AeadKey {
        &self.key
    }

    /// Asks for what [`prepare`](Self::prepare) and [`finish`](Self::finish) will read of the SA itself, so that
    /// the misses of many SAs overlap: a worker calls this for all packets of a burst before it begins.
    #[inline]
    pub fn prefetch(&self) {
        holdfast_crypto::prefetch(self, 2);
    }

    /// Asks for the replay window, once [`prefetch`](Self::prefetch) has brought the SA itself.
    #[inline]
    pub fn prefetch_behind(&self) {
        if self.v6 == PairV6::Alone {
            holdfast_crypto::prefetch(&self.pair_v6, 1);
        }
        self.window.prefetch();
    }

    /// Asks for what a short packet needs of the key; see [`AeadKey::approach`].
    #[inline]
    pub fn approach_key(&self) {
        self.key.approach();
    }

    /// The SPI we gave this SA.
    #[must_use]
    pub const fn spi(&self) -> Spi {
        self.spi
    }

    /// Traffic that may come out of this SA; see [`networks`](Self::networks).
    #[must_use]
    pub fn selectors(&self) -> &Selectors {
        self.networks().unwrap_or(&self.selectors)
    }

    /// The selectors of a tunnel to whole networks. Others may have addresses of their own in these: whoever
    /// [finishes](Self::finish) packets is to ask whose their sources are.
    #[must_use]
    pub fn networks(&self) -> Option<&Selectors> {
        self.networks.as_deref()
    }

    /// Our tunnel end.
    #[must_use]
    pub const fn local(&self) -> IpAddr {
        self.local
    }

    /// The peer's tunnel end.
    #[must_use]
    pub const fn remote(&self) -> IpAddr {
        self.remote
    }

    /// Whether ESP packets come in UDP, and between which ports.
    #[must_use]
    pub const fn encapsulation(&self) -> Encapsulation {
        self.encapsulation
    }

    /// Packets accepted as authentic and new.
    #[must_use]
    pub const fn packets(&self) -> u64 {
        self.packets
    }

    /// Packets that the peer sent since this SA is here and that were not accepted: lost on their way, or late
    /// and to come yet.
    #[must_use]
    pub const fn missing(&self) -> u64 {
        let sent = self.right_edge().saturating_sub(self.begun_at);
        sent.saturating_sub(self.packets.saturating_sub(self.from_before))
    }

    /// Octets of the inner packets that were delivered.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number behind the 32 bits on the wire.
    #[inline]
    fn sequence(&self, low: u32) -> Result<u64, DropReason> {
        match self.width {
            Width::Bits32 => Ok(u64::from(low)),
            // The number nearest to the edge rather than RFC 4303 appendix A2.2 with the window's
            // own size: right of the window both agree up to a jump of 2^31, which no horizon
            // allows; left of it, an old packet is told from a forged one, and after a takeover the
            // true number may be further below the edge than the window is wide.
            Width::Esn => self.window.infer_nearest(low).ok_or(DropReason::TooOld),
        }
    }

    /// Whether a number at or below the floor needs no second look: the peer has long passed the
    /// floor.
    #[inline]
    fn has_left_the_floor(&self, sequence: u64) -> bool {
        let edge = self.window.right_edge();
        edge > self.floor && edge - sequence >= self.window.packets()
    }

    #[inline]
    fn accept(&mut self, opening: &Opening, authentic: bool) -> Result<(), DropReason> {
        if !authentic {
            return Err(DropReason::IcvMismatch);
        }
        if opening.sequence() > self.horizon {
            self.note_ahead(opening.sequence());
            return Err(DropReason::HorizonExceeded);
        }
        if opening.sequence() <= self.floor {
            return Err(DropReason::Ambiguous);
        }
        self.window.accept(opening.sequence()).map_err(refusal)?;
        self.packets += 1;
        self.from_before += u64::from(opening.sequence() <= self.begun_at);
        Ok(())
    }

    /// The inner packet in what was encrypted, which begins `start` octets into the ESP packet.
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
        // The inner header says where the packet ends; what follows hides its length
        // (RFC 4303 section 2.7).
        let inner_len = F::total_len(&packet);
        self.bytes += inner_len as u64;
        let inner = start..start + inner_len;
        Ok(Opened { inner, flow, sequence: opening.sequence() })
    }

    /// The selectors of IPv6, when there is one prefix for each side.
    #[inline]
    fn pair_v6(&self) -> Option<&PairOfPrefixes> {
        if self.v6 == PairV6::Missing { None } else { Some(&self.pair_v6) }
    }

    /// Whether a packet of this flow may come out of the SA (RFC 4301 section 5.2, step 4). An ICMP error may too
    /// where answers to the packet it is about may (section 6.2).
    #[inline]
    fn allows<F: IpFlow>(&self, flow: &F, packet: &F::View<'_>) -> bool {
        let selected = |flow: &F| match (&self.pair, flow.as_v4()) {
            (Some(pair), Some(flow)) => pair.matches_inbound(flow),
            _ => self.selectors().matches_inbound(flow),
        };
        selected(flow) || F::of_answers(packet).is_some_and(|answers| selected(&answers))
    }
}

/// The payload without padding, pad length and next header, and that next header.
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
    // RFC 4303 section 2.4: the receiver should inspect the padding where its contents are
    // prescribed.
    if padding.iter().zip(1..).any(|(&octet, expected): (&u8, u8)| octet != expected) {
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

/// A packet between being received and being judged.
#[derive(Debug)]
pub struct Opening(Aad);

impl Opening {
    /// The packet's sequence number, if it is authentic.
    #[must_use]
    #[inline]
    pub fn sequence(&self) -> u64 {
        self.0.sequence()
    }

    /// What the AEAD has to do. `esp` is the whole ESP packet that `sa` prepared; `None` when it is
    /// too short to be that.
    #[inline]
    #[must_use]
    pub fn job<'a>(&'a self, sa: &'a InboundSa, esp: &'a mut [u8]) -> Option<OpenJob<'a>> {
        let (iv, data, tag) = esp::split_mut(esp)?;
        Some(OpenJob {
            key: &sa.key,
            nonce: esp::nonce(sa.salt, *iv),
            aad: self.0.octets(),
            data,
            tag,
            ok: false,
        })
    }
}

/// An authentic, new, well-formed packet that its SA allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened<F = FlowKey> {
    /// Where the inner packet is in the ESP packet.
    pub inner: Range<usize>,
    /// What connection it belongs to.
    pub flow: F,
    /// Its sequence number.
    pub sequence: u64,
}

mod ipv6;
mod separate_integrity;
#[cfg(test)]
mod tests;
mod transport;
mod usual;
