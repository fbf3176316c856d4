//! Per-command call and reply counters, for `commandstats`, `errorstats`, `keyspace_hits` and `keyspace_misses` in `INFO`.
//! One thread writes them, and any thread can read them.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use super::metrics::{BucketCounts, Counter};
use super::server_stats::CommandCount;
use crate::net::lock;
use crate::protocol::command::{self, CommandError, CommandId, CommandRow, CommandSpec, Route};
use crate::protocol::errors::{FAILURE_CODES, failure_in};
use crate::protocol::reports::measures::BUCKETS_US;
use crate::protocol::resp::reply_scan::{is_error, reply_end};

/// The error codes of Pontoon and of Redis servers. Each always has a count of its own.
#[rustfmt::skip]
const KNOWN_CODES: [&str; 32] = [
    "ASK", "BUSY", "BUSYGROUP", "BUSYKEY", "CLUSTERDOWN", "CROSSSLOT", "DENIED", "ERR", "EXECABORT", "FULL", "INVALIDOBJ", "LOADING",
    "MASTERDOWN", "MISCONF", "MOVED", "NOAUTH", "NOGROUP", "NOPERM", "NOPROTO", "NOREPLICAS", "NOSCRIPT", "NOTBUSY", "OOM", "READONLY",
    "TIMEOUT", "TRYAGAIN", "UNAVAILABLE", "UNBLOCKED", "UNKILLABLE", "WRONGPASS", "WRONGTYPE", FURTHER_CODES,
];
/// A script can make up any code. A new one gets a count of its own while a worker has fewer than this.
const CODES_MAX: usize = 128;
const CODE_BYTES_MAX: usize = 32;
/// The bucket for all further codes, and for those that are not plain words, since codes become metric labels and `INFO` field names.
const FURTHER_CODES: &str = "OTHERS";

/// The number of latency classes: up to 1, 2, 4 ... microseconds. The last, at about half a minute, also takes everything slower.
pub const LATENCY_BUCKETS: usize = 26;
/// Each class contains at most one bound of [`BUCKETS_US`], and is counted in two halves, split at that bound. Both histograms can then
/// be derived exactly.
const HALF_BOUNDS_US: [u64; LATENCY_BUCKETS] = {
    let (mut bounds, mut at) = ([u64::MAX; LATENCY_BUCKETS], 0);
    while at < BUCKETS_US.len() {
        assert!(bounds[class_of(BUCKETS_US[at])] == u64::MAX);
        bounds[class_of(BUCKETS_US[at])] = BUCKETS_US[at];
        at += 1;
    }
    bounds
};
/// The index after the halves. It counts blocking requests, whose latency is meaningless.
const BLOCKED: usize = 2 * LATENCY_BUCKETS;
/// The number of other counters per command.
const SUMS: usize = 7;

#[inline]
const fn class_of(microseconds: u64) -> usize {
    let class = (u64::BITS - microseconds.saturating_sub(1).leading_zeros()) as usize;
    if class < LATENCY_BUCKETS { class } else { LATENCY_BUCKETS - 1 }
}

/// One worker's per-command counters.
#[derive(Debug)]
pub struct CommandStats {
    commands: Box<[Answers]>,
    errors: Mutex<BTreeMap<String, u64>>,
    /// Errors caused by the cluster rather than the client.
    failures: [Counter; FAILURE_CODES.len()],
    /// One if the proxy has itself answered the current request with an error, and that is not counted for its command yet.
    has_local_error: Counter,
}

#[derive(Debug)]
struct Answers {
    calls: Counter,
    microseconds: Counter,
    rejected: Counter,
    failed: Counter,
    found: Counter,
    missed: Counter,
    blamed: Counter,
    latencies: [[Counter; 2]; LATENCY_BUCKETS],
    blocked: Counter,
}

impl Default for CommandStats {
    fn default() -> Self {
        // Zeroed pages take no memory until they are written, and most commands are never used.
        // SAFETY: the rows hold only atomic integers.
        let commands = unsafe { Box::new_zeroed_slice(CommandRow::COUNT).assume_init() };
        Self { commands, errors: Mutex::default(), failures: Default::default(), has_local_error: Counter::default() }
    }
}

impl CommandStats {
    /// Forgets an error that belongs to no command, such as a protocol error.
    #[inline]
    pub fn begin_request(&self) {
        self.has_local_error.set(0);
    }

    /// Counts a call, which has failed if the proxy has answered it with an error.
    #[inline]
    pub fn called(&self, command: CommandRow) {
        self.commands[command.number()].calls.add(1);
        self.executed_locally(command);
    }

