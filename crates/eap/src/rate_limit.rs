//! Rate limits on password guessing across conversations.
//!
//! ```text
//!   one name from one site    three wrong passwords cause no delay; then checks are 2, 4, 8 s
//!                             apart, up to a minute
//!   any names from one site   128 names may fail at once, then one more every 20 s; repeated
//!                             failures have a second budget of the same size
//!   one name from all sites   after 20 wrong passwords, responses are delayed by up to 4 s
//! ```
//!
//! A site is an IPv4 address or an IPv6 /48. An attempt that exceeds a limit is refused whether its
//! password is correct or wrong. A user who has logged in from a network (an IPv4 address or an
//! IPv6 /64) is exempt from the last two limits on that network.
//!
//! Many legitimate users can share a site behind a carrier-grade NAT. Correct passwords therefore
//! cost nothing, each user's first login refunds one failed name, and clients that keep retrying an
//! old password have a separate budget.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use holdfast_packet::Nanos;
use sha1::{Digest, Sha1};

use crate::normal_name;

/// The number of wrong passwords for one user name from one IPv4 address or IPv6 /48 that cause no
/// delay, because people mistype.
const FREE: u32 = 3;
/// The number of wrong passwords for one user name from all addresses together that cause no delay.
const FREE_FOR_NAME: u32 = 20;
/// The first and the longest pause between two password checks for one user name from one IPv4
/// address or IPv6 /48, in milliseconds.
const PAUSE_MS: u64 = 2_000;
const PAUSE_MAX_MS: u64 = 60_000;
/// The pause between two password checks for one user name from all addresses, in milliseconds.
const PAUSE_FOR_NAME_MS: u64 = 1_000;
/// The longest delay of the response to a password attempt, in milliseconds. Clients retransmit for
/// longer than this.
const WAIT_MAX_MS: u64 = 8_000;
const WAIT_FOR_NAME_MAX_MS: u64 = 4_000;
/// The time without a wrong password after which the delays against password guessing start over,
/// in milliseconds.
const RESET_AFTER_MS: u64 = 600_000;
/// The burst size of each of the two token buckets that limit wrong passwords from one site (an
/// IPv4 address or IPv6 /48), and the time in which one token is refilled, in milliseconds.
const SITE_BURST: u64 = 128;
const SITE_REFILL_MS: u64 = 20_000;
/// The maximum number of entries in each table of wrong passwords. All tables together take a few
/// megabytes.
const ENTRIES_MAX: usize = 10_000;
/// The number of networks with a successful login that are remembered for one user, and for all
/// users.
const KNOWN_OF_USER_MAX: usize = 16;
const KNOWN_MAX: usize = 32_768;

/// A digest of a normalized user name, so that long names take no more memory.
type Name = [u8; 20];
/// The first address of an IP prefix, which identifies a source of login attempts.
type Prefix = u128;

/// The recent wrong passwords for a user name, and the resulting delay of login responses.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    /// The number of wrong passwords for a user name since the last correct one. It is reset after
    /// `RESET_AFTER_MS` without an attempt.
    wrong: u32,
    /// The number of wrong passwords for a user name since the last correct one. Unlike `wrong`, it
    /// is not reset after a time without attempts.
    total: u32,
    /// The earliest time at which the response to the next password attempt may be sent.
    next_response: Nanos,
    /// The time of the last password attempt for this user name.
    last_attempt: Nanos,
}

impl Backoff {
    fn at(self, now: Nanos) -> Self {
        let is_forgiven = now.ms_since(self.last_attempt) > RESET_AFTER_MS;
        Self { wrong: if is_forgiven { 0 } else { self.wrong }, last_attempt: now, ..self }
    }

    /// Returns the priority of a wrong-password entry in a full [`Table`], which evicts the lowest
    /// first. Each wrong password, up to `FREE_FOR_NAME` of them, counts as if the last attempt
    /// were ten minutes more recent.
    fn rank(&self) -> u64 {
        self.last_attempt
            .ms()
            .saturating_add(RESET_AFTER_MS.saturating_mul(self.wrong.min(FREE_FOR_NAME).into()))
    }
}

/// A token bucket, stored as the time in milliseconds at which it is full again.
#[derive(Clone, Copy, Debug, Default)]
struct Budget(u64);

impl Budget {
    const fn is_spent(self, now: Nanos) -> bool {
        self.0.saturating_sub(now.ms()) > (SITE_BURST - 1) * SITE_REFILL_MS
    }

