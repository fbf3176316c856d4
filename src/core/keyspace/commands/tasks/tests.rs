//! Tests of queues on the state machine alone, and random histories checked against a naive model.

use std::collections::BTreeMap;

use super::*;
use crate::keyspace::tests::{apply, read, whole};
use crate::keyspace::value::{Collection, StreamPlace, ValueBuilder};
use crate::keyspace::{Applied, CachedAnswer, Entry, Keyspace, Loader, WaiterLink};
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::resp::request::write_array;
use crate::protocol::wire::Wire;
use crate::random::Random;
use crate::topology::{Database, Level, LogTime, Selection, SessionId, WriteId};

pub const T: u64 = 1_000_000;

pub fn keyspace() -> Keyspace {
    let mut keyspace = whole();
    keyspace.rise(Level::NEWEST);
    keyspace
}

/// The strings and numbers of a reply.
pub fn words(reply: &str) -> Vec<String> {
    let (mut lines, mut words) = (reply.split_terminator("\r\n"), Vec::new());
    while let Some(line) = lines.next() {
        match line.as_bytes()[0] {
            b'*' => {}
            b'$' if line == "$-1" => words.push("nil".to_owned()),
            b'$' => words.push(lines.next().unwrap().to_owned()),
            _ => words.push(line[1..].to_owned()),
        }
    }
    words
}

fn say(keyspace: &mut Keyspace, time: u64, line: &str) -> String {
    words(&apply(keyspace, time, &format!("TASK.{line}"))).join(" ")
}

/// Takes a task: its id and token as one, and its data.
fn take(keyspace: &mut Keyspace, time: u64, line: &str) -> Option<(String, String)> {
    let words = words(&apply(keyspace, time, &format!("TASK.TAKE {line}")));
    Some((format!("{} {}", words.get(1)?, words[2]), words[3].clone()))
}

fn drain(keyspace: &mut Keyspace, time: u64) -> String {
    std::iter::from_fn(|| take(keyspace, time, "q")).map(|(_, data)| data).collect::<Vec<_>>().join(" ")
}

fn info(keyspace: &Keyspace, time: u64, of: &str, name: &str) -> String {
    let words = words(&read(keyspace, time, &format!("TASK.INFO {of}")));
    words.chunks(2).find(|pair| pair[0] == name).unwrap()[1].clone()
}

pub fn step(keyspace: &mut Keyspace, time: u64, step: QueueStep<'_>) {
    keyspace.apply(&Entry::Queue { time: LogTime(time), step: &step.encoded() }, &mut Vec::new()).unwrap();
}

fn identity(sequence: u64) -> Identity {
    Identity { id: WriteId { session: SessionId(1), sequence }, low: 0, born: LogTime(T) }
}

/// Applies a request that has to wait.
pub fn block(keyspace: &mut Keyspace, sequence: u64, line: &str) {
    let (mut request, identity, selection) = (Vec::new(), identity(sequence), Selection::DEFAULT);
    write_array(&mut request, line.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter());
    let entry = Entry::Block {
        link: WaiterLink::UNKNOWN,
        seen: 0,
        time: LogTime(T),
        seed: 0,
        selection,
        resp3: false,
        identity,
        request: &request,
    };
    assert_eq!(keyspace.apply(&entry, &mut Vec::new()), Ok(Applied::Waits(identity.id)), "{line}");
}

/// The waiters served since the last call, with their replies.
pub fn served(keyspace: &mut Keyspace) -> Vec<(u64, Vec<String>)> {
    let words = |answer| match answer {
        CachedAnswer::Reply(reply) => words(std::str::from_utf8(&reply).unwrap()),
        CachedAnswer::Gone => unreachable!("nobody is gone"),
    };
    keyspace.take_served().into_iter().map(|it| (it.id.sequence, words(it.answer))).collect()
}

fn reloaded(keyspace: &Keyspace) -> Keyspace {
    let mut loader = Loader::new();
    keyspace.freeze().pieces(2000).for_each(|piece| loader.push(&piece).unwrap());
    loader.finish().unwrap()
}

