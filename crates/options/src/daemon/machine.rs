//! The sections that apply to one machine.

section! {
    /// Identifies this member (cluster node). The section is required.
    member => name: "member", is_list: false, scope: Local;

    /// The ID of this member. It must match one `[[cluster.member]]` entry and the member's
    /// certificate.
    ID => name: "id", kind: Integer(1, 4_294_967_295), values: "", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// A full member can become the owner (active node). A witness only votes for the quorum, and
    /// its file has only `[member]`, `[cluster]` and `[log]`.
    ROLE => name: "role", kind: Keyword(&["full", "witness"]), values: "", default: Word("full"),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The directory that stores the replicated log and its encryption key. Give it mode 0700.
    DATA_DIR => name: "data_dir", kind: Text, values: "", default: Required, content: Path,
        access: Neutral, omission: Harmless, change: Restart;

    /// The Unix control socket that the `holdfast` command connects to.
    SOCKET => name: "socket", kind: Text, values: "at most 107 bytes",
        default: Word("/run/holdfast/holdfast.sock"), content: Path, access: Neutral,
        omission: Harmless, change: Restart;

    /// The Unix group whose users may run every command, including commands that export keys.
    SOCKET_GROUP => name: "socket_group", kind: Text, values: "group name or ID",
        default: Derived("the group holdfast, if it exists"), content: Public, access: Neutral,
        omission: Harmless, change: Restart;

    /// The Unix group whose users have read-only access. They cannot see keys or capture packets.
    READ_GROUP => name: "read_group", kind: Text, values: "group name or ID",
        default: Derived("the group holdfast-read, if it exists"), content: Public, access: Neutral,
        omission: Harmless, change: Restart;
}

section! {
    /// Configures how the members reach and authenticate each other. The section is required.
    cluster => name: "cluster", is_list: false, scope: Local;

    /// Sets how quickly a failed owner is detected, and so the failover time. Use `"relaxed"` on
    /// busy hosts and `"brisk"` with isolated cores. All members need the same value.
    TIMING => name: "timing", kind: Keyword(&["default", "relaxed", "brisk"]), values: "",
        default: Word("default"), content: Public, access: Neutral, omission: Harmless,
        change: Restart;

    /// Set this on a member that joins a running cluster through `holdfast cluster add`. It matters
    /// only at the member's first start.
    JOIN => name: "join", kind: Boolean, values: "", default: Flag(false), content: Public,
        access: Neutral, omission: Harmless, change: FirstStart;

    /// Keeps the cluster's feature level from rising above this value, so that a rolling upgrade
    /// can still be rolled back. Setting it on one member is enough.
    FEATURE_LEVEL_MAX => name: "feature_level_max", kind: Integer(35, 65_535), values: "",
        default: Derived("no limit"), content: Public, access: Neutral, omission: Harmless,
        change: Restart;

    /// With `"by itself"`, an upgrade becomes final once every member runs the new release. With
    /// `"by hand"`, it can be rolled back until you run `holdfast cluster finalize`.
    FINALIZE => name: "finalize", kind: Keyword(&["by itself", "by hand"]), values: "",
        default: Word("by itself"), content: Public, access: Neutral, omission: Harmless,
        change: Restart;

    /// The certificate of the cluster's own CA, which authenticates members and agents to each
    /// other with TLS.
    CA => name: "ca", kind: Text, values: "", default: Required, content: Path, access: Neutral,
        omission: Harmless, change: Restart;

    /// This member's TLS certificate. `holdfast config reload` reads the three files again without
    /// a restart.
    CERTIFICATE => name: "certificate", kind: Text, values: "", default: Required, content: Path,
        access: Neutral, omission: Harmless, change: Restart;

    /// The private key of this member's TLS certificate.
    KEY => name: "key", kind: Text, values: "", default: Required, content: Path, access: Neutral,
        omission: Harmless, change: Restart;
}

