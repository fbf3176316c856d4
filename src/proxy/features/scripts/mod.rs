//! `EVAL`, `EVALSHA`, `FCALL`, `SCRIPT` and `FUNCTION` for Pontoon's own shards (docs/internals/scripts.md).
//!
//! The proxy resolves the script or function (`cache`, `lookup`), and sends a [call](crate::protocol::script::CallHead) (`calls`). So a
//! syntax error or an unknown SHA never reaches a log. `SCRIPT` and `FUNCTION` go to the registry's shard, as do the scripts of `EVAL`
//! (`sharing`). `registry` sends the lookups and offers, and `sources` adds a source that a shard lacks.

mod calls;
pub mod lookup;
mod registry;
pub mod sharing;

use std::sync::Arc;

use self::calls::call_elsewhere;
use self::lookup::RegistryView;
use self::sharing::ShareQueue;
use crate::keyspace::SourceKind;
use crate::protocol::command::CommandSpec;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::Args;
use crate::protocol::script::{ScriptError, ScriptFlags, Sha, TOO_MANY_SCRIPTS, read_elsewhere, registry_slot};
use crate::proxy::clients::{Acceptance, Answer, Core, RequestKey, ScriptAnswer};
use crate::proxy::process::{Callee, ClientId};
use crate::proxy::routing::{Backend, Router};

const NOT_SHOWN: &str = "NOSCRIPT No matching script.";

/// One worker's view of the script registry, and the scripts that it offers to it.
#[derive(Debug, Default)]
pub struct Scripts {
    registry: RegistryView,
    offers: ShareQueue,
}

/// Why a request does not go to a shard now.
#[derive(Debug)]
enum NotSent {
    Later,
    Error(ScriptError),
    /// The registry did not answer, so the script may well exist.
    LookupFailed(ScriptError),
}

impl<E: Into<ScriptError>> From<E> for NotSent {
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

impl Scripts {
    /// Accepts a scripting command, inside or outside a transaction.
    pub fn handle<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Acceptance {
        let serial = router.core.clients[id].serial;
        let result = match spec.name {
            _ if !spec.keys.is_empty() => self.handle_call(router, id, spec, args),
            "script|exists" => self.handle_exists(router, id, args),
            // The flush must not overtake the offer of an earlier `EVAL`.
            "script|flush" if router.core.clients.wait_for_replies(id) => Err(NotSent::Later),
            "script|load" => self.handle_load(router, id, spec, args),
            "script|show" => self.handle_show(router, id, args),
            _ => Ok(handle_for_registry(router, id, spec, args)),
        };
        let acceptance = result.unwrap_or_else(|not_sent| match not_sent {
            NotSent::Later => Acceptance::Later,
            // The transaction must not commit without its script.
            NotSent::LookupFailed(error) if router.core.clients[id].session.in_multi() => {
                router.core.clients[id].session.break_transaction();
                router.reply_unless_muted(id, |out| error.write(out));
                router.account_transaction(id);
                Acceptance::Accepted
            }
            NotSent::Error(error) | NotSent::LookupFailed(error) => reply_or_queue(router, id, |out| error.write(out)),
        });
        if acceptance == Acceptance::Accepted {
            self.registry.forget(serial);
        }
        acceptance
    }

    fn known_script<B: Backend>(&mut self, core: &mut Core<B>, sha: Sha) -> Option<Arc<Callee>> {
        let script = self.registry.script(&core.env.server_state().scripts, sha)?;
        script.note_used(core.env.wall().get());
        Some(script)
    }

    /// Returns the script with this source, compiling and caching it if necessary.
    fn given_script<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        source: &[u8],
    ) -> Result<Arc<Callee>, NotSent> {
        if self.registry.is_outdated(&router.core.env.server_state().scripts) {
            // Its timestamp must be later than this process's own flush.
            self.prefer_fresh(router, id, &[])?;
        }
        let core = &mut router.core;
        let (sha, date_ms) = (Sha::of(source), core.env.server_state().scripts.after_flushes(core.env.wall().get()));
        if let Some(script) = self.known_script(core, sha) {
            script.note_given(date_ms);
            return Ok(script);
        }
        let flags = ScriptFlags::of_script(source)?;
        SourceKind::Script.compile(source)?;
        let script = Callee::new(sha, source.into(), flags, Vec::new());
        script.note_given(date_ms);
        script.note_used(core.env.wall().get());
        Ok(core.env.server_state().scripts.add(script))
    }

