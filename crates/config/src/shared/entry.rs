//! Checks one list entry that the holder of an API token has sent, and finds the option at fault.

use super::{keys_for_digests, placeholder_local_sections, render_as_stored, wipe_table};
use crate::sections::{self, Origin};
use crate::{Problem, text};
use holdfast_api::{Failure, FailureCode, quoted};
use holdfast_cluster::SettingMap;
use holdfast_options::stored::{self, DIGEST_SUFFIX};
use holdfast_options::{Content, Declaration, Section, SettingName};
use std::path::Path;
use toml::{Table, Value};
use zeroize::Zeroizing;

/// The number of entries above which the connections or the users are left out of the search for
/// the option at fault, so that an invalid request stays cheap.
const COMPARED_MAX: usize = 1_024;

fn refusal(code: FailureCode, field: &str, message: &str) -> Failure {
    let fix = "correct the entry and try again; nothing was changed";
    Failure { field: field.to_owned(), ..Failure::of(code, message, fix) }
}

/// Returns the option that `key` sets, directly or by the digest of a secret.
fn option_of(section: &Section, key: &str) -> Option<&'static Declaration> {
    section.option(key).or_else(|| section.option(key.strip_suffix(DIGEST_SUFFIX)?)?.secret())
}

const fn is_for_tokens(option: &Declaration) -> bool {
    match option.content {
        Content::Public | Content::Secret | Content::HexOf(_) | Content::HashOf(_) => true,
        Content::Path | Content::FileOf(_) => false,
    }
}

/// Checks that the text of the setting `name` has only options that a token may set, and describes
/// no other entry.
///
/// # Errors
/// Returns the refusal, with the option at fault.
pub fn check_token_entry(name: &str, setting: &str) -> Result<(), Failure> {
    let invalid = |what: &str| refusal(FailureCode::ConfigInvalid, "", what);
    let SettingName { section, entry } =
        SettingName::parse(name).ok_or_else(|| invalid("there is no such list"))?;
    text::check_size(setting).map_err(|(_, what)| invalid(&what))?;
    let mut options: Table = toml::from_str(setting).map_err(|error| invalid(error.message()))?;
    let is_named = options.get("name").and_then(Value::as_str) == Some(entry);
    wipe_table(&mut options);
    for key in options.keys() {
        let Some(option) = option_of(section, key) else {
            let what = format!("a {} has no option {}", section.name, quoted(&key));
            return Err(refusal(FailureCode::ConfigInvalid, key, &what));
        };
        if !is_for_tokens(option) {
            let what = format!(
                "no token may set {option}, which names a file; send the file's content instead"
            );
            return Err(refusal(FailureCode::PermissionDenied, option.name, &what));
        }
    }
    // Otherwise a digest would carry this entry's secret to an entry of another name.
    if !is_named {
        let what = format!("the option name must be {}", quoted(&entry));
        return Err(refusal(FailureCode::ConfigInvalid, "name", &what));
    }
    Ok(())
}

/// Returns the option of the setting `name` that does not fit the other `settings`. `setting` has
/// one option on each line, and may have digests.
#[must_use]
pub fn option_at_fault(settings: &SettingMap, name: &str, setting: &str) -> Option<&'static str> {
    let section = SettingName::parse(name)?.section;
    let long: Vec<&str> = ["connection.", "user."]
        .into_iter()
        .filter(|it| settings.count_prefix(it) > COMPARED_MAX)
        .collect();
    let mut others = settings.clone();
    others.retain(|other, _| other != name && !long.iter().any(|list| other.starts_with(list)));
    // The entry comes last, because a conflict is reported at the later of two entries.
    let (local, shared) = (placeholder_local_sections(&[settings]), render_as_stored(&others));
    let header_line = local.lines().count() + shared.lines().count() + 1;
    let whole = Zeroizing::new(
        [local.as_str(), shared.as_str(), "[[", section.stored_name(), "]]\n", setting].concat(),
    );
    let origin = Origin { is_proposed: true, ..Origin::new(Path::new(".")) };
    let problems = sections::parse(&keys_for_digests(&whole), origin).err()?;
    // A wrong value comes first, because it can make another option seem to be missing.
    let own = problems.iter().filter(|it| it.line >= header_line);
    let Problem { line, what, remedy, .. } = own.min_by_key(|it| it.line == header_line)?;
    let statement =
        (line - header_line).checked_sub(1).and_then(|at| stored::parse(setting).nth(at));
    let placed = statement.and_then(|it| option_of(section, &it.name));
    // A missing option has no position, and a conflict has that of its entry.
    let words = [what, remedy]
        .into_iter()
        .flat_map(|it| it.split(|it: char| it != '_' && !it.is_alphanumeric()));
    let named = words.filter_map(|word| section.option(word)).find(|it| is_for_tokens(it));
    placed.filter(|it| it.name != "name").or(named).or(placed).map(|it| it.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::Document;

    #[test]
    fn token_may_set_no_file_no_unknown_option_and_no_other_entry() {
        for (text, code, field) in [
            ("name = 'a'\n\"password\\u005ffile\" = 'x'", "permission_denied", "password_file"),
            ("name = 'a'\n[[connection]]\nname = 'b'", "config_invalid", "connection"),
            ("name = 'a'\npsk_digest = '00'", "config_invalid", "psk_digest"),
            ("name = 'b'\npassword_digest = '00'", "config_invalid", "name"),
            ("name = 'a'\npassword = \"\"\"", "config_invalid", ""),
        ] {
            let failure = check_token_entry("user.a", text).unwrap_err();
            assert_eq!((&*failure.code, &*failure.field), (code, field), "{text}");
        }
        assert_eq!(check_token_entry("user.a", "name = 'a'\npassword_digest = '00'"), Ok(()));
    }

    #[test]
    fn option_at_fault_is_found_if_it_is_invalid_missing_or_refers_to_nothing() {
        let file =
            Document::parse(include_str!("../check_tests/member.toml"), Path::new("/")).unwrap();
        let site = "psk_digest = '0123456789abcdef01234567'\nremote_id = 'x.example.org'\n";
        let cases = [
            ("connection.x", format!("{site}remote_ts = ['10.200.0.0/24']"), None),
            ("connection.x", format!("{site}remote_ts = ['nonsense']"), Some("remote_ts")),
            (
                "connection.x",
                format!("{site}remote_ts = ['10.200.0.0/24']\nliveness_s = -1"),
                Some("dpd_interval_s"),
            ),
            ("connection.x", format!("{site}pool = 'none'"), Some("pool")),
            ("connection.x", "remote_ts = ['10.200.0.0/24']".to_owned(), Some("psk")),
            ("user.x", String::new(), Some("password")),
            ("target.x", String::new(), Some("address")),
        ];
        let found = cases.each_ref().map(|(name, text, _)| {
            option_at_fault(file.settings(), name, &format!("name = 'x'\n{text}\n"))
        });
        assert_eq!(found, cases.map(|(.., field)| field));
    }
}
