//! The answers that a coordinator keeps from its attempts with scripts, so that the next ones guess well from their first run.
//!
//! Applications call the same few scripts again and again. Without examples, a run assumes that the keys are absent, and ends at the
//! script's next check. So each check would cost a round.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{ByHash, ENTRY_BYTES, EXAMPLE_BYTES_MAX};

/// A node may have hundreds of coordinators, so each keeps little.
const BYTES_MAX: usize = 48 << 10;

/// Clones share the same state. It only serves guesses, so any of it may be dropped at any time.
#[derive(Clone, Debug, Default)]
pub struct Experience(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The latest answer to each close [shape](super::Subject::shapes) of operation.
    examples: ByHash<Example>,
    answer_bytes: usize,
}

#[derive(Debug, Default)]
struct Example {
    answer: Vec<u8>,
    /// Whether the answer before was the same. One that varies, such as an ID, would lead a run to the wrong keys.
    is_stable: bool,
}

impl Experience {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set_example(&self, shape: u64, answer: &[u8]) {
        let state = &mut *self.state();
        if state.answer_bytes + ENTRY_BYTES * state.examples.len() > BYTES_MAX {
            *state = State::default();
        }
        let example = state.examples.entry(shape).or_default();
        example.is_stable = example.answer == answer;
        if answer.len() <= EXAMPLE_BYTES_MAX {
            state.answer_bytes -= example.answer.capacity();
            answer.clone_into(&mut example.answer);
            state.answer_bytes += example.answer.capacity();
        }
    }

    /// Appends the stable example of a shape. Returns whether there is one.
    pub(super) fn put_example(&self, shape: u64, out: &mut Vec<u8>) -> bool {
        let state = self.state();
        let Some(example) = state.examples.get(&shape).filter(|example| example.is_stable) else { return false };
        out.extend_from_slice(&example.answer);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_repeated_answer_serves_as_an_example() {
        let experience = Experience::default();
        let serves_after = |answer: &[u8]| {
            experience.set_example(1, answer);
            experience.put_example(1, &mut Vec::new())
        };
        assert_eq!([b"a", b"a", b"b", b"b"].map(|answer| serves_after(answer)), [false, true, false, true]);
    }

    #[test]
    fn its_size_is_bounded_however_much_it_learns() {
        let experience = Experience::default();
        for number in 0..10_000 {
            experience.set_example(super::super::mix(0, number), &vec![0; number as usize % 4000]);
            let bytes: usize = experience.state().examples.values().map(|it| ENTRY_BYTES + it.answer.capacity()).sum();
            assert!(bytes <= BYTES_MAX + 2 * EXAMPLE_BYTES_MAX, "{bytes}");
        }
    }
}
