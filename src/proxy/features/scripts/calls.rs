//! Translates `EVAL`, `EVALSHA` and `FCALL` into the call that a shard executes.
//!
//! A call without keys goes to the slot that its SHA would have as a key. If the first key that it accesses is on another shard, it has had
//! no effect, and is forwarded there, once. To preserve request order, it is its client's only request in flight.
//!
//! A call that provably only reads is sent as a `strong` read, although its client has not said so. Nodes refuse a write there, so a wrong
//! proof would give an error, and not a divergence.

use std::sync::Arc;

use super::{NotSent, Scripts};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, Flag};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::script::{CallHead, NO_FUNCTION, NO_SCRIPT, SHORT_SOURCE_BYTES_MAX, ScriptFlags, Sha, is_publish};
use crate::proxy::clients::{Acceptance, Answer, PortRole, RequestKey, ScriptAnswer};
use crate::proxy::process::{Callee, ClientId, are_tagged};
use crate::proxy::routing::{Backend, Destination, Router, advise_once, prefer_run};
use crate::topology::gates::LOGGED_MESSAGES_FROM;
use crate::topology::{Database, Slot};

/// A function is resolved when its call is queued, but libraries change only at `EXEC`.
const CALL_AFTER_CHANGE: &str = "ERR FCALL cannot follow a change of functions in the same transaction";
/// A larger call is always tried on its shard first, where fewer size limits apply.
const COORDINATED_BYTES_MAX: usize = 64 << 10;
/// A transaction omits at most this many bytes of sources. It carries the others, so that they count against its size limit.
const OMITTED_BYTES_MAX: usize = 16 << 20;

/// What a call is expected to access.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Forecast {
    Stays,
    MayStray,
    Strays,
}

/// What is known about a call before it is sent.
#[derive(Clone, Copy)]
struct Expectation {
    forecast: Forecast,
    may_publish: bool,
    /// Whether it is read-only by its proof alone, so that it keeps the guarantees of a write.
    is_inferred_read: bool,
}

impl Scripts {
    pub(super) fn handle_call<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<Acceptance, NotSent> {
        let is_given = matches!(spec.id, CommandId::Eval | CommandId::Eval_Ro);
        // Check for errors in the same order as Redis.
        let (key_count, callee) = if is_given {
            (key_count(args, errors::NOT_AN_INTEGER)?, self.given_script(router, id, args.get(1))?)
        } else if matches!(spec.id, CommandId::FCall | CommandId::FCall_Ro) {
            if router.core.clients[id].session.transaction().is_some_and(|it| it.scripts.changes_functions) {
                return Ok(router.refuse_known(id, CALL_AFTER_CHANGE));
            }
            let function = self.named_function(router, id, args.get(1))?;
            (key_count(args, "ERR Bad number of keys provided")?, function)
        } else {
            let sha = Sha::parse(args.get(1)).ok_or(NO_SCRIPT)?;
            (key_count(args, errors::NOT_AN_INTEGER)?, self.named_script(router, id, sha)?)
        };
        let (flags, must_only_read) = (callee.flags, spec.flags.has(Flag::Read));
        if must_only_read && flags.has(ScriptFlags::DECLARED) && !flags.has(ScriptFlags::NO_WRITES) {
            return Err("ERR Can not execute a script with write flag using *_ro command.".into());
        }
        let client = &router.core.clients[id];
        let (database, in_multi) = (router.next_selection(id).database, client.session.in_multi());
        let analysis = callee.analysis();
        let is_declared_read =
            must_only_read || flags.has(ScriptFlags::NO_WRITES) || client.session.role() == PortRole::Replica;
        let is_inferred_read = B::COORDINATES
            && analysis.only_reads
            && !is_declared_read
            && !in_multi
            && !flags.has(ScriptFlags::DECLARED);
        let read_only = is_declared_read || is_inferred_read;
        let is_unplaced = key_count == 0 && !database.is_whole();
        let may_omit = client
            .session
            .transaction()
            .filter(|_| in_multi)
            .is_none_or(|transaction| transaction.scripts.omitted_bytes + callee.source.len() <= OMITTED_BYTES_MAX);
        let has_source = is_given || !may_omit || callee.source.len() <= SHORT_SOURCE_BYTES_MAX;
        let user = client.session.seat().filter(|_| client.session.is_checked()).map(|seat| Arc::clone(&seat.user));
        // Redisson passes the command's name as an argument.
        let may_publish = !read_only && (analysis.mentions_publish || args.from(3).any(is_publish));
        let asks_for_counts =
            may_publish && analysis.asks_for_counts && router.backend.enabled_level() >= LOGGED_MESSAGES_FROM;
        let flags = if asks_for_counts { flags.and(ScriptFlags::ASKS_FOR_COUNTS) } else { flags };
        let forecast = match forecast(router, &callee, database, args, key_count) {
            Forecast::Stays if asks_for_counts => Forecast::MayStray,
            forecast => forecast,
        };
        let may_stray = forecast != Forecast::Stays;
        let head = CallHead {
            sha: callee.sha,
            flags,
            read_only,
            // In a transaction, it runs on the shard of the other requests.
            home: (key_count == 0 && !(in_multi && is_unplaced)).then(|| database.slot(&callee.sha.hex())),
            may_move: is_unplaced && !in_multi && may_stray && router.backend.forwards_calls(),
            is_traced: !in_multi && router.core.env.server_state().is_monitored(),
            reports_reads: B::HAS_MESSAGES && client.session.tracking().is_some(),
            may_lock: B::COORDINATES,
            shortage: None,
            subscribers: &[],
            steps_limit: router.backend.script_steps(),
            function: &callee.function,
            rights: user.as_ref().map_or(&[], |user| &user.script_rights),
            source: has_source.then_some(&callee.source),
        };
        if !in_multi {
            let expected = Expectation { forecast, may_publish, is_inferred_read };
            return Ok(self.send_call(router, id, spec, args, (head, expected), &callee));
        }
        let scripts = &mut router.core.clients[id].session.transaction_mut().scripts;
        scripts.may_stray |= may_stray;
        scripts.may_publish |= may_publish;
        self.share_script(router, id, spec, &callee);
        Ok(queue_call(router, id, spec, args, head, &callee))
    }

