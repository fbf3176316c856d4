//! Requests that arrive together share one log entry, but each has its own outcome.

use super::*;

fn increment(trio: &mut Trio) -> u64 {
    trio.ask(0, &["INCR", "k"], |head| head.kind = WRITE)
}

impl Trio {
    /// Blocks a client on the list `l`.
    pub(super) fn wait_for_list(&mut self) -> u64 {
        self.ask(0, &["BLPOP", "l", "0"], |head| {
            let id = WriteId { session: SessionId(2), sequence: 1 };
            let identity = Identity { id, low: 1, born: LogTime(1_000_000) };
            head.kind = RequestKind::Write(WriteKind::Block(Named { identity, retried: false, after: None }));
        })
    }
}

#[test]
fn what_comes_together_is_one_entry_and_each_request_has_its_own_answer() {
    let mut trio = Trio::led(second(), true);
    let before = trio.replica(0).group().last_index();
    let (first, second) = (increment(&mut trio), increment(&mut trio));
    let wrong = trio.ask(0, &["LPUSH", "k", "v"], |head| head.kind = WRITE);
    let third = increment(&mut trio);
    trio.exchange();
    assert_eq!(trio.replica(0).group().last_index(), LogIndex(before.0 + 1));
    assert_eq!([first, second, third].map(|id| trio.reply(id).unwrap()), [":1\r\n", ":2\r\n", ":3\r\n"]);
    assert!(trio.reply(wrong).unwrap().starts_with("-WRONGTYPE"));
    trio.ticks(5);
    let elsewhere = trio.read(1, ReadLevel::Strong);
    trio.exchange();
    assert_eq!(trio.reply(elsewhere), Some("$1\r\n3\r\n"));
}

#[test]
fn r1_a_read_between_writes_sees_those_before_it_alone() {
    let mut trio = Trio::led(second(), true);
    let reads = [1, 2, 3].map(|_| {
        increment(&mut trio);
        increment(&mut trio);
        trio.ask(0, &["GET", "k"], |head| head.kind = FOLLOWS)
    });
    increment(&mut trio);
    trio.exchange();
    assert_eq!(reads.map(|id| trio.reply(id).unwrap()), ["$1\r\n2\r\n", "$1\r\n4\r\n", "$1\r\n6\r\n"]);
}

#[test]
fn who_waits_is_served_by_a_request_of_the_same_entry() {
    let mut trio = Trio::led(second(), true);
    let before = trio.replica(0).group().last_index();
    let wait = trio.wait_for_list();
    let push = trio.ask(0, &["RPUSH", "l", "v"], |head| head.kind = WRITE);
    let length = trio.ask(0, &["LLEN", "l"], |head| head.kind = FOLLOWS);
    trio.exchange();
    assert_eq!(trio.replica(0).group().last_index(), LogIndex(before.0 + 1));
    assert_eq!(trio.reply(wait), Some("*2\r\n$1\r\nl\r\n$1\r\nv\r\n"));
    assert_eq!((trio.reply(push), trio.reply(length)), (Some(":1\r\n"), Some(":0\r\n")));
}

#[test]
fn r12_requests_whose_entry_was_replaced_took_no_effect_and_each_is_told() {
    let mut trio = Trio::led(second(), true);
    (1..3).for_each(|other| trio.separate(0, other));
    let lost = [1, 2, 3].map(|_| increment(&mut trio));
    trio.exchange();
    assert!(lost.iter().all(|id| trio.reply(*id).is_none() && trio.refusal(*id).is_none()));
    while !trio.replica(1).group().leads_surely() && !trio.replica(2).group().leads_surely() {
        trio.tick();
    }
    trio.cut.clear();
    trio.ticks(60);
    assert_eq!(lost.map(|id| trio.refusal(id)), [Some(RefusalReason::Dropped); 3]);
    let read = trio.read(0, ReadLevel::Strong);
    trio.exchange();
    assert_eq!(trio.reply(read), Some("$-1\r\n"));
}

#[test]
fn r2_a_replica_that_fails_answers_no_read_that_waits_for_what_it_could_not_apply() {
    let mut trio = Trio::led(second(), true);
    let before = increment(&mut trio);
    trio.exchange();
    let unreadable = vec![bytes::Bytes::from_static(b"?")];
    trio.engines[0].replica_mut(SHARD).unwrap().group_mut().propose(unreadable).unwrap();
    let (write, read) = (increment(&mut trio), trio.ask(0, &["GET", "k"], |head| head.kind = FOLLOWS));
    trio.exchange();
    trio.tick();
    assert!(trio.replica(0).failure().is_some());
    assert_eq!((trio.reply(before), trio.reply(read)), (Some(":1\r\n"), None));
    assert_eq!(trio.refusal(write), Some(RefusalReason::Unknown));
    assert_eq!(trio.refusal(read), Some(RefusalReason::Loading));
}
