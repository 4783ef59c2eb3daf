//! systemd's file descriptor store, which holds descriptors for the daemon's next process.
//!
//! The store survives a restart and a crash of the service, but neither a stop nor a reboot.

use super::sd_notify::connect;
use crate::common::os::take_passed_descriptors;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

/// The name of the descriptor of [`KeptMemory`](crate::daemon::restart::KeptMemory).
pub(crate) const MEMORY: &str = "memory";
/// The name of the descriptor of [`Keeper::port_guard`](holdfast_netdev::Keeper::port_guard).
pub(crate) const PORT_GUARD: &str = "port-guard";

/// The longest wait for room in the socket of a busy service manager.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

static PASSED: LazyLock<Mutex<Vec<(String, OwnedFd)>>> =
    LazyLock::new(|| Mutex::new(take_passed_descriptors()));

/// Returns whether a service manager has started this process.
pub(crate) fn exists() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Takes this process's copy of a descriptor that an earlier process stored. The store keeps its own.
pub(crate) fn take(name: &str) -> Option<OwnedFd> {
    PASSED.lock().ok()?.extract_if(.., |(it, _)| it == name).last().map(|(_, passed)| passed)
}

/// Removes the descriptor that an earlier process stored under `name`, and stores `new` instead.
pub(crate) fn replace(name: &str, new: Option<BorrowedFd<'_>>) -> io::Result<()> {
    if PASSED.lock().is_ok_and(|all| all.iter().any(|(it, _)| it == name)) {
        send(&format!("FDSTOREREMOVE=1\nFDNAME={name}"), &[])?;
        drop(take(name));
    }
    // systemd would close a descriptor for which `poll` reports an error, as it does for a BPF map.
    new.map_or(Ok(()), |new| send(&format!("FDSTORE=1\nFDPOLL=0\nFDNAME={name}"), &[new]))
}

fn send(message: &str, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let socket = std::env::var("NOTIFY_SOCKET").ok().and_then(|name| connect(&name));
    let socket = socket.ok_or(io::ErrorKind::NotConnected)?;
    socket.set_nonblocking(false)?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(descriptors));
    let message = [IoSlice::new(message.as_bytes())];
    rustix::io::retry_on_intr(|| sendmsg(&socket, &message, &mut control, SendFlags::empty()))?;
    Ok(())
}
