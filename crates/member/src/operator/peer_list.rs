//! Lists the connected peers, one page in a turn.
//!
//! The times and the bytes come from the replicated VPN sessions, so they outlast rekeys and
//! failovers. The owner adds the bytes that its workers have counted since the sessions' last update.

use crate::census::session_of;
use crate::limits;
use crate::member::Member;
use crate::operator::connection_list::unknown_to_witness;
use crate::operator::sa_list::limit;
use holdfast_api::{Failure, PeerInfo, PeerList, PeerListRequest};
use holdfast_cluster::IkeSpi;
use holdfast_datapath::SaInfo;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;

/// A page of peers that lacks the workers' latest counts.
#[derive(Debug, Default)]
pub(super) struct PeerPage {
    pub(super) list: PeerList,
    /// The row of each Child SA, and its inbound and outbound bytes that the row already includes.
    pub(super) children: BTreeMap<Spi, (usize, (u64, u64))>,
    unix_ms: u64,
}

impl PeerPage {
    /// Adds one worker's counters, which are zero for a direction that another worker handles.
    pub(super) fn add(&mut self, info: &SaInfo) {
        let Some(&(row, (known_in, known_out))) = self.children.get(&info.id) else { return };
        let Some(peer) = self.list.peers.get_mut(row) else { return };

        let received = info.inbound_bytes.saturating_sub(known_in);
        let sent = info.outbound_bytes.saturating_sub(known_out);
        peer.bytes_in = peer.bytes_in.map(|it| it.saturating_add(received));
        peer.bytes_out = peer.bytes_out.map(|it| it.saturating_add(sent));
        if received > 0 {
            peer.last_packet_unix_ms = Some(self.unix_ms);
        }
    }
}

impl Member {
    pub(super) fn list_peers(
        &self,
        now: Nanos,
        request: PeerListRequest,
    ) -> Result<PeerPage, Failure> {
        if self.cx.config.is_witness() {
            return Err(unknown_to_witness());
        }

        let (wanted, name) = (limit(request.limit), request.name.to_lowercase());
        let mut page = PeerPage { unix_ms: self.unix_ms(now), ..PeerPage::default() };
        let mut records = self.state().ike_sas_after(request.after.map(IkeSpi));
        let mut after = request.after;

        // The bound is on the records that are examined, so a filter cannot make the turn longer.
        for (spi, record) in records.by_ref().take(limits::PEER_LIST_MAX) {
            after = Some(spi.0);
            if !request.connection.is_empty() && *record.connection != *request.connection {
                continue;
            }
            let Some(peer) = self.peer_info(now, spi, &record.connection) else { continue };
            if !name.is_empty() && peer.name.to_lowercase() != name {
                continue;
            }

            if peer.bytes_in.is_some() {
                let row = page.list.peers.len();
                for child in self.state().children_of(spi).take(limits::SA_LIST_MAX) {
                    page.children.insert(child, (row, self.sas.counted_bytes(child)));
                }
            }
            page.list.peers.push(peer);
            if page.list.peers.len() >= wanted || page.children.len() >= limits::SA_LIST_MAX {
                break;
            }
        }

        let (listed, has_more) = (page.list.peers.len(), records.next().is_some());
        page.list.truncated = has_more && listed >= wanted;
        if has_more && listed < wanted {
            let limit = request.limit.saturating_sub(listed as u64);
            page.list.next = Some(PeerListRequest { limit, after, ..request });
        }
        Ok(page)
    }

    /// Describes the peer of an IKE SA, unless the SA is closing or a rekey has replaced it.
    fn peer_info(&self, now: Nanos, spi: IkeSpi, connection: &str) -> Option<PeerInfo> {
        let mut peer =
            PeerInfo { connection: connection.to_owned(), ike_spi: spi.0, ..PeerInfo::default() };
        if self.knows_tunnels(now)
            && let Some(counted) = self.tables.census.ike_sas().get(&spi)
        {
            peer.set_state(counted.state());
        }

        if let Some(running) = self.ike.summary_of(holdfast_ike::IkeSpi(spi.0)) {
            if running.state != "established" {
                return None;
            }
            peer.name = running.identity.to_string();
            peer.address = running.peer.to_string();
            peer.groups = self.ike.groups_of(running.spi);
        }

        // A session begins with the first Child SA.
        if let Some(session) = session_of(self.state(), spi) {
            let networks = session.peer.inner.iter().take(limits::PEER_NETWORKS_SHOWN);
            peer.name.clone_from(&session.peer.identity);
            peer.address.clone_from(&session.peer.outer);
            peer.inner_addresses = networks.cloned().collect();

            // A tunnel that is older than the session log got its session after the login.
            if session.usage.epoch != 0 {
                peer.login_unix_ms = Some(session.usage.start_s.saturating_mul(1_000));
            }

            let (bytes_in, bytes_out) = self.sas.session_bytes(&self.cx, &session.usage);
            (peer.bytes_in, peer.bytes_out) = (Some(bytes_in), Some(bytes_out));
            peer.last_packet_unix_ms = match session.usage.last_packet_s {
                _ if bytes_in > session.usage.bytes_in => Some(self.unix_ms(now)),
                0 => None,
                unix_s => Some(unix_s.saturating_mul(1_000)),
            };
        }
        Some(peer)
    }
}
