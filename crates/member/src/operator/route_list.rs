//! Implements `holdfast route list`, and describes routes for `holdfast explain`.

use crate::member::Member;
use crate::routing::{RouteStatus, RouteView, TunnelId};
use holdfast_api::{Failure, FailureCode, Route, RouteList, RouteListRequest, quoted};
use holdfast_cluster::BgpPath;
use ipnet::IpNet;
use std::net::IpAddr;

/// The number of table lookups after which a page ends, so that the controller's turn stays short.
/// Routes that the filter leaves out count too.
const PAGE_EFFORT_MAX: usize = 4_096;
/// The cost of finding and formatting one route, in table lookups.
const ROUTE_EFFORT: usize = 16;

/// A position in the table, which stays valid when routes come and go.
type Cursor = (IpNet, TunnelId);

impl Member {
    pub(super) fn list_routes(&self, request: RouteListRequest) -> Result<RouteList, Failure> {
        self.require_routes()?;
        let name = request.connection.as_str();
        if !name.is_empty()
            && !self.cx.config.connection(name).is_some_and(|it| it.is_route_based())
        {
            let message = format!("there is no route-based connection {}", quoted(&name));
            let next_action = "run `holdfast config show`, and look for the option `routing`";
            return Err(Failure::of(FailureCode::NotFound, &message, next_action));
        }
        page(request, |after| self.tables.routing.routes_after(after).next(), |it| self.route(it))
    }

    pub(super) fn require_routes(&self) -> Result<(), Failure> {
        if self.cx.config.is_witness() {
            let message = "a witness has no routes and no BGP sessions";
            return Err(Failure::of(
                FailureCode::Unsupported,
                message,
                "run the command on another member",
            ));
        }
        Ok(())
    }

    /// Describes the route to an address, or the reason why its most specific route is not used.
    /// Among several routes, that of the `chosen` tunnel is described.
    pub(super) fn route_to(&self, address: IpAddr, chosen: Option<TunnelId>) -> Option<String> {
        let views = self.tables.routing.routes_to(address);
        if views.is_empty() {
            let name = self.tables.routing.connection_with_unrouted_link(address)?;
            let host = IpNet::from(address);
            // A tunnel with a different `remote_ts` would no longer be a backup.
            return Some(format!(
                "none; add this link address, {host}, to `remote_ts` of {name} and of its backup tunnels"
            ));
        }

        let view = views.iter().find(|it| chosen.is_none_or(|chosen| chosen == it.tunnel))?;
        let Route { connection, as_path, med, reason, state, .. } = self.route(view);
        let origin = match view.announced {
            Some(_) => format!("learned with AS path {as_path:?} and MED {med}"),
            None => view.origin().to_owned(),
        };
        let verdict = match chosen {
            Some(_) if view.status == RouteStatus::Down => format!("; {reason}"),
            Some(_) => String::new(),
            None if view.status == RouteStatus::Active => {
                "; it does not carry this flow".to_owned()
            }
            None => format!("; {state}: {reason}"),
        };
        Some(format!("{} through {connection}, {origin}{verdict}", view.prefix))
    }

    fn route(&self, view: &RouteView) -> Route {
        let path = self.learned_path(view.tunnel, view);
        let (state, reason) = match view.status {
            RouteStatus::Active if path.is_some_and(|it| it.no_export) => {
                ("best", "NO_EXPORT or NO_ADVERTISE keeps it from inside neighbors")
            }
            RouteStatus::Active => ("best", ""),
            RouteStatus::Backup => {
                ("backup", self.disadvantage(view).unwrap_or("another tunnel is preferred"))
            }
            RouteStatus::Down => ("unused", "the tunnel is down"),
            RouteStatus::Waiting => ("unused", "another site announced it first"),
            RouteStatus::Outranked => {
                ("unused", "another connection, a pool, a service or the inside network has it")
            }
        };
        let site = self.cx.config.connection(&view.connection).and_then(|it| it.site());
        let tunnel = self.tables.routing.tunnel(view.tunnel);
        let session = self.cx.replica.state().bgp().session(view.tunnel.0);
        let prefix = view.announced.unwrap_or(view.prefix);
        Route {
            prefix: prefix.to_string(),
            mapped_prefix: if prefix == view.prefix {
                String::new()
            } else {
                view.prefix.to_string()
            },
            connection: view.connection.to_string(),
            peer_id: tunnel.map(|it| it.identity.clone()).unwrap_or_default(),
            site: site.unwrap_or_default().to_owned(),
            origin: view.origin().to_owned(),
            metric: view.metric.into(),
            as_path: path.map(|it| it.as_path.clone()).unwrap_or_default(),
            med: view.med,
            state: state.to_owned(),
            reason: reason.to_owned(),
            stale: session.is_some_and(|it| it.is_stale(prefix)),
        }
    }

    /// Returns the path that a tunnel has learned for the prefix of `view`.
    fn learned_path(&self, tunnel: TunnelId, view: &RouteView) -> Option<&BgpPath> {
        Some(&self.cx.replica.state().bgp().session(tunnel.0)?.route(view.announced?)?.path)
    }

    /// Returns the first attribute in which a backup route is worse than the preferred route.
    fn disadvantage(&self, view: &RouteView) -> Option<&'static str> {
        let best = view.preferred?;
        let connection =
            self.cx.config.connection(&self.tables.routing.tunnel(best)?.connection)?;
        if view.metric > connection.metric {
            return Some("higher metric");
        }
        let (own, other) = (self.learned_path(view.tunnel, view)?, self.learned_path(best, view)?);
        if own.as_path.len() > other.as_path.len() {
            return Some("longer AS path");
        }
        if connection.trusts_routes() && own.origin > other.origin {
            return Some("worse ORIGIN");
        }
        (own.med > other.med).then_some("higher MED")
    }
}

