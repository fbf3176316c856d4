//! The most deeply nested requests must fit the stacks of proxies and nodes. `tests/long-runs quick` repeats this test with the
//! unoptimized build, whose stack frames are the largest.

use crate::support::Cluster;
use crate::support::resp::Client;

const JSON_LEVELS_MAX: usize = 128;
const QUERY_LEVELS_MAX: usize = 256;
const EXPRESSION_LEVELS_MAX: usize = 64;

fn nested(levels: usize, open: &str, inner: &str, close: &str) -> String {
    [&open.repeat(levels), inner, &close.repeat(levels)].concat()
}

/// Nests a request ever deeper, until it is refused with `refusal`. Returns the number of levels that were accepted.
fn deepest(refusal: &str, mut ask: impl FnMut(usize) -> String) -> usize {
    let (refused, reply) = (1..1000).map(|levels| (levels, ask(levels))).find(|(_, it)| it.starts_with('-')).unwrap();
    assert!(reply.contains(refusal), "{refused} levels: {reply}");
    refused - 1
}

fn documents(client: &mut Client) {
    for (open, close) in [("{\"a\":", "}"), ("[", "]")] {
        let document = |levels| nested(levels, open, "1", close);
        let levels = deepest("levels deep", |levels| client.ask_words(&["JSON.SET", "deep", "$", &document(levels)]));
        assert!(levels >= JSON_LEVELS_MAX - 1);
        assert_eq!(client.ask_words(&["JSON.MERGE", "deep", "$", &document(levels)]), "+OK");
        assert!(client.ask("JSON.GET deep").ends_with(&document(levels)));
        for line in [
            "JSON.GET deep INDENT x $",
            "JSON.GET deep $..*",
            "JSON.DEBUG MEMORY deep",
            "DUMP deep",
            "COPY deep other REPLACE",
        ] {
            assert!(!client.ask(line).starts_with('-'), "{line}");
        }
    }
    let filter = |levels| format!("${}", nested(levels, "[?@", "", "]"));
    assert!(deepest("path", |levels| client.ask_words(&["JSON.GET", "deep", &filter(levels)])) >= JSON_LEVELS_MAX);
}

fn scripts(client: &mut Client) {
    // At each level, a script uses what else is recursive: patterns, the compiler and JSON paths.
    let prelude = format!(
        "local t, level = nil, 0
        local function deep_work()
            ('ab'):rep(199):find(('a*b'):rep(199))
            loadstring('return ' .. ('function() return '):rep(300))
            redis.call('JSON.GET', KEYS[1], '${}')
            redis.call('JSON.MERGE', KEYS[1], '$', '{}')
        end",
        nested(JSON_LEVELS_MAX, "[?@", "", "]"),
        nested(JSON_LEVELS_MAX - 1, "{\"a\":", "1", "}"),
    );
    let ways = ["assert(pcall(f))", "coroutine.wrap(f)()", "string.gsub('a', 'a', f)", "table.sort({t, t})", "t.x = 1"];
    for way in ways {
        let script = format!(
            "{prelude}
            local function f() level = level + 1 if level % 64 == 1 or level > 190 then deep_work() end {way} end
            t = setmetatable({{}}, {{__newindex = f, __lt = f}})
            f()"
        );
        // In one shard, and in a cross-shard transaction.
        for keys in [&["1", "deep"][..], &["4", "deep", "a", "b", "c"]] {
            let reply = client.ask_words(&[&["EVAL", &script], keys].concat());
            assert!(reply.contains("C stack overflow"), "{way}: {reply}");
        }
    }
    for (open, close) in [("(", ")"), ("{", "}"), ("(function() return ", " end)()")] {
        let script = |levels| format!("return {}", nested(levels, open, "1", close));
        assert!(deepest("syntax levels", |levels| client.ask_words(&["EVAL", &script(levels), "0"])) > 60, "{open}");
    }
    assert!(client.ask_words(&["EVAL", "local t = {} t[1] = t return t", "0"]).ends_with("reached lua stack limit"));
}

fn queries(client: &mut Client) {
    assert_eq!(client.ask("FT.CREATE items PREFIX 1 item: SCHEMA text TEXT n NUMERIC"), "+OK");
    assert_eq!(client.ask("HSET item:1 text word n 1"), ":2");
    for open in ["(", "(word ", "(other | ", "-(word "] {
        let query = |levels| nested(levels, open, "word", ")");
        let search = |levels| client.ask_words(&["FT.SEARCH", "items", &query(levels), "WITHSCORES", "DIALECT", "2"]);
        assert!(deepest("levels in a query", search) >= QUERY_LEVELS_MAX / 3, "{open}");
    }
    for open in ["abs(", "(1 + "] {
        let expression = |levels| nested(levels, open, "@n", ")");
        let aggregate = |levels| {
            client.ask_words(&[
                "FT.AGGREGATE",
                "items",
                "*",
                "LOAD",
                "1",
                "@n",
                "APPLY",
                &expression(levels),
                "AS",
                "m",
            ])
        };
        assert!(deepest("levels in an expression", aggregate) >= EXPRESSION_LEVELS_MAX / 3, "{open}");
    }
}

#[test]
fn the_deepest_documents_scripts_and_queries_overflow_no_stack() {
    let mut cluster = Cluster::start_patient(1, &[&[1], &[1]], &[]);
    let (_, port) = cluster.proxies[0].address.rsplit_once(':').unwrap();
    let mut client = Client::connect(port.parse().unwrap());
    documents(&mut client);
    scripts(&mut client);
    queries(&mut client);
    assert!(cluster.nodes.get_mut("n1").unwrap().ended().is_none());
    cluster.end();
}
