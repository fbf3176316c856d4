//! Builds the Lua `redis` table for scripts, functions and library loading, and implements its stateless functions.

use super::convert::{error_table, tagged, text};
use crate::keyspace::cost::prices;
use crate::lua::{Lua, LuaResult, LuaTable, LuaValue, Raised};
use crate::protocol::redis_version;
use crate::protocol::script::Sha;
use crate::topology::Level;
use crate::topology::history::{LUA_8_8_FROM, REDIS_8_FROM};

/// The target of the log lines that scripts write.
pub const SCRIPT_LOG_TARGET: &str = "pontoon::keyspace::scripts::api";
/// Longer `redis.log` lines are truncated.
const LOG_BYTES_MAX: usize = 1024;
/// The cost of a log line, which limits one entry to a few thousand lines.
const LOG_STEPS: u64 = 2000;
const SHA_STEPS: u64 = 20;

/// A function of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiFunction {
    Call,
    ProtectedCall,
    SetResp,
    Sha1Hex,
    ErrorReply,
    StatusReply,
    SetRepl,
    AclCheck,
    Log,
    Breakpoint,
    Debug,
    ReplicateCommands,
    RegisterFunction,
}

/// The context in which the table is visible.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Viewer {
    Script,
    Function,
    Loading,
}

const RUNNING: &[Viewer] = &[Viewer::Script, Viewer::Function];

/// Lua identifies each host function by its index here.
const FUNCTIONS: [(ApiFunction, &str, &[Viewer]); 13] = [
    (ApiFunction::Call, "call", RUNNING),
    (ApiFunction::ProtectedCall, "pcall", RUNNING),
    (ApiFunction::SetResp, "setresp", RUNNING),
    (ApiFunction::Sha1Hex, "sha1hex", RUNNING),
    (ApiFunction::ErrorReply, "error_reply", RUNNING),
    (ApiFunction::StatusReply, "status_reply", RUNNING),
    (ApiFunction::SetRepl, "set_repl", RUNNING),
    (ApiFunction::AclCheck, "acl_check_cmd", RUNNING),
    (ApiFunction::Log, "log", &[Viewer::Script, Viewer::Function, Viewer::Loading]),
    (ApiFunction::Breakpoint, "breakpoint", &[Viewer::Script]),
    (ApiFunction::Debug, "debug", &[Viewer::Script]),
    (ApiFunction::ReplicateCommands, "replicate_commands", &[Viewer::Script]),
    (ApiFunction::RegisterFunction, "register_function", &[Viewer::Loading]),
];

const LOG_LEVELS: [(&str, u8); 4] = [("LOG_DEBUG", 0), ("LOG_VERBOSE", 1), ("LOG_NOTICE", 2), ("LOG_WARNING", 3)];
const REPLICATION: [(&str, u8); 5] =
    [("REPL_NONE", 0), ("REPL_AOF", 1), ("REPL_SLAVE", 2), ("REPL_REPLICA", 2), ("REPL_ALL", 3)];

/// The globals and behavior of an interpreter. It follows from the feature level, because scripts can see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dialect {
    Redis7,
    /// A newer version number, and Valkey's `server` as a second name for `redis`. Nil is never a table key.
    Redis8,
    /// Also `os.clock`, and cjson's marked arrays.
    Redis8_8,
}

impl Dialect {
    pub fn at(level: Level) -> Self {
        match level {
            _ if level >= LUA_8_8_FROM => Self::Redis8_8,
            _ if level >= REDIS_8_FROM => Self::Redis8,
            _ => Self::Redis7,
        }
    }

    /// The names of the table.
    pub const fn names(self) -> &'static [&'static str] {
        match self {
            Self::Redis7 => &["redis"],
            Self::Redis8 | Self::Redis8_8 => &["redis", "server"],
        }
    }

    pub fn version(self) -> &'static str {
        redis_version(if self >= Self::Redis8 { REDIS_8_FROM } else { Level::FIRST })
    }
}

/// The tables that libraries see instead of the script globals.
#[derive(Clone, Copy)]
pub struct LibraryTables {
    /// The globals while a library is loaded.
    pub loading: LuaTable,
    /// `redis` while a function runs.
    pub redis: LuaValue,
    pub dialect: Dialect,
}

/// Installs the script globals in a new interpreter.
pub fn install(lua: &mut Lua, dialect: Dialect, version: &str) -> LuaResult<LibraryTables> {
    let os = (dialect < Dialect::Redis8_8).then_some("os");
    for absent in os.into_iter().chain(["setfenv", "getfenv"]) {
        lua.set_global(absent, LuaValue::Nil)?;
    }
    let of_scripts = table_for(lua, Viewer::Script, version)?;
    dialect.names().iter().try_for_each(|name| lua.set_global(name, of_scripts.into()))?;
    let of_loading = table_for(lua, Viewer::Loading, version)?;
    let loading = tagged(lua, "redis", of_loading.into())?;
    dialect.names()[1..].iter().try_for_each(|name| lua.set_field(loading, name, of_loading.into()))?;
    lua.guard(of_loading);
    lua.guard(loading);
    Ok(LibraryTables { loading, redis: table_for(lua, Viewer::Function, version)?.into(), dialect })
}

