//! A worker's cached view of the script registry. It is refreshed by one `strong` read at a time, which serves all of the worker's clients.
//!
//! A client that waits for a lookup is not read, so nothing overtakes its request. While scripts are being called, the view is refreshed
//! twice a second in the background. If the registry does not respond, the cached view stays in use: its shard may be down while others
//! serve.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::net::{Moment, RoundTrip};
use crate::protocol::errors;
use crate::protocol::script::{LibraryRecord, LookupReply, ScriptError, ScriptFlags, Sha, ShareOutcome, write_lookup};
use crate::proxy::clients::ClientTable;
use crate::proxy::process::{CacheIndex, Callee, ClientId, ClientRef, ScriptCache};
use crate::proxy::routing::Backend;

/// The maximum delay before another process's change is visible here, if its announcement does not arrive.
pub const FRESH_FOR: Duration = Duration::from_secs(1);
/// How long a request waits for an optional lookup, in addition to twice the usual lookup latency.
const TIMEOUT: Duration = Duration::from_millis(250);

/// One worker's view of the registry.
#[derive(Debug, Default)]
pub struct RegistryView {
    scripts: CacheIndex,
    /// The scripts that the last lookup found. They may be more than the cache holds.
    found: BTreeSet<Sha>,
    /// Keyed by lowercase name.
    functions: BTreeMap<Vec<u8>, Arc<Callee>>,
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
    /// Keyed by client serial number.
    waiters: BTreeMap<u64, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    client: ClientId,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// It waits for the next lookup, and wants these scripts.
    Queued(Vec<Sha>),
    Asked,
    Answered(Result<(), ScriptError>),
}

/// Whether a request may use the view without waiting for a lookup.
#[derive(Clone, Copy, Debug)]
pub(super) enum Freshness {
    /// It may: the view is recent, or the registry does not respond.
    Usable,
    /// It may, but a lookup should start in the background.
    Aging,
    Stale,
}

impl RegistryView {
    pub(super) fn script(&mut self, cache: &ScriptCache, sha: Sha) -> Option<Arc<Callee>> {
        self.scripts.get(cache, sha)
    }

    pub(super) fn function(&self, name: &[u8]) -> Option<Arc<Callee>> {
        self.functions.get(name).or_else(|| self.functions.get(&name.to_ascii_lowercase())).cloned()
    }

    /// Whether this process has changed the registry since this worker's last lookup.
    pub(super) fn is_outdated(&self, cache: &ScriptCache) -> bool {
        self.changes != cache.changes()
    }

    #[inline]
    pub(super) fn freshness(&self, cache: &ScriptCache, now: Moment) -> Freshness {
        let age = self.ended.map_or(FRESH_FOR, |ended| now.since(ended));
        if age < FRESH_FOR && !self.is_outdated(cache) {
            return if age >= FRESH_FOR / 2 { Freshness::Aging } else { Freshness::Usable };
        }
        let timeout = TIMEOUT + self.round_trip.allowance() * 2;
        let is_overdue = self.open.is_some_and(|(since, _)| now.since(since) >= timeout);
        if is_overdue { Freshness::Usable } else { Freshness::Stale }
    }

    /// Makes a client wait for a lookup, unless it already does. Returns whether that lookup has yet to start.
    pub(super) fn enqueue(&mut self, client: ClientRef, wanted: &[Sha]) -> bool {
        let new = || Waiter { client: client.id, stage: Stage::Queued(wanted.into()) };
        matches!(self.waiters.entry(client.serial).or_insert_with(new).stage, Stage::Queued(_))
    }

    /// The result of the lookup that a client has waited for, once it has ended.
    pub(super) fn result(&self, serial: u64) -> Option<&Result<(), ScriptError>> {
        if let Stage::Answered(result) = &self.waiters.get(&serial)?.stage { Some(result) } else { None }
    }

    pub(super) fn is_waiting(&self, serial: u64) -> bool {
        self.waiters.contains_key(&serial) && self.result(serial).is_none()
    }

