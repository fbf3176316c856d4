//! `table`. Its functions ignore metamethods of the table, as in Lua 5.1.

use super::Functions;
use crate::lua::bytecode::Opcode;
use crate::lua::machine::NativeCode::{Calling, Leaf};
use crate::lua::meter::price;
use crate::lua::{Lua, LuaHost, LuaResult, LuaTable, LuaValue};

pub const FUNCTIONS: Functions = &[
    ("concat", Leaf(concat)),
    ("foreach", Calling(foreach)),
    ("foreachi", Calling(foreachi)),
    ("getn", Leaf(|lua| list(lua).and_then(|(_, len)| lua.give(len as f64)))),
    ("maxn", Leaf(maxn)),
    ("insert", Leaf(insert)),
    ("remove", Leaf(remove)),
    ("setn", Leaf(|lua| lua.table_at(1).and_then(|_| Err(lua.error("'setn' is obsolete"))))),
    ("sort", Calling(sort)),
];

impl Lua {
    /// Reads `table[index]`, at the cost of one step.
    #[inline]
    pub(super) fn element(&self, table: LuaTable, index: i64) -> LuaResult<LuaValue> {
        self.meter.charge(1)?;
        Ok(match self.contents(table).array.get((index - 1) as usize) {
            Some(value) => *value,
            None => self.get(table, LuaValue::Number(index as f64)),
        })
    }

    /// The number of keys in a table and the largest key, if all keys are positive C integers.
    pub(super) fn count_indexes(&self, table: LuaTable) -> LuaResult<Option<(usize, usize)>> {
        let (mut position, mut count, mut greatest) = (0, 0, 0);
        while let Some((key, _)) = self.advance(table, &mut position)? {
            match key {
                LuaValue::Number(index) if index >= 1.0 && f64::from(index as i32) == index => {
                    (count, greatest) = (count + 1, greatest.max(index as usize));
                }
                _ => return Ok(None),
            }
        }
        Ok(Some((count, greatest)))
    }

    #[inline]
    fn set_element(&mut self, table: LuaTable, index: i64, value: LuaValue) -> LuaResult<()> {
        self.set(table, LuaValue::Number(index as f64), value)
    }
}

/// The first argument, and its length.
fn list(lua: &mut Lua) -> LuaResult<(LuaTable, i64)> {
    lua.table_at(1).map(|table| (table, lua.length(table) as i64))
}

fn concat(lua: &mut Lua) -> LuaResult<usize> {
    let (separator, (table, len)) = (lua.optional(2, Lua::string_at)?, list(lua)?);
    let (first, last) = (lua.optional(3, Lua::int_at)?.unwrap_or(1), lua.optional(4, Lua::int_at)?.unwrap_or(len));
    let mut out = lua.builder();
    for index in first..=last {
        let value = lua.element(table, index)?;
        let Some(text) = lua.to_text(value)? else {
            return Err(
                lua.error(format!("invalid value ({}) at index {index} in table for 'concat'", value.type_name()))
            );
        };
        lua.append(&mut out, text)?;
        if let Some(separator) = separator.filter(|_| index < last) {
            lua.append(&mut out, separator)?;
        }
    }
    lua.give_built(out)
}

fn foreach(lua: &mut Lua, host: &mut dyn LuaHost) -> LuaResult<usize> {
    let (table, function, mut last) = (lua.table_at(1)?, lua.function_at(2)?, LuaValue::Nil);
    while let Some((key, value)) = lua.next(table, last)? {
        match lua.call_value(host, function, &[key, value])? {
            LuaValue::Nil => last = key,
            result => return lua.give(result),
        }
    }
    Ok(0)
}

fn foreachi(lua: &mut Lua, host: &mut dyn LuaHost) -> LuaResult<usize> {
    let ((table, len), function) = (list(lua)?, lua.function_at(2)?);
    for index in 1..=len {
        let result = lua.call_value(host, function, &[(index as f64).into(), lua.element(table, index)?])?;
        if !result.is_nil() {
            return lua.give(result);
        }
    }
    Ok(0)
}

fn maxn(lua: &mut Lua) -> LuaResult<usize> {
    let (table, mut position, mut greatest) = (lua.table_at(1)?, 0, 0.0);
    while let Some((key, _)) = lua.advance(table, &mut position)? {
        if let LuaValue::Number(number) = key
            && number > greatest
        {
            greatest = number;
        }
    }
    lua.give(greatest)
}

fn insert(lua: &mut Lua) -> LuaResult<usize> {
    let (table, len) = list(lua)?;
    let (index, value) = match *lua.arguments() {
        [_, value] => (len + 1, value),
        [_, _, value] => (lua.int_at(2)?, value),
        _ => return Err(lua.error("wrong number of arguments to 'insert'")),
    };
    shift(lua, table, index..len + 1, 1)?;
    lua.set_element(table, index, value).map(|()| 0)
}

