//! The conflict between two changes of the same configuration entry, which both the CLI and the
//! daemon detect.

use holdfast_api::{Failure, FailureCode};
use holdfast_eap::normal_name;

/// Returns the name of a setting in a form that is equal for all spellings of a user's name.
pub(crate) fn entry_key(name: &str) -> String {
    let user = name.strip_prefix("user.");
    user.map_or_else(|| name.to_owned(), |user| format!("user.{}", normal_name(user)))
}

/// Returns the refusal of a change that would overwrite someone else's change of `what`.
pub(crate) fn conflict(what: &str) -> Failure {
    let message = format!("someone else changed {what} in the meantime");
    let next_action = "see `holdfast config log`, then run the command again";
    Failure::of(FailureCode::ConfigConflict, &message, next_action)
}
