//! Finds the mistakes in adding a partner or a further tunnel to a partner.

use crate::Parsed;
use holdfast_api::{Finding, FindingCode, Severity, quoted};
use holdfast_cluster::{Setting, SettingMap};
use holdfast_config::edit::setting_name;
use holdfast_config::shared::text_of;
use holdfast_member::{Connection, differing, options};
use holdfast_options::daemon::connection::{
    self, ALLOW, ALLOW_BOTH_WAYS, PSK, REMOTE_ID, REMOTE_TS,
};
use holdfast_options::{Declaration, stored};
use std::collections::{BTreeMap, BTreeSet};

/// Whoever poses as the gateway to a peer can test guesses of its key offline.
const KEY_BYTES_ADVISED: usize = 16;

/// Returns a hazard for each of the `named` connections that gets another partner's key and identity.
pub(crate) fn replaced(
    named: &BTreeSet<String>,
    [before, after]: [&SettingMap; 2],
) -> Vec<Finding> {
    let finding = |setting: &String| {
        let name = connection::SECTION.entry_in(setting)?;
        let (old, new) = before.get(setting).zip(after.get(setting))?;

        let what = format!(
            "connection {} already belongs to another partner, which is locked out",
            quoted(&name)
        );
        let remedy =
            "choose another name, or change that connection with `holdfast connection set`";
        let finding = Finding::new(FindingCode::PartnerReplaced, Severity::Hazard, what, remedy);
        is_another_partner(old, new).then(|| finding.about([setting.clone()]))
    };
    named.iter().filter_map(finding).collect()
}

fn is_another_partner(old: &Setting, new: &Setting) -> bool {
    let values = |option: &Declaration| {
        [old, new]
            .map(|it| stored::find(text_of(it), option).map(|it| it.strings()).unwrap_or_default())
    };
    let has_other_key = differing(&options(old), &options(new)).contains(PSK.name);

    // A partner without an identity is known only by its networks.
    let [old_id, new_id] = values(REMOTE_ID);
    let [old_networks, new_networks] = values(REMOTE_TS);
    let shares_network = old_networks.iter().any(|it| new_networks.contains(it));
    has_other_key && if old_id.is_empty() { !shares_network } else { old_id != new_id }
}

/// Returns a hazard for each added connection that omits the access rules of another tunnel to its
/// partner. An edit is no hazard, because commands can only edit the tunnels in turn.
pub(crate) fn unrestricted_tunnels<'a>([before, after]: [Parsed<'a>; 2]) -> Vec<Finding> {
    fn destination(it: &Connection) -> impl Ord {
        it.site().ok_or_else(|| it.remote_networks())
    }

    let tunnels = after.traffic.connections.iter().filter(|it| it.pool.is_none());
    let mut restricted: BTreeMap<_, Vec<&Connection>> = BTreeMap::new();
    for tunnel in tunnels.clone().filter(|it| it.allow.is_some()) {
        restricted.entry(destination(tunnel)).or_default().push(tunnel);
    }

    let finding = |added: &'a Connection| {
        let setting = setting_name(connection::SECTION, &added.name);
        if before.settings.contains_key(&setting) {
            return None;
        }

        let entry = text_of(after.settings.get(&setting)?);
        let omits = |option| stored::find(entry, option).is_none();
        let missing_option = |other: &Connection| match omits(ALLOW) {
            true => Some(ALLOW),
            false => (other.forwarding.allow_both_ways && omits(ALLOW_BOTH_WAYS))
                .then_some(ALLOW_BOTH_WAYS),
        };
        let others = restricted.get(&destination(added))?.iter();
        let (other, option) = others
            .filter(|it| it.shares_site_with(added) || it.is_alternative_to(added))
            .find_map(|it| Some((&it.name, missing_option(it)?.name)))?;

        let what = format!(
            "connection {} leads to the same partner as {}, but is not restricted by {option}",
            quoted(&added.name),
            quoted(&other)
        );
        let remedy = "give all tunnels to a partner the same allow and allow_both_ways";
        let hazard = Finding::new(FindingCode::TunnelUnrestricted, Severity::Hazard, what, remedy);
        Some(hazard.about([setting]))
    };
    tunnels.filter_map(finding).collect()
}

/// Returns a warning for each connection that gets a short pre-shared key. Partners dictate keys, so
/// this is no hazard.
pub(crate) fn short_keys([before, after]: [Parsed<'_>; 2]) -> Vec<Finding> {
    let old_keys: BTreeMap<_, _> =
        before.traffic.connections.iter().map(|it| (&it.name, &it.psk)).collect();
    let has_new_short_key = |it: &&Connection| {
        let is_short = (1..KEY_BYTES_ADVISED).contains(&it.psk.len());
        is_short && old_keys.get(&it.name) != Some(&&it.psk)
    };

    let warning = |it: &Connection| {
        let what = format!(
            "connection {}: a pre-shared key of fewer than {KEY_BYTES_ADVISED} bytes can be guessed",
            quoted(&it.name)
        );
        let remedy = "create a key with `head -c 30 /dev/urandom | base32`";
        Finding::new(FindingCode::PskShort, Severity::Warning, what, remedy)
            .about([setting_name(connection::SECTION, &it.name)])
    };
    after.traffic.connections.iter().filter(has_new_short_key).map(warning).collect()
}
