//! Delivers the probes to the targets in the same way as the workers deliver peers' packets.

use super::probes::Probe;
use super::{port_on_target, tcp_flow};
use crate::config::Delivery;
use crate::member::Member;
use holdfast_cluster::TargetId;
use holdfast_datapath::{TargetDelivery, mark_overhead};
use holdfast_packet::path_test::{self, Answer};
use holdfast_packet::udp::PORT_IKE;
use holdfast_packet::{Nanos, Side, frame, ipv4, ipv6, tcp};
use std::net::{IpAddr, SocketAddr};

impl Member {
    /// Sends the next round of probes.
    pub(super) fn probe_targets(&mut self, now: Nanos) {
        let Self { cx, tables, targets, .. } = self;
        let Some(sampling) = &mut targets.silence.sampling else { return };
        // With shards, the answer may reach another shard.
        let is_on =
            cx.config.shards().is_none() && cx.config.addresses().is_some_and(|it| it.probes.paths);
        let target_of = |backend, destination| {
            super::port_kind(&tables.balancer, backend, destination).filter(|_| is_on)?;
            Some(super::host_of(&tables.balancer, backend))
        };
        let has_tunnel = |client, destination| {
            tcp_flow(client, destination).is_some_and(|it| tables.policy(&it.reversed()).is_some())
        };

        for probe in sampling.prober.next_round(now, target_of, has_tunnel) {
            // While the addresses are elsewhere, so are the answers.
            let is_sent = self.succession.unmoved_addresses(&self.cx).is_empty()
                && self.cx.is_active_owner(now)
                && self.send_probe(probe).is_some();
            if let Some(sampling) = self.targets.silence.sampling.as_mut().filter(|_| !is_sent) {
                sampling.prober.skip(now, &probe);
            }
        }
    }

    fn send_probe(&mut self, probe: Probe) -> Option<()> {
        let (target, _) = self.cx.config.backend(probe.backend)?;
        let source = match target.delivery {
            Delivery::Nat => self.free_nat_port(probe.backend)?,
            Delivery::Clear | Delivery::Marked => SocketAddr::new(probe.client, PORT_IKE),
        };
        let overhead =
            if target.delivery == Delivery::Marked { mark_overhead(target.address) } else { 0 };
        let len = probe.size.saturating_sub(overhead as u16);
        let ip_len = if source.is_ipv4() { ipv4::HEADER_LEN } else { ipv6::HEADER_LEN };
        let padding = len.saturating_sub((ip_len + tcp::HEADER_LEN) as u16);

        let number = self.targets.silence.sampling.as_mut()?.prober.begin(probe, source, padding);
        self.deliver(&probe, |destination| path_test::syn(source, destination, number, len))
    }

    /// Returns a NAT address, and a port that no peer uses there. The port is in an assigned block,
    /// because the workers look for answers nowhere else.
    fn free_nat_port(&self, backend: TargetId) -> Option<SocketAddr> {
        let nat = &self.tables.nat;
        let mut blocks =
            std::iter::successors(nat.block_after(None), |it| nat.block_after(Some(*it)));
        // The port changes, because a target may still have a peer's closed connection on one.
        let turn = (backend.0 ^ self.now().0 >> 30) as u16;
        blocks.find_map(|it| {
            Some((it.address, nat.table().free_port(it, ipv4::PROTOCOL_TCP, turn)?).into())
        })
    }

    /// Sends a probe's target the packet that `build` makes for the address and port on that target.
    fn deliver(
        &mut self,
        probe: &Probe,
        build: impl FnOnce(SocketAddr) -> Option<Vec<u8>>,
    ) -> Option<()> {
        let Self { cx, tables, networks, .. } = self;
        let (target, service) = cx.config.backend(probe.backend)?;
        let port = port_on_target(&cx.config, service, probe.destination);
        let to = |address: IpAddr| build(SocketAddr::new(address, port));

        let (state, owner) = (cx.replica.state(), cx.ownership.owner());
        let packet = match tables.balancer.delivery_method(&cx.config, state, target, owner) {
            TargetDelivery::Clear => to(probe.destination.ip())?,
            TargetDelivery::Nat { .. } => to(target.address)?,
            TargetDelivery::Marked(marker) => marker.wrap(&to(probe.destination.ip())?)?,
            TargetDelivery::Local | TargetDelivery::KeyMissing => return None,
        };
        let [own, _] = cx.config.floating_macs(Side::Inside);
        let frame = frame::ethernet_frame(networks.target(target.hop())?, own, &packet);
        cx.out.transmit(Side::Inside, frame.into());
        Some(())
    }

    /// Handles a target's answer to a probe, and resets the connection that it has accepted.
    pub(crate) fn on_target_answer(&mut self, now: Nanos, answer: Answer) {
        self.on_direct_answer(now, answer);

        let Answer { to: source, number, is_accepted } = answer;
        let Some(sampling) = &mut self.targets.silence.sampling else { return };
        let probe = sampling.prober.on_answer(now, source, number);
        if !is_accepted {
            return;
        }

        // An unknown number is that of a handshake whose reset was lost, for example in a failover. The
        // target refuses further probes until that handshake ends.
        probe.iter().for_each(|it| sampling.judge.add_accepted_probe(now, it));
        for probe in probe.map_or_else(|| sampling.prober.open_from(source), |it| vec![it]) {
            self.deliver(&probe, |destination| path_test::reset(source, destination, number));
        }
    }
}
