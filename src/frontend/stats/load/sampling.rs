//! What a worker records about requests for load reports: the keys of a sample, and request counts per user.
//!
//! Sampling costs one comparison per request: its sequence number against that of the next request to inspect.

use super::hot_keys::SAMPLE_ONE_IN;
use super::slow::Holds;
use crate::frontend::{Backend, Frontend};
use crate::keyspace::Random;
use crate::protocol::command::{CommandSpec, KeyFlag, Route};
use crate::protocol::resp::request::Args;

/// The most keys counted per sample, so that one request cannot stall its worker.
const KEYS_MAX: usize = 1024;

/// Selects the requests that a worker inspects.
#[derive(Debug)]
pub struct RequestSampler {
    /// The sequence number of the next request to inspect.
    pub look_at: u64,
    /// The number of the next sample.
    sample_at: u64,
    random: Random,
    /// The requests that could not be accepted immediately.
    pub holds: Holds,
}

impl RequestSampler {
    /// Creates a sampler for a worker that has served no requests yet.
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let first = distance(&mut random);
        Self { look_at: first, sample_at: first, random, holds: Holds::default() }
    }
}

/// The gap to the next sample. It is random, because a client may cycle through the same keys.
const fn distance(random: &mut Random) -> u64 {
    1 + random.below(2 * SAMPLE_ONE_IN as usize - 1) as u64
}

impl<B: Backend> Frontend<B> {
    /// Inspects an accepted request that is a sample, or that was held for a long time.
    #[cold]
    pub(in crate::frontend) fn look_at_request(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>) {
        self.note_if_held(key, spec, args);
        let number = self.stats.requests.get();
        if number >= self.sampler.sample_at {
            self.sampler.sample_at = number + distance(&mut self.sampler.random);
            self.count_sample(key, spec, args);
        }
        self.sampler.look_at = self.sampler.sample_at;
    }

    fn count_sample(&self, key: u32, spec: &CommandSpec, args: Args<'_>) {
        // Sharded channels are declared as keys only for clients' routing.
        if spec.keys.is_empty() || spec.route == Route::Connection {
            return;
        }
        let mut positions = spec.key_positions(args);
        let keys = std::iter::from_fn(|| positions.next_with_flags());
        let may_write = spec.is_write() || spec.route == Route::Script;
        let keys = keys.map(|(at, flags)| (args.get(at), may_write && !flags.has(KeyFlag::Ro)));
        self.stats.samples.count(self.next_selection(key).database, keys.take(KEYS_MAX));
    }

    /// Counts requests of a client for its user.
    #[inline(never)]
    pub(in crate::frontend) fn count_for_user(&mut self, key: u32, requests: u64) {
        if let Some(seat) = self.clients.get_mut(key as usize).and_then(|client| client.session.seat_mut()) {
            seat.stats.get_or_insert_with(|| self.stats.user(&seat.user.config.name)).requests.add(requests);
        }
    }
}
