//! Receive queue selection: receive side scaling (RSS) and flow rules.

use super::{Port, Started};
use crate::error::{DpdkError, check};
use holdfast_dpdk_sys as sys;
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::net::IpAddr;

/// The drivers whose flow rules match a prefix for every protocol. i40e accepts such a rule and ignores
/// its mask, and ixgbe and bnxt reconfigure the running port for it.
const PREFIX_DRIVERS: [&CStr; 3] = [c"mlx5_pci", c"mlx5_auxiliary", c"net_ice"];

/// The address of the driver's handle for each network that has a flow rule. Stopping the port frees
/// the handles.
pub(super) type NetworkRules = BTreeMap<(IpAddr, u8), usize>;

/// The RSS capabilities that a driver reports. Arrays have IPv4 first and IPv6 second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RssInfo {
    /// The size of the RSS hash key in bytes, or 0 if the driver does not report it.
    pub key_bytes: u8,
    /// The size of the RSS redirection table.
    pub table_entries: u16,
    /// Whether packets other than TCP and UDP are hashed for RSS by their addresses.
    pub hashes_addresses: [bool; 2],
    /// Whether UDP datagrams are hashed for RSS by their addresses and ports.
    pub hashes_udp_ports: [bool; 2],
    /// Whether the NIC driver starts with the hash key from Microsoft's RSS specification and has
    /// no call to change that key.
    pub has_standard_key: bool,
}

/// The ESP packets that a set of NIC steering rules (`rte_flow`) matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct EspRule {
    /// Whether the NIC steering rule matches ESP over IPv6 rather than IPv4.
    pub ipv6: bool,
    /// Whether the NIC steering rule matches ESP that is encapsulated in UDP (RFC 3948).
    pub in_udp: bool,
    /// The UDP destination port that the NIC steering rule matches. Without one, the NIC decides
    /// which datagrams carry ESP.
    pub udp_port: Option<u16>,
}

impl Port<Started> {
    /// Returns the RSS capabilities of the driver.
    pub fn rss_info(&self) -> RssInfo {
        let device = &self.state.running.device;
        let mut raw = sys::holdfast_rss_info::default();
        // SAFETY: a started port, and a place for the answer.
        unsafe { sys::holdfast_port_rss_info(device.id, &raw mut raw) };
        RssInfo {
            key_bytes: raw.key_bytes,
            table_entries: raw.table_entries,
            hashes_addresses: raw.hashes_addresses.map(|flag| flag != 0),
            hashes_udp_ports: raw.hashes_udp_ports.map(|flag| flag != 0),
            has_standard_key: device.has_driver(c"net_vmxnet3"),
        }
    }

    /// Sets the RSS key. Call this before the queues are polled, because some drivers restart them.
    ///
    /// # Errors
    /// [`DpdkError::Refused`] if the driver cannot change its key, or needs another size.
    pub fn set_rss_key(&self, key: &[u8]) -> Result<(), DpdkError> {
        // A driver may keep the pointer, and may read its own key size whatever length it is given.
        let room = Box::leak(Box::new([0; u8::MAX as usize]));
        room.iter_mut().zip(key).for_each(|(to, byte)| *to = *byte);
        let len = u8::try_from(key.len()).unwrap_or(u8::MAX);
        // SAFETY: a started port, and memory that lives forever and holds the longest key.
        let code =
            unsafe { sys::holdfast_port_rss_key(self.state.running.id, room.as_mut_ptr(), len) };
        check(code, "rte_eth_dev_rss_hash_update", self.name())
    }

    /// Sets the RSS redirection table, which names a queue for each value of the hash's low bits.
    /// Call this before the queues are polled.
    ///
    /// # Errors
    /// [`DpdkError::Refused`] if the driver cannot change its table, or needs another size.
    pub fn set_rss_table(&self, queues: &[u16]) -> Result<(), DpdkError> {
        let entries = u16::try_from(queues.len()).unwrap_or(u16::MAX);
        // SAFETY: a started port, and at least `entries` numbers, which are copied.
        let code = unsafe {
            sys::holdfast_port_rss_table(self.state.running.id, queues.as_ptr(), entries)
        };
        check(code, "rte_eth_dev_rss_reta_update", self.name())
    }

    /// Installs flow rules that steer ESP packets that match `rule` to the queue selected by the
    /// low bits of their SPI. `queues` is the number of queues that the port was started with, and
    /// must be a power of two. Returns whether the driver accepted the rules.
    pub fn steer_esp(&self, queues: u16, rule: EspRule) -> bool {
        let kind = match (rule.in_udp, rule.ipv6) {
            (false, false) => sys::HOLDFAST_ESP_V4,
            (false, true) => sys::HOLDFAST_ESP_V6,
            (true, false) => sys::HOLDFAST_ESP_IN_UDP_V4,
            (true, true) => sys::HOLDFAST_ESP_IN_UDP_V6,
        };
        let (id, udp_port) = (self.state.running.id, rule.udp_port.unwrap_or(0));
        // SAFETY: a started port; the rules are the device's own and end with it.
        unsafe { sys::holdfast_port_steer_esp(id, queues, kind, udp_port) == 0 }
    }

    /// Installs a flow rule that gives the packets for a network to a queue, in place of any earlier
    /// one. Returns whether the driver accepted the rule.
    pub fn steer_network(&mut self, network: (IpAddr, u8), queue: u16) -> bool {
        self.unsteer_network(network);
        let device = &self.state.running.device;
        // A bond would give its rules to a returning link before that link is configured.
        let is_bond = device.has_driver(c"net_bonding");
        if is_bond || !PREFIX_DRIVERS.iter().any(|name| device.has_driver(name)) {
            return false;
        }

        let (address, length) = network;
        let bits = match address {
            IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
            IpAddr::V6(address) => address.to_bits(),
        };
        let mask = !u128::MAX.unbounded_shr(length.into());
        let [bits, mask] = [bits & mask, mask].map(u128::to_be_bytes);
        let (id, is_v6) = (self.state.running.id, address.is_ipv6().into());
        // SAFETY: a started port, and two arrays of 16 bytes, which are copied.
        let rule = unsafe {
            sys::holdfast_port_steer_network(id, is_v6, bits.as_ptr(), mask.as_ptr(), queue)
        };

        if !rule.is_null() {
            self.state.setup.network_rules.insert(network, rule.expose_provenance());
        }
        !rule.is_null()
    }

    /// Removes the flow rule for a network, if there is one.
    pub fn unsteer_network(&mut self, network: (IpAddr, u8)) {
        let Some(rule) = self.state.setup.network_rules.remove(&network) else { return };
        let rule = std::ptr::with_exposed_provenance_mut(rule);
        // A rule that stays costs only hand-offs.
        // SAFETY: a rule of this port, which has not been stopped since, and which is removed once.
        let _ = unsafe { sys::holdfast_port_remove_rule(self.state.running.id, rule) };
    }
}
