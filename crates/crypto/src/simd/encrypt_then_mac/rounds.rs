//! The rounds of SHA-1 and SHA-2 (FIPS 180-4, section 6) on several messages in parallel, for any
//! vector width. Each vector holds one word of every message. With AVX-512, each rotation and each
//! three-input function compiles to one instruction.

/// Forces the compiler to evaluate `$value` at this point. Otherwise it computes the whole message
/// schedule first and spills it to memory, and it moves additions that could run early onto a
/// round's critical path.
macro_rules! evaluate_now {
    ($registers:ident, $value:expr) => {{
        let mut value = $value;
        // SAFETY: the assembly contains no instruction.
        unsafe {
            std::arch::asm!(
                "/* {0} */", inout($registers) value, options(nomem, nostack, preserves_flags)
            );
        }
        value
    }};
}
pub(super) use evaluate_now;

/// Defines the compression function `$name` for SHA-256 or SHA-512, which absorbs one block of each
/// message.
macro_rules! sha2_rounds {
    (sha256 $($rest:tt)*) => {
        super::rounds::sha2_rounds! {
            32, super::sha256::CONSTANTS.0.as_flattened(),
            sums [2 13 22] [6 11 25], words [7 18 3] [17 19 10], $($rest)*
        }
    };
    (sha512 $($rest:tt)*) => {
        super::rounds::sha2_rounds! {
            64, super::sha512::CONSTANTS,
            sums [28 34 39] [14 18 41], words [1 8 7] [19 61 6], $($rest)*
        }
    };
    (
        $bits:literal, $constants:expr,
        sums [$a1:literal $a2:literal $a3:literal] [$e1:literal $e2:literal $e3:literal],
        words [$l1:literal $l2:literal $l3:literal] [$h1:literal $h2:literal $h3:literal],
        $name:ident, $features:literal, $vector:ty, $registers:ident,
        $add:ident, $set:ident, $right:ident, $left:ident, $or:ident, $xor:ident, $and:ident
    ) => {
        #[inline]
        #[target_feature(enable = $features)]
        fn $name(states: &mut [$vector; 8], mut words: [$vector; 16]) {
            macro_rules! rotated {
                ($value:expr, $by:literal) => {
                    $or($right::<$by>($value), $left::<{ $bits - $by }>($value))
                };
            }
            macro_rules! mixed {
                ($a:expr, $b:expr, $c:expr) => {
                    $xor($xor($a, $b), $c)
                };
            }
            let mut now = *states;
            macro_rules! round {
                ($key:ident, $round:ident) => {
                    // The working variables shift by one in each round. Rotate their indices
                    // instead of moving them.
                    let at = |letter: usize| (letter + 16 - $round) % 8;
                    let [a, b, c] = [now[at(0)], now[at(1)], now[at(2)]];
                    let [e, f, g] = [now[at(4)], now[at(5)], now[at(6)]];
                    let choice = $xor($and($xor(f, g), e), g);
                    let majority = $xor($and($xor(a, b), $xor(b, c)), b);
                    let constant = $set($key[$round].cast_signed());
                    let early = $add($add(now[at(7)], constant), words[$round]);
                    let sum = $add($add(super::rounds::evaluate_now!($registers, early), choice),
                        mixed!(rotated!(e, $e1), rotated!(e, $e2), rotated!(e, $e3)));
                    now[at(3)] = $add(now[at(3)], sum);
                    now[at(7)] = $add($add(sum, majority),
                        mixed!(rotated!(a, $a1), rotated!(a, $a2), rotated!(a, $a3)));
                };
            }
            let Some((last, others)) = $constants.as_chunks::<16>().0.split_last() else { return };
            for constants in others {
                super::unrolled!(ROUND in 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 => {
                    round!(constants, ROUND);
                    // Compute the schedule word that is needed sixteen rounds later.
                    let (early, late) = (words[(ROUND + 1) % 16], words[(ROUND + 14) % 16]);
                    let low = mixed!(
                        rotated!(early, $l1), rotated!(early, $l2), $right::<$l3>(early));
                    let high = mixed!(
                        rotated!(late, $h1), rotated!(late, $h2), $right::<$h3>(late));
                    let sum = $add(words[ROUND], words[(ROUND + 9) % 16]);
                    words[ROUND] = super::rounds::evaluate_now!($registers, $add($add(sum, low), high));
                });
            }
            super::unrolled!(ROUND in 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 => {
                round!(last, ROUND);
            });
            for (state, now) in states.iter_mut().zip(now) {
                *state = $add(*state, now);
            }
        }
    };
}
pub(super) use sha2_rounds;

