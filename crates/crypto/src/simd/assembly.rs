//! Inline assembly that fixes the instruction order, for registers of one or two blocks (`xmm_reg`,
//! `ymm_reg`).
//!
//! With intrinsics, the compiler runs all AES rounds on one vector before the next, spills round
//! keys to the stack, and only then starts GHASH.

/// Runs one inner AES round on the SIMD vectors named in the macro call, followed by the
/// instructions in `$more`. `$load` is the instruction that broadcasts a round key to every block
/// of a register.
macro_rules! inner_round {
    (
        $class:ident $load:literal, $keys:ident, $round:ident, [$($vector:ident)*],
        [$($more:literal)*], $($operands:tt)*
    ) => {
        // SAFETY: the instructions work only on the named registers and read one round key. The
        // referenced array has an entry for every round of every AES key size.
        unsafe {
            std::arch::asm!(
                concat!($load, " {key}, [{keys} + {offset}]"),
                $(concat!("vaesenc {", stringify!($vector), "}, {", stringify!($vector), "}, {key}"),)*
                $($more,)*
                keys = in(reg) $keys,
                offset = const 16 * $round,
                key = out($class) _,
                $($vector = inout($class) *$vector,)*
                $($operands)*
                options(pure, readonly, nostack, preserves_flags)
            );
        }
    };
}
pub(super) use inner_round;

/// Runs one inner AES round on the SIMD vectors named in the macro call, and computes the two
/// carry-less products of [`multiply_halves`] for GHASH.
macro_rules! inner_round_and_products {
    (
        $class:ident $load:literal, $keys:ident, $round:ident, [$($vector:ident)*],
        $x:ident, $y:ident => $low:ident, $high:ident
    ) => {
        $crate::simd::assembly::inner_round!(
            $class $load, $keys, $round, [$($vector)*],
            ["vpclmulqdq {low}, {x}, {y}, 0x00" "vpclmulqdq {high}, {x}, {y}, 0x11"],
            x = in($class) $x,
            y = in($class) $y,
            low = out($class) $low,
            high = lateout($class) $high,
        )
    };
}
pub(super) use inner_round_and_products;

/// Computes the carry-less products of the lower halves and of the upper halves of each block, in
/// adjacent instructions. AMD Zen 3 splits this instruction into micro-operations, and is a third
/// faster when two are adjacent. The compiler would put other instructions between them.
macro_rules! multiply_halves {
    ($class:ident, $x:ident, $y:ident) => {{
        let (low, high);
        // SAFETY: the instructions work only on the named registers.
        unsafe {
            std::arch::asm!(
                "vpclmulqdq {low}, {x}, {y}, 0x00",
                "vpclmulqdq {high}, {x}, {y}, 0x11",
                x = in($class) $x,
                y = in($class) $y,
                low = out($class) low,
                high = lateout($class) high,
                options(pure, nomem, nostack, preserves_flags)
            );
        }
        (low, high)
    }};
}
pub(super) use multiply_halves;
