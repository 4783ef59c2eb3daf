//! DPDK Ethernet ports: opening, configuration, link state and statistics.

mod drivers;
mod filters;
mod links;
mod repair;
mod steering;

pub use drivers::DriverInfo;
pub use filters::MacFilters;
pub use repair::ResetScope;
pub use steering::{EspRule, RssInfo};

use crate::error::{DpdkError, c_string, check};
use crate::queue::{QueuePair, RxQueue, TxQueue};
use crate::{Eal, Mempool};
use holdfast_dpdk_sys as sys;
use holdfast_packet::MacAddr;
use links::PhysicalLink;
use std::collections::BTreeSet;
use std::ffi::{CStr, c_int};
use std::ptr;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError};

/// The maximum receive ring size for the vmxnet3 driver, which fills two receive rings for each
/// queue and could use up the pool with larger rings.
const VMXNET3_RX_DESCRIPTORS_MAX: u16 = 2_048;

/// `-ENOTSUP`, which a driver returns for a call that it does not implement.
const NOT_SUPPORTED: c_int = -95;

/// The state of a DPDK port that is stopped and can be configured.
#[derive(Debug)]
pub struct Stopped {
    device: Arc<OpenDevice>,
    filters: MacFilters,
}

/// The state of a DPDK port that is started and can send and receive.
#[derive(Debug)]
pub struct Started {
    running: Arc<Running>,
    links: Vec<PhysicalLink>,
    setup: Box<Setup>,
}

/// The settings with which a port was started, and with which it is reopened.
#[derive(Debug)]
struct Setup {
    options: PortOptions,
    filters: MacFilters,
    pool: Mempool,
    /// Whether the driver has agreed to [`PortOptions::fast_free`].
    frees_fast: bool,
    mac: MacAddr,
    mtu: u16,
    network_rules: steering::NetworkRules,
}

/// A DPDK Ethernet port, either `Port<Stopped>` or `Port<Started>`.
#[derive(Debug)]
pub struct Port<State> {
    state: State,
}

/// The settings for starting a DPDK port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortOptions {
    /// The number of queue pairs, one per worker. RSS distributes packets over them if the device
    /// supports it.
    pub queues: u16,
    /// The number of receive descriptors per queue, adjusted to the device's limits.
    pub rx_descriptors: u16,
    /// The number of transmit descriptors per queue, adjusted to the device's limits.
    pub tx_descriptors: u16,
    /// Whether to receive all frames, regardless of their destination MAC address.
    pub promiscuous: bool,
    /// The MTU in bytes, excluding the Ethernet header. `None` keeps the device's MTU. The buffers
    /// must be large enough for it.
    pub mtu: Option<u16>,
    /// Whether the driver may return sent buffers to the port's pool without looking at them
    /// (`RTE_ETH_TX_OFFLOAD_MBUF_FAST_FREE`), if it offers that. A frame in a buffer of another
    /// pool is then copied before it is sent, so set this only if nearly all frames are in the
    /// port's own pool.
    pub fast_free: bool,
}

impl Default for PortOptions {
    /// Returns options for one queue pair with 512 descriptors (eight bursts) in each direction, in
    /// promiscuous mode.
    fn default() -> Self {
        let (rx_descriptors, tx_descriptors) = (512, 512);
        let (promiscuous, fast_free) = (true, false);
        Self { queues: 1, rx_descriptors, tx_descriptors, promiscuous, mtu: None, fast_free }
    }
}

/// The link status and speed of a DPDK port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    /// Whether the link is up.
    pub up: bool,
    /// The link speed in Mbit/s; 0 or `u32::MAX` when unknown.
    pub speed_mbps: u32,
}

/// An attached device whose port this process has opened. The port is closed when the last
/// [`Stopped`] or [`Running`] that refers to it is dropped.
#[derive(Debug)]
struct OpenDevice {
    id: u16,
    name: String,
}

/// A started DPDK device. It is stopped when the port's handle and all its queues have been
/// dropped.
#[derive(Debug)]
pub(crate) struct Running {
    device: Arc<OpenDevice>,
    pub(crate) id: u16,
    pub(crate) joined: AtomicU64,
    pub(crate) too_long: AtomicU64,
    refusals: Vec<DpdkError>,
    /// The addresses in [`MacFilters::unicast`], if the device needs filters for them.
    unicast_filters: Vec<MacAddr>,
}

