//! Backpressure: an adaptive limit on the number of requests in flight to the cluster. No I/O.
//!
//! A proxy's deadline starts when it accepts a request. If more are sent than a slow cluster can process in that time, they all time out
//! and are retried, and none ever succeeds. So the window grows while replies are fast, and shrinks when they are slow. This also keeps
//! latency low for the cluster's other clients.

use std::time::Duration;

const REQUESTS_MIN: usize = 16;
/// Twice the number that a proxy accepts from one client, so that it never runs out of work.
const REQUESTS_MAX: usize = 2048;
const SLOW: Duration = Duration::from_millis(250);

/// The current limit on requests in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestWindow(usize);

impl RequestWindow {
    /// The initial window, also used after a request fails.
    pub const SMALLEST: Self = Self(REQUESTS_MIN);

    pub const fn requests(self) -> usize {
        self.0
    }

    /// Adjusts the window for a reply with this latency.
    pub fn answered(&mut self, after: Duration) {
        self.0 = if after < SLOW { self.0 + 1 } else { self.0 - 1 }.clamp(REQUESTS_MIN, REQUESTS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// The longest wait, and the last window, with a cluster that needs this time for each request.
    fn run(each: Duration) -> (Duration, usize) {
        let (mut window, mut sent, mut longest) = (RequestWindow::SMALLEST, VecDeque::new(), Duration::ZERO);
        for now in (0..10_000).map(|step| each * step) {
            sent.resize(sent.len().max(window.requests()), now);
            let wait = now + each - sent.pop_front().unwrap();
            window.answered(wait);
            longest = longest.max(wait);
        }
        (longest, window.requests())
    }

    #[test]
    fn a_fast_cluster_gets_all_and_a_slow_one_what_it_can_do_in_time() {
        assert_eq!(run(Duration::from_micros(10)).1, REQUESTS_MAX);
        assert!(run(Duration::from_millis(5)).0 <= 2 * SLOW);
    }
}
