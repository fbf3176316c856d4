//! What scripts pay from feature level 2 on, the configured step limit, and cached libraries.

use super::super::Loader;
use super::super::tests::{apply, tick};
use super::tests::{NOW, ask, at_level_2, begins, call, eval, exec, head, log, of_all_slots, shown};
use super::*;
use crate::keyspace::cost::work;
use crate::topology::config::SCRIPT_STEPS_MAX;

const TOO_LONG: &str = "-ERR Script ran for too long";
const LARGE: usize = 6000;

/// Values of each type with `len` items, and a few small ones.
fn filled(mut keyspace: Keyspace, len: usize) -> Keyspace {
    let source = format!(
        "for i = 1, {len} do
            redis.call('rpush', 'list', i) redis.call('sadd', 'set', 'm' .. i) redis.call('zadd', 'zset', i, 'm' .. i)
            redis.call('hset', 'hash', i, i) redis.call('xadd', 'stream', i, 'f', i) redis.call('geoadd', 'geo', i / 1e5, 0, i)
            redis.call('task.put', 'queue', i, 'delay', 1e6)
        end
        redis.call('setrange', 'bits', {len} * 100, 'x') redis.call('sadd', 'few', 'm1', 'm2', 'x')
        redis.call('hexpire', 'hash', 1000, 'fields', 1, 1)
        redis.call('xgroup', 'create', 'stream', 'g', 0) redis.call('xreadgroup', 'group', 'g', 'c', 'streams', 'stream', '>')"
    );
    let head = CallHead { steps_limit: Some(SCRIPT_STEPS_MAX as u32), ..head(&source) };
    assert_eq!(log(&mut keyspace, &call(head)), "$-1");
    keyspace
}

fn script_of(commands: &str) -> String {
    commands.split("; ").map(|command| format!("redis.call('{}') ", command.replace(' ', "', '"))).collect()
}

/// The steps of a call, which must return nil.
#[track_caller]
fn steps_of(keyspace: &mut Keyspace, head: CallHead<'_>) -> u64 {
    keyspace.scripts.code_of(&head, head.source.unwrap()).unwrap();
    let before = keyspace.script_counts().steps;
    assert_eq!(log(keyspace, &call(head)), "$-1", "{}", shown(head.source.unwrap()));
    keyspace.script_counts().steps - before
}

fn reloaded(keyspace: &Keyspace) -> Keyspace {
    let mut loader = Loader::new();
    keyspace.freeze().pieces(0).for_each(|piece| loader.push(&piece).unwrap());
    loader.finish().unwrap()
}

#[rustfmt::skip]
const CHEAP: &[&str] = &[
    "lrem list 1 2", "lrem list -1 600; rpush list last; lrem list -1 last", "lpos list 5", "lpos list none maxlen 20",
    "linsert list before 3 x", "ltrim list 1 -1", "lrange list 0 3", "sinter set few", "sinter set none", "sintercard 2 set set limit 2",
    "sinterstore to few set", "sdiff few set", "sdiffstore to few set", "zinter 2 zset few", "zintercard 2 zset set limit 2",
    "zinterstore to 2 zset few", "zdiff 2 few zset", "zdiffstore to 2 few zset", "bitcount bits 5 20", "bitpos bits 1 5 20",
    "bitpos bits 0", "renamenx list other; rename other list", "copy list few", "hexpire hash 100 fields 1 2", "hscan hash 0",
    "hrandfield hash 2", "sort list by nosort limit 0 5", "sort_ro zset by nosort limit 9 5 get #", "xpending stream g idle 0 - + 2",
    "xautoclaim stream g d 0 0 count 2", "xrange stream - + count 2", "xtrim stream minid 3", "task.take queue count 1000",
    "task.list queue ready 0 count 1000", "task.retry queue 100000", "geosearch geo fromlonlat 0 0 byradius 100 km count 2 any",
];

/// Each of these passes over a whole value.
#[rustfmt::skip]
const COSTLY: &[&str] = &[
    "lrem list 0 9", "lpos list none", "linsert list before none x", "lrange list 0 -1", "sinter set set", "sintercard 2 set twin",
    "sunion set twin", "sdiff set twin", "sdiff set few few few few", "sinterstore to set twin", "zunion 2 zset few",
    "zdiff 5 zset few few few few", "zinterstore to 2 zset set", "zrangestore to zset 0 -1", "bitcount bits", "bitpos bits 1",
    "bitop not to bits", "copy bits to replace; setbit to 0 1", "rename bits to; append to x; rename to bits", "sort list alpha limit 0 1",
    "sort set by nosort limit 0 1", "dump hash", "hkeys hash", "sscan set 0 count 100000 match none",
    "xpending stream g idle 99999 - + 1", "xautoclaim stream g d 99999 0 count 10000", "copy stream to replace; xgroup destroy to g",
    "geosearch geo fromlonlat 0 0 byradius 100 km count 1", "copy zset to replace; zremrangebyrank to 1 -1",
    "copy zset to replace; zpopmin to 5000", "copy set to replace; spop to 5000", "copy list to replace; lpop to 5000",
];

