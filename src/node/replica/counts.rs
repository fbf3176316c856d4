//! What a replica counts.

/// Requests by how they ended, and what else happened.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaCounts {
    /// Snapshots written.
    pub snapshots_written: u64,
    /// Snapshots for which there was no space.
    pub snapshots_failed: u64,
    /// Snapshots that other replicas have received from this one.
    pub snapshots_sent: u64,
    /// Writes that were held back so that a follower could catch up.
    pub writes_slowed: u64,
    /// Times that scripts were found to have run differently than on the leader.
    pub divergences: u64,
    /// Reads answered.
    pub reads: u64,
    /// Writes answered.
    pub writes: u64,
    /// Of these, those that were executed before and came again.
    pub repeated: u64,
    /// Requests refused.
    pub refusals: u64,
    /// Of the reads, those at level `any` that were answered from a state of unknown age: no leader was left to ask.
    pub orphan_reads: u64,
    /// Tasks that were handed out without a leader.
    pub orphan_tasks: u64,
    /// Results of such tasks that it has logged as leader.
    pub orphan_results: u64,
    /// Of the reads, those at level `strong` that were answered by the leader's lease.
    pub lease_reads: u64,
    /// Writes answered with an error because the node's memory was full.
    pub out_of_memory: u64,
    /// Keys evicted while it led.
    pub evicted: u64,
    /// Writes sent back to wait because eviction was behind.
    pub eviction_waits: u64,
    /// Writes refused because the shard's disks were nearly full.
    pub disk_full: u64,
}
