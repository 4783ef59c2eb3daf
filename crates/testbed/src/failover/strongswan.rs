//! The IPsec baselines: two strongSwan gateways and a strongSwan client. Either the client detects
//! the failure with DPD, or the gateways synchronise their SAs with the `ha` plugin.
//!
//! The benchmark itself moves the shared address, immediately and without ARP, so the measured
//! outage is due to IKE and ESP alone.

use super::baseline::{BaselineSystem, recover};
use super::lab::{Lab, SHARED, Side};
use super::results::Measurement;
use crate::error::TestbedError;
use crate::peer::{Daemon, PRE_SHARED_KEY, StrongSwan};
use crate::probe::Prober;
use crate::time::Timestamp;
use crate::topology::ECHO_PORT;
use crate::wait::{sleep_for, wait_until};
use crate::web::Echo;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The IP address of the service behind both strongSwan gateways in the failover benchmark.
const SERVICE: Ipv4Addr = Ipv4Addr::new(10, 79, 2, 1);
/// The time for which traffic runs through the strongSwan gateways before each injected failure.
const TRAFFIC: Duration = Duration::from_secs(3);
/// The timeout for strongSwan's `ha` plugin to log whether its gateway is active or passive. The
/// first gateway to start waits for the other gateway before it becomes active.
const ROLE_TIMEOUT: Duration = Duration::from_secs(15);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of replies to the client's probes after which its strongSwan tunnel counts as
/// working.
const WORKING_ANSWERS: u64 = 100;

/// The method by which a pair of strongSwan gateways fails over: DPD or the `ha` plugin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailoverMethod {
    /// The client detects the gateway's failure with DPD and negotiates a new tunnel.
    DeadPeerDetection,
    /// The strongSwan gateways share SAs through the `ha` plugin, with a 100 ms heartbeat and a 300
    /// ms timeout.
    HaPlugin,
}

/// The failover benchmark's strongSwan setup: two gateways, a client, and a prober that uses the
/// client's tunnel.
#[derive(Debug)]
pub(crate) struct Gateways {
    method: FailoverMethod,
    prober: Option<Prober>,
    // Drop order matters: processes must stop before their namespaces are removed.
    client: Option<StrongSwan>,
    a: Option<StrongSwan>,
    b: Option<StrongSwan>,
    _echoes: [Echo; 2],
    lab: Lab,
    dir: PathBuf,
    active: Side,
}

impl Gateways {
    /// Builds the test network for the two strongSwan gateways. The gateways and the client start
    /// with the first measurement.
    pub(crate) fn build(method: FailoverMethod, dir: &Path) -> Result<Self, TestbedError> {
        let lab = Lab::build()?;
        let echo = |side| {
            let gateway = lab.gateway(side);
            // Both gateways have the address. The client's neighbour entry selects which one gets
            // the packets.
            gateway.run(&["sysctl", "-q", "-w", "net.ipv4.conf.all.arp_ignore=8"])?;
            gateway.ip_batch(&format!(
                "addr add {SHARED}/32 dev eth0\nlink add service type bridge\n\
                 link set service up\naddr add {SERVICE}/24 dev service\n"
            ))?;
            for (other, mac) in side.neighbours() {
                gateway.ip_batch(&format!(
                    "neigh replace {other} lladdr {mac} nud permanent dev eth0\n"
                ))?;
            }
            Echo::start(gateway, SocketAddrV4::new(SERVICE, ECHO_PORT))
        };
        let echoes = [echo(Side::A)?, echo(Side::B)?];
        for (other, mac) in Side::BOTH.map(|side| (side.address(), side.mac())) {
            let entry = format!("neigh replace {other} lladdr {mac} nud permanent dev eth0\n");
            lab.client.ip_batch(&entry)?;
        }
        Ok(Self {
            method,
            prober: None,
            client: None,
            a: None,
            b: None,
            _echoes: echoes,
            lab,
            dir: dir.to_owned(),
            active: Side::A,
        })
    }

    fn start_gateway(&mut self, side: Side) -> Result<(), TestbedError> {
        let dir = self.dir.join(side.name());
        let daemon = match self.method {
            FailoverMethod::DeadPeerDetection => Daemon::default(),
            FailoverMethod::HaPlugin => ha_plugin(side),
        };
        let gateway = self.lab.gateway(side);
        let started = StrongSwan::start_with(gateway, &dir, &gateway_configuration(), &daemon)?;
        *self.slot(side) = Some(started);
        Ok(())
    }

    fn slot(&mut self, side: Side) -> &mut Option<StrongSwan> {
        match side {
            Side::A => &mut self.a,
            Side::B => &mut self.b,
        }
    }

    fn start_client(&mut self) -> Result<(), TestbedError> {
        let daemon = Daemon {
            settings: "retransmit_timeout = 0.5\n  retransmit_base = 1\n  retransmit_tries = 2"
                .to_owned(),
            ..Daemon::default()
        };
        let (dir, text) = (self.dir.join("client"), client_configuration());
        let client = StrongSwan::start_with(&self.lab.client, &dir, &text, &daemon)?;
        client.swanctl(&["--initiate", "--child", "rival", "--timeout", "20"])?;
        self.client = Some(client);
        let server = SocketAddrV4::new(SERVICE, ECHO_PORT);
        self.prober = Some(Prober::start(&self.lab.client, server)?);
        self.wait_until_working()
    }

