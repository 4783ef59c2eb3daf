//! Restricts what IKE negotiates while the cluster runs mixed releases.
//!
//! A record that needs more than the cluster's feature level ([`holdfast_cluster::level`]) is not
//! written, so its SA would end immediately. Such features are therefore not offered. The peer gets
//! an SA that every member can adopt, and later SAs can use the newer features once all members
//! support them. A connection that some member could not enforce refuses its peers instead.

use crate::Connection;
use crate::limits;
use crate::plural::counted;
use holdfast_api::Problem;
use holdfast_cluster::level;
use holdfast_crypto::{AeadAlgorithm, Group, Kem};
use holdfast_ike::{Admission, LoginRules, RecordFormat};
use holdfast_ipsec::AccessRule;
use holdfast_options::daemon::{connection as options, later};
use std::collections::BTreeMap;

/// Returns the newest format of IKE records that all members of a cluster of this level read.
pub(crate) const fn record_format(level: u32) -> RecordFormat {
    match level {
        level::SERVERS.. => RecordFormat::Newest,
        level::TUNNELS.. => RecordFormat::Liveness,
        level::CONTAINMENT.. => RecordFormat::Hybrid,
        level::SERVICES.. => RecordFormat::Groups,
        level::ACCESS_RULES.. => RecordFormat::Logins,
        level::RADIUS_ACCOUNTING.. => RecordFormat::Accounts,
        level::ADDRESS_POOLS.. => RecordFormat::Seventh,
        level::REDIRECTION.. => RecordFormat::Sixth,
        _ => RecordFormat::Fourth,
    }
}

/// Returns the rules for logins that all members of a cluster of this level enforce.
pub(crate) const fn login_rules(level: u32) -> LoginRules {
    if level < level::ACCESS_RULES { LoginRules::Legacy } else { LoginRules::Current }
}

/// Returns the connections without the features that a cluster at `level` cannot replicate.
pub(crate) fn restrict_to_level(
    connections: &[Connection],
    level: u32,
) -> Vec<holdfast_ike::Connection> {
    connections.iter().map(|connection| limited(connection.clone(), level).ike).collect()
}

/// Returns the feature level from which every member enforces all options of a connection.
fn needed_level(connection: &Connection) -> u32 {
    // Every field is named, so that a new one cannot be forgotten. All releases enforce the limits,
    // older members ignore `replay_sync` without admitting a replay, and `routing` covers the rest.
    let Connection {
        ike,
        forwarding,
        allow,
        local_maps,
        source_nat,
        limits: _,
        replay_sync: _,
        ecmp: _,
        bgp: _,
    } = connection;
    let Admission { groups, allowed_sources, disconnect_at_expiry, awaited_level: _ } =
        &ike.admission;
    let is_ordered =
        |rule: &AccessRule| matches!(rule, AccessRule::DenyService(_) | AccessRule::Filter(_));
    let needs = [
        (ike.ppk.is_some(), options::PPK.since()),
        (ike.is_route_based(), options::ROUTING.since()),
        (source_nat.is_on(), options::SOURCE_NAT.since()),
        (!local_maps.is_empty(), options::MAP_LOCAL.since()),
        (!ike.prefix_maps.is_empty(), options::MAP_REMOTE.since()),
        (allow.is_some(), options::ALLOW.since()),
        (allow.as_deref().is_some_and(|it| it.iter().any(is_ordered)), later::ORDERED_RULE.level),
        (!groups.is_empty(), options::GROUPS.since()),
        (!allowed_sources.is_empty(), options::ALLOWED_SOURCES.since()),
        (*disconnect_at_expiry, options::DISCONNECT_AT_EXPIRY.since()),
        // A pool address is stored in the record of its IKE SA.
        (ike.pool.is_some(), level::ADDRESS_POOLS),
    ];
    let levels = needs.into_iter().filter_map(|(is_used, level)| is_used.then_some(level));
    levels.chain(forwarding.in_use().map(|it| it.since())).fold(level::FIRST, u32::max)
}

/// The names of the connections that refuse their peers below some feature level, by that level.
#[derive(Debug, Default)]
pub(crate) struct LevelNeeds(BTreeMap<u32, Vec<String>>);

impl LevelNeeds {
    pub(crate) fn of(connections: &[Connection]) -> Self {
        let mut needs: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        for connection in connections {
            // Older members take a wildcard or a type prefix in `remote_id` literally.
            let of_identity = connection.previous_remote_id.as_ref().map(|_| level::ACCESS_RULES);
            let needed = needed_level(connection).max(of_identity.unwrap_or(level::FIRST));
            if needed > level::FIRST {
                needs.entry(needed).or_default().push(connection.name.clone());
            }
        }
        Self(needs)
    }

