//! Adds named services, access rules and groups to a plan, and changes them during its faults.
//!
//! Each change sets all of these settings, so the configuration stays valid when a fault makes an
//! earlier change fail.

use crate::plan::{Action, Fault, Plan, SAFETY_MS};
use crate::world::{FIRST_LIST_MS, GROUP_CONNECTIONS, Login, SERVICES_TARGETS, Setup};
use holdfast_cluster::MemberId;
use holdfast_packet::testing::Prng;
use std::collections::BTreeMap;
use std::fmt;

/// The value that is mixed into a simulation seed to decide whether the run has load-balancing
/// services. It is chosen so that the seeds in older regression tests get none and still reproduce
/// their scenarios.
const SALT: u64 = 0x7365_7276_6900_5ee9;

/// The number of simulation plans per thousand that get load-balanced services.
const PER_MILLE: u64 = 200;

/// The login names of the first and the third simulated peer.
const USERS: [&str; 2] = ["user10", "user12"];

/// The fault-free time before and after a simulated change of the load-balancing services, which
/// lets the standbys learn each flow's target.
const LEARNING_US: u64 = 120_000;

/// The services, access rules and groups of a simulated cluster, as settings. `None` removes a
/// setting.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Settings(pub(crate) BTreeMap<String, Option<String>>);

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let present = self.0.iter().filter_map(|(name, text)| Some((name, text.as_ref()?)));
        let last_lines = present.map(|(name, text)| (name, text.lines().last().unwrap_or("")));
        f.debug_map().entries(last_lines).finish()
    }
}

/// Adds load-balancing services, and configuration changes to them, to one simulation plan in five.
/// The plan's other faults keep their numbers.
pub(crate) fn add_services(plan: &mut Plan, start_us: u64) {
    let mut random = Prng::new(plan.seed ^ SALT);
    // Diverged files cannot become a cluster-wide configuration.
    let is_unlike = |fault: &Fault| matches!(fault.action, Action::Unlike(..));
    if !random.chance(PER_MILLE) || plan.faults.iter().any(is_unlike) {
        return;
    }
    plan.setup = Setup {
        services: true,
        shared_settings: true,
        targets: SERVICES_TARGETS,
        peers: plan.setup.peers.max(2),
        logins: vec![Login::Password, Login::Key, Login::Password],
        // The checks expect deadlines to be kept whenever no fault is under way.
        loss_per_mille: 0,
        ..plan.setup.clone()
    };
    plan.interval_us = 1_000 * u64::from(plan.setup.peers);
    let mut draw = Draw {
        random,
        setup: &plan.setup,
        settings: Settings::default(),
        faults: std::mem::take(&mut plan.faults),
    };
    draw.first_settings();
    plan.settings = draw.settings.clone();
    draw.changes(start_us);
    plan.faults = draw.faults;
    plan.faults.sort_by_key(|fault| fault.at_us);
}

struct Draw<'a> {
    random: Prng,
    setup: &'a Setup,
    settings: Settings,
    faults: Vec<Fault>,
}

