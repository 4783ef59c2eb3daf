//! Tests of `UseMarks` and `Exempt`, and of takeovers in a cluster that uses marks.

use super::*;

fn process(member: u64, process: u64) -> (MemberId, ProcessIdentity) {
    (MemberId(member), ProcessIdentity { incarnation: Incarnation(1), process })
}

fn use_marks() -> Command {
    Command::Members(MemberCommand::UseMarks(vec![process(1, 10), process(2, 99)]))
}

fn exempt(owner: Owner, starts: &[u32], ends: &[u32]) -> Command {
    let [starts, ends] = [starts, ends].map(|all| all.iter().copied().map(spi).collect());
    Command::Exempt { owner, starts, ends }
}

fn upgraded() -> (Log, Owner) {
    let (mut log, first) = with_children();
    log.apply(&Command::Members(MemberCommand::RaiseLevel(26)));
    (log, first)
}

#[test]
fn use_of_marks_and_exemptions_survive_the_log_and_snapshots_and_change_the_digest() {
    let first = upgraded().1;
    for (command, exempt_children) in [(use_marks(), 0), (exempt(first, &[0x1000], &[0x2000]), 1)] {
        assert_eq!(Command::decode(&command.encode().unwrap()), Ok(command.clone()));
        let (mut log, mut unchanged) = (upgraded().0, upgraded().0);
        log.apply(&command);
        unchanged.apply(&exempt(first, &[], &[]));
        assert_ne!(log.0.hash(), unchanged.0.hash(), "{command:?}");
        let restored = State::restore(&log.0.snapshot()).unwrap();
        assert_eq!((restored.hash(), &restored), (log.0.hash(), &log.0));
        assert_eq!(restored.exempt_children(), exempt_children);
    }
}

#[test]
fn use_of_marks_keeps_only_the_registrations_of_processes_with_a_copy() {
    let (mut log, _) = upgraded();
    let started = [process(1, 10), process(2, 20), process(3, 30)];
    log.apply(&Command::Members(MemberCommand::Started(started.to_vec())));
    log.apply(&use_marks());
    let registered = started.map(|(id, _)| log.0.membership().process(id));
    assert_eq!(registered, [Some(started[0].1), None, None]);
}

#[test]
fn takeover_with_marks_cuts_off_only_the_sas_that_are_still_exempt() {
    for (still, ended) in [(0x1000, 0x2000), (0x2000, 0x1000)] {
        let (mut log, first) = upgraded();
        log.apply(&use_marks());
        log.apply(&exempt(first, &[still, ended], &[]));
        log.apply(&exempt(first, &[], &[ended]));
        for next in [owner(1, 2, 3), owner(2, 1, 4)] {
            let granted = log.child(ended).outbound_high;
            log.take_ownership(next);
            log.apply(&exempt(next, &[], &[still]));
            let late = log.apply(&exempt(first, &[ended], &[]));
            assert!(matches!(late[..], [Effect::Refused(_)]));
            assert!(log.child(still).is_cut_off() && !log.child(still).outbound().is_empty());
            assert_eq!(
                (log.child(ended).ambiguous_up_to, log.child(ended).outbound_start),
                (0, granted)
            );
            assert_eq!(State::restore(&log.0.snapshot()).unwrap(), log.0);
        }
    }
}

#[test]
fn count_of_exempt_sas_ignores_repeated_unknown_and_deleted_sas() {
    let (mut log, first) = upgraded();
    log.apply(&exempt(first, &[0x1000, 0x1000, 0x2000, 0x3000], &[]));
    log.change(first, vec![redirect(0x2000, false)]);
    assert_eq!(log.0.exempt_children(), 2);
    log.change(first, vec![delete_child(0x1000, None)]);
    assert_eq!(log.0.exempt_children(), 1);
    log.apply(&Command::TakeOwnershipAndRetireKeys { owner: owner(2, 1, 3) });
    assert_eq!((log.0.exempt_children(), log.child(0x2000).is_exempt), (0, false));
}
