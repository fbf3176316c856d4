//! Linearizability check: whether the operations on one value have an order that respects real time and explains every
//! reply.
//!
//! This is Wing and Gong's search with Lowe's memoization of visited states, and three pruning rules. A read that matches
//! the current value is taken immediately, which is always safe. Among candidates with indistinguishable effects, the
//! one that ends first goes first, since it could swap places with the others in any valid order. Once a value is gone
//! for good, a required operation that needs it ends the branch, and optional ones are dropped. Giving up is a separate
//! verdict, and never a pass.

use std::collections::{HashMap, HashSet};

use super::history::NEVER;

/// The value where there is none.
pub const NOTHING: u64 = 0;
/// Stands for any value that no reply shows, since those are interchangeable.
const UNSEEN: u64 = u64::MAX;
/// States after which the search gives up: some seconds.
const STATES_MAX: usize = 400_000;

/// What an operation finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Needs {
    Whatever,
    Exactly(u64),
    Something,
    Nothing,
}

/// One operation, as the search sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub start: u64,
    /// [`NEVER`]: it may take effect at any time after its start, or never.
    pub end: u64,
    pub needs: Needs,
    /// The value that it writes, or `None` for a read.
    pub leaves: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    Order,
    NoOrder,
    TooHard,
}

type State = (Vec<u64>, u64);

/// Looks for an order; the value is [`NOTHING`] at first.
pub fn search(steps: &[Step]) -> Found {
    let steps = Steps::of(steps);
    let mut seen: HashSet<State> = HashSet::new();
    let mut waiting: Vec<State> = vec![(vec![0; steps.all.len().div_ceil(64)], NOTHING)];
    while let Some((mut done, value)) = waiting.pop() {
        let candidates = steps.observe(&mut done, value);
        if steps.is_complete(&done) {
            return Found::Order;
        }
        if seen.len() >= STATES_MAX {
            return Found::TooHard;
        }
        if !seen.insert((done.clone(), value)) {
            continue;
        }
        // The top of the stack is tried first: the required operation that ends earliest.
        for i in steps.distinct_writes(candidates, value).into_iter().rev() {
            let mut done = done.clone();
            done[i / 64] |= 1 << (i % 64);
            let next = steps.all[i].leaves.unwrap_or(value);
            if next == value || steps.leave_behind(&mut done, value) {
                waiting.push((done, next));
            }
        }
    }
    Found::NoOrder
}

struct Steps {
    /// By start.
    all: Vec<Step>,
    /// For each value, the steps that need exactly it.
    needing: HashMap<u64, Vec<usize>>,
    /// For each value, the steps that write it.
    leaving: HashMap<u64, Vec<usize>>,
}

impl Steps {
    fn of(steps: &[Step]) -> Self {
        let shown: HashSet<u64> =
            steps.iter().filter_map(|s| if let Needs::Exactly(value) = s.needs { Some(value) } else { None }).collect();
        let mut all = steps.to_vec();
        // An unanswered read constrains nothing.
        all.retain(|step| step.end != NEVER || step.leaves.is_some());
        for step in &mut all {
            step.leaves = step.leaves.map(|v| if v == NOTHING || shown.contains(&v) { v } else { UNSEEN });
        }
        all.sort_by_key(|s| (s.start, s.end));
        let (mut needing, mut leaving) = (HashMap::<_, Vec<_>>::new(), HashMap::<_, Vec<_>>::new());
        for (i, step) in all.iter().enumerate() {
            if let Needs::Exactly(value) = step.needs {
                needing.entry(value).or_default().push(i);
            }
            if let Some(value) = step.leaves {
                leaving.entry(value).or_default().push(i);
            }
        }
        Self { all, needing, leaving }
    }

    /// Called when `value` is replaced. If nothing can write it again, marks the optional steps that need it as done,
    /// so that states which differ only in those are equal. Returns `false` if a required step needs it.
    fn leave_behind(&self, done: &mut [u64], value: u64) -> bool {
        let Some(needing) = self.needing.get(&value) else { return true };
        if self.leaving.get(&value).is_some_and(|writes| writes.iter().any(|i| !is_done(done, *i))) {
            return true;
        }
        for &i in needing {
            if self.all[i].end != NEVER && !is_done(done, i) {
                return false;
            }
            done[i / 64] |= 1 << (i % 64);
        }
        true
    }

    /// Takes every candidate read that matches the current value. Returns the remaining candidates.
    fn observe(&self, done: &mut [u64], value: u64) -> Vec<usize> {
        loop {
            let candidates = self.candidates(done);
            let observes = |i: &usize| self.all[*i].leaves.is_none() && fits(self.all[*i].needs, value);
            let fitting: Vec<usize> = candidates.iter().copied().filter(observes).collect();
            if fitting.is_empty() {
                return candidates;
            }
            fitting.into_iter().for_each(|i| done[i / 64] |= 1 << (i % 64));
        }
    }

    /// Those that no other pending operation precedes in real time.
    fn candidates(&self, done: &[u64]) -> Vec<usize> {
        let first = done.iter().position(|word| *word != u64::MAX).map_or(0, |word| word * 64);
        let mut first_end = NEVER;
        let mut found = Vec::new();
        for (i, step) in self.all.iter().enumerate().skip(first) {
            if step.start > first_end {
                break;
            }
            if !is_done(done, i) {
                first_end = first_end.min(step.end);
                found.push(i);
            }
        }
        found.retain(|i| self.all[*i].start <= first_end);
        found
    }

    /// The candidate writes, ordered by end time, with one per distinct effect.
    fn distinct_writes(&self, mut candidates: Vec<usize>, value: u64) -> Vec<usize> {
        candidates.retain(|i| {
            let step = &self.all[*i];
            // Skip an optional operation that would not change the value.
            let changes = step.leaves.is_some() && (step.end != NEVER || step.leaves != Some(value));
            changes && fits(step.needs, value)
        });
        candidates.sort_by_key(|i| self.all[*i].end);
        let mut effects = HashSet::new();
        candidates.retain(|i| effects.insert((self.all[*i].needs, self.all[*i].leaves)));
        candidates
    }

    fn is_complete(&self, done: &[u64]) -> bool {
        self.all.iter().enumerate().all(|(i, step)| step.end == NEVER || is_done(done, i))
    }
}

fn fits(needs: Needs, value: u64) -> bool {
    match needs {
        Needs::Whatever => true,
        Needs::Exactly(needed) => needed == value,
        Needs::Something => value != NOTHING,
        Needs::Nothing => value == NOTHING,
    }
}

fn is_done(done: &[u64], i: usize) -> bool {
    done[i / 64] & 1 << (i % 64) != 0
}
