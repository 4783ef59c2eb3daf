//! Asks whether another host has one of the floating addresses (RFC 5227).
//!
//! ```text
//!   a process that has not seen its cluster serve --> may not become the owner while a host answers
//!   the leader, for a change with a new address ----> refuses the change if a host answers
//!   the owner --------------------------------------> reports a problem while a host answers
//! ```
//!
//! The first case covers a new cluster, an old disk and a restored backup. A majority proves nothing
//! there, because it may be as old. A process that has seen an owner serve never waits.
//!
//! Nobody answers if two gateways start together. The elected member of each therefore marks its probes
//! as bids, and one that hears a higher bid begins again. A member that is blocked or has no majority
//! does not bid, so it holds up nobody.
//!
//! An answer counts only once the host that it names has confirmed it (see `suspects`).

mod suspects;

use super::frames::Punted;
use super::network::broadcast_frame;
use super::{Networks, direct};
use crate::config::Traffic;
use crate::context::Context;
use crate::event::MemberEvent;
use crate::limits;
use crate::member::Member;
use crate::settings::Verdict;
use crate::succession::Succession;
use holdfast_api::Problem;
use holdfast_cluster::SettingMap;
use holdfast_options::daemon::{addresses as options, nat};
use holdfast_options::{Declaration, stored};
use holdfast_packet::{MacAddr, Nanos, Side, arp, ndp};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use suspects::{Answer, Suspects};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Finding {
    Unknown,
    Unused,
    UsedBy(MacAddr),
}

/// The probing of one address.
#[derive(Debug)]
struct Probe {
    side: Side,
    finding: Finding,
    suspects: Suspects,
    /// The number of broadcast probes since the last new or confirmed answer.
    unanswered: u8,
    /// The time that a blocked member lets pass after the other host's last answer. That host may be the
    /// real gateway, which an old disk must not replace during a failover or a reboot.
    hold_ms: u64,
    answered: Nanos,
    due: Nanos,
}

impl Probe {
    fn new(side: Side, finding: Finding, due: Nanos) -> Self {
        let suspects = Suspects::default();
        Self { side, finding, suspects, unanswered: 0, hold_ms: 0, answered: Nanos::ZERO, due }
    }

    const fn user(&self) -> Option<MacAddr> {
        if let Finding::UsedBy(mac) = self.finding { Some(mac) } else { None }
    }

    const fn begin_again(&mut self, due: Nanos) {
        (self.finding, self.unanswered, self.due) = (Finding::Unknown, 0, due);
    }

    /// Handles an answer that names the host `by`.
    fn hear(&mut self, now: Nanos, by: MacAddr) {
        let after_pause = now.plus_ms(limits::ADDRESS_PROBE_MS);
        match self.suspects.hear(by) {
            Answer::New if self.user().is_none() => self.begin_again(after_pause),
            Answer::New => (self.unanswered, self.due) = (0, after_pause),
            // The host may have come back. Asking after each of the first probes would delay a start.
            Answer::Repeated => {
                if self.unanswered > limits::ADDRESS_PROBES && self.suspects.ask_again() {
                    self.due = after_pause;
                }
            }
            Answer::Confirmed => {
                let hold_ms = self.hold_ms + limits::ADDRESS_RETRY_MS / 2;
                self.hold_ms = hold_ms.min(limits::ADDRESS_HOLD_MAX_MS);
                (self.finding, self.unanswered) = (Finding::UsedBy(by), 0);
                (self.answered, self.due) = (now, now.plus_ms(limits::ADDRESS_RETRY_MS));
            }
        }
    }

