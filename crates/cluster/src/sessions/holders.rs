//! Decides under which ID a VPN session holds NAT ports.
//!
//! The owner derives each session's *site* from the configuration. That value changes with the
//! configuration, whereas the mappings are tied to their holder's ID. A site therefore only leads to
//! a holder, and a session with ports keeps its holder when its site changes:
//!
//! ```text
//!   site --> its open sessions, or the ports that its last session left --> holder --> ports
//! ```
//!
//! An upgrade or a change can leave a site with several holders. The owner then retires the ports
//! of a holder without mappings, whose sessions join another holder of the site.
//! Tunnels that a change separates keep sharing their holder until their next login.

use super::{Session, Sessions};
use crate::digest::sha256_words;
use crate::limits::{SESSIONS_PER_HOLDER_MAX, SESSIONS_PER_SITE_MAX};
use crate::{NatPorts, SessionPeer};

/// The rule by which sessions get their holders.
#[derive(Clone, Copy, Debug)]
pub(crate) enum HolderRule<'a> {
    /// The holder's ID is that of the named site or of the login. Only old log entries use this rule.
    Fixed(&'a NatPorts),
    /// A site keeps the holder that it has.
    BySite(&'a NatPorts),
}

impl SessionPeer {
    /// Returns an ID for the identity and the inner addresses, if both are certain.
    fn login(&self) -> Option<u64> {
        let inner = self.inner.join(",");
        let is_certain = !self.is_unproven && !self.is_truncated;
        is_certain.then(|| sha256_words(&[inner.as_bytes(), b" ", self.identity.as_bytes()]))
    }
}

impl Sessions {
    /// Gives a new VPN session the NAT ports of the other or recent sessions of its peer or site.
    pub(super) fn inherit_ports(&self, session: &mut Session, rule: HolderRule<'_>) {
        let (HolderRule::Fixed(nat) | HolderRule::BySite(nat)) = rule;
        let (peer, site) = (&*session.peer, session.peer.site);
        let has_room = |holder: &u64, most| self.of_holder(*holder).count() < most;

        let holder = match rule {
            HolderRule::Fixed(_) if site != 0 => {
                Some(site).filter(|it| has_room(it, SESSIONS_PER_SITE_MAX))
            }
            HolderRule::BySite(_) if self.has_at_most(site, SESSIONS_PER_SITE_MAX - 1) => {
                self.holder_for(peer, nat)
            }
            _ => peer.login().filter(|it| has_room(it, SESSIONS_PER_HOLDER_MAX)),
        };

        if let Some(holder) = holder {
            session.usage.peer_digest = holder;
            session.usage.nat = nat.in_use(holder).collect();
        }
    }

    /// Returns the holder for a new session of a site.
    fn holder_for(&self, peer: &SessionPeer, nat: &NatPorts) -> Option<u64> {
        // These two find the ports of a peer that was away during an upgrade or a change.
        let login = peer.login().filter(|it| self.may_join(peer, *it));
        let is_unmarked = nat.of(peer.site).is_some_and(|it| it.site == 0);
        let named = Some(peer.site).filter(|it| is_unmarked && self.may_join(peer, *it));

        let of_site = self.site_holders(peer, nat);
        let mut all = login.into_iter().chain(of_site.iter().copied()).chain(named);
        all.find(|it| nat.has_ports(*it)).or(of_site.first().copied()).or(login)
    }

    /// Returns the holders of a peer's site that the peer may join.
    #[must_use]
    pub fn site_holders(&self, peer: &SessionPeer, nat: &NatPorts) -> Vec<u64> {
        if !self.has_at_most(peer.site, SESSIONS_PER_SITE_MAX) {
            return Vec::new();
        }

        let open = self.of_site(peer.site).map(|it| it.usage.holder());
        let left = nat.left_by(peer.site).take(SESSIONS_PER_SITE_MAX);
        let mut holders: Vec<u64> = open.chain(left).collect();
        holders.sort_unstable();
        holders.dedup();
        holders.retain(|it| self.may_join(peer, *it));
        holders
    }

    /// Moves the sessions of a peer's site that have no ports to one holder, preferably a holder
    /// with ports. Returns the holders that the sessions have left.
    pub(crate) fn unite(
        &mut self,
        epoch: u64,
        unix_s: u64,
        peer: &SessionPeer,
        nat: &NatPorts,
    ) -> Vec<u64> {
        let holders = self.site_holders(peer, nat);
        let Some(&holder) = holders.iter().find(|it| nat.has_ports(**it)).or(holders.first())
        else {
            return Vec::new();
        };

        let is_moving = |it: &&Session| it.usage.holder() != holder && it.usage.nat.is_empty();
        let moving: Vec<_> = self.of_site(peer.site).filter(is_moving).cloned().collect();
        let left: Vec<_> = moving.iter().map(|it| it.usage.holder()).collect();
        for mut session in moving {
            session.usage.peer_digest = holder;
            self.insert_open(session);
        }

        if let Some(holding) = nat.of(holder).filter(|_| !left.is_empty()) {
            self.set_nat_ports(epoch, unix_s, holding);
        }
        left
    }

    /// Returns whether a holder has no session of another site's peer. It can have such a session
    /// after a change has separated two tunnels.
    fn may_join(&self, peer: &SessionPeer, holder: u64) -> bool {
        let is_proven = |it: &SessionPeer| !it.is_unproven && !it.is_truncated;
        self.of_holder(holder).all(|Session { peer: other, .. }| {
            other.site == peer.site
                || other.identity == peer.identity && is_proven(other) && is_proven(peer)
        })
    }

    /// Returns whether `site` stands for a site, and has at most this number of open sessions.
    fn has_at_most(&self, site: u64, sessions: usize) -> bool {
        site != 0 && self.of_site(site).nth(sessions).is_none()
    }

    fn of_site(&self, site: u64) -> impl Iterator<Item = &Session> {
        let ids = self.by_site.range((site, 0)..=(site, u64::MAX));
        ids.filter_map(|(_, id)| self.log.open.get(*id))
    }
}
