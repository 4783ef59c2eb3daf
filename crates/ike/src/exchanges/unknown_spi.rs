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

use std::net::IpAddr;

use holdfast_ipsec::Spi;
use holdfast_packet::Nanos;

use crate::codec::{Chain, Delete, HEADER_LEN, Header, Notify, NotifyType, PayloadType, Payloads};
use crate::exchanges::initiate::Stage;
use crate::exchanges::window::INFORMATIONAL;
use crate::failover::stale_records::Footing;
use crate::sa::{ChildPhase, IkeSa, Pending, Phase, StaleSpi, Task};
use crate::{Ike, IkeError, IkeSpi};

/// The maximum number of IKE SAs that are examined for one address. Replaced SAs stay for only a
/// few seconds.
const LOOKED_AT_MAX: usize = 8;

impl Ike {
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
        let there = self.places.range((address, IkeSpi(0))..=(address, IkeSpi(u64::MAX)));
        there
            .map(|(_, spi)| *spi)
            .take(LOOKED_AT_MAX)
            .filter(|spi| self.sas.get(spi).is_some_and(|sa| sa.phase == Phase::Established))
    }

    /// Returns whether an inbound SPI is in use, or was offered in an exchange in progress. The
    /// peer may send to an offered SPI before its response arrives.
    #[must_use]
    pub fn uses(&self, spi: Spi) -> bool {
        self.child_owners.contains_key(&spi)
    }

    /// Handles ESP for an inbound SPI that no worker knows. If the SPI was offered in an abandoned
    /// IKE_AUTH, the peer has established that IKE SA and its response was lost. The request is
    /// then retransmitted, so that the IKE SA can be deleted. The caller limits the rate.
    pub fn recall(&mut self, now: Nanos, spi: Spi) {
        let owner = self.child_owners.get(&spi);
        let begun = owner.and_then(|owner| self.initiations.get(owner));
        if let Some(begun) = begun.filter(|begun| begun.given_up)
            && let Stage::Auth(auth) = &begun.stage
        {
            self.step.datagrams.extend(begun.path.carry(&auth.messages));
            self.flush(now);
        }
    }

    /// Notifies the peer of an IKE SA that `spi` is unknown, as soon as no request is outstanding.
    /// `deleted` means that the SPI belonged to a Child SA with this peer. The caller limits the
    /// rate.
    ///
    /// # Errors
    /// [`IkeError::NoIkeSa`], or [`IkeError::Busy`] if the IKE SA is being replaced or closed, or
    /// if the SPI is in use after all.
    pub fn disown(
        &mut self,
        now: Nanos,
        ike: IkeSpi,
        (spi, deleted): (Spi, bool),
    ) -> Result<(), IkeError> {
        if self.uses(spi) {
            return Err(IkeError::Busy);
        }
        // The cluster may have lost the record of a Child SA that the peer still has.
        let forgotten = self.sas.get(&ike).is_some_and(|sa| sa.footing != Footing::Firm);
        let stray =
            if deleted || forgotten { StaleSpi::Deleted(spi) } else { StaleSpi::Unknown(spi) };
        self.ike_task(now, ike, Task::Disown(stray))
    }

    /// Follows a retransmitted response with a Delete for the Child SA that the response created,
    /// if that SA is gone or closing. This happens only once per response, because a replayed
    /// request also gets here.
    pub(crate) fn disown_repeated(&mut self, now: Nanos, sa: &mut IkeSa) {
        if sa.told_late || !sa.made_sa_last() {
            return;
        }
        let Some(spi) = self.last_answered(now, sa) else { return };
        let is_used = sa.children.get(&spi).is_some_and(|it| it.phase != ChildPhase::Closing);
        if is_used || sa.is_half_made(spi) {
            return;
        }
        sa.told_late = true;
        sa.tasks.insert(Task::Disown(StaleSpi::Deleted(spi)));
        self.start_next(now, sa);
    }

    /// Returns the inbound SPI of the Child SA that the last response created, if any. The SPI is
    /// parsed from the stored response because a new owner has no other source for it.
    fn last_answered(&mut self, now: Nanos, sa: &IkeSa) -> Option<Spi> {
        let mut fragments = None;
        let (first, content) = sa.last_response.iter().find_map(|message| {
            let (header, first) = Header::parse(message).ok()?;
            let outer = Payloads::parse(PayloadType(first), message, HEADER_LEN).ok()?;
            let keys = (sa.outbound_keys(), &mut fragments, false);
            Self::open_message(now, &mut self.counters, keys, (message, &header, &outer))
        })?;
        let proposals = Payloads::parse(first, &content, 0).ok()?.proposals().ok()?;
        // This fails for the SPI of an IKE SA, which is longer.
        let spi = proposals.first()?.spi.as_slice().try_into().map(u32::from_be_bytes).ok()?;
        Spi::new(spi).ok()
    }

    /// Sends the Delete or INVALID_SPI. Nothing depends on the response, so the request is tracked
    /// as a DPD check.
    pub(crate) fn send_disowning(&mut self, now: Nanos, sa: &mut IkeSa, stray: StaleSpi) {
        let (StaleSpi::Deleted(spi) | StaleSpi::Unknown(spi)) = stray;
        // The exchange that this request had to wait for may have allocated the SPI.
        if self.uses(spi) {
            return;
        }
        let mut chain = Chain::new();
        match stray {
            StaleSpi::Deleted(spi) => {
                chain.push(PayloadType::DELETE, Delete::Esp(vec![spi.get()]).emit());
            }
            StaleSpi::Unknown(spi) => {
                chain.notify(&Notify::new(NotifyType::INVALID_SPI, &spi.get().to_be_bytes()));
            }
        }
        self.counters.disowned += 1;
        self.request(now, sa, (INFORMATIONAL, &chain), Pending::Liveness);
    }
}