impl Port<Stopped> {
    /// Opens the port of an attached device. `name` is a virtual device's name or a PCI address, as
    /// returned by [`crate::Device::port_name`]. A process can open each port only once.
    ///
    /// # Errors
    /// Returns [`DpdkError::NoSuchPort`], [`DpdkError::AlreadyOpen`] or [`DpdkError::ZeroByte`].
    pub fn open(eal: Eal, name: &str) -> Result<Self, DpdkError> {
        let c_name = c_string(name)?;
        let mut id = 0;
        // SAFETY: a C string and a place for the answer; the environment is up.
        let code = unsafe { sys::rte_eth_dev_get_port_by_name(c_name.as_ptr(), &raw mut id) };
        if code == 0 { Self::take(id, name) } else { Self::open_of_device(eal, name, 0) }
    }

    /// Opens port `number` (counted from 0) of a device, regardless of the port's name. Some
    /// drivers append the name of the function or bond to the PCI address.
    ///
    /// # Errors
    /// Returns [`DpdkError::NoSuchPort`], [`DpdkError::AlreadyOpen`] or [`DpdkError::ZeroByte`].
    pub fn open_of_device(_: Eal, device: &str, number: u16) -> Result<Self, DpdkError> {
        let c_name = c_string(device)?;
        let mut id = 0;
        // SAFETY: a C string and a place for the answer; the environment is up.
        let code = unsafe { sys::holdfast_port_of_device(c_name.as_ptr(), number, &raw mut id) };
        if code == 0 {
            return Self::take(id, device);
        }
        let place = if number == 0 { String::new() } else { format!("/{number}") };
        Err(DpdkError::NoSuchPort { name: format!("{device}{place}") })
    }

    fn take(id: u16, name: &str) -> Result<Self, DpdkError> {
        static OPENED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
        if !OPENED.lock().unwrap_or_else(PoisonError::into_inner).insert(id) {
            return Err(DpdkError::AlreadyOpen { name: name.to_owned() });
        }
        let device = Arc::new(OpenDevice { id, name: name.to_owned() });
        Ok(Self { state: Stopped { device, filters: MacFilters::default() } })
    }

    /// Returns the port's MAC address.
    ///
    /// # Errors
    /// Returns [`DpdkError::Refused`] if the device has been removed.
    pub fn mac(&self) -> Result<MacAddr, DpdkError> {
        self.state.device.mac()
    }

    /// Sets the port's MAC address.
    ///
    /// # Errors
    /// Returns [`DpdkError::Refused`] if `mac` is not a unicast address or the driver cannot change
    /// the address.
    pub fn set_mac(&mut self, mac: MacAddr) -> Result<(), DpdkError> {
        self.state.device.set_mac(mac)
    }

    /// Creates the queues and starts the device. `pool` supplies the buffers for received packets
    /// and for packets that a queue pair allocates.
    ///
    /// # Errors
    /// Returns [`DpdkError::TooFewQueues`], or [`DpdkError::Refused`] if the driver fails, for
    /// example because the pool's data room is smaller than the device's frames. The device is
    /// closed on error.
    pub fn start(
        self,
        options: &PortOptions,
        pool: Mempool,
    ) -> Result<(Port<Started>, Vec<QueuePair>), DpdkError> {
        let Stopped { device, filters } = self.state;
        let frees_fast = device.configure(options, pool)?;
        let links = PhysicalLink::all_of(device.id)?;
        let mac = device.mac()?;
        let mtu = device.mtu()?;
        let id = device.id;
        // SAFETY: an open, configured port.
        check(unsafe { sys::rte_eth_dev_start(id) }, "rte_eth_dev_start", &device.name)?;
        let (joined, too_long) = (AtomicU64::new(0), AtomicU64::new(0));
        let (unicast_filters, refusals) = device.receive(filters.clone(), options.promiscuous);
        let running = Arc::new(Running { device, id, joined, too_long, refusals, unicast_filters });

        let (options, network_rules) = (*options, steering::NetworkRules::new());
        let setup = Box::new(Setup { options, filters, pool, frees_fast, mac, mtu, network_rules });
        let port = Port { state: Started { running, links, setup } };
        let queue_pairs = port.queue_pairs();
        Ok((port, queue_pairs))
    }
}

impl Port<Started> {
    /// Creates the queue pairs, of which no others may exist.
    fn queue_pairs(&self) -> Vec<QueuePair> {
        let running = &self.state.running;
        let Setup { options, pool, frees_fast, mac, mtu, .. } = *self.state.setup;
        let crossing =
            u16::from(options.queues.is_multiple_of(2) && running.device.replies_follow_sender());
        let is_bond = self.state.links.iter().any(|link| link.id != running.id);
        let queue_pair = |queue: u16| {
            let rx = RxQueue::new(Arc::clone(running), queue, pool);
            let tx =
                TxQueue::new(Arc::clone(running), queue ^ crossing, frees_fast.then_some(pool));
            let pair = QueuePair::new(rx, tx, pool, mac, mtu);
            if is_bond { pair.for_bond() } else { pair }
        };
        (0..options.queues).map(queue_pair).collect()
    }

