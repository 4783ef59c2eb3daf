//! Interoperability tests for VPN clients with their default settings. Clients that run on Linux
//! are tested directly. The others are emulated by strongSwan, configured to send the same initial
//! messages.
//!
//! ```text
//!   profiles   a table of clients             certificates   for both ends
//!       |--> settings   a client's swanctl.conf; the members' connections
//!       '--> software   the client programs
//!                |
//!   host, on the outside network --.
//!   host, behind a NAT  -----------+--> one cluster for all rows --> targets with a separate
//!                                                                    service address
//! ```
//!
//! Each row of the test matrix combines a client, an authentication method and a location. A row
//! passes if the client connects and gets responses, both sides rekey the IKE SA and the Child SA,
//! a download survives the kill of the owner, and the new owner serves the client, all without
//! reconnecting. The cluster has an `eap`, an `eap-tls` and a `radius` connection side by side.

pub(crate) mod certificates;
pub(crate) mod extra_clients;
mod host;
pub mod profiles;
mod radius;
mod settings;
mod software;

use crate::error::TestbedError;
use crate::guest::Location;
use crate::member::{Cluster, ClusterOptions, Profile as Timing, Programs};
use crate::process::Process;
use crate::testbed::{Testbed, TestbedOptions};
use crate::topology::{COMMON, Size};
use crate::wait::{sleep_for, wait_until};
use certificates::Certificates;
use host::{Host, OperatorFiles, SaSet};
use profiles::{AuthMethod, Gateway, Inner, PROFILES, Profile};
use serde::Serialize;
use software::{OutageScripts, Swanctl};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The client locations: directly on the outside network, and behind a NAT.
const LOCATIONS: [(&str, Location); 2] = [
    ("direct", Location::Outside(Ipv4Addr::new(198, 51, 100, 77))),
    ("behind-nat", Location::BehindNat(Ipv4Addr::new(198, 51, 100, 78))),
];
/// The network locations (with and without NAT) for VPN client software that needs a dedicated test
/// host.
const DEDICATED_LOCATIONS: [(&str, Location); 2] = [
    ("own-direct", Location::Outside(Ipv4Addr::new(198, 51, 100, 79))),
    ("own-nat", Location::BehindNat(Ipv4Addr::new(198, 51, 100, 80))),
];
/// The size of the download during which the owner is killed. The download takes more than a
/// second.
const DOWNLOAD_BYTES: u64 = 640 << 10;
const PACE_BYTES_PER_S: u64 = 512 << 10;
const HALF_A_DOWNLOAD: Duration = Duration::from_millis(600);
/// The timeout for each step of a test with a VPN client, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(40);

/// Options for the interoperability tests.
#[derive(Debug, Clone)]
pub struct Options {
    /// The Holdfast binaries under test.
    pub programs: Programs,
    /// The directory with the unpacked packages of clients that are not installed on this machine.
    pub packages: PathBuf,
    /// The name prefixes of the test cases to run. If the list is empty, all cases run.
    pub only: Vec<String>,
}

impl Options {
    /// Creates options for the interoperability test cases in `only`. Client packages are expected
    /// in `HOLDFAST_CLIENT_PACKAGES`, which the scripts set, or else in the `clients` directory
    /// next to the directory of the binaries.
    pub fn new(programs: Programs, only: Vec<String>) -> Self {
        let builds = programs.holdfastd.parent().and_then(Path::parent).unwrap_or(Path::new(".."));
        let packages = std::env::var_os("HOLDFAST_CLIENT_PACKAGES")
            .map_or_else(|| builds.join("clients"), PathBuf::from);
        Self { programs, packages, only }
    }
}

/// The results of the interoperability tests.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Matrix {
    /// The result of each test case, in the order of the client profiles.
    pub rows: Vec<Row>,
}

