//! The DNS names among a connection's `remote_addresses`: the pending lookup, the addresses that
//! remain to be tried, and the failures.

use crate::Connection;
use crate::config::Traffic;
use holdfast_packet::{Nanos, Side};
use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;

/// The time after which the DNS lookup of a peer's name counts as failed, in milliseconds. It lets
/// the system's resolver wait 5 s for each of two dead DNS servers and still ask a third. A later
/// answer is still used.
pub const LOOKUP_TIMEOUT_MS: u64 = 15_000;

/// The maximum number of a name's addresses that are tried. An attempt at a silent address takes
/// half a minute.
const ADDRESSES_PER_NAME_MAX: usize = 16;

/// The state of name resolution for one connection.
#[derive(Debug, Clone, Default)]
pub(super) struct Names {
    /// The peer's DNS name that is being resolved, and the time at which the lookup is given up.
    pub(super) pending: Option<(String, Nanos)>,
    /// The resolved addresses of the peer's DNS name: first the one that the gateway is initiating
    /// to, then the untried ones.
    pub(super) addresses: VecDeque<IpAddr>,
    /// The failure reason for each of the peer's DNS names whose last lookup failed.
    pub(super) failures: BTreeMap<String, LookupFailure>,
    /// The peer's DNS name whose failed lookup ended the last attempt to initiate the connection;
    /// `None` if the attempt got past the lookup.
    pub(super) last_failed: Option<String>,
}

/// The reason why a DNS name gave no address for a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LookupFailure {
    /// The description for the operator.
    pub reason: String,
    /// Whether the resolver gave an answer about the name.
    pub is_answered: bool,
}

impl LookupFailure {
    /// Creates the failure of a resolver that gave no answer about the name.
    #[must_use]
    pub fn of_resolver(reason: &str) -> Self {
        Self { reason: reason.to_owned(), is_answered: false }
    }
}

/// Returns the addresses in a DNS answer at which `connection` can have a peer, in their order.
///
/// # Errors
/// Returns the reason for the operator if there is no such address.
pub(super) fn usable_addresses(
    traffic: &Traffic,
    connection: &Connection,
    found: &[IpAddr],
) -> Result<Vec<IpAddr>, String> {
    let Traffic { addresses: shared, own, .. } = traffic;
    let is_own = |address: IpAddr| {
        let v4 = own.v4.into_iter().flatten().map(IpAddr::from);
        let v6 = own.v6.into_iter().flatten().map(IpAddr::from);
        let floating = shared.commons().chain(shared.floating(Side::Inside));
        floating.chain(shared.services()).chain(v4).chain(v6).any(|own| own == address)
    };
    let has_source = |address: IpAddr| match connection.common {
        Some(common) => common.is_ipv4() == address.is_ipv4(),
        None => shared.common_towards(address).is_some(),
    };
    let (mut usable, mut forbidden) = (Vec::new(), None);
    for address in found.iter().map(IpAddr::to_canonical) {
        let is_new = usable.len() < ADDRESSES_PER_NAME_MAX && !usable.contains(&address);
        if is_new && is_remote_unicast(address) && has_source(address) && !is_own(address) {
            if connection.admission.allows_source(address) {
                usable.push(address);
            } else {
                forbidden = forbidden.or(Some(address));
            }
        }
    }
    match (usable.is_empty(), forbidden, found.first()) {
        (false, ..) => Ok(usable),
        (true, Some(address), _) => {
            Err(format!("the name has the address {address}, which is not in `allowed_sources`"))
        }
        (true, None, None) => Err("the name has no address".to_owned()),
        (true, None, Some(first)) => Err(format!(
            "the name has only addresses that cannot be used for a peer, such as {first}"
        )),
    }
}

const fn is_remote_unicast(address: IpAddr) -> bool {
    let is_of_link = match address {
        IpAddr::V4(address) => address.is_broadcast() || address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !(is_of_link || address.is_unspecified() || address.is_loopback() || address.is_multicast())
}
