//! Keeps a file or a revision from earlier in a cluster's life from taking its service away.

use crate::common::pki::gateway_ca::{
    self, days_left, have_same_key, is_due, precedes, public_name,
};
use crate::common::placement::{further_addresses, placement};
use crate::config::edit::setting_name;
use crate::config::shared::{shown_name, text_of};
use crate::daemon::api::shown_revisions;
use holdfast_api::{ChangeSettings, Failure, FailureCode, Revision, quoted};
use holdfast_cluster::{Setting, SettingMap, Settings};
use holdfast_options::daemon::addresses::{self, COMMON, INSIDE, OUTSIDE_PREFIX};
use holdfast_options::daemon::{credential, ike, nat, user};
use holdfast_options::stored::{self, Statement};
use holdfast_options::{Declaration, Section};
use holdfast_plan::Request;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use time::OffsetDateTime;

/// The options that adapt a gateway to the behaviour of its network, such as proxy ARP.
const PROBES: [&Declaration; 2] = [addresses::CONFLICT_PROBES, addresses::PATH_TESTS];

/// The address of each member's machine, by member ID.
type Members = BTreeMap<u64, Option<IpAddr>>;

/// The facts beside the configuration on which the checks of a change depend.
#[derive(Debug, Default)]
pub struct Surroundings {
    /// The cluster's members.
    pub members: Members,
}

/// The settings that keep their present values.
#[derive(Debug)]
pub(super) struct Kept<'a> {
    names: Vec<String>,
    /// The request, whose plan reports them.
    request: &'a mut Request,
}

impl<'a> Kept<'a> {
    /// Returns the settings that the gateway has outgrown in a file or in an earlier revision. This comes
    /// before the digests are resolved, because that of a replaced key no longer can be.
    pub(super) fn take_from(
        change: &mut ChangeSettings,
        settings: &Settings,
        members: &Members,
        request: &'a mut Request,
    ) -> Result<Vec<String>, Failure> {
        let (mut kept, running) = (Self { names: Vec::new(), request }, settings.active());
        let Some(intent) = change.intent.as_ref().filter(|it| it.keeps_present) else {
            return Ok(kept.names);
        };

        // The member refuses a revision that is not in the history.
        if let Some(revision) = change.back_to {
            refuse_machine_address(settings, members, revision, u64::MAX)?;
            kept.add_certificates(&settings.as_of(revision).unwrap_or_default(), running, false);
        } else if let Some(revision) = change.revert {
            let previous = revision.saturating_sub(1);
            refuse_machine_address(settings, members, previous, revision)?;

            let mut before = settings.as_of(previous).unwrap_or_default();
            before.retain(|name, _| {
                !is_in(&[credential::SECTION], name)
                    || settings.revision(revision).is_some_and(|it| it.undo.contains_key(name))
            });
            kept.add_certificates(&before, running, false);
        } else if change.whole && settings.generation() > 0 {
            kept.add_from_file(change, settings, members, intent.is_restore)?;
            change.settings.retain(|it| !kept.names.contains(&it.name));
        }
        Ok(kept.names)
    }

    fn add_from_file(
        &mut self,
        file: &ChangeSettings,
        settings: &Settings,
        members: &Members,
        is_backup: bool,
    ) -> Result<(), Failure> {
        let running = settings.active();
        let matters =
            |name: &str| is_in(&[addresses::SECTION, nat::SECTION, credential::SECTION], name);
        let desired: SettingMap = file
            .settings
            .iter()
            .filter(|it| matters(&it.name))
            .filter_map(|it| {
                Some((it.name.clone(), Setting::new(it.rank, it.text.as_ref()?.as_bytes().into())))
            })
            .collect();

        let lacks_users = || {
            let names: BTreeSet<_> = file.settings.iter().map(|it| &it.name).collect();
            running
                .with_prefix(&setting_name(user::SECTION, ""))
                .any(|(name, _)| !names.contains(name))
        };
        let is_outgrown = || {
            let history = shown_revisions(settings, false, |it| {
                it.generation == 1 || it.undo.contains_key(&address_setting(COMMON))
            });
            is_address_outgrown(&desired, running, members, &history, lacks_users)
        };
        if !desired.contains_key(&address_setting(INSIDE))
            && !running.contains_key(&address_setting(INSIDE))
            && (is_backup || is_outgrown()?)
        {
            self.add_address(&desired, running);
        }

        // A new gateway has no users' profiles to protect, and takes over the file's.
        if settings.generation() > 1 {
            self.add_certificates(&desired, running, is_backup);
        }
        Ok(())
    }

