//! The `FT.` commands (docs/internals/search.md). A [`Run`] decides on each step, which is sent as parts of the client's
//! request. So retries, slot moves and deadlines work as for any request, and each step has a deadline of its own.
//!
//! Invariant: a search starts after its client's earlier writes are answered, and its later writes wait for it (R17). A
//! change of an index runs alone.

pub mod polling;
pub mod room;
mod run;

use self::polling::poll_indexes;
use self::room::{Searches, merge_room};
use self::run::{Context, Outcome, Run, Step};
use crate::protocol::command::{CommandId, CommandSpec, Merge, by_id, command_of};
use crate::protocol::errors::{NO_OWNER, not_covered, wrong_arity};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::{Args, Span};
use crate::protocol::script::registry_slot;
use crate::protocol::search::{RESULT_BYTES_MAX, SearchResult, errors};
use crate::proxy::clients::{Acceptance, Answer, Deadline, RequestKey};
use crate::proxy::forward::{AllKeys, Core, RaftShards, Router, checks_all_keys};
use crate::proxy::process::{ClientId, Cursor, Mark};
use crate::proxy::routing::{Backend, Scatter, ShardMap, SplitPlan};
use crate::topology::Database;

/// More than the longest query with the longest options. A request is copied for each shard.
const REQUEST_BYTES_MAX: usize = 4 << 20;

impl Searches {
    pub fn handle(
        &mut self,
        router: &mut Router,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Acceptance {
        if !router.backend.nodes.routing.has_slot_map() {
            return router.refuse_without_owner(id);
        }
        if let Err(error) = check_search(router, id, spec, args) {
            return router.reject(id, &error);
        }
        let runs_alone = spec.is_write() || checks_all_keys(router, id);
        let core = &mut router.core;
        if (runs_alone || core.clients[id].is_writing(&core.requests)) && core.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        if router.backend.has_misplaced(core, id) {
            return core.clients.postpone(id);
        }
        let request_bytes = match self.admit_search(router, id, args) {
            Ok(bytes) => bytes,
            Err(acceptance) => return acceptance,
        };
        let parent = router.allocate_parent(id, spec, args.bytes().len(), Scatter::new(Merge::Sum, spec.is_write()));
        self.add(parent, id, request_bytes);
        self.publish_search_bytes(&mut router.core);
        router.core.requests[parent].fill(args.bytes(), None);
        if spec.is_write() {
            router.core.await_answer(parent);
        } else {
            router.core.clients[id].mark_unproven(parent);
        }
        let cx = search_context(router, parent, spec, args);
        if spec.id == CommandId::FtCursor {
            let mut out = Vec::new();
            let mut reply = ReplyWriter::new(&mut out, cx.resp3);
            if let Err(error) = use_cursor(&router.core, id, &cx, &mut reply) {
                reply.error(&error);
            }
            self.finish_search(router, parent, Outcome::Reply(out));
        } else {
            let (run, step) = Run::start(&cx);
            self.run_step(router, parent, run, step);
        }
        Acceptance::Accepted
    }

    pub fn tick(&mut self, router: &mut Router) {
        poll_indexes(router);
        let core = &mut router.core;
        self.publish_search_bytes(core);
        let cursors = &core.env.server_state().cursors;
        cursors.expire(core.env.now());
        let cursor_bytes = cursors.bytes() / core.env.settings().workers.max(1);
        core.env.stats().search_bytes.set((self.part_bytes() + cursor_bytes) as u64);
    }

    /// Handles a request whose parts are all answered, if it is a search. Returns whether it is.
    pub fn continue_search(&mut self, router: &mut Router, parent: RequestKey) -> bool {
        let Some(mut run) = self.end_step(parent) else { return false };
        let parts = std::mem::take(&mut router.core.requests[parent].scatter_mut().parts);
        let left = router.core.requests[parent].backend.all_keys.take().map_or(0, |all_keys| all_keys.slots_left());
        let answered = parts
            .iter()
            .map(|part| &router.core.requests[*part])
            .filter(|part| !part.backend.probe || is_error(part.body()));
        let incomplete = (left > 0).then(|| format!("-{}\r\n", not_covered(false, left)));
        let replies = Vec::from_iter(answered.map(|part| part.body()).chain(incomplete.as_ref().map(String::as_bytes)));
        let mut spans = Vec::new();
        let (spec, args) = search_command(&router.core, parent, &mut spans);
        let step = run.advance(&replies, &search_context(router, parent, spec, args));
        parts.into_iter().for_each(|part| router.core.requests.free(part));
        if spec.is_write() {
            poll_indexes(router);
        }
        self.run_step(router, parent, run, step);
        true
    }

    fn run_step(&mut self, router: &mut Router, parent: RequestKey, run: Run, step: Step) {
        let is_strong = run.needs_strong_reads();
        let is_checked = run.fetches_result() && checks_all_keys(router, router.core.requests[parent].client);
        self.begin_step(parent, run);
        let deadline = Deadline::after(router.core.env.now(), router.core.env.settings().limits.request_deadline);
        let enqueued = match step {
            Step::End(outcome) => return self.finish_search(router, parent, outcome),
            Step::Cover(slots, request) => {
                // The parts only read, even those of `DD`.
                let spec = by_id(CommandId::FtSearch).expect("it is a command");
                let mut all_keys = AllKeys::of_slots(spec, request, deadline, slots, is_strong);
                if is_checked {
                    all_keys.check(router.core.env.now());
                }
                router.core.requests[parent].backend.all_keys = Some(Box::new(all_keys));
                router.backend.nodes.routing.has_slot_map().then(|| router.enqueue_round(parent))
            }
            Step::Registry(request) => ask_registry(router, parent, &request, deadline),
            Step::Unlink(request) => unlink_documents(router, parent, &request, deadline),
        };
        if enqueued.is_none() {
            self.finish_search(router, parent, Outcome::Reply(format!("-{NO_OWNER}\r\n").into()));
        }
    }

    fn finish_search(&mut self, router: &mut Router, parent: RequestKey, outcome: Outcome) {
        if self.remove(parent) {
            self.publish_search_bytes(&mut router.core);
            router.core.clients.wake_postponed();
        }
        let id = router.core.requests[parent].client;
        let mut out = Vec::new();
        let mut reply = ReplyWriter::new(&mut out, router.core.requests[parent].resp3);
        match outcome {
            Outcome::Reply(bytes) => out = bytes,
            Outcome::Deny(denial) => {
                let mut spans = Vec::new();
                let (spec, args) = search_command(&router.core, parent, &mut spans);
                reply.error(&router.core.record_denial(id, spec, args, Some(denial)));
            }
            Outcome::OpenCursor(rows, options, definition) => {
                let cursor = Cursor {
                    user: user_of(&router.core, id).to_owned(),
                    definition,
                    rows,
                    options,
                    used_at: router.core.env.now(),
                };
                // Cursors last for minutes, so they alone must not make memory tight.
                let bytes_max = (router.core.memory.bytes_at(Mark::Tight) / 2).min(RESULT_BYTES_MAX);
                let ids = Cursor::ids(router.own_cluster_slots(id), &mut router.backend.rng);
                if let Err(error) = router.core.env.server_state().cursors.open(cursor, bytes_max, ids, &mut reply) {
                    reply.error(&error);
                }
            }
        }
        router.core.requests[parent].answer = Answer::Plain;
        router.core.answer_later(parent, out);
    }
}

fn check_search(router: &Router, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> SearchResult {
    errors::check_limit(args.bytes().len(), REQUEST_BYTES_MAX, "bytes in a request")?;
    let database = router.selection(id).database;
    match spec.id {
        _ if database.number() != 0 => Err(errors::OTHER_DATABASE.into()),
        CommandId::FtList if args.len() > 1 => Err(wrong_arity(spec.name)),
        CommandId::FtList => Ok(()),
        CommandId::FtDropIndex if args.from(2).all(<[u8]>::is_empty) => Ok(()),
        _ if database.is_whole() => Err(errors::NEEDS_SPREAD.into()),
        _ if router.backend.nodes.catalog.as_ref().is_some_and(|it| it.memory.config.has_disk()) => {
            Err(errors::NEEDS_MEMORY.into())
        }
        _ => Ok(()),
    }
}

fn search_context<'a>(
    router: &'a Router,
    parent: RequestKey,
    spec: &'static CommandSpec,
    args: Args<'a>,
) -> Context<'a> {
    let core = &router.core;
    let request = &core.requests[parent];
    let rights = core.clients[request.client].session.seat().map(|seat| &seat.user.rights);
    let room = merge_room(core);
    let level = router.backend.nodes.level().served();
    Context {
        spec,
        args,
        level,
        now: core.env.now(),
        resp3: request.resp3,
        rights,
        cache: &core.env.server_state().indexes,
        room,
    }
}

