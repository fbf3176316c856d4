//! `EVAL`, `EVALSHA`, `FCALL`, `SCRIPT` and `FUNCTION` for Pontoon's own shards (docs/internals/scripts.md).
//!
//! The proxy resolves the script or function (`cache`, `lookup`), and sends a [call](crate::protocol::script::CallHead) (`calls`). So a
//! syntax error or an unknown SHA never reaches a log. `SCRIPT` and `FUNCTION` go to the registry's shard, as do the scripts of `EVAL`
//! (`sharing`). `registry` sends the lookups and offers, and `sources` adds a source that a shard lacks.

mod calls;
pub mod lookup;
mod registry;
pub mod sharing;

use std::fmt::Debug;
use std::sync::Arc;

use crate::keyspace::SourceKind;
use crate::protocol::command::CommandSpec;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::Args;
use crate::protocol::script::{ScriptError, ScriptFlags, Sha, TOO_MANY_SCRIPTS, read_elsewhere, registry_slot};
use crate::proxy::clients::{Answer, RequestKey, ScriptAnswer};
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{Callee, ClientId, CommandClass};
use crate::proxy::routing::{Acceptance, Backend};

const NOT_SHOWN: &str = "NOSCRIPT No matching script.";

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

impl<B: Backend> Frontend<B> {
    /// Accepts a scripting command, inside or outside a transaction.
    pub(crate) fn handle_script(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        let serial = self.clients[id].serial;
        let result = match spec.name {
            _ if !spec.keys.is_empty() => self.handle_call(id, spec, args),
            "script|exists" => self.handle_exists(id, args),
            // The flush must not overtake the offer of an earlier `EVAL`.
            "script|flush" if self.clients.wait_for_replies(id) => Err(NotSent::Later),
            "script|load" => self.handle_load(id, spec, args),
            "script|show" => self.handle_show(id, args),
            _ => Ok(self.handle_for_registry(id, spec, args)),
        };
        let acceptance = result.unwrap_or_else(|not_sent| match not_sent {
            NotSent::Later => Acceptance::Later,
            // The transaction must not commit without its script.
            NotSent::LookupFailed(error) if self.clients[id].session.in_multi() => {
                self.clients[id].session.break_transaction();
                self.reply_unless_muted(id, |out| error.write(out));
                self.account_transaction(id);
                Acceptance::Accepted
            }
            NotSent::Error(error) | NotSent::LookupFailed(error) => self.reply_or_queue(id, |out| error.write(out)),
        });
        if acceptance == Acceptance::Accepted {
            self.registry.forget(serial);
        }
        acceptance
    }

    /// Replies now, or in a transaction queues the reply for `EXEC`.
    fn reply_or_queue(&mut self, id: ClientId, write: impl FnOnce(&mut Vec<u8>)) -> Acceptance {
        if self.clients[id].session.in_multi() {
            let mut reply = Vec::new();
            write(&mut reply);
            return self.queue_reply(id, &reply);
        }
        self.env.stats().answered_locally.add(1);
        self.reply_unless_muted(id, write);
        Acceptance::Accepted
    }

    fn known_script(&mut self, sha: Sha) -> Option<Arc<Callee>> {
        let script = self.registry.script(&self.env.server_state().scripts, sha)?;
        script.note_used(self.env.wall().get());
        Some(script)
    }

    /// Returns the script with this source, compiling and caching it if necessary.
    fn given_script(&mut self, id: ClientId, source: &[u8]) -> Result<Arc<Callee>, NotSent> {
        if self.registry.is_outdated(&self.env.server_state().scripts) {
            // Its timestamp must be later than this process's own flush.
            self.prefer_fresh(id, &[])?;
        }
        let (sha, date_ms) = (Sha::of(source), self.env.server_state().scripts.after_flushes(self.env.wall().get()));
        if let Some(script) = self.known_script(sha) {
            script.note_given(date_ms);
            return Ok(script);
        }
        let flags = ScriptFlags::of_script(source)?;
        SourceKind::Script.compile(source)?;
        let script = Callee::new(sha, source.into(), flags, Vec::new());
        script.note_given(date_ms);
        script.note_used(self.env.wall().get());
        Ok(self.env.server_state().scripts.add(script))
    }

    fn handle_exists(&mut self, id: ClientId, args: Args<'_>) -> Result<Acceptance, NotSent> {
        let shas: Vec<Sha> = args.from(2).filter_map(Sha::parse).collect();
        if shas.iter().all(|sha| self.known_script(*sha).is_some()) {
            self.prefer_fresh(id, &shas)?;
        } else {
            self.require_lookup(id, &shas)?;
        }
        let (serial, mut reply) = (self.clients[id].serial, Vec::new());
        let mut writer = ReplyWriter::new(&mut reply, false);
        writer.array(args.len() - 2);
        for sha in args.from(2).map(Sha::parse) {
            writer.boolean(
                sha.is_some_and(|sha| self.known_script(sha).is_some() || self.registry.was_found(serial, sha)),
            );
        }
        Ok(self.reply_or_queue(id, |out| out.append(&mut reply)))
    }

