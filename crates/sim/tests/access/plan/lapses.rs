//! The access that grows because a file omits an option, because a default means "all", or because an
//! old secret returns.

use super::hub::{DATABASE, FLOWS};
use super::{Difference, Survey, reaches, subject_of};
use crate::model::Model;
use crate::terms::{Account, Auth, Connection, Range};
use holdfast_api::FindingCode;
use std::collections::BTreeSet;

/// Returns the restrictions that the file no longer has.
pub(super) fn omissions([before, after]: [Model<'_>; 2]) -> Vec<Difference> {
    let omitted = |subject: String, option: &str| {
        Difference::new(&[FindingCode::RestrictionOmitted], subject, option.to_owned()).harmful()
    };

    let mut all = Vec::new();
    for (old, new) in kept_connections([before, after]) {
        let is_covered = |new: &Range| before.local_ts(old).iter().any(|old| old.covers(*new));
        let has_wider_selectors = !after.local_ts(new).iter().all(is_covered);
        let options = [
            ("allow", old.allow.is_some() && new.allow.is_none()),
            ("allow_both_ways", old.allow_both_ways && !new.allow_both_ways),
            ("allowed_sources", !old.allowed_sources.is_empty() && new.allowed_sources.is_empty()),
            ("disabled", old.disabled && !new.disabled),
            ("groups", !old.groups.is_empty() && new.groups.is_empty()),
            ("local_ts", old.local_ts.is_some() && new.local_ts.is_none() && has_wider_selectors),
        ];
        all.extend(options.iter().filter(|it| it.1).map(|it| omitted(subject_of(new), it.0)));
    }

    let selects = |group| after.config.connections.iter().any(|it| it.groups.contains(group));
    let expires = |it| matches!(it, Account::ExpiresLater | Account::Expired);
    for old in &before.config.users {
        let Some(new) = after.config.users.iter().find(|it| it.name == old.name) else { continue };
        let options = [
            ("disabled", old.account == Account::Disabled && new.account != Account::Disabled),
            ("expires", expires(old.account) && !expires(new.account)),
            ("groups", old.groups.iter().any(selects) && new.groups.is_empty()),
        ];
        all.extend(
            options.iter().filter(|it| it.1).map(|it| omitted(format!("user.{}", new.name), it.0)),
        );
    }
    all
}

/// Returns what unedited connections gain from a new service or a new CA.
pub(super) fn growth(surveys: [&Survey; 2]) -> Vec<Difference> {
    let models = surveys.map(|it| super::model(&it.config));
    let widened = |subject, words: &str| {
        Difference::new(&[FindingCode::AccessWidened], subject, words.to_owned()).harmful()
    };

    let mut all = Vec::new();
    let flow = FLOWS.iter().position(|it| it.0 == DATABASE.address).unwrap();
    for (_, new) in kept_connections(models).filter(|(old, new)| old == new) {
        // A disabled connection would have the access as soon as it is enabled.
        let reaches = models.map(|model| {
            let mut config = model.config.clone();
            config.connections.iter_mut().for_each(|it| it.disabled &= it.name != new.name);
            reaches(super::model(&config), &new.name, flow)
        });
        if new.local_ts.is_none() && reaches == [Some(false), Some(true)] {
            all.push(widened(subject_of(new), "service \"db\""));
        }
    }

    // Only the default admits this visitor, whose CA comes with a partner.
    let [old, new] = surveys.map(|it| it.visits["eve@other.example"][0].as_ref());
    if let (None, Some((connection, _))) = (old, new) {
        all.push(widened(format!("connection.{connection}"), "OtherRoot"));
    }
    all
}

/// Returns the passwords and keys that the last of the `surveys` has brought back.
pub(super) fn revivals(surveys: &[Survey]) -> Vec<Difference> {
    let secrets = |Survey { config, .. }: &Survey| {
        let users = config.users.iter();
        let passwords = users.map(|it| (format!("user.{}", it.name), it.password.to_string()));
        let keys = config.connections.iter().filter_map(|it| match it.auth {
            Auth::Psk(key) => Some((subject_of(it), key.to_owned())),
            _ => None,
        });
        passwords.chain(keys).collect::<BTreeSet<_>>()
    };

    let (earlier, both) = surveys.split_last_chunk::<2>().unwrap();
    let [old, new] = both.each_ref().map(secrets);
    let known: BTreeSet<_> = earlier.iter().flat_map(secrets).collect();

    let revived = new.difference(&old).filter(|it| known.contains(*it));
    let difference = |(subject, _): &(String, _)| {
        Difference::new(&[FindingCode::CredentialRevived], subject.clone(), String::new()).harmful()
    };
    revived.map(difference).collect()
}

fn kept_connections(
    [before, after]: [Model<'_>; 2],
) -> impl Iterator<Item = (&Connection, &Connection)> {
    let same =
        move |old: &Connection| after.config.connections.iter().find(|it| it.name == old.name);
    before.config.connections.iter().filter_map(move |old| Some((old, same(old)?)))
}