fn search_command<'a>(
    core: &'a Core,
    parent: RequestKey,
    spans: &'a mut Vec<Span>,
) -> (&'static CommandSpec, Args<'a>) {
    command_of(core.requests[parent].body(), spans).expect("the request was accepted")
}

fn ask_registry(router: &mut Router, parent: RequestKey, request: &[u8], deadline: Deadline) -> Option<()> {
    let (spec, _) = command_of(request, &mut Vec::new())?;
    router.scatter(parent, spec, vec![router.backend.locate_slot(registry_slot())?], |_, part| {
        part.deadline = deadline;
        part.require_level(ReadLevel::Strong);
        part.fill(request, None);
    });
    Some(())
}

fn unlink_documents(router: &mut Router, parent: RequestKey, request: &[u8], deadline: Deadline) -> Option<()> {
    let mut spans = Vec::new();
    let (spec, args) = command_of(request, &mut spans)?;
    let plan = SplitPlan::new(spec, args, Database::FIRST, |slot| router.backend.owner(slot))?;
    router.scatter(parent, spec, plan.parts.clone(), |number, part| {
        part.deadline = deadline;
        RaftShards::fill_part(part, args, &plan, number, Merge::Sum);
    });
    Some(())
}

fn user_of(core: &Core, id: ClientId) -> &str {
    core.clients[id].session.seat().map_or(crate::topology::config::DEFAULT_USER, |seat| &seat.user.config.name)
}

fn use_cursor(core: &Core, id: ClientId, cx: &Context<'_>, reply: &mut ReplyWriter<'_>) -> SearchResult {
    let Context { spec, args, .. } = *cx;
    if !args.is(1, "read") && !args.is(1, "del") {
        return Err(errors::unsupported_value("FT.CURSOR", args.get(1)));
    }
    let cursors = &core.env.server_state().cursors;
    let cursor = parse_i64(args.get(3)).ok_or(errors::NO_CURSOR)?.cast_unsigned();
    if let Some(denial) = cx.denial(&[cursors.definition_of(cursor, user_of(core, id))?]) {
        return Err(core.record_denial(id, spec, args, Some(denial)));
    }
    if args.is(1, "read") {
        return cursors.read(cursor, &Vec::from_iter(args.from(4)), core.env.now(), reply);
    }
    cursors.delete(cursor);
    reply.ok();
    Ok(())
}
