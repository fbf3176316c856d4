//! The memory limit: writes that add data are rejected above it, and writes in flight count with their predicted or their real growth.

use super::*;
use crate::protocol::internal::split::put_ordinal;

const REACH_BYTES: u64 = 1_000_000;

/// Sets the last bit that is within reach of the key.
fn far(key: &str) -> Vec<u8> {
    let (mut request, last) = (Vec::new(), (REACH_BYTES * 8 - 1).to_string());
    write_array(&mut request, ["SETBIT", key, &last, "1"].map(str::as_bytes).into_iter());
    request
}

/// The limit fits three and a half of them.
fn limited() -> Trio {
    let mut trio = Trio::led(second(), true);
    trio.write(0, "1");
    trio.exchange();
    let memory = trio.engines[0].memory();
    memory.limit(memory.used_bytes() + REACH_BYTES * 7 / 2);
    trio
}

fn taken(trio: &Trio, asked: &[u64]) -> usize {
    asked.iter().filter(|id| !trio.reply(**id).unwrap().contains("OOM ")).count()
}

#[test]
fn short_writes_that_reach_far_count_as_far_as_they_reach() {
    for (keys, expected) in [(10, 4), (1, 10)] {
        let mut trio = limited();
        let ask = |number: usize| {
            let key = format!("new:{}", number % keys);
            trio.ask_body(0, &far(&key), Slot::of_key(key.as_bytes()), |head| head.kind = WRITE)
        };
        let asked: Vec<u64> = (0..10).map(ask).collect();
        trio.exchange();
        assert_eq!(taken(&trio, &asked), expected, "the one that goes over the limit is taken, and none after it");
        let used = trio.engines[0].memory().used_bytes();
        assert!(used < REACH_BYTES * 5, "{used}");
    }
}

#[test]
fn a_command_that_adds_is_refused_while_memory_is_full_though_it_is_split() {
    let mut trio = Trio::led(second(), true);
    trio.write(0, "1");
    trio.exchange();
    trio.engines[0].memory().limit(1);
    for (name, refused) in [("MSET", true), ("DEL", false)] {
        let mut body = Vec::new();
        for (ordinal, key) in ["a", "b"].into_iter().enumerate() {
            put_ordinal(&mut body, ordinal as u32);
            let words = if name == "MSET" { vec![name, key, "1"] } else { vec![name, key] };
            write_array(&mut body, words.into_iter().map(str::as_bytes));
        }
        let id = WriteId { session: SessionId(1), sequence: trio.next_id * 10 };
        let named = Named { identity: Identity { id, low: 0, born: trio.wall() }, retried: false, after: None };
        let set = |head: &mut RequestHead| head.kind = RequestKind::Write(WriteKind::Split(named));
        let asked = trio.ask_body(0, &body, Slot::of_key(b"a"), set);
        trio.exchange();
        assert_eq!(trio.reply(asked).unwrap().starts_with("-OOM "), refused, "{name}: {:?}", trio.reply(asked));
    }
}

/// A cluster at the newest feature level with a large set, whose limit fits three and a half copies of it.
fn with_large_set() -> Trio {
    let mut trio = Trio::led(second(), true);
    trio.engines.iter_mut().for_each(|engine| engine.adopt_level(Level::NEWEST));
    trio.ticks(4);
    trio.ask(0, &["SADD", "{t}set", &"x".repeat(REACH_BYTES as usize)], |head| head.kind = WRITE);
    trio.exchange();
    let memory = trio.engines[0].memory();
    let set_bytes = memory.used_bytes();
    memory.limit(set_bytes + set_bytes * 7 / 2);
    trio
}

fn store_result(trio: &mut Trio, sequence: u64, retried: bool) -> u64 {
    let identity = Identity { id: WriteId { session: SessionId(1), sequence }, low: 0, born: trio.wall() };
    let kind = RequestKind::Write(WriteKind::Command(Some(Named { identity, retried, after: None })));
    trio.ask(0, &["SINTERSTORE", &format!("{{t}}result:{sequence}"), "{t}set"], |head| head.kind = kind)
}

#[test]
fn a_pipeline_overshoots_the_limit_by_one_request_whatever_its_results_are() {
    for retried in [false, true] {
        let mut trio = with_large_set();
        let mut replies = Vec::new();
        // Like a proxy, resend everything from the first refusal on.
        for _ in 0..20 {
            let asked: Vec<u64> = (replies.len() as u64..20).map(|it| store_result(&mut trio, it, retried)).collect();
            trio.exchange();
            let answered = asked.iter().map_while(|id| trio.reply(*id)).map(|reply| reply[..4].to_owned());
            replies.extend(answered);
        }
        assert_eq!(replies, [vec![":1\r\n"; 4], vec!["-OOM"; 16]].concat());
        assert_eq!(trio.replica(0).counts().write_pauses, 8, "each exceeds its grant, and then the ceiling");
    }
}

#[test]
fn a_retry_of_a_write_in_the_log_gets_its_reply_although_memory_is_full() {
    let mut trio = with_large_set();
    trio.engines[0].memory().limit(100 * REACH_BYTES);
    let first = store_result(&mut trio, 0, false);
    trio.engines[0].memory().limit(1);
    let retry = store_result(&mut trio, 0, true);
    trio.exchange();
    assert_eq!([trio.reply(first), trio.reply(retry)], [Some(":1\r\n"); 2]);
}

#[test]
fn r1_no_write_is_proposed_until_the_pause_has_ended() {
    let mut trio = with_large_set();
    let asked = [0, 1].map(|sequence| store_result(&mut trio, sequence, false));
    let (now, wall) = (trio.now(), trio.wall());
    let has_paused = (0..20).any(|_| {
        trio.deliver_once(now, wall);
        trio.replica(0).keyspace().unwrap().are_writes_paused()
    });
    assert!(has_paused);
    assert_eq!(trio.refusal(asked[1]), Some(RefusalReason::Busy));
    let during = store_result(&mut trio, 2, false);
    assert_eq!(trio.refusal(during), Some(RefusalReason::Busy));
    trio.exchange();
    let after = store_result(&mut trio, 0, false);
    trio.exchange();
    assert_eq!(trio.reply(after), Some(":1\r\n"));
}
