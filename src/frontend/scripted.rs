//! A mock backend for frontend tests: two shards whose answers the test supplies.

use super::backend::{Backend, Taken};
use super::routing::request::{Request, RequestKey, State};
use super::routing::scatter::Cut;
use super::stats::metrics::WorkerStats;
use super::{Frontend, Settings};
use crate::cluster_view::routing::ShardIndex;
use crate::net::Moment;
use crate::protocol::command::{CommandError, CommandSpec, Merge, resolve};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::request::Args;
use crate::topology::{SLOT_COUNT, ShardName, Slot};

/// Each has half of the slots.
const SHARDS: u32 = 2;

/// Records the requests that it receives. `L` is extra state for tests of shard connections.
#[derive(Debug)]
pub struct Scripted<L = ()> {
    /// Unanswered requests, in arrival order.
    pub launched: Vec<RequestKey>,
    /// Extra state for tests of shard connections.
    pub links: L,
    names: Vec<ShardName>,
}

impl<L: Default + std::fmt::Debug + 'static> Backend for Scripted<L> {
    type Client = ();
    type Request = ();

    const HEARS_OF_OWNERS: bool = false;
    const TELLS_CLIENTS_APART: bool = false;

    fn new(_: &Settings, _: Moment) -> Self {
        let names = ["a", "b"].map(ShardName::new);
        Self { launched: Vec::new(), links: L::default(), names: names.to_vec() }
    }

    fn new_client(&self) {}

    fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        Some(ShardIndex(slot.index() as u32 * SHARDS / SLOT_COUNT as u32))
    }

    fn shards(&self) -> impl Iterator<Item = ShardIndex> {
        (0..SHARDS).map(ShardIndex)
    }

    fn shard_name(&self, shard: ShardIndex) -> &ShardName {
        &self.names[shard.at()]
    }

    fn can_count_keys(&self) -> bool {
        false
    }

    fn resolve(&self, args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
        resolve(args)
    }

    fn take(side: &mut Frontend<Self>, client: u32, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        let taken = side.take_one_shard(client, spec, args, None);
        if spec.is_blocking() {
            side.block(side.backend.launched[side.backend.launched.len() - 1]);
        }
        taken
    }

    fn fill_part(request: &mut Request<Self>, args: Args<'_>, cut: &Cut, part: usize, _: Merge) {
        cut.write_part(args, part, &mut request.bytes);
    }

    fn fill_transaction(request: &mut Request<Self>, transaction: Vec<u8>) {
        request.fill_with(transaction);
    }

    fn launch(side: &mut Frontend<Self>, request: RequestKey, _: bool) {
        side.requests[request].state = State::Handed;
        side.backend.launched.push(request);
    }

    fn end_wait(side: &mut Frontend<Self>, client: u32, _: CancelHow) {
        let request = side.clients[client as usize].blocked.expect("it waits");
        side.answer(request, b"*-1\r\n", None);
    }

    fn withdraw(side: &mut Frontend<Self>, request: RequestKey) {
        side.backend.launched.retain(|launched| *launched != request);
    }

    fn client_leaves(_: &mut Frontend<Self>, _: u32) {}
    fn settle(_: &mut Frontend<Self>) {}
    fn tick(_: &mut Frontend<Self>) {}
    fn expire(_: &mut Frontend<Self>) {}

    fn is_waiting(_: &Frontend<Self>) -> bool {
        true
    }

    fn report(&self, _: &WorkerStats) {}
}

/// Settings and shared parts for one worker.
pub fn parts(limits: super::limits::WorkerLimits) -> (Settings, super::Shared) {
    let stats = std::sync::Arc::new(WorkerStats::default());
    let clock = crate::net::Clock::system();
    let process = super::stats::process::Process::new(vec![stats.clone()], super::ServerStats::default(), clock);
    let settings = Settings {
        limits,
        request_limits: crate::protocol::resp::request::Limits::default(),
        health: crate::cluster_view::health::HealthTimes::default(),
        zone: None,
        name: "test".to_owned(),
        workers: 1,
        seed: 1,
        session: crate::topology::SessionId(1),
    };
    (settings, super::Shared { stats, process: process.into(), server_state: std::sync::Arc::default() })
}