/// Defines the compression function `$name` for SHA-1, which uses only the first five state words.
macro_rules! sha1_rounds {
    (
        $name:ident, $features:literal, $vector:ty, $registers:ident,
        $add:ident, $set:ident, $right:ident, $left:ident, $or:ident, $xor:ident, $and:ident
    ) => {
        #[inline]
        #[target_feature(enable = $features)]
        fn $name(states: &mut [$vector; 8], mut words: [$vector; 16]) {
            macro_rules! turned {
                ($value:expr, $by:literal) => {
                    $or($left::<$by>($value), $right::<{ 32 - $by }>($value))
                };
            }
            let mut now = *states;
            /// Runs twenty SHA-1 rounds that share a round function and constant.
            macro_rules! twenty {
                ($first:literal, $constant:literal, |$b:ident, $c:ident, $d:ident| $mixed:expr) => {
                    let constant = $set(u32::cast_signed($constant));
                    super::unrolled!(ROUND in 0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 => {
                        // The working variables shift by one in each round. Rotate their indices
                        // instead of moving them.
                        let at = |letter: usize| (letter + 80 - $first - ROUND) % 5;
                        if $first + ROUND >= 16 {
                            let before = |rounds: usize| words[($first + ROUND - rounds) % 16];
                            let late = $xor(before(3), before(8));
                            let mixed = $xor(late, $xor(before(14), before(16)));
                            words[($first + ROUND) % 16] = turned!(mixed, 1);
                        }
                        let word = words[($first + ROUND) % 16];
                        let [a, $b, $c, $d] = [now[at(0)], now[at(1)], now[at(2)], now[at(3)]];
                        let early = $add($add(now[at(4)], constant), word);
                        let sum = $add(super::rounds::evaluate_now!($registers, early), $mixed);
                        now[at(4)] = $add(super::rounds::evaluate_now!($registers, sum), turned!(a, 5));
                        now[at(1)] = turned!($b, 30);
                    });
                };
            }
            twenty!(0, 0x5A82_7999, |b, c, d| $xor($and($xor(c, d), b), d));
            twenty!(20, 0x6ED9_EBA1, |b, c, d| $xor($xor(b, c), d));
            twenty!(40, 0x8F1B_BCDC, |b, c, d| $xor($and($xor(b, c), $xor(c, d)), c));
            twenty!(60, 0xCA62_C1D6, |b, c, d| $xor($xor(b, c), d));
            for (state, now) in states.iter_mut().zip(now).take(5) {
                *state = $add(*state, now);
            }
        }
    };
}
pub(super) use sha1_rounds;

/// Defines the hash compression function `$name`, which absorbs `count` blocks of several messages
/// in parallel, in 256-bit vectors. The macro `$rounds` defines the rounds from the arguments in the
/// two brackets. The calling module must define `words_of`, which loads one block of each message,
/// as well as `to_vectors` and `from_vectors`.
///
/// The function is compiled twice, and its parameter `VL` selects AVX-512VL. Those encodings halve the
/// instructions, and do not lower the clock as 512-bit vectors would.
macro_rules! compress_by {
    (
        $name:ident, $word:ty, $lanes:literal, $block_len:literal,
        $rounds:ident [$($hash:tt)*] [$($operations:tt)*]
    ) => {
        /// # Safety
        /// The CPU must support AVX2, and also AVX-512VL if `VL` is set.
        #[inline(always)]
        unsafe fn $name<const VL: bool>(
            states: &mut [[$word; 8]; $lanes],
            blocks: [&[[u8; $block_len]]; $lanes],
            count: usize,
        ) {
            macro_rules! compiled_for {
                ($own:ident, $features:tt) => {
                    #[target_feature(enable = $features)]
                    fn $own(
                        states: &mut [[$word; 8]; $lanes],
                        blocks: [&[[u8; $block_len]]; $lanes],
                        count: usize,
                    ) {
                        super::rounds::$rounds! {
                            $($hash)* rounds, $features, __m256i, ymm_reg, $($operations)*
                        }
                        let mut now = to_vectors(states);
                        for number in 0..count {
                            let Some(words) = words_of(&blocks, number) else { return };
                            rounds(&mut now, words);
                        }
                        from_vectors(now, states);
                    }
                };
            }
            compiled_for!(avx2, "avx2");
            compiled_for!(avx512vl, "avx2,avx512vl");
            // SAFETY: the caller guarantees that the CPU supports the required instructions.
            unsafe { if VL { avx512vl(states, blocks, count) } else { avx2(states, blocks, count) } }
        }
    };
}
pub(super) use compress_by;
