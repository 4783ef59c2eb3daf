//! `holdfast connection key`: a new pre-shared key, while peers still have the one before.
//!
//! ```text
//!   key A  --psk-file B-->  key B, former key A  --forget-previous-->  key B
//! ```
//!
//! Contract: of all keys only the new one is known here; digests stand for those that the connection has.

use super::answer::{Answer, Exit, Fault};
use super::ask::misunderstood;
use super::render::shell_word;
use super::settings::{Trial, entry_of, fetch, is_in_force, put, read_key};
use crate::config::shared::to_hex;
use clap::Args;
use std::path::{Path, PathBuf};
use toml::Table;

/// What stands for the keys of a connection.
const PRESENT: &str = "psk_digest";
const FORMER: &str = "former_psk_digest";

#[derive(Debug, Args)]
pub(super) struct KeyArguments {
    /// The connection's name.
    name: String,
    /// The file that contains the new pre-shared key. Use `-` for standard input.
    #[arg(long, value_name = "FILE", required_unless_present = "forget_former")]
    psk_file: Option<PathBuf>,
    /// Stop accepting the previous key. With --psk-file, accept only the new key from now on.
    #[arg(long = "forget-previous", alias = "forget-former")]
    forget_former: bool,
    #[command(flatten)]
    trial: Trial,
}

/// Gives a connection a new key, or takes the former one from it.
pub(super) fn run(socket: &Path, arguments: &KeyArguments) -> Result<Answer, Fault> {
    let KeyArguments { name, psk_file, forget_former, trial } = arguments;
    let key = psk_file.as_deref().map(read_key).transpose()?;
    let settings = fetch(socket, false)?;
    if settings.revision == 0 {
        return Err(Fault {
            exit: Exit::Degraded,
            message: "there is no cluster-wide configuration yet, because the members have not yet confirmed that their configuration files match".into(),
            next_action: "run `holdfast status` to see what differs".to_owned(),
        });
    }
    let present = entry_of(&settings, "connection", name)?;
    let Some(key) = key else {
        return put(socket, ("connection", name), without_former(present), trial);
    };
    let key = to_hex(&key);
    let replaced = with_key(present.clone(), &key);
    if *forget_former {
        return put(socket, ("connection", name), without_former(replaced), trial);
    }
    // Who asks twice is not to lose the key that peers have.
    if is_in_force(socket, ("connection", name), &replaced)? {
        return put(socket, ("connection", name), replaced, trial);
    }
    let mut answer = put(socket, ("connection", name), beside(present, name, &key)?, trial)?;
    let note = "the previous key stays valid; once all peers use the new key, run:";
    answer
        .notes
        .push(format!("{note} holdfast connection key {} --forget-previous", shell_word(name)));
    Ok(answer)
}

/// The entry with this key in place of its present one.
pub(super) fn with_key(mut entry: Table, key: &str) -> Table {
    entry.remove(PRESENT);
    entry.insert("psk_octets".to_owned(), key.into());
    entry
}

fn without_former(mut entry: Table) -> Table {
    entry.remove(FORMER);
    entry
}

/// The entry with a new key beside the one it has.
fn beside(entry: Table, name: &str, key: &str) -> Result<Table, Fault> {
    if entry.contains_key(FORMER) {
        let command = format!("holdfast connection key {} --forget-previous", shell_word(name));
        return Err(Fault {
            exit: Exit::Usage,
            message: format!(
                "connection {name:?} still has a previous key, and another rotation would lock out peers that use it"
            ),
            next_action: format!("once all peers use the current key, run: {command}"),
        });
    }
    let present = entry.get(PRESENT).cloned().ok_or_else(misunderstood)?;
    let mut entry = with_key(entry, key);
    entry.insert(FORMER.to_owned(), present);
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_before_stays_and_none_is_lost_unasked() {
        let entry: Table = toml::from_str("name = \"road\"\npsk_digest = \"aa\"\n").unwrap();
        let changed = beside(entry, "road", "0102").unwrap();
        let expected = "former_psk_digest = \"aa\"\nname = \"road\"\npsk_octets = \"0102\"\n";
        assert_eq!(toml::to_string(&changed).unwrap(), expected);

        let shown = expected.replace("psk_octets = \"0102\"", "psk_digest = \"bb\"");
        let shown: Table = toml::from_str(&shown).unwrap();
        assert_eq!(beside(shown.clone(), "road", "03").unwrap_err().exit, Exit::Usage);
        let rest = without_former(shown);
        assert_eq!(toml::to_string(&rest).unwrap(), "name = \"road\"\npsk_digest = \"bb\"\n");
    }
}
