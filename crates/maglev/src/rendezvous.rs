//! Weighted rendezvous hashing (D. Thaler and C. Ravishankar, 1998), which needs no table.
//!
//! Each target draws a number `u` between 0 and 1 from the flow's hash and its own ID. The target
//! with the lowest `-log(u) / weight` wins, which gives each target a share in proportion to its
//! weight. All arithmetic uses integers, so that every processor computes the same result.

use crate::mix;

/// The number of fractional bits in a logarithm.
const FRACTION_BITS: u32 = 32;

/// The base-2 logarithms of 1, 1 + 1/256, 1 + 2/256 and so on up to 2.
static LOGARITHMS: [u64; 257] = {
    let mut table = [1 << FRACTION_BITS; 257];
    let mut index = 0;
    while index < 256 {
        // Squaring a number doubles its logarithm, and so moves the next bit before the point.
        let (mut value, mut logarithm, mut bit) = ((256 + index as u128) << 54, 0, 0);
        while bit < FRACTION_BITS {
            value = (value * value) >> 62;
            let carry = value >> 63;
            value >>= carry;
            logarithm = logarithm << 1 | carry as u64;
            bit += 1;
        }
        table[index] = logarithm;
        index += 1;
    }
    table
};

/// Returns `-log2(draw / 2^64)` for rendezvous hashing, as a fixed-point number with
/// [`FRACTION_BITS`] fractional bits.
fn negative_logarithm(draw: u64) -> u64 {
    let zeros = (draw | 1).leading_zeros();
    let mantissa = (draw | 1) << zeros;
    let (index, rest) = (usize::from((mantissa >> 55) as u8), u64::from((mantissa >> 23) as u32));
    let (low, high) = (LOGARITHMS[index], LOGARITHMS[index + 1]);
    (u64::from(zeros + 1) << FRACTION_BITS) - low - (((high - low) * rest) >> 32)
}

/// Returns the position in `targets` of the target for a flow's `hash`, or `None` if no target has
/// a weight above 0. The targets are pairs of ID and weight, and their order does not matter.
///
/// When one target is added or removed, or its weight changes, no hash moves between the other
/// targets. The time is linear in the number of targets.
pub fn rendezvous(hash: u64, targets: impl IntoIterator<Item = (u64, u32)>) -> Option<usize> {
    let hash = mix(hash);
    let weighted = targets.into_iter().enumerate().filter(|(_, (_, weight))| *weight > 0);
    let draws = weighted.map(|(position, (id, weight))| {
        (position, id, u128::from(negative_logarithm(mix(hash ^ id))), u128::from(weight))
    });
    let winner = draws.min_by(|(_, id, draw, weight), (_, other_id, other_draw, other_weight)| {
        (draw * other_weight, id).cmp(&(other_draw * weight, other_id))
    });
    winner.map(|(position, ..)| position)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(hash: u64, targets: &[(u64, u32)]) -> u64 {
        targets[rendezvous(hash, targets.iter().copied()).unwrap()].0
    }

    #[test]
    fn integer_logarithm_agrees_with_floating_point() {
        for draw in (0..2_000).map(|n| mix(n) >> (n % 40)).chain([1, 1 << 63, u64::MAX]) {
            let exact = 64.0 - (draw as f64).log2();
            let ours = negative_logarithm(draw) as f64 / 2f64.powi(32);
            assert!((exact - ours).abs() < 1e-4, "{draw}: {ours} is not {exact}");
        }
    }

    /// Checks that rendezvous hashing gives fixed results, because members of different releases
    /// must choose the same target (backend server) for a flow after a failover.
    #[test]
    fn rendezvous_hashing_picks_the_same_targets_in_every_release() {
        let choices: Vec<u64> =
            (0..16).map(|hash| chosen(hash, &[(1, 1), (2, 3), (3, 2)])).collect();
        assert_eq!(choices, [2, 1, 1, 1, 2, 1, 3, 2, 2, 2, 3, 3, 2, 2, 2, 2]);
    }

    #[test]
    fn rendezvous_hashing_gives_targets_shares_proportional_to_their_weights() {
        let targets = [(1, 1), (2, 3), (3, 0), (4, 6)];
        for (id, weight) in targets {
            let share = (0..20_000).filter(|hash| chosen(*hash, &targets) == id).count();
            assert!(share.abs_diff(2_000 * weight as usize) <= 200, "{id} has {share}");
        }
        assert_eq!(rendezvous(5, [(3, 0)]), None);
    }

    #[test]
    fn rendezvous_moves_only_the_hashes_of_a_removed_target() {
        for hash in 0..2_000 {
            let before = chosen(hash, &[(1, 1), (2, 3), (3, 2)]);
            // Neither the order nor a common factor of the weights matters.
            let after = chosen(hash, &[(3, 8), (1, 4)]);
            assert!(before == 2 || before == after);
        }
    }
}
