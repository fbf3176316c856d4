//! Tests of waiters whose proxies die and come back, and of results that must not depend on a batch size.

use super::super::tests::{apply, read};
use super::super::{Entry, Loader, QueueStep};
use super::*;
use crate::keyspace::commands::tasks::tests::{T, keyspace, served, step, words};
use crate::protocol::resp::request::request_of;
use crate::topology::{Level, Selection, SessionId};

const DEAD: WaiterLink = WaiterLink(7);
const LIVE: WaiterLink = WaiterLink(8);

fn identity(sequence: u64) -> Identity {
    Identity { id: WriteId { session: SessionId(1), sequence }, low: 0, born: LogTime(T) }
}

/// Applies an entry the way a replica does: from its bytes.
fn log(keyspace: &mut Keyspace, entry: &Entry<'_>) -> Applied {
    let mut bytes = Vec::new();
    entry.encode(Level::NEWEST, &mut bytes);
    keyspace.apply(&Entry::decode(&bytes).unwrap(), &mut Vec::new()).unwrap()
}

fn wait(keyspace: &mut Keyspace, sequence: u64, link: WaiterLink, line: &str) {
    let request = request_of(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    let (time, selection, identity) = (LogTime(T), Selection::DEFAULT, identity(sequence));
    let entry = Entry::Block { seen: 0, time, seed: 0, selection, resp3: false, identity, link, request: &request };
    assert_eq!(log(keyspace, &entry), Applied::Waits(identity.id), "{line}");
}

fn detach(keyspace: &mut Keyspace, link: Option<WaiterLink>) -> Vec<u64> {
    log(keyspace, &Entry::Detach { time: LogTime(0), link });
    keyspace.take_parted().into_iter().map(|(id, _)| id.sequence).collect()
}

fn who_is_served(keyspace: &mut Keyspace) -> Vec<u64> {
    served(keyspace).into_iter().map(|(sequence, _)| sequence).collect()
}

fn reloaded(keyspace: &Keyspace) -> Keyspace {
    let mut loader = Loader::new();
    keyspace.freeze().pieces(2000).for_each(|piece| loader.push(&piece).unwrap());
    loader.finish().unwrap()
}

#[test]
fn no_detached_waiter_is_served_until_its_proxy_retries() {
    let stories = [
        ("PING", "BRPOP k 0", "LPUSH k job"),
        ("PING", "BLMOVE k {k}2 LEFT LEFT 0", "LPUSH k job"),
        ("PING", "BLMPOP 0 2 {k}2 k LEFT", "LPUSH k job"),
        ("PING", "BZPOPMIN k 0", "ZADD k 1 job"),
        ("PING", "XREAD BLOCK 0 STREAMS k $", "XADD k 1-1 a job"),
        ("XGROUP CREATE k g 0 MKSTREAM", "XREADGROUP GROUP g me BLOCK 0 STREAMS k >", "XADD k 1-1 a job"),
        ("XGROUP CREATE k g 0 MKSTREAM", "XREADGROUP GROUP g me BLOCK 0 STREAMS k >", "DEL k"),
        ("PING", "TASK.TAKE k BLOCK 0", "TASK.PUT k job"),
        ("PING", "BS.RESERVE k 0", "TASK.PUT k job"),
        ("GROUP.JOIN k a 9000 MAX 1", "GROUP.JOIN k b 9000 MAX 1 BLOCK 0", "GROUP.LEAVE k a 1"),
        ("GROUP.JOIN k a 9000", "GROUP.WAIT k 1 0", "GROUP.JOIN k b 9000"),
    ];
    for (before, waits, wakes) in stories {
        let k = &mut keyspace();
        if before != "PING" {
            apply(k, T, before);
        }
        wait(k, 1, DEAD, waits);
        assert_eq!(detach(k, Some(DEAD)), [1], "{waits}");
        let k = &mut reloaded(k);
        apply(k, T, wakes);
        assert_eq!((who_is_served(k), k.detached_count()), (vec![], 1), "{waits}");
        wait(k, 1, LIVE, waits);
        assert_eq!((who_is_served(k), k.waiter_count()), (vec![1], 0), "{waits}");
    }
}

#[test]
fn a_detached_waiter_is_passed_over_and_keeps_its_place() {
    let k = &mut keyspace();
    for (sequence, link) in [(1, DEAD), (2, LIVE), (3, DEAD), (4, LIVE)] {
        wait(k, sequence, link, "BLPOP k 0");
    }
    let k = &mut reloaded(k);
    assert_eq!((detach(k, Some(DEAD)), detach(k, Some(DEAD))), (vec![1, 3], vec![]));
    apply(k, T, "RPUSH k a");
    assert_eq!(who_is_served(k), [2]);
    assert_eq!(detach(k, None), [4]);
    apply(k, T, "SET k text");
    [4, 3, 1].into_iter().for_each(|sequence| wait(k, sequence, LIVE, "BLPOP k 0"));
    assert!(who_is_served(k).is_empty(), "a value of another type ends no wait");
    apply(k, T, "DEL k");
    apply(k, T, "RPUSH k a b c");
    assert_eq!(who_is_served(k), [1, 3, 4]);
}

#[test]
fn a_leader_attaches_the_waiters_of_its_own_port_again() {
    let k = &mut keyspace();
    wait(k, 1, WaiterLink::UNKNOWN, "XREAD BLOCK 0 STREAMS k $");
    detach(k, None);
    apply(k, T, "XADD k 1-1 a b");
    let entry = k.reattachment(identity(1).id, Level::NEWEST).unwrap();
    log(k, &Entry::decode(&entry).unwrap());
    assert_eq!(who_is_served(k), [1]);
}

#[test]
fn a_lock_that_its_client_never_read_goes_to_the_next_waiter() {
    let k = &mut keyspace();
    apply(k, T, "GROUP.JOIN k a 9000 MAX 1");
    wait(k, 1, LIVE, "GROUP.JOIN k closed 9000 MAX 1 BLOCK 0");
    wait(k, 2, LIVE, "GROUP.JOIN k next 9000 MAX 1 BLOCK 0");
    apply(k, T, "GROUP.LEAVE k a 1");
    assert_eq!(who_is_served(k), [1]);
    let (time, slot) = (LogTime(T), Slot::of_key(b"k"));
    let unread = Entry::Cancel { time, how: CancelHow::Unread, resp3: false, slot, identity: identity(1) };
    log(k, &unread);
    assert_eq!(who_is_served(k), [2]);
    log(k, &unread);
    assert_eq!(words(&read(k, T, "GROUP.MEMBERS k"))[1], "next", "a repeated cancel takes nothing else");
}

#[test]
fn tasks_that_a_transaction_took_for_a_closed_client_are_given_back() {
    let k = &mut keyspace();
    apply(k, T, "TASK.PUT k job");
    let mut body = Vec::new();
    crate::protocol::internal::transaction::put(&mut body, std::iter::empty(), &request_of(&[b"TASK.TAKE", b"k"]));
    let (time, selection, identity) = (LogTime(T), Selection::DEFAULT, identity(1));
    log(k, &Entry::Exec { time, seed: 0, resp3: false, identity: Some(identity), seen: 0, selection, body: &body });
    assert_eq!(read(k, T, "TASK.READY k"), ":0\r\n");
    log(k, &Entry::Cancel { time, how: CancelHow::Unread, resp3: false, slot: Slot::of_key(b"k"), identity });
    assert_eq!(read(k, T, "TASK.READY k"), ":1\r\n");
}

#[test]
fn a_standby_takes_over_however_many_others_wait() {
    let k = &mut keyspace();
    for number in 1..=100 {
        apply(k, T, &format!("GROUP.JOIN k w{number} 9000"));
        wait(k, number, LIVE, &format!("GROUP.JOIN k w{number} 9000 BLOCK 0"));
    }
    assert_eq!(apply(k, T, "GROUP.LEAVE k w100 100"), ":1\r\n");
    assert_eq!(who_is_served(k), [100]);
    // A candidate with a higher limit is found behind all those with a lower one.
    (101..200).for_each(|number| wait(k, number, LIVE, &format!("GROUP.JOIN k w{number} 9000 MAX 2 BLOCK 0")));
    wait(k, 200, LIVE, "GROUP.JOIN k last 9000 MAX 100 BLOCK 0");
    apply(k, T, "GROUP.LEAVE k w1 1");
    assert_eq!(who_is_served(k), [1]);
    detach(k, None);
    (101..=200).for_each(|number| {
        let (name, most) = if number == 200 { ("last".to_owned(), 100) } else { (format!("w{number}"), 2) };
        wait(k, number, LIVE, &format!("GROUP.JOIN k {name} 9000 MAX {most} BLOCK 0"));
    });
    apply(k, T, "GROUP.LEAVE k w2 2");
    assert_eq!(who_is_served(k), [200]);
}

#[test]
fn all_takers_are_served_before_a_newcomer() {
    let k = &mut keyspace();
    (1..=300).for_each(|sequence| wait(k, sequence, LIVE, "TASK.TAKE k BLOCK 0"));
    (0..300).for_each(|_| drop(apply(k, T, "TASK.PUT k job DELAY 10")));
    step(k, T + 10, QueueStep::Wake { database: Database::FIRST, key: b"k" });
    assert_eq!(who_is_served(k), Vec::from_iter(1..=300));
}

#[test]
fn the_urgent_task_comes_first_however_many_are_due() {
    let k = &mut keyspace();
    let bulk = crate::keyspace::commands::tasks::ADVANCED_MAX + 100;
    (0..bulk).for_each(|number| drop(apply(k, T, &format!("TASK.PUT k bulk DELAY 10 PRI {}", 5000 + number % 100))));
    apply(k, T, "TASK.PUT k urgent DELAY 20 PRI 0");
    let (key, due) = (FullKey::first(b"k"), LogTime(T + 20));
    assert_eq!((k.attention_for(key, LogTime(T)).backlog_in_ms, k.has_backlog(key, LogTime(T))), (Some(10), false));
    assert_eq!(words(&read(k, T + 20, "BS.FIRST k ready"))[1], "urgent");
    // A command that gets past the leader moves all of them itself.
    assert_eq!(words(&apply(&mut reloaded(k), T + 20, "TASK.TAKE k"))[3], "urgent");
    wait(k, 1, LIVE, "TASK.TAKE k BLOCK 0");
    step(k, T + 20, QueueStep::Wake { database: Database::FIRST, key: b"k" });
    assert!(k.has_backlog(key, due) && who_is_served(k).is_empty());
    step(k, T + 20, QueueStep::Advance { database: Database::FIRST, key: b"k" });
    assert_eq!(served(k)[0].1[3], "urgent");
    assert!(!k.has_backlog(key, due));
}

#[test]
fn a_kick_moves_as_many_jobs_as_it_was_asked_to() {
    let k = &mut keyspace();
    (0..10_050).for_each(|_| drop(apply(k, T, "TASK.PUT k job DELAY 9000")));
    assert_eq!(apply(k, T, "BS.KICK k 10040"), ":10040\r\n");
}