fn remove(lua: &mut Lua) -> LuaResult<usize> {
    let (table, len) = list(lua)?;
    let index = lua.optional(2, Lua::int_at)?.unwrap_or(len);
    if !(1..=len).contains(&index) {
        return Ok(0);
    }
    let removed = lua.element(table, index)?;
    shift(lua, table, index + 1..len + 1, -1)?;
    lua.set_element(table, len, LuaValue::Nil)?;
    lua.give(removed)
}

/// Moves elements up or down by one.
fn shift(lua: &mut Lua, table: LuaTable, mut indexes: std::ops::Range<i64>, by: i64) -> LuaResult<()> {
    lua.check_writable(table)?;
    let array = &mut lua.tables[table.0 as usize].array;
    if !indexes.is_empty() && indexes.start >= 1 && indexes.end - 1 + by.max(0) <= array.len() as i64 {
        let from = indexes.start as usize - 1..indexes.end as usize - 1;
        lua.meter.charge(from.len() / (2 * price::VALUES_PER_STEP))?;
        array.copy_within(from, (indexes.start - 1 + by) as usize);
        return Ok(());
    }
    while let Some(index) = if by > 0 { indexes.next_back() } else { indexes.next() } {
        lua.set_element(table, index + by, lua.element(table, index)?)?;
    }
    Ok(())
}

/// Median-of-three quicksort. It makes the same comparisons as C Lua, so that equal elements end up in the same order.
fn sort(lua: &mut Lua, host: &mut dyn LuaHost) -> LuaResult<usize> {
    let ((table, len), order) = (list(lua)?, lua.optional(2, Lua::function_at)?);
    lua.meter.spend(price::ALLOCATION);
    let (mut sorter, mut waiting) = (Sorter { lua, host, table, order }, vec![(1, len)]);
    while let Some((low, high)) = waiting.pop() {
        if sorter.order_three(low, high)? {
            let pivot = sorter.partition(low, high)?;
            let (lower, upper) = ((low, pivot - 1), (pivot + 1, high));
            waiting.extend(if pivot - low < high - pivot { [upper, lower] } else { [lower, upper] });
        }
    }
    Ok(0)
}

struct Sorter<'a> {
    lua: &'a mut Lua,
    host: &'a mut dyn LuaHost,
    table: LuaTable,
    order: Option<LuaValue>,
}

impl Sorter<'_> {
    fn at(&self, index: i64) -> LuaResult<LuaValue> {
        self.lua.element(self.table, index)
    }

    fn is_before(&mut self, a: LuaValue, b: LuaValue) -> LuaResult<bool> {
        self.lua.meter.spend(1);
        match self.order {
            Some(order) => Ok(self.lua.call_value(self.host, order, &[a, b])?.is_true()),
            None => self.lua.compare(self.host, Opcode::Less, a, b),
        }
    }

    fn swap(&mut self, i: i64, j: i64) -> LuaResult<()> {
        let (a, b) = (self.at(i)?, self.at(j)?);
        self.lua.set_element(self.table, i, b)?;
        self.lua.set_element(self.table, j, a)
    }

    /// Orders two elements. Returns whether they were swapped.
    fn order_two(&mut self, low: i64, high: i64) -> LuaResult<bool> {
        if self.is_before(self.at(high)?, self.at(low)?)? { self.swap(low, high).map(|()| true) } else { Ok(false) }
    }

    /// Orders the first, middle and last elements of a range. Returns whether the range has further elements.
    fn order_three(&mut self, low: i64, high: i64) -> LuaResult<bool> {
        if high > low {
            self.order_two(low, high)?;
        }
        if high - low > 1 && !self.order_two(low, (low + high) / 2)? {
            self.order_two((low + high) / 2, high)?;
        }
        Ok(high - low > 2)
    }

    /// Partitions around the middle element, and returns its new index.
    fn partition(&mut self, low: i64, high: i64) -> LuaResult<i64> {
        let pivot = self.at((low + high) / 2)?;
        self.swap((low + high) / 2, high - 1)?;
        let (mut up, mut down) = (low, high - 1);
        loop {
            (up, down) = (up + 1, down - 1);
            while self.is_before(self.at(up)?, pivot)? {
                self.require_consistent(up <= high)?;
                up += 1;
            }
            while self.is_before(pivot, self.at(down)?)? {
                self.require_consistent(down >= low)?;
                down -= 1;
            }
            if down < up {
                return self.swap(high - 1, up).map(|()| up);
            }
            self.swap(up, down)?;
        }
    }

    fn require_consistent(&mut self, is_in_range: bool) -> LuaResult<()> {
        if is_in_range { Ok(()) } else { Err(self.lua.error("invalid order function for sorting")) }
    }
}
