//! Freezes the working memory that requests need at a released feature level. A shard's limit is in its log, so two releases that
//! counted differently would apply the same entry differently.

use pontoon::keyspace::Ceiling;
use pontoon::protocol::errors;
use pontoon::protocol::work_limit::WorkLimit;
use pontoon::topology::Level;

use super::cases::{compressed_list, compressed_string};
use super::shard::{Command, Shard, words};

const TABLE: &str = "tests/compat/interfaces/work-limits.txt";
const LEVEL: Level = Level(6);
/// Every request of the table succeeds with this much.
const AMPLE_BYTES: u64 = 64 << 20;
const CURE: &str = "this decides the result of a log entry, so changing it needs a feature level. Keep the released \
                    behavior, and put the new one behind a gate (src/core/topology/gates.rs)";

/// The data for which the table was recorded. It must never change, so no other test shares it.
fn recorded_data() -> Shard {
    let mut lines = Vec::new();
    for number in 1..=1000 {
        let item = format!("item{number:020}");
        lines.push(format!("RPUSH {{a}}list {item} again"));
        lines.push(format!("SADD {{a}}set {item}"));
        lines.push(format!("SADD {{a}}few item{:020}", number % 100));
        lines.push(format!("HSET {{a}}hash {number} {item}"));
        lines.push(format!("ZADD {{a}}sorted {number} {item}"));
        lines.push(format!("GEOADD {{a}}places 1.{number:04} 1 {item}"));
        lines.push(format!("XADD {{a}}stream {number} field {item}"));
    }
    lines.extend((0..100).map(|number| format!("SET {{a}}key{number} {}", "v".repeat(100 + number))));
    lines.extend(["read", "unread"].map(|group| format!("XGROUP CREATE {{a}}stream {group} 0")));
    lines.push("XREADGROUP GROUP read first STREAMS {a}stream >".into());
    lines.push("SETRANGE {a}text 50000 x".into());
    lines.push("SETRANGE {a}long 1500000 x".into());
    lines.push(format!("JSON.SET {{a}}json $ [{}]", [r#"{"n":1,"s":"v","a":[1,2]}"#; 500].join(",")));
    let mut shard = Shard::at_level(LEVEL);
    for line in lines {
        assert!(!shard.run(&words(&line)).is_error(), "{line:.40}");
    }
    shard
}

fn command_of(text: &str) -> Command {
    let expand = |word: Vec<u8>| match &word[..] {
        b"STRING-PAYLOAD" => compressed_string(100),
        b"LIST-PAYLOAD" => compressed_list(10),
        _ => word,
    };
    words(text).into_iter().map(expand).collect()
}

/// Whether a request of the table succeeds with so much working memory.
fn succeeds(data: &Shard, request: &str, limit_bytes: u64) -> bool {
    let mut shard = data.copy();
    shard.set_ceiling(Ceiling { work: WorkLimit(limit_bytes), ..Ceiling::NONE });
    let (form, text) = request.split_once(' ').unwrap();
    let commands = Vec::from_iter(text.split(" ; ").map(command_of));
    let outcome = match form {
        "command" => shard.run(&commands[0]),
        "blocking" => shard.block(&commands[0]),
        "transaction" => shard.exec(&commands),
        "cross-shard" => shard.exec_across(&commands),
        "script" => shard.run(&[vec![b"EVAL".to_vec(), text.into()], words("1 {a}text")].concat()),
        _ => panic!("{TABLE} has the unknown form `{form}`"),
    };
    let is_refused = outcome.reply.contains("working memory") || outcome.reply.contains(errors::TOO_MANY_BLOCKED);
    assert_eq!(is_refused, outcome.is_error(), "{request}, with {limit_bytes} bytes: {}", outcome.reply);
    !is_refused
}

fn lowest_limit(data: &Shard, request: &str) -> u64 {
    let mut refused = 0;
    let mut accepted = AMPLE_BYTES;
    while accepted - refused > 1 {
        let middle = u64::midpoint(refused, accepted);
        if succeeds(data, request, middle) {
            accepted = middle;
        } else {
            refused = middle;
        }
    }
    accepted
}

#[test]
fn requests_need_the_working_memory_that_they_needed_in_their_release() {
    let data = recorded_data();
    let table = std::fs::read_to_string(TABLE).unwrap();
    let rows = Vec::from_iter(table.lines().filter(|line| !line.is_empty() && !line.starts_with('#')));
    assert!(!rows.is_empty());
    let mut changes = String::new();
    for row in rows {
        let (recorded, request) = row.trim_start().split_once(' ').unwrap();
        let recorded: u64 = recorded.parse().unwrap();
        if !succeeds(&data, request, recorded) || succeeds(&data, request, recorded - 1) {
            changes += &format!("\n{} bytes instead of {recorded}: {request}", lowest_limit(&data, request));
        }
    }
    assert!(changes.is_empty(), "{CURE}:{changes}");
}

#[test]
fn the_sizes_that_follow_from_a_limit_are_unchanged() {
    let limit = WorkLimit(960 << 20);
    assert_eq!(limit.lua_bytes(), 640 << 20, "{CURE}");
    assert_eq!(limit.read_reply_bytes(), 480 << 20, "{CURE}");
    assert_eq!(limit.logged_reply_bytes(), 320 << 20, "{CURE}");
    assert_eq!(limit.request_bytes(), 240 << 20, "{CURE}");
    assert_eq!(limit.traveling_bytes(), 160 << 20, "{CURE}");
    assert_eq!(limit.in_place_bytes(), 30 << 20, "{CURE}");
    assert_eq!(WorkLimit(1).in_place_bytes(), 1 << 20, "{CURE}");
    assert_eq!(limit.less_logged_reply(20 << 20), WorkLimit(900 << 20), "{CURE}");
}
