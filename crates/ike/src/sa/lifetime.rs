//! The rekey and expiry times of SAs (RFC 7296 section 2.8).

use holdfast_crypto::Random;
use holdfast_packet::Nanos;
use rand_core::Rng;

use crate::persist::record::{Read, RecordReader, RecordWriter};

/// The rekey and expiry timers of an IKE SA. Each timer fires once. By default, neither is set.
#[derive(Debug, Default)]
pub(crate) struct Lifetime {
    /// The time at which we rekey the IKE SA, or delete it if it has been replaced.
    rekey_at: Option<Nanos>,
    /// The time after which the IKE SA must not be used.
    expire_at: Option<Nanos>,
}

impl Lifetime {
    /// Starts an SA lifetime of `lifetime_s` seconds, or an unlimited one for 0.
    pub(crate) fn start(random: &mut Random, now: Nanos, lifetime_s: u32) -> Self {
        let (rekey_at, expire_at) = lifetime(random, now, lifetime_s);
        Self { rekey_at, expire_at }
    }

    /// Returns the timers of a replaced IKE SA, which does not expire but is deleted at
    /// `delete_at`.
    pub(crate) const fn replaced(delete_at: Nanos) -> Self {
        Self { rekey_at: Some(delete_at), expire_at: None }
    }

    /// Sets the time of an IKE SA's next rekey attempt, or of its deletion if it has already been
    /// replaced. The expiry time is unchanged.
    pub(crate) const fn schedule_rekey(&mut self, at: Nanos) {
        self.rekey_at = Some(at);
    }

    pub(crate) const fn cancel_rekey(&mut self) {
        self.rekey_at = None;
    }

    pub(crate) const fn rekey_at(&self) -> Option<Nanos> {
        self.rekey_at
    }

    pub(crate) const fn is_rekey_scheduled(&self) -> bool {
        self.rekey_at.is_some()
    }

    /// Makes the IKE SA expire now, even if its lifetime was unlimited.
    pub(super) const fn expire(&mut self, now: Nanos) {
        self.expire_at = Some(now);
    }

    /// Postpones the IKE SA's expiry to `end` if it would expire earlier.
    pub(crate) fn extend_to(&mut self, end: Nanos) {
        self.expire_at = self.expire_at.map(|at| at.max(end));
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        [self.rekey_at, self.expire_at].into_iter().flatten().min()
    }

    /// Returns whether the IKE SA's expiry is due, and clears the timer if so.
    pub(crate) fn take_due_expiry(&mut self, now: Nanos) -> bool {
        self.expire_at.take_if(|at| *at <= now).is_some()
    }

    /// Returns whether the IKE SA's rekey is due, and clears the timer if so.
    pub(crate) fn take_due_rekey(&mut self, now: Nanos) -> bool {
        self.rekey_at.take_if(|at| *at <= now).is_some()
    }

    pub(crate) fn write(&self, out: &mut RecordWriter, is_rekey_queued: bool) {
        out.rekey_time(self.rekey_at, is_rekey_queued);
        out.deadline(self.expire_at);
    }

    pub(crate) fn read(input: &mut RecordReader<'_>) -> Read<Self> {
        Ok(Self { rekey_at: input.deadline()?, expire_at: input.deadline()? })
    }
}

/// Returns the rekey time and the expiry time of an SA that is created now. The rekey is due at 90%
/// of the lifetime, minus a random jitter of up to 10% so that not all SAs are due at once
/// (RFC 7296 section 2.8).
pub(crate) fn lifetime(
    random: &mut Random,
    now: Nanos,
    lifetime_s: u32,
) -> (Option<Nanos>, Option<Nanos>) {
    if lifetime_s == 0 {
        return (None, None);
    }
    let life_ms = u64::from(lifetime_s) * 1000;
    let jitter_ms = random.next_u64() % (life_ms / 10).max(1);
    let rekey = now.plus_ms((life_ms / 10 * 9).saturating_sub(jitter_ms));
    (Some(rekey), Some(now.plus_ms(life_ms)))
}
