//! Restricts what IKE negotiates while the cluster runs mixed releases.
//!
//! A record that needs more than the cluster's feature level ([`holdfast_cluster::level`]) is not
//! written, so its SA would end immediately. Such features are therefore not offered. The peer gets
//! an SA that every member can adopt, and later SAs can use the newer features once all members
//! support them.

use holdfast_cluster::level;
use holdfast_crypto::{AeadAlgorithm, Group};
use holdfast_ike::{Connection, RecordFormat};

/// Returns the newest format of IKE records that all members of a cluster of this level read.
pub(crate) const fn record_format(level: u32) -> RecordFormat {
    match level {
        level::SERVICES.. => RecordFormat::Newest,
        level::ACCESS_RULES.. => RecordFormat::Logins,
        level::RADIUS_ACCOUNTING.. => RecordFormat::Accounts,
        level::ADDRESS_POOLS.. => RecordFormat::Seventh,
        level::REDIRECTION.. => RecordFormat::Sixth,
        _ => RecordFormat::Fourth,
    }
}

/// Returns the connections without the features that a cluster at `level` cannot replicate.
pub(crate) fn restrict_to_level(connections: &[Connection], level: u32) -> Vec<Connection> {
    // A pool address is stored in the record of its IKE SA.
    let readable =
        connections.iter().filter(|it| it.pool.is_none() || level >= level::ADDRESS_POOLS);
    readable.map(|connection| limited(connection.clone(), level)).collect()
}

fn limited(mut connection: Connection, level: u32) -> Connection {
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
    if level < level::HYBRID_CHILDREN {
        connection.esp_proposals.retain_mut(|proposal| {
            proposal.additional.retain(Option::is_none);
            !proposal.additional.is_empty()
        });
    }
    if level < level::IPV6 {
        connection.local_ts.retain(|selector| !selector.is_v6());
        connection.remote_ts.retain(|selector| !selector.is_v6());
    }
    connection.transport &= level >= level::TRANSPORT;
    connection
}

/// Removes from a connection's proposals the algorithms that members below the feature level
/// [`level::CLIENTS`] lack, such as ML-KEM, HMAC-SHA1 and some Diffie-Hellman groups.
fn remove_client_algorithms(connection: &mut Connection) {
    let old = [Group::Curve25519, Group::Ecp256, Group::Ecp384, Group::Modp2048];
    connection.rekey_groups.retain(|group| old.contains(group));
    connection.ike_proposals.retain_mut(|proposal| {
        let is_aead = proposal.integrity.is_empty();
        proposal.groups.retain(|group| old.contains(group));
        proposal.integrity.retain(|integrity| !integrity.is_weak());
        proposal.prf.retain(|prf| !prf.is_weak());
        proposal.additional.retain(Option::is_none);
        let has_integrity = is_aead || !proposal.integrity.is_empty();
        let lists =
            [proposal.groups.is_empty(), proposal.prf.is_empty(), proposal.additional.is_empty()];
        has_integrity && !lists.contains(&true)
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

    fn proposals<T: std::str::FromStr<Err: std::fmt::Debug>>(texts: &[&str]) -> Vec<T> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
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
    }
}