/// The interoperability test result for one VPN client, authentication method and network location.
#[derive(Debug, Clone, Serialize)]
pub struct Row {
    /// The name of the interoperability test case, such as `windows-password-nat`.
    pub name: String,
    /// A description of the tested VPN client, including how an emulation differs from the real
    /// client.
    pub client: String,
    /// Whether the client passed every step of the interoperability test case.
    pub passed: bool,
    /// The reason why the interoperability test case failed; empty if the case passed.
    pub reason: String,
}

/// One interoperability test case: a client, an authentication method and a network location.
#[derive(Debug, Clone, Copy)]
struct Case {
    profile: &'static Profile,
    auth_method: AuthMethod,
    /// The client's network location (with or without NAT), as an index into [`LOCATIONS`].
    location: usize,
}

impl Case {
    fn name(self) -> String {
        let nat = if self.location == 0 { "" } else { "-nat" };
        format!("{}-{}{nat}", self.profile.name, self.auth_method.label())
    }

    /// Returns the path of the tested VPN client's binary within its unpacked package, or `None` if
    /// the client is installed on this machine.
    fn program(self) -> Option<&'static str> {
        self.profile.software.packaged_program()
    }

    fn row(self, result: Result<(), String>) -> Row {
        let Profile { client, emulation_notes, .. } = self.profile;
        let client = if emulation_notes.is_empty() {
            (*client).to_owned()
        } else {
            format!("{client} (emulated: {emulation_notes})")
        };
        let (passed, reason) = (result.is_ok(), result.err().unwrap_or_default());
        Row { name: self.name(), client, passed, reason }
    }
}

/// Returns every interoperability test case whose name starts with a prefix in `only`, or all cases
/// if `only` is empty.
fn cases(only: &[String]) -> Vec<Case> {
    let all = PROFILES.iter().flat_map(|profile| {
        let locations = if profile.is_responder { 1 } else { LOCATIONS.len() };
        profile.auth_methods.iter().flat_map(move |&(auth_method, _)| {
            (0..locations).map(move |location| Case { profile, auth_method, location })
        })
    });
    let is_wanted =
        |name: &str| only.is_empty() || only.iter().any(|wanted| name.starts_with(wanted));
    all.filter(|case| is_wanted(&case.name())).collect()
}

/// Runs the interoperability tests of the selected VPN clients, and calls `report` with each test
/// case's result (row) as it finishes.
///
/// # Errors
/// Fails if the testbed cannot be built or breaks, or if `only` matches no test case. A client that
/// cannot connect is a failed row, not an error.
pub fn run(options: &Options, report: &mut dyn FnMut(&Row)) -> Result<Matrix, TestbedError> {
    let cases = cases(&options.only);
    if cases.is_empty() {
        let names: Vec<&str> = PROFILES.iter().map(|profile| profile.name).collect();
        let detail = format!(
            "no test matches {}; the clients are {}",
            options.only.join(", "),
            names.join(", ")
        );
        return Err(TestbedError::Answer { program: "holdfast-interop".to_owned(), detail });
    }
    let mut lab = Lab::build(options, &cases)?;
    let mut matrix = Matrix::default();
    for case in cases {
        let row = case.row(lab.attempt(case)?);
        report(&row);
        matrix.rows.push(row);
    }
    Ok(matrix)
}

/// The cluster and the client hosts on which the interoperability tests run.
struct Lab {
    // Drop order matters: processes must stop before their namespaces are removed.
    hosts: Vec<Option<Host>>,
    options: Options,
    cluster: Cluster,
    _radius: Process,
    certificates: Certificates,
    testbed: Testbed,
}

