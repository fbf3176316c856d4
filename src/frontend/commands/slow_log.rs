//! The slow log: a bounded ring of recent slow requests, shared by all connections of a process.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};

use super::Call;
use crate::frontend::routing::route::command_of;
use crate::frontend::stats::load::slow::WaitedFor;
use crate::protocol::reports::measures::{SlowReport, key_text};
use crate::protocol::resp::request::{Args, write_array};
use crate::topology::{LogTime, ShardName};

/// Arguments of a slow request that are kept; the last says how many more there were.
const ENTRY_ARGS_MAX: usize = 32;
/// Bytes of an argument that are kept.
const ARG_BYTES_MAX: usize = 128;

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
    microseconds: u64,
    args: Vec<Vec<u8>>,
    address: String,
    name: Vec<u8>,
    waited_for: WaitedFor,
    shard: Option<ShardName>,
}

#[derive(Clone, Debug)]
pub struct SlowRequest<'a> {
    pub args: Args<'a>,
    pub microseconds: u64,
    /// When it was answered.
    pub wall: LogTime,
    pub address: &'a str,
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
        let SlowRequest { args, microseconds, wall, address, name, waited_for, shard } = request;
        ring.newest_first.push_front(Entry {
            id,
            wall,
            microseconds,
            args: kept_args(args),
            address: address.to_owned(),
            name: name.to_vec(),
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
        write_array(&mut bytes, self.args.iter().map(Vec::as_slice));
        let command = command_of(&bytes, &mut spans);
        let key = command.and_then(|(spec, args)| spec.key_positions(args).next().map(|at| key_text(args.get(at))));
        SlowReport {
            at_ms: self.wall.get(),
            took_us: self.microseconds,
            command: command.map_or("others", |(spec, _)| spec.name).to_owned(),
            key,
            shard: self.shard.clone(),
            client: self.address.clone(),
            waited_for: self.waited_for.words().to_owned(),
        }
    }
}

/// A request's arguments, truncated to the limits.
fn kept_args(args: Args<'_>) -> Vec<Vec<u8>> {
    let whole = if args.len() > ENTRY_ARGS_MAX { ENTRY_ARGS_MAX - 1 } else { args.len() };
    let mut kept: Vec<Vec<u8>> = args.from(0).take(whole).map(kept_arg).collect();
    if whole < args.len() {
        kept.push(format!("... ({} more arguments)", args.len() - whole).into_bytes());
    }
    kept
}

fn kept_arg(arg: &[u8]) -> Vec<u8> {
    match arg.split_at_checked(ARG_BYTES_MAX) {
        Some((start, rest @ [_, ..])) => [start, format!("... ({} more bytes)", rest.len()).as_bytes()].concat(),
        _ => arg.to_vec(),
    }
}

impl Call<'_, '_> {
    pub(super) fn slow_log(&mut self) {
        match self.spec.own_name() {
            "get" => self.slow_log_get(),
            "len" => {
                let length = self.context.server_state.slow_log.ring().newest_first.len();
                self.reply.integer(length as i64);
            }
            "reset" => {
                let mut ring = self.context.server_state.slow_log.ring();
                ring.newest_first.clear();
                ring.resets += 1;
                self.reply.ok();
            }
            "help" => self.help(super::help::SLOW_LOG),
            _ => self.subcommand_syntax(),
        }
    }

    fn slow_log_get(&mut self) {
        const COUNT_DEFAULT: i64 = 10;
        const OUT_OF_RANGE: &str = "ERR count should be greater than or equal to -1";
        let count = match self.args.len() {
            2 => COUNT_DEFAULT,
            3 => match self.integer(2, OUT_OF_RANGE) {
                Some(count @ -1..) => count,
                Some(_) => return self.reply.error(OUT_OF_RANGE),
                None => return,
            },
            _ => return self.subcommand_syntax(),
        };
        let ring = self.context.server_state.slow_log.ring();
        let all = ring.newest_first.len();
        let count = usize::try_from(count).unwrap_or(all).min(all);
        self.reply.array(count);
        for entry in ring.newest_first.iter().take(count) {
            self.reply.array(6);
            self.reply.integer(entry.id as i64);
            self.reply.integer((entry.wall.get() / 1000) as i64);
            self.reply.integer(entry.microseconds as i64);
            self.reply.array(entry.args.len());
            entry.args.iter().for_each(|arg| self.reply.bulk(arg));
            self.reply.bulk(entry.address.as_bytes());
            self.reply.bulk(&entry.name);
        }
    }
}
