//! The receive path of a simulated peer.

use super::{FLAGS_OFFSET, Outer, Peer, RESPONSE_FLAG, TIMEOUT_MS};
use crate::world::nat::stated_endpoint;
use holdfast_ike::Datagram;
use holdfast_ipsec::{DropReason, Spi};
use holdfast_packet::{HeapBuf, Nanos, PacketBuf, arp, ethernet, ipv4, ipv6, ndp, udp};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, SocketAddrV4};

/// The contents of an ESP packet.
enum Inner {
    /// The destination port and the payload of a UDP datagram.
    Datagram(u16, Vec<u8>),
    /// An IP packet for the BGP router.
    Segment(Vec<u8>),
}

impl Peer {
    /// Processes a frame that the simulated peer has received.
    pub(crate) fn receive(&mut self, now: Nanos, bytes: &[u8]) {
        let Ok(view) = ethernet::View::parse(bytes) else { return };
        if self.silent {
            return;
        }
        if view.destination() != self.mac && !view.destination().is_group() {
            return;
        }
        match view.ether_type() {
            ethernet::TYPE_ARP => self.on_arp(view.payload()),
            _ if self.deaf => {}
            ethernet::TYPE_IPV4 if !self.outside_v6 => self.on_packet(now, view.payload()),
            ethernet::TYPE_IPV6 if self.outside_v6 => self.on_packet_v6(now, view.payload()),
            _ => {}
        }
    }

    /// Returns when a reply last reached an endpoint of this peer through source NAT.
    pub(crate) fn reached_at(&self, endpoint: SocketAddrV4) -> Option<Nanos> {
        self.reached.get(&endpoint).copied()
    }

    pub(crate) const fn take_foreign_reply(&mut self) -> Option<SocketAddrV4> {
        self.foreign_reply.take()
    }

    fn on_arp(&mut self, packet: &[u8]) {
        let Ok(packet) = arp::Repr::parse(packet) else { return };
        if packet.source == self.common {
            self.common_mac = Some(packet.source_mac);
        }
        if packet.operation == arp::Operation::Request && packet.target == self.address {
            let answer = packet.reply(self.mac).frame(packet.source_mac);
            self.answers_to_arp.push(answer.to_vec());
        }
    }

    fn on_packet(&mut self, now: Nanos, packet: &[u8]) {
        let Ok(ip) = ipv4::View::parse(packet) else { return };
        if (ip.source(), ip.destination()) == (self.common, self.address) {
            let outer = Outer::V4(ipv4::Repr::of(&ip));
            self.on_payload(now, &outer, ip.protocol(), ip.payload());
        }
    }

    fn on_packet_v6(&mut self, now: Nanos, packet: &[u8]) {
        let Ok(ip) = ipv6::View::parse(packet) else { return };
        if let Ok(message) = ndp::Repr::parse(&ip) {
            return self.on_neighbour(&message);
        }
        if (IpAddr::V6(ip.destination()), IpAddr::V6(ip.source())) == self.ends() {
            let outer = Outer::V6(ipv6::Repr::of(&ip));
            self.on_payload(now, &outer, ip.protocol(), ip.payload());
        }
    }

    /// Handles neighbor discovery like Linux: advertisements update a known neighbor, but create an
    /// entry only if solicited.
    fn on_neighbour(&mut self, message: &ndp::Repr) {
        let (own, common) = self.ends();
        match message {
            ndp::Repr::Advertisement(news)
                if common == news.target && (self.common_mac.is_some() || news.solicited) =>
            {
                self.common_mac = news.target_mac;
            }
            ndp::Repr::Solicitation(question) if own == question.target => {
                let answer = ndp::Advertisement { router: false, ..question.answer(self.mac) };
                let frame = answer.frame(question.source_mac, self.mac);
                self.answers_to_arp.push(frame.to_vec());
            }
            _ => {}
        }
    }

    fn on_payload(&mut self, now: Nanos, outer: &Outer, protocol: u8, payload: &[u8]) {
        if protocol == ipv4::PROTOCOL_ESP {
            return self.on_esp(now, outer, payload);
        }
        let Ok(datagram) = udp::View::parse(payload) else { return };
        let local_port = datagram.destination_port().wrapping_sub(self.port_shift);
        let payload = match local_port {
            udp::PORT_IKE => datagram.payload(),
            udp::PORT_NAT_TRAVERSAL => match udp::NatTraversal::parse(datagram.payload()) {
                udp::NatTraversal::Ike(message) => message,
                udp::NatTraversal::Esp(esp) => return self.on_esp(now, outer, esp),
                _ => return,
            },
            _ => return,
        };
        let remote = SocketAddr::new(self.ends().1, datagram.source_port());
        let datagram = Datagram { local: None, local_port, remote, payload: payload.to_vec() };
        self.ike_messages = self.ike_messages.saturating_add(1);
        self.observations.iter_mut().for_each(|it| it.note_ike_message(payload));
        let flags = datagram.payload.get(FLAGS_OFFSET).copied().unwrap_or(0);
        if self.ignores_requests && flags & RESPONSE_FLAG == 0 {
            return;
        }
        self.ike().handle_datagram(now, &datagram);
        let before: BTreeSet<Spi> = self.pairs.keys().copied().collect();
        self.run_ike();
        if flags & RESPONSE_FLAG != 0 {
            let new = self.pairs.iter().filter(|(spi, _)| !before.contains(spi));
            self.acknowledged.extend(new.clone().map(|(_, pair)| pair.parameters.outbound_spi));
            // The initiator of a rekey sends with the new pair at once, unless that is the redundant one
            // of a collision (RFC 7296 sections 2.8 and 2.8.1).
            if let Some(spi) = new.map(|(spi, _)| *spi).next()
                && std::mem::take(&mut self.rekeying)
                && !self.ike.ike().is_closing_child(spi)
            {
                self.switch_to(Some(spi));
            }
        }
    }