impl Lab {
    fn build(options: &Options, cases: &[Case]) -> Result<Self, TestbedError> {
        let testbed = Testbed::build(&TestbedOptions {
            size: Size { members: 3, targets: 2 },
            large_file_bytes: DOWNLOAD_BYTES,
            limit_bytes_per_s: PACE_BYTES_PER_S,
        })?;
        settings::serve(&testbed)?;
        let locations: Vec<Location> =
            LOCATIONS.into_iter().chain(DEDICATED_LOCATIONS).map(|(_, it)| it).collect();
        let certificates = Certificates::create(testbed.dir("certificates"), &locations)?;
        let radius = radius::start(&testbed)?;
        let connections = settings::member_config(&certificates, LOCATIONS[0].1.outer_address());
        let cluster = ClusterOptions {
            programs: options.programs.clone(),
            profile: Timing::Relaxed,
            connection_settings: connections + &settings::other_logins(),
        };
        let mut cluster = Cluster::prepare(&testbed, cluster)?;
        cluster.change_settings(|text| settings::for_clients(text, &[settings::SERVICE]))?;
        cluster.start_all(&testbed)?;
        let boot = |(index, (name, location))| {
            let is_needed = |case: &Case| case.location == index && case.program().is_none();
            let boot =
                || Host::boot(&testbed, name, location, &Swanctl::Installed, &options.packages);
            cases.iter().any(is_needed).then(boot).transpose()
        };
        let hosts = LOCATIONS.into_iter().enumerate().map(boot).collect::<Result<_, _>>()?;
        cluster.wait_for_owner(TIMEOUT)?;
        Ok(Self {
            hosts,
            options: options.clone(),
            cluster,
            _radius: radius,
            certificates,
            testbed,
        })
    }

    /// Runs one case of the interoperability matrix. The inner error describes why the case failed.
    fn attempt(&mut self, case: Case) -> Result<Result<(), String>, TestbedError> {
        let own = match case.program() {
            Some(program) if !self.options.packages.join(program).exists() => {
                let packages = self.options.packages.display();
                return Ok(Err(format!(
                    "{program} is not in {packages}; run ./scripts/interop to download it"
                )));
            }
            Some(_) => Some(self.boot_dedicated_host(case)?),
            None => None,
        };
        let shared = self.hosts.get(case.location).and_then(Option::as_ref);
        let Some(host) = own.as_ref().or(shared) else {
            return Ok(Err("the testbed has no host for this client".to_owned()));
        };
        let operator_files = OperatorFiles {
            certificates: &self.certificates,
            holdfast: &self.options.programs.holdfast,
            member: self.cluster.config_path(1).unwrap_or(Path::new("")),
        };
        let output = host.configure(case.profile, case.auth_method, operator_files);
        let trial = Trial { host, cluster: &mut self.cluster, testbed: &self.testbed };
        let result = output
            .map_err(|error| ("the client rejected its configuration", error))
            .and_then(|()| trial.run(case));
        let ended = host.disconnect();
        if matches!(result, Err((_, TestbedError::Interrupted))) {
            return Err(TestbedError::Interrupted);
        }
        let result = result.map_err(|(step, error)| {
            let output = host.last_error().unwrap_or_else(|| first_line(&error));
            format!("{step}: {output}")
        });
        // The next client may have the same address.
        let location = host.location;
        if result.is_err() || ended.is_err() {
            self.close_stale_sas(location);
        }
        self.restart_killed_members()?;
        Ok(result)
    }

    /// Boots a dedicated test host for the VPN client software of one interoperability test case.
    fn boot_dedicated_host(&self, case: Case) -> Result<Host, TestbedError> {
        let (name, location) = DEDICATED_LOCATIONS[usize::from(case.location > 0)];
        Host::boot(&self.testbed, name, location, case.profile.software, &self.options.packages)
    }

    /// Closes the SAs of a client that may not have disconnected cleanly.
    fn close_stale_sas(&mut self, location: Location) {
        if let Ok(owner) = self.cluster.wait_for_owner(TIMEOUT) {
            let address = location.outer_address().to_string();
            // There may be nothing to close.
            let _ = self.cluster.run_cli(owner, &["sa", "close", "--peer", &address]);
        }
    }

