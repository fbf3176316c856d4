//! A data-flow analysis of bytecode: finds every `redis.call` that a chunk can make, and which of its arguments are declared keys.
//!
//! It is an abstract interpretation, repeated until nothing changes. Registers are followed along the control flow. A function's
//! parameters and results, and each captured variable, have one value for all calls. The contents of tables are not followed.
//!
//! A value *escapes* when it is stored in a table or passed to an unknown function. An escaped closure may be called with anything. If the
//! table of keys or a way to call commands escapes, the analysis gives up. It also gives up on metatables, `_G` and `loadstring`.

mod calls;
mod value;

use std::collections::BTreeMap;

use super::LuaValue;
use super::bytecode::{ALL, Bytecode, FIRST_CONSTANT, Instruction, Opcode, VariableHome};
pub use calls::{CallArgument, HostCall};
use value::{
    CLOSURE, CONSTANT, EXTENDED_KEY, HOST, HOST_CALL, KEY, KEYS, NEW_TABLE, NEXT, NIL, OTHER, PAIRS, PCALL,
    REGISTER_FUNCTION, TRACKED, UNPACK, Value, Values,
};

/// Bounds time and memory: the instructions visited and the values copied, in all passes.
const WORK_MAX: usize = 1 << 20;

/// The globals that give no access to other globals, to metatables or to new code.
#[rustfmt::skip]
const HARMLESS_GLOBALS: [&str; 23] = [
    "ARGV", "_VERSION", "assert", "bit", "cjson", "cmsgpack", "collectgarbage", "coroutine", "error", "gcinfo", "math", "os", "rawequal",
    "rawget", "rawset", "select", "string", "struct", "table", "tonumber", "tostring", "type", "xpcall",
];

/// All calls of commands that a script, or any function that a library registers, can make. `None` if they cannot be determined.
pub fn host_calls(code: &Bytecode) -> Option<Vec<HostCall>> {
    let functions = code.prototypes.iter().map(|_| Function::default()).collect();
    let mut analysis =
        Analysis { code, functions, captured: BTreeMap::new(), calls: Vec::new(), work: 0, is_changed: true };
    analysis.enter(code.prototypes.len().checked_sub(1)? as u32, &Values::default())?;
    while std::mem::take(&mut analysis.is_changed) {
        analysis.calls.clear();
        // A function precedes the one that contains it.
        (0..code.prototypes.len()).rev().try_for_each(|function| analysis.pass(function))?;
    }
    Some(analysis.calls)
}

/// A local variable that closures share: its function and its register.
type Variable = (usize, usize);

/// Methods return `None` to give up.
struct Analysis<'a> {
    code: &'a Bytecode,
    functions: Vec<Function>,
    captured: BTreeMap<Variable, Value>,
    /// The calls that the current pass has found.
    calls: Vec<HostCall>,
    work: usize,
    /// Whether another pass is needed.
    is_changed: bool,
}

#[derive(Default)]
struct Function {
    /// The parameters, and then one value for `...`. Empty while no call of the function is known.
    parameters: Vec<Value>,
    result: Value,
    has_escaped: bool,
    upvalues: Vec<Variable>,
    /// The registers at each jump target.
    targets: BTreeMap<usize, Vec<Register>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Register {
    value: Value,
    /// Whether a closure may share it.
    is_captured: bool,
}

/// The state at one instruction.
struct Frame {
    function: usize,
    pc: usize,
    registers: Vec<Register>,
}

impl<'a> Analysis<'a> {
    fn charge(&mut self, work: usize) -> Option<()> {
        self.work += work;
        (self.work <= WORK_MAX).then_some(())
    }

    /// Visits the reachable instructions of a function once.
    fn pass(&mut self, function: usize) -> Option<()> {
        let prototype = &self.code.prototypes[function];
        self.charge(1)?;
        let Some((_, parameters)) = self.functions[function].parameters.split_last() else { return Some(()) };
        // The register after the parameters may hold the table `arg`.
        let values = parameters.iter().copied().chain([Value::of(OTHER)]).chain(std::iter::repeat(Value::default()));
        let registers = values.take(usize::from(prototype.registers) + 1);
        let registers = registers.map(|value| Register { value, is_captured: false }).collect();
        let (mut frame, mut is_reached) = (Frame { function, pc: 0, registers }, true);
        self.charge(prototype.code.len() + frame.registers.len())?;
        for (pc, instruction) in prototype.code.iter().enumerate() {
            frame.pc = pc;
            if self.functions[function].targets.contains_key(&pc) {
                if is_reached {
                    self.jump(&frame, pc)?;
                }
                frame.registers.clone_from(&self.functions[function].targets[&pc]);
                is_reached = true;
            }
            is_reached = is_reached && self.step(&mut frame, *instruction)?;
        }
        Some(())
    }

