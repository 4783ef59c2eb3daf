//! Replaces the passwords of local users with their NT hashes, as `hash_passwords` says.
//!
//! A password and its hash are two forms of one secret. The stored values are therefore converted by
//! [`Amendment`]s, which end no session and which no rollback undoes.

use super::history::{statements, with_options_of};
use holdfast_cluster::limits::SETTINGS_MAX;
use holdfast_cluster::{Amendment, HASH_PASSWORDS, Setting, SettingEdit, SettingMap, Settings};
use holdfast_crypto::SecretBytes;
use holdfast_eap::PasswordHash;
use holdfast_options::daemon::{ike, user};
use holdfast_options::stored::{self, Statement};
use zeroize::Zeroizing;

/// The number of earlier passwords that one change converts. The history forgets older revisions.
const EARLIER_PASSWORDS_MAX: usize = SETTINGS_MAX;

/// The passwords that a cluster stores as hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hashing {
    /// Passwords are stored as they are given.
    Off,
    /// The password of each added or edited user is hashed. This is the default.
    New,
    /// The stored passwords and those in the history are hashed too.
    All,
}

impl Hashing {
    /// Returns the choice in these settings.
    #[must_use]
    pub fn of(settings: &SettingMap) -> Self {
        Self::chosen(settings.get(HASH_PASSWORDS)).unwrap_or(Self::New)
    }

    fn chosen(option: Option<&Setting>) -> Option<Self> {
        let written = statements(option?).find(|it| ike::HASH_PASSWORDS.is_named(&it.name))?;
        Some(if written.is_false() { Self::Off } else { Self::All })
    }
}

/// Returns the settings as they may leave the gateway: with a hash in place of each password, unless
/// they turn hashing off.
#[must_use]
pub fn without_passwords(settings: &SettingMap) -> SettingMap {
    let mut result = settings.clone();
    if Hashing::of(settings) != Hashing::Off {
        for (name, user) in settings.with_prefix("user.") {
            result.insert(name.clone(), hashed(user).unwrap_or_else(|| user.clone()));
        }
    }
    result
}

/// Returns the NT hash that a statement sets in either form.
#[must_use]
pub fn hash_in(statement: &Statement<'_>) -> Option<PasswordHash> {
    statement.secret().filter(|it| user::PASSWORD.is_named(it))?;
    let value = Zeroizing::new(statement.strings().pop()?.into_owned());
    if user::NT_HASH.is_named(&statement.name) {
        return PasswordHash::from_hex(&value);
    }

    // Hashing must not hide a value that the configuration's parser refuses.
    let (_, written) = statement.text.split_once('=')?;
    let is_text = written.trim_start().starts_with(['"', '\'']);
    let has_valid_length = (1..=PasswordHash::PASSWORD_CHARS_MAX).contains(&value.chars().count());
    (is_text && has_valid_length).then(|| PasswordHash::of(&value))
}

/// Returns the text of a user's setting with the hash in place of the password, or `None` if the text
/// has no valid password.
#[must_use]
pub fn with_hashed_password(text: &SecretBytes) -> Option<SecretBytes> {
    let converted = |statement: Statement<'_>| {
        let is_password = user::PASSWORD.is_named(&statement.name);
        let Some(hash) = is_password.then(|| hash_in(&statement)).flatten() else {
            return SecretBytes::concat(&[statement.text, statement.ending].map(str::as_bytes));
        };

        let digits = Zeroizing::new(hex::encode(hash.secret().as_bytes()));
        let parts = [user::NT_HASH.name, " = \"", digits.as_str(), "\"", statement.ending];
        SecretBytes::concat(&parts.map(str::as_bytes))
    };

    let lines: Vec<_> =
        stored::parse(std::str::from_utf8(text.as_bytes()).ok()?).map(converted).collect();
    let result = SecretBytes::concat(&Vec::from_iter(lines.iter().map(SecretBytes::as_bytes)));
    (result != *text).then_some(result)
}

fn hashed(setting: &Setting) -> Option<Setting> {
    Some(Setting::new(setting.rank(), with_hashed_password(setting.text())?))
}

/// Hashes the passwords in `edits` if their result asks for that, and drops the edits that then change
/// nothing. Returns the amendments that must precede the edits.
pub(super) fn convert(settings: &Settings, edits: &mut Vec<SettingEdit>) -> Vec<SettingEdit> {
    let active = settings.active();
    let switch = edits.iter().rfind(|it| it.name == HASH_PASSWORDS);
    let option = switch.map_or_else(|| active.get(HASH_PASSWORDS), |it| it.to.as_ref());
    let hashing = Hashing::chosen(option).unwrap_or(Hashing::New);

    edits.retain_mut(|SettingEdit { name, to }| {
        let is_hashed = hashing != Hashing::Off && name.starts_with("user.");
        let Some(new) = to.as_ref().filter(|_| is_hashed).and_then(hashed) else { return true };
        *to = Some(new);
        to.as_ref() != active.get(name)
    });
    match (Hashing::of(active), hashing) {
        (Hashing::All, Hashing::All) => Vec::new(),
        (_, Hashing::All) => stored_passwords(settings, EARLIER_PASSWORDS_MAX),
        _ => edits.iter().filter_map(|edit| in_form_of(active, edit)).collect(),
    }
}

