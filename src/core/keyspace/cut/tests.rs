//! Differences between cuts of one keyspace. `tests/oracle/way_back/` sends their commands to real servers.

use super::*;
use crate::keyspace::tests::{SEED, apply, tick, whole};
use crate::protocol::internal::export::{ExportDialect, ExportPlan, LoadedModules};
use crate::protocol::resp::request::{Args, parse_first};
use crate::topology::Level;

const TARGET: ReplicaTarget<'static> = ReplicaTarget {
    dialect: ExportDialect::Redis74,
    modules: LoadedModules::NONE,
    marker: b"marker",
    batch_bytes_max: 1 << 20,
};

struct Cuts {
    keyspace: Keyspace,
    before: Option<Cut>,
    after: Cut,
    changed: ChangedKeys,
}

impl Cuts {
    fn new() -> Self {
        Self::at(Level::NEWEST)
    }

    fn at(level: Level) -> Self {
        let mut keyspace = whole();
        keyspace.rise(level);
        keyspace.collect_changed_keys(true);
        let after = Cut::new(SEED, Spread::DEFAULT, keyspace.restored_slots());
        Self { keyspace, before: None, after, changed: ChangedKeys::default() }
    }

    /// Applies requests, which `|` separates, and takes the next cut.
    fn write(&mut self, time: u64, lines: &str) -> Difference<'_> {
        for line in lines.split_terminator('|') {
            let reply = apply(&mut self.keyspace, time, line);
            assert!(!reply.starts_with('-'), "{line}: {reply}");
        }
        let cut = Cut::new(SEED, Spread::DEFAULT, self.keyspace.restored_slots());
        self.before = Some(std::mem::replace(&mut self.after, cut));
        self.changed = self.keyspace.collect_changed_keys(true);
        Difference { before: self.before.as_ref(), after: &self.after, changed: Some(&self.changed) }
    }

    /// The commands for these requests, without `MULTI`, `SELECT` and `EXEC`.
    fn commands(&mut self, time: u64, lines: &str) -> String {
        let batch = self.write(time, lines).batch(TARGET).unwrap().commands;
        let (mut rest, mut spans, mut commands) = (&batch[..], Vec::new(), Vec::new());
        while !rest.is_empty() {
            let (request, later) = rest.split_at(parse_first(rest, &mut spans).unwrap());
            commands.push(Vec::from_iter(Args::new(request, &spans).from(0).map(String::from_utf8_lossy)).join(" "));
            rest = later;
        }
        commands.retain(|command| !["MULTI", "SELECT 0", "EXEC"].contains(&command.as_str()));
        commands.join("|")
    }

    fn lines(&mut self, format: &LineFormat, time: u64, lines: &str) -> String {
        let mut out = Vec::new();
        let print = |line: &[u8]| {
            out.extend_from_slice(line);
            Ok::<_, ReadError>(())
        };
        self.write(time, lines).lines(format, "P", print).unwrap();
        String::from_utf8(out).unwrap().trim_end().replace(r#""at":"P","db":0,"#, "")
    }
}

fn numbered(head: &str, count: usize, word: impl Fn(usize) -> String) -> String {
    format!("{head} {}", Vec::from_iter((0..count).map(word)).join(" "))
}

#[test]
fn module_types_reach_only_a_replica_that_has_their_modules() {
    let mut cuts = Cuts::new();
    assert_eq!(cuts.commands(1, "JSON.SET d $ [1]|BF.ADD f x|SET s v"), "SET s v");
    assert_eq!(cuts.commands(1, "JSON.CLEAR d|DEL f|RENAME d s"), "UNLINK s");
    let with_json = LoadedModules { json: true, bloom: false };
    assert_eq!(
        [LoadedModules::NONE, with_json].map(|it| (cuts.after.is_empty(it), cuts.after.keys_needing_other_than(it))),
        [(true, 1), (false, 0)]
    );
    for (lines, command) in
        [("JSON.ARRAPPEND s $ 1", "RESTORE"), ("BF.ADD f x", "RESTORE"), ("PEXPIRE s 9", "PEXPIREAT")]
    {
        let batch =
            cuts.write(1, lines).batch(ReplicaTarget { modules: LoadedModules::ALL, ..TARGET }).unwrap().commands;
        assert!(String::from_utf8_lossy(&batch).contains(command), "{lines}");
    }
}

