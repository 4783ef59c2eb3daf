//! `holdfast connection key`: rotates a pre-shared key while peers still use the previous key.
//!
//! ```text
//!   key A  --psk-file B-->  key B, previous key A  --forget-previous-->  key B
//! ```
//!
//! This command sees only the new key. The connection's existing keys are represented by their
//! digests.

use crate::cli::answer::{Fault, Outcome};
use crate::cli::entries::{entry_of, fetch_entry, is_applied, put};
use crate::cli::render::shell_operand;
use crate::cli::settings::{ChangeOptions, WithdrawalOptions, read_key};
use crate::config::edit::Entry;
use clap::Args;
use holdfast_api::{FailureCode, quoted};
use holdfast_options::daemon::connection::{PREVIOUS_PSK, PSK, PSK_HEX, SECTION};
use std::path::{Path, PathBuf};

#[derive(Debug, Args)]
pub(crate) struct KeyArguments {
    /// The connection's name.
    name: String,
    /// The file that contains the new pre-shared key. Use `-` for standard input.
    #[arg(long, value_name = "FILE", required_unless_present = "forget_former")]
    psk_file: Option<PathBuf>,
    /// Stop accepting the previous key. With --psk-file, accept only the new key from now on.
    #[arg(long = "forget-previous", alias = "forget-former")]
    forget_former: bool,
    #[command(flatten)]
    withdrawal: WithdrawalOptions,
    #[command(flatten)]
    trial: ChangeOptions,
}

/// Sets an IKE connection's new pre-shared key, or removes its previous key.
pub(super) fn run(socket: &Path, arguments: &KeyArguments) -> Outcome {
    let KeyArguments { name, psk_file, forget_former, withdrawal, trial } = arguments;
    let trial = &withdrawal.added_to(trial);
    let key = psk_file.as_deref().map(read_key).transpose()?;
    let settings = fetch_entry(socket, SECTION, name)?;
    if settings.revision == 0 {
        return Err(Fault::of(
            FailureCode::ConfigUnavailable,
            "there is no cluster-wide configuration yet, because the members have not yet confirmed that their configuration files match",
            "run `holdfast status` to see what differs",
        ));
    }
    let present = entry_of(&settings, SECTION, name)?;
    if key.is_some() && !present.has(PSK) {
        return Err(Fault::failure(
            format_args!("connection {} has no pre-shared key to rotate", quoted(&name)),
            "use `holdfast user passwd` for a password, or `holdfast credential` for a certificate",
        ));
    }

    let store = |entry: &Entry| put(socket, settings.revision, entry, trial);
    let mut replaced = present.clone();
    replaced.update(PSK_HEX, key.as_ref().map(hex::encode));
    let Some(key) = key.filter(|_| !forget_former) else {
        replaced.remove(PREVIOUS_PSK);
        let mut answer = store(&replaced)?;
        let note = "peers that still use the previous key will be refused at their next login";
        answer.notes.extend(present.has(PREVIOUS_PSK).then(|| note.to_owned()));
        return Ok(answer);
    };
    // Running the command twice with the same key must not drop the previous key, which peers still
    // use.
    if is_applied(socket, &replaced)? {
        return store(&replaced);
    }

    let mut answer = store(&rotate_key(present, &key)?)?;
    if !trial.dry_run {
        let note = "the previous key stays valid; once all peers use the new key, run:";
        answer.notes.push(format!("{note} {}", forgetting_command(name)));
    }
    Ok(answer)
}

fn forgetting_command(name: &str) -> String {
    format!("holdfast connection key --forget-previous {}", shell_operand(name))
}

/// Returns an IKE connection's configuration with `key` as its current pre-shared key and the old
/// key as its previous key. Fails if it already has a previous key.
fn rotate_key(mut entry: Entry, key: &[u8]) -> Result<Entry, Fault> {
    if entry.has(PREVIOUS_PSK) {
        let name = entry.name();
        let command = forgetting_command(name);
        return Err(Fault::usage(
            format!(
                "connection {} still has a previous key, and another rotation would lock out peers that use it",
                quoted(&name)
            ),
            format!("once all peers use the current key, run: {command}"),
        ));
    }

    entry.move_digest(PSK, PREVIOUS_PSK);
    entry.set(PSK_HEX, hex::encode(key));
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::answer::Exit;

    #[test]
    fn psk_rotation_keeps_the_previous_key_and_refuses_to_overwrite_it() {
        let entry = Entry::parse(SECTION, "name = \"road\"\npsk_digest = \"aa\"\n").unwrap();
        let changed = rotate_key(entry, &[1, 2]).unwrap();
        let expected = "former_psk_digest = \"aa\"\nname = \"road\"\npsk_octets = \"0102\"\n";
        assert_eq!(changed.to_setting().text.unwrap(), expected);

        let shown = expected.replace("psk_octets = \"0102\"", "psk_digest = \"bb\"");
        let mut shown = Entry::parse(SECTION, &shown).unwrap();
        assert_eq!(rotate_key(shown.clone(), &[3]).unwrap_err().exit, Exit::Usage);
        shown.remove(PREVIOUS_PSK);
        assert_eq!(shown.to_setting().text.unwrap(), "name = \"road\"\npsk_digest = \"bb\"\n");
    }
}
