//! A mock backend for frontend tests: two shards whose answers the test supplies.

use super::backend_features::{BackendFeatures, FeatureSet};
use crate::net::Moment;
use crate::protocol::command::{CommandError, CommandSpec, resolve};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::outage::OutageErrors;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, BackendState, Core, Request, RequestKey, State};
use crate::proxy::features::Peers;
use crate::proxy::process::{ClientId, OrderLimit, Settings, ShardIndex, WaitedFor, WorkerStats};
use crate::proxy::routing::{Backend, BackendStats, Router, ShardMap, TickRate};
use crate::topology::{SLOT_COUNT, ShardName, Slot};

/// Records the requests that it receives. `L` is extra state for tests of shard connections.
#[derive(Debug)]
pub struct Scripted<L = ()> {
    /// Unanswered requests, in arrival order.
    pub enqueued: Vec<RequestKey>,
    /// Extra state for tests of shard connections.
    pub links: L,
    names: Vec<ShardName>,
}

impl<L> Scripted<L> {
    /// Divides the slots among more shards.
    pub fn set_shards(&mut self, count: usize) {
        self.names = (0..count).map(|number| ShardName::new(&format!("s{number}"))).collect();
    }
}

impl<L> ShardMap for Scripted<L> {
    fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        Some(ShardIndex(slot.index() as u32 * self.names.len() as u32 / SLOT_COUNT as u32))
    }

    fn shards(&self) -> impl Iterator<Item = ShardIndex> {
        (0..self.names.len() as u32).map(ShardIndex)
    }

    fn shard_name(&self, shard: ShardIndex) -> &ShardName {
        &self.names[shard.at()]
    }

    fn resolve(&self, args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
        resolve(args)
    }
}

impl<L> BackendStats for Scripted<L> {
    fn report(&self, _: &WorkerStats) {}
}

impl<L: Default + std::fmt::Debug + 'static> BackendState for Scripted<L> {
    type Client = ();
    type Request = ();

    fn waited_for(
        &self,
        _: &Core<Self>,
        request: &Request<Self>,
        reply_bytes: usize,
    ) -> (WaitedFor, Option<ShardName>) {
        (WaitedFor::by_kind(request, reply_bytes), Some(self.shard_name(request.shard).clone()))
    }
}

impl<L: Default + std::fmt::Debug + 'static> Backend for Scripted<L> {
    fn new(_: &Settings, _: Moment) -> Self {
        let names = ["a", "b"].map(ShardName::new);
        Self { enqueued: Vec::new(), links: L::default(), names: names.to_vec() }
    }

    fn new_client(&self) {}

    fn enqueue(&mut self, core: &mut Core<Self>, request: RequestKey, _: bool) {
        core.requests[request].state = State::InFlight;
        self.enqueued.push(request);
    }

    fn end_wait(&mut self, core: &mut Core<Self>, client: ClientId, _: CancelHow) {
        let request = core.clients[client].blocked().expect("it waits");
        core.answer_later(request, b"*-1\r\n".into());
    }

    fn withdraw(&mut self, _: &mut Core<Self>, request: RequestKey) {
        self.enqueued.retain(|enqueued| *enqueued != request);
    }

    fn tick_rate(&self, _: &Core<Self>) -> TickRate {
        TickRate::Fast
    }
}

impl<L: Default + std::fmt::Debug + 'static> BackendFeatures for Scripted<L> {
    type Features = ();
}

impl<L: Default + std::fmt::Debug + 'static> FeatureSet<Scripted<L>> for () {
    fn new(_: Moment) {}

    fn handle(
        &mut self,
        router: &mut Router<Scripted<L>>,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Acceptance {
        let acceptance = router.send_to_shard(id, spec, args, None);
        if spec.is_blocking() {
            router.core.block(router.backend.enqueued[router.backend.enqueued.len() - 1]);
        }
        acceptance
    }

    fn admit_connection(
        &mut self,
        _: &mut Router<Scripted<L>>,
        _: &mut Peers,
        _: ClientId,
        _: &'static CommandSpec,
        _: Args<'_>,
    ) -> Result<(), Acceptance> {
        Ok(())
    }
}

/// Settings and shared parts for one worker.
pub fn parts(limits: crate::proxy::process::WorkerLimits) -> (Settings, super::Shared) {
    let stats = std::sync::Arc::new(WorkerStats::default());
    let clock = crate::net::Clock::system();
    let constant = crate::proxy::process::ServerStats {
        clients_max: limits.connections_max as u64,
        ..crate::proxy::process::ServerStats::default()
    };
    let process = crate::proxy::process::Process::new(vec![stats.clone()], constant, clock);
    let settings = Settings {
        limits,
        request_limits: crate::protocol::resp::request::Limits::default(),
        order: Some(OrderLimit::OFF),
        outage_errors: OutageErrors::default(),
        health: crate::proxy::process::HealthTimes::default(),
        zone: None,
        name: "test".to_owned(),
        workers: 1,
        seed: 1,
        session: crate::topology::SessionId(1),
    };
    (settings, super::Shared { stats, process: process.into(), server_state: std::sync::Arc::default() })
}
