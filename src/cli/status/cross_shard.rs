//! The hint for an application whose writes mostly span shards. No I/O.

use super::gather::Gathered;
use crate::protocol::internal::control::ActivityReport;
use crate::protocol::reports::transactions::CROSS_SHARD_CURES;

/// Fewer cross-shard writes than this say nothing about an application.
const WRITES_MIN: u64 = 100;

pub fn hint(gathered: &Gathered) -> Option<String> {
    hint_for(gathered.reports().flat_map(|report| &report.replicas).map(|replica| &replica.activity))
}

fn hint_for<'a>(replicas: impl Iterator<Item = &'a ActivityReport>) -> Option<String> {
    let mut across: u64 = 0;
    let mut within: u64 = 0;
    for replica in replicas {
        across = across.saturating_add(replica.transactions.map_or(0, |counts| counts.writes));
        within = within.saturating_add(replica.one_shard_writes.unwrap_or(0));
    }
    (across >= WRITES_MIN && across > within).then(|| {
        format!(
            "most writes cross shards ({across} of {} since the nodes started), which costs several times the CPU time: \
             {CROSS_SHARD_CURES}",
            across.saturating_add(within)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::reports::transactions::TransactionsReport;

    fn replica(decided: u64, writes: u64, one_shard_writes: u64) -> ActivityReport {
        let transactions = Some(TransactionsReport { decided, writes, ..TransactionsReport::default() });
        ActivityReport { transactions, one_shard_writes: Some(one_shard_writes), ..ActivityReport::default() }
    }

    #[test]
    fn the_hint_counts_the_writes_of_all_shards_and_no_reads() {
        let hint = hint_for([replica(2, 300, 0), replica(0, 0, 200)].iter()).unwrap();
        assert!(hint.contains("300 of 500") && hint.contains("whole database") && hint.contains("hash tag"), "{hint}");
        assert_eq!(hint_for([replica(300, 300, 0), replica(0, 0, 300)].iter()), None);
        assert_eq!(hint_for([replica(9000, 99, 0)].iter()), None);
    }
}
