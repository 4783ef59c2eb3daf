//! Tests of what the command line shows of hazards.

use super::*;
use holdfast_api::{Consent, Finding, FindingCode, SettingsPlan, Severity};

const ADD: [&str; 4] = ["user", "add", "ann lee", "--generate-password"];

#[test]
fn refusal_names_each_hazard_once_and_the_command_that_accepts_them() {
    let hazard = |code, what: &str| Finding::new(code, Severity::Hazard, what.to_owned(), "");
    let findings = vec![
        hazard(FindingCode::LoginLost, "first harm"),
        hazard(FindingCode::GroupUnused, "second harm"),
    ];
    let refusal = Consent::default().refusal(&SettingsPlan { findings, ..SettingsPlan::default() });
    let answers =
        vec![ResponseKind::Settings(Box::default()), ResponseKind::Failure(refusal.unwrap())];

    let ran = against_each(answers, &ADD);
    assert_eq!(ran.exit, Exit::Failure);
    assert_eq!(["first harm", "second harm"].map(|it| ran.stderr.matches(it).count()), [1, 1]);
    let command = "user add 'ann lee' --generate-password --accept group_unused,login_lost";
    assert!(ran.stderr.trim_end().ends_with(command), "{}", ran.stderr);
}
