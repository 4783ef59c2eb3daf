//! Tests of consent with shards, and with a daemon of an earlier release.

use super::*;
use crate::cli::consent::ConsentOptions;
use holdfast_api::{Finding, FindingCode, SettingChange, SettingsPlan, Severity};

#[test]
fn earlier_daemon_makes_a_plain_change_and_is_never_given_a_strict_one() {
    let done = ResponseKind::Done(Done { operation: 3, text: "revision 3".into(), plan: None });
    let changes = vec![SettingChange { name: "target.web".into(), kind: 0 }];
    let plan = ResponseKind::SettingsPlan(SettingsPlan { changes, ..SettingsPlan::default() });
    let unknown = ResponseKind::Failure(Failure::invalid("unknown request"));

    for (words, answers) in [
        (
            &["user", "add", "ann", "--generate-password"][..],
            [ResponseKind::Settings(Box::default()), plan, done.clone()],
        ),
        (&["config", "reload"], [done.clone(), unknown, done]),
    ] {
        let plain = against_each(answers.to_vec(), words);
        assert_eq!((plain.exit, plain.stderr.as_str()), (Exit::Ok, ""), "{words:?}");

        let strict = against_each(answers.to_vec(), &[words, &["--strict", "--json"]].concat());
        assert_eq!(strict.json()["error"]["code"], "release_mismatch", "{words:?}");
    }
}

#[test]
fn undo_hint_names_the_shard_whose_revision_it_gives() {
    let hazard =
        Finding::new(FindingCode::AddressesTaken, Severity::Hazard, "taken".to_owned(), "");
    let plan = Some(Box::new(SettingsPlan { findings: vec![hazard], ..SettingsPlan::default() }));
    let mut status = samples::status();
    let shard = status.shard.get_or_insert_default();
    (shard.number, shard.count) = (1, 2);

    let (directory, _daemon) = serve([ResponseKind::Status(Box::new(status))]);
    let done = Done { operation: 7, plan, ..Done::default() };
    let notes = ConsentOptions::default().notes_after(&directory.path().join("socket"), &done);
    assert!(notes[1].ends_with("`holdfast config rollback 6 --shard 1`"), "{notes:?}");
}
