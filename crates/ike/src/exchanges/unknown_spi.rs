//! Notifies a peer that it is sending ESP to an unknown SPI (RFC 7296 sections 1.5 and 2.21.4).
//!
//! ESP with an unknown SPI is not authenticated, and its source may be spoofed. A notification is
//! therefore sent only to a peer that has an IKE SA, and only inside that IKE SA, where it is
//! protected and acknowledged. Nothing is ever sent in cleartext. The caller limits the rate, and
//! knows which SPIs belonged to a Child SA.
//!
//! A lost response can also lead to such an SPI. The response is retransmitted unchanged, whatever
//! has happened to the Child SA that it created. If that Child SA no longer exists, a Delete
//! follows at once.
//!
//! ```text
//!   The SPI ...                     We send                        The peer ...
//!   belonged to a deleted Child SA  INFORMATIONAL {D(ESP, SPI)}    deletes its half
//!   is from an abandoned IKE_AUTH   that IKE_AUTH request again    responds, and gets a Delete
//!   is entirely unknown             INFORMATIONAL {N(INVALID_SPI)} may investigate
//! ```

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::codec::{Chain, Delete, Notify, NotifyType, PayloadType, Payloads};
use crate::context::{Outbox, SaContext};
use crate::exchanges::message::open_sent;
use crate::exchanges::window::INFORMATIONAL;
use crate::sa::{ChildPhase, IkeSa, Pending, StaleSpi, Task};

impl IkeSa {
    /// Follows a retransmitted response with a Delete for the Child SA that the response created,
    /// if that SA is gone or closing. This happens only once per response, because a replayed
    /// request also gets here.
    pub(crate) fn report_stale_child(&mut self, cx: &mut SaContext<'_>) {
        if !self.window.may_report_stale_child() {
            return;
        }
        let Some(spi) = self.last_answered(cx.out, cx.now) else { return };
        let is_used = self.children.get(&spi).is_some_and(|it| it.phase != ChildPhase::Closing);
        if is_used || self.is_child_pending(spi) {
            return;
        }
        self.window.note_stale_child_reported();
        self.tasks.insert(Task::ReportStaleSpi(StaleSpi::Deleted(spi)));
        self.start_next(cx);
    }

    /// Returns the inbound SPI of the Child SA that the last response created, if any. The SPI is
    /// parsed from the stored response because a new owner (the active node after a failover) has
    /// no other source for it.
    fn last_answered(&self, out: &mut Outbox, now: Nanos) -> Option<Spi> {
        let (first, content) =
            open_sent(now, out, self.outbound_keys(), self.path, self.window.last_response())?;
        let proposals = Payloads::parse(first, &content, 0).ok()?.proposals().ok()?;
        // This fails for the SPI of an IKE SA, which is longer.
        let spi = proposals.first()?.spi.as_slice().try_into().map(u32::from_be_bytes).ok()?;
        Spi::new(spi).ok()
    }

    /// Sends a Delete or an INVALID_SPI notification to a peer that sends ESP to an SPI which we do
    /// not have. Nothing depends on the response, so the request is tracked as a DPD check.
    pub(crate) fn send_stale_spi_report(&mut self, cx: &mut SaContext<'_>, stray: StaleSpi) {
        let (StaleSpi::Deleted(spi) | StaleSpi::Unknown(spi)) = stray;
        // The exchange that this request had to wait for may have allocated the SPI.
        if cx.sas.child_owners.contains_key(&spi) {
            return;
        }
        let chain = match stray {
            StaleSpi::Deleted(_) => {
                Chain::single(PayloadType::DELETE, Delete::Esp(vec![spi.get()]).emit())
            }
            StaleSpi::Unknown(_) => {
                Chain::of(&Notify::new(NotifyType::INVALID_SPI, &spi.get().to_be_bytes()))
            }
        };
        cx.out.counters.disowned += 1;
        self.send_request(cx, INFORMATIONAL, &chain, Pending::Liveness);
    }
}
