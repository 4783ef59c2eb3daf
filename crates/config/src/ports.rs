//! Parses and checks `[outside]`, `[inside]`, `[local]` and `[dpdk]`: this member's network ports
//! and DPDK options.

use super::agent::device as interface_name;
use super::machine::UNKNOWN_ADDRESS;
use super::prefix::network_v4;
use super::read::{Problems, Section, default_number, integer, list, parsed, text, word};
use super::sections::{ADDRESS, Offsets, from_str};
use super::{Dpdk, Driver, Hugepages, Idle, Local, Port, Traffic};
use holdfast_api::quoted;
use holdfast_crypto::Level;
use holdfast_dpdk_types::Device;
use holdfast_options::Declaration;
use holdfast_options::daemon as options;
use holdfast_packet::VlanId;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The largest MTU whose frames fit into the buffers of `net_af_xdp`, each of which is one page.
const AF_XDP_MTU_MAX: u16 = 3_008;

impl Traffic {
    /// Returns whether one network on one port serves both the peers and the inside hosts.
    #[must_use]
    pub fn has_one_port(&self) -> bool {
        self.outside.shares_device_with(&self.inside) && self.outside.vlan == self.inside.vlan
    }

    /// Returns the source address of health checks: this member's inside address, if the kernel has
    /// that address.
    #[must_use]
    pub fn check_source(&self) -> Option<Ipv4Addr> {
        let port = if self.has_one_port() { &self.outside } else { &self.inside };
        port.address.filter(|_| port.kernel.is_some() || port.shared_interface().is_some())
    }
}

/// Parses `[outside]` and `[inside]`. Without `[inside]`, the outside port serves both sides.
pub(super) fn both(file: &Section<'_, '_>, places: &mut Offsets) -> [Option<Port>; 2] {
    let outside = file.required_table(options::outside::SECTION).and_then(|s| outside(s, places));
    let section = file.table(options::inside::SECTION);
    places.has_inside = section.is_some();
    let inside = match section {
        Some(section) => port(
            section,
            [
                options::inside::DEVICE,
                options::inside::ADDRESS,
                options::inside::ADDRESS_IPV6,
                options::inside::KERNEL,
                options::inside::VLAN,
                options::inside::QUEUES,
                options::inside::MTU,
            ],
            (Driver::Auto, outside.as_ref().map(|it| it.queues)),
            places,
        ),
        None => outside.clone().map(|port| Port { kernel: None, ..port }),
    };
    [outside, inside]
}

/// Parses `[outside]`, the network port towards the peers, whose network may differ from that of
/// the other members.
fn outside(s: Section<'_, '_>, places: &mut Offsets) -> Option<Port> {
    const DRIVERS: &[(&str, Driver)] =
        &[("auto", Driver::Auto), ("af_xdp", Driver::AfXdp), ("af_packet", Driver::AfPacket)];

    let driver = s.keyword(options::outside::DRIVER, DRIVERS).value;
    let sends_esp_singly = !s.flag(options::outside::MERGE_ESP);
    let network = s.optional(options::outside::NETWORK, network_v4).map(|at| at.value);
    let gateway =
        s.optional(options::outside::GATEWAY, parsed::<Ipv4Addr>(ADDRESS)).map(|at| at.value);
    let declared = [
        options::outside::DEVICE,
        options::outside::ADDRESS,
        options::outside::ADDRESS_IPV6,
        options::outside::KERNEL,
        options::outside::VLAN,
        options::outside::QUEUES,
        options::outside::MTU,
    ];
    let has_left = network.is_some_and(|it| places.machine.has_left(it));
    port(s, declared, (driver, None), places)
        .map(|port| Port { sends_esp_singly, ..port })
        .map(|port| if has_left { port } else { Port { network, gateway, ..port } })
}

