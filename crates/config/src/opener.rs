//! The client of the file opener, through which an unprivileged service reads root's files.
//!
//! A request is one packet with an absolute path. The answer is one packet, with a read-only file
//! descriptor, or with an error number that is 0 if the reason for a refusal follows.

use rustix::io::retry_on_intr;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendFlags,
    SocketAddrUnix, SocketFlags, SocketType,
};
use std::fs::File;
use std::io::{self, ErrorKind, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The size limit of a request or an answer.
pub const PACKET_BYTES_MAX: usize = 8_192;
/// The time limit for an answer, which may include the opener's start.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The connection is kept, because each one has its own opener process, which remembers the files
/// that this service started with.
static CONNECTION: Mutex<Option<OwnedFd>> = Mutex::new(None);

/// Returns the opener's socket, if this process runs in a unit that has one.
#[must_use]
pub fn socket() -> Option<PathBuf> {
    std::env::var_os("HOLDFAST_FILES").map(PathBuf::from)
}

pub(crate) fn open(socket: &Path, path: &Path) -> io::Result<File> {
    let path = std::path::absolute(path)?;
    let mut kept = CONNECTION.lock().unwrap_or_else(PoisonError::into_inner);
    let mut attempt = || {
        let connection = kept.take().map_or_else(|| connect(socket), Ok)?;
        ask(&connection, &path).inspect(|_| *kept = Some(connection))
    };
    // The opener may have been stopped since the last request.
    attempt().or_else(|_| attempt()).map_err(|error| {
        let socket = socket.display();
        let what = format!("permission denied, and the file opener {socket} fails: {error}");
        io::Error::new(ErrorKind::PermissionDenied, what)
    })?
}

fn connect(socket: &Path) -> io::Result<OwnedFd> {
    let connection =
        net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    for direction in [Timeout::Send, Timeout::Recv] {
        set_socket_timeout(&connection, direction, Some(TIMEOUT))?;
    }
    net::connect(&connection, &SocketAddrUnix::new(socket)?)?;
    Ok(connection)
}

/// Sends one request, and returns the opener's answer.
///
/// # Errors
/// Fails if there is no answer. The connection must then be closed.
pub fn ask(connection: &OwnedFd, path: &Path) -> io::Result<io::Result<File>> {
    net::send(connection, path.as_os_str().as_bytes(), SendFlags::NOSIGNAL)?;
    let mut answer = [0; PACKET_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = retry_on_intr(|| {
        let buffers = &mut [IoSliceMut::new(&mut answer)];
        net::recvmsg(connection, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)
    })?;
    if let Some(RecvAncillaryMessage::ScmRights(mut files)) = control.drain().next()
        && let Some(file) = files.next()
    {
        return Ok(Ok(file.into()));
    }
    match answer.get(..received.bytes).unwrap_or_default() {
        [] => Err(ErrorKind::UnexpectedEof.into()),
        // The kernel drops a descriptor for which this process has no room.
        [0] => Ok(Err(rustix::io::Errno::MFILE.into())),
        [0, reason @ ..] => {
            Ok(Err(io::Error::new(ErrorKind::PermissionDenied, String::from_utf8_lossy(reason))))
        }
        [number, ..] => Ok(Err(io::Error::from_raw_os_error((*number).into()))),
    }
}
