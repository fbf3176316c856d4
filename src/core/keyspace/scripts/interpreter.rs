//! Runs a script, a function or a library body, from bytecode to reply.
//!
//! Each thread reuses one interpreter, because creating one takes ten times as long as a short script. No state carries over between runs.
//! From feature level 2 on, a function runs in its library's interpreter instead (`loaded`).

use std::cell::RefCell;
use std::sync::Arc;

use super::ScriptStop;
use super::api::{self, Dialect, LibraryTables};
use super::convert::{ResultWriter, error_of, strings};
use super::fault::caught;
use super::host::ScriptHost;
use super::library::run_body;
use super::loaded::with_library;
use crate::keyspace::cost::prices::{MEMORY_BYTES_MAX, RESULT_BYTES_MAX};
use crate::lua::{Bytecode, Lua, LuaFailure, LuaLimits, LuaResult, LuaValue};
use crate::protocol::excess::Excess;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::protocol::script::{CallHead, FunctionRecord, NO_FUNCTION, ScriptError};
use crate::topology::history::{LUA_COLLECTOR_FROM, WORK_PRICED_FROM};

thread_local! {
    /// By dialect.
    static INTERPRETERS: RefCell<[Option<(Lua, LibraryTables)>; 3]> = RefCell::default();
}

#[derive(Clone, Copy)]
struct RunSetup {
    seed: u64,
    memory_bytes: usize,
    collects: bool,
}

impl RunSetup {
    /// For the body of a library.
    const LOADING: Self = Self { seed: 0, memory_bytes: MEMORY_BYTES_MAX, collects: false };
}

pub fn interpreter(dialect: Dialect) -> (Lua, LibraryTables) {
    interpreter_of_version(dialect, dialect.version())
}

/// An interpreter that reports this version of Redis.
pub fn interpreter_of_version(dialect: Dialect, version: &str) -> (Lua, LibraryTables) {
    let mut lua = Lua::new();
    if dialect == Dialect::Redis7 {
        lua.tolerate_nil_keys();
    }
    if dialect >= Dialect::Redis8_8 {
        lua.add_json_arrays().expect("no limits hold before the first run");
    }
    let tables = api::install(&mut lua, dialect, version).expect("no limits hold before the first run");
    lua.seal();
    (lua, tables)
}

/// Drops this thread's interpreters.
pub fn drop_interpreters() {
    INTERPRETERS.take();
}

fn with_run<R>(
    dialect: Dialect,
    steps_left: &mut u64,
    setup: RunSetup,
    run: impl FnOnce(&mut Lua, LibraryTables) -> R,
) -> Result<R, ScriptStop> {
    INTERPRETERS.with_borrow_mut(|all| {
        let (lua, tables) = all[dialect as usize].get_or_insert_with(|| interpreter(dialect));
        let result = run_in(lua, steps_left, setup, |lua| run(lua, *tables));
        if result.is_none() {
            all[dialect as usize] = None;
        }
        result.ok_or(ScriptStop::Fault)
    })
}

/// Returns `None` after a panic, when the interpreter must be replaced.
fn run_in<R>(lua: &mut Lua, steps_left: &mut u64, setup: RunSetup, run: impl FnOnce(&mut Lua) -> R) -> Option<R> {
    let steps = std::mem::take(steps_left);
    caught(|| {
        lua.begin(LuaLimits { steps, memory_bytes: setup.memory_bytes }, setup.seed as i32);
        if setup.collects {
            lua.enable_collector();
        }
        let result = run(lua);
        let left = lua.steps_left();
        lua.end();
        *steps_left = left;
        result
    })
}

/// Runs a call and appends its reply, which may be the script's own error. After a stop, the caller must discard the output.
pub fn run_call(
    host: &mut ScriptHost<'_>,
    code: &Arc<Bytecode>,
    args: Args<'_>,
    steps_left: &mut u64,
    out: &mut Vec<u8>,
) -> Result<(), ScriptStop> {
    let collects = host.keyspace().level() >= LUA_COLLECTOR_FROM;
    let setup = RunSetup { seed: host.seeds.next(), memory_bytes: host.lua_bytes_max(), collects };
    let head = host.head;
    let dialect = Dialect::at(host.keyspace().level());
    if !head.function.is_empty() && host.keyspace().level() >= WORK_PRICED_FROM {
        return with_library((head.sha, dialect), code, |lua, callbacks| {
            run_in(lua, steps_left, setup, |lua| {
                let result = call_function(lua, host, callbacks.get(head.function).copied(), args);
                write_result(lua, host, result, out)
            })
        })?;
    }
    with_run(dialect, steps_left, setup, |lua, tables| {
        let result = result_of(lua, tables, host, code, args);
        write_result(lua, host, result, out)
    })?
}