    fn restart_killed_members(&mut self) -> Result<(), TestbedError> {
        let running = self.cluster.running();
        let dead = self.cluster.numbers().into_iter().filter(|number| !running.contains(number));
        dead.into_iter().try_for_each(|number| self.cluster.start(&self.testbed, number))
    }
}

/// The interoperability test of one VPN client against the cluster.
struct Trial<'a> {
    host: &'a Host,
    cluster: &'a mut Cluster,
    testbed: &'a Testbed,
}

/// The name of the interoperability test step that failed, and its error.
type Failure = (&'static str, TestbedError);

impl Trial<'_> {
    fn run(mut self, case: Case) -> Result<(), Failure> {
        let at = |step: &'static str| move |error| (step, error);
        if case.profile.is_responder {
            self.initiate_from_gateway()
                .map_err(at("the gateway could not initiate the tunnel"))?;
        } else {
            self.host.connect().map_err(at("the client could not connect"))?;
        }
        self.host.request().map_err(at("no traffic through the tunnel"))?;
        self.expect_identity(case.profile).map_err(at("wrong gateway identity"))?;
        let has_lease =
            case.profile.inner == Inner::Lease || case.auth_method == AuthMethod::Password;
        if has_lease && !self.host.has_resolver().map_err(at("address lease"))? {
            return Err(("address lease", unexpected("the client received no DNS server")));
        }
        self.host.rekey(false).map_err(at("the client's Child SA rekey failed"))?;
        self.host.request().map_err(at("no traffic after the client's Child SA rekey"))?;
        self.host.rekey(true).map_err(at("the client's IKE SA rekey failed"))?;
        self.host.request().map_err(at("no traffic after the client's IKE SA rekey"))?;
        self.rekey_from_gateway().map_err(at("the gateway's rekeys failed"))?;
        self.host.request().map_err(at("no traffic after the gateway's rekeys"))?;
        self.survive_failover().map_err(at("the tunnel did not survive the failover"))?;
        self.host.request().map_err(at("no traffic after the failover"))?;
        let Some(scripts) = case.profile.software.outage_scripts(case.auth_method) else {
            return Ok(());
        };
        self.reconnect(case).map_err(at("no new tunnel after the gateway's outage"))?;
        self.lose_link(&scripts).map_err(at("no new tunnel after the link's outage"))?;
        self.host.disconnect().map_err(at("the client could not disconnect"))?;
        wait_until("the client to note the disconnection", TIMEOUT, || {
            Ok(self.host.guest.run(scripts.is_off).ok().map(drop))
        })
        .map_err(at("the VPN would not stay off"))
    }

    /// Stops all members until the client has given up both its IKE SA and its first new login,
    /// and then expects a new tunnel.
    fn reconnect(&mut self, case: Case) -> Result<(), TestbedError> {
        let before = self.host.list_sas()?;
        for member in self.cluster.running() {
            self.cluster.kill(member)?;
            self.cluster.reap(member)?;
        }
        // A client without DPD notices the outage at its next rekey.
        case.profile.software.rekey(self.host, false)?;
        wait_until("a second attempt to log in", TIMEOUT, || {
            Ok(self.host.has_logged("trying again (2/0)").then_some(()))
        })?;
        self.cluster.start_all(self.testbed)?;
        self.expect_new_tunnel(&before, TIMEOUT)
    }

    /// Takes the client's link down, closes its session at the gateway, and expects a new
    /// tunnel when the link is back.
    fn lose_link(&mut self, scripts: &OutageScripts) -> Result<(), TestbedError> {
        let before = self.host.list_sas()?;
        self.host.guest.run(scripts.link_down)?;
        let owner = self.cluster.wait_for_owner(TIMEOUT)?;
        let address = self.host.location.outer_address().to_string();
        self.cluster.run_cli(owner, &["sa", "close", "--peer", &address])?;
        self.host.guest.run(scripts.link_up)?;
        // The client may first have to give up its previous IKE SA, and one attempt to connect.
        self.expect_new_tunnel(&before, 3 * TIMEOUT)
    }

    fn expect_new_tunnel(&self, before: &SaSet, timeout: Duration) -> Result<(), TestbedError> {
        wait_until("traffic through a new tunnel", timeout, || {
            let is_new =
                self.host.list_sas().is_ok_and(|it| it.is_complete() && it.ike != before.ike);
            Ok((is_new && self.host.request().is_ok()).then_some(()))
        })
    }

    /// Makes the owner (active node) initiate the IKE connection to the VPN client.
    fn initiate_from_gateway(&mut self) -> Result<(), TestbedError> {
        let owner = self.cluster.wait_for_owner(TIMEOUT)?;
        self.cluster.run_cli(owner, &["connection", "start", settings::RESPONDER]).map(drop)
    }

    /// Checks that the gateway identified itself by its IP address to a VPN client that requested
    /// no particular responder identity (IDr).
    fn expect_identity(&self, profile: &Profile) -> Result<(), TestbedError> {
        // A client that is the responder logs the same line.
        let expected = format!("authentication of '{COMMON}' with ");
        if profile.gateway == Gateway::Addressed && !self.host.has_logged(&expected) {
            return Err(unexpected("the identity is not the address that the client connected to"));
        }
        Ok(())
    }

    /// Makes the owner rekey the IKE SA and the Child SA.
    fn rekey_from_gateway(&mut self) -> Result<(), TestbedError> {
        let before = self.host.list_sas()?;
        let owner = self.cluster.wait_for_owner(TIMEOUT)?;
        let address = self.host.location.outer_address().to_string();
        self.cluster.run_cli(owner, &["sa", "rekey", "--peer", &address])?;
        self.host.wait_for_rekey(&before, true, true)
    }

    /// Kills the owner during a download, and checks that the download completes without a
    /// reconnect.
    fn survive_failover(&mut self) -> Result<(), TestbedError> {
        let owner = self.cluster.wait_until_ready(TIMEOUT)?;
        let before = self.host.list_sas()?;
        let download = self.host.start_download()?;
        sleep_for(HALF_A_DOWNLOAD)?;
        self.cluster.kill(owner)?;
        self.cluster.reap(owner)?;
        let digest = self.host.finish_download(download)?;
        if digest != self.testbed.content.sha256 {
            return Err(unexpected("a download was cut off"));
        }
        if self.host.list_sas()?.ike != before.ike {
            return Err(unexpected("the client had to reconnect"));
        }
        Ok(())
    }
}

