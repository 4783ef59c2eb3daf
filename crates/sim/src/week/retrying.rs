//! An application that keeps connecting to a stopped server, from a new port each time.

use super::server::PORT;
use super::tcp::Segment;
use crate::world::HOST;
use holdfast_packet::Nanos;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;

/// The ports of one run, which are more than a site's share of a NAT address.
const PORTS: Range<u16> = 20_000..60_000;

/// The application makes 400 attempts a second.
const BURST: usize = 20;
const PAUSE_MS: u64 = 50;

#[derive(Debug)]
pub(super) struct Retrying {
    host: Ipv4Addr,
    ports: Range<u16>,
    pub(super) due: Nanos,
}

impl Retrying {
    pub(super) const fn new(host: Ipv4Addr, start: Nanos) -> Self {
        Self { host, ports: PORTS, due: start }
    }

    pub(super) fn has_begun(&self) -> bool {
        self.ports != PORTS
    }

    /// Returns the next SYNs. After the last ones, the application rests for `rest_ms`.
    pub(super) fn poll(&mut self, now: Nanos, rest_ms: u64) -> Vec<Segment> {
        let closed = SocketAddrV4::new(HOST, PORT + 1);
        let syn = |port| Segment::syn(SocketAddrV4::new(self.host, port), closed, now.0 as u32);
        let burst = self.ports.by_ref().take(BURST).map(syn).collect();

        self.due = now.plus_ms(PAUSE_MS);
        if self.ports.is_empty() {
            *self = Self::new(self.host, now.plus_ms(rest_ms));
        }
        burst
    }
}
