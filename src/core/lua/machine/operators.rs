//! Operator semantics for all value types: coercions, metamethods and errors.

use crate::lua::bytecode::{Instruction, Opcode};
use crate::lua::meter::{MemoryArea, StepMeter, price};
use crate::lua::{Lua, LuaHost, LuaResult, LuaTable, LuaValue, Raised};

/// The maximum length of an `__index` or `__newindex` chain.
const DELEGATIONS_MAX: usize = 100;

#[derive(Clone, Copy)]
pub enum Metamethod {
    Index,
    NewIndex,
    Call,
    Add,
    Subtract,
    Multiply,
    Divide,
    Modulo,
    Power,
    Negate,
    Concat,
    Equal,
    Less,
    LessEqual,
    ToString,
    Metatable,
}

/// In the order of [`Metamethod`].
#[rustfmt::skip]
pub const METAMETHOD_NAMES: [&str; 16] = [
    "__index", "__newindex", "__call", "__add", "__sub", "__mul", "__div", "__mod", "__pow", "__unm", "__concat",
    "__eq", "__lt", "__le", "__tostring", "__metatable",
];

#[inline]
pub fn arithmetic(op: Opcode, a: f64, b: f64, meter: &StepMeter) -> f64 {
    let priced = |result: f64| {
        if a.is_subnormal() | b.is_subnormal() | result.is_subnormal() {
            meter.spend(price::SUBNORMAL);
        }
        result
    };
    match op {
        Opcode::Add => a + b,
        Opcode::Subtract => a - b,
        Opcode::Multiply => priced(a * b),
        Opcode::Divide => priced(a / b),
        Opcode::Modulo => a - priced(a / b).floor() * b,
        Opcode::Power => {
            meter.spend(price::TRANSCENDENTAL);
            libm::pow(a, b)
        }
        _ => -a,
    }
}

impl Lua {
    #[inline]
    pub(in crate::lua) fn metatable(&self, value: LuaValue) -> Option<LuaTable> {
        match value {
            LuaValue::Table(table) => {
                self.meter.touch(MemoryArea::Table(table.0));
                self.contents(table).metatable
            }
            LuaValue::String(_) => Some(self.library.string_metatable),
            _ => None,
        }
    }

    #[inline]
    pub(in crate::lua) fn metamethod(&self, value: LuaValue, which: Metamethod) -> LuaValue {
        let Some(metatable) = self.metatable(value) else { return LuaValue::Nil };
        self.meter.spend(2);
        self.get(metatable, self.library.metamethod_names[which as usize])
    }

    /// `object[key]`. `register` is where the object came from, for error messages.
    pub(in crate::lua) fn index(
        &mut self,
        host: &mut dyn LuaHost,
        mut object: LuaValue,
        key: LuaValue,
        mut register: Option<u16>,
    ) -> LuaResult<LuaValue> {
        for _ in 0..DELEGATIONS_MAX {
            self.meter.charge(1)?;
            let own = if let LuaValue::Table(table) = object { Some(self.get(table, key)) } else { None };
            if let Some(value) = own.filter(|value| !value.is_nil()) {
                return Ok(value);
            }
            match self.metamethod(object, Metamethod::Index) {
                LuaValue::Nil => return own.ok_or_else(|| self.type_fault("index", object, register)),
                handler @ LuaValue::Function(_) => return self.call_value(host, handler, &[object, key]),
                other => (object, register) = (other, None),
            }
        }
        Err(self.fault("loop in gettable"))
    }

    /// `object[key] = value`.
    pub(super) fn assign(
        &mut self,
        host: &mut dyn LuaHost,
        mut object: LuaValue,
        key: LuaValue,
        value: LuaValue,
        mut register: Option<u16>,
    ) -> LuaResult<()> {
        for _ in 0..DELEGATIONS_MAX {
            let LuaValue::Table(table) = object else { return Err(self.type_fault("index", object, register)) };
            let handler = self.metamethod(object, Metamethod::NewIndex);
            if handler.is_nil() || !self.get(table, key).is_nil() {
                return self.set(table, key, value);
            }
            // C Lua allocates a node for the key before it consults the metatable, including any errors that this raises.
            self.set(table, key, LuaValue::Nil)?;
            if let LuaValue::Function(_) = handler {
                return self.call_value(host, handler, &[object, key, value]).map(|_| ());
            }
            (object, register) = (handler, None);
        }
        Err(self.fault("loop in settable"))
    }

    fn metamethod_of_either(&self, a: LuaValue, b: LuaValue, which: Metamethod) -> Option<LuaValue> {
        [a, b].into_iter().map(|value| self.metamethod(value, which)).find(|handler| !handler.is_nil())
    }

