//! The checker of invariant 11: a plan states every difference that its change makes, and no other.
//!
//! ```text
//!   everyone logs in and sends --> preview --> apply --> everyone logs in and sends
//!               '------------------ differences ---------------------'
//! ```
//!
//! Each login and packet is also compared with the model, which then speaks for the connections that
//! nobody gets at the moment. A difference that harms someone whom the change does not name must be a
//! hazard, so that the change is refused without consent.

mod accounts;
mod authors;
mod hazards;
mod hub;
mod lapses;
mod mistakes;
mod severities;
mod slips;

use crate::cluster::{Cluster, Probe};
use crate::draw::Draw;
use crate::file;
use crate::model::{Model, least};
use crate::shell::Daemon;
use crate::terms::{
    Account, Auth, Configuration, Connection, Kind, Packet, Peer, Range, Selectors, Tunnel,
};
use authors::{Author, Ledger};
use holdfast_api::{Consent, Finding, FindingCode, SettingsPlan};
use holdfast_cluster::SettingMap;
use holdfast_cluster::level::LEVEL;
use holdfast_sim::world::BEYOND;
use hub::{FLOWS, NETWORKS, PARTNERS, SUPPLIER, USERS, VISITORS};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const CHANGES: u64 = 200;
const CHANGES_PER_SEED: u64 = 20;
/// The number of further seeds that may run until each hazard has been needed.
const SPARE_SEEDS: u64 = 20;

/// The codes of the findings that the surveys can confirm.
const SURVEYED: [FindingCode; 12] = [
    FindingCode::LoginMoves,
    FindingCode::LoginLost,
    FindingCode::AccessWidened,
    FindingCode::AddressesTaken,
    FindingCode::AddressesMove,
    FindingCode::InsideAddressesTaken,
    FindingCode::ServerUnreachable,
    FindingCode::CredentialRevived,
    FindingCode::RestrictionOmitted,
    FindingCode::WrongConnection,
    FindingCode::FileOutdated,
    FindingCode::EntriesDeleted,
];

/// The subject of a finding that lists none.
static NO_SUBJECT: String = String::new();

/// A login's connection, and whether each of the [`FLOWS`] passed, first from the peer and then towards
/// it. `None` stands for a refusal.
type Visit = Option<(String, Vec<bool>)>;

/// A configuration, the revision in which the cluster stores it, and everyone's visits from both regions.
struct Survey {
    config: Configuration,
    revision: u64,
    stored: SettingMap,
    visits: BTreeMap<&'static str, [Visit; 2]>,
}

impl Survey {
    /// Returns whether someone has got a connection from either region.
    fn gives(&self, name: &str, connection: &str) -> bool {
        self.visits[name].iter().flatten().any(|(got, _)| got == connection)
    }
}

/// A difference between two surveys.
#[derive(Debug)]
struct Difference {
    /// The codes and the subjects, of which a finding needs one each to state the difference.
    codes: Vec<&'static str>,
    subjects: Vec<String>,
    /// The words that the finding must contain.
    words: String,
    /// Whether the gateway can know that the difference will show.
    is_certain: bool,
    /// Whether the change itself says so, so that the plan need not.
    is_named: bool,
    /// Whether the change must be refused for it.
    is_harm: bool,
}

impl Difference {
    fn new(codes: &[FindingCode], subject: String, words: String) -> Self {
        Self {
            codes: codes.iter().map(|it| it.name()).collect(),
            subjects: vec![subject],
            words,
            is_certain: true,
            is_named: false,
            is_harm: false,
        }
    }

    const fn harmful(self) -> Self {
        self.harmful_if(true)
    }

    const fn harmful_if(mut self, is_harm: bool) -> Self {
        self.is_harm = is_harm;
        self
    }

    fn is_stated_by(&self, finding: &Finding, subject: &String) -> bool {
        self.codes.contains(&&*finding.code)
            && self.subjects.contains(subject)
            && finding.what.contains(&self.words)
    }
}

