//! Additional strongSwan clients, each with its own host, identity, addresses and connection.
//! Client 1 is the testbed's default client.

use crate::error::TestbedError;
use crate::namespace::Namespace;
use crate::peer::{CLIENT_IDENTITY, Connection, Daemon, PRE_SHARED_KEY, StrongSwan};
use crate::testbed::Testbed;
use crate::topology::{CLIENT_INNER, CLIENT_OUTER};
use std::fmt::Write;
use std::net::Ipv4Addr;

/// Returns the IKE identity of the testbed's VPN client `number`.
pub fn identity(number: u8) -> String {
    if number == 1 { CLIENT_IDENTITY.to_owned() } else { format!("{number}.{CLIENT_IDENTITY}") }
}

/// Returns a client's address inside the tunnel.
pub const fn inner(number: u8) -> Ipv4Addr {
    later(CLIENT_INNER, number)
}

/// Returns a client's address on the outside network.
pub const fn outer(number: u8) -> Ipv4Addr {
    later(CLIENT_OUTER, number)
}

const fn later(first: Ipv4Addr, number: u8) -> Ipv4Addr {
    let [a, b, c, d] = first.octets();
    Ipv4Addr::new(a, b, c, d + number - 1)
}

/// Returns a client's pre-shared key.
pub fn key(number: u8) -> String {
    if number == 1 {
        PRE_SHARED_KEY.to_owned()
    } else {
        format!("{PRE_SHARED_KEY}, of client {number}")
    }
}

/// Returns the device at the bridge end of a client's link.
pub fn far_end(number: u8) -> String {
    if number == 1 { "client-out".to_owned() } else { format!("client{number}-out") }
}

/// Returns the members' `[[connection]]` tables for clients 2 to `last`, to be appended to the
/// first client's table. `settings` is added to each table.
pub fn connection_tables(last: u8, settings: &str) -> String {
    let mut text = String::new();
    for number in 2..=last {
        let (identity, inner, key) = (identity(number), inner(number), key(number));
        let _ = write!(
            text,
            "\n[[connection]]\nname = \"client{number}\"\nremote_id = \"{identity}\"\n\
             psk = \"{key}\"\nremote_ts = [\"{inner}/32\"]\n{settings}\n"
        );
    }
    text
}

/// Attaches the host of client `number` to the outside network.
///
/// # Errors
/// Fails if the namespace or link cannot be created.
pub fn join(testbed: &Testbed, number: u8) -> Result<Namespace, TestbedError> {
    let mac = [0x02, 0x68, 0x66, 0x02, number, 0x01];
    let host = testbed.topology.join_outside(&format!("client{number}"), outer(number), mac)?;
    host.ip_batch(&format!("addr add {}/32 dev lo\n", inner(number)))?;
    Ok(host)
}

/// An additional strongSwan test client that runs in its own network namespace.
#[derive(Debug)]
pub struct Peer {
    /// The number that identifies an additional test client. The numbers start at 2, after the
    /// default client.
    pub number: u8,
    // Drop order matters: processes must stop before their namespace is removed.
    /// The client's strongSwan daemon.
    pub swan: StrongSwan,
    /// The network namespace in which an additional test client runs.
    pub host: Namespace,
}

impl Peer {
    /// Starts client `number` with the settings in `connection` and `daemon`, without connecting.
    /// The client gets its own identity and address, and its own key unless `connection` has a
    /// non-default key.
    ///
    /// # Errors
    /// Fails if the host cannot be created or strongSwan does not start.
    pub fn start(
        testbed: &Testbed,
        number: u8,
        connection: &Connection,
        daemon: &Daemon,
    ) -> Result<Self, TestbedError> {
        let host = join(testbed, number)?;
        let mut connection =
            Connection { identity: identity(number), inner: inner(number), ..connection.clone() };
        if connection.pre_shared_key == PRE_SHARED_KEY {
            connection.pre_shared_key = key(number);
        }
        let dir = testbed.dir(&format!("client{number}"));
        let swan = StrongSwan::start_client_with(&host, &dir, &connection, daemon)?;
        Ok(Self { number, swan, host })
    }

    /// Sets the client's link to the outside network up or down.
    ///
    /// # Errors
    /// Fails if the link state cannot be changed.
    pub fn plug(&self, plugged: bool) -> Result<(), TestbedError> {
        let state = if plugged { "up" } else { "down" };
        self.host.ip_batch(&format!("link set outside {state}\n"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn testbed_configures_a_separate_connection_for_each_additional_client() {
        let tables = connection_tables(3, "liveness_s = 0");
        assert_eq!(tables.matches("[[connection]]").count(), 2);
        assert!(tables.contains("remote_ts = [\"10.77.0.12/32\"]\nliveness_s = 0\n"), "{tables}");
        assert_eq!((inner(1), outer(2)), (CLIENT_INNER, Ipv4Addr::new(198, 51, 100, 11)));
    }
}