fn table_for(lua: &mut Lua, viewer: Viewer, version: &str) -> LuaResult<LuaTable> {
    let text = lua.string(version.as_bytes())?;
    let table = tagged(lua, "REDIS_VERSION", text)?;
    let number = version.split('.').flat_map(str::parse::<f64>).fold(0.0, |number, part| number * 256.0 + part);
    lua.set_field(table, "REDIS_VERSION_NUM", number.into())?;
    for (name, number) in LOG_LEVELS.iter().chain(REPLICATION.iter().filter(|_| viewer != Viewer::Loading)) {
        lua.set_field(table, name, f64::from(*number).into())?;
    }
    for (id, (_, name, _)) in (0..).zip(FUNCTIONS).filter(|(_, (.., viewers))| viewers.contains(&viewer)) {
        let function = lua.host_function(id);
        lua.set_field(table, name, function)?;
    }
    Ok(table)
}

impl ApiFunction {
    pub fn of(id: u16) -> Self {
        FUNCTIONS[usize::from(id)].0
    }
}

/// Raises an error reply, which `pcall` may catch.
pub fn raise(lua: &mut Lua, error: &str) -> Raised {
    match error_table(lua, error.as_bytes()) {
        Ok(table) => lua.raise(table.into()),
        Err(raised) => raised,
    }
}

/// The only argument as an integer; zero if it is no number.
pub fn only_integer(lua: &mut Lua, error: &str) -> LuaResult<i64> {
    let &[value] = lua.arguments() else { return Err(raise(lua, error)) };
    text(lua, value)?;
    Ok(lua.to_number(value).map_or(0, |number| number as i64))
}

pub fn sha1_hex(lua: &mut Lua) -> LuaResult<LuaValue> {
    let &[value] = lua.arguments() else { return Err(raise(lua, "ERR wrong number of arguments")) };
    let bytes = lua.to_text(value)?.map_or(&[][..], |string| lua.bytes(string));
    lua.charge(SHA_STEPS + prices::of_stored_bytes(bytes.len() as u64))?;
    lua.string(&Sha::of(bytes).hex())
}

/// `redis.error_reply` and `redis.status_reply`.
pub fn reply_table(lua: &mut Lua, is_error: bool) -> LuaResult<LuaValue> {
    let table = match *lua.arguments() {
        [value @ LuaValue::String(_)] if is_error => {
            let error = text(lua, value)?.unwrap_or_default().to_vec();
            error_table(lua, error.strip_prefix(b"-").unwrap_or(&error))
        }
        [value @ LuaValue::String(_)] => tagged(lua, "ok", value),
        _ => error_table(lua, b"ERR wrong number or type of arguments"),
    };
    Ok(table?.into())
}

/// `redis.set_repl` only validates its argument, because replicas must stay identical.
pub fn set_repl(lua: &mut Lua) -> LuaResult<()> {
    match only_integer(lua, "ERR redis.set_repl() requires one argument.")? {
        0..=3 => Ok(()),
        _ => Err(raise(lua, "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")),
    }
}

/// `redis.log` writes to the log of each node that runs the script. Its cost does not depend on the node's log level.
pub fn log(lua: &mut Lua, is_muted: bool) -> LuaResult<()> {
    let &[level, _, ..] = lua.arguments() else {
        return Err(raise(lua, "ERR redis.log() requires two arguments or more."));
    };
    text(lua, level)?;
    let level = match lua.to_number(level).map(|level| level as i64) {
        Some(level @ 0..=3) => level,
        Some(_) => return Err(raise(lua, "ERR Invalid debug level.")),
        None => return Err(raise(lua, "ERR First argument must be a number (log level).")),
    };
    lua.charge(lua.arguments().len() as u64 + if level < 2 { prices::CALL_STEPS } else { LOG_STEPS })?;
    let mut line = Vec::new();
    for at in 1..lua.arguments().len() {
        if let Some(word) = lua.to_text(lua.arguments()[at])? {
            line.extend(lua.bytes(word).iter().chain(b" ").take(LOG_BYTES_MAX - line.len()));
        }
    }
    let text = String::from_utf8_lossy(line.trim_ascii_end());
    match level {
        _ if is_muted => {}
        3 => tracing::warn!(target: SCRIPT_LOG_TARGET, ?text, "script log message"),
        2 => tracing::info!(target: SCRIPT_LOG_TARGET, ?text, "script log message"),
        _ => tracing::debug!(target: SCRIPT_LOG_TARGET, ?text, "script log message"),
    }
    Ok(())
}
