//! The steps of one search command, without I/O: it takes the replies to its last step, and returns the next.
//!
//! Invariant: a reply rests on a definition that was current at some time during the command. Either the shard that
//! stores the list has compared it, or the command has looked it up.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::room::MergeRoom;
use crate::keyspace::check_paths;
use crate::net::Moment;
use crate::protocol::access::{Denial, Rights};
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{bulk, is_error};
use crate::protocol::resp::request::{Args, request_of};
use crate::protocol::search::{
    Allowance, Change, CursorOptions, Definition, Envelope, FieldType, IndexCounts, IndexList, Output, Plan,
    ResultRows, SearchResult, Statistics, Task, errors, merge_hits, merge_rows, write_info,
};
use crate::protocol::wire::Wire;
use crate::proxy::process::IndexCache;
use crate::topology::Level;

/// How often a command may find that its index has changed again.
const LOOKUPS_MAX: u32 = 16;

pub enum Step {
    /// Send a request to the shard that stores the list.
    Registry(Vec<u8>),
    /// Send a request to the owners of these slots.
    Cover(SlotRuns, Vec<u8>),
    /// Send this `UNLINK`.
    Unlink(Vec<u8>),
    End(Outcome),
}

pub enum Outcome {
    Reply(Vec<u8>),
    OpenCursor(ResultRows, CursorOptions, Arc<Definition>),
    Deny(Denial),
}

/// What the last step was for.
#[derive(Debug)]
enum Stage {
    Lookup,
    Change,
    Statistics(Box<Plan>),
    Results(Box<Plan>),
    Counts,
    Tags,
    /// `DD` alternates between these two, and then makes its change.
    Listing(Change),
    Unlinking(Change, SlotRuns),
}

pub struct Context<'a> {
    pub spec: &'static CommandSpec,
    pub args: Args<'a>,
    /// The cluster's feature level.
    pub level: Level,
    pub now: Moment,
    pub resp3: bool,
    pub rights: Option<&'a Rights>,
    pub cache: &'a IndexCache,
    pub room: MergeRoom<'a>,
}

impl Context<'_> {
    pub fn denial(&self, definitions: &[Arc<Definition>]) -> Option<Denial> {
        let prefixes = definitions.iter().flat_map(|definition| &definition.prefixes).map(Vec::as_slice);
        self.rights?.check_index(self.spec, self.args, &Vec::from_iter(prefixes)).err()
    }

    /// The client's request, with one more argument.
    fn request_with(&self, last: &[u8]) -> Vec<u8> {
        request_of(&Vec::from_iter(self.args.from(0).chain([last])))
    }

    fn reply(&self, write: impl FnOnce(&mut ReplyWriter<'_>) -> SearchResult) -> Step {
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, self.resp3);
        if let Err(error) = write(&mut reply) {
            reply.error(&error);
        }
        Step::End(Outcome::Reply(out))
    }

    fn reply_with_set<'n>(&self, names: impl ExactSizeIterator<Item = &'n [u8]>) -> Step {
        self.reply(|reply| {
            reply.set(names.len());
            names.for_each(|name| reply.bulk(name));
            Ok(())
        })
    }
}

#[derive(Debug)]
pub struct Run {
    list: Arc<IndexList>,
    began: Moment,
    lookups: u32,
    /// Whether `DD` has deleted documents. It must not then continue with another index of the same name.
    has_deleted: bool,
    stage: Stage,
}

impl Run {
    pub fn start(cx: &Context<'_>) -> (Self, Step) {
        let mut run =
            Self { list: cx.cache.list(), began: cx.now, lookups: 0, has_deleted: false, stage: Stage::Lookup };
        let may_use_cache = !cx.spec.is_write() && cx.spec.id != CommandId::FtList;
        let step = match may_use_cache.then(|| run.begin_read(cx)) {
            Some(Ok(step @ Step::Cover(..))) => step,
            _ => run.look_up(),
        };
        (run, step)
    }

    /// After a lookup, reads are `strong`. A replica that lags might otherwise dispute the definition again.
    pub const fn needs_strong_reads(&self) -> bool {
        self.lookups > 0
    }

