//! The baseline that moves only an IP address: two keepalived routers with the fastest VRRP timing,
//! without SAs or a quorum.

use super::baseline::{BaselineSystem, recover};
use super::lab::{Lab, SHARED, Side};
use super::results::Measurement;
use crate::error::TestbedError;
use crate::probe::Prober;
use crate::process::{Process, run};
use crate::time::Timestamp;
use crate::topology::ECHO_PORT;
use crate::wait::{sleep_for, wait_until};
use crate::web::Echo;
use std::fs;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The smallest advertisement interval that keepalived accepts.
const ADVERT_S: &str = "0.01";
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before the active keepalived router is killed, and after the killed router is
/// restarted.
const PAUSE: Duration = Duration::from_millis(700);

/// Two keepalived routers and a prober for their shared address.
#[derive(Debug)]
pub(crate) struct Keepalived {
    prober: Prober,
    // Drop order matters: processes must stop before their namespaces are removed.
    a: Option<Process>,
    b: Option<Process>,
    _echoes: [Echo; 2],
    lab: Lab,
    dir: PathBuf,
}

impl Keepalived {
    pub(crate) fn start(dir: &Path) -> Result<Self, TestbedError> {
        fs::create_dir_all(dir).map_err(|e| TestbedError::file("create", dir, e))?;
        let lab = Lab::build()?;
        let address = SocketAddrV4::new(SHARED, ECHO_PORT);
        let echo = |side| {
            // Let the echo server bind the address even while the other router holds it.
            let gateway = lab.gateway(side);
            gateway.run(&["sysctl", "-q", "-w", "net.ipv4.ip_nonlocal_bind=1"])?;
            Echo::start(gateway, address)
        };
        let echoes = [echo(Side::A)?, echo(Side::B)?];
        let prober = Prober::start(&lab.client, address)?;
        let mut baseline =
            Self { prober, a: None, b: None, _echoes: echoes, lab, dir: dir.to_owned() };
        baseline.start_router(Side::A)?;
        baseline.start_router(Side::B)?;
        baseline.wait_for_master()?;
        Ok(baseline)
    }

    fn start_router(&mut self, side: Side) -> Result<(), TestbedError> {
        let name = side.name();
        let file = |kind: &str| self.dir.join(format!("{name}.{kind}"));
        // PID files of a previous daemon would look like a running daemon.
        for kind in ["pid", "vpid"] {
            let _ = fs::remove_file(file(kind));
        }
        let configuration = file("conf");
        fs::write(&configuration, self.configuration(side))
            .map_err(|e| TestbedError::file("write", &configuration, e))?;
        let (pid, vrrp_pid) = (file("pid"), file("vpid"));
        let command: [&std::ffi::OsStr; 10] = [
            "keepalived".as_ref(),
            "-n".as_ref(),
            "-l".as_ref(),
            "-P".as_ref(),
            "-f".as_ref(),
            configuration.as_ref(),
            "-p".as_ref(),
            pid.as_ref(),
            "-r".as_ref(),
            vrrp_pid.as_ref(),
        ];
        let gateway = self.lab.gateway(side);
        let process = Process::start(gateway, "keepalived", &file("log"), &[], &command)?;
        *self.router(side) = Some(process);
        Ok(())
    }

    fn configuration(&self, side: Side) -> String {
        let (name, priority) = (side.name(), if side == Side::A { 150 } else { 100 });
        format!(
            "global_defs {{
  vrrp_version 3
  router_id {name}
}}
vrrp_instance rival {{
  interface eth0
  state BACKUP
  nopreempt
  virtual_router_id 51
  priority {priority}
  advert_int {ADVERT_S}
  virtual_ipaddress {{
    {SHARED}/24
  }}
}}
"
        )
    }

    fn router(&mut self, side: Side) -> &mut Option<Process> {
        match side {
            Side::A => &mut self.a,
            Side::B => &mut self.b,
        }
    }

    fn has_address(&self, side: Side) -> Result<bool, TestbedError> {
        let gateway = self.lab.gateway(side).name();
        let shown = run("ip", &["-n", gateway, "-4", "addr", "show", "dev", "eth0"])?;
        Ok(shown.contains(&format!("{SHARED}/")))
    }

    fn wait_for_master(&mut self) -> Result<Side, TestbedError> {
        wait_until("one keepalived master", SETTLE_TIMEOUT, || {
            for process in [&mut self.a, &mut self.b].into_iter().flatten() {
                process.expect_running()?;
            }
            let [a, b] = [self.has_address(Side::A)?, self.has_address(Side::B)?];
            Ok(match (a, b) {
                (true, false) => Some(Side::A),
                (false, true) => Some(Side::B),
                _ => None,
            })
        })
    }

    /// Simulates a power failure of a keepalived router. The link goes down first, so that the
    /// dying process cannot release the virtual IP address gracefully.
    fn power_off(&mut self, side: Side) -> Result<Timestamp, TestbedError> {
        let file = self.dir.join(format!("{}.vpid", side.name()));
        let child = fs::read_to_string(&file).map_err(|e| TestbedError::file("read", &file, e))?;
        let at = Timestamp::now();
        self.lab.unplug(side)?;
        // Kill the child first: killing the parent would make the child exit gracefully. The child
        // may already be gone.
        let _ = run("kill", &["-KILL", child.trim()]);
        *self.router(side) = None;
        Ok(at)
    }
}

impl BaselineSystem for Keepalived {
    fn measure(&mut self) -> Result<Measurement, TestbedError> {
        let master = self.wait_for_master()?;
        sleep_for(PAUSE)?;
        let at = self.power_off(master)?;
        let measured = recover(&self.prober, at)?;
        let gateway = self.lab.gateway(master);
        // A host that lost power would no longer have the address.
        let _ = gateway.ip_batch(&format!("addr del {SHARED}/24 dev eth0\n"));
        self.lab.plug(master)?;
        self.start_router(master)?;
        sleep_for(PAUSE)?;
        self.wait_for_master()?;
        Ok(measured)
    }
}
