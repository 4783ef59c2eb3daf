//! Builds the facts from which an invited machine writes its configuration file.

use super::View;
use crate::common::joining::{JoinError, MemberOffer, OfferedMember, TargetOffer};
use crate::config::shared::{self, Document};
use holdfast_api::quoted;
use holdfast_cluster::{Invitation, InvitedRole};
use holdfast_member::Delivery;
use std::path::Path;

/// Returns the offer for a new member. `path` is this member's file, which serves as the template.
pub(super) fn for_member(
    view: &View,
    path: &Path,
    invitation: &Invitation,
) -> Result<MemberOffer, JoinError> {
    let own = Document::load_own(path, 0).ok_or_else(|| {
        let message = format!("the owner cannot read its configuration file {}", path.display());
        JoinError::new(message, "run `holdfast config check` on the owner")
    })?;
    let is_alone = view.membership.records().len() == 1;
    let staying =
        view.membership.records().filter(|it| is_alone || Some(it.0) != invitation.replaces);
    let members = staying.filter_map(|(id, record)| {
        Some(OfferedMember {
            id: id.0,
            address: record.address.parse().ok()?,
            second_address: record.second_address.parse().ok(),
            witness: record.witness,
        })
    });
    let at_start = view.settings.with_prefix("addresses.").chain(view.settings.with_prefix("ike."));
    let at_start = at_start.map(|(name, setting)| (name.clone(), setting.clone())).collect();
    Ok(MemberOffer {
        witness: invitation.role == InvitedRole::Witness,
        may_be_witness: invitation.replaces.is_none(),
        members: members.collect(),
        template: own.own_sections().to_string(),
        shared: shared::render(&at_start).to_string(),
    })
}

/// Returns the offer for the agent of the target `name`.
pub(super) fn for_target(view: &View, path: &Path, name: &str) -> Result<TargetOffer, JoinError> {
    let own = Document::load_own(path, 0).and_then(|it| it.inspect(&view.settings).ok());
    let own = own.filter(|it| it.machine.outside().is_some());
    let traffic =
        own.or_else(|| shared::config_of(&view.settings).ok()).and_then(|config| config.traffic);
    let found = traffic.as_ref().and_then(|traffic| {
        Some((traffic, traffic.targets.iter().find(|target| target.name == name)?))
    });
    let (traffic, target) = found.ok_or_else(|| {
        JoinError::new(
            format_args!("the cluster has no target {}", quoted(&name)),
            "add the target with `holdfast target add` first",
        )
    })?;
    let records = view.membership.records();
    let members: Vec<_> =
        records.filter_map(|(id, it)| Some((id.0, it.agent_address.parse().ok()?))).collect();
    if members.is_empty() {
        return Err(JoinError::new(
            "no member listens for the agents of targets",
            "set listen in [targets] on the members, and restart them one at a time",
        ));
    }
    // A host that serves no IPv6 address may have IPv6 disabled, so that IPv6 routes would fail.
    let default = traffic.addresses.services().filter(|_| target.in_default_service);
    let named =
        traffic.services.iter().filter(|it| it.backends.iter().any(|it| it.target == target.id));
    let mut own_addresses = default.chain(named.flat_map(|it| it.addresses.iter().copied()));
    // The agent accepts IPv6 only if it has a service address, a network and a next hop.
    let (service, protected) = (traffic.service_addresses(), traffic.inner_networks());
    let has_v6 =
        own_addresses.any(|it| it.is_ipv6()) && protected.iter().any(|it| it.first().is_ipv6());
    let inside_ipv6 = traffic.addresses.ipv6.filter(|_| has_v6).map(|it| it.inside);
    let service = service.iter().filter(|it| it.is_ipv4() || inside_ipv6.is_some());
    let protected = protected.iter().filter(|it| it.first().is_ipv4() || inside_ipv6.is_some());
    let prefix =
        |it: &holdfast_ipsec::AddressRange| Some(format!("{}/{}", it.first(), it.prefix_length()?));
    Ok(TargetOffer {
        name: name.to_owned(),
        gue_address: (target.delivery == Delivery::Marked).then_some(target.address),
        members,
        inside: traffic.addresses.inside,
        inside_ipv6,
        service: service.map(ToString::to_string).collect(),
        protected: protected.filter_map(prefix).collect(),
    })
}
