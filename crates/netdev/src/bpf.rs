//! An assembler for the few BPF instructions that the filter needs (RFC 9669), so that building
//! Holdfast needs no BPF compiler and running it needs no loader library.

/// A register. A call takes its arguments in `R1` to `R4`, returns in `R0`, and keeps `R6` to `R9`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Register {
    R0,
    R1,
    R2,
    R3,
    R4,
    R6 = 6,
    R7,
    R8,
    R9,
    Stack,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Size {
    U32 = 0x00,
    U16 = 0x08,
    U8 = 0x10,
    U64 = 0x18,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Operation {
    Add = 0x00,
    Multiply = 0x20,
    And = 0x50,
    ShiftLeft = 0x60,
    ShiftRight = 0x70,
    Xor = 0xa0,
    Set = 0xb0,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Test {
    Equal = 0x10,
    Above = 0x20,
    Differs = 0x50,
    Below = 0xa0,
}

/// A kernel function, with its number in `linux/bpf.h`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Helper {
    MapLookup = 1,
    MapUpdate = 2,
    MapDelete = 3,
    TailCall = 12,
    CloneRedirect = 13,
    Redirect = 23,
    SkbLoadBytes = 26,
    SocketRelease = 86,
    SocketAssign = 124,
}

/// A program under construction. Jumps lead forward, to named labels.
#[derive(Debug, Default)]
pub(crate) struct Assembler {
    instructions: Vec<[u8; 8]>,
    open_jumps: Vec<(usize, &'static str)>,
}

impl Assembler {
    fn emit(&mut self, code: u8, [to, from]: [Register; 2], offset: i16, value: i32) -> &mut Self {
        let ([o0, o1], [v0, v1, v2, v3]) = (offset.to_le_bytes(), value.to_le_bytes());
        self.instructions.push([code, (from as u8) << 4 | to as u8, o0, o1, v0, v1, v2, v3]);
        self
    }

    pub(crate) fn apply(&mut self, to: Register, operation: Operation, value: i32) -> &mut Self {
        self.emit(0x07 | operation as u8, [to, Register::R0], 0, value)
    }

    pub(crate) fn set(&mut self, to: Register, value: i32) -> &mut Self {
        self.apply(to, Operation::Set, value)
    }

    pub(crate) fn copy(&mut self, to: Register, from: Register) -> &mut Self {
        self.emit(0xbf, [to, from], 0, 0)
    }

    pub(crate) fn add(&mut self, to: Register, from: Register) -> &mut Self {
        self.emit(0x0f, [to, from], 0, 0)
    }

    pub(crate) fn xor(&mut self, to: Register, from: Register) -> &mut Self {
        self.emit(0xaf, [to, from], 0, 0)
    }

    /// Converts the port number in a register to network byte order.
    pub(crate) fn swap_port(&mut self, port: Register) -> &mut Self {
        self.emit(0xdc, [port, Register::R0], 0, 16)
    }

    /// Points a register at a place on the stack.
    pub(crate) fn point(&mut self, to: Register, at: i16) -> &mut Self {
        self.copy(to, Register::Stack).apply(to, Operation::Add, at.into())
    }

    /// Points a register at the map with this descriptor.
    pub(crate) fn map(&mut self, to: Register, map: u32) -> &mut Self {
        self.emit(0x18, [to, Register::R1], 0, map.cast_signed()).emit(0, [Register::R0; 2], 0, 0)
    }

    pub(crate) fn load(&mut self, to: Register, size: Size, base: Register, at: i16) -> &mut Self {
        self.emit(0x61 | size as u8, [to, base], at, 0)
    }

    /// Writes a register to a slot of the stack. There are no narrower writes, because Linux 6.1 allows
    /// a partial write to a used slot only with `CAP_PERFMON`.
    pub(crate) fn store(&mut self, slot: i16, from: Register) -> &mut Self {
        self.emit(0x7b, [Register::Stack, from], slot, 0)
    }

    /// Writes a constant to a slot of the stack.
    pub(crate) fn put(&mut self, slot: i16, value: i32) -> &mut Self {
        self.emit(0x7a, [Register::Stack, Register::R0], slot, value)
    }

    /// Writes a constant to the value of a map's entry.
    pub(crate) fn put_value(&mut self, entry: Register, value: i32) -> &mut Self {
        self.emit(0x62, [entry, Register::R0], 0, value)
    }

    /// Copies a value on the stack to a slot, through `R0`.
    pub(crate) fn transfer(&mut self, slot: i16, size: Size, from: i16) -> &mut Self {
        self.load(Register::R0, size, Register::Stack, from).store(slot, Register::R0)
    }

    /// Writes `R1` to bytes within a slot that are still zero. Overwrites `R0` and `R1`.
    pub(crate) fn insert(&mut self, at: i16) -> &mut Self {
        let (slot, shift) = (at & !7, (at & 7) * 8);
        self.apply(Register::R1, Operation::ShiftLeft, shift.into());
        self.load(Register::R0, Size::U64, Register::Stack, slot);
        self.emit(0x4f, [Register::R0, Register::R1], 0, 0).store(slot, Register::R0)
    }

    pub(crate) fn call(&mut self, helper: Helper) -> &mut Self {
        self.emit(0x85, [Register::R0; 2], 0, helper as i32)
    }

    pub(crate) fn exit(&mut self) -> &mut Self {
        self.emit(0x95, [Register::R0; 2], 0, 0)
    }

    pub(crate) fn jump(&mut self, label: &'static str) -> &mut Self {
        self.open_jumps.push((self.instructions.len(), label));
        self.emit(0x05, [Register::R0; 2], 0, 0)
    }

    pub(crate) fn jump_if(
        &mut self,
        left: Register,
        test: Test,
        right: i32,
        label: &'static str,
    ) -> &mut Self {
        self.open_jumps.push((self.instructions.len(), label));
        self.emit(0x05 | test as u8, [left, Register::R0], 0, right)
    }

    pub(crate) fn jump_if_equal(&mut self, both: [Register; 2], label: &'static str) -> &mut Self {
        self.open_jumps.push((self.instructions.len(), label));
        self.emit(0x0d | Test::Equal as u8, both, 0, 0)
    }

    /// Makes the earlier jumps to `label` lead here. The name may then be used again.
    pub(crate) fn label(&mut self, label: &'static str) -> &mut Self {
        for (at, _) in self.open_jumps.extract_if(.., |(_, to)| *to == label) {
            let distance = (self.instructions.len() - at - 1) as i16;
            self.instructions[at][2..4].copy_from_slice(&distance.to_le_bytes());
        }
        self
    }

    pub(crate) fn finish(&self) -> &[[u8; 8]] {
        assert_eq!(self.open_jumps, [], "a label is missing");
        &self.instructions
    }
}