#[test]
fn tasks_come_by_priority_and_arrival_and_a_queue_without_any_is_no_key() {
    let q = &mut keyspace();
    for line in
        ["PUT q a", "PUT q b ID name", "PUT q c PRI 7", "PUT q d", "PUT q e DELAY 500", "PUT q f AT 1000400 PRI 0"]
    {
        say(q, T, line);
    }
    assert_eq!(say(q, T, "PUT q x ID name NX") + &say(q, T, "PUT q x ID other XX"), "nilnil");
    assert_eq!(
        read(q, T, "TYPE q") + &read(q, T, "TASK.GET q name :1 :99"),
        "+queue\r\n*3\r\n$1\r\nb\r\n$1\r\na\r\n$-1\r\n"
    );
    assert_eq!([T, T + 399, T + 500].map(|time| drain(q, time)), ["c a b d", "", "f e"]);
    assert_eq!(say(q, T + 500, "DEL q name :1 :3 :4 :5 :6 :7"), "6");
    assert_eq!(read(q, T + 500, "EXISTS q"), ":0\r\n");
    assert_eq!(apply(q, T + 500, "TASK.TAKE q"), "*0\r\n");
}

#[test]
fn deadlines_come_in_their_order_of_urgency_and_starve_nobody() {
    let mut orders = BTreeMap::new();
    for before in 0..100 {
        let q = &mut keyspace();
        (0..before).for_each(|_| drop(apply(q, T, "INCR {q}")));
        for (data, deadline) in [("far", T + 300_001), ("lead", T + 300_000), ("late", T - 1), ("urgent", T + 60_000)] {
            say(q, T, &format!("PUT q {data} ID {data} DEADLINE {deadline}"));
        }
        say(q, T, "PUT q plain");
        assert_eq!(["overdue", "deadline", "ready"].map(|state| info(q, T, "q", state)), ["1", "3", "1"]);
        *orders.entry(drain(q, T)).or_insert(0) += 1;
    }
    assert!(orders["urgent late plain lead"] > 60 && orders["plain urgent late lead"] > 3, "{orders:?}");
    assert!(orders.keys().all(|order| order.ends_with(" lead")), "{orders:?}");
}

#[test]
fn a_token_counts_until_somebody_else_takes_the_task() {
    let q = &mut keyspace();
    say(q, T, "PUT q job");
    let (first, _) = take(q, T, "q LEASE 100").unwrap();
    assert_eq!(take(q, T + 99, "q"), None);
    assert_eq!(say(q, T + 500, &format!("TOUCH q 100 {first}")), "1", "nobody has taken it meanwhile");
    assert_eq!(take(q, T + 599, "q"), None);
    let (second, _) = take(q, T + 600, "q").unwrap();
    for line in ["ACK q", "TOUCH q 1", "FAIL q", "RELEASE q"] {
        assert_eq!(say(q, T + 600, &format!("{line} {first}")), "0", "{line}");
    }
    assert_eq!(say(q, T + 99_000, &format!("ACK q {second} {second}")), "1");
}

#[test]
fn pauses_grow_until_the_tries_are_used_up() {
    let (q, mut time) = (&mut keyspace(), T);
    say(q, T, "SET q TRIES 3 LIMIT 1");
    say(q, T, "PUT q job");
    assert_eq!(say(q, T, "PUT q more"), "FULL the queue has its limit of 1 tasks");
    for pause in [1000, 2000, 1 << 30] {
        let (claim, _) = take(q, time, "q").unwrap();
        assert_eq!(say(q, time, &format!("FAIL q {claim}")), "1");
        assert_eq!(take(q, time + pause - 1, "q"), None);
        time += pause;
    }
    assert_eq!(words(&read(q, time, "TASK.LIST q failed 0")), ["0", ":2", "1000000"]);
    assert_eq!((drain(q, time), say(q, time, "RETRY q 5"), drain(q, time)), (String::new(), "1".into(), "job".into()));
}

#[test]
fn no_late_result_covers_an_update() {
    let q = &mut keyspace();
    say(q, T, "PUT q old ID alice");
    let (claim, _) = take(q, T, "q").unwrap();
    say(q, T, "PUT q new ID alice DELAY 10");
    assert_eq!(take(q, T + 20, "q"), None, "a name is one task");
    assert_eq!(say(q, T + 20, &format!("RELEASE q {claim} DATA result")), "0");
    assert_eq!(drain(q, T + 20), "new");
}

