//! Ends a replay that keeps growing while its machine is nearly out of memory. Another program's peak alone ends nothing.

use std::time::Duration;

use crate::net::cgroup::{available_memory_bytes, machine_memory_bytes, machine_reserve_bytes};
use crate::net::usage::resident_and_anonymous_bytes;
use crate::net::{Clock, Moment};

const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Memory is low from 2/N above the machine's reserve, and the replay may then take 1/N of that reserve.
const MARGIN_ONE_IN: u64 = 8;

pub struct MemoryWatch {
    clock: Clock,
    checked_at: Moment,
    /// The size of this process when memory became low, while it is.
    own_bytes_when_low: Option<u64>,
}

impl MemoryWatch {
    pub fn new() -> Self {
        Self { clock: Clock::system(), checked_at: Moment::default(), own_bytes_when_low: None }
    }

    /// The error is the memory that is left.
    pub fn check(&mut self) -> Result<(), u64> {
        let now = self.clock.now();
        if now.since(self.checked_at) < CHECK_INTERVAL {
            return Ok(());
        }
        self.checked_at = now;
        let Some(available_bytes) = available_memory_bytes() else { return Ok(()) };
        self.judge(machine_memory_bytes(), resident_and_anonymous_bytes().1, available_bytes)
    }

    fn judge(&mut self, machine_bytes: u64, own_bytes: u64, available_bytes: u64) -> Result<(), u64> {
        let reserve_bytes = machine_reserve_bytes(machine_bytes, own_bytes);
        let margin_bytes = reserve_bytes / MARGIN_ONE_IN;
        let is_low = available_bytes < reserve_bytes + 2 * margin_bytes;
        self.own_bytes_when_low = is_low.then(|| self.own_bytes_when_low.unwrap_or(own_bytes));
        let has_grown = self.own_bytes_when_low.is_some_and(|before| own_bytes > before + margin_bytes);
        if has_grown { Err(available_bytes) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_replay_that_grows_on_a_full_machine_is_ended() {
        let mut watch = MemoryWatch::new();
        // The reserve is 600.
        for (own, available, may_continue) in [
            (900, 100, true),
            (900, 50, true),
            (1000, 750, true),
            (1001, 749, true),
            (1076, 674, true),
            (1077, 673, false),
        ] {
            assert_eq!(watch.judge(4000, own, available).is_ok(), may_continue, "{own}, {available}");
        }
    }
}
