//! Searches whole keyspaces, as a proxy would. `generator` draws histories, and `model` judges them independently.

mod extensions;
mod generator;
mod model;
mod neighbours;
mod replies;
mod work;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{BuildLimits, GraphThresholds};
use crate::keyspace::{Entry, Garbage, Keyspace, ReadAt};
use crate::protocol::command::lookup;
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{array, bulk};
use crate::protocol::resp::request::{Args, parse_array, request_of, split_words};
use crate::protocol::search::{
    Allowance, Definition, Envelope, IndexCounts, IndexList, Output, Plan, SearchResult, Statistics, Task, merge_hits,
    merge_rows, write_info,
};
use crate::protocol::wire::Wire;
use crate::topology::{Level, Selection};

const UNLIMITED: BuildLimits = BuildLimits {
    batch_bytes: 1 << 20,
    room_bytes: u64::MAX,
    work_bytes: usize::MAX,
    copied_bytes: 32 << 20,
    graphs: GraphThresholds::DEFAULT,
};

/// Splits a line as `redis-cli` does.
fn with_words<R>(line: &str, with: impl FnOnce(&[&[u8]]) -> R) -> R {
    with(&Vec::from_iter(split_words(line.as_bytes()).expect(line).iter().map(Vec::as_slice)))
}

/// A vector as one word of a line.
fn blob(elements: &[f32]) -> String {
    format!("\"{}\"", Vec::from_iter(elements.iter().flat_map(|it| it.to_le_bytes())).escape_ascii())
}

fn shown(reply: &[u8]) -> String {
    match array(reply) {
        Some(items) => format!("[{}]", Vec::from_iter(items.into_iter().map(shown)).join(" ")),
        None if reply.is_empty() => "no reply".to_owned(),
        None => String::from_utf8_lossy(bulk(reply).unwrap_or(reply[1..].trim_ascii())).into_owned(),
    }
}

fn log(keyspace: &mut Keyspace, request: &[u8]) -> Vec<u8> {
    let entry = Entry::Write {
        time: keyspace.log_time(),
        seed: 0,
        resp3: false,
        identity: None,
        seen: keyspace.ownership(),
        selection: Selection::DEFAULT,
        request,
    };
    let mut reply = Vec::new();
    keyspace.apply(&entry, &mut reply).unwrap();
    reply
}

fn write(keyspace: &mut Keyspace, line: &str) -> String {
    shown(&log(keyspace, &with_words(line, request_of)))
}

fn list_of(keyspace: &Keyspace) -> IndexList {
    IndexList::decode(&keyspace.index_list(0).unwrap()).unwrap()
}

/// Applies a change that was decided by this list.
fn change_by(list: &IndexList, keyspace: &mut Keyspace, line: &str) -> String {
    with_words(line, |words| match list.decide(lookup(words[0]).unwrap().id, words[1], &words[2..], keyspace.level()) {
        Ok(intent) => shown(&log(keyspace, &request_of(&[words, &[&intent.change.encoded()]].concat()))),
        Err(error) => error,
    })
}

fn change(keyspace: &mut Keyspace, line: &str) -> String {
    change_by(&list_of(keyspace), keyspace, line)
}

/// Creates the index `i`.
fn create(keyspace: &mut Keyspace, arguments: &str) -> Arc<Definition> {
    assert_eq!(change(keyspace, &format!("FT.CREATE i {arguments}")), "OK");
    Arc::clone(list_of(keyspace).resolve(b"i").unwrap().1)
}

fn keep(keyspace: &mut Keyspace, definitions: &[Arc<Definition>]) {
    keyspace.keep_indexes(&definitions.into(), &mut Garbage::default());
}

fn build_all(keyspace: &mut Keyspace, limits: BuildLimits) {
    keyspace.indexes_mut().tick(|| limits.room_bytes);
    while let Some(build) = keyspace.start_build(limits) {
        keyspace.indexes_mut().publish(build.run(), &mut Garbage::default()).unwrap();
    }
}

fn link_all(keyspace: &mut Keyspace) {
    while let Some(job) = keyspace.indexes_mut().start_links() {
        keyspace.indexes_mut().finish_links(job.run(|| ()), &mut Garbage::default()).unwrap();
    }
}

/// Who answers a search: each shard once for each round.
struct Searcher<'a> {
    shards: &'a [Keyspace],
    rounds: Vec<SlotRuns>,
    definition: &'a Definition,
    forks: bool,
}

impl<'a> Searcher<'a> {
    fn of(keyspace: &'a Keyspace, definition: &'a Definition) -> Self {
        Self { shards: std::slice::from_ref(keyspace), rounds: vec![SlotRuns::all()], definition, forks: false }
    }

    fn parts<R>(
        &self,
        words: &[&[u8]],
        task: Task<'_>,
        merge: impl FnOnce(&[&[u8]]) -> SearchResult<R>,
    ) -> SearchResult<R> {
        let request =
            request_of(&[words, &[&Envelope { task, definition: self.definition.canonical() }.encoded()]].concat());
        let mut spans = Vec::new();
        parse_array(&request, &mut spans).unwrap();
        let args = Args::new(&request, &spans);
        let mut parts = Vec::new();
        for shard in self.shards {
            let shard = if self.forks { &shard.fork_for_read(args, Selection::DEFAULT) } else { shard };
            for slots in &self.rounds {
                let mut out = Vec::new();
                shard.read_covering(
                    &crate::keyspace::slots_to_read(shard, slots, false),
                    args,
                    ReadAt::new(shard.log_time(), Selection::DEFAULT),
                    &mut out,
                );
                let (_, reply) = coverage::split(&out).unwrap();
                parts.push(bulk(reply).ok_or_else(|| shown(reply))?.to_vec());
            }
        }
        merge(&Vec::from_iter(parts.iter().map(Vec::as_slice)))
    }

    fn info(&self) -> String {
        let describe = |parts: &[&[u8]]| {
            let (counts, health) = IndexCounts::sum(parts)?;
            let mut out = Vec::new();
            write_info(b"i", self.definition, counts, health, &mut ReplyWriter::new(&mut out, false));
            Ok(shown(&out))
        };
        self.parts(&[b"FT.INFO", b"i"], Task::Health, describe).unwrap()
    }

    fn tags(&self, field: u32) -> BTreeSet<Vec<u8>> {
        let unite = |parts: &[&[u8]]| Ok(parts.iter().flat_map(|part| <&[u8]>::all_in(part)).map(Vec::from).collect());
        self.parts(&[b"FT.TAGVALS", b"i", b"field"], Task::Tags { field }, unite).unwrap()
    }

    fn ask(&self, line: &str) -> String {
        let mut out = Vec::new();
        let done = with_words(line, |words| {
            let plan = Plan::of_command(words[0], &words[2..], self.definition)?;
            let statistics = if plan.needs_scores {
                self.parts(words, Task::Statistics { level: Level::NEWEST }, Statistics::sum)?.encoded()
            } else {
                Vec::new()
            };
            let allowance = &mut Allowance::new(usize::MAX);
            let reply = &mut ReplyWriter::new(&mut out, false);
            self.parts(words, Task::Results { level: Level::NEWEST, statistics: &statistics }, |parts| {
                match &plan.output {
                    Output::Hits(page) => merge_hits(&plan, page, parts, allowance, reply),
                    Output::Rows(aggregation) => merge_rows(&plan, aggregation, parts, allowance)
                        .map(|mut rows| rows.write_next(usize::MAX, reply)),
                }
            })
        });
        done.err().unwrap_or_else(|| shown(&out))
    }
}
