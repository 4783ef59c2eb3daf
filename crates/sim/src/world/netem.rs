//! Random packet loss, duplication, corruption and jitter on a simulated network.

use holdfast_packet::testing::Prng;

/// The three simulated networks: management, outside and inside.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Network {
    /// The simulated management network between the cluster members.
    Management,
    /// The simulated outside network between the cluster and its IKE peers.
    Outside,
    /// The simulated inside network between the cluster and its targets.
    Inside,
}

/// The random impairments that a simulated network applies to each packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Weather {
    /// The number of packets that the simulated network loses per thousand.
    pub loss_per_mille: u64,
    /// The number of packets that the simulated network duplicates per thousand.
    pub duplicate_per_mille: u64,
    /// The number of packets per thousand that arrive with one bit flipped. On the management
    /// network, TLS rejects such a record, so the connection breaks at both ends.
    pub corrupt_per_mille: u64,
    /// The maximum random extra delay on the simulated network, which can reorder packets.
    pub jitter_us: u64,
}

/// The decision whether a simulated network drops, duplicates, corrupts or delays one packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PacketOutcome {
    Lost,
    Corrupt,
    Carried { twice: bool },
}

impl Weather {
    pub(crate) fn outcome(&self, random: &mut Prng) -> PacketOutcome {
        let calm = self.loss_per_mille | self.duplicate_per_mille | self.corrupt_per_mille == 0;
        if calm {
            PacketOutcome::Carried { twice: false }
        } else if random.chance(self.loss_per_mille) {
            PacketOutcome::Lost
        } else if random.chance(self.corrupt_per_mille) {
            PacketOutcome::Corrupt
        } else {
            PacketOutcome::Carried { twice: random.chance(self.duplicate_per_mille) }
        }
    }

    pub(crate) fn delay_us(&self, random: &mut Prng) -> u64 {
        if self.jitter_us == 0 { 0 } else { random.below(self.jitter_us.saturating_add(1)) }
    }
}
