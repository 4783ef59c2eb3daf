//! The `bpf` system call: maps, programs and links. The numbers are those of `linux/bpf.h`.

use super::{Mapping, checked, number, words};
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};

const MAP_CREATE: u32 = 0;
const MAP_LOOKUP: u32 = 1;
const MAP_UPDATE: u32 = 2;
const MAP_DELETE: u32 = 3;
const MAP_NEXT_KEY: u32 = 4;
const PROGRAM_LOAD: u32 = 5;
const LINK_CREATE: u32 = 28;

const GROWS_ON_DEMAND: u32 = 1;
const CAN_BE_MAPPED: u32 = 1 << 10;

/// The size to which the kernel pads an entry of a [`MapKind::SharedArray`].
pub(crate) const SHARED_ENTRY_BYTES: usize = 8;

/// The log level at which the verifier writes errors and statistics, but no instructions.
const LOG_ERRORS: u32 = 4;
const LOG_BYTES: usize = 1 << 16;

/// # Safety
/// Each address in `attributes` must point to as much memory as the command uses.
unsafe fn call(command: u32, attributes: &[u8]) -> io::Result<usize> {
    // SAFETY: the commands above only read `attributes`, and the caller vouches for the addresses.
    let outcome =
        unsafe { libc::syscall(libc::SYS_bpf, command, attributes.as_ptr(), attributes.len()) };
    checked(outcome as i32)
}

/// # Safety
/// As for [`call`], and the command must return a descriptor.
unsafe fn create(command: u32, attributes: &[u8]) -> io::Result<OwnedFd> {
    // SAFETY: the caller's guarantee.
    let fd = unsafe { call(command, attributes) }?;
    // SAFETY: the descriptor is new, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

fn address_of<T>(value: *const T) -> [u8; 8] {
    (value.expose_provenance() as u64).to_ne_bytes()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MapKind {
    SharedArray = 2,
    Programs = 3,
    LeastRecentlyUsed = 9,
    LongestPrefix = 11,
    Sockets = 15,
}

/// A map from keys of `KEY` bytes to 32-bit values.
#[derive(Debug)]
pub(crate) struct Map<const KEY: usize>(OwnedFd);

impl<const KEY: usize> Map<KEY> {
    pub(crate) fn new(kind: MapKind, entries_max: u32) -> io::Result<Self> {
        let flags = match kind {
            MapKind::LongestPrefix => GROWS_ON_DEMAND,
            MapKind::SharedArray => CAN_BE_MAPPED,
            _ => 0,
        };
        let attributes = words(&[kind as u32, KEY as u32, 4, entries_max, flags]);
        // SAFETY: the command has no addresses, and returns a descriptor.
        unsafe { create(MAP_CREATE, &attributes) }.map(Self)
    }

    pub(crate) fn into_descriptor(self) -> OwnedFd {
        self.0
    }

    /// Maps the entries of a [`MapKind::SharedArray`] into this process.
    pub(crate) fn share(&self, len: usize) -> io::Result<Mapping> {
        Mapping::new(&self.0, len)
    }

    pub(crate) fn number(&self) -> u32 {
        number(&self.0)
    }

    /// Returns an entry's value. This does not count as a use in a [`MapKind::LeastRecentlyUsed`].
    pub(crate) fn get(&self, key: &[u8; KEY]) -> io::Result<u32> {
        let mut value = [0_u8; 4];
        let mut attributes = words(&[self.number(), 0]);
        attributes.extend(address_of(key));
        attributes.extend(address_of(value.as_mut_ptr()));

        // SAFETY: the key and the value are alive, and have the sizes with which the map was created.
        unsafe { call(MAP_LOOKUP, &attributes) }?;
        Ok(u32::from_ne_bytes(value))
    }

    /// Returns the keys. They begin again with the first if the latest is removed in the meantime.
    pub(crate) fn keys(&self) -> impl Iterator<Item = [u8; KEY]> {
        std::iter::successors(self.key_after(None), |key| self.key_after(Some(key)))
    }

    fn key_after(&self, key: Option<&[u8; KEY]>) -> Option<[u8; KEY]> {
        let mut next = [0_u8; KEY];
        let mut attributes = words(&[self.number(), 0]);
        attributes.extend(key.map_or([0; 8], |key| address_of(key)));
        attributes.extend(address_of(next.as_mut_ptr()));

        // SAFETY: both keys are alive and have the map's size. A null address asks for the first key.
        unsafe { call(MAP_NEXT_KEY, &attributes) }.ok()?;
        Some(next)
    }

    /// Sets an entry, or removes it if `value` is `None`.
    pub(crate) fn set(&self, key: &[u8; KEY], value: Option<u32>) -> io::Result<()> {
        let mut attributes = words(&[self.number(), 0]);
        attributes.extend(address_of(key));
        attributes.extend(value.iter().flat_map(|value| address_of(value)));
        // SAFETY: the key and the value are alive, and have the sizes with which the map was created.
        unsafe { call(if value.is_some() { MAP_UPDATE } else { MAP_DELETE }, &attributes) }
            .map(drop)
    }
}

/// The place at which a program runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hook {
    Socket = 1,
    TrafficControl = 3,
    SocketLookup = 30,
}

/// The kind of link that attaches a [`Hook::SocketLookup`] program to a network namespace.
pub(crate) const LINK_SOCKET_LOOKUP: u32 = 36;

/// Loads a program. A refusal includes the verifier's reason.
pub(crate) fn load(hook: Hook, instructions: &[[u8; 8]]) -> io::Result<OwnedFd> {
    let mut log = vec![0_u8; LOG_BYTES];
    let mut attributes = words(&[hook as u32, instructions.len() as u32]);
    attributes.extend(address_of(instructions.as_ptr()));
    attributes.extend(address_of(c"Apache-2.0".as_ptr()));
    attributes.extend(words(&[LOG_ERRORS, LOG_BYTES as u32]));
    attributes.extend(address_of(log.as_mut_ptr()));
    // The kernel version and the flags are unused. The name follows them.
    attributes.extend([0; 8]);
    attributes.extend(b"holdfast\0\0\0\0\0\0\0\0");
    // No NIC runs the program. Only a lookup must declare its kind of link.
    attributes.extend(words(&[0, if hook == Hook::SocketLookup { LINK_SOCKET_LOOKUP } else { 0 }]));
    // SAFETY: the addresses are those of the counted instructions, of a C string and of the log. The
    // command returns a descriptor.
    unsafe { create(PROGRAM_LOAD, &attributes) }.map_err(|error| {
        let log = String::from_utf8_lossy(&log);
        let reason = log.split(['\n', '\0']).next().unwrap_or_default();
        io::Error::new(error.kind(), format!("{error} {reason}").trim_end())
    })
}

/// Attaches a program until the returned descriptor is closed. The target is the index of an interface,
/// or the descriptor of a network namespace.
pub(crate) fn link(program: &OwnedFd, target: u32, kind: u32, flags: u32) -> io::Result<OwnedFd> {
    // SAFETY: the command has no addresses, and returns a descriptor.
    unsafe { create(LINK_CREATE, &words(&[number(program), target, kind, flags])) }
}
