//! A thread that monitors the host resources that the member needs to serve: file descriptors, and
//! a BGP session if the common address is routed. The controller only reads the results, because
//! reading `/proc` can block.

use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fs, io, thread};

/// The interval between two checks of the host's file descriptors and BGP sessions. Listing the TCP
/// connections of a large host takes milliseconds.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const BGP_PORT: u16 = 179;

/// `TCP_ESTABLISHED` as `/proc/net/tcp` prints it.
const ESTABLISHED: &str = "01";

#[derive(Debug, Default)]
struct Findings {
    has_bgp: AtomicBool,
    is_out_of_descriptors: AtomicBool,
}

/// A handle to the latest results of the thread that monitors the host's file descriptors and BGP
/// sessions. The thread ends once the handle is dropped.
#[derive(Debug)]
pub struct HostMonitor(Arc<Findings>);

impl HostMonitor {
    /// Starts the host monitoring thread, which also looks for BGP sessions from the address
    /// `speaker`, if there is one.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn start(speaker: Option<Ipv4Addr>) -> io::Result<Self> {
        let findings = Arc::new(Findings::default());
        let shared = Arc::downgrade(&findings);
        thread::Builder::new()
            .name("holdfast-host".into())
            .spawn(move || watch(&shared, speaker))?;
        Ok(Self(findings))
    }

    /// Returns whether a connection to a BGP neighbour was established at two checks in a row.
    #[must_use]
    pub fn has_bgp(&self) -> bool {
        self.0.has_bgp.load(Ordering::Relaxed)
    }

    /// Returns whether this process was out of file descriptors when the host monitoring thread
    /// last checked.
    #[must_use]
    pub fn is_out_of_descriptors(&self) -> bool {
        self.0.is_out_of_descriptors.load(Ordering::Relaxed)
    }
}

fn watch(findings: &Weak<Findings>, speaker: Option<Ipv4Addr>) {
    let mut sessions_before = Vec::new();
    while let Some(findings) = findings.upgrade() {
        let error = fs::File::open("/dev/null").err().and_then(|error| error.raw_os_error());
        let is_out = matches!(error, Some(libc::EMFILE | libc::ENFILE));
        findings.is_out_of_descriptors.store(is_out, Ordering::Relaxed);
        // If the table cannot be read, the previous result is kept.
        if let Some(speaker) = speaker
            && let Ok(table) = fs::read_to_string("/proc/self/net/tcp")
        {
            let mut sessions = bgp_sessions(&table, speaker);
            if sessions.is_empty() {
                // Some routing daemons accept IPv4 connections on an IPv6 socket.
                let table = fs::read_to_string("/proc/self/net/tcp6").unwrap_or_default();
                sessions = bgp_sessions(&table, speaker);
            }
            // A router that refuses the session accepts the connection first, for a moment.
            let has_lasted = sessions.iter().any(|session| sessions_before.contains(session));
            findings.has_bgp.store(has_lasted, Ordering::Relaxed);
            sessions_before = sessions;
        }
        drop(findings);
        thread::park_timeout(CHECK_INTERVAL);
    }
}

/// Returns both ends of each established BGP connection of `speaker` in the kernel's table of TCP
/// connections.
fn bgp_sessions(table: &str, speaker: Ipv4Addr) -> Vec<String> {
    // The kernel prints an address as a number in the host's byte order; IPv4 in IPv6 is the last
    // such number.
    let own = format!("{:08X}:", u32::from_ne_bytes(speaker.octets()));
    let port = format!(":{BGP_PORT:04X}");
    let session = |line: &str| {
        let mut fields = line.split_whitespace().skip(1);
        let (local, remote, state) = (fields.next()?, fields.next()?, fields.next()?);
        let is_bgp = local.ends_with(&port) || remote.ends_with(&port);
        (state == ESTABLISHED && is_bgp && local.contains(&own))
            .then(|| format!("{local} {remote}"))
    };
    table.lines().filter_map(session).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bgp_monitor_counts_only_established_sessions_of_the_members_own_address() {
        let speaker = Ipv4Addr::new(10, 1, 1, 2);
        let own = format!("{:08X}", u32::from_ne_bytes(speaker.octets()));
        let count = |local: &str, rest: &str| {
            bgp_sessions(&format!("  sl  local_address\n   0: {local} {rest} 0:0 0\n"), speaker)
                .len()
        };
        assert_eq!(count(&format!("{own}:9C40"), "0101010A:00B3 01"), 1, "initiated here");
        assert_eq!(count(&format!("{own}:00B3"), "0101010A:9C40 01"), 1, "initiated by the router");
        let mapped = format!("0000000000000000FFFF0000{own}:00B3");
        assert_eq!(count(&mapped, "0000000000000000FFFF00000101010A:9C40 01"), 1);
        assert_eq!(count(&format!("{own}:9C40"), "0101010A:00B3 02"), 0, "still connecting");
        assert_eq!(count(&format!("{own}:9C40"), "0101010A:00B3 08"), 0, "closed by the router");
        assert_eq!(count(&format!("{own}:9C40"), "0101010A:0016 01"), 0, "another port");
        assert_eq!(count("0100007F:9C40", "0101010A:00B3 01"), 0, "another address");
    }
}
