//! The cluster-wide sections that apply to all peers.

section! {
    /// Configures failback (preemption) after a failover. See [failover](failover.md).
    takeover => name: "takeover", is_list: false, scope: Cluster;

    /// Decides when a preferred member that is healthy again becomes the owner: never, once the
    /// cluster is idle, or as soon as the hold-down time has passed.
    TAKEBACK => name: "takeback", kind: Keyword(&["never", "idle", "now"]), values: "",
        default: Word("never"), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// Failback waits until the preferred member has been healthy, and the current owner has been
    /// the owner, for this many seconds.
    HOLD_DOWN_S => name: "hold_down_s", kind: Integer(1, 86_400), values: "", default: Number(60),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The cluster counts as idle after this many seconds without a packet.
    IDLE_S => name: "idle_s", kind: Integer(1, 86_400), values: "", default: Number(10),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;
}

section! {
    /// Sets the floating addresses, which move to the new owner in a failover, and their networks.
    /// The section is required. See [networks](networks.md).
    addresses => name: "addresses", is_list: false, scope: Cluster;

    /// The common address (cluster VIP) that peers connect to. It must be within `outside_prefix`
    /// if ARP moves it. Without `inside`, it changes without a restart, and a single machine
    /// may use its own address, written as [`"machine"`](networks.md#following-the-machine).
    COMMON => name: "common", kind: Text, values: "IPv4 address", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The means by which the floating addresses move: gratuitous ARP and ND, a
    /// [hook](networks.md#clouds) that calls the network's API, or a
    /// [load balancer](cloud.md#azure-and-google-cloud) that probes the members. `"probe"` needs one
    /// network on a shared interface, excludes `common_ipv6`, and makes IPv4 peers use NAT traversal.
    /// Without `inside`, the option changes without a restart.
    MOVED_BY => name: "moved_by", kind: Keyword(&["arp", "hook", "probe"]), values: "",
        default: Word("arp"), content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The TCP port on which full members answer a load balancer's HTTP probes for `/owner`, at their
    /// own and the floating IPv4 addresses. The owner returns 200, and a standby 503. The port is
    /// open only if `moved_by` is `"probe"`. `/internal` gives the same answers to other load balancers
    /// and to monitors, whose requests must not hide that the probes for `/owner` have stopped.
    PROBE_PORT => name: "probe_port", kind: Integer(1_024, 65_535), values: "",
        default: Number(7_002), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// The common address (cluster VIP) for peers that connect over IPv6. It requires
    /// `outside_prefix_ipv6`.
    COMMON_IPV6 => name: "common_ipv6", kind: Text, values: "IPv6 address", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// Additional common addresses (VIPs), IPv4 or IPv6. An address in another network has its own
    /// prefix and router, as in `"203.0.113.100/24 via 203.0.113.1"`.
    FURTHER_COMMON => name: "further_common", kind: Texts, values: "at most 32", default: Empty,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The directly connected network on the outside, which faces the peers. With one network on a
    /// shared interface, omit it to use the machine's network and default router.
    OUTSIDE_PREFIX => name: "outside_prefix", kind: Text, values: "IPv4 prefix",
        default: RequiredIf("with inside or a DPDK device"), content: Public, access: Neutral,
        omission: Harmless, change: Restart;

    /// The default gateway (router) for peers that are not on the outside network.
    OUTSIDE_GATEWAY => name: "outside_gateway", kind: Text, values: "IPv4 address", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The directly connected IPv6 network on the outside.
    OUTSIDE_PREFIX_IPV6 => name: "outside_prefix_ipv6", kind: Text, values: "IPv6 prefix",
        default: Unset, content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The IPv6 router on the outside. It may be a link-local address.
    OUTSIDE_GATEWAY_IPV6 => name: "outside_gateway_ipv6", kind: Text, values: "IPv6 address",
        default: Unset, content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The floating address on the inside network. Targets use it as the next hop for replies to
    /// peers. Omit it to use [one network for both sides](networks.md#one-network-for-both-sides).
    INSIDE => name: "inside", kind: Text, values: "IPv4 address",
        default: RequiredIf("with inside_prefix"), content: Public, access: Destinations,
        omission: Harmless, change: Restart;

    /// The floating IPv6 address on the inside network. IPv6 inside the tunnels requires this
    /// option and an IPv6 address in `service`.
    INSIDE_IPV6 => name: "inside_ipv6", kind: Text, values: "IPv6 address", default: Unset,
        content: Public, access: Destinations, omission: Harmless, change: Restart;

    /// Lets tunnels carry IPv6 without `inside_ipv6`, and answers those packets with an ICMPv6
    /// error. A full tunnel then keeps a client's IPv6 traffic from bypassing it.
    REJECT_IPV6 => name: "reject_ipv6", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The directly connected network on the inside, which faces the targets. Without `inside`,
    /// omit this option and `inside_gateway` too.
    INSIDE_PREFIX => name: "inside_prefix", kind: Text, values: "IPv4 prefix",
        default: RequiredIf("with inside"), content: Public, access: Destinations,
        omission: Harmless, change: Restart;

    /// The directly connected IPv6 network on the inside. IPv6 targets outside this prefix are
    /// reached through the router.
    INSIDE_PREFIX_IPV6 => name: "inside_prefix_ipv6", kind: Text, values: "IPv6 prefix",
        default: Derived("every IPv6 target is on-link"), content: Public, access: Destinations,
        omission: Harmless, change: Restart;

    /// The router on the inside network. It leads to targets in other networks, and receives tunnel
    /// traffic for all other destinations, such as the internet traffic of full-tunnel clients.
    INSIDE_GATEWAY => name: "inside_gateway", kind: Text, values: "IPv4 address", default: Unset,
        content: Public, access: Destinations, omission: Harmless, change: Restart;

    /// The IPv6 router on the inside network, which may be a link-local address. It requires
    /// `inside_prefix_ipv6`. See [IPv6 routes](access.md#ipv6-routes).
    INSIDE_GATEWAY_IPV6 => name: "inside_gateway_ipv6", kind: Text, values: "IPv6 address",
        default: Derived("a shared interface's IPv6 default router, otherwise the IPv4 router"),
        content: Public, access: Destinations, omission: Harmless, change: Restart;

    /// Lets peers reach the hosts on the inside network, such as a DNS server. This includes the
    /// targets' own addresses, but not those of the members.
    INSIDE_HOSTS => name: "inside_hosts", kind: Boolean, values: "",
        default: Sampled("true if inside_gateway or inside_gateway_ipv6 is set or inside is not, otherwise false",
            "false"), content: Public, access: Destinations, omission: Widens,
        change: Restart;

    /// The service addresses that peers reach inside the tunnels. Their traffic is load-balanced
    /// across the targets. Phones and Windows need an address other than the common address.
    SERVICE => name: "service", kind: Texts, values: "at most 32 IP addresses",
        default: Sampled("the common address, or none without inside", r#"["198.51.100.100"]"#),
        content: Public, access: Destinations, omission: Harmless, change: Review;

    /// Port translations. With `"443 -> 8443"`, peers connect to port 443 and targets listen on
    /// port 8443. `"203.0.113.8:443 -> 8443"` applies to one service address.
    MAPPED_PORTS => name: "mapped_ports", kind: Texts, values: "at most 64", default: Empty,
        content: Public, access: Destinations, omission: Harmless, change: Immediate;

    /// Gives the floating addresses the virtual MAC address of this VRRP router ID, so that their
    /// MAC address stays the same in a failover.
    VIRTUAL_ROUTER_ID => name: "virtual_router_id", kind: Integer(1, 255), values: "",
        default: Unset, content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// Checks that no other host has a floating address. Turn this off if an ARP proxy answers for
    /// unused addresses. See [address conflicts](failover.md#address-conflicts).
    CONFLICT_PROBES => name: "conflict_probes", kind: Boolean, values: "", default: Flag(true),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Lets the owner [test](monitor.md#path-tests) whether the router and the pools' DNS servers
    /// answer the addresses that peers use, and [probe the targets](targets.md#probes).
    PATH_TESTS => name: "path_tests", kind: Boolean, values: "", default: Flag(true),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Further hosts that the path tests ping, for example on the internet.
    PATH_TEST_HOSTS => name: "path_test_hosts", kind: Texts, values: "at most 8 IP addresses",
        default: Empty, content: Public, access: Neutral, omission: Harmless, change: Immediate;
}

section! {
    /// Divides the peers among several clusters on the same machines, so that every machine carries
    /// traffic. Shards are experimental. Adding the section or changing a shard's addresses needs a
    /// rolling restart; adding further shards does not. See [shards](shards.md).
    shards => name: "shards", is_list: false, scope: Cluster;

    /// The address of each shard within `outside_prefix`. These addresses are the next hops of the
    /// router's ECMP route.
    OUTSIDE => name: "outside", kind: Texts, values: "1 to 32 IPv4 addresses", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The address of each shard within `inside_prefix`, through which targets reach that shard's
    /// peers. The first must be `addresses.inside`.
    INSIDE => name: "inside", kind: Texts, values: "one IPv4 address for each shard",
        default: Required, content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The outside IPv6 address of each shard. It is required if `addresses.common_ipv6` is set.
    OUTSIDE_IPV6 => name: "outside_ipv6", kind: Texts, values: "one IPv6 address for each shard",
        default: Unset, content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The inside IPv6 address of each shard. It is required if `addresses.inside_ipv6` is set, and
    /// must begin with that address.
    INSIDE_IPV6 => name: "inside_ipv6", kind: Texts, values: "one IPv6 address for each shard",
        default: Unset, content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Keeps a new peer in the shard to which the router sends it. Otherwise a hash of the peer's
    /// address selects the shard.
    ECMP => name: "ecmp", kind: Boolean, values: "", default: Flag(false), content: Public,
        access: Neutral, omission: Harmless, change: Immediate;
}

section! {
    /// Sets the IKEv2 options that apply to all connections.
    ike => name: "ike", is_list: false, scope: Cluster;

    /// The gateway's IKE identity (`leftid` in strongSwan). With a list, a peer that asks for one
    /// of the identities gets it, and other peers get the first. A connection can have its own
    /// `local_id`, which needs no restart.
    LOCAL_ID => name: "local_id", kind: TextOrTexts,
        values: "IP address, FQDN, email address or DN",
        default: Sampled("the common addresses", r#""198.51.100.100""#), content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// The UDP port for NAT traversal (NAT-T). Another value closes port 4500, which most peers
    /// always use. See [peers](peers.md).
    NAT_TRAVERSAL_PORT => name: "nat_traversal_port", kind: Integer(1, 65_535),
        values: "except 500", default: Number(4_500), content: Public, access: Neutral,
        omission: Harmless, change: Restart;

    /// With `true`, the readable passwords that earlier releases stored are also replaced with their
    /// [NT hashes](security.md#password-hashes). With `false`, new passwords are stored readable, and
    /// backups, exports and profiles contain them. No value brings a hashed password back.
    HASH_PASSWORDS => name: "hash_passwords", kind: Boolean, values: "",
        default: Derived("new and changed passwords are hashed"), content: Public, access: Neutral,
        omission: Harmless, change: Immediate;
}

section! {
    /// Controls how packets are handled where the tunnels end.
    tunnel => name: "tunnel", is_list: false, scope: Cluster;

    /// The DSCP (QoS marking) of the outer header: a fixed value, or a copy of the inner packet's
    /// value.
    DSCP => name: "dscp", kind: IntegerOr(0, 63, "copy"), values: "", default: Word("copy"),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Propagates explicit congestion notification (ECN) through the tunnel, as in RFC 6040.
    ECN => name: "ecn", kind: Boolean, values: "", default: Flag(true), content: Public,
        access: Neutral, omission: Harmless, change: Immediate;

    /// The DF bit of the outer IPv4 header, which controls fragmentation and path MTU discovery.
    DONT_FRAGMENT => name: "dont_fragment", kind: Keyword(&["copy", "set", "clear"]), values: "",
        default: Word("copy"), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// The flow label of the outer IPv6 header: one label per SA, a copy of the inner label, or
    /// zero.
    FLOW_LABEL => name: "flow_label", kind: Keyword(&["sa", "copy", "zero"]), values: "",
        default: Word("sa"), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// Enables TCP MSS clamping, so that TCP segments fit into the tunnel's MTU.
    CLAMP_MSS => name: "clamp_mss", kind: Boolean, values: "", default: Flag(true), content: Public,
        access: Neutral, omission: Harmless, change: Immediate;

    /// Completes the checksums that senders on a virtual network left to checksum offload.
    FINISH_CHECKSUMS => name: "finish_checksums", kind: Boolean, values: "",
        default: Sampled("true if a port is a kernel interface or the file has a local section",
            "true"), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// Sets the session affinity (sticky sessions) of the load balancer. `"flow"` places each flow
    /// separately. `"peer"` keeps all flows of one inner address on one target, and `"identity"`
    /// all flows of one IKE identity or user.
    AFFINITY => name: "affinity", kind: Keyword(&["flow", "peer", "identity"]), values: "",
        default: Word("flow"), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// If every target fails its health check, sends new flows to all reachable targets instead of
    /// dropping them. `holdfast cluster new` enables it.
    FAIL_OPEN => name: "fail_open", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Sends a peer's packets for a pool or another site to the inside router, unencrypted, unless
    /// `forward_to_peers` forwards them. By default they are dropped. See
    /// [traffic between peers](access.md#traffic-between-peers).
    PEERS_VIA_ROUTER => name: "peers_via_router", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Lets any host send to the own addresses of peers that have `source_nat`, unless their
    /// connection has `allow_both_ways`. See [source NAT](access.md#source-nat).
    ALLOW_NAT_BYPASS => name: "allow_nat_bypass", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;
}

section! {
    /// Sets the addresses and ports for `source_nat` and for targets with `delivery = "nat"`.
    nat => name: "nat", is_list: false, scope: Cluster;

    /// The addresses to which peers are translated (masquerading). They move with the owner, which
    /// answers ARP for them. Route addresses outside the inside network to the inside address. If
    /// `addresses.moved_by` is `"probe"`, the default is the owner's own address.
    ADDRESSES => name: "addresses", kind: Texts, values: "1 to 32 IPv4 addresses",
        default: Derived("the inside address"), content: Public, access: Neutral,
        omission: Harmless, change: Immediate;

    /// On a shared interface, lets peers reach the networks to which the owner's machine has routes,
    /// such as a second NIC or containers. `holdfast init` enables it. See
    /// [networks](networks.md#reaching-the-machines-other-networks).
    MACHINE_NETWORKS => name: "machine_networks", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Destinations, omission: Harmless, change: Immediate;

    /// The ports and ICMP identifiers that are used if a NAT address is a machine's own address.
    /// Ports that the machine uses are skipped. `holdfast init` sets `"10000-29999"`.
    HOST_PORTS => name: "host_ports", kind: Text, values: "at least 128 ports, from 1024 up",
        default: Word("61000-65535"), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;
}

section! {
    /// Configures the BGP speaker for connections with `routing = "bgp"` and for inside neighbours.
    /// See [routing](routing.md).
    bgp => name: "bgp", is_list: false, scope: Cluster;

    /// The gateway's autonomous system (AS) number.
    ASN => name: "asn", kind: Integer(1, 4_294_967_294), values: "except 23456", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The BGP identifier.
    ROUTER_ID => name: "router_id", kind: Text, values: "IPv4 address",
        default: Sampled("the common address", r#""198.51.100.100""#), content: Public,
        access: Neutral, omission: Harmless, change: Immediate;
}

section! {
    /// Defines an inside router to which the gateway announces learned routes, the networks of
    /// established tunnels and pools (reverse route injection). There can be 8 neighbours. See
    /// [routing](routing.md).
    inside_neighbor => name: "inside_neighbor", is_list: true, scope: Cluster;

    /// The name of the neighbour in commands, logs and metrics.
    NAME => name: "name", kind: Text, values: "", default: Required, content: Public,
        access: Neutral, omission: Harmless, change: Immediate;

    /// The router's address on the inside network. The router peers with the floating inside
    /// address.
    ADDRESS => name: "address", kind: Text, values: "IP address", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The router's AS number, which must differ from `bgp.asn`. With `"external"`, any other
    /// number is accepted.
    REMOTE_ASN => name: "remote_asn", kind: IntegerOr(1, 4_294_967_294, "external"), values: "",
        default: Required, content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The password for TCP MD5 signatures, inline.
    PASSWORD => name: "password", kind: Text, values: "at most 80 bytes", default: Unset,
        content: Secret, access: Neutral, omission: Harmless, change: Immediate;

    /// The file with the password on a single line.
    PASSWORD_FILE => name: "password_file", kind: Text, values: "", default: Unset,
        content: FileOf(PASSWORD), access: Neutral, omission: Harmless, change: Immediate;

    /// The number of extra copies of `bgp.asn` in the AS path of the announced routes. They make
    /// the router prefer another path, such as a second cluster.
    AS_PATH_PREPEND => name: "as_path_prepend", kind: Integer(0, 16), values: "",
        default: Number(0), content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The proposed BGP hold time. The lower of the two sides' values is used.
    HOLD_TIME_S => name: "hold_time_s", kind: Integer(3, 65_535), values: "", default: Number(30),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;
}
