//! What a million things cost in memory, as resident bytes: 16-byte keys with 100-byte values in all slots; or, said as
//! an argument, the fields of one hash (`hash`), of as many hashes as have a hundred each (`hashes`), or of one hash in
//! which all expire (`expiries`).
//!
//! `tasks` measures a task's memory overhead, and the cost of taking one with ten thousand and with ten million
//! waiting. A number after it replaces the ten million; memory is measured with a tenth of that number.

use std::time::Instant;

use pontoon::keyspace::{Entry, Keyspace};
use pontoon::protocol::resp::request::write_array;
use pontoon::topology::{Epoch, Level, LogTime, Selection, Slot};

use crate::support::parts::arguments;

const KEYS: u64 = 1_000_000;
const PAGE_BYTES: u64 = 4096;

/// The resident memory of this process.
fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").expect("Linux says what a process holds");
    let pages =
        statm.split(' ').nth(1).and_then(|pages| pages.parse::<u64>().ok()).expect("its second word is a number");
    pages * PAGE_BYTES
}

/// Leaves the reply in `out`.
fn apply(keyspace: &mut Keyspace, words: &[&[u8]], out: &mut Vec<u8>) {
    out.clear();
    let mut request = Vec::new();
    write_array(&mut request, words.iter().copied());
    let entry = Entry::Write {
        seen: 0,
        time: LogTime(1),
        seed: 0,
        selection: Selection::DEFAULT,
        resp3: false,
        identity: None,
        request: &request,
    };
    keyspace.apply(&entry, out).expect("a good entry");
    assert!(!out.starts_with(b"-"), "{}", out.escape_ascii());
}

fn with_all_slots() -> Keyspace {
    let mut keyspace = Keyspace::new(7);
    Slot::all().for_each(|slot| keyspace.own(slot, Epoch(1)));
    keyspace
}

/// Applies a million fields, a hundred at a time, to the hash that `key` names for their number.
fn fields(command: &str, key: impl Fn(u64) -> String, options: &[&[u8]]) {
    const FIELDS: u64 = 100;
    let mut out = Vec::new();
    let mut keyspace = with_all_slots();
    let empty = resident_bytes();
    for hash in 0..KEYS / FIELDS {
        let numbers = hash * FIELDS..(hash + 1) * FIELDS;
        let (key, names): (_, Vec<String>) = (key(hash), numbers.map(|number| format!("field:{number:07}")).collect());
        let mut words: Vec<&[u8]> = vec![command.as_bytes(), key.as_bytes()];
        words.extend(options);
        names.iter().for_each(|name| words.extend([name.as_bytes(), &name.as_bytes()[3..]]));
        apply(&mut keyspace, &words, &mut out);
    }
    let full = resident_bytes() - empty;
    println!("{KEYS} fields: {} MiB, {} bytes each", full / (1024 * 1024), full / KEYS);
    println!("by its own account: {} MiB", keyspace.usage().bytes / (1024 * 1024));
}

pub fn main() {
    let words = arguments();
    match words.first().map(String::as_str) {
        Some("hash") => fields("HSET", |_| "hash".to_owned(), &[]),
        Some("hashes") => fields("HSET", |hash| format!("hash:{hash:08}"), &[]),
        Some("expiries") => fields("HSETEX", |_| "hash".to_owned(), &[b"EX", b"1000", b"FIELDS", b"100"]),
        Some("tasks") => tasks(words.get(1).and_then(|count| count.parse().ok()).unwrap_or(10_000_000)),
        _ => keys(),
    }
}

fn keys() {
    let (before, mut out) = (resident_bytes(), Vec::new());
    let mut keyspace = with_all_slots();
    let empty = resident_bytes();
    for number in 0..KEYS {
        apply(&mut keyspace, &[b"SET", format!("key:{number:012}").as_bytes(), &[b'v'; 100]], &mut out);
    }
    let full = resident_bytes();
    let mib = |bytes: u64| bytes / (1024 * 1024);
    println!("empty keyspace: {} KiB", (empty - before) / 1024);
    println!("{KEYS} keys: {} MiB, {} bytes each", mib(full - before), (full - before) / KEYS);
    println!("by its own account: {} MiB", mib(keyspace.usage().bytes));
    let pieces = keyspace.freeze().pieces(256 * 1024);
    let bytes: usize = pieces.map(|piece| piece.len()).sum();
    println!("snapshot: {} MiB, and {} MiB more resident after it", mib(bytes as u64), mib(resident_bytes() - full));
    // Every chunk is copied while the snapshot is held: the worst that a snapshot costs.
    let frozen = keyspace.freeze();
    for number in 0..KEYS {
        apply(&mut keyspace, &[b"SET", format!("key:{number:012}").as_bytes(), &[b'w'; 100]], &mut out);
    }
    println!("all keys rewritten under a held snapshot: {} MiB", mib(resident_bytes() - before));
    drop(frozen);
    println!("after it is dropped: {} MiB", mib(resident_bytes() - before));
}

