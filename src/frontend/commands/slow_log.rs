//! The slow log and the logs of large requests and replies: bounded rings that all connections of a process share.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};

use super::Call;
use crate::frontend::connection::client::address_text;
use crate::frontend::stats::load::slow::WaitedFor;
use crate::protocol::command::command_of;
use crate::protocol::reports::measures::{SlowReport, key_text};
use crate::protocol::resp::request::{Args, write_array};
use crate::topology::{LogTime, ShardName};

/// Arguments of a slow request that are kept; the last says how many more there were.
const ENTRY_ARGS_MAX: usize = 32;
/// Bytes of an argument that are kept.
const ARG_BYTES_MAX: usize = 128;
const COUNT_DEFAULT: i64 = 10;

const OUT_OF_RANGE: &str = "ERR count should be greater than or equal to -1";
const UNKNOWN_LOG: &str = "ERR type should be one of the following: slow, large-request, large-reply";

/// The latest slow requests.
#[derive(Debug, Default)]
pub struct SlowLog(Mutex<Ring>);

#[derive(Debug, Default)]
struct Ring {
    next_id: u64,
    resets: u64,
    newest_first: VecDeque<Entry>,
}

#[derive(Debug)]
struct Entry {
    id: u64,
    wall: LogTime,
    measure: u64,
    args: KeptArgs,
    address: Option<SocketAddr>,
    name: Vec<u8>,
    waited_for: WaitedFor,
    shard: Option<ShardName>,
}

#[derive(Clone, Debug)]
pub struct SlowRequest<'a> {
    pub args: Args<'a>,
    /// Microseconds in the slow log, and bytes in the others.
    pub measure: u64,
    /// When it was answered.
    pub wall: LogTime,
    pub address: Option<SocketAddr>,
    pub name: &'a [u8],
    /// What took the time.
    pub waited_for: WaitedFor,
    /// The shard that it was sent to, if any.
    pub shard: Option<ShardName>,
}

impl SlowLog {
    /// Adds a request, and trims the log to `entries_max`.
    pub fn push(&self, request: SlowRequest<'_>, entries_max: usize) {
        let mut ring = self.ring();
        let id = ring.next_id;
        ring.next_id += 1;
        let SlowRequest { args, measure, wall, address, name, waited_for, shard } = request;
        // Behind deep pipelines or distant nodes, every request is slow. So the oldest entry's buffers are reused.
        let is_full = ring.newest_first.len() >= entries_max;
        let oldest = if is_full { ring.newest_first.pop_back() } else { None };
        let (mut kept, mut kept_name) = oldest.map(|entry| (entry.args, entry.name)).unwrap_or_default();
        kept.replace(args);
        name.clone_into(&mut kept_name);
        ring.newest_first.push_front(Entry {
            id,
            wall,
            measure,
            args: kept,
            address,
            name: kept_name,
            waited_for,
            shard,
        });
        ring.newest_first.truncate(entries_max);
    }

    /// A number that changes whenever the log does.
    pub fn version(&self) -> u64 {
        let ring = self.ring();
        ring.next_id + ring.resets
    }

    /// Up to `most` of the newest entries, for load reports.
    pub fn newest(&self, most: usize) -> Vec<SlowReport> {
        self.ring().newest_first.iter().take(most).map(Entry::report).collect()
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.0.lock().expect("no panic while holding the lock")
    }
}

impl Entry {
    /// Resolves the command and key at report time, so that workers need not do it for every entry.
    fn report(&self) -> SlowReport {
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        write_array(&mut bytes, self.args.shown().iter().map(Vec::as_slice));
        let command = command_of(&bytes, &mut spans);
        let key = command.and_then(|(spec, args)| spec.key_positions(args).next().map(|at| key_text(args.get(at))));
        SlowReport {
            at_ms: self.wall.get(),
            took_us: self.measure,
            command: command.map_or("others", |(spec, _)| spec.name).to_owned(),
            key,
            shard: self.shard.clone(),
            client: address_text(self.address),
            waited_for: self.waited_for.words().to_owned(),
        }
    }
}

