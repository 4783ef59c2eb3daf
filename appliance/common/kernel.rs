//! Compares the releases of Linux.

/// Returns whether a release, as `uname -r` prints it, is older than a major and minor version.
pub(crate) fn is_before(release: &str, version: [u32; 2]) -> bool {
    let numbers = release.split(|it: char| !it.is_ascii_digit());
    numbers.map(|it| it.parse::<u32>().unwrap_or(0)).lt(version)
}
