//! Keeps file names out of the replicated configuration. Each member would read such a file with
//! the daemon's privileges, and members could end up with different keys.

use super::wipe_table;
use crate::text;
use holdfast_options::daemon::is_file;
use toml::{Table, Value};

/// Checks the text of a setting that is about to be stored.
///
/// # Errors
/// Returns a message if the text names a file. A text that is not TOML on its own is refused too,
/// because it could become anything when it is joined with the next setting.
pub fn refuse_file_names(setting: &[u8]) -> Result<(), String> {
    let setting = str::from_utf8(setting).map_err(|error| error.to_string())?;
    text::check_size(setting).map_err(|(_, what)| what)?;
    let mut options: Table = toml::from_str(setting)
        .map_err(|error| format!("the setting is not valid TOML: {}", error.message()))?;
    let refusal = file_option(&options).map(|option| {
        format!(
            "the option {option} names a file, which the daemon does not read for a client; send the \
             file's content instead, as `holdfast config apply` does"
        )
    });
    wipe_table(&mut options);
    refusal.map_or(Ok(()), Err)
}

/// Searches the options, and the list entries that headers such as `[[user]]` would add.
fn file_option(options: &Table) -> Option<&String> {
    let entries =
        options.values().filter_map(Value::as_array).flatten().filter_map(Value::as_table);
    entries.chain([options]).flat_map(Table::keys).find(|option| is_file(option))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::{Document, setting, text_of};
    use std::io::Write;

    #[test]
    fn file_options_are_refused_in_every_spelling_but_not_as_names_or_values() {
        for text in [r#""psk\u005ffile"='x'"#, "[[ca]]\ncrl_file='x'", "key_file='x'\na='''"] {
            assert!(refuse_file_names(text.as_bytes()).is_err(), "{text}");
        }
        assert_eq!(refuse_file_names(b"name='psk_file'\nfixed={a_file='10.0.0.1'}"), Ok(()));
    }

    #[test]
    fn revision_that_an_earlier_release_stored_with_a_file_option_still_opens() {
        let mut key = tempfile::NamedTempFile::new().unwrap();
        key.write_all(b"swordfish-swordfish").unwrap();
        let path = key.path().to_str().unwrap();
        let example = include_str!("../example.toml").replace("road.psk", path);
        let document = Document::parse(&example, "/".as_ref()).unwrap();
        let mut stored = document.settings().clone();
        let mut road: Table = toml::from_str(text_of(&stored["connection.road"])).unwrap();
        road.remove("psk_octets");
        road.insert("psk_file".into(), path.into());
        stored.insert("connection.road".into(), setting(1, road));
        let config = document.config(&stored).unwrap();
        assert_eq!(config.expect_traffic().connections[0].psk.as_bytes(), b"swordfish-swordfish");
    }
}
