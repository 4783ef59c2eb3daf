//! Requests to the kernel's routing netlink. They can block for a long time.

pub(crate) mod features;
mod kernel_route;
mod next_hops;
mod route;
mod route_losses;

pub use kernel_route::KernelRoute;
pub use route::Route;
pub use route_losses::RouteLosses;

use crate::Network;
use crate::sys::{half_at, set_option, word_at, words};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with,
};
use std::io;
use std::net::{IpAddr, Ipv4Addr};

/// The flags of a request that creates an object, or replaces the existing one.
pub(crate) const CREATE_OR_REPLACE: u16 = (libc::NLM_F_CREATE | libc::NLM_F_REPLACE) as u16;
/// The flags of a request that creates an object, and fails if the object exists.
pub(crate) const CREATE_IF_MISSING: u16 = (libc::NLM_F_CREATE | libc::NLM_F_EXCL) as u16;
pub(crate) const DUMP: u16 = libc::NLM_F_DUMP as u16;

const HEADER_LEN: usize = 16;
/// The size of the longest datagram in which the kernel answers.
const ANSWER_BYTES_MAX: usize = 32_768;

/// Encodes attributes, each given with its type.
pub(crate) fn encode(attributes: &[(u16, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (kind, value) in attributes {
        bytes.extend((value.len() as u16 + 4).to_ne_bytes());
        bytes.extend(kind.to_ne_bytes());
        bytes.extend(*value);
        bytes.resize(bytes.len().next_multiple_of(4), 0);
    }
    bytes
}

/// Returns an attribute of a message whose fixed part has `head_len` bytes.
pub(crate) fn attribute(message: &[u8], head_len: usize, kind: u16) -> Option<&[u8]> {
    attributes(message.get(head_len..)?).find(|it| it.0 == kind).map(|it| it.1)
}

/// Returns the type and the value of each attribute in a list.
pub(crate) fn attributes(mut rest: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let len = usize::from(half_at(rest, 0));
        let next = (half_at(rest, 2) & libc::NLA_TYPE_MASK as u16, rest.get(4..len)?);
        rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
        Some(next)
    })
}

/// Decodes an attribute that holds an IPv4 or IPv6 address.
pub(crate) fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Builds a request from its fixed part `head` and its attributes.
pub(crate) fn message(kind: u16, flags: u16, head: &[u8], attributes: &[(u16, &[u8])]) -> Vec<u8> {
    let flags = flags | (libc::NLM_F_REQUEST | libc::NLM_F_ACK) as u16;
    let attributes = encode(attributes);
    let len = words(&[(HEADER_LEN + head.len() + attributes.len()) as u32]);
    [&len[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], head, &attributes].concat()
}

/// Sends a request, and returns the messages of the answer without their headers.
pub(crate) fn exchange(request: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    exchange_with(None, request)
}

/// Works like [`exchange`] for any netlink protocol. The default is `NETLINK_ROUTE`.
pub(crate) fn exchange_with(
    protocol: Option<rustix::net::Protocol>,
    request: &[u8],
) -> io::Result<Vec<Vec<u8>>> {
    let kernel =
        socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
    // This makes the kernel filter a dump. Only kernels that cannot share an interface lack it.
    let _ = set_option(&kernel, libc::SOL_NETLINK, libc::NETLINK_GET_STRICT_CHK, &words(&[1]));
    send(&kernel, request, SendFlags::empty())?;
    let (mut answers, mut buffer) = (Vec::new(), vec![0; ANSWER_BYTES_MAX]);
    loop {
        let (len, _) = recv(&kernel, &mut buffer[..], RecvFlags::empty())?;
        let mut rest = &buffer[..len];
        while !rest.is_empty() {
            let len = word_at(rest, 0) as usize;
            let body = rest.get(HEADER_LEN..len).ok_or(io::ErrorKind::UnexpectedEof)?;
            if matches!(half_at(rest, 4).into(), libc::NLMSG_ERROR | libc::NLMSG_DONE) {
                return match word_at(body, 0).cast_signed() {
                    0.. => Ok(answers),
                    code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
                };
            }
            answers.push(body.to_vec());
            rest = rest.get(len.next_multiple_of(4)..).unwrap_or_default();
        }
    }
}

/// Returns the index of an interface.
///
/// # Errors
/// Fails if the interface does not exist.
pub fn index_of(interface: &str) -> io::Result<u32> {
    Link::named(interface).map(|link| link.index())
}

/// Returns whether an interface exists and carries Ethernet frames.
#[must_use]
pub fn is_ethernet(interface: &str) -> bool {
    Link::named(interface).is_ok_and(|link| link.is_ethernet())
}

/// Returns the name of an interface.
///
/// # Errors
/// Fails if the interface does not exist.
pub fn name_of(index: u32) -> io::Result<String> {
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    Ok(rustix::net::netdevice::index_to_name(socket, index)?)
}

/// Adds an address with its prefix length to an interface. If the interface has the address and
/// `may_exist`, the kernel only notifies its listeners.
///
/// # Errors
/// Returns the kernel's refusal.
pub fn add_address(
    interface: &str,
    (address, length): (Ipv4Addr, u8),
    may_exist: bool,
) -> io::Result<()> {
    let head = [[libc::AF_INET as u8, length, 0, 0], index_of(interface)?.to_ne_bytes()];
    let flags = if may_exist { CREATE_OR_REPLACE } else { CREATE_IF_MISSING };
    let attributes = [(libc::IFA_LOCAL, &address.octets()[..])];
    exchange(&message(libc::RTM_NEWADDR, flags, head.as_flattened(), &attributes)).map(drop)
}

/// Returns the addresses of all interfaces, each with the prefix length of its network.
pub(crate) fn addresses() -> io::Result<Vec<Network>> {
    let network = |message: &Vec<u8>| {
        let local = attribute(message, 8, libc::IFA_LOCAL);
        let bytes = local.or_else(|| attribute(message, 8, libc::IFA_ADDRESS))?;
        Network::new(ip_address(bytes)?, *message.get(1)?).ok()
    };
    Ok(exchange(&message(libc::RTM_GETADDR, DUMP, &[0; 8], &[]))?
        .iter()
        .filter_map(network)
        .collect())
}

/// The kernel's description of an interface.
#[derive(Debug)]
pub(crate) struct Link(Vec<u8>);

impl Link {
    pub(crate) fn named(name: &str) -> io::Result<Self> {
        let name = [name.as_bytes(), &[0]].concat();
        let request = message(libc::RTM_GETLINK, 0, &[0; 16], &[(libc::IFLA_IFNAME, &name)]);
        Ok(Self(exchange(&request)?.pop().ok_or(io::ErrorKind::NotFound)?))
    }

    pub(crate) fn is_ethernet(&self) -> bool {
        half_at(&self.0, 2) == libc::ARPHRD_ETHER
    }

    pub(crate) fn is_up(&self) -> bool {
        word_at(&self.0, 8) & libc::IFF_UP as u32 != 0
    }

    pub(crate) fn index(&self) -> u32 {
        word_at(&self.0, 4)
    }

    /// Returns an attribute, which is empty if the interface lacks it.
    pub(crate) fn get(&self, kind: u16) -> &[u8] {
        attribute(&self.0, 16, kind).unwrap_or_default()
    }
}
