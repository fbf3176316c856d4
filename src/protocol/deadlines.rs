//! How long a request may wait for its answer before the client gets an error.
//!
//! Common clients give up by themselves, and some then ask again on their own: redis-py 8 after 5 s and ten times, go-redis
//! after 5 s (3 s before) and three times. What they ask again is a new write, so an `INCR` counts twice. A client that hears in time that
//! the outcome is unknown can decide what to do.
//!
//! Large requests take longer on their way, to followers and to disks; so does a large reply. Both get what a slow link
//! needs for them.

use std::time::Duration;

/// For a request of a few bytes, unless a process is told otherwise. Elections take 0.7 s after a leader hung.
pub const SHORT: Duration = Duration::from_millis(2500);
/// For any request, however large. A write counts as forgotten, and is not asked for again, 60 s after it was born.
pub const LONGEST: Duration = Duration::from_secs(30);
/// What even a link of 100 Mbit/s carries.
const BYTES_PER_MS: usize = 8 * 1024;

/// What so many bytes need on their way.
#[inline]
pub const fn for_bytes(bytes: usize) -> Duration {
    Duration::from_millis((bytes / BYTES_PER_MS) as u64)
}

/// How long a request waits that needs `short` without its bytes.
#[inline]
pub fn with_bytes(short: Duration, bytes: usize) -> Duration {
    (short + for_bytes(bytes)).min(LONGEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_value_has_ten_seconds_and_nothing_more_than_thirty() {
        assert_eq!(with_bytes(SHORT, 100), SHORT);
        assert_eq!(with_bytes(SHORT, 64 << 20), SHORT + Duration::from_millis(8192));
        assert_eq!(with_bytes(SHORT, 1 << 30), LONGEST);
    }
}
