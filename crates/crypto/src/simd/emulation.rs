//! Emulation of VAES and VPCLMULQDQ on CPUs that have wide vectors but lack these instructions, so
//! that every kernel can be tested there.
//!
//! ```text
//!   kernel --illegal instruction--> SIGILL --> handler: AES-NI or PCLMULQDQ on each block
//!     ^------------- resumes with the result in its registers ----------------'
//! ```
//!
//! This is for tests only, because each trap takes microseconds.

use std::arch::x86_64::*;
use std::mem::MaybeUninit;
use std::ops::Range;
use std::sync::OnceLock;

use super::blocks::{load_block, store_block};

/// The size in bytes of the widest register.
const WIDEST: usize = 64;
const BLOCK: usize = 16;
/// The offsets in the signal frame of the XMM registers and of the bitmap of state components in
/// use (Intel SDM volume 1, 13.4).
const XMM: usize = 160;
const COMPONENTS_IN_USE: usize = 512;
/// XSAVE state components (Intel SDM volume 1, 13.1), each as its number and its bytes per
/// register.
const SSE: (usize, usize) = (1, 16);
const YMM_UPPER: (usize, usize) = (2, 16);
const ZMM_UPPER: (usize, usize) = (6, 32);
const ZMM_16_TO_31: (usize, usize) = (7, 64);
/// The byte range of each XSAVE state component in the signal frame, or an empty range for an
/// absent component.
static PLACES: OnceLock<[Range<usize>; 8]> = OnceLock::new();

/// The signal frame indices of the general-purpose registers, by register number.
const GENERAL: [i32; 16] = [
    libc::REG_RAX,
    libc::REG_RCX,
    libc::REG_RDX,
    libc::REG_RBX,
    libc::REG_RSP,
    libc::REG_RBP,
    libc::REG_RSI,
    libc::REG_RDI,
    libc::REG_R8,
    libc::REG_R9,
    libc::REG_R10,
    libc::REG_R11,
    libc::REG_R12,
    libc::REG_R13,
    libc::REG_R14,
    libc::REG_R15,
];

/// Enables the emulation of VAES and VPCLMULQDQ for tests. Returns `false` if the CPU also lacks
/// the instructions that the emulation needs.
pub(super) fn enable() -> bool {
    static BEGUN: OnceLock<bool> = OnceLock::new();
    *BEGUN.get_or_init(|| {
        let possible = is_x86_feature_detected!("aes")
            && is_x86_feature_detected!("pclmulqdq")
            && is_x86_feature_detected!("avx2");
        // SAFETY: if AVX2 is usable, the CPU supports `xgetbv` and the operating system has enabled
        // it.
        possible && PLACES.set(places(unsafe { _xgetbv(0) })).is_ok() && install()
    })
}

/// Returns the byte ranges of the XSAVE state components in the bitmap `enabled`. The CPU may
/// support more components than the operating system has enabled, but the signal frame has no room
/// for them.
fn places(enabled: u64) -> [Range<usize>; 8] {
    std::array::from_fn(|component| {
        if enabled & 1 << component == 0 {
            return 0..0;
        }
        if component == SSE.0 {
            return XMM..XMM + 16 * BLOCK;
        }
        let leaf = __cpuid_count(0xD, component as u32);
        let (start, len) = (leaf.ebx as usize, leaf.eax as usize);
        if component > SSE.0 && len > 0 { start..start + len } else { 0..0 }
    })
}

fn install() -> bool {
    let handler: extern "C" fn(i32, *mut libc::siginfo_t, *mut libc::c_void) = on_illegal;
    // SAFETY: zeroes are a valid value of this structure.
    let mut action: libc::sigaction = unsafe { MaybeUninit::zeroed().assume_init() };
    action.sa_sigaction = handler as usize;
    action.sa_flags = libc::SA_SIGINFO;
    // SAFETY: the structure is fully initialized, and the handler is async-signal-safe.
    unsafe { libc::sigaction(libc::SIGILL, &raw const action, std::ptr::null_mut()) == 0 }
}

