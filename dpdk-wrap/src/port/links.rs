//! The physical links of a port: the members of a bond, or else the port itself.
//!
//! DPDK's bond passes on neither a reset of its members nor the peculiarities of their drivers.

use super::{NOT_SUPPORTED, Port, Started};
use crate::PortStatistics;
use crate::error::{DpdkError, Errno, check, refused};
use holdfast_dpdk_sys as sys;
use std::ffi::{CStr, c_int, c_void};
use std::ptr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, JoinHandle};

/// The limit on the links of a bond, which is DPDK's default limit on all ports.
const LINKS_MAX: u16 = 32;
/// `RTE_ETH_NAME_MAX_LEN`.
const NAME_BYTES: usize = 64;
/// `EIO`, for a failure that has no error number of its own.
const IO_ERROR: c_int = 5;

/// The number of queues above which iavf resets its device whenever it is configured.
const IAVF_QUEUES_WITHOUT_RESET: u16 = 16;

/// A link's place in its bond.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Membership {
    Joined,
    /// The bond has dropped the link, but a burst that began earlier may still use it.
    Leaving,
    Detached,
}

/// The events of one device, which a thread of its driver records.
#[derive(Debug, Default)]
pub(super) struct Events {
    /// Whether the driver has asked for a reset since the end of the last one.
    was_reset: AtomicBool,
    was_removed: AtomicBool,
    /// Whether the driver has asked for a reset that it does not implement.
    lacks_reset: AtomicBool,
}

#[derive(Debug)]
pub(super) struct PhysicalLink {
    pub(super) id: u16,
    pub(super) name: String,
    events: &'static Events,
    pub(super) membership: Membership,
    /// Whether the link was lost, and has not been started since its repair began.
    is_under_repair: bool,
    /// The thread that resets the link while it is detached, until its result has been taken.
    pub(super) reset_thread: Option<JoinHandle<c_int>>,
    /// Whether the driver counts the drops of all full queues as errors of the first queue.
    hides_losses: bool,
    /// The driver's count of missed frames at the last reading.
    missed_before: AtomicU64,
    /// The frames that the link has missed while workers read from it.
    missed: AtomicU64,
}

/// Returns the ports in a configured bond, or none for any other port.
pub(super) fn bond_members(id: u16) -> Vec<u16> {
    let mut members = vec![0; LINKS_MAX.into()];
    // SAFETY: an open port, and room for `LINKS_MAX` numbers.
    let count = unsafe { sys::holdfast_bond_links(id, members.as_mut_ptr(), LINKS_MAX) };
    members.truncate(usize::try_from(count).unwrap_or(0));
    members
}

pub(super) fn has_driver(id: u16, name: &CStr) -> bool {
    // SAFETY: DPDK checks the number, and the name is a C string.
    unsafe { sys::holdfast_port_has_driver(id, name.as_ptr()) != 0 }
}

/// Resets a device, and returns DPDK's code. Any later reset event needs another repair.
///
/// # Safety
/// See [`PhysicalLink::reset`].
unsafe fn reset_device(id: u16, events: &Events) -> c_int {
    // A NIC resets all its virtual functions at once. Their iavf ports share one event thread, which
    // their resets stop and start without a lock.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _turn = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);

    // SAFETY: the caller guarantees that the queues are unused.
    let code = unsafe { sys::rte_eth_dev_reset(id) };

    // iavf can report the reset that this call causes. Keeping that event would repeat the repair
    // for ever.
    if code == 0 {
        events.was_reset.store(false, Ordering::Release);
    }
    code
}

impl PhysicalLink {
    /// Returns the links of a configured port, and subscribes to their events.
    pub(super) fn all_of(port: u16) -> Result<Vec<Self>, DpdkError> {
        let members = bond_members(port);
        let ids = if members.is_empty() { vec![port] } else { members };
        ids.into_iter().map(Self::watch).collect()
    }

