//! Assigns inner addresses (virtual IPs) from a pool to peers that request them (RFC 7296 sections
//! 2.19 and 3.15).
//!
//! ```text
//!   CP(CFG_REQUEST) --> check the device limit --> choose an address per IP version
//!                   --> close the IKE SAs of devices that are gone
//!                   --> store the lease in the IKE SA's record, committed before the response
//! ```
//!
//! An address lease ends with the last IKE SA that holds it. It therefore survives a rekey, and a
//! reauthentication in which the peer closes its old IKE SA afterwards. An address moves to another
//! device only if its holder does not answer a [probe](crate::sa::liveness), or if the pool is full
//! and the holder's account has [more than its share](crate::overload::accounts). The traffic
//! selectors of a peer with a lease are exactly its leased addresses.

mod choice;
mod devices;
mod ranges;
mod table;

use std::net::IpAddr;

use holdfast_ipsec::{AddressRange, TrafficSelector};
use holdfast_packet::Nanos;

use crate::Refusal;
use crate::codec::{
    Chain, ConfigurationReply, ConfigurationRequest, Notify, NotifyType, PayloadType, Payloads,
};
use crate::context::{Outbox, SaContext};
use crate::diagnostics::refused::Remark;
use crate::exchanges::auth::{FAILED, Refused};
use crate::policy::config::Connection;
use crate::sa::liveness::{Presence, ProbePass};
use crate::sa::{IkeSa, Phase, SaTable};
use choice::Choice;

pub use choice::Vacancy;
pub use ranges::AddressPool;
pub(crate) use table::Leases;

/// The texts with which `holdfast refusals` says who assigned a user's inner address.
const BY_SERVER: &str = "assigned by the RADIUS server";
const BY_POOL: &str = "the user's fixed address in the pool";

/// The error notification that tells a peer why it gets no address from the pool, and therefore no
/// Child SA.
pub(crate) type NoLease = NotifyType;

/// The outcome of a peer's request for inner addresses (virtual IPs) from a pool.
pub(crate) enum Leased {
    /// The peer needs no pool address, because its connection has no address pool.
    Unneeded,
    /// The pool addresses that were assigned, and the CFG_REPLY for the peer.
    Given(Vec<IpAddr>, ConfigurationReply),
    /// The peer's pool address cannot be chosen yet, so its request must be processed again
    /// shortly.
    Waits,
}

/// A peer that has authenticated for a connection with an address pool. Its IKE SA is not yet in
/// the table of IKE SAs.
#[derive(Clone, Copy)]
struct Login<'a> {
    sa: &'a IkeSa,
    connection: &'a Connection,
    pool: &'a AddressPool,
    /// The addresses that the peer requests, one for each IP version. They may be unspecified.
    wishes: &'a [IpAddr],
}

impl Connection {
    /// Returns a copy of this connection whose `remote_ts` is exactly the leased addresses. Without
    /// a pool, `remote_ts` is unchanged.
    pub(crate) fn for_lease(&self, lease: &[IpAddr]) -> Self {
        if self.pool.is_none() {
            return self.clone();
        }

        let hosts = lease.iter().copied().map(AddressRange::only).map(TrafficSelector::any_of);
        // The fields are cloned one by one, because `remote_ts` has an entry for each of a pool's
        // many ranges.
        Self::from(crate::ConnectionOptions {
            remote_ts: hosts.collect(),
            name: self.name.clone(),
            ppk: self.ppk.clone(),
            local_identity: self.local_identity.clone(),
            remote_identity: self.remote_identity.clone(),
            default_domain: self.default_domain.clone(),
            remote_auth: self.remote_auth.clone(),
            admission: self.admission.clone(),
            psk: self.psk.clone(),
            other_keys: self.other_keys.clone(),
            local_ts: self.local_ts.clone(),
            routing: self.routing.clone(),
            pool: self.pool.clone(),
            ike_proposals: self.ike_proposals.clone(),
            esp_proposals: self.esp_proposals.clone(),
            rekey_groups: self.rekey_groups.clone(),
            remote_addresses: self.remote_addresses.clone(),
            prefix_maps: self.prefix_maps.clone(),
            ..**self
        })
    }

