//! The global functions, with Redis's `pcall` and its guard against undefined globals, and `os.clock`.

use super::Functions;
use crate::lua::LuaValue::{self, Nil};
use crate::lua::bytecode::ALL;
use crate::lua::compiler::compile_nested;
use crate::lua::machine::NativeCode::{Calling, Leaf};
use crate::lua::machine::{CallLevel, Callable, Metamethod};
use crate::lua::meter::price;
use crate::lua::numbers::{skip_spaces, to_signed};
use crate::lua::strings::before_nul;
use crate::lua::{Lua, LuaFunction, LuaHost, LuaResult, LuaString, NESTING_MAX, Raised};

/// The rate at which `os.clock` converts steps to seconds.
const STEPS_PER_SECOND: f64 = 50e6;

pub const OS_FUNCTIONS: Functions =
    &[("clock", Leaf(|lua| lua.give(lua.meter.steps_taken() as f64 / STEPS_PER_SECOND)))];

const FUNCTIONS: Functions = &[
    ("assert", Leaf(assert)),
    ("collectgarbage", Leaf(collectgarbage)),
    ("error", Leaf(error)),
    ("gcinfo", Leaf(|lua| lua.give((lua.memory_bytes() / 1024) as f64))),
    ("getfenv", Leaf(getfenv)),
    ("getmetatable", Leaf(getmetatable)),
    ("ipairs", Leaf(|lua| iteration(lua, lua.library.next_item, 0.0.into()))),
    ("load", Calling(load)),
    ("loadstring", Leaf(loadstring)),
    ("next", Leaf(next)),
    ("pairs", Leaf(|lua| iteration(lua, lua.library.next_pair, Nil))),
    ("pcall", Calling(pcall)),
    ("rawequal", Leaf(rawequal)),
    ("rawget", Leaf(rawget)),
    ("rawset", Leaf(rawset)),
    ("select", Leaf(select)),
    ("setfenv", Leaf(setfenv)),
    ("setmetatable", Leaf(setmetatable)),
    ("tonumber", Leaf(tonumber)),
    ("tostring", Calling(tostring)),
    ("type", Leaf(|lua| lua.any_at(1).and_then(|value| lua.give(lua.library.type_names[value.type_index()])))),
    ("unpack", Leaf(unpack)),
    ("xpcall", Calling(xpcall)),
];

pub fn install(lua: &mut Lua) -> LuaResult<()> {
    let globals = lua.globals();
    lua.set_global("_G", globals.into())?;
    lua.add_functions(globals, FUNCTIONS, 0)?;
    lua.add_texts(globals, &[("_VERSION", "Lua 5.1")])?;
    lua.library.next_pair = lua.native(Leaf(next), 0)?;
    lua.library.next_item = lua.native(Leaf(next_item), 0)?;
    lua.library.guard = lua.table(0, 1)?;
    lua.add_functions(lua.library.guard, &[("__index", Leaf(missing_global))], 0)?;
    lua.guard(globals);
    Ok(())
}

fn missing_global(lua: &mut Lua) -> LuaResult<usize> {
    let [_, name] = *lua.arguments() else {
        return Err(lua.error("Wrong number of arguments to luaProtectedTableError"));
    };
    Err(match lua.to_text(name)? {
        Some(name) => lua.error(
            [b"Script attempted to access nonexistent global variable '", before_nul(lua.bytes(name)), b"'"].concat(),
        ),
        None => lua.error("Second argument to luaProtectedTableError must be a string or number"),
    })
}

fn assert(lua: &mut Lua) -> LuaResult<usize> {
    if lua.any_at(1)?.is_true() {
        return Ok(lua.arguments().len());
    }
    let text = lua.optional(2, Lua::c_string_at)?.map_or(&b"assertion failed!"[..], |text| lua.bytes(text)).to_vec();
    Err(lua.error(text))
}

fn error(lua: &mut Lua) -> LuaResult<usize> {
    let level = lua.optional(2, Lua::int_at)?.unwrap_or(1);
    raise_at(lua, lua.argument(1), level)
}

/// Raises a value as an error. A string is prefixed with the source location of the call `level` frames up.
pub fn raise_at(lua: &mut Lua, value: LuaValue, level: i64) -> LuaResult<usize> {
    let Some(text) = lua.to_text(value)?.filter(|_| level > 0) else { return Err(lua.raise(value)) };
    let text = lua.bytes(text).to_vec();
    Err(lua.error_at(level as usize, &text))
}

