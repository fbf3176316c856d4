//! The planted bugs of the catalog, the planners and the operator's tools, each with the fault that it causes.

/// Defines `Bug`, with these variants after the given ones.
macro_rules! with_control_bugs {
    ($($others:tt)*) => {
        bugs! {
            $($others)*
            /// A backup's cut drops the parts whose verdict is only in another shard's log.
            CutSplitsRound,
            /// A drained node gets leaders as soon as it looks healthy.
            DrainedLeaderReturns,
            /// A suspect keeps leading the catalog.
            SuspectKeepsCatalog,
            /// A suspect keeps its leaders unless a node in the leader zones can take them.
            DrainObeysZones,
            /// A suspect keeps the shards whose slots are moving.
            DrainObeysHeld,
            /// A suspect keeps a shard if the only replica that could take over is leaving.
            DrainSkipsLeaving,
            /// A node is a suspect as soon as one proxy lacks it.
            OneProxyDecides,
            /// Any number of nodes may be suspects.
            AllSuspect,
            /// A voter counts as caught up although it cannot reach another.
            CutVoterCounts,
            /// A follower that lacks few entries counts as caught up, however old they are.
            CaughtUpByEntries,
            /// A follower ends the locks of its shards when it takes a cut, instead of those of their forks.
            CutEndsLocks,
            /// A follower loads whichever cluster's backup it finds at its location.
            FollowsAnyCluster,
            /// A stopped backup reports success without a restore point from after the signal.
            BackupStopsEarly,
            /// A lower `replicas` drops members whether they work or not.
            WorkingReplicaDropped,
            /// A superseded recovery replaces shards.
            AnyRecoveryCommits,
            /// A recovery ignores the entries that a survivor has not applied.
            SurvivorTailDropped,
            /// A survivor's copy of a slot displaces the one that a healthy shard serves.
            UncommittedCopyWins,
            /// A recovered slot skips as many versions however old its copy is.
            FixedVersionSkip,
            /// A shard whose nodes are merely down is replaced.
            LeaderlessCalledLost,
            /// A shard is replaced although the outcome of one of its moves is open.
            RecoveredDuringMove,
            /// A recovery aborts locks whose transactions have committed.
            SurvivingDecisionDropped,
            /// A planner's decision applies although the file or the shard has changed since.
            LateDecisionApplies,
            /// A decision about slots applies although the file has changed since, or another decision came first.
            LateRebalanceApplies,
            /// A minute is measured without the work of a node that did not report.
            SilentNodeLooksIdle,
            /// Slots move without a daily limit.
            SlotBudgetIgnored,
            /// An edit resets measured shards to equal numbers of slots.
            EditResetsSlots,
            /// A planner's decision applies during a pause.
            DecisionIgnoresPause,
            /// A planner's decision may remove a voter without replacing it.
            DecisionDropsVoter,
            /// The limits of the spread count only the nodes that respond.
            RepairCrowdsZone,
            /// Repair starts however many hosts are silent.
            RepairDuringPartition,
            /// Copies in progress do not count against their target's room.
            RoomIgnoresMoves,
            /// A stopped shard is replaced although one of its replicas does not answer.
            SilentReplicaIgnored,
            /// A restore does not notice that participants have applied a commit record that it has skipped.
            SkipLeavesHalfUnnoticed,
            /// A cache evicts keys before its catalog has been raised from an old feature level.
            EvictsBeforeRaise,
            /// A backup keeps the catalog from before a revert.
            BackupKeepsCatalog,
            /// A cluster that was refused a backup may try again.
            RefusalForgotten,
            /// A backup takes over from a running backup of another cluster with the same ID.
            CloneTakesOver,
            /// A proxy or tool takes the cluster of the first node that answers.
            FirstClusterWins,
            /// A file is proposed to a cluster that only a minority of its nodes has named.
            UnconfirmedFileProposed,
            /// A backup that starts again keeps the mark of its earlier end.
            EndMarkKept,
            /// The moves of a later edit inherit an earlier edit's `--force`.
            ForceInherited,
            /// Delays that a node's own traffic explains make it a suspect.
            OwnTrafficIsSuspect,
            /// A former leader's bursts count as proof that its link is fast.
            OldBurstProvesSpeed,
            /// Links on loopback begin to need the secret although a connected process lacks it.
            SecretRequiredEarly,
            /// An edit ends the need for the secret although a user still has a password.
            EditReopensLinks,
            /// A stale copy of the file may undo accepted changes.
            StaleCopyUndoes,
            /// An edit of the memory limit, or a restore, brings back the file's eviction policy.
            EditResetsPolicy,
            /// A cluster whose logs are behind a stopped backup takes it over.
            RevertTakesOver,
            /// A change of `spread` counts keys before the writes in progress have ended.
            DrainCountsEarly,
            /// A change of `spread` does not wait until every follower has paused writes.
            DrainSkipsFollowers,
            /// An import deletes its copy when the source restarts empty.
            ImportFollowsEmptySource,
        }
    };
}
