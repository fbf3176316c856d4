//! Yielding that cannot leave a task waiting for another task's long turn.
//!
//! tokio keeps a task that has yielded in a list of its thread, until that thread has run its other tasks. Idle threads cannot steal from
//! that list. So a connection that wakes an engine and yields would stop, with all its shards, for as long as that engine runs.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use slab::Slab;

use crate::net::lock;

/// The tasks that are yielding now. Clones share the same state. The default value, which is for a single thread, tracks nothing.
#[derive(Clone, Default)]
pub struct Yields(Option<Arc<Mutex<Slab<Waker>>>>);

struct Yielding<'a> {
    tasks: &'a Mutex<Slab<Waker>>,
    key: usize,
}

impl Drop for Yielding<'_> {
    fn drop(&mut self) {
        lock(self.tasks).remove(self.key);
    }
}

impl Yields {
    pub fn new(threads: usize) -> Self {
        Self((threads > 1).then(Arc::default))
    }

    /// Lets the thread's other tasks run first, but waits no longer than until the next [`Self::end_all`].
    pub async fn now(&self) {
        let Some(tasks) = self.0.as_deref() else { return tokio::task::yield_now().await };
        let key = poll_fn(|cx| Poll::Ready(lock(tasks).insert(cx.waker().clone()))).await;
        let _yielding = Yielding { tasks, key };
        tokio::task::yield_now().await;
    }

    /// Waits until `poll` is ready. If it is ready at once, this yields, so that a busy task cannot starve the tasks that it has woken.
    /// Returns whether it did.
    pub async fn wait_or_yield(&self, mut poll: impl FnMut(&mut Context<'_>) -> Poll<()>) -> bool {
        let mut has_waited = false;
        let ready = |cx: &mut Context<'_>| {
            let polled = poll(cx);
            has_waited |= polled.is_pending();
            polled
        };
        poll_fn(ready).await;
        if !has_waited {
            self.now().await;
        }
        !has_waited
    }

    /// Lets any thread resume the tasks that are yielding.
    pub fn end_all(&self) {
        let Some(tasks) = self.0.as_deref() else { return };
        let wakers: Vec<Waker> = lock(tasks).iter().map(|(_, waker)| waker.clone()).collect();
        wakers.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_task_that_yields_to_a_stalled_one_continues_on_another_thread() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
        let (yields, (stalls, has_stalled), (continues, has_continued)) =
            (Yields::new(2), mpsc::channel(), mpsc::channel());
        let theirs = yields.clone();
        let task = runtime.spawn(async move {
            // It runs next on this thread.
            let stalled = tokio::spawn(async move {
                stalls.send(()).unwrap();
                has_continued.recv_timeout(Duration::from_secs(20))
            });
            theirs.now().await;
            continues.send(()).expect("the other task is still running");
            stalled.await.unwrap()
        });
        has_stalled.recv().unwrap();
        yields.end_all();
        assert_eq!(runtime.block_on(task).unwrap(), Ok(()));
        assert!(lock(yields.0.as_deref().unwrap()).is_empty());
    }
}
