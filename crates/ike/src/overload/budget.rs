//! The per-second budget for the requests of authenticated peers, and the source that a datagram is
//! charged to.

use holdfast_crypto::Group;
use holdfast_packet::Nanos;

use crate::Datagram;
use crate::codec::{ExchangeType, Header, Payloads};
use crate::overload::fairness::{FairRate, Source};
use crate::overload::job::cost_of;
use crate::policy::auto_start::peer_hash;
use crate::sa::{IkeSa, SaTable};

/// The CPU budget per second for the IKE requests of all authenticated peers, in the 100 µs units
/// of [`cost_of`]. One peer gets at most half, which is a fifth of a core.
const COST_PER_SECOND: u32 = 4_000;
/// The CPU time per second, in units of 100 µs, that each peer's IKE requests may use whatever
/// other peers do. That allows a few rekeys in the largest group.
const GUARANTEED_COST: u32 = 128;
/// The extra cost that an IKE SA rekey is charged in a peer's request rate limit. The replaced SA
/// may stay for five minutes, so this keeps one peer from filling the table of IKE SAs.
const IKE_REKEY_COST: u32 = 50;
/// The cost of probing a peer's new address, which commits a request and its answer.
pub(crate) const PROBE_COST: u32 = 2;

/// The initial state of the rate limiter for peers' requests on established IKE SAs.
pub(crate) const REQUESTS: FairRate = FairRate::new(COST_PER_SECOND, GUARANTEED_COST);

impl IkeSa {
    /// Returns the account that is charged for this IKE SA's requests in the rate limit that peers
    /// share fairly. For fairness, all SAs of one peer identity count as one group.
    pub(crate) fn source(&self) -> Source {
        let identity = peer_hash(self.authenticated.identity(), self.authenticated.connection());
        Source::peer(identity, self.path.remote.ip())
    }
}

impl SaTable {
    /// Charges a peer's CPU rate limit for the key exchange that its CREATE_CHILD_SA request asks
    /// for. The `contents` are left out if that was charged when it became a job.
    pub(crate) fn charge_exchange(
        &mut self,
        now: Nanos,
        sa: &IkeSa,
        contents: Option<&Payloads<'_>>,
        rekeys_ike: bool,
    ) {
        let ke = contents.and_then(|it| it.key_exchange().ok()?);
        let cost = ke.and_then(|ke| Group::from_transform_id(ke.group)).map_or(0, cost_of);
        let extra = if rekeys_ike { IKE_REKEY_COST } else { 0 };
        self.requests.charge(now, sa.source(), cost + extra);
    }
}

impl Datagram {
    /// Returns whether this datagram is a response to IKE_SA_INIT. Such a response depends on no
    /// replicated state, so it may be sent before earlier IKE state changes are committed.
    #[must_use]
    pub fn is_init_response(&self) -> bool {
        Header::parse(&self.payload)
            .is_ok_and(|(header, _)| header.response && header.exchange == ExchangeType::IkeSaInit)
    }
}
