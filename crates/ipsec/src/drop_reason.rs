//! The reasons for which the data plane drops a packet. Each reason defines a counter, a metric
//! label, a name in traces and an entry in the manual.

use std::fmt;

holdfast_packet::counter_enum! {
    /// The reason why a packet was dropped. The discriminant is an index into a table of
    /// [`DropReason::COUNT`] counters.
    #[non_exhaustive]
    pub enum DropReason {
        // Frames and outer headers.
        Runt, "runt", "The frame is too short to contain its headers.";
        NotUnicast, "not_unicast", "The frame is addressed to another host's MAC address, or to a multicast group that this member has not joined.";
        NotIpv4, "not_ipv4", "The frame is neither ARP nor an IP version that is configured on the network where it arrived.";
        OtherVlan, "other_vlan", "The frame's VLAN tag, or its lack of a tag, does not match the VLAN configured for this network.";
        Ipv4Malformed, "ipv4_malformed", "The IPv4 header is invalid or does not match the length of the packet.";
        Ipv6Malformed, "ipv6_malformed", "The IPv6 headers are invalid, do not match the length of the packet, or request source routing.";
        BadChecksum, "bad_checksum", "The packet has a wrong IPv4, UDP or ICMP checksum.";
        Fragment, "fragment", "The packet is an IP fragment of a kind that is not reassembled, such as a fragmented ping to the inside address.";
        FragmentRepeated, "fragment_repeated", "The packet duplicates an outer IP fragment that is already waiting for reassembly.";
        FragmentOverlap, "fragment_overlap", "The IP fragments of an outer packet overlap or are inconsistent.";
        ReassemblyFull, "reassembly_full", "The reassembly buffer for fragmented outer packets is full.";
        ReassemblyExpired, "reassembly_expired", "Reassembly of an outer packet timed out because some of its fragments did not arrive.";
        NotForUs, "not_for_us", "The packet's destination is an address that this cluster does not serve.";
        ProtocolUnsupported, "protocol_unsupported", "The packet is addressed to the gateway itself but uses an IP protocol that is not handled there; the common address accepts only ESP, UDP and ICMP.";
        UdpMalformed, "udp_malformed", "The length in the UDP header does not match the length of the packet.";
        UdpPort, "udp_port", "The packet is addressed to a UDP port on which the gateway does not listen.";
        KeepAlive, "keep_alive", "The packet is a NAT-T keepalive, which is normal and needs no answer (RFC 3948 section 2.3).";
        IkeTruncated, "ike_truncated", "The packet arrived on an IKE port but is too short to contain an IKE header.";
        IcmpMalformed, "icmp_malformed", "The ICMP message is truncated or invalid.";
        IcmpIgnored, "icmp_ignored", "The ICMP message is of a type that the gateway does not handle.";
        ArpMalformed, "arp_malformed", "The ARP packet is malformed or is not for IPv4 over Ethernet.";
        ArpIgnored, "arp_ignored", "The ARP request asks for another host's address.";
        NdpMalformed, "ndp_malformed", "The IPv6 neighbour discovery message is malformed or did not originate on this link.";
        NdpIgnored, "ndp_ignored", "The IPv6 neighbour discovery message concerns another host's address.";
        OverLimit, "over_limit", "Traffic from or to the peer exceeds limit_mbps or worker_share_percent of its connection.";
        // Ownership.
        NotOwner, "not_owner", "The packet arrived at a standby, and only the owner (the active member) handles traffic.";
        LeaseExpired, "lease_expired", "This member's ownership lease has expired, so the member has stopped handling traffic as the owner.";
        ForwardedTwice, "forwarded_twice", "Another member relayed the frame here after a change of owner, but this member is not the owner either, and a frame is relayed only once.";
        HoldFull, "hold_full", "The queue that holds frames while this member becomes the owner or loads SAs is full.";
        HoldExpired, "hold_expired", "The frame was queued until this member became the owner or loaded the frame's SA, and the wait timed out.";
        // Inbound ESP.
        EspMalformed, "esp_malformed", "The ESP packet is too short, or its encrypted part does not end on a 4-byte boundary.";
        UnknownSpi, "unknown_spi", "The SPI of the ESP packet does not belong to any inbound SA.";
        Replayed, "replayed", "The ESP packet is a replay: its sequence number has already been accepted.";
        TooOld, "too_old", "The ESP packet's sequence number is older than the anti-replay window.";
        Ambiguous, "ambiguous", "The ESP packet is authentic, but a previous owner may have accepted it, so its Child SA waits for a rekey, as after a crash with `replay_sync = false`.";
        HorizonExceeded, "horizon_exceeded", "The ESP packet is authentic, but the holding buffers were full, no majority confirmed its sequence number within a second, or it exceeds the volume lifetime of its SA.";
        IcvMismatch, "icv_mismatch", "The ESP packet failed its integrity check (wrong ICV).";
        BadPadding, "bad_padding", "The ESP padding is longer than the packet or is not the sequence 1, 2, 3 and so on.";
        NextHeader, "next_header", "The ESP packet belongs to a tunnel mode SA, but its Next Header field does not announce an IP packet that the SA can carry.";
        DummyPacket, "dummy_packet", "The packet is an ESP dummy packet for traffic flow confidentiality, which is meant to be discarded.";
        InnerMalformed, "inner_malformed", "The decrypted inner packet is not a well-formed IP packet.";
        SelectorMismatch, "selector_mismatch", "The decrypted inner packet does not match the traffic selectors of its Child SA or its connection, or its source address belongs to another peer or connection.";
        EcnCongested, "ecn_congested", "The outer header signals congestion, but the inner packet is not ECN-capable (RFC 6040 section 4.2).";
        FragmentAlone, "fragment_alone", "An inner IP fragment timed out while waiting for the first fragment of its datagram, whose ports identify the flow.";
        FragmentsFull, "fragments_full", "The queue of inner IP fragments that wait for the first fragment of their datagram is full, and the fragment's SA has the largest share of it.";
        // Forwarding and load balancing.
        TtlExpired, "ttl_expired", "The packet's TTL or hop limit has expired.";
        TooBig, "too_big", "The packet exceeds the MTU of the outgoing link or tunnel.";
        NoTarget, "no_target", "No target (backend server) is in service to receive the packet.";
        NeighbourUnresolved, "neighbour_unresolved", "ARP or neighbour discovery has not yet resolved the MAC address of the next hop or target.";
        MarkKeyMissing, "mark_key_missing", "The target uses GUE delivery, and the key with which the current owner authenticates GUE packets is not available yet.";
        // Outbound traffic.
        IpOptions, "ip_options", "The packet has IP options, which are not supported in transport mode.";
        NoPolicy, "no_policy", "The outbound packet matches the traffic selectors of no Child SA whose connection may carry it, and packets are never sent to peers unencrypted.";
        NoSa, "no_sa", "The Child SA for the outbound packet is not installed on this worker thread.";
        RangeExhausted, "range_exhausted", "The Child SA has used all outbound sequence numbers that the cluster reserved for it, and the next reservation is not replicated yet.";
        SequenceEnd, "sequence_end", "The Child SA has used its last sequence number and must be rekeyed.";
        NoRoom, "no_room", "The packet buffer has no room for the ESP headers.";
        // Resources.
        NoBuffer, "no_buffer", "No packet buffer is available.";
        TxFull, "tx_full", "The transmit queue of the network port is full.";
        HandoffFull, "handoff_full", "The queue to the worker thread that handles the packet's SA is full.";
        PuntFull, "punt_full", "The queue from the worker thread to the controller thread, which handles IKE and other control traffic, is full.";
        RateLimited, "rate_limited", "The packet is an ICMP error about the path MTU or a reply to a path test, and its sender exceeded the per-sender share of the rate limit for such packets.";
        // The statistics segment stores the counters in this order, so add new reasons at the end.
        CutByPort, "cut_by_port", "The frame is shorter than its IPv4 header states, because the network port or a link before it truncated the frame.";
        NoRoute, "no_route", "The packet's destination is beyond the inside network, and no inside gateway is configured for it.";
        NewIkeLimit, "new_ike_limit", "The sender exceeded its share of the rate limit for IKE messages that belong to no established SA.";
        EstablishedIkeLimit, "established_ike_limit", "The peer exceeded its share of the rate limit for IKE messages of established SAs.";
        NeighbourRequestLimit, "neighbour_request_limit", "The sender exceeded its share of the rate limit for ARP and neighbour discovery requests and announcements.";
        NeighbourReplyLimit, "neighbour_reply_limit", "The sender exceeded its share of the rate limit for ARP and neighbour discovery replies and for probes between members.";
        KernelPortLimit, "kernel_port_limit", "The sender exceeded its share of the rate limit for packets that are passed to the member's Linux network stack.";
        NoService, "no_service", "The packet is addressed to a service address, but no service has its protocol and destination port.";
        AccessDenied, "access_denied", "The access rules (`allow`) of the peer's connection do not allow the decrypted packet.";
        HelperStalled, "helper_stalled", "Another worker thread took the packet to encrypt or decrypt it and did not finish in time, usually because its CPU ran something else.";
        OtherShard, "other_shard", "The packet's SPI belongs to another shard, but that shard does not exist, the packet was already forwarded once, or it was sent to this shard's own address.";
        ShardUnresolved, "shard_unresolved", "The packet belongs to another shard, whose MAC address is unknown because that shard has not answered ARP.";
        NatPortsExhausted, "nat_ports_exhausted", "The packet needs a new NAT mapping, but its peer has no free port and got no further port block in time.";
        NatNoMapping, "nat_no_mapping", "The packet is addressed to a NAT port, or is an ICMP error about one, but the mapping has expired, belongs to another session or does not accept this sender.";
        NatUnsupported, "nat_unsupported", "The packet needs stateful NAT, which translates only TCP, UDP, ICMP echo and their ICMP errors over IPv4.";
        LinkLimit, "link_limit", "A route-based tunnel or an inside neighbour sent BGP segments or link pings faster than its rate limit allows.";
        LinkUnsupported, "link_unsupported", "The packet is addressed to the link of a route-based tunnel, which accepts only unfragmented BGP and valid pings.";
        AccessDeniedToPeer, "access_denied_to_peer", "The packet is for a peer whose connection has `allow_both_ways`, and `allow` would deny the peer's reply.";
        ConnectionDisabled, "connection_disabled", "The packet's destination belongs to a disabled connection.";
        PeerNotForwarded, "peer_not_forwarded", "A peer's packet is for a pool or another site, and the peer's connection lacks `forward_to_peers`.";
        NatBypassed, "nat_bypassed", "The packet is for the own address of a peer that has source NAT, and comes from neither a service that the peer may use, the gateway's machine nor a peer with `forward_to_peers`.";
        DirectClosed, "direct_closed", "The clear packet is for an address of direct clients, but no service admits them to its protocol and port.";
        DirectSource, "direct_source", "The clear packet's source is not in `direct_from` of its service.";
        DirectPeerSource, "direct_peer_source", "The clear packet is for a service, but its source belongs to a pool, a site, a connected peer or the cluster itself.";
        DirectUnsupported, "direct_unsupported", "A direct client's packet is a fragment, has IP options or extension headers, or is for a target that cannot serve direct clients.";
        DirectNoMapping, "direct_no_mapping", "The packet belongs to a direct client's connection that has no NAT mapping, because the connection has ended, was lost in a failover or never began.";
        DirectUnconfirmed, "direct_unconfirmed", "The packet does not fit the TCP handshake of a direct client's NAT mapping, or carries data before that handshake is complete.";
        DirectPortsExhausted, "direct_ports_exhausted", "A direct client's SYN needs a port of `direct_nat`, but the ports, or the share for unfinished handshakes or for this client, are used up.";
        DirectHoldFull, "direct_hold_full", "Direct clients' frames have filled their share of the queue that holds frames while this member becomes the owner.";
    }
}

