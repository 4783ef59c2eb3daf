//! The result of a tag comparison, which is the only value derived from a key that may decide a
//! branch.

use subtle::ConstantTimeEq;

/// Compares two tags or ICVs in constant time.
#[inline(always)]
pub(crate) fn tags_match(computed: &[u8], received: &[u8]) -> bool {
    declassify(computed.ct_eq(received).into())
}

/// Marks the result of comparing a whole tag as public for `scripts/test valgrind`. In every other
/// build, this function compiles to nothing.
#[inline(always)]
pub(crate) fn declassify(is_authentic: bool) -> bool {
    #[cfg(feature = "valgrind")]
    let is_authentic = {
        let mut byte = [u8::from(is_authentic)];
        crate::simd::valgrind::mark_public(&mut byte);
        byte != [0]
    };
    is_authentic
}
