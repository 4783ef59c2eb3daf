//! Patches, which describe the state of an IKE SA by its difference from an earlier state, the *base*.
//!
//! A liveness check changes only counters, deadlines and the last message. A patch is a list of
//! steps, each of which appends some new bytes and then a part of the base:
//!
//! ```text
//!   | length | new bytes | offset in the base | length |  ...       (the numbers are varints)
//! ```
//!
//! A witness has only ciphertexts, so it cannot apply a patch. Every patch therefore refers to the last
//! whole state and replaces the previous patch, and all members store both the base and the patch.

use crate::limits::{IKE_PATCH_BYTES_MAX, IKE_STATE_BYTES_MAX};
use holdfast_crypto::SecretBytes;
use prost::{decode_length_delimiter, encode_length_delimiter};
use zeroize::Zeroizing;

/// The shortest part of the base that is worth the numbers of a step.
const COPIED_BYTES_MIN: usize = 6;

/// Returns the patch that turns `base` into `state`, unless it would exceed [`IKE_PATCH_BYTES_MAX`].
///
/// Each part is expected at its old distance from the start or from the end. That finds all parts
/// if one field has changed its length, and takes linear time.
pub(crate) fn between(base: &[u8], state: &[u8]) -> Option<SecretBytes> {
    let mut buffer = Zeroizing::new([0; IKE_PATCH_BYTES_MAX]);
    let mut room = buffer.as_mut_slice();
    let mut rest = state;

    while !rest.is_empty() {
        let start = state.len().checked_sub(rest.len())?;
        let mut copies = (start..state.len()).zip(0..=room.len());
        let found = copies.find_map(|(at, new)| Some((new, find_copy(base, state, at)?)));
        let (new, (offset, copied)) = found.unwrap_or((rest.len(), (0, 0)));

        encode_length_delimiter(new, &mut room).ok()?;
        room.split_off_mut(..new)?.copy_from_slice(rest.split_off(..new)?);
        encode_length_delimiter(offset, &mut room).ok()?;
        encode_length_delimiter(copied, &mut room).ok()?;
        rest = rest.get(copied..)?;
    }

    let length = IKE_PATCH_BYTES_MAX.checked_sub(room.len())?;
    buffer.get(..length).map(SecretBytes::from)
}

/// Returns the offset and the length of the part of `base` that `state` has at position `at`.
fn find_copy(base: &[u8], state: &[u8], at: usize) -> Option<(usize, usize)> {
    let wanted = state.get(at..)?;
    let offsets = [Some(at), base.len().checked_sub(wanted.len())];
    let copies = offsets.into_iter().flatten().filter_map(|offset| {
        let pairs = base.get(offset..)?.iter().zip(wanted);
        Some((offset, pairs.take_while(|(old, new)| old == new).count()))
    });
    copies.max_by_key(|(_, length)| *length).filter(|(_, length)| *length >= COPIED_BYTES_MIN)
}

/// Returns the state that `patch` makes of `base`, or `None` if the patch is damaged.
pub(crate) fn apply(base: &[u8], mut patch: &[u8]) -> Option<SecretBytes> {
    let mut parts = Vec::new();
    while !patch.is_empty() {
        let new = decode_length_delimiter(&mut patch).ok()?;
        parts.push(patch.split_off(..new)?);

        let offset = decode_length_delimiter(&mut patch).ok()?;
        let copied = decode_length_delimiter(&mut patch).ok()?;
        parts.push(base.get(offset..)?.get(..copied)?);
    }

    let length: usize = parts.iter().map(|part| part.len()).sum();
    (length <= IKE_STATE_BYTES_MAX).then(|| SecretBytes::concat(&parts))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn patch_restores_a_state_with_a_new_counter_and_a_new_message(
            parts in [vec(any::<u8>(), 0..400), vec(any::<u8>(), 0..400), vec(any::<u8>(), 0..400)],
            messages in [vec(any::<u8>(), 0..100), vec(any::<u8>(), 0..100)],
        ) {
            let [keys, children, tail] = &parts;
            let base = [keys, &[1; 8][..], children, &messages[0], tail].concat();
            let state = [keys, &[2; 8][..], children, &messages[1], tail].concat();

            let patch = between(&base, &state).unwrap();
            prop_assert!(patch.len() <= messages[1].len() + 48);
            prop_assert_eq!(apply(&base, patch.as_bytes()), Some(state.into()));
        }

        #[test]
        fn patch_between_any_two_states_is_exact_or_absent(
            base in vec(0..2_u8, 0..600),
            state in vec(0..2_u8, 0..600),
        ) {
            if let Some(patch) = between(&base, &state) {
                prop_assert_eq!(apply(&base, patch.as_bytes()), Some(state.into()));
            }
        }
    }

    #[test]
    fn large_change_has_no_patch() {
        assert_eq!(between(&[1; 600], &[2; 600]), None);
    }

    #[test]
    fn damaged_patch_is_refused() {
        for patch in [&[9, 1][..], &[0], &[0, 5, 0], &[0, 2, 3], &[0xff; 12]] {
            assert_eq!(apply(&[1; 4], patch), None, "{patch:?}");
        }

        let everything = [0, 0, 0x80, 0x80, 0x10];
        let base = vec![1; IKE_STATE_BYTES_MAX];
        assert!(apply(&base, &everything).is_some());
        assert_eq!(apply(&base, &everything.repeat(2)), None);
    }
}