    fn named_script<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        sha: Sha,
    ) -> Result<Arc<Callee>, NotSent> {
        if let Some(script) = self.known_script(&mut router.core, sha) {
            return self.prefer_fresh(router, id, &[sha]).map(|()| script);
        }
        match self.require_lookup(router, id, &[sha]) {
            Err(NotSent::Later) => Err(NotSent::Later),
            // A node that cannot ask the registry can still run the script if it is given the source.
            Err(error) if B::RETRIES => Err(error),
            _ => Err(NO_SCRIPT.into()),
        }
    }

    fn named_function<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        name: &[u8],
    ) -> Result<Arc<Callee>, NotSent> {
        let function = self.registry.function(name);
        if function.is_none() || self.registry.is_outdated(&router.core.env.server_state().scripts) {
            self.require_lookup(router, id, &[])?;
        } else {
            self.prefer_fresh(router, id, &[])?;
        }
        Ok(function.ok_or(NO_FUNCTION)?)
    }

    fn send_call<'a, B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        (mut head, Expectation { forecast, may_publish, is_inferred_read }): (CallHead<'a>, Expectation),
        callee: &'a Arc<Callee>,
    ) -> Acceptance {
        let core = &mut router.core;
        if core.pause.holds(core.env.now(), || !head.read_only || is_inferred_read) {
            return core.clients.hold_for_pause(id, core.env.stats());
        }
        if head.may_move && core.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        let destination = match head.home {
            Some(slot) => {
                router.backend.locate_slot(slot).map(Destination::Shard).ok_or_else(|| router.refuse_without_owner(id))
            }
            None => router.find_destination(id, spec, args),
        };
        let destination = match destination {
            Ok(Destination::Shard(location)) if forecast == Forecast::Strays => {
                let Ok(coordinator) = router.find_coordinator(id, location.slot) else { return Acceptance::Later };
                callee.note_straying();
                coordinator.unwrap_or(Destination::Shard(location))
            }
            Ok(destination @ Destination::Coordinator(..)) => {
                // A trace or a list of keys belongs to one run of the script, and a checked read may need several.
                let may_host = head.read_only && !head.is_traced && !head.reports_reads;
                match if may_host { prefer_run(router, id) } else { Ok(false) } {
                    Ok(true) => head.source = Some(&callee.source),
                    Ok(false) => advise_once(callee, "declares keys in several shards"),
                    Err(acceptance) => return acceptance,
                }
                destination
            }
            Ok(destination) => destination,
            Err(acceptance) => return acceptance,
        };
        let may_stray = forecast != Forecast::Stays;
        if router.waits_for_chain(id, Some(destination), may_stray) {
            return Acceptance::Later;
        }
        self.share_script(router, id, spec, callee);
        let request_key = router.allocate_request(id, spec, args.bytes().len());
        router.core.requests[request_key].set_write(!head.read_only);
        let request = &mut router.core.requests[request_key];
        if is_inferred_read && !planted::is(Bug::InferredReadWeak) {
            request.require_level(ReadLevel::Strong);
        }
        let mut call = std::mem::take(&mut request.bytes);
        head.write(args, &mut call);
        request.fill_with(call);
        request.answer = Answer::Script(ScriptAnswer::Call(Arc::clone(callee)));
        request.delivery.publishes = may_publish;
        if may_stray {
            router.mark_unproven(request_key, destination);
        }
        if head.may_move {
            router.core.await_answer(request_key);
        }
        router.enqueue_to(request_key, destination);
        Acceptance::Accepted
    }
}

