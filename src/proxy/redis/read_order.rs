//! A read never shows a later write of its own connection. Redis servers remember no replies, so a read that cannot be
//! retried safely fails.

use crate::proxy::redis::Core;
use std::collections::BTreeMap;

use super::RedisShards;
use super::link::{AnswerTo, Expected};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::request_body::RequestBody;
use crate::proxy::clients::{Answer, KeySet, RequestKey};
use crate::proxy::process::{ClientId, Outcome};

impl RedisShards {
    /// A write waits for its client's reads at replicas. Reads behind an unanswered write follow it to the leader, so that a pipeline
    /// waits once and not for every read.
    #[inline(never)]
    pub(super) fn keep_read_order(&mut self, core: &mut Core, key: RequestKey) {
        let request = &core.requests[key];
        self.had_replica_reads = true;
        let id = core.requests.id(if let Answer::Part(parent) = request.answer { parent } else { key });
        let client = &mut core.clients[request.client].backend;
        if request.write {
            client.last_write = id;
        } else if core.requests.find(client.last_write).is_some() {
            core.requests[key].require_level(ReadLevel::Strong);
        } else {
            client.last_replica_read = id;
        }
    }

    /// Called for each request of a client that has sent `READONLY`.
    #[inline(never)]
    pub(super) fn prepare_fallback(&mut self, core: &mut Core, key: RequestKey) {
        // Its writes must be noted before the first read falls back.
        self.had_replica_reads = true;
        if self.may_fall_back(core, key) {
            core.requests[key].require_level(ReadLevel::Any);
            core.env.stats().fallback_reads.add(1);
        }
    }

    fn may_fall_back(&self, core: &Core, key: RequestKey) -> bool {
        let request = &core.requests[key];
        let shard = &self.shards[request.shard.at()];
        let is_allowed = request.fallback == Some(ReadLevel::Any) && !request.write && !request.backend.own;
        is_allowed && shard.leader.is_none() && !shard.replicas.is_empty()
    }

    /// Sends such a client's parked reads to replicas, unless it has an unanswered write.
    pub(super) fn fall_back_parked(&mut self, core: &mut Core, shard: usize) {
        let has_no_write =
            |key: RequestKey| core.requests.find(core.clients[core.requests[key].client].backend.last_write).is_none();
        let parked = self.shards[shard].parked.iter().flatten().copied();
        for key in Vec::from_iter(parked.filter(|key| self.may_fall_back(core, *key) && has_no_write(*key))) {
            self.withdraw_parked(core, key);
            self.prepare_fallback(core, key);
            self.keep_read_order(core, key);
            self.dispatch(core, key);
        }
    }

    /// Handles a connection that broke after `sent` bytes with the replies in `due` outstanding. Fails the requests whose retry would
    /// follow a later write of their client that may have been executed.
    pub(super) fn give_up_overtaken<'a>(
        &mut self,
        core: &mut Core,
        due: impl DoubleEndedIterator<Item = &'a Expected>,
        sent: u64,
    ) {
        let mut written: BTreeMap<ClientId, KeySet> = BTreeMap::new();
        for expected in due.rev() {
            let AnswerTo::Request(id) = expected.due else { continue };
            let Some(key) = core.requests.find(id) else { continue };
            let request = &core.requests[key];
            let (client, body) = (request.client, RequestBody::Command(request.body()));
            if request.write && expected.end <= sent {
                let keys = written.entry(client).or_default();
                // Another client may have seen the write, and changed any key in response.
                if core.clients[client].is_ordered(&core.requests) {
                    keys.add_all()
                } else {
                    keys.add(body)
                }
                if core.clients[client].backend.refused > 0 {
                    self.fail_overtaken(core, client, request.shard.at(), request.backend.sequence);
                }
            } else if !request.write && written.get_mut(&client).is_some_and(|keys| keys.overlaps(body)) {
                self.fail(core, key, Outcome::TimedOut, errors::READ_NOT_RETRIED);
            }
        }
    }
}

/// Like [`Core::answer_later`]. The client's last write or read keeps standing for the earlier ones until its reply is written.
pub(super) fn list_answer(core: &mut Core, key: RequestKey, reply: Vec<u8>) {
    let old_id = core.requests.id(key);
    core.answer_later(key, reply);
    let client = &mut core.clients[core.requests[key].client].backend;
    for last in [&mut client.last_write, &mut client.last_replica_read] {
        if *last == old_id {
            *last = core.requests.id(key);
        }
    }
}