    /// Sends a probe from the port's MAC address, and from no address that a neighbour could learn.
    fn send(&mut self, cx: &mut Context, now: Nanos, address: IpAddr, bids: bool) {
        let mac = cx.config.mac(self.side);
        if let Some(hosts) = self.suspects.next_receivers() {
            for host in hosts {
                cx.out.transmit(self.side, unicast_probe(mac, *host, address));
            }

            // A cache that stays wrong must not keep an idle owner busy.
            let is_review = cx.is_owner() && self.finding == Finding::Unused;
            self.due = now.plus_ms(match is_review && self.suspects.have_had_last_probe() {
                true => limits::ADDRESS_REVIEW_MS,
                false => limits::ADDRESS_PROBE_MS,
            });
            return;
        }

        let is_held = !cx.is_owner() && now.ms_since(self.answered) < self.hold_ms;
        if self.unanswered >= limits::ADDRESS_PROBES && !is_held {
            self.finding = Finding::Unused;
        }
        self.unanswered = self.unanswered.saturating_add(1);
        self.due = now.plus_ms(match self.finding {
            _ if bids => limits::ADDRESS_PROBE_MS,
            Finding::Unused if cx.is_owner() => limits::ADDRESS_REVIEW_MS,
            Finding::Unused => limits::ADDRESS_RETRY_MS,
            _ if self.unanswered > limits::ADDRESS_PROBES => limits::ADDRESS_RETRY_MS,
            Finding::Unknown | Finding::UsedBy(_) => limits::ADDRESS_PROBE_MS,
        });

        let frame = match address {
            IpAddr::V4(address) if bids => broadcast_frame(&arp::Repr::bid(mac, address, rank(cx))),
            IpAddr::V4(address) => broadcast_frame(&arp::Repr::probe(mac, address)),
            IpAddr::V6(address) => {
                let question = ndp::Solicitation::new(mac, ndp::link_local(mac), address);
                Box::from(question.frame(None, mac).as_slice())
            }
        };
        cx.out.transmit(self.side, frame);
    }
}

/// Returns the frame with which the port `own` asks only `host` whether it has `address`.
fn unicast_probe(own: MacAddr, host: MacAddr, address: IpAddr) -> Box<[u8]> {
    match address {
        IpAddr::V4(address) => Box::from(arp::Repr::probe(own, address).frame(host).as_slice()),
        IpAddr::V6(address) => {
            let multicast = ndp::Solicitation::new(own, ndp::link_local(own), address);
            let question = ndp::Solicitation { destination: address, ..multicast };
            Box::from(question.frame(Some(host), own).as_slice())
        }
    }
}

/// Returns the rank of this member's bids. A cluster has a longer history than its old disks and backups.
fn rank(cx: &Context) -> u32 {
    let state = cx.replica.state();
    let changes =
        state.membership().reconfigurations().saturating_add(state.settings().generation());
    u32::try_from(changes).unwrap_or(u32::MAX)
}

/// The addresses that this member probes.
#[derive(Debug, Default)]
pub(super) struct AddressProbes {
    has_seen_service: bool,
    /// Whether `configured` matches the configuration and this member's role.
    is_current: bool,
    configured: BTreeMap<IpAddr, Probe>,
    /// The time of this member's first bid, while it bids.
    bids_since: Option<Nanos>,
    /// The number of the proposed change that this leader has looked at.
    proposal: Option<u64>,
    /// The new addresses of that change, until it has a verdict.
    proposed: BTreeMap<IpAddr, Probe>,
    /// The last claim of another host to this member's own address, and its time.
    own_conflict: Option<(IpAddr, MacAddr, Nanos)>,
}

impl AddressProbes {
    pub(super) const fn outdate(&mut self) {
        self.is_current = false;
    }

    /// Records that an owner of this cluster uses the addresses.
    pub(super) const fn note_service(&mut self) {
        (self.has_seen_service, self.is_current) = (true, false);
    }

    /// Probes an address that another host has announced. A previous owner's late announcement is
    /// not a conflict, so only the answer counts.
    pub(super) fn verify(&mut self, now: Nanos, address: IpAddr) {
        if let Some(probe) = self.configured.get_mut(&address) {
            probe.due = probe.due.min(now.plus_ms(limits::ADDRESS_PROBE_MS));
        }
    }

    pub(super) const fn note_own_conflict(&mut self, now: Nanos, address: IpAddr, by: MacAddr) {
        self.own_conflict = Some((address, by, now));
    }

    /// Returns whether only the remaining probes keep this member from using its addresses.
    fn should_bid(&self, cx: &Context, succession: &Succession) -> bool {
        !self.has_seen_service
            && cx.ownership.claim().is_some()
            && !succession.is_common_foreign(cx)
            && self
                .configured
                .values()
                .all(|it| it.user().is_none() && succession.is_port_up(it.side))
    }

