//! Compares the Child SAs and addresses of an established IKE SA with a connection's selectors.

use holdfast_ipsec::{AddressRange, Selectors};

use crate::exchanges::rekey_child::within;
use crate::policy::config::Connection;
use crate::sa::{Child, IkeSa};

impl Connection {
    /// Returns whether all that a Child SA selects, including ports and protocols, lies within this
    /// connection.
    #[must_use]
    pub fn covers(&self, selectors: &Selectors) -> bool {
        within(&selectors.local, &self.local_ts) && within(&selectors.remote, &self.remote_ts)
    }

    pub(super) fn allows_child(&self, child: &Child) -> bool {
        // The selectors of transport mode name the two hosts themselves.
        child.parameters.mode.is_transport() || self.covers(&child.parameters.selectors)
    }

    pub(super) fn includes_lease_of(&self, sa: &IkeSa) -> bool {
        let mut leased = sa.lease.iter().map(|address| AddressRange::only(*address));
        leased.all(|address| self.remote_ts.iter().any(|it| it.addresses.covers(&address)))
    }

    pub(super) fn can_take_over(&self, sa: &IkeSa) -> bool {
        let mut children = sa.children.values();
        self.includes_lease_of(sa) && children.all(|child| self.covers(&child.parameters.selectors))
    }
}
