//! The lists of the load balancer.

section! {
    /// Defines a target (backend server) of the load balancer. There can be 512 targets, and a
    /// plain VPN gateway needs none. See [load balancing](services.md).
    target => name: "target", is_list: true, scope: Cluster;

    /// The name of the target in commands, logs and metrics.
    NAME => name: "name", kind: Text, values: "", default: Required, content: Public,
        access: Neutral, omission: Harmless, change: Immediate;

    /// The target's own address, on the inside network or behind `inside_gateway`.
    ADDRESS => name: "address", kind: Text, values: "IP address", default: Required,
        content: Public, access: Destinations, omission: Harmless, change: Immediate;

    /// The target's relative share of new flows.
    WEIGHT => name: "weight", kind: Integer(1, 100), values: "", default: Number(1),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Sends fewer new flows to the target while it is busy. It requires the `holdfast-target`
    /// agent.
    WEIGHT_BY_LOAD => name: "weight_by_load", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// With `"clear"`, decrypted packets are forwarded to the target's MAC address. With `"gue"`,
    /// they are GUE-encapsulated and authenticated, which requires the `holdfast-target` agent.
    /// With `"nat"`, they go from a NAT address to the target's own address, so the target needs no
    /// preparation. Targets behind a router need `"gue"` or `"nat"`, and those on a member's host
    /// need `"gue"`.
    DELIVERY => name: "delivery", kind: Keyword(&["clear", "gue", "nat"]), values: "",
        default: Word("clear"), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// The ID of the member on whose host this target runs. That member needs a `[local]` section.
    MEMBER => name: "member", kind: Integer(1, 4_294_967_295), values: "", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// An active health check that the members run: `"tcp:80"`, `"http:80/health"`,
    /// `"https:443/health"`, `"tls:443/www.example.org"`, `"dns:53/www.example.org"` or
    /// `"udp:514"`. It requires an IPv4 target and, on a DPDK port, `inside.address` and
    /// `inside.kernel`.
    CHECK => name: "check", kind: Text, values: "", default: Derived("ARP only"), content: Public,
        access: Neutral, omission: Harmless, change: Immediate;

    /// The name that an `http` or `https` check sends as `Host` and as the TLS server name (SNI), or
    /// the server name of a `tls` check that has no name of its own, such as `"tls:443"`.
    CHECK_HOST => name: "check_host", kind: Text, values: "host name",
        default: Derived("the target's address"), content: Public, access: Neutral,
        omission: Harmless, change: Immediate;

    /// The status codes with which an `http` or `https` check passes, as in `"200-299,401"`.
    CHECK_STATUS => name: "check_status", kind: Text, values: "codes and ranges from 200 to 599",
        default: Word("200-399"), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// Case-sensitive text that an `http` or `https` check must find in the first 64 KiB of the
    /// body.
    CHECK_TEXT => name: "check_text", kind: Text, values: "at most 256 bytes", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The time limit for a whole check, including connecting.
    CHECK_TIMEOUT_MS => name: "check_timeout_ms", kind: Integer(100, 60_000), values: "",
        default: Derived("1 s of silence, or 2 s after connecting"), content: Public,
        access: Neutral, omission: Harmless, change: Immediate;

    /// The pause between two checks. The first few checks after a start or a change pause for at
    /// most a second.
    CHECK_INTERVAL_MS => name: "check_interval_ms", kind: Integer(100, 300_000), values: "",
        default: Number(1_000), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// The number of failed checks in a row that make a target unhealthy.
    CHECK_FALL => name: "check_fall", kind: Integer(1, 100), values: "", default: Number(3),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The number of passed checks in a row that make a target healthy again.
    CHECK_RISE => name: "check_rise", kind: Integer(1, 100), values: "", default: Number(2),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Existing flows wait this many seconds for an unresponsive target before they move to another
    /// target.
    GRACE_PERIOD_S => name: "grace_period_s", kind: Integer(0, 3_600), values: "",
        default: Number(30), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// A target that comes up reaches its full share of new flows gradually, over this many
    /// seconds.
    SLOW_START_S => name: "slow_start_s", kind: Integer(0, 3_600), values: "", default: Number(0),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Gives the target flows of the default service: the traffic to `addresses.service` that no
    /// named service matches.
    DEFAULT_SERVICE => name: "default_service", kind: Boolean, values: "",
        default: Sampled("true unless a named service lists the target", "false"), content: Public,
        access: Destinations, omission: Widens, change: Immediate;
}

