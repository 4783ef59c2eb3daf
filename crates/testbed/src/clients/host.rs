//! A client's host: a separate kernel, on the outside network or behind a NAT, that runs the client
//! software.

use super::certificates::Certificates;
use super::profiles::{AuthMethod, Profile};
use super::settings::{OFFICE_INNER, RESPONDER_INNER, SERVICE};
use super::software::Software;
use crate::error::TestbedError;
use crate::guest::{Guest, Location};
use crate::testbed::Testbed;
use crate::topology::HTTP_PORT;
use crate::wait::wait_until;
use crate::web::{LARGE_FILE, WHO};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The timeout for a VPN client's rekey. It is longer than any successful IKE exchange, including a
/// retransmission.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A test host with its own kernel, on which VPN client software runs.
#[derive(Debug)]
pub(super) struct Host {
    pub(super) location: Location,
    pub(super) guest: Guest,
    pub(super) dir: PathBuf,
    /// The authentication method of the VPN client that is currently configured on the test host.
    pub(super) auth_method: Cell<AuthMethod>,
    software: &'static dyn Software,
    /// The length in bytes that the VPN software's log had when the current client was configured.
    log_bytes: Cell<usize>,
}

/// The program and the configuration file from which the cluster's operator generates client
/// profiles.
#[derive(Debug, Clone, Copy)]
pub(super) struct OperatorFiles<'a> {
    pub(super) certificates: &'a Certificates,
    /// The path of the `holdfast` CLI.
    pub(super) holdfast: &'a Path,
    /// The path of a member's configuration file.
    pub(super) member: &'a Path,
}

/// The SPIs of the SAs between a client and the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SaSet {
    pub(super) ike: BTreeSet<String>,
    pub(super) child: BTreeSet<String>,
}

impl SaSet {
    /// Parses the output of `swanctl --list-sas`.
    pub(super) fn from_swanctl(list: &str) -> Self {
        let (mut ike, mut child) = (BTreeSet::new(), BTreeSet::new());
        // A replaced Child SA remains listed for a few seconds.
        let mut is_installed = false;
        for line in list.lines() {
            if let Some((_, spis)) = line.split_once("IKEv2, ") {
                ike.insert(spis.trim().to_owned());
            }
            if line.contains(" reqid ") {
                is_installed = line.contains(" INSTALLED,");
            }
            let mut words = line.split_whitespace();
            if let (true, Some("in" | "out"), Some(spi)) =
                (is_installed, words.next(), words.next())
            {
                child.insert(spi.trim_end_matches(',').to_owned());
            }
        }
        Self { ike, child }
    }

    /// Returns whether there is exactly one IKE SA with one pair of Child SAs.
    pub(super) fn is_complete(&self) -> bool {
        (self.ike.len(), self.child.len()) == (1, 2)
    }

    /// Returns whether these SAs are the result of rekeying `before`. There must be one IKE SA,
    /// which is new exactly if `ike` is set, and one pair of Child SAs, which must be new if
    /// `child` is set.
    fn is_rekey_of(&self, before: &Self, ike: bool, child: bool) -> bool {
        self.is_complete()
            && self.ike.is_disjoint(&before.ike) == ike
            && (!child || self.child.is_disjoint(&before.child))
    }
}

impl Host {
    /// Boots a test host for the VPN client program `software`, without configuring a connection.
    pub(super) fn boot(
        testbed: &Testbed,
        name: &str,
        location: Location,
        software: &'static dyn Software,
        packages: &Path,
    ) -> Result<Self, TestbedError> {
        let guest = software.boot(testbed, name, location, packages)?;
        let dir = testbed.dir(name);
        guest.write("get", GET)?;
        guest.run(&format!(
            "ip addr add {OFFICE_INNER}/32 dev lo && ip addr add {RESPONDER_INNER}/32 dev lo\n"
        ))?;
        let (auth_method, log_bytes) = (Cell::new(AuthMethod::Psk), Cell::default());
        Ok(Self { location, guest, dir, auth_method, software, log_bytes })
    }

    /// Configures the test host to act as the VPN client that `profile` describes.
    pub(super) fn configure(
        &self,
        profile: &Profile,
        auth_method: AuthMethod,
        operator_files: OperatorFiles<'_>,
    ) -> Result<(), TestbedError> {
        self.log_bytes.set(self.log().len());
        self.auth_method.set(auth_method);
        self.software.configure(self, profile, auth_method, operator_files)
    }