    fn add_address(&mut self, desired: &SettingMap, running: &SettingMap) {
        let (placed, further, probes) =
            (placement(), further_addresses(), PROBES.map(address_setting));
        let names = placed.iter().chain(&further).chain(&probes).map(String::as_str);
        let differing: Vec<_> =
            names.filter(|name| desired.get(*name) != running.get(*name)).collect();
        if differing.is_empty() {
            return;
        }

        let present = common_address(running).unwrap_or_default();
        let what = format!("the gateway keeps its address ({present}) and its network");
        self.add(&differing, what, "add --force to use the file's");
    }

    /// Keeps each valid certificate whose predecessor in `desired` would lock users out. A file that
    /// may have been edited can still return to a usable certificate from another CA.
    fn add_certificates(&mut self, desired: &SettingMap, running: &SettingMap, is_backup: bool) {
        let now = OffsetDateTime::now_utc();
        for (name, _) in running.with_prefix(&setting_name(credential::SECTION, "")) {
            let Some((old, present)) = certificate(desired, name).zip(certificate(running, name))
            else {
                continue;
            };
            let is_own = public_name(&old).and(public_name(&present)).is_some();
            let is_replaced = is_own && !have_same_key(&old, &present);
            let is_spent = days_left(&old, now).is_none()
                || is_own && is_due(&old, now) && !is_due(&present, now);

            if precedes(&old, &present)
                && days_left(&present, now).is_some()
                && (is_backup || is_replaced || is_spent)
            {
                let what = format!("{name} keeps its newer certificate");
                self.add(&[name], what, "--force restores the previous one");
                if is_backup || public_name(&old) != public_name(&present) {
                    self.names.push(setting_name(ike::SECTION, ike::LOCAL_ID.stored_name()));
                }
            }
        }
    }

    fn add(&mut self, names: &[&str], what: String, remedy: &str) {
        self.request.note_kept(what, remedy, names.iter().map(|it| shown_name(it)).collect());
        self.names.extend(names.iter().map(|it| (*it).to_owned()));
    }
}

/// Returns a refusal with the code that scripts know from the command's own checks.
fn refusal(why: &str, remedy: &str) -> Failure {
    Failure::of(FailureCode::CommandFailed, &format!("nothing has changed: {why}"), remedy)
}

/// Returns whether `common` cannot float. The only value that is not an address refers to the machine.
fn is_machine(common: &str, members: &Members) -> bool {
    common
        .parse::<IpAddr>()
        .ok()
        .is_none_or(|common| members.values().any(|it| *it == Some(common)))
}

/// Returns the name of the setting for an option in `[addresses]`.
fn address_setting(option: &Declaration) -> String {
    setting_name(addresses::SECTION, option.stored_name())
}

fn is_in(sections: &[&Section], setting: &str) -> bool {
    sections.iter().any(|it| it.has(setting))
}

fn statement<'a>(
    settings: &'a SettingMap,
    name: &str,
    option: &Declaration,
) -> Option<Statement<'a>> {
    stored::find(text_of(settings.get(name)?), option)
}

fn common_address(settings: &SettingMap) -> Option<String> {
    statement(settings, &address_setting(COMMON), COMMON)?.strings().pop().map(Into::into)
}

fn certificate(settings: &SettingMap, name: &str) -> Option<String> {
    statement(settings, name, credential::CERTIFICATE)?.strings().pop().map(Into::into)
}