    /// Returns the pool addresses that appear as single hosts in a peer's selectors.
    pub(crate) fn leased_among(&self, remote: &[TrafficSelector]) -> Vec<IpAddr> {
        let Some(pool) = &self.pool else { return Vec::new() };
        let hosts = remote.iter().map(|selector| selector.addresses);
        let hosts = hosts.filter(|range| range.span() == 0).map(|range| range.first());
        hosts.filter(|address| pool.contains(*address)).collect()
    }
}

impl IkeSa {
    /// Chooses the pool addresses for a peer that has authenticated. `since` is the time at which
    /// the login began to wait for liveness checks of current address holders. The outer error
    /// refuses the whole login.
    pub(crate) fn choose_lease(
        &self,
        cx: &mut SaContext<'_>,
        connection: &Connection,
        contents: &Payloads<'_>,
        since: &mut Option<Nanos>,
    ) -> Result<Result<Leased, NoLease>, Refused> {
        if !connection.is_served_by(cx.settings.config.shard) {
            return Err((FAILED, Refusal::WrongShard));
        }
        // Any address, from a pool or not, may belong to an SA that a new owner has not loaded yet.
        if cx.sas.is_partial {
            return Ok(Ok(Leased::Waits));
        }
        let Some(pool) = &connection.pool else { return Ok(Ok(Leased::Unneeded)) };
        let request = contents.configuration().map(Option::unwrap_or_default);
        let wishes = request.iter().flat_map(|it| [it.v4.map(IpAddr::V4), it.v6.map(IpAddr::V6)]);
        let wishes: Vec<IpAddr> = wishes.flatten().collect();
        let login = Login { sa: self, connection, pool, wishes: &wishes };
        let mut inquiry = ProbePass::with_deadline(cx.now, since.unwrap_or(cx.now));
        let (devices, mut gone) = login.check_device_limit(cx, &mut inquiry);
        if devices == Presence::Present {
            return Err((FAILED, Refusal::DeviceLimit));
        }
        let choices: Vec<Choice> =
            wishes.iter().map(|wish| login.choose_address(cx, &mut inquiry, *wish)).collect();
        if devices == Presence::Pending || choices.contains(&Choice::Pending) {
            *since = Some(inquiry.since);
            return Ok(Ok(Leased::Waits));
        }
        let lease = match request {
            Ok(request) if !request.wants_address() => {
                cx.out.counters.count(Refusal::AddressNotRequested);
                self.report_refused_child(cx, Refusal::AddressNotRequested, contents);
                Err(NotifyType::FAILED_CP_REQUIRED)
            }
            Ok(request) => login.combine_choices(cx, &choices, contents).map(|lease| {
                gone.extend(lease.iter().flat_map(|address| login.other_holders(cx.sas, *address)));
                let dns = self.account.as_ref().map_or(&[][..], |account| account.dns());
                let dns = if dns.is_empty() { &pool.dns } else { dns };
                let reply = reply(pool, dns, connection, &lease, &request);
                Leased::Given(lease, reply)
            }),
            Err(_) => {
                cx.out.counters.count(Refusal::InvalidSyntax);
                Err(NotifyType::INVALID_SYNTAX)
            }
        };
        gone.sort_unstable();
        gone.dedup();
        for spi in gone {
            if let Some(other) = cx.sas.by_spi.remove(&spi) {
                let is_alive =
                    other.phase == Phase::Established && !other.is_silent(cx.now, inquiry.since);
                if is_alive && !other.is_same_user(self) {
                    other.report_displacement(cx.out, Refusal::PoolExhausted);
                }
                other.close_replaced(cx, self.path);
            }
        }
        Ok(lease)
    }

    /// Reports that a user did not get the inner address that the RADIUS server or the pool's
    /// `fixed` option assigns.
    fn report_assignment(
        &self,
        out: &mut Outbox,
        reason: Refusal,
        address: IpAddr,
        origin: &str,
        accepted: String,
    ) {
        out.counters.count(reason);
        out.remark(Remark::Refused(self.refusal(reason, format!("{address}, {origin}"), accepted)));
    }