    /// Begins again if another gateway has outbid this member for an address, or has just taken it.
    fn yield_to(&mut self, cx: &Context, now: Nanos, packet: &arp::Repr) {
        // Only one network decides, because the MAC addresses on the other could break a tie differently.
        let has_outside = self
            .configured
            .iter()
            .any(|(address, it)| address.is_ipv4() && it.side == Side::Outside);
        let probe = self.configured.get_mut(&IpAddr::V4(packet.target));
        let Some(probe) = probe.filter(|it| it.side == Side::Outside || !has_outside) else {
            return;
        };
        if packet.rank().is_some() || packet.is_announcement() {
            probe.suspects.forget_silence(packet.source_mac);
        }

        let is_ahead = match packet.rank() {
            Some(theirs) => (theirs, packet.source_mac.0) > (rank(cx), cx.config.mac(probe.side).0),
            None => packet.is_announcement() && self.bids_since.is_some(),
        };
        let is_own = Side::ALL.into_iter().any(|it| cx.config.mac(it) == packet.source_mac);
        if is_ahead && !is_own && probe.user().is_none() {
            let due = probe.due.min(now.plus_ms(limits::ADDRESS_PROBE_MS));
            probe.begin_again(due);
        }
    }

    fn due(&self) -> Option<Nanos> {
        self.configured.values().chain(self.proposed.values()).map(|it| it.due).min()
    }

    fn follow(&mut self, cx: &Context, succession: &Succession, now: Nanos) {
        self.is_current = true;
        let mut before = std::mem::take(&mut self.configured);
        let Some(traffic) = &cx.config.traffic else { return };
        let is_standby = self.has_seen_service && !cx.is_owner();
        if is_standby || !traffic.addresses.probes.conflicts || cx.is_in_cloud() {
            return;
        }
        let (finding, due) = match self.has_seen_service {
            true => (Finding::Unused, now.plus_ms(limits::ADDRESS_RETRY_MS)),
            false => (Finding::Unknown, now),
        };
        let mut addresses = succession.floating_addresses(cx);
        addresses.retain(|it| self.has_seen_service || direct::may_block_start(&cx.config, *it));
        for address in addresses {
            let new = traffic.link_of(address).map(|side| Probe::new(side, finding, due));
            if let Some(probe) = before.remove(&address).or(new) {
                self.configured.entry(address).or_insert(probe);
            }
        }
    }

    /// Returns why the proposed change is refused, an empty text if it is not, or `None` until that
    /// is known.
    fn objection(&self) -> Option<String> {
        let used = self.proposed.iter().find_map(|(address, it)| Some((address, it.user()?)));
        if let Some((address, mac)) = used {
            return Some(format!(
                "{address} is in use by the host with MAC address {mac}; choose an unused address, or set `addresses.conflict_probes = false` if that host is only an ARP proxy; a target that holds a service address needs arp_ignore=1"
            ));
        }
        self.proposed.values().all(|it| it.finding == Finding::Unused).then(String::new)
    }
}

impl Traffic {
    /// Returns the network on which a neighbour could have `address`, unless the address is routed.
    pub(crate) fn link_of(&self, address: IpAddr) -> Option<Side> {
        let all = &self.addresses;
        let further = all.further_commons.iter().map(|it| it.prefix);
        let mut outside =
            further.chain([all.outside_prefix]).chain(all.outside_v6.map(|it| it.prefix));
        if outside.any(|it| it.contains(address)) {
            return Some(Side::Outside);
        }
        let is_inside = self.inside_networks.iter().any(|it| it.contains(address))
            || address == all.inside && !all.is_one_network()
            || all.v6.is_some_and(|it| address == it.inside);
        is_inside.then_some(Side::Inside)
    }
}

fn statement<'a>(
    settings: &'a SettingMap,
    section: &str,
    option: &Declaration,
) -> Option<stored::Statement<'a>> {
    let setting = settings.get(&format!("{section}.{}", option.stored_name()))?;
    stored::find(std::str::from_utf8(setting.text().as_bytes()).ok()?, option)
}

/// Returns the floating addresses in `settings` that are not routed, and their networks. The parsed
/// configuration lacks the addresses and networks that wait for a restart.
fn written_addresses(settings: &SettingMap, traffic: &Traffic) -> BTreeMap<IpAddr, Side> {
    let strings = |section, option| {
        statement(settings, section, option).map(|it| it.strings()).unwrap_or_default()
    };
    let mut found = BTreeMap::new();
    for (section, option, side, network) in [
        ("addresses", options::COMMON, Side::Outside, options::OUTSIDE_PREFIX),
        ("addresses", options::COMMON_IPV6, Side::Outside, options::OUTSIDE_PREFIX_IPV6),
        ("addresses", options::FURTHER_COMMON, Side::Outside, options::OUTSIDE_PREFIX),
        ("addresses", options::INSIDE, Side::Inside, options::INSIDE_PREFIX),
        ("addresses", options::INSIDE_IPV6, Side::Inside, options::INSIDE_PREFIX_IPV6),
        ("nat", nat::ADDRESSES, Side::Inside, options::INSIDE_PREFIX),
    ] {
        let network = strings("addresses", network).first().and_then(|it| it.parse::<IpNet>().ok());
        for text in strings(section, option).iter().take(limits::PROBED_ADDRESSES_MAX) {
            let Some(Ok(address)) = text.split(['/', ' ']).next().map(str::parse::<IpAddr>) else {
                continue;
            };
            // Without its prefix, an inside IPv6 network contains every address.
            let is_on_link =
                text.contains('/') || network.map_or(address.is_ipv6(), |it| it.contains(&address));
            found.extend(
                traffic.link_of(address).or(is_on_link.then_some(side)).map(|it| (address, it)),
            );
        }
    }
    found
}

