//! Starts a port, or one link of a bond, again. Every call here can block for seconds.

use super::links::{Membership, PhysicalLink};
use super::{Port, Running, Started, drivers};
use crate::QueuePair;
use crate::error::{DpdkError, check};
use holdfast_dpdk_sys as sys;
use std::sync::Arc;
use std::task::Poll;
use std::thread::JoinHandle;

/// The links whose devices are initialized again when a port is reopened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetScope {
    /// The links whose drivers have asked for it.
    Requested,
    /// All links whose drivers can do it, in case one has missed a reset.
    All,
}

impl Port<Started> {
    /// Stops the port and starts it with its first settings. The caller must set the steering and
    /// the unicast filters again.
    ///
    /// # Errors
    /// Returns [`DpdkError::InUse`] while a queue pair exists, or the driver's refusal. After a
    /// refusal, the port passes nothing until another call succeeds.
    pub fn reopen(&mut self, scope: ResetScope) -> Result<Vec<QueuePair>, DpdkError> {
        let device = Arc::clone(&self.exclusive()?.device);
        // A device that was reset may refuse, but is stopped by the next step.
        // SAFETY: no queue pair exists.
        let _ = unsafe { sys::holdfast_port_stop(device.id) };

        let Started { links, setup, .. } = &mut self.state;
        setup.network_rules.clear();
        for link in links.iter_mut().filter(|link| link.membership == Membership::Joined) {
            let is_wanted = link.is_lost() || scope == ResetScope::All;
            // SAFETY: as above.
            let was_reset = is_wanted && unsafe { link.reset() }?;
            // A bond configures its links when it starts.
            if was_reset && link.id == device.id {
                setup.frees_fast = device.configure(&setup.options, setup.pool)?;
            }
        }
        // A virtual function without an assigned address draws a new one.
        if device.mac()? != setup.mac {
            device.set_mac(setup.mac)?;
        }

        // SAFETY: an open, configured port.
        check(unsafe { sys::rte_eth_dev_start(device.id) }, "rte_eth_dev_start", &device.name)?;
        for link in links.iter_mut().filter(|link| link.membership == Membership::Joined) {
            link.end_repair(setup.options.queues);
        }

        let outcome = device.receive(setup.filters.clone(), setup.options.promiscuous);
        let running = self.exclusive()?;
        (running.unicast_filters, running.refusals) = outcome;
        Ok(self.queue_pairs())
    }

    /// Takes the links that were reset or removed out of a bond that has another one, and returns
    /// whether there were any. The caller must then [renew the queues](Self::renew_queues).
    pub fn detach_lost_links(&mut self) -> bool {
        if self.is_lost() {
            return false;
        }

        let bond = self.state.running.id;
        let mut has_detached = false;
        for link in self.state.links.iter_mut().filter(|link| link.id != bond) {
            if link.membership != Membership::Joined || !link.is_lost() {
                continue;
            }
            // SAFETY: a bond and one of its links, whose queues stay valid.
            if unsafe { sys::holdfast_bond_detach(bond, link.id) } == 0 {
                link.membership = Membership::Leaving;
                has_detached = true;
            }
        }
        has_detached
    }

    /// Returns new queue pairs. The end of the previous ones proves that no burst still uses a
    /// detached link.
    ///
    /// # Errors
    /// Returns [`DpdkError::InUse`] while a queue pair exists.
    pub fn renew_queues(&mut self) -> Result<Vec<QueuePair>, DpdkError> {
        self.exclusive()?;
        Ok(self.queue_pairs())
    }

    /// Returns whether a link waits for [`Self::rejoin_links`].
    pub fn has_detached_links(&self) -> bool {
        self.is_rejoining_links() || self.state.links.iter().any(PhysicalLink::can_rejoin)
    }

    /// Returns whether [`Self::rejoin_links`] has begun a reset and is not ready yet.
    pub fn is_rejoining_links(&self) -> bool {
        self.state.links.iter().any(|link| link.reset_thread.is_some())
    }

    /// Resets the detached links and returns them to the bond, whose other links keep working.
    /// Call this until it is ready.
    ///
    /// A reset can take seconds, in which the bond may need other calls, so it runs in another
    /// thread. Starting the link there would gain nothing, because the bond is locked meanwhile.
    ///
    /// # Errors
    /// Returns the first refusal of a driver.
    pub fn rejoin_links(&mut self) -> Poll<Result<(), DpdkError>> {
        let Started { running, links, setup } = &mut self.state;
        if links.iter().all(|link| link.reset_thread.is_none()) {
            for link in links.iter_mut().filter(|link| link.can_rejoin()) {
                // SAFETY: no burst reaches a detached link.
                unsafe { link.begin_reset() }?;
            }
        }
        if !links.iter().filter_map(|link| link.reset_thread.as_ref()).all(JoinHandle::is_finished)
        {
            return Poll::Pending;
        }

        let bond = running.id;
        let mut outcome = Ok(());
        for link in links {
            let Some(reset) = link.finish_reset() else { continue };
            let joined = reset.and_then(|_| {
                // SAFETY: a bond and a stopped port, which the bond starts before it uses it.
                let code = unsafe { sys::holdfast_bond_attach(bond, link.id) };
                check(code, "rte_eth_bond_member_add", &link.name)
            });
            if joined.is_ok() {
                // Any refusal was reported when the port started.
                drivers::adapt(link.id, &setup.filters.vlans);
                link.membership = Membership::Joined;
                link.end_repair(setup.options.queues);
            }
            outcome = outcome.and(joined);
        }
        Poll::Ready(outcome)
    }

    /// Checks that no queue pair exists.
    fn exclusive(&mut self) -> Result<&mut Running, DpdkError> {
        let name = self.name().to_owned();
        let Started { running, links, .. } = &mut self.state;
        let running = Arc::get_mut(running).ok_or(DpdkError::InUse { name })?;
        for link in links.iter_mut().filter(|link| link.membership == Membership::Leaving) {
            link.membership = Membership::Detached;
        }
        Ok(running)
    }
}
