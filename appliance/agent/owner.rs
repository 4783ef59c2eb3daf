//! Tracks, on a backend server, which cluster node is the owner (active node). This module does no
//! I/O, and is the only place that accepts or rejects a node's announcement that it is the owner.

use crate::common::agent_protocol::{ToTarget, VERSION_MAJOR};
use holdfast_cluster::{Epoch, Incarnation, MemberId, Owner};
use holdfast_datapath::MarkKey;
use holdfast_packet::MacAddr;
use std::net::{IpAddr, Ipv4Addr};

/// A validated message in which a cluster node tells a backend server that it is the owner (active
/// node).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    /// The member that announces itself as the owner (active node), with its ownership epoch.
    pub owner: Owner,
    /// The common address (cluster VIP) that the owner (active node) holds.
    pub common: Ipv4Addr,
    /// All service IP addresses that the active node announces to a backend server.
    pub services: Vec<IpAddr>,
    /// The cluster's address on the inside network, which is the backend's next hop for replies.
    pub inside: Ipv4Addr,
    /// The MAC address at which the active node receives the backend's replies.
    pub inside_mac: MacAddr,
    /// The key that authenticates GUE packets in this ownership epoch (the term of one active
    /// node).
    pub key: Option<MarkKey>,
}

impl Notice {
    /// Parses a message from the member `from`. Returns `None` if the message is malformed, has
    /// another major version, or names another member: only the owner itself may announce an
    /// ownership.
    pub(crate) fn parse(from: u64, message: &ToTarget) -> Option<Self> {
        let mac: [u8; 6] = message.inside_mac.as_slice().try_into().ok()?;
        let key = match message.key.as_slice() {
            [] => None,
            key => Some(MarkKey::new(key)?),
        };
        let services: Option<Vec<IpAddr>> =
            message.services.iter().map(|bytes| address(bytes)).collect();
        let services = services?;
        let is_valid = message.version_major == VERSION_MAJOR && message.member == from;
        is_valid.then_some(Self {
            owner: Owner {
                member: MemberId(message.member),
                incarnation: Incarnation(message.incarnation),
                epoch: Epoch(message.epoch),
            },
            common: Ipv4Addr::from_bits(message.common),
            services,
            inside: Ipv4Addr::from_bits(message.inside),
            inside_mac: MacAddr(mac),
            key,
        })
    }
}

/// Parses 4 or 16 bytes as an IP address.
fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// The agent's decision about a member's announcement that it is the owner (active node).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The announcement of an active node is new: apply it, then acknowledge it.
    New,
    /// The announcement of an active node is a repeat: acknowledge it again, because the first
    /// acknowledgement may have been lost.
    Known,
    /// The announcement of an active node is outdated: reject it, and send the latest epoch to the
    /// sender.
    Stale {
        /// The highest ownership epoch (the term of one active node) that this backend agent has
        /// accepted.
        known: Epoch,
    },
}

/// A backend agent's record of which cluster node is active, with counters of the announcements
/// that it has acknowledged and rejected.
#[derive(Debug, Default)]
pub struct OwnerTracker {
    latest: Option<Notice>,
    since_unix_ms: u64,
    acknowledged: u64,
    refused_stale: u64,
}

impl OwnerTracker {
    /// Decides whether a member's announcement that it is the owner (active node) is new, repeated
    /// or outdated, and stores it if it is new.
    ///
    /// An epoch never has more than one owner. A second owner with the same epoch comes from a
    /// recreated cluster or from an impostor, and is rejected as stale.
    pub fn evaluate(&mut self, notice: Notice, now_unix_ms: u64) -> Verdict {
        match &self.latest {
            Some(latest) if notice == *latest => return Verdict::Known,
            Some(latest) if notice.owner == latest.owner => {}
            Some(latest) if notice.owner.epoch <= latest.owner.epoch => {
                self.refused_stale = self.refused_stale.saturating_add(1);
                return Verdict::Stale { known: latest.owner.epoch };
            }
            _ => self.since_unix_ms = now_unix_ms,
        }
        self.latest = Some(notice);
        Verdict::New
    }

    /// Counts an acknowledgement that the backend agent sent for an announcement of the active
    /// node.
    pub const fn acknowledged(&mut self) {
        self.acknowledged = self.acknowledged.saturating_add(1);
    }

