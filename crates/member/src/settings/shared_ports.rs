//! Refuses services that share a target port until every member accepts them.

use crate::config::ServiceConfig;
use holdfast_cluster::level;
use std::collections::BTreeMap;

/// Checks that a member at feature level `level` could use these services. A member that is away
/// gives no verdict, and no single option shows that a port is shared.
pub(super) fn check_level(services: &[ServiceConfig], level: u32) -> Result<(), String> {
    if level >= level::SERVERS {
        return Ok(());
    }

    let mut names = BTreeMap::new();
    for service in services {
        let ports = service.ports.iter().map(|(first, _)| *first).chain(service.target_port);
        let ports = ports.flat_map(|port| service.protocols.iter().map(move |it| (it, port)));
        let mut uses = ports.flat_map(|port| service.addresses.iter().map(move |it| (it, port)));

        let name = &service.name;
        if let Some(other) = uses.find_map(|it| names.insert(it, name).filter(|it| *it != name)) {
            return Err(format!(
                "services {other:?} and {name:?} share an address and a target port, which needs \
                 feature level {}, and the cluster is at feature level {level}; finish the upgrade \
                 of all members, or use another address",
                level::SERVERS
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::service_commands::service;

    #[test]
    fn shared_target_port_needs_its_feature_level() {
        let service = |port, target_port| ServiceConfig {
            protocols: vec![holdfast_packet::ipv4::PROTOCOL_TCP],
            ports: vec![(port, port)],
            target_port,
            ..service(port, &[1])
        };

        for (other, is_shared) in
            [(service(2, Some(9)), true), (service(9, None), true), (service(2, Some(8)), false)]
        {
            let services = [service(1, Some(9)), other];
            assert_eq!(check_level(&services, level::SERVERS - 1).is_err(), is_shared);
            assert_eq!(check_level(&services, level::SERVERS), Ok(()));
        }
    }
}