section! {
    /// Lists this member and others: 1 to 7 entries. A new cluster needs every member here.
    /// Afterwards the replicated log decides who the members are, and the other entries only say
    /// how to find them.
    cluster_member => name: "cluster.member", is_list: true, scope: Local;

    /// The ID of the member.
    ID => name: "id", kind: Integer(1, 4_294_967_295), values: "", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The address and TCP port on which the member listens for heartbeats and state
    /// synchronization from the other members. In this member's entry, `"machine:7000"` uses the
    /// address of a shared outside interface.
    ADDRESS => name: "address", kind: Text, values: "IP address and port", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// A redundant cluster link in a separate network. The members use both links, and either one
    /// may fail.
    SECOND_ADDRESS => name: "second_address", kind: Text, values: "IP address and port",
        default: Unset, content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The role of the member. It must match `role` in that member's `[member]` section.
    ROLE => name: "role", kind: Keyword(&["full", "witness"]), values: "", default: Word("full"),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The priority for becoming the owner in a switchover or failback. The highest value is
    /// preferred, and the lowest ID wins a tie. The election after a failure ignores it.
    PREFERENCE => name: "preference", kind: Integer(0, 255), values: "", default: Number(0),
        content: Public, access: Neutral, omission: Harmless, change: Restart;
}

section! {
    /// Gives one further shard (experimental) its devices on this machine. Shard 0 uses
    /// `[outside]`, `[inside]` and `[dpdk]`, and the other shards inherit the remaining options of
    /// these sections, except `address_ipv6` and `devices`. On a witness, an entry has only
    /// `number`.
    shard => name: "shard", is_list: true, scope: Local;

    /// The number N of the shard. The shard adds 10 × N to the cluster ports, N to
    /// `virtual_router_id`, `/shard-N` to `data_dir`, and `-shard-N` to the directory of the
    /// control socket.
    NUMBER => name: "number", kind: Integer(1, 31), values: "", default: Required, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// The shard's DPDK port towards the peers.
    OUTSIDE_DEVICE => name: "outside_device", kind: Text,
        values: "PCI address, port name or virtual device", default: Required, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// The shard's DPDK port towards the targets.
    INSIDE_DEVICE => name: "inside_device", kind: Text,
        values: "PCI address, port name or virtual device", default: Required, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// The CPU of each of the shard's workers. An empty list means no pinning.
    CPUS => name: "cpus", kind: Integers(0, 1_023), values: "", default: Empty, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// This member's own address on the shard's outside port.
    OUTSIDE_ADDRESS => name: "outside_address", kind: Text, values: "IPv4 address", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// This member's own address on the shard's inside port.
    INSIDE_ADDRESS => name: "inside_address", kind: Text, values: "IPv4 address", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Restart;
}

section! {
    /// Configures the NIC that faces the peers. The section is required.
    outside => name: "outside", is_list: false, scope: FullMember;

    /// A kernel interface such as `"eth0"`, which Holdfast shares with the kernel, or a DPDK port,
    /// such as `"0000:41:00.0"` for a NIC or an SR-IOV virtual function.
    DEVICE => name: "device", kind: Text, values: "interface name, PCI address or virtual device",
        default: Required, content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// Has no effect, and is accepted for the files of earlier releases. A shared interface always
    /// uses packet sockets.
    DRIVER => name: "driver", kind: Keyword(&["auto", "af_xdp", "af_packet"]), values: "",
        default: Word("auto"), content: Public, access: Neutral, omission: Harmless,
        change: Restart;

    /// Lets a shared interface send and receive ESP in UDP in merged frames, which is faster and gives
    /// each sent datagram a UDP checksum.
    MERGE_ESP => name: "merge_esp", kind: Boolean, values: "", default: Flag(true), content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// The number of NIC queues (RSS). Each queue has one worker thread. Both sides need the same
    /// number.
    QUEUES => name: "queues", kind: Integer(1, 32), values: "a power of two", default: Number(1),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The MTU in bytes. Raise it for jumbo frames. A shared interface follows the kernel's MTU up
    /// to this value, or up to 1500 without it.
    MTU => name: "mtu", kind: Integer(1_280, 9_600), values: "",
        default: Derived("the device's MTU"), content: Public, access: Neutral, omission: Harmless,
        change: Restart;

    /// The VLAN ID (802.1Q tag). With different VLANs, both sides can share one NIC on a trunk.
    VLAN => name: "vlan", kind: Integer(1, 4_094), values: "", default: Derived("untagged"),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// This member's own address on the outside network. It answers ARP and ping, also while the
    /// member is a standby. A shared interface requires an address that the kernel has on it, or
    /// [`"machine"`](networks.md#following-the-machine).
    ADDRESS => name: "address", kind: Text, values: "IPv4 address", default: Unset, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// This member's own IPv6 address on the outside network. It requires `addresses.common_ipv6`,
    /// except on a shared interface, where peers then connect to this address. There, `"machine"`
    /// selects the machine's stable address.
    ADDRESS_IPV6 => name: "address_ipv6", kind: Text, values: "IPv6 address", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// Creates a kernel interface through which programs on this host use `address`.
    KERNEL => name: "kernel", kind: Text, values: "interface name", default: Unset, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// This member's outside network, if the members are in different subnets.
    NETWORK => name: "network", kind: Text, values: "IPv4 prefix",
        default: Derived("addresses.outside_prefix"), content: Public, access: Neutral,
        omission: Harmless, change: Restart;

    /// The router in this member's outside network. If it is set, peers also use it for the
    /// destinations that the machine reaches through another VPN, which are otherwise closed.
    GATEWAY => name: "gateway", kind: Text, values: "IPv4 address",
        default: Derived("addresses.outside_gateway"), content: Public, access: Neutral,
        omission: Harmless, change: Restart;
}

