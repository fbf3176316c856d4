//! The metrics of queues. Counting tasks takes a while, so only leaders do it, and not for every scrape.

use std::sync::Arc;
use std::time::Duration;

use super::{Labels, Metric};
use crate::net::Moment;
use crate::node::shell::runtime::SharedNode;
use crate::node::shell::telemetry::survey::Survey;
use crate::node::workers::Scope;
use crate::protocol::reports::queues::{QueueCounts, QueueReport, hashed_name, summed};

const COUNT_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum queues per shard, because each adds six series.
const QUEUES_MAX: usize = 200;

/// How labels identify keys. The admin port needs no login, so it must not reveal what the client ports keep from the same reader.
#[derive(Clone, Copy, Debug, Default)]
pub enum KeyLabels {
    #[default]
    Names,
    /// With the cluster's seed, so that all nodes agree, and a reader cannot test guesses.
    Hashes { seed: u64 },
}

impl KeyLabels {
    fn of(self, name: &str) -> String {
        match self {
            Self::Names => name.to_owned(),
            Self::Hashes { seed } => hashed_name(seed, name),
        }
    }
}

/// The queues of the shards that a node leads, and when they were counted.
#[derive(Clone, Debug, Default)]
pub struct CountedQueues {
    at: Option<Moment>,
    queues: Arc<[QueueReport]>,
}

impl CountedQueues {
    /// Returns these counts, or recounts if they are stale.
    pub async fn renewed(&self, shared: &SharedNode) -> Self {
        let now = shared.borrow().now();
        if self.at.is_some_and(|at| now.since(at) < COUNT_INTERVAL) {
            return self.clone();
        }
        let count = |Scope { engine, now, wall, .. }: Scope<'_>| -> Vec<QueueReport> {
            engine.replicas().flat_map(|replica| replica.queue_reports(now, wall, QUEUES_MAX)).collect()
        };
        Self { at: Some(now), queues: Survey::of(shared, count).await.answers.into_iter().flatten().collect() }
    }

    /// One queue without tasks.
    #[cfg(test)]
    pub fn example() -> Self {
        let queue = QueueReport { name: "jobs".to_owned(), database: 0, counts: QueueCounts::default() };
        Self { at: None, queues: Arc::from([queue]) }
    }

    pub fn gauges(&self, key_labels: KeyLabels) -> Vec<(Metric, Labels)> {
        let of_queue = |queue: &QueueReport| {
            let labels: Labels = vec![("queue", key_labels.of(&queue.name)), ("database", queue.database.to_string())];
            let QueueCounts { waiting, overdue, later, taken, failed, oldest_ms } = queue.counts;
            let metrics = [
                ("tasks_waiting", "Tasks that are due and not taken", waiting),
                ("tasks_overdue", "Waiting tasks whose deadline has passed", overdue),
                ("tasks_later", "Tasks whose due time or deadline is in the future", later),
                ("tasks_taken", "Tasks leased to a worker", taken),
                ("tasks_failed", "Tasks that have exhausted their retries", failed),
                ("oldest_seconds", "How long the oldest waiting task has been due", oldest_ms / 1000),
            ];
            metrics.map(|metric| (metric, labels.clone()))
        };
        summed(self.queues.iter()).iter().flat_map(of_queue).collect()
    }
}
