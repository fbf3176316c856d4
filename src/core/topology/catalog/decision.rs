//! The commands of the catalog's Raft log, and their outcomes.
//!
//! [`Catalog::apply`] is the catalog's deterministic state machine. It reads only the command and the catalog, and changes the catalog
//! only when it returns [`Accepted`](CatalogOutcome::Accepted). The validation rules in `config` are part of the state machine: replicas
//! of different releases must reach the same verdict on a file, so stricter rules need a new command.
//!
//! The catalog's leader checks external facts, such as whether a node responds, before it proposes a command.

use serde::{Deserialize, Serialize};

use super::autopilot::{Decision, Pause, Premise};
use super::backups::BackupChange;
use super::events::EventsChange;
use super::memory::MemoryChange;
use super::recovery::RecoveryStep;
use super::slots::{SlotChange, SlotPremise};
use crate::topology::config::{REDO_ON_ACCEPTED, Risk, unconfirmed_opening};
use crate::topology::gates::WRITE_PAUSES_FROM;
use crate::topology::history::CONFIRMATIONS_FROM;
use crate::topology::placement::FirstMembers;
use crate::topology::{
    Catalog, DatabaseSet, Incarnation, Level, LogIndex, NodeName, ReplicaId, Revision, ShardId, ShardsConfig, SlotRange,
};

/// An entry of the catalog's log, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum CatalogCommand {
    /// Accept this `shards.toml`.
    ProposeConfig {
        text: String,
        /// Where it comes from, for logs.
        origin: String,
        /// The feature level against which the file's nodes were checked. Omitted for the first one.
        #[serde(default, skip_serializing_if = "Level::is_first")]
        level: Level,
        #[serde(default, skip_serializing_if = "FirstMembers::is_empty")]
        first_members: FirstMembers,
        /// The revision at which the databases whose kind it changes were found empty, with all writes paused.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        drained_at: Option<Revision>,
    },
    /// Pauses all writes, so that these databases can change between spread and whole. `None` ends the pause, and so does an accepted
    /// file. Requires feature level 9.
    PauseWrites { databases: Option<DatabaseSet> },
    /// Records the first incarnation (data directory) under a node's name.
    RegisterNode { name: NodeName, incarnation: Incarnation },
    /// Replaces the incarnation of a node that lost its disk, and gives it a new replica of each of its shards. The proposer must verify
    /// that the old incarnation is gone.
    ReplaceNode {
        name: NodeName,
        /// The incarnation that is gone.
        old: Incarnation,
        /// The incarnation of the empty directory.
        new: Incarnation,
    },
    /// Records that a shard owns these slots under these epochs. Existing records with the same or a higher epoch are kept.
    RecordOwners { shard: ShardId, owned: Vec<SlotRange> },
    /// Records the members of a shard's Raft group, with no membership change in progress.
    RecordMembers {
        shard: ShardId,
        /// The shard's log index for this membership. A report with a lower index than an earlier one is ignored.
        index: LogIndex,
        /// The catalog revision that the leader acted on.
        revision: Revision,
        /// All members: voters and learners.
        members: Vec<ReplicaId>,
    },
    /// Removes a closing shard and its replicas, once it will never own slots again and the catalog has recorded all that it gave away.
    RetireShard { shard: ShardId },
    /// Moves all leaders off a node, or allows them back.
    EvictLeaders {
        node: NodeName,
        /// `true` moves leaders off the node.
        evicted: bool,
    },
    /// Sets the memory limit or eviction policy for a client. Requires feature level 1.
    SetMemory { change: MemoryChange },
    /// Sets `notify-keyspace-events` for a client. Requires feature level 9.
    SetEvents { change: EventsChange },
    /// Records or retires a backup. Requires feature level 2.
    ChangeBackups { change: BackupChange },
    /// A step in the replacement of lost shards. Requires feature level 3.
    Recover { step: RecoveryStep },
    /// Moves, adds or removes a replica of an automatic shard. Requires feature level 3.
    Place { premise: Premise, decision: Decision },
    /// Gives slots new targets, adds a shard, or weighs one. Requires feature level 4.
    Rebalance { premise: SlotPremise, change: SlotChange, decisions: Vec<Decision> },
    /// Pauses or resumes automatic placement. Requires feature level 3.
    Pause { pause: Pause },
    /// Makes links on loopback need the secret, if a user has a password. The proposer must verify that all connected processes have the
    /// secret. Requires feature level 9.
    GuardLoopback,
    /// Raises the cluster's feature level. The proposer must verify that all processes support it.
    Raise {
        level: Level,
        /// The version of the `shards.toml` whose nodes were checked.
        version: u64,
    },
}