/// Runs `attempt`, which uses the stack from `slot` up. Catches its error and returns the value, unless the run has been aborted.
fn catch<T>(
    lua: &mut Lua,
    slot: usize,
    attempt: impl FnOnce(&mut Lua) -> LuaResult<T>,
) -> LuaResult<Result<T, LuaValue>> {
    let calls = lua.thread.callers.len();
    match attempt(lua) {
        Ok(result) => Ok(Ok(result)),
        Err(Raised) => {
            lua.meter.check()?;
            lua.unwind(calls, slot);
            Ok(Err(lua.raised))
        }
    }
}

/// Calls the first argument with the next `count` arguments. Pushes `true` and the results, and returns how many values it pushed.
fn call_protected(lua: &mut Lua, host: &mut dyn LuaHost, count: usize) -> LuaResult<Result<usize, LuaValue>> {
    lua.push(true)?;
    let (first, slot) = (lua.argument_slots().start, lua.thread.top);
    lua.reserve_stack(slot + 1 + count)?;
    lua.move_values(first..first + 1 + count, slot, ALL);
    catch(lua, slot, |lua| lua.call_nested(host, slot, lua.thread.top, ALL).map(|()| lua.thread.top + 1 - slot))
}

fn pcall(lua: &mut Lua, host: &mut dyn LuaHost) -> LuaResult<usize> {
    lua.any_at(1)?;
    let error = match call_protected(lua, host, lua.arguments().len() - 1)? {
        Ok(count) => return Ok(count),
        Err(error) => error,
    };
    if let LuaValue::Table(_) = error {
        // Command errors have been tables since Redis 7, but older scripts expect a string.
        let key = lua.string(b"err")?;
        let text = lua.pinning(&[error], |lua| lua.index(host, error, key, None))?;
        return if text.is_text() {
            lua.give_all(&[false.into(), text])
        } else {
            lua.give_all(&[false.into(), error, text])
        };
    }
    lua.give_all(&[false.into(), error])
}

/// The handler runs after the stack has been unwound. Without the `debug` library, it could not inspect the stack anyway.
fn xpcall(lua: &mut Lua, host: &mut dyn LuaHost) -> LuaResult<usize> {
    let handler = lua.any_at(2)?;
    let mut error = match call_protected(lua, host, 0)? {
        Ok(count) => return Ok(count),
        Err(error) => error,
    };
    lua.push(false)?;
    if let LuaValue::Function(_) = handler {
        // The handler is also called for its own errors.
        for _ in lua.depth..NESTING_MAX {
            match catch(lua, lua.thread.top, |lua| lua.call_value(host, handler, &[error]))? {
                Ok(result) => return lua.push(result).map(|()| 2),
                Err(next) => error = next,
            }
        }
    }
    lua.give_bytes(b"error in error handling").map(|_| 2)
}

/// Scripts cannot see or control the collector. The results imitate an idle one with default settings.
fn collectgarbage(lua: &mut Lua) -> LuaResult<usize> {
    const OPTIONS: [&str; 7] = ["collect", "stop", "restart", "count", "step", "setpause", "setstepmul"];
    let option = lua.optional(1, |lua, position| lua.choice_at(position, &OPTIONS))?.unwrap_or(0);
    lua.optional(2, Lua::int_at)?;
    match OPTIONS[option] {
        "count" => lua.give(lua.memory_bytes() as f64 / 1024.0),
        "step" => lua.give(true),
        "setpause" | "setstepmul" => lua.give(200.0),
        _ => lua.give(0.0),
    }
}

/// The first argument if it is a function. Otherwise it is a stack level, and the function at that level is returned.
fn function_or_level(lua: &mut Lua, default: Option<i64>) -> LuaResult<LuaFunction> {
    let level = match (lua.argument(1), default) {
        (LuaValue::Function(function), _) => return Ok(function),
        (Nil, Some(level)) => level,
        _ => lua.int_at(1)?,
    };
    lua.require(level >= 0, 1, "level must be non-negative")?;
    match lua.level(level as usize) {
        Some(CallLevel::Frame(frame)) => Ok(frame.function),
        Some(CallLevel::Replaced) => Err(lua.error(format!("no function environment for tail call at level {level}"))),
        None => Err(lua.bad_argument(1, "invalid level")),
    }
}

