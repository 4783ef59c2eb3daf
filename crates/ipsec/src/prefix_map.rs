//! One-to-one translation of a peer's network, so that peers with overlapping networks can connect
//! at the same time.

use crate::AddressRange;

/// A stateless translation between two prefixes of the same IP version and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PrefixMap {
    /// The prefix that the peer uses inside its tunnel.
    pub peer: AddressRange,
    /// The prefix under which targets, inside hosts and other peers see the peer's addresses.
    pub mapped: AddressRange,
}
