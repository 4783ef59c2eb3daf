//! Port translation for services whose targets listen on a different port than peers connect to.

use crate::control::lease::LeaseState;
use crate::control::tables::Tables;
use crate::worker::Context;
use holdfast_packet::port_translation::{End, change_port};
use holdfast_packet::{PacketBuf, ethernet};
use std::net::IpAddr;

/// A port mapping of a service, for both TCP and UDP. No port may be both a `port` and a `served`
/// port, or packets would be translated twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MappedPort {
    /// The service address that the port mapping applies to, or `None` for all service addresses.
    pub service: Option<IpAddr>,
    /// The TCP or UDP port of the service, as peers address it.
    pub port: u16,
    /// The TCP or UDP port that the targets (backends) listen on.
    pub served: u16,
}

impl Tables {
    /// Returns the targets' port for a service port, if the port is mapped.
    fn served_port(&self, service: IpAddr, port: u16) -> Option<u16> {
        self.mapped(service, |mapped| mapped.port == port).map(|mapped| mapped.served)
    }

    /// Returns the service port that is mapped to the targets' port `served`, if any.
    fn port_of(&self, service: IpAddr, served: u16) -> Option<u16> {
        self.mapped(service, |mapped| mapped.served == served).map(|mapped| mapped.port)
    }

    fn mapped(&self, service: IpAddr, is: impl Fn(&MappedPort) -> bool) -> Option<&MappedPort> {
        let of_all = |mapped: &MappedPort| match mapped.service {
            Some(own) => own == service,
            None => self.serves(service),
        };
        self.mapped_ports.iter().find(|mapped| is(mapped) && of_all(mapped))
    }
}

impl Context<'_> {
    /// Translates the destination ports of decrypted packets to the ports that the targets listen
    /// on.
    #[cold]
    pub(crate) fn map_ports_in<B: PacketBuf>(&self, packets: &mut [B]) {
        for packet in packets {
            let served = |service, port| self.tables.served_port(service, port);
            change_port(packet.bytes_mut(), End::Destination, served);
        }
    }

    /// Translates the source ports of frames from targets back to the service ports. Does nothing
    /// without a valid lease, because another member may process the frames.
    #[cold]
    pub(crate) fn map_ports_out<B: PacketBuf>(&self, frames: &mut [B]) {
        if self.lease != LeaseState::Valid {
            return;
        }
        for frame in frames {
            let packet = frame.bytes_mut().get_mut(ethernet::HEADER_LEN..);
            let known = |service, served| self.tables.port_of(service, served);
            change_port(packet.unwrap_or_default(), End::Source, known);
        }
    }
}
