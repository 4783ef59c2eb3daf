//! Keeps withdrawals in force when other changes are undone (invariant 7).
//!
//! A withdrawal removes a user, replaces a password, disables an entry or brings an expiry forward.
//! During a trial it is permanent, so it is also applied to the values that the rollback restores.

use super::history::{differing, options, statements, with_options_of};
use crate::limits;
use holdfast_api::quoted;
use holdfast_cluster::{Amendment, Setting, SettingEdit, SettingMap, Settings, Undo};
use holdfast_options::daemon::{ca, connection, user};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Returns the first Unix second at which a user with this value of `expires` is refused.
///
/// # Errors
/// Returns a message with the accepted forms.
pub fn parse_expiry(text: &str) -> Result<u64, String> {
    let unix_s = |it: &str| OffsetDateTime::parse(it, &Rfc3339).map(OffsetDateTime::unix_timestamp);
    let end_of_day = |_| unix_s(&format!("{text}T23:59:59Z")).map(|last| last + 1);

    // The replicated log compares the settings of users line by line.
    let expiry = unix_s(text).or_else(end_of_day).ok().filter(|_| !text.contains(char::is_control));
    expiry.and_then(|it| u64::try_from(it).ok()).ok_or_else(|| {
        format!(
            "{} is not a date such as 2030-06-30, or a time such as 2030-06-30T17:00:00+02:00",
            quoted(&text)
        )
    })
}

fn is_disabled(entry: &Setting) -> bool {
    statements(entry).any(|it| user::DISABLED.is_named(&it.name) && !it.is_false())
}

fn expiry(entry: &Setting) -> Option<u64> {
    let text = statements(entry).find(|it| user::EXPIRES.is_named(&it.name))?.strings().pop()?;
    parse_expiry(&text).ok()
}

fn expires_before(one: &Setting, other: &Setting) -> bool {
    expiry(one).is_some_and(|one| expiry(other).is_none_or(|other| one < other))
}

/// Returns whether `one` is disabled or expired at a time when `other` is not.
#[must_use]
pub fn is_more_suspended(one: &Setting, other: &Setting) -> bool {
    !is_disabled(other) && (is_disabled(one) || expires_before(one, other))
}

fn only_withdraws(active: &SettingMap, SettingEdit { name, to }: &SettingEdit) -> bool {
    let is_user = name.starts_with("user.");
    let Some(before) = active.get(name).filter(|_| is_user || name.starts_with("connection."))
    else {
        return false;
    };
    let Some(after) = to else { return is_user };

    differing(&options(before), &options(after)).iter().all(|option| {
        user::PASSWORD.is_named(option)
            || user::DISABLED.is_named(option) && is_disabled(after)
            || user::EXPIRES.is_named(option) && expires_before(after, before)
    })
}

/// Returns whether an edit replaces only a pre-shared key or a CRL.
fn only_revokes(active: &SettingMap, SettingEdit { name, to }: &SettingEdit) -> bool {
    let Some((before, after)) = active.get(name).zip(to.as_ref()) else { return false };

    differing(&options(before), &options(after)).iter().all(|option| {
        connection::SECTION.has(name)
            && (connection::PSK.is_named(option) || connection::PREVIOUS_PSK.is_named(option))
            || ca::SECTION.has(name) && ca::CRL.is_named(option)
    })
}

/// Returns whether each of `edits` removes a setting, withdraws access or revokes a credential.
pub(super) fn only_remove_or_withdraw(active: &SettingMap, edits: &[SettingEdit]) -> bool {
    let mut written = edits.iter().filter(|it| it.to.is_some() && !it.is_amendment());
    // Each of these edits is parsed on the controller's thread.
    let mut parsed = written.by_ref().take(limits::SETTINGS_PART_EDITS);
    parsed.all(|it| only_withdraws(active, it) || only_revokes(active, it))
        && written.next().is_none()
}

/// Returns the amendments with which `edits` outlast the running trial. Returns `None` if there is no
/// trial, or if the edits do more than withdraw.
pub(super) fn past_trial(settings: &Settings, edits: &[SettingEdit]) -> Option<Vec<SettingEdit>> {
    // The activation visits each of these edits on the controller's thread.
    let is_small = (1..=limits::SETTINGS_PART_EDITS).contains(&edits.len());
    let mut restored = settings.trial_undo().filter(|_| is_small)?;

    let mut amendments = Vec::new();
    for edit in edits {
        let before = settings
            .active()
            .get(&edit.name)
            .filter(|_| only_withdraws(settings.active(), edit))?;
        for name in
            carry_over(&mut restored, settings.active(), &edit.name, before, edit.to.as_ref())
        {
            amendments
                .extend(restored.get(&name).map(|to| Amendment::Trial.edit(&name, to.clone())));
        }
    }
    Some(amendments)
}

