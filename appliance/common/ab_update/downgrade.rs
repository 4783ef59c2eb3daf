//! Decides whether an appliance may move to an older release.

use super::SystemError;
use std::io::ErrorKind;
use std::path::Path;

/// The file whose presence forbids downgrades. It is not an option in `holdfast.toml`, because it
/// must also hold while that file is invalid, and must not stop a release that does not know it.
pub(crate) const FORBID_DOWNGRADE: &str = "/etc/holdfast/forbid-downgrade";

/// Returns the version and the commit count of a release such as `0.1.0+1486.c04a3e42fb01`. The
/// first appliances name no release, and sort before all others.
fn rank(release: &str) -> Vec<u64> {
    release.split(['.', '+']).take(4).map_while(|number| number.parse().ok()).collect()
}

/// Returns a warning if `wanted` is older than `running`, or fails if the file `setting` exists.
pub(crate) fn check_downgrade(
    running: &str,
    wanted: &str,
    setting: &Path,
) -> Result<Option<String>, SystemError> {
    if rank(wanted) >= rank(running) {
        return Ok(None);
    }
    let wanted = if wanted.is_empty() { "an earlier release" } else { wanted };
    let what = format!("this is a downgrade from {running} to {wanted}");
    match setting.symlink_metadata() {
        Ok(_) => Err(SystemError::Downgrade(what)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some(format!(
            "{what}, which may lack security fixes and contain an earlier release key"
        ))),
        Err(error) => Err(SystemError::file(setting, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_downgrade_warns_and_the_setting_forbids_it() {
        let directory = tempfile::tempdir().unwrap();
        let (present, absent) = (directory.path(), &directory.path().join("absent"));
        let releases =
            ["", "0.1.0+999.ffff", "0.1.0+1000.1234", "0.2.0+9.ab", "0.9.0+7.ab", "0.10.0+5.ab"];
        for (from, running) in releases.iter().enumerate() {
            for (to, wanted) in releases.iter().enumerate() {
                let warning = check_downgrade(running, wanted, absent).unwrap();
                let is_refused = check_downgrade(running, wanted, present).is_err();
                assert_eq!([warning.is_some(), is_refused], [to < from; 2], "{running} {wanted}");
            }
        }
        let same_count = check_downgrade("0.1.0+7.999", "0.1.0+7.111", present);
        assert!(same_count.is_ok(), "a commit's name has no order");
    }
}
