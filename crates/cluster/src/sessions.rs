//! The VPN session log: the sessions that are open, and the latest records of their changes.
//!
//! ```text
//!   first Child SA --> start record --> open --> IKE SA is closed --> ended --> end record
//!                                        | new address, ports, connection  | final byte counts
//!                                        v
//!                                   update record
//! ```
//!
//! A session changes in the same Raft log entry as its SAs, so a failover can neither lose nor
//! repeat a record. Every member copies the records to its journal. They are part of the state, so
//! that a member that catches up from a snapshot also gets those that it has missed.

mod holders;

pub(crate) use holders::HolderRule;

use crate::digest::{Digest, Mixer, sha256_words};
use crate::record_map::RecordMap;
use crate::{
    CodecError, IkeSpi, NatHolding, SessionChange, SessionPeer, SessionStep, SessionTraffic,
    SessionUsage, limits, wire,
};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The reason for the end of a VPN session whose IKE SA record was deleted without an IKE exchange,
/// for example by a forced quorum.
const STATE_LOST: &str = "state_lost";

impl SessionPeer {
    /// Shortens the peer's identity to `bytes`, and its inner addresses to `networks` entries.
    pub fn truncate(&mut self, bytes: usize, networks: usize) {
        self.is_truncated |= self.identity.len() > bytes || self.inner.len() > networks;
        self.identity.truncate(self.identity.floor_char_boundary(bytes));
        self.inner.truncate(networks);
    }
}

impl SessionUsage {
    /// Returns the ID under which the peer holds NAT ports. A site has the same ID in all its
    /// sessions, so its flows survive a reauthentication and a move to a backup tunnel.
    #[must_use]
    pub const fn holder(&self) -> u64 {
        if self.peer_digest == 0 { self.id } else { self.peer_digest }
    }
}

/// The state of one VPN session at some moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The identity and the addresses of the VPN session's peer.
    pub peer: Arc<SessionPeer>,
    /// The VPN session's ID, times and byte counts.
    pub usage: SessionUsage,
    /// Whether the peer's addresses or connection have changed since the VPN session started.
    pub is_updated: bool,
}

impl Session {
    /// Returns the ID of the user against whose share the session's NAT ports count. Anybody can
    /// claim an unproven name, so the outer IP address stands in for it.
    #[must_use]
    pub fn user(&self) -> u64 {
        let SessionPeer { identity, outer, is_unproven, .. } = &*self.peer;
        let name = if *is_unproven { outer.trim_end_matches(char::is_numeric) } else { identity };
        sha256_words(&[&[(*is_unproven).into()], name.to_lowercase().as_bytes()])
    }

    fn bytes(&self) -> usize {
        let frame = limits::SESSION_FRAME_BYTES.saturating_add(size_of_val(&*self.usage.nat));
        self.peer.encoded_len().saturating_add(frame)
    }
}

impl<K> Digest<K> for Session {
    fn digest(&self, _: K) -> u64 {
        let Self { peer, usage, .. } = self;
        let numbers = [usage.ike, usage.updated_s, usage.end_s, usage.bytes_in, usage.bytes_out];
        let mixer = numbers.into_iter().fold(Mixer::new(usage.id), Mixer::word);
        // An older state lacks these fields, and must keep its hash.
        let mixer = if usage.peer_digest == 0 { mixer } else { mixer.word(usage.peer_digest) };
        let mixer = if usage.last_packet_s == 0 { mixer } else { mixer.word(usage.last_packet_s) };
        let ports = usage.nat.iter().flat_map(|it| [it.address, it.first_block, it.blocks]);
        let mixer = ports.map(u64::from).fold(mixer, Mixer::word);
        let texts = [&peer.identity, &peer.connection, &peer.outer].into_iter();
        let texts = texts.chain(&peer.inner).chain(&usage.reason);
        texts.fold(mixer, |mixer, text| mixer.bytes(text.as_bytes())).end()
    }
}