    fn jump(&mut self, frame: &Frame, target: usize) -> Option<()> {
        self.charge(frame.registers.len())?;
        let known = self.functions[frame.function].targets.remove(&target);
        let mut is_changed = known.is_none();
        let mut known = known.unwrap_or_else(|| frame.registers.clone());
        for (known, new) in known.iter_mut().zip(&frame.registers) {
            let value = self.union(known.value, new.value)?;
            let both = Register { value, is_captured: known.is_captured || new.is_captured };
            is_changed |= std::mem::replace(known, both) != both;
        }
        self.functions[frame.function].targets.insert(target, known);
        self.is_changed |= is_changed;
        Some(())
    }

    /// Interprets one instruction. Returns whether control may pass to the next.
    fn step(&mut self, frame: &mut Frame, instruction: Instruction) -> Option<bool> {
        let Instruction { op, b, c, wide, .. } = instruction;
        let (a, target) = (usize::from(instruction.a), wide as usize);
        let result = match op {
            Opcode::Move => self.operand(frame, b)?,
            Opcode::LoadConstant => self.constant(wide),
            Opcode::LoadBoolean if c > 0 => {
                self.write(frame, a, Value::of(NIL))?;
                return self.jump(frame, frame.pc + 1 + usize::from(c)).map(|()| false);
            }
            Opcode::LoadBoolean | Opcode::Not => Value::of(NIL),
            Opcode::LoadNil => return self.write_all(frame, a, b, &Values::default()).map(|()| true),
            Opcode::GetUpvalue => *self.captured.get(self.functions[frame.function].upvalues.get(usize::from(b))?)?,
            Opcode::SetUpvalue => {
                let (variable, value) =
                    (*self.functions[frame.function].upvalues.get(usize::from(b))?, self.read(frame, a)?);
                return self.share(variable, value).map(|()| true);
            }
            Opcode::GetGlobal => self.global(wide)?,
            Opcode::SetGlobal => return None,
            Opcode::GetTable => {
                let (table, key) = (self.operand(frame, b)?, self.operand(frame, c)?);
                self.index(table, key)?
            }
            Opcode::SetTable => return self.set_field(frame, a, b, c).map(|()| true),
            Opcode::GetMethod => {
                let (table, key) = (self.operand(frame, b)?, self.operand(frame, c)?);
                self.write(frame, a + 1, table)?;
                self.index(table, key)?
            }
            Opcode::NewTable => Value::of(NEW_TABLE),
            Opcode::SetItems => {
                let items = self.values(frame, a + 1, b)?;
                return items.from(0).try_for_each(|item| self.escape(item)).map(|()| true);
            }
            Opcode::Add
            | Opcode::Subtract
            | Opcode::Multiply
            | Opcode::Divide
            | Opcode::Modulo
            | Opcode::Power
            | Opcode::Negate
            | Opcode::Length => Value::of(OTHER),
            Opcode::Concat if self.operand(frame, b)?.is_only(KEY | EXTENDED_KEY | NIL) => Value::of(EXTENDED_KEY),
            Opcode::Concat => Value::of(OTHER),
            Opcode::Jump | Opcode::ForPrepare => return self.jump(frame, target).map(|()| false),
            Opcode::Equal | Opcode::Less | Opcode::LessEqual | Opcode::Test => {
                return self.jump(frame, target).map(|()| true);
            }
            Opcode::TestSet => {
                let value = self.operand(frame, b)?;
                return self.jump_with(frame, target, a, if instruction.flag { value } else { Value::of(NIL) });
            }
            Opcode::ForLoop => return self.jump_with(frame, target, a + 3, Value::of(OTHER)),
            Opcode::ForIn => {
                let (iterator, arguments) = (self.read(frame, a)?, self.values(frame, a + 1, 2)?);
                let results = self.call(iterator, &arguments)?;
                self.write_all(frame, a + 3, c, &results)?;
                return self.jump_with(frame, target, a + 2, results.get(0));
            }
            Opcode::Call => {
                let known = self.calls.len();
                let results = self.call_at(frame, a, b)?;
                self.calls[known..].iter_mut().for_each(|call| call.is_statement = c == 0);
                return self.write_all(frame, a, c, &results).map(|()| true);
            }
            Opcode::TailCall => {
                let results = self.call_at(frame, a, b)?;
                return self.leave(frame.function, &results).map(|()| false);
            }
            Opcode::Return => {
                let results = self.values(frame, a, b)?;
                return self.leave(frame.function, &results).map(|()| false);
            }
            Opcode::Close => {
                frame.registers.iter_mut().skip(a).for_each(|register| register.is_captured = false);
                return Some(true);
            }
            Opcode::Closure => return self.make_closure(frame, a, wide).map(|()| true),
            Opcode::Vararg => {
                let values = Values::any_number_of(*self.functions[frame.function].parameters.last()?);
                return self.write_all(frame, a, c, &values).map(|()| true);
            }
        };
        self.write(frame, a, result).map(|()| true)
    }

