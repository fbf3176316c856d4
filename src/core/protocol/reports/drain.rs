//! Establishes that databases are empty while writes are paused, so that `spread` can change (docs/internals/membership.md).
//!
//! The reports of different shards are not simultaneous, so a [`Drain`] takes two passes. The first finds each leader without
//! transactions. Since none can begin, all that commit have their locks by then. The second finds each leader without them again, and
//! with everything applied that its log had in the first. Only that pass counts keys.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::planted::{self, Bug};
use crate::topology::{Catalog, LogIndex, ReplicaId, Revision, ShardId, ShardRecord, Term};

/// The state of a replica that refuses writes because the catalog pauses them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainReport {
    pub replica: ReplicaId,
    /// The revision of the catalog that it obeys.
    pub revision: Revision,
    pub term: Term,
    pub applied: LogIndex,
    /// The end of its log, if it leads and has no proposal, transaction or slot move in progress.
    pub idle_at: Option<LogIndex>,
    /// Whether it has keys or search indexes of the databases that are about to change.
    pub has_keys: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// This shard, at least, must report again.
    Awaits(ShardId),
    HasKeys(ShardId),
    Empty,
}

/// The evidence that has been collected at one revision of the catalog.
#[derive(Debug, Default)]
pub struct Drain {
    revision: Revision,
    /// Each leader's term and the end of its log, from the first pass.
    barriers: BTreeMap<ShardId, (Term, LogIndex)>,
    /// The shards that the second pass has found empty.
    empty: BTreeSet<ShardId>,
}

impl Drain {
    /// The revision that its findings hold for.
    pub const fn revision(&self) -> Revision {
        self.revision
    }

    /// Takes the reports of one poll, which must have begun after the previous poll ended.
    pub fn advance(&mut self, catalog: &Catalog, reports: &[DrainReport]) -> Progress {
        if self.revision != catalog.revision {
            *self = Self { revision: catalog.revision, ..Self::default() };
        }
        let current = reports.iter().filter(|report| report.revision == catalog.revision);
        let reports = BTreeMap::from_iter(current.map(|report| (report.replica, report)));
        let shards = catalog.data_shards();
        let is_second_pass = self.barriers.len() == shards.len();
        for shard in shards {
            let Some((leader, end)) = idle_leader(shard, &reports) else { continue };
            let (term, barrier) = *self.barriers.entry(shard.id).or_insert((leader.term, end));
            if term != leader.term {
                *self = Self::default();
                return Progress::Awaits(shard.id);
            }
            if is_second_pass && leader.applied >= barrier || planted::is(Bug::DrainCountsEarly) {
                if leader.has_keys {
                    return Progress::HasKeys(shard.id);
                }
                self.empty.insert(shard.id);
            }
        }
        let busy = shards.iter().find(|shard| !self.barriers.contains_key(&shard.id));
        let awaited = busy.or_else(|| shards.iter().find(|shard| !self.empty.contains(&shard.id)));
        awaited.map_or(Progress::Empty, |shard| Progress::Awaits(shard.id))
    }
}

/// A shard's leader and the end of its log, if it is idle. Every replica must have paused, because any of them may lead next.
fn idle_leader(shard: &ShardRecord, reports: &BTreeMap<ReplicaId, &DrainReport>) -> Option<(DrainReport, LogIndex)> {
    let members = shard.all_replicas().map(|replica| reports.get(&replica.id).copied());
    let members = members.filter(|report| report.is_some() || !planted::is(Bug::DrainSkipsFollowers));
    let members: Vec<&DrainReport> = members.collect::<Option<_>>()?;
    let term = members.iter().map(|report| report.term).max()?;
    members.into_iter().filter(|report| report.term == term).find_map(|report| Some((*report, report.idle_at?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{ClusterId, ShardsConfig};

    const FIRST: ShardId = ShardId(1);
    const SECOND: ShardId = ShardId(2);

    /// Two shards with two replicas each, and reports in which the first replicas lead and are idle.
    fn idle() -> (Catalog, Vec<DrainReport>) {
        let nodes = (1..=2).map(|n| format!("[[node]]\nname = 'n{n}'\naddr = 'h:{n}'\n"));
        let shards = (1..=2).map(|n| format!("[[shard]]\nname = 's{n}'\nnodes = ['n1', 'n2']\n"));
        let text = format!("version = 1\n{}", String::from_iter(nodes.chain(shards)));
        let catalog = Catalog::found(ClusterId(1), 0, &ShardsConfig::parse(&text, "f").unwrap(), &BTreeMap::new());
        let replicas = catalog.data_shards().iter().flat_map(|shard| shard.replicas.iter().enumerate());
        let reports = replicas.map(|(at, replica)| DrainReport {
            replica: replica.id,
            revision: catalog.revision,
            term: Term(2),
            applied: LogIndex(10),
            idle_at: (at == 0).then_some(LogIndex(10)),
            has_keys: false,
        });
        let reports = reports.collect();
        (catalog, reports)
    }

    #[test]
    fn a_write_in_a_log_or_in_a_transaction_of_another_shard_is_counted() {
        let (catalog, mut reports) = idle();
        let mut drain = Drain::default();
        reports[0].idle_at = Some(LogIndex(11));
        reports[2].idle_at = None;
        assert_eq!(drain.advance(&catalog, &reports), Progress::Awaits(SECOND));
        reports[2].idle_at = Some(LogIndex(10));
        for _ in 0..2 {
            assert_eq!(drain.advance(&catalog, &reports), Progress::Awaits(FIRST));
        }
        (reports[0].applied, reports[0].has_keys) = (LogIndex(11), true);
        assert_eq!(drain.advance(&catalog, &reports), Progress::HasKeys(FIRST));
    }

    #[test]
    fn every_replica_must_have_paused_and_the_leader_must_be_the_newest() {
        let spoilers: [fn(&mut DrainReport); 2] = [|it| it.revision = Revision(0), |it| it.term = Term(3)];
        for spoil in spoilers {
            let (catalog, reports) = idle();
            let (mut drain, mut spoiled) = (Drain::default(), reports.clone());
            spoil(&mut spoiled[3]);
            for _ in 0..3 {
                assert_eq!(drain.advance(&catalog, &spoiled), Progress::Awaits(SECOND));
            }
            assert_eq!(drain.advance(&catalog, &reports), Progress::Awaits(FIRST));
            assert_eq!(drain.advance(&catalog, &reports), Progress::Empty);
        }
    }
}
