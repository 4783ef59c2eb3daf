//! The RADIUS server of the gateway's `radius` connection: FreeRADIUS on the management network.

use crate::error::TestbedError;
use crate::process::Process;
use crate::testbed::Testbed;
use crate::topology::{management_address, target_management_address};
use crate::wait::wait_until;
use std::ffi::OsStr;
use std::fs;
use std::net::Ipv4Addr;

/// The number of the target on whose host the test RADIUS server runs. Unlike the members, targets
/// are never killed.
const HOST: u8 = 1;
pub(super) const ADDRESS: Ipv4Addr = target_management_address(HOST);
pub(super) const SECRET: &str = "of-the-test";
/// The template of the FreeRADIUS configuration, written for the loopback address. The only
/// password that it accepts differs from that of the gateway's locally configured user, so a test
/// case fails if the gateway wrongly relays that user's login to RADIUS.
const TEMPLATE: &str = include_str!("../../../eap/tests/radiusd.conf");

/// Starts the FreeRADIUS test server and waits until the server takes requests.
pub(super) fn start(testbed: &Testbed) -> Result<Process, TestbedError> {
    let dir = testbed.dir("radius");
    let [config, log] = ["radiusd.conf", "log"].map(|name| dir.join(name));
    let text = TEMPLATE
        .replace("127.0.0.0/8", &format!("{}/24", management_address(0)))
        .replace("127.0.0.1", &ADDRESS.to_string())
        .replace("ACCESS", "1812")
        .replace("ACCOUNTING", "1813");
    fs::create_dir_all(&dir)
        .and_then(|()| fs::write(&config, text))
        .map_err(|e| TestbedError::file("write", &config, e))?;
    let mut command =
        ["/usr/sbin/freeradius", "-X", "-n", "radiusd", "-d"].map(OsStr::new).to_vec();
    command.push(dir.as_os_str());
    let mut server =
        Process::start(testbed.topology.target(HOST)?, "freeradius", &log, &[], &command)?;
    wait_until("the RADIUS server", super::TIMEOUT, || {
        server.expect_running()?;
        let text = fs::read_to_string(&log).unwrap_or_default();
        Ok(text.contains("Ready to process requests").then_some(()))
    })?;
    Ok(server)
}