    /// Returns the DPDK port's name.
    pub fn name(&self) -> &str {
        self.state.running.name()
    }

    /// Returns the optional settings that the driver refused: promiscuous mode, all-multicast mode
    /// or a multicast filter. SR-IOV virtual functions are often not allowed to use these.
    pub fn refusals(&self) -> &[DpdkError] {
        &self.state.running.refusals
    }

    /// Simulates the driver's reset event. Returns `false` if the event cannot be simulated.
    #[cfg(feature = "testing")]
    pub fn simulate_reset(&self) -> bool {
        use std::ffi::{c_char, c_void};
        unsafe extern "C" {
            fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
        }
        type Find = unsafe extern "C" fn(*const c_char) -> *mut c_void;
        type Notify = unsafe extern "C" fn(*mut c_void, u32, *mut c_void) -> c_int;
        // SAFETY: null means every library of the process, and the name ends with a zero byte.
        let find = unsafe { dlsym(ptr::null_mut(), c"rte_eth_dev_allocated".as_ptr()) };
        // SAFETY: as above.
        let notify = unsafe { dlsym(ptr::null_mut(), c"rte_eth_dev_callback_process".as_ptr()) };
        let Ok(name) = c_string(self.name()) else { return false };
        if find.is_null() || notify.is_null() {
            return false;
        }
        // SAFETY: `Find` is the signature of the function that drivers call to find a device by
        // name.
        let find = unsafe { std::mem::transmute::<*mut c_void, Find>(find) };
        // SAFETY: `Notify` is the signature of the function that drivers call to report a device
        // event.
        let notify = unsafe { std::mem::transmute::<*mut c_void, Notify>(notify) };
        // SAFETY: a C string.
        let device = unsafe { find(name.as_ptr()) };
        if device.is_null() {
            return false;
        }
        // SAFETY: the device exists, and this event has no return parameter.
        let code = unsafe { notify(device, sys::RTE_ETH_EVENT_INTR_RESET, ptr::null_mut()) };
        code == 0
    }

    /// Reads the link state. Do not call this on the packet path, because some drivers make a
    /// system call.
    ///
    /// # Errors
    /// Returns [`DpdkError::Refused`] if the device has been removed.
    pub fn link(&self) -> Result<Link, DpdkError> {
        let (mut up, mut speed_mbps): (c_int, u32) = (0, 0);
        let id = self.state.running.id;
        // SAFETY: a started port, and places for the answers.
        let code = unsafe { sys::holdfast_port_link(id, &raw mut up, &raw mut speed_mbps) };
        check(code, "rte_eth_link_get_nowait", self.name())?;
        Ok(Link { up: up != 0, speed_mbps })
    }

    /// Stops the device. Drop all its queue pairs first.
    ///
    /// # Errors
    /// Returns the started port if a queue pair still exists.
    pub fn stop(self) -> Result<Port<Stopped>, Self> {
        let Started { running, links, setup } = self.state;
        let running = Arc::try_unwrap(running)
            .map_err(|running| Self { state: Started { running, links, setup } })?;
        let device = Arc::clone(&running.device);
        drop(running); // stops the device
        Ok(Port { state: Stopped { device, filters: MacFilters::default() } })
    }
}

impl OpenDevice {
    fn mac(&self) -> Result<MacAddr, DpdkError> {
        let mut address = sys::rte_ether_addr { addr_bytes: [0; 6] };
        // SAFETY: an open port, and a place for the answer.
        let code = unsafe { sys::rte_eth_macaddr_get(self.id, &raw mut address) };
        check(code, "rte_eth_macaddr_get", &self.name)?;
        Ok(MacAddr(address.addr_bytes))
    }

    fn set_mac(&self, mac: MacAddr) -> Result<(), DpdkError> {
        let mut address = sys::rte_ether_addr { addr_bytes: mac.0 };
        // SAFETY: an open port, and an address that DPDK copies.
        let code = unsafe { sys::rte_eth_dev_default_mac_addr_set(self.id, &raw mut address) };
        check(code, "rte_eth_dev_default_mac_addr_set", &self.name)
    }

    fn mtu(&self) -> Result<u16, DpdkError> {
        let mut mtu = 0;
        // SAFETY: an open port, and a place for the answer.
        let code = unsafe { sys::rte_eth_dev_get_mtu(self.id, &raw mut mtu) };
        check(code, "rte_eth_dev_get_mtu", &self.name)?;
        Ok(mtu)
    }

