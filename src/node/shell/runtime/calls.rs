//! Lets tasks on the main thread ask data engines, without ever blocking that thread.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::Node;
use crate::node::workers::Scope;
use crate::topology::ShardId;

/// How long a question to all engines waits for the slowest.
const GATHER_MAX: Duration = Duration::from_millis(300);

impl Node {
    /// Runs `call` in a turn of a shard's engine, and returns its result; `None` if the node is stopping. The replica may have changed by
    /// then, so `call` must check its conditions (C8). It runs even if the future is dropped.
    pub fn call<R: Send + 'static, F: FnOnce(Scope<'_>) -> R + Send + 'static>(
        &self,
        shard: ShardId,
        call: F,
    ) -> impl Future<Output = Option<R>> + use<R, F> {
        self.call_engine(self.engines().index_of(shard), call)
    }

    /// Like [`Self::call`], for the engine with this index.
    pub fn call_engine<R: Send + 'static, F: FnOnce(Scope<'_>) -> R + Send + 'static>(
        &self,
        engine: usize,
        call: F,
    ) -> impl Future<Output = Option<R>> + use<R, F> {
        let (sender, result) = oneshot::channel();
        self.engines().post_to(engine, move |scope| drop(sender.send(call(scope))));
        async move { result.await.ok() }
    }

    /// Runs `call` in every engine that has replicas, including the catalog's. Returns the results in the order of the engines, with
    /// their indexes. Engines that are stalled, or do not answer within `GATHER_MAX`, are missing.
    pub fn gather<R: Send + 'static, F: FnOnce(Scope<'_>) -> R + Clone + Send + 'static>(
        &self,
        call: F,
    ) -> impl Future<Output = Vec<(usize, R)>> + use<R, F> {
        let ((sender, mut receiver), views) = (mpsc::unbounded_channel(), self.supervisor.views());
        for engine in views.in_use().filter(|engine| !views.all()[*engine].is_stalled()) {
            let (sender, call) = (sender.clone(), call.clone());
            self.engines().post_to(engine, move |scope| drop(sender.send((engine, call(scope)))));
        }
        async move {
            let (mut results, mut timer) = (Vec::new(), std::pin::pin!(sleep(GATHER_MAX)));
            while let Some(result) = tokio::select! { biased; next = receiver.recv() => next, () = &mut timer => None }
            {
                results.push(result);
            }
            results.sort_by_key(|(engine, _)| *engine);
            results
        }
    }
}
