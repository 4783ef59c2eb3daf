//! Which clients connect as they are shipped: the programs themselves where they run here, and strongSwan with the settings
//! that make it send what the client sends first where they do not.
//!
//! ```text
//!   profiles   a table of clients             certificates   of both ends
//!       |--> settings   swanctl.conf of a client; connections of the members
//!       '--> software   the programs
//!                |
//!   host, on the outside wire  ----.
//!   host, behind a NAT  -----------+--> one cluster for all rows --> targets that serve another address
//! ```
//!
//! A row is a client, one way to prove who it is and one place. It passes when the client connects, is answered, both
//! sides renew IKE SA and Child SA, a download survives the kill of the owner, and it is answered by the successor,
//! all within one IKE SA and its renewals. The cluster has an `eap`, an `eap-tls` and a `radius` connection side by side.

mod certificates;
pub(crate) mod companions;
mod host;
pub mod profiles;
mod radius;
mod settings;
mod software;

use crate::bed::{Bed, BedOptions};
use crate::error::BedError;
use crate::guest::Place;
use crate::member::{Cluster, ClusterOptions, Profile as Timing, Programs};
use crate::process::Process;
use crate::topology::{COMMON, Size};
use crate::wait::let_pass;
use certificates::Certificates;
use host::{HandedOut, Host};
use profiles::{Gateway, Inner, PROFILES, Profile, Way};
use serde::Serialize;
use software::Swanctl;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Where clients are: on the outside wire, and behind a NAT there.
const PLACES: [(&str, Place); 2] = [
    ("direct", Place::Outside(Ipv4Addr::new(198, 51, 100, 77))),
    ("behind-nat", Place::BehindNat(Ipv4Addr::new(198, 51, 100, 78))),
];
/// The same for programs that have a host for themselves.
const OWN_PLACES: [(&str, Place); 2] = [
    ("own-direct", Place::Outside(Ipv4Addr::new(198, 51, 100, 79))),
    ("own-nat", Place::BehindNat(Ipv4Addr::new(198, 51, 100, 80))),
];
/// A download of more than a second, in the middle of which an owner is killed.
const DOWNLOAD_BYTES: u64 = 640 << 10;
const PACE_BYTES_PER_S: u64 = 512 << 10;
const HALF_A_DOWNLOAD: Duration = Duration::from_millis(600);
/// Long enough for a crowded machine.
const PATIENCE: Duration = Duration::from_secs(40);

/// What is to be tried.
#[derive(Debug, Clone)]
pub struct Options {
    /// The product.
    pub programs: Programs,
    /// Where the packages of clients are unpacked that are not installed here.
    pub packages: PathBuf,
    /// Only the rows whose names begin with one of these; all if there are none.
    pub only: Vec<String>,
}

impl Options {
    /// For the rows `only` with these programs, and the clients where `scripts/interop` puts them: in the folder `clients`
    /// beside that of the programs.
    pub fn new(programs: Programs, only: Vec<String>) -> Self {
        let builds = programs.holdfastd.parent().and_then(Path::parent).unwrap_or(Path::new(".."));
        let packages = builds.join("clients");
        Self { programs, packages, only }
    }
}

/// The findings.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Matrix {
    /// In the order of the table of clients.
    pub rows: Vec<Row>,
}

/// What came of one client, one way to prove who it is, and one place.
#[derive(Debug, Clone, Serialize)]
pub struct Row {
    /// These three: `windows-password-nat`.
    pub name: String,
    /// The client, and what of it is not as the client has it.
    pub client: String,
    /// Whether all of it worked.
    pub passed: bool,
    /// What did not; empty when it passed.
    pub reason: String,
}

/// One row to be tried.
#[derive(Debug, Clone, Copy)]
struct Case {
    profile: &'static Profile,
    way: Way,
    /// Which of [`PLACES`].
    place: usize,
}

impl Case {
    fn name(self) -> String {
        let nat = if self.place == 0 { "" } else { "-nat" };
        format!("{}-{}{nat}", self.profile.name, self.way.word())
    }

    /// The path of its program in a package that is not installed here, if it is in one.
    fn program(self) -> Option<&'static str> {
        self.profile.software.unpacked()
    }

    fn row(self, result: Result<(), String>) -> Row {
        let Profile { client, stand_in, .. } = self.profile;
        let client = if stand_in.is_empty() {
            (*client).to_owned()
        } else {
            format!("{client} (emulated: {stand_in})")
        };
        let (passed, reason) = (result.is_ok(), result.err().unwrap_or_default());
        Row { name: self.name(), client, passed, reason }
    }
}

/// Every row whose name begins with one of `only`.
fn cases(only: &[String]) -> Vec<Case> {
    let all = PROFILES.iter().flat_map(|profile| {
        let places = if profile.is_dialled { 1 } else { PLACES.len() };
        profile
            .ways
            .iter()
            .flat_map(move |&(way, _)| (0..places).map(move |place| Case { profile, way, place }))
    });
    let is_wanted =
        |name: &str| only.is_empty() || only.iter().any(|wanted| name.starts_with(wanted));
    all.filter(|case| is_wanted(&case.name())).collect()
}