fn getfenv(lua: &mut Lua) -> LuaResult<usize> {
    let function = function_or_level(lua, Some(1))?;
    let own = lua.closure(function).map_or(lua.thread.environment, |closure| closure.environment);
    lua.give(own.unwrap_or(lua.environment))
}

fn setfenv(lua: &mut Lua) -> LuaResult<usize> {
    let (table, function) = (lua.table_at(2)?, function_or_level(lua, None)?);
    if lua.to_number(lua.argument(1)) == Some(0.0) {
        lua.thread.environment = Some(table);
        return Ok(0);
    }
    let Callable::Closure(closure) = &mut lua.functions[function.0 as usize] else {
        return Err(lua.error("'setfenv' cannot change environment of given object"));
    };
    closure.environment = Some(table);
    lua.give(function)
}

fn getmetatable(lua: &mut Lua) -> LuaResult<usize> {
    let value = lua.any_at(1)?;
    match lua.metamethod(value, Metamethod::Metatable) {
        Nil => lua.give(lua.metatable(value).map_or(Nil, LuaValue::Table)),
        shown => lua.give(shown),
    }
}

fn setmetatable(lua: &mut Lua) -> LuaResult<usize> {
    let table = lua.table_at(1)?;
    let metatable = match lua.arguments().get(1) {
        Some(Nil) => None,
        Some(LuaValue::Table(metatable)) => Some(*metatable),
        _ => return Err(lua.bad_argument(2, "nil or table expected")),
    };
    if !lua.metamethod(table.into(), Metamethod::Metatable).is_nil() {
        return Err(lua.error("cannot change a protected metatable"));
    }
    lua.check_writable(table)?;
    lua.tables[table.0 as usize].metatable = metatable;
    lua.give(table)
}

fn iteration(lua: &mut Lua, iterator: LuaFunction, start: LuaValue) -> LuaResult<usize> {
    let table = lua.table_at(1)?;
    lua.give_all(&[iterator.into(), table.into(), start])
}

fn next(lua: &mut Lua) -> LuaResult<usize> {
    let table = lua.table_at(1)?;
    match lua.next(table, lua.argument(2))? {
        Some((key, value)) => lua.give_all(&[key, value]),
        None => lua.give(Nil),
    }
}

/// The next index, computed as `ipairs` does.
#[inline]
pub fn index_after(index: f64) -> LuaValue {
    LuaValue::Number((to_signed(index) as i32).wrapping_add(1).into())
}

fn next_item(lua: &mut Lua) -> LuaResult<usize> {
    let (index, table) = (index_after(lua.number_at(2)?), lua.table_at(1)?);
    match lua.get(table, index) {
        Nil => Ok(0),
        value => lua.give_all(&[index, value]),
    }
}

fn loadstring(lua: &mut Lua) -> LuaResult<usize> {
    let source = lua.string_at(1)?;
    let name = lua.optional(2, Lua::string_at)?.unwrap_or(source);
    give_compiled(lua, source, Some(name))
}

fn load(lua: &mut Lua, host: &mut dyn LuaHost) -> LuaResult<usize> {
    let (name, reader) = (lua.optional(2, Lua::string_at)?, lua.function_at(1)?);
    let read = |lua: &mut Lua| {
        let mut source = lua.builder();
        loop {
            let piece = lua.call_value(host, reader, &[])?;
            match lua.to_text(piece)? {
                Some(text) if !text.is_empty() => lua.append(&mut source, text)?,
                None if !piece.is_nil() => return Err(lua.error("reader function must return a string")),
                _ => return lua.build(source),
            }
        }
    };
    match lua.pinning(name.map(LuaValue::String).as_slice(), |lua| catch(lua, lua.thread.top, read))? {
        Ok(source) => give_compiled(lua, source, name),
        Err(error) => lua.give_all(&[Nil, error]),
    }
}

fn give_compiled(lua: &mut Lua, source: LuaString, name: Option<LuaString>) -> LuaResult<usize> {
    let name = name.map_or(&b"=(load)"[..], |name| before_nul(lua.bytes(name)));
    lua.meter
        .charge(price::COMPILATION + source.len() * price::COMPILED_BYTE + name.len() / price::NEW_BYTES_PER_STEP)?;
    match compile_nested(lua.bytes(source), name, lua.depth) {
        Ok(code) => {
            lua.meter.allocate(code.size_bytes())?;
            lua.load_paid(&code, code.size_bytes()).and_then(|function| lua.give(function))
        }
        Err(error) => lua.string(&error.0).and_then(|text| lua.give_all(&[Nil, text])),
    }
}

