//! Write coalescing: a short pause before writing to nodes, similar to interrupt coalescing in network cards.
//!
//! Without it, the proxy wakes a sleeping peer for every two or three requests. Under load, it is cheaper for both to batch a few more. The
//! worker pauses only under high load, because otherwise the pause adds latency and gains nothing. It also pauses only while other clients
//! may still send, because clients that wait for replies do not. So a pause lasts as long as a fraction of the clients needs to send, and
//! there is none once half of them have sent.
//!
//! The saving comes from the sleep, during which no sender has to wake the worker, not from holding back bytes.

use std::time::Duration;

use crate::net::Moment;

/// The longest pause of the thread, and the period for which the expected number of requests is computed.
pub const PAUSE_MAX: Duration = Duration::from_micros(100);
/// The shortest pause, because sleeping and waking have a cost.
const PAUSE_MIN: Duration = Duration::from_micros(25);
/// The worker pauses only if it expects at least this many requests during the longest pause.
const PROMISED_MIN: u64 = 4;
/// A pause lasts as long as one in this many clients needs to send. Idle connections count too, so they lengthen the pause, within its
/// bounds.
const CLIENTS_PER_READ_OF_PAUSE: u64 = 10;
/// There is no pause once one in this many clients has sent.
const CLIENTS_PER_READ_ENOUGH: u64 = 2;
/// The window over which the load is measured.
const WINDOW: Duration = Duration::from_millis(1);

/// A sample of the client traffic counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrafficCounts {
    /// The number of requests so far.
    pub requests: u64,
    /// The number of reads that returned data so far.
    pub reads: u64,
    pub clients: u64,
}

/// Decides on pauses from the recent load.
#[derive(Debug)]
pub struct WriteCoalescing {
    window_began: Moment,
    then: TrafficCounts,
    promised: u64,
    length: Duration,
    /// The read count at the last write to nodes.
    reads_sent_on: u64,
}

impl WriteCoalescing {
    pub const fn new(now: Moment) -> Self {
        let then = TrafficCounts { requests: 0, reads: 0, clients: 0 };
        Self { window_began: now, then, promised: 0, length: PAUSE_MAX, reads_sent_on: 0 }
    }

    /// How long to pause, if a pause is worthwhile.
    pub fn pause(&mut self, now: Moment, counts: TrafficCounts) -> Option<Duration> {
        let span = now.since(self.window_began);
        if span >= WINDOW {
            let span = span.as_micros() as u64;
            self.promised = counts.requests.wrapping_sub(self.then.requests) * PAUSE_MAX.as_micros() as u64 / span;
            let reads = counts.reads.wrapping_sub(self.then.reads).max(1);
            self.length = Duration::from_micros(counts.clients * span / (reads * CLIENTS_PER_READ_OF_PAUSE))
                .clamp(PAUSE_MIN, PAUSE_MAX);
            (self.window_began, self.then) = (now, counts);
        }
        let gathered = counts.reads.wrapping_sub(self.reads_sent_on);
        (self.promised >= PROMISED_MIN && gathered * CLIENTS_PER_READ_ENOUGH < counts.clients).then_some(self.length)
    }

    /// Records a write to the nodes.
    pub const fn sent_on(&mut self, counts: TrafficCounts) {
        self.reads_sent_on = counts.reads;
    }
}

/// Sleeps the thread, because the event loop's timeouts have only millisecond resolution.
pub fn sleep(pause: Duration) {
    std::thread::sleep(pause);
}

/// Minimizes this thread's timer slack. By default the kernel adds 50 us to a sleep.
pub fn sharpen_timers() {
    if !crate::net::scheduling::sharpen_timers() {
        tracing::debug!("cannot set the timer slack: pauses will be slightly longer");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(us: u64) -> Moment {
        Moment::at(Duration::from_micros(us))
    }

    /// Each request of 64 clients in a read of its own, and all sent on but the last few.
    fn pause(write_coalescing: &mut WriteCoalescing, us: u64, requests: u64) -> Option<Duration> {
        write_coalescing.sent_on(TrafficCounts { requests, reads: requests - 5, clients: 64 });
        write_coalescing.pause(at(us), TrafficCounts { requests, reads: requests, clients: 64 })
    }

    #[test]
    fn pauses_begin_at_forty_thousand_requests_a_second_and_end_with_them() {
        let mut write_coalescing = WriteCoalescing::new(at(0));
        assert_eq!(pause(&mut write_coalescing, 100, 50), None, "nothing is known yet");
        assert!(pause(&mut write_coalescing, 1_000, 50).is_some());
        assert!(pause(&mut write_coalescing, 1_500, 60).is_some());
        assert_eq!(pause(&mut write_coalescing, 2_100, 70), None, "10 requests in a millisecond are too few");
        assert_eq!(pause(&mut write_coalescing, 9_000, 300), None, "spread over 7 ms");
    }

    #[test]
    fn a_pause_is_as_long_as_some_more_clients_take_to_speak() {
        let mut write_coalescing = WriteCoalescing::new(at(0));
        assert_eq!(pause(&mut write_coalescing, 1_000, 80), Some(Duration::from_micros(80)));
        assert_eq!(pause(&mut write_coalescing, 2_000, 580), Some(PAUSE_MIN));
        // As many requests, but in few reads.
        let counts = TrafficCounts { requests: 1_080, reads: 580 + 16, clients: 64 };
        write_coalescing.sent_on(counts);
        assert_eq!(write_coalescing.pause(at(3_000), counts), Some(PAUSE_MAX));
    }

    #[test]
    fn once_half_of_the_clients_have_spoken_nothing_is_waited_for() {
        let mut write_coalescing = WriteCoalescing::new(at(0));
        let counts = |requests, reads| TrafficCounts { requests, reads, clients: 64 };
        write_coalescing.sent_on(counts(10_000, 100));
        assert!(write_coalescing.pause(at(1_000), counts(20_000, 131)).is_some());
        assert_eq!(write_coalescing.pause(at(1_100), counts(20_100, 132)), None);
        assert!(write_coalescing.pause(at(1_100), TrafficCounts { clients: 65, ..counts(20_100, 132) }).is_some());
        write_coalescing.sent_on(counts(20_100, 132));
        assert!(write_coalescing.pause(at(1_200), counts(20_200, 133)).is_some());
    }
}