    fn log(&self) -> String {
        let log = fs::read(self.dir.join(self.software.log())).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    pub(super) fn connect(&self) -> Result<(), TestbedError> {
        self.software.connect(self)
    }

    pub(super) fn disconnect(&self) -> Result<(), TestbedError> {
        self.software.disconnect(self)
    }

    /// Returns whether the test host's VPN software has logged `text` since the current client was
    /// configured.
    pub(super) fn has_logged(&self, text: &str) -> bool {
        self.log().get(self.log_bytes.get()..).is_some_and(|log| log.contains(text))
    }

    /// Returns whether the client uses the DNS server that came with its address lease.
    pub(super) fn has_resolver(&self) -> Result<bool, TestbedError> {
        self.software.has_resolver(self)
    }

    /// Sends an HTTP request of several packets from the test host to a target (backend server),
    /// and checks the response.
    pub(super) fn request(&self) -> Result<(), TestbedError> {
        let answer = self.guest.run(&self.get(WHO))?;
        if answer.contains("target") {
            return Ok(());
        }
        Err(TestbedError::Answer { program: "a target".to_owned(), detail: answer })
    }

    /// Starts downloading a large file on the test host, which [`Self::finish_download`] waits for.
    pub(super) fn start_download(&self) -> Result<u32, TestbedError> {
        self.guest.begin(&format!("{} | sha256sum\n", self.get(&format!("/{LARGE_FILE}")).trim()))
    }

    /// Waits for a download and returns its SHA-256.
    pub(super) fn finish_download(&self, job: u32) -> Result<String, TestbedError> {
        let printed = self.guest.finish(job, Duration::from_secs(30))?;
        Ok(printed.split_whitespace().next().unwrap_or_default().to_owned())
    }

    fn get(&self, path: &str) -> String {
        let get = self.dir.join("get");
        format!("timeout 20 bash {} {SERVICE} {HTTP_PORT} {path}\n", get.display())
    }

    /// Returns the SAs between the client and the cluster.
    pub(super) fn list_sas(&self) -> Result<SaSet, TestbedError> {
        self.software.list_sas(self)
    }

    /// Rekeys the IKE SA if `ike` is set, otherwise the Child SA, and waits for completion.
    pub(super) fn rekey(&self, ike: bool) -> Result<(), TestbedError> {
        let before = self.list_sas()?;
        self.software.rekey(self, ike)?;
        let timeout = self.software.rekey_timeout().unwrap_or(TIMEOUT);
        self.wait_for(&before, ike, !ike, timeout)
    }

    /// Waits until the client has replaced the SAs in `before` by rekeying: the IKE SA if `ike` is
    /// set, and the Child SA if `child` is set.
    pub(super) fn wait_for_rekey(
        &self,
        before: &SaSet,
        ike: bool,
        child: bool,
    ) -> Result<(), TestbedError> {
        self.wait_for(before, ike, child, TIMEOUT)
    }

    fn wait_for(
        &self,
        before: &SaSet,
        ike: bool,
        child: bool,
        timeout: Duration,
    ) -> Result<(), TestbedError> {
        wait_until("new keys", timeout, || {
            Ok(self.list_sas()?.is_rekey_of(before, ike, child).then_some(()))
        })
    }

    /// Returns the most relevant error in the current client's log.
    pub(super) fn last_error(&self) -> Option<String> {
        self.log().get(self.log_bytes.get()..).and_then(find_error)
    }
}

/// Substrings of log lines that explain a failure, the most specific first.
const ERROR_PATTERNS: [&str; 8] = [
    "notify error",
    "received EAP_FAILURE",
    "constraint check failed",
    "no trusted",
    "no issuer certificate",
    "no acceptable",
    "giving up after",
    "failed",
];

fn find_error(log: &str) -> Option<String> {
    let of = |mark: &&str| log.lines().rev().find(|line| line.contains(*mark));
    let line = ERROR_PATTERNS.iter().find_map(of)?;
    // Strip the prefix with the time, thread and subsystem.
    Some(line.rsplit_once("] ").map_or(line, |(_, text)| text).trim().to_owned())
}

/// A shell script that sends an HTTP request larger than one packet and prints the response body.
const GET: &str = r#"exec 3<>/dev/tcp/$1/$2 || exit 1
printf 'GET %s HTTP/1.0\r\nFiller: %05000d\r\n\r\n' "$3" 0 >&3
while IFS= read -r line <&3 && [ "$line" != $'\r' ]; do :; done
cat <&3
"#;

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "home: #1, ESTABLISHED, IKEv2, 1c49b0bb3d77d1cb_i* 5d0a2b9c3f5ae0c7_r
  home: #1, reqid 1, INSTALLED, TUNNEL, ESP:AES_GCM_16-256
    in  c3b4f5a1,      0 bytes,     0 packets
    out 1a2b3c4d,      0 bytes,     0 packets
";

    #[test]
    fn interop_harness_distinguishes_rekeyed_sas_from_the_previous_sas() {
        let before = SaSet::from_swanctl(BEFORE);
        assert_eq!((before.ike.len(), before.child.len()), (1, 2));
        let child =
            SaSet::from_swanctl(&BEFORE.replace("c3b4f5a1", "c0ffee00").replace("1a2b3c4d", "2"));
        assert!(child.is_rekey_of(&before, false, true) && !child.is_rekey_of(&before, true, true));
        let ike = SaSet::from_swanctl(&BEFORE.replace("1c49b0bb3d77d1cb", "2c49b0bb3d77d1cb"));
        assert!(ike.is_rekey_of(&before, true, false) && !ike.is_rekey_of(&before, true, true));
        assert!(
            !before.is_rekey_of(&before, false, true) && !before.is_rekey_of(&before, true, false)
        );
    }

    #[test]
    fn interop_harness_extracts_the_most_specific_error_from_a_client_log() {
        let log = "10:00:00.1 09[ENC] parsed IKE_AUTH response 1 [ N(NO_PROP) ]\n\
                   10:00:00.2 09[IKE] received NO_PROPOSAL_CHOSEN notify error\n\
                   10:00:00.3 09[IKE] establishing connection 'home' failed\n";
        let found = find_error(log);
        assert_eq!(found.as_deref(), Some("received NO_PROPOSAL_CHOSEN notify error"));
        assert_eq!(find_error("10:00 09[IKE] all is well"), None);
    }
}