impl DropReason {
    /// The number of drop reasons.
    pub const COUNT: usize = Self::ALL.len();

    /// Returns the drop reason's index in a table of counters, which is less than
    /// [`COUNT`](Self::COUNT).
    #[must_use]
    pub const fn index(self) -> usize {
        self as usize
    }
}

impl fmt::Display for DropReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn drop_reason_indices_are_consecutive_and_round_trip() {
        for (index, &reason) in DropReason::ALL.iter().enumerate() {
            assert_eq!(reason.index(), index);
            assert_eq!(DropReason::ALL.get(index), Some(&reason));
        }
        assert_eq!(DropReason::ALL.get(DropReason::COUNT), None);
    }

    #[test]
    fn drop_reason_names_are_unique_and_match_their_variants() {
        let names: BTreeSet<&str> = DropReason::ALL.iter().map(|reason| reason.name()).collect();
        assert_eq!(names.len(), DropReason::COUNT);
        for reason in DropReason::ALL {
            let camel: String = reason.name().split('_').map(capitalised).collect();
            assert_eq!(camel, format!("{reason:?}"));
        }
    }

    #[test]
    fn each_drop_reason_description_is_one_sentence() {
        for reason in DropReason::ALL {
            let text = reason.description();
            assert!(text.ends_with('.') && text.matches(". ").count() == 0, "{text}");
        }
    }

    fn capitalised(word: &str) -> String {
        let mut letters = word.chars();
        letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).collect()
    }
}