    /// Returns the latest announcement of an active node that the backend agent has accepted.
    #[must_use]
    pub const fn latest(&self) -> Option<&Notice> {
        self.latest.as_ref()
    }

    /// Returns the time at which the current owner (active node) was first announced, in Unix
    /// milliseconds.
    #[must_use]
    pub const fn since_unix_ms(&self) -> u64 {
        self.since_unix_ms
    }

    /// Returns how many announcements of an active node the backend agent has acknowledged, and how
    /// many it has rejected as stale.
    #[must_use]
    pub const fn counts(&self) -> (u64, u64) {
        (self.acknowledged, self.refused_stale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::agent_protocol::{ToTarget, VERSION_MAJOR};

    fn notice(member: u64, epoch: u64) -> Notice {
        Notice {
            owner: Owner {
                member: MemberId(member),
                incarnation: Incarnation(1),
                epoch: Epoch(epoch),
            },
            common: Ipv4Addr::new(198, 51, 100, 100),
            services: Vec::new(),
            inside: Ipv4Addr::new(192, 0, 2, 100),
            inside_mac: MacAddr([2, 0, 0, 0, 0, member as u8]),
            key: None,
        }
    }

    #[test]
    fn agent_follows_the_active_node_with_the_highest_epoch_in_any_arrival_order() {
        for command in [[2, 3], [3, 2]] {
            let mut tracker = OwnerTracker::default();
            assert_eq!(tracker.evaluate(notice(1, 1), 10), Verdict::New);
            for epoch in command {
                tracker.evaluate(notice(epoch, epoch), 20);
            }
            assert_eq!(tracker.latest(), Some(&notice(3, 3)));
            assert_eq!(tracker.counts().1, u64::from(command == [3, 2]));
        }
    }

    #[test]
    fn agent_rejects_a_previous_active_node_and_reports_the_latest_epoch() {
        let mut tracker = OwnerTracker::default();
        tracker.evaluate(notice(2, 7), 10);
        assert_eq!(tracker.evaluate(notice(1, 6), 20), Verdict::Stale { known: Epoch(7) });
        assert_eq!(tracker.evaluate(notice(1, 7), 20), Verdict::Stale { known: Epoch(7) });
        assert_eq!(tracker.latest(), Some(&notice(2, 7)));
        assert_eq!((tracker.counts(), tracker.since_unix_ms()), ((0, 2), 10));
    }

    #[test]
    fn backend_agent_ignores_a_repeated_active_node_announcement_unless_it_adds_a_gue_key() {
        let mut tracker = OwnerTracker::default();
        assert_eq!(tracker.evaluate(notice(2, 7), 10), Verdict::New);
        assert_eq!(tracker.evaluate(notice(2, 7), 20), Verdict::Known);
        let with_key = Notice { key: MarkKey::new(&[1; 16]), ..notice(2, 7) };
        assert_eq!(tracker.evaluate(with_key.clone(), 30), Verdict::New);
        assert_eq!((tracker.latest(), tracker.since_unix_ms()), (Some(&with_key), 10));
    }

    #[test]
    fn agent_rejects_active_node_announcements_that_are_malformed_or_name_another_member() {
        let message = |member, version_major, mac: &[u8], key: &[u8]| ToTarget {
            version_major,
            member,
            incarnation: 1,
            epoch: 9,
            common: 1,
            inside: 2,
            inside_mac: mac.to_vec(),
            key: key.to_vec(),
            services: vec![vec![0; 4], vec![0; 16]],
            members: None,
            networks: None,
        };
        let read = |message: ToTarget| Notice::parse(2, &message).is_some();
        assert!(read(message(2, VERSION_MAJOR, &[0; 6], &[])));
        assert!(read(message(2, VERSION_MAJOR, &[0; 6], &[1; 16])));
        assert!(!read(message(3, VERSION_MAJOR, &[0; 6], &[])));
        assert!(!read(message(2, VERSION_MAJOR + 1, &[0; 6], &[])));
        assert!(!read(message(2, VERSION_MAJOR, &[0; 5], &[])));
        assert!(!read(message(2, VERSION_MAJOR, &[0; 6], &[1; 15])));
        let mut odd = message(2, VERSION_MAJOR, &[0; 6], &[]);
        odd.services.push(vec![0; 5]);
        assert!(!read(odd));
    }
}
