//! The list of members that every member sends to the agents.

use super::{ListedMember, MemberList};
use holdfast_cluster::{MemberRecord, RestrictedCa, State};
use prost::Message;
use std::net::{IpAddr, SocketAddr};

/// The numbers of the latest revoked members and retired CAs that fit into a list.
pub(crate) const REVOKED_MAX: usize = 64;
pub(crate) const RETIRED_CAS_MAX: usize = 8;

impl MemberList {
    /// Lists the members that `state` records as listening for agents.
    pub(crate) fn of(state: &State) -> Self {
        let members = state.membership().records().filter_map(|(id, record)| {
            let addresses = reachable_addresses(record)?.map(|it| it.to_string()).collect();
            Some(ListedMember { id: id.0, addresses })
        });
        let revocations = state.revocations();
        let revoked = revocations.members().rev().filter(|id| state.membership().is_retired(*id));
        let restricted = revocations.restricted_ca.as_ref().map(|ca| RestrictedCa {
            pin: ca.pin.clone(),
            keys: ca.member_keys().cloned().collect(),
        });
        Self {
            epoch: state.owner().map_or(0, |owner| owner.epoch.0),
            applied: state.applied(),
            members: members.collect(),
            restricted_ca: restricted.unwrap_or_default().encode_to_vec(),
            revoked: revoked.take(REVOKED_MAX).map(|id| id.0).collect(),
            retired_cas: revocations
                .retired_cas()
                .iter()
                .rev()
                .take(RETIRED_CAS_MAX)
                .cloned()
                .collect(),
        }
    }
}

/// Returns the addresses at which agents reach a member, or `None` if it does not listen for them.
fn reachable_addresses(record: &MemberRecord) -> Option<impl Iterator<Item = SocketAddr>> {
    let ip = |text: &str| text.parse::<SocketAddr>().ok().map(|address| address.ip());
    let listen: SocketAddr = record.agent_address.parse().ok()?;
    let first = if listen.ip().is_unspecified() {
        SocketAddr::new(ip(&record.address)?, listen.port())
    } else {
        listen
    };
    let second = ip(&record.second_address).map(|ip| SocketAddr::new(ip, listen.port()));
    Some([first].into_iter().chain(second.filter(move |second| *second != first)))
}

/// Returns the addresses that a member binds for agents: `listen`, and the same port on its second
/// link unless `listen` already covers that address.
pub(crate) fn listening_addresses(listen: SocketAddr, second: Option<IpAddr>) -> Vec<SocketAddr> {
    let is_covered = |ip: &IpAddr| {
        *ip == listen.ip() || listen.ip().is_unspecified() && (listen.is_ipv6() || ip.is_ipv4())
    };
    let second = second.filter(|ip| !is_covered(ip)).map(|ip| SocketAddr::new(ip, listen.port()));
    [listen].into_iter().chain(second).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(addresses: impl IntoIterator<Item = SocketAddr>) -> String {
        addresses.into_iter().map(|it| it.to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn agents_reach_a_member_on_both_links_even_if_it_listens_on_the_wildcard_address() {
        for (listen, second, reached, bound) in [
            ("10.0.0.1:71", "", "10.0.0.1:71", "10.0.0.1:71"),
            ("10.0.0.1:71", "10.1.0.1:70", "10.0.0.1:71 10.1.0.1:71", "10.0.0.1:71 10.1.0.1:71"),
            ("10.1.0.1:71", "10.1.0.1:70", "10.1.0.1:71", "10.1.0.1:71"),
            ("0.0.0.0:71", "10.1.0.1:70", "10.0.0.1:71 10.1.0.1:71", "0.0.0.0:71"),
            ("0.0.0.0:71", "[fd00::1]:70", "10.0.0.1:71 [fd00::1]:71", "0.0.0.0:71 [fd00::1]:71"),
        ] {
            let record = MemberRecord {
                address: "10.0.0.1:70".into(),
                second_address: second.into(),
                agent_address: listen.into(),
                ..MemberRecord::default()
            };
            assert_eq!(texts(reachable_addresses(&record).unwrap()), reached);
            let second = second.parse::<SocketAddr>().ok().map(|it| it.ip());
            assert_eq!(texts(listening_addresses(listen.parse().unwrap(), second)), bound);
        }
        assert!(reachable_addresses(&MemberRecord::default()).is_none());
    }
}
