//! The `FT.` commands (docs/internals/search.md). A [`Run`] decides on each step, which is sent as parts of the client's
//! request. So retries, slot moves and deadlines work as for any request, and each step has a deadline of its own.
//!
//! Invariant: a search starts after its client's earlier writes are answered, and its later writes wait for it (R17). A
//! change of an index runs alone.

mod polling;
pub mod room;
mod run;

use self::run::{Context, Outcome, Run, Step};
use crate::protocol::command::{CommandId, CommandSpec, Merge, Route, by_id, command_of};
use crate::protocol::errors::{NO_OWNER, not_covered, wrong_arity};
use crate::protocol::internal::coverage;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::{Args, Span, request_of};
use crate::protocol::script::registry_slot;
use crate::protocol::search::{RESULT_BYTES_MAX, SearchResult, errors};
use crate::proxy::clients::{Answer, Deadline, RequestKey};
use crate::proxy::forward::{AllKeys, PendingKind, RaftShards};
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{ClientId, Cursor, Mark};
use crate::proxy::routing::{Acceptance, FanOut, Scatter, ShardMap, SplitPlan, Supported};
use crate::topology::Database;

/// More than the longest query with the longest options. A request is copied for each shard.
const REQUEST_BYTES_MAX: usize = 4 << 20;

impl Frontend<RaftShards> {
    pub(crate) fn handle_search(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        if !self.backend.routing.has_slot_map() {
            return self.refuse_without_owner(id);
        }
        if let Err(error) = self.check_search(id, spec, args) {
            return self.reject(id, &error);
        }
        if (spec.is_write() || self.clients[id].is_writing(&self.requests)) && self.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        if self.has_misplaced(id) {
            return self.clients.postpone(id);
        }
        let request_bytes = match self.admit_search(id, args) {
            Ok(bytes) => bytes,
            Err(acceptance) => return acceptance,
        };
        let parent = self.allocate_parent(id, spec, args.bytes().len(), Scatter::new(Merge::Sum, spec.is_write()));
        self.backend.searches.add(parent, request_bytes);
        self.publish_search_bytes();
        self.requests[parent].fill(args.bytes(), None);
        if spec.is_write() {
            self.await_answer(parent);
        } else {
            self.clients[id].mark_unproven(parent);
        }
        let cx = self.search_context(parent, spec, args);
        if spec.id == CommandId::FtCursor {
            let mut out = Vec::new();
            let mut reply = ReplyWriter::new(&mut out, cx.resp3);
            if let Err(error) = self.use_cursor(id, &cx, &mut reply) {
                reply.error(&error);
            }
            self.finish_search(parent, Outcome::Reply(out));
        } else {
            let (run, step) = Run::start(&cx);
            self.run_step(parent, run, step);
        }
        Acceptance::Accepted
    }

    pub(crate) fn tick_searches(&mut self) {
        self.poll_indexes();
        self.publish_search_bytes();
        let cursors = &self.env.server_state().cursors;
        cursors.expire(self.env.now());
        let cursor_bytes = cursors.bytes() / self.env.settings().workers.max(1);
        self.env.stats().search_bytes.set((self.backend.searches.part_bytes() + cursor_bytes) as u64);
    }