    /// A conditional jump that sets a register only if it is taken.
    fn jump_with(&mut self, frame: &mut Frame, target: usize, at: usize, value: Value) -> Option<bool> {
        let before = *frame.registers.get(at)?;
        self.write(frame, at, value)?;
        self.jump(frame, target)?;
        frame.registers[at] = before;
        Some(true)
    }

    fn constant(&self, index: u32) -> Value {
        match self.code.constants[index as usize] {
            LuaValue::Nil | LuaValue::Boolean(_) => Value::of(NIL),
            _ => Value { constant: Some(index), ..Value::of(CONSTANT) },
        }
    }

    /// The string that a value is, unless it is `nil`.
    fn text(&self, value: Value) -> Option<&'a [u8]> {
        let index = value.constant.filter(|_| value.is_only(CONSTANT | NIL))?;
        let LuaValue::String(string) = self.code.constants[index as usize] else { return None };
        self.code.text.get(string.start as usize..(string.start + string.len) as usize)
    }

    fn global(&self, name: u32) -> Option<Value> {
        Some(Value::of(match self.text(self.constant(name))? {
            b"KEYS" => KEYS,
            b"redis" | b"server" => HOST,
            b"pairs" | b"ipairs" => PAIRS,
            b"next" => NEXT,
            b"unpack" => UNPACK,
            b"pcall" => PCALL,
            name if HARMLESS_GLOBALS.iter().any(|harmless| harmless.as_bytes() == name) => OTHER,
            _ => return None,
        }))
    }

    fn index(&self, table: Value, key: Value) -> Option<Value> {
        let mut kinds = if table.is_only(KEYS | HOST | NIL) { 0 } else { OTHER };
        if table.may_be(KEYS) {
            kinds |= KEY | NIL;
        }
        if table.may_be(HOST) {
            kinds |= match self.text(key)? {
                b"call" | b"pcall" => HOST_CALL,
                b"register_function" => REGISTER_FUNCTION,
                _ => OTHER,
            };
        }
        Some(Value::of(kinds))
    }

    fn set_field(&mut self, frame: &mut Frame, table: usize, key: u16, value: u16) -> Option<()> {
        let (key, value) = (self.operand(frame, key)?, self.operand(frame, value)?);
        self.escape(key)?;
        let register = frame.registers.get_mut(table)?;
        if !register.is_captured && register.value == Value::of(NEW_TABLE) && value.is_only(CLOSURE) {
            // It may be the callback in `redis.register_function{...}`.
            register.value.prototype = value.prototype;
            return Some(());
        }
        if register.is_captured || !register.value.is_only(NEW_TABLE) {
            let table = self.read(frame, table)?;
            self.escape(table)?;
        }
        self.escape(value)
    }

