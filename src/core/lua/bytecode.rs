//! Compiled code: instructions for a register machine, and the line numbers and names that error messages need.
//!
//! Bytecode is never stored or sent, and only the compiler produces it. So the virtual machine trusts it.

use std::ops::Range;

use super::LuaValue;
use super::meter::size;

/// Operands from this value up are constants, and lower ones are registers.
pub const FIRST_CONSTANT: u16 = 256;
/// A value count that means "all values up to the top of the stack".
pub const ALL: u16 = u16::MAX;

/// A compiled chunk. It is independent of any run, and threads can share it.
#[derive(Debug, Default)]
pub struct Bytecode {
    pub(super) name: Vec<u8>,
    /// The last is the chunk itself.
    pub(super) prototypes: Vec<Prototype>,
    /// Strings are ranges of `text`.
    pub(super) constants: Vec<LuaValue>,
    pub(super) text: Vec<u8>,
    /// Variable names are ranges of this buffer.
    pub(super) names: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct Prototype {
    pub code: Vec<Instruction>,
    pub lines: Vec<u32>,
    pub parameters: u8,
    pub registers: u8,
    pub varargs: Varargs,
    pub upvalues: Vec<(VariableHome, Range<u32>)>,
    /// In declaration order.
    pub locals: Vec<LocalVariable>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Varargs {
    #[default]
    None,
    Dots,
    /// A function that declares `...` but never uses it receives the values in a table `arg`, as in Lua 5.0.
    Table,
}

/// Where a function stores a variable.
#[derive(Clone, Copy, Debug)]
pub enum VariableHome {
    Register(u8),
    Upvalue(u8),
}

#[derive(Debug)]
pub struct LocalVariable {
    pub name: Range<u32>,
    pub scope: Range<u32>,
}

#[derive(Clone, Copy, Debug)]
pub struct Instruction {
    pub op: Opcode,
    pub a: u8,
    pub flag: bool,
    pub b: u16,
    pub c: u16,
    /// The target of a jump, or another large number.
    pub wide: u32,
}

/// `A` is the register `a`; `B` and `C` are the operands `b` and `c`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Opcode {
    /// `A = B`
    Move,
    /// `A =` the constant `wide`
    LoadConstant,
    /// `A = flag`, and `c` instructions are skipped
    LoadBoolean,
    /// Sets `b` registers to nil, starting at `a`
    LoadNil,
    /// `A =` the upvalue `b`
    GetUpvalue,
    SetUpvalue,
    /// `A =` the global that the constant `wide` names
    GetGlobal,
    SetGlobal,
    /// `A = B[C]`
    GetTable,
    /// `A[B] = C`
    SetTable,
    /// `A = B[C]`, and `B` into the next register
    GetMethod,
    /// `A = {}` with capacity for `wide` items and `(1 << b) / 2` fields
    NewTable,
    /// The `b` registers after `a` become the items of `A` after the first `wide`
    SetItems,
    /// `A = B + C`
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    /// `A = -B`
    Negate,
    Not,
    Length,
    /// `A =` the concatenation of the registers `b` to `c`
    Concat,
    Jump,
    /// Jumps if `(B == C) == flag`
    Equal,
    Less,
    LessEqual,
    /// Jumps if the truth of `B` is `flag`
    Test,
    /// Like `Test`, with `A = B` if it jumps
    TestSet,
    /// Calls `A` with the `b` registers after it, and stores `c` results starting at `a`
    Call,
    TailCall,
    /// Returns `b` registers, starting at `a`
    Return,
    /// The registers from `a` hold: index, limit, step, the visible variable
    ForPrepare,
    ForLoop,
    /// The registers from `a` hold: iterator, state, control, `c` visible variables
    ForIn,
    /// Closes the upvalues from `a` on
    Close,
    /// `A =` a closure of the prototype `wide`
    Closure,
    /// Copies `c` values of `...` to the registers from `a`
    Vararg,
}

impl Bytecode {
    /// Whether a function may be too large for C Lua. That jumps over at most 131,071 instructions, and may need two for one of ours.
    pub fn may_exceed_c_limits(&self) -> bool {
        const INSTRUCTIONS_MAX: usize = 65_000;
        const LOCALS_MAX: usize = 32_000;
        self.prototypes.iter().any(|it| it.code.len() > INSTRUCTIONS_MAX || it.locals.len() > LOCALS_MAX)
    }

    /// Approximate memory usage, computed identically on every machine.
    pub fn size_bytes(&self) -> usize {
        let of =
            |function: &Prototype| 128 + 16 * (function.code.len() + function.locals.len() + function.upvalues.len());
        let texts = self.name.len() + self.text.len() + self.names.len();
        256 + texts + self.constants.len() * size::VALUE + self.prototypes.iter().map(of).sum::<usize>()
    }
}

/// A chunk's name as it appears in error messages, for a C buffer of `room` bytes.
pub fn short_name(name: &[u8], room: usize) -> Vec<u8> {
    match name {
        [b'=', rest @ ..] => rest[..rest.len().min(room - 1)].to_vec(),
        [b'@', rest @ ..] if rest.len() > room - 8 => [b"...", &rest[rest.len() - (room - 8)..]].concat(),
        [b'@', rest @ ..] => rest.to_vec(),
        _ => {
            let len = name.iter().take(room - 17).take_while(|byte| !matches!(byte, b'\n' | b'\r')).count();
            [&b"[string \""[..], &name[..len], if len < name.len() { b"...\"]" } else { b"\"]" }].concat()
        }
    }
}
