//! The state that IKE_SA_INIT, IKE_INTERMEDIATE and IKE_AUTH share on the responder side.

use std::collections::BTreeSet;

use holdfast_eap::LoginRateLimiter;
use holdfast_packet::Nanos;
use rand_chacha::ChaCha20Rng;

use crate::IkeSpi;
use crate::overload::cookie::CookieJar;
use crate::overload::fairness::FairRate;
use crate::sa::half_open::HalfOpenTable;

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
}

impl Responder {
    pub(crate) fn new(half_open_limit: usize, random: &mut ChaCha20Rng) -> Self {
        Self {
            half_open: HalfOpenTable::new(half_open_limit),
            withheld: BTreeSet::new(),
            guesses: LoginRateLimiter::default(),
            login_writes: super::eap::LOGIN_WRITES,
            cookies: CookieJar::new(random),
        }
    }
}
