//! The memory parts of `INFO` and `CONFIG`. The client waits while the proxy polls the nodes.
//!
//! `CONFIG SET` returns once all responsive nodes use the new values, so they apply to the client's next write on any node. The command
//! then runs like any other, and sets the values that are already in effect.

use std::time::Duration;

use super::link::Stage;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::{ClientId, Frontend, MemoryRequest, Taken};
use crate::net::Moment;
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::errors;
use crate::protocol::internal::frame::{FrameError, Kind, put_numbered, split_numbered};
use crate::protocol::reports::memory::MemoryReport;
use crate::protocol::resp::request::Args;
use crate::proxy::raft::RaftShards;
use crate::topology::MemoryChange;
use crate::topology::config::MemoryConfig;

/// How long to wait for a connected node that does not respond, plus a round trip for each exchange.
const PATIENCE: Duration = Duration::from_millis(500);
/// The interval between polls for whether a change has taken effect.
const ASK_AGAIN: Duration = Duration::from_millis(10);

/// The poll that a client waits for.
#[derive(Clone, Copy, Debug)]
pub struct MemoryPoll {
    number: u64,
    asked: Moment,
    deadline: Moment,
}

impl RaftShards {
    /// The sum of the last memory reports of all nodes.
    pub(in crate::proxy::raft) fn memory(&self) -> MemoryReport {
        let record = self.catalog.as_ref().map(|(catalog, _)| catalog.memory).unwrap_or_default();
        let known = MemoryReport { config: record.config, changed: record.changed, ..MemoryReport::default() };
        let told = self.links.iter().map(|link| match link.stage {
            Stage::Open => link.memory.1,
            Stage::Closed | Stage::Greeting => MemoryReport { used_bytes: 0, own_limit_bytes: 0, ..link.memory.1 },
        });
        told.fold(known, MemoryReport::merge)
    }

    /// Each connected node's response to this poll or a later one.
    fn answers(&self, number: u64) -> impl Iterator<Item = Option<&MemoryReport>> {
        let open = self.links.iter().filter(|link| link.stage == Stage::Open);
        open.map(move |link| (link.memory.0 >= number).then_some(&link.memory.1))
    }
}

impl Frontend<RaftShards> {
    /// Makes a connection command wait for the nodes if it concerns memory. Returns `None` if it can be answered now.
    pub(in crate::proxy::raft) fn await_memory(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Option<Taken> {
        let question = self.clients[id].backend.memory_question.take();
        let request = MemoryRequest::of(spec, args, &self.server_state.parameters)?;
        if self.backend.level().is_first() {
            return (spec.id == CommandId::Config && self.awaits_catalog(id)).then(|| self.clients.postpone(id));
        }
        let Some(question) = question.map(|question| *question) else {
            if self.clients.must_drain(id) {
                return Some(Taken::Later);
            }
            return Some(self.ask_for_memory(id, None, self.now + self.settings.limits.request_deadline));
        };
        let lacks_answers = self.backend.answers(question.number).any(|answer| answer.is_none());
        if lacks_answers && self.now.since(question.asked) < PATIENCE + self.backend.round_trip() {
            return Some(self.wait_for_answers(id, question));
        }
        if request.sets() { self.change_memory(id, request, question) } else { None }
    }

    /// Whether a client should wait briefly for a catalog that may have a higher feature level, such as just after the proxy starts.
    fn awaits_catalog(&mut self, id: ClientId) -> bool {
        let revision = self.backend.routing.revision();
        let is_behind = self.backend.catalog.is_none() || self.backend.links.iter().any(|link| link.has > revision);
        is_behind
            && self.now.since(*self.clients[id].waits_since.get_or_insert(self.now))
                < PATIENCE + self.backend.round_trip() * 2
    }

    /// Runs the next step of a configuration change. Returns `None` when it is complete.
    fn change_memory(&mut self, id: ClientId, request: MemoryRequest, question: MemoryPoll) -> Option<Taken> {
        let present = self.backend.memory();
        let Some(config) = wanted(request, &present) else {
            return Some(self.refuse_known(id, &errors::above_own_limit(present.own_limit_bytes)));
        };
        let answers = || self.backend.answers(question.number).flatten();
        if present.config == config && answers().next().is_some() && answers().all(|report| report.config == config) {
            return None;
        }
        if self.now >= question.deadline {
            return Some(self.refuse_known(id, errors::CONFIG_TIMEOUT));
        }
        if self.now.since(question.asked) < ASK_AGAIN {
            return Some(self.wait_for_answers(id, question));
        }
        Some(self.ask_for_memory(id, Some(MemoryChange { config, base: present.changed }), question.deadline))
    }

    fn ask_for_memory(&mut self, id: ClientId, change: Option<MemoryChange>, deadline: Moment) -> Taken {
        // Polls from the same turn are sent together, so they can share a number.
        let number = self.now.since(Moment::default()).as_nanos() as u64 + 1;
        let json = serde_json::to_vec(&change).expect("a change is plain data");
        for node in (0..self.backend.links.len() as u32).map(NodeIndex) {
            let link = &mut self.backend.links[node.at()];
            if link.stage == Stage::Open {
                link.outbox.put_with(|out| put_numbered(out, Kind::Memory, number, &json));
                self.mark_node(node);
            }
        }
        self.wait_for_answers(id, MemoryPoll { number, asked: self.now, deadline })
    }

    fn wait_for_answers(&mut self, id: ClientId, question: MemoryPoll) -> Taken {
        self.clients[id].backend.memory_question = Some(Box::new(question));
        self.clients.postpone(id)
    }

    /// Handles a node's memory report.
    pub(super) fn take_memory(&mut self, node: NodeIndex, payload: &[u8]) -> Result<(), FrameError> {
        let (number, json) = split_numbered(payload)?;
        let report = serde_json::from_slice(json).map_err(|_| FrameError::Malformed("memory"))?;
        self.backend.links[node.at()].memory = (number, report);
        if self.backend.answers(number).all(|answer| answer.is_some()) {
            self.clients.wake_postponed();
        }
        Ok(())
    }
}

/// The configuration that the request asks for. `None` if it would have no effect because a node's own limit is lower.
fn wanted(request: MemoryRequest, present: &MemoryReport) -> Option<MemoryConfig> {
    let limit_bytes = match request.limit_bytes {
        None => present.config.limit_bytes,
        Some(asked) if asked == present.limit_bytes() => present.config.limit_bytes,
        // Setting the value that `CONFIG GET` originally returned restores the nodes' own limits.
        Some(asked) if asked == present.own_limit_bytes => 0,
        Some(asked) => asked,
    };
    let config = MemoryConfig { limit_bytes, policy: request.policy.unwrap_or(present.config.policy) };
    let after = MemoryReport { config, ..*present };
    request.limit_bytes.is_none_or(|asked| asked == after.limit_bytes()).then_some(config)
}