/// One change, with what its plan said and what happened.
struct Trial {
    description: String,
    findings: Vec<Finding>,
    differences: Vec<Difference>,
    /// The connections that have peers whom the test does not know.
    open: BTreeSet<String>,
    /// Whether everyone was surveyed, so that a finding without a difference is false.
    has_surveys: bool,
}

impl Trial {
    fn check(&self, findings: &[Finding]) -> Result<(), String> {
        let claims = findings.iter().flat_map(|it| {
            let subjects = it.subjects.iter().chain(it.subjects.is_empty().then_some(&NO_SUBJECT));
            subjects.map(move |subject| (it, subject))
        });
        for difference in self.differences.iter().filter(|it| !it.is_named) {
            let mut stating =
                claims.clone().filter(|(it, subject)| difference.is_stated_by(it, subject));
            if !stating.any(|(it, _)| !difference.is_certain || !it.is_uncertain) {
                return Err(format!("the plan omits {difference:?}"));
            }
            let mut refused = claims.clone().filter(|(it, _)| Consent::default().refuses(it));
            if difference.is_harm
                && !refused.any(|(it, subject)| difference.is_stated_by(it, subject))
            {
                return Err(format!("no consent is needed for {difference:?}"));
            }
        }

        for (finding, subject) in claims.filter(|(it, _)| self.has_surveys && is_surveyed(it)) {
            let mut shown = self.differences.iter().filter(|it| it.is_stated_by(finding, subject));
            let is_true = match finding.is_uncertain {
                true => shown.next().is_some() || self.open.contains(subject),
                false => shown.any(|it| it.is_certain),
            };
            if !is_true {
                return Err(format!("the plan is false about {subject}: {}", finding.what));
            }
        }
        Ok(())
    }
}

fn is_surveyed(finding: &Finding) -> bool {
    SURVEYED.iter().any(|it| it.name() == finding.code)
}

const fn model(config: &Configuration) -> Model<'_> {
    Model { config, level: LEVEL }
}

fn subject_of(connection: &Connection) -> String {
    format!("connection.{}", connection.name)
}

fn start(seed: u64, config: &Configuration) -> Cluster {
    start_with(Arc::new(Daemon::new()), seed, config)
}

fn start_with(daemon: Arc<Daemon>, seed: u64, config: &Configuration) -> Cluster {
    daemon.write_files(file::settings(config));
    let mut cluster = Cluster::start(seed, daemon, LEVEL, true, None).unwrap();
    cluster
        .wait("the first revision", |it| it.world.revision().is_some() && it.has_revision())
        .unwrap();
    cluster
}

/// Logs a peer in, and checks its connection against the model.
fn log_in(cluster: &mut Cluster, model: Model<'_>, device: u8, peer: Peer) -> Option<Tunnel> {
    let any = Selectors { local: vec![Range::ALL], remote: vec![Range::ALL] };
    let session = cluster.log_in(device, &peer, &any, !PARTNERS.contains(&peer.name)).unwrap();
    let expected = model.login(&peer).map(|it| &it.name);
    assert_eq!(session.as_ref().map(|it| &it.connection), expected, "{peer:?}");

    let session = session?;
    let (connection, negotiated) = (session.connection, session.selectors.unwrap());
    Some(Tunnel { device, peer, connection, negotiated, lease: None, routes: Vec::new() })
}

/// Returns the first packet of each of the [`FLOWS`] from a tunnel.
fn flows(tunnel: &Tunnel) -> [Packet; FLOWS.len()] {
    let own = tunnel.negotiated.remote[0];
    let remote = own.nth(u32::from(own.size() > 1));
    FLOWS.map(|(local, kind, local_port, _)| Packet {
        remote,
        remote_port: 50_000,
        local,
        local_port,
        kind,
    })
}