    /// Counts the error, if any, with which the proxy has just answered a call.
    #[inline]
    pub fn executed_locally(&self, command: CommandRow) {
        if self.take_local_error() {
            self.commands[command.number()].failed.add(1);
        }
    }

    /// Counts a request that was not executed as rejected, if the proxy has answered it with an error.
    pub fn turned_away(&self, command: CommandRow) {
        if self.take_local_error() {
            self.refused(command);
        }
    }

    #[inline]
    fn take_local_error(&self) -> bool {
        let has_error = self.has_local_error.get() != 0;
        if has_error {
            self.has_local_error.set(0);
        }
        has_error
    }

    /// Counts the error of a command in a transaction.
    pub fn failed_in_transaction(&self, command: CommandRow, reply: &[u8]) {
        self.commands[command.number()].failed.add(1);
        self.note_error(reply);
    }

    /// Counts a request that failed to resolve.
    pub fn rejected(&self, error: CommandError) {
        if let CommandError::WrongArity(spec) = error {
            self.refused(spec.row());
        }
    }

    fn refused(&self, command: CommandRow) {
        self.commands[command.number()].rejected.add(1);
    }

    /// Counts a reply from the shards. `took` is `None` for a blocking command.
    #[inline]
    pub fn answered(&self, command: CommandRow, took: Option<Duration>, reply: &[u8]) {
        let Some(answers) = self.count_answer(command, took, reply) else { return };
        if command == CommandId::MGet.row() {
            let (found, missed) = count_values(reply);
            answers.found.add(found);
            answers.missed.add(missed);
        } else if is_empty(reply) {
            answers.missed.add(1);
        } else {
            answers.found.add(1);
        }
    }

    /// Like `answered`, with explicit hit and miss counts.
    pub fn answered_with(
        &self,
        command: CommandRow,
        took: Option<Duration>,
        reply: &[u8],
        (found, missed): (u64, u64),
    ) {
        if let Some(answers) = self.count_answer(command, took, reply) {
            answers.found.add(found);
            answers.missed.add(missed);
        }
    }

    /// Counts a reply. Returns the command's counters, unless the reply is an error.
    #[inline]
    fn count_answer(&self, command: CommandRow, took: Option<Duration>, reply: &[u8]) -> Option<&Answers> {
        let answers = &self.commands[command.number()];
        if let Some(took) = took {
            let microseconds = took.as_micros() as u64;
            answers.microseconds.add(microseconds);
            let class = class_of(microseconds);
            answers.latencies[class][usize::from(microseconds > HALF_BOUNDS_US[class])].add(1);
        } else {
            answers.blocked.add(1);
        }
        if is_error(reply) {
            answers.failed.add(1);
            answers.blamed.add(failure_in(reply).is_some().into());
            self.note_error(reply);
            return None;
        }
        Some(answers)
    }

    /// Writes a reply that needs no shard, and counts it if it is an error.
    pub fn watch(&self, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let start = out.len();
        write(out);
        self.note_local(&out[start..]);
    }

    /// Counts a reply that needs no shard if it is an error, even if the client has turned replies off.
    pub fn note_local(&self, reply: &[u8]) {
        if is_error(reply) {
            self.note_error(reply);
            self.has_local_error.set(1);
        }
    }

    /// Counts a reply that is an error by its code, which is its first word.
    #[cold]
    pub fn note_error(&self, reply: &[u8]) {
        failure_in(reply).into_iter().for_each(|code| self.failures[code].add(1));
        // A RESP3 bulk error starts with its length.
        let text_at = if reply.starts_with(b"!") { memchr::memchr(b'\n', reply) } else { None };
        let code =
            reply[text_at.unwrap_or(0) + 1..].split(|byte| matches!(byte, b' ' | b'\r')).next().unwrap_or_default();
        let mut errors = lock(&self.errors);
        let is_word = (1..=CODE_BYTES_MAX).contains(&code.len())
            && code.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(byte));
        let has_room =
            |code: &&str| errors.len() < CODES_MAX || errors.contains_key(*code) || KNOWN_CODES.contains(code);
        let code = is_word.then(|| str::from_utf8(code).ok()).flatten().filter(has_room).unwrap_or(FURTHER_CODES);
        *errors.entry(code.to_owned()).or_default() += 1;
    }
}

/// Whether a reply counts as a miss: null, zero, an empty collection, or the missing-key reply of `TTL` or `TYPE`.
#[inline]
fn is_empty(reply: &[u8]) -> bool {
    matches!(
        reply,
        [b'_', ..] | [b'$' | b'*', b'-', ..] | [b':' | b'*' | b'%' | b'~', b'0', ..] | b":-2\r\n" | b"+none\r\n"
    )
}

