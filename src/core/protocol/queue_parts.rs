//! Partitioned queues. A name that ends in `#n` stands for `n` queues, its *parts*: `tokens#64` for `tokens#64:0` to `:63`.
//!
//! A request to the whole queue is rewritten into requests to parts before routing. A named task goes to the part given by the CRC-32 of
//! its name. An unnamed task goes to its lane's part, or to any part, and carries the part number in its ID: `:17:4711`.

use super::command::{Merge, TakeRequest};
use super::errors;
use super::numbers::parse_i64;
use super::resp::request::{Args, request_of};

pub const PARTS_MAX: u32 = 1024;
/// The error for a request to the whole queue where only a single part is allowed.
pub const SEVERAL_PARTS: &str = "ERR in a transaction or a script this command can be about one part of the queue only";
const BAD_COUNT: &str = "ERR a queue has 1 to 1024 parts";
/// The size limit for the name and other arguments that are repeated for each part.
const REPEATED_BYTES_MAX: usize = 1024;
const LONG_NAME: &str = "ERR the name of a queue with parts has 1024 bytes at most";
const ID_WITH_LANE: &str = "ERR in a queue with parts a task cannot have both an ID and a LANE";

/// The name of a partitioned queue, or of one of its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartedName<'a> {
    /// The name of the whole.
    pub whole: &'a [u8],
    pub count: u32,
    /// The part, or `None` for the whole queue.
    pub part: Option<u32>,
}

impl<'a> PartedName<'a> {
    /// Returns `None` for the name of an ordinary queue.
    pub fn of(key: &'a [u8]) -> Option<Self> {
        key.last().filter(|last| last.is_ascii_digit())?;
        let sign = memchr::memrchr(b'#', key)?;
        let end = memchr::memchr(b':', &key[sign..]).map_or(key.len(), |colon| sign + colon);
        let (count, part) = (number(&key[sign + 1..end])?, key.get(end + 1..).map(number));
        let part = part.map_or(Some(None), |part| part.filter(|part| *part < count).map(Some))?;
        Some(Self { whole: &key[..end], count, part })
    }

    /// The part of the task with this name, or of the tasks of this lane.
    pub fn part_for(self, name: &[u8]) -> u32 {
        crc32fast::hash(name) % self.count.max(1)
    }

    /// The part of the task with this id.
    pub fn part_of_id(self, id: &[u8]) -> u32 {
        id.strip_prefix(b":").map_or_else(|| self.part_for(id), |rest| self.leading_part(rest))
    }

    /// The part number at the start of an ID or cursor. Invalid input maps to part 0, since any part will report it as not found.
    fn leading_part(self, text: &[u8]) -> u32 {
        split_part(text).map(|(part, _)| part).filter(|part| *part < self.count).unwrap_or(0)
    }

    /// The key of a part.
    pub fn key(self, part: u32) -> Vec<u8> {
        [self.whole, format!(":{part}").as_bytes()].concat()
    }
}

/// The part and the rest of `17:4711`.
pub fn split_part(text: &[u8]) -> Option<(u32, &[u8])> {
    let colon = memchr::memchr(b':', text)?;
    Some((number(&text[..colon])?, &text[colon + 1..]))
}

fn number(digits: &[u8]) -> Option<u32> {
    let number = parse_i64(digits).filter(|number| *number >= 0)?;
    Some(u32::try_from(number).unwrap_or(u32::MAX))
}

/// The per-part requests for a request to a whole queue.
#[derive(Debug, PartialEq, Eq)]
pub struct PartRequests {
    /// At least one.
    pub requests: Vec<Vec<u8>>,
    pub merge: Merge,
    /// Which request each id went to.
    pub request_of_id: Vec<u16>,
}

