//! Tests that the digests by which members compare their configurations cover services, access
//! rules and prefix maps.

use super::config;
use crate::succession::config_digests::{ConfigComparison, connection_digests};
use crate::{Connection, ServiceConfig};
use holdfast_crypto::SecretBytes;
use holdfast_datapath::Affinity;
use holdfast_ipsec::{AccessRule, AddressRange, PrefixMap, ServiceId};
use std::collections::BTreeSet;

#[test]
fn connection_config_hash_changes_with_access_rules_and_nat_prefix_mappings() {
    let plain = Connection::new("a", SecretBytes::from(&b"key"[..]));
    let host = |last| AddressRange::only([10, 0, 0, last].into());
    let allowing = |rules: &[AccessRule]| Connection { allow: Some(rules.into()), ..plain.clone() };
    let mapping = |to| {
        plain
            .clone()
            .with(|it| it.prefix_maps = vec![PrefixMap { peer: host(1), mapped: host(to) }])
    };
    let rule = AccessRule::Service(ServiceId::DEFAULT);
    let variants = [plain.clone(), allowing(&[]), allowing(&[rule]), mapping(2), mapping(3)];
    let digests = variants.map(|it| connection_digests([1, 2], &[it])["a"]);
    assert_eq!(BTreeSet::from(digests).len(), digests.len());
}

#[test]
fn config_hashes_compared_between_nodes_change_when_a_service_is_added_or_changed() {
    let digests = [None, Some(80), Some(81)].map(|port| {
        let mut config = config();
        config.traffic.as_mut().unwrap().services.extend(port.map(|port| ServiceConfig {
            id: ServiceId(1),
            name: "web".into(),
            addresses: vec![[10, 8, 0, 1].into()],
            protocols: vec![6],
            ports: vec![(port, port)],
            target_port: None,
            backends: Vec::new(),
            check: None,
            affinity: Affinity::Connection,
            policy: Default::default(),
            direct: None,
        }));
        ConfigComparison::new(&config).digests()
    });
    assert_eq!(BTreeSet::from(digests).len(), 3);
}
