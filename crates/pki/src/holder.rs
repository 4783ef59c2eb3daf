//! The names and the expiry time of a verified certificate, which are stored with its path.
//!
//! ```text
//!   holder = expiry 8 | count | count x name
//!   name   = kind | length 2 | value
//! ```

use crate::certificate::Certificate;
use crate::record::take;
use crate::{DistinguishedName, Name};
use std::net::IpAddr;

/// The maximum number of subject alternative names that are stored from a certificate. A user or a
/// device has two or three.
const NAMES_MAX: usize = 64;
/// The maximum size of a stored alternative name in bytes, which no valid domain name or e-mail
/// address exceeds.
const NAME_LEN_MAX: usize = 254;

const DNS: u8 = 0;
const EMAIL: u8 = 1;
const ADDRESS: u8 = 2;
const SUBJECT: u8 = 3;

/// The facts about a peer that its verified certificate proves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    names: Vec<Name>,
    expiry_unix_s: u64,
}

impl Holder {
    /// Records the names in the certificate `leaf`, and the earliest expiry in the certificate path
    /// `chain`, which includes `leaf`.
    pub(crate) fn new(leaf: &Certificate, chain: &[&Certificate]) -> Self {
        let is_subject = |name: &&Name| matches!(name, Name::Subject(_));
        let principal = leaf.principal.clone().filter(|name| name.contains('@')).map(Name::Email);
        let principal = principal.filter(|name| !leaf.names.contains(name));
        let others = principal.iter().chain(leaf.names.iter().filter(|name| !is_subject(name)));
        let others = others.filter(|name| encoded(name).1.len() <= NAME_LEN_MAX).take(NAMES_MAX);
        // The size limit of a peer's certificate bounds the subject.
        let names = leaf.names.iter().filter(is_subject).chain(others).cloned().collect();
        let expiry_unix_s = chain.iter().map(|it| it.validity.1).min().unwrap_or(leaf.validity.1);
        Self { names, expiry_unix_s }
    }

    /// Returns the certificate's subject and alternative names. A Windows login name (user
    /// principal name) counts as an e-mail address.
    #[must_use]
    pub fn names(&self) -> &[Name] {
        &self.names
    }

    /// Returns the last second, in Unix time, in which every certificate of the path is valid.
    #[must_use]
    pub const fn expiry_unix_s(&self) -> u64 {
        self.expiry_unix_s
    }

    pub(crate) fn write(&self, bytes: &mut Vec<u8>) {
        bytes.extend(self.expiry_unix_s.to_be_bytes());
        bytes.push(self.names.len() as u8);
        for (kind, value) in self.names.iter().map(encoded) {
            bytes.push(kind);
            bytes.extend((value.len() as u16).to_be_bytes());
            bytes.extend(value);
        }
    }

    pub(crate) fn read(rest: &mut &[u8]) -> Option<Self> {
        let expiry_unix_s = u64::from_be_bytes(take(rest)?);
        let [count] = take(rest)?;
        let names = (0..count).map(|_| read_name(rest)).collect::<Option<_>>()?;
        Some(Self { names, expiry_unix_s })
    }
}

fn encoded(name: &Name) -> (u8, Vec<u8>) {
    match name {
        Name::Dns(name) => (DNS, name.clone().into_bytes()),
        Name::Email(name) => (EMAIL, name.clone().into_bytes()),
        Name::Address(IpAddr::V4(address)) => (ADDRESS, address.octets().to_vec()),
        Name::Address(IpAddr::V6(address)) => (ADDRESS, address.octets().to_vec()),
        Name::Subject(name) => (SUBJECT, name.der().to_vec()),
    }
}

fn read_name(rest: &mut &[u8]) -> Option<Name> {
    let [kind, high, low] = take(rest)?;
    let value = rest.split_off(..usize::from(u16::from_be_bytes([high, low])))?;
    let text = || String::from_utf8(value.to_vec()).ok();
    match kind {
        DNS => text().map(Name::Dns),
        EMAIL => text().map(Name::Email),
        ADDRESS => {
            let v4 = <[u8; 4]>::try_from(value).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok().map(Name::Address)
        }
        SUBJECT => DistinguishedName::from_der(value).map(Name::Subject),
        _ => None,
    }
}
