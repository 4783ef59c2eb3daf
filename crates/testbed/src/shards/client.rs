//! A strongSwan client behind a NAT, which logs in with a password and gets a pool address.

use super::TIMEOUT;
use super::router::{PEERS, Router, private_address};
use crate::error::TestbedError;
use crate::namespace::Namespace;
use crate::peer::{Daemon, GATEWAY_IDENTITY, PRE_SHARED_KEY, StrongSwan};
use crate::testbed::Testbed;
use crate::topology::COMMON;
use crate::wait::wait_until;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};

/// The number of bytes that prove a TCP connection alive. They fill several full-size packets.
const EXCHANGE_BYTES: usize = 4096;

/// A client with its own host. Client N logs in as `userN`.
#[derive(Debug)]
pub struct Client {
    number: u8,
    address: Ipv4Addr,
    /// The client's and the target's ends of a TCP connection that is as old as the tunnel.
    flow: Option<[TcpStream; 2]>,
    // Drop order matters: processes must stop before their namespace is removed.
    /// The client's strongSwan daemon.
    pub swan: StrongSwan,
    pub(super) host: Namespace,
}

/// A client's tunnel, as strongSwan lists it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tunnel {
    /// The gateway's SPI of the IKE SA.
    pub ike_spi: u64,
    /// The gateway's SPI of the newest Child SA.
    pub esp_spi: u32,
    /// The client's pool address.
    pub address: Ipv4Addr,
}

impl Tunnel {
    /// Returns the shard that the IKE SPI names in its top five bits.
    pub fn shard(self) -> u8 {
        (self.ike_spi >> 59) as u8
    }

    /// Returns whether the tunnel still has the IKE SA and the pool address of `earlier`. The Child
    /// SA may differ: strongSwan's user-space ESP rekeys it after MOBIKE.
    pub fn continues(self, earlier: Self) -> bool {
        (self.ike_spi, self.address) == (earlier.ike_spi, earlier.address)
    }

    fn parse(list: &str) -> Option<Self> {
        let (_, ike) = list.split_once("ESTABLISHED")?;
        let (_, child) = ike.rsplit_once("INSTALLED")?;
        // A star marks the client's own SPI, which is the responder's after the gateway's rekey.
        let ike_spi = ike
            .split_whitespace()
            .find_map(|word| word.strip_suffix("_r").or(word.strip_suffix("_i")))?;
        let (esp_spi, _) = child.split_once(" out ")?.1.split_once(',')?;
        let (address, _) = child.split_once(" local ")?.1.split_once('/')?;
        Some(Self {
            ike_spi: u64::from_str_radix(ike_spi, 16).ok()?,
            esp_spi: u32::from_str_radix(esp_spi, 16).ok()?,
            address: address.trim().parse().ok()?,
        })
    }
}

impl Client {
    pub(super) fn start(testbed: &Testbed, number: u8) -> Result<Self, TestbedError> {
        let (name, address) = (format!("user{number}"), private_address(10 + number));
        let mac = [0x02, 0x68, 0x66, 0x07, 1, number];
        let host = testbed.topology.join(PEERS, &name, &name, address, mac)?;
        host.ip_batch(&format!("route add default via {}\n", private_address(1)))?;
        // Without this setting, removing the host's first address would also remove the second.
        host.run(&["sysctl", "-qw", "net.ipv4.conf.all.promote_secondaries=1"])?;
        let daemon = Daemon {
            plugins: "eap-identity eap-mschapv2 gcrypt".to_owned(),
            settings: "retransmit_timeout = 0.5\nretransmit_tries = 8".to_owned(),
            ..Daemon::default()
        };
        let swan =
            StrongSwan::start_with(&host, &testbed.dir(&name), &configuration(&name), &daemon)?;
        Ok(Self { number, address, flow: None, swan, host })
    }

    /// Establishes the tunnel, and opens the long-lived TCP connection through it.
    ///
    /// # Errors
    /// Fails if the negotiation fails or the tunnel carries no traffic.
    pub fn connect(&mut self, testbed: &Testbed) -> Result<(), TestbedError> {
        self.swan.initiate()?;
        self.flow = Some(self.open_flow(testbed)?);
        Ok(())
    }

    /// Opens a TCP connection to the target, and returns the client's end and the target's end.
    pub(super) fn open_flow(&self, testbed: &Testbed) -> Result<[TcpStream; 2], TestbedError> {
        let listener = within(testbed.topology.target(1)?, || TcpListener::bind((COMMON, 0)))?;
        within(&self.host, move || {
            let ends =
                [TcpStream::connect_timeout(&listener.local_addr()?, TIMEOUT)?, accept(&listener)?];
            for end in &ends {
                end.set_nodelay(true)?;
                end.set_read_timeout(Some(TIMEOUT))?;
            }
            Ok(ends)
        })
    }