    fn charge(&mut self, now: Nanos) {
        self.0 = self.0.max(now.ms()).saturating_add(SITE_REFILL_MS);
    }
}

/// The token buckets that limit wrong passwords from one site, which is an IPv4 address or an IPv6
/// /48.
#[derive(Clone, Copy, Debug, Default)]
struct Site {
    /// The token bucket that is charged for the first wrong password of each user name.
    names: Budget,
    /// The token bucket that is charged for a site's wrong passwords for one user name beyond the
    /// first `FREE`.
    repeats: Budget,
}

/// A bounded map of login attempts that evicts the entry with the lowest priority (rank). Wrong
/// passwords raise the rank, so a flood of entries with one wrong password each evicts only other
/// such entries.
#[derive(Debug, Default)]
struct Table<K, V> {
    entries: BTreeMap<K, (u64, V)>,
    by_rank: BTreeSet<(u64, K)>,
}

impl<K: Copy + Ord, V: Copy> Table<K, V> {
    fn get(&self, key: K) -> Option<V> {
        self.entries.get(&key).map(|(_, value)| *value)
    }

    fn remove(&mut self, key: K) {
        if let Some((rank, _)) = self.entries.remove(&key) {
            self.by_rank.remove(&(rank, key));
        }
    }

    fn put(&mut self, key: K, rank: u64, value: V, capacity: usize) {
        self.remove(key);
        // Always insert the new entry, because otherwise a full table would stop the counting.
        if self.entries.len() >= capacity
            && let Some((_, lowest)) = self.by_rank.pop_first()
        {
            self.entries.remove(&lowest);
        }
        self.entries.insert(key, (rank, value));
        self.by_rank.insert((rank, key));
    }
}

/// A rate limiter for password guessing, which records recent wrong passwords.
#[derive(Debug, Default)]
pub struct LoginRateLimiter {
    sites: Table<Prefix, Site>,
    names: Table<Name, Backoff>,
    /// The user names that have had wrong passwords, for each site (IPv4 address or IPv6 /48) that
    /// sent them.
    failing: Table<(Name, Prefix), Backoff>,
    /// The pairs of user name and source network from which a login has succeeded, each with its
    /// own count of wrong passwords. Only correct passwords add entries.
    known: Table<(Name, Prefix), Backoff>,
}

impl LoginRateLimiter {
    /// Records a login attempt for `name` from `address`, and returns the delay of the response in
    /// milliseconds. Returns `None` if the attempt must be refused whether its password is correct
    /// or wrong.
    pub fn record_attempt(
        &mut self,
        now: Nanos,
        address: IpAddr,
        name: &str,
        is_right: bool,
    ) -> Option<u64> {
        let name: Name = Sha1::digest(normal_name(name)).into();
        let (site, network) = prefixes(address);
        let known = self.known.get((name, network));
        let mut backoff =
            known.or_else(|| self.failing.get((name, site))).unwrap_or_default().at(now);
        let next_response = backoff.next_response.max(now);
        let mut wait_ms = next_response.ms_since(now);
        if wait_ms > WAIT_MAX_MS {
            return None;
        }
        if known.is_none() {
            self.charge_site(now, name, site, backoff.total, is_right)?;
            wait_ms = wait_ms.max(self.wait_for_name(now, name, is_right));
        }
        if is_right {
            self.failing.remove((name, site));
            self.remember(now, name, network);
            return Some(wait_ms);
        }
        (backoff.wrong, backoff.total) =
            (backoff.wrong.saturating_add(1), backoff.total.saturating_add(1));
        backoff.next_response = next_response.plus_ms(pause_ms(backoff.wrong));
        match known {
            Some(_) => self.known.put((name, network), backoff.rank(), backoff, KNOWN_MAX),
            None => self.failing.put((name, site), backoff.rank(), backoff, ENTRIES_MAX),
        }
        Some(wait_ms)
    }

    /// Charges a login attempt to the token buckets of its site (IPv4 address or IPv6 /48), given
    /// that the name has had `total` wrong passwords from there. Returns `None` if the bucket is
    /// empty.
    fn charge_site(
        &mut self,
        now: Nanos,
        name: Name,
        prefix: Prefix,
        total: u32,
        is_right: bool,
    ) -> Option<()> {
        let mut site = self.sites.get(prefix).unwrap_or_default();
        let budget = match total {
            0 => &mut site.names,
            1..FREE => return Some(()),
            _ => &mut site.repeats,
        };
        if budget.is_spent(now) {
            return None;
        }
        if !is_right {
            budget.charge(now);
        } else if site.names.0 > now.ms() && self.networks_of(name).next().is_none() {
            site.names.0 = site.names.0.saturating_sub(SITE_REFILL_MS);
        } else {
            return Some(());
        }
        self.sites.put(prefix, site.names.0.max(site.repeats.0), site, ENTRIES_MAX);
        Some(())
    }