fn unexpected(what: &str) -> TestbedError {
    TestbedError::Answer { program: "the client".to_owned(), detail: what.to_owned() }
}

fn first_line(error: &TestbedError) -> String {
    error.to_string().lines().next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn interop_matrix_covers_each_authentication_method_with_and_without_nat() {
        let names: Vec<String> =
            cases(&["windows".to_owned()]).into_iter().map(Case::name).collect();
        let expected = ["certificate", "certificate-nat", "password", "password-nat"];
        assert_eq!(names, expected.map(|auth_method| format!("windows-{auth_method}")));
        let all: BTreeSet<String> = cases(&[]).into_iter().map(Case::name).collect();
        let rows = |profile: &Profile| {
            profile.auth_methods.len() * if profile.is_responder { 1 } else { 2 }
        };
        assert_eq!(all.len(), PROFILES.iter().map(rows).sum::<usize>());
        assert!(cases(&["nobody".to_owned()]).is_empty());
    }

    #[test]
    fn interop_report_says_when_a_vpn_client_is_emulated() {
        let case = cases(&["apple-psk".to_owned()])[0];
        let row = case.row(Err("does not connect: no".to_owned()));
        let text = serde_json::to_value(&row).expect("JSON");
        assert!(text["client"].as_str().is_some_and(|client| client.contains("emulated: ")));
        assert_eq!((&text["passed"], &text["reason"]), (&false.into(), &row.reason.into()));
    }
}