#[test]
fn redeclaring_a_schedule_keeps_its_times() {
    let q = &mut keyspace();
    say(q, T, "SET q TRIES 2");
    say(q, T, "PUT q x ID tick EVERY 100");
    let (claim, _) = take(q, T + 5, "q").unwrap();
    say(q, T + 10, "PUT q y ID tick EVERY 100");
    assert_eq!((say(q, T + 20, &format!("ACK q {claim}")), take(q, T + 99, "q")), ("1".to_owned(), None));
    assert!(say(q, T + 450, "TAKE q").ends_with(" y 1 1000100"), "what has passed is one run");
    for (time, next) in [(T + 460, T + 500), (T + 510, T + 600)] {
        let token = info(q, time, "q tick", "token");
        say(q, time, &format!("FAIL q tick {token}"));
        assert_eq!(take(q, next - 1, "q"), None);
        assert!(take(q, next, "q").is_some(), "tried again, or given up, by the time of the next");
    }
    assert_eq!(info(q, T + 600, "q tick", "due"), "1000600");
}

#[test]
fn a_plan_for_an_earlier_expression_is_void() {
    let (q, key) = (&mut keyspace(), FullKey::first(b"q"));
    let plan = |q: &Keyspace, next_ms| {
        let since = q.attention_for(key, LogTime(T)).unplanned[0].since;
        QueueStep::Plan { database: Database::FIRST, key: b"q", name: b"report", since, next_ms }
    };
    say(q, T, "PUT q x ID report CRON @daily");
    let old = plan(q, Some(T + 9));
    say(q, T, "PUT q x ID report CRON @hourly");
    step(q, T, old);
    let new = plan(q, Some(T + 50));
    step(q, T, new);
    assert_eq!(take(q, T + 49, "q"), None);
    let (claim, _) = take(q, T + 50, "q").unwrap();
    say(q, T + 50, &format!("ACK q {claim}"));
    assert_eq!((info(q, T + 50, "q", "unplanned"), q.take_queue_news().unwrap().len()), ("1".to_owned(), 1));
}

#[test]
fn no_lease_runs_without_a_leader_but_delays_and_dates_do() {
    let q = &mut keyspace();
    ["PUT q taken", "TAKE q LEASE 1000", "PUT q delayed DELAY 1000", "PUT q dated AT 1002000"]
        .iter()
        .for_each(|it| drop(say(q, T, it)));
    step(q, T + 5000, QueueStep::Lead {});
    let q = &mut reloaded(q);
    apply(q, T + 5000, "RENAME q elsewhere");
    apply(q, T + 5000, "RENAME elsewhere q");
    assert_eq!([T + 5999, T + 6000].map(|time| drain(q, time)), ["delayed dated", "taken"]);
    // The wall clock is set back by an hour.
    say(q, T + 6000, "PUT q paused DELAY 10");
    q.apply(&Entry::Clock { time: LogTime(T + 6000), distance_ms: -900_000 }, &mut Vec::new()).unwrap();
    assert_eq!(drain(q, T + 6010), "paused");
}

#[test]
fn a_restore_ends_all_leases_and_no_delay() {
    let mut old = keyspace();
    for line in ["PUT q long", "TAKE q LEASE 900000", "PUT q short", "TAKE q LEASE 1000", "PUT q delayed DELAY 500"] {
        say(&mut old, T, line);
    }
    let seed = old.seed();
    let slots = old.restored_slots().into_iter().map(|slot| (slot.clone(), slot.epoch())).collect();
    let q = &mut Keyspace::of_slots(seed, slots, LogTime(T));
    assert_eq!([T, T + 499, T + 500].map(|time| drain(q, time)), ["long short", "", "delayed"]);
}

