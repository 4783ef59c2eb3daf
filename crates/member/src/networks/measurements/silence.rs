//! Decides when silence is a problem: a whole group of hosts is silent, and one of them used to answer.
//!
//! The members tell each other which hosts have answered, so that neither a failover nor the restart
//! of a member turns an outage into a mere notice.

use super::path::Outcome;
use super::plan::{Origin, Resolvers};
use super::{Ends, Measurements, Role, Route};
use crate::config::Traffic;
use crate::context::Context;
use crate::limits;
use crate::networks::Networks;
use holdfast_api::Problem;
use holdfast_packet::siphash_2_4;
use std::net::IpAddr;

/// Returns the number by which members name a tested host to each other.
pub(super) fn host_id(role: Role, host: IpAddr) -> u32 {
    let bits = match host {
        IpAddr::V4(host) => host.to_ipv6_mapped().to_bits(),
        IpAddr::V6(host) => host.to_bits(),
    };
    siphash_2_4(u64::from(role == Role::Dns), 0, [(bits >> 64) as u64, bits as u64]) as u32
}

/// Returns the IDs of the DNS servers and the named hosts, if path tests are on.
pub(super) fn configured_hosts(cx: &Context) -> impl Iterator<Item = u32> {
    cx.config.traffic.iter().filter(|it| it.addresses.probes.paths).flat_map(|traffic| {
        let servers = traffic.lookups.measurements.dns.keys().map(|it| host_id(Role::Dns, it.1));
        servers.chain(traffic.addresses.probes.hosts.iter().map(|it| host_id(Role::Host, *it)))
    })
}

/// A group of hosts that has fallen silent.
#[derive(Debug)]
pub(super) struct Silence {
    /// The pool whose DNS servers the hosts are, or `None` for the hosts that the operator has named.
    pool: Option<String>,
    pub(super) hosts: Vec<IpAddr>,
}

impl Silence {
    pub(super) fn problem(&self) -> Problem {
        let hosts = Vec::from_iter(self.hosts.iter().map(IpAddr::to_string)).join(", ");
        match &self.pool {
            Some(pool) => Problem::dns_servers_silent(pool, hosts),
            None => Problem::test_hosts_silent(hosts),
        }
    }
}

impl Measurements {
    pub(super) fn find_silences(&self, traffic: &Traffic) -> Vec<Silence> {
        let named = self.silent_hosts(|ends, _| ends.role == Role::Host);
        let named = named.map(|hosts| Silence { pool: None, hosts });

        let pools = traffic.lookups.measurements.resolvers.iter().filter_map(|(group, pool)| {
            let hosts = self.silent_resolvers(traffic, group)?;
            Some(Silence { pool: Some(pool.clone()), hosts })
        });
        pools.take(limits::MEASUREMENTS_SHOWN).chain(named).collect()
    }

    fn silent_resolvers(&self, traffic: &Traffic, group: &Resolvers) -> Option<Vec<IpAddr>> {
        let has_any_nat = group.origins.contains(&Origin::AnyNat);
        let silent = self.silent_hosts(|ends, route| {
            let is_from_group = group.origins.contains(&ends.origin)
                || has_any_nat && matches!(ends.origin, Origin::Address(_))
                || traffic.own.is_host(route.hop);
            ends.role == Role::Dns && is_from_group && group.servers.contains(&ends.host)
        })?;

        // A server that is not tested, such as one behind a tunnel, may still answer.
        let has_ipv6 = traffic.addresses.v6.is_some();
        let mut usable = group.servers.iter().filter(|it| it.is_ipv4() || has_ipv6);
        usable.all(|it| silent.contains(it)).then_some(silent)
    }

    /// Returns the hosts of the selected paths, if all are silent and one used to answer.
    fn silent_hosts(&self, selects: impl Fn(&Ends, &Route) -> bool) -> Option<Vec<IpAddr>> {
        let (mut hosts, mut used_to_answer) = (Vec::new(), false);
        for (ends, (_, test)) in self.paths.iter().filter(|(ends, it)| selects(ends, &it.0)) {
            if test.verdict != Outcome::Unverified {
                return None;
            }
            used_to_answer |= self.answered.contains(&host_id(ends.role, ends.host));
            hosts.push(ends.host);
        }

        hosts.dedup();
        used_to_answer.then_some(hosts)
    }
}

impl Networks {
    /// Returns the hosts that have ever answered a path test, for the other members.
    pub(crate) fn answered_hosts(&self) -> Vec<u32> {
        self.measurements.answered.iter().copied().collect()
    }

    /// Takes note of another member's [`answered_hosts`](Self::answered_hosts).
    pub(crate) fn note_answered_hosts(&mut self, cx: &Context, hosts: &[u32]) {
        let answered = &mut self.measurements.answered;
        if hosts.iter().any(|it| !answered.contains(it)) {
            answered.extend(configured_hosts(cx).filter(|it| hosts.contains(it)));
        }
    }
}