/// The position of a record in the VPN session log. The Raft term keeps positions increasing if
/// a cluster loses its last log entries and repeats record numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SessionPosition {
    /// The Raft term of the active node that caused the session record.
    pub epoch: u64,
    /// The number of the session record. Records are numbered from 1 without gaps.
    pub number: u64,
}

/// The VPN sessions that have no end record yet, and the latest session records. A clone is cheap,
/// and does not see later changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionLog {
    open: RecordMap<u64, Session>,
    records: RecordMap<SessionPosition, Session>,
    last: SessionPosition,
}

impl SessionLog {
    /// Returns the VPN sessions that have no end record yet.
    pub fn open(&self) -> impl ExactSizeIterator<Item = &Session> {
        self.open.iter().map(|(_, session)| session)
    }

    /// Returns the session records after `position` that are still kept, oldest first.
    pub fn after(
        &self,
        position: SessionPosition,
    ) -> impl Iterator<Item = (SessionPosition, &Session)> {
        self.records.after(Some(position))
    }

    /// Returns the position of the newest session record.
    #[must_use]
    pub const fn last(&self) -> SessionPosition {
        self.last
    }

    pub(crate) fn digest(&self) -> u64 {
        let digest = self.open.digest().wrapping_add(self.records.digest());
        digest.wrapping_add(self.last.number)
    }

    pub(crate) fn to_wire(&self) -> Vec<wire::Session> {
        let open = self.open().map(|session| (SessionPosition::default(), session));
        let all = open.chain(self.records.iter());
        all.map(|(SessionPosition { epoch, number }, session)| wire::Session {
            peer: Some((*session.peer).clone()),
            usage: Some(session.usage.clone()),
            is_updated: session.is_updated,
            epoch,
            number,
        })
        .collect()
    }
}

/// The VPN session log with the indexes that are derived from it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    log: SessionLog,
    /// The ID of each open VPN session by the local SPI of its IKE SA.
    by_ike: BTreeMap<u64, u64>,
    /// The holder of NAT ports and the ID of each open VPN session.
    by_holder: BTreeSet<(u64, u64)>,
    /// The site and the ID of each open VPN session that has a site.
    by_site: BTreeSet<(u64, u64)>,
    /// The IDs of the ended VPN sessions that wait for their final byte counts.
    ended: BTreeSet<u64>,
    open_bytes: usize,
    record_bytes: usize,
}

impl Sessions {
    /// Returns the open VPN sessions and the latest session records.
    #[must_use]
    pub const fn log(&self) -> &SessionLog {
        &self.log
    }

    /// Returns the ID of the open VPN session that an IKE SA carries.
    #[must_use]
    pub fn id_of(&self, ike: IkeSpi) -> Option<u64> {
        self.by_ike.get(&ike.0).copied()
    }

    /// Returns the open VPN session that an IKE SA carries.
    #[must_use]
    pub fn of_ike_sa(&self, ike: IkeSpi) -> Option<&Session> {
        self.log.open.get(self.id_of(ike)?)
    }

    /// Returns the logged peer of the open VPN session that an IKE SA carries.
    #[must_use]
    pub fn peer_of(&self, ike: IkeSpi) -> Option<&SessionPeer> {
        Some(&self.of_ike_sa(ike)?.peer)
    }

    /// Returns the ID under which the peer of an IKE SA holds NAT ports.
    #[must_use]
    pub fn holder_of(&self, ike: IkeSpi) -> Option<u64> {
        Some(self.of_ike_sa(ike)?.usage.holder())
    }

    /// Returns the open VPN sessions of a holder of NAT ports.
    pub fn of_holder(&self, holder: u64) -> impl Iterator<Item = &Session> {
        let ids = self.by_holder.range((holder, 0)..=(holder, u64::MAX));
        ids.filter_map(|(_, id)| self.log.open.get(*id))
    }

