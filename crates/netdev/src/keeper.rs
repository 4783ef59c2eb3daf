//! Keeps an interface's filter, routes and reserved ports in line with the gateway's claims.

use crate::claims::Machine;
use crate::filter::{Filter, Pattern, Verdict};
use crate::host_link::HostLink;
use crate::host_ports::{self, Reservation};
use crate::{Claims, cannot, netlink};
use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// The owner of the kernel state that follows the [`Claims`] on one interface.
#[derive(Debug)]
pub struct Keeper {
    own: Ipv4Addr,
    filter: Arc<Filter>,
    host: Option<HostLink>,
    reservation: Reservation,
    rules: BTreeMap<Pattern, Verdict>,
    /// The inputs from which `rules` were derived, unless the last update failed.
    applied: Option<(Claims, Machine)>,
}

impl Keeper {
    pub(crate) fn new(own: Ipv4Addr, filter: Arc<Filter>, host: Option<HostLink>) -> Self {
        let (reservation, rules) = Default::default();
        Self { own, filter, host, reservation, rules, applied: None }
    }

    /// Applies `claims`. Call this when they change, and about once a second, because the machine's
    /// addresses and sockets change too. It can block for a long time.
    ///
    /// # Errors
    /// Returns the first refusal of the kernel. The next call tries again.
    pub fn apply(&mut self, claims: &Claims) -> io::Result<()> {
        let reserved = self.reservation.follow(claims.host_ports.as_ref());
        let filtered = self.update_filter(claims).map_err(cannot("update the packet filter"));
        let routed = self.host.as_mut().map_or(Ok(()), |host| host.route(&claims.routes));
        let step = "add nat.host_ports to net.ipv4.ip_local_reserved_ports";
        filtered.and(routed).and(reserved.map_err(cannot(step)))
    }

    fn update_filter(&mut self, claims: &Claims) -> io::Result<()> {
        let sockets = claims.host_ports.as_ref().map(|ports| host_ports::in_use(self.own, ports));
        let (addresses, sockets) = (netlink::addresses()?, sockets.unwrap_or_default());
        let machine = Machine { own: self.own.into(), addresses, sockets };
        if self.applied.as_ref().is_some_and(|it| it.0 == *claims && it.1 == machine) {
            return Ok(());
        }
        self.applied = None;
        let wanted = claims.rules(&machine);
        // Long patterns come first and go last, so that no claim is ever without its exceptions.
        for (pattern, verdict) in wanted.iter().rev() {
            if self.rules.get(pattern) != Some(verdict) {
                self.filter.set(pattern, Some(*verdict))?;
                self.rules.insert(*pattern, *verdict);
            }
        }
        let stale: Vec<_> =
            self.rules.keys().filter(|it| !wanted.contains_key(it)).copied().collect();
        for pattern in stale {
            self.filter.set(&pattern, None)?;
            self.rules.remove(&pattern);
        }
        self.applied = Some((claims.clone(), machine));
        Ok(())
    }
}
