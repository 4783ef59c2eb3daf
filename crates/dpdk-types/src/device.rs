//! Parsing of the DPDK device names in the configuration.

use std::fmt;
use std::str::FromStr;

/// The names of the argument that adds a port to a bond, before and since [`BOND_KEY_RENAMED`].
const BOND_MEMBER_KEYS: [&str; 2] = ["slave", "member"];
/// The year and month of the DPDK release that renamed the argument. No release accepts both names.
const BOND_KEY_RENAMED: (u32, u32) = (23, 11);
/// The arguments of Amazon's ENA driver that select its low-latency queues, before and since
/// [`ENA_KEYS_REPLACED`]. If several are given, the first of this list applies.
const ENA_ARGUMENTS: [[&str; 2]; 4] = [
    ["enable_llq=0", "llq_policy=0"],
    ["large_llq_hdr=1", "llq_policy=3"],
    ["large_llq_hdr=0", "llq_policy=2"],
    ["enable_llq=1", "llq_policy=1"],
];
/// The year and month of the DPDK release that replaced the ENA driver's arguments.
const ENA_KEYS_REPLACED: (u32, u32) = (24, 11);

/// A device for the EAL to attach, in DPDK's own notation.
///
/// This is either a virtual device, `DRIVER<number>[,key=value]...` such as
/// `net_af_packet0,iface=eth0`, or a PCI address with optional arguments, such as `0000:01:00.0`. A
/// PCI address without a domain (`01:00.0`) gets domain 0000, to match DPDK's name for the port. If
/// a NIC has several ports at one address, `0000:01:00.0/1` selects the second.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Device {
    name: String,
    /// The index of the DPDK port among the ports of its NIC.
    number: u16,
    arguments: String,
    is_virtual: bool,
}

impl Device {
    /// Returns the name of the device's DPDK port.
    pub fn port_name(&self) -> &str {
        &self.name
    }

    /// Returns which of a NIC's ports this DPDK device selects, counted from 0.
    pub const fn port_number(&self) -> u16 {
        self.number
    }

    /// Returns the number of mbufs that the driver holds per queue, if that number is independent
    /// of the descriptor count.
    pub fn buffers_per_queue(&self) -> Option<u32> {
        /// The number of mbufs that `net_af_xdp` holds per queue: 2048 to fill the kernel's ring at
        /// the start, and as many again that wait to be sent.
        const OF_AF_XDP: u32 = 2 * 2_048;
        self.is_af_xdp().then_some(OF_AF_XDP)
    }

    /// Returns whether the device's driver is `net_af_xdp`.
    pub fn is_af_xdp(&self) -> bool {
        self.name.starts_with("net_af_xdp")
    }

    /// Returns the underlying kernel interface (`iface=`), for drivers that use one.
    pub fn interface(&self) -> Option<&str> {
        self.arguments.split(',').find_map(|argument| argument.strip_prefix("iface="))
    }

    /// Returns the kernel interface of a `net_af_packet` device, and `None` for other drivers.
    pub fn packet_interface(&self) -> Option<&str> {
        self.interface().filter(|_| self.name.starts_with("net_af_packet"))
    }

    /// Makes a `net_af_packet` device send through the kernel interface's qdisc, unless its
    /// arguments set `qdisc_bypass`.
    ///
    /// By default, `net_af_packet` bypasses the qdisc. Frames that a link without carrier refuses
    /// then stay in the transmit ring, and are all sent, long out of date, when the link returns.
    #[must_use]
    pub fn through_qdisc(mut self) -> Self {
        let says = self.arguments.contains(",qdisc_bypass=");
        if self.name.starts_with("net_af_packet") && !says {
            self.arguments.push_str(",qdisc_bypass=0");
        }
        self
    }

    /// Gives a `net_af_packet` device rings of 2048 frames, unless its arguments set the ring size.
    ///
    /// The driver ignores the number of descriptors. Its default of 512 frames overflows in 5 ms at
    /// 100000 frames per second, and a worker that shares its CPU is often descheduled for longer.
    #[must_use]
    pub fn with_long_rings(mut self) -> Self {
        let says =
            [",framecnt=", ",framesz=", ",blocksz="].iter().any(|it| self.arguments.contains(it));
        if self.name.starts_with("net_af_packet") && !says {
            self.arguments.push_str(",framecnt=2048");
        }
        self
    }

