//! The outer interpreter loop (slow path): calls, returns, and instructions that allocate, use metamethods or fail.

use std::rc::Rc;

use super::straight::operand;
use super::{LoadedChunk, LuaClosure};
use crate::lua::bytecode::{ALL, Instruction, Opcode};
use crate::lua::meter::price;
use crate::lua::{Lua, LuaHost, LuaResult, LuaValue};

impl Lua {
    /// Runs until only `floor` calls are left.
    pub(super) fn execute(&mut self, host: &mut dyn LuaHost, floor: usize) -> LuaResult<()> {
        while self.thread.callers.len() > floor {
            let closure = self.closure(self.thread.frame.function).expect("native code has its frames below the floor");
            let chunk = Rc::clone(self.chunk(closure));
            let code = &chunk.code.prototypes[closure.prototype as usize].code;
            let instruction = self.run_straight(&closure, code, &chunk.constants)?;
            if self.meter.is_collection_due() {
                self.collect_garbage();
            }
            let slot = self.thread.frame.base + usize::from(instruction.a);
            match instruction.op {
                Opcode::Call => _ = self.start_call(host, slot, self.end_of(slot + 1, instruction.b), instruction.c)?,
                Opcode::TailCall => _ = self.start_tail_call(host, slot, self.end_of(slot + 1, instruction.b))?,
                Opcode::Return => {
                    self.close_upvalues(self.thread.frame.base);
                    self.finish_call(slot..self.end_of(slot, instruction.b));
                }
                Opcode::ForIn => self.iterate(host, instruction, slot)?,
                _ => self.run_general(host, closure, &chunk, instruction)?,
            }
        }
        Ok(())
    }

    #[inline]
    fn end_of(&self, first: usize, count: u16) -> usize {
        if count == ALL { self.thread.top } else { first + usize::from(count) }
    }

    #[inline(never)]
    fn run_general(
        &mut self,
        host: &mut dyn LuaHost,
        closure: LuaClosure,
        chunk: &LoadedChunk,
        instruction: &Instruction,
    ) -> LuaResult<()> {
        let Instruction { op, a, b, c, wide, flag } = *instruction;
        let base = self.thread.frame.base;
        let slot = base + usize::from(a);
        let value = |lua: &Self, which: u16| *operand(&lua.thread.stack[base..], &chunk.constants, which);
        let globals = closure.environment.unwrap_or(self.environment).into();
        self.meter.spend(1);
        let result = match op {
            Opcode::GetGlobal => self.index(host, globals, chunk.constants[wide as usize], None),
            Opcode::SetGlobal => {
                return self.assign(host, globals, chunk.constants[wide as usize], value(self, a.into()), None);
            }
            Opcode::GetTable => self.index(host, value(self, b), value(self, c), Some(b)),
            Opcode::SetTable => {
                return self.assign(host, value(self, a.into()), value(self, b), value(self, c), Some(a.into()));
            }
            Opcode::GetMethod => {
                self.thread.stack[slot + 1] = value(self, b);
                self.index(host, value(self, b), value(self, c), Some(b))
            }
            Opcode::NewTable => self.table(wide as usize, (1 << b) / 2).map(LuaValue::Table),
            Opcode::SetItems => return self.set_items(slot, b, wide as usize),
            Opcode::Length => Err(self.type_fault("get length of", value(self, b), Some(b))),
            Opcode::Concat => self.concatenate(host, base + usize::from(b), base + usize::from(c)),
            Opcode::Equal | Opcode::Less | Opcode::LessEqual => {
                if self.compare(host, op, value(self, b), value(self, c))? == flag {
                    self.thread.frame.pc = wide as usize;
                }
                return Ok(());
            }
            Opcode::ForPrepare => return self.prepare_range(slot, wide as usize),
            Opcode::Close => {
                self.close_upvalues(slot);
                return Ok(());
            }
            Opcode::Closure => self.make_closure(closure, wide, &chunk.code.prototypes[wide as usize]),
            Opcode::Vararg => {
                return self.copy_varargs(chunk.code.prototypes[closure.prototype as usize].parameters, slot, c);
            }
            _ => self.calculate(host, instruction, value(self, b), value(self, c)),
        };
        self.thread.stack[slot] = result?;
        Ok(())
    }

    fn copy_varargs(&mut self, parameters: u8, slot: usize, wanted: u16) -> LuaResult<()> {
        let values = self.vararg_slots(parameters);
        if wanted == ALL {
            self.reserve_stack(slot + values.len())?;
        }
        self.move_values(values, slot, wanted);
        Ok(())
    }

    fn set_items(&mut self, slot: usize, count: u16, stored: usize) -> LuaResult<()> {
        let items = &self.thread.stack[slot + 1..self.end_of(slot + 1, count)];
        if let LuaValue::Table(table) = self.thread.stack[slot] {
            let table = &mut self.tables[table.0 as usize];
            self.meter.spend(items.len() / price::VALUES_PER_STEP);
            table.grow_array(stored + items.len(), &mut self.meter)?;
            table.array[stored..stored + items.len()].copy_from_slice(items);
        }
        Ok(())
    }

    fn prepare_range(&mut self, slot: usize, turn: usize) -> LuaResult<()> {
        let mut number = |offset: usize, name: &str| {
            self.to_number(self.thread.stack[slot + offset])
                .ok_or_else(|| self.fault(format!("'for' {name} must be a number")))
        };
        let (first, limit, step) = (number(0, "initial value")?, number(1, "limit")?, number(2, "step")?);
        self.thread.stack[slot..slot + 3].copy_from_slice(&[first - step, limit, step].map(LuaValue::Number));
        self.thread.frame.pc = turn;
        Ok(())
    }

    /// One iteration of `for ... in`. The iterators of `pairs` and `ipairs` are handled without a call.
    #[inline(never)]
    fn iterate(&mut self, host: &mut dyn LuaHost, instruction: &Instruction, slot: usize) -> LuaResult<()> {
        if instruction.c > 2 || !self.iterate_over_table(slot) {
            self.thread.stack.copy_within(slot..slot + 3, slot + 3);
            self.call_nested(host, slot + 3, slot + 6, instruction.c)?;
        }
        if !self.thread.stack[slot + 3].is_nil() {
            self.thread.stack[slot + 2] = self.thread.stack[slot + 3];
            self.thread.frame.pc = instruction.wide as usize;
        }
        Ok(())
    }

    #[inline]
    fn iterate_over_table(&mut self, slot: usize) -> bool {
        let [LuaValue::Function(iterator), LuaValue::Table(table), control, key, value] =
            &mut self.thread.stack[slot..slot + 5]
        else {
            return false;
        };
        let table = &self.tables[table.0 as usize];
        self.meter.spend(1);
        match *control {
            LuaValue::Nil => return false,
            LuaValue::Number(index) if *iterator == self.library.next_item => {
                let next = crate::lua::library::index_after(index);
                *value = *table.get(&next, &self.strings, &self.meter);
                *key = if value.is_nil() { LuaValue::Nil } else { next };
            }
            _ if *iterator == self.library.next_pair => {
                let Some(position) = table.position(control, &self.strings, &self.meter) else { return false };
                (*key, *value) = table.advance(&mut (position + 1), &self.meter).unwrap_or_default();
            }
            _ => return false,
        }
        true
    }
}
