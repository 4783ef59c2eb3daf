//! Whether the members' configuration files agree where they must. A mistake in a standby's file would
//! else show when that member takes over.
//!
//! ```text
//!   bulletin ------------>
//!            <------------ echo: a digest of each section
//!   entries  ------------>        where lists differ: the name and digest of each entry, both ways
//! ```
//!
//! Digests are keyed with what all members derive from their authority and no outsider can, and go from
//! member to member only: they tell nothing of a pre-shared key. Members of different releases are not
//! compared, for one may write into a digest what the other does not know.

use crate::config::{MemberConfig, Traffic};
use crate::limits;
use crate::member::Member;
use crate::plural::counted;
use holdfast_cluster::MemberId;
use holdfast_crypto::{PrfAlgorithm, SecretBytes};
use holdfast_datapath::TunnelRules;
use holdfast_eap::PasswordHash;
use holdfast_packet::Nanos;
use std::collections::BTreeMap;
use std::fmt::Debug;

/// A part of the configuration that is to be equal on all members. Its number is for the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Section {
    Release = 1,
    Addresses = 2,
    Connections = 3,
    Targets = 4,
    Ike = 5,
    Tunnel = 6,
    Takeover = 7,
    Timing = 8,
}

impl Section {
    /// Those the operator writes, the gravest difference first.
    const WRITTEN: [Self; 7] = [
        Self::Addresses,
        Self::Connections,
        Self::Timing,
        Self::Targets,
        Self::Ike,
        Self::Tunnel,
        Self::Takeover,
    ];

    const fn number(self) -> u32 {
        self as u32
    }

    /// What the operator finds in the file. The digests cover this text, so it must not change.
    const fn name(self) -> &'static str {
        match self {
            Self::Release => "the release",
            Self::Addresses => "[addresses]",
            Self::Connections => "[[connection]]",
            Self::Targets => "[[target]]",
            Self::Ike => "[ike]",
            Self::Tunnel => "[tunnel]",
            Self::Takeover => "[takeover]",
            Self::Timing => "`timing` in [cluster]",
        }
    }

    /// What an entry of it is called, where it is a list.
    const fn entry(self) -> &'static str {
        match self {
            Self::Targets => "target",
            _ => "connection",
        }
    }
}

/// Sections by their numbers, each with its digest.
pub(crate) type Digests = BTreeMap<u32, u64>;

/// The entries of a list by their names, each with its digest.
pub(crate) type Entries = BTreeMap<String, u64>;

/// What one member's file says, in digests.
#[derive(Debug, Clone, Default)]
struct Sheet {
    sections: Digests,
    /// The lists among them by their digests, for each travels by itself.
    lists: BTreeMap<u64, Entries>,
}

/// This member's file beside those of the others.
#[derive(Debug, Clone, Default)]
pub(crate) struct Agreement {
    own: Sheet,
    others: BTreeMap<MemberId, Sheet>,
    /// When each was told the entries here, last.
    told: BTreeMap<MemberId, Nanos>,
}

impl Agreement {
    pub(crate) fn new(config: &MemberConfig) -> Self {
        Self { own: Sheet::of(config, None), ..Self::default() }
    }

    /// This member goes by another configuration.
    pub(crate) fn follow(&mut self, config: &MemberConfig, connections: Option<Entries>) {
        self.own = Sheet::of(config, connections);
    }

    /// What another member's file lacks of the one here; `None` while that is not known, or when it says anything
    /// else or more.
    fn lacking(&self, id: MemberId) -> Option<Vec<String>> {
        let other = self.others.get(&id).filter(|other| !other.sections.is_empty())?;
        let sections = std::iter::once(Section::Release).chain(Section::WRITTEN);
        let differing = sections.filter(|section| {
            let number = section.number();
            self.own.sections.get(&number) != other.sections.get(&number)
        });
        let lacking = differing.map(|section| {
            let ((_, here), (_, there)) =
                self.own.list(section.number()).zip(other.list(section.number()))?;
            let is_part = there.iter().all(|(name, digest)| here.get(name) == Some(digest));
            is_part.then(|| self.own.compare(other, id, section))
        });
        let lacking: Option<Vec<Vec<String>>> = lacking.collect();
        lacking.map(|all| all.concat())
    }

    /// The digest of each section here.
    pub(crate) fn digests(&self) -> Digests {
        self.own.sections.clone()
    }