    /// Leases the chosen pool addresses to the peer, and adds the CFG_REPLY or an error to the
    /// response `chain`. Returns `false` if the peer lacks the address that it needs for a Child SA
    /// (RFC 7296 section 3.15.4).
    pub(crate) fn grant_lease(
        &mut self,
        sas: &mut SaTable,
        lease: Result<Leased, NoLease>,
        chain: &mut Chain,
    ) -> bool {
        match lease {
            Ok(Leased::Given(lease, reply)) => {
                sas.take_lease(self, lease);
                chain.push(PayloadType::CP, reply.into_body());
                true
            }
            Ok(Leased::Unneeded | Leased::Waits) => true,
            Err(kind) => {
                chain.notify(&Notify::new(kind, &[]));
                false
            }
        }
    }
}

impl Login<'_> {
    /// Combines the IPv4 and the IPv6 address chosen from a pool into a peer's lease. If the peer
    /// gets no address, reports the reason to the operator.
    fn combine_choices(
        &self,
        cx: &mut SaContext<'_>,
        choices: &[Choice],
        contents: &Payloads<'_>,
    ) -> Result<Vec<IpAddr>, NoLease> {
        let Login { sa, pool, .. } = *self;
        let mut lease = Vec::new();
        for choice in choices {
            match *choice {
                Choice::Address(address) => lease.push(address),
                Choice::AssignedTaken(address) => {
                    let owner = self.describe_owner(cx, address);
                    sa.report_assignment(cx.out, Refusal::AddressTaken, address, BY_SERVER, owner);
                    return Err(NotifyType::INTERNAL_ADDRESS_FAILURE);
                }
                Choice::FixedTaken { substitute, .. } => lease.extend(substitute),
                Choice::Pending | Choice::Exhausted => {}
            }
        }
        if pool.needs_ipv4 && !lease.iter().any(IpAddr::is_ipv4) {
            lease.clear();
        }
        let assigned = [false, true].into_iter().filter_map(|is_v6| sa.assigned(is_v6));
        for address in assigned.filter(|address| !pool.contains(*address)) {
            let substitute = lease.iter().find(|other| other.is_ipv6() == address.is_ipv6());
            // A server may send addresses that are meant for another gateway. Only `reserved` says
            // that this pool relies on them.
            let allowed = substitute.filter(|_| !pool.reserves_for_users());
            if substitute.is_none() && !lease.is_empty() {
                continue;
            }
            let mut accepted = format!("an address in pool {}", pool.name);
            if pool.other_shards.iter().any(|range| range.contains(address)) {
                accepted += &format!(" that belongs to this shard ({address} belongs to another)");
            }
            accepted.extend(allowed.map(|other| format!("; the user got {other} instead")));
            sa.report_assignment(cx.out, Refusal::AddressOutsidePool, address, BY_SERVER, accepted);
            if allowed.is_none() {
                return Err(NotifyType::INTERNAL_ADDRESS_FAILURE);
            }
        }
        // Only now is it certain that the user gets the substitute.
        for choice in choices {
            if let Choice::FixedTaken { fixed, substitute } = *choice {
                let mut owner = self.describe_owner(cx, fixed);
                owner.extend(substitute.map(|other| format!("; the user got {other} instead")));
                sa.report_assignment(cx.out, Refusal::AddressTaken, fixed, BY_POOL, owner);
            }
        }
        if lease.is_empty() {
            cx.out.counters.count(Refusal::PoolExhausted);
            sa.report_refused_child(cx, Refusal::PoolExhausted, contents);
            return Err(NotifyType::INTERNAL_ADDRESS_FAILURE);
        }
        Ok(lease)
    }

    /// Describes, for the operator, why a user cannot get the pool address assigned to them: which
    /// connection owns it, which peer holds it, or for whom it is fixed.
    fn describe_owner(&self, cx: &SaContext<'_>, address: IpAddr) -> String {
        let Login { connection, pool, .. } = *self;
        let host = AddressRange::only(address);
        if let Some(other) = cx.settings.narrower_connection(connection, &host) {
            return format!("{address} is reserved for connection {}", other.name);
        }
        let holder = cx.sas.holders_of(address).next().or_else(|| cx.sas.claimant_of(address));
        match (holder, pool.fixed.iter().find(|(_, fixed)| *fixed == address)) {
            (Some(holder), _) => {
                let (identity, peer) = (holder.authenticated.identity(), holder.path.remote.ip());
                format!("{address} is held by {identity} at {peer}")
            }
            (None, Some((identity, _))) => format!("{address} is fixed for {identity}"),
            (None, None) => format!("{address} is in use"),
        }
    }
}

