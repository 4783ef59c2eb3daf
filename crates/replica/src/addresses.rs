//! The members' addresses, which are facts in the log (invariant 9).
//!
//! ```text
//!   own entry in the file --> advertised with heartbeats --> the leader commits it --> all members
//! ```
//!
//! A member that moves therefore needs only its own file changed. What a file says about the *other*
//! members is only a hint, which helps when all members have moved at once.
//!
//! Two members that move together, as on one machine, know only each other's previous address. If
//! one of them leads, it would never hear from the other, so the remaining members pass on the
//! addresses that the log lacks.

use crate::Replica;
use crate::generated::{MemberInfo, Moved};
use crate::output::Output;
use holdfast_cluster::{MemberId, MemberRecord};
use std::collections::{BTreeMap, BTreeSet};

/// The addresses at which another member may listen, for each link. The most likely address comes
/// first, and none is empty or repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkAddresses {
    /// The addresses to try on the first link.
    pub first: Vec<String>,
    /// The addresses to try on the second link. The list is empty if the member has no such link.
    pub second: Vec<String>,
}

impl MemberInfo {
    /// Returns the parts of the member's record that it advertises.
    pub(crate) fn advertised(&self) -> Advertised<'_> {
        (&self.address, &self.second_address, &self.agent_address, self.preference)
    }
}

/// A member's first, second and agent addresses, and its preference. They are borrowed, because the
/// leader compares them with the log after every message.
type Advertised<'a> = (&'a str, &'a str, &'a str, u32);

fn parts_of(record: &MemberRecord) -> Advertised<'_> {
    (&record.address, &record.second_address, &record.agent_address, record.preference.into())
}

impl Replica {
    /// Returns a member's addresses, role and preference.
    #[must_use]
    pub fn record_of(&self, member: MemberId) -> Option<&MemberRecord> {
        self.state.membership().record(member).or_else(|| self.config.listed.get(&member))
    }

    /// Returns the records with which a new cluster starts.
    pub(crate) fn first_records(&self) -> Vec<(MemberId, MemberRecord)> {
        let record = |id: MemberId| {
            let listed = self.config.listed.get(&id).cloned().unwrap_or_default();
            MemberRecord { witness: self.config.witnesses.contains(&id), ..listed }
        };
        self.configuration.voters.iter().map(|id| (*id, record(*id))).collect()
    }

    /// Returns a running member whose record differs from what it advertises, with the new record.
    pub(crate) fn outdated_record(&self) -> Option<(MemberId, MemberRecord)> {
        self.state.membership().records().find_map(|(id, recorded)| {
            let advertised = if id == self.config.id {
                parts_of(self.config.listed.get(&id)?)
            } else {
                self.current_info(id).filter(|_| self.is_active(id))?.advertised()
            };
            let (address, second_address, agent_address, preference) = advertised;
            if address.is_empty() || advertised == parts_of(recorded) {
                return None;
            }
            let record = MemberRecord {
                address: address.to_owned(),
                witness: recorded.witness,
                second_address: second_address.to_owned(),
                agent_address: agent_address.to_owned(),
                preference: u8::try_from(preference).ok()?,
            };
            record.fits().then_some((id, record))
        })
    }

    /// Returns what a member last advertised, unless the log shows that it has restarted since.
    fn current_info(&self, member: MemberId) -> Option<&MemberInfo> {
        let registered = self.state.membership().process(member);
        let is_current = |info: &&MemberInfo| {
            registered.is_none_or(|registered| registered.incarnation.0 <= info.incarnation)
        };
        self.peers.info(member).filter(is_current)
    }

    /// Returns the members that advertise another address than their record has.
    pub(crate) fn moved_members(&self) -> Vec<Moved> {
        let moved = self.state.membership().records().filter_map(|(id, record)| {
            let address = &self.current_info(id)?.address;
            (*address != record.address).then(|| Moved { member: id.0, address: address.clone() })
        });
        moved.collect()
    }

    fn link_addresses(&self, member: MemberId) -> LinkAddresses {
        let info = self.current_info(member);
        let records = [self.state.membership().record(member), self.config.listed.get(&member)];

        let records = || records.into_iter().flatten();
        let first = info.map(|info| &info.address).into_iter();
        let first = first.chain(records().map(|record| &record.address));
        let reports = self.peers.infos().map(|(_, info)| &info.moved);
        let passed_on = reports.filter_map(|moved| moved.iter().find(|it| it.member == member.0));
        let first = first.chain(passed_on.map(|moved| &moved.address));
        let second = info.map(|info| &info.second_address).into_iter();
        let second = second.chain(records().map(|record| &record.second_address));
        // A member that has given up its second link may still have it in other members' files.
        let has_second = match info {
            Some(info) => !info.second_address.is_empty(),
            None => self.record_of(member).is_some_and(|it| !it.second_address.is_empty()),
        };
        LinkAddresses { first: distinct(first), second: distinct(second.filter(|_| has_second)) }
    }

    /// Reports the other members' addresses as an output, if they may have changed.
    pub(crate) fn announce_others(&mut self) {
        if !self.peers.take_announcement() {
            return;
        }
        let membership = self.state.membership();
        let known = self.config.listed.keys().copied().chain(self.peers.infos().map(|(id, _)| id));
        let known: BTreeSet<_> = known.chain(membership.records().map(|(id, _)| id)).collect();
        let others: BTreeMap<_, _> = known
            .into_iter()
            .filter(|id| *id != self.config.id && !membership.is_retired(*id))
            .map(|id| (id, self.link_addresses(id)))
            .filter(|(_, addresses)| !addresses.first.is_empty())
            .collect();
        let retired = membership.retired().collect();
        self.outputs.push_back(Output::MembersChanged { others, retired });
    }
}

fn distinct<'a>(addresses: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    addresses.filter(|address| !address.is_empty() && seen.insert(*address)).cloned().collect()
}
