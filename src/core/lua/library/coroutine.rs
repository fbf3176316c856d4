//! `coroutine`. As in Lua 5.1, a coroutine cannot yield from within `pcall`, a metamethod or an iterator.

use super::Functions;
use super::base::raise_at;
use crate::lua::machine::NativeCode::{Calling, Leaf};
use crate::lua::machine::{Coroutine, CoroutineStatus, NativeState};
use crate::lua::meter::{price, size};
use crate::lua::{Lua, LuaHost, LuaResult, LuaThread, LuaValue, Raised};

const MAIN: LuaThread = LuaThread(0);

pub const FUNCTIONS: Functions = &[
    ("create", Leaf(|lua| create(lua).and_then(|thread| lua.give(thread)))),
    ("resume", Calling(resume)),
    ("running", Leaf(|lua| lua.give(if lua.thread.id == MAIN { LuaValue::Nil } else { lua.thread.id.into() }))),
    ("status", Leaf(|lua| first_argument(lua).and_then(|thread| lua.give_bytes(status(lua, thread).as_bytes())))),
    ("wrap", Leaf(wrap)),
    ("yield", Leaf(suspend)),
];

fn first_argument(lua: &mut Lua) -> LuaResult<LuaThread> {
    if let LuaValue::Thread(thread) = lua.argument(1) {
        Ok(thread)
    } else {
        Err(lua.bad_argument(1, "coroutine expected"))
    }
}

fn create(lua: &mut Lua) -> LuaResult<LuaThread> {
    let is_closure = matches!(lua.argument(1), LuaValue::Function(function) if lua.closure(function).is_some());
    lua.require(is_closure, 1, "Lua function expected")?;
    lua.meter.spend(price::ALLOCATION);
    lua.meter.allocate(size::THREAD)?;
    if lua.threads.is_empty() {
        // Reserve the entry that holds the main coroutine while it is not running.
        lua.threads.push(Coroutine::default());
    }
    let id = LuaThread(lua.threads.len() as u32);
    lua.threads.push(Coroutine::new(id, lua.argument(1), lua.thread.environment));
    Ok(id)
}

fn status(lua: &Lua, thread: LuaThread) -> &'static str {
    match lua.threads[thread.0 as usize].status {
        _ if thread == lua.thread.id => "running",
        CoroutineStatus::Active => "normal",
        CoroutineStatus::Suspended => "suspended",
        CoroutineStatus::Dead => "dead",
    }
}

/// Resumes `thread` with all but the first `skipped` arguments. Returns the number of results pushed, or the error value.
fn try_resume(
    lua: &mut Lua,
    host: &mut dyn LuaHost,
    thread: LuaThread,
    skipped: usize,
) -> LuaResult<Result<usize, LuaValue>> {
    let slots = lua.argument_slots();
    let resumed = match status(lua, thread) {
        "suspended" => lua.resume(host, thread, slots.start + skipped..slots.end),
        other => Err(lua.fault(format!("cannot resume {other} coroutine"))),
    };
    lua.meter.check().map(|()| resumed.map_err(|Raised| lua.raised))
}

fn resume(lua: &mut Lua, host: &mut dyn LuaHost) -> LuaResult<usize> {
    let thread = first_argument(lua)?;
    lua.push(true)?;
    match try_resume(lua, host, thread, 1)? {
        Ok(count) => Ok(count + 1),
        Err(error) => lua.give_all(&[false.into(), error]),
    }
}

fn wrap(lua: &mut Lua) -> LuaResult<usize> {
    let thread = create(lua)?;
    lua.native_with(Calling(resume_wrapped), NativeState::Thread(thread)).and_then(|function| lua.give(function))
}

fn resume_wrapped(lua: &mut Lua, host: &mut dyn LuaHost) -> LuaResult<usize> {
    try_resume(lua, host, LuaThread(lua.native_state() as u32), 0)?.or_else(|error| raise_at(lua, error, 1))
}

fn suspend(lua: &mut Lua) -> LuaResult<usize> {
    if lua.depth != lua.thread.depth {
        return Err(lua.fault("attempt to yield across metamethod/C-call boundary"));
    }
    lua.thread.status = CoroutineStatus::Suspended;
    Err(Raised)
}
