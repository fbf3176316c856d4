//! Asks all engines a question, and notes whose replicas are missing from the answers.

use crate::node::engine::ReplicaSummary;
use crate::node::shell::runtime::SharedNode;
use crate::node::workers::Scope;
use crate::topology::ShardId;

pub struct Survey<R> {
    pub answers: Vec<R>,
    /// The replicas of the engines that did not answer in time, each with its last summary if there has been one.
    pub silent: Vec<(ShardId, Option<ReplicaSummary>)>,
}

impl<R: Send + 'static> Survey<R> {
    pub async fn of(shared: &SharedNode, ask: impl FnOnce(Scope<'_>) -> R + Clone + Send + 'static) -> Self {
        let asked: Vec<usize> = shared.borrow().supervisor().views().in_use().collect();
        let answers = shared.borrow().gather(ask);
        let (answered, answers): (Vec<usize>, Vec<R>) = answers.await.into_iter().unzip();
        let (node, mut silent) = (shared.borrow(), Vec::new());
        for engine in asked.into_iter().filter(|engine| !answered.contains(engine)) {
            let view = &node.supervisor().views().all()[engine];
            let last = |id| view.report.summary.replicas.iter().find(|it| it.status.replica == id).copied();
            silent.extend(view.replicas.iter().map(|(shard, id)| (*shard, last(*id))));
        }
        Self { answers, silent }
    }
}