#[test]
fn a_key_stays_until_its_shard_removes_it() {
    let mut cuts = Cuts::new();
    apply(&mut cuts.keyspace, 1000, "SET k v PX 500");
    tick(&mut cuts.keyspace, 2000);
    assert_eq!(cuts.commands(2000, ""), "SET k v PXAT 1500");
    let frozen = cuts.after.freeze();
    let plan = ExportPlan {
        dialect: ExportDialect::Plain,
        modules: LoadedModules::NONE,
        spread: Spread::DEFAULT,
        functions_only: false,
        is_probe: false,
        databases: None,
    };
    let mut file = Vec::new();
    frozen.write_rdb(plan, 1000, &mut |piece| std::io::Write::write_all(&mut file, piece)).unwrap();
    assert!(file.windows(8).any(|bytes| bytes == 1500_u64.to_le_bytes()));
    assert_eq!(cuts.commands(2000, "DEL k"), "UNLINK k");
}

#[test]
fn only_the_net_difference_is_sent() {
    let mut cuts = Cuts::new();
    assert_eq!(cuts.commands(1000, "SET k 1|INCR k|SET gone 1|DEL gone"), "SET k 2");
    assert_eq!(cuts.commands(1000, "SET k 2|FLUSHALL|SET k 2"), "");
    assert_eq!(cuts.commands(1000, "PEXPIREAT k 5000"), "PEXPIREAT k 5000");
    assert_eq!(cuts.commands(1000, "PERSIST k"), "PERSIST k");
    assert_eq!(cuts.commands(1000, "DEL k|TASK.PUT k data"), "UNLINK k", "a queue counts as absent");
    assert!(cuts.after.is_empty(LoadedModules::ALL));
    assert_eq!(cuts.commands(1000, "SET other 1"), "SET other 1");
    assert_eq!(cuts.commands(1000, "FLUSHALL"), "UNLINK other");
}

#[test]
fn a_small_change_to_a_large_value_is_a_small_batch() {
    let mut cuts = Cuts::new();
    cuts.write(1000, &numbered("RPUSH list", 5000, |it| format!("e{it}")));
    cuts.write(1000, &numbered("SADD set", 5000, |it| format!("e{it}")));
    cuts.write(1000, &numbered("HSET hash", 5000, |it| format!("f{it} v")));
    cuts.write(1000, &numbered("ZADD zset", 5000, |it| format!("{it} e{it}")));
    cuts.write(1000, "SETRANGE text 99999 x|XADD stream 1-1 f v|XADD stream 2-1 f v|XGROUP CREATE stream g 0");
    for (requests, commands) in [
        ("LPUSH list a b|RPOP list|RPUSH list c", "LTRIM list 0 -2|LPUSH list a b|RPUSH list c"),
        ("LSET list 2500 x", "LSET list 2500 x"),
        ("LREM list 1 x", "LSET list 2500 marker|LREM list 0 marker"),
        ("LINSERT list BEFORE e98 y", "LSET list 100 marker|LINSERT list BEFORE marker y|LSET list 101 e98"),
        ("SREM set e1|SADD set new", "SADD set new|SREM set e1"),
        (
            "HDEL hash f1|HPEXPIREAT hash 9000 FIELDS 1 f2",
            "HSET hash f2 v|HPEXPIREAT hash 9000 FIELDS 1 f2|HDEL hash f1",
        ),
        ("HPEXPIREAT hash 80000000000000 FIELDS 1 f2", "HSET hash f2 v|HPEXPIREAT hash 70368744177663 FIELDS 1 f2"),
        ("HPERSIST hash FIELDS 1 f2", "HSET hash f2 v"),
        ("ZINCRBY zset 0.5 e1|ZPOPMIN zset", "ZADD zset 1.5 e1|ZREM zset e0"),
        ("APPEND text tail", "SETRANGE text 100000 tail"),
        (
            "XREADGROUP GROUP g c COUNT 1 STREAMS stream >",
            "XCLAIM stream g c 0 1-1 TIME 1000 RETRYCOUNT 1 FORCE JUSTID|XGROUP CREATECONSUMER stream g c|\
             XGROUP SETID stream g 1-1 ENTRIESREAD 1",
        ),
        (
            "XACK stream g 1-1|XADD stream MAXLEN 2 3-1 f w",
            "XADD stream 3-1 f w|XACK stream g 1-1|XTRIM stream MAXLEN 2|XSETID stream 3-1 ENTRIESADDED 3 MAXDELETEDID 0-0",
        ),
    ] {
        assert_eq!(cuts.commands(1000, requests), commands);
    }
    let rebuilt = numbered("DEL list|RPUSH list", 5000, |it| format!("e{it}"));
    assert!(cuts.commands(1000, &rebuilt).len() < 400, "the two versions share no memory");
    let large = cuts.write(1000, "SETRANGE large 2000000 x").batch(TARGET);
    assert!(matches!(large, Err(BatchError::TooLarge)));
}