/// Tries every client; `tell` gets each row as soon as it is known.
///
/// # Errors
/// When the bed cannot be built or breaks, or `only` names nobody. A client that does not connect is a row.
pub fn run(options: &Options, tell: &mut dyn FnMut(&Row)) -> Result<Matrix, BedError> {
    let cases = cases(&options.only);
    if cases.is_empty() {
        let names: Vec<&str> = PROFILES.iter().map(|profile| profile.name).collect();
        let detail = format!(
            "no test matches {}; the clients are {}",
            options.only.join(", "),
            names.join(", ")
        );
        return Err(BedError::Answer { program: "holdfast-interop".to_owned(), detail });
    }
    let mut lab = Lab::build(options, &cases)?;
    let mut matrix = Matrix::default();
    for case in cases {
        let row = case.row(lab.attempt(case)?);
        tell(&row);
        matrix.rows.push(row);
    }
    Ok(matrix)
}

/// A cluster and the hosts of clients.
struct Lab {
    // Order matters: what runs ends before the namespaces it runs in.
    hosts: Vec<Option<Host>>,
    options: Options,
    cluster: Cluster,
    _radius: Process,
    certificates: Certificates,
    bed: Bed,
}

impl Lab {
    fn build(options: &Options, cases: &[Case]) -> Result<Self, BedError> {
        let bed = Bed::build(&BedOptions {
            size: Size { members: 3, targets: 2 },
            large_file_bytes: DOWNLOAD_BYTES,
            limit_bytes_per_s: PACE_BYTES_PER_S,
        })?;
        settings::serve(&bed)?;
        let places: Vec<Place> = PLACES.into_iter().chain(OWN_PLACES).map(|(_, it)| it).collect();
        let certificates = Certificates::make(bed.folder("certificates"), &places)?;
        let radius = radius::start(&bed)?;
        let connections = settings::of_members(&certificates, PLACES[0].1.outer_address());
        let cluster = ClusterOptions {
            programs: options.programs.clone(),
            profile: Timing::Relaxed,
            connection_settings: connections + &settings::other_logins(),
        };
        let mut cluster = Cluster::prepare(&bed, cluster)?;
        cluster.change_settings(|text| settings::for_clients(text, &[settings::SERVICE]))?;
        cluster.start_all(&bed)?;
        let boot = |(index, (name, place))| {
            let is_needed = |case: &Case| case.place == index && case.program().is_none();
            let boot = || Host::boot(&bed, name, place, &Swanctl, &options.packages);
            cases.iter().any(is_needed).then(boot).transpose()
        };
        let hosts = PLACES.into_iter().enumerate().map(boot).collect::<Result<_, _>>()?;
        cluster.wait_for_owner(PATIENCE)?;
        Ok(Self { hosts, options: options.clone(), cluster, _radius: radius, certificates, bed })
    }

    /// Tries one row; what does not work is the inner error.
    fn attempt(&mut self, case: Case) -> Result<Result<(), String>, BedError> {
        let own = match case.program() {
            Some(program) if !self.options.packages.join(program).exists() => {
                let packages = self.options.packages.display();
                return Ok(Err(format!(
                    "{program} is not in {packages}; run ./scripts/interop to download it"
                )));
            }
            Some(_) => Some(self.boot_own(case)?),
            None => None,
        };
        let shared = self.hosts.get(case.place).and_then(Option::as_ref);
        let Some(host) = own.as_ref().or(shared) else {
            return Ok(Err("the testbed has no host for this client".to_owned()));
        };
        let handed_out = HandedOut {
            certificates: &self.certificates,
            holdfast: &self.options.programs.holdfast,
            member: self.cluster.settings(1).unwrap_or(Path::new("")),
        };
        let told = host.become_client(case.profile, case.way, handed_out);
        let trial = Trial { host, cluster: &mut self.cluster, bed: &self.bed };
        let result = told
            .map_err(|error| ("the client rejected its configuration", error))
            .and_then(|()| trial.perform(case));
        let ended = host.disconnect();
        if matches!(result, Err((_, BedError::Interrupted))) {
            return Err(BedError::Interrupted);
        }
        let result = result.map_err(|(step, error)| {
            let told = host.complaint().unwrap_or_else(|| first_line(&error));
            format!("{step}: {told}")
        });
        // The next client may have the same address.
        let place = host.place;
        if result.is_err() || ended.is_err() {
            self.forget(place);
        }
        self.restart_the_dead()?;
        Ok(result)
    }

    /// A host that only this row's program has.
    fn boot_own(&self, case: Case) -> Result<Host, BedError> {
        let (name, place) = OWN_PLACES[usize::from(case.place > 0)];
        Host::boot(&self.bed, name, place, case.profile.software, &self.options.packages)
    }

    /// Has the owner forget a client that may not have said goodbye.
    fn forget(&mut self, place: Place) {
        if let Ok(owner) = self.cluster.wait_for_owner(PATIENCE) {
            let address = place.outer_address().to_string();
            // There may be nothing to close.
            let _ = self.cluster.ask(owner, &["sa", "close", "--peer", &address]);
        }
    }