    /// Returns the device with its arguments named as the DPDK release of this year and month
    /// expects them, so that one configuration works with every release.
    #[must_use]
    pub fn for_release(&self, release: (u32, u32)) -> Self {
        let mut device = self.clone();
        if self.name.starts_with("net_bonding") {
            let [old, new] = BOND_MEMBER_KEYS.map(|key| format!(",{key}="));
            let (from, to) = if release < BOND_KEY_RENAMED { (new, old) } else { (old, new) };
            device.arguments = self.arguments.replace(&from, &to);
        }
        let given = || self.arguments.split(',');
        let ena = ENA_ARGUMENTS.iter().find(|names| given().any(|it| names.contains(&it)));
        if let Some(&[old, new]) = ena {
            let others = given().filter(|it| !ENA_ARGUMENTS.as_flattened().contains(it));
            let wanted = if release < ENA_KEYS_REPLACED { old } else { new };
            device.arguments = others.chain([wanted]).collect::<Vec<_>>().join(",");
        }
        device
    }

    /// Returns the PCI addresses of the NICs that the device uses: its own address, or the members
    /// of a virtual device such as `net_bonding0,mode=4,member=0000:41:00.0,member=0000:41:00.1`.
    pub fn nics(&self) -> impl Iterator<Item = String> {
        let own = (!self.is_virtual).then(|| self.name.clone());
        let below = self.arguments.split(',').filter_map(|argument| {
            let (key, value) = argument.split_once('=')?;
            BOND_MEMBER_KEYS.contains(&key).then(|| pci_address(value))?
        });
        own.into_iter().chain(below)
    }

    /// Returns the port names of a bond's members. Returns nothing for other devices.
    pub fn bond_members(&self) -> impl Iterator<Item = String> {
        let below = self.arguments.split(',').filter_map(|argument| {
            let (key, value) = argument.split_once('=')?;
            let is_link = BOND_MEMBER_KEYS.contains(&key);
            is_link.then(|| pci_address(value).unwrap_or_else(|| value.to_owned()))
        });
        below.filter(|_| self.name.starts_with("net_bonding"))
    }

    /// Returns `true` for a virtual device and `false` for a PCI device.
    pub const fn is_virtual(&self) -> bool {
        self.is_virtual
    }
}

/// The error for a text that is neither a virtual device nor a PCI address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a DPDK device; use a PCI address (0000:01:00.0) or a virtual device \
     (net_af_packet0,iface=eth0)"
)]
pub struct BadDevice {
    text: String,
}

impl FromStr for Device {
    type Err = BadDevice;

    fn from_str(text: &str) -> Result<Self, BadDevice> {
        let bad = || BadDevice { text: text.to_owned() };
        let (name, arguments) = match text.split_once(',') {
            Some((name, arguments)) => (name, format!(",{arguments}")),
            None => (text, String::new()),
        };
        let (nic, number) = name.split_once('/').unwrap_or((name, "0"));
        if let Some(name) = pci_address(nic) {
            let number = number.parse().map_err(|_| bad())?;
            return Ok(Self { name, number, arguments, is_virtual: false });
        }
        let plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
        if !name.starts_with("net_") || !name.chars().all(plain) || text.contains('\0') {
            return Err(bad());
        }
        Ok(Self { name: name.to_owned(), number: 0, arguments, is_virtual: true })
    }
}

impl fmt::Display for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.name, self.arguments)
    }
}

/// Parses `[dddd:]bb:dd.f` and returns it in DPDK's canonical form. Returns `None` for any other
/// text.
fn pci_address(text: &str) -> Option<String> {
    let (bus_part, function) = text.rsplit_once('.')?;
    let mut parts = bus_part.rsplit(':');
    let device = hex(parts.next()?, 2)?;
    let bus = hex(parts.next()?, 2)?;
    let domain = parts.next().map_or(Some(0), |domain| hex(domain, 8))?;
    let function = hex(function, 1).filter(|&f| f <= 7)?;
    let whole = parts.next().is_none();
    whole.then(|| format!("{domain:04x}:{bus:02x}:{device:02x}.{function}"))
}

