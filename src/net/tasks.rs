//! Starts tasks off the data path. Their futures are boxed, because Tokio compiles its task machinery for each type of future.

use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::FutureExt;
use tokio::task::{JoinHandle, JoinSet};

use crate::topology::compact::CompactSort;

/// Runs each future as a task, and returns their outputs in the order of the futures. Dropping the call aborts the tasks.
pub async fn concurrently<F: Future<Output: Send> + Send + 'static>(futures: Vec<F>) -> Vec<F::Output> {
    let numbered = futures.into_iter().enumerate().map(|(at, future)| async move { (at, future.await) }.boxed());
    let (mut tasks, mut outputs): (JoinSet<_>, Vec<_>) = (numbered.collect(), Vec::new());
    while let Some(joined) = tasks.join_next().await {
        match joined {
            Ok(output) => outputs.push(output),
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down, and will drop the caller too.
            Err(_) => std::future::pending().await,
        }
    }
    outputs.compact_sort_by_key(|(at, _)| *at);
    outputs.into_iter().map(|(_, output)| output).collect()
}

/// Starts a task on this thread's `LocalSet`.
pub fn spawn_local<F: Future + 'static>(future: F) -> JoinHandle<F::Output> {
    tokio::task::spawn_local(future.boxed_local())
}

/// Runs `work` on a thread that may block.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let work: Box<dyn FnOnce() -> T + Send> = Box::new(work);
    tokio::task::spawn_blocking(work)
}

/// Locks a mutex. Poisoning is ignored: only the panics of commands are caught, and they hold no lock.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
