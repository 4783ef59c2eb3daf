//! Refuses configuration changes for which the owner's disk has no room.
//!
//! The daemon keeps a reserve of disk space for the log. That reserve is for the traffic (logins,
//! rekeys and sequence numbers) and for withdrawals (invariant 7), so no other change may use it.

use super::withdrawals;
use crate::limits;
use holdfast_api::{Failure, FailureCode, Finding, FindingCode, Severity};
use holdfast_cluster::{SettingEdit, SettingMap};

/// The number of times that a change is counted: in the log, in the next snapshot, and twice in the
/// reserve, which grows with the snapshot.
const COPIES: u64 = 4;

/// The disk space that configuration changes may use on this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskRoom {
    /// The free bytes beyond the reserve for the log.
    pub bytes: u64,
    /// The path of the data directory, by which a refusal names the disk.
    pub data_dir: String,
}

impl DiskRoom {
    /// Checks that `edits` fit on the disk, or only withdraw something from the `active` settings.
    pub(super) fn check(&self, active: &SettingMap, edits: &[SettingEdit]) -> Result<(), Failure> {
        let Some(Finding { what, remedy, .. }) = self.shortage(active, edits) else {
            return Ok(());
        };
        Err(Failure::of(FailureCode::DiskFull, &format!("nothing has changed: {what}"), &remedy))
    }

    /// Returns the finding with which a plan predicts that [`Self::check`] fails.
    pub(super) fn shortage(&self, active: &SettingMap, edits: &[SettingEdit]) -> Option<Finding> {
        let stored = |edit: &SettingEdit| {
            let text = edit.to.as_ref().map_or(0, |setting| setting.text().len());
            (edit.name.len() + text + limits::SETTING_FRAME_BYTES) as u64
        };
        let needed = edits.iter().map(stored).sum::<u64>().saturating_mul(COPIES);
        if needed <= self.bytes || withdrawals::only_remove_or_withdraw(active, edits) {
            return None;
        }

        let what = format!(
            "the disk of the owner's data directory {} is too full for this change",
            self.data_dir
        );
        let remedy = "free space on that disk, and try again; meanwhile you can still disable or remove users and connections, and revoke tokens and certificates";
        Some(Finding::new(FindingCode::DiskFull, Severity::Warning, what, remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::super::history::testing::History;
    use super::*;

    const START: &str = "authority.a: crl='1'; connection.c: psk='1'; user.u: password='1'";

    fn refusal(history: &History, bytes: u64, change: &str) -> Option<FailureCode> {
        let room = DiskRoom { bytes, data_dir: "/data".to_owned() };
        room.check(history.settings().active(), &history.edits(change)).err()?.known_code()
    }

    #[test]
    fn full_disk_admits_only_removals_and_withdrawals() {
        let history = History::of(&[START]);
        for withdrawal in [
            "user.u",
            "connection.c; authority.a",
            "user.u: disabled=true, password='1'",
            "user.u: expires='2030-06-30', password='2'",
            "connection.c: disabled=true, psk='1'",
            "connection.c: psk='2'",
            "authority.a: crl='2'",
        ] {
            assert_eq!(refusal(&history, 0, withdrawal), None, "{withdrawal}");
        }

        for change in [
            "user.v: password='1'",
            "user.u; user.v: password='1'",
            "user.u: groups=1, password='1'",
            "connection.c: groups=1, psk='2'",
            "authority.b: crl='1'",
        ] {
            assert_eq!(refusal(&history, 0, change), Some(FailureCode::DiskFull), "{change}");
            assert_eq!(refusal(&history, 1 << 10, change), None, "{change}");
        }
    }

    #[test]
    fn change_is_refused_if_it_is_larger_than_the_room() {
        let large = format!("user.v: password='{}'", "x".repeat(1 << 10));
        let history = History::of(&[START]);
        assert_eq!(refusal(&history, 4 << 10, &large), Some(FailureCode::DiskFull));
        assert_eq!(refusal(&history, 5 << 10, &large), None);
    }

    #[test]
    fn full_disk_admits_any_number_of_removals_but_a_limited_number_of_edits() {
        let users = |count: usize, text: &str| {
            Vec::from_iter((0..count).map(|it| format!("user.{it}{text}"))).join("; ")
        };
        let most = limits::SETTINGS_PART_EDITS;
        let history = History::of(&[users(most + 1, ": password='1'").as_str()]);
        let disable = |count| refusal(&history, 0, &users(count, ": disabled=true, password='1'"));

        assert_eq!(refusal(&history, 0, &users(most + 1, "")), None);
        assert_eq!((disable(most), disable(most + 1)), (None, Some(FailureCode::DiskFull)));
    }
}
