//! Avoids the offloads that damage forwarded packets.
//!
//! Large receive offload (LRO) is kept off, as Linux does on an interface that forwards packets.
//! LRO loses the size of the segments that it merges, so they cannot be restored for a tunnel. The
//! kernel's own merging (GRO) keeps the size. LRO stays off after the daemon has ended, because each
//! change can reset the NIC.

use crate::sys::{Ethtool, ethtool};
use std::fs;

/// `ETH_FLAG_LRO` of `linux/ethtool.h`.
const LRO: u32 = 1 << 15;
/// The limit on the interfaces of one stack, which is that of a bridge's ports.
const STACK_MAX: usize = 1_024;

/// Returns whether a release of Linux may accept merged UDP datagrams from a packet socket, and then
/// split them wrongly. Until commit 9840036786d9, it makes IP fragments of them. Early updates of 7.0
/// write wrong lengths and checksums (commits 78effd896eee and 5f17ae0f595a), and Tailscale's issue
/// 21335 names 7.1.5 as the first release without such faults.
pub(crate) fn damages_merged_udp(release: &str) -> bool {
    let mut numbers = release.split(|it: char| !it.is_ascii_digit());
    let version: [u32; 3] =
        std::array::from_fn(|_| numbers.next().and_then(|it| it.parse().ok()).unwrap_or(0));

    matches!(version, [6, 2..=4, _] | [7, 0, _] | [7, 1, 0..=4])
}

/// Returns an interface and all below it, such as a VLAN's bond and that bond's NICs.
pub(crate) fn stack(interface: &str) -> Vec<String> {
    let mut all = vec![interface.to_owned()];
    for at in 0..STACK_MAX {
        let Some(name) = all.get(at) else { break };
        let entries =
            fs::read_dir(format!("/sys/class/net/{name}")).into_iter().flatten().flatten();
        let lower =
            |it: fs::DirEntry| Some(it.file_name().to_str()?.strip_prefix("lower_")?.to_owned());
        all.extend(entries.filter_map(lower));
    }
    all
}

/// The state of LRO on an interface and on those below it.
#[derive(Debug, Default)]
pub struct Lro {
    /// The interfaces on which LRO stays on. They are not asked again, which could reset them.
    pub refusing: Vec<String>,
}

impl Lro {
    /// Turns LRO off, and returns the interfaces that were changed. It can block for a long time.
    pub fn turn_off(&mut self, interface: &str) -> Vec<String> {
        self.turn_off_with(stack(interface), |name, request| ethtool(name, request).unwrap_or(0))
    }

    fn turn_off_with(
        &mut self,
        mut names: Vec<String>,
        ask: impl Fn(&str, Ethtool) -> u32,
    ) -> Vec<String> {
        let is_on = |name: &String| ask(name, Ethtool::GetFlags) & LRO != 0;
        names.retain(is_on);
        for name in names.iter().filter(|it| !self.refusing.contains(it)) {
            let flags = ask(name, Ethtool::GetFlags);
            if flags & LRO != 0 {
                ask(name, Ethtool::SetFlags(flags & !LRO));
            }
        }
        (self.refusing, names) = names.into_iter().partition(is_on);
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    #[test]
    fn only_the_faulty_kernel_series_get_no_merged_udp() {
        let releases = ["6.2.0-39-generic", "7.0.3", "6.20.1", "6.12.43+deb13-amd64"];
        assert_eq!(releases.map(damages_merged_udp), [true, true, false, false]);

        let releases = ["7.1.0-rc4", "7.1.4+deb14-amd64", "7.1.5", "7.1.14"];
        assert_eq!(releases.map(damages_merged_udp), [true, true, false, false]);
    }

    #[test]
    fn lro_is_turned_off_whenever_it_is_on_and_a_refusing_nic_is_asked_once() {
        let (flags, refusals, mut lro) = (Cell::new(0), Cell::new(0), Lro::default());
        let driver = |name: &str, request| match (name, request) {
            ("eth0", Ethtool::GetFlags) => flags.get(),
            ("eth0", Ethtool::SetFlags(new)) => flags.replace(new),
            (_, Ethtool::GetFlags) => LRO,
            (_, Ethtool::SetFlags(_)) => refusals.replace(refusals.get() + 1),
        };
        for _ in 0..2 {
            flags.set(LRO | 0x100);
            assert_eq!(lro.turn_off_with(vec!["eth0".into(), "eth1".into()], driver), ["eth0"]);
            assert_eq!(lro.refusing, ["eth1"]);
            assert_eq!((flags.get(), refusals.get()), (0x100, 1));
        }
    }
}
