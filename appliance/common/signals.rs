//! Delivers Unix signals as poll events.

use mio::net::UnixStream;
use mio::{Interest, Registry, Token};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::low_level::pipe;
use std::io::{self, ErrorKind, Read};

/// A signal handler that wakes the poll on `SIGTERM`, `SIGINT` and `SIGHUP`.
#[derive(Debug)]
pub(crate) struct Signals {
    stop: UnixStream,
    hangup: UnixStream,
}

impl Signals {
    pub(crate) fn new(registry: &Registry, token: Token) -> io::Result<Self> {
        let stop = watch(registry, token, &[SIGTERM, SIGINT])?;
        let hangup = watch(registry, token, &[SIGHUP])?;
        Ok(Self { stop, hangup })
    }

    /// Returns whether `SIGTERM` or `SIGINT` was received since the last call.
    pub(crate) fn take_stop(&mut self) -> bool {
        take(&mut self.stop)
    }

    /// Returns whether `SIGHUP` was received since the last call.
    pub(crate) fn take_hangup(&mut self) -> bool {
        take(&mut self.hangup)
    }
}

fn watch(registry: &Registry, token: Token, signals: &[i32]) -> io::Result<UnixStream> {
    let (here, there) = std::os::unix::net::UnixStream::pair()?;
    here.set_nonblocking(true)?;
    let mut here = UnixStream::from_std(here);
    for signal in signals {
        pipe::register(*signal, there.try_clone()?)?;
    }
    registry.register(&mut here, token, Interest::READABLE)?;
    Ok(here)
}

fn take(stream: &mut UnixStream) -> bool {
    let mut bytes = [0u8; 64];
    let mut any = false;
    loop {
        match stream.read(&mut bytes) {
            Ok(1..) => any = true,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Ok(0) | Err(_) => return any,
        }
    }
}