#[test]
fn the_consumer_for_released_entries_is_deleted_with_the_last_of_them() {
    const DELETION: &str = "XGROUP DELCONSUMER stream g ";
    for ending in ["XACK stream g 1-1", "XCLAIM stream g c 0 1-1"] {
        let mut cuts = Cuts::new();
        cuts.write(1000, "XADD stream 1-1 f v|XGROUP CREATE stream g 0|XREADGROUP GROUP g c STREAMS stream >");
        let released = cuts.commands(1000, "XNACK stream g FAIL IDS 1 1-1");
        assert!(released.starts_with("XCLAIM stream g  0 1-1") && !released.contains(DELETION), "{released}");
        let ended = cuts.commands(1000, ending);
        assert!(ended.split('|').any(|command| command == DELETION), "{ending}: {ended}");
    }
}

#[test]
fn lines_show_each_type_and_why_a_key_is_gone() {
    let (mut cuts, plain) = (Cuts::new(), LineFormat::default());
    for (requests, line) in [
        ("SET k \"a\"\n PX 500", r#"{"key":"k","type":"string","value":"\"a\"\n","expires":1500}"#),
        ("SETBIT bits 0 1", r#"{"key":"bits","type":"string","value":{"base64":"gA=="},"expires":null}"#),
        ("RPUSH l b a", r#"{"key":"l","type":"list","value":["b","a"],"expires":null}"#),
        ("SADD s 2 1", r#"{"key":"s","type":"set","value":["1","2"],"expires":null}"#),
        ("HSET h f v", r#"{"key":"h","type":"hash","value":[["f","v"]],"expires":null}"#),
        ("ZADD z inf m 1.5 n", r#"{"key":"z","type":"zset","value":[["n","1.5"],["m","inf"]],"expires":null}"#),
        (r#"JSON.SET j $ {"a":1}"#, r#"{"key":"j","type":"ReJSON-RL","value":"{\"a\":1}","expires":null}"#),
        ("BF.ADD f x", r#"{"key":"f","type":"MBbloom--","expires":null}"#),
        ("XADD x 1-1 f v", r#"{"key":"x","type":"stream","expires":null}"#),
        ("SETRANGE large 262144 x", r#"{"key":"large","type":"string","expires":null}"#),
        ("DEL l", r#"{"key":"l","removed":"deleted"}"#),
    ] {
        assert_eq!(cuts.lines(&plain, 1000, requests), line);
    }
    assert_eq!(cuts.lines(&plain, 2000, "DEL k"), r#"{"key":"k","removed":"expired"}"#);
    let chosen = LineFormat { pattern: Some(b"h*".to_vec()), database: Some(0), shows_before: true };
    assert_eq!(
        cuts.lines(&chosen, 2000, "DEL h s"),
        r#"{"key":"h","removed":"deleted","before":[["f","v"]],"before_type":"hash"}"#
    );
    assert!(cuts.lines(&chosen, 2000, "SET h 1").ends_with(r#""expires":null,"before":null}"#));
    assert_eq!(cuts.lines(&LineFormat { database: Some(1), ..plain }, 2000, "SET k 1"), "");
}

#[test]
fn a_pending_entry_that_is_already_deleted_travels_as_a_placeholder() {
    let mut cuts = Cuts::new();
    cuts.write(1000, "XADD s 1-1 f v|XGROUP CREATE s g $|XGROUP CREATECONSUMER s g c");
    let commands = cuts.commands(1000, "XADD s 2-1 f v|XREADGROUP GROUP g c STREAMS s >|XDEL s 2-1|XADD s 3-1 f v");
    assert!(commands.starts_with("XADD s 2-1 - -|XADD s 3-1 f v|XCLAIM s g c 0 2-1 "), "{commands}");
    assert!(commands.contains("|XDEL s 2-1|"), "{commands}");
    let commands = cuts.commands(1000, "XADD s 4-1 f v|XREADGROUP GROUP g c STREAMS s >|XTRIM s MAXLEN 0");
    assert!(commands.starts_with("XADD s 4-1 - -|") && commands.contains("|XTRIM s MAXLEN 0|"), "{commands}");

    cuts.write(1000, "XGROUP CREATECONSUMER s g old");
    let commands = cuts.commands(1000, "XGROUP DELCONSUMER s g old|XGROUP CREATECONSUMER s g new");
    assert!(commands.contains("CREATECONSUMER s g new") && !commands.contains("RESTORE"), "{commands}");
}

#[test]
fn a_document_that_is_too_deep_for_redis_counts_as_absent() {
    let mut cuts = Cuts::at(Level(4));
    for (depth, command) in [(127, "RESTORE"), (128, "UNLINK")] {
        let line = format!(r#"JSON.SET d $ {}"\"["{}"#, "[".repeat(depth), "]".repeat(depth));
        let batch =
            cuts.write(1, &line).batch(ReplicaTarget { modules: LoadedModules::ALL, ..TARGET }).unwrap().commands;
        assert!(String::from_utf8_lossy(&batch).contains(command), "{depth}");
    }
}
