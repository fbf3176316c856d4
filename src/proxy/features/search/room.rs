//! The memory of a worker's searches: which may start, and how much their results may total.

use std::collections::BTreeMap;
use std::fmt::Debug;

use super::run::Run;
use crate::protocol::deadlines;
use crate::protocol::errors::PROXY_MEMORY;
use crate::protocol::resp::request::Args;
use crate::protocol::search::{Allowance, RESULT_BYTES_MAX};
use crate::proxy::clients::{Acceptance, Answer, RequestKey};
use crate::proxy::forward::{Core, Router};
use crate::proxy::process::{ClientId, Mark, WorkerMemory};

/// A search that needs no more for its requests never waits for other searches.
const SMALL_BYTES_MAX: usize = 64 << 10;
/// The most for the requests and plans of searches that run together. It also bounds the parsing in one turn.
const REQUESTS_BYTES_MAX: usize = 32 << 20;
/// A plan takes up to this many times the length of its query, until the limit on clauses is reached.
const PLAN_FACTOR: usize = 48;
const CLAUSES_BYTES_MAX: usize = 4 << 20;

#[derive(Debug)]
struct Held {
    client: ClientId,
    /// `None` while it decides on its next step.
    run: Option<Run>,
    request_bytes: usize,
    part_bytes: usize,
}

/// One worker's unanswered search commands.
#[derive(Debug, Default)]
pub struct Searches {
    /// By the record of the client's request.
    all: BTreeMap<u32, Held>,
    request_bytes: usize,
    part_bytes: usize,
}

impl Searches {
    pub(super) fn add(&mut self, parent: RequestKey, client: ClientId, request_bytes: usize) {
        let earlier = self.all.insert(parent.0, Held { client, run: None, request_bytes, part_bytes: 0 });
        debug_assert!(earlier.is_none(), "a search ends with its request");
        self.request_bytes += request_bytes;
    }

    pub(super) fn begin_step(&mut self, parent: RequestKey, run: Run) {
        self.all.get_mut(&parent.0).expect("the search has not ended").run = Some(run);
    }

    /// Counts a request's parts as freed, if it is a search.
    pub fn free_parts(&mut self, parent: RequestKey) {
        self.part_bytes -= self.all.get_mut(&parent.0).map_or(0, |held| std::mem::take(&mut held.part_bytes));
    }

    /// Counts its parts as freed. Returns `None` if the request is no search.
    pub(super) fn end_step(&mut self, parent: RequestKey) -> Option<Run> {
        self.free_parts(parent);
        self.all.get_mut(&parent.0)?.run.take()
    }

    /// Returns whether it was large, so that another search may start now.
    pub(super) fn remove(&mut self, parent: RequestKey) -> bool {
        self.end_step(parent);
        let bytes = self.all.remove(&parent.0).map_or(0, |held| held.request_bytes);
        self.request_bytes -= bytes;
        bytes > 0
    }

    /// Drops the searches of a client that has closed.
    pub fn forget(&mut self, client: ClientId) {
        let own = self.all.iter().filter(|(_, held)| held.client == client).map(|(key, _)| RequestKey(*key));
        for parent in Vec::from_iter(own) {
            self.remove(parent);
        }
    }

    pub(super) const fn part_bytes(&self) -> usize {
        self.part_bytes
    }

    /// Counts a shard's reply, if it is part of a search. Returns whether it may be kept.
    pub fn admit_part(&mut self, answer: &Answer, bytes: usize) -> bool {
        let Answer::Part(parent) = answer else { return true };
        let Some(held) = self.all.get_mut(&parent.0) else { return true };
        let fits = self.part_bytes + bytes <= RESULT_BYTES_MAX;
        if fits {
            held.part_bytes += bytes;
            self.part_bytes += bytes;
        }
        fits
    }

    /// Tells the other workers what this one's searches take.
    pub fn publish_search_bytes(&mut self, core: &mut Core) {
        core.memory.set_search_bytes(self.request_bytes);
    }