#[test]
fn a_command_costs_the_work_that_it_does_on_every_replica() {
    let (mut small, mut large) = (filled(at_level_2(), 600), filled(at_level_2(), LARGE));
    for commands in CHEAP {
        // The last element differs with the length.
        let steps = [(&mut small, 600), (&mut large, LARGE)]
            .map(|(keyspace, len)| steps_of(keyspace, head(&script_of(&commands.replace("600", &len.to_string())))));
        assert!(steps[1] < steps[0] + 200, "{commands}: {steps:?}");
    }
    let copies = head("for i = 1, 1000 do redis.call('copy', 'set', 'twin', 'replace') redis.call('del', 'twin') end");
    assert!(steps_of(&mut large, copies) < 500_000);

    // Here the twins share their memory. On a replica that is loaded from a snapshot, they do not.
    apply(&mut large, NOW, "COPY set twin");
    let mut loaded = reloaded(&large);
    for commands in COSTLY {
        let (source, before) = (script_of(commands), large.usage());
        begins(&log(&mut large, &call(CallHead { steps_limit: Some(LARGE as u32 - 100), ..head(&source) })), TOO_LONG);
        assert_eq!(large.usage(), before, "{commands}");
        assert_eq!(steps_of(&mut large, head(&source)), steps_of(&mut loaded, head(&source)), "{commands}");
    }
    assert_eq!(large.digest(), loaded.digest());
}

#[test]
fn a_command_is_cut_short_when_the_budget_is_spent() {
    let mut keyspace = at_level_2();
    eval(&mut keyspace, "for i = 1, 1000 do redis.call('rpush', 'list', i) redis.call('zadd', 'zset', i, i) end");
    let mut within = |steps, line| work::metered(Level(2), steps, || apply(&mut keyspace, NOW, line));
    assert_eq!(within(900, "LPOS list 900"), (":899\r\n".into(), 900));
    assert_eq!(within(899, "LPOS list 900"), ("$-1\r\n".into(), 900));
    begins(&within(30_000, "ZREMRANGEBYRANK zset 0 -1").0, TOO_LONG);
    assert_eq!(within(0, "ZCARD zset"), (":1000\r\n".into(), 0));
}

#[test]
fn sort_pays_for_the_bytes_of_names_and_weights() {
    let mut keyspace = at_level_2();
    let fill = "redis.call('rpush', 'short', 1, 1) redis.call('setrange', 'w1', 64000, 'x') \
        redis.call('rpush', 'long', string.rep('x', 6400))";
    assert_eq!(eval(&mut keyspace, fill), "$-1");
    for (line, least) in [("SORT short BY w* ALPHA", 6000), ("SORT long BY w*", 100)] {
        let steps = work::metered(Level(2), 1_000_000, || apply(&mut keyspace, NOW, line)).1;
        assert!(steps >= least, "{line}: {steps}");
    }
}

#[test]
fn fields_and_tasks_that_have_become_due_are_paid_for() {
    let mut keyspace = at_level_2();
    let fill = "for i = 1, 200 do redis.call('hset', 'h', i, i) redis.call('hpexpire', 'h', 5, 'fields', 1, i) \
        redis.call('task.put', 'q', i, 'delay', 5) end redis.call('hset', 'h', 'stays', 1)";
    assert_eq!(eval(&mut keyspace, fill), "$-1");
    tick(&mut keyspace, NOW + 10);
    for commands in ["hset h a b", "task.put q x"] {
        let steps = [(); 3].map(|()| steps_of(&mut keyspace, head(&script_of(commands))));
        assert!(steps[0] > steps[2] + 5000, "{commands}: {steps:?}");
    }
}

