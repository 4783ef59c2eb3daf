//! Updates a peer's address and port, which a NAT may change at any time (RFC 7296 section 2.23).
//!
//! ```text
//!   new IKE message --------------------> moved: updates the IKE SA and emits RedirectChildSa
//!   new ESP packet --> Ike::follow -------^      once committed, the workers use the new address
//! ```
//!
//! Only an authenticated packet that is newer than all earlier ones can change the address, so a
//! replayed packet has no effect.

use std::net::SocketAddr;

use holdfast_ipsec::{Encapsulation, Spi};
use holdfast_packet::Nanos;

use crate::Ike;
use crate::persist::record::RecordFormat;
use crate::sa::{ChildPhase, IkeSa, Path, Phase, Task};

/// The minimum interval, in milliseconds, between two address updates that ESP triggers. A return
/// to the previous address is exempt. An attacker who intercepts a packet and resends it from
/// another address therefore receives the traffic only until the peer's next packet, and cannot
/// repeat this within the interval.
const PAUSE_MS: u64 = 10_000;

impl Ike {
    /// Updates the peer's address to `remote`, the source of an authenticated, UDP-encapsulated
    /// packet on the Child SA `inbound` with the highest sequence number so far.
    ///
    /// Returns whether the address was updated. It is not updated if it is already `remote`, if it
    /// changed only recently, or if the peer is not behind a NAT. It is also not updated if the
    /// gateway is behind a NAT, because a single packet resent from another address could then
    /// break the connection.
    pub fn follow(&mut self, now: Nanos, inbound: Spi, remote: SocketAddr) -> bool {
        let Some(owner) = self.child_owners.get(&inbound).copied() else { return false };
        let Some(sa) = self.sas.get(&owner) else { return false };
        let Some(child) = sa.children.get(&inbound) else { return false };
        let Encapsulation::Udp { local_port, .. } = child.parameters.encapsulation else {
            return false;
        };
        let path = Path { local: sa.path.local, local_port, remote };
        let may = sa.nat.remote && !sa.nat.local;
        let same_version = sa.path.remote.is_ipv4() == remote.is_ipv4();
        let too_soon = sa
            .left
            .as_deref()
            .is_some_and(|(at, from)| now.ms_since(*at) < PAUSE_MS && *from != path);
        if !may || !same_version || too_soon || sa.path == path {
            return false;
        }
        let Some(mut sa) = self.sas.remove(&owner) else { return false };
        self.heard(now, &mut sa);
        self.relocate(now, &mut sa, path);
        sa.retransmit_now(now);
        self.start_next(now, &mut sa);
        self.keep(sa);
        self.flush(now);
        true
    }

    /// Moves the IKE SA and its Child SAs to the path of an authenticated, non-replayed message.
    /// Does nothing if the gateway is behind a NAT, or if the peer uses MOBIKE and so announces
    /// address changes itself (RFC 4555 section 3.8).
    pub(crate) fn moved(&mut self, now: Nanos, sa: &mut IkeSa, path: Path) {
        if !sa.nat.local && !sa.mobike && sa.path != path {
            self.relocate(now, sa, path);
        }
    }

    /// Moves the IKE SA and its Child SAs to `path`.
    pub(crate) fn relocate(&mut self, now: Nanos, sa: &mut IkeSa, path: Path) {
        if sa.left.as_deref().is_none_or(|(_, from)| *from != path) {
            sa.left = Some(Box::new((now, sa.path)));
        }
        sa.path = path;
        let (own, remote) = (self.config.local_end(path).ip(), path.remote.ip());
        let encapsulation = path.encapsulation(sa.nat, self.config.nat_traversal_port);
        for (spi, child) in &mut sa.children {
            let parameters = &mut child.parameters;
            let (same_own, same_host) = (parameters.local == own, parameters.remote == remote);
            if same_own && same_host && parameters.encapsulation == encapsulation {
                continue;
            }
            // In transport mode, the selectors contain the peer's address, so a new address needs a
            // rekey.
            if self.record_format >= RecordFormat::Sixth
                && same_own
                && (same_host || !parameters.mode.is_transport())
            {
                (parameters.remote, parameters.encapsulation) = (remote, encapsulation);
                self.step.redirected.insert(*spi, (remote, encapsulation));
            } else if child.phase == ChildPhase::Installed {
                sa.tasks.insert(Task::RekeyChild(*spi));
            }
        }
    }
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
}
