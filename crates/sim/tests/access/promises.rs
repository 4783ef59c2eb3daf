//! The promises of invariant 7, checked directly on what the cluster did.
//!
//! They do not use the model's verdicts, so they also fail if the manual's detailed rules, and the
//! model with them, break a promise.

use crate::cluster::{Arrival, Probe};
use crate::model::{Model, mapped, narrowest, split};
use crate::terms::{Connection, NAT_ADDRESS, Peer};
use std::net::Ipv4Addr;

/// Checks that no other connection has a narrower range for an address that `user` has used.
pub(crate) fn address_has_no_narrower_owner(
    model: Model<'_>,
    user: &Connection,
    address: Ipv4Addr,
) -> Result<(), String> {
    let width = |it: &Connection| narrowest(it, &it.remote_ts, address).unwrap_or(u64::MAX);
    match model.config.connections.iter().find(|it| width(it) < width(user)) {
        Some(owner) => {
            Err(format!("{} used {address}, which belongs to {}", user.name, owner.name))
        }
        None => Ok(()),
    }
}

/// Checks that a `remote_id` with a domain has admitted nobody from another domain.
pub(crate) fn domain_matches(
    model: Model<'_>,
    connection: &Connection,
    peer: &Peer,
) -> Result<(), String> {
    let Some(wanted) = connection.remote_id.and_then(|id| split(id).0) else { return Ok(()) };
    match split(peer.name).0.or(model.config.default_domain) {
        Some(own) if own.eq_ignore_ascii_case(wanted) => Ok(()),
        _ => {
            Err(format!("{} got {}, which is for the domain {wanted}", peer.name, connection.name))
        }
    }
}

/// Checks that a packet which was dropped before its sender's connection was narrowed from `old` to
/// `new` is still dropped. Only a narrower `remote_ts` may win an address from another connection.
pub(crate) fn narrowing_passes_no_new_packet(
    [old, new]: [&Connection; 2],
    probe: &Probe,
    [before, after]: [&[Arrival]; 2],
) -> Result<(), String> {
    let address = mapped(new, probe.1.remote);
    let [old_width, new_width] = [old, new].map(|it| narrowest(it, &it.remote_ts, address));
    let is_won = new_width.is_some() && new_width < old_width;
    if before.is_empty() && !after.is_empty() && !is_won {
        return Err(format!("narrowing {} let {probe:?} pass", new.name));
    }
    Ok(())
}

/// Checks the connection that a user of `narrowed` gets at its next login. It may be another
/// connection only if that is meant for the same identity and groups.
pub(crate) fn narrowing_opens_no_wider_connection(
    narrowed: &Connection,
    got: &Connection,
) -> Result<(), String> {
    let is_for_same_peers = got.remote_id.map(str::to_lowercase)
        == narrowed.remote_id.map(str::to_lowercase)
        && (narrowed.groups.is_empty() || !got.groups.is_empty());
    match is_for_same_peers {
        true => Ok(()),
        false => Err(format!("narrowing {} gave its user {}", narrowed.name, got.name)),
    }
}

/// Checks that a peer's packet which the router has sent back enters no tunnel as the gateway's own.
pub(crate) fn source_nat_opens_no_tunnel(
    probe: &Probe,
    arrivals: &[Arrival],
) -> Result<(), String> {
    if probe.1.local == NAT_ADDRESS && !arrivals.is_empty() {
        return Err(format!("source NAT and the router led {probe:?} to {arrivals:?}"));
    }
    Ok(())
}