extern "C" fn on_illegal(_: i32, _: *mut libc::siginfo_t, context: *mut libc::c_void) {
    // SAFETY: with SA_SIGINFO the system passes the interrupted context, which is ours until we
    // return.
    let context = unsafe { &mut *context.cast::<libc::ucontext_t>() };
    let frame = &mut Frame { context };
    let mut done = 0;
    // These instructions often come in sequence, so emulate several per signal.
    while let Some(instruction) = Instruction::decode(frame) {
        // SAFETY: emulation is only enabled on a CPU that supports AES-NI, PCLMULQDQ and AVX2.
        unsafe { instruction.run(frame) };
        done += 1;
    }
    if done == 0 {
        // The instruction cannot be emulated: restore the default action, so the retry is fatal.
        // SAFETY: the default action needs no handler.
        unsafe { libc::signal(libc::SIGILL, libc::SIG_DFL) };
    }
}

/// The saved registers of the code that SIGILL interrupted, for instruction emulation.
struct Frame<'a> {
    context: &'a mut libc::ucontext_t,
}

impl Frame<'_> {
    fn general(&self, number: usize) -> usize {
        self.context.uc_mcontext.gregs[GENERAL[number] as usize] as usize
    }

    fn at(&self) -> usize {
        self.context.uc_mcontext.gregs[libc::REG_RIP as usize] as usize
    }

    fn resume_at(&mut self, address: usize) {
        self.context.uc_mcontext.gregs[libc::REG_RIP as usize] = address as i64;
    }

    /// Returns the XSAVE component, frame offset and length in bytes of each part of a vector
    /// register.
    fn parts(number: usize) -> impl Iterator<Item = (usize, usize, usize)> {
        let (components, index) = if number < 16 {
            ([SSE, YMM_UPPER, ZMM_UPPER].as_slice(), number)
        } else {
            ([ZMM_16_TO_31].as_slice(), number - 16)
        };
        let places = PLACES.get();
        components.iter().filter_map(move |&(component, len)| {
            let place = places?.get(component).filter(|place| !place.is_empty())?;
            Some((component, place.start + index * len, len))
        })
    }

    /// Returns the area of the signal frame in which the operating system saved the vector
    /// registers.
    fn area(&mut self) -> &mut [u8] {
        let area = self.context.uc_mcontext.fpregs.cast();
        let places = PLACES.get().into_iter().flatten();
        let len = places.map(|place| place.end).max().unwrap_or_default();
        // SAFETY: the frame contains every enabled component at the offset in `PLACES`.
        unsafe { std::slice::from_raw_parts_mut(area, len) }
    }

    /// Returns the bitmap of XSAVE state components in use. All other components are zero.
    fn in_use(&mut self) -> &mut [u8; 8] {
        self.area()[COMPONENTS_IN_USE..].first_chunk_mut().unwrap_or_else(|| unreachable!())
    }

    fn vector(&mut self, number: usize) -> [u8; WIDEST] {
        let (mut bytes, mut at) = ([0; WIDEST], 0);
        for (component, place, len) in Self::parts(number) {
            if u64::from_le_bytes(*self.in_use()) & 1 << component != 0 {
                bytes[at..at + len].copy_from_slice(&self.area()[place..place + len]);
            }
            at += len;
        }
        bytes
    }

    fn set_vector(&mut self, number: usize, bytes: &[u8; WIDEST]) {
        let mut at = 0;
        for (component, place, len) in Self::parts(number) {
            self.area()[place..place + len].copy_from_slice(&bytes[at..at + len]);
            // An unused component was saved as zeroes, so marking it as used leaves its other
            // registers unchanged.
            let in_use = u64::from_le_bytes(*self.in_use()) | 1 << component;
            *self.in_use() = in_use.to_le_bytes();
            at += len;
        }
    }
}

#[derive(Clone, Copy)]
enum Operation {
    Round,
    LastRound,
    InverseRound,
    LastInverseRound,
    /// Carry-less multiplication. The immediate operand selects the halves to multiply.
    Product(u8),
    /// An instruction that broadcasts a 16-byte block to a whole vector. The CPU supports it, but
    /// it occurs between the emulated VAES rounds, and emulating it too saves another SIGILL trap
    /// for the instructions that follow.
    Broadcast,
}

