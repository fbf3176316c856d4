//! What a recovery has found, and what may be lost.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::protocol::prose::{count_of, date, named};
use crate::tools::backup::recovery::{Salvaged, ShardSalvage, Survivors};
use crate::tools::backup::{Position, SkipTarget, SkippedEntry, Skips};
use crate::topology::{Catalog, NodeName, ShardId, Slot};

/// What `--json` prints.
#[derive(Default, Serialize)]
pub struct RecoveryReport {
    pub keys: u64,
    shards: Vec<RecoveredShard>,
    /// These may lack their part of a transaction.
    aborted_slots: BTreeSet<Slot>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    skipped: Vec<Skipped>,
    /// The lines about skips.
    #[serde(skip)]
    notes: Vec<String>,
}

#[derive(Serialize)]
struct Skipped {
    #[serde(flatten)]
    entry: SkippedEntry,
    /// Why a client may have been told that the write succeeded. `None` if none was.
    may_be_acknowledged: Option<String>,
}

impl Skipped {
    fn of(target: SkipTarget, entry: &SkippedEntry, lost: &BTreeMap<ShardId, Survivors>) -> Self {
        let may_be_acknowledged = match (target.at, lost.get(&target.shard)) {
            _ if entry.partial => Some("its transaction has committed".to_owned()),
            (Position::Entry(place), Some(survivors)) => survivors.doubt(place),
            _ => Some("the shard has applied it".to_owned()),
        };
        Self { entry: entry.clone(), may_be_acknowledged }
    }

    fn text(&self) -> String {
        let verdict = match &self.may_be_acknowledged {
            Some(reason) => format!("it may have been acknowledged, because {reason}"),
            None => "it was never acknowledged: every replica stopped before it".to_owned(),
        };
        format!("{}\n  {verdict}", self.entry.text())
    }
}

#[derive(Serialize)]
struct RecoveredShard {
    name: String,
    lost: bool,
    /// Whether all its voters were read, so that only skipped entries are missing.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_complete: bool,
    survivor: Option<NodeName>,
    unread: Vec<String>,
    #[serde(flatten)]
    salvage: ShardSalvage,
}

impl RecoveryReport {
    pub fn new(
        catalog: &Catalog,
        shards: &[ShardId],
        lost: &BTreeMap<ShardId, Survivors>,
        salvaged: &Salvaged,
        skips: &Skips,
    ) -> Self {
        let shard = |id: &ShardId| RecoveredShard {
            name: catalog.label_of(*id),
            lost: lost.contains_key(id),
            is_complete: lost.get(id).is_some_and(Survivors::are_complete),
            survivor: lost.get(id).and_then(Survivors::best).cloned(),
            unread: lost.get(id).map(|survivors| survivors.unread.clone()).unwrap_or_default(),
            salvage: salvaged.shards.get(id).copied().unwrap_or_default(),
        };
        let keys = salvaged.shards.values().map(|shard| shard.keys).sum();
        // With all logs complete, a lock without a decision has none.
        let is_complete = !lost.is_empty() && lost.values().all(Survivors::are_complete);
        let aborted_slots = if is_complete { BTreeSet::new() } else { salvaged.aborted.clone() };
        let skipped = Vec::from_iter(skips.skipped().map(|(target, entry)| Skipped::of(target, entry, lost)));
        let notes = skipped.iter().map(Skipped::text).chain(skips.unused_lines()).collect();
        Self { keys, shards: shards.iter().map(shard).collect(), aborted_slots, skipped, notes }
    }

    pub fn text(&self) -> String {
        let aborted =
            named(&self.aborted_slots).map(|it| format!("slots that may lack their part of a transaction: {it}"));
        Vec::from_iter(self.shards.iter().map(RecoveredShard::text).chain(aborted).chain(self.notes.iter().cloned()))
            .join("\n")
    }
}

impl RecoveredShard {
    fn text(&self) -> String {
        let ShardSalvage { keys, slots_from_backup, slots_without_copy, complete_ms } = self.salvage;
        let sources = self.survivor.iter().map(NodeName::as_str).chain((slots_from_backup > 0).then_some("the backup"));
        let (keys, sources) = (count_of(keys as usize, "key"), Vec::from_iter(sources).join(" and "));
        let mut text = match complete_ms.map(date) {
            Some(_) if self.is_complete => format!("{keys} from {sources}; its whole log survives"),
            Some(date) if self.lost => format!("{keys} from {sources}; writes after {date} may be lost"),
            Some(date) => format!("healthy, copied at {date}; later writes are not copied"),
            None if self.lost => "no replica survives".to_owned(),
            None => "healthy, without slots".to_owned(),
        };
        if slots_without_copy > 0 {
            text += &format!("; all keys of {} are lost", count_of(slots_without_copy as usize, "slot"));
        }
        for reason in &self.unread {
            text += &format!("\n  not read, and may have later writes: {reason}");
        }
        format!("shard {}: {text}", self.name)
    }
}