    fn check_search(&self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> SearchResult {
        errors::check_limit(args.bytes().len(), REQUEST_BYTES_MAX, "bytes in a request")?;
        let database = self.selection(id).database;
        match spec.id {
            _ if database.number() != 0 => Err(errors::OTHER_DATABASE.into()),
            CommandId::FtList if args.len() > 1 => Err(wrong_arity(spec.name)),
            CommandId::FtList => Ok(()),
            CommandId::FtDropIndex if args.from(2).all(<[u8]>::is_empty) => Ok(()),
            _ if database.is_whole() => Err(errors::NEEDS_SPREAD.into()),
            _ if self.backend.catalog.as_ref().is_some_and(|it| it.memory.config.has_disk()) => {
                Err(errors::NEEDS_MEMORY.into())
            }
            _ => Ok(()),
        }
    }

    fn search_context<'a>(&'a self, parent: RequestKey, spec: &'static CommandSpec, args: Args<'a>) -> Context<'a> {
        let request = &self.requests[parent];
        let rights = self.clients[request.client].session.seat().map(|seat| &seat.user.rights);
        let room = self.merge_room();
        let level = self.backend.level();
        Context {
            spec,
            args,
            level,
            now: self.env.now(),
            resp3: request.resp3,
            rights,
            cache: &self.env.server_state().indexes,
            room,
        }
    }

    fn search_command<'a>(&'a self, parent: RequestKey, spans: &'a mut Vec<Span>) -> (&'static CommandSpec, Args<'a>) {
        command_of(self.requests[parent].body(), spans).expect("the request was accepted")
    }

    /// Called when the parts of a step are answered. `left` is the number of slots that they have failed to cover.
    pub(crate) fn continue_search(&mut self, parent: RequestKey, mut run: Run, left: usize) {
        let parts = std::mem::take(&mut self.requests[parent].scatter_mut().parts);
        self.requests[parent].backend.all_keys = None;
        let answered =
            parts.iter().map(|part| &self.requests[*part]).filter(|part| !part.backend.probe || is_error(part.body()));
        let incomplete = (left > 0).then(|| format!("-{}\r\n", not_covered(false, left)));
        let replies = Vec::from_iter(answered.map(|part| part.body()).chain(incomplete.as_ref().map(String::as_bytes)));
        let mut spans = Vec::new();
        let (spec, args) = self.search_command(parent, &mut spans);
        let step = run.advance(&replies, &self.search_context(parent, spec, args));
        parts.into_iter().for_each(|part| self.requests.free(part));
        if spec.is_write() {
            self.poll_indexes();
        }
        self.run_step(parent, run, step);
    }

    fn run_step(&mut self, parent: RequestKey, run: Run, step: Step) {
        let is_strong = run.needs_strong_reads();
        self.backend.searches.begin_step(parent, run);
        let deadline = Deadline::after(self.env.now(), self.env.settings().limits.request_deadline);
        let enqueued = match step {
            Step::End(outcome) => return self.finish_search(parent, outcome),
            Step::Cover(slots, request) => {
                // The parts only read, even those of `DD`.
                let spec = by_id(CommandId::FtSearch).expect("it is a command");
                self.requests[parent].backend.all_keys =
                    Some(Box::new(AllKeys::of_slots(spec, request, deadline, slots, is_strong)));
                self.backend.routing.has_slot_map().then(|| self.enqueue_round(parent))
            }
            Step::Registry(request) => self.ask_registry(parent, &request, deadline),
            Step::Unlink(request) => self.unlink_documents(parent, &request, deadline),
        };
        if enqueued.is_none() {
            self.finish_search(parent, Outcome::Reply(format!("-{NO_OWNER}\r\n").into()));
        }
    }

    fn ask_registry(&mut self, parent: RequestKey, request: &[u8], deadline: Deadline) -> Option<()> {
        let (spec, _) = command_of(request, &mut Vec::new())?;
        self.scatter(parent, spec, vec![self.backend.locate_slot(registry_slot())?], |_, part| {
            part.deadline = deadline;
            part.require_level(ReadLevel::Strong);
            part.fill(request, None);
        });
        Some(())
    }

    fn unlink_documents(&mut self, parent: RequestKey, request: &[u8], deadline: Deadline) -> Option<()> {
        let mut spans = Vec::new();
        let (spec, args) = command_of(request, &mut spans)?;
        let plan = SplitPlan::new(spec, args, Database::FIRST, |slot| self.backend.owner(slot))?;
        self.scatter(parent, spec, plan.parts.clone(), |number, part| {
            part.deadline = deadline;
            Supported.fill_part(part, args, &plan, number, Merge::Sum);
        });
        Some(())
    }

    fn finish_search(&mut self, parent: RequestKey, outcome: Outcome) {
        if self.backend.searches.remove(parent) {
            self.publish_search_bytes();
            self.clients.wake_postponed();
        }
        let id = self.requests[parent].client;
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, self.requests[parent].resp3);
        match outcome {
            Outcome::Reply(bytes) => out = bytes,
            Outcome::Deny(denial) => {
                let mut spans = Vec::new();
                let (spec, args) = self.search_command(parent, &mut spans);
                reply.error(&self.record_denial(id, spec, args, Some(denial)));
            }
            Outcome::OpenCursor(rows, options, definition) => {
                let cursor =
                    Cursor { user: self.user_of(id).to_owned(), definition, rows, options, used_at: self.env.now() };
                // Cursors last for minutes, so they alone must not make memory tight.
                let bytes_max = (self.memory.bytes_at(Mark::Tight) / 2).min(RESULT_BYTES_MAX);
                let ids = Cursor::ids(self.own_cluster_slots(id), &mut self.backend.rng);
                if let Err(error) = self.env.server_state().cursors.open(cursor, bytes_max, ids, &mut reply) {
                    reply.error(&error);
                }
            }
        }
        self.requests[parent].answer = Answer::Plain;
        self.answer_later(parent, out);
    }

    fn user_of(&self, id: ClientId) -> &str {
        self.clients[id].session.seat().map_or(crate::topology::config::DEFAULT_USER, |seat| &seat.user.config.name)
    }

    fn use_cursor(&self, id: ClientId, cx: &Context<'_>, reply: &mut ReplyWriter<'_>) -> SearchResult {
        let Context { spec, args, .. } = *cx;
        if !args.is(1, "read") && !args.is(1, "del") {
            return Err(errors::unsupported_value("FT.CURSOR", args.get(1)));
        }
        let cursors = &self.env.server_state().cursors;
        let cursor = parse_i64(args.get(3)).ok_or(errors::NO_CURSOR)?.cast_unsigned();
        if let Some(denial) = cx.denial(&[cursors.definition_of(cursor, self.user_of(id))?]) {
            return Err(self.record_denial(id, spec, args, Some(denial)));
        }
        if args.is(1, "read") {
            return cursors.read(cursor, &Vec::from_iter(args.from(4)), self.env.now(), reply);
        }
        cursors.delete(cursor);
        reply.ok();
        Ok(())
    }
}

/// The client's own request, if this is a part of a search command.
pub fn without_additions(part: &crate::proxy::forward::Request) -> Option<Vec<u8>> {
    by_id(part.command.id()).filter(|spec| spec.route == Route::Search)?;
    let body =
        if part.backend.kind == PendingKind::AllKeys { coverage::split(part.body()).ok()?.1 } else { part.body() };
    let mut spans = Vec::new();
    let (_, args) = command_of(body, &mut spans)?;
    Some(request_of(&Vec::from_iter(args.from(0).take(args.len() - 1))))
}