    /// Returns the response delay, in milliseconds, that the wrong passwords for a user name from
    /// all addresses cause.
    fn wait_for_name(&mut self, now: Nanos, name: Name, is_right: bool) -> u64 {
        let mut backoff = self.names.get(name).unwrap_or_default().at(now);
        let next_response = backoff.next_response.clamp(now, now.plus_ms(WAIT_FOR_NAME_MAX_MS));
        if !is_right {
            backoff.wrong = backoff.wrong.saturating_add(1);
            let is_free = backoff.wrong < FREE_FOR_NAME;
            backoff.next_response =
                if is_free { now } else { next_response.plus_ms(PAUSE_FOR_NAME_MS) };
            self.names.put(name, backoff.rank(), backoff, ENTRIES_MAX);
        }
        next_response.ms_since(now)
    }

    /// Remembers the network from which a user has logged in successfully. If the user has reached
    /// the per-user limit on networks, one of that user's own entries is evicted.
    fn remember(&mut self, now: Nanos, name: Name, network: Prefix) {
        self.known.remove((name, network));
        if self.networks_of(name).count() >= KNOWN_OF_USER_MAX
            && let Some((_, oldest)) = self.networks_of(name).min()
        {
            self.known.remove((name, oldest));
        }
        self.known.put((name, network), now.ms(), Backoff::default(), KNOWN_MAX);
    }

    /// Returns the eviction priority and the prefix of each network from which a user has logged
    /// in.
    fn networks_of(&self, name: Name) -> impl Iterator<Item = (u64, Prefix)> {
        let entries = self.known.entries.range((name, 0)..=(name, Prefix::MAX));
        entries.map(|((_, network), (rank, _))| (*rank, *network))
    }
}

/// Returns the two prefixes by which an address is rate-limited: its site (IPv6 /48) and its
/// network (IPv6 /64). For IPv4, both are the address itself.
const fn prefixes(address: IpAddr) -> (Prefix, Prefix) {
    match address {
        IpAddr::V4(address) => (address.to_bits() as u128, address.to_bits() as u128),
        IpAddr::V6(address) => (address.to_bits() >> 80 << 80, address.to_bits() >> 64 << 64),
    }
}

