use super::*;
use std::collections::BTreeMap;

fn spi(number: u32) -> Spi {
    Spi::new(256 + number).unwrap()
}

fn inherited(count: u32, policy: TakeoverPolicy) -> impl Iterator<Item = Inherited> {
    (0..count).map(move |number| Inherited {
        spi: spi(number),
        ike: IkeSpi(u64::from(number)),
        policy,
        active: false,
        known_to_peer: true,
    })
}

fn took_over(now: Nanos, inherited: impl Iterator<Item = Inherited>, seed: u64) -> Renewals {
    let mut renewals = Renewals::begin(seed);
    inherited.for_each(|child| renewals.inherit(now, child));
    renewals
}

fn takeover(count: u32, policy: TakeoverPolicy) -> Renewals {
    took_over(Nanos::ZERO, inherited(count, policy), 7)
}

#[test]
fn sa_with_possible_replays_after_failover_is_rekeyed_first_and_only_once() {
    let mut renewals = takeover(3, TakeoverPolicy::Renew);
    renewals.ambiguous(spi(1));
    renewals.ambiguous(spi(1));
    assert_eq!(renewals.continuity(spi(1)), Continuity::Waiting);
    assert_eq!(renewals.due(), Some(Nanos::ZERO));
    let (subject, policy) = (Subject::Child(spi(1)), TakeoverPolicy::Renew);
    assert_eq!(renewals.next(Nanos::ZERO), [Renewal { subject, policy, urgent: true }]);
    renewals.ambiguous(spi(1));
    assert_eq!(renewals.next(Nanos::from_ms(100)), []);
    assert_eq!(renewals.continuity(spi(1)), Continuity::Renewing);
}

#[test]
fn urgent_rekey_that_waits_for_its_ike_sa_stays_ahead_of_later_ones() {
    let (mut renewals, first) = (takeover(100, TakeoverPolicy::Renew), Subject::Child(spi(50)));
    renewals.ambiguous(spi(50));
    assert_eq!(renewals.next(Nanos::ZERO).len(), 1);
    renewals.postpone(Nanos::ZERO, first);
    assert_eq!(renewals.next(Nanos::ZERO), []);
    let due = Nanos::from_ms(limits::RENEWAL_POSTPONED_MS);
    assert_eq!(renewals.due(), Some(due));
    (0..50).for_each(|number| renewals.ambiguous(spi(number)));
    assert_eq!(
        renewals.next(due)[0],
        Renewal { subject: first, policy: TakeoverPolicy::Renew, urgent: true }
    );
}

#[test]
fn sa_that_is_left_to_its_peer_is_reported_and_not_rekeyed() {
    let mut renewals = takeover(3, TakeoverPolicy::Renew);
    (0..3).for_each(|it| renewals.leave_to_peer(spi(it)));
    [0, 2].into_iter().for_each(|it| renewals.passed_ambiguous_zone(spi(it)));
    renewals.ambiguous(spi(1));
    assert_eq!(renewals.due(), None);
    assert_eq!(renewals.counts(), RenewalCounts { ambiguous: 1, ..RenewalCounts::default() });
    assert_eq!(renewals.continuity(spi(1)), Continuity::Ambiguous);
    renewals.passed_ambiguous_zone(spi(1));
    assert_eq!(renewals.continuity(spi(1)), Continuity::Certain);
}

#[test]
fn sa_is_not_rekeyed_after_failover_once_its_sequence_numbers_cannot_be_replays() {
    let active = inherited(2, TakeoverPolicy::Renew).map(|sa| Inherited { active: true, ..sa });
    let mut renewals = took_over(Nanos::ZERO, active, 7);
    renewals.passed_ambiguous_zone(spi(0));
    let (_, last_ms) = limits::ACTIVE_RENEWAL_MS;
    let begun = renewals.next(Nanos::from_ms(last_ms));
    assert_eq!(begun.iter().map(|r| r.subject).collect::<Vec<_>>(), [Subject::Child(spi(1))]);
    assert_eq!(renewals.next(Nanos::from_ms(last_ms)), []);
    assert_eq!(renewals.due(), None);
}

