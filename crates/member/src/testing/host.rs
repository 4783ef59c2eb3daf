//! A target: a host that answers ARP and echoes UDP.

use super::versions::{v4_of, v6_of};
use holdfast_packet::{MacAddr, arp, ethernet, frame, ipv4, ipv6, ndp, udp};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The addresses a target knows of its world.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TargetAddresses {
    /// The target's own.
    pub(crate) own: Ipv4Addr,
    /// What its clients call: bound to it, not announced by it. Its own, for a host that is no target; for a gateway
    /// that of a host beyond it.
    pub(crate) services: [Ipv4Addr; 2],
    /// Its way to the clients: the cluster's inside address.
    pub(crate) gateway: Ipv4Addr,
}

/// A host behind the common address.
#[derive(Debug, Clone)]
pub struct Target {
    mac: MacAddr,
    addresses: TargetAddresses,
    gateway_mac: Option<MacAddr>,
    /// The same for IPv6.
    gateway_mac_v6: Option<MacAddr>,
    /// Requests received, by the address of their client.
    received: BTreeMap<Ipv4Addr, u64>,
    /// A target that is off answers nothing.
    pub on: bool,
    /// It has just started and finds out whether its address is free: until then it answers nothing, and
    /// counts what says that the address is not (RFC 5227 section 2.1.1).
    pub is_probing: bool,
    conflicts: u64,
    /// The MAC address of a second host that answers ARP for this target, before the target does and also while it is off.
    pub proxy: Option<MacAddr>,
}

impl Target {
    pub(crate) fn new(mac: MacAddr, addresses: TargetAddresses) -> Self {
        Self {
            mac,
            addresses,
            gateway_mac: None,
            gateway_mac_v6: None,
            received: BTreeMap::new(),
            on: true,
            is_probing: false,
            conflicts: 0,
            proxy: None,
        }
    }

    /// How often it had to believe that its address is somebody else's.
    #[must_use]
    pub fn conflicts(&self) -> u64 {
        self.conflicts
    }

    /// The question whether anybody has its address.
    pub(crate) fn probe(&self) -> Vec<u8> {
        arp::Repr::probe(self.mac, self.addresses.own).frame(MacAddr::BROADCAST).to_vec()
    }

    /// A packet with which it begins to talk to a client itself, once it knows its way there.
    pub(crate) fn call(&self, client: Ipv4Addr) -> Option<Vec<u8>> {
        let [service, _] = self.addresses.services;
        let call = frame::udp_packet(service, 7, client, 7, b"call");
        self.gateway_mac.map(|mac| frame::ethernet_frame(mac, self.mac, &call))
    }

    /// Returns the MAC address that it sends its answers to.
    pub(crate) const fn gateway_mac(&self) -> Option<MacAddr> {
        self.gateway_mac
    }

    /// Requests received so far.
    #[must_use]
    pub fn received(&self) -> u64 {
        self.received.values().sum()
    }

    /// Returns how many requests of one client were received so far.
    #[must_use]
    pub fn received_from(&self, client: Ipv4Addr) -> u64 {
        self.received.get(&client).copied().unwrap_or(0)
    }

    /// Gives the target another MAC address, as a new NIC would.
    pub const fn set_mac(&mut self, mac: MacAddr) {
        self.mac = mac;
    }

    /// Returns the frame with which the [proxy](Self::proxy) answers a frame.
    pub(crate) fn proxy_reply(&self, bytes: &[u8]) -> Option<Vec<u8>> {
        let proxy = self.proxy?;
        let packet = arp::Repr::parse(ethernet::View::parse(bytes).ok()?.payload()).ok()?;
        let asked =
            packet.operation == arp::Operation::Request && packet.target == self.addresses.own;
        asked.then(|| packet.reply(proxy).frame(packet.source_mac).to_vec())
    }

    /// Takes a frame in; returns the frame it answers with.
    pub(crate) fn receive(&mut self, bytes: &[u8]) -> Option<Vec<u8>> {
        let view = ethernet::View::parse(bytes).ok()?;
        if !self.on || (view.destination() != self.mac && !view.destination().is_group()) {
            return None;
        }
        match view.ether_type() {
            ethernet::TYPE_ARP => self.on_arp(view.payload()),
            ethernet::TYPE_IPV4 => self.on_packet(view.payload()),
            ethernet::TYPE_IPV6 => self.on_packet_v6(view.payload()),
            _ => None,
        }
    }

    /// Like Linux: an announcement updates what is known, a request for the own address is
    /// answered, also when its sender claims no address.
    fn on_arp(&mut self, packet: &[u8]) -> Option<Vec<u8>> {
        let packet = arp::Repr::parse(packet).ok()?;
        if self.is_probing {
            let is_probe = packet.source.is_unspecified() && packet.target == self.addresses.own;
            self.conflicts += u64::from(is_probe || packet.source == self.addresses.own);
            return None;
        }
        if packet.source == self.addresses.gateway {
            self.gateway_mac = Some(packet.source_mac);
        }
        let asked =
            packet.operation == arp::Operation::Request && packet.target == self.addresses.own;
        asked.then(|| packet.reply(self.mac).frame(packet.source_mac).to_vec())
    }

    fn on_packet(&mut self, packet: &[u8]) -> Option<Vec<u8>> {
        let ip = ipv4::View::parse(packet).ok()?;
        let is_called = self.addresses.services.contains(&ip.destination());
        if !is_called || ip.protocol() != ipv4::PROTOCOL_UDP {
            return None;
        }
        let datagram = udp::View::parse(ip.payload()).ok()?;
        *self.received.entry(ip.source()).or_default() += 1;
        let answer = frame::udp_packet(
            ip.destination(),
            datagram.destination_port(),
            ip.source(),
            datagram.source_port(),
            datagram.payload(),
        );
        self.gateway_mac.map(|mac| frame::ethernet_frame(mac, self.mac, &answer))
    }

    /// As RFC 4861 wants it: asks who the gateway is before it first needs it, and from then on believes
    /// whoever says so (section 7.2.5).
    fn on_packet_v6(&mut self, packet: &[u8]) -> Option<Vec<u8>> {
        let ip = ipv6::View::parse(packet).ok()?;
        let gateway = v6_of(self.addresses.gateway);
        if let Ok(ndp::Repr::Advertisement(news)) = ndp::Repr::parse(&ip) {
            let is_wanted = self.gateway_mac_v6.is_some() || news.solicited;
            if news.target == gateway && is_wanted {
                self.gateway_mac_v6 = news.target_mac;
            }
            return None;
        }
        let is_called = self.addresses.services.contains(&v4_of(ip.destination()));
        if !is_called || ip.protocol() != ipv4::PROTOCOL_UDP {
            return None;
        }
        let datagram = udp::View::parse(ip.payload()).ok()?;
        *self.received.entry(v4_of(ip.source())).or_default() += 1;
        let Some(mac) = self.gateway_mac_v6 else {
            let question = ndp::Solicitation::new(self.mac, v6_of(self.addresses.own), gateway);
            return Some(question.frame(None, self.mac).to_vec());
        };
        let answer = frame::udp_packet_v6(
            ip.destination(),
            datagram.destination_port(),
            ip.source(),
            datagram.source_port(),
            datagram.payload(),
        );
        Some(frame::ethernet_frame(mac, self.mac, &answer))
    }
}
