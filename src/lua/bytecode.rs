//! Compiled code: instructions for a register machine, and the lines and names that error texts need.
//!
//! It is never stored or sent, and only the compiler makes it. So the machine trusts it.

use std::ops::Range;

use super::LuaValue;
use super::meter::size;

/// An operand from here on is a constant, below it a register.
pub const FIRST_CONSTANT: u16 = 256;
/// As a count of values: all up to the top of the stack.
pub const ALL: u16 = u16::MAX;

/// A compiled chunk. It belongs to no run, and threads can share it.
#[derive(Debug, Default)]
pub struct Bytecode {
    pub(super) name: Vec<u8>,
    /// The last is the chunk itself.
    pub(super) prototypes: Vec<Prototype>,
    /// Strings are ranges of `text`.
    pub(super) constants: Vec<LuaValue>,
    pub(super) text: Vec<u8>,
    /// The names of variables are ranges of this.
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
    /// In the order of their declarations.
    pub locals: Vec<LocalVariable>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Varargs {
    #[default]
    None,
    Dots,
    /// A function that declares `...` and never uses it finds the values in a table `arg`, as in Lua 5.0.
    Table,
}

/// Where a function has a variable.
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
    /// `b` registers from `a` on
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
    /// `A = {}` with room for `wide` items and `(1 << b) / 2` fields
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
    /// `A =` the registers `b` to `c`, joined
    Concat,
    Jump,
    /// Jumps if `(B == C) == flag`
    Equal,
    Less,
    LessEqual,
    /// Jumps if the truth of `B` is `flag`
    Test,
    /// The same, with `A = B` if it jumps
    TestSet,
    /// `A` with the `b` registers after it; `c` results from `a` on
    Call,
    TailCall,
    /// `b` registers from `a` on
    Return,
    /// From `a` on: index, limit, step, the visible variable
    ForPrepare,
    ForLoop,
    /// From `a` on: iterator, state, control, `c` visible variables
    ForIn,
    /// Closes the upvalues from `a` on
    Close,
    /// `A =` a closure of the prototype `wide`
    Closure,
    /// `c` values of `...` from `a` on
    Vararg,
}

impl Bytecode {
    /// About the memory that it holds. The same on every machine.
    pub fn size_bytes(&self) -> usize {
        let of =
            |function: &Prototype| 128 + 16 * (function.code.len() + function.locals.len() + function.upvalues.len());
        let texts = self.name.len() + self.text.len() + self.names.len();
        256 + texts + self.constants.len() * size::VALUE + self.prototypes.iter().map(of).sum::<usize>()
    }
}

/// The name of a chunk as error texts have it, where C has a buffer of `room` bytes for it.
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
