//! What a test can see of a peer.

use super::Peer;
use holdfast_cluster::IkeSpi;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

impl Peer {
    /// The pairs the cluster told this peer it has, by the cluster's inbound SPI, of those this
    /// peer still has: any owner must know them.
    pub fn acknowledged(&self) -> impl Iterator<Item = Spi> {
        let spis = self.pairs.values().map(|pair| pair.parameters.outbound_spi);
        spis.filter(|spi| self.acknowledged.contains(spi))
    }

    /// Returns its own address.
    #[must_use]
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// Returns the address of the client behind it.
    #[must_use]
    pub fn client(&self) -> Ipv4Addr {
        self.client
    }

    /// Datagrams of IKE that it has sent or received.
    #[must_use]
    pub fn ike_messages(&self) -> u64 {
        self.ike_messages
    }

    /// Requests sent so far.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.requests
    }

    /// Packets received from targets that began to talk themselves.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.calls
    }

    /// Answers received so far.
    #[must_use]
    pub fn answers(&self) -> u64 {
        self.answers.len() as u64
    }

    /// Returns how many of the requests that were sent after `since` have no answer.
    #[must_use]
    pub fn unanswered_since(&self, since: Nanos) -> u64 {
        let requests = self.sent.iter().filter(|(_, at)| **at > since);
        requests.filter(|(id, _)| !self.answers.contains_key(id)).count() as u64
    }

    /// Whether a request sent at or after `since` was answered.
    #[must_use]
    pub fn was_answered_since(&self, since: Nanos) -> bool {
        self.answered >= since
    }

    /// The moment of the first answer to a request sent at or after `since`.
    #[must_use]
    pub fn first_answer_since(&self, since: Nanos) -> Option<Nanos> {
        let requests = self.sent.iter().filter(|(_, at)| **at >= since);
        requests.filter_map(|(id, _)| self.answers.get(id)).min().copied()
    }

    /// When the request was sent that was answered first of those sent at or after `since`, and when
    /// its answer came.
    #[must_use]
    pub fn first_answered(&self, since: Nanos) -> Option<(Nanos, Nanos)> {
        let requests = self.sent.iter().filter(|(_, at)| **at >= since);
        let answered = requests.filter_map(|(id, at)| Some((*at, *self.answers.get(id)?)));
        answered.min_by_key(|(_, answered)| *answered)
    }

    /// The longest time without an answer between two moments, in milliseconds.
    #[must_use]
    pub fn longest_silence_ms(&self, from: Nanos, to: Nanos) -> u64 {
        let mut moments: Vec<Nanos> =
            self.answers.values().copied().filter(|at| (from..=to).contains(at)).collect();
        moments.extend([from, to]);
        moments.sort_unstable();
        let gaps = moments.iter().zip(moments.iter().skip(1));
        gaps.map(|(earlier, later)| later.ms_since(*earlier)).max().unwrap_or(0)
    }

    /// The pair packets are sent with, by this peer's own SPI.
    #[must_use]
    pub fn sending(&self) -> Option<Spi> {
        self.sending
    }

    /// The cluster's SPIs of the IKE SAs on which it waits for an answer.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = IkeSpi> {
        self.ike.waiting().map(|spi| IkeSpi(spi.0))
    }

    /// How many pairs of Child SAs it has.
    #[must_use]
    pub fn child_sas(&self) -> usize {
        self.pairs.len()
    }

    /// How many IKE SAs it has.
    pub fn ike_sas(&mut self) -> usize {
        self.ike.ike().sas().count()
    }

    /// How often a pair took another's place.
    #[must_use]
    pub fn rekeys(&self) -> u64 {
        self.rekeys
    }

    /// Octets of the inner packets received with the pair that brought most.
    #[must_use]
    pub fn most_received(&self) -> u64 {
        self.most_received
    }

    /// Packets of the cluster this peer refused, by reason.
    #[must_use]
    pub fn refused(&self) -> &BTreeMap<&'static str, u64> {
        &self.refused
    }

    /// Every frame with ESP sent so far.
    #[must_use]
    pub fn sent_esp(&self) -> &[Vec<u8>] {
        &self.sent_esp
    }
}