    fn watch(id: u16) -> Result<Self, DpdkError> {
        let mut name = [0_u8; NAME_BYTES];
        // SAFETY: an attached port, and room for the longest name.
        let _ = unsafe { sys::rte_eth_dev_get_name_by_port(id, name.as_mut_ptr().cast()) };
        let name = CStr::from_bytes_until_nul(&name).unwrap_or_default().to_string_lossy();

        // The driver may call back until the process ends.
        let events: &'static Events = Box::leak(Box::default());
        for (event, flag) in [
            (sys::RTE_ETH_EVENT_INTR_RESET, &events.was_reset),
            (sys::RTE_ETH_EVENT_INTR_RMV, &events.was_removed),
        ] {
            let flag = ptr::from_ref(flag).cast_mut().cast();
            // SAFETY: an attached port; `set_flag` expects such a flag, which is never freed.
            let code =
                unsafe { sys::rte_eth_dev_callback_register(id, event, Some(set_flag), flag) };
            check(code, "rte_eth_dev_callback_register", &name)?;
        }

        Ok(Self {
            id,
            name: name.into_owned(),
            events,
            membership: Membership::Joined,
            is_under_repair: false,
            reset_thread: None,
            hides_losses: has_driver(id, c"net_ixgbe"),
            missed_before: AtomicU64::new(0),
            missed: AtomicU64::new(0),
        })
    }

    pub(super) fn is_gone(&self) -> bool {
        self.events.was_removed.load(Ordering::Acquire)
            || self.events.lacks_reset.load(Ordering::Acquire)
    }

    /// Returns whether the link is out of its bond, and a reset may bring it back.
    pub(super) fn can_rejoin(&self) -> bool {
        self.membership == Membership::Detached && !self.is_gone()
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_gone() || self.is_under_repair || self.events.was_reset.load(Ordering::Acquire)
    }

    /// Makes the driver initialize the device again, and returns whether the driver can do that.
    ///
    /// # Safety
    /// No thread may use the link's queues until it has been configured and started again.
    pub(super) unsafe fn reset(&mut self) -> Result<bool, DpdkError> {
        self.is_under_repair = self.is_lost();

        // SAFETY: the caller guarantees that the queues are unused.
        let code = unsafe { reset_device(self.id, self.events) };
        self.reset_outcome(code)
    }

    /// Begins a [reset](Self::reset) in another thread. The link counts as lost meanwhile, so nothing
    /// else calls its driver.
    ///
    /// # Safety
    /// See [`Self::reset`].
    pub(super) unsafe fn begin_reset(&mut self) -> Result<(), DpdkError> {
        self.is_under_repair = true;

        let (id, events) = (self.id, self.events);
        let thread = thread::Builder::new().name("holdfast-reset".into()).spawn(move || {
            // SAFETY: the caller guarantees that the queues are unused.
            unsafe { reset_device(id, events) }
        });
        let thread = thread.map_err(|error| {
            refused(Errno(error.raw_os_error().unwrap_or(IO_ERROR)), "pthread_create", &self.name)
        })?;
        self.reset_thread = Some(thread);
        Ok(())
    }

    /// Waits for the reset that [`Self::begin_reset`] began, if there is one, and returns its result.
    pub(super) fn finish_reset(&mut self) -> Option<Result<bool, DpdkError>> {
        let code = self.reset_thread.take()?.join().unwrap_or(-IO_ERROR);
        Some(self.reset_outcome(code))
    }

    /// Notes that the link has been configured with this number of queues, and started.
    pub(super) fn end_repair(&mut self, queues: u16) {
        // The event is then the driver's own, and would repeat the repair for ever.
        if queues > IAVF_QUEUES_WITHOUT_RESET && has_driver(self.id, c"net_iavf") {
            self.events.was_reset.store(false, Ordering::Release);
        }
        self.is_under_repair = false;
    }

    fn reset_outcome(&self, code: c_int) -> Result<bool, DpdkError> {
        if code == NOT_SUPPORTED {
            if !self.is_lost() {
                return Ok(false);
            }
            self.events.lacks_reset.store(true, Ordering::Release);
        }
        check(code, "rte_eth_dev_reset", &self.name).map(|()| true)
    }

    fn is_backup(&self, port: u16) -> bool {
        // SAFETY: a port that differs from its link is a bond.
        port != self.id && unsafe { sys::holdfast_bond_link_is_backup(port, self.id) } != 0
    }