#[test]
fn a_task_that_was_due_stays_so_when_the_wall_clock_is_set_back() {
    for (put, answer) in ["PUT q x", "PUT q x ID tick EVERY 100"]
        .into_iter()
        .flat_map(|put| ["TOUCH q 1 {}", "RELEASE q {}", "FAIL q {} DELAY 1"].map(|answer| (put, answer)))
    {
        let q = &mut keyspace();
        say(q, T, put);
        let (claim, _) = take(q, T, "q").unwrap();
        q.apply(&Entry::Clock { time: LogTime(T), distance_ms: -900_050 }, &mut Vec::new()).unwrap();
        say(q, T, &answer.replace("{}", &claim));
        // A schedule whose run got another time would run again at times that are done.
        assert!(say(q, T + 1, "TAKE q").ends_with(" 1000000"), "{put}, {answer}");
    }
}

#[test]
fn an_answer_of_an_orphan_has_a_limit() {
    let q = &mut keyspace();
    say(q, T, "SET q ORPHAN yes");
    say(q, T, &format!("PUT q {} DEADLINE 1", "x".repeat(200_000)));
    (0..50).for_each(|_| drop(say(q, T, &format!("PUT q {} DEADLINE 2", "x".repeat(100_000)))));
    let (copy, mut cursor) = (q.orphan_queue(Database::FIRST, b"q").unwrap(), OrphanCursor::default());
    assert_eq!([(); 3].map(|()| copy.next_due(&mut cursor, T, 1000).len()), [42, 8, 0]);
}

#[test]
fn tokens_rise_wherever_a_queue_goes() {
    let q = &mut keyspace();
    (0..50).for_each(|_| drop(say(q, T, "PUT q x ID job")));
    let token = |q: &mut Keyspace, time, key| take(q, time, key).unwrap().0[4..].parse::<u64>().unwrap();
    let first = token(q, T, "q LEASE 1");
    apply(q, T, "COPY q other");
    assert!(token(q, T + 1, "other") > first);
    assert_eq!(apply(q, T + 1, "DUMP q"), "-ERR DUMP has no form for queues and groups: use COPY, or a backup\r\n");
}

#[test]
fn waiters_are_served_in_order_by_a_put_or_by_the_leader() {
    let (q, key) = (&mut keyspace(), FullKey::first(b"q"));
    (1..=3).for_each(|sequence| block(q, sequence, "TASK.TAKE other BLOCK 0 OR q"));
    let served =
        |q: &mut Keyspace| -> Vec<_> { served(q).into_iter().map(|(who, words)| (who, words[3].clone())).collect() };
    ["PUT q later DELAY 70", "PUT q now"].iter().for_each(|line| drop(say(q, T, line)));
    assert_eq!(served(q), [(1, "now".to_owned())]);
    assert_eq!(q.attention_for(key, LogTime(T + 20)).wake_in_ms, Some(50));
    step(q, T + 70, QueueStep::Wake { database: Database::FIRST, key: b"q" });
    assert_eq!(served(q), [(2, "later".to_owned())]);
    assert_eq!(q.attention_for(key, LogTime(T + 70)).wake_in_ms, Some(59_930), "the first lease ends then");
    // The first has gone before it read its answer.
    let (time, slot) = (LogTime(T + 70), crate::topology::Slot::of_key(b"other"));
    let unread = Entry::Cancel { time, how: CancelHow::Unread, resp3: false, slot, identity: identity(1) };
    q.apply(&unread, &mut Vec::new()).unwrap();
    assert_eq!((served(q), info(q, T + 70, "q :2", "tries")), (vec![(3, "now".to_owned())], "1".to_owned()));
}

#[test]
fn a_task_that_came_due_is_handed_out_before_a_wait_ends() {
    let q = &mut keyspace();
    (1..=2).for_each(|sequence| block(q, sequence, "TASK.TAKE q BLOCK 70"));
    say(q, T, "PUT q later DELAY 70");
    let (time, slot) = (LogTime(T + 70), crate::topology::Slot::of_key(b"q"));
    for identity in [1, 2].map(identity) {
        q.apply(&Entry::Cancel { time, how: CancelHow::Timeout, resp3: false, slot, identity }, &mut Vec::new())
            .unwrap();
    }
    let got = Vec::from_iter(served(q).into_iter().map(|(who, words)| (who, words.get(3).cloned())));
    assert_eq!(got, [(1, Some("later".to_owned())), (2, None)]);
}