#[test]
fn failed_rekey_after_failover_backs_off_and_is_finally_reported_as_failed() {
    let mut renewals = takeover(1, TakeoverPolicy::Reestablish);
    let mut moments = Vec::new();
    while let Some(due) = renewals.due() {
        for renewal in renewals.next(due) {
            moments.push(due.ms());
            renewals.failed(due, renewal.subject);
            assert_eq!(renewals.continuity(spi(0)), Continuity::Failed);
        }
    }
    assert_eq!(moments.len(), limits::RENEWAL_ATTEMPTS_MAX as usize);
    let waits: Vec<u64> = moments.windows(2).map(|pair| pair[1] - pair[0]).collect();
    for (wait_ms, doubled) in waits.iter().zip(1..) {
        let least_ms = limits::RENEWAL_RETRY_MS << doubled;
        assert!((least_ms..2 * least_ms + 10).contains(wait_ms), "{waits:?}");
    }
    assert_eq!(renewals.counts(), RenewalCounts { failed: 1, ..RenewalCounts::default() });
}

/// Checks that rekey attempts are not used up by a peer that is busy with its own exchange, refuses
/// for half a second and keeps sending meanwhile.
#[test]
fn traffic_from_a_peer_that_refuses_a_rekey_does_not_exhaust_the_rekey_attempts() {
    let mut renewals = takeover(1, TakeoverPolicy::Renew);
    let mut moments = Vec::new();
    for ms in 0..60_000 {
        renewals.ambiguous(spi(0));
        for renewal in renewals.next(Nanos::from_ms(ms)) {
            moments.push(ms);
            assert!(!renewals.is_stranded(spi(0)));
            renewals.failed(Nanos::from_ms(ms), renewal.subject);
        }
    }
    assert_eq!(moments, [0, 200, 600, 1_400, 3_000, 6_200]);
    assert!(renewals.is_stranded(spi(0)));
}

#[test]
fn refusals_while_an_sa_is_idle_do_not_delay_its_rekey_when_its_packets_are_dropped() {
    let (mut renewals, mut now) = (takeover(1, TakeoverPolicy::Renew), Nanos::ZERO);
    while let Some(due) = renewals.due() {
        now = due;
        renewals.next(now).into_iter().for_each(|renewal| renewals.failed(now, renewal.subject));
    }
    renewals.ambiguous(spi(0));
    assert_eq!(renewals.next(now.plus_ms(limits::RENEWAL_PAUSE_MS_MAX)).len(), 1);
    renewals.failed(now, Subject::Child(spi(0)));
    assert!(!renewals.is_stranded(spi(0)));
}

#[test]
fn peer_that_cannot_be_reestablished_is_rekeyed_after_failover() {
    let mut renewals = takeover(2, TakeoverPolicy::Reestablish);
    renewals.ambiguous(spi(0));
    let begun = renewals.next(Nanos::ZERO);
    assert_eq!(begun[0].subject, Subject::Ike(IkeSpi(0)));
    renewals.fall_back(Nanos::ZERO, begun[0].subject);
    let (subject, policy) = (Subject::Child(spi(0)), TakeoverPolicy::Renew);
    assert_eq!(renewals.next(Nanos::ZERO), [Renewal { subject, policy, urgent: true }]);
}

#[test]
fn failed_rekey_is_soon_retried_after_a_single_report_of_dropped_packets() {
    let mut renewals = takeover(1, TakeoverPolicy::Renew);
    renewals.ambiguous(spi(0));
    let mut moments = Vec::new();
    while let Some(due) = renewals.due() {
        for renewal in renewals.next(due) {
            moments.push(due.ms());
            renewals.failed(due, renewal.subject);
        }
    }
    assert_eq!(moments[..4], [0, 200, 1_000, 4_200]);
}

#[test]
fn batch_of_rekeys_is_followed_by_a_pause_as_long_as_the_batch() {
    let mut renewals = takeover(100, TakeoverPolicy::Renew);
    (0..100).for_each(|number| renewals.ambiguous(spi(number)));
    assert_eq!(renewals.next(Nanos::ZERO).len(), limits::RENEWALS_PER_ROUND_MAX);
    assert_eq!(renewals.next(Nanos::from_us(700)), []);
    assert_eq!(renewals.due(), Some(Nanos::from_us(1_400)));
}

#[test]
fn idle_sas_are_rekeyed_within_minutes_of_a_failover_with_jitter() {
    let mut renewals = takeover(50, TakeoverPolicy::Renew);
    renewals.passed_ambiguous_zone(spi(0));
    let mut moments = Vec::new();
    while let Some(due) = renewals.due() {
        for renewal in renewals.next(due) {
            assert!(!renewal.urgent);
            moments.push(due.ms());
            renewals.finished(renewal.subject);
        }
    }
    assert_eq!(moments.len(), 49);
    let (first_ms, last_ms) = limits::IDLE_RENEWAL_MS;
    assert!(moments.iter().all(|ms| (first_ms..=last_ms + 100).contains(ms)), "{moments:?}");
    let spread = moments.iter().max().unwrap() - moments.iter().min().unwrap();
    assert!(spread > (last_ms - first_ms) / 2, "{spread} ms");
}

