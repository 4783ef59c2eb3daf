//! The state that IKE_SA_INIT, IKE_INTERMEDIATE and IKE_AUTH share on the responder side.

use std::collections::BTreeSet;

use holdfast_crypto::Random;
use holdfast_eap::LoginRateLimiter;
use holdfast_packet::Nanos;

use crate::codec::{Chain, Header, Notify, NotifyType};
use crate::context::Outbox;
use crate::exchanges::init::plain_message;
use crate::overload::cookie::CookieJar;
use crate::overload::fairness::FairRate;
use crate::sa::Path;
use crate::sa::half_open::HalfOpenTable;
use crate::{Datagram, IkeSpi, Refusal};

/// The highest supported major version of IKE.
const MAJOR_VERSION: u8 = 2;
/// The minimum interval between two INVALID_MAJOR_VERSION notifications, in milliseconds (RFC 7296
/// section 2.21.4).
const VERSION_NOTIFY_INTERVAL_MS: u64 = 1000;

/// The IKE handshakes that peers have initiated, and the limits on unauthenticated peers.
#[derive(Debug)]
pub(crate) struct Responder {
    pub(crate) half_open: HalfOpenTable,
    /// Half-open IKE SAs with a delayed response, by the time at which it is sent.
    pub(crate) withheld: BTreeSet<(Nanos, IkeSpi)>,
    /// The rate limiter for wrong EAP passwords. Its state is not replicated, so it starts from
    /// zero after a failover.
    pub(super) guesses: LoginRateLimiter,
    /// The rate limit for replicating the state of EAP logins to the cluster.
    pub(super) login_writes: FairRate,
    pub(super) cookies: CookieJar,
    /// The time of the last INVALID_MAJOR_VERSION notification.
    version_notified_at: Option<Nanos>,
}

impl Responder {
    pub(crate) fn new(half_open_limit: usize, random: &mut Random) -> Self {
        Self {
            half_open: HalfOpenTable::new(half_open_limit),
            withheld: BTreeSet::new(),
            guesses: LoginRateLimiter::default(),
            login_writes: super::eap::LOGIN_WRITES,
            cookies: CookieJar::new(random),
            version_notified_at: None,
        }
    }

    /// Answers a request that has a higher major version with INVALID_MAJOR_VERSION, subject to a
    /// rate limit (RFC 7296 sections 2.5 and 2.21.4).
    pub(crate) fn refuse_version(
        &mut self,
        out: &mut Outbox,
        now: Nanos,
        version: u8,
        datagram: &Datagram,
    ) {
        out.counters.count(Refusal::Version);
        let recently = self
            .version_notified_at
            .is_some_and(|at| now.ms_since(at) < VERSION_NOTIFY_INTERVAL_MS);
        if version <= MAJOR_VERSION || recently {
            return;
        }
        // The first 18 bytes of the header and the Message ID have the same offsets as in
        // version 2.
        let mut as_ours = datagram.payload.clone();
        if let Some(byte) = as_ours.get_mut(17) {
            *byte = MAJOR_VERSION << 4;
        }
        let Ok((header, _)) = Header::parse(&as_ours) else { return };
        if header.response {
            return;
        }
        self.version_notified_at = Some(now);
        let chain = Chain::of(&Notify::new(NotifyType::INVALID_MAJOR_VERSION, &[MAJOR_VERSION]));
        let response = plain_message(&header.reply(), &chain);
        out.send(Path::of(datagram), &[response]);
    }
}
