//! Helpers with which library functions read their arguments and return results. Positions start at 1, as in error messages.

use crate::lua::meter::{MemoryArea, price};
use crate::lua::numbers::to_signed;
use crate::lua::strings::before_nul;
use crate::lua::{Lua, LuaResult, LuaString, LuaTable, LuaValue, Raised};

/// C Lua's limit on the total number of arguments and results of a native function.
pub const NATIVE_VALUES_MAX: usize = 8000;

/// A string under construction. The part that has been charged for counts towards the run's memory.
pub struct StringBuilder {
    pub bytes: Vec<u8>,
    paid: usize,
}

impl Lua {
    /// The argument at `position`, or nil if it is missing.
    #[inline]
    pub(super) fn argument(&self, position: usize) -> LuaValue {
        self.arguments().get(position - 1).copied().unwrap_or_default()
    }

    #[cold]
    pub(super) fn wrong_type(&mut self, position: usize, expected: &str) -> Raised {
        let got = self.arguments().get(position - 1).map_or("no value", LuaValue::type_name);
        self.bad_argument(position, format!("{expected} expected, got {got}"))
    }

    #[inline]
    pub(super) fn require(&mut self, holds: bool, position: usize, why: &str) -> LuaResult<()> {
        if holds { Ok(()) } else { Err(self.bad_argument(position, why)) }
    }

    #[inline]
    pub(super) fn any_at(&mut self, position: usize) -> LuaResult<LuaValue> {
        self.require(position <= self.arguments().len(), position, "value expected")?;
        Ok(self.argument(position))
    }

    #[inline]
    pub(super) fn number_at(&mut self, position: usize) -> LuaResult<f64> {
        if let Some(LuaValue::Number(number)) = self.arguments().get(position - 1) {
            return Ok(*number);
        }
        self.to_number(self.argument(position)).ok_or_else(|| self.wrong_type(position, "number"))
    }

    /// Cast to C's `long`.
    #[inline]
    pub(super) fn long_at(&mut self, position: usize) -> LuaResult<i64> {
        self.number_at(position).map(to_signed)
    }

    /// Cast to C's `int`, and widened again so that sums do not overflow.
    #[inline]
    pub(super) fn int_at(&mut self, position: usize) -> LuaResult<i64> {
        self.long_at(position).map(|long| (long as i32).into())
    }

    #[inline]
    pub(super) fn string_at(&mut self, position: usize) -> LuaResult<LuaString> {
        self.to_text(self.argument(position))?.ok_or_else(|| self.wrong_type(position, "string"))
    }

    /// A string up to its first zero byte.
    pub(super) fn c_string_at(&mut self, position: usize) -> LuaResult<LuaString> {
        let string = self.string_at(position)?;
        self.meter.charge(1 + string.len() / price::BULK_BYTES_PER_STEP)?;
        Ok(LuaString { len: before_nul(self.bytes(string)).len() as u32, hash: 0, ..string })
    }

    #[inline]
    pub(super) fn table_at(&mut self, position: usize) -> LuaResult<LuaTable> {
        if let LuaValue::Table(table) = self.argument(position) {
            Ok(table)
        } else {
            Err(self.wrong_type(position, "table"))
        }
    }

    pub(super) fn function_at(&mut self, position: usize) -> LuaResult<LuaValue> {
        if let function @ LuaValue::Function(_) = self.argument(position) {
            Ok(function)
        } else {
            Err(self.wrong_type(position, "function"))
        }
    }

    /// The index of the argument in `words`.
    pub(super) fn choice_at(&mut self, position: usize, words: &[&str]) -> LuaResult<usize> {
        let given = self.c_string_at(position)?;
        let found = words.iter().position(|word| word.as_bytes() == self.bytes(given));
        found.ok_or_else(|| self.bad_argument(position, [b"invalid option '", self.bytes(given), b"'"].concat()))
    }

    #[inline]
    pub(super) fn optional<T>(
        &mut self,
        position: usize,
        take: impl FnOnce(&mut Self, usize) -> LuaResult<T>,
    ) -> LuaResult<Option<T>> {
        if self.argument(position).is_nil() { Ok(None) } else { take(self, position).map(Some) }
    }

    /// Whether this many more values may be pushed.
    pub(super) fn has_room(&self, values: usize) -> bool {
        self.thread.top - self.argument_slots().start + values <= NATIVE_VALUES_MAX
    }

    pub(super) fn require_room(&mut self, values: usize, why: &str) -> LuaResult<()> {
        if self.has_room(values) { Ok(()) } else { Err(self.error(format!("stack overflow ({why})"))) }
    }

    #[inline]
    pub(in crate::lua) fn give(&mut self, result: impl Into<LuaValue>) -> LuaResult<usize> {
        self.push(result).map(|()| 1)
    }

    #[inline]
    pub(super) fn give_all(&mut self, results: &[LuaValue]) -> LuaResult<usize> {
        results.iter().try_for_each(|result| self.push(*result)).map(|()| results.len())
    }

    pub(super) fn give_bytes(&mut self, bytes: &[u8]) -> LuaResult<usize> {
        self.string(bytes).and_then(|string| self.give(string))
    }

    pub(super) fn builder(&mut self) -> StringBuilder {
        self.meter.spend(2);
        StringBuilder { bytes: std::mem::take(&mut self.scratch), paid: 0 }
    }

    /// Charges for the bytes written so far, and for `more` bytes that are about to be written.
    #[inline]
    pub(super) fn pay(&mut self, out: &mut StringBuilder, more: usize) -> LuaResult<()> {
        let unpaid = (out.bytes.len() + more).saturating_sub(out.paid);
        out.paid += unpaid;
        self.meter.allocate(unpaid)
    }

    #[inline]
    pub(super) fn append(&mut self, out: &mut StringBuilder, string: LuaString) -> LuaResult<()> {
        self.append_part(out, string, 0..string.len())
    }

    #[inline]
    pub(super) fn append_part(
        &mut self,
        out: &mut StringBuilder,
        string: LuaString,
        part: std::ops::Range<usize>,
    ) -> LuaResult<()> {
        self.pay(out, part.len())?;
        out.bytes.extend_from_slice(&self.bytes(string)[part]);
        Ok(())
    }

    /// Appends a string in double quotes, passing each byte through `escape`.
    pub(super) fn append_quoted(
        &mut self,
        out: &mut StringBuilder,
        string: LuaString,
        escape: impl Fn(u8, &mut Vec<u8>),
    ) -> LuaResult<()> {
        const PIECE_BYTES: usize = 4096;
        self.meter.touch(MemoryArea::Text(string.start));
        self.meter.charge(string.len() / price::SCANNED_BYTES_PER_STEP)?;
        out.bytes.push(b'"');
        for start in (0..string.len()).step_by(PIECE_BYTES) {
            self.bytes(string)[start..].iter().take(PIECE_BYTES).for_each(|byte| escape(*byte, &mut out.bytes));
            self.pay(out, 0)?;
        }
        out.bytes.push(b'"');
        Ok(())
    }

    pub(super) fn build(&mut self, mut out: StringBuilder) -> LuaResult<LuaString> {
        self.meter.release(out.paid);
        let string = self.strings.add(&out.bytes, &mut self.meter);
        out.bytes.clear();
        self.scratch = out.bytes;
        string
    }

    pub(super) fn give_built(&mut self, out: StringBuilder) -> LuaResult<usize> {
        self.build(out).and_then(|string| self.give(string))
    }
}
