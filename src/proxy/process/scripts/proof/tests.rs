//! What is proven for common scripts, and that no generated script accesses more than is proven for it.

use super::KeyScope::{self, Anywhere, Database, Declared, Extended};
use crate::keyspace::{Entry, Keyspace, SourceKind};
use crate::protocol::internal::txn::NEEDS_LOCKS;
use crate::protocol::resp::request::{Args, parse_array, write_array};
use crate::protocol::script::{CallHead, Sha};
use crate::random::Random;
use crate::topology::{Epoch, Level, LogTime, Selection, Slot};

#[test]
fn scripts_get_the_narrowest_scope_that_holds() {
    for (scope, source) in [
        (Declared, "return {KEYS[1], #KEYS, ARGV[1] .. 'x'}"),
        (Declared, "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"),
        (Declared, "local call, key = redis.call, KEYS[2] call('hset', key, unpack(ARGV)) return call('TIME')"),
        (Declared, "for i = 1, #KEYS do redis.pcall('incr', KEYS[i]) end"),
        (Declared, "for _, key in ipairs(KEYS) do redis.call('set', key, 'a' .. key) end"),
        (Declared, "return redis.call('del', unpack(KEYS))"),
        (Declared, "redis.call('mset', KEYS[1], ARGV[1], KEYS[2], 2) redis.call('publish', ARGV[1], 1)"),
        (Declared, "redis.call('zunionstore', KEYS[1], 2, KEYS[2], KEYS[3], 'weights', 1, ARGV[1])"),
        (Declared, "return pcall(redis.call, 'object', 'encoding', ARGV[1] and KEYS[1] or KEYS[2])"),
        (
            Declared,
            "local r = redis.call local function f(k, n) if n > 0 then r('incr', k) f(k, n - 1) end end f(KEYS[1], 3)",
        ),
        (Declared, "local t = {3, 1} table.sort(t, function(a, b) return redis.call('get', KEYS[1]) and a < b end)"),
        (Extended, "local key = KEYS[1] .. ':' .. ARGV[1] return redis.call('get', key .. 'x')"),
        (Database, "return redis.call('get', ARGV[1])"),
        (Database, "return redis.call('get', 'x' .. KEYS[1])"),
        (Database, "return redis.call('get', KEYS[1] or 'default')"),
        (Database, "return redis.call('del', KEYS[1], unpack(ARGV))"),
        (Database, "return redis.call('zunion', ARGV[1], KEYS[1], ARGV[2])"),
        (Database, "local k = KEYS[1] for i = 1, 2 do redis.call('get', k) k = ARGV[1] end"),
        (Database, "local k = KEYS[1] local function f() k = ARGV[1] end f() redis.call('get', k)"),
        (Database, "local function f(k) redis.call('get', k) end f(KEYS[1]) string.gsub('a', '.', f)"),
        (Database, "return redis.call('sort', KEYS[1], 'by', 'w*')"),
        (Database, "return redis.call('keys', '*')"),
        (Database, "return redis.call('dbsize')"),
        (Anywhere, "return redis.call('flushall')"),
        (Anywhere, "return redis.call('swapdb', 0, 1)"),
        (Anywhere, "redis.call('select', 1) return redis.call('get', KEYS[1])"),
        (Anywhere, "return redis.call('move', KEYS[1], 1)"),
        (Anywhere, "return redis.call('copy', KEYS[1], KEYS[2], 'db', 1)"),
        (Anywhere, "return redis.call(ARGV[1], KEYS[1])"),
        (Anywhere, "KEYS[1] = ARGV[1] return redis.call('get', KEYS[1])"),
        (Anywhere, "table.insert(KEYS, 1, 'x') return redis.call('get', KEYS[1])"),
        (Anywhere, "local function f(...) arg[1][1] = 'x' end f(KEYS) return redis.call('get', KEYS[1])"),
        (Anywhere, "return _G.redis.call('get', 'x')"),
        (Anywhere, "return redis['ca' .. 'll']('get', 'x')"),
        (Anywhere, "for _, f in pairs(redis) do pcall(f, 'get', 'x') end"),
        (Anywhere, "return loadstring(ARGV[1])()"),
        (Anywhere, "redis.call('get', KEYS[1] .. setmetatable({}, {__concat = function() return 'x' end}))"),
    ] {
        assert_eq!(KeyScope::of(SourceKind::Script, source.as_bytes()), scope, "{source}");
    }
}

#[test]
fn a_library_gets_the_widest_scope_of_its_functions() {
    let get = "local function get(keys, args) return redis.call('get', keys[1]) end";
    for (scope, rest) in [
        (Declared, "redis.register_function('a', get)"),
        (Declared, "redis.register_function{function_name = 'a', callback = get, flags = {'no-writes'}}"),
        (Declared, "redis.register_function('a', function(keys) return get(keys) end)"),
        (Database, "redis.register_function('a', get) redis.register_function('b', function(_, args) get(args) end)"),
        (Database, "local t = {callback = get} redis.register_function('a', function(_, args) t.callback(args) end)"),
        (Anywhere, "redis.register_function('a', function(keys, args) keys[1] = args[1] get(keys) end)"),
    ] {
        assert_eq!(
            KeyScope::of(SourceKind::Library, format!("#!lua name=l\n{get} {rest}").as_bytes()),
            scope,
            "{rest}"
        );
    }
}