/// The result of a [`CatalogCommand`]. `version` is that of the accepted `shards.toml` afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum CatalogOutcome {
    /// The catalog changed.
    Accepted { version: u64 },
    /// The catalog already matches the command.
    Same { version: u64 },
    /// The file's version is lower than the accepted one.
    Stale { version: u64 },
    /// The file has the accepted version number but different content.
    Conflict {
        version: u64,
        /// What differs.
        reason: String,
    },
    /// The command was rejected and changed nothing.
    Refused { version: u64, reason: String },
    /// The command must be retried later, because a node does not respond. The catalog's leader usually returns this without proposing.
    /// From feature level 1, apply also returns it if the leader's checks have become outdated in the meantime.
    Unready { version: u64, reason: String },
}

impl CatalogOutcome {
    /// The accepted version.
    pub const fn version(&self) -> u64 {
        match self {
            Self::Accepted { version }
            | Self::Same { version }
            | Self::Stale { version }
            | Self::Conflict { version, .. }
            | Self::Refused { version, .. }
            | Self::Unready { version, .. } => *version,
        }
    }
}

/// What the catalog's leader has established before it proposed a file.
struct Checks<'a> {
    /// The feature level against which the file's nodes were checked.
    level: Level,
    first_members: &'a FirstMembers,
    /// The databases that are known to be empty, and that nothing can write to.
    drained: DatabaseSet,
}

impl Catalog {
    pub fn apply(&mut self, command: &CatalogCommand) -> CatalogOutcome {
        match command {
            CatalogCommand::ProposeConfig { text, origin, level, first_members, drained_at } => {
                let drained = self.respreading.filter(|_| *drained_at == Some(self.revision)).unwrap_or_default();
                self.apply_config(text, origin, &Checks { level: *level, first_members, drained })
            }
            CatalogCommand::PauseWrites { databases: None } if self.respreading.is_none() => {
                CatalogOutcome::Same { version: self.version }
            }
            CatalogCommand::PauseWrites { databases } => {
                self.respreading = *databases;
                self.changed()
            }
            CatalogCommand::RegisterNode { name, incarnation } => self.apply_register(name, *incarnation),
            CatalogCommand::ReplaceNode { name, old, new } => self.apply_replace(name, *old, *new),
            CatalogCommand::RecordOwners { shard, owned } => self.apply_owners(*shard, owned),
            CatalogCommand::RecordMembers { shard, index, revision, members } => {
                self.apply_members(*shard, *index, *revision, members)
            }
            CatalogCommand::RetireShard { shard } => self.apply_retire(*shard),
            CatalogCommand::EvictLeaders { node, evicted } => self.apply_evict(node, *evicted),
            CatalogCommand::SetMemory { change } => self.apply_memory(*change),
            CatalogCommand::SetEvents { change } => self.apply_events(change),
            CatalogCommand::ChangeBackups { change } => self.apply_backup(change),
            CatalogCommand::Recover { step } => self.apply_recovery(step),
            CatalogCommand::Place { premise, decision } => self.apply_place(premise, decision),
            CatalogCommand::Rebalance { premise, change, decisions } => {
                self.apply_rebalance(*premise, change, decisions)
            }
            CatalogCommand::Pause { pause } => self.apply_pause(pause),
            CatalogCommand::GuardLoopback => self.apply_guard_loopback(),
            CatalogCommand::Raise { level, version } => self.apply_raise(*level, *version),
        }
    }

    /// A dry run of [`apply`](Self::apply), which keeps proposals that would be rejected out of the log.
    pub fn foresee(&self, command: &CatalogCommand) -> CatalogOutcome {
        self.clone().apply(command)
    }

