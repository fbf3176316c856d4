//! The slow log and the logs of large requests and replies: bounded rings that all connections of a process share.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};

use super::stats::server_stats::address_text;
use crate::protocol::command::command_of;
use crate::protocol::reports::measures::{SlowReport, key_text};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, write_array};
use crate::topology::config::DEFAULT_USER;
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
    measure: u64,
    args: KeptArgs,
    address: Option<SocketAddr>,
    name: Vec<u8>,
    user: String,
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
    pub user: &'a str,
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
        let SlowRequest { args, measure, wall, address, name, user, waited_for, shard } = request;
        // Behind deep pipelines or distant nodes, every request is slow. So the oldest entry's buffers are reused.
        let is_full = ring.newest_first.len() >= entries_max;
        let oldest = if is_full { ring.newest_first.pop_back() } else { None };
        let (mut kept, mut kept_name, mut kept_user) = oldest.map(|it| (it.args, it.name, it.user)).unwrap_or_default();
        user.clone_into(&mut kept_user);
        kept.replace(args);
        name.clone_into(&mut kept_name);
        ring.newest_first.push_front(Entry {
            id,
            wall,
            measure,
            args: kept,
            address,
            name: kept_name,
            user: kept_user,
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

    pub fn count(&self) -> usize {
        self.ring().newest_first.len()
    }

    pub fn reset(&self) {
        let mut ring = self.ring();
        ring.newest_first.clear();
        ring.resets += 1;
    }

    /// Writes up to `most` of the newest entries, as `SLOWLOG GET` shows them.
    pub fn write_newest(&self, most: usize, reply: &mut ReplyWriter<'_>) {
        let ring = self.ring();
        let count = most.min(ring.newest_first.len());
        reply.array(count);
        for entry in ring.newest_first.iter().take(count) {
            reply.array(6);
            reply.integer(entry.id as i64);
            reply.integer((entry.wall.get() / 1000) as i64);
            reply.integer(entry.measure as i64);
            let args = entry.args.shown();
            reply.array(args.len());
            args.iter().for_each(|arg| reply.bulk(arg));
            reply.bulk(address_text(entry.address).as_bytes());
            match entry.named_user().filter(|_| entry.name.is_empty()) {
                Some(user) => reply.bulk(format!("user={user}").as_bytes()),
                None => reply.bulk(&entry.name),
            }
        }
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.0.lock().expect("no panic while holding the lock")
    }
}

impl Entry {
    fn named_user(&self) -> Option<&str> {
        Some(self.user.as_str()).filter(|user| *user != DEFAULT_USER)
    }

    /// Resolves the command and key at report time, so that workers need not do it for every entry.
    fn report(&self) -> SlowReport {
        let (command, key) = self.args.subject.clone().unwrap_or_else(|| {
            let mut bytes = Vec::new();
            write_array(&mut bytes, self.args.shown().iter().map(Vec::as_slice));
            subject_of(&bytes)
        });
        SlowReport {
            at_ms: self.wall.get(),
            took_us: self.measure,
            command: command.to_owned(),
            key,
            shard: self.shard.clone(),
            client: address_text(self.address),
            user: self.named_user().map(str::to_owned),
            waited_for: self.waited_for.words().to_owned(),
        }
    }
}

/// The name of a request's command, and its first key.
fn subject_of(request: &[u8]) -> (&'static str, Option<String>) {
    let mut spans = Vec::new();
    let Some((spec, args)) = command_of(request, &mut spans) else { return ("others", None) };
    (spec.name, spec.key_positions(args).next().map(|at| key_text(args.get(at))))
}

/// A request's arguments, truncated to the limits.
#[derive(Debug, Default)]
struct KeptArgs {
    /// The start of each kept argument.
    bytes: Vec<u8>,
    /// Their whole lengths.
    lengths: Vec<usize>,
    omitted: usize,
    /// The command and its first key, if arguments were omitted. The others no longer form a valid request then.
    subject: Option<(&'static str, Option<String>)>,
}

impl KeptArgs {
    fn replace(&mut self, args: Args<'_>) {
        let count = if args.len() > ENTRY_ARGS_MAX { ENTRY_ARGS_MAX - 1 } else { args.len() };
        self.bytes.clear();
        self.lengths.clear();
        self.omitted = args.len() - count;
        self.subject = (self.omitted > 0).then(|| subject_of(args.bytes()));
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

/// What a slow request waited for, as far as its proxy can tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WaitedFor {
    /// Its shard had no leader, or the request went to the wrong one.
    Leader,
    /// Its node stopped responding, or the connection broke.
    SilentNode,
    /// A replica that was not caught up refused it.
    LaggingReplica,
    /// Its slot went to another shard.
    MovingSlot,
    /// The connection to its node was full.
    FullLink,
    /// Its shard was overloaded and refused it.
    BusyShard,
    /// It was a cross-shard transaction.
    Locks,
    /// It is large, or its reply is.
    LargeValue,
    /// It calls a script.
    Script,
    /// It writes, and nothing else is known.
    Log,
    /// It reads, and nothing else is known.
    Node,
    /// It had to wait for its client's earlier requests.
    EarlierRequests,
    /// Its user's rate limit delayed it.
    Rate,
    /// `CLIENT PAUSE`.
    Pause,
    /// Its slot's owner, the users, or other information from the nodes was not known yet.
    News,
    /// It needed no shard.
    #[default]
    Proxy,
}

impl WaitedFor {
    /// The words that follow "it waited for".
    pub const fn words(self) -> &'static str {
        match self {
            Self::Leader => "a leader",
            Self::SilentNode => "a node that did not answer",
            Self::LaggingReplica => "a replica that was behind",
            Self::MovingSlot => "a slot that was moving",
            Self::FullLink => "room on the connection to a node",
            Self::BusyShard => "a shard that was too busy",
            Self::Locks => "the locks and logs of several shards",
            Self::LargeValue => "a large value",
            Self::Script => "its script and its shard",
            Self::Log => "its shard's log and disks",
            Self::Node => "a busy node",
            Self::EarlierRequests => "earlier requests of its client",
            Self::Rate => "its user's rate",
            Self::Pause => "the end of CLIENT PAUSE",
            Self::News => "news from the nodes",
            Self::Proxy => "the proxy itself",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::parse_array;

    #[test]
    fn a_request_with_omitted_arguments_is_reported_with_its_command_and_first_key() {
        for (start, count, command) in [("MSET", 32, "mset"), ("MSET", 2, "mset"), ("ZUNION 50", 50, "zunion")] {
            let words =
                Vec::from_iter(start.split(' ').map(str::to_owned).chain((0..count).map(|at| format!("k{at}"))));
            let (mut bytes, mut spans, log) = (Vec::new(), Vec::new(), SlowLog::default());
            write_array(&mut bytes, words.iter().map(String::as_bytes));
            parse_array(&bytes, &mut spans).unwrap();
            let (args, waited_for) = (Args::new(&bytes, &spans), WaitedFor::Log);
            log.push(
                SlowRequest {
                    args,
                    measure: 1,
                    wall: LogTime(1),
                    address: None,
                    name: b"",
                    user: "shop",
                    waited_for,
                    shard: None,
                },
                1,
            );
            let report = log.newest(1).remove(0);
            assert_eq!((&*report.command, report.key.as_deref()), (command, Some("k0")));
            assert_eq!(report.user.as_deref(), Some("shop"));
        }
    }
}
