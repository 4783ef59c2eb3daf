//! Port translation for services whose targets listen on a different port than peers connect to.

use crate::control::lease::LeaseState;
use crate::control::tables::Tables;
use crate::nodes::inner::Inner;
use crate::state::key::Key;
use crate::worker::Context;
use holdfast_packet::port_translation::{End, change_port};
use holdfast_packet::{Flow, FlowKey, FlowKeyV6, PacketBuf, ethernet, ipv4, rewrite};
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
    pub(crate) fn served_port(&self, service: IpAddr, port: u16) -> Option<u16> {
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

/// The last answer of [`Tables::reply_port`] in a burst, by the source address, protocol and source
/// port that it is for. Most replies come from the same service.
pub(crate) type LastReplyPort<K> = Option<((<K as Key>::Bits, u8, u16), Option<u16>)>;

impl Tables {
    /// Returns whether the source port of any reply from a target has to be translated.
    #[inline]
    pub(crate) fn translates_ports(&self) -> bool {
        !self.mapped_ports.is_empty() || self.services.map.has_target_ports()
    }

    /// Returns the port from which a peer expects the replies that a target sends from `port`, if
    /// it is a different one.
    #[inline(never)]
    fn reply_port(&self, service: IpAddr, protocol: u8, port: u16) -> Option<u16> {
        let mapped = self.port_of(service, port);
        let (map, port) = (&self.services.map, mapped.unwrap_or(port));
        map.is_target_port(port)
            .then(|| map.peers_port(service, protocol, port))
            .flatten()
            .or(mapped)
    }
}

impl Context<'_> {
    /// Translates the source port of a TCP or UDP reply on the fast path back to the port that the
    /// peer uses, and returns the reply's flow as the peer sees it.
    #[inline(always)]
    pub(crate) fn restore_service_port<K: Inner>(
        &self,
        frame: &mut impl PacketBuf,
        flow: K,
        last: &mut LastReplyPort<K>,
    ) -> K {
        let source = (flow.addresses().0, flow.protocol(), flow.source_port());
        let port = match *last {
            Some((known, port)) if known == source => port,
            _ => {
                let port = self.tables.reply_port(K::address(source.0).into(), source.1, source.2);
                last.insert((source, port)).1
            }
        };
        let translate = |port| {
            let packet = frame.bytes_mut().get_mut(ethernet::HEADER_LEN..)?;
            rewrite::set_port::<K::Unpacked>(packet, End::Source, port)?;
            Some(flow.with_source_port(port))
        };
        port.and_then(translate).unwrap_or(flow)
    }

    /// Translates the source port of any frame from a target back to the port that the peer uses.
    /// Does nothing without a valid lease, because another member may process the frame.
    #[inline(never)]
    pub(crate) fn restore_service_port_of_any(&self, frame: &mut impl PacketBuf) {
        if self.lease == LeaseState::Valid {
            let packet = frame.bytes_mut().get_mut(ethernet::HEADER_LEN..).unwrap_or_default();
            let port = |service, protocol, port| self.tables.reply_port(service, protocol, port);
            change_port(packet, End::Source, port);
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
}
