//! Runtime errors, with the same source locations and variable names as in C Lua. Applications match on these messages.

use std::ops::Range;

use super::CallFrame;
use crate::lua::bytecode::{Bytecode, FIRST_CONSTANT, Instruction, Opcode, Prototype, short_name};
use crate::lua::meter::price;
use crate::lua::strings::before_nul;
use crate::lua::{Lua, LuaValue, Raised};

/// What is at a given level of the call stack.
pub enum CallLevel {
    Frame(CallFrame),
    /// A call that a tail call has replaced.
    Replaced,
}

/// An instruction that is being executed.
struct Site<'a> {
    code: &'a Bytecode,
    prototype: &'a Prototype,
    pc: usize,
}

impl Lua {
    /// Raises any value as an error that `pcall` can catch.
    pub fn raise(&mut self, value: LuaValue) -> Raised {
        self.meter.spend(price::ERROR);
        self.raised = value;
        Raised
    }

    /// Raises an error from a native function. The message is prefixed with the caller's source location.
    #[cold]
    pub fn error(&mut self, text: impl AsRef<[u8]>) -> Raised {
        self.error_at(1, text.as_ref())
    }

    /// Raises an error from the current instruction.
    #[cold]
    pub(in crate::lua) fn fault(&mut self, text: impl AsRef<[u8]>) -> Raised {
        self.error_at(0, text.as_ref())
    }

    pub(in crate::lua) fn error_at(&mut self, level: usize, text: &[u8]) -> Raised {
        let mut message = Vec::new();
        if let Some(site) = self.site(level) {
            message = short_name(&site.code.name, 60);
            message.extend_from_slice(format!(":{}: ", site.line()).as_bytes());
        }
        message.extend_from_slice(text);
        self.string(&message).map_or(Raised, |message| self.raise(message))
    }

    #[cold]
    pub(super) fn type_fault(&mut self, action: &str, value: LuaValue, register: Option<u16>) -> Raised {
        let type_name = value.type_name();
        let text = match self.site(0).zip(register).and_then(|(site, register)| self.describe(&site, register)) {
            Some((kind, name)) => [
                format!("attempt to {action} {kind} '").as_bytes(),
                name,
                format!("' (a {type_name} value)").as_bytes(),
            ]
            .concat(),
            None => format!("attempt to {action} a {type_name} value").into_bytes(),
        };
        self.fault(text)
    }

    /// Raises a "bad argument" error. Positions start at 1.
    #[cold]
    pub(in crate::lua) fn bad_argument(&mut self, position: usize, why: impl AsRef<[u8]>) -> Raised {
        let called = self.site(1).and_then(|site| {
            let Instruction { op, a, .. } = site.prototype.code[site.pc];
            matches!(op, Opcode::Call | Opcode::TailCall | Opcode::ForIn).then(|| self.describe(&site, a.into()))?
        });
        let (kind, name) = called.unwrap_or(("", b"?"));
        let position = position as i64 - i64::from(kind == "method");
        let text = if kind == "method" && position == 0 {
            [b"calling '", name, b"' on bad self (", why.as_ref(), b")"].concat()
        } else {
            [format!("bad argument #{position} to '").as_bytes(), name, b"' (", why.as_ref(), b")"].concat()
        };
        self.error(text)
    }

    pub(in crate::lua) fn level(&self, mut level: usize) -> Option<CallLevel> {
        let frames = std::iter::once(&self.thread.frame).chain(self.thread.callers.iter().rev());
        for frame in frames.take(self.thread.callers.len()) {
            self.meter.spend(1);
            if level <= frame.tail_calls as usize {
                return Some(if level == 0 { CallLevel::Frame(*frame) } else { CallLevel::Replaced });
            }
            level -= 1 + frame.tail_calls as usize;
        }
        None
    }

    /// The location that Redis reports: that of the function that failed, or of its caller if it is native.
    pub(in crate::lua) fn place_of_error(&self) -> Option<(String, i32)> {
        match self.site(0).or_else(|| self.site(1)) {
            Some(site) => Some((String::from_utf8_lossy(&site.code.name).into_owned(), site.line() as i32)),
            None => self.level(1).map(|_| ("=[C]".to_owned(), -1)),
        }
    }

    fn site(&self, level: usize) -> Option<Site<'_>> {
        let CallLevel::Frame(frame) = self.level(level)? else { return None };
        let closure = self.closure(frame.function)?;
        let code = &self.chunk(closure).code;
        Some(Site { code, prototype: &code.prototypes[closure.prototype as usize], pc: frame.pc.saturating_sub(1) })
    }

    /// The kind and name of the variable whose value is in a register.
    fn describe<'a>(&self, site: &Site<'a>, mut register: u16) -> Option<(&'static str, &'a [u8])> {
        while register < FIRST_CONSTANT {
            self.meter.charge((site.pc + site.prototype.locals.len()) / price::VALUES_PER_STEP).ok()?;
            let mut in_scope = site.prototype.locals.iter().filter(|local| local.scope.contains(&(site.pc as u32)));
            if let Some(local) = in_scope.nth(register.into()) {
                return Some(("local", site.name(&local.name)));
            }
            let Instruction { op, a, b, c, wide, .. } = site.last_write(register)?;
            let key = || site.string(c.checked_sub(FIRST_CONSTANT).map(usize::from));
            match op {
                Opcode::Move if b < a.into() => register = b,
                Opcode::GetGlobal => return Some(("global", site.string(Some(wide as usize)))),
                Opcode::GetTable => return Some(("field", key())),
                Opcode::GetMethod => return Some(("method", key())),
                Opcode::GetUpvalue => return Some(("upvalue", site.name(&site.prototype.upvalues[usize::from(b)].1))),
                _ => break,
            }
        }
        None
    }
}

impl<'a> Site<'a> {
    fn line(&self) -> u32 {
        self.prototype.lines[self.pc]
    }

    fn name(&self, range: &Range<u32>) -> &'a [u8] {
        &self.code.names[range.start as usize..range.end as usize]
    }

    fn string(&self, constant: Option<usize>) -> &'a [u8] {
        match constant.map(|index| self.code.constants[index]) {
            Some(LuaValue::String(string)) => before_nul(&self.code.text[string.range()]),
            _ => b"?",
        }
    }

    /// The last instruction that wrote a register, on the path to this one that takes every forward jump.
    fn last_write(&self, register: u16) -> Option<Instruction> {
        use Opcode::*;
        let (mut pc, mut last) = (0, None);
        while pc < self.pc {
            let instruction = self.prototype.code[pc];
            let (a, target) = (u16::from(instruction.a), instruction.wide as usize);
            let writes = match instruction.op {
                SetUpvalue | SetGlobal | SetTable | SetItems | Jump | Equal | Less | LessEqual | Return | Close => {
                    false
                }
                LoadNil => (a..a + instruction.b).contains(&register),
                GetMethod => (a..a + 2).contains(&register),
                Call | TailCall => register >= a,
                ForIn => register >= a + 2,
                _ => register == a,
            };
            if writes {
                last = Some(instruction);
            }
            let jumps = matches!(instruction.op, Jump | Equal | Less | LessEqual | Test | TestSet | ForPrepare);
            pc = if jumps && pc < target && target <= self.pc { target } else { pc + 1 };
        }
        last
    }
}