/// Rewrites a `TASK.*` request for the parts. Returns `None` if it names no whole queue. `chance` supplies a random number.
///
/// # Errors
/// The error for the client.
pub fn to_parts(args: Args<'_>, chance: impl FnOnce() -> u64) -> Result<Option<PartRequests>, &'static str> {
    let one = |request| PartRequests { requests: vec![request], merge: Merge::Sum, request_of_id: Vec::new() };
    if args.is(0, "task.take") {
        return Ok(take_from_parts(args, chance)?.map(one));
    }
    let Some(name) = args.from(1).next().map(whole).transpose()?.flatten() else { return Ok(None) };
    let for_part = |part: u32| request(args, &name.key(part), args.from(2));
    let command = args.name().to_ascii_lowercase();
    let part = match (&command[..], args.len()) {
        (b"task.ack", _) => return by_ids(args, name, (2, 2), Merge::Sum),
        (b"task.touch", _) => return by_ids(args, name, (3, 2), Merge::Sum),
        (b"task.del", _) => return by_ids(args, name, (2, 1), Merge::Sum),
        (b"task.get", _) => return by_ids(args, name, (2, 1), Merge::Interleave),
        (b"task.put", _) => match (put_option(args, "id"), put_option(args, "lane")) {
            (Some(_), Some(_)) => return Err(ID_WITH_LANE),
            (Some(word), None) | (None, Some(word)) => name.part_for(word),
            (None, None) => (chance() % u64::from(name.count)) as u32,
        },
        (b"task.fail" | b"task.release" | b"task.info", 3..) => name.part_of_id(args.get(2)),
        (b"task.retry", 4..) => name.part_of_id(args.get(3)),
        (b"task.list", 4..) => name.leading_part(args.get(3)),
        _ if args.bytes_behind(1).len() > REPEATED_BYTES_MAX => return Err(errors::SYNTAX),
        (command, _) => {
            let merge = match command {
                b"task.set" => Merge::AllOk,
                b"task.info" => Merge::Counts,
                _ => Merge::Sum,
            };
            return Ok(Some(PartRequests {
                requests: (0..name.count).map(for_part).collect(),
                merge,
                request_of_id: Vec::new(),
            }));
        }
    };
    Ok(Some(one(for_part(part))))
}

/// The value of an option of `TASK.PUT`.
pub fn put_option<'a>(args: Args<'a>, word: &str) -> Option<&'a [u8]> {
    let words =
        std::iter::successors(Some(3), |at| Some(at + if args.is(*at, "nx") || args.is(*at, "xx") { 1 } else { 2 }));
    words.take_while(|at| at + 1 < args.len()).filter(|at| args.is(*at, word)).last().map(|at| args.get(at + 1))
}

fn whole(key: &[u8]) -> Result<Option<PartedName<'_>>, &'static str> {
    match PartedName::of(key).filter(|name| name.part.is_none()) {
        Some(name) if !(1..=PARTS_MAX).contains(&name.count) => Err(BAD_COUNT),
        Some(_) if key.len() > REPEATED_BYTES_MAX => Err(LONG_NAME),
        name => Ok(name),
    }
}

/// Starts at a random part, so that workers do not all poll the same part first.
fn take_from_parts(args: Args<'_>, chance: impl FnOnce() -> u64) -> Result<Option<Vec<u8>>, &'static str> {
    let Some(take) = (args.len() > 1).then(|| TakeRequest::parse(args).ok()).flatten() else { return Ok(None) };
    if take.queues(args).all(|key| whole(key) == Ok(None)) {
        return Ok(None);
    }
    let (mut keys, first) = (Vec::new(), (chance() >> u32::BITS) as u32);
    for key in take.queues(args) {
        match whole(key)? {
            Some(name) => keys.extend((0..name.count).map(|part| name.key((first % name.count + part) % name.count))),
            None => keys.push(key.to_vec()),
        }
        if keys.len() > 4 * PARTS_MAX as usize {
            return Err("ERR one TASK.TAKE can be about 4096 queues and parts");
        }
    }
    let others = keys[1..].iter().map(Vec::as_slice);
    let words = take.options(args).chain((keys.len() > 1).then_some(&b"OR"[..])).chain(others);
    Ok(Some(request(args, &keys[0], words)))
}

/// Splits a request by task ID. The IDs start at argument `first`, `step` arguments apart.
fn by_ids(
    args: Args<'_>,
    name: PartedName<'_>,
    (first, step): (usize, usize),
    merge: Merge,
) -> Result<Option<PartRequests>, &'static str> {
    let is_long = args.from(2).take(first - 2).any(|word| word.len() > REPEATED_BYTES_MAX);
    if is_long || args.len() <= first || !(args.len() - first).is_multiple_of(step) {
        return Err(errors::SYNTAX);
    }
    let (mut parts, mut request_of_id) = (Vec::<(u32, Vec<&[u8]>)>::new(), Vec::new());
    for at in (first..args.len()).step_by(step) {
        // Validate up front, or one part would reject a non-numeric token after others have already changed.
        if step > 1 && parse_i64(args.get(at + 1)).is_none() {
            return Err(errors::NOT_AN_INTEGER);
        }
        let part = name.part_of_id(args.get(at));
        let index = parts.iter().position(|(other, _)| *other == part).unwrap_or_else(|| {
            parts.push((part, args.from(2).take(first - 2).collect()));
            parts.len() - 1
        });
        parts[index].1.extend(args.from(at).take(step));
        request_of_id.push(index as u16);
    }
    let requests = parts.into_iter().map(|(part, words)| request(args, &name.key(part), words.into_iter())).collect();
    Ok(Some(PartRequests { requests, merge, request_of_id }))
}

