//! A data set of small and large strings and of collections, some with an expiry. Each key is computed from its number.

use std::collections::BTreeSet;
use std::ops::Range;

use redis::{Cmd, Connection, RedisResult, Value, cmd};

/// The numbers of keys that total a little more than [`BYTES`].
pub const KEYS: Range<usize> = 0..4000;
pub const BYTES: u64 = 20 << 20;
const PIPELINE: usize = 100;
const EXPIRES_AT: i64 = 4_102_444_800;

pub fn key(number: usize) -> String {
    format!("key:{number}")
}

fn text(number: usize, bytes: usize) -> String {
    let word = format!("<{number}>");
    word.repeat(bytes / word.len())
}

fn expires(number: usize) -> bool {
    number.is_multiple_of(3)
}

/// The command that creates a key, the command that reads it, and the reply to that.
fn item(number: usize) -> (Cmd, Cmd, Vec<String>) {
    let on_key = |name: &str| cmd(name).arg(key(number)).clone();
    let count = if number % 200 < 100 { 3 } else { 300 };
    let members: Vec<String> = (0..count).map(|member| format!("{number}:{member:03}")).collect();
    let numbered: Vec<(usize, &String)> = members.iter().enumerate().collect();
    let string = |bytes| {
        let value = text(number, bytes);
        (on_key("SET").arg(&value).clone(), on_key("MGET"), vec![value])
    };
    let collection = |write: &mut Cmd, read: &mut Cmd| (write.clone(), read.clone(), members.clone());
    match number % 100 {
        // The store cuts this one into parts.
        _ if number == 0 => string(1_500_000),
        1 => collection(on_key("RPUSH").arg(&members), on_key("LRANGE").arg(0).arg(-1)),
        2 => collection(on_key("ZADD").arg(&numbered), on_key("ZRANGE").arg(0).arg(-1)),
        3 => collection(on_key("SADD").arg(&members), on_key("SORT_RO").arg("ALPHA")),
        4 => collection(on_key("HSET").arg(&numbered), on_key("HMGET").arg(Vec::from_iter(0..count))),
        rest if rest.is_multiple_of(10) => string(2_000 + rest * 1_100),
        _ => string(100),
    }
}

pub fn write(client: &mut Connection, numbers: Range<usize>) {
    for chunk in Vec::from_iter(numbers).chunks(PIPELINE) {
        let mut pipeline = redis::pipe();
        for &number in chunk {
            pipeline.add_command(item(number).0);
            if expires(number) {
                pipeline.expire_at(key(number), EXPIRES_AT);
            }
        }
        pipeline.exec(client).unwrap();
    }
}

/// Reads these keys and their expiries. Returns the first error reply, and panics on a wrong reply.
pub fn check(client: &mut Connection, numbers: Range<usize>) -> RedisResult<()> {
    for chunk in Vec::from_iter(numbers).chunks(PIPELINE) {
        let (mut pipeline, mut expected) = (redis::pipe(), Vec::new());
        for &number in chunk {
            let (_, read, reply) = item(number);
            pipeline.add_command(read).cmd("EXPIRETIME").arg(key(number));
            expected.push(Value::Array(reply.into_iter().map(|text| Value::BulkString(text.into())).collect()));
        }
        let found: Vec<Value> = pipeline.query(client)?;
        assert_eq!(found.len(), 2 * chunk.len());
        for ((&number, expected), replies) in chunk.iter().zip(expected).zip(found.chunks(2)) {
            assert!(replies[0] == expected, "{} has {:.200}", key(number), format!("{:?}", replies[0]));
            assert_eq!(replies[1], Value::Int(if expires(number) { EXPIRES_AT } else { -1 }), "{}", key(number));
        }
    }
    Ok(())
}

/// Checks that `SCAN` finds exactly these keys of the sample.
pub fn check_scan(client: &mut Connection, numbers: Range<usize>) {
    let (mut cursor, mut found) = (0, BTreeSet::new());
    loop {
        let (next, keys): (u64, Vec<String>) =
            cmd("SCAN").arg(cursor).arg(&["MATCH", "key:*", "COUNT", "500"]).query(client).unwrap();
        found.extend(keys);
        cursor = next;
        if cursor == 0 {
            break;
        }
    }
    let expected: BTreeSet<String> = numbers.map(key).collect();
    assert!(found == expected, "missing or extra: {:?}", found.symmetric_difference(&expected));
}
