//! The notices that the configuration or the replicated state was replaced as a whole.

use crate::config::ServiceConfig;
use crate::context::Context;
use crate::succession::config_digests::PeerDigests;
use holdfast_packet::Nanos;
use holdfast_pki::CaStore;
use std::sync::Arc;

/// The facts about a new configuration that the [`Context`] does not have.
pub(crate) struct NewConfig<'a> {
    pub(crate) revision: u64,
    /// The feature level for which IKE's connections were prepared.
    pub(crate) level: u32,
    pub(crate) digests: &'a PeerDigests,
    pub(crate) cas: &'a Arc<CaStore>,
    pub(crate) previous_services: &'a [ServiceConfig],
}

/// A component that keeps something that it derives from the configuration or the replicated state.
/// The context already has the new value when the component is notified.
pub(crate) trait Subscriber {
    /// Handles a new revision of the configuration.
    fn on_config_replaced(&mut self, _cx: &mut Context, _now: Nanos, _new: &NewConfig<'_>) {}

    /// Handles a state that came from a snapshot, without the effects of its log entries.
    fn on_state_replaced(&mut self, _cx: &mut Context, _now: Nanos) {}
}
