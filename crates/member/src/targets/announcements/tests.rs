//! Tests of owner announcements and health reports, with one target and simulated time.

use super::*;

const TARGET: TargetId = TargetId(1);
const FIVE: Epoch = Epoch(5);

fn notices(marked: bool, follows_load: bool) -> Announcements {
    let delivery = if marked { Delivery::Marked } else { Delivery::Clear };
    Announcements::new(&[TargetConfig {
        in_default_service: true,
        id: TARGET,
        name: "t1".into(),
        address: Ipv4Addr::new(192, 0, 2, 11).into(),
        behind: None,
        weight: 1,
        delivery,
        follows_load,
        grace_period_ms: 0,
        member: None,
        check: None,
        slow_start_ms: 0,
    }])
}

/// Returns the times, in milliseconds, of all owner announcements to a target up to `end`.
fn sent_until(notices: &mut Announcements, end: Nanos) -> Vec<u64> {
    let mut moments = Vec::new();
    while let Some(due) = notices.due().filter(|due| *due <= end) {
        if !notices.due_notices(due).is_empty() {
            moments.push(due.ms_since(Nanos::ZERO));
        }
        notices.review(due);
    }
    moments
}

#[test]
fn announcing_the_active_node_to_a_backend_is_retried_with_backoff_until_acknowledged() {
    let mut notices = notices(false, false);
    notices.record_event(Nanos::ZERO, TARGET, TargetEvent::Joined);
    notices.begin(Nanos::ZERO, FIVE);
    let sent_ms = sent_until(&mut notices, Nanos::from_secs(3));
    assert_eq!(sent_ms, [0, 50, 150, 350, 750, 1_550, 2_550]);
    let stale = TargetEvent::Acknowledged { epoch: Epoch(4) };
    notices.record_event(Nanos::from_secs(3), TARGET, stale);
    assert_eq!(sent_until(&mut notices, Nanos::from_secs(5)), [3_550, 4_550]);
    notices.record_event(Nanos::from_secs(5), TARGET, TargetEvent::Acknowledged { epoch: FIVE });
    assert_eq!(notices.due(), None);
    let news = notices.status(Nanos::from_secs(5), TARGET).unwrap();
    assert_eq!(news.state, NoticeState::Acknowledged { epoch: FIVE });
}

#[test]
fn owner_is_announced_immediately_each_time_a_target_connects() {
    let mut notices = notices(false, false);
    notices.begin(Nanos::ZERO, FIVE);
    assert_eq!(sent_until(&mut notices, Nanos::from_secs(9)), Vec::<u64>::new());
    let now = Nanos::from_secs(10);
    notices.record_event(now, TARGET, TargetEvent::Joined);
    assert_eq!(notices.due_notices(now), [TARGET]);
    notices.record_event(now, TARGET, TargetEvent::Acknowledged { epoch: FIVE });
    assert!(notices.due_notices(now.plus_secs(9)).is_empty());
    notices.record_event(now, TARGET, TargetEvent::Left);
    notices.record_event(now, TARGET, TargetEvent::Joined);
    assert_eq!(notices.due_notices(now), [TARGET]);
}

#[test]
fn active_node_announcement_refused_by_a_backend_is_counted_and_not_retried() {
    let mut notices = notices(true, false);
    let now = Nanos::from_secs(1);
    notices.record_event(now, TARGET, TargetEvent::Joined);
    notices.begin(now, FIVE);
    assert_eq!(notices.due_notices(now), [TARGET]);
    notices.record_event(now, TARGET, TargetEvent::Refused { epoch: FIVE, known: Epoch(6) });
    let news = notices.status(now, TARGET).unwrap();
    assert_eq!((news.state, news.refused), (NoticeState::Refused { known: Epoch(6) }, 1));
    assert!(notices.due_notices(now.plus_secs(60)).is_empty());
    assert!(!notices.review(now).is_empty());
    assert!(!notices.eligibility(TARGET).is_open());
}

#[test]
fn gue_backend_gets_no_new_flows_while_its_acknowledgement_of_the_active_node_is_overdue() {
    for (marked, open) in [(true, false), (false, true)] {
        let mut notices = notices(marked, false);
        notices.record_event(Nanos::ZERO, TARGET, TargetEvent::Joined);
        notices.begin(Nanos::ZERO, FIVE);
        let timeout = Nanos::from_ms(limits::ANNOUNCEMENT_TIMEOUT_MS);
        sent_until(&mut notices, Nanos::from_ms(limits::ANNOUNCEMENT_TIMEOUT_MS - 1));
        assert!(notices.eligibility(TARGET).is_open(), "placement must not change in a takeover");
        assert!(!notices.status(Nanos::from_ms(1), TARGET).unwrap().overdue);
        sent_until(&mut notices, timeout);
        assert_eq!(notices.eligibility(TARGET).is_open(), open);
        assert!(notices.status(timeout, TARGET).unwrap().overdue);
        notices.record_event(timeout, TARGET, TargetEvent::Acknowledged { epoch: FIVE });
        notices.review(timeout);
        assert!(notices.eligibility(TARGET).is_open());
    }
}

