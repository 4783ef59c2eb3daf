//! MOBIKE (RFC 4555), with which a peer announces that its address has changed. The peer chooses
//! the path, and the gateway follows.
//!
//! ```text
//!   IKE_AUTH with MOBIKE_SUPPORTED --> echoed; the peer announces the moves that it can see
//!   UPDATE_SA_ADDRESSES            --> a request tests return routability (section 3.7), and the
//!                                      IKE SA and its Child SAs move to the new address
//! ```
//!
//! All common addresses (cluster VIPs) lead to the same gateway, so no additional addresses are
//! announced.

use std::net::SocketAddr;

use crate::Datagram;
use crate::addressing::nat::{Nat, address_bytes, nat_hash};
use crate::codec::{Chain, Notify, NotifyType, Payloads};
use crate::context::{SaContext, Settings};
use crate::sa::{IkeSa, Path, Task};

/// The valid lengths, in bytes, of the data in a MOBIKE COOKIE2 notification, which we echo
/// (RFC 4555 section 4.2.5).
const COOKIE2_LEN: std::ops::RangeInclusive<usize> = 8..=64;

/// Enables MOBIKE on an IKE SA and announces it in our response, if the peer's request has
/// MOBIKE_SUPPORTED.
pub(crate) fn agree(sa: &mut IkeSa, contents: &Payloads<'_>, chain: &mut Chain) {
    sa.mobike = contents.notify(NotifyType::MOBIKE_SUPPORTED).is_some();
    if sa.mobike {
        chain.notify(&Notify::new(NotifyType::MOBIKE_SUPPORTED, &[]));
    }
}

impl Settings {
    /// Returns whether a message carries MOBIKE's NO_NATS_ALLOWED although there is a NAT on its
    /// path (RFC 4555 section 3.9).
    pub(crate) fn has_forbidden_nat(&self, datagram: &Datagram, contents: &Payloads<'_>) -> bool {
        let own = self.config.local_end(Path::of(datagram));
        let forbids = contents.notify(NotifyType::NO_NATS_ALLOWED);
        forbids.is_some_and(|notify| notify.data != addresses(datagram.remote, own))
    }
}

impl IkeSa {
    /// Handles an announced move to `path`, with the result of its NAT detection.
    fn accept_move(&mut self, cx: &mut SaContext<'_>, path: Path, detected: Option<Nat>) {
        self.hold_changes(cx.now);
        self.retransmit_now(cx.now);
        // A matching hash shows that the request is not a copy from a third party's address.
        let is_genuine = path.remote == self.path.remote || detected.is_some_and(|nat| !nat.remote);
        let nat = detected.unwrap_or(self.nat);
        if is_genuine {
            (self.nat, self.candidate) = (nat, None);
            self.keep_nat_mapping(cx.now);
            self.relocate(cx, path);
            self.tasks.insert(Task::Liveness);
        } else {
            self.expect_move(cx.now, path, nat);
        }
    }

    /// Handles the MOBIKE and NAT detection notifications of an INFORMATIONAL request, and appends
    /// the response payloads.
    pub(crate) fn update_addresses(
        &mut self,
        cx: &mut SaContext<'_>,
        datagram: &Datagram,
        contents: &Payloads<'_>,
        chain: &mut Chain,
    ) {
        // Without MOBIKE the notification is an unknown status type, which must be ignored.
        let is_move = self.mobike && contents.notify(NotifyType::UPDATE_SA_ADDRESSES).is_some();
        if cx.settings.has_forbidden_nat(datagram, contents) {
            self.candidate = None;
            chain.notify(&Notify::new(NotifyType::UNEXPECTED_NAT_DETECTED, &[]));
        } else if is_move && self.refuse_move(cx, datagram.remote) {
            chain.notify(&Notify::new(NotifyType::UNACCEPTABLE_ADDRESSES, &[]));
        } else {
            let detects = contents.notify(NotifyType::NAT_DETECTION_SOURCE_IP).is_some();
            let path = Path::of(datagram);
            // Only a move may change the encapsulation, so other answers keep up a faked NAT.
            let mut fakes_nat = self.nat.local;
            if is_move {
                let connection = self.authenticated.connection();
                let forces_udp = cx.settings.forces_udp_after_move(connection, path.remote.ip());
                let spis = [self.spi_i(), self.spi_r()];
                let nat = cx.settings.detect_nat(contents, spis, path, forces_udp);
                fakes_nat = forces_udp && nat.local;
                self.accept_move(cx, path, detects.then_some(nat));
            }
            if detects {
                let own = cx.settings.hashed_end(path, fakes_nat);
                let hash =
                    |at: SocketAddr| nat_hash(self.spi_i(), self.spi_r(), at.ip(), at.port());
                let (source, destination) = (hash(own), hash(datagram.remote));
                chain.notify(&Notify::new(NotifyType::NAT_DETECTION_SOURCE_IP, &source));
                chain.notify(&Notify::new(NotifyType::NAT_DETECTION_DESTINATION_IP, &destination));
            }
        }
        let cookie = contents.notify(NotifyType::COOKIE2).map(|notify| notify.data);
        if let Some(cookie) = cookie.filter(|cookie| COOKIE2_LEN.contains(&cookie.len())) {
            chain.notify(&Notify::new(NotifyType::COOKIE2, cookie));
        }
    }
}

/// Returns the data of a NO_NATS_ALLOWED notification (RFC 4555 section 4.2.6): both addresses,
/// then both ports.
pub(crate) fn addresses(source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    let mut data = [address_bytes(source.ip()), address_bytes(destination.ip())].concat();
    data.extend(source.port().to_be_bytes());
    data.extend(destination.port().to_be_bytes());
    data
}
