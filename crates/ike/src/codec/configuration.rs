//! Configuration payloads (RFC 7296 section 3.15).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{Cursor, Malformed, Writer};

const CFG_REQUEST: u8 = 1;
const CFG_REPLY: u8 = 2;
const INTERNAL_IP4_ADDRESS: u16 = 1;
const INTERNAL_IP4_DNS: u16 = 3;
const APPLICATION_VERSION: u16 = 7;
const INTERNAL_IP6_ADDRESS: u16 = 8;
const INTERNAL_IP6_DNS: u16 = 10;
const INTERNAL_IP4_SUBNET: u16 = 13;
const INTERNAL_IP6_SUBNET: u16 = 15;
/// The configuration attribute type for a split DNS domain (RFC 8598 section 4.1).
const INTERNAL_DNS_DOMAIN: u16 = 25;
/// The mask for the type of a configuration attribute, whose highest bit is reserved.
const TYPE_MASK: u16 = 0x7fff;
/// The maximum number of attributes in one Configuration payload. The largest known requests have
/// about a dozen.
const ATTRIBUTES_MAX: usize = 64;
/// The prefix length of a single IPv6 address.
const HOST_BITS_V6: u8 = 128;

/// The attributes that a peer requests in a CFG_REQUEST.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfigurationRequest {
    /// The inner IPv4 address that a peer requests. The unspecified address means any.
    pub(crate) v4: Option<Ipv4Addr>,
    /// The inner IPv6 address that a peer requests. The unspecified address means any.
    pub(crate) v6: Option<Ipv6Addr>,
    /// Whether the peer requests the split DNS domains.
    pub(crate) domains: bool,
    /// Whether the peer requests the gateway's application version.
    pub(crate) version: bool,
}

impl ConfigurationRequest {
    /// Parses the body of a Configuration payload. Returns `None` if it is not a CFG_REQUEST.
    pub(crate) fn parse(body: &[u8]) -> Result<Option<Self>, Malformed> {
        let mut cursor = Cursor::new(body);
        let kind = cursor.u8()?;
        cursor.take(3)?;
        let mut request = Self::default();
        let mut count = 0_usize;
        while cursor.remaining() > 0 {
            count += 1;
            if count > ATTRIBUTES_MAX {
                return Err(Malformed::TooMany);
            }
            let attribute = cursor.u16()? & TYPE_MASK;
            let length = cursor.u16()?;
            let value = cursor.take(length.into())?;
            match attribute {
                INTERNAL_IP4_ADDRESS => {
                    let wish = if value.is_empty() { [0; 4] } else { exactly(value)? };
                    request.v4.get_or_insert(wish.into());
                }
                INTERNAL_IP6_ADDRESS => {
                    // The address is followed by a prefix length, which some clients omit.
                    let wish = match value {
                        [] => [0; 16],
                        [address @ .., _] if value.len() == 17 => exactly(address)?,
                        _ => exactly(value)?,
                    };
                    request.v6.get_or_insert(wish.into());
                }
                INTERNAL_DNS_DOMAIN => request.domains = true,
                APPLICATION_VERSION => request.version = true,
                _ => {}
            }
        }
        Ok((kind == CFG_REQUEST).then_some(request))
    }

    /// Returns whether a CFG_REQUEST asks for an inner address.
    pub(crate) const fn wants_address(&self) -> bool {
        self.v4.is_some() || self.v6.is_some()
    }
}

fn exactly<const N: usize>(value: &[u8]) -> Result<[u8; N], Malformed> {
    value.try_into().map_err(|_| Malformed::Length)
}

/// A builder for the body of a CFG_REPLY.
#[derive(Debug)]
pub(crate) struct ConfigurationReply(Writer);

impl ConfigurationReply {
    pub(crate) fn new() -> Self {
        let mut writer = Writer::new();
        writer.u8(CFG_REPLY).bytes(&[0; 3]);
        Self(writer)
    }

    /// Adds an inner address for the peer to a CFG_REPLY.
    pub(crate) fn address(&mut self, address: IpAddr) {
        match address {
            IpAddr::V4(address) => self.attribute(INTERNAL_IP4_ADDRESS, &address.octets()),
            IpAddr::V6(address) => {
                let value = [&address.octets()[..], &[HOST_BITS_V6]].concat();
                self.attribute(INTERNAL_IP6_ADDRESS, &value);
            }
        }
    }

    /// Adds a DNS server that is reachable through the tunnel to a CFG_REPLY.
    pub(crate) fn dns(&mut self, server: IpAddr) {
        match server {
            IpAddr::V4(server) => self.attribute(INTERNAL_IP4_DNS, &server.octets()),
            IpAddr::V6(server) => self.attribute(INTERNAL_IP6_DNS, &server.octets()),
        }
    }

