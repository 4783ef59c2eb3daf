//! `charon-cmd`: strongSwan's single-connection client, configured on the command line.

use super::{Software, swanctl};
use crate::clients::certificates::REMOTE_USER;
use crate::clients::host::{Host, OperatorFiles, SaSet};
use crate::clients::profiles::{AuthMethod, Profile};
use crate::clients::settings::{PASSWORD, USER, charon_config};
use crate::error::TestbedError;
use crate::guest::settings_of;
use crate::peer::GATEWAY_IDENTITY;
use crate::topology::COMMON;
use crate::wait::wait_until;
use std::time::Duration;

/// The name that `charon-cmd` gives its connection.
const CONNECTION: &str = "cmd";
/// The timeout for each step of a test with a VPN client, long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The adapter that runs strongSwan's `charon-cmd` as the VPN client in interoperability tests.
#[derive(Debug)]
pub(in crate::clients) struct CharonCmd;

impl Software for CharonCmd {
    fn packaged_program(&self) -> Option<&'static str> {
        Some("usr/sbin/charon-cmd")
    }

    fn configure(
        &self,
        host: &Host,
        _: &Profile,
        auth_method: AuthMethod,
        operator_files: OperatorFiles<'_>,
    ) -> Result<(), TestbedError> {
        let settings = settings_of("charon-cmd", &host.dir, &charon_config("", &host.dir));
        host.guest.write("strongswan.conf", &settings)?;
        let certificates = operator_files.certificates.dir.display();
        let [name, _] = REMOTE_USER;
        let who = match auth_method {
            AuthMethod::Certificate => format!(
                "--identity {name} --cert {certificates}/person.pem --rsa {certificates}/person.key"
            ),
            _ => format!("--identity {USER}"),
        };
        let dir = host.dir.display();
        host.guest.write("password", &format!("{PASSWORD}\n"))?;
        host.guest.write(
            "connect",
            &format!(
                "grep -q {GATEWAY_IDENTITY} /etc/hosts || echo {COMMON} {GATEWAY_IDENTITY} >> /etc/hosts
export STRONGSWAN_CONF={dir}/strongswan.conf
charon-cmd --host {GATEWAY_IDENTITY} --cert {certificates}/company.pem {who} \\
  < {dir}/password > {dir}/stdout 2>&1 &
"
            ),
        )
    }

    /// Starts `charon-cmd`, which connects immediately.
    fn connect(&self, host: &Host) -> Result<(), TestbedError> {
        host.guest.run(&format!("bash {}/connect\n", host.dir.display()))?;
        wait_until("charon-cmd's connection", TIMEOUT, || {
            Ok(self.list_sas(host).ok().filter(SaSet::is_complete).map(drop))
        })
    }

    fn disconnect(&self, host: &Host) -> Result<(), TestbedError> {
        host.guest.run("kill $(pidof charon-cmd)\n").map(drop)
    }

    fn list_sas(&self, host: &Host) -> Result<SaSet, TestbedError> {
        swanctl::list_sas(host)
    }

    fn rekey(&self, host: &Host, ike: bool) -> Result<(), TestbedError> {
        swanctl::rekey(host, CONNECTION, ike)
    }
}