/// Lets a peer log in, exchange the [`FLOWS`], receive what it can of the [`NETWORKS`], and leave.
fn visit(cluster: &mut Cluster, model: Model<'_>, peer: Peer) -> Visit {
    let tunnels = [log_in(cluster, model, 0, peer)?];
    let sent = flows(&tunnels[0]);
    let to = |it: Range| Packet { remote: it.nth(9), local: BEYOND, kind: Kind::Udp, ..sent[0] };
    let probes: Vec<Probe> = [
        &sent.map(|it| (Some(0), it))[..],
        &sent.map(|it| (None, it)),
        &NETWORKS.map(|it| (None, to(it))),
    ]
    .concat();

    let mut passed = Vec::new();
    for (probe, mut arrivals) in probes.iter().zip(cluster.send(&probes)) {
        let expected = match probe.0 {
            Some(_) => model.inbound(&tunnels, &tunnels[0], probe.1),
            None => model.outbound(&tunnels, probe.1),
        };
        // The first packet to a neighbour is lost while the owner resolves its MAC address.
        if arrivals.is_empty() && expected != [None] {
            arrivals = cluster.send(&[*probe]).remove(0);
        }
        assert_eq!(expected, [arrivals.first().copied()], "{probe:?} with {tunnels:?}");
        passed.push(!arrivals.is_empty());
    }
    passed.truncate(2 * FLOWS.len());

    cluster.log_out(0).unwrap();
    Some((tunnels[0].connection.clone(), passed))
}

fn survey(cluster: &mut Cluster, config: Configuration) -> Survey {
    let mut visits = BTreeMap::new();
    for name in PARTNERS.into_iter().chain(USERS).chain(VISITORS) {
        let from = |region| visit(cluster, model(&config), hub::peer(&config, name, region, 0)?);
        visits.insert(name, [0, 1].map(from));
    }

    let settings = cluster.state().settings();
    Survey { config, revision: settings.generation(), stored: settings.active().clone(), visits }
}

/// Returns the differences in someone's login from a region, and in the flows that it allows.
fn login_differences(
    [before, after]: [&Survey; 2],
    name: &'static str,
    region: usize,
) -> Vec<Difference> {
    let pairs = [0, 1]
        .map(|region| [before, after].map(|it| it.visits[name][region].as_ref().map(|it| &it.0)));
    let [from, to] = pairs[region];
    let peers = [before, after].map(|it| hub::peer(&it.config, name, region, 0));
    let ([Some(peer), Some(_)], true) = (peers, from != to) else { return Vec::new() };

    // A partner is known by its connection, and so is a visitor who is not connected.
    let is_own = |it: &&Connection| match from {
        Some(from) => it.name == *from,
        None => model(&before.config).selects(it, &peer, false),
    };
    let connections = before.config.connections.iter().filter(is_own).map(subject_of).collect();
    let is_same_everywhere = |counts: &dyn Fn(Option<&String>) -> bool| {
        pairs.iter().all(|it| *it == [from, to] || from.is_some() && !counts(it[0]))
    };
    let (subjects, is_certain) = if USERS.contains(&name) {
        (vec![format!("user.{name}")], is_same_everywhere(&|other| other.is_some()))
    } else if PARTNERS.contains(&name) {
        (connections, is_same_everywhere(&|other| other == from))
    } else if region == 0 && from.is_some() {
        (vec![format!("peer.{name}")], true)
    } else {
        (connections, false)
    };

    let is_edited =
        |to: &String| !before.config.connections.contains(model(&after.config).connection(to));
    let difference = |codes: &[FindingCode], words| Difference {
        codes: codes.iter().map(|it| it.name()).collect(),
        subjects: subjects.clone(),
        words,
        is_certain,
        is_named: from.is_none() && !USERS.contains(&name) && to.is_some_and(is_edited),
        is_harm: false,
    };
    let [old_user, new_user] =
        [before, after].map(|it| it.config.users.iter().find(|it| it.name == name));
    let is_bystander = old_user == new_user;
    match (&before.visits[name][region], &after.visits[name][region]) {
        (_, None) => {
            // Whoever gives a connection its first group has not said whom that locks out.
            let has_first_group = |from: &String| {
                let new = after.config.connections.iter().find(|it| it.name == *from);
                model(&before.config).connection(from).groups.is_empty()
                    && new.is_some_and(|it| !it.groups.is_empty())
            };
            let is_harm = is_bystander && from.is_some_and(has_first_group);
            vec![difference(&[FindingCode::LoginLost], "refused".to_owned()).harmful_if(is_harm)]
        }
        (None, Some((to, _))) => {
            vec![difference(
                &[FindingCode::LoginMoves, FindingCode::AccessWidened],
                format!("{to:?} at a login"),
            )]
        }
        (Some((from, old)), Some((to, new))) => {
            let mut all =
                vec![difference(&[FindingCode::LoginMoves], format!("{to:?} instead of {from:?}"))];
            let was_protected = model(&before.config).connection(from).has_rules_to_peers();
            let compared = if was_protected { old.len() } else { FLOWS.len() };
            if old.iter().zip(new).take(compared).any(|(old, new)| *new && !old) {
                let words = format!("{to:?} allows more than {from:?}");
                let is_harm = is_bystander && !is_edited(to);
                all.push(difference(&[FindingCode::AccessWidened], words).harmful_if(is_harm));
            }
            all
        }
    }
}

