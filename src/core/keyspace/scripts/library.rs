//! Runs library bodies, and implements `redis.register_function`.
//!
//! No Lua state outlives a run, because snapshots would not contain it. So each call of a function starts from the state that the body
//! leaves: at feature level 1 the body runs again, and later its state is cached (`loaded`).

use std::sync::Arc;

use super::api::{self, ApiFunction, LibraryTables, raise};
use crate::keyspace::call::meter::as_u64::ITEM_STEPS;
use crate::keyspace::cost::prices::CALL_STEPS;
use crate::lua::{Bytecode, Lua, LuaFailure, LuaHost, LuaResult, LuaString, LuaTable, LuaValue};
use crate::protocol::script::{BAD_NAME, FunctionRecord, ScriptFlags, is_name};

/// A function that a body registered. It is valid until the next run begins.
#[derive(Clone, Copy)]
pub struct Registered {
    pub name: LuaString,
    pub callback: LuaValue,
    flags: ScriptFlags,
    description: Option<LuaString>,
}

impl Registered {
    /// The metadata that the registry stores.
    pub fn record(&self, lua: &Lua) -> FunctionRecord {
        let description = self.description.map(|text| lua.bytes(text).into());
        FunctionRecord { name: lua.bytes(self.name).into(), flags: self.flags, description }
    }
}

/// Runs the body of a library, and leaves the globals as functions see them.
pub fn run_body(lua: &mut Lua, tables: LibraryTables, code: &Arc<Bytecode>) -> Result<Vec<Registered>, LuaFailure> {
    run_as(lua, tables, code, Logging::Written).map(|host| host.functions)
}

/// Runs a body without writing to the log. Returns whether it has tried to, or `None` if the library does not load.
pub fn rehearse_body(lua: &mut Lua, tables: LibraryTables, code: &Arc<Bytecode>) -> Option<bool> {
    let host = run_as(lua, tables, code, Logging::Muted { was_called: false }).ok()?;
    (!host.functions.is_empty()).then_some(host.logging == Logging::Muted { was_called: true })
}

fn run_as(lua: &mut Lua, tables: LibraryTables, code: &Arc<Bytecode>, logging: Logging) -> Result<Loading, LuaFailure> {
    let globals = lua.globals();
    let named = tables.dialect.names().iter().try_for_each(|name| lua.set_global(name, tables.redis));
    let prepared = named.and_then(|()| {
        lua.use_globals(tables.loading);
        Ok((lua.load(code)?, lua.table(0, 0)?))
    });
    let (body, names) = prepared.map_err(|raised| lua.failure(raised))?;
    let mut host = Loading { functions: Vec::new(), names, logging };
    lua.run(&mut host, body, &[])?;
    lua.use_globals(globals);
    Ok(host)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Logging {
    Written,
    Muted { was_called: bool },
}

struct Loading {
    functions: Vec<Registered>,
    /// Their names, as a set.
    names: LuaTable,
    logging: Logging,
}

impl LuaHost for Loading {
    fn call(&mut self, lua: &mut Lua, id: u16) -> LuaResult<Option<LuaValue>> {
        match ApiFunction::of(id) {
            ApiFunction::RegisterFunction => self.register(lua)?,
            // `redis.log` is the only other function available during loading.
            _ if self.logging == Logging::Written => api::log(lua, false)?,
            _ => {
                self.logging = Logging::Muted { was_called: true };
                // Pontoon reads such a log level as zero.
                if lua.arguments().first().and_then(|level| lua.to_number(*level)).is_some_and(f64::is_nan) {
                    return Err(raise(lua, "ERR Invalid debug level."));
                }
                api::log(lua, true)?;
            }
        }
        Ok(None)
    }
}

impl Loading {
    fn register(&mut self, lua: &mut Lua) -> LuaResult<()> {
        lua.charge(CALL_STEPS)?;
        let function = match *lua.arguments() {
            [LuaValue::Table(named)] => of_named(lua, named)?,
            [_] => {
                let error = "ERR calling redis.register_function with a single argument is only applicable to Lua table \
                    (representing named arguments).";
                return Err(raise(lua, error));
            }
            [name, callback] => Registered {
                name: string(lua, name, "ERR first argument to redis.register_function must be a string")?,
                callback: function(lua, callback, "ERR second argument to redis.register_function must be a function")?,
                flags: ScriptFlags::DECLARED,
                description: None,
            },
            _ => return Err(raise(lua, "ERR wrong number of arguments to redis.register_function")),
        };
        if !is_name(lua.bytes(function.name)) {
            return Err(raise(lua, BAD_NAME));
        }
        if lua.get(self.names, function.name.into()).is_true() {
            return Err(raise(lua, "ERR Function already exists in the library"));
        }
        self.functions.push(function);
        lua.set(self.names, function.name.into(), true.into())
    }
}

fn of_named(lua: &mut Lua, named: LuaTable) -> LuaResult<Registered> {
    let (mut name, mut callback, mut description, mut flags) = (None, None, None, ScriptFlags::DECLARED);
    let mut last = LuaValue::Nil;
    while let Some((key, value)) = lua.next(named, last)? {
        last = key;
        let key = string(lua, key, "ERR named argument key given to redis.register_function is not a string")?;
        match &lua.bytes(key).to_ascii_lowercase()[..] {
            b"function_name" => {
                let error = "ERR function_name argument given to redis.register_function must be a string";
                name = Some(string(lua, value, error)?);
            }
            b"description" => {
                let error = "ERR description argument given to redis.register_function must be a string";
                description = Some(string(lua, value, error)?);
            }
            b"callback" => {
                let error = "ERR callback argument given to redis.register_function must be a function";
                callback = Some(function(lua, value, error)?);
            }
            b"flags" => flags = flags_of(lua, value)?,
            _ => return Err(raise(lua, "ERR unknown argument given to redis.register_function")),
        }
    }
    let name = name.ok_or_else(|| raise(lua, "ERR redis.register_function must get a function name argument"))?;
    let callback = callback.ok_or_else(|| raise(lua, "ERR redis.register_function must get a callback argument"))?;
    Ok(Registered { name, callback, flags, description })
}

fn flags_of(lua: &mut Lua, value: LuaValue) -> LuaResult<ScriptFlags> {
    const UNKNOWN: &str = "ERR unknown flag given";
    let LuaValue::Table(names) = value else {
        let error = "ERR flags argument to redis.register_function must be a table representing function flags";
        return Err(raise(lua, error));
    };
    let (mut flags, mut index) = (ScriptFlags::DECLARED, 1);
    while !lua.item(names, index).is_nil() {
        let name = string(lua, lua.item(names, index), UNKNOWN)?;
        flags = flags.with(&lua.bytes(name).to_ascii_lowercase()).ok_or_else(|| raise(lua, UNKNOWN))?;
        index += 1;
    }
    Ok(flags)
}

fn string(lua: &mut Lua, value: LuaValue, error: &str) -> LuaResult<LuaString> {
    let string = lua.to_text(value)?.ok_or_else(|| raise(lua, error))?;
    lua.charge(ITEM_STEPS + string.len() as u64)?;
    Ok(string)
}

fn function(lua: &mut Lua, value: LuaValue, error: &str) -> LuaResult<LuaValue> {
    if matches!(value, LuaValue::Function(_)) { Ok(value) } else { Err(raise(lua, error)) }
}
