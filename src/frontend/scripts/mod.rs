//! `EVAL`, `EVALSHA`, `FCALL`, `SCRIPT` and `FUNCTION` for Pontoon's own shards (docs/internals/scripts.md).
//!
//! The proxy resolves the script or function (`cache`, `lookup`), and sends a [call](crate::protocol::script::CallHead) (`calls`). So a
//! syntax error or an unknown SHA never reaches a log. `SCRIPT` and `FUNCTION` go to the registry's shard, as do the scripts of `EVAL`
//! (`sharing`).

mod cache;
mod calls;
mod lookup;
mod sharing;

use std::sync::Arc;

pub use cache::{Callee, ScriptCache};
pub(super) use calls::as_named;
pub(super) use lookup::RegistryView;

use super::Frontend;
use super::backend::{Backend, Taken};
use super::routing::request::{Answer, RequestKey};
use super::routing::route::Place;
use super::stats::metrics::CommandClass;
use crate::keyspace::SourceKind;
use crate::protocol::command::CommandSpec;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::Args;
use crate::protocol::script::{ScriptError, ScriptFlags, Sha, TOO_MANY_SCRIPTS, read_elsewhere, registry_slot};

/// The kind of a script-related request, which determines how its answer is handled.
#[derive(Debug)]
pub enum ScriptAnswer {
    /// A call, which may have to be retried with its source, or on another shard.
    Call(Arc<Callee>),
    /// A registry lookup. No client gets the answer.
    Lookup,
    /// A batch of scripts offered to the registry. No client gets the answer.
    Offers,
    /// A `SCRIPT LOAD` of a script that was not known here.
    Loaded(Sha),
    /// Libraries were changed.
    Changed,
    /// A `SCRIPT FLUSH`.
    Flushed,
    /// A `SCRIPT LOAD` inside a transaction.
    Queued,
}

/// Why a request does not go to a shard now.
#[derive(Debug)]
enum NotSent {
    Later,
    Error(ScriptError),
}

impl<E: Into<ScriptError>> From<E> for NotSent {
    fn from(error: E) -> Self {
        Self::Error(error.into())
    }
}

impl<B: Backend> Frontend<B> {
    /// Accepts a scripting command, inside or outside a transaction.
    pub(super) fn take_of_scripts(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        let id = self.clients[key as usize].id;
        let result = match spec.name {
            _ if !spec.keys.is_empty() => self.take_call(key, spec, args),
            "script|exists" => self.take_exists(key, args),
            // The flush must not overtake the offer of an earlier `EVAL`.
            "script|flush" if self.must_drain(key) => Err(NotSent::Later),
            "script|load" => self.take_load(key, spec, args),
            _ => Ok(self.take_for_registry(key, spec, args)),
        };
        let taken = result.unwrap_or_else(|not_sent| match not_sent {
            NotSent::Later => Taken::Later,
            NotSent::Error(error) => self.reply_or_queue(key, |out| error.write(out)),
        });
        if taken == Taken::Yes {
            self.end_lookup_wait(id);
        }
        taken
    }

    /// Replies now, or in a transaction queues the reply for `EXEC`.
    fn reply_or_queue(&mut self, key: u32, write: impl FnOnce(&mut Vec<u8>)) -> Taken {
        if self.clients[key as usize].session.in_multi() {
            let mut reply = Vec::new();
            write(&mut reply);
            return self.queue_reply(key, &reply);
        }
        self.stats.answered_here.add(1);
        self.complain_here(key, write);
        Taken::Yes
    }

    fn known_script(&mut self, sha: Sha) -> Option<Arc<Callee>> {
        let script = self.registry.scripts.get(&self.server_state.scripts, sha)?;
        script.note_used(self.wall().get());
        Some(script)
    }

    /// Returns the script with this source, compiling and caching it if necessary.
    fn given_script(&mut self, key: u32, source: &[u8]) -> Result<Arc<Callee>, NotSent> {
        if self.is_registry_changed() {
            // Its timestamp must be later than this process's own flush.
            self.prefer_fresh(key, &[])?;
        }
        let (sha, date_ms) = (Sha::of(source), self.server_state.scripts.after_flushes(self.wall().get()));
        if let Some(script) = self.known_script(sha) {
            script.note_given(date_ms);
            return Ok(script);
        }
        let flags = ScriptFlags::of_script(source)?;
        SourceKind::Script.compile(source)?;
        let script = Callee::new(sha, source.into(), flags, Vec::new());
        script.note_given(date_ms);
        script.note_used(self.wall().get());
        Ok(self.server_state.scripts.add(script))
    }

