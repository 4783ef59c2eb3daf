//! Following a peer to another address or port, which a NAT may give it at any time (RFC 7296 section
//! 2.23).
//!
//! ```text
//!   a fresh message of IKE ----------------------> moved: the IKE SA, and each Child SA: RedirectChildSa
//!   fresh ESP, as the caller says --> follow --------^    committed, then the workers send there
//! ```
//!
//! Only what is authentic and newer than all before moves a peer: who sends on what he recorded moves nobody.

use std::net::SocketAddr;

use holdfast_ipsec::{Encapsulation, Spi};
use holdfast_packet::Nanos;

use crate::Ike;
use crate::sa::{ChildPhase, IkeSa, Path, Phase, Task};
use crate::state::RecordFormat;

/// Milliseconds between two times that a peer is followed to where its ESP comes from, but for the way back.
/// So who holds a packet back and sends it on from elsewhere has the answers until the peer's next one, and
/// not again in that time.
const PAUSE_MS: u64 = 10_000;

impl Ike {
    /// Follows the peer of the Child SA `inbound`, of which an authentic packet with a higher number than all
    /// before came in UDP from `remote`. Returns whether it does: not when the peer is there already, or was
    /// followed a moment ago; not when no NAT is in front of it; and not when there is one in front of us,
    /// because then a single packet sent on from elsewhere could break the connection.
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
        sa.ask_again_at(now);
        self.start_next(now, &mut sa);
        self.keep(sa);
        self.flush(now);
        true
    }

    /// An authentic, fresh message came this way: the IKE SA and its Child SAs go on there, unless the peer said that
    /// it would tell (RFC 4555 section 3.8).
    pub(crate) fn moved(&mut self, now: Nanos, sa: &mut IkeSa, path: Path) {
        if !sa.nat.local && !sa.mobike && sa.path != path {
            self.relocate(now, sa, path);
        }
    }

    /// The IKE SA and its Child SAs go on this way.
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
            // The selectors of transport mode are the peer's address.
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
    /// What we ask went where the peer is no more: it goes once more at once, and as patiently as the first time.
    /// A peer cannot prolong an SA that is being closed in this way.
    pub(crate) fn ask_again_at(&mut self, now: Nanos) {
        if let Some(outstanding) = &mut self.outstanding {
            if self.phase != Phase::Closing {
                outstanding.attempt = 0;
            }
            outstanding.deadline = now;
        }
    }
}