/// Returns one page of the table, of which `next` gives the route after a position.
fn page(
    request: RouteListRequest,
    next: impl Fn(Option<Cursor>) -> Option<RouteView>,
    describe: impl Fn(&RouteView) -> Route,
) -> Result<RouteList, Failure> {
    let address: Option<IpAddr> = request.address.parse().ok();
    let mut cursor = parse_cursor(&request.after);
    if address.is_some() == request.address.is_empty()
        || cursor.is_some() == request.after.is_empty()
    {
        return Err(Failure::invalid("the address or the position in the route list is invalid"));
    }
    let (mut list, mut effort) = (RouteList::default(), 0);
    while let Some(view) = next(cursor) {
        effort += ROUTE_EFFORT + view.effort;
        let mut position = (view.prefix, view.tunnel);
        if let Some(address) = address.filter(|it| !view.prefix.contains(it)) {
            // Skip to the next prefix that could contain the address.
            let mut covering =
                (0..=128).map_while(|it| Some(IpNet::new(address, it).ok()?.trunc()));
            let Some(prefix) = covering.find(|it| *it > view.prefix) else { break };
            position = (prefix, TunnelId(0));
        } else if request.connection.is_empty() || *view.connection == request.connection {
            if request.limit > 0 && list.routes.len() as u64 == request.limit {
                list.truncated = true;
                break;
            }
            list.routes.push(describe(&view));
        }
        cursor = Some(position);
        if effort >= PAGE_EFFORT_MAX {
            let limit = request.limit.saturating_sub(list.routes.len() as u64);
            if request.limit > 0 && limit == 0 {
                list.truncated = next(cursor).is_some();
            } else {
                let after = format!("{} {}", position.0, position.1.0);
                list.next = Some(RouteListRequest { limit, after, ..request });
            }
            break;
        }
    }
    Ok(list)
}

fn parse_cursor(text: &str) -> Option<Cursor> {
    let (prefix, tunnel) = text.split_once(' ')?;
    Some((prefix.parse().ok()?, TunnelId(tunnel.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::net::Ipv4Addr;

    /// Returns a full table. Tunnel 1 has host routes, and tunnel 2 has three wide routes.
    fn table() -> Vec<Cursor> {
        let host = |it: u32| IpNet::from(IpAddr::V4(Ipv4Addr::from(0x0a00_0000 + it)));
        let mut table: Vec<_> = (0..131_069).map(|it| (host(it), TunnelId(1))).collect();
        let wide = ["0.0.0.0/0", "10.1.0.0/16", "2001:db8::/32"];
        table.extend(wide.map(|it| (it.parse().unwrap(), TunnelId(2))));
        table.sort();
        table
    }

    /// Returns the prefixes on all pages, whether the list is truncated, and the number of pages.
    fn list(
        table: &[Cursor],
        mut request: RouteListRequest,
        effort: usize,
    ) -> (Vec<String>, bool, usize) {
        let (mut prefixes, mut pages, spent) = (Vec::new(), 0, Cell::new(0));
        let next = |after: Option<Cursor>| {
            spent.set(spent.get() + ROUTE_EFFORT + effort);
            let (prefix, tunnel) = *table.get(table.partition_point(|it| Some(*it) <= after))?;
            Some(RouteView {
                prefix,
                announced: None,
                is_connected: false,
                tunnel,
                connection: tunnel.0.to_string().into(),
                metric: 0,
                med: 0,
                status: RouteStatus::Active,
                preferred: None,
                effort,
            })
        };
        let describe = |it: &RouteView| Route { prefix: it.prefix.to_string(), ..Route::default() };
        loop {
            let page = page(request, next, describe).unwrap();
            assert!(spent.take() < 2 * PAGE_EFFORT_MAX);
            pages += 1;
            prefixes.extend(page.routes.into_iter().map(|it| it.prefix));
            let Some(more) = page.next else { return (prefixes, page.truncated, pages) };
            request = more;
        }
    }

    #[test]
    fn route_list_pages_through_a_full_table_with_bounded_work_for_any_filter() {
        let (table, all) = (table(), RouteListRequest::default);
        let expected: Vec<_> = table.iter().map(|it| it.0.to_string()).collect();
        assert!(list(&table, all(), 0).0 == expected);
        assert_eq!(list(&table[..100], all(), 1_000).0, expected[..100]);
        let wide = list(&table, RouteListRequest { connection: "2".into(), ..all() }, 0).0;
        assert_eq!(wide, ["0.0.0.0/0", "10.1.0.0/16", "2001:db8::/32"]);
        for (address, covering) in
            [("10.1.2.3", "0.0.0.0/0 10.1.0.0/16 10.1.2.3/32"), ("2001:db8::1", "2001:db8::/32")]
        {
            let (found, _, pages) =
                list(&table, RouteListRequest { address: address.into(), ..all() }, 0);
            assert_eq!((&*found.join(" "), pages), (covering, 1));
        }
        for limit in [1, 256, 257, 511, 512] {
            let (found, truncated, _) = list(&table[..512], RouteListRequest { limit, ..all() }, 0);
            assert_eq!((found.len() as u64, truncated), (limit, limit < 512));
        }
        let damaged = RouteListRequest { after: "10.0.0.0/8".into(), ..all() };
        assert!(page(damaged, |_| None, |_| Route::default()).is_err());
    }
}
