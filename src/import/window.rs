//! How many requests may be on their way to the cluster. Pure.
//!
//! A proxy's deadline runs from the moment that it takes a request. If more are sent than a slow cluster gets through in that time, all time
//! out, are sent again, and none ever arrives. So the window grows while answers are quick, and shrinks when they are not. That also keeps the
//! wait of the cluster's other clients short.

use std::time::Duration;

const REQUESTS_MIN: usize = 16;
/// Twice what a proxy takes of one client, so that it never waits for more.
const REQUESTS_MAX: usize = 2048;
const SLOW: Duration = Duration::from_millis(250);

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestWindow(usize);

impl RequestWindow {
    /// At first, and after a request has failed.
    pub const SMALLEST: Self = Self(REQUESTS_MIN);

    pub const fn requests(self) -> usize {
        self.0
    }

    /// A request was answered after this time.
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