    /// The catalog after accepting this file, or `None` if the file would not change it.
    pub fn after(&self, wanted: &ShardsConfig) -> Option<Self> {
        self.after_placing(wanted, &self.first_members_by_count(wanted))
    }

    /// Like [`after`](Self::after), with these nodes for its new automatic shards.
    pub fn after_placing(&self, wanted: &ShardsConfig, first_members: &FirstMembers) -> Option<Self> {
        let mut after = self.clone();
        let outcome = after.apply_as_checked(&wanted.text, "shards.toml", first_members);
        matches!(outcome, CatalogOutcome::Accepted { .. }).then_some(after)
    }

    /// Applies a file to a copy of the catalog, on the assumption that it passes the checks of the catalog's leader.
    pub(in crate::topology) fn apply_as_checked(
        &mut self,
        text: &str,
        origin: &str,
        first_members: &FirstMembers,
    ) -> CatalogOutcome {
        self.apply_config(text, origin, &Checks { level: self.level, first_members, drained: DatabaseSet::ALL })
    }

    /// The command that proposes a file, on the assumption that all nodes respond.
    pub fn proposal(&self, text: impl Into<String>, origin: impl Into<String>) -> CatalogCommand {
        let (text, origin) = (text.into(), origin.into());
        let file = ShardsConfig::parse(&text, &origin);
        let first_members = file.map(|file| self.first_members_by_count(&file)).unwrap_or_default();
        let drained_at = self.respreading.map(|_| self.revision);
        CatalogCommand::ProposeConfig { text, origin, level: self.level, first_members, drained_at }
    }

    fn apply_config(&mut self, text: &str, origin: &str, checks: &Checks<'_>) -> CatalogOutcome {
        match ShardsConfig::parse(text, origin) {
            Ok(wanted) => self.apply_file(&wanted, checks),
            Err(error) => CatalogOutcome::Refused { version: self.version, reason: error.to_string() },
        }
    }

    /// The refusal of a file that needs a higher feature level.
    pub fn lacks_level_for(&self, wanted: &ShardsConfig) -> Option<String> {
        (wanted.level > self.level).then(|| {
            format!(
                "it has a key or rule that was introduced in release {}, and the cluster is at level {}: run \
                 `pontoon upgrade --finish` first. If the nodes have this file, it takes effect then",
                wanted.level.came_with(),
                self.level
            )
        })
    }

    fn apply_file(&mut self, wanted: &ShardsConfig, checks: &Checks<'_>) -> CatalogOutcome {
        let version = self.version;
        let refused = |reason| CatalogOutcome::Refused { version, reason };
        // An old log may hold a file that its release could not parse, and so refused.
        if let Some(reason) = self.lacks_level_for(wanted) {
            return refused(reason);
        }
        if wanted.version < version {
            return CatalogOutcome::Stale { version };
        }
        if wanted.version == version {
            return match self.conflict(wanted) {
                None => CatalogOutcome::Same { version },
                Some(reason) => CatalogOutcome::Conflict { version, reason },
            };
        }
        if let Some(base) = wanted.base.filter(|base| *base != version) {
            return refused(format!("the edit was made from version {base}, and the accepted version is {version}"));
        }
        if self.level >= CONFIRMATIONS_FROM
            && let Some(reason) = self.unconfirmed_opening(wanted)
        {
            return refused(reason);
        }
        if let Some(reason) = self.memory_refusal(wanted) {
            return refused(reason);
        }
        if wanted.placement.is_some() && self.drops_all_nodes(wanted) {
            return refused(
                "it keeps none of the cluster's running nodes, so new nodes could not find the cluster: add them first, \
                 and remove the old ones in a later edit"
                    .to_owned(),
            );
        }
        if checks.level < self.level {
            let reason = format!(
                "the cluster's feature level has just changed to {}: its nodes must be checked again",
                self.level
            );
            return CatalogOutcome::Unready { version, reason };
        }
        if self.level >= WRITE_PAUSES_FROM && !checks.drained.includes(self.spread.difference(wanted.spread)) {
            let reason = "the cluster has just changed: the databases of `spread` must be checked again".to_owned();
            return CatalogOutcome::Unready { version, reason };
        }
        let Some(shards) = self.placed_shards(wanted, checks.first_members) else {
            let reason = "the shards have just changed: the new ones must be placed again".to_owned();
            return CatalogOutcome::Unready { version, reason };
        };
        self.accept(wanted, &shards);
        CatalogOutcome::Accepted { version: self.version }
    }

