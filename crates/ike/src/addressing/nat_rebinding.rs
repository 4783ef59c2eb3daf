//! Updates a peer's address and port, which a NAT may change at any time (RFC 7296 section 2.23).
//!
//! ```text
//!   new IKE message --> IkeSa::follow_peer -------+--> updates the IKE SA, emits RedirectChildSa;
//!   new ESP packet --> Ike::update_peer_address --+    once committed, workers use the new address
//! ```
//!
//! Only an authenticated packet that is newer than all earlier ones can change the address, so a
//! replayed packet has no effect.

use std::net::SocketAddr;

use holdfast_ipsec::{Encapsulation, Spi};
use holdfast_packet::Nanos;

use crate::context::SaContext;
use crate::persist::record::RecordFormat;
use crate::sa::{ChildPhase, IkeSa, Path, Phase, Task};

/// The minimum interval, in milliseconds, between two address updates that ESP triggers. A return
/// to the previous address is exempt. An attacker who intercepts a packet and resends it from
/// another address therefore receives the traffic only until the peer's next packet, and cannot
/// repeat this within the interval.
const PAUSE_MS: u64 = 10_000;

/// The UDP endpoints that an IKE SA had before its peer's last address change.
#[derive(Debug)]
pub(crate) struct PreviousPath {
    path: Path,
    left_at: Nanos,
}

impl IkeSa {
    /// Retransmits the outstanding request at once, because it was sent to the peer's old address.
    /// Also restarts the retransmission schedule, unless the SA is closing: a peer must not be able
    /// to prolong a closing SA by moving.
    pub(crate) fn retransmit_now(&mut self, now: Nanos) {
        if let Some(outstanding) = &mut self.outstanding {
            if self.phase != Phase::Closing {
                outstanding.attempt = 0;
            }
            outstanding.deadline = now;
        }
    }

    /// Returns the network path to which the IKE SA should move after an ESP packet from `remote`,
    /// if the move is allowed. See [`Ike::update_peer_address`](crate::Ike::update_peer_address).
    pub(crate) fn rebound_path(
        &self,
        now: Nanos,
        inbound: Spi,
        remote: SocketAddr,
    ) -> Option<Path> {
        let child = self.children.get(&inbound)?;
        let Encapsulation::Udp { local_port, .. } = child.parameters.encapsulation else {
            return None;
        };
        let path = Path { local: self.path.local, local_port, remote };
        let may = self.nat.remote && !self.nat.local || self.is_path_broken();
        let same_version = self.path.remote.is_ipv4() == remote.is_ipv4();
        let left = self.previous_path.as_deref();
        let too_soon =
            left.is_some_and(|it| now.ms_since(it.left_at) < PAUSE_MS && it.path != path);
        (may && same_version && !too_soon && self.path != path).then_some(path)
    }

    /// Moves the IKE SA and its Child SAs to the path of an authenticated, non-replayed message.
    /// Does nothing if the gateway is behind a NAT and the current path still works, if the peer
    /// uses MOBIKE and so announces address changes itself (RFC 4555 section 3.8), or if its
    /// connection forbids the address.
    pub(crate) fn follow_peer(&mut self, cx: &mut SaContext<'_>, path: Path) {
        if (!self.nat.local || self.is_path_broken())
            && !self.mobike
            && self.path != path
            && !self.refuse_move(cx, path.remote)
        {
            self.relocate(cx, path);
        } else if self.path.remote == path.remote {
            self.follow_local_end(cx, cx.settings.config.local_end(path).ip());
        }
    }

    /// Moves the IKE SA and its Child SAs to new outer addresses and ports.
    pub(crate) fn relocate(&mut self, cx: &mut SaContext<'_>, path: Path) {
        let SaContext { settings, now, .. } = *cx;
        if self.previous_path.as_deref().is_none_or(|previous| previous.path != path) {
            self.previous_path = Some(Box::new(PreviousPath { path: self.path, left_at: now }));
        }
        self.path = path;
        self.recovery.drop_deferred();
        let (own, remote) = (settings.config.local_end(path).ip(), path.remote.ip());
        let encapsulation = path.encapsulation(self.nat, settings.config.nat_traversal_port);
        for (spi, child) in &mut self.children {
            let parameters = &mut child.parameters;
            let (same_own, same_host) = (parameters.local == own, parameters.remote == remote);
            if same_own && same_host && parameters.encapsulation == encapsulation {
                continue;
            }
            // In transport mode, the selectors contain the peer's address, so a new address needs a
            // rekey.
            if settings.record_format >= RecordFormat::Sixth
                && (same_own || settings.redirects_between([parameters.local, own]))
                && (same_own && same_host || !parameters.mode.is_transport())
            {
                (parameters.remote, parameters.encapsulation) = (remote, encapsulation);
                parameters.local = own;
                let earlier = cx.out.step.redirected.get(spi).and_then(|(local, ..)| *local);
                let local = if same_own { earlier } else { Some(own) };
                cx.out.step.redirected.insert(*spi, (local, remote, encapsulation));
            } else if child.phase == ChildPhase::Installed {
                self.tasks.insert(Task::RekeyChild(*spi));
            }
        }
    }
}