    /// Gives one waiting client a result before its lookup ends.
    pub(super) fn fail(&mut self, serial: u64, error: ScriptError) {
        self.waiters.get_mut(&serial).expect("it waits").stage = Stage::Answered(Err(error));
    }

    /// Whether a client's lookup found a script.
    pub(super) fn was_found(&self, serial: u64, sha: Sha) -> bool {
        matches!(self.result(serial), Some(Ok(()))) && self.found.contains(&sha)
    }

    /// Discards a client's lookup result once its request is accepted, because the result is not valid for its next request.
    pub(super) fn forget(&mut self, serial: u64) {
        self.waiters.remove(&serial);
    }

    /// Starts a lookup for all waiting clients and returns its request, unless one is in flight.
    pub(super) fn begin(&mut self, cache: &ScriptCache, now: Moment) -> Option<Vec<u8>> {
        if self.open.is_some() {
            return None;
        }
        self.open = Some((now, cache.changes()));
        let (mut wanted, mut request) = (Vec::new(), Vec::new());
        for waiter in self.waiters.values_mut() {
            if let Stage::Queued(shas) = &mut waiter.stage {
                wanted.append(shas);
                waiter.stage = Stage::Asked;
            }
        }
        wanted.sort_unstable();
        wanted.dedup();
        write_lookup(self.version, &wanted, &mut request);
        Some(request)
    }

    /// Updates the view and the cache from the registry's answer.
    pub(super) fn receive_answer(
        &mut self,
        answer: &[u8],
        cache: &ScriptCache,
        wall_ms: u64,
    ) -> Result<(), ScriptError> {
        match (LookupReply::read(answer), answer) {
            (Some(reply), _) => {
                self.learn(&reply, cache, wall_ms);
                Ok(())
            }
            (None, [b'-', error @ ..]) => Err(ScriptError(error.trim_ascii_end().into())),
            (None, _) => Err(errors::UNEXPECTED_REPLY.into()),
        }
    }

    /// Ends the lookup, and resumes all waiting clients. The first one that arrived too late for it starts the next.
    pub(super) fn end<B: Backend>(
        &mut self,
        result: &Result<(), ScriptError>,
        clients: &mut ClientTable<B>,
        now: Moment,
    ) {
        if let (Some((since, _)), Ok(())) = (self.open, result) {
            self.round_trip.note(now.since(since));
        }
        (self.open, self.ended) = (None, Some(now));
        self.waiters.retain(|serial, waiter| {
            if matches!(waiter.stage, Stage::Asked) {
                waiter.stage = Stage::Answered(result.clone());
            }
            let client = ClientRef { id: waiter.client, serial: *serial };
            clients.wake(client);
            clients.find(client).is_some()
        });
    }

    fn learn(&mut self, reply: &LookupReply<'_>, cache: &ScriptCache, wall_ms: u64) {
        self.changes = self.open.map_or(self.changes, |(_, changes)| changes);
        cache.hear_of_flush(reply.flushed_ms);
        self.found.clear();
        for source in &reply.sources {
            let flags = ScriptFlags::of_script(source).unwrap_or_default();
            let script = Callee::new(Sha::of(source), (*source).into(), flags, Vec::new());
            script.note_given(reply.flushed_ms + 1);
            script.note_used(wall_ms);
            // The reply does not say whether it was loaded. The first offer finds out.
            script.note_shared(ShareOutcome::Shared, wall_ms);
            self.found.insert(cache.add(script).sha);
        }
        if self.version.replace(reply.version) == Some(reply.version) {
            return;
        }
        self.functions.clear();
        for library in reply.libraries.iter().filter_map(|bytes| LibraryRecord::read(bytes)) {
            let (sha, source) = (Sha::of(library.source), Arc::<[u8]>::from(library.source));
            let scope = Arc::default();
            for function in library.functions {
                let callee = Callee::new(sha, Arc::clone(&source), function.flags, function.name).sharing_scope(&scope);
                self.functions.insert(callee.function.to_ascii_lowercase(), Arc::new(callee));
            }
        }
    }
}
