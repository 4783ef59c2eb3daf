//! The places at which the gateway initiates a connection: IP addresses and DNS names.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// The maximum lengths of a DNS name and of one label, in bytes (RFC 1035 section 2.3.4).
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// One entry of a connection's `remote_addresses`.
#[derive(Clone, PartialEq, Eq)]
pub enum PeerAddress {
    /// An IKE peer that is configured by a fixed IP address.
    Ip(IpAddr),
    /// An IKE peer's DNS name, which the caller resolves before each attempt to connect.
    Name(String),
}

/// The error for a text that is neither an IP address nor a DNS name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the text is neither an IP address nor a DNS name")]
pub struct ParsePeerAddressError;

impl PeerAddress {
    /// Returns the IKE peer's IP address, or `None` if the peer is configured by a DNS name.
    #[must_use]
    pub const fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Ip(address) => Some(*address),
            Self::Name(_) => None,
        }
    }
}

impl From<IpAddr> for PeerAddress {
    fn from(address: IpAddr) -> Self {
        Self::Ip(address)
    }
}

impl FromStr for PeerAddress {
    type Err = ParsePeerAddressError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if let Ok(address) = text.parse() {
            return Ok(Self::Ip(address));
        }
        let name = text.strip_suffix('.').unwrap_or(text);
        let is_label = |label: &str| {
            (1..=LABEL_BYTES_MAX).contains(&label.len())
                && !label.starts_with('-')
                && !label.ends_with('-')
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        // The system's resolver would read a mistyped address such as `10.1` as a number.
        let last = name.rsplit('.').next().unwrap_or_default();
        let is_name = name.len() <= NAME_BYTES_MAX
            && name.split('.').all(is_label)
            && last.starts_with(|first: char| first.is_ascii_alphabetic());
        is_name.then(|| Self::Name(text.to_owned())).ok_or(ParsePeerAddressError)
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => fmt::Display::fmt(address, f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// Formats a peer's IP address exactly as the releases without DNS names did, because members
/// compare their connections by a digest of the `Debug` output.
impl fmt::Debug for PeerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_address_is_an_ip_address_or_a_well_formed_dns_name() {
        for name in ["vpn.partner.example", "vpn.partner.example.", "sun", "1.a-b_c.example"] {
            assert_eq!(name.parse(), Ok(PeerAddress::Name(name.to_owned())));
        }
        let (label, long) = ("a".repeat(64), "a.".repeat(127) + "a");
        let bad = ["", ".", "10.1", "203.0.113.256", "0x7f000001", "a..b", "-a.b", "a b", "a:500"];
        for text in bad.into_iter().chain(["%any", "ä.example", label.as_str(), long.as_str()]) {
            assert_eq!(text.parse::<PeerAddress>(), Err(ParsePeerAddressError), "{text}");
        }
    }

    #[test]
    fn peer_ip_address_has_the_same_debug_output_as_ipaddr_so_that_digests_stay_stable() {
        let texts = ["203.0.113.9", "2001:db8::9"];
        let before = texts.map(|text| text.parse::<IpAddr>().unwrap());
        let now = texts.map(|text| text.parse::<PeerAddress>().unwrap());
        assert_eq!(format!("{now:?}"), format!("{before:?}"));
    }
}
