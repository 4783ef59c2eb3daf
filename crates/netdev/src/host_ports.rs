//! Divides the ports of the machine's own address between source NAT and the kernel's sockets.
//!
//! A crash leaves NAT's ports reserved.

use crate::forwarded_ports::ForwardedPorts;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::{fs, io};

const EPHEMERAL: &str = "/proc/sys/net/ipv4/ip_local_port_range";
const RESERVED: &str = "/proc/sys/net/ipv4/ip_local_reserved_ports";

/// The number of ephemeral ports that the kernel keeps, whatever NAT is configured to use.
const KERNEL_PORTS_MIN: usize = 4_096;
/// The longest run of reserved ports that stands for a service. A longer run may have been reserved
/// for NAT, by the operator or by a process that crashed.
const SERVICE_PORTS_MAX: usize = 127;

/// The kernel's settings for choosing a socket's port.
#[derive(Debug)]
pub struct KernelPorts {
    /// The ports from which the kernel chooses.
    pub ephemeral: RangeInclusive<u16>,
    /// The ports that the kernel never chooses.
    pub reserved: BTreeSet<u16>,
    forwarded: BTreeSet<u16>,
}

/// The division of the configured NAT ports.
#[derive(Debug, Default)]
pub struct Division {
    /// The ephemeral ports that go to NAT, and must therefore be reserved.
    pub taken: BTreeSet<u16>,
    /// The ephemeral ports that the kernel cannot spare.
    pub(crate) kept: BTreeSet<u16>,
    /// The ports that the operator has reserved for services, or that the firewall forwards.
    pub services: BTreeSet<u16>,
    /// The number of ports that the kernel is left with, if NAT asks for too many.
    pub shortage: Option<usize>,
}

impl KernelPorts {
    /// Reads the settings.
    ///
    /// # Errors
    /// Fails if `/proc/sys` cannot be read.
    pub fn read() -> io::Result<Self> {
        Self::read_with(&mut ForwardedPorts::default())
    }

    fn read_with(forwarded: &mut ForwardedPorts) -> io::Result<Self> {
        let ephemeral = range(&fs::read_to_string(EPHEMERAL)?).ok_or(io::ErrorKind::InvalidData)?;
        // The kernel returns the list only to the first read, which must therefore have room for it.
        let mut text = vec![0; 1 << 18];
        let len = io::Read::read(&mut fs::File::open(RESERVED)?, &mut text)?;
        let text = String::from_utf8_lossy(&text[..len]);
        Ok(Self {
            ephemeral,
            forwarded: forwarded.current().clone(),
            reserved: text.split(',').filter_map(range).flatten().collect(),
        })
    }

    /// Divides the ports that `nat` asks for.
    #[must_use]
    pub fn divide(&self, nat: &RangeInclusive<u16>) -> Division {
        let Self { ephemeral, reserved, forwarded } = self;
        let services = runs(reserved).into_iter().filter(|it| it.len() <= SERVICE_PORTS_MAX);
        let services: BTreeSet<u16> = services
            .flatten()
            .chain(forwarded.iter().copied())
            .filter(|it| nat.contains(it))
            .collect();
        let overlap = *nat.start().max(ephemeral.start())..=*nat.end().min(ephemeral.end());
        let unusable = reserved.iter().filter(|it| ephemeral.contains(*it) && !nat.contains(*it));
        let others = ephemeral.len() - overlap.len() - unusable.count();
        let mut contested = overlap.filter(|it| !services.contains(it));
        let kept: BTreeSet<u16> =
            contested.by_ref().take(KERNEL_PORTS_MIN.saturating_sub(others)).collect();
        let taken: BTreeSet<u16> = contested.collect();
        let shortage = (taken.len() > others || !kept.is_empty()).then_some(others + kept.len());
        Division { taken, kept, services, shortage }
    }
}

/// The ports that this process has added to the kernel's reserved ports. Dropping it releases them.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    added: BTreeSet<u16>,
    forwarded: ForwardedPorts,
    pub(crate) division: Division,
}

impl Reservation {
    /// Reserves those of `ports` that the kernel must not give to a socket, and releases all others.
    pub(crate) fn follow(&mut self, ports: Option<&RangeInclusive<u16>>) -> io::Result<()> {
        self.division = Division::default();
        if ports.is_none() && self.added.is_empty() {
            return Ok(());
        }
        let KernelPorts { ephemeral, reserved: before, forwarded } =
            KernelPorts::read_with(&mut self.forwarded)?;
        let of_others = KernelPorts { ephemeral, reserved: &before - &self.added, forwarded };
        self.division = ports.map(|it| of_others.divide(it)).unwrap_or_default();
        let after = &(&of_others.reserved - &self.division.kept) | &self.division.taken;
        if before != after {
            let runs: Vec<_> =
                runs(&after).iter().map(|it| format!("{}-{}", it.start(), it.end())).collect();
            fs::write(RESERVED, runs.join(",") + "\n")?;
        }
        self.added = &self.division.taken - &of_others.reserved;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // Ports that stay reserved only leave the kernel fewer to choose from.
        let _ = self.follow(None);
    }
}

fn runs(ports: &BTreeSet<u16>) -> Vec<RangeInclusive<u16>> {
    let ports = Vec::from_iter(ports.iter().copied());
    ports.chunk_by(|port, next| port + 1 == *next).map(|it| it[0]..=it[it.len() - 1]).collect()
}

/// Parses one port, or the first and last port of a range.
fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let text = text.trim();
    let (first, last) = text.split_once(['-', '\t']).unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}
