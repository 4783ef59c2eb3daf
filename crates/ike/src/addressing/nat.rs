//! NAT detection (RFC 7296 section 2.23).

use std::net::{IpAddr, SocketAddr};

use sha1::{Digest, Sha1};

use crate::codec::{NotifyType, Payloads};

/// Returns the 4 or 16 bytes of an address, for hashing.
pub(crate) fn address_bytes(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Computes the hash in a NAT_DETECTION payload from the SPIs (in header order), the address and
/// the port.
pub(crate) fn nat_hash(spi_i: u64, spi_r: u64, address: IpAddr, port: u16) -> Vec<u8> {
    let mut hash = Sha1::new();
    hash.update(spi_i.to_be_bytes());
    hash.update(spi_r.to_be_bytes());
    hash.update(address_bytes(address));
    hash.update(port.to_be_bytes());
    hash.finalize().to_vec()
}

/// The result of NAT detection. A peer may also fake a NAT to force UDP encapsulation of ESP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Nat {
    /// Whether the gateway appears to be behind a NAT.
    pub(crate) local: bool,
    /// Whether the peer appears to be behind a NAT.
    pub(crate) remote: bool,
}

impl Nat {
    /// Checks the NAT_DETECTION payloads of a message that was sent from `remote` to `local`.
    pub(crate) fn detect(
        contents: &Payloads<'_>,
        spi_i: u64,
        spi_r: u64,
        local: SocketAddr,
        remote: SocketAddr,
    ) -> Self {
        let differs = |kind: NotifyType, address: SocketAddr| {
            let expected = nat_hash(spi_i, spi_r, address.ip(), address.port());
            let mut hashes =
                contents.notifies.iter().filter(|notify| notify.kind == kind).peekable();
            hashes.peek().is_some() && hashes.all(|notify| notify.data != expected)
        };
        Self {
            local: differs(NotifyType::NAT_DETECTION_DESTINATION_IP, local),
            remote: differs(NotifyType::NAT_DETECTION_SOURCE_IP, remote),
        }
    }

    /// Returns whether either side is behind a NAT, so that ESP must be encapsulated in UDP.
    pub(crate) const fn any(self) -> bool {
        self.local || self.remote
    }
}