/// Returns the probes for the addresses that the proposed change adds.
fn proposed_probes(
    cx: &Context,
    succession: &Succession,
    now: Nanos,
) -> Option<BTreeMap<IpAddr, Probe>> {
    let (traffic, settings) = (cx.config.traffic.as_ref()?, cx.replica.state().settings());
    let proposed = settings.proposed()?;
    let option = |it| statement(&proposed, "addresses", it);
    // The other shards may already use an address that is new to this one.
    if option(options::MOVED_BY).is_some_and(|it| it.strings() != ["arp"])
        || option(options::CONFLICT_PROBES).is_some_and(|it| it.is_false())
        || cx.config.shard().is_some_and(|it| it > 0)
    {
        return None;
    }
    let mut known = succession.floating_addresses(cx);
    known.extend(written_addresses(settings.active(), traffic).into_keys());
    let mut new = written_addresses(&proposed, traffic);
    new.extend(direct::proposed_addresses(settings.active(), &proposed, traffic));
    // The addresses that a cloud has moved so far were never probed.
    new.retain(|it, _| cx.is_in_cloud() || !known.contains(it));
    new.retain(|it, _| !matches!(it, IpAddr::V4(it) if succession.machine_with(cx, *it).is_some()));
    Some(new.into_iter().map(|(it, side)| (it, Probe::new(side, Finding::Unknown, now))).collect())
}

impl Member {
    /// Sends the probes that are due, and gives the verdict on a proposed change's new addresses.
    pub(crate) fn probe_addresses(&mut self, now: Nanos) {
        let Self { cx, networks, succession, settings, .. } = self;
        let probes = &mut networks.address_probes;
        let proposal =
            cx.ownership.claim().and_then(|_| cx.replica.state().settings().proposal()?.number);
        let is_new = std::mem::replace(&mut probes.proposal, proposal) != proposal;
        if is_new {
            probes.proposed =
                proposal.and_then(|_| proposed_probes(cx, succession, now)).unwrap_or_default();
        } else if probes.is_current
            && probes.due().is_none_or(|due| now < due)
            && probes.should_bid(cx, succession) == probes.bids_since.is_some()
        {
            return;
        }
        probes.follow(cx, succession, now);
        let bids = probes.should_bid(cx, succession);
        if bids && probes.bids_since.is_none() {
            probes.configured.values_mut().for_each(|it| it.due = now);
        }
        probes.bids_since = probes.bids_since.or(Some(now)).filter(|_| bids);
        let needs_verdict = is_new || !probes.proposed.is_empty();
        probes.proposed.retain(|_, it| succession.is_port_up(it.side));
        let all = probes.configured.iter_mut().chain(&mut probes.proposed);
        for (address, probe) in all.filter(|(_, it)| it.due <= now) {
            if succession.is_port_up(probe.side) {
                probe.send(cx, now, *address, bids);
            } else {
                // After a boot, a NIC may take seconds to get its link.
                probe.begin_again(now.plus_ms(limits::ADDRESS_PROBE_MS));
                probe.suspects = Suspects::default();
            }
        }
        if needs_verdict && let Some((proposal, problem)) = proposal.zip(probes.objection()) {
            probes.proposed.clear();
            settings.record_probes(now, Verdict { proposal, problem });
        }
    }
}

impl Networks {
    pub(crate) fn address_probes_due(&self) -> Option<Nanos> {
        if self.address_probes.is_current { self.address_probes.due() } else { Some(Nanos::ZERO) }
    }

    /// Returns whether this member may use the floating addresses once it is elected.
    pub(crate) fn may_claim_addresses(&self, now: Nanos) -> bool {
        let AddressProbes { has_seen_service, is_current, configured, bids_since, .. } =
            &self.address_probes;
        let has_bid = bids_since.is_some_and(|it| now.ms_since(it) >= limits::ADDRESS_PROBE_MS);
        *has_seen_service
            || *is_current && configured.values().all(|it| it.finding == Finding::Unused && has_bid)
    }

