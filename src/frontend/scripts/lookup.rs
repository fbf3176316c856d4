//! A worker's cached view of the script registry. It is refreshed by one `strong` read at a time, which serves all of the worker's clients.
//!
//! A client that waits for a lookup is not read, so nothing overtakes its request. While scripts are being called, the view is refreshed
//! twice a second in the background. If the registry does not respond, the cached view stays in use: its shard may be down while others
//! serve.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::super::backend::Backend;
use super::super::{Frontend, NOBODY};
use super::cache::{CacheIndex, Callee};
use super::sharing::ShareQueue;
use super::{NotSent, ScriptAnswer};
use crate::frontend::routing::request::Answer;
use crate::frontend::routing::route::Place;
use crate::net::{Moment, RoundTrip};
use crate::protocol::command::lookup;
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::script::{
    LibraryRecord, LookupReply, ScriptError, ScriptFlags, Sha, ShareOutcome, registry_slot, write_lookup,
};

/// The maximum delay before another process's change is visible here.
const FRESH_FOR: Duration = Duration::from_secs(1);
/// How long a request waits for an optional lookup, in addition to twice the usual lookup latency.
const PATIENCE: Duration = Duration::from_millis(250);

/// One worker's view of the registry.
#[derive(Debug, Default)]
pub struct RegistryView {
    pub(super) scripts: CacheIndex,
    pub(super) shares: ShareQueue,
    /// The scripts that the last lookup found. They may be more than the cache holds.
    found: BTreeSet<Sha>,
    /// Keyed by lowercase name.
    pub(super) functions: BTreeMap<Vec<u8>, Arc<Callee>>,
    /// The version of the libraries.
    version: Option<u64>,
    /// How many of this process's own changes the view includes.
    changes: u64,
    /// When the last lookup ended.
    ended: Option<Moment>,
    /// The lookup in flight: its start time, and the process's change count at that time.
    open: Option<(Moment, u64)>,
    /// How long successful lookups take.
    round_trip: RoundTrip,
    /// Keyed by client ID.
    waiters: BTreeMap<u64, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    client: u32,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// It waits for the next lookup, and wants these scripts.
    Queued(Vec<Sha>),
    Asked,
    Answered(Result<(), ScriptError>),
}

impl<B: Backend> Frontend<B> {
    /// Whether this process has changed the registry since this worker's last lookup.
    pub(super) fn is_registry_changed(&self) -> bool {
        self.registry.changes != self.server_state.scripts.changes()
    }

    /// Succeeds once a lookup that started after the client's request arrived has been answered.
    pub(super) fn require_lookup(&mut self, client: u32, wanted: &[Sha]) -> Result<(), NotSent> {
        let id = self.clients[client as usize].id;
        self.registry.waiters.entry(id).or_insert_with(|| Waiter { client, stage: Stage::Queued(wanted.into()) });
        if matches!(self.registry.waiters[&id].stage, Stage::Queued(_)) {
            self.begin_lookup();
        }
        match &self.registry.waiters[&id].stage {
            Stage::Answered(result) => Ok(result.clone()?),
            Stage::Queued(_) | Stage::Asked => Err(NotSent::Later),
        }
    }

    /// Succeeds if the view is fresh, or the registry is unreachable. `wanted` is fetched too, since it may have been flushed and reloaded.
    pub(super) fn prefer_fresh(&mut self, client: u32, wanted: &[Sha]) -> Result<(), NotSent> {
        let age = self.registry.ended.map_or(FRESH_FOR, |ended| self.now.since(ended));
        if age < FRESH_FOR && !self.is_registry_changed() {
            if age >= FRESH_FOR / 2 {
                self.begin_lookup();
            }
            return Ok(());
        }
        let patience = PATIENCE + self.registry.round_trip.allowance() * 2;
        let is_overdue = self.registry.open.is_some_and(|(since, _)| self.now.since(since) >= patience);
        if is_overdue || !matches!(self.require_lookup(client, wanted), Err(NotSent::Later)) {
            return Ok(());
        }
        self.postpone(client);
        Err(NotSent::Later)
    }