/// Parses the options that both ports have. `other_queues` is the other port's number of queues, which
/// is the default.
fn port(
    s: Section<'_, '_>,
    declared: [&Declaration; 7],
    (driver, other_queues): (Driver, Option<u16>),
    places: &mut Offsets,
) -> Option<Port> {
    let [device, address, address_ipv6, kernel, vlan, queues, mtu] = declared;
    let device = s.required(device, |value| {
        let or_interface = |error| format!("{error}, or the name of a kernel interface (eth0)");
        interface_name(value).or_else(|_| device_name(value)).map_err(or_interface)
    });
    let shared = device.as_ref().and_then(|at| places.machine.named(&at.value));
    let address = s.optional(address, |value| places.machine.address(shared, value));
    let address_ipv6 = s.optional(address_ipv6, |value| match value.as_str() {
        Some(options::MACHINE) if shared.is_some() => Ok(None),
        _ => parsed::<Ipv6Addr>("an IPv6 address such as 2001:db8::11")(value).map(Some),
    });
    let serves_ipv6 = shared.is_some() && address_ipv6.is_some();
    let kernel = s.optional(kernel, interface_name).map(|at| at.value);
    let vlan = s.optional_number(vlan);
    let default = other_queues.unwrap_or_else(|| default_number(options::outside::QUEUES));
    let queues = s.or(queues, default, integer(queues));
    let mtu = s.optional_number(mtu).map(|at| at.value);
    let problems = s.problems();
    s.finish();
    let device = device?;
    let vlan = vlan.and_then(|at| VlanId::new(at.value));
    let (address, address_ipv6) =
        (address.map(|at| at.value), address_ipv6.and_then(|at| at.value));
    let port = Port::new(device.value, queues.value);
    let port = Port { driver, vlan, address, address_ipv6, serves_ipv6, kernel, mtu, ..port };
    check_device(&port, |what, remedy| problems.add(device.offset, what, remedy));
    (places.inside_device, places.inside_queues) = (device.offset, queues.offset);
    Some(port)
}

/// Checks that a port's options suit its kind of device.
fn check_device(port: &Port, problem: impl Fn(String, &str)) {
    let Some(name) = port.shared_interface() else {
        if port.driver != Driver::Auto {
            let what = format!("driver is set, but {} is a DPDK device", quoted(&port.device));
            problem(what, "remove driver, or set device to the name of a kernel interface");
        }
        let is_af_xdp = port.device.parse::<Device>().is_ok_and(|device| device.is_af_xdp());
        if is_af_xdp && port.mtu > Some(AF_XDP_MTU_MAX) {
            let what = format!("net_af_xdp supports an mtu of at most {AF_XDP_MTU_MAX}");
            problem(what, "lower mtu, or set device to the name of the kernel interface");
        }
        return;
    };
    let shared = |rest| format!("the interface {name} is shared with the kernel, {rest}");
    if port.address.is_none() {
        let remedy =
            "set address to \"machine\", or to this machine's IPv4 address on that interface";
        problem(shared("but address is not set"), remedy);
    }
    if port.vlan.is_some() {
        let remedy = "remove vlan, and set device to the kernel's VLAN interface, such as eth0.100";
        problem(shared("so vlan cannot be set"), remedy);
    }
    if port.kernel.is_some() {
        problem(shared("so it needs no second kernel interface"), "remove the option kernel");
    }
}

/// Returns the kernel interface that a port uses, whether shared or through a DPDK driver.
fn interface_of(port: &Port) -> Option<String> {
    let device = port.device.parse::<Device>().ok();
    port.shared_interface().or_else(|| device.as_ref()?.interface()).map(str::to_owned)
}

/// Parses the name of a DPDK device, and returns it as it was written.
pub(super) fn device_name(value: &toml::de::DeValue<'_>) -> Result<String, String> {
    from_str::<Device>(value).and_then(|_| text(value))
}

/// Reads `[local]`, the link to the backend server that runs on this member's own host.
pub(super) fn local(s: Section<'_, '_>) -> Option<Local> {
    let device = s.required(options::local::DEVICE, device_name);
    let interface = s.required(options::local::INTERFACE, interface_name);
    s.finish();
    Some(Local { device: device?.value, interface: interface?.value })
}

impl Default for Dpdk {
    fn default() -> Self {
        Self {
            devices: Vec::new(),
            hugepages: Hugepages::Auto,
            memory_mb: Some(64),
            peak_pps_per_worker: None,
            commit_time_ms: default_number(options::dpdk::COMMIT_TIME_MS),
            flows: default_number(options::dpdk::FLOWS),
            cpus: Vec::new(),
            idle: Idle::Adaptive,
            rx_descriptors: Some(512),
            tx_descriptors: Some(512),
            telemetry: false,
            aead: None,
            shard: 0,
            shard_count: 1,
        }
    }
}