const DATA: &[u8] = &[b'v'; 100];

/// Adds the thing with this number to the queue `q` or the hash `h`, and returns how many bytes of it the client chose.
type Add = fn(&mut Keyspace, u64, &mut Vec<u8>) -> usize;

const JOB: Add = |keyspace, _, out| {
    apply(keyspace, &[b"TASK.PUT", b"q", DATA], out);
    DATA.len()
};
/// Deadlines lie anywhere in an hour.
const RECORD: Add = |keyspace, number, out| {
    let (name, deadline) = (format!("user:{number:011}"), (number * 2_654_435_761 % 3_600_000).to_string());
    apply(keyspace, &[b"TASK.PUT", b"q", DATA, b"ID", name.as_bytes(), b"DEADLINE", deadline.as_bytes()], out);
    name.len() + DATA.len()
};
const JOB_AS_FIELD: Add = |keyspace, number, out| {
    apply(keyspace, &[b"HSET", b"h", format!(":{number}").as_bytes(), DATA], out);
    DATA.len()
};
const RECORD_AS_FIELD: Add = |keyspace, number, out| {
    let name = format!("user:{number:011}");
    apply(keyspace, &[b"HSET", b"h", name.as_bytes(), DATA], out);
    name.len() + DATA.len()
};

/// A keyspace with so many things, and the bytes of each beside name and data: resident, and by its own account.
fn filled(add: Add, count: u64) -> (Keyspace, [f64; 2]) {
    let (mut keyspace, mut out) = (with_all_slots(), Vec::new());
    keyspace.rise(Level::NEWEST);
    // All deadlines are near enough to be taken.
    apply(&mut keyspace, &[b"TASK.SET", b"q", b"LEAD", b"3600000"], &mut out);
    let before = [resident_bytes(), keyspace.usage().bytes];
    let chosen: usize = (0..count).map(|number| add(&mut keyspace, number, &mut out)).sum();
    let after = [resident_bytes(), keyspace.usage().bytes];
    (keyspace, [0, 1].map(|at| (after[at] as f64 - before[at] as f64 - chosen as f64) / count as f64))
}

/// Microseconds for a `TAKE` and its `ACK`. What was taken is put again, apart from the clock.
fn taking_us(keyspace: &mut Keyspace, add: Add, numbers: &mut std::ops::RangeFrom<u64>) -> f64 {
    const TAKES: usize = 5000;
    let (began, mut out, mut acknowledged) = (Instant::now(), Vec::new(), Vec::new());
    for _ in 0..TAKES {
        apply(keyspace, &[b"TASK.TAKE", b"q"], &mut out);
        let mut lines = out.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end).skip(5);
        let (id, token) = lines.next().zip(lines.next()).expect("a task");
        apply(keyspace, &[b"TASK.ACK", b"q", id, &token[1..]], &mut acknowledged);
        assert_eq!(acknowledged, b":1\r\n");
    }
    let spent = began.elapsed();
    numbers.take(TAKES).for_each(|number| _ = add(keyspace, number, &mut out));
    spent.as_secs_f64() * 1e6 / TAKES as f64
}

fn tasks(many: u64) {
    const FEW: u64 = 10_000;
    let kinds = [("job", JOB, JOB_AS_FIELD), ("named record with a deadline", RECORD, RECORD_AS_FIELD)];
    println!(
        "| bytes for each of {} | beside name and data | a hash's field | more than that | the same by its own account |",
        many / 10
    );
    println!("| --- | --- | --- | --- | --- |");
    // The first use of code and of the allocator's sizes is no cost of tasks.
    let _warm = kinds.map(|(_, task, field)| [task, field].map(|add| filled(add, FEW)));
    // All stay, so that none gets the memory that another has freed.
    let kept = kinds.map(|(name, task, field)| {
        let ((queue, [resident, own]), (hash, [field_resident, field_own])) =
            (filled(task, many / 10), filled(field, many / 10));
        let (more, own_more) = (resident - field_resident, own - field_own);
        println!("| {name} | {resident:.1} | {field_resident:.1} | {more:.1} | {own_more:.1} |");
        (queue, hash)
    });
    drop(kept);
    println!("\n| microseconds to take and acknowledge: median (least to most) | of {many} | of {FEW} | ratio |");
    println!("| --- | --- | --- | --- |");
    for (name, add, _) in kinds {
        let queues = [many, FEW].map(|count| (filled(add, count).0, count..));
        let queues = std::cell::RefCell::new(queues);
        crate::support::compare(name, || {
            queues.borrow_mut().each_mut().map(|(keyspace, numbers)| taking_us(keyspace, add, numbers))
        });
    }
}
