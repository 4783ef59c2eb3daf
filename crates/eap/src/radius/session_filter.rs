//! The attributes by which a Disconnect-Request selects sessions (RFC 5176 section 3).

use holdfast_api::quoted;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use super::disconnect::ErrorCause;
use super::packet::{
    ACCT_SESSION_ID, CALLING_STATION_ID, FRAMED_INTERFACE_ID, FRAMED_IP_ADDRESS,
    FRAMED_IPV6_ADDRESS, FRAMED_IPV6_PREFIX, USER_NAME, attribute,
};
use crate::UserName;
use crate::codec::Reader;

/// The types of the RADIUS attributes that identify a session in a Disconnect-Request.
pub(super) const SESSION_ATTRIBUTES: [u8; 7] = [
    USER_NAME,
    ACCT_SESSION_ID,
    CALLING_STATION_ID,
    FRAMED_IP_ADDRESS,
    FRAMED_IPV6_ADDRESS,
    FRAMED_IPV6_PREFIX,
    FRAMED_INTERFACE_ID,
];

/// The maximum number of attributes by which a RADIUS Disconnect-Request may select sessions. Each
/// is compared with every session, and a server has no reason to repeat one.
const TERMS_MAX: usize = 8;

/// The facts about a user's session that a [`SessionFilter`] is compared with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session<'a> {
    /// The number whose hexadecimal form is the Acct-Session-Id.
    pub id: u64,
    /// The user's name in accounting messages.
    pub name: UserName,
    /// The Windows domain of names that have none, in lower case.
    pub default_domain: Option<&'a str>,
    /// The user's current outer address.
    pub peer: IpAddr,
    /// The user's outer address at the login, if it was recorded.
    pub login_peer: Option<IpAddr>,
    /// The inner addresses that the VPN user got from an address pool.
    pub addresses: &'a [IpAddr],
}

/// The RADIUS attributes by which a Disconnect-Request selects sessions. There is at least one, and
/// a session must match all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionFilter {
    terms: Vec<Term>,
    attributes: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Term {
    UserName(UserName),
    SessionId(u64),
    CallingStation(IpAddr),
    Address(IpAddr),
    /// An IPv6 prefix with a length from 1 to 128.
    Prefix(Ipv6Addr, u8),
    InterfaceId([u8; 8]),
}

impl SessionFilter {
    /// Parses a sequence of RADIUS attributes that identify a session.
    ///
    /// # Errors
    /// Returns the Error-Cause for a NAK if there is no attribute, or if one is malformed or cannot
    /// match any session.
    pub fn parse(attributes: &[u8]) -> Result<Self, ErrorCause> {
        let (mut reader, mut terms) = (Reader::new(attributes), Vec::new());
        while !reader.is_empty() {
            let (kind, value) = attribute(&mut reader).map_err(|_| ErrorCause::InvalidRequest)?;
            if terms.len() >= TERMS_MAX {
                return Err(ErrorCause::InvalidRequest);
            }
            terms.push(Term::parse(kind, value)?);
        }
        if terms.is_empty() {
            return Err(ErrorCause::MissingAttribute);
        }
        Ok(Self { terms, attributes: attributes.to_vec() })
    }

    /// Returns the RADIUS attributes from which [`Self::parse`] builds the same session filter.
    #[must_use]
    pub fn attributes(&self) -> &[u8] {
        &self.attributes
    }

    /// Returns whether a user's session matches every attribute of the RADIUS Disconnect-Request.
    #[must_use]
    pub fn matches(&self, session: &Session<'_>) -> bool {
        let v6 = || {
            session.addresses.iter().filter_map(|address| match address {
                IpAddr::V6(address) => Some(address),
                IpAddr::V4(_) => None,
            })
        };
        let has_id = || self.terms.contains(&Term::SessionId(session.id));
        self.terms.iter().all(|term| match term {
            Term::UserName(name) => name.selects(&session.name, session.default_domain),
            Term::SessionId(id) => *id == session.id,
            // A server knows a roaming user by the address of the login, or by a later address if an
            // older version reported the session or recorded no login address.
            // The addresses in between are not recorded, but a session ID leaves no doubt.
            Term::CallingStation(peer) => {
                *peer == session.peer || Some(*peer) == session.login_peer || has_id()
            }
            Term::Address(address) => session.addresses.contains(address),
            Term::Prefix(prefix, length) => v6().any(|address| {
                (address.to_bits() ^ prefix.to_bits()).leading_zeros() >= u32::from(*length)
            }),
            Term::InterfaceId(id) => v6().any(|address| address.octets().ends_with(id)),
        })
    }
}

impl Term {
    fn parse(kind: u8, value: &[u8]) -> Result<Self, ErrorCause> {
        use ErrorCause::{InvalidAttributeValue as Invalid, SessionNotFound};
        let text = || std::str::from_utf8(value).ok().filter(|it| !it.is_empty()).ok_or(Invalid);
        Ok(match (kind, value) {
            (USER_NAME, _) => Self::UserName(UserName::of(text()?)),
            // Text of another form is valid, but names a session of some other device.
            (ACCT_SESSION_ID, _) => {
                let is_ours = value.len() == 16 && value.iter().all(u8::is_ascii_hexdigit);
                let id = u64::from_str_radix(text()?, 16).ok().filter(|_| is_ours);
                Self::SessionId(id.ok_or(SessionNotFound)?)
            }
            (CALLING_STATION_ID, _) => {
                Self::CallingStation(text()?.parse().map_err(|_| SessionNotFound)?)
            }
            (FRAMED_IP_ADDRESS, _) => {
                Self::Address(<[u8; 4]>::try_from(value).map_err(|_| Invalid)?.into())
            }
            (FRAMED_IPV6_ADDRESS, _) => {
                Self::Address(<[u8; 16]>::try_from(value).map_err(|_| Invalid)?.into())
            }
            // The prefix may omit the bytes after its length (RFC 3162 section 2.3).
            (FRAMED_IPV6_PREFIX, [_, length @ 1..=128, prefix @ ..])
                if prefix.len() * 8 >= usize::from(*length) =>
            {
                let mut bytes = [0; 16];
                bytes.get_mut(..prefix.len()).ok_or(Invalid)?.copy_from_slice(prefix);
                Self::Prefix(bytes.into(), *length)
            }
            (FRAMED_IPV6_PREFIX, _) => return Err(Invalid),
            (FRAMED_INTERFACE_ID, _) => Self::InterfaceId(value.try_into().map_err(|_| Invalid)?),
            _ => return Err(ErrorCause::UnsupportedAttribute),
        })
    }
}

impl fmt::Display for SessionFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let terms = self.terms.iter().map(|term| match term {
            Term::UserName(name) => format!("user {}", quoted(&name)),
            Term::SessionId(id) => format!("session {id:016x}"),
            Term::CallingStation(peer) => format!("peer {peer}"),
            Term::Address(address) => format!("inner address {address}"),
            Term::Prefix(prefix, length) => format!("inner prefix {prefix}/{length}"),
            Term::InterfaceId(id) => format!("interface ID {}", hex::encode(id)),
        });
        f.write_str(&terms.collect::<Vec<_>>().join(" and "))
    }
}
