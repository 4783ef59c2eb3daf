//! Backup tunnels: connections with the same `remote_ts` and prefix maps, and different metrics or
//! the same site.
//!
//! Traffic to the remote network uses the tunnel with the lowest metric that is not
//! [unresponsive](crate::sa::liveness). A failed tunnel keeps its SAs, because its peer cannot be told
//! of a deletion, and would send into them when its line returns.
//!
//! All tunnels to one network stay on one worker, so that flows survive a switch between them.

use std::collections::BTreeSet;

use holdfast_ipsec::TrafficSelector;

use crate::IkeSpi;
use crate::context::{SaContext, Settings};
use crate::policy::config::Connection;
use crate::sa::{IkeSa, Phase, SaTable};

/// The number of retransmissions of an unanswered request after which the backup tunnels are
/// probed.
const ASKED_AFTER: u32 = 3;

impl Connection {
    /// Returns `remote_ts` in a form that does not depend on the order of the list.
    #[must_use]
    pub fn remote_networks(&self) -> BTreeSet<TrafficSelector> {
        self.remote_ts.iter().copied().collect()
    }

    /// Returns whether both connections are tunnels to the same remote network with different route
    /// metrics or in the same site.
    #[must_use]
    pub fn is_alternative_to(&self, other: &Self) -> bool {
        (self.metric != other.metric || self.name != other.name && self.shares_site_with(other))
            && self.remote_networks() == other.remote_networks()
            && self.prefix_maps == other.prefix_maps
    }
}

impl IkeSa {
    /// Checks the liveness of the backup tunnels if this one is about to fail, so that its traffic does
    /// not move to a tunnel that has failed with it.
    pub(crate) fn probe_backups(&self, cx: &mut SaContext<'_>, attempt: u32) {
        if attempt != ASKED_AFTER || self.phase != Phase::Established {
            return;
        }

        for spi in self.backups(cx.settings, cx.sas) {
            let Some(mut other) = cx.sas.by_spi.remove(&spi) else { continue };
            other.check_liveness_unless_leased(cx);
            cx.sas.put_back(other);
        }
    }

    /// Returns whether the peer leaves a request unanswered, while a backup tunnel has answered.
    pub(crate) fn is_outdone_by_backup(&self, cx: &SaContext<'_>, attempt: u32) -> bool {
        if !self.is_unanswered() || self.phase != Phase::Established {
            return false;
        }

        let reserve = self.backups(cx.settings, cx.sas);
        let waits =
            (ASKED_AFTER..attempt).filter_map(|asked| cx.settings.config.retransmit.wait_ms(asked));
        let asked_ms_ago = waits.sum::<u64>();
        let is_open = |other: &Self| cx.now.ms_since(other.liveness.answered_at()) <= asked_ms_ago;
        reserve.iter().filter_map(|spi| cx.sas.by_spi.get(spi)).any(|other| is_open(other))
    }

    /// Returns the backups of this IKE SA: the IKE SAs of alternative tunnels that have a Child SA
    /// and no lower metric.
    fn backups(&self, settings: &Settings, sas: &SaTable) -> Vec<IkeSpi> {
        let Some(own) = settings.connection_of(self) else { return Vec::new() };
        let connections = settings.with_remote_ts_of(&own);
        connections
            .filter(|other| other.metric >= own.metric && other.is_alternative_to(&own))
            .flat_map(|other| sas.established_of(&other.name))
            .filter(|other| other.usable_children().next().is_some())
            .map(|other| other.local_spi)
            .collect()
    }
}

impl Settings {
    /// Returns whether another connection is an alternative tunnel to the same remote network.
    pub(crate) fn has_alternative_tunnels(&self, connection: &Connection) -> bool {
        self.with_remote_ts_of(connection).any(|other| other.is_alternative_to(connection))
    }
}
