//! No program outlasts its budget or overflows the native stack, and ordinary programs fit without a collector.

use super::*;

#[test]
fn endless_programs_are_stopped() {
    let (mut lua, limits) = (interpreter(), LuaLimits { steps: 200_000, memory_bytes: 1 << 20 });
    for (name, source) in include_str!("endless.lua").split("--- ").filter_map(|program| program.split_once('\n')) {
        let end = outcome(&mut lua, limits, source);
        assert!(end == "Steps" || end == "Memory", "{name}: {end}");
    }
}

#[test]
fn nothing_catches_the_end_of_a_run() {
    let (mut lua, limits) = (interpreter(), LuaLimits { steps: 10_000, ..LIMITS });
    for (body, end) in [("while true do end", "Steps"), ("string.rep('x', 2e9)", "Memory"), ("stop()", "Stopped")] {
        for catcher in
            ["pcall(f)", "xpcall(f, keep)", "xpcall(error, f)", "coroutine.resume(coroutine.create(f))", "load(f)"]
        {
            lua.begin(limits, 0);
            let (chunk, mut keeper) =
                (load(&mut lua, &format!("local function f() {body} end {catcher} keep(1)")), Keeper::default());
            assert_eq!(format!("{:?}", lua.run(&mut keeper, chunk, &[]).unwrap_err()), end);
            assert!(keeper.0.is_empty(), "{catcher} went on after {body}");
        }
    }
}

/// Half of what a thread has by default: the rest is the host's.
fn eval_on_small_stack(source: String) -> String {
    std::thread::Builder::new().stack_size(1 << 20).spawn(move || eval(&source)).unwrap().join().unwrap()
}

#[test]
fn recursion_through_native_code_ends_in_an_error() {
    let ways = [
        "assert(pcall(f))",
        "error(select(2, xpcall(f, tostring)))",
        "coroutine.wrap(f)()",
        "string.gsub('a', 'a', f)",
        "string.gsub('a', 'a', t)",
        "table.sort({1, 2}, f)",
        "table.sort({t, t})",
        "assert(load(f))",
        "for _ in f do end",
        "tostring(t)",
        "t.x = 1",
        "return t <= t",
        "return t .. t",
    ];
    for way in ways {
        // A pattern adds its own depth, at the very bottom too.
        let end = eval_on_small_stack(format!(
            "local t local function f() ('ab'):rep(199):find(('a*b'):rep(199)) {way} end
            t = setmetatable({{}}, {{__index = f, __newindex = f, __lt = f, __concat = f, __tostring = f}}) f()"
        ));
        assert!(end.ends_with("C stack overflow") || end.ends_with("error in error handling"), "{way}: {end}");
    }
}

#[test]
fn deep_syntax_is_refused() {
    for level in ["(", "{", "{a=", "f(", "{[", "a[", "- ", "a..", "a^", "function() return ", "function() for a in "] {
        let end = eval_on_small_stack(format!("return {}", level.repeat(1000)));
        assert_eq!(end, "syntax: test:1: chunk has too many syntax levels", "{level}");
    }
    for level in ["do ", "if a then ", "while a do ", "repeat ", "local function f() "] {
        assert!(eval_on_small_stack(level.repeat(1000)).ends_with("too many syntax levels"), "{level}");
    }
}

#[test]
fn deep_data_takes_no_native_stack() {
    for (source, end) in [
        ("return #cjson.encode(cjson.decode(('['):rep(1000) .. (']'):rep(1000)))", "2000"),
        ("cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e5))", "(8001) at character 8001"),
        ("cjson.encode_max_depth(1e9) local t = {} t.t = t cjson.encode(t)", "excessive nesting (8001)"),
        ("cmsgpack.unpack(('\\145'):rep(1e5))", "unpack_limit instead.)"),
        ("('a'):rep(1e5):find(('a?'):rep(1e5))", "pattern too complex"),
    ] {
        let outcome = eval_on_small_stack(source.to_owned());
        assert!(outcome.ends_with(end), "{source}: {outcome}");
    }
}

#[test]
fn long_programs_compile() {
    let sum: Vec<String> = (1..=70_000).map(|number| number.to_string()).collect();
    assert_eq!(
        eval_on_small_stack(format!("return {}, ('a'):upper(), ({{k = 1}}).k", sum.join("+"))),
        "2450035000, A, 1"
    );
    assert_eq!(eval_on_small_stack(format!("local a return {} 1", "a or ".repeat(50_000))), "1");
}

#[test]
fn limits_of_the_compiler_are_named() {
    let names = |count: usize| (0..count).map(|number| format!("a{number}")).collect::<Vec<_>>().join(",");
    for (source, error) in [
        (format!("local {}", names(201)), "main function has more than 200 local variables"),
        (
            format!("local {0} return function() return {0} end", names(61)),
            "function at line 1 has more than 60 upvalues",
        ),
        (format!("f({})", names(249)), "function or expression too complex near '<eof>'"),
        (" ".repeat(SOURCE_BYTES_MAX + 1), &format!("chunk has more than {SOURCE_BYTES_MAX} bytes")),
    ] {
        assert_eq!(eval(&source), format!("syntax: test:1: {error}"));
    }
}

#[test]
fn strings_that_grow_or_shrink_in_a_loop_take_linear_memory() {
    let (mut lua, limits) = (interpreter(), LuaLimits { memory_bytes: 1 << 20, ..LIMITS });
    for (turn, len) in [
        ("s = s .. i .. ','", "48894"),
        ("s = i .. ',' .. s", "48894"),
        ("s = '(' .. s s = s .. ')'", "20000"),
        ("t[i % 20] = (t[i % 20] or '') .. 'ab' .. i s = t[0]", "2948"),
        ("s = (s .. 'abc'):sub(2)", "20000"),
    ] {
        assert_eq!(
            outcome(&mut lua, limits, &format!("local s, t = '', {{}} for i = 1, 1e4 do {turn} end return #s")),
            len,
            "{turn}"
        );
    }
}

#[test]
fn long_keys_are_hashed_and_compared_once() {
    let source = "local a, b, n = ('x'):rep(1e4), ('xx'):rep(5e3), 0 local t = {[a] = 1}
        for _ = 1, 1000 do n = n + t[b] end return n, a == b, a == b:sub(2) .. 'y'";
    assert_eq!(outcome(&mut interpreter(), LuaLimits { steps: 20_000, ..LIMITS }, source), "1000, true, false");
}
