//! The checks of source NAT, which rely only on the packets that hosts and peers see.
//!
//! Each request states its inner address and port in its payload, and its reply repeats them.

use super::checks::is_relayed;
use super::peer::MARKER;
use super::{Attachment, BEYOND, HOST, Peer, Violation, World};
use holdfast_cluster::{MemberId, Owner};
use holdfast_packet::{MacAddr, Nanos, Side, arp, ethernet, frame, ipv4, udp};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};

/// The floating NAT addresses of a simulation with source NAT.
pub const NAT_ADDRESSES: [Ipv4Addr; 2] =
    [Ipv4Addr::new(192, 0, 2, 110), Ipv4Addr::new(192, 0, 2, 111)];

/// The time after its last packet for which a port still belongs to its endpoint, with the usual
/// and with small limits.
const REUSE_MS: [u64; 2] = [120_000, 1_000];

/// The latest request that the inside network has seen from a NAT address and port.
#[derive(Debug, Clone)]
pub(super) struct Sighting {
    inner: SocketAddrV4,
    at: Nanos,
    owner: Option<Owner>,
}

/// Returns the inner endpoint that the payload of a request or of its reply states.
pub(super) fn stated_endpoint(payload: &[u8]) -> Option<SocketAddrV4> {
    let (address, rest) = payload.get(size_of::<u64>()..)?.split_first_chunk()?;
    let port = u16::from_be_bytes(*rest.strip_prefix(MARKER)?.first_chunk()?);
    Some(SocketAddrV4::new(Ipv4Addr::from_octets(*address), port))
}

fn request_in(frame: &[u8]) -> Option<(SocketAddrV4, SocketAddrV4)> {
    let ip = ipv4::View::parse(ethernet::View::parse(frame).ok()?.payload()).ok()?;
    let datagram = udp::View::parse(ip.payload()).ok()?;
    let source = SocketAddrV4::new(ip.source(), datagram.source_port());
    Some((source, stated_endpoint(datagram.payload())?))
}

impl World {
    /// Tells the checks that these clients, and no others, are translated to an inside address.
    pub(crate) fn expect_translated(&mut self, is_translated: fn(Ipv4Addr) -> bool) {
        self.checks.expect_source_nat(is_translated);
    }

    /// Checks a frame that a member has sent on the inside network.
    pub(super) fn check_nat(&mut self, member: MemberId, frame: &[u8]) {
        let at = self.now;
        if is_relayed(frame) || self.checks.has_stale_lease(at, member) {
            return;
        }
        if let Ok(packet) =
            ethernet::View::parse(frame).and_then(|it| arp::Repr::parse(it.payload()))
        {
            self.claims.insert(packet.source, member);
        }
        let Some((external, inner)) = request_in(frame) else { return };
        let owner = self.node(member).and_then(|node| node.member().state().owner());
        let sighting = Sighting { inner, at, owner };
        let Some(earlier) = self.nat.insert(external, sighting) else { return };
        // A crash may lose a mapping. Only the same peer may then use its port again at once.
        let may_be_lost = earlier.owner != owner && earlier.inner.ip() == inner.ip();
        let has_ended = at.ms_since(earlier.at) >= REUSE_MS[usize::from(self.setup.small_numbers)];
        if earlier.inner != inner && !may_be_lost && !has_ended {
            self.checks.report(Violation::NatPortShared {
                at,
                external,
                inner: [earlier.inner, inner],
            });
        }
    }

    /// Returns the member that has last claimed an inside address by ARP, and forgets the claim.
    pub fn take_claim(&mut self, address: Ipv4Addr) -> Option<MemberId> {
        self.claims.remove(&address)
    }

    /// Broadcasts an ARP request on the inside network.
    pub fn ask_for(&mut self, address: Ipv4Addr) {
        let request = arp::Repr::request(MacAddr([2, 0, 0, 1, 3, 1]), HOST, address);
        self.forward(Side::Inside, Attachment::Host(0), request.frame(MacAddr::BROADCAST).to_vec());
    }

    /// Returns the inner endpoint of each NAT address and port that has sent a request since `since`.
    #[must_use]
    pub fn nat_flows(&self, since: Nanos) -> BTreeMap<SocketAddrV4, SocketAddrV4> {
        let recent = self.nat.iter().filter(|(_, sighting)| sighting.at >= since);
        recent.map(|(external, sighting)| (*external, sighting.inner)).collect()
    }

    /// Makes the server send one more reply on each of these flows, and returns the number of inner
    /// endpoints that get none.
    pub fn broken_nat_flows(&mut self, flows: &BTreeMap<SocketAddrV4, SocketAddrV4>) -> usize {
        /// The time for a reply, which may have to wait for sequence numbers.
        const TIMEOUT_MS: u64 = 100;
        let start = self.now;
        for (external, inner) in flows {
            let payload =
                [&[0; 8][..], &inner.ip().octets(), MARKER, &inner.port().to_be_bytes()].concat();
            self.send_from_inside(&frame::udp_packet(
                BEYOND,
                7,
                *external.ip(),
                external.port(),
                &payload,
            ));
            self.run_for_us(if self.setup.small_numbers { 1_000 } else { 10 });
        }
        let broken = |world: &Self| {
            let is_reached =
                |inner| world.peers.iter().any(|it: &Peer| it.reached_at(inner) > Some(start));
            flows.values().filter(|inner| !is_reached(**inner)).count()
        };
        let _late = self.run_until(TIMEOUT_MS, |world| broken(world) == 0);
        broken(self)
    }
}