    /// Returns what a search's requests and plan count as, or postpones or refuses it.
    pub(super) fn admit_search(
        &mut self,
        router: &mut Router,
        id: ClientId,
        args: Args<'_>,
    ) -> Result<usize, Acceptance> {
        let list = router.core.env.server_state().indexes.list();
        let index = args.from(1).next().and_then(|name| list.resolve(name).ok());
        let part_bytes = args.bytes().len() + index.map_or(0, |(_, definition)| definition.canonical().len());
        // Each shard's request is in its record and in its link. The client's record, the round and the plan have the others.
        let copies = 2 * router.backend.nodes.routing.slots_by_owner().len() + 4;
        let query_bytes = crate::protocol::search::query_bytes(args);
        let bytes = copies * part_bytes + (PLAN_FACTOR * query_bytes).min(CLAUSES_BYTES_MAX);
        if bytes <= SMALL_BYTES_MAX {
            router.core.memory.add_input(bytes);
            Ok(0)
        } else if bytes > router.core.memory.bytes_at(Mark::Message).min(RESULT_BYTES_MAX) {
            Err(refuse_for_memory(router, id))
        } else if !self.has_room_for_search(&router.core, bytes) {
            router.core.postpone_within(id, deadlines::LONGEST)?;
            Err(refuse_for_memory(router, id))
        } else {
            router.core.memory.add_input(bytes / 2);
            Ok(bytes)
        }
    }

    /// A worker without searches may run any one, if it is within its part or no other worker has any.
    fn has_room_for_search(&self, core: &Core, bytes: usize) -> bool {
        let room_bytes = core.memory.search_bytes_max();
        match self.request_bytes {
            0 => bytes <= room_bytes || room_bytes == core.memory.bytes_at(Mark::Tight),
            held_bytes => held_bytes + bytes <= room_bytes.min(REQUESTS_BYTES_MAX),
        }
    }
}

/// The memory for merging the shards' results.
#[derive(Clone, Copy)]
pub struct MergeRoom<'a> {
    part_bytes: usize,
    whole_bytes: usize,
    memory: &'a WorkerMemory,
}

impl MergeRoom<'_> {
    /// Runs `merge` within a worker's equal part. If that is too small, runs it again with the whole, which one worker at a time may use.
    pub fn run<T>(self, merge: impl Fn(&mut Allowance) -> T) -> T {
        let run_within = |limit_bytes| {
            let mut allowance = Allowance::new(limit_bytes);
            let result = merge(&mut allowance);
            self.memory.note_freed(allowance.peak_bytes());
            (result, allowance.is_exceeded())
        };
        let (result, is_exceeded) = run_within(self.part_bytes);
        if !is_exceeded || self.part_bytes == self.whole_bytes {
            return result;
        }
        drop(result);
        let _turn = crate::net::lock(self.memory.large_merge());
        run_within(self.whole_bytes).0
    }
}

pub(super) fn merge_room(core: &Core) -> MergeRoom<'_> {
    let bytes = core.memory.bytes_at(Mark::Message);
    MergeRoom {
        part_bytes: (bytes / core.env.settings().workers.max(1)).min(2 * RESULT_BYTES_MAX),
        whole_bytes: bytes.min(2 * RESULT_BYTES_MAX),
        memory: &core.memory,
    }
}

fn refuse_for_memory(router: &mut Router, id: ClientId) -> Acceptance {
    router.core.env.stats().memory_refusals.add(1);
    router.reject(id, PROXY_MEMORY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_merge_beyond_a_workers_part_takes_the_turn_and_may_use_the_whole() {
        let memory = WorkerMemory::new(Default::default(), 64);
        let turn = memory.large_merge();
        let room = MergeRoom { part_bytes: 100, whole_bytes: 6400, memory: &memory };
        let has_turn = |bytes| room.run(|allowance| allowance.add(bytes).ok().map(|()| turn.try_lock().is_err()));
        assert_eq!([100, 6400, 6401].map(has_turn), [Some(false), Some(true), None]);
    }
}