/// How many elements of an array are values, and how many are null.
fn count_values(array: &[u8]) -> (u64, u64) {
    let mut rest = &array[memchr::memchr(b'\n', array).map_or(array.len(), |end| end + 1)..];
    let (mut found, mut missed) = (0, 0);
    while let Ok(Some(end)) = reply_end(rest) {
        *(if is_empty(rest) { &mut missed } else { &mut found }) += 1;
        rest = &rest[end..];
    }
    (found, missed)
}

/// Counters summed over workers, or the difference between two such sums.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandTotals {
    commands: BTreeMap<usize, [u64; SUMS + BLOCKED + 1]>,
    errors: BTreeMap<String, u64>,
    failures: [u64; FAILURE_CODES.len()],
}

impl CommandTotals {
    pub fn of<'a>(workers: impl Iterator<Item = &'a CommandStats>) -> Self {
        let mut sum = Self::default();
        for command_stats in workers {
            for (number, it) in command_stats.commands.iter().enumerate() {
                let counts = [&it.calls, &it.microseconds, &it.rejected, &it.failed, &it.found, &it.missed, &it.blamed];
                let counts = counts.map(Counter::get);
                if counts != [0; SUMS] {
                    let latencies = it.latencies.as_flattened().iter().chain([&it.blocked]);
                    let counts = counts.into_iter().chain(latencies.map(Counter::get));
                    let sums = sum.commands.entry(number).or_insert([0; _]);
                    sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
                }
            }
            sum.failures.iter_mut().zip(&command_stats.failures).for_each(|(sum, count)| *sum += count.get());
            for (code, count) in &*lock(&command_stats.errors) {
                *sum.errors.entry(code.clone()).or_default() += count;
            }
        }
        sum
    }

    pub fn since(mut self, base: &Self) -> Self {
        for (number, counts) in &base.commands {
            let sums = self.commands.entry(*number).or_insert([0; _]);
            sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum = sum.saturating_sub(*count));
        }
        for (code, count) in &base.errors {
            let sum = self.errors.entry(code.clone()).or_default();
            *sum = sum.saturating_sub(*count);
        }
        self.failures.iter_mut().zip(base.failures).for_each(|(sum, count)| *sum = sum.saturating_sub(count));
        self.commands.retain(|_, counts| counts.iter().any(|count| *count > 0));
        self.errors.retain(|_, count| *count > 0);
        self
    }

    pub fn errors(&self) -> impl Iterator<Item = (&str, u64)> {
        self.errors.iter().map(|(code, count)| (&**code, *count))
    }

    /// The nonzero counts of errors caused by the cluster, by code.
    pub fn failures(&self) -> impl Iterator<Item = (&'static str, u64)> {
        FAILURE_CODES.into_iter().zip(self.failures).filter(|(_, count)| *count > 0)
    }

    /// The counts of each command and subcommand that was called. Commands that only Redis servers know share the entry `others`.
    pub fn commands(&self) -> Vec<CommandCount> {
        let specs = command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        let rows = specs.map(|spec| (spec.row(), spec.name, spec.route == Route::Connection));
        let of = |(row, name, is_answered_here): (CommandRow, &'static str, bool)| {
            let [calls, microseconds, rejected, failed, _, _, blamed, halves @ .., blocked] =
                *self.commands.get(&row.number())?;
            let (mut latencies, timed) = histograms(&halves);
            latencies[0] += blocked;
            if is_answered_here {
                // Local commands finish within one turn, which is below the clock's resolution.
                latencies[0] += calls.saturating_sub(latencies.iter().sum());
            }
            Some(CommandCount { name, calls, microseconds, rejected, failed, blamed, latencies, timed })
        };
        rows.chain([(CommandId::Foreign.row(), "others", false)]).filter_map(of).collect()
    }

    /// The hits and misses of key reads. `MGET` counts each key.
    pub fn reads(&self) -> (u64, u64) {
        let is_read = |spec: &&CommandSpec| !spec.is_write() && !spec.keys.is_empty() && spec.id != CommandId::Watch;
        let reads = command::all().filter(is_read);
        let counts = reads.filter_map(|spec| self.commands.get(&spec.id.number()));
        counts.fold((0, 0), |(found, missed), [_, _, _, _, more, less, ..]| (found + more, missed + less))
    }
}

