//! What a worker notes of requests for the reports of its process: the keys of some, and whose they are.
//!
//! A request pays one comparison for it: of the number that it has among the worker's with that of the next one to look at.

use super::hot_keys::SAMPLE_ONE_IN;
use super::slow::Holds;
use crate::frontend::{Backend, Frontend};
use crate::keyspace::Random;
use crate::protocol::command::{CommandSpec, KeyFlag, Route};
use crate::protocol::resp::request::Args;

/// Of a sample so many keys count, so that none holds its worker up.
const KEYS_MAX: usize = 1024;

/// Which requests of a worker are looked at.
#[derive(Debug)]
pub struct RequestSampler {
    /// The number of the next one.
    pub look_at: u64,
    /// The number of the next sample.
    sample_at: u64,
    random: Random,
    /// Those that could not be taken at once.
    pub holds: Holds,
}

impl RequestSampler {
    /// Before a worker's first request.
    pub fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let first = distance(&mut random);
        Self { look_at: first, sample_at: first, random, holds: Holds::default() }
    }
}

/// Distances vary, since a client may ask for the same keys in turn.
const fn distance(random: &mut Random) -> u64 {
    1 + random.below(2 * SAMPLE_ONE_IN as usize - 1) as u64
}

impl<B: Backend> Frontend<B> {
    /// A request was taken that is a sample, or that was held for long.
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
        // Sharded channels look like keys to clients alone.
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
