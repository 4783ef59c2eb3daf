//! Proxy ARP and proxy neighbour discovery for pools within the inside network.
//!
//! Every member tracks the addresses of such pools that have a Child SA, and the owner's workers
//! answer for exactly those. The owner announces an address when a peer gets it, because hosts may
//! remember an earlier owner for it, and announces all of them after a takeover.

use super::announce;
use holdfast_datapath::AddressSet;
use holdfast_ipsec::Spi;
use holdfast_packet::{MacAddr, Nanos, mld, ndp};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The pace of announcements, 3200 addresses per second. Every host on the network receives them,
/// and they share a ring with IKE messages.
const BATCH_ADDRESSES: usize = 16;
const BATCH_PAUSE_MS: u64 = 5;
/// The pauses before the repeats of the announcements after a takeover, which make up for lost
/// frames. Later passes cover only IPv6, whose multicast groups snooping switches would forget.
const REPEAT_PAUSES_MS: [u64; 4] = [200, 1_000, 5_000, 30_000];
/// The minimum pause between the passes that MLD queries cause.
const QUERY_PAUSE_MS: u64 = 5_000;

const FIRST: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const FIRST_V6: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

/// One pass of announcements over all addresses.
#[derive(Debug, Clone, Copy)]
struct Pass {
    /// The time of the takeover that the pass announces.
    since: Nanos,
    number: usize,
    start: Nanos,
    next: IpAddr,
}

/// The leased addresses within the inside network, and the progress of announcing them.
#[derive(Debug, Default)]
pub(crate) struct Proxied {
    by_sa: BTreeMap<Spi, Vec<IpAddr>>,
    /// The number of Child SAs of each address.
    counts: BTreeMap<IpAddr, usize>,
    /// The IPv6 addresses among them, each after its solicited-node group.
    by_group: BTreeSet<(Ipv6Addr, Ipv6Addr)>,
    published: AddressSet,
    /// The keys of `counts` that this member has not announced since they were leased.
    unannounced: BTreeSet<IpAddr>,
    pass: Option<Pass>,
    next_batch: Nanos,
    /// The earliest time of the next pass that answers an MLD query.
    next_answer: Nanos,
}

impl Proxied {
    /// Sets the on-link addresses of a Child SA, and returns whether the workers' set has changed.
    pub(super) fn set(&mut self, spi: Spi, addresses: Vec<IpAddr>) -> bool {
        let mut is_changed = false;
        for address in &addresses {
            let count = self.counts.entry(*address).or_default();
            *count += 1;
            if *count == 1 {
                self.published.set(*address, true);
                self.by_group.extend(with_group(*address));
                self.unannounced.insert(*address);
                is_changed = true;
            }
        }
        let before = match addresses.is_empty() {
            true => self.by_sa.remove(&spi),
            false => self.by_sa.insert(spi, addresses),
        };
        for address in before.into_iter().flatten() {
            match self.counts.get_mut(&address) {
                Some(count @ 2..) => *count -= 1,
                _ => {
                    self.counts.remove(&address);
                    self.published.set(address, false);
                    if let Some(entry) = with_group(address) {
                        self.by_group.remove(&entry);
                    }
                    self.unannounced.remove(&address);
                    is_changed = true;
                }
            }
        }
        is_changed
    }

    pub(super) fn addresses(&self) -> AddressSet {
        self.published.clone()
    }

    /// Has the addresses in a solicited-node group announced again.
    pub(super) fn repeat_group(&mut self, group: Ipv6Addr) {
        let last = Ipv6Addr::from_bits(u128::MAX);
        let members = self.by_group.range((group, Ipv6Addr::UNSPECIFIED)..=(group, last));
        self.unannounced.extend(members.take(BATCH_ADDRESSES).map(|(_, it)| IpAddr::V6(*it)));
    }

    /// Brings the next pass over all addresses forward, unless a pass is under way.
    pub(super) fn repeat_all(&mut self, now: Nanos) {
        let start = now.max(self.next_answer);
        if let Some(pass) = &mut self.pass
            && start < pass.start
            && !self.by_group.is_empty()
        {
            pass.start = start;
            self.next_answer = start.plus_ms(QUERY_PAUSE_MS);
        }
    }

    /// Returns the time of the next announcements of a member that is the owner since `since`.
    pub(super) fn due(&self, since: Nanos) -> Option<Nanos> {
        let pass = self.pass.filter(|it| it.since == since && self.unannounced.is_empty());
        (!self.counts.is_empty()).then(|| pass.map_or(since, |it| it.start).max(self.next_batch))
    }

