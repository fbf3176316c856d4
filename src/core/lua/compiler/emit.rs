//! Code generation: instructions, register allocation, constants and jumps.
//!
//! The code for an expression is completed as late as possible, because only its use determines whether it is needed in a register, as an
//! operand, or as a jump. Temporary registers form a stack above the locals.

use ExpressionKind as Kind;

use super::{Compiler, SyntaxResult};
use crate::lua::bytecode::{FIRST_CONSTANT, Instruction, Opcode};
use crate::lua::strings::hash_bytes;
use crate::lua::{LuaString, LuaValue};

/// The first constants of every chunk.
pub const FIXED_CONSTANTS: [LuaValue; 3] = [LuaValue::Nil, LuaValue::Boolean(false), LuaValue::Boolean(true)];
const REGISTERS_MAX: usize = 249;

/// The first and last of a list of unpatched jumps. Until it is patched, each jump's target links to the next one.
#[derive(Clone, Copy, Default)]
pub struct JumpList(Option<(u32, u32)>);

#[derive(Clone, Copy)]
pub struct OpenExpression {
    pub kind: ExpressionKind,
    /// The jumps that short-circuit the expression when it is false, and when it is true.
    pub exits: [JumpList; 2],
}

#[derive(Clone, Copy, PartialEq)]
pub enum ExpressionKind {
    Nil,
    Boolean(bool),
    Number(f64),
    String(u32),
    Local(u8),
    Upvalue(u8),
    Global(u32),
    Indexed {
        table: u8,
        key: u16,
    },
    /// The instruction jumps if the expression is true.
    Comparison(u32),
    /// The instruction computes the value, but has no destination register yet.
    Unplaced(u32),
    Register(u8),
    /// The instruction's result count can still be set.
    Call(u32),
    Vararg(u32),
}

impl From<ExpressionKind> for OpenExpression {
    fn from(kind: ExpressionKind) -> Self {
        Self { kind, exits: Default::default() }
    }
}

impl OpenExpression {
    pub fn has_exits(&self) -> bool {
        self.exits.iter().any(|list| list.0.is_some())
    }

    pub fn is_multiple(&self) -> bool {
        matches!(self.kind, Kind::Call(_) | Kind::Vararg(_))
    }
}

impl ExpressionKind {
    /// The truth value of a constant, or `None` for other expressions.
    fn truth(self) -> Option<bool> {
        match self {
            Self::Nil | Self::Boolean(false) => Some(false),
            Self::Boolean(true) | Self::Number(_) | Self::String(_) => Some(true),
            _ => None,
        }
    }
}

impl JumpList {
    pub fn of(jump: u32) -> Self {
        Self(Some((jump, jump)))
    }
}