/// Returns the minimum pause, in milliseconds, before the next password attempt is answered after
/// `wrong` wrong passwords.
fn pause_ms(wrong: u32) -> u64 {
    match wrong.checked_sub(FREE) {
        None => 0,
        Some(more) => PAUSE_MS.checked_shl(more.min(32)).unwrap_or(u64::MAX).min(PAUSE_MAX_MS),
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    fn host(number: u64) -> IpAddr {
        Ipv4Addr::from_bits(u32::try_from(number).unwrap()).into()
    }

    fn network_of_one_48(number: u64) -> IpAddr {
        Ipv6Addr::new(0x2001, 0xdb8, 7, u16::try_from(number).unwrap(), 0, 0, 0, 1).into()
    }

    /// Returns how many passwords are checked in an hour for a guesser who sends one every second.
    fn checked(of: impl Fn(u64) -> (IpAddr, String)) -> usize {
        let mut guesses = LoginRateLimiter::default();
        let is_checked = |second: &u64| {
            let (address, name) = of(*second);
            guesses.record_attempt(Nanos::from_secs(*second), address, &name, false).is_some()
        };
        (0..3_600).filter(is_checked).count()
    }

    #[test]
    fn password_guessing_for_one_name_is_limited_to_one_attempt_per_minute() {
        let spelled = |number| format!("DOMAIN{number}\\Alice");
        for checked in [
            checked(|_| (host(7), "alice".to_owned())),
            checked(|number| (host(7), spelled(number))),
            checked(|number| (network_of_one_48(number), "alice".to_owned())),
        ] {
            assert!((60..70).contains(&checked), "{checked} in an hour");
        }
    }

    #[test]
    fn login_rate_limiter_stops_one_address_from_trying_a_password_on_many_user_names() {
        assert_eq!(checked(|number| (host(7), format!("user{number}"))), 307);
        assert_eq!(checked(|number| (network_of_one_48(number), format!("user{number}"))), 307);
        // Each name has three free tries, and all further tries share one budget.
        assert_eq!(checked(|number| (host(7), format!("user{}", number % 100))), 300 + 292);
    }

    #[test]
    fn password_guesser_cannot_reset_its_rate_limit_by_logging_in_to_its_own_account() {
        let mut guesses = LoginRateLimiter::default();
        let is_checked = |number: &u64| {
            let _ =
                guesses.record_attempt(Nanos::ZERO, network_of_one_48(*number), "mallory", true);
            let name = format!("user{number}");
            guesses.record_attempt(Nanos::ZERO, network_of_one_48(0), &name, false).is_some()
        };
        assert_eq!((0..1_000).filter(is_checked).count(), 128);
        assert_eq!(guesses.known.entries.len(), KNOWN_OF_USER_MAX);
    }

    #[test]
    fn delay_after_wrong_passwords_grows_but_never_exceeds_a_minute() {
        let mut guesses = LoginRateLimiter::default();
        let mut judge =
            |s, right| guesses.record_attempt(Nanos::from_secs(s), host(7), "alice", right);
        assert_eq!([judge(1, false), judge(1, false), judge(1, false)], [Some(0); 3]);
        assert_eq!(judge(1, false), Some(2_000));
        assert_eq!(judge(3, true), Some(4_000), "the right password is not answered sooner");
        assert_eq!(judge(4, false), Some(0), "a right password resets the pauses");
        for s in 100..200 {
            let _ = judge(s, false);
        }
        assert_eq!(judge(200, true), None);
        assert!((200..261).any(|s| judge(s, true).is_some()));
    }

    #[test]
    fn clients_with_old_passwords_do_not_lock_out_other_users_behind_the_same_nat() {
        let mut guesses = LoginRateLimiter::default();
        // The first 100 clients and every third one after them have an old password, which they try
        // five times.
        for number in 0..1_000 {
            let (now, name) = (Nanos::from_ms(number), format!("user{number}"));
            if number < 100 || number % 3 == 0 {
                (0..5).for_each(|_| _ = guesses.record_attempt(now, host(7), &name, false));
                continue;
            }
            if number % 10 == 1 {
                assert_eq!(
                    guesses.record_attempt(now, host(7), &name, false),
                    Some(0),
                    "{name} mistypes"
                );
            }
            assert_eq!(guesses.record_attempt(now, host(7), &name, true), Some(0), "{name}");
        }
    }

    #[test]
    fn password_guessing_does_not_lock_out_known_users_or_users_on_other_networks() {
        let mut guesses = LoginRateLimiter::default();
        let _ = guesses.record_attempt(Nanos::ZERO, host(2), "bob", true);
        // One name is tried from everywhere, and every name from bob's network.
        for number in 0..1_000 {
            let now = Nanos::from_ms(number);
            let _ = guesses.record_attempt(now, host(1_000 + number), "alice", false);
            let _ = guesses.record_attempt(now, host(2), &format!("user{number}"), false);
        }
        let now = Nanos::from_secs(1);
        assert_eq!(guesses.record_attempt(now, host(3), "alice", true), Some(4_000));
        assert_eq!(guesses.record_attempt(now, host(2), "bob", true), Some(0), "he is known there");
        assert_eq!(guesses.record_attempt(now, host(2), "carol", true), None, "she is not");
        assert_eq!(guesses.record_attempt(now, host(4), "carol", true), Some(0));
    }

    #[test]
    fn login_rate_limiter_stays_bounded_in_a_flood_and_remembers_guessers_and_known_users() {
        let (mut guesses, now) = (LoginRateLimiter::default(), Nanos::from_secs(1));
        let _ = guesses.record_attempt(now, host(2), "bob", true);
        for number in 0..200 {
            let _ = guesses.record_attempt(now, host(1), "alice", false);
            let _ = guesses.record_attempt(now, host(2), &format!("user{number}"), false);
        }
        let now = now.plus_secs(1);
        for number in 100..10_500 {
            let _ = guesses.record_attempt(now, host(number), &number.to_string(), false);
        }
        let LoginRateLimiter { sites, names, failing, .. } = &guesses;
        let sizes = [sites.entries.len(), names.entries.len(), failing.by_rank.len()];
        assert_eq!(sizes, [ENTRIES_MAX; 3]);
        assert_eq!(guesses.record_attempt(now, host(1), "alice", false), None);
        assert_eq!(guesses.record_attempt(now, host(2), "another name", false), None);
        assert_eq!(guesses.record_attempt(now, host(2), "bob", true), Some(0));
    }
}
