//! A client that rejects the gateway's rekeys, and only rekeys SAs on its own initiative.

use holdfast_packet::Nanos;

use super::Client;
use crate::codec::{
    ExchangeType, HEADER_LEN, Header, Notify, NotifyType, PayloadType, Payloads, Protocol,
};
use crate::exchanges::message::Message;
use crate::{Datagram, IkeSpi};

/// The test client's reaction to a rekey request from the gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RekeyRefusal {
    /// The test client answers a rekey request with an error notification of this type.
    Refuses(u16),
    /// The test client ignores the gateway's rekey requests.
    IsSilent,
    /// The test client uses up the request's Message ID, but never answers.
    Swallows,
    /// The test client answers the next request of any kind as a busy Android phone does: with
    /// TEMPORARY_FAILURE in an INFORMATIONAL response.
    IsBusy,
}

impl Client {
    /// Makes the test client reject all rekey requests from now on.
    pub const fn refuse_rekeys(&mut self, stubborn: RekeyRefusal) {
        self.rekey_refusal = Some(stubborn);
    }

    /// Refuses or drops the gateway's rekey request, if the test client is configured to do so.
    /// Returns whether the datagram was consumed.
    pub(super) fn declines(&mut self, now: Nanos, datagram: &Datagram) -> bool {
        self.rekey_refusal.is_some_and(|stubborn| self.decline(now, datagram, stubborn))
    }

    /// Answers a request to rekey an IKE SA with TEMPORARY_FAILURE. Returns whether the datagram was one.
    pub(super) fn postpone_ike_rekey(&mut self, now: Nanos, datagram: &Datagram) -> bool {
        let refusal = RekeyRefusal::Refuses(NotifyType::TEMPORARY_FAILURE.0);
        self.proposes_ike_sa(datagram) == Some(true) && self.decline(now, datagram, refusal)
    }

    /// Returns whether a protected message proposes an IKE SA, or `None` if it proposes nothing.
    fn proposes_ike_sa(&self, datagram: &Datagram) -> Option<bool> {
        let (header, first) = Header::parse(&datagram.payload).ok()?;
        let outer = Payloads::parse(PayloadType(first), &datagram.payload, HEADER_LEN).ok()?;
        let encrypted = outer.encrypted.as_ref()?;

        let keys = self.ike.sas.by_spi.get(&header.own_spi())?.inbound_keys();
        let opened = keys.open(&datagram.payload, encrypted).ok()?;

        let offers = Payloads::parse(encrypted.first, &opened.content, 0).ok()?.proposals().ok()?;
        Some(offers.iter().any(|offer| offer.protocol == Some(Protocol::Ike)))
    }

    fn decline(&mut self, now: Nanos, datagram: &Datagram, stubborn: RekeyRefusal) -> bool {
        let Ok((header, _)) = Header::parse(&datagram.payload) else { return false };
        let is_busy = stubborn == RekeyRefusal::IsBusy;
        if header.exchange != ExchangeType::CreateChildSa && !is_busy || header.response {
            return false;
        }
        let (kind, exchange) = match stubborn {
            RekeyRefusal::Refuses(kind) => (Some(NotifyType(kind)), header.exchange),
            RekeyRefusal::IsSilent => return true,
            RekeyRefusal::Swallows => (None, header.exchange),
            RekeyRefusal::IsBusy => {
                (Some(NotifyType::TEMPORARY_FAILURE), ExchangeType::Informational)
            }
        };
        let header = Header { exchange, ..header };
        let own = if header.from_initiator { header.spi_r } else { header.spi_i };
        let Some(mut sa) = self.ike.sas.by_spi.remove(&IkeSpi(own)) else { return false };
        let is_new = header.message_id == sa.window.expected_request();
        if is_new && let Some(kind) = kind {
            self.rekey_refusal.take_if(|_| is_busy);
            let refusal = Notify::new(kind, &[]);
            let message = Message { datagram, header: &header, payloads: &Payloads::default() };
            let _kept = sa.respond_notify(&mut self.ike.sa_context(now), message, &refusal);
        } else if is_new {
            sa.window.store_response(header.message_id, Vec::new());
        }
        self.ike.sas.put_back(sa);
        self.ike.flush(now);
        is_new
    }
}