    /// Appends an update record for each open VPN session whose NAT ports have changed.
    pub(crate) fn set_nat_ports(&mut self, epoch: u64, unix_s: u64, holding: &NatHolding) {
        let ports: Vec<_> = holding.in_use().collect();
        let changed = self.of_holder(holding.holder).filter(|it| it.usage.nat != ports);
        for mut session in changed.cloned().collect::<Vec<_>>() {
            session.usage.nat.clone_from(&ports);
            session.usage.updated_s = session.usage.updated_s.max(unix_s);
            session.is_updated = true;
            self.append(epoch, session.clone());
            self.insert_open(session);
        }
    }

    /// Returns the IDs of the ended VPN sessions that wait for their final byte counts.
    #[must_use]
    pub const fn ended(&self) -> &BTreeSet<u64> {
        &self.ended
    }

    /// Applies a change to a VPN session under the active node of Raft term `epoch`. `is_new` is
    /// false if the IKE SA had Child SAs before this Raft log entry. `nat` is `None` in a log
    /// from before source NAT.
    pub(crate) fn apply(
        &mut self,
        epoch: u64,
        change: &SessionChange,
        is_new: bool,
        nat: Option<HolderRule<'_>>,
    ) {
        let SessionChange { ike, unix_s, .. } = *change;
        match &change.step {
            Some(SessionStep::Peer(peer)) => self.set_peer(epoch, change, peer, is_new, nat),
            Some(SessionStep::Rekeyed(new)) if !self.by_ike.contains_key(new) => {
                let Some(id) = self.by_ike.remove(&ike) else { return };
                self.by_ike.insert(*new, id);
                self.log.open.update(id, |session| session.usage.ike = *new);
            }
            Some(SessionStep::Ended(reason)) => self.end(ike, reason, unix_s),
            Some(SessionStep::Rekeyed(_)) | None => {}
        }
    }

    fn set_peer(
        &mut self,
        epoch: u64,
        change: &SessionChange,
        peer: &SessionPeer,
        is_new: bool,
        nat: Option<HolderRule<'_>>,
    ) {
        let SessionChange { ike, unix_s, .. } = *change;
        let id = self.by_ike.get(&ike).copied().unwrap_or(ike);
        let known = self.log.open.get(id);
        let is_known = |peer: &SessionPeer| known.is_some_and(|known| *known.peer == *peer);
        if is_known(peer) || known.is_some() && !self.by_ike.contains_key(&ike) {
            return;
        }
        let mut peer = peer.clone();
        // Narrowing a connection afterwards does not prove who logged in.
        peer.has_shared_key |= known.is_some_and(|known| known.peer.has_shared_key);
        if self.open_bytes > limits::OPEN_SESSIONS_BYTES {
            peer.truncate(limits::SHORT_IDENTITY_BYTES, limits::SHORT_SESSION_NETWORKS);
        }
        if is_known(&peer) {
            return;
        }

        // Records do not show the site, so a change of the site alone needs no record.
        if let (Some(known), Some(HolderRule::BySite(_))) = (known, nat)
            && is_known(&SessionPeer { site: known.peer.site, ..peer.clone() })
        {
            let session = Session { peer: Arc::new(peer), ..known.clone() };
            return self.insert_open(session);
        }

        let mut usage = known.map(|known| known.usage.clone()).unwrap_or(SessionUsage {
            id,
            ike,
            start_s: unix_s,
            epoch: if is_new { epoch } else { 0 },
            ..SessionUsage::default()
        });
        // The clocks of two active nodes may differ.
        usage.updated_s = usage.updated_s.max(unix_s);
        let mut session = Session { peer: Arc::new(peer), usage, is_updated: known.is_some() };
        if let Some(rule) = nat.filter(|_| known.is_none()) {
            self.inherit_ports(&mut session, rule);
        }

        self.append(epoch, session.clone());
        self.insert_open(session);
    }

