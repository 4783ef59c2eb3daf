//! Tests the codes in the output of commands, and generates `docs/codes.md`.

use super::*;
use crate::common::reference_pages::{cell, check};
use crate::config::Check;
use holdfast_api::{FailureCode, FindingCode, ProblemCode};

fn problem_row(code: &ProblemCode) -> String {
    // Neither a placeholder nor a pipe gives a command that can be copied from a table.
    let fix =
        Some(code.next_action()).filter(|it| !it.contains(['{', '|']) && !it.contains(" ID`"));
    let fix = fix.unwrap_or("see `holdfast status`");
    format!("| `{}` | {} | {fix} |\n", code.name(), cell(code.description()))
}

/// Describes what a command does when the daemon answers with `code`.
fn failure_row(code: &FailureCode) -> String {
    let refusal = ResponseKind::Failure(Failure::of(*code, "refused", ""));
    let ran = against(refusal, &["flow", "list", "--json"]).0;
    let error = &ran.json()["error"];
    assert_eq!(error["code"], code.name());
    assert_eq!(error["outcome_unknown"], *code == FailureCode::OutcomeUnknown);
    let retryable = if error["retryable"] == true { "yes" } else { "no" };
    let (name, exit) = (code.name(), ran.exit as u8);
    format!("| `{name}` | {exit} | {retryable} | {} |\n", cell(code.description()))
}

#[test]
fn the_codes_reference_page_is_current() {
    let problems: String = ProblemCode::ALL.iter().map(problem_row).collect();
    let failures: String = FailureCode::ALL.iter().map(failure_row).collect();
    let row = |name, description| format!("| `{name}` | {} |\n", cell(description));
    let consequences: String =
        FindingCode::ALL.iter().map(|it| row(it.name(), it.description())).collect();
    let checks: String = Check::ALL.iter().map(|it| row(it.name(), it.description())).collect();
    let page = format!(
        "# Problem and failure codes

The wording of a message can change between releases, but its code does not. Use the code in scripts and alerts, and expect
new codes in later releases.

## Problems and notices

In `holdfast status --json`, each entry of `problems` and `notices` has a `code`. Many also have a `subject`, which is the ID,
name or address of the object concerned. The [metrics](metrics.md) `holdfast_problems_by_code` and `holdfast_notices_by_code`
count the entries. A word in braces stands for a value.

| Code | Message or meaning | Next action |
|---|---|---|
{problems}
## Findings

The plan of a configuration change has `findings`, each with a `code` and a `severity`: `note`, `warning` or `hazard`.
A hazard [needs consent](configure.md#hazards). These findings are consequences of the change:

| Code | Meaning |
|---|---|
{consequences}
`holdfast config check` reports the following as faults or warnings. A plan has those that the change adds, and a
fault is a hazard.

| Code | Meaning |
|---|---|
{checks}
## Failures

If a command that has `--json` fails, the output's `error` has the fields `code`, `retryable` and `outcome_unknown`.
`holdfast_failed_requests_total` counts the failures that the daemon reports.
If the owner refuses a configuration change that a standby
forwarded, and the failure is not retryable, the exit code is 1.

| Code | Exit code | Retryable | Meaning |
|---|---|---|---|
{failures}"
    );
    check("codes.md", &page);
}
