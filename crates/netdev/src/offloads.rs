//! Avoids the offloads that damage forwarded packets.
//!
//! Large receive offload (LRO) is kept off, as Linux does on an interface that forwards packets.
//! LRO loses the size of the segments that it merges, so they cannot be restored for a tunnel. The
//! kernel's own merging (GRO) keeps the size, so a shared interface may use it. DPDK's
//! `net_af_packet` truncates merged frames, so its interfaces lose GRO too. The offloads stay off after
//! the daemon has ended, because each change can reset the NIC.

use crate::netlink::features;
use std::fs;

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

/// The state of the unwanted offloads on some interfaces and on those below them.
#[derive(Debug)]
pub struct Offloads {
    unwanted: &'static [&'static str],
    /// The interfaces on which one stays on. They are not asked again, which could reset them.
    pub refusing: Vec<String>,
}

impl Offloads {
    /// Returns the initial state for an interface that is shared with the kernel.
    #[must_use]
    pub const fn shared() -> Self {
        Self { unwanted: &["rx-lro"], refusing: Vec::new() }
    }

    /// Returns the initial state for the interfaces of a `net_af_packet` port.
    #[must_use]
    pub const fn dedicated() -> Self {
        Self { unwanted: &["rx-lro", "rx-gro", "rx-gro-hw"], refusing: Vec::new() }
    }

    /// Turns the offloads off, and returns the interfaces that were changed. It can block for a long
    /// time.
    pub fn turn_off(&mut self, interfaces: &[&str]) -> Vec<String> {
        let names = interfaces.iter().copied().flat_map(stack).collect();
        // A missing interface has no features, and a refusal shows in the features that stay on.
        self.turn_off_with(
            names,
            |name| features::active(name).unwrap_or_default(),
            |name, unwanted| _ = features::turn_off(name, unwanted),
        )
    }

    fn turn_off_with(
        &mut self,
        mut names: Vec<String>,
        active: impl Fn(&str) -> Vec<String>,
        turn_off: impl Fn(&str, &[String]),
    ) -> Vec<String> {
        let unwanted = self.unwanted;
        let unwanted_on = |name: &str| {
            let mut found = active(name);
            found.retain(|it| unwanted.contains(&it.as_str()));
            found
        };

        names.retain(|name| !unwanted_on(name).is_empty());
        for name in names.iter().filter(|it| !self.refusing.contains(it)) {
            // A change of an upper interface may have reached this one.
            let found = unwanted_on(name);
            if !found.is_empty() {
                turn_off(name, &found);
            }
        }
        (self.refusing, names) = names.into_iter().partition(|name| !unwanted_on(name).is_empty());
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
        let (has_lro, refusals, mut offloads) = (Cell::new(true), Cell::new(0), Offloads::shared());
        let active = |name: &str| {
            let lro = (name == "eth1" || has_lro.get()).then_some("rx-lro");
            lro.into_iter().chain(["rx-gro"]).map(str::to_owned).collect::<Vec<_>>()
        };
        let turn_off = |name: &str, asked: &[String]| {
            assert_eq!(asked, ["rx-lro"]);
            match name {
                "eth0" => has_lro.set(false),
                _ => refusals.set(refusals.get() + 1),
            }
        };

        for _ in 0..2 {
            has_lro.set(true);
            let names = vec!["eth0".into(), "eth1".into()];
            assert_eq!(offloads.turn_off_with(names, active, turn_off), ["eth0"]);
            assert_eq!(offloads.refusing, ["eth1"]);
            assert_eq!((has_lro.get(), refusals.get()), (false, 1));
        }
    }
}
