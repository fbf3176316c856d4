//! Divides the memory above the node's limit among its shards, in rounds: the engines send samples of their keys, and those with the best
//! victims get higher eviction targets.
//!
//! Only one round runs at a time, and its orders reach the engines before the next round's question. So no excess is divided twice (C7).

use std::collections::BTreeMap;

use crate::keyspace::Holding;
use crate::node::engine::{EvictionSample, divide_excess};
use crate::node::memory::NodeMemory;
use crate::node::workers::{Engines, Note};

#[derive(Debug, Default)]
pub(super) struct EvictionRounds {
    number: u64,
    running: Option<Round>,
    /// Whether the last round found no victims, so that the next waits for a tick.
    pauses: bool,
}

#[derive(Debug)]
struct Round {
    /// The number of engines that have yet to answer.
    awaited: usize,
    /// The excess at the start. The samples may lack the keys that were written since.
    bytes: u64,
    samples: Vec<EvictionSample>,
    victims: Holding,
    has_seen_tick: bool,
}

impl EvictionRounds {
    /// Starts a round with the engines in `asked`, unless one is running or there is no excess.
    pub(super) fn start(&mut self, memory: &NodeMemory, engines: &Engines, asked: impl Iterator<Item = usize>) {
        let weight = memory.weight();
        let bytes = weight.undivided_bytes(memory.limit_bytes());
        if self.running.is_some() || self.pauses || bytes == 0 {
            return;
        }
        self.number += 1;
        let (number, (part, victims), mut awaited) = (self.number, weight.sampling(bytes), 0);
        for engine in asked {
            awaited += 1;
            engines.post_to(engine, move |it| {
                it.engines.tell(Note::Sampled(number, it.engine.sample_for_eviction(part, it.now, it.wall)));
            });
        }
        self.running = Some(Round { awaited, bytes, samples: Vec::new(), victims, has_seen_tick: false });
    }

    pub(super) fn sampled(
        &mut self,
        number: u64,
        samples: Vec<EvictionSample>,
        memory: &NodeMemory,
        engines: &Engines,
    ) {
        let Some(round) = self.running.as_mut().filter(|_| number == self.number) else { return };
        round.samples.extend(samples);
        round.awaited -= 1;
        if round.awaited == 0 {
            self.finish(memory, engines);
        }
    }

    /// An engine that has not answered for a whole tick is left out of the round.
    pub(super) fn tick(&mut self, memory: &NodeMemory, engines: &Engines) {
        self.pauses = false;
        if self.running.as_mut().is_some_and(|round| std::mem::replace(&mut round.has_seen_tick, true)) {
            self.finish(memory, engines);
        }
    }

    fn finish(&mut self, memory: &NodeMemory, engines: &Engines) {
        let Some(round) = self.running.take() else { return };
        self.pauses = round.samples.is_empty();
        let bytes = memory.weight().undivided_bytes(memory.limit_bytes()).min(round.bytes);
        let mut orders: BTreeMap<usize, Vec<_>> = BTreeMap::new();
        for (shard, share) in divide_excess(bytes, round.samples, round.victims).into_iter().filter(|_| bytes > 0) {
            orders.entry(engines.index_of(shard)).or_default().push((shard, share));
        }
        for (engine, shares) in orders {
            engines.post_to(engine, move |it| it.engine.raise_eviction_targets(&shares));
        }
    }
}
