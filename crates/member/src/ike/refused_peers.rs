//! A table of recently refused peers, for the operator. It includes peers that got only part of
//! what they requested.

use crate::context::Outputs;
use crate::event::MemberEvent;
use crate::ike::Exchanges;
use crate::{Connection, limits};
use holdfast_ike::{Ike, NegotiationPhase, Refusal, RefusedPeer, Remark};
use holdfast_packet::Nanos;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// A report of an IKE peer that the gateway refused, and of what the gateway would have accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RefusedPeerReply {
    /// The refused IKE peer's latest address.
    pub peer: SocketAddr,
    /// The part of the negotiation that failed.
    pub phase: NegotiationPhase,
    /// Whether the gateway initiated. If so, `offered` is the peer's answer, and `accepted` says
    /// what the gateway sent or expects.
    pub is_initiated: bool,
    /// The identity that the peer claimed; empty if the exchange did not get that far.
    pub identity: String,
    /// The connections that the peer probably meant; empty if nothing points to one.
    pub connection: String,
    /// The name of the reason why the IKE peer was refused.
    pub reason: &'static str,
    /// The proposals or traffic selectors that the refused peer offered, as text.
    pub offered: String,
    /// The proposals or traffic selectors that the gateway would accept.
    pub accepted: String,
    /// The number of times that this IKE peer was refused for this reason.
    pub count: u64,
    /// The time at which this IKE peer was first refused.
    pub first: Nanos,
    /// The time at which this IKE peer was last refused.
    pub last: Nanos,
}

impl fmt::Display for RefusedPeerReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { peer, identity, connection, reason, offered, count, .. } = self;
        write!(f, "peer {peer} refused")?;
        for (what, text) in [("as", identity), ("for connection", connection)] {
            if !text.is_empty() {
                write!(f, " {what} {text}")?;
            }
        }
        write!(f, " in {}: {}", self.phase, reason.replace('_', " "))?;
        if !offered.is_empty() {
            write!(f, "; it offered {offered}")?;
        }
        f.write_str(&self.accepted_clause())?;
        if *count > 1 { write!(f, " ({count} times)") } else { Ok(()) }
    }
}

/// The priority of a row when the table of refused IKE peers is full. The lowest priority is
/// evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Priority {
    /// The sender did not go on after IKE_SA_INIT, as scanners and spoofed packets do. Such a row
    /// of the table of refused peers is not logged.
    InitOnly,
    /// The refused IKE peer gave no identity, so its address may be spoofed.
    Nameless,
    Named,
}

impl RefusedPeerReply {
    /// Returns the phase and the reason in a few words.
    #[must_use]
    pub fn summary(&self) -> String {
        format!("{}: {}", self.phase, self.reason.replace('_', " "))
    }

    /// Returns the end of a message about a refused IKE peer, such as "; this gateway accepts ...",
    /// or an empty string if there is nothing to add.
    fn accepted_clause(&self) -> String {
        match &self.accepted {
            text if text.is_empty() => String::new(),
            // This text is a whole sentence that names the holder of the address.
            text if self.reason == Refusal::AddressTaken.name() => format!("; {text}"),
            text => format!("; this gateway accepts {text}"),
        }
    }

    fn priority(&self) -> Priority {
        let unfinished = [Refusal::HalfOpenTimeout.name(), Refusal::HalfOpenEvicted.name()];
        match self.identity.is_empty() {
            true if unfinished.contains(&self.reason) => Priority::InitOnly,
            true => Priority::Nameless,
            false => Priority::Named,
        }
    }

    /// Returns the peer's IPv4 address or IPv6 /48.
    const fn site(&self) -> u128 {
        match self.peer.ip() {
            IpAddr::V4(address) => address.to_bits() as u128,
            IpAddr::V6(address) => address.to_bits() >> 80 << 80,
        }
    }
}

/// The reasons for refusing a request of an IKE peer that is already logged in. A refusal for any
/// other reason dates from an earlier, failed login.
const AFTER_LOGIN: [Refusal; 6] = [
    Refusal::NoProposal,
    Refusal::SelectorsUnacceptable,
    Refusal::AddressTaken,
    Refusal::AddressNotRequested,
    Refusal::AddressOutsidePool,
    Refusal::PoolExhausted,
];

