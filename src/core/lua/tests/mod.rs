//! The interpreter through its public interface. `cases.lua` has programs with the answers of Redis 7.2.

mod collector;
mod fuzz;
mod limits;

use super::*;

const LIMITS: LuaLimits = LuaLimits { steps: 15_000_000, memory_bytes: 64 << 20 };
const KEEP: u16 = 0;
const STOP: u16 = 1;

/// Gives scripts `keep(...)` and `stop()`.
#[derive(Default)]
struct Keeper(Vec<LuaValue>);

impl LuaHost for Keeper {
    fn call(&mut self, lua: &mut Lua, id: u16) -> LuaResult<Option<LuaValue>> {
        self.0 = lua.arguments().to_vec();
        if id == STOP { Err(lua.stop()) } else { Ok(None) }
    }
}

fn interpreter() -> Lua {
    let mut lua = Lua::new();
    for (name, id) in [("keep", KEEP), ("stop", STOP)] {
        let function = lua.host_function(id);
        lua.set_global(name, function).unwrap();
    }
    lua.seal();
    lua
}

fn load(lua: &mut Lua, source: &str) -> LuaValue {
    lua.load(&compile(source.as_bytes(), "=test").unwrap()).unwrap()
}

fn show(lua: &mut Lua, value: LuaValue) -> String {
    lua.display(value).map_or_else(|_| "?".into(), |text| String::from_utf8_lossy(lua.bytes(text)).into_owned())
}

/// All results of a run, or how it failed.
fn outcome(lua: &mut Lua, limits: LuaLimits, source: &str) -> String {
    outcome_after(|_| (), lua, limits, source)
}

/// The same for a run that begins with `prepare`.
fn outcome_after(prepare: fn(&mut Lua), lua: &mut Lua, limits: LuaLimits, source: &str) -> String {
    let code = match compile(source.as_bytes(), "=test") {
        Ok(code) => code,
        Err(error) => return format!("syntax: {error}"),
    };
    lua.begin(limits, 0);
    prepare(lua);
    let (caller, function, mut keeper) = (load(lua, "keep((...)())"), lua.load(&code).unwrap(), Keeper::default());
    match lua.run(&mut keeper, caller, &[function]) {
        Ok(_) => keeper.0.iter().map(|value| show(lua, *value)).collect::<Vec<_>>().join(", "),
        Err(LuaFailure::Error { value, .. }) => format!("error: {}", show(lua, value)),
        Err(other) => format!("{other:?}"),
    }
}

fn eval(source: &str) -> String {
    outcome(&mut interpreter(), LIMITS, source)
}

fn cases() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("cases.lua").lines();
    lines.clone().zip(lines.skip(1)).step_by(2).map(|(source, answer)| (source, answer.strip_prefix("--> ").unwrap()))
}

#[test]
fn programs_answer_as_in_redis() {
    for (source, answer) in cases() {
        assert_eq!(eval(source), answer, "{source}");
    }
}

#[test]
fn prices_do_not_change_unnoticed() {
    let (mut lua, mut steps, mut bytes) = (interpreter(), 0, 0);
    for (source, _) in cases() {
        outcome(&mut lua, LIMITS, source);
        (steps, bytes) = (steps + LIMITS.steps - lua.steps_left(), bytes + lua.memory_bytes());
    }
    assert_eq!(
        (steps, bytes),
        (384_656, 1_459_359),
        "unless the cases have changed, replicas of two releases would differ"
    );
}

#[test]
fn nothing_is_left_of_the_run_before() {
    let probe = "local n = 0 for _ in pairs(_G) do n = n + 1 end
        return n, {}, math.random(), cjson.encode(1 / 3), collectgarbage('count'), os.clock(), getfenv(0) == _G";
    let mut lua = interpreter();
    let spoiler =
        "math.randomseed(5) cjson.encode_number_precision(2) setfenv(0, {}) coroutine.wrap(function() stop() end)()";
    assert_eq!(outcome(&mut lua, LIMITS, spoiler), "Stopped");
    lua.set_global("KEYS", true.into()).unwrap();
    assert_eq!(outcome(&mut lua, LIMITS, probe), eval(probe));
}

#[test]
fn the_host_calls_what_a_chunk_has_registered_with_other_globals() {
    let (mut lua, mut keeper) = (interpreter(), Keeper::default());
    lua.begin(LIMITS, 0);
    let loading = lua.table(0, 0).unwrap();
    lua.set_field(loading, "register", lua.field(lua.globals(), "keep")).unwrap();
    lua.use_globals(loading);
    let chunk = load(&mut lua, "local early = math register(function(n)\n return type(early) .. math.abs(n) end)");
    lua.run(&mut keeper, chunk, &[]).unwrap();
    lua.use_globals(lua.globals());
    let callback = keeper.0[0];
    let Err(LuaFailure::Error { place, .. }) = lua.run(&mut keeper, callback, &[]) else { panic!("no error") };
    assert_eq!(place, Some(("=test".to_owned(), 2)));
    let result = lua.run(&mut keeper, callback, &[(-3.0).into()]).unwrap();
    assert_eq!(show(&mut lua, result), "nil3");
}

#[test]
fn functions_can_have_globals_of_their_own() {
    assert_eq!(
        eval("local t = {} local f = setfenv(function() x = 1 end, t) f() return t.x, getfenv(f) == t"),
        "1, true"
    );
}

#[test]
fn a_dump_cannot_be_loaded() {
    assert_eq!(
        eval("return loadstring(string.dump(function() end), '=dump')"),
        "nil, dump:1: unexpected symbol near 'char(27)'"
    );
}

#[test]
fn a_long_string_may_hold_its_opening_bracket() {
    assert_eq!(eval("return [[a[[b]] --[[ [[ ]]"), "a[[b");
}

#[test]
fn every_nan_looks_the_same() {
    let source = "local a, b = 0 / 0, struct.unpack('d', '\\1\\0\\0\\0\\0\\0\\248\\127')
        return -a, ('%f'):format(b), struct.pack('df', a, a) == struct.pack('df', b, b), cmsgpack.pack(a) == cmsgpack.pack(b), bit.tobit(b)";
    assert_eq!(eval(source), "-nan, -nan, true, true, 0");
}