#[test]
fn the_analysis_gives_up_on_too_much_work() {
    let branches = |count| format!("local a{} {}", ", a".repeat(150), "if a then a = 1 end ".repeat(count));
    assert_eq!(
        [10, 10_000].map(|count| KeyScope::of(SourceKind::Script, branches(count).as_bytes())),
        [Declared, Anywhere]
    );
}

/// In the templates, `K` is a key, `T` a table of keys, `F` a function from a key to a key, `B` a condition, and `S` a statement.
#[rustfmt::skip]
fn templates(symbol: char) -> &'static [&'static str] {
    match symbol {
        'K' => &[
            "a", "b", "a", "b", "keys[1]", "keys[2]", "args[1]", "T[1]", "(B and K or K)", "F(K)", "(K .. 'x')", "('{u}' .. K)",
            "unpack(T)", "select(2, K, K)", "select(2, pcall(F, K))", "select(2, next(T))", "(function(...) return ... end)(K, K)",
        ],
        'T' => &["keys", "keys", "t", "t", "args", "{K}", "(B and T or T)", "(function(t) return t end)(T)"],
        'F' => &[
            "f", "g", "f", "g", "(function(a) S return K end)", "(function(b) return K end)", "(B and F or F)", "({x = F}).x",
            "coroutine.wrap(F)",
        ],
        'B' => &["true", "false", "args[1]", "args[9]", "a == b", "not args[9]"],
        _ => &[
            "call('incr', K)", "redis.pcall('del', K, K)", "pcall(call, 'get', K)", "call('mset', K, 1, K, 2)", "call('sunion', unpack(T))",
            "call('zunion', 2, K, K)", "a = K", "b = K", "a, b = K, K", "t = T", "f = F", "g = F", "local a = K", "local f = F", "S; S",
            "local _ = F(K)", "local u = T u[1] = K", "if B then S else S end", "for i = 1, 2 do S; S end", "for _, a in ipairs(T) do S end",
            "for a, b in pairs(T) do S end", "repeat local b = K; S until true", "while true do S if true then break end end",
            "local function g(b) S return b end", "local u = {} u.x = F; S; u.x(K)",
        ],
    }
}

fn expand(template: &str, depth: u32, random: &mut Random, out: &mut String) {
    for symbol in template.chars() {
        if !symbol.is_ascii_uppercase() {
            out.push(symbol);
            continue;
        }
        let all = templates(symbol);
        let choice = all[random.below(if depth == 0 { 2 } else { all.len() })];
        expand(choice, depth.saturating_sub(1), random, out);
    }
}

/// Whether a call needs a slot other than those of its keys.
fn strays(keyspace: &mut Keyspace, source: &str, function: &str, keys: [&str; 2]) -> bool {
    let (mut asked, mut spans, mut request, mut reply) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    write_array(&mut asked, ["EVAL", "", "2", keys[0], keys[1], "elsewhere"].map(str::as_bytes).into_iter());
    parse_array(&asked, &mut spans).unwrap();
    let (source, function) = (source.as_bytes(), function.as_bytes());
    let head = CallHead { sha: Sha::of(source), source: Some(source), function, may_lock: true, ..CallHead::default() };
    head.write(Args::new(&asked, &spans), &mut request);
    let (time, selection) = (LogTime(1), Selection::DEFAULT);
    let entry = Entry::Write { time, seed: 1, resp3: false, identity: None, seen: 0, selection, request: &request };
    keyspace.apply(&entry, &mut reply).unwrap();
    reply == NEEDS_LOCKS
}

#[test]
fn no_generated_script_accesses_more_than_is_proven() {
    const BODY: &str = "local call, a, b, t = redis.call, keys[1], keys[2], keys \
        local f = function(a) return a end local g = function() return keys[1] end S; S; S; call('get', K)";
    let mut keyspace = Keyspace::new(1);
    ["k1", "k2"].iter().for_each(|key| keyspace.own(Slot::of_key(key.as_bytes()), Epoch(1)));
    keyspace.rise(Level(1));
    let (mut proven, mut strayed) = (0, 0);
    for seed in 0..4000 {
        let mut body = String::new();
        expand(BODY, 1 + seed as u32 % 3, &mut Random::new(seed), &mut body);
        let (kind, function, source) = match seed % 4 {
            0 => (SourceKind::Library, "f", format!("redis.register_function('f', function(keys, args) {body} end)")),
            _ => (SourceKind::Script, "", format!("local keys, args = KEYS, ARGV {body}")),
        };
        let scope = KeyScope::of(kind, source.as_bytes());
        let keys = if scope == Extended { ["{k1}", "{k2}"] } else { ["k1", "k2"] };
        let has_strayed = strays(&mut keyspace, &source, function, keys);
        assert!(!has_strayed || scope > Extended, "seed {seed}: {scope:?} is wrong for {source}");
        proven += u32::from(scope <= Extended);
        strayed += u32::from(has_strayed);
    }
    assert!(proven > 800 && strayed > 400, "{proven} are proven, and {strayed} have strayed");
}
