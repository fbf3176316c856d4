//! Requests that may read undeclared keys: `SORT` with patterns, and scripts.
//!
//! A server assumes that it has all keys. With several groups, such a request could silently return a wrong result.
//! Invariant: with several groups, a request is forwarded only if one group has all the keys that can be derived from it.

use std::sync::Arc;

use super::learned::Handling;
use super::{RedisShards, Router};
use crate::protocol::command::{CommandError, CommandId, CommandSpec, KeyPlace, KeySpec, resolve_with_foreign};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::{Args, request_of};
use crate::protocol::script::{NO_FUNCTION, NO_SCRIPT, ScriptFlags, Sha};
use crate::proxy::clients::Acceptance;
use crate::proxy::process::{CacheIndex, Callee, ClientId, Env, KeyScope, are_tagged};
use crate::proxy::routing::ShardMap;
use crate::topology::{Slot, hash_tag};

/// The call is refused unless [`Router::prove_call`] finds that its script uses only declared keys.
const NEEDS_PROOF: CommandError = CommandError::OtherKeys(errors::UNDECLARED_KEYS);

pub fn needs_proof(error: CommandError) -> bool {
    matches!(error, CommandError::OtherKeys(errors::UNDECLARED_KEYS))
}

fn is_call(spec: &CommandSpec) -> bool {
    spec.name.starts_with("eval") || spec.name.starts_with("fcall")
}

/// Also true without keys: the count is then invalid, and the server reports that.
fn share_a_hash_tag<'a>(mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
    let Some(first) = keys.next() else { return true };
    are_tagged([first].into_iter()) && keys.all(|key| hash_tag(key) == hash_tag(first))
}

/// The scripts whose sources this proxy has seen. A server does not reveal a source.
#[derive(Debug, Default)]
pub struct SeenScripts(CacheIndex);

impl SeenScripts {
    pub fn add(&mut self, source: &[u8], env: &Env) -> Arc<Callee> {
        let sha = Sha::of(source);
        let new = || Callee::new(sha, source.into(), ScriptFlags::default(), Vec::new());
        self.get(sha, env).unwrap_or_else(|| env.server_state().scripts.add(new()))
    }

    fn get(&mut self, sha: Sha, env: &Env) -> Option<Arc<Callee>> {
        self.0.get(&env.server_state().scripts, sha).inspect(|script| script.note_used(env.wall().get()))
    }

    /// Rewrites a `SCRIPT EXISTS` so that unseen scripts count as missing, and their clients load them again.
    pub fn hide_unseen(&mut self, args: Args<'_>, env: &Env) -> Vec<u8> {
        let mut words = Vec::from_iter(args.from(0));
        for word in &mut words[2..] {
            if Sha::parse(word).is_some_and(|sha| self.get(sha, env).is_none()) {
                *word = &[b'0'; 40];
            }
        }
        request_of(&words)
    }
}

impl Router {
    /// Whether a script needs a proof unless its keys share a hash tag.
    pub(super) fn checks_scripts(&self) -> bool {
        self.backend.order.len() > 1 && !self.core.env.server_state().redis_shards.allows_undeclared_keys
    }

    /// Returns the command of a call if its script or function can use only the keys that it declares.
    pub(super) fn prove_call(&mut self, id: ClientId, args: Args<'_>) -> Result<&'static CommandSpec, Acceptance> {
        let spec = resolve_with_foreign(args).expect("it is a call");
        if !self.checks_scripts() {
            return Ok(spec);
        }
        let (scripts, env) = (&mut self.backend.scripts, &self.core.env);
        let scope = if spec.name.starts_with("evalsha") {
            let script = Sha::parse(args.get(1)).and_then(|sha| scripts.get(sha, env));
            script.map(|script| script.analysis().scope).ok_or_else(|| NO_SCRIPT.to_owned())
        } else if spec.name.starts_with("eval") {
            Ok(scripts.add(args.get(1), env).analysis().scope)
        } else {
            self.scope_of_function(id, args.get(1))?
        };
        match scope {
            Ok(KeyScope::Declared) => Ok(spec),
            Ok(_) => Err(self.refuse_known(id, errors::UNDECLARED_KEYS)),
            Err(error) => Err(self.refuse_known(id, &error)),
        }
    }

    /// The keys that the library of a function can use, or the error for its call.
    fn scope_of_function(&mut self, id: ClientId, name: &[u8]) -> Result<Result<KeyScope, String>, Acceptance> {
        self.backend.learned.follow_function_changes(self.core.env.server_state().scripts.changes());
        if !self.backend.learned.knows_function(name, self.core.env.now()) {
            // An earlier request may be loading the function.
            self.core.clients.await_replies(id)?;
        }
        let lane = self.backend.lookup_lane(&self.core.env);
        match self.backend.learned.function(name, lane, &mut self.backend.links, &self.core.env) {
            Handling::Function(scope) => Ok(scope.ok_or_else(|| NO_FUNCTION.to_owned())),
            Handling::Asked => {
                self.backend.learned.wait(self.core.clients.reference(id));
                Err(Acceptance::Later)
            }
            Handling::Unasked => Err(self.core.clients.postpone(id)),
            _ => Ok(Err(errors::not_sent("no server could be asked for the code of this function"))),
        }
    }
}

impl RedisShards {
    /// Checks that one group has all keys of a command with movable keys, and returns the command.
    ///
    /// # Errors
    /// The request may need several groups.
    #[cold]
    pub(super) fn with_known_keys(
        &self,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<&'static CommandSpec, CommandError> {
        if self.order.len() <= 1 {
            return Ok(spec);
        }
        if let (CommandId::Foreign, [KeySpec { place: KeyPlace::Counted { number, .. }, .. }]) = (spec.id, spec.keys) {
            if parse_i64(args.get((*number).into())) == Some(0) {
                return Err(CommandError::Keyless(spec));
            }
            let may_stray = is_call(spec) && !share_a_hash_tag(spec.key_positions(args).map(|at| args.get(at)));
            return if may_stray { Err(NEEDS_PROOF) } else { Ok(spec) };
        }
        let reads_others = if spec.name.starts_with("sort") { self.sorts_by_others(args) } else { None };
        reads_others.map_or(Ok(spec), |error| Err(CommandError::OtherKeys(error)))
    }

    /// The error for a `SORT` whose patterns may refer to keys outside the sorted key's group.
    fn sorts_by_others(&self, args: Args<'_>) -> Option<&'static str> {
        let owner = self.owner(Slot::of_key(args.get(1)));
        let is_elsewhere = |pattern: &[u8]| {
            // A pattern without `*` refers to no key.
            let Some(star) = memchr::memchr(b'*', pattern) else { return false };
            let before = &pattern[..star];
            let has_tag = hash_tag(before).len() < before.len();
            !has_tag || self.owner(Slot::of_key(before)) != owner
        };
        let mut at = 2;
        while at + 1 < args.len() {
            let error = if args.is(at, "by") { errors::SORT_BY_SLOTS } else { errors::SORT_GET_SLOTS };
            at += match () {
                () if args.is(at, "by") || args.is(at, "get") => {
                    if is_elsewhere(args.get(at + 1)) {
                        return Some(error);
                    }
                    2
                }
                () if args.is(at, "limit") => 3,
                () if args.is(at, "store") => 2,
                () => 1,
            };
        }
        None
    }
}