    fn on_esp(&mut self, now: Nanos, outer: &Outer, esp: &[u8]) {
        match self.open(outer, esp) {
            Ok((spi, Inner::Segment(packet))) => {
                self.confirm(spi);
                if let Some(routing) = &mut self.routing {
                    routing.receive(now, packet);
                }
            }
            Ok((spi, Inner::Datagram(port, payload))) => {
                if let Some(stated) = stated_endpoint(&payload).filter(|_| self.states_port) {
                    if *stated.ip() != self.client {
                        self.foreign_reply = Some(stated);
                    } else if stated.port() == port {
                        self.reached.insert(stated, now);
                    }
                }
                self.confirm(spi);
                if let Some(id) = payload.first_chunk().map(|id| u64::from_be_bytes(*id)) {
                    self.answers.entry(id).or_insert(now);
                    self.answered(now, id);
                } else {
                    self.calls = self.calls.saturating_add(1);
                }
            }
            Err(reason) => {
                let count = self.refused.entry(reason.name()).or_insert(0);
                *count = count.saturating_add(1);
            }
        }
    }

    fn confirm(&mut self, spi: Spi) {
        // Traffic on a pair confirms that the cluster has it, regardless of which side
        // initiated it.
        let used = self.pairs.get(&spi).map(|pair| pair.parameters.outbound_spi);
        self.acknowledged.extend(used);
        let newer = self.order(Some(spi)) > self.order(self.sending);
        if newer {
            self.switch_to(Some(spi));
        }
    }

    fn answered(&mut self, now: Nanos, id: u64) {
        self.answered = self.sent.get(&id).copied().unwrap_or_default().max(self.answered);
        let Some(window) = &mut self.window else { return };
        if window.under_way.remove(&id) {
            window.recovering = false;
            window.timeout_ms = TIMEOUT_MS;
            window.timeout_at = now.plus_ms(TIMEOUT_MS);
            self.next_request = self.next_request.max(now);
        }
    }

    fn order(&self, spi: Option<Spi>) -> u64 {
        spi.and_then(|spi| self.pairs.get(&spi)).map_or(0, |pair| pair.order)
    }

    /// Decrypts an ESP packet and returns its SPI and its contents.
    fn open(&mut self, outer: &Outer, esp: &[u8]) -> Result<(Spi, Inner), DropReason> {
        let spi = esp.first_chunk().map(|spi| u32::from_be_bytes(*spi)).unwrap_or_default();
        let spi = Spi::new(spi).map_err(|_| DropReason::UnknownSpi)?;
        let pair = self.pairs.get_mut(&spi).ok_or(DropReason::UnknownSpi)?;
        let mut buf = HeapBuf::from_frame(esp);
        let place = match outer {
            _ if !pair.inbound.is_transport() => {
                let opened = pair.inbound.open_either(buf.bytes_mut());
                self.observations.iter_mut().for_each(|it| it.note_decrypted(buf.bytes()));
                opened?.0
            }
            Outer::V4(outer) => pair.inbound.open_transport(&mut buf, *outer)?.inner,
            Outer::V6(outer) => pair.inbound.open_transport_v6(&mut buf, *outer)?.inner,
        };
        self.most_received = self.most_received.max(pair.inbound.bytes());
        let inner = buf.bytes().get(place).unwrap_or_default();
        if self.routing.is_some()
            && ipv4::View::parse(inner).is_ok_and(|ip| ip.protocol() == ipv4::PROTOCOL_TCP)
        {
            return Ok((spi, Inner::Segment(inner.to_vec())));
        }
        let payload = if self.ipv6 {
            ipv6::View::parse(inner).map(|ip| ip.payload())
        } else {
            ipv4::View::parse(inner).map(|ip| ip.payload())
        };
        let datagram = payload.and_then(udp::View::parse);
        let datagram = datagram.map_err(|_| DropReason::InnerMalformed)?;
        Ok((spi, Inner::Datagram(datagram.destination_port(), datagram.payload().to_vec())))
    }
}