    /// A member told its digests. Returns the lists it should see, because its own are others.
    pub(crate) fn heard(
        &mut self,
        now: Nanos,
        from: MemberId,
        digests: Digests,
    ) -> Vec<(u64, Entries)> {
        let other = self.others.entry(from).or_default();
        other.sections = digests;
        let lists = [Section::Connections, Section::Targets].map(Section::number);
        let lists = lists.into_iter().filter(|section| self.own.differs_from(other, *section));
        let lists: Vec<_> = lists.filter_map(|section| self.own.list(section)).collect();
        let told = self.told.get(&from);
        let lately = |told: &Nanos| now.ms_since(*told) < limits::ENTRIES_PAUSE_MS;
        if lists.is_empty() || told.is_some_and(lately) {
            return Vec::new();
        }
        self.told.insert(from, now);
        lists.into_iter().map(|(digest, entries)| (digest, entries.clone())).collect()
    }

    /// A member told the entries of the list that has this digest, before or after the digest itself.
    pub(crate) fn heard_entries(&mut self, from: MemberId, digest: u64, entries: Entries) {
        let other = self.others.entry(from).or_default();
        if other.lists.len() >= limits::LISTS_KEPT {
            other.lists.retain(|digest, _| other.sections.values().any(|it| it == digest));
        }
        other.lists.insert(digest, entries);
    }

    /// Whether another member would speak for other addresses than this one.
    pub(crate) fn addresses_differ(&self, other: MemberId) -> bool {
        let section = Section::Addresses.number();
        self.others.get(&other).is_some_and(|other| self.own.differs_from(other, section))
    }

    /// What another member's file says otherwise than the one here, for people.
    fn differences(&self, id: MemberId) -> Vec<String> {
        let Some(other) = self.others.get(&id) else { return Vec::new() };
        let sections = Section::WRITTEN.into_iter();
        let differing = sections.filter(|it| self.own.differs_from(other, it.number()));
        differing.flat_map(|section| self.own.compare(other, id, section)).collect()
    }
}

/// Returns the function that digests a part of a section. `seeds` are the Maglev seed and the flow seed.
fn digester(seeds: [u64; 2]) -> impl Fn(Section, &dyn Debug, &[&SecretBytes]) -> u64 {
    let secret = seeds.map(u64::to_be_bytes).concat();
    let key = PrfAlgorithm::HmacSha256.prf(&secret, &[b"holdfast configuration"]);
    move |section: Section, what: &dyn Debug, secrets: &[&SecretBytes]| {
        let text = format!("{what:?}");
        let mut parts = vec![section.name().as_bytes(), b"\0", text.as_bytes(), b"\0"];
        parts.extend(secrets.iter().map(|secret| secret.as_bytes()));
        let digest = PrfAlgorithm::HmacSha256.prf(key.as_bytes(), &parts);
        digest.as_bytes().first_chunk().map_or(0, |octets| u64::from_be_bytes(*octets))
    }
}

/// Returns the digests by which members compare their connections, by name. `seeds` are
/// [`MemberConfig::maglev_seed`] and [`MemberConfig::flow_seed`].
#[must_use]
pub fn connection_digests(
    seeds: [u64; 2],
    connections: &[holdfast_ike::Connection],
) -> BTreeMap<String, u64> {
    let digest = digester(seeds);
    // A secret shows its length only, so each goes in by itself.
    let connection = |it: &holdfast_ike::Connection| {
        let others = it.other_keys.iter().map(|other| &other.psk);
        let secrets: Vec<&SecretBytes> = std::iter::once(&it.psk).chain(others).collect();
        // The field is left out while it is unset, so that members of an earlier release compute the same digest.
        let text = format!("{it:?}").replace(", previous_remote_id: None", "");
        (it.name.clone(), digest(Section::Connections, &format_args!("{text}"), &secrets))
    };
    connections.iter().map(connection).collect()
}

