//! Backup tunnels: connections with the same `remote_ts` and prefix maps, and different metrics or
//! the same site.
//!
//! Traffic to the remote network uses the established tunnel with the lowest metric. This module
//! detects a failed tunnel early, and keeps all tunnels to one network on one worker so that flows
//! survive a switch between them.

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
    /// Returns whether to give up early on an IKE SA with an unanswered request, because a backup
    /// tunnel is known to work. If no backup answers either, the fault is local and giving up would
    /// not help.
    pub(crate) fn should_fail_over_to_backup(&self, cx: &mut SaContext<'_>) -> bool {
        let attempt = self.outstanding.as_ref().map_or(0, |asked| asked.attempt);
        if attempt != ASKED_AFTER && !self.is_unanswered() || self.phase != Phase::Established {
            return false;
        }
        // The traffic has already left a tunnel that is recorded as down. After an outage of all
        // tunnels, the backup may merely be the first to answer.
        if self.is_unresponsive() && cx.settings.record_format >= crate::RecordFormat::Newest {
            return false;
        }
        let reserve = self.backups(cx.settings, cx.sas);
        if attempt == ASKED_AFTER {
            for spi in reserve {
                let Some(mut other) = cx.sas.by_spi.remove(&spi) else { continue };
                other.check_liveness_unless_leased(cx);
                cx.sas.put_back(other);
            }
            return false;
        }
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
