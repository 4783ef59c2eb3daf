//! Converts between the API's messages about the cluster-wide configuration and the member's types.
//!
//! Keys are shown as digests, and a digest in a submitted change is replaced with the key that it
//! stands for. A digest is keyed with a random secret that is never shown, so nobody can test
//! guesses against it. It covers the name of its setting, so equal keys have different digests.

use crate::config::shared::text_of;
use holdfast_api as api;
use holdfast_cluster::{Revision, Setting, SettingMap, Settings};
use holdfast_crypto::{PrfAlgorithm, SecretBytes};
use holdfast_eap::normal_name;
use holdfast_member::{RequestedSettings, SettingsReply, SettingsRequest, with_hashed_password};
use holdfast_options::daemon::user;
use holdfast_options::stored::{self, DIGEST_SUFFIX, Statement};
use std::collections::{BTreeMap, BTreeSet};

/// The number of bytes of the digest that is shown in place of a secret in the configuration.
const DIGEST_BYTES: usize = 12;

/// The number of recent revisions in the answer to a request for only some settings.
const RECENT_REVISIONS: u64 = 50;

/// The HMAC keys for the digests that are shown in place of secrets in the configuration.
#[derive(Debug)]
pub struct DigestKeys {
    /// The cluster-wide random HMAC key for the digests that are shown in place of configured
    /// secrets. It is in the replicated log once the cluster has had an owner.
    pub cluster: Option<SecretBytes>,
    /// This process's random HMAC key for the digests that are shown in place of configured
    /// secrets, used while the replicated log has no cluster-wide key.
    pub own: SecretBytes,
}

impl DigestKeys {
    /// Converts a configuration line that holds a secret, such as `psk = ...`, to the line with its
    /// digest that operators see instead. `name` is the setting that contains the line.
    fn hide(&self, name: &str, line: &Statement<'_>) -> String {
        let secret = self.cluster.as_ref().unwrap_or(&self.own);
        hidden_as_hash(secret, name, line).unwrap_or_else(|| hidden_by(secret, name, line))
    }

    /// Returns a lookup table for restoring secrets in a configuration that an operator submits. It
    /// maps every digest line that may have been shown, such as `psk_digest = ...`, to the line
    /// with the real secret in `settings`.
    fn lines<'a>(
        &self,
        settings: impl IntoIterator<Item = (&'a String, &'a Setting)>,
    ) -> BTreeMap<String, &'a str> {
        let mut lines = BTreeMap::new();
        for (name, setting) in settings {
            for (_, line) in stored::parse(text_of(setting)).filter_map(|it| key_line(&it)) {
                let secrets = self.cluster.iter().chain([&self.own]);
                let shown = secrets.flat_map(|it| {
                    [Some(hidden_by(it, name, &line)), hidden_as_hash(it, name, &line)]
                });
                lines.extend(shown.flatten().map(|it| (it, line.text)));
            }
        }
        lines
    }
}

/// Converts an operator's change request, and replaces digests with the keys that they stand for.
///
/// # Errors
/// Fails if a digest matches no key in the current configuration.
pub fn settings_request(
    change: api::ChangeSettings,
    settings: &Settings,
    digests: &DigestKeys,
) -> Result<SettingsRequest, String> {
    // A digest nearly always stands for a key of its own setting, so the others are searched last.
    let all_keys = std::cell::LazyCell::new(|| digests.lines(settings.active()));
    let restore = |name: &String, text: &str| {
        let own = settings
            .active()
            .get(name)
            .filter(|_| stored::parse(text).any(|it| it.digest_of().is_some()));
        let own_keys = digests.lines(own.map(|setting| (name, setting)));
        with_keys(text, &own_keys).or_else(|| with_keys(text, &all_keys))
    };
    let is_plan = change.is_dry_run();
    let mut texts = Vec::with_capacity(change.settings.len());
    for api::Setting { name, rank, text } in change.settings {
        let text = text.map(|text| restore(&name, &text).ok_or(&name)).transpose();
        let text = text.map_err(|name| {
            format!("{name}: a digest, which `holdfast config show` prints in place of a secret, does not match any key or password in the current configuration; give the secret itself, or the file that contains it")
        })?;
        texts.push((name, rank, text));
    }
    let requested = match change
        .back_to
        .map(RequestedSettings::BackTo)
        .or(change.revert.map(RequestedSettings::Revert))
    {
        Some(undoing) => undoing,
        None if change.whole => {
            let setting = |(name, rank, text): (String, u64, Option<SecretBytes>)| {
                Some((name, Setting::new(rank, text?)))
            };
            RequestedSettings::Whole(texts.into_iter().filter_map(setting).collect::<SettingMap>())
        }
        None => {
            RequestedSettings::Some(texts.into_iter().map(|(name, _, text)| (name, text)).collect())
        }
    };
    Ok(SettingsRequest {
        change: requested,
        note: change.note,
        confirm_within_s: change.confirm_within_s,
        spares_users: change.spares_users,
        is_plan,
        author: String::new(),
        if_revision: change.if_revision,
    })
}

