//! Reads the post-quantum pre-shared key (PPK, RFC 8784) of a `[[connection]]`.

use super::Problems;
use super::psk_formats::unquoted;
use super::read::{At, Section, flag, text};
use super::sections::Origin;
use super::users::optional_line;
use crate::Check;
use holdfast_api::quoted;
use holdfast_ike::Ppk;
use holdfast_member::Connection;
use holdfast_options::daemon::connection as options;
use holdfast_options::key_text::decode_ppk;
use std::collections::BTreeMap;

/// The length that RFC 8784 section 6 recommends, because a quantum computer halves its strength.
const KEY_BYTES_ADVISED: usize = 32;
/// The maximum length of a PPK's ID, which is sent in every IKE_AUTH request.
const ID_BYTES_MAX: usize = 255;

pub(super) fn read(s: &Section<'_, '_>, origin: Origin<'_>) -> Option<Ppk> {
    let forms = [options::PPK, options::PPK_FILE];
    let line = optional_line(s, origin, forms);
    let id = s.optional(options::PPK_ID, |value| match text(value)? {
        id if (1..=ID_BYTES_MAX).contains(&id.len()) => Ok(id.into_bytes()),
        _ => Err(format!("must have 1 to {ID_BYTES_MAX} bytes")),
    });
    let is_required = s.or(options::PPK_REQUIRED, true, flag).value;
    let (has_key, problems) = (forms.iter().any(|form| s.has(form)), s.problems());
    if has_key && !s.has(options::PPK_ID) {
        let remedy = "set ppk_id to the name that the peer uses for this key";
        problems.add(s.offset(), "this connection has a PPK, but no ppk_id", remedy);
    } else if !has_key && (s.has(options::PPK_ID) || s.has(options::PPK_REQUIRED) && is_required) {
        let what = "this connection has ppk_id or ppk_required, but no PPK";
        problems.add(s.offset(), what, "set ppk or ppk_file");
    }
    let At { value: line, offset } = line?;
    let Some(key) = decode_ppk(&line) else {
        let what = "the PPK is not valid hexadecimal after 0x, or base64 after 0s";
        problems.add(offset, what, "correct the key");
        return None;
    };
    if unquoted(&line).is_some() {
        let what = "the PPK is enclosed in quotes, which count as part of the key";
        problems.warn(
            Check::SecretFormat,
            offset,
            what,
            "delete the quotes unless they are intended",
        );
    }
    if key.len() < KEY_BYTES_ADVISED && !origin.is_proposed {
        let what = format!("the PPK is shorter than {KEY_BYTES_ADVISED} bytes");
        problems.warn(
            Check::PpkShort,
            offset,
            what,
            "create one with `echo 0x$(openssl rand -hex 32)`",
        );
    }
    Some(Ppk { id: id?.value, key: key.as_slice().into(), is_required })
}

/// Reports an ID that stands for several keys, because the ID alone selects a peer's PPK.
pub(super) fn check(connections: &[Connection], places: &[usize], problems: &Problems<'_>) {
    let mut known = BTreeMap::new();
    for (connection, offset) in connections.iter().zip(places) {
        let (name, Some(ppk)) = (&connection.name, &connection.ppk) else { continue };
        let (first, key) = *known.entry(&ppk.id).or_insert((name, &ppk.key));
        if *key != ppk.key {
            let what = format!(
                "connections {} and {} have the same ppk_id for different PPKs",
                quoted(&first),
                quoted(&name)
            );
            problems.add(*offset, what, "give each PPK its own ppk_id");
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;
    use crate::shared::{Document, render};
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    fn example(options: &str) -> String {
        include_str!("example.toml")
            .replace("psk_file = \"road.psk\"", &format!("psk = 'x'\n{options}"))
    }

    #[test]
    fn ppk_file_is_decoded_and_replicated_with_its_content() {
        let directory = tempfile::tempdir().unwrap();
        let (file, text) = (directory.path().join("k"), example("ppk_file = 'k'\nppk_id = 'a'"));
        for written in ["abc\n", "\u{feff}0x616263 \r\n", "0sYWJj"] {
            fs::write(&file, written).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
            let document = Document::parse(&text, directory.path()).unwrap();
            let direct = Config::parse(&text, directory.path()).unwrap();
            fs::remove_file(&file).unwrap();
            for config in [direct, document.config(document.settings()).unwrap()] {
                assert!(
                    config.warnings.iter().any(|it| it.problem.what.contains("PPK is shorter"))
                );
                let ppk = config.traffic.unwrap().connections[0].options().ppk.unwrap();
                assert_eq!((ppk.key.as_bytes(), ppk.is_required), (&b"abc"[..], true));
            }
            let shown = render(document.settings()).replace("ppk =", "ppk_digest =");
            Document::parse_proposed(&shown, directory.path()).unwrap();
        }
    }

    #[test]
    fn incomplete_malformed_or_ambiguous_ppks_are_errors_that_do_not_quote_the_key() {
        let other = "[[connection]]\nname = 'b'\npsk = 'y'\nremote_ts = ['10.9.0.0/24']\nppk = 'b'\nppk_id = 'a'\n";
        for (options, expected) in [
            ("ppk = 'hush'", "no ppk_id"),
            ("ppk_id = 'c'", "but no PPK"),
            ("ppk_required = true", "but no PPK"),
            ("ppk = ''\nppk_id = 'c'", "empty"),
            ("ppk = '0xhush'\nppk_id = 'c'", "not valid hexadecimal"),
            ("ppk = 'hush'\nppk_id = 'a'", "same ppk_id for different PPKs"),
        ] {
            let problems = Config::parse(&(example(options) + other), Path::new("/")).unwrap_err();
            let said = format!("{problems:?}");
            assert!(said.contains(expected) && !said.contains("hush"), "{said}");
        }
    }
}