fn request<'a>(args: Args<'a>, key: &'a [u8], rest: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    request_of(&Vec::from_iter([args.name(), key].into_iter().chain(rest)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::parse_array;

    fn rewritten(line: &str) -> String {
        let (bytes, mut spans) = (request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes))), Vec::new());
        parse_array(&bytes, &mut spans).unwrap();
        let words = |request: &Vec<u8>| {
            String::from_utf8_lossy(request).lines().skip(2).step_by(2).collect::<Vec<_>>().join(" ")
        };
        match to_parts(Args::new(&bytes, &spans), || 2 << 32 | 2) {
            Ok(parts) => {
                parts.map_or("as it is".to_owned(), |it| it.requests.iter().map(words).collect::<Vec<_>>().join("; "))
            }
            Err(error) => error.to_owned(),
        }
    }

    #[test]
    fn a_request_for_the_whole_goes_to_its_parts() {
        // The CRC-32 of `a` is 3 more than a multiple of 4, that of `b` 1.
        for (line, expected) in [
            ("TASK.PUT q#4 x NX ID a", "TASK.PUT q#4:3 x NX ID a"),
            ("TASK.PUT q#4 ID LANE b", "TASK.PUT q#4:1 ID LANE b"),
            ("TASK.PUT q#4 x", "TASK.PUT q#4:2 x"),
            ("TASK.PUT q#4 x ID a LANE b", ID_WITH_LANE),
            ("TASK.TOUCH q#4 9 a 1 :1:7 2 b 3", "TASK.TOUCH q#4:3 9 a 1; TASK.TOUCH q#4:1 9 :1:7 2 b 3"),
            ("TASK.TAKE p COUNT 2 OR q#3", "TASK.TAKE p COUNT 2 OR q#3:2 q#3:0 q#3:1"),
            ("TASK.TAKE q#1", "TASK.TAKE q#1:0"),
            ("TASK.LIST q#4 ready 3:0", "TASK.LIST q#4:3 ready 3:0"),
            ("TASK.SET q#2 TRIES 1", "TASK.SET q#2:0 TRIES 1; TASK.SET q#2:1 TRIES 1"),
            ("TASK.PUT q#1025 x", BAD_COUNT),
            ("TASK.PUT q#0 x", BAD_COUNT),
            ("TASK.PUT q#4:3 x", "as it is"),
            ("TASK.PUT q#04 x", "as it is"),
            ("TASK.PUT q4 x", "as it is"),
        ] {
            assert_eq!(rewritten(line), expected);
        }
    }

    #[test]
    fn nothing_long_is_repeated_for_each_part() {
        let long = "9".repeat(2000);
        for line in ["TASK.SET q#9 LIMIT {}", "TASK.READY {}#9", "TASK.TAKE q OR {}#9", "TASK.TOUCH q#9 {} a 1 b 1"] {
            assert!(rewritten(&line.replace("{}", &long)).starts_with("ERR"), "{line}");
        }
    }
}
