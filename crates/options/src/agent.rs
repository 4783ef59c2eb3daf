//! The options of `holdfast-target`.

use crate::Section;
pub use crate::daemon::log;

/// All sections, in the order of the reference page.
pub static SECTIONS: &[&Section] = &[
    target::SECTION,
    cluster::SECTION,
    cluster_member::SECTION,
    network::SECTION,
    gue::SECTION,
    health::SECTION,
    local::SECTION,
    log::SECTION,
];

section! {
    /// Identifies this target (backend server). The section is required.
    target => name: "target", is_list: false, scope: Local;

    /// The name of this target. It must match a `[[target]]` entry of the cluster and the agent's
    /// certificate.
    NAME => name: "name", kind: Text, values: "", default: Required, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// The file in which the agent publishes its state for `holdfast-target status`. The agent
    /// remembers the members beside this file, or in `/var/lib/holdfast-target` if this file is in
    /// `/run`.
    STATE => name: "state", kind: Text, values: "",
        default: Word("/run/holdfast-target/state.json"), content: Path, access: Neutral,
        omission: Harmless, change: Restart;
}

section! {
    /// Sets the TLS files with which the agent and the members authenticate each other. The section
    /// is required. SIGHUP reads the files again without a restart.
    cluster => name: "cluster", is_list: false, scope: Local;

    /// The certificate of the cluster's own CA.
    CA => name: "ca", kind: Text, values: "", default: Required, content: Path, access: Neutral,
        omission: Harmless, change: Restart;

    /// This target's certificate, from `holdfast target certificate`.
    CERTIFICATE => name: "certificate", kind: Text, values: "", default: Required, content: Path,
        access: Neutral, omission: Harmless, change: Restart;

    /// The private key of that certificate.
    KEY => name: "key", kind: Text, values: "", default: Required, content: Path, access: Neutral,
        omission: Harmless, change: Restart;
}

section! {
    /// Says how to find the cluster: 1 to 7 entries. One current member is enough, because the
    /// agent learns the others and remembers them.
    cluster_member => name: "cluster.member", is_list: true, scope: Local;

    /// The ID of the member.
    ID => name: "id", kind: Integer(1, 4_294_967_295), values: "", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The value of `targets.listen` on that member.
    ADDRESS => name: "address", kind: Text, values: "IP address and port", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;
}

section! {
    /// Describes this host's side of the inside network. The section is required.
    network => name: "network", is_list: false, scope: Local;

    /// The NIC that leads to the members.
    INTERFACE => name: "interface", kind: Text, values: "interface name", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The cluster's inside address (`addresses.inside`), to which replies are sent.
    INSIDE => name: "inside", kind: Text, values: "IPv4 address", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The cluster's IPv6 inside address. It requires IPv6 entries in `service` and `protected`.
    INSIDE_IPV6 => name: "inside_ipv6", kind: Text, values: "IPv6 address", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// This host's router, if the inside address is in another network.
    GATEWAY => name: "gateway", kind: Text, values: "IPv4 address", default: Unset, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// This host's IPv6 router. With `inside_ipv6`, set both gateways or neither.
    GATEWAY_IPV6 => name: "gateway_ipv6", kind: Text, values: "IPv6 address", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The service addresses (VIPs) that this host serves on its loopback interface.
    SERVICE => name: "service", kind: Texts, values: "IP addresses", default: Required,
        content: Public, access: Destinations, omission: Harmless, change: Restart;

    /// The peers' networks inside the tunnels, whose packets must come through the cluster.
    PROTECTED => name: "protected", kind: Texts, values: "IPv4 and IPv6 prefixes",
        default: Required, content: Public, access: Destinations, omission: Harmless,
        change: Restart;

    /// With `true`, the agent adds the cluster's pools and remote networks to `protected`, and drops
    /// those that the cluster removes. It learns up to 16384 prefixes, but none that is wider than a
    /// /8 or overlaps a member, the next hop, a DNS server or a route through another interface.
    /// `holdfast-target join` enables it.
    LEARN_NETWORKS => name: "learn_networks", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Destinations, omission: Harmless, change: Restart;
}

section! {
    /// Receives GUE-encapsulated and authenticated packets, for a target with `delivery = "gue"`.
    /// Omit the section to receive unencapsulated packets.
    gue => name: "gue", is_list: false, scope: Local;

    /// With `true`, packets from the protected networks are dropped unless they arrive in
    /// authenticated GUE. With `false`, the section has no effect.
    REQUIRE => name: "require", kind: Boolean, values: "", default: Required, content: Public,
        access: Destinations, omission: Harmless, change: Restart;

    /// This host's own address, at which GUE packets arrive.
    ADDRESS => name: "address", kind: Text, values: "IP address", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The name of the TUN device that the agent creates for decapsulated packets.
    DEVICE => name: "device", kind: Text, values: "interface name", default: Word("holdfast0"),
        content: Public, access: Neutral, omission: Harmless, change: Restart;
}

section! {
    /// Configures the agent's health checks. While any check fails, the target gets no new flows.
    health => name: "health", is_list: false, scope: Local;

    /// The addresses that must accept a TCP handshake.
    TCP => name: "tcp", kind: Texts, values: "at most 16 IP addresses with ports", default: Empty,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The pause between two rounds of health checks, in milliseconds.
    INTERVAL_MS => name: "interval_ms", kind: Integer(100, 60_000), values: "",
        default: Number(1_000), content: Public, access: Neutral, omission: Harmless,
        change: Restart;
}

section! {
    /// Connects the agent to a member that runs on the same host. Set the section only if there is
    /// such a member.
    local => name: "local", is_list: false, scope: Local;

    /// The ID of the member on this host.
    MEMBER => name: "member", kind: Integer(1, 4_294_967_295), values: "", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The interface through which that member delivers packets while it is the owner: its
    /// `local.interface`.
    DEVICE => name: "device", kind: Text, values: "interface name", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;
}