fn hex(text: &str, digits_max: usize) -> Option<u32> {
    let plain = !text.is_empty() && text.len() <= digits_max;
    let digits = text.chars().all(|c| c.is_ascii_hexdigit());
    u32::from_str_radix(text, 16).ok().filter(|_| plain && digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Device {
        text.parse().unwrap()
    }

    #[test]
    fn dpdk_virtual_device_is_parsed_into_name_and_arguments() {
        let device = parsed("net_af_packet0,iface=out0,framesz=4096");
        assert_eq!(device.port_name(), "net_af_packet0");
        assert!(device.is_virtual());
        assert_eq!(device.interface(), Some("out0"));
        assert_eq!(device.to_string(), "net_af_packet0,iface=out0,framesz=4096");
        assert_eq!(parsed("net_null1").to_string(), "net_null1");
        assert_eq!(parsed("net_null1").interface(), None);
    }

    #[test]
    fn af_packet_qdisc_bypass_is_turned_off_unless_set_explicitly() {
        let queued = |text| parsed(text).through_qdisc().to_string();
        assert_eq!(queued("net_af_packet0,iface=a"), "net_af_packet0,iface=a,qdisc_bypass=0");
        let around = "net_af_packet0,iface=a,qdisc_bypass=1";
        assert_eq!(queued(around), around);
        assert_eq!(queued("net_ring0"), "net_ring0");
    }

    #[test]
    fn bond_lists_its_member_nics_and_ports() {
        let cards = |text| parsed(text).nics().collect::<Vec<_>>();
        let bond = "net_bonding0,mode=4,slave=41:00.0,member=0000:41:00.1,slave=net_ring0";
        assert_eq!(cards(bond), ["0000:41:00.0", "0000:41:00.1"]);
        assert_eq!(
            parsed(bond).bond_members().collect::<Vec<_>>(),
            ["0000:41:00.0", "0000:41:00.1", "net_ring0"]
        );
        assert_eq!(parsed("net_af_packet0,iface=out0").bond_members().count(), 0);
        assert_eq!(cards("01:00.0,representor=0"), ["0000:01:00.0"]);
        assert_eq!(cards("net_af_packet0,iface=out0"), [""; 0]);
    }

    #[test]
    fn bond_members_are_named_as_the_dpdk_release_expects() {
        let bond = parsed("net_bonding0,slave=net_slave0,mode=1,member=41:00.1");
        for (release, key) in
            [((22, 11), "slave"), ((23, 7), "slave"), ((23, 11), "member"), ((24, 3), "member")]
        {
            let expected = format!("net_bonding0,{key}=net_slave0,mode=1,{key}=41:00.1");
            assert_eq!(bond.for_release(release).to_string(), expected);
        }
        let other = parsed("net_other0,slave=1");
        assert_eq!(other.for_release((24, 11)), other);
    }

    #[test]
    fn ena_queue_arguments_are_named_as_the_dpdk_release_expects() {
        for (given, old, new) in [
            ("enable_llq=1,large_llq_hdr=1,a=b", "a=b,large_llq_hdr=1", "a=b,llq_policy=3"),
            ("large_llq_hdr=1,enable_llq=0", "enable_llq=0", "llq_policy=0"),
            ("llq_policy=2", "large_llq_hdr=0", "llq_policy=2"),
            ("llq_policy=30", "llq_policy=30", "llq_policy=30"),
        ] {
            let nic = |arguments| parsed(&format!("00:06.0,{arguments}"));
            assert_eq!(nic(given).for_release((23, 11)), nic(old));
            assert_eq!(nic(given).for_release((24, 11)), nic(new));
        }
    }

    #[test]
    fn pci_address_is_normalized() {
        assert_eq!(parsed("01:00.0").port_name(), "0000:01:00.0");
        assert_eq!(parsed("0000:0A:1f.7").port_name(), "0000:0a:1f.7");
        let device = parsed("0001:01:00.1,rxq_cqe_comp_en=0");
        assert!(!device.is_virtual());
        assert_eq!(device.to_string(), "0001:01:00.1,rxq_cqe_comp_en=0");
        let second = parsed("05:00.0/1,a=b");
        assert_eq!((second.port_name(), second.port_number()), ("0000:05:00.0", 1));
        assert_eq!(second.to_string(), "0000:05:00.0,a=b", "as the environment takes it");
    }

    #[test]
    fn malformed_dpdk_device_names_are_rejected() {
        let wrong = [
            "",
            "eth0",
            "net_null 0",
            "01:00.8",
            "01:00",
            "1:2:3:4.0",
            "g1:00.0",
            "net_x,\0",
            ".0",
            "01:00.0/",
            "net_null0/1",
        ];
        for text in wrong {
            assert!(text.parse::<Device>().is_err(), "{text:?} was taken");
        }
    }
}
