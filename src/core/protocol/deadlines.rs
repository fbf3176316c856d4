//! Request timeouts: how long a request may wait before the client gets an error.
//!
//! Common clients have their own timeouts, and some then retry automatically: redis-py 8 after 5 s, ten times; go-redis after 5 s
//! (formerly 3 s), three times. Such a retry is a new write, so an `INCR` is applied twice. A client that learns in time that the outcome
//! is unknown can decide what to do.
//!
//! Large requests take longer to reach followers and disks, and large replies take longer too. Both get extra time based on a slow link.

use std::time::Duration;

/// The default timeout for a small request. An election takes 0.7 s after a leader hangs.
pub const SHORT: Duration = Duration::from_millis(2500);
/// The maximum timeout for any request. A write counts as forgotten, and is no longer retried, 60 s after it was first sent.
pub const LONGEST: Duration = Duration::from_secs(30);
/// A throughput that even a 100 Mbit/s link achieves.
const BYTES_PER_MS: usize = 8 * 1024;

/// The time allowed for transferring this many bytes.
#[inline]
pub const fn for_bytes(bytes: usize) -> Duration {
    Duration::from_millis((bytes / BYTES_PER_MS) as u64)
}

/// The timeout `short`, extended by the transfer time of `bytes`.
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
