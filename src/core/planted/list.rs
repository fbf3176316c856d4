//! The planted bugs of proxies and nodes, each with the fault that it causes.

with_control_bugs! {
    /// After a restart, new entries are applied before the older ones that are still on disk.
    ReplayOvertaken,
    /// A restart replays entries from disk that are not known to be committed.
    UncommittedEntryReplayed,
    /// No snapshot follows the deletion of much data, so a restart revives it.
    DeletedDataRevived,
    /// Lua's collector frees the values that only native code holds.
    NativeValuesCollected,
    /// A script's `PUBLISH` returns a count that depends on the replica, instead of the logged one.
    SubscribersCountedAtApply,
    /// The replicas of an overfull node all grow at once while they catch up.
    ReplaysPeakTogether,
    /// A follower that has requested a snapshot for lack of memory still applies the entries that it has.
    BacklogOutgrowsNode,
    /// A replica catches up although its node is short, and a frozen copy keeps each changed record alive.
    ReplayCopiesFrozenData,
    /// A leader limits requests by its own node's memory, and not by that of its followers.
    OfferIgnored,
    /// A leader drops unacknowledged replies although its members have free memory.
    RepliesNeverExcused,
    /// A critical node admits every write that Redis does not flag as adding data.
    CriticalIgnored,
    /// Every request and every fetch gets its permit.
    PermitsIgnored,
    /// Snapshots lack the limit on working memory.
    WorkLimitNotInSnapshots,
    /// No snapshot follows a write that has borrowed memory, so its replay may find that memory in use.
    BorrowedMemoryForgotten,
    /// Cached replies pause no writes, however large they are.
    RepliesNeverPause,
    /// A dropped reply leaves no marker, so a retry of its write is executed.
    DroppedReplyRunsAgain,
    /// Defragmentation changes the version of a key that it moves.
    RelocationChangesVersion,
    /// A leader is not run after a term check, although reads are left to answer.
    ShortRunDropsWork,
    /// Requests that need a silent shard share a lane with others.
    SilentLaneMerged,
    /// A command over all keys covers a locked slot.
    LockedSlotCovered,
    /// A grown page of `SCAN` loses its keys when it reaches another shard.
    GrownPageDropped,
    /// A command or transaction that reads several shards is delivered although a part of it is flagged.
    ChangedMgetDelivered,
    /// A hosted read takes a shard's index when it sends that shard's part, not when its try begins.
    HostIndexLate,
    /// A hosted script may use keys that it has not declared.
    HostedScriptStrays,
    /// An `EVAL` that only reads is sent at its client's read level.
    InferredReadWeak,
    /// The read before an `XREAD BLOCK` is sent at its client's read level.
    StreamTryWeak,
    /// The read before an `XREAD BLOCK` is delivered although it has found nothing.
    EmptyTryDelivered,
    /// A checked read that has followed its slot keeps the index of its first shard.
    MovedReadTrusted,
    /// A checked read gets its index when it is dispatched, not when it is accepted.
    IndexLearnedLate,
    /// A checked read of a key that has expired is not flagged.
    ExpiredReadUnflagged,
    /// A change in place does not flag the checked reads of its key.
    EditUnrecorded,
    /// A read over all keys is not checked, and asks later for the slots that were locked.
    AllKeysUnchecked,
    /// A read over all keys does not wait for the locks that its replica has at its read index.
    EarlierLockIgnored,
    /// A transaction that has run on a fork flags no read over all keys.
    ForkedCommitUnmarked,
    /// A slot that arrives flags no read over all keys.
    ImportUnmarked,
    /// A write passes a round's read lock.
    ReadLocksIgnored,
    /// Apply and reads ignore the locks of rounds.
    LockedKeyUsed,
    /// A leader stages keys that another round has locked.
    LocksOverlap,
    /// A slot with key locks can be frozen, locked or flushed.
    StagedSlotFreezes,
    /// A leader stages keys that a waiting request has claimed.
    ClaimsIgnored,
    /// A new leader does not know the parts of earlier ones.
    PartsNotInherited,
    /// A fenced round can still be staged.
    StagePassesFence,
    /// A fenced part runs at its proxy's verdict.
    VerdictPassesFence,
    /// A shard that does not know a round answers that it has fenced it, but logs nothing.
    UnknownRoundUnfenced,
    /// A part is dropped once any other shard has fenced its round.
    VoidWithoutAll,
    /// A proxy resends a round's items once any shard has refused the verdict.
    VoidFromOneShard,
    /// A shard does not keep the verdicts that it has run.
    VerdictForgottenEarly,
    /// A proxy calls a round settled although it has given up on one of its shards.
    AbandonedRoundSettled,
    /// A shard retires although it keeps verdicts.
    RetiredWithVerdicts,
    /// A chosen item is refused by an import's hold that began after its stage.
    RunRefused,
    /// A verdict chooses a request of which only some items are staged.
    HalfCommandChosen,
    /// A verdict chooses the requests behind one that is not staged.
    VerdictSkipsItem,
    /// A verdict chooses the items of a shard that has not answered.
    UnheardItemChosen,
    /// A request over several shards flags no read over all keys if it runs in a round.
    SharesUnmarked,
    /// Documents are equal only if their pieces are.
    JsonEqualByPieces,
    /// Finding a name in a large object is charged by the runs that it scans.
    JsonChargePerRun,
    /// A batch starts although one of the target's nodes has no room for it.
    MoveRoomOfMajority,
    /// A node grants the same free memory to several moves.
    MoveRoomPerShard,
    /// A proxy that is cut off does not tell its clients that they miss notifications.
    SilentFeed,
    /// All proxies become unready when none reaches a leader.
    UnreadyTogether,
    /// A voter slows the writers however little it replays.
    HopelessVoterThrottles,
    /// Reads stay with a slow follower.
    ReadsStick,
    /// Each late message of one outage counts as a strike.
    OneStrikeIsBad,
    /// A candidate waits no longer for its votes after failed elections.
    VoteWaitFixed,
    /// Any number of forks may overfill their pool.
    PoolIgnored,
    /// Scripts may keep adding data however far the node is above its limit.
    FullGrantKept,
    /// Each shard may reserve all of its node's free memory.
    ReservationPerShard,
    /// Apply keeps a request that has exceeded its grant.
    GrantIgnored,
    /// A voter responds to a term check although it has reached a later term.
    TermCheckAlwaysPasses,
    /// One response to a term check confirms a leader, however many voters there are.
    TermCheckWithoutMajority,
    /// A response to a term check also confirms the reads that arrived after that check was sent.
    OldTermCheckCounts,
    /// A shard's records are written ahead of its long entry, whose pieces are still being written.
    RecordsOvertakeLongEntry,
    /// A long entry is acknowledged with its first piece.
    LongEntryAcknowledgedEarly,
    /// The log frees the segment that has the first pieces of a long entry.
    FirstPiecesFreed,
    /// A cut lacks the keys whose time has passed, although their shards have not removed them.
    CutDropsExpired,
    /// Leases keep running while a shard has no leader.
    LeasesByLogTime,
    /// The jump of a new shard's clock at its first slot counts against leases.
    FirstSlotShortensLeases,
    /// Leases keep running through an outage if their slot is locked.
    LockedLeasesRun,
    /// A leader with damaged data transfers its leadership only to a voter that stays in the group.
    DamagedLeaderStays,
    /// A leader with damaged data lets a follower wait for a snapshot of entries that it cannot apply.
    DamagedLeaderHoldsSnapshot,
    /// A replica whose store did not open acts as a full leader once it is elected.
    RelayServes,
    /// Such a replica stays leader although no other takes over.
    RelayStays,
    /// A replica that a poison entry has stopped may be elected to pass on its log.
    StoppedReplicaRelays,
    /// A new replica counts as a voter while its shard still needs the old members.
    NewcomerVotesEarly,
    /// The commands of a transaction or write set are not estimated by the state that they find.
    EstimatedBeforeRequest,
    /// A command keeps its engine beyond the allowance.
    AllowanceIgnored,
    /// A read that was cut short is answered.
    CutReplyKept,
    /// A commit that moves to a fork leaves its slots unlocked.
    MissedCommitUnlocks,
    /// The undo log saves the same bytes of a string any number of times.
    UndoKeepsEveryPart,
    /// The undo log leaves out the steps that save no bytes, so that scripts pay less.
    UndoDropsSteps,
    /// Apply executes writes although the shard has outgrown its ceiling.
    CeilingIgnored,
    /// A new ceiling ends the pause of writes, so that later writes overtake those that were refused.
    CeilingResumesWrites,
    /// A leader proposes writes while earlier ones are still being refused for the ceiling.
    WritesProposedDuringPause,
    /// Snapshots leave out the ceiling and the pause of writes.
    CeilingNotInSnapshots,
    /// Each cross-shard transaction may use up the free memory, whatever the others have prepared.
    PreparedGrowthIgnored,
    /// A new claim for a permit takes the memory that the oldest refused one waits for.
    OldestClaimOvertaken,
    /// A coordinator retries a refused prepare without announcing its seniority.
    TurnNotAnnounced,
    /// The operations and answers of a cross-shard attempt take no permit.
    AttemptsUncovered,
    /// A shard takes blocked clients beyond its share although a member's memory is scarce.
    ScarcityIgnored,
    /// Apply compares a shard's footprint with its ceiling (M25).
    ApplyCountsFootprints,
    /// A snapshot or a batch of slots is accepted whatever memory is free (M26).
    ArrivalUnreserved,
    /// Removals run while a critical member holds a frozen copy (M27).
    RemovalsCopyFrozenData,
    /// A follower replays the log however far that takes its node beyond its limit (M28).
    CatchUpOutgrowsNode,
    /// A lone removal by range needs working memory like any other command.
    TrimNeedsMemory,
    /// A task that is taken again keeps the token of its last worker.
    TokenGivenAgain,
    /// A task of a lane is ready while another one is taken.
    LaneIgnored,
    /// A share is given to another member before its holder has stopped.
    SharesMoveAtOnce,
    /// The result of a task that was handed out without a leader is merged although the task was put again.
    OrphanCoversUpdate,
    /// Acknowledgments and votes are sent when their batch is submitted, before it is synced.
    AcknowledgedBeforeSync,
    /// A snapshot is taken of a state whose backlog is not applied.
    SnapshotBesideBacklog,
    /// An engine handles requests before the events that were posted earlier (C1).
    RequestsBeforeEvents,
    /// A catalog is announced a tick before the engines get it (C2).
    CatalogAnnouncedFirst,
    /// Ticks accumulate for an engine that is busy (C3).
    TicksPileUp,
    /// A sync also completes the batches that arrived while it ran (C4).
    LateBatchCompleted,
    /// A feed advances as if its replica had recorded what is wanted now (C5).
    FeedAdvancedAsRecorded,
    /// A link's frames are passed on before all engines have checked `Acknowledged` (C6).
    AcknowledgedUnchecked,
    /// An engine adds its memory to the node's total only after its turn (C7).
    MemoryCountedLate,
    /// An order to remove a replica removes whichever replica the shard has by then (C8).
    LateOrderObeyed,
    /// A client's later requests do not wait for its read on a fork.
    ForkedReadOvertaken,
    /// The refusal of a read on a fork leaves the requests that are parked behind it unanswered.
    ParkedOutliveRefusal,
    /// The keyspace can be changed while a write is on a fork.
    ChangedBesideFork,
    /// A fork replaces the state although a snapshot was installed meanwhile.
    StaleForkAdopted,
    /// Term and vote are written only with the next entries.
    VoteNotSynced,
    /// A `SET` is acknowledged when it is proposed.
    AnsweredBeforeMajority,
    /// Any replica that believes it leads answers a `strong` read without ReadIndex.
    StrongReadUnasked,
    /// A `strong` read joins a ReadIndex request that was already sent.
    ReadIndexJoinedLate,
    /// A lease never expires, regardless of the clock and of who leads.
    LeaseForEver,
    /// A `session` read is answered by a replica that is behind the client's minimum read index.
    SessionBelowFloor,
    /// An `any` read is answered regardless of staleness.
    AnyHoweverOld,
    /// A retried write is executed again.
    RepeatsExecuted,
    /// The reply cache is omitted from snapshots.
    RepliesNotInSnapshots,
    /// The cached reply to the lowest write that may still be retried is dropped.
    LowTooFar,
    /// The reply to an earlier request is delivered to the request that reused its record.
    RepliesSwapped,
    /// A node accepts requests that follow one that it refused (docs/internals/consistency.md: in order, R1).
    RefusalsForgotten,
    /// Refused requests are retried in a different order.
    RetriesReordered,
    /// A write with an unknown outcome is reported as definitely not executed.
    UnknownCalledNotSent,
    /// A worker that joins a feed late is not sent what it has missed.
    FeedNotReplayed,
    /// A publisher forgets a message that a worker has not confirmed.
    SettledUnconfirmed,
    /// A message that arrives through a second relay is delivered again.
    RepeatsDelivered,
    /// A subscription is confirmed before nodes know of it.
    SubscribedUnheard,
    /// An invalidation that overtakes the reply to a tracked read is not sent after that reply.
    InvalidationBeforeValue,
    /// A cross-shard commit leaves the invalidation of other shards' keys to those shards.
    InvalidatedOnlyAtFinish,
    /// A round's keys are not invalidated before their shard runs its part.
    InvalidatedOnlyAtRun,
    /// An invalidation waits for all outstanding replies of its connection.
    InvalidationBehindReplies,
    /// Messages and blocking replies do not wait for earlier invalidations.
    MessagesUnfenced,
    /// Reads that were sent together at the order limit `all` are delivered although their keys have changed.
    ReadsUnvalidated,
    /// A cross-shard transaction runs although its `ONCE` has a record.
    OnceRecordUnread,
    /// Reads evaluate expiry by their node's clock.
    ExpiryByOwnClock,
    /// A key is evicted though it was written after it was chosen.
    RewrittenEvicted,
    /// A replica skips the eviction of a key that was just read locally.
    VictimSparedLocally,
    /// A volatile policy chooses among all keys.
    PersistentEvicted,
    /// Eviction chooses keys outside the databases of `evict`.
    SparedEvicted,
    /// A stage takes items that add data to a database at its quota.
    StageIgnoresQuota,
    /// A cross-shard transaction fails because another database of a participant is at its quota.
    QuotaStopsOthers,
    /// A locked slot is read, written and swept.
    LockedSlotsOpen,
    /// A locked slot is frozen for a migration.
    LockedSlotsFreeze,
    /// A retried cross-shard transaction is decided again.
    DecidedWithoutRecord,
    /// A group commits although one of its members was decided before.
    GroupWithoutRecord,
    /// Two copies of a request join the same group.
    DuplicateInGroup,
    /// A deposed leader refuses the members of a group whose decision is in its log as not executed.
    DecidingGroupRefused,
    /// A member of a group takes what an earlier member added for a blocked client.
    GroupOvertakesWaiters,
    /// A lock's write set is applied with the time at which the lock ends.
    WorkAtLaterTime,
    /// A lent value may expire in transit.
    LentKeyExpires,
    /// A flush in a write set empties the whole shard, not only the slots of its lock.
    FlushBeyondLock,
    /// A cross-shard transaction commits regardless of its watched keys.
    WatchedElsewhereIgnored,
    /// A run that has used a guessed answer still counts as certain.
    GuessesTrusted,
    /// A participant keeps the effects of speculative writes that the coordinator has dropped.
    DroppedWritesStay,
    /// When asked, a coordinator aborts an attempt whose decision is already in its log.
    AbortedWhileDeciding,
    /// A leader releases the locks of a later term's attempts.
    AbortedByStaleLeader,
    /// A decision is forgotten before its lock is released.
    DecisionForgottenEarly,
    /// A participant without the named lock applies the write set under any lock of the same coordinator.
    LockNumberIgnored,
    /// An attempt waits for a lock regardless of which locks it holds.
    LocksInAnyOrder,
    /// A leader that has not yet seen a lock reports it as released.
    FinishedByWhoIsBehind,
    /// A shard retires with decisions that participants have not received.
    RetiredWithDecisions,
    /// A participant treats a coordinator that is missing from its catalog as retired.
    UnknownShardRetired,
    /// A request overtakes an earlier one of its client that is waiting for a lock.
    HeldLineOvertaken,
    /// A proxy sends a cross-shard transaction before its client's earlier requests are answered.
    TxnOvertakes,
    /// A write is executed although the script call before it has strayed.
    GuardIgnored,
    /// A proxy delivers the reply to a read that was executed before the rerun of an earlier script call.
    ReadPassesStray,
    /// A script call that may stray is in flight together with its client's requests to another shard.
    StrayBesideOtherShard,
    /// After a cross-shard transaction, `session` reads use the minimum read indexes from before it.
    FirstReadsWeak,
    /// A cross-shard blocking pop times out while its pop is in flight.
    PopTimedOutEarly,
    /// A follower whose node is out of memory does not report its eviction target to the leader.
    EvictionTargetsUnsent,
    /// When a snapshot replaces a log, the writes waiting in that log are reported as dropped
    /// (docs/internals/consistency.md: whole states, R12).
    DroppedBySnapshot,
    /// The log is compacted before the snapshot that covers it is on disk.
    CompactedBeforeSnapshot,
    /// Recovery truncates the log at a corrupt batch as if it were torn.
    DamageCut,
    /// Recovery truncates the last batches of the log even if they are valid.
    TailCutTooFar,
    /// A store is opened although its manifest has not been checked.
    ManifestUnchecked,
    /// Cached replies do not migrate with their slot.
    RepliesStayBehind,
    /// A slot that migrates back accepts writes that were sent before others were refused.
    ReturnForgotten,
    /// A replica serves reads from its stale copy of a slot that has since migrated away and back.
    EpochNotCompared,
    /// The flush of a database in a migrating slot reaches the target as a flush of database 0.
    FlushNotedForFirst,
    /// Keys that `SWAPDB` brings into a slot get a version that the slot has already used.
    SwapKeepsVersion,
    /// `SCAN` uses a shard's page although the previous page ended before that one's start.
    ScanSkipsSlots,
    /// A blocked client that comes from a snapshot or from another shard waits in database 0.
    WaiterLosesDatabase,
    /// A read that had to wait is answered from database 0.
    WaitingReadLosesDatabase,
    /// A blocked `XREAD` keeps its `$`, which then resolves to the last ID at each attempt.
    DollarNotFixed,
    /// A released `XREAD` is retried as its client sent it, with `$` unresolved.
    DollarAskedAgain,
    /// `XADD` generates an ID from the leader's clock, even if that is behind the last ID.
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
    /// A function's changes to its library's tables outlive the call.
    LibraryStateKept,
    /// Running a library's body is charged only where it is not cached.
    CachedLibraryFree,
    /// Writers keep their speed while a member catches up and the spool fills.
    WritersNotSlowed,
    /// A leader's replacement is promoted before the leader has transferred its leadership.
    LeaderLeavesThroughFourVoters,
    /// A voter is removed although the remaining majority includes one that is far behind.
    LaggingVoterMakesMajority,
    /// An intact voter is removed although the remaining majority includes a damaged one.
    DamagedVoterMakesMajority,
    /// A leader answers any member's ReadIndex request immediately, even if the two are not a majority.
    FollowerReadWithoutMajority,
    /// A key that is not in memory counts as absent (D1).
    MissIsAbsence,
    /// A script attempt that has missed a key leaves its changes in a slot move's dirty set (D2).
    MissedAttemptTraced,
    /// `EXPIRE` runs on a head without its value (D3).
    HeadChangedInPlace,
    /// A record is dropped while the checkpoint that writes it is still running (D4).
    DroppedWhileCheckpointed,
    /// A fetch does not pin its address (D5).
    FetchUnpinned,
    /// A fetch is installed although its table has been replaced (D6).
    FetchOfAnyGeneration,
    /// Compaction drops the keys of a table that is newer than the root it knows (D10).
    LaterGenerationRetired,
    /// A copy of locked slots reads cold keys through the view of an earlier copy (D12).
    ScratchKeepsView,
    /// A fetch is installed although a snapshot has replaced its keyspace (D6).
    FetchOfReplacedState,
    /// A request does not pin its keys while it waits for others (D7).
    ParkedUnpinned,
    /// A request overtakes an earlier one of its client that waits for a cold key (D8).
    ParkedRequestOvertaken,
    /// The log is truncated when a checkpoint begins (D9).
    CompactedBeforeCheckpoint,
    /// A checkpoint begins in the middle of a pack (D11).
    CheckpointWithinPack,
    /// Nothing is fetched while memory is short, not even for apply (D13).
    ApplyWaitsForMemory,
    /// An engine reads the store, and not only its filters, to learn that a key is absent (D14).
    EngineReadsStore,
    /// A request does not wait for an earlier one to another slot of its shard.
    OrderedByShard,
    /// At `all`, the requests behind a failed one are executed.
    PipelineOutlivesFailure,
    /// A queue sends its next request while the failure of an earlier one is not delivered yet.
    SentBeforeFailure,
    /// Requests that wait for earlier ones are dropped when their client disconnects.
    WaitingRequestsDropped,
    /// The later items of a batch with an unknown outcome are sent again under a new write ID.
    UnknownBatchResent,
    /// The items behind a deferred item of a batch commit.
    BatchSkipsItem,
    /// A batch keeps its later items although they hold up the first, or overtake a blocked client.
    BatchNeverShortened,
    /// A recovered shard executes the retry of a write that the lost one has executed.
    RetryOutlivesRecovery,
    /// `restore --to` takes an expired key for a live one.
    ExpiredKeyPutBack,
    /// A snapshot is dropped if its sender was deposed during the transfer.
    TransferEndsWithTerm,
    /// A leader counts a snapshot as received while it is still arriving.
    InheritedTransferMatches,
    /// A transaction with messages is sent before its client's earlier requests to other shards are answered.
    LoggedMessageOvertakes,
    /// A request that has published through the log is answered before the subscribers' workers have its messages.
    PublisherOutrunsMessage,
    /// A caching client gets a reply before the invalidations of earlier writes.
    RepliesUnfenced,
    /// A cross-shard transaction ignores that a key expires between the times of its shards.
    ExpiryStraddled,
    /// A slot that lists its removals misses one, so `WATCH` overlooks a key that came and went.
    RecentRemovalUnnoted,
    /// `WATCH` overlooks a field that expires before `EXEC`.
    FieldExpiryUnwatched,
    /// A replica keeps the state that a panic has left half changed, and carries on.
    PanicIgnored,
    /// A contained panic leaves a script's work limit in force on its thread.
    PanicKeepsMeter,
    /// A skipped write leaves no cached reply, so its retry in the log runs.
    SkipCachesNoError,
    /// A sealed replica rejoins its group after a restart.
    SealForgotten,
    /// A node adopts a catalog that a proxy sends.
    PushedCatalogAdopted,
    /// The first election after a restart only adds 1 to the term.
    TermReused,
    /// A replica keeps running although its leader has committed other entries.
    ConflictIgnored,
    /// A replica acknowledges committed entries that it has not compared with its leader's.
    UncheckedEntriesAcknowledged,
    /// A restarted replica serves reads before it knows that it has its leader's history.
    UnprovenReplicaRead,
    /// A proxy uses a node that has restarted with less than it had applied.
    RevertedNodeUsed,
    /// A proxy keeps running after its cluster was reverted.
    ProxyOutlivesRevert,
    /// A backup waits for log entries that a revert has removed.
    BackupAwaitsLostEntries,
    /// The nodes of stale documents count as neighbours (I14).
    StaleNodesCount,
    /// A search ignores the nodes that are not linked yet (I13).
    UnlinkedNodesSkipped,
    /// A graph that is being filled misses changes of the rows that it already has (I12).
    SuccessorMissesWrite,
    /// A search follows links to nodes that its version of the graph lacks (I11).
    WalkFollowsLaterLinks,
    /// Postings round a document's length up, so a search skips hits that belong on its page.
    ScoreBoundTooLow,
    /// Postings decide for a document ID that several documents share.
    SharedIdsTrusted,
    /// A Tarantool replica that had stopped replicating is used again once its leader is lost.
    TarantoolBrokenReplicaReturns,
    /// A Tarantool server of another replica set may lead a group.
    TarantoolForeignLeads,
    /// An empty Tarantool server with the group's UUIDs may lead it.
    TarantoolEmptyLeads,
    /// A participant keeps what it has prepared for a coordinator that is silent.
    AbandonedPrepareKept,
    /// A move's target dates an import by a clock that an earlier, uncommitted import is about to raise.
    JumpOvertaken,
    /// A move's target takes the delay of the last piece for a difference between the shards' clocks.
    TransitIgnored,
    /// A move evicts keys although it is the autopilot's, or although room is being freed.
    MoveEvictsEarly,
    /// A writable Tarantool server leads although another has been elected in a later term.
    TarantoolOldTermLeads,
    /// A Tarantool server gets reads although it does not follow its group's leader.
    TarantoolForeignReplica,
    /// A call is sent again after a read-only error.
    TarantoolCallResent,
    /// A value that is changed in place is not marked as stale (I1).
    IndexMissesEdit,
    /// A slot that arrives or leaves is not marked (I2).
    IndexMissesMove,
    /// A new index starts without stale slots (I3).
    IndexStartsCurrent,
    /// Publishing a build unmarks the keys that were written while it ran (I4).
    BuildClearsLaterMarks,
    /// The marks of a fork are not adopted (I5).
    IndexMissesFork,
    /// A search trusts the rows of keys that are due to expire (I6).
    ExpiredKeyMatches,
    /// A search counts the rows of slots that it does not cover (I7).
    UncoveredRowsCount,
    /// Apply counts the bytes of indexes toward the shard's ceiling (I8).
    ApplyCountsIndexes,
    /// A change of an index applies although the names that it looked up have changed.
    IndexChangeUnchecked,
    /// A client's write is sent while its earlier search is unanswered.
    WriteOvertakesSearch,
    /// A proxy accepts more subscriptions than a node has memory for.
    TopicsExceedNode,
    /// A deferred message is sent although an earlier write of its client is unanswered.
    MessageOvertakesWrite,
    /// At order limit `all`, a write is sent although an earlier message of its client is unanswered.
    WriteOvertakesMessage,
    /// At order limit `all`, commands over several keys are split.
    CommandSplit,
    /// A client's deferred messages are sent together although they use the lanes of different sharded channels.
    ShardedMessagesRace,
    /// At the order limit `all`, a deferred message is sent although a request before it has failed.
    MessageOutlivesFailure,
    /// A write that may have been executed fails early, as not executed.
    SentWriteFailsEarly,
    /// All items of a batch run in the database of the first.
    BatchKeepsDatabase,
    /// A link from another machine needs no secret.
    RemoteLinkTrusted,
    /// A client on another machine logs in as a `nopass` user.
    NopassAdmitsStrangers,
    /// Any client may write to a database that an import holds.
    HoldAdmitsWrites,
    /// A leader accepts writes while the catalog pauses them.
    PauseAdmitsWrites,
    /// A replica serves a request that was routed under an earlier `spread`.
    OldSpreadServed,
    /// A replica from a copied directory votes before it has heard from all voters.
    CopyVotesEarly,
    /// Such a replica votes for a log although another voter has a more complete one.
    CopyVotesForShorterLog,
    /// A Tarantool server that is alone in its replica set leads a group of several.
    TarantoolLoneServerLeads,
}