/// Returns the defaults of `[dpdk]`. A PCI NIC fills its queues faster than a worker wakes up, and
/// needs more memory.
pub(super) fn dpdk_defaults(ports: [&Option<Port>; 2]) -> Dpdk {
    let devices = || ports.into_iter().flatten().filter_map(|it| it.device.parse::<Device>().ok());
    if !devices().any(|device| device.nics().next().is_some()) {
        // `net_af_xdp` has a ring size of its own, and locks the memory once for each queue.
        let has_af_xdp = devices().any(|device| device.is_af_xdp());
        let default = Dpdk::default();
        return Dpdk {
            rx_descriptors: default.rx_descriptors.filter(|_| !has_af_xdp),
            memory_mb: default.memory_mb.filter(|_| has_af_xdp),
            ..default
        };
    }
    let (memory_mb, rx_descriptors, tx_descriptors) = (None, None, None);
    Dpdk { idle: Idle::Busy, memory_mb, rx_descriptors, tx_descriptors, ..Dpdk::default() }
}

pub(super) fn dpdk(s: Section<'_, '_>, default: Dpdk, places: &mut Offsets) -> Dpdk {
    const HUGEPAGES: &[(&str, Hugepages)] = &[("auto", Hugepages::Auto), ("off", Hugepages::Off)];
    const IDLES: &[(&str, Idle)] = &[("busy", Idle::Busy), ("adaptive", Idle::Adaptive)];
    const AEADS: &[(&str, Option<Level>)] = &[
        ("auto", None),
        (Level::Vaes512.name(), Some(Level::Vaes512)),
        (Level::Vaes256.name(), Some(Level::Vaes256)),
        (Level::Aesni.name(), Some(Level::Aesni)),
        (Level::Portable.name(), Some(Level::Portable)),
    ];

    let descriptors = |option| s.optional_number(option).map(|at| at.value);
    let mut dpdk = Dpdk {
        devices: s.get(options::dpdk::DEVICES, list(device_name)).value,
        hugepages: s.keyword(options::dpdk::HUGEPAGES, HUGEPAGES).value,
        memory_mb: s.optional_number(options::dpdk::MEMORY_MB).map(|at| at.value),
        peak_pps_per_worker: s
            .optional_number(options::dpdk::PEAK_PPS_PER_WORKER)
            .map(|at| at.value),
        commit_time_ms: s.number(options::dpdk::COMMIT_TIME_MS).value,
        flows: s.number(options::dpdk::FLOWS).value,
        cpus: {
            let cpus = s.get(options::dpdk::CPUS, list(integer(options::dpdk::CPUS)));
            places.cpus = cpus.offset;
            cpus.value
        },
        idle: s.or(options::dpdk::IDLE, default.idle, word(IDLES)).value,
        rx_descriptors: descriptors(options::dpdk::RX_DESCRIPTORS).or(default.rx_descriptors),
        tx_descriptors: descriptors(options::dpdk::TX_DESCRIPTORS).or(default.tx_descriptors),
        telemetry: s.flag(options::dpdk::TELEMETRY),
        aead: s.keyword(options::dpdk::AEAD, AEADS).value,
        ..default
    };
    s.finish();
    // A configured packet rate determines the memory size, even with AF_XDP.
    if dpdk.peak_pps_per_worker.is_none() {
        dpdk.memory_mb = dpdk.memory_mb.or(default.memory_mb);
    }
    dpdk
}

/// Returns whether the port receives its frames from a kernel interface, where checksum offload may
/// leave checksums incomplete.
pub(super) fn is_kernel_interface(port: &Port) -> bool {
    port.device.parse::<Device>().is_ok_and(|device| device.interface().is_some())
}