    /// Returns the problems of connections that refuse their peers in a cluster at `level`.
    pub(crate) fn problems(&self, level: u32) -> impl Iterator<Item = Problem> {
        self.above(level, |needed| needed != level::ACCESS_RULES)
    }

    /// Returns the notice for connections whose `remote_id` a cluster at `level` takes literally.
    /// They did not work before the upgrade either, and a problem would stop a rolling upgrade.
    pub(crate) fn notices(&self, level: u32) -> impl Iterator<Item = Problem> {
        self.above(level, |needed| needed == level::ACCESS_RULES)
    }

    fn above(&self, level: u32, is_wanted: fn(u32) -> bool) -> impl Iterator<Item = Problem> {
        let above = self.0.range(level.saturating_add(1)..);
        above.filter(move |(needed, _)| is_wanted(**needed)).map(move |(needed, names)| {
            let (shown, rest) = names.split_at(names.len().min(limits::DIFFERENCES_SHOWN));
            let mut list = shown.join(", ");
            if !rest.is_empty() {
                list += &format!(" and {} more", rest.len());
            }
            let count = counted(names.len(), "connection");
            Problem::connections_need_level(count, list, needed, level)
        })
    }
}

fn limited(mut connection: Connection, level: u32) -> Connection {
    connection.admission.awaited_level = Some(needed_level(&connection)).filter(|it| *it > level);
    if level < level::ALGORITHMS {
        let old = [AeadAlgorithm::Aes128Gcm16, AeadAlgorithm::Aes256Gcm16];
        for proposal in &mut connection.esp_proposals {
            proposal.ciphers.retain(|cipher| old.contains(cipher));
        }
        connection.esp_proposals.retain(|proposal| !proposal.ciphers.is_empty());
    }
    if level < level::CLIENTS {
        remove_client_algorithms(&mut connection);
    }
    if level < level::CONTAINMENT {
        connection.ppk = None;
        let keep_known = |kems: &mut Vec<Option<Kem>>, since| {
            kems.retain(|kem| kem.is_none_or(|kem| kem == Kem::MlKem768 && level >= since));
            !kems.is_empty()
        };
        connection.ike_proposals.retain_mut(|it| keep_known(&mut it.additional, level::CLIENTS));
        connection
            .esp_proposals
            .retain_mut(|it| keep_known(&mut it.additional, level::HYBRID_CHILDREN));
    }
    if level < level::IPV6 {
        connection.local_ts.retain(|selector| !selector.is_v6());
        connection.remote_ts.retain(|selector| !selector.is_v6());
    }
    connection.transport &= level >= level::TRANSPORT;
    connection
}

