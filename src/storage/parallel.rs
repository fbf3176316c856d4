//! Spreads the work of startup over several threads: reading the log and loading snapshots.

use std::sync::Mutex;
use std::{panic, thread};

/// Calls `work` for each item, on up to `threads` threads, and returns the results in the order of the items. Items are started in that
/// order too. The calling thread takes part, so with one thread none is started.
pub fn map<T: Send, R: Send>(
    threads: usize,
    items: impl ExactSizeIterator<Item = T> + Send,
    work: impl Fn(T) -> R + Sync,
) -> Vec<R> {
    let helpers = threads.min(items.len()).saturating_sub(1);
    let queue = Mutex::new(items.enumerate());
    let next = || queue.lock().expect("taking an item does not panic").next();
    let run = || std::iter::from_fn(next).map(|(at, item)| (at, work(item))).collect::<Vec<_>>();
    let mut results = thread::scope(|scope| {
        // If the system refuses a thread, the others do its share.
        let spawn = |_| thread::Builder::new().name("startup".to_owned()).spawn_scoped(scope, run).ok();
        let helpers: Vec<_> = (0..helpers).map_while(spawn).collect();
        let mut results = run();
        for helper in helpers {
            results.extend(helper.join().unwrap_or_else(|panic| panic::resume_unwind(panic)));
        }
        results
    });
    results.sort_unstable_by_key(|(at, _)| *at);
    results.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn items_run_concurrently_and_results_keep_their_order() {
        let barrier = Barrier::new(3);
        let doubled = map(3, 0..9_u32, |number| {
            barrier.wait();
            number * 2
        });
        assert_eq!(doubled, [0, 2, 4, 6, 8, 10, 12, 14, 16]);
        assert!(map(3, 0..0_u32, |number| number).is_empty());
    }

    #[test]
    fn one_thread_is_the_calling_thread() {
        assert_eq!(map(1, 0..3_u32, |_| thread::current().id()), [thread::current().id(); 3]);
    }
}
