//! The deadline of `pontoon verify`. Reading cold keys takes as long as the disks need, so the timeout counts from the last progress.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;

use crate::net::{Clock, Moment};

/// Clones share the deadline, because shards wait for each other.
#[derive(Clone)]
pub struct Deadline {
    clock: Clock,
    timeout: Duration,
    began: Moment,
    at: Arc<Mutex<Moment>>,
}

impl Deadline {
    pub fn after(timeout: Duration, clock: Clock) -> Self {
        let began = clock.now();
        Self { clock, timeout, began, at: Arc::new(Mutex::new(began + timeout)) }
    }

    pub fn left(&self) -> Duration {
        self.at.lock().expect("no panic").since(self.clock.now())
    }

    /// Restarts the timeout, after progress.
    pub fn renew(&self) {
        *self.at.lock().expect("no panic") = self.clock.now() + self.timeout;
    }

    /// Whether it would have passed without any renewal.
    pub fn is_in_overtime(&self) -> bool {
        self.clock.now().since(self.began) >= self.timeout
    }

    /// Returns `None` if the deadline passes first.
    pub async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let passed = async {
            while !self.left().is_zero() {
                sleep(self.left()).await;
            }
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = passed => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::clock::ManualTime;

    #[tokio::test]
    async fn work_may_outlast_the_timeout_while_it_makes_progress() {
        let time = Arc::new(ManualTime::default());
        let step = Duration::from_millis(10);
        let deadline = Deadline::after(step * 5, Clock::of(time.clone()));
        let progressing = async {
            for _ in 0..10 {
                // The real sleep lets the deadline's timer fire.
                sleep(step).await;
                time.advance(step);
                deadline.renew();
            }
        };
        assert_eq!(deadline.run(progressing).await, Some(()));
        assert!(deadline.is_in_overtime());
        let stalled = async {
            sleep(step).await;
            time.advance(step * 5);
            std::future::pending::<()>().await;
        };
        assert_eq!(deadline.run(stalled).await, None);
    }
}