fn key_count(args: Args<'_>, no_number: &'static str) -> Result<usize, &'static str> {
    let count = parse_i64(args.get(2)).ok_or(no_number)?;
    let count = usize::try_from(count).map_err(|_| "ERR Number of keys can't be negative")?;
    if count > args.len() - 3 { Err("ERR Number of keys can't be greater than number of args") } else { Ok(count) }
}

fn forecast<B: Backend>(
    router: &Router<B>,
    callee: &Callee,
    database: Database,
    args: Args<'_>,
    key_count: usize,
) -> Forecast {
    let has_others = router.backend.forwards_calls();
    let keys = || args.from(3).take(key_count);
    if !B::COORDINATES || callee.analysis().scope.proves(database, keys()) {
        return Forecast::Stays;
    }
    // The same script may also be called with keys that keep it in one slot.
    let is_usual = || !database.is_whole() && key_count > 0 && !are_tagged(keys());
    if has_others && callee.expects_stray() && args.bytes().len() <= COORDINATED_BYTES_MAX && is_usual() {
        Forecast::Strays
    } else {
        Forecast::MayStray
    }
}

fn queue_call<B: Backend>(
    router: &mut Router<B>,
    id: ClientId,
    spec: &'static CommandSpec,
    args: Args<'_>,
    mut head: CallHead<'_>,
    callee: &Arc<Callee>,
) -> Acceptance {
    let is_first = !router.core.clients[id].session.transaction_mut().scripts.sources.contains(&head.sha);
    head.source = head.source.filter(|_| is_first);
    let (mut call, mut spans) = (Vec::new(), Vec::new());
    head.write(args, &mut call);
    parse_array(&call, &mut spans).expect("a call is a request");
    let acceptance = router.queue_command(id, spec, Args::new(&call, &spans));
    if acceptance == Acceptance::Accepted && is_first && callee.source.len() > SHORT_SOURCE_BYTES_MAX {
        let scripts = &mut router.core.clients[id].session.transaction_mut().scripts;
        scripts.sources.insert(head.sha);
        if head.source.is_none() {
            scripts.omitted.push(Arc::clone(callee));
            scripts.omitted_bytes += callee.source.len();
        }
    }
    acceptance
}

/// Forwards a call to the slot of the first key that it accessed, under a new request ID.
pub(super) fn call_elsewhere<B: Backend>(router: &mut Router<B>, key: RequestKey, callee: Arc<Callee>, slot: Slot) {
    let Some(location) = router.backend.locate_slot(slot) else {
        return router.core.fail_later(key, errors::NO_OWNER);
    };
    let request = router.core.requests.restart(key);
    let (mut call, mut spans) = (Vec::new(), Vec::new());
    parse_array(request.body(), &mut spans).expect("a call is a request");
    let args = Args::new(request.body(), &spans);
    let head = CallHead::of(args).expect("it was written as a call");
    CallHead { home: Some(slot), may_move: false, ..head }.write(args, &mut call);
    request.bytes.clear();
    request.fill_with(call);
    request.answer = Answer::Script(ScriptAnswer::Call(callee));
    router.core.env.stats().reroutes.add(1);
    router.enqueue(key, location);
}
