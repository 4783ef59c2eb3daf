//! Announces the addresses of direct clients, and checks that no other host answers for them.

use super::Networks;
use crate::config::{MemberConfig, ServiceConfig, Traffic};
use crate::limits;
use holdfast_api::Problem;
use holdfast_cluster::SettingMap;
use holdfast_options::daemon::{addresses, service};
use holdfast_options::{Declaration, stored};
use holdfast_packet::{MacAddr, Nanos, Side};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

impl Networks {
    /// Announces the addresses that a new configuration has added for direct clients. Hosts may
    /// still remember the load balancer that had them before.
    pub(super) fn follow_direct_addresses(
        &mut self,
        config: &MemberConfig,
        now: Nanos,
        previous: &[ServiceConfig],
    ) {
        let addresses_of = |services: &[ServiceConfig]| -> BTreeSet<IpAddr> {
            services.iter().flat_map(ServiceConfig::addresses_for_direct_clients).collect()
        };
        if addresses_of(config.services()).is_subset(&addresses_of(previous)) {
            return;
        }

        for listener in &mut self.listeners {
            listener.report_at(now);
        }
        if self.announcer.is_some() {
            self.restart_announcements(now);
        }
    }

    /// Describes the owner's conflict with the host `mac` over a floating address.
    pub(super) fn floating_conflict(
        &self,
        config: &MemberConfig,
        address: IpAddr,
        mac: MacAddr,
    ) -> Problem {
        // Such a target needs the address, so the usual advice to remove it would be wrong.
        let mut holders = config.direct_return_targets(address);
        match holders.find(|it| self.target(it.address) == Some(mac)) {
            Some(target) => Problem::direct_address_answered(&target.name, address),
            None => Problem::floating_address_conflict(address, mac),
        }
    }
}

/// Returns whether a host that answers for the floating `address` may be a gateway, which a member
/// must not displace. The targets of direct return hold the service address too, and one that
/// answers by mistake must not keep all tunnels down.
pub(super) fn may_block_start(config: &MemberConfig, address: IpAddr) -> bool {
    let is_spare = |traffic: &Traffic| {
        Side::ALL.into_iter().any(|it| traffic.floating_for_direct_clients(it).contains(&address))
    };
    !config.traffic.as_ref().is_some_and(is_spare)
        || config.direct_return_targets(address).next().is_none()
}

/// Returns the on-link addresses for direct clients in the services that a proposed change affects,
/// and their networks.
pub(super) fn proposed_addresses(
    active: &SettingMap,
    proposed: &SettingMap,
    traffic: &Traffic,
) -> BTreeMap<IpAddr, Side> {
    let text_of = |name: &str| std::str::from_utf8(proposed.get(name)?.text().as_bytes()).ok();
    let default_name = format!("addresses.{}", addresses::SERVICE.stored_name());
    let default = text_of(&default_name).and_then(|it| addresses_in(it, addresses::SERVICE));
    let has_new_default = active.get(&default_name) != proposed.get(&default_name);

    let prefix = format!("{}.", service::SECTION.stored_name());
    let affected = proposed
        .with_prefix(&prefix)
        .filter(|(name, setting)| has_new_default || active.get(*name) != Some(*setting));
    let texts = affected.filter_map(|(name, _)| text_of(name));
    let direct = texts.filter(|it| it.contains(service::DIRECT_FROM.stored_name()));

    let mut found = BTreeMap::new();
    // Parsing takes time. The owner reports the conflicts of any further services afterwards.
    for text in direct.take(limits::DIRECT_ADDRESSES_MAX) {
        if stored::find(text, service::DIRECT_FROM).is_none_or(|it| it.strings().is_empty()) {
            continue;
        }

        let served = addresses_in(text, service::ADDRESSES).or_else(|| default.clone());
        let served = served.into_iter().flatten().take(limits::DIRECT_ADDRESSES_MAX);
        let all = served.chain(addresses_in(text, service::DIRECT_NAT).into_iter().flatten());
        found.extend(all.filter_map(|address| Some((address, traffic.link_of(address)?))));
    }
    found
}

/// Returns the addresses of an option in a setting's text, unless the option is absent.
fn addresses_in(text: &str, option: &Declaration) -> Option<Vec<IpAddr>> {
    let strings = stored::find(text, option)?.strings();
    Some(strings.iter().filter_map(|it| it.parse().ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_cluster::Setting;

    fn settings(all: &[(&str, &str)]) -> SettingMap {
        let setting = |text: &str| Setting::new(0, text.as_bytes().into());
        all.iter().map(|(name, text)| ((*name).to_owned(), setting(text))).collect()
    }

    #[test]
    fn proposed_change_has_only_its_on_link_addresses_for_direct_clients_probed() {
        let traffic = crate::tests::config().traffic.unwrap();
        let probed = |active: &[(&str, &str)], proposed: &[(&str, &str)]| {
            let found = proposed_addresses(&settings(active), &settings(proposed), &traffic);
            Vec::from_iter(found.into_keys().map(|it| it.to_string()))
        };

        let for_peers = ("service.a", "addresses = ['198.51.100.7']\n");
        let direct = (
            "service.a",
            "addresses = ['198.51.100.7', '203.0.113.7']\ndirect_from = ['10.0.0.0/8']\ndirect_nat = '198.51.100.8'\n",
        );
        assert_eq!(probed(&[], &[for_peers]), [""; 0]);
        assert_eq!(probed(&[for_peers], &[direct]), ["198.51.100.7", "198.51.100.8"]);
        assert_eq!(probed(&[direct], &[direct]), [""; 0]);

        let by_default = ("service.a", "direct_from = ['10.0.0.0/8']\n");
        let default = ("addresses.service", "service = ['198.51.100.9']\n");
        assert_eq!(probed(&[by_default], &[by_default, default]), ["198.51.100.9"]);
    }
}