/// A decoded three-operand x86 vector instruction to emulate.
struct Instruction {
    operation: Operation,
    /// The emulated instruction's operand size in bytes.
    width: usize,
    into: usize,
    first: usize,
    second: [u8; WIDEST],
    next: usize,
}

/// A decoded VEX or EVEX prefix.
struct Prefix {
    /// The length of the VEX or EVEX prefix in bytes.
    len: usize,
    /// The opcode map that the VEX or EVEX prefix selects.
    table: u8,
    width: usize,
    /// The upper bits, from the VEX or EVEX prefix, of the register numbers for the destination,
    /// the index, and the base or second source.
    into: usize,
    index: usize,
    base: usize,
    first: usize,
    /// Whether the prefix is EVEX, which has more registers and scales an 8-bit displacement by the
    /// operand size.
    is_evex: bool,
}

impl Prefix {
    /// Decodes a three-byte VEX or four-byte EVEX prefix (Intel SDM volume 2, 2.3 and 2.7). The
    /// upper register bits are stored inverted.
    fn decode(code: &[u8; 16]) -> Option<Self> {
        let clear = |byte: u8, bit: u32| usize::from(byte >> bit & 1 == 0);
        let common = |len, table, width| Self {
            len,
            table,
            width,
            into: clear(code[1], 7) << 3,
            index: clear(code[1], 6) << 3,
            base: clear(code[1], 5) << 3,
            first: usize::from(!code[2] >> 3 & 15),
            is_evex: false,
        };
        match code {
            [0xC4, one, two, ..] => Some(common(3, one & 31, 16 << (two >> 2 & 1))),
            // EVEX is only supported without masking.
            [0x62, one, _, three, ..] if three & 0x87 == 0 => {
                let prefix = common(4, one & 7, 16 << (three >> 5 & 3));
                Some(Self {
                    into: prefix.into | clear(*one, 4) << 4,
                    first: prefix.first | clear(*three, 3) << 4,
                    is_evex: true,
                    ..prefix
                })
            }
            _ => None,
        }
    }
}

impl Instruction {
    fn decode(frame: &mut Frame<'_>) -> Option<Self> {
        let at = frame.at();
        // SAFETY: these 16 bytes are readable, because more code follows such an instruction in
        // every kernel.
        let code: [u8; 16] = unsafe { std::ptr::with_exposed_provenance::<[u8; 16]>(at).read() };
        let prefix = Prefix::decode(&code)?;
        let [name, operands @ ..] = code.get(prefix.len..)? else { return None };
        let operation = match (prefix.table, name) {
            (2, 0xDC) => Operation::Round,
            (2, 0xDD) => Operation::LastRound,
            (2, 0xDE) => Operation::InverseRound,
            (2, 0xDF) => Operation::LastInverseRound,
            (2, 0x5A) => Operation::Broadcast,
            (3, 0x44) => Operation::Product(0),
            _ => return None,
        };
        let modes = *operands.first()?;
        let into = prefix.into | usize::from(modes >> 3 & 7);
        let (second, len) = second(frame, &prefix, operation, operands)?;
        let (operation, behind) = match operation {
            Operation::Product(_) => (Operation::Product(*operands.get(len)?), 1),
            other => (other, 0),
        };
        let next = at + prefix.len + 1 + len + behind;
        Some(Self { operation, width: prefix.width, into, first: prefix.first, second, next })
    }