/// Returns whether the file's address is from before the cluster grew. Fails if an old export cannot
/// be distinguished from an edit.
fn is_address_outgrown(
    desired: &SettingMap,
    running: &SettingMap,
    members: &Members,
    history: &[Revision],
    lacks_users: impl FnOnce() -> bool,
) -> Result<bool, Failure> {
    let both = common_address(desired).zip(common_address(running));
    let Some((old, present)) = both.filter(|(old, present)| old != present) else {
        return Ok(false);
    };
    let was_machine = history
        .iter()
        .any(|it| it.left_machine_address() && it.previous_common.as_ref() == Some(&old));
    let may_be_old = match (was_machine || is_machine(&old, members), is_machine(&present, members))
    {
        (true, true) => false,
        (true, false) if members.len() > 1 => return Ok(true),
        // A single gateway may return to its own address, as in earlier releases.
        (true, false) => old.parse::<IpAddr>().is_err() || !is_machine(&old, members),
        // Earlier releases wrote the first machine's address and network. If neither the members nor the
        // history know that machine any more, only the missing users distinguish its export from an edit.
        (false, _) => {
            let [had, has] =
                [desired, running].map(|it| it.contains_key(&address_setting(OUTSIDE_PREFIX)));
            let is_forgotten =
                !members.contains_key(&1) && history.iter().all(|it| it.revision != 1);
            had && (!has || is_forgotten && lacks_users())
        }
    };
    // The output of `config show` has no key.
    let is_export = statement(desired, gateway_ca::SETTING, credential::KEY).is_some();
    if !(may_be_old && is_export) {
        return Ok(false);
    }
    Err(refusal(
        &format!(
            "the file has common = {} instead of {}, and may be an old export",
            quoted(&old),
            quoted(&present)
        ),
        "copy [addresses] from `holdfast config show` into the file, or add --force to move the gateway",
    ))
}

/// Refuses to take a grown cluster back to a machine's own address, by undoing the revisions after
/// `revision` up to `last`.
fn refuse_machine_address(
    settings: &Settings,
    members: &Members,
    revision: u64,
    last: u64,
) -> Result<(), Failure> {
    let moves = shown_revisions(settings, false, |it| {
        revision < it.generation
            && it.generation <= last
            && it.undo.contains_key(&address_setting(COMMON))
    });
    let first = moves.last().filter(|it| it.confirm_within_s == 0);
    let running = settings.active();
    let present =
        common_address(running).filter(|_| !running.contains_key(&address_setting(INSIDE)));
    let Some((first, present)) = first.zip(present) else { return Ok(()) };

    let was_machine = first.left_machine_address()
        || first.previous_common.as_ref().is_some_and(|it| is_machine(it, members));
    if !was_machine || members.len() < 2 || is_machine(&present, members) {
        return Ok(());
    }

    let why = format!(
        "revision {revision} lacks the floating address, at which peers reach this cluster"
    );
    Err(refusal(&why, &format!("undo only the revisions after {}, or add --force", first.revision)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::shared::Document;
    use std::path::Path;

    fn settings(text: &str) -> SettingMap {
        Document::parse(text, Path::new("/")).unwrap().settings().clone()
    }

    #[test]
    fn old_export_cannot_remove_the_floating_address_and_an_edit_can_change_it() {
        let file = |common: &str, key: &str| {
            settings(&format!(
                "addresses = {{ common = '{common}', outside_prefix = '10.0.1.0/24' }}\n[[credential]]\nname = 'gateway'\n{key} = 'x'"
            ))
        };
        let member = |id: u8| (id.into(), Some(IpAddr::from([10, 0, 1, id])));
        let history = [Revision {
            note: "floating address 10.0.1.100".to_owned(),
            previous_common: Some("10.0.1.1".to_owned()),
            ..Revision::default()
        }];
        for (common, key, ids, expected) in [
            ("machine", "key", 1..3, Some(true)),
            ("10.0.1.1", "key_digest", 1..3, Some(true)),
            ("machine", "key", 1..2, None),
            ("10.0.1.1", "key", 1..2, Some(false)),
            ("10.0.1.1", "key", 2..3, None),
            ("10.0.1.9", "key", 2..4, None),
            ("10.0.1.1", "key", 2..4, Some(true)),
            ("10.0.1.101", "key", 2..4, Some(false)),
            ("10.0.1.101", "key", 1..3, Some(false)),
            ("10.0.1.101", "key_digest", 2..4, Some(false)),
        ] {
            let members: Members = ids.map(member).collect();
            let verdict = is_address_outgrown(
                &file(common, key),
                &file("10.0.1.100", key),
                &members,
                &history,
                || common == "10.0.1.9",
            );
            assert_eq!(verdict.ok(), expected, "{common}, {key}");
        }
    }
}
