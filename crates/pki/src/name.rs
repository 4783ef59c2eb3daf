//! The identities that a certificate can contain (RFC 4945 section 3.1).

use crate::DistinguishedName;
use std::net::IpAddr;

/// An identity in a certificate. Domain names and e-mail addresses are compared without regard to
/// ASCII case. Wildcards have no special meaning.
#[derive(Clone, Debug)]
pub enum Name {
    /// A domain name in a certificate's subject alternative names.
    Dns(String),
    /// An e-mail address that a certificate is issued for.
    Email(String),
    /// An IP address in a certificate's subject alternative names.
    Address(IpAddr),
    /// The complete subject of a certificate. A common name alone is not an identity.
    Subject(DistinguishedName),
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Dns(a), Self::Dns(b)) | (Self::Email(a), Self::Email(b)) => {
                a.eq_ignore_ascii_case(b)
            }
            (Self::Address(a), Self::Address(b)) => a == b,
            (Self::Subject(a), Self::Subject(b)) => a == b,
            _ => false,
        }
    }
}

impl Eq for Name {}