    fn metamethod_of_both(&self, a: LuaValue, b: LuaValue, which: Metamethod) -> Option<LuaValue> {
        let handler = self.metamethod(a, which);
        (!handler.is_nil() && self.strings.same(&handler, &self.metamethod(b, which), &self.meter)).then_some(handler)
    }

    pub(super) fn calculate(
        &mut self,
        host: &mut dyn LuaHost,
        instruction: &Instruction,
        a: LuaValue,
        b: LuaValue,
    ) -> LuaResult<LuaValue> {
        let (culprit, register) = match (self.to_number(a), self.to_number(b)) {
            (Some(a), Some(b)) => return Ok(arithmetic(instruction.op, a, b, &self.meter).into()),
            (None, _) => (a, instruction.b),
            _ => (b, instruction.c),
        };
        let which = match instruction.op {
            Opcode::Add => Metamethod::Add,
            Opcode::Subtract => Metamethod::Subtract,
            Opcode::Multiply => Metamethod::Multiply,
            Opcode::Divide => Metamethod::Divide,
            Opcode::Modulo => Metamethod::Modulo,
            Opcode::Power => Metamethod::Power,
            _ => Metamethod::Negate,
        };
        match self.metamethod_of_either(a, b, which) {
            Some(handler) => self.call_value(host, handler, &[a, b]),
            None => Err(self.type_fault("perform arithmetic on", culprit, Some(register))),
        }
    }

    /// `op` is one of the three comparisons. For `Equal`, only distinct tables reach this function.
    pub(in crate::lua) fn compare(
        &mut self,
        host: &mut dyn LuaHost,
        op: Opcode,
        a: LuaValue,
        b: LuaValue,
    ) -> LuaResult<bool> {
        let order = match (a, b) {
            (LuaValue::Number(a), LuaValue::Number(b)) => a.partial_cmp(&b),
            (LuaValue::String(a), LuaValue::String(b)) => Some(self.strings.compare(a, b, &self.meter)),
            _ => return self.compare_objects(host, op, a, b),
        };
        Ok(order.is_some_and(|order| if op == Opcode::Less { order.is_lt() } else { order.is_le() }))
    }

    fn compare_objects(&mut self, host: &mut dyn LuaHost, op: Opcode, a: LuaValue, b: LuaValue) -> LuaResult<bool> {
        let which = match op {
            Opcode::Equal => Metamethod::Equal,
            Opcode::Less => Metamethod::Less,
            _ => Metamethod::LessEqual,
        };
        if let Some(handler) = self.metamethod_of_both(a, b, which) {
            Ok(self.call_value(host, handler, &[a, b])?.is_true())
        } else if op == Opcode::Equal {
            Ok(false)
        } else if let Some(handler) = self.metamethod_of_both(b, a, Metamethod::Less) {
            Ok(!self.call_value(host, handler, &[b, a])?.is_true())
        } else {
            Err(self.order_fault(a.type_name(), b.type_name()))
        }
    }

    fn order_fault(&mut self, a: &str, b: &str) -> Raised {
        // C Lua compares type names by their third letter, so it treats a string and a thread as the same type.
        let what = if a[2..3] == b[2..3] { format!("two {a} values") } else { format!("{a} with {b}") };
        self.fault(format!("attempt to compare {what}"))
    }

    /// Concatenates the stack slots `first` to `last`, from right to left.
    pub(super) fn concatenate(&mut self, host: &mut dyn LuaHost, first: usize, mut last: usize) -> LuaResult<LuaValue> {
        while last > first {
            let texts = self.thread.stack[first..=last].iter().rev().take_while(|value| value.is_text()).count();
            let start = last + 1 - texts.max(2);
            let (a, b) = (self.thread.stack[start], self.thread.stack[last]);
            self.thread.stack[start] = if texts >= 2 {
                self.join_texts(start, last)?
            } else if let Some(handler) = self.metamethod_of_either(a, b, Metamethod::Concat) {
                self.call_value(host, handler, &[a, b])?
            } else {
                let (culprit, slot) = if a.is_text() { (b, last) } else { (a, start) };
                return Err(self.type_fault("concatenate", culprit, Some((slot - self.thread.frame.base) as u16)));
            };
            last = start;
        }
        Ok(self.thread.stack[first])
    }

    fn join_texts(&mut self, first: usize, last: usize) -> LuaResult<LuaValue> {
        for slot in first..=last {
            if let number @ LuaValue::Number(_) = self.thread.stack[slot] {
                self.thread.stack[slot] = self.display(number)?.into();
            }
        }
        self.strings.join(&self.thread.stack[first..=last], &mut self.meter).map(LuaValue::String)
    }
}
