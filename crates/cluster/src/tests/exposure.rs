//! The numbering of the IKE SAs whose keys a revoked member knew.

use super::*;
use std::collections::BTreeSet;

const MANY: usize = 3_000;

fn renewed(level: u32) -> (Log, Owner) {
    let (mut log, owner) = (Log::default(), owner(1, 1, 2));
    log.take_ownership(owner);
    log.apply(&Command::Members(MemberCommand::RaiseLevel(level)));
    for spi in (10..).take(MANY) {
        log.change(owner, vec![put_ike(IkeSpi(spi))]);
    }
    log.0.begin_renewal();
    (log, owner)
}

fn numbers(log: &Log) -> BTreeSet<u32> {
    log.0.ike_sas().map(|(_, it)| it.exposure).filter(|it| *it != 0).collect()
}

#[test]
fn exposed_sas_are_numbered_at_once_while_earlier_releases_apply_the_log() {
    assert_eq!(numbers(&renewed(26).0), (1..).take(MANY).collect());
}

#[test]
fn exposed_sas_are_numbered_in_batches_and_none_escapes_by_a_rekey_or_a_snapshot() {
    let (mut log, owner) = renewed(27);
    assert_eq!((numbers(&log).len(), log.0.exposed_ike_sas()), (1_024, MANY));
    let rekey =
        SessionChange { ike: 2_500, step: Some(SessionStep::Rekeyed(1)), ..Default::default() };
    log.change(
        owner,
        vec![
            put_ike(IkeSpi(1)),
            StateChange::Session(rekey.into()),
            delete_ike(IkeSpi(2_500), None),
        ],
    );
    let next = Rekeyed { renewal: log.0.revocations().renewal, ike_sas: Vec::new() };
    let next = Command::Members(MemberCommand::Revocation(RevocationCommand::Rekeyed(next)));
    for expected in [2_049, MANY] {
        log.0 = State::restore(&log.0.snapshot()).unwrap();
        log.apply(&next);
        assert_eq!((numbers(&log).len(), log.0.exposed_ike_sas()), (expected, MANY));
    }
    assert_eq!(log.0.revocations().unnumbered_from, None);
}