/// Returns the stored name of the first secret in `text` whose digest is not one of the setting `name`.
#[must_use]
pub fn foreign_digest(
    name: &String,
    text: &str,
    settings: &Settings,
    digests: &DigestKeys,
) -> Option<&'static str> {
    let own = digests.lines(settings.active().get(name).map(|setting| (name, setting)));
    let foreign = stored::parse(text).find(|it| with_keys(it.text, &own).is_none())?;
    foreign.digest_of().or_else(|| foreign.split_previous().1.digest_of())
}

/// Splits a line that has a secret into the prefix of a previous key, if any, and the rest.
fn key_line<'a>(line: &Statement<'a>) -> Option<(&'static str, Statement<'a>)> {
    let (prefix, rest) = line.split_previous();
    line.secret().map(|_| (prefix, rest))
}

/// Returns the line, such as `psk_digest = "..."`, that is shown in place of a line with a secret in
/// the setting `name`. `line` must not have the `former_` prefix that marks a previous key.
fn hidden_by(secret: &SecretBytes, name: &str, line: &Statement<'_>) -> String {
    // The label keeps these digests apart from the keys for targets, which are derived from the
    // same secret.
    let length = (name.len() as u64).to_be_bytes();
    let covered: [&[u8]; 4] = [b"holdfast digest", &length, name.as_bytes(), line.text.as_bytes()];
    let digest = PrfAlgorithm::HmacSha256.prf(secret.as_bytes(), &covered);

    let digest = digest.as_bytes().get(..DIGEST_BYTES).unwrap_or_default();
    format!("{}{DIGEST_SUFFIX} = \"{}\"", line.secret().unwrap_or_default(), hex::encode(digest))
}

/// Returns the digest that a password will have as a hash, so that a saved file outlasts the conversion.
fn hidden_as_hash(secret: &SecretBytes, name: &str, line: &Statement<'_>) -> Option<String> {
    let password = user::PASSWORD.is_named(&line.name).then_some(line.text)?;
    let hashed = with_hashed_password(&password.as_bytes().into())?;
    let hashed = stored::find(std::str::from_utf8(hashed.as_bytes()).ok()?, user::NT_HASH)?;
    Some(hidden_by(secret, name, &hashed))
}

fn with_keys(text: &str, keys: &BTreeMap<String, &str>) -> Option<SecretBytes> {
    let mut bytes = Vec::with_capacity(text.len().saturating_mul(2));
    for line in stored::parse(text) {
        let (prefix, rest) = line.split_previous();
        if rest.digest_of().is_some() {
            for part in [prefix, keys.get(rest.text.trim_end())?, "\n"] {
                bytes.extend_from_slice(part.as_bytes());
            }
        } else {
            bytes.extend(line.text.bytes().chain(line.ending.bytes()));
        }
    }
    Some(SecretBytes::new(bytes))
}

/// Returns the configuration `text` with each secret replaced by its digest.
fn without_keys(name: &str, text: &str, digests: &DigestKeys) -> String {
    let mut shown = String::with_capacity(text.len().saturating_add(1));
    for line in stored::parse(text) {
        match key_line(&line) {
            Some((prefix, line)) => shown.extend([prefix, &digests.hide(name, &line)]),
            None => shown.push_str(line.text),
        }
        shown.push('\n');
    }
    shown
}

/// Returns the settings that an [`api::FindSettings`] request with these names asks for.
fn selected(all: &SettingMap, names: &[String]) -> SettingMap {
    let names: BTreeSet<&String> = names.iter().collect();
    let user = |name: &str| name.strip_prefix("user.").map(normal_name);
    let users: BTreeSet<String> = names.iter().filter_map(|name| user(name)).collect();
    let similar = all.with_prefix("user.").take_while(|_| !users.is_empty());
    let similar = similar.filter(|(name, _)| user(name).is_some_and(|it| users.contains(&it)));
    let lists = names.iter().filter(|name| name.split_once('.').is_some_and(|it| it.1.is_empty()));
    let listed = lists.flat_map(|list| all.with_prefix(list));
    let named = names.iter().filter_map(|name| Some((*name, all.get(*name)?)));
    similar.chain(listed).chain(named).map(|(name, it)| (name.clone(), it.clone())).collect()
}

