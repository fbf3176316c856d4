//! The search indexes of a cluster, summed over its shards.

use crate::cli::diagnosis::ClusterFacts;
use crate::protocol::reports::indexes::IndexesReport;
use crate::topology::compact::CompactSort;

#[derive(Debug)]
pub struct IndexesLine {
    /// Those that the nodes have named, which may not be all.
    pub(super) names: Vec<String>,
    pub(super) sum: IndexesReport,
}

impl IndexesLine {
    /// `None` if no leader reports an index.
    pub(super) fn of(facts: &ClusterFacts<'_>) -> Option<Self> {
        let mut line = Self { names: Vec::new(), sum: IndexesReport::default() };
        for (_, leader) in facts.status.shards.iter().filter_map(|shard| facts.gathered.leader(shard.id)) {
            let report = leader.activity.indexes.unwrap_or_default();
            line.names.extend_from_slice(&leader.activity.index_names);
            line.sum.defined += report.defined;
            line.sum.documents += report.documents;
            line.sum.bytes += report.bytes;
            line.sum.rejected += report.rejected;
            line.sum.stale_slots += report.stale_slots;
            line.sum.unlinked_vectors += report.unlinked_vectors;
        }
        line.names.compact_sort_by(Ord::cmp);
        (line.sum.defined + line.sum.documents > 0).then_some(line)
    }
}