    /// Sends data in both directions over the long-lived TCP connection.
    ///
    /// # Errors
    /// Fails if the connection was reset or carries no data.
    pub fn exchange(&self) -> Result<(), TestbedError> {
        let exchange = || -> io::Result<()> {
            let [client, target] = self.flow.as_ref().ok_or(io::ErrorKind::NotConnected)?;
            for (mut from, mut to) in [(client, target), (target, client)] {
                from.write_all(&[0; EXCHANGE_BYTES])?;
                to.read_exact(&mut [0; EXCHANGE_BYTES])?;
            }
            Ok(())
        };
        exchange().map_err(|e| {
            TestbedError::io(format!("use the TCP connection of client {}", self.number), e)
        })
    }

    /// Returns the client's tunnel, after waiting for a rekey that is in progress.
    ///
    /// # Errors
    /// Fails if the client has no tunnel.
    pub fn tunnel(&self) -> Result<Tunnel, TestbedError> {
        let what = format!("the SAs of client {}", self.number);
        wait_until(&what, TIMEOUT, || Ok(Tunnel::parse(&self.swan.list()?)))
    }

    /// Makes the NAT use a new public address, which an ECMP route leads to `shard`. The client
    /// notices the change at its next DPD check.
    ///
    /// # Errors
    /// Fails if the NAT's rules cannot be changed.
    pub fn change_nat_address(
        &mut self,
        router: &mut Router,
        shard: u8,
    ) -> Result<(), TestbedError> {
        router.translate(self.number, self.address, shard)
    }

    /// Changes the client's own address, which triggers MOBIKE. The client also gets a new public
    /// address, which an ECMP route leads to `shard`.
    ///
    /// # Errors
    /// Fails if the addresses cannot be changed.
    pub fn roam(&mut self, router: &mut Router, shard: u8) -> Result<(), TestbedError> {
        let (old, new) = (self.address, Ipv4Addr::from_bits(self.address.to_bits() ^ 0x80));
        self.address = new;
        self.change_nat_address(router, shard)?;
        self.host
            .ip_batch(&format!("addr add {new}/24 dev {PEERS}\naddr del {old}/24 dev {PEERS}\n"))
    }
}

/// Accepts one connection, with a timeout in case the handshake's last segment never arrives.
fn accept(listener: &TcpListener) -> io::Result<TcpStream> {
    use rustix::net::sockopt::{Timeout, set_socket_timeout};
    set_socket_timeout(listener, Timeout::Recv, Some(TIMEOUT))?;
    Ok(listener.accept()?.0)
}

/// Opens sockets in `host`. They stay in that namespace, whichever thread uses them.
fn within<T: Send + 'static>(
    host: &Namespace,
    open: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, TestbedError> {
    let joined = host.spawn("sockets", open)?.join();
    let opened = joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic)).flatten();
    opened.map_err(|e| TestbedError::io(format!("open a TCP connection in {}", host.name()), e))
}

fn configuration(user: &str) -> String {
    format!(
        "connections {{
  home {{
    version = 2
    remote_addrs = {COMMON}
    vips = 0.0.0.0
    dpd_delay = 1s
    local {{
      auth = eap-mschapv2
      id = {user}
    }}
    remote {{
      auth = psk
      id = {GATEWAY_IDENTITY}
    }}
    children {{
      home {{
        remote_ts = {COMMON}/32
      }}
    }}
  }}
}}
secrets {{
  ike-home {{
    secret = \"{PRE_SHARED_KEY}\"
  }}
  eap-home {{
    secret = \"{PRE_SHARED_KEY}\"
  }}
}}
"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_spis_are_read_from_swanctl_whichever_side_initiated_the_ike_sa() {
        for spis in
            ["41dffa6f25dfc9d1_i* 10ebcc48072881a1_r", "10ebcc48072881a1_i 41dffa6f25dfc9d1_r*"]
        {
            let list = format!(
                "home: #1, ESTABLISHED, IKEv2, {spis}
  local  'user1' @ 172.16.0.11[4500] [10.77.2.14]
  home: #1, reqid 1, DELETED, TUNNEL-in-UDP, ESP:AES_GCM_16-256
    out 12640ec8,      0 bytes,     0 packets
  home: #2, reqid 1, INSTALLED, TUNNEL-in-UDP, ESP:AES_GCM_16-256
    in  df16b703,      0 bytes,     0 packets
    out 15d8ffc6,      0 bytes,     0 packets
    local  10.77.2.14/32"
            );
            let tunnel = Tunnel::parse(&list).expect("a tunnel");
            assert_eq!((tunnel.shard(), tunnel.esp_spi), (2, 0x15d8_ffc6));
            assert_eq!(tunnel.address, Ipv4Addr::new(10, 77, 2, 14));
        }
    }
}
