//! What a leader reports about its spool and the replicas that are far behind, for `pontoon status`.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::topology::NodeName;

/// A leader's spool, and the replicas that depend on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatchUpReport {
    pub spool_bytes: u64,
    pub spool_limit_bytes: u64,
    /// Whether the leader is throttling writes.
    pub writers_slowed: bool,
    /// The replicas that need more than the leader has in memory.
    pub replicas: Vec<LaggingReplica>,
}

/// A replica that is far behind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaggingReplica {
    pub node: NodeName,
    /// What it receives next.
    pub source: CatchUpSource,
    /// Committed entries that it lacks, or will lack after its snapshot.
    pub entries_behind: u64,
}

/// What a replica catches up from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CatchUpSource {
    /// A snapshot, which is on its way.
    Snapshot,
    Spool,
}

impl fmt::Display for CatchUpReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} bytes", self.spool_bytes, self.spool_limit_bytes)?;
        for LaggingReplica { node, source, entries_behind } in &self.replicas {
            match source {
                CatchUpSource::Snapshot => write!(f, "; {node} is receiving a snapshot")?,
                CatchUpSource::Spool => write!(f, "; {node} has {entries_behind} entries to replay")?,
            }
        }
        f.write_str(if self.writers_slowed { "; writers are slowed" } else { "" })
    }
}