/// Returns the owners of an address whose tunnels carry its traffic if all peers try to connect.
fn preferred<'a>(owners: &[&'a Connection]) -> Vec<&'a Connection> {
    least(owners.iter().copied(), |it| (!it.disabled).then_some(it.metric))
}

fn address_differences([before, after]: [Model<'_>; 2]) -> Vec<Difference> {
    let partners =
        [before, after].into_iter().flat_map(|it| &it.config.connections).filter(|it| !it.has_pool);
    let mut all = Vec::new();
    for address in partners.flat_map(|it| &it.remote_ts).map(|it| it.nth(9)) {
        let (old, new) = (before.owners(address), after.owners(address));
        let has = |all: &[&Connection], one: &Connection| all.iter().any(|it| it.name == one.name);
        if old.len() == new.len() && old.iter().all(|it| has(&new, it)) {
            let [old, new] = [&old, &new].map(|it| preferred(it));
            for taker in &new {
                for holder in old.iter().filter(|it| !has(&old, taker) || !has(&new, it)) {
                    let words = format!("to connection {:?}", taker.name);
                    all.push(Difference::new(
                        &[FindingCode::AddressesMove],
                        subject_of(holder),
                        words,
                    ));
                }
            }
        }

        for taker in &new {
            for holder in old.iter().filter(|it| !has(&old, taker) || !has(&new, it)) {
                let codes = [FindingCode::AddressesTaken, FindingCode::AddressesMove];
                let is_taken = after.config.connections.contains(holder);
                let is_inherited = before.config.connections.contains(taker) && !has(&old, taker);
                let is_harm = (is_taken || is_inherited)
                    && !has(&new, holder)
                    && holder.remote_id != taker.remote_id;
                let words = format!("connection {:?}", taker.name);
                all.push(Difference::new(&codes, subject_of(holder), words).harmful_if(is_harm));
            }
            if NETWORKS[3].contains(address) && !before.is_behind_a_tunnel(address) {
                let words = format!("{:?}", NETWORKS[3]);
                all.push(
                    Difference::new(&[FindingCode::InsideAddressesTaken], subject_of(taker), words)
                        .harmful(),
                );
            }
        }
    }
    all
}

/// Returns whether one of the [`FLOWS`] passes for the peers of a connection, if that exists.
fn reaches(model: Model<'_>, name: &str, flow: usize) -> Option<bool> {
    let connection = model.config.connections.iter().find(|it| it.name == name)?;
    let tunnels = [Tunnel {
        device: 0,
        peer: hub::peer(model.config, PARTNERS[0], 0, 0)?,
        connection: name.to_owned(),
        negotiated: Selectors { local: vec![Range::ALL], remote: connection.remote_ts.clone() },
        lease: None,
        routes: Vec::new(),
    }];
    Some(model.inbound(&tunnels, &tunnels[0], flows(&tunnels[0])[flow]) != [None])
}

fn server_differences([before, after]: [Model<'_>; 2]) -> Vec<Difference> {
    let mut all = Vec::new();
    for connection in after.config.connections.iter().filter(|it| !it.disabled) {
        for (flow, (address, _, port, words)) in FLOWS.into_iter().enumerate() {
            let [old, new] = [before, after].map(|it| reaches(it, &connection.name, flow));
            // A pool announces its DNS server to the peers of a new connection too.
            let is_expected = if port == 53 {
                connection.has_pool && old != Some(false)
            } else {
                let is_served =
                    |it: Model<'_>| it.config.services.iter().any(|it| it.address == address);
                old == Some(true) && is_served(before) && is_served(after)
            };
            if let Some(words) = words.filter(|_| is_expected && new == Some(false)) {
                all.push(Difference::new(
                    &[FindingCode::ServerUnreachable],
                    subject_of(connection),
                    words.to_owned(),
                ));
            }
        }
    }
    all
}

/// Checks the connections that a plan lists for the added and edited users.
fn check_logins(plan: &SettingsPlan, [before, after]: [&Survey; 2]) {
    let edited = after.config.users.iter().filter(|it| !before.config.users.contains(it));

    // A suspended user's profile is for the connections that the user would otherwise get.
    let mut open = after.config.clone();
    open.users.iter_mut().for_each(|it| it.account = Account::Open);
    let got = |name| {
        let logins =
            (0..2).filter_map(|region| model(&open).login(&hub::peer(&open, name, region, 0)?));
        logins.map(|it| &it.name).collect::<BTreeSet<_>>()
    };
    let expected: BTreeMap<_, _> = edited.map(|it| (it.name, got(it.name))).collect();

    let planned = plan.logins.iter().map(|it| (&*it.user, it.connections.iter().collect()));
    assert_eq!(planned.collect::<BTreeMap<_, _>>(), expected);
}

/// Previews a change while the [`VISITORS`] are connected.
fn preview(
    cluster: &mut Cluster,
    [before, after]: [&Configuration; 2],
) -> Result<SettingsPlan, String> {
    let connect = |(device, name)| {
        log_in(cluster, model(before), device, hub::peer(before, name, 0, device)?)
    };
    let connected: Vec<_> = (1..).zip(VISITORS).filter_map(connect).collect();

    let plan = cluster.preview(&file::settings(after));
    connected.iter().try_for_each(|it| cluster.log_out(it.device))?;
    plan
}

/// Returns the differences between the last two `surveys` that a plan must state, whoever its author.
fn differences(surveys: &[Survey]) -> Vec<Difference> {
    let both = surveys.last_chunk::<2>().unwrap().each_ref();
    let models = both.map(|it| model(&it.config));

    let mut all = address_differences(models);
    all.extend(server_differences(models));
    all.extend(lapses::growth(both));
    all.extend(lapses::revivals(surveys));
    all.extend(mistakes::differences(models));
    for name in both[0].visits.keys() {
        all.extend((0..2).flat_map(|region| login_differences(both, name, region)));
    }
    all
}

fn run(seed: u64) -> Vec<Trial> {
    let (mut draw, daemon) = (Draw::new(seed), Arc::new(Daemon::new()));
    let mut cluster = start_with(Arc::clone(&daemon), seed, &hub::hub());
    let mut surveys = vec![survey(&mut cluster, hub::hub())];
    let (mut trials, mut ledger) = (Vec::new(), Ledger::default());

    for number in 0..=CHANGES_PER_SEED {
        let old = &surveys.last().unwrap().config;
        let (author, config) = match number {
            CHANGES_PER_SEED => (Author::Reload, mistakes::make(seed, old.clone())),
            _ => authors::draw_change(&mut draw, &surveys, &format!("c{number}")),
        };

        daemon.set_request(author.request());
        let plan = preview(&mut cluster, [old, &config]).unwrap();
        cluster.apply_file(&file::settings(&config), author.request().file_id()).unwrap();
        cluster.await_review();
        surveys.push(survey(&mut cluster, config));

        let both = surveys.last_chunk::<2>().unwrap().each_ref();
        check_logins(&plan, both);
        let mut differences = differences(&surveys);
        differences.extend(ledger.record(&author, &surveys));
        if author.writes_file() {
            differences.extend(lapses::omissions(both.map(|it| model(&it.config))));
        }

        let [old, new] = both.map(|it| file::text(&it.config));
        let is_open = |it: &&Connection| it.has_pool && it.auth != Auth::Eap || it.name == SUPPLIER;
        let open = both[0].config.connections.iter().filter(is_open);
        trials.push(Trial {
            description: format!(
                "seed {seed}, change {number}, {author:?}\n--- before\n{old}--- after\n{new}"
            ),
            findings: plan.findings,
            differences,
            open: open.map(subject_of).collect(),
            has_surveys: true,
        });
    }

    daemon.set_request(Author::Reload.request());
    trials.extend(slips::make(seed, &mut cluster, &surveys.last().unwrap().config));
    trials
}

fn assert_plans_are_true(trials: &[Trial]) {
    let faulty = trials.iter().filter_map(|it| Some((it, it.check(&it.findings).err()?)));
    let faulty: Vec<_> = faulty.collect();
    for (Trial { findings, differences, description, .. }, fault) in
        faulty.iter().take(crate::REPORTS_MAX)
    {
        println!("{fault}\n{findings:?}\n{differences:?}\n{description}");
    }
    for (trial, fault) in &faulty {
        println!("{}: {fault}", trial.description.lines().next().unwrap());
    }
    assert!(faulty.is_empty(), "{} plans are wrong", faulty.len());
}

fn assert_omitted_and_invented_consequences_are_detected(trials: &[Trial]) {
    let harmless = trials.iter().find(|it| it.has_surveys && it.differences.is_empty()).unwrap();
    for code in SURVEYED {
        let is_missed = |trial: &Trial| {
            let others: Vec<_> =
                trial.findings.iter().filter(|it| it.code != code.name()).cloned().collect();
            trial.check(&others).is_err()
        };
        assert!(trials.iter().any(is_missed), "no trial needs {code:?}");

        let mut all = trials.iter().flat_map(|it| &it.findings);
        let invented = all.find(|it| it.code == code.name() && !it.is_uncertain).unwrap();
        assert!(harmless.check(std::slice::from_ref(invented)).is_err(), "{invented:?}");
    }
}

/// The trials take most of a minute and their checks almost no time, so one test makes all checks.
#[test]
fn plan_is_true_and_each_kind_of_consequence_and_each_hazard_is_needed() {
    let first = crate::variable("HOLDFAST_FIRST_SEED").unwrap_or(1);
    let changes = crate::variable("HOLDFAST_CONFIGURATIONS").unwrap_or(0).max(CHANGES);
    let end = first + changes / CHANGES_PER_SEED;
    let mut trials: Vec<_> = (first..end).flat_map(run).collect();
    assert_plans_are_true(&trials);

    for seed in end..end + SPARE_SEEDS {
        if hazards::needless(&trials).is_empty() {
            break;
        }
        trials.extend(run(seed));
        assert_plans_are_true(&trials);
    }
    assert_eq!(hazards::needless(&trials), [], "no trial needs these hazards");
    assert_eq!(hazards::underrated(&trials), [""; 0], "these codes are hazards");
    assert_omitted_and_invented_consequences_are_detected(&trials);
}
