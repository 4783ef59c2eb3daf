//! The changes whose result contradicts what their author wrote, and the harm that they do.

use super::hub::{ALLOW_WEB, FLOWS, for_partner};
use super::{Difference, NO_SUBJECT, reaches, subject_of};
use crate::model::Model;
use crate::terms::{Configuration, Connection, Rule};
use holdfast_api::FindingCode;
use holdfast_config::Check;

const DENY_WEB: Rule = Rule { is_deny: true, ..ALLOW_WEB };
/// The position of the web service in [`FLOWS`].
const WEB_FLOW: usize = 1;

/// Makes the mistake with which the changes of a seed end.
pub(super) fn make(seed: u64, mut config: Configuration) -> Configuration {
    let partner = |name, allow| Connection { allow, ..for_partner(name, 2, &[]) };
    let all = &mut config.connections;
    match seed % 6 {
        0 => config.users.clear(),
        1 => config.users[0].groups = vec!["guets"],
        2 => all.push(partner("overruled", Some(vec![ALLOW_WEB, DENY_WEB]))),
        3 => all.push(partner("denied", Some(vec![DENY_WEB]))),
        4 => all.extend(["original", "twin"].map(|name| partner(name, None))),
        _ => {
            all.push(partner("primary", Some(vec![ALLOW_WEB])));
            all.push(Connection { metric: 1, ..partner("backup", None) });
        }
    }
    config
}

pub(super) fn differences(models: [Model<'_>; 2]) -> Vec<Difference> {
    let users = of_users(models).into_iter().map(|(code, name)| (code, format!("user.{name}")));
    let users = users.map(|(code, subject)| Difference::new(&[code], subject, String::new()));

    // The checker of the whole configuration may name a connection only in its text.
    let connections = of_added_connections(models).into_iter().map(|(code, it)| Difference {
        codes: vec![code],
        subjects: vec![subject_of(it), NO_SUBJECT.clone()],
        ..Difference::new(&[], String::new(), format!("connection {:?}", it.name))
    });
    users.chain(connections).map(Difference::harmful).collect()
}

fn of_users([before, after]: [Model<'_>; 2]) -> Vec<(FindingCode, &'static str)> {
    let (old, new) = (&before.config.users, &after.config.users);
    if new.is_empty() {
        return old.iter().map(|it| (FindingCode::UsersDeleted, it.name)).collect();
    }

    let selects = |group| after.config.connections.iter().any(|it| it.groups.contains(group));
    let had = |name, group| old.iter().any(|it| it.name == name && it.groups.contains(group));
    let misplaced =
        new.iter().filter(|it| it.groups.iter().any(|own| !selects(own) && !had(it.name, own)));
    misplaced.map(|it| (FindingCode::GroupUnused, it.name)).collect()
}

fn of_added_connections([before, after]: [Model<'_>; 2]) -> Vec<(&'static str, &Connection)> {
    let passes = |it: &Connection, flow| reaches(after, &it.name, flow) == Some(true);
    let is_added =
        |it: &&Connection| before.config.connections.iter().all(|old| old.name != it.name);
    let partners = after.config.connections.iter().filter(|it| !it.has_pool);

    let mut all = Vec::new();
    for added in partners.clone().filter(is_added) {
        let rules = added.allow.as_deref().unwrap_or_default();
        let is_restricted_primary = |other: &Connection| {
            let is_primary = other.remote_ts == added.remote_ts && other.metric < added.metric;
            is_primary && other.allow.is_some()
        };
        let is_twin = |other: &Connection| {
            !other.disabled
                && (other.remote_id, &other.allowed_sources)
                    == (added.remote_id, &added.allowed_sources)
                && other.metric == added.metric
        };

        if partners.clone().take_while(|it| it.name != added.name).any(is_twin) {
            all.push((Check::ConnectionShadowed.name(), added));
        }
        if rules.contains(&DENY_WEB) && passes(added, WEB_FLOW) {
            all.push((Check::DenyUnused.name(), added));
        } else if rules.contains(&DENY_WEB) && !(0..FLOWS.len()).any(|it| passes(added, it)) {
            all.push((Check::OnlyDenyRules.name(), added));
        } else if added.allow.is_none() && partners.clone().any(is_restricted_primary) {
            all.push((FindingCode::TunnelUnrestricted.name(), added));
        }
    }
    all
}
