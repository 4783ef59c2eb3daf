//! TUN and TAP devices, which vanish with their last descriptor.

use crate::netlink::{Link, exchange, message};
use crate::sys::{self, words};
use crate::{cannot, when_free};
use std::io;
use std::os::fd::OwnedFd;

/// The number of packets that can wait for a worker, as in a packet ring.
const QUEUE_PACKETS: u32 = 4_096;

/// Creates a device of the `kind` TUN or TAP, brings it up, and returns it with its index.
pub(crate) fn open(name: &str, kind: i32, mtu: u16) -> io::Result<(OwnedFd, u32)> {
    let device = when_free(|| sys::open_tun(name, kind))
        .map_err(cannot(&format!("create the interface {name} through /dev/net/tun")))?;
    let (index, flags) = (Link::named(name)?.index(), (libc::IFF_UP | libc::IFF_NOARP) as u32);
    let [mtu, queue] = [mtu.into(), QUEUE_PACKETS].map(u32::to_ne_bytes);
    let attributes = [(libc::IFLA_MTU, &mtu[..]), (libc::IFLA_TXQLEN, &queue)];
    exchange(&message(libc::RTM_SETLINK, 0, &words(&[0, index, flags, flags]), &attributes))?;
    Ok((device, index))
}

/// Brings a device up again if somebody has set it down.
pub(crate) fn keep_up(index: u32) -> io::Result<()> {
    let up = libc::IFF_UP as u32;
    exchange(&message(libc::RTM_SETLINK, 0, &words(&[0, index, up, up]), &[])).map(drop)
}