section! {
    /// Configures the NIC that faces the targets. Without this section, the outside port serves
    /// both sides.
    inside => name: "inside", is_list: false, scope: FullMember;

    /// The port, in the same form as in `[outside]`.
    DEVICE => name: "device", kind: Text, values: "interface name, PCI address or virtual device",
        default: Required, content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The number of NIC queues (RSS). It must equal `outside.queues`.
    QUEUES => name: "queues", kind: Integer(1, 32), values: "a power of two",
        default: Sampled("outside.queues", "1"), content: Public, access: Neutral,
        omission: Harmless, change: Restart;

    /// The MTU in bytes. If both sides share one NIC, it must equal `outside.mtu`.
    MTU => name: "mtu", kind: Integer(1_280, 9_600), values: "",
        default: Derived("the device's MTU"), content: Public, access: Neutral, omission: Harmless,
        change: Restart;

    /// The VLAN ID (802.1Q tag).
    VLAN => name: "vlan", kind: Integer(1, 4_094), values: "", default: Derived("untagged"),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// This member's own address on the inside network. It is the source address of health checks.
    ADDRESS => name: "address", kind: Text, values: "IPv4 address", default: Unset, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// This member's own IPv6 address on the inside network. It requires `addresses.inside_ipv6`.
    ADDRESS_IPV6 => name: "address_ipv6", kind: Text, values: "IPv6 address", default: Unset,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// Creates a kernel interface through which programs on this host use `address`. Health checks
    /// with `check` require it on a DPDK port.
    KERNEL => name: "kernel", kind: Text, values: "interface name", default: Unset, content: Public,
        access: Neutral, omission: Harmless, change: Restart;
}

section! {
    /// Connects this member to a target that runs on the same host. Set the section only if there
    /// is such a target. See [targets](targets.md).
    local => name: "local", is_list: false, scope: FullMember;

    /// The DPDK end of the link, such as `"net_af_packet2,iface=hflocal1"`.
    DEVICE => name: "device", kind: Text, values: "port name or virtual device", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The kernel interface at the host's end of the link.
    INTERFACE => name: "interface", kind: Text, values: "interface name", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;
}

