//! Begins an RFC 6311 synchronization, as the cluster of another vendor or an earlier release does.

use crate::codec::{Chain, Notify, NotifyType};
use crate::exchanges::window::INFORMATIONAL;
use crate::sa::{IkeSa, Pending, Phase};
use crate::{Ike, IkeError, IkeSpi};
use holdfast_packet::Nanos;

impl Ike {
    /// Synchronizes the Message IDs, and asks the peer to skip `delta` sequence numbers of each Child
    /// SA, as far as each was negotiated. Returns whether the request has the delta.
    ///
    /// A Message ID synchronization makes the peer abandon its outstanding request (RFC 6311 section
    /// 9), so there is none while the peer may be waiting for a response that creates an SA.
    ///
    /// # Errors
    /// * [`IkeError::NoIkeSa`] if the IKE SA does not exist.
    /// * [`IkeError::Busy`] if it is being replaced or closed, or awaits the response to another kind
    ///   of request. An unanswered synchronization is replaced.
    pub fn synchronise(&mut self, now: Nanos, spi: IkeSpi, delta: u64) -> Result<bool, IkeError> {
        let sa = self.sas.by_spi.get(&spi).ok_or(IkeError::NoIkeSa(spi))?;
        let is_busy = sa.outstanding.is_some() && !sa.synchronising() || sa.recovery.is_lost();
        if sa.phase != Phase::Established || is_busy {
            return Err(IkeError::Busy);
        }

        let data = delta_data(sa, delta);
        let has_delta = data.is_some();
        self.update(now, spi, |sa, cx| {
            if sa.synchronising() || sa.sync.support().message_id && !sa.window.made_sa_last() {
                sa.request_sync(cx, data);
            } else if let Some(data) = data {
                // Without Message ID synchronization, this is an ordinary request (RFC 6311 section
                // 5, case 2).
                let chain = Chain::of(&Notify::new(NotifyType::IPSEC_REPLAY_COUNTER_SYNC, &data));
                sa.send_request(cx, INFORMATIONAL, &chain, Pending::CounterSync);
            }
            cx.out.step.dirty.insert(spi);
        });
        Ok(has_delta)
    }
}

/// Returns the data of an IPSEC_REPLAY_COUNTER_SYNC notification, if the IKE SA can use one.
fn delta_data(sa: &IkeSa, delta: u64) -> Option<Vec<u8>> {
    let esn = sa.uniform_esn().filter(|_| sa.sync.support().replay_counter)?;
    if esn {
        return Some(delta.to_be_bytes().to_vec());
    }
    Some(u32::try_from(delta).ok()?.to_be_bytes().to_vec())
}
