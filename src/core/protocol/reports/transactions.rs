//! What a coordinator reports about its cross-shard requests, for `pontoon status`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// How an application avoids cross-shard transactions.
pub const CROSS_SHARD_CURES: &str =
    "put keys that are used together into a whole database, such as database 1, or give them the same {hash tag}";

/// Counts of cross-shard requests since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TransactionsReport {
    /// A batch counts as one request, and reads count too.
    pub decided: u64,
    /// The decided requests that have written, with each item of a batch counted on its own.
    pub writes: u64,
    /// The decided requests that committed in a group with others.
    pub grouped: u64,
    /// Requests refused early, because they could not have met their deadline.
    pub shed: u64,
}

impl TransactionsReport {
    /// Whether any request was grouped or shed.
    pub const fn shows_contention(self) -> bool {
        self.grouped > 0 || self.shed > 0
    }

    /// The sum over a shard's replicas, each of which counts only while it leads.
    pub fn sum(reports: impl Iterator<Item = Self>) -> Option<Self> {
        reports.reduce(|sum, it| Self {
            decided: sum.decided.saturating_add(it.decided),
            writes: sum.writes.saturating_add(it.writes),
            grouped: sum.grouped.saturating_add(it.grouped),
            shed: sum.shed.saturating_add(it.shed),
        })
    }
}

impl fmt::Display for TransactionsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} decided", self.decided)?;
        if self.grouped > 0 {
            write!(f, ", {} of them in group commits", self.grouped)?;
        }
        if self.shed > 0 {
            write!(f, "; {} shed under overload", self.shed)?;
        }
        Ok(())
    }
}
