//! Accessors with which tests observe a simulated peer.

use super::Peer;
use holdfast_cluster::IkeSpi;
use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

impl Peer {
    /// Returns the cluster's inbound SPIs of this peer's current Child SAs that the cluster has
    /// confirmed. Every owner must know these SAs.
    pub fn acknowledged(&self) -> impl Iterator<Item = Spi> {
        let spis = self.pairs.values().map(|pair| pair.parameters.outbound_spi);
        spis.filter(|spi| self.acknowledged.contains(spi))
    }

    /// Returns the simulated peer's outer IP address.
    #[must_use]
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// Returns the address of the client host behind the simulated IPsec peer.
    #[must_use]
    pub fn client(&self) -> Ipv4Addr {
        self.client
    }

    /// Returns the number of IKE datagrams that the simulated peer has sent and received.
    #[must_use]
    pub fn ike_messages(&self) -> u64 {
        self.ike_messages
    }

    /// Returns the number of requests that the simulated client has sent so far.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.requests
    }

    /// Returns the number of unsolicited packets received from targets.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.calls
    }

    /// Returns the number of replies that the simulated client has received so far.
    #[must_use]
    pub fn answers(&self) -> u64 {
        self.answers.len() as u64
    }

    /// Returns how many of the requests that the simulated client sent after `since` have no
    /// answer.
    #[must_use]
    pub fn unanswered_since(&self, since: Nanos) -> u64 {
        let requests = self.sent.iter().filter(|(_, at)| **at > since);
        requests.filter(|(id, _)| !self.answers.contains_key(id)).count() as u64
    }

    /// Returns whether a request that the simulated client sent at or after `since` was answered.
    #[must_use]
    pub fn was_answered_since(&self, since: Nanos) -> bool {
        self.answered >= since
    }

    /// Returns the time of the first reply to a request that the simulated client sent at or after
    /// `since`.
    #[must_use]
    pub fn first_answer_since(&self, since: Nanos) -> Option<Nanos> {
        let requests = self.sent.iter().filter(|(_, at)| **at >= since);
        requests.filter_map(|(id, _)| self.answers.get(id)).min().copied()
    }

    /// Returns the send time and the reply time of the first answered request among those that the
    /// simulated client sent at or after `since`.
    #[must_use]
    pub fn first_answered(&self, since: Nanos) -> Option<(Nanos, Nanos)> {
        let requests = self.sent.iter().filter(|(_, at)| **at >= since);
        let answered = requests.filter_map(|(id, at)| Some((*at, *self.answers.get(id)?)));
        answered.min_by_key(|(_, answered)| *answered)
    }

    /// Returns the longest time between `from` and `to` in which the simulated client got no reply,
    /// in milliseconds.
    #[must_use]
    pub fn longest_silence_ms(&self, from: Nanos, to: Nanos) -> u64 {
        let mut moments: Vec<Nanos> =
            self.answers.values().copied().filter(|at| (from..=to).contains(at)).collect();
        moments.extend([from, to]);
        moments.sort_unstable();
        let gaps = moments.iter().zip(moments.iter().skip(1));
        gaps.map(|(earlier, later)| later.ms_since(*earlier)).max().unwrap_or(0)
    }

    /// Returns the peer's inbound SPI of the Child SA that is used for sending.
    #[must_use]
    pub fn sending(&self) -> Option<Spi> {
        self.sending
    }

    /// Returns the cluster's SPIs of the IKE SAs on which the peer is waiting for a response.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = IkeSpi> {
        self.ike.waiting().map(|spi| IkeSpi(spi.0))
    }

    /// Returns the number of Child SAs that the simulated peer has.
    #[must_use]
    pub fn child_sas(&self) -> usize {
        self.pairs.len()
    }

    /// Returns the number of IKE SAs that the simulated peer has.
    pub fn ike_sas(&mut self) -> usize {
        self.ike.ike().sas().count()
    }

    /// Returns how often the peer switched its sending to another Child SA.
    #[must_use]
    pub fn rekeys(&self) -> u64 {
        self.rekeys
    }

    /// Returns the most bytes of inner packets that the simulated peer has received on any one
    /// Child SA.
    #[must_use]
    pub fn most_received(&self) -> u64 {
        self.most_received
    }

    /// Returns the number of ESP packets from the cluster that the peer dropped, by reason.
    #[must_use]
    pub fn refused(&self) -> &BTreeMap<&'static str, u64> {
        &self.refused
    }

    /// Returns every ESP frame that the simulated peer has sent so far.
    #[must_use]
    pub fn sent_esp(&self) -> &[Vec<u8>] {
        &self.sent_esp
    }
}
