//! Security parameters index.

use std::fmt;
use std::num::NonZeroU32;

use crate::IpsecError;

/// The lowest SPI value that is not reserved by IANA (RFC 4303 section 2.1).
const FIRST_UNRESERVED: u32 = 256;

/// A security parameters index, which identifies an SA at its receiver (RFC 4303 section 2.1). It
/// is never a reserved value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Spi(NonZeroU32);

impl Spi {
    /// The largest valid SPI value, 2^32 - 1.
    pub const MAX: Self = Self(NonZeroU32::MAX);

    /// Creates an SPI.
    ///
    /// # Errors
    /// Returns [`IpsecError::ReservedSpi`] for the reserved values 0 to 255.
    pub fn new(value: u32) -> Result<Self, IpsecError> {
        match NonZeroU32::new(value) {
            Some(spi) if value >= FIRST_UNRESERVED => Ok(Self(spi)),
            _ => Err(IpsecError::ReservedSpi(value)),
        }
    }

    /// Returns the SPI as a number in host byte order.
    #[must_use]
    pub const fn get(self) -> u32 {
        self.0.get()
    }

    /// Returns the index of the worker that has the inbound SA with this locally chosen SPI, which is
    /// the SPI's low bits selected by `mask`.
    #[must_use]
    pub const fn worker(self, mask: u32) -> u32 {
        self.get() & mask
    }

    /// Returns the index of the worker that has the outbound SA of this SPI's pair.
    #[must_use]
    pub const fn outbound_worker(self, layout: WorkerLayout) -> u32 {
        let distance = self.get() >> WorkerLayout::DISTANCE_SHIFT & layout.distances;
        (self.get() ^ 1 ^ distance) & layout.mask
    }

    /// Returns each worker that has an SA of this SPI's pair, starting with the inbound worker.
    pub fn workers(self, layout: WorkerLayout) -> impl Iterator<Item = u32> {
        let (inbound, outbound) = (self.worker(layout.mask), self.outbound_worker(layout));
        std::iter::once(inbound).chain((outbound != inbound).then_some(outbound))
    }
}

/// The rule by which a member finds the workers of an SA pair from its inbound SPI.
///
/// The outbound worker is the inbound worker's neighbour, so that one tunnel can fill two cores, and
/// per-CPU SAs have different workers in both directions. A shared interface learns that worker. A NIC
/// that steers cleartext cannot, so further bits of the SPI then move the outbound SA to its packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WorkerLayout {
    mask: u32,
    /// The mask of the bits that move the outbound SA away from the neighbour.
    distances: u32,
}

impl WorkerLayout {
    /// The position of those bits, between the worker's and the shard's.
    const DISTANCE_SHIFT: u32 = 16;

    /// Creates the rule for a member whose inbound workers are selected by the SPI bits in `mask`.
    #[must_use]
    pub const fn new(mask: u32, steers_cleartext: bool) -> Self {
        Self { mask, distances: if steers_cleartext { mask } else { 0 } }
    }

    /// Returns `spi` with its outbound SA on the worker that the low bits of `worker` select, or else
    /// on the neighbour. Without steering, `spi` is unchanged.
    #[must_use]
    pub fn place(self, spi: u32, worker: Option<u32>) -> u32 {
        let distance = worker.map_or(0, |worker| spi ^ 1 ^ worker) & self.distances;
        spi & !(self.distances << Self::DISTANCE_SHIFT) | distance << Self::DISTANCE_SHIFT
    }

    /// Returns the mask of the bits that select a worker, if the inside NIC steers cleartext.
    #[must_use]
    pub fn steered_mask(self) -> Option<u32> {
        (self.distances != 0).then_some(self.mask)
    }
}

/// The identifier of an inbound SA that, unlike its SPI, a later SA does not reuse. The upper half
/// is the SPI, so both sort alike. The lower half is derived from the key, and does not reveal it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SaId(pub u64);

impl SaId {
    /// Returns the identifier of a Child SA's inbound SA.
    #[must_use]
    pub fn of(parameters: &crate::ChildSaParameters) -> Self {
        let key = parameters.inbound_key.key_and_salt();
        let tag = holdfast_crypto::PrfAlgorithm::HmacSha256
            .prf(b"holdfast SA identifier", &[key.as_bytes()]);
        let tag = tag.as_bytes().first_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes));
        Self(u64::from(parameters.inbound_spi.get()) << 32 | u64::from(tag))
    }

    /// Returns the SA's SPI.
    #[must_use]
    pub fn spi(self) -> Option<Spi> {
        Spi::new((self.0 >> 32) as u32).ok()
    }
}

impl TryFrom<u32> for Spi {
    type Error = IpsecError;

    fn try_from(value: u32) -> Result<Self, IpsecError> {
        Self::new(value)
    }
}

impl fmt::Display for Spi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.get())
    }
}

impl fmt::Debug for Spi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Spi({self})")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_spi_values_are_rejected() {
        assert_eq!(Spi::new(0), Err(IpsecError::ReservedSpi(0)));
        assert_eq!(Spi::new(255), Err(IpsecError::ReservedSpi(255)));
        assert_eq!(Spi::new(256).map(Spi::get), Ok(256));
    }

    #[test]
    fn low_spi_bits_select_the_worker() {
        let spi = Spi::new(0xABCD_0007).expect("not reserved");
        assert_eq!(spi.worker(0b11), 3);
        assert_eq!(spi.to_string(), "abcd0007");
    }

    #[test]
    fn outbound_sa_leaves_the_neighbour_only_for_a_nic_that_steers_cleartext() {
        let [plain, steered] = [false, true].map(|it| WorkerLayout::new(15, it));
        let workers = |layout: WorkerLayout, wanted| {
            let spi = Spi::new(layout.place(0xABCD_0007, wanted)).unwrap();
            spi.workers(layout).collect::<Vec<_>>()
        };

        assert_eq!(workers(plain, Some(0x2c)), [7, 6]);
        assert_eq!(workers(steered, None), [7, 6]);
        assert_eq!(workers(steered, Some(0x2c)), [7, 12]);
        assert_eq!(workers(steered, Some(7)), [7]);
    }

    /// With another identifier, an upgraded member would find no marks and accept replays.
    #[test]
    fn sa_identifier_matches_its_stored_sample() {
        let algorithm = holdfast_crypto::AeadAlgorithm::Aes128Gcm16;
        let parameters = crate::ChildSaParameters {
            outbound_spi: Spi::MAX,
            outbound_key: crate::SaKey::new(algorithm, &[9; 20]).unwrap(),
            ..crate::testing::parameters(algorithm, true)
        };

        let id = SaId::of(&parameters);
        assert_eq!(id, SaId(0x0000_1000_77fc_136f));
        assert_eq!(id.spi(), Some(parameters.inbound_spi));
    }
}
