//! Forces UDP encapsulation of ESP. IKE has no way to ask for it, so the gateway hashes a wrong local
//! port in NAT detection, and both sides find a NAT in front of the gateway.
//!
//! The result is stored like that of a real NAT, and therefore lasts through rekeys and failovers.

use std::net::{IpAddr, SocketAddr};

use crate::addressing::nat::Nat;
use crate::codec::Payloads;
use crate::context::Settings;
use crate::policy::config::Connection;
use crate::sa::Path;

impl Connection {
    /// Returns whether the connection forces UDP for a peer whose address it does not name.
    pub(crate) fn forces_udp_for_unnamed_peer(&self) -> bool {
        let has_dns_name = self.remote_addresses.iter().any(|it| it.ip().is_none());
        self.force_udp && !self.disabled && (has_dns_name || self.named_sources().is_empty())
    }
}

impl Settings {
    /// Returns whether the responder forces UDP for `sender`, whose identity is not known yet.
    pub(crate) fn forces_udp_for(&self, sender: IpAddr) -> bool {
        let mut named = self.naming(sender).filter(|it| !it.disabled).peekable();
        if named.peek().is_some() {
            return named.any(|it| it.force_udp);
        }
        // The sender may belong to another connection, and many peers have no ESP in UDP over IPv6.
        sender.is_ipv4()
            && self.forcing_udp_for_unnamed().any(|it| it.admission.allows_source(sender))
    }

    /// Returns whether UDP is forced for a peer of `connection` that moves to the address `to`. Over
    /// IPv6, the peer gets no more than at a login from there.
    pub(crate) fn forces_udp_after_move(&self, connection: &str, to: IpAddr) -> bool {
        self.connection(connection).is_some_and(|it| it.force_udp)
            && (to.is_ipv4() || self.forces_udp_for(to))
    }

    /// Returns the local end of `path` for NAT detection, which is wrong if the gateway `fakes_nat`.
    pub(crate) fn hashed_end(&self, path: Path, fakes_nat: bool) -> SocketAddr {
        let mut end = self.config.local_end(path);
        let may_drop_esp = self.local_addresses.as_ref().is_some_and(|it| it.forces_udp);
        if fakes_nat || (may_drop_esp && end.is_ipv4()) {
            end.set_port(0);
        }
        end
    }

    /// Checks the NAT_DETECTION payloads of a message that arrived on `path`. If the gateway
    /// `forces_udp` and finds no NAT, the result is a NAT in front of the gateway.
    ///
    /// Faking one beside a real NAT would keep the gateway from following the peer's NAT mapping.
    pub(crate) fn detect_nat(
        &self,
        contents: &Payloads<'_>,
        [spi_i, spi_r]: [u64; 2],
        path: Path,
        forces_udp: bool,
    ) -> Nat {
        let detect = |fakes_nat| {
            Nat::detect(contents, spi_i, spi_r, self.hashed_end(path, fakes_nat), path.remote)
        };
        let found = detect(false);
        if forces_udp && !found.any() { detect(true) } else { found }
    }
}