    /// Ends the VPN session of a deleted IKE SA record, unless an IKE exchange has ended it.
    pub(crate) fn abandon(&mut self, ike: IkeSpi) {
        self.end(ike.0, STATE_LOST, 0);
    }

    fn end(&mut self, ike: u64, reason: &str, unix_s: u64) {
        let Some(id) = self.by_ike.remove(&ike) else { return };
        self.ended.insert(id);
        self.log.open.update(id, |Session { usage, peer, .. }| {
            self.by_holder.remove(&(usage.holder(), id));
            self.by_site.remove(&(peer.site, id));
            (usage.reason, usage.end_s) = (Some(reason.to_owned()), unix_s);
        });
    }

    /// Notes that a VPN session's peer has sent packets.
    pub(crate) fn note_packets(&mut self, id: u64, unix_s: u64) {
        self.log.open.update(id, |session| session.usage.last_packet_s = unix_s);
    }

    /// Adds traffic to a VPN session, and appends the session's end record if the count is final.
    pub(crate) fn count(&mut self, epoch: u64, unix_s: u64, traffic: &SessionTraffic) {
        self.log.open.update(traffic.id, |Session { usage, .. }| {
            usage.bytes_in = usage.bytes_in.saturating_add(traffic.bytes_in);
            usage.bytes_out = usage.bytes_out.saturating_add(traffic.bytes_out);
        });
        if traffic.is_final
            && self.ended.remove(&traffic.id)
            && let Some(mut session) = self.log.open.remove(traffic.id)
        {
            self.open_bytes = self.open_bytes.saturating_sub(session.bytes());
            let usage = &mut session.usage;
            usage.end_s = usage.updated_s.max(if usage.end_s == 0 { unix_s } else { usage.end_s });
            self.append(epoch, session);
        }
    }

    fn insert_open(&mut self, session: Session) {
        let SessionUsage { id, ike, .. } = session.usage;
        if let Some(old) = self.log.open.get(id) {
            self.by_holder.remove(&(old.usage.holder(), id));
            self.by_site.remove(&(old.peer.site, id));
        }

        if session.usage.reason.is_some() {
            self.ended.insert(id);
        } else {
            self.by_ike.insert(ike, id);
            self.by_holder.insert((session.usage.holder(), id));
            self.by_site.extend((session.peer.site != 0).then_some((session.peer.site, id)));
        }
        let bytes = self.open_bytes.saturating_add(session.bytes());
        let replaced = self.log.open.insert(id, session);
        self.open_bytes = bytes.saturating_sub(replaced.as_ref().map_or(0, Session::bytes));
    }

    fn append(&mut self, epoch: u64, session: Session) {
        let number = self.log.last.number.saturating_add(1);
        self.insert_record(SessionPosition { epoch, number }, session);
    }

    fn insert_record(&mut self, position: SessionPosition, session: Session) {
        self.record_bytes = self.record_bytes.saturating_add(session.bytes());
        self.log.records.insert(position, session);
        self.log.last = position;
        while self.record_bytes > limits::SESSION_RECORDS_BYTES_MAX {
            let Some((oldest, session)) = self.log.records.iter().next() else { return };
            self.record_bytes = self.record_bytes.saturating_sub(session.bytes());
            self.log.records.remove(oldest);
        }
    }

    pub(crate) fn from_wire(stored: Vec<wire::Session>) -> Result<Self, CodecError> {
        let mut sessions = Self::default();
        for wire::Session { peer, usage, is_updated, epoch, number } in stored {
            let (peer, usage) = peer.zip(usage).ok_or(CodecError::Invalid("a VPN session"))?;
            let session = Session { peer: Arc::new(peer), usage, is_updated };
            match number {
                0 => sessions.insert_open(session),
                _ => sessions.insert_record(SessionPosition { epoch, number }, session),
            }
        }
        Ok(sessions)
    }
}

#[cfg(test)]
mod tests;