/// The key in the table of refused peers: the peer's address, its identity and the reason.
type Key = (IpAddr, String, &'static str);

/// A bounded table of the IKE peers that the gateway refused most recently.
#[derive(Debug, Default)]
pub(crate) struct RefusedPeers {
    rows: BTreeMap<Key, RefusedPeerReply>,
    /// The start of the current rate-limiting minute, and the number of log lines in it.
    lines: (Nanos, u32),
}

impl RefusedPeers {
    /// Counts the refusal of an IKE peer. Returns its row in the table of refused peers if the
    /// refusal should be logged.
    fn add(&mut self, now: Nanos, refused: RefusedPeer) -> Option<&RefusedPeerReply> {
        let identity = refused.identity.map(|identity| identity.to_string()).unwrap_or_default();
        let reason = refused.reason.name();
        let key = (refused.peer.ip(), identity.clone(), reason);
        let before = self.rows.remove(&key);
        if self.rows.len() >= limits::REFUSED_PEERS_MAX {
            self.forget_one();
        }
        let row = RefusedPeerReply {
            peer: refused.peer,
            phase: refused.phase,
            is_initiated: false,
            identity,
            connection: refused.connection,
            reason,
            offered: refused.offered,
            accepted: refused.accepted,
            count: before.as_ref().map_or(0, |row| row.count).saturating_add(1),
            first: before.as_ref().map_or(now, |row| row.first),
            last: now,
        };
        let is_worth_a_line =
            row.count.is_power_of_two() && row.priority() > Priority::InitOnly && self.may_log(now);
        let row = self.rows.entry(key).or_insert(row);
        is_worth_a_line.then_some(&*row)
    }

    /// Returns whether the rate limit allows another log line, so that a client with ever-changing
    /// identities cannot fill the disk.
    fn may_log(&mut self, now: Nanos) -> bool {
        let (since, lines) = &mut self.lines;
        if now.ms_since(*since) >= 60_000 {
            (*since, *lines) = (now, 0);
        }
        *lines = lines.saturating_add(1);
        *lines <= limits::REFUSED_PEERS_LINES_A_MINUTE
    }

    /// Evicts a lowest-priority row from the table of refused peers: the oldest row of the IPv4
    /// address or IPv6 /48 that has the most rows.
    fn forget_one(&mut self) {
        // The rows are sorted by address, so those of one site are adjacent.
        let rows: Vec<_> = self.rows.iter().collect();
        let sites = rows.chunk_by(|(_, a), (_, b)| a.site() == b.site());
        let ranked = sites.flat_map(|site| site.iter().map(|(key, row)| (*key, *row, site.len())));
        let oldest = ranked.min_by_key(|(_, row, rows)| (row.priority(), Reverse(*rows), row.last));
        if let Some(key) = oldest.map(|(key, ..)| key.clone()) {
            self.rows.remove(&key);
        }
    }

    /// Returns the refused IKE peers, most recent first.
    pub(crate) fn list(&self) -> Vec<RefusedPeerReply> {
        let mut rows: Vec<_> = self.rows.values().cloned().collect();
        rows.sort_by_key(|row| Reverse(row.last));
        rows
    }

    /// Returns the log text of the gateway's latest refusal of a request from a peer with an
    /// established IKE SA.
    pub(crate) fn of_established(&self, peer: SocketAddr, identity: &str) -> Option<String> {
        let rows = self.rows.range((peer.ip(), identity.to_owned(), "")..);
        let theirs = rows.take_while(|((ip, name, _), _)| *ip == peer.ip() && name == identity);
        let of_sa = |row: &&RefusedPeerReply| AFTER_LOGIN.iter().any(|it| it.name() == row.reason);
        let row = theirs.map(|(_, row)| row).filter(of_sa).max_by_key(|row| row.last)?;
        Some(format!("{}: asked for {}{}", row.reason, row.offered, row.accepted_clause()))
    }
}

impl Exchanges {
    /// Returns the latest refusal from `since` on for each of `connections`, which are sorted by name.
    pub(crate) fn latest_refusals(
        &self,
        since: Nanos,
        connections: &[&Connection],
    ) -> BTreeMap<&str, &RefusedPeerReply> {
        let mut latest = BTreeMap::new();
        let Some((first, last)) = connections.first().zip(connections.last()) else {
            return latest;
        };
        let wanted = first.name.as_str()..=last.name.as_str();

        for row in self.refused_peers.rows.values().filter(|it| it.last >= since) {
            for name in row.connection.split(", ").filter(|name| wanted.contains(name)) {
                let known = latest.entry(name).or_insert(row);
                if known.last < row.last {
                    *known = row;
                }
            }
        }
        latest
    }

    /// Adds a refusal to the table, and logs it within the rate limit.
    pub(crate) fn note_refused(&mut self, out: &mut Outputs, now: Nanos, refused: RefusedPeer) {
        if let Some(row) = self.refused_peers.add(now, refused) {
            out.event(MemberEvent::PeerRefused(Box::new(row.clone())));
        }
    }

    /// Turns IKE's reports about peers into log events.
    pub(crate) fn log_peer_reports(&mut self, engine: &mut Ike, out: &mut Outputs, now: Nanos) {
        while let Some(remark) = engine.poll_remark() {
            let event = match remark {
                Remark::Refused(refused) => {
                    self.note_refused(out, now, refused);
                    None
                }
                Remark::DuplicateIdentity { identity, connection, known, new, replaces } => {
                    let may_log = self.refused_peers.may_log(now);
                    let identity = identity.to_string();
                    may_log.then_some(MemberEvent::IdentityInTwoPlaces {
                        identity,
                        connection,
                        known,
                        new,
                        replaces,
                    })
                }
            };
            event.into_iter().for_each(|event| out.event(event));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_ike::Identity;

    fn refused(n: u32, identity: Option<&str>) -> RefusedPeer {
        RefusedPeer {
            peer: SocketAddr::new(std::net::Ipv4Addr::from_bits(0xc633_0000 + n).into(), 4500),
            phase: NegotiationPhase::Ike,
            identity: identity.map(|name| Identity::Fqdn(name.to_owned())),
            connection: "road".to_owned(),
            reason: Refusal::AuthenticationFailed,
            offered: String::new(),
            accepted: String::new(),
        }
    }

    #[test]
    fn repeatedly_refused_ike_peer_is_listed_once_and_logged_less_and_less_often() {
        let mut peers = RefusedPeers::default();
        let lines: Vec<u64> = (0..20)
            .filter_map(|n| {
                let row = peers.add(Nanos::from_secs(n), refused(1, Some("a")));
                row.map(|row| row.count)
            })
            .collect();
        assert_eq!(lines, [1, 2, 4, 8, 16]);
        let [row] = &peers.list()[..] else { panic!("one row") };
        assert_eq!((row.count, row.first, row.last), (20, Nanos::ZERO, Nanos::from_secs(19)));
    }

    #[test]
    fn status_of_an_established_ike_sa_omits_the_refusal_of_the_peers_earlier_failed_login() {
        let (mut peers, failed) = (RefusedPeers::default(), refused(1, Some("a")));
        peers.add(Nanos::from_secs(2), failed.clone());
        assert_eq!(peers.of_established(failed.peer, "a"), None);
        peers.add(Nanos::ZERO, RefusedPeer { reason: Refusal::PoolExhausted, ..failed.clone() });
        assert!(peers.of_established(failed.peer, "a").unwrap().starts_with("pool_exhausted"));
    }

    #[test]
    fn flood_keeps_other_peers_in_the_table_of_refusals_and_half_open_timeouts_write_no_log_line() {
        let (mut peers, now) = (RefusedPeers::default(), Nanos::from_secs(100));
        peers.add(Nanos::ZERO, refused(0, Some("a client to help")));
        peers.add(Nanos::ZERO, RefusedPeer { reason: Refusal::NoProposal, ..refused(1, None) });
        for n in 2..400 {
            let spoofed = RefusedPeer { reason: Refusal::HalfOpenTimeout, ..refused(n, None) };
            assert!(peers.add(now, spoofed).is_none());
        }
        assert!(peers.list().iter().any(|row| row.reason == "no_proposal"));
        for n in 0..600 {
            peers.add(now, refused(2, Some(&format!("guess{n}"))));
        }
        assert!(peers.list().iter().any(|row| row.identity == "a client to help"));
    }

    #[test]
    fn refused_peer_table_and_log_stay_bounded_under_ike_failures_from_many_addresses() {
        let (mut peers, now) = (RefusedPeers::default(), Nanos::from_secs(100));
        peers.add(now, refused(0, Some("a client to help")));
        let lines = (1..10_000).filter(|n| peers.add(now, refused(*n, None)).is_some()).count();
        assert_eq!(lines, limits::REFUSED_PEERS_LINES_A_MINUTE as usize - 1);
        let rows = peers.list();
        assert_eq!(rows.len(), limits::REFUSED_PEERS_MAX);
        assert!(rows.iter().any(|row| row.identity == "a client to help"));
        assert!(peers.add(now.plus_secs(60), refused(0, None)).is_some(), "a minute later");
    }
}
