//! A thread that notices work which makes no progress. It counts its own sleeps instead of reading a clock, so a pause of the whole
//! process counts as one sleep.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

/// How many sleeps make up the limit.
const SLEEPS: u32 = 30;

/// Dropping it ends the thread.
#[derive(Debug)]
pub struct Watchdog {
    _alive: mpsc::Sender<()>,
}

impl Watchdog {
    /// `sample` lists the work in progress. `on_stuck` is called for work that all samples have listed for `limit`, and again after each
    /// further `limit`.
    pub fn start<T: PartialEq>(
        limit: Duration,
        sample: impl Fn() -> Vec<T> + Send + 'static,
        mut on_stuck: impl FnMut(&T) + Send + 'static,
    ) -> Self {
        let (alive, ended) = mpsc::channel();
        let watch = move || {
            let mut ages: Vec<(T, u32)> = Vec::new();
            while ended.recv_timeout(limit / SLEEPS) == Err(RecvTimeoutError::Timeout) {
                let age_of = |work: &T| ages.iter().find(|(known, _)| known == work).map_or(0, |(_, age)| age + 1);
                let with_age = |work| {
                    let age = age_of(&work);
                    (work, age)
                };
                ages = sample().into_iter().map(with_age).collect();
                for (work, _) in ages.iter().filter(|(_, age)| *age > 0 && age.is_multiple_of(SLEEPS)) {
                    on_stuck(work);
                }
            }
        };
        thread::Builder::new().name("watchdog".to_owned()).spawn(watch).expect("the operating system starts a thread");
        Self { _alive: alive }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn only_work_that_stays_the_same_is_reported() {
        let (samples, (sender, stuck)) = (AtomicU32::new(1), mpsc::channel());
        let sample = move || vec![samples.fetch_add(1, Ordering::Relaxed), 0];
        let watchdog = Watchdog::start(Duration::from_millis(30), sample, move |work| _ = sender.send(*work));
        assert_eq!([stuck.recv(), stuck.recv()], [Ok(0), Ok(0)]);
        drop(watchdog);
        assert!(stuck.iter().all(|work| work == 0), "the channel closes when the thread has ended");
    }
}