section! {
    /// Defines a named service, whose addresses and ports are load-balanced across its own targets.
    /// There can be 1024 services, with 4096 entries in their `targets` together. See
    /// [services](services.md).
    service => name: "service", is_list: true, scope: Cluster;

    /// The name of the service in access rules, commands and metrics. `"default"` is reserved for
    /// the default service.
    NAME => name: "name", kind: Text,
        values: "at most 63 letters, digits, hyphens, underscores and dots", default: Required,
        content: Public, access: Destinations, omission: Harmless, change: Immediate;

    /// The addresses at which peers reach the service. An IPv6 address requires
    /// `addresses.inside_ipv6`.
    ADDRESSES => name: "addresses", kind: Texts, values: "at most 64 IP addresses",
        default: Sampled("the addresses in addresses.service", r#"["198.51.100.100"]"#),
        content: Public, access: Destinations, omission: Widens, change: Review;

    /// The IP protocols, as numbers or as the names `"tcp"`, `"udp"`, `"icmp"`, `"icmpv6"`,
    /// `"sctp"`, `"gre"`, `"esp"` and `"ah"`. `"icmp"` includes ICMPv6.
    PROTOCOLS => name: "protocols", kind: List, values: "at most 64",
        default: Derived("all, or TCP and UDP if ports is set"), content: Public,
        access: Destinations, omission: Widens, change: Immediate;

    /// The TCP or UDP ports and port ranges, as in `[443, "8000-8010"]`. A service with ports takes
    /// precedence over one with only protocols, which takes precedence over one with neither. Any
    /// other overlap is an error.
    PORTS => name: "ports", kind: List, values: "at most 64", default: Derived("all"),
        content: Public, access: Destinations, omission: Widens, change: Immediate;

    /// The port on which the targets listen. It requires a single port in `ports`, and no other
    /// service may use it at the same address, unless all their targets have NAT delivery.
    TARGET_PORT => name: "target_port", kind: Integer(1, 65_535), values: "",
        default: Derived("the port that the peer used"), content: Public, access: Destinations,
        omission: Harmless, change: Immediate;

    /// The targets, each as a name or as a table such as
    /// `{ name = "web2", weight = 3, backup = true }`. The weight, from 1 to 100, defaults to the
    /// target's. A backup gets flows only while no other target of the service is healthy.
    TARGETS => name: "targets", kind: List, values: "", default: Required, content: Public,
        access: Destinations, omission: Harmless, change: Immediate;

    /// The health check for this service, in the form of `check` in `[[target]]`. A target that
    /// fails it stays in its other services.
    CHECK => name: "check", kind: Text, values: "", default: Unset, content: Public,
        access: Neutral, omission: Harmless, change: Immediate;

    /// The host name for this service's check, like `check_host` in `[[target]]`.
    CHECK_HOST => name: "check_host", kind: Text, values: "host name",
        default: Derived("the target's address"), content: Public, access: Neutral,
        omission: Harmless, change: Immediate;

    /// The status codes with which an `http` or `https` check passes, as in `"200-299,401"`.
    CHECK_STATUS => name: "check_status", kind: Text, values: "codes and ranges from 200 to 599",
        default: Word("200-399"), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// Case-sensitive text that an `http` or `https` check must find in the first 64 KiB of the
    /// body.
    CHECK_TEXT => name: "check_text", kind: Text, values: "at most 256 bytes", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The time limit for a whole check, including connecting.
    CHECK_TIMEOUT_MS => name: "check_timeout_ms", kind: Integer(100, 60_000), values: "",
        default: Derived("1 s of silence, or 2 s after connecting"), content: Public,
        access: Neutral, omission: Harmless, change: Immediate;

    /// The pause between two checks. The first few checks after a start or a change pause for at
    /// most a second.
    CHECK_INTERVAL_MS => name: "check_interval_ms", kind: Integer(100, 300_000), values: "",
        default: Number(1_000), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// The number of failed checks in a row that make a target unhealthy.
    CHECK_FALL => name: "check_fall", kind: Integer(1, 100), values: "", default: Number(3),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The number of passed checks in a row that make a target healthy again.
    CHECK_RISE => name: "check_rise", kind: Integer(1, 100), values: "", default: Number(2),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Sends new flows to all reachable targets while every target fails its check. With `false`, a
    /// target also gets no flows before its first pass.
    FAIL_OPEN => name: "fail_open", kind: Boolean, values: "", default: Derived("tunnel.fail_open"),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The number of healthy, undrained targets that the service needs. While it has them,
    /// `holdfast status` does not report targets that fail the service's check.
    MIN_HEALTHY => name: "min_healthy", kind: Integer(0, 512), values: "",
        default: Derived("all targets"), content: Public, access: Neutral, omission: Harmless,
        change: Immediate;

    /// Resets the connections of an unhealthy target: at once if another target is healthy, and
    /// otherwise after `grace_period_s`, but never while the service is failing open. Targets that
    /// failed together get 5 s to recover together.
    RESET_ON_FAILURE => name: "reset_on_failure", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// Keeps new flows away from a target that ignores or resets TCP handshakes while other targets
    /// accept them. At most half of the targets are avoided.
    AVOID_SILENT_TARGETS => name: "avoid_silent_targets", kind: Boolean, values: "",
        default: Derived("`true`, except with shards"), content: Public, access: Neutral,
        omission: Harmless, change: Immediate;

    /// Sets the session affinity (sticky sessions) of this service.
    AFFINITY => name: "affinity", kind: Keyword(&["flow", "peer", "identity"]), values: "",
        default: Sampled("tunnel.affinity", r#""flow""#), content: Public, access: Neutral,
        omission: Harmless, change: Immediate;

    /// The prefixes from which [direct clients](services.md#serve-clients-outside-the-vpn) reach the
    /// service's TCP ports without a tunnel or a login. Access rules do not apply to these clients.
    /// It requires `ports`. With NAT delivery, each prefix must be an IPv4 /8 or narrower.
    DIRECT_FROM => name: "direct_from", kind: Texts, values: "at most 64 prefixes", default: Empty,
        content: Public, access: Neutral, omission: Harmless, change: Immediate;

    /// The source address of the direct clients' connections to targets with NAT delivery. Such
    /// targets require it. Services can share the address with each other, but not with the peers.
    DIRECT_NAT => name: "direct_nat", kind: Text, values: "an unused IPv4 address", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Immediate;
}