impl Sheet {
    fn of(config: &MemberConfig, connections: Option<Entries>) -> Self {
        let seeds = [config.maglev_seed, config.flow_seed];
        let digest = digester(seeds);
        let plain =
            |section: Section, what: &dyn Debug| (section.number(), digest(section, what, &[]));
        let mut sections = Digests::from([
            plain(Section::Release, &config.release),
            plain(Section::Timing, &config.timing),
        ]);
        let Some(Traffic { addresses, ike, tunnel, .. }) = &config.traffic else {
            return Self { sections, lists: BTreeMap::new() };
        };
        let target =
            |it: &crate::TargetConfig| (it.name.clone(), digest(Section::Targets, it, &[]));
        let connections =
            connections.unwrap_or_else(|| connection_digests(seeds, &ike.connections));
        let targets: Entries = config.targets().iter().map(target).collect();
        let of_connections = plain(Section::Connections, &connections);
        let of_targets = plain(Section::Targets, &targets);
        // As before where there are no users, for members of an earlier release.
        let names: Vec<&String> = ike.users.keys().collect();
        let passwords: Vec<&SecretBytes> = ike.users.values().map(PasswordHash::secret).collect();
        let base = (&ike.local_identity, ike.nat_traversal_port, &ike.credentials);
        let of_ike = match names.is_empty() {
            true => digest(Section::Ike, &base, &[]),
            false => digest(Section::Ike, &(&base, &names), &passwords),
        };
        // Without the order of the members: whoever joined later has a longer list of them.
        let takeover = &config.succession;
        let takeover = (takeover.takeback, takeover.hold_down_ms, takeover.idle_ms);
        // Who finishes checksums depends on the ports that each member has.
        let tunnel = format!("{:?}", TunnelRules { finish_checksums: false, ..*tunnel });
        // The option is left out while it is off, so that members of an earlier release compute the same digest.
        let tunnel = tunnel.replace(", fail_open: false", "");
        sections.extend([
            plain(Section::Addresses, &config.shared_addresses(addresses)),
            of_connections,
            of_targets,
            (Section::Ike.number(), of_ike),
            plain(Section::Tunnel, &format_args!("{tunnel}")),
            plain(Section::Takeover, &takeover),
        ]);
        let lists = [(of_connections.1, connections), (of_targets.1, targets)].into();
        Self { sections, lists }
    }

    /// The digest and the entries of a section that is a list, where they are known.
    fn list(&self, section: u32) -> Option<(u64, &Entries)> {
        let digest = *self.sections.get(&section)?;
        Some((digest, self.lists.get(&digest)?))
    }

    /// Whether both have this section, in another form each.
    fn differs_from(&self, other: &Self, section: u32) -> bool {
        let both = |section: u32| self.sections.get(&section).zip(other.sections.get(&section));
        let alike = both(Section::Release.number()).is_some_and(|(here, there)| here == there);
        alike && both(section).is_some_and(|(here, there)| here != there)
    }

    fn compare(&self, other: &Self, id: MemberId, section: Section) -> Vec<String> {
        let (number, entry) = (section.number(), section.entry());
        let Some(((_, here), (_, there))) = self.list(number).zip(other.list(number)) else {
            return vec![format!("{} differs between member {id} and this member", section.name())];
        };
        let lacks = here.keys().filter(|name| !there.contains_key(*name));
        let lacks = lacks
            .map(|name| format!("{entry} {name} is missing from the configuration of member {id}"));
        let more = there.keys().filter(|name| !here.contains_key(*name));
        let more = more.map(|name| {
            format!("{entry} {name} is configured on member {id} but not on this member")
        });
        let other =
            here.iter().filter(|(name, it)| there.get(*name).is_some_and(|there| there != *it));
        let other = other
            .map(|(name, _)| format!("{entry} {name} differs between member {id} and this member"));
        let mut all: Vec<String> = lacks.chain(more).chain(other).collect();
        let further = all.len().saturating_sub(limits::DIFFERENCES_SHOWN);
        if further > 0 {
            all.truncate(limits::DIFFERENCES_SHOWN);
            let further = counted(further, "more difference");
            all.push(format!("member {id} has {further} in {}", section.name()));
        }
        all
    }
}

impl Member {
    /// Whether this member would speak for other addresses than the owner does.
    pub(crate) fn differs_from_owner(&self) -> bool {
        let owner = self.replica.state().owner();
        owner.is_some_and(|owner| self.succession.agreement.addresses_differ(owner.member))
    }

    /// What the other members' files lack of this one's: nothing where all say the same. `None` unless all members
    /// that could own are heard and none says anything else or more.
    pub(crate) fn lacking_elsewhere(&self, now: Nanos) -> Option<Vec<String>> {
        let others = self.replica.configuration().members().into_iter();
        let others = others.filter(|id| *id != self.config.id && !self.replica.is_witness(*id));
        let lacking = others.map(|id| {
            self.succession.fitness_of(now, id)?;
            self.succession.agreement.lacking(id)
        });
        let lacking: Option<Vec<Vec<String>>> = lacking.collect();
        lacking.map(|all| all.concat())
    }

    /// What the files of the members that run say otherwise than this one's.
    pub(crate) fn configuration_problems(&self, now: Nanos) -> Vec<String> {
        let members = self.replica.configuration().members().into_iter();
        let heard = members.filter(|id| self.succession.fellows.round_trip_ns(now, *id).is_some());
        heard.flat_map(|id| self.succession.agreement.differences(id)).collect()
    }
}