pub(super) fn check(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    if config.outside.shares_device_with(&config.inside) {
        if places.has_inside && config.has_one_port() {
            let remedy = "remove [inside] to serve both sides on one network, use two devices or, on a \
                trunk link, set a different vlan in each section";
            let what = "[outside] and [inside] use the same device and the same VLAN";
            problems.add(places.inside_device, what, remedy);
        }
        if config.outside.mtu != config.inside.mtu {
            let what = "[outside] and [inside] use the same device but differ in mtu";
            problems.add(places.inside_device, what, "set the same mtu in both sections");
        }
    } else if let Some(name) = interface_of(&config.outside)
        && interface_of(&config.inside).as_ref() == Some(&name)
    {
        let what = format!("[outside] and [inside] are two ports on the same interface {name}");
        let remedy = "remove [inside] to serve both sides on one network or, on a trunk link, use the \
            same device with a different vlan in each section";
        problems.add(places.inside_device, what, remedy);
    }
    if config.outside.queues != config.inside.queues {
        let what = format!(
            "outside.queues is {} but inside.queues is {}",
            config.outside.queues, config.inside.queues
        );
        let remedy =
            "set both to the same number, because each worker serves one queue of each port";
        problems.add(places.inside_queues, what, remedy);
    }
    if !config.outside.queues.is_power_of_two() {
        let what = format!("queues is {}, which is not a power of two", config.outside.queues);
        let remedy = "use 1, 2, 4, 8, 16 or 32, because the low bits of an SPI select the worker";
        problems.add(places.inside_queues, what, remedy);
    }
    let (cpus, workers) = (config.dpdk.cpus.len(), usize::from(config.outside.queues));
    if cpus != 0 && cpus < workers {
        let what = format!(
            "dpdk.cpus lists {} for {workers} workers",
            crate::plural::counted(cpus, "CPU")
        );
        problems.add(places.cpus, what, "list one CPU for each worker, or leave the list empty");
    }
}

/// Checks this member's own addresses, which do not fail over.
pub(super) fn check_addresses(config: &Traffic, places: &Offsets, problems: &Problems<'_>) {
    let shared = &config.addresses;
    let outside_v6 = shared.outside_ipv6;
    let taken: Vec<IpAddr> = [Some(shared.inside), shared.outside_gateway, shared.inside_gateway]
        .into_iter()
        .flatten()
        .chain(shared.service.iter().copied())
        .map(IpAddr::from)
        .chain(config.targets.iter().map(|target| target.address))
        .chain(shared.common_addresses())
        .chain(outside_v6.and_then(|own| own.gateway).map(IpAddr::from))
        .chain(shared.ipv6.into_iter().flat_map(|own| [own.inside, own.service]).map(IpAddr::from))
        .collect();
    let sides = [
        (
            "outside",
            &config.outside,
            shared.outside_prefix,
            outside_v6.is_some() || config.outside.serves_ipv6,
        ),
        ("inside", &config.inside, shared.inside_prefix, shared.ipv6.is_some()),
    ];
    for (side, port, prefix, has_v6) in sides.into_iter().take(1 + usize::from(places.has_inside)) {
        let problem = |what: String, remedy: &str| problems.add(places.inside_device, what, remedy);
        let own = [port.address.map(IpAddr::from), port.address_ipv6.map(IpAddr::from)];
        // A single machine may serve its peers at the kernel's own address.
        let may_serve = |address: &IpAddr| {
            port.shared_interface().is_some()
                && shared.is_one_network()
                && *address == shared.common
        };
        for address in own.into_iter().flatten().filter(|it| taken.contains(it) && !may_serve(it)) {
            let what = format!(
                "the address {address} in [{side}] is already used by the cluster, a router or a target"
            );
            problem(what, "choose an address that only this member uses");
        }
        let prefix = port.network.unwrap_or(prefix);
        if let Some(address) =
            port.address.filter(|it| *it != UNKNOWN_ADDRESS && !prefix.contains(it))
        {
            let what = format!("{side}.address {address} is not within {prefix}");
            problem(what, "choose an address in that network");
        }
        if port.kernel.is_some() && port.address.is_none() {
            let remedy =
                "set address in the same section: the kernel interface needs an IP address";
            problem(format!("{side}.kernel is set, but {side}.address is not"), remedy);
        }
        if port.gateway.is_some_and(|gateway| !super::networks::is_router_of(prefix, gateway)) {
            let remedy = "use a router in that network";
            problems.misfit(
                places,
                places.inside_device,
                format!("{side}.gateway is not within {prefix}"),
                remedy,
            );
        }
        if port.address_ipv6.is_some() && !has_v6 {
            let what = format!(
                "{side}.address_ipv6 is set, but the cluster has no IPv6 address on the {side} network"
            );
            problem(what, "first set common_ipv6 (outside) or inside_ipv6 (inside) in [addresses]");
        }
    }
}