fn rawequal(lua: &mut Lua) -> LuaResult<usize> {
    let (a, b) = (lua.any_at(1)?, lua.any_at(2)?);
    lua.give(lua.strings.same(&a, &b, &lua.meter))
}

fn rawget(lua: &mut Lua) -> LuaResult<usize> {
    let (table, key) = (lua.table_at(1)?, lua.any_at(2)?);
    lua.give(lua.get(table, key))
}

fn rawset(lua: &mut Lua) -> LuaResult<usize> {
    let (table, key, value) = (lua.table_at(1)?, lua.any_at(2)?, lua.any_at(3)?);
    lua.set(table, key, value)?;
    lua.give(table)
}

fn select(lua: &mut Lua) -> LuaResult<usize> {
    let count = lua.arguments().len() as i64;
    if matches!(lua.argument(1), LuaValue::String(text) if lua.bytes(text).starts_with(b"#")) {
        return lua.give((count - 1) as f64);
    }
    let index = lua.int_at(1)?;
    let skipped = if index < 0 { count + index } else { index.min(count) };
    lua.require(skipped >= 1, 1, "index out of range")?;
    Ok((count - skipped) as usize)
}

fn tonumber(lua: &mut Lua) -> LuaResult<usize> {
    let number = match lua.optional(2, Lua::int_at)? {
        None | Some(10) => lua.any_at(1).map(|value| lua.to_number(value))?,
        Some(radix) => {
            let text = lua.c_string_at(1)?;
            lua.require((2..=36).contains(&radix), 2, "base out of range")?;
            lua.meter.charge(2 * text.len() / price::SCANNED_BYTES_PER_STEP)?;
            parse_unsigned(lua.bytes(text), radix as u32).map(|integer| integer as f64)
        }
    };
    lua.give(number.map_or(Nil, LuaValue::Number))
}

/// Parses a whole string like `strtoul`.
fn parse_unsigned(text: &[u8], radix: u32) -> Option<u64> {
    let text = skip_spaces(text);
    let digits = match &text[usize::from(matches!(text, [b'+' | b'-', ..]))..] {
        [b'0', b'x' | b'X', rest @ ..] if radix == 16 => rest,
        rest => rest,
    };
    let (mut value, mut len) = (Some(0u64), 0);
    for digit in digits.iter().map_while(|byte| char::from(*byte).to_digit(radix)) {
        value = value.and_then(|value| value.checked_mul(radix.into())?.checked_add(digit.into()));
        len += 1;
    }
    let signed = |value: u64| if text[0] == b'-' { value.wrapping_neg() } else { value };
    (len > 0 && skip_spaces(&digits[len..]).is_empty()).then(|| value.map_or(u64::MAX, signed))
}

fn tostring(lua: &mut Lua, host: &mut dyn LuaHost) -> LuaResult<usize> {
    let value = lua.any_at(1)?;
    let text = match lua.metamethod(value, Metamethod::ToString) {
        Nil => lua.display(value)?.into(),
        handler => lua.call_value(host, handler, &[value])?,
    };
    lua.give(text)
}

fn unpack(lua: &mut Lua) -> LuaResult<usize> {
    let (table, first) = (lua.table_at(1)?, lua.optional(2, Lua::int_at)?.unwrap_or(1));
    let last = lua.optional(3, Lua::int_at)?.unwrap_or_else(|| lua.length(table) as i64);
    let count = (last - first + 1).max(0) as usize;
    if count > 0 && !lua.has_room(count) {
        return Err(lua.error("too many results to unpack"));
    }
    let slots = lua.thread.top..lua.thread.top + count;
    lua.reserve_stack(slots.end)?;
    if let Some(items) =
        lua.tables[table.0 as usize].array.get((first - 1) as usize..last as usize).filter(|_| count > 0)
    {
        lua.meter.spend(count / price::VALUES_PER_STEP);
        lua.thread.top = slots.end;
        lua.thread.stack[slots].copy_from_slice(items);
    } else {
        (first..=last).try_for_each(|index| lua.push(lua.element(table, index)?))?;
    }
    Ok(count)
}