/// Removes from a connection's proposals the algorithms that members below the feature level
/// [`level::CLIENTS`] lack, such as HMAC-SHA1 and some Diffie-Hellman groups.
fn remove_client_algorithms(connection: &mut Connection) {
    let old = [Group::Curve25519, Group::Ecp256, Group::Ecp384, Group::Modp2048];
    connection.rekey_groups.retain(|group| old.contains(group));
    connection.ike_proposals.retain_mut(|proposal| {
        let is_aead = proposal.integrity.is_empty();
        proposal.groups.retain(|group| old.contains(group));
        proposal.integrity.retain(|integrity| !integrity.is_weak());
        proposal.prf.retain(|prf| !prf.is_weak());
        let has_integrity = is_aead || !proposal.integrity.is_empty();
        has_integrity && !proposal.groups.is_empty() && !proposal.prf.is_empty()
    });
    connection.esp_proposals.retain_mut(|proposal| {
        let names_groups = !proposal.groups.is_empty();
        proposal.groups.retain(|group| old.contains(group));
        proposal.ciphers.retain(|cipher| match cipher {
            AeadAlgorithm::Composed(both) => !both.integrity.is_weak(),
            _ => true,
        });
        // A proposal with no groups left would allow more than the original did.
        let lost_its_groups = names_groups && proposal.groups.is_empty();
        !proposal.ciphers.is_empty() && !lost_its_groups
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_crypto::SecretBytes;
    use holdfast_ike::{EspProposal, IkeProposal};
    use holdfast_ipsec::ServiceId;

    fn proposals<T: std::str::FromStr<Err: std::fmt::Debug>>(texts: &[&str]) -> Vec<T> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn connection_awaits_the_feature_level_of_its_newest_option() {
        let plain = Connection::new("road", SecretBytes::from(&b"key"[..]));
        let allowing = |rule| Connection { allow: Some([rule].into()), ..plain.clone() };
        let mut grouped = plain.clone();
        grouped.admission.groups.push("staff".to_owned());
        let ppk = holdfast_ike::Ppk { id: vec![1], key: plain.psk.clone(), is_required: true };
        for (connection, needed) in [
            (plain.clone().with(|it| it.ppk = Some(ppk)), level::CONTAINMENT),
            (plain.clone().with(|it| it.pool = Some(Default::default())), level::ADDRESS_POOLS),
            (grouped, level::SERVICES),
            (plain.clone().with(|it| it.routing = Some(Default::default())), level::ROUTING),
            (plain.clone().with(|it| it.forwarding.forward_to_peers = true), level::ROUTING),
            (plain.clone().with(|it| it.forwarding.tunnel_mtu = Some(1_400)), level::ROUTING),
            (plain.clone().with(|it| it.forwarding.tcp_mss = Some(1_350)), level::ROUTING),
            (Connection { source_nat: crate::SourceNat::Any, ..plain.clone() }, level::NAT),
            (allowing(AccessRule::Service(ServiceId::DEFAULT)), level::SERVICES),
            (allowing(AccessRule::DenyService(ServiceId::DEFAULT)), level::STRICT_ACCESS),
        ] {
            let awaited = |level| limited(connection.clone(), level).admission.awaited_level;
            assert_eq!((awaited(needed - 1), awaited(needed)), (Some(needed), None));
        }
    }

    #[test]
    fn wildcard_below_its_feature_level_is_a_notice_and_access_rules_are_a_problem() {
        let named = |name| Connection::new(name, SecretBytes::from(&b"key"[..]));
        let previous_remote_id = holdfast_ike::Identity::parse_previous_remote("*.example");
        let needs = LevelNeeds::of(&[
            named("branches").with(|it| it.previous_remote_id = previous_remote_id),
            Connection { allow: Some([].into()), ..named("guests") },
            named("plain"),
        ]);
        let [problems, notices]: [Vec<_>; 2] =
            [needs.problems(level::CLIENTS).collect(), needs.notices(level::CLIENTS).collect()];
        assert!(matches!(&problems[..], [it] if it.what.contains("(guests)")), "{problems:?}");
        assert!(matches!(&notices[..], [it] if it.what.contains("(branches)")), "{notices:?}");
        let later = level::SERVICES;
        assert_eq!(needs.problems(later).chain(needs.notices(later)).count(), 0);
    }

    #[test]
    fn newer_algorithms_are_not_offered_until_the_feature_level_allows_them() {
        let mut connection = Connection::new("road", SecretBytes::from(&b"key"[..]));
        connection.ike_proposals = proposals(&[
            "aes256-sha1-sha256-modp1024-modp2048",
            "aes256gcm16-prfsha256-modp4096",
            "aes256gcm16-prfsha256-ecp521-ecp256",
            "aes128-sha1-modp2048",
            "aes256gcm16-prfsha256-ecp384-ke1_mlkem768",
            "aes256gcm16-prfsha256-ecp384-ke1_mlkem768-ke1_none",
        ]);
        connection.esp_proposals = proposals(&[
            "aes256-sha1",
            "aes256gcm16-modp3072",
            "aes128gcm16",
            "aes128gcm16-ecp256",
            "aes256gcm16-ecp256-ke1_mlkem768",
        ]);
        let limited = restrict_to_level(std::slice::from_ref(&connection), level::CLIENTS - 1);
        let ike = [
            "aes256-sha256-modp2048",
            "aes256gcm16-prfsha256-ecp256",
            "aes256gcm16-prfsha256-ecp384",
        ];
        assert_eq!(limited[0].ike_proposals, proposals::<IkeProposal>(&ike));
        let esp = ["aes128gcm16", "aes128gcm16-ecp256"];
        assert_eq!(limited[0].esp_proposals, proposals::<EspProposal>(&esp));
        assert!(!limited[0].rekey_groups.contains(&Group::Ecp521));
        let later = restrict_to_level(std::slice::from_ref(&connection), level::CLIENTS);
        assert_eq!(later[0].ike_proposals, connection.ike_proposals);
        assert_eq!(later[0].esp_proposals, connection.esp_proposals[..4]);
        let all = restrict_to_level(std::slice::from_ref(&connection), level::HYBRID_CHILDREN);
        assert_eq!(all[0].esp_proposals, connection.esp_proposals);
        assert_eq!(all[0].rekey_groups, Group::STRONG);
        connection.ike_proposals = proposals(&["aes256-sha256-ecp256-ke1_mlkem1024"]);
        connection.esp_proposals = proposals(&["aes256gcm16-ke1_mlkem1024"]);
        for (level, count) in [(level::ROUTING, 0), (level::CONTAINMENT, 1)] {
            let left = super::limited(connection.clone(), level);
            assert_eq!((left.ike_proposals.len(), left.esp_proposals.len()), (count, count));
        }
    }
}
