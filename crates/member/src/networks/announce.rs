//! Announces the owner's addresses on both networks, with gratuitous ARP (RFC 5227 section 2.3) and
//! unsolicited IPv6 neighbour advertisements (RFC 4861 section 7.2.6).
//!
//! ```text
//!   takeover  0 +1 +10 +50 +200 +400 +500 +600 +700 ms  +1 +2 ... +60 s   then every 30 s
//! ```
//!
//! The first announcement is usually enough. The next few override frames from the old owner that
//! were still in flight or that it sends on waking up, and cover switch ports that do not forward
//! yet (spanning tree takes up to 30 seconds). The periodic announcements refresh hosts and
//! switches whose entries would otherwise age out.

use holdfast_packet::{MacAddr, Nanos, arp, ndp};
use std::net::{Ipv4Addr, Ipv6Addr};

/// The times of the first gratuitous ARP announcements, in milliseconds after a failover. An owner
/// (active node) that hands over because its port delays frames still has ARP packets in flight.
/// The new owner cannot see the unicast packets, and each of them points its receiver back to the
/// old owner.
const SCHEDULE_MS: [u64; 9] = [0, 1, 10, 50, 200, 400, 500, 600, 700];

/// The number of seconds for which gratuitous ARP announcements continue once per second.
const SECONDS: usize = 60;

/// Milliseconds between gratuitous ARP announcements after the initial schedule: a tenth of the
/// usual age-out of switches.
const REFRESH_MS: u64 = 30_000;

/// The schedule of gratuitous ARP and neighbour advertisements for the floating addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Announcer {
    pub(super) since: Nanos,
    done: usize,
    last: Nanos,
}

impl Announcer {
    /// Creates a gratuitous ARP schedule whose first announcement is due at `now`.
    pub(crate) fn new(now: Nanos) -> Self {
        Self { since: now, done: 0, last: now }
    }

    /// Returns the time of the next gratuitous ARP announcement.
    pub(crate) fn due(&self) -> Nanos {
        let seconds = self.done.saturating_sub(SCHEDULE_MS.len()).saturating_add(1);
        match SCHEDULE_MS.get(self.done) {
            Some(offset_ms) => self.since.plus_ms(*offset_ms),
            None if seconds <= SECONDS => self.since.plus_secs(seconds as u64),
            None => self.last.plus_ms(REFRESH_MS),
        }
    }

    /// Returns whether to send a gratuitous ARP announcement now. A late call replaces all missed
    /// announcements with one.
    pub(crate) fn fire(&mut self, now: Nanos) -> bool {
        let mut fired = false;
        while self.done < SCHEDULE_MS.len().saturating_add(SECONDS) && self.due() <= now {
            self.done += 1;
            fired = true;
        }
        if !fired && self.due() <= now {
            fired = true;
        }
        if fired {
            self.last = now;
        }
        fired
    }
}

/// Returns a gratuitous ARP request and reply for `address`. Some hosts learn only from requests,
/// and others only from replies.
pub(crate) fn frames(mac: MacAddr, address: Ipv4Addr) -> [Box<[u8]>; 2] {
    [arp::Repr::announcement(mac, address), arp::Repr::announcement_reply(mac, address)]
        .map(|repr| Box::from(repr.frame(MacAddr::BROADCAST).as_slice()))
}

/// Returns an unsolicited neighbour advertisement for `address`, with the given router flag.
pub(crate) fn frame_v6(mac: MacAddr, address: Ipv6Addr, router: bool) -> Box<[u8]> {
    let news = ndp::Advertisement { router, ..ndp::Advertisement::unsolicited(mac, address) };
    Box::from(news.frame(None, mac).as_slice())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gratuitous_arp_follows_the_schedule_and_then_repeats_every_30_s() {
        let start = Nanos::from_ms(7);
        let mut announcer = Announcer::new(start);
        let mut sent_ms = Vec::new();
        while sent_ms.len() < 71 {
            let due = announcer.due();
            assert!(announcer.fire(due));
            assert!(!announcer.fire(due));
            sent_ms.push(due.ms_since(start));
        }
        let seconds = (1..=60).map(|second| second * 1_000);
        let expected = [0, 1, 10, 50, 200, 400, 500, 600, 700]
            .into_iter()
            .chain(seconds)
            .chain([90_000, 120_000]);
        assert_eq!(sent_ms, expected.collect::<Vec<u64>>());
    }

    #[test]
    fn missed_gratuitous_arp_announcements_are_replaced_by_a_single_one() {
        let mut announcer = Announcer::new(Nanos::ZERO);
        assert!(announcer.fire(Nanos::from_ms(100)));
        assert!(!announcer.fire(Nanos::from_ms(100)));
        assert_eq!(announcer.due(), Nanos::from_ms(200));
    }
}
