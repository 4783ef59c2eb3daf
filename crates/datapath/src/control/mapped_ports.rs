//! Port translation for services whose targets listen on a different port than peers connect to.

use crate::control::lease::LeaseState;
use crate::control::tables::Tables;
use crate::worker::Context;
use holdfast_packet::port_translation::{End, change_port};
use holdfast_packet::{Flow, FlowKey, FlowKeyV6, PacketBuf, ethernet, ipv4, ipv6};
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

    /// Returns the port that peers connect to for a service whose targets (backends) listen on port
    /// `served`, if any.
    fn port_of(&self, service: IpAddr, served: u16) -> Option<u16> {
        self.mapped(service, |mapped| mapped.served == served).map(|mapped| mapped.port)
    }

    /// For a flow that a peer sends directly to the targets' port of a port mapping, returns the same
    /// flow with the service's port.
    pub(crate) fn with_service_port(&self, flow: &Flow) -> Option<Flow> {
        let has_ports = matches!(flow.protocol(), ipv4::PROTOCOL_TCP | ipv4::PROTOCOL_UDP);
        let dst_port = self.port_of(flow.addresses().1, flow.ports().1).filter(|_| has_ports)?;
        Some(match *flow {
            Flow::V4(flow) => Flow::V4(FlowKey { dst_port, ..flow }),
            Flow::V6(flow) => Flow::V6(FlowKeyV6 { dst_port, ..flow }),
        })
    }

    fn mapped(&self, service: IpAddr, is: impl Fn(&MappedPort) -> bool) -> Option<&MappedPort> {
        let of_all = |mapped: &MappedPort| match mapped.service {
            Some(own) => own == service,
            None => self.serves(service),
        };
        self.mapped_ports.iter().find(|mapped| is(mapped) && of_all(mapped))
    }
}

/// Rewrites the destination port of a packet from a peer to the port on which its service's targets
/// listen. TCP connections that began before the service was configured are not assigned to that
/// service, and so keep their port.
pub(crate) fn use_target_port(packet: &mut [u8], target_port: u16) {
    change_port(packet, End::Destination, |_, _, _| Some(target_port));
}

/// Returns the bytes at the place of the source port in a TCP or UDP packet without IP options or
/// extension headers, or `None` for any other packet.
#[inline]
fn plain_source_port(packet: &[u8]) -> Option<u16> {
    let (protocol, at) = match packet.first()? {
        0x45 => (packet.get(9)?, ipv4::HEADER_LEN),
        0x60..=0x6f => (packet.get(6)?, ipv6::HEADER_LEN),
        _ => return None,
    };
    let port = packet.get(at..)?.first_chunk().copied().map(u16::from_be_bytes);
    port.filter(|_| matches!(*protocol, ipv4::PROTOCOL_TCP | ipv4::PROTOCOL_UDP))
}

impl Context<'_> {
    /// Rewrites the source ports of replies from targets back to the ports that peers use, for the
    /// configured services whose targets listen on a different port. Does nothing without a valid
    /// ownership lease, because another member may process the frames.
    #[inline(never)]
    pub(crate) fn restore_service_ports<B: PacketBuf>(&self, frames: &mut [B]) {
        if self.lease != LeaseState::Valid {
            return;
        }
        let map = &*self.tables.services.map;
        for frame in frames {
            let packet = frame.bytes_mut().get_mut(ethernet::HEADER_LEN..).unwrap_or_default();
            // The replies of services without a target port are not parsed.
            if plain_source_port(packet).is_none_or(|port| map.is_target_port(port)) {
                let known = |address, protocol, port| map.peers_port(address, protocol, port);
                change_port(packet, End::Source, known);
            }
        }
    }

    /// Translates the destination ports of decrypted packets to the ports that the targets listen
    /// on.
    #[cold]
    pub(crate) fn map_ports_in<B: PacketBuf>(&self, packets: &mut [B]) {
        for packet in packets {
            let served = |service, _, port| self.tables.served_port(service, port);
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
            let known = |service, _, served| self.tables.port_of(service, served);
            change_port(packet.unwrap_or_default(), End::Source, known);
        }
    }
}