/// A request's arguments, truncated to the limits.
#[derive(Debug, Default)]
struct KeptArgs {
    /// The start of each kept argument.
    bytes: Vec<u8>,
    /// Their whole lengths.
    lengths: Vec<usize>,
    omitted: usize,
}

impl KeptArgs {
    fn replace(&mut self, args: Args<'_>) {
        let count = if args.len() > ENTRY_ARGS_MAX { ENTRY_ARGS_MAX - 1 } else { args.len() };
        self.bytes.clear();
        self.lengths.clear();
        self.omitted = args.len() - count;
        for arg in args.from(0).take(count) {
            self.bytes.extend_from_slice(&arg[..arg.len().min(ARG_BYTES_MAX)]);
            self.lengths.push(arg.len());
        }
    }

    /// The arguments, with notes on what was cut.
    fn shown(&self) -> Vec<Vec<u8>> {
        let mut shown = Vec::new();
        let mut rest = &self.bytes[..];
        for &length in &self.lengths {
            let (start, after) = rest.split_at(length.min(ARG_BYTES_MAX));
            rest = after;
            shown.push(match length - start.len() {
                0 => start.to_vec(),
                cut => [start, format!("... ({cut} more bytes)").as_bytes()].concat(),
            });
        }
        if self.omitted > 0 {
            shown.push(format!("... ({} more arguments)", self.omitted).into_bytes());
        }
        shown
    }
}

impl Call<'_, '_> {
    pub(super) fn slow_log(&mut self) {
        let count = match (self.spec.own_name(), self.args.len()) {
            ("help", _) => return self.help(super::help::SLOW_LOG),
            (_, 2) => Some(COUNT_DEFAULT),
            (_, 3) => self.entry_count(),
            _ => return self.subcommand_syntax(),
        };
        if let Some(count) = count {
            self.use_log(&self.context.server_state.slow_log, count);
        }
    }

    pub(super) fn command_log(&mut self) {
        let count = match self.spec.own_name() {
            "help" => return self.help(super::help::COMMAND_LOG),
            "get" => self.entry_count(),
            _ => Some(0),
        };
        let Some(count) = count else { return };
        let (state, last) = (self.context.server_state, self.args.len() - 1);
        let logs =
            [("slow", &state.slow_log), ("large-request", &state.large_logs[0]), ("large-reply", &state.large_logs[1])];
        match logs.iter().find(|(name, _)| self.args.is(last, name)) {
            Some((_, log)) => self.use_log(log, count),
            None => self.reply.error(UNKNOWN_LOG),
        }
    }

    /// Parses the count of `GET`. Returns `None` after writing an error reply.
    fn entry_count(&mut self) -> Option<i64> {
        let count = self.integer(2, OUT_OF_RANGE)?;
        if count < -1 {
            self.reply.error(OUT_OF_RANGE);
        }
        (count >= -1).then_some(count)
    }

    /// Runs `LEN`, `RESET`, or `GET` with this count.
    fn use_log(&mut self, log: &SlowLog, count: i64) {
        let mut ring = log.ring();
        match self.spec.own_name() {
            "len" => self.reply.integer(ring.newest_first.len() as i64),
            "reset" => {
                ring.newest_first.clear();
                ring.resets += 1;
                self.reply.ok();
            }
            _ => self.write_entries(&ring, count),
        }
    }

    fn write_entries(&mut self, ring: &Ring, count: i64) {
        let all = ring.newest_first.len();
        let count = usize::try_from(count).unwrap_or(all).min(all);
        self.reply.array(count);
        for entry in ring.newest_first.iter().take(count) {
            self.reply.array(6);
            self.reply.integer(entry.id as i64);
            self.reply.integer((entry.wall.get() / 1000) as i64);
            self.reply.integer(entry.measure as i64);
            let args = entry.args.shown();
            self.reply.array(args.len());
            args.iter().for_each(|arg| self.reply.bulk(arg));
            self.reply.bulk(address_text(entry.address).as_bytes());
            self.reply.bulk(&entry.name);
        }
    }
}
