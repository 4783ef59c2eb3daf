//! Partial failures of a member's port or replication link, in which the link stays up but loses or
//! delays frames.

use holdfast_packet::testing::Prng;

/// The kind of simulated fault of a port or link, such as loss or delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Damage {
    /// The link loses this many frames per thousand.
    Loss(u64),
    /// The link delays each frame by this many microseconds.
    Delay(u64),
    /// The link drops frames that are longer than this many bytes.
    LargerThan(usize),
    /// The link passes only frames between members, as a switch without its uplink does.
    MembersOnly,
}

/// The directions in which a port or link is damaged, as its member sees them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Directions {
    /// The simulated link fault affects only the frames that the member sends.
    Sending,
    /// The simulated link fault affects only the frames that the member receives.
    Receiving,
    /// The port or link damages both sent and received frames.
    Both,
}

/// A simulated partial failure of one port or link, which stays up but loses or delays frames.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Impairment {
    /// The kind of simulated link fault, such as loss or delay.
    pub damage: Damage,
    /// The directions of traffic that the simulated link fault affects.
    pub directions: Directions,
}

impl Impairment {
    /// An impairment that drops every frame in both directions.
    pub const DEAD: Self = Self { damage: Damage::Loss(1_000), directions: Directions::Both };

    /// Returns the delay in microseconds that this simulated link fault adds to a frame, or `None`
    /// if the frame is lost.
    pub(super) fn pass(&self, frame: Crossing, is_sent: bool, random: &mut Prng) -> Option<u64> {
        let spared = if is_sent { Directions::Receiving } else { Directions::Sending };
        match self.damage {
            _ if self.directions == spared => Some(0),
            Damage::Loss(per_mille) => (!random.chance(per_mille)).then_some(0),
            Damage::Delay(us) => Some(us),
            Damage::LargerThan(most) => (frame.len <= most).then_some(0),
            Damage::MembersOnly => frame.is_between_members.then_some(0),
        }
    }
}

/// The properties of a frame or message that a simulated link fault acts on.
#[derive(Debug, Clone, Copy)]
pub(super) struct Crossing {
    pub(super) len: usize,
    pub(super) is_between_members: bool,
}
