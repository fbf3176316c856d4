//! Bugs that can be planted, to show that the test suite catches them (`tests/planted-bugs`). Only debug builds have them: in a release
//! build, [`is`] is the constant `false`.
//!
//! Each is one condition at the place where the rule that it breaks is kept. The environment variable `PONTOON_PLANTED`
//! names the one that a process has; one at a time, for as long as it lives.

/// A rule that is not kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Leases run while a shard has no leader.
    LeasesByLogTime,
    /// A task that is taken again keeps the token of its last worker.
    TokenGivenAgain,
    /// A task of a lane is ready while another one is taken.
    LaneIgnored,
    /// A share is given to another member before its holder has stopped.
    SharesMoveAtOnce,
    /// The result of a task that was handed out without a leader is merged though the task was put anew.
    OrphanCoversUpdate,
    /// Messages that acknowledge or vote leave when their batch is handed to the disk.
    AcknowledgedBeforeSync,
    /// A snapshot is written of a state that lacks its backlog.
    SnapshotBesideBacklog,
    /// Term and vote are written with the next entries only.
    VoteNotSynced,
    /// A `SET` is answered when it is proposed.
    AnsweredBeforeMajority,
    /// A `strong` read is answered at once by whoever believes that it leads.
    StrongReadUnasked,
    /// A `strong` read joins a question that has left already.
    ReadIndexJoinedLate,
    /// A lease that was given once is held, whatever the clock says and whoever leads.
    LeaseForEver,
    /// A `session` read is answered by a replica that is behind the client's floor.
    SessionBelowFloor,
    /// An `any` read is answered however old the state is.
    AnyHoweverOld,
    /// A write that comes again is executed again.
    RepeatsExecuted,
    /// Replies that may be asked for again are in no snapshot.
    RepliesNotInSnapshots,
    /// The reply to the lowest write that may be asked for again is dropped.
    LowTooFar,
    /// The reply to an earlier request is given to whoever has its place now.
    RepliesSwapped,
    /// A node takes what comes after a request that it refused (docs/internals/consistency.md: in order, R1).
    RefusalsForgotten,
    /// What was refused is sent again in another order.
    RetriesReordered,
    /// A write that may have been taken is called one that surely was not.
    UnknownCalledNotSent,
    /// A worker that comes to a feed late is not sent what it has missed.
    FeedNotReplayed,
    /// A publisher forgets a message that a worker has not confirmed.
    SettledUnconfirmed,
    /// A message that comes by a second relay is passed on again.
    RepeatsDelivered,
    /// A subscription is confirmed before nodes know of it.
    SubscribedUnheard,
    /// A change that overtakes the reply to a tracked read is not told behind it.
    InvalidationBeforeValue,
    /// Reads judge expiry by the clock of their node.
    ExpiryByOwnClock,
    /// A key is evicted though it was written after it was chosen.
    RewrittenEvicted,
    /// A replica spares a victim that it has just seen read.
    VictimSparedLocally,
    /// A volatile policy chooses among all keys.
    PersistentEvicted,
    /// A locked slot is read, written and swept.
    LockedSlotsOpen,
    /// A locked slot is frozen for a move.
    LockedSlotsFreeze,
    /// A transaction over shards that comes again is decided again.
    DecidedWithoutRecord,
    /// The work of a lock is done at the time of its end.
    WorkAtLaterTime,
    /// A value that is lent may expire on its way.
    LentKeyExpires,
    /// A transaction over shards goes through whatever it watches.
    WatchedElsewhereIgnored,
    /// A coordinator that is asked gives up an attempt whose decision is in its log.
    AbortedWhileDeciding,
    /// A leader ends the locks of a later term's attempts.
    AbortedByStaleLeader,
    /// A decision is forgotten before its lock has ended.
    DecisionForgottenEarly,
    /// A participant that has no such lock does the work under any lock of the same coordinator.
    LockNumberIgnored,
    /// An attempt waits for a lock whatever it holds.
    LocksInAnyOrder,
    /// A leader that has not heard of a lock says that it has ended.
    FinishedByWhoIsBehind,
    /// A shard retires with decisions that participants have not heard.
    RetiredWithDecisions,
    /// A participant takes a coordinator that its catalog does not know for a retired one.
    UnknownShardRetired,
    /// A request overtakes one of its client that waits for a lock.
    HeldLineOvertaken,
    /// A proxy sends a transaction over shards before its client's earlier requests are answered.
    TxnOvertakes,
    /// After a transaction over shards, `session` reads go by the floors from before.
    FirstReadsWeak,
    /// A wait over shards ends while its pop is on its way.
    PopTimedOutEarly,
    /// A follower whose node is full does not tell its leader.
    DebtsUntold,
    /// A snapshot that takes the place of a log says of the writes waiting there that they were dropped
    /// (docs/internals/consistency.md: whole states, R12).
    DroppedBySnapshot,
    /// The log is compacted before the snapshot that stands for it is on disk.
    CompactedBeforeSnapshot,
    /// All that follows a damaged batch is cut from the log as if it were torn.
    DamageCut,
    /// The last batches are cut from the log when it is opened, whether they are valid or not.
    TailCutTooFar,
    /// Replies that may be asked for again stay where their slot was.
    RepliesStayBehind,
    /// A slot that comes back takes writes that were sent before others were refused.
    ReturnForgotten,
    /// A replica reads a slot though it holds it as it was before it went away and came back.
    EpochNotCompared,
    /// The flush of a database in a slot that moves is told to the target as one of database 0.
    FlushNotedForFirst,
    /// A blocked client that comes from a snapshot or from another shard waits in database 0.
    WaiterLosesDatabase,
    /// A read that had to wait is answered from database 0.
    WaitingReadLosesDatabase,
    /// An XREAD waits with its `$`, which stands for the last id whenever it is tried.
    DollarNotFixed,
    /// An XREAD that was let go is asked again as its client sent it.
    DollarAskedAgain,
    /// XADD makes an id of the leader's clock, also where that is behind the last id.
    IdByClockAlone,
    /// A waiter whose proxy has lost its connection is served.
    DetachedWaiterServed,
    /// Waiters stay attached after an election or a restart.
    WaitersSurviveElection,
    /// The waiters of a proxy that has stopped sending heartbeats are served.
    SilentProxyServed,
    /// A detached waiter comes out of a snapshot or a slot move as an attached one.
    DetachmentNotStored,
    /// A read with a write to its slot queued behind it is sent without a write ID.
    ReadBeforeWriteUnlogged,
    /// A write is sent while an unlogged read of its slot is still unanswered.
    WritePassesSentRead,
    /// Entries that leave the log window are dropped although a member lacks them.
    SpoolUnused,
    /// Writers keep their speed while a member catches up and the spool fills.
    WritersNotSlowed,
    /// A leader's replacement is promoted before the leader has transferred its leadership.
    LeaderLeavesThroughFourVoters,
    /// A leader answers the ReadIndex request of any member at once, also where the two are no majority.
    FollowerReadWithoutMajority,
}