section! {
    /// Tunes the data plane. See [scaling](scaling.md).
    dpdk => name: "dpdk", is_list: false, scope: FullMember;

    /// Virtual devices that are created before the ports, such as the links of a bond.
    DEVICES => name: "devices", kind: Texts, values: "", default: Empty, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// With `"auto"`, hugepages are used if [enough of
    /// them](install.md#how-many-hugepages-are-needed) are free.
    HUGEPAGES => name: "hugepages", kind: Keyword(&["auto", "off"]), values: "",
        default: Word("auto"), content: Public, access: Neutral, omission: Harmless,
        change: Restart;

    /// The memory for packet buffers, in MiB. The [automatic
    /// size](install.md#how-many-hugepages-are-needed) covers the rings and the holding buffers.
    MEMORY_MB => name: "memory_mb", kind: Integer(32, 1_048_576), values: "",
        default: Derived("automatic, but 64 for AF_XDP without peak_pps_per_worker"),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The packets per second, in both directions together, that the [holding
    /// buffers](failover.md#holding-buffers) of one worker should cover during a switchover. The
    /// same buffers hold inbound packets while they wait for a majority. The option does not limit
    /// traffic.
    PEAK_PPS_PER_WORKER => name: "peak_pps_per_worker", kind: Integer(1_000, 100_000_000),
        values: "",
        default: Derived("2000000 with a PCI NIC, but 16000000 for all workers together; otherwise none"),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The time to commit an entry of the replicated log that the holding buffers should cover. The
    /// option is not a timeout.
    COMMIT_TIME_MS => name: "commit_time_ms", kind: Integer(1, 1_000), values: "",
        default: Number(5), content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The size of each worker's flow table, rounded up to a power of two. An entry takes 41 bytes.
    FLOWS => name: "flows", kind: Integer(1_024, 16_777_216), values: "", default: Number(262_144),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// Pins each worker thread to a CPU core. List one CPU per queue, or none to leave the choice
    /// to the kernel. The other threads of the daemon avoid these CPUs if another CPU is available.
    CPUS => name: "cpus", kind: Integers(0, 1_023), values: "", default: Empty, content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// With `"busy"`, an idle worker keeps polling, which gives the lowest latency and uses 100% of
    /// a CPU core. With `"adaptive"`, it sleeps briefly.
    IDLE => name: "idle", kind: Keyword(&["busy", "adaptive"]), values: "",
        default: Sampled("busy with a PCI NIC, otherwise adaptive", r#""adaptive""#),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The size of each receive ring of a NIC, within the limits of its driver. Every descriptor
    /// takes a packet buffer from `memory_mb`.
    RX_DESCRIPTORS => name: "rx_descriptors", kind: Integer(64, 32_768), values: "",
        default: Sampled("4096 for a PCI NIC if the memory suffices, 2048 for AF_XDP, otherwise 512",
            "512"), content: Public, access: Neutral, omission: Harmless,
        change: Restart;

    /// The size of each transmit ring of a NIC, within the limits of its driver. Every descriptor
    /// takes a packet buffer from `memory_mb`.
    TX_DESCRIPTORS => name: "tx_descriptors", kind: Integer(64, 32_768), values: "",
        default: Sampled("2048 for a PCI NIC if the memory suffices, otherwise 512", "512"),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// Enables DPDK's telemetry socket, for `dpdk-telemetry.py --file-prefix holdfast`.
    TELEMETRY => name: "telemetry", kind: Boolean, values: "", default: Flag(false),
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// Selects the AES-GCM implementation for ESP. `"auto"` uses the fastest one that the CPU
    /// supports. See [security](security.md) for the portable one.
    AEAD => name: "aead", kind: Keyword(&["auto", "vaes512", "vaes256", "aesni", "portable"]),
        values: "", default: Word("auto"), content: Public, access: Neutral, omission: Harmless,
        change: Restart;
}

section! {
    /// Lets `holdfast-target` agents connect to this member. Omit the section if no target runs the
    /// agent.
    targets => name: "targets", is_list: false, scope: FullMember;

    /// The address and TCP port on which this member listens for agents.
    LISTEN => name: "listen", kind: Text, values: "IP address and port", default: Required,
        content: Public, access: Neutral, omission: Harmless, change: Restart;

    /// The targets whose agents a new cluster reports as missing until they connect. It has no effect
    /// after the cluster's first start. `holdfast cluster new --from FILE` takes the names from a backup.
    EXPECTED => name: "expected", kind: Texts, values: "target names", default: Empty,
        content: Public, access: Neutral, omission: Harmless, change: Restart;
}

section! {
    /// Configures logging.
    log => name: "log", is_list: false, scope: Local;

    /// The log level: `error`, `warn`, `info`, `debug` or `trace`. Filters by module in the syntax
    /// of `RUST_LOG` are also accepted.
    LEVEL => name: "level", kind: Text, values: "", default: Word("info"), content: Public,
        access: Neutral, omission: Harmless, change: Restart;

    /// Writes log lines as plain text, or as one JSON object per line.
    FORMAT => name: "format", kind: Keyword(&["text", "json"]), values: "", default: Word("text"),
        content: Public, access: Neutral, omission: Harmless, change: Restart;
}