/// Applies the withdrawal that took the entry `name` from `before` to `after` to the values that a
/// rollback restores. Returns the names of the values that stand for the entry.
pub(super) fn carry_over(
    restored: &mut Undo,
    active: &SettingMap,
    name: &str,
    before: &Setting,
    after: Option<&Setting>,
) -> Vec<String> {
    let mut names = vec![name.to_owned()];
    if restored.get(name) == Some(&None) {
        let removed = restored.iter().filter(|(other, _)| !active.contains_key(*other));
        let renamed = removed.filter(|(other, old)| {
            old.as_ref().is_some_and(|old| is_renamed((other, old), (name, before)))
        });
        names.extend(renamed.map(|(other, _)| other.clone()));
    }

    for name in &names {
        match (restored.get(name), after) {
            (_, None) => _ = restored.remove(name),
            (Some(Some(old)), Some(after)) => {
                // Shortening the trial's extension of an account must not make the rest permanent.
                let mut edited = differing(&options(before), &options(after));
                edited.retain(|it| !user::EXPIRES.is_named(it) || expires_before(after, old));

                let withdrawn = with_options_of(old, after, edited);
                restored.insert(name.clone(), Some(withdrawn));
            }
            (_, Some(_)) => {}
        }
    }
    names
}

/// Returns whether an added entry is a removed one under another name.
fn is_renamed((from, old): (&str, &Setting), (to, new): (&str, &Setting)) -> bool {
    if !(from.starts_with("connection.") && to.starts_with("connection.")) {
        return Settings::is_same_user(from, to);
    }

    let selecting = [connection::AUTH, connection::REMOTE_ID, connection::GROUPS, connection::PSK];
    let edited = differing(&options(old), &options(new));
    !edited.iter().any(|name| selecting.iter().any(|option| option.is_named(name)))
}

#[cfg(test)]
mod tests {
    use super::super::history::rollback;
    use super::super::history::testing::History;

    const START: &str = "ike.hash_passwords: hash_passwords=false; a: x=1; connection.c: psk='1'; user.u: expires='2030-06-30', password='1'";

    #[test]
    fn withdrawal_leaves_a_trial_running_and_outlasts_its_rollback() {
        let (regrouped, respelled) =
            ("user.u: groups=1, password='1'", "user.u; user.U: password='1'");
        let (new_password, disabled) =
            ("user.u: expires='2030-06-30', password='2'", "connection.c: disabled=true, psk='1'");
        let earlier = "user.u: expires='2030-06-30T08:00:00Z', password='1'";
        let earlier_in_utc = "user.u: expires='2030-07-01T01:00:00+02:00', password='1'";

        for (trial, withdrawal, lasting) in [
            ("a: x=2", new_password, new_password),
            ("a: x=2", disabled, disabled),
            ("a: x=2", earlier, earlier),
            ("a: x=2", earlier_in_utc, earlier_in_utc),
            ("user.u: password='1'", earlier, earlier),
            ("user.u: password='1'", "user.u: expires='2033-01-01', password='1'", START),
            (regrouped, "user.u", "user.u"),
            (regrouped, "user.u: groups=1, password='2'", new_password),
            (respelled, "user.U", "user.u"),
            (respelled, "user.U: password='2'", new_password),
            ("user.v: password='1'", "user.v: disabled=true, password='1'", "user.v"),
            ("connection.c: psk='2'", "connection.c: disabled=true, psk='2'", disabled),
            (
                "connection.c; connection.d: psk='1'",
                "connection.d: disabled=true, psk='1'",
                disabled,
            ),
        ] {
            let mut history = History::of(&[START]);
            let expected = history.after(lasting);
            history.try_out(trial, 0);
            history.request(withdrawal);

            let settings = history.settings();
            assert_eq!(settings.first_on_trial(), Some(2), "{withdrawal}");
            assert_eq!(settings.after(&rollback(settings, 1).unwrap()), expected, "{withdrawal}");

            history.expire();
            assert_eq!(*history.settings().active(), expected, "{withdrawal}");
        }
    }

    #[test]
    fn change_that_does_more_than_withdraw_confirms_a_trial() {
        let mut history = History::of(&[START]);
        history.try_out("connection.c: disabled=true, psk='1'; user.v: password='1'", 0);

        for change in [
            "a; user.u",
            "user.w: password='1'",
            "user.v: groups=[], password='2'",
            "user.u: password='1'",
            "user.u: expires='2030-07-01', password='1'",
            "user.u: expires='2030-06-30T23:00:00-05:00', password='1'",
            "connection.c: disabled=false, psk='1'",
        ] {
            assert!(!history.prepare(change).keeps_trial(), "{change}");
        }

        assert!(history.prepare("user.v: password='2'").keeps_trial());
    }

    #[test]
    fn withdrawals_of_a_trial_itself_are_rolled_back() {
        let (mut history, change) =
            (History::of(&[START]), "a; connection.c: disabled=true; user.u");
        let before = history.settings().active().clone();

        history.try_out(change, 0);
        history.expire();
        assert_eq!(*history.settings().active(), before);
    }
}
