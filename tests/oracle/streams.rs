//! Rules for comparing stream replies, and round trips of streams through a real server.

use pontoon::protocol::resp::reply_scan::{integer, is_error};

use crate::compare::{Comparison, SECONDS_TOLERANCE};
use crate::dump::{bulk, command, one};
use crate::generate::{Generator, ONE_STREAM};
use crate::replay::{Replay, wall_ms};
use crate::setting;
use crate::support::RedisServer;

/// Fields whose numbers are each one's own.
const OWN: [&str; 2] = ["radix-tree-keys", "radix-tree-nodes"];
const TIMES: [&str; 4] = ["idle", "inactive", "seen-time", "active-time"];
/// Redis 7.0 counts what a group has read in another way, and makes no consumer for whom there is nothing.
const OTHER_IN_7_0: [&str; 3] = ["entries-read", "lag", "consumers"];
const BELOW_DELETED: &[u8] = b"-ERR The ID specified in XSETID is smaller than current max_deleted_entry_id";

/// Whether Redis 7.0 has taken what 7.2 refuses.
pub fn is_refused_since_7_2(ours: &[u8], theirs: &[u8]) -> bool {
    ours.starts_with(BELOW_DELETED) && ours != theirs
}

/// Whether replies that are not equal may pass.
pub fn same(command: &[Vec<u8>], ours: &[u8], theirs: &[u8], is_7_0: bool) -> bool {
    let is = |at: usize, word: &str| command.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()));
    if is_error(ours) || is_error(theirs) {
        let is_unbalanced = [ours, theirs].iter().all(|reply| reply.starts_with(b"-ERR Unbalanced"));
        return is_7_0 && (is_unbalanced || is_refused_since_7_2(ours, theirs));
    }
    if is_7_0 && (is(1, "createconsumer") || is(1, "consumers") || is(3, "full")) {
        return true;
    }
    let [ours, theirs] = [ours, theirs].map(|it| it.split_inclusive(|byte| *byte == b'\n').collect::<Vec<_>>());
    let is_of =
        |at: usize, names: &[&str]| at > 0 && names.iter().any(|name| name.as_bytes() == ours[at - 1].trim_ascii());
    let may_differ = |at: usize| {
        // Of what is pending, a time stands before the count of deliveries.
        let is_time = is_of(at, &TIMES) || ours.get(at + 1).is_some_and(|next| next.starts_with(b":"));
        let is_near =
            |(ours, theirs): (i64, i64)| ours.min(theirs) >= 0 && (ours - theirs).abs() < SECONDS_TOLERANCE * 1000;
        is_of(at, &OWN)
            || is_7_0 && is_of(at, &OTHER_IN_7_0)
            || is_time && integer(ours[at]).zip(integer(theirs[at])).is_some_and(is_near)
    };
    (is(0, "xinfo") || is(0, "xpending"))
        && ours.len() == theirs.len()
        && (0..ours.len()).all(|at| ours[at] == theirs[at] || may_differ(at))
}

#[test]
fn streams_move_to_and_from_a_real_server() {
    let seed = setting("PONTOON_SEED").unwrap_or_else(rand::random);
    println!("PONTOON_SEED={seed}");
    let server = RedisServer::start(crate::SERVER_FLAGS);
    let (mut theirs, mut ours) = (server.client_of(2), Replay::new());
    let (comparison, mut generator) = (Comparison::with(&mut theirs), Generator::new(&ONE_STREAM, seed, wall_ms()));
    let whole = |key: &[u8]| command(&[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"]);
    for round in 0..40 {
        let mut makers: Vec<_> = (0..round * 20).map(|_| generator.command()).collect();
        makers.insert(0, command(&[b"DEL", b"k"]));
        makers.push(command(&[b"XGROUP", b"CREATE", b"k", b"last", b"0", b"MKSTREAM"]));
        theirs.exchange(&makers);
        let payload = one(&mut theirs, command(&[b"DUMP", b"k"]));
        assert_eq!(ours.run(&command(&[b"RESTORE", b"k", b"0", bulk(&payload), b"REPLACE"]), false, false), b"+OK\r\n");
        let (mine, original) = (ours.run(&whole(b"k"), false, false), one(&mut theirs, whole(b"k")));
        assert!(
            comparison.same(&whole(b"k"), &mine, &original),
            "{}\n{}",
            mine.escape_ascii(),
            original.escape_ascii()
        );
        let dumped = ours.run(&command(&[b"DUMP", b"k"]), false, false);
        let back = theirs.exchange(&[
            command(&[b"CONFIG", b"SET", b"sanitize-dump-payload", b"yes"]),
            command(&[b"RESTORE", b"back", b"0", bulk(&dumped), b"REPLACE"]),
            whole(b"back"),
        ]);
        assert_eq!(back[1], b"+OK\r\n");
        // The form that is written does not say when a consumer was active.
        let mut differing = vec![OWN[0], OWN[1], "active-time"];
        // Redis lets a group have read more entries than were added, and `RESTORE` lowers such a count.
        let excess = |reply| counts(reply, "entries-read").max() > counts(reply, "entries-added").max();
        assert!(!excess(&back[2]));
        if excess(&original) {
            differing.extend(["entries-read", "lag"]);
        }
        let [back, original] = [&back[2], &original].map(|reply| without(reply, &differing));
        assert_eq!(back, original);
    }
}

/// The numbers that a reply has under a name.
fn counts(reply: &[u8], name: &str) -> impl Iterator<Item = u64> + use<> {
    let text = String::from_utf8_lossy(reply);
    let lines: Vec<&str> = text.split("\r\n").collect();
    let values = lines.windows(2).filter(|pair| pair[0] == name);
    Vec::from_iter(values.filter_map(|pair| pair[1].strip_prefix(':')?.parse().ok())).into_iter()
}

/// A reply without the values of some fields.
fn without(reply: &[u8], names: &[&str]) -> String {
    let text = String::from_utf8_lossy(reply);
    let lines: Vec<&str> = text.split("\r\n").collect();
    lines.windows(2).filter(|pair| !names.contains(&pair[0])).map(|pair| pair[1]).collect::<Vec<_>>().join(" ")
}
