//! Reads the pre-shared keys of a `[[connection]]`: the current key and, during a rotation, the
//! previous key.

use super::files::{SECRET_BYTES_MAX, read_secret};
use super::psk_formats::{self, Readings};
use super::read::{At, Section, text};
use super::sections::{Origin, path_in};
use std::path::Path;
use zeroize::Zeroizing;

/// The options that set the current key: inline text, a key file, or the bytes of such a file in
/// hexadecimal.
pub(crate) const PRESENT: [&str; 3] = ["psk", "psk_file", "psk_octets"];
/// The options that set the previous key, which stays valid alongside the current key.
pub(crate) const FORMER: [&str; 3] = ["former_psk", "former_psk_file", "former_psk_octets"];

/// Returns every pre-shared key that the connection accepts, the current key first. `is_needed` is
/// false if neither side authenticates with a pre-shared key.
pub(super) fn keys(s: &Section<'_, '_>, home: Origin<'_>, is_needed: bool) -> Option<Readings> {
    let present = one(s, home, PRESENT, "the pre-shared key");
    let former = one(s, home, FORMER, "the previous pre-shared key");
    let is_given = PRESENT.into_iter().any(|form| s.has(form));
    if !is_needed {
        if is_given {
            let remedy = "remove the key, or set auth or local_auth to \"psk\"";
            s.problems().warn(
                s.offset(),
                "this connection has a pre-shared key, but neither side authenticates with it",
                remedy,
            );
        }
        return Some(Readings::default());
    }
    if !is_given {
        s.problems().add(
            s.offset(),
            "this connection has no pre-shared key",
            "set psk or psk_file",
        );
    }
    let mut keys = present?;
    if let Some(former) = former {
        keys.add_former(&former);
    }
    Some(keys)
}

/// Reads the key that is given by one of the options in `forms`. Messages refer to the key as
/// `name`.
fn one(
    s: &Section<'_, '_>,
    home: Origin<'_>,
    forms: [&'static str; 3],
    name: &str,
) -> Option<Readings> {
    let [as_text, in_file, as_octets] = forms;
    let direct = s.optional(as_text, |value| {
        text(value).map(|text| (psk_formats::of_text(&Zeroizing::new(text)), name.to_owned()))
    });
    let from_file = s.optional(in_file, |value| {
        let path = path_in(home.folder)(value)?;
        key_file(&path).map(|readings| (readings, path.display().to_string()))
    });
    let octets = s.optional(as_octets, |value| {
        let octets = Zeroizing::new(text(value)?);
        let readings = psk_formats::of_file(
            &psk_formats::from_hex(&octets).ok_or("must be a string of hexadecimal digits")?,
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
    let At { value: (readings, name), offset } = direct.or(from_file).or(octets)?;
    for doubt in &readings.doubts {
        s.problems().warn(offset, format!("{name} {}", doubt.what), doubt.remedy);
    }
    if home.is_open && !s.has(in_file) {
        let in_file = s.spelling(in_file);
        let remedy = format!(
            "run `chmod 600` on this file, or move the key to a separate file and set {in_file}"
        );
        s.problems().warn(
            offset,
            "this file contains a pre-shared key and is readable by every user of this machine",
            remedy,
        );
    }
    Some(readings)
}

fn key_file(path: &Path) -> Result<Readings, String> {
    let readings = psk_formats::of_file(&read_secret(path, SECRET_BYTES_MAX)?);
    if readings.psk.is_empty() {
        return Err(format!("the key file {} is empty", path.display()));
    }
    Ok(readings)
}