/// Latencies by powers of two, and by [`BUCKETS_US`].
fn histograms(halves: &[u64; BLOCKED]) -> ([u64; LATENCY_BUCKETS], BucketCounts) {
    let (mut classes, mut buckets, mut bucket) = ([0; LATENCY_BUCKETS], BucketCounts::default(), 0);
    for (class, bound) in HALF_BOUNDS_US.into_iter().enumerate() {
        let (lower, upper) = (halves[2 * class], halves[2 * class + 1]);
        classes[class] = lower + upper;
        buckets[bucket] += lower;
        bucket += usize::from(bound != u64::MAX);
        buckets[bucket] += upper;
    }
    (classes, buckets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_a_count_of_its_own() {
        let specs = command::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
        let mut ids: Vec<_> = specs.map(|spec| spec.row().number()).collect();
        let count = ids.len();
        ids.sort_unstable();
        ids.dedup();
        assert_eq!(ids.len(), count);
    }

    #[test]
    fn latencies_fall_into_the_buckets_of_metrics_exactly() {
        let command_stats = CommandStats::default();
        for microseconds in BUCKETS_US.into_iter().flat_map(|bound| [bound, bound + 1]).chain([0, u64::MAX >> 8]) {
            command_stats.answered(CommandId::Get.row(), Some(Duration::from_micros(microseconds)), b"+OK\r\n");
        }
        command_stats.answered(CommandId::Get.row(), None, b"+OK\r\n");
        let get = &CommandTotals::of([&command_stats].into_iter()).commands()[0];
        assert_eq!((get.timed, get.latencies.iter().sum::<u64>()), ([2; 17], 35));
    }

    #[test]
    fn replies_are_counted_by_what_they_say() {
        let workers = [CommandStats::default(), CommandStats::default()];
        let span = Some(Duration::from_micros(20));
        for command_stats in &workers {
            command_stats.called(CommandId::Get.row());
            command_stats.answered(CommandId::Get.row(), span, b"$1\r\nv\r\n");
            command_stats.answered(CommandId::MGet.row(), span, b"*3\r\n$5\r\n$-1\r\n\r\n$-1\r\n$1\r\nv\r\n");
            command_stats.answered(CommandId::Set.row(), span, b"+OK\r\n");
        }
        let before = CommandTotals::of(workers.iter());
        assert_eq!((before.reads(), before.errors().count()), ((6, 2), 0));
        for reply in [&b"$-1\r\n"[..], b"_\r\n", b"*0\r\n", b":0\r\n", b"%0\r\n"] {
            workers[0].answered(CommandId::Get.row(), span, reply);
        }
        workers[0].answered(CommandId::Watch.row(), span, b"+OK\r\n");
        workers[0].answered(CommandId::named("ttl").row(), span, b":-2\r\n");
        workers[0].answered(CommandId::named("type").row(), span, b"+none\r\n");
        workers[1].answered(CommandId::Get.row(), span, b"-WRONGTYPE no\r\n");
        workers[1].rejected(CommandError::WrongArity(command::lookup(b"get").expect("GET is a command")));
        let since = CommandTotals::of(workers.iter()).since(&before);
        assert_eq!((since.reads(), since.errors().collect::<Vec<_>>()), ((0, 7), vec![("WRONGTYPE", 1)]));
        let commands = since.commands();
        let get = commands.iter().find(|command| command.name == "get").expect("it was asked for");
        assert_eq!((get.name, get.calls, get.microseconds, get.rejected, get.failed), ("get", 0, 120, 1, 1));
        assert_eq!(
            (get.latencies[5], get.latencies.iter().sum::<u64>()),
            (6, 6),
            "20 us are more than 16, and up to 32"
        );
        (0..200).for_each(|n| workers[0].note_error(format!("-E{n}\r\n").as_bytes()));
        let codes = CommandTotals::of(workers.iter());
        assert_eq!(codes.errors().map(|(_, count)| count).sum::<u64>(), 201);
        assert!(codes.errors().count() <= CODES_MAX + workers.len());
    }

    #[test]
    fn made_up_codes_are_plain_words_and_displace_no_known_code() {
        let stats = CommandStats::default();
        for code in ["\x1b]0;title\x07", "a\"b", "a\\", "a:b=c", "\u{e9}", "", &"A".repeat(33), "MY_CODE"] {
            stats.note_error(format!("-{code} is wrong\r\n").as_bytes());
        }
        let totals = || CommandTotals::of([&stats].into_iter());
        assert_eq!(totals().errors().collect::<Vec<_>>(), [("MY_CODE", 1), (FURTHER_CODES, 7)]);
        (0..300).for_each(|n| stats.note_error(format!("-user{n} is unknown\r\n").as_bytes()));
        for code in FAILURE_CODES.into_iter().chain(["WRONGTYPE"]) {
            stats.note_error(format!("-{code} text\r\n").as_bytes());
            assert!(totals().errors().any(|counted| counted == (code, 1)), "{code}");
        }
        assert_eq!(totals().errors().count(), CODES_MAX + FAILURE_CODES.len() + 1);
    }
}