    #[target_feature(enable = "sse4.1,aes,pclmulqdq")]
    fn run(self, frame: &mut Frame<'_>) {
        let first = frame.vector(self.first);
        let [one, ..] = self.second.as_chunks().0 else { unreachable!() };
        let mut output = [0; WIDEST];
        let operands = first.as_chunks().0.iter().zip(self.second.as_chunks().0);
        let blocks = output[..self.width].as_chunks_mut().0.iter_mut();
        for (into, (a, b)) in blocks.zip(operands) {
            let (a, b) = (load_block(a), load_block(b));
            let block = match self.operation {
                Operation::Round => _mm_aesenc_si128(a, b),
                Operation::LastRound => _mm_aesenclast_si128(a, b),
                Operation::InverseRound => _mm_aesdec_si128(a, b),
                Operation::LastInverseRound => _mm_aesdeclast_si128(a, b),
                Operation::Broadcast => load_block(one),
                Operation::Product(0x00) => _mm_clmulepi64_si128::<0x00>(a, b),
                Operation::Product(0x01) => _mm_clmulepi64_si128::<0x01>(a, b),
                Operation::Product(0x10) => _mm_clmulepi64_si128::<0x10>(a, b),
                Operation::Product(_) => _mm_clmulepi64_si128::<0x11>(a, b),
            };
            store_block(into, block);
        }
        frame.set_vector(self.into, &output);
        frame.resume_at(self.next);
    }
}

/// Returns the value of an emulated x86 vector instruction's second source operand, and the length
/// of its encoding in bytes.
fn second(
    frame: &mut Frame<'_>,
    prefix: &Prefix,
    operation: Operation,
    operands: &[u8],
) -> Option<([u8; WIDEST], usize)> {
    let modes = *operands.first()?;
    if modes >> 6 == 3 {
        let upper = if prefix.is_evex { prefix.index << 1 } else { 0 };
        return Some((frame.vector(upper | prefix.base | usize::from(modes & 7)), 1));
    }
    let (len, behind) = match operation {
        Operation::Broadcast => (BLOCK, 0),
        Operation::Product(_) => (prefix.width, 1),
        _ => (prefix.width, 0),
    };
    let unit = if prefix.is_evex { len } else { 1 };
    let (address, said_by) = address(frame, prefix, operands, unit, behind)?;
    let from = std::ptr::with_exposed_provenance::<u8>(address);
    let mut bytes = [0; WIDEST];
    // SAFETY: the emulated instruction would read the same memory.
    bytes[..len].copy_from_slice(unsafe { std::slice::from_raw_parts(from, len) });
    Some((bytes, said_by))
}

/// Returns the address of a memory operand and the length of its encoding in bytes (Intel SDM
/// volume 2, 2.1.5). An 8-bit displacement is scaled by `unit`. `behind` is the number of
/// instruction bytes after the operand.
fn address(
    frame: &Frame<'_>,
    prefix: &Prefix,
    operands: &[u8],
    unit: usize,
    behind: usize,
) -> Option<(usize, usize)> {
    let modes = *operands.first()?;
    let (mode, mut len, mut address) = (modes >> 6, 1, 0_usize);
    let (mut is_absolute, number) = (false, usize::from(modes & 7));
    if number == 4 {
        let places = *operands.get(len)?;
        len += 1;
        let index = prefix.index | usize::from(places >> 3 & 7);
        if index != 4 {
            address = frame.general(index) << (places >> 6);
        }
        is_absolute = mode == 0 && places & 7 == 5;
        if !is_absolute {
            address = address.wrapping_add(frame.general(prefix.base | usize::from(places & 7)));
        }
    }
    let is_relative = mode == 0 && number == 5;
    if number != 4 && !is_relative {
        address = frame.general(prefix.base | number);
    }
    if mode == 1 {
        let displacement = isize::from(operands.get(len)?.cast_signed()) * unit.cast_signed();
        address = address.wrapping_add_signed(displacement);
        len += 1;
    } else if mode == 2 || is_relative || is_absolute {
        let displacement = i32::from_le_bytes(*operands.get(len..)?.first_chunk()?);
        address = address.wrapping_add_signed(displacement as isize);
        len += 4;
    }
    if is_relative {
        address = address.wrapping_add(frame.at() + prefix.len + 1 + len + behind);
    }
    Some((address, len))
}

#[test]
fn vaes_emulation_finds_no_signal_frame_range_for_disabled_xsave_components() {
    let all = places(u64::MAX);
    let without_avx_512 = places(0b111);
    assert_eq!(without_avx_512[..3], all[..3]);
    assert!(without_avx_512[3..].iter().all(Range::is_empty));
}