    /// Whether its last step fetches the hits, rows or tags.
    pub const fn fetches_result(&self) -> bool {
        matches!(self.stage, Stage::Results(_) | Stage::Tags)
    }

    pub fn advance(&mut self, replies: &[&[u8]], cx: &Context<'_>) -> Step {
        let mut failures = replies.iter().filter(|reply| is_error(reply));
        if self.lookups < LOOKUPS_MAX
            && !self.has_deleted
            && failures.clone().any(|reply| reply[1..].starts_with(errors::OUTDATED.as_bytes()))
        {
            return self.look_up();
        }
        if matches!(self.stage, Stage::Change) {
            cx.cache.poll_soon();
        }
        if let Some(error) = failures.next() {
            return Step::End(Outcome::Reply(error.to_vec()));
        }
        let parts = Vec::from_iter(replies.iter().filter_map(|reply| bulk(reply)));
        self.continue_with(&parts, cx).unwrap_or_else(|error| cx.reply(|_| Err(error)))
    }

    fn look_up(&mut self) -> Step {
        self.lookups += 1;
        self.stage = Stage::Lookup;
        Step::Registry(request_of(&[b"FT._LIST", &self.list.digest().encoded()]))
    }

    fn continue_with(&mut self, parts: &[&[u8]], cx: &Context<'_>) -> SearchResult<Step> {
        match std::mem::replace(&mut self.stage, Stage::Lookup) {
            Stage::Lookup => {
                if let [encoded] = parts {
                    let list = Arc::new(IndexList::decode(encoded)?);
                    cx.cache.replace(self.list.digest(), &list);
                    self.list = list;
                }
                match cx.spec.id {
                    CommandId::FtList => Ok(cx.reply_with_set(self.list.indexes().map(|(name, _)| name))),
                    _ if cx.spec.is_write() => self.begin_change(cx),
                    _ => self.begin_read(cx),
                }
            }
            Stage::Change => Ok(Step::End(Outcome::Reply(b"+OK\r\n".to_vec()))),
            Stage::Statistics(plan) => {
                let statistics = Statistics::sum(parts)?.encoded();
                let task = Task::Results { level: cx.level, statistics: &statistics };
                self.ask(Stage::Results(plan), task, SlotRuns::all(), cx)
            }
            Stage::Results(plan) => cx.room.run(|allowance| self.merge(&plan, parts, cx, allowance)),
            Stage::Counts => {
                let (name, definition) = self.list.resolve(cx.args.get(1))?;
                Ok(cx.reply(|reply| {
                    IndexCounts::sum(parts).map(|(counts, health)| write_info(name, definition, counts, health, reply))
                }))
            }
            Stage::Tags => {
                let tags = || parts.iter().flat_map(|part| <&[u8]>::all_in(part));
                cx.room.run(|allowance| {
                    allowance.add(tags().map(|tag| 3 * size_of::<&[u8]>() + tag.len()).sum())?;
                    Ok(cx.reply_with_set(BTreeSet::from_iter(tags()).into_iter()))
                })
            }
            Stage::Listing(change) => self.unlink(change, parts, cx),
            Stage::Unlinking(change, left) => self.delete_and_change(change, left, cx),
        }
    }

    fn ask(&mut self, stage: Stage, task: Task<'_>, slots: SlotRuns, cx: &Context<'_>) -> SearchResult<Step> {
        self.stage = stage;
        let definition = self.list.resolve(cx.args.get(1))?.1.canonical();
        Ok(Step::Cover(slots, cx.request_with(&Envelope { task, definition }.encoded())))
    }

