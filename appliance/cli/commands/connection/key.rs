//! `holdfast connection key`: rotates a pre-shared key while peers still use the previous key.
//!
//! ```text
//!   key A  --psk-file B-->  key B, previous key A  --forget-previous-->  key B
//! ```
//!
//! This command sees only the new key. The connection's existing keys are represented by their
//! digests.

use crate::cli::answer::{Fault, Outcome};
use crate::cli::render::shell_word;
use crate::cli::request::unexpected_response;
use crate::cli::settings::{ChangeOptions, entry_of, fetch_entry, is_applied, put, read_key};
use clap::Args;
use holdfast_api::FailureCode;
use std::path::{Path, PathBuf};
use toml::Table;

/// The configuration options that hold the digests of an IKE connection's current and previous
/// pre-shared keys.
const CURRENT_DIGEST: &str = "psk_digest";
const PREVIOUS_DIGEST: &str = "former_psk_digest";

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
    trial: ChangeOptions,
}

/// Sets an IKE connection's new pre-shared key, or removes its previous key.
pub(super) fn run(socket: &Path, arguments: &KeyArguments) -> Outcome {
    let KeyArguments { name, psk_file, forget_former, trial } = arguments;
    let key = psk_file.as_deref().map(read_key).transpose()?;
    let settings = fetch_entry(socket, "connection", name)?;
    if settings.revision == 0 {
        return Err(Fault::of(
            FailureCode::ConfigUnavailable,
            "there is no cluster-wide configuration yet, because the members have not yet confirmed that their configuration files match",
            "run `holdfast status` to see what differs",
        ));
    }
    let present = entry_of(&settings, "connection", name)?;
    let store = |entry| put(socket, settings.revision, "connection", name, entry, trial);
    let Some(key) = key else {
        return store(without_previous(present));
    };
    let key = hex::encode(key);
    let replaced = with_key(present.clone(), &key);
    if *forget_former {
        return store(without_previous(replaced));
    }
    // Running the command twice with the same key must not drop the previous key, which peers still
    // use.
    if is_applied(socket, "connection", name, &replaced)? {
        return store(replaced);
    }
    let mut answer = store(rotate_key(present, name, &key)?)?;
    let note = "the previous key stays valid; once all peers use the new key, run:";
    answer
        .notes
        .push(format!("{note} holdfast connection key {} --forget-previous", shell_word(name)));
    Ok(answer)
}

/// Returns an IKE connection's configuration with its current pre-shared key replaced by `key`.
pub(super) fn with_key(mut entry: Table, key: &str) -> Table {
    entry.remove(CURRENT_DIGEST);
    entry.insert("psk_octets".to_owned(), key.into());
    entry
}

fn without_previous(mut entry: Table) -> Table {
    entry.remove(PREVIOUS_DIGEST);
    entry
}

/// Returns an IKE connection's configuration with `key` as its current pre-shared key and the old
/// key as its previous key. Fails if it already has a previous key.
fn rotate_key(entry: Table, name: &str, key: &str) -> Result<Table, Fault> {
    if entry.contains_key(PREVIOUS_DIGEST) {
        let command = format!("holdfast connection key {} --forget-previous", shell_word(name));
        return Err(Fault::usage(
            format!(
                "connection {name:?} still has a previous key, and another rotation would lock out peers that use it"
            ),
            format!("once all peers use the current key, run: {command}"),
        ));
    }
    let present = entry.get(CURRENT_DIGEST).cloned().ok_or_else(unexpected_response)?;
    let mut entry = with_key(entry, key);
    entry.insert(PREVIOUS_DIGEST.to_owned(), present);
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::answer::Exit;

    #[test]
    fn psk_rotation_keeps_the_previous_key_and_refuses_to_overwrite_it() {
        let entry: Table = toml::from_str("name = \"road\"\npsk_digest = \"aa\"\n").unwrap();
        let changed = rotate_key(entry, "road", "0102").unwrap();
        let expected = "former_psk_digest = \"aa\"\nname = \"road\"\npsk_octets = \"0102\"\n";
        assert_eq!(toml::to_string(&changed).unwrap(), expected);

        let shown = expected.replace("psk_octets = \"0102\"", "psk_digest = \"bb\"");
        let shown: Table = toml::from_str(&shown).unwrap();
        assert_eq!(rotate_key(shown.clone(), "road", "03").unwrap_err().exit, Exit::Usage);
        let rest = without_previous(shown);
        assert_eq!(toml::to_string(&rest).unwrap(), "name = \"road\"\npsk_digest = \"bb\"\n");
    }
}
