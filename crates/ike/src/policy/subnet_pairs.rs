//! Multiple Child SAs with one peer, for the many site-to-site devices that accept only one pair of
//! subnets per Child SA.
//!
//! The first Child SA is created in IKE_AUTH. The others are created one at a time with
//! CREATE_CHILD_SA (RFC 7296 section 1.3.1) and differ from the first only in their traffic
//! selectors. The missing Child SAs can be derived from the configuration and the existing Child
//! SAs, so no extra state is replicated for a failover.

use holdfast_crypto::Group;
use holdfast_ipsec::Selectors;

use crate::codec::{Chain, Notify, NotifyType};
use crate::context::SaContext;
use crate::exchanges::rekey_child::{wanted_group, within};
use crate::policy::algorithm::ChildSuite;
use crate::policy::config::Connection;
use crate::sa::{CHILDREN_MAX, IkeSa, Task};
use crate::{Outcome, Refusal};

/// The maximum number of times that a Child SA request is retried with the Diffie-Hellman group
/// that the peer wants.
const GROUP_RETRIES_MAX: u8 = 2;

/// The state of a pending request for an additional Child SA.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AdditionalChild {
    /// The index of the requested Child SA among those that the connection should have; see
    /// [`Connection::child_selectors`].
    number: u16,
    /// The Diffie-Hellman group to retry with, after the peer has refused a request.
    group: Option<Group>,
    group_retries: u8,
}

impl Connection {
    /// Returns the traffic selectors of each Child SA that we request for this connection.
    pub(crate) fn child_selectors(&self) -> Vec<Selectors> {
        let all = || Selectors { local: self.local_ts.clone(), remote: self.remote_ts.clone() };
        let pairs = || {
            let pairs_of = |local| self.remote_ts.iter().map(move |remote| (local, remote));
            let pairs = self.local_ts.iter().flat_map(pairs_of);
            pairs.map(|(local, remote)| Selectors { local: vec![*local], remote: vec![*remote] })
        };
        let coverages = if self.per_subnet_pair { pairs().collect() } else { vec![all()] };
        coverages.into_iter().filter(Selectors::share_ip_version).take(CHILDREN_MAX).collect()
    }

    /// Returns the traffic selectors of the first Child SA, if we initiate one Child SA per subnet
    /// pair.
    pub(crate) fn first_of_several(&self) -> Option<Selectors> {
        let follow = self.per_subnet_pair && !self.remote_addresses.is_empty();
        self.child_selectors().into_iter().next().filter(|_| follow)
    }
}

impl IkeSa {
    /// Returns whether an existing Child SA has these selectors, or a narrowed subset of them.
    pub(crate) fn protects(&self, coverage: &Selectors) -> bool {
        let mut selectors = self.children.values().map(|child| &child.parameters.selectors);
        selectors
            .any(|own| within(&own.local, &coverage.local) && within(&own.remote, &coverage.remote))
    }

    /// Requests an additional Child SA, unless an existing Child SA already covers its traffic.
    pub(crate) fn open_child(&mut self, cx: &mut SaContext<'_>, number: u16) {
        let Some(connection) = cx.settings.connection_of(self).filter(|_| self.has_room()) else {
            return;
        };
        let coverage = connection.child_selectors().into_iter().nth(number.into());
        let coverage = coverage.filter(|coverage| !self.protects(coverage));
        // A Child SA that had its own key exchange shows which group the peer wants.
        let sibling = self.children.values().max_by_key(|child| child.group.is_some());
        let Some((selectors, sibling)) = coverage.zip(sibling) else { return };
        let known = self.additional_child.filter(|opening| opening.number == number);
        let opening = known.unwrap_or(AdditionalChild { number, group: None, group_retries: 0 });
        let suite = ChildSuite {
            cipher: sibling.parameters.inbound_key.algorithm(),
            esn: sibling.parameters.esn,
            group: opening.group.or(sibling.group).or(wanted_group(&connection)),
            additional: sibling.additional,
        };
        let coverage = (sibling.parameters.mode, selectors);
        self.additional_child = Some(opening);
        // This Child SA replaces no other, so pass an unused SPI as the old SPI.
        let none = cx.child_spis().on_any_worker();
        self.request_child(cx, none, suite, coverage, Chain::new());
    }

    /// Handles the peer's refusal of an additional Child SA: retries with another group if that may
    /// help, and otherwise reports the failure.
    pub(crate) fn opening_refused(
        &mut self,
        cx: &mut SaContext<'_>,
        tried: ChildSuite,
        error: &Notify<'_>,
    ) {
        let Some(opening) = self.additional_child.take() else { return };
        let allowed = self.groups_for(cx.settings, tried.cipher);
        let group = match error.kind {
            NotifyType::INVALID_KE_PAYLOAD => {
                let wanted = error.data.try_into().map(u16::from_be_bytes).ok();
                wanted.and_then(Group::from_transform_id)
            }
            // The peer may require perfect forward secrecy (PFS).
            NotifyType::NO_PROPOSAL_CHOSEN if tried.group.is_none() => Some(self.suite.group),
            _ => None,
        };
        let group = group.filter(|group| allowed.contains(group) && tried.group != Some(*group));
        if group.is_some() && opening.group_retries < GROUP_RETRIES_MAX {
            let group_retries = opening.group_retries + 1;
            self.additional_child = Some(AdditionalChild { group, group_retries, ..opening });
            self.tasks.insert(Task::OpenChild(opening.number));
            return;
        }
        let reason = refusal_of(error.kind);
        cx.out.counters.count(reason);
        let coverages = cx.settings.connection_of(self).map(|it| it.child_selectors());
        let coverage = coverages.and_then(|all| all.into_iter().nth(opening.number.into()));
        if let Some(selectors) = coverage {
            let connection = self.authenticated.connection().to_owned();
            cx.out.outcomes.push_back(Outcome::ChildRefused { connection, selectors, reason });
        }
    }
}

/// Maps the peer's error notification to the reason why a Child SA was not created.
pub(crate) const fn refusal_of(kind: NotifyType) -> Refusal {
    match kind {
        NotifyType::NO_PROPOSAL_CHOSEN => Refusal::NoProposal,
        NotifyType::INVALID_KE_PAYLOAD => Refusal::InvalidKe,
        NotifyType::TS_UNACCEPTABLE => Refusal::SelectorsUnacceptable,
        NotifyType::NO_ADDITIONAL_SAS => Refusal::SaLimit,
        NotifyType::TEMPORARY_FAILURE => Refusal::TemporaryFailure,
        _ => Refusal::BadResponse,
    }
}