    fn add_counters(&self, port: u16, sum: &mut PortStatistics) -> Result<(), DpdkError> {
        let mut counters = sys::holdfast_counters::default();
        // SAFETY: a started port, and a place for the answer.
        let code = unsafe { sys::holdfast_port_counters(self.id, &raw mut counters) };
        check(code, "rte_eth_stats_get", &self.name)?;

        let sys::holdfast_counters { port: mut raw, mut queue_lost } = counters;
        if self.hides_losses {
            raw.imissed += queue_lost.iter_mut().map(std::mem::take).sum::<u64>();
        }

        // Nobody reads a backup link, so its rings always overflow.
        let before = self.missed_before.swap(raw.imissed, Ordering::Relaxed);
        if !self.is_backup(port) {
            self.missed.fetch_add(raw.imissed.saturating_sub(before), Ordering::Relaxed);
            sum.rx_queue_lost.iter_mut().zip(queue_lost).for_each(|(sum, lost)| *sum += lost);
        }

        sum.rx_packets += raw.ipackets;
        sum.rx_bytes += raw.ibytes;
        sum.rx_errors += raw.ierrors;
        sum.rx_no_buffer += raw.rx_nombuf;
        sum.tx_packets += raw.opackets;
        sum.tx_bytes += raw.obytes;
        sum.tx_errors += raw.oerrors;
        Ok(())
    }
}

impl Port<Started> {
    /// Returns whether every link was removed or reset, for example by the host of a virtual
    /// function. Such a port passes no traffic, although its link may still be reported as up.
    pub fn is_lost(&self) -> bool {
        self.state.links.iter().all(PhysicalLink::is_lost)
    }

    /// Returns whether the device was removed, or a link's driver cannot recover from a reset. A bond
    /// keeps running without a removed link, because a new process could not start it.
    pub fn needs_new_process(&self) -> bool {
        let links = &self.state.links;
        links.iter().all(PhysicalLink::is_gone)
            || links.iter().any(|link| link.events.lacks_reset.load(Ordering::Acquire))
    }

    /// Returns the name of each link of a bond, and whether it could carry traffic: it is up, was not
    /// reset, and any LACP partner has accepted it.
    pub fn bond_links(&self) -> Vec<(String, bool)> {
        let bond = self.state.running.id;
        let describe = |link: &PhysicalLink| {
            // SAFETY: a bond and one of its links.
            let works =
                !link.is_lost() && unsafe { sys::holdfast_bond_link_works(bond, link.id) } != 0;
            (link.name.clone(), works)
        };
        self.state.links.iter().filter(|link| link.id != bond).map(describe).collect()
    }

    /// Returns whether an active-backup bond does not read from the link of this name.
    pub(crate) fn is_backup(&self, name: &str) -> bool {
        let Started { running, links, .. } = &self.state;
        links.iter().any(|link| link.name == name && link.is_backup(running.id))
    }

    /// Reads the port's counters.
    ///
    /// # Errors
    /// Returns [`DpdkError::Refused`] if a driver does not answer.
    pub fn statistics(&self) -> Result<PortStatistics, DpdkError> {
        let Started { running, links, .. } = &self.state;
        let mut sum = PortStatistics {
            rx_joined: running.joined.load(Ordering::Relaxed),
            rx_too_long: running.too_long.load(Ordering::Relaxed),
            ..PortStatistics::default()
        };
        for link in links {
            if !link.is_lost() {
                link.add_counters(running.id, &mut sum)?;
            }
            sum.rx_missed += link.missed.load(Ordering::Relaxed);
        }
        Ok(sum)
    }
}

/// Sets the flag that [`PhysicalLink::watch`] registered. A DPDK thread calls this function.
unsafe extern "C" fn set_flag(
    _port: u16,
    _event: sys::rte_eth_event_type,
    flag: *mut c_void,
    _answer: *mut c_void,
) -> c_int {
    // SAFETY: the flag lives forever.
    let flag = unsafe { &*flag.cast::<AtomicBool>() };
    flag.store(true, Ordering::Release);
    0
}
