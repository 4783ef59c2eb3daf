//! The file that a system is upgraded with: its squashfs, and one line at the end that says what it is.
//!
//! Any Linux mounts it as it stands. `scripts/lib/disk.sh` writes that line.

use std::str;

/// The longest last line that is looked for.
pub(crate) const LABEL_BYTES_MAX: u64 = 256;
/// What the line begins with: a kind and its version.
const KIND: [&str; 2] = ["holdfast-system", "1"];
/// What a squashfs begins with.
const MAGIC: &[u8] = b"hsqs";
/// Where it tells its length, in octets.
const LENGTH_AT: usize = 40;
/// As much of its beginning as is looked at.
pub(crate) const SUPERBLOCK_BYTES: usize = 96;

/// What the last line says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Label {
    /// The release.
    pub(crate) release: String,
    /// Octets before the line.
    pub(crate) length: u64,
    /// Their SHA-256, in hexadecimal.
    pub(crate) digest: String,
}

impl Label {
    /// Reads the end of a file that has `total` octets.
    pub(crate) fn parse(tail: &[u8], total: u64) -> Result<Self, &'static str> {
        const FOREIGN: &str = "the file is not a Holdfast system image, or is truncated";
        let text = tail.strip_suffix(b"\n").ok_or(FOREIGN)?;
        let start = text.iter().rposition(|octet| *octet == b'\n').ok_or(FOREIGN)?;
        let line = text.get(start.saturating_add(1)..).and_then(|line| str::from_utf8(line).ok());
        let words: Vec<&str> = line.ok_or(FOREIGN)?.split(' ').collect();
        let [kind, version, release, length, digest] = words.as_slice() else {
            return Err(FOREIGN);
        };
        if *kind != KIND[0] {
            return Err(FOREIGN);
        }
        if *version != KIND[1] {
            return Err("the system image has a format that this release does not support");
        }
        let length = length.parse().map_err(|_| FOREIGN)?;
        // The line has a line's end before and after it.
        let own = u64::try_from(words.join(" ").len()).map_or(0, |own| own.saturating_add(2));
        if total != own.saturating_add(length) {
            return Err("the system image is incomplete");
        }
        Ok(Self { release: (*release).to_owned(), length, digest: (*digest).to_owned() })
    }
}

/// The length that a squashfs tells at its beginning; `None` where there is none.
pub(crate) fn squashfs_length(start: &[u8]) -> Option<u64> {
    let field = start.get(LENGTH_AT..LENGTH_AT.checked_add(8)?)?;
    start.starts_with(MAGIC).then(|| field.try_into().ok().map(u64::from_le_bytes)).flatten()
}
