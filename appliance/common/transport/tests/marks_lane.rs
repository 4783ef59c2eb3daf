use super::*;

/// Connects two members, and takes both marks lanes in both directions.
fn pair_with_marks(dir: &Path) -> (Member, Member, [Vec<LentChannel>; 2]) {
    let (mut a, mut b) = pair(dir);
    assert!(!a.transport.has_marks_lanes(2));
    connect(&mut a, &mut b);
    let lent = take_lent(&mut a, &mut b, 4);
    assert!(a.transport.has_marks_lanes(2));
    (a, b, lent)
}

fn take_lent(a: &mut Member, b: &mut Member, count: usize) -> [Vec<LentChannel>; 2] {
    run_until(&mut [a, b], |ends| ends.iter().all(|it| it.transport.untaken.len() >= count));
    [a, b].map(|it| it.transport.untaken.drain(..).collect())
}

fn is_recalled(lent: &LentChannel) -> bool {
    matches!((&lent.recall).read(&mut [0]), Ok(0))
}

#[test]
fn ended_marks_lane_is_counted_and_reopened_without_disturbing_raft() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b, [of_a, of_b]) = pair_with_marks(dir.path());
    assert!(of_a.iter().all(|it| it.member == 2 && !is_recalled(it)));
    drop(of_a);
    for lent in of_b.into_iter().filter(|it| !it.is_outgoing) {
        lent.end(&CloseReason::Refused(Refusal::MessageMalformed));
    }
    take_lent(&mut a, &mut b, 4);
    assert_eq!(b.transport.refusals().count(Refusal::MessageMalformed), 2);
    assert_eq!((a.events, b.events), (vec![TransportEvent::Up(2)], vec![TransportEvent::Up(1)]));
}

#[test]
fn marks_lane_is_recalled_from_a_moved_or_removed_member() {
    let dir = create_ca(&[1, 2]);
    let (mut a, _b, [lent, _of_b]) = pair_with_marks(dir.path());
    a.transport.set_members(candidates(&[(2, free_address())]), BTreeSet::new());
    assert!(lent.iter().all(|it| is_recalled(it) == it.is_outgoing));
    a.transport.set_members(Candidates::new(), [2].into());
    assert!(lent.iter().all(is_recalled));
}

#[test]
fn marks_lane_is_recalled_when_its_ca_is_retired() {
    let (old, new) = (create_ca(&[1, 2]), create_ca(&[1]));
    let (mut a, _b, [lent, _of_b]) = pair_with_marks(old.path());
    a.transport.set_credentials(credentials(new.path(), 1));
    assert!(!lent.iter().any(is_recalled));
    a.transport.close_untrusted(clock::now());
    assert!(lent.iter().all(is_recalled));
}

#[test]
fn replaced_marks_lane_serves_until_its_replacement_is_established() {
    let dir = create_ca(&[1, 2]);
    let (mut a, mut b, [of_a, of_b]) = pair_with_marks(dir.path());
    a.transport.replace_lanes(2);
    assert!(!of_a.iter().any(is_recalled));
    let _new = take_lent(&mut a, &mut b, 2);
    assert!(of_a.iter().all(|it| is_recalled(it) == it.is_outgoing));
    assert!(of_b.iter().all(|it| is_recalled(it) != it.is_outgoing));
}