    fn handle_show(&mut self, id: ClientId, args: Args<'_>) -> Result<Acceptance, NotSent> {
        let sha = Sha::parse(args.get(2)).ok_or(NOT_SHOWN)?;
        if self.known_script(sha).is_some() {
            self.prefer_fresh(id, &[sha])?;
        } else {
            self.require_lookup(id, &[sha])?;
        }
        let script = self.known_script(sha).ok_or(NOT_SHOWN)?;
        Ok(self.reply_or_queue(id, |out| ReplyWriter::new(out, false).bulk(&script.source)))
    }

    /// In a transaction the script is stored immediately, so that the transaction need not involve the registry's shard.
    fn handle_load(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Result<Acceptance, NotSent> {
        let script = self.given_script(id, args.get(2))?;
        let answer = match self.clients[id].session.in_multi() {
            true => Some(ScriptAnswer::Queued),
            false => script.shared_ms().is_none().then_some(ScriptAnswer::Loaded(script.sha)),
        };
        Ok(self.send_to_registry(id, spec, args, true, answer))
    }

    fn handle_for_registry(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        let answer = match spec.name {
            "script|flush" => Some(ScriptAnswer::Flushed),
            _ => spec.is_write().then_some(ScriptAnswer::Changed),
        };
        let session = &mut self.clients[id].session;
        if session.in_multi() {
            session.transaction_mut().scripts.changes_functions |= spec.is_write();
            session.transaction_mut().scripts.changes_registry |= answer.is_some();
            return self.queue_command(id, spec, args);
        }
        self.send_to_registry(id, spec, args, answer.is_some(), answer)
    }

    /// Sends a command to the registry's shard. If the answer affects the client's next request, that request waits for it.
    fn send_to_registry(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        write: bool,
        answer: Option<ScriptAnswer>,
    ) -> Acceptance {
        let Some(location) = self.backend.locate_slot(registry_slot()) else { return self.refuse_without_owner(id) };
        let request = self.prepare(id, spec, args.bytes(), None);
        self.set_write(request, write);
        if let Some(answer) = answer {
            if !matches!(answer, ScriptAnswer::Loaded(_)) {
                self.await_answer(request);
            }
            self.requests[request].answer = Answer::Script(answer);
        }
        self.enqueue(request, location);
        Acceptance::Accepted
    }

    /// The command table does not say which of these requests go through the log.
    fn set_write(&mut self, key: RequestKey, write: bool) {
        let request = &mut self.requests[key];
        (request.write, request.class) = (write, if write { CommandClass::Write } else { CommandClass::Read });
    }

    /// Applies the side effects of an answer. Returns whether it should still be delivered to the client.
    pub(crate) fn script_answered(&mut self, key: RequestKey, kind: ScriptAnswer, answer: &[u8]) -> bool {
        let client = self.requests[key].client;
        match kind {
            ScriptAnswer::Call(callee) => {
                if is_error(answer) {
                    self.guard.script_failed(&self.clients[client], answer, &self.env);
                }
                let Some(slot) = read_elsewhere(answer) else { return true };
                self.call_elsewhere(key, callee, slot);
                false
            }
            ScriptAnswer::Lookup => {
                self.requests.free(key);
                self.lookup_answered(answer);
                false
            }
            ScriptAnswer::Offers => {
                self.requests.free(key);
                self.offers_answered(answer);
                false
            }
            ScriptAnswer::Loaded(sha) => {
                if answer.strip_prefix(b"-").is_some_and(|error| error.starts_with(TOO_MANY_SCRIPTS.as_bytes())) {
                    self.env.server_state().scripts.forget(sha);
                }
                true
            }
            ScriptAnswer::Changed | ScriptAnswer::Flushed => {
                self.env.server_state().scripts.note_change();
                if matches!(kind, ScriptAnswer::Flushed) && !is_error(answer) {
                    self.env.server_state().scripts.clear();
                }
                true
            }
            ScriptAnswer::Queued if is_error(answer) => {
                self.clients[client].session.break_transaction();
                true
            }
            ScriptAnswer::Queued => {
                self.clients[client].session.transaction_mut().queue_reply(answer);
                self.answer_later(key, b"+QUEUED\r\n".into());
                false
            }
        }
    }
}