#[test]
fn sketches_payloads_scans_and_draws_cost_their_work() {
    let fill = "local many = {} for i = 1, 3000 do many[i] = i end \
        redis.call('pfadd', 'dense', unpack(many)) redis.call('pfadd', 'sparse', 1, 2, 3) \
        redis.call('sadd', 'set', unpack(many)) redis.call('sadd', 'few', 1, 2, 3) redis.call('zadd', 'zset', 1, 1) \
        redis.call('hset', 'hash', 1, 1) redis.call('setrange', 'text', 100000, 'x')";
    let [mut old, mut new] = [of_all_slots(), at_level_2()];
    assert_eq!([eval(&mut old, fill), eval(&mut new, fill)], ["$-1"; 2]);
    let restored = |key: &str, to: &str| format!("redis.pcall('restore', '{to}', 0, redis.call('dump', '{key}'))");
    let elements: String = (0..200).map(|number| format!(" {number}")).collect();
    let sparse = "redis.call('pfadd', 'new', unpack(redis.call('smembers', 'set')))";
    // The least and the most that each costs now. At level 1, each costs more than that.
    for (source, least, most) in [
        (script_of("pfcount sparse"), 0, 400),
        (script_of("pfcount dense"), 2000, 3000),
        (script_of("pfcount dense sparse none"), 4000, 5000),
        (script_of("pfmerge both dense sparse"), 6000, 9000),
        (script_of(&format!("pfadd small{elements}")), 15_000, 40_000),
        (sparse.to_owned(), 500_000, 2_000_000),
        (restored("text", "copy"), 25_000, 80_000),
        (restored("set", "set"), 0, 60_000),
        (restored("set", "twin"), 120_000, 200_000),
        (script_of("scan 0"), 0, 1000),
        (script_of("srandmember few -1000"), 4000, 20_000),
        (script_of("zrandmember zset -1000"), 3000, 20_000),
        (script_of("hrandfield hash -1000"), 3000, 20_000),
    ] {
        let mut loaded = reloaded(&new);
        if least > 0 {
            let limited = CallHead { steps_limit: Some(least as u32), ..head(&source) };
            begins(&log(&mut reloaded(&new), &call(limited)), TOO_LONG);
        }
        let steps = [&mut old, &mut new, &mut loaded].map(|keyspace| steps_of(keyspace, head(&source)));
        assert!(steps[1] <= most && most < steps[0] && steps[1] == steps[2], "{source:.60}: {steps:?}");
    }
}

#[test]
fn scripts_get_the_help_of_stream_commands_from_level_2() {
    for command in ["XINFO", "XGROUP"] {
        let source = format!("return redis.call('{}', 'help')[1]", command.to_lowercase());
        begins(&eval(&mut of_all_slots(), &source), "-ERR This Redis command is not allowed from script");
        begins(&eval(&mut at_level_2(), &source), &format!("+{command} <subcommand>"));
    }
}

#[test]
fn level_1_keeps_its_prices() {
    let drain = "for i = 1, 400 do redis.call('sinter', 'set', 'few') end";
    for (mut keyspace, reply) in [(of_all_slots(), TOO_LONG), (at_level_2(), "$-1")] {
        eval(&mut keyspace, "for i = 1, 1000 do redis.call('sadd', 'set', i) end redis.call('sadd', 'few', 1)");
        begins(&eval(&mut keyspace, drain), reply);
    }
}

/// A script that is charged about this many million steps, and takes no time.
fn costing(millions: u64) -> String {
    format!("for i = 1, {} do redis.log(redis.LOG_NOTICE, '') end", millions * 500)
}

#[test]
fn a_call_carries_the_step_limit() {
    let (mut keyspace, source) = (at_level_2(), costing(20));
    let raised = call(CallHead { steps_limit: Some(21_000_000), ..head(&source) });
    begins(&eval(&mut keyspace, &source), TOO_LONG);
    assert_eq!((log(&mut keyspace, &raised), shown(&ask(&keyspace, NOW, &raised).1)), ("$-1".into(), "$-1".into()));
    begins(&exec(&mut keyspace, &[raised.clone(), raised]), "-EXECABORT");
    let source = costing(23);
    begins(&log(&mut keyspace, &call(CallHead { steps_limit: Some(u32::MAX), ..head(&source) })), TOO_LONG);
}

fn function(library: &str) -> CallHead<'_> {
    CallHead { function: b"f", ..head(library) }
}

#[test]
fn a_function_costs_the_same_in_any_library() {
    let mut keyspace = at_level_2();
    let steps = [0, 2000].map(|count| {
        let others: String = (0..count).map(|n| format!("redis.register_function('g{n}', function() end)\n")).collect();
        let library = format!("#!lua name=l\n{others}redis.register_function('f', function() redis.call('ping') end)");
        [(); 2].map(|()| steps_of(&mut keyspace, function(&library)))
    });
    assert!(steps[1][0] > 2000 * prices::CALL_STEPS, "the first call runs the body: {steps:?}");
    assert_eq!(steps[0][1], steps[1][1]);
}