impl Draw<'_> {
    fn pick<'t>(&mut self, texts: &[&'t str]) -> &'t str {
        texts.get(self.random.below(texts.len() as u64) as usize).copied().unwrap_or_default()
    }

    fn set(&mut self, name: &str, text: Option<String>) {
        self.settings.0.insert(name.to_owned(), text);
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.settings.0.get(name)?.as_deref()
    }

    fn add(&mut self, at_us: u64, lasts_us: u64, action: Action) {
        self.faults.push(Fault { number: self.faults.len(), at_us, lasts_us, action });
    }

    fn first_settings(&mut self) {
        self.service("echo", &["7", "7>8007"]);
        self.other_service();
        GROUP_CONNECTIONS.into_iter().chain(["users", "peers"]).for_each(|it| self.rules(it));
        USERS.into_iter().for_each(|user| self.groups(user));
        self.set("requires.staff", Some("staff".to_owned()));
        self.set("reversed", None);
    }

    /// Randomly chooses a simulated load-balanced service's targets (backends), and sometimes its
    /// ports and its affinity. The last target is never chosen, so that it remains for traffic that
    /// matches no named service.
    fn service(&mut self, name: &str, ports: &[&str]) {
        let name = format!("service.{name}");
        let drawn =
            [self.pick(ports), self.pick(&["by-flow", "by-flow", "by-peer", "by-identity"])];
        let before = self.get(&name).unwrap_or_default().to_owned();
        let mut kept = before.split(' ').filter(|word| !word.is_empty());
        let [ports, affinity] =
            drawn.map(|drawn| kept.next().filter(|_| self.random.chance(750)).unwrap_or(drawn));
        let mut text = format!("{ports} {affinity}");
        let listed = self.random.between(1, (1 << (SERVICES_TARGETS - 1)) - 1);
        let listed = listed | self.random.below(1 << (SERVICES_TARGETS - 1));
        for target in (1..SERVICES_TARGETS).filter(|target| listed >> (target - 1) & 1 == 1) {
            text += &format!(" t{target}{}", self.pick(&["", "", "*2", "*5", "?"]));
        }
        self.set(&name, Some(text));
    }

    /// Randomly adds, changes or removes the load-balancing service `other`. Removing the service
    /// also removes it from all access rules, which must not name a missing service.
    fn other_service(&mut self) {
        if self.random.chance(700) {
            return self.service("other", &["9", "9>8009", "11"]);
        }
        self.set("service.other", None);
        self.settings.0.values_mut().flatten().for_each(|text| *text = text.replace(" other", ""));
    }

    /// Randomly chooses a simulated connection's access rules. Port 13 is always allowed, so every
    /// peer can show that its tunnel works.
    fn rules(&mut self, connection: &str) {
        let mut text = "10.77.0.0/16".to_owned();
        if connection == "users" || self.random.chance(850) {
            text += "\nallow = udp:13";
            let other = self.get("service.other").map(|_| ("other", 600));
            let rules = [("echo", 650), ("default", 500), ("udp:9", 200), ("udp:8007", 200)];
            for (rule, per_mille) in rules.into_iter().chain(other) {
                if self.random.chance(per_mille) {
                    text += &format!(" {rule}");
                }
            }
        }
        self.set(&format!("connection.{connection}"), Some(text));
    }

    fn groups(&mut self, user: &str) {
        let groups = self.pick(&["admins", "staff", "guests", "admins staff", "nobody"]);
        self.set(&format!("member_of.{user}"), Some(groups.to_owned()));
    }

    fn edit(&mut self) {
        match self.random.below(12) {
            0..=2 => self.service("echo", &["7", "7>8007"]),
            3..=4 => self.other_service(),
            5..=7 => {
                let connection = self.pick(&["admins", "staff", "users", "peers", "peers"]);
                self.rules(connection);
            }
            8..=10 => USERS.into_iter().for_each(|user| self.groups(user)),
            _ => {
                let (groups, is_reversed) =
                    (self.pick(&["staff", "staff guests"]), self.random.chance(500));
                self.set("requires.staff", Some(groups.to_owned()));
                self.set("reversed", is_reversed.then(|| "yes".to_owned()));
            }
        }
    }

    /// Schedules a random configuration change at `at_us`, and makes the simulated clients open new
    /// flows soon after it.
    fn change(&mut self, at_us: u64) {
        (0..self.random.between(1, 3)).for_each(|_| self.edit());
        self.add(at_us, 0, Action::Set(self.settings.clone()));
        let later_us = at_us + self.random.below(30_000);
        self.add(later_us, 0, Action::NewFlows);
    }

    fn failover(&mut self, at_us: u64) {
        let action =
            if self.random.chance(600) { Action::KillOwner } else { Action::Handover(None) };
        self.add(at_us, 60_000, action);
    }

    fn changes(&mut self, start_us: u64) {
        let ends = self.faults.iter().map(|fault| fault.at_us + fault.lasts_us);
        let end_us = ends.max().unwrap_or(0);
        let mut times = Vec::new();
        for _ in 0..self.random.between(3, 7) {
            // Half of the changes are under way when a fault begins.
            let fault = self.faults.get(self.random.below(self.faults.len() as u64) as usize);
            let near_us = fault.map(|it| it.at_us.saturating_sub(self.random.below(12_000)));
            let any_us = self.random.below(start_us + SAFETY_MS * 1_000);
            times.push(near_us.filter(|_| self.random.chance(500)).unwrap_or(any_us));
        }
        times.sort_unstable();
        for at_us in times {
            match self.random.below(8) {
                0..=1 => self.unparsed_failover(at_us),
                2 => self.failed_checks(at_us),
                _ => {}
            }
            self.change(at_us);
        }
        // Among the faults, the standbys seldom have the time to learn a change.
        if self.random.chance(400) {
            let at_us = end_us + FIRST_LIST_MS * 1_000 + LEARNING_US;
            self.service("echo", &["7", "7>8007"]);
            USERS.into_iter().for_each(|user| self.groups(user));
            self.change(at_us);
            self.failover(at_us + LEARNING_US);
            self.add(at_us + 3 * LEARNING_US, 0, Action::NewFlows);
        }
    }

    /// Edits a connection's access rules in the configuration change at `at_us`, and schedules a
    /// failover before any member has parsed that change.
    fn unparsed_failover(&mut self, at_us: u64) {
        self.rules("peers");
        let lasts_us = self.random.between(100_000, 300_000);
        for member in (1..=self.setup.members).map(MemberId) {
            self.add(at_us, lasts_us, Action::StallParser(member));
        }
        let later_us = at_us + self.random.below(30_000);
        self.failover(later_us);
    }

    fn failed_checks(&mut self, at_us: u64) {
        let targets = (1..SERVICES_TARGETS).filter(|_| self.random.chance(600)).collect();
        let lasts_us = self.random.between(50_000, 350_000);
        self.add(at_us, lasts_us, Action::FailChecks(targets));
    }
}