    /// Handles a frame if it is a bid or answers a probe, and returns whether it has.
    pub(super) fn take_probe_answer(
        &mut self,
        cx: &mut Context,
        succession: &Succession,
        now: Nanos,
        side: Side,
        frame: &Punted,
    ) -> bool {
        let (probes, own) = (&mut self.address_probes, cx.config.mac(side));
        if let Punted::Arp(packet) = frame {
            if !probes.has_seen_service && succession.member_with_mac(packet.source_mac).is_none() {
                probes.yield_to(cx, now, packet);
            }
            if packet.rank().is_some() {
                return true;
            }
        }
        let (address, by) = match frame {
            Punted::Arp(it)
                if it.operation == arp::Operation::Reply
                    && (it.target_mac == own || it.target.is_unspecified()) =>
            {
                (IpAddr::V4(it.source), Some(it.source_mac))
            }
            Punted::Neighbour(ndp::Repr::Advertisement(it)) if it.solicited => {
                (IpAddr::V6(it.target), it.target_mac)
            }
            _ => return false,
        };
        let is_configured = probes.configured.contains_key(&address);
        let probe = probes.configured.get_mut(&address).or(probes.proposed.get_mut(&address));
        let Some(probe) = probe else { return false };
        // The answer to a unicast solicitation need not have the MAC address (RFC 4861, 7.2.4).
        let Some(by) = by.or(probe.suspects.latest()) else { return false };

        // The owner's second port may be on the same segment.
        if cx.is_owner() && Side::ALL.into_iter().any(|it| cx.config.is_own_mac(it, by)) {
            return true;
        }

        let member = succession.member_with_mac(by);
        if member.is_some() && cx.replica.leader().is_some_and(|it| it != cx.config.id) {
            probes.note_service();
            return true;
        }
        // Some switches answer even unicast probes from their caches, but a follower does not serve.
        // Its kernel may have the address by mistake, so an owner still reports the answer.
        if is_configured && !cx.is_owner() && member.is_some_and(|it| cx.replica.is_followed_by(it))
        {
            if probe.user() == Some(by) {
                *probe = Probe::new(probe.side, Finding::Unknown, now);
            }
            return true;
        }

        // A cache also answers the owner's announcements, which are broadcasts and confirm nothing.
        let answers_announcement = matches!(frame, Punted::Arp(it) if it.target == it.source);
        if answers_announcement && cx.is_owner() && probe.suspects.contains(by) {
            return true;
        }

        let was_free = probe.user().is_none();
        probe.hear(now, by);
        if was_free && probe.user().is_some() {
            if !is_configured {
                // The verdict on the proposed change is known.
                probe.due = now;
            } else if cx.is_owner() {
                cx.out.event(MemberEvent::AddressClaimed { side, address, by });
            }
        }
        is_configured
    }

    /// Reports the addresses of this member that other hosts have.
    pub(crate) fn address_problems(&self, cx: &Context, now: Nanos, add: &mut impl FnMut(Problem)) {
        let probes = &self.address_probes;
        let is_in_effect = cx.ownership.claim().is_some();
        // After several answers, the standby of an owner that serves would have seen that service.
        let follows_owner = !cx.is_owner()
            && cx.replica.state().owner().is_some_and(|it| cx.replica.leader() == Some(it.member));
        let blocks_owner = |it: &Probe| follows_owner && it.hold_ms > limits::ADDRESS_RETRY_MS;
        let configured =
            probes.configured.iter().filter(|(_, it)| is_in_effect || blocks_owner(it));
        let problems = configured.filter_map(|(address, it)| match (it.finding, cx.is_owner()) {
            (Finding::UsedBy(mac), true) => Some(self.floating_conflict(&cx.config, *address, mac)),
            (Finding::UsedBy(mac), false) => Some(Problem::address_in_use(address, mac)),
            (Finding::Unknown, false) => Some(Problem::address_probing(address)),
            (Finding::Unknown | Finding::Unused, _) => None,
        });
        problems.take(limits::CONFLICTS_SHOWN).for_each(&mut *add);
        if let Some((address, mac, at)) = probes.own_conflict
            && now.ms_since(at) < limits::DUPLICATE_ADDRESS_REPORT_MS
            && cx.config.addresses().is_some_and(|it| it.probes.conflicts)
        {
            add(Problem::member_address_conflict(address, mac));
        }
    }
}
