//! Writes the audit records of commands that change a member without its daemon.

use super::answer::{Exit, Outcome};
use crate::common::audit::{AuditRecord, AuditResult, Caller, Numbering, TAG, clipped};
use crate::common::journal;
use serde_json::json;
use std::path::Path;

/// The directory of the file with the number of this machine's last such record. The data directory
/// will not do: it may be missing, and root must not follow a link that the daemon has put there.
const NUMBER_DIRECTORY: &str = "/var/lib/misc";

/// Runs a command, and records it in the journal before and after. The first record remains if the
/// command reboots the machine.
pub(super) fn audited(action: &'static str, command: impl FnOnce() -> Outcome) -> Outcome {
    // These commands repair a cluster, so they must also work without a journal.
    if !Path::new(journal::SOCKET).exists() {
        return command();
    }
    let _exists = std::fs::create_dir(NUMBER_DIRECTORY);
    let words: Vec<_> = std::env::args_os().map(|it| it.to_string_lossy().into_owned()).collect();
    let write = |result, message: &str| {
        let details = json!({ "command": clipped(&words.join(" ")) });
        let record = AuditRecord::new(Some(Caller::this_process()), action, details);
        let record = record.with_result(result, message).with_names(true);
        Numbering::open(&Path::new(NUMBER_DIRECTORY).join(TAG))
            .write(record, |record| drop(journal::send(TAG, record)));
    };
    write(AuditResult::Unknown, "the command has started");
    let outcome = command();
    match &outcome {
        Ok(answer) if answer.exit == Exit::Failure => {
            write(AuditResult::Failed, &answer.notes.join("; "))
        }
        Ok(answer) => write(AuditResult::Ok, &answer.text),
        Err(fault) => write(AuditResult::Failed, &fault.message),
    }
    outcome
}