    fn begin_read(&mut self, cx: &Context<'_>) -> SearchResult<Step> {
        let (_, definition) = self.list.resolve(cx.args.get(1))?;
        if let Some(denial) = cx.denial(std::slice::from_ref(definition)) {
            return Ok(Step::End(Outcome::Deny(denial)));
        }
        let (stage, task) = match (cx.spec.id, &Vec::from_iter(cx.args.from(2))[..]) {
            (CommandId::FtSearch | CommandId::FtAggregate | CommandId::FtHybrid, words) => {
                let plan = Box::new(Plan::of_command(cx.args.name(), words, definition)?);
                if plan.needs_scores {
                    (Stage::Statistics(plan), Task::Statistics { level: cx.level })
                } else {
                    (Stage::Results(plan), Task::Results { level: cx.level, statistics: &[] })
                }
            }
            (CommandId::FtInfo, []) => (Stage::Counts, Task::Health),
            (CommandId::FtTagVals, [name]) => {
                let field = definition
                    .number_of(name)
                    .filter(|field| matches!(definition.fields[*field].kind, FieldType::Tag { .. }));
                (
                    Stage::Tags,
                    Task::Tags {
                        field: field.ok_or_else(|| errors::bad_argument("FT.TAGVALS", "a TAG field"))? as u32,
                    },
                )
            }
            _ => return Err(crate::protocol::errors::wrong_arity(cx.spec.name)),
        };
        self.ask(stage, task, SlotRuns::all(), cx)
    }

    fn merge(&self, plan: &Plan, parts: &[&[u8]], cx: &Context<'_>, allowance: &mut Allowance) -> SearchResult<Step> {
        let aggregation = match &plan.output {
            Output::Hits(page) => return Ok(cx.reply(|reply| merge_hits(plan, page, parts, allowance, reply))),
            Output::Rows(aggregation) => aggregation,
        };
        let mut rows = merge_rows(plan, aggregation, parts, allowance)?;
        Ok(match aggregation.cursor {
            Some(options) => {
                Step::End(Outcome::OpenCursor(rows, options, Arc::clone(self.list.resolve(cx.args.get(1))?.1)))
            }
            None => cx.reply(|reply| {
                match plan.fusion {
                    Some(_) => rows.write_fused(cx.now.since(self.began), reply),
                    None => rows.write_next(usize::MAX, reply),
                }
                Ok(())
            }),
        })
    }

    fn begin_change(&mut self, cx: &Context<'_>) -> SearchResult<Step> {
        // An error from `decide` may reveal the index's fields.
        if let Ok((_, existing)) = self.list.resolve(cx.args.get(1))
            && let Some(denial) = cx.denial(std::slice::from_ref(existing))
        {
            return Ok(Step::End(Outcome::Deny(denial)));
        }
        let intent = self.list.decide(cx.spec.id, cx.args.get(1), &Vec::from_iter(cx.args.from(2)), cx.level)?;
        if let Some(denial) = cx.denial(&intent.definitions) {
            return Ok(Step::End(Outcome::Deny(denial)));
        }
        intent.definitions.iter().try_for_each(|definition| check_paths(definition))?;
        self.delete_and_change(
            intent.change,
            if intent.deletes_documents { SlotRuns::all() } else { SlotRuns::default() },
            cx,
        )
    }

    /// Makes a change once the documents in the slots that are `left` are deleted.
    fn delete_and_change(&mut self, change: Change, left: SlotRuns, cx: &Context<'_>) -> SearchResult<Step> {
        if !left.is_empty() {
            return self.ask(Stage::Listing(change), Task::Keys, left, cx);
        }
        self.stage = Stage::Change;
        Ok(Step::Registry(cx.request_with(&change.encoded())))
    }

    fn unlink(&mut self, change: Change, parts: &[&[u8]], cx: &Context<'_>) -> SearchResult<Step> {
        let mut finished = SlotRuns::all();
        let mut words = vec![&b"UNLINK"[..]];
        for part in parts {
            let (left, keys) = coverage::split(part).map_err(|_| errors::MALFORMED)?;
            finished = finished.without(&left);
            words.extend(<&[u8]>::all_in(keys));
        }
        let left = SlotRuns::all().without(&finished);
        if words.len() == 1 {
            return self.delete_and_change(change, left, cx);
        }
        self.stage = Stage::Unlinking(change, left);
        self.has_deleted = true;
        Ok(Step::Unlink(request_of(&words)))
    }
}