/// All of them, with their names.
#[cfg(debug_assertions)]
pub const ALL: &[(Bug, &str)] = &[
    (Bug::LeasesByLogTime, "leases-by-log-time"),
    (Bug::TokenGivenAgain, "token-given-again"),
    (Bug::LaneIgnored, "lane-ignored"),
    (Bug::SharesMoveAtOnce, "shares-move-at-once"),
    (Bug::OrphanCoversUpdate, "orphan-covers-update"),
    (Bug::AcknowledgedBeforeSync, "acknowledged-before-sync"),
    (Bug::SnapshotBesideBacklog, "snapshot-beside-backlog"),
    (Bug::VoteNotSynced, "vote-not-synced"),
    (Bug::AnsweredBeforeMajority, "answered-before-majority"),
    (Bug::StrongReadUnasked, "strong-read-unasked"),
    (Bug::ReadIndexJoinedLate, "question-joined-late"),
    (Bug::LeaseForEver, "lease-for-ever"),
    (Bug::SessionBelowFloor, "session-below-floor"),
    (Bug::AnyHoweverOld, "any-however-old"),
    (Bug::RepeatsExecuted, "repeats-executed"),
    (Bug::RepliesNotInSnapshots, "replies-not-in-snapshots"),
    (Bug::LowTooFar, "low-too-far"),
    (Bug::RepliesSwapped, "replies-swapped"),
    (Bug::RefusalsForgotten, "refusals-forgotten"),
    (Bug::RetriesReordered, "retries-reordered"),
    (Bug::UnknownCalledNotSent, "unknown-called-not-sent"),
    (Bug::FeedNotReplayed, "feed-not-replayed"),
    (Bug::SettledUnconfirmed, "settled-unconfirmed"),
    (Bug::RepeatsDelivered, "repeats-delivered"),
    (Bug::SubscribedUnheard, "subscribed-unheard"),
    (Bug::InvalidationBeforeValue, "invalidation-before-value"),
    (Bug::ExpiryByOwnClock, "expiry-by-own-clock"),
    (Bug::RewrittenEvicted, "rewritten-evicted"),
    (Bug::VictimSparedLocally, "victim-spared-locally"),
    (Bug::PersistentEvicted, "persistent-evicted"),
    (Bug::LockedSlotsOpen, "locked-slots-open"),
    (Bug::LockedSlotsFreeze, "locked-slots-freeze"),
    (Bug::DecidedWithoutRecord, "decided-without-record"),
    (Bug::WorkAtLaterTime, "work-at-later-time"),
    (Bug::LentKeyExpires, "lent-key-expires"),
    (Bug::WatchedElsewhereIgnored, "watched-elsewhere-ignored"),
    (Bug::AbortedWhileDeciding, "aborted-while-deciding"),
    (Bug::AbortedByStaleLeader, "aborted-by-stale-leader"),
    (Bug::DecisionForgottenEarly, "decision-forgotten-early"),
    (Bug::LockNumberIgnored, "lock-number-ignored"),
    (Bug::LocksInAnyOrder, "locks-in-any-order"),
    (Bug::FinishedByWhoIsBehind, "finished-by-who-is-behind"),
    (Bug::RetiredWithDecisions, "retired-with-decisions"),
    (Bug::UnknownShardRetired, "unknown-shard-retired"),
    (Bug::HeldLineOvertaken, "held-line-overtaken"),
    (Bug::TxnOvertakes, "across-overtakes"),
    (Bug::FirstReadsWeak, "first-reads-weak"),
    (Bug::PopTimedOutEarly, "pop-timed-out-early"),
    (Bug::DebtsUntold, "debts-untold"),
    (Bug::DroppedBySnapshot, "dropped-by-snapshot"),
    (Bug::CompactedBeforeSnapshot, "compacted-before-snapshot"),
    (Bug::DamageCut, "damage-cut"),
    (Bug::TailCutTooFar, "tail-cut-too-far"),
    (Bug::RepliesStayBehind, "replies-stay-behind"),
    (Bug::ReturnForgotten, "return-forgotten"),
    (Bug::EpochNotCompared, "epoch-not-compared"),
    (Bug::FlushNotedForFirst, "flush-noted-for-first"),
    (Bug::WaiterLosesDatabase, "waiter-loses-database"),
    (Bug::WaitingReadLosesDatabase, "waiting-read-loses-database"),
    (Bug::DollarNotFixed, "dollar-not-fixed"),
    (Bug::DollarAskedAgain, "dollar-asked-again"),
    (Bug::IdByClockAlone, "id-by-clock-alone"),
    (Bug::DetachedWaiterServed, "detached-waiter-served"),
    (Bug::WaitersSurviveElection, "waiters-survive-election"),
    (Bug::SilentProxyServed, "silent-proxy-served"),
    (Bug::DetachmentNotStored, "detachment-not-stored"),
    (Bug::ReadBeforeWriteUnlogged, "read-before-write-unlogged"),
    (Bug::WritePassesSentRead, "write-passes-sent-read"),
    (Bug::SpoolUnused, "spool-unused"),
    (Bug::WritersNotSlowed, "writers-not-slowed"),
    (Bug::LeaderLeavesThroughFourVoters, "leader-leaves-through-four-voters"),
    (Bug::FollowerReadWithoutMajority, "follower-read-without-majority"),
];

/// Whether this one is planted.
#[cfg(not(debug_assertions))]
#[inline(always)]
pub const fn is(_: Bug) -> bool {
    false
}

/// Whether this one is planted.
///
/// # Panics
/// The variable names none: a check that passed would mean nothing.
#[cfg(debug_assertions)]
pub fn is(bug: Bug) -> bool {
    use std::sync::LazyLock;
    static CHOSEN: LazyLock<Option<Bug>> = LazyLock::new(|| {
        let name = std::env::var("PONTOON_PLANTED").ok()?;
        let found = ALL.iter().find(|(_, known)| *known == name);
        Some(found.unwrap_or_else(|| panic!("no bug is called `{name}`; there are {ALL:?}")).0)
    });
    *CHOSEN == Some(bug)
}
