//! Client requests to Valgrind's Memcheck, for `scripts/test valgrind`.
//!
//! Memcheck reports every branch and address that depends on uninitialized memory. If secrets are
//! declared uninitialized, it therefore reports code that does not run in constant time.

// The request numbers of `valgrind.h` and `memcheck.h`, which are a stable interface.
const COUNT_ERRORS: usize = 0x1201;
const MAKE_MEM_UNDEFINED: usize = 0x4D43_0001;
const MAKE_MEM_DEFINED: usize = 0x4D43_0002;

/// Makes Valgrind report the branches and addresses that depend on `bytes`.
pub fn mark_secret(bytes: &mut [u8]) {
    request(MAKE_MEM_UNDEFINED, bytes);
}

/// Allows branches and addresses to depend on `bytes`.
pub fn mark_public(bytes: &mut [u8]) {
    request(MAKE_MEM_DEFINED, bytes);
}

/// Returns the number of errors that Valgrind has found so far, or 0 outside Valgrind.
#[must_use]
pub fn errors() -> usize {
    request(COUNT_ERRORS, &mut [])
}

fn request(number: usize, bytes: &mut [u8]) -> usize {
    let arguments = [number, bytes.as_mut_ptr().expose_provenance(), bytes.len(), 0, 0, 0];
    let mut result = 0;
    // SAFETY: the rotations add up to 128 bits, so a CPU changes only its flags. Valgrind recognizes
    // the sequence, reads the six arguments and sets `rdx`.
    unsafe {
        std::arch::asm!(
            "rol rdi, 3", "rol rdi, 13", "rol rdi, 61", "rol rdi, 51", "xchg rbx, rbx",
            in("rax") arguments.as_ptr(),
            inout("rdx") result,
            options(nostack)
        );
    }
    result
}
