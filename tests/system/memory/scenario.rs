//! What a seed draws for a whole run.

use pontoon::random::Random;

use super::layout::REPLICAS_MIN;
use super::loads::Load;
pub use super::shapes::magnitude;

pub const MIB: u64 = 1 << 20;
const STEPS_PER_RUN: usize = 3;
const LOADS_PER_STEP_MAX: usize = 3;

#[derive(Clone, Debug)]
pub struct Scenario {
    pub container_mib: u64,
    /// Whether the nodes see a machine of that size instead of their cgroups.
    pub is_plain_machine: bool,
    pub nodes: usize,
    pub shards: usize,
    pub threads: usize,
    pub policy: &'static str,
    pub has_disk: bool,
    /// The loads of a step run at the same time.
    pub steps: Vec<Vec<Load>>,
}

impl Scenario {
    pub fn draw(random: &mut Random, loads: &[Load]) -> Self {
        let nodes = one_of(random, &[3, 3, 4, 5, 6]);
        let possible = loads.iter().filter(|load| nodes > REPLICAS_MIN || !load.needs_spare_node());
        let mut weighted = Vec::from_iter(possible.flat_map(|load| std::iter::repeat_n(*load, load.weight())));
        if weighted.is_empty() {
            weighted.push(Load::Data);
        }
        Self {
            container_mib: one_of(random, &[256, 256, 256, 384, 512]),
            is_plain_machine: random.below(3) == 0,
            nodes,
            shards: magnitude(random, 1, 65).min(64) as usize,
            threads: one_of(random, &[1, 2, 8]),
            policy: one_of(random, &["noeviction", "noeviction", "allkeys-lru", "allkeys-lru", "volatile-lru"]),
            has_disk: random.below(5) == 0,
            steps: (0..STEPS_PER_RUN).map(|_| draw_step(random, &weighted)).collect(),
        }
    }

    pub const fn container_bytes(&self) -> u64 {
        self.container_mib * MIB
    }

    /// The limit on data that the manual promises for this container. The test does not ask the product for it.
    pub const fn data_bytes(&self) -> u64 {
        (self.container_bytes() - 64 * MIB) / 2
    }

    /// The length of a request that must always be accepted.
    pub const fn unit_bytes(&self) -> u64 {
        (self.container_bytes() - 32 * MIB - self.data_bytes() / 4 * 5) / 10
    }

    pub fn evicts_any_key(&self) -> bool {
        self.policy.starts_with("allkeys")
    }
}

fn draw_step(random: &mut Random, loads: &[Load]) -> Vec<Load> {
    let mut step: Vec<Load> = Vec::new();
    for _ in 0..=random.below(LOADS_PER_STEP_MAX) {
        let load = one_of(random, loads);
        if step.iter().all(|other| load.can_join(*other)) {
            step.push(load);
        }
    }
    step
}

pub fn one_of<T: Copy>(random: &mut Random, choices: &[T]) -> T {
    choices[random.below(choices.len())]
}
