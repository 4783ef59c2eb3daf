//! Warns of user names in the configuration whose Windows domain, or lack of one, may not match the
//! intended RADIUS users.

use super::Traffic;
use super::read::Problems;
use crate::Check;
use holdfast_api::quoted;
use holdfast_eap::{Offer, UserNames};
use holdfast_ike::{Identity, RemoteAuth};
use holdfast_member::Connection;
use std::cell::LazyCell;
use std::collections::BTreeSet;

/// Checks the `remote_id` and the pool's `fixed` names of each connection that RADIUS users can get.
pub(super) fn check(config: &Traffic, places: &[usize], problems: &Problems<'_>) {
    let names = LazyCell::new(|| UserNames::new(config.users.keys()));
    let is_radius = |it: &Connection| it.remote_auth == RemoteAuth::Eap(Offer::Relay);
    let radius = config.connections.iter().filter(|it| is_radius(it));
    let radius_at: BTreeSet<_> = radius.map(|it| it.common).collect();
    let mut pools = BTreeSet::new();
    for (connection, offset) in config.connections.iter().zip(places) {
        if !connection.asks_radius() {
            continue;
        }
        let is_only_local = !is_radius(connection)
            && (radius_at.contains(&None) || radius_at.contains(&connection.common));
        let is_local = |id: &Identity| {
            is_only_local
                || !is_radius(connection) && names.find(&config.users, &id.to_string()).is_some()
        };
        let has_default = connection.default_domain.is_some();
        let with_domain = |subject: &str, id: &Identity| {
            let (whom, remedy) = match (id.has_domain(), is_local(id), has_default) {
                (false, false, false) if !id.to_string().contains('@') => {
                    let what =
                        format!("{subject} {id} matches RADIUS users of that name in every domain");
                    let remedy = "if the server knows several Windows domains, write the domain as in \
                        'OFFICE\\bob', or set default_domain in [[radius]]";
                    return Some((what, remedy));
                }
                (true, true, _) => ("local users", "remove the domain from the name"),
                (true, false, false) => (
                    "users who log in without a domain",
                    "set default_domain in [[radius]], or make the users log in with their domain",
                ),
                _ => return None,
            };
            let what = format!("{subject} {id} matches only that domain and not {whom}");
            Some((what, remedy))
        };
        if let Some(id) = &connection.remote_identity {
            let subject = format!("connection {}: remote_id", quoted(&connection.name));
            if let Some((what, remedy)) = with_domain(&subject, id) {
                problems.warn(Check::IdentityDomain, *offset, what, remedy);
            }
        }
        // One warning is enough for a pool, which may have thousands of names.
        if let Some(pool) = connection.pool.as_ref().filter(|pool| pools.insert(pool.name.as_str()))
        {
            let subject = format!("pool {}: the fixed address of", quoted(&pool.name));
            let first = pool.fixed.iter().find_map(|(id, _)| with_domain(&subject, id));
            if let Some((what, remedy)) = first {
                problems.warn(Check::IdentityDomain, *offset, what, remedy);
            }
        }
    }
}
