//! Detects slow requests for the slow log, and classifies what they waited for.
//!
//! A request may wait twice: before it is accepted, which is called a *hold*, and then for its answer. Each wait is compared with the
//! threshold separately. Holds are excluded from histograms, so that a rate-limited user cannot make a shard look slow.

use std::borrow::Cow;
use std::time::Duration;

use super::holds::Hold;
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::protocol::script::CallHead;
use crate::proxy::clients::client::Client;
use crate::proxy::clients::core::{BackendState, Core};
use crate::proxy::clients::request::{Answer, Request, RequestKey, ScriptAnswer};
use crate::proxy::process::{Callee, ClientId, CommandClass, Env, SlowRequest, WaitedFor};
use crate::topology::ShardName;

/// What stands in the slow log for a whole transaction.
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";
/// A request or reply of at least this size is assumed to be slow because of its size.
const LARGE_BYTES_MIN: usize = 256 * 1024;

impl WaitedFor {
    /// Classifies a request that met no known obstacle.
    pub fn by_kind<B: BackendState>(request: &Request<B>, reply_bytes: usize) -> Self {
        match request.answer {
            _ if request.body().len().max(reply_bytes) >= LARGE_BYTES_MIN => Self::LargeValue,
            Answer::Script(_) => Self::Script,
            _ if request.write => Self::Log,
            _ => Self::Node,
        }
    }
}

impl<B: BackendState> Core<B> {
    /// Records that a client's next request cannot be accepted yet.
    #[cold]
    pub fn note_hold(&mut self, id: ClientId) {
        let client = &self.clients[id];
        let waits_for = match () {
            () if self.guard.throttles(client.reference(id)) => WaitedFor::Rate,
            () if client.draining => WaitedFor::EarlierRequests,
            () if self.pause.holds(self.env.now(), || true) => WaitedFor::Pause,
            () if client.waits_since().is_some() => WaitedFor::News,
            () if !client.is_answered() => WaitedFor::EarlierRequests,
            () => WaitedFor::Proxy,
        };
        self.holds.insert(id, Hold { since: self.env.now(), waits_for });
    }

    /// Adds an answered request to the logs if it was slow or large. Its record must still hold the request, which `bytes` extracts.
    #[inline(always)]
    pub fn note_if_slow<'a>(
        &'a self,
        backend: &B,
        key: RequestKey,
        reply_bytes: usize,
        bytes: impl FnOnce(&'a Request<B>) -> Cow<'a, [u8]>,
    ) {
        let request = &self.requests[key];
        let took = self.env.now().since(request.accepted_at);
        let is_large = (request.body().len() | reply_bytes) >= self.env.large_from();
        if is_large || self.env.slow_from().is_some_and(|slow| took >= slow) {
            self.note_slow(backend, request, took, &bytes(request), reply_bytes);
        }
    }

    #[cold]
    fn note_slow(&self, backend: &B, request: &Request<B>, took: Duration, bytes: &[u8], reply_bytes: usize) {
        // Time spent blocked does not count as latency.
        let is_slow = request.class != CommandClass::Blocking && self.env.slow_from().is_some_and(|slow| took >= slow);
        let named;
        let bytes = match &request.answer {
            Answer::Part(parent) if is_internal(&self.requests[*parent]) => return,
            // A hosted read is timed at its last step, and shown as its client sent it.
            Answer::Part(_) if request.command.id() == CommandId::ReadCopy => return,
            Answer::Part(parent) if request.command.id() == CommandId::ReadHost => {
                let whole = &self.requests[*parent];
                let callee = if let Answer::Scatter(scatter) = &whole.answer { scatter.hosted_callee() } else { None };
                named = callee.and_then(|it| as_named(whole.command.id(), it, whole.body())).unwrap_or_default();
                if callee.is_some() { &named } else { whole.body() }
            }
            // A transaction's commands are timed as a whole.
            Answer::Exec(_) => EXEC,
            Answer::Script(ScriptAnswer::Lookup | ScriptAnswer::Offers) | Answer::Batch(_) => return,
            Answer::Script(ScriptAnswer::Call(callee)) => {
                named = as_named(request.command.id(), callee, bytes).unwrap_or_default();
                &named
            }
            _ => bytes,
        };
        let mut spans = Vec::new();
        if parse_array(bytes, &mut spans).is_err() {
            return;
        }
        let (client, args) = (&self.clients[request.client], Args::new(bytes, &spans));
        log_large(client, args, [request.body().len(), reply_bytes], &self.env);
        // Only the last part counts as slow, because it is the one that the request waited for.
        if is_slow && !matches!(request.answer, Answer::Part(parent) if !lacks_one_part(&self.requests[parent])) {
            log_slow(client, args, took, backend.waited_for(self, request, reply_bytes), &self.env);
        }
    }
}

