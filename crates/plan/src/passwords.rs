//! Finds weak passwords in a request.

mod weakness;

use holdfast_api::{Finding, FindingCode, Severity, quoted};
use holdfast_cluster::SettingMap;
use holdfast_config::Check;
use holdfast_config::shared::text_of;
use holdfast_crypto::SecretBytes;
use holdfast_eap::PasswordHash;
use holdfast_member::{Hashing, RequestedSettings};
use holdfast_options::daemon::user;
use holdfast_options::{Declaration, stored};
use zeroize::Zeroizing;

/// Returns the warnings about each password in `change` that its user does not have yet.
pub(crate) fn findings(change: &RequestedSettings, active: &SettingMap) -> Vec<Finding> {
    let (texts, hashing): (Vec<_>, _) = match change {
        RequestedSettings::Some(all) => {
            let texts = all.iter().filter_map(|(name, text)| Some((name, text.as_ref()?)));
            (texts.collect(), Hashing::of(active))
        }
        RequestedSettings::Whole(all) => {
            (all.iter().map(|(name, it)| (name, it.text())).collect(), Hashing::of(all))
        }
        RequestedSettings::BackTo(_)
        | RequestedSettings::Revert(_)
        | RequestedSettings::Prepared(_) => return Vec::new(),
    };

    let mut found = Vec::new();
    for (setting, text) in texts {
        let Some(name) = user::SECTION.entry_in(setting) else { continue };
        let Some(password) = new_password(setting, text, active) else { continue };
        let warning = |what: &str, remedy| {
            let what = format!("user {}: {what}", quoted(&name));
            Finding::new(FindingCode::PasswordWeak, Severity::Warning, what, remedy)
                .about([setting.clone()])
        };

        if let Some(weakness) = weakness::of(&password, name) {
            let remedy = "replace it with `holdfast user passwd NAME --generate-password`";
            found.push(warning(&format!("a password {weakness} can be guessed"), remedy));
        }
        // The checker, which otherwise reports this, will see only the hash.
        if hashing != Hashing::Off && password.trim() != *password {
            let what =
                "the password begins or ends with whitespace, which counts as part of the password";
            let code = Check::SecretFormat.name().to_owned();
            found.push(Finding {
                code,
                ..warning(what, "delete the whitespace unless it is intended")
            });
        }
    }
    found
}

fn new_password(
    setting: &str,
    text: &SecretBytes,
    active: &SettingMap,
) -> Option<Zeroizing<String>> {
    let old = active.get(setting).map_or("", text_of);
    let new = std::str::from_utf8(text.as_bytes()).ok().filter(|new| *new != old)?;

    let password = secret(new, user::PASSWORD)?;
    let old_hash = match secret(old, user::PASSWORD) {
        Some(old) => Some(PasswordHash::of(&old)),
        None => secret(old, user::NT_HASH).and_then(|it| PasswordHash::from_hex(&it)),
    };
    old_hash.is_none_or(|it| it != PasswordHash::of(&password)).then_some(password)
}

fn secret(entry: &str, option: &Declaration) -> Option<Zeroizing<String>> {
    Some(Zeroizing::new(stored::find(entry, option)?.strings().pop()?.into_owned()))
}
