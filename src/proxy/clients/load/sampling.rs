//! What a worker records about requests for load reports: the keys of a sample, and request counts per user.
//!
//! Sampling costs one comparison per request: its sequence number against that of the next request to inspect.

use crate::protocol::command::{CommandSpec, KeyFlag, Route};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::core::{BackendState, Core};
use crate::proxy::clients::session::Session;
use crate::proxy::process::{SAMPLE_ONE_IN, UserStats, WorkerStats};
use crate::random::Random;
use crate::topology::Database;

/// The most keys counted per sample, so that one request cannot stall its worker.
const KEYS_MAX: usize = 1024;

/// Selects the requests that a worker inspects.
#[derive(Debug)]
pub struct RequestSampler {
    /// The sequence number of the next request to inspect.
    look_at: u64,
    /// The number of the next sample.
    sample_at: u64,
    random: Random,
}

impl RequestSampler {
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let first = distance(&mut random);
        Self { look_at: first, sample_at: first, random }
    }

    /// Whether the request with this sequence number must be inspected.
    #[inline]
    pub const fn is_due(&self, number: u64) -> bool {
        number >= self.look_at
    }

    /// Makes the next request due, even if it is not a sample.
    pub const fn inspect_next(&mut self) {
        self.look_at = 0;
    }

    /// Whether a request that was due is a sample. Schedules the next inspection.
    pub const fn is_sample(&mut self, number: u64) -> bool {
        let is_sample = number >= self.sample_at;
        if is_sample {
            self.sample_at = number + distance(&mut self.random);
        }
        self.look_at = self.sample_at;
        is_sample
    }
}

/// The gap to the next sample. It is random, because a client may cycle through the same keys.
const fn distance(random: &mut Random) -> u64 {
    1 + random.below(2 * SAMPLE_ONE_IN as usize - 1) as u64
}

/// Counts the keys of a sampled request.
pub fn count_sample(stats: &WorkerStats, database: Database, spec: &CommandSpec, args: Args<'_>) {
    // Sharded channels are declared as keys only for clients' routing.
    if spec.keys.is_empty() || spec.route == Route::Connection {
        return;
    }
    let mut positions = spec.key_positions(args);
    let keys = std::iter::from_fn(|| positions.next_with_flags());
    let may_write = spec.is_write() || spec.route == Route::Script;
    let keys = keys.map(|(at, flags)| (args.get(at), may_write && !flags.has(KeyFlag::Ro)));
    stats.samples.count(database, keys.take(KEYS_MAX));
}

#[inline(never)]
pub fn count_for_user(session: &mut Session, stats: &WorkerStats, requests: u64) {
    if let Some(user) = stats_of_user(session, stats) {
        user.requests.add(requests);
    }
}

/// Counts the time that a node has spent on a request.
pub fn charge_user<B: BackendState>(core: &mut Core<B>, request_id: u64, microseconds: u64) {
    if let Some(key) = core.requests.find(request_id).filter(|_| core.guard.has_users())
        && let Some(client) = core.clients.get_mut(core.requests[key].client)
        && let Some(user) = stats_of_user(&mut client.session, core.env.stats())
    {
        user.node_us.add(microseconds);
    }
}

fn stats_of_user<'a>(session: &'a mut Session, stats: &WorkerStats) -> Option<&'a UserStats> {
    let seat = session.seat_mut()?;
    Some(seat.stats.get_or_insert_with(|| stats.user(&seat.user.config.name)))
}