    /// Returns the addresses to announce now.
    pub(super) fn take_due(&mut self, since: Nanos, now: Nanos) -> Vec<IpAddr> {
        if self.due(since).is_none_or(|due| now < due) {
            return Vec::new();
        }
        self.next_batch = now.plus_ms(BATCH_PAUSE_MS);
        let mut pass = self.pass.filter(|it| it.since == since).unwrap_or_else(|| {
            self.unannounced.clear();
            Pass { since, number: 0, start: now, next: FIRST }
        });
        // A wave of logins must not hold up the open connections that wait for the pass.
        let room = if pass.start <= now { BATCH_ADDRESSES / 2 } else { BATCH_ADDRESSES };
        let mut batch: Vec<_> =
            std::iter::from_fn(|| self.unannounced.pop_first()).take(room).collect();
        if pass.start <= now {
            let mut rest = self.counts.range(pass.next..).map(|(address, _)| *address);
            batch.extend(rest.by_ref().take(BATCH_ADDRESSES - batch.len()));
            pass = rest.next().map_or(pass.following(now), |next| Pass { next, ..pass });
        }
        self.pass = Some(pass);
        batch
    }
}

impl Pass {
    fn following(self, now: Nanos) -> Self {
        let (pause_ms, next) = match REPEAT_PAUSES_MS.get(self.number) {
            Some(pause_ms) => (*pause_ms, FIRST),
            None => (crate::limits::MLD_REPORT_MS, FIRST_V6),
        };
        Self { number: self.number.saturating_add(1), start: now.plus_ms(pause_ms), next, ..self }
    }
}

fn with_group(address: IpAddr) -> Option<(Ipv6Addr, Ipv6Addr)> {
    let IpAddr::V6(address) = address else { return None };
    Some((ndp::solicited_node(address), address))
}

/// Returns the frames that announce a peer's address at the owner's MAC addresses for IPv4 and
/// IPv6. `port` is the MAC address of the port itself.
pub(super) fn frames(
    address: IpAddr,
    [v4, v6]: [MacAddr; 2],
    port: MacAddr,
    report: mld::Report,
) -> Vec<Box<[u8]>> {
    match address {
        IpAddr::V4(address) => announce::frames(v4, address).into(),
        IpAddr::V6(address) => {
            let reports = report.frames(port, &[ndp::solicited_node(address)]);
            let advertisement = std::iter::once(announce::frame_v6(v6, address, false));
            advertisement.chain(reports.into_iter().map(Vec::into_boxed_slice)).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: u32) -> IpAddr {
        Ipv4Addr::from_bits(0x0a00_0000 + number).into()
    }

    fn spi(number: u32) -> Spi {
        Spi::new(0x1000 + number).unwrap()
    }

    #[test]
    fn address_is_announced_at_its_lease_and_proxied_until_its_last_child_sa_ends() {
        let (mut proxied, since) = (Proxied::default(), Nanos::ZERO);
        for number in [1, 2] {
            assert!(proxied.set(spi(number), vec![host(number)]));
            let now = Nanos::from_ms(10 * u64::from(number));
            assert_eq!(proxied.take_due(since, now), [host(number)]);
        }
        assert!(!proxied.set(spi(3), vec![host(2)]) && !proxied.set(spi(2), Vec::new()));
        assert!(proxied.take_due(since, Nanos::from_ms(30)).is_empty());
        let known = |it: &Proxied| [1, 2, 3].map(|number| it.addresses().contains(host(number)));
        assert_eq!(known(&proxied), [true, true, false]);
        assert!(proxied.set(spi(3), Vec::new()));
        assert_eq!(known(&proxied), [true, false, false]);
    }

    #[test]
    fn mld_queries_repeat_the_announcements_of_ipv6_addresses_at_a_limited_rate() {
        let (mut proxied, since) = (Proxied::default(), Nanos::ZERO);
        let [one, other] = [1, 2].map(|it| Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, it));
        let both = [one, other].map(IpAddr::V6);
        proxied.set(spi(1), both.into());
        while let Some(now) = proxied.due(since).filter(|it| it.ms() < 40_000) {
            proxied.take_due(since, now);
        }

        let now = Nanos::from_secs(40);
        proxied.repeat_group(ndp::solicited_node(other));
        assert_eq!(proxied.take_due(since, now), [both[1]]);

        let now = now.plus_secs(1);
        proxied.repeat_all(now);
        assert_eq!(proxied.take_due(since, now), both);
        proxied.repeat_all(now.plus_secs(1));
        assert_eq!(proxied.due(since), Some(now.plus_ms(QUERY_PAUSE_MS)));
    }

    #[test]
    fn every_takeover_announces_all_addresses_five_times_in_paced_batches() {
        let mut proxied = Proxied::default();
        for number in 0..300 {
            proxied.set(spi(number), vec![host(number)]);
        }
        for since in [1, 1_000].map(Nanos::from_secs) {
            let (mut sent, mut last) = (Vec::new(), Nanos::ZERO);
            while let Some(now) = proxied.due(since).filter(|it| *it < since.plus_secs(500)) {
                let batch = proxied.take_due(since, now);
                assert!(batch.len() <= BATCH_ADDRESSES && now.ms_since(last) >= BATCH_PAUSE_MS);
                sent.extend(batch);
                last = now;
            }
            assert_eq!(sent, (0..300).map(host).collect::<Vec<_>>().repeat(5));
        }
    }
}
