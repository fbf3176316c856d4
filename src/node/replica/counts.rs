//! Per-replica counters.

/// Counts of requests by outcome, and of other events.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaCounts {
    /// Snapshots written.
    pub snapshots_written: u64,
    /// Snapshots that failed for lack of disk space.
    pub snapshots_failed: u64,
    /// Snapshots that other replicas have received from this one.
    pub snapshots_sent: u64,
    /// Writes that were held back so that a follower could catch up.
    pub writes_slowed: u64,
    /// Times that script execution was found to have diverged from the leader's.
    pub divergences: u64,
    /// Reads answered.
    pub reads: u64,
    /// Writes answered.
    pub writes: u64,
    /// Of the writes, retries that had already been executed.
    pub repeated: u64,
    /// Requests refused.
    pub refusals: u64,
    /// Reads at read level `any` that were served from a state of unknown staleness, because there was no leader.
    pub orphan_reads: u64,
    /// Tasks that were handed out without a leader.
    pub orphan_tasks: u64,
    /// Results of such tasks that this replica logged as leader.
    pub orphan_results: u64,
    /// `strong` reads that were served under the leader lease.
    pub lease_reads: u64,
    /// Writes answered with an error because the node's memory was full.
    pub out_of_memory: u64,
    /// Keys evicted while this replica led.
    pub evicted: u64,
    /// Writes refused for a later retry because eviction was behind.
    pub eviction_waits: u64,
    /// Writes refused because the shard's disks were nearly full.
    pub disk_full: u64,
}
