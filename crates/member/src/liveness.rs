//! The liveness of tunnels, as every member knows it.
//!
//! Dead peer detection marks an IKE SA as unresponsive in its replicated record, whether the peer is
//! a branch without a line or a sleeping phone. Route choice, announcements, lists, metrics and the
//! status all follow that mark, so they agree on every member and after a failover.
//!
//! The Child SAs stay installed as a last resort, because the peer may come back at any moment.
//! Only those that would keep traffic from a backup tunnel stop sending.

use crate::config::MemberConfig;
use crate::networks::access::connection_of;
use crate::networks::tables::ConnectionTables;
use holdfast_cluster::{ChildRecord, IkeSpi, State};
use holdfast_ipsec::Spi;
use std::collections::BTreeMap;

/// Returns whether the peer of an IKE SA has stopped answering.
pub(crate) fn is_unresponsive(state: &State, ike: IkeSpi) -> bool {
    state.ike_sa(ike).is_some_and(|it| holdfast_ike::is_unresponsive(it.state.as_bytes()))
}

/// Returns whether an IKE SA only awaits the answer to its Delete. That is not an outage: a peer that
/// has deleted a duplicate answers no retransmission.
pub(crate) fn has_unanswered_delete(state: &State, ike: IkeSpi) -> bool {
    is_unresponsive(state, ike)
        && state.ike_sa(ike).is_some_and(|it| holdfast_ike::is_being_deleted(it.state.as_bytes()))
}

/// Returns whether an unresponsive peer of this connection is an outage. Devices sleep all the time.
pub(crate) fn is_outage(config: &MemberConfig, connection: &str) -> bool {
    config.connection(connection).is_some_and(|it| it.pool.is_none() && !it.disabled)
}

/// The use that remains for a Child SA whose peer is unresponsive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Use {
    LastResort,
    /// The SA has no security policy, which would win against a backup tunnel's by being narrower.
    ReceiveOnly,
}

/// An index of the Child SAs whose peers are unresponsive.
#[derive(Debug, Default)]
pub(crate) struct Unresponsive(BTreeMap<Spi, Use>);

impl Unresponsive {
    pub(crate) fn contains(&self, spi: Spi) -> bool {
        self.0.contains_key(&spi)
    }

    pub(crate) fn only_receives(&self, spi: Spi) -> bool {
        self.0.get(&spi) == Some(&Use::ReceiveOnly)
    }

    /// Follows the record of a Child SA's IKE SA, and returns whether the Child SA's use has changed.
    pub(crate) fn update(
        &mut self,
        child: &ChildRecord,
        state: &State,
        configured: &ConnectionTables,
    ) -> bool {
        let (spi, selectors) = (child.parameters.inbound_spi, &child.parameters.selectors);
        if !is_unresponsive(state, child.ike) {
            return self.remove(spi);
        }

        let remaining = match configured.may_hide_backup(connection_of(child, state), selectors) {
            true => Use::ReceiveOnly,
            false => Use::LastResort,
        };
        self.0.insert(spi, remaining) != Some(remaining)
    }

    /// Forgets a Child SA, and returns whether it was in the index.
    pub(crate) fn remove(&mut self, spi: Spi) -> bool {
        self.0.remove(&spi).is_some()
    }
}