#[test]
fn a_result_of_an_orphan_counts_unless_its_task_was_replaced_or_has_a_later_one() {
    let q = &mut keyspace();
    say(q, T, "SET q ORPHAN yes");
    for (name, deadline) in [("kept", T - 1), ("again", T), ("far", T + 60_001)] {
        say(q, T, &format!("PUT q old ID {name} DEADLINE {deadline}"));
    }
    let (copy, mut cursor) = (q.orphan_queue(Database::FIRST, b"q").unwrap(), OrphanCursor::default());
    let due = copy.next_due(&mut cursor, T, 9);
    assert!(due.len() == 2 && copy.next_due(&mut cursor, T, 9).is_empty(), "each once");
    say(q, T, &format!("PUT q update ID again DEADLINE {T}"));
    for (deadline, data, expected) in [(T + 900, "first", "1 0"), (T + 800, "earlier", "0 0")] {
        let release = |task: &crate::protocol::internal::orphan::OrphanResult| {
            let (name, token) = (task.id.escape_ascii(), crate::protocol::internal::orphan::ORPHAN_TOKEN | task.number);
            say(q, T, &format!("RELEASE q {name} {token} DEADLINE {deadline} DATA {data}"))
        };
        assert_eq!(due.iter().map(release).collect::<Vec<_>>().join(" "), expected);
    }
    assert_eq!(say(q, T, "GET q kept again"), "first update");
}

#[test]
fn wrong_requests_change_nothing() {
    let q = &mut keyspace();
    apply(q, T, "SET text v");
    let before = q.digest();
    let lines = "PUT q x ID :1|PUT q x NX|PUT q x EVERY 5|PUT q x PRI -1|PUT q x PRI 4294967296|PUT q x DELAY 1 AT 2|PUT q x TZ UTC|\
        PUT q x LANE l DEADLINE 5|PUT q x ID n CRON never|PUT q x LEASE|PUT text x|TAKE q COUNT 0|TAKE q BLOCK -1|TAKE q OR|TAKE text|\
        ACK q :1 x|ACK q :1 1 :2|TOUCH q 0 :1 1|FAIL q :1 1 DELAY|RELEASE q :1 1 DATA|RETRY q x|SET q LIMIT 5 LEASE 0|SET q ORPHAN maybe";
    for line in lines.split('|') {
        assert!(apply(q, T, &format!("TASK.{line}")).starts_with('-'), "{line}");
    }
    assert_eq!(q.digest(), before);
}

/// A task of the model.
#[derive(Clone, Debug)]
struct Job {
    id: String,
    priority: u64,
    lane: u64,
    /// When its delay or its lease ends.
    free_at: u64,
    token: Option<String>,
}

/// The job that is taken next: each lane offers its oldest that is due, unless one of it is taken.
fn expected(jobs: &[Job], time: u64) -> Option<usize> {
    let is_taken = |job: &Job| job.token.is_some() && job.free_at > time;
    let is_offered = |(at, job): &(usize, &Job)| {
        let blocks = |(other_at, other): (usize, &Job)| is_taken(other) || other_at < *at && other.free_at <= time;
        job.free_at <= time
            && (job.lane == 0 || !jobs.iter().enumerate().filter(|(_, it)| it.lane == job.lane).any(blocks))
    };
    jobs.iter().enumerate().filter(is_offered).min_by_key(|(at, job)| (job.priority, *at)).map(|(at, _)| at)
}