    fn drops_all_nodes(&self, wanted: &ShardsConfig) -> bool {
        let mut registered = self.nodes.iter().filter(|(_, record)| record.incarnation.is_some()).peekable();
        registered.peek().is_some() && registered.all(|(name, _)| wanted.node(name).is_none())
    }

    /// Why a newer file is refused, if it removes the need for a credential without confirming that.
    pub fn unconfirmed_opening(&self, wanted: &ShardsConfig) -> Option<String> {
        if wanted.version <= self.version || wanted.confirms(Risk::Open, self.version) {
            return None;
        }
        let (users, line) = (self.users()?, Risk::Open.line(wanted.version));
        unconfirmed_opening((&users, self.access), (&wanted.users, wanted.access), REDO_ON_ACCEPTED, &line)
    }

    /// Describes how a file with the accepted version number differs from the accepted file.
    pub fn conflict(&self, file: &ShardsConfig) -> Option<String> {
        match self.accepted() {
            Some(accepted) => accepted.difference(file),
            None if *self.config_text == *file.text => None,
            None => Some("the accepted text cannot be read by this release".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::ClusterId;

    #[test]
    fn a_file_with_a_newer_key_waits_for_the_level_that_the_key_came_with() {
        let file = |version: u64| {
            let nodes = "[[node]]\nname = \"n1\"\naddr = \"h:1\"\n[[shard]]\nname = \"a\"\nnodes = [\"n1\"]\n";
            ShardsConfig::parse(&format!("version = {version}\n{nodes}"), "f").unwrap()
        };
        let mut catalog = Catalog::found(ClusterId(1), 0, &file(1), &std::collections::BTreeMap::new());
        let (before, newer) = (catalog.clone(), ShardsConfig { level: Level(1), ..file(2) });
        let first_members = &FirstMembers::new();
        let checks = |level| Checks { level, first_members, drained: DatabaseSet::EMPTY };
        let outcome = catalog.apply_file(&newer, &checks(Level::FIRST));
        assert!(matches!(outcome, CatalogOutcome::Refused { version: 1, .. }), "{outcome:?}");
        assert_eq!(catalog, before);
        catalog.level = Level(1);
        assert_eq!(catalog.apply_file(&newer, &checks(Level(1))), CatalogOutcome::Accepted { version: 2 });
    }

    #[test]
    fn spread_changes_only_at_the_revision_at_which_its_databases_were_drained() {
        let nodes = "[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        let first = ShardsConfig::parse(&format!("version = 1\n{nodes}"), "f").unwrap();
        let edit = format!("version = 2\n{nodes}[databases]\nspread = [0, 1]\n");
        let found = Catalog::found(ClusterId(1), 0, &first, &std::collections::BTreeMap::new());
        let mut catalog = Catalog { level: WRITE_PAUSES_FROM, ..found };
        let pause = |number| CatalogCommand::PauseWrites { databases: Some(DatabaseSet::EMPTY.with(number)) };
        let waits = |catalog: &Catalog, command| matches!(catalog.foresee(&command), CatalogOutcome::Unready { .. });
        assert!(waits(&catalog, catalog.proposal(&edit, "f")), "writes are not paused");
        catalog.apply(&pause(2));
        assert!(waits(&catalog, catalog.proposal(&edit, "f")), "another database was drained");
        catalog.apply(&pause(1));
        let late = catalog.proposal(&edit, "f");
        catalog.apply(&CatalogCommand::PauseWrites { databases: None });
        catalog.apply(&pause(1));
        assert!(waits(&catalog, late), "writes were resumed in between");
        assert_eq!(catalog.apply(&catalog.proposal(&edit, "f")), CatalogOutcome::Accepted { version: 2 });
        assert_eq!(catalog.respreading, None);
    }
}