/// Simulates the rekeys of ten thousand peers after a failover. Every third never answers, and the
/// others answer after 20 ms. Every fourth sends a possible replay at a random time.
struct Crowd {
    renewals: Renewals,
    answers: BTreeMap<(Nanos, Subject), bool>,
    begun: BTreeMap<Subject, Nanos>,
    outstanding_max: usize,
}

const CROWD: u32 = 10_000;
const ROUND_TRIP_MS: u64 = 20;
const GIVEN_UP_MS: u64 = 30_000;

fn number(subject: Subject) -> u32 {
    match subject {
        Subject::Child(spi) => spi.get() - 256,
        Subject::Ike(IkeSpi(number)) => u32::try_from(number).unwrap(),
    }
}

fn is_dead(number: u32) -> bool {
    number.is_multiple_of(3)
}

impl Crowd {
    fn run(policy: TakeoverPolicy, end: Nanos) -> Self {
        let mut crowd = Self {
            renewals: takeover(CROWD, policy),
            answers: BTreeMap::new(),
            begun: BTreeMap::new(),
            outstanding_max: 0,
        };
        let mut heard: BTreeMap<(Nanos, u32), ()> = (0..CROWD)
            .filter(|number| number % 4 == 1 && !is_dead(*number))
            .map(|number| ((heard_at(number), number), ()))
            .collect();
        let mut last = Nanos::ZERO;
        loop {
            let due = crowd.renewals.due().map(|due| due.max(last));
            let answer = crowd.answers.first_key_value().map(|((at, _), _)| *at);
            let spoken = heard.first_key_value().map(|((at, _), ())| *at);
            let next = [due, answer, spoken].into_iter().flatten().min();
            let Some(now) = next.filter(|now| *now <= end) else { return crowd };
            last = now;
            if due == Some(now) {
                crowd.begin(now);
            } else if spoken == Some(now) {
                let ((_, number), ()) = heard.pop_first().unwrap();
                crowd.renewals.ambiguous(spi(number));
            } else if answer == Some(now) {
                let ((_, subject), well) = crowd.answers.pop_first().unwrap();
                match well {
                    true => crowd.renewals.removed(spi(number(subject))),
                    false => crowd.renewals.failed(now, subject),
                }
            }
        }
    }

    fn begin(&mut self, now: Nanos) {
        for renewal in self.renewals.next(now) {
            let dead = is_dead(number(renewal.subject));
            let wait_ms = if dead { GIVEN_UP_MS } else { ROUND_TRIP_MS };
            self.answers.insert((now.plus_ms(wait_ms), renewal.subject), !dead);
            self.begun.entry(renewal.subject).or_insert(now);
        }
        self.outstanding_max = self.outstanding_max.max(self.renewals.queue.outstanding());
    }
}

/// Returns the time at which simulated peer `number` sends its first packet, which is within the
/// test's first second.
fn heard_at(number: u32) -> Nanos {
    Nanos::from_ms(mix(9, u64::from(number)) % 1_000)
}

#[test]
fn rekeys_of_ten_thousand_peers_after_failover_are_rate_limited_and_all_started() {
    for policy in [TakeoverPolicy::Renew, TakeoverPolicy::Reestablish] {
        let crowd = Crowd::run(policy, Nanos::from_secs(1_200));
        assert!(crowd.outstanding_max <= limits::RENEWALS_OUTSTANDING_MAX, "{policy:?}");
        assert_eq!(crowd.begun.len(), CROWD as usize, "{policy:?}: every SA is renewed");

        let mut waits: Vec<u64> = crowd
            .begun
            .iter()
            .filter(|(subject, _)| number(**subject) % 4 == 1 && !is_dead(number(**subject)))
            .map(|(subject, at)| at.ms_since(heard_at(number(*subject))))
            .collect();
        waits.sort_unstable();
        let (median, longest) = (waits[waits.len() / 2], waits[waits.len() - 1]);
        println!("{policy:?}: heard peers wait {median} ms (median), {longest} ms at most");
        assert!(
            longest <= 100,
            "{policy:?}: {longest} ms, the dead must not keep the living waiting"
        );
        let failed = crowd.renewals.counts().failed;
        assert_eq!(failed, (0..CROWD).filter(|n| is_dead(*n)).count(), "{policy:?}: shown");
    }
}