    /// Whether the lookup that a client has waited for found a script.
    pub(super) fn was_found(&self, client: u32, sha: Sha) -> bool {
        let waiter = self.registry.waiters.get(&self.clients[client as usize].id);
        waiter.is_some_and(|it| matches!(it.stage, Stage::Answered(Ok(())))) && self.registry.found.contains(&sha)
    }

    /// Discards a client's lookup result once its request is accepted, because the result is not valid for its next request.
    pub(super) fn end_lookup_wait(&mut self, id: u64) {
        self.registry.waiters.remove(&id);
    }

    fn begin_lookup(&mut self) {
        if self.registry.open.is_some() {
            return;
        }
        self.registry.open = Some((self.now, self.server_state.scripts.changes()));
        let mut wanted = Vec::new();
        for waiter in self.registry.waiters.values_mut() {
            if let Stage::Queued(shas) = &mut waiter.stage {
                wanted.append(shas);
                waiter.stage = Stage::Asked;
            }
        }
        wanted.sort_unstable();
        wanted.dedup();
        let slot = registry_slot();
        let Some(shard) = self.backend.owner(slot) else { return self.end_lookup(&Err(errors::NO_OWNER.into())) };
        let mut body = Vec::new();
        write_lookup(self.registry.version, &wanted, &mut body);
        let key = self.claim(NOBODY, lookup(b"script").expect("SCRIPT is a command"), body.len());
        let request = &mut self.requests[key];
        (request.level, request.answer) = (ReadLevel::Strong, Answer::Script(ScriptAnswer::Lookup));
        request.fill_with(body);
        self.launch(key, Place { shard, slot: Some(slot), many: false });
    }

    pub(super) fn lookup_answered(&mut self, answer: &[u8]) {
        let result = match (LookupReply::read(answer), answer) {
            (Some(reply), _) => {
                self.learn(&reply);
                Ok(())
            }
            (None, [b'-', error @ ..]) => Err(ScriptError(error.trim_ascii_end().into())),
            (None, _) => Err(errors::UNEXPECTED_REPLY.into()),
        };
        self.end_lookup(&result);
    }

    /// Resumes all waiting clients. The first one that arrived too late for this lookup starts the next.
    fn end_lookup(&mut self, result: &Result<(), ScriptError>) {
        if let (Some((since, _)), Ok(())) = (self.registry.open, result) {
            self.registry.round_trip.note(self.now.since(since));
        }
        (self.registry.open, self.registry.ended) = (None, Some(self.now));
        self.registry.waiters.retain(|id, waiter| {
            if matches!(waiter.stage, Stage::Asked) {
                waiter.stage = Stage::Answered(result.clone());
            }
            self.resumable.push((waiter.client, *id));
            self.clients.get(waiter.client as usize).is_some_and(|client| client.id == *id)
        });
    }

    fn learn(&mut self, reply: &LookupReply<'_>) {
        let (wall_ms, cache, view) = (self.wall().get(), &self.server_state.scripts, &mut self.registry);
        view.changes = view.open.map_or(view.changes, |(_, changes)| changes);
        cache.hear_of_flush(reply.flushed_ms);
        view.found.clear();
        for source in &reply.sources {
            let flags = ScriptFlags::of_script(source).unwrap_or_default();
            let script = Callee::new(Sha::of(source), (*source).into(), flags, Vec::new());
            script.note_given(reply.flushed_ms + 1);
            script.note_used(wall_ms);
            // The reply does not say whether it was loaded. The first offer finds out.
            script.note_shared(ShareOutcome::Shared, wall_ms);
            view.found.insert(cache.add(script).sha);
        }
        if view.version.replace(reply.version) == Some(reply.version) {
            return;
        }
        view.functions.clear();
        for library in reply.libraries.iter().filter_map(|bytes| LibraryRecord::read(bytes)) {
            let (sha, source) = (Sha::of(library.source), Arc::<[u8]>::from(library.source));
            for function in library.functions {
                let callee = Callee::new(sha, Arc::clone(&source), function.flags, function.name);
                view.functions.insert(callee.function.to_ascii_lowercase(), Arc::new(callee));
            }
        }
    }
}