    fn handle_exists<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        args: Args<'_>,
    ) -> Result<Acceptance, NotSent> {
        let shas: Vec<Sha> = args.from(2).filter_map(Sha::parse).collect();
        if shas.iter().all(|sha| self.known_script(&mut router.core, *sha).is_some()) {
            self.prefer_fresh(router, id, &shas)?;
        } else {
            self.require_lookup(router, id, &shas)?;
        }
        let (serial, mut reply) = (router.core.clients[id].serial, Vec::new());
        let mut writer = ReplyWriter::new(&mut reply, false);
        writer.array(args.len() - 2);
        for sha in args.from(2).map(Sha::parse) {
            writer.boolean(sha.is_some_and(|sha| {
                self.known_script(&mut router.core, sha).is_some() || self.registry.was_found(serial, sha)
            }));
        }
        Ok(reply_or_queue(router, id, |out| out.append(&mut reply)))
    }

    fn handle_show<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        args: Args<'_>,
    ) -> Result<Acceptance, NotSent> {
        let sha = Sha::parse(args.get(2)).ok_or(NOT_SHOWN)?;
        if self.known_script(&mut router.core, sha).is_some() {
            self.prefer_fresh(router, id, &[sha])?;
        } else {
            self.require_lookup(router, id, &[sha])?;
        }
        let script = self.known_script(&mut router.core, sha).ok_or(NOT_SHOWN)?;
        Ok(reply_or_queue(router, id, |out| ReplyWriter::new(out, false).bulk(&script.source)))
    }

    /// In a transaction the script is stored immediately, so that the transaction need not involve the registry's shard.
    fn handle_load<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Result<Acceptance, NotSent> {
        let script = self.given_script(router, id, args.get(2))?;
        let answer = match router.core.clients[id].session.in_multi() {
            true => Some(ScriptAnswer::Queued),
            false => script.shared_ms().is_none().then_some(ScriptAnswer::Loaded(script.sha)),
        };
        Ok(send_to_registry(router, id, spec, args, true, answer))
    }

    /// Applies the side effects of an answer. Returns whether it should still be delivered to the client.
    pub fn on_answer<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        key: RequestKey,
        kind: ScriptAnswer,
        answer: &[u8],
    ) -> bool {
        let client = router.core.requests[key].client;
        match kind {
            ScriptAnswer::Call(callee) => {
                if is_error(answer) {
                    router.core.guard.script_failed(&router.core.clients[client], answer, &router.core.env);
                }
                let Some(slot) = read_elsewhere(answer) else { return true };
                call_elsewhere(router, key, callee, slot);
                false
            }
            ScriptAnswer::Lookup => {
                router.core.requests.free(key);
                self.lookup_answered(&mut router.core, answer);
                false
            }
            ScriptAnswer::Offers => {
                router.core.requests.free(key);
                self.offers_answered(router, answer);
                false
            }
            ScriptAnswer::Loaded(sha) => {
                if answer.strip_prefix(b"-").is_some_and(|error| error.starts_with(TOO_MANY_SCRIPTS.as_bytes())) {
                    router.core.env.server_state().scripts.forget(sha);
                }
                true
            }
            ScriptAnswer::Changed | ScriptAnswer::Flushed => {
                router.core.env.server_state().scripts.note_change();
                if matches!(kind, ScriptAnswer::Flushed) && !is_error(answer) {
                    router.core.env.server_state().scripts.clear();
                }
                true
            }
            ScriptAnswer::Queued if is_error(answer) => {
                router.core.clients[client].session.break_transaction();
                true
            }
            ScriptAnswer::Queued => {
                router.core.clients[client].session.transaction_mut().queue_reply(answer);
                router.core.answer_later(key, b"+QUEUED\r\n".into());
                false
            }
        }
    }
}

/// Replies now, or in a transaction queues the reply for `EXEC`.
fn reply_or_queue<B: Backend>(router: &mut Router<B>, id: ClientId, write: impl FnOnce(&mut Vec<u8>)) -> Acceptance {
    if router.core.clients[id].session.in_multi() {
        let mut reply = Vec::new();
        write(&mut reply);
        return router.queue_reply(id, &reply);
    }
    router.core.env.stats().answered_locally.add(1);
    router.reply_unless_muted(id, write);
    Acceptance::Accepted
}

fn handle_for_registry<B: Backend>(
    router: &mut Router<B>,
    id: ClientId,
    spec: &'static CommandSpec,
    args: Args<'_>,
) -> Acceptance {
    let answer = match spec.name {
        "script|flush" => Some(ScriptAnswer::Flushed),
        _ => spec.is_write().then_some(ScriptAnswer::Changed),
    };
    let session = &mut router.core.clients[id].session;
    if session.in_multi() {
        session.transaction_mut().scripts.changes_functions |= spec.is_write();
        session.transaction_mut().scripts.changes_registry |= answer.is_some();
        return router.queue_command(id, spec, args);
    }
    send_to_registry(router, id, spec, args, answer.is_some(), answer)
}

/// Sends a command to the registry's shard. If the answer affects the client's next request, that request waits for it.
fn send_to_registry<B: Backend>(
    router: &mut Router<B>,
    id: ClientId,
    spec: &CommandSpec,
    args: Args<'_>,
    write: bool,
    answer: Option<ScriptAnswer>,
) -> Acceptance {
    let Some(location) = router.backend.locate_slot(registry_slot()) else { return router.refuse_without_owner(id) };
    let request = router.prepare(id, spec, args.bytes(), None);
    router.core.requests[request].set_write(write);
    if let Some(answer) = answer {
        if !matches!(answer, ScriptAnswer::Loaded(_)) {
            router.core.await_answer(request);
        }
        router.core.requests[request].answer = Answer::Script(answer);
    }
    router.enqueue(request, location);
    Acceptance::Accepted
}