/// Converts the cluster-wide configuration to its API form, with digests in place of keys unless
/// `with_keys` is set.
#[must_use]
pub fn shown_settings(
    reply: SettingsReply,
    with_keys: bool,
    digests: &DigestKeys,
) -> api::Settings {
    let SettingsReply { settings, used, problem, at_next_start, of_file, revision, only } = reply;
    let is_own = settings.generation() == 0;
    let earlier = revision.and_then(|it| settings.as_of(it));
    let shown =
        if is_own { &of_file } else { earlier.as_ref().unwrap_or_else(|| settings.active()) };
    let shown = only.as_ref().map_or_else(|| shown.clone(), |names| selected(shown, names));
    let shown = shown.iter().map(|(name, setting)| {
        let text = text_of(setting);
        let text = if with_keys { text.to_owned() } else { without_keys(name, text, digests) };
        let text = (!setting.is_encrypted()).then_some(text);
        api::Setting { name: name.clone(), rank: setting.rank(), text }
    });
    // Clients learn from these revisions whether a trial is running.
    let (older, tried) =
        (settings.generation().saturating_sub(RECENT_REVISIONS), settings.last_on_trial());
    let is_shown =
        |it: &Revision| only.is_none() || it.generation > older || Some(it.generation) == tried;

    api::Settings {
        revision: revision.unwrap_or_else(|| settings.generation()),
        used_revision: used,
        problem: problem.unwrap_or_default(),
        at_next_start,
        settings: shown.collect(),
        revisions: shown_revisions(&settings, only.is_none(), is_shown),
    }
}

