//! Prepares an interface that is dedicated to DPDK's `net_af_packet`.

use crate::netlink::{CREATE_OR_REPLACE, Link, exchange, message};
use crate::sys::words;
use crate::{cannot, device};
use std::io;

/// `TC_H_ROOT` of `linux/pkt_sched.h`.
const ROOT_QDISC: u32 = u32::MAX;

/// Brings an interface up, and gives it a transmit queue unless it has one.
///
/// Without a queue, frames that a link without carrier rejects stay in the port's ring. They would
/// be sent when the link returns, even if another member is the owner by then.
///
/// # Errors
/// Fails if the interface is missing, or the kernel refuses a change. An interface that is already
/// prepared needs no privileges.
pub fn prepare_dedicated(interface: &str) -> io::Result<()> {
    let link = Link::named(interface).map_err(cannot("find it"))?;
    if !link.is_up() {
        device::keep_up(link.index()).map_err(cannot("bring it up"))?;
    }

    // The kernel chooses the default qdisc when the interface comes up.
    if Link::named(interface)?.get(libc::IFLA_QDISC) == b"noqueue\0" {
        let head = words(&[0, link.index(), 0, ROOT_QDISC, 0]);
        let request =
            message(libc::RTM_NEWQDISC, CREATE_OR_REPLACE, &head, &[(libc::TCA_KIND, b"pfifo\0")]);
        exchange(&request).map_err(cannot("give it a transmit queue"))?;
    }
    Ok(())
}
