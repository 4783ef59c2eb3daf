//! Finds the tunnels that end at the owner's own address, which a failover does not move.

use super::Networks;
use crate::context::Context;
use crate::limits;
use holdfast_api::Problem;
use holdfast_cluster::ChildRecord;
use holdfast_ipsec::Spi;
use holdfast_packet::Side;
use std::net::IpAddr;

/// A continuous pass over the Child SAs that a status does not list.
#[derive(Debug, Default)]
pub(super) struct TiedTunnels {
    after: Option<Spi>,
    running: Option<(IpAddr, usize)>,
    /// The address and the number of the tied SAs in the last complete pass.
    found: Option<(IpAddr, usize)>,
}

impl TiedTunnels {
    pub(super) fn advance(&mut self, cx: &Context) {
        if !cx.config.addresses().is_some_and(|it| it.is_one_network()) {
            return;
        }
        let listed = if self.after.is_none() { limits::STATUS_CHILDREN_MAX } else { 0 };
        let mut rest = cx.replica.state().children_after(self.after).skip(listed);
        for child in rest.by_ref().take(limits::LOCAL_ENDS_PER_ROUND) {
            self.after = Some(child.parameters.inbound_spi);
            self.running = count(cx, self.running, child);
        }
        if rest.next().is_none() {
            *self = Self { found: self.running, ..Self::default() };
        }
    }
}

fn count(
    cx: &Context,
    sum: Option<(IpAddr, usize)>,
    child: &ChildRecord,
) -> Option<(IpAddr, usize)> {
    cx.own_end_of(child).map(|own| (own, sum.map_or(1, |it| it.1 + 1))).or(sum)
}

impl Context {
    /// Returns a Child SA's local address if that is this owner's own, and not the common address.
    fn own_end_of(&self, child: &ChildRecord) -> Option<IpAddr> {
        let (traffic, local) = (self.config.traffic.as_ref()?, child.parameters.local);
        let is_own = local != traffic.addresses.common && traffic.own.has(Side::Outside, local);
        (is_own && self.is_owner()).then_some(local)
    }

    /// Returns whether there is a standby that the peers at `own` could not follow. A hook may move a
    /// public IPv4 address from one machine to another.
    fn strands_peers_at(&self, own: IpAddr) -> bool {
        (own.is_ipv6() || !self.is_moved_by_hook())
            && self.replica.configuration().members().len() > 1
    }

    /// Returns the address that keeps a Child SA from failing over, if there is one.
    pub(crate) fn tie_of(&self, child: &ChildRecord) -> Option<IpAddr> {
        self.own_end_of(child).filter(|own| self.strands_peers_at(*own))
    }
}

impl Networks {
    fn at_own_address(&self, cx: &Context) -> Option<(IpAddr, usize)> {
        let listed = cx.replica.state().children().take(limits::STATUS_CHILDREN_MAX);
        listed.fold(self.tied_tunnels.found, |sum, child| count(cx, sum, child))
    }

    /// Returns the problem that Child SAs cannot fail over, and their number.
    pub(crate) fn tied_problem(&self, cx: &Context) -> Option<(Problem, usize)> {
        let (own, count) = self.at_own_address(cx).filter(|it| cx.strands_peers_at(it.0))?;
        let problem = match own {
            IpAddr::V4(_) => Problem::peers_use_own_address(own, cx.config.address(Side::Outside)),
            IpAddr::V6(_) => Problem::peers_use_own_ipv6(own),
        };
        Some((problem, count))
    }

    /// Returns the notice that peers do not use the floating address, where that does no harm yet.
    pub(crate) fn tied_notice(&self, cx: &Context) -> Option<Problem> {
        let (own, _) =
            self.at_own_address(cx).filter(|it| it.0.is_ipv4() && !cx.strands_peers_at(it.0))?;
        Some(Problem::peers_use_own_address(own, cx.config.address(Side::Outside)))
    }
}
