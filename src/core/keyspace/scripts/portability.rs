//! Finds out whether another server can load a library, by running its body as that server would. A server exits if its RDB file has a
//! library that fails.

use super::SourceKind;
use super::api::Dialect;
use super::fault::caught;
use super::interpreter::interpreter_of_version;
use super::library::rehearse_body;
use crate::keyspace::cost::prices::MEMORY_BYTES_MAX;
use crate::lua::LuaLimits;
use crate::protocol::internal::export::ExportDialect;
use crate::topology::config::SCRIPT_STEPS_MAX;

/// C Lua doubles its call stack, and so fails at 16,384 calls.
const CALL_DEPTH_MAX: usize = 16_000;

/// What a library's body sees of a server.
struct Server {
    globals: Dialect,
    version: &'static str,
    /// Valkey 9.1.0 aborts if a body calls `redis.log`.
    allows_log: bool,
}

const REDIS_7_0: Server = Server { globals: Dialect::Redis7, version: "7.0.0", allows_log: true };
const REDIS_7_4: Server = Server { version: "7.4.0", ..REDIS_7_0 };
const REDIS_8_8: Server = Server { version: "8.8.0", ..REDIS_7_0 };
const VALKEY: Server = Server { globals: Dialect::Redis8, version: "7.2.4", allows_log: false };

/// Fails with the reason if a server of this dialect may be unable to load the library.
pub fn check_portable(source: &[u8], dialect: ExportDialect) -> Result<(), &'static str> {
    const FAILS: &str = "its body fails on that server, for example because only Valkey knows the name `server`";
    const TOO_LARGE: &str = "it may exceed the limits of that server's Lua";
    let servers: &[Server] = match dialect {
        ExportDialect::Plain => &[REDIS_7_0, REDIS_7_4, REDIS_8_8, VALKEY],
        ExportDialect::Redis74 => &[REDIS_7_4, REDIS_8_8],
        ExportDialect::Valkey9 => &[VALKEY],
    };
    let code = SourceKind::Library.compile(source).map_err(|_| FAILS)?;
    if code.may_exceed_c_limits() {
        return Err(TOO_LARGE);
    }
    for server in servers {
        let (mut lua, tables) = interpreter_of_version(server.globals, server.version);
        lua.begin(LuaLimits { steps: SCRIPT_STEPS_MAX, memory_bytes: MEMORY_BYTES_MAX }, 0);
        let has_logged = caught(|| rehearse_body(&mut lua, tables, &code)).flatten().ok_or(FAILS)?;
        if has_logged && !server.allows_log {
            return Err("its body calls `redis.log`, which ends Valkey 9.1");
        }
        if lua.deepest_calls() > CALL_DEPTH_MAX {
            return Err(TOO_LARGE);
        }
    }
    Ok(())
}