#[test]
fn every_call_starts_from_the_state_that_the_body_left() {
    let library = "#!lua name=l
        local n, list, map, words, text = 0, {1, 2}, {}, ('a b c'):gmatch('%a'), ('x'):rep(200) .. 'y'
        text = text .. 'z'
        redis.register_function('f', function(_, args)
            local seen = {n, #list, tostring(map.key), tostring(getmetatable(map)), words(), #text, tostring({})}
            n, text, map.key = n + 1, text .. args[1], {}
            table.insert(list, 1, n) table.sort(list) setmetatable(map, {})
            if redis.call('incr', 'calls') % 3 == 0 then error('after the changes') end
            return seen
        end)";
    let replies = [of_all_slots(), at_level_2()].map(|mut it| [(); 5].map(|()| log(&mut it, &call(function(library)))));
    begins(&replies[1][4], "*7 :0 :2 $3 nil $3 nil $1 a :202");
    assert_eq!(replies[0], replies[1]);
}

#[test]
fn loading_a_library_counts_alike_whether_or_not_it_is_cached() {
    let library = |millions| {
        let body = "for i = 1, 2000 do redis.log(redis.LOG_NOTICE, '') end";
        format!("#!lua name=l\n{body} redis.register_function('f', function() {} end)", costing(millions))
    };
    // The body takes 4 million steps, which count against the highest limit but not against a lower one.
    for (millions, steps_limit, reply) in [(14, None, "$-1"), (19, Some(20_000_000), TOO_LONG)] {
        let (mut keyspace, library) = (at_level_2(), library(millions));
        loaded::unload_all();
        (0..2).for_each(|_| begins(&log(&mut keyspace, &call(CallHead { steps_limit, ..function(&library) })), reply));
    }
}

fn at_level(level: u8) -> Keyspace {
    let mut keyspace = at_level_2();
    keyspace.rise(Level(level));
    keyspace
}

#[test]
fn level_4_gives_scripts_in_one_shard_more_steps_unless_a_limit_is_set() {
    let (mut keyspace, source) = (at_level(4), costing(70));
    begins(&eval(&mut at_level(3), &source), TOO_LONG);
    let heavy = call(head(&source));
    assert_eq!((log(&mut keyspace, &heavy), shown(&ask(&keyspace, NOW, &heavy).1)), ("$-1".into(), "$-1".into()));
    begins(&exec(&mut keyspace, &[heavy.clone(), heavy]), "-EXECABORT");
    begins(&log(&mut keyspace, &call(CallHead { steps_limit: Some(15_000_000), ..head(&costing(16)) })), TOO_LONG);
}

#[test]
fn level_4_gives_them_more_memory_but_no_more_messages_or_results() {
    let holding = |mib: u32| format!("local all = {{}} for i = 1, {mib} do all[i] = string.rep('x', 2 ^ 20) end");
    begins(&eval(&mut at_level(3), &holding(100)), "-ERR Script used more than 64 MiB");
    let mut keyspace = at_level(4);
    assert_eq!(eval(&mut keyspace, &holding(100)), "$-1");
    begins(&eval(&mut keyspace, &holding(300)), "-ERR Script used more than 256 MiB");
    let text = "local text = string.rep('x', 2 ^ 20)";
    for body in [
        "for i = 1, 50 do redis.call('publish', 'c', text) end",
        "local all = {} for i = 1, 400 do all[i] = text end return all",
    ] {
        begins(&eval(&mut keyspace, &format!("{text} {body}")), TOO_LONG);
    }
}

#[test]
fn the_lua_of_redis_8_8_and_trailing_options_need_level_4() {
    for source in [
        "return os.clock() > 0 and 1",
        "cjson.decode_array_with_array_mt(true) return cjson.encode(cjson.decode('[]')) == '[]' and 1",
        "return cjson.encode(setmetatable({}, {__is_cjson_array = true})) == '[]' and 1",
        "return redis.call('blpop', 'none', 0) == false and 1",
        "return redis.call('xread', 'block', 0, 'streams', 'none', '$') == false and 1",
        "return redis.call('hsetex', 'h', 'fields', 1, 'f', 'v', 'ex', 100)",
    ] {
        assert_ne!(eval(&mut at_level(3), source), ":1", "{source}");
        assert_eq!(eval(&mut at_level(4), source), ":1", "{source}");
    }
    let timed = "local start = os.clock() for i = 1, 1e6 do end return (os.clock() - start) * 1000";
    assert_eq!(eval(&mut at_level(4), timed), ":20");
}