    fn make_closure(&mut self, frame: &mut Frame, at: usize, prototype: u32) -> Option<()> {
        // A local function can refer to itself.
        self.write(frame, at, Value { prototype: Some(prototype), ..Value::of(CLOSURE) })?;
        let mut upvalues = Vec::new();
        for (home, _) in &self.code.prototypes[prototype as usize].upvalues {
            upvalues.push(match *home {
                VariableHome::Upvalue(index) => *self.functions[frame.function].upvalues.get(usize::from(index))?,
                VariableHome::Register(register) => {
                    let variable = (frame.function, usize::from(register));
                    let value = self.read(frame, variable.1)?;
                    frame.registers[variable.1].is_captured = true;
                    self.share(variable, value)?;
                    variable
                }
            });
        }
        self.charge(upvalues.len())?;
        self.functions[prototype as usize].upvalues = upvalues;
        Some(())
    }

    fn operand(&mut self, frame: &mut Frame, operand: u16) -> Option<Value> {
        match operand.checked_sub(FIRST_CONSTANT) {
            Some(index) => Some(self.constant(index.into())),
            None => self.read(frame, operand.into()),
        }
    }

    /// A copy of a register's value.
    fn read(&mut self, frame: &mut Frame, at: usize) -> Option<Value> {
        let register = frame.registers.get_mut(at)?;
        if register.value.may_be(NEW_TABLE) {
            self.escape(Value { kinds: OTHER, ..register.value })?;
            register.value =
                Value { kinds: register.value.kinds & !NEW_TABLE | OTHER, prototype: None, ..register.value };
        }
        let shared = self.captured.get(&(frame.function, at)).filter(|_| register.is_captured);
        self.union(register.value, shared.copied().unwrap_or_default())
    }

    /// Reads `count` registers. If that is [`ALL`], they end with the results of the previous instruction.
    fn values(&mut self, frame: &mut Frame, first: usize, count: u16) -> Option<Values> {
        let (mut end, mut rest) = (first + usize::from(count), Value::default());
        if count == ALL {
            let previous = self.code.prototypes[frame.function].code[frame.pc.checked_sub(1)?];
            end = (matches!(previous.op, Opcode::Call | Opcode::Vararg) && previous.c == ALL)
                .then_some(previous.a.into())?;
            rest = self.read(frame, end)?;
        }
        Some(Values { first: (first..end).map(|at| self.read(frame, at)).collect::<Option<_>>()?, rest })
    }

    fn write(&mut self, frame: &mut Frame, at: usize, mut value: Value) -> Option<()> {
        let register = frame.registers.get_mut(at)?;
        if register.is_captured {
            if value.may_be(NEW_TABLE) {
                value = Value::of(OTHER);
            }
            self.share((frame.function, at), value)?;
        }
        register.value = value;
        Some(())
    }

    /// Sets `count` registers. If that is [`ALL`], the first stands for all of them.
    fn write_all(&mut self, frame: &mut Frame, first: usize, count: u16, values: &Values) -> Option<()> {
        if count == ALL {
            let any = self.union_of(values.from(0))?;
            return self.write(frame, first, any);
        }
        self.charge(count.into())?;
        (0..usize::from(count)).try_for_each(|offset| self.write(frame, first + offset, values.get(offset)))
    }

    fn share(&mut self, variable: Variable, value: Value) -> Option<()> {
        let both = self.widen(self.captured.get(&variable).copied().unwrap_or_default(), value)?;
        self.captured.insert(variable, both);
        Some(())
    }

    /// Like `union`, for a value that earlier instructions may have used.
    fn widen(&mut self, known: Value, new: Value) -> Option<Value> {
        let both = self.union(known, new)?;
        self.is_changed |= both != known;
        Some(both)
    }

    fn union(&mut self, one: Value, other: Value) -> Option<Value> {
        let (both, dropped) = one.union(other);
        self.escape(Value { prototype: dropped, ..Value::default() })?;
        Some(both)
    }

    fn union_of(&mut self, mut values: impl Iterator<Item = Value>) -> Option<Value> {
        values.try_fold(Value::default(), |all, value| self.union(all, value))
    }

    fn escape(&mut self, value: Value) -> Option<()> {
        if value.may_be(TRACKED) {
            return None;
        }
        let Some(prototype) = value.prototype else { return Some(()) };
        if !std::mem::replace(&mut self.functions[prototype as usize].has_escaped, true) {
            self.is_changed = true;
            self.enter(prototype, &Values::any_number_of(Value::of(OTHER)))?;
        }
        Some(())
    }
}
