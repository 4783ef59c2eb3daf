//! Reads the pre-shared keys of a `[[connection]]`: the current key and, during a rotation, the
//! previous key.

use super::files::{SECRET_BYTES_MAX, read_secret};
use super::psk_formats::{self, Interpretations};
use super::read::{At, Section, text};
use super::sections::{Origin, path_in};
use crate::Check;
use holdfast_options::Declaration;
use holdfast_options::daemon::connection as options;
use std::path::Path;
use zeroize::Zeroizing;

/// The options that set the current pre-shared key: inline text, a key file, or the bytes of such a
/// file in hexadecimal.
const CURRENT: [&Declaration; 3] = [options::PSK, options::PSK_FILE, options::PSK_HEX];
/// The options that set the previous pre-shared key, which stays valid alongside the current key.
const PREVIOUS: [&Declaration; 3] =
    [options::PREVIOUS_PSK, options::PREVIOUS_PSK_FILE, options::PREVIOUS_PSK_HEX];

/// Returns every pre-shared key that the connection accepts, the current key first. `is_needed` is
/// false if neither side authenticates with a pre-shared key.
pub(super) fn keys(
    s: &Section<'_, '_>,
    origin: Origin<'_>,
    is_needed: bool,
) -> Option<Interpretations> {
    let current = read_key(s, origin, CURRENT, "the pre-shared key");
    let previous = read_key(s, origin, PREVIOUS, "the previous pre-shared key");
    let is_given = CURRENT.into_iter().any(|form| s.has(form));
    if !is_needed {
        if is_given {
            let remedy = "remove the key, or set auth or local_auth to \"psk\"";
            let what =
                "this connection has a pre-shared key, but neither side authenticates with it";
            s.problems().warn(Check::OptionUnused, s.offset(), what, remedy);
        }
        return Some(Interpretations::default());
    }
    if !is_given {
        let remedy = "set psk or psk_file";
        s.problems().add(s.offset(), "this connection has no pre-shared key", remedy);
    }
    let mut keys = current?;
    if let Some(previous) = previous {
        keys.add_previous(&previous);
    }
    Some(keys)
}

/// Reads the pre-shared key that is given by one of the options in `forms`. Messages refer to the
/// key as `name`.
fn read_key(
    s: &Section<'_, '_>,
    origin: Origin<'_>,
    forms: [&Declaration; 3],
    name: &str,
) -> Option<Interpretations> {
    let [as_text, in_file, as_hex] = forms;
    let direct = s.optional(as_text, |value| {
        text(value).map(|text| (psk_formats::of_text(&Zeroizing::new(text)), name.to_owned()))
    });
    let from_file = s.optional(in_file, |value| {
        let path = path_in(origin.directory)(value)?;
        key_file(&path).map(|readings| (readings, path.display().to_string()))
    });
    let bytes = s.optional(as_hex, |value| {
        let bytes = Zeroizing::new(text(value)?);
        let readings = psk_formats::of_file(
            &holdfast_options::key_text::from_hex(&bytes)
                .ok_or("must be a string of hexadecimal digits")?,
        );
        if readings.psk.is_empty() {
            return Err("encodes a key that contains only whitespace".to_owned());
        }
        Ok((readings, name.to_owned()))
    });
    let mut given = forms.into_iter().filter(|form| s.has(form));
    if let (Some(first), Some(second)) = (given.next(), given.next()) {
        let [first, second] = [first, second].map(|form| s.spelling(form));
        let remedy = "keep only one of them";
        s.problems().add(s.offset(), format!("both {first} and {second} are set"), remedy);
        return None;
    }
    let At { value: (readings, name), offset } = direct.or(from_file).or(bytes)?;
    for warning in &readings.warnings {
        s.problems().warn(
            Check::SecretFormat,
            offset,
            format!("{name} {}", warning.what),
            warning.remedy,
        );
    }
    if origin.is_world_accessible && !s.has(in_file) {
        let in_file = s.spelling(in_file);
        let remedy = format!(
            "run `chmod 600` on this file, or move the key to a separate file and set {in_file}"
        );
        let what =
            "this file contains a pre-shared key and is readable by every user of this machine";
        s.problems().warn(Check::SecretReadable, offset, what, remedy);
    }
    Some(readings)
}

fn key_file(path: &Path) -> Result<Interpretations, String> {
    let readings = psk_formats::of_file(&read_secret(path, SECRET_BYTES_MAX)?);
    if readings.psk.is_empty() {
        return Err(format!("the key file {} is empty", path.display()));
    }
    Ok(readings)
}
