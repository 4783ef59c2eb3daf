//! Read-only questions about the state of an endpoint.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::Bound;

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::codec::{ExchangeType, Header};
use crate::endpoint::IkeSaSummary;
use crate::exchanges::rekey_child::is_closing;
use crate::overload::fairness::Source;
use crate::policy::access::Verdict;
use crate::policy::auto_start::{ConnectionState, DuplicateSas};
use crate::policy::config::Unique;
use crate::sa::half_open::HalfOpen;
use crate::sa::{IkeSa, Phase};
use crate::{Datagram, Ike, IkeCounters, IkeSpi};

/// The time within which two logins of a peer count as simultaneous. It allows for one retransmission
/// by strongSwan.
const SIMULTANEOUS_MS: u64 = 5_000;

/// The maximum number of IKE SAs that are examined when looking for the peers at one outer address.
/// Rekeyed SAs stay for only a few seconds.
const LOOKED_AT_MAX: usize = 8;

impl IkeSa {
    fn summary(&self) -> IkeSaSummary {
        IkeSaSummary {
            spi: self.local_spi,
            spi_i: self.spi_i(),
            spi_r: self.spi_r(),
            connection: self.authenticated.connection().to_owned(),
            peer: self.path.remote,
            identity: self.authenticated.identity().clone(),
            state: match self.phase {
                Phase::Established => "established",
                Phase::Replaced => "replaced",
                Phase::Closing => "closing",
            },
            lease: self.lease.clone(),
            children: self.children.keys().copied().collect(),
            sync: self.sync.support(),
            certificate_expiry_unix_s: self.authenticated.expiry_unix_s(),
            suite: self.suite,
            has_ppk: self.authenticated.ppk_fingerprint.is_some(),
        }
    }
}

impl Ike {
    /// Returns whether this IKE SA exists, was closed recently, or is being initiated by us.
    #[must_use]
    pub fn has_ike_sa(&self, spi: IkeSpi) -> bool {
        self.sas.contains(spi) || self.initiator.by_spi.contains_key(&spi)
    }

    /// Returns whether a message belongs to a known IKE SA. Use this while IKE SAs are still being
    /// [restored](Self::restore), when an unknown SPI may belong to an SA that is not restored yet.
    #[must_use]
    pub fn knows_sa_of(&self, datagram: &Datagram) -> bool {
        let is_recorded =
            |spi| self.responder.half_open.get(spi).is_some_and(HalfOpen::is_recorded);
        datagram.receiver_spi().is_some_and(|spi| self.has_ike_sa(spi) || is_recorded(spi))
    }

    /// Returns whether this side is deleting a Child SA, as it does with the old SA after a rekey
    /// that it initiated.
    #[must_use]
    pub fn is_closing_child(&self, spi: Spi) -> bool {
        self.sas.of_child(spi).is_some_and(|sa| is_closing(sa, spi))
    }

    /// Returns whether our request to rekey an IKE SA awaits its response.
    #[must_use]
    pub fn is_rekeying(&self, spi: IkeSpi) -> bool {
        self.sas.by_spi.get(&spi).is_some_and(|sa| sa.rekeying_ike())
    }

    /// Returns the counters of IKE events, such as established SAs, rekeys and refused messages.
    #[must_use]
    pub const fn counters(&self) -> &IkeCounters {
        &self.out.counters
    }

    /// Returns the current number of half-open IKE SAs.
    #[must_use]
    pub fn half_open(&self) -> usize {
        self.responder.half_open.open()
    }

    /// Returns the number of IKE SAs that we are initiating.
    #[must_use]
    pub fn initiations(&self) -> usize {
        self.initiator.by_spi.values().filter(|begun| !begun.given_up).count()
    }