impl SaTable {
    /// Records that an IKE SA holds these pool addresses from now on.
    pub(crate) fn take_lease(&mut self, sa: &mut IkeSa, lease: Vec<IpAddr>) {
        for address in &lease {
            self.leases.insert(*address, sa.local_spi);
        }
        sa.lease = lease;
    }

    /// Returns the leased addresses of an IKE SA to their pool.
    pub(crate) fn end_lease(&mut self, sa: &mut IkeSa) {
        for address in std::mem::take(&mut sa.lease) {
            self.leases.remove(address, sa.local_spi);
        }
    }
}

fn reply(
    pool: &AddressPool,
    dns: &[IpAddr],
    connection: &Connection,
    lease: &[IpAddr],
    request: &ConfigurationRequest,
) -> ConfigurationReply {
    let mut reply = ConfigurationReply::new();
    let has = |is_v6: bool| lease.iter().any(|address| address.is_ipv6() == is_v6);
    lease.iter().for_each(|address| reply.address(*address));
    let servers = || dns.iter().filter(|server| has(server.is_ipv6()));
    servers().for_each(|server| reply.dns(*server));
    for selector in &connection.local_ts {
        // A default route need not be announced as a subnet.
        let (network, prefix_bits) =
            (selector.addresses.first(), selector.addresses.prefix_length());
        if let Some(bits) = prefix_bits.filter(|bits| *bits > 0 && has(network.is_ipv6())) {
            reply.network(network, bits);
        }
    }
    // Split DNS domains require a DNS server in the reply, and are meaningless in a full tunnel
    // (RFC 8598, 3.2 and 5).
    if request.domains && servers().next().is_some() && !is_full_tunnel(connection, lease) {
        pool.domains.iter().for_each(|domain| reply.domain(domain));
    }
    if request.version {
        reply.no_version();
    }
    reply
}

/// Returns whether a peer with these pool addresses has a full tunnel, which carries all its
/// traffic.
fn is_full_tunnel(connection: &Connection, lease: &[IpAddr]) -> bool {
    let is_whole = |own: &IpAddr| {
        let mut ranges = connection.local_ts.iter().map(|selector| selector.addresses);
        ranges.any(|it| it.first().is_ipv6() == own.is_ipv6() && it.prefix_length() == Some(0))
    };
    lease.iter().all(is_whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_dns_domains_are_sent_only_with_a_dns_server_and_a_split_tunnel() {
        let pool = AddressPool { domains: vec!["corp.example".to_owned()], ..Default::default() };
        let announces = |prefix_bits: u8, server: IpAddr| {
            let mut connection = Connection::new("phones", b"a key"[..].into());
            connection.local_ts = vec![TrafficSelector::prefix([0, 0, 0, 0].into(), prefix_bits)];
            let request = ConfigurationRequest { domains: true, ..Default::default() };
            let lease = [[10, 9, 0, 7].into()];
            let body = reply(&pool, &[server], &connection, &lease, &request).into_body();
            body.windows(12).any(|bytes| bytes == b"corp.example")
        };
        assert!(announces(8, [10, 0, 0, 53].into()));
        assert!(!announces(0, [10, 0, 0, 53].into()), "all names are asked for inside");
        assert!(!announces(8, "fd00::53".parse().unwrap()), "a server that it cannot reach");
    }
}
