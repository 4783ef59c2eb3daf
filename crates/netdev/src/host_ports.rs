//! Keeps the NAT ports on the machine's own address apart from the ports of the kernel's sockets.
//!
//! A crash leaves the ports reserved. The kernel's own NAT ignores the reservation, so a
//! masqueraded flow that gets a random port in the range fails.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::{fs, io};

const EPHEMERAL: &str = "/proc/sys/net/ipv4/ip_local_port_range";
const RESERVED: &str = "/proc/sys/net/ipv4/ip_local_reserved_ports";

/// The ports that this process has added to the kernel's reserved ports. Dropping it releases them.
#[derive(Debug, Default)]
pub(crate) struct Reservation(BTreeSet<u16>);

impl Reservation {
    /// Reserves those of `ports` that the kernel could give to a socket, and releases all others.
    pub(crate) fn follow(&mut self, ports: Option<&RangeInclusive<u16>>) -> io::Result<()> {
        let mut wanted = BTreeSet::new();
        if let Some(ports) = ports {
            let ephemeral =
                range(&fs::read_to_string(EPHEMERAL)?).ok_or(io::ErrorKind::InvalidData)?;
            wanted
                .extend(*ports.start().max(ephemeral.start())..=*ports.end().min(ephemeral.end()));
        }
        if wanted.is_empty() && self.0.is_empty() {
            return Ok(());
        }
        // The kernel returns the list only to the first read, which must therefore have room for it.
        let mut text = vec![0; 1 << 18];
        let len = io::Read::read(&mut fs::File::open(RESERVED)?, &mut text)?;
        let text = String::from_utf8_lossy(&text[..len]);
        let before: BTreeSet<u16> = text.split(',').filter_map(range).flatten().collect();
        let of_others = &before - &self.0;
        let after = Vec::from_iter(&of_others | &wanted);
        if !before.iter().eq(&after) {
            let runs = after.chunk_by(|port, next| port + 1 == *next);
            let runs: Vec<_> =
                runs.map(|run| format!("{}-{}", run[0], run[run.len() - 1])).collect();
            fs::write(RESERVED, runs.join(",") + "\n")?;
        }
        self.0 = &wanted - &of_others;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // Ports that stay reserved only leave the kernel fewer to choose from.
        let _ = self.follow(None);
    }
}

/// Parses one port, or the first and last port of a range.
fn range(text: &str) -> Option<RangeInclusive<u16>> {
    let text = text.trim();
    let (first, last) = text.split_once(['-', '\t']).unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}