#[test]
fn random_histories_match_a_naive_model() {
    for seed in 0..6 {
        let (mut q, mut random, mut time, mut jobs) = (keyspace(), Random::new(seed), T, Vec::<Job>::new());
        let mut draw = |below: u64| random.next() % below;
        for turn in 0..1200 {
            time += draw(8);
            let some = (!jobs.is_empty()).then(|| draw(jobs.len().max(1) as u64) as usize);
            let claim = some.and_then(|at| Some((at, format!("{} {}", jobs[at].id, jobs[at].token.as_ref()?))));
            match (draw(10), claim) {
                (0..3, _) if jobs.len() < 50 => {
                    let (priority, lane, delay) = (draw(3), draw(4), draw(2) * draw(90));
                    let name = if draw(2) == 0 { format!(" ID n{turn}") } else { String::new() };
                    let in_lane = if lane > 0 { format!(" LANE l{lane}") } else { String::new() };
                    let id = say(
                        &mut q,
                        time,
                        &format!("PUT q {} PRI {priority} DELAY {delay}{name}{in_lane}", "d".repeat(1 + turn % 400)),
                    );
                    jobs.push(Job { id, priority, lane, free_at: time + delay, token: None });
                }
                (3..6, Some((at, claim))) => {
                    assert_eq!(say(&mut q, time, &format!("ACK q {claim}")), "1");
                    jobs.remove(at);
                }
                (6, Some((at, claim))) => {
                    assert_eq!(say(&mut q, time, &format!("FAIL q {claim} DELAY 30")), "1");
                    (jobs[at].token, jobs[at].free_at) = (None, time + 30);
                }
                (7, None) if turn % 3 == 0 => {
                    some.into_iter().for_each(|at| drop(say(&mut q, time, &format!("DEL q {}", jobs.remove(at).id))))
                }
                _ => {
                    let (taken, wanted) = (take(&mut q, time, "q LEASE 200"), expected(&jobs, time));
                    let taken = taken.as_ref().and_then(|(claim, _)| claim.split_once(' '));
                    assert_eq!(taken.map(|(id, _)| id), wanted.map(|at| &*jobs[at].id), "seed {seed}, turn {turn}");
                    if let Some((at, (_, token))) = wanted.zip(taken) {
                        assert_ne!(jobs[at].token.replace(token.to_owned()).as_deref(), Some(token));
                        jobs[at].free_at = time + 200;
                    }
                }
            }
            if turn % 400 == 399 {
                let loaded = reloaded(&q);
                assert_eq!(
                    (loaded.slot_digest(crate::topology::Slot::of_key(b"q")), loaded.usage()),
                    (q.slot_digest(crate::topology::Slot::of_key(b"q")), q.usage())
                );
                q = loaded;
                let mut listed = Vec::new();
                for (_, state) in census::ShownState::ALL {
                    let (mut cursor, before) = (String::new(), listed.len());
                    while cursor != "0" {
                        let page = words(&read(&q, time, &format!("TASK.LIST q {state} {cursor:0>1} COUNT 3")));
                        cursor.clone_from(&page[0]);
                        listed.extend(page.into_iter().skip(1).step_by(2));
                    }
                    assert_eq!(info(&q, time, "q", state), (listed.len() - before).to_string());
                }
                assert!(listed.len() == jobs.len() && jobs.iter().all(|job| listed.contains(&job.id)), "seed {seed}");
            }
        }
    }
}

#[test]
fn no_damaged_queue_panics() {
    let q = &mut keyspace();
    let lines = [
        "SET q LIMIT 9",
        "PUT q a LANE l",
        "PUT q b LANE l ID n",
        "PUT q c ID c CRON @daily",
        "PUT q d DEADLINE 5",
        "TAKE q",
    ];
    lines.iter().for_each(|line| drop(say(q, T, line)));
    let (value, mut bytes) = (q.peek(b"q").unwrap().value.clone(), Vec::new());
    value.write_stream(StreamPlace::default(), usize::MAX / 2, &mut bytes);
    let mut built = 0;
    for (at, flip) in (0..bytes.len()).flat_map(|at| [(at, 1), (at, 0x80), (at, 0x7f)]) {
        let (mut damaged, mut builder) =
            (bytes.clone(), ValueBuilder::new(value.stream_form(), value.stream_size()).unwrap());
        damaged[at] ^= flip;
        if let Ok(value) = builder.push(&damaged).map(drop).and_then(|()| builder.finish()) {
            built += usize::from(Queue::of(&value).is_some());
            q.put(b"q", value, None);
            ["TAKE q COUNT 9", "INFO q", "DEL q n c :2 :5"].iter().for_each(|line| drop(say(q, T + 99_000, line)));
        }
    }
    assert!(built > 20, "{built}");
}