    /// Returns whether the port, or a link of a configured bond, has the driver of this name.
    fn has_driver(&self, name: &CStr) -> bool {
        let mut ids = links::bond_members(self.id).into_iter().chain([self.id]);
        ids.any(|id| links::has_driver(id, name))
    }

    /// Returns whether the device may deliver a flow to the queue on which its other direction was
    /// sent, as a Linux TAP device does, also behind virtio. Neighbouring workers have the two
    /// directions of a tunnel, so they swap their transmit queues on such a device.
    fn replies_follow_sender(&self) -> bool {
        [c"net_tap", c"net_virtio", c"net_virtio_user"].iter().any(|name| self.has_driver(name))
    }

    /// Configures the device and its queues. Returns whether the driver frees sent buffers without
    /// looking at them.
    fn configure(&self, options: &PortOptions, pool: Mempool) -> Result<bool, DpdkError> {
        let (mut available, mtu) = (0, options.mtu.unwrap_or(0));
        // A bond's driver sends frames from pools of its own, and shares buffers between its links.
        let mut fast_free = c_int::from(options.fast_free && !self.has_driver(c"net_bonding"));
        // SAFETY: an open, stopped port, and places for the answers.
        let code = unsafe {
            let (available, fast_free) = (&raw mut available, &raw mut fast_free);
            sys::holdfast_port_configure(self.id, options.queues, mtu, available, fast_free)
        };
        if options.queues > available {
            let name = self.name.clone();
            return Err(DpdkError::TooFewQueues { name, asked: options.queues, available });
        }
        check(code, "rte_eth_dev_configure", &self.name)?;
        let (mut rx, mut tx) = (options.rx_descriptors, options.tx_descriptors);
        // SAFETY: an open port, and two numbers to adjust.
        let code =
            unsafe { sys::rte_eth_dev_adjust_nb_rx_tx_desc(self.id, &raw mut rx, &raw mut tx) };
        check(code, "rte_eth_dev_adjust_nb_rx_tx_desc", &self.name)?;
        if self.has_driver(c"net_ena") {
            // The driver refuses other counts, and its limits do not say so. The pool was sized for
            // the count that was asked for, so the count is rounded down.
            [rx, tx] = [rx, tx].map(|count| 1 << count.max(1).ilog2());
        }
        if self.has_driver(c"net_vmxnet3") {
            rx = rx.min(VMXNET3_RX_DESCRIPTORS_MAX);
        }
        // A device without a NUMA node reports -1, which means any node.
        // SAFETY: an open port.
        let node = unsafe { sys::rte_eth_dev_socket_id(self.id) }.cast_unsigned();
        for queue in 0..options.queues {
            self.set_up_queue(queue, options.queues, rx, tx, node, pool)?;
        }
        options.mtu.map_or(Ok(()), |mtu| self.set_mtu(mtu))?;
        Ok(fast_free != 0)
    }

    /// Sets the MTU of the underlying interface, if there is one. Other drivers got the MTU when
    /// the port was configured.
    fn set_mtu(&self, mtu: u16) -> Result<(), DpdkError> {
        // SAFETY: an open port.
        let code = unsafe { sys::rte_eth_dev_set_mtu(self.id, mtu) };
        if code == NOT_SUPPORTED {
            return Ok(());
        }
        check(code, "rte_eth_dev_set_mtu", &self.name)
    }

    fn set_up_queue(
        &self,
        queue: u16,
        queues: u16,
        rx_descriptors: u16,
        tx_descriptors: u16,
        node: u32,
        pool: Mempool,
    ) -> Result<(), DpdkError> {
        let buffers = pool.as_ptr();
        // SAFETY: a configured, stopped port with this queue; the pool lives forever.
        let code = unsafe {
            sys::holdfast_port_rx_queue(self.id, queue, queues, rx_descriptors, node, buffers)
        };
        check(code, "rte_eth_rx_queue_setup", &self.name)?;
        // SAFETY: as above; no configuration means the driver's default.
        let code = unsafe {
            sys::rte_eth_tx_queue_setup(self.id, queue, tx_descriptors, node, ptr::null())
        };
        check(code, "rte_eth_tx_queue_setup", &self.name)
    }
}

impl Drop for OpenDevice {
    fn drop(&mut self) {
        // SAFETY: an open port, stopped or never started; nobody uses it after this, as it cannot
        // be opened again.
        let _ = unsafe { sys::rte_eth_dev_close(self.id) };
    }
}

impl Running {
    fn name(&self) -> &str {
        &self.device.name
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // SAFETY: a started port none of whose queues is in use: they share this value.
        let _ = unsafe { sys::rte_eth_dev_stop(self.id) };
    }
}
