//! The inner interpreter loop (fast path): instructions in the cases where they do not call, allocate or fail.
//!
//! Nothing is reallocated meanwhile, so the registers can stay borrowed. Also, this loop's large native frame is never part of a recursion.

use super::operators::arithmetic;
use super::{LuaClosure, Upvalue};
use crate::lua::LuaValue::{self, Boolean, Nil, Number, Table};
use crate::lua::bytecode::{FIRST_CONSTANT, Instruction, Opcode};
use crate::lua::meter::{MemoryArea, price};
use crate::lua::{Lua, LuaResult};

#[inline]
pub fn operand<'a>(registers: &'a [LuaValue], constants: &'a [LuaValue], operand: u16) -> &'a LuaValue {
    match operand.checked_sub(FIRST_CONSTANT) {
        Some(constant) => &constants[usize::from(constant)],
        None => &registers[usize::from(operand)],
    }
}

impl Lua {
    /// Runs the current call until an instruction needs the slow path. Returns that instruction, already charged and with `pc` past it.
    #[inline]
    pub(super) fn run_straight<'a>(
        &mut self,
        closure: &LuaClosure,
        code: &'a [Instruction],
        constants: &[LuaValue],
    ) -> LuaResult<&'a Instruction> {
        let Self { thread, meter, strings, tables, .. } = self;
        let (below, registers) = thread.stack.split_at_mut(thread.frame.base);
        let mut pc = thread.frame.pc;
        let left_over = loop {
            meter.charge(1)?;
            let instruction = &code[pc];
            let a = usize::from(instruction.a);
            pc += 1;

            macro_rules! operand {
                ($field:ident) => {
                    operand(registers, constants, instruction.$field)
                };
            }
            macro_rules! calculate {
                ($op:ident) => {{
                    let (Number(b), Number(c)) = (operand!(b), operand!(c)) else { break instruction };
                    registers[a] = Number(arithmetic(Opcode::$op, *b, *c, meter));
                }};
            }
            macro_rules! jump_if {
                ($truth:expr) => {
                    if $truth == instruction.flag {
                        pc = instruction.wide as usize;
                    }
                };
            }
            macro_rules! look_up {
                ($table:expr, $key:expr) => {{
                    let table = &tables[$table.0 as usize];
                    match table.get($key, strings, meter) {
                        Nil if table.metatable.is_some() => break instruction,
                        value => registers[a] = *value,
                    }
                }};
            }

            match instruction.op {
                Opcode::Move => registers[a] = registers[usize::from(instruction.b)],
                Opcode::LoadConstant => registers[a] = constants[instruction.wide as usize],
                Opcode::LoadBoolean => {
                    registers[a] = Boolean(instruction.flag);
                    pc += usize::from(instruction.c);
                }
                Opcode::LoadNil => {
                    meter.spend(usize::from(instruction.b) / price::VALUES_PER_STEP);
                    registers[a..a + usize::from(instruction.b)].fill(Nil);
                }
                Opcode::GetUpvalue | Opcode::SetUpvalue => {
                    let upvalue = self.captures[closure.captures as usize + usize::from(instruction.b)];
                    meter.touch(MemoryArea::Upvalue(upvalue));
                    let variable = match &mut self.upvalues[upvalue as usize] {
                        Upvalue::Closed(value) => value,
                        Upvalue::Open { thread: owner, slot } if *owner == thread.id => &mut below[*slot as usize],
                        Upvalue::Open { thread: owner, slot } => {
                            meter.touch(MemoryArea::Thread(owner.0));
                            &mut self.threads[owner.0 as usize].stack[*slot as usize]
                        }
                    };
                    if instruction.op == Opcode::GetUpvalue {
                        registers[a] = *variable
                    } else {
                        if upvalue < self.checkpoint.upvalues {
                            meter.spend(price::ALLOCATION);
                            self.checkpoint.saved_upvalues.entry(upvalue).or_insert(*variable);
                        }
                        *variable = registers[a]
                    }
                }
                Opcode::GetGlobal => {
                    look_up!(closure.environment.unwrap_or(self.environment), &constants[instruction.wide as usize])
                }
                Opcode::GetTable => {
                    let Table(table) = registers[usize::from(instruction.b)] else { break instruction };
                    look_up!(table, operand!(c));
                }
                Opcode::SetTable => {
                    let table = match registers[a] {
                        Table(table) if table.0 >= self.checkpoint.tables => &mut tables[table.0 as usize],
                        _ => break instruction,
                    };
                    let key = operand!(b);
                    let may_fill = table.metatable.is_none() && (!key.is_nil() || self.tolerates_nil_keys);
                    match table.get_mut(key, strings, meter) {
                        Some(place) if may_fill || !place.is_nil() => *place = *operand!(c),
                        _ => break instruction,
                    }
                }
                Opcode::Add => calculate!(Add),
                Opcode::Subtract => calculate!(Subtract),
                Opcode::Multiply => calculate!(Multiply),
                Opcode::Divide => calculate!(Divide),
                Opcode::Modulo => calculate!(Modulo),
                Opcode::Power => calculate!(Power),
                Opcode::Negate => calculate!(Negate),
                Opcode::Not => registers[a] = Boolean(!operand!(b).is_true()),
                Opcode::Length => {
                    registers[a] = match operand!(b) {
                        LuaValue::String(string) => Number(string.len.into()),
                        Table(table) => Number((tables[table.0 as usize].length(strings, meter) as u32).into()),
                        _ => break instruction,
                    }
                }
                Opcode::Jump => pc = instruction.wide as usize,
                Opcode::Equal => match (operand!(b), operand!(c)) {
                    (Table(b), Table(c)) if b != c && tables[b.0 as usize].metatable.is_some() => break instruction,
                    (b, c) => jump_if!(strings.same(b, c, meter)),
                },
                Opcode::Less | Opcode::LessEqual => {
                    let (Number(b), Number(c)) = (operand!(b), operand!(c)) else { break instruction };
                    jump_if!(if instruction.op == Opcode::Less { b < c } else { b <= c });
                }
                Opcode::Test => jump_if!(registers[usize::from(instruction.b)].is_true()),
                Opcode::TestSet => {
                    if operand!(b).is_true() == instruction.flag {
                        (registers[a], pc) = (*operand!(b), instruction.wide as usize);
                    }
                }
                Opcode::ForLoop => {
                    if let [Number(index), Number(limit), Number(step), visible] = &mut registers[a..a + 4] {
                        *index += *step;
                        if if *step > 0.0 { index <= limit } else { limit <= index } {
                            (*visible, pc) = (Number(*index), instruction.wide as usize);
                        }
                    }
                }
                _ => break instruction,
            }
        };
        thread.frame.pc = pc;
        Ok(left_over)
    }
}