    /// Returns all IKE SAs, ordered by local SPI.
    pub fn sas(&self) -> impl Iterator<Item = IkeSaSummary> + '_ {
        self.sas_after(None)
    }

    /// Returns the IKE SAs whose local SPI is greater than `spi`, which need not exist. Returns all
    /// IKE SAs for `None`.
    pub fn sas_after(&self, spi: Option<IkeSpi>) -> impl Iterator<Item = IkeSaSummary> + '_ {
        let first = spi.map_or(Bound::Unbounded, Bound::Excluded);
        self.sas.by_spi.range((first, Bound::Unbounded)).map(|(_, sa)| sa.summary())
    }

    /// Returns the IKE SA with this local SPI.
    #[must_use]
    pub fn summary_of(&self, spi: IkeSpi) -> Option<IkeSaSummary> {
        self.sas.by_spi.get(&spi).map(|sa| sa.summary())
    }

    /// Returns the established IKE SA with the peer at `address`, if there is exactly one. Several
    /// peers may share the address of a NAT, in which case the sender is ambiguous.
    #[must_use]
    pub fn only_peer_at(&self, address: IpAddr) -> Option<IkeSpi> {
        let mut there = self.peers_at(address);
        let only = there.next()?;
        there.next().is_none().then_some(only)
    }

    /// Returns the established IKE SAs with peers at `address`. There may be many behind one NAT,
    /// but only the first few are examined.
    pub fn peers_at(&self, address: IpAddr) -> impl Iterator<Item = IkeSpi> {
        self.sas
            .spis_at(address)
            .take(LOOKED_AT_MAX)
            .filter(|spi| self.sas.by_spi.get(spi).is_some_and(|sa| sa.phase == Phase::Established))
    }

    /// Returns whether an inbound SPI is in use, or was offered in an exchange in progress. The
    /// peer may send to an offered SPI before its response arrives.
    #[must_use]
    pub fn uses_child_spi(&self, spi: Spi) -> bool {
        self.sas.child_owners.contains_key(&spi)
    }

    /// Returns the sender against whose rate limit the work for an IKE datagram is counted. The
    /// sender is taken from the datagram's IKE SA and not from its source address, which may be
    /// spoofed.
    #[must_use]
    pub fn source_of(&self, datagram: &Datagram) -> Source {
        let header = Header::parse(&datagram.payload).ok().map(|(header, _)| header);
        let spi = header.filter(|it| it.exchange != ExchangeType::IkeSaInit).map(|it| it.own_spi());
        let source = spi.and_then(|spi| {
            let sa = self.sas.by_spi.get(&spi).or_else(|| self.sas.closed.get(&spi));
            sa.map(|sa| sa.source()).or_else(|| self.responder.half_open.source_of(spi))
        });
        source.unwrap_or(Source::UNVERIFIED)
    }

    /// Compares the SAs of a configured connection with the traffic that it should carry.
    #[must_use]
    pub fn connection_state(&self, connection: &str) -> ConnectionState {
        let is_initiating = self.initiator.by_spi.values().any(|begun| begun.is_for(connection));
        let answering = || self.sas.established_of(connection).filter(|sa| !sa.is_unresponsive());
        let Some(sa) = answering().max_by_key(|sa| sa.children.len()) else {
            return ConnectionState { is_initiating, ..ConnectionState::default() };
        };
        let children = || answering().flat_map(IkeSa::usable_children).map(|it| &it.parameters);
        let has_child = children().next().is_some();
        // A peer with a pool address or in transport mode is one host, not a list of subnets.
        let has_host =
            has_child && !sa.lease.is_empty() || children().any(|child| child.mode.is_transport());
        let known = self.settings.connection(connection).filter(|_| !has_host);
        let selectors = || children().map(|child| &child.selectors);
        let uncovered = known.map(|it| it.lacking_pairs(&Vec::from_iter(selectors())));
        let [missing, partial] = uncovered.unwrap_or_default();
        let parts = selectors().filter(|_| !partial.is_empty()).map(|it| (&it.local, &it.remote));
        let parts = parts.collect::<BTreeSet<_>>().len();
        ConnectionState {
            ike: Some(sa.local_spi),
            peer: Some(sa.path.remote),
            has_child,
            missing,
            partial,
            parts,
            is_requesting: answering().any(IkeSa::is_requesting_children),
            is_initiating,
        }
    }

    /// Returns two IKE SAs of a connection that lead to the same device, and of
    /// which one carries all the traffic of the other, unless the connection allows duplicates.
    ///
    /// Duplicates arise when both ends initiate at once, or when an old SA recovers while its
    /// replacement is being initiated. They also arise when the peer reauthenticates, in which case
    /// it closes the old SA itself, however late. The later login therefore stays, unless the two
    /// were so close together that the peer may have seen them in the other order.
    #[must_use]
    pub fn find_duplicate(&self, connection: &str) -> Option<DuplicateSas> {
        let known = self.settings.connection(connection)?;
        if known.unique == Unique::Never {
            return None;
        }
        let all: Vec<&IkeSa> = self.sas.established_of(connection).collect();
        // Both ends see the same Child SAs and the same SPIs.
        let rank = |sa: &IkeSa| (sa.spi_i(), sa.spi_r());
        let is_later =
            |sa: &IkeSa, other: &IkeSa| sa.login_time.ms_since(other.login_time) > SIMULTANEOUS_MS;
        let is_twin = |sa: &IkeSa, other: &IkeSa| sa.is_same_device(other, known, &sa.lease);
        let may_replace = |sa: &IkeSa, other: &IkeSa| {
            (!is_later(other, sa) || other.children.is_empty()) && sa.makes_redundant(other, known)
        };
        let (keep, close) = all.iter().enumerate().find_map(|(place, &one)| {
            let mut others = all.iter().skip(place + 1).filter(|other| is_twin(other, one));
            others.find_map(|&other| match (may_replace(one, other), may_replace(other, one)) {
                (true, true) if rank(other) < rank(one) => Some((other, one)),
                (true, _) => Some((one, other)),
                (false, true) => Some((other, one)),
                (false, false) => None,
            })
        })?;
        let count = all.iter().filter(|sa| is_twin(sa, keep)).count();
        let is_disputable = rank(close) < rank(keep) && close.makes_redundant(keep, known);
        Some(DuplicateSas { keep: keep.local_spi, close: close.local_spi, count, is_disputable })
    }

    /// Returns whether the peer of an IKE SA has answered a request after `since`.
    #[must_use]
    pub fn has_answered_since(&self, ike: IkeSpi, since: Nanos) -> bool {
        self.sas.by_spi.get(&ike).is_some_and(|sa| sa.liveness.answered_at() > since)
    }

    /// Returns the Unix time in seconds, based on [`set_clock`](Self::set_clock).
    #[must_use]
    pub fn unix_s(&self, now: Nanos) -> u64 {
        self.settings.unix_s(now)
    }

    /// Checks whether the active configuration still allows an IKE SA. This does not check whether
    /// a local user was removed or a pre-shared key replaced, because the replicated log decides
    /// whether such a peer stays connected (`--keep-connected`). `kept` has the withdrawn CAs and PPKs
    /// for which the log says so in the SA's connection.
    #[must_use]
    pub fn review(&self, spi: IkeSpi, kept: &[crate::CredentialId]) -> Verdict {
        let sa = self.sas.by_spi.get(&spi);
        sa.map_or(Verdict::Stays, |sa| self.settings.rules().keeping(kept).judge(sa))
    }
}