/// Returns the amendment for an edit that gives a user's unchanged password in the other form.
fn in_form_of(active: &SettingMap, SettingEdit { name, to }: &SettingEdit) -> Option<SettingEdit> {
    let (before, after) =
        active.get(name).zip(to.as_ref()).filter(|_| name.starts_with("user."))?;
    let [old, new] = [before, after].map(|it| statements(it).find(|it| it.secret().is_some()));
    let (old, new) = old.zip(new)?;

    let is_converted = old.name != new.name && hash_in(&old)? == hash_in(&new)?;
    let converted =
        is_converted.then(|| with_options_of(before, after, [user::PASSWORD.name.into()]))?;
    Some(Amendment::Active.edit(name, Some(converted)))
}

/// Returns the amendments that hash all active passwords, and at most `room` earlier ones.
fn stored_passwords(settings: &Settings, mut room: usize) -> Vec<SettingEdit> {
    let amend = |place: Amendment, name: &str, stored: &Setting| {
        Some(place.edit(name, Some(hashed(stored)?)))
    };
    let users = settings.active().with_prefix("user.");
    let mut all: Vec<_> =
        users.filter_map(|(name, it)| amend(Amendment::Active, name, it)).collect();

    for revision in settings.revisions().rev() {
        let place = Amendment::Before(revision.generation);
        let users = revision.undo.with_prefix("user.");
        let own: Vec<_> = users.filter_map(|(name, it)| amend(place, name, it.as_ref()?)).collect();
        if own.len() > room {
            all.push(place.edit("", None));
            break;
        }

        room -= own.len();
        all.extend(own);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::super::history::testing::History;
    use super::*;
    use crate::RequestedSettings;

    const ON: &str = "ike.hash_passwords: hash_passwords = true";
    const OFF: &str = "ike.hash_passwords: hash_passwords = false";
    /// The password and the hash of RFC 2759, section 9.2.
    const CLEAR: &str = "user.a: password = 'clientPass'";
    const HASHED: &str = "user.a: nt_hash = \"44ebba8d5312b8d611474411f56989ae\"";

    fn with_earlier_passwords() -> History {
        History::of(&["user.a: password='hush'; user.b: password='hush'", "user.b", CLEAR])
    }

    #[test]
    fn hash_passwords_converts_the_users_and_the_history_and_revokes_only_new_passwords() {
        let mut history = with_earlier_passwords();
        history.request(&format!("{OFF}; user.c: password='hush'"));
        assert!(history.stores("hush") && history.stores("clientPass"));

        history.request(&format!("{ON}; user.c: password='hush 2'"));
        assert_eq!(history.after(HASHED), *history.settings().active());
        assert_eq!(["a", "c"].map(|it| history.settings().is_login_revoked(it, 4)), [false, true]);

        history.request("user.d: password='hush'");
        assert_eq!(history.prepare(CLEAR).edits(), []);

        history.submit(RequestedSettings::BackTo(1));
        assert!(history.settings().active().contains_key("user.b"));
        assert!(!history.stores("hush") && !history.stores("clientPass"));
    }

    #[test]
    fn new_and_edited_users_get_hashes_by_default_and_only_new_passwords_revoke_logins() {
        let stored = format!("{CLEAR}; user.b: password='before'; user.c: password='untouched'");
        let mut history = History::of(&[&stored]);
        history.request("user.a: groups = [], password = 'clientPass'; user.b: password='hush'");
        history.request("user.d: password='hush'");

        let settings = history.settings();
        assert!(!history.stores("hush") && !history.stores("clientPass"));
        assert!(history.stores("untouched"));
        assert_eq!(
            ["a", "b", "c"].map(|it| settings.is_login_revoked(it, 1)),
            [false, true, false]
        );
    }

    #[test]
    fn stored_password_leaves_the_gateway_as_a_hash_unless_hashing_is_off() {
        let history = History::of(&[CLEAR]);
        assert_eq!(without_passwords(history.settings().active()), history.after(HASHED));

        let readable = history.after(OFF);
        assert_eq!(without_passwords(&readable), readable);
    }

    #[test]
    fn same_password_in_the_other_form_revokes_no_login() {
        let mut history = History::of(&[OFF, CLEAR]);
        for form in [HASHED, CLEAR] {
            history.request(form);
            assert_eq!(history.after(form), *history.settings().active());
            assert!(!history.settings().has_revocations());
        }
    }

    #[test]
    fn history_forgets_the_revisions_whose_passwords_exceed_the_limit() {
        let mut history = with_earlier_passwords();
        history.commit(stored_passwords(history.settings(), 1), Default::default());

        assert!(history.settings().revisions().map(|it| it.generation).eq([3, 4]));
        assert!(!history.stores("hush"));
    }

    #[test]
    fn invalid_password_is_left_for_the_parser_to_refuse() {
        for value in ["''", "['a']", "7", &format!("'{}'", "x".repeat(257))] {
            let text = format!("password = {value}\n");
            assert_eq!(with_hashed_password(&text.as_bytes().into()), None, "{value}");
        }
    }
}
