//! The collector frees every kind of garbage, and changes nothing else.

use super::*;

const SMALL: LuaLimits = LuaLimits { steps: 120_000_000, memory_bytes: 6 << 20 };
const LARGE: LuaLimits = LuaLimits { memory_bytes: 1 << 30, ..SMALL };

/// Compares the results, steps and allocated bytes with those of a run that collects nothing.
fn assert_unchanged(prepare: fn(&mut Lua), limits: LuaLimits, source: &str) -> String {
    let run = |prepare, limits| {
        let mut lua = interpreter();
        (outcome_after(prepare, &mut lua, limits, source), lua.steps_left(), lua.memory_bytes())
    };
    let collected = run(prepare, limits);
    assert_eq!(collected, run(|_| (), LARGE), "{source}");
    collected.0
}

#[test]
fn every_kind_of_garbage_is_freed() {
    for (rounds, body) in [
        (200, "local s = ('x'):rep(50000) .. i"),
        (100_000, "local s = ('x'):rep(40) .. i"),
        (40_000, "local s = ('x'):rep(130) .. i"),
        (120_000, "local t = {}"),
        (60_000, "local t = {i} t.own = t"),
        (150_000, "local f = function() return i end"),
        (15_000, "coroutine.wrap(function() coroutine.yield() end)()"),
        (100_000, "for _ in ('ab'):gmatch('a') do end"),
        (20_000, "loadstring('return 1')"),
        (30_000, "cjson.decode('{\"a\":[1,2,3]}')"),
        (200, "pcall(error, ('x'):rep(50000))"),
        (1, "('x'):rep(200):gsub('.', function(c) local s = c:rep(50000) end)"),
        (1, "table.sort({('x'):rep(60):byte(1, -1)}, function() local s = ('x'):rep(50000) end)"),
    ] {
        let source = format!("local kept = {{'a' .. 1}} for i = 1, {rounds} do {body} end return kept[1], {{}}");
        assert_eq!(outcome(&mut interpreter(), SMALL, &source), "Memory", "{body}");
        assert!(assert_unchanged(Lua::enable_collector, SMALL, &source).starts_with("a1, table"), "{body}");
    }
}

#[test]
fn what_is_reachable_still_counts() {
    let chain = "local last for i = 1, 1e6 do last = {last} end";
    assert_eq!(outcome_after(Lua::enable_collector, &mut interpreter(), SMALL, chain), "Memory");
}

#[test]
fn collecting_at_every_chance_changes_no_case() {
    // Marking the stack at each level of an endless recursion would take minutes.
    for (source, _) in cases().filter(|(_, answer)| !answer.contains("stack overflow")) {
        assert_unchanged(Lua::stress_collector, LARGE, source);
    }
}

#[test]
fn values_that_only_native_code_holds_stay_alive() {
    for source in [
        "return string.gsub(12321, 2, function() return {} and 'x' end)",
        "local n = 0 return load(function() n = n + 1 return ({'?'})[n] end, 77)",
        "local t, n = {}, 0 for i = 1, 9 do t[i] = 'v' .. i end
         table.sort(t, function(a, b) local is = a < b n = n + 1
           if n == 4 then for i = 1, 9 do t[i] = 'w' .. i end end a, b = nil return {} and is end)",
        "local next_word = ('a b' .. ' c'):gmatch('%a') local a, b, c, d, e = {}, {}, {}, {}, {} return next_word()",
        "local get = coroutine.wrap(function() local s = 'a' .. 1 coroutine.yield(function() return s end) end)()
         local a, b, c, d, e = {}, {}, {}, {}, {} return get()",
    ] {
        assert!(!assert_unchanged(Lua::stress_collector, LARGE, source).starts_with("syntax"));
    }
}

#[test]
fn a_checkpoint_outlives_a_run_that_drops_its_objects() {
    let mut lua = interpreter();
    lua.begin(LIMITS, 0);
    let body = "local kept = {{'old'}}
        return function() local was = kept[1][1] kept[1] = {'n' .. 1} local _ = {} return was .. kept[1][1] end";
    let body = load(&mut lua, body);
    let function = lua.run(&mut Keeper::default(), body, &[]).unwrap();
    lua.checkpoint();
    for _ in 0..2 {
        lua.begin(LIMITS, 0);
        lua.stress_collector();
        let result = lua.run(&mut Keeper::default(), function, &[]).unwrap();
        assert_eq!(show(&mut lua, result), "oldn1");
    }
}