#[test]
fn gue_target_whose_agent_is_silent_stays_open_and_shows_life_only_by_its_health_check() {
    for (event, serves, open, shows_life) in [
        (TargetEvent::Silent, None, true, false),
        (TargetEvent::Silent, Some(true), true, true),
        (TargetEvent::Silent, Some(false), false, false),
        (TargetEvent::Left, Some(true), false, false),
    ] {
        let mut notices = notices(true, false);
        notices.begin(Nanos::ZERO, FIVE);
        let checked = serves.map(|serves| TargetEvent::Checked { serves });
        let events = [TargetEvent::Joined, TargetEvent::Acknowledged { epoch: FIVE }, event];
        for event in events.into_iter().chain(checked) {
            notices.record_event(Nanos::ZERO, TARGET, event);
        }
        notices.repeat(Nanos::ZERO);
        notices.review(Nanos::from_secs(60));
        let verdict = (notices.eligibility(TARGET).is_open(), notices.shows_life(TARGET));
        assert_eq!(verdict, (open, shows_life), "{event:?}, {serves:?}");
        notices.begin(Nanos::from_secs(60), Epoch(6));
        assert!(!notices.shows_life(TARGET), "the agent lacks the new owner's key");
    }
}

#[test]
fn gue_target_that_was_down_while_its_agent_was_silent_stays_closed_until_it_acknowledges() {
    for (serves, fails_arp, open) in
        [(true, false, true), (false, false, false), (true, true, false)]
    {
        let mut notices = notices(true, false);
        notices.begin(Nanos::ZERO, FIVE);
        let connects = [TargetEvent::Joined, TargetEvent::Acknowledged { epoch: FIVE }];
        let fails = [TargetEvent::Silent, TargetEvent::Checked { serves }];
        for event in connects.into_iter().chain(fails) {
            notices.record_event(Nanos::ZERO, TARGET, event);
        }
        notices.doubt_keys(Nanos::ZERO, |_| fails_arp);
        let later = Nanos::from_secs(60);
        notices.record_event(later, TARGET, TargetEvent::Checked { serves: true });
        notices.review(later);
        assert_eq!(notices.eligibility(TARGET).is_open(), open, "{serves}, {fails_arp}");
        for event in connects {
            notices.record_event(later, TARGET, event);
        }
        notices.review(later);
        assert!(notices.eligibility(TARGET).is_open());
    }
}

#[test]
fn unencapsulated_backend_without_an_agent_needs_no_announcement_of_the_active_node() {
    let mut notices = notices(false, false);
    notices.begin(Nanos::ZERO, FIVE);
    assert_eq!(notices.due(), None);
    let news = notices.status(Nanos::from_secs(60), TARGET).unwrap();
    assert_eq!((news.state, news.overdue), (NoticeState::Absent, false));
}

#[test]
fn backend_that_reports_itself_unhealthy_gets_no_new_flows_until_the_report_expires() {
    let mut notices = notices(false, false);
    let sick = TargetReport { healthy: false, ..TargetReport::default() };
    notices.record_event(Nanos::ZERO, TARGET, TargetEvent::Joined);
    notices.record_event(Nanos::ZERO, TARGET, TargetEvent::Report(sick));
    let closed = Eligibility { healthy: false, follows: true, quarters: 4 };
    assert_eq!(notices.review(Nanos::ZERO), [Change { target: TARGET, eligibility: closed }]);
    // A report expires if it is not repeated. ARP decides after that.
    let stale = notices.due().unwrap();
    assert_eq!(stale, Nanos::from_ms(limits::REPORT_LIFETIME_MS));
    notices.review(stale);
    assert!(notices.eligibility(TARGET).is_open());
}

#[test]
fn target_weight_follows_reported_load_in_steps_only_if_enabled() {
    let report = |load_percent| {
        TargetEvent::Report(TargetReport { healthy: true, load_percent, ..Default::default() })
    };
    for (follows, expected) in [(true, [4, 3, 3, 1, 1, 2, 4]), (false, [4; 7])] {
        let mut notices = notices(false, follows);
        let quarters = [10, 60, 59, 120, 90, 80, 10].map(|load| {
            notices.record_event(Nanos::ZERO, TARGET, report(load));
            notices.review(Nanos::ZERO);
            notices.eligibility(TARGET).quarters
        });
        assert_eq!(quarters, expected);
    }
}

#[test]
fn gue_authentication_key_is_distinct_for_each_target_and_epoch() {
    let secret = SecretBytes::new(vec![1; 32]);
    let key = |epoch, target| {
        mark_key(&secret, &Revocations::default(), Epoch(epoch), TargetId(target)).unwrap()
    };
    assert_eq!(key(1, 1), key(1, 1));
    assert_ne!(key(1, 1), key(2, 1));
    assert_ne!(key(1, 1), key(1, 2));
}
