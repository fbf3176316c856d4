//! The task queue section of `pontoon status`.

use serde::Serialize;

use super::gather::Gathered;
use crate::protocol::prose::table;
use crate::protocol::reports::queues::{QueueCounts, QueueReport, hashed_name, summed};
use crate::topology::compact::CompactSort;

/// The maximum number of table rows. `--json` includes every queue that the nodes report.
const SHOWN_MAX: usize = 20;

#[derive(Clone, Debug, Serialize)]
pub struct QueueStatus {
    #[serde(flatten)]
    report: QueueReport,
    /// What `/metrics` shows in place of the name while a login is required.
    metric_label: String,
}

/// The queues that the leaders report, those with the most waiting tasks first.
pub fn all(gathered: &Gathered) -> Vec<QueueStatus> {
    let Some(catalog) = &gathered.catalog else { return Vec::new() };
    let shards = catalog.data_shards().iter();
    let mut all = summed(shards.filter_map(|shard| gathered.leader(shard.id)).flat_map(|(_, it)| &it.activity.queues));
    all.compact_sort_by_key(|queue| std::cmp::Reverse(queue.counts.waiting));
    let status = |report: QueueReport| QueueStatus { metric_label: hashed_name(catalog.seed, &report.name), report };
    all.into_iter().map(status).collect()
}

/// The table, or nothing if there are no queues.
pub fn lines(queues: &[QueueStatus]) -> Vec<String> {
    let head = ["QUEUE", "DB", "WAITING", "OVERDUE", "LATER", "TAKEN", "FAILED", "OLDEST"];
    let row = |QueueStatus { report: queue, .. }: &QueueStatus| {
        let QueueCounts { waiting, overdue, later, taken, failed, oldest_ms } = queue.counts;
        let numbers =
            [queue.database.into(), waiting, overdue, later, taken, failed].map(|number: u64| number.to_string());
        let oldest = if waiting == 0 { "-".to_owned() } else { format!("{} s", oldest_ms / 1000) };
        [&[queue.name.clone()][..], &numbers, &[oldest]].concat()
    };
    let lines = table(&head, queues.iter().take(SHOWN_MAX).map(row));
    let more = queues.len().checked_sub(SHOWN_MAX + 1).map(|more| format!("and {} more: --json lists them", more + 1));
    if queues.is_empty() { Vec::new() } else { lines.into_iter().chain(more).collect() }
}