    fn wait_until_working(&self) -> Result<(), TestbedError> {
        let answered = || self.prober.as_ref().map_or(0, Prober::answered);
        let before = answered();
        wait_until("traffic through the rival's tunnel", SETTLE_TIMEOUT, || {
            Ok((answered() > before + WORKING_ANSWERS).then_some(()))
        })
    }

    /// Restarts the two strongSwan gateways and their client, because the outage with strongSwan's
    /// `ha` plugin depends on the traffic before the failure.
    fn start_pair(&mut self) -> Result<(), TestbedError> {
        self.prober = None;
        (self.client, self.a, self.b) = (None, None, None);
        self.active = Side::A;
        self.lab.point_client_at(Side::A)?;
        self.start_gateway(Side::A)?;
        if self.method == FailoverMethod::HaPlugin {
            self.wait_for_log(Side::A, "activating")?;
        }
        self.start_gateway(Side::B)?;
        if self.method == FailoverMethod::HaPlugin {
            self.wait_for_log(Side::B, "deactivated")?;
            sleep_for(Duration::from_secs(1))?;
        }
        self.start_client()
    }

    fn wait_for_log(&mut self, side: Side, word: &str) -> Result<(), TestbedError> {
        let slot = self.slot(side);
        let words = || slot.as_ref().map(|swan| swan.log_tail(200)).unwrap_or_default();
        let logged = wait_until("the ha plugin's role", ROLE_TIMEOUT, || {
            Ok(words().contains(word).then_some(()))
        });
        // The plugin's log messages differ between releases, so a timeout is acceptable: it has had
        // enough time.
        if let Err(TestbedError::Timeout { .. }) = logged { Ok(()) } else { logged }
    }

    fn kill_active(&mut self) -> Result<Timestamp, TestbedError> {
        let (active, next) = (self.active, self.active.other());
        let at = Timestamp::now();
        if let Some(gateway) = self.slot(active) {
            gateway.kill_now();
        }
        self.lab.unplug(active)?;
        self.lab.point_client_at(next)?;
        self.active = next;
        Ok(at)
    }
}

impl BaselineSystem for Gateways {
    fn measure(&mut self) -> Result<Measurement, TestbedError> {
        if self.client.is_none() || self.method == FailoverMethod::HaPlugin {
            self.start_pair()?;
        }
        sleep_for(TRAFFIC)?;
        let killed = self.active;
        let at = self.kill_active()?;
        let prober = self.prober.as_ref().ok_or(TestbedError::Interrupted)?;
        let measured = recover(prober, at)?;
        *self.slot(killed) = None;
        self.lab.plug(killed)?;
        match self.method {
            FailoverMethod::DeadPeerDetection => self.start_gateway(killed)?,
            // Stop everything between measurements.
            FailoverMethod::HaPlugin => {
                self.prober = None;
                (self.client, self.a, self.b) = (None, None, None);
            }
        }
        Ok(measured)
    }
}

fn ha_plugin(side: Side) -> Daemon {
    let (local, remote) = (side.address(), side.other().address());
    Daemon {
        plugins: "ha".to_owned(),
        settings: String::new(),
        system: None,
        plugin_settings: format!(
            "ha {{
      local = {local}
      remote = {remote}
      segment_count = 1
      monitor = yes
      resync = yes
      fifo_interface = no
      heartbeat_delay = 100
      heartbeat_timeout = 300
      pools {{
        rival = 10.79.100.0/24
      }}
    }}"
        ),
    }
}

fn gateway_configuration() -> String {
    format!(
        "connections {{
  rival {{
    version = 2
    local_addrs = %any
    pools = rival
    encap = yes
    unique = replace
    local {{
      auth = psk
      id = gateway
    }}
    remote {{
      auth = psk
      id = %any
    }}
    children {{
      rival {{
        local_ts = 10.79.2.0/24
        esp_proposals = aes128gcm16
      }}
    }}
  }}
}}
pools {{
  rival {{
    addrs = 10.79.100.0/24
  }}
}}
secrets {{
  ike-rival {{
    secret = \"{PRE_SHARED_KEY}\"
  }}
}}
"
    )
}

fn client_configuration() -> String {
    format!(
        "connections {{
  rival {{
    version = 2
    remote_addrs = {SHARED}
    vips = 0.0.0.0
    encap = yes
    keyingtries = 0
    dpd_delay = 1s
    local {{
      auth = psk
      id = client
    }}
    remote {{
      auth = psk
      id = gateway
    }}
    children {{
      rival {{
        remote_ts = 10.79.2.0/24
        esp_proposals = aes128gcm16
        dpd_action = restart
        close_action = start
      }}
    }}
  }}
}}
secrets {{
  ike-rival {{
    secret = \"{PRE_SHARED_KEY}\"
  }}
}}
"
    )
}