/// Whether its parts are those of `INFO`, which the client did not send.
fn is_internal<B: BackendState>(parent: &Request<B>) -> bool {
    matches!(&parent.answer, Answer::Scatter(scatter) if scatter.info)
}

fn lacks_one_part<B: BackendState>(parent: &Request<B>) -> bool {
    matches!(&parent.answer, Answer::Scatter(scatter) if scatter.missing == 1)
}

/// Adds a client's request to the slow log.
pub fn log_slow<B: BackendState>(
    client: &Client<B>,
    args: Args<'_>,
    took: Duration,
    (waited_for, shard): (WaitedFor, Option<ShardName>),
    env: &Env,
) {
    let (measure, address, name) = (took.as_micros() as u64, client.socket_address(), client.session.name());
    let request = SlowRequest {
        args,
        measure,
        wall: env.wall(),
        address,
        name,
        user: client.session.user_name(),
        waited_for,
        shard,
    };
    env.server_state().slow_log.push(request, env.server_state().parameters.slow_log_entries());
}

/// Adds a client's request to the logs whose thresholds it reaches. `bytes` are the sizes of the request and of its reply.
pub fn log_large<B: BackendState>(client: &Client<B>, args: Args<'_>, bytes: [usize; 2], env: &Env) {
    let parameters = &env.server_state().parameters;
    for log in (0..bytes.len()).filter(|log| bytes[*log] >= parameters.large_from_bytes()[*log]) {
        let (measure, address, name) = (bytes[log] as u64, client.socket_address(), client.session.name());
        let waited_for = WaitedFor::LargeValue;
        let request = SlowRequest {
            args,
            measure,
            wall: env.wall(),
            address,
            name,
            user: client.session.user_name(),
            waited_for,
            shard: None,
        };
        env.server_state().large_logs[log].push(request, parameters.large_log_entries()[log]);
    }
}

/// Reconstructs a call as the client sent it, for the slow log.
pub fn as_named(command: CommandId, callee: &Callee, call: &[u8]) -> Option<Vec<u8>> {
    let mut spans = Vec::new();
    parse_array(call, &mut spans).ok()?;
    let call = Args::new(call, &spans);
    let (word, name) = (format!("{command:?}").to_ascii_uppercase(), CallHead::of(call)?.name());
    let name = if matches!(command, CommandId::Eval | CommandId::Eval_Ro) { &callee.source[..] } else { &name };
    let words: Vec<&[u8]> = [word.as_bytes(), name].into_iter().chain(call.from(2)).collect();
    Some(request_of(&words))
}

/// Whether a request may contain a password, and so must stay out of the slow log.
pub fn is_secret(spec: &CommandSpec, args: Args<'_>) -> bool {
    let secrets = ["requirepass", "masterauth"];
    match spec.id {
        CommandId::Auth | CommandId::Hello | CommandId::Migrate => true,
        CommandId::Acl => matches!(spec.own_name(), "setuser" | "dryrun"),
        CommandId::Config => (2..args.len()).any(|at| secrets.iter().any(|secret| args.is(at, secret))),
        _ => false,
    }
}