    fn restart_the_dead(&mut self) -> Result<(), BedError> {
        let running = self.cluster.running();
        let dead = self.cluster.numbers().into_iter().filter(|number| !running.contains(number));
        dead.into_iter().try_for_each(|number| self.cluster.start(&self.bed, number))
    }
}

/// A client that is tried.
struct Trial<'a> {
    host: &'a Host,
    cluster: &'a mut Cluster,
    bed: &'a Bed,
}

/// Which step did not work, and why.
type Failure = (&'static str, BedError);

impl Trial<'_> {
    fn perform(mut self, case: Case) -> Result<(), Failure> {
        let at = |step: &'static str| move |error| (step, error);
        if case.profile.is_dialled {
            self.dial().map_err(at("the gateway could not initiate the tunnel"))?;
        } else {
            self.host.connect().map_err(at("the client could not connect"))?;
        }
        self.host.call().map_err(at("no traffic through the tunnel"))?;
        self.expect_identity(case.profile).map_err(at("wrong gateway identity"))?;
        let has_lease = case.profile.inner == Inner::Lease || case.way == Way::Password;
        if has_lease && !self.host.has_resolver().map_err(at("address lease"))? {
            return Err(("address lease", unexpected("the client received no DNS server")));
        }
        self.host.renew(false).map_err(at("the client's Child SA rekey failed"))?;
        self.host.call().map_err(at("no traffic after the client's Child SA rekey"))?;
        self.host.renew(true).map_err(at("the client's IKE SA rekey failed"))?;
        self.host.call().map_err(at("no traffic after the client's IKE SA rekey"))?;
        self.be_renewed().map_err(at("the gateway's rekeys failed"))?;
        self.host.call().map_err(at("no traffic after the gateway's rekeys"))?;
        self.survive().map_err(at("the tunnel did not survive the failover"))?;
        self.host.call().map_err(at("no traffic after the failover"))
    }

    /// The owner begins the connection.
    fn dial(&mut self) -> Result<(), BedError> {
        let owner = self.cluster.wait_for_owner(PATIENCE)?;
        self.cluster.ask(owner, &["connection", "start", settings::DIALLED]).map(drop)
    }

    /// Who did not ask for a name compares the address that it dialled.
    fn expect_identity(&self, profile: &Profile) -> Result<(), BedError> {
        // Whoever is dialled sees it in the same way.
        let expected = format!("authentication of '{COMMON}' with ");
        if profile.gateway == Gateway::Addressed && !self.host.has_logged(&expected) {
            return Err(unexpected("the identity is not the address that the client connected to"));
        }
        Ok(())
    }

    /// The owner gives both SAs new keys.
    fn be_renewed(&mut self) -> Result<(), BedError> {
        let before = self.host.standing()?;
        let owner = self.cluster.wait_for_owner(PATIENCE)?;
        let address = self.host.place.outer_address().to_string();
        self.cluster.ask(owner, &["sa", "rekey", "--peer", &address])?;
        self.host.wait_for_renewal(&before, true, true)
    }

    /// A download goes on while its owner dies, and the client has not connected anew.
    fn survive(&mut self) -> Result<(), BedError> {
        let owner = self.cluster.wait_until_ready(PATIENCE)?;
        let before = self.host.standing()?;
        let download = self.host.begin_download()?;
        let_pass(HALF_A_DOWNLOAD)?;
        self.cluster.kill(owner)?;
        self.cluster.bury(owner)?;
        let digest = self.host.finish_download(download)?;
        if digest != self.bed.content.sha256 {
            return Err(unexpected("a download was cut off"));
        }
        if self.host.standing()?.ike != before.ike {
            return Err(unexpected("the client had to reconnect"));
        }
        Ok(())
    }
}

fn unexpected(what: &str) -> BedError {
    BedError::Answer { program: "the client".to_owned(), detail: what.to_owned() }
}

fn first_line(error: &BedError) -> String {
    error.to_string().lines().next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn each_way_is_tried_with_and_without_a_nat() {
        let names: Vec<String> =
            cases(&["windows".to_owned()]).into_iter().map(Case::name).collect();
        let expected = ["certificate", "certificate-nat", "password", "password-nat"];
        assert_eq!(names, expected.map(|way| format!("windows-{way}")));
        let all: BTreeSet<String> = cases(&[]).into_iter().map(Case::name).collect();
        let rows = |profile: &Profile| profile.ways.len() * if profile.is_dialled { 1 } else { 2 };
        assert_eq!(all.len(), PROFILES.iter().map(rows).sum::<usize>());
        assert!(cases(&["nobody".to_owned()]).is_empty());
    }

    #[test]
    fn a_row_tells_what_is_not_as_the_client_has_it() {
        let case = cases(&["apple-psk".to_owned()])[0];
        let row = case.row(Err("does not connect: no".to_owned()));
        let text = serde_json::to_value(&row).expect("JSON");
        assert!(text["client"].as_str().is_some_and(|client| client.contains("emulated: ")));
        assert_eq!((&text["passed"], &text["reason"]), (&false.into(), &row.reason.into()));
    }
}
