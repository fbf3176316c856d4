//! Limits the values that a transaction moves between shards on a guess.
//!
//! A wrongly guessed value is built by its participant, which must then repeat all earlier writes. If each command depends on the one
//! before, that would happen in every round, for all remaining commands. So a run guesses a limited size, and guessing pauses while it
//! does not get the runs any further.

/// A larger value costs more than the round that its guess would save.
const VALUE_BYTES_MAX: usize = 64 << 10;
/// A run may guess this much, and twice what is certain. So batches grow geometrically.
const RUN_BYTES_MIN: usize = 256 << 10;
/// A run is futile if it guesses, and makes no more than this many values certain. One command moves at most two.
const FUTILE_VALUES_MAX: usize = 2;
/// After so many futile runs in a row, guessing pauses until this many times as many values are certain.
const FUTILE_RUNS_MAX: u32 = 6;
const PAUSE_FACTOR: usize = 8;

#[derive(Debug, Default)]
pub struct ValueGuesses {
    certain_values: usize,
    certain_bytes: usize,
    /// The size of the last value, which the next is assumed to have.
    last_bytes: usize,
    /// What the current run has guessed, and how many values were certain when it began.
    run_bytes: usize,
    certain_before_run: usize,
    futile_runs: u32,
    paused_until_values: usize,
}

impl ValueGuesses {
    pub const fn begin_run(&mut self) {
        if self.certain_values - self.certain_before_run > FUTILE_VALUES_MAX {
            self.futile_runs = 0;
        } else if self.run_bytes > 0 {
            self.futile_runs += 1;
        }
        if self.futile_runs == FUTILE_RUNS_MAX {
            self.futile_runs = 0;
            self.paused_until_values = self.certain_values * PAUSE_FACTOR;
        }
        self.run_bytes = 0;
        self.certain_before_run = self.certain_values;
    }

    /// Whether the run may guess the next value.
    pub const fn are_allowed(&self) -> bool {
        self.last_bytes <= VALUE_BYTES_MAX
            && self.run_bytes <= RUN_BYTES_MIN + 2 * self.certain_bytes
            && self.certain_values >= self.paused_until_values
    }

    /// Notes a value that the run moves. Returns `false` if it is not certain, and the run must wait instead.
    pub const fn admit(&mut self, bytes: usize, is_certain: bool) -> bool {
        self.last_bytes = bytes;
        if is_certain {
            self.certain_values += 1;
            self.certain_bytes += bytes;
            return true;
        }
        let is_allowed = self.are_allowed();
        if is_allowed {
            self.run_bytes += bytes;
        }
        is_allowed
    }
}
