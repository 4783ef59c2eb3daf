//! A peer whose login and inner packets a test supplies.

use super::{Peer, PeerSetup};
use holdfast_cluster::IkeSpi;
use holdfast_ike::testing::{Client, certificates};
use holdfast_ipsec::Selectors;
use holdfast_packet::Nanos;

/// The offset of the inner packet in an ESP packet with AES-GCM: the header and the IV.
const INNER_OFFSET: usize = 16;

/// The observations of a scripted peer.
#[derive(Debug, Default)]
pub(super) struct Observations {
    gateway_spi: Option<IkeSpi>,
    packets: Vec<Vec<u8>>,
}

impl Observations {
    pub(super) fn note_ike_message(&mut self, message: &[u8]) {
        let spi = message.get(8..).and_then(<[u8]>::first_chunk);
        self.gateway_spi = spi.map(|spi| IkeSpi(u64::from_be_bytes(*spi)));
    }

    pub(super) fn note_decrypted(&mut self, esp: &[u8]) {
        self.packets.extend(esp.get(INNER_OFFSET..).map(<[u8]>::to_vec));
    }
}

impl Peer {
    pub(crate) fn scripted(setup: &PeerSetup, mut ike: Client) -> Self {
        ike.ike().set_clock(Nanos::ZERO, certificates::UNIX_S);
        Self { ike, observations: Some(Observations::default()), ..Self::new(setup) }
    }

    pub(crate) fn send_inner(&mut self, inner: &[u8]) {
        if let Some(packet) = self.seal(inner) {
            self.send(&packet);
        }
    }

    /// Returns the peer's IKE client.
    pub fn ike_client(&mut self) -> &mut Client {
        self.ike()
    }

    /// Returns whether the peer's login has succeeded, or `None` while it is in progress.
    #[must_use]
    pub fn login_result(&self) -> Option<bool> {
        (self.ike.established() || self.ike.failure().is_some()).then(|| self.ike.established())
    }

    /// Returns the cluster's SPI of a scripted peer's IKE SA.
    #[must_use]
    pub fn gateway_spi(&self) -> Option<IkeSpi> {
        self.observations.as_ref()?.gateway_spi
    }

    /// Returns the selectors of the Child SA that is used for sending, from the peer's side.
    #[must_use]
    pub fn selectors(&self) -> Option<&Selectors> {
        Some(&self.pairs.get(&self.sending?)?.parameters.selectors)
    }

    /// Makes any peer keep its inner packets for [`Self::take_packets`].
    pub fn record_packets(&mut self) {
        self.observations = Some(Observations::default());
    }

    /// Takes the inner packets that a scripted peer has decrypted, including those outside its
    /// selectors. Each is followed by its ESP trailer.
    pub fn take_packets(&mut self) -> Vec<Vec<u8>> {
        self.observations.as_mut().map(|it| std::mem::take(&mut it.packets)).unwrap_or_default()
    }
}
