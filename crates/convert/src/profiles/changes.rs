//! Predicts which installed profiles a configuration change will break.

use super::access::{method_of, presented, server, shown};
use holdfast_api::quoted;
use holdfast_cluster::SettingMap;
use holdfast_config::Traffic;
use holdfast_config::clients::{APPLE, WINDOWS};

use holdfast_ike::{Connection, EspProposal, Identity, IkeProposal, LocalAuth};
use holdfast_pki::{CertificateInfo, Name};
use std::collections::{BTreeMap, BTreeSet};

const NEW_PROFILES: &str = "generate and install the profiles again";

/// The settings of a revision, and the configuration that was parsed from them.
type Parsed<'a> = (&'a SettingMap, &'a Traffic);

/// Returns a warning for each way in which the profiles from `before` will fail `after` a change.
#[must_use]
pub fn change_warnings(before: Parsed<'_>, after: Parsed<'_>) -> Vec<String> {
    let found = [of_certificates(before.0, after.0), of_connections(before, after)];
    found.into_iter().flatten().flatten().collect()
}

fn of_certificates(before: &SettingMap, after: &SettingMap) -> Option<BTreeSet<String>> {
    // A CA is still the same if only one of the two certificate files includes it.
    let both = [shown(before, &[]).ok()?, shown(after, &[]).ok()?].concat();
    let cas: Vec<_> = both.iter().filter_map(CertificateInfo::anchor).collect();
    let (before, after) = (shown(before, &cas).ok()?, shown(after, &cas).ok()?);
    let names = before.iter().flat_map(CertificateInfo::names);
    let mut found = BTreeSet::new();
    for name in names.filter(|it| matches!(it, Name::Dns(_) | Name::Address(_))) {
        let [old, new] = [&before, &after].map(|all| {
            all.iter().filter(|it| it.names().contains(name)).min_by_key(|it| !it.is_rsa())
        });
        let Some((old, new)) = old.zip(new) else {
            let name = Identity::from(name);
            found.insert(format!("no certificate has the name {name} any more, so peers that expect it cannot log in; {NEW_PROFILES}"));
            continue;
        };
        if (old.key_type(), old.curve_bits()) != (new.key_type(), new.curve_bits()) {
            found.insert("the new certificate has another type of key; generate and install Apple profiles again, because they name the type".to_owned());
        }
        if old.anchor() != new.anchor() {
            found.insert(format!("the new certificate is from another CA, so peers that trust only the previous CA cannot log in; {NEW_PROFILES}"));
        }
    }
    Some(found)
}

fn of_connections(before: Parsed<'_>, after: Parsed<'_>) -> Option<BTreeSet<String>> {
    let (before, after) = (Gateway::of(before)?, Gateway::of(after)?);
    let mut found = BTreeSet::new();
    let previous: BTreeMap<_, _> = before.remote_access().map(|it| (&it.name, it)).collect();
    for new in after.remote_access() {
        let Some(old) = previous.get(&new.name) else { continue };
        let loses_identity = before.identity(old).is_some_and(|it| !after.answers_to(new, &it));
        let effects = [
            (loses_identity, "no longer has the identity that installed profiles expect"),
            (
                method_of(old) != method_of(new),
                "no longer accepts the login method of installed profiles",
            ),
            (
                loses_algorithms(old, new),
                "no longer accepts the algorithms of some installed profiles",
            ),
            (
                gains_networks(old, new),
                "has new networks, which installed Windows and swanctl profiles may not route",
            ),
        ];
        for (_, effect) in effects.iter().filter(|(applies, _)| *applies) {
            found.insert(format!("connection {} {effect}; {NEW_PROFILES}", quoted(&new.name)));
        }
    }
    Some(found)
}

/// Apple and Windows profiles have one set of algorithms. strongSwan profiles repeat the operator's
/// proposals, the app's only the first.
fn loses_algorithms(old: &Connection, new: &Connection) -> bool {
    fn meet<T: PartialEq>(offered: &[T], required: &[T]) -> bool {
        required.is_empty() || offered.iter().any(|it| required.contains(it))
    }
    let has_ike = |own: &IkeProposal| {
        new.ike_proposals.iter().any(|it| {
            meet(&own.encryption, &it.encryption)
                && meet(&own.integrity, &it.integrity)
                && meet(&own.prf, &it.prf)
                && meet(&own.groups, &it.groups)
                && meet(&own.additional, &it.additional)
        })
    };
    let has_esp = |own: &EspProposal| {
        new.esp_proposals
            .iter()
            .any(|it| meet(&own.ciphers, &it.ciphers) && meet(&own.groups, &it.groups))
    };
    let clients = [APPLE, WINDOWS].into_iter().filter(|it| it.can_authenticate(old));
    clients.filter_map(|it| it.select(old).ok()).any(|it| it.suit(old) && !it.suit(new))
        || !old.ike_proposals.first().is_none_or(has_ike)
        || !old.esp_proposals.first().is_none_or(has_esp)
}

fn gains_networks(old: &Connection, new: &Connection) -> bool {
    new.local_ts.iter().map(|it| it.addresses).any(|new| {
        let mut known = old.local_ts.iter().map(|it| it.addresses);
        !known.any(|it| it.covers(&new))
    })
}

struct Gateway<'a> {
    config: &'a Traffic,
    certificates: Vec<CertificateInfo>,
}

impl<'a> Gateway<'a> {
    fn of((settings, config): Parsed<'a>) -> Option<Self> {
        Some(Self { config, certificates: shown(settings, &[]).ok()? })
    }

    fn remote_access(&self) -> impl Iterator<Item = &Connection> {
        self.config.connections.iter().map(|it| &it.ike).filter(|it| it.pool.is_some())
    }

    /// Returns the gateway's identity in the connection's profiles.
    fn identity(&self, connection: &Connection) -> Option<Identity> {
        Some(server(self.config, connection, &self.certificates, None).ok()?.1)
    }

    /// Returns whether a device may ask for `identity`. Certificates are compared separately.
    fn answers_to(&self, connection: &Connection, identity: &Identity) -> bool {
        let ike = &self.config.ike;
        match &connection.local_identity {
            // Without a certificate for its local_id, the connection uses the gateway's identity.
            Some(own)
                if connection.local_auth == LocalAuth::Certificate
                    && presented(connection, &self.certificates, own).is_empty() =>
            {
                ike.local_id == *identity
            }
            Some(own) => own == identity,
            None if connection.local_auth == LocalAuth::Certificate => true,
            None => ike.local_id == *identity || ike.other_local_ids.contains(identity),
        }
    }
}