    fn take_exists(&mut self, key: u32, args: Args<'_>) -> Result<Taken, NotSent> {
        let shas: Vec<Sha> = args.from(2).filter_map(Sha::parse).collect();
        if shas.iter().all(|sha| self.known_script(*sha).is_some()) {
            self.prefer_fresh(key, &shas)?;
        } else {
            self.require_lookup(key, &shas)?;
        }
        let mut reply = Vec::new();
        let mut writer = ReplyWriter::new(&mut reply, false);
        writer.array(args.len() - 2);
        for sha in args.from(2).map(Sha::parse) {
            writer.boolean(sha.is_some_and(|sha| self.known_script(sha).is_some() || self.was_found(key, sha)));
        }
        Ok(self.reply_or_queue(key, |out| out.append(&mut reply)))
    }

    /// In a transaction the script is stored immediately, so that the transaction need not involve the registry's shard.
    fn take_load(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>) -> Result<Taken, NotSent> {
        let script = self.given_script(key, args.get(2))?;
        let answer = match self.clients[key as usize].session.in_multi() {
            true => Some(ScriptAnswer::Queued),
            false => script.shared_ms().is_none().then_some(ScriptAnswer::Loaded(script.sha)),
        };
        Ok(self.send_to_registry(key, spec, args, true, answer))
    }

    fn take_for_registry(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        let answer = match spec.name {
            "script|flush" => Some(ScriptAnswer::Flushed),
            _ => spec.is_write().then_some(ScriptAnswer::Changed),
        };
        let session = &mut self.clients[key as usize].session;
        if session.in_multi() {
            session.transaction_mut().scripts.changes_functions |= spec.is_write();
            session.transaction_mut().scripts.changes_registry |= answer.is_some();
            return self.take_queued(key, spec, args);
        }
        self.send_to_registry(key, spec, args, answer.is_some(), answer)
    }

    /// Sends a command to the registry's shard. If the answer affects the client's next request, that request waits for it.
    fn send_to_registry(
        &mut self,
        key: u32,
        spec: &CommandSpec,
        args: Args<'_>,
        write: bool,
        answer: Option<ScriptAnswer>,
    ) -> Taken {
        let slot = registry_slot();
        let Some(shard) = self.backend.owner(slot) else { return self.refuse_without_owner(key) };
        let request = self.prepare(key, spec, args.bytes(), None);
        self.set_write(request, write);
        if let Some(answer) = answer {
            if !matches!(answer, ScriptAnswer::Loaded(_)) {
                self.await_answer(request);
            }
            self.requests[request].answer = Answer::Script(answer);
        }
        self.launch(request, Place { shard, slot: Some(slot), many: false });
        Taken::Yes
    }

    /// The command table does not say which of these requests go through the log.
    fn set_write(&mut self, key: RequestKey, write: bool) {
        let request = &mut self.requests[key];
        (request.write, request.class) = (write, if write { CommandClass::Write } else { CommandClass::Read });
    }

    /// Applies the side effects of an answer. Returns whether it should still be delivered to the client.
    pub(super) fn script_answered(&mut self, key: RequestKey, kind: ScriptAnswer, answer: &[u8]) -> bool {
        let client = self.requests[key].client;
        match kind {
            ScriptAnswer::Call(callee) => {
                if is_error(answer) {
                    self.script_failed(client, answer);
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
                    self.server_state.scripts.forget(sha);
                }
                true
            }
            ScriptAnswer::Changed | ScriptAnswer::Flushed => {
                self.server_state.scripts.note_change();
                if matches!(kind, ScriptAnswer::Flushed) && !is_error(answer) {
                    self.server_state.scripts.clear();
                }
                true
            }
            ScriptAnswer::Queued if is_error(answer) => {
                self.clients[client as usize].session.break_transaction();
                true
            }
            ScriptAnswer::Queued => {
                self.clients[client as usize].session.transaction_mut().queue_reply(answer);
                self.answer_with(key, b"+QUEUED\r\n".into());
                false
            }
        }
    }
}

/// A transaction's script-related state.
#[derive(Debug, Default)]
pub struct QueuedScripts {
    /// The long sources that it carries. Each is in the first call that needs it.
    sources: std::collections::BTreeSet<Sha>,
    changes_functions: bool,
    /// Whether it changes libraries or flushes scripts.
    pub changes_registry: bool,
    /// Whether one of its scripts may be retried under locks, so that it must be its client's only request in flight.
    pub goes_alone: bool,
}