/// Converts revisions to their API form, the newest first. `with_names` adds the changed settings.
pub fn shown_revisions(
    settings: &Settings,
    with_names: bool,
    is_shown: impl Fn(&Revision) -> bool,
) -> Vec<api::Revision> {
    let on_trial = settings.first_on_trial().zip(settings.on_trial_s());
    let revisions =
        settings.revisions().rev().filter(|it| is_shown(it)).map(|revision| api::Revision {
            revision: revision.generation,
            unix_s: revision.metadata.unix_s,
            note: revision.metadata.note.clone(),
            author: revision.metadata.author.clone(),
            is_rollback: revision.metadata.is_rollback,
            previous_common: revision.undo.get("addresses.common").and_then(|it| {
                stored::find(text_of(it.as_ref()?), holdfast_options::daemon::addresses::COMMON)?
                    .strings()
                    .pop()
                    .map(Into::into)
            }),
            changed: revision.undo.keys().take_while(|_| with_names).cloned().collect(),
            confirm_within_s: match on_trial {
                Some((first, within_s))
                    if revision.generation >= first && !revision.metadata.keeps_trial =>
                {
                    within_s
                }
                _ => 0,
            },
        });
    revisions.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROAD: &str = "former_psk_octets = \"6162\"\nname = \"road\"\npsk = \"hush hush\"\n\
                        remote_ts = [\"10.77.0.0/16\"]\n";

    fn reply() -> SettingsReply {
        let road = Setting::new(1, ROAD.as_bytes().into());
        SettingsReply {
            revision: None,
            settings: std::sync::Arc::default(),
            used: 0,
            only: None,
            problem: None,
            at_next_start: Vec::new(),
            of_file: [("connection.road".to_owned(), road)].into(),
        }
    }

    fn digests(secret: u8) -> DigestKeys {
        DigestKeys { cluster: Some([secret; 32][..].into()), own: [0; 32][..].into() }
    }

    fn shown(with_keys: bool, secret: u8) -> String {
        shown_settings(reply(), with_keys, &digests(secret)).settings[0].text.clone().unwrap()
    }

    fn only(name: &str, text: &str) -> SettingMap {
        [(name.to_owned(), Setting::new(1, text.as_bytes().into()))].into()
    }

    #[test]
    fn digest_shown_for_a_psk_depends_on_an_hmac_key_and_the_setting_name() {
        let text = "password = \"hush\"\n";
        let alice = only("user.alice", text);
        let (present, without_secret) = (digests(1), DigestKeys { cluster: None, ..digests(1) });
        for digests in [&present, &without_secret] {
            let shown = without_keys("user.alice", text, digests);
            assert_ne!(shown, without_keys("user.alice", text, &self::digests(2)));
            assert_ne!(shown, without_keys("user.bob", text, digests));
            assert_eq!(with_keys(&shown, &present.lines(&alice)), Some(text.as_bytes().into()));
        }
    }

    #[test]
    fn config_query_selects_settings_by_name_by_section_or_by_case_insensitive_user_name() {
        let all = ["connection.a", "connection.ab", "target.a", "target.b", "user.Ann", "user.bob"];
        let entry = |name: &str| (name.to_owned(), Setting::new(1, b"psk = 'hush'"[..].into()));
        let only = ["connection.a", "target.", "user.ann", "user.nobody"].map(str::to_owned);
        let reply =
            SettingsReply { of_file: all.map(entry).into(), only: Some(only.into()), ..reply() };
        let shown = shown_settings(reply, false, &digests(1)).settings;
        let names: Vec<&str> = shown.iter().map(|it| it.name.as_str()).collect();
        assert_eq!(names, ["connection.a", "target.a", "target.b", "user.Ann"]);
        assert!(shown.iter().all(|it| it.text.as_ref().unwrap().starts_with("psk_digest")));
    }

    #[test]
    fn secrets_in_the_shown_configuration_are_replaced_by_digests_unless_requested() {
        assert_eq!(shown(true, 1), ROAD);
        let hidden = shown(false, 1);
        assert!(!hidden.contains("hush") && !hidden.contains("6162"), "{hidden}");
        assert!(hidden.contains("\npsk_digest = \""), "{hidden}");
        assert!(hidden.starts_with("former_psk_digest = \""), "{hidden}");
        assert!(hidden.ends_with("remote_ts = [\"10.77.0.0/16\"]\n"));
        assert_ne!(shown(false, 2), hidden, "another cluster");
    }

    #[test]
    fn configured_private_key_is_shown_as_a_digest_and_restored_when_submitted() {
        let text = "certificate = \"-----BEGIN\"\nkey = \"hush\"\nname = \"gateway\"\n";
        let shown = without_keys("entry", text, &digests(1));
        assert!(shown.contains("\nkey_digest = \"") && !shown.contains("hush"), "{shown}");
        let in_force = only("entry", text);
        let keys = digests(1).lines(&in_force);
        assert_eq!(with_keys(&shown, &keys), Some(text.as_bytes().into()));
    }

    #[test]
    fn configured_user_password_is_shown_as_a_digest_and_restored_when_submitted() {
        let text = "name = \"alice\"\npassword = \"hush\"\n";
        let shown = without_keys("entry", text, &digests(1));
        assert!(shown.contains("\npassword_digest = \"") && !shown.contains("hush"), "{shown}");
        let in_force = only("entry", text);
        let keys = digests(1).lines(&in_force);
        assert_eq!(with_keys(&shown, &keys), Some(text.as_bytes().into()));
    }

    #[test]
    fn digest_of_a_password_outlasts_the_conversion_to_a_hash() {
        let text = "password = \"hush\"\n";
        let readable = without_keys("user.a", text, &digests(1));
        let hashed = with_hashed_password(&text.as_bytes().into()).unwrap();
        let hashed = std::str::from_utf8(hashed.as_bytes()).unwrap();
        assert_eq!(without_keys("user.a", hashed, &digests(1)), readable);
    }

    #[test]
    fn every_declared_secret_is_shown_as_a_digest_and_restored_when_submitted() {
        for option in holdfast_options::daemon::options().filter(|it| it.secret().is_some()) {
            let text = format!("{} = \"hush\"\n", option.stored_name());
            let shown = without_keys("entry", &text, &digests(1));
            assert!(!shown.contains("hush"), "{shown}");
            let restored = with_keys(&shown, &digests(1).lines(&only("entry", &text)));
            assert_eq!(restored, Some(text.as_bytes().into()), "{option}");
        }
    }

    #[test]
    fn secret_that_an_earlier_release_stored_in_another_layout_is_hidden_and_restored() {
        for text in ["key = '''\nhush\nhush'''\n", "\"psk\" = 'hush'\n"] {
            let shown = without_keys("entry", text, &digests(1));
            assert!(!shown.contains("hush"), "{shown}");
            let restored = with_keys(&shown, &digests(1).lines(&only("entry", text)));
            assert_eq!(restored, Some(text.as_bytes().into()));
        }
    }

    #[test]
    fn bgp_password_is_shown_as_a_digest_and_restored_when_submitted() {
        let text = "bgp_password = \"hush\"\nname = \"aws\"\npsk = \"hush\"\n";
        let shown = without_keys("entry", text, &digests(1));
        assert!(
            shown.starts_with("bgp_password_digest = \"") && !shown.contains("hush"),
            "{shown}"
        );
        let in_force = only("entry", text);
        assert_eq!(with_keys(&shown, &digests(1).lines(&in_force)), Some(text.as_bytes().into()));
    }

    #[test]
    fn psk_digest_in_a_submitted_configuration_restores_the_current_or_previous_psk() {
        let in_force = reply().of_file;
        let keys = digests(1).lines(&in_force);
        let shown = shown(false, 1);
        assert_eq!(with_keys(&shown, &keys), Some(ROAD.as_bytes().into()));
        let other = shown.replace("psk_digest = \"", "psk_digest = \"0");
        assert_eq!(with_keys(&other, &keys), None);

        let (_, present) = shown.split_once("\npsk_digest = ").unwrap();
        let digest = present.lines().next().unwrap();
        let moved = with_keys(&format!("former_psk_digest = {digest}\n"), &keys);
        assert_eq!(moved, Some(b"former_psk = \"hush hush\"\n"[..].into()));
    }
}
