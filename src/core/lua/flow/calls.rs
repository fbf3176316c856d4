//! Calls and returns of closures, of the library functions that the analysis knows, and of commands.

use super::value::{
    CLOSURE, CONSTANT, EXTENDED_KEY, HOST_CALL, KEY, KEYS, NEW_TABLE, NEXT, NIL, OTHER, PAIRS, PCALL,
    REGISTER_FUNCTION, UNPACK, Value, Values,
};
use super::{Analysis, Frame};
use crate::lua::LuaValue;
use crate::lua::bytecode::Varargs;

/// A longer string is not the name of a command or an option.
const LITERAL_BYTES_MAX: usize = 64;

/// What is known about an argument, if the call does not fail because it is `nil`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallArgument {
    Literal(Vec<u8>),
    /// One of the declared keys.
    Key,
    /// A string that starts with one of the declared keys.
    ExtendedKey,
    Unknown,
}

/// One place in the code that calls `redis.call` or `redis.pcall`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostCall {
    /// The arguments at known positions, starting with the command's name.
    pub first: Vec<CallArgument>,
    /// The further arguments, whose number is not known.
    pub rest: Option<CallArgument>,
    /// Whether the call is a statement, whose result is dropped.
    pub is_statement: bool,
}

impl Analysis<'_> {
    /// Calls the function in a register with the `count` registers after it.
    pub(super) fn call_at(&mut self, frame: &mut Frame, at: usize, count: u16) -> Option<Values> {
        let callee = self.read(frame, at)?;
        let only = frame.registers.get(at + 1).map(|register| register.value).filter(|_| count == 1);
        let arguments = match only.filter(|only| callee == Value::of(REGISTER_FUNCTION) && only.kinds == NEW_TABLE) {
            Some(table) => Values { first: vec![table], rest: Value::default() },
            None => self.values(frame, at + 1, count)?,
        };
        frame.registers[at..].iter_mut().for_each(|register| register.value = Value::default());
        self.charge(frame.registers.len() - at)?;
        self.call(callee, &arguments)
    }

    pub(super) fn call(&mut self, callee: Value, arguments: &Values) -> Option<Values> {
        self.charge(1 + arguments.first.len())?;
        let (first, other) = (arguments.get(0), Value::of(OTHER));
        let kinds = callee.kinds & !NIL;
        let rest = match kinds {
            0 => Value::default(),
            PAIRS => return Some(Values { first: vec![Value::of(NEXT), first, other], rest: Value::default() }),
            NEXT => return Some(Values { first: vec![other, self.index(first, other)?], rest: Value::default() }),
            UNPACK => self.index(first, other)?,
            PCALL if !first.may_be(PCALL) => {
                let passed = Values { first: arguments.first.iter().skip(1).copied().collect(), rest: arguments.rest };
                let results = self.call(first, &passed)?;
                self.union_of(results.from(0).chain([other]))?
            }
            HOST_CALL => {
                let first = arguments.first.iter().map(|value| self.describe(*value)).collect();
                let rest = (arguments.rest.kinds != 0).then(|| self.describe(arguments.rest));
                self.calls.push(HostCall { first, rest, is_statement: false });
                other
            }
            REGISTER_FUNCTION => {
                let given = Values { first: vec![Value::of(KEYS), other], rest: Value::default() };
                for value in arguments.from(0) {
                    self.escape(Value::of(value.kinds))?;
                    value.prototype.into_iter().try_for_each(|callback| self.enter(callback, &given).map(drop))?;
                }
                other
            }
            CLOSURE => self.enter(callee.prototype?, arguments)?,
            _ => {
                arguments.from(0).chain([callee]).try_for_each(|value| self.escape(value))?;
                other
            }
        };
        Some(Values::any_number_of(rest))
    }

    /// Records a call of a function. Returns what it is known to return so far.
    pub(super) fn enter(&mut self, function: u32, arguments: &Values) -> Option<Value> {
        let (function, prototype) = (function as usize, &self.code.prototypes[function as usize]);
        let count = usize::from(prototype.parameters);
        self.charge(count)?;
        self.is_changed |= self.functions[function].parameters.is_empty();
        self.functions[function].parameters.resize(count + 1, Value::default());
        let extra = self.union_of(arguments.from(count))?;
        if prototype.varargs == Varargs::Table {
            self.escape(extra)?;
        }
        for (at, value) in (0..count).map(|at| arguments.get(at)).chain([extra]).enumerate() {
            // A closure that escapes meanwhile may be this one.
            let known = self.functions[function].parameters[at];
            let both = self.widen(known, value)?;
            let parameter = &mut self.functions[function].parameters[at];
            *parameter = Value { kinds: both.kinds | parameter.kinds, ..both };
        }
        Some(self.functions[function].result)
    }

    pub(super) fn leave(&mut self, function: usize, results: &Values) -> Option<()> {
        let any = self.union_of(results.from(0))?;
        self.functions[function].result = self.widen(self.functions[function].result, any)?;
        if self.functions[function].has_escaped { self.escape(any) } else { Some(()) }
    }

    fn describe(&self, value: Value) -> CallArgument {
        if value.is_only(KEY | NIL) {
            return CallArgument::Key;
        }
        if value.is_only(KEY | EXTENDED_KEY | NIL) {
            return CallArgument::ExtendedKey;
        }
        let constant = value.constant.filter(|_| value.is_only(CONSTANT | NIL));
        match (constant.map(|index| self.code.constants[index as usize]), self.text(value)) {
            (_, Some(text)) if text.len() <= LITERAL_BYTES_MAX => CallArgument::Literal(text.into()),
            (Some(LuaValue::Number(number)), _) if f64::from(number as u16).to_bits() == number.to_bits() => {
                CallArgument::Literal((number as u16).to_string().into())
            }
            _ => CallArgument::Unknown,
        }
    }
}