fn write_result(
    lua: &mut Lua,
    host: &ScriptHost<'_>,
    result: Result<LuaValue, LuaFailure>,
    out: &mut Vec<u8>,
) -> Result<(), ScriptStop> {
    let written = match result {
        Ok(value) => {
            let end = out.len() + RESULT_BYTES_MAX;
            let memory_end = out.len() + host.result_bytes_max(lua);
            ResultWriter { lua, out, end, memory_end, resp3: host.at.resp3, has_booleans: host.resp3 }.value(value, 0)
        }
        Err(LuaFailure::Error { value, place }) => write_error(lua, &host.head, value, place, out),
        Err(failure) => return Err(host.stop.unwrap_or_else(|| stop_of(&failure))),
    };
    written.map_err(|raised| stop_of(&lua.failure(raised)))
}

const fn stop_of(failure: &LuaFailure) -> ScriptStop {
    match failure {
        LuaFailure::Memory => ScriptStop::Memory,
        // Without a reason from the host, the result was too long.
        LuaFailure::Stopped => ScriptStop::Exceeds(Excess::Memory),
        LuaFailure::Steps | LuaFailure::Error { .. } => ScriptStop::Steps,
    }
}

fn result_of(
    lua: &mut Lua,
    tables: LibraryTables,
    host: &mut ScriptHost<'_>,
    code: &Arc<Bytecode>,
    args: Args<'_>,
) -> Result<LuaValue, LuaFailure> {
    if host.head.function.is_empty() {
        let script = keys_and_arguments(lua, args).and_then(|[keys, arguments]| {
            lua.set_global("KEYS", keys)?;
            lua.set_global("ARGV", arguments)?;
            lua.load(code)
        });
        let script = script.map_err(|raised| lua.failure(raised))?;
        return lua.run(host, script, &[]);
    }
    let found = run_body(lua, tables, code)?.into_iter().find(|it| lua.bytes(it.name) == host.head.function);
    call_function(lua, host, found.map(|function| function.callback), args)
}

fn call_function(
    lua: &mut Lua,
    host: &mut ScriptHost<'_>,
    callback: Option<LuaValue>,
    args: Args<'_>,
) -> Result<LuaValue, LuaFailure> {
    let called = match callback {
        Some(callback) => keys_and_arguments(lua, args).map(|arguments| (callback, arguments)),
        None => Err(api::raise(lua, NO_FUNCTION)),
    };
    let (function, arguments) = called.map_err(|raised| lua.failure(raised))?;
    lua.run(host, function, &arguments)
}

fn keys_and_arguments(lua: &mut Lua, args: Args<'_>) -> LuaResult<[LuaValue; 2]> {
    let count = parse_i64(args.get(2)).and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
    Ok([strings(lua, args.from(3).take(count))?, strings(lua, args.from(3).skip(count))?])
}

fn write_error(
    lua: &mut Lua,
    head: &CallHead<'_>,
    raised: LuaValue,
    place: Option<(String, i32)>,
    out: &mut Vec<u8>,
) -> LuaResult<()> {
    let mut error = error_of(lua, raised)?;
    if let Some((source, line)) = place {
        error.0.extend([b" script: ", &head.name()[..], format!(", on {source}:{line}.").as_bytes()].concat());
    }
    error.write(out);
    Ok(())
}

/// The functions that a library registers.
pub fn functions_of(
    code: &Arc<Bytecode>,
    dialect: Dialect,
    steps_left: &mut u64,
) -> Result<Vec<FunctionRecord>, ScriptError> {
    with_run(dialect, steps_left, RunSetup::LOADING, |lua, tables| {
        let error = match run_body(lua, tables, code) {
            Ok(functions) if functions.is_empty() => return Err("ERR No functions registered".into()),
            Ok(functions) => return Ok(functions.iter().map(|function| function.record(lua)).collect()),
            Err(LuaFailure::Error { value, .. }) => error_of(lua, value).ok(),
            Err(LuaFailure::Memory) => Some(ScriptStop::Memory.error().into()),
            Err(_) => None,
        };
        let error = error.unwrap_or_else(|| "ERR FUNCTION LOAD timeout".into());
        Err(ScriptError::quoting("ERR Error registering functions: ", &error.0, ""))
    })
    .map_err(ScriptStop::error)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_run_after_a_panic_has_an_interpreter_as_new() {
        assert_eq!(
            with_run::<()>(Dialect::Redis8, &mut 1000, RunSetup::LOADING, |_, _| panic!("a bug")),
            Err(ScriptStop::Fault)
        );
        let code = crate::lua::compile(b"redis.register_function('f', function() end)", "test").unwrap();
        assert_eq!(functions_of(&code, Dialect::Redis8, &mut 1000).ok().map(|functions| functions.len()), Some(1));
    }
}