    /// Adds a subnet that is reachable through the tunnel to a CFG_REPLY.
    pub(crate) fn network(&mut self, address: IpAddr, prefix_bits: u8) {
        match address {
            IpAddr::V4(address) => {
                let mask = u32::MAX.checked_shl(32_u32.saturating_sub(prefix_bits.into()));
                let mask = mask.unwrap_or_default().to_be_bytes();
                self.attribute(INTERNAL_IP4_SUBNET, &[address.octets(), mask].concat());
            }
            IpAddr::V6(address) => {
                let value = [&address.octets()[..], &[prefix_bits]].concat();
                self.attribute(INTERNAL_IP6_SUBNET, &value);
            }
        }
    }

    /// Adds an empty APPLICATION_VERSION, as RFC 7296 section 2.20 allows. The real version would
    /// help only attackers.
    pub(crate) fn no_version(&mut self) {
        self.attribute(APPLICATION_VERSION, &[]);
    }

    /// Adds a split DNS domain, which the tunnel's DNS servers resolve.
    pub(crate) fn domain(&mut self, name: &str) {
        self.attribute(INTERNAL_DNS_DOMAIN, name.as_bytes());
    }

    fn attribute(&mut self, attribute: u16, value: &[u8]) {
        self.0.u16(attribute).u16(u16::try_from(value.len()).unwrap_or(u16::MAX)).bytes(value);
    }

    pub(crate) fn into_body(self) -> Vec<u8> {
        self.0.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANY: Option<Ipv4Addr> = Some(Ipv4Addr::UNSPECIFIED);

    #[test]
    fn cfg_requests_of_real_clients_are_parsed() {
        // Android requests addresses, DNS servers, a netmask and the version, all with empty
        // values.
        let android =
            [1, 0, 0, 0, 0, 1, 0, 0, 0, 8, 0, 0, 0, 3, 0, 0, 0, 10, 0, 0, 0, 2, 0, 0, 0, 7, 0, 0];
        let request = ConfigurationRequest::parse(&android).unwrap().unwrap();
        let any = Some(Ipv6Addr::UNSPECIFIED);
        assert_eq!(
            request,
            ConfigurationRequest { v4: ANY, v6: any, domains: false, version: true }
        );
        let again = [1, 0, 0, 0, 0, 1, 0, 4, 10, 9, 0, 7, 0, 25, 0, 0];
        let request = ConfigurationRequest::parse(&again).unwrap().unwrap();
        assert_eq!((request.v4, request.domains), (Some([10, 9, 0, 7].into()), true));
        let version_alone = [1, 0, 0, 0, 0, 7, 0, 2, b'v', b'1'];
        assert!(!ConfigurationRequest::parse(&version_alone).unwrap().unwrap().wants_address());
        assert_eq!(ConfigurationRequest::parse(&[2, 0, 0, 0]), Ok(None));
    }

    #[test]
    fn cfg_request_with_bad_lengths_or_too_many_attributes_is_rejected() {
        for (body, reason) in [
            (&[1, 0][..], Malformed::Truncated),
            (&[1, 0, 0, 0, 0, 1, 0, 4, 10], Malformed::Truncated),
            (&[1, 0, 0, 0, 0, 1, 0, 3, 10, 9, 0], Malformed::Length),
            (&[1, 0, 0, 0, 0, 8, 0, 2, 1, 1], Malformed::Length),
        ] {
            assert_eq!(ConfigurationRequest::parse(body), Err(reason), "{body:?}");
        }
        let many = [&[1, 0, 0, 0][..], &[0, 3, 0, 0].repeat(65)].concat();
        assert_eq!(ConfigurationRequest::parse(&many), Err(Malformed::TooMany));
    }

    #[test]
    fn cfg_reply_attributes_are_encoded_as_in_rfc_7296() {
        let mut reply = ConfigurationReply::new();
        reply.address([10, 9, 0, 7].into());
        reply.address("fd00::7".parse().unwrap());
        reply.network([10, 8, 0, 0].into(), 15);
        reply.network([0, 0, 0, 0].into(), 0);
        reply.no_version();
        let body = reply.into_body();
        assert_eq!(body[..12], [2, 0, 0, 0, 0, 1, 0, 4, 10, 9, 0, 7]);
        assert_eq!((body[13], body[15], body[32]), (8, 17, 128));
        assert_eq!(body[33..45], [0, 13, 0, 8, 10, 8, 0, 0, 255, 254, 0, 0]);
        assert_eq!(body[45..], [0, 13, 0, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0]);
    }
}