impl Compiler<'_> {
    pub fn here(&self) -> u32 {
        self.function.prototype.code.len() as u32
    }

    pub fn at(&mut self, pc: u32) -> &mut Instruction {
        &mut self.function.prototype.code[pc as usize]
    }

    pub fn emit(&mut self, op: Opcode, a: u8, b: u16, c: u16) -> u32 {
        self.function.prototype.code.push(Instruction { op, a, flag: false, b, c, wide: 0 });
        self.function.prototype.lines.push(self.last_line);
        self.here() - 1
    }

    pub fn emit_wide(&mut self, op: Opcode, a: u8, wide: u32) -> u32 {
        let pc = self.emit(op, a, 0, 0);
        self.at(pc).wide = wide;
        pc
    }

    pub fn emit_flagged(&mut self, op: Opcode, a: u8, b: u16, c: u16, flag: bool) -> u32 {
        let pc = self.emit(op, a, b, c);
        self.at(pc).flag = flag;
        pc
    }

    pub fn set_line(&mut self, line: u32) {
        if let Some(last) = self.function.prototype.lines.last_mut() {
            *last = line;
        }
    }

    pub fn string_constant(&mut self, symbol: u32) -> u32 {
        let next = self.output.constants.len() as u32;
        let index = *self.meaning(symbol).constant.get_or_insert(next);
        if index == next {
            let range = &self.lexer.symbols[symbol as usize];
            let bytes = &self.lexer.spellings[range.start as usize..range.end as usize];
            let string =
                LuaString { start: self.output.text.len() as u32, len: bytes.len() as u32, hash: hash_bytes(bytes) };
            self.output.text.extend_from_slice(bytes);
            self.output.constants.push(string.into());
        }
        index
    }

    fn constant(&mut self, kind: Kind) -> Option<u32> {
        Some(match kind {
            Kind::Nil => 0,
            Kind::Boolean(value) => 1 + u32::from(value),
            Kind::String(symbol) => self.string_constant(symbol),
            Kind::Number(number) => *self.numbers.entry(number.to_bits()).or_insert_with(|| {
                self.output.constants.push(number.into());
                self.output.constants.len() as u32 - 1
            }),
            _ => return None,
        })
    }

    /// Reserves consecutive registers, and returns the first.
    pub fn reserve(&mut self, registers: usize) -> SyntaxResult<u8> {
        let end = usize::from(self.function.free_register) + registers;
        if end > REGISTERS_MAX {
            return self.fail("function or expression too complex");
        }
        self.function.prototype.registers = self.function.prototype.registers.max(end as u8);
        Ok(std::mem::replace(&mut self.function.free_register, end as u8))
    }

    pub fn release(&mut self, operand: u16) {
        if (self.local_count().into()..FIRST_CONSTANT).contains(&operand) {
            self.function.free_register -= 1;
        }
    }

    pub fn release_value(&mut self, value: OpenExpression) {
        if let Kind::Register(register) = value.kind {
            self.release(register.into());
        }
    }

    pub fn jump(&mut self) -> JumpList {
        JumpList::of(self.emit(Opcode::Jump, 0, 0, 0))
    }

    pub fn chain(&mut self, a: JumpList, b: JumpList) -> JumpList {
        let (Some((first, end)), Some((start, last))) = (a.0, b.0) else { return JumpList(a.0.or(b.0)) };
        self.at(end).wide = start;
        JumpList(Some((first, last)))
    }

    fn for_each_jump(&mut self, list: JumpList, mut visit: impl FnMut(&mut Instruction)) {
        let Some((mut pc, last)) = list.0 else { return };
        while pc != last {
            let jump = self.at(pc);
            pc = jump.wide;
            visit(jump);
        }
        visit(self.at(last));
    }

    pub fn patch(&mut self, list: JumpList, target: u32) {
        self.for_each_jump(list, |jump| {
            drop_value(jump);
            jump.wide = target;
        });
    }

    pub fn patch_here(&mut self, list: JumpList) {
        self.patch(list, self.here());
    }

    /// Sets the result count of a call or `...`. Afterwards, the register of the first result is reserved.
    pub fn set_count(&mut self, value: OpenExpression, count: u16) -> SyntaxResult<()> {
        if let Kind::Vararg(pc) = value.kind {
            self.at(pc).a = self.reserve(1)?;
        }
        if let Kind::Call(pc) | Kind::Vararg(pc) = value.kind {
            self.at(pc).c = count;
        }
        Ok(())
    }

    /// Reduces a variable, a call or `...` to a single value.
    pub fn evaluate(&mut self, value: OpenExpression) -> OpenExpression {
        let kind = match value.kind {
            Kind::Local(register) => Kind::Register(register),
            Kind::Upvalue(index) => Kind::Unplaced(self.emit(Opcode::GetUpvalue, 0, index.into(), 0)),
            Kind::Global(name) => Kind::Unplaced(self.emit_wide(Opcode::GetGlobal, 0, name)),
            Kind::Indexed { table, key } => {
                self.release(key);
                self.release(table.into());
                Kind::Unplaced(self.emit(Opcode::GetTable, 0, table.into(), key))
            }
            Kind::Call(pc) => Kind::Register(self.at(pc).a),
            Kind::Vararg(pc) => Kind::Unplaced(pc),
            other => other,
        };
        OpenExpression { kind, ..value }
    }

    /// Puts an evaluated expression into a register, on all of its exit paths.
    fn place(&mut self, mut value: OpenExpression, register: u8) {
        match value.kind {
            Kind::Unplaced(pc) => self.at(pc).a = register,
            Kind::Register(from) if from != register => _ = self.emit(Opcode::Move, register, from.into(), 0),
            Kind::Comparison(pc) => value.exits[1] = self.chain(value.exits[1], JumpList::of(pc)),
            other => {
                if let Some(constant) = self.constant(other) {
                    self.emit_wide(Opcode::LoadConstant, register, constant);
                }
            }
        }
        if value.has_exits() {
            self.place_exits(value, register);
        }
    }

    /// A `TestSet` jump carries its own value. Other jumps go to code that loads `false` or `true`.
    fn place_exits(&mut self, value: OpenExpression, register: u8) {
        let mut needs_booleans = false;
        for list in value.exits {
            self.for_each_jump(list, |jump| needs_booleans |= jump.op != Opcode::TestSet);
        }
        let mut loads = [0; 2];
        if needs_booleans {
            if !matches!(value.kind, Kind::Comparison(_)) {
                self.emit_wide(Opcode::Jump, 0, self.here() + 3);
            }
            loads =
                [false, true].map(|truth| self.emit_flagged(Opcode::LoadBoolean, register, 0, (!truth).into(), truth));
        }
        let end = self.here();
        for (list, load) in value.exits.into_iter().zip(loads) {
            self.for_each_jump(list, |jump| match jump.op {
                Opcode::TestSet => (jump.a, jump.wide) = (register, end),
                _ => jump.wide = load,
            });
        }
    }

    /// Puts a value into the next free register.
    pub fn push(&mut self, value: OpenExpression) -> SyntaxResult<u8> {
        let value = self.evaluate(value);
        self.release_value(value);
        let register = self.reserve(1)?;
        self.place(value, register);
        Ok(register)
    }

    pub fn register(&mut self, value: OpenExpression) -> SyntaxResult<u8> {
        let value = self.evaluate(value);
        match value.kind {
            Kind::Register(register) if !value.has_exits() => Ok(register),
            _ => self.push(value),
        }
    }

    pub fn operand(&mut self, value: OpenExpression) -> SyntaxResult<u16> {
        let constant = if value.has_exits() { None } else { self.constant(value.kind) };
        match constant.and_then(|index| u16::try_from(index + u32::from(FIRST_CONSTANT)).ok()) {
            Some(operand) => Ok(operand),
            None => self.register(value).map(u16::from),
        }
    }

    pub fn store(&mut self, variable: Kind, value: OpenExpression) -> SyntaxResult<()> {
        if let Kind::Local(register) = variable {
            let value = self.evaluate(value);
            self.release_value(value);
            self.place(value, register);
        } else if let Kind::Indexed { table, key } = variable {
            let operand = self.operand(value)?;
            self.emit(Opcode::SetTable, table, key, operand);
            self.release(operand);
        } else {
            let register = self.register(value)?;
            match variable {
                Kind::Upvalue(index) => self.emit(Opcode::SetUpvalue, register, index.into(), 0),
                Kind::Global(name) => self.emit_wide(Opcode::SetGlobal, register, name),
                _ => return self.fail("syntax error"),
            };
            self.release(register.into());
        }
        Ok(())
    }

    /// Returns the jumps that are taken if the value's truth is `truth`. Otherwise execution falls through.
    pub fn jump_if(&mut self, value: OpenExpression, truth: bool) -> SyntaxResult<JumpList> {
        let value = self.evaluate(value);
        let jump = match value.kind {
            constant if constant.truth() == Some(!truth) => JumpList::default(),
            Kind::Comparison(pc) => {
                self.at(pc).flag ^= !truth;
                JumpList::of(pc)
            }
            Kind::Unplaced(pc) if self.at(pc).op == Opcode::Not => {
                let not = self.at(pc);
                (not.op, not.a, not.flag) = (Opcode::Test, not.b as u8, !truth);
                JumpList::of(pc)
            }
            other => {
                let register = self.register(other.into())?;
                self.release(register.into());
                JumpList::of(self.emit_flagged(Opcode::TestSet, register, register.into(), 0, truth))
            }
        };
        self.patch_here(value.exits[usize::from(!truth)]);
        Ok(self.chain(value.exits[usize::from(truth)], jump))
    }

    pub fn not(&mut self, value: OpenExpression) -> SyntaxResult<OpenExpression> {
        let value = self.evaluate(value);
        let kind = if let Some(truth) = value.kind.truth() {
            Kind::Boolean(!truth)
        } else if let Kind::Comparison(pc) = value.kind {
            self.at(pc).flag ^= true;
            value.kind
        } else {
            let register = self.register(value.kind.into())?.into();
            self.release(register);
            Kind::Unplaced(self.emit(Opcode::Not, 0, register, 0))
        };
        for list in value.exits {
            self.for_each_jump(list, drop_value);
        }
        Ok(OpenExpression { kind, exits: [value.exits[1], value.exits[0]] })
    }
}

fn drop_value(jump: &mut Instruction) {
    if jump.op == Opcode::TestSet {
        jump.op = Opcode::Test;
    }
}
